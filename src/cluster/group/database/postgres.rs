//! The question to PostgreSQL. It needs no privilege, and leaves no state in the session, so it passes a pooler.

use std::error::Error as _;
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::postgres_question::{self as question, Part};
use super::{DatabaseSettings, Failure, FailureKind};
use bellwether_net::Io;
use bellwether_net::tls::request_postgres_tls;
use bellwether_remote::redis::Tls;

/// Time after which a part that has failed is tried again. Each try is an error in the server's log.
const LACKS_FOR: Duration = Duration::from_mins(1);
/// Lengths of the header of a WAL page, and of that of the first page in a segment.
const PAGE_HEADER: u64 = 24;
const SEGMENT_HEADER: u64 = 40;

pub(super) struct Client {
    pub(super) client: tokio_postgres::Client,
    /// The last snapshot, which changes whenever a transaction ends.
    snapshot: Value,
    /// Position that includes all asynchronous commits of that snapshot.
    committed: u64,
    /// The last whole answer.
    last: Value,
    /// Parts of the question that fail, each with the words of the server.
    lacking: Vec<(&'static str, String)>,
    lacking_until: Instant,
    pub(super) connection: JoinSet<Result<(), tokio_postgres::Error>>,
}

impl Client {
    pub(super) async fn log_in(io: Io, host: &str, settings: &DatabaseSettings) -> Result<Self, Failure> {
        Self::start(io, host, settings, Some(settings.password())).await
    }

    /// True if the server takes no login because it stops. As with `pg_isready`, a request for the password ends the test.
    pub(super) async fn is_stopping(io: Io, host: &str, settings: &DatabaseSettings) -> bool {
        match Self::start(io, host, settings, None).await {
            Ok(client) => client.close().await,
            Err(failure) => return failure.is_announced,
        }
        false
    }

    async fn start(
        mut io: Io,
        host: &str,
        settings: &DatabaseSettings,
        password: Option<&str>,
    ) -> Result<Self, Failure> {
        if let Some(Tls(tls)) = &settings.tls {
            if !request_postgres_tls(&mut io).await? {
                return Err(Failure::no_tls());
            }
            (io, _) = tls.connect_unnamed(io, host).await?;
        }
        let mut config = Config::new();
        if let Some(password) = password {
            config.password(password);
        }
        config
            .user(settings.user.as_deref().unwrap_or_default())
            .dbname(settings.dbname.as_deref().unwrap_or("postgres"))
            .application_name("bellwether")
            // The stream is ready, so the library must not negotiate on it.
            .ssl_mode(SslMode::Disable);
        let (client, connection) = config
            .connect_raw(io, NoTls)
            .await
            .map_err(|error| explain(&error))?;
        let mut task = JoinSet::new();
        task.spawn(connection);
        Ok(Self {
            client,
            snapshot: Value::Null,
            committed: 0,
            last: Value::Null,
            lacking: Vec::new(),
            lacking_until: Instant::now(),
            connection: task,
        })
    }

    /// Asks for everything that the server can tell.
    pub(super) async fn query(&mut self) -> Result<Value, Failure> {
        if self.lacking_until <= Instant::now() {
            self.lacking.clear();
        }
        let mut answer = match self.ask(&question::ALL).await {
            Err(failure) if failure.kind == FailureKind::Rejected => {
                self.find_lacking().await?;
                self.ask(&question::ALL).await?
            }
            answer => answer?,
        };
        let exact = answer["received_timeline"].as_u64();
        answer["is_timeline_exact"] = exact.is_some().into();
        if let Some(timeline) = answer["timeline"].as_u64() {
            answer["timeline"] = timeline.max(exact.unwrap_or(0)).into();
        }
        if answer["role"] == "replica" && answer["is_linked"].is_null() {
            answer["is_linked"] = true.into();
        }
        answer["lacks"] = self
            .lacking
            .first()
            .map(|(part, why)| format!("{part} ({why})"))
            .into();
        self.last = answer.clone();
        Ok(self.with_commits(answer))
    }

    /// Asks for role and position alone, which costs a fraction, and repeats the rest of the last answer.
    pub(super) async fn query_position(&mut self) -> Result<Value, Failure> {
        let parts = [question::ROLE, question::POSITION, question::COMMITS];
        match self.ask(&parts).await? {
            Value::Object(news) if news.get("role") == Some(&self.last["role"]) => {
                let mut answer = self.last.clone();
                for (name, value) in news {
                    answer[name] = value;
                }
                Ok(self.with_commits(answer))
            }
            _ => self.query().await,
        }
    }

    async fn ask(&self, parts: &[&Part]) -> Result<Value, Failure> {
        let works = |part: &&Part| self.lacking.iter().all(|(name, _)| *name != part.name);
        let statement = question::statement(&parts.iter().copied().filter(works).collect::<Vec<_>>());
        let messages = (self.client.simple_query(&statement).await).map_err(|error| explain(&error))?;
        let answer = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => merge(row),
            _ => None,
        });
        answer.ok_or_else(|| Failure::not_understood("the result does not look like PostgreSQL"))
    }

    /// Tries each part. Only the role is indispensable.
    async fn find_lacking(&mut self) -> Result<(), Failure> {
        self.lacking.clear();
        self.lacking_until = Instant::now() + LACKS_FOR;
        for part in question::ALL {
            match self.ask(&[part]).await {
                Err(failure) if failure.kind == FailureKind::Rejected && part.name != question::ROLE.name => {
                    let why = failure
                        .what
                        .split_once(": ")
                        .map_or(&*failure.what, |(_, why)| why);
                    self.lacking.push((part.name, why.to_owned()));
                }
                answer => drop(answer?),
            }
        }
        Ok(())
    }

    pub(super) async fn close(mut self) {
        drop(self.client);
        _ = tokio::time::timeout(Duration::from_secs(1), self.connection.join_next()).await;
    }

    /// Replicas get only what is flushed, and an asynchronous commit is not flushed yet. Other records may stay unflushed
    /// for 15 s, so the insert position counts only when a transaction has ended. A read that needs such records can go to
    /// the primary. `ack` and failovers would have to wait, so they include them only where commits are asynchronous by default.
    fn with_commits(&mut self, mut answer: Value) -> Value {
        let number = |name: &str| answer[name].as_u64();
        if let (Some(inserted), Some(page), Some(segment)) =
            (number("inserted"), number("page"), number("segment"))
            && answer["snapshot"] != self.snapshot
        {
            self.snapshot = answer["snapshot"].take();
            self.committed = end_of_record(inserted, page, segment);
        }
        let committed = answer["position"]
            .as_u64()
            .map(|flushed| flushed.max(self.committed));
        if answer["is_asynchronous"] == true {
            answer["position"] = committed.into();
        }
        answer["committed"] = committed.into();
        answer
    }
}

/// The objects of all columns as one.
fn merge(row: &SimpleQueryRow) -> Option<Value> {
    let mut all = Map::new();
    for text in (0..row.len()).filter_map(|index| row.try_get(index).ok().flatten()) {
        all.append(&mut serde_json::from_str(text).ok()?);
    }
    Some(all.into())
}

/// After a record that fills its page, the insert position is behind the next header, where no replica gets.
pub(super) fn end_of_record(inserted: u64, page: u64, segment: u64) -> u64 {
    match (inserted.checked_rem(segment), inserted.checked_rem(page)) {
        (Some(SEGMENT_HEADER), _) => inserted - SEGMENT_HEADER,
        (_, Some(PAGE_HEADER)) => inserted - PAGE_HEADER,
        _ => inserted,
    }
}

pub(super) fn explain(error: &tokio_postgres::Error) -> Failure {
    let Some(refusal) = error.as_db_error() else {
        return match error.source() {
            Some(source) => Failure::broken(source),
            None if error.is_closed() => Failure::broken(error),
            None => Failure::not_understood(error),
        };
    };
    let message = refusal.message();
    match *refusal.code() {
        SqlState::INVALID_PASSWORD => Failure::password(message),
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => Failure::login(
            message,
            "Create the role `leader.user` with LOGIN, and allow it from this machine in pg_hba.conf. A `hostssl` line needs `leader.tls`.",
        ),
        SqlState::INVALID_CATALOG_NAME => {
            Failure::login(message, "Set `leader.dbname` to a database that exists.")
        }
        SqlState::INSUFFICIENT_PRIVILEGE => Failure::privilege(
            message,
            "GRANT the user CONNECT on that database, or EXECUTE on that function.",
        ),
        // The code of all errors of PgBouncer. It names this setting while it cannot reach its database.
        SqlState::PROTOCOL_VIOLATION if message.contains("server_login_retry") => Failure::down(message),
        SqlState::PROTOCOL_VIOLATION => Failure::login(
            message,
            "Check that the pooler knows `leader.user`, `leader.password` and `leader.dbname`, and \
             that it can reach its database.",
        ),
        SqlState::TOO_MANY_CONNECTIONS | SqlState::OUT_OF_MEMORY | SqlState::QUERY_CANCELED => {
            Failure::busy(message)
        }
        SqlState::CANNOT_CONNECT_NOW => Failure {
            is_announced: true,
            ..Failure::down(message)
        },
        SqlState::ADMIN_SHUTDOWN | SqlState::CRASH_SHUTDOWN => Failure::down(message),
        _ => Failure::not_understood(message),
    }
}
