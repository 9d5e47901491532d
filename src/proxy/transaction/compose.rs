//! Requests of steps, made from their plan and from values of the client and of earlier responses.
//!
//! Values are kept as JSON text, so numbers keep all their digits.
//!
//! Invariant: a value is encoded for its place, and never becomes syntax of a path, a header or JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::value::RawValue;

use bellwether_message::path;
use bellwether_store::plan::{BodyPlan, PlanPiece, RequestPlan, TransactionPlan};
use bellwether_store::record::{StoredHeaders, TransactionRecord};

/// Maximum size of the client's body and of each response body.
pub(super) const MAX_BODY: usize = 64 * 1024;
/// Maximum size of a value in a target or header. A service could refuse a longer `undo` for ever.
const MAX_IN_HEAD: usize = 1024;
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

#[derive(Clone, Copy)]
enum ValuePlace {
    Target,
    Header,
    Json,
}

/// Takes the values that placeholders name from the body of `source`. Values that are there are kept even if others are
/// missing, because an `undo` may need them. The error is a sentence without contents of the body.
pub(super) fn extract(
    plan: &TransactionPlan,
    source: &str,
    body: &[u8],
    values: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    let users = || {
        plan.requests()
            .filter(|request| request.pointers(source).next().is_some())
    };
    if users().next().is_none() {
        return Ok(());
    }
    let body =
        bellwether_core::text::decode(body).map_err(|error| format!("the body is not JSON: {error}"))?;
    let root: &RawValue =
        serde_json::from_str(&body).map_err(|error| format!("the body is not JSON: {error}"))?;
    let mut result = Ok(());
    for pointer in users().flat_map(|request| request.pointers(source)) {
        match find(root, pointer) {
            Some(value) => drop(values.insert(format!("{source}:{pointer}"), value.get().to_owned())),
            None => result = result.and(Err(format!("the body has no `{pointer}`"))),
        }
    }
    // Requests are tried now, with a stand-in for later values, so that an `undo` does not fail on these ones.
    let trial = Filler {
        id: "0",
        values,
        stand_in: Some("0"),
    };
    result.and_then(|()| users().try_for_each(|request| trial.request(request).map(drop)))
}

/// Makes a request of a transaction.
pub(super) fn request(plan: &RequestPlan, record: &TransactionRecord) -> Result<Request<Bytes>, String> {
    let inputs = &record.inputs;
    let mut request = Filler {
        id: &record.id,
        values: &inputs.values,
        stand_in: None,
    }
    .request(plan)?;
    let mut headers = restore(&inputs.trace);
    if let (BodyPlan::Request, Some((described, body))) = (&plan.body, &inputs.content) {
        headers.extend(restore(described));
        *request.body_mut() = Bytes::copy_from_slice(body.as_ref());
    }
    headers.extend(std::mem::take(request.headers_mut()));
    *request.headers_mut() = headers;
    Ok(request)
}

/// Stored form of the headers that `keep` selects.
pub(super) fn store(headers: &HeaderMap, keep: impl Fn(&str) -> bool) -> StoredHeaders {
    let kept = headers.iter().filter(|(name, _)| keep(name.as_str()));
    kept.map(|(name, value)| (name.to_string(), value.as_bytes().into()))
        .collect()
}

/// Headers from their stored form.
pub(super) fn restore(stored: &StoredHeaders) -> HeaderMap {
    let headers = stored.iter().filter_map(|(name, value)| {
        Some((
            name.parse::<HeaderName>().ok()?,
            HeaderValue::from_bytes(value.as_ref()).ok()?,
        ))
    });
    headers.collect()
}

/// Follows a JSON pointer (RFC 6901).
fn find<'a>(root: &'a RawValue, pointer: &str) -> Option<&'a RawValue> {
    pointer.split('/').skip(1).try_fold(root, |value, token| {
        if value.get().starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(value.get()).ok()?;
            return items.get(token.parse::<usize>().ok()?).copied();
        }
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(value.get()).ok()?;
        members.get(&token.replace("~1", "/").replace("~0", "~")).copied()
    })
}

struct Filler<'a> {
    id: &'a str,
    values: &'a BTreeMap<String, String>,
    /// Replacement for missing values.
    stand_in: Option<&'a str>,
}

impl Filler<'_> {
    fn request(&self, plan: &RequestPlan) -> Result<Request<Bytes>, String> {
        let uri =
            Uri::try_from(self.fill(&plan.target, ValuePlace::Target)?).map_err(|error| error.to_string())?;
        path::normalise(uri.path()).map_err(|error| format!("a value cannot be used in a path: {error}"))?;
        let mut request = Request::builder().method(plan.method.as_str()).uri(uri);
        for (name, pieces) in &plan.headers {
            request = request.header(name, self.fill(pieces, ValuePlace::Header)?);
        }
        let mut request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
        if let BodyPlan::Json(pieces) = &plan.body {
            *request.body_mut() = self.fill(pieces, ValuePlace::Json)?.into();
            let json = HeaderValue::from_static("application/json");
            request.headers_mut().entry(header::CONTENT_TYPE).or_insert(json);
        }
        Ok(request)
    }

    fn fill(&self, pieces: &[PlanPiece], place: ValuePlace) -> Result<String, String> {
        let mut out = String::new();
        for piece in pieces {
            match piece {
                PlanPiece::Text(text) => out.push_str(text),
                PlanPiece::Id => out.push_str(self.id),
                PlanPiece::Value(name) => out.push_str(self.value(name)?),
                PlanPiece::Scalar(name) => push_scalar(&mut out, self.value(name)?, place)
                    .map_err(|why| format!("`{name}` {why}"))?,
            }
        }
        Ok(out)
    }

    fn value(&self, name: &str) -> Result<&str, String> {
        let value = self.values.get(name).map(String::as_str).or(self.stand_in);
        value.ok_or_else(|| format!("`{name}` was not received"))
    }
}

fn push_scalar(out: &mut String, json: &str, place: ValuePlace) -> Result<(), &'static str> {
    let text: Cow<'_, str> = match json.as_bytes().first() {
        Some(b'"') => Cow::Owned(serde_json::from_str(json).or(Err("is not valid Unicode"))?),
        Some(b'{' | b'[' | b'n') | None => return Err("must be a string, a number or a boolean"),
        Some(_) => Cow::Borrowed(json),
    };
    match place {
        ValuePlace::Json => out.push_str(
            json.strip_prefix('"')
                .and_then(|rest| rest.strip_suffix('"'))
                .unwrap_or(json),
        ),
        ValuePlace::Target | ValuePlace::Header if text.len() > MAX_IN_HEAD => {
            return Err("is longer than 1024 bytes");
        }
        // `DELETE /orders/{id}` must not become `DELETE /orders/`.
        ValuePlace::Target if matches!(&*text, "" | "." | "..") && !out.contains('?') => {
            return Err("cannot be a segment of a path");
        }
        ValuePlace::Target => out.extend(utf8_percent_encode(&text, ESCAPED)),
        ValuePlace::Header if text.contains(char::is_control) => return Err("has a control character"),
        ValuePlace::Header => out.push_str(text.trim()),
    }
    Ok(())
}
