//! The store of a fleet: its settings, its keys and its buckets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_core::Mode;
use bellwether_core::rate::Rate;
use redis::Pipeline;

use crate::redis::RedisAccess;

/// Settings of the store.
#[derive(Debug, Clone, PartialEq)]
pub struct FleetSettings {
    /// Servers.
    pub access: RedisAccess,
    /// Name of the fleet: proxies with the same name share.
    pub name: Arc<str>,
    /// True if requests are refused while the store is out of reach; otherwise each proxy goes on alone.
    pub refuses: bool,
}

/// Store that the proxies of a fleet share. Outlives a reload that does not change it.
#[derive(Debug)]
pub struct FleetStore {
    /// Settings, which never change.
    pub settings: FleetSettings,
    /// Number of workers that cannot reach the store.
    pub(super) lost: AtomicUsize,
}

impl FleetStore {
    /// A store to which nobody is connected yet.
    pub const fn new(settings: FleetSettings) -> Self {
        Self {
            settings,
            lost: AtomicUsize::new(0),
        }
    }

    /// False while a worker has lost its connection.
    pub fn is_reachable(&self) -> bool {
        // Ordering: Relaxed; the count guards no other data.
        self.lost.load(Ordering::Relaxed) == 0
    }

    /// Start of the keys of one kind, such as `bellwether:edge:rate:login:client_ip:`.
    pub fn keys(&self, kind: &str, of: &[&str]) -> Box<str> {
        let of = of.join(":");
        format!("bellwether:{}:{kind}:{of}:", self.settings.name).into()
    }
}

/// Shared bucket of a rate limit.
#[derive(Debug, Clone, Copy)]
pub struct SharedBucket<'a> {
    /// Key in the store.
    pub key: &'a str,
    /// Rate of the limit.
    pub rate: &'a Rate,
    /// Enforce, or only observe.
    pub mode: Mode,
}

/// Call of the script that takes requests.
pub(super) fn take(script: &str, buckets: &[SharedBucket<'_>]) -> Pipeline {
    let mut question = redis::pipe();
    question.cmd("EVALSHA").arg(script).arg(buckets.len());
    for bucket in buckets {
        question.arg(bucket.key);
    }
    for bucket in buckets {
        question.arg(bucket.rate.interval()).arg(bucket.rate.tolerance());
        question.arg(u8::from(!bucket.mode.enforces()));
    }
    question
}
