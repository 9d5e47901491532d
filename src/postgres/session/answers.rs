//! The messages of the servers, and what they show about the session.

use bytes::Buf as _;

use super::cleanup::Trace;
use super::exchange::{Event, Own, OwnEvent, Subject};
use super::lending::{Drawn, Recall};
use super::link::Link;
use super::message::{Response, Status, is_fatal, sqlstate};
use super::signal::Signalling;
use super::statements::Prepared;
use super::{Conditions, Hindrance, PIECE, Role, Session, Stage, Transaction};
use crate::effects::{
    BINDS_SETTINGS, CALLS, CHANGES_SESSION, DEFINES, DERIVED, DIFFERS, DRAWS, Effects, HIDDEN, HIDES,
    INSERTS, ISOLATES, NEEDS_PRIMARY, PARTS, PREPARES, RECALLS, SETS, SETS_ANY, SETS_LOCALLY, SIGNALS,
    UNKNOWN, VOLATILE, WRITES, releases,
};
use crate::frame::{self, Message};
use crate::sql::{Kind, Traits};
use crate::{Obstacle, Report};

const MAX_UNKNOWN_CALLS: usize = 64;

impl Session {
    #[inline]
    pub(super) fn take_answers(&mut self, role: Role, conditions: &Conditions<'_>) {
        if let Some(link) = self
            .link(role)
            .take_if(|link| !link.peer.input.is_empty() || link.peer.is_closed)
        {
            self.take_input(link, role, conditions);
        }
    }

    #[inline(never)]
    fn take_input(&mut self, mut link: Box<Link>, role: Role, conditions: &Conditions<'_>) {
        if link.handover.is_some() && !link.take_handover() {
            if let Some(error) = link
                .handover
                .as_ref()
                .and_then(|handover| handover.error.as_ref())
            {
                self.note_own_error(error);
            }
            *self.link(role) = Some(link);
            return;
        }
        if role == Role::Primary && link.peer.rest.0 == 0 && !link.exchange.owes_proxy() {
            link.peer
                .input
                .advance(self.unanswered.broken_off(&link.peer.input));
        }
        while !self.request.has_ended()
            && link.last_words.is_none()
            && link.peer.pass_rest(Some(&mut self.client))
        {
            let mut input = std::mem::take(&mut link.peer.input);
            let taken = self.take_messages(&mut link, role, &input, conditions);
            input.advance(taken);
            link.peer.input = input;
            if link.peer.rest.0 == 0 {
                break;
            }
        }
        *self.link(role) = Some(link);
    }

    /// Takes messages, up to the beginning of a long one. Returns the number of their bytes.
    fn take_messages(
        &mut self,
        link: &mut Link,
        role: Role,
        input: &[u8],
        conditions: &Conditions<'_>,
    ) -> usize {
        let mut taken = 0;
        while !self.client.is_full()
            && !self.request.has_ended()
            && link.last_words.is_none()
            && link.peer.rest.0 == 0
        {
            let first = Message::first(&input[taken..], PIECE);
            let Ok(Some(message)) = first else {
                link.peer.is_closed |= first.is_err();
                link.peer.is_starved = true;
                break;
            };

            if Response::of(message) == Response::Setting {
                link.backend.greeting.report(message.content());
            }
            let is_passed = match Response::of(message) {
                Response::Setting if link.is_untold && !self.is_untracked => false,
                _ if is_fatal(message) => {
                    link.last_words = Some(message.content().to_vec());
                    false
                }
                // The farewell of a server that crashes or stops at once.
                Response::Notice if matches!(sqlstate(message.content()), b"57P01" | b"57P02") => false,
                // Notifications wait for the end of the replica's answer.
                kind if role == Role::Primary
                    && self.is_at_replica()
                    && (!link.exchange.owes_proxy()
                        || matches!(kind, Response::Notification | Response::Setting)) =>
                {
                    break;
                }
                // A client knows its own notifications by the ID that it has got at its login.
                Response::Notification
                    if role == Role::Primary
                        && self.lending.is_some()
                        && message.missing() == 0
                        && let Some(rest) = message
                            .content()
                            .strip_prefix(&link.backend.greeting.process().to_be_bytes()) =>
                {
                    Response::Notification.write(
                        &mut self.client.output,
                        &[&self.state.told.process().to_be_bytes(), rest],
                    );
                    self.unanswered.give_up();
                    false
                }
                Response::Notification => role == Role::Primary,
                _ if link.exchange.owes_proxy() => self.own_answer(link, role, message),
                Response::Notice | Response::Row
                    if self.signalling != Signalling::No
                        && role == Role::Primary
                        && message.missing() == 0 =>
                {
                    if !self.take_signal_result(message) {
                        break;
                    }
                    false
                }
                _ if self.is_untracked && role == Role::Primary => true,
                _ => {
                    self.track(link, role, message, conditions)
                        && (role == Role::Primary || self.pass_from_replica(message))
                }
            };
            if is_passed {
                link.script.pass(message, &mut self.client.output);
                self.unanswered.give_up();
            }
            link.peer.rest = (message.missing(), is_passed);
            taken += message.bytes().len();
        }
        taken
    }

    /// Matches a message with the one that it answers. False if it is not for the client.
    fn track(
        &mut self,
        link: &mut Link,
        role: Role,
        message: Message<'_>,
        conditions: &Conditions<'_>,
    ) -> bool {
        if let Some(traits) = link.exchange.begin_query() {
            self.forget(b"");
            self.run(link, role, &traits, conditions);
        }
        if link.script.hides(message) {
            return false;
        }
        if role == Role::Primary {
            self.follow_primary(link, message);
        }
        let response = Response::of(message);
        if let Some(foreign) = &mut link.foreign
            && (response == Response::Error
                || (response == Response::Completed && message.content().ends_with(b" 0\0")))
        {
            foreign.may_not_have_drawn();
        }
        if response == Response::Error {
            link.record(Trace::Failed);
            link.lacking.clear();
            if matches!(sqlstate(message.content()), b"0A000" | b"26000") {
                link.backend.plans.distrust();
            }
        }
        match link.exchange.take(response) {
            Event::Passed => return true,
            Event::Setting => return role == Role::Primary,
            Event::Parsed(statement) => {
                self.forget(&statement.name);
                link.list(&statement, None);
                self.statements.insert(statement);
                if let Some(lending) = &mut self.lending {
                    lending.has_prepared = true;
                }
                return true;
            }
            Event::Bound(binding) => {
                let statement = self.statements.get(&binding.statement).cloned();
                match statement
                    .as_ref()
                    .map(|statement| statement.traits(conditions.catalog))
                {
                    Some(traits) if traits.has(BINDS_SETTINGS | SIGNALS) => {
                        self.run(link, role, &traits.bound(&binding.content), conditions);
                    }
                    Some(traits) => self.run(link, role, &traits, conditions),
                    None => self.run(link, role, &Traits::write(HIDDEN), conditions),
                }
                if binding.has_unnamed_portal {
                    link.bound = statement.filter(|statement| !statement.name.is_empty());
                }
                return true;
            }
            Event::Described(subject) => {
                let described = match subject {
                    Subject::Statement(name) => self.statements.get(&name),
                    Subject::UnnamedPortal => link.bound.as_ref(),
                    Subject::Other => None,
                };
                if let Some(statement) = described {
                    statement.fits(message);
                }
                return true;
            }
            Event::Closed(name) => {
                link.backend.prepared.remove(&name);
                self.forget(&name);
                return true;
            }
            Event::UnnamedFailed => {
                self.forget(b"");
                return true;
            }
            Event::Unexpected => return self.lose_track(link, role),
            Event::Hidden => {}
            Event::Schemas => self.take_schemas(message),
            Event::Drawn => link
                .foreign
                .iter_mut()
                .for_each(|foreign| foreign.take_locked(message)),
            Event::Discarded => link.has_discarded_sequences(),
            Event::Supplied(name) => _ = link.backend.prepared.insert(name, Prepared::default()),
            Event::Withdrawn(name) => _ = link.backend.prepared.remove(&name),
            Event::Checked(statement, key) => {
                if !statement.fits(message) {
                    statement.has_changed.set(true);
                    link.outdated = Some(statement.name.clone());
                    self.repeat_on_primary();
                }
                if response != Response::Parameters && link.outdated.is_none() {
                    link.list(&statement, key);
                }
            }
            // The server would have skipped the rest of the request.
            Event::SplitFailed => self.skip_unit(),
            Event::NotPinned => {
                Report::NOT_PINNED.write_error(&mut self.client.output);
                self.unanswered.give_up();
            }
            Event::Outdated => {
                Report::write_outdated(&mut self.client.output);
                self.unanswered.give_up();
            }
        }
        false
    }

    /// Takes note that the server which answers has dropped a statement.
    pub(super) fn forget(&mut self, name: &[u8]) {
        self.statements.remove(name);
        if name.is_empty() {
            self.forget_unnamed();
        }
    }

    /// Reacts to an answer that nothing has asked for. A COPY that fails before it reads a Sync causes one.
    fn lose_track(&mut self, link: &mut Link, role: Role) -> bool {
        match role {
            Role::Primary => self.stop_tracking(),
            Role::Replica => link.last_words = Some(Vec::new()),
        }
        role == Role::Primary
    }

    /// Takes note of a statement that begins to run.
    fn run(&mut self, link: &mut Link, role: Role, traits: &Traits, conditions: &Conditions<'_>) {
        // A statement that could not be prepared may have become valid again.
        link.has_all = false;
        let mut effects = traits.effects;
        if let Some(lending) = &mut self.lending {
            // An outdated catalog does not show which tables have a sequence.
            let draws = effects & DRAWS == DRAWS || (traits.has(INSERTS) && !conditions.knows(traits));
            (lending.has_prepared, lending.has_rows) = (false, false);
            lending.drawn = match traits.kind {
                _ if draws => Drawn::ByLastStatement,
                // Drivers look for the sequence in the catalog, and send `COMMIT` and `DEALLOCATE` by themselves.
                Kind::Read if traits.has(DIFFERS) && !traits.has(RECALLS) => lending.drawn,
                kind if kind == Kind::Control || !traits.deallocated.is_empty() => lending.drawn,
                _ => lending.drawn.min(Drawn::Earlier),
            };
            if traits.has(RECALLS)
                && (traits.word.as_deref() != Some(b"lastval") || lending.recall == Recall::Unusual)
                && !traits.has(DERIVED)
                && self.transaction.effects & WRITES == 0
            {
                lending.recalls = lending.recalls.max(Some(lending.recall));
            }
            if draws {
                lending.recall = Recall::Usual;
            }
            self.signalling = traits.signal().map_or(Signalling::No, Signalling::Expected);
            effects = self.run_in_pool(link, traits, conditions);
        }
        if role == Role::Replica {
            return;
        }
        // `select set_config` is a `SET`.
        if traits.kind == Kind::Read && (traits.has(HIDES | DERIVED) || !traits.has(CHANGES_SESSION)) {
            let why = self
                .request
                .take_declined()
                .or_else(|| self.obstacle(traits, conditions));
            self.news.reads.push(why.or(Some(Obstacle::Protocol)));
            if conditions.uses_replicas {
                self.news.hindrance = self.hindrance(why, traits).or(self.news.hindrance.take());
            }
        }
        // Any name in it may have got another meaning.
        let unseen = match traits.kind {
            _ if conditions.knows(traits) => 0,
            _ if (effects | traits.effects) & UNKNOWN != 0 => PARTS | VOLATILE | WRITES,
            _ if traits.has(DERIVED) => PARTS | VOLATILE,
            Kind::Read | Kind::Write => PARTS & !(SETS | SETS_ANY) | VOLATILE,
            Kind::Neutral | Kind::Control => 0,
        };
        self.state.apply(traits, effects | unseen);
        self.statements.leaving.extend(traits.deallocated.iter().cloned());
        // A replica can be given settings.
        let needs_primary = NEEDS_PRIMARY & !(SETS | SETS_LOCALLY | releases(PREPARES)) | ISOLATES;
        self.transaction.effects |= traits.effects | unseen & WRITES;
        self.transaction.needs_primary |=
            traits.kind > Kind::Read || traits.has(needs_primary) || unseen != 0;
    }

    /// Records what a statement leaves on a pooled connection. Returns its effects, with `UNKNOWN` if it needs a newer catalog.
    fn run_in_pool(&mut self, link: &mut Link, traits: &Traits, conditions: &Conditions<'_>) -> Effects {
        let (catalog, mut effects) = (conditions.catalog, traits.effects);
        if conditions.is_behind(traits) {
            effects |= UNKNOWN;
        } else if (self.transaction.effects | effects) & DEFINES == 0 {
            effects &= !UNKNOWN;
        }
        if effects & UNKNOWN != 0
            && let Some(lending) = &mut self.lending
        {
            self.news.is_ahead = true;
            let room = MAX_UNKNOWN_CALLS - lending.unknown_calls.len();
            lending
                .unknown_calls
                .extend(traits.unknown_calls().iter().take(room).cloned());
        }
        if conditions.has_new_name(traits) && catalog.version != 0 {
            self.news.unknown = Some(traits.unknown);
        }
        // A function may call an extension and be dropped again before any catalog shows it.
        if effects & UNKNOWN != 0 && catalog.keeps_session_data() {
            link.record(Trace::RanUnjudged);
        }
        let mut left = effects | if conditions.knows(traits) { 0 } else { CALLS };
        if !conditions.knows(traits) && effects & (INSERTS | UNKNOWN) != 0 {
            left |= DRAWS | catalog.caches;
        }
        if let Some(foreign) = &mut link.foreign {
            foreign.draws(if conditions.knows(traits) {
                traits.drawn()
            } else {
                &[]
            });
            // The new value may be discarded with the foreign ones, and an older one must not take its place.
            if left & DRAWS == DRAWS {
                self.state.last_value = None;
            }
        }
        if traits.has(releases(SETS)) && !link.backend.settings.is_empty() {
            left |= SETS;
        }
        link.record(Trace::Ran(left));
        effects
    }

    /// Takes note of an error in one of the proxy's own statements.
    fn note_own_error(&mut self, error: &[u8]) {
        if sqlstate(error) == b"42501" {
            self.news.hindrance = Some(Hindrance::Privilege(
                String::from_utf8_lossy(frame::field(error, b'M')).into_owned(),
            ));
        }
    }

    fn hindrance(&self, why: Option<Obstacle>, traits: &Traits) -> Option<Hindrance> {
        match why? {
            Obstacle::Statement if traits.effects & NEEDS_PRIMARY == VOLATILE => Some(Hindrance::Volatile(
                String::from_utf8_lossy(traits.word.as_ref()?).into_owned(),
            )),
            Obstacle::Transaction if self.state.found().is_impatient && !self.transaction.needs_primary => {
                Some(Hindrance::IdleTimeout)
            }
            _ => None,
        }
    }

    fn follow_primary(&mut self, link: &mut Link, message: Message<'_>) {
        match (Response::of(message), message.content()) {
            (Response::Setting, _) => self.state.tell(message),
            (Response::Row, _) if let Some(lending) = &mut self.lending => lending.has_rows = true,
            (Response::Error, _) => {
                self.state.failed();
                self.signalling = Signalling::No;
                if let Some(lending) = &mut self.lending {
                    lending.drawn = lending.drawn.min(Drawn::Earlier);
                }
            }
            (Response::Completed, b"ROLLBACK\0") => self.state.rolled_back(),
            (Response::Completed, b"DEALLOCATE\0") => {
                if let Some(name) = self.statements.deallocated() {
                    link.backend.prepared.remove(&name);
                }
            }
            (Response::Completed, tag @ (b"DEALLOCATE ALL\0" | b"DISCARD ALL\0")) => {
                self.statements.remove_named();
                link.backend.prepared.clear();
                link.backend.plans.clear();
                if tag == b"DISCARD ALL\0" {
                    self.state.discard();
                    link.record(Trace::ClientDiscarded);
                    link.foreign = None;
                    if !link.lacking.is_empty() {
                        link.exchange.has_committed();
                    }
                }
            }
            (Response::Completed, tag) => {
                if self.status == Status::Idle || tag == b"COMMIT\0" {
                    self.may_have_committed();
                }
                if let Some(lending) = &mut self.lending {
                    match (tag.first_chunk(), lending.has_rows) {
                        (Some(b"COMMIT"), _) | (Some(b"INSERT"), true) => lending.recall = Recall::Unusual,
                        (Some(b"INSERT" | b"SELECT"), _) => {}
                        _ => lending.drawn = lending.drawn.min(Drawn::Earlier),
                    }
                }
            }
            (Response::Ready, _) => {
                let status = Status::of(message);
                if std::mem::take(&mut link.is_untold) {
                    self.tell_differences(link);
                }
                (self.status, self.signalling) = (status, Signalling::No);
                self.news.count_answer(status);
                self.request.take_declined();

                self.state.ready(status != Status::Idle);
                self.statements.leaving.clear();
                if status == Status::Idle {
                    self.may_have_committed();
                    self.transaction = Transaction::default();
                }
            }
            _ => {}
        }
    }

    fn tell_differences(&mut self, link: &Link) {
        let news = match link.lacking.is_empty() {
            true => link.backend.greeting.news_for(&self.state.told),
            false => self
                .state
                .login
                .as_reported(link, &self.state.told)
                .news_for(&self.state.told),
        };
        self.client.output.extend_from_slice(&news);
        let mut rest = &news[..];
        while let Ok(Some(message)) = Message::first(rest, rest.len()) {
            self.state.tell(message);
            rest = &rest[message.bytes().len()..];
        }
    }

    fn may_have_committed(&mut self) {
        let effects = self.transaction.effects;
        self.news.has_written |= effects & WRITES != 0;
        self.news.has_defined |= effects & DEFINES != 0;
    }

    /// Handles the answer to an exchange of the proxy. True if the client gets the message all the same.
    fn own_answer(&mut self, link: &mut Link, role: Role, message: Message<'_>) -> bool {
        if Response::of(message) == Response::Error {
            link.backend.plans.distrust();
            self.note_own_error(message.content());
        }
        match (link.exchange.take_own(message), role) {
            (OwnEvent::Setting, Role::Primary) => {
                self.state.tell(message);
                return true;
            }
            (OwnEvent::Succeeded(Own::Inspect(question)), _) => {
                let question = Some(*question).filter(|question| question.is_whole());
                link.record(Trace::Found(
                    question.as_ref().map_or(0, |question| question.held),
                ));
                let is_complete = question.is_some() && !self.has_transaction();
                self.state.inspected(question, self.open_transaction());
                if let Some(lending) = self
                    .lending
                    .as_mut()
                    .filter(|_| self.state.residue.unknown() == 0)
                {
                    lending.expected = None;
                }
                if is_complete && link.backend.traces.lacks_only_settings() && self.state.has_set {
                    link.has_exactly(self.state.assignments(&link.backend, true));
                }
            }
            (OwnEvent::Failed(Own::Inspect(_)), _) => {
                self.state.inspected(None, self.open_transaction());
                if self.status == Status::Open && *self.request.stage() == Stage::Chosen {
                    self.status = Status::Failed;
                    self.refuse(&Report::NOT_INSPECTED);
                }
            }
            (OwnEvent::Succeeded(Own::LastValue(value)), _) => self.state.drew(value),
            (OwnEvent::Succeeded(Own::Discard), _) => link.foreign = None,
            (OwnEvent::Failed(Own::Restore), Role::Primary) => self.end(&Report::NOT_RESTORED),
            (OwnEvent::Failed(Own::Restore), Role::Replica) => link.last_words = Some(Vec::new()),
            (OwnEvent::Failed(Own::Compare), _) => {
                self.state.differs_from_new_logins = true;
                link.last_words = Some(Vec::new());
            }
            (OwnEvent::Succeeded(Own::Prepare(statement, key)), _) => link.list(&statement, key),
            (OwnEvent::Failed(Own::Prepare(statement, _)), _) => {
                link.close(&statement.name);
                self.repeat_on_primary();
            }
            _ => {}
        }
        false
    }
}
