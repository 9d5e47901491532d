//! Epoch: the number that orders leaders.
//!
//! Every system counts its leaders somehow: Raft by terms, etcd by revisions, PostgreSQL by timelines. Within one kind a
//! greater number is a later leader; between kinds there is no order at all, and a proxy that assumes one follows the
//! wrong node. So an epoch carries its kind, and comparing two kinds returns `None`.
//!
//! Kinds differ in what they guarantee ([`EpochGuarantee`]). A Raft term cannot belong to two leaders that both commit; a
//! PostgreSQL timeline can, and it can go back; the counter that Redis keeps is lost with its master. The promises of a
//! route depend on that, so the guarantee is a property of the kind and not of the code that reads it.
//!
//! An epoch has two parts, compared in order: a term and, where terms alone do not tell leaders apart, a second number
//! (openraft's node number, the time at which a Kubernetes lease was acquired). Most have only the first.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use super::bytes::{ByteReader, Malformed, put_varint};

/// Kind of number by which leaders are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EpochKind {
    /// The create revision of the lowest key under an election's prefix: one key per candidate.
    EtcdElection = 1,
    /// The mod revision of a single key when its holder or lease last changed.
    EtcdKey = 2,
    /// `leaseTransitions` of a Kubernetes Lease, then the time at which it was acquired.
    K8sLease = 3,
    /// `LockIndex` of a Consul lock.
    ConsulLock = 4,
    /// The creation zxid of a ZooKeeper node, or the epoch half of the ensemble's zxid.
    Zookeeper = 5,
    /// A Raft term, reported by a node that claims to lead; then the node, where a term may have several leaders.
    RaftTerm = 6,
    /// A PostgreSQL timeline.
    Timeline = 7,
    /// The counter that is incremented with the acquisition of a Redis lease.
    RedisLease = 8,
    /// A number that the application defines.
    Application = 9,
    /// The number of the configuration that names the leader.
    Static = 10,
    /// The proxy's own count of the leaders it has seen.
    Proxy = 11,
    /// The index of the entry in the proxies' own Raft log that gave the lease.
    FleetLease = 12,
}

/// Guarantee of an order of leaders, the weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum EpochGuarantee {
    /// Keeps this proxy from flapping, and says nothing about the system.
    Routing,
    /// Can be lost, and then starts anew.
    Advisory,
    /// Can go back, or belong to two leaders.
    Weak,
    /// Orders leaders, but no member refuses the writes of an older one because of it.
    Medium,
    /// Decided by consensus.
    Strong,
}

/// The number of a leadership: a kind, and two parts that are ordered within it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Epoch {
    /// Kind of number.
    pub kind: EpochKind,
    /// First part.
    pub term: u64,
    /// Second part; 0 where the first is enough.
    pub tie: u64,
}

impl EpochKind {
    /// Every kind.
    pub(crate) const ALL: [Self; 12] = [
        Self::EtcdElection,
        Self::EtcdKey,
        Self::K8sLease,
        Self::ConsulLock,
        Self::Zookeeper,
        Self::RaftTerm,
        Self::Timeline,
        Self::RedisLease,
        Self::Application,
        Self::Static,
        Self::Proxy,
        Self::FleetLease,
    ];

    /// Name in headers, files and explanations. Part of the public contract.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::EtcdElection => "etcd_election",
            Self::EtcdKey => "etcd_key",
            Self::K8sLease => "k8s_lease",
            Self::ConsulLock => "consul_lock",
            Self::Zookeeper => "zookeeper",
            Self::RaftTerm => "raft_term",
            Self::Timeline => "timeline",
            Self::RedisLease => "redis_lease",
            Self::Application => "application",
            Self::Static => "static",
            Self::Proxy => "proxy",
            Self::FleetLease => "fleet_lease",
        }
    }

    /// Kind of that name.
    #[must_use]
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Guarantee of the order.
    #[must_use]
    pub(crate) const fn trust(self) -> EpochGuarantee {
        match self {
            Self::EtcdElection
            | Self::EtcdKey
            | Self::ConsulLock
            | Self::Zookeeper
            | Self::RaftTerm
            | Self::FleetLease => EpochGuarantee::Strong,
            // Kubernetes itself documents that a lease fences no former leader; applications and operators are believed,
            // not proven.
            Self::K8sLease | Self::Application | Self::Static => EpochGuarantee::Medium,
            Self::Timeline => EpochGuarantee::Weak,
            Self::RedisLease => EpochGuarantee::Advisory,
            Self::Proxy => EpochGuarantee::Routing,
        }
    }

    /// Kind for this byte of a token or file.
    pub(super) fn from_byte(byte: u8) -> Result<Self, Malformed> {
        let known = Self::ALL.into_iter().find(|kind| *kind as u8 == byte);
        known.ok_or(Malformed::Unknown)
    }
}

impl Epoch {
    /// An epoch with one part.
    #[must_use]
    pub const fn new(kind: EpochKind, term: u64) -> Self {
        Self::with_tie(kind, term, 0)
    }

    /// An epoch with two parts.
    #[must_use]
    pub const fn with_tie(kind: EpochKind, term: u64, tie: u64) -> Self {
        Self { kind, term, tie }
    }

    /// The epoch without its kind, for sentences: `7`, or `7.2` with a second part.
    #[must_use]
    pub fn number(self) -> String {
        match self.tie {
            0 => self.term.to_string(),
            tie => format!("{}.{tie}", self.term),
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        put_varint(out, self.term);
        put_varint(out, self.tie);
    }

    pub(super) fn decode(reader: &mut ByteReader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            kind: EpochKind::from_byte(reader.byte()?)?,
            term: reader.varint()?,
            tie: reader.varint()?,
        })
    }
}

/// Epochs of different kinds do not compare.
impl PartialOrd for Epoch {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self.kind == other.kind).then(|| (self.term, self.tie).cmp(&(other.term, other.tie)))
    }
}

/// `raft_term;7`, or `raft_term;7.2` with a second part: the value of `x-bellwether-epoch`.
impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{};{}", self.kind.name(), self.term)?;
        if self.tie != 0 {
            write!(f, ".{}", self.tie)?;
        }
        Ok(())
    }
}

/// Reason why a text is no epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotAnEpoch {
    /// No `;` between kind and number.
    Form,
    /// Unknown kind.
    Kind,
    /// Something other than one or two numbers of 64 bits after the kind.
    Number,
}

impl FromStr for Epoch {
    type Err = NotAnEpoch;

    fn from_str(text: &str) -> Result<Self, NotAnEpoch> {
        let (kind, number) = text.split_once(';').ok_or(NotAnEpoch::Form)?;
        let kind = EpochKind::named(kind).ok_or(NotAnEpoch::Kind)?;
        let (term, tie) = number.split_once('.').unwrap_or((number, "0"));
        let part = |digits: &str| decimal(digits).ok_or(NotAnEpoch::Number);
        Ok(Self::with_tie(kind, part(term)?, part(tie)?))
    }
}

/// Parses digits only: `u64::from_str` would accept a plus sign too.
pub(super) fn decimal(digits: &str) -> Option<u64> {
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn people_read_the_number_and_programs_the_kind_too() {
        let epoch = Epoch::new(EpochKind::Application, 2);
        assert_eq!((&*epoch.number(), &*epoch.to_string()), ("2", "application;2"));
        assert_eq!(Epoch::with_tie(EpochKind::RaftTerm, 7, 2).number(), "7.2");
    }

    #[test]
    fn different_kinds_never_compare() {
        for one in EpochKind::ALL {
            for other in EpochKind::ALL {
                let order = Epoch::new(one, 1).partial_cmp(&Epoch::new(other, 2));
                assert_eq!(order, (one == other).then_some(Ordering::Less));
            }
        }
    }

    #[test]
    fn the_second_part_breaks_ties_and_nothing_else() {
        let of = |term, tie| Epoch::with_tie(EpochKind::RaftTerm, term, tie);
        assert!(of(7, 9) < of(8, 0));
        assert!(of(7, 1) < of(7, 2));
    }

    #[test]
    fn the_text_is_what_the_header_says() {
        assert_eq!(Epoch::new(EpochKind::RaftTerm, 7).to_string(), "raft_term;7");
        assert_eq!(
            Epoch::with_tie(EpochKind::RaftTerm, 7, 2).to_string(),
            "raft_term;7.2"
        );
        assert_eq!("etcd_key;531".parse(), Ok(Epoch::new(EpochKind::EtcdKey, 531)));
    }

    #[test]
    fn what_is_no_epoch_is_told_why() {
        assert_eq!("7".parse::<Epoch>(), Err(NotAnEpoch::Form));
        assert_eq!("term;7".parse::<Epoch>(), Err(NotAnEpoch::Kind));
        for number in ["", "+7", "-7", "7.", ".7", "7.1.1", "18446744073709551616", "7 "] {
            let text = format!("raft_term;{number}");
            assert_eq!(text.parse::<Epoch>(), Err(NotAnEpoch::Number), "{text}");
        }
    }

    #[test]
    fn bytes_of_kinds_are_distinct_and_known() {
        for kind in EpochKind::ALL {
            assert_eq!(EpochKind::from_byte(kind as u8), Ok(kind));
        }
        assert_eq!(EpochKind::from_byte(0), Err(Malformed::Unknown));
    }

    pub(in crate::group) fn any_epoch() -> impl Strategy<Value = Epoch> {
        (0..EpochKind::ALL.len(), any::<u64>(), any::<u64>(), 0u32..64).prop_map(
            |(kind, term, tie, shift)| Epoch::with_tie(EpochKind::ALL[kind], term >> shift, tie >> shift),
        )
    }

    proptest! {
        #[test]
        fn text_and_bytes_come_back(epoch in any_epoch()) {
            prop_assert_eq!(epoch.to_string().parse(), Ok(epoch));
            let mut out = Vec::new();
            epoch.encode(&mut out);
            prop_assert_eq!(Epoch::decode(&mut ByteReader::new(&out)), Ok(epoch));
        }
    }
}
