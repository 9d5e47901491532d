//! The SQLite file. All calls block.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, TransactionBehavior};

use super::sql::{self, SqlRows, SqlStatement, SqlValue, StoreError};

/// Time to wait for another process that writes the file.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// An open file.
#[derive(Debug)]
pub(super) struct SqliteFile(Connection);

impl SqliteFile {
    /// Opens the file, or creates it.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        // SQLite would let all users read a new file. Its log gets the mode of the file.
        drop(
            OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path)?,
        );
        let mut connection = Connection::open(path)?;
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.set_prepared_statement_cache_capacity(32);
        let setup = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let number = |query| setup.query_row(query, [], |row| row.get::<_, i64>(0));
        if number("select count(*) from sqlite_schema")? == 0 {
            setup.execute_batch(&sql::schema()?)?;
        } else if number("select count(*) from sqlite_schema where name = 'bellwether_store'")? == 0 {
            return Err(StoreError::new(
                "it is a database with other contents; name another file",
            ));
        }
        sql::check_format(number(sql::READ_FORMAT)?)?;
        // Reads all open transactions, so that damage to them stops the start.
        number("select count(length(record)) from bellwether_transactions where ended is null")?;
        setup.commit()?;
        connection.pragma_update(None, "journal_mode", "wal")?;
        connection.pragma_update(None, "synchronous", "full")?;
        Ok(Self(connection))
    }

    /// Executes statements in one database transaction.
    pub(super) fn execute(&mut self, statements: &[SqlStatement]) -> Result<Vec<SqlRows>, StoreError> {
        let batch = self.0.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let results = statements.iter().map(|statement| query(&batch, statement));
        let results = results.collect::<Result<_, _>>()?;
        match batch.commit() {
            Ok(()) => Ok(results),
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DiskFull) => Err(error.into()),
            Err(error) => Err(StoreError::from(error).in_doubt()),
        }
    }
}

fn query(connection: &Connection, statement: &SqlStatement) -> rusqlite::Result<SqlRows> {
    // SQLite numbers `$2` by its place in the text, and `?2` by its digit.
    let mut prepared = connection.prepare_cached(&statement.text.replace('$', "?"))?;
    for (index, parameter) in statement.parameters.iter().enumerate() {
        match parameter {
            SqlValue::Integer(number) => prepared.raw_bind_parameter(index + 1, number)?,
            SqlValue::Text(text) => prepared.raw_bind_parameter(index + 1, text)?,
        }
    }
    let columns = prepared.column_count();
    let rows = prepared.raw_query().mapped(|row| {
        let values = (0..columns).map(|column| match row.get_ref(column)? {
            ValueRef::Integer(number) => Ok(number.into()),
            _ => row.get(column).map(SqlValue::Text),
        });
        values.collect()
    });
    rows.collect()
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        Self::new(match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => format!(
                "{error}; rescue it with `sqlite3 FILE .recover`, or move it away and lose its contents"
            ),
            _ => error.to_string(),
        })
    }
}
