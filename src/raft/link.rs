//! Connections to voters: one per address, HTTP/2 with mutual TLS.
//!
//! Each call is a task of its own. Raft gives up a heartbeat sooner than a handshake may take, and that must neither cancel the
//! handshake nor hide that a connection is dead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::protocol::{PATH, RaftEnvelope, RaftReply, RaftRequest, UNEXPECTED, VoterStatus, read_body, text};
use crate::settings::RaftSettings;
use bellwether_net::tls::ClientTls;

/// Time limit of an ordinary call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time limit for the replacement of a voter.
pub(crate) const REPLACE_TIMEOUT: Duration = Duration::from_secs(6);

/// Connections that were made with the same settings.
#[derive(Debug)]
pub(crate) struct VoterLinks {
    pub(crate) settings: RaftSettings,
    links: parking_lot::Mutex<BTreeMap<String, Arc<VoterLink>>>,
}

#[derive(Debug)]
struct VoterLink {
    address: String,
    tls: Arc<ClientTls>,
    /// Locked during a handshake, so that concurrent calls share it.
    open: tokio::sync::Mutex<Option<Arc<VoterConnection>>>,
}

#[derive(Debug)]
struct VoterConnection {
    sender: SendRequest<Bytes>,
    driver: AbortOnDropHandle<Result<(), h2::Error>>,
}

impl VoterLinks {
    pub(crate) fn new(settings: RaftSettings) -> Self {
        Self {
            settings,
            links: parking_lot::Mutex::default(),
        }
    }

    /// Sends a request to the voter at this address.
    pub(crate) async fn call(
        &self,
        address: &str,
        request: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftReply, String> {
        let fleet = self.settings.fleet.clone();
        let body = serde_json::to_vec(&RaftEnvelope { fleet, request }).map_err(text)?;
        // A slow voter keeps its connection, because a new handshake would only add to its load.
        let call = tokio::spawn(self.link(address).call(body.into(), timeout.max(CALL_TIMEOUT)));
        let body = within(timeout, async { call.await.map_err(text)? }).await?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("the response is not that of a voter: {error}"))?
    }

    /// Asks a voter about itself.
    pub(crate) async fn status(&self, address: &str) -> Result<VoterStatus, String> {
        match self.call(address, RaftRequest::Status, CALL_TIMEOUT).await? {
            RaftReply::Status(status) => Ok(*status),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    fn link(&self, address: &str) -> Arc<VoterLink> {
        let mut links = self.links.lock();
        if links.len() > MAX_LINKS {
            links.clear();
        }
        let link = links.entry(address.to_owned()).or_insert_with(|| {
            Arc::new(VoterLink {
                address: address.to_owned(),
                tls: Arc::clone(&self.settings.tls),
                open: tokio::sync::Mutex::default(),
            })
        });
        Arc::clone(link)
    }
}

impl VoterLink {
    async fn call(self: Arc<Self>, body: Bytes, timeout: Duration) -> Result<Vec<u8>, String> {
        let mut used = None;
        let call = async { used.insert(self.connection().await?).exchange(body).await };
        let result = within(timeout, call).await;
        // After a partition a new connection works at once, while TCP on the old one may still back off for long.
        if let (Err(_), Some(used), Ok(mut open)) = (&result, used, self.open.try_lock()) {
            open.take_if(|open| Arc::ptr_eq(open, &used));
        }
        result
    }

    async fn connection(&self) -> Result<Arc<VoterConnection>, String> {
        let mut open = self.open.lock().await;
        if let Some(open) = open.as_ref().filter(|open| !open.driver.is_finished()) {
            return Ok(Arc::clone(open));
        }
        let stream = TcpStream::connect(&self.address).await.map_err(text)?;
        stream.set_nodelay(true).map_err(text)?;
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        let secured = self
            .tls
            .connect(stream.into(), host.trim_matches(['[', ']']))
            .await;
        let (io, _) = secured.map_err(text)?;
        let (sender, driver) = h2::client::handshake(io).await.map_err(text)?;
        let driver = AbortOnDropHandle::new(tokio::spawn(driver));
        Ok(Arc::clone(
            open.insert(Arc::new(VoterConnection { sender, driver })),
        ))
    }
}

impl VoterConnection {
    async fn exchange(&self, body: Bytes) -> Result<Vec<u8>, String> {
        let request = http::Request::post(format!("https://voter{PATH}"))
            .body(())
            .map_err(text)?;
        let mut sender = self.sender.clone().ready().await.map_err(text)?;
        let (response, mut stream) = sender.send_request(request, false).map_err(text)?;
        stream.send_data(body, true).map_err(text)?;
        read_body(response.await.map_err(text)?.into_body()).await
    }
}

/// Limits the time of an operation.
pub(crate) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let result = tokio::time::timeout(timeout, work).await;
    result.unwrap_or_else(|_elapsed| Err(format!("no response within {timeout:?}")))
}

/// Number of addresses above which all connections are dropped, to forget those of former voters.
const MAX_LINKS: usize = 32;
