//! What a session tells others: its place for `sessions`, and the causes of its reads on the primary.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::status::PostgresTrouble;
use bellwether_postgres::{Hindrance, News, Obstacle};

use super::driver::Driver;
use super::member::Server;
use bellwether_cluster::postgres::Activity;
use bellwether_telemetry::PostgresRead;

/// Time over which reads are judged, and the least number of them. A short lag is no problem.
const WINDOW: Duration = Duration::from_secs(10);
const ENOUGH: u32 = 10;
pub(super) const OLD_PASSWORD: &str =
    "has a different password for this role from the one that these sessions logged in with";

#[derive(Default)]
pub(super) struct Tally {
    pub(super) reads: u32,
    /// Start of the window, the reads before it, and those in it that have found no replica in time.
    window: (Moment, u32),
    behind: u32,
    hindrance: Option<Hindrance>,
    /// What `sessions` has: primary and replica, bonds, and whether it listens.
    shown: ([Option<u64>; 2], [Option<&'static str>; 2], bool),
}

impl Driver {
    pub(super) fn count_reads(&mut self, news: &mut News) {
        for obstacle in &news.reads {
            (self.cx.tcp.metrics)
                .postgres_read(self.cx.worker.id, obstacle.map_or(PostgresRead::Replica, label));
            self.tally.reads = self.tally.reads.saturating_add(1);
            self.tally.behind = self
                .tally
                .behind
                .saturating_add((*obstacle == Some(Obstacle::Behind)).into());
        }
        if news.hindrance.is_some() {
            self.tally.hindrance = news.hindrance.take();
        }
    }

    pub(super) fn report_hindrances(&mut self, now: Moment) {
        if self.lacks_key() {
            (self.cluster).set_postgres_trouble(
                PostgresTrouble::Password,
                &self.startup.user(),
                Some(OLD_PASSWORD),
            );
        }
        let (cluster, tally) = (&self.cluster, &mut self.tally);
        match tally.hindrance.take() {
            Some(Hindrance::Volatile(name)) => {
                let why =
                    "has a function that seems only to read, but is declared volatile, which is the default";
                cluster.set_postgres_trouble(PostgresTrouble::Volatile, &name, Some(why));
            }
            Some(Hindrance::IdleTimeout) => {
                let why = "has an idle_in_transaction_session_timeout below an hour";
                cluster.set_postgres_trouble(PostgresTrouble::IdleTimeout, &self.startup.user(), Some(why));
            }
            Some(Hindrance::Privilege(message)) => {
                let subject = format!("{}@{}", self.startup.user(), self.startup.database());
                cluster.set_postgres_trouble(
                    PostgresTrouble::Privilege,
                    &subject,
                    Some(&format!("says: {message}")),
                );
            }
            _ => {}
        }
        if self.credentials.is_none() && self.cx.pool_settings().is_some() && !self.startup.is_replication() {
            let why = "has logins of this role that the proxy cannot repeat";
            cluster.set_postgres_trouble(PostgresTrouble::PoolUnused, &self.startup.user(), Some(why));
        }
        if now.since(tally.window.0) >= WINDOW {
            let reads = tally.reads - tally.window.1;
            if reads >= ENOUGH && tally.behind > reads / 2 {
                let why = "had no replica that was fresh enough for over half of the reads of a session";
                cluster.set_postgres_trouble(PostgresTrouble::Behind, &self.cx.listener.name, Some(why));
            }
            (tally.window, tally.behind) = ((now, tally.reads), 0);
        }
    }

    fn lacks_key(&self) -> bool {
        self.role.has_new_password() && self.needs_key && self.cx.written_password().is_none()
    }

    /// Fills in what never changes.
    pub(super) fn introduce(&mut self) {
        self.tally.window.0 = self.cx.started;
        let mut view = self.registration.view();
        (view.listener, view.cluster) = (self.cx.listener.name.to_string(), self.cluster.name.to_string());
        view.client = (self.cx.peer.client()).map_or_else(|| "local".to_owned(), |client| client.to_string());
        (view.role, view.database) = (self.startup.user(), self.startup.database());
        view.application = self.startup.application();
        (view.connected, view.local) = (self.cx.started, self.cx.peer.destination());
        view.has_tls = self.cx.peer.tls.is_some();
    }

    /// To be called before every wait.
    pub(super) fn show(&mut self, waiting: Option<Activity>) {
        let session = &self.session;
        let is_active = session.is_at_primary() || session.is_at_replica();
        let activity = match (is_active, session.has_transaction()) {
            _ if let Some(waiting) = waiting => waiting,
            (true, true) => Activity::ActiveInTransaction,
            (true, false) => Activity::Active,
            (false, true) => Activity::IdleInTransaction,
            (false, false) => Activity::Idle,
        };
        self.registration.set_activity(activity);
        let now = self.cx.worker.tools.wheel.recent();
        if self
            .pooling
            .as_mut()
            .is_some_and(|pooling| pooling.meter.enter(activity, now))
        {
            self.registration.set_since(now);
        }
        self.registration
            .set_process(self.primary.as_ref().and_then(Server::process));
        let servers = [&self.primary, &self.replica].map(Option::as_ref);
        let (bond, login) = (
            session.bond(),
            self.lacks_key()
                .then_some("its login, whose password has changed"),
        );
        let bonds = [
            bond.or(login),
            bond.and_then(|_| session.bond_in_pause()).or(login),
        ];
        let shown = (
            servers.map(|server| server.map(|server| server.endpoint().state.id)),
            bonds,
            session.listens(),
        );
        if std::mem::replace(&mut self.tally.shown, shown) != shown {
            let mut view = self.registration.view();
            [view.member, view.replica] =
                servers.map(|server| server.map(Server::endpoint).map(|at| at.label.to_string()));
            [view.bond, view.bond_in_pause] = bonds.map(|bond| bond.map(str::to_owned));
            view.listens = session.listens();
        }
    }
}

const fn label(obstacle: Obstacle) -> PostgresRead {
    match obstacle {
        Obstacle::Consistency => PostgresRead::Consistency,
        Obstacle::Transaction => PostgresRead::Transaction,
        Obstacle::Session => PostgresRead::Session,
        Obstacle::Protocol => PostgresRead::Protocol,
        Obstacle::Catalog => PostgresRead::Catalog,
        Obstacle::Behind => PostgresRead::Behind,
        Obstacle::NoReplica => PostgresRead::NoReplica,
        Obstacle::ReplicaError => PostgresRead::ReplicaError,
        Obstacle::NewSession => PostgresRead::NewSession,
        _ => PostgresRead::Statement,
    }
}
