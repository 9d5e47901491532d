//! The keys of the schema, and files that give each a value.

use std::collections::{HashSet, VecDeque};
use std::fmt;

use bellwether_config::cluster::Cluster;
use bellwether_config::listener::Listener;
use bellwether_config::policy::Policy;
use bellwether_config::route::Route;
use bellwether_config::table::{FieldType, Table, TableRow};
use serde_json::{Value, json};

use crate::compile::test_pki::Authority;

/// Value of every secret, which is put back into the output of `config show`.
pub(super) const SECRET: &str = "abcd";

/// Number of files that are tried for a key.
const MOST_FILES: usize = 12;

/// Additions to the plain file, for keys that need others beside them or a value of a special form. `null` removes a key.
const SAMPLES: &[&str] = &[
    "route: { cluster: null, weighted_clusters: { app: { weight: 1 }, other: 2 } }",
    "route: { cluster: null, weighted_clusters: { gone: { weight: 1, status: 500 }, app: 2 } }",
    "route: { cluster: null, redirect: { scheme: https }, match: { path_prefix: /a } }",
    "route: { cluster: null, redirect: { url: 'https://a.test/' } }",
    "route: { cluster: null, direct_response: {} }",
    "route: { cluster: null, files: { root: public, fallback: /index.html } }",
    "route: { match: { path_prefix: /a, headers: { x-a: {} }, grpc: null } }",
    "route: { match: { path_prefix: /a }, rewrite: { path_prefix: /b } }",
    "route: { match: { grpc: { service: a.B } } }",
    "route: { rewrite: { regex: { pattern: '/a/(.*)', substitution: /b/$1 } } }",
    "route: { conflicts: all }\ncluster: { replicate: { versions: all } }",
    "route: { mirror: { cluster: other } }",
    "route: { retry: { backoff: { base: 40ms } } }",
    "route: { circuit_breaker: { slow_call_rate: 50%, slow_call_duration: 1s } }",
    "route: { allow: { client_ip: 10.0.0.0/8, users: users } }",
    "route: { allow: { forward_auth: { cluster: other, path: /check, sign_in: 'https://a.test/in' } } }",
    "route: { allow: { jwt: { jwks: 'https://a.test/keys', issuer: a, audience: b, require: { role: { any_of: c } }, headers: { x-a: sub } } } }",
    "route: { allow: { jwt: { jwks_file: keys.json, issuer: a, audience: b } } }",
    "route: { cors: { origins: 'https://a.test' } }",
    "route: { cors: { origins: '*', credentials: true, insecure_any_origin: true } }",
    "route: { cache: { ignore: 'cookie:a' } }",
    "route: { compression: { types: text/csv } }",
    "route: { rate_limit: { rate: 5/s } }\nfleet: { redis: { url: 'redis://127.0.0.1:1' } }",
    "route: { rate_limit: { rate: 5/s } }",
    "route: { fallback: { cluster: other } }",
    "route: { fallback: { when: 5xx, direct_response: { body: a } } }",
    "route: { fault: { delay: { duration: 1s }, abort: {} } }",
    "route: { operation: { jsonrpc: { read_methods: a } } }",
    "route: { operation: { json: { path: /a, equals: b } } }",
    "route: { operation: { grpc: { read_methods: a.B/C } } }",
    "route: { operation: { grpc: { idempotent_methods: a.B/C } } }",
    "route: { operation: { grpc: { descriptor_set: descriptors } } }",
    "route: { consistency: { policy: read_your_writes, session: client_ip, token: { store: memory } }, ack: {} }\ncluster: { leader: patroni }",
    "route: { consistency: { policy: bounded_staleness, max_staleness: 2s } }\ncluster: { leader: patroni }",
    "route: { cluster: null, match: { method: POST }, transaction: { answer: a, steps: [{ name: a, cluster: app, do: { request: POST /a }, undo: DELETE /a }, { name: b, cluster: app, do: POST /b }] } }\ntransactions: { file: transactions.db }",
    "route: { cluster: null, match: { method: POST }, transaction: { steps: [{ name: a, cluster: app, do: POST /a, confirm: POST /b, undo: DELETE /a }] } }\ntransactions: { file: transactions.db }",
    "cluster: { endpoints: null, discovery: { dns: { name: 'a.test:80' } } }",
    "cluster: { endpoints: null, discovery: { dns: { name: _a._tcp.test, record: srv } } }",
    "cluster: { endpoints: null, discovery: { file: { path: text } } }",
    "cluster: { endpoints: null, discovery: { http: { url: 'https://a.test/' } } }",
    "cluster: { endpoints: null, discovery: { consul: { service: a, server: 'https://a.test' } } }",
    "cluster: { endpoints: null, discovery: { kubernetes: { service: a, namespace: b, server: 'https://a.test' } } }",
    "cluster: { load_balancing: { zone_aware: false } }\nruntime: { zone: a }",
    "cluster: { sidecars: true }\nidentity: { cert: web.crt, key: web.key, ca: ca.pem }",
    "cluster: { load_balancing: { policy: ring_hash, hash_on: client_ip } }",
    "cluster: { tls: { cert: web.crt, key: web.key } }",
    "cluster: { tls: { spiffe: 'spiffe://a/b' } }\nidentity: { cert: web.crt, key: web.key, ca: ca.pem }",
    "cluster: { health_check: { path: /a } }",
    "cluster: { health_check: { steps: [{ expect: a }] } }",
    "cluster: { health_check: { steps: [{ expect_hex: '61' }] } }",
    "cluster: { leader: patroni, load_balancing: { prefer: replica } }",
    "cluster: { health_check: /a, endpoints: [{ address: '127.0.0.1:1', health_check_port: 2 }] }",
    "cluster: { leader: { preset: postgres, user: a }, endpoints: [{ address: '127.0.0.1:1', database: '127.0.0.1:2' }] }",
    "cluster: { leader: { preset: patroni } }",
    "cluster: { leader: { preset: postgres, user: a, password: abcd } }",
    "cluster: { leader: { static: true }, endpoints: [{ address: '127.0.0.1:1', role: leader }] }",
    "cluster: { leader: { http: { path: /a, leader_when: { json: /a } }, strong_read: { query: { a: b } } } }",
    "cluster: { leader: { grpc: { health: a } } }",
    "cluster: { leader: { grpc: { method: a.B/C, request: '0a00', leader_when: { json: /1 }, epoch: /2, position: /3 } } }",
    "cluster: { leader: { preset: sentinel, sentinel: { addresses: '127.0.0.1:1', name: a, password: abcd } } }",
    "cluster: { leader: { preset: sentinel, sentinel: { cluster: other, name: a } } }",
    "cluster: { heartbeat: { source: push }, leader: { heartbeat: true } }",
    "cluster: { health_check: /a, leader: { elect: 2s, etcd_key: { endpoints: ['http://127.0.0.1:1'], key: a } } }",
    "cluster: { leader: { dns: { name: a.test } } }",
    "cluster: { leader: { kubernetes_lease: { name: a, namespace: b, server: 'https://a.test' } } }",
    "cluster: { leader: { etcd_key: { endpoints: ['https://127.0.0.1:1'], key: a, user: b, password: abcd } } }",
    "cluster: { leader: { redis_lease: { address: '127.0.0.1:1', key: a, password: abcd } } }",
    "cluster: { replicate: { late: late.db } }",
    "cluster: { replicate: { versions: latest, roster_headers: { x-a: abcd }, joining: '127.0.0.1:2' } }",
    "cluster: { replicate: { versions: latest, leaving: '127.0.0.1:2' } }",
    "cluster: { replicate: { versions: latest, etcd: { prefix: /a, user: b, password: abcd } } }",
    "route: { listeners: side }\nlistener: { tcp: { cluster: app } }",
    "route: { listeners: side }\nlistener: { tcp: { weighted_clusters: { app: 1, other: 2 } } }",
    "route: { listeners: side }\nlistener: { postgres: { cluster: app, consistency: { policy: bounded_staleness, max_staleness: 2s } } }\ncluster: { leader: { preset: postgres, user: a } }",
    "route: { listeners: side }\nlistener: { postgres: { cluster: app } }\ncluster: { leader: { preset: postgres, user: a } }",
    "route: { listeners: side }\nlistener: { postgres: { cluster: app, pool: { size: 2 } } }\ncluster: { leader: { preset: postgres, user: a } }",
    "listener: { tls: { certificates: [{ cert: web.crt, key: web.key }], client_auth: { ca: ca.pem } } }",
    "listener: { tls: { certificates: [{ cert: web.crt, key: web.key }] }, sni: [{ names: a.test, terminate: true, tcp: { cluster: app } }] }",
    "listener: { tls: { spiffe: 'spiffe://a/b' } }\nidentity: { cert: web.crt, key: web.key, ca: ca.pem }",
    "listener: { tls: { acme: { email: a@a.test, names: a.test, storage: acme, external_account: { key_id: a, hmac_key: abcd }, dns: { rfc2136: { server: 127.0.0.1, key_name: a, secret: abcd } } } } }",
    "listener: { tls: { acme: { email: a@a.test, names: a.test, storage: acme, dns: { command: /bin/sh } } } }",
    "listener: { trusted_proxies: 10.0.0.0/8, bellwether_proxies: 10.0.0.0/8, client_ip_header: x-a, proxy_protocol: required }",
    // Last, because of equals the first is taken, and a Service inherits less.
    "cluster: { endpoints: null, service: { name: 'a.b:80' }, discovery: { kubernetes: { service: a, namespace: b } } }\n\
     route: { listeners: web, match: { service: a.b } }\nlistener: { direction: outbound, original_destination: true }\n\
     identity: { cert: web.crt, key: web.key, ca: ca.pem }\nmesh: { mode: permissive, server: 'http://127.0.0.1:1', namespace: b }",
    "cluster: { endpoints: null, service: { name: 'a.b:80', postgres: app }, discovery: { kubernetes: { service: a, namespace: b } }, leader: { preset: postgres, user: a } }\n\
     route: { cluster: other }\nlistener: { direction: outbound, original_destination: true }\n\
     identity: { cert: web.crt, key: web.key, ca: ca.pem }\nmesh: { mode: permissive, server: 'http://127.0.0.1:1', namespace: b }",
];

pub(super) fn write_files(authority: &mut Authority) {
    let issued = authority.issue("issued", &["web.test"]);
    let folder = authority.folder();
    for (from, to) in [
        (&*issued.cert, "web.crt"),
        (&*issued.key, "web.key"),
        (authority.ca(), "ca.pem"),
    ] {
        std::fs::write(folder.join(to), std::fs::read(from).unwrap()).unwrap();
    }
    std::fs::copy(authority.revoke("revoked", &[]), folder.join("crl.pem")).unwrap();
    // The service `a.B`, whose method `C` has no side effects.
    std::fs::write(
        folder.join("descriptors"),
        b"\x0a\x12\x12\x01a\x32\x0d\x0a\x01B\x12\x08\x0a\x01C\x22\x03\x90\x02\x01",
    )
    .unwrap();
    for (name, text) in [
        ("text", "[]"),
        (
            "users",
            "a:$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W\n",
        ),
        (
            "keys.json",
            r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#,
        ),
    ] {
        std::fs::write(folder.join(name), text).unwrap();
    }
}

pub(super) fn parse(text: &str) -> Value {
    bellwether_config::yaml::values("sample", text).unwrap()
}

pub(super) fn plain_file() -> Value {
    parse(
        "listeners: { web: { address: ':8080' }, side: ':8081' }\nroutes: [{ name: r, listeners: web, cluster: app }]\n\
         clusters: { app: { endpoints: [{ address: '127.0.0.1:1' }, '127.0.0.1:2'] }, other: { endpoints: ['127.0.0.1:3'], leader: off, replicate: off } }",
    )
}

fn add(to: &mut Value, more: Value) {
    match (to, more) {
        (Value::Object(to), Value::Object(more)) => {
            for (key, value) in more {
                match value {
                    Value::Null => drop(to.shift_remove(&key)),
                    value => add(to.entry(key).or_insert(Value::Null), value),
                }
            }
        }
        (to, more) => *to = more,
    }
}

static FILES: std::sync::LazyLock<Vec<Value>> = std::sync::LazyLock::new(|| {
    let file = |sample: &&str| {
        let (mut file, mut sample) = (plain_file(), parse(sample));
        for noun in [Noun::Route, Noun::Cluster, Noun::Listener] {
            if let Some(more) = sample.as_object_mut().unwrap().shift_remove(noun.name()) {
                add(noun.in_file(&mut file), more);
            }
        }
        add(&mut file, sample);
        file
    };
    std::iter::once(plain_file())
        .chain(SAMPLES.iter().map(file))
        .collect()
});

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Noun {
    Route,
    Cluster,
    Listener,
}

impl Noun {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Route => "route",
            Self::Cluster => "cluster",
            Self::Listener => "listener",
        }
    }

    const fn pointer(self) -> &'static str {
        match self {
            Self::Route => "/routes/0",
            Self::Cluster => "/clusters/app",
            Self::Listener => "/listeners/web",
        }
    }

    fn in_file(self, file: &mut Value) -> &mut Value {
        file.pointer_mut(self.pointer()).unwrap()
    }
}

/// A key, with the rows that lead to it from its noun.
pub(super) struct Key {
    pub(super) noun: Noun,
    rows: Vec<TableRow>,
}

/// Each row of each table once, by the shortest path to it. A block counts as a key where its table has been seen before.
pub(super) fn all() -> Vec<Key> {
    let nouns = [
        (Noun::Cluster, Cluster::table()),
        (Noun::Route, Route::table()),
        (Noun::Listener, Listener::table()),
    ];
    let mut blocks = VecDeque::from(nouns.map(|(noun, table)| (noun, table, Vec::new())));
    let (mut seen, mut keys) = (HashSet::new(), Vec::new());
    while let Some((noun, table, above)) = blocks.pop_front() {
        // What routes can inherit comes first, because more ways lead to it.
        let (inherited, own): (Vec<_>, Vec<_>) = table.rows.iter().partition(|row| row.flat);
        for row in inherited.into_iter().chain(own) {
            let rows = [&above[..], std::slice::from_ref(row)].concat();
            match block_in(&row.ty).filter(|block| seen.insert(block.name)) {
                Some(block) => blocks.push_back((noun, block, rows)),
                None => keys.push(Key { noun, rows }),
            }
        }
    }
    // The first two only name things, and the others need a pod.
    keys.retain(|key| {
        ![
            "route.name",
            "route.policy",
            "route.workloads",
            "cluster.service.node_local",
        ]
        .contains(&&*key.to_string())
    });
    keys
}

fn block_in(ty: &FieldType) -> Option<Table> {
    match ty.inner() {
        FieldType::Object(table) => Some(table()),
        FieldType::List(inner) | FieldType::Map(inner) => block_in(inner),
        FieldType::Either(one, other) => block_in(one).or_else(|| block_in(other)),
        _ => None,
    }
}

/// The first block within a value of this type, which is added if there is none.
fn enter<'a>(value: &'a mut Value, ty: &FieldType) -> &'a mut Value {
    match ty.inner() {
        FieldType::List(inner) => {
            if value.is_null() {
                *value = json!([null]);
            }
            enter(&mut value[0], inner)
        }
        FieldType::Map(inner) => {
            let first = value.as_object().and_then(|map| map.keys().next().cloned());
            enter(&mut value[first.unwrap_or_else(|| "x-a".to_owned())], inner)
        }
        _ => {
            if !value.is_object() {
                *value = json!({});
            }
            value
        }
    }
}

/// Values that may suit a type.
fn values(ty: &FieldType, range: Option<(u32, u32)>) -> Vec<Value> {
    let each = |inner, wrap: fn(Value) -> Value| values(inner, range).into_iter().map(wrap).collect();
    match ty {
        FieldType::Bool => vec![json!(true), json!(false)],
        FieldType::Int => [7, 2, 404, 301]
            .into_iter()
            .chain(range.map(|(low, _)| low))
            .map(Value::from)
            .collect(),
        FieldType::Words(words) => words.iter().map(|word| json!(word)).collect(),
        FieldType::Text { noun, example, .. } => {
            let more: &[&str] = match *noun {
                "file" => &["text", "ca.pem", "crl.pem"],
                "text" => &[SECRET, "other", "/a", "a.test", "spiffe://a/b", "side"],
                "duration" => &["20m", "100ms"],
                "size" => &["3KiB", "128KiB"],
                "percentage" => &["30%"],
                "URL" => &["https://b.test/"],
                "method" => &["HEAD", "POST"],
                _ => &[],
            };
            more.iter().chain([example]).map(|text| json!(text)).collect()
        }
        FieldType::Any | FieldType::Json => vec![json!("a")],
        FieldType::Off(inner) => [values(inner, range), vec![json!("off")]].concat(),
        FieldType::Either(one, other) => [values(other, range), values(one, range)].concat(),
        FieldType::Many(inner) => values(inner, range),
        FieldType::List(inner) => each(inner, |item| json!([item])),
        FieldType::Map(inner) => each(inner, |item| json!({ "x-a": item })),
        FieldType::Object(table) => {
            let rows = table().rows;
            let of_rows = rows.iter().filter(|row| block_in(&row.ty).is_none());
            let of_rows = of_rows.flat_map(|row| {
                values(&row.ty, row.range)
                    .into_iter()
                    .map(|value| json!({ row.key: value }))
            });
            of_rows.collect()
        }
    }
}

impl Key {
    fn row(&self) -> &TableRow {
        self.rows.last().unwrap()
    }

    /// The key of the noun that is this one, or has it in its block.
    pub(super) fn top(&self) -> &'static str {
        self.rows[0].key
    }

    pub(super) fn top_in<'a>(&self, file: &'a mut Value) -> &'a mut Value {
        &mut self.noun.in_file(file)[self.top()]
    }

    pub(super) fn take_top(&self, file: &mut Value) -> Value {
        self.noun
            .in_file(file)
            .as_object_mut()
            .unwrap()
            .shift_remove(self.top())
            .unwrap()
    }

    /// True if `defaults` can have it.
    pub(super) fn is_inherited(&self) -> bool {
        match self.noun {
            Noun::Route => Policy::table().rows.iter().any(|row| row.key == self.top()),
            Noun::Cluster => !["endpoints", "discovery", "service"].contains(&self.top()),
            Noun::Listener => false,
        }
    }

    /// The block that has the key, which is added if there is none.
    fn block_in_file<'a>(&self, file: &'a mut Value) -> &'a mut serde_json::Map<String, Value> {
        let above = self.rows[..self.rows.len() - 1].iter();
        let block = above.fold(self.noun.in_file(file), |block, row| {
            enter(&mut block[row.key], &row.ty)
        });
        block.as_object_mut().unwrap()
    }

    /// Number of the keys that lead to this one, itself included, that a file has.
    fn depth_in(&self, file: &Value) -> usize {
        let mut block = file.pointer(self.noun.pointer());
        let found = self.rows.iter().take_while(|row| {
            block = block
                .and_then(|block| block.get(row.key))
                .map(|value| match (row.ty.inner(), value) {
                    (FieldType::List(_), _) => &value[0],
                    (FieldType::Map(_), Value::Object(map)) => map.values().next().unwrap_or(value),
                    _ => value,
                });
            block.is_some()
        });
        found.count()
    }

    /// Pairs of files without the key and with it, those first that have most of what leads to it.
    pub(super) fn files(&self) -> impl Iterator<Item = (Value, Value)> {
        let mut files = Vec::from_iter(FILES.iter());
        files.sort_by_cached_key(|file| std::cmp::Reverse(self.depth_in(file)));
        let row = self.row();
        files
            .into_iter()
            .take(MOST_FILES)
            .cloned()
            .flat_map(move |mut without| {
                let own = self.block_in_file(&mut without).shift_remove(row.key);
                own.into_iter()
                    .chain(values(&row.ty, row.range))
                    .map(move |value| {
                        let mut with = without.clone();
                        self.block_in_file(&mut with).insert(row.key.to_owned(), value);
                        (without.clone(), with)
                    })
            })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.noun.name())?;
        self.rows.iter().try_for_each(|row| write!(f, ".{}", row.key))
    }
}
