//! What a call to an address that is no Service's counts for: the Service of the pod, or else the pod, or else an outside host.
//!
//! An address keeps its last target. Applications go on calling a pod that is gone until their DNS answer expires, and a
//! connection that fails never shows a host name. Those are the very calls that have to count for the right target.

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::egress::DNS_PORT;
use bellwether_net::lru::Lru;
use bellwether_telemetry::calls::{CallKey, CallMetrics, CallTarget};
use tokio::time::Instant;

use super::Mesh;
use super::addresses::PodAnswer;
use super::names::AddressNames;

/// Number of addresses that are remembered.
const MAX_ADDRESSES: usize = 4096;
/// Time after which the Service of a pod is looked for again, because that search reads many entries of the directory.
const SEARCH_AGAIN: Duration = Duration::from_secs(30);
/// Number of names that a connection keeps from before, beside those that its address has now.
const MAX_EARLIER_NAMES: usize = 256;
/// Number of name servers that are looked up for one call.
const MAX_SERVERS: usize = 4;

/// A connection to an address that is no Service's.
#[derive(Debug, Clone)]
pub struct DirectCall {
    /// The address that the application has called.
    pub address: SocketAddr,
    /// True if egress policies apply, as they do to all but pods and the pod's name servers.
    pub is_outside: bool,
    /// The connection's own copy, which outlasts the entries in the record.
    pub(super) names: RefCell<AddressNames>,
    /// The target, as far as the address tells.
    target: CallTarget,
}

impl DirectCall {
    /// What the call counts for if it shows this host name.
    pub fn key(&self, name: Option<&str>, is_http: bool) -> CallKey {
        let target = match (&self.target, name) {
            (CallTarget::Outside(_), Some(name)) => CallTarget::Outside(name.into()),
            (CallTarget::Outside(_), None) => CallTarget::Outside(self.host()),
            (inside, _) => inside.clone(),
        };
        CallKey {
            target,
            ..self.likely_key(is_http)
        }
    }

    /// What it counts for before it has shown whether it has a name.
    pub fn likely_key(&self, is_http: bool) -> CallKey {
        CallKey {
            target: self.target.clone(),
            port: self.address.port(),
            is_http,
        }
    }

    /// The name of its address, or else that address.
    fn host(&self) -> Arc<str> {
        let label = self.names.borrow().label.clone();
        label.unwrap_or_else(|| self.address.ip().to_string().into())
    }
}

pub(super) type KnownTargets = Lru<SocketAddr, Known, MAX_ADDRESSES>;

#[derive(Debug, Clone)]
pub(super) struct Known {
    target: CallTarget,
    /// The pod for which it was found, and when.
    pod: Option<(Arc<str>, Instant)>,
}

impl Mesh {
    /// `answer` is none if it is unknown what is at the address.
    pub(super) async fn direct_call(&self, address: SocketAddr, answer: Option<&PodAnswer>) -> DirectCall {
        let Some(PodAnswer {
            name: Some(pod),
            service,
            ..
        }) = answer
        else {
            return self.call_beyond_known_pods(address, answer.is_none()).await;
        };
        let targets = &self.state.addresses.targets;
        let target = match targets.get(&address) {
            Some(Known {
                target,
                pod: Some((before, at)),
            }) if before == *pod && at.elapsed() < SEARCH_AGAIN => target,
            Some(_) | None => {
                let target = self.target_of_pod(pod, service.as_deref(), address);
                let known = Known {
                    target: target.clone(),
                    pod: Some((Arc::clone(pod), Instant::now())),
                };
                targets.insert(address, known);
                target
            }
        };
        DirectCall {
            address,
            is_outside: false,
            names: RefCell::default(),
            target,
        }
    }

    async fn call_beyond_known_pods(&self, address: SocketAddr, is_unknown: bool) -> DirectCall {
        let names = self.names_of_new_call(address.ip()).await;
        // A pod that has moved since the directory was cut off is missing from it, but the cluster's DNS knows it.
        let may_be_new = self.has_in_networks(address.ip())
            && (is_unknown || self.state.directory.borrow().failure.is_some());
        let service = names.service.as_deref().filter(|_| may_be_new);
        // A resolver turns to TCP for a large answer, and a node-local cache is neither a pod nor a Service.
        let is_lookup = address.port() == DNS_PORT && self.state.names.servers().contains(&address.ip());
        let known = self
            .state
            .addresses
            .targets
            .get(&address)
            .map(|known| known.target);
        let target = match (service, known, &names.label) {
            (Some(service), ..) => CallTarget::Service(service.into()),
            // A pod that is gone.
            (None, Some(known), _) if names.service.is_some() => known,
            (None, _, Some(label)) => CallTarget::Outside(Arc::clone(label)),
            (None, Some(known), None) => known,
            (None, None, None) => CallTarget::Outside(address.ip().to_string().into()),
        };
        DirectCall {
            address,
            is_outside: service.is_none() && !is_lookup,
            names: RefCell::new(names),
            target,
        }
    }

    /// Without a controller, a pod that has answered a lookup is not known until the API server has been asked about it.
    async fn names_of_new_call(&self, address: IpAddr) -> AddressNames {
        let names = self.names_of(address);
        let mut servers = Vec::from_iter(names.received.iter().filter_map(|each| each.foreign_server));
        if servers.is_empty() || self.state.directory.borrow().told().is_some() {
            return names;
        }
        servers.dedup();
        for server in servers.into_iter().take(MAX_SERVERS) {
            Box::pin(self.pod_at(server)).await;
        }
        self.names_of(address)
    }

    fn names_of(&self, address: IpAddr) -> AddressNames {
        self.state.names.of(address, |server| self.is_cluster_dns(server))
    }

    /// True for a Service or pod in `kube-system`, or in the namespace of the pod's own name server. nginx is often pointed at
    /// `kube-dns` beside a node-local cache, and Cilium replaces the address of a Service with a pod's before a query is sent.
    fn is_cluster_dns(&self, server: IpAddr) -> bool {
        let namespace_of_service = |address| {
            let port = self
                .state
                .directory
                .borrow()
                .find(SocketAddr::new(address, DNS_PORT));
            port.map(|port| port.namespace)
        };
        let namespace_of_pod = || {
            let pod = self.has_in_networks(server).then(|| self.name_at(server))??;
            Some(pod.rsplit_once('.')?.1.to_owned())
        };
        namespace_of_service(server)
            .or_else(namespace_of_pod)
            .is_some_and(|namespace| {
                let mut of_own = self
                    .state
                    .names
                    .servers()
                    .into_iter()
                    .filter_map(namespace_of_service);
                namespace == "kube-system" || of_own.any(|own| own == namespace)
            })
    }

    /// Adds the names that the address of a call has received since its connection began.
    pub fn update_names(&self, call: &DirectCall) {
        let mut current = self.names_of(call.address.ip());
        let mut names = call.names.borrow_mut();
        for earlier in names.received.iter().take(MAX_EARLIER_NAMES) {
            current.add(&earlier.name, earlier.alias.clone(), earlier.foreign_server);
        }
        current.label = names.label.take().or(current.label);
        *names = current;
    }

    /// Notes a call that shows this name: for the record of names, and for the policy that `bellwether-gateway egress` prints.
    pub fn note_outside_call(&self, call: &DirectCall, shown: Option<&str>, metrics: &CallMetrics) {
        self.state.names.note_call(call.address.ip(), shown);
        let Some(shown) = shown else { return };
        let is_received = || {
            let names = call.names.borrow();
            names
                .received
                .iter()
                .any(|each| *each.name == *shown && each.foreign_server.is_none())
        };
        // A connection that is kept alive can go on to a name that was resolved after it began.
        if !is_received() {
            self.update_names(call);
        }
        if !is_received() {
            metrics.note_other_host(call.host());
        }
    }

    /// `pod` and `headless` are `NAME.NAMESPACE`.
    fn target_of_pod(&self, pod: &str, headless: Option<&str>, address: SocketAddr) -> CallTarget {
        let (name, namespace) = pod.rsplit_once('.').unwrap_or_default();
        let directory = self.state.directory.borrow();
        let headless = headless.and_then(|service| Some(service.rsplit_once('.')?.0.to_owned()));
        match headless.or_else(|| directory.told()?.service_leading_to(namespace, address)) {
            Some(service) => CallTarget::Service(format!("{namespace}/{service}").into()),
            None => CallTarget::Pod(format!("{namespace}/{name}").into()),
        }
    }

    /// Notes what a connection to an outside address has turned out to be for.
    pub fn remember_target(&self, call: &DirectCall, key: &CallKey) {
        if key.target != call.target {
            let known = Known {
                target: key.target.clone(),
                pod: None,
            };
            self.state.addresses.targets.insert(call.address, known);
        }
    }
}
