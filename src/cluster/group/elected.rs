//! Elections that proxies hold for a group, as other parts see them: the promise to the leader, the reason why there is none, and
//! orders of operators.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_consistency::group::election::{LeasePromise, RoleQueries};
use bellwether_core::Moment;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::probe::settings::CheckSettings;

/// Settings of the elections of a cluster.
#[derive(Debug, Clone)]
pub struct ElectionSettings {
    /// Duration of a lease.
    pub lasts: Duration,
    /// Check that an endpoint must pass before its lease is written; without one its heartbeats count.
    pub check: Option<Arc<CheckSettings>>,
    /// True if the registry is on another machine, or has members there.
    pub is_remote: bool,
}

/// State of the elections of a group.
#[derive(Debug, Default)]
pub struct ElectionState {
    promise: Mutex<Option<PromisedEndpoint>>,
    trouble: Mutex<Option<Arc<str>>>,
    /// Ordering: Relaxed; a lone value.
    is_moving: AtomicBool,
    orders: Mutex<Vec<HandOverOrder>>,
    ordered: Notify,
    queries: Mutex<RoleQueries>,
}

/// Endpoint that may act as the leader for a time.
#[derive(Debug, Clone)]
pub struct PromisedEndpoint {
    /// [`EndpointState::id`](crate::EndpointState) of the endpoint.
    pub id: u64,
    /// Promise to the endpoint.
    pub promise: LeasePromise,
}

/// Order of an operator to let another endpoint lead. The sender gets the result.
pub type HandOverOrder = oneshot::Sender<Result<(), String>>;

impl ElectionState {
    /// Endpoint that may act as the leader now.
    pub fn promised(&self, now: Moment) -> Option<PromisedEndpoint> {
        let promised = self.promise.lock();
        promised.clone().filter(|promised| now < promised.promise.until)
    }

    /// Stores the present promise.
    pub fn promise(&self, promised: Option<PromisedEndpoint>) {
        *self.promise.lock() = promised;
    }

    /// Endpoints that have queried this proxy for their role.
    pub fn queries(&self) -> MutexGuard<'_, RoleQueries> {
        self.queries.lock()
    }

    /// Reason why nobody can be elected, if there is one.
    pub fn trouble(&self) -> Option<Arc<str>> {
        self.trouble.lock().clone()
    }

    /// Stores the reason why nobody can be elected.
    pub fn report(&self, trouble: Option<Arc<str>>) {
        *self.trouble.lock() = trouble;
    }

    /// True while this proxy waits for the lease in a former registry to run out.
    pub fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Relaxed)
    }

    /// Stores whether this proxy waits for that.
    pub fn set_moving(&self, is_moving: bool) {
        self.is_moving.store(is_moving, Ordering::Relaxed);
    }

    /// Orders that another endpoint leads, and returns the result.
    pub fn hand_over(&self) -> oneshot::Receiver<Result<(), String>> {
        let (order, result) = oneshot::channel();
        self.orders.lock().push(order);
        self.ordered.notify_one();
        result
    }

    /// Waits for orders.
    pub async fn orders(&self) -> Vec<HandOverOrder> {
        loop {
            let orders = std::mem::take(&mut *self.orders.lock());
            if !orders.is_empty() {
                return orders;
            }
            self.ordered.notified().await;
        }
    }
}
