//! Request coalescing: who fetches a response, and who waits for it.
//!
//! ```text
//!  Untried ──▶ Fetching ──▶ Open        its response could be shared
//!               ▲    │  ◀───┘
//!               │    └────▶ Unshared    requests no longer wait, until one of their responses can be shared
//! ```
//!
//! A fetch that ends without a response leaves the lane as it has found it.
//!
//! Invariant: no request waits for a fetch that has ended, because dropping its [`Ticket`] wakes them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_telemetry::NotStored;
use tokio::sync::watch;

use super::{Node, Store};
use crate::entry::Entry;
use crate::freshness::Failure;
use crate::key::{END, Key, KeyBytes};
use crate::request::Audience;
use crate::vary::Selecting;

/// The fetches of one audience for one key.
pub(super) enum Lane {
    Untried,
    Open,
    /// The flag is true if no response has shown yet that the URL can be shared.
    Fetching(Flight, bool),
    Unshared,
}

impl Lane {
    /// Keeps further requests from waiting for a response that may be outdated.
    pub(super) fn abandon_fetch(&mut self) {
        if let Self::Fetching(_, is_trial) = *self {
            *self = Self::before_fetch(is_trial);
        }
    }

    const fn before_fetch(is_trial: bool) -> Self {
        if is_trial { Self::Untried } else { Self::Open }
    }
}

/// What a running fetch has come to.
#[derive(Debug, Clone)]
pub enum Progress {
    Running,
    /// The response, whose body may still be arriving.
    Shared(Arc<Entry>),
    Unshared,
    Failed(Failure),
    /// It has ended for a reason that concerns only its own request.
    Abandoned,
}

/// A fetch for which other requests can wait.
#[derive(Debug, Clone)]
pub struct Flight(watch::Receiver<Progress>);

impl Flight {
    /// Waits until it is no longer [`Progress::Running`].
    pub async fn outcome(mut self) -> Progress {
        let outcome = self
            .0
            .wait_for(|progress| !matches!(progress, Progress::Running))
            .await;
        outcome.map_or(Progress::Abandoned, |progress| progress.clone())
    }
}

/// A fetch for a URL that has not had a shareable response yet. It may be a slow page, but also a long poll.
#[derive(Debug)]
pub struct Trial(watch::Sender<Progress>);

impl Trial {
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        // One receiver belongs to the lane.
        self.0.receiver_count() > 1
    }
}

/// What a request that has found no usable response is prepared to do.
#[derive(Debug, Clone, Copy)]
pub struct Intent<'a> {
    pub audience: Audience,
    /// What [`Store::find`] has returned to it.
    pub found: Option<&'a Arc<Entry>>,
    pub may_wait: bool,
    pub leading: Leading,
}

/// When a request fetches a response for which others may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leading {
    Always,
    /// It would have to give up its conditions or its range, which is wasted on a response that cannot be stored.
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
    progress: Option<watch::Sender<Progress>>,
    is_trial: bool,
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
        let (mut progress, mut is_trial) = (None, false);
        let instead = self.with_node(key, variant.as_ref().unwrap_or(&key.bytes), limit, |node| {
            // The second case is a response with `Vary` that was stored between the two locks.
            if node.entry.as_ref().map(Arc::as_ptr) != intent.found.map(Arc::as_ptr) || node.vary.is_some() {
                return Some(Turn::LookAgain);
            }
            let lane = &mut node.lanes[intent.audience as usize];
            match lane {
                Lane::Fetching(flight, _) if intent.may_wait => return Some(Turn::Wait(flight.clone())),
                Lane::Untried if intent.leading == Leading::IfKnownCacheable => {}
                _ if intent.leading == Leading::Never => {}
                Lane::Fetching(..) | Lane::Unshared => {}
                Lane::Untried | Lane::Open => {
                    let (sender, receiver) = watch::channel(Progress::Running);
                    // A public response counts for both audiences.
                    is_trial = matches!(lane, Lane::Untried)
                        && !intent.found.is_some_and(|entry| entry.terms.is_public);
                    *lane = Lane::Fetching(Flight(receiver), is_trial);
                    progress = Some(sender);
                }
            }
            None
        });
        match instead {
            None => Turn::NoRoom,
            Some(Some(turn)) => turn,
            Some(None) => Turn::Fetch(Ticket {
                store: Arc::clone(self),
                key: Box::new(key.clone()),
                variant: variant.map(|variant| variant.as_slice().into()),
                generation,
                audience: intent.audience,
                limit,
                progress,
                is_trial,
            }),
        }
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
        self.progress.is_some()
    }

    /// None unless it leads, and nothing shows yet that its response can be shared.
    #[must_use]
    pub fn trial(&self) -> Option<Trial> {
        self.progress
            .as_ref()
            .filter(|_| self.is_trial)
            .cloned()
            .map(Trial)
    }

    /// Lets the waiting requests, and those that come later, read a response whose body is still arriving.
    pub fn share(&mut self, entry: &Arc<Entry>) {
        if self.leads() && self.variant.is_none() && entry.terms.vary.is_some() {
            self.move_to_variant(entry);
        }
        if let Some(progress) = &self.progress {
            progress.send_replace(Progress::Shared(Arc::clone(entry)));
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
        if !matches!(own, Lane::Fetching(..)) {
            *own = lane;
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
        let progress = self.progress.take();
        if progress.is_none() && next.is_none() {
            return;
        }
        let own = progress.as_ref().map(watch::Sender::subscribe);
        let mut shard = self.store.shard(&self.key).lock();
        if let Some(node) = shard.nodes.get_mut(self.lane_key()) {
            let lane = &mut node.lanes[self.audience as usize];
            match (&*lane, next) {
                (Lane::Fetching(Flight(flight), is_trial), next) => {
                    if own.is_some_and(|own| own.same_channel(flight)) {
                        *lane = next.unwrap_or(Lane::before_fetch(*is_trial));
                    }
                }
                (_, Some(next)) => *lane = next,
                (_, None) => {}
            }
        }
        drop(shard);
        if let Some(progress) = progress {
            progress.send_replace(outcome);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.release(Progress::Abandoned);
    }
}
