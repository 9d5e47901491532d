//! Who has sent a request, as far as the [fair queues](bellwether_core::queue::fair) of a cluster are concerned.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use bellwether_cluster::{Cluster, RequestQueue};
use bellwether_core::overload::Source;
use bellwether_headers::Headers;
use bellwether_message::forwarded::Trust;
use bellwether_route::{HashKey, first_hash};

use crate::request::Request;
use crate::request::cx::RequestCx;

/// Without a secret, a client could choose a key that shares the entry of another caller.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
/// Parts of the names of headers whose values must not appear in the status.
const SECRET: [&str; 7] = ["auth", "cookie", "key", "password", "secret", "session", "token"];
const LONGEST_NAME: usize = 60;

/// A request before the queue of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) request: &'a Request<'a>,
    pub(crate) cluster: &'a Cluster,
    pub(crate) headers: &'a Headers,
}

impl RequestCx {
    /// Describes the request to the queues and to the overload protection.
    pub(super) fn source_for(&self, cluster: &Cluster, caller: u128) -> Source {
        // Every gRPC call is a POST, and its server stops working on it when it is cancelled.
        let is_write = !self.method.is_safe() && !self.is_grpc;
        let holds_writes = cluster
            .settings
            .overload
            .is_some_and(|options| options.holds_writes);
        Source::new(self.page(), caller).exempt(is_write && !holds_writes)
    }
}

impl Caller<'_> {
    /// Its operation and its caller: the tenant, or else the identity, or else the address.
    pub(crate) fn source(self, cx: &RequestCx) -> Source {
        let tenant = first_hash(
            &self.cluster.settings.tenant,
            &self.request.key_source(cx, self.headers),
        );
        let caller = match (tenant, identity(cx)) {
            (Some(tenant), _) => HASHER.hash_one(tenant),
            (None, Some(identity)) => HASHER.hash_one(identity),
            (None, None) => HASHER.hash_one(cx.client_ip),
        };
        cx.source_for(self.cluster, caller.into())
    }

    /// Tells a queue in which the request has to wait what it is called.
    pub(crate) fn introduce(self, cx: &RequestCx, source: Source, queue: &RequestQueue) {
        let operation = (cx.method.as_str(), cx.uri.path());
        queue.note_holders(
            source.flow(),
            operation,
            || self.name(cx),
            cx.worker.tools.wheel.recent(),
        );
    }

    fn name(self, cx: &RequestCx) -> String {
        let keys = self.request.key_source(cx, self.headers);
        let key = (self.cluster.settings.tenant.iter()).find(|key| key.hash(&keys).is_some());
        let value = match key {
            None => return identity(cx).map_or_else(|| cx.client_ip.to_string(), str::to_owned),
            Some(HashKey::Header(name)) if !SECRET.iter().any(|part| name.as_str().contains(part)) => {
                self.headers.get(name).and_then(|value| value.as_str())
            }
            Some(HashKey::Host) => Some(keys.host),
            Some(HashKey::TlsPeer) => keys.tls_peer,
            Some(_) => None,
        };
        match value {
            Some(value) => format!("{:?}", value.chars().take(LONGEST_NAME).collect::<String>()),
            None => format!("that has last sent a request from {}", cx.client_ip),
        }
    }
}

/// The identity in the client's certificate. That of a load balancer would stand for all clients behind it.
fn identity(cx: &RequestCx) -> Option<&str> {
    cx.tls_peer().filter(|_| cx.view.hop.trust() != Trust::Trusted)
}
