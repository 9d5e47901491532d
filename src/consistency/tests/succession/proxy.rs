//! A proxy: the `GroupState` that ships, and probes that report to it what the real ones would.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use bellwether_consistency::group::succession::{DatabaseFacts, Mode, Origin, Standing};
use bellwether_consistency::group::{
    Effect, Epoch, EpochKind, GroupEvent, GroupSettings, GroupState, Lineage, Member, Observation,
    ObservationSource, Position, Role,
};
use bellwether_core::Moment;

use crate::Control;
use crate::world::{Duty, Power, SERVERS, System, World, position};

/// The server that gets the writes, if any.
pub(crate) type Choice = Option<usize>;

#[derive(Debug, Clone)]
pub(crate) struct Proxy {
    state: GroupState,
    settings: GroupSettings,
    /// True if it takes Patroni's `role` for the lock.
    ignores_manager: bool,
    /// The process of each server that has last responded.
    processes: [Option<u8>; SERVERS],
    /// Its position at that time, which is all that the state remembers besides what it shows.
    positions: [u64; SERVERS],
    /// For each primary, the replica that was last seen to have more data.
    ahead: [Option<usize>; SERVERS],
    pub(crate) unreachable: Option<usize>,
    /// A choice that replaces its own, to find out what the judge would say about it.
    pub(crate) imposed: Option<Choice>,
}

const fn member(at: usize) -> Member {
    Member(at as u16)
}

impl Proxy {
    pub(crate) fn new(system: System, control: Option<Control>, now: Moment) -> Self {
        let mut state = GroupState::new(SERVERS as u16, now);
        if let Some(Control::Without(rule)) = control {
            state.omit(rule);
        }
        let settings = GroupSettings {
            registry: system == System::Sentinel,
            registry_has_lease: false,
            registry_grace: GroupSettings::default().claim_ttl,
            answers_within: Some(GroupSettings::default().claim_ttl),
            takeover_delay: system.has_timelines().then_some(Duration::ZERO),
            ..GroupSettings::default()
        };
        Self {
            state,
            settings,
            ignores_manager: control == Some(Control::WithoutManager),
            processes: [None; SERVERS],
            positions: [0; SERVERS],
            ahead: [None; SERVERS],
            unreachable: None,
            imposed: None,
        }
    }

    /// Takes what the previous process has saved.
    pub(crate) fn restore(&mut self, previous: &Self, now: Moment) {
        self.step(GroupEvent::Restored(previous.state.to_save()), now);
        for at in 0..SERVERS {
            if let Some(known) = previous.state.remembered(member(at)) {
                self.state.recall(member(at), known, now);
            }
        }
    }

    /// The server that would get a write now.
    pub(crate) fn leader(&self, now: Moment) -> Choice {
        (self.imposed).unwrap_or_else(|| Some(self.state.view().leader_at(now)?.member.index()))
    }

    /// True if both have exactly the same knowledge, including all times.
    pub(crate) fn knows_the_same_as(&self, other: &Self) -> bool {
        self.state == other.state
    }

    /// The servers that `status` tells the operator to rebuild as replicas of the leader.
    pub(crate) fn to_rebuild(&self) -> Vec<usize> {
        let view = self.state.view();
        let named = view
            .all()
            .filter(|(_, known)| known.stale_claimant && !known.foreign);
        named.map(|(member, _)| member.index()).collect()
    }

    /// Probes these servers at once.
    pub(crate) fn probe(&mut self, world: &World, servers: &[usize], now: Moment) {
        let mut reports = Vec::new();
        for &at in servers {
            let power = if self.unreachable == Some(at) {
                Power::Stalled
            } else {
                world.servers[at].power
            };
            match (world.system, power) {
                (System::Http, Power::Up) => {
                    let (said, _) = self.report(world, at, now);
                    self.step(GroupEvent::Observed(said), now);
                }
                (System::Http, Power::Stalled) => self.step(GroupEvent::Tick, now),
                (System::Http, Power::Down) => self.step(GroupEvent::ConnectFailed(member(at), now), now),
                (_, Power::Up) => reports.push(self.report(world, at, now)),
                (_, Power::Stalled) if self.has_valid_claim(at, now) => {
                    self.step(GroupEvent::ConnectFailed(member(at), now), now);
                }
                (_, Power::Stalled) => reports.push(absence(at, Mode::Silent, now)),
                (_, Power::Down) => reports.push(absence(at, Mode::Down, now)),
            }
        }
        if !reports.is_empty() {
            let effects = self.state.observe_databases(&self.settings, reports, now);
            self.persist(effects, now);
        }
    }

    pub(crate) fn ask_sentinels(&mut self, world: &World, now: Moment) {
        if !world.is_manager_up {
            return self.step(GroupEvent::ProviderLost(ObservationSource::RedisLease), now);
        }
        let (named, epoch) = world.named;
        let mut said = Observation::new(member(named), 0, ObservationSource::RedisLease, now);
        said.role = Role::Leader;
        said.epoch = Some(Epoch::new(EpochKind::Application, epoch));
        self.step(GroupEvent::Observed(said), now);
    }

    /// What probes would show of the servers that this proxy can reach.
    pub(crate) fn look(&mut self, world: &World, now: Moment) -> Vec<(Observation, DatabaseFacts)> {
        let hidden = self.unreachable;
        (0..SERVERS)
            .filter(|at| world.servers[*at].power == Power::Up && hidden != Some(*at))
            .map(|at| self.report(world, at, now))
            .collect()
    }

    fn has_valid_claim(&self, at: usize, now: Moment) -> bool {
        (self.state.said(member(at)).iter())
            .any(|said| said.is_own() && said.is_claim() && now < said.usable_until())
    }

    fn report(&mut self, world: &World, at: usize, now: Moment) -> (Observation, DatabaseFacts) {
        let (system, server) = (world.system, &world.servers[at]);
        let is_primary = server.duty == Duty::Primary;
        let source = world.source(at);
        let lacks_lock = system == System::Patroni && world.named.0 != at && !self.ignores_manager;
        let history = |number: u8| Lineage::of(&server.cluster.to_string(), &number.to_string());
        let mut said = Observation::new(member(at), 0, ObservationSource::HttpProbe, now);
        said.role = match (is_primary, lacks_lock) {
            (true, false) => Role::Leader,
            (true, true) => Role::Reserved,
            (false, _) => Role::Follower,
        };
        said.position = Some(Position::U64(position(&server.log)));
        said.lineage = match system {
            System::Http => None,
            // The history of MariaDB is named after the server that writes it.
            System::MariaDb => Some(history(source.unwrap_or(at) as u8)),
            _ => Some(history(server.history)),
        };
        if system.has_timelines() {
            said.epoch = Some(Epoch::new(EpochKind::Timeline, server.history.into()));
            said.cluster_id = Some(server.cluster.to_string().into());
        }
        let origin = match (system, server.origin) {
            _ if !is_primary => None,
            (System::MariaDb, None) => Some((0, 0)),
            (_, origin) => origin,
        };
        let is_running_leader =
            self.state.standing(member(at)) == Standing::Leader && self.processes[at] == Some(server.process);
        self.ahead[at] = (is_primary && !is_running_leader && !system.has_manager())
            .then(|| self.replica_ahead(world, at))
            .flatten();
        let facts = DatabaseFacts {
            mode: match source {
                _ if is_primary => Mode::Primary,
                Some(source) => Mode::Replica((self.unreachable != Some(source)).then(|| member(source))),
                None => Mode::Standby,
            },
            has_restarted: self.processes[at]
                .replace(server.process)
                .is_some_and(|before| before != server.process),
            uptime: Some(now.since(server.start.0)),
            storage_id: None,
            has_keys: system.is_redis().then_some(!server.log.is_empty()),
            origin: origin.map(|(parent, reached)| Origin {
                history: system.is_redis().then(|| history(parent)),
                position: Position::U64(reached),
            }),
            replicated: None,
            is_behind_replica: self.ahead[at].is_some(),
            lock: None,
            is_fenced: false,
            has_no_source: system == System::MariaDb && !matches!(server.duty, Duty::ReplicaOf(_)),
            replicas: 0,
            is_managed: system == System::Patroni,
        };
        self.positions[at] = position(&server.log);
        (said, facts)
    }

    fn replica_ahead(&self, world: &World, at: usize) -> Option<usize> {
        let primary = &world.servers[at];
        (0..SERVERS).find(|&other| {
            let replica = &world.servers[other];
            let is_foreign = (self.state.view().member(member(other))).is_some_and(|known| known.foreign);
            if is_foreign || matches!(self.state.standing(member(other)), Standing::Excluded(_)) {
                return false;
            }
            if replica.power != Power::Up || self.unreachable == Some(other) {
                return self.ahead[at] == Some(other);
            }
            let is_comparable = world.system == System::MariaDb || replica.history == primary.history;
            let has_later_timeline = world.system.has_timelines() && replica.history > primary.history;
            let has_more = match replica.cluster == primary.cluster {
                true if world.system.is_redis() && primary.log.is_empty() => !replica.log.is_empty(),
                true => {
                    has_later_timeline || (is_comparable && position(&replica.log) > position(&primary.log))
                }
                false => (0..SERVERS).all(|any| world.source(any) != Some(at)),
            };
            matches!(replica.duty, Duty::ReplicaOf(_)) && has_more
        })
    }

    fn step(&mut self, event: GroupEvent, now: Moment) {
        let effects = self.state.step(&self.settings, event, now);
        self.persist(effects, now);
    }

    fn persist(&mut self, effects: Vec<Effect>, now: Moment) {
        for effect in effects {
            if let Effect::Persist(number, _) = effect {
                self.step(GroupEvent::Persisted(number), now);
            }
        }
    }
}

fn absence(at: usize, mode: Mode, now: Moment) -> (Observation, DatabaseFacts) {
    let mut said = Observation::new(member(at), 0, ObservationSource::HttpProbe, now);
    said.role = Role::Reserved;
    (
        said,
        DatabaseFacts {
            mode,
            ..DatabaseFacts::default()
        },
    )
}

/// Two proxies count as the same if they differ only in times, all of which have run out when the probes have settled.
impl Hash for Proxy {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let saved = self.state.to_save();
        let epochs = saved.epochs.iter().filter(|epoch| epoch.kind != EpochKind::Proxy);
        epochs.for_each(|epoch| epoch.hash(hasher));
        for at in 0..SERVERS {
            let known = self.state.remembered(member(at));
            known.map(|known| (known.standing, known.downstream)).hash(hasher);
        }
        let incumbent = self.state.view().incumbent.map(|leader| leader.member);
        (saved.cluster_id, self.state.phase(), incumbent).hash(hasher);
        (self.processes, self.positions, self.ahead, self.unreachable).hash(hasher);
    }
}
