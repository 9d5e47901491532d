//! The report of a sidecar or a Gateway for the traffic view. A task reads the counters once a second, so no request waits for it.
//!
//! Nothing is judged here. A row is failing if `status` has a problem about it that hurts users.

mod edges;
mod ports;
mod readings;
mod row;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use bellwether_admin::AdminContext;
use bellwether_core::status::{Finding, Impact};
use bellwether_net::capture;
use bellwether_remote::link::traffic::{ActivityWindow, Inbound, Pace, StatusProblem, TrafficReport};
use bellwether_snapshot::Snapshot;
use bellwether_telemetry::CallerCount;
use bellwether_telemetry::calls::{CallTarget, OTHER_HOSTS};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::edges::EdgeKey;
use self::readings::Readings;
use self::row::Row;
use super::leaders::called_port;

/// Measures the traffic from the first time that somebody asks for it, so other proxies pay nothing.
pub(crate) struct TrafficMeter {
    samples: Mutex<Samples>,
    started: Once,
    news: Notify,
    cancel: CancellationToken,
}

struct Samples {
    readings: Readings,
    outbound: ActivityWindow<EdgeKey>,
    rows: BTreeMap<EdgeKey, Row>,
    /// By caller and own port.
    inbound: ActivityWindow<(String, u16)>,
    /// The findings at the last sample, each with the name of what it is about.
    findings: Vec<(Option<String>, Finding)>,
}

impl TrafficMeter {
    /// Makes a meter, and lets the admin API read it.
    pub(crate) fn offer(admin: &AdminContext, cancel: CancellationToken) -> Arc<Self> {
        let meter = Arc::new(Self {
            samples: Mutex::new(Samples::new(Instant::now())),
            started: Once::new(),
            news: Notify::new(),
            cancel,
        });
        let shared = Arc::clone(&meter);
        admin.report_traffic_with(move |admin| {
            shared.start(admin);
            serde_json::to_value(shared.report(admin)).unwrap_or_default()
        });
        meter
    }

    pub(super) fn start(self: &Arc<Self>, admin: &Arc<AdminContext>) {
        self.started.call_once(|| {
            admin.recorder.process().count_calls_of_clusters();
            *self.samples.lock() = Samples::new(Instant::now());
            let (meter, admin) = (Arc::clone(self), Arc::clone(admin));
            tokio::spawn(async move {
                while meter
                    .cancel
                    .run_until_cancelled(sleep(Duration::from_secs(1)))
                    .await
                    .is_some()
                {
                    if meter.samples.lock().take(&admin, Instant::now()) {
                        meter.news.notify_one();
                    }
                }
            });
        });
    }

    /// Completes when a row is new or has another verdict. If that waited for the next poll, whichever caller reported first
    /// would be blamed for the Services behind it, and a short Job would never be seen.
    pub(super) async fn has_news(&self) {
        self.news.notified().await;
    }

    pub(super) fn report(&self, admin: &AdminContext) -> TrafficReport {
        let snapshot = admin.cell.load();
        let samples = self.samples.lock();
        let mut report = TrafficReport {
            has_verdicts: true,
            seconds: samples.outbound.seconds(),
            outbound: samples.rows.values().map(|row| row.reported.clone()).collect(),
            ..TrafficReport::default()
        };
        let callers = admin.recorder.callers().into_iter();
        report.inbound = callers.filter_map(|caller| samples.inbound_row(caller)).collect();
        for (about, finding) in &samples.findings {
            report.overloaded_ports.extend(overloaded_own_port(finding));
            if is_about_traffic(finding) {
                report.problems.push((about.clone(), problem(finding, &snapshot)));
            }
        }
        let mut other_hosts = Vec::new();
        for (key, metrics) in admin.recorder.process().called_targets() {
            match key.target {
                other if **other.name() == *OTHER_HOSTS => report.is_truncated = true,
                CallTarget::Outside(host) => {
                    report.outside.push((host.to_string(), key.port));
                    other_hosts.extend(
                        metrics
                            .other_hosts()
                            .iter()
                            .map(|host| (host.to_string(), key.port)),
                    );
                }
                CallTarget::Service(_) | CallTarget::Pod(_) => {}
            }
        }
        report.outside.extend(other_hosts);
        report.bound();
        report
    }
}

impl Samples {
    fn new(now: Instant) -> Self {
        Self {
            readings: Readings::default(),
            outbound: ActivityWindow::new(now),
            rows: BTreeMap::new(),
            inbound: ActivityWindow::new(now),
            findings: Vec::new(),
        }
    }

    /// Takes a sample. True if the controller should hear of it soon.
    fn take(&mut self, admin: &AdminContext, now: Instant) -> bool {
        let agenda = admin.agenda();
        let edges = edges::all(&agenda, &admin.recorder.process());
        let findings = admin.kept.status.findings();
        let calls = Vec::from_iter(
            edges
                .iter()
                .map(|(key, edge)| (key.clone(), edge.new_calls(key, &mut self.readings))),
        );
        self.outbound.sample(calls.iter().cloned(), now);
        let mut has_news = false;
        for ((key, edge), (_, new)) in edges.iter().zip(&calls) {
            let activity = self.outbound.activity(key);
            // A database connection or a stream can be in use for hours without a new call.
            if activity.is_none() && !edge.is_connected() && !self.rows.contains_key(key) {
                continue;
            }
            let before = self.rows.get(key).map(|row| row.reported.verdict);
            let row = self.rows.entry(key.clone()).or_insert_with(|| Row::new(key, now));
            row.update(edge, activity, new, &findings, now);
            has_news |= before != Some(row.reported.verdict);
        }
        self.rows.retain(|key, row| {
            if !edges.contains_key(key) {
                row.rest(self.outbound.activity(key), now);
            }
            row.is_kept(now)
        });
        let about = |finding: &Finding| {
            // A backend's problem is about the backend, although the row of the Service that routes to it has it too.
            let of_cluster = finding
                .cluster
                .as_deref()
                .and_then(called_port)
                .map(|(service, _)| service);
            let mut subjects = edges.iter().filter(|(_, edge)| edge.is_subject_of(finding));
            of_cluster.or_else(|| subjects.next().map(|(key, _)| key.name.to_string()))
        };
        self.findings = findings
            .into_iter()
            .map(|finding| (about(&finding), finding))
            .collect();
        let inbound = admin.recorder.callers().into_iter().map(|caller| {
            let calls = self.readings.new_calls_from(&caller);
            ((caller.peer, caller.port), calls)
        });
        self.inbound.sample(inbound, now);
        self.readings.end_sample();
        has_news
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
        "service_overloaded" | "queue_growing" | "queue" => Pace::Overloaded,
        "hanging" | "requests_hang" | "operation_abandoned" => Pace::Hanging,
        _ => Pace::Normal,
    }
}

/// `status` names the pod's own application by its address, like any other original destination.
fn overloaded_own_port(finding: &Finding) -> Option<u16> {
    let address: SocketAddr = finding.subject().parse().ok()?;
    (finding.cause == "service_overloaded" && capture::is_local(address)).then_some(address.port())
}

/// The notices about the mesh itself are left out, because they list pods of any namespace.
fn is_about_traffic(finding: &Finding) -> bool {
    (finding.impact != Impact::Later || finding.cause == "egress_audit") && finding.subject() != "mesh"
}

fn problem(finding: &Finding, snapshot: &Snapshot) -> StatusProblem {
    let masked = |text: &str| String::from(snapshot.mask.text(text));
    StatusProblem {
        cause: finding.cause.into(),
        state: finding.impact.name().into(),
        effect: finding.effect().into(),
        title: masked(&finding.title),
        why: masked(&finding.why),
        does: masked(&finding.does),
        you: masked(&finding.you),
    }
}
