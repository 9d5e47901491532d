//! Tests of the judgement, and of the log that follows from it, in virtual time.

use std::time::Duration;

use super::*;
use crate::group::GroupPhase;
use crate::shed::OverloadLevel;
use crate::{Moment, Prng};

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
            "0 app: 1 of 2 endpoints is out (users notice nothing).",
            "5 app is down (users get errors).",
            "65 Still, after 1 min: app is down (users get errors). 610 requests failed.",
            "185 Still, after 3 min: app is down (users get errors). 1810 requests failed.",
            "425 Still, after 7 min: app is down (users get errors). 4210 requests failed.",
            "507 Resolved after 8 min 25 s: app: 2 of 2 endpoints are out.",
            "507 Resolved after 8 min 20 s: app is down. 5000 requests failed.",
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
            lines.len() <= 20 && lines.last().unwrap().contains("Resolved"),
            "{lines:#?}"
        );
        let ends = lines.iter().filter(|line| line.contains("Resolved"));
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
        "30 Resolved after 20 s: app is down. 200 requests failed."
    );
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
    assert_eq!(finding.why, "An operator has ordered it: \"a  [2J\".");
    assert_eq!(
        finding.command.unwrap(),
        "bellwether endpoint app 'unix:/it'\\''s $x' undrain"
    );
}
