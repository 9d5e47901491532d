//! The console's `SHOW` commands, with the columns of PgBouncer.
//!
//! They cover one listener. A row of `SHOW POOLS` adds up the primary and the replicas, because exporters label it by nothing but
//! its database and user. A column for something that does not exist here, such as a reserve pool, is zero.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use bellwether_core::Moment;

use super::super::statistics::Totals;
use super::super::{Facts, Pools, SharedPool};
use super::COMPATIBLE;
use super::table::Type::{Integer, Numeric, Text};
use super::table::{Table, row};
use crate::tcp::ConnectionCx;
use bellwether_cluster::postgres::{Activity, SessionView};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_snapshot::postgres::Postgres;

const MODE: &str = "transaction";
const TOTALS: &str = "total_server_assignment_count total_xact_count total_query_count total_received total_sent \
    total_xact_time total_query_time total_wait_time";
const AVERAGES: &str = "avg_server_assignment_count avg_xact_count avg_query_count avg_recv avg_sent avg_xact_time avg_query_time avg_wait_time";
const EITHER: &str =
    "server_assignment_count xact_count query_count bytes_received bytes_sent xact_time query_time wait_time";

/// What `SHOW POOLS` counts for one database and role.
#[derive(Default)]
struct Counts {
    active: usize,
    waiting: usize,
    longest_wait: Duration,
    lent: usize,
    free: usize,
    opening: usize,
}

/// One line of `SHOW CLIENTS` or `SHOW SERVERS`.
struct Connection<'a> {
    kind: char,
    role: &'a str,
    database: &'a str,
    state: &'static str,
    remote: Option<SocketAddr>,
    local: Option<SocketAddr>,
    opened: Moment,
    used: Moment,
    wait: Duration,
    is_retired: bool,
    id: String,
    /// The ID of the connection on the other side.
    link: String,
    process: u32,
    has_tls: bool,
    application: &'a str,
}

pub(super) struct Views<'a> {
    cx: &'a ConnectionCx,
    cluster: &'a Cluster,
    postgres: &'a Postgres,
    pools: Arc<Pools>,
    now: Moment,
}

const fn waits(session: &SessionView) -> bool {
    matches!(session.state, Activity::Queued | Activity::Waiting)
}

fn server_id(member: &str, process: u32) -> String {
    format!("{member}/{process}")
}

fn server_of(session: &SessionView) -> Option<String> {
    Some(server_id(session.member.as_ref()?, session.process?))
}

/// PgBouncer writes a limit that is turned off as zero.
fn seconds(limit: Option<Duration>) -> f64 {
    limit.unwrap_or_default().as_secs_f64()
}

impl<'a> Views<'a> {
    pub(super) fn new(cx: &'a ConnectionCx, cluster: &'a Cluster) -> Option<Self> {
        Some(Self {
            cx,
            cluster,
            postgres: cx.listener.postgres_of(&cx.tcp)?,
            pools: Pools::of(cluster),
            now: cx.worker.tools.wheel.now(),
        })
    }

    pub(super) fn show(&self, name: &str) -> Option<Table> {
        Some(match name {
            "pools" => self.show_pools(),
            "stats" => self.show_statistics(&format!("{TOTALS} {AVERAGES}"), |totals, averages| {
                [totals, averages].concat()
            }),
            "stats_totals" => self.show_statistics(EITHER, |totals, _| totals.into()),
            "stats_averages" => self.show_statistics(EITHER, |_, averages| averages.into()),
            "clients" => self.show_clients(),
            "servers" => self.show_servers(),
            "databases" => self.show_databases(),
            "lists" => self.show_lists(),
            "config" => self.show_config()?,
            "version" => Table::new(
                &[("version", Text)],
                [row![format!(
                    "PgBouncer {COMPATIBLE} (the console of Bellwether)"
                )]],
            ),
            _ => return None,
        })
    }

    fn sessions(&self) -> Vec<SessionView> {
        let mut all = self.cluster.session_views();
        all.retain(|session| *session.listener == *self.cx.listener.name);
        all.sort_by_key(|session| session.connected);
        all
    }

    fn own_pools(&self) -> Vec<Arc<SharedPool>> {
        let all = self.pools.all.lock();
        let own = all
            .iter()
            .filter(|(key, _)| key.listener == self.cx.listener.name);
        own.filter_map(|(_, pool)| pool.upgrade()).collect()
    }

    fn wait_of(&self, session: &SessionView) -> Duration {
        match waits(session) && session.since != Moment::ZERO {
            true => self.now.since(session.since),
            false => Duration::ZERO,
        }
    }

    /// By database and role.
    fn counts(&self) -> BTreeMap<(String, String), Counts> {
        let mut all = BTreeMap::<_, Counts>::new();
        for session in self.sessions() {
            let (is_waiting, wait) = (waits(&session), self.wait_of(&session));
            let counts = all.entry((session.database, session.role)).or_default();
            *(if is_waiting {
                &mut counts.waiting
            } else {
                &mut counts.active
            }) += 1;
            counts.longest_wait = counts.longest_wait.max(wait);
        }
        for pool in self.own_pools() {
            let counts = all
                .entry((pool.key.database.clone(), pool.key.role.clone()))
                .or_default();
            let (open, places) = (
                pool.connections(),
                pool.state.lock().count() + pool.outside.load(Relaxed),
            );
            let lent = open.iter().filter(|facts| facts.is_active.load(Relaxed)).count();
            counts.lent += lent;
            counts.free += open.len() - lent;
            counts.opening += places.saturating_sub(open.len());
        }
        all
    }

    fn show_pools(&self) -> Table {
        let numbers = "cl_active cl_waiting cl_active_cancel_req cl_waiting_cancel_req sv_active sv_active_cancel \
            sv_being_canceled sv_idle sv_used sv_tested sv_login maxwait maxwait_us";
        let rows = self.counts().into_iter().map(|((database, role), counts)| {
            let Counts {
                active,
                waiting,
                longest_wait,
                lent,
                free,
                opening,
            } = counts;
            let (seconds, micros) = (longest_wait.as_secs(), longest_wait.subsec_micros());
            row![
                database, role, active, waiting, 0, 0, lent, 0, 0, free, 0, 0, opening, seconds, micros, MODE
            ]
        });
        Table::new(
            &[("database user", Text), (numbers, Integer), ("pool_mode", Text)],
            rows,
        )
    }

    fn show_statistics(&self, columns: &str, values: impl Fn(Totals, Totals) -> Vec<u64>) -> Table {
        let all = self.pools.statistics.of_listener(&self.cx.listener.name);
        let rows = all.into_iter().map(|(database, statistics)| {
            let values = values(statistics.totals(), statistics.averages(self.now));
            std::iter::once(database)
                .chain(values.iter().map(u64::to_string))
                .map(Some)
                .collect()
        });
        Table::new(&[("database", Text), (columns, Numeric)], rows)
    }

    fn show_clients(&self) -> Table {
        let sessions = self.sessions();
        let all = sessions.iter().map(|session| Connection {
            kind: 'C',
            role: &session.role,
            database: &session.database,
            state: if waits(session) { "waiting" } else { "active" },
            remote: session.client.parse().ok(),
            local: session.local,
            opened: session.connected,
            used: session.since.max(session.connected),
            wait: self.wait_of(session),
            is_retired: false,
            id: session.client.clone(),
            link: server_of(session).unwrap_or_default(),
            process: 0,
            has_tls: session.has_tls,
            application: &session.application,
        });
        self.connections(&all.collect::<Vec<_>>())
    }

    fn show_servers(&self) -> Table {
        let (sessions, pools) = (self.sessions(), self.own_pools());
        let users: HashMap<_, _> = sessions
            .iter()
            .filter_map(|session| Some((server_of(session)?, session)))
            .collect();
        let mut all = Vec::new();
        for pool in &pools {
            let Some(endpoint) = self
                .cluster
                .endpoints
                .iter()
                .find(|known| known.state.id == pool.key.endpoint)
            else {
                continue;
            };
            all.extend(
                pool.connections()
                    .iter()
                    .map(|facts| self.server(pool, endpoint, facts, &users)),
            );
        }
        self.connections(&all)
    }

    fn server<'b>(
        &self,
        pool: &'b SharedPool,
        endpoint: &Endpoint,
        facts: &Facts,
        users: &HashMap<String, &'b SessionView>,
    ) -> Connection<'b> {
        let id = server_id(&endpoint.label, facts.process);
        let user = users.get(&id).copied();
        Connection {
            kind: 'S',
            role: &pool.key.role,
            database: &pool.key.database,
            state: if facts.is_active.load(Relaxed) {
                "active"
            } else {
                "idle"
            },
            remote: endpoint.address.ip(),
            local: None,
            opened: facts.opened,
            used: Moment::from_nanos(facts.since.load(Relaxed)),
            wait: Duration::ZERO,
            is_retired: facts.is_retired.load(Relaxed),
            id,
            link: user.map(|session| session.client.clone()).unwrap_or_default(),
            process: facts.process,
            has_tls: self.cluster.tls.is_some(),
            application: user.map_or("", |session| &session.application),
        }
    }

    fn connections(&self, all: &[Connection<'_>]) -> Table {
        let epoch = self.cx.worker.since_epoch(self.now);
        let date = |moment| {
            let time = UNIX_EPOCH + epoch.saturating_sub(self.now.since(moment));
            humantime::format_rfc3339_seconds(time)
                .to_string()
                .replace('T', " ")
                .replace('Z', " UTC")
        };
        let parts = |address: Option<SocketAddr>| {
            address.map_or((String::new(), 0), |at| (at.ip().to_string(), at.port()))
        };
        let rows = all.iter().map(|one| {
            let ((address, port), (local_address, local_port)) = (parts(one.remote), parts(one.local));
            row![
                one.kind,
                one.role,
                one.database,
                "none",
                one.state,
                address,
                port,
                local_address,
                local_port,
                date(one.opened),
                date(one.used),
                one.wait.as_secs(),
                one.wait.subsec_micros(),
                u8::from(one.is_retired),
                one.id,
                one.link,
                one.process,
                if one.has_tls { "TLS" } else { "" },
                one.application,
            ]
        });
        let columns = [
            ("type user database replication state addr", Text),
            ("port", Integer),
            ("local_addr", Text),
            ("local_port", Integer),
            ("connect_time request_time", Text),
            ("wait wait_us close_needed", Integer),
            ("ptr link", Text),
            ("remote_pid", Integer),
            ("tls application_name", Text),
        ];
        Table::new(&columns, rows)
    }

    /// Those that are configured, and those that clients have used.
    fn databases(&self) -> BTreeSet<String> {
        let used = self
            .pools
            .statistics
            .of_listener(&self.cx.listener.name)
            .into_keys();
        let configured = self.postgres.pool.iter().flat_map(|pool| pool.databases.keys());
        used.chain(configured.cloned()).collect()
    }

    fn show_databases(&self) -> Table {
        let (cluster, mut open) = (self.cluster, HashMap::<_, usize>::new());
        for ((database, _), counts) in self.counts() {
            *open.entry(database).or_default() += counts.lent + counts.free;
        }
        let primary = cluster
            .endpoints
            .iter()
            .find(|endpoint| cluster.is_led_by(endpoint, self.now));
        let host = primary.map_or("", |primary| &primary.host);
        let port = primary
            .and_then(|primary| primary.address.ip())
            .map_or(0, |address| address.port());
        let is_paused = (cluster.leadership.as_ref())
            .is_some_and(|leadership| leadership.group.queue.is_paused(self.now));
        let rows = self.databases().into_iter().filter_map(|name| {
            let limits = self.postgres.pool_limits("", &name)?;
            let (lifetime, open) = (
                limits.lifetime.unwrap_or_default().as_secs(),
                open.get(&name).unwrap_or(&0),
            );
            let mut row = row![
                name,
                host,
                port,
                name,
                "",
                limits.size,
                limits.min_size,
                0,
                lifetime,
                MODE,
                0,
                open,
                u8::from(is_paused),
                0
            ];
            // No database has a forced user.
            row[4] = None;
            Some(row)
        });
        let columns = [
            ("name host", Text),
            ("port", Integer),
            ("database force_user", Text),
            ("pool_size min_pool_size reserve_pool server_lifetime", Integer),
            ("pool_mode", Text),
            ("max_connections current_connections paused disabled", Integer),
        ];
        Table::new(&columns, rows)
    }

    fn show_lists(&self) -> Table {
        let counts = self.counts();
        let roles: BTreeSet<_> = counts.keys().map(|(_, role)| role).collect();
        let lists = [
            ("databases", self.databases().len()),
            ("users", roles.len()),
            ("pools", counts.len()),
            (
                "used_clients",
                counts.values().map(|pool| pool.active + pool.waiting).sum(),
            ),
            (
                "used_servers",
                counts.values().map(|pool| pool.lent + pool.free).sum(),
            ),
        ];
        let absent =
            "free_clients login_clients free_servers dns_names dns_zones dns_queries dns_pending".split(' ');
        let rows = lists.into_iter().chain(absent.map(|name| (name, 0)));
        Table::new(
            &[("list", Text), ("items", Integer)],
            rows.map(|(name, items)| row![name, items]),
        )
    }

    fn show_config(&self) -> Option<Table> {
        let pool = self.postgres.pool.as_ref()?;
        let rows = [
            row!["client_idle_timeout", seconds(self.cx.tcp.idle_timeout)],
            row!["default_pool_size", pool.size],
            row!["max_client_conn", self.cx.listener.max_connections.unwrap_or(0)],
            row!["max_user_connections", 0],
            row!["min_pool_size", pool.min_size],
            row!["pool_mode", MODE],
            row!["query_wait_timeout", pool.wait.as_secs_f64()],
            row!["server_idle_timeout", seconds(pool.idle_timeout)],
            row!["server_lifetime", seconds(pool.lifetime)],
            row!["stats_users", pool.console.join(",")],
        ];
        let rows = rows.map(|row| [row, row!["", "no"]].concat());
        Some(Table::new(&[("key value default changeable", Text)], rows))
    }
}
