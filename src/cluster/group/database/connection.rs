//! The connection that is kept to one database.
//!
//! A connection that fails says nothing about the database: servers end idle sessions, and firewalls forget them. Only a new
//! login does. But a slow connection is not given up before a new one works, because a server under load may have no room.

use std::pin::{Pin, pin};
use std::task::Context;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::time::timeout;

use super::{DatabaseSettings, Engine, Failure, FailureKind, Location, mysql, postgres, redis};
use crate::probe::{self, CheckOutcome};
use bellwether_net::{Io, SocketAddress};
use bellwether_remote::redis::HUNG_UP;

/// Time limits of one question.
#[derive(Debug, Clone, Copy)]
pub struct TimeLimits {
    answer: Duration,
    whole: Duration,
}

impl TimeLimits {
    /// A server on a busy host is heard if it takes no more than so many times the timeout.
    const PATIENCE: u32 = 8;

    /// `answer` is the time after which a new connection is tried; `failing` the time for which questions have failed.
    pub fn new(engine: Engine, answer: Duration, failing: Duration) -> Self {
        let whole = (answer * Self::PATIENCE).max(Duration::from_secs(10));
        Self {
            answer,
            // When a frozen MySQL goes on, it counts every login that was given up meanwhile.
            whole: if engine == Engine::Mysql {
                whole.max(failing / 2)
            } else {
                whole
            },
        }
    }

    /// Time after which a database counts as silent.
    pub fn silence(self) -> Duration {
        self.answer * 4
    }

    /// Limit for a question without a second connection, if the last one `took` so long. A late answer is safe, because it ages
    /// from its question.
    #[must_use]
    pub fn after(self, took: Duration) -> Duration {
        (took * 2).clamp(self.answer, self.answer * Self::PATIENCE)
    }
}

/// A connection that has logged in.
pub struct Connection {
    client: Client,
    peer: SocketAddress,
    /// True if the next question may be for the position alone.
    is_brief: bool,
    is_closed: bool,
}

enum Client {
    Postgres(Box<postgres::Client>),
    Redis(Box<redis::Client>),
    Mysql(Box<mysql::Client>),
}

impl Connection {
    /// Asks a database for its role. Returns the connection to keep, and the answer.
    pub async fn ask(
        kept: Option<Self>,
        location: &Location,
        settings: &DatabaseSettings,
        limits: TimeLimits,
    ) -> Result<(Self, Value), Failure> {
        let asking = async {
            let ask_anew = || Box::pin(async { Self::open(location, settings, limits).await?.query().await });
            let mut anew = ask_anew();
            let Some(kept) = kept else { return anew.await };
            let mut again = pin!(kept.query());
            let result = match timeout(limits.answer, &mut again).await {
                Ok(result) => result,
                Err(_elapsed) => tokio::select! {
                    biased;
                    result = &mut again => result,
                    result = &mut anew => return match result {
                        Err(failure) if failure.kind != FailureKind::Down => {
                            let late = timeout(limits.silence(), again).await;
                            late.ok().and_then(Result::ok).ok_or(failure)
                        }
                        result => result,
                    },
                },
            };
            if result.is_ok() {
                return result;
            }
            match anew.await {
                // Whoever has ended the kept session may have met its successor too.
                Err(failure) if failure.kind == FailureKind::Down && !failure.is_announced => {
                    ask_anew().await
                }
                result => result,
            }
        };
        timeout(limits.whole, asking)
            .await
            .unwrap_or_else(|_elapsed| Err(Failure::silent()))
    }

    /// Lets the next question be for role and position alone.
    #[must_use]
    pub fn brief(self) -> Self {
        Self {
            is_brief: true,
            ..self
        }
    }

    /// True if PostgreSQL is shutting down. A `smart` shutdown tells no session, and waits for all.
    pub async fn is_stopping(location: &Location, settings: &DatabaseSettings, limits: TimeLimits) -> bool {
        let test = async {
            let ((io, host), _) = connect(location, limits.silence()).await.ok()?;
            Some(postgres::Client::is_stopping(io, &host, settings).await)
        };
        timeout(limits.whole, test).await == Ok(Some(true))
    }

    /// True once when the server has ended this idle connection. Until then, the task is woken when that happens.
    pub fn has_just_closed(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_closed {
            return false;
        }
        // These servers send something unasked only to say why they close.
        let mut has_ended = |io: &mut Io| Pin::new(io).poll_read(cx, &mut ReadBuf::new(&mut [0])).is_ready();
        self.is_closed = match &mut self.client {
            Client::Redis(client) => has_ended(&mut client.0),
            Client::Mysql(client) => has_ended(&mut client.wire.io),
            Client::Postgres(client) => client.connection.poll_join_next(cx).is_ready(),
        };
        self.is_closed
    }

    /// Address that was connected to.
    pub const fn peer(&self) -> &SocketAddress {
        &self.peer
    }

    async fn open(
        location: &Location,
        settings: &DatabaseSettings,
        limits: TimeLimits,
    ) -> Result<Self, Failure> {
        let ((io, host), peer) = connect(location, limits.silence()).await?;
        let client = match settings.engine {
            Engine::Postgres => Client::Postgres(postgres::Client::log_in(io, &host, settings).await?.into()),
            Engine::Redis => Client::Redis(redis::Client::log_in(io, &host, settings).await?.into()),
            Engine::Mysql => Client::Mysql(
                mysql::Client::log_in(io, &host, peer.ip().is_none(), settings)
                    .await?
                    .into(),
            ),
        };
        Ok(Self {
            client,
            peer,
            is_brief: false,
            is_closed: false,
        })
    }

    async fn query(mut self) -> Result<(Self, Value), Failure> {
        if self.is_closed {
            return Err(Failure::broken(HUNG_UP));
        }
        let is_brief = std::mem::take(&mut self.is_brief);
        let answer = match &mut self.client {
            Client::Postgres(client) if is_brief => client.query_position().await?,
            Client::Postgres(client) => client.query().await?,
            Client::Redis(client) => client.query().await?,
            Client::Mysql(client) => client.query(is_brief).await?,
        };
        Ok((self, answer))
    }
}

/// Returns the stream, the name for TLS, and the address.
pub(super) async fn connect(
    location: &Location,
    limit: Duration,
) -> Result<((Io, String), SocketAddress), Failure> {
    let connecting = location.try_each(limit, |target| async move {
        Ok((probe::stream(&target).await?, target.address))
    });
    connecting.await.map_err(|outcome| match outcome {
        CheckOutcome::Refused(why) => Failure::down(why),
        CheckOutcome::Timeout => Failure::silent(),
        CheckOutcome::Shortage(why) => Failure::new(
            FailureKind::Rejected,
            "cannot be probed",
            why,
            "Raise the resource limits of the proxy's process.",
        ),
        other => Failure::new(
            FailureKind::Silent,
            "cannot be found",
            other,
            "Check the host name in `database`.",
        ),
    })
}
