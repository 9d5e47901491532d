//! The route of a request that has several readings, above all by its path ([`readings`]), and upgrades that would leave the routes.
//!
//! Requests, `explain` and the `tests:` of a configuration all ask here.
//!
//! Invariant: however a service reads the request that it gets, that has met the restrictions of that reading's route.

use http::{Method, header};

use super::damaged_lists::Resolution;
use super::unchanged::Unchanged as _;
use super::{Action, Listener, OtherSpelling, Route, Snapshot, Target};
use bellwether_message::path::{self, PathDifference, PathError};
use bellwether_message::readings;
use bellwether_route::{MatchSettings, PathMatch, RequestView, ValueMatch};

/// Greatest number of signs in a path that a regex can name. Each costs one more match.
const MAX_NAMED_SIGNS: usize = 8;

/// Route of a request, and the spelling of its path that is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedPath {
    /// Index of the route in the listener's table.
    pub index: Option<usize>,
    /// True if the service gets the path as it was sent, and not the normalised one.
    pub is_as_sent: bool,
    /// True if the request is denied, because it takes this route in one reading of its headers or query, but not in all;
    /// or by `caller_rules`.
    pub is_denied: bool,
}

impl Listener {
    /// Result of [`Self::resolve`] for a request with a [simple](path::is_simple) path, if its route is the only one in question.
    #[inline]
    pub fn resolve_simple(&self, view: &RequestView<'_>) -> Option<ResolvedPath> {
        if self.has_caller_rules() && self.restricting_rule(view.connection).is_some() {
            return None;
        }
        // Asked twice, because a file can be damaged or repaired during the search.
        let was_lost = self.table.has_lost(view.client_ip);
        let index = self.table.find(view);
        if was_lost || self.table.has_lost(view.client_ip) {
            return None;
        }
        let conditions = index.and_then(|index| self.table.settings(index));
        let has_readings = has_lower_case(view.method)
            || conditions.is_some_and(MatchSettings::has_readings)
            || (self.restricted_spellings.as_ref()).is_some_and(|spellings| spellings.may_cover(view));
        let has_rules =
            (self.rules_below.as_ref().zip(index)).is_some_and(|(all, index)| !all.of(index).is_empty());
        (!has_readings && !has_rules).then_some(ResolvedPath {
            index,
            is_as_sent: true,
            is_denied: false,
        })
    }

    /// As [`Self::resolve_with_spelling`], for a caller that applies the restrictions of only one route. The request is denied if
    /// the `allow` of a further route would have to check more than its address and certificate.
    ///
    /// # Errors
    /// The readings take routes of which none is the strictest; the request is to be answered with 400.
    pub fn resolve(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        sent: &str,
    ) -> Result<ResolvedPath, PathError> {
        let (mut resolved, spelling) = self.resolve_with_spelling(snapshot, view, sent)?;
        resolved.is_denied |= further_routes(snapshot, spelling.as_ref())
            .any(|route| has_allow(route) && !admits_address(route, view));
        Ok(resolved)
    }

    /// Finds the route for all readings of a request, and tells whether a restricting route covers it in another spelling. `view`
    /// has the normalised form of the path `sent`.
    ///
    /// # Errors
    /// The readings take routes of which none is the strictest; the request is to be answered with 400.
    pub fn resolve_with_spelling(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        sent: &str,
    ) -> Result<(ResolvedPath, Option<OtherSpelling>), PathError> {
        match self.now_and_before(view.client_ip, |listener| {
            listener.resolve_readings(snapshot, view, sent)
        }) {
            (now, None) => now,
            (now, Some(before)) => Ok(self.with_former_restrictions(snapshot, view, now?, before?)),
        }
    }

    fn resolve_readings(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        sent: &str,
    ) -> Result<Resolution, PathError> {
        self.check_backslashes(snapshot, view, sent)?;
        let read = |path: &str, method: &Method| {
            let view = RequestView {
                path,
                method,
                ..*view
            };
            match self
                .table
                .find(&view)
                .map(|first| self.by_rules(snapshot, &view, first))
            {
                Some(Err(closing)) => (Some(closing), true),
                found => (found.and_then(Result::ok).flatten(), false),
            }
        };
        let find = |path: &str| read(path, view.method);
        let (matched, mut is_denied) = find(view.path);
        let mut others = readings::of(view.path);
        let mut index = matched;
        if !is_denied && self.reaches_service(snapshot, matched) {
            for reading in &others {
                let (other, denies) = find(reading);
                let is_earlier = other.is_some() && other < matched;
                let route = self.route_at(snapshot, matched);
                let names_path = |other: &Route| {
                    !route.is_some_and(|route| self.asks_all(route, other)) && !other.path.matches("/")
                };
                let is_named = self.route_at(snapshot, other).is_some_and(names_path);
                if is_earlier
                    || !route.is_some_and(|route| spells_out(&route.path, view.path, reading, is_named))
                {
                    index = self.stricter(snapshot, index, other)?;
                    is_denied |= denies;
                }
            }
            if has_lower_case(view.method)
                && let Ok(method) = Method::from_bytes(view.method.as_str().to_ascii_uppercase().as_bytes())
            {
                for path in others.iter().map(String::as_str).chain([view.path]) {
                    let (other, denies) = read(path, &method);
                    is_denied |= denies;
                    let restricts = |route: &Route| has_limits(route) || has_allow(route) || refuses(route);
                    if other != find(path).0 && self.route_at(snapshot, other).is_some_and(restricts) {
                        index = self
                            .stricter(snapshot, index, other)
                            .or(Err(PathError::MethodCase))?;
                    }
                }
            }
        }
        let covers_of = |path: &str| self.covers(snapshot, &RequestView { path, ..*view }, || find(path).0);
        let mut covers = covers_of(view.path);
        if self.reaches_service(snapshot, matched) {
            covers.extend(others.iter().flat_map(|path| covers_of(path)));
        }
        is_denied |= covers.iter().any(|cover| cover.is_denied);
        let covering: Vec<usize> = covers.iter().map(|cover| cover.index).collect();
        let mut spelling = None;
        if let Some((taken, other)) = self.choose_among(snapshot, index, covers, others.is_empty()) {
            index = taken;
            spelling = Some(other);
        }
        // Doubled slashes need no refusal, because merging them leaves fewer readings.
        let is_as_sent = match path::difference(sent) {
            _ if self.passes_unrouted() && self.passes_as_sent(snapshot, view, sent, index)? => true,
            PathDifference::Escapes => true,
            PathDifference::Dots => false,
            PathDifference::Slashes(_) if self.merge_slashes => false,
            PathDifference::Slashes(doubled) => {
                let more = readings::of(&doubled);
                let takes_route = |path: &String| {
                    let is_own = |path: &String| [(matched, false), (index, false)].contains(&find(path));
                    let has_no_other_cover = || {
                        covers_of(path)
                            .iter()
                            .all(|cover| !cover.is_denied && covering.contains(&cover.index))
                    };
                    others.contains(path) || (is_own(path) && has_no_other_cover())
                };
                let is_same = takes_route(&doubled) && more.iter().all(takes_route);
                if is_same {
                    others = more;
                }
                is_same
            }
        };
        let asks_login = self.route_at(snapshot, index).is_some_and(has_login)
            || further_routes(snapshot, spelling.as_ref()).any(has_login);
        if others.len() > readings::MAX_FOR_LOGIN && asks_login {
            return Err(PathError::TooManyReadings);
        }
        let resolved = ResolvedPath {
            index,
            is_as_sent,
            is_denied: is_denied || self.refusing_set(view, sent).is_some(),
        };
        Ok((resolved, spelling))
    }

    /// For the log: what has denied a request for which [`Self::resolve`] has found `index`.
    pub fn denied_by(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        sent: &str,
        index: Option<usize>,
    ) -> String {
        let route = self.route_at(snapshot, index);
        (self.refusing_rule(view, sent))
            .or_else(|| {
                Some(format!(
                    "route `{}`, in another reading of the request,",
                    route?.name
                ))
            })
            .unwrap_or_else(|| "a route".to_owned())
    }

    /// As [`Self::by_other_conditions`], but a rule that holds below that route takes the callers whom it does not admit at once.
    pub(super) fn by_rules(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        first: usize,
    ) -> Result<Option<usize>, usize> {
        let taken = self.by_other_conditions(snapshot, view, first)?;
        let Some(rule) = taken.and_then(|taken| self.rule_below(view, taken)) else {
            return Ok(taken);
        };
        let rule = self.by_other_conditions(snapshot, view, rule)?;
        let closes = |rule: &Route| refuses(rule) || (has_allow(rule) && !admits_address(rule, view));
        Ok(if self.route_at(snapshot, rule).is_some_and(closes) {
            rule
        } else {
            taken
        })
    }

    /// Route for a request that has met the route at `first`, perhaps not in every reading of its headers and query. The request
    /// takes the first route that it meets as spelled, if each closing route that it could take has that one's `allow`, or admits
    /// the client's address.
    ///
    /// # Errors
    /// A closing route with another `allow`.
    fn by_other_conditions(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        first: usize,
    ) -> Result<Option<usize>, usize> {
        let mut last = first;
        let later = std::iter::from_fn(|| self.table.find_from(view, last + 1).inspect(|next| last = *next));
        let routes = std::iter::once(first).chain(later).map_while(|index| {
            Some((
                index,
                self.table.settings(index)?,
                self.route_at(snapshot, Some(index))?,
            ))
        });
        let mut taken: Option<(usize, &Route)> = None;
        let mut passed: Option<&Route> = None;
        for (index, conditions, route) in routes {
            if refuses(route) {
                return Ok(Some(index));
            }
            if passed.is_some_and(|passed| !has_same_allow(passed, route)) {
                return Err(first);
            }
            let closes = has_allow(route) && !admits_address(route, view);
            if taken.is_some_and(|(_, taken)| closes && !has_same_allow(taken, route)) {
                return Err(index);
            }
            if taken.is_none() && conditions.is_other_spelling(view) {
                passed = passed.or(closes.then_some(route));
                continue;
            }
            passed = None;
            let (chosen, own) = *taken.get_or_insert((index, route));
            // A route to another service says nothing about what this one may be asked.
            let is_settled = !conditions.has_other_value(view)
                && !conditions.is_other_spelling(view)
                && route.action.clusters() == own.action.clusters();
            if is_settled || !matches!(own.action, Action::Forward(_)) {
                return Ok(Some(chosen));
            }
        }
        passed.map_or(Ok(taken.map(|(index, _)| index)), |_| Err(first))
    }

    /// True if an upgrade to `h2c` may be passed on. The requests in such a tunnel pass no route, so either the route asks for
    /// this upgrade by name, or it is the request of `docker build` and there is nothing to get around.
    pub fn passes_h2c(&self, snapshot: &Snapshot, index: Option<usize>, path: &str) -> bool {
        if self.has_caller_rules() {
            return false;
        }
        let conditions = index.and_then(|index| self.table.settings(index));
        let (Some(conditions), Some(route)) = (conditions, self.route_at(snapshot, index)) else {
            return self.passes_unrouted() && self.table.is_empty();
        };
        let named = (header::UPGRADE, ValueMatch::Exact("h2c".to_owned()));
        let takes_everything = index == Some(0) && *conditions == MatchSettings::default();
        let is_docker = path.ends_with("/session") || path.ends_with("/grpc");
        conditions.headers.contains(&named)
            || (is_docker
                && takes_everything
                && !has_login(route)
                && !has_limits(route)
                && route.rewrite.is_none()
                && !has_shares(route)
                && route.request_headers.is_empty())
    }

    /// Route at this index of the table.
    pub fn route_at<'a>(&self, snapshot: &'a Snapshot, index: Option<usize>) -> Option<&'a Route> {
        Some(snapshot.routes.get(*self.routes.get(index?)? as usize)?)
    }

    /// True if captured requests without a route go to their original destination.
    pub(super) fn passes_unrouted(&self) -> bool {
        self.capture
            .as_ref()
            .is_some_and(|capture| capture.unrouted.is_some())
    }

    pub(super) fn reaches_service(&self, snapshot: &Snapshot, index: Option<usize>) -> bool {
        match self.route_at(snapshot, index) {
            Some(route) => {
                matches!(route.action, Action::Forward(_))
                    || route.fallback_cluster().is_some()
                    || route.files().is_some()
            }
            None => self.passes_unrouted(),
        }
    }

    pub(super) fn max_body_of(&self, route: &Route) -> u64 {
        let own = route.edge.as_ref().and_then(|edge| edge.max_body);
        own.unwrap_or(self.max_body).unwrap_or(u64::MAX)
    }

    /// True if route `a` asks of a request all that `b` asks.
    fn asks_all(&self, a: &Route, b: &Route) -> bool {
        matches!(b.action, Action::Forward(_))
            && (!has_allow(b) || has_same_allow(a, b))
            && !has_own_limits(b)
            && self.max_body_of(a) <= self.max_body_of(b)
    }

    /// Of two routes, the one that asks all that the other asks. A path without a route is closed.
    fn stricter(
        &self,
        snapshot: &Snapshot,
        one: Option<usize>,
        other: Option<usize>,
    ) -> Result<Option<usize>, PathError> {
        match (self.route_at(snapshot, one), self.route_at(snapshot, other)) {
            _ if one == other => Ok(one),
            (Some(a), Some(b)) if forwards_alike(a, b) && self.asks_all(a, b) => Ok(one),
            (Some(a), Some(b)) if forwards_alike(a, b) && self.asks_all(b, a) && promises_alike(a, b) => {
                Ok(other)
            }
            (Some(_), None) if self.passes_unrouted() => Ok(one),
            (None, Some(b)) if is_open(b) => Ok(one),
            _ => Err(PathError::OtherRoute),
        }
    }
}

/// True if a reading leaves a route only by escapes or parameters that the route's own condition names. Such a route could
/// otherwise never be taken. A class with `%` does not get past a route that closes the reading by its name.
fn spells_out(condition: &PathMatch, path: &str, reading: &str, is_closed_by_name: bool) -> bool {
    match condition {
        PathMatch::Any => false,
        PathMatch::Exact(_) => true,
        PathMatch::Prefix(_) => condition
            .matched_prefix(path)
            .and_then(|prefix| PathMatch::prefix(readings::of(prefix)).ok())
            .is_some_and(|read| read.matches(reading)),
        PathMatch::Regex(pattern) => {
            let text = pattern.as_str().to_ascii_uppercase();
            // Patterns also write the last digit as a class: `%2[Ff]`.
            let is_class = |sign: &str| {
                sign.get(..2)
                    .is_some_and(|start| text.contains(&format!("{start}[")))
            };
            // A pattern that takes a letter in its place has matched the sign by a wildcard.
            let is_named = |(at, sign): (usize, &str)| {
                (text.contains(sign) || is_class(sign))
                    && !condition.matches(&[&path[..at], "x", &path[at + sign.len()..]].concat())
            };
            (!is_closed_by_name && text.contains('%') && readings::keeps_segments(path, reading))
                || (readings::signs(path).nth(MAX_NAMED_SIGNS).is_none()
                    && readings::signs(path).all(is_named))
        }
    }
}

/// True if a request has the same guarantees of a leader on both routes.
fn promises_alike(a: &Route, b: &Route) -> bool {
    a.consistency == b.consistency && a.ack == b.ack && std::sync::Arc::ptr_eq(&a.operation, &b.operation)
}

/// True if both routes send a request to the same service, with the same edits.
fn forwards_alike(a: &Route, b: &Route) -> bool {
    matches!((&a.action, &b.action), (Action::Forward(_), Action::Forward(_)))
        && a.action.clusters() == b.action.clusters()
        && (!(has_shares(a) || has_shares(b)) || a.action.is_unchanged(&b.action))
        && a.request_headers == b.request_headers
        && a.response_headers == b.response_headers
        && a.rewrite == b.rewrite
        && a.files() == b.files()
        && !a.rewrite.as_ref().is_some_and(|rewrite| rewrite.changes_path())
}

fn further_routes<'a>(
    snapshot: &'a Snapshot,
    spelling: Option<&'a OtherSpelling>,
) -> impl Iterator<Item = &'a Route> {
    let indices = spelling.into_iter().flat_map(OtherSpelling::further_routes);
    indices.filter_map(|index| Some(&**snapshot.routes.get(*index as usize)?))
}

pub(super) fn has_shares(route: &Route) -> bool {
    matches!(route.action, Action::Forward(Target::Shares(_)))
}

/// True if a route forwards every request, so that another spelling gains a client nothing.
pub(super) fn is_open(route: &Route) -> bool {
    matches!(route.action, Action::Forward(_)) && !has_limits(route) && !has_allow(route)
}

/// True for a method such as `post`, which some services take for `POST`.
#[inline]
fn has_lower_case(method: &Method) -> bool {
    *method != Method::GET && method.as_str().bytes().any(|byte| byte.is_ascii_lowercase())
}

/// True if a route responds with an error.
pub fn refuses(route: &Route) -> bool {
    matches!(&route.action, Action::Direct(direct) if direct.status().as_u16() >= 400)
}

pub(super) fn has_allow(route: &Route) -> bool {
    route.edge.as_ref().is_some_and(|edge| edge.allow.is_some())
}

/// True if a route's `allow` asks this client for nothing but its address and its certificate.
pub(super) fn admits_address(route: &Route, view: &RequestView<'_>) -> bool {
    let rules = route.edge.as_ref().and_then(|edge| edge.allow.as_deref());
    rules.unwrap_or_default().iter().any(|rule| {
        !rule.needs_request() && rule.admits_connection(view.client_ip, view.connection.peer.as_deref())
    })
}

pub(super) fn has_same_allow(a: &Route, b: &Route) -> bool {
    let allow = |route: &Route| route.edge.as_ref().and_then(|edge| edge.allow.clone());
    allow(a).zip(allow(b)).is_some_and(|(a, b)| a.is_unchanged(&b))
}

pub(super) fn has_limits(route: &Route) -> bool {
    has_own_limits(route) || route.edge.as_ref().is_some_and(|edge| edge.max_body.is_some())
}

/// True if a route has limits that no other route can stand in for.
fn has_own_limits(route: &Route) -> bool {
    !route.rate_limits.is_empty()
        || route.shared_limits.is_some()
        || route.max_in_flight.is_some()
        || route.fault.is_some()
}

pub(super) fn has_login(route: &Route) -> bool {
    let rules = route.edge.as_ref().and_then(|edge| edge.allow.as_ref());
    rules.is_some_and(|rules| rules.iter().any(|rule| rule.login.is_some()))
}
