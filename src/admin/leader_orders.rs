//! The orders of `bellwether leader`, for a sidecar that gets them from its controller.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::status::words::counted;

use super::context::AdminContext;
use super::leaders;
use super::problem::Problem;
use super::sessions::{Order, give};

const REASON: &str = "ordered for all callers";

/// The orders for one cluster. Errors are sentences for an operator.
#[derive(Debug)]
pub struct LeaderOrders {
    context: Arc<AdminContext>,
    cluster: Arc<str>,
}

impl LeaderOrders {
    /// For the cluster of this name.
    pub const fn new(context: Arc<AdminContext>, cluster: Arc<str>) -> Self {
        Self { context, cluster }
    }

    /// Holds writes, and waits for open transactions. Returns what a switchover will harm all the same.
    pub async fn pause(&self, most: Duration) -> Result<Vec<String>, String> {
        let paused = leaders::hold_writes(&self.context, &self.cluster, most, REASON).await;
        let paused = paused.map_err(Problem::into_text)?;
        let mut warnings = Vec::new();
        if paused.open_connections > 0 {
            let open = counted(paused.open_connections as u64, "open connection");
            warnings.push(format!("{open} cannot be paused, and can still write"));
        }
        if !paused.ending_sessions.is_empty() {
            let ending = counted(paused.ending_sessions.len() as u64, "session");
            warnings.push(format!(
                "{ending} will end in a switchover; see `bellwether sessions`"
            ));
        }
        Ok(warnings)
    }

    /// Finds the present leader, and lets sessions listen there.
    pub async fn prepare_to_resume(&self) {
        give(&self.context, Some(&self.cluster), Order::PrepareToResume).await;
    }

    /// Sends the writes that wait.
    pub async fn resume(&self) -> Result<(), String> {
        self.context.kept.resumes.add();
        let released = leaders::release_writes(&self.context, &self.cluster).await;
        released.map(drop).map_err(Problem::into_text)
    }

    /// Accepts a lower epoch. False if there is none to accept.
    pub fn accept_epoch(&self) -> bool {
        leaders::accept_lower(&self.context, &self.cluster, REASON).is_ok()
    }
}
