//! Who may call the pods of a mesh: `allow` and `rules` of a policy.

use bellwether_core::spiffe;
use serde_json::{Value, json};

use super::{allow, permitted};
use crate::backend::Scope;
use crate::gaps::{self, CallerRule};
use crate::objects::Object;
use crate::route::share::{Action, Match, Rank};
use crate::yaml::{Keys, keys};

/// The keys of `route` that the called pods enforce.
pub(super) const KEYS: [&str; 2] = ["allow", "rules"];
pub(super) const ONLY_PEERS: &str = "in a mesh `allow` must have `peers`, and no other condition";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    Anybody,
    /// Patterns of SPIFFE IDs.
    Only(Vec<Value>),
}

impl Callers {
    pub(crate) fn nobody() -> Self {
        Self::Only(vec![bellwether_config::mesh::NOBODY.into()])
    }

    /// True if these include a caller that `other` does not.
    pub(crate) fn exceed(&self, other: &Self) -> bool {
        let (Self::Only(own), Self::Only(others)) = (self, other) else {
            return *other != Self::Anybody;
        };
        let is_within = |wide: &Value, narrow: &Value| {
            (wide.as_str().zip(narrow.as_str()))
                .is_some_and(|(wide, narrow)| spiffe::matches(wide, narrow, b'/'))
        };
        *self != Self::nobody()
            && !own
                .iter()
                .all(|peer| others.iter().any(|wide| is_within(wide, peer)))
    }

    /// None if `allow` asks for anything but peers.
    pub(super) fn read(allow: &Value) -> Option<Self> {
        // kubectl reads a bare `off` as false.
        match allow == "off" || *allow == false {
            true => Some(Self::Anybody),
            false => allow::peers(allow).map(Self::Only),
        }
    }
}

/// What the policies for one target say.
#[derive(Default)]
pub(crate) struct Access<'a> {
    /// None if no policy has the key.
    pub(crate) allow: Option<Callers>,
    /// The policy that `allow` is from, or the invalid ones that admit nobody.
    pub(crate) deciders: Vec<&'a Object>,
    pub(crate) lists: Vec<RuleList<'a>>,
}

impl<'a> Access<'a> {
    /// The policies that keep some caller out by `allow`.
    pub(crate) fn restricting(&self) -> Vec<&'a Object> {
        match self.allow {
            Some(Callers::Only(_)) => self.deciders.clone(),
            Some(Callers::Anybody) | None => Vec::new(),
        }
    }

    /// True if these rules are exceptions from `allow`. Those of another policy hold beside it.
    pub(crate) fn is_decided_by(&self, policy: &Object) -> bool {
        self.deciders.iter().any(|decider| decider.key == policy.key)
    }
}

/// The `rules` of one policy. The first that matches decides.
pub(crate) struct RuleList<'a> {
    pub(crate) policy: &'a Object,
    pub(crate) rules: Vec<(Match, Callers)>,
}

/// For each gap in some rules, the index of the restricting one, and the words for its owner.
pub(crate) fn blocked_requests(rules: &[(&Keys, &Callers)]) -> Vec<(usize, String)> {
    let all = rules.iter().map(|(conditions, callers)| CallerRule {
        port: (),
        conditions,
        callers,
    });
    let found = gaps::in_caller_rules(&Vec::from_iter(all)).into_iter();
    found
        .map(|gap| (gap.restriction, gaps::explain(rules[gap.restriction].0, &gap)))
        .collect()
}

/// Checks a value of `rules` whose keys are permitted.
pub(super) fn rules(written: &Value, scope: &mut Scope<'_, '_>) -> Result<Vec<(Match, Callers)>, String> {
    let written = written.as_array().filter(|rules| !rules.is_empty());
    let written =
        written.ok_or("`route.rules` must be a list of at least one rule, with `match` and `allow`")?;
    let takes_all =
        |rule: &Value| [Value::Null, json!({}), json!({ "path_prefix": "/" })].contains(&rule["match"]);
    if let Some(index) = written
        .iter()
        .position(takes_all)
        .filter(|index| index + 1 < written.len())
    {
        return Err(format!(
            "`route.rules[{index}]` matches every request, so no later rule is reached; put it last"
        ));
    }
    let numbered = written.iter().enumerate();
    let rules: Vec<_> = numbered
        .map(|(index, one)| rule(one, scope).map_err(|problem| format!("`route.rules[{index}]`: {problem}")))
        .collect::<Result<_, _>>()?;
    let checker = &mut scope.lookup.memory.checker;
    checker.order(&Vec::from_iter(rules.iter().map(|(matched, _)| &matched.keys)));
    Ok(rules)
}

fn rule(written: &Value, scope: &mut Scope<'_, '_>) -> Result<(Match, Callers), String> {
    let allow = written.get("allow");
    let allow = allow.ok_or("it needs `allow: { peers: [...] }`, or `allow: off` for all callers")?;
    let callers = Callers::read(allow).ok_or(ONLY_PEERS)?;
    if let Callers::Only(peers) = &callers {
        let policy = keys(json!({ "allow": { "peers": peers } }));
        let checker = &mut scope.lookup.memory.checker;
        checker.route(&Action::failure().keys, &policy, &[])?;
    }
    let conditions = match written.get("match") {
        None => &Keys::new(),
        Some(Value::Object(conditions)) => conditions,
        Some(_) => return Err("`match` must be a block, such as `{ path_prefix: /refund }`".to_owned()),
    };
    if let Some(path) = path_with_star(conditions) {
        let start = path.split('*').next().unwrap_or_default();
        return Err(format!(
            "`{path}` is no pattern; write `path_prefix: {start}`, or a `path_regex`"
        ));
    }
    Ok((matched(conditions, scope)?, callers))
}

/// Checks the `match` of a rule.
pub(crate) fn matched(conditions: &Keys, scope: &mut Scope<'_, '_>) -> Result<Match, String> {
    permitted::copy(
        &keys(json!({ "rules": { "match": conditions } })),
        permitted::ROUTE,
    )?;
    scope.lookup.memory.checker.conditions(conditions)?;
    Ok(Match {
        keys: conditions.clone(),
        rank: Rank::default(),
    })
}

/// A path that other meshes read as a pattern, and the proxy as it is written.
fn path_with_star(conditions: &Keys) -> Option<&str> {
    let paths = ["path", "path_prefix"].into_iter();
    let paths = paths.filter_map(|key| conditions.get(key)).flat_map(allow::list);
    paths.filter_map(Value::as_str).find(|path| path.contains('*'))
}
