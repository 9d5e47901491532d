//! Released setters of single options, and the accessors that obey them. The proxy itself sets none.

use std::sync::{Arc, OnceLock};

use bellwether_core::written::WrittenKeys;
use bellwether_wire::http2::client::Keepalive;
use parking_lot::Mutex;

use crate::probe::Step;
use crate::{Cluster, ClusterOptions};

/// Options that a program has changed through a setter. They hold for all clusters with the same state, until one is activated.
#[derive(Debug, Default)]
pub(crate) struct Overrides(OnceLock<Box<Mutex<Option<ClusterOptions>>>>);

impl Overrides {
    pub(crate) fn clear(&self) {
        if let Some(changed) = self.0.get() {
            *changed.lock() = None;
        }
    }
}

impl Cluster {
    fn change(&self, change: impl FnOnce(&mut ClusterOptions)) {
        let mut changed = self.state.overrides.0.get_or_init(Box::default).lock();
        change(changed.get_or_insert_with(|| self.options().clone()));
    }

    #[inline]
    fn option<T>(&self, read: impl FnOnce(&ClusterOptions) -> T) -> T {
        match self.state.overrides.0.get() {
            None => read(self.options()),
            Some(changed) => read(changed.lock().as_ref().unwrap_or_else(|| self.options())),
        }
    }

    /// Keys that are written for the cluster.
    #[inline]
    pub fn written(&self) -> WrittenKeys {
        self.option(|options| options.written)
    }

    /// Applies the keys that are written for the cluster, before it serves.
    pub fn set_written(&self, keys: WrittenKeys) {
        self.change(|options| options.written = keys);
        self.tell_state(keys);
    }

    pub(crate) fn keepalive(&self) -> Option<Keepalive> {
        self.option(|options| options.keepalive)
    }

    /// Sets the regular PINGs of new HTTP/2 connections, before the cluster serves.
    pub fn set_keepalive(&self, keepalive: Option<Keepalive>) {
        self.change(|options| options.keepalive = keepalive);
    }

    /// True if a listener speaks PostgreSQL to the cluster.
    #[must_use]
    pub fn is_postgres(&self) -> bool {
        self.option(|options| options.is_postgres)
    }

    /// Says whether one does, before the cluster serves.
    pub fn set_postgres(&self, is_postgres: bool) {
        self.change(|options| options.is_postgres = is_postgres);
    }

    pub(crate) fn check_steps(&self) -> Option<Arc<[Step]>> {
        self.option(|options| options.check_steps.clone())
    }

    /// Sets the steps of the health check, before the cluster serves.
    pub fn set_check_steps(&self, steps: Option<Arc<[Step]>>) {
        self.change(|options| options.check_steps = steps);
    }
}
