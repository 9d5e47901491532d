//! The route of a request that a transaction or a replicated cluster sends.
//!
//! It is made for one request, because the configuration may no longer have the step; and no client can reach it.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::retry::RetryOn;
use bellwether_core::shed::Priority;
use bellwether_core::written::WrittenKeys;

use super::{FailureWhen, Retry, RetryMethods, Route, Target};
use crate::compile::{CompileContext, written};
use crate::route::policy;
use bellwether_config::effective;
use bellwether_message::edits::HeaderEdits;
use bellwether_message::operation::{Operation, Rules};
use bellwether_telemetry::Recorder;

/// Time for a response body beyond the timeout, so that a missing response head is reported as a timeout of the service.
const BODY_GRACE: Duration = Duration::from_millis(100);

/// Parts that the routes of all steps have in common.
#[derive(Debug)]
pub struct StepRoutes {
    recorder: Arc<Recorder>,
    failure_when: FailureWhen,
    written: WrittenKeys,
    edits: HeaderEdits,
    operation: Arc<Rules>,
    retry: Arc<Retry>,
}

impl StepRoutes {
    /// Creates the common parts; requests lose the headers that are `removed`.
    pub(crate) fn new(removed: &[&str], cx: &mut CompileContext<'_>) -> Option<Self> {
        let defaults = effective::defaults(&cx.document.config, cx.out);
        let none: [(&str, &str); 0] = [];
        let unseen = RetryOn {
            connect_failure: true,
            refused_stream: true,
            ..RetryOn::default()
        };
        Some(Self {
            recorder: Arc::clone(cx.registry.recorder()),
            failure_when: policy::failure_when(&defaults),
            written: written::of_route(&defaults),
            edits: HeaderEdits::compile(none, none, removed.iter().copied()).ok()?,
            // Every step goes to the leader, if there is one.
            operation: Arc::new(Rules {
                fixed: Some(Operation::Write),
                ..Rules::default()
            }),
            retry: Arc::new(Retry::once(unseen, RetryMethods::These(Vec::new()), usize::MAX)),
        })
    }

    /// Creates the route of one request. It has no circuit breaker, and retries only what no endpoint has seen: all other
    /// repetitions are decided by the sender.
    pub fn route(&self, name: &str, target: Target, timeout: Duration, priority: Priority) -> Arc<Route> {
        let metrics = self.recorder.route(name);
        Arc::new(Route {
            request_headers: self.edits.clone(),
            timeout: Some(timeout),
            timeout_grpc: Some(timeout),
            max_duration: Some(timeout + BODY_GRACE),
            operation: Arc::clone(&self.operation),
            retry: Some(Arc::clone(&self.retry)),
            priority,
            ..Route::forwarding(name, target, self.failure_when.clone(), self.written, metrics)
        })
    }
}
