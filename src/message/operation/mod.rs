//! Classification of requests into reads and writes. **Unknown requests are writes.**
//!
//! A group of endpoints that replicate the same data takes writes at its leader and reads elsewhere. A write that is taken for a
//! read breaks consistency, while a read that is taken for a write only costs the leader some work. Every doubt is therefore a
//! write: content that is too long, compressed, in an unknown form, or that two parsers could interpret differently (a key twice,
//! a key in another case, a query both in the URL and in the content).
//!
//! The first source with a decision counts: the client where it may decide, the route, a table of gRPC methods, the content, the
//! method. [`Rules::classify`] reads top to bottom in that order. It uses the head, and requests the beginning of the content
//! only where a rule needs it.
//!
//! Invariants: no client can turn a write into a read unless the route allows it; the same head and content always have the same
//! result.

pub mod descriptors;
mod graphql;
mod json;
mod redis;
mod sql;

use std::collections::{HashMap, HashSet};

use bellwether_headers::{HeaderFlags, Headers, ValueRef};
use http::Method;
use http::header::{self, HeaderName};

use super::grpc;

pub use bellwether_consistency::group::Operation;
pub use descriptors::Idempotency;
pub use redis::may_return_bare_value;

/// Number of content bytes that are examined; a request with more is a write.
pub const PEEK: usize = 64 << 10;

/// Field by which a client declares a `write`; `read` is accepted only where the route allows it.
pub(crate) const CLIENT_SAYS: HeaderName = HeaderName::from_static("x-bellwether-op");

/// Fields by which some frameworks override the method of the request line.
const OTHER_METHOD: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];

/// Source of a classification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassifiedBy {
    /// The client, with `x-bellwether-op`.
    Client,
    /// The setting `operation` of the route.
    Route,
    /// A header that overrides the method.
    OtherMethod,
    /// The connection becomes a tunnel, which can carry anything.
    Tunnel,
    /// A gRPC method without side effects.
    GrpcRead,
    /// A gRPC method that is idempotent: a write that may be repeated if it has a key.
    GrpcIdempotent,
    /// A gRPC method without a description.
    GrpcUnknown,
    /// Content that only reads.
    ContentReads,
    /// Content that opens a stream of events: a long-lasting read.
    ContentSubscribes,
    /// Content that writes.
    ContentWrites,
    /// The content is longer than the examined part.
    ContentTooLong,
    /// The content is invalid or ambiguous.
    ContentUnclear,
    /// The method of the request, by its definition.
    Method,
}

impl ClassifiedBy {
    /// Text after "read:" or "write:".
    pub const fn words(self) -> &'static str {
        match self {
            Self::Client => "the client says so",
            Self::Route => "the route says so",
            Self::OtherMethod => "a header names another method",
            Self::Tunnel => "a tunnel may carry anything",
            Self::GrpcRead => "the gRPC method has no side effects",
            Self::GrpcIdempotent => "the gRPC method may be repeated",
            Self::GrpcUnknown => "no table has the gRPC method",
            Self::ContentReads => "the content only reads",
            Self::ContentSubscribes => "the content subscribes",
            Self::ContentWrites => "the content writes",
            Self::ContentTooLong => "the content is longer than what is looked at",
            Self::ContentUnclear => "the content is not understood",
            Self::Method => "the method says so",
        }
    }
}

/// Classification of a request, with its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassifiedOperation {
    /// Effect on data.
    pub operation: Operation,
    /// Source of the classification.
    pub why: ClassifiedBy,
}

/// Result of [`Rules::classify`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Classification {
    /// The request is classified.
    Is(ClassifiedOperation),
    /// The content decides: read at most [`PEEK`] bytes of it and classify again. Only for [`AvailableContent::NotRead`].
    Look,
    /// A mutation with a safe method is refused: 405, with `allow: POST`.
    Refused,
}

/// Head of a request, as the service will see it.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    /// Method of the request.
    pub method: &'a Method,
    /// Path, after rewriting.
    pub path: &'a str,
    /// Query, without the question mark.
    pub query: Option<&'a str>,
    /// Fields of the request.
    pub headers: &'a Headers,
}

/// Available part of the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailableContent<'a> {
    /// The content has not been read yet.
    NotRead,
    /// The whole content.
    Whole(&'a [u8]),
    /// The content is longer than [`PEEK`] bytes.
    TooLong,
}

/// Rules for the classification of a route's requests.
#[derive(Debug, Default, PartialEq)]
pub struct Rules {
    /// Fixed classification of all requests; `None` uses the other rules.
    pub fixed: Option<Operation>,
    /// True if `x-bellwether-op: read` is accepted.
    pub client_may_weaken: bool,
    /// Effects of gRPC methods.
    pub grpc: Option<GrpcMethods>,
    /// Rule for the content.
    pub content: Option<ContentRule>,
}

/// Interpretation of the content.
#[derive(Debug, PartialEq)]
pub enum ContentRule {
    /// GraphQL over HTTP, with the ids of persisted documents that only read.
    GraphQl(NameSet),
    /// JSON-RPC, with the methods that only read.
    JsonRpc(NameSet),
    /// A field of a JSON document.
    Json(JsonField),
    /// The paths and statements of rqlite.
    Rqlite,
    /// The commands of Redis, for webdis.
    Webdis,
}

impl Rules {
    /// Classifies a request. Returns [`Classification::Look`] only if the content is needed for the decision.
    pub fn classify(&self, head: &Head<'_>, content: AvailableContent<'_>) -> Classification {
        match said_by_client(head.headers) {
            Some(Operation::Write) => return is(Operation::Write, ClassifiedBy::Client),
            Some(Operation::Read) if self.client_may_weaken => {
                return is(Operation::Read, ClassifiedBy::Client);
            }
            Some(Operation::Read) | None => {}
        }
        if let Some(fixed) = self.fixed {
            return is(fixed, ClassifiedBy::Route);
        }
        if names_other_method(head) {
            return is(Operation::Write, ClassifiedBy::OtherMethod);
        }
        // Extended CONNECT has no such field, but is a write by its method.
        if head.headers.has(HeaderFlags::UPGRADE) {
            return is(Operation::Write, ClassifiedBy::Tunnel);
        }
        if let Some(answer) = self.grpc.as_ref().and_then(|grpc| grpc.find(head)) {
            return answer;
        }
        let by_content = match &self.content {
            Some(ContentRule::GraphQl(reads)) => graphql::classify(reads, head, content),
            Some(ContentRule::JsonRpc(reads)) => json::rpc(reads, head, content),
            Some(ContentRule::Json(field)) => json::field_equals(field, head, content),
            Some(ContentRule::Rqlite) => sql::rqlite(head, content),
            Some(ContentRule::Webdis) => redis::webdis(head, content),
            None => None,
        };
        by_content.unwrap_or_else(|| is(by_method(head.method), ClassifiedBy::Method))
    }
}

const fn is(operation: Operation, why: ClassifiedBy) -> Classification {
    Classification::Is(ClassifiedOperation { operation, why })
}

/// Result for content that only reads.
const fn reads() -> Classification {
    is(Operation::Read, ClassifiedBy::ContentReads)
}

/// Result for content that writes.
const fn writes() -> Classification {
    is(Operation::Write, ClassifiedBy::ContentWrites)
}

/// Result for content that is invalid or ambiguous.
const fn unclear() -> Classification {
    is(Operation::Write, ClassifiedBy::ContentUnclear)
}

/// Classification by the method: RFC 9110 section 9.2.1, and QUERY of RFC 10008.
fn by_method(method: &Method) -> Operation {
    if is_safe(method.as_str()) {
        Operation::Read
    } else {
        Operation::Write
    }
}

fn is_safe(method: &str) -> bool {
    matches!(method, "GET" | "HEAD" | "OPTIONS" | "TRACE" | "QUERY")
}

/// Classification declared by the client. Several fields that disagree count as a write; invalid values are ignored.
fn said_by_client(headers: &Headers) -> Option<Operation> {
    if !headers.has(HeaderFlags::OURS) {
        return None;
    }
    let mut said = None;
    for value in headers.get_all(&CLIENT_SAYS) {
        let value = value.as_bytes().trim_ascii();
        if value.eq_ignore_ascii_case(b"write") {
            return Some(Operation::Write);
        }
        if value.eq_ignore_ascii_case(b"read") {
            said = Some(Operation::Read);
        }
    }
    said
}

/// True if a service may execute another method than the one of the request line, and the other method is not safe.
fn names_other_method(head: &Head<'_>) -> bool {
    let mut named = (head.headers.lines()).filter(|line| OTHER_METHOD.iter().any(|name| line.is(name)));
    named.any(|line| {
        let value = line.value.as_bytes().trim_ascii().to_ascii_uppercase();
        let method = std::str::from_utf8(&value).unwrap_or_default();
        !is_safe(method) && method != head.method.as_str()
    })
}

/// Whole content of a request in a readable form; otherwise the classification that follows from its absence.
fn shown<'a>(head: &Head<'_>, content: AvailableContent<'a>) -> Result<&'a [u8], Classification> {
    let too_long = is(Operation::Write, ClassifiedBy::ContentTooLong);
    let mut codings = head.headers.get_all(header::CONTENT_ENCODING);
    if codings.any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return Err(unclear());
    }
    let declared = head.headers.get(header::CONTENT_LENGTH).and_then(number);
    if declared.is_some_and(|length| length > PEEK) {
        return Err(too_long);
    }
    match content {
        AvailableContent::NotRead => Err(Classification::Look),
        AvailableContent::Whole(bytes) if bytes.len() <= PEEK => Ok(bytes),
        AvailableContent::Whole(_) | AvailableContent::TooLong => Err(too_long),
    }
}

fn number(value: ValueRef<'_>) -> Option<usize> {
    std::str::from_utf8(value.as_bytes()).ok()?.parse().ok()
}

/// Kind of the content, by its media type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Media {
    Json,
    GraphQl,
    Other,
}

/// Media type of a request; `Other` also for several types, and for character sets other than UTF-8.
fn media(headers: &Headers) -> Media {
    let mut types = headers.get_all(header::CONTENT_TYPE);
    let (Some(value), None) = (types.next(), types.next()) else {
        return Media::Other;
    };
    let Ok(value) = std::str::from_utf8(value.as_bytes()) else {
        return Media::Other;
    };
    let mut parts = value.split(';').map(|part| part.trim().to_ascii_lowercase());
    let essence = parts.next().unwrap_or_default();
    let foreign = parts.any(|parameter| {
        let charset = parameter.strip_prefix("charset").map(str::trim_start);
        charset.is_some_and(|rest| {
            let value = rest.trim_start_matches('=').trim().trim_matches('"');
            value != "utf-8"
        })
    });
    match &*essence {
        _ if foreign => Media::Other,
        "application/json" => Media::Json,
        "application/graphql" => Media::GraphQl,
        other if other.starts_with("application/") && other.ends_with("+json") => Media::Json,
        _ => Media::Other,
    }
}

/// Set of names and prefixes of names (`get_*`).
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct NameSet {
    whole: HashSet<Box<str>>,
    beginnings: Vec<Box<str>>,
}

impl NameSet {
    /// Creates a set from a list as written.
    pub fn new<'a, I: IntoIterator<Item = &'a str>>(written: I) -> Self {
        let mut names = Self::default();
        for name in written {
            match name.strip_suffix('*') {
                Some(beginning) => names.beginnings.push(beginning.into()),
                None => _ = names.whole.insert(name.into()),
            }
        }
        names
    }

    fn has(&self, name: &str) -> bool {
        self.whole.contains(name)
            || self
                .beginnings
                .iter()
                .any(|beginning| name.starts_with(&**beginning))
    }
}

/// Field of a JSON document, and its values for reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonField {
    /// Steps of the RFC 6901 pointer, unescaped.
    steps: Box<[Box<str>]>,
    /// Values for which the request is a read.
    equals: Box<[Box<str>]>,
}

impl JsonField {
    /// Creates the rule from a pointer that begins with `/`.
    pub fn new<'a, I: IntoIterator<Item = &'a str>>(pointer: &str, equals: I) -> Self {
        let steps = pointer.split('/').skip(1);
        Self {
            // RFC 6901 section 4: in this order, so that `~01` is `~1`.
            steps: steps
                .map(|step| step.replace("~1", "/").replace("~0", "~").into())
                .collect(),
            equals: equals.into_iter().map(Into::into).collect(),
        }
    }
}

/// Effects of gRPC methods, by the path of their calls.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct GrpcMethods {
    /// Keys are `/package.Service/Method`, or `/package.Service/` for all other methods of a service.
    paths: HashMap<Box<str>, Idempotency>,
}

impl GrpcMethods {
    /// Adds a method: `package.Service/Method`, or `package.Service/*` for all methods of a service that are not named
    /// individually.
    pub fn add(&mut self, method: &str, idempotency: Idempotency) {
        let path = format!("/{}", method.strip_suffix('*').unwrap_or(method));
        self.paths.insert(path.into(), idempotency);
    }

    /// Adds methods from a descriptor set, unless they are known already.
    pub fn add_described(&mut self, described: Vec<(String, Idempotency)>) {
        let mut new: Vec<_> = (described
            .into_iter()
            .map(|(method, idempotency)| (format!("/{method}"), idempotency)))
        .collect();
        new.retain(|(path, _)| self.known(path).is_none());
        self.paths.extend(
            new.into_iter()
                .map(|(path, idempotency)| (path.into(), idempotency)),
        );
    }

    fn known(&self, path: &str) -> Option<Idempotency> {
        let service = path.rfind('/').and_then(|end| path.get(..=end));
        (self.paths.get(path))
            .or_else(|| self.paths.get(service?))
            .copied()
    }

    /// Classifies a gRPC call; `None` for other requests. The path of a known method counts whatever the content type, because
    /// gRPC-Web and JSON transcoding execute the same method.
    fn find(&self, head: &Head<'_>) -> Option<Classification> {
        if head.method != Method::POST {
            return None;
        }
        let unknown = is(Operation::Write, ClassifiedBy::GrpcUnknown);
        match self.known(head.path) {
            Some(Idempotency::NoSideEffects) => Some(is(Operation::Read, ClassifiedBy::GrpcRead)),
            Some(Idempotency::Idempotent) => Some(is(Operation::Write, ClassifiedBy::GrpcIdempotent)),
            Some(Idempotency::Unknown) => Some(unknown),
            None => grpc::is_grpc(head.headers).then_some(unknown),
        }
    }
}

#[cfg(test)]
mod tests;
