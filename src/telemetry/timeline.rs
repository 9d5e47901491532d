//! The attempts and waits of one request or TCP connection: the record behind both the access log and the tap.
//!
//! Invariant: a timeline has at most [`MAX_ATTEMPTS`] attempts, the first ones and the latest.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;

use crate::access_line::{self as line, count, string, time};

const MAX_ATTEMPTS: usize = 10;
/// Shorter waits explain nothing.
const SHORTEST_WAIT: Duration = Duration::from_millis(1);

/// Occasion of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptKind {
    First,
    Retry,
    Hedge,
    /// Any attempt at the cluster of a fallback.
    Fallback,
}

impl AttemptKind {
    const fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Retry => "retry",
            Self::Hedge => "hedge",
            Self::Fallback => "fallback",
        }
    }
}

/// What a request waits for, other than an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitKind {
    /// The check of its credentials.
    Authentication,
    /// An injected delay.
    Fault,
    /// A place under the limits of the cluster.
    Queue,
    /// A leader, or a member that is fresh enough.
    Hold,
    /// The time of a retry.
    Backoff,
    /// An endpoint that accepts connections again.
    Restart,
    /// Proof that a response keeps the promised consistency.
    Confirmation,
    /// The response to another request, which the cache will share.
    Cache,
}

impl WaitKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::Fault => "fault",
            Self::Queue => "queue",
            Self::Hold => "hold",
            Self::Backoff => "backoff",
            Self::Restart => "restart",
            Self::Confirmation => "confirmation",
            Self::Cache => "cache",
        }
    }
}

/// One attempt. Empty words and `None` are left out of a line.
#[derive(Debug)]
pub struct AttemptRecord {
    pub(crate) cluster: Arc<str>,
    pub(crate) endpoint: Arc<str>,
    kind: AttemptKind,
    began: Moment,
    ended: Option<Moment>,
    /// Rule that chose the endpoint; only for the tap.
    pub chosen_by: &'static str,
    pub status: Option<u16>,
    pub grpc_status: Option<u8>,
    /// Why there was no response, or why it could not be used.
    pub reason: &'static str,
}

impl AttemptRecord {
    /// An attempt that is running.
    pub fn new(cluster: &Arc<str>, endpoint: &Arc<str>, kind: AttemptKind, began: Moment) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            endpoint: Arc::clone(endpoint),
            kind,
            began,
            ended: None,
            chosen_by: "",
            status: None,
            grpc_status: None,
            reason: "",
        }
    }

    fn took(&self) -> Option<Duration> {
        self.ended.map(|ended| ended.since(self.began))
    }
}

/// What has happened to a request on its way to the endpoints.
#[derive(Debug, Default)]
pub struct Timeline {
    pub(crate) attempts: Vec<AttemptRecord>,
    /// Attempts that a later one has displaced.
    omitted: u64,
    /// Sum for each kind.
    waits: Vec<(WaitKind, Duration)>,
    waiting: Option<(WaitKind, Moment)>,
    /// Arrival and end of the request, once it has ended.
    pub(crate) span: Option<(Moment, Moment)>,
    /// A tap was open when the request arrived, so nothing is missing.
    pub is_watched: bool,
    /// This is the proxy's own request to an authentication service.
    pub is_to_login_service: bool,
    /// Verified name of the user.
    pub user: Box<[u8]>,
    /// Word for the rule or the setting that stopped a retry.
    pub retry_refused: &'static str,
    /// `x-request-id` as it arrived, also if it is replaced: only this ID can be known before the request is sent.
    pub client_request_id: Box<[u8]>,
    /// `read` or `write`, in a cluster with a leader.
    pub operation: &'static str,
    /// Level that a read was promised.
    pub consistency: &'static str,
    /// Label of a response that keeps less than that.
    pub consistency_label: Box<[u8]>,
    /// Details of the reason for which the proxy ended the request.
    pub detail: Option<Arc<str>>,
}

impl Timeline {
    pub const fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub fn begin_attempt(&mut self, attempt: AttemptRecord) {
        if self.attempts.len() == MAX_ATTEMPTS {
            self.attempts.pop();
            self.omitted += 1;
        }
        self.attempts.push(attempt);
    }

    /// Ends the latest attempt at an endpoint, unless it has ended before, and returns it for its result.
    pub fn end_attempt(&mut self, endpoint: &str, now: Moment) -> Option<&mut AttemptRecord> {
        let latest = self.latest_at(endpoint)?;
        let attempt = &mut self.attempts[latest];
        attempt.ended.get_or_insert(now);
        Some(attempt)
    }

    /// Ends the attempts that still run.
    pub fn cancel_attempts(&mut self, now: Moment) {
        for attempt in self.attempts.iter_mut().filter(|attempt| attempt.ended.is_none()) {
            attempt.ended = Some(now);
            attempt.reason = "cancelled";
        }
    }

    pub const fn begin_wait(&mut self, kind: WaitKind, now: Moment) {
        self.waiting = Some((kind, now));
    }

    /// Forgets the wait that has begun, because its step was ready at once.
    pub const fn discard_wait(&mut self) {
        self.waiting = None;
    }

    pub fn end_wait(&mut self, now: Moment) {
        let waited = self.waiting.take().map(|(kind, since)| (kind, now.since(since)));
        let Some((kind, waited)) = waited.filter(|(_, waited)| *waited >= SHORTEST_WAIT) else {
            return;
        };
        match self.waits.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, sum)) => *sum += waited,
            None => self.waits.push((kind, waited)),
        }
    }

    /// Ends the request, and whatever was under way when its client left.
    pub fn finish(&mut self, arrived: Moment, now: Moment) {
        self.cancel_attempts(now);
        self.end_wait(now);
        self.span = Some((arrived, now));
    }

    fn latest_at(&self, endpoint: &str) -> Option<usize> {
        (self.attempts.iter()).rposition(|attempt| &*attempt.endpoint == endpoint)
    }

    /// All attempts but the one at `endpoint` that the rest of a log line describes.
    pub(crate) fn earlier(&self, endpoint: &str) -> Vec<&AttemptRecord> {
        let mut attempts: Vec<_> = self.attempts.iter().collect();
        if let Some(described) = self.latest_at(endpoint) {
            attempts.remove(described);
        }
        attempts
    }

    pub(crate) fn veto(&self) -> &'static [u8] {
        self.retry_refused.as_bytes()
    }

    /// Writes the fields for a line of the access log in JSON.
    #[cold]
    pub(crate) fn log_json(&self, out: &mut Vec<u8>, endpoint: &str) {
        json_attempts(out, ",\"earlier_attempts\":", &self.earlier(endpoint), |_, _| {});
        string(out, ",\"retry_refused\":", self.veto());
    }

    /// The same as text.
    #[cold]
    pub(crate) fn log_text(&self, out: &mut Vec<u8>, endpoint: &str) {
        text_attempts(out, " earlier_attempts=", &self.earlier(endpoint));
        line::name(out, " retry_refused=", self.veto());
    }

    /// Writes the fields for a line of the tap.
    pub(crate) fn tap_json(&self, out: &mut Vec<u8>) {
        string(out, ",\"client_request_id\":", &self.client_request_id);
        string(out, ",\"user\":", &self.user);
        let all: Vec<_> = self.attempts.iter().collect();
        json_attempts(out, ",\"all_attempts\":", &all, |out, attempt| {
            let start = self.span.map(|(arrived, _)| attempt.began.since(arrived));
            time(out, ",\"t_start\":", start);
            string(out, ",\"chosen_by\":", attempt.chosen_by.as_bytes());
        });
        if self.omitted > 0 {
            count(out, ",\"omitted_attempts\":", self.omitted);
        }
        string(out, ",\"retry_refused\":", self.veto());
        for (nth, (kind, waited)) in self.waits.iter().enumerate() {
            let before = if nth == 0 { ",\"waits\":{" } else { "," };
            string(out, before, kind.name().as_bytes());
            time(out, ":", Some(*waited));
        }
        out.extend((!self.waits.is_empty()).then_some(b'}'));
        string(out, ",\"operation\":", self.operation.as_bytes());
        string(out, ",\"consistency\":", self.consistency.as_bytes());
        string(out, ",\"consistency_label\":", &self.consistency_label);
        string(
            out,
            ",\"detail\":",
            self.detail.as_deref().unwrap_or("").as_bytes(),
        );
    }
}

/// Writes a list of objects, unless it is empty. `more` adds fields to each.
pub(crate) fn json_attempts(
    out: &mut Vec<u8>,
    key: &str,
    attempts: &[&AttemptRecord],
    more: impl Fn(&mut Vec<u8>, &AttemptRecord),
) {
    if attempts.is_empty() {
        return;
    }
    out.extend(key.bytes());
    for (nth, attempt) in attempts.iter().enumerate() {
        out.push(if nth == 0 { b'[' } else { b',' });
        string(out, "{\"kind\":", attempt.kind.name().as_bytes());
        string(out, ",\"cluster\":", attempt.cluster.as_bytes());
        string(out, ",\"endpoint\":", attempt.endpoint.as_bytes());
        if let Some(status) = attempt.status {
            count(out, ",\"status\":", status.into());
        }
        if let Some(status) = attempt.grpc_status {
            count(out, ",\"grpc_status\":", status.into());
        }
        string(out, ",\"reason\":", attempt.reason.as_bytes());
        time(out, ",\"t_total\":", attempt.took());
        more(out, attempt);
        out.push(b'}');
    }
    out.push(b']');
}

/// Writes `"first 10.0.0.1:80 503 1.200ms, hedge 10.0.0.2:80 cancelled 0.300ms"`, unless there are none. The value has no `=`,
/// so a search for a field of the line finds nothing in it.
pub(crate) fn text_attempts(out: &mut Vec<u8>, key: &str, attempts: &[&AttemptRecord]) {
    let mut text = Vec::new();
    for (nth, attempt) in attempts.iter().enumerate() {
        let before = if nth == 0 { "" } else { ", " };
        text.extend(
            [before, attempt.kind.name(), " ", &attempt.endpoint]
                .concat()
                .bytes(),
        );
        if let Some(status) = attempt.status {
            count(&mut text, " ", status.into());
        }
        if let Some(status) = attempt.grpc_status {
            count(&mut text, " grpc:", status.into());
        }
        line::name(&mut text, " ", attempt.reason.as_bytes());
        time(&mut text, " ", attempt.took());
        text.extend(b"ms");
    }
    line::name(out, key, &text);
}
