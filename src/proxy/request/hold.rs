//! A request's slot under the limit of its route or its cluster.
//!
//! The slot outlives a request that is given up, for as long as the server works on it (`forward/linger.rs`). So the
//! request owns a [`Held`], which shares the [`Hold`] with such attempts.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bellwether_cluster::{Cluster, ClusterSeat, ClusterState};
use bellwether_core::Moment;
use bellwether_core::bulkhead::{Bulkhead, Target, Ticket, WaitEnd, is_far_below};
use bellwether_core::limit::{PlaceOwner, RequestClass};
use bellwether_core::queue::fair::Flow;
use bellwether_core::queue::order::Fate;
use bellwether_core::shed::Priority;
use bellwether_snapshot::{Route, RouteSeat, RouteState};

use crate::worker::Worker;

/// The share of a request in its slot.
#[derive(Debug)]
pub(crate) struct Held(Rc<Hold>);

/// A slot, which is freed when the last share of it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    slot: RefCell<Option<Slot>>,
    /// True for a configured number of requests, which stands for the work at the server.
    is_bounded: bool,
    end: Cell<WaitEnd>,
    /// The priority with which the request joined the queue and the time, until the queue has been told its fate.
    queued: Cell<Option<(Priority, Moment)>>,
    worker: Rc<Worker>,
}

#[derive(Debug)]
struct Slot {
    place: Place,
    /// Set until the response begins, if the limit is near.
    ticket: Option<Ticket>,
}

#[derive(Debug)]
enum Place {
    Route(RouteSeat, Arc<RouteState>),
    /// With a limit only for each endpoint, the attempts have the seats.
    Cluster(Option<ClusterSeat>, Arc<ClusterState>, Option<Flow>),
}

/// The limit of a route is reached.
pub(crate) struct RouteIsFull;

impl Held {
    /// Takes a slot of a route, if that has a limit.
    #[inline]
    pub(crate) fn of_route(
        worker: &Rc<Worker>,
        route: &Route,
        (class, priority): (RequestClass, Priority),
    ) -> Result<Option<Self>, RouteIsFull> {
        let (Some(seat), Some(limit)) = (
            route.seat(class, priority).ok_or(RouteIsFull)?,
            route.max_in_flight,
        ) else {
            return Ok(None);
        };
        let others = route.state.places().in_flight().saturating_sub(1);
        let mut ticket = None;
        if !is_far_below(others, limit) {
            // The operator has declared these requests to be of one kind.
            let (target, now) = (Target::default(), worker.tools.wheel.recent());
            let free = priority.share(limit).saturating_sub(others);
            if route.state.bulkhead().is_filled_by_doubtful(target.id, free, now) {
                return Err(RouteIsFull);
            }
            ticket = Some(route.state.bulkhead().begin(target, 0, now));
        }
        let place = Place::Route(seat, Arc::clone(&route.state));
        Ok(Some(Self::new(worker, Slot { place, ticket }, true)))
    }

    /// The slot of a request that has entered a cluster with a limit. It has a `source` if the limit is near.
    pub(crate) fn of_cluster(
        worker: &Rc<Worker>,
        cluster: &Cluster,
        (seat, endpoint): (Option<ClusterSeat>, u64),
        source: Option<(Flow, Target<'_>)>,
    ) -> Self {
        let (state, is_bounded) = (&cluster.state, cluster.is_bounded());
        let flow = source.map(|(flow, _)| flow);
        if let Some(flow) = flow {
            state.gate().shares().take(flow);
        }
        let now = worker.tools.wheel.recent();
        let ticket =
            (source.filter(|_| is_bounded)).map(|(_, target)| state.bulkhead().begin(target, endpoint, now));
        let place = Place::Cluster(seat, Arc::clone(state), flow);
        Self::new(worker, Slot { place, ticket }, is_bounded)
    }

    fn new(worker: &Rc<Worker>, slot: Slot, is_bounded: bool) -> Self {
        Self(Rc::new(Hold {
            slot: RefCell::new(Some(slot)),
            is_bounded,
            end: Cell::new(WaitEnd::Finished),
            queued: Cell::new(None),
            worker: Rc::clone(worker),
        }))
    }

    /// Notes that the request has waited in the queue of the cluster for this slot.
    pub(crate) fn has_queued(&self, priority: Priority, since: Moment) {
        self.0.queued.set(Some((priority, since)));
    }

    /// Notes that the client gets a response.
    pub(crate) fn answered(&self) {
        self.0.tell_queue(Fate::Answered);
        self.0.end.set(WaitEnd::Answered);
        if let Some(slot) = &mut *self.0.slot.borrow_mut() {
            self.0.end_wait(slot);
        }
    }

    /// A share for an attempt that is given up, if its slot stands for the work at the server.
    pub(crate) fn share(&self) -> Option<Rc<Hold>> {
        self.0.tell_queue(Fate::Lost);
        self.0.is_bounded.then(|| Rc::clone(&self.0))
    }

    /// True if the limit has no further slot.
    pub(crate) fn is_last(&self) -> bool {
        self.0
            .slot
            .borrow()
            .as_ref()
            .is_some_and(|slot| match &slot.place {
                Place::Route(seat, _) => seat.is_last(),
                Place::Cluster(seat, ..) => seat.as_ref().is_some_and(ClusterSeat::is_last),
            })
    }

    /// Takes a stream out of the adaptive limit.
    pub(crate) fn lasts(&self) {
        if let Some(Slot {
            place: Place::Cluster(Some(seat), ..),
            ..
        }) = &mut *self.0.slot.borrow_mut()
        {
            seat.lasts();
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // An attempt that another one has replaced keeps only its seat at the endpoint. Otherwise one endpoint that hangs would
        // use up the limit of all.
        if self.0.end.get() == WaitEnd::Answered {
            self.0.free();
        }
    }
}

impl Hold {
    /// Notes that the server may go on working, although nothing will show when it has finished.
    pub(crate) fn doubt(&self) {
        if self.end.get() == WaitEnd::Finished {
            self.end.set(WaitEnd::Doubtful);
        }
    }

    fn tell_queue(&self, fate: Fate) {
        if let Some((priority, since)) = self.queued.take()
            && let Some(slot) = &*self.slot.borrow()
            && let Place::Cluster(_, state, _) = &slot.place
        {
            state
                .gate()
                .record(priority, fate, since, self.worker.tools.wheel.recent());
        }
    }

    fn end_wait(&self, slot: &mut Slot) {
        if let Some(ticket) = slot.ticket.take() {
            (slot.place.bulkhead()).end(ticket, self.end.get(), self.worker.tools.wheel.recent());
        }
    }

    fn free(&self) {
        let Some(mut slot) = self.slot.take() else {
            return;
        };
        self.end_wait(&mut slot);
        if let Place::Cluster(seat, state, Some(flow)) = slot.place {
            // The shares have to be right before the next waiter is chosen, which dropping a seat does.
            state.gate().shares().release(flow);
            if seat.is_none() {
                state.gate().freed();
            }
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.free();
    }
}

impl Place {
    fn bulkhead(&self) -> &Bulkhead {
        match self {
            Self::Route(_, state) => state.bulkhead(),
            Self::Cluster(_, state, _) => state.bulkhead(),
        }
    }
}
