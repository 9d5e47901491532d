//! Observation: a report about one endpoint, with the time since which it is true.
//!
//! Probes, watches, heartbeats and responses all become this one value, so that the leader is decided from one kind of
//! evidence. They differ in the reporter ([`ObservationSource`]) and in the weight of its report ([`Authority`]).
//!
//! **An observation is as old as the sending of the request that fetched it**, never as its reply: a reply that was
//! queued in a paused process arrives late and describes a time long gone (measured: a stopped etcd answered 1.5 s later
//! with the old term). An endpoint knows its own role and position at the time of the request. That it leads is decided
//! elsewhere, and the endpoint may have learned of it a while ago: that `age` shortens the life of its claim.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::moment::Moment;

use super::epoch::Epoch;
use super::lineage::Lineage;
use super::position::Position;

/// An endpoint of a group, by its index in the last list of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member(pub u16);

impl Member {
    /// Index in the list of members.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Reporter of an observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObservationSource {
    /// The configuration, or an operator.
    Static,
    /// A request to the endpoint over HTTP.
    HttpProbe,
    /// A call to the endpoint over gRPC.
    GrpcProbe,
    /// A watch of a key or an election of etcd.
    Etcd,
    /// A watch of a Kubernetes Lease.
    KubernetesLease,
    /// A lease in Redis.
    RedisLease,
    /// A name that resolves to the leader.
    Dns,
    /// A beat that the endpoint pushed.
    Heartbeat,
    /// A lease that the proxies replicate with Raft.
    Fleet,
}

/// Weight of a report, the lightest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Authority {
    /// The endpoint's own report.
    SelfClaim,
    /// The endpoint's own report, after it has asked its quorum.
    QuorumClaim,
    /// The report of the registry that decides about the leader.
    Registry,
}

/// Role of an endpoint in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Role {
    /// Leader, at least by the report.
    Leader,
    /// Follower.
    Follower,
    /// Candidate for the next leader.
    Candidate,
    /// Follower without a vote.
    Learner,
    /// Follower that must not get requests.
    Reserved,
    /// No report yet.
    #[default]
    Unknown,
}

/// Report about one endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct Observation {
    /// Endpoint that the report is about.
    pub member: Member,
    /// Number of the list of members that indices refer to.
    pub generation: u32,
    /// Identity of the cluster that the endpoint belongs to.
    pub cluster_id: Option<Arc<str>>,
    /// Role of the endpoint.
    pub role: Role,
    /// Epoch of that role.
    pub epoch: Option<Epoch>,
    /// Position that the endpoint has reached.
    pub position: Option<Position>,
    /// History that the position belongs to.
    pub lineage: Option<Lineage>,
    /// Leader, if that is another endpoint.
    pub leader_hint: Option<Member>,
    /// Reported replication lag.
    pub lag: Option<Duration>,
    /// Reporter.
    pub source: ObservationSource,
    /// Weight of the report.
    pub authority: Authority,
    /// Time at which the request for the report was sent, or at which a pushed report was received.
    pub sent_at: Moment,
    /// Time at which the report was received.
    pub received_at: Moment,
    /// Time since the endpoint had last heard from the system that decides about the leader, at the time of the report.
    pub age: Duration,
    /// True for a leader that continues without that system, with the consent of all members: no other can become leader
    /// before the system responds again.
    pub is_alone: bool,
    /// Time for which the report may be believed.
    pub ttl: Duration,
}

impl Observation {
    /// An empty report about `member`, from a request that was sent at `sent_at`.
    #[must_use]
    pub const fn new(member: Member, generation: u32, source: ObservationSource, sent_at: Moment) -> Self {
        Self {
            member,
            generation,
            cluster_id: None,
            role: Role::Unknown,
            epoch: None,
            position: None,
            lineage: None,
            leader_hint: None,
            lag: None,
            source,
            authority: source.usual_authority(),
            sent_at,
            received_at: sent_at,
            age: Duration::ZERO,
            is_alone: false,
            ttl: Duration::from_secs(5),
        }
    }

    /// Time until which the report may be acted on.
    #[must_use]
    pub fn usable_until(&self) -> Moment {
        let known_at = if self.role == Role::Leader {
            self.sent_at.minus(self.age)
        } else {
            self.sent_at
        };
        known_at.plus(self.ttl)
    }

    /// True if the report claims leadership.
    #[must_use]
    pub fn is_claim(&self) -> bool {
        self.role == Role::Leader
    }

    /// True if the report comes from the endpoint itself.
    #[must_use]
    pub const fn is_own(&self) -> bool {
        self.source.is_own()
    }
}

impl ObservationSource {
    /// Number of sources.
    #[cfg(test)]
    pub(crate) const COUNT: usize = 9;

    /// Name in metrics and explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::HttpProbe => "http_probe",
            Self::GrpcProbe => "grpc_probe",
            Self::Etcd => "etcd",
            Self::KubernetesLease => "kubernetes_lease",
            Self::RedisLease => "redis_lease",
            Self::Dns => "dns",
            Self::Heartbeat => "heartbeat",
            Self::Fleet => "fleet",
        }
    }

    /// True if reports of this source come from the endpoint itself.
    #[must_use]
    pub(crate) const fn is_own(self) -> bool {
        match self {
            Self::HttpProbe | Self::GrpcProbe | Self::Heartbeat => true,
            Self::Static
            | Self::Etcd
            | Self::KubernetesLease
            | Self::RedisLease
            | Self::Dns
            | Self::Fleet => false,
        }
    }

    /// Weight of this source's reports, unless a preset sets another: a probe of etcd is a quorum's claim.
    #[must_use]
    pub const fn usual_authority(self) -> Authority {
        match self {
            Self::Static | Self::Etcd | Self::KubernetesLease | Self::RedisLease | Self::Fleet => {
                Authority::Registry
            }
            // A DNS name is a copy of a decision, as old as its caches.
            Self::HttpProbe | Self::GrpcProbe | Self::Heartbeat | Self::Dns => Authority::SelfClaim,
        }
    }
}

impl Authority {
    /// Name in explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::SelfClaim => "self_claim",
            Self::QuorumClaim => "quorum_claim",
            Self::Registry => "registry",
        }
    }
}

impl Role {
    /// Name in explanations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Reserved => "reserved",
            Self::Unknown => "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn a_late_reply_is_as_old_as_its_request() {
        let mut said = Observation::new(Member(0), 0, ObservationSource::HttpProbe, at(1000));
        said.ttl = Duration::from_secs(2);
        said.received_at = at(2500);
        assert_eq!(said.usable_until(), at(3000));
    }

    #[test]
    fn only_a_claim_to_lead_is_as_old_as_the_decision_behind_it() {
        let mut said = Observation::new(Member(0), 0, ObservationSource::HttpProbe, at(10_000));
        said.ttl = Duration::from_secs(5);
        said.age = Duration::from_secs(8);
        said.role = Role::Leader;
        assert_eq!(said.usable_until(), at(7000), "not usable when it arrives");
        said.role = Role::Follower;
        assert_eq!(said.usable_until(), at(15_000));
    }

    #[test]
    fn the_order_of_words_is_registry_quorum_self() {
        assert!(Authority::Registry > Authority::QuorumClaim);
        assert!(Authority::QuorumClaim > Authority::SelfClaim);
    }
}
