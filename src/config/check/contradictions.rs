//! W0520: settings of resilience that cannot both hold. The warning says which one wins.

use std::collections::BTreeSet;

use bellwether_core::outlier::Cap;

use crate::cluster::{Cluster, OutlierDetection};
use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::effective::Effective;
use crate::policy::{CircuitBreaker, OperationKind, Retry};
use crate::units::RetryCause;

pub(super) fn check(effective: &Effective, out: &mut Diagnostics) {
    let mut found = Found::default();
    let mut unrepeated = BTreeSet::new();
    for policy in &effective.policies {
        if let Some(written) = &policy.retry.value {
            retry(written, &mut found);
            if policy.operation.kind.value != OperationKind::Read {
                grpc_retries(written, &mut unrepeated);
            }
        }
        if let Some(written) = &policy.circuit_breaker.value {
            breaker(written, &mut found);
        }
    }
    for (_, cluster) in &effective.clusters {
        if let Some(written) = &cluster.outlier_detection.value {
            ejection(written, cluster, &mut found);
        }
        heartbeat(cluster, &mut found);
        limits(cluster, &mut found);
        weights(cluster, &mut found);
    }
    for at in unrepeated {
        out.push(
            Diagnostic::warning("W0520", "`retry_on` has a gRPC status, but gRPC calls are POSTs")
                .at(
                    at,
                    "`methods` takes precedence, so a call that has reached an endpoint is not retried",
                )
                .help(crate::advice!("if the calls may be executed twice, write " Set("methods: [POST]"))),
        );
    }
    for (at, message, effect) in found.0 {
        out.push(
            Diagnostic::warning("W0520", message)
                .at(at, effect)
                .help(crate::advice!("change this value, or remove " RemoveMarked("it"))),
        );
    }
}

/// A set, because many routes can inherit one line.
#[derive(Default)]
struct Found(BTreeSet<(Span, &'static str, &'static str)>);

impl Found {
    /// Reports one of the two settings, if it is written.
    fn add(&mut self, at: Span, message: &'static str, effect: &'static str) {
        if at.is_written() {
            self.0.insert((at, message, effect));
        }
    }
}

fn retry(retry: &Retry, found: &mut Found) {
    if retry.backoff.base.value > retry.backoff.max.value {
        found.add(
            retry.backoff.base.span,
            "`backoff.base` is longer than `backoff.max`",
            "`max` takes precedence",
        );
    }
    if retry.num_retries.value == 0 {
        found.add(
            retry.retry_on.span,
            "`retry_on` has no effect with `num_retries: 0`",
            "`num_retries` takes precedence, so nothing is retried",
        );
    }
}

fn grpc_retries(retry: &Retry, found: &mut BTreeSet<Span>) {
    let has_status = retry
        .retry_on
        .iter()
        .any(|cause| matches!(cause.value, RetryCause::Grpc(_)));
    if has_status && !retry.methods.is_written() && retry.idempotency_key_header.value.is_none() {
        found.insert(retry.retry_on.span);
    }
}

fn breaker(breaker: &CircuitBreaker, found: &mut Found) {
    if breaker.open_duration.value > breaker.max_open_duration.value {
        found.add(
            breaker.open_duration.span,
            "`open_duration` is longer than `max_open_duration`",
            "`max_open_duration` takes precedence",
        );
    }
    if breaker.half_open_max_in_flight.value > breaker.half_open_requests.value {
        found.add(
            breaker.half_open_max_in_flight.span,
            "`half_open_max_in_flight` is above `half_open_requests`",
            "`half_open_requests` takes precedence",
        );
    }
}

fn ejection(outlier: &OutlierDetection, cluster: &Cluster, found: &mut Found) {
    if outlier.base_ejection_time.is_written()
        && outlier.base_ejection_time.value > outlier.max_ejection_time.value
    {
        found.add(
            outlier.max_ejection_time.span,
            "`max_ejection_time` is shorter than `base_ejection_time`",
            "`base_ejection_time` takes precedence",
        );
    }
    for narrower in [
        &outlier.consecutive_gateway_errors,
        &outlier.consecutive_local_errors,
    ] {
        if outlier.consecutive_5xx.is_some() && narrower.value > outlier.consecutive_5xx.value {
            found.add(
                narrower.span,
                "this count is above `consecutive_5xx`",
                "`consecutive_5xx` is reached first, because it counts these failures too",
            );
        }
    }
    let share = outlier.max_ejection_percent.fraction();
    let size = cluster.endpoints.as_ref().map_or(0, |list| list.len());
    if size > 1 && share > 0.0 && Cap::exact(size, share).size() == 0 {
        found.add(
            outlier.max_ejection_percent.span,
            "`max_ejection_percent` amounts to less than one of the listed endpoints",
            "no endpoint can be ejected",
        );
    }
}

fn heartbeat(cluster: &Cluster, found: &mut Found) {
    let Some(Some(heartbeat)) = cluster.heartbeat.as_deref() else {
        return;
    };
    let Some(timeout) = heartbeat.timeout.value else {
        return;
    };
    for at in [heartbeat.phi_threshold.span, heartbeat.acceptable_pause.span] {
        found.add(
            at,
            "`heartbeat` has both `timeout` and a setting of the phi failure detector",
            "`timeout` takes precedence",
        );
    }
    if timeout <= heartbeat.interval.value {
        found.add(
            heartbeat.timeout.span,
            "the timeout of `heartbeat` is not longer than its interval",
            "healthy endpoints can time out and be removed from rotation between two heartbeats",
        );
    }
}

fn weights(cluster: &Cluster, found: &mut Found) {
    let policy = &cluster.load_balancing.policy;
    if policy.value.avoids_failures() && cluster.has_different_weights() {
        found.add(
            policy.span,
            "weights do not give exact traffic shares with `peak_ewma` or `least_loaded`",
            "a faster endpoint can get up to twice its share; round_robin follows the weights exactly",
        );
    }
}

fn limits(cluster: &Cluster, found: &mut Found) {
    let limits = &cluster.limits;
    if limits.max_queue.value == 0 {
        found.add(
            limits.queue_timeout.span,
            "`queue_timeout` has no effect with `max_queue: 0`",
            "`max_queue` takes precedence, so no request is queued",
        );
    }
    if limits.max_in_flight.is_some() && limits.max_in_flight_per_endpoint.value > limits.max_in_flight.value
    {
        found.add(
            limits.max_in_flight_per_endpoint.span,
            "`max_in_flight_per_endpoint` is above `max_in_flight`",
            "`max_in_flight` takes precedence",
        );
    }
}
