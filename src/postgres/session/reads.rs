//! Reads on the replica: which units they are, and their way back to the primary.
//!
//! A transaction always lives on the primary. Under READ COMMITTED each statement takes a new snapshot anyway, so its reads can
//! go to a replica one by one until it does anything else than read or set.

use std::time::Duration;

use bytes::Buf as _;

use super::exchange::Unsynced;
use super::message::{Command, Response, Status, Target, sqlstate};
use super::state::Readiness;
use super::statements;
use super::{Conditions, PIECE, Role, Session, Stage, Step};
use crate::effects::{Effects, TIMED, TYPED, WANTS_REPLICA};
use crate::frame::{self, Message};
use crate::sql::{Kind, Name, Traits};
use crate::{Obstacle, Report};

/// A unit that a replica can answer.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Read {
    length: usize,
    /// Its prepared statement, if that has a name.
    name: Name,
    effects: Effects,
    /// The generation of the catalog by which it was judged, and the time of that.
    judged: (u64, Duration),
}

impl Session {
    /// Effects of the open transaction, if there is one.
    pub(super) fn open_transaction(&self) -> Option<Effects> {
        (self.status != Status::Idle).then_some(self.transaction.effects)
    }

    /// Why the session or the text keeps a read from replicas.
    pub(super) fn obstacle(&self, traits: &Traits, conditions: &Conditions<'_>) -> Option<Obstacle> {
        if !conditions.uses_replicas {
            return Some(Obstacle::Consistency);
        }
        let (is_open, found) = (self.status != Status::Idle, self.state.found());
        Some(
            match self.state.readiness(traits.effects, self.open_transaction()) {
                // Only the primary's connections are told apart by the types that their functions have cached.
                _ if traits.needs_primary() || (traits.has(TYPED) && self.lending.is_some()) => {
                    Obstacle::Statement
                }
                _ if is_open
                    && (self.status == Status::Failed
                        || self.transaction.needs_primary
                        || traits.has(TIMED)) =>
                {
                    Obstacle::Transaction
                }
                _ if !conditions.knows(traits) => Obstacle::Catalog,
                _ if self.state.residue.is_pinned_for_good() => Obstacle::Session,
                Readiness::No => Obstacle::Session,
                Readiness::Ready if is_open && (found.keeps_snapshot || found.is_impatient) => {
                    Obstacle::Transaction
                }
                _ if traits.statements > 1 => Obstacle::Protocol,
                _ if conditions.is_brief && !traits.has(WANTS_REPLICA) => Obstacle::NewSession,
                _ => return None,
            },
        )
    }

    /// Decides about the unit with which the input begins. It stays new while it may become a read: no server answers before a
    /// Sync or a Flush.
    pub(super) fn plan(&mut self, input: &[u8], conditions: &Conditions<'_>) -> Stage {
        let mut read = Read {
            judged: (conditions.catalog.generation, conditions.now),
            ..Read::default()
        };
        let (mut portal, mut has_parsed, mut has_executed, mut is_flushed) = (None, false, false, false);
        let is_synced =
            (self.primary.as_ref()).is_none_or(|primary| primary.exchange.unsynced() == Unsynced::Nothing);
        loop {
            let message = match Message::first(&input[read.length..], PIECE) {
                Ok(None) if !is_flushed => return Stage::New,
                Ok(Some(message)) if read.length + message.bytes().len() <= PIECE => message,
                _ => return Stage::ForPrimary,
            };
            let (is_first, mut content) = (read.length == 0, message.content());
            read.length += message.bytes().len();
            let mut takes = |session: &Self, traits: &Traits| {
                read.effects |= traits.effects;
                traits.kind == Kind::Read && session.obstacle(traits, conditions).is_none()
            };
            let fits = match (Command::of(message), content) {
                (kind @ Command::Query, _) | (kind @ Command::Parse, [0, ..])
                    if is_first && (is_synced || kind == Command::Parse) =>
                {
                    let traits = self.lex(message, conditions);
                    let fits = takes(self, &traits);
                    (self.lexed, has_parsed) = (Some(traits), true);
                    fits
                }
                (Command::Parse, [0, ..]) if has_parsed => takes(self, &self.traits_of(message, conditions)),
                (Command::Bind, _) => {
                    let (bound, name) = (frame::text(&mut content), statements::name(&mut content));
                    let is_prepared = (has_parsed && name.is_empty())
                        || ((portal.is_none() || name == read.name)
                            && self
                                .upcoming(self.primary.as_deref(), &name)
                                .is_some_and(|statement| {
                                    statement.parse.is_some()
                                        && !statement.has_changed.get()
                                        && takes(self, &statement.traits(conditions.catalog))
                                }));
                    if !name.is_empty() {
                        read.name = name;
                    }
                    portal = Some(bound);
                    // In a transaction a portal outlasts the unit.
                    is_prepared && (bound.is_empty() || self.status == Status::Idle)
                }
                (Command::Describe, _) if Target::of(message) == Some(Target::Statement(b"")) => has_parsed,
                (Command::Describe | Command::Close, _) => {
                    portal.is_some_and(|portal| Target::of(message) == Some(Target::Portal(portal)))
                }
                (Command::Execute, _) => {
                    has_executed = true;
                    portal == Some(frame::text(&mut content))
                        && (self.status == Status::Idle || content == [0; 4])
                }
                (Command::Flush, []) => {
                    is_flushed = true;
                    !is_first
                }
                (Command::Sync, []) => has_executed,
                _ => false,
            };
            match Command::of(message) {
                _ if !fits => return Stage::ForPrimary,
                Command::Query | Command::Sync => return Stage::Offered(read),
                _ => {}
            }
        }
    }

    /// What a read that is offered needs first. In a pool, that may be a connection at which its settings can be asked for.
    pub(super) fn step_for(&self, read: &Read) -> Step {
        let asks = || matches!(self.state.readiness(read.effects, None), Readiness::Ask(_));
        if self.primary.is_none() && self.lending.is_some() && asks() {
            Step::Primary
        } else {
            Step::Replica
        }
    }

    /// Leaves the read to the primary.
    pub fn decline(&mut self, why: Obstacle) {
        self.request.decline(why);
    }

    /// True if the waiting request is a read that was [declined](Self::decline).
    #[must_use]
    pub fn can_reconsider(&self) -> bool {
        self.request.is_declined()
    }

    /// Offers that read again.
    pub fn reconsider(&mut self) {
        if self.can_reconsider() {
            self.request.take_declined();
            self.request.enter(Stage::New);
        }
    }

    /// Lets the read go to the replica.
    pub fn use_replica(&mut self) {
        let (Stage::Offered(read), Some(_)) = (self.request.stage(), &self.replica) else {
            return self.decline(Obstacle::NoReplica);
        };
        let read = read.clone();
        if let Some(primary) = &mut self.primary
            && primary.exchange.unsynced() != Unsynced::Nothing
        {
            primary.split();
            self.request.enter(Stage::Chosen);
        } else if self.state.readiness(read.effects, self.open_transaction()) == Readiness::Ready {
            self.prepare_replica(&read);
        } else {
            self.request.enter(Stage::Chosen);
        }
    }

    /// Goes on with a read that has waited for the primary, whose answers may have changed everything.
    pub(super) fn check_chosen_read(&mut self, conditions: &Conditions<'_>) {
        let is_asked = (self.primary.as_ref())
            .is_some_and(|primary| primary.exchange.owes_client() || primary.exchange.owes_proxy());
        if *self.request.stage() != Stage::Chosen || is_asked {
            return;
        }
        if self.request.is_cancelled() {
            return self.refuse(&Report::CANCELLED);
        }
        let input = std::mem::take(&mut self.client.input);
        let planned = self.plan(&input, conditions);
        self.client.input = input;
        let Stage::Offered(read) = planned else {
            self.request.enter(Stage::ForPrimary);
            return;
        };
        match self.state.readiness(read.effects, self.open_transaction()) {
            Readiness::Ready => self.prepare_replica(&read),
            Readiness::Ask(parts) if self.primary.is_some() => self.inspect(parts, true, conditions),
            _ => self.decline(Obstacle::Session),
        }
    }

    fn prepare_replica(&mut self, read: &Read) {
        let Some(replica) = &mut self.replica else {
            return self.decline(Obstacle::NoReplica);
        };
        replica.restore(&self.state, false);
        replica.compare(&self.state);
        replica.alias = None;
        if !read.name.is_empty()
            && let Some(statement) = self
                .statements
                .get(&read.name)
                .filter(|statement| !replica.has(statement))
        {
            let closed: Vec<_> = (replica.backend.prepared)
                .extract_if(.., |name, known| {
                    !self.statements.get(name).is_some_and(|own| known.is(own))
                })
                .collect();
            for (name, _) in closed {
                replica.close(&name);
            }
            let (generation, now) = read.judged;
            replica.alias = replica.plan_key(statement, read.effects, generation);
            if !replica
                .alias
                .is_some_and(|key| replica.backend.plans.touch(key, statement.parsed))
            {
                replica.prepare(statement, replica.alias, now);
            }
        }
        self.request.enter(Stage::Preparing(read.length));
    }

    /// Sends the read once the replica is ready for it.
    pub(super) fn send_prepared_read(&mut self, conditions: &Conditions<'_>) {
        let Stage::Preparing(length) = *self.request.stage() else {
            return;
        };
        if self.request.is_cancelled() {
            return self.refuse(&Report::CANCELLED);
        }
        let Some(mut replica) = self
            .replica
            .take_if(|replica| !replica.exchange.owes_proxy() && !replica.exchange.owes_client())
        else {
            return;
        };
        let input = std::mem::take(&mut self.client.input);
        let mut rest = &input[..length];
        if Message::first(rest, PIECE)
            .is_ok_and(|first| first.is_some_and(|first| replica.holds_back(first, 0)))
        {
            (self.client.input, self.replica) = (input, Some(replica));
            return;
        }
        while let Ok(Some(message)) = Message::first(rest, PIECE) {
            self.send(&mut replica, Role::Replica, message, conditions);
            rest = &rest[message.bytes().len()..];
        }
        self.client.input = input;
        (self.replica, self.is_primary_spared) = (Some(replica), true);
        self.request.enter(Stage::Tentative(length));
    }

    /// Handles a part of the replica's answer. True if the client gets it.
    pub(super) fn pass_from_replica(&mut self, message: Message<'_>) -> bool {
        let kind = Response::of(message);
        if let Stage::Tentative(length) = *self.request.stage() {
            // Only a cancel or a timeout would mean the same on the primary.
            if kind == Response::Error && sqlstate(message.content()) != b"57014" {
                self.repeat_on_primary();
            } else if matches!(kind, Response::Error | Response::Ready)
                || self.client.withheld + message.bytes().len() > PIECE
            {
                self.client.input.advance(length);
                self.client.withheld = 0;
                self.request.enter(Stage::Answering { has_failed: false });
                self.news.reads.push(None);
                self.transaction.has_read_elsewhere = self.status == Status::Open;
            } else {
                self.client.withheld += message.bytes().len();
                return true;
            }
        }
        match (self.request.stage(), kind) {
            (Stage::Answering { has_failed }, Response::Ready) => {
                if *has_failed {
                    self.fail_transaction();
                }
                self.news.count_answer(self.status);
                self.end_unit();
                false
            }
            (Stage::Answering { has_failed }, _) => {
                self.request.enter(Stage::Answering {
                    has_failed: *has_failed || kind == Response::Error,
                });
                true
            }
            _ => false,
        }
    }

    pub(super) fn repeat_on_primary(&mut self) {
        if matches!(*self.request.stage(), Stage::Preparing(_) | Stage::Tentative(_)) {
            self.take_back();
            self.decline(Obstacle::ReplicaError);
        }
    }

    pub(super) fn take_back(&mut self) {
        let client = &mut self.client;
        client
            .output
            .truncate(client.output.len() - std::mem::take(&mut client.withheld));
    }

    /// Gives up the connection to the replica.
    pub fn lose_replica(&mut self) {
        match *self.request.stage() {
            _ if self
                .replica
                .as_ref()
                .is_some_and(|replica| replica.peer.is_inside_message()) =>
            {
                self.end(&Report::REPLICA_LOST);
            }
            Stage::Answering { has_failed } => {
                if !has_failed {
                    Report::REPLICA_LOST.write_error(&mut self.client.output);
                }
                self.fail_transaction();
                self.end_unit();
            }
            _ => self.repeat_on_primary(),
        }
        self.replica = None;
    }
}
