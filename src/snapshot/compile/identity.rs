//! Identities in mutual TLS: that of the workload, and the names that peers may have.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use super::CompileContext;
use bellwether_cluster::MeshSettings;
use bellwether_config::cluster::Cluster;
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::tls::{ClusterTls, ListenerTls};
use bellwether_config::{Advice, Many, Sp, advice};
use bellwether_net::Address;
use bellwether_net::tls::{
    IdentityFiles, IdentitySource, MeshTls, NamePattern, SpiffePeers, Svid, WorkloadIdentity,
};

/// Identity of the proxy; none if there is no such block, or an error in it.
pub(crate) fn workload(cx: &mut CompileContext<'_>) -> Option<Arc<WorkloadIdentity>> {
    let written = cx.document.config.identity.as_ref()?;
    if let Some(address) = &written.spiffe {
        let source = IdentitySource::Agent(agent(address, cx)?);
        return Some(cx.registry.identity(source));
    }
    let cert = written.cert.as_ref()?;
    let key = written.value.key.as_ref().unwrap_or(cert);
    let ca = written.ca.as_ref()?;
    let files = IdentityFiles {
        cert: cert.path.clone(),
        key: key.path.clone(),
        ca: ca.path.clone(),
    };
    // No error: the files may be issued after the start, or exist only in the pod.
    if let Err(problem) = Svid::read(&files) {
        let at = [key, ca]
            .into_iter()
            .find(|file| file.path == problem.file && file.path != cert.path);
        cx.out.push(
            Diagnostic::warning("W0602", "the files of `identity` cannot be used now")
                .at(at.unwrap_or(cert).span, problem.kind.to_string())
                .note("the proxy starts anyway and watches these files, but it is not ready until it has a valid certificate"),
        );
    }
    Some(cx.registry.identity(IdentitySource::Files(files)))
}

/// Address of the Workload API (SPIFFE Workload Endpoint §4).
fn agent(written: &Sp<String>, cx: &mut CompileContext<'_>) -> Option<Address> {
    let text = written.value.as_str();
    let (address, expected, example) = if let Some(authority) = text.strip_prefix("tcp://") {
        let address = authority
            .parse::<SocketAddr>()
            .ok()
            .filter(|address| address.port() != 0);
        (
            address.map(Address::from),
            "an IP address with a port",
            "tcp://127.0.0.1:8000",
        )
    } else {
        let path = text
            .strip_prefix("unix://")
            .or_else(|| text.strip_prefix("unix:"));
        let path = Path::new(path.unwrap_or(text));
        let address = path.is_absolute().then(|| Address::Unix(path.to_owned()));
        (address, "the absolute path of a Unix socket", USUAL_SOCKET)
    };
    if address.is_none() {
        let advice = advice!("write " Replace("{example}")).or_say("");
        cx.error(
            "E0306",
            format!("`{text}` is not {expected}"),
            written.span,
            advice,
        );
    }
    address
}

/// The way to the endpoints of a cluster with `sidecars`.
pub(crate) fn sidecars(cluster: &Cluster, cx: &mut CompileContext<'_>) -> Option<MeshSettings> {
    let at = cluster.sidecars.as_ref().filter(|written| written.value)?.key;
    if cx.document.config.identity.is_none() {
        let advice = advice!("add " Add("identity: {{ spiffe: \"{USUAL_SOCKET}\" }}") " at the top level");
        cx.error(
            "E0202",
            "`sidecars` needs the certificate of this proxy",
            at,
            advice,
        );
    }
    if cx.sidecar_tls.is_none() {
        match MeshTls::new(cx.identity.clone()?) {
            Ok(tls) => cx.sidecar_tls = Some(Arc::new(tls)),
            Err(problems) => {
                for problem in problems {
                    cx.error("E0602", "`sidecars` cannot use TLS", at, problem.to_string());
                }
            }
        }
    }
    Some(MeshSettings {
        tls: cx.sidecar_tls.clone()?,
        requires_sidecar: false,
    })
}

/// Clients of a listener with `tls.spiffe`.
pub(crate) fn clients(tls: &ListenerTls, cx: &mut CompileContext<'_>) -> Option<SpiffePeers> {
    let replaced = [
        tls.certificates.as_ref().map(|field| field.key),
        tls.acme.as_ref().map(|field| field.key),
        tls.client_auth.is_written().then_some(tls.client_auth.key),
    ];
    peers(tls.spiffe.as_ref()?, &replaced, cx)
}

/// Servers of a cluster with `tls.spiffe`.
pub(crate) fn servers(tls: &ClusterTls, cx: &mut CompileContext<'_>) -> Option<SpiffePeers> {
    let replaced = [
        tls.ca.as_ref().map(|field| field.key),
        tls.cert.as_ref().map(|field| field.key),
        tls.key.as_ref().map(|field| field.key),
        tls.peer_names.as_ref().map(|field| field.key),
        tls.insecure_skip_verify
            .value
            .then_some(tls.insecure_skip_verify.key),
    ];
    peers(tls.spiffe.as_ref()?, &replaced, cx)
}

fn peers(
    ids: &Sp<Many<String>>,
    replaced: &[Option<Span>],
    cx: &mut CompileContext<'_>,
) -> Option<SpiffePeers> {
    for key in replaced.iter().flatten() {
        let message = "`spiffe` provides the certificate and verifies the peer";
        cx.error("E0205", message, *key, "remove this, or `spiffe`");
    }
    for id in ids
        .iter()
        .filter(|id| !id.starts_with("spiffe://") && NamePattern::mistake(id).is_none())
    {
        let advice = advice!("write the IDs that peers may have: " Sample("spiffe://prod/ns/shop/sa/*"));
        cx.error(
            "E0621",
            format!("`{}` is not a SPIFFE ID", id.value),
            id.span,
            advice,
        );
    }
    if cx.document.config.identity.is_none() {
        let advice = advice!("add " Add("identity: {{ spiffe: \"{USUAL_SOCKET}\" }}") " at the top level");
        cx.error(
            "E0202",
            "`spiffe` needs the socket of an agent, or the files of an identity",
            ids.key,
            advice,
        );
    }
    Some(SpiffePeers {
        allowed: patterns(ids, cx),
        identity: cx.identity.clone()?,
    })
}

/// Patterns for the names of servers. Reports those that would verify nothing, or could never match.
pub(crate) fn peer_names(tls: &ClusterTls, cx: &mut CompileContext<'_>) -> Vec<NamePattern> {
    let Some(names) = &tls.peer_names else {
        return Vec::new();
    };
    if tls.insecure_skip_verify.value {
        let message = "`peer_names` is not verified with `insecure_skip_verify`";
        cx.error(
            "E0205",
            message,
            tls.insecure_skip_verify.key,
            "remove this, and set `ca`",
        );
    }
    patterns(names, cx)
}

fn patterns(names: &Sp<Many<String>>, cx: &mut CompileContext<'_>) -> Vec<NamePattern> {
    if names.is_empty() {
        cx.error(
            "E0621",
            "no peer is allowed",
            names.span,
            "write at least one name",
        );
    }
    for name in names.iter() {
        if let Some(advice) = NamePattern::mistake(name) {
            let message = format!("`{}` can match no certificate", name.value);
            let advice =
                Advice::with_samples(advice, &["spiffe://prod/ns/shop/sa/*", "spiffe://prod/ns/*/sa/*"]);
            cx.error("E0621", message, name.span, advice);
        }
    }
    names.iter().map(|name| NamePattern::new(name)).collect()
}

const USUAL_SOCKET: &str = "unix:/run/spire/sockets/agent.sock";
