//! The client of a connection that has to wait for its endpoint.
//!
//! A client may send a message and close at once, so its end is no reason to drop its bytes. The wait for a leader is the exception.
//! It is long enough for a client to give up and send newer bytes on another connection, which its old ones would undo. The end
//! comes behind all that the client has sent, so that is read ahead.

use std::future::pending;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;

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

    /// True if the client has closed during a wait, and nothing may be passed on for it.
    async fn has_given_up(&mut self, wheel: &Wheel) -> bool;
}

pub(super) struct Client<'a> {
    pub(super) tunnel: &'a mut Tunnel,
    /// True if its cluster has a leader.
    pub(super) needs_order: bool,
    /// True if it has had time to give up.
    pub(super) has_waited: bool,
}

impl Caller for Client<'_> {
    type Greeted = Io;

    async fn greet(&mut self, io: Io, _: &Cluster, _: usize) -> Result<Io, ConnectError> {
        Ok(io)
    }

    /// Without a wait, it may close its half and expect a response.
    async fn has_given_up(&mut self, wheel: &Wheel) -> bool {
        let has_waited = std::mem::take(&mut self.has_waited);
        if !(has_waited && self.needs_order) || (self.kept() < LITTLE && !self.tunnel.may_have_closed()) {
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
