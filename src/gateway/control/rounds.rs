//! The loop, which owns all state. It takes every change that has arrived, translates once, and publishes the files.
//!
//! Writes run beside it and never delay files. The queue holds only names, so the latest value wins, and a target that is
//! already as it should be costs no request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::mesh::{Defaults, Identity};
use bellwether_translate::{Event, Key, Kind, Name, Object, Objects, Settings, Translation, Translator};
use kube::core::ApiResource;
use serde_json::Value;
use tokio::sync::{mpsc, watch as latest};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::health::{Figures, Health};
use super::last_good::{Content, LastGood};
use super::lease::Holder;
use super::mesh::Mesh;
use super::pods::{Pods, Summary};
use super::referenced::Referenced;
use super::serve::{Bundle, Published};
use super::watch::Update;
use super::workloads::{self, Part, Workloads};
use super::write::{self, Job, Target};
use super::{Change, api, now};
use crate::Problem;

const PARALLEL_WRITES: usize = 16;
/// Between attempts at what has failed.
const RETRY: Duration = Duration::from_secs(5);
/// Between looks at the Events about faults. The API server forgets them after an hour, and an Ingress has no other place for them.
const EVENT_RENEWAL: Duration = Duration::from_secs(60);

pub(super) struct Rounds {
    client: kube::Client,
    controller_name: String,
    publisher: latest::Sender<Option<Published>>,

    listed_kinds: BTreeSet<Kind>,
    listed_parts: BTreeSet<Part>,
    has_nodes: bool,
    /// With whether its pods are listed.
    mesh: Option<(Arc<Mesh>, bool)>,
    resources: BTreeMap<Kind, ApiResource>,
    objects: Objects,
    referenced: Referenced,
    /// Until the first files are published, what another replica has left.
    last_good: LastGood,
    workloads: Workloads,
    pods: Pods,
    holder: Holder,

    translator: Translator,
    /// Something that the translation depends on has changed.
    is_outdated: bool,
    /// Kinds with an object that has changed, perhaps in a way that the translation does not show.
    changed_kinds: BTreeSet<Kind>,
    summary: Summary,
    pod_failures: BTreeMap<Name, String>,
    translation: Translation,
    bundles: BTreeMap<Name, Arc<Bundle>>,

    due: BTreeSet<Target>,
    writing: BTreeSet<Target>,
    writes: JoinSet<(Target, Result<(), api::Error>)>,
    failed: BTreeMap<Target, Problem>,
}

impl Rounds {
    pub(super) fn new(
        client: kube::Client,
        settings: Settings,
        last_good: LastGood,
        publisher: latest::Sender<Option<Published>>,
    ) -> Self {
        let mut objects = Objects::default();
        let mut referenced = Referenced::default();
        for secret in &last_good.content.deleted {
            referenced.restore(secret, &mut objects);
        }
        Self {
            client,
            controller_name: settings.controller_name.clone(),
            publisher,
            listed_kinds: BTreeSet::new(),
            listed_parts: BTreeSet::new(),
            has_nodes: false,
            mesh: None,
            resources: BTreeMap::new(),
            objects,
            referenced,
            last_good,
            workloads: Workloads::default(),
            pods: Pods::default(),
            holder: Holder::Unknown,
            translator: Translator::new(settings),
            is_outdated: true,
            changed_kinds: Kind::ALL.into(),
            summary: Summary::default(),
            pod_failures: BTreeMap::new(),
            translation: Translation::default(),
            bundles: BTreeMap::new(),
            due: BTreeSet::new(),
            writing: BTreeSet::new(),
            writes: JoinSet::new(),
            failed: BTreeMap::new(),
        }
    }

    pub(super) fn enable_mesh(&mut self, mesh: Arc<Mesh>, identity: Identity, defaults: Defaults) {
        self.mesh = Some((mesh, false));
        self.translator.enable_mesh();
        self.translator.set_identity(identity);
        self.translator.set_mesh_defaults(defaults);
    }

    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Change>, health: Arc<Health>) {
        let mut figures = Figures::default();
        let mut cut_off = Problem::default();
        let mut retries = interval(RETRY);
        retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut renewals = interval(EVENT_RENEWAL);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            figures.is_writer = self.holder == Holder::Me;
            figures.gateways = self.bundles.len();
            figures.failing_writes = self.failed.len();
            health.record_turn(figures);
            tokio::select! {
                Some(change) = inbox.recv() => self.take(change),
                Some(Ok((target, result))) = self.writes.join_next() => self.conclude(target, result),
                _ = renewals.tick() => {
                    let faults = self.translation.events.iter().filter(|event| event.needs_attention());
                    self.due.extend(faults.cloned().map(Target::Event));
                }
                _ = retries.tick() => {
                    self.is_outdated |= self.referenced.retry(now());
                    self.due.extend(self.failed.keys().cloned());
                }
            }
            for _ in 0..inbox.len() {
                if let Ok(change) = inbox.try_recv() {
                    self.take(change);
                }
            }
            while let Some(Ok((target, result))) = self.writes.try_join_next() {
                self.conclude(target, result);
            }
            let is_awaited = |part: &Part| !part.is_optional() && !self.listed_parts.contains(part);
            if self.listed_kinds.len() < Kind::ALL.len()
                || Part::ALL.iter().any(is_awaited)
                || !self.has_nodes
                || matches!(self.mesh, Some((_, false)))
            {
                continue;
            }
            if let Some((mesh, _)) = &self.mesh
                && self.changed_kinds.remove(&Kind::BellwetherPolicy)
            {
                mesh.publish_leaders(&self.objects);
            }
            self.summarize_pods();
            if std::mem::take(&mut self.is_outdated) {
                let began = Instant::now();
                self.translate().await;
                figures.translations += 1;
                figures.translating += began.elapsed();
            }
            // A replica that starts without a Secret would take a certificate from pods that have it.
            if self.publisher.borrow().is_some() || self.referenced.is_complete() {
                self.publish();
            }
            if health.is_cut_off() {
                cut_off.report(
                    "the view of this replica is old: it serves no pods until it has caught up".to_owned(),
                );
                continue;
            }
            cut_off.end();
            if self.holder == Holder::Me {
                self.start_writes();
            }
        }
    }

    fn take(&mut self, change: Change) {
        if let Change::Objects(kind, _) = &change {
            self.changed_kinds.insert(*kind);
        }
        match change {
            Change::Objects(kind, Update::All(objects)) => {
                self.listed_kinds.insert(kind);
                self.objects.replace(kind, objects);
                self.is_outdated = true;
                let statuses = self.translation.statuses.keys().filter(|key| key.kind == kind);
                self.due.extend(statuses.cloned().map(Target::Status));
            }
            Change::Objects(_, Update::Put(object)) => {
                // Somebody else may have changed its status.
                if self.translation.statuses.contains_key(object.key()) {
                    self.due.insert(Target::Status(object.key().clone()));
                }
                self.is_outdated |= self.objects.put(object);
            }
            Change::Objects(_, Update::Remove(object)) => {
                self.is_outdated |= self.objects.remove(object.key());
            }
            Change::Versions(kind, update) => {
                self.listed_kinds.insert(kind);
                self.is_outdated |= self.referenced.update(kind, update, &self.translation.wanted);
            }
            Change::Served(kind, resource) => drop(self.resources.insert(kind, resource)),
            Change::Parts(part, update) => {
                if self.listed_parts.insert(part) {
                    self.due
                        .extend(self.translation.gateways.keys().cloned().map(Target::Workload));
                }
                self.due.extend(
                    self.workloads
                        .update(part, update)
                        .into_iter()
                        .map(Target::Workload),
                );
            }
            Change::Nodes(addresses, zones) => {
                if let Some((mesh, _)) = &self.mesh {
                    mesh.set_zones(zones);
                }
                self.has_nodes = true;
                self.is_outdated |= self.objects.set_nodes(&addresses);
            }
            Change::Pods(pods) => {
                self.mesh.iter_mut().for_each(|(_, has_pods)| *has_pods = true);
                for (name, pod) in pods {
                    self.is_outdated |= self.objects.set_pod(&name, pod);
                }
            }
            Change::Review(review, reply) => drop(reply.send(review.surroundings(&self.objects))),
            Change::Report(report) => self.pods.record(report),
            Change::Holder(holder) if holder == self.holder => {}
            Change::Holder(holder) => {
                match holder {
                    Holder::Me => tracing::info!("this replica writes"),
                    Holder::Other(address) => tracing::info!("the replica at {address} writes"),
                    Holder::Unknown => tracing::info!("no replica is known to write"),
                }
                self.holder = holder;
                self.due.insert(Target::LastGood);
                // They have reported to another replica.
                self.pods = Pods::default();
            }
        }
    }

    fn summarize_pods(&mut self) {
        let gateways = self.translation.gateways.iter();
        let gateways = gateways.map(|(name, output)| (name, output.stamp, self.workloads.ready_pods(name)));
        let summary = self.pods.summarize(gateways);
        if summary.undecided != self.summary.undecided {
            let held = self
                .translation
                .statuses
                .keys()
                .filter(|key| depends_on_pods(key));
            self.due.extend(held.cloned().map(Target::Status));
        }
        self.is_outdated |= summary.proxies != self.summary.proxies;
        self.summary = summary;

        let failures = self.workloads.pod_failures();
        if failures != self.pod_failures {
            self.translator.set_pod_failures(failures.clone());
            self.pod_failures = failures;
            self.is_outdated = true;
        }
    }

    async fn translate(&mut self) {
        self.referenced
            .fetch(&self.client, &self.translation.wanted, &mut self.objects)
            .await;
        let is_starting = self.publisher.borrow().is_none();
        let mut next = loop {
            for certificate in self.last_good.content.certificates.iter().filter(|_| is_starting) {
                self.translator.restore_certificate(certificate);
            }
            let next = block_in_place(|| self.translator.translate(&self.objects, &self.summary.proxies));
            if !self
                .referenced
                .fetch(&self.client, &next.wanted, &mut self.objects)
                .await
            {
                break next;
            }
        };
        next.events.extend(
            self.objects
                .of(Kind::Gateway)
                .filter_map(|gateway| self.lost_class(gateway)),
        );
        self.referenced.forget_others(&next.wanted, &mut self.objects);
        next.events.extend(self.referenced.warnings());
        if !is_starting || self.referenced.is_complete() {
            self.update_last_good();
        }
        let last = std::mem::replace(&mut self.translation, next);
        let next = &self.translation;

        for (key, status) in &next.statuses {
            if last.statuses.get(key) != Some(status) {
                self.due.insert(Target::Status(key.clone()));
            }
        }
        if let Some((mesh, _)) = &self.mesh {
            mesh.policies.update(&last.statuses, &next.statuses);
            mesh.gateways.lock().update(&last, next);
            *mesh.deleted_secrets.lock() = self.referenced.deadlines();
        }
        for event in next.events.difference(&last.events) {
            if event.needs_attention() {
                tracing::warn!(
                    "{}: {}",
                    event.object,
                    event.message.replace(char::is_control, " ")
                );
            }
            self.due.insert(Target::Event(event.clone()));
        }
        let gateways = last
            .statuses
            .keys()
            .chain(next.statuses.keys())
            .filter(|key| key.kind == Kind::Gateway);
        for key in gateways {
            let manifests =
                [&last, next].map(|round| round.gateways.get(&key.name).map(|output| &output.manifests));
            if manifests[0] != manifests[1] || last.statuses.get(key) != next.statuses.get(key) {
                self.due.insert(Target::Workload(key.name.clone()));
            }
        }
        // A replica that does not write would keep the names of all objects that there have ever been.
        self.due.retain(|target| match target {
            Target::LastGood => true,
            Target::Workload(name) => self.objects.get(&name.of(Kind::Gateway)).is_some(),
            Target::Finalizer(key) | Target::Status(key) => next.statuses.contains_key(key),
            Target::Event(event) => next.events.contains(event) || event.reason == NOT_APPLIED,
        });

        let bundles = next.gateways.iter().map(|(name, output)| {
            let same = self.bundles.get(name).filter(|bundle| bundle.is(output));
            (
                name.clone(),
                same.cloned().unwrap_or_else(|| Arc::new(Bundle::new(output))),
            )
        });
        self.bundles = bundles.collect();
    }

    fn update_last_good(&mut self) {
        let content = Content {
            certificates: self.translator.last_good_certificates(),
            deleted: self.referenced.deleted(&self.objects),
        };
        if self.last_good.content != content {
            self.last_good.content = content;
            self.due.insert(Target::LastGood);
        }
    }

    fn publish(&self) {
        if let Some((mesh, _)) = &self.mesh {
            mesh.publish(self.translator.services(), self.translator.sidecar_files());
        }
        let accounts = self.bundles.iter().filter_map(|(gateway, bundle)| {
            let uid = self.objects.get(&gateway.of(Kind::Gateway))?.uid();
            let account = self.workloads.get(Part::ServiceAccount, gateway, uid)?;
            Some((
                account["metadata"]["uid"].as_str()?.to_owned(),
                Arc::clone(bundle),
            ))
        });
        let published = Some(Published {
            accounts: accounts.collect(),
            holder: self.holder,
            sidecar_files: self.translator.sidecar_files(),
        });
        if *self.publisher.borrow() != published {
            self.publisher.send_replace(published);
        }
    }

    /// The warning for a Gateway that has our pods, but whose class does not exist.
    fn lost_class(&self, gateway: &Object) -> Option<Event> {
        let class = gateway
            .gateway_class()
            .filter(|class| self.objects.get(class).is_none())?;
        self.workloads
            .get(Part::Deployment, &gateway.key().name, gateway.uid())?;
        Some(Event {
            object: gateway.key().clone(),
            reason: "ClassNotFound",
            message: format!("{class} does not exist; the pods keep their last routes and endpoints"),
        })
    }

    fn start_writes(&mut self) {
        if self.changed_kinds.remove(&Kind::GatewayClass) | self.changed_kinds.remove(&Kind::Gateway) {
            let classes = self.objects.of(Kind::GatewayClass);
            self.due
                .extend(classes.map(|class| Target::Finalizer(class.key().clone())));
            let names = self.objects.of(Kind::Gateway).map(|gateway| &gateway.key().name);
            let unserved = names.filter(|name| !self.translation.gateways.contains_key(name));
            self.due.extend(unserved.cloned().map(Target::Workload));
        }
        let mut busy = Vec::new();
        while self.writes.len() < PARALLEL_WRITES
            && let Some(target) = self.due.pop_first()
        {
            if self.writing.contains(&target) {
                busy.push(target);
            } else if let Some(job) = self.job(&target) {
                self.writing.insert(target.clone());
                let client = self.client.clone();
                self.writes.spawn(async move { (target, job.run(&client).await) });
            } else {
                self.failed.remove(&target);
            }
        }
        self.due.extend(busy);
    }

    fn conclude(&mut self, target: Target, result: Result<(), api::Error>) {
        self.writing.remove(&target);
        let Err(error) = result else {
            self.failed.remove(&target).unwrap_or_default().end();
            return;
        };
        // The owner of a Gateway cannot read this log.
        if let Target::Workload(gateway) = &target
            && !error.is_conflict()
        {
            let event = Event {
                object: gateway.of(Kind::Gateway),
                reason: NOT_APPLIED,
                message: error.to_string(),
            };
            self.due.insert(Target::Event(event));
        }
        let text = format!("cannot write {target}: {error}");
        self.failed.entry(target).or_default().report(text);
    }

    /// None if there is nothing to write.
    fn job(&self, target: &Target) -> Option<Job> {
        match target {
            Target::LastGood => Some(Job::Keep(self.last_good.clone())),
            Target::Finalizer(class) => self.finalizer_job(class),
            Target::Workload(gateway) => {
                self.workload_job(gateway, self.objects.get(&gateway.of(Kind::Gateway))?)
            }
            Target::Status(key) => {
                let undecided = &self.summary.undecided;
                let is_held = match key.kind {
                    Kind::Gateway => undecided.contains(&key.name),
                    _ => depends_on_pods(key) && !undecided.is_empty(),
                };
                let object = self.objects.get(key).filter(|_| !is_held)?;
                Some(Job::Set {
                    field: "/status",
                    value: self.translation.statuses.get(key)?.merge(object, &write::now())?,
                    path: api::path(self.resources.get(&key.kind)?, &key.name) + "/status",
                    version: object.resource_version().to_owned(),
                })
            }
            Target::Event(event) => Some(Job::Event {
                event: event.clone(),
                api_version: self.resources.get(&event.object.kind)?.api_version.clone(),
                uid: self.objects.get(&event.object)?.uid().to_owned(),
            }),
        }
    }

    /// A class of ours has the finalizer for as long as a Gateway names it.
    fn finalizer_job(&self, key: &Key) -> Option<Job> {
        let class = self
            .objects
            .get(key)
            .filter(|_| self.translation.statuses.contains_key(key))?;
        let is_used = self
            .objects
            .of(Kind::Gateway)
            .any(|gateway| gateway.gateway_class().as_ref() == Some(key));
        let mut finalizers = class.finalizers().to_vec();
        match finalizers.iter().position(|name| name == FINALIZER) {
            None if is_used && !class.is_terminating() => finalizers.push(FINALIZER.to_owned()),
            Some(at) if !is_used => drop(finalizers.remove(at)),
            _ => return None,
        }
        Some(Job::Set {
            path: api::path(self.resources.get(&key.kind)?, &key.name),
            version: class.resource_version().to_owned(),
            field: "/metadata/finalizers",
            value: finalizers.into(),
        })
    }

    /// The parts of a deleted Gateway are left to the garbage collector.
    fn workload_job(&self, gateway: &Name, object: &Object) -> Option<Job> {
        if object.is_terminating() {
            return None;
        }
        let name = workloads::name(gateway);
        let live = |part| self.workloads.get(part, gateway, object.uid());
        let mut unwanted = vec![
            Part::PodDisruptionBudget,
            Part::Deployment,
            Part::Service,
            Part::ServiceAccount,
        ];
        if let Some(output) = self.translation.gateways.get(gateway) {
            let manifests = output.manifests.iter().filter_map(|manifest| {
                let part = Part::of(manifest).filter(|part| self.listed_parts.contains(part))?;
                unwanted.retain(|other| *other != part);
                let manifest = workloads::marked(manifest, &self.controller_name);
                let is_applied = live(part).is_some_and(|live| workloads::is_applied(&manifest, live));
                (!is_applied).then_some((part, manifest))
            });
            let manifests: Vec<_> = manifests.collect();
            if !manifests.is_empty() {
                return Some(Job::Apply { name, manifests });
            }
        } else if self.translation.statuses.contains_key(object.key())
            || self.objects.get(&object.gateway_class()?).is_none()
        {
            // A mistake must not end all traffic: pods keep their last files, unless another controller has the Gateway.
            return None;
        }
        let parts = unwanted.iter().filter_map(|part| {
            let metadata = &live(*part)?["metadata"];
            metadata["deletionTimestamp"]
                .is_null()
                .then(|| (*part, metadata["uid"].clone()))
        });
        let parts: Vec<(Part, Value)> = parts.collect();
        (!parts.is_empty()).then_some(Job::Delete { name, parts })
    }
}

const FINALIZER: &str = "gateway-exists-finalizer.gateway.networking.k8s.io";
/// Reason of the Event about manifests that the API server has refused.
const NOT_APPLIED: &str = "ManifestNotApplied";

fn depends_on_pods(key: &Key) -> bool {
    matches!(key.kind, Kind::Gateway | Kind::ListenerSet)
}
