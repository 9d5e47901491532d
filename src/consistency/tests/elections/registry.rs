//! Model of a registry with one lease: one that ends leases itself, as etcd does, or one that only compares versions, as
//! Kubernetes does. Redis is of the second kind, and also has a key that expires by its wall clock.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use bellwether_consistency::group::{Epoch, EpochKind};
use bellwether_core::Moment;

use crate::Mistake;

/// Order or question of a proxy.
#[derive(Debug, Clone)]
pub enum Order {
    Look,
    /// Renew the lease of this holder and epoch.
    Renew(Arc<str>, u64),
    Acquire(Arc<str>),
    /// Give the lease with this epoch a greater one.
    Raise(u64),
    GiveBack,
}

/// Request with the version that its sender has seen.
#[derive(Debug, Clone)]
pub struct Request {
    pub order: Order,
    pub version: u64,
    /// Highest epoch that the sender knows.
    pub above: u64,
}

/// Answer: the lease, the version, and whether the order was carried out.
#[derive(Debug, Clone)]
pub struct Reply {
    pub lease: Option<ElectedLease>,
    pub version: u64,
    pub is_done: bool,
}

#[derive(Debug, Clone)]
struct Held {
    holder: Arc<str>,
    epoch: u64,
    ends: Moment,
    is_moving: bool,
}

#[derive(Debug)]
pub struct Registry {
    pub lasts: Duration,
    /// True if the registry ends leases.
    pub ends_leases: bool,
    /// True if a lease cannot be acquired while its key seems to have time left.
    pub has_key: bool,
    pub mistake: Option<Mistake>,
    backup: (Option<Held>, u64),
    held: Option<Held>,
    epoch: u64,
    version: u64,
}

impl Registry {
    pub fn new(lasts: Duration, ends_leases: bool, mistake: Option<Mistake>) -> Self {
        Self {
            lasts,
            ends_leases,
            has_key: false,
            mistake,
            backup: (None, 0),
            held: None,
            epoch: 0,
            version: 0,
        }
    }

    /// Marks the lease, as an operator who wants another holder.
    pub fn hand_over(&mut self) {
        if let Some(held) = &mut self.held {
            held.is_moving = true;
        }
    }

    /// Goes back to the last backup, or to nothing. The present state is the next backup.
    pub fn lose(&mut self, has_backup: bool) {
        let backup = std::mem::replace(&mut self.backup, (self.held.clone(), self.epoch));
        (self.held, self.epoch) = if has_backup { backup } else { (None, 0) };
        self.version += 1;
    }

    pub fn take(&mut self, request: &Request, now: Moment) -> Reply {
        if self.ends_leases {
            self.held = self.held.take().filter(|held| now < held.ends);
        }
        let above = match self.mistake {
            Some(Mistake::CountsAnew) => 0,
            _ => request.above,
        };
        let is_done = match &request.order {
            Order::Look => true,
            Order::Renew(holder, epoch) => self.renew(holder, *epoch, request.version, now),
            Order::Acquire(holder) => self.acquire(holder, request.version, above, now),
            Order::Raise(epoch) => self.raise(*epoch, above),
            Order::GiveBack => {
                self.held = None;
                true
            }
        };
        Reply {
            lease: self.held.as_ref().map(|held| self.shown(held, now)),
            version: self.version,
            is_done,
        }
    }

    fn renew(&mut self, holder: &Arc<str>, epoch: u64, version: u64, now: Moment) -> bool {
        let is_blind = self.mistake == Some(Mistake::RenewsBlindly);
        let Some(held) = &mut self.held else {
            return is_blind;
        };
        let is_same = held.holder == *holder && held.epoch == epoch;
        let is_current = self.ends_leases || self.version == version;
        if !(is_blind || (is_same && is_current)) {
            return false;
        }
        held.ends = now.plus(self.lasts);
        self.version += 1;
        true
    }

    fn raise(&mut self, epoch: u64, above: u64) -> bool {
        let Some(held) = self.held.as_mut().filter(|held| held.epoch == epoch && above > 0) else {
            return false;
        };
        self.epoch = self.epoch.max(above) + 1;
        self.version += 1;
        held.epoch = self.epoch;
        true
    }

    fn acquire(&mut self, holder: &Arc<str>, version: u64, above: u64, now: Moment) -> bool {
        let lives = |held: &Held| now < held.ends && held.ends.since(now) <= self.lasts;
        if self.has_key && self.held.as_ref().is_some_and(lives) {
            return false;
        }
        let is_free = match self.ends_leases {
            true => self.held.is_none(),
            false => self.version == version,
        };
        if is_free {
            self.epoch = self.epoch.max(above) + 1;
            self.version += 1;
            self.held = Some(Held {
                holder: Arc::clone(holder),
                epoch: self.epoch,
                ends: now.plus(self.lasts),
                is_moving: false,
            });
        }
        is_free
    }

    fn shown(&self, held: &Held, now: Moment) -> ElectedLease {
        ElectedLease {
            holder: Arc::clone(&held.holder),
            epoch: Epoch::new(EpochKind::EtcdKey, held.epoch),
            lasts: self.lasts,
            term: match self.ends_leases {
                true => LeaseTerm::Left(held.ends.since(now)),
                false => LeaseTerm::Renewed(self.version.to_string().into()),
            },
            is_moving: held.is_moving,
        }
    }
}
