//! The old process as the source of SVIDs for the new one, which gets connections at once while its own source may be slow
//! or away. A single copy would not do: it would undo what the source withdraws while the new process starts.
//!
//! The new process asks with one byte on a socket pair. The old one then sends a line of JSON with its SVID, and another at
//! every change, until either ends the relay. `null` means that it has none.
//!
//! Invariants: an SVID is used only for the same source; its key reaches neither a file nor the log.

use std::io;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::upgrade::TIME_LIMIT;
use bellwether_net::tls::{IdentityFiles, IdentitySource, Svid, SvidUpdate, WorkloadIdentity};

/// Starts the old process's end of a relay. Returns the socket for the new process.
pub(super) fn offer(identity: Arc<WorkloadIdentity>) -> io::Result<StdUnixStream> {
    let (ours, theirs) = StdUnixStream::pair()?;
    ours.set_nonblocking(true)?;
    // Fails when the new process has closed its end, which needs no handling.
    tokio::spawn(send_svids(UnixStream::from_std(ours)?, identity));
    Ok(theirs)
}

async fn send_svids(mut peer: UnixStream, identity: Arc<WorkloadIdentity>) -> io::Result<()> {
    peer.read_u8().await?;
    loop {
        let svid = identity.svid();
        let relayed = svid
            .as_ref()
            .map(|svid| RelayedSvid::new(svid, identity.source()));
        let mut line = serde_json::to_vec(&relayed)?;
        line.push(b'\n');
        peer.write_all(&line).await?;
        tokio::select! {
            () = identity.changed_from(svid.as_ref()) => {}
            ended = peer.read_u8() => return ended.map(drop),
        }
    }
}

/// The new process's end of a relay. Dropping it ends the relay.
pub(super) struct SvidRelay {
    socket: BufReader<UnixStream>,
    /// Part of the next line that has arrived.
    line: Vec<u8>,
    source: IdentitySource,
}

impl SvidRelay {
    /// Gives `identity` the current SVID of the old process. None if that has none that can be used.
    pub(super) async fn open(socket: StdUnixStream, identity: &WorkloadIdentity) -> Option<Self> {
        let first = async {
            socket.set_nonblocking(true)?;
            let mut socket = UnixStream::from_std(socket)?;
            socket.write_u8(0).await?;
            let mut relay = Self {
                socket: BufReader::new(socket),
                line: Vec::new(),
                source: identity.source().clone(),
            };
            let line = timeout(TIME_LIMIT, relay.next_line()).await??;
            io::Result::Ok((relay.decode(&line), relay))
        };
        let (svid, relay) = first.await.map_err(|error| refused(&error.to_string())).ok()?;
        identity.set(Some(Arc::new(svid?)));
        Some(relay)
    }

    /// Waits for the next SVID of the old process; none if it has lost its SVID. Stays pending when that process has ended.
    /// Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Option<Svid> {
        match self.next_line().await {
            Ok(line) => self.decode(&line),
            Err(_ended) => std::future::pending().await,
        }
    }

    async fn next_line(&mut self) -> io::Result<Vec<u8>> {
        self.socket.read_until(b'\n', &mut self.line).await?;
        // The end of the process may have cut the line.
        match self.line.ends_with(b"\n") {
            true => Ok(std::mem::take(&mut self.line)),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn decode(&self, line: &[u8]) -> Option<Svid> {
        // The parser's message could quote the key.
        let relayed =
            serde_json::from_slice::<Option<RelayedSvid>>(line).or(Err("it cannot be read".to_owned()));
        let svid = relayed
            .transpose()?
            .and_then(|relayed| relayed.svid_for(&self.source));
        let svid = svid.map_err(|why| refused(&why)).ok()?;
        tracing::info!(id = svid.id, "SVID taken over from the previous process");
        Some(svid)
    }
}

fn refused(why: &str) {
    tracing::warn!("the SVID of the previous process is not taken over: {why}");
}

/// An [`SvidUpdate`] with its source, in the format for the next process.
#[derive(Serialize, Deserialize)]
struct RelayedSvid {
    source: Vec<String>,
    chain: Der,
    key: Der,
    bundle: Der,
    federated: Vec<(String, Der)>,
    revocations: Vec<Der>,
}

impl RelayedSvid {
    fn new(svid: &Svid, source: &IdentitySource) -> Self {
        let update = svid.as_update();
        let der = |bytes: &[u8]| Der(bytes.to_vec());
        Self {
            source: places(source),
            chain: der(update.chain),
            key: der(update.key),
            bundle: der(update.bundle),
            federated: (update.federated.into_iter())
                .map(|(name, bundle)| (name.to_owned(), der(bundle)))
                .collect(),
            revocations: update.revocations.into_iter().map(der).collect(),
        }
    }

    fn svid_for(&self, source: &IdentitySource) -> Result<Svid, String> {
        if self.source != places(source) {
            return Err("`identity` names another source now".to_owned());
        }
        Svid::new(&SvidUpdate {
            chain: &self.chain.0,
            key: &self.key.0,
            bundle: &self.bundle.0,
            federated: (self.federated.iter())
                .map(|(name, bundle)| (name.as_str(), bundle.0.as_slice()))
                .collect(),
            revocations: self.revocations.iter().map(|list| list.0.as_slice()).collect(),
        })
    }
}

/// Address of the agent, or the paths of the files.
fn places(source: &IdentitySource) -> Vec<String> {
    match source {
        IdentitySource::Agent(_) => vec![source.to_string()],
        IdentitySource::Files(IdentityFiles { cert, key, ca }) => {
            [cert, key, ca].map(|path| path.display().to_string()).into()
        }
    }
}

/// Bytes that are sent in Base64.
struct Der(Vec<u8>);

impl Serialize for Der {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Der {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self).map_err(de::Error::custom)
    }
}
