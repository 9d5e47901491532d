//! The SQLite file of a voter: its identity, its vote, its log and its last snapshot.
//!
//! Values are JSON, partly of types of `openraft`. `tests/stored` has a file of each version, which a test opens.
//!
//! Invariants: a write returns after it has been forced to disk. Only one process has the file open.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::{AnyError, StorageError, StorageIOError};
use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, TransactionBehavior};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reason why the file of a voter cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VoterFileError {
    /// Another process has the file open.
    #[error("another process has it open")]
    Locked,
    /// The disk is full or fails, which may pass.
    #[error("{0}")]
    Disk(String),
    /// The file cannot be opened, is damaged, or is not that of this voter.
    #[error("{0}")]
    Unusable(String),
}

/// Open file of a voter. It is closed with the last clone.
#[derive(Debug, Clone)]
pub(crate) struct VoterFile {
    /// ID of the node in Raft, chosen at random when the file was created.
    pub(crate) id: u64,
    connection: Arc<Mutex<Connection>>,
    /// First error, in plainer words than those of `openraft`.
    failure: Arc<Mutex<Option<VoterFileError>>>,
}

impl VoterFile {
    /// Opens or creates the file of the voter with this name. **Blocks.**
    pub(crate) fn open(path: &Path, name: &str) -> Result<Self, VoterFileError> {
        let mut connection = Connection::open(path)?;
        connection.busy_timeout(Duration::ZERO)?;
        connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE")?;
        let is_new = is_new(&connection)?;
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 100",
        )?;
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Exclusive)?;
        if is_new {
            transaction.execute_batch(SCHEMA)?;
            transaction.pragma_update(None, "application_id", APPLICATION)?;
            transaction.pragma_update(None, "user_version", VERSION)?;
            put(&transaction, "name", &name)?;
        }
        let (Some(id), Some(owner)) = (get(&transaction, "id")?, get::<String>(&transaction, "name")?) else {
            return Err(VoterFileError::Unusable(
                "it is damaged: the ID is missing".to_owned(),
            ));
        };
        if owner != name {
            return Err(VoterFileError::Unusable(format!(
                "it belongs to voter `{owner}`, not to `{name}`"
            )));
        }
        // A voter whose disk is still full must fail here, and not after it has become the leader again.
        transaction.execute_batch("REPLACE INTO state VALUES ('probe', hex(randomblob(8192)))")?;
        transaction.commit()?;
        Ok(Self {
            id,
            connection: Arc::new(Mutex::new(connection)),
            failure: Arc::default(),
        })
    }

    /// Runs statements in one transaction, on a thread that may block.
    #[expect(
        clippy::result_large_err,
        reason = "the storage traits of openraft require this error"
    )]
    pub(crate) async fn transact<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, VoterFileError> + Send + 'static,
    ) -> Result<T, StorageError<u64>> {
        let connection = Arc::clone(&self.connection);
        let (sender, result) = tokio::sync::oneshot::channel();
        let run = move || {
            let mut connection = connection.lock();
            let transaction = connection.transaction()?;
            let result = work(&transaction)?;
            transaction.commit()?;
            Ok(result)
        };
        // The box keeps the code of tokio's tasks from being compiled for each caller.
        let job: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(run())));
        tokio::task::spawn_blocking(job);
        let result = result
            .await
            .unwrap_or_else(|_| Err(VoterFileError::Disk("the voter is stopping".to_owned())));
        result.map_err(|error| {
            StorageIOError::write(AnyError::new(self.failure.lock().get_or_insert(error))).into()
        })
    }

    /// Marks the file for good as an older copy of itself.
    #[expect(
        clippy::result_large_err,
        reason = "the storage traits of openraft require this error"
    )]
    pub(crate) async fn mark_reverted(&self) -> Result<(), StorageError<u64>> {
        self.transact(|file| put(file, "reverted", &true)).await?;
        self.check_current().await
    }

    /// Fails if the file has been found to be an older copy.
    #[expect(
        clippy::result_large_err,
        reason = "the storage traits of openraft require this error"
    )]
    pub(crate) async fn check_current(&self) -> Result<(), StorageError<u64>> {
        self.transact(|file| match get::<bool>(file, "reverted")? {
            Some(_) => Err(VoterFileError::Unusable(format!(
                "it is an older copy, and could vote twice: stop the proxy, delete the file, start it, and run `bellwether fleet replace {}`",
                get::<String>(file, "name")?.unwrap_or_default()
            ))),
            None => Ok(()),
        })
        .await
    }

    /// First error since the file was opened.
    pub(crate) fn failure(&self) -> Option<VoterFileError> {
        self.failure.lock().clone()
    }
}

/// Reads a value of the table `state`.
pub(crate) fn get<T: DeserializeOwned>(
    connection: &Connection,
    key: &str,
) -> Result<Option<T>, VoterFileError> {
    let found = connection.query_row("SELECT value FROM state WHERE key = ?", [key], |row| {
        row.get::<_, String>(0)
    });
    Ok(found
        .optional()?
        .map(|json| serde_json::from_str(&json))
        .transpose()?)
}

/// Writes a value of the table `state`.
pub(crate) fn put(connection: &Connection, key: &str, value: &impl Serialize) -> Result<(), VoterFileError> {
    connection.execute(
        "REPLACE INTO state VALUES (?, ?)",
        [key, &serde_json::to_string(value)?],
    )?;
    Ok(())
}

/// True if the file is empty. Refuses files of other programs and of later versions, before anything is written to them.
fn is_new(connection: &Connection) -> Result<bool, VoterFileError> {
    let number = |query| connection.query_row(query, [], |row| row.get::<_, i64>(0));
    let tables = number("SELECT count(*) FROM sqlite_schema")?;
    match (number("PRAGMA application_id")?, number("PRAGMA user_version")?) {
        (0, 0) if tables == 0 => Ok(true),
        (APPLICATION, VERSION) => Ok(false),
        (APPLICATION, version) => Err(VoterFileError::Unusable(format!(
            "it has format version {version}, and this program reads version {VERSION}"
        ))),
        _ => Err(VoterFileError::Unusable(
            "it is a database with other content".to_owned(),
        )),
    }
}

impl From<rusqlite::Error> for VoterFileError {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy) => Self::Locked,
            Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure) => Self::Disk(error.to_string()),
            _ => Self::Unusable(error.to_string()),
        }
    }
}

impl From<serde_json::Error> for VoterFileError {
    fn from(error: serde_json::Error) -> Self {
        Self::Unusable(format!("it is damaged: {error}"))
    }
}

/// Mark in the header of the file: `BWRF`.
const APPLICATION: i64 = 0x4257_5246;
const VERSION: i64 = 1;
const SCHEMA: &str = "
CREATE TABLE state (key TEXT PRIMARY KEY, value TEXT NOT NULL);
CREATE TABLE log (position INTEGER PRIMARY KEY, entry TEXT NOT NULL);
INSERT INTO state VALUES ('id', (random() & 0x1fffffffffffff) | 1);";
