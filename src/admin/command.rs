//! Commands of operators, which the supervisor executes.
//!
//! If the supervisor does not respond in time, that is reported, and never as a success.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::problem::Problem;

/// Time limit for a command. A reload reads files, including certificates.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Command of an operator. The supervisor executes it and sends the result; if it drops `answer`, the command is refused.
#[derive(Debug)]
pub enum OperatorCommand {
    /// Apply the configuration file now.
    Reload {
        /// Only determine the changes.
        dry_run: bool,
        /// Sender for the result.
        answer: oneshot::Sender<ReloadReport>,
    },
    /// Report the proxy as not ready, and begin to finish the running requests. The process does not end.
    Drain {
        /// Sender for the confirmation that readiness fails from now on.
        answer: oneshot::Sender<()>,
    },
    /// Revert `Drain`.
    Undrain {
        /// Sender for the confirmation, or for the reason why it is no longer possible.
        answer: oneshot::Sender<Result<(), String>>,
    },
    /// Drain, then end the process.
    Quit {
        /// True to end without waiting for running requests.
        now: bool,
    },
    /// Drain an endpoint, or put it back into service.
    SetEndpoint {
        /// Name of the cluster.
        cluster: String,
        /// Address of the endpoint, as shown by the API.
        address: String,
        /// True to drain it.
        drained: bool,
        /// Reason for the event: a text of the operator, or the end of the override's time.
        reason: String,
        /// Sender for the result; false if there is no such endpoint.
        answer: oneshot::Sender<bool>,
    },
    /// Apply a change of the drained zones to all clusters.
    ApplyZoneDrains {
        /// Sender for the confirmation.
        answer: oneshot::Sender<()>,
    },
}

/// Result of a reload.
#[derive(Debug, Clone)]
pub struct ReloadReport {
    /// Result in one word.
    pub outcome: ReloadOutcome,
    /// Generation in force after the reload.
    pub generation: u64,
    /// Changes that were made, or would be, as `cluster app: 1 endpoint added`.
    pub changes: Vec<String>,
    /// Diagnostics of the configuration, as from `config::render::json`.
    pub diagnostics: serde_json::Value,
    /// Diagnostics as text without colours, as from `config::render::for_log`.
    pub text: String,
}

/// Result of a reload in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReloadOutcome {
    /// The configuration of the file is in force now.
    Applied,
    /// The configuration of the file was already in force.
    Unchanged,
    /// The configuration is valid and would be applied; the result of a dry run.
    Valid,
    /// The configuration has errors or needs a restart, and the old one stays in force.
    Refused,
}

/// Sends a command to the supervisor, and waits for the result.
pub(super) async fn ask<T>(
    supervisor: &mpsc::Sender<OperatorCommand>,
    command: impl FnOnce(oneshot::Sender<T>) -> OperatorCommand,
) -> Result<T, Problem> {
    let (sender, answer) = oneshot::channel();
    let exchange = async {
        supervisor.send(command(sender)).await.ok()?;
        answer.await.ok()
    };
    match timeout(TIME_LIMIT, exchange).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Err(Problem::new(
            503,
            "the proxy is stopping and takes no commands any more",
        )),
        Err(_elapsed) => Err(Problem::new(
            504,
            "the command was taken but not answered within a minute",
        )),
    }
}

/// Drains an endpoint or puts it back into service, through the supervisor; false if there is no such endpoint.
pub(super) async fn set_endpoint(
    supervisor: &mpsc::Sender<OperatorCommand>,
    cluster: &str,
    address: &str,
    drained: bool,
    reason: &str,
) -> Result<bool, Problem> {
    let (cluster, address, reason) = (cluster.to_owned(), address.to_owned(), reason.to_owned());
    ask(supervisor, |answer| OperatorCommand::SetEndpoint {
        cluster,
        address,
        drained,
        reason,
        answer,
    })
    .await
}
