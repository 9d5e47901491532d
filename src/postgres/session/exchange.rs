//! The responses that one server still owes, in the order in which it will send them.
//!
//! PostgreSQL's responses do not name the message that they answer, and after an error the server silently skips messages.
//! [`Exchange`] follows those rules and turns each response into an [`Event`], so the rest of the session need not know them.

use std::collections::VecDeque;
use std::rc::Rc;

use super::inspection::Question;
use super::message::Response;
use super::plans::PlanKey;
use super::statements::Statement;
use crate::frame::{self, Message};
use crate::sql::{Name, Traits};

/// A message of the client whose answer has not ended.
pub(super) enum Owed {
    Parse(Rc<Statement>),
    /// A Parse or Close by which the proxy gives the server the unnamed statement of the session. The client does not see it.
    Repair,
    /// The same for a named one.
    Supply(Name),
    /// A Describe after that, which shows whether the server has the types that the client knows.
    Check(Rc<Statement>, Option<PlanKey>),
    /// Any other message that the proxy has put between those of the client.
    Aside,
    /// The proxy's Execute whose row lists the schemas of the search path.
    Schemas,
    /// The proxy's Execute whose rows name the sequences of the open transaction.
    Drawn,
    /// The proxy's Execute of `DISCARD SEQUENCES`.
    Discard,
    /// A Describe that fails, so that the server skips the use of an outdated statement.
    Outdated,
    /// The same for a statement that must not pin its session.
    NotPinned,
    /// A Sync by which the proxy ends what the primary has of a unit, so that a replica can take the rest.
    Split,
    Bind(Binding),
    Describe(Subject),
    Execute,
    Close(Subject),
    Sync,
    /// Also a function call. The traits are taken when its answer begins.
    Query(Option<Traits>),
    /// Has no answer, but ends the time in which a Sync has none.
    CopyEnd,
}

#[derive(Default)]
pub(super) struct Binding {
    pub(super) statement: Name,
    pub(super) has_unnamed_portal: bool,
    /// The content of the Bind, if the statement's effects depend on it.
    pub(super) content: Box<[u8]>,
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

#[derive(Clone)]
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
    /// It includes `DISCARD SEQUENCES`.
    Discard,
    /// Any row shows a setting that the session does not have.
    Compare,
    Prepare(Rc<Statement>, Option<PlanKey>),
    Other,
}

/// How the server takes the next message.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mode {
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

/// What a response means for the session.
pub(super) enum Event {
    /// It changes nothing, and the client gets it.
    Passed,
    /// It answers a message that the client has not sent.
    Hidden,
    /// The server has prepared a statement that the proxy has supplied.
    Supplied(Name),
    /// The server has closed a statement at the proxy's request.
    Withdrawn(Name),
    /// It describes a statement that the proxy has supplied.
    Checked(Rc<Statement>, Option<PlanKey>),
    /// It is the row for [`Owed::Schemas`].
    Schemas,
    /// It is a row for [`Owed::Drawn`].
    Drawn,
    /// It completes an [`Owed::Discard`].
    Discarded,
    /// The part of a request that came before an [`Owed::Split`] has failed.
    SplitFailed,
    Parsed(Rc<Statement>),
    /// A statement begins to run.
    Bound(Binding),
    Described(Subject),
    Closed(Name),
    /// It is the error that [`Owed::Outdated`] has provoked.
    Outdated,
    /// The same for [`Owed::NotPinned`].
    NotPinned,
    /// A failed Parse has destroyed the unnamed statement.
    UnnamedFailed,
    Setting,
    /// No message has asked for it, so later responses cannot be matched either.
    Unexpected,
}

/// What a response to one of the proxy's own exchanges means.
pub(super) enum OwnEvent {
    Hidden,
    /// The server has reloaded its configuration, or a failed transaction has undone a `SET`.
    Setting,
    Succeeded(Own),
    Failed(Own),
}

#[derive(Default)]
pub(super) struct Exchange {
    owed: VecDeque<Owed>,
    /// These begin only while the client is owed nothing, and the client's messages wait until they have ended.
    own: VecDeque<Own>,
    /// The first of the proxy's exchanges has failed, or the messages before an [`Owed::Split`] have.
    has_failed: bool,
    mode: Mode,
    unsynced: Unsynced,
    /// Nothing has followed the proxy's last Flush.
    is_flushed: bool,
    /// Once everything is answered, the server's unnamed statement (or the lack of one) is the session's.
    has_unnamed: bool,
}

impl Exchange {
    pub(super) fn owes_client(&self) -> bool {
        !self.owed.is_empty()
    }

    pub(super) fn owes_proxy(&self) -> bool {
        !self.own.is_empty()
    }

    /// The unanswered messages, oldest first.
    pub(super) fn owed(&self) -> impl DoubleEndedIterator<Item = &Owed> {
        self.owed.iter()
    }

    /// False while the server skips messages after an error, or reads the data of a `COPY`.
    pub(super) fn takes_commands(&self) -> bool {
        self.mode == Mode::Usual
    }

    pub(super) const fn unsynced(&self) -> Unsynced {
        self.unsynced
    }

    pub(super) const fn has_unnamed(&self) -> bool {
        self.has_unnamed
    }

    pub(super) const fn forget_unnamed(&mut self) {
        self.has_unnamed = false;
    }

    /// True if a Flush is worth sending, in which case the caller must send one.
    pub(super) const fn take_flush(&mut self) -> bool {
        !std::mem::replace(&mut self.is_flushed, true)
    }

    /// Records that the Bind which was just sent runs nothing but `BEGIN`.
    pub(super) fn only_begins(&mut self) {
        if self.mode == Mode::Usual {
            self.unsynced = Unsynced::Begin;
        }
    }

    /// Records that the Execute which is being answered has committed by itself, so that a Sync behind it would end nothing.
    pub(super) fn has_committed(&mut self) {
        if self.owed.len() == 1 && self.unsynced == Unsynced::Work {
            self.unsynced = Unsynced::Preparation;
        }
    }

    pub(super) fn expect_aside(&mut self, messages: usize) {
        (0..messages).for_each(|_| self.expect(Owed::Aside));
    }

    pub(super) fn stop_tracking(&mut self) {
        self.owed.clear();
    }

    pub(super) fn shrink(&mut self) {
        self.owed.shrink_to(8);
        self.own.shrink_to(4);
    }

    /// True while it prepares a statement for the client's next message. Nothing else is owed then.
    pub(super) fn is_being_supplied(&self) -> bool {
        matches!(
            self.owed.front(),
            Some(
                Owed::Supply(_)
                    | Owed::Check(..)
                    | Owed::Aside
                    | Owed::Schemas
                    | Owed::Drawn
                    | Owed::Discard
                    | Owed::Split
            )
        )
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

    /// True if the server will send a `ReadyForQuery` without another message.
    pub(super) fn has_unit_under_way(&self) -> bool {
        (self.owed.iter()).any(|owed| matches!(owed, Owed::Sync | Owed::Query(_)))
    }

    /// Takes the first message as answered.
    #[inline]
    fn answered(&mut self) {
        self.owed.pop_front();
        while self
            .owed
            .pop_front_if(|next| matches!(next, Owed::CopyEnd))
            .is_some()
        {}
    }

    /// After `CopyInResponse`.
    fn begin_copy(&mut self) {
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
    fn fail(&mut self) {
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
            self.has_failed = matches!(self.owed.front(), Some(Owed::Split));
            if self.owed.is_empty() {
                self.mode = Mode::Skipping;
            }
        }
    }

    /// Takes note of an exchange of the proxy, whose Sync also ends what the client has prepared.
    pub(super) fn begin_own(&mut self, own: Own) {
        self.unsynced = Unsynced::Nothing;
        self.own.push_back(own);
    }

    /// Returns the traits of a Query once, when its response begins.
    pub(super) fn begin_query(&mut self) -> Option<Traits> {
        match self.owed.front_mut() {
            Some(Owed::Query(traits @ Some(_))) => traits.take(),
            _ => None,
        }
    }

    /// Matches a response with the message that it answers.
    #[inline]
    pub(super) fn take(&mut self, response: Response) -> Event {
        use Response::{
            Bound, Closed, Columns, Completed, CopyBoth, CopyIn, Error, Notice, Parameters, Parsed, Ready,
            Setting, Stopped,
        };
        let event = match (response, self.owed.front_mut()) {
            (Parsed | Closed, Some(Owed::Repair))
            | (Parsed | Bound | Completed | Closed, Some(Owed::Aside))
            | (Completed, Some(Owed::Schemas | Owed::Drawn)) => Event::Hidden,
            (Completed, Some(Owed::Discard)) => Event::Discarded,
            (Response::Row, Some(Owed::Drawn)) => return Event::Drawn,
            (Response::Row, Some(Owed::Schemas)) => return Event::Schemas,
            (Parsed, Some(Owed::Supply(name))) => Event::Supplied(std::mem::take(name)),
            (Closed, Some(Owed::Supply(name))) => Event::Withdrawn(std::mem::take(name)),
            (_, Some(Owed::Check(statement, key))) if response.is_description() => {
                Event::Checked(Rc::clone(statement), *key)
            }
            // The client got these notices when it prepared the statement.
            (Notice | Response::Row, Some(Owed::Supply(_) | Owed::Aside)) => return Event::Hidden,
            (Ready, Some(Owed::Split)) => match std::mem::take(&mut self.has_failed) {
                true => Event::SplitFailed,
                false => Event::Hidden,
            },
            (Parsed, Some(Owed::Parse(statement))) => Event::Parsed(Rc::clone(statement)),
            (Bound, Some(Owed::Bind(binding))) => Event::Bound(std::mem::take(binding)),
            (_, Some(Owed::Describe(subject))) if response.is_description() => {
                Event::Described(subject.clone())
            }
            (Closed, Some(Owed::Close(Subject::Statement(name)))) => Event::Closed(std::mem::take(name)),
            (Closed, Some(Owed::Close(_)))
            | (Completed | Stopped, Some(Owed::Execute))
            | (Ready, Some(Owed::Sync | Owed::Query(_))) => Event::Passed,
            (Error, first) => {
                let event = match first {
                    Some(Owed::Outdated) => Event::Outdated,
                    Some(Owed::NotPinned) => Event::NotPinned,
                    Some(Owed::Parse(statement)) if statement.name.is_empty() => Event::UnnamedFailed,
                    _ => Event::Passed,
                };
                self.fail();
                return event;
            }
            (CopyIn, Some(_)) => {
                self.begin_copy();
                return Event::Passed;
            }
            (Setting, _) => return Event::Setting,
            (Parsed | Bound | Closed | Ready | CopyBoth, _) | (Completed | Columns, None) => {
                self.stop_tracking();
                return Event::Unexpected;
            }
            _ => return Event::Passed,
        };
        // The description of a statement continues with its columns.
        if response != Parameters {
            self.answered();
        }
        event
    }

    /// Takes a response while the server [owes the proxy](Self::owes_proxy) one.
    pub(super) fn take_own(&mut self, message: Message<'_>) -> OwnEvent {
        match (Response::of(message), self.own.front_mut()) {
            (Response::Error, _) | (Response::Row, Some(Own::Compare)) => self.has_failed = true,
            (Response::Row, Some(Own::Inspect(question))) => question.add(message),
            (Response::Row, Some(Own::LastValue(value))) => {
                let digits = frame::columns(message.content()).next().unwrap_or_default();
                *value = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            }
            (Response::Setting, Some(Own::Inspect(_) | Own::LastValue(_) | Own::Other)) => {
                return OwnEvent::Setting;
            }
            (response, Some(Own::Prepare(statement, _)))
                if response.is_description() && !statement.fits(message) =>
            {
                statement.has_changed.set(true);
                self.has_failed = true;
            }
            (Response::Ready, _) => {
                let ended = if std::mem::take(&mut self.has_failed) {
                    OwnEvent::Failed
                } else {
                    OwnEvent::Succeeded
                };
                return self.own.pop_front().map_or(OwnEvent::Hidden, ended);
            }
            _ => {}
        }
        OwnEvent::Hidden
    }
}
