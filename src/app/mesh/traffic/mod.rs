//! The sidecar's report for the traffic view. A task of the supervisor reads the counters once a second, so no request waits for it.

mod ports;
mod readings;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::AdminContext;
use bellwether_core::status::{Finding, Impact};
use bellwether_link::traffic::{
    ActivityWindow, Backlog, Counts, Inbound, Pace, Protocol, StatusProblem, TrafficReport,
};
use bellwether_net::capture;
use bellwether_snapshot::Snapshot;
use bellwether_telemetry::CallerCount;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::ports::called_ports;
use self::readings::Readings;
use super::leaders::called_port;

pub(super) struct TrafficMeter {
    readings: Readings,
    /// By the name of a called port.
    outbound: ActivityWindow<Arc<str>>,
    backlogs: BTreeMap<Arc<str>, Backlog>,
    /// By caller and own port.
    inbound: ActivityWindow<(String, u16)>,
}

/// Runs until the task is dropped.
pub(super) async fn keep_sampling(meter: &Mutex<TrafficMeter>, admin: &AdminContext) {
    loop {
        sleep(Duration::from_secs(1)).await;
        meter.lock().sample(admin, Instant::now());
    }
}

impl TrafficMeter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            readings: Readings::default(),
            outbound: ActivityWindow::new(now),
            backlogs: BTreeMap::new(),
            inbound: ActivityWindow::new(now),
        }
    }

    fn sample(&mut self, admin: &AdminContext, now: Instant) {
        let snapshot = admin.cell.load();
        let ports = called_ports(&snapshot);
        let outbound = ports.iter().map(|port| {
            let mut calls = Counts::default();
            for route in &port.routes {
                calls.merge(&self.readings.new_requests(&route.metrics));
            }
            if port.protocol == Protocol::Tcp {
                for cluster in port.clusters.values() {
                    calls.merge(&self.readings.new_connections(&cluster.metrics));
                }
            }
            (Arc::clone(&port.name), calls)
        });
        self.outbound.sample(outbound, now);
        self.backlogs
            .retain(|name, _| snapshot.services.by_name.contains_key(name));
        for port in &ports {
            let open = port.routes.iter().map(|route| route.metrics.in_flight()).sum();
            let activity = self.outbound.activity(&port.name).unwrap_or_default();
            let backlog = self.backlogs.entry(Arc::clone(&port.name)).or_default();
            backlog.sample(open, &activity.recent);
        }
        let inbound = admin.recorder.callers().into_iter().map(|caller| {
            let calls = self.readings.new_calls_from(&caller);
            ((caller.peer, caller.port), calls)
        });
        self.inbound.sample(inbound, now);
        self.readings.forget_unused();
    }

    pub(super) fn report(&self, admin: &AdminContext) -> TrafficReport {
        let snapshot = admin.cell.load();
        let ports = called_ports(&snapshot);
        let findings = admin.kept.status.findings();
        let mut report = TrafficReport::default();
        report.seconds = self.outbound.seconds();
        for port in &ports {
            let activity = self.outbound.activity(&port.name);
            // A database connection or a stream can be in use for hours without a new call.
            let is_connected = port
                .clusters
                .values()
                .any(|cluster| cluster.metrics.in_flight() > 0);
            if activity.is_some() || is_connected {
                let about_it = findings.iter().filter(|finding| port.is_subject_of(finding));
                let mut row = port.row();
                row.activity = activity.unwrap_or_default();
                row.pace = about_it.map(pace).min().unwrap_or_default();
                if let Some(backlog) = self.backlogs.get(&port.name) {
                    row.pace = backlog.pace(row.pace);
                }
                report.outbound.push(row);
            }
        }
        let callers = admin.recorder.callers().into_iter();
        report.inbound = callers.filter_map(|caller| self.inbound_row(caller)).collect();
        report.overloaded_ports = findings.iter().filter_map(overloaded_own_port).collect();
        for finding in findings.iter().filter(|finding| is_about_traffic(finding)) {
            let service = match ports.iter().find(|port| port.is_subject_of(finding)) {
                Some(port) => Some(port.service()),
                None => finding
                    .cluster
                    .as_deref()
                    .and_then(called_port)
                    .map(|(service, _)| service),
            };
            report.problems.push((service, problem(finding, &snapshot)));
        }
        report.bound();
        report
    }

    fn inbound_row(&self, caller: CallerCount) -> Option<Inbound> {
        let activity = self.inbound.activity(&(caller.peer.clone(), caller.port));
        let mut row = Inbound::default();
        if caller.requests == 0 && caller.open_connections > 0 {
            // The caller is still being served, because a policy that denies it would end its TCP connections.
            row.activity = activity.unwrap_or_default();
            row.activity.idle_seconds = 0;
        } else {
            row.activity = activity?;
        }
        row.peer = caller.peer;
        row.port = caller.port;
        Some(row)
    }
}

fn pace(finding: &Finding) -> Pace {
    match finding.cause {
        "service_overloaded" => Pace::Overloaded,
        "hanging" => Pace::Hanging,
        _ => Pace::Normal,
    }
}

/// `status` names the pod's own application by its address, like any other original destination.
fn overloaded_own_port(finding: &Finding) -> Option<u16> {
    let address: SocketAddr = finding.subject().parse().ok()?;
    (pace(finding) == Pace::Overloaded && capture::is_local(address)).then_some(address.port())
}

/// The notices about the mesh itself are left out, because they list pods of any namespace.
fn is_about_traffic(finding: &Finding) -> bool {
    finding.impact != Impact::Later && finding.subject() != "mesh"
}

fn problem(finding: &Finding, snapshot: &Snapshot) -> StatusProblem {
    let masked = |text: &str| String::from(snapshot.mask.text(text));
    let mut problem = StatusProblem::default();
    problem.cause = finding.cause.into();
    problem.state = finding.impact.name().into();
    problem.effect = finding.effect().into();
    problem.title = masked(&finding.title);
    problem.why = masked(&finding.why);
    problem.does = masked(&finding.does);
    problem.you = masked(&finding.you);
    problem
}
