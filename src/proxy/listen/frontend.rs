//! The HTTP service of one connection, which gives each request the current snapshot.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::Reason;
use bellwether_core::status::FullConnection;
use bytes::Bytes;
use http::{Response, Version};

use super::followed::{FollowedListener, ViewCache};
use super::{ListenerCounts, load_reports};
use crate::callers::HttpCaller;
use crate::forward::body::Body;
use crate::forward::login::ConnectionLogins;
use crate::request::permit::ConnectionPermit;
use crate::request::view::{ConnectionView, Extent};
use crate::request::{record, steps};
use crate::worker::Worker;
use bellwether_message::forwarded::Trust;
use bellwether_net::PeerInfo;
use bellwether_net::tls::Alpn;
use bellwether_snapshot::Listener;
use bellwether_snapshot::cell::World;
use bellwether_snapshot::mesh::{DirectCall, MeshConnection};
use bellwether_wire::{Inbound, LocalFuture, Refusal, Reply, Service};

/// Service of one downstream connection.
#[derive(Debug)]
pub(crate) struct Frontend {
    worker: Rc<Worker>,
    peer: Rc<PeerInfo>,
    counts: Arc<ListenerCounts>,
    pub(super) is_http2: bool,
    /// Set for a sidecar's connection to an address that is no Service's.
    pub(super) direct: Option<Rc<DirectCall>>,
    listener: Rc<FollowedListener>,
    cache: Rc<ViewCache>,
    logins: Rc<ConnectionLogins>,
    role: Option<Rc<MeshConnection>>,
    caller: Option<Rc<HttpCaller>>,
}

impl Frontend {
    /// Creates the service of a connection that was accepted by `listener` of `world`, and its permission, which has to be
    /// polled for as long as it is served.
    pub(crate) fn new(
        worker: Rc<Worker>,
        world: World,
        listener: Arc<Listener>,
        peer: PeerInfo,
        role: Option<Rc<MeshConnection>>,
        counts: Arc<ListenerCounts>,
    ) -> (Self, Box<ConnectionPermit>) {
        let peer = Rc::new(peer);
        let permit = ConnectionPermit::new(&worker, Arc::clone(&listener), Rc::clone(&peer), false);
        let caller = HttpCaller::new(&worker, &listener, &peer, role.as_deref());
        let frontend = Self {
            listener: worker.reviews.listeners.follow(world, listener),
            worker,
            peer,
            counts,
            is_http2: false,
            direct: None,
            cache: Rc::default(),
            logins: Rc::default(),
            role,
            caller,
        };
        (frontend, permit)
    }

    /// Returns the current snapshot. A connection whose listener has left the configuration keeps the last one that had it.
    fn view(&self) -> Rc<ConnectionView> {
        let current = self.worker.reader.current();
        if let Some((world, view)) = &*self.cache.borrow()
            && Rc::ptr_eq(world, &current)
            && view.own_services.as_ref().is_none_or(|own| !own.have_changed())
        {
            return Rc::clone(view);
        }
        self.new_view(current)
    }

    #[inline(never)]
    fn new_view(&self, current: World) -> Rc<ConnectionView> {
        let (world, listener) = self.listener.update(&current);
        let client = (self.peer.client()).map_or(IpAddr::from([127, 0, 0, 1]), |address| address.ip());
        let view = ConnectionView::new(
            &world,
            listener,
            &self.peer,
            client,
            Arc::clone(&self.counts),
            Rc::clone(&self.logins),
            self.role.clone(),
        );
        let view = Rc::new(ConnectionView {
            caller: self.caller.clone(),
            extent: Extent::Followed {
                version: self.worker.reader.version(),
            },
            ..view
        });
        self.listener.fill(&self.cache, current, Rc::clone(&view));
        view
    }
}

impl Service for Frontend {
    type Body = Body;

    fn call(&self, inbound: Inbound) -> LocalFuture<Reply<Body>> {
        match &self.direct {
            None if self.counts.load.concerns(&inbound.request.headers) => {
                load_reports::serve(&self.worker, self.view(), &self.peer, &self.counts, inbound)
            }
            None => steps::serve(&self.worker, self.view(), &self.peer, inbound),
            Some(call) => crate::outgoing::serve(&self.worker, call, self.view(), &self.peer, inbound),
        }
    }

    fn refuse(&self, refusal: Refusal) -> Response<Bytes> {
        let view = self.view();
        let reason = match refusal {
            Refusal::HeadTimeout => Reason::ClientTimeout,
            Refusal::Malformed(_) => Reason::ClientProtocol,
            Refusal::Head(error) => match error.status().as_u16() {
                414 => Reason::UriTooLong,
                431 => Reason::HeadersTooLarge,
                _ => Reason::ClientProtocol,
            },
        };
        let version = match self.peer.tls.as_ref().and_then(|tls| tls.alpn) {
            Some(Alpn::Http3) => Version::HTTP_3,
            _ if self.is_http2 => Version::HTTP_2,
            _ => Version::default(),
        };
        record::record_refusal(&self.worker, &view, version, reason, refusal.name())
    }

    fn leaves_when_announced(&self) -> bool {
        let view = self.view();
        view.listener()
            .is_some_and(|listener| listener.inbound_mesh().is_some())
    }

    fn announces_keep_alive(&self) -> bool {
        let view = self.view();
        // A captured caller without TLS has no sidecar, and is to see the application's response.
        view.listener().is_some_and(|listener| {
            listener.names_peer && (listener.capture.is_none() || self.peer.tls.is_some())
        })
    }

    fn report_stream_limit(&self, limit: u32) {
        let view = self.view();
        if let Some(listener) = view.listener() {
            let full = FullConnection::new(view.client, limit, self.worker.tools.wheel.now());
            listener.metrics.note_full_connection(full);
        }
    }

    fn takes_backslashes(&self) -> bool {
        let view = self.view();
        view.listener().is_some_and(|listener| listener.capture.is_some())
    }

    fn is_shared(&self) -> bool {
        self.view().hop.trust() == Trust::Trusted
    }

    fn is_trusted(&self) -> bool {
        self.view().hop.trust() != Trust::Untrusted
    }
}
