//! The read-only part of PgBouncer's console, for its exporters and for the habits of its users.
//!
//! A client reaches it by connecting to the database `pgbouncer`. No server is involved beyond the check of the password, so the
//! console still answers while the pool is exhausted.

mod table;
mod views;

use std::sync::Arc;

use bellwether_core::{Phase, Reason};
use bellwether_postgres::{Report, frame};
use bytes::BytesMut;
use tokio::time::timeout;

use self::views::Views;
use crate::tcp::ConnectionCx;
use crate::tcp::postgres::login::{self, Proof, Secret};
use crate::tcp::postgres::server::{ACCEPTED, LoginError};
use crate::tcp::postgres::{AUTHENTICATION_OK, LOGIN, NOT_ALLOWED, Refusal, STOPPING, Socket, cluster_of};
use bellwether_cluster::Cluster;

const DATABASE: &str = "pgbouncer";
/// The version of PgBouncer whose columns the console has. Exporters choose their queries by it.
const COMPATIBLE: &str = "1.23.0";
/// Drivers set these when they connect.
const IGNORED_SETTINGS: [&str; 6] = [
    "application_name",
    "client_encoding",
    "datestyle",
    "extra_float_digits",
    "standard_conforming_strings",
    "timezone",
];

const NOT_LISTED: Report = Report::fixed(
    "28000",
    "this role may not use the console",
    "List it in `postgres.pool.console` of the proxy's listener.",
);
const WRONG_PASSWORD: Report = Report::fixed(
    "28P01",
    "password authentication failed for the console",
    "Use the role's password from `postgres.users`, or else that of a role which may log in to the primary.",
);
const NO_VERIFIER: Report = Report::fixed(
    "57P03",
    "the proxy cannot read this role's password verifier from the primary",
    "Put the password in `postgres.users`, so that the console does not depend on the server.",
);
/// pgcli recognises a console by this code.
const UNKNOWN_COMMAND: Report = Report::fixed(
    "08P01",
    "the console has no such command",
    "It is read-only, and has SHOW POOLS, STATS, STATS_TOTALS, STATS_AVERAGES, CLIENTS, SERVERS, DATABASES, LISTS, CONFIG and VERSION. \
     For PAUSE, RESUME, KILL and RELOAD, see the commands `bellwether leader`, `sessions` and `reload`.",
);
const NOT_SIMPLE: Report = Report::fixed(
    "0A000",
    "the console supports only the simple query protocol",
    "Send the command without parameters, and without preparing it.",
);

impl ConnectionCx {
    fn console_roles(&self) -> &[String] {
        self.pool_settings().map_or(&[], |pool| &pool.console)
    }

    /// Without roles for the console, `pgbouncer` is a database like any other.
    pub(in super::super) fn is_for_console(&self) -> bool {
        !self.console_roles().is_empty()
            && self
                .login
                .as_deref()
                .is_some_and(|[_, database]| database == DATABASE)
    }

    fn may_use_console(&self) -> bool {
        self.login
            .as_deref()
            .is_some_and(|[role, _]| self.console_roles().contains(role))
    }

    /// Succeeds when the client has left.
    pub(in super::super) async fn run_console(
        &mut self,
        cluster: &Cluster,
        client: &mut Socket,
    ) -> Result<(), Refusal> {
        if !self.may_use_console() {
            return Err((Reason::Denied, NOT_LISTED.into()));
        }
        (timeout(LOGIN, self.check_console_password(cluster, client)).await)
            .unwrap_or_else(|_elapsed| Err(self.unserved(Reason::ClientTimeout)))?;
        (self.reason, self.phase) = (None, Phase::Done);
        let mut out = greeting();
        // After an error in the extended protocol, everything up to a Sync is skipped.
        let mut is_skipping = false;
        while client.send(&out.split()).await.is_ok() {
            let Ok((kind, content)) = client.next().await else {
                break;
            };
            match kind {
                b'X' => break,
                b'S' => is_skipping = false,
                _ if is_skipping => {}
                b'Q' => self.answer(&String::from_utf8_lossy(frame::text(&mut &*content)), &mut out)?,
                _ => {
                    NOT_SIMPLE.write_error(&mut out);
                    is_skipping = true;
                }
            }
            if !is_skipping {
                frame::write(&mut out, b'Z', &[b"I"]);
            }
        }
        Ok(())
    }

    async fn check_console_password(&self, cluster: &Cluster, client: &mut Socket) -> Result<(), Refusal> {
        let role = self.login.as_deref().map_or("", |[role, _]| role);
        let secret = match (self.written_password()).and_then(|entry| Secret::written(&entry, ACCEPTED)) {
            Some(secret) => secret,
            None => {
                let stored = cluster
                    .postgres_login_verifier(role, self.worker.tools.wheel.now())
                    .await;
                Secret::Stored(stored.map_err(|_failure| (Reason::Unauthenticated, NO_VERIFIER.into()))?)
            }
        };
        match login::check(client, role, &secret).await {
            Ok(Proof::Key(_)) => Ok(()),
            Ok(_) | Err(LoginError::Refused(_)) => Err((Reason::Unauthenticated, WRONG_PASSWORD.into())),
            Err(gone) => Err((Reason::ClientClosed, gone)),
        }
    }

    /// Moves to the current configuration, and returns its cluster if the client is still admitted.
    fn readmit(&mut self) -> Result<Arc<Cluster>, Refusal> {
        let world = self.worker.reader.current();
        let name = (self.listener.all_postgres())
            .find_map(|(name, tcp, _)| Arc::ptr_eq(tcp, &self.tcp).then(|| Arc::clone(name)));
        let current = world.successor(&self.listener).and_then(|listener| {
            let (_, tcp, _) = listener
                .all_postgres()
                .find(|(own, ..)| Some(*own) == name.as_ref())?;
            Some((
                Arc::clone(listener),
                Arc::clone(tcp),
                Arc::clone(cluster_of(tcp, &world)?),
            ))
        });
        let cluster;
        (self.listener, self.tcp, cluster) = current.ok_or_else(|| (Reason::Draining, STOPPING.into()))?;
        match self.may_use_console() && self.admits_role() && self.tcp.allow.admit(self.client_ip) {
            true => Ok(cluster),
            false => Err((Reason::Denied, NOT_ALLOWED.into())),
        }
    }

    /// Answers the commands of one query, up to the first that fails.
    fn answer(&mut self, query: &str, out: &mut BytesMut) -> Result<(), Refusal> {
        /// Each command may list every session.
        const MOST_COMMANDS: usize = 16;
        let (cluster, query) = (self.readmit()?, query.to_ascii_lowercase());
        let commands = query.split(';').filter(|command| !command.trim().is_empty());
        for (index, command) in commands.enumerate() {
            let words: Vec<_> = (command.split(|c: char| c.is_whitespace() || c == '='))
                .filter(|word| !word.is_empty())
                .collect();
            match words[..] {
                ["show", name]
                    if index < MOST_COMMANDS
                        && let Some(table) =
                            Views::new(self, &cluster).and_then(|views| views.show(name)) =>
                {
                    table.write(out);
                }
                ["set", name, _, ..] if IGNORED_SETTINGS.contains(&name) => {
                    frame::write(out, b'C', &[b"SET\0"]);
                }
                _ => {
                    UNKNOWN_COMMAND.write_error(out);
                    break;
                }
            }
        }
        if out.is_empty() {
            frame::write(out, b'I', &[]);
        }
        Ok(())
    }
}

/// The messages that end the login.
fn greeting() -> BytesMut {
    let mut out = BytesMut::from(AUTHENTICATION_OK);
    for (name, value) in [
        ("server_version", &*format!("{COMPATIBLE}/bouncer")),
        ("client_encoding", "UTF8"),
        ("server_encoding", "UTF8"),
        ("DateStyle", "ISO"),
        ("TimeZone", "GMT"),
        ("standard_conforming_strings", "on"),
        ("integer_datetimes", "on"),
    ] {
        frame::write(&mut out, b'S', &[name.as_bytes(), &[0], value.as_bytes(), &[0]]);
    }
    // Some drivers need a key, although there is nothing to cancel.
    frame::write(&mut out, b'K', &[&[0; 8]]);
    frame::write(&mut out, b'Z', &[b"I"]);
    out
}
