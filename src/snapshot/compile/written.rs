//! Finds the keys that displace an automatic rule because they are written.

use bellwether_config::Sp;
use bellwether_config::cluster::Cluster;
use bellwether_config::policy::Policy;
use bellwether_core::written::{Key, WrittenKeys};

pub(crate) fn of_route(policy: &Policy) -> WrittenKeys {
    let mut keys = WrittenKeys::NONE
        .with(Key::FailureStatus, policy.failure_when.status.is_written())
        .with(Key::FailureGrpc, policy.failure_when.grpc_status.is_written());
    if let Some(retry) = &policy.retry.value {
        keys = keys.with(Key::Backoff, retry.backoff.base.is_written());
    }
    if let Some(breaker) = &policy.circuit_breaker.value {
        keys = keys
            .with(
                Key::BreakerRule,
                is_set(&breaker.consecutive_failures) || is_set(&breaker.failure_rate),
            )
            .with(Key::Outage, breaker.outage.is_written())
            .with(Key::OpenDuration, breaker.open_duration.is_written());
    }
    keys
}

pub(crate) fn of_cluster(cluster: &Cluster) -> WrittenKeys {
    let mut keys = WrittenKeys::NONE
        .with(Key::QueueTimeout, cluster.limits.queue_timeout.is_written())
        .with(Key::Panic, cluster.panic.is_written());
    if let Some(outlier) = &cluster.outlier_detection.value {
        // Beside `latency_factor`, `min_requests` is meant for that.
        let has_minimum = outlier.min_requests.is_written() && outlier.latency_factor.is_none();
        let has_rate = outlier.failure_rate.is_some() && (outlier.failure_rate.is_written() || has_minimum);
        keys = keys
            .with(Key::ServerErrors, is_set(&outlier.consecutive_5xx))
            .with(Key::GatewayErrors, is_set(&outlier.consecutive_gateway_errors))
            .with(Key::LocalErrors, is_set(&outlier.consecutive_local_errors))
            .with(Key::FailureRate, has_rate);
    }
    if let Some(check) = &cluster.health_check.value {
        keys = keys
            .with(Key::CheckInterval, check.interval.is_written())
            .with(Key::CheckTimeout, check.timeout.is_written());
    }
    if let Some(Some(heartbeat)) = cluster.heartbeat.as_deref() {
        keys = keys.with(
            Key::HeartbeatTimeout,
            is_set(&heartbeat.timeout) || heartbeat.acceptable_pause.is_written(),
        );
    }
    keys
}

/// True if it is written, and not `off`.
const fn is_set<T>(field: &Sp<Option<T>>) -> bool {
    field.is_written() && field.value.is_some()
}
