//! Listening sockets, identified by their address.
//!
//! Sockets outlive settings: a listener that keeps its address keeps its sockets over every reload. They come from the
//! previous process (handover), from systemd, or from the kernel. Duplicates are kept for the next handover.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use super::quic::QuicListeners;
use super::systemd::Activated;
use super::upgrade::{Inherited, distribute};
use bellwether_net::tcp::{self, BoundSocket, ListenOptions, bind_workers};
use bellwether_net::{Address, SocketAddress};
use bellwether_proxy::listen::ListenerCounts;
use bellwether_snapshot::{Direction, Listener};

/// Sockets of one listener.
#[derive(Debug)]
pub(crate) struct ListenerSockets {
    /// Number of its connections, over all workers.
    pub(crate) shared: Arc<ListenerCounts>,
    /// Current settings of the listener.
    pub(crate) listener: Arc<Listener>,
    /// Actual address, with the port that the kernel chose if none is configured.
    pub(crate) local: SocketAddress,
    /// Duplicates of the sockets, for a handover.
    pub(crate) copies: Vec<BoundSocket>,
}

/// All listening sockets of the process.
#[derive(Debug, Default)]
pub struct Sockets {
    open: HashMap<Arc<str>, ListenerSockets>,
    /// Counts of removed listeners that may still have connections.
    left: Vec<(Direction, Arc<ListenerCounts>)>,
    /// Sockets of the admin listeners with their keys, for a handover.
    operators: Vec<(String, BoundSocket)>,
    /// UDP sockets of the listeners with HTTP/3.
    pub(super) quic: QuicListeners,
    /// Sockets from a previous process that are not in use yet.
    pub(crate) inherited: Option<Inherited>,
    /// Sockets from systemd that are not in use yet.
    pub(crate) activated: Option<Activated>,
}

/// New sockets of a listener.
#[derive(Debug)]
pub(crate) struct Fresh {
    /// Key of the sockets.
    pub(crate) key: Arc<str>,
    /// Listener to which the sockets belong.
    pub(crate) listener: Arc<Listener>,
    /// Number of its connections, over all workers.
    pub(crate) shared: Arc<ListenerCounts>,
    /// Sockets of each worker.
    pub(crate) sockets: Vec<Vec<BoundSocket>>,
    local: SocketAddress,
    copies: Vec<BoundSocket>,
}

/// Key of a listener's sockets: its address, and also its name if the kernel chooses the port.
pub(crate) fn key(listener: &Listener) -> Arc<str> {
    match &listener.address {
        Address::Tcp { port: 0, .. } => format!("{}@{}", listener.address, listener.name).into(),
        address => address.to_string().into(),
    }
}

/// Key of a socket that no worker serves. It cannot be equal to that of a listener.
fn single_key(role: &str, address: &Address) -> String {
    format!("{role} {address}")
}

impl Sockets {
    /// Starts without open sockets, but with those that other processes have opened for this one.
    pub fn given(inherited: Option<Inherited>, activated: Activated) -> Self {
        Self {
            open: HashMap::new(),
            left: Vec::new(),
            operators: Vec::new(),
            quic: QuicListeners::default(),
            inherited,
            activated: Some(activated),
        }
    }

    /// Opens sockets for a listener, unless it has some. Nothing changes until [`Sockets::keep`].
    ///
    /// # Errors
    /// The error of the kernel.
    pub(crate) fn bind(&mut self, listener: &Arc<Listener>, workers: usize) -> io::Result<Option<Fresh>> {
        let key = key(listener);
        if self.open.contains_key(&key) {
            return Ok(None);
        }
        let address = listener.address.to_listen()?;
        let inherited = self.inherited.as_mut().and_then(|inherited| inherited.take(&key));
        let activated = &mut self.activated;
        let given = || {
            activated
                .as_mut()
                .and_then(|activated| activated.take(&listener.name, &address))
        };
        let bound = match inherited.or_else(given) {
            Some(bound) => bound,
            None => bind_workers(&address, workers, &ListenOptions::default())?,
        };
        let local = bound.first().ok_or(io::ErrorKind::NotConnected)?.local_addr()?;
        let copies = bound
            .iter()
            .map(BoundSocket::try_clone)
            .collect::<io::Result<Vec<_>>>()?;
        let sockets = distribute(bound, workers)?;
        let listener = Arc::clone(listener);
        Ok(Some(Fresh {
            key,
            listener,
            shared: Arc::default(),
            sockets,
            local,
            copies,
        }))
    }

    /// Opens the UDP sockets of a listener with HTTP/3, at the address of its TCP sockets, which may be `fresh`.
    pub(super) fn bind_quic(
        &mut self,
        listener: &Arc<Listener>,
        fresh: Option<&Fresh>,
        workers: usize,
    ) -> io::Result<()> {
        let local = (fresh.map(|fresh| &fresh.local)).or_else(|| Some(&self.open.get(&key(listener))?.local));
        match local
            .and_then(SocketAddress::ip)
            .filter(|_| listener.http3.is_some())
        {
            Some(address) => self
                .quic
                .bind(listener, address, workers, self.inherited.as_mut()),
            None => Ok(()),
        }
    }

    /// Opens an admin listener, or takes over that of the previous process. `role` distinguishes several at the same address.
    ///
    /// # Errors
    /// The error of the kernel.
    pub(crate) fn operators(&mut self, role: &str, address: &Address) -> io::Result<tcp::WorkerListener> {
        tcp::WorkerListener::new(self.single(role, address)?, tcp::ConnectOptions::default())
    }

    /// Opens a socket that no worker serves, or takes over that of the previous process.
    pub(super) fn single(&mut self, role: &str, address: &Address) -> io::Result<BoundSocket> {
        let key = single_key(role, address);
        let inherited = self.inherited.as_mut().and_then(|inherited| inherited.take(&key));
        let bound = match inherited {
            Some(bound) => bound,
            None => {
                let address = address.to_listen()?;
                let options = ListenOptions {
                    // For a move such as from 127.0.0.1:9901 to :9901, during which the old socket is still open.
                    reuse_port: address
                        .ip()
                        .is_some_and(|wanted| self.port_of(role) == Some(wanted.port())),
                    ..ListenOptions::default()
                };
                bind_workers(&address, 1, &options)?
            }
        };
        let socket = bound.into_iter().next().ok_or(io::ErrorKind::NotConnected)?;
        self.operators.push((key, socket.try_clone()?));
        Ok(socket)
    }

    fn port_of(&self, role: &str) -> Option<u16> {
        let (_, socket) = self.operators.iter().find(|(key, _)| key.starts_with(role))?;
        Some(socket.local_addr().ok()?.ip()?.port())
    }

    /// Closes the duplicate of a socket from [`Self::single`].
    pub(super) fn release_single(&mut self, role: &str, address: &Address) {
        let released = single_key(role, address);
        self.operators.retain(|(key, _)| *key != released);
    }

    /// All sockets with their keys, for a handover.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (&str, &BoundSocket)> {
        let listeners = self.open.iter();
        let listeners = listeners.flat_map(|(key, open)| open.copies.iter().map(move |copy| (&**key, copy)));
        listeners.chain(self.operators.iter().map(|(key, copy)| (key.as_str(), copy)))
    }

    /// Stores new sockets as open.
    pub(crate) fn keep(&mut self, fresh: &mut Fresh) {
        let open = ListenerSockets {
            shared: Arc::clone(&fresh.shared),
            listener: Arc::clone(&fresh.listener),
            local: fresh.local.clone(),
            copies: std::mem::take(&mut fresh.copies),
        };
        self.open.insert(Arc::clone(&fresh.key), open);
    }

    /// Updates the settings of the listeners, and returns the keys of sockets that no listener uses any more.
    pub(crate) fn reconcile(&mut self, listeners: &[Arc<Listener>]) -> Vec<Arc<str>> {
        let wanted: HashMap<Arc<str>, &Arc<Listener>> = listeners
            .iter()
            .map(|listener| (key(listener), listener))
            .collect();
        let mut gone: Vec<Arc<str>> = Vec::new();
        self.left.retain(|(_, shared)| shared.connections() > 0);
        self.open.retain(|key, open| match wanted.get(key) {
            Some(listener) => {
                open.listener = Arc::clone(listener);
                true
            }
            None => {
                gone.push(Arc::clone(key));
                self.left
                    .push((open.listener.direction, Arc::clone(&open.shared)));
                false
            }
        });
        gone.sort();
        gone
    }

    /// Number of connections of all listeners with these directions, including removed listeners.
    pub(crate) fn connections(&self, directions: &[Direction]) -> u32 {
        let open = self
            .open
            .values()
            .map(|open| (open.listener.direction, &open.shared));
        let left = self.left.iter().map(|(direction, shared)| (*direction, shared));
        open.chain(left)
            .filter(|(direction, _)| directions.contains(direction))
            .map(|(_, shared)| shared.connections())
            .sum::<u32>()
            + self.quic.unproven(directions)
    }

    /// All open sockets, by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &ListenerSockets)> {
        self.open.iter()
    }

    /// Sockets of the listener with this name.
    pub(crate) fn of(&self, name: &str) -> Option<&ListenerSockets> {
        self.open.values().find(|open| &*open.listener.name == name)
    }

    /// Closes the duplicates, so that the sockets close when the workers stop accepting.
    pub(crate) fn release(&mut self, key: &str) {
        if let Some(open) = self.open.get_mut(key) {
            open.copies.clear();
        }
    }
}
