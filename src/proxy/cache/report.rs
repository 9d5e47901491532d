//! Tells the metrics and `status` what the cache could not do.

use bellwether_cache::Failure;
use bellwether_core::status::Harm;
use bellwether_headers::Headers;
use bellwether_snapshot::Route;
use bellwether_telemetry::NotStored;

use super::lookup::Lookup;
use super::obstacles;
use crate::request::cx::RequestCx;
use crate::worker::Worker;

/// Notes that users get an old response because of this failure.
pub(super) fn stale(worker: &Worker, route: &Route, failure: Failure) {
    let detail = || match failure {
        Failure::Proxy(reason) => format!("requests are failing with \"{}\"", reason.title()),
        Failure::Status(status) => format!("the service responds with status {status}"),
    };
    route
        .state
        .harm()
        .note(Harm::StaleResponse, worker.tools.wheel.recent(), detail);
}

pub(super) fn stored(route: &Route) {
    if let Some(cache) = route.state.cache() {
        cache.note_stored();
    }
}

pub(super) fn not_stored(worker: &Worker, route: &Route, reason: NotStored) {
    refused(worker, route, reason, || None);
}

/// Notes a response that would have been stored if its request had had no credentials.
pub(super) fn excluded(lookup: &Lookup<'_>, cx: &RequestCx, headers: &Headers) {
    let explain = || obstacles::explain(lookup, cx, headers);
    refused(&cx.worker, lookup.request.route, NotStored::Credentials, explain);
}

fn refused(
    worker: &Worker,
    route: &Route,
    reason: NotStored,
    explained: impl FnOnce() -> Option<(String, String)>,
) {
    route.metrics.not_stored(worker.id, reason);
    if route
        .state
        .cache()
        .is_some_and(|cache| cache.note_refusal(reason))
    {
        let detail = || {
            let (why, remedy) =
                explained().unwrap_or_else(|| <[_; 2]>::from(explain(reason)).map(str::to_owned).into());
            format!("The latest response was not stored because {why}.\n{remedy}")
        };
        (route.state.harm()).note(Harm::NothingCached, worker.tools.wheel.recent(), detail);
    }
}

const fn explain(reason: NotStored) -> (&'static str, &'static str) {
    const IF_PUBLIC: &str = "If the page is the same for everybody, have the service send `Cache-Control: s-maxage=60` \
        or similar. Otherwise remove `cache` from the route.";
    const REMOVE: &str = "Remove `cache` from the route, unless it also has other responses.";
    match reason {
        NotStored::NoLifetime => (
            "it does not say how long it stays fresh",
            "Have the service send `Cache-Control: max-age=60` or similar, or set `cache: { ttl: 1s }` on the route.",
        ),
        NotStored::Expired => (
            "it had already expired, or says `no-cache`, and has no `ETag` with which it could be revalidated",
            "Have the service send a `max-age` above 0, and check that its clock is right. A `ttl` does not override this.",
        ),
        NotStored::NoStore => ("it says `Cache-Control: no-store`", IF_PUBLIC),
        NotStored::Private => ("it is marked as private", IF_PUBLIC),
        NotStored::SetCookie => (
            "it sets a cookie",
            "Have the service set cookies only where it needs them, for example on its login page.",
        ),
        NotStored::Credentials => (
            "its request had credentials, and the response has no `s-maxage`",
            IF_PUBLIC,
        ),
        NotStored::Vary => (
            "no other request could match its `Vary` header",
            "Have the service name only those headers in `Vary` on which the response depends.",
        ),
        NotStored::Malformed => (
            "its `Cache-Control` or `Vary` header is malformed",
            "Correct the header in the service. Directives are separated by commas, and times are whole seconds.",
        ),
        NotStored::Status => (
            "its status cannot be cached, or only with a `max-age`",
            "Check that the service responds with 200.",
        ),
        NotStored::Stream => ("it is a stream, or has trailers", REMOVE),
        NotStored::TooLarge => (
            "it is larger than `cache.max_response_size`, or than half of the cache",
            "Raise `cache.max_response_size`, and `runtime.cache.max_size` if necessary.",
        ),
        NotStored::NoRoom => (
            "responses that are being transferred occupy the whole cache, or the proxy is short of memory",
            "Raise `runtime.cache.max_size`, or give the proxy more memory.",
        ),
        NotStored::Incomplete => ("it broke off", "Look at the log of the service."),
        NotStored::Consistency => (
            "only the leader may answer such a request",
            "Lower the route's `consistency`, or set its `mode` to `ap` to allow labelled responses during an outage.",
        ),
    }
}
