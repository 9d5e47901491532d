//! Regular work on the store: the lease of this process, recovery, commands of operators, and old results.
//!
//! No process is elected for recovery. Each one looks for open transactions whose owner is not in the table of owners, and
//! takes them over by their version. With PostgreSQL an owner is removed from that table when it has not renewed its lease
//! by the clock of the database; with a file, when its lock is free.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::clock::{NEVER, StoreClock};
use super::database::{Database, StoreLocation};
use super::keys::{random_hex, wall_millis};
use super::lock_files::OwnerLock;
use super::record::TransactionRecord;
use super::sql::{SqlPurpose, SqlValue, StoreError};
use super::transactions::{OwnedTransaction, StoreSettings, TransactionStore, parse_row};

/// Interval of the upkeep.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time after the start of a renewal in which this process may send requests.
const LEASE: Duration = Duration::from_secs(5);
/// Age of a renewal at which other processes take over, in milliseconds.
const TAKEOVER_MS: i64 = 6000;
/// Maximum number of transactions that are taken over at a time, so that several proxies share them.
const RECOVERED_AT_ONCE: usize = 256;
/// Maximum number of results that one statement deletes, because writes wait meanwhile.
const DELETED_AT_ONCE: u16 = 500;

const REMOVE_OWNER: &str = "delete from bellwether_owners where id = $1";

/// Keeps a store open.
#[derive(Debug)]
pub struct StoreUpkeep {
    store: Arc<TransactionStore>,
    /// Proof that this process lives; none with PostgreSQL.
    lock: Option<OwnerLock>,
    /// Transactions whose records cannot be read, and have been reported.
    unreadable: BTreeSet<String>,
    /// Number of results that the next statement deletes at most.
    deleted_at_once: u16,
    /// ID up to which unknown transactions have been converted; none when all have been.
    converted_to: Option<String>,
}

impl StoreUpkeep {
    /// Opens the store. **Blocks** on a file.
    ///
    /// # Errors
    /// The file cannot be used. PostgreSQL is not contacted yet.
    pub fn open(store: Arc<TransactionStore>, location: &StoreLocation) -> Result<Self, StoreError> {
        let owner = random_hex(16).ok_or_else(StoreError::no_randomness)?;
        let database = Database::start(location, Arc::clone(&store.running.metrics))?;
        let lock = match location {
            StoreLocation::File(path) => Some(OwnerLock::take(path, &owner)?),
            StoreLocation::Postgres(_) => None,
        };
        store
            .opened
            .set((database, owner))
            .map_err(|_second| StoreError::new("the store is already open"))?;
        Ok(Self {
            store,
            lock,
            unreadable: BTreeSet::new(),
            deleted_at_once: DELETED_AT_ONCE,
            converted_to: Some(String::new()),
        })
    }

    /// Waits until there is work.
    pub async fn due(&self) {
        tokio::time::timeout(INTERVAL, self.store.wake.notified())
            .await
            .unwrap_or(());
    }

    /// Renews the lease of this process.
    pub async fn renew(&self, settings: &StoreSettings) -> Result<(), StoreError> {
        const REGISTER: &str =
            "insert into bellwether_owners values ($1, 0) on conflict do nothing returning id";
        const REGISTER_NOW: &str = "insert into bellwether_owners values ($1, extract(epoch from clock_timestamp()) * 1000) returning renewed";
        const RENEW: &str =
            "update bellwether_owners set renewed = extract(epoch from clock_timestamp()) * 1000
            where id = $1 returning renewed";
        const NEWEST: &str = "select coalesce(max(ended), $1) from bellwether_transactions where ended < $2";
        let store = &self.store;
        if let Some((database, _)) = store.opened.get() {
            database.reconfigure(&settings.location);
        }
        let started = Instant::now();
        let execute = |text| store.execute(text, vec![store.owner().into()]);
        let (was_missing, mut time) = match self.lock {
            Some(_) => (!execute(REGISTER).await?.is_empty(), Vec::new()),
            None => execute(RENEW).await.map(|rows| (rows.is_empty(), rows))?,
        };
        if was_missing {
            // Other processes may have taken over, so the term is over even if the next statements fail.
            store.status.lock().lease_ends = Some(started);
            if self.lock.is_none() {
                time = execute(REGISTER_NOW).await?;
            }
        }
        if self.lock.is_some() && store.status.lock().clock.is_none() {
            let wall = wall_millis().cast_signed();
            let rows = store.execute(NEWEST, vec![wall.into(), NEVER.into()]).await?;
            let newest = rows.first().map_or(wall, |row| row[0].integer());
            store.status.lock().clock = Some(StoreClock::of_file(newest, wall));
        }
        if let Some(row) = time.first() {
            let mut status = store.status.lock();
            status.clock = Some(StoreClock::read(status.clock, row[0].integer()));
        }
        if store.term().is_none() {
            let rows = store
                .execute("select name from bellwether_store", Vec::new())
                .await?;
            let mut status = store.status.lock();
            status.name = rows.first().map(|row| row[0].text().to_owned());
            status.term += 1;
        }
        store.status.lock().lease_ends = self.lock.is_none().then(|| started + LEASE);
        // The store reports its failures, and the next round tries again.
        drop(store.read_places().await);
        Ok(())
    }

    /// Takes over open transactions that run nowhere, and delivers commands to those that run here.
    pub async fn recover(&mut self) -> Result<Vec<OwnedTransaction>, StoreError> {
        const SELECT: &str = "select id, version, command from bellwether_transactions
            where ended is null and (owner = $1 or owner not in (select id from bellwether_owners))";
        self.remove_dead_owners().await?;
        let rows = self
            .store
            .execute(SELECT, vec![self.store.owner().into()])
            .await?;
        let mut orphans = Vec::new();
        for row in rows.iter().filter(|row| !self.unreadable.contains(row[0].text())) {
            match (
                self.store.running.commands(row[0].text()),
                serde_json::from_str(row[2].text()),
            ) {
                (Some(commands), Ok(command)) => drop(commands.try_send(command)),
                (Some(_), Err(_)) => {}
                (None, command) => orphans.push((row[0].text(), row[1].integer(), command.ok())),
            }
        }
        if self.store.status.lock().is_leaving {
            return Ok(Vec::new());
        }
        orphans.truncate(RECOVERED_AT_ONCE);
        let term = self.store.term();
        let taken = join_all(
            orphans
                .iter()
                .map(|(id, version, _)| self.take_over(id, *version)),
        )
        .await;
        let mut recovered = Vec::new();
        for ((id, version, command), record) in orphans.into_iter().zip(taken) {
            let Some(record) = record.and_then(|text| self.parse(id, &text)) else {
                continue;
            };
            // The limit is for new transactions: stuck ones must not keep others from ending.
            let Some(seat) = self.store.running.seat(id, &record.plan.route, usize::MAX) else {
                continue;
            };
            if let (Some(commands), Some(command)) = (self.store.running.commands(id), command) {
                drop(commands.try_send(command));
            }
            self.store.metrics().recovered();
            recovered.push(OwnedTransaction {
                record,
                seat,
                version: version + 1,
                term,
            });
        }
        Ok(recovered)
    }

    /// Deletes results that are too old, and the oldest ones above the size limit. An unknown transaction is no result, and
    /// an alias stays as long as its transaction.
    pub async fn forget(&mut self, settings: &StoreSettings) -> Result<(), StoreError> {
        // The last condition spares a transaction that an operator has just opened again; `+ 0` keeps it from using an index.
        const DELETE: &str = "delete from bellwether_transactions where id in (
            select id from (
                select id, ended, sum(size) over (order by ended, id) - size as older from (
                    select id, ended, size from bellwether_transactions as kept
                    where ended < $1 and state <> 'unknown' and (state <> 'alias' or not exists (
                        select 1 from bellwether_transactions where key between kept.record and kept.record || '1'
                    )) order by ended limit $4
                ) as oldest
            ) as summed where ended < $2 or older < $3
        ) and ended + 0 > 0 returning size, ended";
        // With a file, the process that takes over has a clock of its own.
        let Some(clock) =
            Some(self.store.status.lock()).and_then(|status| status.clock.filter(|_| !status.is_leaving))
        else {
            return Ok(());
        };
        if self.converted_to.is_some() {
            drop(self.convert_unknown().await);
        }
        let excess = self
            .total_size()
            .await?
            .saturating_sub_unsigned(settings.max_size);
        let remember = u64::try_from(settings.remember.as_millis()).unwrap_or(u64::MAX);
        let expired = clock.expired(remember, wall_millis().cast_signed());
        let before = if excess > 0 { NEVER } else { expired };
        let limit = self.deleted_at_once;
        let parameters = [before, expired, excess, limit.into()];
        let deleted = self
            .store
            .execute_for(SqlPurpose::Forget, DELETE, parameters.map(Into::into).into())
            .await;
        // Deleting needs room in the log of a file, so on a full disk only a small batch succeeds.
        self.deleted_at_once = match deleted {
            Ok(_) => DELETED_AT_ONCE.min(limit + limit.div_ceil(4)),
            Err(_) => limit.div_ceil(8),
        };
        let rows = deleted?;
        if rows.is_empty() {
            return Ok(());
        }
        self.store
            .metrics()
            .evicted(rows.iter().filter(|row| row[1].integer() >= expired).count() as u64);
        self.store.status.lock().added_size -= rows.iter().map(|row| row[0].integer()).sum::<i64>();
        if rows.len() == usize::from(limit) {
            self.store.wake.notify_one();
        }
        self.total_size().await.map(drop)
    }

    /// Brings the unknown transactions that an earlier version has ended into today's form: they never expire, and keep no
    /// request, which can contain secrets.
    async fn convert_unknown(&mut self) -> Result<(), StoreError> {
        const SELECT: &str = "select id, record, version, size from bellwether_transactions
            where state = 'unknown' and id > $1 and ended + 0 < $2 order by id limit 100";
        const UPDATE: &str = "update bellwether_transactions set record = $3, ended = $4, size = 0
            where id = $1 and version = $2 and ended + 0 < $4 returning id";
        let parameters = vec![SqlValue::Text(self.converted_to.clone()), NEVER.into()];
        let rows = self.store.execute(SELECT, parameters).await?;
        let store = &self.store;
        let updates = rows.iter().map(|row| async move {
            let mut record = parse_row(row)?;
            record.plan = Arc::new(record.plan.outline());
            let text = serde_json::to_string(&record)?;
            let parameters = vec![
                row[0].text().into(),
                row[2].integer().into(),
                text.as_str().into(),
                NEVER.into(),
            ];
            if !store
                .execute_for(SqlPurpose::Erase, UPDATE, parameters)
                .await?
                .is_empty()
            {
                store.status.lock().added_size -= row[3].integer();
            }
            Ok::<_, StoreError>(())
        });
        join_all(updates).await;
        self.converted_to = rows.last().map(|last| last[0].text().to_owned());
        Ok(())
    }

    /// Lets other processes take over at once. No transaction may run here any more.
    pub async fn close(self) -> Result<(), StoreError> {
        self.store
            .execute_for(SqlPurpose::Close, REMOVE_OWNER, vec![self.store.owner().into()])
            .await?;
        self.total_size().await.map(drop)
    }

    /// Updates and returns the size of all results. A sum over the table would take too long; this count misses the last
    /// second before a crash.
    async fn total_size(&self) -> Result<i64, StoreError> {
        const ADD: &str = "update bellwether_store set size = case when size + $1 > 0 then size + $1 else 0 end returning size";
        let added = self.store.status.lock().added_size;
        let rows = match added {
            0 => {
                self.store
                    .execute("select size from bellwether_store", Vec::new())
                    .await?
            }
            _ => self.store.execute(ADD, vec![added.into()]).await?,
        };
        self.store.status.lock().added_size -= added;
        Ok(rows.first().map_or(0, |row| row[0].integer()))
    }

    async fn remove_dead_owners(&self) -> Result<(), StoreError> {
        const EXPIRE: &str =
            "delete from bellwether_owners where renewed < extract(epoch from clock_timestamp()) * 1000 - $1";
        const OTHERS: &str = "select id from bellwether_owners where id <> $1";
        let Some(lock) = &self.lock else {
            return self
                .store
                .execute(EXPIRE, vec![TAKEOVER_MS.into()])
                .await
                .map(drop);
        };
        for row in self
            .store
            .execute(OTHERS, vec![self.store.owner().into()])
            .await?
        {
            if lock.reap(row[0].text()) {
                self.store.execute(REMOVE_OWNER, row).await?;
            }
        }
        Ok(())
    }

    /// Becomes the owner of a transaction unless it has changed, and returns its record. A failure is repeated by the next
    /// upkeep.
    async fn take_over(&self, id: &str, version: i64) -> Option<String> {
        const UPDATE: &str = "update bellwether_transactions set owner = $3, version = $2 + 1
            where id = $1 and version = $2 returning record";
        let parameters = vec![id.into(), version.into(), self.store.owner().into()];
        let rows = self.store.execute(UPDATE, parameters).await.ok()?;
        Some(rows.first()?[0].text().to_owned())
    }

    fn parse(&mut self, id: &str, text: &str) -> Option<TransactionRecord> {
        let parsed = TransactionRecord::parse(text).inspect_err(|error| {
            self.unreadable.insert(id.to_owned());
            self.store.metrics().store_failed();
            tracing::error!(transaction = id, %error, "a record cannot be read; it stays in bellwether_transactions and is not continued");
        });
        parsed.ok()
    }
}
