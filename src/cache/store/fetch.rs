//! Request coalescing: who fetches a response, and who waits for it.
//!
//! ```text
//!  Untried ──▶ Fetching ──▶ Open        its response could be shared
//!               ▲    │  ◀───┘
//!               │    └────▶ Unshared    requests no longer wait, until one of their responses can be shared
//! ```
//!
//! A fetch that ends without a response leaves the lane as it has found it. When one is overdue, the next request takes the lane
//! over, and the requests that wait get whichever response comes first.
//!
//! Invariant: no request waits for a fetch that has ended, because dropping its [`Ticket`] wakes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_telemetry::NotStored;
use tokio::sync::watch;

use super::flight::{Flight, Hang, Progress, Trial};
use super::{Node, Store};
use crate::audience::Audience;
use crate::entry::Entry;
use crate::key::{END, Key, KeyBytes};
use crate::vary::Selecting;

/// The fetches of one audience for one key.
pub(super) enum Lane {
    Untried,
    Open,
    Fetching(Box<Flight>),
    /// A fetch was given up as overdue. The next request leads one, even if responses are not shared.
    Hung(Box<Hang>),
    Unshared,
}

impl Lane {
    /// Keeps further requests from waiting for a response that may be outdated.
    pub(super) fn abandon_fetch(&mut self) {
        if let Self::Fetching(flight) = self {
            *self = Self::before_fetch(flight.is_trial);
        }
    }

    const fn before_fetch(is_trial: bool) -> Self {
        if is_trial { Self::Untried } else { Self::Open }
    }

    /// Decides what a request does, and gives it the lane if it leads.
    fn enter(&mut self, intent: &Intent<'_>) -> Part {
        let own = || Hang {
            since: intent.now,
            tried: Arc::default(),
        };
        let history = match &*self {
            Self::Hung(hang) => Hang::clone(hang),
            Self::Fetching(flight) if flight.is_overdue(intent.patience, intent.now) => {
                flight.history.clone()
            }
            Self::Fetching(flight) if !intent.unsuitable.is_some_and(|known| known.is(flight)) => {
                return match intent.may_wait {
                    true => Part::Wait(Flight::clone(flight)),
                    false => Part::Alone(own()),
                };
            }
            Self::Unshared => return Part::Alone(own()),
            Self::Untried if intent.leading == Leading::IfKnownCacheable => return Part::Alone(own()),
            _ if intent.leading == Leading::Never => return Part::Alone(own()),
            Self::Untried | Self::Open | Self::Fetching(_) => own(),
        };
        // A response that the service has vouched for counts for all audiences that may get it.
        let least = intent.audience.max(Audience::Unfamiliar);
        let flight = Flight {
            progress: watch::Sender::new(Progress::Running),
            began: intent.now,
            is_trial: matches!(self, Self::Untried)
                && intent.found.is_none_or(|entry| entry.terms.audience < least),
            history,
        };
        *self = Self::Fetching(Box::new(flight.clone()));
        Part::Lead(flight)
    }
}

enum Part {
    Wait(Flight),
    Lead(Flight),
    Alone(Hang),
}

/// What a request that has found no usable response is prepared to do.
#[derive(Debug, Clone, Copy)]
pub struct Intent<'a> {
    pub audience: Audience,
    /// What [`Store::find`] has returned to it.
    pub found: Option<&'a Arc<Entry>>,
    pub may_wait: bool,
    /// A fetch whose response it cannot use, so that it wants the next one.
    pub unsuitable: Option<&'a Flight>,
    pub leading: Leading,
    /// The time after which it takes over from a running fetch.
    pub patience: Duration,
    pub now: Moment,
}

/// When a request fetches a response for which others may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leading {
    Always,
    /// It would have to give up its conditions, which is wasted on a response that cannot be stored.
    IfKnownCacheable,
    Never,
}

#[derive(Debug)]
pub enum Turn {
    /// The entry has changed since the request looked.
    LookAgain,
    Wait(Flight),
    Fetch(Ticket),
    /// The request has to go to the service, and its response cannot be stored.
    NoRoom,
}

impl Turn {
    /// Since when fetches have been under way without a response.
    #[must_use]
    pub const fn unanswered_since(&self) -> Option<Moment> {
        match self {
            Self::Wait(Flight { history, .. }) | Self::Fetch(Ticket { history, .. }) => Some(history.since),
            Self::LookAgain | Self::NoRoom => None,
        }
    }
}

/// The right to store the response to one request.
#[derive(Debug)]
pub struct Ticket {
    store: Arc<Store>,
    key: Box<Key>,
    /// The key of the node that has its lane, if that is a variant.
    variant: Option<Box<[u8]>>,
    generation: Arc<()>,
    audience: Audience,
    limit: u64,
    /// Set while other requests may wait for it.
    flight: Option<Flight>,
    history: Hang,
}

impl Store {
    /// Decides whether a request waits for a running fetch, or goes to the service itself.
    pub fn begin(
        self: &Arc<Self>,
        key: &Key,
        request: &Selecting<'_>,
        intent: &Intent<'_>,
        limit: u64,
    ) -> Turn {
        self.is_used.store(true, Ordering::Relaxed);
        let base = self.with_node(key, &key.bytes, limit, |node| {
            (Arc::clone(&node.generation), node.variant_key(key, request))
        });
        let Some((generation, variant)) = base else {
            return Turn::NoRoom;
        };
        let part = self.with_node(key, variant.as_ref().unwrap_or(&key.bytes), limit, |node| {
            // The second case is a response with `Vary` that was stored between the two locks.
            let has_changed =
                node.entry.as_ref().map(Arc::as_ptr) != intent.found.map(Arc::as_ptr) || node.vary.is_some();
            (!has_changed).then(|| node.lanes[intent.audience as usize].enter(intent))
        });
        let (history, flight) = match part {
            None => return Turn::NoRoom,
            Some(None) => return Turn::LookAgain,
            Some(Some(Part::Wait(flight))) => return Turn::Wait(flight),
            Some(Some(Part::Lead(flight))) => (flight.history.clone(), Some(flight)),
            Some(Some(Part::Alone(history))) => (history, None),
        };
        Turn::Fetch(Ticket {
            store: Arc::clone(self),
            key: Box::new(key.clone()),
            variant: variant.map(|variant| variant.as_slice().into()),
            generation,
            audience: intent.audience,
            limit,
            flight,
            history,
        })
    }

    /// Calls `visit` with a node of this URL, which is created if need be. None if there is no room for it.
    fn with_node<R>(
        &self,
        url: &Key,
        key: &[u8],
        limit: u64,
        visit: impl FnOnce(&mut Node) -> R,
    ) -> Option<R> {
        let shard = self.shard(url);
        let mut locked = shard.lock();
        if let Some(node) = locked.nodes.get_mut(key) {
            return Some(visit(node));
        }
        // Eviction takes the locks of all shards in turn.
        drop(locked);
        let charge = self.charge_node(key, limit).ok()?;
        Some(visit(
            shard
                .lock()
                .nodes
                .entry(key.into())
                .or_insert_with(|| Node::new(charge)),
        ))
    }
}

impl Ticket {
    /// True if other requests may be waiting for this one.
    #[must_use]
    pub const fn leads(&self) -> bool {
        self.flight.is_some()
    }

    /// None unless it leads, and nothing shows yet that its response can be shared.
    #[must_use]
    pub fn trial(&self) -> Option<Trial> {
        let flight = self.flight.as_ref().filter(|flight| flight.is_trial)?;
        Some(Trial(flight.progress.clone()))
    }

    #[must_use]
    pub const fn history(&self) -> &Hang {
        &self.history
    }

    /// Lets the waiting requests, and those that come later, read a response whose body is still arriving.
    pub fn share(&mut self, entry: &Arc<Entry>) {
        if self.leads() && self.variant.is_none() && entry.terms.vary.is_some() {
            self.move_to_variant(entry);
        }
        if let Some(flight) = &self.flight {
            flight.progress.send_replace(Progress::Shared(Arc::clone(entry)));
        }
    }

    /// Makes the `Vary` of a response known before its body is complete, so that each other variant can get a fetch of its own.
    fn move_to_variant(&mut self, entry: &Entry) {
        let key = self.key_of(entry);
        let Ok(charge) = self.store.charge_node(&key, self.limit) else {
            return;
        };
        let mut shard = self.store.shard(&self.key).lock();
        let base = shard.nodes.get_mut(&*self.key.bytes);
        let Some(base) = base.filter(|base| Arc::ptr_eq(&base.generation, &self.generation)) else {
            return;
        };
        base.vary.clone_from(&entry.terms.vary);
        let own = std::mem::replace(&mut base.lanes[self.audience as usize], Lane::Open);
        // The lane may belong to a later fetch by now, which could be for another variant.
        let own = match (own, &self.flight) {
            (Lane::Fetching(flight), Some(own)) if flight.is(own) => Lane::Fetching(flight),
            _ => Lane::Open,
        };
        shard.set_entry(&self.key.bytes, None);
        let node = shard
            .nodes
            .entry(key.as_slice().into())
            .or_insert_with(|| Node::new(charge));
        let lane = &mut node.lanes[self.audience as usize];
        if !matches!(lane, Lane::Fetching(..)) {
            *lane = own;
        }
        self.variant = Some(key.as_slice().into());
    }

    /// The key of the node to which a response belongs.
    fn key_of(&self, entry: &Entry) -> KeyBytes {
        let mut key = KeyBytes::from_slice(&self.key.bytes);
        if entry.terms.vary.is_some() {
            key.extend_from_slice(&END);
            key.extend_from_slice(&entry.selector);
        }
        key
    }

    /// Ends the waiting without a response. The next request leads a new fetch.
    pub fn release(&mut self, outcome: Progress) {
        self.settle(None, outcome);
    }

    /// Ends the waiting, and keeps later requests from waiting. The ticket can still store a response.
    pub fn stop_coalescing(&mut self) {
        self.settle(Some(Lane::Unshared), Progress::Unshared);
    }

    /// Ends a fetch that is overdue. Unless another response has replaced the `stored` one meanwhile, the next request learns of the hang.
    pub fn give_up(&mut self, stored: &Arc<Entry>) {
        let shard = self.store.shard(&self.key).lock();
        let present = shard
            .nodes
            .get(self.lane_key())
            .and_then(|node| node.entry.as_ref());
        let is_unchanged = present.is_some_and(|present| Arc::ptr_eq(present, stored));
        drop(shard);
        self.settle(
            is_unchanged.then(|| Lane::Hung(Box::new(self.history.clone()))),
            Progress::Abandoned,
        );
    }

    /// Notes that a whole response could be stored, so that the next request fetches one even if it wants less.
    pub fn invite(&self) {
        let mut shard = self.store.shard(&self.key).lock();
        let lane = shard
            .nodes
            .get_mut(self.lane_key())
            .map(|node| &mut node.lanes[self.audience as usize]);
        if let Some(lane @ Lane::Untried) = lane {
            *lane = Lane::Open;
        }
    }

    /// Removes an entry that the service's latest response has superseded.
    pub fn discard(&self, outdated: &Arc<Entry>) {
        let mut shard = self.store.shard(&self.key).lock();
        let own = shard
            .nodes
            .get(self.lane_key())
            .and_then(|node| node.entry.as_ref());
        if own.is_some_and(|own| Arc::ptr_eq(own, outdated)) {
            shard.set_entry(self.lane_key(), None);
        }
    }

    /// Stores a complete response. The waiting requests get it if it is `shareable`, even if it cannot be stored any more.
    ///
    /// # Errors
    /// There is no room for it.
    pub fn finish(mut self, entry: &Arc<Entry>, is_shareable: bool) -> Result<(), NotStored> {
        let lane = || if is_shareable { Lane::Open } else { Lane::Unshared };
        let stored = self.insert(entry, lane());
        let outcome = if is_shareable {
            Progress::Shared(Arc::clone(entry))
        } else {
            Progress::Unshared
        };
        self.settle(Some(lane()), outcome);
        stored
    }

    fn insert(&self, entry: &Arc<Entry>, lane: Lane) -> Result<(), NotStored> {
        let key = self.key_of(entry);
        let mut charge = None;
        if entry.terms.vary.is_some() {
            charge = Some(self.store.charge_node(&key, self.limit)?);
        }
        let mut shard = self.store.shard(&self.key).lock();
        let base = shard.nodes.get_mut(&*self.key.bytes);
        let Some(base) = base.filter(|base| Arc::ptr_eq(&base.generation, &self.generation)) else {
            return Ok(());
        };
        base.vary.clone_from(&entry.terms.vary);
        if let Some(charge) = charge {
            shard.set_entry(&self.key.bytes, None);
            shard
                .nodes
                .entry(key.as_slice().into())
                .or_insert_with(|| Node::new(charge));
        }
        let Some(node) = shard.nodes.get_mut(&*key) else {
            return Ok(());
        };
        node.uses = node.uses.max(1);
        let own = &mut node.lanes[self.audience as usize];
        match own {
            // A slow page arrives after another request has taken over.
            Lane::Fetching(flight) if flight.follows_hang() && matches!(lane, Lane::Open) => {
                flight.progress.send_replace(Progress::Shared(Arc::clone(entry)));
                *own = lane;
            }
            Lane::Fetching(_) => {}
            _ => *own = lane,
        }
        // Responses can overtake each other.
        if (node.entry.as_ref()).is_none_or(|present| present.terms.requested <= entry.terms.requested) {
            shard.set_entry(&key, Some(Arc::clone(entry)));
        }
        Ok(())
    }

    fn lane_key(&self) -> &[u8] {
        self.variant.as_deref().unwrap_or(&self.key.bytes)
    }

    /// Moves the lane on, unless another fetch has it by now, and then wakes the waiting requests.
    fn settle(&mut self, next: Option<Lane>, outcome: Progress) {
        let own = self.flight.take();
        if own.is_none() && next.is_none() {
            return;
        }
        let mut shard = self.store.shard(&self.key).lock();
        if let Some(node) = shard.nodes.get_mut(self.lane_key()) {
            let lane = &mut node.lanes[self.audience as usize];
            match (&*lane, next) {
                (Lane::Fetching(flight), next) if own.as_ref().is_some_and(|own| own.is(flight)) => {
                    *lane = next.unwrap_or(Lane::before_fetch(flight.is_trial));
                }
                // A response of any kind ends a hang, also where responses are kept only for errors.
                (Lane::Fetching(flight), Some(Lane::Unshared)) if flight.follows_hang() => {
                    flight.progress.send_replace(Progress::Unshared);
                    *lane = Lane::Unshared;
                }
                (Lane::Fetching(_), _) | (_, None) => {}
                (_, Some(next)) => *lane = next,
            }
        }
        drop(shard);
        if let Some(own) = own {
            own.progress.send_replace(outcome);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.release(Progress::Abandoned);
    }
}
