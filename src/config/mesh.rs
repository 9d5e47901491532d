//! The mesh, as written, and the routes and clusters of the Services that it follows.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, Discovery, DiscoveryKubernetes, LoadBalancing};
use super::diagnostic::{Diagnostics, Span};
use super::route::Route;
use super::table::{Cx, List, Lower, Many, Sp, object, words};
use super::units::{Cidr, FilePath, Url};
use super::yaml::{Key, Node, NodeKind};
use super::{ConfigReader, Document, effective};

words! {
    /// Treatment of plain text in a mesh.
    MeshMode: "mode", "modes" { Permissive = "permissive", Strict = "strict" }
}

object! {
    /// Balancing and mutual TLS for all captured calls in a Kubernetes cluster. A bare word is the mode.
    Mesh = "mesh", short mode {
        /// permissive = mutual TLS where both pods have a sidecar; strict = no plain text from anywhere, and none to pods
        mode: Sp<MeshMode> = req;
        /// Services and pods without a sidecar that a strict one may call, as `NAME.NAMESPACE`; `*` stands for either part
        plain_text: Sp<Many<String>> = "[*.kube-system]" as "`\"*.kube-system\"`";
        /// addresses that pods and Services can have; calls to others are passed on without a question to the API server
        networks: Sp<Many<Cidr>> = "[10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, fc00::/7]" as "private addresses";
        /// time without a connection after which a Service is no longer followed
        idle_timeout: Sp<Duration> = "10m" in (1_000, u32::MAX);
        /// namespace of this pod
        namespace: Option<Sp<String>> = none as "that of the service account";
        /// the API server
        server: Option<Sp<Url>> = none as "that of the proxy's own cluster";
        /// file with the token for it
        token: Option<Sp<FilePath>> = none as "the service account's; none for another `server`";
        /// authorities that sign its certificate
        ca: Option<Sp<FilePath>> = none as "the service account's; system roots for another `server`";
    }
}

object! {
    /// A cluster for a Service of a mesh. It takes only the defaults that a followed Service takes, its routes have only the
    /// timeouts that are written, and with a `leader` their `consistency` is `leader` by default. A bare value is `name`.
    ClusterService = "cluster.service", short name {
        /// `NAME.NAMESPACE:PORT` whose captured calls the cluster gets
        name: Option<Sp<String>> = none as "only routes use it";
        /// only the pods on this node
        node_local: Sp<bool> = "false";
        /// serves these calls as a listener for PostgreSQL does
        postgres: Option<Sp<super::postgres::ListenerPostgres>> = none;
    }
}

object! {
    /// A call must pass each set of these rules, and is then routed as without them. Within a set the first rule that matches
    /// decides. A connection that is not read as HTTP must pass all rules for its port, up to one with only `match.port`.
    CallerRule = "caller_rule" {
        /// name of the set
        set: Sp<String> = req;
        /// as for a route, without `host`, `client_ip`, `peer` and `service`; `port` is that of the container
        matches @ "match": Sp<super::route::RouteMatch> = "{}" as "everything";
        /// SPIFFE IDs that may call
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
        if let Some(index) = service
            .written_cluster
            .and_then(|name| document.config.clusters.position(name))
        {
            super::by_preset::complete(&mut policy, &document.effective.clusters[index].1);
        }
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
    let later = defaults.later().clone();
    let released = Cluster {
        load_balancing: defaults.load_balancing,
        outlier_detection: defaults.outlier_detection,
        panic: defaults.panic,
        slow_start: defaults.slow_start,
        connect_timeout: defaults.connect_timeout,
        connection_pool: defaults.connection_pool,
        limits: defaults.limits,
        adaptive_concurrency: defaults.adaptive_concurrency,
        retry_budget: defaults.retry_budget,
        ..plain
    };
    Some(released.with_later(later))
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
