//! Suggestions for mistyped words: the nearest word, the word for a key of another proxy, the block to which a key belongs.

use std::collections::BTreeSet;

use super::diagnostic::{Diagnostic, Span};
use super::jobs::{self, JobValue, KnownJob};
use super::table::{FieldType, Table};
use super::yaml::Key;
use crate::Cause;
use crate::{Advice, Suggestion, advice};

/// The nearest of some words, if it is similar enough.
pub fn nearest<'w>(word: &str, words: impl IntoIterator<Item = &'w str>) -> Option<&'w str> {
    let len = word.chars().count();
    // A long text is not a typing error, and the time for the distance is quadratic.
    if len > 64 {
        return None;
    }
    let limit = if len <= 3 { 1 } else { (len / 3).max(2) };
    let lower = word.to_lowercase().replace('-', "_");
    let mut best: Option<(usize, &str)> = None;
    for candidate in words {
        let distance = strsim::damerau_levenshtein(&lower, candidate);
        // Two short words can have a small distance without a letter in common.
        if distance <= limit
            && distance < candidate.chars().count()
            && best.is_none_or(|(least, _)| distance < least)
        {
            best = Some((distance, candidate));
        }
    }
    best.map(|(_, word)| word)
}

/// Reports a word that is not in a closed list.
pub fn unknown_word(word: &str, span: Span, noun: &str, plural: &str, words: &[&str]) -> Diagnostic {
    let known = FOREIGN_VALUES
        .iter()
        .find(|(theirs, ours)| *theirs == word && words.contains(ours));
    let label = match known
        .map(|(_, ours)| *ours)
        .or_else(|| nearest(word, words.iter().copied()))
    {
        Some(near) => Advice::did_you_mean(Some(near)),
        None => match words {
            [only] => advice!("write " Replace("{only}")).or_say(""),
            _ => Advice::default(),
        },
    };
    let code = if noun == "leader preset" { "E0404" } else { "E0305" };
    Diagnostic::error(code, format!("`{word}` is not {}", super::table::article(noun)))
        .at(span, label)
        .note(format!("{plural}: {}", words.join(", ")))
}

/// Reports a key that is not in the table.
pub(crate) fn unknown_field(key: &Key, table: &Table, path: &str) -> Diagnostic {
    let name = &*key.name;
    let place = if path.is_empty() {
        "the configuration".to_owned()
    } else {
        format!("`{path}`")
    };
    let unknown = |code| Diagnostic::error(code, format!("unknown field `{name}` in {place}"));
    let has = |word: &str| table.rows.iter().any(|row| row.key == word);

    if (table.name, name) == ("endpoint", "backup") {
        return unknown("E0201")
            .at(key.span, "a backup server is an endpoint with `priority: 1`")
            .because(Cause::Unknown);
    }
    let job = jobs::find(name, table.name);
    if let Some(job) = job.filter(|job| job.home == table.name) {
        return known_job(unknown("E0207"), key, job);
    }
    if let Some(why) = jobs::needless(name) {
        return unknown("E0207")
            .at(key.span, format!("not needed: {why}"))
            .because(Cause::Needless);
    }
    // An exact match in the list of other proxies is better than a similar word.
    if let Some(word) = FOREIGN
        .iter()
        .find(|word| word.theirs == name && has(word.ours.split(['.', ' ']).next().unwrap_or("")))
    {
        let verb = if word.whose.contains(" and ")
            || word.whose.ends_with('s') && word.whose != "nginx" && word.whose != "Kubernetes"
        {
            "call"
        } else {
            "calls"
        };
        let whose = if word.whose.is_empty() {
            "others call".to_owned()
        } else {
            format!("{} {verb}", word.whose)
        };
        return unknown("E0207")
            .at(key.span, format!("{whose} it that; here it is `{}`", word.ours))
            .because(Cause::OtherName(word.ours));
    }
    let children = blocks_with(name, table);
    if let Some(job) = job.filter(|_| children.is_empty() || table.name == "root") {
        return known_job(unknown("E0207"), key, job);
    }
    // The exact name of an inner key is more likely than two wrong letters.
    let near = nearest(name, table.rows.iter().map(|row| row.key));
    if let Some(near) =
        near.filter(|near| children.is_empty() || strsim::damerau_levenshtein(name, near) <= 1)
    {
        return unknown("E0201").at(key.span, Advice::did_you_mean(Some(near)));
    }
    if !children.is_empty() {
        let blocks = or_list(&children);
        let homes = tables_with(name);
        let label = match (&*children, homes.len()) {
            ([block], ..=1) => advice!("move it under {blocks}")
                .with([Suggestion::MoveUnder((*block).to_owned())])
                .or_say(format!("it is a key of {blocks}")),
            // The key means something else in each of its blocks, and the nearest of them need not be the intended one.
            _ if table.name != "route" && homes.iter().any(|home| matches!(*home, "route" | "policy")) => {
                format!("for requests, set it on the route; it has another meaning under {blocks}").into()
            }
            _ => format!("it is a key of {blocks}").into(),
        };
        let misplaced =
            Diagnostic::error("E0209", format!("`{name}` does not belong in {place}")).at(key.span, label);
        return match (table.name, name) {
            ("route", "headers") => misplaced.note(
                "`request_headers: { set: { x-env: production } }` and `response_headers` change headers",
            ),
            _ => misplaced,
        };
    }
    if let Some(word) = FOREIGN.iter().find(|word| word.theirs == name) {
        return unknown("E0207")
            .at(key.span, format!("here it is `{}`, in another block", word.ours))
            .because(Cause::OtherName(word.ours));
    }
    let fields: Vec<&str> = table.rows.iter().map(|row| row.key).collect();
    let note = match fields.len() {
        ..=8 => format!("fields: {}", fields.join(", ")),
        count => format!(
            "docs/configuration.md lists the {count} fields of `{}`",
            table.name
        ),
    };
    let elsewhere = tables_with(name);
    if !elsewhere.is_empty() {
        return Diagnostic::error("E0209", format!("`{name}` does not belong in {place}"))
            .at(key.span, format!("it belongs to {}", or_list(&elsewhere)))
            .note(note);
    }
    unknown("E0201")
        .at(key.span, "no such field")
        .note(note)
        .because(Cause::Unknown)
}

/// Answers the key of another proxy with the YAML that does its job.
fn known_job(unknown: Diagnostic, key: &Key, job: &KnownJob) -> Diagnostic {
    let label = match job.value {
        JobValue::NotBuilt(why) => why.to_owned(),
        JobValue::Layout => "here a file has `listeners`, `routes` and `clusters`".to_owned(),
        JobValue::Deny => "here `allow` lists the clients that pass, and all others get 403".to_owned(),
        _ => format!("here `{}` does that", job.example.split(':').next().unwrap_or("")),
    };
    let place = match job.home {
        "root" => "at the top of the file".to_owned(),
        home => format!("in a {home}"),
    };
    let mut answer = unknown
        .at(key.span, label)
        .help(format!("{place}: `{}`", job.example));
    let of_layout = (job.value == JobValue::Layout)
        .then_some("docs/migrating.md shows how to write them, and lists what behaves differently");
    answer.note = of_layout
        .or_else(|| jobs::difference(&key.name))
        .map(str::to_owned);
    answer
}

/// Our name for a key that another proxy only names differently.
pub(crate) fn other_name(theirs: &str) -> Option<&'static str> {
    FOREIGN
        .iter()
        .find(|word| word.theirs == theirs)
        .map(|word| word.ours)
}

/// True if a written key is one of ours, a misspelling of it, or what another proxy has in its place.
#[must_use]
pub(crate) fn stands_for(written: &str, ours: &str) -> bool {
    nearest(written, [ours]).is_some()
        || FOREIGN
            .iter()
            .any(|word| word.theirs == written && word.ours == ours)
        || (written, ours) == ("cert", "certificates")
}

/// Most names in one sentence.
const LISTED: usize = 4;

fn or_list(names: &[&str]) -> String {
    let quoted: Vec<String> = names
        .iter()
        .take(LISTED)
        .map(|name| format!("`{name}`"))
        .collect();
    match quoted.as_slice() {
        [init @ .., last] if !init.is_empty() => format!("{} or {last}", init.join(", ")),
        _ => quoted.join(""),
    }
}

/// Blocks of a table that have a field with this name.
fn blocks_with(name: &str, table: &Table) -> Vec<&'static str> {
    let has = |row: &&super::table::TableRow| match object_in(&row.ty) {
        Some(block) => block().rows.iter().any(|row| row.key == name),
        None => false,
    };
    let mut blocks: Vec<&'static str> = table.rows.iter().filter(has).map(|row| row.key).collect();
    blocks.dedup();
    blocks
}

/// All tables that have a field with this name, as `table.field`.
fn tables_with(name: &str) -> Vec<&'static str> {
    let tables = super::tables();
    let found = tables
        .iter()
        .filter(|table| table.rows.iter().any(|row| row.key == name && !row.flat));
    found
        .map(|table| table.name)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Table of the block in an optional value, a list or a map.
pub fn object_in(ty: &FieldType) -> Option<fn() -> Table> {
    match ty {
        FieldType::Object(table) => Some(*table),
        FieldType::Off(inner) | FieldType::Many(inner) | FieldType::List(inner) | FieldType::Map(inner) => {
            object_in(inner)
        }
        FieldType::Either(a, b) => object_in(a).or_else(|| object_in(b)),
        FieldType::Bool
        | FieldType::Int
        | FieldType::Text { .. }
        | FieldType::Words(_)
        | FieldType::Any
        | FieldType::Json => None,
    }
}

/// Noun for an entry of a map or a list.
#[must_use]
pub(crate) fn singular(field: &str) -> &str {
    match field {
        "listeners" => "listener",
        "policies" => "policy",
        "clusters" | "weighted_clusters" => "cluster",
        "headers" | "set" | "add" => "header",
        "query" => "parameter",
        "labels" => "label",
        "peers" => "peer",
        "fields" => "field",
        other => other,
    }
}

/// Values of other proxies, and their equivalents.
const FOREIGN_VALUES: &[(&str, &str)] = &[
    ("least_conn", "least_request"),
    ("leastconn", "least_request"),
    ("ip_hash", "ring_hash"),
    ("source", "ring_hash"),
    ("wrr", "round_robin"),
    ("h2", "http2"),
    ("h2c", "http2"),
    ("grpc", "http2"),
    ("TLSv1.2", "1.2"),
    ("TLSv1.3", "1.3"),
    ("warning", "warn"),
];

/// A key of another proxy, and its equivalent here.
struct Foreign {
    theirs: &'static str,
    whose: &'static str,
    ours: &'static str,
}

const fn foreign(theirs: &'static str, whose: &'static str, ours: &'static str) -> Foreign {
    Foreign { theirs, whose, ours }
}

/// Keys of other proxies, and their equivalents.
const FOREIGN: &[Foreign] = &[
    foreign("eab", "Traefik", "external_account"),
    foreign("acme_eab", "Caddy", "external_account"),
    foreign("external_account_key", "nginx", "external_account"),
    foreign("kid", "Traefik", "key_id"),
    foreign("hmacEncoded", "Traefik", "hmac_key"),
    foreign("mac_key", "Caddy", "hmac_key"),
    foreign("dnsChallenge", "Traefik", "dns"),
    foreign("acme_dns", "Caddy", "dns"),
    foreign("exec", "Traefik", "command"),
    foreign("delayBeforeCheck", "Traefik", "delay"),
    foreign("propagation_delay", "Caddy", "delay"),
    foreign("propagation_timeout", "Caddy", "timeout"),
    foreign("nameserver", "Traefik", "server"),
    foreign("tsig_key", "Traefik", "key_name"),
    foreign("tsig_secret", "Traefik", "secret"),
    foreign("tsig_algorithm", "Traefik", "algorithm"),
    foreign("key_alg", "Caddy", "algorithm"),
    foreign("lb_policy", "Envoy and Caddy", "load_balancing"),
    foreign("lbPolicy", "Envoy Gateway", "load_balancing"),
    foreign("balance", "HAProxy", "load_balancing"),
    foreign("strategy", "Traefik", "load_balancing"),
    foreign("proxy_pass", "nginx", "cluster"),
    foreign("backend", "HAProxy", "cluster"),
    foreign("use_backend", "HAProxy", "cluster"),
    foreign("upstream", "nginx", "cluster"),
    foreign("service", "Traefik", "cluster"),
    foreign("backendRefs", "Gateway API", "cluster"),
    foreign("upstreams", "Caddy and Kong", "clusters"),
    foreign("backends", "HAProxy", "clusters"),
    foreign("services", "Traefik", "clusters"),
    foreign("upstreams", "Caddy", "endpoints"),
    foreign("servers", "Traefik", "endpoints"),
    foreign("hosts", "Envoy", "endpoints"),
    foreign("targets", "Kong", "endpoints"),
    foreign("lb_endpoints", "Envoy", "endpoints"),
    foreign("hosts", "Istio", "host"),
    foreign("hostnames", "Gateway API", "host"),
    foreign("domains", "Envoy", "host"),
    foreign("server_name", "nginx", "host"),
    foreign("prefix", "Envoy", "path_regex"),
    foreign("path_beg", "HAProxy", "path_regex"),
    foreign("PathPrefix", "Traefik", "path_regex"),
    foreign("pathPrefix", "Traefik", "path_regex"),
    foreign("path_end", "HAProxy", "path_regex"),
    foreign("safe_regex", "Envoy", "path_regex"),
    foreign("path_reg", "HAProxy", "path_regex"),
    foreign("methods", "Traefik", "method"),
    foreign("cidr", "", "client_ip"),
    foreign("source_ip", "", "client_ip"),
    foreign("health_checks", "Envoy", "health_check"),
    foreign("healthCheck", "Traefik", "health_check"),
    foreign("healthcheck", "Traefik", "health_check"),
    foreign("check_port", "HAProxy", "health_check_port"),
    foreign("inter", "HAProxy", "interval"),
    foreign("rise", "HAProxy", "healthy_threshold"),
    foreign("fall", "HAProxy", "unhealthy_threshold"),
    foreign("passes", "nginx", "healthy_threshold"),
    foreign("fails", "nginx", "unhealthy_threshold"),
    foreign("max_fails", "nginx", "outlier_detection"),
    foreign("fail_timeout", "nginx", "outlier_detection"),
    foreign("passiveHealthCheck", "Traefik", "outlier_detection"),
    foreign("outlierDetection", "Istio", "outlier_detection"),
    foreign("circuit_breakers", "Envoy", "limits"),
    foreign("circuitBreaker", "Traefik", "circuit_breaker"),
    foreign("failureRateThreshold", "Resilience4j", "failure_rate"),
    foreign("slowCallRateThreshold", "Resilience4j", "slow_call_rate"),
    foreign("slowCallDurationThreshold", "Resilience4j", "slow_call_duration"),
    foreign("minimumNumberOfCalls", "Resilience4j", "min_requests"),
    foreign("slidingWindowSize", "Resilience4j", "window"),
    foreign("waitDurationInOpenState", "Resilience4j", "open_duration"),
    foreign(
        "permittedNumberOfCallsInHalfOpenState",
        "Resilience4j",
        "half_open_requests",
    ),
    foreign("maxconn", "HAProxy", "limits.max_in_flight_per_endpoint"),
    foreign("maxconn", "HAProxy", "max_connections"),
    foreign("max_conns", "nginx", "limits.max_in_flight_per_endpoint"),
    foreign("maxqueue", "HAProxy", "limits.max_queue"),
    foreign("max_requests", "Envoy", "max_in_flight"),
    foreign("max_pending_requests", "Envoy", "max_queue"),
    foreign("inFlightReq", "Traefik", "max_in_flight"),
    foreign("connectionPool", "Istio", "connection_pool"),
    foreign("keepalive", "nginx", "connection_pool"),
    foreign("timeoutSeconds", "Kubernetes", "timeout"),
    foreign("periodSeconds", "Kubernetes", "interval"),
    foreign("successThreshold", "Kubernetes", "healthy_threshold"),
    foreign("failureThreshold", "Kubernetes", "unhealthy_threshold"),
    foreign("response_header_timeout", "Caddy", "timeout"),
    foreign("max_stream_duration", "Envoy", "max_duration"),
    foreign("retries", "Istio", "retry"),
    foreign("retry_policy", "Envoy", "retry"),
    foreign("lb_retries", "Caddy", "retry"),
    foreign("attempts", "Traefik and Istio", "num_retries"),
    foreign("max_retries", "", "num_retries"),
    foreign("perTryTimeout", "Istio", "per_try_timeout"),
    foreign("numRetries", "Envoy Gateway", "num_retries"),
    foreign("retryOn", "Istio", "retry_on"),
    foreign("middlewares", "Traefik", "policy"),
    foreign("filters", "Envoy and Gateway API", "policy"),
    foreign("plugins", "Kong", "policy"),
    foreign("rule", "Traefik", "match"),
    foreign("matches", "Gateway API", "match"),
    foreign("entryPoints", "Traefik", "listeners"),
    foreign("entrypoints", "Traefik", "listeners"),
    foreign("frontends", "HAProxy", "listeners"),
    foreign("gateways", "Istio", "listeners"),
    foreign("routers", "Traefik", "routes"),
    foreign("rules", "Gateway API", "routes"),
    foreign("listen", "nginx", "address"),
    foreign("bind", "HAProxy", "address"),
    foreign("url", "Traefik", "address"),
    foreign("port", "", "address"),
    foreign("ssl", "nginx", "tls"),
    foreign("transport_socket", "Envoy", "tls"),
    foreign("cert_file", "", "cert"),
    foreign("certFile", "Traefik", "cert"),
    foreign("certificate", "", "cert"),
    foreign("key_file", "", "key"),
    foreign("keyFile", "Traefik", "key"),
    foreign("private_key", "Envoy", "key"),
    foreign("ca_file", "", "ca"),
    foreign("caFile", "Traefik", "ca"),
    foreign("insecureSkipVerify", "Traefik", "insecure_skip_verify"),
    foreign("auth_signin", "ingress-nginx", "sign_in"),
    foreign("authSigninURL", "Traefik", "sign_in"),
    foreign("authResponseHeaders", "Traefik", "copy"),
    foreign("copy_headers", "Caddy", "copy"),
    foreign("allowed_upstream_headers", "Envoy", "copy"),
    foreign("remote_jwks", "Envoy", "jwks"),
    foreign("jwksUri", "Istio", "jwks"),
    foreign("local_jwks", "Envoy", "jwks_file"),
    foreign("auth_jwt_key_file", "nginx", "jwks_file"),
    foreign("audiences", "Envoy and Istio", "audience"),
    foreign("claim_to_headers", "Envoy", "headers"),
    foreign("outputClaimToHeaders", "Istio", "headers"),
    foreign("forwardHeaders", "Traefik", "headers"),
    foreign("auth_jwt_claim_set", "nginx", "headers"),
    foreign("auth_jwt_require", "nginx", "require"),
    foreign("claims", "", "require"),
    foreign("term", "Raft", "epoch"),
    foreign("timeline", "Patroni", "epoch"),
    foreign("generation", "", "epoch"),
    foreign("lsn", "PostgreSQL", "position"),
    foreign("revision", "etcd", "position"),
    foreign("gtid", "MySQL", "position"),
    foreign("primary", "Patroni", "leader"),
    foreign("master", "Redis", "leader"),
    foreign("respond", "Caddy", "direct_response"),
    foreign("return", "nginx", "direct_response"),
    foreign("weighted", "Traefik", "weighted_clusters"),
    foreign("split_clients", "nginx", "weighted_clusters"),
    foreign("mirroring", "Traefik", "mirror"),
    foreign("request_mirror_policies", "Envoy", "mirror"),
    foreign("request_headers_to_add", "Envoy", "request_headers.add"),
    foreign("accessLog", "Traefik", "access_log"),
    foreign("logging", "", "log"),
];
