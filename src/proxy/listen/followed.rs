//! The latest settings of each listener, which all its HTTP connections on a worker share.
//!
//! A connection caches its view of the snapshot between requests. When a snapshot is replaced, the worker empties these caches,
//! so that an idle connection keeps no old configuration in memory. The next request makes a new view from the shared settings.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use bellwether_snapshot::Listener;
use bellwether_snapshot::cell::World;

use crate::request::view::ConnectionView;

/// The view of one connection, and the snapshot that was current when it was made.
pub(super) type ViewCache = RefCell<Option<(World, Rc<ConnectionView>)>>;

/// The listeners that have HTTP connections on one worker.
#[derive(Debug, Default)]
pub(crate) struct FollowedListeners(RefCell<Vec<Weak<FollowedListener>>>);

#[derive(Debug)]
pub(super) struct FollowedListener {
    /// The listener and the last snapshot that has it. That snapshot serves the final requests of a removed listener.
    latest: RefCell<(World, Arc<Listener>)>,
    /// Caches that hold a view. A connection without a request since the last change is not listed, and so costs no time.
    filled: RefCell<Vec<Weak<ViewCache>>>,
}

impl FollowedListeners {
    /// Returns the shared entry for a listener of `world`.
    pub(super) fn follow(&self, world: World, listener: Arc<Listener>) -> Rc<FollowedListener> {
        let mut all = self.0.borrow_mut();
        let is_same = |known: &Rc<FollowedListener>| {
            let (_, known) = &*known.latest.borrow();
            known.address == listener.address && known.name == listener.name
        };
        if let Some(known) = all.iter().filter_map(Weak::upgrade).find(is_same) {
            return known;
        }
        let followed = Rc::new(FollowedListener {
            latest: RefCell::new((world, listener)),
            filled: RefCell::default(),
        });
        all.retain(|known| known.strong_count() > 0);
        all.push(Rc::downgrade(&followed));
        followed
    }

    /// Moves every listener on to the current snapshot, and drops the cached views.
    pub(crate) fn release(&self, current: &World) {
        for followed in self.0.borrow().iter().filter_map(Weak::upgrade) {
            followed.update(current);
            for cache in followed.filled.take().iter().filter_map(Weak::upgrade) {
                cache.take();
            }
        }
    }
}

impl FollowedListener {
    /// Moves on to the current snapshot if that has the listener, and returns the latest settings.
    pub(super) fn update(&self, current: &World) -> (World, Arc<Listener>) {
        let mut latest = self.latest.borrow_mut();
        if let Some(listener) = current.successor(&latest.1) {
            *latest = (Rc::clone(current), Arc::clone(listener));
        }
        latest.clone()
    }

    /// Caches a view until the snapshot is replaced.
    pub(super) fn fill(&self, cache: &Rc<ViewCache>, world: World, view: Rc<ConnectionView>) {
        if cache.replace(Some((world, view))).is_some() {
            return;
        }
        let mut filled = self.filled.borrow_mut();
        if filled.len() == filled.capacity() {
            // Closed connections leave their entries behind. Keeping half of the list free makes this search rare.
            filled.retain(|cache| cache.strong_count() > 0);
            let open = filled.len();
            filled.reserve(open);
        }
        filled.push(Rc::downgrade(cache));
    }
}
