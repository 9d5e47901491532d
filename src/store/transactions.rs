//! Reads and writes of records.
//!
//! Only results have a `size`. Before that, a `size` of 1 marks a transaction whose client has got 202: any process can
//! set it without owning the record, and the tables stay those that earlier versions open.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_consistency::transaction::{Coordinator, TransactionState};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::clock::{NEVER, StoreClock};
use super::database::{Database, StoreLocation};
use super::failpoint;
use super::keys::{random_hex, wall_millis};
use super::places::KnownPlaces;
use super::record::{StoredCommand, TransactionRecord};
use super::running::{RunningTransactions, TransactionSeat};
use super::sql::{SqlPurpose, SqlRows, SqlStatement, SqlValue, StoreError};
use bellwether_telemetry::TransactionMetrics;

/// Bytes that a row and its index entries take besides the record.
const ROW_OVERHEAD: usize = 256;

/// Statement that replaces a record, with further assignments. It accepts the new version too, because a commit whose
/// response was lost may have written it.
macro_rules! replace_row {
    ($assignments:literal) => {
        concat!(
            "update bellwether_transactions set version = $3 + 1, state = $4, stuck = $5, ended = $6, record = $8,
            size = case when $7 = 0 and size = 1 then 1 else $7 end,
            command = case when command like $9 then null else command end",
            $assignments,
            " where id = $1 and owner = $2 and version in ($3, $3 + 1) returning version"
        )
    };
}

/// Settings of the store.
#[derive(Debug, Clone)]
pub struct StoreSettings {
    /// Database that holds the records.
    pub location: StoreLocation,
    /// Time for which results are kept.
    pub remember: Duration,
    /// Total size of the results that are kept, in bytes.
    pub max_size: u64,
    /// Maximum number of running transactions in this process.
    pub max_running: usize,
}

/// The store of one process. Every call fails until [`StoreUpkeep::open`](crate::StoreUpkeep::open) has opened it.
#[derive(Debug)]
pub struct TransactionStore {
    /// The database, and the name of this process in it.
    pub(super) opened: OnceLock<(Database, String)>,
    pub(super) running: Arc<RunningTransactions>,
    pub(super) status: Mutex<StoreStatus>,
    /// Starts the next upkeep early.
    pub(super) wake: Notify,
}

/// State that the upkeep shares with transactions.
#[derive(Debug, Default)]
pub(super) struct StoreStatus {
    /// Name of the store; none before the first contact.
    pub(super) name: Option<String>,
    /// Number of times that this process has got its lease.
    pub(super) term: u64,
    /// End of the lease; none with a file, where the lock lasts as long as the process.
    pub(super) lease_ends: Option<Instant>,
    /// Time of the store; none before the first contact.
    pub(super) clock: Option<StoreClock>,
    /// Places of routes without a name that have transactions.
    pub(super) places: KnownPlaces,
    /// Size of the results that the total in the database does not include yet.
    pub(super) added_size: i64,
    /// True if the process is about to end, and takes no transaction over.
    pub(super) is_leaving: bool,
}

/// A transaction that this process owns.
#[derive(Debug)]
pub struct OwnedTransaction {
    /// Current record.
    pub record: TransactionRecord,
    /// Place among the running transactions.
    pub seat: TransactionSeat,
    pub(super) version: i64,
    /// Term of the lease in which a write last proved the ownership.
    pub(super) term: Option<u64>,
}

/// Selection of transactions for operators.
#[derive(Debug, Clone, Copy)]
pub enum TransactionFilter {
    /// All that have not ended.
    Open,
    /// All that need an operator.
    Stuck,
    /// All in this state.
    In(TransactionState),
}

impl TransactionStore {
    /// Creates a store that is not open.
    pub fn new(metrics: Arc<TransactionMetrics>) -> Self {
        Self {
            opened: OnceLock::new(),
            running: Arc::new(RunningTransactions::new(metrics)),
            status: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Metrics of all transactions.
    pub fn metrics(&self) -> &TransactionMetrics {
        &self.running.metrics
    }

    /// Number of transactions that run in this process and are not stuck.
    pub fn active(&self) -> usize {
        self.running.active()
    }

    /// Stops taking transactions over, because the process is about to end.
    pub fn stop_recovery(&self) {
        self.status.lock().is_leaving = true;
    }

    /// Name of the store, with which all its IDs begin; none before the first contact.
    pub fn name(&self) -> Option<String> {
        self.status.lock().name.clone()
    }

    /// Milliseconds since 1970, for the age of transactions: by the clock of PostgreSQL, which all proxies share. With a
    /// file it is the wall clock, because services forget keys also while no proxy runs.
    pub fn now_ms(&self) -> u64 {
        let status = self.status.lock();
        let shared = status.clock.filter(|_| status.lease_ends.is_some());
        shared.map_or_else(wall_millis, |clock| clock.now().cast_unsigned())
    }

    /// Creates an ID of 32 hex digits that sorts by time. None without a lease: the store is out of reach.
    pub fn new_id(&self) -> Option<String> {
        self.term()?;
        Some(format!(
            "{}{:011x}{}",
            self.name()?,
            self.now_ms(),
            random_hex(13)?
        ))
    }

    /// Gives a new transaction a place, unless `limit` are running.
    pub fn admit(&self, record: TransactionRecord, limit: usize) -> Option<OwnedTransaction> {
        let seat = self.running.seat(&record.id, &record.plan.route, limit)?;
        Some(OwnedTransaction {
            record,
            seat,
            version: 1,
            term: self.term(),
        })
    }

    /// True if no other process can have taken the transaction over. Otherwise a write has to show that first.
    pub fn holds(&self, owned: &OwnedTransaction) -> bool {
        owned.term.is_some() && owned.term == self.term()
    }

    /// Stores the state of a transaction. Returns false if another process has taken it over. After an error the call can
    /// be repeated with the same state.
    pub async fn replace(
        &self,
        owned: &mut OwnedTransaction,
        coordinator: &Coordinator,
    ) -> Result<bool, StoreError> {
        let record = &mut owned.record;
        record.update(coordinator);
        let text = serde_json::to_string(record)?;
        let ended = coordinator.is_over().then(|| match record.progress.state {
            TransactionState::Unknown => NEVER,
            _ => self.stamp(),
        });
        // An unknown transaction is never deleted, so it must not push results out.
        let size = match ended.is_some_and(|ended| ended != NEVER) {
            true => i64::try_from(text.len() + ROW_OVERHEAD).unwrap_or(0),
            false => 0,
        };
        let purpose = ended.map_or(SqlPurpose::Other, |_| SqlPurpose::Erase);
        let parameters = vec![
            record.id.as_str().into(),
            self.owner().into(),
            owned.version.into(),
            record.progress.state.name().into(),
            i64::from(record.is_stuck).into(),
            SqlValue::Integer(ended),
            size.into(),
            SqlValue::Text(Some(text)),
            SqlValue::Text(
                record
                    .last_command
                    .as_ref()
                    .map(|(token, _)| format!("%{token}%")),
            ),
        ];
        // SQLite writes the index of every column that is named, even if its value stays.
        let statement = match record.releases_key() && !self.running.is_polled(&record.id) {
            // If the row is undone already, this write is a repetition, and the first one has removed the mark.
            true => replace_row!(", key = case when size = 1 or state = 'undone' then key end"),
            false => replace_row!(""),
        };
        let term = self.term();
        let is_owner = self.write(purpose, statement, parameters).await?;
        if is_owner {
            owned.version += 1;
            owned.term = term;
            self.status.lock().added_size += size;
        }
        Ok(is_owner)
    }

    /// Lets a transaction keep its key until [`release_key`](Self::release_key), because its client will ask again.
    /// Returns the record if it may have changed without that mark.
    pub async fn mark_polled(&self, id: &str) -> Result<Option<TransactionRecord>, StoreError> {
        const UPDATE: &str = "update bellwether_transactions set size = 1
            where id = $1 and ended is null and size = 0 returning version";
        self.running.mark_polled(id);
        match self.execute(UPDATE, vec![id.into()]).await?.is_empty() {
            true => self.by_id(id).await,
            false => Ok(None),
        }
    }

    /// Frees the key of a failed transaction for another attempt. Returns false for one that keeps its key.
    pub async fn release_key(&self, record: &TransactionRecord) -> Result<bool, StoreError> {
        const UPDATE: &str = "update bellwether_transactions set key = null where id = $1 and key is not null returning version";
        if !record.releases_key() {
            return Ok(false);
        }
        self.execute(UPDATE, vec![record.id.as_str().into()]).await?;
        Ok(true)
    }

    /// Reads the transaction with this ID.
    pub async fn by_id(&self, id: &str) -> Result<Option<TransactionRecord>, StoreError> {
        const SELECT: &str = "select id, record from bellwether_transactions where id = $1";
        Ok(self.records(SELECT, vec![id.into()]).await?.pop())
    }

    /// Reads the newest transactions that match. Done and undone ones are sought among the last 10,000 results, because
    /// writes wait meanwhile.
    pub async fn list(
        &self,
        filter: TransactionFilter,
        route: Option<&str>,
        limit: u16,
    ) -> Result<Vec<TransactionRecord>, StoreError> {
        // The expression keeps the planners from reading the whole table in the order of its primary key.
        const OPEN: &str = "select id, record from bellwether_transactions
            where ended is null and ($1 in ('open', state) or $1 = 'stuck' and stuck = 1) and route = coalesce($2, route)
            order by id || '' desc limit $3";
        const UNKNOWN: &str = "select id, record from bellwether_transactions
            where state = 'unknown' and $1 = 'unknown' and route = coalesce($2, route) order by id desc limit $3";
        const ENDED: &str = "select id, record from
            (select * from bellwether_transactions where ended is not null order by ended desc limit 10000) as latest
            where state = $1 and route = coalesce($2, route) limit $3";
        let (text, word) = match filter {
            TransactionFilter::Open => (OPEN, "open"),
            TransactionFilter::Stuck => (OPEN, "stuck"),
            TransactionFilter::In(state @ TransactionState::Unknown) => (UNKNOWN, state.name()),
            TransactionFilter::In(state @ (TransactionState::Done | TransactionState::Undone)) => {
                (ENDED, state.name())
            }
            TransactionFilter::In(state) => (OPEN, state.name()),
        };
        let route = SqlValue::Text(route.map(str::to_owned));
        self.records(text, vec![word.into(), route, i64::from(limit).into()])
            .await
    }

    /// Leaves a command for the owner of a transaction, and opens an unknown one again. Returns false if the transaction
    /// is done or undone, or if another command is waiting.
    pub async fn submit(&self, id: &str, command: &StoredCommand) -> Result<bool, StoreError> {
        const UPDATE: &str = "update bellwether_transactions set command = $2, ended = null
            where id = $1 and state not in ('done', 'undone') and (command is null or ended is not null)
            returning case when size = 1 then 0 else size end";
        let text = serde_json::to_string(command)?;
        let rows = self
            .execute(UPDATE, vec![id.into(), text.as_str().into()])
            .await?;
        self.status.lock().added_size -= rows.first().map_or(0, |row| row[0].integer());
        self.wake.notify_one();
        Ok(!rows.is_empty())
    }

    /// True if keys can be read without a lease, as from a file on a full disk.
    pub fn is_local(&self) -> bool {
        self.opened.get().is_some_and(|(database, _)| database.is_file())
    }

    /// Time from which a result that ends now is kept.
    pub(super) fn stamp(&self) -> i64 {
        let wall = wall_millis().cast_signed();
        self.status.lock().clock.map_or(wall, |clock| clock.stamp(wall))
    }

    pub(super) fn owner(&self) -> &str {
        self.opened.get().map_or("", |(_, owner)| owner)
    }

    /// Term of the lease; none while this process has none.
    pub(super) fn term(&self) -> Option<u64> {
        let status = self.status.lock();
        (status.term > 0 && status.lease_ends.is_none_or(|ends| Instant::now() < ends)).then_some(status.term)
    }

    pub(super) async fn execute(
        &self,
        text: &'static str,
        parameters: Vec<SqlValue>,
    ) -> Result<SqlRows, StoreError> {
        self.execute_for(SqlPurpose::Other, text, parameters).await
    }

    pub(super) async fn execute_for(
        &self,
        purpose: SqlPurpose,
        text: &'static str,
        parameters: Vec<SqlValue>,
    ) -> Result<SqlRows, StoreError> {
        let (database, _) = self
            .opened
            .get()
            .ok_or_else(|| StoreError::new("the store is not open"))?;
        database
            .execute(SqlStatement {
                text,
                parameters,
                purpose,
            })
            .await
    }

    pub(super) async fn write(
        &self,
        purpose: SqlPurpose,
        text: &'static str,
        parameters: Vec<SqlValue>,
    ) -> Result<bool, StoreError> {
        failpoint::pass();
        let rows = self.execute_for(purpose, text, parameters).await?;
        failpoint::pass();
        Ok(!rows.is_empty())
    }

    async fn records(
        &self,
        text: &'static str,
        parameters: Vec<SqlValue>,
    ) -> Result<Vec<TransactionRecord>, StoreError> {
        // No row contains NUL. PostgreSQL would refuse it, and with it the statements of other requests.
        if parameters.iter().any(|parameter| parameter.text().contains('\0')) {
            return Ok(Vec::new());
        }
        let rows = self.execute(text, parameters).await?;
        rows.iter().map(|row| parse_row(row)).collect()
    }
}

/// Reads a row that begins with an ID and a record.
pub(super) fn parse_row(row: &[SqlValue]) -> Result<TransactionRecord, StoreError> {
    TransactionRecord::parse(row[1].text())
        .map_err(|why| StoreError::new(format!("the record of {} cannot be read: {why}", row[0].text())))
}
