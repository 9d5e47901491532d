//! The connection to PostgreSQL. A batch takes two round trips: one for all its statements, and one for the commit.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::AbortHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, NoTls, Row, Statement};

use super::sql::{self, SqlRows, SqlStatement, SqlValue, StoreError};
use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_net::tls::ClientTls;
use bellwether_net::{Io, SocketAddress};
use tokio_postgres::config::Host;

/// Time limit for a connection without `connect_timeout`, for the statements of a batch, and for a commit.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Message that asks for TLS (PostgreSQL protocol, "SSLRequest").
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Settings of the session. A proxy that is suspended within a batch must not keep its locks, and a commit must be durable.
/// Prepared statements keep their plans, which must not depend on the table having been empty.
const SESSION: &str = "set idle_in_transaction_session_timeout = '3s'; set statement_timeout = '4s';
    set default_transaction_isolation = 'read committed'; set enable_seqscan = off; set jit = off;
    select set_config('synchronous_commit', 'on', false) where current_setting('synchronous_commit') = 'off'";

/// Address and credentials of a database.
#[derive(Debug, Clone)]
pub struct PostgresAccess {
    config: Config,
    tls: Option<Arc<ClientTls>>,
}

impl PostgresAccess {
    /// Reads a connection string.
    ///
    /// # Errors
    /// A description of the mistake, without the password.
    pub fn parse(url: &str, tls: Option<Arc<ClientTls>>) -> Result<Self, StoreError> {
        let mut config: Config = url.parse()?;
        if config.get_hosts().is_empty() || config.get_user().is_none() {
            return Err(StoreError::new("a host and a user are required"));
        }
        if !config.get_hostaddrs().is_empty() {
            return Err(StoreError::new(
                "`hostaddr` is not supported; write the address as the host",
            ));
        }
        let limits = |config: &Config| {
            let keepalives = (
                config.get_keepalives(),
                config.get_keepalives_idle(),
                config.get_keepalives_interval(),
                config.get_keepalives_retries(),
            );
            (keepalives, config.get_tcp_user_timeout().copied())
        };
        if limits(&config) != limits(&Config::new()) {
            return Err(StoreError::new(
                "remove the `keepalives` settings and `tcp_user_timeout`; every statement has a limit of 4 s",
            ));
        }
        if config.get_ssl_mode() == SslMode::Require && tls.is_none() {
            return Err(StoreError::new("`sslmode=require` needs `tls` beside `url`"));
        }
        // The client library gets a stream that is already encrypted.
        config.ssl_mode(SslMode::Disable);
        if config.get_application_name().is_none() {
            config.application_name("bellwether");
        }
        Ok(Self { config, tls })
    }

    /// Hosts and name of the database, without credentials.
    pub(super) fn describe(&self) -> String {
        let hosts = self.hosts().map(|(host, port)| match host {
            Host::Tcp(name) => format!("{name}:{port}"),
            Host::Unix(folder) => format!("{}:{port}", folder.display()),
        });
        let name = self.config.get_dbname().or(self.config.get_user()).unwrap_or("");
        format!("postgres://{}/{name}", hosts.collect::<Vec<_>>().join(","))
    }

    fn hosts(&self) -> impl Iterator<Item = (&Host, u16)> {
        let ports = self.config.get_ports().iter().copied().cycle();
        self.config
            .get_hosts()
            .iter()
            .zip(ports.chain(std::iter::repeat(5432)))
    }

    async fn dial(&self, host: &Host, port: u16) -> Result<Io, StoreError> {
        let options = ConnectOptions::default();
        let name = match host {
            Host::Tcp(name) => name.as_str(),
            Host::Unix(folder) => {
                let address = SocketAddress::Unix(folder.join(format!(".s.PGSQL.{port}")).into());
                return Ok(tcp::connect(&address, &options).await?);
            }
        };
        let mut connected = Err(std::io::Error::other("the host has no address"));
        for address in tokio::net::lookup_host((name, port)).await? {
            connected = tcp::connect(&address.into(), &options).await;
            if connected.is_ok() {
                break;
            }
        }
        let mut io = connected?;
        let Some(tls) = &self.tls else { return Ok(io) };
        io.write_all(&SSL_REQUEST).await?;
        if io.read_u8().await? != b'S' {
            return Err(StoreError::new("the server does not offer TLS"));
        }
        match tls.connect_unnamed(io, name).await {
            Ok((io, _)) => Ok(io),
            Err(error) => Err(StoreError::new(error.to_string())),
        }
    }
}

/// An open connection. It must be dropped after any error.
pub(super) struct PostgresSession {
    client: Client,
    prepared: HashMap<&'static str, Statement>,
    connection: AbortHandle,
}

impl PostgresSession {
    /// Connects to the first host that accepts writes.
    pub(super) async fn open(access: &PostgresAccess) -> Result<Self, StoreError> {
        let mut problems = Vec::new();
        for (host, port) in access.hosts() {
            let limit = access.config.get_connect_timeout().copied().unwrap_or(TIMEOUT);
            match within(limit, Box::pin(Self::open_at(access, host, port))).await {
                Ok(session) => return Ok(session),
                Err(error) => problems.push(error.to_string()),
            }
        }
        Err(StoreError::new(problems.join("; ")))
    }

    async fn open_at(access: &PostgresAccess, host: &Host, port: u16) -> Result<Self, StoreError> {
        let io = access.dial(host, port).await?;
        let (client, connection) = access.config.connect_raw(io, NoTls).await?;
        let session = Self {
            client,
            prepared: HashMap::new(),
            connection: tokio::spawn(connection).abort_handle(),
        };
        let client = &session.client;
        client.batch_execute(SESSION).await?;
        // In another encoding, one character in one record would fail every batch that contains it.
        let encoding: String = client.query_one("show server_encoding", &[]).await?.try_get(0)?;
        if !matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
            return Err(StoreError::new(format!(
                "the database has the encoding {encoding}; create one with UTF8"
            )));
        }
        // A standby refuses `read write`. The lock keeps proxies that start together from creating the tables twice.
        client
            .batch_execute("begin read write; select pg_advisory_xact_lock(hashtext('bellwether_store'))")
            .await?;
        let find = "select 1 from pg_class where relname = 'bellwether_store' and pg_table_is_visible(oid)";
        if client.query(find, &[]).await?.is_empty() {
            client.batch_execute(&sql::schema()?).await?;
        }
        sql::check_format(client.query_one(sql::READ_FORMAT, &[]).await?.try_get(0)?)?;
        client.batch_execute("commit").await?;
        Ok(session)
    }

    /// Executes statements in one database transaction.
    pub(super) async fn execute(&mut self, statements: &[SqlStatement]) -> Result<Vec<SqlRows>, StoreError> {
        within(TIMEOUT, self.prepare(statements)).await?;
        // Requests are sent in the order in which their futures are first polled.
        let queries = try_join_all(statements.iter().map(|statement| self.query(statement)));
        let ((), results) = within(TIMEOUT, try_join(self.client.batch_execute("begin"), queries)).await?;
        within(TIMEOUT, self.client.batch_execute("commit"))
            .await
            .map_err(StoreError::in_doubt)?;
        Ok(results)
    }

    async fn prepare(&mut self, statements: &[SqlStatement]) -> Result<(), tokio_postgres::Error> {
        for statement in statements {
            if self.prepared.contains_key(statement.text) {
                continue;
            }
            let types = statement.parameters.iter().map(|parameter| match parameter {
                SqlValue::Integer(_) => Type::INT8,
                SqlValue::Text(_) => Type::TEXT,
            });
            let prepared = self
                .client
                .prepare_typed(statement.text, &types.collect::<Vec<_>>())
                .await?;
            self.prepared.insert(statement.text, prepared);
        }
        Ok(())
    }

    async fn query(&self, statement: &SqlStatement) -> Result<SqlRows, tokio_postgres::Error> {
        let parameters = statement
            .parameters
            .iter()
            .map(|parameter| -> &(dyn ToSql + Sync) {
                match parameter {
                    SqlValue::Integer(number) => number,
                    SqlValue::Text(text) => text,
                }
            });
        let rows = self
            .client
            .query(&self.prepared[statement.text], &parameters.collect::<Vec<_>>())
            .await?;
        rows.iter().map(values).collect()
    }
}

impl Drop for PostgresSession {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

fn values(row: &Row) -> Result<Vec<SqlValue>, tokio_postgres::Error> {
    let values =
        row.columns()
            .iter()
            .enumerate()
            .map(|(index, column)| match *column.type_() == Type::INT8 {
                true => row.try_get(index).map(SqlValue::Integer),
                false => row.try_get(index).map(SqlValue::Text),
            });
    values.collect()
}

async fn within<T, E: Into<StoreError>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, StoreError> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result.map_err(Into::into),
        Err(_elapsed) => Err(StoreError::new(format!("no response within {limit:?}"))),
    }
}

impl From<tokio_postgres::Error> for StoreError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::new(match (error.as_db_error(), error.source()) {
            // The details of an error can quote a row.
            (Some(refusal), _) => refusal.message().to_owned(),
            (None, Some(source)) => format!("{error}: {source}"),
            (None, None) => error.to_string(),
        })
    }
}
