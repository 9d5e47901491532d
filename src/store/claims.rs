//! The keys under which transactions are stored and found.
//!
//! The first transaction with an idempotency key has the *first key*, which every version computes alike. Those of other
//! users and routes have *second keys*, which begin with the first one, so that one range of the index holds them all.

use std::sync::LazyLock;

use futures_util::future::try_join_all;

use super::keys::digest;
use super::places::{MAX_PLACES, place_of};
use super::record::TransactionRecord;
use super::sql::{SqlPurpose, SqlValue, StoreError};
use super::transactions::{OwnedTransaction, TransactionStore, parse_row};

/// Condition under which a new transaction is stored.
#[derive(Debug, Clone)]
pub enum KeyClaim {
    /// Under this first key, which is random.
    Random(String),
    /// Under the first of these first keys, if no transaction has any of them, nor a second key of them.
    Unused(Vec<String>),
    /// Under the first key if it is free, or else under the second, provided that nothing has changed since they were read.
    Beside {
        /// First key.
        first: String,
        /// Second key.
        second: String,
        /// ID of the transaction that has the first key.
        holder: Option<String>,
    },
}

/// Second key for an owner. Keys of one `kind` with different owners must belong to callers who are certainly different.
pub fn second_key(first: &str, kind: &[&[u8]], owner: &str) -> String {
    format!("{first}0{}{owner}", &digest(kind)[..8])
}

macro_rules! insert_row {
    ($condition:literal) => {
        concat!(
            "insert into bellwether_transactions (id, key, route, state, stuck, owner, version, size, record)
            select $1, $2, $3, 'doing', 0, $4, 1, 0, $5 where ",
            $condition,
            " on conflict (key) do nothing returning version"
        )
    };
}

/// Statements for [`KeyClaim::Unused`], by the number of further keys.
static INSERT_UNUSED: LazyLock<Vec<String>> = LazyLock::new(|| {
    let is_unused = |key| {
        format!(
            "not exists (select 1 from bellwether_transactions where key between ${key} and ${key} || '1')"
        )
    };
    let statement = |further| {
        let conditions: Vec<_> = std::iter::once(2).chain(6..6 + further).map(is_unused).collect();
        format!(insert_row!("{}"), conditions.join(" and "))
    };
    (0..=MAX_PLACES + 1).map(statement).collect()
});

impl TransactionStore {
    /// Stores a new transaction. Returns false if the claim does not hold.
    pub async fn begin(&self, owned: &OwnedTransaction, claim: &KeyClaim) -> Result<bool, StoreError> {
        let (statement, key, further): (_, _, Vec<&str>) = match claim {
            KeyClaim::Random(key) => (insert_row!("true"), key, Vec::new()),
            KeyClaim::Unused(keys) => (
                INSERT_UNUSED[keys.len() - 1].as_str(),
                &keys[0],
                keys[1..].iter().map(String::as_str).collect(),
            ),
            // The lock keeps the holder from releasing the first key, which this caller could then take at another proxy.
            KeyClaim::Beside {
                first,
                second,
                holder: Some(holder),
            } if !self.is_local() => (
                insert_row!(
                    "exists (select 1 from bellwether_transactions where key = $6 and id = $7 for share)"
                ),
                second,
                vec![first, holder],
            ),
            KeyClaim::Beside {
                first,
                second,
                holder,
            } => (
                insert_row!(
                    "not exists (select 1 from bellwether_transactions where key in ($6, $7) and id <> $8)"
                ),
                if holder.is_some() { second } else { first },
                vec![first, second, holder.as_deref().unwrap_or("")],
            ),
        };
        let record = &owned.record;
        if let Some(place) = place_of(&record.plan.route) {
            self.status.lock().places.places.insert(place);
        }
        let text = serde_json::to_string(record)?;
        let parameters = [&record.id, key, &record.plan.route, self.owner(), &text];
        let parameters = parameters.into_iter().chain(further).map(SqlValue::from);
        self.write(SqlPurpose::Begin, statement, parameters.collect())
            .await
    }

    /// Reads the transactions, with their keys, that may be those of the owner of these second keys. Other owners of the
    /// same kind are left out, because many users can choose one idempotency key.
    pub async fn by_keys(&self, second: &[String]) -> Result<Vec<(String, TransactionRecord)>, StoreError> {
        const SELECT: &str = "select id, record, key from bellwether_transactions
            where key between $1 and $1 || '1' and (key = $2 or substr(key, 1, 49) <> substr($2, 1, 49))";
        let reads = second
            .iter()
            .map(|key| self.execute(SELECT, vec![key[..40].into(), key.as_str().into()]));
        let rows = try_join_all(reads).await?.into_iter().flatten();
        rows.map(|row| Ok((row[2].text().to_owned(), parse_row(&row)?)))
            .collect()
    }

    /// Returns the first key that was given with this alias, which is `key` for a new one. An alias is a row that is
    /// nobody's transaction.
    pub async fn key_of_alias(&self, alias: &str, key: &str) -> Result<String, StoreError> {
        const UPSERT: &str =
            "insert into bellwether_transactions (id, route, state, stuck, owner, version, ended, size, record)
            values ('z' || $1, '', 'alias', 0, '', 0, $3, 0, $2) on conflict (id) do update set ended = $3 returning record";
        let parameters = vec![alias.into(), key.into(), self.stamp().into()];
        let rows = self.execute_for(SqlPurpose::Begin, UPSERT, parameters).await?;
        let first = rows.first().map(|row| row[0].text());
        Ok(first
            .filter(|first| first.len() == key.len())
            .unwrap_or(key)
            .to_owned())
    }
}
