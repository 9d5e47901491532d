//! Restrictions that cannot work, because another route hides them or because their condition misses requests.
//!
//! The proxy refuses a file with such a gap, and one tenant's mistake must not stop the changes of all others. So the controller runs
//! the proxy's own search, and blocks the requests of each gap.

use bellwether_config::check::{self, EVERYTHING, Gap, Meant, Place, Rules};
use serde_json::json;

use crate::policy::access::Callers;
use crate::yaml::{Keys, line};

/// The conditions of the rule that blocks the requests of a gap.
pub(crate) fn blocked(written: &Keys, gap: &Gap) -> Keys {
    let mut keys = written.clone();
    match &gap.meant {
        None => {}
        Some(Meant::Paths(regex)) => {
            keys.retain(|key, _| !key.starts_with("path"));
            keys.shift_insert(0, "path_regex".to_owned(), json!(regex));
        }
        Some(Meant::OnePath(path)) => {
            for (_, paths) in keys.iter_mut().filter(|(key, _)| key.starts_with("path")) {
                *paths = json!(path);
            }
        }
        Some(Meant::Value { key, name, regex }) => {
            if let Some(conditions) = keys.get_mut(*key).and_then(|map| map.as_object_mut()) {
                match regex {
                    Some(regex) => conditions.insert(name.clone(), json!({ "regex": regex })),
                    None => conditions.shift_remove(name),
                };
            }
            keys.retain(|_, value| *value != json!({}));
        }
        Some(Meant::Without(key)) => _ = keys.shift_remove(*key),
    }
    keys
}

/// Tells the owner of a restriction what has been blocked, and why.
pub(crate) fn explain(written: &Keys, gap: &Gap) -> String {
    let (own, blocked) = (line(written), line(&blocked(written, gap)));
    match gap.block_before <= gap.restriction {
        true => format!(
            "a rule with higher precedence takes the requests with `{blocked}` without their restriction, so they are blocked until \
             that rule is narrowed or removed"
        ),
        false => format!(
            "the restriction on `{own}` misses requests that it seems to be meant for, so those with `{blocked}` are blocked until its \
             match is corrected"
        ),
    }
}

/// A rule for the callers of a pod. `P` tells the ports apart.
pub(crate) struct CallerRule<'a, P> {
    pub(crate) port: P,
    pub(crate) conditions: &'a Keys,
    pub(crate) callers: &'a Callers,
}

/// The gaps in a set of rules, of which the first that matches decides.
pub(crate) fn in_caller_rules<P: PartialEq>(rules: &[CallerRule<'_, P>]) -> Vec<Gap> {
    let read = |rule: &CallerRule<'_, P>| check::read_conditions(&line(rule.conditions));
    let Some(read) = rules.iter().map(read).collect::<Option<Vec<_>>>() else {
        return Vec::new();
    };
    check::gaps(&Vec::from_iter(read.iter().chain([&EVERYTHING])), &RuleSet(rules))
}

/// Behind the rules is one more, which admits whoever no rule matches.
struct RuleSet<'a, P>(&'a [CallerRule<'a, P>]);

impl<P: PartialEq> Rules for RuleSet<'_, P> {
    fn restricts(&self, index: usize) -> bool {
        self.0
            .get(index)
            .is_some_and(|rule| *rule.callers != Callers::Anybody)
    }

    fn refuses(&self, _: usize) -> bool {
        false
    }

    fn places(&self, index: usize) -> Vec<Place> {
        let port = self.0.get(index).map(|rule| &rule.port);
        let sharing = (0..self.0.len()).filter(|other| port.is_none_or(|port| *port == self.0[*other].port));
        // The first rule for a port stands for it.
        let ports = sharing.take(if port.is_some() { 1 } else { usize::MAX });
        ports
            .flat_map(|port| check::places_of(port, true, true))
            .collect()
    }

    fn opens(&self, taker: usize, restriction: usize) -> bool {
        (self.0.get(taker)).is_none_or(|taker| taker.callers.exceed(self.0[restriction].callers))
    }
}
