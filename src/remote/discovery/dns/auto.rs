//! `refresh: auto`: a name is asked every few seconds, because a TTL does not say when a container moves.
//!
//! Asking so often has two costs, and each has a bound. All names share a rate of queries ([`QueryShare`]). And a server
//! that names only some addresses in each answer must not make endpoints come and go ([`RecentMembers`]).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::discovery::event::{DiscoveredEndpoint, MAX_MEMBERS, normalize};
use crate::discovery::keep::SourceAnswer;
use bellwether_net::SocketAddress;

/// Time between two lookups of a name without a written `refresh`.
pub const AUTO_INTERVAL: Duration = Duration::from_secs(3);
/// Rate of queries over all names at which that interval grows.
const QUERIES_PER_SECOND: u32 = 200;
/// Further equal answers that show an address to be gone. A server that draws one of two gives them once in 1,024 times.
const REPEATS: u32 = 10;

/// Queries that one lookup of every name takes.
// Ordering: Relaxed; a lone count.
static ALL_QUERIES: AtomicU32 = AtomicU32::new(0);

/// The part of one name in [`ALL_QUERIES`], until it is dropped.
#[derive(Default)]
pub(super) struct QueryShare(u32);

impl QueryShare {
    /// Time until the next lookup, after one that took so many queries.
    pub(super) fn interval(&mut self, queries: u32) -> Duration {
        ALL_QUERIES.fetch_add(queries, Ordering::Relaxed);
        *self = Self(queries);
        let all = Duration::from_secs(ALL_QUERIES.load(Ordering::Relaxed).into());
        AUTO_INTERVAL.max(all / QUERIES_PER_SECOND)
    }
}

impl Drop for QueryShare {
    fn drop(&mut self) {
        ALL_QUERIES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Members of recent answers, each with the time at which it was last named.
#[derive(Default)]
pub(super) struct RecentMembers(HashMap<SocketAddress, (DiscoveredEndpoint, Instant)>);

impl RecentMembers {
    /// Takes the members of an answer that took so many queries. Returns how often to ask again at once, to learn whether
    /// those that it lacks are gone.
    pub(super) fn begin(&mut self, named: &mut Vec<DiscoveredEndpoint>, queries: u32, now: Instant) -> u32 {
        normalize(named);
        self.add(named, now);
        match self.0.len() > named.len() {
            true => (QUERIES_PER_SECOND / queries.max(1)).clamp(1, REPEATS),
            false => 0,
        }
    }

    /// Takes a repeated answer. True if it names the same members as the first.
    pub(super) fn agrees(&mut self, first: &[DiscoveredEndpoint], again: SourceAnswer, now: Instant) -> bool {
        let SourceAnswer::Members(mut again, _) = again else {
            return false;
        };
        normalize(&mut again);
        self.add(&again, now);
        again == first
    }

    /// Members that were named at `now`, or at most `hold` before it. The others are forgotten.
    pub(super) fn within(&mut self, hold: Duration, now: Instant) -> Vec<DiscoveredEndpoint> {
        let mut recent: Vec<_> = self
            .0
            .drain()
            .filter(|(_, (_, named))| now - *named <= hold)
            .collect();
        recent.sort_by_key(|(_, (_, named))| now - *named);
        self.0.extend(recent.into_iter().take(MAX_MEMBERS));
        self.0.values().map(|(member, _)| member.clone()).collect()
    }

    fn add(&mut self, named: &[DiscoveredEndpoint], now: Instant) {
        self.0.extend(
            named
                .iter()
                .map(|member| (member.address.clone(), (member.clone(), now))),
        );
    }
}
