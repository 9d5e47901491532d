//! Contents of requests: JSON objects of limited size.

use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::problem::Problem;

/// Maximum size of a request body, in bytes.
pub(super) const MAX_BODY: usize = 64 * 1024;

/// Body of a request, limited to [`MAX_BODY`].
pub(super) struct LimitedContent(Bytes);

impl<S: Send + Sync> FromRequest<S> for LimitedContent {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let read = Bytes::from_request(request, state).await;
        read.map(Self)
            .map_err(|rejection| match rejection.status().as_u16() {
                413 => Problem::new(413, format!("the body is larger than {} KiB", MAX_BODY >> 10)),
                status => Problem::new(status, rejection.body_text()),
            })
    }
}

/// Reads the body as JSON. An empty body counts as `{}`.
pub(super) fn read<T: DeserializeOwned>(LimitedContent(body): &LimitedContent) -> Result<T, Problem> {
    let text: &[u8] = match body.trim_ascii() {
        b"" => b"{}",
        // serde would accept a list as the values of the fields in their order.
        text if text.first() != Some(&b'{') => {
            return Err(Problem::new(400, "the content is not a JSON object"));
        }
        text => text,
    };
    serde_json::from_slice(text)
        .map_err(|error| Problem::new(400, format!("the content cannot be used: {error}")))
}

/// Checks a text of an operator. It must be short and without control characters, because it appears in logs and on
/// terminals.
pub(super) fn said(text: Option<String>, otherwise: &str) -> Result<String, Problem> {
    let text = text.unwrap_or_else(|| otherwise.to_owned());
    if text.len() > 200 || text.chars().any(char::is_control) {
        return Err(Problem::new(
            400,
            "`reason` and `author` are one line of at most 200 bytes",
        ));
    }
    Ok(text)
}
