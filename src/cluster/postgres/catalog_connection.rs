//! The connection that a busy database keeps between two loads of its catalog. A login with cold caches costs the server many times
//! as much as the query itself.
//!
//! It is closed soon after the database's last session, because it would block `DROP DATABASE`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::SharedCatalog;
use crate::Cluster;
use crate::group::database::{DatabaseSettings, PostgresConnection};

/// Databases of one cluster that may keep a connection.
const MOST: usize = 4;
const LOOK: Duration = Duration::from_millis(250);
/// Looks after which it is closed if the database has had no session, and if no load has needed it.
const WITHOUT_SESSION: u32 = 4;
const UNUSED: u32 = 40;

/// Counts the kept connections by its references.
#[derive(Default)]
pub(super) struct Permits(Arc<()>);

impl Permits {
    fn take(&self) -> Option<Arc<()>> {
        Some(Arc::clone(&self.0)).filter(|permit| Arc::strong_count(permit) <= MOST + 1)
    }
}

struct Kept {
    connection: PostgresConnection,
    endpoint: u64,
    settings: Option<DatabaseSettings>,
    _permit: Arc<()>,
}

/// The task that watches the connection owns it, so that it ends together with its worker.
#[derive(Debug, Default)]
pub(super) struct CatalogConnection(Mutex<Weak<Mutex<Option<Kept>>>>);

impl CatalogConnection {
    pub(super) fn take(&self, cluster: &Cluster, index: usize) -> Option<PostgresConnection> {
        let kept = self.0.lock().upgrade()?.lock().take()?;
        (kept.endpoint == cluster.endpoints[index].state.id && kept.settings.as_ref() == cluster.database())
            .then_some(kept.connection)
    }

    /// Keeps the connection for the next load of this catalog if the server can spare it, and otherwise closes it.
    pub(super) async fn keep(
        &self,
        connection: PostgresConnection,
        catalog: Weak<SharedCatalog>,
        cluster: &Arc<Cluster>,
        index: usize,
    ) {
        let permit = match cluster.state.postgres.catalog_connections.take() {
            Some(permit) if connection.can_be_spared().await => permit,
            _ => return connection.close().await,
        };
        let slot = Arc::new(Mutex::new(Some(Kept {
            connection,
            endpoint: cluster.endpoints[index].state.id,
            settings: cluster.database().cloned(),
            _permit: permit,
        })));
        *self.0.lock() = Arc::downgrade(&slot);
        let cluster = Arc::clone(cluster);
        tokio::task::spawn_local(async move {
            let mut without_session = 0;
            for _ in 0..UNUSED {
                tokio::time::sleep(LOOK).await;
                // The cluster's list of catalogs has one reference, and each session has another.
                without_session = if catalog.strong_count() > 1 {
                    0
                } else {
                    without_session + 1
                };
                if without_session == WITHOUT_SESSION
                    || cluster.is_shutting_down(index)
                    || slot.lock().is_none()
                {
                    break;
                }
            }
            let kept = slot.lock().take();
            if let Some(kept) = kept {
                kept.connection.close().await;
            }
        });
    }
}
