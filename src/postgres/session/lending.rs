//! A session in a pool: when it gives its connection away, and how it takes one.
//!
//! One that would lose nothing gives it at once. Any other keeps it until somebody waits, so a pool with room costs no inspection.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Buf as _;

use super::backend::Backend;
use super::exchange::Owed;
use super::greeting::Greeting;
use super::link::Link;
use super::message::{Command, Response, SYNC, Status};
use super::residue::bond_of;
use super::statements::Statement;
use super::{Conditions, PIECE, Role, Session, Stage};
use crate::effects::{BEGINS, DEFINES, Effects, HIDES, LOCKS, PARTS, RECALLS, TEMPORARY, WRITES, released};
use crate::frame::Message;
use crate::sql::{Kind, Name};
use crate::{Catalog, Report};

/// Time in which a client uses what it has just prepared.
const PROMPT: Duration = Duration::from_millis(20);
/// Time after which a client will hardly ask for the ID of its last row.
const FORGOTTEN: Duration = Duration::from_secs(2);
/// Longest wait of a Parse that stands alone.
const PREPARING: Duration = Duration::from_millis(100);

/// What keeps a session at its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bond {
    /// A temporary object.
    Temporary,
    /// An advisory lock.
    Lock,
    /// A cursor `WITH HOLD`.
    Cursor,
    /// A `PREPARE`, or statements beyond the limits.
    Prepared,
    /// A `LISTEN`.
    Listen,
    /// It is expected to ask for `currval`.
    Sequence,
    /// Something for which the server cannot be asked.
    Unknown,
}

/// Whether a session gives its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Yes: [`Session::lend`].
    Now,
    /// It is in use.
    Busy,
    /// Only on [`Demand`].
    IfWanted,
    /// After the answer to a question, which the next [`Session::advance`] sends.
    AfterInspection,
    /// It is to be asked again in a moment.
    Soon,
    /// No.
    Bound(Bond),
}

/// Circumstances under which another session waits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    /// Time since the last bytes from or to the client.
    pub idle: Duration,
    /// Time in which a client may ask for the ID that it has drawn.
    pub patience: Duration,
    /// True while the pool has seldom been short, so that it can afford to save a `lastval` for which nobody is likely to ask.
    pub is_rare: bool,
}

/// Where a client asks for the ID of its last row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recall {
    /// After a write that has stood alone, and has told it nothing.
    #[default]
    Usual,
    /// Also after `RETURNING` or `COMMIT`.
    Unusual,
}

/// A value from a sequence that only its connection knows.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Drawn {
    #[default]
    Nothing,
    Earlier,
    ByLastStatement,
}

/// What only a session in a pool has.
#[derive(Default)]
pub(super) struct Lending {
    /// Its own part of the connections that it has given, for the case that it gets them back.
    parked: [Option<Box<Link>>; 2],
    pub(super) drawn: Drawn,
    /// What a question for that value would be now.
    pub(super) recall: Recall,
    /// Where this session has asked for that of an earlier transaction, which no other connection can be given.
    pub(super) recalls: Option<Recall>,
    /// The statement that runs has returned a row.
    pub(super) has_rows: bool,
    pub(super) expected: Option<Bond>,
    /// It has run nothing since its last Parse.
    pub(super) has_prepared: bool,
    /// An inspection is due, and whether that is to include `lastval`.
    pub(super) asks: Option<bool>,
    /// Functions that it has called on its present connection before any catalog had them.
    pub(super) unknown_calls: BTreeSet<Name>,
}

impl Session {
    /// Begins without a connection. `told` is what the client has got at its login.
    #[must_use]
    pub fn pooled(told: Greeting) -> Self {
        let mut session = Self {
            primary: None,
            lending: Some(Box::default()),
            ..Self::new(told)
        };
        session.state.adopt_triggered();
        session
    }

    /// Takes a connection. `is_own` if no other session has had it since this one.
    pub fn borrow(&mut self, role: Role, mut backend: Backend, is_own: bool) {
        let parked = (self.lending.as_mut()).and_then(|lending| lending.parked[role as usize].take());
        match parked.filter(|_| is_own) {
            Some(mut link) => {
                (link.peer, link.backend) = (std::mem::take(&mut backend.buffers), backend);
                *self.link(role) = Some(link);
            }
            None => self.move_to(role, backend),
        }
    }

    /// Says whether it would give a connection.
    pub fn offer(&mut self, role: Role, demand: Option<Demand>) -> Offer {
        if self.is_untracked && role == Role::Primary {
            return Offer::Bound(Bond::Unknown);
        }
        let is_needed = matches!(*self.request.stage(), Stage::Offered(_) | Stage::Chosen);
        let (link, is_used) = match role {
            Role::Primary => (&self.primary, self.is_busy() || self.client.is_inside_message()),
            Role::Replica => (&self.replica, self.is_at_replica()),
        };
        let Some(link) = link
            .as_deref()
            .filter(|link| !is_needed && !is_used && link.is_at_rest())
        else {
            return Offer::Busy;
        };
        let is_synced = link.exchange.is_quiet() && link.handover.is_none();
        match role {
            Role::Primary => self.offer_primary(is_synced, demand),
            Role::Replica if is_synced => Offer::Now,
            Role::Replica => {
                self.replica.iter_mut().for_each(|replica| replica.sync());
                Offer::AfterInspection
            }
        }
    }

    fn offer_primary(&mut self, is_synced: bool, demand: Option<Demand>) -> Offer {
        let is_known = is_synced && self.bond().is_none() && self.statements.can_be_restored();
        let Some(lending) = &mut self.lending else {
            return Offer::Busy;
        };
        // Locks and temporary objects must end with their session, not at the next handover.
        if self.request.has_ended() {
            return if is_synced && self.state.residue.has_only_settings() && !self.state.awaits_catalog() {
                Offer::Now
            } else {
                Offer::Busy
            };
        }
        if is_known
            && lending.drawn == Drawn::Nothing
            && !lending.has_prepared
            && !self.state.awaits_catalog()
        {
            return Offer::Now;
        }
        if let Some(bond) = self
            .state
            .residue
            .lasting_bond()
            .or((!self.statements.can_be_restored()).then_some(Bond::Prepared))
        {
            return Offer::Bound(bond);
        }
        let Some(demand) = demand else {
            return Offer::IfWanted;
        };
        // No client waits for the catalog, so the pool goes on without this connection.
        if self.state.awaits_catalog() {
            return Offer::Bound(Bond::Unknown);
        }
        let goes_on = self.next & (WRITES | BEGINS) != 0 && self.next & RECALLS == 0;
        let may_recall = lending.drawn == Drawn::ByLastStatement && !goes_on;
        let is_habit = lending.recalls >= Some(lending.recall);
        if self.next & RECALLS != 0
            || (may_recall && (is_habit || lending.recall == Recall::Usual) && demand.idle < demand.patience)
            || ((lending.has_prepared || !is_synced) && demand.idle < PROMPT)
        {
            return Offer::Soon;
        }
        if may_recall && is_habit && demand.idle < FORGOTTEN {
            return Offer::Bound(Bond::Sequence);
        }
        let carries_value = std::mem::take(&mut lending.drawn) != Drawn::Nothing
            && ((may_recall && (lending.recall == Recall::Usual || demand.is_rare))
                || lending.recalls.is_some());
        if is_known && !carries_value {
            return Offer::Now;
        }
        lending.asks = Some(carries_value);
        Offer::AfterInspection
    }

    /// Pins the session if the catalog for which it has waited shows that one of its calls would have done so.
    pub(super) fn judge_unknown_calls(&mut self, catalog: &Catalog) {
        if let Some(lending) = &mut self.lending
            && !lending.unknown_calls.is_empty()
            && !self.state.residue.is_ahead_of_catalog()
        {
            let hides = |name: Name| {
                let marks = catalog.of_name(&name);
                (marks.called | marks.anywhere) & HIDES != 0
            };
            if std::mem::take(&mut lending.unknown_calls).into_iter().any(hides) && self.primary.is_some() {
                self.state.residue.add(HIDES);
            }
        }
    }

    /// True if it may have run code that only a new catalog can explain.
    #[must_use]
    pub const fn awaits_catalog(&self) -> bool {
        self.state.awaits_catalog()
    }

    /// Refuses a request that would pin the session, if the server has nothing of it yet.
    pub(super) fn refuse_to_pin(&mut self, message: Message<'_>, conditions: &Conditions<'_>) {
        if (self.primary.as_ref()).is_none_or(|primary| !primary.exchange.is_working()) {
            let effects = self.effects_of(message, conditions);
            if self.new_bond(effects).is_some() {
                self.news.was_not_pinned = true;
                self.refuse(&Report::NOT_PINNED);
            }
        }
    }

    /// What a statement with these effects would newly pin the session by. None if it only might.
    pub(super) fn new_bond(&self, effects: Effects) -> Option<Bond> {
        if effects & (HIDES | PARTS) == 0
            || self.status == Status::Failed
            || self.state.residue.lasting_bond().is_some()
            || self.expected_bond().is_some()
        {
            return None;
        }
        // Dynamic SQL is suspected of everything, and any `CREATE` of making something temporary.
        let shown = match effects & PARTS {
            PARTS => 0,
            parts if effects & DEFINES != 0 => parts & !TEMPORARY,
            parts => parts,
        };
        bond_of(shown & !released(effects)).or((effects & HIDES != 0).then_some(Bond::Unknown))
    }

    /// The bond that a statement is going to give it, until an inspection has shown whether it has.
    #[must_use]
    pub fn expected_bond(&self) -> Option<Bond> {
        (self.lending.as_ref()?.expected)
            .filter(|_| self.is_at_primary() || self.state.residue.unknown() != 0)
    }

    /// True if its statement takes an advisory lock. A standby worker waits for that as long as the active one lives.
    #[must_use]
    pub fn is_locking(&self, catalog: &Catalog) -> bool {
        let effects = |owed: &Owed| match owed {
            Owed::Query(traits) => Some(traits.as_ref()?.effects),
            Owed::Bind(binding) => Some(
                self.upcoming(self.primary.as_deref(), &binding.statement)?
                    .traits(catalog)
                    .effects,
            ),
            _ => None,
        };
        let mut all = self
            .primary
            .iter()
            .flat_map(|primary| primary.exchange.owed())
            .filter_map(effects);
        all.any(|effects| effects & PARTS == LOCKS)
    }

    /// Gives a connection, after [`Offer::Now`].
    pub fn lend(&mut self, role: Role) -> Option<Backend> {
        let mut link = self.link(role).take()?;
        let mut backend = std::mem::take(&mut link.backend);
        link.peer.shrink();
        backend.buffers = std::mem::take(&mut link.peer);
        self.lending.as_mut()?.parked[role as usize] = Some(link);
        Some(backend)
    }

    /// Confirms a Parse with its Sync that has waited for a connection; the server then gets it at its first use. libpq blocks for
    /// that answer, so the same thread could not end the transactions that fill the pool.
    ///
    /// Returns the time that it still has to wait, which is zero if it is confirmed; none for any other unit.
    pub fn defer_parse(&mut self, waited: Duration, conditions: &Conditions<'_>) -> Option<Duration> {
        let input = &self.client.input;
        let parse = Message::first(input, PIECE).ok()??;
        if Command::of(parse) != Command::Parse
            || parse.missing() > 0
            || input[parse.bytes().len()..] != *SYNC
        {
            return None;
        }
        let traits = self.traits_of(parse, conditions);
        // `BEGIN` names nothing that could be missing.
        let left = if traits.effects == BEGINS {
            Duration::ZERO
        } else {
            PREPARING.saturating_sub(waited)
        };
        let statement = Statement::new(
            parse,
            traits,
            self.state.told.can_lex(parse.content()),
            conditions,
        );
        if statement.name.is_empty()
            || self.statements.get(&statement.name).is_some()
            || !self.statements.has_room(&statement)
        {
            return None;
        }
        if left.is_zero() {
            self.statements.insert(statement);
            self.client.input.clear();
            if let Some(parked) = &mut self.lending.as_mut()?.parked[Role::Primary as usize] {
                parked.has_all = false;
            }
            Response::Parsed.write(&mut self.client.output, &[]);
            self.skip_unit();
            self.end_unit();
        }
        Some(left)
    }

    /// Answers a `DEALLOCATE` that would wait for a connection, on which the statement would not be anyway. Drivers ignore its
    /// refusal, and use the name again. False for any other unit.
    pub fn deallocate_here(&mut self, conditions: &Conditions<'_>) -> bool {
        let input = &self.client.input;
        let query = match Message::first(input, PIECE) {
            Ok(Some(query))
                if Command::of(query) == Command::Query
                    && query.missing() == 0
                    && self.statements.named().next().is_some() =>
            {
                query
            }
            _ => return false,
        };
        let (length, traits) = (query.bytes().len(), self.traits_of(query, conditions));
        let ([name], 1, Kind::Neutral) = (&traits.deallocated[..], traits.statements, traits.kind) else {
            return false;
        };
        if self.statements.get(name).is_none() {
            return false;
        }
        self.forget(name);
        self.forget(b"");
        self.client.input.advance(length);
        Response::Completed.write(&mut self.client.output, &[b"DEALLOCATE\0"]);
        self.skip_unit();
        self.end_unit();
        true
    }

    /// Takes note that one server has replaced the unnamed statement, which the others then lack.
    pub(super) fn forget_unnamed(&mut self) {
        let parked = self
            .lending
            .iter_mut()
            .flat_map(|lending| lending.parked.iter_mut().flatten());
        for other in self.primary.iter_mut().chain(&mut self.replica).chain(parked) {
            other.exchange.forget_unnamed();
        }
    }
}
