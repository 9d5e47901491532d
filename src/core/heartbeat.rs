//! Heartbeat: reports of endpoints about themselves, and the checks that such a report has to pass.
//!
//! An endpoint pushes a beat every second: that it lives, whether it wants traffic, how much, and how busy it is.
//! Networks reorder and retries repeat, so a beat carries the number of the process (`incarnation`, grows with every
//! start) and its own (`seq`); a beat that is not newer than the newest known one is ignored. The content holds for a
//! time only (`ttl`) and is then forgotten, whether it was good or bad: an agent that said "down" and died must not keep
//! its endpoint down for ever, which is what HAProxy warns of.
//!
//! An endpoint that pushes nothing may announce in any of its responses that it leaves ([`Beats::hear`]); the worse of
//! the two reports counts. Responses have no order, so the last one received holds.
//!
//! A beat must come from the endpoint itself. The shell checks the identity; the consequences are decided here: a beat
//! for an unknown endpoint, from another sender, or with invalid values changes nothing and is counted.

use std::time::Duration;

use crate::arbiter::Opinion;
use crate::moment::Moment;

/// A pushed beat.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Beat {
    /// Number of the process; grows with every start.
    pub incarnation: u64,
    /// Number of the beat; grows within an incarnation.
    pub seq: u64,
    /// Wanted state.
    pub state: ReportedState,
    /// Amount of traffic that the endpoint wants.
    pub weight: Option<Weight>,
    /// Utilization of the endpoint, 0.0 to 1.0.
    pub load: Option<f32>,
    /// Largest number of concurrent requests that the endpoint wants.
    pub max_in_flight: Option<u32>,
    /// Time for which the beat holds; [`DEFAULT_TTL`] without it.
    pub ttl: Option<Duration>,
}

/// State that an endpoint reports. The words are those of HAProxy's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReportedState {
    /// Ready for traffic.
    Up,
    /// Finishing its running requests.
    Drain,
    /// In maintenance.
    Maint,
    /// Unable to serve.
    Down,
}

/// Amount of traffic that an endpoint wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Weight {
    /// Weight that replaces the configured one, 0 to 256.
    Absolute(u16),
    /// Share of the configured weight, 0 to 100 %.
    Percent(u16),
}

/// Result of checking the sender of a beat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// The sender has proven to be the endpoint.
    Verified,
    /// The sender has proven another identity, or none.
    Forged,
}

/// Result of receiving a beat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// The beat is the newest and now holds.
    Accepted,
    /// A newer beat came before.
    Stale,
    /// The endpoint is unknown.
    Unknown,
    /// The sender is not the endpoint.
    Forged,
    /// A value is out of range.
    Invalid(InvalidBeat),
}

/// Value of a beat that is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidBeat {
    /// The weight, which must be 0 to 256, or 0 to 100 %.
    Weight,
    /// The load, which must be 0.0 to 1.0.
    Load,
    /// The time to live, which must not be zero.
    Ttl,
}

/// Reports of one endpoint. Survives reloads; the order of beats is remembered longer than their content.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Beats {
    newest: Option<(u64, u64)>,
    said: Option<(Beat, Moment)>,
    /// State from a response header, and the end of its validity.
    heard: Option<(ReportedState, Moment)>,
}

impl Beats {
    /// No reports yet.
    #[must_use]
    pub const fn new() -> Self {
        Self::after(None)
    }

    /// No reports, but a known order of beats, for example from another process.
    #[must_use]
    pub const fn after(newest: Option<(u64, u64)>) -> Self {
        Self {
            newest,
            said: None,
            heard: None,
        }
    }

    /// Incarnation and number of the newest beat.
    #[must_use]
    pub const fn newest(&self) -> Option<(u64, u64)> {
        self.newest
    }

    /// Newest beat, while it holds.
    #[must_use]
    pub fn current(&self, now: Moment) -> Option<&Beat> {
        self.said
            .as_ref()
            .filter(|(_, until)| now < *until)
            .map(|(beat, _)| beat)
    }

    /// End of the newest beat's validity; [`Moment::ZERO`] without a beat.
    #[must_use]
    pub fn until(&self) -> Moment {
        self.said.map_or(Moment::ZERO, |(_, until)| until)
    }

    /// Records the state that the endpoint reported in a response. Holds for `ttl`, or until another response reports
    /// something else.
    pub fn hear(&mut self, state: ReportedState, ttl: Duration, now: Moment) {
        self.heard = match state {
            ReportedState::Up => None,
            ReportedState::Drain | ReportedState::Maint | ReportedState::Down => {
                Some((state, now.plus(ttl.min(LONGEST_TTL))))
            }
        };
    }

    /// State that the endpoint reported in a response, while it holds.
    #[must_use]
    pub fn heard(&self, now: Moment) -> Option<ReportedState> {
        self.heard
            .filter(|(_, until)| now < *until)
            .map(|(state, _)| state)
    }

    /// Opinion of the endpoint about itself, for the arbiter.
    #[must_use]
    pub fn opinion(&self, now: Moment) -> Opinion {
        let pushed = self.current(now).map(Beat::opinion);
        let heard = self.heard(now).map(ReportedState::opinion);
        match (pushed, heard) {
            (Some(Opinion::Down), _) | (_, Some(Opinion::Down)) => Opinion::Down,
            (Some(Opinion::Draining), _) | (_, Some(Opinion::Draining)) => Opinion::Draining,
            (Some(opinion), _) => opinion,
            (None, _) => Opinion::Unknown,
        }
    }

    /// Largest number of concurrent requests that the endpoint wants.
    #[must_use]
    pub fn max_in_flight(&self, now: Moment) -> Option<u32> {
        self.current(now)?.max_in_flight
    }

    /// Share of its configured weight that the endpoint wants.
    #[must_use]
    pub fn share(&self, configured: u32, now: Moment) -> f32 {
        match self.current(now).and_then(|beat| beat.weight) {
            Some(Weight::Absolute(weight)) => f32::from(weight) / configured.max(1) as f32,
            Some(Weight::Percent(percent)) => f32::from(percent) / 100.0,
            None => 1.0,
        }
    }

    fn accept(&mut self, beat: &Beat, now: Moment) -> Received {
        if let Err(nonsense) = beat.check() {
            return Received::Invalid(nonsense);
        }
        let order = (beat.incarnation, beat.seq);
        if self.newest.is_some_and(|newest| order <= newest) {
            return Received::Stale;
        }
        self.newest = Some(order);
        self.said = Some((*beat, now.plus(beat.holds_for())));
        Received::Accepted
    }
}

/// Processes a beat for `endpoint`; `None` if there is no such endpoint.
///
/// Only an accepted beat is a sign of life for the detector ([`crate::phi`]): a stale one may have been recorded and sent
/// again.
pub fn receive(endpoint: Option<&mut Beats>, sender: Sender, beat: &Beat, now: Moment) -> Received {
    match (endpoint, sender) {
        (None, _) => Received::Unknown,
        (Some(_), Sender::Forged) => Received::Forged,
        (Some(beats), Sender::Verified) => beats.accept(beat, now),
    }
}

impl Beat {
    /// Time for which the content of the beat holds.
    #[must_use]
    pub fn holds_for(&self) -> Duration {
        self.ttl.unwrap_or(DEFAULT_TTL).min(LONGEST_TTL)
    }

    /// Opinion for the arbiter: an endpoint that wants no share of the traffic wants no new requests.
    fn opinion(&self) -> Opinion {
        match (self.state, self.weight) {
            (ReportedState::Up, Some(Weight::Absolute(0) | Weight::Percent(0))) => Opinion::Draining,
            (state, _) => state.opinion(),
        }
    }

    fn check(&self) -> Result<(), InvalidBeat> {
        match self.weight {
            Some(Weight::Absolute(257..) | Weight::Percent(101..)) => return Err(InvalidBeat::Weight),
            Some(Weight::Absolute(_) | Weight::Percent(_)) | None => {}
        }
        if self.load.is_some_and(|load| !(0.0..=1.0).contains(&load)) {
            return Err(InvalidBeat::Load);
        }
        if self.ttl == Some(Duration::ZERO) {
            return Err(InvalidBeat::Ttl);
        }
        Ok(())
    }
}

impl ReportedState {
    /// Name in beats and headers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Drain => "drain",
            Self::Maint => "maint",
            Self::Down => "down",
        }
    }

    /// State of that name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Up, Self::Drain, Self::Maint, Self::Down]
            .into_iter()
            .find(|state| state.name() == name)
    }

    /// Opinion for the arbiter.
    #[must_use]
    pub(crate) const fn opinion(self) -> Opinion {
        match self {
            Self::Up => Opinion::Up,
            Self::Drain => Opinion::Draining,
            Self::Maint | Self::Down => Opinion::Down,
        }
    }
}

impl Received {
    /// Name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Stale => "stale",
            Self::Unknown => "unknown",
            Self::Forged | Self::Invalid(_) => "rejected",
        }
    }
}

/// Validity of a beat that does not state one.
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// Longest validity of a beat, whatever it states.
pub(crate) const LONGEST_TTL: Duration = Duration::from_secs(300);

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn beat(incarnation: u64, seq: u64) -> Beat {
        Beat {
            incarnation,
            seq,
            state: ReportedState::Up,
            weight: None,
            load: None,
            max_in_flight: None,
            ttl: Some(Duration::from_secs(3)),
        }
    }

    fn verified(beats: &mut Beats, beat: &Beat, now: Moment) -> Received {
        receive(Some(beats), Sender::Verified, beat, now)
    }

    #[test]
    fn scenario_23_an_old_seq_or_incarnation_is_ignored() {
        let mut beats = Beats::new();
        assert_eq!(verified(&mut beats, &beat(7, 5), at(1)), Received::Accepted);
        let down = |incarnation, seq| Beat {
            state: ReportedState::Down,
            ..beat(incarnation, seq)
        };
        for old in [down(7, 5), down(7, 4), down(6, 900)] {
            assert_eq!(verified(&mut beats, &old, at(2)), Received::Stale);
        }
        assert_eq!(beats.opinion(at(2)), Opinion::Up);
        assert_eq!(
            verified(&mut beats, &down(8, 0), at(3)),
            Received::Accepted,
            "it restarted"
        );
        assert_eq!(beats.opinion(at(3)), Opinion::Down);
    }

    #[test]
    fn scenario_23_what_it_said_expires_and_the_order_does_not() {
        let mut beats = Beats::new();
        let said = Beat {
            state: ReportedState::Down,
            weight: Some(Weight::Percent(25)),
            ..beat(1, 9)
        };
        verified(&mut beats, &said, at(10));
        assert_eq!(
            (beats.opinion(at(12)), beats.share(4, at(12))),
            (Opinion::Down, 0.25)
        );
        assert_eq!(
            (beats.opinion(at(13)), beats.share(4, at(13))),
            (Opinion::Unknown, 1.0)
        );
        assert_eq!(verified(&mut beats, &beat(1, 8), at(60)), Received::Stale);
    }

    #[test]
    fn scenario_23_a_forged_or_unknown_sender_changes_nothing() {
        let mut beats = Beats::new();
        verified(&mut beats, &beat(1, 1), at(1));
        let before = beats.clone();
        let evil = Beat {
            state: ReportedState::Down,
            ..beat(u64::MAX, u64::MAX)
        };
        assert_eq!(
            receive(Some(&mut beats), Sender::Forged, &evil, at(1)),
            Received::Forged
        );
        assert_eq!(beats, before);
        assert_eq!(receive(None, Sender::Verified, &evil, at(1)), Received::Unknown);
        assert_eq!(Received::Forged.name(), "rejected");
    }

    #[test]
    fn nonsense_changes_nothing() {
        let mut beats = Beats::new();
        let wrong = [
            (
                Beat {
                    weight: Some(Weight::Absolute(257)),
                    ..beat(1, 1)
                },
                InvalidBeat::Weight,
            ),
            (
                Beat {
                    weight: Some(Weight::Percent(101)),
                    ..beat(1, 1)
                },
                InvalidBeat::Weight,
            ),
            (
                Beat {
                    load: Some(1.5),
                    ..beat(1, 1)
                },
                InvalidBeat::Load,
            ),
            (
                Beat {
                    load: Some(f32::NAN),
                    ..beat(1, 1)
                },
                InvalidBeat::Load,
            ),
            (
                Beat {
                    ttl: Some(Duration::ZERO),
                    ..beat(1, 1)
                },
                InvalidBeat::Ttl,
            ),
        ];
        for (beat, nonsense) in wrong {
            assert_eq!(verified(&mut beats, &beat, at(1)), Received::Invalid(nonsense));
        }
        assert_eq!(beats, Beats::new());
    }

    #[test]
    fn a_weight_replaces_or_scales_the_configured_one() {
        let mut beats = Beats::new();
        assert_eq!(beats.share(50, at(0)), 1.0);
        let weighted = |seq, weight| Beat {
            weight: Some(weight),
            ..beat(1, seq)
        };
        verified(&mut beats, &weighted(1, Weight::Absolute(200)), at(0));
        assert_eq!(beats.share(50, at(0)), 4.0);
        verified(&mut beats, &weighted(2, Weight::Absolute(0)), at(0));
        assert_eq!(beats.share(50, at(0)), 0.0);
    }

    #[test]
    fn who_wants_no_share_drains() {
        let mut beats = Beats::new();
        let none = |seq, weight| Beat {
            weight: Some(weight),
            ..beat(1, seq)
        };
        verified(&mut beats, &none(1, Weight::Percent(0)), at(0));
        assert_eq!(beats.opinion(at(0)), Opinion::Draining);
        verified(&mut beats, &none(2, Weight::Absolute(1)), at(0));
        assert_eq!(beats.opinion(at(0)), Opinion::Up);
    }

    #[test]
    fn the_worse_of_beat_and_answer_counts_and_either_expires() {
        let mut beats = Beats::new();
        beats.hear(ReportedState::Drain, Duration::from_secs(5), at(0));
        assert_eq!(beats.opinion(at(4)), Opinion::Draining);
        assert_eq!(beats.opinion(at(5)), Opinion::Unknown);
        beats.hear(ReportedState::Drain, Duration::MAX, at(5));
        verified(&mut beats, &beat(1, 1), at(5));
        assert_eq!(beats.opinion(at(6)), Opinion::Draining, "a beat does not undo it");
        let down = Beat {
            state: ReportedState::Down,
            ..beat(1, 2)
        };
        verified(&mut beats, &down, at(6));
        assert_eq!(beats.opinion(at(7)), Opinion::Down);
        assert_eq!(beats.opinion(at(9)), Opinion::Draining, "the beat is over");
        assert_eq!(beats.opinion(at(305)), Opinion::Unknown, "and so is the answer");
        beats.hear(ReportedState::Down, Duration::from_secs(5), at(400));
        beats.hear(ReportedState::Up, Duration::from_secs(5), at(401));
        assert_eq!(beats.opinion(at(401)), Opinion::Unknown, "taken back");
    }

    #[test]
    fn nobody_speaks_for_longer_than_five_minutes() {
        let mut beats = Beats::new();
        let eternal = Beat {
            ttl: Some(Duration::MAX),
            ..beat(1, 1)
        };
        verified(&mut beats, &eternal, at(0));
        assert_eq!(beats.until(), at(300));
        let silent = Beat {
            ttl: None,
            ..beat(1, 2)
        };
        verified(&mut beats, &silent, at(0));
        assert_eq!(beats.until(), at(10));
    }

    #[test]
    fn the_words_are_those_on_the_wire() {
        for state in [
            ReportedState::Up,
            ReportedState::Drain,
            ReportedState::Maint,
            ReportedState::Down,
        ] {
            assert_eq!(ReportedState::from_name(state.name()), Some(state));
        }
        assert_eq!(ReportedState::from_name("UP"), None);
        assert_eq!(ReportedState::Maint.opinion(), Opinion::Down);
        assert_eq!(ReportedState::Drain.opinion(), Opinion::Draining);
    }

    proptest! {
        /// In whatever order beats arrive, the greatest so far decides.
        #[test]
        fn the_newest_decides(order in prop::collection::vec((0u64..4, 0u64..8), 1..60)) {
            let mut beats = Beats::new();
            let mut newest = None;
            for (incarnation, seq) in order {
                let received = verified(&mut beats, &beat(incarnation, seq), at(0));
                let is_newer = newest.is_none_or(|newest| (incarnation, seq) > newest);
                prop_assert_eq!(received == Received::Accepted, is_newer);
                newest = newest.max(Some((incarnation, seq)));
                let current = beats.current(at(0)).map(|beat| (beat.incarnation, beat.seq));
                prop_assert_eq!(current, newest);
            }
        }
    }
}
