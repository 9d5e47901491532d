//! The catalog of each database that is in use, loaded again after DDL and every few seconds.
//!
//! A database in which nothing has been written is left alone, because its catalog cannot have changed. While no connection can be
//! opened, the last catalog is kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bellwether_core::Moment;
use bellwether_core::status::PostgresTrouble;
use bellwether_postgres::Catalog;
use parking_lot::Mutex;

use super::catalog_connection::CatalogConnection;
use super::{QUESTION, VerifierSource, is_outage, within};
use crate::Cluster;
use crate::group::database::{Failure, FailureKind, PostgresConnection};
use bellwether_net::wheel::Wheel;

const INTERVAL: Duration = Duration::from_secs(5);
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Pauses in multiples of the time that a load takes, so that a large catalog does not occupy the primary.
const USUAL_PAUSE: u32 = 20;
const PAUSE_AFTER_DDL: u32 = 3;
/// The server's statistics can lag, so they stand in for a load only for this long.
const WHILE_UNCHANGED: Duration = Duration::from_mins(1);
/// Time for which a catalog outlasts its last session, so that it still fits the connections that a pool has kept.
const UNUSED: Duration = Duration::from_mins(15);
/// Sets of unknown names that are remembered. The oldest are looked up again when they are next used.
const MAX_LOOKUPS: usize = 256;

/// A database has one catalog for each list of pinning extensions that its listeners have.
#[derive(Default)]
pub(super) struct Catalogs(Mutex<HashMap<String, Vec<Arc<SharedCatalog>>>>);

/// The catalog of one database.
#[derive(Debug, Default)]
pub struct SharedCatalog {
    database: String,
    /// The extensions that pin a session. Without a list, all do.
    pinning: Option<Arc<[String]>>,
    loaded: ArcSwap<LoadedCatalog>,
    /// Counts commits with DDL.
    definitions: AtomicU64,
    /// Unknown names for the next load.
    wanted: Mutex<Vec<u64>>,
    needs_room: AtomicBool,
    connection: CatalogConnection,
    loading: Arc<tokio::sync::Mutex<()>>,
}

/// The result of the last load.
#[derive(Clone, Debug, Default)]
pub struct LoadedCatalog {
    /// The names.
    pub catalog: Arc<Catalog>,
    definitions: u64,
    not_before: Moment,
    due: Moment,
    valid_until: Moment,
    /// Empty until a load has succeeded.
    fingerprint: String,
    has_failed: bool,
    /// It has only the functions, so it is never current.
    is_preview: bool,
    /// Since the last success the proxy has lacked a right, so room at the server would not help.
    is_refused: bool,
    looked_up: Vec<u64>,
    /// The database's write statistics just before the last load, and the time of that load.
    activity: Option<(String, Moment)>,
}

impl LoadedCatalog {
    /// True if the last load has failed, so that this is an earlier catalog, or an empty one.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// True once a load has succeeded.
    #[must_use]
    pub const fn is_loaded(&self) -> bool {
        !self.fingerprint.is_empty()
    }

    /// True if it is recent, and has all up to this count of [`SharedCatalog::definitions`].
    #[must_use]
    pub fn includes(&self, definitions: u64, now: Moment) -> bool {
        now < self.valid_until && self.definitions >= definitions
    }

    /// What [`SharedCatalog::look_up`] has been given before this load.
    #[must_use]
    pub fn looked_up(&self) -> Option<&[u64]> {
        Some(&self.looked_up)
    }
}

impl SharedCatalog {
    /// The catalog, and whether it is current.
    pub fn get(&self, now: Moment) -> (Guard<Arc<LoadedCatalog>>, bool) {
        let loaded = self.loaded.load();
        let is_current = loaded.includes(self.definitions(), now) && !loaded.is_preview;
        (loaded, is_current)
    }

    /// Counts the times that it was outdated.
    pub fn definitions(&self) -> u64 {
        self.definitions.load(Ordering::Acquire)
    }

    /// True if a catalog that is not current is the best that can be had, and no DDL has passed the proxy since.
    pub fn is_kept(&self, loaded: &LoadedCatalog) -> bool {
        loaded.has_failed
            && !loaded.fingerprint.is_empty()
            && loaded.definitions == self.definitions.load(Ordering::Acquire)
    }

    /// Takes note of DDL, before its client learns of the commit.
    pub fn outdate(&self) {
        self.definitions.fetch_add(1, Ordering::Release);
    }

    /// Asks for a load, because these names may be new functions.
    pub fn look_up(&self, names: u64) {
        let mut wanted = self.wanted.lock();
        if wanted.len() < MAX_LOOKUPS && !wanted.contains(&names) {
            wanted.push(names);
        }
        self.outdate();
    }

    /// True for one caller after each load for which the server had no connection.
    pub fn take_need_for_room(&self) -> bool {
        self.needs_room.swap(false, Ordering::Relaxed)
    }

    /// Begins a load on this worker, if one is due.
    pub fn refresh(self: &Arc<Self>, cluster: &Arc<Cluster>, wheel: &Wheel) {
        let now = wheel.recent();
        let (loaded, is_current) = self.get(now);
        if now >= if is_current { loaded.due } else { loaded.not_before } {
            self.load_after(Duration::ZERO, cluster, wheel);
        }
    }

    /// Begins a load on this worker after a pause, unless one is under way.
    pub fn load_after(self: &Arc<Self>, pause: Duration, cluster: &Arc<Cluster>, wheel: &Wheel) {
        if let Ok(turn) = Arc::clone(&self.loading).try_lock_owned() {
            let (this, cluster, wheel) = (Arc::clone(self), Arc::clone(cluster), wheel.clone());
            tokio::task::spawn_local(async move {
                if !pause.is_zero() {
                    wheel.sleep_until(wheel.now().plus(pause)).await;
                }
                this.loaded.store(Arc::new(this.load(&cluster, &wheel).await));
                drop(turn);
            });
        }
    }

    /// Waits for a load that is under way, unless the catalog is current.
    pub async fn settled(&self, now: Moment) {
        if !self.get(now).1 {
            drop(self.loading.lock().await);
        }
    }

    /// The fingerprint of the catalog, and the catalog unless that is the `known` one.
    async fn load_changed(
        self: &Arc<Self>,
        cluster: &Arc<Cluster>,
        index: usize,
        known: &str,
        wheel: &Wheel,
    ) -> Result<(String, Option<Catalog>), Failure> {
        // The proxy has a connection to its own database anyway, but a whole load would keep logins waiting there.
        let is_own = cluster
            .database()
            .is_some_and(|own| own.dbname.as_deref().unwrap_or("postgres") == self.database);
        let ask = |source: Arc<VerifierSource>| async move { source.connection.fingerprint().await };
        if is_own
            && !known.is_empty()
            && cluster
                .ask_postgres(index, ask)
                .await
                .is_ok_and(|found| found == known)
        {
            return Ok((known.to_owned(), None));
        }
        let (connection, result) = if let Some(kept) = self.connection.take(cluster, index)
            && let Ok(found) = within(QUESTION, kept.catalog(known, self.pinning.clone())).await
        {
            (kept, Ok(found))
        } else {
            let new = PostgresConnection::open(cluster, index, Some(&self.database)).await?;
            if known.is_empty() {
                self.preview(&new, wheel).await;
            }
            let result = new.catalog(known, self.pinning.clone()).await;
            (new, result)
        };
        match result.is_ok() && !is_own {
            true => {
                self.connection
                    .keep(connection, Arc::downgrade(self), cluster, index)
                    .await;
            }
            false => connection.close().await,
        }
        result
    }

    /// Publishes the functions of a large database ahead of its first catalog. If those leave nothing behind, sessions can
    /// share connections as they do while any catalog is outdated, rather than each keeping one.
    async fn preview(&self, connection: &PostgresConnection, wheel: &Wheel) {
        // A session would lose a setting that one of them makes for a trigger or a view.
        if let Ok(Some(functions)) = connection.functions_if_large(self.pinning.clone()).await
            && !functions.changes_settings()
        {
            self.loaded.store(Arc::new(LoadedCatalog {
                catalog: Arc::new(functions),
                is_preview: true,
                definitions: self.definitions(),
                valid_until: wheel.now().plus(TIME_LIMIT),
                ..LoadedCatalog::default()
            }));
        }
    }

    async fn load(self: &Arc<Self>, cluster: &Arc<Cluster>, wheel: &Wheel) -> LoadedCatalog {
        let (began, definitions) = (wheel.now(), self.definitions.load(Ordering::Acquire));
        let mut looked_up = std::mem::take(&mut *self.wanted.lock());
        self.needs_room.store(false, Ordering::Relaxed);
        let asked = cluster.primary(began);
        let replaced = async {
            while cluster.primary(wheel.now()) == asked {
                wheel.sleep_until(wheel.now().plus(INTERVAL / 10)).await;
            }
        };
        let last = self.loaded.load_full();
        let mut activity = None;
        let loading = async {
            let (database, index) = (&*self.database, asked.ok_or_else(Failure::silent)?);
            let asking = cluster.ask_postgres(index, |source| async move {
                source.connection.activity(database).await
            });
            let seen = asking.await.ok().flatten();
            activity = last.activity.clone().filter(|(known, at)| {
                Some(known) == seen.as_ref()
                    && began.since(*at) < WHILE_UNCHANGED
                    && definitions == last.definitions
                    && !last.has_failed
                    && looked_up.is_empty()
            });
            if activity.is_some() {
                return Ok((last.fingerprint.clone(), None));
            }
            activity = seen.map(|seen| (seen, began));
            self.load_changed(cluster, index, &last.fingerprint, wheel).await
        };
        let result = tokio::select! {
            result = within(TIME_LIMIT, loading) => result,
            () = replaced => Err(Failure::silent()),
        };
        let now = wheel.now();
        let took = now.since(began);
        let trouble = result.as_ref().err().filter(|failure| {
            let is_missed = failure.kind == FailureKind::Busy && last.fingerprint.is_empty();
            (is_missed || failure.kind == FailureKind::Rejected)
                && cluster.database().is_some_and(|own| own.logs_in())
        });
        cluster.set_postgres_trouble(
            PostgresTrouble::Catalog,
            &self.database,
            trouble.map(|failure| &*failure.what),
        );
        match result {
            Ok((fingerprint, catalog)) => {
                looked_up.retain(|names| !last.looked_up.contains(names));
                looked_up.extend(&last.looked_up);
                looked_up.truncate(MAX_LOOKUPS);
                let interval = (took * USUAL_PAUSE).clamp(INTERVAL, TIME_LIMIT);
                LoadedCatalog {
                    catalog: catalog.map_or_else(|| Arc::clone(&last.catalog), Arc::new),
                    fingerprint,
                    has_failed: false,
                    is_preview: false,
                    is_refused: false,
                    looked_up,
                    activity,
                    definitions,
                    not_before: now.plus(took * PAUSE_AFTER_DDL),
                    due: now.plus(interval),
                    valid_until: now.plus(interval * 2),
                }
            }
            Err(failure) => {
                let mut kept = LoadedCatalog::clone(&last);
                kept.has_failed = true;
                kept.is_refused |= failure.kind == FailureKind::Rejected;
                let needs_room = failure.kind == FailureKind::Busy && !kept.is_refused;
                self.needs_room.store(needs_room, Ordering::Relaxed);
                kept.due = now.plus(if is_outage(&failure) {
                    INTERVAL / 10
                } else {
                    INTERVAL
                });
                kept.not_before = kept.due;
                // Nothing is defined without a primary, and replicas can go on answering.
                if began < kept.valid_until && cluster.primary(now).is_none() {
                    kept.valid_until = now.plus(INTERVAL);
                }
                kept
            }
        }
    }
}

impl Cluster {
    pub(super) fn primary(&self, now: Moment) -> Option<usize> {
        self.endpoints
            .iter()
            .position(|endpoint| self.is_led_by(endpoint, now))
    }

    /// The catalog of a database to which a client has logged in, for a listener on which only the extensions in `pinning`
    /// pin a session.
    #[must_use]
    pub fn catalog(
        &self,
        database: &str,
        pinning: Option<&Arc<[String]>>,
        now: Moment,
    ) -> Arc<SharedCatalog> {
        let mut all = self.state.postgres.catalogs.0.lock();
        let mut known = all.get(database).into_iter().flatten();
        if let Some(known) = known.find(|known| known.pinning.as_ref() == pinning) {
            return Arc::clone(known);
        }
        all.retain(|_, others| {
            others.retain(|other| {
                Arc::strong_count(other) > 1 || now.since(other.loaded.load().valid_until) < UNUSED
            });
            !others.is_empty()
        });
        let new = Arc::new(SharedCatalog {
            database: database.to_owned(),
            pinning: pinning.cloned(),
            ..SharedCatalog::default()
        });
        all.entry(database.to_owned()).or_default().push(Arc::clone(&new));
        new
    }

    /// Reads a catalog from the primary; `pinning` is as for [`Self::catalog`]. The caller limits the time.
    ///
    /// # Errors
    /// There is no primary, or it cannot be asked.
    pub async fn load_catalog(
        &self,
        database: &str,
        pinning: Option<Arc<[String]>>,
        now: Moment,
    ) -> Result<Catalog, Failure> {
        let connection = PostgresConnection::open(
            self,
            self.primary(now).ok_or_else(Failure::silent)?,
            Some(database),
        )
        .await?;
        let catalog = connection.catalog("", pinning).await;
        connection.close().await;
        Ok(catalog?.1.unwrap_or_default())
    }
}
