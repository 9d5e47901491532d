//! Responses by which a member refuses a request, because it does not lead or is behind.
//!
//! A refusal proves that nothing was executed, so the request may go to another member. A replica's server error proves less, but
//! a read may be repeated; see [`super::writing_reads`].

use crate::forward::attempt::UpstreamResponse;
use crate::leader::GroupRequest;
use crate::request::cx::RequestCx;
use bellwether_cluster::Cluster;
use bellwether_cluster::group::refusals::{self, MemberRefusal, Needs};
use bellwether_headers::HeaderFlags;
use bellwether_message::grpc::is_grpc;
use bellwether_snapshot::Route;

impl GroupRequest {
    /// True if a response can refuse the request at all.
    pub(crate) fn may_be_refused(&self, response: &UpstreamResponse) -> bool {
        let head = &response.head;
        let refusals = &self.placement.leadership().refusals;
        refusals.may_be(head.status, &head.headers)
            || match self.placement.routing().leader() {
                Some(_) => self.is_ambiguous || head.headers.has(HeaderFlags::GRPC),
                None => !refusals.behind.is_empty() && is_grpc(&head.headers),
            }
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
        let refusals = &self.placement.leadership().refusals;
        let rest = &mut response.rest;
        let mut content = None;
        match refusals.needs(response.head.status, &response.head.headers) {
            Needs::Nothing => {}
            Needs::Trailers => rest.peek(cx, &route.failure_when).await,
            Needs::Content(length) => content = rest.gather(cx, length).await,
        }
        // gRPC reports a server error in its own status, which may follow the head.
        let is_call_to_replica = is_grpc(&response.head.headers)
            && cluster.settings.learns_writing_reads
            && self.placement.routing().leader().is_none();
        if is_call_to_replica {
            rest.peek(cx, &route.failure_when).await;
        }
        let of_call = (is_call_to_replica && rest.attempt.has_failed()).then_some(MemberRefusal::Behind);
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
            false => refusals.read(answer, index, &cluster.endpoints).or(of_call)?,
        };
        // No member has more than the leader, which must not get the request twice.
        let is_behind = refusal == MemberRefusal::Behind;
        let is_followed =
            self.placement.follows(refusal) && !(is_behind && self.placement.leads(cluster, index));
        if is_followed && is_behind && cluster.settings.learns_writing_reads {
            return self
                .failed_on_replica(cx, cluster, index, response)
                .then_some(refusal);
        }
        let sent = self.placement.routing().leader().map(|leader| leader.epoch);
        if is_followed && let Some(epoch) = refusals::seen_epoch_after(answer.headers, sent) {
            self.placement
                .leadership()
                .group
                .refused_for(epoch, cx.worker.tools.wheel.now());
        }
        let may_write = !is_behind || answer.status == http::StatusCode::INTERNAL_SERVER_ERROR;
        self.was_refused |= is_followed && may_write && self.placement.routing().leader().is_none();
        is_followed.then_some(refusal)
    }
}
