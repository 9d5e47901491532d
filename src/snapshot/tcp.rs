//! Settings of a TCP listener, which passes bytes through.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::group::{Operation, ReadPolicy};

use super::{ClusterId, OnLeaderChange};
use bellwether_telemetry::TcpMetrics;

/// Destination and time limits of the connections of a TCP listener.
#[derive(Debug)]
pub struct Tcp {
    /// Cluster to which connections go.
    pub cluster: ClusterId,
    /// Time limit without a byte in either direction.
    pub idle_timeout: Option<Duration>,
    /// Rules for clusters with a leader.
    pub terms: LeaderTerms,
    /// Addresses that may connect.
    pub allow: super::edge::AllowedNetworks,
    /// Metrics of the TCP listener, in addition to those that every listener has.
    pub metrics: Arc<TcpMetrics>,
}

/// Rules that decide which member of a cluster with a leader gets a connection. In other clusters they have no effect.
#[derive(Debug, Clone, Copy)]
pub struct LeaderTerms {
    /// Read or write.
    pub operation: Operation,
    /// Consistency of connections that only read.
    pub policy: ReadPolicy,
    /// Treatment of connections to a leader that has been replaced.
    pub on_leader_change: OnLeaderChange,
}
