//! Requests for EndpointSlices: the list, the watch, and the meaning of their errors.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use http_body_util::Full;
use serde::Deserialize;

use super::slices::{EndpointSlice, ObjectMeta, SERVICE_LABEL};
use bellwether_remote::kubernetes::{KubernetesApi, KubernetesClient, encoded};
use bellwether_remote::{RemoteError, ResponseBody};

/// Greatest length of a list in bytes.
const MAX_LIST: usize = 32 << 20;
/// Greatest number of values in a list. A real one has fewer than two million, and each may take 100 bytes once it is parsed.
const MAX_VALUES: usize = 3_000_000;
/// Greatest length of an error response in bytes.
const MAX_STATUS: usize = 16 << 10;
/// Time limit for a list, and for the head of a watch.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Response to a list.
#[derive(Debug, Deserialize)]
pub(super) struct SliceList {
    pub(super) metadata: ObjectMeta,
    pub(super) items: Vec<EndpointSlice>,
}

/// Line of a watch.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
pub(super) enum SliceEvent {
    #[serde(alias = "ADDED")]
    Modified(EndpointSlice),
    Deleted(EndpointSlice),
    Bookmark(EndpointSlice),
    Error(ApiStatus),
}

/// Error of the API server.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ApiStatus {
    code: u16,
    message: String,
}

/// Reason why the slices are not followed at the moment.
#[derive(Debug)]
pub(super) enum WatchFailure {
    /// The server has forgotten the last version. This is routine, and needs a new list.
    Expired,
    /// The server is away or busy; the watch can continue from the last version.
    Unavailable(String),
    /// The request or the response was not accepted; only a new list helps.
    Refused(String),
}

/// Requests for the slices of some services.
pub(super) struct SliceRequests {
    client: KubernetesClient,
    target: String,
}

impl SliceRequests {
    pub(super) async fn new(api: &KubernetesApi, services: BTreeSet<&str>) -> Result<Self, WatchFailure> {
        let client = api.client().await.map_err(WatchFailure::Unavailable)?;
        let selector = format!("{SERVICE_LABEL} in ({})", Vec::from_iter(services).join(","));
        let path = client.collection("discovery.k8s.io", "endpointslices");
        let target = format!("{path}?labelSelector={}", encoded(&selector));
        Ok(Self { client, target })
    }

    pub(super) fn namespace(&self) -> &str {
        &self.client.namespace
    }

    pub(super) async fn list(&self) -> Result<SliceList, WatchFailure> {
        // Version 0 is served from the cache of the API server, so many proxies do not overload etcd.
        let response = self.get("resourceVersion=0").await?;
        let body = self.in_time(response.whole(MAX_LIST)).await?;
        if memchr::memchr_iter(b',', &body).count() > MAX_VALUES {
            return Err(self.malformed(&format!("the list has more than {MAX_VALUES} values")));
        }
        serde_json::from_slice(&body).map_err(|error| self.malformed(&error))
    }

    pub(super) async fn watch(&self, version: &str, lasts: Duration) -> Result<ResponseBody, WatchFailure> {
        let (version, seconds) = (encoded(version), lasts.as_secs());
        let query =
            format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={version}");
        self.get(&query).await
    }

    async fn get(&self, query: &str) -> Result<ResponseBody, WatchFailure> {
        let sending = async {
            let request = self.client.request(&format!("{}&{query}", self.target));
            let request = request.body(Full::default())?;
            self.client.server.open().await?.stream(request).await
        };
        let (head, response) = self.in_time(Box::pin(sending)).await?.into_parts();
        let status = head.status;
        if status == StatusCode::OK {
            return Ok(response);
        }
        let body = self.in_time(response.whole(MAX_STATUS)).await.unwrap_or_default();
        let mut error: ApiStatus = serde_json::from_slice(&body).unwrap_or_default();
        error.code = status.as_u16();
        if error.message.is_empty() {
            error
                .message
                .push_str(status.canonical_reason().unwrap_or_default());
        }
        Err(self.failure(&error))
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, WatchFailure> {
        let done = tokio::time::timeout(TIMEOUT, work).await;
        done.map_err(|_elapsed| self.unavailable(&format!("no response within {TIMEOUT:?}")))?
            .map_err(|why| self.unavailable(&why.to_string()))
    }

    pub(super) fn unavailable(&self, why: &str) -> WatchFailure {
        WatchFailure::Unavailable(format!("API server {}: {why}", self.client.server))
    }

    pub(super) fn malformed(&self, error: &dyn std::fmt::Display) -> WatchFailure {
        WatchFailure::Refused(format!(
            "API server {} sent no valid EndpointSlices: {error}",
            self.client.server
        ))
    }

    pub(super) fn failure(&self, status: &ApiStatus) -> WatchFailure {
        let message = status.message.replace(char::is_control, " ");
        let text = format!(
            "API server {} answered {}: {message}",
            self.client.server, status.code
        );
        match status.code {
            410 => WatchFailure::Expired,
            401 => WatchFailure::Unavailable(format!("{text}; check that `token` is valid for this server")),
            403 => WatchFailure::Refused(format!("{text}; {}", grant(self.namespace(), &message))),
            429 | 502 | 503 => WatchFailure::Unavailable(text),
            _ => WatchFailure::Refused(text),
        }
    }
}

/// Commands that grant the missing rights to the account that a refusal names.
fn grant(namespace: &str, refusal: &str) -> String {
    // Only the characters of names, because the commands are meant to be pasted into a shell.
    let is_plain = |name: &&str| {
        name.bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-.:".contains(&b))
    };
    let account = refusal
        .split('"')
        .find_map(|part| part.strip_prefix("system:serviceaccount:"));
    let account = account.filter(is_plain).unwrap_or("NAMESPACE:ACCOUNT");
    format!(
        "apply the Role: `kubectl -n {namespace} create role bellwether-discovery --verb=list,watch \
         --resource=endpointslices.discovery.k8s.io; kubectl -n {namespace} create rolebinding \
         bellwether-discovery:{account} --role=bellwether-discovery --serviceaccount={account}`"
    )
}
