//! Services that hang: requests keep coming, and nothing is answered.
//!
//! Silence alone says little. A long poll, a slow page and an impatient client each leave one request without a response,
//! while the others are answered or no others come. So it is a hang only if nothing at all is answered, several requests
//! wait together, and new ones keep arriving or being given up.

use std::time::Duration;

use super::facts::{ClusterFacts, RouteFacts};
use super::service::troubles;
use bellwether_core::moment::Moment;
use bellwether_core::status::words::{counted, span};
use bellwether_core::status::{Finding, Impact};

/// Shortest silence that is a hang while clients wait, and after they have given up.
const LEAST: Duration = Duration::from_secs(5);
const LEAST_GIVEN_UP: Duration = Duration::from_secs(3);
/// Seconds with new requests, or else requests that were given up, with which a silence is a hang.
const ASKED_SECONDS: u32 = 4;
const GIVEN_UP: u64 = 5;
/// Time without a waiting request after which a silence is over.
const LAPSES: Duration = Duration::from_secs(3);

/// One second of a route, a cluster or an endpoint.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Activity {
    /// True if a response of any kind has come.
    pub(crate) has_responded: bool,
    /// Requests that have begun.
    pub(crate) arrived: u64,
    /// Requests that wait for a response now.
    pub(crate) waiting: u64,
    /// True if one of them has waited for a second or more.
    pub(crate) has_old_request: bool,
    /// Requests whose clients gave up after a second or more.
    pub(crate) given_up: u64,
}

/// A service that hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hang {
    /// Start of the silence.
    pub(crate) since: Moment,
    /// Length of the silence.
    pub(crate) length: Duration,
    /// Requests that wait.
    pub(crate) waiting: u64,
    /// Requests that clients have given up during the silence.
    pub(crate) given_up: u64,
}

/// Follows the activity of one route, cluster or endpoint.
#[derive(Debug, Default)]
pub(crate) struct SilenceWatch {
    silence: Option<Silence>,
    /// Length of a recent silence that ended in a response for which the clients had waited.
    tolerated: Duration,
}

#[derive(Debug)]
struct Silence {
    since: Moment,
    confirmed: Moment,
    asked_seconds: u32,
    given_up: u64,
    is_hang: bool,
}

impl SilenceWatch {
    /// Takes the activity of the second before `now`.
    pub(crate) fn observe(&mut self, activity: Activity, now: Moment) -> Option<Hang> {
        let is_awaited = activity.has_old_request || activity.given_up > 0;
        if activity.has_responded {
            match self.silence.take() {
                Some(silence) if silence.given_up == 0 => {
                    self.tolerated = self.tolerated.max(now.since(silence.since));
                }
                _ if !is_awaited => self.tolerated = self.tolerated * 3 / 4,
                _ => {}
            }
            return None;
        }
        if !is_awaited {
            self.silence
                .take_if(|silence| now.since(silence.confirmed) >= LAPSES);
        } else if self.silence.is_none() {
            self.silence = Some(Silence {
                since: now.minus(Duration::from_secs(1)),
                confirmed: now,
                asked_seconds: 0,
                given_up: 0,
                is_hang: false,
            });
        }
        let silence = self.silence.as_mut()?;
        if is_awaited {
            silence.confirmed = now;
        }
        silence.asked_seconds += u32::from(activity.arrived > 0);
        silence.given_up += activity.given_up;
        let length = now.since(silence.since);
        let is_piling_up = silence.asked_seconds >= ASKED_SECONDS && length >= LEAST.max(self.tolerated * 2);
        let is_abandoned = silence.given_up >= GIVEN_UP && length >= LEAST_GIVEN_UP;
        silence.is_hang |= activity.waiting >= 2 && (is_piling_up || is_abandoned);
        silence.is_hang.then_some(Hang {
            since: silence.since,
            length,
            waiting: activity.waiting,
            given_up: silence.given_up,
        })
    }

    /// True while requests wait in vain.
    #[must_use]
    pub(crate) const fn is_silent(&self) -> bool {
        self.silence.is_some()
    }
}

impl Hang {
    /// Words that can follow the name of what hangs.
    #[must_use]
    pub(crate) fn words(&self) -> String {
        format!("has not responded for {}", span(self.length))
    }
}

pub(super) fn judge(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let (name, hang) = (&*cluster.name, cluster.hang?);
    let impact = match hang.given_up > 0 || routes.iter().any(|route| route.fails()) {
        true => Impact::Refusing,
        false => Impact::Waiting,
    };
    let given_up = match hang.given_up {
        0 => String::new(),
        count => format!(" Clients have given up on {}.", counted(count, "request")),
    };
    let finding = Finding::new("hanging", name, impact, format!("{name} is not responding"))
        .why(format!(
            "The proxy has received no response for {}, and has {} waiting.{given_up} {}",
            span(hang.length),
            counted(hang.waiting, "request"),
            troubles(cluster)
        ))
        .does("Keeps each request open until it times out or its client gives up.")
        .you(format!(
            "Find out why {name} hangs. Look for a deadlock, an exhausted pool, or a dependency that is not responding."
        ));
    Some(Finding {
        since: Some(hang.since),
        ..finding
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERED: Activity = Activity {
        has_responded: true,
        ..unanswered(10, 0, 0)
    };

    const fn unanswered(arrived: u64, waiting: u64, given_up: u64) -> Activity {
        Activity {
            has_responded: false,
            arrived,
            waiting,
            has_old_request: waiting > arrived,
            given_up,
        }
    }

    /// Seconds in which a hang is reported.
    fn hangs(activity: impl Fn(u64) -> Activity) -> Vec<u64> {
        let mut watch = SilenceWatch::default();
        let at = |second| Moment::ZERO.plus(Duration::from_secs(100 + second));
        (0..60)
            .filter(|second| watch.observe(activity(*second), at(*second)).is_some())
            .collect()
    }

    #[test]
    fn a_hang_is_found_whether_clients_wait_or_give_up() {
        let patterns: [fn(u64) -> Activity; 3] = [
            |second| unanswered(1, 1 + second, 0),
            |_| unanswered(10, 10, 10),
            |second| match second % 3 {
                2 => unanswered(8, 8, 8),
                _ => unanswered(0, 8, 0),
            },
        ];
        for pattern in patterns {
            let found = hangs(|second| if second < 20 { pattern(second) } else { ANSWERED });
            assert!(found[0] <= 6 && found.last() == Some(&19), "{found:?}");
        }
    }

    #[test]
    fn a_hang_ends_when_nobody_asks_any_more() {
        let found = hangs(|second| match second {
            0..10 => unanswered(10, 30, 10),
            _ => Activity::default(),
        });
        assert_eq!(found.last(), Some(&11));
    }

    #[test]
    fn long_polls_and_an_impatient_client_are_no_hang() {
        let polls = |second| match second % 25 {
            0 => ANSWERED,
            1 => unanswered(50, 50, 0),
            _ => unanswered(0, 50, 0),
        };
        let beside_traffic = |_| Activity {
            has_responded: true,
            ..unanswered(10, 50, 5)
        };
        assert!(hangs(polls).is_empty());
        assert!(hangs(beside_traffic).is_empty());
        assert!(hangs(|_| unanswered(1, 1, 1)).is_empty());
    }

    #[test]
    fn a_service_that_is_always_slow_is_reported_once() {
        let found = hangs(|second| match second % 10 {
            9 => ANSWERED,
            waited => unanswered(1, 2 + waited, 0),
        });
        assert_eq!(found, [4, 5, 6, 7, 8]);
    }
}
