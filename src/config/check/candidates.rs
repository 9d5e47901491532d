//! An index of earlier routes, so that the search for shadowed routes need not compare all pairs.
//!
//! Routes are filed by host, path or its pattern, gRPC service, and the conditions on headers and query. A search
//! uses the condition that leaves the fewest.
//!
//! Invariant: every added route that matches all requests of a later one is among the candidates for it.

use std::collections::BTreeMap;

use super::super::route::{RouteMatch, ValueMatch};
use super::super::table::{Map, Sp};

/// Key of the routes that a condition does not rule out for any later route.
const ANY: &str = "";

/// Positions of these conditions in the index.
const HEADERS: usize = 4;
const QUERY: usize = 5;

/// Numbers of routes by key, for each condition.
#[derive(Default)]
pub(super) struct EarlierRoutes<'a>([BTreeMap<&'a str, Vec<usize>>; 6]);

impl<'a> EarlierRoutes<'a> {
    pub(super) fn add(&mut self, number: usize, route: &'a RouteMatch) {
        let hosts = hosts(route).map(|host| host.strip_prefix('*').unwrap_or(host));
        let paths = paths(route)
            .filter(|_| route.path_regex.is_none())
            .map(|path| path.strip_suffix('/').unwrap_or(path));
        let keys = [
            hosts.collect(),
            paths.collect(),
            service(route),
            pattern(route),
            self.rarest(HEADERS, texts(route.headers.as_ref())),
            self.rarest(QUERY, texts(route.query.as_ref())),
        ];
        for (filed, mut keys) in self.0.iter_mut().zip(keys) {
            if keys.is_empty() {
                keys.push(ANY);
            }
            for key in keys {
                filed.entry(key).or_default().push(number);
            }
        }
    }

    /// The key with the fewest routes. One is enough, because a route that is shadowed has all of them.
    fn rarest(&self, condition: usize, keys: Vec<&'a str>) -> Vec<&'a str> {
        let count = |key: &&str| self.0[condition].get(key).map_or(0, Vec::len);
        keys.into_iter().min_by_key(count).into_iter().collect()
    }

    /// Numbers of the routes that may match all requests of `route`, in no order; none if any route may.
    pub(super) fn candidates(&self, route: &RouteMatch) -> Option<Vec<usize>> {
        // An empty list lies within every other.
        let mut lists = route.path.iter().chain(&route.path_prefix);
        if lists.any(|paths| paths.is_empty()) || route.host.iter().any(|hosts| hosts.is_empty()) {
            return None;
        }
        let host = hosts(route).next().unwrap_or(ANY);
        let path = paths(route).next().unwrap_or(ANY);
        let suffixes = host.match_indices('.').map(|(at, _)| &host[at..]).chain([host]);
        let prefixes = path.match_indices('/').map(|(at, _)| &path[..at]).chain([path]);
        let keys = [
            suffixes.collect(),
            prefixes.collect(),
            service(route),
            pattern(route),
            texts(route.headers.as_ref()),
            texts(route.query.as_ref()),
        ];
        let found = self.0.iter().zip(keys).map(|(filed, keys)| {
            let keys = keys.into_iter().filter(|key| *key != ANY).chain([ANY]);
            keys.filter_map(|key| filed.get(key))
                .map(Vec::as_slice)
                .collect::<Vec<_>>()
        });
        let fewest = found.min_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>());
        fewest.map(|lists| lists.concat())
    }
}

fn hosts(route: &RouteMatch) -> impl Iterator<Item = &str> {
    route
        .host
        .iter()
        .flat_map(|hosts| hosts.iter())
        .map(|host| host.0.as_str())
}

fn paths(route: &RouteMatch) -> impl Iterator<Item = &str> {
    let lists = route.path.iter().chain(&route.path_prefix);
    lists.flat_map(|paths| paths.iter()).map(|path| path.0.as_str())
}

fn service(route: &RouteMatch) -> Vec<&str> {
    route.grpc.iter().map(|grpc| grpc.service.as_str()).collect()
}

/// True for the usual ways to write a pattern that matches every path.
pub(super) fn matches_every_path(pattern: &str) -> bool {
    matches!(pattern, ".*" | "/.*" | "^.*$" | "^/.*$" | "^/.*" | "^.*")
}

fn pattern(route: &RouteMatch) -> Vec<&str> {
    let texts = route.path_regex.iter().map(|pattern| pattern.0.as_str());
    texts.filter(|text| !matches_every_path(text)).collect()
}

/// Texts with which values are compared.
fn texts(conditions: Option<&Sp<Map<ValueMatch>>>) -> Vec<&str> {
    let mut texts = Vec::new();
    for (_, condition) in conditions.iter().flat_map(|map| map.iter()) {
        let plain = [
            &condition.exact,
            &condition.prefix,
            &condition.suffix,
            &condition.contains,
        ];
        texts.extend(plain.into_iter().flatten().map(|text| text.as_str()));
        texts.extend(condition.regex.iter().map(|pattern| pattern.0.as_str()));
    }
    texts
}
