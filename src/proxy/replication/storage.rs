//! Commits to the file of late writes. One runs at a time, off the worker, with everything that has gathered since the last.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::copies::{CopyChange, CopyVerdict};
use bellwether_core::Reason;
use bytes::Bytes;
use http::Response;
use tokio::task::JoinSet;
use tokio::time::Instant;

use bellwether_snapshot::replication::WaitingWriter;
use bellwether_store::StoreError;
use bellwether_store::late_writes::{LateWrites, NewWrite};

/// Pause after a failed commit.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Contents of one commit.
#[derive(Default)]
pub(super) struct CopyBatch {
    pub(super) changes: Vec<CopyChange>,
    /// Writes are stored before they are sent, so that a crash cannot leave one at only some members.
    pub(super) writes: Vec<NewWrite<Bytes>>,
    /// Clients of `writes`.
    pub(super) writers: Vec<WaitingWriter>,
    /// Clients of withdrawn writes. They wait for the commit, because until then a restart would deliver their writes.
    pub(super) withdrawn: Vec<(WaitingWriter, Result<Response<Bytes>, Reason>)>,
}

/// The next commit, and the one that runs.
#[derive(Default)]
pub(super) struct CopyStorage {
    /// None if late writes are kept in memory; a commit then does nothing.
    pub(super) file: Option<Arc<LateWrites>>,
    pub(super) next: CopyBatch,
    running: JoinSet<(CopyBatch, Result<(), StoreError>)>,
    failed_at: Option<Instant>,
}

impl CopyStorage {
    pub(super) fn new(file: Option<Arc<LateWrites>>) -> Self {
        Self {
            file,
            ..Self::default()
        }
    }

    /// True if no client waits for a commit, and all changes are stored or cannot be.
    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
            && !self.has_clients()
            && (self.next.changes.is_empty() || self.failed_at.is_some())
    }

    fn has_clients(&self) -> bool {
        !self.next.writers.is_empty() || !self.next.withdrawn.is_empty()
    }

    /// Starts a commit if one is needed.
    pub(super) fn start(&mut self) {
        let is_paused = self.failed_at.is_some_and(|at| at.elapsed() < RETRY_AFTER);
        if !self.running.is_empty() || is_paused || (self.next.changes.is_empty() && !self.has_clients()) {
            return;
        }
        let (mut batch, has_failed) = (std::mem::take(&mut self.next), self.failed_at.is_some());
        match self.file.clone() {
            None => self.running.spawn_local(async { (batch, Ok(())) }),
            Some(file) => self.running.spawn_blocking(move || {
                // Deletions alone may fit on a full disk, and make room.
                if has_failed && file.commit::<Bytes>(&batch.changes, &[]).is_ok() {
                    batch.changes.clear();
                }
                let result = file.commit(&batch.changes, &batch.writes);
                (batch, result)
            }),
        };
    }

    /// Waits for the running commit, and returns the writes that it has stored.
    pub(super) async fn committed(&mut self) -> Option<Vec<(NewWrite<Bytes>, WaitingWriter)>> {
        let (mut batch, result) = self.running.join_next().await?.ok()?;
        let Err(error) = result else {
            self.failed_at = None;
            for (writer, response) in batch.withdrawn {
                drop(writer.result.send((CopyVerdict::Withdrawn, response)));
            }
            return Some(batch.writes.into_iter().zip(batch.writers).collect());
        };
        if let (None, Some(file)) = (self.failed_at.replace(Instant::now()), &self.file) {
            tracing::error!(file = %file.path.display(), %error, "late writes cannot be stored; new writes are refused");
        }
        let mut verdict = CopyVerdict::Withdrawn;
        if error.is_in_doubt {
            verdict = CopyVerdict::Unknown;
            batch
                .changes
                .extend(batch.writes.iter().map(|write| CopyChange::Forgotten(write.id)));
        }
        let withdrawn = batch
            .withdrawn
            .into_iter()
            .map(|(writer, _)| (writer, CopyVerdict::Unknown));
        for (writer, verdict) in batch
            .writers
            .into_iter()
            .map(|writer| (writer, verdict))
            .chain(withdrawn)
        {
            drop(writer.result.send((verdict, Err(Reason::CopiesUnavailable))));
        }
        batch.changes.append(&mut self.next.changes);
        self.next.changes = batch.changes;
        Some(Vec::new())
    }
}
