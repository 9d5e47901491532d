//! Ejection: the tests by number, what is told apart and what is not, caps, and threads.

use super::*;
use crate::ejection::Ejection;
use crate::moment::Moment;
use crate::outcome::{AttemptOutcome, Origin};
use crate::recent::Recent;
use crate::rng::Prng;
use crate::self_health::Score;
use crate::window::WindowCounts;
use proptest::prelude::*;

const SUCCESS: AttemptOutcome = AttemptOutcome::Success;
const LOCAL: AttemptOutcome = AttemptOutcome::Failure(Origin::Local);
const REMOTE: AttemptOutcome = AttemptOutcome::Failure(Origin::Remote);

fn at(millis: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(millis))
}

/// Settings without rules for failures in a row: only shares count.
fn by_share() -> OutlierSettings {
    OutlierSettings {
        consecutive_gateway_errors: None,
        consecutive_local_errors: None,
        ..OutlierSettings::default()
    }
}

/// Settings with a cap that a user has written.
fn strict() -> OutlierSettings {
    OutlierSettings {
        is_cap_strict: true,
        ..OutlierSettings::default()
    }
}

struct Fleet {
    hosts: Vec<(EndpointStats, Ejection)>,
    recent: Vec<Recent>,
    available: Vec<bool>,
    waiting: Vec<u32>,
    outlier_detector: OutlierDetector,
    rng: Prng,
}

impl Fleet {
    fn new(size: usize) -> Self {
        let window = OutlierSettings::default().window;
        Self {
            hosts: (0..size)
                .map(|_| (EndpointStats::new(window), Ejection::new()))
                .collect(),
            recent: (0..size).map(|_| Recent::new()).collect(),
            available: vec![true; size],
            waiting: vec![0; size],
            outlier_detector: OutlierDetector::new(),
            rng: Prng::new(11),
        }
    }

    fn members(&self) -> Vec<JudgedEndpoint<'_>> {
        self.hosts
            .iter()
            .enumerate()
            .map(|(index, (stats, ejection))| JudgedEndpoint {
                stats,
                ejection,
                available: self.available[index],
                waiting: self.waiting[index],
                recent: Some(&self.recent[index]),
            })
            .collect()
    }

    /// Records `total` attempts at a host, of which `failed` fail with 500, spread evenly.
    fn feed(&self, host: usize, failed: u32, total: u32, now: Moment) {
        for i in 0..total {
            let fails = (i + 1) * failed / total > i * failed / total;
            let outcome = if fails { REMOTE } else { SUCCESS };
            self.went(host, outcome, FailureStage::ServerError, now);
        }
    }

    /// Records one attempt. True if the detector has to look.
    fn went(&self, host: usize, outcome: AttemptOutcome, kind: FailureStage, now: Moment) -> bool {
        let settings = OutlierSettings::default();
        self.hosts[host].0.record(&settings, outcome, kind, now, now)
    }

    /// Sends attempts to all hosts in turn, up to `times` rounds; those to hosts in `fails` fail. Returns the round of
    /// the first ejection.
    fn rounds(
        &mut self,
        settings: &OutlierSettings,
        times: u32,
        fails: &[usize],
        kind: FailureStage,
        now: Moment,
    ) -> Option<u32> {
        (1..=times).find(|_| {
            for host in 0..self.hosts.len() {
                let outcome = if fails.contains(&host) { REMOTE } else { SUCCESS };
                let began = now;
                if !self.hosts[host].1.is_out()
                    && self.hosts[host].0.record(settings, outcome, kind, began, now)
                {
                    self.judge_suspect(settings, host, Score::WELL, now);
                }
            }
            !self.out().is_empty()
        })
    }

    fn sweep_at(&mut self, settings: &OutlierSettings, score: Score, now: Moment) -> SweepReport {
        let mut rng = self.rng.split();
        self.outlier_detector
            .sweep(settings, &self.members(), score, now, &mut rng)
    }

    fn sweep(&mut self, settings: &OutlierSettings, now: Moment) -> SweepReport {
        self.sweep_at(settings, Score::WELL, now)
    }

    fn judge_suspect(
        &mut self,
        settings: &OutlierSettings,
        host: usize,
        score: Score,
        now: Moment,
    ) -> Option<OutlierVerdict> {
        let mut rng = self.rng.split();
        self.outlier_detector
            .judge_suspect(settings, &self.members(), host, score, now, &mut rng)
    }

    fn out(&self) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|&host| self.hosts[host].1.is_out())
            .collect()
    }
}

#[test]
fn exchanges_that_break_at_once_count_as_one_failure() {
    let settings = OutlierSettings::default();
    let failed = |apart: Duration| {
        let stats = EndpointStats::new(settings.window);
        let attempted = Attempted {
            outcome: AttemptOutcome::Failure(crate::outcome::Origin::Local),
            kind: FailureStage::Other,
            began: Moment::from_nanos(1),
            took: Duration::ZERO,
            choice: Choice::Balanced,
            has_failed_before: false,
        };
        let start = Moment::ZERO.plus(Duration::from_secs(1));
        for nth in 0..10 {
            _ = stats.observe(&settings, &attempted, start.plus(apart * nth));
        }
        stats.counts(start.plus(apart * 10)).failed
    };
    assert_eq!(
        [1, 100].map(|millis| failed(Duration::from_millis(millis))),
        [1, 10]
    );
}

#[test]
fn a_row_is_held_against_who_fails_alone() {
    let settings = OutlierSettings::default();
    for (size, rounds) in [(2, 7), (3, 6), (10, 5)] {
        for (kind, detector) in [
            (FailureStage::Gateway, "gateway errors in a row"),
            (FailureStage::ServerError, "a surge"),
        ] {
            let mut fleet = Fleet::new(size);
            let before = fleet.rounds(&settings, 30, &[], kind, at(1));
            let after = fleet.rounds(&settings, 30, &[1], kind, at(2));
            assert_eq!((before, after), (None, Some(rounds)), "{detector}, one of {size}");
            assert_eq!(fleet.out(), [1]);
        }
    }
}

/// The clients send nothing more, so the sibling cannot show that it still works.
#[test]
fn an_endpoint_at_which_all_clients_are_stuck_is_ejected_beside_an_idle_one() {
    let settings = OutlierSettings::default();
    for (at_sibling, out) in [(0, vec![1]), (1, vec![])] {
        let mut fleet = Fleet::new(2);
        fleet.rounds(&settings, 100, &[], FailureStage::Other, at(1_000));
        fleet.waiting = vec![at_sibling, 2];
        for began in [1_005, 1_025] {
            let (began, now) = (at(began), at(began + 1_000));
            let stats = &fleet.hosts[1].0;
            assert!(!stats.not_served(&settings, Trouble::Silence, Choice::Balanced, began, now));
        }
        fleet.sweep(&settings, at(3_000));
        assert_eq!(fleet.out(), out);
    }
}

#[test]
fn what_everybody_does_is_held_against_nobody() {
    let settings = OutlierSettings::default();
    for kind in [
        FailureStage::Gateway,
        FailureStage::ServerError,
        FailureStage::Other,
    ] {
        for past in [0, 1_000] {
            let mut fleet = Fleet::new(2);
            assert_eq!(fleet.rounds(&settings, past, &[], kind, at(1)), None);
            assert_eq!(
                fleet.rounds(&settings, 200, &[0, 1], kind, at(2)),
                None,
                "after {past}"
            );
            assert_eq!(fleet.sweep(&settings, at(900)).verdicts, [], "after {past}");
        }
    }
}

/// Two of three requests fail wherever they go: a page that is broken, from one moment to the next.
#[test]
fn a_page_that_breaks_ejects_nobody() {
    let settings = OutlierSettings::default();
    let mut ejected = 0;
    for seed in 0..300 {
        let (mut fleet, mut rng) = (Fleet::new(2), Prng::new(seed));
        for request in 0..2_000u64 {
            let (host, now) = (rng.below(2) as usize, at(request * 10));
            let outcome = if request >= 1_000 && rng.chance(0.67) {
                REMOTE
            } else {
                SUCCESS
            };
            if fleet.went(host, outcome, FailureStage::Gateway, now) {
                fleet.judge_suspect(&settings, host, Score::WELL, now);
            }
            if request % 100 == 0 {
                fleet.sweep(&settings, now);
            }
        }
        ejected += fleet.out().len();
    }
    // By the share of the last seconds alone it would be one each time.
    assert!(ejected <= 10, "{ejected} of 300 times");
}

#[test]
fn rows_that_are_switched_off_or_too_short_say_nothing() {
    let patient = OutlierSettings {
        consecutive_gateway_errors: NonZeroU32::new(30),
        failure_rate: None,
        ..OutlierSettings::default()
    };
    let mut fleet = Fleet::new(3);
    assert_eq!(
        fleet.rounds(&patient, 50, &[1], FailureStage::Gateway, at(1)),
        Some(30)
    );
    let mut fleet = Fleet::new(3);
    assert_eq!(
        fleet.rounds(&patient, 50, &[1], FailureStage::ServerError, at(1)),
        None
    );
    let strict = OutlierSettings {
        consecutive_5xx: NonZeroU32::new(3),
        ..patient
    };
    assert_eq!(
        fleet.rounds(&strict, 50, &[1], FailureStage::ServerError, at(1)),
        Some(1),
        "it had 50"
    );
}

fn rows(fleet: &Fleet) -> (u32, u32) {
    let rows = fleet.hosts[0].0.rows();
    (rows.unconnected, rows.failed)
}

#[test]
fn failed_connections_and_what_follows_them_are_counted_apart() {
    let fleet = Fleet::new(1);

    let all = [
        (LOCAL, FailureStage::ConnectTimeout),
        (LOCAL, FailureStage::Other),
        (REMOTE, FailureStage::Gateway),
        (LOCAL, FailureStage::ConnectFailed),
        (LOCAL, FailureStage::Other),
    ];
    for (outcome, kind) in all {
        fleet.went(0, outcome, kind, at(1));
    }
    assert_eq!(rows(&fleet), (2, 3));
    // A 500 is an answer of the application.
    fleet.went(0, REMOTE, FailureStage::ServerError, at(1));
    assert_eq!(rows(&fleet), (0, 4));
    for good in [SUCCESS, AttemptOutcome::Slow] {
        fleet.went(0, LOCAL, FailureStage::Other, at(1));
        fleet.went(0, good, FailureStage::Other, at(1));
        assert_eq!(rows(&fleet), (0, 0));
    }
}

#[test]
fn what_is_ignored_and_pushback_leave_no_trace() {
    let fleet = Fleet::new(1);
    for _ in 0..2 {
        fleet.went(0, LOCAL, FailureStage::ConnectFailed, at(1));
    }
    for nothing in [AttemptOutcome::Ignored, AttemptOutcome::Pushback(None)] {
        assert!(!fleet.went(0, nothing, FailureStage::Gateway, at(1)));
    }
    let stats = &fleet.hosts[0].0;
    assert_eq!((stats.counts(at(1)).total, stats.rows().unconnected), (2, 2));
}

#[test]
fn where_a_key_decides_only_what_went_well_elsewhere_is_held_against_anybody() {
    let settings = OutlierSettings {
        standard: Standard::Retries,
        ..OutlierSettings::default()
    };
    let mut fleet = Fleet::new(3);
    for kind in [
        FailureStage::Gateway,
        FailureStage::ServerError,
        FailureStage::Other,
    ] {
        assert_eq!(fleet.rounds(&settings, 100, &[1], kind, at(1)), None);
    }
    assert_eq!(fleet.sweep(&settings, at(2)).verdicts, []);
    let stats = &fleet.hosts[1].0;
    let well = |times: u32| (0..times).filter(|_| stats.retried(&settings, true)).count();
    assert_eq!(well(4), 0);
    assert!(!stats.retried(&settings, false), "it fails elsewhere too");
    assert_eq!(well(4), 0);
    assert!(!stats.record(&settings, SUCCESS, FailureStage::Other, at(3), at(3)));
    assert_eq!(well(5), 1, "the fifth is told");
    let verdict = fleet
        .judge_suspect(&settings, 1, Score::WELL, at(3))
        .expect("a verdict");
    assert_eq!(verdict.finding.detector(), "retried");
    assert_eq!(fleet.out(), [1]);
    let refused = (0..3).filter(|_| fleet.went(2, LOCAL, FailureStage::ConnectFailed, at(4)));
    assert_eq!(refused.count(), 1, "connections count everywhere");
    let siblings = OutlierSettings::default();
    assert!(
        (0..9).all(|_| !fleet.hosts[0].0.retried(&siblings, true)),
        "there siblings are better"
    );
}

#[test]
fn who_refuses_is_out_at_once() {
    let settings = OutlierSettings::default();
    let mut fleet = Fleet::new(3);
    let told = (0..4).map(|_| fleet.went(1, LOCAL, FailureStage::ConnectFailed, at(5)));
    assert_eq!(told.collect::<Vec<_>>(), [false, false, true, false]);
    let verdict = fleet
        .judge_suspect(&settings, 1, Score::WELL, at(5))
        .expect("a verdict");
    assert_eq!(
        verdict.finding,
        OutlierEvidence::Connections {
            count: 4,
            threshold: 3
        }
    );
    let EjectionDecision::Ejected(ejected) = verdict.ruling else {
        panic!("{verdict:?}");
    };
    assert_eq!(ejected.cause, ejection::EjectionCause::Connections);
    assert!(
        fleet.hosts[1].1.awaits_test_connect(at(60_000)),
        "until it accepts one"
    );
    assert!(
        fleet.judge_suspect(&settings, 1, Score::WELL, at(6)).is_none(),
        "late results"
    );
    assert_eq!(fleet.out(), [1]);
}

#[test]
fn attempts_from_before_the_last_return_say_nothing() {
    let settings = OutlierSettings::default();
    let stats = EndpointStats::new(settings.window);
    let late = |began, now| stats.record(&settings, LOCAL, FailureStage::ConnectFailed, at(began), at(now));
    assert_eq!([late(1, 100), late(2, 200)], [false, false]);
    stats.clear(at(5_000));
    // The endpoint hung, was ejected, came back, and now the deadlines of that time pass.
    assert!((0..10).all(|_| !late(4_999, 6_000)));
    assert_eq!(stats.counts(at(6_000)), WindowCounts::default());
    assert_eq!([late(5_000, 6_000), late(5_001, 6_000)], [false, false]);
    assert!(late(5_002, 6_000), "those from after it count");
    let after = EndpointStats::after(Some(&stats), &settings);
    assert!(!after.record(&settings, SUCCESS, FailureStage::Other, at(4_999), at(7_000)));
    assert_eq!(
        after.counts(at(7_000)).total,
        0,
        "a reload does not forget when that was"
    );
}

#[test]
fn a_row_is_forgotten_with_its_window() {
    let settings = OutlierSettings {
        max_ejection_percent: 0.5,
        ..strict()
    };
    let mut fleet = Fleet::new(3);
    for host in [0, 1] {
        for _ in 0..3 {
            fleet.went(host, LOCAL, FailureStage::ConnectFailed, at(5));
        }
    }
    fleet.sweep(&settings, at(10));
    assert_eq!(fleet.out().len(), 1, "the cap keeps the other");
    let (out, kept) = match fleet.out()[0] {
        0 => (0, 1),
        _ => (1, 0),
    };
    // The endpoint that stayed gets no requests; a minute later there is room under the cap.
    assert!(fleet.hosts[out].1.pardon(at(60_000)));
    fleet.sweep(&settings, at(61_000));
    assert!(!fleet.hosts[kept].1.is_out(), "what it did a minute ago is over");
}

#[test]
fn half_of_the_attempts_are_not_enough_but_a_clear_majority_is() {
    let settings = by_share();
    let mut fleet = Fleet::new(2);
    fleet.feed(1, 0, 400, at(10));
    fleet.feed(0, 200, 400, at(10));
    assert!(fleet.sweep(&settings, at(20)).verdicts.is_empty());
    fleet.feed(0, 48, 64, at(30));
    let report = fleet.sweep(&settings, at(40));
    let [verdict] = report.verdicts[..] else {
        panic!("{report:?}");
    };
    assert_eq!((verdict.index, verdict.finding.detector()), (0, "surge"));
    assert_eq!(
        fleet.hosts[0].0.counts(at(40)).total,
        0,
        "it starts anew when it returns"
    );
}

#[test]
fn scenario_12_one_percent_among_fifty_nearly_perfect_ones_stays() {
    let settings = by_share();
    let mut fleet = Fleet::new(51);
    for host in 0..50 {
        fleet.feed(host, 1, 10_000, at(10));
    }
    fleet.feed(50, 100, 10_000, at(10));
    assert_eq!(fleet.sweep(&settings, at(20)), SweepReport::default());
}

#[test]
fn scenario_12_a_gap_that_chance_explains_is_none() {
    // 5 of 50 against 4 %: a gap of 6 points, and one chance in twenty.
    let mut fleet = Fleet::new(3);
    for host in 1..3 {
        fleet.feed(host, 2, 50, at(10));
    }
    fleet.feed(0, 5, 50, at(10));
    assert_eq!(fleet.sweep(&by_share(), at(20)), SweepReport::default());
}

#[test]
fn scenario_13_five_of_ten_together_are_ejected_and_reported_once() {
    let settings = by_share();
    let mut fleet = Fleet::new(10);
    let mut raised = Vec::new();
    for second in 0..30 {
        let now = at(second * 1000);
        for host in 0..10 {
            fleet.feed(host, if host < 5 { 8 } else { 0 }, 10, now);
        }
        let report = fleet.sweep(&settings, now);
        raised.extend(report.correlated);
    }
    let correlated = Correlated { failing: 5, size: 10 };
    assert_eq!(raised, [correlated], "it is told once");
    assert_eq!(fleet.out(), [0, 1, 2, 3, 4]);
    let quiet = at(70_000);
    assert_eq!(fleet.sweep(&settings, quiet), SweepReport::default());
    assert!(!fleet.outlier_detector.is_correlated(), "it ends by itself");
}

#[test]
fn scenario_13_those_that_fail_one_after_the_other_are_stopped_too() {
    let settings = by_share();
    let mut fleet = Fleet::new(10);
    let mut raised = false;
    for host in 0..6 {
        let now = at(1000 + host as u64 * 2000);
        (0..10).for_each(|other| fleet.feed(other, 0, 20, now));
        fleet.feed(host, 30, 30, now);
        fleet.feed(host, 0, 1, now);
        raised |= fleet.sweep(&settings, now).correlated.is_some();
    }
    assert!(raised);
    assert_eq!(
        fleet.out(),
        [0, 1, 2, 3, 4],
        "the sixth would make more than half"
    );
}

#[test]
fn scenario_13_hard_failures_are_ejected_up_to_the_cap() {
    let settings = strict();
    let mut fleet = Fleet::new(10);
    let mut withheld = 0;
    for host in 0..7 {
        for _ in 0..3 {
            if fleet.went(host, LOCAL, FailureStage::ConnectFailed, at(5)) {
                let verdict = fleet
                    .judge_suspect(&settings, host, Score::WELL, at(5))
                    .expect("news");
                withheld += usize::from(verdict.ruling == EjectionDecision::Withheld(Withheld::Cap));
            }
        }
    }
    assert_eq!((fleet.out().len(), withheld), (5, 2));
    assert!(
        fleet.sweep(&settings, at(900)).verdicts.is_empty(),
        "what is withheld for the same reason is no news"
    );
}

#[test]
fn scenario_14_the_table_of_allowed_ejections() {
    for (size, percent, allowed) in [
        (1, 10, 0),
        (1, 50, 0),
        (1, 100, 0),
        (2, 10, 0),
        (2, 50, 1),
        (2, 100, 1),
        (3, 10, 0),
        (3, 50, 1),
        (3, 100, 2),
    ] {
        let settings = OutlierSettings {
            max_ejection_percent: f64::from(percent) / 100.0,
            ..strict()
        };
        let mut fleet = Fleet::new(size);
        for host in 0..size {
            for _ in 0..3 {
                fleet.went(host, LOCAL, FailureStage::ConnectFailed, at(5));
            }
            fleet.judge_suspect(&settings, host, Score::WELL, at(5));
        }
        fleet.sweep(&settings, at(6));
        assert_eq!(fleet.out().len(), allowed, "{size} at {percent} %");
    }
}

#[test]
fn scenario_14_what_others_took_out_counts_as_missing() {
    let settings = OutlierSettings {
        max_ejection_percent: 1.0,
        ..OutlierSettings::default()
    };
    let mut fleet = Fleet::new(3);
    fleet.available = vec![true, false, false];
    for _ in 0..3 {
        fleet.went(0, LOCAL, FailureStage::ConnectFailed, at(5));
    }
    let verdict = fleet
        .judge_suspect(&settings, 0, Score::WELL, at(5))
        .expect("news");
    assert_eq!(
        verdict.ruling,
        EjectionDecision::Withheld(Withheld::LastAvailable)
    );
    // Another one comes back: the next sweep finds the row again.
    fleet.available[1] = true;
    assert_eq!(fleet.sweep(&settings, at(1000)).verdicts.len(), 1);
    assert_eq!(fleet.out(), [0]);
}

#[test]
fn the_cap_is_spent_on_the_worst() {
    let settings = OutlierSettings {
        max_ejection_percent: 0.2,
        ..by_share()
    };
    let mut fleet = Fleet::new(10);
    (0..10).for_each(|host| fleet.feed(host, 0, 100, at(5)));
    fleet.feed(2, 150, 160, at(5));
    fleet.feed(7, 200, 210, at(5));
    let report = fleet.sweep(&settings, at(10));
    let order: Vec<usize> = report.verdicts.iter().map(|v| v.index).collect();
    assert_eq!((order, fleet.out()), (vec![7, 2], vec![2, 7]));
}

/// Rounds until one of three hosts with these shares of failures is ejected, after `past` good ones; at most `most`.
fn ejected_after(past: u32, fails: [f64; 3], most: u32, seed: u64) -> Option<u32> {
    let (mut fleet, mut rng) = (Fleet::new(3), Prng::new(seed));
    let settings = OutlierSettings::default();
    (0..3).for_each(|host| fleet.feed(host, 0, past, at(1)));
    (1..=most).find(|round| {
        let now = at(1 + u64::from(*round) * 10);
        for (host, share) in fails.into_iter().enumerate() {
            let outcome = if rng.chance(share) { REMOTE } else { SUCCESS };
            if fleet.went(host, outcome, FailureStage::ServerError, now) {
                fleet.judge_suspect(&settings, host, Score::WELL, now);
            }
        }
        if round % 100 == 0 {
            fleet.sweep(&settings, now);
        }
        !fleet.out().is_empty()
    })
}

#[test]
fn a_surge_is_seen_at_once_however_good_the_past_was() {
    assert_eq!(
        ejected_after(800, [1.0, 0.0, 0.0], 10, 1),
        Some(6),
        "six in a row"
    );
    let mut lengths: Vec<u32> = (0..99)
        .filter_map(|seed| ejected_after(800, [0.7, 0.0, 0.0], 500, seed))
        .collect();
    lengths.sort_unstable();
    assert_eq!(lengths.len(), 99, "seven in ten are always found");
    assert!(lengths[49] < 40, "{}", lengths[49]);
}

#[test]
fn an_endpoint_that_serves_most_requests_stays() {
    for share in [0.05, 0.2, 0.3] {
        let found: Vec<_> = (0..50)
            .filter_map(|seed| ejected_after(800, [share, 0.0, 0.0], 5_000, seed))
            .collect();
        // A fault whose first five requests all fail cannot be told from a total one.
        assert!(
            found.len() <= 1 && found.iter().all(|round| *round < 20),
            "{share}: {found:?}"
        );
    }
}

#[test]
fn what_fails_as_often_as_elsewhere_is_no_surge() {
    for share in [0.001, 0.01, 0.05, 0.2, 0.6, 0.9] {
        let found = (0..10).filter_map(|seed| ejected_after(0, [share; 3], 10_000, seed));
        assert_eq!(found.collect::<Vec<_>>(), [0u32; 0], "{share} of all");
    }
}

#[test]
fn many_that_begin_to_fail_together_take_no_healthy_one_with_them() {
    let settings = OutlierSettings::default();
    let mut fleet = Fleet::new(6);
    (0..6).for_each(|host| fleet.feed(host, 0, 800, at(1)));
    let mut reasons = Vec::new();
    for round in 0..100 {
        for host in 0..6 {
            let fails = host < 3 && round % 4 > 0;
            let outcome = if fails { REMOTE } else { SUCCESS };
            if fleet.went(host, outcome, FailureStage::ServerError, at(2)) {
                let verdict = fleet.judge_suspect(&settings, host, Score::WELL, at(2));
                reasons.extend(verdict.map(|verdict| verdict.ruling));
            }
        }
    }
    assert_eq!(fleet.out(), [0, 1, 2], "{reasons:?}");

    let off = OutlierSettings {
        failure_rate: None,
        ..settings
    };
    let mut fleet = Fleet::new(3);
    assert_eq!(
        fleet.rounds(&off, 100, &[0], FailureStage::ServerError, at(1)),
        None
    );
}

/// Response times of three hosts: milliseconds and their number.
type Times<'a> = [&'a [(u64, u32)]; 3];

/// Records these response times as the last ones of each host.
fn answers(fleet: &Fleet, hosts: Times<'_>) {
    for (recent, times) in fleet.recent.iter().zip(hosts) {
        recent.clear();
        for &(millis, count) in times {
            for _ in 0..count {
                recent.record(Duration::from_millis(millis), at(9));
            }
        }
    }
}

#[test]
fn a_slow_host_is_found_by_comparison() {
    let settings = OutlierSettings {
        latency_factor: Some(3.0),
        ..OutlierSettings::default()
    };
    let mut fleet = Fleet::new(3);
    for host in 0..3 {
        fleet.feed(host, 0, 60, at(5));
    }
    let spared: [(&str, Times<'_>); 5] = [
        ("44 ms are no harm", [&[(10, 64)], &[(12, 64)], &[(55, 64)]]),
        ("not three times", [&[(300, 64)], &[(310, 64)], &[(800, 64)]]),
        ("one is no comparison", [&[(10, 19)], &[(10, 19)], &[(800, 64)]]),
        ("nineteen prove nothing", [&[(10, 64)], &[(12, 64)], &[(800, 19)]]),
        (
            "one in ten may be chance",
            [&[(10, 64)], &[(12, 64)], &[(10, 56), (800, 8)]],
        ),
    ];
    for (why, times) in spared {
        answers(&fleet, times);
        assert!(fleet.sweep(&settings, at(10)).verdicts.is_empty(), "{why}");
    }
    answers(&fleet, [&[(10, 64)], &[(12, 64)], &[(10, 48), (800, 16)]]);
    let report = fleet.sweep(&settings, at(10));
    let [verdict] = report.verdicts[..] else {
        panic!("{report:?}");
    };
    assert_eq!(
        verdict.finding.to_string(),
        "p90 800 ms, median of the others 11 ms (factor 3)"
    );
    assert!(matches!(
        verdict.finding,
        OutlierEvidence::Latency { bound, .. } if bound == Duration::from_millis(61)
    ));
    assert_eq!(fleet.out(), [2]);
}

/// A route of which one request in twenty is slow everywhere must lose no endpoint, however long it is watched.
#[test]
fn what_is_slow_everywhere_now_and_then_ejects_nobody() {
    let settings = OutlierSettings {
        latency_factor: Some(2.0),
        ..OutlierSettings::default()
    };
    let mut fleet = Fleet::new(5);
    let mut rng = Prng::new(3);
    for second in 1..=1000 {
        let now = at(second * 1000);
        for host in 0..5 {
            fleet.feed(host, 0, 40, now);
            for _ in 0..40 {
                let millis = if rng.chance(0.05) { 900 } else { 10 + rng.below(10) };
                fleet.recent[host].record(Duration::from_millis(u64::from(millis)), now);
            }
        }
        assert!(
            fleet.sweep(&settings, now).verdicts.is_empty(),
            "after {second} s"
        );
    }
}

#[test]
fn scenario_15_an_unwell_proxy_is_patient_and_ejects_nobody() {
    let settings = OutlierSettings::default();
    let mut fleet = Fleet::new(3);
    for _ in 0..3 {
        fleet.went(0, LOCAL, FailureStage::ConnectFailed, at(5));
    }
    assert!(
        fleet.judge_suspect(&settings, 0, Score::new(2), at(5)).is_none(),
        "six are needed"
    );
    for _ in 0..30 {
        fleet.went(0, LOCAL, FailureStage::ConnectFailed, at(6));
    }
    let verdict = fleet
        .judge_suspect(&settings, 0, Score::SUSPENDING, at(6))
        .expect("news");
    assert_eq!(verdict.ruling, EjectionDecision::Withheld(Withheld::SelfHealth));
    assert!(fleet.out().is_empty());
    fleet.sweep(&settings, at(1000));
    assert_eq!(fleet.out(), [0], "once we are well it goes");
}

#[test]
fn observing_gives_the_same_verdicts_and_takes_nobody_out() {
    let observe = OutlierSettings {
        mode: Mode::Observe,
        ..by_share()
    };
    let mut fleet = Fleet::new(3);
    fleet.feed(0, 0, 20, at(5));
    fleet.feed(1, 20, 20, at(5));
    let report = fleet.sweep(&observe, at(10));
    let [
        OutlierVerdict {
            index: 1,
            ruling: EjectionDecision::WouldEject(ejected),
            ..
        },
    ] = report.verdicts[..]
    else {
        panic!("{report:?}");
    };
    let standing = fleet.hosts[1].1.standing(at(20));
    assert_eq!(standing, ejection::EjectionStatus::In);
    fleet.feed(1, 20, 20, at(30));
    assert_eq!(
        fleet.sweep(&observe, at(40)),
        SweepReport::default(),
        "it is out, for show"
    );
    let after = fleet.sweep(&observe, ejected.until);
    assert_eq!(after.returned, [1]);
    assert!(after.verdicts.is_empty(), "its tally was cleared");
}

#[test]
fn a_change_of_mode_brings_back_who_was_out() {
    let mut fleet = Fleet::new(3);
    let observe = OutlierSettings {
        mode: Mode::Observe,
        ..by_share()
    };
    fleet.feed(0, 0, 20, at(5));
    fleet.feed(1, 20, 20, at(5));
    fleet.sweep(&by_share(), at(10));
    assert_eq!(fleet.out(), [1]);
    assert_eq!(fleet.sweep(&observe, at(20)).returned, [1]);
    fleet.feed(1, 20, 20, at(25));
    fleet.sweep(&observe, at(30));
    assert_eq!(fleet.sweep(&by_share(), at(40)).returned, [1]);
    assert!(fleet.out().is_empty());
}

#[test]
fn a_changed_window_keeps_the_rows() {
    let settings = OutlierSettings::default();
    let stats = EndpointStats::new(settings.window);
    for _ in 0..2 {
        let _told = stats.record(&settings, LOCAL, FailureStage::ConnectFailed, at(1), at(1));
    }
    let shorter = OutlierSettings {
        window: Duration::from_secs(10),
        ..settings
    };
    assert!(stats.fits(&settings) && !stats.fits(&shorter));
    let stats = EndpointStats::after(Some(&stats), &shorter);
    assert!(stats.fits(&shorter));
    assert!(stats.record(&shorter, LOCAL, FailureStage::ConnectFailed, at(2), at(2)));
}

#[test]
fn findings_say_their_numbers() {
    let finding = OutlierEvidence::Surge {
        failed: 25,
        total: 50,
        others: 0.0012,
    };
    assert_eq!(finding.to_string(), "25 of 50 attempts failed, elsewhere 0.12 %");
    let finding = OutlierEvidence::GatewayErrors {
        count: 7,
        others: 0.01,
    };
    assert_eq!(
        finding.to_string(),
        "7 gateway errors in a row, elsewhere 1.00 % fail"
    );
}

proptest! {
    /// The cap holds and the last endpoint stays, whatever endpoints do and other sources take out.
    #[test]
    fn the_cap_holds(
        size in 1usize..8,
        percent in 0.0f64..=1.0,
        steps in prop::collection::vec((0usize..8, 0u8..6, 0u64..3_000), 1..120),
    ) {
        let settings = OutlierSettings { max_ejection_percent: percent, min_requests: 3, ..strict() };
        let mut fleet = Fleet::new(size);
        let mut now = at(1);
        for (host, what, wait) in steps {
            let host = host % size;
            now = now.plus(Duration::from_millis(wait));
            match what {
                0..=2 => {
                    for _ in 0..3 {
                        if fleet.went(host, LOCAL, FailureStage::ConnectFailed, now) {
                            let before = fleet.out();
                            let available = fleet.members().iter().filter(|m| m.is_available()).count();
                            let verdict = fleet.judge_suspect(&settings, host, Score::WELL, now);
                            if fleet.out() != before {
                                prop_assert!(matches!(verdict.unwrap().ruling, EjectionDecision::Ejected(_)));
                                prop_assert!(available > 1 || !fleet.available[host]);
                            }
                        }
                    }
                }
                3 => fleet.feed(host, 5, 10, now),
                4 => fleet.available[host] = !fleet.available[host],
                _ => drop(fleet.sweep(&settings, now)),
            }
            prop_assert!(fleet.out().len() <= Cap::new(size, percent).size());
        }
    }

    /// Failures in a row are counted as in a list of all outcomes.
    #[test]
    fn rows_agree_with_a_list(outcomes in prop::collection::vec(0u8..6, 0..60)) {
        let fleet = Fleet::new(1);
        let mut expected = (0, 0);
        for outcome in outcomes {
            match outcome {
                0 => expected.0 += 1,
                1 => expected.1 += 1,
                2 => expected = (0, expected.1 + 1),
                3 | 4 => {}
                _ => expected = (0, 0),
            }
            let (outcome, kind) = match outcome {
                0 => (LOCAL, FailureStage::ConnectFailed),
                1 => (REMOTE, FailureStage::Gateway),
                2 => (REMOTE, FailureStage::ServerError),
                3 => (AttemptOutcome::Pushback(None), FailureStage::Gateway),
                4 => (AttemptOutcome::Ignored, FailureStage::Other),
                _ => (SUCCESS, FailureStage::Other),
            };
            fleet.went(0, outcome, kind, at(1));
            prop_assert_eq!(rows(&fleet), expected);
        }
    }
}

#[test]
fn scenario_45_workers_count_together_and_one_of_them_is_told() {
    let settings = OutlierSettings {
        consecutive_local_errors: NonZeroU32::new(10_000),
        failure_rate: None,
        ..OutlierSettings::default()
    };
    let stats = EndpointStats::new(settings.window);
    let told: usize = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    (0..5_000)
                        .filter(|_| stats.record(&settings, LOCAL, FailureStage::ConnectFailed, at(1), at(1)))
                        .count()
                })
            })
            .collect();
        workers
            .into_iter()
            .map(|worker| worker.join().expect("no panic"))
            .sum()
    });
    assert_eq!(
        (told, stats.rows().unconnected, stats.counts(at(1)).failed),
        (1, 20_000, 20_000)
    );
}

#[test]
fn scenario_45_racing_workers_respect_the_cap() {
    let settings = OutlierSettings {
        max_ejection_percent: 1.0,
        ..OutlierSettings::default()
    };
    for round in 0..100 {
        let fleet = Fleet::new(4);
        std::thread::scope(|scope| {
            for host in 0..4 {
                let fleet = &fleet;
                scope.spawn(move || {
                    let mut rng = Prng::new(round);
                    for _ in 0..3 {
                        if fleet.went(host, LOCAL, FailureStage::ConnectFailed, at(5)) {
                            let members = fleet.members();
                            fleet.outlier_detector.judge_suspect(
                                &settings,
                                &members,
                                host,
                                Score::WELL,
                                at(5),
                                &mut rng,
                            );
                        }
                    }
                });
            }
        });
        assert_eq!(fleet.out().len(), 3, "never the last one");
    }
}

#[test]
fn a_written_count_includes_an_attempt_that_meets_the_return() {
    let mut settings = OutlierSettings {
        consecutive_local_errors: NonZeroU32::new(1),
        ..OutlierSettings::default()
    };
    (settings.ejection.trials, settings.ejection.jitter) = (0, 0.0);
    settings.ejection.base = Duration::from_secs(1);
    let mut fleet = Fleet::new(2);
    let keys = WrittenKeys::default().with(crate::written::Key::LocalErrors, true);
    fleet.hosts[0].0.set_written(keys);
    let counts = |fleet: &Fleet, began, now| {
        let attempted = Attempted {
            outcome: LOCAL,
            kind: FailureStage::ConnectFailed,
            began: at(began),
            took: Duration::ZERO,
            choice: Choice::Balanced,
            has_failed_before: false,
        };
        fleet.hosts[0].0.observe(&settings, &attempted, at(now))
    };
    assert!(counts(&fleet, 1000, 1000));
    fleet.judge_suspect(&settings, 0, Score::WELL, at(1000));
    assert_eq!(fleet.sweep(&settings, at(2500)).returned, [0]);

    assert!(!counts(&fleet, 999, 2501));
    assert!(counts(&fleet, 2499, 2501));
}
