//! Moves bytes between a client, a session and model servers, one event at a time, and lets one fault happen.

use bytes::{Buf as _, BytesMut};

use super::conversation::Turn;
use super::database::World;
use super::rival::{Shared, demand};
use super::server::{Server, take_message};
use super::{Breach, CATALOG, Case, Flaw, Prng};
use crate::frame::{self, Message};
use crate::{Conditions, Greeting, Loss, Obstacle, Offer, Role, Session, Step};

const MAX_EVENTS: usize = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The primary's connection ends without a word.
    Crash,
    /// The primary first runs all that it has got, but no byte of it arrives.
    CrashAfterWork,
    /// The primary sends what it has, and its last words.
    Shutdown,
    /// The same words, but the server lives on.
    Termination,
    /// The shell gives the primary up, because another member leads.
    Deposition,
    ReplicaCrash,
    ReplicaShutdown,
    Cancel,
    Switchover,
    /// The next reset of a connection in a pool fails.
    FailedHandover,
}

/// How much arrives at once.
#[derive(Clone, Copy, Debug)]
pub(super) enum Grain {
    All,
    Message,
    Bytes,
    /// From the client; servers send all.
    Byte,
}

#[derive(Clone, Copy)]
enum Event {
    ClientSends,
    ClientReads,
    Runs(Role),
    Answers(Role),
}

const EVENTS: [Event; 6] = [
    Event::ClientSends,
    Event::Runs(Role::Primary),
    Event::Answers(Role::Primary),
    Event::ClientReads,
    Event::Runs(Role::Replica),
    Event::Answers(Role::Replica),
];

/// What a run has shown.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) world: World,
    /// What the client has got, without `ParameterStatus`, which may come at any time.
    pub(super) transcript: Vec<BytesMut>,
    /// Bytes behind its last whole message.
    pub(super) rest: BytesMut,
    pub(super) events: usize,
    pub(super) replica_reads: usize,
    pub(super) has_ended: bool,
    pub(super) has_moved: bool,
    /// The primary that was left had something that cannot be carried over.
    pub(super) was_bound: bool,
}

pub(super) struct Shell<'a> {
    case: &'a Case,
    conditions: Conditions<'a>,
    rng: Prng,
    session: Session,
    servers: [Server; 2],
    pools: [Shared; 2],
    /// The server's connection ends after its output.
    is_dead: [bool; 2],
    /// How the shell judges the last words of a primary.
    loss: Loss,
    /// The tenant of the session, as the primary that has last served it knows it.
    tenant: String,
    /// Commits for which a real shell would make the replica wait.
    announced: usize,
    /// The time zone that the client was told, and that of the primary.
    zone: Vec<u8>,
    server_zone: Vec<u8>,
    turns: &'a [Turn],
    unsent: BytesMut,
    readies: usize,
    outcome: Outcome,
}

pub(super) fn greeting() -> Greeting {
    let (mut greeting, mut bytes) = (Greeting::default(), BytesMut::new());
    frame::write(&mut bytes, b'S', &[b"TimeZone\0UTC\0"]);
    greeting.note(Message::first(&bytes, 64).unwrap().unwrap());
    greeting
}

/// A pooled session that has called `currval` before, so that its last value is always carried over.
fn recalling() -> Session {
    let mut session = Session::pooled(greeting());
    session.lending.as_mut().unwrap().recalls = Some(crate::session::lending::Recall::Unusual);
    session
}

impl<'a> Shell<'a> {
    /// Plays the conversation, with the fault before the event of that number.
    pub(super) fn play(case: &'a Case, fault: Option<(usize, Fault)>) -> Result<Outcome, Breach> {
        let mut shell = Self {
            case,
            conditions: case.conditions,
            rng: Prng(case.seed),
            session: if case.is_pooled {
                recalling()
            } else {
                Session::new(greeting())
            },
            pools: Default::default(),
            servers: Default::default(),
            is_dead: [false; 2],
            loss: Loss::Server,
            tenant: String::new(),
            announced: 0,
            zone: b"UTC".into(),
            server_zone: b"UTC".into(),
            turns: &case.conversation.turns,
            unsent: case.conversation.turns[0].bytes.clone(),
            readies: 0,
            outcome: Outcome::default(),
        };
        shell.outcome.world.flaw = case.flaw;
        for count in 0..MAX_EVENTS {
            if case.loads_at == Some(count) {
                (shell.conditions.catalog, shell.conditions.is_catalog_current) = (&CATALOG, true);
                shell.advance()?;
            }
            if let Some((_, fault)) =
                fault.filter(|(at, _)| count == *at || (case.recurs && count % at == 0 && count / at < 30))
            {
                shell.inject(fault);
                shell.advance()?;
            }
            let first = case.first.unwrap_or_else(|| shell.rng.below(EVENTS.len()));
            let has_happened = !shell.outcome.has_ended
                && (0..EVENTS.len()).any(|index| shell.happen(EVENTS[(first + index) % EVENTS.len()]));
            shell.check_replica()?;
            shell.advance()?;
            // Some reads go on in a pause before its switchover comes.
            let may_switch = shell.conditions.is_held && !shell.session.is_busy() && !shell.outcome.has_ended;
            let is_asked =
                !shell.outcome.has_ended && !shell.is_dead[0] && !shell.servers[0].input.is_empty();
            if may_switch && (!has_happened || shell.rng.below(3) == 0) {
                shell.switch_over()?;
            } else if !has_happened && !is_asked {
                shell.outcome.events = count;
                return shell.finish();
            }
        }
        Err(Breach::Spin)
    }

    fn finish(mut self) -> Result<Outcome, Breach> {
        self.happen(Event::ClientReads);
        let is_told = self.server_zone == self.zone;
        match self.outcome.has_ended {
            false if !self.turns.is_empty() => Err(Breach::Hang),
            false if !is_told && !self.is_dead[0] => Err(Breach::UntoldSetting),
            _ => Ok(self.outcome),
        }
    }

    /// False if it cannot happen now.
    fn happen(&mut self, event: Event) -> bool {
        let (from, peer, is_last) = match event {
            Event::ClientReads => return self.read(),
            Event::Runs(role) => {
                let server = &mut self.servers[role as usize];
                let can_run = !self.is_dead[role as usize] && !server.input.is_empty();
                if can_run {
                    server.step(&mut self.outcome.world);
                    while matches!(self.case.grain, Grain::All) && !server.input.is_empty() {
                        server.step(&mut self.outcome.world);
                    }
                }
                return can_run;
            }
            Event::ClientSends => (&mut self.unsent, Some(self.session.client()), false),
            Event::Answers(role) => (
                &mut self.servers[role as usize].output,
                self.session.server(role),
                self.is_dead[role as usize],
            ),
        };
        let Some(peer) = peer.filter(|peer| peer.wants_input() && (is_last || !from.is_empty())) else {
            return false;
        };
        let bytes = match self.case.grain {
            Grain::Byte if matches!(event, Event::ClientSends) => from.split_to(1),
            Grain::All | Grain::Byte => from.split(),
            Grain::Message => take_message(from).unwrap_or_default(),
            Grain::Bytes => from.split_to(from.len().min(1 + self.rng.below(from.len() + 16))),
        };
        peer.receive(&bytes);
        true
    }

    /// Lets the client read, and begin its next turn.
    fn read(&mut self) -> bool {
        let (client, outcome) = (self.session.client(), &mut self.outcome);
        let count = client.output().len();
        outcome.rest.extend_from_slice(client.output());
        client.sent(count);
        while let Some(message) = take_message(&mut outcome.rest) {
            self.readies += usize::from(message[0] == b'Z');
            match message[0] {
                b'S' => self.zone = message[b"S....TimeZone.".len()..message.len() - 1].into(),
                _ => outcome.transcript.push(message),
            }
        }
        if let [turn, later @ ..] = self.turns
            && self.readies >= turn.readies
            && (turn.flushed.is_empty()
                || outcome
                    .transcript
                    .last()
                    .is_some_and(|last| turn.flushed.contains(&last[0])))
        {
            self.turns = later;
            self.unsent
                .extend(later.first().map(|turn| turn.bytes.clone().freeze()));
            return !later.is_empty() || count > 0;
        }
        count > 0
    }

    fn check_replica(&mut self) -> Result<(), Breach> {
        let [primary, replica] = &mut self.servers;
        if primary.has_served_client {
            self.server_zone = primary.database.setting("timezone").into();
            primary
                .database
                .setting("app.tenant")
                .clone_into(&mut self.tenant);
        }
        match replica.database.served.take() {
            Some(tenant) if tenant != self.tenant => Err(Breach::WrongTenant),
            Some(_) if self.announced < self.outcome.world.committed => Err(Breach::StaleRead),
            _ => Ok(()),
        }
    }

    /// Does what the session asks for, until it waits.
    fn advance(&mut self) -> Result<(), Breach> {
        for _ in 0..100 {
            if self.case.flaw == Some(Flaw::AsksAlways) && self.session.is_at_primary() {
                self.session.prepare_to_move();
            }
            let step = self.session.advance(&self.conditions);
            let news = self.session.news();
            self.outcome.replica_reads += news.reads.iter().filter(|why| why.is_none()).count();
            if news.has_written && self.case.flaw != Some(Flaw::IgnoresNews) {
                self.announced = self.outcome.world.committed;
            }
            for role in [Role::Primary, Role::Replica] {
                match self.session.server(role) {
                    Some(peer) => {
                        self.servers[role as usize].input.extend_from_slice(peer.output());
                        peer.sent(peer.output().len());
                    }
                    None => self.servers[role as usize].input.clear(),
                }
            }
            self.outcome.has_ended |= step == Step::End;
            if self.case.is_pooled && matches!(step, Step::Wait | Step::Primary) && self.lend()? {
                continue;
            }
            match step {
                Step::Wait | Step::End => return Ok(()),
                Step::Primary if self.conditions.is_held => return Ok(()),
                Step::Primary if self.case.flaw == Some(Flaw::NeverAdmits) => {}
                Step::Primary if self.session.server(Role::Primary).is_none() => {
                    self.attach(Role::Primary);
                    if self.case.is_pooled {
                        self.session.use_primary();
                    }
                }
                Step::Primary => self.session.use_primary(),
                Step::Replica if self.case.is_behind_at_times && self.rng.below(4) == 0 => {
                    self.session.decline(Obstacle::Behind);
                }
                Step::Replica if self.session.server(Role::Replica).is_none() => self.attach(Role::Replica),
                Step::Replica => self.session.use_replica(),
                Step::Lost(Loss::Either) => _ = self.session.lose_primary(self.loss),
                Step::Lost(loss) => _ = self.session.lose_primary(loss),
            }
        }
        Err(Breach::Spin)
    }

    /// Gives the pools what the session offers. True if it has to ask its server first.
    fn lend(&mut self) -> Result<bool, Breach> {
        for role in [Role::Primary, Role::Replica] {
            let (index, is_wanted) = (role as usize, self.rng.below(4) > 0);
            match self.session.offer(role, is_wanted.then(demand)) {
                Offer::AfterInspection => return Ok(true),
                Offer::Now if !self.is_dead[index] => {
                    self.pools[index].give(
                        std::mem::take(&mut self.servers[index]),
                        self.session.lend(role).unwrap(),
                    );
                    if is_wanted {
                        self.pools[index].interfere(&mut self.rng, self.case.flaw)?;
                    }
                }
                _ => {}
            }
        }
        Ok(false)
    }

    fn attach(&mut self, role: Role) {
        if self.case.is_pooled {
            if std::mem::take(&mut self.is_dead[role as usize]) {
                self.pools[role as usize] = Shared::default();
            }
            let (server, backend, is_own) = self.pools[role as usize].take();
            self.servers[role as usize] = server;
            return self.session.borrow(
                role,
                backend,
                is_own || self.case.flaw == Some(Flaw::SkipsHandover),
            );
        }
        (self.servers[role as usize], self.is_dead[role as usize]) = Default::default();
        self.outcome.has_moved |= role == Role::Primary;
        self.session.attach(role, greeting());
    }

    fn inject(&mut self, fault: Fault) {
        let index = usize::from(matches!(fault, Fault::ReplicaCrash | Fault::ReplicaShutdown));
        let server = &mut self.servers[index];
        self.is_dead[index] = !matches!(fault, Fault::Cancel | Fault::Switchover | Fault::FailedHandover);
        match fault {
            Fault::Crash | Fault::ReplicaCrash => {}
            Fault::CrashAfterWork => {
                while !server.input.is_empty() {
                    server.step(&mut self.outcome.world);
                }
                if self.case.flaw == Some(Flaw::BypassesSession) {
                    self.outcome
                        .rest
                        .extend_from_slice(&server.output[..server.output.len().saturating_sub(6)]);
                }
                server.output.advance(server.output.len());
            }
            Fault::Shutdown | Fault::ReplicaShutdown => server.report("FATAL", "57P01"),
            Fault::Termination => {
                server.report("FATAL", "57P01");
                self.loss = Loss::Session;
            }
            Fault::FailedHandover => self.outcome.world.fails_reset = true,
            Fault::Deposition => _ = self.session.lose_primary(Loss::Server),
            Fault::Cancel => {
                if let Some((role, _)) = self.session.cancel() {
                    let server = &mut self.servers[role as usize];
                    server.is_cancelled = !server.input.is_empty();
                }
            }
            Fault::Switchover => {
                self.conditions.is_held = true;
                if self.case.flaw != Some(Flaw::MovesUnprepared) {
                    self.session.prepare_to_move();
                }
            }
        }
    }

    fn switch_over(&mut self) -> Result<(), Breach> {
        self.outcome.was_bound = self.servers[0].database.is_bound();
        let bond = self.session.bond_in_pause();
        let goes_on = self.session.leave_primary();
        if goes_on != bond.is_none() {
            return Err(Breach::NeedlessError);
        }
        (self.conditions.is_held, self.is_dead[0]) = (false, true);
        if goes_on && self.session.listens() {
            self.attach(Role::Primary);
        }
        self.advance()
    }
}
