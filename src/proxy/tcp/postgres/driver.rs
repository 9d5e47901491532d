//! Runs a session: moves its bytes, and does what it asks for.
//!
//! A statement that has its server costs one turn of [`Driver::poll`] in each direction. All that waits is an [`Event`], and no
//! bytes move until that has been handled.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_consistency::group::{ConsistencyLevel, Lineage};
use bellwether_core::{Moment, Phase, Reason};
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Conditions, Report, Role, Session, Signal, Step};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::backlog::{self, Backlog};
use super::credentials::Credentials;
use super::member::Server;
use super::pool::{Pooling, Turn, is_pooled_process};
use super::replica::Reads;
use super::report::Tally;
use super::{BRIEF, LoggedIn, NOT_ALLOWED, STOPPING, Socket, cancel_at, cluster_of};
use crate::permit::ConnectionPermit;
use crate::tcp::ConnectionCx;
use bellwether_cluster::Cluster;
use bellwether_cluster::postgres::{
    Activity, Cancel, Habit, LastCommit, Registration, SessionOrder, SharedCatalog, SharedRole,
};
use bellwether_net::wheel::Timer;
use bellwether_telemetry::{Direction, PostgresLoan};
use bellwether_wire::DrainMember;

const TICK: Duration = Duration::from_secs(1);
/// For a session that listens and has no primary: notifications are lost until it has.
const QUICK_TICK: Duration = Duration::from_millis(20);
/// Interval at which a session earns an inspection.
const INSPECTION: Duration = Duration::from_secs(10);
/// Time after its last bytes for which a session keeps its replica, and the catalog current.
pub(super) const IN_USE: Duration = Duration::from_mins(1);
const IDLE: Report = Report::fixed(
    "57P05",
    "terminating connection due to idle-session timeout",
    "The limit is `postgres.idle_timeout` of the proxy.",
);

enum Event {
    Step(Step),
    Cancel(Cancel),
    /// It has no primary although there is one.
    Reconnect,
    /// Its pool has room for a connection.
    Open,
    /// Its pool needs a connection that no transaction waits for, and only a session can log in.
    OpenAhead,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Driver {
    pub(super) cx: ConnectionCx,
    pub(super) session: Session,
    pub(super) client: Socket,
    pub(super) primary: Option<Server>,
    pub(super) replica: Option<Server>,
    pub(super) pooling: Option<Box<Pooling>>,
    pub(super) startup: Startup,
    pub(super) credentials: Option<Credentials>,
    is_trusted: bool,
    pub(super) needs_key: bool,
    pub(super) role: Arc<SharedRole>,
    /// Of the sessions before it.
    habit: Habit,
    pub(super) tally: Tally,
    backlog: Backlog,
    /// Time at which it has last earned an inspection.
    earned: Moment,
    /// It is time to look whether it lacks a primary, and who waits for that.
    pub(super) is_due: bool,
    pub(super) settling: Option<oneshot::Sender<()>>,
    /// As of the snapshot with this version.
    pub(super) cluster: Arc<Cluster>,
    version: u64,
    /// The listener has got another cluster.
    is_orphaned: bool,
    pub(super) registration: Registration,
    pub(super) reads: Reads,
    /// Its last read needed a primary to learn what it must see.
    pub(super) lacks_barrier: bool,
    /// The history that its primary writes.
    pub(super) lineage: Option<Lineage>,
    pub(super) last_commit: Option<LastCommit>,
    /// It has waited in `hold`, and not yet looked at its primary again.
    pub(super) was_held: bool,
    /// Its next transaction has been through `hold`.
    pub(super) is_released: bool,
    pub(super) catalog: Arc<SharedCatalog>,
    permit: Box<ConnectionPermit>,
    draining: DrainMember,
    pub(super) cut: DrainMember,
    timer: Timer,
    /// Time of the last bytes from or to the client.
    pub(super) used: Moment,
}

pub(super) const fn ready_if(is_ready: bool) -> Poll<()> {
    if is_ready { Poll::Ready(()) } else { Poll::Pending }
}

impl Driver {
    pub(super) fn new(
        mut cx: ConnectionCx,
        client: Socket,
        logged_in: LoggedIn,
        (draining, cut): (DrainMember, DrainMember),
    ) -> Box<Self> {
        let LoggedIn {
            startup,
            credentials,
            is_trusted,
            needs_key,
            role,
            greeting,
            mut primary,
        } = logged_in;
        let (cluster, wheel) = (Arc::clone(&primary.cluster), &cx.worker.tools.wheel);
        let registration = cluster.register_session(greeting.key());
        let catalog = cx.catalog(&cluster);
        let era = catalog.get(wheel.recent()).0.catalog.era();
        let pooling = primary
            .place()
            .map(|place| Pooling::new(&cx, place, &startup, era));
        let mut session = match pooling {
            Some(_) => Session::pooled(greeting),
            None => Session::new(greeting),
        };
        if pooling.is_some() {
            session.apply_settings_of(&startup);
        }
        if startup.is_replication() {
            session.stop_tracking();
        } else if credentials.is_none() {
            session.pin("its login");
        }
        let timer = wheel.timer();
        timer.set(wheel.recent().plus(TICK));
        (cx.reason, cx.cause) = (None, None);
        let mut driver = Box::new(Self {
            is_trusted,
            needs_key,
            habit: role.habit(),
            role,
            tally: Tally::default(),
            backlog: Backlog::default(),
            earned: wheel.recent(),
            is_due: false,
            settling: None,
            catalog,
            pooling,
            permit: ConnectionPermit::new(
                &cx.worker,
                Arc::clone(&cx.listener),
                Rc::new(cx.peer.clone()),
                true,
            ),
            primary: Some(primary),
            replica: None,
            version: 0,
            is_orphaned: false,
            reads: Reads::default(),
            lacks_barrier: false,
            lineage: cluster.lineage(),
            last_commit: None,
            was_held: false,
            is_released: false,
            used: wheel.recent(),
            session,
            client,
            startup,
            credentials,
            cluster,
            registration,
            draining,
            cut,
            timer,
            cx,
        });
        driver.borrow(Role::Primary, PostgresLoan::Opened);
        driver.introduce();
        driver.refresh_catalog();
        driver
    }

    pub(super) async fn run(&mut self) {
        loop {
            let event = poll_fn(|task| self.poll(task)).await;
            // Rare waits are boxed, so that an idle session is small.
            match event {
                Event::Step(Step::Wait) => {}
                Event::Step(Step::Replica) => self.place_read().await,
                Event::Step(Step::Primary) => Box::pin(self.wait_for_primary()).await,
                Event::Step(Step::Lost(loss)) => Box::pin(self.examine(loss)).await,
                Event::Step(Step::End) => return Box::pin(self.close()).await,
                Event::Reconnect => Box::pin(self.reconnect()).await,
                Event::Open => _ = Box::pin(self.open_primary()).await,
                Event::OpenAhead => _ = Box::pin(self.open_ahead()).await,
                Event::Cancel(_sender_waits) => Box::pin(self.cancel()).await,
            }
        }
    }

    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Event> {
        while let Poll::Ready(order) = self.registration.poll_order(task) {
            match order {
                SessionOrder::Cancel(cancel) => return Poll::Ready(Event::Cancel(cancel)),
                order => self.obey(order),
            }
        }
        self.review(task);
        let mut readable = [true; 3];
        self.read(&mut readable, task);
        loop {
            let mut step = self.advance();
            let turn = if self.pooling.is_some() {
                self.share(step, task)
            } else {
                Turn::Usual
            };
            match turn {
                Turn::Usual => {}
                Turn::Again => continue,
                Turn::Queued | Turn::Open => step = Step::Wait,
            }
            if step == Step::Primary && self.try_primary() {
                // A connection from a pool does not wake this task yet.
                readable[0] |= self.pooling.is_some();
                continue;
            }
            let waits = step == Step::Primary || turn == Turn::Queued;
            if !self.backlog.set(if waits {
                self.session.client().received()
            } else {
                0
            }) {
                self.session.refuse(&backlog::FULL);
                continue;
            }
            self.registration.set_busy(self.session.is_busy());
            let has_written = self.write(task);
            if step == Step::Wait
                && (self.read(&mut readable, task) || (has_written && self.session.has_input()))
            {
                continue;
            }
            if !matches!(step, Step::Wait | Step::Primary) {
                return Poll::Ready(Event::Step(step));
            }
            if std::mem::take(&mut self.is_due) && self.lacks_primary() {
                return Poll::Ready(Event::Reconnect);
            }
            self.show(match turn {
                Turn::Usual => (step == Step::Primary).then_some(Activity::Waiting),
                _ => Some(Activity::Queued),
            });
            if self.settling.is_some() && !self.session.is_busy() {
                self.settling = None;
            }
            if step == Step::Primary {
                return Poll::Ready(Event::Step(step));
            }
            if turn == Turn::Open {
                return Poll::Ready(Event::Open);
            }
            if !self.is_leaving(task) || !self.session.is_idle() {
                self.was_held = false;
                return match self.takes_login_request() {
                    true => Poll::Ready(Event::OpenAhead),
                    false => Poll::Pending,
                };
            }
            self.end(Reason::Draining, &STOPPING);
        }
    }

    /// Between transactions a client loses least. What binds a session is kept for as long as possible, except a `LISTEN`: such a
    /// client never leaves by itself, and the port stays closed until this process has ended.
    fn is_leaving(&self, task: &Context<'_>) -> bool {
        self.is_orphaned
            || (self.draining.poll_draining(task)
                && !self.cluster.keeps_sessions()
                && self.session.bond_in_pause().is_none())
    }

    /// Applies what has changed around the session.
    fn review(&mut self, task: &mut Context<'_>) {
        let tie = self.primary.as_mut().and_then(|primary| primary.tie.as_mut());
        match tie.map(|tie| tie.poll_ended(task, self.cx.carried.get().down)) {
            Some(Some(reason)) => self.lose_server(reason),
            Some(None) => {}
            // A tie would have read the clock.
            None => _ = self.timer.wheel().now(),
        }
        self.follow_snapshot();
        if self.permit.poll_withdrawn(task).is_ready() {
            self.end(Reason::Denied, &NOT_ALLOWED);
        } else if self.cut.poll_draining(task) {
            self.end(Reason::Draining, &STOPPING);
        }
        while self.timer.poll_expired(task).is_ready() {
            self.tick();
        }
    }

    pub(super) fn follow_snapshot(&mut self) {
        let reader = &self.cx.worker.reader;
        if self.version == reader.latest_version() {
            return;
        }
        let world = reader.current();
        self.version = reader.version();
        let Some(listener) = world.successor(&self.cx.listener) else {
            return;
        };
        let mut served = listener
            .all_postgres()
            .filter_map(|(_, tcp, _)| Some((tcp, cluster_of(tcp, &world)?)));
        let own = served.find(|(_, cluster)| {
            Arc::ptr_eq(&cluster.state, &self.cluster.state)
                && cluster.leadership.is_some() == self.cluster.leadership.is_some()
        });
        self.is_orphaned = own.is_none();
        if let Some((tcp, cluster)) = own {
            (self.cx.listener, self.cx.tcp, self.cluster) =
                (Arc::clone(listener), Arc::clone(tcp), Arc::clone(cluster));
            self.timer.set(self.timer.wheel().recent());
            self.resize_pools();
            let catalog = self.cx.catalog(&self.cluster);
            if !Arc::ptr_eq(&catalog, &self.catalog) {
                self.catalog = catalog;
                self.pooling
                    .iter_mut()
                    .for_each(|pooling| pooling.definitions = 0);
            }
            if !self.cx.admits_role() || (self.is_trusted && !self.cx.trusts_client(&self.cluster)) {
                self.end(Reason::Denied, &NOT_ALLOWED);
            }
        }
    }

    fn tick(&mut self) {
        let now = self.timer.wheel().now();
        let unused = now.since(self.used);
        let left = self
            .cx
            .tcp
            .idle_timeout
            .filter(|_| self.session.is_idle())
            .map(|limit| limit.saturating_sub(unused));
        if left == Some(Duration::ZERO) {
            self.end(Reason::StreamIdle, &IDLE);
        }
        if let Some(commit) = &mut self.last_commit {
            commit.locate(&self.cluster);
        }
        if unused < IN_USE {
            self.refresh_catalog();
        }
        // Its shutdown would wait for a session that loses nothing by going on at the next server.
        let is_stopping = |server: &Server| server.cluster.is_shutting_down(server.index);
        if self.session.is_idle()
            && self.session.bond().is_none()
            && self.primary.as_ref().is_some_and(is_stopping)
        {
            self.lose_server(Reason::UpstreamReset);
        }
        self.review_replica(now);
        self.review_pool(now);
        self.report_hindrances(now);
        self.session.shrink();
        if now.since(self.earned) >= INSPECTION {
            self.earned = now;
            self.session.earn_inspection();
        }
        self.end_if_deaf();
        self.is_due = self.primary.is_none();
        self.set_tick(now);
    }

    pub(super) fn set_tick(&self, now: Moment) {
        let is_urgent = self.primary.is_none() && self.session.listens();
        self.timer
            .set(now.plus(if is_urgent { QUICK_TICK } else { TICK }));
    }

    fn refresh_catalog(&self) {
        if self.credentials.is_some() {
            self.catalog.refresh(&self.cluster, self.timer.wheel());
        }
    }

    /// True if any connection had something. One that has nothing will wake the task, and is no longer `readable`.
    fn read(&mut self, readable: &mut [bool; 3], task: &mut Context<'_>) -> bool {
        let [primary, replica, client] = readable;
        let mut has_read = false;
        for (role, server, is_readable) in [
            (Role::Primary, &mut self.primary, primary),
            (Role::Replica, &mut self.replica, replica),
        ] {
            if let Some(server) = server.as_mut().filter(|server| !server.waits())
                && let Some((socket, peer)) = server.socket().zip(self.session.server(role))
                && let Some(count) = socket.read(peer, is_readable, task)
            {
                has_read = true;
                server.count_bytes(self.cx.worker.id, Direction::Received, count);
            }
        }
        let count = self.client.read(self.session.client(), client, task);
        self.count(Direction::Sent, count.unwrap_or(0));
        has_read || count.is_some()
    }

    /// True if any connection took something.
    fn write(&mut self, task: &mut Context<'_>) -> bool {
        let mut count = self.client.write(self.session.client(), task);
        self.count(Direction::Received, count);
        for (role, slot) in [
            (Role::Primary, &mut self.primary),
            (Role::Replica, &mut self.replica),
        ] {
            let Some(server) = slot else { continue };
            match (server.waits(), server.socket(), self.session.server(role)) {
                (false, Some(socket), Some(peer)) => {
                    let written = socket.write(peer, task);
                    server.count_bytes(self.cx.worker.id, Direction::Sent, written);
                    count += written;
                }
                (_, Some(_), None) => *slot = None,
                _ => {}
            }
        }
        count > 0
    }

    fn count(&mut self, direction: Direction, bytes: usize) {
        if bytes > 0 {
            self.used = self.timer.wheel().recent();
            self.cluster
                .metrics
                .bytes(self.cx.worker.id, direction, bytes as u64);
            if let Some(pooling) = &self.pooling {
                pooling.meter.count_bytes(direction, bytes);
            }
            let carried = self.cx.carried.get_mut();
            *(if direction == Direction::Sent {
                &mut carried.up
            } else {
                &mut carried.down
            }) += bytes as u64;
        }
    }

    /// Advances the session, and tells others its news before the client can.
    fn advance(&mut self) -> Step {
        let (loaded, is_current) = self.catalog.get(self.timer.wheel().recent());
        if !is_current && self.session.has_input() {
            self.refresh_catalog();
        }
        let mut conditions = Conditions::new(&loaded.catalog);
        conditions.is_catalog_current = is_current || self.credentials.is_none();
        conditions.uses_replicas = self.cx.tcp.terms.policy.level < ConsistencyLevel::Leader;
        conditions.is_catalog_kept = !is_current && self.catalog.is_kept(&loaded);
        conditions.is_held = self.is_held() || self.cluster.holds_transactions();
        if let Some(pooling) = &mut self.pooling {
            pooling.era = loaded.catalog.era();
            conditions.refuses_pinning =
                (self.primary.as_mut().and_then(Server::place)).is_some_and(|place| !place.may_pin_another());
            conditions.now = self.timer.wheel().recent().since(Moment::ZERO);
            conditions.looked_up = loaded.looked_up();
            conditions.has_caught_up = loaded.includes(pooling.definitions, self.timer.wheel().recent());
            conditions.is_held |= pooling.is_overdue && !self.session.has_transaction();
        }
        let age = self.timer.wheel().recent().since(self.cx.started);
        conditions.is_brief = self
            .habit
            .expects_end(age, conditions.uses_replicas.then_some(self.tally.reads));
        let step = self.session.advance(&conditions);
        let mut news = self.session.news();
        self.count_reads(&mut news);
        if news.has_written {
            self.last_commit = self
                .lineage
                .map(|lineage| LastCommit::new(lineage, self.timer.wheel().now()));
        }
        if let Some(names) = news.unknown {
            self.catalog.look_up(names);
        }
        if news.has_defined {
            self.catalog.outdate();
            self.pooling.iter().for_each(|pooling| pooling.outdate_logins());
        }
        if let Some(pooling) = self
            .pooling
            .as_mut()
            .filter(|_| news.is_ahead || news.has_defined)
        {
            pooling.definitions = self.catalog.definitions();
        }
        if let Some(pooling) = &self.pooling {
            pooling.meter.count_answers(news.answers);
        }
        if news.was_not_pinned {
            self.report_pinned();
        }
        if let Some(signal) = news.signal {
            self.pass_signal(signal);
            return self.advance();
        }
        step
    }

    /// Only the process IDs of a pool are handled here. The server has already acted on a real one.
    fn pass_signal(&mut self, signal: Signal) {
        if is_pooled_process(signal.process) && self.cluster.signal_session(&self.startup.user(), signal) {
            self.session.confirm_signal();
        }
    }

    pub(super) fn end(&mut self, reason: Reason, report: &Report) {
        self.cx.reason.get_or_insert(reason);
        self.session.end(report);
    }

    /// Nothing is sent until the server has acted, or the cancel could hit the next statement.
    async fn cancel(&mut self) {
        if let Some((role, key)) = self.session.cancel()
            && let Some(server) = if role == Role::Primary {
                &self.primary
            } else {
                &self.replica
            }
        {
            let cancelling = cancel_at(&self.cx.worker, &server.cluster, server.index, &key);
            if timeout(BRIEF, cancelling).await == Ok(true) {
                self.session.cancel_arrived(role);
            }
        }
    }

    async fn close(&mut self) {
        // `pg_terminate_backend` at the primary could not stop it at a replica. A server does not notice that its client has gone.
        if self.session.is_at_replica() || self.cx.reason == Some(Reason::Denied) {
            self.cancel().await;
        }
        let now = self.timer.wheel().now();
        self.role.ended(now.since(self.cx.started), self.tally.reads);
        self.report_hindrances(now);
        if let Some(failure) = self.session.failure() {
            self.cx.cause = Some(failure.message().into());
            self.cx.reason.get_or_insert(if *failure == Report::MALFORMED {
                Reason::ClientProtocol
            } else {
                Reason::UpstreamReset
            });
        }
        self.cx.phase = if self.cx.reason.is_some() {
            Phase::Upgrade
        } else {
            Phase::Done
        };
        if self.pooling.is_some()
            && !self.session.is_at_primary()
            && let Some(socket) = self.primary.as_mut().and_then(Server::socket)
        {
            socket.terminate();
        }
        for server in [self.primary.take(), self.replica.take()].into_iter().flatten() {
            server.finish();
        }
        self.registration.set_busy(false);
        let (client, last) = (&mut self.client, self.session.client().output());
        _ = timeout(BRIEF, async {
            client.send(last).await.and(client.io.shutdown().await)
        })
        .await;
    }
}
