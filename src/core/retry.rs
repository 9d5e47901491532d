//! Retry: the next step after an attempt that failed.
//!
//! [`RetryPolicy`] has the settings of the route, [`RetryState`] the attempts so far, [`AttemptResult`] the end of the last one.
//! From these [`RetryState::decide`] determines whether the request is sent again, to which endpoint and after which pause,
//! or which rule forbids it.
//!
//! The first criterion is how much an endpoint can have seen ([`Exposure`]). A request that none has seen goes to others at
//! once, whatever its method, and costs no budget, because a refused connection is no load. A request that may have been
//! executed is sent again only if that is harmless, as often as the route says, and within the retry budget of its cluster
//! ([`budget`](crate::budget)): retries help while few requests fail, and finish a service off when many do.
//!
//! A request that every endpoint has refused waits for one to return ([`RetryState::wait_for_return`]), which hides a restart.
//!
//! Invariants: a request that must not be executed twice is sent again only if it was not executed; nothing is sent again
//! without its complete body.

use std::time::Duration;

use crate::backoff::exponential;
use crate::balance::Load;
use crate::blame::{Ending, Repeat, blame};
use crate::budget::{Denied, Spent};
use crate::last_response::LastResponse;
use crate::moment::Moment;
use crate::named::named;
use crate::pick::{AttemptNeeds, NoPick, Preference, Probing};
use crate::reason::Reason;
use crate::rng::Prng;
use crate::written::{Key, WrittenKeys};

/// Further endpoints that may be tried without a pause, whatever `num_retries` says, as long as none has seen the request.
const UNSEEN_ATTEMPTS: u32 = 5;
/// Time from the start of an outage for which requests wait for an endpoint to return.
const RETURN_WITHIN: Duration = Duration::from_secs(2);
/// First and longest pause of such a request.
const RETURN_PAUSES: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(100));
/// Share of the requests without a further attempt that may probe an ejected endpoint all the same.
const FORCED_PROBE_SHARE: f64 = 0.05;
/// Share of the wait that an endpoint asked for by which a retry may come later: clients that were told the same must not
/// come back together.
const PUSHBACK_JITTER: f64 = 0.2;

/// The part of a route's `retry` that decides about another attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Retries of a request that an endpoint may have executed.
    pub num_retries: u32,
    /// Failures that are retried.
    pub on: RetryOn,
    /// Time limit of one attempt.
    pub per_try: PerTry,
    /// Pause before every retry, to which the random one is added.
    pub backoff_min: Duration,
    /// Longest pause before the first retry; doubled for each further one.
    pub backoff_base: Duration,
    /// Longest pause of all.
    pub backoff_max: Duration,
    /// Longest `Retry-After` that is waited for.
    pub retry_after_max: Duration,
}

/// Failures that a route retries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "one per word of `retry_on`, in any combination"
)]
pub struct RetryOn {
    /// No connection.
    pub connect_failure: bool,
    /// The endpoint refused the stream before processing it.
    pub refused_stream: bool,
    /// The connection or stream was reset before a response.
    pub reset: bool,
    /// 502, 503, 504.
    pub gateway_error: bool,
    /// Any 5xx.
    pub server_error: bool,
    /// Any failure of an endpoint that has failed lately, while another has not.
    pub suspect: bool,
    /// The time limit of one attempt ran out.
    pub per_try_timeout: bool,
    /// Any of these statuses.
    pub statuses: Vec<u16>,
    /// Any of these gRPC statuses (in trailers-only responses).
    pub grpc: Vec<u8>,
}

impl RetryOn {
    /// The trigger under which a response is retried; none if it is to be kept.
    #[must_use]
    #[inline]
    pub(crate) fn answer(&self, status: u16, grpc_status: Option<u8>) -> Option<RetryTrigger> {
        if (self.gateway_error && matches!(status, 502..=504))
            || (self.server_error && status >= 500)
            || self.statuses.contains(&status)
        {
            return Some(RetryTrigger::Status);
        }
        self.grpc.contains(&grpc_status?).then_some(RetryTrigger::Grpc)
    }

    const fn covers(&self, trigger: RetryTrigger) -> bool {
        match trigger {
            RetryTrigger::Connect => self.connect_failure,
            RetryTrigger::Refused => self.refused_stream,
            RetryTrigger::Stale | RetryTrigger::Reset | RetryTrigger::Silence => self.reset,
            RetryTrigger::PerTryTimeout => self.per_try_timeout,
            RetryTrigger::Status | RetryTrigger::Grpc => true,
        }
    }
}

/// Time limit of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PerTry {
    /// None but that of the request.
    Off,
    /// The time that is left, divided by the attempts that are left.
    Auto,
    /// A fixed time.
    After(Duration),
}

/// Part of a request that an endpoint can have seen, the least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// Nothing.
    Nothing,
    /// Nothing, because a connection that had been idle was gone; a new one to the same endpoint may do.
    Stale,
    /// The endpoint has seen it and said that it did nothing about it; a new connection to it may do.
    Refused,
    /// The endpoint may have executed it.
    Maybe,
}

named! {
    /// The failure for which a request is tried again.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum RetryTrigger {
        /// No connection.
        Connect = "connect",
        /// A pooled connection was already closed.
        Stale = "stale",
        /// Reset before a response.
        Reset = "reset",
        /// The endpoint refused the stream unprocessed, or its sidecar the request.
        Refused = "refused",
        /// The time limit of one attempt.
        PerTryTimeout = "per_try_timeout",
        /// A status in `retry_on`.
        Status = "status",
        /// A gRPC status in `retry_on`.
        Grpc = "grpc",
        /// The endpoint has fallen silent.
        Silence = "silence",
    }
}

impl RetryTrigger {
    /// The trigger that belongs to the way in which an attempt ended; none where no retry can help.
    #[must_use]
    pub const fn of(ending: Ending) -> Option<Self> {
        match blame(ending).repeat {
            Repeat::No => None,
            Repeat::Free | Repeat::FreeIfUnsent | Repeat::Paid => Some(match ending {
                Ending::StaleConnection => Self::Stale,
                Ending::NotProcessed => Self::Refused,
                Ending::BrokeBeforeHead | Ending::BrokeWithOthers => Self::Reset,
                Ending::AttemptTimedOut => Self::PerTryTimeout,
                Ending::Silent => Self::Silence,
                Ending::AnsweredFailure | Ending::AskedForLess => Self::Status,
                _ => Self::Connect,
            }),
        }
    }
}

named! {
    /// The rule that forbids another attempt.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum RetryVeto {
        /// The request must not be executed twice.
        Method = "method",
        /// Part of the response is already on its way to the client.
        Committed = "committed",
        /// `num_retries` is used up.
        Attempts = "attempts",
        /// The pause before the next attempt would take all the time that is left.
        Deadline = "deadline",
        /// The content is larger than what is kept for another attempt.
        BodyOverflow = "body_overflow",
        /// Every endpoint was tried.
        NoOtherEndpoint = "no_other_endpoint",
        /// The endpoint asked not to be tried again, or not so soon.
        Pushback = "pushback",
        /// The retry budget of the cluster is spent.
        Budget = "budget",
        /// Too many retries are running already.
        InFlightCap = "in_flight_cap",
        /// The proxy itself is overloaded.
        Overload = "overload",
    }
}

impl From<Denied> for RetryVeto {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::Spent => Self::Budget,
            Denied::InFlight => Self::InFlightCap,
        }
    }
}

/// The word of an endpoint about another attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pushback {
    /// Not before this time has passed.
    After(Duration),
    /// Not at all.
    Never,
}

/// The end of an attempt, as far as the next one depends on it.
#[derive(Debug, Clone, Copy)]
pub struct AttemptResult {
    /// The endpoint that was tried.
    pub endpoint: usize,
    /// Part of the request that it can have seen.
    pub exposure: Exposure,
    /// The failure for which the request would be tried again.
    pub trigger: RetryTrigger,
    /// Wish of the endpoint about another attempt.
    pub pushback: Option<Pushback>,
    /// The content can be sent once more from its beginning.
    pub is_replayable: bool,
    /// The wish binds only this endpoint; others may be asked at once.
    pub binds_only_here: bool,
    /// There is an endpoint that the request has not tried and that accepts connections.
    pub has_other: bool,
    /// Time until the request is over.
    pub left: Option<Duration>,
}

/// Decision after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// The request is sent again.
    Retry {
        /// The pause before that.
        after: Duration,
        /// The endpoint that gets it.
        target: RetryTarget,
    },
    /// The end of this attempt is the end of the request. No veto is named for a failure that the route does not retry.
    Stop(Option<RetryVeto>),
}

/// The endpoint of a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryTarget {
    /// The same one, on a new connection; another one if it has left service.
    Same(usize),
    /// One that was not tried yet. Where there is none, the one that was just reached, on a new connection.
    Other {
        /// Endpoint of the last attempt, if it was reached.
        or_same: Option<usize>,
    },
}

impl RetryTarget {
    /// Finds the endpoint of the next attempt; `target` is none for the first. `ask` gets the endpoint that is to be asked once
    /// more, on a new connection, or none for any that was not tried yet.
    ///
    /// # Errors
    /// Returns the reason if there is none.
    #[inline]
    pub fn find<P>(
        target: Option<Self>,
        mut ask: impl FnMut(Option<usize>) -> Result<P, NoPick>,
    ) -> Result<P, NoPick> {
        match target {
            Some(Self::Same(same)) => ask(Some(same)).or_else(|_| ask(None)),
            Some(Self::Other { or_same: Some(same) }) => match ask(None) {
                Err(NoPick::AllTried) => ask(Some(same)),
                found => found,
            },
            Some(Self::Other { or_same: None }) | None => ask(None),
        }
    }
}

/// The attempts of one request so far.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "facts that are true or not on their own"
)]
pub struct RetryState<'p> {
    policy: Option<&'p RetryPolicy>,
    is_repeatable: bool,
    is_first: bool,
    /// The first retry waits too.
    backs_off_first: bool,
    /// The request tests a circuit breaker, so no endpoint gets it twice.
    is_probe: bool,
    /// The request is sent during an outage of its route.
    is_in_outage: bool,
    /// The request only reads, so that an attempt which was given up may still be executed at any later time.
    is_safe: bool,
    /// Pauses in which the request has waited for an endpoint to return.
    pauses: u8,
    /// The endpoint that was reached last, and may be asked once more if the others refuse.
    reached: Option<u32>,
    /// Retries after attempts that may have been executed.
    retries: u32,
    /// Attempts that no endpoint has seen, since the last pause.
    unseen: u32,
    has_reconnected: bool,
    /// The endpoint of the last attempt, if it failed there after the connection.
    failed_at: Option<usize>,
    /// Reason of the last attempt that may have been executed.
    executed: Option<Reason>,
    /// Trigger of the next attempt.
    next: Option<RetryTrigger>,
    /// Trigger of the last retry that was sent.
    sent: Option<RetryTrigger>,
    /// The present retry, as the budget of its cluster counts it.
    paid: Option<Spent>,
}

impl<'p> RetryState<'p> {
    /// A request before its first attempt; `is_repeatable` says that it may be executed twice.
    #[must_use]
    #[inline]
    pub const fn new(policy: Option<&'p RetryPolicy>, is_repeatable: bool) -> Self {
        Self {
            policy,
            is_repeatable,
            is_first: true,
            backs_off_first: false,
            is_probe: false,
            is_in_outage: false,
            is_safe: false,
            pauses: 0,
            reached: None,
            retries: 0,
            unseen: 0,
            has_reconnected: false,
            failed_at: None,
            executed: None,
            next: None,
            sent: None,
            paid: None,
        }
    }

    /// Applies the keys that are written for the route.
    #[inline]
    pub const fn set_written(&mut self, written: WrittenKeys) {
        self.backs_off_first = written.has(Key::Backoff);
    }

    /// True if `per_try_timeout` says when an attempt is given up, and not the rule for hangs.
    #[must_use]
    #[inline]
    pub fn has_fixed_timeout(&self) -> bool {
        self.policy
            .is_some_and(|policy| matches!(policy.per_try, PerTry::After(_)))
    }

    /// Sets whether the request may be executed twice, where that is known only after the first steps.
    #[inline]
    pub const fn set_repeatable(&mut self, is_repeatable: bool) {
        self.is_repeatable = is_repeatable;
    }

    /// Marks the request as one that only reads. An idempotent write is not enough: an endpoint that wakes up would execute it
    /// after newer ones.
    #[inline]
    pub const fn set_safe(&mut self, is_safe: bool) {
        self.is_safe = is_safe;
    }

    /// Marks the request as the probe of a circuit breaker. Another endpoint may still serve it: the breaker must not stay
    /// open while one works.
    pub const fn set_probe(&mut self) {
        self.is_probe = true;
    }

    /// Marks the request as sent while all requests of its route fail. By default, an endpoint that responds with an error is
    /// then not asked again, because repeating slow errors can fill the workers that other routes need. Another may have recovered.
    pub const fn set_in_outage(&mut self) {
        self.is_in_outage = true;
    }

    /// True if the request would be sent elsewhere after its attempt was given up, as far as its settings say.
    #[must_use]
    #[inline]
    pub fn may_move(&self) -> bool {
        self.is_safe
            && self.is_repeatable
            && self.retries_left() > 0
            && self.policy.is_some_and(|policy| policy.on.reset)
    }

    /// Needs of the next attempt. The client should get a response even if a probe of an ejected endpoint fails, so probes
    /// are left to requests that can be retried. For services that get none of those, a few others probe too.
    #[inline]
    pub fn needs(&self, hash: Option<u64>, rng: &mut Prng) -> AttemptNeeds {
        let probing = if self.may_move() {
            Probing::Freely
        } else if (self.is_repeatable && self.retries_left() > 0)
            || (self.is_first && rng.chance(FORCED_PROBE_SHARE))
        {
            Probing::WhenDue
        } else {
            Probing::Never
        };
        AttemptNeeds {
            probing,
            ..self.needs_of_connection(hash)
        }
    }

    /// The same for a connection of a TCP listener, whose client does not notice a failed probe.
    #[must_use]
    #[inline]
    pub const fn needs_of_connection(&self, hash: Option<u64>) -> AttemptNeeds {
        AttemptNeeds {
            hash,
            probing: Probing::WhenDue,
            reach: match self.next {
                // A response is at hand, or an endpoint has just refused: both beat a wait for `connect_timeout`.
                Some(RetryTrigger::Status | RetryTrigger::Grpc) => Preference::Refusing,
                _ if self.pauses > 0 => Preference::Refusing,
                _ => Preference::Unreachable,
            },
            avoids_failing: !self.is_first || self.is_probe,
            chosen: None,
        }
    }

    /// True if the request has tried as many endpoints in vain as it may without a pause.
    #[must_use]
    pub fn needs_pause(&self) -> bool {
        self.unseen > UNSEEN_ATTEMPTS.max(self.policy.map_or(0, |policy| policy.num_retries))
    }

    /// True if the request has waited for an endpoint to return.
    #[must_use]
    #[inline]
    pub const fn has_waited(&self) -> bool {
        self.pauses > 0
    }

    /// Counts an endpoint that a waiting request passes over, because another one is looking for its return.
    pub const fn pass_over(&mut self) {
        self.unseen += 1;
    }

    /// Forgets the failed connects of a request that waits for a leader, which has a time limit instead.
    pub const fn start_over(&mut self) {
        self.unseen = 0;
    }

    /// Counts a failed connect of a caller that has no [`RetryPolicy`] because it always tries again: a TCP listener.
    pub const fn not_connected(&mut self) {
        self.is_first = false;
        self.next = Some(RetryTrigger::Connect);
        self.unseen += 1;
    }

    /// Pause before a request that all endpoints have refused tries them again; none if it is to fail. `outage` is the time
    /// at which the last endpoint began to refuse: in a longer outage clients get their error at once. The request keeps
    /// enough of the time that is `left` to fail with its true reason.
    pub fn wait_for_return(
        &mut self,
        outage: Moment,
        left: Option<Duration>,
        now: Moment,
    ) -> Option<Duration> {
        let (first, longest) = RETURN_PAUSES;
        let pause = exponential(first, u32::from(self.pauses), longest);
        let waits = self.next == Some(RetryTrigger::Connect)
            && !self.is_probe
            && now.since(outage) < RETURN_WITHIN
            && longest * u32::from(self.pauses) < RETURN_WITHIN + 2 * longest
            && left.is_none_or(|left| left > pause + longest);
        waits.then(|| {
            self.pauses += 1;
            self.unseen = 0;
            pause
        })
    }

    /// Time limit of the next attempt, where `left` tells how long the request has.
    #[inline]
    pub fn per_try_timeout(&self, left: impl FnOnce() -> Option<Duration>) -> Option<Duration> {
        let policy = self.policy?;
        match policy.per_try {
            PerTry::Off => None,
            PerTry::After(timeout) => Some(timeout),
            PerTry::Auto => {
                // The limit is useful only if an attempt that it ends would be retried.
                let retries = self.retries_left();
                let is_useful = policy.on.per_try_timeout && self.is_repeatable && retries > 0;
                is_useful.then(left)?.map(|left| left / (retries + 1))
            }
        }
    }

    /// An attempt begins.
    #[inline]
    pub fn begin_attempt(&mut self) {
        self.is_first = false;
        self.sent = self.next.take().or(self.sent);
    }

    /// The trigger of the last retry that was sent, if there was one.
    #[must_use]
    #[inline]
    pub const fn retried_for(&self) -> Option<RetryTrigger> {
        self.sent
    }

    /// True if an earlier attempt has failed after connecting. Another failure then says little about the endpoint.
    #[must_use]
    #[inline]
    pub const fn has_failed_before(&self) -> bool {
        self.retries > 0 || self.has_reconnected
    }

    /// True if the current retry was taken from the budget.
    #[must_use]
    pub const fn holds_budget(&self) -> bool {
        self.paid.is_some()
    }

    /// The trigger under which a response would be tried again; none if it is to be kept.
    #[must_use]
    #[inline]
    pub fn retryable_answer(&self, status: u16, grpc_status: Option<u8>) -> Option<RetryTrigger> {
        self.policy?.on.answer(status, grpc_status)
    }

    /// True if every failure of an endpoint that does worse than another is retried there.
    #[must_use]
    pub fn retries_suspects(&self) -> bool {
        self.is_repeatable && self.policy.is_some_and(|policy| policy.on.suspect)
    }

    /// True if a request whose connection has just broken must stay away from the last of the `others` endpoints that it could
    /// go to, should its own turn out to be gone. A restart looks just like a crash, so only a request that was alone at its
    /// endpoint, and that is unlike what the cluster has been serving, is suspected.
    #[must_use]
    pub fn may_spread_crash(
        &self,
        (last_response, load): (&LastResponse, &Load),
        is_routine: bool,
        others: usize,
        now: Moment,
    ) -> bool {
        let was_alone = last_response.is_first_break(now) && load.waiting() == 0;
        was_alone && !is_routine && others == 1 && self.retries_suspects()
    }

    /// True if the gRPC status of a response determines whether it is retried, so that it is worth waiting for.
    #[must_use]
    #[inline]
    pub fn depends_on_grpc_status(&self) -> bool {
        self.is_repeatable
            && self.retries_left() > 0
            && self.policy.is_some_and(|policy| !policy.on.grpc.is_empty())
    }

    /// The endpoint at which the attempt before this one failed, if this one went to another: how it went there tells whose
    /// fault that was.
    #[inline]
    pub fn take_failed_elsewhere(&mut self, endpoint: usize) -> Option<usize> {
        self.failed_at.take().filter(|before| *before != endpoint)
    }

    /// An endpoint may have executed the request, and that attempt ended for `reason`.
    #[inline]
    pub const fn maybe_executed(&mut self, reason: Reason) {
        self.executed = Some(reason);
    }

    /// The reason that a client is told when its last attempt ended for `reason`. 503 means that no endpoint can have acted, so
    /// it is not said after one that may have.
    #[must_use]
    pub fn final_reason(&self, reason: Reason) -> Reason {
        match self.executed {
            Some(executed) if reason.status() == 503 => executed,
            _ => reason,
        }
    }

    /// Decides about another attempt after one that failed. `pay` asks whether the cluster can bear a retry.
    pub fn decide(
        &mut self,
        end: &AttemptResult,
        pay: impl FnOnce() -> Result<Option<Spent>, RetryVeto>,
        rng: &mut Prng,
    ) -> RetryDecision {
        match self.allow(end, pay, rng) {
            Ok((after, target)) => {
                self.next = Some(end.trigger);
                RetryDecision::Retry { after, target }
            }
            Err(veto) => RetryDecision::Stop(veto),
        }
    }

    fn allow(
        &mut self,
        end: &AttemptResult,
        pay: impl FnOnce() -> Result<Option<Spent>, RetryVeto>,
        rng: &mut Prng,
    ) -> Result<(Duration, RetryTarget), Option<RetryVeto>> {
        let is_unprocessed = matches!(end.exposure, Exposure::Stale | Exposure::Refused);
        if is_unprocessed && end.is_replayable && !self.has_reconnected {
            // The endpoint did nothing wrong, so this needs no `retry` on the route.
            self.has_reconnected = true;
            return Ok((Duration::ZERO, RetryTarget::Same(end.endpoint)));
        }
        let policy = self
            .policy
            .filter(|policy| policy.on.covers(end.trigger))
            .ok_or(None)?;
        let goes_elsewhere = end.binds_only_here && end.has_other;
        let pushback = end.pushback.filter(|_| !goes_elsewhere);
        match pushback {
            Some(Pushback::Never) => return Err(Some(RetryVeto::Pushback)),
            Some(Pushback::After(wait)) if wait > policy.retry_after_max => {
                return Err(Some(RetryVeto::Pushback));
            }
            Some(Pushback::After(_)) | None => {}
        }
        if !end.is_replayable {
            return Err(Some(RetryVeto::BodyOverflow));
        }
        if end.exposure < Exposure::Maybe {
            return self.allow_unseen(policy, end, pay);
        }
        let is_response = matches!(end.trigger, RetryTrigger::Status | RetryTrigger::Grpc);
        if self.is_in_outage && is_response && !end.has_other && self.retries_suspects() {
            return Err(None);
        }
        if self.is_probe && !end.has_other {
            return Err(Some(RetryVeto::NoOtherEndpoint));
        }
        if !self.is_repeatable {
            return Err(Some(RetryVeto::Method));
        }
        if self.retries_left() == 0 {
            return Err(Some(RetryVeto::Attempts));
        }
        let after = self.pause(policy, pushback, rng);
        if end.left.is_some_and(|left| after >= left) {
            return Err(Some(RetryVeto::Deadline));
        }
        // A connection that ended while it was idle is no sign of overload, nor is one endpoint that hangs while others respond.
        let is_stale = end.trigger == RetryTrigger::Stale;
        if !is_stale && end.trigger != RetryTrigger::Silence {
            // The attempt before this one is over; what it was granted does not count twice.
            self.paid = None;
            self.paid = pay()?;
        }
        self.retries += 1;
        self.failed_at = (!is_stale).then_some(end.endpoint);
        let or_same = (!goes_elsewhere && !self.is_probe).then_some(end.endpoint);
        self.reached = or_same.and_then(|index| u32::try_from(index).ok());
        Ok((after, RetryTarget::Other { or_same }))
    }

    /// The same for a request that no service has seen.
    fn allow_unseen(
        &mut self,
        policy: &RetryPolicy,
        end: &AttemptResult,
        pay: impl FnOnce() -> Result<Option<Spent>, RetryVeto>,
    ) -> Result<(Duration, RetryTarget), Option<RetryVeto>> {
        if policy.num_retries == 0 {
            return Err(Some(RetryVeto::Attempts));
        }
        // A sidecar that turns requests away has too many of them, and the others may have too.
        if end.exposure == Exposure::Nothing && end.trigger == RetryTrigger::Refused {
            self.paid = None;
            self.paid = pay()?;
        }
        self.unseen += 1;
        let reached = self.reached.take().map(|index| index as usize);
        let or_same = reached.filter(|index| *index != end.endpoint);
        Ok((policy.backoff_min, RetryTarget::Other { or_same }))
    }

    /// The pause before the next retry: as long as the endpoint asked for, else full jitter, which spreads a herd widest for
    /// the same mean wait. The first retry has none unless a backoff is written. Never less than `backoff_min`.
    fn pause(&self, policy: &RetryPolicy, pushback: Option<Pushback>, rng: &mut Prng) -> Duration {
        match pushback {
            Some(Pushback::After(wait)) => {
                (wait.max(policy.backoff_min)).mul_f64(1.0 + PUSHBACK_JITTER * rng.unit())
            }
            Some(Pushback::Never) | None if self.retries == 0 && !self.backs_off_first => policy.backoff_min,
            Some(Pushback::Never) | None => {
                let longest = exponential(policy.backoff_base, self.retries, policy.backoff_max);
                policy.backoff_min.saturating_add(longest.mul_f64(rng.unit()))
            }
        }
    }

    const fn retries_left(&self) -> u32 {
        match self.policy {
            Some(policy) => policy.num_retries.saturating_sub(self.retries),
            None => 0,
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn policy(num_retries: u32) -> RetryPolicy {
        RetryPolicy {
            num_retries,
            on: RetryOn {
                connect_failure: true,
                refused_stream: true,
                reset: true,
                gateway_error: true,
                per_try_timeout: true,
                ..RetryOn::default()
            },
            per_try: PerTry::Auto,
            backoff_min: Duration::ZERO,
            backoff_base: 25 * MILLI,
            backoff_max: 250 * MILLI,
            retry_after_max: 1000 * MILLI,
        }
    }

    fn end(exposure: Exposure, trigger: RetryTrigger) -> AttemptResult {
        AttemptResult {
            endpoint: 7,
            exposure,
            trigger,
            pushback: None,
            binds_only_here: false,
            has_other: true,
            is_replayable: true,
            left: None,
        }
    }

    const REFUSED: AttemptResult = AttemptResult {
        endpoint: 7,
        exposure: Exposure::Nothing,
        trigger: RetryTrigger::Connect,
        pushback: None,
        binds_only_here: false,
        has_other: true,
        is_replayable: true,
        left: None,
    };

    fn decide(state: &mut RetryState<'_>, end: &AttemptResult) -> RetryDecision {
        state.begin_attempt();
        state.decide(end, || Ok(None), &mut Prng::new(1))
    }

    fn stop(veto: RetryVeto) -> RetryDecision {
        RetryDecision::Stop(Some(veto))
    }

    fn elsewhere(or_same: Option<usize>) -> RetryDecision {
        RetryDecision::Retry {
            after: Duration::ZERO,
            target: RetryTarget::Other { or_same },
        }
    }

    #[test]
    fn what_no_endpoint_has_seen_goes_to_others_whatever_its_method_and_unpaid() {
        let policy = policy(1);
        let mut state = RetryState::new(Some(&policy), false);
        for _ in 0..UNSEEN_ATTEMPTS {
            let decision = state.decide(&REFUSED, || panic!("it costs nothing"), &mut Prng::new(1));
            assert_eq!(decision, elsewhere(None));
        }
        assert!(!state.needs_pause());
        decide(&mut state, &REFUSED);
        assert!(state.needs_pause());
        assert!(!state.has_failed_before());
    }

    #[test]
    fn an_idle_connection_that_was_gone_is_replaced_once_even_without_a_policy() {
        let mut state = RetryState::new(None, false);
        let stale = end(Exposure::Stale, RetryTrigger::Stale);
        let again = RetryDecision::Retry {
            after: Duration::ZERO,
            target: RetryTarget::Same(7),
        };
        assert_eq!(decide(&mut state, &stale), again);
        assert_eq!(decide(&mut state, &stale), RetryDecision::Stop(None));
    }

    #[test]
    fn nothing_is_sent_again_without_the_beginning_of_its_content() {
        let policy = policy(3);
        for (exposure, trigger) in [
            (Exposure::Nothing, RetryTrigger::Connect),
            (Exposure::Stale, RetryTrigger::Stale),
            (Exposure::Refused, RetryTrigger::Refused),
            (Exposure::Maybe, RetryTrigger::Reset),
        ] {
            let lost = AttemptResult {
                is_replayable: false,
                ..end(exposure, trigger)
            };
            let mut state = RetryState::new(Some(&policy), true);
            assert_eq!(
                decide(&mut state, &lost),
                stop(RetryVeto::BodyOverflow),
                "{exposure:?}"
            );
        }
    }

    #[test]
    fn what_may_have_been_executed_is_sent_again_if_it_may_be_as_often_as_the_route_says() {
        let policy = policy(1);
        let reset = end(Exposure::Maybe, RetryTrigger::Reset);
        let mut once = RetryState::new(Some(&policy), false);
        assert_eq!(decide(&mut once, &reset), stop(RetryVeto::Method));
        let mut state = RetryState::new(Some(&policy), true);
        assert_eq!(decide(&mut state, &reset), elsewhere(Some(7)));
        assert_eq!(decide(&mut state, &reset), stop(RetryVeto::Attempts));
        assert_eq!(state.retried_for(), Some(RetryTrigger::Reset));
        let mut poor = RetryState::new(Some(&policy), true);
        let refused = || Err(RetryVeto::from(Denied::Spent));
        let decision = poor.decide(&reset, refused, &mut Prng::new(1));
        assert_eq!(decision, stop(RetryVeto::Budget));
    }

    #[test]
    fn a_failure_that_the_route_does_not_name_is_not_retried() {
        let mut policy = policy(1);
        policy.on.reset = false;
        let mut state = RetryState::new(Some(&policy), true);
        let reset = end(Exposure::Maybe, RetryTrigger::Reset);
        assert_eq!(decide(&mut state, &reset), RetryDecision::Stop(None));
        assert_eq!(state.retryable_answer(503, None), Some(RetryTrigger::Status));
        assert_eq!(state.retryable_answer(500, Some(14)), None);
    }

    #[test]
    fn the_first_retry_is_immediate_and_later_ones_use_their_whole_range() {
        let policy = policy(9);
        let reset = end(Exposure::Maybe, RetryTrigger::Reset);
        let mut longest = [Duration::ZERO; 4];
        for seed in 0..500 {
            let mut state = RetryState::new(Some(&policy), true);
            let mut rng = Prng::new(seed);
            for longest in &mut longest {
                let RetryDecision::Retry { after, .. } = state.decide(&reset, || Ok(None), &mut rng) else {
                    panic!("there are retries left");
                };
                *longest = after.max(*longest);
            }
        }
        assert_eq!(longest[0], Duration::ZERO);
        for (longest, most) in longest[1..].iter().zip([50, 100, 200]) {
            let most = most * MILLI;
            assert!(
                *longest <= most && *longest > most.mul_f64(0.98),
                "{longest:?} of {most:?}"
            );
        }
    }

    #[test]
    fn the_wait_that_an_endpoint_asks_for_is_kept_or_there_is_no_retry() {
        let policy = policy(1);
        let asked = |pushback, left| {
            let end = AttemptResult {
                pushback: Some(pushback),
                left,
                ..end(Exposure::Maybe, RetryTrigger::Status)
            };
            decide(&mut RetryState::new(Some(&policy), true), &end)
        };
        let RetryDecision::Retry { after, .. } = asked(Pushback::After(800 * MILLI), None) else {
            panic!("it is short enough");
        };
        assert!((800 * MILLI..=960 * MILLI).contains(&after), "{after:?}");
        let vetoes = [
            (Pushback::Never, None, RetryVeto::Pushback),
            (Pushback::After(1001 * MILLI), None, RetryVeto::Pushback),
            (
                Pushback::After(800 * MILLI),
                Some(800 * MILLI),
                RetryVeto::Deadline,
            ),
        ];
        for (pushback, left, veto) in vetoes {
            assert_eq!(asked(pushback, left), stop(veto));
        }
    }

    #[test]
    fn a_wait_that_binds_one_endpoint_does_not_delay_the_retry_at_another() {
        let policy = policy(1);
        let asked = |has_other| {
            let end = AttemptResult {
                pushback: Some(Pushback::After(30_000 * MILLI)),
                binds_only_here: true,
                has_other,
                ..end(Exposure::Maybe, RetryTrigger::Status)
            };
            decide(&mut RetryState::new(Some(&policy), true), &end)
        };
        assert_eq!(asked(true), elsewhere(None));
        assert_eq!(asked(false), stop(RetryVeto::Pushback));
    }

    #[test]
    fn the_wait_for_a_return_ends_with_the_outage_and_before_the_timeout() {
        let policy = policy(1);
        let waited = |outage: Duration, timeout: Duration, is_renewed: bool| {
            let mut state = RetryState::new(Some(&policy), false);
            decide(&mut state, &REFUSED);
            let (start, mut waited) = (Moment::ZERO.plus(outage), Duration::ZERO);
            loop {
                let now = start.plus(waited);
                let since = if is_renewed { now } else { Moment::ZERO };
                match state.wait_for_return(since, Some(timeout - waited), now) {
                    Some(pause) => waited += pause,
                    None => return waited.as_millis(),
                }
            }
        };
        let minute = 60_000 * MILLI;
        assert_eq!(waited(Duration::ZERO, minute, false), 2075);
        assert_eq!(
            waited(Duration::ZERO, minute, true),
            2075,
            "one endpoint after the other begins to refuse"
        );
        assert_eq!(waited(1500 * MILLI, minute, false), 575);
        assert_eq!(waited(2000 * MILLI, minute, false), 0);
        assert_eq!(waited(Duration::ZERO, 500 * MILLI, false), 375);
    }

    #[test]
    fn probes_are_left_to_requests_that_can_be_tried_again_and_to_a_few_others() {
        let policy = policy(1);
        let mut rng = Prng::new(1);
        let share = |is_repeatable, rng: &mut Prng| {
            let state = RetryState::new(Some(&policy), is_repeatable);
            (0..1000)
                .filter(|_| state.needs(None, rng).probing != Probing::Never)
                .count()
        };
        assert_eq!(share(true, &mut rng), 1000);
        assert!((20..100).contains(&share(false, &mut rng)));
        let mut last = RetryState::new(Some(&policy), true);
        decide(&mut last, &end(Exposure::Maybe, RetryTrigger::Reset));
        assert_eq!(
            last.needs(None, &mut rng).probing,
            Probing::Never,
            "there is no further try"
        );
    }

    #[test]
    fn a_try_gets_its_share_of_the_time_only_if_there_can_be_another_one() {
        let policy = policy(1);
        let share = |is_repeatable| {
            let state = RetryState::new(Some(&policy), is_repeatable);
            state.per_try_timeout(|| Some(1000 * MILLI))
        };
        assert_eq!(share(true), Some(500 * MILLI));
        assert_eq!(share(false), None);
    }

    #[test]
    fn an_endpoint_is_asked_again_when_all_have_been() {
        let ask = |same: Option<usize>| same.ok_or(NoPick::AllTried);
        let other = |or_same| Some(RetryTarget::Other { or_same });
        assert_eq!(RetryTarget::find(other(Some(3)), ask), Ok(3));
        assert_eq!(RetryTarget::find(other(None), ask), Err(NoPick::AllTried));
        let gone = |same: Option<usize>| same.map_or(Ok(5), |_| Err(NoPick::AtLimit));
        assert_eq!(RetryTarget::find(Some(RetryTarget::Same(3)), gone), Ok(5));
    }

    #[test]
    fn nobody_is_told_that_nothing_happened_if_something_may_have() {
        let mut state = RetryState::new(None, false);
        assert_eq!(state.final_reason(Reason::ConnectFailed), Reason::ConnectFailed);
        state.maybe_executed(Reason::UpstreamReset);
        assert_eq!(state.final_reason(Reason::ConnectFailed), Reason::UpstreamReset);
        assert_eq!(
            state.final_reason(Reason::UpstreamTimeout),
            Reason::UpstreamTimeout
        );
    }
}
