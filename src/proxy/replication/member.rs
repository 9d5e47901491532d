//! One request to one member of a replicated cluster, up to its complete response.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bellwether_core::shed::Priority;
use bytes::Bytes;
use http::{Response, header};

use super::prepared::PreparedRequest;
use crate::request::subrequest::{Subrequest, SubrequestFailure};
use crate::worker::Worker;
use bellwether_headers::Headers;
use bellwether_snapshot::replication::{ReplicatedCluster, endpoints_of};
use bellwether_snapshot::{Snapshot, Target};
use bellwether_wire::http1::target;
use bellwether_wire::{ReceivedRequest, RequestBody};

/// Maximum size of a copied write, and of a response.
pub(super) const MAX_BODY: usize = 32 << 20;

/// Sends requests to the members of one cluster.
#[derive(Clone)]
pub(super) struct MemberSender {
    pub(super) worker: Rc<Worker>,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) cluster: Arc<ReplicatedCluster>,
}

/// A request to a store that has no usable response.
pub(super) struct NoResponse {
    pub(super) why: String,
    pub(super) may_have_acted: bool,
}

impl NoResponse {
    pub(super) const fn unsent(why: String) -> Self {
        Self {
            why,
            may_have_acted: false,
        }
    }
}

impl From<SubrequestFailure> for NoResponse {
    fn from(failure: SubrequestFailure) -> Self {
        Self {
            why: failure.reason.name().to_owned(),
            may_have_acted: failure.may_have_acted,
        }
    }
}

impl MemberSender {
    pub(super) async fn send(
        &self,
        member: &str,
        request: PreparedRequest,
    ) -> Result<Response<Bytes>, SubrequestFailure> {
        let request = self
            .address(member, request)
            .ok_or(SubrequestFailure::unsent(Reason::NoEndpoint))?;
        let mut response = request.fetch(&self.worker, &self.snapshot, MAX_BODY).await?;
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.headers_mut().remove(header::TRAILER);
        Ok(response)
    }

    /// None if the member has no address.
    fn address(&self, member: &str, prepared: PreparedRequest) -> Option<Subrequest> {
        let routes = &self.snapshot.replication.as_ref()?.routes;
        let cluster = self.snapshot.cluster(self.cluster.id)?;
        let endpoints = endpoints_of(cluster, member);
        let authority = &cluster.endpoints[endpoints.iter().next()?.index()].authority;
        let (uri, written) = target::read(prepared.target.as_bytes())?;
        let mut request = ReceivedRequest {
            method: prepared.method,
            uri: uri.try_into().ok()?,
            written: Some(written),
            headers: Headers::from(&prepared.headers),
            body: RequestBody::Full(prepared.body),
            ..ReceivedRequest::default()
        };
        if !request.headers.contains_key(header::HOST) {
            request.headers.append(header::HOST, authority);
        }
        let target = Target::Among(self.cluster.id, endpoints);
        Some(Subrequest {
            sender: "(replication)",
            // The client's request has passed the overload guard already.
            route: routes.route(
                &self.cluster.route_name,
                target,
                prepared.timeout,
                Priority::Critical,
            ),
            client: Ipv4Addr::UNSPECIFIED.into(),
            logins: Rc::default(),
            request: Box::new(request),
        })
    }
}
