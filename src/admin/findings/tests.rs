//! Tests of the judgement, and of the log that follows from it, in virtual time.

use std::time::Duration;

use super::*;
use bellwether_consistency::group::GroupPhase;
use bellwether_core::breaker::BreakerState::{HalfOpen, Open, Recovering};
use bellwether_core::shed::OverloadLevel;
use bellwether_core::status::{FailureCounts, Loss, PRESENT, Tally, is_rejection};
use bellwether_core::{Moment, Prng, Reason};

/// A journal that is fed once a second.
#[derive(Default)]
struct Run {
    journal: ProblemJournal,
    second: u64,
    log: Vec<(u64, String)>,
}

impl Run {
    fn lasts(&mut self, seconds: u64, facts: &StatusFacts) -> &mut Self {
        for _ in 0..seconds {
            let now = Moment::ZERO.plus(Duration::from_secs(self.second));
            let lines = self.journal.observe(judge(facts), &facts.routes, now);
            self.log
                .extend(lines.into_iter().map(|line| (self.second, line.summary)));
            self.second += 1;
        }
        self
    }

    fn lines(&self) -> Vec<String> {
        self.log
            .iter()
            .map(|(second, text)| format!("{second} {text}"))
            .collect()
    }

    fn causes(&self) -> Vec<&str> {
        self.journal
            .open()
            .iter()
            .map(|problem| problem.finding.cause)
            .collect()
    }
}

/// A cluster of two endpoints, of which `out` are out, with `failed` of 100 requests failing.
fn app(out: usize, failed: u64) -> StatusFacts {
    let endpoint = |index| EndpointFacts {
        address: format!("a{index}"),
        trouble: "responds with 503".to_owned(),
        out_since: Some(Moment::ZERO),
        ..EndpointFacts::default()
    };
    StatusFacts {
        clusters: vec![ClusterFacts {
            name: "app".to_owned(),
            endpoints: 2,
            troubled: (0..out).map(endpoint).collect(),
            is_needed: true,
            requests: 100,
            ..ClusterFacts::default()
        }],
        routes: vec![RouteFacts {
            name: "api".to_owned(),
            cluster: Some("app".to_owned()),
            requests: 100,
            failed,
            newly_failed: failed,
            failures: [("503".to_owned(), failed)].into(),
            ..RouteFacts::default()
        }],
        notices: Vec::new(),
    }
}

#[test]
fn a_lasting_outage_is_one_problem_with_ever_fewer_reminders() {
    let mut run = Run::default();
    assert_eq!(
        run.lasts(5, &app(1, 0)).lasts(500, &app(2, 10)).causes(),
        ["down"]
    );
    assert_eq!(
        run.lasts(5, &app(0, 0)).lines(),
        [
            "0 app: 1 of 2 endpoints is out of rotation (users notice nothing).",
            "5 app is down (users get errors).",
            "65 Still unresolved after 1 min: app is down (users get errors). 610 requests failed.",
            "185 Still unresolved after 3 min: app is down (users get errors). 1810 requests failed.",
            "425 Still unresolved after 7 min: app is down (users get errors). 4210 requests failed.",
            "507 The problem \"app: 2 of 2 endpoints are out of rotation\" is over after 8 min 25 s.",
            "507 The problem \"app is down\" is over after 8 min 20 s. 5000 requests failed.",
        ]
    );
}

#[test]
fn a_problem_that_keeps_returning_is_folded_and_no_failure_is_lost() {
    for seed in 0..20 {
        let (mut run, mut rng, mut failed) = (Run::default(), Prng::new(seed), 0);
        while run.second < 600 {
            let seconds = 1 + rng.next_u64() % 5;
            failed += seconds * 10;
            run.lasts(seconds, &app(2, 10))
                .lasts(1 + rng.next_u64() % 8, &app(0, 0));
        }
        let lines = run.lasts(70, &app(0, 0)).lines();
        assert!(
            lines.len() <= 20 && lines.last().unwrap().contains("is over after"),
            "{lines:#?}"
        );
        let ends = lines.iter().filter(|line| line.contains("is over after"));
        let told: u64 = ends
            .map(|line| line.rsplit(' ').nth(2).unwrap().parse::<u64>().unwrap())
            .sum();
        assert_eq!(told, failed, "seed {seed}");
    }
}

#[test]
fn failures_that_leave_the_window_neither_return_nor_lengthen_the_outage() {
    let mut run = Run::default();
    run.lasts(20, &app(2, 10));
    for failed in [90, 50, 10, 1] {
        let mut facts = app(0, failed);
        (facts.routes[0].newly_failed, facts.routes[0].successes_in_row) = (0, 100 - failed);
        assert_eq!(run.lasts(2, &facts).causes(), ["recovering"]);
    }
    assert_eq!(
        run.lasts(3, &app(0, 0)).lines()[2],
        "30 The problem \"app is down\" is over after 20 s. 200 requests failed."
    );
}

#[test]
fn the_advice_against_a_timeout_names_its_key() {
    for (reason, key) in [
        (Reason::ConnectTimeout, "raise `connect_timeout`"),
        (Reason::UpstreamTimeout, "raise `timeout`"),
        (Reason::PerTryTimeout, "raise `retry.per_try_timeout`"),
        (Reason::StreamIdle, "raise `idle_timeout`"),
        (Reason::MaxDuration, "raise `max_duration`"),
        (
            Reason::DeadlineExpired,
            "raise the deadline that the clients send",
        ),
    ] {
        let mut facts = app(0, 10);
        facts.routes[0].failures = [(reason.name().to_owned(), 10)].into();
        let advice = &judge(&facts)[0].you;
        assert!(advice.contains(key), "{advice}");
    }
    let mut down = app(2, 100);
    down.clusters[0].troubled[0].kind = TroubleKind::ConnectsLate;
    assert!(judge(&down)[0].you.contains("raise `connect_timeout`"));
}

#[test]
fn a_trouble_of_all_endpoints_is_told_once() {
    for (count, others) in [(2, "endpoint"), (5, "4 endpoints")] {
        let mut facts = app(count, 10);
        facts.clusters[0].endpoints = count;
        assert_eq!(
            judge(&facts)[0].why,
            format!("a0 responds with 503. The same is true of the other {others}.")
        );
    }
}

#[test]
fn conditions_that_are_normal_begin_no_problem() {
    let late = |seconds| Notice::LateWrites {
        cluster: "app".to_owned(),
        address: "a".to_owned(),
        count: 1,
        age: Duration::from_secs(seconds),
    };
    let overload = |level| Notice::Overload {
        level,
        is_enforced: true,
        refuses_requests: true,
        evidence: String::new(),
    };
    let unwell = |millis| Notice::Unwell {
        lag: Duration::from_millis(millis),
        throttled: 0.0,
    };
    let causes = |notices| {
        Run::default()
            .lasts(
                1,
                &StatusFacts {
                    notices,
                    ..StatusFacts::default()
                },
            )
            .causes()
            .join(" ")
    };
    assert_eq!(
        causes(vec![late(1), unwell(1), overload(OverloadLevel::Normal)]),
        ""
    );
    assert_eq!(
        causes(vec![late(5), unwell(99), overload(OverloadLevel::High)]),
        "overload slow_machine late_writes"
    );
}

#[test]
fn single_failures_of_many_routes_add_up() {
    let mut facts = app(0, 1);
    let route = facts.routes.remove(0);
    for count in 1..=5 {
        facts.routes.push(RouteFacts {
            name: count.to_string(),
            requests: 2,
            ..route.clone()
        });
        assert_eq!(Run::default().lasts(1, &facts).causes().len(), count / 5);
    }
}

#[test]
fn few_failures_begin_no_problem_but_keep_one_open() {
    let mut run = Run::default();
    assert!(run.lasts(5, &app(0, 4)).causes().is_empty());
    assert_eq!(
        run.lasts(1, &app(0, 5)).lasts(20, &app(0, 2)).causes(),
        ["requests_fail"]
    );
    assert_eq!(run.log.len(), 1);
}

#[test]
fn a_missing_leader_explains_the_failures_and_comes_before_older_problems() {
    for (phase, cause) in [
        (GroupPhase::NoLeader, "no_leader"),
        (GroupPhase::Fenced, "fenced"),
        (GroupPhase::Steady, "writes_paused"),
    ] {
        let notices = vec![Notice::ReloadOverdue];
        let mut run = Run::default();
        run.lasts(
            5,
            &StatusFacts {
                notices: notices.clone(),
                ..app(0, 0)
            },
        );
        let mut facts = StatusFacts {
            notices,
            ..app(1, 10)
        };
        facts.clusters[0].leader = Some(LeaderFacts {
            phase,
            ..LeaderFacts::default()
        });
        assert_eq!(run.lasts(2, &facts).causes(), [cause, "reload_overdue"]);
        assert!(run.lasts(1, &app(0, 10)).causes().is_empty());
        assert!(
            run.lasts(3, &app(0, 0))
                .lines()
                .concat()
                .contains("30 requests failed")
        );
    }
}

#[test]
fn failed_checks_hurt_only_if_requests_depend_on_them() {
    let first = |change: fn(&mut ClusterFacts)| {
        let mut facts = app(2, 0);
        change(&mut facts.clusters[0]);
        let mut run = Run::default();
        let finding = &run.lasts(1, &facts).journal.open()[0].finding;
        (finding.cause, finding.impact)
    };
    assert_eq!(
        first(|app| app.troubled[0].is_unconfirmed = true),
        ("down", Impact::Later)
    );
    assert_eq!(first(|_| {}), ("down", Impact::Refusing));
    assert_eq!(first(|app| app.is_needed = false), ("down", Impact::Covered));
    assert_eq!(
        first(|app| app.succeeds = true),
        ("endpoints_out", Impact::Covered)
    );
    assert_eq!(
        first(|app| (app.endpoints, app.troubled) = (0, Vec::new())),
        ("no_endpoint", Impact::Refusing)
    );
    assert_eq!(
        first(|app| (app.endpoints, app.queued) = (3, 1)),
        ("queue", Impact::Waiting)
    );
    assert_eq!(
        first(|app| (app.endpoints, app.troubled[0].test_due_for) = (3, Duration::from_secs(60))),
        ("test_overdue", Impact::Covered)
    );
}

#[test]
fn users_get_errors_only_while_they_do() {
    let breaker = |state| BreakerFacts {
        id: "api".to_owned(),
        report: bellwether_core::breaker::BreakerReport {
            state,
            cause: None,
            until: Moment::ZERO,
            counts: bellwether_core::window::WindowCounts::default(),
            row: (0, Duration::ZERO),
            shut_for: Duration::ZERO,
            openings: 1,
            probes: 0,
            share: 0.0,
        },
        since: Moment::ZERO,
        failures: FailureCounts::new(),
    };
    for state in [None, Some(Open), Some(HalfOpen), Some(Recovering)] {
        let mut facts = app(0, 50);
        facts.routes[0].breaker = state.map(breaker);
        let hurts = |facts: &StatusFacts| judge(facts).iter().any(|finding| finding.impact.hurts());
        assert!(hurts(&facts), "{state:?}");
        (facts.routes[0].newly_failed, facts.routes[0].failed_ago) = (0, PRESENT);
        assert!(!hurts(&facts), "{state:?}");
    }
}

#[test]
fn successes_end_a_problem_sooner_than_silence() {
    let mut facts = app(0, 50);
    (facts.routes[0].newly_failed, facts.routes[0].failed_ago) = (0, 3);
    assert_eq!(judge(&facts).len(), 1);
    facts.routes[0].successes_in_row = 30;
    assert_eq!(judge(&facts), []);
}

#[test]
fn the_headline_agrees_with_the_figures() {
    let mut facts = app(0, 2);
    assert!(Run::default().lasts(1, &facts).causes().is_empty());
    let (some, few) = (verdict(&[], 100, 2), verdict(&[], 1000, 2));
    assert_eq!(some.headline, "2 of 100 requests failed in the last 10 s");
    assert!(some.remark.is_some());
    assert_eq!((&*few.headline, few.remark), ("All is well", None));
    (facts.clusters[0].requests, facts.routes[0].requests) = (2, 2);
    assert_eq!(Run::default().lasts(1, &facts).causes(), ["requests_fail"]);
}

#[test]
fn every_reason_is_a_failure_or_a_rejection_and_is_told_in_words() {
    for reason in Reason::ALL.iter().copied() {
        let is_harmless = matches!(reason, Reason::ClientClosed | Reason::Draining);
        let kinds = [
            Loss::of_error(reason).is_some(),
            is_rejection(reason),
            is_harmless,
        ];
        assert_eq!(kinds.iter().filter(|is| **is).count(), 1, "{reason:?}");
    }
    for loss in Loss::all() {
        let mut facts = app(0, 50);
        facts.routes[0].failures = [(loss.name().to_owned(), 50)].into();
        let why = &judge(&facts)[0].why;
        assert!(!why.contains('_'), "{why}");
    }
}

#[test]
fn a_stream_may_pause_and_a_response_with_a_length_may_not() {
    let long = Some(Duration::from_secs(3));
    for reason in [Reason::ClientClosed, Reason::StreamIdle, Reason::MaxDuration] {
        assert_eq!(Loss::of_response(reason, None), None);
        assert_eq!(Loss::of_response(reason, long), Some(Loss::Stalled));
    }
    assert_eq!(
        Loss::of_response(Reason::ClientClosed, Some(Duration::ZERO)),
        None
    );
    assert_eq!(Loss::of_response(Reason::ClientTimeout, long), None);
    assert_eq!(
        Loss::of_response(Reason::UpstreamReset, None),
        Some(Loss::BrokenOff)
    );
}

#[test]
fn rejected_connections_are_an_alarm_only_if_users_are_locked_out() {
    let impact = |is_mismatch, rejected| {
        let notice = Notice::RejectedConnections(RejectedConnections {
            listener: "web".to_owned(),
            kind: "kind",
            why: String::new(),
            is_mismatch,
            rejected,
            connections: 100,
        });
        let finding = notice.finding().filter(|finding| finding.may_begin);
        finding.map(|finding| finding.impact)
    };
    assert_eq!(impact(true, 10), None);
    assert_eq!(impact(true, 50), Some(Impact::Rejecting));
    assert_eq!(impact(false, 100), Some(Impact::Rejecting));
    assert_eq!(impact(true, 100), Some(Impact::Refusing));
}

#[test]
fn a_tally_forgets_what_is_no_longer_the_present() {
    let mut tally = Tally::default();
    let seen: Vec<u64> = (0..10).map(|_| tally.observe(3)).collect();
    assert_eq!(seen, [3, 3, 3, 3, 3, 3, 3, 0, 0, 0]);
}

#[test]
fn many_problems_are_all_logged_but_not_at_once() {
    let notices = (0..100)
        .map(|n| Notice::StuckTransactions {
            route: n.to_string(),
            count: 1,
        })
        .collect();
    let (facts, mut run) = (
        StatusFacts {
            notices,
            ..StatusFacts::default()
        },
        Run::default(),
    );
    assert_eq!(run.lasts(1, &facts).log.len(), 20);
    assert_eq!(run.lasts(9, &facts).log.len(), 100);
}

#[test]
fn a_short_lived_certificate_is_no_problem_until_its_renewal_is_late() {
    let soon = |hours: u64, left: u64| {
        Notice::expires_soon(
            Duration::from_secs(hours * 3600),
            Duration::from_secs(left * 3600),
        )
    };
    assert_eq!(
        [soon(24, 8), soon(24, 4), soon(2160, 15 * 24), soon(2160, 13 * 24)],
        [false, true, false, true]
    );
}

#[test]
fn foreign_text_cannot_control_a_terminal_or_a_shell() {
    let notice = Notice::Drained {
        cluster: "app".to_owned(),
        address: "unix:/it's $x".to_owned(),
        reason: "a\n\x1b[2J".to_owned(),
        until: Moment::ZERO,
    };
    let finding = notice.finding().unwrap();
    assert_eq!(finding.why, "An operator set this override: \"a  [2J\".");
    assert_eq!(
        finding.command.unwrap(),
        "bellwether endpoint app 'unix:/it'\\''s $x' undrain"
    );
}

#[test]
fn a_shutdown_is_the_headline_and_is_not_fine_once_connections_are_refused() {
    let told = |stage| {
        let facts = StatusFacts {
            notices: vec![Notice::ReloadOverdue, Notice::Draining, Notice::Stopping(stage)],
            ..StatusFacts::default()
        };
        let mut run = Run::default();
        assert_eq!(run.lasts(1, &facts).causes(), ["stopping", "reload_overdue"]);
        let problems = run.journal.open();
        assert!(
            problems
                .iter()
                .all(|problem| concerns_whole_proxy(&problem.finding))
        );
        let Verdict { word, headline, .. } = verdict(&problems, 0, 0);
        format!("{word}: {headline}")
    };
    assert_eq!(
        told(Shutdown::Announced(Moment::ZERO)),
        "fine: The proxy is stopping"
    );
    assert_eq!(
        told(Shutdown::Closed(Moment::ZERO)),
        "degraded: The proxy is stopping and refuses new connections"
    );
}

#[test]
fn without_traffic_no_probe_request_is_promised() {
    let mut facts = app(1, 0);
    facts.clusters[0].troubled[0].next_test = Some(Moment::ZERO);
    assert!(judge(&facts)[0].does.contains("Sends a probe request"));
    facts.clusters[0].troubled[0].awaits_traffic = true;
    let finding = &judge(&facts)[0];
    assert!(finding.does.starts_with("Waits for traffic"), "{}", finding.does);
    assert!(
        finding
            .why
            .ends_with("last known state is that a0 responds with 503.")
    );
}
