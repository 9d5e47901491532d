//! The decisions of the Bellwether proxy.
//!
//! Everything that is hard to get right in a proxy is a decision: which endpoint, whether to retry, whether to send at
//! all, what to report. Decisions are wrong in ways that show only at the third failure of an unlucky minute, so they
//! live here, where that minute can be replayed ten thousand times: functions and small state machines over values, with
//! time ([`Moment`]) and chance ([`Prng`]) passed in. The shell (package `bellwether`) performs what is decided.
//!
//! Any rule that could be wrong while every socket works belongs here. A clock, a source of randomness, a task, a socket,
//! a file or a lock held across calls never does. The crate may depend only on the few pure crates that
//! `tests/architecture.rs` lists, which compute values from values. Shared state is atomics, each with an `Ordering:`
//! comment.
//!
//! Reading order:
//! * [`moment`], [`rng`], [`reason`], [`outcome`], [`blame`] and [`operation`] are the vocabulary; [`deadline`] and
//!   [`slow_start`] are small.
//! * [`balance`] picks endpoints, also by the [`occupancy`] that they report.
//!   [`turn`] applies the time limits of an exchange.
//! * [`limit`], [`adaptive`], [`shed`] and [`rate`] make requests wait or refuse them, and [`breaker`] stops requests to
//!   a failing service. [`overload`] limits the requests to a service that has more than it can answer in time. `fair` and
//!   `bulkhead` keep one operation or caller from taking all slots of a limit.
//! * [`retry`] decides whether a request is sent again, with [`backoff`] and [`budget`]; [`hedge`] when a copy is sent;
//!   [`idle`] when a connection is too old for it.
//! * [`arbiter`] decides which endpoints may be picked, from the opinions of [`health`], [`heartbeat`] and [`phi`], and
//!   of [`outlier`] (with [`recent`] response times) and [`ejection`]. [`self_health`] limits how far these are trusted,
//!   [`mod@panic`] applies when no endpoint is left, and [`pick`] puts it together.
//! * [`status`] tells operators what is wrong.
//! * [`text`] reads files in the encodings in which they were saved.

#![warn(missing_docs)]

pub mod adaptive;
pub mod arbiter;
pub mod backoff;
pub mod balance;
pub mod blame;
pub mod breaker;
pub mod buckets;
pub mod budget;
pub mod bulkhead;
pub mod deadline;
pub mod diversion;
pub mod egress;
pub mod ejection;
pub mod flow;
pub mod hang;
pub mod hash;
pub mod health;
pub mod heartbeat;
pub mod hedge;
mod histogram;
pub mod idle;
pub mod last_response;
pub mod limit;
pub mod memory;
pub mod mode;
pub mod moment;
mod named;
pub mod occupancy;
pub mod operation;
pub mod outcome;
pub mod outlier;
pub mod overload;
pub mod pages;
pub mod panic;
pub mod password_hash;
pub mod phi;
pub mod pick;
pub mod queue;
pub mod rate;
pub mod reason;
pub mod recent;
pub mod renewal;
pub mod retry;
pub mod rng;
pub mod self_health;
pub mod shed;
pub mod slow_start;
pub mod spiffe;
pub mod standby;
pub mod status;
mod sync;
pub mod text;
pub mod turn;
pub mod versioned;
pub mod window;
pub mod written;

pub use deadline::Deadline;
pub use mode::Mode;
pub use moment::Moment;
pub use outcome::{AttemptOutcome, Origin};
pub use reason::{Phase, Reason, TerminatedBy};
pub use rng::Prng;
