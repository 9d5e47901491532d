//! Single requests to the API server, with a deadline and with errors that name a missing right.

use std::fmt;
use std::time::Duration;

use bellwether_translate::{Kind, Name};
use http::Method;
use kube::Resource as _;
use kube::core::{ApiResource, DynamicObject, Status};
use serde_json::Value;

use crate::{Context as _, with_causes};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The API server ends each watch after this time, so a longer silence shows that a connection is dead.
pub(crate) const WATCH_SECONDS: u32 = 20;
/// Also ends idle connections, each of which could otherwise swallow a request after it has died.
const MAX_SILENCE: Duration = Duration::from_secs(30);

pub(crate) async fn client() -> crate::Result<kube::Client> {
    let what = "cannot find the API server";
    let mut config = kube::Config::infer().await.context(what)?;
    config.connect_timeout = Some(TIMEOUT);
    config.read_timeout = Some(MAX_SILENCE);
    kube::Client::try_from(config).context(what)
}

#[derive(Debug)]
pub(crate) struct Error {
    /// The HTTP status, if the API server has answered.
    pub(crate) code: Option<u16>,
    text: String,
}

impl Error {
    pub(crate) fn new(text: String) -> Self {
        Self { code: None, text }
    }

    pub(crate) fn conflict(text: String) -> Self {
        Self {
            code: Some(409),
            text,
        }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.code == Some(404)
    }

    pub(crate) fn is_conflict(&self) -> bool {
        self.code == Some(409)
    }
}

impl From<&Status> for Error {
    fn from(status: &Status) -> Self {
        // Quotas and admission policies answer 403 too. The message of RBAC has account, verb and resource.
        let text = if status.is_forbidden() && status.message.contains(" cannot ") {
            format!("a right is missing: {}", status.message)
        } else {
            status.message.clone()
        };
        Self {
            code: Some(status.code),
            text,
        }
    }
}

impl From<&kube::Error> for Error {
    fn from(error: &kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::from(&**status),
            other => Self::new(with_causes(other)),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Of one object, or with an empty name of its collection.
pub(crate) fn path(resource: &ApiResource, name: &Name) -> String {
    let namespace = Some(&*name.namespace).filter(|namespace| !namespace.is_empty());
    let collection = DynamicObject::url_path(resource, namespace);
    match &*name.name {
        "" => collection,
        name => format!("{collection}/{name}"),
    }
}

pub(crate) fn policy_path(name: &Name) -> String {
    let kind = Kind::BellwetherPolicy;
    path(&kind.resource(kind.versions()[0]), name)
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Write {
    Create,
    Apply,
    JsonPatch,
    MergePatch,
    Delete,
}

pub(crate) async fn get(client: &kube::Client, path: &str) -> Result<Option<Value>, Error> {
    match send(client, http::Request::get(path).body(Vec::new())).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

pub(crate) async fn write(
    client: &kube::Client,
    how: Write,
    path: &str,
    body: &Value,
) -> Result<Value, Error> {
    let (method, media_type, query) = match how {
        Write::Create => (Method::POST, "json", "?fieldManager=bellwether-gateway"),
        Write::Apply => (
            Method::PATCH,
            "apply-patch+yaml",
            "?fieldManager=bellwether-gateway&force=true",
        ),
        Write::JsonPatch => (
            Method::PATCH,
            "json-patch+json",
            "?fieldManager=bellwether-gateway",
        ),
        Write::MergePatch => (
            Method::PATCH,
            "merge-patch+json",
            "?fieldManager=bellwether-gateway",
        ),
        Write::Delete => (Method::DELETE, "json", ""),
    };
    let request = http::Request::builder()
        .method(method)
        .uri(format!("{path}{query}"))
        .header(http::header::CONTENT_TYPE, format!("application/{media_type}"));
    send(client, request.body(body.to_string().into_bytes())).await
}

pub(crate) async fn send(
    client: &kube::Client,
    request: http::Result<http::Request<Vec<u8>>>,
) -> Result<Value, Error> {
    let request = request.map_err(|error| Error::new(error.to_string()))?;
    match tokio::time::timeout(TIMEOUT, client.request(request)).await {
        Ok(answer) => answer.map_err(|error| Error::from(&error)),
        Err(_) => Err(Error::new("the API server does not answer".to_owned())),
    }
}
