//! Tells a request that waits for its turn at the client from one that has stalled.
//!
//! A browser sends nothing on a stream while one of higher priority has bytes to send. Such a stream is open even before its first
//! byte, as soon as a later one is (RFC 9000 §3.2).

use std::time::Duration;

/// Rate per second above which a client counts as busy. Bytes alone could be the acknowledgements of a download.
const BUSY: Arrived = Arrived {
    bytes: 1000,
    stream_frames: 1,
};

/// Time after which a request gets no more patience for what its client sends on other streams.
pub(super) const AT_MOST: Duration = Duration::from_hours(1);

/// What has arrived on a connection, whether or not it has been read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrived {
    bytes: u64,
    stream_frames: u64,
}

impl Arrived {
    pub(super) fn on(connection: &quinn::Connection) -> Self {
        let stats = connection.stats();
        Self {
            bytes: stats.udp_rx.bytes,
            stream_frames: stats.frame_rx.stream,
        }
    }

    /// True if any stream has got a frame after `before`.
    pub(super) const fn has_frames_since(self, before: Self) -> bool {
        self.stream_frames > before.stream_frames
    }

    /// True if what came after `before` has kept the client busy for that time.
    fn fills(self, time: Duration, before: Self) -> bool {
        let exceeds = |count: u64, rate: u64| u128::from(count) * 1000 > u128::from(rate) * time.as_millis();
        exceeds(self.bytes - before.bytes, BUSY.bytes)
            && exceeds(self.stream_frames - before.stream_frames, BUSY.stream_frames)
    }
}

/// Waits for the bytes of one stream.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// State of the connection when the present wait began.
    before: Option<Arrived>,
    /// Sum of the timeouts that have passed. Bytes do not reset it, or a head could trickle in for ever.
    overdue: Duration,
}

impl Waits {
    /// Does nothing during a wait.
    pub(super) fn begin(&mut self, arrived: impl FnOnce() -> Arrived) {
        self.before.get_or_insert_with(arrived);
    }

    pub(super) const fn end(&mut self) {
        self.before = None;
    }

    /// Counts a timeout that has passed. True if it is to start again.
    pub(super) fn renew(&mut self, timeout: Duration, arrived: Arrived) -> bool {
        self.overdue = self.overdue.saturating_add(timeout);
        let before = self.before.replace(arrived);
        self.overdue < AT_MOST && before.is_some_and(|before| arrived.fills(timeout, before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Minutes until a timeout of one minute is final, if so much arrives in each.
    fn minutes(bytes: u64, stream_frames: u64) -> Option<u64> {
        let after = |minutes: u64| Arrived {
            bytes: bytes * minutes,
            stream_frames: stream_frames * minutes,
        };
        let mut waits = Waits::default();
        (1..1000).find(|&minute| {
            waits.end();
            waits.begin(|| after(minute - 1));
            !waits.renew(Duration::from_mins(1), after(minute))
        })
    }

    #[test]
    fn only_a_busy_client_gets_more_time_and_an_hour_at_most() {
        assert_eq!(minutes(1_000_000, 1000), Some(60));
        assert_eq!(minutes(1_000_000, 60), Some(1));
        assert_eq!(minutes(60_000, 1000), Some(1));
    }
}
