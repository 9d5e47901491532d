//! A written key is exact: two values of each, and their counted effect. Then the bounds of what is automatic.
//!
//! A time is never too short, and the shorter value only has to stay below the longer one. `latency_factor` and
//! `phi_threshold` are statistical; `core` tests them in virtual time.

mod bounds;
mod lab;

use std::ops::Range;

use futures_util::StreamExt as _;

use self::lab::Count::{
    self, Events, EventsAfter, Gap, Hits, HitsAtOnce, HitsOf, PacedHits, Queued, QuietEvents, QuietGap,
    QuietTimeTo, TimeTo, TimeToRefuse,
};
use self::lab::{Lab, Script, config};

/// Keys with `@` for the value, the services, what is counted, and two values with their counts.
struct Row(
    &'static str,
    &'static [Script],
    Count,
    [(&'static str, Range<usize>); 2],
);

const fn is(count: usize) -> Range<usize> {
    count..count + 1
}

const fn from(count: usize) -> Range<usize> {
    count..usize::MAX
}

#[rustfmt::skip]
const TABLE: &[Row] = &[
    // Retries.
    Row("retry: { num_retries: @ }",
        &["u"], Hits(1), [("1", is(2)), ("4", is(5))]),
    Row("retry: { num_retries: 9, retry_on: [@] }",
        &["rue."], Hits(1), [("gateway_error", is(3)), ("5xx", is(4))]),
    Row("retry: { num_retries: 9, retry_on: [@] }",
        &["ur."], Hits(1), [("503", is(2)), ("reset", is(1))]),
    Row("retry: { methods: [@] }",
        &["u"], HitsOf("POST", "", 0), [("GET", is(1)), ("POST", is(2))]),
    Row("retry: { idempotency_key_header: @ }",
        &["u"], HitsOf("POST", "x-b: 1\r\n", 0), [("x-a", is(1)), ("x-b", is(2))]),
    Row("retry: { max_body_size: @ }",
        &["u"], HitsOf("PUT", "", 99_000), [("64KiB", is(1)), ("128KiB", is(2))]),
    Row("retry: { retry_after_max: @ }",
        &["w"], Hits(1), [("500ms", is(1)), ("2s", is(2))]),
    Row("retry: { per_try_timeout: @ }",
        &["h."], Gap(0, 1), [("500ms", 100..2000), ("2500ms", from(2000))]),
    Row("retry: { backoff: { min: @ } }",
        &["u"], Gap(0, 1), [("200ms", 200..2000), ("2s", from(2000))]),
    Row("retry: { num_retries: 10, backoff: { base: @ } }",
        &["u"], Gap(0, 10), [("1ms", 0..2000), ("200ms", from(2000))]),
    Row("retry: { num_retries: 10, backoff: { base: 1s, max: @ } }",
        &["u"], Gap(0, 10), [("1ms", 0..2000), ("1600ms", from(2000))]),
    Row("circuit_breaker: off | retry_budget: { percent: @, min_per_second: 0 }",
        &["u"], Hits(20), [("25%", is(25)), ("50%", is(30))]),
    Row("circuit_breaker: off | retry_budget: { percent: 0%, min_per_second: @ }",
        &["u"], Hits(25), [("1", is(35)), ("2", is(45))]),
    Row("circuit_breaker: off | retry_budget: { percent: 0%, min_per_second: 1, window: @ }",
        &["u"], Hits(25), [("12s", is(37)), ("20s", is(45))]),
    // Circuit breakers.
    Row("retry: off, circuit_breaker: { consecutive_failures: @, open_duration: 1m }",
        &["e"], PacedHits(30, 100), [("2", is(2)), ("28", is(28))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 2, open_duration: 1m, mode: @ }",
        &["e"], Hits(9), [("enforce", is(2)), ("observe", is(9))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 25, open_duration: 1m, scope: @ } | IN_TURN, outlier_detection: off",
        &["e", "."], Hits(60), [("route", is(30)), ("endpoint", is(25))]),
    Row("retry: off, circuit_breaker: { failure_rate: @, min_requests: 5, open_duration: 1m }",
        &["......e"], Hits(30), [("25%", is(8)), ("75%", is(24))]),
    Row("retry: off, circuit_breaker: { min_requests: @, open_duration: 1m }",
        &["e"], PacedHits(30, 100), [("3", is(3)), ("28", is(28))]),
    Row("retry: off, circuit_breaker: { min_requests: @, open_duration: 1m, scope: endpoint }",
        &["e"], Hits(30), [("3", is(3)), ("12", is(12))]),
    Row("retry: off, circuit_breaker: { min_requests: 4, open_duration: 1m, window: @ }",
        &["e"], PacedHits(6, 300), [("500ms", is(6)), ("1m", is(4))]),
    Row("retry: off, circuit_breaker: { slow_call_rate: @, slow_call_duration: 390ms, min_requests: 2, failure_rate: off, open_duration: 1m }",
        &["eees"], Hits(8), [("25%", is(4)), ("50%", is(6))]),
    Row("retry: off, circuit_breaker: { slow_call_rate: 50%, slow_call_duration: @, min_requests: 2, open_duration: 1m }",
        &["s"], Hits(4), [("100ms", is(2)), ("9s", is(4))]),
    Row("retry: off, circuit_breaker: { outage: @ }",
        &["e"], TimeTo("open", 0), [("500ms", 490..2990), ("3s", from(2990))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 1, open_duration: @ }",
        &["e"], Gap(1, 2), [("200ms", 190..1990), ("2s", from(1990))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 1, open_duration: 200ms, max_open_duration: @ }",
        &["e"], Gap(3, 4), [("200ms", 190..1590), ("9s", from(1590))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 2, open_duration: 10ms, half_open_requests: @ }",
        &["ee..e."], Events("open", 6), [("2", is(1)), ("3", is(2))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 1, open_duration: 10ms, half_open_max_in_flight: @ }",
        &["eh"], HitsAtOnce(9), [("2", is(2)), ("5", is(5))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 1, open_duration: 10ms, ramp: @ }",
        &["e."], TimeTo("closed", 3), [("200ms", 190..2490), ("2500ms", from(2490))]),
    Row("retry: off, circuit_breaker: { consecutive_failures: 3, open_duration: 1m }, failure_when: { @ }",
        &["w"], Hits(9), [("status: [503]", is(3)), ("", is(9))]),
    // Ejection.
    Row("retry: off, circuit_breaker: off, failure_when: { @ } | IN_TURN, outlier_detection: { consecutive_5xx: 3, LONG }",
        &["f", "."], Hits(20), [("", is(3)), ("status: [500]", is(10))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_5xx: @, LONG }",
        &["reue", ".", "."], Hits(75), [("1", is(1)), ("20", is(20))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_gateway_errors: @, LONG }",
        &["rueu", ".", "."], Hits(75), [("2", is(2)), ("12", is(15))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_local_errors: @, LONG }",
        &["r", ".", "."], Hits(75), [("1", is(1)), ("12", is(12))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_5xx: 2, LONG, mode: @ }",
        &["e", "."], Hits(20), [("enforce", is(2)), ("observe", is(10))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { failure_rate: @, min_requests: 5, LONG }",
        &["......e", "."], Hits(60), [("25%", is(8)), ("75%", is(24))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { min_requests: @, LONG }",
        &["e", "."], Hits(60), [("3", is(3)), ("25", is(25))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { min_requests: 4, window: @, LONG }",
        &["e", "."], PacedHits(12, 150), [("500ms", is(6)), ("1m", is(4))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_5xx: 1, max_ejection_percent: @, LONG }",
        &["e", "e", "e", "e"], EventsAfter("ejected", 9), [("10%", is(0)), ("75%", is(3))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_5xx: 1, LONG, @ }",
        &["e", "e", "e", "e"], EventsAfter("ejected", 9), [("mode: enforce", is(2)), ("max_ejection_percent: 100%", is(4))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { base_ejection_time: @, consecutive_5xx: 1 }",
        &["e", "."], Gap(0, 1), [("200ms", 190..2990), ("3s", from(2990))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { base_ejection_time: 100ms, consecutive_5xx: @ }",
        &["e", "."], Events("ejected", 6), [("2", is(3)), ("3", is(2))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { base_ejection_time: 1s, max_ejection_time: @, consecutive_5xx: 1 }",
        &["e", "."], Gap(3, 4), [("1s", 990..3990), ("9s", from(3990))]),
    Row("retry: off, circuit_breaker: off | IN_TURN, outlier_detection: { consecutive_5xx: 1, LONG, rehearsals: @ }",
        &["e", "."], PacedHits(20, 50), [("false", is(1)), ("true", from(2))]),
    // Health checks and heartbeats.
    Row("| health_check: { path: /, interval: @ }",
        &["u."], QuietGap(0, 2), [("200ms", 400..3000), ("1500ms", from(3000))]),
    Row("| health_check: { path: /, interval: 50ms, timeout: @ }",
        &["h"], QuietGap(0, 1), [("500ms", 100..2500), ("3s", from(2500))]),
    Row("| health_check: { path: /, interval: 10ms, unhealthy_threshold: @ }",
        &[".u..uu..uuu..uuuu."], QuietEvents("down", 18), [("2", is(3)), ("4", is(1))]),
    Row("| health_check: { path: /, interval: 10ms, unhealthy_threshold: 1, healthy_threshold: @ }",
        &["u.u..u...u....u"], QuietEvents("down", 16), [("1", is(5)), ("4", is(2))]),
    Row("| heartbeat: { interval: @ }",
        &["."], QuietGap(0, 2), [("100ms", 0..2000), ("1500ms", from(2000))]),
    Row("| heartbeat: { interval: 50ms, source: @ }",
        &["."], PacedHits(1, 1500), [("push", is(1)), ("probe", from(2))]),
    Row("| heartbeat: { interval: 100ms, timeout: @ }",
        &["...h", "."], QuietTimeTo("down", 2), [("1s", 990..3990), ("4s", from(3990))]),
    Row("| heartbeat: { interval: 100ms, acceptable_pause: @ }",
        &["...h", "."], QuietTimeTo("down", 2), [("500ms", 500..4000), ("4s", from(4000))]),
    // Weights, limits and queues.
    Row("| | weight: @",
        &["s", "."], Hits(12), [("1", is(6)), ("2", is(8))]),
    Row("| | weight: @",
        &[".", "."], Hits(100), [("3", is(75)), ("99", is(99))]),
    Row("max_in_flight: @",
        &["h"], HitsAtOnce(40), [("10", is(10)), ("30", is(30))]),
    Row("max_in_flight: 20, priority: @",
        &["h"], HitsAtOnce(30), [("low", is(14)), ("critical", is(22))]),
    Row("| limits: { max_in_flight: @, max_queue: 0 }",
        &["h"], HitsAtOnce(40), [("10", is(10)), ("30", is(30))]),
    Row("| limits: { max_in_flight_per_endpoint: @, max_queue: 0 }",
        &["h"], HitsAtOnce(40), [("10", is(10)), ("30", is(30))]),
    Row("| limits: { max_in_flight: 1, max_queue: @, queue_timeout: 2s }",
        &["h"], Queued(20), [("3", is(3)), ("12", is(12))]),
    Row("timeout: 9s | limits: { max_in_flight: 1, queue_timeout: @ }",
        &["h"], TimeToRefuse(3), [("200ms", 190..2990), ("3s", from(2990))]),
    Row("retry: off | IN_TURN, outlier_detection: { consecutive_5xx: 1, LONG }, panic: { threshold: @ }",
        &["e.", "."], Hits(20), [("0%", is(1)), ("50%", is(10))]),
    Row("retry: off | outlier_detection: { consecutive_5xx: 1, max_ejection_percent: 100%, LONG }, panic: { to: @ }",
        &["e."], Hits(5), [("reject", is(1)), ("all", is(5))]),
];

#[tokio::test]
async fn each_key_does_what_is_written() {
    let cases = TABLE
        .iter()
        .flat_map(|row| row.3.iter().map(move |value| (row, value)));
    let runs =
        futures_util::stream::iter(cases).map(async |(Row(keys, scripts, count, _), (value, expected))| {
            let keys = keys
                .replace('@', value)
                .replace("IN_TURN", "load_balancing: round_robin, slow_start: off")
                .replace("LONG", "base_ejection_time: 1m");
            let seen = Lab::start(&keys, scripts).await.count(*count).await;
            (!expected.contains(&seen)).then(|| format!("{keys}: {count:?} is {seen}, not {expected:?}"))
        });
    let results: Vec<_> = runs.buffer_unordered(6).collect().await;
    let wrong: Vec<_> = results.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn a_reload_that_only_writes_a_default_makes_it_exact() {
    let route = "retry: off, circuit_breaker: off | load_balancing: round_robin";
    let lab = Lab::start(route, &["u", "u"]).await;
    assert_eq!(lab.count(EventsAfter("ejected", 20)).await, 0, "none does better");
    let keys = format!("{route}, outlier_detection: {{ consecutive_gateway_errors: 5 }}");
    lab.proxy.reload(&config(&keys, &lab.services)).await;
    // A further reload leaves the cluster as it is.
    lab.proxy
        .reload(&config(&format!("timeout: 9s, {keys}"), &lab.services))
        .await;
    assert_eq!(lab.count(EventsAfter("ejected", 8)).await, 0);
    assert_eq!(lab.count(EventsAfter("ejected", 2)).await, 1);
}
