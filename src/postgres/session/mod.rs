//! One client with its connection to the primary, and at most one more to a replica.
//!
//! The shell moves bytes in and out of the [`Peer`]s, calls [`Session::advance`], and does what that asks for. The unit that is
//! routed is one Query, or the messages up to a Sync, while no answer is owed. What the session has is changed only by answers,
//! so in their order and only if the server has got that far.
//!
//! Invariants: nothing that may have written is sent again. Anything else is repeated only while its client has seen no byte of
//! the answer. A session goes on at another server only with all that it had.

mod answers;
mod assignments;
mod backend;
mod cleanup;
mod client;
mod exchange;
mod foreign_values;
mod greeting;
mod handover;
mod inspection;
mod lending;
mod link;
mod login_settings;
mod login_values;
mod message;
mod peer;
mod plans;
mod reads;
mod refusal;
mod repeat;
mod requests;
mod residue;
mod signal;
#[cfg(test)]
mod simulation;
mod state;
mod statements;
mod supply;
mod types;

use std::time::Duration;

pub use self::backend::Backend;
use self::cleanup::Trace;
use self::client::{Request, Stage};
use self::exchange::{Own, Unsynced};
pub use self::greeting::Greeting;
use self::lending::Lending;
pub use self::lending::{Bond, Demand, Offer};
use self::link::Link;
pub use self::login_values::LoginValues;
use self::message::{Response, Status, sqlstate};
pub use self::peer::Peer;

use self::repeat::Unanswered;
use self::signal::Signalling;
use self::state::SessionState;
use self::statements::Statements;
use crate::effects::{BEGINS, DERIVED, DIFFERS, Effects, LISTENS, NEEDS_PRIMARY, RECALLS, UNKNOWN, WRITES};

use crate::sql::{Kind, Tail, Traits};
use crate::{Catalog, Obstacle, Report, Signal};

/// Size of a full buffer, of the longest message that is passed on in one piece, and of what is kept back of a replica's answer.
const PIECE: usize = 64 * 1024;

/// One of the two servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Has the transactions and the state.
    Primary,
    /// Answers single reads.
    Replica,
}

/// What the session needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Bytes, or room for them.
    Wait,
    /// Leave to begin a transaction: [`Session::use_primary`] or [`Session::refuse`].
    Primary,
    /// A decision about a read: [`Session::use_replica`] or [`Session::decline`].
    Replica,
    /// [`Session::lose_primary`].
    Lost(Loss),
    /// Nothing; what is in the buffers is the last.
    End,
}

/// How the connection to the primary has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The server is gone, or no longer leads.
    Server,
    /// The server has ended this session.
    Session,
    /// One of the two: a shutdown looks like `pg_terminate_backend`.
    Either,
}

/// What holds outside the session at one moment.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Conditions<'a> {
    /// Names of the database, as last loaded.
    pub catalog: &'a Catalog,
    /// True if they are recent, and nothing has been defined since.
    pub is_catalog_current: bool,
    /// True if the level of consistency lets replicas answer.
    pub uses_replicas: bool,
    /// True while transactions wait, so that a pipeline has to come to an end.
    pub is_held: bool,
    /// True if the names are old because no others can be loaded, but nothing is known to have been defined since.
    pub is_catalog_kept: bool,
    /// True while the session is likely to end before an inspection or a second login has paid off.
    pub is_brief: bool,
    /// Values of [`News::unknown`] after which the catalog was loaded again. Such names are no functions, but aliases or temporary
    /// tables. Without a list, every unknown name is taken for that.
    pub looked_up: Option<&'a [u64]>,
    /// True if the names are newer than the session's last [`News::is_ahead`], although a migration may go on outdating them.
    pub has_caught_up: bool,
    /// True if one more pinned session would take the last connections of its pool.
    pub refuses_pinning: bool,
    /// The time, counted from any moment that is the same for all sessions of a pool.
    pub now: Duration,
}

impl<'a> Conditions<'a> {
    /// Conditions of which none is true.
    #[must_use]
    pub const fn new(catalog: &'a Catalog) -> Self {
        Self {
            catalog,
            is_catalog_current: false,
            uses_replicas: false,
            is_held: false,
            is_catalog_kept: false,
            is_brief: false,
            looked_up: None,
            has_caught_up: false,
            refuses_pinning: false,
            now: Duration::ZERO,
        }
    }

    /// True if the catalog proves what a statement does. An old one says nothing about functions, views and policies.
    fn knows(&self, traits: &Traits) -> bool {
        !traits.is_older_than(self.catalog)
            && (self.is_catalog_current || (self.is_catalog_kept && !traits.has(DERIVED | UNKNOWN)))
            && !self.has_new_name(traits)
    }

    /// True if it may call a function that was made past the proxy.
    fn has_new_name(&self, traits: &Traits) -> bool {
        traits.has(UNKNOWN) && self.looked_up.is_some_and(|all| !all.contains(&traits.unknown))
    }

    /// True if it may run code that only the next catalog has.
    fn is_behind(&self, traits: &Traits) -> bool {
        // The first catalog can arrive between a query and its first response, and the query's text is gone by then.
        let lacked_catalog = match self.catalog.version {
            0 => !self.is_catalog_current,
            _ => traits.catalog == Some(0),
        };
        match self.looked_up {
            // Without any catalog, each name may be a view, or have a trigger.
            _ if lacked_catalog => traits.has(UNKNOWN) || matches!(traits.kind, Kind::Read | Kind::Write),
            Some(_) => self.has_new_name(traits),
            None => traits.has(UNKNOWN) && !self.is_catalog_current && !self.is_catalog_kept,
        }
    }
}

/// What others must learn before the client gets its next bytes.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct News {
    /// Reads, each with the reason why it went to the primary, if it did.
    pub reads: smallvec::SmallVec<[Option<Obstacle>; 8]>,
    /// A write may have been committed.
    pub has_written: bool,
    /// The catalog may have changed.
    pub has_defined: bool,
    /// Stands for names that were called and that the catalog lacks, so that it must be loaded again.
    pub unknown: Option<u64>,
    /// It may have run code that only the next catalog has.
    pub is_ahead: bool,
    /// What has kept one of the reads on the primary, if an operator can remove that.
    pub hindrance: Option<Hindrance>,
    /// A statement has been refused because it would have pinned the session.
    pub was_not_pinned: bool,
    /// The client has sent this signal, which may be for another session of the pool.
    pub signal: Option<Signal>,
    /// The number of requests that servers have answered, and of those that have ended a transaction.
    pub answers: (u32, u32),
}

impl News {
    fn count_answer(&mut self, status: Status) {
        self.answers = (
            self.answers.0 + 1,
            self.answers.1 + u32::from(status == Status::Idle),
        );
    }
}

/// A needless cause for a read on the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// This name is or calls a function that only reads, but is declared volatile.
    Volatile(String),
    /// The session has a short `idle_in_transaction_session_timeout`.
    IdleTimeout,
    /// The session's role may not run one of the proxy's statements, as this message from the server says.
    Privilege(String),
}

/// What the open transaction has done.
#[derive(Default)]
struct Transaction {
    effects: Effects,
    needs_primary: bool,
    /// A replica has answered, so the primary may think that nothing has been read.
    has_read_elsewhere: bool,
}

/// A client that has logged in.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Session {
    client: Peer,
    primary: Option<Box<Link>>,
    replica: Option<Box<Link>>,
    lending: Option<Box<Lending>>,
    state: SessionState,
    statements: Statements,
    status: Status,
    transaction: Transaction,
    request: Request,
    /// Of the unit's text, if that has been read already.
    lexed: Option<Traits>,
    /// Of the statement that is being passed on, if that is too long to be analysed.
    tail: Option<Tail>,
    /// Effects of the statement that waits, while transactions are held.
    next: Effects,
    unanswered: Unanswered,
    signalling: Signalling,
    prepares_to_move: bool,
    /// Its primary has not been given the `lastval` of the one before.
    lacks_last_value: bool,
    /// Answers cannot be matched with messages, so both are only passed on.
    is_untracked: bool,
    /// A replica has answered since the primary last did.
    is_primary_spared: bool,
    failure: Option<Report>,
    news: News,
}

impl Session {
    /// Begins after the primary's first `ReadyForQuery`. Whether it uses replicas, the [`Conditions`] say.
    #[must_use]
    pub fn new(primary: Greeting) -> Self {
        let state = SessionState::new(primary.clone());
        Self {
            client: Peer::default(),
            primary: Some(Link::new(Backend::new(primary, false))),
            lending: None,
            replica: None,
            state,
            statements: Statements::default(),
            status: Status::Idle,
            transaction: Transaction::default(),
            request: Request::default(),
            lexed: None,
            tail: None,
            next: 0,
            unanswered: Unanswered::default(),
            signalling: Signalling::No,
            prepares_to_move: false,
            lacks_last_value: false,
            is_untracked: false,
            is_primary_spared: false,
            failure: None,
            news: News::default(),
        }
    }

    /// Keeps the session at its server, without which it would lose `what`.
    pub const fn pin(&mut self, what: &'static str) {
        self.state.residue.pin(what);
    }

    /// Allows one more inspection that no read needs, or that is costly. To be called every few seconds.
    pub const fn earn_inspection(&mut self) {
        self.state.earn();
    }

    /// Has the primary asked for all that a planned switchover can carry over, as soon as there is no transaction.
    pub const fn prepare_to_move(&mut self) {
        self.prepares_to_move = true;
    }

    /// Only passes messages on from now, as replication needs it.
    pub fn stop_tracking(&mut self) {
        self.is_untracked = true;
        self.pin("its place in the stream");
        if let Some(primary) = &mut self.primary {
            primary.exchange.stop_tracking();
        }
    }

    /// Buffers of the client.
    pub const fn client(&mut self) -> &mut Peer {
        &mut self.client
    }

    const fn link(&mut self, role: Role) -> &mut Option<Box<Link>> {
        match role {
            Role::Primary => &mut self.primary,
            Role::Replica => &mut self.replica,
        }
    }

    /// Buffers of a server; none if its connection is to be closed.
    pub fn server(&mut self, role: Role) -> Option<&mut Peer> {
        self.link(role).as_mut().map(|link| &mut link.peer)
    }

    /// Takes all that can be passed on.
    pub fn advance(&mut self, conditions: &Conditions<'_>) -> Step {
        let step = self.step(conditions);
        if cfg!(debug_assertions) && !self.request.has_ended() {
            self.assert_invariants();
        }
        step
    }

    fn assert_invariants(&self) {
        assert!(
            !self.unanswered.is_repeatable() || self.transaction.effects & WRITES == 0,
            "something that may have written could be sent again"
        );
        assert!(
            match *self.request.stage() {
                Stage::Tentative(length) => self.client.input.len() >= length,
                _ => self.client.withheld == 0,
            },
            "a response is withheld exactly while its read can be repeated"
        );
        assert!(
            self.primary.is_some() || (!self.has_transaction() && self.bond_in_pause().is_none()),
            "the session goes on without something that its connection had"
        );
    }

    fn step(&mut self, conditions: &Conditions<'_>) -> Step {
        self.state
            .follow(conditions.catalog, conditions.is_catalog_current);
        if conditions.has_caught_up {
            self.state.residue.catch_up();
        }
        self.judge_unknown_calls(conditions.catalog);
        self.take_answers(Role::Replica, conditions);
        if self.replica.as_ref().is_some_and(|replica| replica.is_gone()) {
            self.lose_replica();
        }
        self.take_answers(Role::Primary, conditions);
        self.leave_failed_handover();
        if let Some(primary) = self
            .primary
            .as_ref()
            .filter(|primary| primary.is_gone() && !self.request.has_ended())
        {
            return Step::Lost(match primary.last_words.as_deref().map(sqlstate) {
                None | Some(b"57P02") => Loss::Server,
                Some(b"57P01") => Loss::Either,
                // `idle_session_timeout`, although the client was reading.
                Some(b"57P05") if self.is_primary_spared || self.is_at_replica() => Loss::Server,
                Some(_) => Loss::Session,
            });
        }
        // The answer that has just come may be that to DDL.
        let is_outdated = self.news.has_defined || self.news.unknown.is_some();
        if is_outdated {
            self.state.follow(conditions.catalog, false);
        }
        let step = self.take_requests(&Conditions {
            is_catalog_current: conditions.is_catalog_current && !is_outdated,
            is_catalog_kept: conditions.is_catalog_kept && !is_outdated,
            ..*conditions
        });
        if self.request.has_ended()
            || (step == Step::Wait
                && self.client.is_closed
                && (self.is_at_replica()
                    || (self.client.is_starved && !self.inspects_before_end(conditions))))
        {
            if self.lending.is_some() {
                self.request.end_session();
            }
            return Step::End;
        }
        step
    }

    /// Takes what has happened since the last call.
    pub fn news(&mut self) -> News {
        std::mem::take(&mut self.news)
    }

    /// True while the primary has a statement or a transaction of the session.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let is_working = self
            .primary
            .as_ref()
            .is_some_and(|primary| primary.exchange.is_working() || primary.exchange.owes_proxy());
        !self.is_untracked
            && (self.status != Status::Idle || is_working || *self.request.stage() == Stage::Admitted)
    }

    /// True if bytes wait to be passed on, which room in an output may allow.
    #[must_use]
    pub fn has_input(&self) -> bool {
        !self.client.input.is_empty()
            || self
                .primary
                .iter()
                .chain(&self.replica)
                .any(|link| !link.peer.input.is_empty() || link.peer.is_closed)
    }

    /// True while the replica has a read.
    #[must_use]
    pub const fn is_at_replica(&self) -> bool {
        self.request.is_at_replica()
    }

    /// True if the client waits for nothing, and has no transaction.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.is_untracked
            && !self.is_busy()
            && *self.request.stage() == Stage::New
            && self.client.input.is_empty()
            && self.client.output.is_empty()
    }

    /// What the session would lose with its server.
    #[must_use]
    pub fn bond(&self) -> Option<&'static str> {
        self.bond_but_for(0)
    }

    /// What it would lose although it [leaves](Self::leave_primary) in a pause.
    #[must_use]
    pub fn bond_in_pause(&self) -> Option<&'static str> {
        self.bond_but_for(LISTENS)
    }

    /// True if it has a `LISTEN`.
    #[must_use]
    pub fn listens(&self) -> bool {
        !self.state.channels.is_empty()
    }

    /// True between `BEGIN` and its end.
    #[must_use]
    pub const fn has_transaction(&self) -> bool {
        !matches!(self.status, Status::Idle)
    }

    /// True while the primary has a statement of the client.
    #[must_use]
    pub fn is_at_primary(&self) -> bool {
        self.is_untracked
            || self
                .primary
                .as_ref()
                .is_some_and(|primary| primary.exchange.owes_client())
    }

    /// True if the statement that is held is a `BEGIN`.
    #[must_use]
    pub const fn waits_to_begin(&self) -> bool {
        self.next & BEGINS != 0
    }

    /// True if it only asks for the ID that the session has just drawn, which another server would not know.
    #[must_use]
    pub const fn waits_to_recall(&self) -> bool {
        self.next & RECALLS != 0 && self.next & (NEEDS_PRIMARY | BEGINS) & !(RECALLS | DIFFERS) == 0
    }

    fn bond_but_for(&self, keeps: Effects) -> Option<&'static str> {
        self.state.residue.loss(keeps).or(self
            .statements
            .is_incomplete
            .then_some("more prepared statements than the proxy keeps"))
    }

    /// Frees large buffers, unless an answer is under way.
    pub fn shrink(&mut self) {
        if self.is_at_replica()
            || self
                .primary
                .as_ref()
                .is_some_and(|primary| primary.exchange.owes_client())
        {
            return;
        }
        self.client.shrink();
        self.unanswered.shrink();
        for link in self.primary.iter_mut().chain(&mut self.replica) {
            link.peer.shrink();
            link.exchange.shrink();
        }
    }

    /// Adds a connection that has logged in. A primary gets all settings at once, and statements when they are used.
    pub fn attach(&mut self, role: Role, greeting: Greeting) {
        self.move_to(role, Backend::new(greeting, false));
    }

    fn move_to(&mut self, role: Role, backend: Backend) {
        let (is_new, is_pooled) = (backend.traces.is_new(), self.lending.is_some());
        let mut link = Link::new(backend);
        (link.is_later, link.is_pooled) = (true, is_pooled);
        if role == Role::Primary {
            link.is_untold = is_pooled;
            self.statements.forget_unkept();
            link.restore(&self.state, is_pooled);
            if self.listens() {
                inspection::listen(&self.state.channels, &mut link.peer.output);
                link.exchange.begin_own(Own::Restore);
                link.record(Trace::Restored);
            }
            self.state.moved(is_new);
            (self.lacks_last_value, self.is_primary_spared) = (self.state.last_value.is_some(), false);
        }
        *self.link(role) = Some(link);
    }

    /// Lets the next unit go to the primary.
    pub fn use_primary(&mut self) {
        if self.lending.is_none() || !matches!(*self.request.stage(), Stage::Offered(_)) {
            self.request.enter(Stage::Admitted);
        }
    }

    fn fail_transaction(&mut self) {
        if let (Status::Open, Some(primary)) = (self.status, &mut self.primary) {
            primary.fail_transaction();
            self.status = Status::Failed;
        }
    }

    /// Sends a warning before the next answer.
    pub fn warn(&mut self, report: &Report) {
        report.write_warning(&mut self.client.output);
    }

    /// Cancels a statement that waits here. For one that runs, it returns the server and the key for that.
    pub fn cancel(&mut self) -> Option<(Role, Vec<u8>)> {
        // The rest of a unit that the primary has begun cannot be refused here.
        let is_begun = self
            .primary
            .as_ref()
            .is_some_and(|primary| primary.exchange.is_working());
        let is_at_primary = (self.is_untracked || is_begun) && *self.request.stage() != Stage::Chosen;
        self.unanswered.give_up();
        self.request
            .set_cancelled(!is_at_primary && !self.client.input.is_empty());
        let role = is_at_primary
            .then_some(Role::Primary)
            .or(self.is_at_replica().then_some(Role::Replica))?;
        let link = self.link(role).as_mut()?;
        link.record(Trace::CancelSent);
        if let Some(handover) = &mut link.handover {
            handover.is_cancelled = true;
        }
        Some((role, link.backend.greeting.key().to_vec()))
    }

    /// Takes note that the server has acted on the last [cancel](Self::cancel), so that this can hit no later statement.
    pub fn cancel_arrived(&mut self, role: Role) {
        if let Some(link) = self.link(role) {
            link.record(Trace::CancelArrived);
        }
    }

    /// Gives up the connection to the primary. True if the session can go on with another.
    pub fn lose_primary(&mut self, loss: Loss) -> bool {
        self.give_up_primary(loss, 0)
    }

    /// The same while nobody can write. A session that [listens](Self::listens) needs its next primary before anybody does.
    pub fn leave_primary(&mut self) -> bool {
        self.give_up_primary(Loss::Server, LISTENS)
    }

    fn give_up_primary(&mut self, loss: Loss, keeps: Effects) -> bool {
        let Some(primary) = &mut self.primary else {
            return true;
        };
        let repeated = self.unanswered.take().filter(|_| primary.exchange.is_working());
        if let Some(bytes) = &repeated {
            primary.exchange.forget_work();
            self.client.put_back(bytes);
            self.request.enter(Stage::New);
            self.lexed = None;
        }
        if *self.request.stage() == Stage::Admitted
            && primary.exchange.is_being_supplied()
            && primary.exchange.unsynced() < Unsynced::Begin
        {
            primary.exchange.forget_work();
        }
        if let Some(error) = primary.last_words.take().filter(|_| loss == Loss::Session) {
            self.end_with(&error);
        } else if primary.exchange.is_working()
            || primary.peer.is_inside_message()
            || self.client.is_inside_message()
        {
            self.end(&Report::UNKNOWN_OUTCOME);
        } else if self.status != Status::Idle {
            self.end(&Report::ROLLED_BACK);
        } else if let Some(what) = self.bond_but_for(keeps) {
            self.end(&Report::lost(what));
        } else if *self.request.stage() == Stage::Admitted {
            self.request.enter(Stage::ForPrimary);
        }
        self.primary = None;
        !self.request.has_ended()
    }

    /// Ends the session with an error of the proxy. A client whose statement is under way is told that instead.
    pub fn end(&mut self, report: &Report) {
        let is_running = self
            .primary
            .as_ref()
            .is_some_and(|primary| primary.exchange.is_working());
        let report = if is_running {
            report.with_unknown_outcome()
        } else {
            report.clone()
        };
        if self.begin_to_end() {
            report.write_fatal(&mut self.client.output);
        }
        self.failure.get_or_insert(report);
    }

    /// Ends the session with the content of a server's `ErrorResponse`.
    pub fn end_with(&mut self, error: &[u8]) {
        if self.begin_to_end() {
            Response::Error.write(&mut self.client.output, &[error]);
        }
    }

    /// True if the client can be given a last message.
    fn begin_to_end(&mut self) -> bool {
        self.take_back();
        let is_first = !self.request.has_ended();
        self.request.end_session();
        is_first && !(self.primary.iter().chain(&self.replica)).any(|link| link.peer.is_inside_message())
    }

    /// The error with which the proxy has ended the session.
    #[must_use]
    pub const fn failure(&self) -> Option<&Report> {
        self.failure.as_ref()
    }
}
