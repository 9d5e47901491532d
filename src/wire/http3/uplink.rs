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

    /// True if what came after `before` has kept the client busy for that time.
    pub(super) fn fills(self, time: Duration, before: Self) -> bool {
        let exceeds = |count: u64, rate: u64| u128::from(count) * 1000 > u128::from(rate) * time.as_millis();
        exceeds(self.bytes - before.bytes, BUSY.bytes)
            && exceeds(self.stream_frames - before.stream_frames, BUSY.stream_frames)
    }
}
