//! The age of a response, and when it may be used (RFC 9111 §4.2 and RFC 5861).
//!
//! An entry keeps only what its response has said. The route's settings are applied at each use, so a reload that changes them
//! takes effect at once.

use std::time::Duration;

use bellwether_core::{Moment, Reason};

use crate::request::Wishes;

/// How long an expired response stands in for a service that cannot be reached, unless something else is stated. RFC 9111
/// §4.2.4 allows that without permission. A minute covers a restart, and does not hide a real outage for long.
const WHILE_UNREACHABLE: Duration = Duration::from_secs(60);

/// The cache settings of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    pub ttl: Option<Duration>,
    pub stale_if_error: StaleIfError,
    pub stale_while_revalidate: Duration,
    pub max_response_size: u64,
    /// The size of the whole cache.
    pub max_size: u64,
}

impl Settings {
    /// A body that took most of the cache would evict everything else, and then perhaps still not fit.
    #[must_use]
    pub fn largest_body(&self) -> u64 {
        self.max_response_size.min(self.max_size / 2)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StaleIfError {
    Off,
    Auto,
    For(Duration),
}

/// Why the service has given no usable response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    Proxy(Reason),
    Status(u16),
}

impl Failure {
    /// None for a status that RFC 5861 §4 does not call an error.
    #[must_use]
    pub const fn of_status(status: u16) -> Option<Self> {
        match status {
            500 | 502..=504 => Some(Self::Status(status)),
            _ => None,
        }
    }

    /// None if the request itself is at fault, or a rule has refused it.
    #[must_use]
    pub fn of_reason(reason: Reason) -> Option<Self> {
        let failure = Self::Proxy(reason);
        let is_error = failure.is_unreachable()
            || matches!(
                reason,
                Reason::Overflow
                    | Reason::QueueFull
                    | Reason::QueueTimeout
                    | Reason::Overload
                    | Reason::Memory
                    | Reason::UpstreamProtocol
                    | Reason::UpstreamTimeout
                    | Reason::PerTryTimeout
                    | Reason::DeadlineExpired
                    | Reason::MaxDuration
                    | Reason::RetryExhausted
                    | Reason::LeaderChanged
                    | Reason::LeaderConflict
                    | Reason::EpochRegression
                    | Reason::StalenessUnknown
                    | Reason::Behind
            );
        is_error.then_some(failure)
    }

    const fn is_unreachable(self) -> bool {
        matches!(
            self,
            Self::Proxy(
                Reason::NoEndpoint
                    | Reason::BreakerOpen
                    | Reason::ConnectFailed
                    | Reason::ConnectTimeout
                    | Reason::TlsFailed
                    | Reason::UpstreamReset
                    | Reason::UpstreamClosed
                    | Reason::NoLeader
                    | Reason::Isolated
            )
        )
    }
}

/// Who may allow the use of a response after it has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StaleUse {
    Nobody,
    /// Only its own directives. `s-maxage` forbids stale use, but services often add `stale-while-revalidate` to it.
    Response,
    ResponseOrRoute,
}

/// What a response has said about its lifetime.
#[derive(Debug, Clone, Copy)]
pub struct Freshness {
    /// None if the route's `ttl` applies.
    pub(crate) lifetime: Option<Duration>,
    /// Its age by its own headers.
    pub(crate) reported_age: Duration,
    /// The same plus the time that it may have spent on its way.
    pub(crate) initial_age: Duration,
    pub(crate) received: Moment,
    pub(crate) stale_use: StaleUse,
    pub(crate) stale_while_revalidate: Option<Duration>,
    pub(crate) stale_if_error: Option<Duration>,
}

impl Freshness {
    #[must_use]
    pub fn age(&self, now: Moment) -> Duration {
        self.initial_age + now.since(self.received)
    }

    /// The age at which it expires. A `ttl` counts from its arrival, so that it also works for a page that is slow to render.
    fn expires_at(&self, settings: &Settings) -> Duration {
        (self.lifetime).unwrap_or_else(|| self.initial_age + settings.ttl.unwrap_or_default())
    }

    /// Seconds until it expires, which are negative afterwards.
    #[must_use]
    pub fn seconds_left(&self, settings: &Settings, now: Moment) -> i64 {
        self.expires_at(settings).as_secs().cast_signed() - self.age(now).as_secs().cast_signed()
    }

    /// True if it is fresh, and as young as the client wishes.
    #[must_use]
    pub fn is_fresh(&self, settings: &Settings, wishes: &Wishes, now: Moment) -> bool {
        let age = self.age(now);
        age + wishes.min_fresh.unwrap_or_default() < self.expires_at(settings)
            && wishes.max_age.is_none_or(|most| age < most)
            && !wishes.no_cache
    }

    /// True if it may be served while it is refreshed.
    #[must_use]
    pub fn allows_background_refresh(&self, settings: &Settings, wishes: &Wishes, now: Moment) -> bool {
        let is_demanding = wishes.no_cache || wishes.max_age.is_some() || wishes.min_fresh.is_some();
        !is_demanding && self.age(now) < self.expires_at(settings) + self.refresh_window(settings)
    }

    /// True if it may be served in place of this failure. That includes a client who has pressed reload, which sends `max-age=0`.
    #[must_use]
    pub fn covers(&self, failure: Failure, settings: &Settings, wishes: &Wishes, now: Moment) -> bool {
        let window = self.error_window(settings, failure.is_unreachable());
        !wishes.no_cache && self.age(now) < self.expires_at(settings) + window
    }

    /// True if the requests that have waited for it may have it. The time that it took does not count for them, since a
    /// request of their own would have taken as long.
    #[must_use]
    pub fn is_shareable(&self, settings: &Settings) -> bool {
        match self.lifetime {
            Some(lifetime) => self.reported_age < lifetime + self.refresh_window(settings),
            None => settings.ttl.is_some(),
        }
    }

    /// True if it arrived after this moment.
    #[must_use]
    pub fn is_newer_than(&self, moment: Moment) -> bool {
        self.received >= moment
    }

    /// True if the service itself has allowed its use for some time without being asked again.
    pub(crate) fn allows_reuse(&self) -> bool {
        let stale = self.window(
            self.stale_while_revalidate.max(self.stale_if_error),
            Duration::ZERO,
        );
        self.lifetime
            .is_some_and(|lifetime| !(lifetime + stale).is_zero())
    }

    /// True if somebody has asked for it to be kept for errors.
    pub(crate) fn is_kept_for_errors(&self, settings: &Settings) -> bool {
        !self.error_window(settings, false).is_zero()
    }

    fn refresh_window(&self, settings: &Settings) -> Duration {
        // A response without any lifetime is stored only for outages.
        if self.lifetime.is_none() && settings.ttl.is_none() {
            return Duration::ZERO;
        }
        self.window(self.stale_while_revalidate, settings.stale_while_revalidate)
    }

    fn error_window(&self, settings: &Settings, is_unreachable: bool) -> Duration {
        match settings.stale_if_error {
            StaleIfError::Off => Duration::ZERO,
            StaleIfError::Auto if is_unreachable => self.window(self.stale_if_error, WHILE_UNREACHABLE),
            StaleIfError::Auto => self.window(self.stale_if_error, Duration::ZERO),
            StaleIfError::For(window) => self.window(self.stale_if_error, window),
        }
    }

    fn window(&self, of_response: Option<Duration>, of_route: Duration) -> Duration {
        match self.stale_use {
            StaleUse::Nobody => Duration::ZERO,
            StaleUse::Response => of_response.unwrap_or_default(),
            StaleUse::ResponseOrRoute => of_response.unwrap_or(of_route),
        }
    }
}
