//! Detection of silent endpoints: one task per watched cluster, on the control runtime.
//!
//! Once per interval, the silence of all endpoints is judged (`cluster/heartbeat.rs`), and endpoints without a recent
//! sign of life are probed: by their health check, for which any response is enough, otherwise by `OPTIONS /`, because the
//! kernel accepts connections for a frozen process too. Where endpoints need not speak HTTP, a connection has to do.
//! Endpoints are probed in parallel, each by one probe at a time.
//!
//! If the process itself was suspended, no endpoint is blamed: the detector notices the delay of its own checks.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::health::HealthSettings;
use http::{Method, Uri};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use bellwether_cluster::heartbeat::HeartbeatSettings;
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::probe::{self, CheckOutcome, CheckTarget, EndpointCheck};
use bellwether_cluster::{Cluster, Endpoint, EndpointState, Protocol, drill};
use bellwether_snapshot::control::ControlContext;

/// Task that watches one cluster.
pub(super) struct Watcher {
    pub(super) cluster: Arc<str>,
    pub(super) settings: HeartbeatSettings,
    /// Settings of the cluster's health check, which are also used for probes; none without a health check.
    pub(super) question: Option<Arc<probe::CheckSettings>>,
    pub(super) control_cx: ControlContext,
    pub(super) cancel: CancellationToken,
}

impl Watcher {
    /// Watches the cluster until cancelled.
    pub(super) async fn run(self) {
        let mut ticks = tokio::time::interval(self.settings.phi.interval.max(LEAST_INTERVAL));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probes = JoinSet::new();
        let mut probed = HashSet::new();
        loop {
            tokio::select! {
                biased;
                () = self.cancel.cancelled() => return,
                Some(probe) = probes.join_next() => {
                    if let Ok((id, is_alive)) = probe {
                        probed.remove(&id);
                        if is_alive {
                            self.control_cx.about(&self.cluster, id, Cluster::is_alive);
                        }
                    }
                }
                _ = ticks.tick() => {
                    for (state, target, question) in self.look() {
                        if probed.insert(state.id) {
                            probes.spawn(ask(state, target, question, self.timeout()));
                        }
                    }
                }
            }
        }
    }

    /// Judges the silence of all endpoints, and returns those that must be probed.
    fn look(&self) -> Vec<(Arc<EndpointState>, CheckTarget, Option<EndpointCheck>)> {
        let look = |cluster: &Cluster, event_cx: EventContext<'_>| {
            cluster.judge_silence(&self.settings, event_cx);
            let by_request = || {
                self.settings
                    .probes_by_request
                    .then(|| Arc::new(any_response(cluster)))
            };
            let question = self.question.clone().or_else(by_request);
            let target = |(index, endpoint): (usize, &Endpoint)| {
                if !cluster.is_probed(index, &self.settings, event_cx.now) {
                    return None;
                }
                Some((
                    Arc::clone(&endpoint.state),
                    CheckTarget::of(cluster, endpoint),
                    question
                        .as_ref()
                        .map(|settings| EndpointCheck::of(cluster, endpoint, settings)),
                ))
            };
            cluster.endpoints.iter().enumerate().filter_map(target).collect()
        };
        self.control_cx.with(&self.cluster, look).unwrap_or_default()
    }

    /// Time limit of a probe: the longest silence that is accepted. A later response would prove nothing.
    fn timeout(&self) -> Duration {
        let phi = &self.settings.phi;
        self.control_cx
            .score()
            .stretch(phi.timeout.unwrap_or(phi.interval + phi.acceptable_pause))
    }
}

/// A check that changes nothing at the endpoint, and that every response passes.
fn any_response(cluster: &Cluster) -> probe::CheckSettings {
    let may_need_http2 = match cluster.settings.protocol {
        Protocol::Http1 => false,
        Protocol::Auto | Protocol::Http2 => true,
    };
    probe::CheckSettings {
        kind: probe::CheckKind::Http(Box::new(probe::HttpCheck {
            method: Method::OPTIONS,
            expect_status: vec![200..=599],
            ..probe::HttpCheck::new(Uri::from_static("/"))
        })),
        port: None,
        tls: cluster.tls.clone(),
        http2: may_need_http2.then(|| probe::Http2Fallback {
            tls: cluster.tls.clone(),
        }),
        pace: HealthSettings::default(),
    }
}

/// Probes an endpoint; true if it gave any sign of life.
async fn ask(
    state: Arc<EndpointState>,
    target: CheckTarget,
    question: Option<EndpointCheck>,
    timeout: Duration,
) -> (u64, bool) {
    let outcome = match &question {
        Some(question) => question.run(&state.checks_need_http2, timeout).await.outcome,
        None => drill::probing(&state.drill, probe::connect(&target, timeout)).await,
    };
    let is_alive = match outcome {
        CheckOutcome::Pass | CheckOutcome::Unexpected(_) => true,
        CheckOutcome::Refused(_) | CheckOutcome::Broken(_) | CheckOutcome::Timeout => false,
        // Nobody was asked, so the endpoint stays as it is.
        CheckOutcome::Shortage(_) => state.availability().is_available(),
    };
    (state.id, is_alive)
}

/// Shortest interval, so that no configuration can cause a busy loop.
const LEAST_INTERVAL: Duration = Duration::from_millis(10);
