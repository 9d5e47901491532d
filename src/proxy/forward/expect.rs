//! `Expect: 100-continue`: the endpoint decides whether the client sends its body.
//!
//! A service that refuses a request by its head (401, 413, a redirect to another host) saves the client the upload, so the
//! expectation is passed on (RFC 9110 §10.1.1). An endpoint that does not react gets the body after a while, as from the
//! client itself, and is not waited for again until it has reacted once.

use std::time::Duration;

use http::{HeaderName, HeaderValue, header};

use crate::request::cx::RequestCx;
use bellwether_cluster::Endpoint;
use bellwether_net::wheel::Timer;

/// Header that passes the expectation on.
pub(crate) const EXPECT: (HeaderName, HeaderValue) =
    (header::EXPECT, HeaderValue::from_static("100-continue"));

/// Time that an endpoint has for its 100. Most clients send after a second without one, and some never do.
const CONTINUE_TIMEOUT: Duration = Duration::from_millis(400);

/// Makes the client wait for the endpoint's 100. The timer that is returned ends that, unless [`settle`] does: at most half
/// of the time for the response is spent on it.
pub(crate) fn ask(cx: &RequestCx, endpoint: &Endpoint) -> Option<Timer> {
    if !cx.replay.awaits_continue() || endpoint.state.ignores_expect() {
        return None;
    }
    cx.replay.withhold_continue(true);
    let wheel = &cx.worker.tools.wheel;
    let now = wheel.now();
    let left = cx.time.timer.deadline();
    let timer = wheel.timer();
    timer.set(now.plus(left.map_or(CONTINUE_TIMEOUT, |ends| CONTINUE_TIMEOUT.min(ends.since(now) / 2))));
    Some(timer)
}

/// Lets the client send: the endpoint has asked for the body, or has not reacted in time.
pub(crate) fn settle(cx: &RequestCx, endpoint: &Endpoint, is_answered: bool) {
    endpoint.state.set_ignores_expect(!is_answered);
    cx.replay.withhold_continue(false);
}
