//! The access log: one line per request, written by a separate thread.
//!
//! A worker formats into its own buffer and hands the buffer over when it is full or a second old; one thread writes the
//! buffers and returns them. So a request costs only the formatting: no lock, no system call, no allocation. If the disk
//! or the reader of standard output is slower than the traffic, the queue of buffers fills, and lines are lost and
//! counted instead of requests being delayed.
//!
//! Invariants: `write` and `flush` never block; at most `QUEUE` buffers of about `BUFFER` bytes exist per process, and
//! one per worker; a line is written whole or not at all unless the output itself fails in the middle.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

use bellwether_core::{Prng, Reason};
use parking_lot::Mutex;

use super::access_formats::{self, AccessKey};
use super::access_line::{self, AccessRecord, LogDateCache};
use super::{ProcessMetrics, Timeline, WorkerId};

/// Size at which a buffer is handed over, in bytes.
const BUFFER: usize = 32 * 1024;

/// Maximum number of buffers that wait for the writer.
const QUEUE: usize = 128;

/// Selection and format of the logged requests. Passed with every call, from the snapshot of the request.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessSettings {
    /// Format of the lines.
    pub format: AccessFormat,
    /// Requests that are considered at all.
    pub only: AccessFilter,
    /// Share of requests that are logged, 0 to 1. Errors are always logged.
    pub sample: f64,
}

impl Default for AccessSettings {
    fn default() -> Self {
        Self {
            format: AccessFormat::Json,
            only: AccessFilter::All,
            sample: 1.0,
        }
    }
}

/// Format of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessFormat {
    /// Text for people.
    Text,
    /// JSON for programs.
    Json,
    /// The combined format of Apache and nginx.
    Combined,
    /// Only some of the built-in fields.
    Chosen {
        /// The fields, in their order.
        keys: Arc<[AccessKey]>,
        /// JSON, or else `key=value`.
        is_json: bool,
    },
}

/// Requests that are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessFilter {
    /// All requests.
    All,
    /// Requests that are errors according to [`is_error`].
    Errors,
    /// Requests that took longer than this.
    Slow(Duration),
}

/// True if a request counts as an error in the log: the proxy ended it itself, the status is 5xx, or the gRPC status
/// means the same (UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS).
pub(crate) fn is_error(status: u16, grpc_status: Option<u32>, reason: Option<Reason>) -> bool {
    reason.is_some() || status >= 500 || matches!(grpc_status, Some(2 | 4 | 12 | 13 | 14 | 15))
}

/// Destination of the lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessOutput {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// A file to which lines are appended. It is created if missing, and reopened on request (log rotation).
    File(PathBuf),
}

/// An output that has been opened.
#[derive(Debug)]
pub struct Sink {
    output: AccessOutput,
    file: Option<File>,
}

impl Sink {
    /// Opens an output, so that a reload can be refused before anything changes.
    ///
    /// # Errors
    /// The file cannot be opened for appending.
    pub fn open(output: AccessOutput) -> io::Result<Self> {
        let file = match &output {
            AccessOutput::Stdout | AccessOutput::Stderr => None,
            // Opening a named pipe waits for its reader, so it is left to the thread of the log.
            AccessOutput::File(path) if path.metadata().is_ok_and(|file| file.file_type().is_fifo()) => None,
            AccessOutput::File(path) => Some(append_to(path)?),
        };
        Ok(Self { output, file })
    }

    fn write_all(&mut self, lines: &[u8]) -> io::Result<()> {
        match (&self.output, &mut self.file) {
            (AccessOutput::Stdout, _) => {
                let mut out = io::stdout().lock();
                out.write_all(lines).and_then(|()| out.flush())
            }
            (AccessOutput::Stderr, _) => io::stderr().lock().write_all(lines),
            (AccessOutput::File(_), Some(file)) => file.write_all(lines),
            // The file is not open. Try with every buffer, because it may have become possible.
            (AccessOutput::File(_), None) => {
                self.reopen()?;
                self.file.as_mut().map_or(Ok(()), |file| file.write_all(lines))
            }
        }
    }

    fn reopen(&mut self) -> io::Result<()> {
        if let AccessOutput::File(path) = &self.output {
            self.file = None;
            self.file = Some(append_to(path)?);
        }
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    // Readable for a log collector in the group of the proxy, but not for all users: lines contain addresses.
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
}

enum LogMessage {
    /// A buffer and the number of its lines.
    Lines(Vec<u8>, u64),
    /// A field of [`AccessLogState`] has changed.
    Look,
    /// Answered when everything before this message is written.
    Written(SyncSender<()>),
}

/// State shared by workers, writer and control plane.
#[derive(Debug)]
struct AccessLogState {
    queue: SyncSender<LogMessage>,
    /// Written buffers, for reuse.
    empty: Mutex<Vec<Vec<u8>>>,
    /// True if the file is to be reopened.
    reopen: AtomicBool,
    /// Output that is to replace the current one.
    next: Mutex<Option<Sink>>,
    metrics: Arc<ProcessMetrics>,
}

/// Access log of one process. Clones share it; its thread ends when the last clone and the last [`AccessWriter`] are dropped.
#[derive(Clone, Debug)]
pub struct AccessLog {
    shared: Arc<AccessLogState>,
}

impl AccessLog {
    /// Starts the thread of the log.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(sink: Sink, metrics: Arc<ProcessMetrics>) -> io::Result<Self> {
        Self::start_with(sink, metrics, QUEUE)
    }

    fn start_with(sink: Sink, metrics: Arc<ProcessMetrics>, queue: usize) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(queue);
        let shared = Arc::new(AccessLogState {
            queue: sender,
            empty: Mutex::new(Vec::new()),
            reopen: AtomicBool::new(false),
            next: Mutex::new(None),
            metrics,
        });
        // Weak, so that the thread ends when all senders are dropped.
        let seen = Arc::downgrade(&shared);
        thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || write_out(sink, &receiver, &seen))
            .map(crate::threads::detach)?;
        Ok(Self { shared })
    }

    /// Writer for one worker. To be created once, on the worker's thread.
    pub fn writer(&self, worker: WorkerId) -> AccessWriter {
        let page = Page {
            lines: Vec::with_capacity(BUFFER + BUFFER / 4),
            count: 0,
            date: LogDateCache::default(),
            // Seeded by the worker: the sample need not be secret, only independent of the traffic.
            rng: Prng::new(worker.index() as u64),
        };
        AccessWriter {
            shared: Arc::clone(&self.shared),
            worker,
            page: RefCell::new(page),
        }
    }

    /// Reopens the file after a rotation. Returns before the file is reopened.
    pub fn reopen(&self) {
        self.shared.reopen.store(true, Ordering::Release);
        self.wake();
    }

    /// Sends all further lines to another output.
    pub fn replace(&self, sink: Sink) {
        *self.shared.next.lock() = Some(sink);
        self.wake();
    }

    fn wake(&self) {
        match self.shared.queue.try_send(LogMessage::Look) {
            // A full queue means that the writer is awake and will look before its next buffer.
            Ok(()) | Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {}
        }
    }

    /// Waits until all buffers handed over so far are written; false if that takes longer than `wait_limit`. Blocks the
    /// thread, so it is only for the end of the process and not for workers.
    pub fn settle(&self, wait_limit: Duration) -> bool {
        const PAUSE: Duration = Duration::from_millis(2);
        let (sender, receiver) = sync_channel(1);
        let mut left = wait_limit;
        loop {
            match self.shared.queue.try_send(LogMessage::Written(sender.clone())) {
                Ok(()) => return receiver.recv_timeout(left).is_ok(),
                Err(TrySendError::Disconnected(_)) => return false,
                Err(TrySendError::Full(_)) if left.is_zero() => return false,
                Err(TrySendError::Full(_)) => {
                    thread::sleep(PAUSE.min(left));
                    left = left.saturating_sub(PAUSE);
                }
            }
        }
    }
}

/// Lines that a worker has not handed over yet.
#[derive(Debug)]
struct Page {
    lines: Vec<u8>,
    count: u64,
    date: LogDateCache,
    rng: Prng,
}

/// Access log of one worker.
#[derive(Debug)]
pub struct AccessWriter {
    shared: Arc<AccessLogState>,
    worker: WorkerId,
    page: RefCell<Page>,
}

impl AccessWriter {
    /// Writes the line of a request, if the settings select it. Never blocks.
    pub fn write(&self, settings: &AccessSettings, record: &AccessRecord<'_>) {
        self.report(Some(settings), record, None);
    }

    /// Gives a request with its finished timeline to the tap, and to the log if that has `settings`. Never blocks.
    pub fn report(
        &self,
        settings: Option<&AccessSettings>,
        record: &AccessRecord<'_>,
        timeline: Option<&Timeline>,
    ) {
        if let Some(timeline) = timeline.filter(|timeline| timeline.is_watched) {
            self.shared.metrics.tap.publish(record, timeline);
        }
        let Some(settings) = settings else { return };
        let mut page = self.page.borrow_mut();
        let page = &mut *page;
        if !wants(settings, record, &mut page.rng) {
            return;
        }
        match &settings.format {
            AccessFormat::Text => access_line::text(&mut page.lines, &mut page.date, record, timeline),
            AccessFormat::Json => access_line::json(&mut page.lines, &mut page.date, record, timeline),
            AccessFormat::Combined => access_formats::combined(&mut page.lines, &mut page.date, record),
            AccessFormat::Chosen { keys, is_json } => {
                access_formats::chosen(&mut page.lines, &mut page.date, record, timeline, keys, *is_json);
            }
        }
        page.count += 1;
        if page.lines.len() >= BUFFER {
            self.hand_over(page);
        }
    }

    /// Hands over the current buffer. To be called about once a second, so that lines appear soon even with little traffic.
    pub fn flush(&self) {
        let mut page = self.page.borrow_mut();
        if page.count > 0 {
            self.hand_over(&mut page);
        }
    }

    fn hand_over(&self, page: &mut Page) {
        // Never waits: a lock that is taken counts as an empty pool.
        let empty = self.shared.empty.try_lock().and_then(|mut empty| empty.pop());
        let lines = std::mem::replace(&mut page.lines, empty.unwrap_or_default());
        let count = std::mem::take(&mut page.count);
        match self.shared.queue.try_send(LogMessage::Lines(lines, count)) {
            Ok(()) => {}
            Err(TrySendError::Full(message) | TrySendError::Disconnected(message)) => {
                self.shared.metrics.access_log_dropped(self.worker, count);
                if let LogMessage::Lines(mut lines, _) = message {
                    lines.clear();
                    page.lines = lines;
                }
            }
        }
    }
}

impl Drop for AccessWriter {
    fn drop(&mut self) {
        self.flush();
    }
}

fn wants(settings: &AccessSettings, record: &AccessRecord<'_>, rng: &mut Prng) -> bool {
    let error = is_error(record.status, record.grpc_status, record.reason);
    let listed = match settings.only {
        AccessFilter::All => true,
        AccessFilter::Errors => error,
        AccessFilter::Slow(than) => record.t_total > than,
    };
    listed && (error || settings.sample >= 1.0 || rng.chance(settings.sample))
}

/// Body of the writer thread.
fn write_out(mut sink: Sink, queue: &Receiver<LogMessage>, shared: &std::sync::Weak<AccessLogState>) {
    let mut failing = false;
    let mut reported = 0;
    loop {
        let waiting = queue.try_recv();
        if waiting.is_err()
            && !failing
            && let Some(shared) = shared.upgrade()
        {
            // The output has caught up.
            let lost = shared.metrics.lost_log_lines().access;
            let lines = lost - std::mem::replace(&mut reported, lost);
            if lines > 0 {
                tracing::error!(reported = tracing::field::Empty, lines, output = ?sink.output, "lines of the access log were lost");
            }
        }
        let Ok(message) = waiting.or_else(|_empty| queue.recv()) else {
            return;
        };
        // None at the very end, when the last lines still have to be written.
        let shared = shared.upgrade();
        if let Some(shared) = &shared {
            let next = shared.next.lock().take();
            if let Some(next) = next {
                sink = next;
            }
            if shared.reopen.swap(false, Ordering::Acquire)
                && let Err(problem) = sink.reopen()
            {
                tracing::error!(output = ?sink.output, %problem, "cannot open the access log again");
            }
        }
        let (mut lines, count) = match message {
            LogMessage::Lines(lines, count) => (lines, count),
            LogMessage::Look => continue,
            LogMessage::Written(done) => {
                // The caller may have stopped waiting.
                _ = done.try_send(());
                continue;
            }
        };
        match sink.write_all(&lines) {
            Ok(()) => failing = false,
            Err(problem) => {
                if !failing {
                    // One message per outage and not per buffer; the counter has the number of lines.
                    tracing::error!(reported = tracing::field::Empty, output = ?sink.output, %problem, "cannot write the access log");
                }
                failing = true;
                if let Some(shared) = &shared {
                    shared.metrics.access_log_dropped(WorkerId::CONTROL, count);
                }
            }
        }
        if let Some(shared) = shared {
            lines.clear();
            let mut empty = shared.empty.lock();
            // Large buffers and the many buffers of a burst are freed.
            if empty.len() < 8 && lines.capacity() <= 2 * BUFFER {
                empty.push(lines);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{Recorder, RecorderSettings};
    use super::*;

    const TIME_LIMIT: Duration = Duration::from_secs(30);
    const W0: WorkerId = WorkerId::new(0);

    fn log(path: &std::path::Path, queue: usize) -> (AccessLog, Recorder) {
        let recorder = Recorder::new(RecorderSettings::default());
        let sink = Sink::open(AccessOutput::File(path.to_owned())).unwrap();
        (
            AccessLog::start_with(sink, recorder.process(), queue).unwrap(),
            recorder,
        )
    }

    fn status(status: u16) -> AccessRecord<'static> {
        AccessRecord {
            status,
            method: b"GET",
            path: b"/",
            ..AccessRecord::default()
        }
    }

    fn dropped(recorder: &Recorder) -> u64 {
        recorder.process().cells.sum(|block| &block.access_log_dropped)
    }

    #[test]
    fn lines_of_a_worker_arrive_whole_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let (log, recorder) = log(&path, QUEUE);
        let writer = log.writer(W0);
        for n in 0..3000 {
            writer.write(
                &AccessSettings::default(),
                &AccessRecord {
                    bytes_out: n,
                    ..status(200)
                },
            );
        }
        writer.flush();
        assert!(log.settle(TIME_LIMIT));
        let text = fs::read_to_string(&path).unwrap();
        for (n, line) in text.lines().enumerate() {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["bytes_out"], n);
        }
        assert_eq!(text.lines().count(), 3000);
        assert_eq!(dropped(&recorder), 0);
    }

    #[test]
    fn a_writer_that_is_dropped_hands_over_its_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let (log, _recorder) = log(&path, QUEUE);
        let writer = log.writer(W0);
        writer.write(
            &AccessSettings {
                format: AccessFormat::Text,
                ..AccessSettings::default()
            },
            &status(200),
        );
        drop(writer);
        assert!(log.settle(TIME_LIMIT));
        assert!(fs::read_to_string(&path).unwrap().contains("\"GET / "));
    }

    #[test]
    fn an_output_that_stands_still_costs_lines_not_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fifo");
        assert!(
            std::process::Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        // The pipe has no reader, so it cannot even be opened.
        let (log, recorder) = log(&path, 2);
        let writer = log.writer(W0);
        let total = 20_000;
        for _ in 0..total {
            writer.write(&AccessSettings::default(), &status(200));
        }
        writer.flush();
        let lost = dropped(&recorder);
        assert!(lost > total / 2, "{lost}");
        assert!(!log.settle(Duration::from_millis(1)));
    }

    #[test]
    fn a_full_disk_costs_lines_and_is_counted() {
        let (log, recorder) = log(std::path::Path::new("/dev/full"), QUEUE);
        let writer = log.writer(W0);
        writer.write(&AccessSettings::default(), &status(200));
        writer.flush();
        assert!(log.settle(TIME_LIMIT));
        assert_eq!(dropped(&recorder), 1);
    }

    #[test]
    fn a_renamed_file_is_left_on_reopen_and_an_output_can_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let (log, _recorder) = log(&path, QUEUE);
        let writer = log.writer(W0);
        let line = |status: u16| {
            writer.write(&AccessSettings::default(), &self::status(status));
            writer.flush();
            assert!(log.settle(TIME_LIMIT));
        };
        line(201);
        fs::rename(&path, dir.path().join("access.log.1")).unwrap();
        line(202);
        log.reopen();
        line(203);
        log.replace(Sink::open(AccessOutput::File(dir.path().join("other.log"))).unwrap());
        line(204);
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        let old = read("access.log.1");
        assert!(old.contains(":201") && old.contains(":202") && !old.contains(":203"));
        assert!(read("access.log").contains(":203") && read("other.log").contains(":204"));
    }

    #[test]
    fn errors_are_never_sampled_away_and_only_means_only() {
        let mut rng = Prng::new(1);
        let mut wants = |only, sample, record: &AccessRecord<'_>| {
            let settings = AccessSettings {
                format: AccessFormat::Json,
                only,
                sample,
            };
            (0..1000)
                .filter(|_| super::wants(&settings, record, &mut rng))
                .count()
        };
        let refused = AccessRecord {
            reason: Some(Reason::NoRoute),
            ..status(404)
        };
        let grpc = AccessRecord {
            grpc_status: Some(14),
            ..status(200)
        };
        let slow = AccessRecord {
            t_total: Duration::from_secs(2),
            ..status(200)
        };
        for record in [&refused, &grpc, &status(500)] {
            assert_eq!(wants(AccessFilter::All, 0.0, record), 1000);
            assert_eq!(wants(AccessFilter::Errors, 0.0, record), 1000);
        }
        assert_eq!(wants(AccessFilter::All, 0.0, &status(404)), 0);
        assert_eq!(wants(AccessFilter::Errors, 1.0, &status(404)), 0);
        assert_eq!(
            wants(AccessFilter::Slow(Duration::from_secs(1)), 1.0, &slow),
            1000
        );
        assert_eq!(wants(AccessFilter::Slow(Duration::from_secs(2)), 1.0, &slow), 0);
        let drawn = wants(AccessFilter::All, 0.1, &status(200));
        assert!((50..200).contains(&drawn), "{drawn}");
    }
}
