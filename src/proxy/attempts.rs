//! The retry loop: place, pick, send, judge, decide.
//!
//! [`bellwether_core::retry`] decides whether there is another attempt, at which endpoint and after which pause; this file
//! carries it out. In a cluster with a leader [`super::leader`] selects the endpoints before each attempt, and decides
//! whether the response may be passed on.
//!
//! Invariants: the client gets the last response rather than none; every response that it does not get releases its
//! connection.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::blame::Ending;
use bellwether_core::budget::Spent;
use bellwether_core::group::Set;
use bellwether_core::outlier::Choice;
use bellwether_core::pick::{AttemptNeeds, NoPick, Probing};
use bellwether_core::retry::{
    AttemptResult, Exposure, RetryDecision, RetryState, RetryTarget, RetryTrigger, RetryVeto,
};
use bellwether_core::shed::Priority;
use bellwether_core::turn::TimeLimit;
use bellwether_core::{Moment, Phase, Reason};
use http::Method;

use super::attempt::{self, AttemptContext, AttemptTarget, FailedAttempt, UpstreamResponse};
use super::attempt_guard::{event_cx, request_permit};
use super::body::Streaming;
use super::cx::RequestCx;
use super::enter::Entered;
use super::hedge::{self, Hedged};
use super::leader::GroupRequest;
use super::leader_lease::{LeaseGuard, while_leading};
use super::repeat::{is_replaced, may_repeat};
use super::request_head::{RequestHead, time_limit};
use super::response_check::ResponseCheck;
use super::response_head::{Forwarded, ResponseWriter};
use super::retry_advice::{RetryWish, pushback_of, retryable};
use super::worker::ConnectionView;
use super::{admit, copy, sidecar, sticky};
use bellwether_cluster::pool::Freshness;
use bellwether_cluster::{Ask, AwaitingReturn, Cluster, Endpoint, Picked, Tried};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::{deadline, grpc};
use bellwether_route::{combined_hash, first_hash};
use bellwether_snapshot::{ClusterId, RetryMethods, Route, Target};
use bellwether_telemetry::{CloseReason, DeadlineStage, RetryResult};
use bellwether_wire::Early;

/// Sends a request until there is a response for the client.
pub(super) async fn attempts(
    view: &ConnectionView,
    cx: &mut RequestCx,
    route: &Arc<Route>,
    target: &Target,
    entered: &Entered,
    headers: &mut Headers,
    early: &Early,
) -> Result<Forwarded, Reason> {
    let mut request = Forwarding::new(view, cx, route, target, entered, headers)?;
    cx.wait_for_service(route);
    if request.cluster.leadership.is_some() {
        Box::pin(request.prepare_group(cx)).await?;
    }
    request.admit(cx)?;
    loop {
        if request.group_request.is_some()
            && let Err(reason) = request.place(cx).await
        {
            return request.end_without_endpoint(cx, reason);
        }
        let picked = match request.pick(cx) {
            Some(picked) => picked,
            None => Box::pin(request.queue(cx)).await,
        };
        let picked = match picked {
            Ok(picked) => picked,
            Err(reason) => match Box::pin(request.wait_for_return(cx, reason)).await {
                Ok(()) => continue,
                Err(reason) => return request.end_without_endpoint(cx, reason),
            },
        };
        let Some(target) = request.target(cx, picked) else {
            continue;
        };
        let mut index = target.picked.index;
        request.begin(cx, index)?;
        let result = if request.lease.is_none() && route.hedge.is_none() {
            let call = AttemptContext {
                cluster: request.cluster,
                request: &request.head.upstream(),
                early,
            };
            attempt::attempt(cx, &call, target).await
        } else {
            let (answered, result) = Box::pin(request.send(cx, target, early)).await;
            index = answered;
            result
        };
        cx.end_attempt();
        let next = match result {
            Ok(response) if request.needs_more(&response) => {
                Box::pin(request.judge_with_more(cx, index, response)).await
            }
            Ok(response) => {
                request.count(cx, index, &response);
                request.judge_answer(cx, index, response)
            }
            Err(failed) => request.judge_failure(cx, index, failed),
        };
        match next {
            NextStep::Retry(pause) => {
                if let Err(limit) = Box::pin(wait(cx, pause)).await {
                    return request.end_without_endpoint(cx, limit.reason());
                }
            }
            NextStep::Respond(response) => return Ok(request.respond(cx, response)),
            NextStep::Fail(reason) => return Err(request.fail(cx, reason)),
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

/// A request on its way to the endpoints of a cluster.
struct Forwarding<'a> {
    view: &'a ConnectionView,
    route: &'a Arc<Route>,
    cluster: &'a Arc<Cluster>,
    entered: &'a Entered,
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
    /// Ends the attempt when its leader no longer leads.
    lease: Option<LeaseGuard>,
    /// The limits of the cluster have been passed.
    is_admitted: bool,
    retries: RetryState<'a>,
    /// Endpoint of the next attempt, as far as that is decided.
    next: Option<RetryTarget>,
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
        view: &'a ConnectionView,
        cx: &mut RequestCx,
        route: &'a Arc<Route>,
        target: &Target,
        entered: &'a Entered,
        headers: &'a mut Headers,
    ) -> Result<Self, Reason> {
        let id = choose_cluster(cx, route, target, entered, headers)?;
        let cluster = view.snapshot.cluster(id).ok_or(Reason::NoUpstream)?;
        cx.cluster = Some(id);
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
            .then(|| combined_hash(&cluster.settings.hash_on, &entered.key_source(cx, route, headers)))
            .flatten();
        Ok(Self {
            view,
            route,
            cluster,
            entered,
            writer: ResponseWriter::new(view, route, cluster, entered, headers),
            head: RequestHead::prepare(cx, route, cluster, entered, headers, asked)?,
            time_limit,
            hash,
            endpoint_breaker: route.breakers.at_endpoints(id),
            is_retry,
            group_request: None,
            among: match target {
                Target::Among(_, endpoints) => Some(endpoints.clone()),
                _ => None,
            },
            lease: None,
            is_admitted: false,
            retries: RetryState::new(route.retry.as_ref().map(|retry| &retry.policy), false),
            next: None,
            tried: Tried::new(),
            last: LastResult::None,
            sent_at: Moment::ZERO,
            was_refused: false,
            waiting: None,
        })
    }

    /// Prepares the routing in a cluster with a leader.
    async fn prepare_group(&mut self, cx: &mut RequestCx) -> Result<(), Reason> {
        let (target, headers) = self.head.parts();
        let (route, cluster, entered, limit) = (self.route, self.cluster, self.entered, self.time_limit);
        let group_request =
            GroupRequest::prepare(cx, route, cluster, entered, target, headers, limit).await?;
        self.group_request = group_request.map(Box::new);
        Ok(())
    }

    /// Asks the breaker, and decides whether the request may be repeated. Both depend on whether it is a write.
    fn admit(&mut self, cx: &mut RequestCx) -> Result<(), Reason> {
        let breakers = cx.cluster.and_then(|id| match cx.is_fallback {
            false => self.route.breakers.toward(id),
            true => self.route.breakers.toward_fallback(id),
        });
        if let Some(breakers) = breakers {
            cx.ask_breaker(breakers)?;
        }
        if let (Some(budget), false) = (&self.cluster.budget, self.is_retry) {
            budget.offer(cx.worker.tools.wheel.recent());
        }
        let is_repeatable = match &self.route.retry {
            _ if self.is_retry => false,
            // A PUT that is repeated after another client's PUT would undo that.
            Some(retry) if self.is_write() && matches!(retry.methods, RetryMethods::Idempotent) => false,
            Some(retry) => may_repeat(retry, &cx.method, self.entered, self.head.headers),
            None => false,
        };
        self.retries.set_repeatable(is_repeatable);
        self.retries.set_safe(cx.method.is_safe() && !self.is_write());
        if cx.is_probe() {
            self.retries.set_probe();
        }
        Ok(())
    }

    /// Selects the endpoints for the next attempt. Where one has to lead, this may wait for it.
    async fn place(&mut self, cx: &mut RequestCx) -> Result<(), Reason> {
        let Some(group_request) = &mut self.group_request else {
            return Ok(());
        };
        let is_first = self.among.is_none();
        self.among = match Box::pin(group_request.route(cx, self.cluster)).await {
            Ok(among) => Some(among),
            Err(reason) => {
                // The reason for the missing leader is more useful than the last failure.
                if let LastResult::Failure(_) = self.last {
                    self.last = LastResult::None;
                }
                return Err(reason);
            }
        };
        if is_first {
            self.head
                .edit(|target, headers| group_request.freshen(target, headers));
        }
        Ok(())
    }

    /// Picks the endpoint of the next attempt. The first one has to pass the limits of the cluster; none if it has to wait for
    /// that.
    fn pick(&mut self, cx: &mut RequestCx) -> Option<Result<(Picked, Freshness), Reason>> {
        if self.is_admitted {
            return Some(self.pick_again(cx));
        }
        let picked = admit::enter(cx, self.cluster, &self.ask(cx, cx.priority))?;
        self.is_admitted = true;
        Some(picked.map(|picked| (picked, Freshness::Any)))
    }

    /// Waits for a place in the cluster.
    async fn queue(&mut self, cx: &mut RequestCx) -> Result<(Picked, Freshness), Reason> {
        let ask = self.ask(cx, cx.priority);
        let picked = admit::queue(cx, self.cluster, ask, self.time_limit).await?;
        self.is_admitted = true;
        Ok((picked, Freshness::Any))
    }

    /// Picks the endpoint of a retry.
    fn pick_again(&mut self, cx: &mut RequestCx) -> Result<(Picked, Freshness), Reason> {
        let target = self.next.take();
        let ask = self.ask(cx, cx.priority.of_attempt(cx.attempts + 1));
        let now = cx.worker.tools.wheel.recent();
        let found = RetryTarget::find(target, |same| match same {
            None if self.retries.needs_pause() => Err(NoPick::AllTried),
            Some(same) => {
                let same = self.cluster.again(same, &ask).ok_or(NoPick::AtLimit)?;
                Ok((same, Freshness::Fresh))
            }
            None => {
                let picked = self.cluster.pick(&ask, now, &mut cx.worker.rng.borrow_mut())?;
                Ok((picked, Freshness::Any))
            }
        });
        found.map_err(|no_pick| match self.last {
            LastResult::None => admit::refused(cx, no_pick),
            LastResult::Failure(reason) => reason,
            LastResult::Answer(..) => Reason::RetryExhausted,
        })
    }

    /// Waits a moment if no endpoint is left because all refuse connections. Otherwise the request ends for `reason`.
    async fn wait_for_return(&mut self, cx: &mut RequestCx, reason: Reason) -> Result<(), Reason> {
        let needs_pause = self.retries.needs_pause();
        let Some(pause) = self.pause_for_return(cx) else {
            if !matches!(self.last, LastResult::None) {
                let veto = if needs_pause {
                    RetryVeto::Attempts
                } else {
                    RetryVeto::NoOtherEndpoint
                };
                self.route.metrics.retry_vetoed(cx.worker.id, veto);
            }
            let has_none = || !self.cluster.endpoints.iter().any(Endpoint::is_usable);
            if self.was_refused && self.among.is_none() && has_none() {
                // Only endpoints that are out were asked, so there is nothing for a breaker to protect.
                cx.breaker.ending = Ending::NotAsked;
                return Err(Reason::NoEndpoint);
            }
            return Err(reason);
        };
        // A sidecar's report would hold its connection, and this proxy can say the same.
        self.last = match std::mem::replace(&mut self.last, LastResult::None) {
            LastResult::Answer(response, exposure) => {
                set_aside(cx, response, exposure);
                LastResult::Failure(Reason::ConnectFailed)
            }
            last => last,
        };
        wait(cx, pause).await.map_err(TimeLimit::reason)?;
        self.tried.clear();
        Ok(())
    }

    fn pause_for_return(&mut self, cx: &RequestCx) -> Option<Duration> {
        // A fallback or a calling proxy has other endpoints, and a group waits by its own rules.
        let own_via = usize::from(!self.route.request_headers.is_empty());
        if !self.was_refused
            || self.among.is_some()
            || (self.route.fallback.is_some() && !cx.is_fallback)
            || !cx.worker.tools.level().allows_queueing()
            || sidecar::is_called_by_proxy(self.head.headers, own_via)
        {
            return None;
        }
        let now = cx.worker.tools.wheel.recent();
        let left = cx.time.clock.borrow().left(now);
        let pause = self
            .retries
            .wait_for_return(self.cluster.refusing_since()?, left, now)?;
        self.waiting = Some(
            self.waiting
                .take()
                .or_else(|| self.cluster.state.await_return())?,
        );
        Some(pause)
    }

    fn ask(&self, cx: &RequestCx, priority: Priority) -> Ask<'_> {
        Ask {
            tried: &self.tried,
            among: self.among.as_ref(),
            needs: self.needs(cx),
            priority,
            request_class: admit::request_class(self.entered),
            guard: self.endpoint_breaker,
        }
    }

    fn needs(&self, cx: &RequestCx) -> AttemptNeeds {
        let mut needs = self.retries.needs(self.hash, &mut cx.worker.rng.borrow_mut());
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
            && !group_request.holds(picked.index, &cx.worker.tools.wheel)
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
        Some(AttemptTarget {
            picked,
            permit,
            freshness,
            has_failed_before: self.retries.has_failed_before(),
            choice: self.choice(cx),
            may_move: self.retries.may_move(),
        })
    }

    /// Excludes an endpoint from further attempts. Writes always go to the leader, even if it has been tried.
    fn exclude(&mut self, index: usize) {
        if !self.is_write() {
            self.tried.push(u32::try_from(index).unwrap_or(u32::MAX));
        }
    }

    fn is_write(&self) -> bool {
        self.group_request
            .as_ref()
            .is_some_and(|group_request| group_request.is_write())
    }

    /// Starts an attempt, and drops the response before it.
    fn begin(&mut self, cx: &mut RequestCx, index: usize) -> Result<(), Reason> {
        if !matches!(self.last, LastResult::None) {
            self.leave_last(cx);
        }
        self.retries.begin_attempt();
        self.head.address(cx, self.route, self.cluster, index)?;
        if let Some(group_request) = &self.group_request {
            group_request.stamp(self.head.headers)?;
            self.lease = group_request.lease(&cx.worker, self.cluster, self.entered.upgrade.is_some());
        }
        let left = || cx.time.clock.borrow().left(cx.worker.tools.wheel.recent());
        cx.begin_attempt(self.retries.per_try_timeout(left));
        self.head.write_deadline(cx);
        cx.attempts += 1;
        cx.endpoint = u32::try_from(index).ok();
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

    /// Sends the request with copies, or only as long as its endpoint leads. Returns the endpoint that the result belongs to.
    async fn send(
        &mut self,
        cx: &mut RequestCx,
        target: AttemptTarget,
        early: &Early,
    ) -> (usize, Result<UpstreamResponse, FailedAttempt>) {
        let index = target.picked.index;
        let request = self.head.upstream();
        let call = AttemptContext {
            cluster: self.cluster,
            request: &request,
            early,
        };
        let may_hedge = !self.is_retry && !self.is_write();
        let plan = self.route.hedge.as_deref().filter(|_| may_hedge);
        if let Some(plan) = plan.filter(|plan| hedge::is_covered(plan, cx, &request, &target)) {
            let ask = Ask {
                needs: AttemptNeeds::of_copy(self.hash),
                ..self.ask(cx, cx.priority.of_attempt(cx.attempts + 1))
            };
            let is_final = |response: &UpstreamResponse| retryable(cx, &self.retries, response).is_none();
            let hedged = hedge::attempt(cx, self.route, plan, &call, target, ask, is_final).await;
            self.count_copies(cx, &hedged);
            return (hedged.index, hedged.result);
        }
        let trying = attempt::attempt(cx, &call, target);
        let result = while_leading(self.lease.as_ref(), &cx.worker.tools.wheel, trying).await;
        (
            index,
            result.unwrap_or_else(|| Err(FailedAttempt::leader_changed())),
        )
    }

    /// Counts copies as attempts that may have been executed.
    fn count_copies(&mut self, cx: &mut RequestCx, hedged: &Hedged) {
        cx.attempts += u32::try_from(hedged.others.len()).unwrap_or(u32::MAX);
        cx.endpoint = u32::try_from(hedged.index).ok();
        cx.record.hedged |= !hedged.others.is_empty();
        for other in &hedged.others {
            cx.exposed(Exposure::Maybe);
            self.exclude(*other);
        }
    }

    /// True if the head of a response is not enough to judge it. Most responses need no further wait.
    fn needs_more(&self, response: &UpstreamResponse) -> bool {
        self.group_request.is_some() || response.rest.attempt.is_probe() || self.awaits_grpc_status(response)
    }

    fn awaits_grpc_status(&self, response: &UpstreamResponse) -> bool {
        self.retries.depends_on_grpc_status()
            && response.rest.attempt.grpc_status().is_none()
            && grpc::is_grpc(&response.head.headers)
    }

    /// Reads the body of a probe or the status of a gRPC call, checks the response against the rules of a cluster with a leader, and decides.
    async fn judge_with_more(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> NextStep {
        let attempt = &response.rest.attempt;
        if attempt.is_probe()
            && attempt.ending() == Ending::Answered
            && self.retries.may_move()
            && cx.replay.is_repeatable()
            && !cx.is_grpc
            && self.cluster.has_other_usable(index)
        {
            response = match attempt::read_probe(cx, response).await {
                Ok(response) => response,
                Err(failed) => return self.judge_failure(cx, index, failed),
            };
        }
        if self.awaits_grpc_status(&response) {
            response.rest.peek(cx, &self.route.failure_when).await;
        }
        self.count(cx, index, &response);
        match self.judge_by_group(cx, index, response).await {
            Ok(response) => self.judge_answer(cx, index, response),
            Err(next) => next,
        }
    }

    /// Counts a response for the log and for outlier detection.
    fn count(&mut self, cx: &mut RequestCx, index: usize, response: &UpstreamResponse) {
        cx.took(response.took);
        self.compare(cx, index, !response.rest.attempt.has_failed());
    }

    /// Decides whether a response goes to the client.
    fn judge_answer(&mut self, cx: &mut RequestCx, index: usize, response: UpstreamResponse) -> NextStep {
        if response.rest.attempt.ending() == Ending::Answered
            && (self.retries)
                .retryable_answer(response.head.status.as_u16(), response.rest.attempt.grpc_status())
                .is_none()
        {
            return NextStep::Respond(response);
        }
        self.judge_failed_answer(cx, index, response)
    }

    /// The same for a response that is no success, or that the route retries.
    #[cold]
    fn judge_failed_answer(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> NextStep {
        let attempt = &response.rest.attempt;
        let has_other = self.cluster.has_other(index, &self.tried, self.among.as_ref());
        let is_suspect = || {
            attempt.ending() == Ending::AnsweredFailure
                && self.retries.retries_suspects()
                && self.cluster.is_suspect(index, cx.worker.tools.wheel.recent())
        };
        // A probe was this proxy's idea, so its client does not pay for it, whatever `retry_on` says.
        let is_endpoints_fault = has_other && (attempt.is_failed_probe() || is_suspect());
        let again = retryable(cx, &self.retries, &response)
            .or(is_endpoints_fault.then_some((Exposure::Maybe, RetryTrigger::Status)));
        if let Some((exposure, trigger)) = again {
            self.was_refused = attempt.ending() == Ending::ConnectFailed && exposure == Exposure::Nothing;
            if trigger == RetryTrigger::Connect {
                self.unreachable(cx, index);
            }
            let wish = pushback_of(cx, &response, exposure);
            if let Some(pause) = self.decide(cx, index, exposure, trigger, wish) {
                // The response is kept during the pause, which is no part of its attempt.
                response.rest.attempt.end_span();
                self.last = LastResult::Answer(response, exposure);
                return NextStep::Retry(pause);
            }
        }
        if response.rest.attempt.has_failed() && is_replaced(cx, self.route, self.entered, self.head.headers)
        {
            set_aside(
                cx,
                response,
                again.map_or(Exposure::Maybe, |(exposure, _)| exposure),
            );
            return NextStep::Fail(Reason::RetryExhausted);
        }
        NextStep::Respond(response)
    }

    /// Checks a response against the rules of a cluster with a leader: it may be a refusal of a member that does not lead,
    /// or less consistent than promised.
    async fn judge_by_group(
        &mut self,
        cx: &mut RequestCx,
        index: usize,
        mut response: UpstreamResponse,
    ) -> Result<UpstreamResponse, NextStep> {
        let Some(group_request) = &mut self.group_request else {
            return Ok(response);
        };
        let refusal = match group_request.may_be_refused(&response) {
            true => Box::pin(group_request.refusal(cx, self.route, self.cluster, index, &mut response)).await,
            false => None,
        };
        if let Some(refusal) = refusal {
            if cx.replay.is_repeatable() {
                set_aside(cx, response, Exposure::Refused);
                group_request.refused(cx, self.cluster, index, refusal, self.sent_at);
                self.last = LastResult::Failure(Reason::LeaderChanged);
                return Err(NextStep::Retry(Duration::ZERO));
            }
            cx.exposed(Exposure::Refused);
        }
        let settled = match group_request.has_promised() {
            true => Box::pin(group_request.check_response(cx, self.cluster, index, &mut response)).await,
            false => ResponseCheck::Pass,
        };
        let (reason, outcome) = match settled {
            ResponseCheck::Pass => {
                let status = response.head.status;
                group_request.label(status, &mut response.head.headers);
                return Ok(response);
            }
            ResponseCheck::Again(reason) => (reason, None),
            ResponseCheck::Fail(reason, outcome) => (reason, Some(outcome)),
        };
        set_aside(cx, response, Exposure::Maybe);
        match outcome {
            None if cx.replay.is_repeatable() => {
                self.last = LastResult::Failure(reason);
                Err(NextStep::Retry(Duration::ZERO))
            }
            None => Err(NextStep::Fail(reason)),
            Some(outcome) => {
                cx.refusal.outcome = outcome;
                Err(NextStep::Fail(reason))
            }
        }
    }

    /// Decides what follows from an attempt without a response.
    fn judge_failure(&mut self, cx: &mut RequestCx, index: usize, failed: FailedAttempt) -> NextStep {
        cx.took(failed.took);
        self.compare(cx, index, false);
        cx.exposed(failed.exposure);
        cx.refusal.detail = failed.detail;
        cx.breaker.ending = failed.ending;
        let is_clients = matches!(cx.time.reached.get(), Some(TimeLimit::Deadline(_)));
        if is_clients && failed.reason == Reason::UpstreamTimeout {
            let stage = DeadlineStage::Attempt;
            self.route.metrics.deadline_expired(cx.worker.id, stage);
        }
        if failed.exposure == Exposure::Maybe {
            self.retries.maybe_executed(failed.reason);
        }
        let Some(trigger) = failed.trigger else {
            return NextStep::Fail(failed.reason);
        };
        self.was_refused = failed.ending == Ending::ConnectFailed;
        if trigger == RetryTrigger::Connect && failed.ending != Ending::NotAsked {
            self.unreachable(cx, index);
        }
        match self.decide(cx, index, failed.exposure, trigger, RetryWish::default()) {
            Some(pause) => {
                self.last = LastResult::Failure(failed.reason);
                NextStep::Retry(pause)
            }
            None => NextStep::Fail(failed.reason),
        }
    }

    /// Tells the group, if there is one, that a member accepts no connection.
    fn unreachable(&mut self, cx: &RequestCx, index: usize) {
        if let Some(group_request) = &mut self.group_request {
            group_request.unreachable(cx, self.cluster, index, self.sent_at);
        }
    }

    /// Tells outlier detection how a request went here that had failed elsewhere.
    fn compare(&mut self, cx: &RequestCx, index: usize, went_well: bool) {
        if let Some(before) = self.retries.take_failed_elsewhere(index) {
            let mut rng = cx.worker.rng.borrow_mut();
            self.cluster.retried(before, went_well, event_cx(cx), &mut rng);
        }
    }

    /// Asks [`RetryState::decide`] about another attempt. Returns the pause before it.
    fn decide(
        &mut self,
        cx: &RequestCx,
        endpoint: usize,
        exposure: Exposure,
        trigger: RetryTrigger,
        wish: RetryWish,
    ) -> Option<Duration> {
        let now = cx.worker.tools.wheel.recent();
        let has_broken =
            exposure == Exposure::Maybe && matches!(trigger, RetryTrigger::Reset | RetryTrigger::Stale);
        if has_broken && !self.cluster.has_other(endpoint, &self.tried, self.among.as_ref()) {
            // A process that is dying still accepts connections. One that was tried before may be back by now.
            self.tried.clear();
        }
        let end = AttemptResult {
            endpoint,
            exposure,
            trigger,
            pushback: wish.pushback,
            binds_only_here: wish.binds_only_here,
            has_other: self.cluster.has_other(endpoint, &self.tried, self.among.as_ref()),
            is_replayable: cx.replay.is_repeatable(),
            left: cx.time.clock.borrow().left(now),
        };
        let last_response = &self.cluster.endpoints[endpoint].state.last_response;
        let is_crash = trigger == RetryTrigger::Reset && last_response.broke(self.sent_at, now);
        let pay = || if is_crash { Ok(None) } else { pay(cx, self.cluster) };
        let decision = self.retries.decide(&end, pay, &mut cx.worker.rng.borrow_mut());
        match decision {
            RetryDecision::Retry { after, target } => {
                if let RetryTarget::Other { .. } = target {
                    self.exclude(endpoint);
                }
                self.next = Some(target);
                if let Some(trace) = &cx.record.spans {
                    trace.retry.set(Some(trigger));
                }
                Some(after)
            }
            RetryDecision::Stop(veto) => {
                let metrics = &self.route.metrics;
                if let Some(veto) = veto {
                    metrics.retry_vetoed(cx.worker.id, veto);
                }
                if veto == Some(RetryVeto::Deadline) && cx.time.obeys_client {
                    metrics.deadline_expired(cx.worker.id, DeadlineStage::Backoff);
                }
                None
            }
        }
    }

    /// Ends a request for which there is no further endpoint. The last response is better than none, unless the route has a
    /// fallback for it.
    fn end_without_endpoint(&mut self, cx: &mut RequestCx, reason: Reason) -> Result<Forwarded, Reason> {
        let LastResult::Answer(response, exposure) = std::mem::replace(&mut self.last, LastResult::None)
        else {
            return Err(self.fail(cx, reason));
        };
        if is_replaced(cx, self.route, self.entered, self.head.headers) {
            set_aside(cx, response, exposure);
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
        cx.lease = self.lease.take().map(Box::new);
        if self.route.mirror.is_some() || self.cluster.wants_rehearsals() {
            self.send_copies(cx);
        }
        self.forward(cx, response)
    }

    /// Sends copies of an answered request to the mirror, and to an endpoint that is out.
    fn send_copies(&self, cx: &RequestCx) {
        if cx.is_probe() || !cx.worker.tools.connection_level().allows_mirrors() {
            return;
        }
        let request = self.head.upstream();
        copy::mirror(self.view, cx, self.route, &request);
        if *request.method == Method::GET
            && !self.is_write()
            && request.upgrade.is_none()
            && cx.replay.is_empty()
        {
            copy::shadow_probe(cx, self.route, self.cluster, &request);
        }
    }

    fn forward(&self, cx: &mut RequestCx, response: UpstreamResponse) -> Forwarded {
        let has_retried = self.retries.retried_for().is_some();
        self.writer.forward(cx, response, has_retried)
    }

    fn count_retry(&self, cx: &RequestCx, result: RetryResult) {
        if let Some(trigger) = self.retries.retried_for() {
            self.route.metrics.retried(cx.worker.id, trigger, result);
        }
    }
}

/// Chooses the cluster of a route: its only one, or one of several by hash or at random.
fn choose_cluster(
    cx: &RequestCx,
    route: &Arc<Route>,
    target: &Target,
    entered: &Entered,
    headers: &Headers,
) -> Result<ClusterId, Reason> {
    match target {
        Target::Cluster(id) | Target::Among(id, _) => Ok(*id),
        Target::Replicated(replicated) => Ok(replicated.cluster.id),
        Target::Split {
            split,
            clusters,
            keys,
        } => {
            let key = first_hash(keys, &entered.key_source(cx, route, headers));
            let choice = match key {
                Some(key) => split.by_key(key),
                None => split.by_draw(cx.worker.rng.borrow_mut().next_u64()),
            };
            clusters.get(choice).copied().ok_or(Reason::NoUpstream)
        }
    }
}

/// Takes a retry from the budget, if the cluster and this process can bear one.
fn pay(cx: &RequestCx, cluster: &Cluster) -> Result<Option<Spent>, RetryVeto> {
    if !cx.worker.tools.level().allows_retries() {
        return Err(RetryVeto::Overload);
    }
    if !cluster.has_room_for_retry(cx.priority.of_attempt(2)) {
        return Err(RetryVeto::InFlightCap);
    }
    let (Some(budget), Some(settings)) = (&cluster.budget, &cluster.settings.retry_budget) else {
        return Ok(None);
    };
    let active = u32::try_from(cluster.metrics.in_flight()).unwrap_or(u32::MAX);
    let spent = budget.spend(settings, active, cx.worker.tools.wheel.recent())?;
    Ok(Some(spent))
}

/// Waits before the next attempt, unless a time limit of the request is reached.
async fn wait(cx: &mut RequestCx, pause: Duration) -> Result<(), TimeLimit> {
    if pause.is_zero() {
        return Ok(());
    }
    cx.phase.set(Phase::Queue);
    let wheel = cx.worker.tools.wheel.clone();
    let mut sleep = std::pin::pin!(wheel.sleep_until(wheel.now().plus(pause)));
    std::future::poll_fn(|task| {
        if sleep.as_mut().poll(task).is_ready() {
            return std::task::Poll::Ready(Ok(()));
        }
        cx.poll_limit(task).map(Err)
    })
    .await
}

/// Drops a response. Its connection is reused if the response is complete.
fn set_aside(cx: &mut RequestCx, response: UpstreamResponse, exposure: Exposure) {
    let Streaming {
        mut exchange,
        attempt,
        ..
    } = *response.rest;
    cx.breaker.ending = match exposure {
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
