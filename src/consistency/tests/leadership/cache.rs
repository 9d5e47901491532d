//! The response cache of a proxy, as `src/proxy/leader/cached.rs` uses it.
//!
//! Every read is stored, whatever its level. No write invalidates anything, as if it went to another URL or through another
//! proxy, so only [`Provenance::keeps`] stands between a session and an old value.

use bellwether_checkers::Outcome;
use bellwether_consistency::group::cached::Provenance;
use bellwether_consistency::group::token::TokenEntry;
use bellwether_consistency::group::{ConsistencyLevel, Need};

use crate::line::Id;
use crate::request::GROUP;
use crate::settings::Rule;
use crate::sim::Sim;

#[derive(Debug, Clone)]
pub struct Cached {
    pub value: Option<u64>,
    pub provenance: Provenance,
    pub by_leader: bool,
}

impl Sim {
    /// The result of a read that the cache may answer, and what its session has then seen.
    pub fn cached(
        &mut self,
        p: usize,
        id: Id,
        level: ConsistencyLevel,
        need: Need<'_>,
    ) -> Option<(Outcome, TokenEntry)> {
        let (here, op) = (&self.proxies[p], &mut self.ops[id as usize]);
        let now = here.at(self.now);
        let cached = here.cache.get(&op.operation.key)?;
        let is_fresh = now.since(cached.provenance.requested) < self.settings.cache?;
        let is_kept = cached.provenance.keeps(level, need, &here.view, now);
        if !is_fresh || !(is_kept || self.settings.lacks(Rule::CachedLevels)) {
            return None;
        }
        let (lineage, position) = cached.provenance.at_most.clone()?;
        let mut seen = TokenEntry::new(GROUP, lineage, None);
        seen.read = Some(position);
        op.by_leader = cached.by_leader;
        self.stats.cached += 1;
        self.stats.cached_in_session += u32::from(level.is_session());
        Some((Outcome::Saw(cached.value), seen))
    }
}
