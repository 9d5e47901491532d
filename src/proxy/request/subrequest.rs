//! Requests of the proxy itself: steps of transactions, copies of writes, questions to login services.
//!
//! They bring their route, and then take the path of every other request. So they have load balancing, leaders, TLS, limits
//! and spans. Their route decides whether they are logged and exported as requests.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::Body as _;

use super::view::{ConnectionView, Extent, RequestSource};
use crate::forward::body::Body;
use crate::forward::login::ConnectionLogins;
use crate::worker::Worker;
use bellwether_message::forwarded::{Hop, Scheme, Trust};
use bellwether_net::PeerInfo;
use bellwether_snapshot::{Route, Snapshot};
use bellwether_wire::{Early, Inbound, LocalFuture, ReceivedRequest, Reply, RequestBody};

/// A request of the proxy itself.
pub(crate) struct Subrequest {
    /// Name that the log shows in place of a listener.
    pub(crate) sender: &'static str,
    pub(crate) route: Arc<Route>,
    /// Address of the client for which it is sent.
    pub(crate) client: IpAddr,
    /// Logins of the client's connection, if the request may log that in.
    pub(crate) logins: Rc<ConnectionLogins>,
    pub(crate) request: Box<ReceivedRequest<RequestBody>>,
}

/// A subrequest without a complete response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SubrequestFailure {
    pub(crate) reason: Reason,
    pub(crate) may_have_acted: bool,
    /// Status of a response whose body broke off (`upstream_closed`) or is too large (`upstream_protocol`).
    pub(crate) status: Option<StatusCode>,
}

impl SubrequestFailure {
    pub(crate) const fn unsent(reason: Reason) -> Self {
        Self {
            reason,
            may_have_acted: false,
            status: None,
        }
    }

    /// The failure, if the proxy has made this response and not an endpoint.
    pub(crate) fn of(body: &Body) -> Option<Self> {
        let cx = body.context()?;
        Some(Self {
            may_have_acted: cx.may_have_acted(),
            ..Self::unsent(cx.record.reason?)
        })
    }
}

impl Subrequest {
    /// Sends the request to the clusters of this snapshot, and waits for the response head.
    #[cold]
    pub(crate) fn send(self, worker: &Rc<Worker>, snapshot: &Arc<Snapshot>) -> LocalFuture<Reply<Body>> {
        let view = ConnectionView {
            snapshot: Arc::clone(snapshot),
            extent: Extent::Whole,
            source: RequestSource::Proxy(self.sender, self.route),
            hop: Hop::new(self.client, Scheme::Http, 0, Trust::Trusted),
            client: self.client,
            facts: bellwether_route::ConnectionFacts::default(),
            client_cert: None,
            role: None,
            caller: None,
            outgoing: None,
            of_host: Default::default(),
            own_services: None,
            logins: self.logins,
            last_host: std::cell::RefCell::default(),
            last_token: std::cell::RefCell::default(),
            has_extras: super::extras::are_needed(snapshot, None),
        };
        let inbound = Inbound {
            request: self.request,
            early: Early::None,
        };
        super::steps::serve(worker, Rc::new(view), &peer_at(self.client), inbound)
    }

    /// Sends the request, and reads a response of at most `limit` bytes.
    pub(crate) async fn fetch(
        self,
        worker: &Rc<Worker>,
        snapshot: &Arc<Snapshot>,
        limit: usize,
    ) -> Result<Response<Bytes>, SubrequestFailure> {
        let Reply { head, mut body, .. } = self.send(worker, snapshot).await;
        if let Some(failure) = SubrequestFailure::of(&body) {
            return Err(failure);
        }
        let broken = |reason| SubrequestFailure {
            reason,
            may_have_acted: true,
            status: Some(head.status),
        };
        let mut content = Vec::new();
        while let Some(frame) = poll_fn(|task| Pin::new(&mut body).poll_frame(task)).await {
            let frame = frame.or(Err(broken(Reason::UpstreamClosed)))?;
            content.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            if content.len() > limit {
                return Err(broken(Reason::UpstreamProtocol));
            }
        }
        Ok(head.with_body(content.into()))
    }
}

/// A peer of which only the address is known.
pub(super) fn peer_at(client: IpAddr) -> Rc<PeerInfo> {
    let address = SocketAddr::new(client, 0);
    Rc::new(PeerInfo {
        peer: address.into(),
        local: address.into(),
        tls: None,
        proxied: None,
    })
}
