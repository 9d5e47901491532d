//! A request's part in the [overload protection](bellwether_core::overload) of its cluster.
//!
//! Every attempt is reported to the protection. While that is engaged, a request also waits here for a slot before it gets an
//! endpoint. Nothing has been sent at that point, so a write that is shed is reported as not executed.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::{Cluster, ClusterState, OverloadOptions, QueueOptions, QueueRejection, Turn};
use bellwether_core::blame::Ending;
use bellwether_core::overload::{Admission, AttemptEnd, Review, Sent, Slot, Source};
use bellwether_core::queue::fair::Flow;
use bellwether_core::turn::TimeLimit;
use bellwether_core::{Moment, Phase, Reason};
use bellwether_headers::Headers;
use bellwether_telemetry::{ShedReason, ShedScope, WaitKind};
use http::header;

use crate::admission::{Queued, shed};
use crate::request::caller::Caller;
use crate::request::cx::RequestCx;
use crate::request::view::PROBE_ROUTE;
use crate::worker::Worker;

/// Time after which the first request in the queue asks for a slot again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Memory that is counted for a waiting request with a large body. The rest of such a body stays with its client.
const LARGE_BODY: u64 = 1 << 20;
/// The same for a body of unknown length, which is most often one gRPC message.
const UNKNOWN_BODY: u64 = 16 << 10;

/// The slot of a request that has passed the limit. Dropping it frees a slot that no response or timeout has accounted for.
#[derive(Debug)]
pub(crate) struct HeldSlot {
    slot: RefCell<Option<Slot>>,
    flow: Flow,
    cluster: Arc<ClusterState>,
    worker: Rc<Worker>,
}

impl Drop for HeldSlot {
    fn drop(&mut self) {
        let overload = &self.cluster.overload;
        overload.queue.shares().release(self.flow);
        if let Some(slot) = self.slot.take() {
            overload
                .protection
                .release(&slot, self.worker.tools.wheel.recent());
            overload.queue.freed();
        }
    }
}

/// Counts a request as shed unless it is admitted, which includes one whose client leaves the queue.
struct Waiting<'a> {
    cluster: &'a Cluster,
    worker: &'a Worker,
    is_admitted: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if !self.is_admitted {
            let now = self.worker.tools.wheel.recent();
            self.cluster.state.overload.protection.count_shed(now);
            self.cluster.metrics.overload.count_shed();
        }
    }
}

/// Why a request has left the queue without a slot.
enum NotAdmitted {
    Shed(ShedReason),
    TimedOut(TimeLimit),
}

impl RequestCx {
    /// Notes that an attempt begins.
    #[inline]
    pub(crate) fn note_sent(&self, cluster: &Cluster, endpoint: usize, now: Moment) {
        let ahead = cluster.endpoints[endpoint].state.load.waiting();
        let sent = cluster.state.overload.protection.send(ahead, now);
        self.upstream.sent.set(Some(sent));
    }

    /// Reports a response head that came `took` after the endpoint had the whole request.
    #[inline]
    pub(crate) fn note_response(&self, cluster: &Cluster, ending: Ending, took: Duration, now: Moment) {
        if let Some(sent) = self.upstream.sent.take()
            && (cluster.state.overload.protection).wants_response(sent, took, now)
        {
            let end = match ending {
                Ending::Answered => AttemptEnd::Success,
                ending => abandonment(ending).unwrap_or(AttemptEnd::Error),
            };
            self.report_attempt(cluster, sent, (end, took), now);
        }
    }

    /// Reports an attempt that has ended without a response.
    #[cold]
    pub(crate) fn note_no_response(&self, ending: Ending) {
        let since = self.time.clock.borrow().service_since();
        // A request whose client was still sending has not been waiting for the service.
        if let (Some(sent), Some(since)) = (self.upstream.sent.take(), since)
            && let Some(end) = abandonment(ending)
            && let Some(cluster) = self.cluster_in_use()
        {
            let now = self.worker.tools.wheel.now();
            self.report_attempt(cluster, sent, (end, now.since(since.max(sent.at()))), now);
        }
    }

    #[cold]
    fn report_attempt(&self, cluster: &Cluster, sent: Sent, end: (AttemptEnd, Duration), now: Moment) {
        if self.route == Some(PROBE_ROUTE) {
            return;
        }
        let overload = &cluster.state.overload;
        // Only the queue tells callers apart.
        let source = self.source_for(cluster, 0);
        let is_response = matches!(end.0, AttemptEnd::Success | AttemptEnd::Error);
        // The status needs the attempts even while the protection is off, and it may be switched on during an incident.
        if is_response || cluster.settings.overload.is_some() {
            let slot = self.upstream.slot.as_ref().and_then(|held| held.slot.take());
            // Endpoints that are down work off no backlog. In panic mode, all of them get requests.
            let endpoints = match cluster.serving_endpoints() {
                0 => u32::try_from(cluster.endpoints.len()).unwrap_or(u32::MAX),
                serving => serving,
            };
            (overload.protection).record((sent, source), slot, end, (endpoints, || 0), now);
            overload.queue.freed();
        } else {
            overload.protection.observe((sent, source), end, now);
        }
        if !is_response {
            (overload.protection).name_operation(source, self.method.as_str(), self.uri.path(), now);
        }
    }

    /// True if the request has passed the limit of an overloaded cluster, and others wait there. A retry would then take the
    /// service's time from them.
    pub(crate) fn competes_for_slots(&self) -> bool {
        let held = self.upstream.slot.as_ref();
        held.is_some_and(|held| held.cluster.overload.queue.waiting() > 0)
    }

    /// Waits until the overload protection of the cluster lets the request pass.
    pub(crate) async fn pass_overload_limit(&mut self, caller: Caller<'_>) -> Result<(), Reason> {
        let Caller { cluster, headers, .. } = caller;
        let Some(options) = cluster.settings.overload else {
            return Ok(());
        };
        // The kubelet would restart a pod whose probe is shed, which only adds to the overload of the others.
        let (source, now) = (caller.source(self), self.worker.tools.wheel.now());
        if self.route == Some(PROBE_ROUTE) || !cluster.state.overload.protection.covers(source, now) {
            return Ok(());
        }
        caller.introduce(self, source, &cluster.state.overload.queue);
        self.phase.set(Phase::Queue);
        self.timeline.begin_wait(&self.worker, WaitKind::Queue);
        let waited = self
            .wait_for_slot(cluster, source, options, self.queued_size(headers))
            .await;
        self.timeline.end_wait(&self.worker);
        match waited {
            Ok(slot) => {
                cluster.state.overload.queue.shares().take(source.flow());
                self.upstream.slot = Some(Box::new(HeldSlot {
                    flow: source.flow(),
                    slot: RefCell::new(slot),
                    cluster: Arc::clone(&cluster.state),
                    worker: Rc::clone(&self.worker),
                }));
                Ok(())
            }
            Err(NotAdmitted::Shed(reason)) => {
                // The jitter keeps clients from all returning at once.
                let jitter = self.worker.rng.borrow_mut().unit();
                self.refusal.retry_after = Some(Duration::from_secs_f64(1.0 + jitter));
                Err(shed(&self.worker, ShedScope::Cluster, self.priority, reason))
            }
            // The request would have met the same limit in the server's own queue, so breakers and fallbacks see what they
            // would have seen there.
            Err(NotAdmitted::TimedOut(limit)) => {
                self.upstream.breaker.ending = match limit {
                    TimeLimit::Deadline(_) => Ending::ClientDeadlineShort,
                    limit => limit.ending(),
                };
                Err(limit.reason())
            }
        }
    }

    async fn wait_for_slot(
        &self,
        cluster: &Cluster,
        source: Source,
        options: OverloadOptions,
        bytes: u64,
    ) -> Result<Option<Slot>, NotAdmitted> {
        let worker = &*self.worker;
        let wheel = &worker.tools.wheel;
        let overload = &cluster.state.overload;
        let since = wheel.now();
        let reserved = overload.reserve(bytes);
        let may_wait = reserved.is_some() && worker.tools.level().allows_queueing();
        let queue_options = QueueOptions {
            priority: self.priority,
            until: (options.queue_timeout).map_or(Moment::FAR_FUTURE, |timeout| since.plus(timeout)),
            capacity: if may_wait { options.max_queue } else { 0 },
            is_overloaded: true,
        };
        let _queued = Queued::new(cluster, worker, since);
        let mut waiting = Waiting {
            cluster,
            worker,
            is_admitted: false,
        };
        let retry = wheel.timer();
        let admitted = overload.queue.wait(source.flow(), queue_options, wheel, || {
            match cluster.admit_under_overload(source, since, wheel.now()) {
                Admission::Wait => {
                    retry.set(wheel.now().plus(RETRY_INTERVAL));
                    Turn::Full
                }
                Admission::HeldBack => Turn::HeldBack,
                Admission::Granted(slot) => Turn::Entered(Some(slot)),
                _ => Turn::Entered(None),
            }
        });
        // Nobody is woken when a slot expires. So the request that was last refused wakes the next in line a little later.
        let limit = poll_fn(|task| {
            if retry.poll_expired(task).is_ready() {
                retry.clear();
                overload.queue.freed();
            }
            self.poll_limit(task)
        });
        let review = async {
            loop {
                match overload.protection.review(source, since, wheel.now()) {
                    Review::Shed(_) if options.queue_timeout.is_none() => {
                        return Err(NotAdmitted::Shed(ShedReason::Overload));
                    }
                    Review::Wait(next) | Review::Shed(next) => wheel.sleep_until(next).await,
                    _ => return Ok(()),
                }
                if overload.queue.shares().reconsider(source.flow()) {
                    overload.queue.freed();
                }
            }
        };
        let slot = tokio::select! {
            biased;
            admitted = admitted => admitted.map_err(|rejection| match rejection {
                QueueRejection::Full => NotAdmitted::Shed(ShedReason::Overload),
                QueueRejection::Late => NotAdmitted::Shed(ShedReason::QueueTimeout),
            })?,
            limit = limit => return Err(NotAdmitted::TimedOut(limit)),
            reviewed = review => reviewed.map(|()| None)?,
        };
        waiting.is_admitted = true;
        Ok(slot)
    }

    /// Memory that the request may hold while it waits.
    fn queued_size(&self, headers: &Headers) -> u64 {
        let declared = (headers.get(header::CONTENT_LENGTH)).and_then(|length| length.as_str()?.parse().ok());
        let body = match declared {
            _ if self.replay.is_empty() => 0,
            Some(length) => LARGE_BODY.min(length),
            None => UNKNOWN_BODY.max(self.replay.received()).min(LARGE_BODY),
        };
        headers.size_hint() as u64 + body
    }
}

/// The way in which a request was given up, if it was.
const fn abandonment(ending: Ending) -> Option<AttemptEnd> {
    match ending {
        Ending::ClientLeft => Some(AttemptEnd::ClientLeft),
        Ending::TimedOut | Ending::AttemptTimedOut | Ending::ClientDeadlineShort => {
            Some(AttemptEnd::TimedOut)
        }
        _ => None,
    }
}
