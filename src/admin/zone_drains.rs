//! Zones that operators have drained in all clusters, and the requests that do so.
//!
//! Like the drain of an endpoint, each one ends by itself, survives a reload and a handover to a new process, and a restart only with
//! `runtime.state_file`. Unlike it, it also applies to endpoints and clusters that appear later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Response;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::command::{OperatorCommand, ask};
use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::drain_progress::Running;
use super::operate::OverrideRequest;
use super::overrides::{MAX_OVERRIDES, MAX_TTL, Shown};
use super::problem::{self, Problem};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_core::Moment;
use bellwether_core::status::words::listed;
use bellwether_net::PeerInfo;
use bellwether_snapshot::Snapshot;

/// The drained zones by their names, each with the time at which it returns.
#[derive(Debug, Default)]
pub struct ZoneDrains(Mutex<BTreeMap<String, (Shown, Instant)>>);

/// The drain of a zone in the format for the next process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedZoneDrain {
    zone: String,
    shown: Shown,
    left: Duration,
}

impl SavedZoneDrain {
    /// Counts the time that has passed since it was saved. Returns false if it has expired.
    pub const fn age_by(&mut self, age: Duration) -> bool {
        self.left = self.left.saturating_sub(age);
        !self.left.is_zero()
    }
}

impl ZoneDrains {
    /// Names of the drained zones.
    pub fn zones(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }

    /// Ends the drains whose time is over. True if there was one.
    pub fn expire(&self) -> bool {
        let (now, mut drains) = (Instant::now(), self.0.lock());
        let before = drains.len();
        drains.retain(|_, (_, ends)| *ends > now);
        drains.len() < before
    }

    /// All drains, for the next process.
    pub fn save(&self) -> Vec<SavedZoneDrain> {
        let (now, drains) = (Instant::now(), self.0.lock());
        let saved = drains.iter().map(|(zone, (shown, ends))| SavedZoneDrain {
            zone: zone.clone(),
            shown: shown.clone(),
            left: ends.saturating_duration_since(now),
        });
        saved.collect()
    }

    /// Takes over the drains of the previous process, before the first snapshot serves.
    pub fn restore(&self, saved: Vec<SavedZoneDrain>) {
        for SavedZoneDrain { zone, shown, left } in saved.into_iter().take(MAX_OVERRIDES) {
            self.0
                .lock()
                .insert(zone, (shown, Instant::now() + left.min(MAX_TTL)));
        }
    }

    pub(super) fn all(&self) -> Vec<(String, Shown)> {
        let drains = self.0.lock();
        drains
            .iter()
            .map(|(zone, (shown, _))| (zone.clone(), shown.clone()))
            .collect()
    }

    fn get(&self, zone: &str) -> Option<Shown> {
        self.0.lock().get(zone).map(|(shown, _)| shown.clone())
    }
}

#[derive(Debug, Serialize)]
struct ZoneView {
    zone: String,
    #[serde(rename = "override")]
    drain: Option<Shown>,
    /// Clusters that go on using the zone, because they have no endpoints elsewhere.
    clusters_kept: Vec<String>,
    /// Clusters whose leader is in the zone, and goes on getting their writes.
    leaders_kept: Vec<String>,
    /// Clusters with sticky sessions, whose present clients stay in the zone.
    sessions_kept: Vec<String>,
    #[serde(flatten)]
    running: Running,
}

pub(super) async fn show(State(context): State<Arc<AdminContext>>, Path(zone): Path<String>) -> Response {
    let previous_process = context.kept.predecessor.is_running().await;
    let (snapshot, now) = (context.cell.load(), context.clock.now());
    let names = |is_named: &dyn Fn(&Cluster) -> bool| {
        let named = clusters_in(&snapshot, &zone).filter(|cluster| is_named(cluster));
        named.map(|cluster| cluster.name.to_string()).collect()
    };
    let mut running = Running::beside(previous_process);
    for cluster in clusters_in(&snapshot, &zone) {
        running.add(cluster, |endpoint| endpoint.is_in(&[&zone]));
    }
    problem::ok(&ZoneView {
        drain: context.kept.zone_drains.get(&zone),
        clusters_kept: names(&Cluster::refuses_zone_drain),
        leaders_kept: names(&|cluster| leader(cluster, now).is_some_and(|leader| leader.is_in(&[&zone]))),
        sessions_kept: names(&|cluster| cluster.settings.sticky.is_some()),
        running,
        zone: zone.clone(),
    })
}

pub(super) async fn start(
    State(context): State<Arc<AdminContext>>,
    Path(zone): Path<String>,
    peer: Option<Extension<PeerInfo>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let request: OverrideRequest = read(&body)?;
    let is_forced = request.force;
    let (shown, ttl) = request.terms(peer.as_deref())?;
    {
        // The lock is held from the check on, or two operators could each drain one of two zones.
        let mut drains = context.kept.zone_drains.0.lock();
        if drains.len() >= MAX_OVERRIDES {
            return Err(Problem::new(409, "too many overrides at once"));
        }
        let zones: Vec<String> = drains.keys().cloned().chain([zone.clone()]).collect();
        check(&context.cell.load(), &zone, &zones, is_forced)?;
        drains.insert(zone.clone(), (shown, Instant::now() + ttl));
    }
    ask(&context.control, |answer| OperatorCommand::ApplyZoneDrains {
        answer,
    })
    .await?;
    Ok(show(State(context), Path(zone)).await)
}

pub(super) async fn end(
    State(context): State<Arc<AdminContext>>,
    Path(zone): Path<String>,
) -> Result<Response, Problem> {
    if context.kept.zone_drains.0.lock().remove(&zone).is_none() {
        let what = format!("there is no override for zone `{}`", zone.escape_default());
        return Err(
            Problem::new(404, what).help("a zone in `drain_zones` stays drained until you remove it there")
        );
    }
    ask(&context.control, |answer| OperatorCommand::ApplyZoneDrains {
        answer,
    })
    .await?;
    Ok(show(State(context), Path(zone)).await)
}

/// Refuses a zone that no endpoint is in, which is probably mistyped, and one that a cluster cannot do without. `zones` has all that
/// would be drained.
fn check(snapshot: &Snapshot, zone: &str, zones: &[String], is_forced: bool) -> Result<(), Problem> {
    if clusters_in(snapshot, zone).next().is_none() {
        let endpoints = snapshot.clusters.iter().flat_map(|cluster| &cluster.endpoints);
        let known: BTreeSet<&str> = endpoints
            .filter_map(|endpoint| endpoint.zone.as_deref())
            .collect();
        let help = match known.is_empty() {
            true => "no endpoint has a `zone`".to_owned(),
            false => format!("zones: {}", listed(known.into_iter().map(str::to_owned), ", ")),
        };
        return Err(
            Problem::new(404, format!("no endpoint is in zone `{}`", zone.escape_default())).help(help),
        );
    }
    let stranded: Vec<String> = clusters_in(snapshot, zone)
        .filter(|cluster| !cluster.endpoints_outside(zones).any(Endpoint::is_usable))
        .map(|cluster| format!("`{}`", cluster.name))
        .collect();
    if is_forced || stranded.is_empty() {
        return Ok(());
    }
    let what = format!(
        "draining zone `{zone}` would leave no healthy endpoint for {}",
        listed(stranded.into_iter(), ", ")
    );
    Err(Problem::new(409, what).help("add \"force\": true to drain it for the other clusters"))
}

fn clusters_in<'a>(snapshot: &'a Snapshot, zone: &'a str) -> impl Iterator<Item = &'a Arc<Cluster>> {
    let is_inside = move |endpoint: &Endpoint| endpoint.weight > 0 && endpoint.is_in(&[zone]);
    let clusters = snapshot.clusters.iter();
    clusters.filter(move |cluster| cluster.endpoints.iter().any(is_inside))
}

/// The endpoint of the cluster's present leader.
fn leader(cluster: &Cluster, now: Moment) -> Option<&Endpoint> {
    let group = cluster.leadership.as_ref()?.group.snapshot();
    let index = group.endpoint(&cluster.endpoints, group.view.leader_at(now)?.member)?;
    cluster.endpoints.get(index)
}
