//! The task that sends spans to the collector of the current configuration.
//!
//! One export runs at a time. While it lasts or is repeated, spans wait in the bounded buffers of the workers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::{Prng, backoff};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use bellwether_remote::collector::ExportError;
use bellwether_snapshot::TraceSettings;
use bellwether_snapshot::cell::Cell;
use bellwether_telemetry::{Recorder, SpanBatch, SpanQueue, SpanResult};

/// Time between exports, and before the first retry.
const INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause before a retry, unless the collector names one.
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// Time for which an export is repeated, and the longest pause that a collector can ask for.
const PATIENCE: Duration = Duration::from_mins(5);
/// Pause before the only retry at the end of the process.
const LAST_PAUSE: Duration = Duration::from_millis(500);
/// Time for which the end of the process waits for the last export.
const LAST_EXPORT: Duration = Duration::from_secs(2);
/// Least time between log lines of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The running task.
pub(super) struct SpanExportTask {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl SpanExportTask {
    pub(super) fn start(cell: &Arc<Cell>, recorder: &Recorder, rng: Prng) -> Self {
        let stop = CancellationToken::new();
        let exporter = SpanExporter {
            cell: Arc::clone(cell),
            queue: Arc::clone(&recorder.process().spans),
            stop: stop.clone(),
            settings: None,
            rng,
            failures: 0,
            paused_until: Instant::now(),
            logged: HashMap::new(),
        };
        let task = tokio::spawn(exporter.run());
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
    cell: Arc<Cell>,
    queue: Arc<SpanQueue>,
    stop: CancellationToken,
    /// The last settings. Requests can end after a reload has switched tracing off; their spans go to the last collector.
    settings: Option<Arc<TraceSettings>>,
    rng: Prng,
    /// Tries in a row at which the collector was unavailable.
    failures: u32,
    /// End of the pause after the last of them. It also holds for the next batch.
    paused_until: Instant,
    /// Time at which each message was last logged.
    logged: HashMap<&'static str, Instant>,
}

impl SpanExporter {
    async fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        loop {
            self.follow_reload();
            let filling = timeout(INTERVAL, queue.filling());
            let is_last = self.stop.run_until_cancelled(filling).await.is_none();
            for batch in queue.batches() {
                self.export(batch).await;
            }
            if is_last {
                return;
            }
        }
    }

    /// Takes over the current settings. Another collector need not wait for the pause of the last one.
    fn follow_reload(&mut self) {
        let Some(current) = self.cell.load().tracing.clone() else {
            return;
        };
        let before = self.settings.replace(Arc::clone(&current));
        if before
            .as_ref()
            .is_none_or(|before| before.ignored != current.ignored)
        {
            for warning in &current.ignored {
                tracing::warn!("{warning}");
            }
        }
        if before.is_some_and(|before| before.collector.server.url != current.collector.server.url) {
            self.failures = 0;
            self.paused_until = Instant::now();
        }
    }

    /// Sends a batch until the collector has taken or rejected it, or has been unavailable for too long.
    async fn export(&mut self, batch: SpanBatch) {
        let count = batch.count();
        self.follow_reload();
        let Some(first) = self.settings.clone() else {
            return self.queue.count(SpanResult::Failed, count);
        };
        let request = batch.into_request(&first.resource).into();
        let began = Instant::now();
        let mut is_last_try = false;
        let (result, lost, detail) = loop {
            self.pause().await;
            let settings = self.settings.clone().unwrap_or_else(|| Arc::clone(&first));
            let exported = settings.collector.export(&request).await;
            if !matches!(exported, Err(ExportError::Unavailable { .. })) {
                self.failures = 0;
            }
            match exported {
                Ok(warning) => {
                    if let Some(warning) = warning {
                        self.log("the collector has a warning", count, &warning);
                    }
                    return self.queue.count(SpanResult::Exported, count);
                }
                Err(ExportError::Rejected { detail, spans }) => {
                    break (SpanResult::Rejected, spans.unwrap_or(count).min(count), detail);
                }
                Err(ExportError::Unavailable { detail, retry_after }) => {
                    self.back_off(retry_after);
                    if is_last_try || began.elapsed() >= PATIENCE {
                        break (SpanResult::Failed, count, detail);
                    }
                    self.log("spans wait for the collector", count, &detail);
                    is_last_try = self.stop.is_cancelled() || self.cell.load().tracing.is_none();
                    if self.stop.is_cancelled() {
                        sleep(LAST_PAUSE).await;
                    }
                }
            }
        };
        self.log("spans are lost", lost, &detail);
        self.queue.count(SpanResult::Exported, count - lost);
        self.queue.count(result, lost);
    }

    /// Begins a pause that grows with each failure, and is at least as long as the collector has `asked`. It is spread, so that
    /// the proxies of a mesh do not all come back at once.
    fn back_off(&mut self, asked: Option<Duration>) {
        let own = backoff::exponential(INTERVAL, self.failures, MAX_BACKOFF) / 2;
        let least = asked.map_or(own, |asked| asked.clamp(own, PATIENCE));
        self.failures = self.failures.saturating_add(1);
        self.paused_until = Instant::now() + least + own.mul_f64(self.rng.unit());
    }

    /// Waits for the end of the pause, of the process, or for a reload that names another collector.
    async fn pause(&mut self) {
        loop {
            self.follow_reload();
            let left = self.paused_until.saturating_duration_since(Instant::now());
            if left.is_zero()
                || self
                    .stop
                    .run_until_cancelled(sleep(left.min(INTERVAL)))
                    .await
                    .is_none()
            {
                return;
            }
        }
    }

    fn log(&mut self, message: &'static str, spans: u64, detail: &str) {
        let is_due = (self.logged.get(message)).is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if let (true, Some(settings)) = (is_due, &self.settings) {
            self.logged.insert(message, Instant::now());
            let collector = settings.collector.server.url.address();
            let error = &detail[..detail.floor_char_boundary(512)];
            tracing::warn!(%collector, spans, error, "{message} (`telemetry.tracing.otlp`)");
        }
    }
}
