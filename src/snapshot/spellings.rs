//! A route that restricts access or sets a limit also covers the other spellings of its requests: another letter case, a trailing slash,
//! a format suffix, and HEAD for GET.
//!
//! A request is first routed as it is spelled, which gives its *own* route. It is then respelled the way each restricting
//! condition has it, and routed again. A restricting route that is found this way *covers* the request. The request takes that
//! route if it can do so without changing its destination, and it must pass the restrictions of both routes in any case.
//!
//! Invariants: a request never loses a restriction of its own route, and never reaches another service than its own route's.
//! A request that has no route, or one that refuses it, is not served because another route covers it.
//!
//! All this is a guess about what an application does. If the own route serves a file, no guess is needed: the proxy then drops the
//! covers, and authorises the request by [the file](super::file_aliases).

use http::Method;

use super::resolve::{admits_address, has_allow, has_same_allow, has_shares, refuses};
use super::unchanged::Unchanged as _;
use super::{Action, ClusterId, Listener, Route, Snapshot, Target};
use bellwether_route::{MatchSettings, Mismatch, PathMatch, RequestView, Respelling, SpellingIndex};

/// The conditions of a listener's restricting routes, to be found by their other spellings.
#[derive(Debug)]
pub struct RestrictedSpellings {
    paths: SpellingIndex,
    /// True if one of the routes matches GET, but not HEAD.
    has_get_without_head: bool,
}

impl RestrictedSpellings {
    /// Indexes those of the routes that restrict, or have a tighter cap than another; none if none of them has other spellings.
    /// `captures` is true if requests can pass without any route.
    pub(crate) fn new<'a>(
        routes: impl IntoIterator<Item = (&'a Route, &'a MatchSettings)>,
        captures: bool,
    ) -> Option<Self> {
        let routes = Vec::from_iter(routes);
        let loosest = |cap: fn(&Route) -> u64| {
            let all = routes.iter().map(|(route, _)| cap(route));
            all.max().filter(|_| !captures).unwrap_or(u64::MAX)
        };
        let body = |route: &Route| {
            route
                .edge
                .as_ref()
                .and_then(|edge| edge.max_body?)
                .unwrap_or(u64::MAX)
        };
        let (most_in_flight, largest_body) = (loosest(max_in_flight), loosest(body));
        let restricting = routes.iter().copied().filter(|(route, _)| {
            restricts(route) || max_in_flight(route) < most_in_flight || body(route) < largest_body
        });
        let conditions: Vec<_> = restricting.map(|(_, conditions)| conditions).collect();
        let has_get_without_head = (conditions.iter())
            .any(|route| route.methods.contains(&Method::GET) && !route.methods.contains(&Method::HEAD));
        let paths = SpellingIndex::new(&Vec::from_iter(conditions.iter().map(|route| &route.path)));
        (has_get_without_head || !paths.is_empty()).then_some(Self {
            paths,
            has_get_without_head,
        })
    }

    /// The path as the conditions spell it that differ from it only in letter case or a trailing slash.
    pub(super) fn in_other_case(&self, path: &str) -> impl Iterator<Item = String> + use<> {
        let all = self.paths.of(path).into_iter();
        all.filter(|spelling| !spelling.had_suffix)
            .map(|spelling| spelling.path)
    }

    /// False if no route can cover this request, whose path is simple and whose method is in upper case.
    #[inline(never)]
    pub(super) fn may_cover(&self, view: &RequestView<'_>) -> bool {
        (self.has_get_without_head && *view.method == Method::HEAD) || !self.paths.of(view.path).is_empty()
    }
}

/// What follows for a request from being another spelling of what a restricting route matches.
#[derive(Debug)]
pub struct OtherSpelling {
    covering_route: u32,
    method: Method,
    path: String,
    replaces_path: bool,
    further_routes: Vec<u32>,
    file_route: Option<u32>,
}

impl OtherSpelling {
    /// Replaces the further routes of a request with some that apply whether or not it finds a file.
    pub(super) fn with_further(
        known: Option<Self>,
        routes: Vec<u32>,
        view: &RequestView<'_>,
    ) -> Option<Self> {
        let Some(first) = routes.first() else {
            return known;
        };
        let known = known.unwrap_or_else(|| Self {
            covering_route: *first,
            method: view.method.clone(),
            path: view.path.to_owned(),
            replaces_path: false,
            further_routes: Vec::new(),
            file_route: None,
        });
        Some(Self {
            further_routes: routes,
            file_route: None,
            ..known
        })
    }

    /// Index in [`Snapshot::routes`] of the first route that covers the request.
    pub const fn covering_route(&self) -> u32 {
        self.covering_route
    }

    /// The method by which that route matches.
    pub const fn method(&self) -> &Method {
        &self.method
    }

    /// The path as that route spells it. Rate limits use it as their key, so that all spellings share a bucket.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The same, if it takes the place of the request's path because the request's route rewrites it.
    pub fn path_to_rewrite(&self) -> Option<&str> {
        self.replaces_path.then_some(&self.path)
    }

    /// Indices in [`Snapshot::routes`] of the routes whose `allow` and rate limits apply in addition to those of the request's
    /// route.
    pub fn further_routes(&self) -> &[u32] {
        &self.further_routes
    }

    /// Index in [`Snapshot::routes`] of the request's own route, if that has `files`. A request that finds a file there takes that
    /// route, and is not covered.
    pub const fn file_route(&self) -> Option<u32> {
        self.file_route
    }
}

/// A route that covers a request.
#[derive(Debug)]
pub(super) struct Cover {
    /// Index of the route in the table.
    pub(super) index: usize,
    /// True if the respelled request is denied because its headers or its query are ambiguous.
    pub(super) is_denied: bool,
    method: Method,
    spelling: Respelling,
}

impl Listener {
    /// The routes that cover one reading of a request. `own` finds the route that this reading takes as it is spelled.
    pub(super) fn covers(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        own: impl FnOnce() -> Option<usize>,
    ) -> Vec<Cover> {
        let Some(restricted) = &self.restricted_spellings else {
            return Vec::new();
        };
        let paths = restricted.paths.of(view.path);
        let mut readings: Vec<(Respelling, Method)> = Vec::new();
        let upper = in_upper_case(view.method);
        for spelling in &paths {
            readings.push((spelling.clone(), view.method.clone()));
            readings.extend(upper.clone().map(|upper| (spelling.clone(), upper)));
        }
        if restricted.has_get_without_head && *upper.as_ref().unwrap_or(view.method) == Method::HEAD {
            let all = paths.into_iter().chain([Respelling::same(view.path)]);
            readings.extend(all.map(|spelling| (spelling, Method::GET)));
        }
        if readings.is_empty() {
            return Vec::new();
        }
        let search = Search {
            listener: self,
            snapshot,
            view,
            own: own(),
        };
        (readings.into_iter())
            .filter_map(|(spelling, method)| search.cover(spelling, method))
            .collect()
    }

    /// Chooses between a request's `own` route and those that cover it; none if there are no `covers`. `is_unambiguous` is true if
    /// its path has a single reading, which a rewrite needs.
    pub(super) fn choose_among(
        &self,
        snapshot: &Snapshot,
        own: Option<usize>,
        mut covers: Vec<Cover>,
        is_unambiguous: bool,
    ) -> Option<(Option<usize>, OtherSpelling)> {
        let route_at = |index| self.route_at(snapshot, Some(index));
        // A refusal makes all other restrictions irrelevant.
        let ends_request = |cover: &Cover| cover.is_denied || route_at(cover.index).is_some_and(refuses);
        covers.sort_by_key(|cover| (!ends_request(cover), cover.index));
        let first = covers.first()?;
        let route = route_at(first.index)?;
        let rewrites = route
            .rewrite
            .as_ref()
            .is_some_and(|rewrite| rewrite.changes_path());
        // A rewrite of `/img` to `/public` must neither drop the suffix of `/img.zip`, nor make `/public.zip` of it.
        let can_rewrite =
            is_unambiguous && !first.spelling.had_suffix && first.spelling.approximates.is_none();
        let is_taken = ends_request(first)
            || ((can_rewrite || !rewrites)
                && (self.route_at(snapshot, own)).is_none_or(|own| self.can_stand_in(route, own)));
        let taken = if is_taken { Some(first.index) } else { own };
        let mut further = Vec::new();
        if !ends_request(first) {
            further.extend(covers.iter().map(|cover| cover.index).chain(own));
            further.sort_unstable();
            further.dedup();
            further.retain(|index| {
                Some(*index) != taken
                    && route_at(*index).is_some_and(|route| {
                        let taken = self.route_at(snapshot, taken);
                        adds_to(route, taken) || self.caps_more(route, taken)
                    })
            });
        }
        // The URLs of a file cannot be checked against a regex whose spelling is unknown, so such a cover stays even for a file.
        let is_approximate =
            |cover: &Cover| cover.spelling.approximates.is_some() && !cover.spelling.had_suffix;
        let may_yield_to_file = !covers.iter().any(is_approximate);
        let spelling = OtherSpelling {
            covering_route: self.routes[first.index],
            method: first.method.clone(),
            path: first.spelling.path.clone(),
            replaces_path: is_taken && rewrites && can_rewrite,
            further_routes: further.into_iter().map(|index| self.routes[index]).collect(),
            file_route: own
                .filter(|own| {
                    may_yield_to_file && route_at(*own).is_some_and(|route| route.files().is_some())
                })
                .map(|own| self.routes[own]),
        };
        Some((taken, spelling))
    }

    /// True if `route` admits fewer requests at once than `other`, or smaller bodies.
    pub(super) fn caps_more(&self, route: &Route, other: Option<&Route>) -> bool {
        let of_other = other.map_or(self.max_body.unwrap_or(u64::MAX), |other| self.max_body_of(other));
        max_in_flight(route) < other.map_or(u64::MAX, max_in_flight) || self.max_body_of(route) < of_other
    }

    /// True if a request can take `route` in place of its `own` without changing its destination, or losing anything that only
    /// the route it takes can enforce.
    fn can_stand_in(&self, route: &Route, own: &Route) -> bool {
        let has_same_target = matches!(
            (&route.action, &own.action),
            (Action::Forward(_), Action::Forward(_))
        ) && route.action.clusters() == own.action.clusters()
            && (!(has_shares(route) || has_shares(own)) || route.action.is_unchanged(&own.action))
            && route.files() == own.files();
        let has_fitting_rewrite = match (&route.rewrite, &own.rewrite) {
            (Some(rewrite), None) => rewrite.changes_path(),
            (rewrite, of_own) => rewrite == of_own,
        };
        // A route that authenticates usually has header edits that belong to the authentication.
        let keeps_authentication = has_allow(route) || !has_allow(own);
        let keeps_limits = own.max_in_flight.is_none()
            && own.fault.is_none()
            && self.max_body_of(route) <= self.max_body_of(own);
        has_same_target && has_fitting_rewrite && keeps_authentication && keeps_limits
    }
}

/// The search for the routes that cover one reading of a request.
struct Search<'a> {
    listener: &'a Listener,
    snapshot: &'a Snapshot,
    view: &'a RequestView<'a>,
    /// Index of the route that the request takes as it is spelled.
    own: Option<usize>,
}

impl<'a> Search<'a> {
    fn route(&self, index: Option<usize>) -> Option<&'a Route> {
        self.listener.route_at(self.snapshot, index)
    }

    /// The route that covers the request by this spelling and method.
    fn cover(&self, spelling: Respelling, method: Method) -> Option<Cover> {
        let respelled = RequestView {
            path: &spelling.path,
            method: &method,
            ..*self.view
        };
        let matching = self.matching(&respelled, &spelling);
        // A route to another service is no exception: it would not stop this service from serving the path.
        let first = *matching.iter().find(|index| self.concerns_own_service(**index))?;
        let (deciding, is_denied) = match self.listener.by_rules(self.snapshot, &respelled, first) {
            Ok(index) => (index, false),
            Err(closing) => (Some(closing), true),
        };
        let deciding = deciding.filter(|index| self.concerns_own_service(*index));
        // Many teams write to the file of a mesh, so none of their routes may open a rule by a mere change of case or slash.
        let is_same_name =
            !spelling.had_suffix && method.as_str().eq_ignore_ascii_case(self.view.method.as_str());
        let is_binding = |index: usize| is_same_name && self.route(Some(index)).is_some_and(is_mesh_rule);
        let decides_access = self
            .route(deciding)
            .is_some_and(|route| has_allow(route) || refuses(route));
        let binding = matching
            .iter()
            .copied()
            .find(|index| !decides_access && is_binding(*index));
        let index = binding.into_iter().chain(deciding).find(|index| {
            self.outranks_own_route(*index)
                && self.asks_more(*index)
                && (is_binding(*index) || !self.is_named_by_own_route(&respelled, *index))
        })?;
        Some(Cover {
            index,
            is_denied,
            method,
            spelling,
        })
    }

    /// Indices of all routes that match the respelled request, in their order.
    fn matching(&self, respelled: &RequestView<'_>, spelling: &Respelling) -> Vec<usize> {
        let table = &self.listener.table;
        let found = std::iter::successors(table.find(respelled), |last| table.find_from(respelled, last + 1));
        let mut all: Vec<usize> = found.collect();
        if let Some(pattern) = &spelling.approximates {
            let path = PathMatch::Regex(pattern.clone());
            all.extend((0..table.len()).filter(|index| {
                (table.settings(*index)).is_some_and(|route| {
                    route.path == path && route.mismatches(respelled) == [Mismatch::Path]
                })
            }));
            all.sort_unstable();
        }
        all
    }

    /// True if the route at `index` says something about the service that the request reaches as it is spelled.
    fn concerns_own_service(&self, index: usize) -> bool {
        let Some(route) = self.route(Some(index)) else {
            return false;
        };
        if is_mesh_rule(route) {
            return true;
        }
        self.listener.reaches_service(self.snapshot, self.own)
            && (refuses(route)
                || match self.route(self.own) {
                    Some(own) => self.share_service(route, own),
                    None => goes_where_called(route),
                })
    }

    fn share_service(&self, route: &Route, own: &Route) -> bool {
        // One service can be behind several clusters, as in a Gateway whose routes need different cluster settings. Where the host
        // or the path is rewritten, the shared endpoint may as well be another proxy.
        let compares_endpoints = route.rewrite.is_none() && own.rewrite.is_none();
        let is_same = |a: &ClusterId, b: &ClusterId| {
            a == b
                || (compares_endpoints
                    && (self.has_first_endpoint_of(*a, *b) || self.has_first_endpoint_of(*b, *a)))
        };
        let of_own = own.action.clusters();
        (goes_where_called(route) && goes_where_called(own))
            || (route.action.clusters().iter()).any(|a| of_own.iter().any(|b| is_same(a, b)))
    }

    fn has_first_endpoint_of(&self, cluster: ClusterId, other: ClusterId) -> bool {
        let (Some(cluster), Some(other)) = (self.snapshot.cluster(cluster), self.snapshot.cluster(other))
        else {
            return false;
        };
        (other.endpoints.first()).is_some_and(|first| {
            cluster
                .endpoints
                .iter()
                .any(|endpoint| endpoint.label == first.label)
        })
    }

    /// True if the route at `index` comes before the request's own route, or is a rule of a mesh that applies below it.
    fn outranks_own_route(&self, index: usize) -> bool {
        self.own.is_none_or(|own| {
            index < own
                || (self.listener.rules_below(own).contains(&index)
                    && !self.listener.is_excepted(self.view, own, index))
        })
    }

    /// True if the route at `index` asks anything of the request that its own route does not.
    fn asks_more(&self, index: usize) -> bool {
        self.route(Some(index)).is_some_and(|route| {
            // As in the rule's own spelling, a caller whom it admits at once keeps the settings of its route.
            let admits_at_once =
                is_mesh_rule(route) && admits_address(route, self.view) && !limits_rate(route);
            let own = self.route(self.own);
            refuses(route) || (!admits_at_once && adds_to(route, own)) || self.listener.caps_more(route, own)
        })
    }

    /// True if the request's own route tells its spelling apart from that of the route at `index` on purpose.
    fn is_named_by_own_route(&self, respelled: &RequestView<'_>, index: usize) -> bool {
        let table = &self.listener.table;
        let (Some(own), Some(other)) = (
            self.own.and_then(|own| table.settings(own)),
            table.settings(index),
        ) else {
            return false;
        };
        let names_head = *self.view.method == Method::HEAD
            && *respelled.method == Method::GET
            && own.methods.contains(&Method::HEAD)
            && !own.methods.contains(&Method::GET);
        names_head
            || own
                .path
                .names_spelling(self.view.path, respelled.path, &other.path)
    }
}

/// The method in upper case; none if it already is.
fn in_upper_case(method: &Method) -> Option<Method> {
    let name = method.as_str();
    let has_lower_case = name.bytes().any(|byte| byte.is_ascii_lowercase());
    has_lower_case.then(|| Method::from_bytes(name.to_ascii_uppercase().as_bytes()).ok())?
}

pub(super) fn restricts(route: &Route) -> bool {
    has_allow(route) || refuses(route) || limits_rate(route)
}

fn max_in_flight(route: &Route) -> u64 {
    route.max_in_flight.map_or(u64::MAX, u64::from)
}

fn limits_rate(route: &Route) -> bool {
    !route.rate_limits.is_empty() || route.shared_limits.is_some()
}

/// True if `route` has a rate limit, or an `allow` that `other` lacks.
pub(super) fn adds_to(route: &Route, other: Option<&Route>) -> bool {
    limits_rate(route) || (has_allow(route) && !other.is_some_and(|other| has_same_allow(route, other)))
}

const fn goes_where_called(route: &Route) -> bool {
    matches!(route.action, Action::Forward(Target::Called))
}

/// True if the route has `allow` and no action. It protects whatever was called, so it concerns every service.
fn is_mesh_rule(route: &Route) -> bool {
    goes_where_called(route) && has_allow(route)
}
