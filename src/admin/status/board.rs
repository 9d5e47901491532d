//! Results of the latest judgement, ten minutes of history, and the conditions that other tasks report.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::findings::{FailoverWatch, MemberWatch, Notice, ProblemJournal, headline};
use bellwether_core::Moment;
use bellwether_core::status::words::{counted, with_countdown};
use bellwether_core::status::{AccessFileProblem, Dropped, FailureCounts, Finding, Impact, Tally};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::hangs::Hangs;
use crate::agenda::Planner;
use bellwether_telemetry::TrafficSum;

const MOST_REASONS: usize = 256;

/// Status of the proxy. No worker uses it.
#[derive(Debug, Default)]
pub struct StatusBoard {
    pub(super) state: Mutex<BoardState>,
    pub(crate) planner: Mutex<Planner>,
    /// Reported conditions, by their keys.
    pub(super) notices: Mutex<BTreeMap<String, Notice>>,
    /// Access files that are not in force as they are written.
    pub(super) access_files: Mutex<Vec<AccessFileProblem>>,
    /// Reasons that operators gave for orders, and the ends of the orders, by breaker.
    pub(crate) reasons: Mutex<BTreeMap<Arc<str>, (String, Moment)>>,
    /// Signal after each judgement; true after the last one.
    pub(crate) judged: watch::Sender<bool>,
}

#[derive(Debug, Default)]
pub(super) struct BoardState {
    pub(super) journal: ProblemJournal,
    /// Time of the latest judgement.
    pub(super) now: Moment,
    /// Time of day at [`Moment::ZERO`], in milliseconds since 1970.
    origin: u64,
    /// Length and traffic of the latest samples.
    pub(super) samples: VecDeque<(Duration, TrafficSum)>,
    /// Rate, rate of failures, p50 and p99 of each sample.
    pub(super) history: VecDeque<(Moment, [f32; 4])>,
    pub(super) episodes: Vec<ProblemEpisode>,
    /// First opening in a row and the failures before it, by breaker.
    pub(super) openings: BTreeMap<Arc<str>, (Moment, FailureCounts)>,
    /// Endpoints with trouble, by their IDs.
    pub(super) troubles: BTreeMap<u64, EndpointTrouble>,
    /// Members of clusters with a leader, by the IDs of their endpoints.
    pub(super) members: BTreeMap<u64, MemberWatch>,
    /// Failovers, by cluster.
    pub(super) failovers: BTreeMap<Arc<str>, FailoverWatch>,
    pub(super) hangs: Hangs,
    /// The clusters whose panic mode would not simply serve requests that are otherwise refused.
    pub(super) panic_reach: BTreeMap<Arc<str>, PanicReach>,
    pub(super) called: super::called::CalledWatches,
    /// Recent values of the counters of dropped things.
    pub(super) dropped: BTreeMap<Dropped, Tally>,
    /// Conditions of readiness, and since when each is missing.
    pub(super) awaited: BTreeMap<String, Moment>,
    /// Overview of this second, once a client has asked for it.
    pub(super) overview: Option<Arc<serde_json::Value>>,
}

/// The requests to which a cluster's panic mode applies.
#[derive(Debug, Clone, Copy)]
pub(super) enum PanicReach {
    /// None, because the cluster has a weight of 0 or its requests are diverted.
    Nobody,
    /// Among others, those that a fallback cluster would take.
    RoutesWithFallback,
}

/// A time in which a problem had one impact.
#[derive(Debug)]
pub(super) struct ProblemEpisode {
    pub(super) id: String,
    /// Cluster or route; none for the process.
    pub(super) subject: Option<String>,
    pub(super) impact: Impact,
    pub(super) from: Moment,
    pub(super) to: Moment,
}

#[derive(Debug)]
pub(super) struct EndpointTrouble {
    pub(super) what: String,
    /// First removal in a row; none while the endpoint stays in service.
    pub(super) out_since: Option<Moment>,
    pub(super) due_since: Option<Moment>,
    /// True if `what` is only the last known state, which no request has tested lately.
    pub(super) awaits_traffic: bool,
}

impl StatusBoard {
    /// Reports a condition that cannot be read from the snapshot, or its end. A later report with the key replaces it.
    pub fn report(&self, key: &str, notice: Option<Notice>) {
        let mut notices = self.notices.lock();
        match notice {
            Some(notice) => notices.insert(key.to_owned(), notice),
            None => notices.remove(key),
        };
    }

    /// Reports the problems of all access files, in place of the earlier ones.
    pub fn report_access_files(&self, problems: Vec<AccessFileProblem>) {
        *self.access_files.lock() = problems;
    }

    /// True if this is the latest report with the key.
    pub fn has(&self, key: &str, notice: &Notice) -> bool {
        self.notices.lock().get(key) == Some(notice)
    }

    /// Ends the reported conditions whose subject no longer exists.
    pub fn retain(&self, exists: impl Fn(&Notice) -> bool) {
        self.notices.lock().retain(|_, notice| exists(notice));
    }

    /// Reasons of the orders for breakers, for the next process. Their number is limited, so that they fit into a handover.
    pub fn breaker_reasons(&self) -> BTreeMap<String, String> {
        let reasons = self.reasons.lock();
        let given = reasons.iter().filter(|(_, (reason, _))| !reason.is_empty());
        given
            .take(MOST_REASONS)
            .map(|(name, (reason, _))| (name.to_string(), reason.clone()))
            .collect()
    }

    /// Takes over the reasons of the previous process. The orders are part of their breakers.
    pub fn restore_breaker_reasons(&self, reasons: &BTreeMap<String, String>, now: Moment) {
        let until = now.plus(crate::overrides::MAX_TTL);
        self.reasons.lock().extend(
            reasons
                .iter()
                .map(|(name, reason)| (name.as_str().into(), (reason.clone(), until))),
        );
    }

    /// True while a stream is open.
    pub fn has_readers(&self) -> bool {
        self.judged.receiver_count() > 0
    }

    /// The open problems, the worst first, with their countdowns filled in. Secrets are not masked yet.
    pub fn findings(&self) -> Vec<Finding> {
        let state = self.state.lock();
        let open = state.journal.open().into_iter();
        open.map(|problem| {
            let mut finding = problem.finding.clone();
            let left = finding.until.map(|until| until.since(state.now));
            finding.does = with_countdown(&finding.does, left.unwrap_or_default());
            finding
        })
        .collect()
    }

    /// The worst problem in one line, for a service manager.
    pub fn summary(&self) -> String {
        let state = self.state.lock();
        let open = state.journal.open();
        let Some((first, others)) = open.split_first() else {
            return headline(&open);
        };
        let line = format!("{} ({})", first.finding.title, first.finding.effect());
        match others.len() {
            0 => line,
            more => format!("{line}, and {}", counted(more as u64, "more problem")),
        }
    }
}

impl BoardState {
    /// Sets the time. The origin moves only if the system clock was set, so that dates stay the same between patches.
    pub(super) fn advance(&mut self, now: Moment) {
        let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let origin = today.saturating_sub(now.since(Moment::ZERO)).as_millis() as u64;
        if origin.abs_diff(self.origin) > 1000 {
            self.origin = origin;
        }
        (self.now, self.overview) = (now, None);
    }

    /// Milliseconds since 1970.
    pub(super) fn date(&self, moment: Moment) -> u64 {
        self.origin + moment.as_nanos() / 1_000_000
    }

    /// Moment of a date in seconds since 1970.
    pub(super) fn moment(&self, seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds).saturating_sub(Duration::from_millis(self.origin)))
    }
}
