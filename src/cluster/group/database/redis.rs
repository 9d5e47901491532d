//! The question to Redis: `INFO`.
//!
//! Commands take turns on the stream, because a multiplexed connection drops what a server says before it is asked, and a
//! full server would then look like a dead one.

use redis::{Cmd, Value as Reply};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{DatabaseSettings, Failure};
use bellwether_net::Io;
use bellwether_remote::redis::{HUNG_UP, Tls, text};

const MAX_REPLY: usize = 256 << 10;

pub(super) struct Client(pub(super) Io);

impl Client {
    pub(super) async fn log_in(mut io: Io, host: &str, settings: &DatabaseSettings) -> Result<Self, Failure> {
        if let Some(Tls(tls)) = &settings.tls {
            (io, _) = tls.connect_unnamed(io, host).await?;
        }
        let mut client = Self(io);
        if settings.user.is_some() || settings.password.is_some() {
            let mut auth = redis::cmd("AUTH");
            auth.arg(settings.user.as_deref()).arg(settings.password());
            if let Reply::ServerError(error) = client.call(&auth).await? {
                // Another error can quote the command.
                let other = || Failure::password("the password is wrong, or the server does not use one");
                return Err(explain(error.code(), error.details()).unwrap_or_else(other));
            }
        }
        Ok(client)
    }

    pub(super) async fn query(&mut self) -> Result<Value, Failure> {
        match self.call(&redis::cmd("INFO")).await? {
            Reply::ServerError(error) => {
                Err(explain(error.code(), error.details()).unwrap_or_else(|| Failure::not_understood(&error)))
            }
            reply => read(text(&reply).unwrap_or_default()),
        }
    }

    async fn call(&mut self, command: &Cmd) -> Result<Reply, Failure> {
        // A server that has closed may have said why.
        drop(self.0.write_all(&command.get_packed_command()).await);
        drop(self.0.flush().await);
        let mut received = Vec::with_capacity(8 << 10);
        while received.len() < MAX_REPLY {
            if self.0.read_buf(&mut received).await? == 0 {
                return Err(Failure::broken(HUNG_UP));
            }
            // Both commands return a string or an error.
            if !matches!(received[0], b'+' | b'-' | b'$') {
                break;
            }
            if let Ok(reply) = redis::parse_redis_value(&received) {
                return Ok(reply);
            }
        }
        Err(Failure::not_understood("the reply does not look like Redis"))
    }
}

fn explain(code: &str, details: Option<&str>) -> Option<Failure> {
    let details = details.unwrap_or_default();
    let message = format!("{code} {details}");
    Some(match code {
        "NOAUTH" | "WRONGPASS" => Failure::password(message),
        "NOPERM" => Failure::privilege(message, "Run `ACL SETUSER name +info` on every member."),
        "DENIED" => Failure::login(
            message,
            "Give Redis a password, which its `protected-mode` requires, and put that in `leader.password`.",
        ),
        "LOADING" => Failure::down(message),
        "BUSY" => Failure::busy(message),
        // This error has no code of its own.
        "ERR" if details.starts_with("max number of clients") => Failure::busy(message),
        _ => return None,
    })
}

fn read(info: &str) -> Result<Value, Failure> {
    let field = |name: &str| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    };
    let number = |name| field(name)?.parse::<u64>().ok();
    if field("loading") == Some("1") {
        return Err(Failure::down("it is loading its data"));
    }
    if field("cluster_enabled") == Some("1") {
        return Err(Failure::not_understood("Redis Cluster is not supported"));
    }
    let (role, position) = match field("role") {
        Some("master") => ("primary", number("master_repl_offset")),
        Some("slave") => ("replica", number("slave_repl_offset")),
        _ => {
            return Err(Failure::not_understood(
                "`INFO` reports no role, so this may be a Sentinel",
            ));
        }
    };
    Ok(json!({
        "role": role,
        "position": position,
        "instance": field("run_id"),
        "has_keys": info.lines().any(|line| line.starts_with("db") && line.contains(":keys=")),
        "uptime": number("uptime_in_seconds"),
        "timeline": field("master_replid"),
        "parent": field("master_replid2"),
        // The offset is that of the first byte after the fork, or -1.
        "forked_at": number("second_repl_offset").map(|offset| offset.saturating_sub(1)),
        "senders": number("connected_slaves").unwrap_or(0),
        "is_linked": field("master_link_status") == Some("up"),
        "was_never_linked": field("master_link_down_since_seconds") == Some("-1"),
        "is_never_promoted": field("slave_priority") == Some("0"),
    }))
}
