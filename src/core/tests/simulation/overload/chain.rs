//! A proxy deep in a chain of services, whose requests come one at a time through the limit of the proxy in front of it.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::overload::{Admission, AttemptEnd, Protection, Sent, Source};
use bellwether_core::pages::Page;

fn at(millis: u64) -> Moment {
    Moment::from_nanos(millis * 1_000_000)
}

fn millis_of(sent: Sent) -> u64 {
    sent.at().as_nanos() / 1_000_000
}

#[test]
fn a_request_that_got_its_slot_late_does_not_pass_the_delay_on() {
    let protection = Protection::default();
    let source = Source::new(Page::of("GET", "/", None), 1);
    let end = |sent: Sent, slot, end, millis| {
        let waited: Duration = at(millis).since(sent.at());
        protection.record((sent, source), slot, (end, waited), (1, || 0), at(millis));
    };
    end(protection.send(0, at(0)), None, AttemptEnd::Success, 300);
    let backlog: Vec<_> = (10..40)
        .map(|ahead| protection.send(ahead, at(100 * u64::from(ahead))))
        .collect();
    for sent in backlog {
        end(sent, None, AttemptEnd::ClientLeft, millis_of(sent) + 3000);
    }
    let admit = |arrived, now| protection.admit(source, at(arrived), 1, Moment::ZERO, at(now));

    // Clients wait three seconds, and this one has spent nearly all of them in the queue.
    let Admission::Granted(slot) = admit(7000, 9900) else {
        panic!("the only slot is free");
    };
    let sent = protection.send(0, at(9900));
    assert!(matches!(admit(9950, 9950), Admission::Wait));
    end(sent, Some(slot), AttemptEnd::ClientLeft, 10_000);
    assert!(matches!(admit(10_000, 10_000), Admission::Granted(_)));
}

#[test]
fn connections_are_closed_once_an_abandoned_request_is_overtaken_unless_the_service_is_busy() {
    for (is_overtaken, others, closes) in [(true, 20, true), (false, 20, false), (true, 2000, false)] {
        let protection = Protection::default();
        let source = Source::new(Page::of("GET", "/", None), 1);
        let end = |sent: Sent, end, millis| {
            let waited = at(millis).since(sent.at());
            protection.record((sent, source), None, (end, waited), (1, || 0), at(millis));
        };
        end(protection.send(0, at(0)), AttemptEnd::Success, 300);
        let starved = protection.send(10, at(1000));
        let newer: Vec<_> = (0..others).map(|_| protection.send(10, at(3900))).collect();
        end(starved, AttemptEnd::ClientLeft, 4000);
        end(
            newer[0],
            AttemptEnd::Success,
            if is_overtaken { 4200 } else { 6800 },
        );
        assert_eq!(protection.closes_connections(at(7000)), closes);
        assert!(!protection.is_engaged() && !protection.closes_connections(at(60_000)));
    }
}
