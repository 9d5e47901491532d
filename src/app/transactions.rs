//! The task that keeps the store of transactions open, and gives recovered transactions to the workers.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::transaction::Verb;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::worker::{Handle, WorkerOrder};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::{Action, Snapshot};
use bellwether_store::{StoreError, StoreUpkeep};

/// Time for which the start and the end of the process wait for the store. Other routes must not depend on it.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// Opens the configured store, if there is one. **Blocks** on a file.
pub(super) fn open(
    snapshot: &Snapshot,
    document: &Document,
    out: &mut Diagnostics,
) -> Result<Option<StoreUpkeep>, StoreError> {
    let Some(configured) = &snapshot.transactions else {
        return Ok(None);
    };
    let location = &configured.settings.location;
    StoreUpkeep::open(Arc::clone(&configured.store), location)
        .map(Some)
        .inspect_err(|error| {
            let file = document
                .config
                .transactions
                .as_ref()
                .and_then(|store| store.file.as_ref());
            let diagnostic = Diagnostic::error(
                "E0609",
                format!("transactions cannot be stored in {location}: {error}"),
            )
            .at(file.map_or(Span::DEFAULT, |file| file.span), "")
            .note("the proxy creates the file, in a folder that must exist and be writable");
            out.push(diagnostic);
        })
}

/// The running task.
pub(super) struct StoreKeeper {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Gets the first lease, so that the first requests can begin transactions, and starts the task.
pub(super) async fn start(
    upkeep: Option<StoreUpkeep>,
    cell: &Arc<Cell>,
    workers: &[Handle],
) -> Option<StoreKeeper> {
    let (mut upkeep, cell) = (upkeep?, Arc::clone(cell));
    let workers: Vec<_> = workers.iter().map(Handle::sender).collect();
    // The store logs and counts its failures, and every round tries again.
    if let Some(configured) = &cell.load().transactions {
        drop(tokio::time::timeout(TIME_LIMIT, upkeep.renew(&configured.settings)).await);
    }
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let task = tokio::spawn(async move {
        stopped
            .run_until_cancelled(keep(&mut upkeep, &cell, &workers))
            .await;
        drop(upkeep.close().await);
    });
    Some(StoreKeeper { stop, task })
}

impl StoreKeeper {
    /// Leaves the remaining transactions to other processes. The workers must have ended.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        drop(tokio::time::timeout(TIME_LIMIT, self.task).await);
    }
}

async fn keep(upkeep: &mut StoreUpkeep, cell: &Cell, workers: &[UnboundedSender<WorkerOrder>]) {
    let mut workers = workers.iter().cycle();
    let mut shown = 0;
    loop {
        let snapshot = cell.load();
        let Some(configured) = &snapshot.transactions else {
            return;
        };
        if std::mem::replace(&mut shown, snapshot.generation) != snapshot.generation {
            show_metrics(&snapshot, configured.store.metrics());
        }
        if upkeep.renew(&configured.settings).await.is_ok() {
            let recovered = upkeep.recover().await.unwrap_or_default();
            if !recovered.is_empty() {
                tracing::info!(
                    transactions = recovered.len(),
                    "continuing transactions from the store"
                );
            }
            for (owned, worker) in recovered.into_iter().zip(&mut workers) {
                drop(worker.send(WorkerOrder::Resume(Box::new(owned))));
            }
            drop(upkeep.forget(&configured.settings).await);
        }
        upkeep.due().await;
    }
}

/// Exports the series of all configured steps before their first request.
fn show_metrics(snapshot: &Snapshot, metrics: &bellwether_telemetry::TransactionMetrics) {
    for route in snapshot.routes.iter() {
        let Action::Transaction(transaction) = &route.action else {
            continue;
        };
        for step in &transaction.plan.steps {
            for verb in Verb::ALL.into_iter().filter(|verb| step.request(*verb).is_some()) {
                metrics.show_step(&route.name, &step.name, verb);
            }
        }
    }
}
