//! State changes, in the order in which they happened.
//!
//! Metrics count, and the access log describes requests; events tell when the proxy changed a state, and on what
//! evidence. State changes are seldom (a breaker, a health check, a reload), so a mutex and a ring buffer are enough, and
//! the ring also has the events from before a reader connected. Live readers get the same events through a channel that
//! drops the oldest rather than waiting.
//!
//! Invariant: `seq` counts from 1 without gaps, so a reader that sees a gap knows that it was too slow.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::broadcast;

/// Number of events that are kept.
pub(crate) const EVENTS_KEPT: usize = 10_000;

/// Number of events by which a live reader may be behind.
const BEHIND: usize = 256;

/// Kind of state that changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The state of a circuit breaker.
    Breaker,
    /// The ejection or return of an outlier.
    Ejection,
    /// The health of an endpoint.
    Health,
    /// The members of a cluster.
    Discovery,
    /// The configuration in force.
    Config,
    /// A certificate in use.
    Certificate,
    /// The binding or closing of a listener.
    Listener,
    /// The shutdown of the process.
    Drain,
    /// The replacement of the process by a new executable, successful or not.
    Replacement,
    /// The health of the proxy itself, which decides whether it may judge endpoints.
    SelfHealth,
    /// The leader of a cluster, or a claim to lead.
    Leader,
    /// The panic state of a cluster in which too few endpoints are available.
    Panic,
    /// The overload level of the process.
    Overload,
    /// The beginning, change or end of a problem that `bellwether status` shows.
    Problem,
    /// The connection to the state that proxies share.
    Fleet,
    /// A transaction that needs an operator, or a command to one.
    Transaction,
}

impl EventKind {
    /// All kinds.
    pub const ALL: &'static [Self] = &[
        Self::Breaker,
        Self::Ejection,
        Self::Health,
        Self::Discovery,
        Self::Config,
        Self::Certificate,
        Self::Listener,
        Self::Drain,
        Self::Replacement,
        Self::SelfHealth,
        Self::Leader,
        Self::Panic,
        Self::Overload,
        Self::Problem,
        Self::Fleet,
        Self::Transaction,
    ];

    /// Name of the kind in the event stream.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Breaker => "breaker",
            Self::Ejection => "ejection",
            Self::Health => "health",
            Self::Discovery => "discovery",
            Self::Config => "config",
            Self::Certificate => "certificate",
            Self::Listener => "listener",
            Self::Drain => "drain",
            Self::Replacement => "replacement",
            Self::SelfHealth => "self_health",
            Self::Leader => "leader",
            Self::Panic => "panic",
            Self::Overload => "overload",
            Self::Problem => "problem",
            Self::Fleet => "fleet",
            Self::Transaction => "transaction",
        }
    }

    /// Kind with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }
}

/// Description of a change; [`Events::push`] adds the number and the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventDetails {
    /// Kind of state that changed.
    pub kind: EventKind,
    /// Object whose state changed: `cluster/endpoint`, a listener, a file.
    pub subject: String,
    /// State before the change.
    pub from: String,
    /// State after the change.
    pub to: String,
    /// Reason as a word from a closed list.
    pub reason: String,
    /// Evidence for the change, for people.
    pub evidence: String,
    /// Number of the snapshot that was in force.
    pub generation: u64,
}

/// A change with its number and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Number of the event, counted from 1.
    pub seq: u64,
    /// Milliseconds since 1970. Can go back when the clock is set; `seq` never does.
    pub time: u64,
    /// The change as a sentence.
    pub text: String,
    /// Kind of state that changed.
    pub kind: EventKind,
    /// Object whose state changed.
    pub subject: String,
    /// State before the change.
    pub from: String,
    /// State after the change.
    pub to: String,
    /// Reason as a word from a closed list.
    pub reason: String,
    /// Evidence for the change, for people.
    pub evidence: String,
    /// Number of the snapshot that was in force.
    pub generation: u64,
}

/// The latest events, and a channel to live readers.
#[derive(Debug)]
pub struct Events {
    ring: Mutex<EventRing>,
    live: broadcast::Sender<Arc<Event>>,
    keep: usize,
}

#[derive(Debug, Default)]
struct EventRing {
    last: u64,
    events: VecDeque<Arc<Event>>,
}

impl Default for Events {
    fn default() -> Self {
        Self::new(EVENTS_KEPT)
    }
}

impl Events {
    /// A ring of `keep` events.
    pub(crate) fn new(keep: usize) -> Self {
        Self {
            ring: Mutex::new(EventRing::default()),
            live: broadcast::Sender::new(BEHIND),
            keep,
        }
    }

    /// Stores a change and sends it to live readers.
    pub fn push(&self, change: EventDetails) -> Arc<Event> {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let text = change.text();
        let EventDetails {
            kind,
            subject,
            from,
            to,
            reason,
            evidence,
            generation,
        } = change;
        let mut ring = self.ring.lock();
        ring.last += 1;
        let event = Arc::new(Event {
            seq: ring.last,
            text,
            time: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            kind,
            subject,
            from,
            to,
            reason,
            evidence,
            generation,
        });
        while ring.events.len() >= self.keep.max(1) {
            ring.events.pop_front();
        }
        ring.events.push_back(Arc::clone(&event));
        // Sent under the lock, so that all readers get the events in order. Sending never waits, and an error only means
        // that there are no readers.
        _ = self.live.send(Arc::clone(&event));
        drop(ring);
        event
    }

    /// Stored events after number `seq` (0: all), oldest first, of one kind or of all kinds.
    pub fn since(&self, seq: u64, kind: Option<EventKind>) -> Vec<Arc<Event>> {
        let ring = self.ring.lock();
        let first = ring.events.partition_point(|event| event.seq <= seq);
        let events = ring
            .events
            .range(first..)
            .filter(|event| kind.is_none_or(|kind| event.kind == kind));
        events.map(Arc::clone).collect()
    }

    /// Number of the latest event; 0 before the first.
    pub fn last(&self) -> u64 {
        self.ring.lock().last
    }

    /// Stored events after `seq`, and a channel with all later ones: none is lost or repeated in between. A reader that
    /// falls behind gets an error from the channel and finds the gap by `seq`.
    pub fn follow(&self, seq: u64) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        let ring = self.ring.lock();
        let live = self.live.subscribe();
        let first = ring.events.partition_point(|event| event.seq <= seq);
        (ring.events.range(first..).map(Arc::clone).collect(), live)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: EventKind, subject: &str) -> EventDetails {
        EventDetails {
            kind,
            subject: subject.to_owned(),
            from: "up".to_owned(),
            to: "down".to_owned(),
            reason: "check_failed".to_owned(),
            evidence: "3 of 3 checks failed".to_owned(),
            generation: 7,
        }
    }

    #[test]
    fn the_ring_keeps_the_last_ones_and_the_numbers_have_no_gap() {
        let events = Events::new(3);
        for subject in ["a", "b", "c", "d", "e"] {
            events.push(change(EventKind::Health, subject));
        }
        let seen: Vec<(u64, String)> = events
            .since(0, None)
            .iter()
            .map(|event| (event.seq, event.subject.clone()))
            .collect();
        assert_eq!(
            seen,
            [(3, "c".to_owned()), (4, "d".to_owned()), (5, "e".to_owned())]
        );
        assert_eq!(events.since(4, None).len(), 1);
        assert!(events.since(5, None).is_empty() && events.since(99, None).is_empty());
        assert_eq!(events.last(), 5);
    }

    #[test]
    fn a_kind_can_be_asked_for() {
        let events = Events::default();
        events.push(change(EventKind::Health, "a"));
        events.push(change(EventKind::Config, "b"));
        let seen = events.since(0, EventKind::from_name("config"));
        assert_eq!((seen.len(), seen[0].seq), (1, 2));
        for kind in EventKind::ALL {
            assert_eq!(EventKind::from_name(kind.name()), Some(*kind));
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        }
    }

    #[test]
    fn who_follows_misses_nothing_between_the_past_and_the_present() {
        let events = Events::default();
        events.push(change(EventKind::Health, "a"));
        let (past, mut live) = events.follow(0);
        events.push(change(EventKind::Health, "b"));
        assert_eq!((past.len(), past[0].seq), (1, 1));
        assert_eq!(live.try_recv().unwrap().seq, 2);
        assert!(live.try_recv().is_err());
    }

    #[test]
    fn a_slow_follower_is_told_and_nobody_waits_for_it() {
        let events = Events::default();
        let (_, mut live) = events.follow(0);
        for _ in 0..2 * BEHIND {
            events.push(change(EventKind::Health, "a"));
        }
        assert!(matches!(
            live.try_recv(),
            Err(broadcast::error::TryRecvError::Lagged(_))
        ));
    }
}
