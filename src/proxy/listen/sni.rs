//! Connections of a listener whose `sni` passes some names on as bytes.

use std::rc::Rc;
use std::sync::Arc;

use super::connection::{secure, within};
use super::refusal::{ConnectionRefusal, ConnectionStep, RefusalCause};
use crate::Worker;
use crate::tcp::NamedConnection;
use bellwether_net::wheel::Timer;
use bellwether_net::{Io, PeerInfo, tls};
use bellwether_snapshot::{Listener, Tcp};

/// What becomes of a connection after its name was read.
pub(super) enum Chosen {
    /// An entry takes it, and TLS is ended if the entry says so.
    Entry(Arc<Tcp>),
    /// The listener serves it like any other, beginning with the handshake.
    Listener,
}

/// Reads the name that a connection asks for, and finds its entry.
pub(super) async fn choose(
    io: Io,
    listener: &Listener,
    timer: &Timer,
    worker: &Worker,
    peer: &mut PeerInfo,
) -> Result<(Io, Chosen, Rc<NamedConnection>), ConnectionRefusal> {
    let (mut io, name) = match within(timer, tls::read_server_name(io)).await {
        Some(Ok(read)) => read,
        Some(Err(error)) => return Err(ConnectionRefusal::new(RefusalCause::Tls(error.into()), peer)),
        None => {
            return Err(ConnectionRefusal::new(
                RefusalCause::Late(ConnectionStep::Handshake),
                peer,
            ));
        }
    };
    let found = (listener.sni_entry(name.as_deref())).and_then(|entry| Some((entry, entry.tcp.as_ref()?)));
    let named = Rc::new(NamedConnection {
        name,
        entry: found.map(|(entry, _)| Arc::clone(&entry.label)),
    });
    let Some((entry, tcp)) = found else {
        return Ok((io, Chosen::Listener, named));
    };
    if let (Some(alpn), Some(tls)) = (&entry.terminate, &listener.tls) {
        (io, _) = secure(io, tls, Some(alpn), timer, worker, peer).await?;
    }
    Ok((io, Chosen::Entry(Arc::clone(tcp)), named))
}
