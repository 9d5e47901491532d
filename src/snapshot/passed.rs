//! Routes that restrict callers by identity, applied to captured connections that are passed on as bytes.
//!
//! Such a connection may carry any request, so it has to satisfy every route that one of them could take.
//!
//! Invariant: a route counts only if it names a peer or a port, has `allow` and no action, or refuses what is left by an earlier one that names a peer.

use std::net::IpAddr;
use std::sync::Arc;

use super::Listener;
use super::allow::AccessRule;
use bellwether_route::ConnectionFacts;

/// Effect of a route on passed connections that meet its conditions on port, peer and address.
#[derive(Debug, Clone)]
pub struct PassedRule {
    /// Name of the route.
    pub route: Arc<str>,
    /// Number that routes share if they have the same conditions on requests; none without such conditions.
    pub requests: Option<usize>,
    /// Demand on the client.
    pub demand: PassedDemand,
}

/// Demand of a route on the client of a passed connection.
#[derive(Debug, Clone)]
pub enum PassedDemand {
    /// None.
    Nothing,
    /// One of these entries must admit it without a request.
    Allow(Arc<[AccessRule]>),
    /// The route responds with an error to the peer or on the port that it names.
    Refuse,
    /// The route responds with an error, and names neither. It refuses those whom an earlier route has not taken by their ID.
    RefuseOthers,
}

impl Listener {
    /// First route that refuses to pass on the bytes of a connection.
    pub fn refuses_bytes(&self, connection: &ConnectionFacts, client: IpAddr) -> Option<&PassedRule> {
        self.restricting_rule(connection).or_else(|| {
            let (now, before) =
                self.now_and_before(client, |listener| listener.refusing_route(connection, client));
            self.passed.get(now.or(before.flatten())?)
        })
    }

    /// Index in the table of the first route that refuses the connection.
    fn refusing_route(&self, connection: &ConnectionFacts, client: IpAddr) -> Option<usize> {
        let mut is_selective = false;
        let mut taken_by_peer = Vec::new();
        // Routes without conditions on requests, which every request would take.
        let mut taking_all = Vec::new();
        for (index, rule) in self.passed.iter().enumerate() {
            let Some(conditions) = self
                .table
                .settings(index)
                .filter(|wanted| wanted.port_matches(connection))
            else {
                continue;
            };
            let selects_peers = conditions.reads_peer() && !matches!(rule.demand, PassedDemand::Refuse);
            is_selective |= selects_peers;
            if !conditions.peer_matches(connection) || !self.table.client_ip_matches(index, client) {
                continue;
            }
            let admits = |entry: &AccessRule| {
                !entry.needs_request() && entry.admits_connection(client, connection.peer.as_deref())
            };
            let is_refused = match &rule.demand {
                // No request of this client would get as far as this route.
                _ if taken_by_peer.contains(&rule.requests) => false,
                _ if taking_all
                    .iter()
                    .any(|above| !self.rules_below(*above).contains(&index)) =>
                {
                    false
                }
                PassedDemand::Nothing => false,
                PassedDemand::Allow(entries) => !entries.iter().any(admits),
                PassedDemand::Refuse => true,
                PassedDemand::RefuseOthers => is_selective,
            };
            if is_refused {
                return Some(index);
            }
            if rule.requests.is_none() {
                taking_all.push(index);
            } else if selects_peers {
                taken_by_peer.push(rule.requests);
            }
        }
        None
    }
}
