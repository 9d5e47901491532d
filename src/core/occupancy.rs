//! Occupancy: the load of a server as the proxy in front of it sees it, for callers with `load_balancing: least_loaded`.
//!
//! A request counts from its arrival until the head of its response, so open streams and WebSockets do not. One that has waited
//! for seconds while the server responded to later ones is probably waiting for an event, and stops counting too.
//!
//! Querying the load costs CPU, and helps only where requests wait for one another. The proxy does not know the number of workers, so
//! it measures the effect instead: whether requests that find more others at the server take longer. A server that sees this
//! recommends queries to its callers. Queries then remove most of the evidence, so the recommendation lasts for a number of requests.
//!
//! A wrong recommendation costs a little CPU, and never a request.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::moment::Moment;

/// What a server's proxy tells a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadReport {
    /// Number of requests in flight, from all callers.
    pub requests: u32,
    /// True if requests have lately waited for one another, so that queries pay.
    pub has_queue: bool,
}

/// The requests at one server.
#[derive(Debug, Default)]
pub struct Occupancy {
    /// Requests in flight that have arrived in the present period, and in the one before. Older ones no longer count.
    counts: [u32; 2],
    period: u64,
    period_began: Moment,
    samples: u32,
    /// Mean response time in seconds.
    time: f32,
    /// Means of a request's place (1 if it found no other), of its delay (0 to 1), of their product and of their squares.
    place: f32,
    delay: f32,
    product: f32,
    squares: [f32; 2],
    /// Number of further responses for which queries are recommended.
    recommended_for: u32,
}

/// A request that [`Occupancy`] counts.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    at: Moment,
    found: u32,
    period: u64,
}

impl Occupancy {
    /// The present load.
    #[must_use]
    pub const fn report(&self) -> LoadReport {
        LoadReport {
            requests: self.counts[0] + self.counts[1],
            has_queue: self.recommended_for > 0,
        }
    }

    /// Counts a request. Exactly one [`Occupancy::leave`] must follow.
    pub const fn arrive(&mut self, now: Moment) -> Arrival {
        let found = self.report().requests;
        self.counts[0] += 1;
        Arrival {
            at: now,
            found,
            period: self.period,
        }
    }

    /// Stops counting a request, because it has its response or its client has left.
    pub fn leave(&mut self, arrival: Arrival) {
        if let Some(count) = self.counts.get_mut((self.period - arrival.period) as usize) {
            *count -= 1;
        }
    }

    /// Learns from the response to a request.
    pub fn respond(&mut self, arrival: Arrival, now: Moment) {
        match self.period - arrival.period {
            // It has overtaken all that remain of the period before, which never happens in a queue or at a server that hangs.
            0 if now.since(self.period_began) >= PERIOD => {
                self.counts = [0, self.counts[0]];
                self.period += 1;
                self.period_began = now;
            }
            0 | 1 => {}
            _ => return,
        }
        self.samples = self.samples.saturating_add(1);
        let weight = 1.0 / self.samples.min(MEMORY) as f32;
        let follow = |mean: &mut f32, value: f32| *mean += weight * (value - *mean);

        let took = now.since(arrival.at).as_secs_f32().max(f32::EPSILON);
        follow(&mut self.time, took);
        // Bounded, or a few very slow requests would decide alone.
        let delay = took / (took + self.time);
        let place = (arrival.found + 1) as f32;
        follow(&mut self.place, place);
        follow(&mut self.delay, delay);
        follow(&mut self.product, place * delay);
        follow(&mut self.squares[0], place * place);
        follow(&mut self.squares[1], delay * delay);

        let covariance = self.product - self.place * self.delay;
        let variances = (self.squares[0] - self.place.powi(2)) * (self.squares[1] - self.delay.powi(2));
        let correlation = LEAST_CORRELATION.max(STANDARD_ERRORS * weight.sqrt());
        let is_clear = covariance > LEAST_EFFECT * self.place * self.delay
            && covariance > correlation * variances.sqrt();
        self.recommended_for = match is_clear {
            // A quick service that has stalled for a moment must not be queried for long afterwards.
            _ if self.time < QUICK.as_secs_f32() => 0,
            true => self.samples.min(MEMORY) * LASTING,
            false => self.recommended_for.saturating_sub(1),
        };
    }
}

/// Whether any of the last 32 reports from the endpoints of a cluster recommended queries. Where one endpoint has a queue, the
/// others have too, or have room to help it.
#[derive(Debug, Default)]
pub struct Recommendations(AtomicU32);

impl Recommendations {
    /// Takes note of a report.
    pub fn record(&self, report: LoadReport) {
        // Ordering: Relaxed; a report that loses a race is lost. Without queues nothing is written.
        let before = self.0.load(Ordering::Relaxed);
        if before != 0 || report.has_queue {
            (self.0).store(before << 1 | u32::from(report.has_queue), Ordering::Relaxed);
        }
    }

    /// True if requests should query the load.
    #[must_use]
    pub fn any(&self) -> bool {
        // Ordering: Relaxed; a lone value.
        self.0.load(Ordering::Relaxed) != 0
    }
}

/// Number of endpoints that one request queries. Further ones would hardly improve the choice.
pub const QUERIED: usize = 5;

/// Longest time for which a request waits for the answers.
pub const PATIENCE: Duration = Duration::from_millis(4);

/// Mean response time below which a query could cost as much time as it saves.
const QUICK: Duration = Duration::from_millis(10);

/// Least length of a period.
const PERIOD: Duration = Duration::from_secs(2);

/// Number of responses that the means cover, and the multiple of it for which a recommendation lasts.
const MEMORY: u32 = 256;
const LASTING: u32 = 16;

/// Covariance of place and delay, relative to their means, below which the waits are too short to be worth a query.
const LEAST_EFFECT: f32 = 0.065;

/// Correlation of place and delay that rules out chance, and the number of standard errors that few samples have to show. A few very
/// slow requests in a row can give a nearly idle server a correlation of 0.4.
const LEAST_CORRELATION: f32 = 0.45;
const STANDARD_ERRORS: f32 = 3.6;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    fn serve(server: &mut Occupancy, from: u64, to: u64) {
        let arrival = server.arrive(at(from));
        server.leave(arrival);
        server.respond(arrival, at(to));
    }

    #[test]
    fn a_request_that_waits_for_an_event_stops_counting_while_others_are_served() {
        let mut server = Occupancy::default();
        let watch = server.arrive(at(0));
        let mut counts = Vec::new();
        for tenth in 0..60 {
            serve(&mut server, tenth * 100, tenth * 100 + 50);
            counts.push(server.report().requests);
        }
        assert_eq!((counts[15], counts[59]), (1, 0), "{counts:?}");
        let later = server.arrive(at(6_000));
        server.leave(watch);
        assert_eq!(server.report().requests, 1, "it is not subtracted twice");
        server.leave(later);
        assert_eq!(server.report().requests, 0);
    }

    #[test]
    fn long_polls_do_not_count_however_many_of_the_responses_are_theirs() {
        let (mut server, mut polls) = (Occupancy::default(), std::collections::VecDeque::new());
        for second in 0..100 {
            polls.push_back(server.arrive(at(second * 1_000)));
            if let Some(poll) = polls.pop_front_if(|_| second >= 25) {
                server.respond(poll, at(second * 1_000));
                server.leave(poll);
            }
            serve(&mut server, second * 1_000, second * 1_000 + 300);
            assert!(server.report().requests <= 5, "after {second} s");
        }
    }

    #[test]
    fn a_queue_of_slow_requests_keeps_counting() {
        let mut server = Occupancy::default();
        let queue: Vec<_> = (0..10).map(|_| server.arrive(at(0))).collect();
        for (done, arrival) in (1..).zip(queue) {
            server.respond(arrival, at(u64::from(done) * 5_000));
            server.leave(arrival);
            assert_eq!(server.report().requests, 10 - done);
        }
    }

    #[test]
    fn requests_at_a_server_that_hangs_keep_counting() {
        let mut server = Occupancy::default();
        serve(&mut server, 0, 50);
        for second in 1..=100 {
            server.arrive(at(second * 1_000));
        }
        assert_eq!(server.report().requests, 100);
    }

    #[test]
    fn a_recommendation_needs_a_queue_and_ends_without_one() {
        // Two single requests and then a burst of four, at one worker or at four.
        let burst = |server: &mut Occupancy, second: u64, step: u64, is_serial: bool| {
            (0..2).for_each(|_| serve(server, second * 1_000, second * 1_000 + step));
            let arrivals: Vec<_> = (0..4).map(|_| server.arrive(at(second * 1_000))).collect();
            for (place, arrival) in (1..).zip(arrivals) {
                server.leave(arrival);
                server.respond(
                    arrival,
                    at(second * 1_000 + if is_serial { place * step } else { step }),
                );
            }
        };
        for (step, is_serial, pays) in [(50, true, true), (50, false, false), (1, true, false)] {
            let mut server = Occupancy::default();
            (0..100).for_each(|second| burst(&mut server, second, step, is_serial));
            assert_eq!(server.report().has_queue, pays, "{step} ms, serial: {is_serial}");
            (100..1_500).for_each(|second| burst(&mut server, second, step, false));
            assert!(!server.report().has_queue);
        }

        let mut server = Occupancy::default();
        (0..100).for_each(|second| burst(&mut server, second, 50, true));
        (100..300).for_each(|second| burst(&mut server, second, 1, true));
        assert!(!server.report().has_queue, "it is quick again");
    }
}
