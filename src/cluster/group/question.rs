//! Questions to endpoints about the leader, and the interpretation of the answers.
//!
//! Every system has its own names for the same few facts: role, epoch, position, cluster id, and age of the answer. So a question
//! is data, not code: the places of the facts (a JSON pointer, RFC 6901, or a header), and the conditions for a leader. Known
//! systems are [presets](super::presets) of the same data, and everything in them can also be written in the configuration.
//!
//! Over gRPC a pointer is a path of field numbers (`/1/3`), so no description of the messages is needed.
//!
//! Invariants: an unreadable answer has no effect: it neither makes nor ends a leader; a claim to lead without the epoch that it
//! should have is ignored; and a claim is as old as the decision behind it, where the answer tells that.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::observation::{Authority, Member, Observation, ObservationSource, Role};
use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::{Epoch, EpochKind, Lineage, Position};
use bellwether_core::Moment;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use serde_json::Value;

use super::user::Login;
use bellwether_headers::AnyHeaders;
use bellwether_message::grpc::GrpcCode;
use bellwether_message::protobuf;
use bellwether_message::reply::REJECTED;
use bellwether_net::tls::ClientTls;
use bellwether_route::Pattern;

/// Greatest length of an answer in bytes; a longer one is ignored. Consul's answer contains all services in its files.
pub const MAX_ANSWER: usize = 4 << 20;

/// Highest epoch that is accepted. A number above was negative, or does not come from an election; accepting it once would
/// exclude all future leaders.
pub(crate) const HIGHEST_EPOCH: u64 = i64::MAX as u64;

/// Question that is sent to every endpoint of a cluster.
#[derive(Debug, Clone)]
pub struct Question {
    /// Protocol of the question.
    pub language: Language,
    /// Port to use instead of the endpoint's.
    pub port: Option<u16>,
    /// TLS settings for the question.
    pub tls: Option<Arc<ClientTls>>,
    /// HTTP method.
    pub method: Method,
    /// Path and query.
    pub path: Uri,
    /// Fields of the question.
    pub headers: HeaderMap,
    /// Content of the question.
    pub body: Bytes,
    /// User for the question, where members answer only authenticated users.
    pub login: Option<Arc<Login>>,
    /// Interpretation of the answer.
    pub reading: AnswerRules,
}

/// Protocol of a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Language {
    /// An HTTP/1.1 request with an answer in JSON.
    Http,
    /// A unary gRPC call: the path is the method, the content its message.
    Grpc,
}

/// Interpretation of an answer.
#[derive(Debug, Clone)]
pub struct AnswerRules {
    /// The endpoint leads if all of these hold.
    pub leader_when: Vec<AnswerCondition>,
    /// The endpoint follows if all of these hold; `None`: if it answered successfully and does not lead.
    pub replica_when: Option<Vec<AnswerCondition>>,
    /// A follower gets no requests if one of these holds.
    pub reserved_when: Vec<AnswerCondition>,
    /// The endpoint neither leads nor follows, and an earlier claim to lead has ended, if one of these holds; `None`: if the
    /// answer has all values that the conditions for a leader need.
    pub idle_when: Option<Vec<AnswerCondition>>,
    /// The answer is up to date if this holds.
    pub fresh_when: Option<AnswerCondition>,
    /// Kind and places of the epoch; a leader without an epoch is ignored.
    pub epoch: Option<(EpochKind, Vec<FactLocation>)>,
    /// Type and places of the position; the first place with a value counts.
    pub position: Option<(PositionType, Vec<FactLocation>)>,
    /// The position of a follower counts only if this holds.
    pub settled_when: Option<AnswerCondition>,
    /// Places of the cluster id.
    pub cluster_id: Vec<FactLocation>,
    /// Places of the timeline, which identifies the history of the data.
    pub timeline: Vec<FactLocation>,
    /// Places of the replication lag in milliseconds, for systems whose positions cannot tell it.
    pub lag: Vec<FactLocation>,
    /// Places of the time at which the endpoint last heard from its registry, in seconds since 1970 by its own clock, which is
    /// compared with `Date`.
    pub seen: Vec<FactLocation>,
    /// The endpoint goes on without its registry, however long the contact is lost, if one of these holds.
    pub alone_when: Vec<AnswerCondition>,
    /// Authority of the endpoint's claim to lead.
    pub authority: Authority,
}

/// Place of a fact in an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FactLocation {
    /// JSON pointer, or path of field numbers.
    Json(Box<str>),
    /// Header field.
    Header(HeaderName),
}

/// Condition for an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnswerCondition {
    /// Status codes, one of which must match; empty for any.
    pub status: Vec<RangeInclusive<u16>>,
    /// Place of a value, and the test that it must pass.
    pub value: Option<(FactLocation, Test)>,
}

/// Test for a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Test {
    /// The value is present, and neither false, null, empty nor 0.
    Set,
    /// The value is absent, or false, null, empty or 0.
    Unset,
    /// The value equals one of these as text.
    OneOf(Vec<Box<str>>),
    /// The whole value matches a pattern.
    Matches(Box<Pattern>),
    /// The value equals the one at another place of the same answer.
    Equals(FactLocation),
    /// The value is the host of the endpoint, with or without a port.
    Own,
}

/// Answer to a question.
#[derive(Debug, Clone)]
pub struct MemberAnswer {
    /// Status of the answer; for gRPC the closest HTTP status.
    pub status: StatusCode,
    /// Header fields; for gRPC those with the status.
    pub headers: HeaderMap,
    /// Content of the answer.
    pub content: AnswerContent,
}

/// Content of an answer.
#[derive(Debug, Clone)]
pub enum AnswerContent {
    /// JSON document of an HTTP response.
    Json(Value),
    /// Message of a gRPC response.
    Protobuf(Bytes),
    /// Content that cannot be read.
    Other,
}

/// Reason why an answer has no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The content is needed but cannot be read.
    #[error("status {0}, and the content cannot be read")]
    Garbled(u16),
    /// The endpoint claims to lead without an epoch.
    #[error("it leads and names no epoch at {0}")]
    NoEpoch(Box<str>),
    /// The value at the place of the epoch is not a number.
    #[error("`{0}` is no epoch")]
    BadEpoch(Box<str>),
    /// The value at the place of the position is not a position.
    #[error("`{0}` is no position")]
    BadPosition(Box<str>),
    /// The conditions neither for a leader nor for a follower hold.
    #[error("status {0}, which neither leads nor follows")]
    Neither(u16),
    /// The endpoint refused the question, with this explanation.
    #[error("status {0}: {1}")]
    Refused(u16, Box<str>),
    /// The value that tells the role is missing.
    #[error("there is nothing at {0}")]
    Missing(Box<str>),
    /// The value that tells the role is unknown.
    #[error("{0} is `{1}`, which is not known here")]
    Unknown(Box<str>, Box<str>),
}

/// Context of a question.
#[derive(Debug, Clone, Copy)]
pub struct QuestionContext<'a> {
    /// Protocol of the question.
    pub language: Language,
    /// Index of the endpoint in the list of members.
    pub member: Member,
    /// Generation of that list.
    pub generation: u32,
    /// Host of the endpoint.
    pub host: &'a str,
    /// Time at which the question was sent.
    pub sent_at: Moment,
    /// Time at which the answer had arrived.
    pub received_at: Moment,
    /// Time for which the answer is valid.
    pub ttl: Duration,
}

impl MemberAnswer {
    /// Creates an answer from an HTTP response.
    pub fn new(status: StatusCode, headers: HeaderMap, body: &[u8]) -> Self {
        Self {
            status,
            headers,
            content: serde_json::from_slice(body).map_or(AnswerContent::Other, AnswerContent::Json),
        }
    }

    /// Creates an answer from the result of a gRPC call, with the closest HTTP status.
    pub fn of_call(code: GrpcCode, fields: HeaderMap, message: Bytes) -> Self {
        let is_whole = protobuf::Fields::of(&message).all(|field| field.is_ok());
        Self {
            status: StatusCode::from_u16(code.to_http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            headers: fields,
            content: if is_whole {
                AnswerContent::Protobuf(message)
            } else {
                AnswerContent::Other
            },
        }
    }

    /// True if a Bellwether in front of the member has failed to get its answer.
    pub fn is_failure_of_sidecar(&self) -> bool {
        self.status.is_server_error() && self.headers.contains_key(REJECTED)
    }

    /// Value at a place, as text.
    pub fn at(&self, place: &FactLocation) -> Option<String> {
        match (place, &self.content) {
            (FactLocation::Json(pointer), AnswerContent::Protobuf(message)) => {
                Some(in_protobuf(protobuf::find(message, pointer).ok()??))
            }
            (_, AnswerContent::Json(value)) => place.read(&self.headers, Some(value)),
            _ => place.read(&self.headers, None),
        }
    }

    fn first(&self, places: &[FactLocation]) -> Option<String> {
        places.iter().find_map(|place| self.at(place))
    }
}

/// Converts a JSON value to text; `None` for null.
fn in_json(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(is) => Some(is.to_string()),
        // Such values are only tested for presence.
        Value::Array(items) => Some(if items.is_empty() { "" } else { "[…]" }.to_owned()),
        Value::Object(fields) => Some(if fields.is_empty() { "" } else { "{…}" }.to_owned()),
        Value::Null => None,
    }
}

fn in_protobuf(value: protobuf::ProtobufValue<'_>) -> String {
    match value {
        protobuf::ProtobufValue::Number(number) | protobuf::ProtobufValue::Fixed(number) => {
            number.to_string()
        }
        protobuf::ProtobufValue::Part(part) => match std::str::from_utf8(part.bytes) {
            Ok(text) => text.to_owned(),
            Err(_no_text) => "[…]".to_owned(),
        },
    }
}

impl AnswerCondition {
    /// Condition for the status alone.
    pub fn status(statuses: impl Into<Vec<RangeInclusive<u16>>>) -> Self {
        Self {
            status: statuses.into(),
            value: None,
        }
    }

    /// Condition for a value alone.
    pub(crate) const fn value(place: FactLocation, test: Test) -> Self {
        Self {
            status: Vec::new(),
            value: Some((place, test)),
        }
    }

    pub(super) fn holds(&self, answer: &MemberAnswer, host: &str) -> bool {
        let status = answer.status.as_u16();
        if !self.status.is_empty() && !self.status.iter().any(|range| range.contains(&status)) {
            return false;
        }
        let Some((place, test)) = &self.value else {
            return true;
        };
        let found = answer.at(place);
        let is_set = |found: &Option<String>| {
            let found = found.as_deref().unwrap_or("");
            !matches!(found, "" | "0" | "false")
        };
        match test {
            Test::Set => is_set(&found),
            Test::Unset => !is_set(&found),
            Test::OneOf(values) => found.is_some_and(|found| values.iter().any(|value| **value == *found)),
            Test::Matches(pattern) => found.is_some_and(|found| pattern.matches(found.as_bytes())),
            Test::Equals(other) => found.is_some() && found == answer.at(other),
            Test::Own => found.is_some_and(|found| without_port(&found) == without_port(host)),
        }
    }

    fn reads_json(&self) -> bool {
        matches!(&self.value, Some((FactLocation::Json(_), _)))
    }
}

/// Removes scheme and port, so that `10.0.0.1:80` and `10.0.0.1` are equal. An IPv6 address with a port is in brackets.
fn without_port(host: &str) -> &str {
    let host = host.rsplit_once("://").map_or(host, |(_, host)| host);
    if let Some((address, _)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    match host.split_once(':') {
        Some((name, port)) if !port.contains(':') => name,
        _ => host,
    }
}

impl AnswerRules {
    /// Derives the observation about an endpoint from its answer.
    ///
    /// # Errors
    /// The reason why the answer has no effect.
    pub fn read(&self, answer: &MemberAnswer, asked: QuestionContext<'_>) -> Result<Observation, Unreadable> {
        let holds = |condition: &AnswerCondition| condition.holds(answer, asked.host);
        if matches!(answer.content, AnswerContent::Other)
            && self.leader_when.iter().any(AnswerCondition::reads_json)
            && answer.status.is_success()
        {
            return Err(Unreadable::Garbled(answer.status.as_u16()));
        }
        let role = self.role(answer, holds)?;
        let source = match asked.language {
            Language::Http => ObservationSource::HttpProbe,
            Language::Grpc => ObservationSource::GrpcProbe,
        };
        let mut said = Observation::new(asked.member, asked.generation, source, asked.sent_at);
        said.received_at = asked.received_at;
        said.ttl = asked.ttl;
        said.authority = self.authority;
        said.role = role;
        said.age = match self.alone_when.iter().any(holds) {
            true => Duration::ZERO,
            false => self.age(answer),
        };
        said.epoch = self.epoch(answer)?;
        if let (Role::Leader, None, Some((_, places))) = (role, said.epoch, &self.epoch) {
            return Err(Unreadable::NoEpoch(
                places
                    .iter()
                    .map(FactLocation::name)
                    .collect::<Vec<_>>()
                    .join(", ")
                    .into(),
            ));
        }
        let cluster_id = answer.first(&self.cluster_id);
        // An endpoint without a leader has no position in any history, and may report an invalid one (Redis: -1).
        let has_come_there = match role {
            Role::Candidate => false,
            Role::Follower | Role::Reserved => self.settled_when.as_ref().is_none_or(holds),
            Role::Leader | Role::Learner | Role::Unknown => true,
        };
        if let Some((kind, places)) = self.position.as_ref().filter(|_| has_come_there)
            && let Some(text) = answer.first(places)
        {
            let position = position(*kind, &text).ok_or_else(|| Unreadable::BadPosition(beginning(&text)))?;
            said.position = Some(position);
        }
        if let Some(timeline) = answer.first(&self.timeline) {
            let id = cluster_id.as_deref().unwrap_or("");
            said.lineage = Some(Lineage::of(id, &timeline));
        }
        said.cluster_id = cluster_id.map(Arc::from);
        said.lag = answer
            .first(&self.lag)
            .and_then(|millis| millis.parse::<f64>().ok())
            .and_then(|millis| Duration::try_from_secs_f64(millis / 1000.0).ok());
        Ok(said)
    }

    fn role(
        &self,
        answer: &MemberAnswer,
        holds: impl Fn(&AnswerCondition) -> bool + Copy,
    ) -> Result<Role, Unreadable> {
        let leads = !self.leader_when.is_empty() && self.leader_when.iter().all(holds);
        let follows = match &self.replica_when {
            Some(conditions) => conditions.iter().all(holds),
            None => answer.status.is_success(),
        };
        // An outdated answer identifies the endpoint but does not confirm that it still leads.
        let is_fresh = self.fresh_when.as_ref().is_none_or(holds);
        match (leads, follows) {
            (true, _) if is_fresh => Ok(Role::Leader),
            (true, _) => Ok(Role::Unknown),
            (false, true) if self.reserved_when.iter().any(holds) => Ok(Role::Reserved),
            (false, true) => Ok(Role::Follower),
            // An earlier claim to lead has ended, whether or not the endpoint follows a leader yet.
            (false, false) if self.is_denied_by(answer, holds) => Ok(Role::Candidate),
            (false, false) => Err(self.why_unclear(answer, holds)),
        }
    }

    /// True if the answer shows that the endpoint knows its role and does not lead.
    fn is_denied_by(&self, answer: &MemberAnswer, holds: impl Fn(&AnswerCondition) -> bool) -> bool {
        if let Some(conditions) = &self.idle_when {
            // An error response does not tell a role, unless the condition is about its status.
            let counts =
                |condition: &&AnswerCondition| answer.status.is_success() || !condition.status.is_empty();
            return conditions.iter().filter(counts).any(holds);
        }
        let mut named = self
            .leader_when
            .iter()
            .filter_map(|condition| condition.value.as_ref());
        let has = |(place, _): &(FactLocation, Test)| answer.at(place).is_some();
        answer.status.is_success() && named.clone().count() > 0 && named.all(has)
    }

    /// Finds the reason why an answer is neither that of a leader nor that of a follower.
    fn why_unclear(&self, answer: &MemberAnswer, holds: impl Fn(&AnswerCondition) -> bool) -> Unreadable {
        let unclear = self.leader_when.iter().filter(|condition| !holds(condition));
        let mut unclear = unclear.filter_map(|condition| condition.value.as_ref());
        let Some((place, test)) = unclear.next().filter(|_| answer.status.is_success()) else {
            let status = answer.status.as_u16();
            let said = ["/message", "/error", "/errors"].map(FactLocation::json);
            return match answer.first(&said) {
                Some(said) => Unreadable::Refused(status, beginning(&said)),
                None => Unreadable::Neither(status),
            };
        };
        let place = match test {
            // The leader may be unknown, but an endpoint always knows itself.
            Test::Equals(own) if answer.at(own).is_none() => own,
            _ => place,
        };
        match answer.at(place) {
            None => Unreadable::Missing(place.name().into()),
            Some(found) => Unreadable::Unknown(place.name().into(), beginning(&found)),
        }
    }

    fn epoch(&self, answer: &MemberAnswer) -> Result<Option<Epoch>, Unreadable> {
        let Some((kind, places)) = &self.epoch else {
            return Ok(None);
        };
        let Some(text) = answer.first(places) else {
            return Ok(None);
        };
        match text.parse() {
            Ok(term) if term <= HIGHEST_EPOCH => Ok(Some(Epoch::new(*kind, term))),
            _ => Err(Unreadable::BadEpoch(beginning(&text))),
        }
    }

    /// Time since the endpoint last heard from the registry that decides about the leader. Both times are from the endpoint's own
    /// clock, so no clocks are compared.
    fn age(&self, answer: &MemberAnswer) -> Duration {
        let Some(seen) = answer.first(&self.seen).and_then(|seen| seen.parse::<f64>().ok()) else {
            return Duration::ZERO;
        };
        let date = answer
            .headers
            .get(header::DATE)
            .and_then(|date| date.to_str().ok());
        let Some(date) = date.and_then(|date| httpdate::parse_http_date(date).ok()) else {
            return Duration::ZERO;
        };
        let now = date.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Duration::try_from_secs_f64(now.as_secs_f64() - seen).unwrap_or_default()
    }
}

/// Shortens a text for messages.
fn beginning(text: &str) -> Box<str> {
    text.chars().take(80).collect::<String>().into()
}

/// Parses a position. A number may also have the notation of PostgreSQL: `16/B374D848`.
pub fn position(kind: PositionType, text: &str) -> Option<Position> {
    let as_number = || match (kind, PositionType::Lsn.parse(text)) {
        (PositionType::U64, Ok(Position::Lsn(number))) => Some(Position::U64(number)),
        _ => None,
    };
    kind.parse(text).ok().or_else(as_number)
}

impl FactLocation {
    /// Place with this JSON pointer.
    pub fn json(pointer: &str) -> Self {
        Self::Json(pointer.into())
    }

    /// True if the place is in the content, not in a header.
    pub const fn is_in_content(&self) -> bool {
        matches!(self, Self::Json(_))
    }

    /// Value at this place in a message, as text.
    pub fn read(&self, headers: &impl AnyHeaders, body: Option<&Value>) -> Option<String> {
        match self {
            Self::Json(pointer) => in_json(body?.pointer(pointer)?),
            Self::Header(name) => headers.get(name)?.as_str().map(str::to_owned),
        }
    }

    /// Place as written in the configuration.
    fn name(&self) -> &str {
        match self {
            Self::Json(pointer) => pointer,
            Self::Header(name) => name.as_str(),
        }
    }
}
