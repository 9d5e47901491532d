//! The mesh: its settings, and what a captured connection is to it.
//!
//! A worker looks the destination of a new connection up in the directory of Services. It enters a Service that is not followed
//! yet in [`MeshState`], and waits until the supervisor has published a route and a cluster for it. The connection keeps its
//! [`MeshConnection`] for life, so no later snapshot can turn it into plain text.

mod addresses;
mod compile;
mod egress;
mod followed;
mod names;
mod neighbours;
mod plain_text;
mod probes;
mod targets;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::addresses::PodAddresses;
use self::addresses::PodAnswer;
#[cfg(test)]
pub(crate) use self::compile::follow;
pub use self::compile::{MeshPlan, follow_services};
pub(crate) use self::compile::{caller_rules, egress, of_cluster, plan, settings};
pub use self::egress::{Clearance, Egress};
pub use self::followed::{FollowState, FollowedService, FollowedServices};
pub use self::names::{AnswerStream, PodNames};
pub use self::plain_text::{PlainText, PlainTextLog, PlainTextUse};
pub use self::probes::{KubeletProbes, ProbedPort};
pub use self::targets::DirectCall;
use super::{ClusterId, Route};
use bellwether_net::tls::{MeshTls, Sidecar};
pub use bellwether_remote::discovery::kubernetes::PortProtocol;
use bellwether_remote::discovery::kubernetes::{CalledPort, EntryKind, Pod, ServiceDirectory, refresh};
use bellwether_remote::kubernetes::KubernetesApi;
use bellwether_route::addresses::Addresses;

/// Longest wait of a connection for each answer of the API server.
const PATIENCE: Duration = Duration::from_secs(3);

/// Longest wait with a controller, where the sidecar waits only for its own reload.
const PATIENCE_FOR_SHARE: Duration = Duration::from_secs(15);

/// Settings of the mesh.
#[derive(Debug)]
pub struct Mesh {
    /// True if plain text is refused.
    pub is_strict: bool,
    /// Patterns of `NAME.NAMESPACE` that may be called in plain text all the same.
    pub plain_text: Box<[String]>,
    /// Addresses that pods and Services can have.
    pub networks: Box<[Addresses]>,
    /// Time without a connection after which a Service is no longer followed.
    pub idle_timeout: Duration,
    /// The API server.
    pub api: KubernetesApi,
    /// TLS with other sidecars.
    pub tls: Arc<MeshTls>,
    /// Route of the kubelet's probes.
    pub probe_route: Arc<Route>,
    /// What is kept over reloads.
    pub state: Arc<MeshState>,
}

/// What the mesh has learned.
#[derive(Debug, Default)]
pub struct MeshState {
    /// All Services.
    pub directory: watch::Sender<ServiceDirectory>,
    /// Services that have been called lately.
    pub followed: FollowedServices,
    /// Pods that were called by their address.
    pub addresses: PodAddresses,
    /// The names under which this pod has received addresses.
    pub names: PodNames,
    /// This pod.
    pub own_pod: watch::Sender<OwnPod>,
    /// Probes of this pod.
    pub probes: ArcSwap<KubeletProbes>,
    /// Recent connections without mutual TLS.
    pub plain_text: PlainTextLog,
}

/// The pod of this sidecar, as the API server last described it.
#[derive(Debug, Default)]
pub struct OwnPod {
    /// None if it never has.
    pub pod: Option<Pod>,
    /// The zone of its node, if a controller has told it.
    pub zone: Option<String>,
    /// True once the first question has succeeded or failed.
    pub has_answered: bool,
}

impl MeshState {
    /// Name of the node of this pod, if it is known.
    pub fn own_node(&self) -> Option<String> {
        self.own_pod.borrow().pod.as_ref()?.node().map(str::to_owned)
    }

    /// Zone of that node, if a controller has told it.
    pub fn own_zone(&self) -> Option<String> {
        self.own_pod.borrow().zone.clone()
    }

    /// Waits for the first answers about the Services and about this pod.
    pub async fn answered(&self) {
        drop(
            self.directory
                .subscribe()
                .wait_for(ServiceDirectory::has_answered)
                .await,
        );
        drop(self.own_pod.subscribe().wait_for(|own| own.has_answered).await);
    }
}

/// The routes and clusters of followed Services, which are the last ones of their snapshot.
#[derive(Debug, Default)]
pub struct ServiceRoutes {
    /// Route and cluster, by the name of the route.
    pub by_name: HashMap<Arc<str>, (Arc<Route>, ClusterId)>,
}

/// What a captured connection is to the mesh.
#[derive(Debug)]
pub enum MeshConnection {
    /// Outbound to a Service, which is followed for as long as this is held.
    ToService(Arc<FollowedService>),
    /// Outbound to the address that was called.
    ToAddress(Sidecar, Option<PlainTextUse>),
    /// Inbound in plain text.
    Plain(PlainTextUse),
    /// Inbound in plain text from the node, to a port with probes.
    FromNode,
}

impl Mesh {
    /// True if a pod or a Service can have this address.
    pub fn has_in_networks(&self, address: IpAddr) -> bool {
        (self.networks.iter()).any(|entry| entry.contains(address))
    }

    /// Finds out what an outbound connection is for, whether its Service says that it speaks HTTP, and what is at the address if
    /// that is not one of a Service.
    pub async fn resolve(
        &self,
        destination: SocketAddr,
    ) -> (MeshConnection, Option<bool>, Option<DirectCall>) {
        let mut directory = self.state.directory.subscribe();
        drop(timeout(PATIENCE, directory.wait_for(ServiceDirectory::has_answered)).await);
        let find = || directory.borrow().find(destination);
        let mut pod = None;
        let mut port = find();
        if port.is_none() {
            pod = Box::pin(self.pod_at(destination.ip())).await;
            // A Service can be called before its event has arrived.
            port = find();
        }
        if let Some(port) = port {
            let (role, is_http) = self.to_service(port).await;
            return (role, is_http, None);
        }
        let call = Box::pin(self.direct_call(destination, pod.as_ref())).await;
        let (name, sidecar) = pod.map_or((None, Sidecar::Unknown), |pod| {
            let admitted = pod.service.filter(|service| self.admits_plain_text(service));
            (admitted.or(pod.name), pod.sidecar.at(destination.port()))
        });
        let name = name.unwrap_or_else(|| destination.ip().to_string().into());
        (
            self.to_address(&name, destination.port(), sidecar),
            None,
            Some(call),
        )
    }

    /// True for the address of a Service whose owner has given it routes or policies.
    pub fn has_share_at(&self, destination: SocketAddr) -> bool {
        let directory = self.state.directory.borrow();
        let called = directory.told().zip(directory.find(destination));
        called.is_some_and(|(told, port)| {
            told.entries()
                .text(&EntryKind::Share.key(&port.namespace, &port.service))
                .is_some()
        })
    }

    /// What is at an address that is no Service; none if that is unknown.
    async fn pod_at(&self, address: IpAddr) -> Option<PodAnswer> {
        let MeshState {
            directory,
            addresses,
            own_pod,
            ..
        } = &*self.state;
        let outside = || PodAnswer::from(None);
        let told = || directory.borrow().told()?.pod_at(address).map(PodAnswer::from);
        if let Some(known) = told().or_else(|| (!self.has_in_networks(address)).then(outside)) {
            return Some(known);
        }
        if directory.borrow().told().is_some() {
            let news = refresh(directory.subscribe());
            addresses
                .find(address, async {
                    news.await;
                    Ok(None)
                })
                .await;
            return Some(told().unwrap_or_else(outside));
        }
        if !directory.borrow().is_listed() {
            return None;
        }
        let found = addresses.find(address, self.search(address)).await;
        found.or_else(|| {
            let own = own_pod.borrow().pod.as_ref()?.addresses();
            (!neighbours::may_be_pod(address, &own, &self.networks)).then(outside)
        })
    }

    /// The question to the API server. It selects pods only by their first address, which has the family of the node's first.
    fn search(&self, address: IpAddr) -> impl Future<Output = addresses::Found> + Send + use<> {
        let address = address.to_canonical();
        let own = self
            .state
            .own_pod
            .borrow()
            .pod
            .as_ref()
            .map(Pod::addresses)
            .unwrap_or_default();
        let first = own
            .first()
            .copied()
            .or_else(|| self.state.probes.load().sources.first().copied());
        let may_be_second = first.is_some_and(|first| first.is_ipv4() != address.is_ipv4())
            && self.has_in_networks(address)
            && neighbours::may_be_pod(address, &own, &self.networks);
        let api = self.api.clone();
        let state = Arc::clone(&self.state);
        async move {
            if !may_be_second {
                return addresses::search(api, address).await;
            }
            let last = state.addresses.last_name(address);
            Box::pin(Pod::at_any(&api, address, last.as_deref())).await
        }
    }

    /// Lets probes come from an address that has sent the kubelet's key. Pods may be able to read that key, so theirs do not count.
    pub async fn learn_probe_source(&self, address: IpAddr) {
        let address = address.to_canonical();
        let is_known = self.state.probes.load().is_source(address);
        if !is_known
            && Box::pin(self.pod_at(address))
                .await
                .is_some_and(|found| found.name.is_none())
        {
            tracing::info!(%address, "the kubelet's probes come from another address of the node");
            self.state.probes.rcu(|probes| probes.with_learned(address));
        }
    }

    /// `NAME.NAMESPACE` of the pod that has this address, if that is known by now.
    pub fn name_at(&self, address: IpAddr) -> Option<Arc<str>> {
        let told = self
            .state
            .directory
            .borrow()
            .told()
            .map(|told| told.pod_at(address.to_canonical()));
        told.map_or_else(
            || self.state.addresses.name_by(address, self.search(address)),
            |pod| Some(pod?.name.into()),
        )
    }

    /// How inbound connections to this port are parsed whatever their callers say: by the Services of this pod, or else by
    /// `http_ports`.
    pub async fn own_protocol(&self, port: u16, http_ports: &[u16]) -> PortProtocol {
        // Less than the kubelet waits for a probe.
        drop(timeout(Duration::from_millis(500), self.state.answered()).await);
        let own = self.state.own_pod.borrow();
        let declared = (own.pod.as_ref())
            .and_then(|pod| self.state.directory.borrow().protocol_in(pod, port, http_ports));
        declared.unwrap_or_else(|| PortProtocol::from_is_http(http_ports.contains(&port)))
    }

    async fn to_service(&self, port: CalledPort) -> (MeshConnection, Option<bool>) {
        if (!port.is_node_local || self.state.own_node().is_some())
            && let Some(service) = self.state.followed.enter(&port)
            && self.can_call(&service).await
        {
            return (MeshConnection::ToService(service), port.is_http);
        }
        let name = format!("{}.{}", port.service, port.namespace);
        let directory = self.state.directory.borrow();
        let known = directory.told().and_then(|told| {
            told.any_sidecar(&port.namespace, &port.service, port.target.unwrap_or_default())
        });
        (
            self.to_address(&name, port.number, known.unwrap_or(Sidecar::Unknown)),
            port.is_http,
        )
    }

    /// Waits until the snapshot has all that a call needs.
    async fn can_call(&self, service: &FollowedService) -> bool {
        if self.state.directory.borrow().told().is_none() {
            return timeout(PATIENCE, service.is_ready()).await == Ok(true);
        }
        let both = async { service.has_share().await && service.is_ready().await };
        timeout(PATIENCE_FOR_SHARE, both).await == Ok(true)
    }

    fn to_address(&self, name: &str, port: u16, sidecar: Sidecar) -> MeshConnection {
        match sidecar {
            Sidecar::Of(_) | Sidecar::Outside => MeshConnection::ToAddress(sidecar, None),
            Sidecar::Absent | Sidecar::Unknown if self.admits_plain_text(name) => {
                MeshConnection::ToAddress(Sidecar::Outside, None)
            }
            Sidecar::Unknown if self.is_strict => MeshConnection::ToAddress(sidecar, None),
            Sidecar::Absent | Sidecar::Unknown => {
                let used = self
                    .state
                    .plain_text
                    .record(PlainText::To(format!("{name}:{port}").into()));
                MeshConnection::ToAddress(sidecar, Some(used))
            }
        }
    }

    /// Notes that the address which a connection has called could not be reached.
    pub fn unreachable(&self, called: &bellwether_net::SocketAddress) {
        if let Some(called) = called.ip() {
            self.state.addresses.doubt(called.ip());
        }
    }

    /// True if `mesh.plain_text` names this `NAME.NAMESPACE`.
    pub fn admits_plain_text(&self, full_name: &str) -> bool {
        let Some((name, namespace)) = full_name.rsplit_once('.') else {
            return false;
        };
        let is_address = full_name.parse::<std::net::IpAddr>().is_ok();
        let mut patterns = self
            .plain_text
            .iter()
            .filter_map(|pattern| pattern.rsplit_once('.'));
        !is_address
            && patterns.any(|(first, last)| [name, "*"].contains(&first) && [namespace, "*"].contains(&last))
    }
}
