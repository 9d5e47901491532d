//! The upstreams of `bellwether-checkers` behind one face: requests, faults, and what members say when they are asked.
//!
//! A quorum answers as etcd's status does. Nodes of an asynchronous group answer as `/replication` of
//! `docs/leadership.md` does, with an epoch that grows with each promotion and the name of their history; their agent's
//! word is as old as its last talk with the registry, by a wall clock that may jump.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_checkers::Applied;
use bellwether_checkers::model::patroni::{self, Manner, Patroni};
use bellwether_checkers::model::raft::{self, Raft};
use bellwether_checkers::model::{Chance, MS, Request, Response, Time};
use bellwether_consistency::group::{Authority, Epoch, EpochKind, Lineage, Position, Role};

use crate::settings::Kind as Upstreams;

pub const CLUSTER: &str = "7100000000000000001";
/// Longest time that a new primary takes to replay its log.
const PROMOTION: Time = 8000 * MS;

#[derive(Debug)]
pub struct Upstream {
    system: System,
    dead: BTreeSet<usize>,
    paused: BTreeSet<usize>,
    clocks: Vec<Clock>,
    /// The last promotion that held the key.
    furthest: u64,
    /// An earlier one has taken it since: its agent had slept while others led, and went on with a history that had ended.
    pub went_back: bool,
    /// The promotion that holds the key.
    last: u64,
    /// A leader was followed by one that knows nothing of it: older writes may be back.
    pub left_out: bool,
    /// The registry is down, and the leader has leave to go on.
    pub is_alone: bool,
}

#[derive(Debug)]
enum System {
    Quorum(Raft),
    Async(Patroni),
}

/// The wall clock of a node, and what it showed when its agent last heard from the registry.
#[derive(Debug, Clone, Copy, Default)]
struct Clock {
    ahead: i64,
    seen: Time,
    seen_ahead: i64,
}

/// Answer of a member about itself.
#[derive(Debug, Clone, PartialEq)]
pub struct Word {
    pub role: Role,
    pub epoch: Option<Epoch>,
    pub position: Position,
    pub lineage: Option<Lineage>,
    pub authority: Authority,
    pub age: Duration,
    pub is_alone: bool,
}

impl Upstream {
    pub fn new(kind: Upstreams, manner: Manner, nodes: usize, chance: &mut Chance<'_>) -> Self {
        let system = match kind {
            Upstreams::Quorum => System::Quorum(Raft::new(nodes, chance)),
            Upstreams::Async { .. } => {
                System::Async(Patroni::new(nodes, manner, chance).promoted_within(PROMOTION))
            }
        };
        Self {
            system,
            dead: BTreeSet::new(),
            paused: BTreeSet::new(),
            clocks: vec![Clock::default(); nodes],
            furthest: 0,
            went_back: false,
            last: 1,
            left_out: false,
            is_alone: false,
        }
    }

    pub fn handle(&mut self, node: usize, request: Request) -> u64 {
        match &mut self.system {
            System::Quorum(raft) => raft.handle(node, request),
            System::Async(patroni) => patroni.handle(node, request),
        }
    }

    pub fn tick(&mut self, now: Time, chance: &mut Chance<'_>) -> Vec<(u64, Response)> {
        match &mut self.system {
            System::Quorum(raft) => raft.tick(now, chance),
            System::Async(patroni) => {
                let answers = patroni.tick(now, chance);
                if let Some(key) = patroni.key().filter(|key| patroni.is_primary(key.holder)) {
                    let promotion = patroni.promotion(key.holder);
                    self.went_back |= promotion < self.furthest;
                    self.furthest = self.furthest.max(promotion);
                    self.left_out |= !patroni.descends(key.holder, self.last);
                    self.last = promotion;
                }
                answers
            }
        }
    }

    pub fn next(&self) -> Time {
        match &self.system {
            System::Quorum(raft) => raft.next(),
            System::Async(patroni) => patroni.next(),
        }
    }

    /// Whether nothing listens on the node.
    pub fn is_dead(&self, node: usize) -> bool {
        self.dead.contains(&node)
    }

    /// Whether messages to the node have to wait.
    pub fn is_paused(&self, node: usize) -> bool {
        self.paused.contains(&node)
    }

    /// Answer of a member about itself now; none while it cannot answer, or neither leads nor follows.
    pub fn says(&mut self, node: usize, now: Time) -> Option<Word> {
        let word = match &self.system {
            System::Quorum(raft) => {
                let status = raft.status(node)?;
                let leads = status.leader == Some(node);
                Word {
                    role: if leads { Role::Leader } else { Role::Follower },
                    epoch: Some(Epoch::new(EpochKind::RaftTerm, status.term)),
                    position: Position::U64(status.revision),
                    lineage: None,
                    authority: Authority::QuorumClaim,
                    age: Duration::ZERO,
                    is_alone: false,
                }
            }
            System::Async(patroni) => {
                let status = patroni.status(node).filter(|status| status.running)?;
                let leads = status.role == patroni::Role::Primary;
                let clock = &mut self.clocks[node];
                if clock.seen != status.dcs_last_seen {
                    (clock.seen, clock.seen_ahead) = (status.dcs_last_seen, clock.ahead);
                }
                // Whole seconds of the node's own wall clock, as `Date` and `dcs_last_seen` are.
                let wall = |at: Time, ahead: i64| (at / (1000 * MS)).cast_signed() + ahead;
                let age = wall(now, clock.ahead) - wall(clock.seen, clock.seen_ahead);
                let promotion = patroni.promotion(node);
                let epoch = Epoch::new(EpochKind::Application, promotion);
                Word {
                    role: if leads { Role::Leader } else { Role::Follower },
                    epoch: leads.then_some(epoch),
                    position: Position::U64(status.position),
                    lineage: self.history(node),
                    authority: Authority::SelfClaim,
                    age: Duration::from_secs(if self.is_alone {
                        0
                    } else {
                        age.max(0).cast_unsigned()
                    }),
                    is_alone: self.is_alone,
                }
            }
        };
        Some(word)
    }

    /// The name of the history that a node is on, where histories have names.
    pub fn history(&self, node: usize) -> Option<Lineage> {
        match &self.system {
            System::Quorum(_) => None,
            System::Async(patroni) => Some(Lineage::of(CLUSTER, &patroni.promotion(node).to_string())),
        }
    }

    /// The leader key: who holds it, and the revision at which it last changed hands.
    pub fn key(&self) -> Option<(usize, u64)> {
        match &self.system {
            System::Quorum(_) => None,
            System::Async(patroni) => patroni.key().map(|key| (key.holder, key.mod_revision)),
        }
    }

    /// Writes that are not lost.
    pub fn log(&self) -> Vec<Applied> {
        match &self.system {
            System::Quorum(raft) => raft.applied().to_vec(),
            System::Async(patroni) => patroni.applied(),
        }
    }

    /// Leader, as seen by somebody who sees everything.
    pub fn leader(&self) -> Option<usize> {
        match &self.system {
            System::Quorum(raft) => {
                let claims = |node: &usize| {
                    let status = raft.status(*node)?;
                    (status.leader == Some(*node)).then_some(status.term)
                };
                let nodes = 0..self.clocks.len();
                nodes
                    .filter(|node| claims(node).is_some())
                    .max_by_key(|node| claims(node))
            }
            System::Async(patroni) => patroni.key().map(|key| key.holder),
        }
    }

    // ---- what goes wrong ----

    pub fn pause(&mut self, node: usize, chance: &mut Chance<'_>) {
        if !self.is_dead(node) {
            self.paused.insert(node);
        }
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Pause(node), chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Pause(node), chance),
        }
    }

    pub fn resume(&mut self, node: usize, chance: &mut Chance<'_>) {
        self.paused.remove(&node);
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Resume(node), chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Resume(node), chance),
        }
    }

    pub fn kill(&mut self, node: usize, chance: &mut Chance<'_>) {
        self.paused.remove(&node);
        self.dead.insert(node);
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Kill(node), chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Kill(node), chance),
        }
    }

    pub fn start(&mut self, node: usize, chance: &mut Chance<'_>) {
        self.dead.remove(&node);
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Start(node), chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Start(node), chance),
        }
    }

    /// Loses the messages from one node to another.
    pub fn cut(&mut self, from: usize, to: usize, chance: &mut Chance<'_>) {
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Cut(from, to), chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Cut(from, to), chance),
        }
    }

    pub fn heal(&mut self, chance: &mut Chance<'_>) {
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Heal, chance),
            System::Async(patroni) => patroni.fault(patroni::Fault::Heal, chance),
        }
    }

    /// Another one leads from now on, whatever the present one thinks of it for a while.
    pub fn hand_over(&mut self, from: usize, to: usize, chance: &mut Chance<'_>) {
        match &mut self.system {
            System::Quorum(raft) => raft.fault(raft::Fault::Campaign(to), chance),
            System::Async(patroni) => {
                patroni.fault(patroni::Fault::CutRegistry(from), chance);
                patroni.fault(patroni::Fault::Promote(to), chance);
            }
        }
    }

    /// Only for who has an agent: it sleeps, and its node goes on.
    pub fn pause_agent(&mut self, node: usize, chance: &mut Chance<'_>) {
        if let System::Async(patroni) = &mut self.system {
            patroni.fault(patroni::Fault::PauseAgent(node), chance);
        }
    }

    /// Delays replication to a node.
    pub fn lag(&mut self, node: usize, lag: Time, chance: &mut Chance<'_>) {
        if let System::Async(patroni) = &mut self.system {
            patroni.fault(patroni::Fault::Lag(node, lag), chance);
        }
    }

    /// An operator sets a node's wall clock.
    pub fn set_clock(&mut self, node: usize, ahead: i64) {
        self.clocks[node].ahead = ahead;
    }
}
