//! Permission of a request that lasts: a tunnel, or a response without a length on a route with `allow`.
//!
//! The request is routed again, and judged by the `allow` that it finds. Nothing is hashed, fetched or asked: a password, a
//! signature and the approval of a login service hold as long as the rule that has checked them is still there. Only
//! keys from a file are tried again, because they are a part of the configuration.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use http::{HeaderValue, Method, header};

use super::schedule::ReviewSchedule;
use crate::request::cx::{RequestCx, RequestPermit};
use crate::request::enter::Entered;
use bellwether_headers::Headers;
use bellwether_message::forwarded::Scheme;
use bellwether_message::jwt::BearerToken;
use bellwether_message::list;
use bellwether_message::users::BasicLogin;
use bellwether_route::RequestView;
use bellwether_snapshot::allow::{AccessRule, TokenKeys};
use bellwether_snapshot::resolve::refuses;
use bellwether_snapshot::{Action, Listener, Route, Snapshot};

/// Time for which a request outlives its token in any case, so that a short response is not cut.
const GRACE: Duration = Duration::from_secs(10);

/// What later checks need to know about the configuration that admitted a request, so that they can do without its snapshot.
#[derive(Debug)]
pub(crate) struct OriginalRouting {
    /// Only compared, to tell whether the listener is still in force.
    listener: Weak<Listener>,
    found: Found,
    /// Names of the clusters of the request's route.
    clusters: Vec<Arc<str>>,
    /// Routes that covered the request without being its route.
    further_routes: Vec<Arc<Route>>,
}

/// The result of routing the kept parts of a request in its original configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    /// Its own route, which matches any client.
    OwnRoute,
    /// Its own route, which matches by address or certificate.
    OwnRouteByClient,
    OtherRoute,
}

impl RequestPermit {
    #[inline(never)]
    pub(crate) fn new(entered: &Entered, headers: &Headers, admitted_by: Option<usize>) -> Box<Self> {
        let mut headers = headers.clone();
        // Routes can match these, and they have been removed.
        if let Some(protocol) = &entered.upgrade {
            headers.append(header::UPGRADE, protocol);
            headers.append(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        }
        Box::new(Self {
            host: entered.host().to_owned(),
            path: entered.path().to_owned(),
            headers,
            admitted_by,
            further_admissions: Vec::new(),
            routing: OnceCell::new(),
            schedule: ReviewSchedule::default(),
            spared_until: bellwether_core::Moment::ZERO,
        })
    }

    /// True if the request has to end. Otherwise the task is woken when that may have changed.
    #[inline(never)]
    pub(crate) fn is_withdrawn(&mut self, cx: &RequestCx, task: &mut Context<'_>) -> bool {
        while self.schedule.is_due(&cx.worker, task) {
            self.schedule.restart(&cx.worker);
            let age = cx.worker.tools.wheel.now().since(cx.started);
            let now = cx.worker.since_epoch(cx.started.plus(age));
            let judged_at = if age < GRACE { now.saturating_sub(age) } else { now };
            if !self.holds(cx, judged_at) || !self.passes_further_routes(cx, judged_at) {
                let left = self.spared_until.since(cx.started.plus(age));
                if left.is_zero() {
                    return true;
                }
                self.schedule.again_after(left, &cx.worker);
                continue;
            }
            let expiry = self
                .token()
                .filter(|_| self.admitted_by.is_some() || !self.further_admissions.is_empty())
                .and_then(|token| token.expiry());
            if let Some(expiry) = expiry.filter(|expiry| *expiry > now || age < GRACE) {
                let left = expiry.saturating_sub(now).max(GRACE.saturating_sub(age));
                self.schedule.again_after(left, &cx.worker);
            }
        }
        false
    }

    /// Lets a response that has just begun end by itself, as that of a unary call does: the call has been executed.
    pub(crate) fn spare_short_response(&mut self, now: bellwether_core::Moment) {
        self.spared_until = now.plus(Duration::from_millis(250));
    }

    /// Takes what it needs from the request's snapshot, which is about to be released.
    pub(crate) fn remember_routing(&self, cx: &RequestCx) {
        if let Some(listener) = cx.view.listener() {
            self.original(cx, listener);
        }
    }

    fn original(&self, cx: &RequestCx, listener: &Arc<Listener>) -> &OriginalRouting {
        self.routing.get_or_init(|| {
            let snapshot = &cx.view.snapshot;
            let reads_client = |index| {
                let conditions = listener.table.settings(index);
                conditions.is_some_and(|own| !own.client_ip.is_empty() || own.reads_peer())
            };
            // The address may have left a file since the request was routed, so that its route is no longer found.
            let has_left_its_list = || {
                let own = listener.routes.iter().position(|route| Some(*route) == cx.route);
                own.is_some_and(|index| !listener.table.client_ip_matches(index, cx.client_ip))
            };
            Box::new(OriginalRouting {
                listener: Arc::downgrade(listener),
                found: match self.find(cx, listener, snapshot, cx.client_ip) {
                    found if found.map(|(_, route)| route) != cx.route && has_left_its_list() => {
                        Found::OwnRouteByClient
                    }
                    None => Found::Nothing,
                    Some((_, route)) if Some(route) != cx.route => Found::OtherRoute,
                    Some((index, _)) if reads_client(index) => Found::OwnRouteByClient,
                    Some(_) => Found::OwnRoute,
                },
                clusters: cx
                    .route()
                    .map(|own| cluster_names(own, snapshot))
                    .unwrap_or_default(),
                further_routes: self.further_routes(cx, listener, snapshot),
            })
        })
    }

    /// Routes the request, and returns the index of the route in the listener's table and in the snapshot.
    fn find(
        &self,
        cx: &RequestCx,
        listener: &Listener,
        snapshot: &Snapshot,
        client: IpAddr,
    ) -> Option<(usize, u32)> {
        let resolved = listener.resolve(snapshot, &self.view(cx, client), cx.uri.path());
        let index = resolved.ok()?.index?;
        Some((index, *listener.routes.get(index)?))
    }

    fn further_routes(&self, cx: &RequestCx, listener: &Listener, snapshot: &Snapshot) -> Vec<Arc<Route>> {
        let view = self.view(cx, cx.client_ip);
        let Ok((_, Some(spelling))) = listener.resolve_with_spelling(snapshot, &view, cx.uri.path()) else {
            return Vec::new();
        };
        let indices = spelling.further_routes().iter();
        indices
            .filter_map(|index| snapshot.routes.get(*index as usize).cloned())
            .collect()
    }

    fn token(&self) -> Option<BearerToken<'_>> {
        BearerToken::parse(list::credentials(&self.headers, "bearer")?)
    }

    fn holds(&self, cx: &RequestCx, since_epoch: Duration) -> bool {
        let Some(own) = cx.route() else {
            return true;
        };
        let passed = self.admitted_by.and_then(|index| rule_at(own, index));
        let admits = |route: &Route, client| {
            rules_of(route).is_none_or(|rules| {
                rules.iter().any(|rule| {
                    rule.admits_connection(client, cx.view.facts.peer.as_deref())
                        && self.meets(rule, passed, since_epoch)
                })
            })
        };
        let Some(before) = cx.view.listener() else {
            return true;
        };
        let world = cx.worker.reader.current();
        let admitting = self
            .routing
            .get()
            .map_or(Arc::as_ptr(before), |original| original.listener.as_ptr());
        let Some(listener) = &world
            .successor(before)
            .map(|listener| listener.for_destination(cx.peer.local.ip()))
            .filter(|listener| Arc::as_ptr(listener) != admitting || listener.follows_addresses)
        else {
            return admits(own, cx.client_ip);
        };
        let client = match listener.trusts(Some(cx.view.client)) {
            true => listener.trusted.client_ip(cx.view.client, &self.headers),
            false => cx.view.client,
        };
        if listener
            .refusing_set(&self.view(cx, client), cx.uri.path())
            .is_some()
        {
            return false;
        }
        let found = self.find(cx, listener, &world, client);
        let is_blocklisted = found.is_some_and(|(index, route)| {
            let by_address = (listener.table.settings(index)).is_some_and(|own| !own.client_ip.is_empty());
            by_address
                && world
                    .routes
                    .get(route as usize)
                    .is_some_and(|route| refuses(route))
        });
        if is_blocklisted {
            return false;
        }
        let original = self.original(cx, before);
        let by_request = || found.and_then(|(_, route)| world.routes.get(route as usize));
        let route = match original.found {
            Found::OwnRoute | Found::OwnRouteByClient => by_request(),
            Found::Nothing if passed.is_none() && before.capture.is_some() => by_request(),
            // The route was found by something that is not kept, such as a header of one hop.
            // An automatic name may belong to another route by now.
            Found::Nothing | Found::OtherRoute
                if *own.name == format!("route-{}", cx.route.map_or(0, |index| index + 1))
                    && passed.is_some() =>
            {
                None
            }
            Found::Nothing | Found::OtherRoute => world.routes.iter().find(|route| route.name == own.name),
        };
        // A reload that merely removes an open route withdraws nothing.
        let was_open = passed.is_none() && original.found != Found::OwnRouteByClient;
        // An open route to another service, such as a catch-all, says nothing about this one.
        let takes_over = |route: &Route| {
            let serves = cluster_names(route, &world);
            // The destination of a captured connection is no cluster of the snapshot.
            let keeps_destination = serves.is_empty() && listener.capture.is_some();
            matches!(route.action, Action::Forward(_))
                && (rules_of(route).is_some()
                    || keeps_destination
                    || serves.iter().any(|name| original.clusters.contains(name)))
        };
        let shuts_out = |route: &Route| refuses(route) && listener.table.reads_peer();
        route.is_none_or(|route| admits(route, client) && !shuts_out(route))
            && (was_open || route.is_some_and(|route| takes_over(route)))
    }

    /// True if the request still passes the `allow` of each route that covers it without being its route.
    fn passes_further_routes(&self, cx: &RequestCx, since_epoch: Duration) -> bool {
        let Some(before) = cx.view.listener() else {
            return true;
        };
        let world = cx.worker.reader.current();
        let successor =
            (world.successor(before)).map(|listener| listener.for_destination(cx.peer.local.ip()));
        let further_routes = match &successor {
            Some(listener) => &self.further_routes(cx, listener, &world),
            None => &self.original(cx, before).further_routes,
        };
        if further_routes.is_empty() {
            return true;
        }
        let admissions =
            (cx.route.zip(self.admitted_by).into_iter()).chain(self.further_admissions.iter().copied());
        let passed = admissions.map(|(route, entry)| rule_at(cx.view.route(route)?, entry));
        let passed: Vec<Option<&AccessRule>> = passed.chain([None]).collect();
        let admits = |rule: &AccessRule| {
            rule.admits_connection(cx.client_ip, cx.view.facts.peer.as_deref())
                && passed.iter().any(|passed| self.meets(rule, *passed, since_epoch))
        };
        further_routes
            .iter()
            .all(|route| rules_of(route).is_none_or(|rules| rules.iter().any(admits)))
    }

    fn view<'a>(&'a self, cx: &'a RequestCx, client_ip: IpAddr) -> RequestView<'a> {
        RequestView {
            host: &self.host,
            path: &self.path,
            query: cx.uri.query(),
            // RFC 8441 §5: the bootstrapped request is a GET.
            method: if cx.method == Method::CONNECT {
                &Method::GET
            } else {
                &cx.method
            },
            headers: &self.headers,
            client_ip,
            connection: &cx.view.facts,
            is_https: cx.view.hop.verified_scheme(&self.headers, client_ip) == Scheme::Https,
        }
    }

    /// True if the credentials of the request meet a rule, given what the rule that it has `passed` has verified.
    fn meets(&self, rule: &AccessRule, passed: Option<&AccessRule>, since_epoch: Duration) -> bool {
        let has_password = rule.users.as_ref().is_none_or(|users| {
            let both = passed
                .and_then(|passed| passed.users.as_ref())
                .zip(BasicLogin::of(&self.headers));
            // A file forgets a verified password when its user's line changes.
            both.is_some_and(|(before, login)| {
                before.file.remembered(&login) == Some(true)
                    && users.file.agrees_on(&login.name, &before.file)
            })
        });
        let has_token = rule.jwt.as_ref().is_none_or(|jwt| {
            let both = passed.and_then(|passed| passed.jwt.as_ref()).zip(self.token());
            both.is_some_and(|(before, token)| {
                let is_signed = match (&jwt.keys, &before.keys) {
                    (TokenKeys::Fetched(now), TokenKeys::Fetched(then)) => now.server.url == then.server.url,
                    (TokenKeys::Fetched(_), TokenKeys::File(_)) => false,
                    (TokenKeys::File(now), TokenKeys::File(then))
                        if Arc::ptr_eq(now, then) && !now.was_replaced() =>
                    {
                        true
                    }
                    (TokenKeys::File(keys), _) => keys.verify(&token) == Some(true),
                };
                is_signed && jwt.check(&token, since_epoch).is_ok() && jwt.permits(&token).is_ok()
            })
        });
        let is_approved =
            rule.login.is_none() || passed.is_some_and(|passed| sends_same_auth_request(rule, passed));
        has_password && has_token && is_approved
    }
}

fn rule_at(route: &Route, index: usize) -> Option<&AccessRule> {
    rules_of(route)?.get(index)
}

/// An authentication service may decide by any part of its request, so an approval carries over only to an identical request.
fn sends_same_auth_request(rule: &AccessRule, other: &AccessRule) -> bool {
    let (Some(ours), Some(theirs)) = (&rule.login, &other.login) else {
        return false;
    };
    ours.cluster == theirs.cluster
        && ours.target == theirs.target
        && ours.host == theirs.host
        && ours.question == theirs.question
}

fn cluster_names(route: &Route, snapshot: &Snapshot) -> Vec<Arc<str>> {
    let ids = route.action.clusters().iter();
    ids.filter_map(|id| Some(Arc::clone(&snapshot.cluster(*id)?.name)))
        .collect()
}

fn rules_of(route: &Route) -> Option<&[AccessRule]> {
    route.edge.as_ref()?.allow.as_deref()
}
