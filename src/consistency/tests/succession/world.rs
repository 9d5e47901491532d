//! Three servers, their manager, and everything that can happen to them.
//!
//! The effects on what a probe reports are those of the real servers, which the maintenance day in `tests/day` asserts.

use std::hash::{Hash, Hasher};

use bellwether_core::Moment;

pub(crate) const SERVERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum System {
    Postgres,
    Redis,
    MariaDb,
    /// A service that reports only its role and its position over HTTP.
    Http,
    Patroni,
    Sentinel,
}

impl System {
    pub(crate) const ALL: [Self; 6] = [
        Self::Postgres,
        Self::Redis,
        Self::MariaDb,
        Self::Http,
        Self::Patroni,
        Self::Sentinel,
    ];

    pub(crate) const fn has_timelines(self) -> bool {
        matches!(self, Self::Postgres | Self::Patroni)
    }

    pub(crate) const fn is_redis(self) -> bool {
        matches!(self, Self::Redis | Self::Sentinel)
    }

    pub(crate) const fn has_manager(self) -> bool {
        matches!(self, Self::Patroni | Self::Sentinel)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Power {
    Up,
    Stalled,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Duty {
    Primary,
    ReplicaOf(usize),
    ReadOnly,
}

/// An entry of a server's log. Entries of different servers can have the same position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    Write(u8),
    /// What this server of PostgreSQL writes by itself when it leaves recovery.
    Checkpoint(usize),
}

/// The position at the end of a log. The writes between two events take far more room than a checkpoint.
pub(crate) fn position(log: &[Entry]) -> u64 {
    (log.iter())
        .map(|entry| if matches!(entry, Entry::Write(_)) { 100 } else { 1 })
        .sum()
}

/// The time at which a server has started. States count as equal whatever it is, because `process` has the order of the starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Start(pub(crate) Moment);

impl Hash for Start {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Server {
    pub(crate) power: Power,
    pub(crate) duty: Duty,
    pub(crate) log: Vec<Entry>,
    /// The timeline, or the replication ID.
    pub(crate) history: u8,
    /// The history and the position from which it has gone on as a primary.
    pub(crate) origin: Option<(u8, u64)>,
    pub(crate) cluster: u8,
    /// The number of starts of any server up to its own last one.
    pub(crate) process: u8,
    pub(crate) start: Start,
    /// True if somebody has promoted the running server from a replica.
    pub(crate) is_promoted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// A write through the watching proxy, which no replica has yet.
    Write,
    Replicate(usize),
    Crash(usize),
    Stall(usize),
    Resume(usize),
    Restart(usize),
    RestartWritable(usize),
    RestartEmpty(usize),
    /// The first backup is started on this host. PostgreSQL ends its recovery with a new timeline.
    Restore(usize),
    Promote(usize),
    Demote(usize),
    /// The first server is rebuilt as a replica of the second.
    Follow(usize, usize),
    /// The primary gets a new cluster ID and starts at the first timeline, and its replicas stop.
    Upgrade(usize),
    /// The manager promotes this replica.
    Failover(usize),
    LoseManagerState,
    StopManager,
    /// The second proxy can no longer reach this server.
    Partition(usize),
    Heal,
    /// The second proxy starts without any state.
    StartProxy,
    /// The second proxy starts with what the first one knows.
    HandOver,
    /// Nothing happens. Like the following events, this one is used only in the search for twins.
    Wait,
    /// The first server is made a replica of the second without getting its data, as when it starts with `REPLICAOF`.
    Repoint(usize, usize),
    /// A backup of the second server is started on the first one's host.
    RestoreFrom(usize, usize),
    /// Stands for a world in which this server has been writable ever since its first start.
    StartedWritable(usize),
}

impl Event {
    /// The only server to which it happens.
    pub(crate) const fn server(self) -> Option<usize> {
        match self {
            Self::Replicate(at)
            | Self::Crash(at)
            | Self::Stall(at)
            | Self::Resume(at)
            | Self::Restart(at)
            | Self::RestartWritable(at)
            | Self::RestartEmpty(at)
            | Self::Restore(at)
            | Self::Promote(at)
            | Self::Demote(at)
            | Self::Follow(at, _)
            | Self::Repoint(at, _)
            | Self::RestoreFrom(at, _) => Some(at),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) system: System,
    pub(crate) servers: [Server; SERVERS],
    /// The server that the manager names, and the epoch that Sentinels count.
    pub(crate) named: (usize, u64),
    pub(crate) is_manager_up: bool,
    /// The server that the last event has started.
    just_started: Option<usize>,
    /// The last event, if it was a promotion.
    last_promotion: Option<Event>,
    /// The number of histories that each server has begun.
    histories: [u8; SERVERS],
    last_process: u8,
    last_write: u8,
}

const BACKUP: [Entry; 1] = [Entry::Write(0)];

impl World {
    /// A primary and two replicas, which have one write that the backup lacks.
    pub(crate) fn new(system: System) -> Self {
        let server = |at| Server {
            power: Power::Up,
            duty: if at == 0 {
                Duty::Primary
            } else {
                Duty::ReplicaOf(0)
            },
            log: vec![Entry::Write(0), Entry::Write(1)],
            history: 1,
            origin: None,
            cluster: 1,
            process: at as u8,
            start: Start(Moment::from_nanos(60_000_000_000 * at as u64)),
            is_promoted: false,
        };
        Self {
            system,
            servers: std::array::from_fn(server),
            named: (0, 1),
            is_manager_up: true,
            just_started: None,
            last_promotion: None,
            histories: [0; SERVERS],
            last_process: SERVERS as u8,
            last_write: 1,
        }
    }

    pub(crate) fn responds_as_primary(&self, at: usize) -> bool {
        self.servers[at].power == Power::Up && self.servers[at].duty == Duty::Primary
    }

    /// The running primary to which a replica is connected.
    pub(crate) fn source(&self, at: usize) -> Option<usize> {
        let replica = &self.servers[at];
        let Duty::ReplicaOf(source) = replica.duty else {
            return None;
        };
        let primary = &self.servers[source];
        let fits = primary.cluster == replica.cluster
            && primary.history == replica.history
            && primary.log.starts_with(&replica.log);
        (replica.power == Power::Up && self.responds_as_primary(source) && fits).then_some(source)
    }

    /// The primary that both other servers follow, unless the manager names another.
    pub(crate) fn agreed(&self) -> Option<usize> {
        let primary = (0..SERVERS).find(|at| self.responds_as_primary(*at))?;
        let is_followed = (0..SERVERS).all(|at| at == primary || self.source(at) == Some(primary));
        (is_followed && self.manager_names().is_none_or(|named| named == primary)).then_some(primary)
    }

    pub(crate) fn manager_names(&self) -> Option<usize> {
        (self.system.has_manager() && self.is_manager_up).then_some(self.named.0)
    }

    /// True if the third server follows a promoted one instead of the leader.
    pub(crate) fn has_taken_the_replica(&self, promoted: usize, leader: usize) -> bool {
        self.servers[promoted].is_promoted
            && (0..SERVERS).all(|at| at == promoted || at == leader || self.source(at) == Some(promoted))
    }

    pub(crate) fn possible_events(&self, events: &mut Vec<Event>) {
        for (at, server) in self.servers.iter().enumerate() {
            events.extend([Event::Restart(at), Event::RestartEmpty(at), Event::Restore(at)]);
            if server.duty != Duty::Primary {
                events.push(Event::RestartWritable(at));
            }
            let others = (0..SERVERS).filter(|other| *other != at && self.responds_as_primary(*other));
            events.extend(
                others
                    .filter(|other| self.source(at) != Some(*other))
                    .map(|other| Event::Follow(at, other)),
            );
            match (server.power, server.duty) {
                (Power::Down, _) => continue,
                (Power::Stalled, _) => {
                    events.push(Event::Resume(at));
                    continue;
                }
                (Power::Up, Duty::Primary) if self.system.has_timelines() => events.push(Event::Upgrade(at)),
                (Power::Up, Duty::Primary) => events.push(Event::Demote(at)),
                (Power::Up, Duty::ReplicaOf(_)) if self.manager_names().is_some() => {
                    events.extend([Event::Promote(at), Event::Failover(at)]);
                }
                (Power::Up, _) => events.push(Event::Promote(at)),
            }
            events.extend([Event::Crash(at), Event::Stall(at)]);
            if self
                .source(at)
                .is_some_and(|source| self.servers[source].log != server.log)
            {
                events.push(Event::Replicate(at));
            }
        }
        if self.system == System::Sentinel && self.is_manager_up {
            events.push(Event::StopManager);
            events.extend((self.named.1 > 0).then_some(Event::LoseManagerState));
        }
    }

    pub(crate) fn write(&mut self, at: usize) -> Entry {
        self.last_write += 1;
        let entry = Entry::Write(self.last_write);
        self.servers[at].log.push(entry);
        entry
    }

    /// `is_hasty` says that no probe has followed the previous event.
    pub(crate) fn apply(&mut self, event: Event, is_hasty: bool, now: Moment) {
        let before = self.servers.clone();
        let unseen_start = self
            .just_started
            .take()
            .filter(|_| is_hasty && !self.system.has_timelines());
        self.change(event);
        if let Some(at) = self.just_started {
            self.servers[at].start = Start(now);
        }
        // Without timelines, a start and a promotion between two probes look just like a server that has started writable.
        if let Some(at) = unseen_start {
            self.servers[at].is_promoted = false;
        }
        // With timelines, a promotion shows even after a restart that has come before the next probe.
        let promotion = matches!(event, Event::Promote(_)).then_some(event);
        let unseen = std::mem::replace(&mut self.last_promotion, promotion)
            .filter(|_| is_hasty && self.system.has_timelines());
        if let Event::Restart(at) = event {
            self.servers[at].is_promoted = unseen == Some(Event::Promote(at));
        }
        // HTTP tells no uptime, so a restart between two probes looks like a promotion, unless the position has gone back.
        for (server, before) in self.servers.iter_mut().zip(before) {
            let is_unnoticed =
                (before.power != Power::Down || is_hasty) && before.log.len() <= server.log.len();
            let was_no_primary = before.duty != Duty::Primary || before.is_promoted;
            server.is_promoted |=
                self.system == System::Http && is_unnoticed && was_no_primary && server.duty == Duty::Primary;
        }
    }

    fn change(&mut self, event: Event) {
        match event {
            Event::Crash(at) => self.servers[at].power = Power::Down,
            Event::Stall(at) => self.servers[at].power = Power::Stalled,
            Event::Resume(at) => self.servers[at].power = Power::Up,
            Event::Replicate(at) => {
                if let Some(source) = self.source(at) {
                    self.servers[at].log = self.servers[source].log.clone();
                }
            }
            Event::Restart(at) => self.restart(at),
            Event::RestartWritable(at) => {
                self.servers[at].duty = Duty::Primary;
                self.restart(at);
            }
            Event::RestartEmpty(at) => self.restart_empty(at),
            Event::Restore(at) => {
                self.start(at);
                let server = &mut self.servers[at];
                server.log = BACKUP.to_vec();
                server.history = 1;
                server.cluster = 1;
                self.fork(at);
            }
            Event::Promote(at) => self.promote(at),
            Event::Failover(at) => {
                self.promote(at);
                self.named = (at, self.named.1 + 1);
            }
            Event::Demote(at) => self.servers[at].duty = Duty::ReadOnly,
            Event::Follow(at, source) => {
                self.start(at);
                self.servers[at] = Server {
                    duty: Duty::ReplicaOf(source),
                    origin: None,
                    process: self.last_process,
                    is_promoted: false,
                    ..self.servers[source].clone()
                };
            }
            Event::StartedWritable(at) => {
                self.change(Event::RestartWritable(at));
                self.just_started = None;
            }
            Event::Repoint(at, source) => self.servers[at].duty = Duty::ReplicaOf(source),
            Event::RestoreFrom(at, source) => {
                self.change(Event::Follow(at, source));
                self.fork(at);
            }
            Event::Upgrade(at) => self.upgrade(at),
            Event::LoseManagerState => self.named.1 = 0,
            Event::StopManager => self.is_manager_up = false,
            Event::Write
            | Event::Partition(_)
            | Event::Heal
            | Event::StartProxy
            | Event::HandOver
            | Event::Wait => {}
        }
    }

    fn start(&mut self, at: usize) {
        self.last_process += 1;
        self.just_started = Some(at);
        let server = &mut self.servers[at];
        server.power = Power::Up;
        server.process = self.last_process;
        server.is_promoted = false;
    }

    fn restart(&mut self, at: usize) {
        self.start(at);
        let server = &mut self.servers[at];
        if server.duty != Duty::Primary {
            return;
        }
        if self.system.has_timelines() {
            server.origin = Some((server.history, position(&server.log)));
            server.log.push(Entry::Checkpoint(at));
        } else if self.system.is_redis() {
            // A Redis that starts from a snapshot looks just like a promoted replica, and its replicas go on with it.
            let before = server.history;
            self.fork(at);
            let after = self.servers[at].history;
            for replica in self
                .servers
                .iter_mut()
                .filter(|other| other.duty == Duty::ReplicaOf(at) && other.history == before)
            {
                replica.history = after;
            }
        } else if server.origin.is_none() && at != 0 {
            server.origin = Some((server.history, position(&server.log)));
        }
    }

    fn restart_empty(&mut self, at: usize) {
        self.start(at);
        let name = self.new_history(at);
        let server = &mut self.servers[at];
        server.duty = Duty::Primary;
        server.log.clear();
        server.origin = None;
        if self.system.has_timelines() {
            server.cluster = name;
            server.history = 1;
        } else {
            server.history = name;
        }
    }

    fn promote(&mut self, at: usize) {
        let was_replica = self.servers[at].duty != Duty::ReadOnly;
        if was_replica || self.system.is_redis() {
            self.fork(at);
        }
        self.servers[at].duty = Duty::Primary;
        self.servers[at].is_promoted |= was_replica;
    }

    /// Makes a server the primary of a new history. Two copies of PostgreSQL choose the same next timeline.
    fn fork(&mut self, at: usize) {
        let name = (!self.system.has_timelines()).then(|| self.new_history(at));
        let server = &mut self.servers[at];
        server.duty = Duty::Primary;
        server.origin = Some((server.history, position(&server.log)));
        if let Some(name) = name {
            server.history = name;
        } else {
            server.history += 1;
            server.log.push(Entry::Checkpoint(at));
        }
    }

    /// Real names are random, so these must not tell what has happened on other servers.
    const fn new_history(&mut self, at: usize) -> u8 {
        self.histories[at] += 1;
        self.histories[at] * SERVERS as u8 + at as u8
    }

    fn upgrade(&mut self, at: usize) {
        for replica in self
            .servers
            .iter_mut()
            .filter(|other| other.duty == Duty::ReplicaOf(at))
        {
            replica.power = Power::Down;
        }
        self.start(at);
        let name = self.new_history(at);
        let server = &mut self.servers[at];
        server.cluster = name;
        server.history = 1;
        server.origin = None;
        server.log.push(Entry::Checkpoint(at));
    }
}
