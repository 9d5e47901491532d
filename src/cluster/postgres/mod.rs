//! What all sessions of PostgreSQL at one cluster share, over workers and reloads.

mod catalog_connection;
mod catalogs;
mod commits;
mod positions;
mod roles;
mod sessions;
mod troubles;

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_core::Moment;

pub use self::catalogs::{LoadedCatalog, SharedCatalog};
pub use self::commits::LastCommit;
pub use self::positions::PositionSource;
pub use self::roles::{Habit, LoginKey, NewestKey, SharedRole};
pub use self::sessions::{
    Activity, Cancel, Census, Registration, SessionOrder, SessionView, foreign_cancels,
};
use crate::Cluster;
use crate::connect::{self, ConnectError};
use crate::group::database::{DatabaseSettings, Failure, FailureKind, PostgresConnection};
use bellwether_net::Io;
use bellwether_net::wheel::Wheel;
use bellwether_telemetry::WorkerId;

/// Time limit for a login of the proxy with its first question.
const QUESTION: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Shared {
    sessions: sessions::Sessions,
    pools: OnceLock<Arc<dyn Any + Send + Sync>>,
    catalogs: catalogs::Catalogs,
    catalog_connections: catalog_connection::Permits,
    troubles: troubles::Troubles,
    roles: roles::Roles,
    positions: positions::Positions,
    last_positions: commits::LastPositions,
    verifiers: tokio::sync::Mutex<Option<Arc<VerifierSource>>>,
    /// The endpoint that was last asked whether it stops, the time up to which its answer holds, and that answer.
    stopping: tokio::sync::Mutex<(u64, Moment, bool)>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

/// The facts about a primary that can make a pool's idle connections unwelcome.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The number of further connections that it would accept.
    pub free_connections: i64,
    /// The databases that a statement needs for itself, such as `DROP DATABASE`.
    pub claimed_databases: Vec<String>,
    /// The databases and roles that have reached their `CONNECTION LIMIT`.
    pub full_databases: Vec<String>,
    pub full_roles: Vec<String>,
}

struct VerifierSource {
    endpoint: u64,
    settings: Option<DatabaseSettings>,
    connection: PostgresConnection,
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(limit, Box::pin(work))
        .await
        .unwrap_or_else(|_elapsed| Err(Failure::silent()))
}

/// True for a failure of the server or of the connection, which says nothing about the question.
const fn is_outage(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::Down | FailureKind::Silent)
}

impl Cluster {
    pub(crate) fn database(&self) -> Option<&DatabaseSettings> {
        Some(self.leadership.as_ref()?.sources.database()?)
    }

    /// The pools of the listeners, whose type is private to those.
    #[must_use]
    pub fn postgres_pools<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        let pools = self.state.postgres.pools.get_or_init(|| Arc::<T>::default());
        Arc::clone(pools).downcast().unwrap_or_default()
    }

    /// True if the server may admit a role by the proxy's certificate or user ID.
    #[must_use]
    pub fn shows_own_identity(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.identity().is_some())
            || self
                .endpoints
                .iter()
                .any(|endpoint| endpoint.address.ip().is_none())
    }

    /// Opens a brief connection that no limit counts, as for a cancel.
    ///
    /// # Errors
    /// The reason why it failed.
    pub async fn connect_aside(
        &self,
        index: usize,
        wheel: &Wheel,
        worker: WorkerId,
    ) -> Result<Io, ConnectError> {
        connect::open_unnamed(self, &self.endpoints[index], None, wheel, worker).await
    }

    /// What an endpoint stores of a role's password now; none for an unknown role.
    ///
    /// # Errors
    /// It cannot be asked, or does not tell.
    pub async fn postgres_verifier(&self, index: usize, role: &str) -> Result<Option<String>, Failure> {
        self.ask_postgres(
            index,
            |source| async move { source.connection.verifier(role).await },
        )
        .await
    }

    /// A value that changes whenever an endpoint could treat a login with the right password differently; none if it cannot tell.
    pub async fn postgres_login_rules(&self, index: usize, role: &str, database: &str) -> Option<String> {
        self.ask_postgres(index, |source| async move {
            source.connection.login_rules(role, database).await
        })
        .await
        .ok()?
    }

    /// The number of further connections that an endpoint would accept; none if it does not tell.
    pub async fn free_postgres_connections(&self, index: usize) -> Option<i64> {
        let free = self
            .ask_postgres(index, |source| async move {
                source.connection.free_connections().await
            })
            .await;
        free.unwrap_or_else(|failure| (failure.kind == FailureKind::Busy).then_some(0))
    }

    /// Surveys the primary. None if there is none, or it does not answer.
    pub async fn survey_postgres(&self, now: Moment) -> Option<Survey> {
        let asking = self.ask_postgres(self.primary(now)?, |source| async move {
            source.connection.survey().await
        });
        asking.await.ok()
    }

    /// What the primary stores of the password of a role that may log in.
    ///
    /// # Errors
    /// There is no primary, or it does not tell.
    pub async fn postgres_login_verifier(&self, role: &str, now: Moment) -> Result<Option<String>, Failure> {
        let index = self.primary(now).ok_or_else(Failure::silent)?;
        self.ask_postgres(index, |source| async move {
            match source.connection.may_log_in(role).await? {
                true => source.connection.verifier(role).await,
                false => Ok(None),
            }
        })
        .await
    }

    /// Runs a query on the connection that all sessions share, and opens that again if it has broken.
    async fn ask_postgres<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        index: usize,
        ask: impl Fn(Arc<VerifierSource>) -> F,
    ) -> Result<T, Failure> {
        let endpoint = self.endpoints[index].state.id;
        let source = async |broken: Option<&Arc<VerifierSource>>| {
            let mut kept = self.state.postgres.verifiers.lock().await;
            let usable = kept.take().filter(|kept| {
                kept.endpoint == endpoint
                    && kept.settings.as_ref() == self.database()
                    && broken.is_none_or(|broken| !Arc::ptr_eq(broken, kept))
            });
            let source = match usable {
                Some(source) => source,
                None => Arc::new(VerifierSource {
                    endpoint,
                    settings: self.database().cloned(),
                    connection: PostgresConnection::open(self, index, None).await?,
                }),
            };
            Ok(Arc::clone(kept.insert(source)))
        };
        let first = within(QUESTION, source(None)).await?;
        match within(QUESTION / 2, ask(Arc::clone(&first))).await {
            Err(failure) if is_outage(&failure) => {
                within(QUESTION, async { ask(source(Some(&first)).await?).await }).await
            }
            answer => answer,
        }
    }

    /// Closes the connection for verifiers if it is to this endpoint, whose shutdown would wait for it.
    pub fn close_own_connection(&self, endpoint: u64) {
        if let Ok(mut kept) = self.state.postgres.verifiers.try_lock() {
            kept.take_if(|kept| kept.endpoint == endpoint);
        }
    }

    /// Finds out by `test` whether an endpoint is stopping. All its sessions ask at once, and share one test.
    pub async fn is_stopping(&self, index: usize, wheel: &Wheel, test: impl Future<Output = bool>) -> bool {
        /// The last sessions may hear of a restart when it is over.
        const RESTART: Duration = Duration::from_millis(500);
        let (endpoint, since) = (self.endpoints[index].state.id, wheel.now());
        let mut last = self.state.postgres.stopping.lock().await;
        if last.0 != endpoint || last.1 < since {
            let began = wheel.now();
            let is_stopping = test.await;
            *last = (
                endpoint,
                if is_stopping {
                    wheel.now().plus(RESTART)
                } else {
                    began
                },
                is_stopping,
            );
        }
        last.2
    }
}
