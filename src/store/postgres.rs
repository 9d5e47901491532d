//! The connection to PostgreSQL. A batch takes two round trips: one for all its statements, and one for the commit.
//!
//! Behind a pooler each database transaction can get another session, so nothing may outlast one: no setting, and no
//! prepared statement. A direct connection keeps both, because planning each statement anew is slower.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use tokio::task::AbortHandle;
use tokio_postgres::config::{ChannelBinding, SslMode, SslNegotiation};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Row, Statement};

use super::postgres_stream::{NoHandshake, PostgresStream};
use super::sql::{self, SqlRows, SqlStatement, SqlValue, StoreError};
use bellwether_net::tcp::{self, ConnectOptions};
use bellwether_net::tls::{ClientTls, request_postgres_tls};
use bellwether_net::{Io, SocketAddress};
use tokio_postgres::config::Host;

/// Time limit for a connection without `connect_timeout`, for the statements of a batch, and for a commit.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Settings of the session. A proxy that is suspended within a batch must not keep its locks, and a commit must be durable.
/// Prepared statements keep their plans, which must not depend on the table having been empty.
/// PostgreSQL 10 has no setting `jit`.
const SESSION: &str = "set idle_in_transaction_session_timeout = '3s'; set statement_timeout = '4s';
    set default_transaction_isolation = 'read committed'; set enable_seqscan = off;
    select set_config('jit', 'off', false) where current_setting('jit', true) = 'on';
    select set_config('synchronous_commit', 'on', false) where current_setting('synchronous_commit') = 'off'";

/// Start of a database transaction behind a pooler, with the settings of [`SESSION`].
const BEGIN_POOLED: &str = "begin isolation level read committed;
    set local idle_in_transaction_session_timeout = '3s'; set local statement_timeout = '4s';
    set local enable_seqscan = off;
    select set_config('jit', 'off', true) where current_setting('jit', true) = 'on';
    select set_config('synchronous_commit', 'on', true) where current_setting('synchronous_commit') = 'off'";

/// Parameters in the URLs of managed services that are meant for other clients.
const IGNORED: [&str; 5] = [
    "pgbouncer",
    "supa",
    "connection_limit",
    "pool_timeout",
    "keepalives_count",
];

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
        let mut config: Config = plain_url(url)?.parse()?;
        if config.get_hosts().is_empty() || config.get_user().is_none() {
            return Err(StoreError::new("a host and a user are required"));
        }
        if !config.get_hostaddrs().is_empty() {
            return Err(StoreError::new(
                "`hostaddr` is not supported; write the address as the host",
            ));
        }
        if config.get_ssl_mode() == SslMode::Require && tls.is_none() {
            return Err(StoreError::new(
                "this `sslmode` needs `tls` beside `url`: `tls: true`, or `tls: { ca: FILE }` for the authority of the provider",
            ));
        }
        let is_local = config
            .get_hosts()
            .iter()
            .any(|host| matches!(host, Host::Unix(_)));
        if config.get_channel_binding() == ChannelBinding::Require && (tls.is_none() || is_local) {
            return Err(StoreError::new(
                "`channel_binding=require` needs TCP, and `tls` beside `url`",
            ));
        }
        // The client library gets a stream that is ready, and must not negotiate on it.
        config
            .ssl_mode(SslMode::Require)
            .ssl_negotiation(SslNegotiation::Direct);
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
        if !request_postgres_tls(&mut io).await? {
            return Err(StoreError::new("the server does not offer TLS"));
        }
        match tls.connect_unnamed(io, name).await {
            Ok((io, _)) => Ok(io),
            Err(error) => Err(StoreError::new(error.to_string())),
        }
    }
}

/// Rewrites the parameters of a URL that the client library does not know.
fn plain_url(url: &str) -> Result<String, StoreError> {
    let after_password = url.find('@').unwrap_or(0);
    let Some(start) = url[after_password..]
        .find('?')
        .filter(|_| url.starts_with("postgres"))
    else {
        let words = url.split(' ').map(|word| match word.trim_end() {
            "sslmode=verify-ca" | "sslmode=verify-full" => "sslmode=require",
            _ => word,
        });
        return Ok(words.collect::<Vec<_>>().join(" "));
    };
    let (address, query) = url.split_at(after_password + start + 1);
    let mut kept = Vec::new();
    for parameter in query.split('&') {
        match parameter.split_once('=').unwrap_or((parameter, "")) {
            // With `tls` the certificate is always verified.
            ("sslmode", "verify-ca" | "verify-full") | ("ssl", "true") | ("sslrootcert", "system") => {
                kept.push("sslmode=require");
            }
            (name @ ("sslrootcert" | "sslcert" | "sslkey"), _) => {
                return Err(StoreError::new(format!(
                    "remove `{name}`, and name the file in `tls`, which has `ca`, `cert` and `key`"
                )));
            }
            // Each of these says what is done anyway.
            ("schema", "public") | ("gssencmode", "disable") | ("target_session_attrs", "primary") => {}
            (name, _) if IGNORED.contains(&name) => {}
            _ => kept.push(parameter),
        }
    }
    Ok(address.to_owned() + &kept.join("&"))
}

/// An open connection. It must be dropped after any error.
pub(super) struct PostgresSession {
    client: Client,
    is_pooled: bool,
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
        let binding = match access.config.get_channel_binding() {
            ChannelBinding::Require => io.server_end_point(),
            _ => None,
        };
        let stream = PostgresStream::new(io, binding);
        let announced = Arc::clone(&stream.process);
        let (client, connection) = access.config.connect_raw(stream, NoHandshake).await?;
        let mut session = Self {
            client,
            is_pooled: true,
            prepared: HashMap::new(),
            connection: tokio::spawn(connection).abort_handle(),
        };
        let client = &session.client;
        // A standby refuses `read write`. The lock keeps proxies that start together from creating the tables twice.
        client
            .batch_execute(&BEGIN_POOLED.replacen("begin", "begin read write,", 1))
            .await?;
        client
            .batch_execute("select pg_advisory_xact_lock(hashtext('bellwether_store'))")
            .await?;
        let facts = "select current_setting('server_encoding'), pg_backend_pid()";
        let facts = client.query_typed_one(facts, &[]).await?;
        // In another encoding, one character in one record would fail every batch that contains it.
        let encoding: String = facts.try_get(0)?;
        if !matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
            return Err(StoreError::new(format!(
                "the database has the encoding {encoding}; create one with UTF8"
            )));
        }
        let find = "select 1 from pg_class where relname = 'bellwether_store' and pg_table_is_visible(oid)";
        if client.query_typed(find, &[]).await?.is_empty() {
            client.batch_execute(&sql::schema()?).await?;
        }
        sql::check_format(client.query_typed_one(sql::READ_FORMAT, &[]).await?.try_get(0)?)?;
        client.batch_execute("commit").await?;
        if announced.get() == Some(&facts.try_get(1)?) {
            client.batch_execute(SESSION).await?;
            session.is_pooled = false;
        }
        Ok(session)
    }

    /// Executes statements in one database transaction.
    pub(super) async fn execute(&mut self, statements: &[SqlStatement]) -> Result<Vec<SqlRows>, StoreError> {
        let begin = if self.is_pooled {
            BEGIN_POOLED
        } else {
            within(TIMEOUT, self.prepare(statements)).await?;
            "begin"
        };
        // Requests are sent in the order in which their futures are first polled.
        let queries = try_join_all(statements.iter().map(|statement| self.query(statement)));
        let ((), results) = within(TIMEOUT, try_join(self.client.batch_execute(begin), queries)).await?;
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
            let types = statement.parameters.iter().map(|parameter| typed(parameter).1);
            let prepared = self
                .client
                .prepare_typed(statement.text, &types.collect::<Vec<_>>())
                .await?;
            self.prepared.insert(statement.text, prepared);
        }
        Ok(())
    }

    async fn query(&self, statement: &SqlStatement) -> Result<SqlRows, tokio_postgres::Error> {
        let parameters = statement.parameters.iter().map(typed);
        let rows = match self.prepared.get(statement.text) {
            Some(prepared) => {
                let values: Vec<_> = parameters.map(|(value, _)| value).collect();
                self.client.query(prepared, &values).await?
            }
            None => {
                self.client
                    .query_typed(statement.text, &parameters.collect::<Vec<_>>())
                    .await?
            }
        };
        rows.iter().map(values).collect()
    }
}

impl Drop for PostgresSession {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

fn typed(parameter: &SqlValue) -> (&(dyn ToSql + Sync), Type) {
    match parameter {
        SqlValue::Integer(number) => (number, Type::INT8),
        SqlValue::Text(text) => (text, Type::TEXT),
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
