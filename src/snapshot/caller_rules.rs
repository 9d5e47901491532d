//! `caller_rules`: sets of rules that a call must all pass before it is routed. They can only refuse, so sets of different
//! authors cannot open each other's, and a caller whom all admit notices nothing.
//!
//! Invariant: a rule that refuses the caller holds for every way in which a server may read the request, and one that admits
//! the caller only for the request as it is spelled.

use std::collections::BTreeMap;

use bellwether_core::spiffe::IdPattern;
use http::Method;

use super::Listener;
use super::passed::{PassedDemand, PassedRule};
use super::unrouted::could_name;
use bellwether_message::{path, readings};
use bellwether_route::{
    ConnectionFacts, MatchSettings, Mismatch, PathMatch, RequestView, Respelling, SpellingIndex,
};

/// The rules of an inbound listener, by the names of their sets.
#[derive(Debug, Default)]
pub struct CallerRules(BTreeMap<String, Vec<Rule>>);

#[derive(Debug)]
struct Rule {
    conditions: MatchSettings,
    /// The conditions in all spellings, with paths as [`folded`].
    loose: MatchSettings,
    /// Finds the other spellings of the path in `loose`.
    spellings: SpellingIndex,
    /// None admits anybody.
    peers: Option<Vec<IdPattern>>,
    for_bytes: PassedRule,
}

impl CallerRules {
    /// Adds a rule at the end of a set.
    pub(crate) fn add(&mut self, set: &str, conditions: MatchSettings, peers: Option<Vec<IdPattern>>) {
        let mut loose = MatchSettings {
            is_guard: true,
            ..conditions.clone()
        };
        if let PathMatch::Exact(paths) | PathMatch::Prefix(paths) = &mut loose.path {
            *paths = paths.iter().map(|path| folded(path)).collect();
        }
        // Servers run the same handler for both.
        if loose.methods.contains(&Method::GET) {
            loose.methods.push(Method::HEAD);
        }
        let for_bytes = PassedRule {
            route: set.into(),
            requests: conditions.of_request().map(|_| 0),
            demand: PassedDemand::Refuse,
        };
        self.0.entry(set.to_owned()).or_default().push(Rule {
            conditions,
            spellings: SpellingIndex::new(&[&loose.path]),
            loose,
            peers,
            for_bytes,
        });
    }
}

/// A path without what many frameworks ignore: escapes, case, and a last slash.
fn folded(path: &str) -> String {
    let mut path = path::fully_decoded(path).to_ascii_lowercase();
    if path.len() > 1 && path.ends_with('/') {
        path.pop();
    }
    path
}

impl Rule {
    fn refuses(&self, connection: &ConnectionFacts) -> bool {
        self.conditions.port_matches(connection)
            && self
                .peers
                .as_ref()
                .is_some_and(|peers| !IdPattern::any_matches(peers, connection.peer.as_deref()))
    }

    fn takes(&self, view: &RequestView<'_>) -> bool {
        if !self.refuses(view.connection) {
            return self.conditions.mismatch(view).is_none() && !self.conditions.has_other_value(view);
        }
        [view.path, &folded(view.path)]
            .into_iter()
            .any(|path| self.loose.mismatch(&RequestView { path, ..*view }).is_none())
    }

    /// The paths by which this rule, if it refuses the caller, covers a request in another spelling.
    fn respellings(&self, view: &RequestView<'_>) -> Vec<Respelling> {
        if !self.refuses(view.connection) {
            return Vec::new();
        }
        let mut all = self.spellings.of(view.path);
        all.extend(self.spellings.of(&folded(view.path)));
        all.retain(|spelling| {
            let path = &spelling.path;
            let mismatches = self.loose.mismatches(&RequestView { path, ..*view });
            mismatches.iter().all(|mismatch| *mismatch == Mismatch::Path)
        });
        all
    }
}

/// Index of the rule that refuses one reading of a request.
fn refusing_reading(set: &[Rule], view: &RequestView<'_>) -> Option<usize> {
    let own = set.iter().position(|rule| rule.takes(view));
    if own.is_some_and(|own| set[own].refuses(view.connection)) {
        return own;
    }
    (0..own.unwrap_or(set.len())).find(|index| {
        let rule = &set[*index];
        rule.respellings(view).iter().any(|spelling| {
            let path = &spelling.path;
            let admits = |earlier: &Rule| {
                !earlier.refuses(view.connection) && earlier.takes(&RequestView { path, ..*view })
            };
            let names_suffix = |own: usize| {
                spelling.had_suffix
                    && (set[own].conditions.path).names_spelling(view.path, path, &rule.loose.path)
            };
            !set[..*index].iter().any(admits) && !own.is_some_and(names_suffix)
        })
    })
}

/// The rules of a set, up to one that opens the whole port by its number. No request gets past that one.
fn reachable<'a>(set: &'a [Rule], connection: &ConnectionFacts) -> &'a [Rule] {
    let opens_port = |rule: &Rule| {
        rule.peers.is_none()
            && rule.for_bytes.requests.is_none()
            && (rule.conditions.connection.as_ref().zip(connection.port))
                .is_some_and(|(wanted, port)| wanted.ports.contains(&port))
    };
    &set[..set.iter().position(opens_port).unwrap_or(set.len())]
}

/// Index of the rule that refuses a request.
fn refusing(set: &[Rule], view: &RequestView<'_>, sent: &str) -> Option<usize> {
    let set = reachable(set, view.connection);
    if !set.iter().any(|rule| rule.refuses(view.connection)) {
        return None;
    }
    // Servers resolve dot segments, doubled slashes and backslashes in too many ways to list.
    let is_plain = path::normalise(sent).is_ok() && path::difference(sent) == path::PathDifference::Escapes;
    if !is_plain {
        return set.iter().position(|rule| {
            rule.refuses(view.connection)
                && (rule.conditions.path == PathMatch::Any || could_name(&rule.conditions.path, sent))
        });
    }
    readings::of(view.path)
        .iter()
        .map(String::as_str)
        .chain([view.path])
        .find_map(|path| refusing_reading(set, &RequestView { path, ..*view }))
}

impl Listener {
    fn caller_rules(&self) -> impl Iterator<Item = (&String, &Vec<Rule>)> {
        self.caller_rules.iter().flat_map(|rules| &rules.0)
    }

    /// True if the listener has `caller_rules`.
    #[inline]
    pub fn has_caller_rules(&self) -> bool {
        self.capture.is_some() && self.caller_rules.is_some()
    }

    /// A rule that refuses this caller some request. Nothing of such a caller may pass unread.
    pub(super) fn restricting_rule(&self, connection: &ConnectionFacts) -> Option<&PassedRule> {
        let mut rules = self
            .caller_rules()
            .flat_map(|(_, set)| reachable(set, connection));
        Some(&rules.find(|rule| rule.refuses(connection))?.for_bytes)
    }

    /// True if the first rule of a set for its port refuses this caller every request.
    pub fn shuts_out(&self, connection: &ConnectionFacts) -> bool {
        let mut first = self
            .caller_rules()
            .filter_map(|(_, set)| set.iter().find(|rule| rule.conditions.port_matches(connection)));
        first.any(|rule| rule.for_bytes.requests.is_none() && rule.refuses(connection))
    }

    /// Name of a set that refuses the request. `view` has the normalised form of the path `sent`.
    pub fn refusing_set(&self, view: &RequestView<'_>, sent: &str) -> Option<&str> {
        self.caller_rules()
            .find_map(|(name, set)| refusing(set, view, sent).map(|_| name.as_str()))
    }

    /// The same in words for the log. A rule for some requests has its number in the set.
    pub(super) fn refusing_rule(&self, view: &RequestView<'_>, sent: &str) -> Option<String> {
        self.caller_rules().find_map(|(name, set)| {
            let index = refusing(set, view, sent)?;
            Some(match set[index].for_bytes.requests {
                Some(_) => format!("rule {} of `{name}`", index + 1),
                None => format!("`{name}`"),
            })
        })
    }
}
