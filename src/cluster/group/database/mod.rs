//! Questions to databases in their own protocols, over connections that are kept.
//!
//! Each client turns its answer into JSON of one form, which [`Engine::rules`] read like any other answer. Sockets and TLS
//! are our own, so that `tls`, sidecars and the PROXY header mean the same as everywhere.
//!
//! Invariant: no question changes a database, and no [`Failure`] contains a password.

mod connection;
mod failure;
mod gtid;
mod location;
mod mysql;
pub(crate) mod mysql_wire;
mod postgres;
mod postgres_question;
mod postgres_reads;
mod redis;

use std::sync::Arc;

pub use self::connection::{Connection, TimeLimits};
pub use self::failure::{Failure, FailureKind};
pub use self::location::{DATABASE_LABEL, Location};
pub(crate) use self::postgres_reads::PostgresConnection;
use bellwether_remote::Password;
use bellwether_remote::redis::{RedisAccess, Tls};

/// Protocol of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Postgres,
    /// Redis and Valkey.
    Redis,
    /// MariaDB and MySQL.
    Mysql,
}

impl Engine {
    /// Name in explanations.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Redis => "redis",
            Self::Mysql => "mysql",
        }
    }
}

/// How the databases of a cluster are asked.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseSettings {
    pub engine: Engine,
    pub user: Option<Arc<str>>,
    pub password: Option<Password>,
    /// Database of PostgreSQL to log in to.
    pub dbname: Option<Arc<str>>,
    pub tls: Option<Tls>,
    /// Port of the database on the host of each endpoint that names none.
    pub port: Option<u16>,
    /// True if Patroni decides about roles. It gets the HTTP request of the question.
    pub has_patroni: bool,
    /// Sentinels that name the primary.
    pub sentinels: Option<RedisAccess>,
    /// Cluster whose endpoints they are, if they have no addresses.
    pub sentinel_cluster: Option<Arc<str>>,
}

impl DatabaseSettings {
    /// False if only Patroni is asked.
    pub const fn logs_in(&self) -> bool {
        !self.has_patroni || self.user.is_some()
    }

    fn password(&self) -> &str {
        self.password.as_ref().map_or("", |Password(password)| password)
    }
}
