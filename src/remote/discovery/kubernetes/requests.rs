//! Requests to the API server: lists, watches, and the meaning of their errors.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use http_body_util::Full;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::kubernetes::{KubernetesApi, KubernetesClient, encoded};
use crate::{RemoteError, ResponseBody};

/// Greatest length of a list in bytes.
const MAX_LIST: usize = 32 << 20;
/// Greatest number of values in a list. A real one has fewer than two million, and each may take 100 bytes once it is parsed.
const MAX_VALUES: usize = 3_000_000;
/// Greatest length of an error response in bytes.
const MAX_STATUS: usize = 16 << 10;
/// Time limit for a list, and for the head of a watch.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Longest `Retry-After` that a request waits out itself, once. Connections may be waiting for its answer.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// Longest `Retry-After` that is obeyed.
const MAX_DELAY: Duration = Duration::from_secs(300);

/// Kind of the objects of a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Resource {
    EndpointSlices,
    Services,
    Pods,
}

/// Metadata of an object, a list or a bookmark.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ObjectMeta {
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(rename = "resourceVersion")]
    pub(super) version: String,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default, rename = "continue", skip_serializing)]
    pub(super) next_page: String,
}

/// Response to a list.
#[derive(Debug, Deserialize)]
pub(super) struct ObjectList<T> {
    pub(super) metadata: ObjectMeta,
    pub(super) items: Vec<T>,
}

/// Line of a watch.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
pub(super) enum WatchEvent<T> {
    #[serde(alias = "ADDED")]
    Modified(T),
    Deleted(T),
    Bookmark(T),
    Error(ApiStatus),
}

/// Error of the API server.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ApiStatus {
    code: u16,
    message: String,
}

/// Reason why a request has failed.
#[derive(Debug)]
pub(super) enum WatchFailure {
    /// The server has forgotten the last version. This is routine, and needs a new list.
    Expired,
    /// The server is away or busy; the watch can continue from the last version.
    Unavailable(String),
    /// The same, and the server wants no request for this time.
    Throttled(String, Duration),
    /// The request or the response was not accepted; only a new list helps.
    Refused(String),
    /// There is no such object.
    NotFound(String),
}

impl WatchFailure {
    /// True if a watch can continue from its last version.
    pub(super) const fn is_passing(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Throttled(..))
    }

    /// The pause for which the server has asked.
    pub(super) const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Throttled(_, delay) => Some(*delay),
            _ => None,
        }
    }

    pub(super) fn into_text(self) -> String {
        match self {
            Self::Expired => "the API server has forgotten the version".to_owned(),
            Self::Unavailable(why) | Self::Throttled(why, _) | Self::Refused(why) | Self::NotFound(why) => {
                why
            }
        }
    }
}

/// Requests with the credentials of one moment.
pub(super) struct ApiRequests {
    client: KubernetesClient,
    /// True if they are those of a mesh, whose rights come from another role.
    is_for_mesh: bool,
}

impl ApiRequests {
    pub(super) async fn new(api: &KubernetesApi, is_for_mesh: bool) -> Result<Self, WatchFailure> {
        let client = api.client().await.map_err(WatchFailure::Unavailable)?;
        Ok(Self { client, is_for_mesh })
    }

    pub(super) fn namespace(&self) -> &str {
        &self.client.namespace
    }

    /// Target for the EndpointSlices in the namespace that have these labels.
    pub(super) fn slices(&self, selector: &str) -> String {
        let path = self.client.collection("discovery.k8s.io", "endpointslices");
        format!("{path}?labelSelector={}", encoded(selector))
    }

    /// Reads an object or a list.
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        kind: Resource,
        target: &str,
    ) -> Result<T, WatchFailure> {
        let response = self.get(target).await?;
        let body = self.in_time(response.whole(MAX_LIST)).await?;
        if memchr::memchr_iter(b',', &body).count() > MAX_VALUES {
            return Err(self.malformed(kind, &format!("the list has more than {MAX_VALUES} values")));
        }
        serde_json::from_slice(&body).map_err(|error| self.malformed(kind, &error))
    }

    /// Begins a watch. `target` ends where a parameter can follow.
    pub(super) async fn watch(
        &self,
        target: &str,
        version: &str,
        lasts: Duration,
    ) -> Result<ResponseBody, WatchFailure> {
        let (version, seconds) = (encoded(version), lasts.as_secs());
        let query =
            format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={version}");
        self.get(&format!("{target}{query}")).await
    }

    async fn get(&self, target: &str) -> Result<ResponseBody, WatchFailure> {
        match self.get_once(target).await {
            Err(WatchFailure::Throttled(_, delay)) if delay <= SHORT_DELAY => {
                tokio::time::sleep(delay).await;
                self.get_once(target).await
            }
            other => other,
        }
    }

    async fn get_once(&self, target: &str) -> Result<ResponseBody, WatchFailure> {
        let sending = async {
            let request = self.client.request(target);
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
        let seconds = head
            .headers
            .get(http::header::RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        Err(match (self.failure(&error), seconds.map(Duration::from_secs)) {
            (WatchFailure::Unavailable(why), Some(delay)) => {
                WatchFailure::Throttled(why, delay.min(MAX_DELAY))
            }
            (failure, _) => failure,
        })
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

    pub(super) fn malformed(&self, kind: Resource, error: &dyn std::fmt::Display) -> WatchFailure {
        WatchFailure::Refused(format!(
            "API server {} sent no valid {kind:?}: {error}",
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
            403 => WatchFailure::Refused(format!(
                "{text}; {}",
                grant(self.namespace(), &message, self.is_for_mesh)
            )),
            404 => WatchFailure::NotFound(text),
            429 | 502 | 503 => WatchFailure::Unavailable(text),
            _ => WatchFailure::Refused(text),
        }
    }
}

/// Commands that grant the missing rights to the account that a refusal names.
fn grant(namespace: &str, refusal: &str, is_for_mesh: bool) -> String {
    // Only the characters of names, because the commands are meant to be pasted into a shell.
    let is_plain = |name: &&str| {
        name.bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-.:".contains(&b))
    };
    let account = refusal
        .split('"')
        .find_map(|part| part.strip_prefix("system:serviceaccount:"));
    let account = account.filter(is_plain).unwrap_or("NAMESPACE:ACCOUNT");
    if is_for_mesh {
        return format!(
            "bind the ClusterRole: `kubectl create clusterrolebinding bellwether-mesh:{account} \
             --clusterrole=bellwether-mesh --serviceaccount={account}`"
        );
    }
    format!(
        "apply the Role: `kubectl -n {namespace} create role bellwether-discovery --verb=list,watch \
         --resource=endpointslices.discovery.k8s.io; kubectl -n {namespace} create rolebinding \
         bellwether-discovery:{account} --role=bellwether-discovery --serviceaccount={account}`"
    )
}
