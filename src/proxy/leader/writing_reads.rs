//! A request's part in learning which [reads write](bellwether_consistency::group::writing_reads).

use bellwether_cluster::Cluster;
use bellwether_consistency::group::Operation;
use bellwether_consistency::group::writing_reads::{PathPattern, ReplicaError};
use bellwether_snapshot::Route;
use http::StatusCode;

use crate::forward::attempt::UpstreamResponse;
use crate::leader::GroupRequest;
use crate::request::cx::RequestCx;

/// What the response to a request can teach about its path pattern.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lesson {
    Nothing,
    /// It is taken for a read.
    Read(PathPattern),
    /// It has failed on a healthy replica, and is being repeated on the primary.
    Repeated(PathPattern),
    /// It is treated as a write, because others of its pattern have failed.
    Moved(PathPattern),
}

impl Lesson {
    /// Looks up a request that the rules of its route have classified as `operation`.
    pub(super) fn of(cx: &RequestCx, route: &Route, cluster: &Cluster, operation: Operation) -> Self {
        if operation != Operation::Read {
            if let Some(leadership) = &cluster.leadership
                && route.operation.fixed.is_some()
                && cx.method.is_safe()
            {
                let pattern = PathPattern::of(cx.uri.path(), cx.uri.query());
                leadership.group.writing_reads.forget(pattern);
            }
            return Self::Nothing;
        }
        let Some(reads) = cluster.writing_reads(&cx.method, &route.operation, &route.consistency) else {
            return Self::Nothing;
        };
        let pattern = PathPattern::of(cx.uri.path(), cx.uri.query());
        match reads.moves(pattern, cx.worker.tools.wheel.recent()) {
            true => Self::Moved(pattern),
            false => Self::Read(pattern),
        }
    }
}

impl GroupRequest {
    /// Judges a server error in front of a replica. True if the request is repeated on the primary; otherwise the error is treated
    /// like that of any other endpoint.
    pub(super) fn failed_on_replica(
        &mut self,
        cx: &RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &mut UpstreamResponse,
    ) -> bool {
        let attempt = &mut response.rest.attempt;
        // The error of a sidecar says that the application was not reached.
        if attempt.reported().is_some() {
            return false;
        }
        let (group, now) = (&self.placement.leadership().group, cx.worker.tools.wheel.recent());
        // In a failover, a read must not wait for the next primary while another replica could answer it.
        if let Lesson::Read(pattern) = self.lesson
            && group.snapshot().view.leader_at(now).is_none()
            && group.writing_reads.is_known_read(pattern, now)
        {
            return false;
        }
        match cluster.endpoints[index].state.replica_credit.failed(now) {
            ReplicaError::OfRequest => {
                if !cluster.settings.written.has_ejection_rule() {
                    attempt.excuse();
                }
                if let Lesson::Read(pattern) = self.lesson {
                    self.lesson = Lesson::Repeated(pattern);
                }
            }
            ReplicaError::RevealsInstance(since) => group.writing_reads.forget_since(since),
            _ => {}
        }
        self.was_refused = true;
        true
    }

    /// True for a write, and for a read that is being repeated on the primary because it has probably tried to write. Neither may
    /// run again once it may have been executed.
    pub(crate) fn may_write(&self) -> bool {
        self.is_write() || matches!(self.lesson, Lesson::Repeated(_))
    }

    /// Learns from the response that goes to the client.
    pub(crate) fn learn_from(
        &self,
        cx: &RequestCx,
        cluster: &Cluster,
        index: usize,
        response: &UpstreamResponse,
    ) {
        let status = response.head.status;
        let is_from_replica = cx.upstream.routed_to.is_some_and(|to| to.leader.is_none());
        if is_from_replica && !status.is_server_error() {
            cluster.endpoints[index].state.replica_credit.served();
        }
        // With other client errors, the handler has stopped before the point at which it might write.
        let is_served = status.as_u16() < 400 || status == StatusCode::NOT_FOUND;
        let reads = &self.placement.leadership().group.writing_reads;
        let now = cx.worker.tools.wheel.recent();
        match self.lesson {
            Lesson::Read(pattern) if is_from_replica && is_served => reads.served_by_replica(pattern, now),
            Lesson::Repeated(pattern) if !is_from_replica => {
                reads.repeated(pattern, cx.uri.path(), is_served, now);
            }
            Lesson::Moved(pattern) if is_served => reads.served_by_primary(pattern),
            _ => {}
        }
    }
}
