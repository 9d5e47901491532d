//! The client of a connection that has to wait for its endpoint.
//!
//! A client that has given up may have sent newer bytes on another connection, which its old ones would undo. But a client may also
//! send a message and close at once, because it expects no response. Only the silence before its end tells the two apart. The end
//! comes behind all that the client has sent, so that is read ahead.

use std::future::pending;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_core::{Moment, Reason};

use bellwether_cluster::Cluster;
use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::group::queue::WaitingClient;
use bellwether_net::Io;
use bellwether_net::wheel::Wheel;
use bellwether_wire::tunnel::Tunnel;

/// More than the buffers of two kernels usually hold, so a client that sends as much was still there after the wait.
const BUFFERED: u64 = 8 << 20;
/// Less than the smallest usual receive buffer, so the end of a client that has sent no more is not held back.
const LITTLE: u64 = 16 << 10;
/// Time within which a kernel sends what it has held back.
const CATCH_UP: Duration = Duration::from_millis(250);
/// Shorter than the timeouts of clients, so one that closes so soon after its last byte has not waited for a response.
const AT_ONCE: Duration = Duration::from_millis(25);
/// Most bytes that are kept in order to see how a client ends.
const WATCHED: u64 = 256 << 10;

/// Whoever a connection to an endpoint is opened for.
pub(super) trait Caller: WaitingClient {
    /// A connection that is ready for it.
    type Greeted;

    /// Does what the protocol needs before an endpoint counts as reached.
    async fn greet(&mut self, io: Io, cluster: &Cluster, index: usize)
    -> Result<Self::Greeted, ConnectError>;

    /// True if it sends nothing yet, and would rather fail than wait for a leader or a place.
    fn goes_out_of_turn(&self) -> bool {
        false
    }

    /// Runs during a wait, and ends only if the client gives up.
    async fn gives_up(&mut self, _: &Wheel) {
        pending::<()>().await;
    }

    /// True if the client has closed during a wait in which [`Self::gives_up`] could not tell why.
    async fn has_given_up(&mut self, wheel: &Wheel) -> bool;
}

pub(super) struct Client<'a> {
    tunnel: &'a mut Tunnel,
    /// True if it has had time to give up unobserved.
    has_waited: bool,
    sending: Sending,
}

/// What a client has been seen to do while it waits.
#[derive(Clone, Copy)]
enum Sending {
    Unobserved,
    /// It has not closed, and has sent nothing since then.
    SilentSince(Moment),
    /// It has closed right after its last byte.
    Finished,
}

impl<'a> Client<'a> {
    pub(super) const fn new(tunnel: &'a mut Tunnel) -> Self {
        Self {
            tunnel,
            has_waited: false,
            sending: Sending::Unobserved,
        }
    }
}

impl Caller for Client<'_> {
    type Greeted = Io;

    async fn greet(&mut self, io: Io, _: &Cluster, _: usize) -> Result<Io, ConnectError> {
        Ok(io)
    }

    async fn gives_up(&mut self, wheel: &Wheel) {
        while self.kept() < WATCHED {
            self.sending = match self.sending {
                Sending::Unobserved => Sending::SilentSince(wheel.now()),
                Sending::SilentSince(since) => match self.tunnel.try_read_ahead().await {
                    Ok(true) => Sending::SilentSince(wheel.now()),
                    Ok(false) if wheel.now().since(since) < AT_ONCE => Sending::Finished,
                    Ok(false) | Err(_) => return,
                },
                Sending::Finished => break,
            };
        }
        pending::<()>().await;
    }

    /// Without a wait, it may close its half and expect a response.
    async fn has_given_up(&mut self, wheel: &Wheel) -> bool {
        if !std::mem::take(&mut self.has_waited) || (self.kept() < LITTLE && !self.tunnel.may_have_closed()) {
            return false;
        }
        let catch_up = async {
            while self.kept() < BUFFERED {
                if !self.tunnel.read_ahead().await {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            has_closed = catch_up => has_closed,
            () = wheel.sleep_until(wheel.now().plus(CATCH_UP)) => false,
        }
    }
}

impl WaitingClient for Client<'_> {
    fn begins_to_wait(&mut self) {
        self.has_waited = true;
    }

    fn size(&self) -> Option<u64> {
        None
    }

    fn kept(&self) -> u64 {
        self.tunnel.bytes_ahead() as u64
    }

    async fn read_ahead(&mut self, most: u64) -> Result<u64, HoldRefusal> {
        if self.kept() > most {
            return pending().await;
        }
        match self.tunnel.read_ahead().await {
            true => Ok(self.kept()),
            false => Err(HoldRefusal::ClientGone),
        }
    }

    /// [`Self::has_given_up`] looks after all waits.
    fn has_left(&self) -> bool {
        false
    }
}

/// Waits on behalf of a client.
///
/// # Errors
/// The client has given up first.
pub(super) async fn unless_given_up<T>(
    client: &mut impl Caller,
    wheel: &Wheel,
    wait: impl Future<Output = T>,
) -> Result<T, Reason> {
    tokio::select! {
        biased;
        () = client.gives_up(wheel) => Err(Reason::ClientClosed),
        result = wait => Ok(result),
    }
}
