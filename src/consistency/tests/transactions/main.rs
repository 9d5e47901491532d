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

use bellwether_consistency::transaction::{
    Coordinator, DoRules, Intervention, StepResult, StepRules, TransactionEffect, TransactionRules,
    TransactionState, UndoKind, Verb,
};
use bellwether_core::Moment;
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
const CARD: Step = step(REPEATED, UndoKind::NeedsResponse, Service::Payments);
const FINAL_CARD: Step = step(REPEATED, UndoKind::None, Service::Payments);
const NESTED: Step = step(REPEATED, UndoKind::NeedsResponse, Service::Accepting);
const FINAL_NESTED: Step = step(ONCE, UndoKind::None, Service::Accepting);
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
            jumps: 0,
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
            jumps: 0,
        },
        ..model(steps)
    }
}

fn with_clock_jumps(steps: &[Step]) -> Model {
    Model {
        budget: Budget {
            crashes: 0,
            faults: 2,
            takeovers: 0,
            jumps: 1,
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
fn real_services_and_wrong_clocks_leave_nothing_half_done() {
    let chains = [
        [CARD, POST],
        [POST, CARD],
        [PUT, FINAL_CARD],
        [NESTED, POST],
        [POST, FINAL_NESTED],
    ];
    let count: usize = chains.iter().map(|steps| states(&with_clock_jumps(steps))).sum();
    println!("{count} states");
    assert!(count > 10_000);
}

#[test]
fn an_undo_waits_for_a_do_that_its_service_has_accepted() {
    let mut model = model(&[step(ONCE, UndoKind::Plain, Service::Accepting), POST]);
    (model.budget.crashes, model.budget.faults) = (0, 0);
    assert!(states(&model) > 10);
}

#[test]
fn control_each_guess_breaks_a_promise() {
    for (flaw, first, broken) in [
        (Flaw::RefusalBelieved, CARD, "half done"),
        (Flaw::AcceptedIsDone, NESTED, "half done"),
        (Flaw::RepeatedForEver, CARD, "executed twice"),
    ] {
        let model = Model {
            flaw: Some(flaw),
            ..with_clock_jumps(&[first])
        };
        assert_eq!(model.explore(), Err(broken), "{flaw:?}");
    }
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

#[test]
fn a_last_step_in_doubt_is_repeated_through_conflicts_and_refusals() {
    let mut statuses = [504, 409, 401, 409, 201].into_iter();
    let (coordinator, _) = run(&[FINAL_CARD], |_, _| statuses.next().unwrap());
    assert_eq!(coordinator.progress().state, TransactionState::Done);
}

#[test]
fn a_confirm_of_something_that_is_gone_is_no_success() {
    let (coordinator, _) = run(&[HOLD], |_, verb| if verb == Verb::Do { 200 } else { 410 });
    assert_eq!(coordinator.progress().state, TransactionState::Confirming);
    assert!(coordinator.is_stuck());
}

#[test]
fn headers_and_declared_statuses_say_more_than_a_status() {
    use StepResult::{Declined, Done, InDoubt, Refused, Running};
    const STATE: &str = "x-bellwether-transaction";
    for (verb, status, (name, value), expected) in [
        (Verb::Do, 202, ("", ""), Done),
        (Verb::Do, 202, (STATE, "id"), Done),
        (Verb::Do, 202, (STATE, "id; state=done"), Done),
        (Verb::Do, 202, ("retry-after", "1"), InDoubt),
        (Verb::Undo, 202, (STATE, "id; state=doing"), Running),
        (Verb::Do, 402, (STATE, "id; state=unknown"), InDoubt),
        (Verb::Do, 500, (STATE, "id; state=undone"), Declined),
        (Verb::Do, 200, ("grpc-status", "0"), Done),
        (Verb::Do, 200, ("grpc-status", "9"), InDoubt),
        (Verb::Undo, 200, ("content-type", "application/grpc"), InDoubt),
        (Verb::Do, 400, ("", ""), Refused),
        (Verb::Do, 400, ("idempotent-replayed", "true"), Declined),
        (Verb::Do, 500, ("idempotent-replayed", "true"), InDoubt),
        (Verb::Do, 402, ("", ""), Declined),
        (Verb::Confirm, 402, ("", ""), Done),
    ] {
        let result = StepResult::of_response(verb, status, &[402], |asked| (asked == name).then_some(value));
        assert_eq!(result, expected, "{verb:?} {status} {name}: {value}");
    }
}
