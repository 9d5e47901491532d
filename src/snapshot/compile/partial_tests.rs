//! Partial reloads after random edits, with the complete reading as the oracle.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::StateStore;
use bellwether_config::{ConfigReader, Diagnostics, Document};
use bellwether_core::Prng;

use super::tests::registry;
use super::{Compiled, compile, compile_changes, compile_next, diff};

const FILES: u32 = 8;
const PAIRS: u32 = 55;

const MAIN: &str = "\
listeners:
  web: 127.0.0.1:8080
  other: 127.0.0.1:8081
  db: { address: 127.0.0.1:8082, tcp: { cluster: c0 } }
policies: { named: { max_in_flight: 7 } }
";

/// Keys of a route; `@` stands for a cluster.
const ROUTES: [&str; 15] = [
    "cluster: @, allow: 10.0.0.0/8",
    "cluster: @, request_headers: { set: { x-peer: '{tls_peer}' } }",
    "cluster: @",
    "cluster: @, listeners: other",
    "cluster: @, policy: named",
    "cluster: @, mirror: { cluster: @ }",
    "cluster: @, fallback: { cluster: @ }",
    "cluster: @, circuit_breaker: { scope: endpoint }",
    "cluster: @, circuit_breaker: { scope: route_endpoint }",
    "cluster: @, cors: { origins: 'https://a.test' }",
    "cluster: @, allow: { forward_auth: { cluster: @ } }",
    "cluster: @, request_headers: { set: { x-key: '${file:value}' } }",
    "weighted_clusters: { @: 1, @: 2 }",
    "direct_response: { body_file: value }",
    "direct_response: { status: 404 }",
];
const MATCHES: [&str; 8] = [
    "host: h#.test, path_regex: '^/a/[0-9]+$'",
    "host: h#.test, path_prefix: /a/*",
    "host: h#.test",
    "host: h#.test, path_prefix: /a",
    "host: h#.test, method: GET",
    "host: [h#.test, h#.test], path: /a/b",
    "host: '*.test', path_prefix: /a",
    "path: /#",
];
const CLUSTERS: [&str; 6] = [
    "endpoints: [127.0.0.1:9001]",
    "endpoints: [127.0.0.1:9001, 127.0.0.1:9002]",
    "endpoints: []",
    "endpoints: ['app.test:80']",
    "endpoints: [127.0.0.1:9001], health_check: /healthz",
    "endpoints: [127.0.0.1:9001], sticky: { cookie: same }",
];

/// A configuration in many files. Each entry has the number of its file.
#[derive(Clone)]
struct Model {
    main: String,
    routes: Vec<(u32, String)>,
    clusters: Vec<(u32, String)>,
    value: u32,
}

impl Model {
    fn new() -> Self {
        let route = |n| format!("name: r{n}, match: {{ host: h{n}.test, path: /{n} }}, cluster: c{n}");
        Self {
            main: MAIN.to_owned(),
            routes: (0..PAIRS).map(|n| (n % FILES, route(n))).collect(),
            clusters: ((0..PAIRS).map(|n| (n / FILES, format!("c{n}: {{ {} }}", CLUSTERS[0])))).collect(),
            value: 0,
        }
    }

    fn edit(&mut self, rng: &mut Prng) {
        let place = |count: usize, rng: &mut Prng| rng.below(u32::try_from(count).unwrap()) as usize;
        let (route, cluster) = (place(self.routes.len(), rng), place(self.clusters.len(), rng));
        let (file, number) = (rng.below(FILES), rng.below(3 * PAIRS));
        let settings = CLUSTERS[place(CLUSTERS.len(), rng)];
        let template = format!(
            "name: r{number}, match: {{ {} }}, {}",
            MATCHES[place(MATCHES.len(), rng)],
            ROUTES[place(ROUTES.len(), rng)]
        );
        let text = template.chars().map(|sign| match sign {
            '@' => name(&self.clusters[place(self.clusters.len(), rng)].1).to_owned(),
            '#' => rng.below(8).to_string(),
            other => other.to_string(),
        });
        let text: String = text.collect();
        match rng.below(12) {
            0..=2 => self.routes.insert(route, (file, text)),
            3 => self.routes[route].1 = text,
            4 => drop(self.routes.remove(route)),
            5 => self.routes[route].0 = file,
            6 => self.clusters.push((file, format!("c{number}: {{ {settings} }}"))),
            7 => self.clusters[cluster].1 = format!("{}: {{ {settings} }}", name(&self.clusters[cluster].1)),
            8 => drop(self.clusters.remove(cluster)),
            9 => {
                let used = format!(": {}", name(&self.clusters.remove(cluster).1));
                self.routes.retain(|(_, route)| !route.contains(&used));
            }
            10 => self.value += 1,
            _ => self.main = format!("{MAIN}defaults: {{ route: {{ timeout: {}s }} }}\n", file + 1),
        }
    }

    /// Returns the main file.
    fn write(&self, folder: &Path) -> PathBuf {
        let mut files: BTreeMap<String, String> = BTreeMap::new();
        for (section, entries) in [("routes", &self.routes), ("clusters", &self.clusters)] {
            for (file, entry) in entries {
                let text = files.entry(format!("{section}-{file}.yaml"));
                let text = text.or_insert_with(|| format!("{section}:\n"));
                match section {
                    "routes" => text.extend(["  - { ", entry, " }\n"]),
                    _ => text.extend(["  ", entry, "\n"]),
                }
            }
        }
        let names = Vec::from_iter(files.keys().map(String::as_str)).join(", ");
        files.insert("main.yaml".into(), format!("{}include: [{names}]\n", self.main));
        files.insert("value".into(), format!("value-{}", self.value));
        for (name, text) in files {
            std::fs::write(folder.join(name), text).unwrap();
        }
        folder.join("main.yaml")
    }
}

fn name(cluster: &str) -> &str {
    cluster.split_once(':').unwrap().0
}

type Loaded = Option<(Compiled, Diagnostics)>;

fn load(document: Option<&Document>, registry: &StateStore, running: &Compiled) -> Loaded {
    let mut out = document?.diagnostics.clone();
    let running = (&running.snapshot, &running.plan);
    Some((compile_changes(document?, registry, running, &mut out)?, out))
}

fn start(main: &Path, registry: &StateStore) -> Compiled {
    let document = ConfigReader::new().read(main).unwrap();
    compile(&document, registry, 1, &mut document.diagnostics.clone()).unwrap()
}

/// All that does not depend on the order of clusters.
fn described((Compiled { snapshot, plan }, out): &(Compiled, Diagnostics)) -> Vec<String> {
    let mut lines = vec![format!("{} {}", snapshot.hash, plan.contents)];
    lines.extend(out.sorted().iter().map(|problem| format!("{problem:?}")));
    for (route, origin) in snapshot.routes.iter().zip(&*snapshot.origins) {
        let allow = route.edge.as_ref().and_then(|edge| edge.allow.as_ref());
        lines.push(format!("{} {origin} {allow:?}", route.name));
    }
    for listener in &snapshot.listeners {
        let conditions = (0..).map_while(|index| listener.table.settings(index));
        lines.extend((listener.routes.iter().zip(conditions)).map(|entry| format!("{entry:?}")));
    }
    let mut tasks = Vec::from_iter(plan.discovery.iter().map(|task| format!("{task:?}")));
    tasks.extend(plan.probes.iter().map(|probe| format!("{probe:?}")));
    tasks.extend(snapshot.cluster_ids.keys().map(ToString::to_string));
    tasks.sort();
    lines.extend(tasks);
    lines
}

/// A complete compilation with the same order of clusters must find every route and cluster unchanged.
fn assert_nothing_to_replace(model: &Model, partial: &Compiled, registry: &StateStore, folder: &Path) {
    let (mut model, running) = (model.clone(), &partial.snapshot);
    model.clusters.iter_mut().for_each(|(file, _)| *file = 0);
    (model.clusters).sort_by_key(|(_, cluster)| running.cluster_id(name(cluster)).0);
    let document = ConfigReader::new().read(&model.write(folder)).unwrap();
    let complete = compile_next(&document, registry, running, &mut document.diagnostics.clone()).unwrap();
    for (route, wanted) in running.routes.iter().zip(&*complete.snapshot.routes) {
        let has_login = route
            .edge
            .as_ref()
            .is_some_and(|edge| edge.allow.is_some() || edge.is_to_login_service);
        assert!(has_login || Arc::ptr_eq(route, wanted), "{}", route.name);
    }
    for (cluster, wanted) in running.clusters.iter().zip(&complete.snapshot.clusters) {
        assert!(Arc::ptr_eq(cluster, wanted), "{}", cluster.name);
    }
    let changes = diff::between(&partial.plan.outline, &complete.plan.outline);
    // The hash of a route has the paths of its files, which are in another folder here.
    let clusters = &changes.clusters;
    assert!(clusters.added.is_empty() && clusters.removed.is_empty() && clusters.changed.is_empty());
    assert!(changes.routes.added.is_empty() && !changes.reordered);
}

#[test]
fn a_partial_reload_gives_what_a_complete_one_does() {
    let (mut partial_ones, mut refused) = (0, 0);
    for seed in 0..6 {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (mut rng, registry, mut model) = (Prng::new(seed), registry(), Model::new());
        let mut running = start(&model.write(folders[0].path()), &registry);
        for step in 0..50 {
            let mut next = model.clone();
            (0..=rng.below(2)).for_each(|_| next.edit(&mut rng));
            let main = next.write(folders[0].path());
            let changes = running
                .plan
                .baseline
                .as_ref()
                .and_then(|baseline| baseline.read_changes());
            let partial = load(changes.as_ref(), &registry, &running);
            let Some(complete) = load(ConfigReader::new().read(&main).ok().as_ref(), &registry, &running)
            else {
                assert!(partial.is_none(), "seed {seed}, step {step}");
                refused += 1;
                continue;
            };
            model = next;
            let Some(partial) = partial else {
                running = complete.0;
                continue;
            };
            assert_eq!(
                described(&partial),
                described(&complete),
                "seed {seed}, step {step}"
            );
            let difference = diff::between(&partial.0.plan.outline, &complete.0.plan.outline);
            assert_eq!(difference.to_string(), "no listener, route or cluster changed");
            assert_nothing_to_replace(&model, &partial.0, &registry, folders[1].path());
            partial_ones += usize::from(changes.is_some_and(|document| document.partial().is_some()));
            running = partial.0;
        }
    }
    assert!(partial_ones > 100 && refused > 20, "{partial_ones}, {refused}");
}

#[test]
fn a_change_of_endpoints_reads_one_cluster_and_its_route() {
    let (folder, registry, mut model) = (tempfile::tempdir().unwrap(), registry(), Model::new());
    model.routes[3].1 += ", policy: named";
    let running = start(&model.write(folder.path()), &registry);
    model.clusters[20].1 = format!("c20: {{ {} }}", CLUSTERS[1]);
    model.write(folder.path());
    let changes = running.plan.baseline.as_ref().unwrap().read_changes().unwrap();
    // With what the listener and the policy need.
    let mut read = Vec::from_iter(changes.config.clusters.iter().map(|(name, _)| name.as_str()));
    read.sort_unstable();
    assert_eq!((read, changes.config.routes.len()), (vec!["c0", "c20", "c3"], 3));
    let whole = changes.recording.replay().unwrap();
    assert_eq!(whole.config.routes.len(), PAIRS as usize);
    let (next, _) = load(Some(&changes), &registry, &running).unwrap();
    let report = diff::between(&running.plan.outline, &next.plan.outline);
    assert_eq!(report.to_string(), "cluster changed: c20");
}
