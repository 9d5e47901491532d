//! Task that keeps the SPIFFE identity of the process up to date.
//!
//! The last SVID serves until it expires while the agent is away, and is dropped when the agent denies the workload.
//! The proxy is not ready without a valid one.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_core::backoff::exponential;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::supervisor::Supervisor;
use bellwether_admin::{Awaited, Readiness};
use bellwether_net::tls::{Svid, WorkloadIdentity};
use bellwether_remote::workload_api::{AgentError, SvidStream};

impl Supervisor {
    /// Starts, replaces or stops the task until it matches the plan.
    pub(super) fn reconcile_identity(&mut self) {
        let running = self.tasks.identity.as_ref().map(|(identity, _)| identity);
        if running == self.plan.identity.as_ref() {
            return;
        }
        self.tasks.identity = self.plan.identity.clone().map(|identity| {
            let mut keeper = IdentityKeeper {
                identity: Arc::clone(&identity),
                readiness: Arc::clone(&self.admin.readiness),
                certificates: self.outbox.certificate_files.clone(),
                awaited: None,
                failures: 0,
            };
            keeper.update_readiness();
            let mut task = JoinSet::new();
            task.spawn(keeper.run());
            (identity, task)
        });
    }
}

struct IdentityKeeper {
    identity: Arc<WorkloadIdentity>,
    readiness: Arc<Readiness>,
    /// Channel of changed certificate files; an empty set has open connections checked, and updates the metric of expiry dates.
    certificates: mpsc::Sender<BTreeSet<PathBuf>>,
    awaited: Option<Awaited>,
    /// Number of failures since the last SVID.
    failures: u32,
}

impl IdentityKeeper {
    async fn run(mut self) {
        let mut logged = String::new();
        loop {
            let Err(error) = self.follow().await;
            let is_denied = matches!(error, AgentError::Denied(_));
            self.set(self.identity.svid().filter(|_| !is_denied));
            let message = match self.identity.is_valid() {
                true => format!("the last SVID stays in use: {error}"),
                false => format!("no SVID, so mutual TLS fails: {error}"),
            };
            if self.failures == 0 || message != logged {
                tracing::warn!(socket = %self.identity.socket().display(), "{message}");
                logged = message;
            }
            sleep(exponential(FIRST_PAUSE, self.failures, LONGEST_PAUSE)).await;
            self.failures = self.failures.saturating_add(1);
        }
    }

    async fn follow(&mut self) -> Result<Infallible, AgentError> {
        let mut stream = within(PATIENCE, Box::pin(SvidStream::open(self.identity.socket()))).await?;
        let mut patience = PATIENCE;
        loop {
            let svid = within(patience, stream.next()).await?;
            let expires = UNIX_EPOCH + Duration::from_secs(svid.not_after);
            let left = expires.duration_since(SystemTime::now()).unwrap_or_default();
            // Agents renew long before the end. A stream that has not done so is replaced while the SVID is still valid.
            patience = (left - left / 10).max(Duration::from_secs(1));
            let id = svid.id.clone();
            self.set(Some(Arc::new(svid)));
            self.failures = 0;
            tracing::info!(id, valid_seconds = left.as_secs(), "SVID received");
        }
    }

    fn set(&mut self, svid: Option<Arc<Svid>>) {
        self.identity.set(svid);
        self.update_readiness();
        // Renewals go on during a drain, when the channel is not read. A full one causes the update anyway.
        drop(self.certificates.try_send(BTreeSet::new()));
    }

    fn update_readiness(&mut self) {
        let what = format!("identity: an SVID from {}", self.identity.socket().display());
        self.awaited = (!self.identity.is_valid()).then(|| Readiness::wait_for(&self.readiness, what));
    }
}

/// Fetches one SVID ahead of the task. A failure is left to the task, which repeats and logs it.
pub(super) async fn fetch_first(identity: Arc<WorkloadIdentity>) {
    if let Ok(mut stream) = Box::pin(SvidStream::open(identity.socket())).await
        && let Ok(svid) = stream.next().await
    {
        identity.set(Some(Arc::new(svid)));
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, AgentError> {
    let silent = |_elapsed| AgentError::Unavailable(format!("no SVID within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(silent)?
}

/// Time for the first response, in which the agent attests the workload.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause after the first failure; it doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Longest pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
