//! The proxy's table agrees with a naive matcher that was written from the specification.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::{Config, TestError, TestRunner};
use serde_json::{Value, json};

use crate::support::{self, Request};

type Pairs = Vec<(&'static str, &'static str)>;

#[derive(Clone, Debug)]
pub(crate) struct World {
    /// Port and host name.
    listeners: Vec<(u16, &'static str)>,
    routes: Vec<Route>,
}

#[derive(Clone, Debug)]
struct Route {
    day: u8,
    /// Index of a listener, which need not exist.
    section: Option<usize>,
    hosts: Vec<&'static str>,
    rules: Vec<Vec<Match>>,
}

#[derive(Clone, Debug)]
struct Match {
    is_exact: bool,
    path: &'static str,
    method: Option<&'static str>,
    headers: Pairs,
    query: Pairs,
}

fn pairs() -> impl Strategy<Value = Pairs> {
    subsequence(vec![("a", "1"), ("b", "1")], 0..=2).prop_shuffle()
}

pub(crate) fn world() -> impl Strategy<Value = World> {
    const HOSTS: [&str; 5] = ["*.com", "*.b.com", "a.b.com", "b.com", "c.com"];
    let rare = || prop_oneof![2 => Just(Vec::new()), 1 => pairs()];
    let path = select(&["/", "/a", "/a/", "/a/b", "/ab"][..]);
    let method = prop::option::weighted(0.2, select(&["GET", "POST"][..]));
    let matched = (prop::bool::weighted(0.2), path, method, rare(), rare()).prop_map(
        |(is_exact, path, method, headers, query)| Match {
            is_exact,
            path,
            method,
            headers,
            query,
        },
    );
    let route = (
        1..3_u8,
        prop::option::weighted(0.3, 0..4_usize),
        subsequence(&HOSTS[..], 0..3),
        vec(vec(matched, 1..3), 1..3),
    )
        .prop_map(|(day, section, hosts, rules)| Route {
            day,
            section,
            hosts,
            rules,
        });
    let places = [80, 81]
        .into_iter()
        .flat_map(|port| HOSTS.into_iter().chain([""]).map(move |host| (port, host)));
    (
        subsequence(places.collect::<Vec<_>>(), 1..8).prop_shuffle(),
        vec(route, 1..7),
    )
        .prop_map(|(listeners, routes)| World { listeners, routes })
}

pub(crate) fn requests() -> impl Strategy<Value = Vec<Request>> {
    let host = select(&["a.b.com", "x.a.b.com", "x.b.com", "b.com", "c.com", "x.org"][..]);
    let path = select(&["/", "/a", "/a/", "/a/b", "/a/b/c", "/ab", "/x"][..]);
    let request = (
        80..82_u16,
        select(&["GET", "POST"][..]),
        host,
        path,
        pairs(),
        pairs(),
    )
        .prop_map(|(port, method, host, path, headers, query)| Request {
            port,
            method,
            host,
            path,
            headers,
            query,
        });
    vec(request, 60)
}

fn takes(pattern: &str, host: &str) -> bool {
    pattern.is_empty() || pattern == host || (pattern.starts_with('*') && host.ends_with(&pattern[1..]))
}

/// Characters of a name without a wildcard, then of any name.
fn specificity(pattern: &str) -> (usize, usize) {
    (
        if pattern.starts_with('*') {
            0
        } else {
            pattern.len()
        },
        pattern.len(),
    )
}

impl Match {
    fn takes(&self, request: &Request) -> bool {
        let segments = |path: &'static str| {
            path.split('/')
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
        };
        let has_path = match self.is_exact {
            true => self.path == request.path,
            false => segments(request.path).starts_with(&segments(self.path)),
        };
        has_path
            && self.method.is_none_or(|method| method == request.method)
            && self.headers.iter().all(|pair| request.headers.contains(pair))
            && self.query.iter().all(|pair| request.query.contains(pair))
    }

    fn json(&self) -> Value {
        let list = |pairs: &Pairs| {
            pairs
                .iter()
                .map(|(name, value)| json!({ "name": name, "value": value }))
                .collect::<Value>()
        };
        json!({
            "path": { "type": if self.is_exact { "Exact" } else { "PathPrefix" }, "value": self.path },
            "method": self.method,
            "headers": list(&self.headers),
            "queryParams": list(&self.query),
        })
    }
}

impl World {
    pub(crate) fn documents(&self) -> Vec<Value> {
        let listeners = self.listeners.iter().enumerate().map(|(index, (port, host))| {
            json!({ "name": format!("l{index}"), "port": port, "protocol": "HTTP", "hostname": host })
        });
        let mut all = support::case("base");
        all.push(json!({
            "kind": "Gateway",
            "metadata": { "name": "edge" },
            "spec": { "gatewayClassName": "ours", "listeners": listeners.collect::<Value>() },
        }));
        for (index, route) in self.routes.iter().enumerate() {
            let rules = route.rules.iter().map(|rule| {
                json!({ "matches": rule.iter().map(Match::json).collect::<Value>(), "backendRefs": [{ "name": "shop", "port": 80 }] })
            });
            all.push(json!({
                "kind": "HTTPRoute",
                "metadata": { "name": format!("r{index}"), "creationTimestamp": format!("2026-01-0{}T00:00:00Z", route.day) },
                "spec": {
                    "parentRefs": [{ "name": "edge", "sectionName": route.section.map(|index| format!("l{index}")) }],
                    "hostnames": route.hosts,
                    "rules": rules.collect::<Value>(),
                },
            }));
        }
        all
    }

    /// Route, rule and match that the specification gives the request to.
    fn expected(&self, request: &Request) -> Option<String> {
        let listeners = self.listeners.iter().enumerate();
        let listeners =
            listeners.filter(|(_, (port, host))| *port == request.port && takes(host, request.host));
        let (listener, (_, own_host)) = listeners.max_by_key(|(_, (_, host))| specificity(host))?;
        let mut candidates = Vec::new();
        for (index, route) in self.routes.iter().enumerate() {
            let hosts = if route.hosts.is_empty() {
                &[""][..]
            } else {
                &route.hosts
            };
            let host = hosts
                .iter()
                .filter(|host| takes(host, request.host))
                .map(|host| specificity(host))
                .max();
            let Some(host) = host.filter(|_| route.section.is_none_or(|section| section == listener)) else {
                continue;
            };
            for (rule, matches) in route.rules.iter().enumerate() {
                for (number, one) in matches.iter().enumerate().filter(|(_, one)| one.takes(request)) {
                    let length = one.path.trim_end_matches('/').len();
                    let merits = (
                        one.is_exact,
                        length,
                        one.method.is_some(),
                        one.headers.len(),
                        one.query.len(),
                    );
                    candidates.push((
                        host.max(specificity(own_host)),
                        merits,
                        Reverse((route.day, index, rule, number)),
                    ));
                }
            }
        }
        let (.., Reverse((_, index, rule, number))) = candidates.into_iter().max()?;
        Some(format!("default/r{index}/{rule}/{number}"))
    }
}

fn compare(
    change: fn(&mut BTreeMap<String, String>),
    config: Config,
) -> Result<(), TestError<(World, Vec<Request>)>> {
    TestRunner::new(config).run(&(world(), requests()), |(world, requests)| {
        let mut files = support::texts(support::edge(&support::translate(&world.documents())));
        change(&mut files);
        let compiled = support::compile(&files).map_err(TestCaseError::fail)?;
        for request in &requests {
            let found = support::route_of(&compiled, request).filter(|name| !name.starts_with("no-route@"));
            let found = found.as_deref().and_then(|name| name.split('@').next());
            let expected = world.expected(request);
            prop_assert_eq!(found, expected.as_deref(), "another route for {:?}", request);
        }
        Ok(())
    })
}

#[test]
fn every_request_takes_the_route_that_the_specification_names() {
    compare(|_| {}, support::runs(128)).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn control_without_sorting_the_matcher_disagrees() {
    let as_written = |files: &mut BTreeMap<String, String>| {
        for (_, text) in files.iter_mut().filter(|(name, _)| name.starts_with("routes-")) {
            let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
            lines[1..].sort_unstable();
            *text = lines.concat();
        }
    };
    let config = Config {
        max_shrink_iters: 0,
        ..support::runs(1000)
    };
    let error = compare(as_written, config)
        .expect_err("the order matters")
        .to_string();
    assert!(error.contains("another route for"), "{error}");
}
