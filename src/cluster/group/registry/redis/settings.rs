//! Settings of a lease in Redis.

use std::sync::Arc;

use crate::group::registry::names::By;
use bellwether_remote::redis::RedisAccess;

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
