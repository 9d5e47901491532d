//! The failovers of a cluster with a leader, and what each one has cost the writes.
//!
//! Many failovers begin and end between two judgements. They are therefore found from what they leave behind, which is a new
//! leader or a later beginning of the group's phase. Any time in which no leader takes writes counts, also a pause, and also
//! if the same leader returns.
//!
//! Invariant: writes alone never begin a failover, because they also fail for other reasons. They are only added to one.

use std::collections::VecDeque;
use std::time::Duration;

use super::facts::RouteFacts;
use super::service::{RECOVERING, REQUESTS_FAIL, with_damage};
use bellwether_cluster::group::disturbed::DisturbedWrites;
use bellwether_core::Moment;
use bellwether_core::status::words::{counted, span};
use bellwether_core::status::{Finding, Impact};

/// Number of failovers that are kept for a cluster.
const KEPT: usize = 10;
/// Time before a failover whose failed writes belong to it. They fail when the leader dies, which a probe notices only later.
const LEAD_IN: Duration = Duration::from_secs(5);
/// Time after a failover in which connections to the former leader are still being closed.
const LEAD_OUT: Duration = Duration::from_secs(1);
/// Shortest wait that users notice. A busy leader that answers one probe late causes shorter ones.
const NOTICEABLE: Duration = Duration::from_millis(100);
/// Time that spans two judgements. The routes count a failure a little later than the group does.
const FRESH: Duration = Duration::from_millis(1500);
/// Time for which a failed write is in the figures beside the headline: ten judgements.
const IN_FIGURES: Duration = Duration::from_millis(9500);

/// State of a group at a judgement.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupSample {
    /// Name of the leader; none if there is none.
    pub(crate) leader: Option<String>,
    /// Beginning of the present phase, with or without a leader.
    pub(crate) phase_since: Moment,
    /// True if an operator has paused writes.
    pub(crate) is_paused: bool,
    /// True if requests are still in the queue.
    pub(crate) has_queue: bool,
    /// Time of the latest leader change, and the time without a leader before it.
    pub(crate) last_change: Option<(Moment, Duration)>,
    /// Writes that were disturbed since the previous judgement.
    pub(crate) writes: DisturbedWrites,
}

/// A time in which no leader took writes.
#[derive(Debug, Clone)]
pub(crate) struct Failover {
    /// Its beginning, as far as that is known.
    pub(crate) since: Moment,
    /// The leader before it.
    pub(crate) from: String,
    /// The leader after it; none while it lasts.
    pub(crate) to: Option<String>,
    /// Time without a leader; zero if there was none, or if it is unknown.
    pub(crate) gap: Duration,
    /// Its effect on writes.
    pub(crate) writes: DisturbedWrites,
    /// Beginning of the time without a leader that the previous judgement saw.
    leaderless_since: Option<Moment>,
    /// True if a judgement has reported it while it lasted.
    was_reported: bool,
    /// The judgement that found it over.
    ended: Moment,
    /// The same, or a later judgement that added writes.
    updated: Moment,
    /// The latest judgement that counted a failed write.
    last_failure: Option<Moment>,
}

/// What is remembered about a group from one judgement to the next.
#[derive(Debug, Default)]
pub(crate) struct FailoverWatch {
    /// The latest failovers, oldest first. Only the last one can still last, or be too slight to list.
    failovers: VecDeque<Failover>,
    /// The present or last leader.
    leader: Option<String>,
    /// Beginning of the phase, and time of the latest leader change, at the previous judgement.
    known: (Moment, Option<Moment>),
    /// Writes that belong to no failover yet, with the times of their judgements.
    unexplained: VecDeque<(Moment, DisturbedWrites)>,
}

impl FailoverWatch {
    /// Takes the state at a judgement. Returns a failover that has disturbed writes, if it is over and its counts are news.
    pub(crate) fn observe(&mut self, sample: GroupSample, now: Moment) -> Option<&Failover> {
        let present = (sample.phase_since, sample.last_change.map(|(at, _)| at));
        let known = std::mem::replace(&mut self.known, present);
        let before = self.leader.clone();
        if sample.leader.is_some() {
            self.leader.clone_from(&sample.leader);
        }
        // Before the first leader, there is nothing to fail over from.
        let before = before?;
        let is_interrupted = sample.leader.is_none() || sample.is_paused || sample.has_queue;
        let lasts = self.failovers.back().is_some_and(|last| last.to.is_none());
        self.unexplained.retain(|(at, _)| now.since(*at) <= LEAD_IN);
        if lasts || is_interrupted || present != known {
            if !lasts {
                self.begin(before, now);
            }
            let change = sample.last_change.filter(|(at, _)| Some(*at) != known.1);
            let failover = self.failovers.back_mut()?;
            failover.follow(&sample, change, now);
            if !is_interrupted {
                failover.to = sample.leader;
                failover.ended = now;
                failover.updated = now;
            }
        } else {
            self.add_late(sample.writes, now);
        }
        let last = self.failovers.back()?;
        (last.to.is_some() && last.updated == now && last.was_noticed()).then_some(last)
    }

    fn begin(&mut self, from: String, now: Moment) {
        self.failovers.pop_back_if(|last| !last.is_listed());
        if self.failovers.len() == KEPT {
            self.failovers.pop_front();
        }
        let mut failover = Failover {
            since: now,
            from,
            to: None,
            gap: Duration::ZERO,
            writes: DisturbedWrites::default(),
            leaderless_since: None,
            was_reported: false,
            ended: now,
            updated: now,
            last_failure: None,
        };
        for (at, earlier) in self.unexplained.drain(..) {
            failover.count(earlier, at);
        }
        self.failovers.push_back(failover);
    }

    /// Takes writes that have ended while there was a leader.
    fn add_late(&mut self, writes: DisturbedWrites, now: Moment) {
        let Some(since) = writes.since else { return };
        match self.failovers.back_mut() {
            Some(last) if since <= last.ended.plus(LEAD_OUT) => {
                last.count(writes, now);
                last.updated = now;
            }
            _ => self.unexplained.push_back((now, writes)),
        }
    }

    /// The failovers that are over, oldest first.
    pub(crate) fn past(&self) -> impl Iterator<Item = &Failover> {
        self.failovers.iter().filter(|failover| failover.is_listed())
    }

    /// Adds the problem of a failover that is over, while failed writes are still in the figures. If writes only waited, it is
    /// added briefly, and only for a leader change that fell between two judgements.
    pub(crate) fn add_to(
        &self,
        findings: &mut Vec<Finding>,
        cluster: &str,
        routes: &[RouteFacts],
        now: Moment,
    ) {
        let Some(last) = self.failovers.back().filter(|last| last.to.is_some()) else {
            return;
        };
        let age = now.since(last.updated);
        let is_in_figures = last.last_failure.is_some_and(|at| now.since(at) < IN_FIGURES);
        let was_missed = last.has_new_leader() && last.was_noticed() && !last.was_reported;
        if !(is_in_figures || (was_missed && age < FRESH)) {
            return;
        }
        let id = format!("leader/{cluster}");
        // The leader has returned in the middle of this judgement, so the next one will tell.
        if findings.iter().any(|other| other.id == id) {
            return;
        }
        let mut failing = Vec::new();
        // Later failures are a problem of their own.
        if age < FRESH {
            failing.extend(
                routes
                    .iter()
                    .filter(|route| route.cluster.as_deref() == Some(cluster)),
            );
            for other in findings.iter_mut() {
                if other.cluster.as_deref() == Some(cluster)
                    && [REQUESTS_FAIL, RECOVERING].contains(&other.cause)
                {
                    other.explained_by.push(id.clone());
                    // Even a hidden problem passes its impact on to the others of its cluster.
                    other.impact = Impact::Recovering;
                }
            }
        }
        let finding = Finding {
            cluster: Some(cluster.to_owned()),
            since: Some(last.since),
            may_begin: age.is_zero(),
            ..last.finding(cluster)
        };
        findings.push(with_damage(finding, id, &failing));
    }
}

impl Failover {
    fn count(&mut self, writes: DisturbedWrites, at: Moment) {
        self.writes.add(writes);
        if writes.failed > 0 {
            self.last_failure = Some(at);
        }
    }

    fn follow(&mut self, sample: &GroupSample, change: Option<(Moment, Duration)>, now: Moment) {
        self.count(sample.writes, now);
        self.was_reported |= sample.leader.is_none() || sample.is_paused;
        if sample.leader.is_none() {
            let since = *self.leaderless_since.get_or_insert(sample.phase_since);
            self.since = self.since.min(since);
        } else if let Some(since) = self.leaderless_since.take() {
            self.gap = self.gap.max(sample.phase_since.min(now).since(since));
        }
        if let Some((at, gap)) = change {
            self.gap = self.gap.max(gap);
            self.since = self.since.min(at.minus(gap));
        }
    }

    fn has_new_leader(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to != self.from)
    }

    fn was_noticed(&self) -> bool {
        self.writes.failed > 0 || self.writes.longest_wait >= NOTICEABLE
    }

    fn is_listed(&self) -> bool {
        self.has_new_leader() || (self.to.is_some() && self.was_noticed())
    }

    /// What happened to the leader, and to the writes.
    pub(crate) fn words(&self) -> String {
        let from = &self.from;
        let change = match &self.to {
            Some(to) if to != from => format!("{to} replaced {from} as the leader"),
            _ => format!("{from} took writes again"),
        };
        let gap = match self.gap.as_millis() {
            0 => String::new(),
            _ => format!(", after {} without a leader", exact_span(self.gap)),
        };
        let waited = format!(
            "{} waited for up to {}",
            counted(self.writes.waited, "write"),
            exact_span(self.writes.longest_wait)
        );
        // The proxy does not see the writes inside a TCP connection, so it never claims that none has failed.
        let effect = match (self.writes.waited, self.writes.failed) {
            (0, 0) => "No write had to wait or was refused".to_owned(),
            (0, failed) => format!("{} failed", counted(failed, "write")),
            (_, 0) => format!("{waited}, and none was refused"),
            (_, failed) => format!("{waited}, and {} failed", counted(failed, "write")),
        };
        format!("{change}{gap}. {effect}.")
    }

    fn finding(&self, cluster: &str) -> Finding {
        let when = match self.has_new_leader() {
            true => "during a failover",
            false => "during an interruption",
        };
        let title = match self.writes.failed {
            0 => format!(
                "{} to {cluster} waited {when}",
                counted(self.writes.waited, "write")
            ),
            failed => format!("{} to {cluster} failed {when}", counted(failed, "write")),
        };
        Finding::new("failover", cluster, Impact::Recovering, title)
            .why(self.words())
            .does("Sends writes to the leader again.")
            .you("Unless you expected this, look at the logs of the members.")
            .command(&["leader", cluster])
    }
}

/// Most failovers take a few seconds at most, for which whole seconds are too coarse.
fn exact_span(length: Duration) -> String {
    match length.as_millis() {
        millis @ 0..1000 => format!("{millis} ms"),
        1000..10_000 => format!("{:.1} s", length.as_secs_f64()),
        _ => span(length),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    /// `a` has led from the start.
    fn steady() -> GroupSample {
        GroupSample {
            leader: Some("a".to_owned()),
            last_change: Some((at(0), Duration::ZERO)),
            ..GroupSample::default()
        }
    }

    /// `b` has taken over at this time, after 600 ms without a leader.
    fn replaced(millis: u64) -> GroupSample {
        GroupSample {
            leader: Some("b".to_owned()),
            phase_since: at(millis),
            last_change: Some((at(millis), Duration::from_millis(600))),
            ..GroupSample::default()
        }
    }

    fn with(sample: GroupSample, waited: u64, failed: u64, since: u64) -> GroupSample {
        let writes = DisturbedWrites {
            waited,
            longest_wait: Duration::from_millis(waited.min(1) * 550),
            failed,
            since: Some(at(since)),
        };
        GroupSample { writes, ..sample }
    }

    /// Feeds one sample a second. Returns the titles of the problems by second, and the list of failovers.
    fn run(samples: impl IntoIterator<Item = GroupSample>) -> (Vec<(u64, String)>, Vec<String>) {
        let mut watch = FailoverWatch::default();
        let mut titles = Vec::new();
        for (second, sample) in (0..).zip(samples) {
            watch.observe(sample, at(second * 1000));
            let mut findings = Vec::new();
            watch.add_to(&mut findings, "db", &[], at(second * 1000));
            titles.extend(findings.into_iter().map(|finding| (second, finding.title)));
        }
        (titles, watch.past().map(Failover::words).collect())
    }

    #[test]
    fn a_failover_between_two_judgements_is_reported_and_kept() {
        let mut samples = vec![steady(), with(replaced(800), 14, 0, 200)];
        samples.resize(30, replaced(800));
        let (titles, past) = run(samples);
        let title = "14 writes to db waited during a failover".to_owned();
        assert_eq!(titles, [(1, title.clone()), (2, title)]);
        assert_eq!(
            past,
            ["b replaced a as the leader, after 600 ms without a leader. \
              14 writes waited for up to 550 ms, and none was refused."]
        );
    }

    #[test]
    fn failed_writes_are_a_problem_for_as_long_as_the_figures_show_them() {
        let mut samples = vec![steady(), with(replaced(800), 0, 19, 200)];
        samples.resize(30, replaced(800));
        let (titles, _) = run(samples);
        assert_eq!(titles.len(), usize::from(bellwether_telemetry::TRAFFIC_SAMPLES));
        assert_eq!(titles[0].1, "19 writes to db failed during a failover");
    }

    #[test]
    fn waits_that_a_judgement_has_seen_are_not_reported_again() {
        let leaderless = GroupSample {
            leader: None,
            phase_since: at(500),
            ..steady()
        };
        let back = GroupSample {
            phase_since: at(2900),
            ..steady()
        };
        let (titles, past) = run([steady(), leaderless.clone(), leaderless, with(back, 3, 0, 500)]);
        assert_eq!(titles, []);
        assert!(past[0].starts_with("a took writes again, after 2.4 s without a leader. 3 writes waited"));
    }

    #[test]
    fn only_failures_that_touch_a_failover_belong_to_it() {
        let mut samples = vec![steady(); 10];
        samples[1] = with(steady(), 0, 100, 900);
        samples[9] = with(steady(), 0, 1, 8900);
        samples.resize(30, replaced(9800));
        // These two were sent to the former leader, and have timed out there.
        samples[20] = with(replaced(9800), 0, 2, 9100);
        samples[25] = with(replaced(9800), 0, 100, 24_900);
        let (_, past) = run(samples);
        assert!(
            past.len() == 1 && past[0].ends_with(". 3 writes failed."),
            "{past:?}"
        );
    }

    #[test]
    fn neither_the_start_nor_a_moment_without_a_leader_is_a_failover() {
        let blip = GroupSample {
            phase_since: at(2500),
            ..steady()
        };
        let samples = [GroupSample::default(), with(steady(), 5, 5, 0), steady(), blip];
        assert_eq!(run(samples), (vec![], vec![]));
    }

    #[test]
    fn each_failover_has_its_own_counts_and_the_oldest_are_forgotten() {
        let changes = (1..=15).map(|second| {
            let sample = GroupSample {
                leader: Some(second.to_string()),
                ..replaced(second * 1000 - 100)
            };
            with(sample, 0, second, second * 1000 - 500)
        });
        let (_, past) = run([steady()].into_iter().chain(changes));
        assert_eq!(past.len(), KEPT);
        assert!(past[0].starts_with("6 replaced 5 ") && past[0].ends_with(". 6 writes failed."));
    }

    #[test]
    fn a_failover_explains_only_the_failures_of_its_own_time() {
        let mut watch = FailoverWatch::default();
        watch.observe(steady(), at(0));
        watch.observe(with(replaced(800), 0, 19, 200), at(1000));
        let is_explained = |cause, millis| {
            let mut findings = vec![Finding {
                cluster: Some("db".to_owned()),
                ..Finding::new(cause, "db", Impact::Refusing, "")
            }];
            watch.add_to(&mut findings, "db", &[], at(millis));
            findings[0].explained_by == ["leader/db"] && findings[0].impact == Impact::Recovering
        };
        assert!(is_explained(REQUESTS_FAIL, 1000));
        assert!(!is_explained(REQUESTS_FAIL, 5000) && !is_explained("down", 1000));
    }
}
