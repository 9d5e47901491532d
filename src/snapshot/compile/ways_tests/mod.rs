//! Every key of a route, a cluster and a listener means the same by every way to a snapshot. A start is the oracle.

mod keys;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::StateStore;
use crate::blueprint::Blueprint;
use bellwether_config::{ConfigReader, Document, render, show};
use bellwether_net::clock::Clock;
use bellwether_remote::discovery::DiscoveredEndpoint;
use bellwether_remote::discovery::kubernetes::CalledPort;
use bellwether_telemetry::{Bounds, Recorder, RecorderSettings};
use serde_json::{Value, json};

use self::keys::{Key, Noun};
use super::test_pki::Authority;
use super::{Compiled, compile, compile_changes, mesh};

/// Keys of `defaults.cluster` that a followed Service takes, as docs/mesh.md lists them, and more if later keys join them.
const OF_SERVICES: [&str; 12] = [
    "overload_protection",
    "tenant",
    "load_balancing",
    "outlier_detection",
    "panic",
    "slow_start",
    "connect_timeout",
    "connection_pool",
    "limits",
    "adaptive_concurrency",
    "overload_protection",
    "retry_budget",
];

/// A folder with the files that keys can name, and the state that all compilations share.
struct Lab {
    authority: Authority,
    registry: StateStore,
}

type Outcome<T> = Result<T, String>;

impl Lab {
    fn new() -> Self {
        let mut authority = Authority::new("test");
        keys::write_files(&mut authority);
        // The cells are part of each description.
        let few_cells = RecorderSettings {
            workers: 1,
            buckets: Bounds::of_durations(&[Duration::from_secs(1)]),
            ..RecorderSettings::default()
        };
        Self {
            authority,
            registry: StateStore::new(Arc::new(Recorder::new(few_cells)), Clock::start()),
        }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.authority.folder().join(name);
        // Some file systems write to disk at once what replaces the content of a file.
        drop(std::fs::remove_file(&path));
        std::fs::write(&path, text).unwrap();
        path
    }

    fn read(&self, text: &str) -> Outcome<Document> {
        let read = ConfigReader::new().read(&self.write("main.yaml", text));
        read.map_err(|found| render::text(&found, render::Look::default()))
    }

    fn load(&self, document: &Document, running: Option<&Compiled>) -> Outcome<Compiled> {
        let mut out = document.diagnostics.clone();
        let compiled = match running {
            None => compile(document, &self.registry, 1, &mut out),
            Some(old) => compile_changes(document, &self.registry, (&old.snapshot, &old.plan), &mut out),
        };
        compiled.ok_or_else(|| render::text(&out, render::Look::default()))
    }

    fn start(&self, file: &Value) -> Outcome<Compiled> {
        self.load(&self.read(&file.to_string())?, None)
    }

    fn reload(&self, from: &Value, to: &Value) -> Outcome<Compiled> {
        let running = self.start(from)?;
        self.load(&self.read(&to.to_string())?, Some(&running))
    }

    /// Writes a file with so many further routes that it is reloaded in part. One of them responds with `status`.
    fn write_large(&self, file: &Value, status: u32) -> String {
        self.write("page.yaml", &json!({ "routes": [page(0, status)] }).to_string());
        let mut file = file.clone();
        file["include"] = json!(["page.yaml", "pages.yaml"]);
        self.write("main.yaml", &file.to_string());
        file.to_string()
    }

    fn start_large(&self) -> Compiled {
        let pages = Vec::from_iter((1..100).map(|number| page(number, 200)));
        self.write("pages.yaml", &json!({ "routes": pages }).to_string());
        let text = self.write_large(&keys::plain_file(), 200);
        self.load(&self.read(&text).unwrap(), None).unwrap()
    }

    /// Two reloads of the large file: one brings the key, and one changes another route. None if they cannot be partial.
    fn partial_reloads(&self, large: &Compiled, file: &Value) -> Outcome<Option<Compiled>> {
        let changes = |running: &Compiled| running.plan.baseline.as_ref()?.read_changes();
        let text = self.write_large(file, 200);
        let with_key = self.load(&changes(large).map_or_else(|| self.read(&text), Ok)?, Some(large))?;
        self.write_large(file, 404);
        let partial = changes(&with_key).filter(|document| document.partial().is_some());
        partial
            .map(|document| self.load(&document, Some(&with_key)))
            .transpose()
    }

    fn new_members(&self, file: &Value) -> Outcome<Compiled> {
        let mut compiled = self.start(file)?;
        let endpoints = compiled.snapshot.cluster_named("app").unwrap().endpoints.iter();
        let members = Vec::from_iter(endpoints.map(|endpoint| DiscoveredEndpoint {
            address: endpoint.address.clone(),
            host: None,
            weight: endpoint.weight,
            zone: endpoint.zone.clone(),
            priority: endpoint.priority,
            labels: endpoint.labels.clone(),
        }));
        for members in [&[], &members[..]] {
            (compiled.snapshot).set_members("app", members, &self.registry, self.registry.now());
        }
        Ok(compiled)
    }

    fn show(&self, file: &Value) -> Outcome<String> {
        show::yaml(&self.read(&file.to_string())?, None, false)
    }

    fn shown(&self, file: &Value) -> Outcome<Compiled> {
        self.load(
            &self.read(&self.show(file)?.replace("\"***\"", keys::SECRET))?,
            None,
        )
    }

    /// A followed Service under the defaults of `inherited`, from that file and from its shown form, and its oracle: a route and
    /// a cluster that are written for the Service, with the key of `own`.
    fn followed(&self, key: &Key, own: &Value, inherited: &Value) -> Outcome<[String; 3]> {
        const NAME: &str = "orders.shop:80";
        let mut mesh = keys::parse(
            "{ listeners: { out: { address: ':15001', direction: outbound, original_destination: true } }, \
             identity: { cert: web.crt, key: web.key, ca: ca.pem }, mesh: { mode: permissive, server: 'http://127.0.0.1:1', namespace: shop } }",
        );
        mesh["clusters"] = json!({ "other": own["clusters"]["other"] });
        let mut written = mesh.clone();
        written["routes"] = json!([{ "name": "r", "listeners": "out", "cluster": "app" }]);
        written["clusters"]["app"] =
            keys::parse("{ service: {}, discovery: { kubernetes: { service: orders, namespace: shop } } }");
        *key.top_in(&mut written) = key.top_in(&mut own.clone()).take();
        mesh["defaults"] = inherited["defaults"].clone();
        let port = CalledPort {
            service: "orders".into(),
            namespace: "shop".into(),
            is_own_namespace: true,
            number: 80,
            name: String::new(),
            target: None,
            is_only: true,
            is_http: Some(true),
            is_sticky: false,
            is_node_local: false,
        };
        let follow = |Compiled {
                          mut snapshot,
                          mut plan,
                      }| {
            let running = snapshot.clone();
            let followed = [(NAME.into(), port.clone())];
            mesh::follow(&followed, &mut snapshot, &mut plan, &running, &self.registry)
                .map_err(|found| render::text(&found, render::Look::default()))?;
            Outcome::Ok(settings(&Compiled { snapshot, plan }, NAME, NAME))
        };
        let oracle = settings(&self.start(&written)?, "r", "app");
        Ok([oracle, follow(self.start(&mesh)?)?, follow(self.shown(&mesh)?)?])
    }
}

fn page(number: u32, status: u32) -> Value {
    json!({ "name": format!("p{number}"), "listeners": "side", "match": { "path": format!("/{number}") }, "direct_response": { "status": status } })
}

/// What is compiled for a route and a cluster, without their names.
fn settings(Compiled { snapshot, plan }: &Compiled, route: &str, name: &str) -> String {
    let cluster = snapshot.cluster_named(name).unwrap();
    let compiled = snapshot.routes.iter().find(|known| &*known.name == route);
    let probe = plan.probes.iter().find(|probe| &*probe.cluster == name);
    let text = format!("{compiled:?} {:?} {probe:?}", Blueprint::of(cluster));
    [route, name].iter().fold(without_state(&text), |text, name| {
        text.replace(&format!("\"{name}\""), "_")
            .replace(&format!("/{name}\""), "/_\"")
    })
}

/// The same with all else that the keys of the route `r`, the cluster `app` and the listener `web` can change.
fn everything(compiled: &Compiled) -> String {
    let Compiled { snapshot, plan } = compiled;
    let mut text = String::new();
    for endpoint in &snapshot.cluster_named("app").unwrap().endpoints {
        let place = (&endpoint.address, &endpoint.zone, &endpoint.labels);
        write!(
            text,
            " {place:?} {} {} {:?}",
            endpoint.weight, endpoint.priority, endpoint.guards
        )
        .unwrap();
    }
    let listener = snapshot.listener("web").unwrap();
    let mut certificates = Vec::from_iter(plan.certificates.iter().map(|files| format!("{files:?}")));
    certificates.retain(|files| !files.contains("cluster other"));
    let discovery = plan.discovery.iter().find(|task| &*task.cluster == "app");
    write!(
        text,
        " {listener:?} {discovery:?} {:?} {:?}",
        snapshot.replication, certificates
    )
    .unwrap();
    settings(compiled, "r", "app") + &without_state(&text)
}

/// A description without the fields that hold what is learned, counted or drawn at random.
fn without_state(mut text: &str) -> String {
    let mut kept = String::new();
    while let Some((before, after)) = text.split_once(':') {
        kept.push_str(before);
        kept.push(':');
        text = after;
        let is_state = match before.rsplit(' ').next().unwrap_or_default() {
            "breaker" => after.starts_with(" Breaker "),
            "state" | "buckets" | "seed" | "writer" | "queue" | "stores" | "recorder" => true,
            // The index of the route to a login service.
            "route" => after.as_bytes().get(1).is_some_and(u8::is_ascii_digit),
            name => name.ends_with("metrics"),
        };
        if is_state {
            let mut depth = 0;
            let is_end = |sign| {
                match sign {
                    b'(' | b'[' | b'{' => depth += 1,
                    b')' | b']' | b'}' => depth -= 1,
                    _ => {}
                }
                depth < 0 || (depth == 0 && sign == b',')
            };
            text = &text[text.bytes().position(is_end).unwrap_or(text.len())..];
        }
    }
    kept + text
}

/// The first place at which two texts differ.
fn difference(wanted: &str, got: &str) -> Option<String> {
    let same = wanted
        .bytes()
        .zip(got.bytes())
        .take_while(|(one, other)| one == other)
        .count();
    let around = |text: &str| {
        String::from_utf8_lossy(&text.as_bytes()[same.saturating_sub(90)..text.len().min(same + 50)])
            .into_owned()
    };
    (wanted != got).then(|| format!("\n  wanted …{}\n  got    …{}", around(wanted), around(got)))
}

/// A valid file with the key and one without it, whose snapshots differ.
fn trial(lab: &Lab, key: &Key) -> Outcome<(Value, Value)> {
    let mut why = "no file".to_owned();
    for (without, with) in key.files() {
        match lab.start(&with) {
            Ok(compiled) => {
                let without = Some(without)
                    .filter(|file| lab.start(file).is_ok())
                    .unwrap_or_else(keys::plain_file);
                // No description tells the values of a secret apart.
                let secrets = |file| lab.show(file).map(|shown| shown.matches("***").count());
                if everything(&compiled) != everything(&lab.start(&without)?)
                    || secrets(&with) != secrets(&without)
                {
                    return Ok((without, with));
                }
                why = format!("it has no effect in {with}");
            }
            Err(errors) if why == "no file" => why = errors,
            Err(_) => {}
        }
    }
    Err(format!("give it a sample in keys.rs; {why}"))
}

/// Compares all ways for one key, and returns the names of those that apply.
fn compare_ways(
    lab: &Lab,
    large: &Compiled,
    key: &Key,
    faults: &mut Vec<String>,
) -> Outcome<Vec<&'static str>> {
    let (without, with) = trial(lab, key)?;
    let mut applied = Vec::new();
    let mut compare = |way: &'static str, wanted: &str, got: Outcome<String>| {
        applied.push(way);
        let fault = got.map_or_else(Some, |got| difference(wanted, &got));
        faults.extend(fault.map(|fault| format!("{key} by {way}: {fault}")));
    };
    let all = |compiled: Outcome<Compiled>| compiled.map(|compiled| everything(&compiled));
    let wanted = all(lab.start(&with))?;
    compare("a reload", &wanted, all(lab.reload(&without, &with)));
    compare(
        "a reload that removes it",
        &all(lab.start(&without))?,
        all(lab.reload(&with, &without)),
    );
    compare("config show", &wanted, all(lab.shown(&with)));
    if let Some(compiled) = lab.partial_reloads(large, &with).transpose() {
        compare("a partial reload", &wanted, all(compiled));
    }
    if key.is_inherited() {
        let mut inherited = with.clone();
        let block = json!({ key.top(): key.take_top(&mut inherited) });
        if key.noun == Noun::Route {
            let mut named = inherited.clone();
            named["policies"]["p"] = block.clone();
            named["routes"][0]["policy"] = json!("p");
            compare("a policy", &wanted, all(lab.start(&named)));
        }
        inherited["defaults"][key.noun.name()] = block;
        compare("defaults", &wanted, all(lab.start(&inherited)));
        compare("shown defaults", &wanted, all(lab.shown(&inherited)));
        let is_followed = match key.noun {
            Noun::Route => key.top() != "allow",
            _ => OF_SERVICES.contains(&key.top()),
        };
        // A key that needs more than its own block, such as a leader, is not for a Service.
        if is_followed && let Ok([oracle, followed, shown]) = lab.followed(key, &with, &inherited) {
            compare("a followed Service", &oracle, Ok(followed));
            compare("a shown mesh", &oracle, Ok(shown));
        }
    }
    compare("new members", &wanted, all(lab.new_members(&with)));
    Ok(applied)
}

/// Compares the ways of every fourth key, so that the parts can run at once.
fn every_key_means_the_same_by_every_way(part: usize) {
    let (mut faults, mut counts) = (Vec::new(), std::collections::BTreeMap::new());
    let lab = Lab::new();
    let large = lab.start_large();
    for key in keys::all().iter().skip(part).step_by(4) {
        match compare_ways(&lab, &large, key, &mut faults) {
            Ok(ways) => ways
                .into_iter()
                .for_each(|way| *counts.entry(way).or_insert(0) += 1),
            Err(why) => faults.push(format!("{key}: {why}")),
        }
    }
    assert!(faults.is_empty(), "{}\n{counts:?}", faults.join("\n"));
    assert!(
        counts.len() == 10 && counts.values().all(|keys| *keys >= 20),
        "{counts:?}"
    );
}

#[test]
fn every_key_means_the_same_by_every_way_part_1() {
    every_key_means_the_same_by_every_way(0);
}

#[test]
fn every_key_means_the_same_by_every_way_part_2() {
    every_key_means_the_same_by_every_way(1);
}

#[test]
fn every_key_means_the_same_by_every_way_part_3() {
    every_key_means_the_same_by_every_way(2);
}

#[test]
fn every_key_means_the_same_by_every_way_part_4() {
    every_key_means_the_same_by_every_way(3);
}

#[test]
fn a_path_of_an_included_file_is_shown_from_the_main_one() {
    let folder = tempfile::tempdir().unwrap();
    let main = folder.path().join("main.yaml");
    std::fs::create_dir(folder.path().join("site")).unwrap();
    std::fs::write(folder.path().join("site/page"), "").unwrap();
    std::fs::write(
        folder.path().join("site/a.yaml"),
        "routes: [{ direct_response: { body_file: page } }]",
    )
    .unwrap();
    std::fs::write(&main, "listeners: { web: ':8080' }\ninclude: site/a.yaml").unwrap();
    let shown = show::yaml(&ConfigReader::new().read(&main).unwrap(), None, false).unwrap();
    assert!(shown.contains("body_file: site/page\n"), "{shown}");
    std::fs::write(&main, shown).unwrap();
    assert!(ConfigReader::new().read(&main).is_ok());
}
