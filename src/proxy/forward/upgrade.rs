//! Upgrades of connections to another protocol.
//!
//! A tunnel opens only after the endpoint has agreed (101 in HTTP/1.1, 200 to an extended CONNECT in HTTP/2). Until then
//! the request is like any other. WebSocket is translated between the two protocols (RFC 8441).
//!
//! Invariant: a tunnel never leads to an endpoint that goes on reading HTTP, because those requests would pass no route. The
//! exceptions are `Listener::passes_h2c` and `Listener::passes_connect`.

use std::task::{Context, Waker};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_core::{Phase, Reason};
use http::{HeaderValue, Method, StatusCode, Version, header};

use crate::forward::attempt_guard::AttemptGuard;
use crate::forward::body::Body;
use crate::forward::request_head::UpstreamRequest;
use crate::leader::tie::Tie;
use crate::request::cx::RequestCx;
use crate::request::release::ReleaseSignal;
use crate::worker::Worker;
use bellwether_cluster::exchange::{Checkout, Exchange};
use bellwether_headers::Headers;
use bellwether_message::hygiene::WEBSOCKET;
use bellwether_net::wheel::Wheel;
use bellwether_telemetry::Direction;
use bellwether_wire::tunnel::{self, Carried, TunnelDecision, TunnelEnd, TunnelObserver};
use bellwether_wire::websocket::{self, Frames};
use bellwether_wire::{DrainMember, Reply, ResponseParts, Tunnel};

/// An upgrade that is translated between the protocols of client and endpoint.
#[derive(Debug)]
pub(crate) struct Translated {
    pub(crate) headers: Headers,
    way: TranslationWay,
}

#[derive(Debug)]
enum TranslationWay {
    /// `Upgrade: websocket` becomes extended CONNECT; holds the accept value that the client expects.
    Up { accept: Option<HeaderValue> },
    /// Extended CONNECT becomes `Upgrade: websocket`.
    Down,
}

/// True if the upgrade is dropped and the request is sent as an ordinary one. HTTP/1.1 clients offer upgrades that a
/// service may ignore (RFC 9110 §7.8), and HTTP/2 cannot express them. A client that asks for a WebSocket has no use for
/// anything else.
pub(crate) fn may_ignore(request: &UpstreamRequest<'_>, checkout: &Checkout) -> bool {
    let is_offer = |protocol: &HeaderValue| !request.extended && protocol != WEBSOCKET;
    checkout.is_http2() && request.method != Method::CONNECT && request.upgrade.is_some_and(is_offer)
}

/// Translates the upgrade for an endpoint of the other protocol; none if it can be sent as it is.
pub(crate) fn translate(request: &UpstreamRequest<'_>, http2: bool, worker: &Worker) -> Option<Translated> {
    request.upgrade?;
    match (request.extended, http2) {
        (true, true) | (false, false) => None,
        (false, true) => {
            let mut headers = request.headers.clone();
            let key = headers.take(header::SEC_WEBSOCKET_KEY);
            let accept = key.and_then(|key| HeaderValue::from_str(&accept_value(key.as_bytes())).ok());
            Some(Translated {
                headers,
                way: TranslationWay::Up { accept },
            })
        }
        (true, false) => {
            let mut headers = request.headers.clone();
            let mut nonce = [0; 16];
            let mut rng = worker.rng.borrow_mut();
            nonce[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
            nonce[8..].copy_from_slice(&rng.next_u64().to_be_bytes());
            if let Ok(key) = HeaderValue::from_str(&BASE64_STANDARD.encode(nonce)) {
                headers.insert(header::SEC_WEBSOCKET_KEY, key);
            }
            headers.insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            // Hand-written servers of WebSocket know only the spelling of browsers.
            headers.capitalize();
            Some(Translated {
                headers,
                way: TranslationWay::Down,
            })
        }
    }
}

impl Translated {
    /// Translates the response back for the client.
    pub(crate) fn answer(&self, head: &mut ResponseParts) {
        match &self.way {
            TranslationWay::Up { accept } if head.status.is_success() => {
                head.status = StatusCode::SWITCHING_PROTOCOLS;
                head.headers
                    .insert(header::UPGRADE, HeaderValue::from_static("websocket"));
                if let Some(accept) = accept {
                    head.headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept.clone());
                }
                head.headers.capitalize();
            }
            TranslationWay::Down if head.status == StatusCode::SWITCHING_PROTOCOLS => {
                head.status = StatusCode::OK;
                head.headers.remove(header::SEC_WEBSOCKET_ACCEPT);
            }
            // The endpoint has ignored the offer and goes on reading HTTP, but to the client a 2xx means an open tunnel.
            TranslationWay::Down if head.status.is_success() => head.status = StatusCode::FORBIDDEN,
            TranslationWay::Up { .. } | TranslationWay::Down => {}
        }
    }
}

/// True if the endpoint has accepted the upgrade, in the client's protocol.
pub(crate) fn is_accepted(cx: &RequestCx, head: &ResponseParts) -> bool {
    match cx.method {
        Method::CONNECT => head.status.is_success(),
        _ => cx.version != Version::HTTP_2 && head.status == StatusCode::SWITCHING_PROTOCOLS,
    }
}

/// Ends an upgraded connection when it may no longer stay at its member, and when a drain has run out of time.
struct UpgradeObserver {
    tie: Option<Box<Tie>>,
    /// Bytes of the endpoint.
    received: u64,
    /// Held until the close frames are sent, because the worker waits for that.
    cut_off: DrainMember,
    wheel: Wheel,
    /// Frames of both directions, if the protocol is WebSocket.
    frames: Option<WebSocketFrames>,
    /// Task that waits for the end of a frame before it ends the tunnel.
    ending: Option<Waker>,
    /// Reason why the observer has ended the tunnel.
    reason: Option<Reason>,
}

#[derive(Default)]
struct WebSocketFrames {
    to_client: Frames,
    to_endpoint: Frames,
}

impl UpgradeObserver {
    /// Sends a close frame to each side that can take one. A former leader gets nothing any more.
    async fn close(&self, mut client: Tunnel, endpoint: Tunnel, mask: [u8; 4]) {
        let (Some(frames), Some(reason)) = (&self.frames, self.reason) else {
            return;
        };
        let (code, endpoint) = match reason {
            Reason::Draining => (websocket::GOING_AWAY, Some(endpoint)),
            Reason::Denied => (websocket::POLICY_VIOLATION, Some(endpoint)),
            _ => {
                drop(endpoint);
                (websocket::SERVICE_RESTART, None)
            }
        };
        let to_client = async {
            if frames.to_client.may_close() {
                client.farewell(websocket::close(code), &self.wheel).await;
            }
        };
        let to_endpoint = async {
            if let Some(mut endpoint) = endpoint.filter(|_| frames.to_endpoint.may_close()) {
                endpoint
                    .farewell(websocket::masked_close(code, mask), &self.wheel)
                    .await;
            }
        };
        tokio::join!(to_client, to_endpoint);
    }
}

impl TunnelObserver for UpgradeObserver {
    fn wish(&mut self, task: &mut Context<'_>) -> TunnelDecision {
        if let Some(reason) = self
            .tie
            .as_mut()
            .and_then(|tie| tie.poll_ended(task, self.received))
        {
            self.reason = Some(reason);
        } else if self.cut_off.poll_draining(task) {
            match &self.frames {
                Some(frames) if !frames.to_client.is_between() => self.ending = Some(task.waker().clone()),
                _ => self.reason = Some(Reason::Draining),
            }
        }
        match self.reason {
            Some(_) => TunnelDecision::End,
            None => TunnelDecision::GoOn,
        }
    }

    fn holds_bytes(&self) -> bool {
        self.tie.as_ref().is_some_and(|tie| tie.waits())
    }

    fn moved(&mut self, carried: Carried) {
        self.received = carried.down;
        if let Some(task) = self.ending.take() {
            task.wake();
        }
    }

    fn said(&mut self, bytes: &[u8]) {
        if let Some(frames) = &mut self.frames {
            frames.to_client.pass(bytes);
        }
    }

    fn client_said(&mut self, bytes: &[u8]) {
        if let Some(frames) = &mut self.frames {
            frames.to_endpoint.pass(bytes);
        }
    }
}

/// Also ends a tunnel when its permission is withdrawn.
struct PermittedTunnel<'a> {
    cx: &'a mut RequestCx,
    release: ReleaseSignal,
    observer: &'a mut UpgradeObserver,
}

impl TunnelObserver for PermittedTunnel<'_> {
    fn wish(&mut self, task: &mut Context<'_>) -> TunnelDecision {
        if let Some(mut permit) = self.cx.permit.take() {
            if permit.is_withdrawn(self.cx, task) {
                self.observer.reason = Some(Reason::Denied);
                return TunnelDecision::End;
            }
            self.cx.permit = Some(permit);
        }
        self.release.poll(self.cx, task);
        self.observer.wish(task)
    }

    fn holds_bytes(&self) -> bool {
        self.observer.holds_bytes()
    }

    fn moved(&mut self, carried: Carried) {
        self.observer.moved(carried);
    }

    fn said(&mut self, bytes: &[u8]) {
        self.observer.said(bytes);
    }

    fn client_said(&mut self, bytes: &[u8]) {
        self.observer.client_said(bytes);
    }
}

/// Response that opens the tunnel.
pub(crate) fn reply(
    protocol: &HeaderValue,
    head: ResponseParts,
    exchange: Exchange,
    mut guard: AttemptGuard,
    idle: Option<Duration>,
    mut cx: Box<RequestCx>,
) -> Reply<Body> {
    cx.phase.set(Phase::Upgrade);
    guard.switched();
    // Servers with a fixed number of workers hand an upgraded connection to an event loop, so it must not keep their requests out.
    let (cluster, index) = guard.endpoint();
    let open = cluster.open_tunnel(index);
    cx.upstream.seat = None;
    drop(guard.hand_over_seat(index));
    cx.time.timer.clear();
    let is_websocket = protocol.as_bytes().eq_ignore_ascii_case(b"websocket");
    let start = Box::new(move |mut client: Tunnel| -> bellwether_wire::LocalFuture<()> {
        Box::pin(async move {
            let Some((mut endpoint, _counted)) = exchange.into_tunnel() else {
                return;
            };
            let wheel = cx.worker.tools.wheel.clone();
            let mut observer = UpgradeObserver {
                tie: cx.tie.take(),
                received: 0,
                cut_off: cx.worker.cut_off.join(),
                wheel: wheel.clone(),
                frames: is_websocket.then(WebSocketFrames::default),
                ending: None,
                reason: None,
            };
            let mut permitted = PermittedTunnel {
                cx: &mut cx,
                release: ReleaseSignal::default(),
                observer: &mut observer,
            };
            let (carried, ended) =
                tunnel::copy(&mut client, &mut endpoint, &wheel, idle, &mut permitted).await;
            drop(permitted);
            cx.record.bytes_out = carried.down;
            // The end of the request counts the other direction.
            let (cluster, index) = guard.endpoint();
            cluster.count_zone_bytes(index, cx.worker.id, Direction::Sent, carried.up);
            match (observer.reason, ended) {
                (Some(reason), _) => cx.end(reason),
                (None, TunnelEnd::Idle) => cx.end(Reason::StreamIdle),
                (None, _) => cx.complete(),
            }
            guard.succeed();
            drop(open);
            let [a, b, c, d, ..] = cx.worker.rng.borrow_mut().next_u64().to_be_bytes();
            // Logged now, because the worker may not wait until the peers have closed.
            drop(cx);
            Box::pin(observer.close(client, endpoint, [a, b, c, d])).await;
        })
    });
    Reply {
        head,
        body: Body::none(),
        tunnel: Some(start),
        idle,
    }
}

/// `Sec-WebSocket-Accept` for a key (RFC 6455 §4.2.2).
fn accept_value(key: &[u8]) -> String {
    const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
    let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY);
    context.update(key);
    context.update(GUID);
    BASE64_STANDARD.encode(context.finish().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_value_is_that_of_the_rfc() {
        assert_eq!(
            accept_value(b"dGhlIHNhbXBsZSBub25jZQ=="),
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
    }
}
