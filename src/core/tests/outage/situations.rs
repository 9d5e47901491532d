//! Situations, what may happen to callers in them, and what happens without the rule that they are about.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::blame::{Ending, EndingVerdict, blame};
use bellwether_core::breaker::{Breaker, BreakerSettings, BreakerState, Traits};
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng};

use crate::world::{Answer, Call, Crowd, End, Sight, World};

const SEEDS: u64 = 8;

fn seconds(n: f64) -> Duration {
    Duration::from_secs_f64(n)
}

/// What was the default once, and what whoever writes a rate still gets.
fn half() -> BreakerSettings {
    BreakerSettings {
        failure_rate: Some(0.5),
        probes: 3,
        ..BreakerSettings::default()
    }
}

fn quick(good: bool) -> Answer {
    Answer {
        after: Duration::from_millis(20),
        good,
    }
}

/// The same world with several seeds: the mean.
fn mean(measure: impl Fn(u64) -> f64) -> f64 {
    (0..SEEDS).map(measure).sum::<f64>() / SEEDS as f64
}

/// All failures of a situation in one line, to be read with `--nocapture`.
fn tell(what: &str, with: f64, control: f64) {
    println!("{what}: {with:.1}, control {control:.1}");
}

/// Forty callers of eight pages.
fn crowd(rate: f64) -> Crowd {
    Crowd {
        rate,
        pages: 0..8,
        callers: 0..40,
        during: 0.0..f64::INFINITY,
    }
}

/// Of two crowds the first calls what is broken: how many of the second do not get a good answer, in percent.
fn harmed(broken: &Crowd, others: &Crowd, length: f64, settings: &BreakerSettings, sight: Sight) -> f64 {
    mean(|seed| {
        let crowds = [broken.clone(), others.clone()];
        let mut world = World::new(seed, Some(settings.clone()), &crowds, |call, _| {
            quick(call.crowd == 1)
        });
        world = world.seeing(sight);
        world.run(length);
        world.percent(&[1], 0.0..length, |end| end != End::Good)
    })
}

#[test]
fn one_broken_page_costs_the_others_nothing() {
    let broken = Crowd {
        pages: 0..1,
        ..crowd(9.0)
    };
    let others = Crowd {
        pages: 1..8,
        ..crowd(3.0)
    };
    let harm = |settings| harmed(&broken, &others, 30.0, settings, Sight::Clear);
    let (ours, control) = (harm(&BreakerSettings::default()), harm(&half()));
    tell("one broken page, others 3/s: others that fail", ours, control);
    assert!(ours <= 1.0, "{ours}");
    assert!(control > 50.0, "{control}");
}

#[test]
fn at_night_neither_a_broken_page_nor_a_broken_caller_harms_the_few_who_come() {
    const NIGHT: f64 = 1_200.0;
    let others = Crowd {
        pages: 1..8,
        callers: 1..40,
        ..crowd(0.1)
    };
    let page = Crowd {
        pages: 0..1,
        ..crowd(9.0)
    };
    // A broken page that ever new visitors ask for.
    let popular = Crowd {
        callers: 1_000..1_000_000,
        ..page.clone()
    };
    // All articles are broken, each with a name of its own.
    let section = Crowd {
        pages: 1_000..100_000,
        callers: 1_000..1_000_000,
        ..crowd(9.0)
    };
    let caller = Crowd {
        callers: 0..1,
        ..crowd(9.0)
    };
    for (what, broken, most) in [
        ("page", page, 2.0),
        ("popular page", popular, 8.0),
        ("caller", caller, 6.0),
        ("section", section, 2.0),
    ] {
        let harm = |sight| harmed(&broken, &others, NIGHT, &BreakerSettings::default(), sight);
        let (ours, control) = (harm(Sight::Clear), harm(Sight::Blind));
        tell(
            &format!("at night, one broken {what}: others that fail"),
            ours,
            control,
        );
        assert!(ours <= most, "{what}: {ours}");
        assert!(control > 50.0, "{what}: {control}");
    }
}

#[test]
fn what_fails_in_part_is_not_made_to_fail_as_a_whole() {
    let crowd = crowd(50.0);
    let failing = |settings: &BreakerSettings| {
        mean(|seed| {
            let mut world = World::new(
                seed,
                Some(settings.clone()),
                std::slice::from_ref(&crowd),
                |_, rng| quick(rng.chance(0.4)),
            );
            world.run(60.0).percent(&[0], 0.0..60.0, |end| end != End::Good)
        })
    };
    let (ours, control) = (failing(&BreakerSettings::default()), failing(&half()));
    tell("60 % fail by chance: all that fail", ours, control);
    assert!(ours <= 62.0, "{ours}");
    assert!(control > 90.0, "{control}");
}

/// Everything fails from second 5 to 15.
fn outage(call: &Call, after: Duration) -> Answer {
    Answer {
        after,
        good: !(5.0..15.0).contains(&call.at),
    }
}

#[test]
fn an_outage_is_spared_most_calls_and_over_when_it_is_over() {
    for (rate, after) in [(12.0, 0.02), (5_000.0, 0.02), (1_000.0, 0.3)] {
        let crowd = Crowd {
            pages: 0..10,
            ..crowd(rate)
        };
        let sent_and_lost = |settings: BreakerSettings| {
            let mut world = World::new(1, Some(settings), std::slice::from_ref(&crowd), |call, _| {
                outage(call, seconds(after))
            });
            world.run(27.0);
            let sent = world.percent(&[0], 9.0..15.0, |end| end != End::Refused);
            let lost = world.percent(&[0], 17.0..25.0, |end| end != End::Good);
            (sent, lost, world.state())
        };
        let (sent, lost, state) = sent_and_lost(BreakerSettings::default());
        let (_, control, _) = sent_and_lost(BreakerSettings {
            ramp: Some(seconds(10.0)),
            ..half()
        });
        tell(&format!("outage of 10 s at {rate}/s: still sent"), sent, 100.0);
        tell(
            &format!("outage of 10 s at {rate}/s: failing after it"),
            lost,
            control,
        );
        assert!(sent <= 34.0, "{rate}: {sent}");
        assert!(lost <= 5.0, "{rate}: {lost}");
        assert_eq!(state, BreakerState::Closed);
        assert!(control > 5.0, "{rate}: {control}");
    }
}

#[test]
fn one_call_a_second_is_enough_to_find_out_that_it_is_over() {
    let crowd = crowd(1.0);
    let lost = mean(|seed| {
        let settings = Some(BreakerSettings::default());
        let mut world = World::new(seed, settings, std::slice::from_ref(&crowd), |call, _| Answer {
            after: seconds(0.02),
            good: !(5.0..65.0).contains(&call.at),
        });
        world.run(90.0).percent(&[0], 67.0..88.0, |end| end != End::Good)
    });
    tell("outage of a minute at 1/s: failing after it", lost, 0.0);
    assert!(lost <= 5.0, "{lost}");
}

/// Calls of an outage are still failing long after it, and its probes are silent until their time is over.
#[test]
fn a_service_that_hung_is_back_although_calls_and_probes_still_wait() {
    const PATIENCE: f64 = 30.0;
    let lost = |probe_timeout| {
        mean(|seed| {
            let settings = BreakerSettings {
                probe_timeout,
                ..BreakerSettings::default()
            };
            let mut world = World::new(seed, Some(settings), &[crowd(50.0)], |call, _| {
                match (5.0..45.0).contains(&call.at) {
                    true => Answer {
                        after: seconds(PATIENCE),
                        good: false,
                    },
                    false => quick(true),
                }
            });
            world.run(120.0).percent(&[0], 47.0..60.0, |end| end != End::Good)
        })
    };
    let (ours, control) = (
        lost(BreakerSettings::default().probe_timeout),
        lost(seconds(3_600.0)),
    );
    tell("hangs for 40 s: failing after it", ours, control);
    assert!(ours <= 5.0, "{ours}");
    assert!(control > 50.0, "{control}");
}

/// Streams of a minute and nothing else: 5 s of failures.
#[test]
fn streams_close_a_breaker_with_their_heads() {
    let lost = |verdict_after| {
        mean(|seed| {
            let settings = Some(BreakerSettings::default());
            let mut world = World::new(seed, settings, &[crowd(5.0)], |call, _| {
                match (5.0..10.0).contains(&call.at) {
                    true => quick(false),
                    false => Answer {
                        after: seconds(verdict_after),
                        good: true,
                    },
                }
            });
            world.run(120.0).percent(&[0], 12.0..40.0, |end| end != End::Good)
        })
    };
    let (ours, control) = (lost(0.02), lost(60.0));
    tell("streams only, after 5 s of failures: refused", ours, control);
    assert!(ours <= 5.0, "{ours}");
    assert!(control > 50.0, "{control}");
}

/// A service that can give 100 answers a second, one after the other, and works on what nobody waits for any more.
fn queue(patience: f64) -> impl FnMut(&Call, &mut Prng) -> Answer {
    let mut free_at = 0.0_f64;
    move |call, _| {
        free_at = free_at.max(call.at) + 0.01;
        let wait = free_at - call.at;
        Answer {
            after: seconds(wait.min(patience)),
            good: wait <= patience,
        }
    }
}

#[test]
fn a_service_that_had_too_much_to_do_is_well_again_soon() {
    let usual = crowd(66.0);
    let more = Crowd {
        during: 5.0..25.0,
        ..crowd(84.0)
    };
    let well_after = |settings: Option<BreakerSettings>| {
        mean(|seed| {
            let crowds = [usual.clone(), more.clone()];
            let mut world = World::new(seed, settings.clone(), &crowds, queue(1.0));
            world.run(80.0);
            world.well_from(25.0) - 25.0
        })
    };
    let (ours, control) = (well_after(Some(BreakerSettings::default())), well_after(None));
    tell(
        "150 calls/s for 20 s where 100 can be served: seconds until it is well",
        ours,
        control,
    );
    assert!(ours <= 6.0, "{ours}");
    assert!(control > 20.0, "{control}");
}

#[test]
fn what_an_operator_has_opened_refuses_strangers_too_and_in_the_next_process() {
    let crowd = Crowd {
        pages: 0..1_000,
        callers: 0..100_000,
        ..crowd(20.0)
    };
    let run = |is_ordered: bool| {
        let settings = Some(BreakerSettings::default());
        let mut world = World::new(3, settings, std::slice::from_ref(&crowd), |call, _| {
            outage(call, seconds(0.02))
        });
        world.run(10.0);
        if is_ordered {
            world.order_open(20.0);
        }
        world.run(20.0);
        world.replace_process();
        world.run(50.0);
        let refused = world.percent(&[0], 10.0..29.9, |end| end == End::Refused);
        let lost = world.percent(&[0], 32.0..48.0, |end| end != End::Good);
        (refused, lost)
    };
    let ((ordered, lost), (control, _)) = (run(true), run(false));
    tell("opened by an operator: refused", ordered, control);
    assert_eq!(ordered, 100.0);
    assert_eq!(lost, 0.0);
    assert!(control < 95.0, "strangers pass, and it closes: {control}");
}

/// The control takes such endings for failures.
#[test]
fn streams_that_are_ended_because_they_are_quiet_open_no_breaker() {
    for (verdict, opens) in [
        (blame(Ending::EndedByProxy).route, false),
        (EndingVerdict::Failed, true),
    ] {
        let outcome = match verdict {
            EndingVerdict::None => AttemptOutcome::Ignored,
            EndingVerdict::Good => AttemptOutcome::Success,
            EndingVerdict::Failed | EndingVerdict::Unreachable => AttemptOutcome::Failure(Origin::Local),
        };
        let (settings, mut rng) = (BreakerSettings::default(), Prng::new(1));
        let breaker = Arc::new(Breaker::new(settings.window));
        for ended in 1..=30 {
            let now = Moment::ZERO.plus(Duration::from_millis(ended * 200));
            if let Ok(permit) = breaker.admit(&settings, &Traits::default, now, &mut rng).verdict {
                breaker.record(&settings, permit, outcome, &Traits::default, now, &mut rng);
            }
        }
        assert_eq!(breaker.state() == BreakerState::Open, opens, "{verdict:?}");
    }
}
