//! Tests that are generated from the tables: examples and jobs compile, and every key has an effect.

use std::collections::BTreeSet;

use bellwether_config::jobs::JOBS;
use bellwether_config::render::{self, Look};
use bellwether_config::table::{FieldType, Table, TableRow};
use bellwether_config::{Config, ConfigReader, examples, suggest, tables, yaml};
use bellwether_snapshot::compile::{self as compile, Compiled};
use serde_json::{Value, json};

/// A folder with the files that examples name.
pub(crate) struct Bench(pub(crate) tempfile::TempDir);

/// A block in a configuration that compiles.
pub(crate) struct Site {
    pub(crate) table: Table,
    pub(crate) config: Value,
    pub(crate) pointer: String,
}

fn value(text: &str) -> Value {
    yaml::values("example", text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

impl Bench {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let made = rcgen::generate_simple_self_signed(["shop.example".to_owned(), "app".to_owned()])
            .expect("a certificate");
        std::fs::create_dir(folder.path().join("tls")).expect("a folder");
        for (name, content) in [
            ("tls/cert.pem", made.cert.pem()),
            ("tls/key.pem", made.signing_key.serialize_pem()),
            ("both.pem", made.cert.pem() + &made.signing_key.serialize_pem()),
            ("endpoints.yaml", "[127.0.0.1:9001]".to_owned()),
            (
                "keys.json",
                r#"{ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": "AAAA" }] }"#.to_owned(),
            ),
            ("admin.token", "token".to_owned()),
            ("users.htpasswd", format!("ann:$2y$05${}\n", ".".repeat(53))),
        ] {
            std::fs::write(folder.path().join(name), content).expect("a file");
        }
        Self(folder)
    }

    fn compile(&self, config: &Value) -> Result<Compiled, String> {
        let path = self.0.path().join("bellwether.yaml");
        std::fs::write(&path, config.to_string()).expect("a file");
        let text = |found| render::text(&found, Look::default());
        let document = ConfigReader::new().read(&path).map_err(text)?;
        let mut found = document.diagnostics.clone();
        compile::dry_run(&document, &mut found).ok_or_else(|| text(found))
    }

    /// The configuration with a key set in a block, in place of an alternative if that is necessary.
    pub(crate) fn with(
        &self,
        config: &Value,
        pointer: &str,
        key: &str,
        value: &Value,
    ) -> Result<Value, String> {
        let block = config
            .pointer(pointer)
            .and_then(Value::as_object)
            .ok_or("no block")?;
        let mut problem = None;
        for rival in std::iter::once(key).chain(block.keys().map(String::as_str)) {
            let (mut changed, mut block) = (config.clone(), block.clone());
            block.remove(rival);
            block.insert(key.to_owned(), value.clone());
            *changed.pointer_mut(pointer).expect("the block") = block.into();
            match self.compile(&changed) {
                Ok(_) => return Ok(changed),
                Err(text) if problem.is_none() && !text.contains("E0205") => return Err(text),
                Err(text) => problem = problem.or(Some(text)),
            }
        }
        Err(problem.unwrap_or_default())
    }

    /// Every block with its example, and the messages about examples that were refused.
    pub(crate) fn sites(&self, base: &str) -> (Vec<Site>, Vec<(&'static str, String)>) {
        let mut sites = vec![Site {
            table: Config::table(),
            config: value(base),
            pointer: String::new(),
        }];
        let (mut refused, mut at) = (Vec::new(), 0);
        while let Some(site) = sites.get(at) {
            let (rows, outer, pointer) = (site.table.rows.clone(), site.config.clone(), site.pointer.clone());
            for row in rows {
                let Some(table) = suggest::object_in(&row.ty).map(|table| table()) else {
                    continue;
                };
                if sites.iter().any(|site| site.table.name == table.name) {
                    continue;
                }
                let block = match (value(&examples::of_block(&table)), table.short) {
                    (Value::Bool(true), _) => json!({}),
                    (bare, Some(short)) if !bare.is_object() => json!({ short: bare }),
                    (block, _) => block,
                };
                let (example, inner) = match row.ty.inner() {
                    FieldType::List(_) => (json!([block]), "/0"),
                    FieldType::Map(_) => (json!({ "app": block }), "/app"),
                    _ => (block, ""),
                };
                let inner = format!("{pointer}/{}{inner}", row.key);
                // A block of the base stays, because it has what inner blocks depend on.
                let is_given = base != BASES[0] && value(base).pointer(&inner).is_some_and(Value::is_object);
                match if is_given {
                    Ok(outer.clone())
                } else {
                    self.with(&outer, &pointer, row.key, &example)
                } {
                    Ok(config) => sites.push(Site {
                        table,
                        config,
                        pointer: inner,
                    }),
                    Err(text) => refused.push((table.name, text)),
                }
            }
            at += 1;
        }
        (sites, refused)
    }

    /// Lines that describe the compiled configuration, without the hashes of its text.
    fn described(&self, config: &Value) -> Vec<String> {
        let mut compiled = self.compile(config).expect("valid");
        compiled.snapshot.hash = "".into();
        let text = format!("{compiled:?}").replace(&format!("{:?}", compiled.plan.outline), "");
        text.split(": ").map(str::to_owned).collect()
    }

    /// True if two configurations compile differently, in a part that does not differ from run to run.
    fn differ(&self, one: &Value, other: &Value) -> bool {
        let (before, changed) = (self.described(one), self.described(other));
        if before.len() != changed.len() {
            return true;
        }
        let mut places: Vec<usize> = (0..before.len())
            .filter(|&at| before[at] != changed[at])
            .collect();
        // Such a part, like a time, can be equal in two runs by chance.
        (0..2).all(|_| {
            let again = self.described(one);
            places.retain(|&at| again.get(at) == Some(&before[at]));
            !places.is_empty()
        })
    }

    /// True if a value of the key changes what is compiled, or is refused as not built.
    fn has_effect(&self, site: &Site, row: &TableRow) -> bool {
        samples(row.key, &row.ty).iter().any(|sample| {
            match self.with(&site.config, &site.pointer, row.key, sample) {
                Ok(changed) => changed != site.config && self.differ(&site.config, &changed),
                Err(text) => text.contains("E0610") || text.contains("E0510"),
            }
        })
    }
}

/// Configurations into which blocks are put: a plain one, and others with what some keys depend on.
pub(crate) const BASES: &[&str] = &[
    "{ listeners: { app: { address: 127.0.0.1:8081 } }, routes: [{ cluster: app }], transactions: { file: t.db },
       clusters: { app: { endpoints: [127.0.0.1:9001] }, other: { endpoints: [127.0.0.1:9002] } } }",
    "{ listeners: { app: { address: 127.0.0.1:8081, trusted_proxies: 192.0.2.0/24 }, other: 127.0.0.1:8082,
                    captured: { address: ':15001', direction: outbound, original_destination: true } },
       routes: [{ cluster: app, match: { host: [shop.example, www.shop.example], path_prefix: /api },
                  consistency: { policy: read_your_writes, session: host },
                  circuit_breaker: { slow_call_duration: 1s, slow_call_rate: 50% } }],
       policies: { other: { timeout: 3s } }, fleet: { redis: { url: redis://127.0.0.1:6379, password: a } },
       telemetry: { access_log: { only: slow } }, transactions: { file: t.db }, runtime: { zone: a },
       identity: { spiffe: unix:/nonexistent/a.sock },
       clusters: { app: { endpoints: [127.0.0.1:9001], leader: { preset: patroni }, heartbeat: { source: push },
                          load_balancing: { policy: ring_hash, hash_on: host } },
                   other: { endpoints: [127.0.0.1:9002], leader: patroni } } }",
    "{ listeners: { app: { address: 127.0.0.1:8081 } }, routes: [{ cluster: app }],
       clusters: { app: { endpoints: [127.0.0.1:9001],
                          leader: { preset: sentinel, sentinel: { addresses: 127.0.0.1:26379, name: a } } } } }",
    "{ listeners: { app: { address: 127.0.0.1:8081 } }, routes: [{ cluster: app }],
       clusters: { app: { endpoints: [127.0.0.1:9001, 127.0.0.1:7], replicate: { versions: latest } } } }",
    "{ listeners: { app: { address: 127.0.0.1:8081 } }, routes: [{ cluster: app }],
       clusters: { app: { endpoints: [127.0.0.1:9001, 127.0.0.1:7], replicate: { late: memory } } } }",
    "{ listeners: { app: { address: 127.0.0.1:8081 } }, routes: [{ cluster: app, match: { method: POST } }],
       transactions: { file: t.db },
       clusters: { app: { endpoints: [127.0.0.1:9001] }, other: { endpoints: [127.0.0.1:9002] } } }",
    "{ listeners: { app: { address: ':15006', direction: inbound, original_destination: true },
                    other: { address: ':15001', direction: outbound, original_destination: true } },
       mesh: { mode: permissive }, identity: { spiffe: unix:/nonexistent/a.sock }, routes: [{ cluster: app }],
       clusters: { app: { endpoints: [127.0.0.1:9001] } } }",
];

fn samples(key: &str, ty: &FieldType) -> Vec<Value> {
    match ty.inner() {
        FieldType::Bool => vec![json!(true), json!(false)],
        FieldType::Int | FieldType::Any | FieldType::Json => vec![json!(2), json!(7), json!(302), json!(418)],
        FieldType::Words(words) => words.iter().map(|word| json!(word)).collect(),
        FieldType::Either(a, b) => [samples(key, a), samples(key, b)].concat(),
        FieldType::List(inner) => samples(key, inner).iter().map(|item| json!([item])).collect(),
        FieldType::Map(inner) => samples(key, inner)
            .iter()
            .map(|item| json!({ "app": item }))
            .collect(),
        _ => {
            let more = [
                "7s",
                "7m",
                "7%",
                "7KiB",
                "7/s",
                "/other",
                "both.pem",
                "other",
                "PUT",
                "host",
                "a.B/C",
                "spiffe://prod/a",
                "unix:/nonexistent/b.sock",
                "ann@shop.example",
                "https://127.0.0.1:7",
                "192.0.2.0/24",
                "users.htpasswd",
                "keys.json",
                "418",
                "127.0.0.1:7",
                "http://127.0.0.1:7",
                "redis://127.0.0.1:7",
                "PUT /other",
                "cookie:other",
            ];
            std::iter::once(value(&examples::of_key(key, ty)))
                .chain(more.map(Value::from))
                .collect()
        }
    }
}

#[test]
fn the_example_of_every_block_compiles() {
    let bench = Bench::new();
    let mut open: BTreeSet<&str> = tables().iter().map(|table| table.name).collect();
    let mut messages = Vec::new();
    // A pool needs a login at the servers.
    let with_login = "{ listeners: { app: { address: 127.0.0.1:8081, postgres: { cluster: app } } },
       clusters: { app: { endpoints: [127.0.0.1:9001], leader: { preset: postgres, user: a } } } }";
    for base in BASES.iter().chain([&with_login]) {
        let (sites, refused) = bench.sites(base);
        open.retain(|name| sites.iter().all(|site| site.table.name != *name));
        open.retain(|name| {
            !refused
                .iter()
                .any(|(own, text)| own == name && text.contains("E0610"))
        });
        messages.extend(refused);
    }
    let messages: String = messages
        .into_iter()
        .filter(|(name, _)| open.contains(name))
        .map(|(_, text)| text)
        .collect();
    assert!(
        open.is_empty(),
        "give these an example in src/config/examples.rs: {open:?}\n{messages}"
    );
}

#[test]
fn every_job_of_another_proxy_is_answered_with_yaml_that_compiles() {
    let bench = Bench::new();
    let mut base = value(BASES[0]);
    base["routes"][0]["match"] = json!({ "host": "shop.example", "path_prefix": "/api" });
    base["listeners"]["app"]["trusted_proxies"] = json!("192.0.2.1");
    let mut wrong = Vec::new();
    for job in JOBS {
        let pointer = match job.home {
            "root" => "",
            "route" => "/routes/0",
            "cluster" => "/clusters/app",
            _ => "/listeners/app",
        };
        for (key, example) in value(job.example).as_object().expect("an entry") {
            wrong.extend(bench.with(&base, pointer, key, example).err());
        }
        let table = tables()
            .into_iter()
            .find(|table| table.name == job.home)
            .expect("a table");
        for word in job
            .words
            .split(' ')
            .filter(|word| table.rows.iter().all(|row| row.key != *word))
        {
            let said = bench.with(&base, pointer, word, &json!("on")).expect_err(word);
            wrong.extend(Some(said).filter(|said| !said.contains(job.example)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Keys whose effect this test cannot see.
#[rustfmt::skip]
const UNSEEN: &[&str] = &[
    // Valid or effective only with a second key, or with a value that is not among the samples.
    "cluster.tls.cert", "cluster.tls.key", "condition.equals", "condition.equals_json", "condition.equals_self",
    "condition.in", "condition.is_unset", "condition.matches",
    "consistency.max_staleness", "consistency.session", "fleet.raft.address",
    "fleet.raft.file", "fleet.raft.name", "fleet.raft.peers", "leader.elect", "leader.etcd_key.password",
    "leader.etcd_key.user", "leader.grpc.request", "leader.password", "leader.redis_lease.user", "leader.static",
    "leader.user", "operation.grpc.descriptor_set", "rewrite.regex.pattern", "route.split_key",
    "telemetry.access_log.include", "telemetry.access_log.redact", "replicate_etcd.password", "replicate_etcd.user",
    "listener.tls.spiffe", "route.conflicts", "route.transaction.answer", "tls.client_auth.crl", "transactions.postgres.url",
    "acme.dns.command", "identity.ca", "identity.cert", "identity.key", "route.workloads", "runtime.workload",
    "cors.insecure_any_origin", "listener.sni.alpn", "listener.sni.terminate", "leader.dbname", "leader.sentinel.user",
    "route.files.fallback", "runtime.buffer.max_disk", "listener.postgres.consistency.max_staleness",
    "listener.postgres.consistency.policy",
    "health_check.step.expect", "health_check.step.expect_hex", "health_check.step.send_hex", "runtime.buffer.directory",
    "health_check.step.expect_regex", "listener.postgres.users",
    // Effective only once a mesh knows its Services.
    "caller_rule.peers", "caller_rule.set", "cluster.service.name", "cluster.service.node_local", "leader.sentinel.cluster",
    "route.match.service",
    // Not in the description of a snapshot.
    "mesh.egress.mode", "mesh.egress.name", "mesh.egress.rule.hosts", "mesh.egress.rule.http", "mesh.egress.rule.ports",
    "acme.dns.rfc2136.secret", "acme.external_account.hmac_key",
    "listener.bellwether_proxies",
    "listener.accept_from", "listener.postgres.allow_roles", "listener.postgres.pinning_extensions", "listener.postgres.trust",
    "listener.postgres.consistency.on_lost", "endpoint.health_check_port", "endpoint.labels", "runtime.session_keys",
    "runtime.cache.max_size",
    // Used while the file is read or tested.
    "root.include", "root.version", "test.body", "test.headers", "test.listener", "test.peer", "test.workload",
];

#[test]
fn every_key_changes_what_is_compiled_or_is_refused() {
    let bench = Bench::new();
    let (mut seen, mut effective) = (BTreeSet::new(), BTreeSet::new());
    for base in BASES {
        let idle = bench.with(&value(base), "", "x-idle", &json!(1)).expect("valid");
        assert!(
            !bench.differ(&value(base), &idle),
            "a key without effect is recognised"
        );
        for site in bench.sites(base).0 {
            for row in site
                .table
                .rows
                .iter()
                .filter(|row| suggest::object_in(&row.ty).is_none())
            {
                let table = site.table.flat.filter(|_| row.flat).unwrap_or(site.table.name);
                let name = format!("{table}.{}", row.key);
                if !effective.contains(&name)
                    && !UNSEEN.contains(&name.as_str())
                    && bench.has_effect(&site, row)
                {
                    effective.insert(name.clone());
                }
                seen.insert(name);
            }
        }
    }
    println!(
        "{} of {} keys have an effect that is seen here",
        effective.len(),
        seen.len()
    );
    let idle: Vec<_> = seen
        .difference(&effective)
        .filter(|name| !UNSEEN.contains(&name.as_str()))
        .collect();
    assert!(
        effective.len() > 200 && idle.is_empty(),
        "no effect is seen for {idle:?}"
    );
}
