//! The end of a connection that was only a test.
//!
//! MariaDB and MySQL block a host after 100 connections in a row that end before the login (`max_connect_errors`), but not
//! for logins that they refuse. To wait for a greeting would occupy every other server, so the first connection is closed
//! at once, and shows by what it still receives whether the next ones have to answer.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::group::database::mysql_wire::Wire;
use bellwether_net::lru::Lru;
use bellwether_net::{Io, SocketAddress};

/// Addresses that have greeted as MySQL. Shared by all clusters, as the server's count is.
static MYSQL: LazyLock<Lru<SocketAddress, (), MOST_ADDRESSES>> = LazyLock::new(Lru::default);
const MOST_ADDRESSES: usize = 10_000;
const PATIENCE: Duration = Duration::from_secs(2);

pub(super) async fn close(mut io: Io, address: SocketAddress) {
    let is_known = MYSQL.get(&address).is_some();
    if !is_known {
        // This ends TLS too, without which a sidecar takes the connection for broken.
        drop(io.shutdown().await);
    }
    tokio::spawn(async move {
        let mut wire = Wire::new(io);
        if !matches!(timeout(PATIENCE, wire.greeting()).await, Ok(Ok(_))) {
            MYSQL.remove(&address);
        } else if is_known {
            drop(timeout(PATIENCE, wire.decline()).await);
        } else {
            MYSQL.insert(address, ());
        }
    });
}
