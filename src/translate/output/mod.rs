//! The files and manifests of one Gateway.
//!
//! The proxy takes the first route that matches, so the order of the lines is the precedence of the specification. Routes for
//! exact host names cannot take each other's requests, and are spread over files by hash, as clusters are: a change then
//! rewrites one small file. Wildcards follow, and then the routes for all names.

mod blocks;
pub(crate) mod budget;
pub(crate) mod endpoints;
mod ports;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::OnceLock;

use serde_json::{Value, json};
use xxhash_rust::xxh64::xxh64;

use self::endpoints::Clusters;
pub(crate) use self::ports::displaced;
use crate::api;
use crate::gateway::Gateway;
use crate::host;
use crate::lookup::Attachment;
use crate::mesh::{IDENTITY_WANTED, Identity};
use crate::objects::Objects;
use crate::route::share::{Class, Effect, Entry, Match, Rank, Share};
use crate::route::stream::NO_BACKEND;
use crate::translation::{File, ROOT_FILE};
use crate::workload::{self, Parameters, PodSettings, Workload};
use crate::yaml::{keys, line, scalar};

/// A reload opens all files, and parses those that have changed.
const BUCKETS: usize = 64;
/// Size at which a file is continued in another one. The proxy limits the bytes and values of each.
const MAX_FILE: usize = 1 << 20;

/// `service` is the one that the Gateway has now.
pub(crate) fn manifests(
    gateway: &Gateway<'_>,
    parameters: &Parameters,
    addresses: &BTreeSet<IpAddr>,
    service: Option<&api::Service>,
    settings: &PodSettings,
    identity: Option<&Identity>,
) -> Vec<Value> {
    let workload = Workload {
        gateway: gateway.object.name(),
        uid: gateway.object.uid(),
        class: &gateway.spec.gateway_class_name,
        labels: &gateway.spec.infrastructure.labels,
        annotations: &gateway.spec.infrastructure.annotations,
        ports: gateway
            .ports
            .iter()
            .map(|(number, port)| (*number, ports::kind(gateway, port)))
            .collect(),
        addresses: addresses.clone(),
        ip_family_policy: service.and_then(|service| service.ip_family_policy.as_deref()),
        parameters,
        identity,
    };
    workload::manifests(&workload, settings)
}

/// The index of a share with a restriction that cannot work, and the words for its owner.
pub(crate) type Blocked = (usize, String);

/// `shares` has the oldest first. Files that are as in `before` share its texts.
pub(crate) fn files(
    gateway: &Gateway<'_>,
    parameters: &Parameters,
    settings: &PodSettings,
    shares: &[&Share],
    clusters: &mut Clusters<'_>,
    before: &BTreeMap<String, File>,
) -> (BTreeMap<String, File>, Vec<Blocked>) {
    let listeners = ports::write(gateway, parameters, shares);
    let mut folder = Folder {
        before,
        files: BTreeMap::new(),
        included: Vec::new(),
    };
    let blocked = routes(gateway, shares, &listeners, clusters.objects, &mut folder);

    let needs = || shares.iter().map(|share| &share.needs);
    let mut buckets = vec![Vec::new(); BUCKETS];
    for cluster in needs().flat_map(|needs| &needs.clusters) {
        buckets[bucket(&cluster.name)].push(&**cluster);
        folder.attach(&cluster.files);
    }
    for (index, mut bucket) in buckets.into_iter().enumerate() {
        bucket.sort_unstable_by_key(|cluster| &cluster.name);
        bucket.dedup_by_key(|cluster| cluster.fingerprint);
        let lines = bucket.into_iter().map(|cluster| clusters.line(cluster));
        folder.include("clusters", &format!("{index:02x}"), lines, |line, text| {
            text.push_str(&line);
        });
    }
    let policies: BTreeSet<_> = needs().flat_map(|needs| &needs.policies).collect();
    folder.include("policies", "all", policies, |(name, keys), text| {
        text.extend(["  ", name, ": { ", keys, " }\n"]);
    });
    needs().for_each(|needs| folder.attach(&needs.files));
    folder.attach(&listeners.files);

    let mut root = String::new();
    for (key, value) in workload::root_keys(settings, gateway.object.uid()) {
        root += &format!("{}\n", line(&keys(json!({ key: value }))));
    }
    if let Some(identity) = clusters.identity {
        if identity.is_from_controller() {
            folder.put(IDENTITY_WANTED.to_owned(), "true\n");
        }
        // A proxy with `identity` is not ready without a certificate, so only a Gateway that calls sidecars gets that block.
        if needs()
            .flat_map(|needs| &needs.clusters)
            .any(|cluster| clusters.has_sidecars(cluster))
        {
            root += &format!("{}\n", line(&keys(json!({ "identity": identity.block() }))));
        }
    }
    match listeners.text.is_empty() {
        true => root += "listeners: {}\n",
        false => root.extend(["listeners:\n", &listeners.text]),
    }
    if listeners.text.contains(NO_BACKEND) {
        root += &format!("clusters:\n  {NO_BACKEND}: {{ endpoints: [] }}\n");
    }
    root += "routes: []\n";
    if !folder.included.is_empty() {
        root += "include:\n";
        root.extend(folder.included.iter().flat_map(|name| ["  - ", name, "\n"]));
    }
    folder.put(ROOT_FILE.to_owned(), &root);
    (folder.files, blocked)
}

fn bucket(name: &str) -> usize {
    usize::from(xxh64(name.as_bytes(), 0).to_le_bytes()[0]) % BUCKETS
}

fn file_of(entry: &Entry) -> usize {
    match entry.host.as_bytes() {
        [] => BUCKETS + 1,
        [b'*', ..] => BUCKETS,
        _ => bucket(&entry.host),
    }
}

fn routes(
    gateway: &Gateway<'_>,
    shares: &[&Share],
    listeners: &ports::Listeners,
    objects: &Objects,
    folder: &mut Folder<'_>,
) -> Vec<Blocked> {
    let http = &listeners.http;
    let ends = ends_of_listeners(gateway, &listeners.kept_apart);
    let lists = shares
        .iter()
        .map(|share| &share.entries)
        .chain([&ends])
        .enumerate();
    let all =
        lists.flat_map(|(owner, entries)| entries.iter().map(move |entry| (file_of(entry), owner, entry)));
    let mut all = Vec::from_iter(all);
    // Stable, so that age and then the place in the route decide among equals.
    all.sort_by_key(|(file, _, entry)| (*file, Reverse(entry.host.len()), &entry.host, entry.rank));
    let entries = Vec::from_iter(all.iter().map(|(.., entry)| *entry));
    let mut blocks = blocks::all(&entries, http, objects);
    blocks.sort_by_key(|block| block.before);
    let blocked = Vec::from_iter(
        blocks
            .iter()
            .map(|block| (all[block.restriction].1, block.reason.clone())),
    );
    for block in blocks.iter().rev() {
        all.insert(block.before, (file_of(&block.entry), 0, &block.entry));
    }
    for of_file in all.chunk_by(|one, next| one.0 == next.0) {
        let (index, entries) = (of_file[0].0, of_file.iter().map(|(.., entry)| *entry));
        let name = match index.checked_sub(BUCKETS) {
            None => format!("{index:02x}"),
            Some(0) => "wildcards".to_owned(),
            Some(_) => "any-host".to_owned(),
        };
        // The proxy refuses a route that has the same match as an earlier one.
        let mut taken = HashSet::new();
        folder.include("routes", &name, entries, |entry, text| {
            let is_free = |port: &&u16| {
                http.contains_key(port) && taken.insert((&entry.host, &entry.conditions, **port))
            };
            write_route(entry, entry.ports.iter().filter(is_free).copied(), text);
        });
    }
    blocked
}

/// Writes nothing if there is no port.
fn write_route(entry: &Entry, mut ports: impl Iterator<Item = u16>, text: &mut String) {
    let Some(first) = ports.next() else { return };
    _ = write!(text, "  - {{ name: {}, listeners: [port-{first}", entry.name);
    ports.for_each(|port| _ = write!(text, ", port-{port}"));
    text.extend(["], match: { ", &conditions(entry), " }, ", &entry.action, " }\n"]);
}

/// The keys of an entry's `match`.
fn conditions(entry: &Entry) -> Cow<'_, str> {
    match entry.host.as_str() {
        "" => Cow::Borrowed(&entry.conditions),
        // It has been checked, and has nothing that needs an escape.
        host => format!("host: \"{host}\", {}", entry.conditions).into(),
    }
}

/// A 404 for each listener whose requests would otherwise fall to the routes of a wider one, and for each of `further`.
fn ends_of_listeners(gateway: &Gateway<'_>, further: &BTreeSet<(u16, String)>) -> Vec<Entry> {
    let mut ends = further.clone();
    for (number, port) in &gateway.ports {
        let has_wider = |host: &&&str| {
            host::covering(host)
                .skip(1)
                .any(|wider| port.by_host.contains_key(&*wider))
        };
        ends.extend(
            port.by_host
                .keys()
                .filter(has_wider)
                .map(|host| (*number, (*host).to_owned())),
        );
    }
    let entry = |(number, host): (u16, String)| Entry {
        name: scalar(&format!("no-route@{host}:{number}")),
        host,
        ports: vec![number],
        rank: Rank {
            class: Class::EndOfListener,
            ..Rank::default()
        },
        conditions: line(&Match::prefix("/").keys).into(),
        action: "direct_response: { status: 404 }".into(),
        effect: Effect::Answers.into(),
        read: OnceLock::new(),
    };
    ends.into_iter().map(entry).collect()
}

struct Folder<'a> {
    before: &'a BTreeMap<String, File>,
    files: BTreeMap<String, File>,
    /// In the order in which the proxy must read them.
    included: Vec<String>,
}

impl Folder<'_> {
    fn put(&mut self, name: String, text: &str) {
        let same = self.before.get(&name).filter(|before| *before.text == *text);
        self.files
            .insert(name, same.cloned().unwrap_or_else(|| File::new(text)));
    }

    fn attach(&mut self, attachments: &[Attachment]) {
        for Attachment { name, file } in attachments {
            self.files.insert(name.to_string(), file.clone());
        }
    }

    /// Writes the entries of a section into as many files as they need, which may be none.
    fn include<T>(
        &mut self,
        section: &str,
        name: &str,
        entries: impl IntoIterator<Item = T>,
        mut write: impl FnMut(T, &mut String),
    ) {
        let mut text = format!("{section}:\n");
        let empty = text.len();
        let mut part = 1;
        let mut entries = entries.into_iter().peekable();
        while let Some(entry) = entries.next() {
            write(entry, &mut text);
            if text.len() > MAX_FILE || (text.len() > empty && entries.peek().is_none()) {
                let name = match part {
                    1 => format!("{section}-{name}.yaml"),
                    _ => format!("{section}-{name}-{part}.yaml"),
                };
                self.included.push(name.clone());
                self.put(name, &text);
                text.truncate(empty);
                part += 1;
            }
        }
    }
}
