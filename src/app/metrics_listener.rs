//! The listener of `telemetry.metrics.address`, which a reload can open, move and close.

use bellwether_admin as admin;
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_net::Address;
use bellwether_net::tcp::WorkerListener;
use bellwether_snapshot::compile::Plan;

use super::supervisor::Supervisor;

/// Name of its socket in messages and in a handover.
pub(super) const ROLE: &str = "metrics";

pub(super) fn address(plan: &Plan) -> Option<&Address> {
    plan.metrics.as_ref()?.address.as_ref()
}

pub(super) fn span(document: &Document) -> Span {
    let metrics = document.config.telemetry.metrics.value.as_ref();
    let written = metrics.and_then(|metrics| metrics.address.as_ref());
    written.map_or(Span::DEFAULT, |address| address.span)
}

impl Supervisor {
    /// Serves the metrics where the next plan wants them. After an error they stay where they are.
    pub(super) fn move_metrics(&mut self, next: &Plan, document: &Document) -> Result<(), Box<Diagnostic>> {
        match address(next) {
            wanted if wanted == address(&self.plan) => {}
            Some(wanted) => {
                let listener = (self.sockets.operators(ROLE, wanted))
                    .map_err(|error| super::unavailable(ROLE, wanted, span(document), &error))?;
                self.close_metrics();
                self.serve_metrics(listener);
            }
            None => self.close_metrics(),
        }
        Ok(())
    }

    pub(super) fn serve_metrics(&mut self, listener: WorkerListener) {
        let cancel = self.operators.child_token();
        self.tasks.metrics_listener = Some(cancel.clone().drop_guard());
        let serving = admin::serve(listener, admin::public_router(&self.admin), None, cancel);
        self.serving_operators.retain(|task| !task.is_finished());
        self.serving_operators.push(tokio::spawn(serving));
    }

    fn close_metrics(&mut self) {
        self.tasks.metrics_listener = None;
        if let Some(address) = address(&self.plan) {
            self.sockets.release_single(ROLE, address);
        }
    }
}
