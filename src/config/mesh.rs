//! The mesh, as written, and the routes and clusters of the Services that it follows.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, Discovery, DiscoveryKubernetes, LoadBalancing};
use super::diagnostic::{Diagnostics, Span};
use super::route::Route;
use super::table::{Cx, List, Lower, Many, Sp, object, words};
use super::units::{AddressItem, FilePath, Url};
use super::yaml::{Key, Node, NodeKind};
use super::{ConfigReader, Document, effective};

words! {
    /// Treatment of plain text in a mesh.
    MeshMode: "mode", "modes" { Permissive = "permissive", Strict = "strict" }
}

object! {
    /// Runs the proxy as a [service-mesh](mesh.md) sidecar in Kubernetes, which adds load balancing and mutual TLS to its pod's traffic. As a shorthand, you can give just the value of `mode`.
    Mesh = "mesh", short mode {
        /// `permissive` uses mutual TLS if both pods have a sidecar, and plain text otherwise. `strict` refuses inbound plain text, and sends none to pods that are not listed in `plain_text`.
        mode: Sp<MeshMode> = req;
        /// The Services and pods without a sidecar that may still be called in `strict` mode. Write `NAME.NAMESPACE`, where either part can be `*`.
        plain_text: Sp<Many<String>> = "[*.kube-system]" as "`\"*.kube-system\"`";
        /// The address ranges of your pods and Services. Calls to other addresses are passed through without being looked up in Kubernetes.
        networks: Sp<Many<AddressItem>> = "[10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, fc00::/7]" as "private addresses";
        /// The sidecar starts watching a Service when it is first called, and stops after this long without a connection to it.
        idle_timeout: Sp<Duration> = "10m" in (1_000, u32::MAX);
        /// The namespace of the sidecar's own pod.
        namespace: Option<Sp<String>> = none as "that of the service account";
        /// The URL of the Kubernetes API server.
        server: Option<Sp<Url>> = none as "that of the proxy's own cluster";
        /// A file with the bearer token for the API server.
        token: Option<Sp<FilePath>> = none as "the service account's; none for another `server`";
        /// A file with the CA certificates that verify the API server.
        ca: Option<Sp<FilePath>> = none as "the service account's; system roots for another `server`";
        /// The [policies](egress.md) for calls to addresses that belong to no Service or pod. A `deny` in any of them wins, and their `allow` lists add up.
        egress: Sp<List<EgressPolicy>> = "[]" as "everything is allowed";
    }
}

words! {
    /// Whether an egress policy acts.
    EgressMode: "mode", "modes" { Enforce = "enforce", Audit = "audit" }
}

object! {
    /// Allows and denies hosts outside the cluster.
    EgressPolicy = "mesh.egress" {
        /// The name by which messages refer to this policy.
        name: Sp<String> = req;
        /// `enforce` refuses the calls that the policy does not permit. `audit` lets them through, and reports them in `status`.
        mode: Sp<EgressMode> = "enforce";
        /// The only hosts that may be called. An empty list allows none.
        allow: Option<Sp<List<EgressRule>>> = none as "all that are not denied";
        /// Hosts that must not be called, even if they are allowed.
        deny: Sp<List<EgressRule>> = "[]";
    }
}

object! {
    /// Some hosts outside the cluster. As a shorthand, you can give just the value of `hosts`.
    EgressRule = "mesh.egress.rule", short hosts {
        /// Names such as `api.example.com`, wildcards such as `*.example.com`, addresses, address blocks such as `192.0.2.0/24`, or `*` for everything.
        hosts: Sp<Many<String>> = req;
        /// The destination ports to which the rule applies.
        ports: Option<Sp<Many<u32>>> = none as "any";
        /// In `allow`, parses plain HTTP to these hosts even if its port is not in `http_ports`, so that routes apply to it. This needs `ports`.
        http: Sp<bool> = "false";
    }
}

object! {
    /// Makes a cluster stand for a Kubernetes Service in a mesh. It then inherits only the defaults that apply to the Services which a sidecar discovers by itself. Its routes have only the timeouts that you set explicitly. As a shorthand, you can give just the value of `name`.
    ClusterService = "cluster.service", short name {
        /// The Service port whose traffic goes to this cluster, as `NAME.NAMESPACE:PORT`.
        name: Option<Sp<String>> = none as "only routes use it";
        /// Uses only the Service's pods on the same node as the proxy.
        node_local: Sp<bool> = "false";
        /// Handles connections to the Service as a PostgreSQL listener does.
        postgres: Option<Sp<super::postgres::ListenerPostgres>> = none;
    }
}

/// The ID with which the controller closes a rule. No certificate has it.
pub const NOBODY: &str = "spiffe://nobody.invalid/the-policy-is-invalid";

object! {
    /// An authorization rule for inbound calls in a mesh, which has no effect on routing. Rules are grouped into sets, and a call must pass every set. Within a set, the first matching rule decides. A connection that is not parsed as HTTP could carry any request, so it must pass all rules for its port, up to the first that has only `match.port`.
    CallerRule = "caller_rule" {
        /// The name of the set to which this rule belongs.
        set: Sp<String> = req;
        /// The requests to which the rule applies. It works like a route's `match` without `host`, `client_ip`, `peer` and `service`, and `port` is the container's port.
        matches @ "match": Sp<super::route::RouteMatch> = "{}" as "everything";
        /// The SPIFFE IDs of the callers that may make these requests.
        peers: Option<Sp<Many<String>>> = none as "anybody";
    }
}

/// A port of a Service that needs a route.
#[derive(Debug)]
pub struct ServiceRoute<'a> {
    /// Name of the route, and of its cluster if none is written.
    pub name: &'a str,
    /// Name of the written cluster that stands for the Service.
    pub written_cluster: Option<&'a str>,
    /// Name of the Service.
    pub service: &'a str,
    /// Its namespace.
    pub namespace: &'a str,
    /// True if a caller stays with one pod.
    pub is_sticky: bool,
}

/// The document with one route for each Service in place of its routes, and with their clusters after its own.
#[must_use]
pub fn with_services(
    document: &Document,
    services: &[ServiceRoute<'_>],
    out: &mut Diagnostics,
) -> Option<Document> {
    let mut policy = effective::defaults(&document.config, out);
    // Rules for callers are not meant for the own application.
    policy.allow = lowered::<Route>("{}", out)?.policy.allow;
    effective::keep_only_written_timeouts(&mut policy);
    let mut extended = document.clone();
    let mut routes = Vec::new();
    for service in services {
        routes.push(placed(Route {
            name: Some(placed(service.name.to_owned())),
            // It belongs to no listener; without this it would count as inbound.
            listeners: Some(placed(Many::default())),
            cluster: Some(placed(service.written_cluster.unwrap_or(service.name).to_owned())),
            ..lowered("{}", out)?
        }));
        if service.written_cluster.is_none() {
            let cluster = cluster(document, service, out)?;
            (extended.effective.clusters).push((placed(service.name.to_owned()), cluster));
        }
    }
    let policies = services.iter().map(|service| {
        let mut policy = policy.clone();
        let cluster = (service.written_cluster)
            .and_then(|name| document.config.clusters.position(name))
            .map(|index| &document.effective.clusters[index].1);
        if let Some(cluster) = cluster {
            super::by_preset::complete(&mut policy, cluster);
        }
        super::read_level::complete(&mut policy, cluster);
        effective::complete_policy(&mut policy);
        policy
    });
    extended.effective.policies = policies.collect();
    extended.config.routes.value = List(routes);
    Some(extended)
}

/// Cluster of a Service.
fn cluster(document: &Document, service: &ServiceRoute<'_>, out: &mut Diagnostics) -> Option<Cluster> {
    let mesh = document.config.mesh.value.as_ref()?;
    let span = Span::DEFAULT;
    let entry = (
        Key {
            name: "service".into(),
            span,
        },
        Node::scalar("any", span),
    );
    let named = Node {
        span,
        kind: NodeKind::Map([entry].into()),
    };
    let mut source = DiscoveryKubernetes::lower(&named, &mut Cx::new(out, &ConfigReader::new()))?;
    service.service.clone_into(&mut source.service.value);
    source.namespace = Some(placed(service.namespace.to_owned()));
    let discovery = Discovery {
        kubernetes: Some(placed(source)),
        ..lowered("{}", out)?
    };
    let mut cluster = service_defaults(&document.config, out)?;
    cluster.discovery = Some(placed(Arc::new(discovery)));
    use_server_of(mesh, &mut cluster);
    if service.is_sticky {
        cluster.load_balancing = placed(LoadBalancing {
            hash_on: Some(placed(lowered("client_ip", out)?)),
            ..lowered("ring_hash", out)?
        });
    }
    Some(cluster)
}

/// Lets a cluster that names no API server ask that of the mesh.
pub(super) fn use_server_of(mesh: &Mesh, cluster: &mut Cluster) {
    if let Some(discovery) = &mut cluster.discovery
        && let Some(Sp { value: source, .. }) = &mut Arc::make_mut(&mut discovery.value).kubernetes
        && source.server.is_none()
    {
        source.server.clone_from(&mesh.server);
        source.token = source.token.take().or_else(|| mesh.token.clone());
        source.ca = source.ca.take().or_else(|| mesh.ca.clone());
    }
}

/// Those of `defaults.cluster` that do not depend on what a Service speaks.
pub(super) fn service_defaults(config: &super::Config, out: &mut Diagnostics) -> Option<Cluster> {
    let plain: Cluster = lowered("{}", out)?;
    let defaults = config.defaults.cluster.as_deref().unwrap_or(&plain).clone();
    Some(Cluster {
        load_balancing: defaults.load_balancing,
        outlier_detection: defaults.outlier_detection,
        panic: defaults.panic,
        slow_start: defaults.slow_start,
        connect_timeout: defaults.connect_timeout,
        connection_pool: defaults.connection_pool,
        limits: defaults.limits,
        adaptive_concurrency: defaults.adaptive_concurrency,
        retry_budget: defaults.retry_budget,
        overload_protection: defaults.overload_protection,
        tenant: defaults.tenant,
        ..plain
    })
}

fn lowered<T: Lower>(text: &str, out: &mut Diagnostics) -> Option<T> {
    let reader = ConfigReader::new();
    T::lower(&Node::of_default(text, Span::DEFAULT), &mut Cx::new(out, &reader))
}

const fn placed<T>(value: T) -> Sp<T> {
    Sp {
        value,
        span: Span::DEFAULT,
        key: Span::DEFAULT,
    }
}
