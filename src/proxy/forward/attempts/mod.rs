//! The retry loop: place, pick, send, judge, decide.
//!
//! [`bellwether_core::retry`] decides whether there is another attempt, at which endpoint and after which pause; this file
//! carries it out. [`judge`] finds the step after an attempt, [`group`] adds the steps for a cluster with a leader, and
//! [`restart`] waits while all endpoints refuse connections. After these waits a request may go on with [`later`] endpoints.
//!
//! Invariants: the client gets the last response rather than none; every response that it does not get releases its
//! connection.

mod crash;
mod group;
mod judge;
mod later;
mod record;
mod restart;

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::Set;
use bellwether_core::blame::Ending;
use bellwether_core::outlier::Choice;
use bellwether_core::pick::{AttemptNeeds, NoPick, Probing};
use bellwether_core::retry::{Exposure, RetryState, RetryTarget};
use bellwether_core::shed::Priority;
use bellwether_core::turn::TimeLimit;
use bellwether_core::{Moment, Phase, Reason};
use bellwether_message::operation::Operation;
use http::Method;

use crate::admission::while_placed;
use crate::edge::sticky;
use crate::forward::attempt::{
    self, AttemptContext, AttemptSummary, AttemptTarget, FailedAttempt, UpstreamResponse,
};
use crate::forward::attempt_guard::request_permit;
use crate::forward::body::Streaming;
use crate::forward::hedge::{self, Hedged};
use crate::forward::repeat::{may_repeat, writes_despite_method};
use crate::forward::request_head::{RequestHead, time_limit};
use crate::forward::response_head::{Forwarded, ResponseWriter};
use crate::forward::retry_advice::retryable;
use crate::forward::{copy, fallback, shares, sidecar};
use crate::leader::GroupRequest;
use crate::leader::tie::{Tie, while_tied};
use crate::request::caller::Caller;
use crate::request::cx::RequestCx;
use crate::request::{Request, admit};
use bellwether_cluster::pool::Freshness;
use bellwether_cluster::{Ask, AwaitingReturn, Cluster, Picked, Tried};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::deadline;
use bellwether_message::repeatable::forbids_repetition;
use bellwether_route::{combined_hash, first_hash};
use bellwether_snapshot::{ClusterId, RetryMethods, Target};
use bellwether_telemetry::{CloseReason, RetryResult, WaitKind};

/// Sends a request until there is a response for the client.
pub(crate) async fn attempts(
    request: &Request<'_>,
    cx: &mut RequestCx,
    target: &Target,
    headers: &mut Headers,
) -> Result<Forwarded, Reason> {
    let later = LaterClusters::default();
    let mut forwarding = Forwarding::new(request, cx, target, headers)?;
    if request.route.fallback.is_some() {
        fallback::divert(request, cx)?;
    }
    cx.wait_for_service(request.route);
    if forwarding.cluster.leadership.is_some() {
        Box::pin(forwarding.prepare_group(cx)).await?;
    } else if request.route.request_buffer().is_some() {
        forwarding.follow_after_upload(cx, &later);
    }
    forwarding.admit(cx)?;
    // A tunnel never occupies the server's queue for long, and its client cannot try again as cheaply.
    if forwarding.cluster.state.overload.protection.is_engaged() && request.entered.upgrade.is_none() {
        Box::pin(cx.pass_overload_limit(forwarding.caller())).await?;
        if forwarding.group_request.is_none() && cx.upstream.cluster != Some(ClusterId::CALLED) {
            forwarding.follow_new_endpoints(cx, &later);
        }
    }
    loop {
        if forwarding.group_request.is_some()
            && let Err(reason) = Box::pin(forwarding.place(cx, &later)).await
        {
            return forwarding.end_without_endpoint(cx, reason);
        }
        if forwarding.cluster.wants_load_reports() && forwarding.cluster.has_queues() {
            Box::pin(forwarding.query_loads(cx)).await;
        }
        let picked = forwarding.pick(cx);
        forwarding.chosen = None;
        let picked = match picked {
            Some(picked) => picked,
            None => match Box::pin(forwarding.queue(cx, &later)).await {
                Some(picked) => picked,
                None => continue,
            },
        };
        let picked = match picked {
            Ok(picked) => picked,
            Err(reason) => match Box::pin(forwarding.wait_for_return(cx, reason, &later)).await {
                Ok(()) => continue,
                Err(reason) => return forwarding.end_without_endpoint(cx, reason),
            },
        };
        if forwarding.has_waited(cx)
            && let Err(reason) = Box::pin(look_for_client(cx)).await
        {
            forwarding.count_lost_write();
            return Err(forwarding.fail(cx, reason));
        }
        let Some(target) = forwarding.target(cx, picked) else {
            continue;
        };
        let mut index = target.picked.index;
        forwarding.begin(cx, index)?;
        if cx.timeline.is_started() {
            forwarding.record_begin(cx, &target);
        }
        let result = if forwarding.tie.is_none() && request.route.hedge.is_none() {
            let call = AttemptContext {
                cluster: forwarding.cluster,
                request: &forwarding.head.upstream(),
                early: request.early,
            };
            attempt::attempt(cx, &call, target).await
        } else {
            let (answered, result) = Box::pin(forwarding.send(cx, target)).await;
            index = answered;
            result
        };
        if let Some(group_request) = &mut forwarding.group_request {
            group_request.awaits_response = false;
        }
        if let Err(failed) = &result {
            cx.note_no_response(failed.ending);
        }
        cx.end_attempt();
        let summary = AttemptSummary::of(cx, &result);
        let next = match result {
            Ok(response) if forwarding.needs_more(cx, &response) => {
                Box::pin(forwarding.judge_with_more(cx, index, response)).await
            }
            Ok(response) => {
                forwarding.count(cx, index, &response);
                forwarding.judge_answer(cx, index, response)
            }
            Err(failed) if forwarding.group_request.is_some() => {
                Box::pin(forwarding.judge_failure_in_group(cx, index, failed)).await
            }
            Err(failed) if forwarding.may_spread_crash(cx, index, &failed) => {
                Box::pin(forwarding.judge_possible_crash(cx, index, failed)).await
            }
            Err(failed) => forwarding.judge_failure(cx, index, failed),
        };
        if cx.timeline.is_started() || !matches!(next, NextStep::Respond(_)) {
            forwarding.record_end(cx, index, summary, &next);
        }
        match next {
            NextStep::Retry(pause) => {
                if let Err(limit) = Box::pin(wait(cx, pause, WaitKind::Backoff)).await {
                    return forwarding.end_without_endpoint(cx, limit.reason());
                }
            }
            NextStep::Respond(response) => return Ok(forwarding.respond(cx, response)),
            NextStep::Fail(reason) => return Err(forwarding.fail(cx, reason)),
        }
    }
}

/// Next step after an attempt.
enum NextStep {
    /// Another attempt, after a pause.
    Retry(Duration),
    /// The response goes to the client.
    Respond(UpstreamResponse),
    /// The request fails.
    Fail(Reason),
}

/// Result of the last attempt, while it is not certain that there is another one.
enum LastResult {
    /// There was no attempt, or its response has been dropped for the next one.
    None,
    /// A response that is worth a retry, and the part of the request that the service can have seen. It is kept until an
    /// endpoint has been found for the retry.
    Answer(UpstreamResponse, Exposure),
    /// No response, for this reason.
    Failure(Reason),
}

/// Clusters of later snapshots, kept for as long as the request borrows them.
#[derive(Default)]
struct LaterClusters(OnceCell<Box<(Arc<Cluster>, Self)>>);

/// A request on its way to the endpoints of a cluster.
struct Forwarding<'a> {
    request: &'a Request<'a>,
    cluster: &'a Arc<Cluster>,
    head: RequestHead<'a>,
    writer: ResponseWriter<'a>,
    /// Time until the response head has to be there.
    time_limit: Option<Duration>,
    /// Hash of the request, for policies that use one.
    hash: Option<u64>,
    /// Index of the breaker that attempts ask, among those of each endpoint.
    endpoint_breaker: Option<usize>,
    /// The request is a retry of a Bellwether in front of this one.
    is_retry: bool,
    /// Routing state, if one endpoint leads.
    group_request: Option<Box<GroupRequest>>,
    /// Endpoints that the next attempt may use; none for all.
    among: Option<Set>,
    /// Ends the attempt when it may no longer stay at its member.
    tie: Option<Box<Tie>>,
    /// The limits of the cluster have been passed.
    is_admitted: bool,
    retries: RetryState<'a>,
    /// Endpoint of the next attempt, as far as that is decided.
    next: Option<RetryTarget>,
    /// Endpoint that reported load has chosen, until the pick that follows.
    chosen: Option<u32>,
    tried: Tried,
    last: LastResult,
    sent_at: Moment,
    /// The last attempt was refused a connection.
    was_refused: bool,
    /// Place among the requests that wait for an endpoint to return.
    waiting: Option<AwaitingReturn>,
}

impl<'a> Forwarding<'a> {
    /// Chooses the cluster, and writes the request head for it. Inlined, so that the value is built in place.
    #[inline(always)]
    fn new(
        request: &'a Request<'a>,
        cx: &mut RequestCx,
        target: &Target,
        headers: &'a mut Headers,
    ) -> Result<Self, Reason> {
        let Request {
            view, route, entered, ..
        } = *request;
        let id = choose_cluster(request, cx, target, headers)?;
        let cluster = view.snapshot.cluster(id).ok_or(Reason::NoUpstream)?;
        cx.upstream.cluster = Some(id);
        let asked = if entered
            .seen
            .any(HeaderFlags::GRPC.or(HeaderFlags::OURS).or(HeaderFlags::ENVOY))
        {
            deadline::take(headers, view.hop.trust())
        } else {
            deadline::ClientDeadline::default()
        };
        let time_limit = time_limit(cx, route, &asked)?;
        // Retries of another Bellwether are not retried here: layers of retries multiply.
        let is_retry = entered.seen.any(HeaderFlags::OURS) && headers.contains_key(admit::ATTEMPT);
        let hash = cluster
            .balancer
            .policy()
            .is_hashing()
            .then(|| combined_hash(&cluster.settings.hash_on, &request.key_source(cx, headers)))
            .flatten();
        Ok(Self {
            request,
            cluster,
            writer: ResponseWriter::new(request, cluster, headers),
            head: RequestHead::prepare(request, cx, headers, asked)?,
            time_limit,
            hash,
            endpoint_breaker: route.breakers.at_endpoints(id),
            is_retry,
            group_request: None,
            among: match target {
                Target::Among(_, endpoints) => Some(endpoints.clone()),
                _ => None,
            },
            tie: None,
            is_admitted: false,
            retries: RetryState::new(route.retry.as_ref().map(|retry| &retry.policy), false),
            next: None,
            chosen: None,
            tried: Tried::new(),
            last: LastResult::None,
            sent_at: Moment::ZERO,
            was_refused: false,
            waiting: None,
        })
    }

    /// Asks the breaker, and decides whether the request may be repeated. Both depend on whether it is a write.
    fn admit(&mut self, cx: &mut RequestCx) -> Result<(), Reason> {
        let breakers = cx.upstream.cluster.and_then(|id| match cx.upstream.is_fallback {
            false => self.request.route.breakers.toward(id),
            true => self.request.route.breakers.toward_fallback(id),
        });
        if let Some(breakers) = breakers {
            cx.ask_breaker(breakers, self.head.headers)?;
        }
        if let (Some(budget), false) = (&self.cluster.budget, self.is_retry) {
            budget.offer(cx.worker.tools.wheel.recent());
        }
        self.decide_repetition(cx);
        self.retries.set_written(self.request.route.written);
        if cx.is_probe() {
            self.retries.set_probe();
        } else if cx.is_sent_into_outage() {
            self.retries.set_in_outage();
        }
        Ok(())
    }

    /// Decides whether the request may be sent again after it may have been executed.
    #[inline]
    fn decide_repetition(&mut self, cx: &RequestCx) {
        let is_repeatable = match &self.request.route.retry {
            _ if self.is_retry => false,
            // A PUT that is repeated after another client's PUT would undo that.
            Some(retry) if self.is_write() && matches!(retry.methods, RetryMethods::Idempotent) => false,
            Some(retry) => may_repeat(retry, cx, self.request.entered, self.head.headers),
            None => false,
        };
        self.retries.set_repeatable(is_repeatable);
        self.retries.set_safe(cx.method.is_safe() && !self.is_write());
    }

    /// Lets reported load choose the endpoint of the first attempt, unless the client is bound to one. A retry is not kept waiting,
    /// and an upgrade needs no worker for long.
    async fn query_loads(&mut self, cx: &mut RequestCx) {
        let cluster = self.cluster;
        if self.is_admitted
            || self.request.entered.upgrade.is_some()
            || admit::named_endpoint(cx, cluster).is_some()
        {
            return;
        }
        let (worker, ask) = (&cx.worker, self.ask(cx, cx.priority));
        let prefers_http2 = attempt::prefers_http2(cx, cluster);
        let choosing = cluster.least_loaded(&worker.pools, cx.operation(), &ask, prefers_http2, &worker.rng);
        self.chosen = choosing.await;
    }

    /// Picks the endpoint of the next attempt. None if it has to wait for a place under the limits of the cluster.
    fn pick(&mut self, cx: &mut RequestCx) -> Option<Result<(Picked, Freshness), Reason>> {
        if self.is_admitted {
            return self.pick_again(cx);
        }
        if let Some(overdue) = cx.tried_by_cache().filter(|_| self.tried.is_empty()) {
            self.tried = self
                .cluster
                .avoidable(&overdue.lock(), &self.ask(cx, cx.priority));
        }
        let picked = admit::enter(cx, self.caller(), &self.ask(cx, cx.priority))?;
        self.is_admitted = true;
        Some(picked.map(|picked| (picked, Freshness::Any)))
    }

    /// Waits for a place in the cluster. None if the request has to be placed anew, because its leader has changed.
    async fn queue(
        &mut self,
        cx: &mut RequestCx,
        later: &'a LaterClusters,
    ) -> Option<Result<(Picked, Freshness), Reason>> {
        // It takes a new place together with one at an endpoint. The old one would keep out those who wait before it.
        cx.upstream.seat = None;
        self.is_admitted = false;
        let ask = self.ask(cx, cx.priority);
        let placement = self
            .group_request
            .as_ref()
            .map(|group_request| &group_request.placement);
        let Some(picked) =
            while_placed(placement, admit::queue(cx, self.caller(), ask, self.time_limit)).await
        else {
            cx.timeline.end_wait(&cx.worker);
            return None;
        };
        let picked = picked.map(|(picked, present)| {
            if let Some(present) = present {
                self.follow(cx, present, later);
            }
            picked
        });
        self.is_admitted = picked.is_ok();
        let same = match self.next.take() {
            Some(RetryTarget::Same(same)) => Some(same),
            Some(RetryTarget::Other { or_same }) => or_same,
            None => None,
        };
        Some(match (picked, &self.last) {
            (Ok(picked), _) if same == Some(picked.index) => Ok((picked, Freshness::Fresh)),
            (Ok(picked), _) => Ok((picked, Freshness::Any)),
            (Err(_), LastResult::Failure(reason)) => Err(*reason),
            (Err(reason), _) => Err(reason),
        })
    }

    /// Picks the endpoint of a retry. None if it has to wait for a place; one that has a response for its client does not.
    fn pick_again(&mut self, cx: &mut RequestCx) -> Option<Result<(Picked, Freshness), Reason>> {
        let target = self.next.take();
        let mut last = std::mem::replace(&mut self.last, LastResult::None);
        let ask = self.ask(cx, cx.priority);
        let now = cx.worker.tools.wheel.recent();
        let mut asked_again = None;
        let found = RetryTarget::find(target, |same| match same {
            None if self.retries.needs_pause() => Err(NoPick::AllTried),
            Some(same) => {
                asked_again = u32::try_from(same).ok();
                let held = || match &mut last {
                    LastResult::Answer(response, _) => response.rest.attempt.hand_over_seat(same),
                    LastResult::None | LastResult::Failure(_) => None,
                };
                let same = self.cluster.again(same, &ask, held).ok_or(NoPick::AtLimit)?;
                Ok((same, Freshness::Fresh))
            }
            None => {
                let picked = self
                    .cluster
                    .pick(cx.operation(), &ask, now, &mut cx.worker.rng.borrow_mut())?;
                Ok((picked, Freshness::Any))
            }
        });
        self.last = last;
        Some(match (found, &self.last) {
            (Ok(found), _) => Ok(found),
            (Err(_), LastResult::Answer(..)) => Err(Reason::RetryExhausted),
            (Err(NoPick::AtLimit), _) if self.cluster.is_limited() => {
                let is_usable = |index: u32| self.cluster.endpoints[index as usize].is_usable();
                self.tried
                    .retain(|tried| Some(*tried) != asked_again || !is_usable(*tried));
                self.next = target;
                return None;
            }
            (Err(no_pick), LastResult::None) => Err(admit::refused(cx, no_pick)),
            (Err(_), LastResult::Failure(reason)) => Err(*reason),
        })
    }

    #[inline]
    fn caller(&self) -> Caller<'_> {
        Caller {
            request: self.request,
            cluster: self.cluster,
            headers: self.head.headers,
        }
    }

    fn ask(&self, cx: &RequestCx, priority: Priority) -> Ask<'_> {
        Ask {
            tried: &self.tried,
            among: self.among.as_ref(),
            needs: self.needs(cx),
            priority,
            request_class: admit::request_class(self.request.entered),
            guard: self.endpoint_breaker,
        }
    }

    fn needs(&self, cx: &RequestCx) -> AttemptNeeds {
        let mut needs = self.retries.needs(self.hash, &mut cx.worker.rng.borrow_mut());
        needs.chosen = self.chosen;
        // A body that is still coming may turn out too long to be sent again.
        if !cx.replay.is_complete() {
            needs.probing = needs.probing.min(Probing::WhenDue);
        }
        needs
    }

    /// Way in which the endpoint of an attempt was chosen.
    #[inline]
    fn choice(&self, cx: &RequestCx) -> Choice {
        match (&self.among, self.hash) {
            (Some(among), _) if among.len() == 1 => Choice::Sole,
            (_, Some(hash)) => Choice::Key(hash as u32),
            _ if self.cluster.settings.sticky.is_some() => Choice::Key(sticky::key(cx)),
            _ => Choice::Balanced,
        }
    }

    /// Gets the permits for a picked endpoint; none if it cannot be used any more.
    fn target(&mut self, cx: &RequestCx, (picked, freshness): (Picked, Freshness)) -> Option<AttemptTarget> {
        // The request may have waited since the endpoint was selected.
        if let Some(group_request) = &mut self.group_request
            && !group_request.placement.holds(picked.index)
        {
            return None;
        }
        if self.retries.has_waited() {
            let endpoint = &self.cluster.endpoints[picked.index].state;
            if !endpoint
                .last_response
                .may_reconnect(cx.worker.tools.wheel.recent())
            {
                self.retries.pass_over();
                self.exclude(picked.index);
                return None;
            }
        }
        let permit = match self.endpoint_breaker {
            None => None,
            Some(breaker) => match request_permit(cx, self.cluster, picked.index, breaker) {
                Ok(permit) => permit,
                Err(_) => {
                    // Another request was faster; the next pick takes that into account.
                    self.exclude(picked.index);
                    return None;
                }
            },
        };
        // A test is this proxy's idea, so its client need not wait for a written time.
        let may_move =
            self.retries.may_move() && (picked.probe.is_some() || !self.retries.has_fixed_timeout());
        Some(AttemptTarget {
            picked,
            permit,
            freshness,
            has_failed_before: self.retries.has_failed_before(),
            choice: self.choice(cx),
            may_move,
            is_write: cx.operation() == Operation::Write,
        })
    }

    /// Excludes an endpoint from further attempts. Writes go to the leader's only one even if it has been tried.
    fn exclude(&mut self, index: usize) {
        if !self.is_write() || self.among.as_ref().is_some_and(|among| among.len() > 1) {
            self.tried.push(u32::try_from(index).unwrap_or(u32::MAX));
        }
    }

    fn is_write(&self) -> bool {
        self.group_request
            .as_ref()
            .is_some_and(|group_request| group_request.may_write())
    }

    /// True if the client has had time to give up: in a queue, or during an attempt.
    #[inline]
    fn has_waited(&self, cx: &RequestCx) -> bool {
        cx.phase.get() == Phase::Queue
            || (!matches!(self.last, LastResult::None)
                && cx.worker.tools.wheel.recent().since(self.sent_at) >= NOTICEABLE)
    }

    /// Starts an attempt, and drops the response before it.
    fn begin(&mut self, cx: &mut RequestCx, index: usize) -> Result<(), Reason> {
        if !matches!(self.last, LastResult::None) {
            self.leave_last(cx);
        }
        self.retries.begin_attempt();
        self.head.address(cx, self.cluster, index)?;
        if self.group_request.is_some() {
            self.begin_in_group(cx, index)?;
        }
        let left = || sidecar::time_to_divide(cx, self.request.route);
        let share = self.retries.per_try_timeout(left);
        cx.begin_attempt(share);
        self.head.write_deadline(cx);
        cx.attempts += 1;
        cx.upstream.endpoint = u32::try_from(index).ok();
        if let Some(tried) = cx.tried_by_cache() {
            let (tried, id) = (&mut *tried.lock(), self.cluster.endpoints[index].state.id);
            // Once it has had to return to an endpoint, a new round begins.
            if tried.contains(&id) {
                tried.clear();
            }
            tried.push(id);
        }
        self.sent_at = cx.worker.tools.wheel.recent();
        Ok(())
    }

    #[cold]
    fn leave_last(&mut self, cx: &mut RequestCx) {
        self.was_refused = false;
        self.waiting = None;
        if let LastResult::Answer(response, exposure) = std::mem::replace(&mut self.last, LastResult::None) {
            set_aside(cx, response, exposure);
            if exposure == Exposure::Maybe {
                self.retries.maybe_executed(Reason::RetryExhausted);
            }
        }
    }

    /// Sends the request with copies, or only as long as its tie holds. Returns the endpoint that the result belongs to.
    async fn send(
        &mut self,
        cx: &mut RequestCx,
        target: AttemptTarget,
    ) -> (usize, Result<UpstreamResponse, FailedAttempt>) {
        let index = target.picked.index;
        let mut tie = self.tie.take();
        let request = self.head.upstream();
        let call = AttemptContext {
            cluster: self.cluster,
            request: &request,
            early: self.request.early,
        };
        let may_hedge = !self.is_retry && !self.is_write() && !writes_despite_method(cx);
        let plan = self
            .request
            .route
            .hedge
            .as_deref()
            .filter(|_| may_hedge && !forbids_repetition(&cx.method, self.head.headers));
        if let Some(plan) = plan.filter(|plan| hedge::is_covered(plan, cx, &request, &target)) {
            let ask = Ask {
                needs: AttemptNeeds::of_copy(self.hash),
                ..self.ask(cx, cx.priority.of_attempt(cx.attempts + 1))
            };
            let is_final = |response: &UpstreamResponse| retryable(cx, &self.retries, response).is_none();
            let hedging = Box::pin(hedge::attempt(
                cx,
                self.request.route,
                plan,
                &call,
                target,
                ask,
                is_final,
            ));
            let Ok(hedged) = while_tied(tie.as_deref_mut(), hedging).await else {
                return (index, Err(FailedAttempt::leader_changed(cx)));
            };
            self.count_copies(cx, &hedged);
            return (hedged.index, hedged.result);
        }
        let trying = attempt::attempt(cx, &call, target);
        let result = while_tied(tie.as_deref_mut(), trying).await;
        self.tie = tie;
        (
            index,
            result.unwrap_or_else(|_| Err(FailedAttempt::leader_changed(cx))),
        )
    }

    /// Counts copies as attempts that may have been executed.
    fn count_copies(&mut self, cx: &mut RequestCx, hedged: &Hedged) {
        cx.attempts += u32::try_from(hedged.others.len()).unwrap_or(u32::MAX);
        cx.upstream.endpoint = u32::try_from(hedged.index).ok();
        self.note_role(cx, hedged.index);
        cx.record.hedged |= !hedged.others.is_empty();
        for other in &hedged.others {
            cx.exposed(Exposure::Maybe);
            self.exclude(*other);
        }
    }

    /// Ends a request for which there is no further endpoint. The last response is better than none, unless the route has a
    /// fallback for it.
    fn end_without_endpoint(&mut self, cx: &mut RequestCx, reason: Reason) -> Result<Forwarded, Reason> {
        let LastResult::Answer(response, exposure) = std::mem::replace(&mut self.last, LastResult::None)
        else {
            return Err(self.fail(cx, reason));
        };
        if fallback::replaces_response(self.request, cx, self.head.headers) {
            leave_to_fallback(self.request, cx, response, exposure);
            return Err(self.fail(cx, Reason::RetryExhausted));
        }
        self.count_retry(cx, RetryResult::Failure);
        Ok(self.forward(cx, response))
    }

    /// Ends the request without a response.
    fn fail(&self, cx: &RequestCx, reason: Reason) -> Reason {
        self.count_retry(cx, RetryResult::Failure);
        self.retries.final_reason(reason)
    }

    /// Ends the request with a response.
    fn respond(&mut self, cx: &mut RequestCx, response: UpstreamResponse) -> Forwarded {
        let result = match response.head.status.as_u16() {
            ..500 => RetryResult::Success,
            _ => RetryResult::Failure,
        };
        self.count_retry(cx, result);
        if let Some(held) = &cx.seats.route {
            held.answered();
        }
        if let Some(held) = &cx.upstream.seat {
            held.answered();
        }
        if self.group_request.is_some() {
            self.tie_response(cx, &response);
        }
        if !self.request.route.mirror.is_empty() || self.cluster.wants_rehearsals() {
            self.send_copies(cx);
        }
        self.forward(cx, response)
    }

    /// Sends copies of an answered request to the mirrors, and to an endpoint that is out.
    fn send_copies(&self, cx: &RequestCx) {
        if cx.is_probe() || !cx.worker.tools.connection_level().allows_mirrors() {
            return;
        }
        let request = self.head.upstream();
        for mirror in &self.request.route.mirror {
            copy::mirror(cx, mirror, &request);
        }
        if *request.method == Method::GET
            && !self.is_write()
            && request.upgrade.is_none()
            && cx.replay.is_empty()
        {
            copy::shadow_probe(cx, self.request.route, self.cluster, &request);
        }
    }

    fn forward(&self, cx: &mut RequestCx, mut response: UpstreamResponse) -> Forwarded {
        if let Some(rewrite) = &self.request.route.rewrite {
            let sent = self.head.upstream();
            super::reverse::apply(self.request, cx, rewrite, &sent, &mut response.head.headers);
        }
        if !cx.method.is_safe() {
            crate::cache::invalidate::after_write(self.request, &response.head);
        }
        let has_retried = self.retries.retried_for().is_some();
        self.writer.forward(cx, response, has_retried)
    }

    fn count_retry(&self, cx: &RequestCx, result: RetryResult) {
        if let Some(trigger) = self.retries.retried_for() {
            self.request.route.metrics.retried(cx.worker.id, trigger, result);
        }
    }
}

/// Chooses the cluster of a route: its only one, or one of several by hash or at random.
#[inline]
pub(crate) fn choose_cluster(
    request: &Request<'_>,
    cx: &mut RequestCx,
    target: &Target,
    headers: &Headers,
) -> Result<ClusterId, Reason> {
    match target {
        Target::Cluster(id) | Target::Among(id, _) => Ok(*id),
        Target::Called => Ok(ClusterId::CALLED),
        // `shares::forward` has chosen before.
        Target::Shares(_) => Err(Reason::Internal),
        Target::Replicated(replicated) => Ok(replicated.cluster.id),
        Target::Split {
            split,
            clusters,
            keys,
        } => {
            let key = first_hash(keys, &request.key_source(cx, headers));
            let choice = shares::choose(cx, split, clusters, key);
            clusters.get(choice).copied().ok_or(Reason::NoUpstream)
        }
    }
}

/// Waits before the next attempt, unless a time limit of the request is reached.
async fn wait(cx: &RequestCx, pause: Duration, kind: WaitKind) -> Result<(), TimeLimit> {
    if pause.is_zero() {
        return Ok(());
    }
    cx.phase.set(Phase::Queue);
    let wheel = cx.worker.tools.wheel.clone();
    let mut sleep = std::pin::pin!(wheel.sleep_until(wheel.now().plus(pause)));
    cx.timeline.begin_wait(&cx.worker, kind);
    let waited = std::future::poll_fn(|task| {
        if sleep.as_mut().poll(task).is_ready() {
            return std::task::Poll::Ready(Ok(()));
        }
        cx.poll_limit(task).map(Err)
    })
    .await;
    cx.timeline.end_wait(&cx.worker);
    waited
}

/// Ends a request with content whose client has given up. That may have sent a newer write meanwhile, which this one would undo.
/// Also ends one whose permission has been withdrawn meanwhile.
async fn look_for_client(cx: &mut RequestCx) -> Result<(), Reason> {
    // Over HTTP/2 and HTTP/3 a departure overtakes the content.
    if cx.version < http::Version::HTTP_2 && !cx.replay.is_abandoned() {
        let wheel = &cx.worker.tools.wheel;
        tokio::select! {
            biased;
            read = cx.replay.catch_up() => read.map_err(bellwether_message::replay::ContentFailure::reason)?,
            () = wheel.sleep_until(wheel.now().plus(CATCH_UP)) => {}
        }
    }
    if cx.replay.is_abandoned() {
        return Err(Reason::ClientClosed);
    }
    if let Some(mut permit) = cx.permit.take() {
        if std::future::poll_fn(|task| std::task::Poll::Ready(permit.is_withdrawn(cx, task))).await {
            return Err(Reason::Denied);
        }
        cx.permit = Some(permit);
    }
    Ok(())
}

/// Time of an attempt within which no client gives up.
const NOTICEABLE: Duration = Duration::from_millis(50);
/// Longest time for which content is read ahead, to see whether its client is still there.
const CATCH_UP: Duration = Duration::from_millis(500);

/// Drops a response that the fallback replaces. A page stands in for its error.
fn leave_to_fallback(
    request: &Request<'_>,
    cx: &mut RequestCx,
    response: UpstreamResponse,
    exposure: Exposure,
) {
    if request.route.fallback_page().is_some() {
        cx.refusal.status = Some(response.head.status).filter(|status| status.as_u16() >= 400);
        cx.refusal.reset = bellwether_message::grpc::GrpcCode::of(&response.head.headers);
    }
    set_aside(cx, response, exposure);
}

/// Drops a response. Its connection is reused if the response is complete.
fn set_aside(cx: &mut RequestCx, response: UpstreamResponse, exposure: Exposure) {
    let Streaming {
        mut exchange,
        attempt,
        ..
    } = *response.rest;
    cx.upstream.breaker.ending = match exposure {
        // A replica that refuses a write works as it should.
        Exposure::Refused => Ending::EndedByProxy,
        _ => attempt.ending(),
    };
    attempt.succeed();
    if exchange.is_end_stream() {
        exchange.finish();
    } else {
        exchange.abandon(CloseReason::Aborted);
    }
    cx.exposed(exposure);
}
