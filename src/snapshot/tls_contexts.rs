//! TLS contexts that outlive a snapshot, found again by owner and settings.
//!
//! Invariant: only the files of contexts in force are watched, so a lookup reads those of any other again. Otherwise a
//! rollback, or a reload after a dry run, would bring back an old revocation list. It stays the same object, because a task
//! or a store with equal settings goes on with the one that it has.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_net::tls::{
    Changed, ClientRules, ClientSettings, ClientTls, ServerSettings, ServerTls, TlsProblem,
};

use super::registry::{KeptRecord, StateStore};

/// A TLS context with files to watch.
#[derive(Debug, Clone)]
pub enum Certificates {
    /// Context of a listener.
    Server {
        /// Owner in messages, as `listener web` or `admin`.
        owner: Arc<str>,
        /// Context that handshakes use.
        tls: Arc<ServerTls>,
    },
    /// Context of a cluster.
    Client {
        /// Owner in messages, as `cluster app`.
        owner: Arc<str>,
        /// Context that handshakes use.
        tls: Arc<ClientTls>,
    },
}

impl Certificates {
    /// Owner in messages.
    pub const fn owner(&self) -> &Arc<str> {
        match self {
            Self::Server { owner, .. } | Self::Client { owner, .. } => owner,
        }
    }

    /// Files to watch.
    pub fn files(&self) -> Vec<PathBuf> {
        match self {
            Self::Server { tls, .. } => tls.files(),
            Self::Client { tls, .. } => tls.files(),
        }
    }

    /// True if both are the same object.
    #[cfg(test)]
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Server { tls, .. }, Self::Server { tls: other, .. }) => Arc::ptr_eq(tls, other),
            (Self::Client { tls, .. }, Self::Client { tls: other, .. }) => Arc::ptr_eq(tls, other),
            _ => false,
        }
    }

    /// Reads the files again and returns the problems. If a file is invalid, its previous content stays in use.
    /// **Blocks** on the file system.
    pub fn reload(&self) -> (Changed, Vec<TlsProblem>) {
        match self {
            Self::Server { tls, .. } => tls.reload(),
            Self::Client { tls, .. } => tls.reload(),
        }
    }
}

/// Contexts by owner, the newest last.
type Kept<T> = HashMap<Arc<str>, Vec<KeptRecord<T>>>;

#[derive(Debug, Default)]
pub(super) struct TlsContexts {
    servers: Kept<ServerTls>,
    clients: Kept<ClientTls>,
    in_force: HashMap<Arc<str>, Vec<Certificates>>,
}

impl TlsContexts {
    fn in_force(&self, owner: &str) -> impl Iterator<Item = &Certificates> {
        self.in_force.get(owner).into_iter().flatten()
    }

    pub(super) fn sweep(&mut self, now: Moment, after: Duration) {
        sweep(&mut self.servers, now, after);
        sweep(&mut self.clients, now, after);
    }
}

fn sweep<T>(contexts: &mut Kept<T>, now: Moment, after: Duration) {
    contexts.retain(|_, kept| {
        kept.retain_mut(|kept| kept.keep(now, after));
        !kept.is_empty()
    });
}

impl StateStore {
    /// Takes the contexts whose files are watched from now on.
    pub fn note_tls_in_force(&self, contexts: &[Certificates]) {
        let mut in_force: HashMap<_, Vec<_>> = HashMap::new();
        for context in contexts {
            in_force
                .entry(Arc::clone(context.owner()))
                .or_default()
                .push(context.clone());
        }
        self.known.lock().tls.in_force = in_force;
    }

    /// TLS context of a listener: the one in force if the settings are equal, otherwise one with the present content of the
    /// files, in which clients can resume their old sessions. **Blocks** on the file system.
    ///
    /// # Errors
    /// All problems with the files.
    pub(crate) fn server_tls(
        &self,
        owner: &Arc<str>,
        settings: &ServerSettings,
        clients: &ClientRules,
    ) -> Result<Arc<ServerTls>, Vec<TlsProblem>> {
        let is_same = |tls: &ServerTls| tls.settings() == settings && tls.client_rules() == clients;
        let now = self.now();
        let (same, before) = {
            let contexts = &mut self.known.lock().tls;
            let in_force = contexts.in_force(owner).find_map(|context| match context {
                Certificates::Server { tls, .. } => Some(Arc::clone(tls)),
                Certificates::Client { .. } => None,
            });
            if let Some(tls) = in_force.as_ref().filter(|tls| is_same(tls)) {
                return Ok(Arc::clone(tls));
            }
            let kept = contexts.servers.entry(Arc::clone(owner)).or_default();
            let before = in_force.or_else(|| Some(Arc::clone(&kept.last()?.value)));
            let same = kept.iter_mut().find(|kept| is_same(&kept.value));
            (same.map(|same| same.take(now)), before)
        };
        let made = Arc::new(match (same, before) {
            (Some(same), Some(before)) => return same.load_after(&before).map(|()| same),
            (_, before) => ServerTls::load(settings, clients, before.as_deref())?,
        });
        let mut known = self.known.lock();
        let kept = known.tls.servers.entry(Arc::clone(owner)).or_default();
        kept.push(KeptRecord::new(Arc::clone(&made), now));
        Ok(made)
    }

    /// TLS context of a cluster: the one in force with its sessions if the settings are equal, otherwise one with the present
    /// content of the files. **Blocks** on the file system.
    ///
    /// # Errors
    /// All problems with the files.
    pub(crate) fn client_tls(
        &self,
        owner: &Arc<str>,
        settings: &ClientSettings,
    ) -> Result<Arc<ClientTls>, Vec<TlsProblem>> {
        let now = self.now();
        let same = {
            let contexts = &mut self.known.lock().tls;
            for context in contexts.in_force(owner) {
                if let Certificates::Client { tls, .. } = context
                    && tls.settings() == settings
                {
                    return Ok(Arc::clone(tls));
                }
            }
            let kept = contexts.clients.entry(Arc::clone(owner)).or_default();
            let same = kept.iter_mut().find(|kept| kept.value.settings() == settings);
            same.map(|same| same.take(now))
        };
        if let Some(same) = same {
            let (_, problems) = same.reload();
            return if problems.is_empty() {
                Ok(same)
            } else {
                Err(problems)
            };
        }
        let made = Arc::new(ClientTls::load(settings)?);
        let mut known = self.known.lock();
        let kept = known.tls.clients.entry(Arc::clone(owner)).or_default();
        kept.push(KeptRecord::new(Arc::clone(&made), now));
        Ok(made)
    }
}
