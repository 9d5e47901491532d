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
use super::driver::{Driver, Server, ready_if};
use super::server::{Login, LoginError};
use super::{BRIEF, TOO_MANY_CONNECTIONS};
use crate::tcp::Connected;
use bellwether_cluster::postgres::SessionOrder;
use bellwether_telemetry::PostgresFailover;

const MAY_BE_LOST: &str = "the primary has changed, and may lack the last commits of this session";
const LOOK: &str = "Look whether they are there. Synchronous replication prevents such a loss.";
/// Interval at which a `BEGIN` looks whether it still has to wait.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

impl Driver {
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

    /// Lets a transaction begin, unless it has to wait.
    pub(super) fn try_primary(&mut self) -> bool {
        self.registration.set_busy(true);
        // It may have waited while others still do, but another pause may have begun since.
        let has_turn =
            !self.is_held() || (self.is_released && !self.is_paused()) || self.session.waits_to_recall();
        let may_begin = self.session.server(Role::Primary).is_some()
            && has_turn
            && !(self.session.waits_to_begin() && self.cluster.holds_transactions());
        if may_begin {
            (self.was_held, self.is_released) = (false, false);
            self.session.use_primary();
        }
        may_begin
    }

    pub(super) async fn wait_for_primary(&mut self) {
        let mut caller = SessionCaller {
            client: &mut self.client,
            startup: &self.startup,
            credentials: self.credentials.as_ref(),
            written: self.cx.written_password(),
            role: Role::Primary,
            is_idle: false,
        };
        let begins = self.session.waits_to_begin();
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
                    Ok(None)
                }
                None => Box::pin(self.cx.connect(Arc::clone(&self.cluster), &mut caller))
                    .await
                    .map(Some),
            }
        };
        self.was_held = self.primary.is_some();
        let result = tokio::select! {
            biased;
            order = poll_fn(|task| self.registration.poll_order(task)) => Err(order),
            () = poll_fn(|task| ready_if(self.cut.poll_draining(task))) => return,
            result = waiting => Ok(result),
        };
        let result = match result {
            Ok(result) => result,
            Err(SessionOrder::Settle(done)) => return self.settle(done),
            Err(_cancel) => return drop(self.session.cancel()),
        };
        self.is_released = result.is_ok();
        match result {
            // It may have repeated the statement on another connection.
            _ if self.client.io.has_peer_closed() => {
                self.end(Reason::ClientClosed, &self.cx.no_server(Reason::ClientClosed));
            }
            Ok(None) => self.leave_former_primary(),
            Ok(Some((login, connected))) => self.adopt(login, connected),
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
        let (cluster, now) = (&self.cluster, self.cx.worker.tools.wheel.now());
        (0..cluster.endpoints.len()).any(|index| {
            cluster.is_led_by(&cluster.endpoints[index], now) && !cluster.is_shutting_down(index)
        })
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

    fn adopt(&mut self, login: Result<Box<Login>, Bytes>, connected: Connected) {
        match login {
            Ok(login) => {
                self.end_if_deaf();
                self.session.attach(Role::Primary, login.greeting);
                self.primary = Some(Server {
                    socket: login.socket,
                    connected,
                });
                self.tell_of_lost_commits();
            }
            Err(error) => {
                self.session.end_with(&error);
                self.cx.reason = Some(self.cx.refused(error).0);
            }
        }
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
        let Some(Server { connected, .. }) = &self.primary else {
            return true;
        };
        let (cluster, worker) = (&connected.cluster, &self.cx.worker);
        let test = Box::pin(async {
            match cluster
                .connect_aside(connected.index, &worker.tools.wheel, worker.id)
                .await
            {
                Ok(io) => matches!(
                    timeout(BRIEF, Login::begin(io, &self.startup)).await,
                    Ok(Err(LoginError::Unavailable(_)))
                ),
                Err(error) => error.failure().is_some(),
            }
        });
        cluster
            .is_stopping(connected.index, &worker.tools.wheel, test)
            .await
    }

    pub(super) fn lose_server(&mut self, reason: Reason) {
        if let Some(commit) = &mut self.last_commit {
            commit.locate(&self.cluster);
        }
        // A reset keeps bytes that are still on their way from reaching it.
        if let Some(mut server) = self.primary.take() {
            server.socket.io.abort();
        }
        let goes_on = match self.is_paused() {
            true => self.session.leave_primary(),
            false => self.session.lose_primary(Loss::Server),
        };
        let result = if goes_on {
            self.set_tick(self.cx.worker.tools.wheel.recent());
            PostgresFailover::Kept
        } else {
            self.cx.reason.get_or_insert(reason);
            PostgresFailover::Closed
        };
        self.cx.tcp.metrics.postgres_failover(self.cx.worker.id, result);
    }
}
