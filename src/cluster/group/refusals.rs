//! Refusals: responses by which an endpoint reports that it does not lead, and perhaps names the leader.
//!
//! Every system has its own form: a status, a redirect, the trailers of a gRPC call, even the content of a 200. All of them prove
//! that nothing was executed, so the request may be sent to the leader.
//!
//! Invariants: a name in a response is only compared with the members and never connected to, so that no endpoint can direct
//! requests to any other address; and an executed request must never count as refused, so the texts of refusals must not occur in
//! ordinary responses.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use bellwether_consistency::group::Epoch;
use http::{HeaderMap, HeaderName, StatusCode, header};
use serde_json::{Map, Value};

use crate::endpoint::Endpoint;
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::grpc::{self, GRPC_MESSAGE, GrpcCode};
use bellwether_net::SocketAddress;

/// Greatest length of content that is read to recognize a refusal. Refusals are short.
pub(crate) const MOST_CONTENT: usize = 4 << 10;

/// Field by which an upstream reports a higher epoch than that of the write.
const STALE_EPOCH: HeaderName = HeaderName::from_static("x-bellwether-stale-epoch");
/// Field that asks a proxy to send the request to another instance.
const FLY_REPLAY: HeaderName = HeaderName::from_static("fly-replay");
/// Media type of content with the same meaning, in JSON.
const FLY_REPLAY_JSON: &[u8] = b"application/vnd.fly.replay+json";
/// Field with a `google.rpc.Status` in base64, where the gRPC message is not enough.
const GRPC_DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// Forms of refusals in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusals {
    /// Status codes of refusals.
    pub statuses: Vec<RangeInclusive<u16>>,
    /// Status codes of redirects, which are refusals if `location` is another member.
    pub redirects: Vec<RangeInclusive<u16>>,
    /// Field that names the leader.
    pub header: Option<HeaderName>,
    /// True if `fly-replay`, or content of that type, is a refusal.
    pub replays: bool,
    /// gRPC status codes of refusals; with `grpc_texts`, only together with one of these texts.
    pub grpc_statuses: Vec<u8>,
    /// Texts in the message or details of a gRPC error that make it a refusal. Only for the codes in `grpc_statuses`, if there
    /// are any.
    pub grpc_texts: Vec<Box<str>>,
    /// Texts in the content that make a response a refusal.
    pub texts: Vec<Box<str>>,
    /// Texts in the content of responses from status 500 on that make them refusals.
    pub failures: Vec<Box<str>>,
    /// True if content may be an error of Redis as it is, as in the output formats of webdis other than JSON.
    pub reads_redis_errors: bool,
    /// Status codes by which an endpoint reports that it lacks data that the client has seen.
    pub behind: Vec<RangeInclusive<u16>>,
}

impl Default for Refusals {
    fn default() -> Self {
        Self {
            statuses: vec![421..=421],
            redirects: vec![307..=308],
            header: None,
            replays: true,
            grpc_statuses: Vec::new(),
            grpc_texts: Vec::new(),
            texts: Vec::new(),
            failures: Vec::new(),
            reads_redis_errors: false,
            behind: Vec::new(),
        }
    }
}

/// Received part of a response.
#[derive(Debug, Clone, Copy)]
pub struct PartialResponse<'a> {
    /// Status of the response.
    pub status: StatusCode,
    /// Header fields.
    pub headers: &'a Headers,
    /// Content, if it is short and was requested.
    pub content: &'a [u8],
    /// Trailers, if there was no content before them.
    pub trailers: Option<&'a HeaderMap>,
}

/// Meaning of a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRefusal {
    /// The endpoint does not lead; with the index of the leader, if the response names it.
    NotLeader(Option<usize>),
    /// The endpoint lacks data that the client has seen.
    Behind,
}

/// Part of a response that must be read before it can be judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The head is enough.
    Nothing,
    /// The next frame: trailers, if the response is a refusal.
    Trailers,
    /// Content of at most this length.
    Content(usize),
}

/// Names of a member, for comparison with those in responses.
pub trait MemberNames {
    /// Host by which the member was configured.
    fn host(&self) -> &str;
    /// Address of the member.
    fn address(&self) -> &SocketAddress;
}

impl MemberNames for Endpoint {
    fn host(&self) -> &str {
        &self.host
    }

    fn address(&self) -> &SocketAddress {
        &self.address
    }
}

impl Refusals {
    /// Part of a response that is needed beyond the head.
    pub fn needs(&self, status: StatusCode, headers: &Headers) -> Needs {
        if grpc::is_grpc(headers) {
            return match self.looks_at_calls() && GrpcCode::of(headers).is_none() {
                true => Needs::Trailers,
                false => Needs::Nothing,
            };
        }
        if !self.reads_content(status) && !self.is_replay(headers) {
            return Needs::Nothing;
        }
        let length = headers.get(header::CONTENT_LENGTH);
        let length = length.and_then(|length| length.as_str()?.parse().ok());
        match length {
            Some(length @ 1..=MOST_CONTENT) => Needs::Content(length),
            // etcd sends its errors in chunks. Other responses without a length may be streams.
            None if status.is_server_error() => Needs::Content(MOST_CONTENT),
            _ => Needs::Nothing,
        }
    }

    /// True if a response with this head can be a refusal; most cannot, and need no further check.
    pub fn may_be(&self, status: StatusCode, headers: &Headers) -> bool {
        let mut ranges = [&self.statuses, &self.redirects, &self.behind]
            .into_iter()
            .flatten();
        ranges.any(|range| range.contains(&status.as_u16()))
            || (headers.has(HeaderFlags::OURS) && headers.contains_key(&STALE_EPOCH))
            || (self.replays && headers.contains_key(&FLY_REPLAY))
            || self.is_replay(headers)
            || (self.looks_at_calls() && grpc::is_grpc(headers))
            || (self.reads_content(status) && self.needs(status, headers) != Needs::Nothing)
    }

    /// True if the content of the response asks for another instance.
    fn is_replay(&self, headers: &Headers) -> bool {
        let kind = self.replays.then(|| headers.get(header::CONTENT_TYPE)).flatten();
        kind.filter(|kind| kind.as_bytes().len() >= FLY_REPLAY_JSON.len())
            .is_some_and(|kind| {
                let kind = kind.as_bytes().split(|byte| *byte == b';').next();
                kind.is_some_and(|kind| kind.trim_ascii().eq_ignore_ascii_case(FLY_REPLAY_JSON))
            })
    }

    /// Refusal in a response of the member `by`; `None` for an ordinary response.
    pub fn read(
        &self,
        answer: PartialResponse<'_>,
        by: usize,
        members: &[impl MemberNames],
    ) -> Option<MemberRefusal> {
        let status = answer.status.as_u16();
        let is_one_of = |ranges: &[RangeInclusive<u16>]| ranges.iter().any(|range| range.contains(&status));
        let field = |name: &HeaderName| answer.headers.get(name)?.as_str();
        if is_one_of(&self.redirects)
            && let Some(location) = field(&header::LOCATION)
        {
            // A redirect to an address outside the group is for the client. A redirect to the endpoint itself has other reasons
            // than leadership.
            let target = redirected(location, members)?;
            return (target != by).then_some(MemberRefusal::NotLeader(Some(target)));
        }
        if self.replays
            && let Some(replay) = field(&FLY_REPLAY)
        {
            let fields = replay.split(';').filter_map(|field| field.split_once('='));
            return replayed(fields, members);
        }
        if self.is_replay(answer.headers) {
            let content: Map<String, Value> = match serde_json::from_slice(answer.content) {
                Ok(content) => content,
                // Whatever the content says, the request was not executed.
                Err(_) => return Some(MemberRefusal::NotLeader(None)),
            };
            let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let fields: Vec<_> = content.iter().map(|(name, value)| (name, text(value))).collect();
            let fields = fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            return replayed(fields, members);
        }
        let is_stale = answer.status == StatusCode::CONFLICT && answer.headers.contains_key(&STALE_EPOCH);
        if is_stale || is_one_of(&self.statuses) || self.is_grpc_refusal(answer) || self.is_text(answer) {
            let named = self.header.as_ref().and_then(field);
            return Some(MemberRefusal::NotLeader(
                named.and_then(|name| hinted(name, members)),
            ));
        }
        is_one_of(&self.behind).then_some(MemberRefusal::Behind)
    }

    /// True if the content is the error of a read-only Redis, or a stored value with the same bytes. Only the request can tell
    /// these apart, so [`read`](Self::read) takes neither for a refusal.
    pub fn looks_read_only(&self, content: &[u8]) -> bool {
        self.reads_redis_errors && content.starts_with(b"-READONLY ")
    }

    const fn looks_at_calls(&self) -> bool {
        !(self.grpc_statuses.is_empty() && self.grpc_texts.is_empty())
    }

    /// Texts that make a response with this status a refusal.
    fn texts_of(&self, status: StatusCode) -> impl Iterator<Item = &str> {
        let failures = self.failures.iter().filter(move |_| status.is_server_error());
        self.texts.iter().chain(failures).map(|text| &**text)
    }

    fn reads_content(&self, status: StatusCode) -> bool {
        self.reads_redis_errors || self.texts_of(status).next().is_some()
    }

    fn is_text(&self, answer: PartialResponse<'_>) -> bool {
        self.texts_of(answer.status)
            .any(|text| contains(answer.content, text))
    }

    fn is_grpc_refusal(&self, answer: PartialResponse<'_>) -> bool {
        let trailers = answer.trailers.map(Headers::from);
        let mut parts = [Some(answer.headers), trailers.as_ref()].into_iter().flatten();
        let Some((code, fields)) = parts.find_map(|fields| Some((GrpcCode::of(fields)?, fields))) else {
            return false;
        };
        if code == GrpcCode::OK || !self.looks_at_calls() {
            return false;
        }
        if !self.grpc_statuses.is_empty() && !self.grpc_statuses.contains(&code.number()) {
            return false;
        }
        if self.grpc_texts.is_empty() {
            return true;
        }
        let message = fields
            .get(&GRPC_MESSAGE)
            .map(|message| grpc::decode_message(&message.to_value()));
        let details = fields
            .get(&GRPC_DETAILS)
            .and_then(|value| grpc::from_base64(value.as_bytes()));
        let mut texts = self.grpc_texts.iter();
        texts.any(|text| {
            message.as_ref().is_some_and(|message| message.contains(&**text))
                || details.as_ref().is_some_and(|details| contains(details, text))
        })
    }
}

/// Epoch that an upstream has seen, if it refuses a write with an older one.
pub(crate) fn seen_epoch(headers: &Headers) -> Option<Epoch> {
    headers.get(&STALE_EPOCH)?.as_str()?.parse().ok()
}

/// Like [`seen_epoch`], but also accepts a number without its kind, which then has the kind of the epoch that was `sent`.
pub fn seen_epoch_after(headers: &Headers, sent: Option<Epoch>) -> Option<Epoch> {
    seen_epoch(headers).or_else(|| {
        let number = headers.get(&STALE_EPOCH)?.as_str()?;
        format!("{};{number}", sent?.kind.name()).parse().ok()
    })
}

fn contains(content: &[u8], text: &str) -> bool {
    !text.is_empty() && content.windows(text.len()).any(|part| part == text.as_bytes())
}

/// Interprets the fields `instance`, `region` and `elsewhere`, each of which is a refusal. A request for another `app` is none.
fn replayed<'a>(
    fields: impl Iterator<Item = (&'a str, &'a str)>,
    members: &[impl MemberNames],
) -> Option<MemberRefusal> {
    let mut refusal = None;
    for (name, value) in fields {
        let value = value.trim().trim_matches('"');
        match name.trim() {
            "app" => return None,
            "instance" | "prefer_instance" => {
                refusal = Some(MemberRefusal::NotLeader(hinted(value, members)));
            }
            "region" | "elsewhere" if value != "false" => {
                refusal = refusal.or(Some(MemberRefusal::NotLeader(None)));
            }
            _ => {}
        }
    }
    refusal
}

/// Member to which a redirect leads. Another port is another service, even on a member's host.
fn redirected(location: &str, members: &[impl MemberNames]) -> Option<usize> {
    // A relative `/path` leads to the same endpoint.
    let (_, rest) = location
        .split_once("//")
        .filter(|(scheme, _)| !scheme.contains('/'))?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let name = Name::parse(authority.rsplit('@').next()?)?;
    one(members, |member| name.is_server(member))
}

/// Member that a field names: by its address, by its host alone if that is unambiguous, or by its host and a port that members
/// use among themselves.
fn hinted(text: &str, members: &[impl MemberNames]) -> Option<usize> {
    let authority = match text.trim().split_once("://") {
        Some((_, rest)) => rest.split('/').next()?,
        None => text.trim(),
    };
    let name = Name::parse(authority)?;
    one(members, |member| name.is_server(member)).or_else(|| one(members, |member| name.is_host(member)))
}

/// Index of the only member that matches; `None` if there are several, because the first could be the wrong one.
fn one<M: MemberNames>(members: &[M], fits: impl Fn(&M) -> bool) -> Option<usize> {
    let mut fitting = members.iter().enumerate().filter(|(_, member)| fits(member));
    let (index, _) = fitting.next()?;
    fitting.next().is_none().then_some(index)
}

/// Name of a server in a response.
#[derive(Debug, PartialEq, Eq)]
struct Name<'a> {
    host: NamedHost<'a>,
    port: Option<u16>,
}

#[derive(Debug, PartialEq, Eq)]
enum NamedHost<'a> {
    /// Address; an IPv4 address mapped to IPv6 becomes IPv4.
    Ip(IpAddr),
    Name(&'a str),
}

impl<'a> Name<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Self {
                host: NamedHost::Ip(address.ip().to_canonical()),
                port: Some(address.port()),
            });
        }
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(text).parse::<IpAddr>() {
            return Some(Self {
                host: NamedHost::Ip(address.to_canonical()),
                port: None,
            });
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (text, None),
        };
        let host = host.strip_suffix('.').unwrap_or(host);
        (!host.is_empty()).then_some(Self {
            host: NamedHost::Name(host),
            port,
        })
    }

    fn is_host(&self, member: &impl MemberNames) -> bool {
        match self.host {
            NamedHost::Ip(address) => member
                .address()
                .ip()
                .is_some_and(|known| known.ip().to_canonical() == address),
            NamedHost::Name(name) => {
                let first = member.host().split('.').next().unwrap_or("");
                member.host().eq_ignore_ascii_case(name)
                    // The name of the machine alone: `db-0` for `db-0.db.svc`.
                    || (member.host().parse::<IpAddr>().is_err() && first.eq_ignore_ascii_case(name))
            }
        }
    }

    /// True if the host matches, and the port if there is one.
    fn is_server(&self, member: &impl MemberNames) -> bool {
        let port = member.address().ip().map(|address| address.port());
        self.is_host(member) && (self.port.is_none() || self.port == port)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn members() -> [(&'static str, SocketAddress); 4] {
        let at = |address: &str| SocketAddress::Ip(address.parse().unwrap());
        [
            ("10.0.0.1", at("10.0.0.1:8080")),
            ("db-1.db.svc", at("10.0.0.2:8080")),
            ("2001:db8::3", at("[2001:db8::3]:8080")),
            // Two on one machine.
            ("10.0.0.1", at("10.0.0.1:8081")),
        ]
    }

    impl MemberNames for (&str, SocketAddress) {
        fn host(&self) -> &str {
            self.0
        }

        fn address(&self) -> &SocketAddress {
            &self.1
        }
    }

    fn fields(fields: &[(&'static str, &str)]) -> Headers {
        let fields = fields.iter().map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_str(value).unwrap(),
            )
        });
        fields.collect()
    }

    /// Reads this response of the first member as a refusal.
    fn read(
        refusals: &Refusals,
        status: u16,
        headers: &[(&'static str, &str)],
        content: &str,
    ) -> Option<MemberRefusal> {
        let headers = fields(headers);
        let answer = PartialResponse {
            status: StatusCode::from_u16(status).unwrap(),
            headers: &headers,
            content: content.as_bytes(),
            trailers: None,
        };
        refusals.read(answer, 0, &members())
    }

    #[test]
    fn leadership_36_a_member_is_known_by_all_its_names_and_nobody_else_by_any() {
        let members = members();
        let cases = [
            ("http://10.0.0.2:8080/x", Some(1)),
            ("https://10.0.0.2:8080/x", Some(1)),
            ("http://[::ffff:10.0.0.2]:8080/x", Some(1)),
            ("http://DB-1.db.svc.:8080/x", Some(1)),
            ("http://db-1.db.svc/x", Some(1)),
            ("//10.0.0.2:8080/x", Some(1)),
            ("http://[2001:0db8:0:0::3]:8080/x", Some(2)),
            ("http://[2001:db8::3]/x", Some(2)),
            ("http://10.0.0.1:8081/x", Some(3)),
            // Ambiguous: two members have this host.
            ("http://10.0.0.1/x", None),
            // Another service of the same machine.
            ("http://10.0.0.2:9090/x", None),
            ("http://evil.example/x", None),
            ("http://10.0.0.2:8080@evil.example/x", None),
            ("http://evil.example/http://10.0.0.2:8080/", None),
            ("http://evil.example?//10.0.0.2:8080", None),
            ("/x?next=http://10.0.0.2:8080/", None),
            ("http://", None),
            ("http://:8080/", None),
            ("http://10.0.0.2:99999/", None),
        ];
        for (location, expected) in cases {
            assert_eq!(redirected(location, &members), expected, "{location}");
        }
        let cases = [
            ("10.0.0.2:8080", Some(1)),
            ("10.0.0.2", Some(1)),
            // Addresses that the members use among themselves.
            ("10.0.0.2:2380", Some(1)),
            ("http://10.0.0.2:2380/raft", Some(1)),
            ("db-1", Some(1)),
            ("2001:db8::3", Some(2)),
            ("10.0.0.1:8081", Some(3)),
            ("10.0.0.1:2380", None),
            ("10", None),
            ("", None),
        ];
        for (name, expected) in cases {
            assert_eq!(hinted(name, &members), expected, "{name}");
        }
    }

    #[test]
    fn a_redirect_refuses_if_it_leads_to_another_member() {
        let refusals = Refusals::default();
        let to = |status, location| read(&refusals, status, &[("location", location)], "");
        let second = Some(MemberRefusal::NotLeader(Some(1)));
        assert_eq!(to(307, "http://10.0.0.2:8080/x"), second);
        assert_eq!(to(308, "http://10.0.0.2:8080/x"), second);
        assert_eq!(to(307, "http://10.0.0.1:8080/login"), None, "itself");
        assert_eq!(to(307, "http://evil.example/x"), None);
        assert_eq!(
            to(301, "http://10.0.0.2:8080/x"),
            None,
            "it may have moved for good"
        );
        let older = Refusals {
            redirects: vec![301..=302],
            ..Refusals::default()
        };
        assert_eq!(
            read(&older, 301, &[("location", "http://10.0.0.2:8080/x")], ""),
            second
        );
    }

    #[test]
    fn a_status_refuses_and_a_field_names_who_leads() {
        let refusals = Refusals {
            header: Some(HeaderName::from_static("x-raft-leader")),
            ..Refusals::default()
        };
        let leader = [("x-raft-leader", "10.0.0.2:2380")];
        assert_eq!(
            read(&refusals, 421, &leader, ""),
            Some(MemberRefusal::NotLeader(Some(1)))
        );
        assert_eq!(
            read(&refusals, 421, &[], ""),
            Some(MemberRefusal::NotLeader(None))
        );
        assert_eq!(read(&refusals, 200, &leader, ""), None, "it only says who leads");
        let stale = [("x-bellwether-stale-epoch", "9")];
        assert_eq!(
            read(&refusals, 409, &stale, ""),
            Some(MemberRefusal::NotLeader(None))
        );
        assert_eq!(read(&refusals, 409, &[], ""), None, "a conflict of its own");
    }

    #[test]
    fn fly_replay_refuses_unless_it_asks_for_another_app() {
        let refusals = Refusals::default();
        let replay = |value| read(&refusals, 200, &[("fly-replay", value)], "");
        assert_eq!(replay("instance=db-1"), Some(MemberRefusal::NotLeader(Some(1))));
        assert_eq!(
            replay("state=x; instance=\"db-1\""),
            Some(MemberRefusal::NotLeader(Some(1)))
        );
        assert_eq!(replay("instance=00bb33ff"), Some(MemberRefusal::NotLeader(None)));
        assert_eq!(replay("elsewhere=true"), Some(MemberRefusal::NotLeader(None)));
        assert_eq!(replay("region=\"iad,ord\""), Some(MemberRefusal::NotLeader(None)));
        assert_eq!(replay("elsewhere=true;"), Some(MemberRefusal::NotLeader(None)));
        for other in [
            "instance=db-1;app=billing",
            "elsewhere=false",
            "state=x",
            "db-1",
            "",
        ] {
            assert_eq!(replay(other), None, "{other}");
        }
    }

    #[test]
    fn a_replay_may_be_asked_for_in_json() {
        let refusals = Refusals::default();
        let kind = ("content-type", "application/vnd.fly.replay+json; charset=utf-8");
        let replay = |content| read(&refusals, 200, &[kind], content);
        let anybody = Some(MemberRefusal::NotLeader(None));
        assert_eq!(
            replay(r#"{"instance":"db-1","state":"x"}"#),
            Some(MemberRefusal::NotLeader(Some(1)))
        );
        assert_eq!(replay(r#"{"elsewhere":true}"#), anybody);
        assert_eq!(replay(r#"{"region":"iad","timeout":3}"#), anybody);
        assert_eq!(replay(r#"{"app":"billing","instance":"db-1"}"#), None);
        assert_eq!(replay(r#"{"elsewhere":false}"#), None);
        assert_eq!(replay(""), anybody, "too long to be looked into");
        let headers = fields(&[kind, ("content-length", "31")]);
        assert_eq!(refusals.needs(StatusCode::OK, &headers), Needs::Content(31));
        assert!(refusals.may_be(StatusCode::OK, &headers));
        let plain = fields(&[("content-type", "application/json"), ("content-length", "31")]);
        assert!(
            !refusals.may_be(StatusCode::OK, &plain)
                && refusals.may_be(StatusCode::MISDIRECTED_REQUEST, &plain)
        );
        let off = Refusals {
            replays: false,
            ..Refusals::default()
        };
        assert_eq!(read(&off, 200, &[kind], r#"{"elsewhere":true}"#), None);
    }

    #[test]
    fn a_grpc_call_refuses_by_status_message_or_details() {
        let by = |statuses: &[u8], texts: &[&str]| Refusals {
            grpc_statuses: statuses.to_vec(),
            grpc_texts: texts.iter().map(|text| (*text).into()).collect(),
            ..Refusals::default()
        };
        let grpc = ("content-type", "application/grpc");
        let says = |refusals: &Refusals, code, more: (&'static str, &str)| {
            read(refusals, 200, &[grpc, ("grpc-status", code), more], "").is_some()
        };
        let message = ("grpc-message", "etcdserver: not%20leader");
        // `not leader, ask another` and a byte that is no text.
        let details = ("grpc-status-details-bin", "bm90IGxlYWRlciwgYXNrIGFub3RoZXL/");
        let other = ("grpc-message", "overloaded");
        let texts = by(&[], &["not leader"]);
        assert!(says(&texts, "14", message) && says(&texts, "14", details));
        assert!(!says(&texts, "14", other) && !says(&texts, "0", message));
        let statuses = by(&[9], &[]);
        assert!(says(&statuses, "9", other) && !says(&statuses, "14", message));
        let both = by(&[9], &["not leader"]);
        assert!(says(&both, "9", message) && !says(&both, "9", other) && !says(&both, "14", message));
        let refusals = statuses;

        let headers = fields(&[grpc]);
        assert_eq!(refusals.needs(StatusCode::OK, &headers), Needs::Trailers);
        let trailers = fields(&[("grpc-status", "9")]);
        let answer = PartialResponse {
            status: StatusCode::OK,
            headers: &headers,
            content: b"",
            trailers: Some(&trailers.to_map()),
        };
        let refusal = refusals.read(answer, 0, &members());
        assert_eq!(refusal, Some(MemberRefusal::NotLeader(None)));
        let complete = fields(&[grpc, ("grpc-status", "9")]);
        assert_eq!(refusals.needs(StatusCode::OK, &complete), Needs::Nothing);
        assert_eq!(
            Refusals::default().needs(StatusCode::OK, &headers),
            Needs::Nothing
        );
    }

    #[test]
    fn a_member_that_knows_no_leader_has_passed_nothing_on() {
        use crate::group::presets::Preset;
        // `vault/request_forwarding.go`, OpenBao 2.6; `raft/raft.go`, etcd 3.4 on.
        let standby = r#"{"errors":["local node not active but active cluster node not found"]}"#;
        let dropped = r#"{"error":"raft proposal dropped","message":"raft proposal dropped","code":2}"#;
        for (preset, content) in [(Preset::Vault, standby), (Preset::Etcd, dropped)] {
            let refusals = preset.refusals();
            assert_eq!(
                read(&refusals, 500, &[], content),
                Some(MemberRefusal::NotLeader(None))
            );
            assert_eq!(
                read(&refusals, 500, &[], r#"{"errors":["internal error"]}"#),
                None
            );
            // Data that clients have stored may look like that.
            assert_eq!(read(&refusals, 200, &[], content), None);
            let headers = fields(&[("content-length", "70")]);
            assert_eq!(refusals.needs(StatusCode::OK, &headers), Needs::Nothing);
            assert_eq!(
                refusals.needs(StatusCode::INTERNAL_SERVER_ERROR, &headers),
                Needs::Content(70)
            );
            assert_eq!(
                refusals.needs(StatusCode::INTERNAL_SERVER_ERROR, &fields(&[])),
                Needs::Content(MOST_CONTENT)
            );
        }
    }

    #[test]
    fn short_content_is_looked_into_where_that_is_asked_for() {
        let refusals = Refusals {
            texts: vec!["READONLY".into()],
            ..Refusals::default()
        };
        let length = |length| fields(&[("content-length", length)]);
        assert_eq!(refusals.needs(StatusCode::OK, &length("12")), Needs::Content(12));
        for other in ["0", "4097", "1000000000", "-1", "x"] {
            assert_eq!(
                refusals.needs(StatusCode::OK, &length(other)),
                Needs::Nothing,
                "{other}"
            );
        }
        assert_eq!(
            refusals.needs(StatusCode::OK, &fields(&[])),
            Needs::Nothing,
            "of no known length"
        );
        assert_eq!(
            Refusals::default().needs(StatusCode::OK, &length("12")),
            Needs::Nothing
        );
        assert!(read(&refusals, 200, &[], "a READONLY b").is_some());
        assert!(read(&refusals, 200, &[], "READ").is_none());
    }

    #[test]
    fn who_is_behind_may_lead_all_the_same() {
        let refusals = Refusals {
            behind: vec![412..=412],
            ..Refusals::default()
        };
        assert_eq!(read(&refusals, 412, &[], ""), Some(MemberRefusal::Behind));
        assert_eq!(read(&Refusals::default(), 412, &[], ""), None);
    }
}
