//! What statements may have left on a server connection.
//!
//! A statement's text only shows what it *may* do, because it can fail or be rolled back. So each part of a session is first
//! suspected, and an inspection then confirms or clears it. The pool, failover and replica reads all take their answer from here.

use super::Bond;
use crate::effects::{
    CURSORS, Effects, HIDES, LISTENS, LOCKS, PARTS, PREPARES, SETS, SETS_ANY, TEMPORARY, UNKNOWN, VOLATILE,
    released,
};

const HELD: [(Effects, Bond, &str); 5] = [
    (TEMPORARY, Bond::Temporary, "a temporary object"),
    (LOCKS, Bond::Lock, "an advisory lock"),
    (CURSORS, Bond::Cursor, "a held cursor"),
    (PREPARES, Bond::Prepared, "a statement from PREPARE"),
    (LISTENS, Bond::Listen, "a LISTEN"),
];

/// The reason for pinning a session that has something in these parts.
pub(super) fn bond_of(parts: Effects) -> Option<Bond> {
    HELD.iter()
        .find_map(|(part, bond, _)| (parts & part != 0).then_some(*bond))
}

/// What one session has on its connection to the primary, and would miss on any other.
#[derive(Default)]
pub(super) struct Residue {
    /// The parts in which the last inspection found something.
    held: Effects,
    /// The parts that may have changed since, along with `HIDES`, `VOLATILE` and `UNKNOWN`.
    suspected: Effects,
    /// What its temporary functions do, which no catalog shows.
    temporary_code: Effects,
    /// What ties the session to its server for good.
    pinned: Option<&'static str>,
    /// Consecutive inspections that have failed.
    failures: u8,
}

impl Residue {
    /// Records the effects of a statement that begins to run.
    pub(super) const fn add(&mut self, effects: Effects) {
        if effects & TEMPORARY != 0 {
            self.temporary_code |= effects & PARTS;
        }
        let mut releases = released(effects) & self.held;
        if releases & TEMPORARY != 0 {
            releases |= self.temporary_code;
        }
        self.suspected |= releases | effects & (PARTS | HIDES | VOLATILE | UNKNOWN);
    }

    /// Records that an inspection of `parts` has found something in `held`.
    pub(super) const fn confirm(&mut self, parts: Effects, held: Effects) {
        self.held = self.held & !parts | held;
        if self.held & TEMPORARY == 0 {
            self.temporary_code = 0;
        }
        self.suspected &= !(parts | SETS | if parts == PARTS { VOLATILE } else { 0 });
    }

    pub(super) const fn inspection_succeeded(&mut self) {
        self.failures = 0;
    }

    pub(super) const fn inspection_failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) const fn has_failed_inspection(&self) -> bool {
        self.failures > 0
    }

    /// Records a `DISCARD ALL`.
    pub(super) const fn discard(&mut self) {
        (self.held, self.suspected, self.temporary_code) = (0, 0, 0);
    }

    pub(super) const fn pin(&mut self, what: &'static str) {
        self.pinned = Some(what);
    }

    pub(super) const fn is_pinned_for_good(&self) -> bool {
        self.pinned.is_some()
    }

    /// True if the session has called something that the catalog lacks, and no newer catalog has been seen since.
    pub(super) const fn is_ahead_of_catalog(&self) -> bool {
        self.suspected & UNKNOWN != 0
    }

    pub(super) const fn catch_up(&mut self) {
        self.suspected &= !UNKNOWN;
    }

    pub(super) const fn suspected(&self) -> Effects {
        self.suspected
    }

    /// The parts in which the session certainly has something.
    pub(super) const fn confirmed(&self) -> Effects {
        self.held & !self.suspected
    }

    /// The parts that the next inspection has to cover.
    pub(super) const fn unknown(&self) -> Effects {
        self.suspected & PARTS
    }

    pub(super) const fn has_only_settings(&self) -> bool {
        (self.held | self.suspected) & (PARTS | HIDES) & !(SETS | SETS_ANY) == 0
    }

    /// A reason for pinning that no inspection would remove.
    pub(super) fn lasting_bond(&self) -> Option<Bond> {
        // A single failure may be due to a late cancel.
        let is_unknown = self.suspected & HIDES != 0 || (self.failures > 1 && self.unknown() != 0);
        bond_of(self.confirmed()).or(is_unknown.then_some(Bond::Unknown))
    }

    /// What the session would lose with its connection, apart from the parts in `keeps`, which can be carried over.
    pub(super) fn loss(&self, keeps: Effects) -> Option<&'static str> {
        self.pinned.or_else(|| match self.held & !keeps {
            0 if self.suspected & HIDES != 0 => Some("whatever DO, CALL, a function or a trigger has left"),
            0 => (self.unknown() != 0).then_some("its latest changes"),
            held => HELD
                .iter()
                .find_map(|(part, _, what)| (held & part != 0).then_some(*what)),
        })
    }
}
