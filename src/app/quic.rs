//! UDP sockets of the listeners with HTTP/3, identified by their address.
//!
//! Their connections have no sockets of their own. So the sockets of a listener that has lost `http3` stay open until its last
//! connection has ended, and a listener that gains it meanwhile takes them again.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::findings::{Http3Notice, Notice};
use rustix::process::{Pid, getppid};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::supervisor::Supervisor;
use super::upgrade::{Handover, Inherited};
use super::worker::WorkerOrder;
use bellwether_net::quic::{QuicSocket, QuicSockets, WANTED_BUFFER};
use bellwether_proxy::listen::ListenerCounts;
use bellwether_proxy::listen::quic::QuicCounts;
use bellwether_snapshot::{Direction, Listener};

/// Time after the first `Alt-Svc` in which a browser would have tried.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time for which the status shows a small buffer. Containers often cannot change it, so it must not stay.
const BUFFER_NOTICE: Duration = Duration::from_secs(60);

/// All UDP sockets of the process.
#[derive(Debug, Default)]
pub(super) struct QuicListeners {
    groups: BTreeMap<SocketAddr, Group>,
}

#[derive(Debug)]
struct Group {
    sockets: QuicSockets,
    counts: Arc<QuicCounts>,
    /// Sockets of each worker, until they are sent there.
    shares: Vec<Vec<QuicSocket>>,
    /// Listener that the sockets serve or have served.
    listener: Arc<Listener>,
    /// Counts of that listener, for as long as it wants the sockets.
    serving: Option<Arc<ListenerCounts>>,
    /// Process that has handed the sockets over, and may still read the other bank.
    predecessor: Option<Pid>,
    /// True if clients of another process may be left on the other bank, and nothing answers them yet.
    owes_resets: bool,
    /// Tasks that answer them.
    resets: JoinSet<()>,
    opened: Instant,
    advertised: Option<Instant>,
}

impl QuicListeners {
    /// Opens the sockets at this address, unless they are open. They serve after [`Supervisor::reconcile_quic`].
    pub(super) fn bind(
        &mut self,
        listener: &Arc<Listener>,
        address: SocketAddr,
        workers: usize,
        inherited: Option<&mut Inherited>,
    ) -> io::Result<()> {
        if self.groups.contains_key(&address) {
            return Ok(());
        }
        let counts = Arc::<QuicCounts>::default();
        let (sockets, predecessor) = match inherited.and_then(|inherited| inherited.take_quic(address)) {
            Some(given) => {
                if given.has_arrivals {
                    counts.record_arrival();
                }
                (given.sockets, given.giver)
            }
            None => (QuicSockets::bind(address, workers)?, None),
        };
        let group = Group {
            shares: sockets.distribute(workers)?,
            sockets,
            counts,
            listener: Arc::clone(listener),
            serving: None,
            predecessor,
            owes_resets: predecessor.is_some(),
            resets: JoinSet::new(),
            opened: Instant::now(),
            advertised: None,
        };
        self.groups.insert(address, group);
        Ok(())
    }

    /// Closes the sockets of a configuration that was refused.
    pub(super) fn close_unsent(&mut self) {
        self.groups.retain(|_, group| group.shares.is_empty());
    }

    /// Sends new connections to this process.
    pub(super) fn steer(&self) {
        for (address, group) in &self.groups {
            if let Err(error) = group.sockets.steer() {
                tracing::error!(%address, %error, "new QUIC connections may not reach this process");
            }
        }
    }

    /// Adds the sockets that serve to a handover.
    pub(super) fn hand_over(&mut self, handover: &mut Handover) -> io::Result<()> {
        for group in self.groups.values_mut() {
            (group.owes_resets, group.resets) = (false, JoinSet::new());
        }
        self.serving().try_for_each(|(address, group)| {
            handover.add_quic(*address, &group.sockets, group.counts.has_arrivals())
        })
    }

    /// Undoes a handover whose process has failed and ended. It may have drawn new connections to itself.
    pub(super) fn take_back(&mut self) {
        self.steer();
        self.groups
            .values_mut()
            .for_each(|group| group.owes_resets = true);
    }

    /// The previous process, if it still reads a bank that the next one would need.
    pub(super) fn draining_predecessor(&self) -> Option<Pid> {
        let mut steered = self.serving().filter(|(_, group)| group.sockets.is_steered());
        steered.find_map(|(_, group)| group.running_predecessor())
    }

    /// Number of handshakes of listeners with these directions that do not count as connections yet.
    pub(super) fn unproven(&self, directions: &[Direction]) -> u32 {
        self.of(directions)
            .map(|(_, group)| group.counts.unproven())
            .sum()
    }

    /// Addresses of the listeners with these directions.
    pub(super) fn addresses(&self, directions: &[Direction]) -> impl Iterator<Item = SocketAddr> {
        self.of(directions).map(|(address, _)| *address)
    }

    /// Addresses with a single socket, which this process cannot go on reading beside the next.
    pub(super) fn unsteered(&self) -> impl Iterator<Item = SocketAddr> {
        let unsteered = self.serving().filter(|(_, group)| !group.sockets.is_steered());
        unsteered.map(|(address, _)| *address)
    }

    fn of(&self, directions: &[Direction]) -> impl Iterator<Item = (&SocketAddr, &Group)> {
        (self.groups.iter()).filter(|(_, group)| directions.contains(&group.listener.direction))
    }

    fn serving(&self) -> impl Iterator<Item = (&SocketAddr, &Group)> {
        self.groups.iter().filter(|(_, group)| group.serving.is_some())
    }
}

impl Group {
    fn running_predecessor(&self) -> Option<Pid> {
        // A process gets another parent when its own has ended.
        self.predecessor.filter(|pid| Some(*pid) == getppid())
    }

    /// Once the process of the other bank has ended, tells those of its clients that have missed that.
    fn reset_former_clients(&mut self) -> io::Result<()> {
        if self.owes_resets && self.running_predecessor().is_none() {
            self.owes_resets = false;
            for socket in self.sockets.other_bank() {
                self.resets.spawn(socket?.reset_clients()?);
            }
        }
        Ok(())
    }

    /// The worst condition of the sockets.
    fn notice(&mut self, port: u16) -> Option<Http3Notice> {
        if self.serving.as_ref()?.has_advertised() {
            self.advertised.get_or_insert_with(Instant::now);
        }
        let listener = self.listener.name.to_string();
        if !self.counts.has_arrivals() && self.advertised.is_some_and(|since| since.elapsed() >= PATIENCE) {
            return Some(Http3Notice::NoPackets { listener, port });
        }
        if !self.sockets.is_steered() {
            return Some(Http3Notice::NotSteered { listener });
        }
        if self.predecessor.is_some() || self.opened.elapsed() >= BUFFER_NOTICE {
            return None;
        }
        let granted = self.sockets.buffer().filter(|size| *size < WANTED_BUFFER)?;
        Some(Http3Notice::SmallBuffer {
            listener,
            granted,
            wanted: WANTED_BUFFER,
        })
    }
}

impl Supervisor {
    /// Lets the sockets serve the listeners of the current snapshot, and drains those that no listener wants.
    pub(super) fn reconcile_quic(&mut self) {
        let wanted = self
            .sockets
            .iter()
            .filter(|(_, open)| open.listener.http3.is_some());
        let mut wanted: BTreeMap<_, _> = wanted
            .filter_map(|(_, open)| {
                Some((
                    open.local.ip()?,
                    (Arc::clone(&open.listener), Arc::clone(&open.shared)),
                ))
            })
            .collect();
        for (&address, group) in &mut self.sockets.quic.groups {
            let Some((listener, shared)) = wanted.remove(&address) else {
                if group.serving.take().is_some() {
                    (self.workers.iter()).for_each(|worker| worker.send(WorkerOrder::DrainQuic(address)));
                }
                continue;
            };
            group.listener = listener;
            if group
                .serving
                .as_ref()
                .is_some_and(|known| Arc::ptr_eq(known, &shared))
            {
                continue;
            }
            let mut shares = std::mem::take(&mut group.shares).into_iter();
            for worker in &self.workers {
                worker.send(WorkerOrder::ListenQuic {
                    address,
                    listener: Arc::clone(&group.listener),
                    shared: Arc::clone(&shared),
                    counts: Arc::clone(&group.counts),
                    sockets: shares.next().unwrap_or_default(),
                });
            }
            group.serving = Some(shared);
        }
    }

    /// Reports the conditions of the sockets, takes over those of an ended process, and closes those that have drained.
    pub(super) fn tend_quic(&mut self) {
        self.sockets.quic.groups.retain(|address, group| {
            if let Err(error) = group.reset_former_clients() {
                tracing::warn!(%address, %error, "QUIC clients of the previous process may wait for their timeout");
            }
            let notice = group.notice(address.port()).map(Notice::Http3);
            self.admin.kept.status.report(&format!("http3/{address}"), notice);
            let is_kept = group.serving.is_some() || !group.counts.is_idle();
            if !is_kept {
                (self.workers.iter()).for_each(|worker| worker.send(WorkerOrder::CloseQuic(*address)));
            }
            is_kept
        });
    }
}
