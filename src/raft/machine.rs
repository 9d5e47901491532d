//! The state machine of Raft. It lives in memory, and is restored from the last snapshot and the log after it.

use std::io::Cursor;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{
    Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError, StoredMembership,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::file::{VoterFile, VoterFileError, get, put};
use crate::leases::{LeaseTable, RaftLease};
use crate::protocol::{RaftMember, RaftTypes};

/// Handle of the state machine.
#[derive(Debug, Clone)]
pub(crate) struct LeaseMachine {
    file: VoterFile,
    state: Arc<Mutex<AppliedState>>,
}

/// Result of all entries up to `last`; also the stored form of a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct AppliedState {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, RaftMember>,
    leases: LeaseTable,
}

impl LeaseMachine {
    /// Starts from the last snapshot in the file.
    #[expect(
        clippy::result_large_err,
        reason = "the storage traits of openraft require this error"
    )]
    pub(crate) async fn restore(file: VoterFile) -> Result<Self, StorageError<u64>> {
        let state = file.transact(|file| get(file, SNAPSHOT)).await?;
        Ok(Self {
            file,
            state: Arc::new(Mutex::new(state.unwrap_or_default())),
        })
    }

    /// Reads the leases as this voter has them.
    pub(crate) fn leases<T>(&self, read: impl FnOnce(&LeaseTable) -> T) -> T {
        read(&self.state.lock().leases)
    }
}

impl AppliedState {
    fn into_snapshot(self) -> Result<Snapshot<RaftTypes>, VoterFileError> {
        Ok(Snapshot {
            snapshot: Box::new(Cursor::new(serde_json::to_vec(&self.leases)?)),
            meta: SnapshotMeta {
                // The same entries always give the same bytes.
                snapshot_id: self.last.map(|last| last.to_string()).unwrap_or_default(),
                last_log_id: self.last,
                last_membership: self.membership,
            },
        })
    }
}

impl RaftSnapshotBuilder<RaftTypes> for LeaseMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<RaftTypes>, StorageError<u64>> {
        let state = self.state.lock().clone();
        let building = self.file.transact(|file| {
            // A newer snapshot from the leader may have been installed meanwhile.
            if get::<AppliedState>(file, SNAPSHOT)?.is_none_or(|stored| stored.last <= state.last) {
                put(file, SNAPSHOT, &state)?;
            }
            state.into_snapshot()
        });
        building.await
    }
}

impl RaftStateMachine<RaftTypes> for LeaseMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, RaftMember>), StorageError<u64>> {
        let state = self.state.lock();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Option<RaftLease>>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + Send,
    {
        let mut state = self.state.lock();
        let results = entries.into_iter().map(|entry| {
            state.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(write) => state.leases.apply(write, entry.log_id.index),
                EntryPayload::Membership(membership) => {
                    state.membership = StoredMembership::new(state.last, membership);
                    None
                }
            }
        });
        Ok(results.collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, RaftMember>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let (last, membership) = (meta.last_log_id, meta.last_membership.clone());
        let storing = self.file.transact(move |file| {
            let leases = serde_json::from_slice(snapshot.get_ref())?;
            let state = AppliedState {
                last,
                membership,
                leases,
            };
            put(file, SNAPSHOT, &state)?;
            Ok(state)
        });
        let state = storing.await?;
        *self.state.lock() = state;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<RaftTypes>>, StorageError<u64>> {
        self.file
            .transact(|file| get(file, SNAPSHOT)?.map(AppliedState::into_snapshot).transpose())
            .await
    }
}

const SNAPSHOT: &str = "snapshot";
