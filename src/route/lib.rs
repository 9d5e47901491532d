//! Routing: a compiled table that finds the first route in the file that matches a request.
//!
//! The order in the file is the only precedence, so an operator can predict the result by reading downward. Trying the routes one
//! by one would take time in proportion to their number; the table looks up host, path and client address, and the literals that
//! the other conditions need. Each lookup yields the set of routes that it does not exclude. The sets are intersected, and only the
//! remaining routes are checked, lowest number first.
//! `MatchSettings::mismatch` is the same rule without a table: tests compare the two, and `explain` prints its result.
//!
//! Invariant: `RouteTable::find` equals the first index whose `MatchSettings::mismatch` is `None`.
//!
//! Paths are compared unchanged, so they must be normalised (dot segments, doubled slashes, needless escapes); the matched path
//! must be the one that is forwarded.

pub mod address_set;
pub mod addresses;
mod case;
mod clients;
mod escapes;
mod host;
mod key;
mod literals;
mod loose_pattern;
mod path;
mod pattern;
mod prefilter;
mod rows;
mod settings;
mod spelling;
mod split;
mod whole;

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_headers::Headers;
use http::Method;

pub use self::escapes::PathFlaw;
pub use self::host::{HostMap, HostPattern, HostPatternError};
pub use self::key::{HashKey, HashKeyError, KeySource, bucket_hash, combined_hash, first_hash, key_parts};
pub use self::path::{PathMatch, PathMatchError};
pub use self::pattern::{Pattern, PatternError, PatternInput};
pub use self::settings::{ConnectionMatch, GrpcMatch, MatchSettings, Mismatch, ValueMatch};
pub use self::spelling::{Respelling, SpellingIndex};
pub use self::split::{SplitError, WeightedSplit};

/// Parts of a request that routes can match. Borrowed from the request; creating one costs nothing.
#[derive(Clone, Copy, Debug)]
pub struct RequestView<'a> {
    /// Authority as it arrived (`:authority` or `Host`); case, port and one trailing dot do not matter.
    pub host: &'a str,
    /// Normalised path, without the query.
    pub path: &'a str,
    /// Query as it arrived, without the question mark.
    pub query: Option<&'a str>,
    /// Method; case matters (RFC 9110 section 9.1).
    pub method: &'a Method,
    /// Fields of the request.
    pub headers: &'a Headers,
    /// Address of the client, after trusted proxies.
    pub client_ip: IpAddr,
    /// True if the client used `https`. It need only be right for a table that [reads it](RouteTable::reads_scheme).
    pub is_https: bool,
    /// Peer and port of the client's connection.
    pub connection: &'a ConnectionFacts,
}

/// What routes can match of a connection, besides the address of its client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionFacts {
    /// SPIFFE ID in the client's verified certificate.
    pub peer: Option<Arc<str>>,
    /// Port that the client has connected to; none on a Unix socket.
    pub port: Option<u16>,
}

impl ConnectionFacts {
    /// A connection that meets no condition on peer or port.
    pub const UNKNOWN: &'static Self = &Self {
        peer: None,
        port: None,
    };
}

/// Compiled routes of one listener.
#[derive(Debug)]
pub struct RouteTable {
    settings: Box<[MatchSettings]>,
    hosts: host::Hosts,
    paths: path::Paths,
    clients: Option<Box<clients::Clients>>,
    prefilter: Option<Box<prefilter::Prefilter>>,
    reads_scheme: bool,
}

/// Route that did not match, for `explain`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearMiss {
    /// Index of the route in the list from which the table was made.
    pub index: usize,
    /// All conditions that failed, in the order host, path, method, gRPC, headers, query, client address, scheme, peer, port.
    pub failing: Vec<Mismatch>,
}

impl RouteTable {
    /// Compiles the conditions of a listener's routes, in the order of precedence.
    ///
    /// # Errors
    /// Regular expressions with the same literals exceed the size of one automaton; [`Pattern::new`] has accepted each of them alone.
    pub fn new(routes: Vec<MatchSettings>) -> Result<Self, PatternError> {
        let prefilter = prefilter::Prefilter::new(&routes)?;
        Ok(Self::with_prefilter(routes, prefilter))
    }

    /// A table of conditions that are made from some of those of another table.
    #[must_use]
    pub fn derived(routes: Vec<MatchSettings>) -> Self {
        // Without a prefilter the results are the same.
        let prefilter = prefilter::Prefilter::new(&routes).ok().flatten();
        Self::with_prefilter(routes, prefilter)
    }

    fn with_prefilter(routes: Vec<MatchSettings>, prefilter: Option<prefilter::Prefilter>) -> Self {
        Self {
            hosts: host::Hosts::new(&routes),
            paths: path::Paths::new(&routes),
            clients: clients::Clients::new(&routes).map(Box::new),
            prefilter: prefilter.map(Box::new),
            reads_scheme: routes.iter().any(|route| route.is_https.is_some()),
            settings: routes.into_boxed_slice(),
        }
    }

    /// Finds the first route that matches, as an index into the list from which the table was made.
    ///
    /// Allocates only for unusual requests, such as those with a long percent-encoded query that a condition needs.
    pub fn find(&self, view: &RequestView<'_>) -> Option<usize> {
        if self.clients.is_none() && self.prefilter.is_none() {
            return self.find_among(view, 0, |_| u64::MAX);
        }
        self.find_from(view, 0)
    }

    /// Finds the first route that matches among those from `start` on.
    #[inline(never)]
    pub fn find_from(&self, view: &RequestView<'_>, start: usize) -> Option<usize> {
        let mut lookups = [
            self.clients
                .as_ref()
                .map(|clients| clients.lookup(view.client_ip)),
            self.prefilter.as_ref().map(|prefilter| prefilter.lookup(view)),
        ];
        let among = |word| {
            lookups
                .iter_mut()
                .flatten()
                .fold(u64::MAX, |bits, routes| bits & routes.word(word))
        };
        self.find_among(view, start, among)
    }

    /// `among` gives the routes of a word that address and prefilter do not exclude.
    #[inline]
    fn find_among(
        &self,
        view: &RequestView<'_>,
        start: usize,
        mut among: impl FnMut(u32) -> u64,
    ) -> Option<usize> {
        let hosts = self.hosts.row(view.host);
        let mut paths = self.paths.lookup(view.path);
        for &(word, bits) in hosts.words() {
            let mut candidates = bits & paths.word(word) & among(word);
            while candidates != 0 {
                let index = rows::index(word, candidates.trailing_zeros());
                candidates &= candidates - 1;
                let route = &self.settings[index];
                let path_matches =
                    || !matches!(route.path, PathMatch::Regex(_)) || route.path.matches(view.path);
                if index >= start
                    && self.hosts.confirms(index, route, view.host)
                    && path_matches()
                    && route.rest_matches(view)
                    && (self.clients.as_ref()).is_none_or(|clients| clients.confirms(index, view.client_ip))
                {
                    return Some(index);
                }
            }
        }
        None
    }

    /// [`MatchSettings::client_ip_matches`] for one route, without reading its list.
    pub fn client_ip_matches(&self, index: usize, client: IpAddr) -> bool {
        self.clients
            .as_ref()
            .is_none_or(|clients| clients.lookup(client).contains(index) && clients.confirms(index, client))
    }

    /// True if a route may fail to match this client only because its file of addresses is damaged.
    #[inline]
    pub fn has_lost(&self, client: IpAddr) -> bool {
        (self.clients.as_ref()).is_some_and(|clients| clients.has_lost(client))
    }

    /// True if a route has a condition on the scheme.
    pub const fn reads_scheme(&self) -> bool {
        self.reads_scheme
    }

    /// True if a route has a condition on the peer.
    pub fn reads_peer(&self) -> bool {
        self.settings.iter().any(MatchSettings::reads_peer)
    }

    /// Number of routes in the table.
    pub fn len(&self) -> usize {
        self.settings.len()
    }

    /// True if the table has no routes.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty()
    }

    /// Conditions of one route, for display.
    pub fn settings(&self, index: usize) -> Option<&MatchSettings> {
        self.settings.get(index)
    }

    /// First condition that a request does not meet; `None` when the route matches. For `explain`; too slow for requests.
    pub fn mismatch(&self, index: usize, view: &RequestView<'_>) -> Option<Mismatch> {
        self.settings
            .get(index)
            .and_then(|settings| settings.mismatch(view))
    }

    /// Routes that fail the fewest conditions, at most `limit`, the closest first and in file order among equals. Routes that
    /// match are left out. For `explain`; too slow for requests.
    pub fn nearest(&self, view: &RequestView<'_>, limit: usize) -> Vec<NearMiss> {
        let mut misses: Vec<NearMiss> = (0..)
            .zip(&self.settings)
            .map(|(index, settings)| NearMiss {
                index,
                failing: settings.mismatches(view),
            })
            .filter(|miss| !miss.failing.is_empty())
            .collect();
        misses.sort_by_key(|miss| miss.failing.len());
        misses.truncate(limit);
        misses
    }
}

#[cfg(test)]
mod tests;
