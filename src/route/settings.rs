//! Validated conditions of a route, and the plain rule that checks them.
//!
//! All conditions must hold; several values of one condition are alternatives. A field or query parameter that occurs more than
//! once meets a condition when one of its values does, and `present: false` when there is none. Query names and values are
//! compared decoded (`%20` and `+` are spaces); field values unchanged, except for those of [`WholeHeader`].

use std::net::IpAddr;

use bellwether_core::spiffe::IdPattern;
use bellwether_headers::spelling::is_alike;
use bellwether_headers::{ValueRef, cookie};
use http::{HeaderName, Method, header};

use super::addresses::Addresses;
use super::key::query_values_where;
use super::whole::WholeHeader;
use super::{ConnectionFacts, HostPattern, PathMatch, Pattern, RequestView};

/// Conditions of one route. Empty lists are no condition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MatchSettings {
    /// Hosts, one of which must match.
    pub hosts: Vec<HostPattern>,
    /// Condition for the path.
    pub path: PathMatch,
    /// Methods, one of which must match; `GET` does not include `HEAD`.
    pub methods: Vec<Method>,
    /// Conditions for fields, all of which must hold.
    pub headers: Vec<(HeaderName, ValueMatch)>,
    /// Conditions for query parameters, all of which must hold.
    pub query: Vec<(String, ValueMatch)>,
    /// Service of a gRPC call.
    pub grpc: Option<GrpcMatch>,
    /// Networks, one of which must contain the client.
    pub client_ip: Vec<Addresses>,
    /// Scheme that the client must have used: `https` or not.
    pub is_https: Option<bool>,
    /// Conditions for the peer and the port; none if there are neither.
    pub connection: Option<Box<ConnectionMatch>>,
    /// True for a route that keeps requests out. It also takes what lenient services read alike: a method in lower case, a gRPC
    /// path with any content type, and other spellings of the names of headers and query parameters.
    pub is_guard: bool,
}

/// Conditions for a connection. Empty lists are no condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionMatch {
    /// Patterns, one of which must match the ID of the peer.
    pub peers: Vec<IdPattern>,
    /// Ports, to one of which the client must have connected.
    pub ports: Vec<u16>,
}

/// Condition for a gRPC call: content type `application/grpc`, path `/service/method`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcMatch {
    /// Full name of the service, such as `shop.v1.Cart`.
    pub service: String,
    /// Methods, one of which must match; empty means all.
    pub methods: Vec<String>,
    /// True if calls of gRPC-Web and their CORS preflights match too.
    pub takes_web: bool,
}

/// Condition for the value of a field or a query parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueMatch {
    /// The value is equal, including case.
    Exact(String),
    /// The value starts with this.
    Prefix(String),
    /// The value ends with this.
    Suffix(String),
    /// The value contains this.
    Contains(String),
    /// The whole value matches the pattern.
    Regex(Pattern),
    /// The field or parameter is present (`true`) or absent (`false`), whatever the value.
    Present(bool),
}

impl ValueMatch {
    /// True if an existing value meets the condition.
    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => value == exact.as_bytes(),
            Self::Prefix(prefix) => value.starts_with(prefix.as_bytes()),
            Self::Suffix(suffix) => value.ends_with(suffix.as_bytes()),
            Self::Contains(part) => memchr::memmem::find(value, part.as_bytes()).is_some(),
            Self::Regex(pattern) => pattern.matches(value),
            Self::Present(present) => *present,
        }
    }
}

impl std::fmt::Display for ValueMatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Exact(value) => write!(f, "exact {value:?}"),
            Self::Prefix(value) => write!(f, "prefix {value:?}"),
            Self::Suffix(value) => write!(f, "suffix {value:?}"),
            Self::Contains(value) => write!(f, "contains {value:?}"),
            Self::Regex(pattern) => write!(f, "regex {}", pattern.as_str()),
            Self::Present(present) => write!(f, "present {present}"),
        }
    }
}

impl GrpcMatch {
    fn matches(&self, view: &RequestView<'_>, is_guard: bool) -> bool {
        let content_type = view
            .headers
            .get(header::CONTENT_TYPE)
            .map(ValueRef::as_bytes)
            .unwrap_or_default();
        let is_grpc = content_type
            .get(..16)
            .is_some_and(|start| start.eq_ignore_ascii_case(b"application/grpc"))
            && matches!(content_type.get(16), None | Some(b'+' | b';' | b' '));
        let is_web = || {
            let name = content_type.get(..20);
            name.is_some_and(|name| name.eq_ignore_ascii_case(b"application/grpc-web"))
                || view.method == Method::OPTIONS
        };
        (is_grpc || is_guard || (self.takes_web && is_web()))
            && view
                .path
                .strip_prefix('/')
                .and_then(|path| path.split_once('/'))
                .is_some_and(|(service, method)| {
                    service == self.service
                        && !method.contains('/')
                        && (self.methods.is_empty() || self.methods.iter().any(|wanted| wanted == method))
                })
    }
}

/// Condition that a request does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The host matches none of the patterns.
    Host,
    /// The path does not match.
    Path,
    /// The method is not in the list.
    Method,
    /// The request is not a gRPC call of the service.
    Grpc,
    /// Field that does not match.
    Header(HeaderName),
    /// Query parameter that does not match.
    Query(String),
    /// The client is in none of the networks.
    ClientIp,
    /// The client used the other scheme.
    Scheme,
    /// The client has no ID, or another one.
    Peer,
    /// The client has connected to another port.
    Port,
}

impl MatchSettings {
    /// First condition that a request does not meet, or `None` when the route matches.
    pub fn mismatch(&self, view: &RequestView<'_>) -> Option<Mismatch> {
        self.mismatches_lazily(view).next()
    }

    /// All conditions that a request does not meet.
    pub fn mismatches(&self, view: &RequestView<'_>) -> Vec<Mismatch> {
        self.mismatches_lazily(view).collect()
    }

    /// Text for a failed condition in the terms of the configuration, with the actual value.
    pub fn describe(&self, mismatch: &Mismatch, view: &RequestView<'_>) -> String {
        match mismatch {
            Mismatch::Host => {
                let hosts: Vec<String> = self.hosts.iter().map(ToString::to_string).collect();
                format!("host is {:?}, not {}", view.host, hosts.join(" or "))
            }
            Mismatch::Path => format!("path is {}, not {}", view.path, self.path),
            Mismatch::Method => {
                let methods: Vec<&str> = self.methods.iter().map(Method::as_str).collect();
                format!("method is {}, not {}", view.method, methods.join(" or "))
            }
            Mismatch::Grpc => {
                let service = self
                    .grpc
                    .as_ref()
                    .map(|grpc| grpc.service.as_str())
                    .unwrap_or_default();
                format!("not a gRPC call of {service}")
            }
            Mismatch::Header(name) => {
                let wanted = self
                    .headers
                    .iter()
                    .find(|(n, _)| n == name)
                    .map(|(_, wanted)| wanted.to_string());
                let found = match view.headers.get(name) {
                    Some(value) => format!("{value:?}"),
                    None if name == header::HOST => format!("{:?}", view.host),
                    None => "absent".to_owned(),
                };
                format!("header {name} is {found}, not {}", wanted.unwrap_or_default())
            }
            Mismatch::Query(name) => {
                let wanted = self
                    .query
                    .iter()
                    .find(|(n, _)| n == name)
                    .map(|(_, wanted)| wanted.to_string());
                format!("query {name} is not {}", wanted.unwrap_or_default())
            }
            Mismatch::Scheme if view.is_https => "scheme is https, not http".to_owned(),
            Mismatch::Scheme => "scheme is http, not https".to_owned(),
            Mismatch::Peer => {
                let wanted = self.connection.iter().flat_map(|wanted| &wanted.peers);
                let wanted: Vec<String> = wanted.map(ToString::to_string).collect();
                let found = view.connection.peer.as_deref().unwrap_or("unknown");
                format!("peer is {found}, not {}", wanted.join(" or "))
            }
            Mismatch::Port => {
                let wanted = self.connection.iter().flat_map(|wanted| &wanted.ports);
                let wanted: Vec<String> = wanted.map(ToString::to_string).collect();
                let found = view
                    .connection
                    .port
                    .map_or_else(|| "unknown".to_owned(), |port| port.to_string());
                format!("port is {found}, not {}", wanted.join(" or "))
            }
            Mismatch::ClientIp => {
                let networks: Vec<String> = self.client_ip.iter().map(ToString::to_string).collect();
                format!(
                    "client_ip is {}, not in {}",
                    view.client_ip,
                    networks.join(" or ")
                )
            }
        }
    }

    fn mismatches_lazily(&self, view: &RequestView<'_>) -> impl Iterator<Item = Mismatch> {
        let host = !self.hosts.is_empty() && !self.hosts.iter().any(|host| host.matches(view.host));
        let path = !self.path.matches(view.path);
        [(host, Mismatch::Host), (path, Mismatch::Path)]
            .into_iter()
            .filter_map(|(fails, mismatch)| fails.then_some(mismatch))
            .chain(self.rest(view))
    }

    /// True if all conditions except host, path and address hold, which the table has looked up.
    pub(super) fn rest_matches(&self, view: &RequestView<'_>) -> bool {
        self.rest_matches_as(view, self.is_guard)
    }

    /// False if every request that matches does so for every service.
    #[inline]
    pub fn has_readings(&self) -> bool {
        self.is_guard || !self.query.is_empty()
    }

    /// True if a request that matches does so only in a spelling that [`Self::is_guard`] adds.
    pub fn is_other_spelling(&self, view: &RequestView<'_>) -> bool {
        self.is_guard && !self.rest_matches_as(view, false)
    }

    /// True if a parameter of the conditions also has a value that does not meet them. Services read the first or the last one.
    pub fn has_other_value(&self, view: &RequestView<'_>) -> bool {
        self.query.iter().any(|(name, wanted)| {
            let is_name = |sent: &[u8]| is_alike_parameter(sent, name, wanted);
            query_values_where(view.query.unwrap_or_default(), is_name, |value| {
                !wanted.matches(value)
            })
        })
    }

    #[inline]
    fn rest_matches_as(&self, view: &RequestView<'_>, is_guard: bool) -> bool {
        self.method_matches(view, is_guard)
            && self.grpc.as_ref().is_none_or(|grpc| grpc.matches(view, is_guard))
            && self
                .headers
                .iter()
                .all(|(name, wanted)| header_matches(view, name, wanted, is_guard))
            && self
                .query
                .iter()
                .all(|(name, wanted)| query_matches(view, name, wanted, is_guard))
            && self.scheme_matches(view)
            && (self.connection.is_none() || self.peer_and_port_match(view.connection))
    }

    #[cold]
    fn peer_and_port_match(&self, connection: &ConnectionFacts) -> bool {
        self.peer_matches(connection) && self.port_matches(connection)
    }

    /// True if there is a condition on the peer.
    pub fn reads_peer(&self) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|wanted| !wanted.peers.is_empty())
    }

    /// The conditions that only a request can meet, and no connection by itself; none if there are none.
    pub fn of_request(&self) -> Option<Self> {
        let rest = Self {
            client_ip: Vec::new(),
            connection: None,
            is_guard: false,
            ..self.clone()
        };
        (rest != Self::default()).then_some(rest)
    }

    /// True if the condition on the peer holds.
    pub fn peer_matches(&self, connection: &ConnectionFacts) -> bool {
        let wanted = self.connection.as_ref().filter(|wanted| !wanted.peers.is_empty());
        wanted.is_none_or(|wanted| IdPattern::any_matches(&wanted.peers, connection.peer.as_deref()))
    }

    /// True if the condition on the port holds.
    pub fn port_matches(&self, connection: &ConnectionFacts) -> bool {
        let wanted = self.connection.as_ref().filter(|wanted| !wanted.ports.is_empty());
        wanted.is_none_or(|wanted| connection.port.is_some_and(|port| wanted.ports.contains(&port)))
    }

    fn rest(&self, view: &RequestView<'_>) -> impl Iterator<Item = Mismatch> {
        let fixed = [
            (!self.method_matches(view, self.is_guard), Mismatch::Method),
            (
                self.grpc
                    .as_ref()
                    .is_some_and(|grpc| !grpc.matches(view, self.is_guard)),
                Mismatch::Grpc,
            ),
        ];
        let headers = self.headers.iter().map(|(n, w)| {
            (
                !header_matches(view, n, w, self.is_guard),
                Mismatch::Header(n.clone()),
            )
        });
        let query = self.query.iter().map(|(n, w)| {
            (
                !query_matches(view, n, w, self.is_guard),
                Mismatch::Query(n.clone()),
            )
        });
        fixed
            .into_iter()
            .chain(headers)
            .chain(query)
            .chain([
                (!self.client_ip_matches(view.client_ip), Mismatch::ClientIp),
                (!self.scheme_matches(view), Mismatch::Scheme),
                (!self.peer_matches(view.connection), Mismatch::Peer),
                (!self.port_matches(view.connection), Mismatch::Port),
            ])
            .filter_map(|(fails, mismatch)| fails.then_some(mismatch))
    }

    fn method_matches(&self, view: &RequestView<'_>, is_guard: bool) -> bool {
        let is_same = |method: &Method| method.as_str().eq_ignore_ascii_case(view.method.as_str());
        self.methods.is_empty()
            || self.methods.contains(view.method)
            || (is_guard && self.methods.iter().any(is_same))
    }

    fn scheme_matches(&self, view: &RequestView<'_>) -> bool {
        self.is_https != Some(!view.is_https)
    }

    /// True if the condition on the client's address holds.
    #[inline]
    pub(crate) fn client_ip_matches(&self, client: IpAddr) -> bool {
        self.client_ip.is_empty() || self.client_ip.iter().any(|entry| entry.contains(client))
    }
}

fn header_matches(view: &RequestView<'_>, name: &HeaderName, wanted: &ValueMatch, is_guard: bool) -> bool {
    // A list means what its members mean on lines of their own. The case of a protocol does not matter.
    let is_offered = |value: &[u8]| {
        let mut members = value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        match wanted {
            _ if name == header::UPGRADE => members.any(|offer| wanted.matches(&offer.to_ascii_lowercase())),
            _ if name == header::COOKIE && cookie::pairs(value).any(|pair| wanted.matches(pair)) => true,
            // The members of `Accept` and its relatives are alternatives, of which the service chooses one.
            ValueMatch::Exact(_) if !name.as_str().starts_with("accept") => {
                members.any(|member| wanted.matches(member))
            }
            _ => false,
        }
    };
    if let Some(whole) = WholeHeader::named(name) {
        return match wanted {
            ValueMatch::Present(present) => whole.any(view, |_| true) == *present,
            _ => whole.any(view, |value| {
                wanted.matches(value) || (is_guard && is_offered(value))
            }),
        };
    }
    match wanted {
        wanted if is_guard && *wanted != ValueMatch::Present(false) => (view.headers.lines()).any(|line| {
            is_alike(line.name, name.as_ref())
                && (wanted.matches(line.value.as_bytes()) || is_offered(line.value.as_bytes()))
        }),
        ValueMatch::Present(present) => view.headers.contains_key(name) == *present,
        wanted => view
            .headers
            .get_all(name)
            .any(|value| wanted.matches(value.as_bytes())),
    }
}

/// Name of a query parameter as PHP reads it: without leading spaces, up to a NUL, and with `_` for some signs; and its indexes.
fn as_php(name: &[u8]) -> (impl Iterator<Item = u8>, &[u8]) {
    let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
    let index = name
        .iter()
        .position(|byte| *byte == b'[')
        .filter(|open| name[*open..].contains(&b']'));
    let (name, indexes) = name.split_at(index.unwrap_or(name.len()));
    let signs = |byte: &u8| if b". [".contains(byte) { b'_' } else { *byte };
    (name.trim_ascii_start().iter().map(signs), indexes)
}

/// Indexes without the text after the last complete one, which PHP ignores.
fn complete(indexes: &[u8]) -> &[u8] {
    let whole = (indexes.split_inclusive(|byte| *byte == b']'))
        .take_while(|index| index.starts_with(b"[") && index.ends_with(b"]"));
    &indexes[..whole.map(<[u8]>::len).sum()]
}

/// True if PHP takes a parameter for the one of a condition, or for a list in it. Any further index makes it present.
fn is_alike_parameter(sent: &[u8], name: &str, wanted: &ValueMatch) -> bool {
    let ((sent, sent_indexes), (name, indexes)) = (as_php(sent), as_php(name.as_bytes()));
    // A condition for `a[0].x` is not written for PHP.
    let sent_indexes = if complete(indexes) == indexes {
        complete(sent_indexes)
    } else {
        sent_indexes
    };
    let indexes = indexes.strip_suffix(b"[]").unwrap_or(indexes);
    let is_list = |rest: &[u8]| {
        rest.iter()
            .all(|byte| byte.is_ascii_digit() || b"[] \t\r\n".contains(byte))
    };
    let is_part = |rest: &[u8]| is_list(rest) || matches!(wanted, ValueMatch::Present(_));
    sent.eq(name) && sent_indexes.strip_prefix(indexes).is_some_and(is_part)
}

fn query_matches(view: &RequestView<'_>, name: &str, wanted: &ValueMatch, is_guard: bool) -> bool {
    let is_lenient = is_guard && *wanted != ValueMatch::Present(false);
    let is_name =
        |sent: &[u8]| sent == name.as_bytes() || (is_lenient && is_alike_parameter(sent, name, wanted));
    let mut found = false;
    let query = view.query.unwrap_or_default();
    let stopped = query_values_where(query, is_name, |value| {
        found = true;
        wanted.matches(value)
    });
    match wanted {
        ValueMatch::Present(present) => found == *present,
        _ => stopped,
    }
}
