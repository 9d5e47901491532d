//! The task that sends spans to the collector of the current configuration.
//!
//! One export runs at a time. While it lasts, spans wait in the bounded buffers of the workers.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use bellwether_remote::collector::ExportError;
use bellwether_snapshot::TraceSettings;
use bellwether_snapshot::cell::Cell;
use bellwether_telemetry::{Recorder, SpanBatch, SpanQueue, SpanResult};

/// Time between exports, and before a retry unless the collector names one.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause before a retry.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Time for which the end of the process waits for the last export.
const LAST_EXPORT: Duration = Duration::from_secs(2);
/// Least time between log lines about lost spans.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The running task.
pub(super) struct SpanExportTask {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl SpanExportTask {
    pub(super) fn start(cell: &Arc<Cell>, recorder: &Recorder) -> Self {
        let stop = CancellationToken::new();
        let exporter = SpanExporter {
            queue: Arc::clone(&recorder.process().spans),
            logged: None,
        };
        let task = tokio::spawn(exporter.run(Arc::clone(cell), stop.clone()));
        Self { stop, task }
    }

    /// Exports the remaining spans. To be called once, after the workers have ended.
    pub(super) async fn finish(&mut self) {
        self.stop.cancel();
        if timeout(LAST_EXPORT, &mut self.task).await.is_err() {
            self.task.abort();
            tracing::warn!(
                "the last spans are lost: the collector did not accept them within {LAST_EXPORT:?}"
            );
        }
    }
}

struct SpanExporter {
    queue: Arc<SpanQueue>,
    /// Time of the last log line about lost spans.
    logged: Option<Instant>,
}

impl SpanExporter {
    async fn run(mut self, cell: Arc<Cell>, stop: CancellationToken) {
        let queue = Arc::clone(&self.queue);
        let mut settings = cell.load().tracing.clone();
        loop {
            let is_last = stop
                .run_until_cancelled(timeout(INTERVAL, queue.filling()))
                .await
                .is_none();
            for batch in queue.batches() {
                // Requests can end after a reload has switched tracing off; their spans go to the last collector.
                let current = cell.load().tracing.clone();
                match current.as_ref().or(settings.as_ref()) {
                    Some(settings) => self.export(settings, batch).await,
                    None => queue.count(SpanResult::Failed, batch.count()),
                }
            }
            if is_last {
                return;
            }
            settings = cell.load().tracing.clone().or(settings);
        }
    }

    async fn export(&mut self, settings: &TraceSettings, batch: SpanBatch) {
        let count = batch.count();
        let request = batch.into_request(&settings.resource).into();
        let mut exported = settings.collector.export(&request).await;
        if let Err(ExportError::Unavailable { retry_after, .. }) = exported {
            sleep(retry_after.unwrap_or(INTERVAL).min(MAX_PAUSE)).await;
            exported = settings.collector.export(&request).await;
        }
        let (result, lost, mut detail) = match exported {
            Ok(()) => return self.queue.count(SpanResult::Exported, count),
            Err(ExportError::Unavailable { detail, .. }) => (SpanResult::Failed, count, detail),
            Err(ExportError::Rejected { detail, spans }) => {
                (SpanResult::Rejected, spans.unwrap_or(count).min(count), detail)
            }
        };
        if self.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged = Some(Instant::now());
            detail.truncate(detail.floor_char_boundary(512));
            let collector = settings.collector.server.url.address();
            tracing::warn!(%collector, spans = lost, error = detail, "spans are lost (`telemetry.tracing.otlp`)");
        }
        self.queue.count(SpanResult::Exported, count - lost);
        self.queue.count(result, lost);
    }
}
