//! Facts about routes and their breakers. A route without trouble causes no allocation here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::findings::{BreakerFacts, Notice, RejectedRequests, RouteFacts, StatusFacts};
use bellwether_core::breaker::BreakerState;
use bellwether_core::status::Finding;
use bellwether_core::{Moment, Reason};

use super::board::{BoardState, StatusBoard};
use super::clusters::Usages;
use crate::agenda::Agenda;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_snapshot::{Action, Breakers, Fallback, FallbackTo, Route, Snapshot};
use bellwether_telemetry::{RecentCounts, TrafficSum, TrafficWindow};

/// Samples the routes on the agenda, adds the facts of those with trouble, and returns the traffic since the previous call.
pub(super) fn gather(
    board: &StatusBoard,
    agenda: &Agenda,
    state: &mut BoardState,
    usage: &mut Usages,
    facts: &mut StatusFacts,
) -> TrafficSum {
    let snapshot = agenda.snapshot();
    let (mut traffic, mut own) = (sample_unrouted(snapshot, state, facts), TrafficSum::default());
    let mut shut: BTreeMap<&str, (&ActiveBreaker, Vec<&Route>)> = BTreeMap::new();
    let uncalled = routes_of_uncalled_services(snapshot);
    for route in agenda.routes() {
        // Questions to a login service are no requests of users.
        let is_own = route.name.starts_with("forward_auth/");
        let counts = route.metrics.sample(if is_own { &mut own } else { &mut traffic });
        state.hangs.look_at_route(route, counts, state.now);
        if counts.rejected > 0 && !is_own {
            facts.notices.push(rejected_by(route, counts));
        }
        let is_in_use = counts.requests > 0 || !uncalled.contains(&*route.name);
        // Only its failed requests show whether a route with a cache needs its cluster.
        let may_be_cached = counts.requests > 0 && route.cache().is_some();
        for id in route.action.clusters() {
            if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
                usage.is_needed |= is_in_use && cover(route).is_none() && !may_be_cached;
                usage.requests += u64::from(counts.requests);
            }
        }
        let mut open = None;
        for breaker in route
            .breakers
            .iter()
            .filter(|active| active.breaker.state() != BreakerState::Closed)
        {
            shut.entry(&breaker.name)
                .or_insert((breaker, Vec::new()))
                .1
                .push(route);
            open = open.or(opening(breaker, route, state).map(|facts| (breaker, facts)));
        }
        // An error as the direct response of a route is intended.
        if open.is_none()
            && (counts.failed == 0 || (matches!(route.action, Action::Direct(_)) && route.files().is_none()))
        {
            continue;
        }
        let (breaker, open) = open.unzip();
        let cluster = blamed(route, breaker, usage).map(|index| {
            if let Some(usage) = usage.get_mut(&index) {
                usage.has_failing_route = true;
                usage.has_open_breaker |= open.is_some();
            }
            snapshot.clusters[index].name.to_string()
        });
        facts.routes.push(route_facts(route, cluster, counts, open));
    }
    of_tcp_listeners(snapshot, usage, facts);
    state.openings.retain(|name, _| shut.contains_key(&**name));
    board.reasons.lock().retain(|_, (_, until)| *until > state.now);
    let orders = shut
        .values()
        .filter_map(|(breaker, routes)| order(board, state, breaker, routes));
    facts.notices.extend(orders);
    facts
        .notices
        .extend(endpoint_breakers(agenda).filter_map(|breaker| order(board, state, breaker, &[])));
    traffic
}

/// Routes whose `allow` takes a load balancer for the client.
pub(super) fn untrusted_proxies(agenda: &Agenda, now: Moment) -> impl Iterator<Item = Finding> {
    let guarded = agenda.routes().filter(|route| route.edge.is_some());
    guarded.filter_map(move |route| route.metrics.untrusted_proxy()?.finding(&route.name, now))
}

/// Samples the requests without a route, including captured ones, for which the listeners of each direction share a handle.
fn sample_unrouted(snapshot: &Snapshot, state: &BoardState, facts: &mut StatusFacts) -> TrafficSum {
    let mut traffic = TrafficSum::default();
    if snapshot.unrouted.sample(&mut traffic).rejected > 0 {
        let requests = state.samples.iter().map(|(_, sample)| sample.requests).sum();
        let subject = "The proxy".to_owned();
        facts
            .notices
            .push(rejected(None, subject, &snapshot.unrouted.recent, requests));
    }
    for is_inbound in [true, false] {
        let captures = snapshot
            .listeners
            .iter()
            .filter_map(|listener| listener.capture.as_ref());
        let mut captures = captures.filter(|capture| capture.is_inbound == is_inbound);
        if let Some(passed) = captures.find_map(|capture| capture.unrouted.as_ref()) {
            passed.metrics.sample(&mut traffic);
        }
    }
    traffic
}

/// Routes that a mesh has for Services, unless a connection has just come for them. They outlast the calls by minutes.
fn routes_of_uncalled_services(snapshot: &Snapshot) -> BTreeSet<&str> {
    let present = std::time::Duration::from_secs(bellwether_core::status::PRESENT.into());
    let mut names = BTreeSet::new();
    for listener in &snapshot.listeners {
        let Some(mesh) = listener.mesh() else { continue };
        let followed = snapshot.services.by_name.keys().map(|name| &**name);
        names.extend(followed.filter(|name| !mesh.state.followed.was_called_within(name, present)));
        let written = (0..listener.table.len()).filter(|index| !listener.services_at(*index).is_empty());
        names.extend(written.filter_map(|index| Some(&*listener.route_at(snapshot, Some(index))?.name)));
    }
    names
}

fn of_tcp_listeners(snapshot: &Snapshot, usage: &mut Usages, facts: &mut StatusFacts) {
    let listeners = snapshot.listeners.iter();
    for (listener, (entry, tcp)) in listeners.flat_map(|own| own.all_tcp().map(move |tcp| (own, tcp))) {
        let counts = tcp.metrics.sample();
        for id in tcp.target.clusters() {
            // A connection can fail before it touches its cluster, so the clusters of TCP listeners never rest.
            snapshot.clusters[id.0 as usize].metrics.activity().touch();
            if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
                usage.is_needed = true;
                usage.requests += u64::from(counts.requests);
            }
        }
        let name = || match entry {
            Some(entry) => format!("{}/{}", listener.name, entry.label),
            None => listener.name.to_string(),
        };
        if counts.rejected > 0 {
            let subject = format!("Listener {}", name());
            facts.notices.push(rejected(
                None,
                subject,
                &tcp.metrics.recent,
                counts.requests.into(),
            ));
        }
        if counts.failed > 0 {
            let cluster = match tcp.target.clusters() {
                [id] => {
                    if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
                        usage.has_failing_route = true;
                    }
                    snapshot.cluster(*id)
                }
                _ => None,
            };
            facts.routes.push(RouteFacts {
                name: format!("listener {}", name()),
                is_listener: true,
                cluster: cluster.map(|cluster| cluster.name.to_string()),
                ..failures(&tcp.metrics.recent, counts)
            });
        }
    }
}

fn rejected_by(route: &Route, counts: RecentCounts) -> Notice {
    let subject = format!("Route {}", route.name);
    rejected(
        Some(route),
        subject,
        &route.metrics.recent,
        counts.requests.into(),
    )
}

fn rejected(route: Option<&Route>, subject: String, recent: &TrafficWindow, requests: u64) -> Notice {
    Notice::RejectedRequests(RejectedRequests {
        route: route.map(|route| route.name.to_string()),
        subject,
        rejected: recent.rejections(),
        requests,
    })
}

fn endpoint_breakers(agenda: &Agenda) -> impl Iterator<Item = &ActiveBreaker> {
    let guarded = agenda.clusters().filter(|cluster| !cluster.guards.is_empty());
    guarded
        .flat_map(|cluster| &cluster.endpoints)
        .flat_map(|endpoint| &endpoint.guards)
}

fn route_facts(
    route: &Route,
    cluster: Option<String>,
    counts: RecentCounts,
    breaker: Option<BreakerFacts>,
) -> RouteFacts {
    RouteFacts {
        name: route.name.to_string(),
        cluster,
        has_fallback: has_fallback(route),
        breaker,
        observing_breaker: (route.breakers.iter())
            .find(|active| !active.settings.mode.enforces() && active.breaker.state().is_outage())
            .map(|active| active.name.to_string()),
        ..failures(&route.metrics.recent, counts)
    }
}

pub(super) fn failures(recent: &TrafficWindow, counts: RecentCounts) -> RouteFacts {
    RouteFacts {
        requests: counts.requests.into(),
        failed: counts.failed.into(),
        failures: recent.failures(),
        newly_failed: counts.newly_failed.into(),
        failed_ago: counts.failed_ago,
        successes_in_row: counts.successes_in_row.into(),
        ..RouteFacts::default()
    }
}

/// Index of the cluster that has the open breaker, otherwise of the one whose endpoints do worst.
fn blamed(route: &Route, open: Option<&ActiveBreaker>, usage: &Usages) -> Option<usize> {
    if let (Breakers::Cluster(all), Some(open)) = (&route.breakers, open) {
        let is_open = |breaker: &ActiveBreaker| breaker.name == open.name;
        let mut all = all.iter();
        let (id, _) =
            all.find(|(_, guards)| is_open(&guards.writes) || guards.reads.as_deref().is_some_and(is_open))?;
        return Some(id.0 as usize);
    }
    let indices = route.action.clusters().iter().map(|id| id.0 as usize);
    indices.max_by_key(|index| {
        let usage = usage.get(index)?;
        Some((usage.usable == 0, usage.failures_in_row, usage.failed))
    })
}

/// The fallback of a route, if it spares users the error.
fn cover(route: &Route) -> Option<&Fallback> {
    let fallback = route.fallback.as_deref()?;
    match &fallback.to {
        FallbackTo::Direct(page) if page.is_error_page() => None,
        FallbackTo::Direct(_) | FallbackTo::Cluster(_) => Some(fallback),
    }
}

fn has_fallback(route: &Route) -> bool {
    cover(route).is_some() && route.fallback_cause(Reason::BreakerOpen).is_some()
}

/// Notes why a breaker has opened, because its own window is empty from then on. None unless failures make it refuse.
fn opening(active: &ActiveBreaker, route: &Route, state: &mut BoardState) -> Option<BreakerFacts> {
    let report = active.breaker.report(&active.settings, state.now);
    let (since, failures) = state.openings.entry(Arc::clone(&active.name)).or_insert_with(|| {
        let mut failures = route.metrics.recent.failures();
        failures.remove(Reason::BreakerOpen.name());
        (state.now.minus(report.shut_for), failures)
    });
    super::protections::holds_back(active).then(|| BreakerFacts {
        id: active.name.to_string(),
        report,
        since: *since,
        failures: failures.clone(),
    })
}

fn order(
    board: &StatusBoard,
    state: &BoardState,
    active: &ActiveBreaker,
    routes: &[&Route],
) -> Option<Notice> {
    let forced = active.breaker.state();
    if !matches!(forced, BreakerState::ForcedOpen | BreakerState::ForcedClosed) {
        return None;
    }
    let (breaker, until) = (
        active.name.to_string(),
        active.breaker.report(&active.settings, state.now).until,
    );
    let (reason, _) = board
        .reasons
        .lock()
        .get(&active.name)
        .cloned()
        .unwrap_or_default();
    Some(match forced {
        BreakerState::ForcedClosed => Notice::ForcedClosed {
            breaker,
            reason,
            until,
        },
        _ => Notice::ForcedOpen {
            breaker,
            routes: routes.iter().map(|route| route.name.to_string()).collect(),
            is_noticed: routes
                .iter()
                .any(|route| !has_fallback(route) || route.metrics.recent.counts().failed > 0),
            reason,
            until,
        },
    })
}
