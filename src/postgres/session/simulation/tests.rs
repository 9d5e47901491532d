//! The claims, and their controls.

use super::conversation::{Conversation, STATE, Style};
use super::shell::{Fault, Grain};
use super::{Breach, Case, FALSE_CATALOG, Flaw, NO_CATALOG};

const FAULTS: [Fault; 13] = [
    Fault::FailedHandover,
    Fault::Cancel,
    Fault::Crash,
    Fault::Switchover,
    Fault::Cancel,
    Fault::CrashAfterWork,
    Fault::ReplicaCrash,
    Fault::Shutdown,
    Fault::Switchover,
    Fault::Cancel,
    Fault::Deposition,
    Fault::ReplicaShutdown,
    Fault::Termination,
];

fn seeds() -> u64 {
    std::env::var("BELLWETHER_SEEDS").map_or(100, |count| count.parse().unwrap())
}

#[test]
fn any_conversation_is_answered_as_on_a_direct_connection() {
    let reads: usize = (0..10 * seeds())
        .map(|seed| Case::random(seed, 16).expect(None).replica_reads)
        .sum();
    assert!(reads > 500, "only {reads} reads went to the replica");
}

#[test]
fn a_fault_before_any_event_gives_the_same_answers_or_a_documented_error() {
    let (mut moved, mut ended) = (0, 0);
    for seed in 0..seeds() {
        let case = Case::random(seed, 5);
        for at in 0..=case.expect(None).events {
            let outcome = case.expect(Some((at, FAULTS[(seed as usize + at) % FAULTS.len()])));
            moved += usize::from(outcome.has_moved);
            ended += usize::from(outcome.has_ended);
        }
    }
    assert!(
        moved > 500 && ended > 500,
        "{moved} sessions moved, {ended} ended"
    );
}

#[test]
fn a_long_conversation_survives_one_fault_after_another() {
    let faults = [
        Fault::Switchover,
        Fault::Switchover,
        Fault::Cancel,
        Fault::ReplicaCrash,
        Fault::Deposition,
    ];
    for seed in 0..10 * seeds() {
        let case = Case {
            recurs: true,
            ..Case::random(seed, 16)
        };
        case.expect(Some((
            5 + seed as usize % 23,
            faults[seed as usize % faults.len()],
        )));
    }
}

#[test]
fn a_read_or_begin_of_which_the_client_has_seen_nothing_is_repeated() {
    for style in [
        Style::Simple,
        Style::Extended,
        Style::BeginInUnit,
        Style::BeginInPipeline,
    ] {
        let mut case = Case::new(Conversation::of(style, &["select * from notes"]));
        case.conditions.uses_replicas = false;
        for fault in [
            Fault::Crash,
            Fault::CrashAfterWork,
            Fault::Shutdown,
            Fault::Deposition,
        ] {
            for at in 0..=case.expect(None).events {
                assert_ne!(
                    case.expect(Some((at, fault))).transcript[0][0],
                    b'E',
                    "{style:?}, {fault:?} at {at}"
                );
            }
        }
    }
}

#[test]
fn reads_go_to_the_replica_without_an_inspection_each() {
    let reads = [&["set app.tenant = 'a'"][..], &["select * from notes"; 30]].concat();
    for style in [Style::Simple, Style::Extended, Style::DescribedFirst, Style::Pdo] {
        let mut case = Case::new(Conversation::of(style, &reads));
        for uses_replicas in [true, false] {
            case.conditions.uses_replicas = uses_replicas;
            let outcome = case.expect(None);
            assert_eq!(
                outcome.replica_reads,
                30 * usize::from(uses_replicas),
                "{style:?}"
            );
            assert!(
                outcome.world.inspections <= 2,
                "{style:?}: {}",
                outcome.world.inspections
            );
        }
    }
    let mut control = Case::new(Conversation::of(Style::Pdo, &["select add_job()"; 30]));
    control.flaw = Some(Flaw::AsksAlways);
    assert!(control.expect(None).world.inspections >= 30);
}

#[test]
fn each_check_finds_the_flaw_of_its_control() {
    let (set, read) = ("set app.tenant = 'a'", "select * from notes");
    let lock = ["select pg_advisory_lock(1)", STATE];
    let controls: [(_, &[&str], _, _); 8] = [
        (
            Flaw::HidesWrite,
            &["select add_job()"],
            Fault::CrashAfterWork,
            Breach::RepeatedWrite,
        ),
        (
            Flaw::BypassesSession,
            &[read],
            Fault::CrashAfterWork,
            Breach::RepeatedAnswer,
        ),
        (Flaw::ConcealsLock, &lock, Fault::Switchover, Breach::LostState),
        (
            Flaw::IgnoresSettings,
            &[set, read],
            Fault::Cancel,
            Breach::WrongTenant,
        ),
        (
            Flaw::IgnoresNews,
            &["select add_job()", read],
            Fault::Cancel,
            Breach::StaleRead,
        ),
        (
            Flaw::MovesUnprepared,
            &[set, read],
            Fault::Switchover,
            Breach::NeedlessError,
        ),
        (Flaw::IgnoresFlush, &[read], Fault::Cancel, Breach::Hang),
        (Flaw::NeverAdmits, &[set], Fault::Cancel, Breach::Spin),
    ];
    for (flaw, statements, fault, breach) in controls {
        let style = if flaw == Flaw::IgnoresFlush {
            Style::DescribedFirst
        } else {
            Style::Simple
        };
        let mut case = Case::new(Conversation::of(style, statements));
        case.conditions.uses_replicas = matches!(flaw, Flaw::IgnoresSettings | Flaw::IgnoresNews);
        case.conditions.is_brief = flaw == Flaw::MovesUnprepared;
        assert_eq!(case.breach(fault), None, "without {flaw:?}");
        case.flaw = Some(flaw);
        if flaw == Flaw::HidesWrite {
            case.conditions.catalog = &FALSE_CATALOG;
        }
        assert_eq!(case.breach(fault), Some(breach), "{flaw:?}");
    }
}

#[test]
fn rare_conversations_survive_every_fault_before_every_event() {
    let (set, read, insert) = (
        "set app.tenant = 'a'",
        "select * from notes",
        "insert into t values (1)",
    );
    let simple = |statements: &[&str]| Conversation::of(Style::Simple, statements);
    let mut all = [
        // A pause begins while the replica has a read.
        simple(&[insert, read, "select lastval()"]),
        // An error at the replica undoes a setting that the client was told.
        simple(&[
            "set timezone = 'Cuba'",
            "begin",
            "set timezone = 'Japan'",
            "select * from slow",
        ]),
        simple(&[set, "begin; reset all; rollback", read, "reset all", read]),
        Conversation::of(Style::Flushed, &[insert, "wrong", read]),
        // The catalog lacks the function, and with it the name of the setting.
        simple(&["select enter('c')", read]),
        Conversation::default(),
        simple(&[insert]),
    ];
    all[5].add(Style::Extended, "a", read).wait(b"");
    for sql in ["begin", "wrong", "deallocate a", "rollback", STATE] {
        all[5].add(Style::Simple, "", sql).wait(b"");
    }
    all[6]
        .add(Style::BeginInPipeline, "", "select lastval()")
        .wait(b"");
    for (index, conversation) in all.into_iter().enumerate() {
        let mut case = Case::new(conversation);
        if index == 4 {
            (case.conditions.catalog, case.conditions.is_catalog_current) = (&NO_CATALOG, false);
        }
        if index == 3 {
            case.grain = Grain::Byte;
        }
        for at in 0..=case.expect(None).events {
            for fault in FAULTS {
                case.expect(Some((at, fault)));
            }
        }
    }
}

#[test]
fn nothing_passes_between_the_clients_of_a_pool_and_the_controls_show_it() {
    let talk = [
        "set app.tenant = 'a'",
        "rollback",
        "select * from notes",
        "rollback",
        "select * from t",
        STATE,
    ];
    for (flaw, breach) in [
        (None, None),
        (Some(Flaw::SkipsHandover), Some(Breach::OtherAnswer)),
        (Some(Flaw::UndoesReset), Some(Breach::Leak)),
    ] {
        let run = |seed| {
            let mut case = Case {
                seed,
                flaw,
                is_pooled: true,
                ..Case::new(Conversation::of(Style::Simple, &talk))
            };
            case.conditions.uses_replicas = false;
            case.breach(Fault::FailedHandover)
        };
        let found: Vec<_> = (0..20).filter_map(run).collect();
        assert!(
            breach.map_or(found.is_empty(), |breach| found.contains(&breach)),
            "{flaw:?}: {found:?}"
        );
    }
}
