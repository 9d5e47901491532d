//! What a seed decides before anything happens: which upstream, how proxies are configured, who asks for what.
//!
//! Values lie where a user's would. One rule of the proxy may be left out ([`Rule`]): a simulator that does not notice that
//! proves nothing by its silence.

use std::time::Duration;

use bellwether_checkers::model::patroni::Manner;
use bellwether_consistency::group::consistency::{StalenessBound, Strong};
use bellwether_consistency::group::hold::HoldLimits;
use bellwether_consistency::group::{
    CapPreference, ConsistencyLevel, Durability, GroupSettings as Group, ReadPolicy,
};
use bellwether_core::Prng;

/// System behind the proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A quorum with the manners of etcd.
    Quorum,
    /// A primary with asynchronous replicas and agents.
    Async {
        /// Whether proxies read the leader key themselves, or only ask the members.
        registry: bool,
    },
}

/// Rule that keeps a promise, and can be left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// An acknowledgement of a leader that was outbid meanwhile is not passed on.
    StaleAcks,
    /// The highest epoch outlives the process.
    DurableEpochs,
    /// The basis of an attempt is checked again when it is sent.
    LookAgain,
    /// A claim runs out.
    ClaimsEnd,
    /// An answer is as old as its question.
    AgeOfQuestions,
    /// The state that a session has seen counts.
    Tokens,
    /// Positions are compared on one history only.
    Histories,
    /// The position of an answer is compared with what was needed before it is passed on.
    CheckedAnswers,
    /// Only what was asked after the read had come confirms anything for it.
    ConfirmedSince,
    /// A member that a registry has just named is asked before it is written to.
    AskedFirst,
    /// The age of a decision shortens the validity of its claim, and of nothing else in the report.
    OnlyClaimsAge,
    /// A cached response has to keep the level of the read.
    CachedLevels,
}

/// Longest time that a member that a registry has just named may take to tell its role.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// A world and its proxies.
#[derive(Debug, Clone)]
pub struct Settings {
    pub kind: Kind,
    /// Way in which agents renew the leader key.
    pub manner: Manner,
    pub nodes: usize,
    pub proxies: usize,
    pub group: Group,
    pub strong: Strong,
    pub interval: Duration,
    pub timeout: Duration,
    pub hold: HoldLimits,
    /// The time of one request, whatever it waits for.
    pub within: Duration,
    /// Read policy of each session.
    pub sessions: Vec<ReadPolicy>,
    /// Length of the faults, of the recovery, and of the time after it.
    pub storm: Duration,
    pub recovery: Duration,
    pub calm: Duration,
    /// Between two requests of a session, at most.
    pub think: Duration,
    /// How long the proxies cache responses, if they do.
    pub cache: Option<Duration>,
    pub without: Option<Rule>,
}

impl Settings {
    pub fn draw(rng: &mut Prng, without: Option<Rule>) -> Self {
        let kind = match rng.below(4) {
            0 | 1 => Kind::Quorum,
            2 => Kind::Async { registry: false },
            _ => Kind::Async { registry: true },
        };
        Self::of(kind, rng, without)
    }

    pub fn of(kind: Kind, rng: &mut Prng, without: Option<Rule>) -> Self {
        let interval = millis(200 + 200 * rng.below(5));
        let timeout = millis(100 << rng.below(5));
        let quorum = kind == Kind::Quorum;
        let group = Group {
            durability: if quorum {
                Durability::Quorum
            } else {
                Durability::Async
            },
            registry: kind == Kind::Async { registry: true },
            registry_grace: seconds(5 + rng.below(10)),
            answers_within: (without != Some(Rule::AskedFirst)).then_some(PATIENCE),
            // An agent hears from its registry every ten seconds, and what it says is as old as that.
            claim_ttl: seconds(if quorum { 2 } else { 12 } + rng.below(6)),
            // As it is compiled for epochs that grow with every election.
            takeover_delay: Some(Duration::ZERO),
            ..Group::default()
        };
        let hold = HoldLimits {
            max_wait: seconds(2 + rng.below(12)),
            max_requests: 1 + rng.below(8),
            max_bytes: u64::from(200 + rng.below(400)),
            max_body: 90,
            refuses_larger: true,
            max_failover: (rng.below(3) > 0).then(|| seconds(10 + rng.below(30))),
            min_between: seconds(rng.below(60)),
            drain_concurrency: 1 + rng.below(4),
            drain_ramp: millis(100 + rng.below(1000)),
        };
        let bound = StalenessBound::Age(interval * 2 + millis(500 + rng.below(3000)));
        let levels = [
            ConsistencyLevel::Strong,
            ConsistencyLevel::ReadYourWrites,
            ConsistencyLevel::BoundedStaleness(bound),
            ConsistencyLevel::ReadYourWrites,
            ConsistencyLevel::Monotonic,
            ConsistencyLevel::Strong,
            ConsistencyLevel::Leader,
            ConsistencyLevel::Eventual,
        ];
        let wait = millis(50 + rng.below(400));
        let sessions = levels.map(|level| ReadPolicy {
            level,
            choice: if rng.below(5) == 0 {
                CapPreference::Ap
            } else {
                CapPreference::Cp
            },
            verifiable: rng.below(2) == 0,
            wait,
            interval,
            ..ReadPolicy::default()
        });
        let times = if quorum { [40, 20, 8] } else { [160, 75, 20] };
        let [storm, recovery, calm] = times.map(Duration::from_secs);
        Self {
            kind,
            manner: Manner::Compares,
            nodes: if quorum { 3 + 2 * rng.below(2) as usize } else { 3 },
            proxies: 1 + rng.below(2) as usize,
            group,
            strong: match rng.below(4) {
                0 => Strong::Native,
                1 => Strong::LeaderReads,
                // Only a quorum can confirm a position.
                _ if quorum => Strong::Barrier,
                _ => Strong::LeaderReads,
            },
            interval,
            timeout,
            hold,
            within: seconds(8 + rng.below(12)),
            sessions: sessions.to_vec(),
            storm,
            recovery,
            calm,
            think: if quorum { millis(500) } else { millis(2500) },
            cache: None,
            without,
        }
    }

    pub fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }
}

fn millis(number: u32) -> Duration {
    Duration::from_millis(number.into())
}

fn seconds(number: u32) -> Duration {
    Duration::from_secs(number.into())
}
