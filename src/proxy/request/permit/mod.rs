//! Permissions that outlast the moment at which they were checked: those of connections, tunnels and streams.
//!
//! Each is checked again after a reload, after a change of certificates or bundles, and when its certificate or token expires.
//! The question is always whether the same client would be admitted now, so a change that withdraws nothing ends nothing.

mod connection;
mod request;
pub(crate) mod schedule;

pub(crate) use connection::{ConnectionPermit, RouteRefusal, Withdrawal};
pub(crate) use request::OriginalRouting;
