//! The user and the process at the other end of a connection within this machine.
//!
//! A Unix socket carries its peer's credentials. For TCP the kernel is asked who owns the client's socket, through netlink or,
//! where a sandbox or the kernel does not offer that, through `/proc/net`.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::task::spawn_blocking;

use super::capture::find_socket;
use super::tcp::proc_ip;
use super::{Io, PeerInfo};

/// The other end of an accepted connection, if it is on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalPeer {
    /// ID of the user who has opened the connection.
    pub user: u32,
    holder: Holder,
}

/// What is known about the process that has the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    /// Its ID, which is 0 if it is in another PID namespace.
    Process(i32),
    /// The inode of its socket.
    Socket(u32),
}

impl LocalPeer {
    /// Identifies the peer of a connection before TLS. None if it is on another machine, has closed its socket, or cannot be
    /// identified on this system.
    pub fn of(io: &Io, peer: &PeerInfo) -> impl Future<Output = Option<Self>> + use<> {
        let credentials = io.as_unix().and_then(|stream| stream.peer_cred().ok());
        let addresses = peer.peer.ip().zip(peer.local.ip());
        async move {
            match addresses {
                Some((client, server)) => Self::of_tcp(client, server).await,
                None => credentials.map(|credentials| Self {
                    user: credentials.uid(),
                    holder: Holder::Process(credentials.pid().unwrap_or(0)),
                }),
            }
        }
    }

    async fn of_tcp(client: SocketAddr, server: SocketAddr) -> Option<Self> {
        match find_socket(client, server) {
            Ok(Some(socket)) if socket.is_listening => None,
            Ok(Some(socket)) => Self::of_socket(socket.user, socket.inode),
            Ok(None) if finds_listener(server) => None,
            Ok(None) | Err(_) => spawn_blocking(move || Self::in_proc(client, server)).await.ok()?,
        }
    }

    /// A socket without an inode has been closed, and the kernel may then report root as its owner.
    fn of_socket(user: u32, inode: u32) -> Option<Self> {
        (inode != 0).then_some(Self {
            user,
            holder: Holder::Socket(inode),
        })
    }

    fn in_proc(client: SocketAddr, server: SocketAddr) -> Option<Self> {
        ["/proc/net/tcp", "/proc/net/tcp6"]
            .iter()
            .find_map(|path| Self::in_table(&fs::read_to_string(path).ok()?, client, server))
    }

    fn in_table(table: &str, client: SocketAddr, server: SocketAddr) -> Option<Self> {
        let address = |text: &str| {
            let (ip, port) = text.split_once(':')?;
            let port = u16::from_str_radix(port, 16).ok()?;
            Some(SocketAddr::new(proc_ip(ip)?.to_canonical(), port))
        };
        table.lines().find_map(|line| {
            // sl local_address rem_address st tx_queue:rx_queue tr:tm->when retrnsmt uid timeout inode
            let mut fields = line.split_ascii_whitespace().skip(1);
            if address(fields.next()?)? != client || address(fields.next()?)? != server {
                return None;
            }
            Self::of_socket(fields.nth(4)?.parse().ok()?, fields.nth(1)?.parse().ok()?)
        })
    }

    /// True if the other end belongs to this process, and if that cannot be ruled out. Reads the list of all its descriptors.
    pub async fn may_be_this_process(self) -> bool {
        let link = match self.holder {
            Holder::Process(id) => return u32::try_from(id) == Ok(std::process::id()),
            Holder::Socket(inode) => format!("socket:[{inode}]"),
        };
        let search = move || {
            let Ok(descriptors) = fs::read_dir("/proc/self/fd") else {
                return true;
            };
            let mut targets = descriptors
                .flatten()
                .flat_map(|entry| fs::read_link(entry.path()));
            targets.any(|target| target.as_os_str() == link.as_str())
        };
        spawn_blocking(search).await.unwrap_or(true)
    }
}

/// True if netlink finds our own listener. A kernel without the module `tcp_diag` reports every socket as missing.
fn finds_listener(server: SocketAddr) -> bool {
    let nobody: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    matches!(find_socket(server, SocketAddr::new(nobody, 0)), Ok(Some(_)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::capture::own_user;

    #[tokio::test]
    async fn netlink_and_proc_agree_and_a_closed_socket_is_nobodys() {
        for (listens, calls) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("127.0.0.1", "::ffff:127.0.0.1"),
        ] {
            // The machine may lack IPv6.
            if calls.contains(':') && TcpListener::bind(("::1", 0)).is_err() {
                continue;
            }
            let listener = TcpListener::bind((listens, 0)).unwrap();
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect((calls, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            let peer = LocalPeer::of_tcp(client, server).await.unwrap();
            assert_eq!(peer.user, own_user(), "{calls}");
            assert_eq!(LocalPeer::in_proc(client, server), Some(peer), "{calls}");
            assert!(peer.may_be_this_process().await);
            drop(stream);
            assert!(!peer.may_be_this_process().await);
            assert_eq!(LocalPeer::of_tcp(client, server).await, None, "{calls}");
            assert_eq!(LocalPeer::in_proc(client, server), None, "{calls}");
        }
    }
}
