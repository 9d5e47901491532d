//! Ejection: times out, probes, rehearsals, test connections, and threads.

use super::*;
use crate::arbiter::{Arbiter, Opinion, OpinionSource};
use crate::outcome::Origin;
use proptest::prelude::*;

const FAILURE: AttemptOutcome = AttemptOutcome::Failure(Origin::Local);

fn at(millis: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(millis))
}

/// Seconds without jitter.
fn plain() -> EjectionSettings {
    EjectionSettings {
        jitter: 0.0,
        ..EjectionSettings::default()
    }
}

#[expect(clippy::expect_used, reason = "a test says what went wrong by failing")]
fn out(ejection: &Ejection, now: Moment) -> Ejected {
    ejection
        .eject(
            &plain(),
            EjectionCause::Answers,
            Mode::Enforce,
            now,
            &mut Prng::new(1),
        )
        .expect("it was in service")
}

#[test]
fn a_test_waits_for_a_slow_endpoint_but_not_longer_than_its_clients() {
    let (ejection, millis) = (Ejection::new(), Duration::from_millis);
    out(&ejection, at(0));
    let patience = |last_good, limit: Option<u64>, now| {
        ejection.patience_of_test(Some(millis(5)), millis(last_good), limit.map(millis), at(now))
    };
    assert_eq!(
        [
            patience(5, None, 0),
            patience(1_300, None, 0),
            patience(5, Some(800), 0)
        ],
        [1_000, 3_900, 400].map(millis)
    );
    assert!(
        !ejection.lost_test(millis(20), Some(millis(5)), at(0)),
        "no fair chance"
    );
    assert!(ejection.lost_test(millis(900), Some(millis(5)), at(0)));
    assert_eq!(
        [patience(1_300, None, 29_000), patience(1_300, None, 30_000)],
        [300, 3_900].map(millis)
    );
}

#[test]
fn a_test_never_ends_before_a_usual_response() {
    let (ejection, millis) = (Ejection::new(), Duration::from_millis);
    out(&ejection, at(0));
    let patience = ejection.patience_of_test(Some(millis(1_200)), millis(0), Some(millis(2_000)), at(0));
    assert!((millis(1_700)..millis(1_900)).contains(&patience), "{patience:?}");
}

#[test]
fn who_fails_its_rehearsals_stays_out_for_at_most_twice_the_time() {
    let ejection = Arc::new(Ejection::new());
    out(&ejection, at(0));
    let until = |ejection: &Ejection| ejection.view(at(0)).until.unwrap();
    let first = until(&ejection);
    let length = first.since(at(0));
    assert!(!ejection.rehearsed(false, at(100)));
    assert_eq!(until(&ejection), first, "it is far away anyhow");
    let late = |millis| {
        first
            .plus(Duration::from_millis(millis))
            .minus(Duration::from_millis(100))
    };
    assert!(!ejection.rehearsed(false, late(0)));
    assert_eq!(until(&ejection), late(1000));
    assert_eq!(ejection.standing(first), EjectionStatus::Out);
    // Without another failure the probe is due a second later.
    assert_eq!(ejection.standing(late(1000)), EjectionStatus::Due);
    // A late rehearsal changes nothing, or the running probe would belong to another ejection.
    let probe = ejection.try_probe(&plain(), late(1000)).unwrap();
    assert!(!ejection.rehearsed(false, late(1001)));
    assert_eq!(
        probe.judge(
            &plain(),
            AttemptOutcome::Success,
            EjectionCause::Answers,
            late(1002),
            &mut Prng::new(1)
        ),
        Conclusion::Returned
    );

    let ejection = Arc::new(Ejection::new());
    out(&ejection, at(0));
    let first = until(&ejection);
    let mut now = at(0);
    while ejection.standing(now) == EjectionStatus::Out {
        assert!(!ejection.rehearsed(false, now));
        now = now.plus(Duration::from_millis(50));
    }
    assert!(until(&ejection) == first.plus(length), "{now:?}");
}

#[test]
fn good_rehearsals_in_a_row_bring_the_probe_forward_and_replace_it_not() {
    let ejection = Arc::new(Ejection::new());
    assert!(!ejection.shadow_probe(at(0)), "it is in service");
    out(&ejection, at(0));
    let mut now = 0;
    let mut shadow_probe = |well: bool| {
        now += 100;
        assert!(ejection.shadow_probe(at(now)));
        assert!(!ejection.shadow_probe(at(now + 50)), "the next one has to wait");
        (ejection.rehearsed(well, at(now)), ejection.standing(at(now)))
    };
    for _ in 1..SHADOW_PROBES {
        assert_eq!(shadow_probe(true), (false, EjectionStatus::Out));
    }
    assert_eq!(
        shadow_probe(false),
        (false, EjectionStatus::Out),
        "one that fails begins the row anew"
    );
    for _ in 1..SHADOW_PROBES {
        assert_eq!(shadow_probe(true), (false, EjectionStatus::Out));
    }
    assert_eq!(shadow_probe(true), (true, EjectionStatus::Due));
    assert!(
        !ejection.shadow_probe(at(now + 300)),
        "what is due is no rehearsal"
    );
    let serving = Ejection::new();
    assert!(serving.turn(at(0)) && !serving.turn(at(99)) && serving.turn(at(100)));
    assert_eq!(
        (1..=2 * SHADOW_PROBES)
            .filter(|_| serving.rehearsed(true, at(0)))
            .count(),
        2
    );
    let probe = ejection.try_probe(&plain(), at(now + 300)).unwrap();
    let again = probe.judge(
        &plain(),
        FAILURE,
        EjectionCause::Answers,
        at(now + 300),
        &mut Prng::new(1),
    );
    assert!(
        matches!(again, Conclusion::Again(Ejected { nth: 2, .. })),
        "{again:?}"
    );
    assert!(
        !ejection.rehearsed(true, at(now + 301)),
        "the row is over with the time out"
    );
}

#[test]
fn an_invitation_is_for_those_who_are_really_out() {
    let ejection = Arc::new(Ejection::new());
    assert!(!ejection.invite(at(0)));
    out(&ejection, at(0));
    assert!(ejection.invite(at(10)));
    assert_eq!(ejection.standing(at(10)), EjectionStatus::Due);
    assert!(!ejection.invite(at(11)), "it is due already");
    let shown = Ejection::new();
    shown.eject(
        &plain(),
        EjectionCause::Answers,
        Mode::Observe,
        at(0),
        &mut Prng::new(1),
    );
    assert!(!shown.invite(at(1)), "out for show");
}

#[test]
fn an_endpoint_comes_back_by_one_request_that_succeeds() {
    let ejection = Arc::new(Ejection::new());
    assert_eq!(ejection.standing(at(0)), EjectionStatus::In);
    assert_eq!(
        out(&ejection, at(1000)),
        Ejected {
            nth: 1,
            cause: EjectionCause::Answers,
            until: at(6000)
        }
    );
    assert_eq!(ejection.standing(at(5999)), EjectionStatus::Out);
    assert!(ejection.try_probe(&plain(), at(5999)).is_none());
    assert_eq!(
        ejection.standing(at(6000)),
        EjectionStatus::Due,
        "visible to the picker"
    );
    let probe = ejection.try_probe(&plain(), at(6000)).expect("due");
    assert_eq!(ejection.standing(at(6001)), EjectionStatus::Probing);
    assert!(ejection.try_probe(&plain(), at(6001)).is_none(), "one at a time");
    let conclusion = probe.judge(
        &plain(),
        AttemptOutcome::Slow,
        EjectionCause::Answers,
        at(6500),
        &mut Prng::new(1),
    );
    assert_eq!(conclusion, Conclusion::Returned);
    assert_eq!(ejection.standing(at(6500)), EjectionStatus::In);
}

#[test]
fn each_failed_probe_doubles_the_time() {
    let ejection = Arc::new(Ejection::new());
    let mut ejected = out(&ejection, at(0));
    for expected in [10, 20, 40, 80, 160, 300, 300] {
        let now = ejected.until;
        let probe = ejection.try_probe(&plain(), now).expect("due");
        let conclusion = probe.judge(&plain(), FAILURE, EjectionCause::Answers, now, &mut Prng::new(1));
        let Conclusion::Again(again) = conclusion else {
            panic!("{conclusion:?}");
        };
        assert_eq!(again.nth, ejected.nth + 1);
        assert_eq!(again.until.since(now), Duration::from_secs(expected));
        ejected = again;
    }
}

#[test]
fn a_probe_that_says_nothing_frees_its_slot() {
    let ejection = Arc::new(Ejection::new());
    let due = out(&ejection, at(0)).until;
    let probe = ejection.try_probe(&plain(), due).expect("due");
    drop(probe);
    let probe = ejection.try_probe(&plain(), due).expect("due again");
    let conclusion = probe.judge(
        &plain(),
        AttemptOutcome::Ignored,
        EjectionCause::Answers,
        due,
        &mut Prng::new(1),
    );
    assert_eq!(conclusion, Conclusion::Released);
    assert_eq!(ejection.standing(due), EjectionStatus::Due);
}

#[test]
fn a_lost_probe_blocks_no_longer_than_its_timeout() {
    let ejection = Arc::new(Ejection::new());
    let due = out(&ejection, at(0)).until;
    let lost = ejection.try_probe(&plain(), due).expect("due");
    let later = due.plus(plain().probe_timeout);
    let second = ejection.try_probe(&plain(), later).expect("timed out");
    assert!(ejection.try_probe(&plain(), later).is_none());
    // The lost probe ends after all: it decides, because it belongs to the same ejection.
    let first = lost.judge(
        &plain(),
        FAILURE,
        EjectionCause::Answers,
        later,
        &mut Prng::new(1),
    );
    assert!(matches!(first, Conclusion::Again(Ejected { nth: 2, .. })));
    let late = second.judge(
        &plain(),
        AttemptOutcome::Success,
        EjectionCause::Answers,
        later,
        &mut Prng::new(1),
    );
    assert_eq!(late, Conclusion::Stale);
    assert_eq!(ejection.standing(later), EjectionStatus::Out);
}

#[test]
fn a_verdict_about_an_earlier_time_out_decides_nothing() {
    let ejection = Arc::new(Ejection::new());
    let due = out(&ejection, at(0)).until;
    let probe = ejection.try_probe(&plain(), due).expect("due");
    assert!(ejection.pardon(due));
    let again = out(&ejection, due);
    assert_eq!(
        probe.judge(
            &plain(),
            AttemptOutcome::Success,
            EjectionCause::Answers,
            again.until,
            &mut Prng::new(1)
        ),
        Conclusion::Stale
    );
    assert_eq!(ejection.standing(again.until), EjectionStatus::Due);
}

#[test]
fn pushback_keeps_it_out_as_long_as_it_asked() {
    let ejection = Arc::new(Ejection::new());
    let due = out(&ejection, at(0)).until;
    let probe = ejection.try_probe(&plain(), due).expect("due");
    let asked = AttemptOutcome::Pushback(Some(Duration::from_secs(60)));
    let conclusion = probe.judge(&plain(), asked, EjectionCause::Answers, due, &mut Prng::new(1));
    let Conclusion::Again(again) = conclusion else {
        panic!("{conclusion:?}");
    };
    assert_eq!(again.until.since(due), Duration::from_secs(60));
}

#[test]
fn time_in_service_is_forgiving() {
    let ejection = Arc::new(Ejection::new());
    let mut now = at(0);
    for nth in 1..=3 {
        let ejected = out(&ejection, now);
        assert_eq!(ejected.nth, nth);
        now = ejected.until;
        let probe = ejection.try_probe(&plain(), now).expect("due");
        let conclusion = probe.judge(
            &plain(),
            AttemptOutcome::Success,
            EjectionCause::Answers,
            now,
            &mut Prng::new(1),
        );
        assert_eq!(conclusion, Conclusion::Returned);
    }
    now = now.plus(Duration::from_secs(1250));
    assert_eq!(
        out(&ejection, now).nth,
        2,
        "two of three are forgotten after 20 minutes"
    );
}

#[test]
fn who_is_out_for_show_is_in_service_and_ends_by_time() {
    let ejection = Arc::new(Ejection::new());
    let ejected = ejection
        .eject(
            &plain(),
            EjectionCause::Answers,
            Mode::Observe,
            at(0),
            &mut Prng::new(1),
        )
        .expect("it was in service");
    assert!(ejection.is_out() && ejection.is_shadow());
    assert_eq!(ejection.standing(at(10)), EjectionStatus::In);
    assert_eq!(ejection.standing(ejected.until), EjectionStatus::In);
    assert!(ejection.try_probe(&plain(), ejected.until).is_none());
    assert!(!ejection.expire(ejected.until.minus(Duration::from_millis(1))));
    assert!(ejection.expire(ejected.until));
    assert!(!ejection.is_out());
    assert_eq!(out(&ejection, ejected.until).nth, 2);
}

#[test]
fn a_time_out_survives_the_process_with_what_is_left_of_it() {
    let old = Arc::new(Ejection::new());
    out(&old, at(0));
    let saved = old.save(at(3000));
    assert_eq!(
        saved,
        SavedEjection {
            nth: 1,
            left: Some(Duration::from_secs(2))
        }
    );
    let new = Arc::new(Ejection::new());
    new.restore(saved, at(100));
    assert_eq!(new.standing(at(2099)), EjectionStatus::Out);
    assert_eq!(new.standing(at(2100)), EjectionStatus::Due);
    assert_eq!(new.view(at(100)).nth, 1);
}

proptest! {
    /// Whatever is restored, a request brings the endpoint back in the end.
    #[test]
    fn what_is_restored_can_be_probed(nth: u32, left: Option<u64>, now in 0..u64::MAX / 4) {
        let ejection = Arc::new(Ejection::new());
        let now = Moment::from_nanos(now);
        ejection.restore(SavedEjection { nth, left: left.map(Duration::from_nanos) }, now);
        prop_assert_eq!(ejection.is_out(), left.is_some());
        let day = now.plus(Duration::from_secs(86_401));
        if let Some(probe) = ejection.try_probe(&EjectionSettings::default(), day) {
            let verdict = probe.judge(&EjectionSettings::default(), AttemptOutcome::Success, EjectionCause::Answers, day, &mut Prng::new(1));
            prop_assert_eq!(verdict, Conclusion::Returned);
        }
        prop_assert!(!ejection.is_out());
    }

    #[test]
    fn a_delay_stays_within_its_bounds(nth in 1u32.., seed: u64, base in 1u64..100, max in 1u64..1000, jitter in 0.0f64..1.0) {
        let settings = EjectionSettings {
            base: Duration::from_secs(base),
            max: Duration::from_secs(max.max(base)),
            jitter,
            ..EjectionSettings::default()
        };
        let delay = settings.delay(nth, &mut Prng::new(seed));
        prop_assert!(delay <= settings.max);
        // Truncation to nanoseconds may take one away.
        let least = Duration::from_secs_f64(base as f64 / (1.0 + jitter));
        prop_assert!(delay + Duration::from_nanos(2) >= least);
    }

    /// Whatever happens to probes, there is a moment at which the endpoint can be probed again.
    #[test]
    fn it_cannot_wedge(steps in prop::collection::vec((0u8..5, 0u64..40_000), 1..100), seed: u64) {
        let settings = EjectionSettings::default();
        let mut rng = Prng::new(seed);
        let ejection = Arc::new(Ejection::new());
        let mut now = at(1);
        let mut probes = Vec::new();
        for (step, wait) in steps {
            now = now.plus(Duration::from_millis(wait));
            match step {
                0 => drop(ejection.eject(&settings, EjectionCause::Answers, Mode::Enforce, now, &mut rng)),
                1 => probes.extend(ejection.try_probe(&settings, now)),
                // A probe without a result.
                2 => drop(probes.pop()),
                _ => {
                    if let Some(probe) = probes.pop() {
                        let outcome = [FAILURE, AttemptOutcome::Ignored, AttemptOutcome::Success][(rng.below(3)) as usize];
                        let _verdict = probe.judge(&settings, outcome, EjectionCause::Answers, now, &mut rng);
                    }
                }
            }
        }
        if ejection.is_out() {
            let late = now.plus(settings.max).plus(settings.probe_timeout);
            let probe = ejection.try_probe(&settings, late);
            prop_assert!(probe.is_some());
            let verdict = probe.unwrap().judge(&settings, AttemptOutcome::Success, EjectionCause::Answers, late, &mut rng);
            prop_assert_eq!(verdict, Conclusion::Returned);
        }
        prop_assert_eq!(ejection.standing(now.plus(Duration::from_secs(1000))), EjectionStatus::In);
    }
}

#[test]
fn scenario_45_of_many_workers_one_gets_the_probe_and_one_verdict_counts() {
    let settings = plain();
    for round in 0..200u64 {
        let ejection = Arc::new(Ejection::new());
        let due = out(&ejection, at(round)).until;
        let (granted, returned) = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..4)
                .map(|seed| {
                    let ejection = &ejection;
                    scope.spawn(move || {
                        let Some(probe) = ejection.try_probe(&settings, due) else {
                            return (0, 0);
                        };
                        let verdict = probe.judge(
                            &settings,
                            AttemptOutcome::Success,
                            EjectionCause::Answers,
                            due,
                            &mut Prng::new(seed),
                        );
                        (1, u32::from(verdict == Conclusion::Returned))
                    })
                })
                .collect();
            workers
                .into_iter()
                .map(|worker| worker.join().expect("no panic"))
                .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
        });
        assert_eq!(returned, 1, "{granted} probes");
        assert_eq!(ejection.standing(due), EjectionStatus::In);
    }
}

#[test]
fn scenario_45_the_last_word_is_about_the_last_state() {
    let arbiter = Arbiter::new(Moment::ZERO);
    let ejection = Ejection::new();
    let tell = || {
        arbiter.set_to(OpinionSource::Ejection, at(1), || match ejection.is_out() {
            true => (Opinion::Down, "local", String::new()),
            false => (Opinion::Up, "", String::new()),
        })
    };
    for _ in 0..200 {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                ejection.eject(
                    &EjectionSettings::default(),
                    EjectionCause::Answers,
                    Mode::Enforce,
                    at(1),
                    &mut Prng::new(1),
                );
                tell();
            });
            scope.spawn(|| {
                ejection.pardon(at(1));
                tell();
            });
        });
        assert_eq!(arbiter.availability().is_available(), !ejection.is_out());
    }
}

#[test]
fn scenario_45_no_two_probes_at_a_time() {
    let settings = plain();
    let ejection = Arc::new(Ejection::new());
    let due = out(&ejection, at(0)).until;
    let running = std::sync::atomic::AtomicU32::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..5_000 {
                    if let Some(probe) = ejection.try_probe(&settings, due) {
                        // Ordering: SeqCst; a test wants the strictest view.
                        let others = running.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                        assert_eq!(others, 0);
                        running.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                        drop(probe);
                    }
                }
            });
        }
    });
    assert_eq!(ejection.standing(due), EjectionStatus::Due);
}

#[test]
fn who_made_no_connections_is_knocked_at_and_a_request_probes_when_it_opens() {
    let ejection = Arc::new(Ejection::new());
    let eject = |now| {
        ejection.eject(
            &plain(),
            EjectionCause::Connections,
            Mode::Enforce,
            now,
            &mut Prng::new(1),
        )
    };
    let mut now = at(0);
    for _ in 0..5 {
        let ejected = eject(now).expect("it was in service");
        assert_eq!(
            (ejected.nth, ejected.cause),
            (1, EjectionCause::Connections),
            "nothing adds up"
        );
        let later = now.plus(Duration::from_secs(60));
        assert!(ejection.awaits_test_connect(later) && ejection.try_probe(&plain(), later).is_none());
        assert!(!ejection.shadow_probe(later), "a copy would find no connection");
        assert_eq!(
            ejection.view(later).until,
            Some(later.plus(TEST_CONNECT_INTERVAL))
        );
        assert!(ejection.invite(later));
        assert!(!ejection.awaits_test_connect(later));
        // The endpoint accepts a connection, and is gone again before the request.
        let probe = ejection.try_probe(&plain(), later).expect("due");
        let again = probe.judge(
            &plain(),
            FAILURE,
            EjectionCause::Connections,
            later,
            &mut Prng::new(1),
        );
        assert!(
            matches!(again, Conclusion::Again(Ejected { nth: 1, .. })),
            "{again:?}"
        );
        assert!(ejection.awaits_test_connect(later) && ejection.invite(later));
        let probe = ejection.try_probe(&plain(), later).expect("due");
        let back = probe.judge(
            &plain(),
            AttemptOutcome::Success,
            EjectionCause::Answers,
            later,
            &mut Prng::new(1),
        );
        assert_eq!(back, Conclusion::Returned);
        now = later;
    }
    // The endpoint accepts connections and responds badly: now it is out for that.
    eject(now).expect("it was in service");
    ejection.invite(now);
    let probe = ejection.try_probe(&plain(), now).expect("due");
    let again = probe.judge(&plain(), FAILURE, EjectionCause::Answers, now, &mut Prng::new(1));
    let Conclusion::Again(Ejected { until, .. }) = again else {
        panic!("{again:?}");
    };
    assert_eq!(until.since(now), plain().base);
    assert!(!ejection.awaits_test_connect(now));
    // The next process tests by a request.
    ejection.pardon(now);
    eject(now).expect("it was in service");
    assert_eq!(ejection.save(now).left, Some(TEST_CONNECT_INTERVAL));
}

#[test]
fn an_early_probe_brings_back_and_keeps_nobody_out() {
    let ejection = Arc::new(Ejection::new());
    let until = out(&ejection, at(0)).until;
    for _ in 0..3 {
        let early = ejection
            .try_early(&plain(), at(1_000))
            .expect("there is nobody else");
        assert!(ejection.try_early(&plain(), at(1_000)).is_none(), "one at a time");
        let failed = early.judge(
            &plain(),
            FAILURE,
            EjectionCause::Answers,
            at(1_001),
            &mut Prng::new(1),
        );
        assert_eq!(failed, Conclusion::Released);
        assert_eq!(
            ejection.view(at(1_001)).until,
            Some(until),
            "its time is what it was"
        );
    }
    let early = ejection.try_early(&plain(), at(1_002)).expect("the slot is free");
    let back = early.judge(
        &plain(),
        AttemptOutcome::Success,
        EjectionCause::Answers,
        at(1_003),
        &mut Prng::new(1),
    );
    assert_eq!(back, Conclusion::Returned);
    assert!(
        ejection.try_early(&plain(), at(1_004)).is_none(),
        "it is in service"
    );
}

#[test]
fn an_endpoint_that_goes_up_and_down_must_stay_up_before_it_returns() {
    let ejection = Arc::new(Ejection::new());
    // Ejects the endpoint, and counts the test connections until it returns.
    let tests_until_return = |second: u64, results: &[bool], is_needed: bool| {
        let (now, rng) = (at(second * 1000), &mut Prng::new(1));
        ejection
            .eject(&plain(), EjectionCause::Connections, Mode::Enforce, now, rng)
            .expect("it was in service");
        let last = results
            .iter()
            .position(|result| ejection.test_connected(*result, is_needed, now));
        let probe = ejection.try_probe(&plain(), now).expect("due");
        probe.judge(
            &plain(),
            AttemptOutcome::Success,
            EjectionCause::Answers,
            now,
            rng,
        );
        last.map(|last| last + 1)
    };
    assert_eq!(tests_until_return(1, &[true; 9], false), Some(1), "a restart");
    assert_eq!(
        tests_until_return(3, &[true, false, true, false, true, true], false),
        Some(6)
    );
    assert_eq!(tests_until_return(9, &[true; 9], false), Some(3));
    assert_eq!(
        tests_until_return(12, &[false, true], true),
        Some(2),
        "no other endpoint is in service"
    );
    assert_eq!(
        tests_until_return(30, &[true; 9], false),
        Some(1),
        "it has stayed up"
    );
}
