//! The SVID that a process hands over to the next one. That one gets connections at once, and its source may be slow or away.
//!
//! Invariants: the SVID is used only for the same source, whose first answer replaces or withdraws it; its key reaches
//! neither a file nor the log.

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use bellwether_net::tls::{IdentityFiles, IdentitySource, Svid, SvidUpdate, WorkloadIdentity};

/// An [`SvidUpdate`] with its source, in the format for the next process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct HandoverSvid {
    source: Vec<String>,
    chain: Der,
    key: Der,
    bundle: Der,
    federated: Vec<(String, Der)>,
    revocations: Vec<Der>,
}

impl HandoverSvid {
    /// Current SVID of an identity; none if it has no valid one.
    pub(super) fn of(identity: &WorkloadIdentity) -> Option<Self> {
        let svid = identity.svid().filter(|_| identity.is_valid())?;
        let update = svid.as_update();
        let der = |bytes: &[u8]| Der(bytes.to_vec());
        Some(Self {
            source: places(identity.source()),
            chain: der(update.chain),
            key: der(update.key),
            bundle: der(update.bundle),
            federated: (update.federated.into_iter())
                .map(|(name, bundle)| (name.to_owned(), der(bundle)))
                .collect(),
            revocations: update.revocations.into_iter().map(der).collect(),
        })
    }

    /// Gives the SVID to the identity of the new process. To be called before its source is asked.
    pub(super) fn restore(&self, identity: &WorkloadIdentity) {
        match self.svid_for(identity.source()) {
            Ok(svid) => {
                tracing::info!(id = svid.id, "SVID taken over from the previous process");
                identity.set(Some(Arc::new(svid)));
            }
            Err(why) => tracing::warn!("the SVID of the previous process is not taken over: {why}"),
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

/// Bytes that are sent in Base64, and never shown.
#[derive(Clone)]
struct Der(Vec<u8>);

impl fmt::Debug for Der {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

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
