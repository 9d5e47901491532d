//! `original_destination`. Passed traffic was not configured by anyone, so it gets no limits, timeouts or ejection.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::group::Operation;
use bellwether_core::retry::{PerTry, RetryOn, RetryPolicy};
use bellwether_core::shed::Priority;

use super::{CompileContext, address, policy};
use bellwether_cluster::{ClusterSettings, Protocol};
use bellwether_config::listener::{Listener, PassOrRefuse};
use bellwether_config::{Config, effective};
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_net::Address;
use bellwether_route::PathMatch;
use bellwether_snapshot::capture::{Capture, PASSED};
use bellwether_snapshot::edge::AllowedNetworks;
use bellwether_snapshot::{
    Action, Breakers, ClusterId, LeaderTerms, OnLeaderChange, Retry, RetryMethods, Route, Target, Tcp,
};

/// Capture settings of a listener; none if it has none.
pub(super) fn of_listener(
    name: &str,
    listener: &Listener,

    cx: &mut CompileContext<'_>,
) -> Option<Arc<Capture>> {
    let written = listener.original_destination.value.as_ref()?;
    let recorder = cx.registry.recorder();
    let first_cluster = cx.document.effective.clusters.len() as u32;
    let routes = [first_cluster, first_cluster + 1].map(|id| Arc::new(route(ClusterId(id), cx)));
    let tcp = || Tcp {
        cluster: ClusterId(first_cluster),
        allow: AllowedNetworks(None),
        idle_timeout: None,
        terms: LeaderTerms {
            operation: Operation::Write,
            policy: Default::default(),
            on_leader_change: OnLeaderChange::Keep,
        },
        metrics: recorder.tcp(name),
    };
    // All destinations share one series, and none is ever taken out of service.
    let endpoint_metrics = recorder.endpoint(PASSED, "any");
    endpoint_metrics.set_up(true);
    Some(Arc::new(Capture {
        http_ports: written
            .http_ports
            .iter()
            .filter_map(|port| u16::try_from(port.value).ok())
            .collect(),
        other_ports: (written.other_ports.value == PassOrRefuse::Pass).then(|| Arc::new(tcp())),
        unrouted: (written.unrouted.value == PassOrRefuse::Pass).then_some(routes),
        routes: Default::default(),
        suspects_loop: false.into(),
        own_addresses: own_addresses(&cx.document.config),
        settings: cluster_settings(),
        cluster_metrics: recorder.cluster(PASSED),
        endpoint_metrics,
        destinations: Default::default(),
    }))
}

fn own_addresses(config: &Config) -> Box<[Address]> {
    let listeners = config.listeners.iter().map(|(_, listener)| &listener.address);
    let admin = config.admin.value.iter().map(|admin| &admin.address);
    let metrics = config
        .telemetry
        .metrics
        .value
        .iter()
        .flat_map(|metrics| &metrics.address);
    listeners
        .chain(admin)
        .chain(metrics)
        .map(|own| address(own))
        .collect()
}

fn route(cluster: ClusterId, cx: &mut CompileContext<'_>) -> Route {
    Route {
        name: PASSED.into(),
        path: PathMatch::Any,
        action: Action::Forward(Target::Cluster(cluster)),
        rewrite: None,
        mirror: None,
        edge: None,
        request_headers: Default::default(),
        response_headers: Default::default(),
        timeout: None,
        timeout_grpc: None,
        idle_timeout: None,
        idle_timeout_stream: None,
        max_duration: None,
        operation: Default::default(),
        consistency: Default::default(),
        session: None,
        ack: None,
        retry: Some(Arc::new(retry())),
        hedge: None,
        failure_when: policy::failure_when(&effective::defaults(&cx.document.config, cx.out)),
        breakers: Breakers::Off,
        fallback: None,
        fault: None,
        priority: Priority::Normal,
        rate_limits: Box::default(),
        shared_limits: None,
        max_in_flight: None,
        state: Arc::default(),
        metrics: cx.registry.recorder().route(PASSED),
    }
}

/// Clients repeat an idempotent request whose connection was closed under it. They would not repeat it after a 502, so
/// the proxy does it for them.
fn retry() -> Retry {
    Retry {
        policy: RetryPolicy {
            num_retries: 1,
            on: RetryOn {
                reset: true,
                ..RetryOn::default()
            },
            per_try: PerTry::Off,
            backoff_base: Duration::ZERO,
            backoff_max: Duration::ZERO,
            retry_after_max: Duration::ZERO,
        },
        methods: RetryMethods::Idempotent,
        idempotency_key: IDEMPOTENCY_KEY,
        max_body: 64 * 1024,
    }
}

fn cluster_settings() -> ClusterSettings {
    ClusterSettings {
        protocol: Protocol::Http1,
        connect_timeout: Duration::from_secs(10),
        tcp_keepalive: Some(Duration::from_secs(60)),
        proxy_protocol: None,
        max_connections: None,
        max_idle: 128,
        idle_timeout: None,
        max_requests: None,
        max_in_flight: None,
        max_in_flight_per_endpoint: None,
        max_queue: 0,
        queue_timeout: Duration::ZERO,
        adaptive: None,
        slow_start: None,
        heeds_answers: false,
        heartbeat: None,
        outlier: None,
        rehearsals: false,
        load_bound: None,
        panic: None,
        retry_budget: None,
        zone: None,
        sticky: None,
        hash_on: Vec::new(),
    }
}
