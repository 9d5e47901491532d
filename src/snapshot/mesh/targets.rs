//! What a call to an address that is no Service's counts for: the Service of the pod, or else the pod, or else an outside host.
//!
//! An address keeps its last target. Applications go on calling a pod that is gone until their DNS answer expires, and a
//! connection that fails never shows a host name. Those are the very calls that have to count for the right target.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_net::lru::Lru;
use bellwether_telemetry::calls::{CallKey, CallTarget};
use tokio::time::Instant;

use super::Mesh;
use super::addresses::PodAnswer;

/// Number of addresses that are remembered.
const MAX_ADDRESSES: usize = 4096;
/// Time after which the Service of a pod is looked for again, because that search reads many entries of the directory.
const SEARCH_AGAIN: Duration = Duration::from_secs(30);

/// A connection to an address that is no Service's.
#[derive(Debug, Clone)]
pub struct DirectCall {
    /// The address that the application has called.
    pub address: SocketAddr,
    /// False only if a pod is known to have this address. Egress policies apply to everything else.
    pub is_outside: bool,
    /// The target, as far as the address tells.
    target: CallTarget,
}

impl DirectCall {
    /// What the call counts for if it shows this host name.
    pub fn key(&self, name: Option<&str>, is_http: bool) -> CallKey {
        let target = match (&self.target, name) {
            (CallTarget::Outside(_), Some(name)) => CallTarget::Outside(name.into()),
            (CallTarget::Outside(_), None) => CallTarget::Outside(self.address.ip().to_string().into()),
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
}

pub(super) type KnownTargets = Lru<SocketAddr, Known, MAX_ADDRESSES>;

#[derive(Debug, Clone)]
pub(super) struct Known {
    target: CallTarget,
    /// The pod for which it was found, and when.
    pod: Option<(Arc<str>, Instant)>,
}

impl Mesh {
    pub(super) fn direct_call(&self, address: SocketAddr, answer: Option<&PodAnswer>) -> DirectCall {
        let targets = &self.state.addresses.targets;
        let known = targets.get(&address);
        let pod = answer.and_then(|answer| Some((answer.name.as_ref()?, answer.service.as_deref())));
        let target = match (pod, known) {
            (None, Some(known)) => known.target,
            (None, None) => CallTarget::Outside(address.ip().to_string().into()),
            (
                Some((name, _)),
                Some(Known {
                    target,
                    pod: Some((before, at)),
                }),
            ) if before == *name && at.elapsed() < SEARCH_AGAIN => target,
            (Some((name, headless)), _) => {
                let target = self.target_of_pod(name, headless, address);
                let pod = Some((Arc::clone(name), Instant::now()));
                targets.insert(
                    address,
                    Known {
                        target: target.clone(),
                        pod,
                    },
                );
                target
            }
        };
        DirectCall {
            address,
            is_outside: pod.is_none(),
            target,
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
