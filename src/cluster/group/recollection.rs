//! The standings of a group's members by their addresses, which are all that two processes have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_consistency::group::succession::{Remembered, Standing};
use bellwether_consistency::group::{GroupState, Member};
use bellwether_core::Moment;

use super::fronts::Fronts;

/// What is known about each server, by its address.
pub type Standings = BTreeMap<Arc<str>, Remembered>;

/// The number of unlisted servers that are remembered. Addresses that never return must not fill the state file.
const MOST_ABSENT: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Recollection {
    /// The ID of each endpoint, and the address of the server that it stands for.
    addresses: Vec<(u64, Arc<str>)>,
    /// What this process or the previous one knew about servers that are not members. Discovery may list them later.
    pub(super) pending: Standings,
}

impl Recollection {
    fn members(&self, fronts: &Fronts) -> impl Iterator<Item = (&Arc<str>, Member)> {
        (self.addresses.iter().enumerate())
            .filter_map(|(place, (id, address))| Some((address, fronts.member(place, *id)?)))
    }

    /// Takes the addresses of a new list of endpoints, while the group still has the old one.
    pub(super) fn set_addresses(
        &mut self,
        addresses: Vec<(u64, Arc<str>)>,
        state: &GroupState,
        fronts: &Fronts,
    ) {
        let leaving = (self.members(fronts))
            .filter_map(|(address, member)| Some((Arc::clone(address), state.remembered_in_absence(member)?)))
            .filter(|(address, _)| addresses.iter().all(|(_, listed)| listed != address));
        for (address, known) in leaving.collect::<Vec<_>>() {
            if self.pending.len() >= MOST_ABSENT {
                self.pending.pop_first();
            }
            self.pending.insert(address, known);
        }
        self.addresses = addresses;
    }

    /// Passes the pending standings to the group. All but exclusions are out of date once it has chosen a leader.
    pub(super) fn recall(&mut self, state: &mut GroupState, fronts: &Fronts, now: Moment) {
        if self.pending.is_empty() {
            return;
        }
        let mut pending = std::mem::take(&mut self.pending);
        if state.history().next().is_some() {
            pending.retain(|_, known| matches!(known.standing, Standing::Excluded(_)));
        }
        for (address, member) in self.members(fronts) {
            if let Some(known) = pending.remove(address) {
                state.recall(member, known, now);
            }
        }
        self.pending = pending;
    }

    pub(super) fn standings(&self, state: &GroupState, fronts: &Fronts) -> Standings {
        let present = (self.members(fronts))
            .filter_map(|(address, member)| Some((Arc::clone(address), state.remembered(member)?)));
        self.pending.clone().into_iter().chain(present).collect()
    }
}
