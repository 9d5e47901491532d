//! Records of transactions, in an SQLite file or in PostgreSQL, and the file of [`late_writes`].
//!
//! Each transaction is one row, which is replaced at every change. Both databases get the same statements. One thread
//! executes them, and commits all that are waiting together, so that one forced write serves many transactions.
//!
//! Several processes can share a store: an old and a new executable share a file, a fleet shares PostgreSQL. Every open
//! transaction has one owner, and any process takes over those whose owner is gone.
//!
//! Invariant: a write names the owner and the version that it replaces, so a process that has lost a transaction cannot
//! change it.

pub mod claims;
mod clock;
mod database;
mod failpoint;
pub mod keys;
pub mod late_writes;
mod lock_files;
mod places;
pub mod plan;
mod postgres;
mod postgres_stream;
pub mod record;
mod running;
mod sql;
mod sqlite;
mod transactions;
mod upkeep;

pub use database::StoreLocation;
pub use places::place_of;
pub use postgres::PostgresAccess;
pub use running::TransactionSeat;
pub use sql::StoreError;
pub use transactions::{OwnedTransaction, StoreSettings, TransactionFilter, TransactionStore};
pub use upkeep::StoreUpkeep;
