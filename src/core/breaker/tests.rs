//! Breakers: each rule, the scenarios by number, any sequence of calls, and threads.

use proptest::prelude::*;

use super::*;
use crate::mode::Mode;
use crate::outcome::{AttemptOutcome, Origin};
use crate::window;

const FAILURE: AttemptOutcome = AttemptOutcome::Failure(Origin::Remote);

fn at(millis: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(millis))
}

/// Opens at half of twenty calls, with growing pauses, three probes and a ramp.
fn rates() -> BreakerSettings {
    BreakerSettings {
        failure_rate: Some(0.5),
        open: Duration::from_secs(5),
        max_open: Duration::from_secs(60),
        probes: 3,
        probe_timeout: Duration::from_secs(30),
        ramp: Some(Duration::from_secs(10)),
        ..BreakerSettings::default()
    }
}

/// A breaker, its settings, a clock and a random source, and everything that happened.
struct World {
    breaker: Arc<Breaker>,
    settings: BreakerSettings,
    /// Path of the next calls; `caller` makes them.
    path: String,
    caller: u8,
    now: u64,
    rng: Prng,
    log: Vec<(BreakerState, BreakerState, BreakerCause)>,
}

impl World {
    fn new(settings: BreakerSettings) -> Self {
        Self {
            breaker: Arc::new(Breaker::new(settings.window)),
            settings,
            path: String::from("/"),
            caller: 1,
            now: 1_000,
            rng: Prng::new(7),
            log: Vec::new(),
        }
    }

    fn note(&mut self, change: Option<Transition>) {
        if let Some(change) = change {
            assert_ne!(
                (change.from, change.to),
                (BreakerState::Closed, BreakerState::Closed),
                "a transition leads somewhere"
            );
            self.log.push((change.from, change.to, change.cause));
        }
    }

    fn traits_of(&self) -> Traits {
        Traits::of("GET", &self.path, self.caller)
    }

    /// Sets the path and the caller of the next calls.
    fn of(&mut self, path: &str, caller: u8) -> &mut Self {
        path.clone_into(&mut self.path);
        self.caller = caller;
        self
    }

    fn admit(&mut self) -> Result<Permit, BreakerRefusal> {
        let traits_of = self.traits_of();
        let admission = self
            .breaker
            .admit(&self.settings, &|| traits_of, at(self.now), &mut self.rng);
        self.note(admission.change);
        admission.verdict
    }

    fn end(&mut self, permit: Permit, outcome: AttemptOutcome) {
        let traits_of = self.traits_of();
        let change = self
            .breaker
            .record(&self.settings, permit, outcome, &|| traits_of, at(self.now));
        self.note(change);
    }

    fn call(&mut self, outcome: AttemptOutcome) -> bool {
        match self.admit() {
            Ok(permit) => {
                self.end(permit, outcome);
                true
            }
            Err(_) => false,
        }
    }

    fn calls(&mut self, n: usize, outcome: AttemptOutcome) -> usize {
        (0..n).filter(|_| self.call(outcome)).count()
    }

    fn wait(&mut self, millis: u64) {
        self.now += millis;
    }

    fn tick(&mut self) {
        let change = self.breaker.tick(&self.settings, at(self.now));
        self.note(change);
    }

    fn state(&self) -> BreakerState {
        self.breaker.state()
    }

    fn report(&self) -> BreakerReport {
        self.breaker.report(&self.settings, at(self.now))
    }

    /// Waits until an open breaker is due, and no longer.
    fn wait_until_due(&mut self) {
        self.now = self.report().until.as_nanos() / 1_000_000 + 1;
    }

    fn open(mut self) -> Self {
        self.calls(20, FAILURE);
        assert_eq!(self.state(), BreakerState::Open);
        self
    }
}

#[test]
fn half_of_twenty_calls_failing_opens_it_and_three_probes_close_it_by_a_ramp() {
    let mut world = World::new(rates());
    world.calls(10, AttemptOutcome::Success);
    assert_eq!(world.calls(9, FAILURE), 9);
    assert_eq!(
        world.state(),
        BreakerState::Closed,
        "nineteen calls are too few to judge"
    );
    world.call(FAILURE);
    assert_eq!(world.state(), BreakerState::Open);
    let refused = world.admit().expect_err("open");
    assert!(
        refused.retry_after >= Duration::from_secs(5) && refused.retry_after <= Duration::from_millis(7_500)
    );

    world.wait_until_due();
    assert_eq!(world.calls(3, AttemptOutcome::Success), 3);
    assert_eq!(world.state(), BreakerState::Recovering);
    world.wait(5_000);
    let passed = world.calls(1_000, AttemptOutcome::Success);
    assert!(
        (480..620).contains(&passed),
        "about 55 % in the middle of the ramp, not {passed}"
    );
    world.wait(5_000);
    world.call(AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Closed);
    assert_eq!(
        world
            .log
            .iter()
            .map(|(_, to, cause)| (*to, *cause))
            .collect::<Vec<_>>(),
        [
            (BreakerState::Open, BreakerCause::FailureRate),
            (BreakerState::HalfOpen, BreakerCause::OpenOver),
            (BreakerState::Recovering, BreakerCause::ProbesPassed),
            (BreakerState::Closed, BreakerCause::RampDone)
        ]
    );
}

#[test]
fn the_ramp_does_not_end_without_a_success() {
    let mut world = World::new(rates()).open();
    world.wait_until_due();
    world.calls(3, AttemptOutcome::Success);
    world.wait(60_000);
    world.tick();
    assert_eq!(world.state(), BreakerState::Recovering);
    world.call(AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Closed);
}

#[test]
fn failures_during_the_ramp_open_it_again_after_half_the_calls() {
    let mut world = World::new(rates()).open();
    world.wait_until_due();
    world.calls(3, AttemptOutcome::Success);
    world.wait(9_900);
    world.calls(20, FAILURE);
    assert_eq!(world.state(), BreakerState::Open);
    assert_eq!(world.report().openings, 2);
}

proptest! {
    #[test]
    fn scenario_01_a_half_open_breaker_never_keeps_a_place(steps in prop::collection::vec((0u8..9, 0u64..40_000), 1..120)) {
        let mut world = World::new(rates()).open();
        world.wait_until_due();
        let mut held = Vec::new();
        let mut half_open_since = None;
        for (step, wait) in steps {
            match step {
                0..=2 => if let Ok(permit) = world.admit() { held.push(permit); },
                3 => if let Some(permit) = held.pop() { world.end(permit, AttemptOutcome::Success); },
                4 => if let Some(permit) = held.pop() { world.end(permit, FAILURE); },
                5 => if let Some(permit) = held.pop() { world.end(permit, AttemptOutcome::Ignored); },
                6 => drop(held.pop()),
                7 => if let Some(permit) = held.pop() {
                    // A handler that panics.
                    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
                        let _permit = permit;
                        std::panic::resume_unwind(Box::new(()));
                    }));
                    prop_assert!(caught.is_err());
                },
                _ => { world.wait(wait); world.tick(); }
            }
            let report = world.report();
            prop_assert!(report.probes <= held.len());
            match (report.state, half_open_since) {
                (BreakerState::HalfOpen, None) => half_open_since = Some(world.now),
                (BreakerState::HalfOpen, Some(_)) if world.log.last().is_some_and(|(from, _, _)| *from == BreakerState::HalfOpen) => {
                    // Entered anew because no calls came.
                    half_open_since = Some(world.now);
                    world.log.push((BreakerState::Closed, BreakerState::Open, BreakerCause::Operator));
                }
                (BreakerState::HalfOpen, Some(since)) => prop_assert!(world.now - since <= 60_000 + 40_000),
                _ => half_open_since = None,
            }
        }
        held.clear();
        prop_assert_eq!(world.report().probes, 0);
        // The breaker can be brought back, whatever happened.
        for _ in 0..200 {
            world.wait(1_000);
            world.tick();
            world.call(AttemptOutcome::Success);
        }
        prop_assert_eq!(world.state(), BreakerState::Closed);
    }

    #[test]
    fn nothing_opens_on_successes(n in 1usize..300) {
        let mut world = World::new(BreakerSettings { slow_rate: Some(0.5), consecutive: Some(1), min_requests: 1, ..rates() });
        prop_assert_eq!(world.calls(n, AttemptOutcome::Success), n);
        prop_assert!(world.log.is_empty());
    }
}

#[test]
fn scenario_02_a_call_from_before_decides_nothing() {
    let mut world = World::new(rates());
    let early = world.admit().expect("closed");
    let another = world.admit().expect("closed");
    world.calls(20, FAILURE);
    world.wait_until_due();
    let probe = world.admit().expect("a probe");
    assert!(probe.is_probe());
    world.end(early, FAILURE);
    assert_eq!(
        world.state(),
        BreakerState::HalfOpen,
        "a late failure does not fail the probe"
    );
    world.end(another, AttemptOutcome::Success);
    world.end(probe, AttemptOutcome::Success);
    assert_eq!(
        world.report().state,
        BreakerState::HalfOpen,
        "a late success is no probe that passed"
    );
    world.calls(2, AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Recovering);
}

#[test]
fn scenario_03_half_open_admits_one_at_a_time_and_three_in_all() {
    let mut world = World::new(rates()).open();
    world.wait_until_due();
    let mut admitted = 0;
    for _ in 0..3 {
        let held: Vec<_> = (0..1_000).filter_map(|_| world.admit().ok()).collect();
        assert_eq!(held.len(), 1);
        for probe in held {
            admitted += 1;
            world.end(probe, AttemptOutcome::Success);
        }
    }
    assert_eq!(admitted, 3);
    assert_eq!(world.state(), BreakerState::Recovering);
}

#[test]
fn scenario_05_chance_does_not_change_the_open_time() {
    let mut due = Vec::new();
    for seed in 0..50 {
        let mut world = World::new(rates());
        world.rng = Prng::new(seed);
        due.push(world.open().report().until);
    }
    let first = due.iter().min().expect("fifty");
    let last = due.iter().max().expect("fifty");
    assert_eq!(first, last);
}

#[test]
fn scenario_06_a_rate_needs_a_volume_and_a_row_does_not() {
    let mut world = World::new(rates());
    world.calls(19, FAILURE);
    assert_eq!(world.state(), BreakerState::Closed);
    let mut world = World::new(BreakerSettings {
        consecutive: Some(5),
        ..rates()
    });
    world.calls(4, FAILURE);
    world.call(AttemptOutcome::Success);
    world.calls(4, FAILURE);
    assert_eq!(world.state(), BreakerState::Closed, "a success ends the row");
    world.call(FAILURE);
    assert_eq!(world.state(), BreakerState::Open);
    assert_eq!(world.log.last().expect("opened").2, BreakerCause::Consecutive);
}

#[test]
fn scenario_09_a_failed_probe_starts_afresh_and_opens_for_longer() {
    let mut world = World::new(rates()).open();
    let mut lengths = Vec::new();
    for _ in 0..5 {
        lengths.push(world.report().until.since(at(world.now)));
        world.wait_until_due();
        assert_eq!(world.calls(3, FAILURE), 2, "half of the probes");
        assert_eq!(world.state(), BreakerState::Open);
        assert_eq!(
            world.report().counts,
            WindowCounts::default(),
            "the window is empty"
        );
    }
    for (n, length) in lengths.iter().enumerate() {
        let base = Duration::from_secs(5 << n);
        let most = base.mul_f64(1.5).min(Duration::from_secs(60));
        assert!(
            *length >= base.min(most.mul_f64(0.75)) && *length <= most,
            "{n}: {length:?}"
        );
    }
    // Twenty calm minutes forget two of the openings.
    world.wait_until_due();
    world.calls(3, AttemptOutcome::Success);
    world.wait(10_000);
    while world.state() != BreakerState::Closed {
        world.call(AttemptOutcome::Success);
    }
    let before = world.report().openings;
    world.wait(1_200_000);
    world.calls(20, FAILURE);
    assert_eq!(world.report().openings, before - 2 + 1);
}

#[test]
fn scenario_10_a_probe_that_is_told_to_wait_opens_it_for_so_long_within_the_cap() {
    for (hint, least, most) in [(20, 20, 20), (300, 60, 60), (1, 10, 15)] {
        let mut world = World::new(rates()).open();
        world.wait_until_due();
        world.calls(2, AttemptOutcome::Pushback(Some(Duration::from_secs(hint))));
        let length = world.report().until.since(at(world.now));
        assert!(
            length >= Duration::from_secs(least.min(hint.max(least))),
            "{hint}: {length:?}"
        );
        assert!(length <= Duration::from_secs(most), "{hint}: {length:?}");
    }
}

#[test]
fn scenario_11_orders_end_by_themselves() {
    let mut world = World::new(rates());
    let until = at(world.now + 30_000);
    let change = world.breaker.force(Force::Open, until, at(world.now));
    assert_eq!(change.expect("a change").to, BreakerState::ForcedOpen);
    assert!(!world.call(AttemptOutcome::Success));
    world.wait(30_000);
    assert!(world.call(AttemptOutcome::Success));
    assert_eq!(world.state(), BreakerState::Closed);

    let until = at(world.now + 30_000);
    world.breaker.force(Force::Closed, until, at(world.now));
    assert_eq!(world.calls(100, FAILURE), 100, "it lets everything pass");
    assert_eq!(world.report().counts.failed, 100, "and counts");
    world.wait(30_000);
    world.tick();
    assert_eq!(world.state(), BreakerState::Closed);
}

#[test]
fn scenario_11_an_observing_breaker_goes_through_its_states_and_refuses_nothing() {
    let mut acting = World::new(rates());
    let mut watching = World::new(BreakerSettings {
        mode: Mode::Observe,
        ..rates()
    });
    for world in [&mut acting, &mut watching] {
        world.calls(20, FAILURE);
        assert_eq!(world.state(), BreakerState::Open);
    }
    assert_eq!(acting.calls(10, AttemptOutcome::Success), 0);
    let shadow = watching.admit().expect("observing");
    assert!(shadow.is_shadow(), "would have been refused");
    watching.end(shadow, AttemptOutcome::Success);
    assert_eq!(
        watching.state(),
        BreakerState::Open,
        "what would not have happened decides nothing"
    );
    watching.wait_until_due();
    assert_eq!(watching.calls(3, AttemptOutcome::Success), 3);
    assert_eq!(watching.state(), BreakerState::Recovering);
}

#[test]
fn a_silent_probe_frees_its_place_and_its_verdict_counts_when_it_comes() {
    let mut world = opened_by_failures_of(30_000, rates());
    let silent = world.admit().expect("a probe");
    world.wait(29_999);
    assert!(world.admit().is_err());
    world.wait(1);
    let next = world.admit().expect("the place is free");
    assert!(world.admit().is_err(), "there is one place");
    drop(next);
    world.end(silent, AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::HalfOpen);
    world.calls(2, AttemptOutcome::Success);
    assert_eq!(
        world.state(),
        BreakerState::Recovering,
        "it was the first of three"
    );
    assert_eq!(world.report().probes, 0);
}

#[test]
fn who_can_choose_sees_beforehand_what_a_call_would_meet() {
    let settings = BreakerSettings {
        ramp: None,
        ..rates()
    };
    let mut world = World::new(settings.clone());
    let forecast = |world: &World| world.breaker.forecast(&world.settings, at(world.now));
    assert_eq!(forecast(&world), AdmissionForecast::Free);
    world = world.open();
    assert!(matches!(forecast(&world), AdmissionForecast::Shut(left) if left > Duration::ZERO));
    assert!(world.admit().is_err());
    world.wait_until_due();
    for _ in 0..settings.probes {
        assert_eq!(forecast(&world), AdmissionForecast::Due, "a probe is wanted");
        let probe = world.admit().unwrap();
        assert!(probe.is_probe());
        assert_eq!(
            forecast(&world),
            AdmissionForecast::Shut(Duration::ZERO),
            "one at a time"
        );
        world.end(probe, AttemptOutcome::Success);
    }
    assert_eq!(forecast(&world), AdmissionForecast::Free);

    world = world.open();
    world.wait_until_due();
    let stuck = world.admit().unwrap();
    world.wait(settings.probe_timeout.as_millis() as u64);
    assert_eq!(
        forecast(&world),
        AdmissionForecast::Due,
        "a probe that never ends hides nothing"
    );
    drop(stuck);

    let mut observed = World::new(BreakerSettings {
        mode: Mode::Observe,
        ..settings
    })
    .open();
    assert_eq!(
        forecast(&observed),
        AdmissionForecast::Free,
        "an observer keeps nobody away"
    );
    let change = observed
        .breaker
        .force(Force::Open, at(observed.now + 1_000), at(observed.now));
    observed.note(change);
    assert!(
        matches!(forecast(&observed), AdmissionForecast::Shut(_)),
        "an operator does"
    );
}

#[test]
fn few_calls_close_it_too() {
    let mut world = World::new(rates()).open();
    world.wait_until_due();
    assert!(world.call(AttemptOutcome::Success));
    world.wait(61_000);
    world.tick();
    assert_eq!(
        world.state(),
        BreakerState::Recovering,
        "one probe in a minute, and it went well"
    );
}

#[test]
fn what_is_saved_is_restored() {
    let world = World::new(rates()).open();
    let left = world.report().until.since(at(world.now));
    let other = Breaker::restored(&world.breaker.save(at(world.now)), at(5));
    let report = other.report(&world.settings, at(5));
    assert_eq!(
        (
            report.state,
            report.until.since(at(5)),
            report.openings,
            report.cause
        ),
        (BreakerState::Open, left, 1, Some(BreakerCause::FailureRate))
    );
}

#[test]
fn orders_and_ramps_are_restored_with_what_is_left_of_them() {
    let mut world = World::new(rates());
    for force in [Force::Open, Force::Closed] {
        world.breaker.force(force, at(world.now + 30_000), at(world.now));
        world.wait(10_000);
        let other = Breaker::restored(&world.breaker.save(at(world.now)), at(7_000));
        assert_eq!(other.state(), world.state());
        assert_eq!(other.report(&world.settings, at(7_000)).until, at(27_000));
        world.breaker.reset(at(world.now));
    }
    let mut world = world.open();
    world.wait_until_due();
    world.calls(3, AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Recovering);
    world.wait(5_000);
    let (now, there) = (at(world.now), at(500_000));
    let other = Breaker::restored(&world.breaker.save(now), there);
    assert_eq!(
        other.report(&world.settings, there).share,
        world.report().share,
        "half of the ramp is done"
    );
}

proptest! {
    /// Whatever happened before, the restored breaker answers every further call as the saved one does.
    #[test]
    fn a_restored_breaker_behaves_as_the_saved_one(
        before in prop::collection::vec((0u8..6, 0u64..9_000), 0..80),
        after in prop::collection::vec((0u8..6, 0u64..9_000), 1..80),
        seed: u64,
    ) {
        const SHIFT: u64 = 7_200_000;
        let settings = BreakerSettings { min_requests: 4, consecutive: Some(6), ..rates() };
        let step = |world: &mut World, kind: u8, wait: u64| {
            world.wait(wait);
            match kind {
                0 => world.tick(),
                1 => drop(world.breaker.force(Force::Open, at(world.now + 20_000), at(world.now))),
                2 | 3 => drop(world.call(FAILURE)),
                _ => drop(world.call(AttemptOutcome::Success)),
            }
        };
        let mut saved = World::new(settings.clone());
        saved.rng = Prng::new(seed);
        // An order now and then.
        for (kind, wait) in before {
            step(&mut saved, if kind == 1 && wait > 1_000 { 5 } else { kind }, wait);
        }
        // Failed probes are not handed over.
        prop_assume!(saved.breaker.locked(|inner| inner.failed == 0));
        let mut restored = World::new(settings);
        restored.now = saved.now + SHIFT;
        restored.breaker = Arc::new(Breaker::restored(&saved.breaker.save(at(saved.now)), at(restored.now)));
        saved.rng = Prng::new(seed ^ 1);
        restored.rng = Prng::new(seed ^ 1);
        saved.log.clear();
        for (kind, wait) in after {
            step(&mut saved, kind, wait);
            step(&mut restored, kind, wait);
            prop_assert_eq!(&saved.log, &restored.log);
            let (a, b) = (saved.report(), restored.report());
            let shifted = if a.until == Moment::FAR_FUTURE { a.until } else { a.until.plus(Duration::from_millis(SHIFT)) };
            prop_assert_eq!(shifted, b.until);
            // The log of the successor counts from the last change.
            prop_assert_eq!(BreakerReport { until: b.until, shut_for: b.shut_for, ..a }, b);
        }
    }

    /// Whatever is restored, the breaker is one that lets calls pass in the end.
    #[test]
    fn a_breaker_restored_from_anything_does_not_wedge(
        (state, left, elapsed) in (0usize..6, any::<Option<u64>>(), any::<u64>()),
        (openings, consecutive, passed, ramp_success) in any::<(u32, u32, u32, bool)>(),
        (length, periods) in (any::<u64>(), prop::collection::vec(any::<[u32; 4]>(), 0..20)),
        now in 0u64..u64::MAX / 4,
    ) {
        let saved = SavedBreaker {
            state: BreakerState::ALL[state],
            cause: Some(BreakerCause::Operator),
            left: left.map(Duration::from_nanos),
            elapsed: Duration::from_nanos(elapsed),
            openings,
            consecutive,
            failing_for: left.map(Duration::from_nanos),
            passed,
            ramp_success,
            window: window::SavedWindow { length: Duration::from_nanos(length), periods },
        };
        let mut world = World::new(rates());
        world.now = now / 1_000_000;
        world.breaker = Arc::new(Breaker::restored(&saved, at(world.now)));
        for _ in 0..3 {
            world.call(FAILURE);
            world.tick();
        }
        world.wait(86_400_000);
        for _ in 0..200 {
            world.wait(61_000);
            world.call(AttemptOutcome::Success);
        }
        prop_assert_eq!(world.state(), BreakerState::Closed);
        prop_assert!(world.call(AttemptOutcome::Success));
    }
}

#[test]
fn another_window_keeps_the_state() {
    let world = World::new(rates()).open();
    assert!(world.breaker.fits(&world.settings));
    let wider = BreakerSettings {
        window: Duration::from_secs(30),
        ..rates()
    };
    assert!(!world.breaker.fits(&wider));
    let other = Breaker::after(Some(&*world.breaker), &wider, at(world.now));
    assert_eq!(other.state(), BreakerState::Open);
    assert_eq!(other.report(&wider, at(world.now)).until, world.report().until);

    let orders = World::new(rates());
    orders.breaker.force(Force::Open, at(9_000), at(orders.now));
    let other = Breaker::after(Some(&*orders.breaker), &wider, at(orders.now));
    assert_eq!(other.state(), BreakerState::ForcedOpen, "an operator's order too");
    assert!(other.fits(&wider));
}

#[test]
fn a_sign_of_life_lets_a_probe_pass_at_once() {
    let mut world = World::new(rates()).open();
    assert!(!world.call(AttemptOutcome::Success));
    let change = world.breaker.sign_of_life(at(world.now));
    world.note(change);
    assert!(world.call(AttemptOutcome::Success));
    assert_eq!(world.state(), BreakerState::HalfOpen);
}

#[test]
fn scenario_45_threads_leave_nothing_behind() {
    let settings = BreakerSettings {
        open: Duration::from_nanos(50),
        max_open: Duration::from_nanos(50),
        ramp: None,
        ..rates()
    };
    let breaker = Arc::new(Breaker::new(settings.window));
    std::thread::scope(|scope| {
        for seed in 0..4u64 {
            let (breaker, settings) = (&breaker, &settings);
            scope.spawn(move || {
                let mut rng = Prng::new(seed);
                for step in 0..20_000u64 {
                    let now = Moment::from_nanos(step * 10);
                    if let Ok(permit) = breaker.admit(settings, &Traits::default, now, &mut rng).verdict {
                        let outcome = match rng.below(4) {
                            0 => {
                                drop(permit);
                                continue;
                            }
                            1 => FAILURE,
                            _ => AttemptOutcome::Success,
                        };
                        breaker.record(settings, permit, outcome, &Traits::default, now);
                    }
                    assert!(breaker.report(settings, now).probes <= 1);
                }
            });
        }
    });
    assert_eq!(breaker.report(&settings, Moment::from_nanos(1)).probes, 0);
}

// ---- outages ----

proptest! {
    /// An open breaker sends a service that is down at most a probe a second, plus one
    /// for each sign of life, and closes when it answers.
    #[test]
    fn whatever_happens_a_service_that_is_down_is_left_alone(
        steps in prop::collection::vec((0u8..10, 0u64..700, 0u8..200), 1..200),
    ) {
        let mut world = outage();
        // The service has been failing slowly, so no probe outlasts its failures.
        world.wait(1_000);
        let probe = world.admit().expect("a probe");
        world.wait(200_000);
        world.end(probe, FAILURE);
        let (began, mut sent, mut more) = (world.now, 0, 0);
        let mut held = Vec::new();
        for (step, wait, caller) in steps {
            world.wait(wait);
            world.of(["/a", "/b", "/c", "/d"][usize::from(step) % 4], caller);
            match step {
                0..=5 => sent += u64::from(world.call(FAILURE)),
                6 => if let Ok(permit) = world.admit() {
                    sent += 1;
                    held.push(permit);
                },
                7 => if let Some(permit) = held.pop() { world.end(permit, FAILURE); },
                // A probe that gives its place back without a result makes room for another one.
                8 => {
                    more += 1;
                    drop(held.pop());
                }
                _ => {
                    more += 1;
                    let change = world.breaker.sign_of_life(at(world.now));
                    world.note(change);
                }
            }
            let seconds = (world.now - began) / 1_000 + 1;
            prop_assert!(sent <= seconds + more, "{sent} in {seconds} s");
            prop_assert_ne!(world.state(), BreakerState::Closed);
        }
        held.clear();
        world.wait(1_000);
        world.of("/a", 1);
        prop_assert!(world.call(AttemptOutcome::Success));
        prop_assert_eq!(world.state(), BreakerState::Closed);
    }
}

/// Two seconds of failures, ten a second, alternating between two pages and two callers.
fn outage() -> World {
    let mut world = World::new(BreakerSettings::default());
    for call in 0..=20 {
        let path = ["/a", "/b"][call % 2];
        assert!(world.of(path, 1 + (call / 2 % 2) as u8).call(FAILURE));
        world.wait(100);
    }
    assert_eq!(world.state(), BreakerState::Open);
    world
}

#[test]
fn an_outage_is_ten_failures_over_two_seconds_with_nothing_good_between() {
    let mut world = World::new(BreakerSettings::default());
    world.calls(1_000, FAILURE);
    world.wait(1_999);
    world.call(FAILURE);
    assert_eq!(
        world.state(),
        BreakerState::Closed,
        "however many, two seconds have to pass"
    );
    world.call(AttemptOutcome::Success);
    for _ in 0..9 {
        world.wait(60_000);
        world.call(FAILURE);
    }
    assert_eq!(
        world.state(),
        BreakerState::Closed,
        "however long, nine are too few"
    );
    world.call(AttemptOutcome::Pushback(None));
    world.call(AttemptOutcome::Ignored);
    assert_eq!(world.state(), BreakerState::Closed, "neither good nor bad");
    world.call(FAILURE);
    assert_eq!(
        world.log,
        [(BreakerState::Closed, BreakerState::Open, BreakerCause::Outage)]
    );
}

#[test]
fn what_fails_in_part_is_no_outage() {
    let mut world = World::new(BreakerSettings::default());
    for call in 0..10_000 {
        world.call(if call % 20 == 0 {
            AttemptOutcome::Success
        } else {
            FAILURE
        });
        world.wait(50);
    }
    assert!(world.log.is_empty(), "{:?}", world.log);
}

#[test]
fn the_first_good_answer_after_an_outage_closes() {
    let mut world = outage();
    assert!(!world.call(AttemptOutcome::Success));
    world.wait(1_000);
    assert!(world.call(FAILURE), "a probe each second");
    assert!(!world.call(FAILURE));
    world.wait(1_000);
    assert!(world.call(AttemptOutcome::Success));
    assert_eq!(world.state(), BreakerState::Closed);
    let causes: Vec<_> = world.log.iter().map(|(_, _, cause)| *cause).collect();
    assert_eq!(
        causes,
        [
            BreakerCause::Outage,
            BreakerCause::OpenOver,
            BreakerCause::ProbeFailed,
            BreakerCause::OpenOver,
            BreakerCause::ProbesPassed
        ]
    );
}

#[test]
fn one_page_or_one_caller_shuts_nobody_else_out() {
    for (failing, other) in [
        ([("/a", 1), ("/a", 2)], ("/b", 1)),
        ([("/a", 1), ("/b", 1)], ("/a", 2)),
        ([("/a", 1), ("/a/x", 2)], ("/b/x", 1)),
    ] {
        let mut world = World::new(BreakerSettings::default());
        for (path, caller) in failing.into_iter().cycle().take(21) {
            assert!(world.of(path, caller).call(FAILURE));
            world.wait(100);
        }
        assert!(!world.of("/a", 1).call(FAILURE), "it is open");
        let burst = [(); 5].map(|()| world.of(other.0, other.1).admit());
        assert!(burst.iter().all(Result::is_ok), "{other:?}");
    }
    let mut world = outage();
    let burst = [(); 5].map(|()| world.of("/c", 1).admit());
    assert_eq!(burst.iter().flatten().count(), 0, "in a real outage");
}

#[test]
fn no_stranger_passes_what_an_operator_or_a_rate_has_opened() {
    let mut world = outage();
    let (now, until) = (at(world.now), at(world.now + 60_000));
    let change = world.breaker.force(Force::Open, until, now);
    world.note(change);
    for caller in 0..100 {
        world.wait(500);
        assert!(!world.of("/new", caller).call(AttemptOutcome::Success));
    }
    let mut world = World::new(rates()).open();
    assert!(!world.of("/new", 7).call(AttemptOutcome::Success));
}

#[test]
fn a_late_good_response_closes_and_a_late_failure_decides_nothing() {
    let mut world = World::new(BreakerSettings::default());
    let [bad, good] = [(); 2].map(|()| world.admit().expect("closed"));
    world.calls(10, FAILURE);
    world.wait(2_000);
    world.call(FAILURE);
    let until = world.report().until;
    world.end(bad, FAILURE);
    assert_eq!((world.state(), world.report().until), (BreakerState::Open, until));
    world.end(good, AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Closed);
}

#[test]
fn a_sign_of_life_does_not_wait_for_a_silent_probe() {
    let mut world = outage();
    world.wait(1_000);
    let silent = world.admit().expect("a probe");
    assert!(world.admit().is_err());
    let change = world.breaker.sign_of_life(at(world.now));
    world.note(change);
    assert!(world.call(FAILURE), "a probe at once");
    world.end(silent, AttemptOutcome::Success);
    assert_eq!(world.state(), BreakerState::Closed);
}

#[test]
fn a_sign_of_life_is_heeded_once_and_only_if_it_is_new() {
    let mut world = outage();
    let opened = at(world.now);
    assert_eq!(
        world
            .breaker
            .heed(opened.minus(Duration::from_millis(200)), opened),
        None
    );
    world.wait(300);
    let sign = at(world.now);
    world.wait(100);
    assert!(world.breaker.heed(sign, at(world.now)).is_some());
    assert!(world.call(FAILURE), "a probe at once");
    assert_eq!(world.breaker.heed(sign, at(world.now)), None, "it has been tried");
    assert_eq!(world.breaker.state(), BreakerState::Open);
}

#[test]
fn probes_that_are_written_must_all_go_well() {
    let mut world = outage();
    world.settings.probes = 3;
    world.wait_until_due();
    assert_eq!(world.calls(2, AttemptOutcome::Success), 2);
    assert_eq!(world.state(), BreakerState::HalfOpen);
    assert!(world.call(AttemptOutcome::Success));
    assert_eq!(world.state(), BreakerState::Closed);
}

#[test]
fn a_slow_probe_fails_only_where_slow_calls_open() {
    for (slow_rate, after) in [(None, BreakerState::Closed), (Some(0.5), BreakerState::Open)] {
        let mut world = outage();
        world.settings.slow_rate = slow_rate;
        world.wait(1_000);
        assert!(world.call(AttemptOutcome::Slow));
        assert_eq!(world.state(), after, "{slow_rate:?}");
    }
}

/// A call whose answer begins well and breaks off a little later.
fn breaks_off(world: &mut World) {
    let Ok(permit) = world.admit() else { return };
    if world.breaker.waits_for_end(&world.settings, &permit) {
        world.wait(100);
        world.end(permit, FAILURE);
    } else {
        world.end(permit, AttemptOutcome::Success);
        world.wait(100);
    }
}

#[test]
fn answers_that_break_off_count_for_written_rules_alone() {
    let consecutive = BreakerSettings {
        consecutive: Some(5),
        ..BreakerSettings::default()
    };
    for (settings, opens) in [
        (rates(), Some(BreakerCause::FailureRate)),
        (consecutive, Some(BreakerCause::Consecutive)),
        (BreakerSettings::default(), None),
    ] {
        let mut world = World::new(settings);
        for _ in 0..40 {
            breaks_off(&mut world);
        }
        assert_eq!(world.log.first().map(|(_, _, cause)| *cause), opens);
    }
}

#[test]
fn streams_that_begin_show_a_breaker_with_a_rate_that_the_service_works() {
    let mut world = World::new(BreakerSettings {
        min_requests: 1_000,
        ..rates()
    });
    let mut streams = Vec::new();
    for _ in 0..40 {
        world.call(FAILURE);
        let stream = world.admit().expect("no outage");
        assert!(world.breaker.waits_for_end(&world.settings, &stream));
        streams.push(stream);
        world.wait(100);
    }
    assert_eq!(world.state(), BreakerState::Closed);
    world.calls(40, FAILURE);
    world.wait(2_000);
    world.call(FAILURE);
    assert_eq!(world.state(), BreakerState::Open, "without them it is one");
}

#[test]
fn a_row_goes_on_in_another_process() {
    let mut world = World::new(BreakerSettings::default());
    world.calls(9, FAILURE);
    world.wait(1_500);
    let saved = world.breaker.save(at(world.now));
    assert_eq!(
        (saved.consecutive, saved.failing_for),
        (9, Some(Duration::from_millis(1_500)))
    );
    for (failing_for, state) in [
        (saved.failing_for, BreakerState::Open),
        (None, BreakerState::Closed),
    ] {
        let mut next = World::new(BreakerSettings::default());
        next.now = 3_600_000;
        let saved = SavedBreaker {
            failing_for,
            ..saved.clone()
        };
        next.breaker = Arc::new(Breaker::restored(&saved, at(next.now)));
        next.wait(500);
        next.call(FAILURE);
        assert_eq!(next.state(), state, "{failing_for:?}");
    }
}

/// A breaker with ten probes and no ramp, at the end of its open time.
fn before_ten_probes(settings: &BreakerSettings) -> World {
    let mut world = World::new(BreakerSettings {
        probes: 10,
        ramp: None,
        ..*settings
    });
    world.calls(10, FAILURE);
    world.calls(20, AttemptOutcome::Slow);
    assert_eq!(world.breaker.state(), BreakerState::Open);
    world.wait(5_000);
    world
}

#[test]
fn probes_are_judged_by_the_rules_that_open_the_breaker() {
    use BreakerState::{Closed, HalfOpen, Open};
    let with = |failure_rate, slow_rate, consecutive| BreakerSettings {
        failure_rate,
        slow_rate,
        consecutive,
        ..rates()
    };
    let half = Some(0.5);
    for (settings, probes, state) in [
        (with(half, None, None), "FFFF.....", HalfOpen),
        (with(half, None, None), "FFFF......", Closed),
        (with(half, None, None), "......FFFF", Closed),
        (with(half, None, None), "F.F.F.F.F", Open),
        (with(half, None, None), "SSSSSSSSSS", Closed),
        (with(half, half, None), "FFFFSSSS..", Closed),
        (with(half, half, None), "SSSSS", Open),
        (with(None, half, None), "SSSS......", Closed),
        (with(None, half, None), ".F", Open),
        (with(half, None, Some(2)), "F.F.F.F...", Closed),
        (with(half, None, Some(2)), ".FF", Open),
        (with(None, None, Some(2)), ".F", Open),
    ] {
        let mut world = before_ten_probes(&settings);
        for probe in probes.chars() {
            let outcome = match probe {
                'F' => FAILURE,
                'S' => AttemptOutcome::Slow,
                _ => AttemptOutcome::Success,
            };
            assert!(world.call(outcome), "{probes}");
        }
        assert_eq!(world.breaker.state(), state, "{probes} {:?}", world.settings);
    }
}

#[test]
fn too_few_probes_are_judged_by_their_rate_in_the_end() {
    for (good, state) in [(1, BreakerState::Open), (2, BreakerState::Closed)] {
        let mut world = before_ten_probes(&rates());
        world.call(FAILURE);
        world.calls(good, AttemptOutcome::Success);
        world.wait(60_000);
        world.tick();
        assert_eq!(world.breaker.state(), state);
    }
}

#[test]
fn an_observing_breaker_has_no_probes_of_its_own_and_closes_with_any_good_response() {
    let mut world = outage();
    world.settings.mode = Mode::Observe;
    world.wait(1_000);
    let probe = world.admit().expect("it observes");
    assert_eq!(world.state(), BreakerState::HalfOpen);
    assert!(
        !probe.is_probe(),
        "it may try another endpoint like any other call"
    );
    assert!(world.call(AttemptOutcome::Success));
    assert_eq!(world.state(), BreakerState::Closed);
}

/// An open breaker whose failures each took so long.
fn opened_by_failures_of(millis: u64, settings: BreakerSettings) -> World {
    let mut world = World::new(settings);
    let permits: Vec<_> = (0..20).flat_map(|_| world.admit()).collect();
    assert_eq!(permits.len(), 20);
    world.wait(millis);
    for permit in permits {
        world.end(permit, FAILURE);
    }
    assert_eq!(world.state(), BreakerState::Open);
    world.wait_until_due();
    world
}

#[test]
fn a_probe_that_outlasts_the_failures_has_passed() {
    for (failures_took, after) in [(50, BreakerState::Recovering), (15_000, BreakerState::HalfOpen)] {
        let mut world = opened_by_failures_of(failures_took, rates());
        let mut probes = Vec::new();
        for _ in 0..3 {
            probes.extend(world.admit());
            world.wait(1_000);
        }
        world.tick();
        assert_eq!(world.state(), after, "{failures_took}");
    }
}

#[test]
fn a_server_that_refused_and_is_now_silent_takes_no_calls_from_a_fallback() {
    for (has_fallback, after) in [(true, BreakerState::HalfOpen), (false, BreakerState::Closed)] {
        let mut world = World::new(BreakerSettings {
            has_fallback,
            ..BreakerSettings::default()
        });
        for _ in 0..=20 {
            world.call(AttemptOutcome::Failure(Origin::Local));
            world.wait(100);
        }
        world.wait_until_due();
        let _silent = world.admit().expect("a probe");
        world.wait(30_000);
        world.tick();
        assert_eq!(world.state(), after);
    }
}

#[test]
fn a_probe_that_hangs_from_before_the_recovery_does_not_reopen_the_breaker() {
    let settings = BreakerSettings {
        failure_rate: None,
        consecutive: Some(20),
        probe_timeout: Duration::from_secs(1),
        ..rates()
    };
    for (later_successes, after) in [(1, BreakerState::HalfOpen), (0, BreakerState::Open)] {
        let mut world = opened_by_failures_of(15_000, settings.clone());
        let hanging = world.admit().expect("a probe");
        world.wait(5_000);
        assert_eq!(
            world.calls(later_successes, AttemptOutcome::Success),
            later_successes
        );
        world.wait(10_000);
        world.end(hanging, FAILURE);
        assert_eq!(world.state(), after);
    }
}

#[test]
fn a_probe_waits_ten_seconds_for_a_harmless_call() {
    fn is_spared(world: &World) -> bool {
        (world.breaker).prefers_other_probe(&world.settings, &|| world.traits_of(), at(world.now))
    }
    let mut world = World::new(BreakerSettings::default());
    assert!(!is_spared(&world));
    world.calls(10, FAILURE);
    world.wait(2_000);
    world.calls(1, FAILURE);
    assert_eq!(world.breaker.state(), BreakerState::Open);
    world.wait(5_000);
    assert!(is_spared(&world));
    assert!(!is_spared(world.of("/other", 2)), "it is unlike the failed calls");
    world.of("/", 1).wait(7_000);
    assert!(!is_spared(&world));
    let _hanging = world.admit().expect("the probe");
    world.wait(5_000);
    assert!(is_spared(&world), "the wait begins again with each probe");
    world.breaker.sign_of_life(at(world.now));
    assert!(!is_spared(&world));
}
