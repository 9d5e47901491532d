//! Key, certificate, roots and ticket of a pod. The key never leaves it.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, KeyPair};
use serde::{Deserialize, Serialize};

use crate::link::folder::{replace, save, saved};
use crate::link::protocol::{Answer, Poll};

const HELD: &str = "link/credentials.json";

pub(crate) struct Credentials {
    folder: PathBuf,
    held: Held,
    /// That of the last request.
    key: Option<KeyPair>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Held {
    ticket: Option<String>,
    renew_at: Option<SystemTime>,
    signer: u64,
    roots: u64,
}

impl Credentials {
    pub(crate) fn open(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            held: saved(&folder.join(HELD)),
            key: None,
        }
    }

    pub(crate) fn ticket(&self) -> Option<&str> {
        self.held.ticket.as_deref()
    }

    /// The next poll shows the pod's token.
    pub(crate) fn forget(&mut self) {
        self.held = Held::default();
    }

    /// Says what the pod has, and asks for a certificate if one is due.
    pub(crate) fn describe(&mut self, poll: &mut Poll) -> Result<(), rcgen::Error> {
        (poll.signer, poll.report.roots) = (self.held.signer, self.held.roots);
        match self
            .held
            .renew_at
            .and_then(|at| at.duration_since(SystemTime::now()).ok())
        {
            Some(left) => poll.wait_seconds = poll.wait_seconds.min(left.as_secs() + 1),
            None => {
                let key = self.key.insert(KeyPair::generate()?);
                poll.request = Some(CertificateParams::default().serialize_request(key)?.pem()?);
                poll.wait_seconds = 0;
            }
        }
        Ok(())
    }

    pub(crate) fn take(&mut self, answer: &Answer) -> Result<(), String> {
        let mut held = self.held.clone();
        // First, because the proxy refuses a certificate whose root it does not have.
        if let Some((hash, roots)) = &answer.roots {
            replace(&self.folder.join("identity/roots.pem"), roots)?;
            held.roots = *hash;
        }
        if let Some((issued, key)) = answer.issued.as_ref().zip(self.key.take()) {
            replace(
                &self.folder.join("identity/svid.pem"),
                &(key.serialize_pem() + &issued.chain),
            )?;
            held.ticket = Some(issued.ticket.clone());
            held.renew_at = SystemTime::now().checked_add(Duration::from_secs(issued.renew_seconds));
            held.signer = answer.signer.unwrap_or_default();
        } else if answer.signer.is_some_and(|signer| signer != held.signer) {
            held.renew_at = None;
        }
        if held != self.held {
            save(&self.folder.join(HELD), &held)?;
            self.held = held;
        }
        Ok(())
    }
}
