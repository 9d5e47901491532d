//! Presets for known systems: the questions to their endpoints, and the places of facts in the answers.
//!
//! The question of a preset and its interpretation could also be written in the configuration; keys that a cluster sets itself
//! have precedence.

mod databases;

use std::ops::RangeInclusive;
use std::time::Duration;

use bellwether_consistency::group::consistency::Strong;
use bellwether_consistency::group::observation::Authority;
use bellwether_consistency::group::position::PositionType;
use bellwether_consistency::group::{Durability, EpochKind};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri, header};

use super::question::{AnswerCondition, AnswerRules, FactLocation, Language, MemberAnswer, Question, Test};
use super::refusals::Refusals;
use super::strong_read::{LocalRead, StrongRead};
use crate::probe;
use bellwether_message::protobuf;

/// Known system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Preset {
    /// PostgreSQL under Patroni, through its REST API.
    Patroni,
    /// etcd, through its JSON gateway.
    Etcd,
    /// Servers of Consul.
    Consul,
    /// Vault and OpenBao.
    Vault,
    /// rqlite.
    Rqlite,
    /// Redis behind webdis.
    Webdis,
    /// Orchestrator.
    Orchestrator,
}

impl Preset {
    /// Durability of an acknowledged write.
    pub const fn durability(self) -> Durability {
        match self {
            Self::Etcd | Self::Consul | Self::Vault | Self::Rqlite => Durability::Quorum,
            Self::Patroni | Self::Webdis | Self::Orchestrator => Durability::Async,
        }
    }

    /// Default time for which a claim is valid.
    pub const USUAL_MAX_AGE: Duration = Duration::from_secs(5);

    /// Time for which the claims of members are valid.
    pub const fn max_age(self) -> Duration {
        match self {
            // Patroni contacts its registry every 10 s (`loop_wait`) and reports the time. After 30 s (`ttl`) another member may
            // lead, while the database of an agent that has died goes on and accepts writes that will be lost. After 21 s an
            // agent reports that it may go on without its registry.
            Self::Patroni => Duration::from_secs(25),
            Self::Etcd | Self::Consul | Self::Vault | Self::Rqlite | Self::Webdis | Self::Orchestrator => {
                Self::USUAL_MAX_AGE
            }
        }
    }

    /// Mechanism that makes strong reads strong, if there is one.
    pub const fn strong(self) -> Option<Strong> {
        match self {
            // Every member asks the quorum, unless the request has `serializable`.
            Self::Etcd => Some(Strong::Native),
            // The leader asks the quorum if the request demands it.
            Self::Consul | Self::Rqlite => Some(Strong::LeaderReads),
            // A deposed active node of Vault answers from its own storage, whatever the request demands.
            Self::Patroni | Self::Vault | Self::Webdis | Self::Orchestrator => None,
        }
    }

    /// Additions that make a read strong.
    pub fn strong_read(self) -> StrongRead {
        let asked = match self {
            Self::Consul => StrongRead::new([("consistent", "")], HeaderMap::new()),
            // `linearizable` costs less, but counts as `weak` before version 8.32, and for `/db/request` before 9.1.1.
            Self::Rqlite => StrongRead::new([("level", "strong")], HeaderMap::new()),
            Self::Patroni | Self::Etcd | Self::Vault | Self::Webdis | Self::Orchestrator => {
                StrongRead::default()
            }
        };
        asked.instead_of(self.freshness())
    }

    /// Query parameters by which clients request a freshness.
    pub const fn freshness(self) -> &'static [&'static str] {
        match self {
            Self::Consul => &["consistent", "stale", "cached", "max_stale", "leader"],
            Self::Rqlite => &["level"],
            Self::Patroni | Self::Etcd | Self::Vault | Self::Webdis | Self::Orchestrator => &[],
        }
    }

    /// Parameter for reads that accept old data, where a replica would otherwise forward them to its leader, and fail while there
    /// is none.
    pub const fn local_read(self) -> Option<LocalRead> {
        let parameter = match self {
            Self::Consul => "stale",
            Self::Rqlite => "level=none",
            Self::Patroni | Self::Etcd | Self::Vault | Self::Webdis | Self::Orchestrator => return None,
        };
        Some(LocalRead {
            parameter,
            unless: self.freshness(),
        })
    }

    /// Place of the position in ordinary responses.
    pub fn answers(self) -> Option<FactLocation> {
        match self {
            Self::Etcd => Some(FactLocation::json("/header/revision")),
            // Consul reports when the data last changed, not the position of the endpoint.
            Self::Patroni | Self::Consul | Self::Vault | Self::Rqlite | Self::Webdis | Self::Orchestrator => {
                None
            }
        }
    }

    /// Forms of refusals by members that do not lead.
    pub fn refusals(self) -> Refusals {
        let usual = Refusals::default();
        match self {
            // Status of a standby that lacks the index in `X-Vault-Index`.
            Self::Vault => Refusals {
                behind: vec![412..=412],
                // Error of a standby that should forward the request but knows no active node.
                failures: vec![r#""local node not active but active cluster node not found""#.into()],
                ..usual
            },
            // Redirects, requested with `?redirect`.
            Self::Rqlite => Refusals {
                redirects: vec![301..=301, 307..=308],
                ..usual
            },
            // An error of Redis is a 200. In JSON a value from a client cannot look like one, because its quotes are escaped.
            Self::Webdis => Refusals {
                texts: vec![r#"[false,"READONLY "#.into()],
                reads_redis_errors: true,
                ..usual
            },
            // Each member accepts every request. 421 only means that the host name of the request is not allowed
            // (`--host-whitelist`).
            Self::Etcd => Refusals {
                statuses: Vec::new(),
                // The member has no leader to which it could forward the write, or one that is handing over.
                failures: vec![r#""raft proposal dropped""#.into()],
                grpc_texts: vec!["raft proposal dropped".into()],
                ..usual
            },
            Self::Patroni | Self::Consul | Self::Orchestrator => usual,
        }
    }

    /// Question to the endpoints.
    pub fn question(self) -> Question {
        match self {
            Self::Patroni => patroni(),
            Self::Etcd => etcd(),
            Self::Consul => consul(),
            Self::Vault => vault(),
            Self::Rqlite => rqlite(),
            Self::Webdis => webdis(),
            Self::Orchestrator => orchestrator(),
        }
    }
}

const ETCD_STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// True if a member says that it cannot become the leader: by Patroni's tags, as a learner of etcd, or as a non-voter of rqlite.
pub fn is_never_promoted(question: &Question, answer: &MemberAnswer) -> bool {
    let holds = |condition: AnswerCondition| condition.holds(answer, "");
    if question.language == Language::Grpc {
        return question.path == ETCD_STATUS && holds(is_set("/10"));
    }
    let priority = answer.at(&FactLocation::json("/tags/failover_priority"));
    priority.is_some_and(|priority| priority.parse().is_ok_and(|priority: i64| priority <= 0))
        || holds(is_set("/tags/nofailover"))
        || holds(is_set("/isLearner"))
        || holds(one_of("/store/raft/voter", &["false"]))
}

/// Question to the REST API of Patroni.
fn patroni() -> Question {
    // `role` is `master` before version 4. The timeline can go back; a key in etcd is the better epoch.
    Question {
        port: Some(8008),
        ..get(
            "/patroni",
            AnswerRules {
                leader_when: vec![
                    one_of("/role", &["master", "primary"]),
                    one_of("/state", &["running"]),
                ],
                // The leader of a standby cluster accepts no writes either.
                replica_when: Some(vec![
                    one_of("/role", &["replica", "standby_leader"]),
                    one_of("/state", &["running", "streaming"]),
                ]),
                // The same condition as Patroni's own `/replica`.
                reserved_when: vec![is_set("/tags/noloadbalance")],
                // `unknown` is not among these, because it means that Patroni could not ask its database at this moment.
                idle_when: Some(vec![
                    one_of("/role", &["demoted", "uninitialized"]),
                    one_of("/state", &PATRONI_AT_WORK),
                ]),
                epoch: epoch(EpochKind::Timeline, &["/timeline"]),
                position: position(PositionType::U64, &["/xlog/location", "/xlog/replayed_location"]),
                cluster_id: json(&["/database_system_identifier"]),
                timeline: json(&["/timeline"]),
                seen: json(&["/dcs_last_seen"]),
                // The primary goes on without the registry while all members agree, or while Patroni is paused.
                alone_when: vec![is_set("/failsafe_mode_is_active"), is_set("/pause")],
                authority: Authority::SelfClaim,
                ..nothing()
            },
        )
    }
}

/// Question to the JSON gateway of etcd.
fn etcd() -> Question {
    Question {
        method: Method::POST,
        body: Bytes::from_static(b"{}"),
        headers: HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]),
        ..get(
            "/v3/maintenance/status",
            AnswerRules {
                // Without a leader there is no `leader`. `errors` are the alarms of the whole cluster, which keeps its
                // leader with a full disk and must get the requests that end the alarm.
                leader_when: vec![AnswerCondition::value(
                    FactLocation::json("/leader"),
                    Test::Equals(FactLocation::json("/header/member_id")),
                )],
                replica_when: Some(vec![is_set("/header/member_id")]),
                // A learner answers hardly any request.
                reserved_when: vec![is_set("/isLearner")],
                idle_when: Some(Vec::new()),
                epoch: epoch(EpochKind::RaftTerm, &["/raftTerm"]),
                position: position(PositionType::U64, &["/header/revision"]),
                cluster_id: json(&["/header/cluster_id"]),
                // A leader that has lost its quorum still claims to lead for a while, because it is judged by its own
                // clock.
                authority: Authority::QuorumClaim,
                ..nothing()
            },
        )
    }
}

/// Question to an agent of Consul, which reports on its own Raft node.
fn consul() -> Question {
    get(
        "/v1/agent/self",
        AnswerRules {
            leader_when: vec![one_of("/Stats/consul/leader", &["true"])],
            replica_when: Some(vec![one_of("/Stats/consul/leader", &["false"])]),
            idle_when: Some(Vec::new()),
            epoch: epoch(EpochKind::RaftTerm, &["/Stats/raft/term"]),
            // Index handed to the state machine, which is complete when nothing is pending.
            position: position(PositionType::U64, &["/Stats/raft/applied_index"]),
            settled_when: Some(AnswerCondition::value(
                FactLocation::json("/Stats/raft/fsm_pending"),
                Test::Unset,
            )),
            authority: Authority::QuorumClaim,
            ..nothing()
        },
    )
}

/// Question to Vault or OpenBao, whose answer is in the status.
fn vault() -> Question {
    get(
        "/v1/sys/health",
        AnswerRules {
            leader_when: vec![AnswerCondition::status([200..=200])],
            replica_when: Some(vec![AnswerCondition::status([429..=429, 473..=473])]),
            cluster_id: json(&["/cluster_id"]),
            authority: Authority::QuorumClaim,
            ..nothing()
        },
    )
}

/// Question to rqlite.
fn rqlite() -> Question {
    get(
        "/status",
        AnswerRules {
            leader_when: vec![one_of("/store/raft/state", &["Leader"])],
            replica_when: Some(vec![one_of("/store/raft/state", &["Follower"])]),
            idle_when: Some(vec![one_of("/store/raft/state", &["Candidate", "Shutdown"])]),
            epoch: epoch(EpochKind::RaftTerm, &["/store/raft/term"]),
            // Index of the database; before version 7.21 only the index handed to it is available.
            position: position(
                PositionType::U64,
                &["/store/fsm_index", "/store/raft/applied_index"],
            ),
            authority: Authority::QuorumClaim,
            ..nothing()
        },
    )
}

/// Question to Redis through webdis.
fn webdis() -> Question {
    get(
        "/ROLE",
        AnswerRules {
            leader_when: vec![one_of("/ROLE/0", &["master"])],
            replica_when: Some(vec![
                one_of("/ROLE/0", &["slave"]),
                one_of("/ROLE/3", &["connected"]),
            ]),
            // The replica has no link to its primary, or answers with an error because it is loading or needs a password.
            // 503 means that webdis has no link to its Redis.
            idle_when: Some(vec![
                one_of("/ROLE/0", &["slave", "false"]),
                AnswerCondition::status([503..=503]),
            ]),
            position: position(PositionType::U64, &["/ROLE/4", "/ROLE/1"]),
            authority: Authority::SelfClaim,
            ..nothing()
        },
    )
}

/// Question to orchestrator, whose answer is in the status.
fn orchestrator() -> Question {
    get(
        "/api/leader-check",
        AnswerRules {
            leader_when: vec![AnswerCondition::status([200..=200])],
            replica_when: Some(vec![AnswerCondition::status([404..=404])]),
            authority: Authority::QuorumClaim,
            ..nothing()
        },
    )
}

/// Question to an etcd over gRPC: `Maintenance.Status`, whose answer is `StatusResponse { ResponseHeader header = 1 { cluster_id
/// = 1, member_id = 2, revision = 3 }, leader = 4, raftTerm = 6, isLearner = 10 }`.
pub fn etcd_call() -> Question {
    let reading = AnswerRules {
        leader_when: vec![AnswerCondition::value(
            FactLocation::json("/4"),
            Test::Equals(FactLocation::json("/1/2")),
        )],
        replica_when: Some(vec![is_set("/1/2")]),
        reserved_when: vec![is_set("/10")],
        idle_when: Some(Vec::new()),
        epoch: epoch(EpochKind::RaftTerm, &["/6"]),
        position: position(PositionType::U64, &["/1/3"]),
        cluster_id: json(&["/1/1"]),
        authority: Authority::QuorumClaim,
        ..nothing()
    };
    Question {
        language: Language::Grpc,
        ..get(ETCD_STATUS, reading)
    }
}

/// Question of the gRPC health protocol: an endpoint that serves this service leads, and one that does not serve it follows.
pub fn serves(service: &str) -> Question {
    let reading = AnswerRules {
        leader_when: vec![one_of("/1", &["1"])],
        replica_when: Some(vec![one_of("/1", &["2"])]),
        ..nothing()
    };
    Question {
        language: Language::Grpc,
        body: protobuf::text(service).into(),
        ..get(probe::HEALTH, reading)
    }
}

/// Call of this method, without conditions except success of exactly one endpoint.
pub fn call(path: Uri, message: Bytes) -> Question {
    Question {
        language: Language::Grpc,
        body: message,
        ..plain(path)
    }
}

/// `GET path`, with a status from 200 to 299 by exactly one endpoint, as with readiness probes that fail on replicas.
pub fn plain(path: Uri) -> Question {
    let ok: RangeInclusive<u16> = 200..=299;
    let reading = AnswerRules {
        leader_when: vec![AnswerCondition::status([ok])],
        // Any other answer is that of a follower.
        replica_when: Some(Vec::new()),
        ..nothing()
    };
    Question {
        path,
        ..get("/", reading)
    }
}

/// States in which PostgreSQL accepts no queries, as named by Patroni.
const PATRONI_AT_WORK: [&str; 14] = [
    "initializing new cluster",
    "initdb failed",
    "running custom bootstrap script",
    "custom bootstrap failed",
    "creating replica",
    "starting",
    "starting after custom bootstrap",
    "start failed",
    "restarting",
    "restart failed",
    "stopping",
    "stopped",
    "stop failed",
    "crashed",
];

fn get(path: &'static str, reading: AnswerRules) -> Question {
    Question {
        language: Language::Http,
        port: None,
        tls: None,
        method: Method::GET,
        path: Uri::from_static(path),
        headers: HeaderMap::new(),
        body: Bytes::new(),
        login: None,
        reading,
    }
}

const fn nothing() -> AnswerRules {
    AnswerRules {
        leader_when: Vec::new(),
        replica_when: None,
        reserved_when: Vec::new(),
        idle_when: None,
        fresh_when: None,
        epoch: None,
        position: None,
        settled_when: None,
        cluster_id: Vec::new(),
        timeline: Vec::new(),
        lag: Vec::new(),
        seen: Vec::new(),
        alone_when: Vec::new(),
        authority: Authority::SelfClaim,
    }
}

fn is_set(pointer: &str) -> AnswerCondition {
    AnswerCondition::value(FactLocation::json(pointer), Test::Set)
}

fn one_of(pointer: &str, values: &[&str]) -> AnswerCondition {
    let values = values.iter().map(|value| (*value).into()).collect();
    AnswerCondition::value(FactLocation::json(pointer), Test::OneOf(values))
}

fn json(pointers: &[&str]) -> Vec<FactLocation> {
    pointers
        .iter()
        .map(|pointer| FactLocation::json(pointer))
        .collect()
}

fn epoch(kind: EpochKind, pointers: &[&str]) -> Option<(EpochKind, Vec<FactLocation>)> {
    Some((kind, json(pointers)))
}

fn position(kind: PositionType, pointers: &[&str]) -> Option<(PositionType, Vec<FactLocation>)> {
    Some((kind, json(pointers)))
}

#[cfg(test)]
mod tests;
