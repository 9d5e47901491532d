//! What a pooled connection needs before another session may use it.
//!
//! The rest of the session only [records](Traces::record) what has happened on the connection. All conclusions are drawn here.

use crate::effects::{
    CACHES, CALLS, DRAWS, Effects, FOLDS, HIDES, PARTS, PREPARES, SEEDS, SETS, SETS_ANY, SETS_LOCALLY,
    TEMPORARY, TRANSIENT, UNKNOWN, VOLATILE, released,
};

/// Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cleanup {
    /// It has run no user-defined code, and has changed nothing but data.
    #[default]
    Nothing,
    /// A reset that keeps prepared statements and their plans.
    Reset,
    /// A reset that drops them too, because they may be wrong for the next session.
    Discard,
    /// It may have something that no reset removes.
    Close,
}

/// What `currval` and `lastval` could find on a connection. Each includes those before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sequences {
    #[default]
    Nothing,
    Values,
    /// It also holds values that a sequence with `CACHE` has reserved, and that `DISCARD SEQUENCES` would waste.
    Reserved,
}

/// Something that has happened on a connection.
#[derive(Clone, Copy)]
pub(super) enum Trace {
    /// A client's statement with these effects has begun.
    Ran(Effects),
    /// It has run code that no catalog has judged, and that may have called an extension which keeps session data.
    RanUnjudged,
    /// A function has resolved the types of its variables in the schemas with this hash, or in unknown ones.
    ResolvedTypes(Option<u64>),
    /// A statement has failed. Code can run before its statement is seen to begin, for example while that is planned.
    Failed,
    /// The proxy has given it something that is not among its recorded settings, such as a `LISTEN`.
    Restored,
    /// The proxy has replaced its settings in the middle of a session.
    Reassigned,
    /// An inspection has found something in these parts.
    Found(Effects),
    /// An inspection has shown all its settings, which are now recorded.
    SettingsKnown,
    /// The client has run `DISCARD ALL`.
    ClientDiscarded,
    /// The proxy has sent `DISCARD SEQUENCES`.
    SequencesDiscarded,
    /// A cancel request is on its way, and could hit any later statement.
    CancelSent,
    /// The server has acted on that request.
    CancelArrived,
    /// The proxy has sent this cleanup.
    Cleaned(Cleanup),
}

/// All that decides the cleanup of one connection.
#[derive(Default)]
pub(super) struct Traces {
    /// The least that it needs.
    needs: Cleanup,
    /// Effects of the statements since its last reset, and those of earlier ones that a reset does not undo.
    ran: Effects,
    /// Named settings have changed since they were last recorded.
    has_unknown_settings: bool,
    sequences: Sequences,
    pending_cancels: u32,
    /// The generation of the catalog when it was last given to a session; none while it is new.
    generation: Option<u64>,
    types: Option<u64>,
    /// The catalog's hash of the functions that no reset cleans up after, as it was when the first session had the connection.
    first_hidden: u64,
    has_changed_hands: bool,
}

impl Traces {
    pub(super) fn record(&mut self, trace: Trace) {
        let mut needs = Cleanup::Nothing;
        match trace {
            Trace::Ran(effects) => {
                // The statement's own plan is not shared, but those of the functions that it calls stay on the connection.
                self.ran |= if effects & CALLS == 0 {
                    effects & !FOLDS
                } else {
                    effects
                };
                self.has_unknown_settings |= effects & SETS != 0;
                needs = after(effects);
                if effects & DRAWS == DRAWS {
                    self.sequences = self.sequences.max(match effects & CACHES {
                        0 => Sequences::Values,
                        _ => Sequences::Reserved,
                    });
                }
            }
            Trace::ResolvedTypes(Some(schemas)) if self.types.is_none_or(|known| known == schemas) => {
                self.types = Some(schemas);
            }
            Trace::RanUnjudged | Trace::ResolvedTypes(_) => needs = Cleanup::Close,
            Trace::Failed | Trace::Restored => needs = Cleanup::Reset,
            Trace::Reassigned => self.ran |= SETS,
            Trace::Found(parts) => self.ran |= parts,
            Trace::SettingsKnown => self.has_unknown_settings = false,
            Trace::ClientDiscarded => {
                (self.ran, self.sequences, needs) = (self.ran & !FOLDS, Sequences::Nothing, Cleanup::Reset);
            }
            Trace::SequencesDiscarded => self.sequences = Sequences::Nothing,
            Trace::CancelSent => self.pending_cancels = self.pending_cancels.saturating_add(1),
            Trace::CancelArrived => self.pending_cancels = self.pending_cancels.saturating_sub(1),
            Trace::Cleaned(cleanup) => {
                self.needs = Cleanup::Nothing;
                if cleanup >= Cleanup::Reset {
                    let folded = if cleanup == Cleanup::Reset { FOLDS } else { 0 };
                    self.ran &= TEMPORARY | TRANSIENT | folded;
                    self.has_unknown_settings = false;
                }
            }
        }
        self.needs = self.needs.max(needs);
        // Code can draw from a sequence that no catalog shows.
        if needs >= Cleanup::Reset {
            self.sequences = self.sequences.max(Sequences::Values);
        }
    }

    /// The cleanup for the next session, which has seen the catalog with these hashes. None if the connection is new.
    pub(super) fn pass_on(
        &mut self,
        (generation, hidden): (u64, u64),
        has_same_settings: bool,
    ) -> Option<Cleanup> {
        self.has_changed_hands = !self.is_new();
        if self.is_new() {
            self.first_hidden = hidden;
        }
        // This bounds the time for which plans outlive DDL, and for which the effects of code that the catalog did not know survive.
        let has_old_plans = self.generation.replace(generation)? != generation;
        let has_foreign_values =
            self.ran & FOLDS != 0 && (self.ran & (SETS | SETS_ANY | SETS_LOCALLY) != 0 || !has_same_settings);
        Some(self.needs.max(if has_old_plans || has_foreign_values {
            Cleanup::Discard
        } else if self.has_unknown_settings {
            Cleanup::Reset
        } else {
            Cleanup::Nothing
        }))
    }

    pub(super) const fn is_new(&self) -> bool {
        self.generation.is_none()
    }

    pub(super) const fn can_be_shared(&self) -> bool {
        !matches!(self.needs, Cleanup::Close) && self.pending_cancels == 0
    }

    /// True if an inspection of its settings would spare it a reset.
    pub(super) fn lacks_only_settings(&self) -> bool {
        self.has_unknown_settings && self.needs < Cleanup::Reset
    }

    pub(super) const fn sequences(&self) -> Sequences {
        self.sequences
    }

    pub(super) const fn may_have_seed(&self) -> bool {
        self.ran & SEEDS != 0
    }

    pub(super) const fn has_used_temporary_table(&self) -> bool {
        self.ran & (TEMPORARY | TRANSIENT) != 0
    }

    /// True if another session may have resolved types on it before any catalog showed that they exist in several schemas.
    pub(super) const fn may_have_unrecorded_types(&self, hidden: u64) -> bool {
        self.has_changed_hands && self.first_hidden != hidden
    }

    /// The hash of the schemas in which its functions have found their types, if that can matter.
    pub(super) const fn types(&self) -> Option<u64> {
        self.types
    }
}

/// What a statement with these effects makes necessary, apart from the settings that it names.
const fn after(effects: Effects) -> Cleanup {
    if effects & HIDES != 0 {
        Cleanup::Close
    } else if released(effects) & PREPARES != 0 && effects & (CALLS | VOLATILE) != 0 {
        // No command tag shows which statements a function has deallocated.
        Cleanup::Discard
    } else if effects & (PARTS & !SETS | TRANSIENT | CALLS | VOLATILE | UNKNOWN | SEEDS) != 0 {
        Cleanup::Reset
    } else {
        Cleanup::Nothing
    }
}
