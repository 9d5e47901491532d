//! Finished spans on their way from the workers to the task that exports them.
//!
//! Each worker has a buffer of its own, which the exporter locks only to take it away.
//!
//! Invariants: a request never waits for the collector; every span is counted once, as exported or as lost.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::cells::WorkerId;
use super::labels::{Label, SpanResult};
use super::otlp::{self, OtlpSpan};

/// Bytes in a worker's buffer from which further spans are lost. A batch has about twice as many at most, which is below
/// the 4 MiB that gRPC servers accept by default.
const CAPACITY: usize = 1 << 20;
/// Bytes in a worker's buffer from which the exporter does not wait for its interval.
const URGENT: usize = CAPACITY / 4;

/// Buffers of all workers, and the counts of results.
#[derive(Debug)]
pub struct SpanQueue {
    buffers: Box<[CachePadded<Mutex<SpanBatch>>]>,
    filling: Notify,
    results: [AtomicU64; SpanResult::COUNT],
}

/// Encoded spans.
#[derive(Debug, Default)]
pub struct SpanBatch {
    spans: Vec<u8>,
    count: u64,
}

impl SpanBatch {
    /// Number of spans.
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Encodes the request for a collector; `resource` has the attributes of this process.
    pub fn into_request(self, resource: &[(String, String)]) -> Vec<u8> {
        otlp::export_request(resource, &self.spans)
    }
}

impl SpanQueue {
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            buffers: (0..workers.max(1)).map(|_| CachePadded::default()).collect(),
            filling: Notify::new(),
            results: Default::default(),
        }
    }

    /// Ends a span at this time since 1970, and queues it if there is room.
    pub fn push(&self, worker: WorkerId, span: OtlpSpan, end: Duration) {
        let mut buffer = self.buffers[worker.index() % self.buffers.len()].lock();
        let before = buffer.spans.len();
        if before >= CAPACITY {
            return self.count(SpanResult::QueueFull, 1);
        }
        span.append_to(&mut buffer.spans, end);
        buffer.count += 1;
        if before < URGENT && buffer.spans.len() >= URGENT {
            self.filling.notify_one();
        }
    }

    /// Completes when a buffer should be emptied soon.
    pub async fn filling(&self) {
        self.filling.notified().await;
    }

    /// Empties each buffer once, as the batches are asked for.
    pub fn batches(&self) -> impl Iterator<Item = SpanBatch> + Send {
        let mut buffers = self.buffers.iter();
        std::iter::from_fn(move || {
            let mut batch = SpanBatch::default();
            while batch.spans.len() < CAPACITY
                && let Some(buffer) = buffers.next()
            {
                let taken = std::mem::take(&mut *buffer.lock());
                batch.spans.extend(taken.spans);
                batch.count += taken.count;
            }
            (batch.count > 0).then_some(batch)
        })
    }

    /// Counts spans with this result.
    pub fn count(&self, result: SpanResult, spans: u64) {
        // Ordering: Relaxed; a lone counter.
        self.results[result.index()].fetch_add(spans, Ordering::Relaxed);
    }

    pub(crate) fn counted(&self, result: SpanResult) -> u64 {
        self.results[result.index()].load(Ordering::Relaxed)
    }
}
