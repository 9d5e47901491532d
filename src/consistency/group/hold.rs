//! Hold: requests that need a leader wait for one, within limits, and continue in good order.
//!
//! A failover takes seconds, and most of its errors can be waits instead: a write that was *never sent* loses nothing by
//! waiting, so this also works for unplanned failovers. Limits on number, size and time keep it from becoming a queue
//! that outlives its use; requests do not wait for a failover that takes too long, or comes too soon after the last.
//!
//! Once there is a leader again, the requests are released in order, so that the backlog does not hit it all at once. A few
//! may run at first, and their number doubles at short intervals. Responses free places sooner, but no request depends on
//! one: the first writes may be imports or long polls. Requests that arrive while others wait go behind them.
//!
//! A leader that only stalls is not failing over, so the time of a stall ([`Hold::stall`]) does not count towards the limits.
//!
//! A body need not fit into memory, nor have a known size: the proxy keeps its beginning, and the rest stays with the
//! client. A body of unknown size counts as it arrives ([`Hold::grow`]).
//!
//! An operator may hold a group on purpose ([`Hold::pause`]): writes wait, running ones finish, the leader is moved, and
//! no client sees an error.
//!
//! The shell does the waiting itself, with its order among classes and the deadlines of requests; it reports each waiting
//! request that continues ([`Hold::went`]) or gives up ([`Hold::left`]). With [`Mode::Observe`] no request waits, and
//! those that would have waited get [`HoldDecision::Would`].
//!
//! Invariants: waiting requests and their bytes never exceed the limits; once there is a leader, the passing of time alone
//! releases them all.

use std::time::Duration;

use bellwether_core::mode::Mode;
use bellwether_core::moment::Moment;

/// Time without a leader that does not count as a failover. A leader that is stopping comes and goes for some moments.
const BLIP: Duration = Duration::from_millis(100);

/// Settings of a hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HoldLimits {
    /// Longest wait of one request.
    pub max_wait: Duration,
    /// Largest number of waiting requests.
    pub max_requests: u32,
    /// Largest number of bytes of bodies that are kept.
    pub max_bytes: u64,
    /// Largest part of a body that is kept, in bytes.
    pub max_body: u64,
    /// True if a request with a larger body is refused; otherwise it waits, and the rest stays with the client.
    pub refuses_larger: bool,
    /// Length of a failover after which requests no longer wait for its end; `None` for any length.
    pub max_failover: Option<Duration>,
    /// Time after the end of a failover within which the next one counts as part of a row. Requests wait for only
    /// [`Hold::ROW`] of a row: leaders that change all the time are no failover.
    pub min_between: Duration,
    /// Number of released requests that may run at once when a leader has just been found.
    pub drain_concurrency: u32,
    /// Time in which that number doubles.
    pub drain_ramp: Duration,
}

impl Default for HoldLimits {
    fn default() -> Self {
        Self {
            max_wait: Duration::from_secs(10),
            max_requests: 1000,
            max_bytes: 16 << 20,
            max_body: 64 << 10,
            refuses_larger: false,
            max_failover: Some(Duration::from_secs(20)),
            min_between: Duration::from_secs(60),
            drain_concurrency: 8,
            drain_ramp: Duration::from_millis(250),
        }
    }
}

impl HoldLimits {
    /// Bytes that a body counts for when its request begins to wait; `size` is none if it is unknown.
    #[must_use]
    pub fn kept(&self, size: Option<u64>) -> u64 {
        size.map_or(0, |size| size.min(self.max_body))
    }

    const fn refuses(&self, size: u64) -> bool {
        self.refuses_larger && size > self.max_body
    }
}

/// Reason why a request does not wait, or no longer waits. Part of the public contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HoldRefusal {
    /// Too many requests wait.
    BufferFull,
    /// The bodies of waiting requests are too large together.
    BytesFull,
    /// The body of the request is larger than is allowed.
    BodyTooLarge,
    /// The request has waited for the longest allowed time.
    WindowExceeded,
    /// The failover takes too long.
    FailoverTooLong,
    /// The last failover was too recent.
    TooRecent,
    /// The client disconnected.
    ClientGone,
    /// The proxy is stopping.
    Shutdown,
}

/// Treatment of a request that needs the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldDecision {
    /// The request continues.
    Go,
    /// The request waits until then at most, and is then refused for this reason; its own deadline may come earlier.
    Wait(Moment, HoldRefusal),
    /// The request does not wait.
    Refuse(HoldRefusal),
    /// The request would have waited in [`Mode::Enforce`].
    Would,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum HoldState {
    /// There is a leader, or no request has needed one yet.
    #[default]
    Idle,
    /// There is no leader, since this time.
    Holding(Moment),
    /// There is no leader, and requests do not wait for one.
    Declined,
    /// There is a leader again, and the waiting requests are being released. Start of the failover, then start of the release.
    Ramp(Moment, Moment),
}

/// Requests that wait for the leader of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hold {
    state: HoldState,
    paused_until: Option<Moment>,
    /// The end of the last pause. After a `resume`, the next request tells the time.
    pause_ended: Option<Moment>,
    /// Time until which the leader is known to be only stalling.
    stalled_until: Moment,
    waiting: u32,
    bytes: u64,
    ended: Option<Moment>,
    /// Number of failovers in a row.
    row: u32,
    /// Start of the last of them, until it ends.
    counted_at: Option<Moment>,
    /// True once the group has had a leader: before that there was nothing to fail over.
    has_led: bool,
    counts: [u64; HoldRefusal::ALL.len()],
    held: u64,
}

impl Hold {
    /// Number of failovers in a row for which requests wait.
    pub(crate) const ROW: u32 = 3;

    /// Records that no leader accepts writes: the phase is no longer steady, or the leader cannot be reached or refuses.
    pub fn leaderless(&mut self, limits: &HoldLimits, now: Moment) {
        self.state = match self.state {
            HoldState::Idle => {
                let recent = self
                    .ended
                    .is_some_and(|ended| now.since(ended) < limits.min_between);
                self.row = match (self.has_led, recent) {
                    (false, _) => 0,
                    (true, true) => self.row.saturating_add(1),
                    (true, false) => 1,
                };
                if self.row > Self::ROW {
                    HoldState::Declined
                } else {
                    self.counted_at = Some(now);
                    HoldState::Holding(now)
                }
            }
            // The same failover goes on.
            HoldState::Ramp(since, _) => HoldState::Holding(since),
            state @ (HoldState::Holding(_) | HoldState::Declined) => state,
        };
    }

    /// Records a new claim of a leader that accepts writes.
    pub fn leader(&mut self, now: Moment) {
        self.has_led = true;
        if self.is_paused(now) {
            return;
        }
        self.settle(now);
        self.state = match self.state {
            HoldState::Holding(_) if self.waiting == 0 => self.end(now),
            HoldState::Holding(since) => HoldState::Ramp(since, now),
            HoldState::Declined => HoldState::Idle,
            state @ (HoldState::Idle | HoldState::Ramp(..)) => state,
        };
    }

    /// Records that the leader is silent, but that no other member could take over before `until`.
    pub const fn stall(&mut self, until: Moment) {
        self.stalled_until = until;
    }

    /// Holds all new requests, for `most` at most, whether or not there is a leader.
    pub fn pause(&mut self, most: Duration, now: Moment) {
        self.paused_until = Some(now.plus(most));
        self.pause_ended = self.paused_until;
        self.state = match self.state {
            HoldState::Idle | HoldState::Declined => HoldState::Holding(now),
            HoldState::Ramp(since, _) | HoldState::Holding(since) => HoldState::Holding(since),
        };
    }

    /// Ends a pause; report the [`leader`](Self::leader) next, if there is one.
    pub fn resume(&mut self) {
        self.paused_until = None;
    }

    /// True if an operator has paused the group.
    #[must_use]
    pub fn is_paused(&self, now: Moment) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// True if a new request would have to wait.
    #[must_use]
    pub const fn is_holding(&self) -> bool {
        !matches!(self.state, HoldState::Idle)
    }

    /// Decides about a new request that needs the leader. `body` is the size of its body, if known.
    pub fn admit(&mut self, limits: &HoldLimits, mode: Mode, body: Option<u64>, now: Moment) -> HoldDecision {
        self.settle(now);
        let since = match self.state {
            HoldState::Idle => return HoldDecision::Go,
            HoldState::Declined => return self.refuse(HoldRefusal::TooRecent),
            HoldState::Holding(since) => since.max(self.stalled_until),
            // The failover is over, however long it took.
            HoldState::Ramp(..) => now,
        };
        if body.is_some_and(|size| limits.refuses(size)) {
            return self.refuse(HoldRefusal::BodyTooLarge);
        }
        let body = limits.kept(body);
        let end = match limits.max_failover {
            // The operator who pauses a group sets the time for that.
            Some(most) if !self.is_paused(now) => {
                self.pause_ended = self.pause_ended.map(|ended| ended.min(now));
                self.pause_ended
                    .map_or(since, |ended| ended.max(since))
                    .plus(most)
            }
            _ => Moment::FAR_FUTURE,
        };
        if now >= end {
            return self.refuse(HoldRefusal::FailoverTooLong);
        }
        if self.waiting >= limits.max_requests {
            return self.refuse(HoldRefusal::BufferFull);
        }
        if self.bytes.saturating_add(body) > limits.max_bytes {
            return self.refuse(HoldRefusal::BytesFull);
        }
        if mode == Mode::Observe {
            return HoldDecision::Would;
        }
        self.waiting += 1;
        self.bytes += body;
        self.held += 1;
        let window = now.max(self.stalled_until).plus(limits.max_wait);
        if end < window {
            HoldDecision::Wait(end, HoldRefusal::FailoverTooLong)
        } else {
            HoldDecision::Wait(window, HoldRefusal::WindowExceeded)
        }
    }

    /// Records that a waiting request now keeps `to` bytes of its body instead of `from`.
    ///
    /// # Errors
    /// The limit that this exceeds. The request then has to [leave](Self::left), with `from` bytes.
    pub fn grow(&mut self, limits: &HoldLimits, from: u64, to: u64) -> Result<(), HoldRefusal> {
        if limits.refuses(to) {
            return Err(HoldRefusal::BodyTooLarge);
        }
        let bytes = self.bytes.saturating_sub(from).saturating_add(to);
        if bytes > limits.max_bytes {
            return Err(HoldRefusal::BytesFull);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Number of waiting requests that may continue now, while `under_way` of those that have continued are still
    /// running.
    #[must_use]
    pub fn release(&self, limits: &HoldLimits, under_way: u32, now: Moment) -> u32 {
        let HoldState::Ramp(_, from) = self.state else {
            return 0;
        };
        let doublings =
            now.since(from).as_secs_f64() / limits.drain_ramp.as_secs_f64().max(f64::MIN_POSITIVE);
        let most = (f64::from(limits.drain_concurrency.max(1)) * doublings.exp2()) as u32;
        most.saturating_sub(under_way).min(self.waiting)
    }

    /// Records that a waiting request was sent to the leader, with a body of this size. If it does not reach a leader, report
    /// that with [`failed`](Self::failed).
    pub fn went(&mut self, body: u64, now: Moment) {
        self.forget(body);
        self.settle(now);
    }

    /// Records that a request did not reach a leader: the others wait until there is a new claim of one.
    pub fn failed(&mut self) {
        if let HoldState::Ramp(since, _) = self.state {
            self.state = HoldState::Holding(since);
        }
    }

    /// Records that a waiting request gave up, with a body of this size.
    pub fn left(&mut self, body: u64, why: HoldRefusal) {
        self.forget(body);
        self.counts[why as usize] += 1;
    }

    /// Number of waiting requests.
    #[must_use]
    pub const fn waiting(&self) -> u32 {
        self.waiting
    }

    /// Number of bytes that waiting requests keep.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Number of all requests that have waited.
    #[must_use]
    pub const fn held(&self) -> u64 {
        self.held
    }

    /// Number of requests that did not wait, or not to the end, for this reason.
    #[must_use]
    pub const fn count(&self, why: HoldRefusal) -> u64 {
        self.counts[why as usize]
    }

    fn refuse(&mut self, why: HoldRefusal) -> HoldDecision {
        self.counts[why as usize] += 1;
        HoldDecision::Refuse(why)
    }

    fn forget(&mut self, body: u64) {
        self.waiting = self.waiting.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(body);
    }

    /// Ends the hold if there is a leader and no request waits any more.
    fn settle(&mut self, now: Moment) {
        if self.waiting == 0 && matches!(self.state, HoldState::Ramp(..)) {
            self.state = self.end(now);
        }
    }

    fn end(&mut self, now: Moment) -> HoldState {
        self.pause_ended = None;
        match self.counted_at.take() {
            Some(began) if now.since(began) < BLIP => self.row = self.row.saturating_sub(1),
            _ => self.ended = Some(now),
        }
        HoldState::Idle
    }
}

impl HoldRefusal {
    /// Every reason.
    pub const ALL: [Self; 8] = [
        Self::BufferFull,
        Self::BytesFull,
        Self::BodyTooLarge,
        Self::WindowExceeded,
        Self::FailoverTooLong,
        Self::TooRecent,
        Self::ClientGone,
        Self::Shutdown,
    ];

    /// Name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::BufferFull => "buffer_full",
            Self::BytesFull => "bytes_full",
            Self::BodyTooLarge => "body_too_large",
            Self::WindowExceeded => "window_exceeded",
            Self::FailoverTooLong => "failover_too_long",
            Self::TooRecent => "too_recent",
            Self::ClientGone => "client_gone",
            Self::Shutdown => "shutdown",
        }
    }

    /// Description for people.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::BufferFull => "too many requests were waiting",
            Self::BytesFull => "the waiting bodies were too large together",
            Self::BodyTooLarge => "the body was too large",
            Self::WindowExceeded => "no leader came in time",
            Self::FailoverTooLong => "the failover had lasted too long",
            Self::TooRecent => "the previous failover was too recent",
            Self::ClientGone => "the client had left",
            Self::Shutdown => "the proxy was stopping",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn limits() -> HoldLimits {
        HoldLimits {
            max_requests: 3,
            max_bytes: 100,
            max_body: 60,
            refuses_larger: true,
            ..HoldLimits::default()
        }
    }

    fn come(hold: &mut Hold, body: u64, now: u64) -> HoldDecision {
        hold.admit(&limits(), Mode::Enforce, Some(body), at(now))
    }

    fn holding() -> Hold {
        let mut hold = Hold::default();
        hold.leaderless(&limits(), at(0));
        hold
    }

    #[test]
    fn with_a_leader_nobody_waits() {
        assert_eq!(come(&mut Hold::default(), 10, 0), HoldDecision::Go);
    }

    #[test]
    fn without_one_requests_wait_for_so_long() {
        let mut hold = holding();
        assert_eq!(
            come(&mut hold, 10, 100),
            HoldDecision::Wait(at(10_100), HoldRefusal::WindowExceeded)
        );
        let late = come(&mut hold, 10, 15_000);
        assert_eq!(late, HoldDecision::Wait(at(20_000), HoldRefusal::FailoverTooLong));
        assert_eq!(
            come(&mut hold, 10, 20_000),
            HoldDecision::Refuse(HoldRefusal::FailoverTooLong)
        );
    }

    #[test]
    fn a_body_of_unknown_size_counts_as_it_arrives() {
        let mut hold = holding();
        come(&mut hold, 50, 0);
        let unknown = hold.admit(&limits(), Mode::Enforce, None, at(0));
        assert!(matches!(unknown, HoldDecision::Wait(..)));
        assert_eq!(hold.grow(&limits(), 0, 30), Ok(()));
        assert_eq!(hold.grow(&limits(), 30, 50), Ok(()));
        assert_eq!(hold.grow(&limits(), 50, 51), Err(HoldRefusal::BytesFull));
        assert_eq!(hold.grow(&limits(), 50, 61), Err(HoldRefusal::BodyTooLarge));
        assert_eq!(hold.bytes(), 100);
    }

    #[test]
    fn a_large_body_counts_with_the_part_that_is_kept() {
        let limits = HoldLimits {
            refuses_larger: false,
            ..limits()
        };
        let mut hold = holding();
        let large = hold.admit(&limits, Mode::Enforce, Some(1 << 30), at(0));
        assert!(matches!(large, HoldDecision::Wait(..)));
        assert_eq!(hold.bytes(), 60);
    }

    #[test]
    fn limits_are_limits() {
        let mut hold = holding();
        assert_eq!(
            come(&mut hold, 61, 0),
            HoldDecision::Refuse(HoldRefusal::BodyTooLarge)
        );
        come(&mut hold, 60, 0);
        assert_eq!(
            come(&mut hold, 41, 0),
            HoldDecision::Refuse(HoldRefusal::BytesFull)
        );
        come(&mut hold, 40, 0);
        come(&mut hold, 0, 0);
        assert_eq!(
            come(&mut hold, 0, 0),
            HoldDecision::Refuse(HoldRefusal::BufferFull)
        );
        hold.left(60, HoldRefusal::ClientGone);
        assert!(matches!(come(&mut hold, 60, 0), HoldDecision::Wait(..)));
        assert_eq!((hold.waiting(), hold.bytes()), (3, 100));
        assert_eq!(
            (
                hold.count(HoldRefusal::BufferFull),
                hold.count(HoldRefusal::ClientGone)
            ),
            (1, 1)
        );
    }

    #[test]
    fn nothing_is_held_after_the_last_has_left() {
        let mut hold = holding();
        come(&mut hold, 10, 0);
        hold.leader(at(1000));
        hold.left(10, HoldRefusal::ClientGone);
        assert_eq!(
            come(&mut hold, 10, 60_000),
            HoldDecision::Go,
            "before the first has gone"
        );

        let mut hold = holding();
        come(&mut hold, 10, 0);
        come(&mut hold, 10, 0);
        hold.leader(at(1000));
        hold.went(10, at(1000));
        hold.left(10, HoldRefusal::WindowExceeded);
        assert_eq!(come(&mut hold, 10, 60_000), HoldDecision::Go, "after it has gone");
        assert!(!hold.is_holding());
    }

    #[test]
    fn the_backlog_is_released_gradually_although_nothing_is_answered() {
        let limits = HoldLimits::default();
        let mut hold = Hold::default();
        hold.leaderless(&limits, at(0));
        for _ in 0..1000 {
            hold.admit(&limits, Mode::Enforce, Some(0), at(0));
        }
        assert_eq!(hold.release(&limits, 0, at(0)), 0, "there is no leader");
        hold.leader(at(1000));
        let mut sent = 0;
        let totals = [1000, 1250, 1500, 2750].map(|now| {
            for _ in 0..hold.release(&limits, sent, at(now)) {
                hold.went(0, at(now));
                sent += 1;
            }
            sent
        });
        assert_eq!(totals, [8, 16, 32, 1000]);
        assert!(!hold.is_holding());
    }

    #[test]
    fn a_newcomer_queues_behind_the_backlog_even_after_a_long_failover() {
        let mut hold = holding();
        come(&mut hold, 10, 19_000);
        hold.leader(at(19_999));
        assert!(matches!(come(&mut hold, 10, 20_001), HoldDecision::Wait(..)));
    }

    #[test]
    fn a_stall_does_not_count_towards_the_limits() {
        let mut hold = holding();
        let refused = HoldDecision::Refuse(HoldRefusal::FailoverTooLong);
        assert_eq!(come(&mut hold, 10, 60_000), refused);
        hold.stall(at(65_000));
        assert_eq!(
            come(&mut hold, 10, 60_000),
            HoldDecision::Wait(at(75_000), HoldRefusal::WindowExceeded)
        );
        assert_eq!(come(&mut hold, 10, 85_000), refused);
    }

    #[test]
    fn a_line_at_a_slow_leader_comes_to_an_end() {
        // Each write takes a second, and a hundred come in that time: more than the concurrency of a drain lets go.
        let limits = HoldLimits::default();
        let mut hold = Hold::default();
        hold.leaderless(&limits, at(0));
        hold.admit(&limits, Mode::Enforce, Some(0), at(0));
        hold.admit(&limits, Mode::Enforce, Some(0), at(0));
        hold.leader(at(0));
        let mut under_way = std::collections::VecDeque::new();
        let ends = (0..60_000).step_by(10).find(|now| {
            while under_way.front().is_some_and(|ends| ends <= now) {
                under_way.pop_front();
            }
            for _ in 0..hold.release(&limits, under_way.len() as u32, at(*now)) {
                hold.went(0, at(*now));
                under_way.push_back(now + 1000);
            }
            hold.admit(&limits, Mode::Enforce, Some(0), at(*now)) == HoldDecision::Go
        });
        assert!(ends.is_some_and(|ends| ends < 8000), "{ends:?}");
    }

    #[test]
    fn only_a_request_that_reaches_no_leader_stops_the_others() {
        let mut hold = holding();
        come(&mut hold, 10, 0);
        come(&mut hold, 10, 0);
        hold.leader(at(1000));
        hold.went(10, at(1000));
        assert_eq!(hold.release(&limits(), 0, at(1000)), 1);
        hold.failed();
        assert_eq!(hold.release(&limits(), 0, at(1001)), 0);
        hold.leader(at(1500));
        assert_eq!(hold.release(&limits(), 0, at(1500)), 1);
    }

    #[test]
    fn a_failover_that_goes_on_is_one_failover() {
        let mut hold = holding();
        come(&mut hold, 10, 0);
        hold.leader(at(12_000));
        hold.leaderless(&limits(), at(13_000));
        assert_eq!(
            come(&mut hold, 10, 20_000),
            HoldDecision::Refuse(HoldRefusal::FailoverTooLong)
        );
    }

    #[test]
    fn leaders_that_change_all_the_time_are_not_waited_for() {
        let mut hold = Hold::default();
        // The first is the start of the proxy, which finds its leader, and three failovers follow.
        for begins in [0, 10_000, 20_000, 30_000] {
            hold.leaderless(&limits(), at(begins));
            assert!(matches!(come(&mut hold, 10, begins), HoldDecision::Wait(..)));
            hold.left(10, HoldRefusal::ClientGone);
            hold.leader(at(begins + 1000));
        }
        hold.leaderless(&limits(), at(40_000));
        assert_eq!(
            come(&mut hold, 10, 40_000),
            HoldDecision::Refuse(HoldRefusal::TooRecent)
        );
        hold.leader(at(41_000));
        assert_eq!(come(&mut hold, 10, 41_000), HoldDecision::Go);
        hold.leaderless(&limits(), at(91_000));
        assert!(matches!(come(&mut hold, 10, 91_000), HoldDecision::Wait(..)));
    }

    #[test]
    fn a_leader_that_comes_and_goes_for_moments_uses_up_no_failover() {
        for (away, is_held) in [(20, true), (200, false)] {
            let mut hold = Hold::default();
            hold.leader(at(0));
            for second in 1..=5 {
                hold.leaderless(&limits(), at(1000 * second));
                hold.leader(at(1000 * second + away));
            }
            hold.leaderless(&limits(), at(6000));
            assert_eq!(
                matches!(come(&mut hold, 10, 6000), HoldDecision::Wait(..)),
                is_held
            );
        }
    }

    #[test]
    fn an_operator_may_hold_a_group_that_has_a_leader() {
        let mut hold = Hold::default();
        hold.pause(Duration::from_secs(5), at(0));
        assert!(matches!(come(&mut hold, 10, 100), HoldDecision::Wait(..)));
        hold.leader(at(200));
        assert_eq!(hold.release(&limits(), 0, at(200)), 0, "paused");
        hold.resume();
        hold.leader(at(300));
        assert_eq!(hold.release(&limits(), 0, at(300)), 1);
    }

    #[test]
    fn a_pause_does_not_count_as_time_of_the_failover() {
        let mut hold = Hold::default();
        hold.pause(Duration::from_secs(600), at(0));
        hold.resume();
        assert!(matches!(come(&mut hold, 1, 100_000), HoldDecision::Wait(..)));
        assert_eq!(
            come(&mut hold, 1, 200_000),
            HoldDecision::Refuse(HoldRefusal::FailoverTooLong)
        );
    }

    #[test]
    fn a_pause_ends_by_itself() {
        let mut hold = Hold::default();
        hold.pause(Duration::from_secs(5), at(0));
        hold.leader(at(5000));
        assert_eq!(come(&mut hold, 10, 5000), HoldDecision::Go);
    }

    #[test]
    fn observing_counts_and_holds_nobody() {
        let mut hold = holding();
        for _ in 0..10 {
            assert_eq!(
                hold.admit(&limits(), Mode::Observe, Some(1), at(1)),
                HoldDecision::Would
            );
        }
        assert_eq!(hold.waiting(), 0);
        hold.leader(at(2));
        assert!(!hold.is_holding());
    }

    proptest! {
        #[test]
        fn limits_hold_and_nobody_goes_without_a_leader_whatever_happens(
            steps in proptest::collection::vec((0u8..8, 0u64..70, 0u64..3000), 1..100),
        ) {
            let limits = limits();
            let mut hold = Hold::default();
            let (mut now, mut waiting, mut under_way) = (0, Vec::new(), 0u32);
            let mut has_leader = false;
            for (step, body, millis) in steps {
                now += millis;
                match step {
                    0 => { hold.leaderless(&limits, at(now)); has_leader = false; }
                    1 => { hold.leader(at(now)); has_leader = true; }
                    2 => under_way -= u32::from(under_way > 0),
                    3 => if under_way > 0 { under_way -= 1; hold.failed(); },
                    4 => if let Some(body) = waiting.pop() { hold.left(body, HoldRefusal::WindowExceeded); },
                    5 => {
                        let may = hold.release(&limits, under_way, at(now));
                        prop_assert!(has_leader || may == 0);
                        for _ in 0..may {
                            let body = waiting.remove(0);
                            hold.went(body, at(now));
                            under_way += 1;
                        }
                    }
                    _ => if let HoldDecision::Wait(..) = hold.admit(&limits, Mode::Enforce, Some(body), at(now)) {
                        waiting.push(body);
                    },
                }
                prop_assert_eq!(hold.waiting() as usize, waiting.len());
                prop_assert_eq!(hold.bytes(), waiting.iter().sum::<u64>());
                prop_assert!(hold.waiting() <= limits.max_requests && hold.bytes() <= limits.max_bytes);
            }
        }
    }
}
