//! One request to one member of a replicated cluster, up to its complete response.

use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bellwether_core::shed::Priority;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body::Body as _;

use super::prepared::PreparedRequest;
use crate::transaction::{InternalRequest, NoConnections, RequestPath};
use crate::worker::Worker;
use bellwether_headers::Headers;
use bellwether_message::edits::HeaderEdits;
use bellwether_net::PeerInfo;
use bellwether_snapshot::replication::{ReplicatedCluster, endpoints_of};
use bellwether_snapshot::{Action, ClusterId, Route, Snapshot, Target};
use bellwether_wire::http1::target;
use bellwether_wire::{Early, Inbound, ReceivedRequest, Reply, RequestBody};

/// Maximum size of a copied write, and of a response.
pub(super) const MAX_BODY: usize = 32 << 20;

/// Sends requests to the members of one cluster.
#[derive(Clone)]
pub(super) struct MemberSender {
    pub(super) worker: Rc<Worker>,
    pub(super) path: RequestPath,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) cluster: Arc<ReplicatedCluster>,
}

/// A request without a complete response.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemberFailure {
    pub(super) reason: Reason,
    pub(super) may_have_acted: bool,
    /// Status of a response whose body broke off or is too large.
    pub(super) status: Option<StatusCode>,
}

impl MemberFailure {
    pub(super) const fn unsent(reason: Reason) -> Self {
        Self {
            reason,
            may_have_acted: false,
            status: None,
        }
    }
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

impl From<MemberFailure> for NoResponse {
    fn from(failure: MemberFailure) -> Self {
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
    ) -> Result<Response<Bytes>, MemberFailure> {
        let request = self
            .address(member, request)
            .ok_or(MemberFailure::unsent(Reason::NoEndpoint))?;
        let Reply {
            mut head, mut body, ..
        } = (self.path)(request).await;
        if let Some(cx) = body.context()
            && let Some(reason) = cx.record.reason
        {
            return Err(MemberFailure {
                reason,
                may_have_acted: cx.may_have_acted(),
                status: None,
            });
        }
        let broken = |reason| MemberFailure {
            reason,
            may_have_acted: true,
            status: Some(head.status),
        };
        let mut content = Vec::new();
        while let Some(frame) = poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await {
            let frame = frame.or(Err(broken(Reason::UpstreamClosed)))?;
            content.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            if content.len() > MAX_BODY {
                return Err(broken(Reason::UpstreamProtocol));
            }
        }
        head.headers.remove(header::CONTENT_LENGTH);
        head.headers.remove(header::TRAILER);
        Ok(head.with_body(content.into()))
    }

    /// None if the member has no address.
    fn address(&self, member: &str, prepared: PreparedRequest) -> Option<InternalRequest> {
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
        let route = Route {
            action: Action::Forward(Target::Among(ClusterId(0), endpoints)),
            request_headers: HeaderEdits::default(),
            // The client's request has passed the overload guard already.
            ..routes.route(&self.cluster.route_name, prepared.timeout, Priority::Critical)
        };
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Some(InternalRequest {
            worker: Rc::clone(&self.worker),
            world: Rc::new(Arc::new(self.snapshot.for_step(route, &cluster.name))),
            listener: Arc::clone(&routes.listener),
            peer: PeerInfo {
                peer: nowhere.into(),
                local: nowhere.into(),
                tls: None,
                proxied: None,
            },
            crowd: Arc::new(NoConnections),
            logins: Rc::default(),
            inbound: Inbound {
                request: Box::new(request),
                early: Early::None,
            },
        })
    }
}
