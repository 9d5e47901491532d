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
    effective::complete_breaker(&mut policy);
    let mut extended = document.clone();
    let mut routes = Vec::new();
    for service in services {
        routes.push(placed(Route {
            name: Some(placed(service.name.to_owned())),
            cluster: Some(placed(service.written_cluster.unwrap_or(service.name).to_owned())),
            ..lowered("{}", out)?
        }));
        if service.written_cluster.is_none() {
            let cluster = cluster(document, service, out)?;
            (extended.effective.clusters).push((placed(service.name.to_owned()), cluster));
        }
    }
    extended.effective.policies = vec![policy; routes.len()];
    extended.config.routes.value = List(routes);
    Some(extended)
}

/// Cluster of a Service. Of the defaults it takes those that do not depend on what the Service speaks.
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
    source.server.clone_from(&mesh.server);
    source.token.clone_from(&mesh.token);
    source.ca.clone_from(&mesh.ca);
    let discovery = Discovery {
        kubernetes: Some(placed(source)),
        ..lowered("{}", out)?
    };
    let plain: Cluster = lowered("{}", out)?;
    let defaults = document
        .config
        .defaults
        .cluster
        .as_deref()
        .unwrap_or(&plain)
        .clone();
    Some(Cluster {
        discovery: Some(placed(Arc::new(discovery))),
        load_balancing: match service.is_sticky {
            true => placed(LoadBalancing {
                hash_on: Some(placed(lowered("client_ip", out)?)),
                ..lowered("ring_hash", out)?
            }),
            false => defaults.load_balancing,
        },
        outlier_detection: defaults.outlier_detection,
        panic: defaults.panic,
        slow_start: defaults.slow_start,
        connect_timeout: defaults.connect_timeout,
        connection_pool: defaults.connection_pool,
        limits: defaults.limits,
        adaptive_concurrency: defaults.adaptive_concurrency,
        retry_budget: defaults.retry_budget,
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
