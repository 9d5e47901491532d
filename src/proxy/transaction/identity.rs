//! The keys of a request in the store, and whether a stored transaction is that of its caller.
//!
//! The first key is a hash of the route's name, `caller` and the idempotency key, so other settings and other versions do
//! not change it. Who has sent the request is stored beside it, in named parts.
//!
//! Invariant: if a request is neither certainly a repetition nor certainly another one, it is not executed and gets no result.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_consistency::transaction::caller::{
    changes_with_token, is_credential, is_descriptive, is_renewed_proof, is_token, user_rank,
};
use http::header::{AUTHORIZATION, COOKIE};

use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use bellwether_headers::{Headers, ValueRef};
use bellwether_message::jwt::{BearerToken, lasting_claims_in};
use bellwether_message::list;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_route::{HashKey, KeySource, RequestView, key_parts};
use bellwether_snapshot::transaction::TransactionRoute;
use bellwether_snapshot::{Action, Route};
use bellwether_store::claims::second_key;
use bellwether_store::keys::digest;
use bellwether_store::record::{StoredCaller, TransactionRecord};
use bellwether_store::{TransactionStore, place_of};

/// Relation of a request to a stored transaction with its idempotency key, from the one that decides first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallerMatch {
    /// The same caller on the same route.
    Same,
    /// Perhaps the same.
    Uncertain,
    /// Another verified user, or another route.
    Other,
}

/// The idempotency key of a request, and its caller.
pub(super) struct RequestIdentity<'a> {
    transaction: &'a TransactionRoute,
    headers: &'a Headers,
    /// The idempotency key, which is not stored and salts the hashes.
    salt: Vec<u8>,
    /// First key of a new transaction, followed by those under other names that the route may have had.
    pub(super) keys: Vec<String>,
    /// Name that outlasts the token in `caller`, if `allow` has verified its user.
    pub(super) alias: Option<String>,
    pub(super) caller: StoredCaller,
    /// Names of the parts that name the user, the most stable first.
    users: Vec<String>,
    /// True if the configuration has a `caller`, and the request a value for it.
    has_caller: bool,
}

impl<'a> RequestIdentity<'a> {
    /// Identifies a request.
    pub(super) fn of(
        cx: &RequestCx,
        route: &Route,
        transaction: &'a TransactionRoute,
        store: &TransactionStore,
        source: &KeySource<'_>,
        headers: &'a Headers,
        key: &[u8],
    ) -> Self {
        let has_value = |part: &HashKey| {
            !matches!(part, HashKey::Host | HashKey::Path | HashKey::Route)
                && values(std::slice::from_ref(part), source) != u64::MAX.to_le_bytes()
        };
        let mut this = Self {
            transaction,
            headers,
            salt: key.to_vec(),
            keys: Vec::new(),
            alias: None,
            caller: StoredCaller::default(),
            users: Vec::new(),
            has_caller: transaction.has_caller && transaction.caller.iter().any(has_value),
        };
        this.add_verified(cx, route);
        this.add_credentials(cx, route);
        let first_key = |route: &str| {
            let caller = values(&transaction.caller, &KeySource { route, ..*source });
            digest(&[route.as_bytes(), &caller, key])
        };
        let places = match headers.contains_key(IDEMPOTENCY_KEY) {
            true => store.places_for(transaction.place, transaction.is_named),
            false => Vec::new(),
        };
        let former = places.iter().map(|place| format!("route-{place}"));
        this.keys.push(first_key(&route.name));
        this.keys.extend(
            former
                .filter(|name| **name != *route.name)
                .map(|name| first_key(&name)),
        );
        if let Some(user) = this.users.first()
            && transaction.caller.iter().any(is_renewed)
        {
            let mut lasting = transaction.caller.to_vec();
            lasting.retain(|part| !is_renewed(part));
            let owner = transaction.plan.scope.as_deref().unwrap_or(&route.name);
            let user = this.caller.verified[user].as_bytes();
            this.alias = Some(digest(&[owner.as_bytes(), &values(&lasting, source), key, user]));
        }
        this
    }

    /// Adds the user that `allow` has verified, and what else a login service says about the caller.
    fn add_verified(&mut self, cx: &RequestCx, route: &Route) {
        let Some(edge) = &cx.edge else { return };
        let mut users = Vec::new();
        let rules = route.edge.as_ref().and_then(|rules| rules.allow.as_ref());
        let rule = rules.and_then(|rules| rules.get(edge.admitted_by));
        if let Some(user) = edge.user.as_ref().filter(|user| !user.is_empty()) {
            let jwt = rule.and_then(|rule| rule.jwt.as_ref());
            // No header has such a name.
            let name = format!("user@{}", jwt.map_or("", |jwt| &jwt.issuer));
            let hash = self.hash(vec![user.as_bytes()]);
            self.caller.verified.insert(name.clone(), hash);
            self.users.push(name);
            // `caller` keeps tokens apart, and one subject can have them for several organisations.
            if jwt.is_some()
                && self.transaction.caller.iter().any(is_renewed)
                && let Some(token) = list::credentials(self.headers, "bearer").and_then(BearerToken::parse)
            {
                let hash = self.hash(vec![token.lasting_claims().as_bytes()]);
                self.caller.verified.insert("(claims)".to_owned(), hash);
            }
        }
        let claims = || {
            rule.iter()
                .filter_map(|rule| rule.jwt.as_ref())
                .flat_map(|jwt| &jwt.headers)
        };
        for name in edge.identity.keys() {
            let lines = edge.identity.get_all(name).iter();
            let is_renewed_claim = claims().any(|(header, claim)| header == name && claim.is_renewed());
            if is_renewed_claim || changes_with_token(name.as_str()) {
                let lines = lines.filter(|_| !is_renewed_claim);
                let lasting: Vec<_> = lines.map(|line| lasting_part(name.as_str(), line)).collect();
                let hash = self.hash(lasting.iter().map(Vec::as_slice).collect());
                self.caller.verified.insert(lasting_name(name.as_str()), hash);
                continue;
            }
            let hash = self.hash(lines.map(http::HeaderValue::as_bytes).collect());
            // A claim names no user, because two issuers can give one name to different people.
            let login = rule.and_then(|rule| rule.login.as_ref());
            if !hash.is_empty() && login.is_some_and(|login| login.copy.contains(name)) {
                users.extend(user_rank(name.as_str()).map(|rank| (rank, name.to_string())));
            }
            if !is_descriptive(name.as_str()) {
                self.caller.verified.insert(name.to_string(), hash);
            }
        }
        users.sort_unstable();
        let users = users.into_iter().map(|(_, name)| name);
        self.users
            .extend(users.filter(|name| self.caller.verified.contains_key(name)));
    }

    /// Adds the headers by which a service or `allow` may tell callers apart.
    fn add_credentials(&mut self, cx: &RequestCx, route: &Route) {
        let has_allow = route.edge.as_ref().is_some_and(|edge| edge.allow.is_some());
        let present = if has_allow {
            self.headers.to_map()
        } else {
            http::HeaderMap::new()
        };
        let checked = present.keys().filter(|name| is_credential(name.as_str()));
        let passed = self.transaction.pass.iter();
        let passed = passed.filter(|name| !is_descriptive(name.as_str()));
        for name in checked.chain(passed).chain([&AUTHORIZATION]) {
            // The login service has set it, or it has a password, which a fast hash would not protect.
            let is_verified = cx
                .edge
                .as_ref()
                .is_some_and(|edge| edge.identity.contains_key(name))
                && !changes_with_token(name.as_str())
                || name == AUTHORIZATION && self.caller.verified.contains_key("user@");
            if !is_verified {
                let hash = self.header(name.as_str());
                self.caller.credentials.insert(name.to_string(), hash);
            }
        }
    }

    fn header(&self, name: &str) -> String {
        self.hash(self.headers.get_all(name).map(ValueRef::as_bytes).collect())
    }

    /// Hash of the values of a part; empty if there is none.
    fn hash(&self, values: Vec<&[u8]>) -> String {
        let mut parts: Vec<_> = values.into_iter().filter(|value| !value.is_empty()).collect();
        if parts.is_empty() {
            return String::new();
        }
        parts.push(&self.salt);
        digest(&parts)
    }

    /// Keys that the request gets where the first one is taken, in the order of `keys`.
    pub(super) fn second_keys(&self) -> Vec<String> {
        let scope = self.transaction.plan.scope.as_deref().unwrap_or("");
        let user = self.users.first();
        let kind = [scope.as_bytes(), user.map_or(&[][..], String::as_bytes)];
        let owner = user.map_or("", |name| &self.caller.verified[name]);
        self.keys
            .iter()
            .map(|first| second_key(first, &kind, owner))
            .collect()
    }

    /// Compares the request with a transaction that has one of its keys.
    pub(super) fn compare(
        &self,
        known: &TransactionRecord,
        fingerprint: &str,
        cx: &RequestCx,
        entered: &Entered,
    ) -> CallerMatch {
        let (own, plan) = (&self.transaction.plan, &known.plan);
        let is_same_request = known.fingerprint == fingerprint;
        let by_route = match cx.view.snapshot.route_of(plan) {
            _ if place_of(&plan.route).is_none() => CallerMatch::Same,
            Some(route) if route.plan.route != own.route => {
                // A route that was put in front of that one gets the repetitions of its requests.
                let is_new_here = is_same_request && !plan.twins.contains(&self.transaction.scope);
                match is_new_here && self.matches(route, cx, entered) {
                    true if plan.has_steps_of(own) => CallerMatch::Same,
                    true => CallerMatch::Uncertain,
                    false => CallerMatch::Other,
                }
            }
            Some(_) if is_same_request || plan.route == own.route => CallerMatch::Same,
            Some(route) if plan.scope.as_ref() == Some(&route.scope) => CallerMatch::Same,
            None if is_same_request && !plan.twins.contains(&self.transaction.scope) => {
                CallerMatch::Uncertain
            }
            Some(_) | None => CallerMatch::Other,
        };
        by_route.max(self.compare_caller(known.caller.as_ref()))
    }

    /// True if the request meets the conditions of another route of its listener too.
    fn matches(&self, other: &Arc<TransactionRoute>, cx: &RequestCx, entered: &Entered) -> bool {
        let Some(listener) = cx.view.listener() else {
            return false;
        };
        let snapshot = &cx.view.snapshot;
        let view = RequestView {
            host: entered.host(),
            path: entered.path(),
            query: entered.query(),
            method: &cx.method,
            headers: self.headers,
            client_ip: cx.client_ip,
            is_https: cx.is_secure(),
            connection: &cx.view.facts,
        };
        (0..listener.table.len()).any(|index| {
            let action = listener
                .route_at(snapshot, Some(index))
                .map(|route| &route.action);
            matches!(action, Some(Action::Transaction(route)) if Arc::ptr_eq(route, other))
                && listener.table.mismatch(index, &view).is_none()
        })
    }

    fn compare_caller(&self, known: Option<&StoredCaller>) -> CallerMatch {
        let own = &self.caller.verified;
        let is_same = match known {
            // Earlier versions stored nothing, and gave the response to whoever had the key.
            None => self.has_caller || self.users.is_empty(),
            Some(known) => {
                let agrees = |(name, hash): (&String, &String)| own.get(name).is_none_or(|own| own == hash);
                let is_known =
                    |name: &&String| known.verified.get(*name).is_some_and(|hash| !hash.is_empty());
                match self.users.iter().find(is_known) {
                    Some(user) if own[user] != known.verified[user] => return CallerMatch::Other,
                    // Equal names can be users of two tenants.
                    _ if !known.verified.iter().all(agrees) => false,
                    Some(_) => self.passes_alike(known),
                    None if self.has_caller && !has_user(&known.verified) => self.passes_alike(known),
                    None => self.has_credentials_of(known),
                }
            }
        };
        if is_same {
            CallerMatch::Same
        } else {
            CallerMatch::Uncertain
        }
    }

    /// True if the headers in `pass` have the stored values. A token may have been renewed, but not be missing.
    fn passes_alike(&self, known: &StoredCaller) -> bool {
        self.transaction.pass.iter().all(|name| {
            let name = name.as_str();
            let Some(hash) = known.credentials.get(name) else {
                return true;
            };
            let own = self.header(name);
            let is_renewable = is_renewed_proof(name)
                || self.caller.verified.contains_key(&lasting_name(name))
                || self.has_caller && (changes_with_token(name) || name.contains("sign"));
            if is_renewable {
                return hash.is_empty() || !own.is_empty();
            }
            // With `caller`, the configuration has said which headers tell clients apart.
            *hash == own || self.has_caller && user_rank(name).is_none() && !is_credential(name)
        })
    }

    /// True if the request has the stored credentials. Two requests without any are alike only if nobody was verified.
    fn has_credentials_of(&self, known: &StoredCaller) -> bool {
        let mut credentials = known.credentials.iter();
        credentials.all(|(name, hash)| self.header(name) == *hash)
            && (known.credentials.values().any(|hash| !hash.is_empty())
                || !has_user(&known.verified) && self.users.is_empty())
    }
}

/// The part of a header from a login service that stays when a token is renewed.
fn lasting_part(name: &str, value: &http::HeaderValue) -> Vec<u8> {
    match str::from_utf8(value.as_bytes()).ok().and_then(lasting_claims_in) {
        Some(claims) => claims.into_bytes(),
        None if is_renewed_proof(name) => Vec::new(),
        None => value.as_bytes().to_vec(),
    }
}

/// Name under which that part is stored. It is no header's name, so no version compares it with a whole value.
fn lasting_name(header: &str) -> String {
    format!("({header} lasting)")
}

fn has_user(verified: &BTreeMap<String, String>) -> bool {
    let mut parts = verified.iter();
    parts.any(|(name, hash)| !hash.is_empty() && (name.contains('@') || user_rank(name).is_some()))
}

/// True for a part of `caller` with which a user logs in.
fn is_renewed(part: &HashKey) -> bool {
    match part {
        HashKey::Header(name) => name == AUTHORIZATION || name == COOKIE,
        HashKey::Cookie(name) => is_token(&name.to_ascii_lowercase()),
        _ => false,
    }
}

fn values(parts: &[HashKey], source: &KeySource<'_>) -> Vec<u8> {
    let mut values = Vec::new();
    key_parts(parts, source, |part| values.extend_from_slice(part));
    values
}
