//! The open sessions: for a cancel to find its own, for a pause to wait for their transactions, and for operators to see.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bellwether_core::Moment;
use bellwether_postgres::Signal;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::Shared;
use crate::Cluster;

/// The key that the client knows, and a number that makes it unique.
type Key = (Vec<u8>, usize);
type Entry = (Arc<Shown>, mpsc::Sender<SessionOrder>);

/// A key, and the way to say whether it was that of a session.
type ForeignCancel = (Vec<u8>, oneshot::Sender<bool>);

/// A process replaces at most one other.
static PREDECESSOR: OnceLock<mpsc::Sender<ForeignCancel>> = OnceLock::new();

/// The cancels that are for no session of this process. Only the first caller gets them.
pub fn foreign_cancels() -> mpsc::Receiver<ForeignCancel> {
    let (sender, cancels) = mpsc::channel(1);
    PREDECESSOR.get_or_init(|| sender);
    cancels
}

#[derive(Default)]
pub(super) struct Sessions {
    all: Mutex<BTreeMap<Key, Entry>>,
    holds_transactions: AtomicBool,
    outlast_drain: AtomicBool,
}

#[derive(Debug, Default)]
struct Shown {
    is_busy: AtomicBool,
    activity: AtomicU8,
    process: AtomicU32,
    since: AtomicU64,
    view: Mutex<SessionView>,
}

/// What a session does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// Nothing.
    #[default]
    Idle,
    /// Its statement waits for a primary, or for the end of a pause.
    Waiting,
    /// A server has its statement.
    Active,
    /// The same between `BEGIN` and its end.
    ActiveInTransaction,
    /// Its transaction waits for the client.
    IdleInTransaction,
    /// Its statement waits for a connection of the pool.
    Queued,
}

impl Activity {
    const ALL: [Self; 6] = [
        Self::Idle,
        Self::Waiting,
        Self::Active,
        Self::ActiveInTransaction,
        Self::IdleInTransaction,
        Self::Queued,
    ];
}

/// A session as operators see it. It has nothing of any statement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionView {
    /// Name of its listener.
    pub listener: String,
    /// Name of its cluster.
    pub cluster: String,
    /// Address of the client.
    pub client: String,
    /// The role that has logged in.
    pub role: String,
    /// Name of the database.
    pub database: String,
    /// The `application_name` of the login.
    pub application: String,
    /// Address of its primary, while it has one.
    pub member: Option<String>,
    /// The same for its replica.
    pub replica: Option<String>,
    /// ID of its process at the primary, while it has one.
    pub process: Option<u32>,
    /// What it does.
    pub state: Activity,
    /// What it would lose in a crash of the primary.
    pub bond: Option<String>,
    /// What it would lose even in a paused switchover.
    pub bond_in_pause: Option<String>,
    /// True if it has a `LISTEN`.
    pub listens: bool,
    /// When its client has connected.
    #[serde(skip)]
    pub connected: Moment,
    /// When its `state` has begun, if it is in a pool.
    #[serde(skip)]
    pub since: Moment,
    /// The address to which its client has connected.
    #[serde(skip)]
    pub local: Option<SocketAddr>,
    /// True if its client uses TLS.
    #[serde(skip)]
    pub has_tls: bool,
}

/// Sessions that keep a pause from being complete.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Census {
    /// Those with a statement or a transaction at the primary.
    pub busy: usize,
    /// Those between `BEGIN` and its end.
    pub in_transaction: usize,
    /// Those of them that wait for their client.
    pub idle_in_transaction: usize,
}

impl std::ops::AddAssign for Census {
    fn add_assign(&mut self, other: Self) {
        self.busy += other.busy;
        self.in_transaction += other.in_transaction;
        self.idle_in_transaction += other.idle_in_transaction;
    }
}

/// A request to cancel. Its sender waits until this is dropped.
#[derive(Debug)]
pub struct Cancel {
    _done: oneshot::Sender<()>,
}

/// What a session is asked to do.
#[derive(Debug)]
pub enum SessionOrder {
    /// Cancel its statement.
    Cancel(Cancel),
    /// Get a primary if it has none, and in a pause have that asked for its state. The sender waits until this is dropped.
    Settle(oneshot::Sender<()>),
    /// End at once.
    End,
    /// End as after `pg_terminate_backend`.
    Terminate,
}

/// The entry of one session.
#[derive(Debug)]
pub struct Registration {
    shared: Arc<Shared>,
    key: Key,
    shown: Arc<Shown>,
    orders: mpsc::Receiver<SessionOrder>,
}

impl Registration {
    /// Says whether the session has a transaction. To be set before it looks for a pause.
    pub fn set_busy(&self, is_busy: bool) {
        // Ordering: with the fence in `census`, the session sees the pause or the pause sees the session.
        if self.shown.is_busy.load(Ordering::Relaxed) != is_busy {
            self.shown.is_busy.store(is_busy, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }

    /// Says what it does.
    pub fn set_activity(&self, activity: Activity) {
        self.shown.activity.store(activity as u8, Ordering::Relaxed);
    }

    /// Says when that has begun.
    pub fn set_since(&self, since: Moment) {
        self.shown.since.store(since.as_nanos(), Ordering::Relaxed);
    }

    /// Says which process of the primary serves it.
    pub fn set_process(&self, process: Option<u32>) {
        self.shown.process.store(process.unwrap_or(0), Ordering::Relaxed);
    }

    /// All else that operators see.
    pub fn view(&self) -> MutexGuard<'_, SessionView> {
        self.shown.view.lock()
    }

    /// The next order.
    pub fn poll_order(&mut self, task: &mut Context<'_>) -> Poll<SessionOrder> {
        std::task::ready!(self.orders.poll_recv(task)).map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.sessions.all.lock().remove(&self.key);
    }
}

impl Shown {
    fn view(&self) -> SessionView {
        SessionView {
            state: self.activity(),
            since: Moment::from_nanos(self.since.load(Ordering::Relaxed)),
            process: Some(self.process.load(Ordering::Relaxed)).filter(|id| *id != 0),
            ..self.view.lock().clone()
        }
    }

    fn activity(&self) -> Activity {
        Activity::ALL[usize::from(self.activity.load(Ordering::Relaxed))]
    }
}

impl Cluster {
    fn sessions(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.state.postgres.sessions.all.lock()
    }

    /// Adds a session whose client has this key.
    #[must_use]
    pub fn register_session(&self, key: &[u8]) -> Registration {
        let shown = Arc::<Shown>::default();
        let key = (key.to_vec(), Arc::as_ptr(&shown).addr());
        let (sender, orders) = mpsc::channel(1);
        self.sessions().insert(key.clone(), (Arc::clone(&shown), sender));
        Registration {
            shared: Arc::clone(&self.state.postgres),
            key,
            shown,
            orders,
        }
    }

    /// Has the session with this key cancel its statement, and waits for that. False if there is none.
    pub async fn cancel_session(&self, key: &[u8]) -> bool {
        let keys = (key.to_vec(), 0)..(key.to_vec(), usize::MAX);
        let found = (self.sessions().range(keys).next()).map(|(_, (_, session))| session.clone());
        let Some(session) = found else { return false };
        let (done, ended) = oneshot::channel();
        _ = session.send(SessionOrder::Cancel(Cancel { _done: done })).await;
        _ = ended.await;
        true
    }

    /// Passes a signal to the session of this role that has got its process ID at login. False if there is none.
    #[must_use]
    pub fn signal_session(&self, role: &str, signal: Signal) -> bool {
        let (id, sessions) = (signal.process.to_be_bytes(), self.sessions());
        let mut named = (sessions.range((id.to_vec(), 0)..)).take_while(|((key, _), _)| key.starts_with(&id));
        let Some((_, (_, session))) = named.find(|(_, (shown, _))| shown.view.lock().role == role) else {
            return false;
        };
        let order = match signal.terminates {
            true => SessionOrder::Terminate,
            false => SessionOrder::Cancel(Cancel {
                _done: oneshot::channel().0,
            }),
        };
        // If it can be queued now, it is handled before any statement that follows the sender's result.
        if let Err(mpsc::error::TrySendError::Full(order)) = session.try_send(order) {
            let session = session.clone();
            tokio::spawn(async move { session.send(order).await });
        }
        true
    }

    /// The same as [`Self::cancel_session`] in the process that this one has replaced. No server knows the key of a session in a pool.
    pub async fn cancel_in_predecessor(&self, key: &[u8]) -> bool {
        let (found, is_found) = oneshot::channel();
        if let Some(predecessor) = PREDECESSOR.get() {
            _ = predecessor.send((key.to_vec(), found)).await;
            return is_found.await.unwrap_or(false);
        }
        false
    }

    /// Has all sessions [settle](SessionOrder::Settle), or those that listen, and waits for that. The caller limits the time.
    pub async fn settle_sessions(&self, only_listeners: bool) {
        let chosen: Vec<_> = (self.sessions().values())
            .filter(|(shown, _)| !only_listeners || shown.view.lock().listens)
            .map(|(_, session)| session.clone())
            .collect();
        let mut all = Vec::new();
        for session in chosen {
            let (done, settled) = oneshot::channel();
            _ = session.send(SessionOrder::Settle(done)).await;
            all.push(settled);
        }
        for settled in all {
            _ = settled.await;
        }
    }

    /// Counts them more closely.
    #[must_use]
    pub fn census(&self) -> Census {
        fence(Ordering::SeqCst);
        let mut census = Census::default();
        for (shown, _) in self.sessions().values() {
            let activity = shown.activity();
            census += Census {
                busy: shown.is_busy.load(Ordering::Relaxed).into(),
                in_transaction: matches!(
                    activity,
                    Activity::ActiveInTransaction | Activity::IdleInTransaction
                )
                .into(),
                idle_in_transaction: (activity == Activity::IdleInTransaction).into(),
            };
        }
        census
    }

    /// All sessions of PostgreSQL.
    #[must_use]
    pub fn session_views(&self) -> Vec<SessionView> {
        let all: Vec<_> = self
            .sessions()
            .values()
            .map(|(shown, _)| Arc::clone(shown))
            .collect();
        all.iter().map(|shown| shown.view()).collect()
    }

    /// Ends the sessions of a role, and returns them.
    pub async fn end_sessions(&self, role: &str) -> Vec<SessionView> {
        let chosen: Vec<_> = (self.sessions().values())
            .filter(|(shown, _)| shown.view.lock().role == role)
            .map(|(shown, session)| (shown.view(), session.clone()))
            .collect();
        for (_, session) in &chosen {
            _ = session.send(SessionOrder::End).await;
        }
        chosen.into_iter().map(|(view, _)| view).collect()
    }

    /// Lets `BEGIN` wait while logins and single statements go on, or ends that.
    pub fn hold_transactions(&self, holds: bool) {
        (self.state.postgres.sessions.holds_transactions).store(holds, Ordering::Relaxed);
    }

    /// True while it does.
    #[must_use]
    pub fn holds_transactions(&self) -> bool {
        self.state
            .postgres
            .sessions
            .holds_transactions
            .load(Ordering::Relaxed)
    }

    /// Lets sessions stay although their listener drains, or ends that.
    pub fn keep_sessions(&self, keeps: bool) {
        (self.state.postgres.sessions.outlast_drain).store(keeps, Ordering::Relaxed);
    }

    /// True while they do.
    #[must_use]
    pub fn keeps_sessions(&self) -> bool {
        self.state.postgres.sessions.outlast_drain.load(Ordering::Relaxed)
    }
}
