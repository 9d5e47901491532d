//! The questions to PostgreSQL that a listener for it needs: positions, verifiers and the catalog.

use std::sync::{Arc, OnceLock};

use bellwether_postgres::Catalog;
use tokio_postgres::types::{PgLsn, ToSql, Type};
use tokio_postgres::{Row, Statement};

use super::postgres::{Client, end_of_record, explain};
use super::{Engine, Failure, Location, connection};
use crate::Cluster;
use crate::postgres::Survey;

const COMMITTED: &str =
    "select pg_current_wal_flush_lsn(), txid_current_snapshot()::text, pg_current_wal_insert_lsn()";
const WAL_SIZES: &str =
    "select current_setting('wal_block_size')::bigint, pg_size_bytes(current_setting('wal_segment_size'))";
const REPLAYED: &str = "select pg_last_wal_replay_lsn()";
/// Asked first, so that a missing privilege does not fill the server's log.
const PRIVILEGES: &str = "select has_table_privilege('pg_authid', 'select'), exists (
    select from pg_proc p join pg_namespace n on n.oid = pronamespace where (nspname, proname) = ('bellwether', 'verifier')
        and has_schema_privilege(n.oid, 'usage') and has_function_privilege(p.oid, 'execute'))";
/// A server that asks for no password does not look whether that has expired.
const STORED: &str =
    "select rolpassword from pg_authid where rolname = $1::name and (rolvaliduntil < now()) is not true";
const STORED_BY_FUNCTION: &str = "select bellwether.verifier($1::name)
    where not exists (select from pg_roles where rolname = $1::name and rolvaliduntil < now())";
/// The row with ID 0 counts the changes to roles and databases.
const ACTIVITY: &str = "select concat_ws(' ', pg_conf_load_time(), string_agg(concat_ws(' ', id, pg_stat_get_db_tuples_inserted(id),
    pg_stat_get_db_tuples_updated(id), pg_stat_get_db_tuples_deleted(id)), ' ')) from pg_database, unnest(array[oid, 0]) id
    where datname = $1::name having current_setting('track_counts')::bool";
/// Covers `pg_hba.conf` with its groups, the role, the database and their defaults. A login trigger can decide by anything, so a
/// database that has one gives no row. The first word alone changes when a new connection would differ from an open one.
const LOGIN_RULES: &str = "select concat_ws(' ', concat_ws('/', r.oid, d.oid,
    (select sum(hashtext(s::text)) from pg_db_role_setting s where setrole in (0, r.oid) and setdatabase in (0, d.oid))), pg_conf_load_time(), r, d, has_database_privilege(r.oid, d.oid, 'connect'),
    (select sum(hashtext(concat(roleid::regrole, m))) from pg_auth_members m))
    from pg_roles r, pg_database d where (rolname, datname) = ($1::name, $2::name) and to_jsonb(d) ->> 'dathasloginevt' is distinct from 'true'";
const FREE_CONNECTIONS: &str =
    "select current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0) - sum(pg_stat_get_db_numbackends(oid)) from pg_database";
/// `DROP DATABASE`, and the statements that copy or rename a database, hold such a lock while they wait for its connections to end.
const CLAIMED_DATABASES: &str = "array(select datname::text from pg_locks join pg_database d on d.oid = objid
    where locktype = 'object' and classid = 1262 and mode in ('ShareLock', 'AccessExclusiveLock'))";
const FULL_DATABASES: &str = "array(select datname::text from pg_database where datconnlimit between 0 and pg_stat_get_db_numbackends(oid))";
const FULL_ROLES: &str = "array(select rolname::text from pg_roles r
    where rolconnlimit >= 0 and rolconnlimit <= (select count(*) from pg_stat_activity where usesysid = r.oid))";
/// That is about a thousand tables with their indexes.
const IS_LARGE: &str = "select where pg_relation_size('pg_class') > 768 * 1024";
const MAY_LOG_IN: &str = "select from pg_roles where rolname = $1::name and rolcanlogin";
const HAS_ROOM: &str = "select from pg_database where datname = current_database() and datconnlimit < 0
    and (select rolconnlimit < 0 from pg_roles where rolname = session_user)
    and (select sum(pg_stat_get_db_numbackends(oid)) from pg_database) < current_setting('max_connections')::int * 3 / 4";

/// A connection of `leader.user`. The caller limits the times.
pub(crate) struct PostgresConnection {
    own: Client,
    prepared: Option<(&'static str, Statement)>,
    verifier_query: OnceLock<(&'static str, Option<Statement>)>,
    fingerprint_query: OnceLock<Option<Statement>>,
    /// Sizes of a WAL page and a segment.
    wal_sizes: Option<[u64; 2]>,
    /// The last snapshot, and a position that includes all its commits.
    commits: (String, u64),
}

fn failed(error: impl std::borrow::Borrow<tokio_postgres::Error>) -> Failure {
    explain(error.borrow())
}

impl PostgresConnection {
    /// Logs in at an endpoint, to `database` or else to `leader.dbname`.
    pub(crate) async fn open(
        cluster: &Cluster,
        index: usize,
        database: Option<&str>,
    ) -> Result<Self, Failure> {
        let settings = cluster
            .database()
            .filter(|settings| settings.engine == Engine::Postgres && settings.logs_in());
        let mut settings = settings
            .ok_or_else(|| Failure::password("`leader` has no `user`"))?
            .clone();
        settings.dbname = database.map(Into::into).or(settings.dbname);
        let location = Location::of(cluster, &cluster.endpoints[index], &settings);
        let ((io, host), _) = connection::connect(&location, cluster.settings.connect_timeout).await?;
        let own = Client::log_in(io, &host, &settings).await?;
        // The owner of a database must not get its own functions called.
        let setup = "set search_path = pg_catalog; set standard_conforming_strings = on;
            select set_config('jit', 'off', false) where current_setting('jit', true) = 'on'";
        own.client.batch_execute(setup).await.map_err(failed)?;
        Ok(Self {
            own,
            prepared: None,
            verifier_query: OnceLock::new(),
            fingerprint_query: OnceLock::new(),
            wal_sizes: None,
            commits: (String::new(), 0),
        })
    }

    async fn position(&mut self, query: &'static str) -> Result<(u64, Row), Failure> {
        let client = &self.own.client;
        let (_, statement) = match self.prepared.take().filter(|(known, _)| *known == query) {
            Some(known) => self.prepared.insert(known),
            None => self
                .prepared
                .insert((query, client.prepare(query).await.map_err(failed)?)),
        };
        let row = client.query_one(statement, &[]).await.map_err(failed)?;
        Ok((row.try_get::<_, PgLsn>(0).map_err(failed)?.into(), row))
    }

    /// Position up to which a replica shows commits.
    pub(crate) async fn replayed(&mut self) -> Result<u64, Failure> {
        Ok(self.position(REPLAYED).await?.0)
    }

    /// Position of a primary that includes every acknowledged commit. Any transaction may have committed without waiting for the
    /// disk, so the insert position counts whenever one has ended. Otherwise it does not, because other records can stay unflushed,
    /// and so out of the replicas' reach, for 15 s.
    pub(crate) async fn committed(&mut self) -> Result<u64, Failure> {
        let [page, segment] = match self.wal_sizes {
            Some(sizes) => sizes,
            None => {
                let row = (self.own.client.query_typed_one(WAL_SIZES, &[]).await).map_err(failed)?;
                let size = |column: usize| row.try_get(column).map(i64::unsigned_abs).map_err(failed);
                *self.wal_sizes.insert([size(0)?, size(1)?])
            }
        };
        let (flushed, row) = self.position(COMMITTED).await?;
        let snapshot: &str = row.try_get(1).map_err(failed)?;
        if self.commits.0 != snapshot {
            let inserted = row.try_get::<_, PgLsn>(2).map_err(failed)?;
            self.commits = (snapshot.to_owned(), end_of_record(inserted.into(), page, segment));
        }
        Ok(flushed.max(self.commits.1))
    }

    async fn rows(
        &self,
        query: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, Failure> {
        self.own
            .client
            .query_typed(query, parameters)
            .await
            .map_err(failed)
    }

    /// What the server stores of a role's password; none for an unknown role.
    pub(crate) async fn verifier(&self, role: &str) -> Result<Option<String>, Failure> {
        let (query, statement) = match self.verifier_query.get() {
            Some(known) => known,
            None => {
                let rows = self.rows(PRIVILEGES, &[]).await?;
                let may = |column| {
                    rows.iter()
                        .any(|row| matches!(row.try_get::<usize, _>(column), Ok(true)))
                };
                let query = match (may(0), may(1)) {
                    (true, _) => STORED,
                    (_, true) => STORED_BY_FUNCTION,
                    _ => {
                        return Err(Failure::privilege(
                            "`leader.user` cannot read password verifiers",
                            "",
                        ));
                    }
                };
                // Otherwise the server would plan it for every login.
                let statement = self.own.client.prepare_typed(query, &[Type::TEXT]).await.ok();
                self.verifier_query.get_or_init(|| (query, statement))
            }
        };
        // A pooler in front of the server may have lost the statement.
        let rows = if let Some(statement) = statement
            && let Ok(rows) = self.own.client.query(statement, &[&role]).await
        {
            rows
        } else {
            self.rows(query, &[(&role, Type::TEXT)]).await?
        };
        rows.first()
            .map_or(Ok(None), |row| row.try_get(0).map_err(failed))
    }

    /// A value that changes soon after anything is written in a database, including its catalog. Any database can answer this.
    pub(crate) async fn activity(&self, database: &str) -> Result<Option<String>, Failure> {
        let rows = self.rows(ACTIVITY, &[(&database, Type::TEXT)]).await?;
        rows.first()
            .map_or(Ok(None), |row| row.try_get(0).map_err(failed))
    }

    /// A value that changes whenever the server could treat a login with the right password differently.
    pub(crate) async fn login_rules(&self, role: &str, database: &str) -> Result<Option<String>, Failure> {
        let rows = self
            .rows(LOGIN_RULES, &[(&role, Type::TEXT), (&database, Type::TEXT)])
            .await?;
        rows.first()
            .map_or(Ok(None), |row| row.try_get(0).map_err(failed))
    }

    /// The number of further connections that the server would accept from ordinary roles.
    pub(crate) async fn free_connections(&self) -> Result<Option<i64>, Failure> {
        let rows = self.rows(FREE_CONNECTIONS, &[]).await?;
        rows.first()
            .map_or(Ok(None), |row| row.try_get(0).map_err(failed))
    }

    pub(crate) async fn survey(&self) -> Result<Survey, Failure> {
        let query =
            format!("select ({FREE_CONNECTIONS}), {CLAIMED_DATABASES}, {FULL_DATABASES}, {FULL_ROLES}");
        let rows = self.rows(&query, &[]).await?;
        let row = rows
            .first()
            .ok_or_else(|| Failure::not_understood("it returns no row"))?;
        Ok(Survey {
            free_connections: row.try_get(0).map_err(failed)?,
            claimed_databases: row.try_get(1).map_err(failed)?,
            full_databases: row.try_get(2).map_err(failed)?,
            full_roles: row.try_get(3).map_err(failed)?,
        })
    }

    pub(crate) async fn may_log_in(&self, role: &str) -> Result<bool, Failure> {
        Ok(!self.rows(MAY_LOG_IN, &[(&role, Type::TEXT)]).await?.is_empty())
    }

    /// True if nobody is likely to miss this connection, because the server is far from any limit.
    pub(crate) async fn can_be_spared(&self) -> bool {
        self.rows(HAS_ROOM, &[]).await.is_ok_and(|rows| !rows.is_empty())
    }

    /// A value that changes whenever the catalog of this connection's database does.
    pub(crate) async fn fingerprint(&self) -> Result<String, Failure> {
        if self.fingerprint_query.get().is_none() {
            _ = self
                .fingerprint_query
                .set(self.own.client.prepare(Catalog::FINGERPRINT).await.ok());
        }
        let rows = if let Some(Some(statement)) = self.fingerprint_query.get()
            && let Ok(rows) = self.own.client.query(statement, &[]).await
        {
            rows
        } else {
            self.rows(Catalog::FINGERPRINT, &[]).await?
        };
        rows.first()
            .map_or(Ok(String::new()), |row| row.try_get(0).map_err(failed))
    }

    /// The fingerprint of the catalog, and the catalog unless that is the `known` one. Without a list of the extensions that are
    /// `pinning`, all are.
    pub(crate) async fn catalog(
        &self,
        known: &str,
        pinning: Option<Arc<[String]>>,
    ) -> Result<(String, Option<Catalog>), Failure> {
        let fingerprint = self.fingerprint().await?;
        if fingerprint == known {
            return Ok((fingerprint, None));
        }
        let catalog = self
            .judge(Catalog::DEFINITIONS, fingerprint.clone(), pinning)
            .await?;
        Ok((fingerprint, Some(catalog)))
    }

    /// A catalog of only the functions, if the database has so many tables that the whole one would take a while.
    pub(crate) async fn functions_if_large(
        &self,
        pinning: Option<Arc<[String]>>,
    ) -> Result<Option<Catalog>, Failure> {
        match self.rows(IS_LARGE, &[]).await?.is_empty() {
            true => Ok(None),
            false => (self
                .judge(&Catalog::functions_query(), String::new(), pinning)
                .await)
                .map(Some),
        }
    }

    async fn judge(
        &self,
        query: &str,
        fingerprint: String,
        pinning: Option<Arc<[String]>>,
    ) -> Result<Catalog, Failure> {
        // After a restore or a large migration, the statistics still describe a nearly empty catalog. The planner would then join
        // thousands of relations by nested loops, in quadratic time.
        let planning = self.own.client.batch_execute("set enable_nestloop = off");
        planning.await.map_err(failed)?;
        let rows = self.rows(query, &[]).await?;
        let judging = tokio::task::spawn_blocking(move || {
            let columns = |row| [0, 1, 2, 3].map(|column| Row::try_get(row, column).unwrap_or_default());
            let pins = |name: &str| {
                pinning
                    .as_ref()
                    .is_none_or(|all| all.iter().any(|own| own == name))
            };
            Catalog::judging(&rows.iter().map(columns).collect::<Vec<_>>(), &fingerprint, pins)
        });
        judging.await.map_err(Failure::not_understood)
    }

    /// Says goodbye, so that the server logs no lost connection.
    pub(crate) async fn close(self) {
        self.own.close().await;
    }
}
