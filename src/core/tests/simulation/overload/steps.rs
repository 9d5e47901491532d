//! Single steps of the protection, which the figures of a whole run would not show.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::operation::OperationId;
use bellwether_core::overload::{Admission, AttemptEnd, Protection, Sent, Source};

fn at(millis: u64) -> Moment {
    Moment::from_nanos(millis * 1_000_000)
}

fn millis_of(sent: Sent) -> u64 {
    sent.at().as_nanos() / 1_000_000
}

#[test]
fn probes_go_by_the_clock_and_the_first_response_ends_the_draining() {
    let protection = Protection::default();
    let source = Source::new(OperationId::of("GET", "/", None), 1);
    let end = |sent: Sent, slot, end, millis| {
        let waited: Duration = at(millis).since(sent.at());
        protection.record((sent, source), slot, (end, waited), (1, || 0), at(millis));
    };
    end(protection.send(0, at(0)), None, AttemptEnd::Success, 300);
    // The responses get slower before they stop.
    end(protection.send(0, at(500)), None, AttemptEnd::Success, 1600);
    let backlog: Vec<_> = (10..40)
        .map(|ahead| protection.send(ahead, at(100 * u64::from(ahead))))
        .collect();
    for sent in backlog {
        end(sent, None, AttemptEnd::ClientLeft, millis_of(sent) + 3000);
    }
    let admit = |arrived, now| protection.admit(source, at(arrived), 1, Moment::ZERO, at(now));

    assert!(matches!(admit(7000, 7000), Admission::Granted(_)));
    assert!(matches!(admit(7100, 7100), Admission::Wait));
    assert!(
        matches!(admit(3900, 7100), Admission::Free),
        "a more patient client"
    );
    // The first probe hangs, which does not delay the second.
    let Admission::Granted(slot) = admit(8500, 8500) else {
        panic!("a probe is due");
    };
    end(
        protection.send(1, at(8500)),
        Some(slot),
        AttemptEnd::Success,
        8800,
    );
    assert!(!protection.report(at(8800)).unwrap().is_draining);
    assert!(matches!(admit(8800, 8800), Admission::Granted(_)));
    assert!(matches!(admit(8800, 8800), Admission::Granted(_)));
}

#[test]
fn connections_are_closed_once_an_abandoned_request_is_overtaken_unless_the_service_is_busy() {
    for (is_overtaken, others, closes) in [(true, 20, true), (false, 20, false), (true, 2000, false)] {
        let protection = Protection::default();
        let source = Source::new(OperationId::of("GET", "/", None), 1);
        let end = |sent: Sent, end, millis| {
            let waited = at(millis).since(sent.at());
            protection.record((sent, source), None, (end, waited), (1, || 0), at(millis));
        };
        end(protection.send(0, at(0)), AttemptEnd::Success, 300);
        let starved = protection.send(10, at(1000));
        let newer: Vec<_> = (0..others).map(|_| protection.send(0, at(3900))).collect();
        if is_overtaken {
            end(newer[0], AttemptEnd::Success, 3950);
        }
        end(starved, AttemptEnd::ClientLeft, 4000);
        assert_eq!(protection.closes_connections(at(7000)), closes);
        assert!(!protection.is_engaged() && !protection.closes_connections(at(60_000)));
    }
}

#[test]
fn a_queue_is_reported_only_while_responses_keep_getting_slower() {
    // Four workers need 200 ms for a request. From second 10 on, requests come twice as fast as that, or take 3 s without a queue.
    for is_queue in [true, false] {
        let protection = Protection::default();
        let source = Source::new(OperationId::of("GET", "/", None), 1);
        let mut now = 0;
        for number in 0..600_u64 {
            now = 50 * number + 4000;
            let (took, ahead) = match number.checked_sub(200) {
                None => (200, 2),
                Some(excess) if is_queue => (200 + 25 * excess, 3 + excess / 2),
                Some(excess) => (3000, excess.min(60)),
            };
            let sent = protection.send(ahead as u32, at(now - took));
            let end = (AttemptEnd::Success, Duration::from_millis(took));
            protection.record((sent, source), None, end, (1, || 0), at(now));
        }
        assert_eq!(protection.growing_queue(at(now)).is_some(), is_queue);
        assert_eq!(protection.growing_queue(at(now + 10_000)), None);
    }
}

#[test]
fn a_queue_is_reported_after_more_traffic_and_after_a_slowdown() {
    // The time between two requests and the time that each takes change at second 10.
    for (workers, before, after) in [
        (1, (110, 100), (50, 100)),
        (8, (80, 300), (28, 300)),
        (8, (50, 300), (20, 300)),
        (16, (40, 100), (40, 800)),
    ] {
        let protection = Protection::default();
        let source = Source::new(OperationId::of("GET", "/", None), 1);
        let (mut ends, mut arrival) = (Vec::<u64>::new(), 0);
        while arrival < 20_000 {
            let (interval, work) = if arrival < 10_000 { before } else { after };
            let ahead = ends.iter().filter(|end| **end > arrival).count();
            let free = ends.iter().nth_back(workers - 1).copied();
            let end = arrival.max(free.unwrap_or(0)) + work;
            ends.push(end);
            let sent = protection.send(ahead as u32, at(arrival));
            let took = (AttemptEnd::Success, Duration::from_millis(end - arrival));
            protection.record((sent, source), None, took, (1, || 0), at(end));
            arrival += interval;
        }
        let queue = protection.growing_queue(at(ends[ends.len() - 1]));
        assert!(queue.is_some(), "{workers} workers");
    }
}
