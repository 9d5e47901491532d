//! One connection to a server, and the answers that it owes.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::greeting::Greeting;
use super::inspection::{self, Question, Settings};
use super::peer::Peer;
use super::state::SessionState;
use super::statements::Statement;
use crate::frame;
use crate::sql::{Name, Traits};

/// A message of the client whose answer has not ended.
pub(super) enum Owed {
    Parse(Rc<Statement>),
    /// A Parse or Close by which the proxy gives the server the unnamed statement of the session. The client does not see it.
    Repair,
    /// A Describe after that, which shows whether a replica has the types that the client knows.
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
pub(super) struct Link {
    pub(super) peer: Peer,
    pub(super) greeting: Greeting,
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
    /// Of a replica; the primary has all.
    pub(super) prepared: BTreeMap<Name, Rc<Statement>>,
    /// The settings of the session that it has.
    settings: Option<(u64, [Option<Settings>; 2])>,
    /// The settings that it has been shown not to have.
    absent: Vec<u8>,
    /// What came before its [`Owed::Split`] has failed.
    pub(super) has_split_failed: bool,
    /// The error with which the server has ended the connection.
    pub(super) last_words: Option<Vec<u8>>,
}

impl Link {
    pub(super) fn new(greeting: Greeting) -> Box<Self> {
        Box::new(Self {
            greeting,
            ..Self::default()
        })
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
    pub(super) fn expect(&mut self, owed: Owed) {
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

    /// Gives it the settings of the session, unless it has them.
    pub(super) fn restore(&mut self, state: &SessionState) {
        let wanted = (state.told_changes, state.settings());
        let has =
            (self.settings.as_ref()).map(|(told, settings)| (*told, settings.each_ref().map(Option::as_ref)));
        if has != Some(wanted) {
            let exchanges = inspection::restore(state, &self.greeting, has.is_none(), &mut self.peer.output);
            self.settings = Some((wanted.0, wanted.1.map(Option::<&Settings>::cloned)));
            self.own.extend((0..exchanges).map(|_| Own::Restore));
            self.has_unnamed = false;
        }
    }

    /// Makes sure that its login has not given it a setting that the session lacks.
    pub(super) fn compare(&mut self, state: &SessionState) {
        let absent = &state.found().absent;
        if !absent.is_empty() && *absent != self.absent {
            inspection::ask_for_any(absent, &mut self.peer.output);
            self.own.push_back(Own::Compare);
            self.absent.clone_from(absent);
        }
    }

    /// Takes note of an exchange of the proxy, whose Sync also ends what the client has prepared.
    pub(super) fn begin_own(&mut self, own: Own) {
        self.unsynced = Unsynced::Nothing;
        self.own.push_back(own);
    }

    pub(super) fn prepare(&mut self, statement: &Rc<Statement>) {
        let out = &mut self.peer.output;
        out.extend_from_slice(statement.parse.as_deref().unwrap_or_default());
        frame::write(out, b'D', &[b"S", &statement.name, &[0]]);
        frame::write(out, b'S', &[]);
        self.own.push_back(Own::Prepare(Rc::clone(statement)));
    }

    pub(super) fn close(&mut self, name: &[u8]) {
        frame::write(&mut self.peer.output, b'C', &[b"S", name, &[0]]);
        frame::write(&mut self.peer.output, b'S', &[]);
        self.own.push_back(Own::Other);
    }

    /// Makes the server refuse another level of isolation, as it does after a read.
    pub(super) fn take_snapshot(&mut self) {
        inspection::run(&mut self.peer.output, "select", &[[]]);
        inspection::sync(&mut self.peer.output);
        self.begin_own(Own::Other);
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
