//! Carries out the orders that an operator gives to all callers of a Service.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_admin::LeaderOrders;
use bellwether_remote::link::leaders::{Action, Order, Receipt};

use super::{SharedGroup, entry};

pub(super) fn left(order: &Order) -> Option<Duration> {
    order.left(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Runs until it is dropped. A later order interrupts an earlier one; a replica of the controller that lags repeats none.
pub(super) async fn obey(shared: &SharedGroup, orders: &LeaderOrders) {
    let mut next = next_after(shared, 0).await;
    while let Some(order) = next {
        let work = async {
            let mut receipt = Receipt {
                order: order.id,
                ..Receipt::default()
            };
            match Box::pin(execute(order, orders)).await {
                Ok(warnings) => receipt.warnings = warnings,
                Err(error) => receipt.error = Some(error),
            }
            shared.report(|report| report.receipt = Some(receipt));
            std::future::pending().await
        };
        next = tokio::select! {
            never = work => never,
            later = next_after(shared, order.id) => later,
        };
    }
}

async fn next_after(shared: &SharedGroup, last: u64) -> Option<Order> {
    let mut directory = shared.state.directory.subscribe();
    loop {
        let order = entry(&directory.borrow_and_update(), &shared.service).order;
        if order.is_some_and(|order| order.id > last) {
            return order;
        }
        directory.changed().await.ok()?;
    }
}

async fn execute(order: Order, orders: &LeaderOrders) -> Result<Vec<String>, String> {
    let left = left(&order).ok_or("the order has ended by the clock of its node")?;
    match order.action {
        Action::Pause => return orders.pause(left).await,
        Action::PrepareToResume => orders.prepare_to_resume().await,
        Action::Resume => orders.resume().await?,
        Action::AcceptEpoch if orders.accept_epoch() => {}
        Action::AcceptEpoch => return Ok(vec!["it has no lower epoch to accept".to_owned()]),
        _ => return Err("its sidecar is older than this order; restart the pod".to_owned()),
    }
    Ok(Vec::new())
}
