//! Client of the Kubernetes API, for leases and for discovery.
//!
//! A client is made for each list or watch, because the token and the authority in a pod are replaced while it runs.
//!
//! Invariant: the credentials of the pod are sent only to the API server of its own cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bellwether_core::text::lossy;
use http::header::{ACCEPT, AUTHORIZATION};
use http::{HeaderValue, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{Server, Url, trusting};
use bellwether_net::Address;

/// Address of an API server, credentials for it, and a namespace there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubernetesApi {
    /// Namespace; `None` for that of this pod.
    pub namespace: Option<Arc<str>>,
    /// API server; `None` for that of this pod's cluster.
    pub server: Option<Url>,
    /// File with the token; `None` for that of the pod's service account.
    pub token: Option<PathBuf>,
    /// File with the authority of the server's certificate; `None` for that of the pod's service account.
    pub ca: Option<PathBuf>,
}

/// Server, token and namespace as they were when the files were read.
#[derive(Debug)]
pub struct KubernetesClient {
    /// The API server.
    pub server: Server,
    /// Namespace of all objects.
    pub namespace: String,
    bearer: Option<HeaderValue>,
}

impl KubernetesApi {
    /// Reads the credentials. Missing settings are taken from the pod.
    pub async fn client(&self) -> Result<KubernetesClient, String> {
        let of_pod = |name: &str| Path::new(SERVICE_ACCOUNT).join(name);
        let or_of_pod = |file: &Option<PathBuf>, name: &str| {
            file.clone()
                .or_else(|| self.server.is_none().then(|| of_pod(name)))
        };
        let url = self.server.clone().map_or_else(in_cluster, Ok)?;
        let bearer = match or_of_pod(&self.token, "token") {
            None => None,
            Some(file) => Some(bearer(&file).await?),
        };
        let namespace = match &self.namespace {
            Some(namespace) => namespace.to_string(),
            None => text(&of_pod("namespace"))
                .await
                .map_err(|error| format!("{error}; outside a pod, set `namespace`"))?,
        };
        let tls = match url.is_tls {
            false => None,
            true => {
                let ca = or_of_pod(&self.ca, "ca.crt");
                let loaded = tokio::task::spawn_blocking(move || trusting(ca.as_deref())).await;
                Some(loaded.map_err(|stopped| stopped.to_string())??)
            }
        };
        Ok(KubernetesClient {
            server: Server { url, tls },
            namespace,
            bearer,
        })
    }
}

impl KubernetesClient {
    /// Path of the objects of one kind in the namespace.
    pub fn collection(&self, group: &str, resource: &str) -> String {
        format!(
            "/apis/{group}/v1/namespaces/{}/{resource}",
            encoded(&self.namespace)
        )
    }

    /// Begins a request with the token.
    pub fn request(&self, target: &str) -> http::request::Builder {
        let request = Request::get(target).header(ACCEPT, "application/json");
        match &self.bearer {
            Some(bearer) => request.header(AUTHORIZATION, bearer),
            None => request,
        }
    }
}

/// Percent-encodes a text for a path or a query.
pub fn encoded(text: &str) -> String {
    const OTHERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    utf8_percent_encode(text, OTHERS).to_string()
}

fn in_cluster() -> Result<Url, String> {
    let variable = |name: &str| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty());
        value.ok_or_else(|| {
            format!("this is no pod: {name} is not set; outside Kubernetes, set `server`, `namespace`, `token` and `ca`")
        })
    };
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    let port = port.parse().map_err(|_not| format!("`{port}` is no port"))?;
    let url = format!("https://{}", Address::Tcp { host, port });
    Url::server(&url).map_err(|error| format!("{url}: {error}"))
}

/// Value of `Authorization` for the token in a file.
pub(crate) async fn bearer(file: &Path) -> Result<HeaderValue, String> {
    let token = text(file)
        .await
        .map_err(|error| match file.starts_with(SERVICE_ACCOUNT) {
            true => format!("{error}; the pod needs `automountServiceAccountToken: true`"),
            false => error,
        })?;
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_invalid| format!("{} holds no token", file.display()))?;
    value.set_sensitive(true);
    Ok(value)
}

async fn text(file: &Path) -> Result<String, String> {
    const MAX_BYTES: u64 = 1 << 20;
    if tokio::fs::metadata(file)
        .await
        .is_ok_and(|meta| meta.len() > MAX_BYTES)
    {
        return Err(format!("{}: larger than 1 MiB", file.display()));
    }
    match tokio::fs::read(file).await {
        Ok(bytes) => Ok(lossy(&bytes).trim().to_owned()),
        Err(error) => Err(format!("{}: {error}", file.display())),
    }
}

/// Directory with the credentials of the pod.
pub const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
