//! Known addresses of a host: those of each family, until an answer says that they are gone.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use super::resolver::LookupResult;

#[derive(Debug, Default)]
pub(super) struct KnownAddresses {
    v4: Vec<IpAddr>,
    v6: Vec<IpAddr>,
}

impl KnownAddresses {
    /// Merges the results for both families; a family whose lookup failed keeps its addresses.
    pub(super) fn merge(
        &mut self,
        host: &str,
        v4: LookupResult<IpAddr>,
        v6: LookupResult<IpAddr>,
    ) -> LookupResult<IpAddr> {
        let (mut ttl, mut good, mut nothing, mut failed) = (None::<Duration>, false, None, None);
        for (heard, kept) in [(v4, &mut self.v4), (v6, &mut self.v6)] {
            match heard {
                LookupResult::Found(addresses, lasts) => {
                    good = true;
                    ttl = ttl.into_iter().chain(lasts).min();
                    *kept = addresses;
                }
                LookupResult::Nothing(why) => {
                    nothing = nothing.or(Some(why));
                    kept.clear();
                }
                LookupResult::Failed(why) => {
                    // Some broken name servers always answer SERVFAIL to AAAA queries; that is no reason to ask more often.
                    if !kept.is_empty() {
                        ttl = ttl.into_iter().chain([PARTIAL]).min();
                    }
                    failed = failed.or(Some(why));
                }
            }
        }
        match (good, failed) {
            (true, _) => LookupResult::Found(usable(host, self.all()), ttl),
            (false, Some(why)) => LookupResult::Failed(why),
            (false, None) => LookupResult::Nothing(nothing.unwrap_or_else(|| "no addresses".into())),
        }
    }

    pub(super) fn all(&self) -> Vec<IpAddr> {
        self.v4.iter().chain(&self.v6).copied().collect()
    }
}

/// Drops addresses that cannot be reached from here, as `getaddrinfo` does with `AI_ADDRCONFIG`: on a machine without IPv6 every
/// second connection to a dual-stack name would fail. The kernel is asked for a route; nothing is sent.
pub(super) fn usable(host: &str, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.iter().partition(|ip| ip.is_ipv4());
    if v4.is_empty() || v6.is_empty() {
        return addresses;
    }
    // Both families lead to this machine, where servers that listen on only one of them usually use IPv4.
    if v4.iter().chain(&v6).all(IpAddr::is_loopback) && host.trim_end_matches('.').ends_with("localhost") {
        return v4;
    }
    let routed = |ip: &IpAddr| {
        let any: SocketAddr = if ip.is_ipv4() {
            ([0; 4], 0).into()
        } else {
            ([0; 16], 0).into()
        };
        UdpSocket::bind(any)
            .and_then(|socket| socket.connect(SocketAddr::new(*ip, 9)))
            .is_ok()
    };
    let reachable: Vec<IpAddr> = addresses.iter().copied().filter(routed).collect();
    if reachable.is_empty() {
        addresses
    } else {
        reachable
    }
}

/// Longest interval after an answer with a part missing.
pub(super) const PARTIAL: Duration = Duration::from_secs(10);
