use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bellwether_core::{Moment, Reason};
use bellwether_headers::Headers;
use bellwether_telemetry::NotStored;
use http::{HeaderName, HeaderValue};

use super::*;

#[path = "sharing_tests.rs"]
mod sharing;

const SETTINGS: Settings = Settings {
    ttl: None,
    stale_if_error: StaleIfError::Auto,
    stale_while_revalidate: Duration::ZERO,
    max_response_size: 16 * 1024,
    max_size: 256 * 1024,
};
const WITH_TTL: Settings = Settings {
    ttl: Some(Duration::from_secs(10)),
    ..SETTINGS
};
/// The wall clock of all exchanges: Sun, 09 Sep 2001 01:46:40 GMT.
const WALL: Duration = Duration::from_secs(1_000_000_000);

fn headers(lines: &str) -> Headers {
    let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
    pairs
        .map(|(name, value)| {
            (
                name.parse::<HeaderName>().unwrap(),
                value.parse::<HeaderValue>().unwrap(),
            )
        })
        .collect()
}

fn at(seconds: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_secs(seconds))
}

fn exchange(headers: &Headers) -> Exchange<'_> {
    Exchange {
        status: 200,
        headers,
        audience: Audience::Anonymous,
        requested: at(0),
        received: at(0),
        wall: WALL,
    }
}

fn freshness(lines: &str, settings: &Settings) -> Freshness {
    judge(&exchange(&headers(lines)), settings).unwrap().freshness
}

/// The first second at which a condition no longer holds.
fn until(holds: impl Fn(Moment) -> bool) -> u64 {
    (0..10_000).find(|second| !holds(at(*second))).unwrap()
}

#[test]
fn a_ttl_stores_nothing_that_is_private_or_malformed() {
    for (lines, reason) in [
        ("cache-control: No-Store, max-age=9", NotStored::NoStore),
        (
            "cache-control: public\ncache-control: private=\"x\"",
            NotStored::Private,
        ),
        (
            "cache-control: public, max-age=9\nset-cookie: a=b",
            NotStored::SetCookie,
        ),
        ("x-bellwether-session: token", NotStored::Private),
        ("cache-control: max-age=9; private", NotStored::Malformed),
        ("cache-control: max-age=9 private", NotStored::Malformed),
        (
            "cache-control: max-age=9, x=\"open, private",
            NotStored::Malformed,
        ),
        ("cache-control: max-age=9, max-age=10", NotStored::Malformed),
        ("cache-control: max-age=-1", NotStored::Malformed),
        ("cache-control: max-age", NotStored::Malformed),
        ("vary: accept; cookie", NotStored::Malformed),
        ("vary: accept, *", NotStored::Vary),
        ("expires: 0", NotStored::Expired),
        ("pragma: no-cache", NotStored::Expired),
        (
            "content-type: Text/Event-Stream; charset=utf-8",
            NotStored::Stream,
        ),
    ] {
        assert_eq!(
            judge(&exchange(&headers(lines)), &WITH_TTL).err(),
            Some(reason),
            "{lines}"
        );
    }
    let silent = headers("etag: \"1\"");
    assert!(judge(&exchange(&silent), &WITH_TTL).is_ok());
    assert_eq!(
        judge(&exchange(&silent), &SETTINGS).err(),
        Some(NotStored::NoLifetime)
    );
    for status in [302, 401, 403, 500, 206] {
        let exchange = Exchange {
            status,
            ..exchange(&silent)
        };
        assert_eq!(
            judge(&exchange, &WITH_TTL).err(),
            Some(NotStored::Status),
            "{status}"
        );
    }
}

#[test]
fn a_response_is_fresh_for_as_long_as_it_says() {
    const DATE: &str = "date: Sun, 09 Sep 2001 01:46:40 GMT";
    for (lines, seconds) in [
        ("cache-control: max-age=60", 60),
        ("cache-control: max-age=\"060\", s-maxage=30", 30),
        ("cache-control: max-age=60\nage: 20, 50", 40),
        (
            "cache-control: max-age=60\ndate: Sun, 09 Sep 2001 01:46:09 GMT",
            30,
        ),
        (&format!("{DATE}\nexpires: Sun, 09 Sep 2001 01:47:00 GMT"), 20),
        (&format!("{DATE}\nexpires: MON, 09 SEP 2001 01:47:00 gmt"), 20),
        (
            &format!("{DATE}\nexpires: Sun, 09 Sep 2001 01:47:00 UTC\netag: \"1\""),
            0,
        ),
        ("cache-control: no-cache, max-age=60\netag: \"1\"", 0),
        ("age: 500", 10),
    ] {
        let freshness = freshness(lines, &WITH_TTL);
        assert_eq!(
            until(|now| freshness.is_fresh(&WITH_TTL, &Wishes::default(), now)),
            seconds,
            "{lines}"
        );
    }
}

#[test]
fn an_expired_response_is_used_only_as_far_as_the_response_and_the_route_allow() {
    let route = |stale_if_error| Settings {
        stale_if_error,
        stale_while_revalidate: Duration::from_secs(5),
        ..SETTINGS
    };
    let (auto, off) = (route(StaleIfError::Auto), route(StaleIfError::Off));
    let long = route(StaleIfError::For(Duration::from_secs(500)));
    // How long it is served while it is refreshed, in place of a 503, and while the service cannot be reached.
    for (directives, settings, expected) in [
        ("max-age=10", auto, [15, 10, 70]),
        ("max-age=10", long, [15, 510, 510]),
        (
            "max-age=10, stale-if-error=20, stale-while-revalidate=1",
            long,
            [11, 30, 30],
        ),
        ("max-age=10, stale-if-error=20", off, [15, 10, 10]),
        (
            "max-age=10, must-revalidate, stale-if-error=20",
            long,
            [10, 10, 10],
        ),
        ("s-maxage=10", long, [10, 10, 10]),
        ("s-maxage=10, stale-while-revalidate=20", long, [30, 10, 10]),
        ("public", long, [0, 500, 500]),
    ] {
        let (freshness, wishes) = (
            freshness(&format!("cache-control: {directives}"), &settings),
            Wishes::default(),
        );
        let covers = |failure| until(|now| freshness.covers(failure, &settings, &wishes, now));
        let found = [
            until(|now| freshness.allows_background_refresh(&settings, &wishes, now)),
            covers(Failure::Status(503)),
            covers(Failure::Proxy(Reason::ConnectFailed)),
        ];
        assert_eq!(found, expected, "{directives}");
    }
    for refusal in [
        Reason::Denied,
        Reason::RateLimited,
        Reason::AuthUnavailable,
        Reason::ClientProtocol,
    ] {
        assert_eq!(Failure::of_reason(refusal), None);
    }
}

#[test]
fn a_304_changes_neither_the_bytes_nor_what_they_depend_on() {
    let stored = headers("etag: \"1-gzip\"\ncontent-length: 9\nvary: cookie, accept\nx-a: old\nx-b: kept");
    let merged = merge_not_modified(
        &stored,
        &headers("etag: \"1\"\ncontent-length: 0\nvary: accept\nx-a: new"),
    );
    let expected =
        "etag: \"1-gzip\"\ncontent-length: 9\nx-b: kept\nvary: accept\nx-a: new\nvary: cookie, accept";
    assert_eq!(merged, headers(expected));
}

fn key(target: &str) -> Key {
    let mut key = Key::of_url("Shop.example:8080", target);
    key.add_route("shop", 1, "app");
    key
}

fn selecting(headers: &Headers) -> Selecting<'_> {
    Selecting {
        headers,
        peer: Ipv4Addr::LOCALHOST.into(),
    }
}

fn begin(store: &Arc<Store>, target: &str, request: &Headers) -> Turn {
    begin_at(store, target, request, at(0))
}

fn begin_at(store: &Arc<Store>, target: &str, request: &Headers, now: Moment) -> Turn {
    let found = store.find(&key(target), &selecting(request));
    let intent = Intent {
        audience: Audience::Anonymous,
        found: found.as_ref(),
        may_wait: true,
        unsuitable: None,
        leading: Leading::Always,
        patience: PATIENCE,
        now,
    };
    store.begin(&key(target), &selecting(request), &intent, SETTINGS.max_size)
}

fn ticket(store: &Arc<Store>, target: &str) -> Ticket {
    match begin(store, target, &Headers::new()) {
        Turn::Fetch(ticket) => ticket,
        other => panic!("{other:?}"),
    }
}

fn finish(store: &Arc<Store>, ticket: Ticket, request: &Headers, response: &str) -> Result<(), NotStored> {
    let response = headers(response);
    let mut writer = ContentWriter::new(store, &SETTINGS, None)?;
    let (exchange, content) = (exchange(&response), Arc::clone(writer.content()));
    let terms = judge(&exchange, &WITH_TTL)?;
    let entry = Entry::new(
        (store, SETTINGS.max_size),
        &exchange,
        terms,
        &selecting(request),
        &content,
        None,
    )?;
    writer.write(&[0; 1000])?;
    writer.write(&[0; 24])?;
    writer.finish()?;
    ticket.finish(&entry, true)
}

fn fill(store: &Arc<Store>, target: &str, request: &str, response: &str) {
    let request = headers(request);
    let Turn::Fetch(ticket) = begin(store, target, &request) else {
        panic!("no ticket for {target}");
    };
    finish(store, ticket, &request, response).unwrap();
}

fn has(store: &Store, target: &str, request: &str) -> bool {
    store.find(&key(target), &selecting(&headers(request))).is_some()
}

#[test]
fn a_variant_is_found_only_by_the_same_values() {
    let store = Arc::default();
    fill(
        &store,
        "/",
        "accept-language: de, en\nx-team: a",
        "vary: Accept-Language, x-team",
    );
    assert!(has(
        &store,
        "/",
        "x-team: a\naccept-language: DE\naccept-language: en\nx-other: b"
    ));
    for other in [
        "accept-language: en, de\nx-team: a",
        "accept-language: de, en\nx-team: A",
        "accept-language: de, en",
        "accept-language: de, en\nx-team: a\nx_team: b",
    ] {
        assert!(!has(&store, "/", other), "{other}");
    }
    fill(&store, "/packed", "accept-encoding: br", "content-encoding: br");
    assert!(has(&store, "/packed", "accept-encoding: br") && !has(&store, "/packed", ""));
}

#[test]
fn a_response_that_a_write_or_a_purge_has_overtaken_is_not_stored() {
    let store: Arc<Store> = Arc::default();
    let [written, purged, untouched] = ["/a", "/b/1", "/ab"].map(|target| ticket(&store, target));
    store.invalidate(&Key::of_url("shop.example", "/a"));
    let prefix = UrlPrefix::parse("https://SHOP.example/b/").unwrap();
    store.purge(|key| prefix.matches(key));
    assert!(
        ticket(&store, "/a").leads(),
        "a read after the write must not share the earlier fetch"
    );
    for ticket in [written, purged, untouched] {
        finish(&store, ticket, &Headers::new(), "").unwrap();
    }
    assert_eq!(
        ["/a", "/b/1", "/ab"].map(|target| has(&store, target, "")),
        [false, false, true]
    );
}

#[test]
fn requests_wait_for_each_other_only_while_responses_can_be_shared() {
    let store: Arc<Store> = Arc::default();
    let mut first = ticket(&store, "/");
    assert!(matches!(begin(&store, "/", &Headers::new()), Turn::Wait(_)));
    first.stop_coalescing();
    drop(first);
    store.invalidate(&Key::of_url("shop.example", "/"));
    let (second, third) = (ticket(&store, "/"), ticket(&store, "/"));
    assert!(!second.leads() && !third.leads());
    finish(&store, second, &Headers::new(), "").unwrap();
    assert!(ticket(&store, "/").leads());
}

#[test]
fn ten_times_too_many_urls_or_variants_stay_within_the_size_and_spare_a_popular_entry() {
    let store: Arc<Store> = Arc::default();
    fill(&store, "/popular", "", "");
    for number in 0..5000 {
        match number % 2 {
            0 => fill(&store, &format!("/{number}"), "", ""),
            _ => fill(&store, "/varies", &format!("x-n: {number}"), "vary: x-n"),
        }
        assert!(has(&store, "/popular", ""), "evicted by number {number}");
    }
    let usage = store.usage(SETTINGS.max_size);
    assert!(
        usage.bytes <= usage.max_bytes && usage.responses * 1024 <= usage.bytes,
        "{usage:?}"
    );
    assert_eq!(usage.responses + usage.evictions, 5001);
    assert_eq!(store.purge(|_| true), usage.responses);
    assert_eq!(store.usage(0).bytes, 0);
}

#[test]
fn bodies_count_while_they_arrive_and_while_a_client_still_has_them() {
    let store: Arc<Store> = Arc::default();
    let reserve = || ContentWriter::new(&store, &SETTINGS, Some(16 * 1024));
    let mut writers: Vec<_> = std::iter::from_fn(|| reserve().ok()).take(100).collect();
    assert!((10..16).contains(&writers.len()), "{}", writers.len());
    let mut writer = writers.pop().unwrap();
    let mut reader = ContentReader::new(writer.content(), 0, None);
    let task = Context::from_waker(Waker::noop());
    assert_eq!(reader.poll_piece(&task), Poll::Pending);
    writer.write(&[7; 16 * 1024]).unwrap();
    writer.finish().unwrap();
    let being_sent = reader.poll_piece(&task);
    drop(reader);
    assert_eq!(reserve().err(), Some(NotStored::NoRoom));
    drop(being_sent);
    assert!(reserve().is_ok());
}

#[test]
fn an_overdue_fetch_is_taken_over_and_the_first_response_serves_all() {
    let store: Arc<Store> = Arc::default();
    fill(&store, "/", "", "");
    let turn = |second| begin_at(&store, "/", &Headers::new(), at(second));
    let (Turn::Fetch(slow), Turn::Wait(_), Turn::Fetch(next), Turn::Wait(flight)) =
        (turn(0), turn(4), turn(5), turn(9))
    else {
        panic!("the lane was not taken over after five seconds");
    };
    assert!(next.leads() && Arc::ptr_eq(&next.history().tried, &slow.history().tried));
    finish(&store, slow, &Headers::new(), "").unwrap();
    let outcome = std::pin::pin!(flight.outcome()).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(outcome, Poll::Ready(Progress::Shared(_))), "{outcome:?}");
}

#[test]
fn stalled_downloads_do_not_displace_the_other_entries() {
    let settings = Settings {
        max_response_size: 32 * 1024,
        ..SETTINGS
    };
    let store: Arc<Store> = Arc::default();
    fill(&store, "/page", "", "");
    assert!(has(&store, "/page", ""));
    let (request, response) = (Headers::new(), headers("cache-control: max-age=9"));
    let mut being_sent = Vec::new();
    for number in 0..24 {
        let ticket = ticket(&store, &format!("/{number}"));
        let Ok(mut writer) = ContentWriter::new(&store, &settings, Some(20_000)) else {
            continue;
        };
        let (exchange, content) = (exchange(&response), Arc::clone(writer.content()));
        let terms = judge(&exchange, &settings).unwrap();
        let entry = Entry::new(
            (&store, settings.max_size),
            &exchange,
            terms,
            &selecting(&request),
            &content,
            None,
        );
        writer.write(&vec![0; 20_000]).unwrap();
        writer.finish().unwrap();
        ticket.finish(&entry.unwrap(), true).unwrap();
        being_sent.push(content.whole().unwrap().clone());
    }
    assert!(has(&store, "/page", ""));
    drop(being_sent);
    assert!(ContentWriter::new(&store, &settings, Some(20_000)).is_ok());
}
