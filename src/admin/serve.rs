//! Accepts connections on the admin listener, and serves a router on them.
//!
//! The limits are small and fixed, because this listener is for a few operators, probes and scrapers. No client can block
//! it: heads must arrive in time, bodies are small, and new connections take the places of idle ones.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody as _;
use http::{HeaderMap, header};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

use super::caller::AdminCaller;
use super::context::AdminContext;
use super::seats::{MAX_CONNECTIONS, Seat, Seats};
use super::security::Rights;
use bellwether_net::tcp::{self, WorkerListener};
use bellwether_net::{Io, PeerInfo};

/// Time limit for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit from the beginning of the wait for a request to the end of its head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a head, in bytes.
const MAX_HEAD: usize = 32 * 1024;
/// Time limit for running responses after the order to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Least time between two log lines about a full listener.
const QUIET: Duration = Duration::from_secs(60);
/// Interval at which the permission of an open connection is checked.
const REVIEW: Duration = Duration::from_secs(1);

/// Marks a response that ends by itself although its length is unknown, so that it does not count as a stream.
#[derive(Debug, Clone, Copy)]
pub(super) struct Finite;

/// Serves until cancelled. Then it finishes the responses that are being sent, for two seconds at most.
///
/// Connections follow the current TLS settings and tokens of `rules`; without any they are plain and open.
pub async fn serve(
    listener: WorkerListener,
    router: Router,
    rules: Option<Arc<AdminContext>>,
    cancel: CancellationToken,
) {
    let mut seats = Seats::default();
    let mut quiet_until = Instant::now();
    let tracker = TaskTracker::new();
    let abort = CancellationToken::new();
    loop {
        let accepted = tokio::select! {
            () = cancel.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let (io, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, listener = %listener.local_addr(), "cannot accept operators' connections");
                let pause = if tcp::is_exhausted(&error) { 200 } else { 20 };
                sleep(Duration::from_millis(pause)).await;
                continue;
            }
        };
        if let Some(evicted) = seats.make_room().await
            && Instant::now() >= quiet_until
        {
            quiet_until = Instant::now() + QUIET;
            tracing::warn!(
                listener = %listener.local_addr(),
                client = evicted.client.map(tracing::field::display),
                "all {MAX_CONNECTIONS} connections are taken, so new ones replace idle ones of the client that has the most"
            );
        }
        let seat = seats.take(&peer);
        let (router, rules) = (router.clone(), rules.clone());
        let (cancel, abort) = (cancel.clone(), abort.clone());
        let leaving = seat.left.clone().drop_guard();
        tracker.spawn(async move {
            tokio::select! {
                () = abort.cancelled() => {}
                () = seat.evicted.cancelled() => {}
                () = connection(io, peer, router, rules, Arc::clone(&seat), cancel) => {}
            }
            drop(leaving);
        });
    }
    tracker.close();
    if timeout(STOP_TIMEOUT, tracker.wait()).await.is_err() {
        abort.cancel();
        tracker.wait().await;
    }
}

async fn connection(
    io: Io,
    mut peer: PeerInfo,
    router: Router,
    rules: Option<Arc<AdminContext>>,
    seat: Arc<Seat>,
    cancel: CancellationToken,
) {
    let caller = AdminCaller::of(&io, &peer, rules.as_deref()).await;
    let tls = rules.as_ref().and_then(|rules| rules.security.load().tls.clone());
    let io = match tls {
        None => io,
        Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(io, None)).await {
            Ok(Ok((io, info))) => {
                peer.tls = Some(info);
                io
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, peer = %peer.peer, "a TLS handshake on the admin listener failed");
                return;
            }
            Err(_) => return,
        },
    };
    let client = Arc::new(AdminClient {
        peer,
        caller,
        rules,
        seat,
        asked: Notify::new(),
        stream_token: Mutex::default(),
    });
    let asking = Arc::clone(&client);
    let service = tower::service_fn(move |request| Arc::clone(&asking).respond(router.clone(), request));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD)
        .max_header_size(MAX_HEAD)
        .serve_connection(TokioIo::new(io), TowerToHyperService::new(service));
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = client.withdrawn() => return,
        // A graceful shutdown closes a connection whose first request has not been read yet, even if it has already been
        // sent. So the first request is awaited, for as long as `serve` waits.
        () = async {
            cancel.cancelled().await;
            client.asked.notified().await;
        } => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an admin connection ended early");
    }
}

/// Client of one connection.
struct AdminClient {
    peer: PeerInfo,
    caller: AdminCaller,
    rules: Option<Arc<AdminContext>>,
    seat: Arc<Seat>,
    asked: Notify,
    /// `Authorization` of the last request, if its response is a stream.
    stream_token: Mutex<Option<HeaderMap>>,
}

impl AdminClient {
    /// Responds to a request. An error closes the connection.
    async fn respond(
        self: Arc<Self>,
        router: Router,
        request: http::Request<hyper::body::Incoming>,
    ) -> Result<axum::response::Response, &'static str> {
        self.asked.notify_one();
        self.seat.mark_used(false);
        *self.stream_token.lock() = None;
        if !self.is_permitted() {
            return Err("the client has lost its permission");
        }
        let lines = request.headers().get_all(header::AUTHORIZATION).iter();
        let token: HeaderMap = lines
            .map(|value| (header::AUTHORIZATION, value.clone()))
            .collect();
        let mut request = request.map(axum::body::Body::new);
        let caller = self.caller.of_request(request.headers());
        request.extensions_mut().insert(self.peer.clone());
        request.extensions_mut().insert(caller);
        let Ok(response) = router.oneshot(request).await;
        let is_stream =
            response.body().size_hint().exact().is_none() && response.extensions().get::<Finite>().is_none();
        self.seat.mark_used(is_stream);
        *self.stream_token.lock() = is_stream.then_some(token);
        Ok(response)
    }

    /// True if the certificate of the connection and the token of its stream are still accepted.
    fn is_permitted(&self) -> bool {
        let Some(rules) = &self.rules else { return true };
        let security = rules.security.load();
        let token = self.stream_token.lock();
        token
            .as_ref()
            .is_none_or(|token| security.rights(token) != Rights::Nothing)
            && security
                .tls
                .as_ref()
                .is_none_or(|tls| tls.check_client(self.peer.tls.as_ref()).is_ok())
    }

    async fn withdrawn(&self) {
        while self.is_permitted() {
            sleep(REVIEW).await;
        }
    }
}
