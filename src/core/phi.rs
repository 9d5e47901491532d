//! Phi: detects a dead endpoint by how improbable its silence is.
//!
//! A fixed deadline is either slow or wrong, because beats of a loaded network vary. The phi-accrual detector
//! (Hayashibara, Défago, Yared, Katayama 2004) learns how they vary and returns a number instead of a verdict:
//! `phi = -log10(P[a beat comes even later])`, so at 8 one suspicion in 10^8 is wrong under the model. Intervals are
//! taken for normally distributed, with the logistic approximation of the tail that Akka uses, in a form that holds for
//! any distance:
//!
//! ```text
//! y   = (silence - mean - acceptable_pause) / max(deviation, min_std)
//! phi = y * (1.5976 + 0.070566 * y²) * log10(e) + log10(1 + e^(-y * (1.5976 + 0.070566 * y²)))
//! ```
//!
//! A tail that steep makes the threshold a matter of taste; the settings that matter are `acceptable_pause` and
//! `min_std`. An endpoint is degraded from [`PhiSettings::degraded_at`], dead from [`PhiSettings::phi_threshold`], and alive
//! again only after [`GOOD_BEATS`] beats in time, so that a single beat does not bring back a dying endpoint. A fixed
//! deadline is available where the time of detection must be known in advance.
//!
//! *Pauses of this process.* A detector that runs late was itself paused: beats were waiting for it and not the other way
//! round. [`Detector::judge`] is called at least once per interval; after a much longer gap, the time is taken for a
//! pause of this process and counts as if it had not passed. So a frozen proxy declares no endpoint dead, and an endpoint
//! that really is dead is found as long after the pause as always. While this process is merely unwell,
//! `acceptable_pause` is stretched ([`Score`]).
//!
//! Silence is evidence only where a beat was to be expected: a caller that feeds the detector from requests must probe,
//! once per interval, an endpoint that gets none, or report that it got none ([`Detector::excuse`]).

use std::time::Duration;

use crate::moment::Moment;
use crate::self_health::Score;

/// Events that count as signs of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SignsOfLife {
    /// All of the following.
    Any,
    /// Answers to the proxy's own probes.
    Probe,
    /// Beats that the endpoint pushes.
    Push,
    /// Answers to requests.
    Traffic,
}

impl SignsOfLife {
    /// True if answers to requests count.
    pub const fn hears_traffic(self) -> bool {
        matches!(self, Self::Any | Self::Traffic)
    }

    /// True if pushed beats count.
    pub const fn hears_beats(self) -> bool {
        matches!(self, Self::Any | Self::Push)
    }

    /// True if answers to probes and to active checks count.
    pub const fn hears_probes(self) -> bool {
        matches!(self, Self::Any | Self::Probe)
    }
}

/// Conditions on which a silent endpoint is suspected.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PhiSettings {
    /// Expected time between beats; zero counts as a millisecond.
    pub interval: Duration,
    /// Phi from which on an endpoint is dead.
    pub phi_threshold: f64,
    /// Phi from which on an endpoint gets fewer requests.
    pub degraded_at: f64,
    /// Length of a harmless silence, such as a garbage collection, which is added to the mean.
    pub acceptable_pause: Duration,
    /// Fixed silence after which an endpoint is dead, instead of phi.
    pub timeout: Option<Duration>,
}

impl Default for PhiSettings {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(1),
            phi_threshold: 8.0,
            degraded_at: 3.0,
            acceptable_pause: Duration::from_secs(2),
            timeout: None,
        }
    }
}

impl PhiSettings {
    fn interval(&self) -> Duration {
        self.interval.max(Duration::from_millis(1))
    }

    /// Least standard deviation in seconds: without it, perfectly regular beats would make the first late one suspicious.
    fn min_std(&self) -> f64 {
        (self.interval() / 10).max(MIN_STD).as_secs_f64()
    }
}

/// Verdict of the detector about an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Liveness {
    /// No beat yet, which does not mean dead.
    #[default]
    Unknown,
    /// Regular beats.
    Alive,
    /// A late beat.
    Degraded,
    /// No beat for too long.
    Dead,
}

/// Suspicion against an endpoint, with its evidence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Suspicion {
    /// Verdict about the endpoint.
    pub liveness: Liveness,
    /// Improbability of the silence. With a fixed deadline: the share of it that has passed, times the threshold.
    pub phi: f64,
    /// Length of the silence, without pauses of this process; zero before the first beat.
    pub silence: Duration,
}

/// Heartbeats of one endpoint, and the verdict about it.
#[derive(Debug, Clone, PartialEq)]
pub struct Detector {
    /// Last intervals in seconds, as a ring; `oldest` is overwritten next.
    intervals: Vec<f64>,
    oldest: usize,
    mean: f64,
    deviation: f64,
    /// Time of the last beat, moved forward by pauses of this process.
    last: Option<Moment>,
    /// Time of the last beat or judgement, which shows pauses of this process.
    awake: Option<Moment>,
    liveness: Liveness,
    /// Number of beats in time since the endpoint was suspected.
    good: u32,
}

impl Detector {
    /// Detector of an endpoint without any beats.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            intervals: Vec::new(),
            oldest: 0,
            mean: 0.0,
            deviation: 0.0,
            last: None,
            awake: None,
            liveness: Liveness::Unknown,
            good: 0,
        }
    }

    /// Records a sign of life.
    pub fn beat(&mut self, settings: &PhiSettings, score: Score, now: Moment) {
        self.wake(settings, now);
        let Some(last) = self.last else {
            // Two assumed intervals, so that an endpoint that beats only once can be missed too.
            let interval = settings.interval().as_secs_f64();
            self.push(interval * 0.75);
            self.push(interval * 1.25);
            self.last = Some(now);
            self.liveness = Liveness::Alive;
            return;
        };
        let fine = if settings.timeout.is_some() {
            settings.phi_threshold
        } else {
            FINE
        };
        if self.phi(settings, score, now) < fine {
            self.good = self.good.saturating_add(1);
        } else {
            self.good = 0;
        }
        let silence = now.since(last);
        // Neither the silence of a failure nor two signs of different kinds in short order show how regular beats are.
        if self.liveness != Liveness::Dead && silence >= settings.interval() / 2 {
            self.push(silence.as_secs_f64());
        }
        self.last = Some(now.max(last));
        if self.good >= GOOD_BEATS {
            self.liveness = Liveness::Alive;
        }
    }

    /// Judges the endpoint's silence at `now`. Must be called at least once per interval; a longer gap counts as a pause
    /// of this process.
    pub fn judge(&mut self, settings: &PhiSettings, score: Score, now: Moment) -> Suspicion {
        self.wake(settings, now);
        let phi = self.phi(settings, score, now);
        let worse = if phi >= settings.phi_threshold {
            Liveness::Dead
        } else if phi >= settings.degraded_at && settings.timeout.is_none() {
            Liveness::Degraded
        } else {
            Liveness::Unknown
        };
        if worse.badness() > self.liveness.badness() {
            self.liveness = worse;
            self.good = 0;
        }
        Suspicion {
            liveness: self.liveness,
            phi,
            silence: self.last.map_or(Duration::ZERO, |last| now.since(last)),
        }
    }

    /// Excuses the silence since the last judgement, because the endpoint got no requests in that time.
    pub fn excuse(&mut self, now: Moment) {
        if let (Some(awake), Some(last)) = (self.awake, self.last) {
            self.last = Some(last.plus(now.since(awake)).min(now));
        }
        self.awake = Some(self.awake.map_or(now, |awake| awake.max(now)));
    }

    /// Mean and standard deviation of the intervals, in seconds.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn rhythm(&self) -> (f64, f64) {
        (self.mean, self.deviation)
    }

    /// Verdict of the last judgement.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn liveness(&self) -> Liveness {
        self.liveness
    }

    fn phi(&self, settings: &PhiSettings, score: Score, now: Moment) -> f64 {
        let Some(last) = self.last else { return 0.0 };
        let silence = now.since(last).as_secs_f64();
        match settings.timeout {
            Some(timeout) => {
                let timeout = score.stretch(timeout).as_secs_f64().max(f64::MIN_POSITIVE);
                silence / timeout * settings.phi_threshold
            }
            None => {
                let mean = self.mean + score.stretch(settings.acceptable_pause).as_secs_f64();
                phi((silence - mean) / self.deviation.max(settings.min_std()))
            }
        }
    }

    /// Counts a gap without judgements as a pause of this process.
    fn wake(&mut self, settings: &PhiSettings, now: Moment) {
        if let (Some(awake), Some(last)) = (self.awake, self.last) {
            let away = now.since(awake);
            if away > settings.interval() * 2 {
                self.last = Some(last.plus(away - settings.interval()).min(now));
            }
        }
        self.awake = Some(self.awake.map_or(now, |awake| awake.max(now)));
    }

    fn push(&mut self, interval: f64) {
        if self.intervals.len() < WINDOW {
            self.intervals.push(interval);
        } else {
            self.intervals[self.oldest] = interval;
            self.oldest = (self.oldest + 1) % WINDOW;
        }
        // Computed anew each time: running sums drift, and two hundred additions a second cost nothing.
        let n = self.intervals.len() as f64;
        self.mean = self.intervals.iter().sum::<f64>() / n;
        let variance = self
            .intervals
            .iter()
            .map(|i| (i - self.mean).powi(2))
            .sum::<f64>()
            / n;
        self.deviation = variance.sqrt();
    }
}

impl Default for Detector {
    fn default() -> Self {
        Self::new()
    }
}

impl Liveness {
    const fn badness(self) -> u8 {
        match self {
            Self::Unknown | Self::Alive => 0,
            Self::Degraded => 1,
            Self::Dead => 2,
        }
    }
}

/// Phi of a silence that lies `y` standard deviations beyond the mean.
#[must_use]
pub(crate) fn phi(y: f64) -> f64 {
    if y < -5.0 {
        return 0.0;
    }
    let x = y * (1.5976 + 0.070_566 * y * y);
    let steep = x * std::f64::consts::LOG10_E;
    if y > 5.0 {
        // The omitted term is below 1e-7.
        return steep;
    }
    steep + (1.0 + (-x).exp()).log10()
}

/// Number of intervals remembered.
const WINDOW: usize = 200;

const MIN_STD: Duration = Duration::from_millis(100);

/// Number of beats in time that end a suspicion.
pub(crate) const GOOD_BEATS: u32 = 2;

/// Phi below which a beat is in time; with a fixed deadline any beat before it is.
const FINE: f64 = 1.0;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    /// A detector that has heard a beat each second up to the 20th, and was asked in between.
    fn regular(settings: &PhiSettings) -> Detector {
        let mut detector = Detector::new();
        for second in 0..=20 {
            detector.beat(settings, Score::WELL, at(second * 1000));
            detector.judge(settings, Score::WELL, at(second * 1000 + 500));
        }
        detector
    }

    /// Judges every 100 ms. Returns the time of the first such verdict.
    fn first(
        detector: &mut Detector,
        settings: &PhiSettings,
        liveness: Liveness,
        score: Score,
        from: u64,
    ) -> Option<u64> {
        (from..from + 60_000)
            .step_by(100)
            .find(|&millis| detector.judge(settings, score, at(millis)).liveness == liveness)
    }

    #[test]
    fn scenario_22_the_reference_values() {
        // The two branches as Akka writes them.
        let akka = |y: f64| {
            let e = (-y * (1.5976 + 0.070566 * y * y)).exp();
            if y > 0.0 {
                -(e / (1.0 + e)).log10()
            } else {
                -(1.0 - 1.0 / (1.0 + e)).log10()
            }
        };
        for y in [-3.0, -1.0, 0.0, 0.5, 1.0, 2.0, 3.0, 5.0] {
            assert!((phi(y) - akka(y)).abs() < 1e-3, "{y}: {} {}", phi(y), akka(y));
        }
        for (y, expected) in [(1.0, 0.7995), (2.0, 1.6428), (3.0, 2.9095), (5.0, 7.2999)] {
            assert!((phi(y) - expected).abs() < 1e-3, "{y}: {}", phi(y));
        }
        // And the table of the distances at which it crosses whole numbers.
        for (expected, y) in [
            (1.0, 1.28),
            (2.0, 2.32),
            (3.0, 3.06),
            (5.0, 4.12),
            (8.0, 5.23),
            (16.0, 7.12),
        ] {
            assert!((phi(y) - expected).abs() < 0.03, "{y}: {}", phi(y));
        }
    }

    #[test]
    fn scenario_22_the_probabilities_are_those_of_the_normal_distribution() {
        for (y, below) in [
            (0.0, 0.5),
            (0.6, 0.7257),
            (1.5, 0.9332),
            (2.0, 0.97725),
            (2.5, 0.99379),
            (3.5, 0.99977),
        ] {
            let cdf = 1.0 - 10f64.powf(-phi(y));
            assert!((cdf - below).abs() < 1e-3, "{y}: {cdf}");
        }
    }

    #[test]
    fn scenario_22_an_hour_of_silence_is_a_finite_number() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        let mut before = 0.0;
        for second in 20..3620 {
            let suspicion = detector.judge(&settings, Score::WELL, at(second * 1000 + 100));
            assert!(
                suspicion.phi.is_finite() && suspicion.phi >= before,
                "second {second}"
            );
            before = suspicion.phi;
        }
        assert!(before > 1e6);
    }

    #[test]
    fn scenario_22_ten_seconds_of_our_own_kill_nobody() {
        let settings = PhiSettings::default();
        // Asked first, or heard first: after a pause everything happens at once, in any order.
        for beat_first in [true, false] {
            let mut detectors = vec![regular(&settings); 20];
            for detector in &mut detectors {
                for step in 0..20 {
                    let now = at(30_600 + step * 250);
                    if beat_first && step % 4 == 0 {
                        detector.beat(&settings, Score::WELL, now);
                    }
                    let suspicion = detector.judge(&settings, Score::WELL, now);
                    assert_eq!(suspicion.liveness, Liveness::Alive, "{suspicion:?}");
                    if !beat_first && step % 4 == 0 {
                        detector.beat(&settings, Score::WELL, now);
                    }
                }
                let (mean, deviation) = detector.rhythm();
                assert!(
                    mean < 1.1 && deviation < 0.2,
                    "the pause is not remembered as a rhythm"
                );
            }
        }
    }

    #[test]
    fn scenario_22_who_died_during_our_pause_is_found_after_it() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        let dead = first(&mut detector, &settings, Liveness::Dead, Score::WELL, 30_600).expect("it is dead");
        assert!((32_000..34_500).contains(&dead), "{dead}");
    }

    #[test]
    fn whom_nobody_asks_may_be_silent_for_ever_and_is_judged_as_before_after_that() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        for tick in 205..2_000 {
            detector.excuse(at(tick * 100));
            let suspicion = detector.judge(&settings, Score::WELL, at(tick * 100));
            assert_eq!(suspicion.liveness, Liveness::Alive, "{tick}: {suspicion:?}");
        }
        let dead = first(&mut detector, &settings, Liveness::Dead, Score::WELL, 200_000);
        let usual = first(
            &mut regular(&settings),
            &settings,
            Liveness::Dead,
            Score::WELL,
            20_500,
        );
        let (Some(dead), Some(usual)) = (dead, usual) else {
            panic!("somebody who is asked and silent is dead at last");
        };
        assert!(dead - 200_000 <= usual - 20_000 && dead > 201_000);
    }

    #[test]
    fn a_silent_endpoint_is_degraded_and_then_dead() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        let degraded = first(&mut detector, &settings, Liveness::Degraded, Score::WELL, 20_600);
        let dead = first(&mut detector, &settings, Liveness::Dead, Score::WELL, 20_600);
        // Mean 1 s + pause 2 s + 3.06 or 5.23 deviations of at least 100 ms.
        assert_eq!((degraded, dead), (Some(23_400), Some(23_600)));
    }

    #[test]
    fn one_beat_is_enough_to_be_missed() {
        let settings = PhiSettings::default();
        let mut detector = Detector::new();
        assert_eq!(
            detector.judge(&settings, Score::WELL, at(0)).liveness,
            Liveness::Unknown,
            "never heard from is not dead"
        );
        detector.beat(&settings, Score::WELL, at(100));
        let dead = first(&mut detector, &settings, Liveness::Dead, Score::WELL, 200).expect("it is dead");
        assert!((4_000..5_000).contains(&dead), "{dead}");
    }

    #[test]
    fn two_beats_in_time_end_a_suspicion_and_its_silence_is_forgotten() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        assert!(first(&mut detector, &settings, Liveness::Dead, Score::WELL, 20_600).is_some());
        let rhythm = detector.rhythm();
        let mut now = 50_000;
        // The detector is asked all the time.
        for millis in (24_000..=now).step_by(500) {
            detector.judge(&settings, Score::WELL, at(millis));
        }
        for expected in [Liveness::Dead, Liveness::Dead, Liveness::Alive] {
            detector.beat(&settings, Score::WELL, at(now));
            assert_eq!(detector.judge(&settings, Score::WELL, at(now)).liveness, expected);
            now += 1000;
        }
        assert_eq!(detector.rhythm().0, rhythm.0, "30 s of silence are no rhythm");
    }

    #[test]
    fn an_unwell_proxy_waits_longer() {
        let settings = PhiSettings::default();
        let mut detector = regular(&settings);
        let dead = first(
            &mut detector,
            &settings,
            Liveness::Dead,
            Score::SUSPENDING,
            20_600,
        );
        assert_eq!(dead, Some(27_600), "a pause of 6 s instead of 2 s");
    }

    #[test]
    fn many_answers_in_short_order_are_signs_of_life_and_no_rhythm() {
        let settings = PhiSettings::default();
        let mut detector = Detector::new();
        for millis in 0..5_000 {
            detector.beat(&settings, Score::WELL, at(millis));
        }
        assert_eq!(detector.rhythm(), (1.0, 0.25));
        // The requests end and one probe a second is left.
        for second in 6..20 {
            detector.beat(&settings, Score::WELL, at(second * 1000));
            let suspicion = detector.judge(&settings, Score::WELL, at(second * 1000 + 999));
            assert_eq!(suspicion.liveness, Liveness::Alive);
        }
    }

    #[test]
    fn a_fixed_deadline_knows_no_degrees() {
        let settings = PhiSettings {
            timeout: Some(Duration::from_secs(5)),
            ..PhiSettings::default()
        };
        let mut detector = regular(&settings);
        for millis in (20_600..25_000).step_by(100) {
            assert_eq!(
                detector.judge(&settings, Score::WELL, at(millis)).liveness,
                Liveness::Alive
            );
        }
        assert_eq!(
            detector.judge(&settings, Score::WELL, at(25_000)).liveness,
            Liveness::Dead
        );
        for (second, expected) in [(26, Liveness::Dead), (27, Liveness::Dead), (28, Liveness::Alive)] {
            detector.beat(&settings, Score::WELL, at(second * 1000));
            assert_eq!(detector.liveness(), expected, "second {second}");
        }
    }

    #[test]
    fn the_window_is_bounded_and_forgets() {
        let settings = PhiSettings::default();
        let mut detector = Detector::new();
        let mut now = 0;
        for beat in 0..1000 {
            now += if beat < 700 { 2000 } else { 1000 };
            detector.beat(&settings, Score::WELL, at(now));
        }
        assert_eq!(detector.rhythm(), (1.0, 0.0));
        assert_eq!(detector.intervals.len(), WINDOW);
    }

    proptest! {
        #[test]
        fn scenario_22_phi_never_falls_with_distance(a in -50.0f64..50_000.0, b in -50.0f64..50_000.0) {
            let (near, far) = (a.min(b), a.max(b));
            prop_assert!(phi(near) <= phi(far) + 1e-6);
            prop_assert!(phi(near) >= 0.0 && phi(far).is_finite());
        }

        /// An endpoint that beats, however irregularly within half an interval, is never suspected.
        #[test]
        fn who_beats_is_alive(jitters in prop::collection::vec(500u64..1500, 1..300)) {
            let settings = PhiSettings::default();
            let mut detector = Detector::new();
            let mut now = 0;
            for jitter in jitters {
                detector.beat(&settings, Score::WELL, at(now));
                now += jitter;
                let suspicion = detector.judge(&settings, Score::WELL, at(now));
                prop_assert_eq!(suspicion.liveness, Liveness::Alive);
            }
        }
    }
}
