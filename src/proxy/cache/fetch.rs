//! Sends a request for the cache, and decides what becomes of its response.
//!
//! A fetch for which others may wait runs in a task of its own, so that it outlives its client. It takes the request's context
//! with it and gives it back with the response head. A response that cannot be shared therefore goes on exactly as it would on a
//! route without a cache.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cache::{
    Audience, Content, ContentWriter, Entry, Exchange, Failure, PATIENCE, Progress, Settings, Store, Terms,
    Ticket, Wishes, judge, merge_not_modified,
};
use bellwether_consistency::group::cached::Provenance;
use bellwether_core::{Moment, Reason};
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::conditions::remove_conditions;
use bellwether_snapshot::{ClusterId, Route, Target};
use bellwether_telemetry::NotStored;
use bellwether_wire::{Early, ResponseParts};
use http::{Method, StatusCode, header};
use tokio::sync::oneshot;

use super::body::Remainder;
use super::fill::Fill;
use super::lookup::{Lookup, selecting};
use super::report;
use crate::forward::attempts;
use crate::forward::response_head::Forwarded;
use crate::leader::{self, CONSISTENCY};
use crate::request::Request;
use crate::request::cx::RequestCx;
use crate::request::enter::Entered;
use crate::request::view::ConnectionView;

/// The longest time for which a fetch goes on without its client, which matters on a route without a timeout.
const WITHOUT_CLIENT: Duration = Duration::from_secs(60);

pub(super) struct Fetch {
    cluster: ClusterId,
    store: Arc<Store>,
    settings: Settings,
    audience: Audience,
    /// The client's headers, by which the variant is stored.
    visible: Headers,
    outgoing: Headers,
    ticket: Option<Ticket>,
    /// The entry that the response will replace.
    stored: Option<Arc<Entry>>,
    /// True if the request has the condition of that entry, so that a 304 is about the entry and not about the client's copy.
    is_validating: bool,
    /// The time after which its client prefers the stored entry.
    patience: Option<Duration>,
}

pub(super) enum Fetched {
    Kept(Kept),
    /// The response goes to the client as it comes. There is no reason if it was never meant to be stored.
    Passed(Forwarded, Option<NotStored>),
    Failed(Reason),
    /// It was given up in favour of the stored entry.
    Overdue,
}

/// A response whose body is in the cache's memory, or on its way there.
pub(super) struct Kept {
    /// With the headers that are meant for this client alone.
    pub(super) head: ResponseParts,
    pub(super) content: Arc<Content>,
    pub(super) remainder: Option<Rc<Remainder>>,
    pub(super) is_revalidated: bool,
    pub(super) not_stored: Option<NotStored>,
}

/// A response head, and what is known about its origin.
struct Arrival {
    requested: Moment,
    provenance: Option<Provenance>,
}

/// A [`Request`] for another task.
struct OwnedRequest {
    view: Rc<ConnectionView>,
    route: Arc<Route>,
    entered: Entered,
    early: Early,
}

impl OwnedRequest {
    fn new(request: &Request<'_>, cx: &RequestCx, early: Early) -> Self {
        Self {
            view: Rc::clone(&cx.view),
            route: Arc::clone(request.route),
            entered: request.entered.copy_of_ordinary(),
            early,
        }
    }

    fn borrow(&self) -> Request<'_> {
        Request {
            view: &self.view,
            route: &self.route,
            entered: &self.entered,
            early: &self.early,
        }
    }
}

impl Fetch {
    pub(super) fn new(
        lookup: &Lookup<'_>,
        audience: Audience,
        (headers, visible): (&Headers, &Headers),
        method: &Method,
        ticket: Option<Ticket>,
        stored: Option<Arc<Entry>>,
    ) -> Self {
        let mut outgoing = headers.clone();
        let mut is_validating = false;
        let leads = ticket.as_ref().is_some_and(Ticket::leads);
        if *method == Method::GET && (leads || stored.is_some()) {
            remove_conditions(&mut outgoing);
            is_validating = stored
                .as_ref()
                .is_some_and(|entry| entry.add_validator(&mut outgoing));
        }
        Self {
            cluster: lookup.cluster_id,
            store: Arc::clone(lookup.store),
            settings: *lookup.settings(),
            audience,
            visible: visible.clone(),
            outgoing,
            ticket,
            stored,
            is_validating,
            patience: None,
        }
    }

    /// Gives the fetch up if it takes longer than this.
    pub(super) const fn with_patience(mut self, patience: Option<Duration>) -> Self {
        self.patience = patience;
        self
    }

    pub(super) async fn run_for_client(self, request: &Request<'_>, cx: &mut RequestCx) -> Fetched {
        if !self.ticket.as_ref().is_some_and(Ticket::leads) {
            return Box::pin(self.run(request, cx)).await;
        }
        let request = OwnedRequest::new(request, cx, request.early.clone());
        let stand_in = cx.for_background();
        let mut own = Box::new(std::mem::replace(cx, stand_in));
        let (mut sender, receiver) = oneshot::channel();
        let trial = self.ticket.as_ref().and_then(Ticket::trial);
        tokio::task::spawn_local(async move {
            let wheel = own.worker.tools.wheel.clone();
            let began = wheel.now();
            let without_client = async {
                sender.closed().await;
                let until = match trial {
                    None => wheel.now().plus(WITHOUT_CLIENT),
                    Some(trial) if trial.has_waiters() => began.plus(PATIENCE),
                    // The service has to learn that the client has left, or it may hand a message to nobody.
                    Some(_) => return,
                };
                wheel.sleep_until(until).await;
            };
            let request = request.borrow();
            let fetched = tokio::select! {
                biased;
                fetched = Box::pin(self.run(&request, &mut own)) => fetched,
                () = without_client => return,
            };
            // If the client has left, dropping the context records that.
            drop(sender.send((fetched, own)));
        });
        match receiver.await {
            Ok((fetched, own)) => {
                *cx = *own;
                fetched
            }
            Err(_stopped) => Fetched::Failed(Reason::Draining),
        }
    }

    /// Refreshes an entry that the client is being served.
    pub(super) fn run_in_background(self, request: &Request<'_>, cx: &RequestCx) {
        let request = OwnedRequest::new(request, cx, Early::None);
        let mut own = Box::new(cx.for_background());
        own.method = Method::GET;
        own.edge = cx.edge.as_ref().map(|edge| Box::new(edge.for_same_request()));
        tokio::task::spawn_local(async move {
            let (wheel, request) = (own.worker.tools.wheel.clone(), request.borrow());
            let cluster = request.view.snapshot.cluster(self.cluster);
            let _counted = cluster.map(|cluster| cluster.state.refresh());
            let limit = own
                .timeout_of(request.route)
                .unwrap_or_default()
                .max(WITHOUT_CLIENT);
            let fetched = tokio::select! {
                biased;
                fetched = Box::pin(self.run(&request, &mut own)) => fetched,
                () = wheel.sleep_until(wheel.now().plus(limit)) => Fetched::Failed(Reason::UpstreamTimeout),
            };
            let failure = match fetched {
                Fetched::Kept(_) | Fetched::Overdue => None,
                Fetched::Passed(forwarded, _) => {
                    let failure = Failure::of_status(forwarded.head.status.as_u16());
                    forwarded.discard();
                    failure
                }
                Fetched::Failed(reason) => {
                    own.end(reason);
                    Failure::of_reason(reason)
                }
            };
            if let Some(failure) = failure {
                report::stale(&own.worker, request.route, failure);
            }
        });
    }

    async fn run(mut self, request: &Request<'_>, cx: &mut RequestCx) -> Fetched {
        let requested = cx.worker.tools.wheel.now();
        if let Some(edge) = &mut cx.edge {
            edge.cache.notes = Some(Box::default());
            edge.cache.tried = (self.ticket.as_ref()).map(|ticket| Arc::clone(&ticket.history().tried));
        }
        let (wheel, target) = (cx.worker.tools.wheel.clone(), Target::Cluster(self.cluster));
        let end_trial = async {
            // A long poll would otherwise keep all other clients away from the service until it ends.
            if let Some(ticket) = self.ticket.as_mut().filter(|ticket| ticket.trial().is_some()) {
                wheel.sleep_until(requested.plus(PATIENCE)).await;
                ticket.stop_coalescing();
            }
            match self.patience {
                Some(patience) => wheel.sleep_until(requested.plus(patience)).await,
                None => pending().await,
            }
        };
        let forwarded = tokio::select! {
            biased;
            forwarded = attempts::attempts(request, cx, &target, &mut self.outgoing) => Some(forwarded),
            () = end_trial => None,
        };
        let notes = cx.edge.as_mut().and_then(|edge| {
            edge.cache.tried = None;
            edge.cache.notes.take()
        });
        let notes = notes.map(|notes| notes.into_inner()).unwrap_or_default();
        let forwarded = match forwarded {
            Some(Ok(forwarded)) => forwarded,
            Some(Err(reason)) => {
                self.release_after(cx, reason);
                return Fetched::Failed(reason);
            }
            None => {
                if let (Some(ticket), Some(stored)) = (&mut self.ticket, &self.stored) {
                    ticket.give_up(stored);
                }
                return Fetched::Overdue;
            }
        };
        let arrival = Arrival {
            requested,
            provenance: notes.provenance,
        };
        let mut fetched = self.take(request, cx, forwarded, arrival).await;
        match &mut fetched {
            Fetched::Kept(Kept { head, not_stored, .. })
            | Fetched::Passed(Forwarded { head, .. }, not_stored) => {
                head.headers.append_all(&notes.given);
                // Only the client's own task can tell which headers are in the way.
                if let Some(reason) = not_stored.filter(|reason| *reason != NotStored::Credentials) {
                    report::not_stored(&cx.worker, request.route, reason);
                }
            }
            Fetched::Failed(_) | Fetched::Overdue => {}
        }
        fetched
    }

    fn release_after(&mut self, cx: &RequestCx, reason: Reason) {
        // The deadline of one impatient client says nothing about the service.
        let is_own_fault = cx.time.obeys_client
            && matches!(reason, Reason::UpstreamTimeout | Reason::PerTryTimeout)
            || reason == Reason::DeadlineExpired;
        if let Some(ticket) = &mut self.ticket
            && let Some(failure) = Failure::of_reason(reason).filter(|_| !is_own_fault)
        {
            ticket.release(Progress::Failed(failure));
        }
    }

    async fn take(
        mut self,
        request: &Request<'_>,
        cx: &mut RequestCx,
        forwarded: Forwarded,
        arrival: Arrival,
    ) -> Fetched {
        let status = forwarded.head.status;
        if cx.method == Method::HEAD {
            return Fetched::Passed(forwarded, None);
        }
        if let Some(failure) = Failure::of_status(status.as_u16())
            && self.is_covered(cx, failure)
        {
            if let Some(ticket) = &mut self.ticket {
                ticket.release(Progress::Failed(failure));
            }
            return Fetched::Passed(forwarded, None);
        }
        match (status, self.stored.clone()) {
            (StatusCode::NOT_MODIFIED, Some(stored)) if self.is_validating => {
                let headers = merge_not_modified(&stored.headers, &forwarded.head.headers);
                forwarded.discard();
                let head = ResponseParts {
                    status: stored.status,
                    headers,
                };
                let not_stored = self.refresh(request, cx, &head, &stored, arrival).await.err();
                Fetched::Kept(Kept {
                    head,
                    content: Arc::clone(&stored.content),
                    remainder: None,
                    is_revalidated: true,
                    not_stored,
                })
            }
            (StatusCode::NOT_MODIFIED, _) => {
                self.consider_whole(cx, &forwarded.head.headers, &arrival);
                Fetched::Passed(forwarded, None)
            }
            _ => self.begin_fill(request, cx, forwarded, arrival).await,
        }
    }

    /// True if the stored entry may replace this error, which must then not replace the entry.
    fn is_covered(&self, cx: &RequestCx, failure: Failure) -> bool {
        let now = cx.worker.tools.wheel.recent();
        (self.stored.as_ref()).is_some_and(|entry| {
            entry
                .terms
                .freshness
                .covers(failure, &self.settings, &Wishes::default(), now)
        })
    }

    fn exchange<'h>(
        &self,
        cx: &RequestCx,
        status: StatusCode,
        headers: &'h Headers,
        arrival: &Arrival,
    ) -> Exchange<'h> {
        let received = cx.worker.tools.wheel.recent();
        Exchange {
            status: status.as_u16(),
            headers,
            audience: self.audience,
            requested: arrival.requested,
            received,
            wall: cx.worker.since_epoch(received),
        }
    }

    fn judge(&self, cx: &RequestCx, head: &ResponseParts, arrival: &Arrival) -> Result<Terms, NotStored> {
        let terms = judge(
            &self.exchange(cx, head.status, &head.headers, arrival),
            &self.settings,
        )?;
        if has_leader(cx) && arrival.provenance.is_none() {
            return Err(NotStored::Consistency);
        }
        self.ticket.as_ref().map(|_| terms).ok_or(NotStored::NoRoom)
    }

    async fn entry(
        &self,
        request: &Request<'_>,
        cx: &RequestCx,
        head: &ResponseParts,
        (terms, content): (Terms, &Arc<Content>),
        mut arrival: Arrival,
    ) -> Result<Arc<Entry>, NotStored> {
        if let Some(provenance) = &mut arrival.provenance {
            leader::cached::find_upper_bound(cx, request.route, provenance).await;
        }
        // These describe one exchange. Only the label of another proxy describes the data, and has to stay with it.
        let mut headers = head.headers.clone();
        headers.retain(|line| !line.kind.any(HeaderFlags::OURS) || (line.is(CONSISTENCY) && !has_leader(cx)));
        let exchange = self.exchange(cx, head.status, &headers, &arrival);
        let space = (&*self.store, self.settings.max_size);
        Entry::new(
            space,
            &exchange,
            terms,
            &selecting(cx, &self.visible),
            content,
            arrival.provenance,
        )
    }

    /// Stores an entry again, with the headers of the 304 that has confirmed it.
    async fn refresh(
        mut self,
        request: &Request<'_>,
        cx: &RequestCx,
        head: &ResponseParts,
        stored: &Entry,
        arrival: Arrival,
    ) -> Result<(), NotStored> {
        let entry = match self.judge(cx, head, &arrival) {
            Ok(terms) => {
                self.entry(request, cx, head, (terms, &stored.content), arrival)
                    .await
            }
            Err(reason) => Err(reason),
        };
        let entry = entry.inspect_err(|reason| self.refuse(head.status, *reason))?;
        let is_shareable = entry.terms.freshness.is_shareable(&self.settings);
        self.ticket.ok_or(NotStored::NoRoom)?.finish(&entry, is_shareable)
    }

    /// Learns from a 304 whether it is worth asking for the whole response next time.
    fn consider_whole(&mut self, cx: &RequestCx, headers: &Headers, arrival: &Arrival) {
        let is_storable = judge(
            &self.exchange(cx, StatusCode::OK, headers, arrival),
            &self.settings,
        )
        .is_ok();
        if let Some(ticket) = self.ticket.as_ref().filter(|_| is_storable) {
            ticket.invite();
        }
    }

    async fn begin_fill(
        mut self,
        request: &Request<'_>,
        cx: &mut RequestCx,
        forwarded: Forwarded,
        arrival: Arrival,
    ) -> Fetched {
        let prepared = async {
            let terms = self.judge(cx, &forwarded.head, &arrival)?;
            if forwarded.head.headers.contains_key(header::TRAILER) {
                return Err(NotStored::Stream);
            }
            let writer = ContentWriter::new(&self.store, &self.settings, forwarded.length())?;
            let entry = self
                .entry(request, cx, &forwarded.head, (terms, writer.content()), arrival)
                .await?;
            Ok((writer, entry))
        };
        let (writer, entry) = match prepared.await {
            Ok(prepared) => prepared,
            Err(reason) => {
                self.refuse(forwarded.head.status, reason);
                return Fetched::Passed(forwarded, Some(reason));
            }
        };
        let Some(ticket) = self.ticket else {
            return Fetched::Passed(forwarded, Some(NotStored::NoRoom));
        };
        let reply = forwarded.into_reply(cx.hand_over_upstream());
        let (content, remainder) = (Arc::clone(writer.content()), Rc::default());
        let fill = Fill {
            body: reply.body,
            writer,
            ticket,
            is_shareable: entry.terms.freshness.is_shareable(&self.settings),
            entry,
            replaced: self.stored,
            remainder: Rc::downgrade(&remainder),
            worker: Rc::clone(&cx.worker),
            route: Arc::clone(request.route),
        };
        fill.start().await;
        Fetched::Kept(Kept {
            head: reply.head,
            content,
            remainder: Some(remainder),
            is_revalidated: false,
            not_stored: None,
        })
    }

    /// Lets the waiting requests go on after a response that is not stored.
    fn refuse(&mut self, status: StatusCode, reason: NotStored) {
        let Some(ticket) = &mut self.ticket else {
            return;
        };
        // A page that has been deleted or made private must not come back during the next outage.
        let is_about_resource = !(status.is_server_error()
            || matches!(status.as_u16(), 408 | 429)
            || (status.is_success() && reason == NotStored::Credentials));
        if let Some(stored) = self.stored.as_ref().filter(|_| is_about_resource) {
            ticket.discard(stored);
        }
        ticket.stop_coalescing();
    }
}

fn has_leader(cx: &RequestCx) -> bool {
    cx.cluster_in_use()
        .is_some_and(|cluster| cluster.leadership.is_some())
}
