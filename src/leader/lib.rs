//! The tasks that find out which endpoint of a cluster leads, and their clients for registries.
//!
//! Each cluster with a leader has one [`keeper::LeaderKeeper`]. It probes endpoints and databases, follows registries, and runs an
//! election if the service has none. It only reports what it sees to the cluster's group, in which the rules of
//! [`bellwether_consistency`] decide who gets the writes. No request passes through this crate.

pub mod cluster_move;
mod databases;
mod elections;
pub mod epochs;
pub mod keeper;
pub mod origins;
mod registries;
mod registry;
pub mod registry_move;
