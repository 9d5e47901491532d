//! The directory of a sidecar with a controller, which has all pods and slices too. Nothing here asks the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::directory::{Service, Services};

use super::hints::Place;
use super::pods::{PodEntry, PodSidecar};
use super::sidecars::{PodKey, PodSidecars};
use super::slices::EndpointSlices;
use super::{EndpointSlice, Entries, EntryKind, ServiceDirectory, ServiceFollower};
use crate::discovery::DiscoveryEvent;
use bellwether_net::tls::Sidecar;

/// Longest wait for the changes that the controller has gathered.
const PATIENCE: Duration = Duration::from_secs(1);

/// What the controller has said.
#[derive(Debug)]
pub struct Told {
    entries: Entries,
    /// The keys of pods, after each of their addresses.
    pods: BTreeSet<(IpAddr, Arc<str>)>,
    /// The controller knew nothing newer at this time.
    current_at: Option<Instant>,
    /// Ends the wait of the poll.
    hurry: Arc<Notify>,
    /// By cluster, the pod that is a member whether it is ready or not.
    kept: BTreeMap<Arc<str>, IpAddr>,
}

/// The pod at an address.
#[derive(Debug)]
pub struct KnownPod {
    /// `NAME.NAMESPACE`
    pub name: String,
    /// The same of its headless Service.
    pub service: Option<String>,
    /// What a call meets.
    pub sidecar: PodSidecar,
}

impl ServiceDirectory {
    /// An empty directory that a controller fills. `hurry` is notified when a connection waits for its news.
    pub(crate) fn with_controller(own_namespace: &str, hurry: Arc<Notify>) -> Self {
        let mut services = Services::default();
        own_namespace.clone_into(&mut services.own_namespace);
        Self {
            services: Some(services),
            told: Some(Told {
                entries: Entries::default(),
                pods: BTreeSet::new(),
                current_at: None,
                hurry,
                kept: BTreeMap::new(),
            }),
            failure: None,
        }
    }

    /// None without a controller.
    pub const fn told(&self) -> Option<&Told> {
        self.told.as_ref()
    }

    /// Sets or removes an entry of the controller.
    pub(crate) fn set(&mut self, key: &str, text: Option<&str>) {
        let (Some(told), Some(services)) = (&mut self.told, &mut self.services) else {
            return;
        };
        if told.entries.text(key).as_deref() == text {
            return;
        }
        let key: Arc<str> = key.into();
        let is = |kind: EntryKind| key.starts_with(kind.prefix());
        let service = |entries: &Entries| {
            is(EntryKind::Service)
                .then(|| entries.read::<Service>(&key))
                .flatten()
        };
        let addresses = |entries: &Entries| {
            let pod = is(EntryKind::Pod)
                .then(|| entries.read::<PodEntry>(&key))
                .flatten();
            pod.unwrap_or_default()
                .ips
                .into_iter()
                .map(|ip| (ip, Arc::clone(&key)))
        };
        if let Some(before) = service(&told.entries) {
            services.remove(&before.metadata);
        }
        for before in addresses(&told.entries) {
            told.pods.remove(&before);
        }
        told.entries.set(&key, text);
        told.pods.extend(addresses(&told.entries));
        if let Some(service) = service(&told.entries) {
            services.insert(service);
        }
    }

    /// Writes the entries to a new file in memory, and keeps them and their changes only there.
    pub(crate) fn keep_in(&mut self, path: &std::path::Path) -> std::io::Result<()> {
        self.told
            .iter_mut()
            .try_for_each(|told| told.entries.keep_in(path))
    }

    /// Keeps the pod at this address in a cluster while its Service lists it, ready or not. True if that is a change.
    pub fn keep_member(&mut self, cluster: &Arc<str>, address: Option<IpAddr>) -> bool {
        self.told.as_mut().is_some_and(|told| match address {
            Some(address) => told.kept.insert(Arc::clone(cluster), address) != Some(address),
            None => told.kept.remove(cluster).is_some(),
        })
    }

    /// What [`Self::keep_member`] has set.
    pub fn kept_member(&self, cluster: &str) -> Option<IpAddr> {
        self.told.as_ref()?.kept.get(cluster).copied()
    }

    /// Notes that the controller has answered a poll that was sent at this time.
    pub(crate) fn confirm(&mut self, asked: Instant) {
        if let Some(told) = &mut self.told {
            told.current_at = Some(asked);
        }
    }
}

impl Told {
    /// All of it.
    pub const fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Of two pods with one address, this is the one that is not terminating.
    pub fn pod_at(&self, address: IpAddr) -> Option<KnownPod> {
        let keys = self
            .pods
            .range((address, Arc::default())..)
            .take_while(|(known, _)| *known == address);
        let pods = keys.filter_map(|(_, key)| Some((key, self.entries.read::<PodEntry>(key)?)));
        let (key, pod) = pods.min_by_key(|(_, pod)| pod.terminating)?;
        let (namespace, name) = key.strip_prefix(EntryKind::Pod.prefix())?.split_once('/')?;
        Some(KnownPod {
            name: format!("{name}.{namespace}"),
            sidecar: pod.sidecar(namespace),
            service: pod.subdomain.map(|service| format!("{service}.{namespace}")),
        })
    }

    /// The name of the first Service in this namespace that has this port of a pod. It reads all slices of the namespace.
    pub fn service_leading_to(&self, namespace: &str, address: SocketAddr) -> Option<String> {
        let mention = format!("\"{}\"", address.ip());
        let prefix = EntryKind::Slice.key(namespace, "");
        let keys = self.entries.keys(&prefix);
        keys.filter(|key| self.entries.text(key).is_some_and(|text| text.contains(&mention)))
            .filter_map(|key| self.entries.read::<EndpointSlice>(key))
            .find(|slice| slice.leads_to(address))
            .map(|slice| slice.service().to_owned())
    }

    /// The sidecar of some pod of a Service, if one has any. `port` is that of the pods.
    pub fn any_sidecar(&self, namespace: &str, service: &str, port: u16) -> Option<Sidecar> {
        let pods = self.slices(namespace, service, None).pods();
        let mut sidecars = pods
            .iter()
            .filter_map(|pod| Some(self.sidecar(pod, namespace)?.at(port)));
        sidecars.find(|sidecar| matches!(sidecar, Sidecar::Of(_)))
    }

    /// The zone of a node that has an endpoint of any Service.
    fn zone_of(&self, node: &str) -> Option<String> {
        let mention = format!("{node:?},\"zone\"");
        let mut keys = self.entries.keys(EntryKind::Slice.prefix());
        let key = keys.find(|key| self.entries.text(key).is_some_and(|text| text.contains(&mention)))?;
        self.entries.read::<EndpointSlice>(key)?.zone_of(node)
    }

    fn slices(&self, namespace: &str, service: &str, kept: Option<IpAddr>) -> EndpointSlices {
        let mut slices = EndpointSlices::default();
        for mut slice in self.entries.slices(namespace, service) {
            if let Some(address) = kept {
                slice.keep(address);
            }
            slices.put(slice);
        }
        slices
    }

    /// None for a pod that is gone, or that is on its way.
    fn sidecar(&self, pod: &PodKey, namespace: &str) -> Option<PodSidecar> {
        match pod {
            PodKey::Address(address) => Some(
                self.pod_at(*address)
                    .map_or(Sidecar::Outside.into(), |pod| pod.sidecar),
            ),
            PodKey::Reference(wanted) => {
                let namespace = wanted.namespace.as_deref().unwrap_or(namespace);
                let pod: PodEntry = self
                    .entries
                    .read(&EntryKind::Pod.key(namespace, wanted.name.as_ref()?))?;
                (wanted.uid.as_ref())
                    .is_none_or(|uid| *uid == pod.uid)
                    .then(|| pod.sidecar(namespace))
            }
        }
    }

    fn event(&self, cluster: &mut ServiceFollower, namespace: &str) -> DiscoveryEvent {
        let slices = self.slices(
            namespace,
            &cluster.service.name,
            self.kept.get(&cluster.cluster).copied(),
        );
        let known = slices
            .pods()
            .into_iter()
            .filter_map(|pod| self.sidecar(&pod, namespace).map(|sidecar| (pod, sidecar)));
        let sidecars = PodSidecars::told(known.collect(), cluster.place.clone());
        cluster.update(&slices, Some(&sidecars), namespace, Instant::now())
    }
}

/// Waits a moment for the changes that the controller has gathered, unless it is known to be away.
pub async fn refresh(mut directory: watch::Receiver<ServiceDirectory>) {
    let now = Some(Instant::now());
    let is_done = |directory: &ServiceDirectory| {
        directory.failure.is_some() || directory.told().is_none_or(|told| told.current_at >= now)
    };
    directory.borrow().told().inspect(|told| told.hurry.notify_one());
    drop(timeout(PATIENCE, directory.wait_for(is_done)).await);
}

/// Follows Services of one namespace in the directory, until the task is dropped.
pub async fn follow_told(
    mut directory: watch::Receiver<ServiceDirectory>,
    namespace: Arc<str>,
    mut clusters: Vec<ServiceFollower>,
    events: mpsc::Sender<DiscoveryEvent>,
) {
    // Changes to Services that nobody here has followed may be some seconds late.
    refresh(directory.clone()).await;
    for Place { node, zone } in clusters.iter_mut().map(|cluster| &mut cluster.place) {
        *zone = zone
            .take()
            .or_else(|| directory.borrow().told()?.zone_of(node.as_ref()?));
    }
    loop {
        directory.mark_unchanged();
        for cluster in &mut clusters {
            let Some(event) = directory
                .borrow()
                .told()
                .map(|told| told.event(cluster, &namespace))
            else {
                return;
            };
            drop(events.send(event).await);
        }
        let changed = match clusters.iter().filter_map(|cluster| cluster.held_until).min() {
            Some(end) => timeout_at(end, directory.changed()).await.unwrap_or(Ok(())),
            None => directory.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::{Entry, KubernetesService, ServicePort};
    use super::*;

    fn pod(name: &str, ips: &[&str], deleted: Option<&str>) -> Entry {
        let ips: Value = ips.iter().map(|ip| json!({ "ip": ip })).collect();
        let pod = json!({
            "metadata": { "name": name, "namespace": "shop", "uid": name, "deletionTimestamp": deleted, "labels": { "bellwether/mesh": "true" } },
            "spec": { "serviceAccountName": name, "initContainers": [{ "name": "bellwether" }] },
            "status": { "podIPs": ips },
        });
        Entry::of_pod(&serde_json::from_value(pod).unwrap())
    }

    fn with(entries: &[&Entry]) -> ServiceDirectory {
        let mut directory = ServiceDirectory::with_controller("shop", Arc::default());
        for entry in entries {
            directory.set(&entry.key, Some(&entry.text));
        }
        directory
    }

    #[test]
    fn every_address_leads_to_the_pod_that_has_it_now() {
        let (old, new) = (
            pod("a", &["10.0.0.1"], Some("then")),
            pod("b", &["10.0.0.1", "fd00::1"], None),
        );
        let mut directory = with(&[&new, &old]);
        let names = |directory: &ServiceDirectory| {
            ["10.0.0.1", "fd00::1"].map(|ip| {
                directory
                    .told()
                    .unwrap()
                    .pod_at(ip.parse().unwrap())
                    .map(|pod| pod.name)
                    .unwrap_or_default()
            })
        };
        assert_eq!(names(&directory), ["b.shop", "b.shop"]);
        directory.set(&new.key, None);
        assert_eq!(names(&directory), ["a.shop", ""]);
        assert_eq!(
            directory.told.unwrap().entries.digest(),
            with(&[&old]).told.unwrap().entries.digest()
        );
    }

    #[test]
    fn an_endpoint_is_not_called_before_its_pod_is_known() {
        let slice = json!({
            "metadata": { "name": "db-1", "namespace": "shop", "resourceVersion": "1", "labels": { "kubernetes.io/service-name": "db" } },
            "endpoints": [{ "addresses": ["10.0.0.1"], "targetRef": { "kind": "Pod", "name": "a", "uid": "a" }, "nodeName": "n", "zone": "z" }],
        });
        let slice = Entry::of_slice(&slice).unwrap();
        // The slice has no ports, as that of a headless Service may.
        let service = KubernetesService {
            name: "db".to_owned(),
            port: ServicePort::Target(5432),
            node: None,
            hold: Duration::ZERO,
        };
        let mut cluster = ServiceFollower::new("db".into(), service, &[]);
        assert_eq!(
            with(&[&slice]).told.unwrap().event(&mut cluster, "shop").members,
            Some(Vec::new())
        );
        let told = with(&[&slice, &pod("a", &[], None)]).told.unwrap();
        let members = told.event(&mut cluster, "shop").members.unwrap();
        assert_eq!(members[0].address.to_string(), "10.0.0.1:5432");
        assert_eq!(
            Sidecar::in_labels(&members[0].labels),
            Sidecar::Of("shop/a".into())
        );
        assert_eq!(told.zone_of("n").as_deref(), Some("z"));
    }

    #[test]
    fn only_the_kept_pod_is_a_member_without_being_ready() {
        let unready = |ip: &str| json!({ "addresses": [ip], "conditions": { "ready": false } });
        let slice = json!({
            "metadata": { "name": "db-1", "namespace": "shop", "resourceVersion": "1", "labels": { "kubernetes.io/service-name": "db" } },
            "endpoints": [unready("10.0.0.1"), unready("10.0.0.2")],
        });
        let mut directory = with(&[&Entry::of_slice(&slice).unwrap()]);
        let service = KubernetesService {
            name: "db".to_owned(),
            port: ServicePort::Target(5432),
            node: None,
            hold: Duration::ZERO,
        };
        let mut members = |kept: &str| {
            assert!(directory.keep_member(&"db".into(), kept.parse().ok()));
            let mut cluster = ServiceFollower::new("db".into(), service.clone(), &[]);
            let members = directory
                .told()
                .unwrap()
                .event(&mut cluster, "shop")
                .members
                .unwrap();
            Vec::from_iter(members.iter().map(|member| member.address.to_string()))
        };
        assert_eq!(members("10.0.0.2"), ["10.0.0.2:5432"]);
        assert!(members("10.0.0.3").is_empty(), "it has left the Service");
        assert!(members("none").is_empty());
    }

    #[test]
    fn a_load_balancer_stands_for_its_service_unless_calls_really_go_there() {
        let service = json!({
            "metadata": { "name": "web", "namespace": "shop", "resourceVersion": "1" },
            "spec": { "externalIPs": ["10.0.0.1"], "ports": [{ "port": 80 }] },
            "status": { "loadBalancer": { "ingress": [{ "ip": "10.0.0.2" }, { "ip": "10.0.0.3", "ipMode": "Proxy" }] } },
        });
        let service = Entry::of_service(&service).unwrap();
        let mut directory = with(&[&service]);
        let found = |directory: &ServiceDirectory| {
            [1, 2, 3].map(|host| directory.find(([10, 0, 0, host], 80).into()).is_some())
        };
        assert_eq!(found(&directory), [true, true, false]);
        directory.set(&service.key, None);
        assert_eq!(found(&directory), [false; 3]);
    }
}
