//! Sessions: what clients of a cluster with a leader are promised about their own past, and what this proxy remembers of it.
//!
//! Clients carry what they have seen ([`bellwether_message::session`]). This proxy remembers it besides, for two reasons: some
//! clients keep nothing (`store: memory`), and two answers to one client that overtake each other leave it with the older
//! token. What is remembered is only ever joined with what the client says, so forgetting costs nothing that was promised
//! to clients with tokens.
//!
//! Invariant: bounded by [`GENERATION`] sessions twice over, the oldest forgotten first.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_consistency::group::Forks;
use bellwether_consistency::group::token::TokenEntry;
use bellwether_core::Moment;
use http::HeaderName;
use parking_lot::Mutex;

use super::question::FactLocation;
use bellwether_message::session::Carrier;
use bellwether_remote::fleet::FleetStore;
use bellwether_route::HashKey;

/// Session settings of a route.
#[derive(Debug, Clone)]
pub struct SessionTerms {
    /// Place in responses that names the position behind them; none for the usual place of the system.
    pub position: Option<FactLocation>,
    /// The field that tells endpoints what the session must see.
    pub told: Option<HeaderName>,
    /// Keeper of the token.
    pub store: Store,
    /// Store in which all proxies find the tokens of clients that keep none.
    pub fleet: Option<Arc<FleetStore>>,
    /// Time for which reads go to the leader after a write without a known position.
    pub pin: std::time::Duration,
    /// True if a client whose session has lost data is refused once before it continues.
    pub is_strict: bool,
}

/// Keeper of what a session has seen.
#[derive(Debug, Clone, PartialEq)]
pub enum Store {
    /// The client.
    Client(Carrier),
    /// The proxy, by a key of the client.
    Memory(Vec<HashKey>),
}

/// Sessions that this proxy remembers.
#[derive(Debug, Default)]
pub struct Remembered {
    state: Mutex<Generations>,
}

#[derive(Debug, Default)]
struct Generations {
    /// Recent sessions, and those before them, with the time at which each was last pinned to the leader.
    generations: [HashMap<u64, (TokenEntry, Moment)>; 2],
    /// Time at which each generation began.
    began: [Moment; 2],
    /// Time of the latest request.
    now: Moment,
}

/// Number of sessions after which the older generation is forgotten.
pub(crate) const GENERATION: usize = 32_768;

impl Remembered {
    /// Knows nothing of what sessions have seen before `now`.
    pub(super) fn since(now: Moment) -> Self {
        let state = Generations {
            began: [now; 2],
            ..Generations::default()
        };
        Self {
            state: Mutex::new(state),
        }
    }

    /// Time before which a session that is not remembered may have seen anything.
    pub fn complete_since(&self) -> Moment {
        self.state.lock().began[1]
    }

    /// State that a session has seen, if remembered, with the time at which the session was last pinned.
    pub(super) fn recall(&self, session: u64, now: Moment) -> Option<(TokenEntry, Moment)> {
        let mut state = self.state.lock();
        state.now = state.now.max(now);
        let [young, old] = &mut state.generations;
        if let Some(known) = young.get(&session) {
            return Some(known.clone());
        }
        let known = old.remove(&session)?;
        state.keep(session, known.clone());
        Some(known)
    }

    /// Adds a new entry to a session, and returns the combined one, as far as histories are connected.
    pub(super) fn add(
        &self,
        session: u64,
        seen: &TokenEntry,
        pinned_at: Moment,
        forks: &Forks,
    ) -> TokenEntry {
        let mut state = self.state.lock();
        let [young, old] = &mut state.generations;
        let joined = |(before, at): &(TokenEntry, Moment)| (before.after(seen, forks).0, pinned_at.max(*at));
        if let Some(known) = young.get_mut(&session) {
            *known = joined(known);
            return known.0.clone();
        }
        let all = old
            .remove(&session)
            .as_ref()
            .map_or_else(|| (seen.clone(), pinned_at), joined);
        state.keep(session, all.clone());
        all.0
    }

    /// Forgets what a session has seen.
    pub(crate) fn forget(&self, session: u64) {
        let mut state = self.state.lock();
        for generation in &mut state.generations {
            generation.remove(&session);
        }
    }
}

impl Generations {
    fn keep(&mut self, session: u64, known: (TokenEntry, Moment)) {
        if self.generations[0].len() >= GENERATION {
            self.generations.swap(0, 1);
            self.generations[0].clear();
            self.began = [self.now, self.began[0]];
        }
        self.generations[0].insert(session, known);
    }
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::token::GroupId;
    use bellwether_consistency::group::{Lineage, Position};

    use super::*;

    fn seen(remembered: &Remembered, session: u64) -> Option<TokenEntry> {
        remembered.recall(session, Moment::ZERO).map(|(entry, _)| entry)
    }

    fn read(position: u64) -> TokenEntry {
        TokenEntry {
            read: Some(Position::U64(position)),
            ..TokenEntry::new(GroupId::of("db"), Lineage::of("", ""), None)
        }
    }

    #[test]
    fn an_answer_that_was_overtaken_takes_nothing_back() {
        let remembered = Remembered::default();
        let forks = Forks::new();
        assert_eq!(remembered.add(7, &read(20), Moment::ZERO, &forks), read(20));
        assert_eq!(remembered.add(7, &read(10), Moment::ZERO, &forks), read(20));
        assert_eq!(seen(&remembered, 7), Some(read(20)));
        assert_eq!(seen(&remembered, 8), None);
    }

    #[test]
    fn no_forgotten_session_was_active_after_the_time_from_which_all_are_known() {
        let remembered = Remembered::since(Moment::from_nanos(1));
        let last = GENERATION as u64 * 2 + 1;
        for session in 1..=last {
            assert_eq!(remembered.complete_since(), Moment::from_nanos(1));
            remembered.recall(session, Moment::from_nanos(session));
            remembered.add(session, &read(1), Moment::ZERO, &Forks::new());
        }
        let since = remembered.complete_since().as_nanos();
        assert!(seen(&remembered, since - 1).is_none() && seen(&remembered, since).is_some());
    }

    #[test]
    fn the_oldest_are_forgotten_first_and_who_comes_stays() {
        let remembered = Remembered::default();
        let most = GENERATION as u64;
        for session in 0..most * 3 {
            remembered.add(session, &read(1), Moment::ZERO, &Forks::new());
            assert!(seen(&remembered, 0).is_some(), "it comes all the time");
        }
        assert_eq!(seen(&remembered, 1), None);
        assert!(seen(&remembered, most * 3 - 2).is_some());
        let [young, old] = &remembered.state.lock().generations;
        assert!(young.len() <= GENERATION && old.len() <= GENERATION);
    }
}
