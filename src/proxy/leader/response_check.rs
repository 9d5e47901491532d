//! Checks that decide whether a response of a cluster with a leader may be passed on.
//!
//! A read needs a certain state: unless the endpoint was known to have it, its response must prove that, or another
//! endpoint is asked. A write must be acknowledged by a leader that still leads or that commits on a quorum, and by
//! enough replicas if the route requires them. The session is updated on the way.
//!
//! The position behind a response is named by the response itself where the system does that; else the endpoint is asked
//! after it has responded, which can only be later.

use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::group::fence::{AckDecision as Judged, WriteOutcome, is_read_current, judge_ack};
use bellwether_core::group::token::Past;
use bellwether_core::group::{
    Basis, ConsistencyLevel, Coverage as Covers, Leader, Lineage, Member, Need, Operation, Position,
};
use http::{HeaderValue, StatusCode};

use crate::forward::attempt::UpstreamResponse;
use crate::leader::{GroupRequest, needed};
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::{GroupSnapshot, Replicated, question};
use bellwether_message::operation::PEEK;
use bellwether_message::reply::OUTCOME;
use bellwether_snapshot::WriteAck;

/// Longest time to ask for the position behind a response that does not name it.
const ASK_WITHIN: Duration = Duration::from_millis(500);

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
    /// True if the response must be checked or recorded; false for a read that accepts any state.
    pub(crate) fn has_promised(&self) -> bool {
        self.is_write()
            || self.session.is_some()
            || self.pass.is_some()
            || matches!(self.routing.basis(), Basis::Leader(_) | Basis::Unproven)
    }

    /// True if the checks would pass a response unchanged and without a wait, as they do with most.
    pub(crate) fn passes_at_once(&self, response: &UpstreamResponse) -> bool {
        let is_current = || match (self.routing.basis(), self.routing.operation) {
            (Basis::Proven, Operation::Read) => true,
            (Basis::Leader(leader), Operation::Read) => {
                !self.is_outdated_read(leader, &self.leadership.group.snapshot())
            }
            (Basis::Leader(leader), Operation::Write) => {
                self.ack.is_none() && self.lost_with(leader).is_none()
            }
            _ => false,
        };
        self.session.is_none()
            && self.pass.is_none()
            && !self.is_reset
            && self.needs_no_label(response.head.status)
            && !self.may_be_refused(response)
            && is_current()
    }

    /// True if a read that only the leader may answer went to a former one.
    fn is_outdated_read(&self, leader: &Leader, snapshot: &GroupSnapshot) -> bool {
        self.routing.policy.level >= ConsistencyLevel::Leader
            && !is_read_current(leader.epoch, snapshot.view.highest_like(leader.epoch))
    }

    /// Checks a response, and gives the client what its session has seen.
    pub(crate) async fn check_response(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        let status = response.head.status;
        if status.as_u16() >= 500 {
            // A 500 may be the fault of one page, which must not hold up the writes of others.
            if let Some(pass) = self.pass.take().filter(|_| status.as_u16() == 500) {
                pass.skip();
            }
            return ResponseCheck::Pass;
        }
        if let Some(pass) = self.pass.take() {
            pass.succeeded();
        }
        let checked = match (self.routing.operation, self.routing.leader()) {
            (Operation::Write, Some(leader)) if status.is_success() => {
                self.check_write(cx, cluster, leader, response).await
            }
            // The response to a failed write shows the leader's state, so it needs no check.
            (Operation::Write, _) => ResponseCheck::Pass,
            (Operation::Read, _) => self.check_read(cx, cluster, index, response).await,
        };
        if checked == ResponseCheck::Pass
            && let Some(session) = &mut self.session
        {
            session.give(cx, cluster, &mut response.head.headers).await;
        }
        checked
    }

    /// Checks a write that its leader has acknowledged.
    async fn check_write(
        &mut self,
        cx: &RequestCx,
        cluster: &Cluster,
        leader: Leader,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        // A member that still leads has not refused. With any other it stays open, so this is neither repeated nor a success.
        if self.is_ambiguous && !self.still_leads(cx, &leader).await {
            return ResponseCheck::Fail(Reason::LeaderChanged, Some(WriteOutcome::Unknown));
        }
        if let Some(lost) = self.lost_with(&leader) {
            return lost;
        }
        if self.session.is_none() && self.ack.is_none() {
            return ResponseCheck::Pass;
        }
        let lineage = self.leadership.group.snapshot().view.lineage;
        let named = self.named_position(cx, response).await;
        let at = match named.zip(lineage) {
            Some((position, lineage)) => Some((lineage, position)),
            None => self.ask_position(cx, leader.member).await,
        };
        if let Some(ack) = self.ack {
            match Box::pin(self.wait_for_copies(cx, ack, &leader, at.as_ref())).await {
                Replicated::Yes => {}
                Replicated::Outbid => {
                    let outcome = WriteOutcome::ExecutedByStaleLeader;
                    return ResponseCheck::Fail(Reason::LeaderChanged, Some(outcome));
                }
                Replicated::Late if ack.accepts_late => {
                    response.head.status = StatusCode::ACCEPTED;
                    let outcome = HeaderValue::from_static(WriteOutcome::ExecutedUnreplicated.name());
                    response.head.headers.insert(OUTCOME, outcome);
                }
                Replicated::Late => {
                    let outcome = WriteOutcome::ExecutedUnreplicated;
                    return ResponseCheck::Fail(Reason::Unreplicated, Some(outcome));
                }
            }
            // The leader may have changed during the wait.
            if let Some(lost) = self.lost_with(&leader) {
                return lost;
            }
        }
        if let Some(session) = &mut self.session {
            let past = session.wrote(&self.leadership, Some(leader.epoch), at);
            if past == Past::Lost {
                self.mark_reset(cx, cluster);
            }
        }
        ResponseCheck::Pass
    }

    /// Asks the leader for its state once more; true if it responds, and still leads.
    async fn still_leads(&self, cx: &RequestCx, leader: &Leader) -> bool {
        let has_responded = self.ask_position(cx, leader.member).await.is_some();
        let view = &self.leadership.group.snapshot().view;
        has_responded && view.is_led_by(leader, cx.worker.tools.wheel.now())
    }

    /// Fails a write that a former leader has acknowledged: what only that one has is lost.
    fn lost_with(&self, leader: &Leader) -> Option<ResponseCheck> {
        let highest = self.leadership.group.snapshot().view.highest_like(leader.epoch);
        match judge_ack(leader.epoch, highest, self.leadership.settings.durability) {
            Judged::Pass => None,
            Judged::Quarantine(outcome) => Some(ResponseCheck::Fail(Reason::LeaderChanged, Some(outcome))),
        }
    }

    async fn wait_for_copies(
        &self,
        cx: &RequestCx,
        ack: WriteAck,
        leader: &Leader,
        at: Option<&(Lineage, Position)>,
    ) -> Replicated {
        // Without a position it is unknown which replicas have the write.
        let Some((lineage, position)) = at else {
            return Replicated::Late;
        };
        let wheel = &cx.worker.tools.wheel;
        let until = wheel.now().plus(ack.within).min(self.routing.deadline);
        let group = &self.leadership.group;
        let copies = ack.copies.of(group.snapshot().view.members.len());
        group
            .replicated(leader, (*lineage, position), copies, until, wheel)
            .await
    }

    /// Checks what a read has shown.
    async fn check_read(
        &mut self,
        cx: &mut RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> ResponseCheck {
        let snapshot = self.leadership.group.snapshot();
        let level = self.routing.policy.level;
        let leader = self.routing.leader();
        if leader.is_some_and(|leader| self.is_outdated_read(&leader, &snapshot)) {
            return ResponseCheck::Again(Reason::LeaderChanged);
        }
        let member = snapshot.member(index, cluster.endpoints[index].state.id);
        let is_session = self.session.is_some() && level.is_session();
        let is_unproven = *self.routing.basis() == Basis::Unproven;
        let (Some(member), true) = (member, is_session || is_unproven) else {
            return ResponseCheck::Pass;
        };
        let named = self.named_position(cx, response).await;
        let lineage = lineage_of(&snapshot, member);
        if is_unproven && !self.is_covered(&snapshot, lineage.zip(named.as_ref())) {
            self.routing.lacked(member);
            return ResponseCheck::Again(Reason::Behind);
        }
        if !is_session {
            return ResponseCheck::Pass;
        }
        let at = match lineage.zip(named) {
            Some(at) => Some(at),
            None => self.ask_position(cx, member).await,
        };
        let epoch = leader.map(|leader| leader.epoch);
        let Some(session) = &mut self.session else {
            return ResponseCheck::Pass;
        };
        let past = match at {
            Some(at) => session.read(&self.leadership, epoch, at),
            // Only the leader is certain not to be behind what has just been shown.
            None if self.leadership.reports_positions() => session.wrote(&self.leadership, epoch, None),
            None => Past::Kept,
        };
        if past == Past::Lost {
            self.mark_reset(cx, cluster);
            if self.is_strict() {
                return ResponseCheck::Fail(self.turn_away(cx, cluster).await, None);
            }
        }
        ResponseCheck::Pass
    }

    /// True if a state has what the read needs.
    fn is_covered(&self, snapshot: &GroupSnapshot, at: Option<(Lineage, &Position)>) -> bool {
        match (self.routing.need(needed(self.session.as_deref())), at) {
            (Need::Nothing, _) => true,
            (Need::Position(lineage, position), Some(at)) => {
                snapshot.view.forks.satisfies(at, (lineage, position)) == Covers::Covered
            }
            (Need::Position(..), None) | (Need::Leader, _) => false,
        }
    }

    /// Reads the position that a response names.
    async fn named_position(&self, cx: &RequestCx, response: &mut UpstreamResponse) -> Option<Position> {
        let place = self.position_in.as_ref()?;
        let body = match place.is_in_content() {
            true => Box::pin(response.rest.gather(cx, PEEK)).await,
            false => None,
        };
        let body = body.and_then(|body| serde_json::from_slice(&body).ok());
        let text = place.read(&response.head.headers, body.as_ref())?;
        question::position(self.leadership.position_type(), &text)
    }

    /// Asks a member for its position.
    async fn ask_position(&self, cx: &RequestCx, member: Member) -> Option<(Lineage, Position)> {
        if !self.leadership.reports_positions() {
            return None;
        }
        let wheel = &cx.worker.tools.wheel;
        let now = wheel.now();
        let until = now.plus(ASK_WITHIN).min(self.routing.deadline);
        Box::pin(self.leadership.group.position_after(member, now, until, wheel)).await
    }
}

fn lineage_of(snapshot: &GroupSnapshot, member: Member) -> Option<Lineage> {
    let known = snapshot
        .view
        .member(member)
        .and_then(|known| known.position.as_ref());
    known.map(|(lineage, _)| *lineage).or(snapshot.view.lineage)
}
