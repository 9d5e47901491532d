//! Refuses orders that a new process would not learn of.
//!
//! A replacement passes on the orders in force at its beginning, and this process serves operators until the new one is ready.
//!
//! Invariant: an order is confirmed only if it took effect before the replacement began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, header};

use super::context::AdminContext;
use super::problem::Problem;

/// Decides whether this process takes orders. Open at first.
#[derive(Debug, Default)]
pub struct OrderGate {
    // Ordering: SeqCst, because an order changes the state and then reads this, while a replacement does the reverse.
    is_closed: Arc<AtomicBool>,
}

/// Keeps an [`OrderGate`] closed until it is dropped.
#[derive(Debug)]
#[must_use = "orders are taken again when this is dropped"]
pub struct OrdersRefused(Arc<AtomicBool>);

impl OrderGate {
    /// To be called before the state is saved for a new process.
    pub fn close(&self) -> OrdersRefused {
        self.is_closed.store(true, Ordering::SeqCst);
        OrdersRefused(Arc::clone(&self.is_closed))
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

impl Drop for OrdersRefused {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

/// Middleware for the routes whose effect is kept in the memory of the process.
pub(super) async fn check(
    State(context): State<Arc<AdminContext>>,
    request: Request,
    next: Next,
) -> Response {
    let gate = &context.kept.orders;
    if gate.is_closed() {
        return refusal(
            "the executable is being replaced, so this order was not executed",
            "repeat it in a moment",
        );
    }
    let response = next.run(request).await;
    if gate.is_closed() && response.status().is_success() {
        return refusal(
            "a replacement of the executable began during this order, so the new process may not have it",
            "check its effect in a moment, and repeat it if needed",
        );
    }
    response
}

fn refusal(what: &str, help: &str) -> Response {
    let mut response = Problem::new(503, what).help(help).into_response();
    let headers = response.headers_mut();
    headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    // Only a new connection can reach the new process.
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}
