//! A session and its primary: the wait before a transaction, the loss of the server, and the way to the next one.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_postgres::{Loss, Report, Role, frame};
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::caller::SessionCaller;
use super::driver::{Driver, ready_if};
use super::member::{Found, Server};
use super::server::{Login, LoginError};
use super::{BRIEF, TOO_MANY_CONNECTIONS};
use crate::tcp::Connected;
use bellwether_cluster::postgres::{Registration, SessionOrder};
use bellwether_telemetry::{PostgresFailover, PostgresLoan};
use bellwether_wire::DrainMember;

const MAY_BE_LOST: &str = "the primary has changed, and may lack the last commits of this session";
const LOOK: &str = "Look whether they are there. Synchronous replication prevents such a loss.";
/// Interval at which a `BEGIN` looks whether it still has to wait.
const LOOK_AGAIN: Duration = Duration::from_millis(5);
const ENDED: Report = Report::fixed(
    "57P01",
    "terminating connection due to administrator command",
    "The command was `bellwether sessions --end`.",
);

/// The server's own error after `pg_terminate_backend`.
const TERMINATED: &[u8] = b"SFATAL\0VFATAL\0C57P01\0Mterminating connection due to administrator command\0\0";

/// The end of a wait for the primary.
enum Reached {
    /// The one that the session has.
    Same,
    Pool(Found),
    Connection(Result<Box<Login>, Bytes>, Box<Connected>),
}

/// Returns the result of `work`, unless an order comes before, or without one the end of the process.
pub(super) async fn unless_ordered<T>(
    registration: &mut Registration,
    cut: &DrainMember,
    work: impl Future<Output = T>,
) -> Result<T, Option<SessionOrder>> {
    tokio::select! {
        biased;
        order = poll_fn(|task| registration.poll_order(task)) => Err(Some(order)),
        () = poll_fn(|task| ready_if(cut.poll_draining(task))) => Err(None),
        result = work => Ok(result),
    }
}

impl Driver {
    /// A cancel is only for a statement that waits here.
    pub(super) fn obey(&mut self, order: SessionOrder) {
        match order {
            SessionOrder::Settle(done) => self.settle(done),
            SessionOrder::End => self.end(Reason::Denied, &ENDED),
            SessionOrder::Terminate => {
                self.cx.reason.get_or_insert(Reason::Denied);
                self.session.end_with(TERMINATED);
            }
            _cancel => drop(self.session.cancel()),
        }
    }

    /// True if transactions have to wait before they begin.
    pub(super) fn is_held(&self) -> bool {
        self.cluster
            .leadership
            .as_ref()
            .is_some_and(|leadership| leadership.group.queue.is_busy())
    }

    fn is_paused(&self) -> bool {
        let now = self.cx.worker.tools.wheel.recent();
        (self.cluster.leadership.as_ref()).is_some_and(|leadership| leadership.group.queue.is_paused(now))
    }

    /// True unless a pause or a failover holds its next transaction.
    pub(super) fn has_turn(&self) -> bool {
        // It may have waited while others still do, but another pause may have begun since.
        (!self.is_held() || (self.is_released && !self.is_paused()) || self.session.waits_to_recall())
            && !(self.session.waits_to_begin() && self.cluster.holds_transactions())
    }

    /// Lets a transaction begin, unless it has to wait.
    pub(super) fn try_primary(&mut self) -> bool {
        self.registration.set_busy(true);
        let may_begin = self.session.server(Role::Primary).is_some() && self.has_turn();
        if may_begin {
            (self.was_held, self.is_released) = (false, false);
            self.session.use_primary();
        }
        may_begin
    }

    pub(super) async fn wait_for_primary(&mut self) {
        let read_can_go_on = self.read_can_go_on();
        let mut caller = SessionCaller {
            client: &mut self.client,
            startup: &self.startup,
            credentials: self.credentials.as_ref(),
            written: self.cx.written_password(),
            role: Role::Primary,
            is_idle: false,
        };
        let (begins, listens) = (self.session.waits_to_begin(), self.session.listens());
        let waiting = async {
            let wheel = self.cx.worker.tools.wheel.clone();
            let limit =
                (self.cluster.leadership.as_ref()).map(|leadership| wheel.now().plus(leadership.max_wait()));
            while begins && self.cluster.holds_transactions() {
                // The process that has ordered it may be gone.
                if Some(wheel.now()) >= limit {
                    self.cluster.hold_transactions(false);
                }
                wheel.sleep_until(wheel.now().plus(LOOK_AGAIN)).await;
            }
            match self
                .cx
                .placement(&self.cluster)
                .filter(|_| self.primary.is_some())
            {
                Some(mut placement) => {
                    self.cx.place(&mut placement, &self.cluster, &mut caller).await?;
                    placement.skip();
                    Ok(Reached::Same)
                }
                None if self.pooling.is_some() && !listens => self
                    .cx
                    .find_primary(&self.cluster, &mut caller)
                    .await
                    .map(Reached::Pool),
                None => Box::pin(self.cx.connect(Arc::clone(&self.cluster), &mut caller))
                    .await
                    .map(|(login, connected)| Reached::Connection(login, Box::new(connected))),
            }
        };
        self.was_held = self.primary.is_some();
        let waited = tokio::select! {
            biased;
            waited = unless_ordered(&mut self.registration, &self.cut, waiting) => waited,
            () = read_can_go_on => return self.session.reconsider(),
        };
        let result = match waited {
            Ok(result) => result,
            Err(order) => return order.into_iter().for_each(|order| self.obey(order)),
        };
        self.is_released = result.is_ok();
        match result {
            // It may have repeated the statement on another connection.
            _ if self.client.io.has_peer_closed() => {
                self.end(Reason::ClientClosed, &self.cx.no_server(Reason::ClientClosed));
            }
            Ok(Reached::Pool(found)) => self.join(found),
            Ok(Reached::Same) => self.leave_former_primary(),
            Ok(Reached::Connection(login, connected)) => self.adopt(login, *connected),
            Err(reason) => {
                self.session.refuse(&self.cx.no_server(reason));
                self.cx.cause = None;
            }
        }
    }

    /// The end of its lease may still be on its way.
    fn leave_former_primary(&mut self) {
        if (self.primary.as_ref()).is_some_and(|server| !server.leads(self.cx.worker.tools.wheel.now())) {
            self.lose_server(Reason::LeaderChanged);
        }
    }

    /// Gets ready for the next step of a pause, or of a replacement.
    pub(super) fn settle(&mut self, done: oneshot::Sender<()>) {
        if self.is_paused() {
            self.session.prepare_to_move();
            if self.has_leader() {
                self.leave_former_primary();
            }
        }
        (self.settling, self.is_due) = (Some(done), true);
    }

    fn has_leader(&self) -> bool {
        super::leaderless::has_leader(&self.cluster, self.cx.worker.tools.wheel.now())
    }

    /// True if there is a primary that does not know the session, and so could not end it.
    pub(super) fn lacks_primary(&self) -> bool {
        self.primary.is_none() && self.has_leader()
    }

    /// Connects before a statement needs it. A failure is left to the next tick, or to that statement.
    pub(super) async fn reconnect(&mut self) {
        let mut caller = SessionCaller {
            client: &mut self.client,
            startup: &self.startup,
            credentials: self.credentials.as_ref(),
            written: self.cx.written_password(),
            role: Role::Primary,
            is_idle: true,
        };
        if self.pooling.is_some() && !self.session.listens() {
            return match self.cx.find_primary(&self.cluster, &mut caller).await {
                Ok(found) => self.join(found),
                Err(_) => self.cx.cause = None,
            };
        }
        match timeout(
            BRIEF,
            Box::pin(self.cx.connect(Arc::clone(&self.cluster), &mut caller)),
        )
        .await
        {
            Ok(Ok((Err(error), _))) if frame::field(&error, b'C') == TOO_MANY_CONNECTIONS => {}
            Ok(Ok((login, connected))) => self.adopt(login, connected),
            _ => self.cx.cause = None,
        }
    }

    fn join(&mut self, found: Found) {
        self.primary = Some(self.cx.join_pool(found, &self.startup));
        self.tell_of_lost_commits();
    }

    fn adopt(&mut self, login: Result<Box<Login>, Bytes>, connected: Connected) {
        let login = match login {
            Ok(login) => *login,
            Err(error) => return self.end_refused(error),
        };
        self.end_if_deaf();
        if self.pooling.is_some() {
            self.primary = Some(self.cx.bring_to_pool(login, connected, &self.startup));
            self.borrow(Role::Primary, PostgresLoan::Opened);
        } else {
            let (server, greeting) = Server::own(login, connected);
            self.session.attach(Role::Primary, greeting);
            self.primary = Some(server);
        }
        self.tell_of_lost_commits();
    }

    pub(super) fn end_refused(&mut self, error: Bytes) {
        self.session.end_with(&error);
        self.cx.reason = Some(self.cx.refused(error).0);
    }

    /// Ends a session that may have missed a notification, because writes have gone on before it listened again.
    pub(super) fn end_if_deaf(&mut self) {
        if self.primary.is_none() && self.session.listens() && !self.is_paused() {
            self.end(Reason::LeaderChanged, &Report::lost("a LISTEN"));
        }
    }

    fn tell_of_lost_commits(&mut self) {
        self.lineage = self.cluster.lineage();
        if self
            .last_commit
            .take_if(|commit| commit.may_be_lost(&self.cluster))
            .is_some()
        {
            match self
                .cx
                .listener
                .postgres_of(&self.cx.tcp)
                .is_some_and(|postgres| postgres.is_strict)
            {
                true => self.end(Reason::PositionLost, &Report::fixed("08006", MAY_BE_LOST, LOOK)),
                false => self.session.warn(&Report::fixed("01000", MAY_BE_LOST, LOOK)),
            }
        }
    }

    /// Handles the end of the connection to the primary.
    pub(super) async fn examine(&mut self, loss: Loss) {
        // After a pause, the server may have been restarted long ago.
        if loss == Loss::Server || (loss == Loss::Either && (self.was_held || self.is_stopping().await)) {
            return self.lose_server(Reason::UpstreamReset);
        }
        self.session.lose_primary(Loss::Session);
        self.cx.cause = Some("the server has ended the session".into());
    }

    /// A server that stops refuses logins before it ends its sessions.
    async fn is_stopping(&self) -> bool {
        let Some(server) = &self.primary else {
            return true;
        };
        let (cluster, worker) = (&server.cluster, &self.cx.worker);
        let test = Box::pin(async {
            match cluster
                .connect_aside(server.index, &worker.tools.wheel, worker.id)
                .await
            {
                Ok(io) => matches!(
                    timeout(BRIEF, Login::begin(io, &self.startup)).await,
                    Ok(Err(LoginError::Unavailable(_)))
                ),
                Err(error) => error.failure().is_some(),
            }
        });
        cluster.is_stopping(server.index, &worker.tools.wheel, test).await
    }

    pub(super) fn lose_server(&mut self, reason: Reason) {
        if let Some(commit) = &mut self.last_commit {
            commit.locate(&self.cluster);
        }
        // A reset keeps bytes that are still on their way from reaching it.
        if let Some(socket) = self.primary.take().as_mut().and_then(Server::socket) {
            socket.io.abort();
        }
        let was_working = self.session.is_at_primary() || self.session.has_transaction();
        let goes_on = match self.is_paused() {
            true => self.session.leave_primary(),
            false => self.session.lose_primary(Loss::Server),
        };
        let result = if goes_on {
            self.set_tick(self.cx.worker.tools.wheel.recent());
            PostgresFailover::Kept
        } else {
            if was_working && let Some(leadership) = &self.cluster.leadership {
                let now = self.cx.worker.tools.wheel.now();
                leadership.group.disturbed.count_failure(now);
            }
            self.cx.reason.get_or_insert(reason);
            PostgresFailover::Closed
        };
        self.cx.tcp.metrics.postgres_failover(self.cx.worker.id, result);
    }
}
