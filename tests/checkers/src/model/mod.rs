//! Models of upstreams: replicated registers that exist only in virtual time.
//!
//! A simulation needs upstreams that fail in the ways real ones do, in any order of events, a thousand times a second.
//! [`raft`] is a quorum of nodes that behaves as etcd does: followers forward, isolated ones answer local reads for
//! ever, a leader that was cut off claims to lead for a while after its successor, what waited in a paused one is
//! committed late. [`patroni`] is a primary with asynchronous replicas and an agent beside each: it loses acknowledged
//! writes whenever the leader changes, and says so only in its timelines.
//!
//! Invariant: equal calls with equal random numbers give equal answers; nothing happens except in `tick` and
//! by injected faults; and a model says what it has applied, so that checkers can compare.

pub mod patroni;
pub mod raft;

use crate::history::Value;

/// Nanoseconds of virtual time.
pub type Time = u64;

/// Source of randomness: returns a number below the given one.
pub type Chance<'a> = dyn FnMut(u32) -> u32 + 'a;

/// A millisecond.
pub const MS: Time = 1_000_000;

/// A client's request to a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A read; with `local`, any node may answer from its own state (etcd: serializable).
    Read {
        /// Key of the register.
        key: String,
        /// True if a stale value is acceptable.
        local: bool,
    },
    /// A write.
    Write {
        /// Key of the register.
        key: String,
        /// Value to write.
        value: Value,
    },
    /// A compare-and-set.
    Cas {
        /// Key of the register.
        key: String,
        /// Value that the register must hold; `None`: absent.
        expected: Option<Value>,
        /// Value to write.
        new: Value,
    },
}

/// Response to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// Result of a read, with the position of the state that it saw.
    Saw {
        /// The content.
        value: Option<Value>,
        /// The position of the state.
        position: u64,
    },
    /// Done, at a position.
    Done {
        /// The position of the write.
        position: u64,
    },
    /// The register held something else.
    CasFailed {
        /// The position of the state that was compared.
        position: u64,
    },
    /// The node cannot serve the request, and has not executed it.
    NotLeader,
    /// The request may or may not have been executed.
    TimedOut,
}
