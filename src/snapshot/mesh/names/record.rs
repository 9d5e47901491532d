//! The lookups that have given each address to this pod. Pure.
//!
//! Nothing expires, because applications ignore TTLs: nginx keeps an address until it is reloaded. An entry leaves only to make room.
//!
//! Invariant: each kind of [`Usage`] has room of its own. Endless lookups therefore push out no address that has been called, and a
//! crawler that calls all that it looks up pushes out none that the application keeps. Names whose addresses keep changing, as those of an
//! object store do, make room with their own old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Greatest number of entries with the same usage, in all and for one address.
pub(super) const MAX_ENTRIES: usize = 4096;
const MAX_PER_ADDRESS: usize = 32;
/// Number of entries that a name can have without being the first to lose some.
const FAIR_SHARE: usize = 8;
/// Number of turns for which an entry is too new to leave for that reason, because a single answer can be larger.
const FRESH_FOR: u64 = 1024;
/// A call that comes this long after the last lookup shows that the application keeps the address.
const KEPT_AFTER: Duration = Duration::from_mins(1);

/// One way in which an address was received.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lookup {
    /// The name in the question, and then the targets of its CNAMEs.
    pub(super) names: Vec<Box<str>>,
    /// The name server, unless it is one of those in `/etc/resolv.conf`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) other_server: Option<IpAddr>,
}

/// What the application has done with an address. It only ever rises.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Usage {
    Received,
    Called,
    /// It has called it without looking it up again.
    Kept,
}

/// An entry, as it is saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) address: IpAddr,
    pub(super) lookup: Arc<Lookup>,
    pub(super) usage: Usage,
}

#[derive(Debug)]
struct Slot {
    entry: Entry,
    received: Instant,
    /// When it was last received or called, as a number that no other entry has.
    turn: u64,
}

/// The entries with one usage. Each belongs to the name that was asked for, which is known by its hash.
#[derive(Debug, Default)]
struct Group {
    by_turn: BTreeMap<u64, IpAddr>,
    by_name: BTreeSet<(u64, u64)>,
    sizes: BTreeMap<u64, usize>,
    /// The names that have more than their share, by their size.
    crowding: BTreeSet<(usize, u64)>,
}

impl Group {
    fn name(entry: &Entry) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(entry.lookup.names.first())
    }

    fn insert(&mut self, entry: &Entry, turn: u64) {
        let name = Self::name(entry);
        self.by_turn.insert(turn, entry.address);
        self.by_name.insert((name, turn));
        self.resize(name, 1);
    }

    fn remove(&mut self, entry: &Entry, turn: u64) {
        let name = Self::name(entry);
        self.by_turn.remove(&turn);
        self.by_name.remove(&(name, turn));
        self.resize(name, -1);
    }

    fn resize(&mut self, name: u64, change: isize) {
        let before = self.sizes.remove(&name).unwrap_or(0);
        let size = before.saturating_add_signed(change);
        self.sizes.extend((size > 0).then_some((name, size)));
        self.crowding.remove(&(before, name));
        self.crowding.extend((size > FAIR_SHARE).then_some((size, name)));
    }

    /// The turn and the address of the entry that leaves next.
    fn most_dispensable(&self, present_turn: u64) -> Option<(u64, IpAddr)> {
        let largest = self.crowding.iter().rev();
        let mut oldest = largest.filter_map(|(_, name)| Some(self.by_name.range((*name, 0)..).next()?.1));
        let turn = oldest.find(|turn| present_turn - turn >= FRESH_FOR);
        let turn = turn.or_else(|| self.by_turn.keys().next().copied())?;
        Some((turn, *self.by_turn.get(&turn)?))
    }
}

#[derive(Debug, Default)]
pub(super) struct NameRecord {
    by_address: BTreeMap<IpAddr, Vec<Slot>>,
    /// By usage.
    groups: [Group; 3],
    turn: u64,
}

impl NameRecord {
    /// Adds an entry, or renews the one for the same lookup. True if there is something new to save.
    pub(super) fn add(&mut self, mut entry: Entry, now: Instant) -> bool {
        let before = self.take(entry.address, |slot| slot.entry.lookup == entry.lookup);
        let usage_before = before.map(|slot| slot.entry.usage);
        let is_new = usage_before < Some(entry.usage);
        entry.usage = entry.usage.max(usage_before.unwrap_or(entry.usage));
        self.place(entry, now);
        is_new
    }

    /// Notes a call to this address, which has the names that `is_meant` selects. Returns the entries whose usage has risen.
    pub(super) fn note_call(
        &mut self,
        address: IpAddr,
        is_meant: impl Fn(&Lookup) -> bool,
        now: Instant,
    ) -> Vec<Entry> {
        let slots = self.by_address.get(&address).into_iter().flatten();
        let turns = Vec::from_iter(
            slots
                .filter(|slot| is_meant(&slot.entry.lookup))
                .map(|slot| slot.turn),
        );
        let mut risen = Vec::new();
        for turn in turns {
            let Some(Slot {
                mut entry, received, ..
            }) = self.take(address, |slot| slot.turn == turn)
            else {
                continue;
            };
            let usage = if now - received >= KEPT_AFTER {
                Usage::Kept
            } else {
                Usage::Called
            };
            if usage > entry.usage {
                entry.usage = usage;
                risen.push(entry.clone());
            }
            self.place(entry, received);
        }
        risen
    }

    /// The lookups of an address, the latest first.
    pub(super) fn lookups(&self, address: IpAddr) -> impl Iterator<Item = &Arc<Lookup>> {
        let slots = self.by_address.get(&address).into_iter().flatten();
        slots.rev().map(|slot| &slot.entry.lookup)
    }

    /// When this name was last received, if it ever was. It reads all entries.
    pub(super) fn last_received(&self, name: &str) -> Option<Instant> {
        let slots = self.by_address.values().flatten();
        let named = slots.filter(|slot| slot.entry.lookup.names.iter().any(|known| **known == *name));
        named.map(|slot| slot.received).max()
    }

    /// All entries, in an order in which adding them restores the record.
    pub(super) fn entries(&self) -> Vec<&Entry> {
        let mut slots = Vec::from_iter(self.by_address.values().flatten());
        slots.sort_unstable_by_key(|slot| slot.turn);
        slots.into_iter().map(|slot| &slot.entry).collect()
    }

    fn take(&mut self, address: IpAddr, is_wanted: impl Fn(&Slot) -> bool) -> Option<Slot> {
        let slots = self.by_address.get_mut(&address)?;
        let slot = slots.remove(slots.iter().position(is_wanted)?);
        if slots.is_empty() {
            self.by_address.remove(&address);
        }
        self.groups[slot.entry.usage as usize].remove(&slot.entry, slot.turn);
        Some(slot)
    }

    fn place(&mut self, entry: Entry, received: Instant) {
        let Entry { address, usage, .. } = entry;
        self.make_room(address, usage);
        self.turn += 1;
        let turn = self.turn;
        self.groups[usage as usize].insert(&entry, turn);
        // Most addresses have a single name, and a vector would begin with room for four.
        let slots = self
            .by_address
            .entry(address)
            .or_insert_with(|| Vec::with_capacity(1));
        let position = slots.partition_point(|slot| slot.received <= received);
        slots.insert(
            position,
            Slot {
                entry,
                received,
                turn,
            },
        );
    }

    fn make_room(&mut self, address: IpAddr, usage: Usage) {
        let slots = self.by_address.get(&address).into_iter().flatten();
        let rivals = slots.filter(|slot| slot.entry.usage == usage);
        let group = &self.groups[usage as usize];
        let oldest = if rivals.clone().count() >= MAX_PER_ADDRESS {
            rivals.map(|slot| (slot.turn, address)).min()
        } else if group.by_turn.len() >= MAX_ENTRIES {
            group.most_dispensable(self.turn)
        } else {
            None
        };
        if let Some((turn, address)) = oldest {
            self.take(address, |slot| slot.turn == turn);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn entry(name: &str, number: u32) -> Entry {
        Entry {
            address: IpAddr::V4(number.into()),
            lookup: Arc::new(Lookup {
                names: vec![name.into()],
                other_server: None,
            }),
            usage: Usage::Received,
        }
    }

    fn names(record: &NameRecord, number: u32) -> Vec<&str> {
        let lookups = record.lookups(IpAddr::V4(number.into()));
        lookups.map(|lookup| &*lookup.names[0]).collect()
    }

    fn call(record: &mut NameRecord, number: u32, now: Instant) -> usize {
        record.note_call(IpAddr::V4(number.into()), |_| true, now).len()
    }

    #[test]
    fn endless_names_push_out_none_that_are_in_use() {
        let (mut record, start) = (NameRecord::default(), Instant::now());
        for (name, number) in [("unused", 1), ("called", 2), ("kept", 3)] {
            record.add(entry(name, number), start);
        }
        let later = start + KEPT_AFTER;
        call(&mut record, 2, start);
        call(&mut record, 3, later);
        let flood = 10..10 + MAX_ENTRIES as u32;
        for number in flood.clone() {
            record.add(entry(&format!("n{number}"), number), later);
        }
        assert_eq!([1, 2, 3].map(|number| names(&record, number).len()), [0, 1, 1]);
        for number in flood {
            call(&mut record, number, later);
        }
        assert_eq!([2, 3].map(|number| names(&record, number).len()), [0, 1]);
        assert_eq!(record.entries().len(), MAX_ENTRIES + 1);
    }

    #[test]
    fn names_with_endless_addresses_push_out_only_their_own() {
        for buckets in [1, 30, 300] {
            let (mut record, now) = (NameRecord::default(), Instant::now());
            record.add(entry("unused", 1), now);
            record.add(entry("called", 2), now);
            call(&mut record, 2, now);
            let last = 100 + 3 * MAX_ENTRIES as u32;
            for number in 100..=last {
                record.add(entry(&format!("b{}", number / 8 % buckets), number), now);
                if number % 2 == 0 {
                    call(&mut record, number, now);
                }
            }
            for number in 10..60 {
                record.add(entry("large answer", number), now);
            }
            let found = [1, 2, 10, last - 1, last].map(|number| names(&record, number).len());
            assert_eq!(found, [1; 5], "{buckets}");
            assert_eq!(record.entries().len(), 2 * MAX_ENTRIES);
        }
    }

    #[test]
    fn endless_names_of_one_address_leave_it_the_one_in_use() {
        let (mut record, now) = (NameRecord::default(), Instant::now());
        record.add(entry("called", 1), now);
        call(&mut record, 1, now);
        for number in 0..100 {
            record.add(entry(&format!("n{number}"), 1), now);
        }
        let names = names(&record, 1);
        assert_eq!(names.len(), MAX_PER_ADDRESS + 1);
        assert_eq!((names[0], names[MAX_PER_ADDRESS]), ("n99", "called"));
    }

    #[test]
    fn repeated_lookups_and_calls_leave_nothing_to_save() {
        let (mut record, now) = (NameRecord::default(), Instant::now());
        assert!(record.add(entry("a", 1), now));
        assert_eq!([call(&mut record, 1, now), call(&mut record, 1, now)], [1, 0]);
        assert!(!record.add(entry("a", 1), now));
        assert_eq!(record.entries()[0].usage, Usage::Called);
    }
}
