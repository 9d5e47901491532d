//! Settings for the Kubernetes API: discovery and leases.

use std::time::Duration;

use super::CompileContext;
use bellwether_remote::discovery::DiscoverySource;
use bellwether_remote::discovery::kubernetes::{KubernetesService, NamespaceWatch, ServicePort};

use bellwether_cluster::group::registry::KubernetesSettings;
use bellwether_config::Sp;
use bellwether_config::cluster::DiscoveryKubernetes;
use bellwether_config::leader::LeaderLease;
use bellwether_config::units::{FilePath, Url};
use bellwether_remote::kubernetes::KubernetesApi;

pub(crate) fn discovery(
    cluster: &str,
    written: &DiscoveryKubernetes,
    is_in_mesh: bool,
    cx: &mut CompileContext<'_>,
) -> Option<DiscoverySource> {
    let followed = cx.followed.get(cluster).copied();
    let service = cx
        .document
        .config
        .clusters
        .get(cluster)
        .and_then(|cluster| cluster.service.as_ref());
    let port = match (followed, &written.port) {
        // Its name may be a number.
        (Some(port), _) if !port.name.is_empty() => ServicePort::Named(port.name.clone()),
        (_, Some(port)) if service.is_some() => ServicePort::Named(port.value.clone()),
        (_, None) => ServicePort::Only,
        (_, Some(port)) => {
            let number = port.value.parse();
            number.map_or_else(
                |_name| ServicePort::Named(port.value.clone()),
                ServicePort::Target,
            )
        }
    };
    let own_node = || cx.mesh.as_ref()?.state.own_node();
    let is_node_local = followed.is_some_and(|port| port.is_node_local)
        || service.is_some_and(|service| service.node_local.value);
    let node = own_node().filter(|_| is_node_local);
    let DiscoveryKubernetes {
        namespace,
        server,
        token,
        ca,
        ..
    } = written;
    Some(DiscoverySource::Kubernetes {
        watch: NamespaceWatch {
            api: api(
                namespace.as_ref(),
                server.as_ref(),
                token.as_ref(),
                ca.as_ref(),
                cx,
            )?,
            // The API takes whole seconds.
            timeout: Duration::from_secs(written.watch_timeout.value.as_secs().max(1)),
            reads_pods: is_in_mesh,
            only_for: (followed.is_some() || service.is_some()).then(|| cluster.into()),
        },
        service: KubernetesService {
            name: written.service.value.clone(),
            port,
            node,
            hold: written.hold.value,
        },
    })
}

pub(crate) fn lease(written: &LeaderLease, cx: &mut CompileContext<'_>) -> Option<KubernetesSettings> {
    let LeaderLease {
        name,
        namespace,
        server,
        token,
        ca,
    } = written;
    Some(KubernetesSettings {
        name: name.value.as_str().into(),
        api: api(
            namespace.as_ref(),
            server.as_ref(),
            token.as_ref(),
            ca.as_ref(),
            cx,
        )?,
    })
}

pub(crate) fn api(
    namespace: Option<&Sp<String>>,
    server: Option<&Sp<Url>>,
    token: Option<&Sp<FilePath>>,
    ca: Option<&Sp<FilePath>>,
    cx: &mut CompileContext<'_>,
) -> Option<KubernetesApi> {
    let server = server.map(|url| {
        let text = &url.value.0;
        bellwether_remote::Url::server(text).map_err(|why| {
            cx.error(
                "E0306",
                format!("`{text}` is not an API server"),
                url.span,
                why.to_string(),
            );
        })
    });
    Some(KubernetesApi {
        namespace: namespace.map(|namespace| namespace.value.as_str().into()),
        server: server.transpose().ok()?,
        token: token.map(|file| file.path.clone()),
        ca: ca.map(|file| file.path.clone()),
    })
}
