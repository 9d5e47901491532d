//! Requests to an agent of Consul.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::catalogue::{ConsulSettings, Instance};
use crate::Server;
use crate::kubernetes::{bearer, encoded};
use bellwether_core::status::words::one_line;

const MAX_BYTES: usize = 32 << 20;

pub(super) struct Api<'a> {
    pub(super) server: &'a Server,
    pub(super) headers: &'a HeaderMap,
    pub(super) settings: &'a ConsulSettings,
}

impl Api<'_> {
    /// The instances and their index, as soon as that exceeds `index`, or after `wait`.
    pub(super) async fn instances(&self, index: u64, wait: Duration) -> Result<(Vec<Instance>, u64), String> {
        // The token is read once, because the rights of a new token cannot explain an empty list that the previous one got.
        let mut headers = self.headers.clone();
        if let Some(file) = &self.settings.token_file {
            headers.insert(AUTHORIZATION, bearer(file).await?);
        }
        let with_token = Api {
            server: self.server,
            headers: &headers,
            settings: self.settings,
        };
        with_token.query(index, wait).await
    }

    async fn query(&self, index: u64, wait: Duration) -> Result<(Vec<Instance>, u64), String> {
        let service = &self.settings.service;
        let target = format!(
            "/v1/health/service/{}?index={index}&wait={}ms",
            encoded(service),
            wait.as_millis()
        );
        let response = self.send(Method::GET, &target, Bytes::new()).await?;
        let instances: Vec<Instance> = read(&response).await?;
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let index = header("x-consul-index").and_then(|index| index.parse::<u64>().ok());
        let index =
            index.ok_or("the response has no `X-Consul-Index`; `server` must be the HTTP API of Consul")?;
        if header("x-consul-knownleader") == Some("false") {
            return Err("Consul has no leader".to_owned());
        }
        let is_filtered = header("x-consul-results-filtered-by-acls") == Some("true");
        if instances.is_empty() && (is_filtered || self.is_hidden().await?) {
            return Err(format!(
                "the token lacks rights: it needs `service:read` for `{service}`, and `node:read` for its nodes"
            ));
        }
        // With 0 the next query would not block.
        Ok((instances, index.max(1)))
    }

    /// True if the token is why the list is empty. Old versions of Consul never say so, and new ones not without a token.
    async fn is_hidden(&self) -> Result<bool, String> {
        let service = &self.settings.service;
        let rights = json!([
            { "Resource": "service", "Segment": service, "Access": "read" },
            { "Resource": "node", "Access": "read" },
        ]);
        let response = self
            .send(
                Method::POST,
                "/v1/internal/acl/authorize",
                rights.to_string().into(),
            )
            .await?;
        // ACLs are off, or this version cannot be asked.
        if response.status().is_client_error() {
            return Ok(false);
        }
        let rights: Value = read(&response).await?;
        if rights[0]["Allow"] == false {
            return Ok(true);
        }
        if rights[1]["Allow"] != false {
            return Ok(false);
        }
        // The token may read only some nodes. If the service exists, it is on others.
        let response = self
            .send(Method::GET, "/v1/catalog/services", Bytes::new())
            .await?;
        Ok(read::<HashMap<String, IgnoredAny>>(&response)
            .await?
            .contains_key(service))
    }

    async fn send(&self, method: Method, target: &str, body: Bytes) -> Result<Response<Bytes>, String> {
        let target = match &self.settings.datacenter {
            Some(name) if target.contains('?') => format!("{target}&dc={}", encoded(name)),
            Some(name) => format!("{target}?dc={}", encoded(name)),
            None => target.to_owned(),
        };
        let request = Request::builder()
            .method(method)
            .uri(target)
            .body(Full::new(body));
        let mut request = request.map_err(|error| error.to_string())?;
        request.headers_mut().clone_from(self.headers);
        let response = self.server.fetch(request, MAX_BYTES).await;
        response.map_err(|error| format!("Consul at {}: {error}", self.server))
    }
}

/// Parses on another thread, so that health checks need not wait for a long list.
async fn read<T: DeserializeOwned + Send + 'static>(response: &Response<Bytes>) -> Result<T, String> {
    let body = response.body().clone();
    match response.status() {
        StatusCode::OK => {}
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            return Err(format!("Consul refuses the token: {status}"));
        }
        status => {
            let text = String::from_utf8_lossy(&body[..body.len().min(200)]);
            return Err(format!("Consul answered {status}: {}", one_line(text.trim())));
        }
    }
    let parsed = tokio::task::spawn_blocking(move || serde_json::from_slice(&body)).await;
    parsed
        .map_err(|error| error.to_string())?
        .map_err(|error| one_line(&format!("the response is not one of Consul: {error}")))
}
