//! The keys that a policy may have.
//!
//! This is a list of what is permitted, so a new key of the proxy stays out until somebody has thought about it. Left out is
//! whatever names a file, an address or a cluster, reaches the state of the fleet, or lets one tenant fill the memory.

use bellwether_config::suggest::nearest;
use serde_json::Value;

use crate::yaml::{Keys, literal};

/// The path of each block, and its keys. `*` is any key with a text for its value.
pub(super) type Blocks = &'static [(&'static str, &'static str)];

pub(super) const ROUTE: Blocks = &[
    (
        "route",
        "timeout idle_timeout max_duration retry circuit_breaker allow cors compression request_headers response_headers \
         grpc_web max_body_size rate_limit hedge fallback fault operation consistency ack priority max_in_flight \
         failure_when on_leader_change buffer cache rules",
    ),
    ("route.rules", "match allow"),
    (
        "route.rules.match",
        "method path path_prefix path_regex headers query grpc",
    ),
    ("route.rules.match.headers", "*"),
    ("route.rules.match.headers.*", VALUE_MATCH),
    ("route.rules.match.query", "*"),
    ("route.rules.match.query.*", VALUE_MATCH),
    ("route.rules.match.grpc", "service method"),
    ("route.rules.allow", "peers"),
    ("route.buffer", "requests responses"),
    (
        "route.cache",
        "ttl stale_if_error stale_while_revalidate max_response_size",
    ),
    (
        "route.retry",
        "num_retries retry_on methods idempotency_key_header per_try_timeout backoff retry_after_max",
    ),
    ("route.retry.backoff", "base min max"),
    (
        "route.circuit_breaker",
        "mode scope outage failure_rate slow_call_rate slow_call_duration consecutive_failures window min_requests \
         open_duration max_open_duration half_open_requests half_open_max_in_flight ramp",
    ),
    ("route.allow", "client_ip peers users_secret forward_auth jwt"),
    ("route.allow.forward_auth", "service port path copy host sign_in"),
    (
        "route.allow.jwt",
        "jwks jwks_config_map issuer audience audience_optional require headers types",
    ),
    ("route.allow.jwt.require", "*"),
    ("route.allow.jwt.require.*", "any_of all_of"),
    ("route.allow.jwt.headers", "*"),
    (
        "route.cors",
        "origins methods headers expose credentials insecure_any_origin max_age",
    ),
    ("route.compression", "types min_size"),
    ("route.request_headers", "set add remove"),
    ("route.request_headers.set", "*"),
    ("route.request_headers.add", "*"),
    ("route.response_headers", "set add remove"),
    ("route.response_headers.set", "*"),
    ("route.response_headers.add", "*"),
    ("route.rate_limit", "rate burst key mode status"),
    ("route.hedge", "delay max_extra budget methods"),
    ("route.fallback", "when service port direct_response"),
    (
        "route.fallback.direct_response",
        "status body headers grpc_status",
    ),
    ("route.fallback.direct_response.headers", "*"),
    ("route.fault", "delay abort require_header"),
    ("route.fault.delay", "duration percent"),
    ("route.fault.abort", "status percent"),
    (
        "route.operation",
        "kind grpc graphql jsonrpc json sql_http client_may_weaken",
    ),
    ("route.operation.grpc", "read_methods idempotent_methods"),
    ("route.operation.graphql", "persisted_reads"),
    ("route.operation.jsonrpc", "read_methods"),
    ("route.operation.json", "path equals"),
    (
        "route.consistency",
        "policy mode read_from max_staleness session token pin_to_leader wait_for_replica on_stale on_lost",
    ),
    (
        "route.consistency.token",
        "response_header response_json request_header store",
    ),
    ("route.ack", "copies within on_timeout"),
    ("route.failure_when", "status grpc_status slower_than"),
];

const VALUE_MATCH: &str = "exact prefix suffix contains regex present";
const CONDITION: &str = "status json equals in equals_json equals_self is_unset header";

pub(super) const CLUSTER: Blocks = &[
    (
        "cluster",
        "load_balancing sticky protocol proxy_protocol health_check outlier_detection panic slow_start connect_timeout \
         connection_pool limits adaptive_concurrency overload_protection tenant retry_budget leader",
    ),
    (
        "cluster.load_balancing",
        "policy hash_on hash_balance_factor zone_aware prefer",
    ),
    ("cluster.sticky", "cookie ttl"),
    (
        "cluster.health_check",
        "path grpc_service tcp port method headers expect_status interval timeout healthy_threshold unhealthy_threshold",
    ),
    ("cluster.health_check.headers", "*"),
    (
        "cluster.outlier_detection",
        "mode consecutive_gateway_errors consecutive_local_errors consecutive_5xx failure_rate latency_factor \
         min_requests window base_ejection_time max_ejection_time max_ejection_percent rehearsals",
    ),
    ("cluster.panic", "threshold to"),
    (
        "cluster.connection_pool",
        "max_connections_per_endpoint max_idle_per_endpoint idle_timeout max_requests_per_connection tcp_keepalive",
    ),
    (
        "cluster.limits",
        "max_in_flight max_in_flight_per_endpoint max_queue queue_timeout",
    ),
    ("cluster.adaptive_concurrency", "mode min max"),
    ("cluster.retry_budget", "percent min_per_second window"),
    (
        "cluster.leader",
        "preset http grpc kubernetes_lease durability strong_read position_is_confirmed assume_leader_linearizable \
         from_responses interval timeout max_age on_conflict hold max_fallback_reads old_leader_requests epoch_header \
         user password_secret dbname database_port sentinel",
    ),
    ("cluster.leader.password_secret", "name key"),
    (
        "cluster.leader.sentinel",
        "name service port user password_secret",
    ),
    ("cluster.leader.sentinel.password_secret", "name key"),
    (
        "cluster.leader.http",
        "port path method body headers leader_when replica_when reserved_when idle_when fresh_when settled_when \
         alone_when epoch cluster_id position timeline lag_ms last_contact",
    ),
    ("cluster.leader.http.headers", "*"),
    (
        "cluster.leader.grpc",
        "port health method request leader_when replica_when reserved_when idle_when fresh_when settled_when epoch \
         cluster_id position timeline lag_ms",
    ),
    ("cluster.leader.kubernetes_lease", "name"),
    ("cluster.leader.strong_read", "query headers"),
    ("cluster.leader.strong_read.query", "*"),
    ("cluster.leader.strong_read.headers", "*"),
    (
        "cluster.leader.from_responses",
        "redirect redirect_status header not_leader_status grpc_status grpc_contains body_contains error_contains \
         behind_status fly_replay",
    ),
    (
        "cluster.leader.hold",
        "max_wait max_requests max_failover min_between",
    ),
];

pub(super) const POSTGRES: Blocks = &[
    ("postgres", "consistency users_secret idle_timeout"),
    (
        "postgres.consistency",
        "policy max_staleness wait_for_replica on_lost",
    ),
];

/// Blocks for which a bare text would be read as the name of a file.
const NO_SHORT_FORM: [&str; 1] = ["route.operation.grpc"];
/// Texts that the proxy reads as templates.
const TEMPLATES: [&str; 6] = [
    "route.request_headers.set.*",
    "route.request_headers.add.*",
    "route.response_headers.set.*",
    "route.response_headers.add.*",
    "route.fallback.direct_response.headers.*",
    "route.fallback.direct_response.body",
];

/// The keys of the outermost block.
pub(super) fn outer_keys(blocks: Blocks) -> impl Iterator<Item = &'static str> {
    blocks.iter().take(1).flat_map(|(_, keys)| keys.split(' '))
}

/// A copy of `written` without templates, unless it has a key that is not permitted.
pub(super) fn copy(written: &Keys, blocks: Blocks) -> Result<Keys, String> {
    let mut copy = written.clone();
    block(&mut copy, blocks[0].0, blocks)?;
    Ok(copy)
}

fn block(keys: &mut Keys, path: &str, blocks: Blocks) -> Result<(), String> {
    let is_condition = path.starts_with("cluster.leader.") && path.ends_with("_when");
    let listed = blocks
        .iter()
        .find(|(known, _)| *known == path)
        .map(|(_, keys)| *keys);
    let Some(permitted) = listed.or(is_condition.then_some(CONDITION)) else {
        return Err(format!("`{path}` cannot have keys"));
    };
    for (key, inner) in keys {
        if permitted != "*" && !permitted.split(' ').any(|known| known == key) {
            let known = permitted.replace(' ', ", ");
            return Err(format!(
                "`{path}.{key}` is not permitted in a policy{}; there are {known}",
                advice(path, key, permitted)
            ));
        }
        let key = if permitted == "*" { permitted } else { key.as_str() };
        value(inner, &format!("{path}.{key}"), blocks)?;
    }
    Ok(())
}

fn advice(path: &str, key: &str, permitted: &str) -> String {
    let is_outer = |blocks: Blocks| blocks[0].0 == path;
    let home = [ROUTE, CLUSTER]
        .into_iter()
        .find(|blocks| outer_keys(blocks).any(|known| known == key));
    match (home, nearest(key, permitted.split(' '))) {
        (Some(home), _) if is_outer(ROUTE) || is_outer(CLUSTER) => format!(" (move it to `{}`)", home[0].0),
        (_, Some(meant)) => format!(" (did you mean `{meant}`?)"),
        (_, None) => String::new(),
    }
}

fn value(written: &mut Value, path: &str, blocks: Blocks) -> Result<(), String> {
    match written {
        Value::Object(keys) => block(keys, path, blocks),
        Value::Array(items) => items.iter_mut().try_for_each(|item| value(item, path, blocks)),
        Value::Null => Err(format!("`{path}` has no value")),
        _ if NO_SHORT_FORM.contains(&path) => Err(format!("`{path}` must be a block")),
        Value::String(text) if TEMPLATES.contains(&path) => {
            *text = literal(text);
            Ok(())
        }
        _ => Ok(()),
    }
}
