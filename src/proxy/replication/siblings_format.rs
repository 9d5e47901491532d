//! Conflicting values as stores keep them, and as clients see them.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_consistency::group::position::{Position, PositionType};
use bellwether_consistency::register::{Dot, Siblings};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::{Value, json};

use super::value::{OF_VALUE, value_response};
use bellwether_store::keys::digest;

/// Version of the document. A change needs a migration and a new file in `tests/stored`.
const FORMAT: u64 = 1;
/// Header that names the values that a client has seen.
const CONTEXT: HeaderName = HeaderName::from_static("x-bellwether-context");
/// Header with the number of values that a response leaves out.
const CONFLICTS: HeaderName = HeaderName::from_static("x-bellwether-conflicts");

/// One of the values of a key. An empty one is a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SiblingValue {
    /// Greater than that of all values whose writes had ended before.
    pub(super) order: u64,
    /// Tells two writes of one value from one write that two stores have named. Older documents have none.
    pub(super) write: Option<String>,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

pub(super) fn encode(store: &str, siblings: &Siblings<SiblingValue>) -> Bytes {
    let values = siblings.values.iter().map(|(dot, value)| {
        let mut entry = json!({ "dot": dot_text(dot), "order": value.order, "write": value.write, "body": BASE64_STANDARD.encode(&value.body) });
        for (name, text) in &value.headers {
            entry[name.as_str()] = String::from_utf8_lossy(text.as_bytes()).into();
        }
        entry
    });
    let (clock, values): (_, Value) = (
        Position::Vector(siblings.clock.clone()).to_string(),
        values.collect(),
    );
    json!({ "bellwether_register": FORMAT, "store": store, "clock": clock, "values": values })
        .to_string()
        .into()
}

pub(super) fn decode(bytes: &[u8]) -> Option<(String, Siblings<SiblingValue>)> {
    let document = serde_json::from_slice(bytes)
        .ok()
        .filter(|document: &Value| document["bellwether_register"] == FORMAT)?;
    let Ok(Position::Vector(clock)) = PositionType::Vector.parse(document["clock"].as_str()?) else {
        return None;
    };
    let values = document["values"].as_array()?.iter().map(|entry| {
        let header = |name: HeaderName| {
            HeaderValue::from_str(entry[name.as_str()].as_str()?)
                .ok()
                .map(|text| (name, text))
        };
        let value = SiblingValue {
            order: entry["order"].as_u64()?,
            write: entry["write"].as_str().map(str::to_owned),
            headers: OF_VALUE.into_iter().filter_map(header).collect(),
            body: BASE64_STANDARD.decode(entry["body"].as_str()?).ok()?.into(),
        };
        Some((read_dot(entry["dot"].as_str()?)?, value))
    });
    Some((
        document["store"].as_str()?.to_owned(),
        Siblings {
            clock,
            values: values.collect::<Option<_>>()?,
        },
    ))
}

/// Response to a read. Its context names only what it shows, so that the next write cannot replace a value unseen.
pub(super) fn response(mut all: Siblings<SiblingValue>, hides_conflicts: bool) -> Response<Bytes> {
    let is_same = |one: &SiblingValue, other: &SiblingValue| {
        // Deletions do not conflict with each other.
        one.body == other.body
            && one.headers == other.headers
            && (one.write == other.write || one.body.is_empty())
    };
    let mut ordered: Vec<&SiblingValue> = all.values.values().collect();
    ordered.sort_by_key(|value| value.order);
    let mut values: Vec<SiblingValue> = Vec::new();
    for value in ordered {
        values.retain(|earlier| !is_same(earlier, value));
        values.push(value.clone());
    }
    if values.len() > 1 && !hides_conflicts {
        return with_context(multipart(&values), all.values.into_keys());
    }
    let latest = values.pop().unwrap_or_default();
    all.values.retain(|_, value| is_same(value, &latest));
    let mut response = value_response(latest.headers, latest.body);
    if !values.is_empty() {
        response.headers_mut().insert(CONFLICTS, values.len().into());
    }
    with_context(response, all.values.into_keys())
}

fn multipart(values: &[SiblingValue]) -> Response<Bytes> {
    // No value can contain a hash of itself.
    let boundary = digest(&values.iter().map(|value| &value.body[..]).collect::<Vec<_>>());
    let mut body = Vec::new();
    for value in values {
        body.extend(format!("--{boundary}\r\n").bytes());
        for (name, text) in &value.headers {
            body.extend([name.as_ref(), &b": "[..], text.as_bytes(), b"\r\n"].concat());
        }
        body.extend([&b"\r\n"[..], &value.body, b"\r\n"].concat());
    }
    body.extend(format!("--{boundary}--\r\n").bytes());
    let kind = HeaderValue::try_from(format!("multipart/mixed; boundary={boundary}"));
    let mut response = value_response(
        kind.into_iter()
            .map(|kind| (header::CONTENT_TYPE, kind))
            .collect(),
        body.into(),
    );
    *response.status_mut() = StatusCode::MULTIPLE_CHOICES;
    // Browsers would otherwise keep a 300 for ever.
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn with_context(
    mut response: Response<Bytes>,
    dots: impl IntoIterator<Item = Dot>,
) -> Response<Bytes> {
    let context = dots
        .into_iter()
        .map(|dot| dot_text(&dot))
        .collect::<Vec<_>>()
        .join(",");
    response
        .headers_mut()
        .extend(HeaderValue::try_from(context).map(|context| (CONTEXT, context)));
    response
}

/// Values that the client of a write has seen; none if the header is malformed.
pub(super) fn read_context(headers: &HeaderMap) -> Option<Vec<Dot>> {
    let lines: Vec<&str> = headers
        .get_all(CONTEXT)
        .iter()
        .map(|line| line.to_str().ok())
        .collect::<Option<_>>()?;
    lines
        .iter()
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|dot| !dot.is_empty())
        .map(read_dot)
        .collect()
}

fn dot_text((store, counter): &Dot) -> String {
    format!("{store}.{counter}")
}

fn read_dot(text: &str) -> Option<Dot> {
    let (store, counter) = text.split_once('.')?;
    Some((store.to_owned(), counter.parse().ok()?))
}
