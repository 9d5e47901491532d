//! Settings of transactions.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName};

use super::step_route::StepRoutes;
use super::{Action, Snapshot};
use bellwether_route::HashKey;
use bellwether_store::plan::TransactionPlan;
use bellwether_store::{StoreSettings, TransactionStore, place_of};
use bellwether_telemetry::RouteMetrics;

/// The store of transactions with its current settings.
#[derive(Debug)]
pub struct ConfiguredStore {
    /// The store, which outlives the snapshot.
    pub store: Arc<TransactionStore>,
    /// Location and limits.
    pub settings: StoreSettings,
    /// Source of the routes of steps.
    pub steps: StepRoutes,
}

/// Settings of a route that runs a transaction.
#[derive(Debug)]
pub struct TransactionRoute {
    /// Steps, as they are stored with each transaction.
    pub plan: Arc<TransactionPlan>,
    /// Headers without placeholders, by step and verb. Never stored, because they can be credentials.
    pub secrets: Vec<[HeaderMap; 3]>,
    /// Time for which the client waits.
    pub wait: Duration,
    /// Hash of the route's listeners and its `match`. It is stored, so its form must not change.
    pub scope: String,
    /// Place of the route in the configuration, from 1.
    pub place: usize,
    /// True if the route has a `name`.
    pub is_named: bool,
    /// True if `caller` is written. The default does not tell apart the clients behind a gateway.
    pub has_caller: bool,
    /// Parts of a request that separate the idempotency keys of clients.
    pub caller: Box<[HashKey]>,
    /// Headers of the client that are sent with every `do`.
    pub pass: Box<[HeaderName]>,
    /// Keeps the series of the steps while no request holds them.
    pub step_metrics: Vec<Arc<RouteMetrics>>,
}

impl Snapshot {
    /// The route from which a stored plan comes, if it still exists and can be told from others. A name such as `route-3`
    /// says little, because routes move.
    pub fn route_of(&self, plan: &TransactionPlan) -> Option<&Arc<TransactionRoute>> {
        let routes = self.routes.iter().filter_map(|route| match &route.action {
            Action::Transaction(transaction) => Some(transaction),
            _ => None,
        });
        let named = routes
            .clone()
            .find(|route| route.is_named && route.plan.route == plan.route);
        let (None, Some(place)) = (named, place_of(&plan.route)) else {
            return named;
        };
        let has_scope = |route: &&Arc<TransactionRoute>| plan.scope.as_ref() == Some(&route.scope);
        let mut fitting: Vec<_> = routes.clone().filter(has_scope).collect();
        if fitting.is_empty() {
            // Its `match` has changed, or an earlier version has stored the plan.
            let has_steps = |route: &&Arc<TransactionRoute>| {
                plan.has_steps_of(&route.plan) && !plan.twins.contains(&route.scope)
            };
            fitting.extend(routes.clone().filter(has_steps));
        }
        if fitting.is_empty() && plan.scope.is_none() {
            // Its steps were edited at the upgrade, so only the place is left, by which the earlier version went.
            fitting.extend(routes.filter(|route| route.place == place && plan.shares_step_with(&route.plan)));
        }
        match *fitting {
            [only] => Some(only),
            _ => fitting.into_iter().find(|route| route.place == place),
        }
    }
}
