//! What a circuit breaker without thresholds costs and saves: a service, its callers, and a proxy between them.
//!
//! Callers come when they like and do not wait for each other, as users do, so a service that cannot keep up falls further
//! behind. Each test says how many of them may suffer, and has a control that lacks the rule in question and must fail. The
//! other policies have their defaults unless a test says otherwise. To see the figures:
//!
//! ```text
//! cargo test -p bellwether-core --test simulation outage:: -- --nocapture
//! ```

mod scene;

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::blame::{Ending, EndingVerdict, blame};
use bellwether_core::breaker::{Breaker, BreakerSettings, BreakerState, Force, Traits};
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng};

use self::scene::{Crowd, End, Request, Scene, behind};
use crate::client::Order;
use crate::play::{Call, Play};
use crate::settings::{Rule, Settings};
use crate::world::{Application, Response, Server};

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

fn response(is_good: bool, after: f64) -> Response {
    match is_good {
        true => Response::correct(200, after),
        false => Response::wrong(500, after),
    }
}

fn quick(is_good: bool) -> Response {
    response(is_good, 0.02)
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
fn harmed(broken: &Crowd, others: &Crowd, length: f64, settings: &Settings) -> f64 {
    let crowds = [broken.clone(), others.clone()];
    mean(|seed| {
        let scene = Scene::new(
            seed,
            settings.clone(),
            (&crowds, length),
            |request, _| match request.crowd {
                // With 500, the rule that one caller's errors are no outage would also rescue a control that cannot tell callers apart.
                0 => Response::wrong(503, 0.02),
                _ => quick(true),
            },
        );
        scene.finish().percent(1, 0.0..length, |end| end != End::Good)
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
    let harm = |breaker| harmed(&broken, &others, 30.0, &behind(breaker));
    let (ours, control) = (harm(BreakerSettings::default()), harm(half()));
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
        let harm = |without| {
            let settings = Settings {
                without,
                ..behind(BreakerSettings::default())
            };
            harmed(&broken, &others, NIGHT, &settings)
        };
        let (ours, control) = (harm(None), harm(Some(Rule::Traits)));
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
    let failing = |breaker: &BreakerSettings| {
        mean(|seed| {
            let scene = Scene::new(seed, behind(breaker.clone()), (&[crowd(50.0)], 60.0), |_, rng| {
                quick(rng.chance(0.4))
            });
            scene.finish().percent(0, 0.0..60.0, |end| end != End::Good)
        })
    };
    let (ours, control) = (failing(&BreakerSettings::default()), failing(&half()));
    tell("60 % fail by chance: all that fail", ours, control);
    assert!(ours <= 62.0, "{ours}");
    assert!(control > 90.0, "{control}");
}

/// Everything fails from second 5 to 15.
fn outage(request: Request, after: f64) -> Response {
    response(!(5.0..15.0).contains(&request.at), after)
}

#[test]
fn an_outage_is_spared_most_calls_and_over_when_it_is_over() {
    for (rate, after, most_sent) in [(12.0, 0.02, 20.0), (5_000.0, 0.02, 34.0), (1_000.0, 0.3, 34.0)] {
        let crowds = [Crowd {
            pages: 0..10,
            ..crowd(rate)
        }];
        let sent_and_lost = |breaker| {
            let mut scene = Scene::new(1, behind(breaker), (&crowds, 27.0), move |request, _| {
                outage(request, after)
            })
            .finish();
            let sent = scene.percent(0, 9.0..15.0, |end| end != End::Refused);
            let lost = scene.percent(0, 17.0..25.0, |end| end != End::Good);
            (sent, lost, scene.play.sim.breaker().unwrap().state())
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
        assert!(sent <= most_sent, "{rate}: {sent}");
        assert!(lost <= 5.0, "{rate}: {lost}");
        assert_eq!(state, BreakerState::Closed);
        assert!(control > 5.0, "{rate}: {control}");
    }
}

#[test]
fn one_call_a_second_is_enough_to_find_out_that_it_is_over() {
    let lost = mean(|seed| {
        let settings = behind(BreakerSettings::default());
        let scene = Scene::new(seed, settings, (&[crowd(1.0)], 90.0), |request, _| {
            quick(!(5.0..65.0).contains(&request.at))
        });
        scene.finish().percent(0, 67.0..88.0, |end| end != End::Good)
    });
    tell("outage of a minute at 1/s: failing after it", lost, 0.0);
    assert!(lost <= 5.0, "{lost}");
}

/// Requests that arrive from second 5 to 45 get no response, and time out after 30 seconds.
fn hang(seed: u64, settings: Settings) -> Scene {
    let settings = Settings {
        timeout: seconds(30.0),
        ..settings
    };
    let scene = Scene::new(seed, settings, (&[crowd(50.0)], 120.0), |request, _| {
        match (5.0..45.0).contains(&request.at) {
            true => response(false, 1_000.0),
            false => quick(true),
        }
    });
    scene.finish()
}

/// Calls of an outage are still failing long after it, and its probes are silent until their time is over.
#[test]
fn a_service_that_hung_is_back_although_calls_and_probes_still_wait() {
    let lost = |probe_timeout| {
        mean(|seed| {
            let breaker = BreakerSettings {
                probe_timeout,
                ..BreakerSettings::default()
            };
            // Overload protection delays the recovery, as the next test shows.
            let settings = Settings {
                protects_from_overload: false,
                ..behind(breaker)
            };
            hang(seed, settings).percent(0, 47.0..60.0, |end| end != End::Good)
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

#[test]
fn a_service_that_hung_is_back_as_soon_with_overload_protection() {
    let scene = hang(0, behind(BreakerSettings::default()));
    let lost = scene.percent(0, 47.0..60.0, |end| end != End::Good);
    assert!(
        lost <= 5.0,
        "{lost} % fail, and the service is well from second {}",
        scene.well_from(45.0)
    );
}

/// Reports of a minute and nothing else: 5 s of failures.
#[test]
fn slow_responses_do_not_prolong_an_outage() {
    let lost = |slow_rate| {
        mean(|seed| {
            let settings = Settings {
                timeout: seconds(120.0),
                ..behind(BreakerSettings {
                    slow_rate,
                    ..BreakerSettings::default()
                })
            };
            let scene = Scene::new(seed, settings, (&[crowd(5.0)], 120.0), move |request, _| {
                match request.at < 5.0 {
                    true => quick(false),
                    false => response(true, 60.0),
                }
            });
            scene.finish().percent(0, 8.0..40.0, |end| end != End::Good)
        })
    };
    // A breaker that opens for slow calls has to wait for the response.
    let (ours, control) = (lost(None), lost(Some(0.5)));
    tell("reports only, after 5 s of failures: refused", ours, control);
    assert!(ours <= 1.0, "{ours}");
    assert!(control > 50.0, "{control}");
}

/// The service gives 100 responses a second, one after the other, and goes on working on requests that have timed out.
#[test]
fn a_service_that_had_too_much_to_do_is_well_again_soon() {
    let usual = crowd(66.0);
    let more = Crowd {
        during: 5.0..25.0,
        ..crowd(84.0)
    };
    let crowds = [usual, more];
    let well_after = |route_breaker: Option<BreakerSettings>| {
        mean(|seed| {
            let settings = Settings {
                route_breaker: route_breaker.clone(),
                timeout: seconds(1.0),
                // Overload protection alone ends this overload, so the control would not fail.
                protects_from_overload: false,
                ..behind(BreakerSettings::default())
            };
            let mut scene = Scene::new(seed, settings, (&crowds, 80.0), |_, _| response(true, 0.01));
            scene.play.sim.servers[0].workers = Some(1);
            scene.finish().well_from(25.0) - 25.0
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
    let crowds = [Crowd {
        pages: 0..1_000,
        callers: 0..100_000,
        ..crowd(20.0)
    }];
    let run = |is_ordered: bool| {
        let settings = behind(BreakerSettings::default());
        let mut scene = Scene::new(3, settings, (&crowds, 50.0), |request, _| outage(request, 0.02));
        let play = &mut scene.play;
        play.run_until(10.0);
        if is_ordered {
            play.sim.order(Some(Force::Open), seconds(20.0));
        }
        play.run_until(20.0);
        // The next process knows only what this one has saved.
        let now = play.sim.now;
        let breaker = &mut play.sim.breaker().unwrap().breaker;
        *breaker = Arc::new(Breaker::restored(&breaker.save(now), now));
        play.finish();
        let refused = scene.percent(0, 10.0..29.9, |end| end == End::Refused);
        let lost = scene.percent(0, 32.0..48.0, |end| end != End::Good);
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
                breaker.record(&settings, permit, outcome, &Traits::default, now);
            }
        }
        assert_eq!(breaker.state() == BreakerState::Open, opens, "{verdict:?}");
    }
}

#[test]
fn a_batch_job_with_bad_records_loses_none_of_its_good_ones() {
    struct Records;
    impl Application for Records {
        fn respond(&mut self, call: usize, _: usize, _: f64) -> Response {
            match call {
                50..170 => Response::wrong(500, 0.06),
                _ => Response::correct(200, 0.06),
            }
        }
    }
    // The quicker the job is refused, the more records it runs through before the breaker closes again.
    let record = |nth: usize| Call {
        at: (nth == 0).then_some(0.0),
        then: (nth < 399).then_some((nth + 1, 0.001)),
        ..Call::new(0.0, Order::new("POST", "/records", 1))
    };
    let served = |without| {
        let settings = Settings {
            without,
            ..behind(BreakerSettings::default())
        };
        let servers = vec![Server::new(Duration::ZERO, true)];
        let mut play = Play::new(
            settings,
            servers,
            Records,
            ((0..400).map(record).collect(), 60.0),
            1,
        );
        play.finish();
        play.visits.iter().filter(|visit| visit.last.is_correct).count()
    };
    assert_eq!(served(None), 280);
    let control = served(Some(Rule::OneCaller));
    assert!(control < 250, "{control}");
}
