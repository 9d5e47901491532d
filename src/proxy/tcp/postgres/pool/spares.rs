//! Connections that pinned sessions have given back while their pool was full.
//!
//! A session that takes an advisory lock for each job leaves the pool and returns many times a second. Its connection is kept for a
//! moment, so that the next session to leave does not cost the server a login.

use std::collections::VecDeque;
use std::time::Duration;

use bellwether_core::Moment;

use super::Pooled;

/// This is less than the five seconds for which `DROP DATABASE` waits.
const KEPT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Spares(VecDeque<(Box<Pooled>, Moment)>);

impl Spares {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, pooled: Box<Pooled>, now: Moment) {
        self.0.push_back((pooled, now.plus(KEPT)));
    }

    /// The one that was used last, so that those which are not needed expire.
    pub(super) fn take(&mut self) -> Option<Box<Pooled>> {
        self.0.pop_back().map(|(pooled, _)| pooled)
    }

    /// One that has not been needed by this time.
    pub(super) fn take_expired(&mut self, now: Moment) -> Option<Box<Pooled>> {
        self.0
            .pop_front_if(|(_, until)| now >= *until)
            .map(|(pooled, _)| pooled)
    }
}
