//! The fallback of a route, which is a cluster, a page or both, and the conditions under which its cluster may get requests.

use std::sync::Arc;

use super::{Action, Route, Target, action, policy};
use crate::compile::CompileContext;
use crate::compile::sharing::once;
use crate::{ClusterId, Snapshot};
use bellwether_cluster::Cluster;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_config::policy::{Fallback as WrittenFallback, PageClients};
use bellwether_core::Reason;
use bellwether_core::breaker::BreakerState;
use bellwether_core::diversion::DiversionGrounds;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::operation::Operation;
use bellwether_telemetry::FallbackCause;

/// Replacement for responses if a route fails. The cluster is tried first.
#[derive(Debug, PartialEq)]
pub struct Fallback {
    /// Another cluster.
    pub cluster: Option<FallbackCluster>,
    /// A fixed response.
    pub page: Option<FallbackPage>,
}

/// The cluster of a fallback.
#[derive(Debug, PartialEq)]
pub struct FallbackCluster {
    /// The cluster.
    pub id: ClusterId,
    /// Failures for which it is used.
    pub when: FallbackTriggers,
    /// True if the operator has chosen the failures. They then apply to writes just as to reads.
    pub is_when_explicit: bool,
}

/// The fixed response of a fallback.
#[derive(Debug, PartialEq)]
pub struct FallbackPage {
    /// The response.
    pub response: Arc<DirectResponse>,
    /// Failures for which all clients get it. Its statuses are among the route's edge rules.
    pub when: FallbackTriggers,
    /// True if not only browsers get it for these statuses.
    pub is_for_all: bool,
}

/// The failures that the words of `fallback.when` stand for.
#[derive(Debug, PartialEq)]
pub struct FallbackTriggers {
    /// Whole kinds of failures.
    pub causes: Box<[FallbackCause]>,
    /// Single errors of the proxy.
    reasons: Box<[Reason]>,
}

impl FallbackTriggers {
    fn listed(written: &WrittenFallback, is_for_page: bool) -> Self {
        Self {
            causes: policy::fallback_words(written)
                .filter_map(policy::cause)
                .collect(),
            reasons: policy::fallback_reasons(written, is_for_page).into(),
        }
    }

    /// The default of `fallback.when`.
    fn usual() -> Self {
        Self {
            causes: Box::new([
                FallbackCause::BreakerOpen,
                FallbackCause::NoEndpoint,
                FallbackCause::NoLeader,
                FallbackCause::Overflow,
                FallbackCause::UpstreamTimeout,
                FallbackCause::RetryExhausted,
            ]),
            reasons: Box::default(),
        }
    }

    /// Cause under which the fallback serves a request that has failed for `reason`; none if it does not.
    pub fn cause(&self, reason: Reason) -> Option<FallbackCause> {
        let cause = FallbackCause::of(reason);
        if self.reasons.contains(&reason) {
            return Some(cause.unwrap_or(FallbackCause::Status));
        }
        cause.filter(|cause| self.causes.contains(cause))
    }
}

impl Fallback {
    pub(super) fn compile(
        written: &WrittenFallback,
        edits: &HeaderEdits,
        cx: &mut CompileContext<'_>,
    ) -> Option<Self> {
        let mut fallback = Self {
            cluster: None,
            page: None,
        };
        if let Some(name) = &written.cluster {
            let is_usual = written.selects_only_page();
            fallback.cluster = Some(FallbackCluster {
                id: cx.cluster(name)?,
                when: match is_usual {
                    true => FallbackTriggers::usual(),
                    false => FallbackTriggers::listed(written, false),
                },
                is_when_explicit: written.when.is_written() && !is_usual,
            });
        }
        if let Some(answer) = &written.direct_response {
            let key = (answer.span, edits.content_type().map(str::to_owned));
            let response = once(
                cx,
                |shared| &mut shared.pages,
                key,
                |cx| action::page(answer, edits, cx).map(|page| cx.shared.fallbacks.share(page)),
            )?;
            fallback.page = Some(FallbackPage {
                response,
                when: FallbackTriggers::listed(written, true),
                is_for_all: written.clients.value == PageClients::All,
            });
        }
        // The check of the configuration reports a fallback that has neither.
        (fallback.cluster.is_some() || fallback.page.is_some()).then_some(fallback)
    }

    /// The triggers of the cluster and of the page.
    pub fn triggers(&self) -> impl Iterator<Item = &FallbackTriggers> {
        let of_cluster = self.cluster.iter().map(|cluster| &cluster.when);
        of_cluster.chain(self.page.iter().map(|page| &page.when))
    }
}

impl Route {
    /// The cluster of the route's fallback.
    #[inline]
    pub fn fallback_cluster(&self) -> Option<&FallbackCluster> {
        self.fallback.as_ref()?.cluster.as_ref()
    }

    /// The fixed response of the route's fallback.
    #[inline]
    pub fn fallback_page(&self) -> Option<&FallbackPage> {
        self.fallback.as_ref()?.page.as_ref()
    }
}

impl Snapshot {
    /// The route's fallback cluster, if it takes requests that fail for `reason` and passes a health check of its own.
    pub fn healthy_fallback(&self, route: &Route, reason: Reason) -> Option<&Arc<Cluster>> {
        let fallback = route.fallback_cluster()?;
        fallback.when.cause(reason)?;
        let guards = route.breakers.toward_fallback(fallback.id);
        if guards.is_some_and(|guards| guards.iter().any(refuses)) {
            return None;
        }
        self.cluster(fallback.id)
            .filter(|cluster| cluster.is_proven_healthy())
    }

    /// The fallback cluster that gets the route's requests for the cluster `from` without an attempt there, and the reason for that.
    pub fn diversion(&self, route: &Route, from: ClusterId) -> Option<(&Arc<Cluster>, DiversionGrounds)> {
        let main = self.cluster(from)?;
        let grounds = main.diversion_grounds()?;
        // Copied writes do not take the way of other requests, and reads have to stay with them.
        let is_replicated = matches!(route.action, Action::Forward(Target::Replicated(_)));
        if is_replicated || self.is_held_open(route, Some(from), None) || self.would_split(route, from) {
            return None;
        }
        let fallback = self.healthy_fallback(route, Reason::NoEndpoint)?;
        (!main.state.diversion.does_better_than(&fallback.state.diversion)).then_some((fallback, grounds))
    }

    /// True if another weighted cluster of the route serves, and would not find what was written to the fallback in place of `from`.
    /// A fallback that is one of them has the same data, and so has one for which the operator has chosen the failures.
    pub fn would_split(&self, route: &Route, from: ClusterId) -> bool {
        let is_apart = |fallback: &FallbackCluster| {
            !fallback.is_when_explicit && !route.action.clusters().contains(&fallback.id)
        };
        let serves = |id| id != from && self.cluster(id).is_some_and(|other| other.is_serving());
        route.fallback_cluster().is_some_and(is_apart) && route.action.clusters_in_use().any(serves)
    }

    /// True if an operator holds a breaker open that stops such a request. Whatever is not known about the request yet counts against it.
    pub fn is_held_open(
        &self,
        route: &Route,
        cluster: Option<ClusterId>,
        operation: Option<Operation>,
    ) -> bool {
        let is_held = |active: &ActiveBreaker| active.breaker.state() == BreakerState::ForcedOpen;
        let holds = |id: ClusterId| match (route.breakers.toward(id), operation) {
            (Some(guards), Some(operation)) => is_held(guards.of(operation)),
            (Some(guards), None) => guards.iter().any(is_held),
            (None, _) => {
                (route.breakers.at_endpoints(id).zip(self.cluster(id))).is_some_and(|(place, cluster)| {
                    let mut endpoints = cluster.endpoints.iter();
                    !cluster.endpoints.is_empty()
                        && endpoints.all(|endpoint| endpoint.guards.get(place).is_some_and(is_held))
                })
            }
        };
        match cluster {
            Some(id) => holds(id),
            None => route
                .action
                .clusters_in_use()
                .chain([ClusterId::CALLED])
                .any(holds),
        }
    }
}

/// True if a breaker would refuse most requests. A half-open one is left out, because only requests can close it.
fn refuses(active: &ActiveBreaker) -> bool {
    match active.breaker.state() {
        BreakerState::ForcedOpen => true,
        BreakerState::Open => active.settings.mode.enforces(),
        _ => false,
    }
}
