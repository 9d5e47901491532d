//! Turn: the side of an exchange that is being waited for, its time limit, and the consequence of reaching it.
//!
//! Before the response it is the service's turn while there is something for it to take or to answer, and the client's
//! while content of the request is missing. Each side has a limit of its own, and no time of one is counted against the
//! other, so an upload may take as long as it takes. After the head of the response neither side has to send anything:
//! there an exchange ends only when nothing moves in either direction.
//!
//! A client that sends slowly does no harm while there is room, so a least rate applies only while places are short
//! ([`PlacesInUse`]), and the slower a client is, the sooner it loses its place.
//!
//! Invariant: a service is blamed only for time in which it had everything that had arrived for it.

use std::{fmt, time::Duration};

use crate::{blame::Ending, moment::Moment, reason::Reason, shed::OverloadLevel};

/// Default of `timeout`. Not used for gRPC, whose clients send their own time limit.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Default of `idle_timeout` for a response of known length.
pub const IDLE: Duration = Duration::from_secs(5 * 60);
/// Default of `idle_timeout` for exchanges without a foreseeable end: streams, gRPC, upgrades.
pub const IDLE_STREAM: Duration = Duration::from_secs(60 * 60);

/// Least rate of a slow upload when no place is left, in bytes per second.
const LEAST_RATE: u64 = 240;
/// Least total time of waiting for a client before the rate applies to it.
const RATE_AFTER: Duration = Duration::from_secs(5);
/// Time between two checks whether places are short.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Side that an exchange waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// The client, because content of its request is missing.
    Client,
    /// The service, because there is something for it to take or to answer.
    Service,
}

/// Progress of a request on its way to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upload {
    /// The endpoint has the whole request.
    Done,
    /// Content has arrived, and the endpoint does not take it.
    HeldUp,
    /// The endpoint has taken all that has arrived, and more is to come.
    Awaited,
}

/// Progress of a request that waits, as its connection shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// State of the upload.
    pub upload: Upload,
    /// Bytes that the endpoint has taken in this attempt; only changes matter, so the way of counting is free.
    pub taken: u64,
    /// Bytes of content that the client has sent.
    pub received: u64,
}

/// Least rate at which the content of a request has to arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyRate {
    /// No least rate.
    Off,
    /// A least rate while places are short, so that a slow client does not take one from others.
    Auto,
    /// A least rate at all times, in bytes per second.
    Least(u64),
}

/// Time limits until the head of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TurnLimits {
    /// Limit for the service.
    pub timeout: Option<Duration>,
    /// Deadline of the client, counted from the head of the request.
    pub deadline: Option<Duration>,
    /// Limit of the route for the whole exchange, counted from the head of the request.
    pub max_duration: Option<Duration>,
    /// Limit for the next byte of content from the client.
    pub body_idle: Option<Duration>,
    /// Least rate at which the client has to send content.
    pub body_rate: BodyRate,
}

impl TurnLimits {
    /// No limits.
    pub const NONE: Self = Self {
        timeout: None,
        deadline: None,
        max_duration: None,
        body_idle: None,
        body_rate: BodyRate::Off,
    };
}

/// A limit that has been reached, with its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeLimit {
    /// `timeout` of a route, for the service.
    Timeout(Duration),
    /// `per_try_timeout` of a route, for one attempt.
    PerTryTimeout(Duration),
    /// Deadline of the client.
    Deadline(Duration),
    /// `max_duration` of a route, for the whole exchange.
    MaxDuration(Duration),
    /// `idle_timeout` of a route, for an exchange in which nothing moves.
    Idle(Duration),
    /// `idle_timeout` of a route, where data is waiting that the client does not read.
    Unread(Duration),
    /// `timeouts.body_idle` of a listener, for the next byte of content.
    BodyIdle(Duration),
    /// `timeouts.body_rate` of a listener, in bytes per second.
    BodyRate(u64),
}

impl TimeLimit {
    /// Ending of an exchange that reached the limit.
    #[must_use]
    pub const fn ending(self) -> Ending {
        match self {
            // The caller finds out whether the client's deadline was fair, because it knows how long the endpoint usually
            // takes.
            Self::Timeout(_) | Self::Deadline(_) => Ending::TimedOut,
            Self::PerTryTimeout(_) => Ending::AttemptTimedOut,
            Self::MaxDuration(_) | Self::Idle(_) => Ending::EndedByProxy,
            Self::Unread(_) => Ending::ClientStoppedReading,
            Self::BodyIdle(_) | Self::BodyRate(_) => Ending::ClientFailed,
        }
    }

    /// Reason with which the request ends.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::Timeout(_) | Self::Deadline(_) => Reason::UpstreamTimeout,
            Self::PerTryTimeout(_) => Reason::PerTryTimeout,
            Self::MaxDuration(_) => Reason::MaxDuration,
            Self::Idle(_) => Reason::StreamIdle,
            Self::Unread(_) | Self::BodyIdle(_) | Self::BodyRate(_) => Reason::ClientTimeout,
        }
    }
}

/// Written like the key and value in the configuration.
impl fmt::Display for TimeLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = match self {
            Self::Timeout(value) => ("timeout", value),
            Self::PerTryTimeout(value) => ("retry.per_try_timeout", value),
            Self::Deadline(value) => ("the client's deadline", value),
            Self::MaxDuration(value) => ("max_duration", value),
            Self::Idle(value) | Self::Unread(value) => ("idle_timeout", value),
            Self::BodyIdle(value) => ("timeouts.body_idle", value),
            Self::BodyRate(rate) => return write!(f, "timeouts.body_rate: {rate}B/s"),
        };
        write!(f, "{key}: {value:?}")
    }
}

/// Time at which a limit will be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// Time of the limit, unless something moves before.
    pub at: Moment,
    /// Limit that will be reached.
    pub limit: TimeLimit,
}

/// Measures the time of a request until the head of its response, over all attempts.
#[derive(Debug, Clone, Copy)]
pub struct RequestClock {
    limits: TurnLimits,
    /// Arrival of the head of the request.
    arrived: Moment,
    /// Start of the wait for the service, during its turn.
    service: Moment,
    /// Start of the wait for the service in the present attempt, and the time limit of that attempt.
    try_: Option<(Moment, Duration)>,
    /// Start of the wait for the client, during its turn.
    client: Moment,
    /// Total of all earlier waits for the client.
    waited: Duration,
    /// Last progress in the present attempt.
    seen: Option<Progress>,
    /// True once an endpoint has had the whole request: from then on the service is waited for without interruption.
    is_whole: bool,
    /// Time until which the shortage of places is not checked again.
    spared: Moment,
}

impl RequestClock {
    /// The clock of a request that arrived at `arrived`, with the service's turn beginning at `began`.
    #[must_use]
    pub const fn new(limits: TurnLimits, arrived: Moment, began: Moment) -> Self {
        Self {
            limits,
            arrived,
            service: began,
            try_: None,
            client: began,
            waited: Duration::ZERO,
            seen: None,
            is_whole: false,
            spared: Moment::ZERO,
        }
    }

    /// Side that is being waited for.
    #[must_use]
    pub const fn turn(&self) -> Turn {
        match self.seen {
            Some(Progress {
                upload: Upload::Awaited,
                ..
            }) if !self.is_whole => Turn::Client,
            _ => Turn::Service,
        }
    }

    /// Time since which the service could have responded; `None` during the client's turn.
    #[must_use]
    pub fn service_since(&self) -> Option<Moment> {
        (self.turn() == Turn::Service).then_some(self.service)
    }

    /// Time left for the service, over all attempts.
    #[must_use]
    pub fn left(&self, now: Moment) -> Option<Duration> {
        let timeout = self.limits.timeout.map(|timeout| self.service.plus(timeout));
        sooner(timeout, self.deadline()).map(|due| due.since(now))
    }

    fn deadline(&self) -> Option<Moment> {
        self.limits.deadline.map(|deadline| self.arrived.plus(deadline))
    }

    /// Time by which the response to the present attempt must have begun. While content is still to come, only the
    /// client's own deadline is certain.
    #[must_use]
    pub fn answer_due(&self, has_content: bool) -> Option<Moment> {
        if has_content && !self.is_whole {
            return self.deadline();
        }
        let timeout = self.limits.timeout.map(|timeout| self.service.plus(timeout));
        let attempt = self.try_.map(|(since, share)| since.plus(share));
        sooner(sooner(timeout, attempt), self.deadline())
    }

    /// Begins an attempt with the time limit `share`, or ends one if that is `None`. Either way it is the service's turn
    /// until the progress of an attempt shows otherwise. True if [`RequestClock::due`] has changed.
    pub fn turn_to_service(&mut self, share: Option<Duration>, now: Moment) -> bool {
        let was_clients = self.turn() == Turn::Client;
        if was_clients {
            self.waited += now.since(self.client);
            self.service = now;
        }
        self.seen = None;
        let before = std::mem::replace(&mut self.try_, share.map(|share| (now, share)));
        was_clients || before.is_some() || share.is_some()
    }

    /// Updates the clock with the progress of an attempt that waits. True if [`RequestClock::due`] has changed. `now` is
    /// called only if it matters: most content arrives with its head, and such a request is timed like one without
    /// content.
    pub fn observe(&mut self, mut progress: Progress, now: impl FnOnce() -> Moment) -> bool {
        // Of several copies that are sent at once, the one that has progressed furthest counts.
        progress.taken = progress.taken.max(self.seen.map_or(0, |seen| seen.taken));
        let last = self.seen.replace(progress);
        let has_moved = match last {
            None => progress.upload == Upload::Awaited,
            Some(last) => last.upload != progress.upload || last.taken != progress.taken,
        };
        if self.is_whole {
            return false;
        }
        self.is_whole = progress.upload == Upload::Done;
        if !has_moved {
            return false;
        }
        let now = now();
        if last.is_some_and(|last| last.upload == Upload::Awaited) {
            self.waited += now.since(self.client);
        }
        if progress.upload == Upload::Awaited {
            self.client = now;
        } else {
            self.service = now;
            self.try_ = self.try_.map(|(_, share)| (now, share));
        }
        true
    }

    /// Limit that is reached first if nothing moves.
    #[must_use]
    pub fn due(&self) -> Option<Due> {
        let limits = &self.limits;
        let of_turn = match self.turn() {
            Turn::Service => earlier(
                due_after(self.service, limits.timeout, TimeLimit::Timeout),
                self.try_
                    .and_then(|(since, share)| due_after(since, Some(share), TimeLimit::PerTryTimeout)),
            ),
            Turn::Client => self.upload_due(),
        };
        let deadline = due_after(self.arrived, limits.deadline, TimeLimit::Deadline);
        let longest = due_after(self.arrived, limits.max_duration, TimeLimit::MaxDuration);
        earlier(earlier(of_turn, deadline), longest)
    }

    /// First limit for a client that still has content to send.
    fn upload_due(&self) -> Option<Due> {
        let slow = match self.limits.body_rate {
            BodyRate::Off => None,
            BodyRate::Auto => Some(self.slow_at(LEAST_RATE)),
            BodyRate::Least(rate) => Some(self.slow_at(rate)),
        };
        earlier(
            due_after(self.client, self.limits.body_idle, TimeLimit::BodyIdle),
            slow,
        )
    }

    /// The limit that has been reached at `now`. `None` if it does not apply after all, because there are enough places:
    /// then [`RequestClock::due`] has changed.
    pub fn reached(&mut self, now: Moment, places: impl FnOnce() -> PlacesInUse) -> Option<TimeLimit> {
        let due = self.due().filter(|due| due.at <= now)?;
        if let (TimeLimit::BodyRate(_), BodyRate::Auto) = (due.limit, self.limits.body_rate) {
            let least = places().least_rate().filter(|rate| self.slow_at(*rate).at <= now);
            self.spared = now.plus(LOOK_AGAIN);
            return least.map(TimeLimit::BodyRate);
        }
        Some(due.limit)
    }

    /// Starts `body_idle` again without any progress. The time so far still counts for the rate.
    pub fn renew_wait(&mut self, now: Moment) {
        self.waited += now.since(self.client);
        self.client = now;
    }

    /// Time at which a client that sends nothing more falls below `rate`, averaged over all waits for it.
    fn slow_at(&self, rate: u64) -> Due {
        let received = self.seen.map_or(0, |seen| seen.received);
        let paid = Duration::from_millis(received.saturating_mul(1000) / rate.max(1)).max(RATE_AFTER);
        Due {
            at: self
                .client
                .plus(paid.saturating_sub(self.waited))
                .max(self.spared),
            limit: TimeLimit::BodyRate(rate),
        }
    }
}

/// Occupancy of the places that an upload uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlacesInUse {
    /// Overload level of the process.
    pub level: OverloadLevel,
    /// Connections of the listener, and their limit.
    pub of_listener: (u32, Option<u32>),
    /// Connections of the client's address, and their limit.
    pub of_client: (u32, Option<u32>),
    /// True if the route or the cluster has reached its limit of concurrent requests.
    pub is_full: bool,
}

impl PlacesInUse {
    /// Least rate in bytes per second with which an upload keeps its place; `None` while there is room. Grows with the
    /// shortage, so that the slowest uploads end first, and the others continue if that is enough.
    #[must_use]
    pub(crate) fn least_rate(&self) -> Option<u64> {
        let crowd = |(taken, limit): (u32, Option<u32>)| {
            let (taken, limit) = (u64::from(taken), u64::from(limit?.max(1)));
            let above_half = (2 * taken).checked_sub(limit).filter(|above| *above > 0)?;
            Some((LEAST_RATE * above_half).div_ceil(limit).min(LEAST_RATE))
        };
        let level = match self.level {
            OverloadLevel::Normal => None,
            OverloadLevel::Elevated => Some(LEAST_RATE / 3),
            OverloadLevel::High => Some(LEAST_RATE * 2 / 3),
            OverloadLevel::Critical => Some(LEAST_RATE),
        };
        let full = self.is_full.then_some(LEAST_RATE);
        level
            .max(full)
            .max(crowd(self.of_listener))
            .max(crowd(self.of_client))
    }
}

/// End of a limit that counts from `since`, if it has a value.
fn due_after(since: Moment, value: Option<Duration>, limit: fn(Duration) -> TimeLimit) -> Option<Due> {
    value.map(|value| Due {
        at: since.plus(value),
        limit: limit(value),
    })
}

/// The earlier of two times, as far as there are any. Cheaper than an iterator, on the way of every request.
fn sooner(one: Option<Moment>, other: Option<Moment>) -> Option<Moment> {
    one.map_or(other, |one| Some(other.map_or(one, |other| one.min(other))))
}

/// The earlier of two limits; the first if they end together.
fn earlier(first: Option<Due>, second: Option<Due>) -> Option<Due> {
    second
        .filter(|second| first.is_none_or(|first| second.at < first.at))
        .or(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blame::{FaultySide, blame};

    const fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    const fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(secs(seconds))
    }

    const USUAL: TurnLimits = TurnLimits {
        timeout: Some(TIMEOUT),
        deadline: None,
        max_duration: None,
        body_idle: Some(secs(60)),
        body_rate: BodyRate::Auto,
    };

    const ROOM: PlacesInUse = PlacesInUse {
        level: OverloadLevel::Normal,
        of_listener: (1, Some(300)),
        of_client: (1, Some(256)),
        is_full: false,
    };

    /// A request in a world where time jumps from one thing to the next.
    struct World {
        clock: RequestClock,
        now: Moment,
        places: PlacesInUse,
        sent: u64,
    }

    impl World {
        fn new(limits: TurnLimits) -> Self {
            Self {
                clock: RequestClock::new(limits, at(0), at(0)),
                now: at(0),
                places: ROOM,
                sent: 0,
            }
        }

        /// Lets time pass. Returns the first limit that is reached meanwhile, and its time.
        fn wait(&mut self, length: Duration) -> Option<(Moment, TimeLimit)> {
            let until = self.now.plus(length);
            while let Some(due) = self.clock.due().filter(|due| due.at <= until) {
                self.now = self.now.max(due.at);
                if let Some(limit) = self.clock.reached(self.now, || self.places) {
                    return Some((self.now, limit));
                }
            }
            self.now = until;
            None
        }

        /// Sends content from the client, all of which the endpoint takes.
        fn send(&mut self, bytes: u64, upload: Upload) {
            self.sent += bytes;
            self.show(upload, self.sent);
        }

        fn show(&mut self, upload: Upload, taken: u64) {
            let progress = Progress {
                upload,
                taken,
                received: self.sent,
            };
            self.clock.observe(progress, || self.now);
        }
    }

    #[test]
    fn an_upload_takes_as_long_as_it_takes_and_then_the_service_has_its_time() {
        let mut world = World::new(USUAL);
        for _ in 0..60 {
            world.send(100_000, Upload::Awaited);
            assert_eq!(world.wait(secs(5)), None);
        }
        world.send(100_000, Upload::Done);
        // Nothing that happens from here on gives it more time, another try included.
        world.wait(secs(20));
        world.clock.turn_to_service(None, world.now);
        world.clock.turn_to_service(None, world.now);
        world.show(Upload::HeldUp, 1_000);
        world.wait(secs(20));
        world.show(Upload::Done, 2_000);
        assert_eq!(
            world.wait(secs(100)),
            Some((at(360), TimeLimit::Timeout(TIMEOUT)))
        );
    }

    #[test]
    fn content_that_comes_with_its_head_changes_nothing() {
        let mut world = World::new(USUAL);
        world.now = at(3);
        world.sent = 500;
        let progress = Progress {
            upload: Upload::Done,
            taken: 700,
            received: 500,
        };
        let asked = || -> Moment { panic!("the time is not needed") };
        assert!(!world.clock.observe(progress, asked));
        assert!(!world.clock.observe(progress, asked));
        assert_eq!(world.wait(secs(100)), Some((at(60), TimeLimit::Timeout(TIMEOUT))));
    }

    #[test]
    fn a_service_that_takes_nothing_is_late_and_one_that_takes_a_little_is_not() {
        let mut world = World::new(USUAL);
        world.sent = 1_000_000;
        for taken in 0..10 {
            world.show(Upload::HeldUp, taken);
            assert_eq!(world.wait(secs(50)), None);
        }
        // More of the client's content is here, which is no merit of the service.
        world.sent = 1_100_000;
        for taken in [9, 3, 9] {
            // The lower number is a copy, sent beside the other.
            world.show(Upload::HeldUp, taken);
        }
        assert_eq!(world.wait(secs(50)), Some((at(510), TimeLimit::Timeout(TIMEOUT))));
    }

    #[test]
    fn a_client_that_owes_content_is_waited_for_anew_with_each_byte() {
        let mut world = World::new(USUAL);
        for _ in 0..5 {
            world.send(20_000, Upload::Awaited);
            assert_eq!(world.wait(secs(59)), None);
        }
        let reached = world.wait(secs(2));
        assert_eq!(reached, Some((at(296), TimeLimit::BodyIdle(secs(60)))));
        assert_eq!(blame(reached.unwrap().1.ending()).cause, FaultySide::Client);
    }

    #[test]
    fn an_endpoint_that_fails_inside_an_upload_leaves_all_its_time_to_the_next() {
        let mut world = World::new(USUAL);
        world.send(10, Upload::Awaited);
        world.wait(secs(50));
        assert!(world.clock.turn_to_service(None, world.now));
        assert!(world.clock.turn_to_service(Some(secs(7)), world.now));
        assert_eq!(
            world.wait(secs(9)),
            Some((at(57), TimeLimit::PerTryTimeout(secs(7))))
        );
        assert!(world.clock.turn_to_service(None, world.now));
        assert_eq!(world.wait(secs(99)), Some((at(110), TimeLimit::Timeout(TIMEOUT))));
    }

    #[test]
    fn a_share_of_a_try_waits_for_the_client_too() {
        let mut world = World::new(USUAL);
        world.clock.turn_to_service(Some(secs(5)), world.now);
        for _ in 0..5 {
            world.send(10_000, Upload::Awaited);
            assert_eq!(world.wait(secs(20)), None);
        }
        assert_eq!(world.clock.answer_due(true), None);
        world.send(10_000, Upload::Done);
        assert_eq!(world.clock.answer_due(true), Some(at(105)));
        assert_eq!(
            world.wait(secs(9)),
            Some((at(105), TimeLimit::PerTryTimeout(secs(5))))
        );
    }

    #[test]
    fn what_counts_from_the_head_on_is_stopped_by_nobody() {
        for (limits, limit) in [
            (
                TurnLimits {
                    deadline: Some(secs(30)),
                    ..USUAL
                },
                TimeLimit::Deadline(secs(30)),
            ),
            (
                TurnLimits {
                    max_duration: Some(secs(30)),
                    ..USUAL
                },
                TimeLimit::MaxDuration(secs(30)),
            ),
        ] {
            let mut world = World::new(limits);
            for _ in 0..29 {
                world.send(1_000, Upload::Awaited);
                assert_eq!(world.wait(secs(1)), None);
            }
            assert_eq!(world.clock.service_since(), None, "nobody could have answered");
            assert_eq!(world.wait(secs(2)), Some((at(30), limit)));
        }
    }

    /// Sends 20 bytes every five seconds. Returns the first limit that is reached.
    fn trickle(rate: BodyRate, places: PlacesInUse, seconds: u64) -> Option<(Moment, TimeLimit)> {
        let mut world = World::new(TurnLimits {
            body_rate: rate,
            ..USUAL
        });
        world.places = places;
        (0..seconds / 5).find_map(|_| {
            world.send(20, Upload::Awaited);
            world.wait(secs(5))
        })
    }

    #[test]
    fn a_trickle_is_no_harm_unless_places_are_short_or_a_rate_is_written() {
        assert_eq!(trickle(BodyRate::Auto, ROOM, 3600), None);
        let full = PlacesInUse {
            is_full: true,
            ..ROOM
        };
        assert_eq!(trickle(BodyRate::Off, full, 3600), None);
        let after = |rate| Some((at(5), TimeLimit::BodyRate(rate)));
        assert_eq!(trickle(BodyRate::Auto, full, 60), after(240));
        assert_eq!(trickle(BodyRate::Least(240), ROOM, 60), after(240));
        assert_eq!(trickle(BodyRate::Least(3), ROOM, 60), None);
        // The slow upload is noticed when capacity runs out later.
        let mut world = World::new(USUAL);
        world.send(20, Upload::Awaited);
        assert_eq!(world.wait(secs(30)), None);
        world.places = full;
        let reached = world.wait(secs(5)).expect("it has to go");
        assert!(reached.0 <= at(31), "{reached:?}");
    }

    #[test]
    fn time_in_which_the_service_did_not_take_is_not_the_clients() {
        let limits = TurnLimits {
            body_rate: BodyRate::Least(240),
            ..USUAL
        };
        let mut world = World::new(limits);
        world.sent = 1_000;
        for taken in 0..10 {
            world.show(Upload::HeldUp, taken);
            assert_eq!(world.wait(secs(50)), None);
        }
        world.show(Upload::Awaited, 1_000);
        assert_eq!(world.wait(secs(9)), Some((at(505), TimeLimit::BodyRate(240))));
    }

    #[test]
    fn the_slowest_go_first_and_the_others_only_if_that_is_not_enough() {
        let rate = |taken| {
            PlacesInUse {
                of_listener: (taken, Some(300)),
                ..ROOM
            }
            .least_rate()
        };
        assert_eq!((rate(0), rate(150)), (None, None));
        assert_eq!(
            (rate(151), rate(225), rate(300), rate(900)),
            (Some(2), Some(120), Some(240), Some(240))
        );
        let client = PlacesInUse {
            of_client: (256, Some(256)),
            ..ROOM
        };
        assert_eq!(client.least_rate(), Some(240));
        let unlimited = PlacesInUse {
            of_listener: (u32::MAX, None),
            of_client: (u32::MAX, None),
            ..ROOM
        };
        assert_eq!(unlimited.least_rate(), None);
        let levels = OverloadLevel::ALL.map(|level| PlacesInUse { level, ..ROOM }.least_rate());
        assert_eq!(levels, [None, Some(80), Some(160), Some(240)]);
    }

    #[test]
    fn a_limit_is_named_as_it_is_written() {
        for (limit, text) in [
            (TimeLimit::Timeout(secs(60)), "timeout: 60s"),
            (
                TimeLimit::PerTryTimeout(Duration::from_millis(250)),
                "retry.per_try_timeout: 250ms",
            ),
            (TimeLimit::BodyRate(240), "timeouts.body_rate: 240B/s"),
        ] {
            assert_eq!(limit.to_string(), text);
        }
    }
}
