//! The cache as one more replica: what a fetch learns about the data behind its response, and whether a later read may have it.
//!
//! [`Provenance`] decides. A read from the cache opens its session and finds its barrier like any other, and what it has seen is
//! added to its token.

use std::cell::RefMut;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cache::Entry;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::GroupSnapshot;
use bellwether_consistency::group::cached::Provenance;
use bellwether_consistency::group::consistency::OnStale;
use bellwether_consistency::group::{CapPreference, ConsistencyLevel, Lineage, Position};
use bellwether_core::{Moment, Reason};
use bellwether_headers::Headers;
use bellwether_snapshot::Route;
use http::HeaderValue;

use super::{CONSISTENCY, GroupRequest, needed};
use crate::forward::attempt::UpstreamResponse;
use crate::request::cx::RequestCx;

/// How long a response waits for its member to report its position, as it does for a session.
const ASK_WITHIN: Duration = Duration::from_millis(500);

/// What the retry loop notes for the cache.
#[derive(Debug, Default)]
pub(crate) struct ReadNotes {
    /// The state of the group just before the latest attempt, and the time of that.
    before: Option<(Arc<GroupSnapshot>, Moment)>,
    /// The position that the response has named.
    named: Option<(Lineage, Position)>,
    /// The position that its member has reported afterwards.
    pub(super) after: Option<(Lineage, Position)>,
    /// None if the request may have written.
    pub(crate) provenance: Option<Provenance>,
    /// The client's new session token, which must stay out of the stored headers.
    pub(crate) given: Headers,
}

impl RequestCx {
    #[inline]
    pub(super) fn read_notes(&self) -> Option<RefMut<'_, ReadNotes>> {
        Some(self.edge.as_ref()?.cache.notes.as_ref()?.borrow_mut())
    }
}

impl GroupRequest {
    /// To be called before each attempt.
    #[inline]
    pub(crate) fn note_attempt_for_cache(&self, cx: &RequestCx) {
        if let Some(mut notes) = cx.read_notes() {
            let group = Arc::clone(&self.placement.leadership().group.snapshot());
            notes.before = Some((group, cx.worker.tools.wheel.recent()));
            notes.named = None;
            notes.after = None;
        }
    }

    pub(super) async fn note_named_position(
        &self,
        cx: &RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) {
        let (Some(member), Some(named)) = (
            self.placement.member(cluster, index),
            self.named_position(cx, response).await,
        ) else {
            return;
        };
        let at = self.placement.position(member, Some(named.clone())).await;
        if let Some(mut notes) = cx.read_notes() {
            notes.named = at.filter(|(_, position)| *position == named);
        }
    }

    /// To be called for the response that goes to the client.
    #[inline]
    pub(crate) fn note_provenance(&self, cx: &RequestCx, cluster: &Cluster, index: usize) {
        if let Some(mut notes) = cx.read_notes()
            && !self.may_write()
            && !self.was_refused
            && let Some((group, requested)) = notes.before.take()
            && let Some(member) = group.member(index, cluster.endpoints[index].state.id)
        {
            let mut provenance = Provenance::new(&group.view, member, requested);
            provenance.at_most = notes.after.take();
            if let Some(named) = notes.named.take() {
                provenance.set_exact(named);
            }
            notes.provenance = Some(provenance);
        }
    }

    /// Finds the barrier of an unknown session, also where that was not worth the question for the replicas.
    pub(crate) async fn find_barrier_for_cache(&mut self) {
        if self.may_share()
            && self.wanted.is_session()
            && let Some(session) = self
                .session
                .as_mut()
                .filter(|session| session.seen.needs_barrier())
        {
            session.seen.pass(self.placement.barrier_for_cache().await);
        }
    }

    /// True if the response to another request could keep the level of this one.
    pub(crate) fn may_share(&self) -> bool {
        !self.is_write() && self.placement.routing().policy.level < ConsistencyLevel::Leader
    }

    /// True if the entry keeps the level of this read.
    pub(crate) fn accepts(&self, entry: &Entry, now: Moment) -> bool {
        let (Some(provenance), true) = (&entry.provenance, self.may_share()) else {
            return false;
        };
        let (leadership, level) = (self.placement.leadership(), self.placement.routing().policy.level);
        let need = needed(self.session.as_deref());
        if !provenance.keeps(level, need, &leadership.group.snapshot().view, now) {
            return false;
        }
        let Some(session) = self
            .session
            .as_ref()
            .filter(|_| self.wanted > ConsistencyLevel::Eventual)
        else {
            return true;
        };
        // Without positions, a replica is trusted to have a write once the pin is over. An entry has to be from after that.
        let has_last_write = session
            .seen
            .last_pinned()
            .filter(|_| self.wanted.is_session())
            .is_none_or(|wrote| {
                provenance.requested >= wrote.plus(session.pin())
                    || provenance
                        .staleness(now)
                        .is_some_and(|age| age <= now.since(wrote))
            });
        // The session's next read must not go back behind this one, so we have to know how far this one goes.
        has_last_write && (provenance.at_most.is_some() || !leadership.reports_positions())
    }

    /// The label for an entry that does not keep the level, if the route prefers that to an error.
    pub(crate) fn label_as_degraded(&self, entry: &Entry, now: Moment) -> Option<HeaderValue> {
        let policy = &self.placement.routing().policy;
        let is_allowed = policy.choice == CapPreference::Ap
            || (policy.on_stale == OnStale::Serve && policy.level < ConsistencyLevel::Leader)
            || self.may_lower_level();
        if !is_allowed || self.is_write() {
            return None;
        }
        let mut label = format!("degraded; wanted={}; got=eventual", self.wanted.name());
        if let Some(age) = entry.provenance.as_ref().and_then(|known| known.staleness(now)) {
            // Writing to a string does not fail.
            write!(label, "; staleness={:.3}s", age.as_secs_f64()).unwrap_or(());
        }
        HeaderValue::try_from(label).ok()
    }

    /// Adds an accepted entry to what the session has seen, and writes the client's token and label to `given`.
    ///
    /// # Errors
    /// Data that the session had seen is lost, and the route is strict about that.
    pub(crate) async fn see_cached(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        entry: &Entry,
        given: &mut Headers,
    ) -> Result<(), Reason> {
        let (leadership, level) = (self.placement.leadership(), self.placement.routing().policy.level);
        if let Some(session) = &mut self.session
            && level > ConsistencyLevel::Eventual
            && session.notes_read(level, leadership, &entry.headers)
            && let Some(at) = entry.provenance.as_ref().and_then(|known| known.at_most.clone())
        {
            let past = session.see_read(cx, leadership, None, at);
            if self.report_past(cx, cluster, past) {
                self.give_with_error(cx, cluster).await;
                return Err(Reason::PositionLost);
            }
        }
        if let Some(session) = &mut self.session
            && !session.spares_cookie(&entry.headers)
        {
            session.give(cx, cluster, given).await;
        }
        if let Some(label) = self.consistency_label() {
            given.insert(CONSISTENCY, label);
        }
        Ok(())
    }
}

/// Asks the member that has responded how far it has got, unless the client's session has just done so.
pub(crate) async fn find_upper_bound(cx: &RequestCx, route: &Route, provenance: &mut Provenance) {
    let is_needed = route.session.is_some()
        && route.consistency.level > ConsistencyLevel::Eventual
        && route.consistency.level < ConsistencyLevel::Leader;
    let leadership = cx
        .cluster_in_use()
        .and_then(|cluster| cluster.leadership.as_ref());
    let Some(leadership) = leadership.filter(|leadership| is_needed && leadership.reports_positions()) else {
        return;
    };
    let member = (cx.upstream.endpoint.zip(cx.endpoint())).and_then(|(index, endpoint)| {
        leadership
            .group
            .snapshot()
            .member(index as usize, endpoint.state.id)
    });
    if let (Some(member), None) = (member, &provenance.at_most) {
        let (wheel, group) = (&cx.worker.tools.wheel, &leadership.group);
        let now = wheel.now();
        let at = group
            .position_after(member, now, now.plus(ASK_WITHIN), wheel)
            .await;
        provenance.at_most = at.map(|at| group.with_commits(member, at));
    }
}
