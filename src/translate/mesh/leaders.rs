//! What a policy keeps about the leaders of its Services. None of it changes a translation.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::kind::{Kind, Name};
use crate::objects::{Object, Spec};

/// Annotation of a policy with the last orders of `bellwether-gateway leader`, as JSON by the name of the Service.
pub const ORDERS: &str = "bellwether/leader-orders";

/// The parts of a BellwetherPolicy that are about leaders.
#[derive(Debug)]
pub struct LeaderPolicy {
    /// Those to which it gives a leader.
    pub services: BTreeSet<Name>,
    /// The annotation [`ORDERS`].
    pub orders: Value,
    /// As it is stored.
    pub status: Value,
}

impl LeaderPolicy {
    /// None if it neither has `cluster.leader` nor shows a leader in its status.
    #[must_use]
    pub fn of(policy: &Object) -> Option<Self> {
        let Spec::Policy(spec) = &policy.spec else {
            return None;
        };
        let has_leader = spec
            .cluster
            .as_ref()
            .is_some_and(|keys| keys.contains_key("leader"));
        let targets = spec
            .target_refs
            .iter()
            .filter(|to| has_leader && to.is(Kind::Service));
        let orders = policy.annotations.get(ORDERS);
        (has_leader || policy.status_mentions("\"leaders\":[{")).then(|| Self {
            services: targets
                .map(|to| Name::new(policy.namespace(), &to.name))
                .collect(),
            orders: orders
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
            status: policy.status(),
        })
    }
}
