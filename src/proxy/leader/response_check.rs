//! The effect of an HTTP exchange in a cluster with a leader, and whether its response may be passed on.
//!
//! A status does not tell what was executed: a form saves and redirects, a failed login is counted, a 500 follows a commit. So
//! whatever the leader may have executed, and whatever the client is shown, goes through the same checks of
//! [`Placement`](bellwether_cluster::group::placement::Placement) and into the session. The status only words the result.

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_consistency::group::token::Past;
use bellwether_consistency::group::{Basis, ConsistencyLevel, Leader, Position};
use bellwether_core::Reason;
use http::{HeaderValue, StatusCode};

use crate::forward::attempt::UpstreamResponse;
use crate::forward::upgrade;
use crate::leader::headers::has_failed;
use crate::leader::{GroupRequest, needed};
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::question;
use bellwether_headers::Headers;
use bellwether_message::operation::PEEK;
use bellwether_message::reply::OUTCOME;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseCheck {
    /// The response is passed on.
    Pass,
    /// The response is less than was promised: another endpoint is asked. The reason is for the case that there is none.
    Again(Reason),
    /// The response is not passed on: a write that was acknowledged may be lost, or what the client had seen is.
    Fail(Reason, Option<WriteOutcome>),
}

impl GroupRequest {
    /// True if the checks would pass a response unchanged and without a wait, as they do with most.
    pub(crate) fn passes_at_once(&self, response: &UpstreamResponse) -> bool {
        let placement = &self.placement;
        let is_current = || match placement.routing().basis() {
            Basis::Proven => true,
            Basis::Leader(leader) if self.is_write() => self.ack.is_none() && placement.fence(leader).is_ok(),
            Basis::Leader(_) => !self.was_refused && !placement.is_outdated_read(),
            Basis::Unproven | Basis::Degraded(_) => false,
        };
        self.session.is_none()
            && !self.is_short
            && !has_failed(response)
            && !self.may_be_refused(response)
            && is_current()
    }

    /// Checks a response, and gives the client what its session has seen.
    pub(crate) async fn check_response(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        if !self.is_write() && self.placement.is_outdated_read() {
            return ResponseCheck::Again(Reason::LeaderChanged);
        }
        let leader = self.executing_leader();
        let checked = match leader {
            Some(leader) => self.check_write(cx, cluster, leader, response).await,
            None => self.check_read(cx, cluster, index, response).await,
        };
        if checked == ResponseCheck::Pass && self.session.is_some() && cx.is_cache_fetch() {
            Box::pin(self.note_named_position(cx, cluster, index, response)).await;
        }
        match (checked, &mut self.session) {
            (ResponseCheck::Pass, Some(session))
                if leader.is_none()
                    && session.seen.has_news()
                    && session.spares_cookie(&response.head.headers) => {}
            (ResponseCheck::Pass, Some(session)) if cx.is_cache_fetch() => {
                let mut given = Headers::new();
                session.give(cx, cluster, &mut given).await;
                if let Some(mut notes) = cx.read_notes() {
                    notes.given = given;
                }
            }
            (ResponseCheck::Pass, Some(session)) => {
                session.give(cx, cluster, &mut response.head.headers).await;
            }
            (ResponseCheck::Fail(..), _) => self.give_with_error(cx, cluster).await,
            _ => {}
        }
        checked
    }

    /// Checks what the leader may have executed.
    async fn check_write(
        &mut self,
        cx: &RequestCx,
        cluster: &Cluster,
        leader: Leader,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        // A member that still leads has not refused. With any other it stays open, so this is neither repeated nor a success.
        let mut kept = match self.is_ambiguous && !self.placement.still_leads(&leader).await {
            true => Err(WriteOutcome::Unknown),
            false => self.placement.fence(&leader),
        };
        if kept.is_ok() && (self.session.is_some() || self.ack.is_some()) {
            let named = self.named_position(cx, response).await;
            let is_named = named.is_some();
            let is_over = is_named || has_ended(cx, response).await;
            let at = self.placement.position(leader.member, named).await;
            if let (Some(session), Some(at)) = (&mut self.session, at.clone()) {
                let (leadership, at) = (
                    self.placement.leadership(),
                    self.placement.seen(leader.member, at, is_named),
                );
                let past = session.seen.see_write(leadership, leader, at);
                self.report_past(cx, cluster, past);
                self.unnoted.take_if(|_| is_over);
            }
            kept = match self.ack {
                Some(ack) => {
                    let copies = |members| ack.copies.of(members);
                    Box::pin(self.placement.replicate(&leader, at, copies, ack.within)).await
                }
                None => self.placement.fence(&leader),
            };
        }
        self.pin_unnoted();
        kept.map_or_else(|outcome| self.report(outcome, response), |()| ResponseCheck::Pass)
    }

    /// Tells the client that its write is not as safe as was promised.
    fn report(&self, outcome: WriteOutcome, response: &mut UpstreamResponse) -> ResponseCheck {
        let is_late = outcome == WriteOutcome::ExecutedUnreplicated;
        // After an error of the service, nobody knows whether it has changed anything.
        let told = if has_failed(response) {
            WriteOutcome::Unknown
        } else {
            outcome
        };
        let head = &mut response.head;
        // A 5xx confirms nothing that could be lost, and says more than ours would.
        if head.status.is_server_error() || (is_late && self.ack.is_some_and(|ack| ack.accepts_late)) {
            if head.status.is_success() {
                head.status = StatusCode::ACCEPTED;
            }
            head.headers
                .insert(OUTCOME, HeaderValue::from_static(told.name()));
            return ResponseCheck::Pass;
        }
        let reason = if is_late {
            Reason::Unreplicated
        } else {
            Reason::LeaderChanged
        };
        ResponseCheck::Fail(reason, Some(told))
    }

    /// Checks what a read has shown.
    async fn check_read(
        &mut self,
        cx: &RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        let routing = self.placement.routing();
        let level = routing.policy.level;
        let leader = routing.leader();
        let is_by_leader = cx
            .upstream
            .routed_to
            .is_some_and(|to| to.leader == u32::try_from(index).ok());
        // An `eventual` route is the way to spare files and the like the cost of a session.
        let is_lowered = matches!(routing.basis(), Basis::Degraded(_));
        let counts = (level > ConsistencyLevel::Eventual || is_by_leader)
            && self.session.as_ref().is_some_and(|session| {
                // A session that began with old data would never ask for the rest.
                !(is_lowered && session.seen.is_unknown())
                    && session.notes_read(level, self.placement.leadership(), &response.head.headers)
            });
        let is_unproven = *routing.basis() == Basis::Unproven;
        let (Some(member), true) = (self.placement.member(cluster, index), counts || is_unproven) else {
            return ResponseCheck::Pass;
        };
        let named = self.named_position(cx, response).await;
        if !(self.placement).verify(member, named.as_ref(), needed(self.session.as_deref())) {
            return ResponseCheck::Again(Reason::Behind);
        }
        let Some(session) = self.session.as_mut().filter(|_| counts) else {
            return ResponseCheck::Pass;
        };
        let (leadership, is_named) = (self.placement.leadership(), named.is_some());
        let past = match self.placement.position(member, named).await {
            Some(at) => {
                let at = self.placement.seen(member, at, is_named);
                if let Some(mut notes) = cx.read_notes() {
                    notes.after = Some(at.clone());
                }
                session.see_read(cx, leadership, leader, at)
            }
            None => {
                // A slow probe must not hide that the member is on another history than the session.
                let last = (self.placement.last_reported(member)).filter(|_| leadership.reports_positions());
                let past = last.map_or(Past::Kept, |at| session.see_read(cx, leadership, leader, at));
                // Only the leader is certain not to be behind what has just been shown. A pin must not renew itself.
                let is_due_to_pin = level < ConsistencyLevel::Leader && session.seen.is_pinned_for_now();
                if leadership.reports_positions() || (is_by_leader && !is_due_to_pin) {
                    let epoch = leader.map(|leader| leader.epoch);
                    session
                        .seen
                        .pin(leadership, epoch, cx.worker.tools.wheel.recent());
                }
                past
            }
        };
        if self.report_past(cx, cluster, past) {
            return ResponseCheck::Fail(Reason::PositionLost, None);
        }
        ResponseCheck::Pass
    }

    /// Reads the position that a response names.
    pub(super) async fn named_position(
        &self,
        cx: &RequestCx,
        response: &mut UpstreamResponse,
    ) -> Option<Position> {
        let place = self.position_in.as_ref()?;
        let body = match place.is_in_content() {
            true => Box::pin(response.rest.gather(cx, PEEK)).await,
            false => None,
        };
        let body = body.and_then(|body| serde_json::from_slice(&body).ok());
        let text = place.read(&response.head.headers, body.as_ref())?;
        question::position(self.placement.leadership().position_type(), &text)
    }
}

/// Waits a moment for the end of a response, because a service may send its head before it commits. False if it goes on.
async fn has_ended(cx: &RequestCx, response: &mut UpstreamResponse) -> bool {
    !upgrade::is_accepted(cx, &response.head) && Box::pin(response.rest.gather(cx, PEEK)).await.is_some()
}
