//! Sessions: guarantees of routes to clients about their own writes and reads, and the confirmation of writes.
//!
//! A guarantee of one route affects all routes to the same cluster: writes through another route must also return a token.

use std::collections::HashMap;
use std::sync::Arc;

use super::{CompileContext, cluster, leader};
use crate::{ClusterId, Copies, WriteAck};
use bellwether_cluster::group::question::FactLocation;
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_config::advice;
use bellwether_config::policy::{
    self as written, AckCopies, ConsistencyPolicy, OnAckTimeout, OnLost, Policy, TokenStore,
};
use bellwether_config::units::WordOr;
use bellwether_message::session::{Carrier, Keyring};

/// Guarantees by the index of the route, and by cluster.
#[derive(Debug, Default)]
pub(crate) struct SessionPlans {
    routes: HashMap<usize, Arc<SessionTerms>>,
    clusters: HashMap<ClusterId, Arc<SessionTerms>>,
}

impl SessionPlans {
    /// Guarantees that apply to a route to this cluster.
    pub(crate) fn of(&self, index: usize, cluster: Option<ClusterId>) -> Option<Arc<SessionTerms>> {
        let own = self.routes.get(&index);
        own.or_else(|| self.clusters.get(&cluster?)).cloned()
    }
}

/// Collects the guarantees of all routes.
pub(crate) fn plans(cx: &mut CompileContext<'_>) -> SessionPlans {
    let document = cx.document;
    let mut plans = SessionPlans::default();
    let policies = document.effective.policies.iter();
    for (index, (route, policy)) in document.config.routes.iter().zip(policies).enumerate() {
        let is_session = matches!(
            policy.consistency.policy.value,
            ConsistencyPolicy::ReadYourWrites | ConsistencyPolicy::Monotonic
        );
        if !is_session || !cx.workload.has(route) {
            continue;
        }
        let Some(terms) = terms(&policy.consistency, cx) else {
            continue;
        };
        let terms = Arc::new(terms);
        for name in route.cluster_names().map(|name| name.as_str()) {
            if let Some(id) = cx.clusters.get(name) {
                plans.clusters.entry(*id).or_insert_with(|| Arc::clone(&terms));
            }
        }
        plans.routes.insert(index, terms);
    }
    plans
}

fn terms(consistency: &written::Consistency, cx: &mut CompileContext<'_>) -> Option<SessionTerms> {
    let token = &consistency.token;
    let position = match (&token.response_header, &token.response_json) {
        (Some(name), None) => Some(FactLocation::Header(name.value.clone())),
        (None, Some(pointer)) => Some(leader::place(pointer)),
        (None, None) => None,
        (Some(_), Some(pointer)) => {
            let message = "a position can have only one source";
            cx.error("E0205", message, pointer.key, "`response_header` is also set");
            return None;
        }
    };
    let keys = cluster::hash_keys(consistency.session.as_ref());
    let store = match token.store.value {
        TokenStore::Cookie => Store::Client(Carrier::Cookie),
        TokenStore::Header => Store::Client(Carrier::Header),
        TokenStore::Memory | TokenStore::Fleet if keys.is_empty() => {
            let at = token.store.span;
            let message = "the session has no key";
            cx.error(
                "E0202",
                message,
                at,
                advice!("add " Add("session: header:authorization") " or another key"),
            );
            return None;
        }
        TokenStore::Memory | TokenStore::Fleet => Store::Memory(keys),
    };
    Some(SessionTerms {
        position,
        told: token.request_header.as_deref().cloned(),
        store,
        fleet: cx
            .fleet
            .clone()
            .filter(|_| token.store.value == TokenStore::Fleet),
        pin: consistency.pin_to_leader.value,
        is_strict: consistency.on_lost.value == OnLost::Reject,
    })
}

/// Condition for passing on responses to writes; none if the leader's response is enough.
pub(crate) fn ack(policy: &Policy) -> Option<WriteAck> {
    let written = policy.ack.value.as_ref()?;
    Some(WriteAck {
        copies: match written.copies.value {
            WordOr::Word(AckCopies::Majority) => Copies::Majority,
            WordOr::Word(AckCopies::All) => Copies::All,
            WordOr::Value(copies) => Copies::Number(copies as usize),
        },
        within: written.within.value,
        accepts_late: written.on_timeout.value == OnAckTimeout::Accept,
    })
}

/// Keys for signing tokens: those of the configuration, otherwise one that only this process has.
pub(crate) fn keys(cx: &CompileContext<'_>) -> Arc<Keyring> {
    let written = cx.document.config.runtime.session_keys.as_ref();
    let secrets: Vec<&str> = written
        .iter()
        .flat_map(|keys| keys.iter())
        .map(|key| key.reveal())
        .filter(|key| !key.trim().is_empty())
        .collect();
    if secrets.is_empty() {
        return cx.registry.session_keys();
    }
    Arc::new(Keyring::new(secrets))
}
