//! Where each kind of registry is, and how often it is queried.

use std::sync::Arc;
use std::time::Duration;

use super::names::By;
use bellwether_remote::kubernetes::KubernetesApi;
use bellwether_remote::redis::RedisAccess;
use bellwether_remote::{Password, Server};

/// Settings of an etcd registry.
#[derive(Debug, Clone, PartialEq)]
pub struct EtcdSettings {
    /// Members of etcd; another one is used when one does not answer.
    pub servers: Vec<Server>,
    /// User name and password, if etcd needs them.
    pub user: Option<(Arc<str>, Password)>,
    /// The key, or the common prefix of all keys of an election.
    pub key: Arc<str>,
    /// Form in which leadership is stored.
    pub form: LeadershipForm,
    /// Kind of name in the value.
    pub by: By,
}

/// Form in which leadership is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeadershipForm {
    /// Single key that belongs to the leader.
    Key,
    /// Key for each candidate, of which the oldest leads.
    Election,
}

/// Settings of a Kubernetes registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesSettings {
    /// Name of the lease.
    pub name: Arc<str>,
    /// Server, credentials and namespace.
    pub api: KubernetesApi,
}

/// Settings of a DNS registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsRegistrySettings {
    /// Name to resolve.
    pub host: Arc<str>,
    /// Port of the endpoint, where several are on one machine.
    pub port: Option<u16>,
}

/// Settings of a Redis registry.
#[derive(Debug, Clone, PartialEq)]
pub struct RedisSettings {
    /// Servers with the lease.
    pub access: RedisAccess,
    /// Key of the lease.
    pub key: Arc<str>,
    /// Key of the counter, which grows with every holder.
    pub fence: Arc<str>,
    /// Kind of name in the value of the lease.
    pub by: By,
}

/// Timing of queries to a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistryTiming {
    /// Longest interval between queries.
    pub interval: Duration,
    /// Time limit for an answer.
    pub timeout: Duration,
    /// Time for which a report is valid.
    pub max_age: Duration,
}

/// Probe interval without a leader: long enough to be cheap, short enough not to delay waiting requests.
pub const FAST_POLL: Duration = Duration::from_millis(200);
