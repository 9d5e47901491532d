//! Facts about routes and their breakers. A route without trouble causes no allocation here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::findings::{BreakerFacts, Notice, RejectedRequests, RouteFacts, StatusFacts};
use bellwether_core::breaker::BreakerState;
use bellwether_core::status::Finding;
use bellwether_core::{Moment, Reason};

use super::blame::{blamed, cluster_behind};
use super::board::{BoardState, StatusBoard};
use super::clusters::{ClusterUsage, Usages};
use crate::agenda::Agenda;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_snapshot::{Action, FallbackPage, FallbackTriggers, Route, Snapshot};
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
        // Clients may all be admitted in another way, such as by their address.
        let is_login = (route.edge.as_ref()).is_some_and(|rules| rules.is_to_login_service);
        let is_in_use = counts.requests > 0 || !(is_login || uncalled.contains(&*route.name));
        let is_diverted = add_usage(snapshot, route, counts, is_in_use, usage);
        let culprit = route.state.culprits.sample();
        let mut open = None;
        for breaker in route
            .breakers
            .iter()
            .filter(|active| active.breaker.state() != BreakerState::Closed)
        {
            let (_, routes) = shut.entry(&breaker.name).or_insert((breaker, Vec::new()));
            let opened = opening(breaker, route, state);
            // A breaker that no request meets stays open for ever, and explains nothing.
            if !is_diverted && !guards_idle_cluster(route, breaker) {
                routes.push(route);
                open = open.or(opened.map(|facts| (breaker, facts)));
            }
        }
        // An error as the direct response of a route is intended.
        if open.is_none()
            && (counts.failed == 0 || (matches!(route.action, Action::Direct(_)) && route.files().is_none()))
        {
            continue;
        }
        let (breaker, open) = open.unzip();
        let cluster = blamed(snapshot, route, breaker, culprit.as_deref(), usage).map(|index| {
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

/// Adds a route to the usage of its clusters. True if all its requests go to its fallback cluster instead.
fn add_usage(
    snapshot: &Snapshot,
    route: &Route,
    counts: RecentCounts,
    is_in_use: bool,
    usage: &mut Usages,
) -> bool {
    // Only its failed requests show whether a route with a cache needs its cluster.
    let may_be_cached = counts.requests > 0 && route.cache().is_some();
    let is_needed = is_in_use && !may_be_cached && !is_covered(route, usage);
    for id in route.action.clusters() {
        if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
            usage.is_listed = true;
        }
    }
    let (mut diverted, mut reached) = (0, 0);
    for id in route.action.clusters_in_use() {
        let Some(usage) = usage.get_mut(&(id.0 as usize)) else {
            continue;
        };
        usage.requests += u64::from(counts.requests);
        if let Some((fallback, _)) = snapshot.diversion(route, id) {
            diverted += 1;
            usage.diverted_to.insert(Arc::clone(&fallback.name));
        } else {
            reached += 1;
            usage.is_reached = true;
            usage.is_needed |= is_needed;
            usage.has_fallback_cluster |= route.fallback_cluster().is_some_and(|fallback| {
                fallback.id != id && fallback.when.cause(Reason::NoEndpoint).is_some()
            });
        }
    }
    diverted > 0 && reached == 0
}

/// True for the breaker of a cluster that has a weight of 0 on this route, and is not its fallback either.
fn guards_idle_cluster(route: &Route, breaker: &ActiveBreaker) -> bool {
    let fallback = route.fallback_cluster().map(|fallback| fallback.id);
    cluster_behind(route, breaker).is_some_and(|id| {
        !route
            .action
            .clusters_in_use()
            .chain(fallback)
            .any(|used| used == id)
    })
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
        let in_use = || {
            let all = tcp.target.clusters().iter().enumerate();
            all.filter(|(index, _)| tcp.target.share(*index) > 0.0)
                .map(|(_, id)| *id)
        };
        for id in tcp.target.clusters() {
            // A connection can fail before it touches its cluster, so the clusters of TCP listeners never rest.
            snapshot.clusters[id.0 as usize].metrics.activity().touch();
            if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
                usage.is_listed = true;
            }
        }
        for id in in_use() {
            if let Some(usage) = usage.get_mut(&(id.0 as usize)) {
                usage.is_reached = true;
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
            let cluster = match &*Vec::from_iter(in_use()) {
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
        has_fallback: has_fallback(route, false),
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

/// True if the route's fallback may spare users the error when one of its clusters is down.
fn is_covered(route: &Route, usage: &Usages) -> bool {
    let cluster = (route.fallback_cluster()).and_then(|fallback| usage.get(&(fallback.id.0 as usize)));
    cluster.is_some_and(ClusterUsage::may_serve) || covering_page(route).is_some()
}

/// The fallback page of a route, unless it is an error itself.
fn covering_page(route: &Route) -> Option<&FallbackPage> {
    route
        .fallback_page()
        .filter(|page| !page.response.is_error_page())
}

/// True if the fallback spares users the error of an open breaker. While an operator holds it open, only a page can.
fn has_fallback(route: &Route, is_held_open: bool) -> bool {
    let takes = |when: &FallbackTriggers| when.cause(Reason::BreakerOpen).is_some();
    let by_cluster = !is_held_open
        && route
            .fallback_cluster()
            .is_some_and(|cluster| takes(&cluster.when));
    by_cluster || covering_page(route).is_some_and(|page| takes(&page.when))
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
                .any(|route| !has_fallback(route, true) || route.metrics.recent.counts().failed > 0),
            reason,
            until,
        },
    })
}
