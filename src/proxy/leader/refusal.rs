//! Attempts that an endpoint did not execute: it could not be reached, does not lead, or is behind.
//!
//! A refusal proves that nothing was executed, so the request may go to another member. The result of the attempt is
//! reported to the group, which then probes its members.

use bellwether_core::Moment;
use bellwether_core::group::GroupEvent;

use crate::forward::attempt::UpstreamResponse;
use crate::leader::GroupRequest;
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::refusals::{self, MemberRefusal, Needs};
use bellwether_headers::HeaderFlags;
use bellwether_snapshot::Route;

impl GroupRequest {
    /// Records a failed connection to an endpoint, for an attempt begun at this moment.
    pub(crate) fn unreachable(&mut self, cx: &RequestCx, cluster: &Cluster, index: usize, at: Moment) {
        if let Some(pass) = self.pass.take() {
            pass.failed();
        }
        let snapshot = self.leadership.group.snapshot();
        let Some(member) = snapshot.member(index, cluster.endpoints[index].state.id) else {
            return;
        };
        self.routing.unreachable(member);
        self.leadership
            .apply(GroupEvent::ConnectFailed(member, at), cx.worker.tools.wheel.now());
    }

    /// True if a response can refuse the request at all.
    pub(crate) fn may_be_refused(&self, response: &UpstreamResponse) -> bool {
        let head = &response.head;
        self.leadership.refusals.may_be(head.status, &head.headers)
            || (self.routing.leader().is_some() && (self.is_ambiguous || head.headers.has(HeaderFlags::GRPC)))
    }

    /// Reads a refusal for which another member is asked; none if the response goes to the client.
    pub(crate) async fn refusal(
        &mut self,
        cx: &RequestCx,
        route: &Route,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> Option<MemberRefusal> {
        let refusals = &self.leadership.refusals;
        let rest = &mut response.rest;
        let mut content = None;
        match refusals.needs(response.head.status, &response.head.headers) {
            Needs::Nothing => {}
            Needs::Trailers => rest.peek(cx, &route.failure_when).await,
            Needs::Content(length) => content = rest.gather(cx, length).await,
        }
        let answer = refusals::PartialResponse {
            status: response.head.status,
            headers: &response.head.headers,
            content: content.as_deref().unwrap_or_default(),
            trailers: rest.first_trailers(),
        };
        let looks_read_only = refusals.looks_read_only(answer.content);
        self.is_ambiguous = looks_read_only && self.may_return_value;
        let refusal = match looks_read_only && !self.may_return_value {
            true => MemberRefusal::NotLeader(None),
            false => refusals.read(answer, index, &cluster.endpoints)?,
        };
        let now = cx.worker.tools.wheel.now();
        let is_followed = match refusal {
            MemberRefusal::NotLeader(_) => {
                let snapshot = self.leadership.group.snapshot();
                self.routing.follows_not_leader(&snapshot.view, now)
            }
            MemberRefusal::Behind => self.routing.follows_behind(),
        };
        if is_followed && let Some(epoch) = refusals::seen_epoch(answer.headers) {
            self.leadership.group.refused_for(epoch, now);
        }
        is_followed.then_some(refusal)
    }

    /// Records that an endpoint refused an attempt that was sent at this moment.
    pub(crate) fn refused(
        &mut self,
        cx: &RequestCx,
        cluster: &Cluster,
        index: usize,
        refusal: MemberRefusal,
        sent_at: Moment,
    ) {
        if let Some(pass) = self.pass.take() {
            pass.failed();
        }
        let MemberRefusal::NotLeader(hint) = refusal else {
            return self.routing.was_behind();
        };
        let snapshot = self.leadership.group.snapshot();
        let member = |index: usize| snapshot.member(index, cluster.endpoints[index].state.id);
        let now = cx.worker.tools.wheel.now();
        let by = member(index);
        if self.routing.refused(by, &snapshot.view, now)
            && let Some(by) = by
        {
            let hint = hint.and_then(member);
            self.leadership
                .apply(GroupEvent::Refused { by, hint, sent_at }, now);
        }
    }
}
