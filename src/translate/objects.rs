//! The objects of a cluster, as far as the translator reads them.
//!
//! Besides by name, objects are found by what they are about, such as EndpointSlices by their Service. Each such question is
//! a [`Topic`], whose version changes whenever its answer does.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::hash::{Hash, Hasher as _};
use std::sync::Arc;

use base64::Engine as _;
use bellwether_net::tls::Sidecar;
use bellwether_remote::discovery::kubernetes::{EndpointSlice, Pod, PodSidecar};
use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xxhash_rust::xxh64::Xxh64;

use crate::api::{self, Labels};
use crate::kind::{Key, Kind, Name};
use crate::yaml::digest;

/// One object, without the fields that nobody reads.
pub struct Object {
    pub(crate) key: Key,
    uid: Box<str>,
    resource_version: Box<str>,
    pub(crate) generation: i64,
    /// RFC 3339, which sorts by time.
    pub(crate) created: Box<str>,
    pub(crate) annotations: Labels,
    pub(crate) spec: Spec,
    /// Why `spec` has no more than the fields that say whose the object is.
    pub(crate) problem: Option<String>,
    /// As JSON, for the kinds whose status is written.
    status: Box<str>,
    /// Of a GatewayClass.
    finalizers: Box<[String]>,
    is_terminating: bool,
    /// Of all that can change a translation.
    pub(crate) fingerprint: u128,
}

pub(crate) enum Spec {
    Class(Box<api::Class>),
    Gateway(Box<api::Gateway>),
    ListenerSet(Box<api::ListenerSet>),
    Route(api::Route),
    Grant(api::ReferenceGrant),
    Policy(Box<api::Policy>),
    Ingress(Box<api::Ingress>),
    Service(api::Service),
    /// With the name of its Service.
    Slice(Box<EndpointSlice>, String),
    /// Labels of a Namespace, or the content of a Secret or ConfigMap.
    Data(Labels),
    Ignored,
}

impl Object {
    /// Reads an object as the API server sends it; `apiVersion` and `kind` may be missing. One that cannot be read is kept
    /// too, and its status says why.
    #[must_use]
    pub fn read(kind: Kind, json: &Value) -> Self {
        let metadata = &json["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default();
        let namespace = match (kind.is_namespaced(), text("namespace")) {
            (false, _) => "",
            (true, "") => "default",
            (true, namespace) => namespace,
        };
        let key = Name::new(namespace, text("name")).of(kind);
        let mut annotations = Labels::new();
        if matches!(kind, Kind::GatewayClass | Kind::IngressClass | Kind::Ingress) {
            annotations = texts(&metadata["annotations"]);
            annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        } else if kind == Kind::Namespace {
            annotations = texts(&metadata["annotations"]);
            annotations.retain(|key, _| key.starts_with(crate::mesh::annotations::PREFIX));
        }
        let content = content(&key, json);
        let mut problem = None;
        let spec = match is_name(namespace) && is_name(&key.name.name) {
            true => Spec::read(kind, &content, &mut problem),
            false => Spec::Ignored,
        };
        let generation = metadata["generation"].as_i64().unwrap_or(1);
        let (uid, created) = (text("uid"), text("creationTimestamp"));
        let has_own_status = !matches!(spec, Spec::Service(_) | Spec::Data(_)) && json["status"].is_object();
        let fingerprint = digest(&format!(
            "{key} {uid} {generation} {created} {annotations:?} {content}"
        ));
        // After the fingerprint, so that an order waits for no translation.
        if kind == Kind::BellwetherPolicy {
            annotations = texts(&metadata["annotations"]);
            annotations.retain(|key, _| key == crate::mesh::ORDERS);
        }
        Self {
            fingerprint,
            key,
            uid: uid.into(),
            resource_version: text("resourceVersion").into(),
            generation,
            created: created.into(),
            annotations,
            spec,
            problem,
            finalizers: match kind {
                Kind::GatewayClass => Box::deserialize(&metadata["finalizers"]).unwrap_or_default(),
                _ => Box::default(),
            },
            is_terminating: metadata["deletionTimestamp"].is_string(),
            status: match has_own_status {
                true => json["status"].to_string().into(),
                false => "{}".into(),
            },
        }
    }

    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    #[must_use]
    pub fn uid(&self) -> &str {
        &self.uid
    }

    #[must_use]
    pub fn resource_version(&self) -> &str {
        &self.resource_version
    }

    /// Kept only for a GatewayClass.
    #[must_use]
    pub fn finalizers(&self) -> &[String] {
        &self.finalizers
    }

    /// True if it has been deleted, and waits for its finalizers.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        self.is_terminating
    }

    /// The class that a Gateway names, whether it exists or not.
    #[must_use]
    pub fn gateway_class(&self) -> Option<Key> {
        match &self.spec {
            Spec::Gateway(spec) => Some(Name::new("", &spec.gateway_class_name).of(Kind::GatewayClass)),
            _ => None,
        }
    }

    pub(crate) fn name(&self) -> &Name {
        &self.key.name
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.key.name.namespace
    }

    pub(crate) fn status(&self) -> Value {
        serde_json::from_str(&self.status).unwrap_or_default()
    }

    /// Spares most objects the parsing of their status.
    pub(crate) fn status_mentions(&self, text: &str) -> bool {
        self.status.contains(text)
    }

    /// The content of a Secret or ConfigMap.
    #[must_use]
    pub fn entries(&self) -> Option<&BTreeMap<String, String>> {
        match &self.spec {
            Spec::Data(data) => Some(data),
            _ => None,
        }
    }

    /// An entry of a Secret or ConfigMap.
    pub(crate) fn data(&self, key: &str) -> Option<&str> {
        self.entries()?.get(key).map(String::as_str)
    }

    /// Sorts objects as conflicts are decided: the oldest first, then by `namespace/name`.
    pub(crate) fn cmp_age(&self, other: &Self) -> std::cmp::Ordering {
        fn text(name: &Name) -> impl Iterator<Item = u8> {
            name.namespace.bytes().chain(*b"/").chain(name.name.bytes())
        }
        (self.created.cmp(&other.created))
            .then_with(|| text(self.name()).cmp(text(other.name())))
            .then(self.key.kind.cmp(&other.key.kind))
    }

    /// What it is found by, with [`Objects::about`].
    fn subjects(&self) -> Vec<Name> {
        let within = |name: &str| Name::new(self.namespace(), name);
        let mut subjects = match &self.spec {
            Spec::Slice(_, service) => vec![within(service)],
            Spec::ListenerSet(set) => vec![set.parent_ref.seen_from(self.namespace())],
            Spec::Policy(policy) => policy.target_refs.iter().map(|to| within(&to.name)).collect(),
            Spec::Grant(grant) => {
                let granted = grant.from.iter().filter_map(|from| from.namespace.as_deref());
                granted.map(within).collect()
            }
            Spec::Ingress(ingress) => crate::ingress::subjects(self, ingress),
            Spec::Route(route) => {
                let services = route
                    .parent_refs
                    .iter()
                    .filter(|to| to.is(Kind::Service))
                    .map(|to| to.seen_from(self.namespace()));
                route
                    .hostnames
                    .iter()
                    .map(|host| Name::new("", host))
                    .chain(services)
                    .collect()
            }
            Spec::Class(_) => vec![Name::default()],
            _ => Vec::new(),
        };
        subjects.sort();
        subjects.dedup();
        subjects
    }
}

/// Shows no content, because that of Secrets is among it.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Object({})", self.key)
    }
}

/// False for what no API server would accept, and what could be mistaken for another name in a configuration.
fn is_name(text: &str) -> bool {
    text.len() <= 253
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// The part of an object that `Spec` is read from.
fn content(key: &Key, json: &Value) -> Value {
    let labels = &json["metadata"]["labels"];
    let mut content = match key.kind {
        Kind::Namespace => {
            let mut labels = texts(labels);
            labels.insert(
                "kubernetes.io/metadata.name".to_owned(),
                key.name.name.to_string(),
            );
            json!(labels)
        }
        Kind::ConfigMap => json!(texts(&json["data"])),
        Kind::Secret => {
            let decoded = |(key, text): (String, String)| {
                let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok()?;
                Some((key, String::from_utf8(bytes).ok()?))
            };
            let data = texts(&json["data"]).into_iter().filter_map(decoded);
            json!(data.chain(texts(&json["stringData"])).collect::<Labels>())
        }
        Kind::EndpointSlice => json!({
            "service": labels["kubernetes.io/service-name"],
            "addressType": json["addressType"],
            "metadata": { "resourceVersion": json["metadata"]["resourceVersion"].as_str().unwrap_or_default() },
            "endpoints": json["endpoints"],
            "ports": json["ports"],
        }),
        Kind::Service => json!({
            "type": json["spec"]["type"],
            "ports": json["spec"]["ports"],
            "ipFamilyPolicy": json["spec"]["ipFamilyPolicy"],
            "selector": json["spec"]["selector"],
            "isHeadless": json["spec"]["clusterIP"] == "None",
            "sessionAffinity": json["spec"]["sessionAffinity"],
            "internalTrafficPolicy": json["spec"]["internalTrafficPolicy"],
            "addresses": addresses(json),
        }),
        Kind::BellwetherPolicy if json["spec"].is_object() => {
            let guards = json["status"]["guarded"].as_array().into_iter().flatten();
            let readable = guards.filter(|guard| api::Guard::deserialize(*guard).is_ok());
            let mut spec = json["spec"].clone();
            spec["guarded"] = readable.cloned().collect();
            spec
        }
        _ => json["spec"].clone(),
    };
    remove_nulls(&mut content);
    content
}

fn addresses(service: &Value) -> Vec<&Value> {
    if service["spec"]["type"] != "LoadBalancer" {
        let own = [&service["spec"]["clusterIP"]].into_iter();
        return own
            .filter(|ip| ip.as_str().is_some_and(|ip| ip != "None"))
            .collect();
    }
    let entries = service["status"]["loadBalancer"]["ingress"]
        .as_array()
        .into_iter()
        .flatten();
    entries
        .filter_map(|entry| entry.get("ip").or(entry.get("hostname")))
        .collect()
}

/// As the API server does. What is under `route` stays: `allow:` without a value must not read as no `allow`.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(keys) => {
            keys.retain(|_, value| !value.is_null());
            let inner = keys.iter_mut().filter(|(key, _)| *key != "route");
            inner.for_each(|(_, value)| remove_nulls(value));
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

fn texts(map: &Value) -> Labels {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let entries = map.as_object().into_iter().flatten();
    entries.map(|(key, value)| (key.clone(), text(value))).collect()
}

impl Spec {
    fn read(kind: Kind, content: &Value, problem: &mut Option<String>) -> Self {
        match kind {
            Kind::GatewayClass | Kind::IngressClass => {
                Self::Class(read(content, &["controllerName", "controller"], problem))
            }
            Kind::Gateway => Self::Gateway(read(content, &["gatewayClassName"], problem)),
            Kind::ListenerSet => Self::ListenerSet(read(content, &["parentRef"], problem)),
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
                Self::Route(read(content, &["parentRefs", "hostnames"], problem))
            }
            Kind::ReferenceGrant => Self::Grant(read(content, &[], problem)),
            Kind::BackendTlsPolicy | Kind::BellwetherPolicy => {
                Self::Policy(read(content, &["targetRefs", "guarded"], problem))
            }
            Kind::Ingress => Self::Ingress(read(content, &["ingressClassName"], problem)),
            Kind::Service => Self::Service(api::Service {
                addresses: Vec::deserialize(&content["addresses"]).unwrap_or_default(),
                ..read(content, &[], problem)
            }),
            // The API server keeps loopback and link-local addresses out of the other types only.
            Kind::EndpointSlice if content["addressType"] == "FQDN" => Self::Ignored,
            Kind::EndpointSlice => match (Box::deserialize(content), content["service"].as_str()) {
                (Ok(slice), Some(service)) => Self::Slice(slice, service.to_owned()),
                _ => Self::Ignored,
            },
            Kind::Namespace | Kind::Secret | Kind::ConfigMap => Self::Data(texts(content)),
        }
    }
}

/// Reads all of `content`, or else only the fields that say whose it is.
fn read<T: DeserializeOwned + Default>(content: &Value, owners: &[&str], problem: &mut Option<String>) -> T {
    T::deserialize(content).unwrap_or_else(|error| {
        *problem = Some(format!("the object cannot be read: {error}"));
        let mut rest = content.as_object().cloned().unwrap_or_default();
        rest.retain(|key, _| owners.contains(&key.as_str()));
        serde_json::from_value(rest.into()).unwrap_or_default()
    })
}

/// A hash that is the same in every process. Tenants can find collisions, so it must not identify anything.
pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = Xxh64::new(0);
    value.hash(&mut hasher);
    hasher.finish()
}

/// A question about the objects. Two that collide share a version, which only costs time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Topic(u64);

impl Topic {
    pub(crate) fn named(kind: Kind, name: &Name) -> Self {
        Self(hash((0_u8, kind, name)))
    }

    pub(crate) fn about(kind: Kind, subject: &Name) -> Self {
        Self(hash((1_u8, kind, subject)))
    }

    pub(crate) fn sidecar(pod: &Name) -> Self {
        Self(hash(("sidecar", pod)))
    }

    pub(crate) fn unprotected(namespace: &str) -> Self {
        Self(hash(("unprotected", namespace)))
    }

    pub(crate) fn nodes() -> Self {
        Self(hash("nodes"))
    }

    /// What has been decided about a Gateway or ListenerSet.
    pub(crate) fn parent(key: &Key) -> Self {
        Self(hash((2_u8, key)))
    }
}

/// Versions of topics: sums of what their answers consist of, so that they do not depend on history.
#[derive(Clone, Debug, Default)]
pub(crate) struct Versions(HashMap<Topic, u64>);

impl Versions {
    pub(crate) fn of(&self, topic: Topic) -> u64 {
        self.0.get(&topic).copied().unwrap_or(0)
    }

    /// For a topic whose answer is one value.
    fn set(&mut self, topic: Topic, answer: Option<&impl fmt::Debug>) {
        self.0.remove(&topic);
        self.add(
            topic,
            answer.map_or(0, |answer| hash((topic, format!("{answer:?}")))),
        );
    }

    pub(crate) fn add(&mut self, topic: Topic, part: u64) {
        match self.of(topic).wrapping_add(part) {
            0 => self.0.remove(&topic),
            sum => self.0.insert(topic, sum),
        };
    }
}

/// All objects.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    by_name: [BTreeMap<Name, Arc<Object>>; Kind::ALL.len()],
    /// The oldest first.
    by_subject: HashMap<Key, Vec<Arc<Object>>>,
    /// Of all pods, in a mesh.
    sidecars: BTreeMap<Name, PodSidecar>,
    /// The pods that some policy might not protect, each with its part in the version of its namespace.
    unprotected: BTreeMap<Name, (Arc<Pod>, u64)>,
    pub(crate) nodes: Vec<IpNet>,
    pub(crate) versions: Versions,
}

impl Objects {
    /// Adds or replaces an object. False if the translation stays the same, as after a write of status.
    pub fn put(&mut self, object: Object) -> bool {
        self.insert(Arc::new(object))
    }

    pub(crate) fn insert(&mut self, object: Arc<Object>) -> bool {
        let before = self.get(&object.key).map(|before| before.fingerprint);
        self.remove(&object.key);
        let kind = object.key.kind;
        let part = hash(object.fingerprint);
        self.versions.add(Topic::named(kind, object.name()), part);
        for subject in object.subjects() {
            self.versions.add(Topic::about(kind, &subject), part);
            let others = self.by_subject.entry(subject.of(kind)).or_default();
            let at = others.partition_point(|other| other.cmp_age(&object).is_lt());
            others.insert(at, Arc::clone(&object));
        }
        let has_changed = before != Some(object.fingerprint);
        self.by_name[kind as usize].insert(object.name().clone(), object);
        has_changed
    }

    /// False if there was no such object.
    pub fn remove(&mut self, key: &Key) -> bool {
        let Some(object) = self.by_name[key.kind as usize].remove(&key.name) else {
            return false;
        };
        let part = hash(object.fingerprint).wrapping_neg();
        self.versions.add(Topic::named(key.kind, &key.name), part);
        for subject in object.subjects() {
            self.versions.add(Topic::about(key.kind, &subject), part);
            let subject = subject.of(key.kind);
            let mut others = self.by_subject.remove(&subject).unwrap_or_default();
            others.retain(|other| !Arc::ptr_eq(other, &object));
            if !others.is_empty() {
                self.by_subject.insert(subject, others);
            }
        }
        true
    }

    /// Notes whether a pod has a sidecar; none if the pod is gone. False if the translation stays the same.
    pub fn set_sidecar(&mut self, pod: Name, sidecar: Option<PodSidecar>) -> bool {
        if self.sidecar(&pod) == sidecar.as_ref() {
            return false;
        }
        self.versions.set(Topic::sidecar(&pod), sidecar.as_ref());
        let before = self.sidecars.remove(&pod);
        let is_first_or_last =
            before.iter().chain(&sidecar).any(is_present) && !self.has_sidecars(&pod.namespace);
        self.sidecars.extend(sidecar.map(|sidecar| (pod, sidecar)));
        is_first_or_last || self.of(Kind::Gateway).next().is_some()
    }

    /// Notes a pod of a mesh, with its sidecar; none if it is gone. False if the translation stays the same.
    pub fn set_pod(&mut self, name: &Name, pod: Option<Arc<Pod>>) -> bool {
        let has_other_sidecar = self.set_sidecar(name.clone(), pod.as_deref().map(Pod::sidecar));
        let unprotected = pod.filter(|pod| crate::mesh::is_unprotected(pod));
        let part = unprotected
            .as_deref()
            .map_or(0, |pod| hash(json!(pod).to_string()));
        let before = self.unprotected.remove(name).map_or(0, |(_, part)| part);
        self.unprotected
            .extend(unprotected.map(|pod| (name.clone(), (pod, part))));
        self.versions
            .add(Topic::unprotected(&name.namespace), part.wrapping_sub(before));
        has_other_sidecar
            || (part != before
                && self
                    .within(Kind::BellwetherPolicy, &name.namespace)
                    .next()
                    .is_some())
    }

    pub(crate) fn unprotected(&self, namespace: &str) -> impl Iterator<Item = &Pod> {
        let from = self.unprotected.range(Name::new(namespace, "")..);
        from.take_while(move |(name, _)| *name.namespace == *namespace)
            .map(|(_, (pod, _))| &**pod)
    }

    pub(crate) fn sidecar(&self, pod: &Name) -> Option<&PodSidecar> {
        self.sidecars.get(pod)
    }

    pub(crate) fn has_sidecars(&self, namespace: &str) -> bool {
        let pods = self.sidecars.range(Name::new(namespace, "")..);
        pods.take_while(|(pod, _)| *pod.namespace == *namespace)
            .any(|(_, sidecar)| is_present(sidecar))
    }

    /// Notes the [addresses](crate::node_addresses) of all nodes. False if the translation stays the same.
    pub fn set_nodes(&mut self, addresses: &BTreeSet<String>) -> bool {
        let before = std::mem::replace(&mut self.nodes, crate::gateway::nodes::covering(addresses));
        self.versions.set(Topic::nodes(), Some(&self.nodes));
        before != self.nodes
    }

    /// Replaces all objects of a kind, after a new list.
    pub fn replace(&mut self, kind: Kind, objects: Vec<Object>) {
        let known: Vec<Key> = self.of(kind).map(|object| object.key.clone()).collect();
        for key in &known {
            self.remove(key);
        }
        for object in objects {
            self.put(object);
        }
    }

    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Arc<Object>> {
        self.by_name[key.kind as usize].get(&key.name)
    }

    /// All objects of a kind, by name.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.by_name[kind as usize].values().map(|object| &**object)
    }

    /// Those in one namespace.
    pub(crate) fn within(&self, kind: Kind, namespace: &str) -> impl Iterator<Item = &Object> {
        let from = self.by_name[kind as usize].range(Name::new(namespace, "")..);
        from.map(|(_, object)| &**object)
            .take_while(move |object| object.namespace() == namespace)
    }

    /// The oldest first.
    pub(crate) fn about(&self, kind: Kind, subject: &Name) -> &[Arc<Object>] {
        self.by_subject.get(&subject.of(kind)).map_or(&[], Vec::as_slice)
    }

    /// Adds the objects of a YAML or JSON text with any number of documents. Other kinds are passed over. Returns what a
    /// person should know about the text.
    ///
    /// # Errors
    /// The first place that is not YAML.
    pub fn read_manifests(&mut self, text: &str) -> Result<ManifestReport, String> {
        let mut report = ManifestReport::default();
        let mut documents = vec![(1, String::new())];
        for (number, line) in (1..).zip(text.lines()) {
            let after = line.strip_prefix("---").map(str::trim);
            if after.is_some_and(|after| after.is_empty() || after.starts_with('#')) {
                documents.push((number + 1, String::new()));
            } else if let Some((_, document)) = documents.last_mut() {
                document.extend([line, "\n"]);
            }
        }
        for (first, document) in documents {
            let json = bellwether_config::yaml::values("the document", &document);
            self.put_manifest(
                &json.map_err(|error| format!("in the document from line {first} on: {error}"))?,
                &mut report,
            );
        }
        Ok(report)
    }

    fn put_manifest(&mut self, json: &Value, report: &mut ManifestReport) {
        let version = json["apiVersion"].as_str().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        // So that an Ingress of the old API is reported, and not passed over.
        let group = if group == "extensions" {
            Kind::Ingress.group()
        } else {
            group
        };
        let written = json["kind"].as_str().unwrap_or_default();
        let kind = Kind::find(group, written);
        if let Some(kind) = kind {
            self.put(Object::read(kind, json));
        }
        let is_object = !json["items"].is_array() && (!written.is_empty() || json["metadata"].is_object());
        report.objects += usize::from(is_object);
        if is_object
            && kind.is_none()
            && let Some(why) = Kind::why_unknown(group, written)
        {
            let text = |field| json["metadata"][field].as_str();
            let name: Vec<&str> = text("namespace").into_iter().chain(text("name")).collect();
            let object = format!("{written} {}", name.join("/"));
            report
                .left_out
                .push((object.trim().to_owned(), format!("it is left out: {why}")));
        }
        for item in json["items"].as_array().into_iter().flatten() {
            self.put_manifest(item, report);
        }
    }
}

/// What a text of manifests had in it.
#[derive(Debug, Default)]
pub struct ManifestReport {
    /// Number of objects, of any kind.
    pub objects: usize,
    /// Objects that seem to be meant for the translator and are of no kind that it reads, each with the reason.
    pub left_out: Vec<(String, String)>,
}

fn is_present(sidecar: &PodSidecar) -> bool {
    *sidecar != Sidecar::Absent.into()
}
