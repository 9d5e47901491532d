//! One copy of what is equal: most routes and clusters have the default settings, or one of a few policies.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bellwether_core::breaker::BreakerSettings;

use crate::{Retry, Snapshot};
use bellwether_cluster::ClusterSettings;
use bellwether_message::operation::Rules;
use bellwether_route::{PathMatch, Pattern, PatternError, ValueMatch};

/// Number of different values that are searched. The limit keeps compilation linear if all values differ.
const MOST_VALUES: usize = 32;

/// Settings that the routes and clusters of one compilation share.
#[derive(Default)]
pub(super) struct SharedSettings {
    pub(super) clusters: Interner<ClusterSettings>,
    pub(super) breakers: Interner<BreakerSettings>,
    pub(super) labels: Interner<BTreeMap<String, String>>,
    pub(super) retries: Interner<Retry>,
    pub(super) operations: Interner<Rules>,
    patterns: HashMap<Box<str>, Pattern>,
}

impl SharedSettings {
    /// Starts with the patterns of the running snapshot, because compiling one takes longer than all the rest of a route.
    pub(super) fn after(running: &Snapshot) -> Self {
        let mut patterns = HashMap::new();
        for table in running.listeners.iter().map(|listener| &listener.table) {
            for matches in (0..).map_while(|index| table.settings(index)) {
                if let PathMatch::Regex(pattern) = &matches.path {
                    patterns.insert(pattern.as_str().into(), pattern.clone());
                }
                let headers = matches.headers.iter().map(|(_, value)| value);
                for value in headers.chain(matches.query.iter().map(|(_, value)| value)) {
                    if let ValueMatch::Regex(pattern) = value {
                        patterns.insert(pattern.as_str().into(), pattern.clone());
                    }
                }
            }
        }
        Self {
            patterns,
            ..Self::default()
        }
    }

    /// The pattern with this text, which is compiled only once.
    pub(super) fn pattern(&mut self, text: &str) -> Result<Pattern, PatternError> {
        if let Some(known) = self.patterns.get(text) {
            return Ok(known.clone());
        }
        let pattern = Pattern::new(text)?;
        self.patterns.insert(text.into(), pattern.clone());
        Ok(pattern)
    }
}

/// The latest different values of a type.
pub(super) struct Interner<T>(RefCell<VecDeque<Arc<T>>>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: PartialEq> Interner<T> {
    /// An earlier value that is equal, otherwise this one.
    pub(super) fn share(&self, value: T) -> Arc<T> {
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
