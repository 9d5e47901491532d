//! A cluster without its members, from which discovery builds the next one.
//!
//! Members change far more often than settings do. A new set of members costs one new cluster and one new list of
//! clusters; listeners, routes and all other clusters are shared with the previous snapshot.

use std::sync::Arc;

use bellwether_core::Moment;
use bellwether_core::balance::{BalancePolicy, Balancer, Distance, MemberSpec};
use http::HeaderValue;

use super::Snapshot;
use super::registry::StateStore;
use super::unchanged::{Unchanged as _, compare};
use bellwether_cluster::active_breaker::{ActiveBreaker, BreakerSpec};
use bellwether_cluster::group::Leadership;
use bellwether_cluster::{Cluster, ClusterSettings, Endpoint, EndpointState};
use bellwether_net::tls::ClientTls;
use bellwether_net::{Address, SocketAddress};
use bellwether_remote::discovery::{DiscoveredEndpoint, NEAR_LABEL};
use bellwether_telemetry::Locality;

/// All properties of a cluster except its members.
#[derive(Debug, Clone)]
pub(crate) struct Blueprint {
    /// Name of the cluster.
    pub(crate) name: Arc<str>,
    /// Settings.
    pub(crate) settings: Arc<ClusterSettings>,
    /// Policy of the load balancer.
    pub(crate) policy: BalancePolicy,
    /// TLS towards endpoints.
    pub(crate) tls: Option<Arc<ClientTls>>,
    /// See [`Cluster::transport`].
    pub(crate) transport: u64,
    /// Circuit breakers that every endpoint has.
    pub(crate) guards: Arc<[BreakerSpec]>,
    /// See [`Cluster::leadership`].
    pub(crate) leadership: Option<Arc<Leadership>>,
}

compare!(Blueprint {
    equal: name, settings, policy, transport, guards;
    unchanged: tls, leadership;
});

impl Blueprint {
    /// Blueprint of an existing cluster.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            name: Arc::clone(&cluster.name),
            settings: Arc::clone(&cluster.settings),
            policy: cluster.balancer.policy(),
            tls: cluster.tls.clone(),
            transport: cluster.transport,
            guards: Arc::clone(&cluster.guards),
            leadership: cluster.leadership.clone(),
        }
    }

    /// Builds a cluster with these members. A new endpoint joins at `now` and gets a growing share of the traffic. When
    /// the proxy itself has just started, new endpoints get their full share, because there are no others to take it.
    ///
    /// Returns `running` if the new cluster would be the same.
    pub(crate) fn assemble(
        &self,
        members: &[DiscoveredEndpoint],
        running: Option<&Arc<Cluster>>,
        registry: &StateStore,
        now: Moment,
        at_start: bool,
    ) -> Arc<Cluster> {
        let joined = if at_start { Moment::ZERO } else { now };
        // A sidecar learns its zone from the controller, which is after its first configuration but before its first members.
        let own_zone = (self.settings.zone.clone()).or_else(|| registry.mesh().own_zone().map(Arc::from));
        let endpoints: Box<[Endpoint]> = members
            .iter()
            .map(|member| self.endpoint(member, own_zone.as_deref(), registry, joined))
            .collect();
        match running {
            Some(running)
                if self.is_unchanged(&Self::of(running)) && endpoints.is_unchanged(&running.endpoints) =>
            {
                Arc::clone(running)
            }
            _ => Arc::new(self.with_endpoints(endpoints, registry)),
        }
    }

    fn with_endpoints(&self, endpoints: Box<[Endpoint]>, registry: &StateStore) -> Cluster {
        let specs: Vec<MemberSpec<'_>> = endpoints
            .iter()
            .map(|endpoint| MemberSpec {
                weight: endpoint.weight,
                priority: endpoint.priority,
                key: endpoint.label.as_bytes(),
            })
            .collect();
        let seed = registry.seed(&self.name);
        let state = registry.cluster(&self.name);
        let balancer = match self.settings.is_zone_aware {
            true => Balancer::zoned(
                self.policy,
                &specs,
                &distances(&endpoints),
                || state.zone_comparison(),
                seed,
            ),
            false => Balancer::new(self.policy, &specs, seed),
        }
        .with_load_bound(self.settings.load_bound);
        let budget = self
            .settings
            .retry_budget
            .as_ref()
            .map(|settings| state.budget(settings));
        Cluster {
            name: Arc::clone(&self.name),
            settings: Arc::clone(&self.settings),
            budget,
            tls: self.tls.clone(),
            transport: self.transport,
            guards: Arc::clone(&self.guards),
            leadership: self.leadership.clone(),
            endpoints,
            balancer,
            state,
            metrics: registry.recorder().cluster(&self.name),
        }
    }

    fn endpoint(
        &self,
        member: &DiscoveredEndpoint,
        own_zone: Option<&str>,
        registry: &StateStore,
        joined: Moment,
    ) -> Endpoint {
        let label: Arc<str> = member.address.to_string().into();
        let (host, authority) = names(member, &label);
        let state = registry.endpoint(&self.name, &member.address, joined);
        let guards = self.guards.iter();
        let guards = guards
            .map(|plan| self.guard(plan, &label, &state, registry))
            .collect();
        Endpoint {
            guards,
            address: member.address.clone(),
            stats: self
                .settings
                .outlier
                .as_ref()
                .map(|settings| state.stats(settings)),
            metrics: registry.recorder().endpoint(&self.name, &label),
            state,
            label,
            host,
            authority,
            name: member.labels.get("name").map(|name| name.as_str().into()),
            labels: Arc::clone(&member.labels),
            weight: member.weight,
            priority: member.priority,
            zone: member.zone.clone(),
            locality: own_zone
                .zip(member.zone.as_deref())
                .map(|(own, zone)| match own == zone {
                    true => Locality::SameZone,
                    false => Locality::OtherZone,
                }),
        }
    }
}

impl Blueprint {
    /// A circuit breaker of an endpoint, with its earlier state if it existed before.
    fn guard(
        &self,
        plan: &BreakerSpec,
        label: &str,
        state: &Arc<EndpointState>,
        registry: &StateStore,
    ) -> ActiveBreaker {
        let now = registry.now();
        let (breaker, name, scope) = match &plan.route {
            None => (
                state.breaker(&plan.settings, now),
                format!("endpoint/{}/{label}", self.name),
                "endpoint",
            ),
            Some(route) => (
                registry.route(route).breaker_of(state, &plan.settings, now),
                format!("route_endpoint/{route}/{}/{label}", self.name),
                "route_endpoint",
            ),
        };
        let route = plan.route.as_deref().unwrap_or("");
        ActiveBreaker {
            name: name.into(),
            settings: Arc::clone(&plan.settings),
            slow: plan.slow,
            breaker,
            metrics: registry.recorder().breaker(scope, route, &self.name),
        }
    }
}

/// The distance of each endpoint: by the hints of discovery if it gives any, and otherwise by zone.
fn distances(endpoints: &[Endpoint]) -> Vec<Distance> {
    let is_hinted = |endpoint: &Endpoint| endpoint.labels.contains_key(NEAR_LABEL);
    let has_hints = endpoints.iter().any(is_hinted);
    let distance = |endpoint: &Endpoint| {
        let is_near = match has_hints {
            true => is_hinted(endpoint),
            false => endpoint.locality == Some(Locality::SameZone),
        };
        if is_near { Distance::Near } else { Distance::Far }
    };
    endpoints.iter().map(distance).collect()
}

/// Host name of an endpoint for TLS and `host`, and host and port as a field value.
fn names(member: &DiscoveredEndpoint, label: &str) -> (Arc<str>, HeaderValue) {
    let local = || (Arc::from("localhost"), HeaderValue::from_static("localhost"));
    let SocketAddress::Ip(address) = &member.address else {
        // The path of a Unix socket is no host name. Clients of such sockets usually send `localhost`.
        return match &member.host {
            Some(host) => (
                Arc::clone(host),
                HeaderValue::from_str(host).unwrap_or_else(|_| local().1),
            ),
            None => local(),
        };
    };
    match &member.host {
        Some(host) => {
            let authority = Address::Tcp {
                host: host.to_string(),
                port: address.port(),
            };
            let written = HeaderValue::from_str(&authority.to_string());
            (Arc::clone(host), written.unwrap_or_else(|_| local().1))
        }
        None => (
            address.ip().to_string().into(),
            HeaderValue::from_str(label).unwrap_or_else(|_| local().1),
        ),
    }
}

impl Snapshot {
    /// Replaces the members of a cluster before the snapshot is published. Returns the cluster as it was; none if there is no
    /// such cluster.
    pub fn set_members(
        &mut self,
        cluster: &str,
        members: &[DiscoveredEndpoint],
        registry: &StateStore,
        now: Moment,
    ) -> Option<Arc<Cluster>> {
        let cluster = self.clusters.get_mut(self.cluster_ids.get(cluster)?.0 as usize)?;
        registry.remember_members(&cluster.name, members);
        let next = Blueprint::of(cluster).assemble(members, None, registry, now, false);
        Some(std::mem::replace(cluster, next))
    }
}
