//! Filter for the answers of unreliable sources: decides which members are used.
//!
//! Sources fail in three ways, and each has its own remedy. *No answer* (timeout, SERVFAIL): keep the last good set for as long
//! as the failure lasts, and ask again after 1 s, 2 s, ... 60 s. *No members* (NXDOMAIN, no records): keep the last good set for
//! `hold` and until three such answers in a row, then accept the answer. *Most members gone in one answer*: add the new members
//! at once, and remove the others only when a second answer, some seconds later, agrees.
//!
//! A fixed interval replaces all of these pauses. Only a source without any members is asked sooner.
//!
//! Pure: time and randomness are arguments.
//!
//! Invariant: a failure never changes the members; the set in use always comes from good answers.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::backoff::exponential;
use tokio::time::Instant;

use super::event::{DiscoveredEndpoint, QueryResult, normalize};

/// Interval between queries after good answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryInterval {
    /// The TTL of the answer, within [`TTL_BOUNDS`].
    Ttl,
    /// Always this time.
    Every(Duration),
}

impl QueryInterval {
    /// The TTL, and for a name also every few seconds before it ends. No fixed interval can be zero.
    pub const AUTO: Self = Self::Every(Duration::ZERO);

    pub(crate) const fn fixed(self) -> Option<Duration> {
        match self {
            Self::Every(interval) if !interval.is_zero() => Some(interval),
            Self::Every(_) | Self::Ttl => None,
        }
    }
}

/// Settings for the intervals, and for how long removed members are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepSettings {
    /// Interval between queries; a TTL is varied by 10 %.
    pub pace: QueryInterval,
    /// Least time for which members are kept while answers say that there are none.
    pub hold: Duration,
    /// Least number of such answers in a row before the members are removed.
    pub empty_answers: u32,
    /// Time after which a removal of more than [`MASS_PERCENT`] must be confirmed; zero accepts it at once.
    pub confirm: Duration,
}

impl KeepSettings {
    /// Defaults: 30 s and three answers without members, 10 s for a mass removal.
    pub(crate) const fn new(pace: QueryInterval) -> Self {
        Self {
            pace,
            hold: Duration::from_secs(30),
            empty_answers: 3,
            confirm: Duration::from_secs(10),
        }
    }
}

/// Answer of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceAnswer {
    /// Members, with the TTL of the answer. A list without members is [`SourceAnswer::Empty`].
    Members(Vec<DiscoveredEndpoint>, Option<Duration>),
    /// The source reports that there are no members; with a description.
    Empty(Arc<str>),
    /// No usable answer; with the reason.
    Failed(Arc<str>),
}

/// Consequences of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AnswerEffect {
    /// Result of the query.
    pub(crate) asked: QueryResult,
    /// Description of an error, if there was one.
    pub(crate) detail: Option<Arc<str>>,
    /// The new set of members, when it changed.
    pub(crate) members: Option<Vec<DiscoveredEndpoint>>,
    /// True if the members in use are older than the source's last answer.
    pub(crate) stale: bool,
    /// Time until the next query.
    pub(crate) next: Duration,
}

/// State of one source.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberKeeper {
    members: Vec<DiscoveredEndpoint>,
    failures: u32,
    /// Number of answers in a row without members, and the time of the first.
    empty: Option<(u32, Instant)>,
    /// Time since when most members have been missing from the answers.
    shrinking: Option<Instant>,
}

impl MemberKeeper {
    /// Members in use.
    #[cfg(test)]
    pub(crate) fn members(&self) -> &[DiscoveredEndpoint] {
        &self.members
    }

    /// Processes an answer received at `now`; `draw` is any evenly distributed number.
    pub(crate) fn take(
        &mut self,
        settings: &KeepSettings,
        answer: SourceAnswer,
        now: Instant,
        draw: u64,
    ) -> AnswerEffect {
        let mut effect = match answer {
            SourceAnswer::Members(members, _) if members.is_empty() => {
                self.take_empty(settings, Arc::from("an empty list"), now, draw)
            }
            SourceAnswer::Members(members, ttl) => self.take_members(settings, members, ttl, now, draw),
            SourceAnswer::Empty(why) => self.take_empty(settings, why, now, draw),
            SourceAnswer::Failed(why) => {
                // A failure is no answer: empty answers before and after it still count as in a row.
                let next = self.back_off(draw);
                AnswerEffect {
                    asked: QueryResult::Failed,
                    detail: Some(why),
                    members: None,
                    stale: !self.members.is_empty(),
                    next,
                }
            }
        };
        if let Some(interval) = settings.pace.fixed() {
            effect.next = if self.members.is_empty() {
                effect.next.min(interval)
            } else {
                interval
            };
        }
        effect
    }

    fn take_members(
        &mut self,
        settings: &KeepSettings,
        mut members: Vec<DiscoveredEndpoint>,
        ttl: Option<Duration>,
        now: Instant,
        draw: u64,
    ) -> AnswerEffect {
        normalize(&mut members);
        self.failures = 0;
        self.empty = None;
        let pace = ttl.unwrap_or(WITHOUT_TTL).clamp(TTL_BOUNDS.0, TTL_BOUNDS.1);
        let pace = jittered(pace, 10, draw);
        if self.is_mass_removal(&members) && !settings.confirm.is_zero() {
            let since = *self.shrinking.get_or_insert(now);
            let left = settings
                .confirm
                .saturating_sub(now.saturating_duration_since(since));
            if !left.is_zero() {
                // Only the removal waits: the new members may be the only ones that still work.
                members.extend(self.members.iter().cloned());
                let (named, in_force) = (members.len() - self.members.len(), self.members.len());
                normalize(&mut members);
                let detail =
                    format!("only {named} of {in_force} endpoints named; asking again before removing");
                return AnswerEffect {
                    asked: QueryResult::Held,
                    detail: Some(Arc::from(detail)),
                    members: self.replace(members),
                    stale: true,
                    // Jitter only upwards, because a query before the time is over would not count.
                    next: left + jittered(left, 100, draw) / 20,
                };
            }
        }
        self.shrinking = None;
        let members = self.replace(members);
        let asked = if members.is_some() {
            QueryResult::Changed
        } else {
            QueryResult::Unchanged
        };
        AnswerEffect {
            asked,
            detail: None,
            members,
            stale: false,
            next: pace,
        }
    }

    fn take_empty(
        &mut self,
        settings: &KeepSettings,
        why: Arc<str>,
        now: Instant,
        draw: u64,
    ) -> AnswerEffect {
        let mut step = AnswerEffect {
            asked: QueryResult::Empty,
            detail: Some(why),
            members: None,
            stale: false,
            next: Duration::ZERO,
        };
        if self.members.is_empty() {
            step.next = self.back_off(draw);
            return step;
        }
        self.failures = 0;
        let (count, since) = self
            .empty
            .map_or((1, now), |(count, since)| (count.saturating_add(1), since));
        let held = now.saturating_duration_since(since);
        if count >= settings.empty_answers && held >= settings.hold {
            self.empty = None;
            self.shrinking = None;
            step.members = self.replace(Vec::new());
            step.next = jittered(RETRY_BOUNDS.0, 10, draw);
            return step;
        }
        self.empty = Some((count, since));
        step.stale = true;
        let third = settings.hold / settings.empty_answers.max(1);
        step.next = jittered(third.clamp(TTL_BOUNDS.0, Duration::from_secs(10)), 10, draw);
        step
    }

    /// True if suspiciously many members are missing. A set of one or two normally changes by being replaced, so only larger sets
    /// count.
    fn is_mass_removal(&self, members: &[DiscoveredEndpoint]) -> bool {
        self.members.len() >= 3 && members.len() * 100 < self.members.len() * (100 - MASS_PERCENT)
    }

    /// Sets the members in use; returns them if they changed.
    fn replace(&mut self, members: Vec<DiscoveredEndpoint>) -> Option<Vec<DiscoveredEndpoint>> {
        if members == self.members {
            return None;
        }
        self.members.clone_from(&members);
        Some(members)
    }

    fn back_off(&mut self, draw: u64) -> Duration {
        let pause = exponential(RETRY_BOUNDS.0, self.failures, RETRY_BOUNDS.1);
        self.failures = self.failures.saturating_add(1);
        jittered(pause, 10, draw)
    }
}

/// Bounds of TTLs.
pub const TTL_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// First and longest wait after failures; it doubles in between.
pub(crate) const RETRY_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Greatest share of the members, in percent, whose removal is accepted at once.
pub(crate) const MASS_PERCENT: usize = 70;
/// TTL of answers without one.
const WITHOUT_TTL: Duration = Duration::from_secs(30);

/// `base` times a factor drawn evenly from `1 - share ..= 1 + share`, where `share` is in percent (at most 100).
pub(crate) fn jittered(base: Duration, share: u32, draw: u64) -> Duration {
    let share = u64::from(share.min(100));
    // In millionths, so that the arithmetic stays exact and within u128.
    let low = 1_000_000 - share * 10_000;
    let factor = low + draw % (share * 20_000 + 1);
    let nanos = base.as_nanos().saturating_mul(u128::from(factor)) / 1_000_000;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use bellwether_core::Prng;
    use proptest::prelude::*;

    use super::*;
    use bellwether_net::SocketAddress;

    const SETTINGS: KeepSettings = KeepSettings::new(QueryInterval::Ttl);

    fn members(last: std::ops::Range<u8>) -> Vec<DiscoveredEndpoint> {
        last.map(|n| DiscoveredEndpoint::new(SocketAddress::Ip(([10, 0, 0, n], 80).into())))
            .collect()
    }

    /// A keeper, the time, and the next draw; `hear` moves time on by what the keeper asked for.
    struct Story {
        keeper: MemberKeeper,
        now: Instant,
        rng: Prng,
        settings: KeepSettings,
    }

    impl Story {
        fn new() -> Self {
            Self {
                keeper: MemberKeeper::default(),
                now: Instant::now(),
                rng: Prng::new(7),
                settings: SETTINGS,
            }
        }

        fn hear(&mut self, answer: SourceAnswer) -> AnswerEffect {
            let step = self
                .keeper
                .take(&self.settings, answer, self.now, self.rng.next_u64());
            self.now += step.next;
            step
        }

        fn hear_members(&mut self, last: std::ops::Range<u8>) -> AnswerEffect {
            self.hear(SourceAnswer::Members(
                members(last),
                Some(Duration::from_secs(20)),
            ))
        }

        fn fail(&mut self) -> AnswerEffect {
            self.hear(SourceAnswer::Failed("SERVFAIL".into()))
        }

        fn hear_nothing(&mut self) -> AnswerEffect {
            self.hear(SourceAnswer::Empty("NXDOMAIN".into()))
        }
    }

    #[test]
    fn a_new_set_is_taken_and_the_same_set_is_not_sent_again() {
        let mut story = Story::new();
        assert_eq!(story.hear_members(1..3).members, Some(members(1..3)));
        let again = story.hear_members(1..3);
        assert_eq!((again.asked, again.members), (QueryResult::Unchanged, None));
        assert_eq!(story.hear_members(2..4).members, Some(members(2..4)));
    }

    #[test]
    fn a_fixed_interval_holds_after_every_kind_of_answer() {
        for interval in [Duration::from_millis(200), Duration::from_secs(900)] {
            let mut story = Story::new();
            story.settings.pace = QueryInterval::Every(interval);
            assert!(
                story.fail().next <= Duration::from_millis(1_100),
                "no members yet"
            );
            assert_eq!(story.hear_members(1..11).next, interval);
            for _ in 0..10 {
                assert_eq!(story.fail().next, interval);
            }
            assert_eq!(story.hear_nothing().next, interval);
            assert_eq!(story.hear_members(1..2).next, interval);
        }
    }

    #[test]
    fn the_ttl_is_clamped_and_jittered() {
        for (ttl, low, high) in [(0, 900, 1_100), (20, 18_000, 22_000), (9_999, 270_000, 330_000)] {
            let mut story = Story::new();
            for _ in 0..200 {
                let step = story.hear(SourceAnswer::Members(
                    members(1..2),
                    Some(Duration::from_secs(ttl)),
                ));
                assert!(
                    (low..=high).contains(&step.next.as_millis()),
                    "{ttl}: {:?}",
                    step.next
                );
            }
        }
    }

    #[test]
    fn failures_keep_the_last_good_set_for_ever_and_back_off_to_a_minute() {
        let mut story = Story::new();
        story.hear_members(1..5);
        let mut waits = Vec::new();
        for _ in 0..100 {
            let step = story.fail();
            assert_eq!(
                (step.asked, step.members, step.stale),
                (QueryResult::Failed, None, true)
            );
            waits.push(step.next.as_secs_f64());
        }
        for (wait, about) in waits.iter().zip([1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0]) {
            assert!(
                (about * 0.9..=about * 1.1).contains(wait),
                "{wait} is not about {about}"
            );
        }
        assert_eq!(story.keeper.members(), members(1..5));
        assert!(!story.hear_members(1..5).stale);
        assert!(
            story.fail().next <= Duration::from_millis(1_100),
            "the back-off starts over"
        );
    }

    #[test]
    fn scenario_41_ten_minutes_of_failures_remove_nobody() {
        let mut story = Story::new();
        story.hear_members(1..5);
        let start = story.now;
        let mut asked = 0;
        while story.now - start < Duration::from_secs(600) {
            let step = story.fail();
            assert!(step.stale && step.members.is_none() && step.next <= Duration::from_secs(66));
            asked += 1;
        }
        assert!((10..=30).contains(&asked), "asked {asked} times");
        assert_eq!(story.keeper.members(), members(1..5));
    }

    #[test]
    fn nothing_is_believed_after_the_hold_and_three_answers() {
        let mut story = Story::new();
        story.hear_members(1..5);
        let start = story.now;
        let mut answers = 0;
        let step = loop {
            answers += 1;
            let heard_at = story.now;
            let step = story.hear_nothing();
            if step.members.is_some() {
                assert!(heard_at - start >= SETTINGS.hold);
                break step;
            }
            assert!(step.stale && answers < 10);
        };
        assert!(answers >= 3);
        assert_eq!(step.members, Some(Vec::new()));
        assert!(!step.stale);
    }

    #[test]
    fn three_answers_without_the_time_or_the_time_without_three_answers_remove_nothing() {
        let mut story = Story::new();
        story.hear_members(1..5);
        for _ in 0..5 {
            assert_eq!(story.hear_nothing().members, None);
            story.now -= Duration::from_secs(10);
        }
        let mut story = Story::new();
        story.hear_members(1..5);
        story.hear_nothing();
        story.now += Duration::from_secs(3600);
        assert_eq!(story.hear_nothing().members, None, "the second answer only");
    }

    #[test]
    fn a_good_answer_in_between_starts_the_hold_over() {
        let mut story = Story::new();
        story.hear_members(1..5);
        story.hear_nothing();
        story.hear_nothing();
        story.hear_members(1..5);
        story.now += SETTINGS.hold;
        assert_eq!(story.hear_nothing().members, None);
        assert_eq!(story.hear_nothing().members, None);
    }

    #[test]
    fn a_mass_removal_waits_for_a_second_answer_but_new_members_do_not() {
        let mut story = Story::new();
        story.hear_members(1..11);
        let held = story.hear_members(10..12);
        assert_eq!((held.asked, held.stale), (QueryResult::Held, true));
        assert_eq!(held.members, Some(members(1..12)), "11 is new and comes at once");
        assert!(held.next >= SETTINGS.confirm);
        let confirmed = story.hear_members(10..12);
        assert_eq!(
            (confirmed.asked, confirmed.members),
            (QueryResult::Changed, Some(members(10..12)))
        );
    }

    #[test]
    fn a_mass_removal_taken_back_removes_nobody() {
        let mut story = Story::new();
        story.hear_members(1..11);
        story.hear_members(1..2);
        let back = story.hear_members(1..11);
        assert_eq!(
            (back.asked, back.members, back.stale),
            (QueryResult::Unchanged, None, false)
        );
        assert_eq!(
            story.hear_members(1..2).asked,
            QueryResult::Held,
            "the next one starts its own wait"
        );
    }

    #[test]
    fn small_sets_and_smaller_changes_are_believed_at_once() {
        let mut story = Story::new();
        story.hear_members(1..2);
        assert_eq!(
            story.hear_members(2..3).members,
            Some(members(2..3)),
            "one address replaced"
        );
        story.hear_members(1..11);
        assert_eq!(
            story.hear_members(1..4).members,
            Some(members(1..4)),
            "70 % is not more than 70 %"
        );
    }

    #[test]
    fn a_name_that_never_resolved_is_asked_about_ever_more_slowly() {
        let mut story = Story::new();
        let waits: Vec<_> = (0..8).map(|_| story.hear_nothing().next.as_secs()).collect();
        assert!(waits[0] <= 1 && waits[6] >= 54 && waits[7] >= 54, "{waits:?}");
    }

    proptest! {
        #[test]
        fn only_good_answers_bring_members_and_time_always_moves(
            answers in prop::collection::vec((0u8..4, 1u8..20, 0u64..400, any::<u64>()), 1..60)
        ) {
            let mut keeper = MemberKeeper::default();
            let mut now = Instant::now();
            let mut named = Vec::new();
            for (kind, n, ttl, draw) in answers {
                let answer = match kind {
                    0 => SourceAnswer::Failed("x".into()),
                    1 => SourceAnswer::Empty("x".into()),
                    _ => {
                        let list = members(n..n + 5);
                        named.extend(list.iter().map(|m| m.address.clone()));
                        SourceAnswer::Members(list, Some(Duration::from_secs(ttl)))
                    }
                };
                let (failed, before) = (kind == 0, keeper.members().to_vec());
                let step = keeper.take(&SETTINGS, answer, now, draw);
                prop_assert!(step.next >= Duration::from_millis(900) && step.next <= Duration::from_secs(330));
                if let Some(members) = &step.members {
                    prop_assert!(!failed && *members != before);
                    prop_assert!(members.iter().all(|m| named.contains(&m.address)));
                    let mut normal = members.clone();
                    normalize(&mut normal);
                    prop_assert_eq!(&normal, members);
                }
                prop_assert_eq!(step.members.unwrap_or(before), keeper.members());
                now += step.next;
            }
        }
    }

    #[test]
    fn jitter_stays_within_its_share() {
        let mut rng = bellwether_core::Prng::new(1);
        let (mut least, mut most) = (Duration::MAX, Duration::ZERO);
        for _ in 0..10_000 {
            let wait = jittered(Duration::from_secs(10), 10, rng.next_u64());
            least = least.min(wait);
            most = most.max(wait);
        }
        assert!(
            least >= Duration::from_secs(9) && least < Duration::from_millis(9_100),
            "{least:?}"
        );
        assert!(
            most <= Duration::from_secs(11) && most > Duration::from_millis(10_900),
            "{most:?}"
        );
        assert_eq!(jittered(Duration::from_secs(10), 0, 77), Duration::from_secs(10));
    }
}
