//! W0646: a header that tells a service who the user is, and that a client can send itself through another route.
//!
//! `allow` removes the client's own value only on its own route. The service cannot tell which route a request took, so it
//! trusts the header on all of them.

use std::collections::BTreeMap;

use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::policy::Policy;
use crate::route::{HeaderEdits, Route};
use crate::table::clip;
use crate::{Document, advice, flow};

/// A header that a route sets from a verified identity.
#[derive(Clone, Copy)]
struct IdentityHeader<'a> {
    name: &'a str,
    at: Span,
}

pub(super) fn check(document: &Document, out: &mut Diagnostics) {
    let config = &document.config;
    let routes = || config.routes.iter().zip(&document.effective.policies);
    let trusts_proxies = (config.listeners.iter()).any(|(_, listener)| listener.trusted_proxies.is_some());
    let mut by_cluster: BTreeMap<&str, BTreeMap<String, IdentityHeader<'_>>> = BTreeMap::new();
    for (route, policy) in routes() {
        for header in identity_headers(policy) {
            let key = as_services_read(header.name);
            // A service verifies credentials itself, and only trusted proxies can send `x-forwarded-*`.
            let is_safe = matches!(&*key, "authorization" | "cookie")
                || (key.starts_with("x-forwarded-") && !trusts_proxies);
            if !is_safe {
                for cluster in clusters(route, policy) {
                    by_cluster
                        .entry(cluster)
                        .or_default()
                        .entry(key.clone())
                        .or_insert(header);
                }
            }
        }
    }
    for (index, (route, policy)) in routes().enumerate() {
        let mut forgeable: BTreeMap<&str, (IdentityHeader<'_>, &str)> = BTreeMap::new();
        for cluster in clusters(route, policy) {
            for (key, header) in by_cluster.get(cluster).into_iter().flatten() {
                if !is_replaced(route, policy, cluster, key) {
                    forgeable.entry(key).or_insert((*header, cluster));
                }
            }
        }
        let Some((first, cluster)) = forgeable.values().next() else {
            continue;
        };
        let names: Vec<String> = (forgeable.values())
            .map(|(header, _)| header.name.to_ascii_lowercase())
            .collect();
        let message = format!(
            "clients can forge `{}` through route `{}`",
            names.join("`, `"),
            config.route_name(index)
        );
        let list = Vec::from_iter(names.iter().map(|name| flow::scalar(name))).join(", ");
        let label = format!("this route passes the client's own value on to cluster `{cluster}`");
        let warning = Diagnostic::warning("W0646", message)
            .at(clip(out, route.span), label)
            .also(
                first.at,
                "another route to that cluster sets it after authentication",
            )
            .help(advice!(
                "add " Add("request_headers: {{ remove: [{list}] }}")
                " to this route, or to `defaults.route` so that later routes have it too"
            ));
        out.push(warning);
    }
}

/// The headers that `allow` sets, and those that `request_headers` fills from them or from the verified user.
fn identity_headers(policy: &Policy) -> Vec<IdentityHeader<'_>> {
    let mut all = set_by_allow(policy);
    if policy.allow.0.is_empty() {
        return all;
    }
    let mut fields: Vec<String> = (all.iter())
        .map(|header| format!("{{header:{}}}", header.name.to_ascii_lowercase()))
        .collect();
    fields.push("{user}".to_owned());
    let set = request_edits(policy).and_then(|edits| edits.set.as_ref());
    for (name, value) in set.iter().flat_map(|map| map.iter()) {
        let value = value.to_ascii_lowercase();
        if fields.iter().any(|field| value.contains(field)) {
            all.push(IdentityHeader {
                name: name.as_str(),
                at: name.span,
            });
        }
    }
    all
}

fn set_by_allow(policy: &Policy) -> Vec<IdentityHeader<'_>> {
    let tokens = (policy.allow.0.iter()).filter_map(|entry| entry.jwt.as_ref()?.headers.as_ref());
    let claims = tokens
        .flat_map(|map| map.iter())
        .map(|(name, _)| (name.as_str(), name.span));
    let copied = policy.allow.logins().flat_map(|login| login.copy.iter());
    let all = claims.chain(copied.map(|name| (name.value.as_str(), name.span)));
    all.map(|(name, at)| IdentityHeader { name, at }).collect()
}

/// The clusters that can get the requests of a route.
fn clusters<'a>(route: &'a Route, policy: &'a Policy) -> impl Iterator<Item = &'a str> {
    let fallback = (policy.fallback.value.as_ref()).and_then(|fallback| fallback.cluster.as_ref());
    let forwards = route.cluster_names().next().is_some();
    let all = route.cluster_names().chain(fallback.filter(|_| forwards));
    all.map(|name| name.as_str())
}

fn request_edits(policy: &Policy) -> Option<&HeaderEdits> {
    policy.request_headers.as_ref()?.value.as_deref()
}

/// True if the client's own value of a header does not reach `cluster` through this route.
fn is_replaced(route: &Route, policy: &Policy, cluster: &str, key: &str) -> bool {
    let shares = route.weighted_clusters.iter().flat_map(|map| map.iter());
    let of_share = shares
        .filter(|(name, _)| name.as_str() == cluster)
        .filter_map(|(_, share)| share.request_headers.as_ref()?.value.as_deref());
    let replaces = |edits: &HeaderEdits| {
        let mut removed = edits.remove.iter().flat_map(|names| names.iter());
        let mut set = edits.set.iter().flat_map(|map| map.iter());
        removed.any(|name| fits(&as_services_read(name.value.as_str()), key))
            || set.any(|(name, _)| as_services_read(name) == key)
    };
    (set_by_allow(policy).iter()).any(|header| as_services_read(header.name) == key)
        || request_edits(policy).into_iter().chain(of_share).any(replaces)
}

/// Services may ignore the case and the punctuation of a name, and so does the proxy when it removes a header.
fn as_services_read(name: &str) -> String {
    (name.to_ascii_lowercase()).replace(|c: char| !c.is_ascii_alphanumeric() && c != '*', "-")
}

/// True if a name matches an entry of `remove`, in which `*` stands for any text.
fn fits(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = name.strip_prefix(start).and_then(|name| name.strip_suffix(end));
    between.is_some_and(|between| {
        let mut parts = middle.split('*');
        (parts.try_fold(between, |left, part| Some(left.split_once(part)?.1))).is_some()
    })
}
