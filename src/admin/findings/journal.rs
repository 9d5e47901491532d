//! Problems over time: since when each one lasts, how many requests it has cost, and what the log says about it.
//!
//! A problem gets a line when it begins, changes and ends, and reminders after 1, 2, 4, ... minutes. One that keeps
//! changing or returning gets a line a minute. Invariant: lines are delayed or merged, but the last one about a problem
//! tells its final state, with all failures counted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::RouteFacts;
use super::service::REQUESTS_FAIL;
use bellwether_core::moment::Moment;
use bellwether_core::status::words::{counted, span, with_countdown};
use bellwether_core::status::{Finding, Impact};

/// Time for which a problem must be absent before it counts as resolved.
const SETTLES: Duration = Duration::from_millis(1500);
/// Time without a change after which the earlier lines about a problem no longer count.
const CALM: Duration = Duration::from_secs(300);
/// Number of lines about changes of a problem that are written without delay.
const PROMPT_LINES: u32 = 8;
/// Greatest number of lines per judgement.
const MOST_LINES: usize = 20;
const MINUTE: Duration = Duration::from_secs(60);

/// Open and recent problems.
#[derive(Debug, Default)]
pub(crate) struct ProblemJournal {
    entries: BTreeMap<String, JournalEntry>,
}

/// A problem that lasts.
#[derive(Debug, Clone)]
pub(crate) struct OpenProblem {
    /// Latest description.
    pub(crate) finding: Finding,
    /// Start of the problem.
    pub(crate) since: Moment,
    /// Failed requests of its routes so far.
    pub(crate) failed: u64,
}

/// A line for the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JournalLine {
    /// Identity of the problem.
    pub(crate) id: String,
    /// Kind of the problem.
    pub(crate) cause: &'static str,
    /// Impact according to the previous line; none for a new problem.
    pub(crate) before: Option<Impact>,
    /// Present impact; none if the problem is resolved.
    pub(crate) impact: Option<Impact>,
    /// The change in one sentence.
    pub(crate) summary: String,
    /// The summary with evidence and advice.
    pub(crate) text: String,
}

#[derive(Debug)]
struct JournalEntry {
    problem: OpenProblem,
    /// Worst impact so far, with the title and the cause under which the end is reported.
    worst: (Impact, String, &'static str),
    /// Time since which only old evidence keeps the problem open. Its reported duration ends there.
    quiet_since: Option<Moment>,
    absent_since: Option<Moment>,
    is_hidden: bool,
    /// Number of beginnings since an end was last logged.
    beginnings: u32,
    logged: LoggedState,
}

#[derive(Debug, Clone, Copy, Default)]
struct LoggedState {
    state: Option<(Impact, &'static str)>,
    at: Moment,
    changed: Moment,
    changes: u32,
    reminders: u32,
}

impl ProblemJournal {
    /// Takes the result of a judgement, and returns the lines that are due.
    pub(crate) fn observe(
        &mut self,
        mut findings: Vec<Finding>,
        routes: &[RouteFacts],
        now: Moment,
    ) -> Vec<JournalLine> {
        let is_open = |id: &str| self.entries.get(id).is_some_and(|entry| !entry.is_resolved(now));
        findings.retain(|finding| finding.may_begin || is_open(&finding.id));
        let found: BTreeSet<String> = findings.iter().map(|finding| finding.id.clone()).collect();
        let mut settling = BTreeSet::new();
        for (id, entry) in self.entries.iter_mut().filter(|(id, _)| !found.contains(*id)) {
            entry.absent_since.get_or_insert(now);
            if !entry.is_resolved(now) {
                settling.extend(
                    entry
                        .problem
                        .finding
                        .routes
                        .iter()
                        .map(|route| (route.clone(), id.clone())),
                );
            }
        }
        let mut newly_failed: BTreeMap<&str, u64> = routes
            .iter()
            .map(|route| (&*route.name, route.newly_failed))
            .collect();
        // The last failures of a problem are seen after its end. They belong to it, and begin no other one.
        for (route, id) in &settling {
            if let Some(entry) = self.entries.get_mut(id).filter(|entry| !entry.is_hidden) {
                entry.problem.failed += newly_failed.remove(&**route).unwrap_or(0);
            }
        }
        for finding in findings {
            let is_hidden = finding.explained_by.iter().any(|id| found.contains(id));
            let failed = finding
                .routes
                .iter()
                .filter_map(|route| newly_failed.get(&**route))
                .sum();
            let is_aftermath = finding.cause == REQUESTS_FAIL && failed == 0;
            let is_known = self
                .entries
                .get(&finding.id)
                .is_some_and(|entry| !entry.is_resolved(now));
            if is_known || !(is_hidden || is_aftermath) {
                let is_quiet = !finding.may_begin && failed == 0;
                let entry = self.update(finding, now);
                entry.quiet_since = is_quiet.then(|| entry.quiet_since.unwrap_or(now));
                entry.is_hidden = is_hidden;
                entry.problem.failed += if is_hidden { 0 } else { failed };
            }
        }
        self.entries
            .retain(|_, entry| entry.beginnings > 0 || now.since(entry.logged.at) < CALM);
        let mut due: Vec<_> = self
            .entries
            .values_mut()
            .filter(|entry| entry.is_due(now))
            .collect();
        due.sort_by_key(|entry| entry.state(now).map(|(impact, _)| impact));
        due.into_iter()
            .take(MOST_LINES)
            .map(|entry| entry.line(now))
            .collect()
    }

    /// Open problems: the worst impact first, then the oldest.
    #[must_use]
    pub(crate) fn open(&self) -> Vec<&OpenProblem> {
        let shown = self.entries.values().filter(|entry| entry.is_shown());
        let mut open: Vec<_> = shown.map(|entry| &entry.problem).collect();
        open.sort_by_key(|problem| (problem.finding.impact, problem.since));
        open
    }

    fn update(&mut self, finding: Finding, now: Moment) -> &mut JournalEntry {
        let id = finding.id.clone();
        let worst = (finding.impact, finding.title.clone(), finding.cause);
        let entry = match self.entries.remove(&id) {
            Some(mut entry) if entry.beginnings > 0 => {
                entry.beginnings += u32::from(entry.is_resolved(now));
                entry.absent_since = None;
                let is_specific = finding.may_begin && finding.cause != REQUESTS_FAIL;
                if worst.0 < entry.worst.0 || worst.0 == entry.worst.0 && is_specific {
                    entry.worst = worst;
                }
                entry.problem.finding = finding;
                entry
            }
            earlier => JournalEntry {
                problem: OpenProblem {
                    since: finding.since.unwrap_or(now),
                    failed: finding.failed_before,
                    finding,
                },
                worst,
                quiet_since: None,
                absent_since: None,
                is_hidden: false,
                beginnings: 1,
                logged: earlier.map(|entry| entry.logged).unwrap_or_default(),
            },
        };
        self.entries.entry(id).or_insert(entry)
    }
}

impl JournalEntry {
    fn is_resolved(&self, now: Moment) -> bool {
        self.absent_since.is_some_and(|since| now.since(since) >= SETTLES)
    }

    fn is_shown(&self) -> bool {
        self.absent_since.is_none() && !self.is_hidden
    }

    fn state(&self, now: Moment) -> Option<(Impact, &'static str)> {
        let finding = &self.problem.finding;
        (!self.is_resolved(now)).then_some((finding.impact, finding.cause))
    }

    fn is_due(&self, now: Moment) -> bool {
        let silence = now.since(self.logged.at);
        let may_change = self.logged.changes < PROMPT_LINES || silence >= MINUTE;
        let finding = &self.problem.finding;
        // Evidence that is left over from a worse state is no news.
        let is_news = finding.may_begin
            || self
                .logged
                .state
                .is_none_or(|(impact, _)| impact != finding.impact);
        match self.state(now) {
            None => self.beginnings > 0 && may_change,
            Some(_) if !self.is_shown() => false,
            state if state != self.logged.state && is_news => may_change,
            Some(_) => silence >= MINUTE * (1 << self.logged.reminders.min(10)),
        }
    }

    fn line(&mut self, now: Moment) -> JournalLine {
        let (state, before) = (self.state(now), self.logged.state);
        let OpenProblem {
            finding,
            since,
            failed,
        } = &self.problem;
        let end = self
            .absent_since
            .map_or(now, |absent| self.quiet_since.unwrap_or(absent));
        let lasted = span(end.since(*since));
        let (title, impact) = (&finding.title, finding.effect());
        let mut summary = match state {
            None => format!("The problem \"{}\" is over after {lasted}.", self.worst.1),
            Some(_) if state == before => format!("Still unresolved after {lasted}: {title} ({impact})."),
            Some(_) => format!("{title} ({impact})."),
        };
        if self.beginnings > 1 {
            summary += &format!(" It has occurred {} times.", self.beginnings);
        }
        if *failed > 0 && (state.is_none() || state == before) {
            summary += &format!(" {} failed.", counted(*failed, "request"));
        }
        let mut text = summary.clone();
        if state.is_some() {
            let does = with_countdown(&finding.does, finding.until.unwrap_or(now).since(now));
            text += &format!(" {} Proxy: {does} You: {}", finding.why, finding.you);
            text.extend(finding.command.iter().map(|command| format!(" (`{command}`)")));
        } else {
            self.beginnings = 0;
        }
        self.logged.record(state, now);
        JournalLine {
            id: finding.id.clone(),
            cause: state.map_or(self.worst.2, |(_, cause)| cause),
            before: before.map(|(impact, _)| impact),
            impact: state.map(|(impact, _)| impact),
            summary,
            text,
        }
    }
}

impl LoggedState {
    fn record(&mut self, state: Option<(Impact, &'static str)>, now: Moment) {
        if now.since(self.changed) >= CALM {
            self.changes = 0;
        }
        if state.is_some() && state == self.state {
            self.reminders += 1;
        } else {
            (self.changes, self.changed, self.reminders) = (self.changes + 1, now, 0);
        }
        (self.state, self.at) = (state, now);
    }
}
