//! Activity of routes, clusters and endpoints, from which [`SilenceWatch`] finds those that hang.
//!
//! Only what has had requests lately is watched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::findings::{Activity, Hang, SilenceWatch};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_core::Moment;
use bellwether_snapshot::Route;
use bellwether_telemetry::{RecentCounts, UpstreamFailure};

use crate::agenda::Agenda;

/// Time without requests after which a cluster is no longer watched.
const FORGOTTEN: Duration = Duration::from_secs(600);

/// Watches, and their latest results.
#[derive(Debug, Default)]
pub(super) struct Hangs {
    routes: BTreeMap<Arc<str>, (SilenceWatch, Moment)>,
    clusters: BTreeMap<Arc<str>, Watched>,
    endpoints: BTreeMap<u64, Watched>,
    /// Time of the previous look.
    looked: Moment,
}

#[derive(Debug, Default)]
struct Watched {
    watch: SilenceWatch,
    hang: Option<Hang>,
    /// Attempts so far; only of endpoints.
    picks: u64,
    /// Requests that clients have given up since the last response; only of clusters.
    given_up: u64,
    /// When a client last gave up; only of clusters.
    given_up_at: Option<Moment>,
    used: Moment,
}

impl Hangs {
    pub(super) fn of_cluster(&self, cluster: &Cluster) -> Option<Hang> {
        self.clusters.get(&cluster.name)?.hang
    }

    pub(super) fn of_endpoint(&self, endpoint: &Endpoint) -> Option<Hang> {
        self.endpoints.get(&endpoint.state.id)?.hang
    }

    /// True if a client has given up on a request, and the cluster has not responded to any since.
    pub(super) fn was_given_up(&self, cluster: &Cluster) -> bool {
        (self.clusters.get(&cluster.name)).is_some_and(|watched| watched.given_up > 0)
    }

    /// The last time at which a client has given up on a request.
    pub(super) fn last_given_up(&self, cluster: &Cluster) -> Option<Moment> {
        self.clusters.get(&cluster.name)?.given_up_at
    }

    /// True if the cluster or one of its endpoints hangs.
    pub(super) fn affect(&self, cluster: &Cluster) -> bool {
        let mut endpoints = cluster.endpoints.iter();
        self.clusters.get(&cluster.name).is_some_and(|watched| {
            watched.hang.is_some() || endpoints.any(|endpoint| self.of_endpoint(endpoint).is_some())
        })
    }

    /// Looks at the clusters on the agenda and their endpoints, once a second.
    pub(super) fn look(&mut self, agenda: &Agenda, now: Moment) {
        for cluster in agenda.clusters() {
            let given_up = cluster.metrics.unanswered.take();
            // Nobody waits for mirrored requests, which are no attempts, or for a refresh that the cache makes by itself.
            let attempts = cluster.metrics.in_flight() + u64::from(cluster.state.awaiting_fetch());
            let is_used = given_up > 0 || attempts > u64::from(cluster.state.refreshing());
            if is_used || self.clusters.contains_key(&cluster.name) {
                self.look_at(cluster, given_up, is_used, now);
            }
        }
        let is_kept = |watched: &Watched| now.since(watched.used) < FORGOTTEN;
        self.clusters.retain(|_, watched| is_kept(watched));
        self.endpoints.retain(|_, watched| is_kept(watched));
        self.routes.retain(|_, (_, used)| now.since(*used) < FORGOTTEN);
        self.looked = now;
    }

    fn look_at(&mut self, cluster: &Cluster, given_up: u64, is_used: bool, now: Moment) {
        let mut all = Activity {
            given_up,
            ..Activity::default()
        };
        // Requests that overload protection or the cache holds back would otherwise be waiting at the endpoints.
        let held =
            u64::from(cluster.state.overload.queue.waiting()) + u64::from(cluster.state.awaiting_fetch());
        all.waiting = held;
        for endpoint in &cluster.endpoints {
            let (load, metrics) = (&endpoint.state.load, &endpoint.metrics);
            let (picks, waiting) = (load.picks(), u64::from(load.waiting()));
            let watched = self.endpoints.entry(endpoint.state.id).or_default();
            let arrived = picks.saturating_sub(std::mem::replace(&mut watched.picks, picks));
            let activity = Activity {
                has_responded: has_responded(endpoint, self.looked),
                arrived,
                waiting: waiting + held / cluster.endpoints.len() as u64,
                has_old_request: is_used && waiting > arrived,
                given_up: if metrics.is_exclusive() {
                    metrics.unanswered.take()
                } else {
                    0
                },
            };
            watched.hang = watched.watch.observe(activity, now);
            watched.used = now;
            metrics
                .unanswered
                .set_hangs(metrics.is_exclusive() && watched.hang.is_some());
            all.has_responded |= activity.has_responded;
            all.has_old_request |= activity.has_old_request;
            all.arrived += arrived;
            all.waiting += waiting;
        }
        let watched = self.clusters.entry(Arc::clone(&cluster.name)).or_default();
        watched.hang = watched.watch.observe(all, now);
        watched.given_up = if all.has_responded {
            0
        } else {
            watched.given_up + given_up
        };
        if given_up > 0 {
            watched.given_up_at = Some(now);
        }
        if is_used {
            watched.used = now;
        }
        if watched.watch.is_silent() {
            // A silence lapses only while it is observed.
            cluster.metrics.activity().touch();
        }
        cluster.metrics.unanswered.set_hangs(watched.hang.is_some());
    }

    /// Looks at a route, which can hang while its endpoints respond to others. Its requests in flight include streams, so
    /// only those that are given up are evidence.
    pub(super) fn look_at_route(&mut self, route: &Route, counts: RecentCounts, now: Moment) {
        let given_up = route.metrics.unanswered.take();
        if given_up == 0 && !self.routes.contains_key(&route.name) {
            return;
        }
        let waiting = route.metrics.in_flight();
        let (watch, used) = self.routes.entry(Arc::clone(&route.name)).or_default();
        if given_up > 0 {
            *used = now;
        }
        let activity = Activity {
            has_responded: counts.has_responded,
            waiting,
            // Clients that began together also give up together.
            has_old_request: waiting > 0 && now.since(*used) < Duration::from_secs(5),
            given_up,
            arrived: 0,
        };
        route
            .metrics
            .unanswered
            .set_hangs(watch.observe(activity, now).is_some());
        if !watch.is_silent() {
            self.routes.remove(&route.name);
        }
    }
}

/// True if an attempt has ended by anything but a timeout.
fn has_responded(endpoint: &Endpoint, since: Moment) -> bool {
    let state = &endpoint.state;
    state.last_response.answered().is_some_and(|at| at >= since)
        || endpoint.metrics.recent.counts().newly_failed > 0
            && state.last_failure.describe().is_some_and(|failure| {
                !matches!(
                    failure.kind,
                    UpstreamFailure::PerTryTimeout | UpstreamFailure::ConnectTimeout
                )
            })
}
