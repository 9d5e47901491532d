//! The log and the vote of Raft, in the file of the voter.

use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{Entry, LogId, LogState, RaftLogReader, StorageError, Vote};
use rusqlite::{Connection, Params};

use crate::file::{VoterFile, VoterFileError, get, put};
use crate::protocol::RaftTypes;

impl RaftLogReader<RaftTypes> for VoterFile {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<RaftTypes>>, StorageError<u64>> {
        let first = match range.start_bound() {
            Bound::Included(index) => position(*index),
            Bound::Excluded(index) => position(*index).saturating_add(1),
            Bound::Unbounded => 0,
        };
        let last = match range.end_bound() {
            Bound::Included(index) => position(*index),
            Bound::Excluded(index) => position(*index) - 1,
            Bound::Unbounded => i64::MAX,
        };
        let query = "SELECT entry FROM log WHERE position BETWEEN ? AND ? ORDER BY position";
        self.transact(move |file| entries(file, query, [first, last]))
            .await
    }
}

impl RaftLogStorage<RaftTypes> for VoterFile {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes>, StorageError<u64>> {
        self.transact(|file| {
            let purged = get(file, "purged")?;
            let last = entries(file, "SELECT entry FROM log ORDER BY position DESC LIMIT 1", [])?;
            Ok(LogState {
                last_purged_log_id: purged,
                last_log_id: last.first().map(|entry| entry.log_id).or(purged),
            })
        })
        .await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        let vote = *vote;
        self.transact(move |file| put(file, "vote", &vote)).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        self.transact(|file| get(file, "vote")).await
    }

    // A leader that restarts goes on in its term. Without the commit index it would serve reads from its last snapshot.
    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), StorageError<u64>> {
        self.transact(move |file| put(file, "committed", &committed))
            .await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        self.transact(|file| get(file, "committed").map(Option::flatten))
            .await
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<RaftTypes>) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        self.transact(move |file| {
            for entry in entries {
                let row = (position(entry.log_id.index), serde_json::to_string(&entry)?);
                file.execute("REPLACE INTO log VALUES (?, ?)", row)?;
            }
            Ok(())
        })
        .await?;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.transact(move |file| {
            file.execute("DELETE FROM log WHERE position >= ?", [position(from.index)])?;
            Ok(())
        })
        .await
    }

    async fn purge(&mut self, up_to: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.transact(move |file| {
            file.execute("DELETE FROM log WHERE position <= ?", [position(up_to.index)])?;
            put(file, "purged", &up_to)
        })
        .await
    }
}

fn entries(
    file: &Connection,
    query: &str,
    values: impl Params,
) -> Result<Vec<Entry<RaftTypes>>, VoterFileError> {
    let mut statement = file.prepare(query)?;
    let rows = statement.query_map(values, |row| row.get::<_, String>(0))?;
    rows.map(|json| Ok(serde_json::from_str(&json?)?)).collect()
}

/// Index of an entry as an integer of SQLite, which has a sign.
fn position(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}
