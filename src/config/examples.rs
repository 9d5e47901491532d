//! The smallest example of each block, for messages about a wrong shape or a missing key. A test compiles them all.
//!
//! Most examples are made from the table: the short form, or the required keys. Only the others are listed here.

use super::table::{FieldType, MissingValue, Table, TableRow};

/// The smallest configuration.
pub(crate) const FIRST_FILE: &str = "listeners:\n  web: 127.0.0.1:8080\nroutes:\n  - cluster: app\nclusters:\n  app:\n    endpoints: [127.0.0.1:9001]\n";

/// Examples by the name of the table.
#[rustfmt::skip]
const BLOCKS: &[(&str, &str)] = &[
    ("route", "{ cluster: app }"),
    ("route.match", "{ path_prefix: /api }"),
    ("route.redirect", "{ scheme: https }"),
    ("route.direct_response", "{ status: 200, body: ok }"),
    ("route.files", "public"),
    ("route.rewrite", "{ path: /index.html }"),
    ("rewrite.regex", "{ pattern: /old/(.*), substitution: /new/$1 }"),
    ("match.grpc", "{ service: shop.v1.Cart }"),
    ("header_edits", "{ set: { x-env: production } }"),
    ("policy", "{ timeout: 30s }"),
    ("rate_limit", "{ rate: 100/s, key: client_ip }"),
    ("circuit_breaker", "{ failure_rate: 50% }"),
    ("fallback", "{ direct_response: { status: 503 } }"),
    ("allow.jwt", "{ jwks: https://login.example/keys, issuer: https://login.example, audience: shop }"),
    ("cors", "https://app.example"),
    ("tls.acme", "ops@shop.example"),
    ("acme.external_account", "{ key_id: my-key-id, hmac_key: bXktaG1hYy1rZXk }"),
    ("acme.dns", "{ rfc2136: { server: 192.0.2.53, key_name: acme-key, secret: bXktdHNpZy1rZXk= } }"),
    ("acme.dns.rfc2136", "{ server: 192.0.2.53, key_name: acme-key, secret: bXktdHNpZy1rZXk= }"),
    ("identity", "{ spiffe: unix:/run/spire/sockets/agent.sock }"),
    ("operation.grpc", "{ read_methods: shop.v1.Cart/Get }"),
    ("endpoint", "127.0.0.1:9001"),
    ("cluster.service", "orders.shop:80"),
    ("caller_rule", "{ set: orders, peers: spiffe://prod/ns/shop/sa/web }"),
    ("cluster.limits", "{ max_in_flight: 100 }"),
    ("discovery.dns", "{ name: app.internal:8080 }"),
    ("discovery.consul", "app"),
    ("health_check.step", "{ expect: OK }"),
    ("discovery.file", "{ path: endpoints.yaml }"),
    ("discovery.kubernetes", "{ service: app, port: http }"),
    ("listener.tcp", "{ cluster: app }"), ("listener.postgres", "{ cluster: app }"),
    ("listener.sni", "{ names: db.example, tcp: { cluster: app } }"),
    ("listener.tls", "{ certificates: [{ cert: tls/cert.pem, key: tls/key.pem }] }"),
    ("leader.http", "{ path: /leader }"),
    ("leader.grpc", "{ health: app.Leader }"),
    ("leader.dns", "{ name: leader.app.internal }"),
    ("leader.etcd_key", "{ endpoints: [http://127.0.0.1:2379], key: /app/leader }"),
    ("leader.sentinel", "{ addresses: [127.0.0.1:26379], name: mymaster }"),
    ("leader.redis_lease", "{ address: 127.0.0.1:6379, key: leader }"),
    ("fleet.raft", "{ peers: { a: 127.0.0.1:9701, b: 127.0.0.1:9702, c: 127.0.0.1:9703 }, tls: { ca: tls/cert.pem, cert: tls/cert.pem, key: tls/key.pem } }"),
    ("replicate", "{ late: late-writes }"),
    ("transactions", "{ file: transactions.db }"),
    ("transactions.postgres", "postgres://bellwether@127.0.0.1/bellwether"),
    ("transaction.step", "{ name: order, cluster: app, do: POST /orders }"),
    ("transaction.request", "POST /orders"),
    ("admin.auth", "{ bearer_token: \"${file:admin.token}\" }"),
    ("telemetry.metrics", "{ address: 127.0.0.1:9901 }"),
    ("telemetry.tracing", "{ otlp: http://127.0.0.1:4318 }"),
    ("test", "{ request: GET http://shop.example/api, expect: { cluster: app } }"),
    ("test.expect", "{ cluster: app }"),
];

/// The smallest value of a block.
#[must_use]
pub fn of_block(table: &Table) -> String {
    if let Some((_, example)) = BLOCKS.iter().find(|(name, _)| *name == table.name) {
        return (*example).to_owned();
    }
    if table.short_true {
        return "true".to_owned();
    }
    if let Some(row) = table.rows.iter().find(|row| Some(row.key) == table.short) {
        return of_row(row);
    }
    let mut rows: Vec<&TableRow> = table
        .rows
        .iter()
        .filter(|row| row.fallback == MissingValue::Required)
        .collect();
    if rows.is_empty() {
        rows.extend(table.rows.first());
    }
    let entries: Vec<String> = rows
        .iter()
        .map(|row| format!("{}: {}", row.key, of_row(row)))
        .collect();
    format!("{{ {} }}", entries.join(", "))
}

fn of_row(row: &TableRow) -> String {
    match row.fallback {
        MissingValue::Text(default) if !matches!(default, "off" | "{}" | "[]") => default.to_owned(),
        _ => of_key(row.key, &row.ty),
    }
}

/// A value for a key, as YAML.
#[must_use]
pub fn of_key(key: &str, ty: &FieldType) -> String {
    match (key, ty.inner()) {
        ("key", FieldType::Text { noun: "file", .. }) => "tls/key.pem".to_owned(),
        ("cluster" | "name", FieldType::Text { noun: "text", .. }) => "app".to_owned(),
        (_, FieldType::Text { example, .. }) => super::flow::scalar(example),
        _ => ty.example(),
    }
}
