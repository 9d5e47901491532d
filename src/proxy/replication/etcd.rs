//! etcd as a store of registers: the GET and the conditional PUT of a store, as calls of its JSON gateway.
//!
//! A value in etcd is a line with the version, a line for each header of the value, and the body. Versions have one length and
//! come first, so a transaction can compare them. Keys are never deleted.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use serde_json::{Value, json};

use super::member::{MemberSender, NoResponse};
use super::prepared::PreparedRequest;
use super::value::{OF_VALUE, VERSION, text_response};
use bellwether_snapshot::replication::EtcdStores;

/// Maximum number of keys in one listing.
const PAGE: usize = 256;

/// Keys in the order of their bytes, without the prefix.
pub(super) struct KeyPage {
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) has_more: bool,
}

/// Forgets the token of a call that fails or is cancelled. An etcd that was restored from a snapshot does not refuse a later
/// token, but lets its calls hang.
struct TokenInUse<'a> {
    known: &'a tokio::sync::Mutex<Option<HeaderValue>>,
    token: Option<HeaderValue>,
}

impl Drop for TokenInUse<'_> {
    fn drop(&mut self) {
        if let (Some(token), Ok(mut known)) = (&self.token, self.known.try_lock()) {
            known.take_if(|known| known == token);
        }
    }
}

/// One request to one etcd.
pub(super) struct EtcdRequest<'a> {
    pub(super) sender: &'a MemberSender,
    pub(super) settings: &'a EtcdStores,
    pub(super) index: usize,
    pub(super) request: &'a PreparedRequest,
}

impl EtcdRequest<'_> {
    /// Responds as a store would.
    pub(super) async fn send(&self) -> Result<Response<Bytes>, NoResponse> {
        let key = BASE64_STANDARD.encode(format!("{}{}", self.settings.prefix, self.request.target));
        if self.request.method == Method::GET {
            return self.get(&key).await;
        }
        match self.put(&key).await {
            Ok(true) => Ok(text_response(StatusCode::NO_CONTENT, "")),
            Ok(false) => Ok(text_response(StatusCode::PRECONDITION_FAILED, "")),
            Err(failure)
                if ["too large", "larger than max"]
                    .iter()
                    .any(|text| failure.why.contains(text)) =>
            {
                let text = "The value exceeds --max-request-bytes of etcd.\n";
                Ok(text_response(StatusCode::PAYLOAD_TOO_LARGE, text))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Lists the paths from this one on.
    pub(super) async fn list(&self, from: &[u8]) -> Result<KeyPage, NoResponse> {
        let prefix = self.settings.prefix.as_bytes();
        let key = |path: &[u8]| BASE64_STANDARD.encode([prefix, path].concat());
        // Paths begin with `/`, and `0` follows that.
        let range = json!({ "key": key(from), "range_end": key(b"0"), "limit": PAGE, "keys_only": true });
        let found = self.call("/v3/kv/range", &range).await?;
        let keys = found["kvs"].as_array().into_iter().flatten().map(|pair| {
            let key = BASE64_STANDARD.decode(pair["key"].as_str()?).ok()?;
            Some(key.strip_prefix(prefix)?.to_vec())
        });
        let keys: Option<_> = keys.collect();
        Ok(KeyPage {
            keys: keys.ok_or_else(|| NoResponse::unsent("its list of keys cannot be read".to_owned()))?,
            has_more: found["more"] == true,
        })
    }

    async fn get(&self, key: &str) -> Result<Response<Bytes>, NoResponse> {
        let found = self.call("/v3/kv/range", &json!({ "key": key })).await?;
        if found["kvs"][0].is_null() {
            return Ok(text_response(StatusCode::NOT_FOUND, ""));
        }
        // A value of another application gives a response without a valid version.
        let value = BASE64_STANDARD.decode(found["kvs"][0]["value"].as_str().unwrap_or(""));
        let value = Bytes::from(value.unwrap_or_default());
        let mut parts = value.splitn(OF_VALUE.len() + 2, |byte| *byte == b'\n');
        let mut response = Response::new(Bytes::new());
        for name in [VERSION].into_iter().chain(OF_VALUE) {
            let line = parts.next().filter(|line| !line.is_empty());
            let text = line.and_then(|line| HeaderValue::from_bytes(line).ok());
            response.headers_mut().extend(text.map(|text| (name, text)));
        }
        *response.body_mut() = value.slice_ref(parts.next().unwrap_or_default());
        Ok(response)
    }

    /// False if etcd has this version or a greater one.
    async fn put(&self, key: &str) -> Result<bool, NoResponse> {
        let line = |name| {
            self.request
                .headers
                .get(name)
                .map_or(&[][..], HeaderValue::as_bytes)
        };
        let mut parts: Vec<&[u8]> = [VERSION].into_iter().chain(OF_VALUE).map(line).collect();
        parts.push(&self.request.body);
        let is_older = json!({ "key": key, "target": "VALUE", "result": "LESS", "value": BASE64_STANDARD.encode(parts[0]) });
        let is_absent = json!({ "key": key, "target": "CREATE", "result": "EQUAL", "create_revision": 0 });
        let mut transaction = json!({
            "success": [{ "request_put": { "key": key, "value": BASE64_STANDARD.encode(parts.join(&b'\n')) } }],
            "failure": [{ "request_range": { "key": key, "count_only": true } }],
        });
        // No comparison of values holds for an absent key, and another writer can create it between two transactions.
        for (comparison, is_final) in [(&is_older, true), (&is_absent, false), (&is_older, true)] {
            transaction["compare"] = json!([comparison]);
            let result = self.call("/v3/kv/txn", &transaction).await?;
            if result["succeeded"] == true {
                return Ok(true);
            }
            if is_final && result["responses"][0]["response_range"]["count"] == "1" {
                return Ok(false);
            }
        }
        Err(NoResponse::unsent("the key was deleted in etcd".to_owned()))
    }

    /// Calls etcd, after another login if the token has expired.
    async fn call(&self, path: &str, body: &Value) -> Result<Value, NoResponse> {
        let token = self.token(None).await?;
        let mut in_use = TokenInUse {
            known: &self.settings.tokens[self.index],
            token: token.clone(),
        };
        match self.post(path, body, token.clone()).await {
            Ok(result) => {
                in_use.token = None;
                Ok(result)
            }
            Err(failure) if token.is_some() && failure.why.contains("auth") => {
                self.post(path, body, self.token(token).await?).await
            }
            Err(failure) => Err(failure),
        }
    }

    /// The token of the user, if there is one. Logs in unless a token other than `expired` is known.
    async fn token(&self, expired: Option<HeaderValue>) -> Result<Option<HeaderValue>, NoResponse> {
        let Some((name, password)) = &self.settings.user else {
            return Ok(None);
        };
        let mut token = self.settings.tokens[self.index].lock().await;
        if token.is_none() || *token == expired {
            let user = json!({ "name": name, "password": password.reveal() });
            let login = self.post("/v3/auth/authenticate", &user, None).await;
            let login = login.map_err(|failure| NoResponse::unsent(failure.why))?;
            *token = login["token"].as_str().and_then(|text| text.parse().ok());
            token.iter_mut().for_each(|token| token.set_sensitive(true));
        }
        Ok(token.clone())
    }

    async fn post(&self, path: &str, body: &Value, token: Option<HeaderValue>) -> Result<Value, NoResponse> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.extend(token.map(|token| (header::AUTHORIZATION, token)));
        let request = PreparedRequest {
            method: Method::POST,
            target: path.to_owned(),
            headers,
            body: body.to_string().into(),
            timeout: self.request.timeout,
        };
        let response = self
            .sender
            .send(&self.sender.cluster.members[self.index], request)
            .await?;
        let status = response.status();
        let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if status.is_success() && result["header"].is_object() {
            return Ok(result);
        }
        Err(NoResponse {
            why: format!(
                "{status}, {}",
                result["message"].as_str().unwrap_or("not a response of etcd")
            ),
            // The gateway reports a cancelled call as 408, and a full disk as 429 even if the write was applied.
            may_have_acted: !matches!(status.as_u16(), 400 | 401 | 403 | 404),
        })
    }
}
