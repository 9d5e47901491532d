//! One connection to a server, and the answers that it owes.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use super::backend::Backend;
use super::handover::Handover;
use super::inspection::{self, Question, Settings};
use super::peer::Peer;
use super::state::SessionState;
use super::statements::{Prepared, Statement, Statements};
use crate::code_check::CodeCheck;
use crate::frame;
use crate::sql::{Name, Traits};

/// A message of the client whose answer has not ended.
pub(super) enum Owed {
    Parse(Rc<Statement>),
    /// A Parse or Close by which the proxy gives the server the unnamed statement of the session. The client does not see it.
    Repair,
    /// The same for a named one.
    Supply(Name),
    /// A Describe after that, which shows whether the server has the types that the client knows.
    Check(Rc<Statement>),
    /// A Describe that fails, so that the server skips the use of an outdated statement.
    Outdated,
    /// A Sync by which the proxy ends what the primary has of a unit, so that a replica can take the rest.
    Split,
    /// Of this statement, and whether to the unnamed portal.
    Bind(Name, bool),
    Describe(Subject),
    Execute,
    Close(Subject),
    Sync,
    /// Also a function call. The traits are taken when its answer begins.
    Query(Option<Traits>),
    /// Has no answer, but ends the time in which a Sync has none.
    CopyEnd,
}

impl Owed {
    pub(super) fn replaces_unnamed(&self) -> bool {
        match self {
            Self::Parse(statement) => statement.name.is_empty(),
            Self::Close(Subject::Statement(name)) => name.is_empty(),
            Self::Query(_) | Self::Repair => true,
            _ => false,
        }
    }
}

pub(super) enum Subject {
    Statement(Name),
    UnnamedPortal,
    Other,
}

/// An exchange of the proxy itself, which ends with `ReadyForQuery`.
pub(super) enum Own {
    Inspect(Box<Question>),
    LastValue(Option<i64>),
    Restore,
    /// Any row shows a setting that the session does not have.
    Compare,
    Prepare(Rc<Statement>),
    Other,
}

/// How the server takes the next message.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Usual,
    /// After an error in the extended protocol, it skips all up to a Sync.
    Skipping,
    /// It skips a Sync.
    Copying,
}

/// What has been sent since the last Sync or Query.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unsynced {
    #[default]
    Nothing,
    /// Nothing that runs a statement.
    Preparation,
    /// Nothing but `BEGIN`, after which a Sync ends no transaction.
    Begin,
    Work,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Link {
    pub(super) peer: Peer,
    pub(super) backend: Backend,
    pub(super) handover: Option<Handover>,
    /// Of the catalog under which it was borrowed. A later one would accept code that the last session has run unseen.
    pub(super) code_check: Option<Arc<CodeCheck>>,
    /// Its server reports only changes, and the client may have been told other values than the last session.
    pub(super) is_untold: bool,
    /// Nothing has followed the proxy's Flush.
    is_flushed: bool,
    pub(super) owed: VecDeque<Owed>,
    /// Begun only while nothing is owed, and nothing of the client is sent meanwhile.
    pub(super) own: VecDeque<Own>,
    pub(super) has_own_failed: bool,
    pub(super) mode: Mode,
    pub(super) unsynced: Unsynced,
    /// Its unnamed statement, or the lack of one, is that of the session once all is answered.
    pub(super) has_unnamed: bool,
    /// The statement in its unnamed portal.
    pub(super) bound: Option<Rc<Statement>>,
    /// It is not the first primary, which has every statement of the session without a list of them.
    pub(super) is_later: bool,
    /// It has been given all that it could prepare.
    pub(super) has_all: bool,
    /// The statement that it has just prepared with other types than the client knows.
    pub(super) outdated: Option<Name>,
    /// The settings of the session that it has.
    settings: Option<(u64, [Option<Settings>; 2])>,
    /// What came before its [`Owed::Split`] has failed.
    pub(super) has_split_failed: bool,
    /// The error with which the server has ended the connection.
    pub(super) last_words: Option<Vec<u8>>,
}

impl Link {
    pub(super) fn new(mut backend: Backend) -> Box<Self> {
        Box::new(Self {
            peer: std::mem::take(&mut backend.buffers),
            backend,
            ..Self::default()
        })
    }

    pub(super) fn has(&self, statement: &Statement) -> bool {
        self.backend
            .prepared
            .get(&statement.name)
            .is_some_and(|known| known.is(statement))
    }

    /// Takes note of a statement that it has prepared or described.
    pub(super) fn list(&mut self, statement: &Statement) {
        if self.is_later && !statement.name.is_empty() {
            self.backend
                .prepared
                .insert(statement.name.clone(), Prepared::of(statement));
        }
    }

    /// True while it prepares a statement for the client's next message. Nothing else is owed then.
    pub(super) fn is_being_supplied(&self) -> bool {
        matches!(
            self.owed.front(),
            Some(Owed::Supply(_) | Owed::Check(_) | Owed::Split)
        )
    }

    /// True if nothing is owed, and no byte is on its way.
    pub(super) fn is_at_rest(&self) -> bool {
        let peer = &self.peer;
        !self.is_working()
            && self.own.is_empty()
            && self.last_words.is_none()
            && !peer.is_closed
            && peer.input.is_empty()
            && peer.output.is_empty()
            && peer.rest.0 == 0
    }

    /// Has the server send the answers so far.
    pub(super) fn flush(&mut self) {
        if !std::mem::replace(&mut self.is_flushed, true) {
            frame::write(&mut self.peer.output, b'H', &[]);
        }
    }

    /// Ends an exchange of the proxy whose result does not matter.
    pub(super) fn sync(&mut self) {
        inspection::sync(&mut self.peer.output);
        self.begin_own(Own::Other);
    }

    /// True if a statement of the client may be running, or may have run without its Sync.
    pub(super) fn is_working(&self) -> bool {
        !self.owed.is_empty() || self.unsynced >= Unsynced::Begin || self.mode != Mode::Usual
    }

    /// For a connection that is given up, and whose messages go to another.
    pub(super) fn forget_work(&mut self) {
        self.owed.clear();
        (self.unsynced, self.mode) = (Unsynced::Nothing, Mode::Usual);
    }

    pub(super) fn is_quiet(&self) -> bool {
        !self.is_working() && self.unsynced == Unsynced::Nothing
    }

    pub(super) fn is_gone(&self) -> bool {
        self.last_words.is_some() || (self.peer.is_closed && self.peer.is_starved)
    }

    /// Takes note of a message that is sent.
    #[inline]
    pub(super) fn expect(&mut self, owed: Owed) {
        self.is_flushed = false;
        let is_bind = |owed: &Owed| matches!(owed, Owed::Bind(..));
        match (self.mode, &owed) {
            (Mode::Skipping, Owed::Sync) => self.mode = Mode::Usual,
            (Mode::Copying, Owed::CopyEnd) => return self.mode = Mode::Usual,
            (Mode::Skipping, _) | (Mode::Copying, Owed::Sync) => return,
            (_, Owed::CopyEnd) if self.owed.is_empty() => return,
            _ => {}
        }
        self.unsynced = match owed {
            Owed::Sync | Owed::Split | Owed::Query(_) => Unsynced::Nothing,
            Owed::Execute
                if self.unsynced == Unsynced::Begin && self.owed.iter().rev().take(2).any(is_bind) =>
            {
                Unsynced::Begin
            }
            Owed::Bind(..) | Owed::Execute => Unsynced::Work,
            Owed::CopyEnd => self.unsynced,
            _ => self.unsynced.max(Unsynced::Preparation),
        };
        self.has_unnamed |= owed.replaces_unnamed();
        self.owed.push_back(owed);
    }

    /// Ends the present unit without the client.
    pub(super) fn split(&mut self) {
        inspection::sync(&mut self.peer.output);
        self.expect(Owed::Split);
    }

    /// True if the server will send a `ReadyForQuery` without another message.
    pub(super) fn has_unit_under_way(&self) -> bool {
        (self.owed.iter()).any(|owed| matches!(owed, Owed::Sync | Owed::Query(_)))
    }

    /// Takes the first message as answered.
    #[inline]
    pub(super) fn answered(&mut self) -> Option<Owed> {
        let first = self.owed.pop_front();
        while self
            .owed
            .pop_front_if(|next| matches!(next, Owed::CopyEnd))
            .is_some()
        {}
        first
    }

    /// After `CopyInResponse`.
    pub(super) fn begin_copy(&mut self) {
        while matches!(self.owed.get(1), Some(Owed::Sync)) {
            self.owed.remove(1);
        }
        match self.owed.get(1) {
            Some(Owed::CopyEnd) => drop(self.owed.remove(1)),
            _ => self.mode = Mode::Copying,
        }
        if matches!(self.owed.back(), Some(Owed::Execute)) {
            self.unsynced = Unsynced::Work;
        }
    }

    /// After an `ErrorResponse`.
    pub(super) fn fail(&mut self) {
        self.mode = Mode::Usual;
        if !matches!(self.owed.front(), None | Some(Owed::Query(_))) {
            let mut is_unsure = false;
            while let Some(skipped) = self
                .owed
                .pop_front_if(|next| !matches!(next, Owed::Sync | Owed::Split))
            {
                is_unsure |= skipped.replaces_unnamed();
            }
            self.has_unnamed &= !is_unsure || self.owed.iter().any(Owed::replaces_unnamed);
            self.has_split_failed = matches!(self.owed.front(), Some(Owed::Split));
            if self.owed.is_empty() {
                self.mode = Mode::Skipping;
            }
        }
    }

    /// Gives it the settings of the session, unless it has them. `is_alike` if its defaults are those of the session.
    pub(super) fn restore(&mut self, state: &SessionState, statements: &Statements, is_alike: bool) {
        let wanted = (state.told_changes, state.settings());
        let has =
            (self.settings.as_ref()).map(|(told, settings)| (*told, settings.each_ref().map(Option::as_ref)));
        if has == Some(wanted) {
            return;
        }
        let (is_first, all) = (has.is_none(), state.assignments(&self.backend, is_alike));
        self.settings = Some((wanted.0, wanted.1.map(Option::<&Settings>::cloned)));
        self.has_unnamed = false;
        if std::mem::replace(&mut self.backend.is_used, true) && is_first {
            let last = self.backend.context.take();
            self.hand_over(
                &all,
                statements,
                last.is_some_and(|(catalog, last)| Some(catalog) == state.catalog() && last == all),
            );
        } else {
            if !is_first {
                frame::write(&mut self.peer.output, b'Q', &[inspection::RESET.as_bytes()]);
                self.own.push_back(Own::Restore);
            }
            if !all.is_empty() {
                inspection::run(&mut self.peer.output, inspection::SET, &all.parameters());
                inspection::sync(&mut self.peer.output);
                self.own.push_back(Own::Restore);
            }
        }
        self.backend.context = state.catalog().filter(|_| is_first).map(|catalog| (catalog, all));
    }

    /// Makes sure that its login has not given it a setting that the session lacks.
    pub(super) fn compare(&mut self, state: &SessionState) {
        let absent = &state.found().absent;
        if !absent.is_empty() && *absent != self.backend.absent {
            inspection::ask_for_any(absent, &mut self.peer.output);
            self.own.push_back(Own::Compare);
            self.backend.absent.clone_from(absent);
        }
    }

    /// Takes note of an exchange of the proxy, whose Sync also ends what the client has prepared.
    pub(super) fn begin_own(&mut self, own: Own) {
        self.unsynced = Unsynced::Nothing;
        self.own.push_back(own);
    }

    pub(super) fn prepare(&mut self, statement: &Rc<Statement>) {
        statement.prepare(&mut self.peer.output);
        inspection::sync(&mut self.peer.output);
        self.own.push_back(Own::Prepare(Rc::clone(statement)));
    }

    pub(super) fn close(&mut self, name: &[u8]) {
        self.backend.prepared.remove(name);
        frame::write(&mut self.peer.output, b'C', &[b"S", name, &[0]]);
        frame::write(&mut self.peer.output, b'S', &[]);
        self.own.push_back(Own::Other);
    }

    /// Makes the server refuse another level of isolation, as it does after a read.
    pub(super) fn take_snapshot(&mut self) {
        inspection::run(&mut self.peer.output, "select", &[]);
        self.sync();
    }

    /// Makes the rest of the present unit fail.
    pub(super) fn fail_as_outdated(&mut self) {
        frame::write(
            &mut self.peer.output,
            b'D',
            &[b"Pbellwether: a prepared statement is outdated\0"],
        );
        self.expect(Owed::Outdated);
    }

    /// Makes the open transaction fail, as an error of its own statement would have.
    pub(super) fn fail_transaction(&mut self) {
        frame::write(
            &mut self.peer.output,
            b'D',
            &[b"Pbellwether: a read has failed elsewhere\0"],
        );
        frame::write(&mut self.peer.output, b'S', &[]);
        self.own.push_back(Own::Other);
    }
}
