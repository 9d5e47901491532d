//! One copy of what is equal: most routes and clusters have the default settings, or one of a few policies.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::Hash;
use std::path::PathBuf;
use std::sync::Arc;

use bellwether_core::breaker::BreakerSettings;
use bytes::Bytes;
use http::HeaderValue;

use super::CompileContext;
use crate::allow::AccessRule;
use crate::unchanged::Unchanged as _;
use crate::{Retry, Snapshot};
use bellwether_cluster::ClusterSettings;
use bellwether_config::Span;
use bellwether_config::policy::OperationKind;
use bellwether_message::direct_response::DirectResponse;
use bellwether_message::operation::Rules;
use bellwether_route::{PathMatch, Pattern, PatternError, PatternInput, ValueMatch};

/// Number of different values that are searched. The limit keeps compilation linear if all values differ.
const MOST_VALUES: usize = 32;
/// Greatest size of the compiled patterns of all routes and clusters, in bytes.
pub(crate) const MAX_PATTERN_BYTES: usize = 512 << 20;

/// Settings that the routes and clusters of one compilation share.
#[derive(Default)]
pub(crate) struct SharedSettings {
    pub(crate) clusters: Interner<ClusterSettings>,
    pub(crate) breakers: Interner<BreakerSettings>,
    pub(crate) labels: Interner<BTreeMap<String, String>>,
    pub(crate) retries: Interner<Retry>,
    pub(crate) fallbacks: Interner<DirectResponse>,
    pub(crate) operations: Interner<Rules>,
    // What routes may inherit and may be long, by its position and whatever else the result depends on; see `once`.
    pub(crate) access_rules: HashMap<Span, Arc<[AccessRule]>>,
    /// With `credentials`.
    pub(crate) origins: HashMap<(Span, bool), Arc<[String]>>,
    /// With the key of the list.
    pub(crate) names: HashMap<(Span, &'static str), Arc<[String]>>,
    pub(crate) exposed: HashMap<Span, Option<HeaderValue>>,
    /// With the `Content-Type` that the route sets.
    pub(crate) pages: HashMap<(Span, Option<String>), Option<Arc<DirectResponse>>>,
    pub(crate) operation_rules: HashMap<OperationKey, Arc<Rules>>,
    /// Contents of `body_file`.
    pub(crate) bodies: HashMap<PathBuf, Bytes>,
    /// Contents of `descriptor_set`.
    pub(crate) descriptor_sets: HashMap<PathBuf, Bytes>,
    /// Entries of `allow` that several routes of the running snapshot share.
    running_rules: Vec<Arc<[AccessRule]>>,
    running_patterns: Patterns,
    patterns: Patterns,
    pub(crate) pattern_bytes: usize,
}

/// All that the rules of an `operation` are made from.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct OperationKey {
    /// Positions of the rules for gRPC and for content.
    pub(crate) rules: [Option<Span>; 5],
    pub(crate) kind: OperationKind,
    pub(crate) client_may_weaken: bool,
    pub(crate) has_system_rule: bool,
}

/// Compiles a value once for all routes that inherit it, and reports its problems once. The result must be cheap to clone.
pub(crate) fn once<K: Eq + Hash, V: Clone>(
    cx: &mut CompileContext<'_>,
    known: fn(&mut SharedSettings) -> &mut HashMap<K, V>,
    key: K,
    compile: impl FnOnce(&mut CompileContext<'_>) -> V,
) -> V {
    if let Some(value) = known(&mut cx.shared).get(&key) {
        return value.clone();
    }
    let value = compile(cx);
    known(&mut cx.shared).insert(key, value.clone());
    value
}

type Patterns = HashMap<(PatternInput, Box<str>), Pattern>;

impl SharedSettings {
    /// Starts with the patterns of the running snapshot, because compiling one takes longer than all the rest of a route.
    pub(crate) fn after(running: &Snapshot) -> Self {
        let mut patterns = HashMap::new();
        for table in running.listeners.iter().map(|listener| &listener.table) {
            for matches in (0..).map_while(|index| table.settings(index)) {
                if let PathMatch::Regex(pattern) = &matches.path {
                    patterns.insert((PatternInput::Path, pattern.as_str().into()), pattern.clone());
                }
                let headers = matches.headers.iter().map(|(_, value)| value);
                for value in headers.chain(matches.query.iter().map(|(_, value)| value)) {
                    if let ValueMatch::Regex(pattern) = value {
                        patterns.insert((PatternInput::Text, pattern.as_str().into()), pattern.clone());
                    }
                }
            }
        }
        let mut running_rules: Vec<Arc<[AccessRule]>> = Vec::new();
        for rules in running
            .routes
            .iter()
            .filter_map(|route| route.edge.as_ref()?.allow.as_ref())
        {
            let is_new = || running_rules.iter().all(|known| !Arc::ptr_eq(known, rules));
            if Arc::strong_count(rules) > 1 && running_rules.len() < MOST_VALUES && is_new() {
                running_rules.push(Arc::clone(rules));
            }
        }
        Self {
            running_patterns: patterns,
            running_rules,
            ..Self::default()
        }
    }

    /// Equal rules of the running snapshot, otherwise these. Routes can then be compared without reading the rules.
    pub(crate) fn running_or(&self, rules: Arc<[AccessRule]>) -> Arc<[AccessRule]> {
        let equal = self
            .running_rules
            .iter()
            .find(|running| rules.is_unchanged(running));
        equal.cloned().unwrap_or(rules)
    }

    /// The pattern with this text, which is compiled only once.
    pub(crate) fn pattern(&mut self, text: &str, input: PatternInput) -> Result<Pattern, PatternError> {
        let key = (input, Box::from(text));
        if let Some(known) = self.patterns.get(&key) {
            return Ok(known.clone());
        }
        self.count_pattern(0)?;
        let running = self.running_patterns.remove(&key);
        let pattern = running.map_or_else(|| Pattern::for_input(text, input), Ok)?;
        self.count_pattern(pattern.memory_usage())?;
        self.patterns.insert(key, pattern.clone());
        Ok(pattern)
    }

    /// Adds the bytes of a compiled pattern to those of all, which must not exceed their limit.
    pub(crate) fn count_pattern(&mut self, bytes: usize) -> Result<(), PatternError> {
        self.pattern_bytes += bytes;
        match self.pattern_bytes > MAX_PATTERN_BYTES {
            true => Err(PatternError::too_large(
                "all regexes together need",
                MAX_PATTERN_BYTES,
            )),
            false => Ok(()),
        }
    }
}

/// The latest different values of a type.
pub(crate) struct Interner<T>(RefCell<VecDeque<Arc<T>>>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: PartialEq> Interner<T> {
    /// An earlier value that is equal, otherwise this one.
    pub(crate) fn share(&self, value: T) -> Arc<T> {
        let mut known = self.0.borrow_mut();
        if let Some(equal) = known.iter().find(|known| ***known == value) {
            return Arc::clone(equal);
        }
        let value = Arc::new(value);
        known.truncate(MOST_VALUES - 1);
        known.push_front(Arc::clone(&value));
        value
    }
}
