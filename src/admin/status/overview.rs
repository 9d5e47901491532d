//! The overview: one document with problems, traffic and states, as `docs/status.md` describes it.
//!
//! Collections are maps and absent values are left out, so that a JSON merge patch can express every change, and stays
//! small. Of large collections, the members that matter most are listed; a name selects any other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use crate::findings::{OpenProblem, concerns_whole_proxy, verdict};
use bellwether_core::Moment;
use bellwether_core::breaker::BreakerState;
use serde_json::{Map, Value, json};

use super::board::BoardState;
use super::protections::Acting;
use super::shares::Shares;
use crate::context::AdminContext;
use crate::leaders::{self, GroupView};
use crate::problem::Problem;
use bellwether_cluster::active_breaker::ActiveBreaker;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_snapshot::{Action, Route, Snapshot};
use bellwether_telemetry::{Event, EventKind, TrafficSum};

/// Greatest number of listed problems, routes and clusters.
const LISTED: usize = 50;
/// Greatest number of listed endpoints of a cluster, without and with a name in the request.
const ENDPOINTS: [usize; 2] = [8, 500];
/// Greatest number of routes that a problem lists.
const ROUTES_OF_PROBLEM: usize = 5;
/// Number of listed events, and of the latest events among which they are sought.
const EVENTS: usize = 40;
const EVENTS_SEARCHED: u64 = 500;

/// Overview of the proxy, or of the route or cluster with this name.
pub(crate) fn overview(context: &AdminContext, name: Option<&str>) -> Result<Arc<Value>, Problem> {
    let (snapshot, mut state) = (context.cell.load(), context.kept.status.state.lock());
    if let (None, Some(known)) = (name, &state.overview) {
        return Ok(Arc::clone(known));
    }
    let mut document = OverviewBuilder {
        context,
        snapshot: &snapshot,
        state: &state,
        name,
    }
    .document()?;
    remove_nulls(&mut document);
    let document = Arc::new(document);
    if name.is_none() {
        state.overview = Some(Arc::clone(&document));
    }
    Ok(document)
}

struct OverviewBuilder<'a> {
    context: &'a AdminContext,
    snapshot: &'a Snapshot,
    state: &'a BoardState,
    name: Option<&'a str>,
}

impl OverviewBuilder<'_> {
    /// Problems and traffic of the selected routes and clusters.
    fn summary(&self, routes: &[&Route], clusters: &[&Cluster]) -> (Vec<&OpenProblem>, TrafficSum) {
        let mut problems = self.state.journal.open();
        let mut total = TrafficSum::default();
        if self.name.is_some() {
            let names: BTreeSet<&str> = routes.iter().map(|route| &*route.name).collect();
            problems.retain(|OpenProblem { finding, .. }| {
                concerns_whole_proxy(finding)
                    || clusters
                        .iter()
                        .any(|cluster| finding.cluster.as_deref() == Some(&*cluster.name))
                    || finding
                        .route
                        .iter()
                        .chain(&finding.routes)
                        .any(|route| names.contains(&**route))
            });
            routes
                .iter()
                .for_each(|route| total.merge(&route.metrics.recent.sum()));
        } else {
            self.state
                .samples
                .iter()
                .for_each(|(_, sample)| total.merge(sample));
        }
        (problems, total)
    }

    fn document(&self) -> Result<Value, Problem> {
        let (mut routes, mut clusters) = self.selected()?;
        let (problems, total) = self.summary(&routes, &clusters);
        let events = self.events(&routes, &clusters);
        let protections = self.protections(&routes, &clusters);
        let failovers = super::failovers::overview(self.state, |name| {
            self.name.is_none() || clusters.iter().any(|cluster| *cluster.name == *name)
        });
        let counts = json!({
            "problems": problems.len(),
            "other_problems": self.name.map(|_| self.state.journal.open().len() - problems.len()),
            "routes": routes.len(),
            "clusters": clusters.len(),
        });
        keep_greatest(&mut routes, LISTED, |route| {
            let is_shut = route
                .breakers
                .iter()
                .any(|active| active.breaker.state() != BreakerState::Closed);
            let counts = route.metrics.recent.counts();
            (is_shut, counts.failed, counts.requests)
        });
        let troubled: BTreeSet<_> = problems
            .iter()
            .take(LISTED)
            .filter_map(|problem| problem.finding.cluster.as_deref())
            .collect();
        let used: BTreeSet<_> = routes.iter().flat_map(|route| self.clusters_of(route)).collect();
        keep_greatest(&mut clusters, LISTED, |cluster| {
            (troubled.contains(&*cluster.name), used.contains(&*cluster.name))
        });
        let verdict = verdict(&problems, total.requests, total.failed);
        let listeners = super::listeners::by_cluster(self.snapshot);
        Ok(json!({
            "time": self.state.date(self.state.now),
            "verdict": verdict.word,
            "headline": verdict.headline,
            "remark": verdict.remark,
            "proxy": {
                "version": self.context.build.version,
                "started": self.context.started_millis(),
                "generation": self.snapshot.generation,
                "draining": self.context.readiness.is_draining(),
            },
            "drills": super::drills::overview(self.context, self.state),
            "counts": counts,
            "traffic": self.traffic(&total),
            "problems": self.problems(&problems),
            "routes": map(routes.iter().map(|route| (&route.name, self.route(route)))),
            "clusters": map(clusters.iter().map(|cluster| (&cluster.name, self.cluster(cluster, listeners.get(&*cluster.name))))),
            "protections": protections,
            "listeners": super::listeners::overview(self.snapshot),
            "failovers": failovers,
            "events": events,
            "episodes": self.episodes(),
            "history": map(self.state.history.iter().map(|(at, values)| {
                (self.state.date(*at), json!(values.map(|value| rounded(value.into()))))
            })),
        }))
    }

    /// Routes and clusters with the name, the routes to that cluster, and the clusters of that route.
    fn selected(&self) -> Result<(Vec<&Route>, Vec<&Cluster>), Problem> {
        let mut routes: Vec<&Route> = self.snapshot.routes.iter().map(|route| &**route).collect();
        let mut clusters: Vec<&Cluster> = self.snapshot.clusters.iter().map(|cluster| &**cluster).collect();
        let Some(name) = self.name else {
            return Ok((routes, clusters));
        };
        routes.retain(|route| *route.name == *name || self.clusters_of(route).contains(&name));
        let named = routes.iter().find(|route| *route.name == *name);
        let targets = named.map(|route| self.clusters_of(route)).unwrap_or_default();
        clusters.retain(|cluster| *cluster.name == *name || targets.contains(&&*cluster.name));
        if routes.is_empty() && clusters.is_empty() {
            let names: Vec<&str> = self
                .snapshot
                .clusters
                .iter()
                .take(20)
                .map(|cluster| &*cluster.name)
                .collect();
            return Err(Problem::new(
                404,
                format!("there is no route or cluster `{}`", name.escape_default()),
            )
            .help(format!("clusters: {}", names.join(", "))));
        }
        Ok((routes, clusters))
    }

    fn clusters_of(&self, route: &Route) -> Vec<&str> {
        let ids = route.action.clusters().iter();
        ids.filter_map(|id| Some(&*self.snapshot.cluster(*id)?.name))
            .collect()
    }

    fn traffic(&self, sum: &TrafficSum) -> Value {
        let seconds: f64 = self
            .state
            .samples
            .iter()
            .map(|(length, _)| length.as_secs_f64())
            .sum();
        let rate = |count: u64| rounded(count as f64 / seconds.max(1.0));
        let [p50, p95, p99] =
            [0.5, 0.95, 0.99].map(|share| sum.quantile(share, self.context.recorder.buckets()).map(rounded));
        json!({ "rate": rate(sum.requests), "failed": rate(sum.failed), "p50": p50, "p95": p95, "p99": p99 })
    }

    fn problems(&self, problems: &[&OpenProblem]) -> Value {
        if problems.is_empty() {
            return json!({});
        }
        let routes: HashSet<&str> = self.snapshot.routes.iter().map(|route| &*route.name).collect();
        let listed = problems.iter().take(LISTED).enumerate();
        map(listed.map(|(order, problem)| (&problem.finding.id, self.problem(order, problem, &routes))))
    }

    fn problem(&self, order: usize, problem: &OpenProblem, routes: &HashSet<&str>) -> Value {
        let OpenProblem {
            finding,
            since,
            failed,
        } = problem;
        // TCP listeners are among the routes of a finding, and an outside host can stand in for its cluster.
        let is_route = |name: &&String| routes.contains(name.as_str());
        let is_cluster = |name: &&String| self.snapshot.cluster_ids.contains_key(name.as_str());
        let only_route = finding
            .routes
            .first()
            .filter(|_| finding.routes.len() == 1)
            .filter(is_route);
        let affected = finding.route.iter().chain(&finding.routes).filter(is_route);
        let names = finding
            .cluster
            .iter()
            .filter(is_cluster)
            .chain(affected.take(ROUTES_OF_PROBLEM));
        json!({
            "order": order,
            "cause": finding.cause,
            "state": finding.impact.name(),
            "effect": finding.effect(),
            "title": finding.title,
            "since": self.state.date(*since),
            "why": finding.why,
            "does": finding.does,
            "you": finding.you,
            "command": finding.command,
            "until": finding.until.map(|until| self.state.date(until)),
            "cluster": finding.cluster,
            "route": finding.route.as_ref().or(only_route),
            "endpoint": finding.endpoint,
            "names": names.collect::<BTreeSet<_>>(),
            "failed": failed,
        })
    }

    fn protections(&self, routes: &[&Route], clusters: &[&Cluster]) -> Value {
        let acting = super::protections::gather(self.context, self.state, self.snapshot, routes, clusters);
        map(acting.into_iter().take(LISTED).map(|acting| {
            let Acting { subject, protection, off } = acting;
            let kind = protection.name();
            let without = if off.is_empty() { String::new() } else { protection.without(&off) };
            let shown = json!({ "kind": kind, "subject": subject, "does": protection.does(), "off": off, "without": without });
            (format!("{kind}/{subject}"), shown)
        }))
    }

    fn route(&self, route: &Route) -> Value {
        json!({
            "match": self.snapshot.mask.quotation(&route.path.to_string()),
            "clusters": self.clusters_of(route),
            "transaction": matches!(route.action, Action::Transaction(_)).then_some(true),
            "traffic": self.traffic(&route.metrics.recent.sum()),
            "failures": route.metrics.recent.failures(),
            "breakers": map(route.breakers.iter().map(|active| (&active.name, self.breaker(active)))),
        })
    }

    fn breaker(&self, active: &ActiveBreaker) -> Value {
        let report = active.breaker.report(&active.settings, self.state.now);
        let is_shut = report.state != BreakerState::Closed;
        let opening = self.state.openings.get(&active.name).filter(|_| is_shut);
        json!({
            "state": report.state.name(),
            "refuses": crate::breakers::in_the_way(active, self.state.now).is_some_and(|breaker| breaker.refuses),
            "since": opening.map(|(since, _)| self.state.date(*since)),
            "until": (is_shut && report.until < Moment::FAR_FUTURE).then(|| self.state.date(report.until)),
            "failures": opening.map(|(_, failures)| failures),
        })
    }

    fn cluster(&self, cluster: &Cluster, listeners: Option<&BTreeSet<&str>>) -> Value {
        let now = self.context.clock.now();
        let group = cluster
            .leadership
            .as_ref()
            .map(|leadership| leaders::view(cluster, leadership, now));
        let steady = group.as_ref().filter(|group| group.phase == "steady");
        let leader = steady.and_then(|group| group.leader.as_ref()?.endpoint.as_ref());
        let mut endpoints: Vec<&Endpoint> = cluster.endpoints.iter().collect();
        keep_greatest(
            &mut endpoints,
            ENDPOINTS[usize::from(self.name.is_some())],
            |endpoint| {
                (
                    leader == Some(&endpoint.label),
                    !cluster.is_reported_up(endpoint, now),
                    endpoint.metrics.recent.counts().failed,
                )
            },
        );
        let shares = Shares::of(cluster, now);
        json!({
            "size": cluster.endpoints.len(),
            "listeners": listeners,
            "in_flight": cluster.endpoints.iter().map(|endpoint| u64::from(endpoint.state.load.in_flight())).sum::<u64>(),
            "note": super::idle_replicas::note(self.snapshot, cluster),
            "available": cluster.endpoints.iter().filter(|endpoint| cluster.is_reported_up(endpoint, now)).count(),
            "leader": group.as_ref().map(|group| json!({ "phase": group.phase, "endpoint": leader, "waiting": group.hold.waiting })),
            "endpoints": map(endpoints.iter().map(|endpoint| (&endpoint.label, self.endpoint(cluster, endpoint, group.as_ref(), &shares)))),
        })
    }

    fn endpoint(
        &self,
        cluster: &Cluster,
        endpoint: &Endpoint,
        group: Option<&GroupView>,
        shares: &Shares<'_>,
    ) -> Value {
        let now = self.context.clock.now();
        let of_probe = cluster
            .fails_leader_probe(endpoint, now)
            .then_some("is failing the leader probe");
        let trouble = self.state.troubles.get(&endpoint.state.id);
        let member = group.and_then(|group| {
            group
                .endpoints
                .iter()
                .find(|member| member.address == endpoint.label)
        });
        let failure = endpoint.state.last_failure.describe();
        json!({
            "labels": endpoint.labels,
            "available": cluster.is_reported_up(endpoint, now),
            "state": cluster.reported_state(endpoint, now).name(),
            "trouble": trouble.map(|trouble| &*trouble.what).or(of_probe),
            "less_traffic": shares.reason(endpoint),
            "since": trouble.and_then(|trouble| trouble.out_since).map(|since| self.state.date(since)),
            "kept": of_probe.is_none() && trouble.is_some_and(|trouble| trouble.out_since.is_none()),
            "awaits_traffic": trouble.is_some_and(|trouble| trouble.awaits_traffic).then_some(true),
            "last_failure": failure.map(|failure| json!({ "what": failure.what, "time": self.state.date(failure.at) })),
            "in_flight": endpoint.state.load.in_flight(),
            "role": member.map(|member| &member.role),
            "behind": member.and_then(|member| member.behind),
            "traffic": endpoint.metrics.is_exclusive().then(|| self.traffic(&endpoint.metrics.recent.sum())),
        })
    }

    /// The latest events, without the steps of repeated tests, which would displace all others.
    fn events(&self, routes: &[&Route], clusters: &[&Cluster]) -> Value {
        let events = &self.context.events;
        let mut latest = events.since(events.last().saturating_sub(EVENTS_SEARCHED), None);
        latest.retain(|event| match event.kind {
            EventKind::Breaker => event.to != "half_open" && (event.to != "open" || event.from == "closed"),
            EventKind::Ejection => event.from != "ejected" || event.to == "available",
            EventKind::Leader => !matches!(&*event.reason, "phase" | "history_forked"),
            EventKind::SelfHealth => false,
            _ => true,
        });
        if self.name.is_some() {
            let routes = routes.iter().map(|route| &*route.name);
            let names: Vec<&str> = routes
                .chain(clusters.iter().map(|cluster| &*cluster.name))
                .collect();
            latest.retain(|event| concerns(event, &names));
        }
        // A problem whose cause changes can keep its sentence, and other events can lie between the two.
        let mut previous = BTreeMap::new();
        latest.retain(|event| {
            let before = previous.insert(event.subject.clone(), Arc::clone(event));
            before.is_none_or(|before| before.text != event.text)
        });
        map(latest
            .iter()
            .skip(latest.len().saturating_sub(EVENTS))
            .map(|event| {
                let (time, kind, text) = (event.time, event.kind, &event.text);
                (
                    event.seq,
                    json!({ "time": time, "kind": kind, "from": event.from, "to": event.to, "text": text }),
                )
            }))
    }

    fn episodes(&self) -> Value {
        map(self.state.episodes.iter().map(|episode| {
            let (from, to) = (self.state.date(episode.from), self.state.date(episode.to));
            let (state, effect) = (episode.impact.name(), episode.impact.words());
            let shown = json!({ "subject": episode.subject, "state": state, "effect": effect, "from": from, "to": to });
            (format!("{}@{from}", episode.id), shown)
        }))
    }
}

/// True if the event is about a route or cluster with one of these names, or changes the proxy for all of them.
fn concerns(event: &Event, names: &[&str]) -> bool {
    let subject = match event.kind {
        EventKind::Config | EventKind::Drain | EventKind::Replacement | EventKind::Overload => return true,
        // The identity of a problem begins with its group or cause.
        EventKind::Problem => event.subject.split_once('/').map_or("", |(_, subject)| subject),
        _ => &event.subject,
    };
    // Breakers that routes share are called `cluster/NAME`.
    let subjects = [Some(subject), subject.strip_prefix("cluster/")];
    subjects.into_iter().flatten().any(|subject| {
        let mut rests = names.iter().filter_map(|name| subject.strip_prefix(name));
        rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

fn keep_greatest<T, K: Ord>(items: &mut Vec<T>, most: usize, rank: impl Fn(&T) -> K) {
    if items.len() > most {
        items.sort_by_cached_key(|item| Reverse(rank(item)));
        items.truncate(most);
    }
}

fn map(entries: impl Iterator<Item = (impl ToString, Value)>) -> Value {
    Value::Object(
        entries
            .map(|(key, value)| (key.to_string(), value))
            .collect::<Map<_, _>>(),
    )
}

fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    }
}
