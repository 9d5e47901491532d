//! A request that is not a plain hit.
//!
//! It looks at the entry, and then either gets that, waits for the fetch of another request, or fetches the response itself.
//! If the service fails or hangs, it looks for an entry that may replace the error.

use std::sync::Arc;
use std::time::Duration;

use bellwether_cache::{
    Audience, CacheStatus, Entry, Failure, Flight, Forwarded, Intent, Leading, PATIENCE, Progress,
    RequestKind, Ticket, Turn,
};
use bellwether_core::{Moment, Phase, Reason};
use bellwether_headers::Headers;
use bellwether_message::deadline::{self, ClientDeadline};
use bellwether_telemetry::{CacheResult, Label as _, NotStored, WaitKind};
use http::{HeaderValue, Method};

use super::fetch::{Fetch, Fetched, Kept};
use super::lookup::{Lookup, is_for, selecting};
use super::{bypass, report};
use crate::forward::fallback;
use crate::forward::request_head::RequestHead;
use crate::forward::response_head::ClientResponse;
use crate::leader::GroupRequest;
use crate::request::cx::{RequestCx, UpstreamState};

/// The first response may turn out to be another variant, or to lack a write that the request has to see. It then waits a second
/// time, for a fetch that has begun later.
const MAX_WAITS: u8 = 2;
/// A request looks again after each wait, and if the entry changes under it. After this many looks it simply goes on.
const MAX_LOOKS: usize = 16;
/// A request that has waited this long for another one's response is evidence of a hang.
const TELLING_WAIT: Duration = Duration::from_secs(1);

struct Miss<'a> {
    lookup: &'a Lookup<'a>,
    /// The client's headers. The retry loop edits a copy.
    headers: &'a Headers,
    /// The same without the session token.
    visible: &'a Headers,
    audience: Audience,
    /// The session and the level of the read in a cluster with a leader, once they are needed.
    read: Option<Box<GroupRequest>>,
    waits_left: u8,
    /// The end of all its waits.
    waits_until: Option<Moment>,
    unsuitable: Option<Flight>,
    /// True if it has given up a fetch of its own.
    has_given_up: bool,
    why_forwarded: Forwarded,
}

/// What an entry is good for at present.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fitness {
    Fresh,
    WhileRefreshed,
    Unfit,
}

pub(super) async fn serve(
    lookup: &Lookup<'_>,
    cx: &mut RequestCx,
    headers: &Headers,
) -> Result<ClientResponse, Reason> {
    cx.set_cache_result(CacheResult::Miss);
    let visible = lookup.without_token(headers);
    let mut miss = Miss {
        lookup,
        headers,
        visible: &visible,
        audience: lookup.audience(cx, &visible),
        read: None,
        waits_left: if lookup.wishes.no_cache { 0 } else { MAX_WAITS },
        waits_until: None,
        unsuitable: None,
        has_given_up: false,
        why_forwarded: Forwarded::Miss,
    };
    for _ in 0..MAX_LOOKS {
        if let Some(response) = miss.look(cx).await? {
            return Ok(response);
        }
    }
    miss.fetch(cx, None, None).await?.ok_or(Reason::Internal)
}

impl Miss<'_> {
    /// Returns none if the request has to look again.
    async fn look(&mut self, cx: &mut RequestCx) -> Result<Option<ClientResponse>, Reason> {
        let lookup = self.lookup;
        let found = lookup.store.find(&lookup.key, &selecting(cx, self.visible));
        let own = found.clone().filter(|entry| is_for(entry, self.audience));
        let fitness = match &own {
            Some(entry) => self.fitness(cx, entry).await?,
            None => Fitness::Unfit,
        };
        let usable = own.as_ref().filter(|_| fitness != Fitness::Unfit);
        let is_whole_only = usable.is_some_and(|entry| lookup.wants_part_of_compressed(self.headers, entry));
        if lookup.wishes.kind == RequestKind::Unchangeable && (fitness != Fitness::Fresh || is_whole_only) {
            return bypass(lookup.request, cx, lookup.cluster_id, &mut self.headers.clone())
                .await
                .map(Some);
        }
        if fitness != Fitness::Fresh && cx.shed_reason().is_none() {
            let now = cx.worker.tools.wheel.now();
            let intent = Intent {
                audience: self.audience,
                found: found.as_ref(),
                may_wait: self.waits_left > 0 || usable.is_some(),
                unsuitable: self.unsuitable.as_ref(),
                leading: self.leading(cx, own.is_some(), fitness),
                // A refresh in the background holds nobody.
                patience: usable.map_or(PATIENCE, |entry| entry.terms.patience()),
                now,
            };
            let turn = (lookup.store).begin(
                &lookup.key,
                &selecting(cx, self.visible),
                &intent,
                lookup.settings().max_size,
            );
            if matches!(turn, Turn::LookAgain) {
                return Ok(None);
            }
            let hangs = self.has_given_up
                || (own.as_ref().zip(turn.unanswered_since()))
                    .is_some_and(|(entry, since)| now.since(since) >= entry.terms.patience());
            let hang = self.hang();
            let replacement = match hangs && usable.is_none() {
                true => self.replacement(cx, hang).await,
                false => None,
            };
            let can_do_without = usable.is_some() || replacement.is_some();
            match turn {
                Turn::Fetch(ticket) if can_do_without && ticket.leads() => {
                    let fetch = self.plan(Some(ticket), own.clone(), &Method::GET);
                    fetch.run_in_background(lookup.request, cx);
                }
                Turn::Fetch(ticket) if replacement.is_none() => {
                    return self.fetch(cx, Some(ticket), own).await;
                }
                Turn::Wait(flight) if !can_do_without => return self.wait(cx, flight).await,
                Turn::NoRoom if !can_do_without => return self.fetch(cx, None, own).await,
                _ => {}
            }
            if let Some(replacement) = replacement {
                return self.replace_with(cx, hang, replacement).await.map(Some);
            } else if hangs {
                report::stale(&cx.worker, lookup.request.route, hang);
            }
        }
        let Some(entry) = usable else {
            let reason = cx.shed_reason().unwrap_or(Reason::Internal);
            return self.fail(cx, reason).await.map(Some);
        };
        let result = if fitness == Fitness::Fresh {
            CacheResult::Hit
        } else {
            CacheResult::Stale
        };
        self.respond(cx, entry, result, CacheStatus::default())
            .await
            .map(Some)
    }

    /// What a hang amounts to. Panic mode tries endpoints that are out of service, which must not cost the client the stored
    /// response that it would have got without that attempt.
    fn hang(&self) -> Failure {
        Failure::Proxy(match self.lookup.cluster.asks_all() {
            true => Reason::NoEndpoint,
            false => Reason::UpstreamTimeout,
        })
    }

    async fn fitness(&mut self, cx: &mut RequestCx, entry: &Entry) -> Result<Fitness, Reason> {
        let (settings, wishes) = (self.lookup.settings(), &self.lookup.wishes);
        let (freshness, now) = (&entry.terms.freshness, cx.worker.tools.wheel.recent());
        self.why_forwarded = match freshness.is_fresh(settings, &Default::default(), now) {
            true => Forwarded::Request,
            false => Forwarded::Stale,
        };
        let fitness = if freshness.is_fresh(settings, wishes, now) {
            Fitness::Fresh
        } else if freshness.allows_background_refresh(settings, wishes, now) {
            Fitness::WhileRefreshed
        } else {
            return Ok(Fitness::Unfit);
        };
        Ok(if self.is_consistent(cx, entry).await? {
            fitness
        } else {
            Fitness::Unfit
        })
    }

    fn leading(&self, cx: &RequestCx, has_entry: bool, fitness: Fitness) -> Leading {
        match self.lookup.wishes.kind {
            _ if fitness == Fitness::WhileRefreshed => Leading::Always,
            _ if cx.method == Method::HEAD => Leading::Never,
            RequestKind::Conditional if !has_entry => Leading::IfKnownCacheable,
            _ => Leading::Always,
        }
    }

    /// Finds out what the read has to see, in the same way as for a replica. None for a cluster without a leader.
    async fn read(&mut self, cx: &mut RequestCx) -> Result<Option<&mut GroupRequest>, Reason> {
        let Lookup { request, cluster, .. } = *self.lookup;
        if self.read.is_none() && cluster.leadership.is_some() {
            let mut headers = self.headers.clone();
            let mut head = RequestHead::prepare(request, cx, &mut headers, ClientDeadline::default())?;
            let (target, headers) = head.parts();
            let (limit, routed_to) = (cx.timeout_of(request.route), cx.upstream.routed_to);
            let read = GroupRequest::prepare(request, cx, cluster, target, headers, limit).await;
            // Only a request that goes to a member counts as routed.
            cx.upstream.routed_to = routed_to;
            self.read = read?;
            if let Some(read) = &mut self.read {
                read.find_barrier_for_cache().await;
            }
        }
        Ok(self.read.as_deref_mut())
    }

    async fn is_consistent(&mut self, cx: &mut RequestCx, entry: &Entry) -> Result<bool, Reason> {
        let read = self.read(cx).await?;
        Ok(read.is_none_or(|read| read.accepts(entry, cx.worker.tools.wheel.now())))
    }

    /// Waits for the response to another request. Returns none if the request has to look again.
    async fn wait(&mut self, cx: &mut RequestCx, flight: Flight) -> Result<Option<ClientResponse>, Reason> {
        let may_share = self.read(cx).await?.is_none_or(|read| read.may_share());
        let wheel = cx.worker.tools.wheel.clone();
        let (began, until) = (wheel.now(), self.waits_until.unwrap_or_else(|| self.deadline(cx)));
        self.waits_until = Some(until);
        if !may_share || until <= began {
            self.waits_left = 0;
            return Ok(None);
        }
        cx.phase.set(Phase::Queue);
        cx.timeline.begin_wait(&cx.worker, WaitKind::Cache);
        let counted = async {
            wheel.sleep_until(began.plus(TELLING_WAIT)).await;
            let _counted = self.lookup.cluster.state.await_fetch();
            std::future::pending().await
        };
        let outcome = tokio::select! {
            biased;
            outcome = flight.outcome() => Some(outcome),
            () = wheel.sleep_until(until.min(flight.began.plus(PATIENCE))) => None,
            never = counted => never,
        };
        cx.timeline.end_wait(&cx.worker);
        let now = wheel.now();
        self.waits_left -= u8::from(outcome.is_some());
        match outcome {
            None if now >= until => return self.fail(cx, Reason::UpstreamTimeout).await.map(Some),
            None if flight.is_trial => self.waits_left = 0,
            Some(Progress::Shared(entry)) => {
                if let Some(response) = self.take_shared(cx, &entry).await? {
                    return Ok(Some(response));
                }
                self.unsuitable = Some(flight);
            }
            Some(Progress::Failed(failure)) => {
                if let Some(response) = self.replace_error(cx, failure).await {
                    return Ok(Some(response));
                }
                self.waits_left = 0;
                // An attempt in the little time that is left would time out, and count against its endpoint.
                if let Failure::Proxy(reason) = failure
                    && until.since(now) < now.since(began)
                {
                    return Err(reason);
                }
                return Ok(None);
            }
            Some(Progress::Unshared) => self.waits_left = 0,
            None | Some(Progress::Running | Progress::Abandoned) => {}
        }
        // The wait was the proxy's idea, so it must not use up the service's time.
        cx.upstream.began = now;
        Ok(None)
    }

    /// The time at which the request would have timed out at the service.
    fn deadline(&self, cx: &RequestCx) -> Moment {
        let route = self.lookup.request.route;
        let asked = deadline::take(&mut self.headers.clone(), cx.view.hop.trust());
        let after = |start: Moment, limit: Option<Duration>| {
            limit.map_or(Moment::FAR_FUTURE, |limit| start.plus(limit))
        };
        after(cx.upstream.began, cx.timeout_of(route))
            .min(after(cx.started, asked.within))
            .min(after(cx.started, route.max_duration))
    }

    async fn take_shared(
        &mut self,
        cx: &mut RequestCx,
        entry: &Entry,
    ) -> Result<Option<ClientResponse>, Reason> {
        let (freshness, now) = (&entry.terms.freshness, cx.worker.tools.wheel.recent());
        let is_recent = freshness.is_newer_than(cx.started)
            || freshness.is_fresh(self.lookup.settings(), &self.lookup.wishes, now);
        let suits = is_recent && is_for(entry, self.audience) && entry.suits(&selecting(cx, self.visible));
        if !suits || !self.is_consistent(cx, entry).await? {
            return Ok(None);
        }
        let status = CacheStatus {
            forwarded: Some(self.why_forwarded),
            is_collapsed: true,
            ..CacheStatus::default()
        };
        self.respond(cx, entry, CacheResult::Collapsed, status)
            .await
            .map(Some)
    }

    fn plan(&self, ticket: Option<Ticket>, stored: Option<Arc<Entry>>, method: &Method) -> Fetch {
        Fetch::new(
            self.lookup,
            self.audience,
            (self.headers, self.visible),
            method,
            ticket,
            stored,
        )
    }

    /// Sends the request to the service. Returns none if the request has to look again.
    async fn fetch(
        &mut self,
        cx: &mut RequestCx,
        ticket: Option<Ticket>,
        stored: Option<Arc<Entry>>,
    ) -> Result<Option<ClientResponse>, Reason> {
        let (lookup, now) = (self.lookup, cx.worker.tools.wheel.recent());
        let patience = stored.as_ref().filter(|_| !self.has_given_up).and_then(|entry| {
            let (freshness, patience) = (&entry.terms.freshness, entry.terms.patience());
            freshness
                .covers(self.hang(), lookup.settings(), &lookup.wishes, now.plus(patience))
                .then_some(patience)
        });
        let fetch = self.plan(ticket, stored, &cx.method).with_patience(patience);
        let mut status = CacheStatus {
            forwarded: Some(self.why_forwarded),
            ..CacheStatus::default()
        };
        let fetched = fetch.run_for_client(lookup.request, cx).await;
        if let Fetched::Passed(_, Some(NotStored::Credentials))
        | Fetched::Kept(Kept {
            not_stored: Some(NotStored::Credentials),
            ..
        }) = fetched
        {
            report::excluded(lookup, cx, self.visible);
        }
        Ok(Some(match fetched {
            Fetched::Failed(reason) => self.fail(cx, reason).await?,
            Fetched::Overdue => {
                // The entry may have gone meanwhile, and the request then starts over.
                fallback::leave_cluster(cx, None);
                cx.upstream = UpstreamState::new(cx.upstream.began, false);
                cx.upstream.cluster = Some(lookup.cluster_id);
                self.has_given_up = true;
                return Ok(None);
            }
            Fetched::Passed(mut forwarded, not_stored) => {
                if let Some(failure) = Failure::of_status(forwarded.head.status.as_u16())
                    && let Some(response) = self.replace_error(cx, failure).await
                {
                    forwarded.discard();
                    return Ok(Some(response));
                }
                status.detail = not_stored.map(|reason| reason.word());
                lookup.finish_head(cx, self.headers, &mut forwarded.head.headers, &status);
                ClientResponse::Forwarded(forwarded)
            }
            Fetched::Kept(kept) => {
                if kept.is_revalidated {
                    cx.set_cache_result(CacheResult::Revalidated);
                    status.upstream_status = Some(304);
                }
                status.is_stored = kept.not_stored.is_none();
                status.detail = kept.not_stored.map(|reason| reason.word());
                ClientResponse::Cached(lookup.respond_with_fetched(cx, self.headers, kept, &status))
            }
        }))
    }

    /// Ends the request for this reason, unless the cache has something better.
    async fn fail(&mut self, cx: &mut RequestCx, reason: Reason) -> Result<ClientResponse, Reason> {
        let failure = Failure::of_reason(reason).ok_or(reason)?;
        self.replace_error(cx, failure).await.ok_or(reason)
    }

    async fn replace_error(&mut self, cx: &mut RequestCx, failure: Failure) -> Option<ClientResponse> {
        let replacement = self.replacement(cx, failure).await?;
        self.replace_with(cx, failure, replacement).await.ok()
    }

    /// The entry that may be served in place of this failure, and its label if it does not keep the consistency level.
    async fn replacement(
        &mut self,
        cx: &mut RequestCx,
        failure: Failure,
    ) -> Option<(Arc<Entry>, Option<HeaderValue>)> {
        let lookup = self.lookup;
        // The entry is looked up again, because it may have been purged while the request was failing.
        let entry = lookup.store.find(&lookup.key, &selecting(cx, self.visible))?;
        let now = cx.worker.tools.wheel.now();
        if !is_for(&entry, self.audience)
            || !entry
                .terms
                .freshness
                .covers(failure, lookup.settings(), &lookup.wishes, now)
        {
            return None;
        }
        let mut label = None;
        if !self.is_consistent(cx, &entry).await.ok()? {
            label = Some(self.read.as_ref()?.label_as_degraded(&entry, now)?);
        }
        Some((entry, label))
    }

    async fn replace_with(
        &mut self,
        cx: &mut RequestCx,
        failure: Failure,
        (entry, label): (Arc<Entry>, Option<HeaderValue>),
    ) -> Result<ClientResponse, Reason> {
        let lookup = self.lookup;
        let mut status = CacheStatus {
            forwarded: Some(self.why_forwarded),
            ..CacheStatus::default()
        };
        let reason = match failure {
            Failure::Proxy(reason) => Some(reason),
            Failure::Status(code) => {
                status.upstream_status = Some(code);
                None
            }
        };
        status.detail = Some(reason.map_or("upstream_error", Reason::name));
        fallback::leave_cluster(cx, reason);
        // A sticky cookie must not name the endpoint that has failed.
        cx.upstream.endpoint = None;
        // Another request may have got this response while ours was slow.
        if !entry.terms.freshness.is_newer_than(cx.started) {
            report::stale(&cx.worker, lookup.request.route, failure);
        }
        let Some(label) = label else {
            return self.respond(cx, &entry, CacheResult::StaleIfError, status).await;
        };
        cx.set_cache_result(CacheResult::StaleIfError);
        let mut response = lookup.respond_with_entry(cx, self.headers, &entry, status);
        response.head.headers.insert(crate::leader::CONSISTENCY, label);
        Ok(ClientResponse::Cached(response))
    }

    /// Responds with an entry that keeps the consistency level.
    async fn respond(
        &mut self,
        cx: &mut RequestCx,
        entry: &Entry,
        result: CacheResult,
        status: CacheStatus,
    ) -> Result<ClientResponse, Reason> {
        let mut given = Headers::new();
        if let Some(read) = &mut self.read {
            read.see_cached(cx, self.lookup.cluster, entry, &mut given)
                .await?;
        }
        cx.set_cache_result(result);
        let mut response = self.lookup.respond_with_entry(cx, self.headers, entry, status);
        response.head.headers.append_all(&given);
        Ok(ClientResponse::Cached(response))
    }
}
