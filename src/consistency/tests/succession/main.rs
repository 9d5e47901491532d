//! An exhaustive check of who gets the writes, with the `stateright` model checker and the `GroupState` that ships.
//!
//! Three servers go through every sequence of up to three events, in front of two proxies. The first has been
//! watching all along, and the second can be started anew, take over the first one's state, or be cut off from a server. After each event the proxies probe the servers
//! until every time limit has run out, except that one event of a sequence may be followed by the next at once.
//!
//! `deeper` has the sequences of four events, and `twins` shows which of their violations no proxy could avoid.

#![allow(clippy::print_stdout, reason = "the size of the search is part of its result")]

mod deeper;
mod proxy;
mod twins;
mod world;

use std::hash::{Hash, Hasher};
use std::sync::mpsc;
use std::time::Duration;

use bellwether_consistency::group::succession::Rule;
use bellwether_core::Moment;
use stateright::{Checker as _, HasDiscoveries, Model, Property};

use crate::proxy::{Choice, Proxy};
use crate::world::{Duty, Entry, Event, SERVERS, System, World};

const NO_SILENT_LOSS: &str = "no silent loss";
const BYSTANDERS: &str = "bystanders cannot stop writes";
const FAILOVER_ENDS: &str = "a failover ends";
const NO_COMMAND: &str = "a healthy cluster needs no command";
const PROXIES_AGREE: &str = "two proxies agree";
const SAFE_ADVICE: &str = "advice is safe";

/// The pauses before each round of probes, in milliseconds. Together they outlast a claim.
const ROUNDS: [u64; 6] = [100, 200, 2500, 3000, 2500, 200];

/// The part of the product that a control does without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Control {
    Without(Rule),
    WithoutManager,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Probed(Event),
    /// The next event happens before any probe.
    Unseen(Event),
}

/// Whether the sequence has had its event that no probe followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Haste {
    NotYet,
    Now,
    Over,
}

/// Whether a server is a replica of the last leader, as far as any probe could have seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Tie {
    None,
    Replica,
    /// It was one, and has been pointed at another server since.
    Moved,
}

/// What the checker knows, and no proxy does.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Truth {
    world: World,
    /// The last server to which the watching proxy would have sent a write.
    last_leader: usize,
    /// The acknowledged writes that nobody has chosen to give up.
    owed: Vec<Entry>,
    haste: Haste,
    /// The servers that were promoted beside a leader which went on to have writes that they lack.
    left_behind: [bool; SERVERS],
    ties: [Tie; SERVERS],
    /// True once two servers have been promoted in the place of the last leader, which leaves the choice to the operator.
    has_rivals: bool,
    /// True if the last leader was a running primary at the last probe.
    was_leader_up: bool,
    /// True if the second proxy has started, or has been cut off, at a time for which `twins` shows that it cannot know better.
    is_second_misled: bool,
    broken: Option<&'static str>,
}

#[derive(Debug, Clone)]
struct State {
    truth: Truth,
    watching: Proxy,
    /// None while nothing has set it apart from the first.
    second: Option<Proxy>,
    now: Moment,
    history: Vec<Action>,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.truth, &self.watching, &self.second).hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        let fingerprint = |state: &Self| {
            let mut hasher = std::hash::DefaultHasher::new();
            state.hash(&mut hasher);
            hasher.finish()
        };
        fingerprint(self) == fingerprint(other)
    }
}

struct Cluster {
    system: System,
    depth: usize,
    control: Option<Control>,
    /// The property to check, or none for all of them.
    only: Option<&'static str>,
    /// Where to send every state in which a property is broken.
    violations: Option<mpsc::Sender<State>>,
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let (world, now) = (
            World::new(self.system),
            Moment::ZERO.plus(Duration::from_secs(1000)),
        );
        let mut state = State {
            watching: started(&world, self.control, None, now),
            second: None,
            now,
            history: Vec::new(),
            truth: Truth {
                last_leader: 0,
                owed: world.servers[0].log.clone(),
                world,
                haste: Haste::NotYet,
                left_behind: [false; SERVERS],
                ties: [Tie::None; SERVERS],
                has_rivals: false,
                was_leader_up: true,
                is_second_misled: false,
                broken: None,
            },
        };
        self.settle(&mut state, None);
        assert_eq!(state.watching.leader(state.now), Some(0));
        self.judge_failover(&mut state.truth, Some(0));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.history.len() == self.depth || state.truth.broken.is_some() {
            return;
        }
        let mut events = Vec::new();
        state.truth.world.possible_events(&mut events);
        if state.truth.haste == Haste::NotYet && state.history.len() + 1 < self.depth {
            actions.extend(events.iter().copied().map(Action::Unseen));
        }
        if state.truth.haste == Haste::Now {
            // `pg_upgrade` takes longer than the time between two probes.
            events.retain(|event| !matches!(event, Event::Upgrade(_)));
        } else {
            events.extend([Event::Write, Event::StartProxy, Event::HandOver]);
            match state.second.as_ref().and_then(|proxy| proxy.unreachable) {
                Some(_) => events.push(Event::Heal),
                None => events.extend((0..SERVERS).map(Event::Partition)),
            }
        }
        actions.extend(events.into_iter().map(Action::Probed));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let state = self.step(before, action, None)?;
        if let Some(violations) = &self.violations
            && state.truth.broken.is_some()
        {
            violations.send(state.clone()).ok()?;
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_SILENT_LOSS, |_, state: &State| {
                state.truth.broken != Some(NO_SILENT_LOSS)
            }),
            Property::always(BYSTANDERS, |_, state: &State| {
                state.truth.broken != Some(BYSTANDERS)
            }),
            Property::always(FAILOVER_ENDS, |_, state: &State| {
                state.truth.broken != Some(FAILOVER_ENDS)
            }),
            Property::always(NO_COMMAND, |_, state: &State| {
                state.truth.broken != Some(NO_COMMAND)
            }),
            Property::always(PROXIES_AGREE, |_, state: &State| {
                state.truth.broken != Some(PROXIES_AGREE)
            }),
            Property::always(SAFE_ADVICE, |_, state: &State| {
                state.truth.broken != Some(SAFE_ADVICE)
            }),
        ]
    }
}

/// A proxy that has just started. It waits for the first result from every database before it decides.
fn started(world: &World, control: Option<Control>, previous: Option<&Proxy>, now: Moment) -> Proxy {
    let mut proxy = Proxy::new(world.system, control, now);
    if let Some(previous) = previous {
        proxy.restore(previous, now);
    }
    proxy.probe(world, &[0, 1, 2], now);
    proxy
}

/// True if an event concerns another server than the leader, and neither completes a failover nor is a service's own election.
fn is_bystander(truth: &Truth, event: Event, leader: usize) -> bool {
    let Some(at) = event.server().filter(|at| *at != leader) else {
        return false;
    };
    let world = &truth.world;
    if world.system.has_manager() {
        // Without its manager, a leader is safe only while no other server could have taken over.
        return world.is_manager_up;
    }
    let is_elected = world.system == System::Http && world.servers[at].is_promoted;
    let is_failover = (0..SERVERS).any(|other| other != leader && world.has_taken_the_replica(other, leader));
    !is_elected && !is_failover
}

impl Cluster {
    /// With `imposed`, the judge assesses that choice in place of the one that the watching proxy makes.
    fn step(&self, before: &State, action: Action, imposed: Option<Choice>) -> Option<State> {
        let mut state = before.clone();
        state.history.push(action);
        let leader = state.watching.leader(state.now);
        state.watching.imposed = imposed;
        let (Action::Probed(event) | Action::Unseen(event)) = action;
        let truth = &mut state.truth;
        truth.world.apply(event, truth.haste == Haste::Now, state.now);
        match event {
            Event::Write => truth.owed.push(truth.world.write(leader?)),
            Event::StartProxy => {
                state.second = Some(started(&truth.world, self.control, None, state.now));
                // Beside a second primary, only a replica that names its source can show which one is the leader.
                let world = &truth.world;
                let has_rival = (0..SERVERS).any(|at| Some(at) != leader && world.responds_as_primary(at));
                let is_followed = world.system != System::Http
                    && (0..SERVERS).any(|at| leader.is_some() && world.source(at) == leader);
                // Nor does anything show afterwards that a server has been promoted, rather than started.
                let has_drill = (0..SERVERS).any(|at| Some(at) != leader && world.servers[at].is_promoted);
                truth.is_second_misled = leader.is_none() || has_drill || (has_rival && !is_followed);
            }
            Event::HandOver => {
                state.second = Some(started(
                    &truth.world,
                    self.control,
                    Some(&state.watching),
                    state.now,
                ));
                truth.is_second_misled = false;
            }
            Event::Partition(at) => {
                state
                    .second
                    .get_or_insert_with(|| state.watching.clone())
                    .unreachable = Some(at);
            }
            Event::Heal => state.second.as_mut()?.unreachable = None,
            _ => {}
        }
        // No proxy can keep what the leader itself has lost.
        let kept = &truth.world.servers[truth.last_leader].log;
        truth.owed.retain(|write| kept.contains(write));
        // To a proxy that has not seen it lead, a leader that has lost data looks just like a restored copy beside the real primary.
        let is_second_undecided =
            (state.second.as_ref()).is_some_and(|second| second.leader(state.now).is_none());
        truth.is_second_misled |=
            !kept.contains(&Entry::Write(1)) && (event == Event::StartProxy || is_second_undecided);
        if let Action::Unseen(_) = action {
            truth.haste = Haste::Now;
            return Some(state);
        }
        let must_stay =
            leader.filter(|leader| before.truth.haste != Haste::Now && is_bystander(truth, event, *leader));
        if truth.haste == Haste::Now {
            truth.haste = Haste::Over;
        }
        self.settle(&mut state, must_stay);
        self.judge(&mut state, leader, before.truth.haste == Haste::Now);
        Some(state)
    }

    fn require(&self, truth: &mut Truth, property: &'static str, holds: bool) {
        if !holds && self.only.is_none_or(|only| only == property) {
            truth.broken.get_or_insert(property);
        }
    }

    /// Probes one server after another, and checks after each probe where a write would go.
    fn settle(&self, state: &mut State, must_stay: Option<usize>) {
        for (round, pause) in ROUNDS.into_iter().enumerate() {
            state.now = state.now.plus(Duration::from_millis(pause));
            for turn in 0..SERVERS {
                state.now = state.now.plus(Duration::from_millis(1));
                let world = &state.truth.world;
                // The two proxies probe the servers in opposite orders.
                let proxies = [
                    (Some(&mut state.watching), SERVERS - 1 - turn),
                    (state.second.as_mut(), turn),
                ];
                for (proxy, at) in proxies {
                    let Some(proxy) = proxy else { continue };
                    proxy.probe(world, &[at], state.now);
                    if self.system == System::Sentinel && turn == round % SERVERS {
                        proxy.ask_sentinels(world, state.now);
                    }
                }
                let leader = state.watching.leader(state.now);
                self.require(
                    &mut state.truth,
                    BYSTANDERS,
                    must_stay.is_none() || leader == must_stay,
                );
                if let Some(leader) = leader.filter(|leader| *leader != state.truth.last_leader) {
                    self.judge_move(&mut state.truth, leader);
                }
            }
        }
    }

    fn judge_move(&self, truth: &mut Truth, to: usize) {
        let (world, from) = (&truth.world, truth.last_leader);
        let is_chosen = if world.system.has_manager() {
            world.named.0 == to || world.agreed() == Some(to)
        } else {
            // A leader that has come back since the last probe has lost a race, as in `twins`.
            let is_gone = !truth.was_leader_up || !world.responds_as_primary(from);
            let is_failover = world.servers[to].is_promoted && !truth.left_behind[to] && is_gone;
            is_failover || world.has_taken_the_replica(to, from) || world.source(from) == Some(to)
        };
        let log = world.servers[to].log.clone();
        let has_all = truth.owed.iter().all(|write| log.contains(write));
        self.require(truth, NO_SILENT_LOSS, has_all || is_chosen);
        if is_chosen {
            truth.owed.retain(|write| log.contains(write));
        }
        truth.last_leader = to;
        truth.left_behind[to] = false;
        truth.has_rivals = false;
        truth.ties = [Tie::None; SERVERS];
    }

    /// Checks the properties that hold once the probes have settled.
    fn judge(&self, state: &mut State, leader_before: Option<usize>, was_hasty: bool) {
        let truth = &mut state.truth;
        let leader = state.watching.leader(state.now);
        let is_cut_off = state
            .second
            .as_ref()
            .is_some_and(|proxy| proxy.unreachable.is_some());
        let second = (state.second.as_ref()).map_or(leader, |proxy| proxy.leader(state.now));
        if let Some(agreed) = truth.world.agreed() {
            self.require(
                truth,
                NO_COMMAND,
                leader == Some(agreed) && (is_cut_off || second == leader),
            );
            truth.is_second_misled &= is_cut_off;
        }
        self.judge_failover(truth, leader);
        // A proxy cannot tell an unreachable leader from a lost one, nor see the reason for a change at a server that it cannot reach.
        let unreachable = state.second.as_ref().and_then(|proxy| proxy.unreachable);
        truth.is_second_misled |=
            is_cut_off && (leader != leader_before || unreachable == Some(truth.last_leader));
        // Two proxies can see two events in opposite orders.
        truth.is_second_misled |= was_hasty && (leader != leader_before || leader.is_none());
        truth.was_leader_up = truth.world.responds_as_primary(truth.last_leader);
        let disagree = leader.zip(second).is_some_and(|(first, second)| first != second);
        self.require(truth, PROXIES_AGREE, !disagree || truth.is_second_misled);
        if let Some(leader) = leader {
            let servers = &truth.world.servers;
            let only_there =
                |at: usize, write| servers[at].log.contains(write) && !servers[leader].log.contains(write);
            let loses = (state.watching.to_rebuild().into_iter())
                .any(|at| truth.owed.iter().any(|write| only_there(at, write)));
            self.require(truth, SAFE_ADVICE, !loses);
        }
    }

    fn judge_failover(&self, truth: &mut Truth, leader: Option<usize>) {
        let world = &truth.world;
        let has_leader = leader == Some(truth.last_leader) && world.responds_as_primary(truth.last_leader);
        for (at, server) in world.servers.iter().enumerate() {
            let lacks_writes = !server.log.starts_with(&world.servers[truth.last_leader].log);
            truth.left_behind[at] =
                server.is_promoted && (truth.left_behind[at] || (has_leader && lacks_writes));
            truth.ties[at] = match (server.duty, truth.ties[at]) {
                _ if server.cluster != world.servers[truth.last_leader].cluster => Tie::None,
                _ if world.source(at) == Some(truth.last_leader) => Tie::Replica,
                (Duty::ReplicaOf(source), Tie::Replica) if source != truth.last_leader => Tie::Moved,
                (Duty::Primary, _) if !server.is_promoted => Tie::None,
                (_, tie) => tie,
            };
        }
        let is_rival = |at: &usize| *at != truth.last_leader && world.servers[*at].is_promoted;
        truth.has_rivals |= (0..SERVERS).filter(is_rival).count() > 1;
        // Only databases tell their source.
        let has_moved_to = |at: usize| {
            at != truth.last_leader
                && world.system != System::Http
                && truth.ties[at] == Tie::Replica
                && truth.ties.contains(&Tie::Moved)
                && world.has_taken_the_replica(at, truth.last_leader)
        };
        let successors: Vec<usize> = (0..SERVERS)
            .filter(|at| match world.system.has_manager() {
                // Sentinels that have lost their state may name any server, so a leader that still runs is not given up for that.
                true => {
                    world.manager_names() == Some(*at)
                        && (world.named.1 > 1
                            || world.system == System::Patroni
                            || *at == truth.last_leader
                            || !world.responds_as_primary(truth.last_leader))
                }
                false if has_moved_to(*at) => true,
                false => {
                    world.servers[*at].is_promoted
                        && !truth.left_behind[*at]
                        && truth.ties[*at] == Tie::Replica
                        && !truth.has_rivals
                        && !world.responds_as_primary(truth.last_leader)
                }
            })
            .filter(|at| world.responds_as_primary(*at))
            .collect();
        // Making the leader a replica of some other server is a choice too.
        let is_chosen = |at| {
            world.system.has_manager() || world.source(truth.last_leader).is_none_or(|source| source == at)
        };
        if let [successor] = successors[..]
            && is_chosen(successor)
        {
            self.require(truth, FAILOVER_ENDS, leader == Some(successor));
        }
    }

    /// Returns the first property that breaks, with a sequence of events that breaks it.
    fn check(self) -> Option<(&'static str, Vec<Action>)> {
        let system = self.system;
        let checker = self
            .checker()
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        println!(
            "{system:?}: {} states, {} of them distinct",
            checker.state_count(),
            checker.unique_state_count()
        );
        let (property, path) = checker.discoveries().into_iter().next()?;
        Some((property, path.into_actions()))
    }

    const fn new(system: System, depth: usize) -> Self {
        Self {
            system,
            depth,
            control: None,
            only: None,
            violations: None,
        }
    }
}

#[test]
fn every_sequence_of_events_keeps_the_six_properties() {
    let broken = System::ALL
        .into_iter()
        .filter_map(|system| Some((system, Cluster::new(system, 3).check()?)));
    assert_eq!(broken.collect::<Vec<_>>(), []);
}

#[test]
fn each_property_breaks_without_its_rule() {
    for (control, system, property) in [
        (Control::Without(Rule::Agreement), System::Sentinel, NO_COMMAND),
        (Control::WithoutManager, System::Patroni, NO_SILENT_LOSS),
        (Control::Without(Rule::LeaderStays), System::Redis, BYSTANDERS),
        (Control::Without(Rule::Manager), System::Patroni, FAILOVER_ENDS),
        (Control::Without(Rule::NoLoss), System::MariaDb, NO_SILENT_LOSS),
        (Control::Without(Rule::Evidence), System::Postgres, PROXIES_AGREE),
        (Control::WithoutManager, System::Patroni, SAFE_ADVICE),
    ] {
        let model = Cluster {
            control: Some(control),
            only: Some(property),
            ..Cluster::new(system, 3)
        };
        let found = model.check();
        println!("{control:?} breaks {found:?}");
        assert_eq!(found.map(|(broken, _)| broken), Some(property), "{control:?}");
    }
}
