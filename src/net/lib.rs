//! Byte streams: sockets, TLS, the PROXY protocol, and timers.
//!
//! Everything above this module reads and writes one type, [`Io`], and gets all information about the peer from one record,
//! [`PeerInfo`]. Socket options and rustls are used only here, so a change of either stays in this module. Invariant: nothing
//! here depends on HTTP, configuration or policy.

pub mod address;
pub mod capture;
pub mod clock;
pub mod drill;
pub mod file;
pub mod io;
pub mod local_peer;
pub mod lru;
pub mod memory;
pub mod proxy_protocol;
pub mod quic;
pub mod splice;
pub mod tcp;
pub mod tls;
pub mod wheel;

pub use address::{Address, SocketAddress};
pub use io::{Detached, IdleState, Io, IoStream, PeerInfo};
pub use proxy_protocol::Proxied;

#[cfg(test)]
#[path = "../../tests/integration/support/pki.rs"]
mod test_pki;
