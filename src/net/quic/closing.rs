//! Bounds the connections that quinn keeps after their close.
//!
//! quinn keeps a closed connection, with its buffers, for three probe timeouts, to repeat the close if the client has missed it
//! (RFC 9000 §10.2). A client can stretch those to a minute and more, and no limit of the listener counts the connection any
//! longer. So only the latest ones are kept; a client of an earlier one gets a stateless reset instead.
//!
//! quinn has no call that ends this period. It is ended by showing the connection's task a clock at which all timers have expired.

#![expect(clippy::disallowed_types, reason = "quinn's traits pass an `Instant`")]

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{
    AsyncTimer, AsyncUdpSocket, Connecting, ConnectionError, Incoming, Runtime, ServerConfig, TokioRuntime,
};
use tokio::sync::oneshot;

/// Number of closed connections that a socket keeps. Each can have 3 MiB in its buffers.
const KEPT: usize = 32;
/// Beyond every timer of a connection.
const MUCH_LATER: Duration = Duration::from_hours(24);

/// Tokio as the runtime of one socket, whose tasks share a thread.
#[derive(Debug, Default)]
pub(super) struct ClosingRuntime {
    /// Signal for the task of the connection that is being accepted.
    accepted: Mutex<Option<oneshot::Receiver<()>>>,
    /// Closed connections, oldest first. Dropping a sender ends its connection.
    closed: Mutex<VecDeque<oneshot::Sender<()>>>,
    /// True once the socket is closing. No new connections come then, and nobody would send resets.
    // Ordering: Relaxed; one thread.
    keeps_all: AtomicBool,
    /// True during the last poll of a connection that is ended.
    // Ordering: Relaxed; one thread.
    skips_time: Arc<AtomicBool>,
}

/// Held while a connection is in use. Once it is dropped, the connection must be closed, and may be forgotten at any time.
#[derive(Debug)]
pub struct QuicLease {
    runtime: Arc<ClosingRuntime>,
    keep: Option<oneshot::Sender<()>>,
}

impl ClosingRuntime {
    /// Begins a handshake.
    pub(super) fn accept(
        self: Arc<Self>,
        incoming: Incoming,
        config: ServerConfig,
    ) -> Result<(Connecting, QuicLease), ConnectionError> {
        let (keep, ended) = oneshot::channel();
        *self.accepted.lock() = Some(ended);
        let connecting = incoming.accept_with(Arc::new(config))?;
        let lease = QuicLease {
            runtime: self,
            keep: Some(keep),
        };
        Ok((connecting, lease))
    }

    /// Keeps all connections that close from now on, so that their closes are sent even if the socket's buffer is full.
    pub(super) fn keep_all(&self) {
        self.keeps_all.store(true, Ordering::Relaxed);
    }

    /// Ends all closed connections.
    pub(super) fn forget_closed(&self) {
        self.closed.lock().clear();
    }
}

impl Drop for QuicLease {
    fn drop(&mut self) {
        let mut closed = self.runtime.closed.lock();
        if closed.len() == KEPT && !self.runtime.keeps_all.load(Ordering::Relaxed) {
            closed.pop_front();
        }
        closed.extend(self.keep.take());
    }
}

impl Runtime for ClosingRuntime {
    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        // Only the task of the socket itself has none.
        let Some(mut ended) = self.accepted.lock().take() else {
            return TokioRuntime.spawn(task);
        };
        let skips_time = Arc::clone(&self.skips_time);
        tokio::spawn(poll_fn(move |cx| {
            if Pin::new(&mut ended).poll(cx).is_pending() {
                return task.as_mut().poll(cx);
            }
            // Also tries to send a close that is still due. Dropping the task alone would leave its packets queueing while a request has
            // one of its streams.
            skips_time.store(true, Ordering::Relaxed);
            _ = task.as_mut().poll(cx);
            skips_time.store(false, Ordering::Relaxed);
            Poll::Ready(())
        }));
    }

    fn now(&self) -> Instant {
        match self.skips_time.load(Ordering::Relaxed) {
            true => TokioRuntime.now() + MUCH_LATER,
            false => TokioRuntime.now(),
        }
    }

    fn new_timer(&self, end: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(end)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quinn::{ClientConfig, Endpoint, EndpointConfig};
    use rustls::RootCertStore;
    use rustls_pki_types::PrivateKeyDer;

    #[tokio::test]
    async fn only_the_latest_closed_connections_are_kept_even_if_their_handles_live_on() {
        let own = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let config = ServerConfig::with_single_cert(vec![own.cert.der().clone()], key).unwrap();
        let runtime = Arc::<ClosingRuntime>::default();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let shared = Arc::clone(&runtime);
        let server = Endpoint::new(EndpointConfig::default(), Some(config.clone()), socket, shared).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();
        let mut client = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        client.set_default_client_config(ClientConfig::with_root_certificates(roots.into()).unwrap());

        let (mut handles, mut most) = (Vec::new(), 0);
        for _ in 0..3 * KEPT {
            let calling = client
                .connect(server.local_addr().unwrap(), "shop.example")
                .unwrap();
            let incoming = server.accept().await.unwrap();
            let (connecting, lease) = Arc::clone(&runtime).accept(incoming, config.clone()).unwrap();
            let (connection, _) = connecting.into_0rtt().unwrap();
            // Before the first measurement of the round trip, so quinn would keep it for 3 s.
            connection.close(0_u8.into(), b"");
            drop(lease);
            assert!(calling.await.is_err(), "the client is told");
            handles.push(connection);
            most = most.max(server.open_connections());
        }
        assert!(most <= KEPT + 1, "{most}");
    }
}
