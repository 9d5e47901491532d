//! `original_destination`. Passed traffic was not configured by anyone, so it gets no limits, timeouts or ejection.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::group::Operation;
use bellwether_core::retry::RetryOn;

use super::{CompileContext, address, policy};
use bellwether_cluster::{ClusterSettings, MeshSettings, OverloadOptions, Protocol};
use bellwether_config::listener::{Direction, Listener, PassOrRefuse};
use bellwether_config::{Config, effective};
use bellwether_core::written::WrittenKeys;
use bellwether_message::edits::HeaderEdits;
use bellwether_net::Address;
use bellwether_snapshot::capture::{Capture, PASSED};
use bellwether_snapshot::edge::AllowedNetworks;
use bellwether_snapshot::{ClusterId, LeaderTerms, OnLeaderChange, Retry, RetryMethods, Route, Target, Tcp};

/// Capture settings of a listener; none if it has none.
pub(super) fn of_listener(
    name: &str,
    listener: &Listener,

    cx: &mut CompileContext<'_>,
) -> Option<Arc<Capture>> {
    let written = listener.original_destination.value.as_ref()?;
    let mut unrouted = route(PASSED, cx);
    if listener.direction.value == Direction::Outbound {
        unrouted.metrics = cx.registry.recorder().outbound_route(PASSED);
    }
    let unrouted = Arc::new(unrouted);
    let recorder = cx.registry.recorder();
    let tcp = || Tcp {
        target: bellwether_snapshot::TcpTarget::Cluster(ClusterId::CALLED),
        allow: AllowedNetworks::Any,
        idle_timeout: None,
        terms: LeaderTerms {
            operation: Operation::Write,
            policy: Default::default(),
            on_leader_change: OnLeaderChange::Close,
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
        unrouted: (written.unrouted.value == PassOrRefuse::Pass).then_some(unrouted),
        mesh: cx.mesh.clone(),
        is_inbound: listener.direction.value == Direction::Inbound,
        suspects_loop: false.into(),
        own_addresses: own_addresses(&cx.document.config),
        settings: Arc::new(cluster_settings(cx)),
        cluster_metrics: recorder.cluster(PASSED),
        endpoint_metrics,
        destinations: Default::default(),
        states: cx.registry.destination_states(),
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

/// Route of the kubelet's probes. The kubelet would follow a redirect with a request that is no probe, and takes one without a
/// target for a success.
pub(super) fn probe_route(cx: &mut CompileContext<'_>) -> Route {
    let none = || std::iter::empty::<(&str, &str)>();
    Route {
        response_headers: HeaderEdits::compile(none(), none(), ["location"]).unwrap_or_default(),
        ..route("(probes)", cx)
    }
}

fn route(name: &str, cx: &mut CompileContext<'_>) -> Route {
    // Clients repeat an idempotent request whose connection was closed under it. They would not repeat it after a 502, so
    // the proxy does it for them.
    let closed = RetryOn {
        reset: true,
        ..RetryOn::default()
    };
    let failure_when = policy::failure_when(&effective::defaults(&cx.document.config, cx.out));
    let metrics = cx.registry.recorder().route(name);
    Route {
        retry: Some(Arc::new(Retry::once(closed, RetryMethods::Idempotent, 64 * 1024))),
        ..Route::forwarding(name, Target::Called, failure_when, metrics)
    }
}

/// Original destinations take their overload protection and their `tenant` from `defaults.cluster`, and nothing else.
fn cluster_settings(cx: &CompileContext<'_>) -> ClusterSettings {
    let defaults = cx.document.config.defaults.cluster.as_deref();
    ClusterSettings {
        protocol: Protocol::Auto,
        keeps_version: true,
        mesh: cx.mesh.as_ref().map(|mesh| MeshSettings {
            tls: Arc::clone(&mesh.tls),
            requires_sidecar: mesh.is_strict,
        }),
        connect_timeout: Duration::from_secs(10),
        waits_for_accept: false,
        is_to_sidecars: false,
        tcp_keepalive: Some(Duration::from_secs(60)),
        proxy_protocol: None,
        max_connections: None,
        max_idle: ClusterSettings::IDLE_AS_NEEDED,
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
        written: WrittenKeys::NONE,
        keepalive: None,
        is_postgres: false,
        check_steps: None,
        name_servers: None,
        delays_readiness: true,
        has_auto_connect_timeout: false,
        has_written_max_requests: false,
        overload: match defaults {
            Some(defaults) => super::cluster::overload(defaults, true),
            None => Some(OverloadOptions::new(
                bellwether_core::overload::DEFAULT_QUEUE,
                None,
            )),
        },
        tenant: super::cluster::hash_keys(defaults.and_then(|defaults| defaults.tenant.as_ref())),
        waits_out_stalls: false,
        has_explicit_max_age: false,
        lists_one_server: false,
        learns_writing_reads: false,
    }
}
