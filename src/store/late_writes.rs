//! The SQLite file with the writes that endpoints of one cluster still lack. All calls but those about the turn block.
//!
//! An old and a new executable both receive writes for some seconds, and only one process can keep them in order. So processes
//! take turns: the one that holds the lock of `.turn` uses the file, and one that needs it holds the lock of `.next`.

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::copies::{CopyChange, CopyLog, IncompleteCause, StoredWrite};
use parking_lot::Mutex;
use rusqlite::{Connection, ErrorCode, TransactionBehavior};

use super::sql::StoreError;

/// Version of the tables and of the requests in them. A change needs a migration and a new file in `tests/stored`.
const FORMAT: i64 = 1;
/// Space that new writes leave free; a quarter of a small disk.
const RESERVE: u64 = 64 << 20;
/// Name of a queue that holds the writes which no endpoint has applied yet. Versions that do not know it pass over it.
const UNAPPLIED: &str = "";
const SCHEMA: &str = "create table bellwether_late (format integer not null);
create table endpoints (name text primary key, incomplete integer not null);
create table writes (id integer primary key, arrived integer not null, request blob not null);
create table queues (id integer not null, endpoint text not null, primary key (id, endpoint)) without rowid;";

/// A write that is to be stored for every endpoint.
#[derive(Debug)]
pub struct NewWrite<R> {
    /// Number in the log.
    pub id: u64,
    /// Milliseconds since 1970.
    pub arrived_ms: u64,
    /// Bytes of the request.
    pub request: R,
}

/// An open file.
#[derive(Debug)]
pub struct LateWrites {
    /// Location, for messages.
    pub path: PathBuf,
    writer: Mutex<Connection>,
    /// Separate, so that deliveries do not wait for commits.
    reader: Mutex<Connection>,
    turn: File,
    next: File,
}

impl LateWrites {
    /// Opens or creates the file of a cluster.
    ///
    /// # Errors
    /// The folder cannot be written, or the file is damaged or of another kind or version.
    pub fn open(folder: &Path, cluster: &str) -> Result<Arc<Self>, StoreError> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let path = folder.join(format!("{}.db", cluster.replace('%', "%25").replace('/', "%2F")));
        let create = |path: &Path| {
            OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path)
        };
        // Requests contain credentials, and SQLite would let all users read a new file. Closing a descriptor of an existing
        // file would release the locks of other connections in this process.
        if !path.exists() {
            create(&path)?;
        }
        let mut writer = Connection::open(&path)?;
        writer.busy_timeout(Duration::from_secs(5))?;
        prepare(&mut writer)?;
        Ok(Arc::new(Self {
            writer: Mutex::new(writer),
            reader: Mutex::new(Connection::open(&path)?),
            turn: create(&path.with_extension("turn"))?,
            next: create(&path.with_extension("next"))?,
            path,
        }))
    }

    /// Takes the turn if it is free. Otherwise asks for it if `is_needed`.
    pub fn take_turn(&self, is_needed: bool) -> bool {
        let is_taken = self.next.try_lock().is_ok() && self.turn.try_lock().is_ok();
        if is_taken || !is_needed {
            drop(self.next.unlock());
        }
        is_taken
    }

    /// True if another process asks for the turn.
    pub fn is_turn_wanted(&self) -> bool {
        self.next
            .try_lock()
            .inspect(|()| drop(self.next.unlock()))
            .is_err()
    }

    /// Ends the turn.
    pub fn end_turn(&self) {
        drop(self.turn.unlock());
    }

    /// Reads the endpoints and their marks, without the queues.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load_endpoints(&self) -> Result<CopyLog, StoreError> {
        let (connection, mut log) = (self.reader.lock(), CopyLog::default());
        let mut endpoints = connection.prepare("select name, incomplete from endpoints")?;
        let mut rows = endpoints.raw_query();
        while let Some(row) = rows.next()? {
            log.restore_endpoint(&row.get::<_, String>(0)?, IncompleteCause::of_number(row.get(1)?));
        }
        Ok(log)
    }

    /// Reads the queues, without the requests.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(&self) -> Result<CopyLog, StoreError> {
        let mut log = self.load_endpoints()?;
        let connection = self.reader.lock();
        let mut writes = connection.prepare("select id, length(request), arrived from writes")?;
        let mut endpoints = connection.prepare("select endpoint from queues where id = ?1")?;
        let mut rows = writes.raw_query();
        while let Some(row) = rows.next()? {
            let number = |column: usize| row.get(column).map(i64::unsigned_abs);
            let queues = endpoints.query_map([row.get::<_, i64>(0)?], |row| row.get(0))?;
            let queues: Vec<String> = queues.collect::<Result<_, _>>()?;
            log.restore_write(&StoredWrite {
                id: number(0)?,
                size: number(1)?,
                arrived_ms: number(2)?,
                is_unapplied: queues.iter().any(|name| name == UNAPPLIED),
                queues,
            });
        }
        Ok(log)
    }

    /// Reads a request.
    ///
    /// # Errors
    /// The file cannot be read, or the write has left all queues.
    pub fn request(&self, write: u64) -> Result<Vec<u8>, StoreError> {
        let connection = self.reader.lock();
        let mut statement = connection.prepare_cached("select request from writes where id = ?1")?;
        Ok(statement.query_row([write.cast_signed()], |row| row.get(0))?)
    }

    /// Stores changes and then new writes, all or none, and waits for the disk.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn commit<R: AsRef<[u8]>>(
        &self,
        changes: &[CopyChange],
        writes: &[NewWrite<R>],
    ) -> Result<(), StoreError> {
        let mut connection = self.writer.lock();
        let free_log =
            |connection: &Connection| drop(connection.execute_batch("pragma wal_checkpoint(truncate)"));
        let bytes = writes
            .iter()
            .map(|write| write.request.as_ref().len() as u64)
            .sum();
        if bytes > 0 && !self.has_room(bytes) {
            free_log(&connection);
            if !self.has_room(bytes) {
                return Err(StoreError::new("the disk is full"));
            }
        }
        write_batch(&mut connection, changes, writes).inspect_err(|_| free_log(&connection))
    }

    /// True if new writes leave room to delete them again. SQLite writes to its log first and then copies the log to the file;
    /// on a disk without room for that, the queues could never shrink.
    fn has_room(&self, bytes: u64) -> bool {
        let log = self
            .path
            .with_extension("db-wal")
            .metadata()
            .map_or(0, |log| log.len());
        let disk = rustix::fs::fstatvfs(&self.turn)
            .ok()
            .filter(|disk| disk.f_blocks > 0);
        disk.is_none_or(|disk| {
            let reserve = RESERVE.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 4);
            disk.f_bavail.saturating_mul(disk.f_frsize) > reserve + log + 2 * bytes
        })
    }
}

fn prepare(connection: &mut Connection) -> Result<(), StoreError> {
    let number = |connection: &Connection, query| connection.query_row(query, [], |row| row.get::<_, i64>(0));
    if number(connection, "select count(*) from sqlite_schema")? == 0 {
        // With `auto_vacuum` the file shrinks when an endpoint has caught up.
        connection.execute_batch(&format!(
            "pragma auto_vacuum = full; begin; {SCHEMA} insert into bellwether_late values ({FORMAT}); commit"
        ))?;
    }
    match number(connection, "select format from bellwether_late") {
        Ok(FORMAT) => Ok(connection.execute_batch(
            "pragma journal_mode = wal; pragma synchronous = full; pragma journal_size_limit = 8388608",
        )?),
        Ok(format) => Err(StoreError::new(format!(
            "the file has format {format}, and this version reads format {FORMAT}; run the version that wrote it"
        ))),
        Err(_) => Err(StoreError::new(
            "the file is a database with other contents; name another folder",
        )),
    }
}

fn write_batch<R: AsRef<[u8]>>(
    connection: &mut Connection,
    changes: &[CopyChange],
    writes: &[NewWrite<R>],
) -> Result<(), StoreError> {
    let batch = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let run = |text, values: &[&dyn rusqlite::ToSql]| batch.prepare_cached(text)?.execute(values);
    let dequeue = |endpoint: &str, write: &u64| {
        let text = "delete from queues where id = ?1 and endpoint = ?2";
        batch
            .prepare_cached(text)?
            .execute((write.cast_signed(), endpoint))
    };
    let mark = |endpoint: &str, cause: Option<IncompleteCause>| {
        let mut statement = batch.prepare_cached("replace into endpoints values (?1, ?2)")?;
        statement.execute((endpoint, cause.map_or(0, |cause| cause as u8)))
    };
    for change in changes {
        match change {
            CopyChange::Dequeued(endpoint, write) => dequeue(endpoint, write),
            CopyChange::Applied(write) => dequeue(UNAPPLIED, write),
            CopyChange::Forgotten(write) => {
                run("delete from queues where id = ?1", &[&write.cast_signed()])?;
                run("delete from writes where id = ?1", &[&write.cast_signed()])
            }
            CopyChange::Marked(endpoint, cause) => mark(endpoint, *cause),
            CopyChange::Stalled(endpoint, is_stalled) => {
                mark(endpoint, is_stalled.then_some(IncompleteCause::Overtaken))
            }
            CopyChange::Renamed(old, new) => {
                run(
                    "update or replace endpoints set name = ?2 where name = ?1",
                    &[&&**old, &&**new],
                )?;
                run(
                    "update or replace queues set endpoint = ?2 where endpoint = ?1",
                    &[&&**old, &&**new],
                )
            }
            CopyChange::Removed(endpoint) => run("delete from endpoints where name = ?1", &[&&**endpoint]),
        }?;
    }
    for write in writes {
        let id = write.id.cast_signed();
        run(
            "replace into writes values (?1, ?2, ?3)",
            &[&id, &write.arrived_ms.cast_signed(), &write.request.as_ref()],
        )?;
        run("replace into queues select ?1, name from endpoints", &[&id])?;
        run("replace into queues values (?1, ?2)", &[&id, &UNAPPLIED])?;
    }
    match batch.commit() {
        Ok(()) => Ok(()),
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::DiskFull) => Err(error.into()),
        Err(error) => Err(StoreError::from(error).in_doubt()),
    }
}
