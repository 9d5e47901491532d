//! The client of a connection that has to wait for its endpoint.
//!
//! A client that has given up may have sent newer bytes on another connection, which its old ones would undo. But a client may also
//! send a message and close because it expects no response. That is so if the service never responds, or if the client has not even
//! waited for it. The latter could also be a very short timeout, so newer connections let such a message go first, and it is dropped if
//! the service has responded on one of them all the same. The end comes behind all that the client has sent, so that is read ahead.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::hold::HoldRefusal;
use bellwether_core::Moment;

use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::group::queue::WaitingClient;
use bellwether_cluster::{Cluster, ClusterState, WaitingMessage};
use bellwether_net::Io;
use bellwether_net::wheel::Wheel;
use bellwether_wire::tunnel::Tunnel;

/// More than the buffers of two kernels usually hold, so a client that sends as much was still there after the wait.
const BUFFERED: u64 = 8 << 20;
/// Less than the smallest usual receive buffer, so the end of a client that has sent no more is not held back.
const LITTLE: u64 = 16 << 10;
/// Time within which a kernel sends what it has held back.
const CATCH_UP: Duration = Duration::from_millis(250);
/// Shorter than the usual timeouts of clients, so one that closes so soon after its last byte has hardly waited for a response.
const AT_ONCE: Duration = Duration::from_millis(25);
/// Age up to which a message goes before newer connections: the two seconds for which it awaits a restart, and one to be processed.
const GIVING_WAY: Duration = Duration::from_secs(3);
/// Interval at which it looks whether they have gone.
const GLANCE: Duration = Duration::from_millis(10);
/// Most bytes that are kept in order to see how a client ends.
const WATCHED: u64 = 1 << 20;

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

    /// Notes that it has to wait until the endpoints of `cluster` accept connections again.
    fn awaits_return(&mut self, _: &Cluster) {}

    /// Waits until the older messages that a restart has held up are delivered, because it could overwrite them or be overwritten.
    async fn give_way(&mut self, _: &Cluster, _: &Wheel) {}

    /// Observes the client during a wait, for as long as there is something to see.
    async fn watch(&mut self, _: &Wheel) {}

    /// True if the client has closed during a wait, and nothing may be passed on for it.
    async fn has_given_up(&mut self, cluster: &Cluster, wheel: &Wheel) -> bool;
}

pub(super) struct Client<'a> {
    tunnel: &'a mut Tunnel,
    /// True if it has had time to give up.
    has_waited: bool,
    sending: Sending,
    opened: Moment,
    /// The cluster whose restart it waits for.
    restarting: Option<Arc<ClusterState>>,
    message: Option<WaitingMessage>,
}

/// What a client has been seen to do while it waits.
#[derive(Clone, Copy)]
enum Sending {
    Unobserved,
    /// It has sent nothing since then.
    SilentSince(Moment),
    /// It has closed right after its last byte.
    Finished,
    /// It has closed after a silence.
    ClosedLater,
    Aborted,
}

impl<'a> Client<'a> {
    pub(super) const fn new(tunnel: &'a mut Tunnel, opened: Moment) -> Self {
        Self {
            tunnel,
            has_waited: false,
            sending: Sending::Unobserved,
            opened,
            restarting: None,
            message: None,
        }
    }

    /// The time at which the connection was opened, unless its client has been seen to close it, and so awaits no response.
    pub(super) fn awaiting_since(&self) -> Option<Moment> {
        matches!(self.sending, Sending::Unobserved | Sending::SilentSince(_)).then_some(self.opened)
    }

    /// The place of its message before newer connections. Only the end of its connection shows that the service has processed it.
    pub(super) fn into_message(self) -> Option<WaitingMessage> {
        self.message
    }
}

impl Caller for Client<'_> {
    type Greeted = Io;

    async fn greet(&mut self, io: Io, _: &Cluster, _: usize) -> Result<Io, ConnectError> {
        Ok(io)
    }

    fn awaits_return(&mut self, cluster: &Cluster) {
        self.restarting = Some(Arc::clone(&cluster.state));
    }

    async fn give_way(&mut self, cluster: &Cluster, wheel: &Wheel) {
        // Messages do not wait for one another, because a backlog of them might never be cleared one by one.
        while self.message.is_none()
            && (cluster.state.dialogue).has_message_from(wheel.recent().minus(GIVING_WAY)..self.opened)
        {
            self.awaits_return(cluster);
            Box::pin(watching(self, wheel, wheel.sleep_until(wheel.now().plus(GLANCE)))).await;
        }
    }

    async fn watch(&mut self, wheel: &Wheel) {
        while self.kept() < WATCHED {
            self.sending = match self.sending {
                Sending::Unobserved => Sending::SilentSince(wheel.now()),
                Sending::SilentSince(since) => match self.tunnel.try_read_ahead().await {
                    Ok(true) => Sending::SilentSince(wheel.now()),
                    Ok(false) if wheel.now().since(since) < AT_ONCE => Sending::Finished,
                    Ok(false) => Sending::ClosedLater,
                    Err(_) => Sending::Aborted,
                },
                Sending::Finished | Sending::ClosedLater | Sending::Aborted => break,
            };
        }
        if let (Sending::Finished, Some(state), None) = (self.sending, &self.restarting, &self.message) {
            self.message = Some(state.dialogue.line_up(self.opened));
        }
    }

    /// Without a wait, it may close its half and expect a response.
    async fn has_given_up(&mut self, cluster: &Cluster, wheel: &Wheel) -> bool {
        let expects_no_response = match self.sending {
            Sending::Aborted => return true,
            Sending::Finished => !cluster.state.dialogue.has_overtaken(self.opened),
            Sending::Unobserved | Sending::SilentSince(_) | Sending::ClosedLater => {
                cluster.state.dialogue.is_one_way()
            }
        };
        // The writes to a leader must keep their order, even those that expect no response.
        if !std::mem::take(&mut self.has_waited)
            || (expects_no_response && cluster.leadership.is_none())
            || (self.kept() < LITTLE && !self.tunnel.may_have_closed())
        {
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

/// Waits on behalf of a client, and observes it meanwhile.
pub(super) async fn watching<T>(client: &mut impl Caller, wheel: &Wheel, wait: impl Future<Output = T>) -> T {
    client.begins_to_wait();
    let watch = async {
        client.watch(wheel).await;
        pending().await
    };
    tokio::select! {
        biased;
        never = watch => never,
        result = wait => result,
    }
}
