//! Transactions in a model: every order of responses, losses, crashes and takeovers within a budget is enumerated.
//!
//! Each control breaks one rule and must break a promise, which shows that the search can find such mistakes.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a helper of a test fails the test"
)]

mod world;

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::transaction::{
    Coordinator, DoRules, Intervention, StepResult, StepRules, TransactionEffect, TransactionRules,
    TransactionState, UndoKind, Verb,
};
use world::{Budget, Flaw, Model, Service, TIMEOUT};

type Step = (StepRules, Service);

const ONCE: Option<DoRules> = Some(DoRules {
    timeout: TIMEOUT,
    repeats: false,
});
const REPEATED: Option<DoRules> = Some(DoRules {
    timeout: TIMEOUT,
    repeats: true,
});

const fn step(action: Option<DoRules>, undo: UndoKind, service: Service) -> Step {
    (
        StepRules {
            action,
            has_confirm: false,
            undo,
        },
        service,
    )
}

const fn confirmed((rules, service): Step) -> Step {
    (
        StepRules {
            has_confirm: true,
            ..rules
        },
        service,
    )
}

const POST: Step = step(ONCE, UndoKind::Plain, Service::Naive);
const PUT: Step = step(REPEATED, UndoKind::Plain, Service::Idempotent);
const CHARGE: Step = step(REPEATED, UndoKind::NeedsResponse, Service::WithTable);
const HOLD: Step = confirmed(step(REPEATED, UndoKind::Plain, Service::WithTable));
const GUARDED_POST: Step = step(ONCE, UndoKind::Plain, Service::WithTable);
const MAIL: Step = confirmed(step(None, UndoKind::None, Service::Naive));
const FINAL_POST: Step = step(ONCE, UndoKind::None, Service::Naive);
const FINAL_PUT: Step = step(REPEATED, UndoKind::None, Service::Idempotent);
const KINDS: [Step; 7] = [POST, PUT, CHARGE, HOLD, MAIL, FINAL_POST, FINAL_PUT];

fn model(steps: &[Step]) -> Model {
    let (steps, services) = steps.iter().copied().unzip();
    Model {
        rules: TransactionRules {
            steps,
            together: false,
        },
        services,
        budget: Budget {
            crashes: 2,
            faults: 2,
            takeovers: 0,
        },
        flaw: None,
    }
}

fn with_two_owners(steps: &[Step]) -> Model {
    Model {
        budget: Budget {
            crashes: 1,
            faults: 1,
            takeovers: 1,
        },
        ..model(steps)
    }
}

fn states(model: &Model) -> usize {
    model
        .explore()
        .unwrap_or_else(|broken| panic!("{broken}: {model:?}"))
}

#[test]
fn every_chain_of_one_or_two_steps_is_all_or_nothing() {
    let mut count = 0;
    for first in KINDS {
        count += states(&model(&[first]));
        for second in KINDS {
            count += states(&model(&[first, second]));
        }
    }
    println!("{count} states");
    assert!(count > 100_000);
}

#[test]
fn every_pair_of_steps_at_once_is_all_or_nothing() {
    let mut count = 0;
    for (index, first) in KINDS.into_iter().enumerate() {
        for second in &KINDS[index..] {
            let mut model = model(&[first, *second]);
            model.rules.together = true;
            model.budget.crashes = 1;
            count += states(&model);
        }
    }
    println!("{count} states");
    assert!(count > 100_000);
}

#[test]
fn orders_of_four_steps_are_all_or_nothing() {
    let count = states(&model(&[POST, PUT, CHARGE, POST])) + states(&model(&[PUT, HOLD, FINAL_POST, MAIL]));
    println!("{count} states");
    assert!(count > 50_000);
}

#[test]
fn a_proxy_that_continues_after_a_takeover_does_no_harm() {
    let mut transfer = with_two_owners(&[HOLD, HOLD]);
    transfer.rules.together = true;
    transfer.budget.crashes = 0;
    let count = states(&transfer) + states(&with_two_owners(&[GUARDED_POST, CHARGE, HOLD]));
    println!("{count} states");
    assert!(count > 50_000);
}

#[test]
fn control_each_write_and_each_repetition_is_needed() {
    for (flaw, steps, broken) in [
        (Flaw::BeginNotStored, [POST, POST], "executed without a record"),
        (Flaw::ResultsNotStored, [POST, POST], "half done"),
        (Flaw::DecisionNotStored, [HOLD, HOLD], "half done"),
        (Flaw::DoubtForgotten, [PUT, PUT], "half done"),
        (Flaw::UndoNotRepeated, [PUT, PUT], "half done"),
    ] {
        let model = Model {
            flaw: Some(flaw),
            ..model(&steps)
        };
        assert_eq!(model.explore(), Err(broken), "{flaw:?}");
    }
}

#[test]
fn control_a_repeated_post_is_executed_twice() {
    assert_eq!(model(&[(PUT.0, Service::Naive)]).explore(), Err("executed twice"));
}

#[test]
fn control_an_undo_that_does_not_wait_overtakes_its_do() {
    let hasty = Some(DoRules {
        timeout: Duration::ZERO,
        repeats: false,
    });
    assert_eq!(
        model(&[step(hasty, UndoKind::Plain, Service::Naive)]).explore(),
        Err("half done")
    );
}

#[test]
fn control_two_owners_need_versions_and_the_table_of_steps() {
    let model = Model {
        flaw: Some(Flaw::VersionsIgnored),
        ..with_two_owners(&[HOLD, GUARDED_POST])
    };
    assert_eq!(model.explore(), Err("half done"));
    assert_eq!(with_two_owners(&[POST, POST]).explore(), Err("half done"));
}

/// Runs a transaction for ten minutes, and returns it with the requests that it has sent.
fn run(steps: &[Step], mut service: impl FnMut(usize, Verb) -> u16) -> (Coordinator, Vec<(usize, Verb)>) {
    let at = |seconds| Moment::ZERO.plus(Duration::from_secs(seconds));
    let mut coordinator = Coordinator::begin(model(steps).rules, at(30));
    let (mut now, mut sent) = (at(0), Vec::new());
    while now < at(600) {
        match coordinator.next(now) {
            TransactionEffect::Write => {}
            TransactionEffect::Send(step, verb) => {
                sent.push((step, verb));
                coordinator.report(step, StepResult::of_status(verb, service(step, verb)), now);
            }
            TransactionEffect::Wait(until) => now = until,
            TransactionEffect::End => break,
        }
    }
    (coordinator, sent)
}

#[test]
fn a_stuck_undo_lets_earlier_steps_pass_and_is_repeated_until_it_is_skipped() {
    let (mut coordinator, sent) = run(&[POST, POST, POST], |step, verb| match (step, verb) {
        (2, Verb::Do) | (1, Verb::Undo) => 404,
        _ => 200,
    });
    assert_eq!(sent[3..13], [(1, Verb::Undo); 10]);
    assert_eq!(sent[13], (0, Verb::Undo));
    assert_eq!(sent[14..], [(1, Verb::Undo); 10]);
    assert!(coordinator.is_stuck());
    assert!(coordinator.intervene(Intervention::Skip(0)).is_err());
    coordinator.intervene(Intervention::Skip(1)).unwrap();
    assert_eq!(coordinator.next(Moment::FAR_FUTURE), TransactionEffect::Write);
    assert_eq!(coordinator.progress().state, TransactionState::Undone);
}

#[test]
fn a_conflict_with_the_first_request_of_a_key_is_no_refusal() {
    let mut statuses = [504, 409, 201].into_iter();
    let (coordinator, _) = run(&[CHARGE], |_, _| statuses.next().unwrap());
    assert_eq!(coordinator.progress().state, TransactionState::Done);
}
