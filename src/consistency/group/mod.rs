//! Group: endpoints that replicate the same data, the one of them that leads, and what may be read where.
//!
//! A replicated service has one endpoint that accepts writes, for a time, and others whose data is slightly older. Both
//! change while requests run, and the ways to be wrong are quiet: a write that a deposed leader acknowledges, a read that
//! misses what its client has just written, a position that another history gave to other data. This module is what the
//! proxy knows about such a group and the decisions that follow from it, as values and functions.
//!
//! The module has three layers. **Types:** [`epoch`] orders leaders, [`position`] orders states of one history,
//! [`lineage`] tells histories apart, [`observation`] is a report about an endpoint. **Knowledge:** [`state`] makes one
//! picture of all observations, by rules that have names, and publishes it as a [`view`]; [`staleness`] dates replicas
//! without comparing clocks. **Decisions** from a view and a request: [`consistency`] chooses the members that may
//! answer, [`routing`] the members for the next attempt, [`token`] is what a session has seen, [`hold`] keeps requests
//! until there is a leader, [`fence`] judges responses that come too late, [`review`] what stays open.
//! [`writing_reads`] learns which reads have to be treated as writes.
//!
//! If the endpoints hold no election themselves, [`election`] decides which of them gets a lease.
//!
//! Invariant: no request is sent to a leader whose claim has expired, whose epoch is not durable, or that
//! another member has outbid; no response is below the promised level without saying so; no write that may have been
//! executed is sent again. The proxy promotes no member: it believes a claim, or it does not.

pub mod bytes;
pub mod cached;
pub mod consistency;
mod delay;
pub mod election;
pub mod epoch;
pub mod fence;
pub mod hold;
pub mod lineage;
pub mod observation;
pub mod position;
pub mod review;
pub(crate) mod routing;
pub(crate) mod set;
pub(crate) mod staleness;
pub mod state;
pub mod succession;
pub mod token;
pub mod view;
pub mod writing_reads;

pub use consistency::{CapPreference, ConsistencyLevel, Need, ReadPolicy};
pub use epoch::{Epoch, EpochKind};
pub use lineage::{Coverage, Fork, Forks, Lineage};
pub use observation::{Authority, Member, Observation, ObservationSource, Role};
pub use position::Position;
pub use routing::{Basis, LeaderRouting, MemberStatus, Operation, RouteTo, RoutingInput};
pub use set::Set;
pub use state::{
    Doubt, Durability, Effect, GroupEvent, GroupSettings, GroupState, OnConflict, WaitingLeader,
};
pub use view::{GroupPhase, Leader, LeaderKnowledge};
