//! Client for Redis: connections with TLS and a user, and the primary that Sentinels name.
//!
//! The `redis` crate implements the protocol; sockets and TLS are our own, so that certificates are renewed and addresses written
//! in the same way everywhere.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryFutureExt;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisConnectionInfo, RedisError, Value};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;

use crate::{PAUSE, Password, dial};
use bellwether_net::tls::{ClientTls, HandshakeFailure};
use bellwether_net::{Address, Io};

/// Servers, and how to log in there.
#[derive(Debug, Clone, PartialEq)]
pub struct RedisAccess {
    /// Addresses of Redis or of its Sentinels; the next one is used when one does not answer.
    pub addresses: Vec<Address>,
    /// Name of the primary at the Sentinels, if the addresses are theirs.
    pub sentinel: Option<Arc<str>>,
    /// TLS settings for all servers.
    pub tls: Option<Tls>,
    /// User name; `None` for the default user.
    pub user: Option<Arc<str>>,
    /// Password, if Redis needs one.
    pub password: Option<Password>,
    /// Number of the database.
    pub database: i64,
}

/// TLS settings; equal only to themselves, whatever the files contain.
#[derive(Debug, Clone)]
pub struct Tls(pub Arc<ClientTls>);

impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Client for all servers that belong together.
#[derive(Debug, Clone, Copy)]
pub struct RedisClient<'a> {
    pub access: &'a RedisAccess,
    /// Time limit for an answer.
    pub timeout: Duration,
    /// Time between two questions to a Sentinel.
    pub interval: Duration,
    /// Greatest number of bytes that are read after a question.
    pub most: usize,
}

/// What one Sentinel knows about a primary.
#[derive(Debug)]
pub struct SentinelView {
    pub primary: Address,
    /// Grows with each failover.
    pub epoch: u64,
    /// True while this Sentinel turns a replica into the next primary.
    pub is_promoting: bool,
}

/// Connection that is driven until it is dropped.
pub struct RedisConnection {
    pub redis: MultiplexedConnection,
    working: JoinSet<()>,
}

impl RedisConnection {
    /// True if the server or the network has ended the connection.
    pub fn has_ended(&mut self) -> bool {
        self.working.try_join_next().is_some() || self.working.is_empty()
    }

    /// Waits until the server or the network has ended the connection.
    pub(crate) async fn ended(&mut self) {
        while self.working.join_next().await.is_some() {}
    }
}

impl RedisClient<'_> {
    /// Connects and logs in.
    pub async fn open(self, address: &Address, who: &RedisConnectionInfo) -> Result<RedisConnection, String> {
        self.open_over(dial(address).err_into(), address, who).await
    }

    async fn open_over(
        self,
        dialing: impl Future<Output = Result<Io, String>>,
        address: &Address,
        who: &RedisConnectionInfo,
    ) -> Result<RedisConnection, String> {
        let mut hint = "";
        let opening = async {
            let mut io = dialing.await?;
            if let Some(Tls(tls)) = &self.access.tls {
                // Redis waits for the end of a line, so a handshake with a port without TLS times out.
                hint = NOT_TLS;
                let connected = tls.connect_unnamed(io, address.host().unwrap_or_default()).await;
                hint = "";
                (io, _) = connected.map_err(|error| match error.failure {
                    HandshakeFailure::NotTls => format!("{error}{NOT_TLS}"),
                    _ => error.to_string(),
                })?;
            }
            // The time limit is that of `in_time`.
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            let io = Bounded {
                io,
                left: self.most,
                most: self.most,
            };
            let opened = MultiplexedConnection::new_with_config(who, io, config).await;
            opened.map_err(|error| Self::explain(&error))
        };
        let opened = self.in_time(opening).await;
        let (redis, work) = opened.map_err(|why| why + hint)?;
        let mut working = JoinSet::new();
        working.spawn(work);
        Ok(RedisConnection { redis, working })
    }

    /// Waits for an answer within the time limit.
    pub async fn answer<T>(self, asking: impl Future<Output = Result<T, RedisError>>) -> Result<T, String> {
        self.in_time(asking.map_err(|error| Self::explain(&error))).await
    }

    async fn in_time<T>(self, doing: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let done = tokio::time::timeout(self.timeout, doing).await;
        done.unwrap_or_else(|_elapsed| Err(format!("no answer within {:?}", self.timeout)))
    }

    /// Asks a Sentinel for the address of the primary.
    pub async fn primary(self, sentinel: &Address) -> Result<Address, String> {
        let mut connection = self.open_sentinel(sentinel).await?;
        self.ask_sentinel(&mut connection).await
    }

    /// Waits until Sentinels name another primary than `known`; without Sentinels for ever.
    pub async fn another_primary(self, sentinel: &Address, known: &Address) -> Address {
        let sentinels = match self.access.sentinel {
            Some(_) => &self.access.addresses[..],
            None => &[],
        };
        // A failed Sentinel is skipped, because the primary may still work.
        for sentinel in sentinels
            .iter()
            .cycle()
            .skip_while(|address| *address != sentinel)
        {
            tokio::time::sleep(self.interval.max(PAUSE)).await;
            let Ok(mut connection) = self.open_sentinel(sentinel).await else {
                continue;
            };
            while let Ok(primary) = self.ask_sentinel(&mut connection).await {
                if primary != *known {
                    return primary;
                }
                tokio::time::sleep(self.interval.max(PAUSE)).await;
            }
        }
        std::future::pending().await
    }

    /// Connects to a Sentinel, and logs in if it requires that.
    pub async fn open_sentinel(self, address: &Address) -> Result<RedisConnection, String> {
        self.open_sentinel_over(|| dial(address).err_into(), address)
            .await
    }

    /// The same over the streams that `dial` opens.
    pub async fn open_sentinel_over<F: Future<Output = Result<Io, String>>>(
        self,
        dial: impl Fn() -> F,
        address: &Address,
    ) -> Result<RedisConnection, String> {
        // Most Sentinels have no password, and refuse clients that send one.
        let stranger = RedisConnectionInfo::default().set_skip_set_lib_name();
        let mut connection = self.open_over(Box::pin(dial()), address, &stranger).await?;
        let greeting = redis::cmd("PING");
        match self
            .answer(connection.redis.send_packed_command(&greeting))
            .await?
        {
            Value::ServerError(refusal) if refusal.code() == "NOAUTH" => {
                self.open_over(Box::pin(dial()), address, &self.access.who())
                    .await
            }
            _ => Ok(connection),
        }
    }

    /// Asks a Sentinel for the primary and its epoch.
    pub async fn sentinel_view(self, connection: &mut RedisConnection) -> Result<SentinelView, String> {
        let mut question = redis::cmd("SENTINEL");
        question.arg("MASTER").arg(self.access.sentinel.as_deref());
        // During a failover `MASTER` has the new epoch beside the old address. So the address is asked for before and after it.
        let mut primary = self.ask_sentinel(connection).await?;
        loop {
            let fields: HashMap<String, String> =
                self.answer(question.query_async(&mut connection.redis)).await?;
            let before = std::mem::replace(&mut primary, self.ask_sentinel(connection).await?);
            if before == primary {
                let epoch = fields.get("config-epoch").and_then(|epoch| epoch.parse().ok());
                let state = fields.get("failover-state").map_or("", String::as_str);
                return Ok(SentinelView {
                    primary,
                    epoch: epoch.ok_or("it names no `config-epoch`")?,
                    is_promoting: matches!(state, "select_slave" | "send_slaveof_noone" | "wait_promotion"),
                });
            }
        }
    }

    async fn ask_sentinel(self, connection: &mut RedisConnection) -> Result<Address, String> {
        let name = self.access.sentinel.as_deref().unwrap_or_default();
        let mut question = redis::cmd("SENTINEL");
        question.arg("GET-MASTER-ADDR-BY-NAME").arg(name);
        let answer = self
            .answer(connection.redis.send_packed_command(&question))
            .await?;
        named_by_sentinel(name, &answer)
    }

    /// Text for an error.
    fn explain(error: &RedisError) -> String {
        match error.code() {
            Some(code) => refusal(code, error.detail()),
            None if error.is_unrecoverable_error() => HUNG_UP.to_owned(),
            None => error.to_string(),
        }
    }
}

impl RedisAccess {
    /// User and database.
    pub fn who(&self) -> RedisConnectionInfo {
        let mut who = RedisConnectionInfo::default()
            .set_skip_set_lib_name()
            .set_db(self.database);
        if let Some(user) = &self.user {
            who = who.set_username(user);
        }
        if let Some(Password(password)) = &self.password {
            who = who.set_password(password);
        }
        who
    }
}

/// Text for an error of Redis, with advice.
pub fn refusal(code: &str, detail: Option<&str>) -> String {
    let said = format!("{code} {}", short(detail.unwrap_or_default()));
    let said = said.trim_end_matches(['.', ' ']);
    match code {
        "NOAUTH" => format!("{said}: it wants a `password`, and a `user` unless that is the default one"),
        "WRONGPASS" => format!("{said}: `user` and `password` do not belong together there"),
        "MASTERDOWN" => format!("{said}: {REPLICA}"),
        _ => said.to_owned(),
    }
}

/// Interprets the answer of a Sentinel to the question for the primary.
fn named_by_sentinel(name: &str, answer: &Value) -> Result<Address, String> {
    match answer {
        Value::Nil => Err(format!(
            "this Sentinel knows no `{name}`: `SENTINEL MASTERS` lists the names"
        )),
        Value::ServerError(error) if error.code() == "ERR" => {
            Err("this is no Sentinel: name Sentinels, or remove `sentinel`".to_owned())
        }
        Value::ServerError(error) => Err(refusal(error.code(), error.details())),
        Value::Array(found) => match &found[..] {
            [host, port] => text(host)
                .zip(text(port).and_then(|port| port.parse().ok()))
                .map(|(host, port)| Address::Tcp {
                    host: host.to_owned(),
                    port,
                })
                .ok_or_else(|| not_understood(found)),
            _ => Err(not_understood(found)),
        },
        _ => Err(not_understood(std::slice::from_ref(answer))),
    }
}

/// Content of a string.
pub fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(text) => std::str::from_utf8(text).ok(),
        _ => None,
    }
}

/// Error for answers that no server gives.
pub fn not_understood(answers: &[Value]) -> String {
    format!(
        "an answer that makes no sense: {}",
        short(&format!("{answers:?}"))
    )
}

/// Shortens a text for messages.
pub fn short(text: &str) -> &str {
    let end = text.char_indices().nth(200).map_or(text.len(), |(end, _)| end);
    &text[..end]
}

/// Stream that ends after too long an answer.
struct Bounded {
    io: Io,
    /// Number of bytes of the answer that may still be read.
    left: usize,
    /// The same at the beginning of an answer.
    most: usize,
}

impl AsyncRead for Bounded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.left == 0 {
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        self.left = self.left.saturating_sub(buf.filled().len() - before);
        read
    }
}

impl AsyncWrite for Bounded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        // Each query has its own limit.
        self.left = self.most;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Error for a connection that has ended.
pub const HUNG_UP: &str = "it has hung up";
const NOT_TLS: &str = "; if it speaks no TLS there, name its `tls-port`, or remove `tls`";
/// Advice for addresses of replicas.
pub const REPLICA: &str = "this is a replica: name the primary, or Sentinels and `sentinel`";

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const MOST: usize = 64 << 10;

    #[tokio::test]
    async fn a_long_answer_ends_where_it_is_too_long() {
        let (near, mut far) = tokio::io::duplex(MOST);
        let mut stream = Bounded {
            io: Io::boxed(near),
            left: MOST,
            most: MOST,
        };
        let (mut answer, long) = (vec![0; MOST], vec![b'x'; MOST]);
        far.write_all(&long).await.unwrap();
        stream.read_exact(&mut answer).await.unwrap();
        far.write_all(&long).await.unwrap();
        assert_eq!(stream.read(&mut answer).await.unwrap(), 0);
        // The next question begins anew.
        stream.write_all(b"?").await.unwrap();
        stream.read_exact(&mut answer).await.unwrap();
    }

    fn at(host: &str, port: u16) -> Address {
        let host = host.to_owned();
        Address::Tcp { host, port }
    }

    #[test]
    fn a_sentinel_names_the_primary_or_nobody() {
        let said = |text: &str| {
            let answer = redis::parse_redis_value(text.as_bytes()).unwrap();
            named_by_sentinel("main", &answer)
        };
        assert_eq!(
            said("*2\r\n$8\r\n10.0.0.1\r\n$4\r\n6379\r\n"),
            Ok(at("10.0.0.1", 6379))
        );
        assert!(said("*-1\r\n").unwrap_err().contains("knows no `main`"));
        let refused = said("-ERR unknown command\r\n").unwrap_err();
        assert!(refused.contains("no Sentinel"), "{refused}");
        assert!(said("*2\r\n$8\r\n10.0.0.1\r\n$3\r\nsix\r\n").is_err());
        assert!(said(":1\r\n").is_err());
    }
}
