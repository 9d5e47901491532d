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

use bellwether_core::group::Forks;
use bellwether_core::group::token::TokenEntry;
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
    /// Recent sessions, and those before them.
    generations: Mutex<[HashMap<u64, TokenEntry>; 2]>,
}

/// Number of sessions after which the older generation is forgotten.
pub const GENERATION: usize = 32_768;

impl Remembered {
    /// State that a session has seen, if remembered.
    pub fn restore(&self, session: u64) -> Option<TokenEntry> {
        let mut generations = self.generations.lock();
        let [young, old] = &mut *generations;
        if let Some(entry) = young.get(&session) {
            return Some(entry.clone());
        }
        let entry = old.remove(&session)?;
        Self::keep(&mut generations, session, entry.clone());
        Some(entry)
    }

    /// Adds a new entry to a session, and returns the combined one, as far as histories are connected.
    pub fn note(&self, session: u64, seen: &TokenEntry, forks: &Forks) -> TokenEntry {
        let mut generations = self.generations.lock();
        let [young, old] = &mut *generations;
        if let Some(known) = young.get_mut(&session) {
            *known = known.after(seen, forks).0;
            return known.clone();
        }
        let before = old.remove(&session);
        let all = before.map_or_else(|| seen.clone(), |before| before.after(seen, forks).0);
        Self::keep(&mut generations, session, all.clone());
        all
    }

    /// Forgets what a session has seen.
    pub fn forget(&self, session: u64) {
        let mut generations = self.generations.lock();
        for generation in &mut *generations {
            generation.remove(&session);
        }
    }

    fn keep(generations: &mut [HashMap<u64, TokenEntry>; 2], session: u64, entry: TokenEntry) {
        if generations[0].len() >= GENERATION {
            generations.swap(0, 1);
            generations[0].clear();
        }
        generations[0].insert(session, entry);
    }
}

#[cfg(test)]
mod tests {
    use bellwether_core::group::token::GroupId;
    use bellwether_core::group::{Lineage, Position};

    use super::*;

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
        assert_eq!(remembered.note(7, &read(20), &forks), read(20));
        assert_eq!(remembered.note(7, &read(10), &forks), read(20));
        assert_eq!(remembered.restore(7), Some(read(20)));
        assert_eq!(remembered.restore(8), None);
    }

    #[test]
    fn the_oldest_are_forgotten_first_and_who_comes_stays() {
        let remembered = Remembered::default();
        let most = GENERATION as u64;
        for session in 0..most * 3 {
            remembered.note(session, &read(1), &Forks::new());
            assert!(remembered.restore(0).is_some(), "it comes all the time");
        }
        assert_eq!(remembered.restore(1), None);
        assert!(remembered.restore(most * 3 - 2).is_some());
        let [young, old] = &*remembered.generations.lock();
        assert!(young.len() <= GENERATION && old.len() <= GENERATION);
    }
}
