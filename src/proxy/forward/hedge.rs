//! Hedging: a request that takes long is sent to another endpoint too, and the first good response is kept.
//!
//! [`bellwether_core::hedge`] decides when, and whether the budget allows it. A failure that could be retried does not win
//! while another attempt is running. Losing attempts are dropped, which ends their exchange, and count only as taking at
//! least this long.
//!
//! Invariant: each copy goes to an endpoint of its own and is paid for by the budget.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use smallvec::SmallVec;

use crate::forward::attempt::{
    self, AttemptContext, AttemptSummary, AttemptTarget, FailedAttempt, UpstreamResponse,
};
use crate::forward::attempt_guard::{BreakerPermit, request_permit};
use crate::forward::login;
use crate::forward::request_head::UpstreamRequest;
use crate::request::cx::RequestCx;
use crate::timeline::PickFacts;
use bellwether_cluster::pool::Freshness;
use bellwether_cluster::{Ask, Cluster};
use bellwether_core::outlier::Choice;
use bellwether_message::operation::Operation;
use bellwether_snapshot::{HedgePlan, RetryMethods, Route};
use bellwether_telemetry::{AttemptKind, HedgeResult};
use bellwether_wire::Early;

/// Result of an attempt and its copies.
pub(crate) struct Hedged {
    /// Endpoint of the result.
    pub(crate) index: usize,
    pub(crate) result: Result<UpstreamResponse, FailedAttempt>,
    /// Other endpoints that got the request.
    pub(crate) others: SmallVec<[usize; 2]>,
}

/// Running attempts, each with its endpoint.
type RunningAttempts<'a> = SmallVec<
    [(
        usize,
        Pin<Box<dyn Future<Output = Result<UpstreamResponse, FailedAttempt>> + 'a>>,
    ); 2],
>;

/// Sends a request, and copies of it while no response comes.
pub(crate) async fn attempt(
    cx: &RequestCx,
    route: &Route,
    plan: &HedgePlan,
    call: &AttemptContext<'_>,
    first: AttemptTarget,
    ask: Ask<'_>,
    is_final: impl Fn(&UpstreamResponse) -> bool,
) -> Hedged {
    let wheel = &cx.worker.tools.wheel;
    let started = wheel.now();
    let hedge = route.state.hedge();
    hedge.begin(plan.share);
    let delay = hedge.delay(plan.delay, started);
    let timer = wheel.timer();
    if let Some(delay) = delay {
        timer.set(started.plus(delay));
    }
    let choice = first.choice;
    let none = Early::None;
    let copies = AttemptContext {
        early: &none,
        ..*call
    };
    let mut asked: SmallVec<[usize; 2]> = SmallVec::new();
    asked.push(first.picked.index);
    let mut running = RunningAttempts::new();
    running.push((first.picked.index, Box::pin(attempt::attempt(cx, call, first))));
    let mut held = None;
    let (index, result) = poll_fn(|task| {
        loop {
            poll_all(cx, call.cluster, &mut running, &mut held, &is_final, task);
            if running.is_empty()
                && let Some(held) = held.take()
            {
                return Poll::Ready(held);
            }
            if asked.len() > plan.max_extra as usize || timer.poll_expired(task).is_pending() {
                return Poll::Pending;
            }
            timer.clear();
            let copy = if hedge.pay() {
                cx.timeline
                    .catch_up(cx.attempt_kind(), call.cluster, asked[0], started);
                another(cx, call.cluster, &asked, ask, choice)
            } else {
                None
            };
            let Some(target) = copy else {
                route.metrics.hedged(cx.worker.id, HedgeResult::Vetoed);
                return Poll::Pending;
            };
            if let Some(delay) = delay {
                timer.set(wheel.now().plus(delay));
            }
            let index = target.picked.index;
            asked.push(index);
            running.push((index, Box::pin(attempt::attempt(cx, &copies, target))));
        }
    })
    .await;
    // The copies are dropped by now. A first attempt that was cancelled has taken at least this long.
    drop(running);
    let is_answer = result
        .as_ref()
        .is_ok_and(|answered| answered.head.status.as_u16() < 500);
    if is_answer {
        let now = wheel.now();
        hedge.answered(now.since(started), now);
    }
    let won = is_answer && index != asked[0];
    let how = if won { HedgeResult::Won } else { HedgeResult::Lost };
    for _ in 1..asked.len() {
        route.metrics.hedged(cx.worker.id, how);
    }
    asked.retain(|asked| *asked != index);
    Hedged {
        index,
        result,
        others: asked,
    }
}

/// Polls all attempts and keeps the best result. A final response ends the others.
fn poll_all(
    cx: &RequestCx,
    cluster: &Cluster,
    running: &mut RunningAttempts<'_>,
    best: &mut Option<(usize, Result<UpstreamResponse, FailedAttempt>)>,
    is_final: impl Fn(&UpstreamResponse) -> bool,
    task: &mut Context<'_>,
) {
    let mut at = 0;
    while at < running.len() {
        let Poll::Ready(result) = running[at].1.as_mut().poll(task) else {
            at += 1;
            continue;
        };
        let (index, _) = running.remove(at);
        if cx.timeline.is_started() {
            AttemptSummary::of(cx, &result).record(cx, &cluster.endpoints[index]);
        }
        let ends_all = result.as_ref().is_ok_and(&is_final);
        // A response that would be retried is still better than none.
        if ends_all || best.as_ref().is_none_or(|(_, best)| best.is_err()) {
            *best = Some((index, result));
        }
        if ends_all {
            running.clear();
        }
    }
}

/// True if copies of a request may be sent: never of probes for a breaker or an ejected endpoint, and not while the body is
/// still coming.
pub(crate) fn is_covered(
    plan: &HedgePlan,
    cx: &RequestCx,
    request: &UpstreamRequest<'_>,
    target: &AttemptTarget,
) -> bool {
    let is_probe = cx.is_probe()
        || target.picked.probe.is_some()
        || target.permit.as_ref().is_some_and(BreakerPermit::is_probe);
    let is_covered = match &plan.methods {
        RetryMethods::All => true,
        RetryMethods::These(methods) => methods.contains(&cx.method),
        RetryMethods::Idempotent => cx.method.is_idempotent(),
    };
    cx.attempts == 1
        && !is_probe
        && is_covered
        && request.upgrade.is_none()
        && !has_login(cx, request)
        && !cx.competes_for_slots()
        && cx.replay.is_complete()
        && cx.worker.tools.connection_level().allows_hedges()
}

/// True if the request needs the one connection that carries its login.
fn has_login(cx: &RequestCx, request: &UpstreamRequest<'_>) -> bool {
    let cluster = cx.cluster_in_use();
    login::logs_in(request.headers)
        || cluster.is_some_and(|cluster| cx.view.logins.endpoint(cx.client_ip, cluster).is_some())
}

/// Picks an endpoint for a copy, other than those in `asked`.
fn another(
    cx: &RequestCx,
    cluster: &Cluster,
    asked: &[usize],
    ask: Ask<'_>,
    choice: Choice,
) -> Option<AttemptTarget> {
    let mut tried = ask.tried.clone();
    tried.extend(asked.iter().filter_map(|index| u32::try_from(*index).ok()));
    let now = cx.worker.tools.wheel.recent();
    let ask = Ask { tried: &tried, ..ask };
    let picked = cluster
        .pick(cx.operation(), &ask, now, &mut cx.worker.rng.borrow_mut())
        .ok()?;
    let permit = match ask.guard {
        Some(breaker) => request_permit(cx, cluster, picked.index, breaker).ok()?,
        None => None,
    };
    let is_probe = picked.probe.is_some() || permit.as_ref().is_some_and(BreakerPermit::is_probe);
    if is_probe {
        return None;
    }
    let pick = PickFacts {
        cluster,
        picked: &picked,
        tried: &tried,
        among: ask.among,
        hash: ask.needs.hash,
        placement: None,
        named_by: None,
    };
    cx.timeline.begin_attempt(AttemptKind::Hedge, &pick, now);
    Some(AttemptTarget {
        picked,
        permit,
        freshness: Freshness::Any,
        has_failed_before: false,
        choice,
        may_move: false,
        is_write: cx.operation() == Operation::Write,
    })
}
