//! Whether a response may be stored (RFC 9111 §3), and how a 304 updates one.
//!
//! Invariant: no setting of a route reaches the rules about privacy. A lifetime that the route supplies is no consent of the service, so
//! it applies only among requests that cannot be told apart.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_headers::{HeaderLine, Headers, date};
use bellwether_telemetry::NotStored;

use crate::audience::Audience;
use crate::directives::{self, Directives};
use crate::freshness::{Freshness, Settings, StaleUse};
use crate::vary::Vary;

/// The longest time for which one fetch holds other requests.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// A response and the circumstances of its request.
#[derive(Debug, Clone, Copy)]
pub struct Exchange<'a> {
    pub status: u16,
    pub headers: &'a Headers,
    pub audience: Audience,
    pub requested: Moment,
    pub received: Moment,
    /// The time since 1970 at which it was received.
    pub wall: Duration,
}

/// The terms on which a response may be reused.
#[derive(Debug, Clone)]
pub struct Terms {
    pub freshness: Freshness,
    /// The widest audience that may get it. A page that was made for strangers would make a user appear to be logged out.
    pub audience: Audience,
    pub(crate) vary: Option<Arc<Vary>>,
    pub(crate) requested: Moment,
}

impl Terms {
    /// How long a fetch of its successor may take before that counts as a hang.
    #[must_use]
    pub fn patience(&self) -> Duration {
        PATIENCE.max(2 * self.freshness.received.since(self.requested))
    }
}

/// Decides whether a response may be stored.
///
/// # Errors
/// The reason why it may not.
pub fn judge(exchange: &Exchange<'_>, settings: &Settings) -> Result<Terms, NotStored> {
    let headers = exchange.headers;
    let said = Directives::of(headers).or(Err(NotStored::Malformed))?;
    if said.no_store {
        return Err(NotStored::NoStore);
    }
    if said.private || headers.contains_key("x-bellwether-session") {
        return Err(NotStored::Private);
    }
    if headers.contains_key("set-cookie") || headers.contains_key("set-cookie2") {
        return Err(NotStored::SetCookie);
    }
    let vary = Vary::of(headers)?;
    if is_event_stream(headers) {
        return Err(NotStored::Stream);
    }
    let freshness = freshness(exchange, &said);
    let is_stated = freshness.lifetime.is_some();
    if !may_be_stored(exchange.status) || !(is_stated || takes_ttl(exchange.status)) {
        return Err(NotStored::Status);
    }
    let can_be_revalidated =
        is_stated && (headers.contains_key("etag") || headers.contains_key("last-modified"));
    if !(freshness.is_shareable(settings) || freshness.is_kept_for_errors(settings) || can_be_revalidated) {
        return Err(if is_stated {
            NotStored::Expired
        } else {
            NotStored::NoLifetime
        });
    }
    // Frameworks add `public` to every download, even after checking a login. So it lets users have what a stranger has got, but
    // not the other way round.
    let (from, audience) = match freshness.allows_reuse() {
        // No route can give it a lifetime, so each use is confirmed by the service.
        false
            if freshness.lifetime.is_some()
                && freshness.stale_use == StaleUse::Nobody
                && identifies_content(headers) =>
        {
            (Audience::Unfamiliar, Audience::Unfamiliar)
        }
        false => (Audience::Anonymous, Audience::Anonymous),
        true if said.s_maxage.is_some() && !is_prerendered(headers) => {
            (Audience::Credentialed, Audience::Credentialed)
        }
        true if said.public || said.s_maxage.is_some() => (Audience::Unfamiliar, Audience::Credentialed),
        true => (Audience::Unfamiliar, Audience::Unfamiliar),
    };
    if exchange.audience > from {
        return Err(NotStored::Credentials);
    }
    Ok(Terms {
        freshness,
        audience,
        vary,
        requested: exchange.requested,
    })
}

/// True for a static page of Next.js, which gets `s-maxage` even if middleware has checked a login.
fn is_prerendered(headers: &Headers) -> bool {
    headers.contains_key("x-nextjs-cache") || headers.contains_key("x-nextjs-prerender")
}

/// True if a 304 would show that another request has the same content. A date or a version number may be equal for two tenants.
fn identifies_content(headers: &Headers) -> bool {
    let is_of_version = |byte: &u8| byte.is_ascii_digit() || b"W/\"v.".contains(byte);
    (headers.get("etag")).is_some_and(|tag| !tag.as_bytes().iter().all(is_of_version))
}

/// True if a response says that it will stay the same for a while, as a maintenance page may.
#[must_use]
pub fn is_lasting(headers: &Headers) -> bool {
    Directives::of(headers).is_ok_and(|said| said.s_maxage.or(said.max_age) > Some(Duration::ZERO))
}

/// False for statuses that describe one request or one client rather than the resource. RFC 6585 forbids storing the last four.
const fn may_be_stored(status: u16) -> bool {
    !matches!(status, ..200 | 206 | 304 | 407 | 408 | 411..=413 | 416 | 417 | 421 | 428 | 429 | 431 | 511)
}

/// True for the statuses that may be cached without a stated lifetime (RFC 9110 §15.1), except for the server error 501.
const fn takes_ttl(status: u16) -> bool {
    matches!(status, 200 | 203 | 204 | 300 | 301 | 308 | 404 | 405 | 410 | 414)
}

fn is_event_stream(headers: &Headers) -> bool {
    let start = |kind: &[u8]| {
        kind.get(..17)
            .is_some_and(|kind| kind.eq_ignore_ascii_case(b"text/event-stream"))
    };
    headers
        .get("content-type")
        .is_some_and(|kind| start(kind.as_bytes()))
}

fn freshness(exchange: &Exchange<'_>, said: &Directives) -> Freshness {
    let headers = exchange.headers;
    let date = date::in_header(headers, http::header::DATE);
    let mut is_stale_forbidden = said.no_cache || said.must_revalidate;
    let mut lifetime = said.s_maxage.or(said.max_age);
    if said.no_cache {
        lifetime = Some(Duration::ZERO);
    } else if lifetime.is_none() && headers.contains_key("expires") {
        // An invalid date, such as the customary 0, means that the response has expired (RFC 9111 §5.3).
        let expires = date::in_header(headers, http::header::EXPIRES);
        is_stale_forbidden |= expires.is_none();
        lifetime = Some(
            expires
                .unwrap_or_default()
                .saturating_sub(date.unwrap_or(exchange.wall)),
        );
    }
    // RFC 9111 §5.1 says to use the first value of `Age`, and to ignore an invalid one.
    let first_age = headers
        .get("age")
        .and_then(|line| directives::elements(line.as_bytes()).next());
    let age = first_age.and_then(directives::seconds).unwrap_or_default();
    // A date is rounded down to the second, so only the end of that second proves an age.
    let by_date = date.map_or(Duration::ZERO, |date| {
        exchange.wall.saturating_sub(date + Duration::from_secs(1))
    });
    Freshness {
        lifetime,
        reported_age: age.max(by_date),
        initial_age: (age + exchange.received.since(exchange.requested)).max(by_date),
        received: exchange.received,
        stale_use: match (is_stale_forbidden, said.s_maxage) {
            (true, _) => StaleUse::Nobody,
            (false, Some(_)) => StaleUse::Response,
            (false, None) => StaleUse::ResponseOrRoute,
        },
        stale_while_revalidate: said.stale_while_revalidate,
        stale_if_error: said.stale_if_error,
    }
}

/// The headers of a stored response after a 304 has confirmed it (RFC 9111 §3.2).
#[must_use]
pub fn merge_not_modified(stored: &Headers, confirmation: &Headers) -> Headers {
    // These describe the stored bytes. Apache, for one, leaves the suffix of a compressed response out of the tag in its 304.
    let is_fixed = |line: &HeaderLine<'_>| {
        ["content-length", "content-encoding", "content-range", "etag"]
            .iter()
            .any(|name| line.is(name))
    };
    let mut update = confirmation.clone();
    update.retain(|line| !is_fixed(&line));
    let mut merged = stored.clone();
    // An old date would make the confirmed response look old.
    merged
        .retain(|old| !old.is("date") && !update.lines().any(|new| new.name.eq_ignore_ascii_case(old.name)));
    // Some servers leave a part of `Vary` out of a 304, but the stored body still depends on it.
    if update.contains_key("vary") {
        let mut earlier = stored.clone();
        earlier.retain(|old| old.is("vary") && !update.get_all("vary").any(|new| new == old.value));
        update.append_all(&earlier);
    }
    merged.append_all(&update);
    merged
}
