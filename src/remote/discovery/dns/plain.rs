//! Lookups without the feature `dns`: by the C library's resolver, which reports neither TTLs nor SRV records.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::resolver::{LookupResult, Resolver, ServiceRecord};

pub(super) struct Lookups;

impl Lookups {
    pub(super) async fn prepare(settings: &Resolver) -> Result<Self, Arc<str>> {
        if settings.servers.is_some() {
            return Err("this build asks the system's name servers only (feature `dns` is off)".into());
        }
        Ok(Self)
    }

    /// Counts one query for each family, because the C library does not say how many it sends.
    pub(super) fn counted_in(self, queries: &Arc<AtomicU32>) -> Self {
        queries.fetch_add(2, Ordering::Relaxed);
        self
    }

    pub(super) async fn addresses(&self, host: &str) -> (LookupResult<IpAddr>, LookupResult<IpAddr>) {
        match tokio::net::lookup_host((host, 0)).await {
            Ok(found) => {
                let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) =
                    found.map(|address| address.ip()).partition(IpAddr::is_ipv4);
                let heard = |found: Vec<IpAddr>| {
                    if found.is_empty() {
                        LookupResult::Nothing("no such records".into())
                    } else {
                        LookupResult::Found(found, None)
                    }
                };
                (heard(v4), heard(v6))
            }
            // The standard library does not distinguish "no such name" from other errors of getaddrinfo.
            Err(error) => {
                let heard = LookupResult::Failed(Arc::from(error.to_string()));
                (heard.clone(), heard)
            }
        }
    }

    /// Zero, because the C library has its own timeouts.
    pub(super) const fn wait_limit(&self) -> Duration {
        Duration::ZERO
    }

    pub(super) async fn target(&self, host: &str) -> (LookupResult<IpAddr>, LookupResult<IpAddr>) {
        self.addresses(host).await
    }

    pub(super) async fn services(&self, _name: &str) -> LookupResult<ServiceRecord> {
        LookupResult::Failed("SRV needs a build with the feature `dns`".into())
    }
}
