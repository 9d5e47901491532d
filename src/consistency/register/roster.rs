//! The stores that count for a majority.
//!
//! Each store keeps a random ID and the [`Roster`]. The configuration only says where stores are, and proposes changes. So an
//! empty store, a longer list or a second address of one store cannot make a majority that lacks a value.
//!
//! Invariant: one set of stores follows another only through a time in which every request needs a majority of both, and
//! only after every value has been copied in that time.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Places in the list of endpoints, one bit each.
pub type Places = u64;

/// Stores of which a majority has every value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreSet {
    /// Number of stores.
    pub size: usize,
    /// IDs of those that have been reached so far. The first other store takes an open seat.
    pub ids: BTreeSet<String>,
}

impl StoreSet {
    fn of(places: Places, ids: &[Option<String>]) -> Self {
        let listed = ids
            .iter()
            .enumerate()
            .filter(|(place, _)| places >> place & 1 == 1);
        Self {
            size: places.count_ones() as usize,
            ids: listed.filter_map(|(_, id)| id.clone()).collect(),
        }
    }

    /// True if both can be the same stores.
    fn fits(&self, other: &Self) -> bool {
        self.size == other.size && self.ids.union(&other.ids).count() <= self.size
    }

    /// Fills open seats. False if these are other stores.
    fn admit(&mut self, other: &Self) -> bool {
        let fits = self.fits(other);
        if fits {
            self.ids.extend(other.ids.iter().cloned());
        }
        fits
    }

    /// Places of these stores, each once, and the number that is a majority.
    fn seats(&self, ids: &[Option<String>]) -> (Places, usize) {
        let place = |id: &String| ids.iter().position(|known| known.as_ref() == Some(id));
        let places = self.ids.iter().filter_map(place);
        (places.fold(0, |all, place| all | 1 << place), self.size / 2 + 1)
    }
}

/// The stores of a configuration, before and after the change that it proposes. Without one, both are the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedStores {
    /// All but those that join.
    pub before: Places,
    /// All but those that leave.
    pub after: Places,
}

impl ListedStores {
    /// True if stores join or leave.
    #[must_use]
    pub const fn is_change(self) -> bool {
        self.before != self.after
    }

    /// Majorities by the list alone, for stores that keep no roster.
    #[must_use]
    pub fn majorities(self) -> Majorities {
        let seats = |places: Places| (places, places.count_ones() as usize / 2 + 1);
        Majorities {
            sets: [self.before, self.after, self.after].map(seats),
            unidentified: 0,
        }
    }
}

/// The stores of a cluster, as the stores record them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Roster {
    /// Number of the changes that have begun or ended.
    pub generation: u64,
    /// Stores that have the values.
    pub current: StoreSet,
    /// Stores that are to follow them.
    pub next: Option<StoreSet>,
    /// True if a majority of `next` has every value too.
    pub is_copied: bool,
}

impl Roster {
    /// The latest of the rosters of several stores, with all seats that any of them has filled.
    pub fn latest(rosters: &[&Self]) -> Option<Self> {
        let rank = |roster: &&Self| {
            (
                roster.generation,
                Reverse(roster.current.size),
                roster.current.ids.clone(),
            )
        };
        let mut latest = rosters.iter().copied().max_by_key(rank)?.clone();
        let generation = latest.generation;
        for other in rosters.iter().filter(|other| other.generation == generation) {
            latest.current.admit(&other.current);
            if let (Some(next), Some(other)) = (&mut latest.next, &other.next) {
                next.admit(other);
            }
        }
        Some(latest)
    }

    /// The roster that follows from the known one and a configuration. `ids` has the ID of the store at each place, if known.
    /// A majority must have the result before it is used.
    #[must_use]
    pub fn revise(known: Option<Self>, listed: ListedStores, ids: &[Option<String>]) -> Self {
        let before = StoreSet::of(listed.before, ids);
        let after = StoreSet::of(listed.after, ids);
        let mut roster = known.unwrap_or_else(|| Self {
            current: before.clone(),
            ..Self::default()
        });
        let is_opposite = listed.is_change() && roster.current.fits(&after);
        let has_moved_on = |next: &StoreSet| {
            next.fits(&before) && (!roster.current.fits(&before) || next.ids.is_subset(&before.ids))
        };
        if roster.is_copied && !is_opposite && roster.next.as_ref().is_some_and(has_moved_on) {
            roster.current = roster.set_next(None).unwrap_or_default();
        }
        // Another proxy may have ended the change, and then an open seat is not for a store that has left.
        let has_ended = roster.keeps_current(listed, ids) && are_joining_known(listed, ids);
        roster.current.admit(if has_ended { &after } else { &before });
        if roster.keeps_current(listed, ids) {
            // The opposite change calls off the one that has begun.
            let is_joining =
                roster.current.seats(ids).0 & !listed.before != 0 || !roster.current.fits(&before);
            if is_joining && roster.next.as_ref().is_some_and(|next| next.fits(&before)) {
                roster.set_next(None);
            }
            return roster;
        }
        let is_next = roster.next.as_mut().is_some_and(|next| next.admit(&after));
        if listed.is_change() && !is_next && before.size == roster.current.size {
            roster.set_next(Some(after));
        }
        roster
    }

    /// Records that every value has been copied since this generation began. Does nothing in another one.
    pub const fn note_copied(&mut self, generation: u64) {
        if self.generation == generation && self.next.is_some() && !self.is_copied {
            self.generation += 1;
            self.is_copied = true;
        }
    }

    /// True if the stores after the proposed change have every value, so that the others need not be listed any more.
    #[must_use]
    pub fn allows_end(&self, listed: ListedStores, ids: &[Option<String>]) -> bool {
        match &self.next {
            Some(next) => self.is_copied && next.fits(&StoreSet::of(listed.after, ids)),
            None => {
                self.keeps_current(listed, ids)
                    && are_joining_known(listed, ids)
                    && self.current.seats(ids).0 & !listed.after == 0
            }
        }
    }

    /// True if the stores after the proposed change can be the current ones. A joining store takes no open seat: the store of
    /// that seat may have values from before the roster.
    fn keeps_current(&self, listed: ListedStores, ids: &[Option<String>]) -> bool {
        let joining = StoreSet::of(listed.after & !listed.before, ids);
        self.current.fits(&StoreSet::of(listed.after, ids)) && joining.ids.is_subset(&self.current.ids)
    }

    /// Begins a generation, and returns the stores that were to follow.
    const fn set_next(&mut self, next: Option<StoreSet>) -> Option<StoreSet> {
        self.generation += 1;
        self.is_copied = false;
        std::mem::replace(&mut self.next, next)
    }

    /// Majorities among the listed stores. Those of a proposed change are needed even before it is recorded, so that every
    /// read since the reload has copied its value.
    #[must_use]
    pub fn majorities(&self, listed: ListedStores, ids: &[Option<String>]) -> Majorities {
        let unidentified = ids.iter().enumerate().filter(|(_, id)| id.is_none());
        let proposed = listed.is_change().then(|| StoreSet::of(listed.after, ids));
        let sets = [None, self.next.as_ref(), proposed.as_ref()];
        Majorities {
            sets: sets.map(|set| set.unwrap_or(&self.current).seats(ids)),
            unidentified: unidentified.fold(0, |all, (place, _)| all | 1 << place),
        }
    }
}

/// True if every store that joins has told its ID.
fn are_joining_known(listed: ListedStores, ids: &[Option<String>]) -> bool {
    let joining = StoreSet::of(listed.after & !listed.before, ids);
    joining.ids.len() == joining.size
}

/// The stores whose responses a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Majorities {
    /// Places and the number needed of them, for the current stores, the next and the proposed ones.
    sets: [(Places, usize); 3],
    /// Stores that have not told their ID yet.
    pub unidentified: Places,
}

impl Majorities {
    /// True if these stores are enough.
    #[must_use]
    pub fn are_met(&self, by: Places) -> bool {
        (self.sets.iter()).all(|(places, needed)| (places & by).count_ones() as usize >= *needed)
    }

    /// True if the stores that have not failed can still be enough.
    #[must_use]
    pub fn are_possible(&self, failed: Places) -> bool {
        let left = |places: Places| ((places | self.unidentified) & !failed).count_ones() as usize;
        self.sets.iter().all(|(places, needed)| left(*places) >= *needed)
    }

    /// Stores that have the values.
    #[must_use]
    pub const fn current(&self) -> Places {
        self.sets[0].0
    }

    /// Stores that count.
    #[must_use]
    pub const fn counted(&self) -> Places {
        self.sets[0].0 | self.sets[1].0 | self.sets[2].0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_core::Prng;

    /// One letter for each store, and `?` for one that is down.
    fn ids(stores: &str) -> Vec<Option<String>> {
        stores.chars().map(|id| (id != '?').then(|| id.into())).collect()
    }

    fn plain(stores: &str) -> ListedStores {
        let all = (1 << stores.len()) - 1;
        ListedStores {
            before: all,
            after: all,
        }
    }

    fn revised(known: Option<&Roster>, stores: &str) -> Roster {
        Roster::revise(known.cloned(), plain(stores), &ids(stores))
    }

    #[test]
    fn a_store_that_was_down_takes_its_seat_and_no_other_does() {
        let first = revised(None, "ab?");
        assert_eq!(revised(Some(&first), "ade"), first);
        let full = revised(Some(&first), "c?a");
        assert_eq!(full, revised(None, "abc"));
        assert_eq!(Roster::latest(&[&first, &full, &first]).as_ref(), Some(&full));
        for (stores, counted) in [("abcde", 0b111), ("abx", 0b11), ("aab", 0b101), ("xyz", 0)] {
            assert_eq!(revised(Some(&full), stores), full);
            assert_eq!(
                full.majorities(plain(stores), &ids(stores)).counted(),
                counted,
                "{stores}"
            );
        }
    }

    #[test]
    fn a_change_needs_both_majorities_until_the_new_list_ends_it() {
        let listed = ListedStores {
            before: 0b00111,
            after: 0b11100,
        };
        let joint = Roster::revise(Some(revised(None, "abc")), listed, &ids("abcde"));
        let majorities = joint.majorities(listed, &ids("abcde"));
        assert_eq!(
            [0b00111, 0b11100, 0b01101].map(|by| majorities.are_met(by)),
            [false, false, true]
        );
        assert_eq!(revised(Some(&joint), "abc"), joint, "a proxy that is behind");
        let opposite = ListedStores {
            before: listed.after,
            after: listed.before,
        };
        let called_off = Roster::revise(Some(joint.clone()), opposite, &ids("abcde"));
        assert_eq!((&called_off.current, called_off.next), (&joint.current, None));
        assert!(!joint.allows_end(listed, &ids("abcde")));
        assert_eq!(revised(Some(&joint), "cde"), joint, "nothing is copied yet");
        let joint = copied(joint);
        assert!(joint.allows_end(listed, &ids("abcde")));
        let done = revised(Some(&joint), "cde");
        assert_eq!(
            (&done.current, &done.next),
            (&revised(None, "cde").current, &None)
        );
        assert_eq!(Roster::revise(Some(done.clone()), listed, &ids("abcde")), done);
        let too_late = Roster::revise(Some(done), opposite, &ids("abcde"));
        assert!(
            !too_late.allows_end(opposite, &ids("abcde")),
            "it is a change like any other"
        );
    }

    fn copied(mut roster: Roster) -> Roster {
        roster.note_copied(roster.generation);
        roster
    }

    fn proposed(known: Roster, before: Places, after: Places, stores: &str) -> (Roster, bool) {
        let listed = ListedStores { before, after };
        let roster = Roster::revise(Some(known), listed, &ids(stores));
        let allows_end = roster.allows_end(listed, &ids(stores));
        (roster, allows_end)
    }

    #[test]
    fn the_next_change_ends_one_that_is_copied() {
        let (grown, _) = proposed(revised(None, "abc"), 0b00111, 0b11111, "abcde");
        let (shrunk, _) = proposed(copied(grown), 0b11111, 0b11100, "abcde");
        assert_eq!(shrunk.current, revised(None, "abcde").current);
        assert_eq!(shrunk.next, Some(revised(None, "cde").current));
    }

    #[test]
    fn stores_that_are_down_neither_skip_the_copy_nor_prevent_a_call_off() {
        assert!(!proposed(revised(None, "abc"), 0b0111, 0b1011, "abc?").1);
        let (joint, allows_end) = proposed(revised(None, "ab?"), 0b0111, 0b1011, "ab?d");
        assert!(!allows_end, "a store that joins takes no open seat");
        assert_eq!(revised(Some(&copied(joint)), "abd").next, None);
        let (joint, _) = proposed(revised(None, "abc"), 0b0111, 0b1011, "abcd");
        assert!(proposed(joint, 0b1011, 0b0111, "abc?").1);
    }

    #[test]
    fn a_store_that_has_left_does_not_take_the_seat_of_one_that_is_down() {
        let (joint, _) = proposed(revised(None, "abc"), 0b0111, 0b1110, "a?cd");
        let ended = revised(Some(&copied(joint)), "?cd");
        assert_eq!(proposed(ended.clone(), 0b0111, 0b1110, "a?cd"), (ended, true));
    }

    #[test]
    fn nothing_is_copied_to_a_store_that_was_never_reached() {
        assert!(!proposed(revised(None, "abc"), 0b0111, 0b1110, "?bc?").1);
    }

    /// Proxies with random lists write to random majorities. True if every majority shares a store with that of every write.
    fn majorities_overlap(seed: u64, has_roster: bool) -> bool {
        let mut rng = Prng::new(seed);
        let mut roster = revised(None, "ab?");
        let mut earlier = vec![BTreeSet::from(['a', 'b'])];
        for _ in 0..200 {
            let size = 1 + rng.next_u64() % 5;
            let stores: String = (0..size)
                .map(|_| char::from(b"abcde?"[(rng.next_u64() % 6) as usize]))
                .collect();
            roster = revised(Some(&roster), &stores);
            let majorities = match has_roster {
                true => roster.majorities(plain(&stores), &ids(&stores)),
                false => plain(&stores).majorities(),
            };
            let by = rng.next_u64();
            if majorities.are_met(by) {
                let asked = stores
                    .chars()
                    .enumerate()
                    .filter(|(place, _)| by >> place & 1 == 1);
                let asked: BTreeSet<char> = asked.map(|(_, id)| id).collect();
                if earlier.iter().any(|other| other.is_disjoint(&asked)) {
                    return false;
                }
                earlier.push(asked);
            }
        }
        true
    }

    #[test]
    fn no_list_of_stores_makes_a_majority_that_misses_a_write() {
        assert!((0..200).all(|seed| majorities_overlap(seed, true)));
        assert!(!majorities_overlap(0, false), "the control");
    }
}
