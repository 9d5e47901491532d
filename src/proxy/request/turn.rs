//! Time limits of a request until its response begins. The shell measures; [`bellwether_core::turn`] decides.
//!
//! One timer stands for the limit that is reached first. It is moved only when an upload has progressed, so a request whose
//! body came with its head sets it once. It also wakes a request that waits for long, which then looks whether its endpoint
//! has fallen silent.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bellwether_core::blame::next_look;
use bellwether_core::retry::PerTry;
use bellwether_core::turn::{BodyRate, PlacesInUse, Progress, RequestClock, TimeLimit, TurnLimits, Upload};
use bellwether_core::{Moment, Reason};
use bytes::Bytes;

use crate::request::cx::RequestCx;
use crate::request::hold::Held;
use crate::request::view::RequestSource;
use bellwether_snapshot::Route;

impl RequestCx {
    /// Starts the time limits of the route.
    pub(crate) fn wait_for_service(&mut self, route: &Route) {
        // Either side of a gRPC call may be silent at any time.
        let listener = self.view.listener().filter(|_| !self.is_grpc);
        let limits = TurnLimits {
            timeout: self.timeout_of(route),
            deadline: self.time.client_deadline.filter(|_| self.time.obeys_client),
            max_duration: route.max_duration,
            body_idle: listener.and_then(|listener| listener.body_idle),
            body_rate: listener.map_or(BodyRate::Off, |listener| listener.body_rate),
        };
        let clock = RequestClock::new(limits, self.started, self.upstream.began);
        self.arm(&clock);
        self.time.clock.replace(clock);
    }

    /// Timeout of the route for this request.
    pub(crate) const fn timeout_of(&self, route: &Route) -> Option<Duration> {
        if self.is_grpc {
            route.timeout_grpc
        } else {
            route.timeout
        }
    }

    /// True if the time limit of an attempt is a share of the client's deadline, and not of the route's timeout.
    pub(crate) fn shares_deadline(&self) -> bool {
        let Some(route) = self.route() else {
            return false;
        };
        let is_auto = (route.retry.as_ref()).is_some_and(|retry| retry.policy.per_try == PerTry::Auto);
        let deadline = self.time.client_deadline.filter(|_| self.time.obeys_client);
        let timeout = self.timeout_of(route).unwrap_or(Duration::MAX);
        is_auto && deadline.is_some_and(|deadline| deadline < timeout)
    }

    /// Starts an attempt with this time limit of its own.
    pub(crate) fn begin_attempt(&mut self, share: Option<Duration>) {
        if let Some(share) = share {
            self.time.attempt_ends = self.worker.tools.wheel.recent().plus(share);
        }
        self.turn_to_service(share);
    }

    /// Ends the attempt and its time limit.
    pub(crate) fn end_attempt(&self) {
        self.turn_to_service(None);
    }

    fn turn_to_service(&self, share: Option<Duration>) {
        let mut clock = self.time.clock.borrow_mut();
        if clock.turn_to_service(share, self.worker.tools.wheel.recent()) {
            self.arm(&clock);
        }
    }

    fn arm(&self, clock: &RequestClock) {
        let now = self.worker.tools.wheel.recent();
        let look = now.plus(next_look(now.since(self.started)));
        self.time
            .timer
            .set(clock.due().map_or(look, |due| due.at.min(look)));
    }

    /// Updates the progress of the upload to an endpoint that has not responded yet.
    pub(crate) fn observe(&self, upload: Upload, taken: u64) {
        let mut clock = self.time.clock.borrow_mut();
        let received = self.replay.received();
        let progress = Progress {
            upload,
            taken,
            received,
        };
        if clock.observe(progress, || self.worker.tools.wheel.now()) {
            self.arm(&clock);
        }
    }

    /// Ready when a limit has been reached.
    pub(crate) fn poll_limit(&self, task: &mut Context<'_>) -> Poll<TimeLimit> {
        while self.time.timer.poll_expired(task).is_ready() {
            let mut clock = self.time.clock.borrow_mut();
            let now = self.worker.tools.wheel.now();
            match clock.reached(now, || self.places()) {
                Some(TimeLimit::BodyIdle(idle)) if self.replay.renew_wait(idle) => clock.renew_wait(now),
                Some(limit) => {
                    self.upstream.reached.set(Some(limit));
                    self.time.turn_at_limit.set(clock.turn());
                    return Poll::Ready(limit);
                }
                None => {}
            }
            self.arm(&clock);
        }
        Poll::Pending
    }

    /// Time until the endpoint could respond; the longest there is while the client still has to send.
    pub(crate) fn before_service(&self) -> Duration {
        let since = self.time.clock.borrow().service_since();
        since.map_or(Duration::MAX, |since| since.since(self.started))
    }

    /// Latest time for the response, as far as that is certain.
    pub(crate) fn answer_due(&self) -> Option<Moment> {
        self.time.clock.borrow().answer_due(!self.replay.is_empty())
    }

    /// Load of the limits that this request counts for.
    fn places(&self) -> PlacesInUse {
        let level = self.worker.tools.connection_level();
        let (of_listener, of_client) = match &self.view.source {
            RequestSource::Listener(listener, counts) => (
                (counts.connections(), listener.max_connections),
                (
                    counts.of_client(self.view.client),
                    (listener.max_connections_per_ip).most(|| counts.free(listener, level)),
                ),
            ),
            RequestSource::Proxy(..) => ((0, None), (0, None)),
        };
        let cluster = self.cluster_in_use();
        PlacesInUse {
            level,
            of_listener,
            of_client,
            is_full: self.seats.route.as_ref().is_some_and(Held::is_last)
                || self.upstream.seat.as_ref().is_some_and(Held::is_last)
                || cluster.is_some_and(|cluster| cluster.state.gate().waiting() > 0),
        }
    }

    /// Reads the whole request body; returns none if it is longer than `most` bytes.
    pub(crate) async fn gather(&self, most: usize) -> Result<Option<Bytes>, Reason> {
        let mut gathering = std::pin::pin!(self.replay.gather(most));
        let gathered = poll_fn(|task| {
            if let Poll::Ready(content) = gathering.as_mut().poll(task) {
                return Poll::Ready(Ok(content));
            }
            self.observe(Upload::Awaited, self.replay.received());
            self.poll_limit(task).map(|limit| Err(limit.reason()))
        })
        .await;
        self.end_attempt();
        gathered
    }
}
