//! Access to servers that are not endpoints: registries, stores and discovery sources.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_net::{Address, Io, SocketAddress};

/// Password, which is hidden in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub(crate) Arc<str>);

impl From<&str> for Password {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Connects to an address; a host name is resolved first.
pub async fn dial(address: &Address) -> Result<Io, String> {
    let options = ConnectOptions::default();
    let (host, port) = match address {
        Address::Tcp { host, port } => (host, *port),
        Address::Unix(path) => {
            let connected = tcp::connect(&SocketAddress::Unix(path.as_path().into()), &options).await;
            return connected.map_err(|error| error.to_string());
        }
    };
    let addresses = tokio::net::lookup_host((host.as_str(), port)).await;
    let mut trouble = "it has no address".to_owned();
    for address in addresses.map_err(|error| error.to_string())? {
        match tcp::connect(&SocketAddress::Ip(address), &options).await {
            Ok(io) => return Ok(io),
            Err(error) => trouble = error.to_string(),
        }
    }
    Err(trouble)
}

/// Pause before a registry that does not answer is tried again.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
