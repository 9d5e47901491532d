//! Mutual TLS between two sidecars of a mesh: a layer below whatever the applications speak, on the application's own port.
//!
//! ALPN tells it from TLS of the applications, and says whether HTTP follows. Invariant: nothing is sent to a server before its
//! ID has been compared with the service account of its pod.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rustls::server::Acceptor;

use super::{
    Alpn, ClientRules, ClientSettings, ClientTls, HandshakeError, HandshakeFailure, MinVersion, NamePattern,
    ServerSettings, ServerTls, SpiffePeers, TlsInfo, TlsProblem, WorkloadIdentity,
};
use crate::Io;

/// First byte that a server's sidecar sends after [`Alpn::MeshTcp`]: the application has accepted the connection. Until then
/// the caller can try another pod.
pub const MESH_CONNECTED: u8 = 1;

/// What is known about the sidecar at an address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Sidecar {
    /// The pod has one, and this `NAMESPACE/ACCOUNT`.
    Of(Arc<str>),
    /// The pod has none.
    Absent,
    /// The address is not that of a pod, or the pod has excepted the port.
    Outside,
    /// The API server has not said.
    Unknown,
}

impl Sidecar {
    const LABEL: &str = "sidecar";

    /// Writes this into the labels of an endpoint, with which it is shown and stored.
    pub fn label(&self, labels: &mut BTreeMap<String, String>) {
        let text = match self {
            Self::Of(account) => account,
            Self::Absent => "none",
            Self::Outside => "outside the mesh",
            Self::Unknown => "unknown",
        };
        labels.insert(Self::LABEL.to_owned(), text.to_owned());
    }

    /// Reads what [`Self::label`] has written.
    pub fn in_labels(labels: &BTreeMap<String, String>) -> Self {
        match labels.get(Self::LABEL).map(String::as_str) {
            Some("none") => Self::Absent,
            Some("outside the mesh") => Self::Outside,
            Some("unknown") | None => Self::Unknown,
            Some(account) => Self::Of(account.into()),
        }
    }
}

/// Both sides of the mesh's TLS.
#[derive(Debug)]
pub struct MeshTls {
    identity: Arc<WorkloadIdentity>,
    client: Arc<ClientTls>,
    server: ServerTls,
}

impl MeshTls {
    /// Prepares handshakes with this identity.
    ///
    /// # Errors
    /// The TLS library refuses the settings.
    pub fn new(identity: Arc<WorkloadIdentity>) -> Result<Self, Vec<TlsProblem>> {
        let spiffe = Some(SpiffePeers {
            identity: Arc::clone(&identity),
            allowed: vec![NamePattern::new("spiffe://*/ns/*/sa/*")],
        });
        let client = ClientTls::load(&ClientSettings {
            server_name: Some("sidecar.invalid".to_owned()),
            ca: None,
            identity: None,
            min_version: MinVersion::Tls13,
            peer_names: Vec::new(),
            spiffe: spiffe.clone(),
            insecure_skip_verify: false,
            alpn: Vec::new(),
        })?;
        let server = ServerTls::load(
            &ServerSettings {
                certificates: Vec::new(),
                acme: None,
                spiffe,
                min_version: MinVersion::Tls12,
                client_auth: None,
                alpn: vec![Alpn::MeshHttp, Alpn::MeshTcp, Alpn::Http2, Alpn::Http1],
            },
            &ClientRules::default(),
            None,
        )?;
        Ok(Self {
            identity,
            client: Arc::new(client),
            server,
        })
    }

    /// The side of the caller.
    pub const fn client(&self) -> &Arc<ClientTls> {
        &self.client
    }

    /// The side of the server.
    pub const fn server(&self) -> &ServerTls {
        &self.server
    }

    /// Makes the handshake with the sidecar of `NAMESPACE/ACCOUNT` in the own trust domain; without `account`, with any there.
    ///
    /// # Errors
    /// The reason of the failure; the connection is closed then.
    pub async fn connect(
        &self,
        io: Io,
        account: Option<&str>,
        payload: Alpn,
    ) -> Result<(Io, TlsInfo), HandshakeError> {
        let (io, info) = self.client.connect_offering(io, payload).await?;
        let own = self.identity.svid();
        let domain = own.as_ref().and_then(|own| own.id.split('/').nth(2));
        let in_domain = format!("spiffe://{}/ns/", domain.unwrap_or_default());
        let expected = account.unwrap_or("*/*").replacen('/', "/sa/", 1);
        let shown = info.spiffe_id().map_or("", |id| id);
        match shown.strip_prefix(&in_domain) {
            Some(rest) if account.is_none() || rest == expected => Ok((io, info)),
            Some(_) | None => Err(HandshakeError {
                failure: HandshakeFailure::NameNotAllowed,
                source: io::Error::other(format!("it shows {shown}, and its pod is {in_domain}{expected}")),
            }),
        }
    }
}

impl PartialEq for MeshTls {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Eq for MeshTls {}

/// Kind of the first bytes of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opening {
    /// The handshake of a sidecar.
    Mesh,
    /// Another handshake of TLS.
    Tls,
    /// Anything else.
    Plain,
}

impl Opening {
    /// Kind of these bytes; none while more are needed, which ends with the first record of TLS.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        const MAX_RECORD: usize = 1 << 14;
        let record = match *bytes {
            // A handshake record (RFC 8446 section 5.1) that begins with a ClientHello.
            [22, 3, _, high, low, 1, ..] => usize::from(u16::from_be_bytes([high, low])),
            [] | [22] => return None,
            [22, 3, ..] if bytes.len() < 6 => return None,
            _ => return Some(Self::Plain),
        };
        if record > MAX_RECORD {
            return Some(Self::Plain);
        }
        let mut rest = bytes.get(..5 + record)?;
        let mut acceptor = Acceptor::default();
        while acceptor.read_tls(&mut rest).is_ok_and(|count| count > 0) && !rest.is_empty() {}
        let is_mesh = acceptor.accept().ok().flatten().is_some_and(|accepted| {
            let hello = accepted.client_hello();
            let mut offered = hello.alpn().into_iter().flatten();
            offered.any(|name| matches!(Alpn::from_wire(name), Some(Alpn::MeshHttp | Alpn::MeshTcp)))
        });
        Some(if is_mesh { Self::Mesh } else { Self::Tls })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(protocol: Alpn) -> Vec<u8> {
        let mut config = rustls::ClientConfig::builder_with_provider(super::super::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.as_str().into()];
        let mut client = rustls::ClientConnection::new(config.into(), "a".try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn an_opening_is_known_at_its_last_byte_however_it_is_cut() {
        for (protocol, kind) in [
            (Alpn::MeshHttp, Opening::Mesh),
            (Alpn::MeshTcp, Opening::Mesh),
            (Alpn::Http2, Opening::Tls),
        ] {
            let bytes = hello(protocol);
            assert!((0..bytes.len()).all(|end| Opening::of(&bytes[..end]).is_none()));
            assert_eq!(Opening::of(&bytes), Some(kind));
        }
        for plain in [
            &b"G"[..],
            b"\x16\x00",
            b"\x16\x03\0\0\0\0",
            b"\x16\x03\x01\xff\xff\x01",
        ] {
            assert_eq!(Opening::of(plain), Some(Opening::Plain));
        }
    }
}
