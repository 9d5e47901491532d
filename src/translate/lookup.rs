//! The only way from a route to other objects. It notes what has been read, so that the result can be kept until that changes,
//! and it follows a reference into another namespace only with a ReferenceGrant.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bellwether_net::tls::{check_authorities, check_certificate};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{Namespaces, Reference};
use crate::check::Checker;
use crate::kind::{Key, Kind, Name};
use crate::mesh::Pod;
use crate::objects::{Object, Objects, Spec, Topic, Versions};
use crate::status::Fault;
use crate::translation::{Event, File};

/// Content of a Secret or ConfigMap that becomes a file of the pods.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Attachment {
    /// Made of the hash of the content, so that new content arrives with a reload and never half.
    pub(crate) name: Arc<str>,
    pub(crate) file: File,
}

impl Attachment {
    pub(crate) fn new(text: &str, extension: &str) -> Self {
        let file = File::new(text);
        let name = format!("{:032x}.{extension}", file.hash).into();
        Self { name, file }
    }

    pub(crate) fn path(&self) -> Value {
        (*self.name).into()
    }
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Certificate {
    pub(crate) pem: Attachment,
    pub(crate) names: Arc<[String]>,
}

/// What a Secret with a certificate was like when it was last read.
struct KnownSecret {
    uid: String,
    fingerprint: u128,
    problem: Option<String>,
    last_good: Option<Certificate>,
}

/// The last good content of a Secret whose certificate is invalid now, with its private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGoodCertificate {
    namespace: Arc<str>,
    name: Arc<str>,
    uid: String,
    pem: Arc<str>,
}

/// Shows no content.
impl fmt::Debug for LastGoodCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LastGoodCertificate({}/{})", self.namespace, self.name)
    }
}

/// What outlives a round, beside the results of routes.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) checker: Checker,
    /// True if the controller has sidecars.
    pub(crate) has_mesh: bool,
    /// True while a policy is checked before it is stored. Stand-ins replace the objects that its keys name.
    pub(crate) is_review: bool,
    secrets: BTreeMap<Name, KnownSecret>,
}

impl Memory {
    pub(crate) fn for_review() -> Self {
        Self {
            checker: Checker::for_review(),
            has_mesh: true,
            is_review: true,
            ..Self::default()
        }
    }

    pub(crate) fn last_good(&self) -> Vec<LastGoodCertificate> {
        let broken = self.secrets.iter().filter(|(_, known)| known.problem.is_some());
        let one = |(name, known): (&Name, &KnownSecret)| {
            Some(LastGoodCertificate {
                namespace: Arc::clone(&name.namespace),
                name: Arc::clone(&name.name),
                uid: known.uid.clone(),
                pem: Arc::clone(&known.last_good.as_ref()?.pem.file.text),
            })
        };
        broken.filter_map(one).collect()
    }

    /// Changes nothing for a Secret that has been read.
    pub(crate) fn restore(&mut self, kept: &LastGoodCertificate) {
        let name = Name::new(&kept.namespace, &kept.name);
        self.secrets.entry(name).or_insert_with(|| KnownSecret {
            uid: kept.uid.clone(),
            fingerprint: 0,
            problem: Some("it has not been read".to_owned()),
            last_good: certificate_of(&kept.pem).ok(),
        });
    }

    /// Forgets the keys that nothing may use any more.
    pub(crate) fn keep_only(&mut self, wanted: &BTreeSet<Key>) {
        self.secrets
            .retain(|name, _| wanted.contains(&name.of(Kind::Secret)));
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory").finish_non_exhaustive()
    }
}

/// What one Gateway makes of a policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PolicyReport {
    pub(crate) policy: Key,
    pub(crate) ancestor: Key,
    /// Of several reports for the same ancestor, one that is not fine is shown.
    pub(crate) is_fine: bool,
    /// JSON of the entry in `ancestors`.
    pub(crate) entry: String,
}

/// What the author of a policy should know. It joins the report for that ancestor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Remark {
    pub(crate) policy: Key,
    pub(crate) ancestor: Key,
    pub(crate) kind: RemarkKind,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RemarkKind {
    /// For the message of a policy that is accepted.
    Advice,
    UnprotectedPod,
}

/// What is found on the way.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// With their versions.
    pub(crate) topics: Vec<(Topic, u64)>,
    pub(crate) wanted: Vec<Key>,
    pub(crate) reports: Vec<PolicyReport>,
    pub(crate) remarks: Vec<Remark>,
    pub(crate) events: Vec<Event>,
}

impl Notes {
    /// True if nothing that was read has changed.
    pub(crate) fn hold(&self, objects: &Objects, parents: &Versions) -> bool {
        let version = |topic| objects.versions.of(topic).wrapping_add(parents.of(topic));
        self.topics.iter().all(|(topic, seen)| version(*topic) == *seen)
    }
}

pub(crate) struct Lookup<'a> {
    objects: &'a Objects,
    pub(crate) controller: &'a Arc<str>,
    pub(crate) memory: Memory,
    pub(crate) notes: Notes,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(objects: &'a Objects, controller: &'a Arc<str>, memory: Memory) -> Self {
        Self {
            objects,
            controller,
            memory,
            notes: Notes::default(),
        }
    }

    pub(crate) fn finish(mut self) -> (Notes, Memory) {
        self.notes.topics.sort_unstable();
        self.notes.topics.dedup();
        self.notes.topics.shrink_to_fit();
        self.notes.reports.sort_unstable();
        self.notes.reports.dedup();
        self.notes.remarks.sort_unstable();
        self.notes.remarks.dedup();
        (self.notes, self.memory)
    }

    fn read(&mut self, topic: Topic) {
        self.notes.topics.push((topic, self.objects.versions.of(topic)));
    }

    pub(crate) fn get(&mut self, kind: Kind, name: &Name) -> Option<&'a Object> {
        self.read(Topic::named(kind, name));
        let key = name.of(kind);
        let found = self.objects.get(&key).map(|object| &**object);
        // The name becomes part of a request to the API server.
        if kind.is_fetched() && is_fetchable(&name.namespace) && is_fetchable(&name.name) {
            self.notes.wanted.push(key);
        }
        found
    }

    /// The oldest first.
    pub(crate) fn about(&mut self, kind: Kind, subject: &Name) -> impl Iterator<Item = &'a Object> + use<'a> {
        self.read(Topic::about(kind, subject));
        self.objects.about(kind, subject).iter().map(|object| &**object)
    }

    pub(crate) fn unprotected(&mut self, namespace: &str) -> Vec<&'a Pod> {
        self.read(Topic::unprotected(namespace));
        self.objects.unprotected(namespace).collect()
    }

    pub(crate) fn nodes(&mut self) -> &'a [ipnet::IpNet] {
        self.read(Topic::nodes());
        &self.objects.nodes
    }

    pub(crate) fn warn(&mut self, object: &Object, fault: Fault) {
        self.notes.events.push(Event {
            object: object.key.clone(),
            reason: fault.reason,
            message: fault.message,
        });
    }

    pub(crate) fn report(&mut self, policy: &Object, ancestor: &Key, conditions: &[Value]) {
        let entry = json!({
            "ancestorRef": {
                "group": ancestor.kind.group(),
                "kind": ancestor.kind.name(),
                "namespace": ancestor.name.namespace,
                "name": ancestor.name.name,
            },
            "controllerName": self.controller,
            "conditions": conditions,
        });
        self.notes.reports.push(PolicyReport {
            policy: policy.key.clone(),
            ancestor: ancestor.clone(),
            is_fine: conditions.iter().all(|condition| condition["status"] == "True"),
            entry: entry.to_string(),
        });
    }

    /// The object that `from` refers to. `missing` is the reason if there is none.
    pub(crate) fn follow(
        &mut self,
        from: &Object,
        to: &Key,
        missing: &'static str,
    ) -> Result<&'a Object, Fault> {
        if *to.name.namespace != *from.namespace() && !self.is_granted(from, to) {
            let message = format!("no ReferenceGrant in the namespace of {to} permits this reference");
            return Err(Fault::new("RefNotPermitted", message));
        }
        self.find(to, missing)
    }

    /// The same for a reference that needs no grant.
    pub(crate) fn find(&mut self, to: &Key, missing: &'static str) -> Result<&'a Object, Fault> {
        let found = self
            .get(to.kind, &to.name)
            .filter(|object| !matches!(object.spec, Spec::Ignored));
        found.ok_or_else(|| Fault::new(missing, format!("{to} does not exist")))
    }

    fn is_granted(&mut self, from: &Object, to: &Key) -> bool {
        let is_source = |source: &Reference| {
            source.is(from.key.kind) && source.namespace.as_deref() == Some(from.namespace())
        };
        let is_target = |target: &Reference| {
            target.is(to.kind) && (target.name.is_empty() || *target.name == *to.name.name)
        };
        let mut grants = self.about(
            Kind::ReferenceGrant,
            &Name::new(&to.name.namespace, from.namespace()),
        );
        grants.any(|grant| match &grant.spec {
            Spec::Grant(grant) => grant.from.iter().any(is_source) && grant.to.iter().any(is_target),
            _ => false,
        })
    }

    /// True if `owner` lets `guest` attach. `usual` is the default of `from`.
    pub(crate) fn admits(
        &mut self,
        owner: &Object,
        allowed: &Namespaces,
        usual: &str,
        guest: &Object,
    ) -> bool {
        match (allowed.from.as_deref().unwrap_or(usual), &allowed.selector) {
            ("All", _) => true,
            ("Same", _) => owner.namespace() == guest.namespace(),
            ("Selector", Some(selector)) => {
                let namespace = self.get(Kind::Namespace, &Name::new("", guest.namespace()));
                namespace.is_some_and(
                    |found| matches!(&found.spec, Spec::Data(labels) if selector.matches(labels)),
                )
            }
            _ => false,
        }
    }

    /// The certificate in a Secret. With a fault there can still be one: the last good content.
    pub(crate) fn certificate(
        &mut self,
        from: &Object,
        to: &Reference,
        invalid: &'static str,
    ) -> (Option<Certificate>, Option<Fault>) {
        if to.kind_or(Kind::Secret) != Some(Kind::Secret) {
            let message = format!("a certificate must be in a Secret, not in a {}", to.shown_kind());
            return (None, Some(Fault::new(invalid, message)));
        }
        let key = to.seen_from(from.namespace()).of(Kind::Secret);
        let secret = match self.follow(from, &key, invalid) {
            Ok(secret) => secret,
            Err(fault) => return (None, Some(fault)),
        };
        let known = match self.memory.secrets.remove(&key.name) {
            Some(known) if known.fingerprint == secret.fingerprint => known,
            before => {
                let before = before.filter(|before| before.uid == secret.uid());
                let now = read_certificate(secret);
                KnownSecret {
                    uid: secret.uid().to_owned(),
                    fingerprint: secret.fingerprint,
                    problem: now.as_ref().err().cloned(),
                    last_good: now.ok().or_else(|| before?.last_good),
                }
            }
        };
        let certificate = known.last_good.clone();
        let fault = known.problem.as_ref().map(|problem| match certificate {
            Some(_) => Fault::new(
                invalid,
                format!("{key}: {problem}; its last good content stays in use"),
            ),
            None => Fault::new(invalid, format!("{key}: {problem}")),
        });
        self.memory.secrets.insert(key.name, known);
        (certificate, fault)
    }

    /// The usable ones of some authorities in one file, and the fault of the first that is not.
    pub(crate) fn authorities(
        &mut self,
        from: &Object,
        references: &[Reference],
        wrong_kind: &'static str,
    ) -> (Option<Attachment>, Option<Fault>) {
        let mut usable = Vec::new();
        let mut fault = None;
        for to in references {
            match self.authority(from, to, wrong_kind) {
                Ok(pem) => usable.push(pem),
                Err(found) => fault = fault.or(Some(found)),
            }
        }
        (
            (!usable.is_empty()).then(|| Attachment::new(&usable.join("\n"), "pem")),
            fault,
        )
    }

    fn authority(
        &mut self,
        from: &Object,
        to: &Reference,
        wrong_kind: &'static str,
    ) -> Result<&'a str, Fault> {
        const INVALID: &str = "InvalidCACertificateRef";
        let Some(kind) = to.kind_or(Kind::ConfigMap).filter(|kind| kind.is_fetched()) else {
            let message = format!(
                "authorities must be in a ConfigMap or Secret, not in a {}",
                to.shown_kind()
            );
            return Err(Fault::new(wrong_kind, message));
        };
        let key = to.seen_from(from.namespace()).of(kind);
        let pem = self.follow(from, &key, INVALID)?.data("ca.crt");
        let pem = pem.ok_or_else(|| Fault::new(INVALID, format!("{key} has no `ca.crt`")))?;
        check_authorities(pem)
            .map_err(|problem| Fault::new(INVALID, format!("{key}: `ca.crt` {problem}")))?;
        Ok(pem)
    }
}

pub(crate) fn is_fetchable(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.bytes().all(is_allowed)
}

fn read_certificate(secret: &Object) -> Result<Certificate, String> {
    let (Some(chain), Some(key)) = (secret.data("tls.crt"), secret.data("tls.key")) else {
        return Err("it needs `tls.crt` and `tls.key`".to_owned());
    };
    certificate_of(&format!("{chain}\n{key}"))
}

fn certificate_of(pem: &str) -> Result<Certificate, String> {
    let names = check_certificate(pem).map_err(|problem| format!("`tls.crt` or `tls.key` {problem}"))?;
    Ok(Certificate {
        pem: Attachment::new(pem, "pem"),
        names: names.into(),
    })
}

/// A reference to a parent as the API server stores it.
pub(crate) fn parent_reference(written: &Reference, kind: Kind) -> Value {
    let mut reference = json!({ "group": kind.group(), "kind": kind.name(), "name": written.name });
    if let Some(namespace) = &written.namespace {
        reference["namespace"] = json!(namespace);
    }
    if let Some(section) = &written.section_name {
        reference["sectionName"] = json!(section);
    }
    if let Some(port) = written.port {
        reference["port"] = json!(port);
    }
    reference
}
