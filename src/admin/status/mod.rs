//! The status of the proxy: problems and recent traffic, for the log, the command line and the web page.
//!
//! Once a second the `monitor` gathers facts, lets [`crate::findings`] judge them, and leaves the result on the
//! `board`. The `overview` is built from that only when a client asks for it.

mod blame;
pub(super) mod board;
mod called;
mod clusters;
mod drills;
mod failovers;
mod hangs;
mod harm;
mod idle_replicas;
mod listeners;
mod members;
pub(super) mod monitor;
mod notices;
mod overload;
pub(super) mod overview;
mod protections;
mod routes;
mod shares;
mod sources;
pub(super) mod stream;
pub(crate) mod traffic;
mod zones;
