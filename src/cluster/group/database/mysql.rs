//! The question to MariaDB and MySQL.
//!
//! Many replicas are left writable, so `read_only` does not tell the role alone: a primary also has no source.

use serde_json::{Value, json};

use super::mysql_wire::{Row, Wire};
use super::{DatabaseSettings, Failure, FailureKind, gtid};
use bellwether_net::Io;

const SERVER: &str = "SELECT @@read_only AS read_only, @@server_id AS id, @@max_connections AS most";
const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN \
    ('Threads_connected', 'Uptime', 'Com_change_master', 'Com_change_replication_source')";
const OF_MARIADB: &str = ", @@innodb_read_only AS engine_read_only, @@log_bin AS has_gtids, \
    @@gtid_binlog_pos AS written, @@gtid_slave_pos AS applied";
const OF_MYSQL: &str = ", @@innodb_read_only AS engine_read_only, @@gtid_mode AS has_gtids, \
    @@global.gtid_executed AS executed, @@server_uuid AS uuid";

pub(super) struct Client {
    pub(super) wire: Wire,
    /// Statement that lists all channels of replication.
    show_channels: &'static str,
    /// Further columns, unless the server lacks one of them.
    more: &'static str,
    /// Channels of the last answer, and whether the server was writable then.
    last: Option<(Vec<Row>, bool)>,
    /// Status variables as of the last whole question.
    status: Vec<Row>,
}

impl Client {
    pub(super) async fn log_in(
        io: Io,
        host: &str,
        is_local: bool,
        settings: &DatabaseSettings,
    ) -> Result<Self, Failure> {
        let mut wire = Wire::new(io);
        let greeting = wire.greeting().await?;
        let is_mariadb = greeting.server_version_str().contains("MariaDB");
        let show_channels = if is_mariadb {
            "SHOW ALL SLAVES STATUS"
        } else if greeting.server_version_parsed() < Some((8, 0, 22)) {
            "SHOW SLAVE STATUS"
        } else {
            "SHOW REPLICA STATUS"
        };
        let wire = wire.log_in(&greeting, host, is_local, settings).await?;
        Ok(Self {
            wire,
            show_channels,
            more: if is_mariadb { OF_MARIADB } else { OF_MYSQL },
            last: None,
            status: Vec::new(),
        })
    }

    /// With `is_brief`, the channels are read again only if the server has become writable or read-only.
    pub(super) async fn query(&mut self, is_brief: bool) -> Result<Value, Failure> {
        if let Some((channels, was_writable)) = self.last.take().filter(|_| is_brief) {
            let server = self.server().await?;
            if is_writable(&server) == was_writable {
                return Ok(self.answer(&server, channels));
            }
        }
        let channels = self.wire.query(self.show_channels).await?;
        self.status = match self.wire.query(STATUS).await {
            Err(failure) if failure.kind == FailureKind::Rejected => Vec::new(),
            rows => rows?,
        };
        let server = self.server().await?;
        Ok(self.answer(&server, channels))
    }

    fn answer(&mut self, server: &Row, channels: Vec<Row>) -> Value {
        let mut answer = read(server, &channels);
        let most = column(server, &["most"]).and_then(|most| most.parse::<u64>().ok());
        answer["is_full"] = (most.is_some() && self.variable("Threads_connected") >= most).into();
        answer["uptime"] = self.variable("Uptime").into();
        answer["source_changes"] = (self.variable("Com_change_replication_source"))
            .max(self.variable("Com_change_master"))
            .into();
        self.last = Some((channels, is_writable(server)));
        answer
    }

    fn variable(&self, name: &str) -> Option<u64> {
        let is_named =
            |row: &&Row| column(row, &["Variable_name"]).is_some_and(|own| own.eq_ignore_ascii_case(name));
        column(self.status.iter().find(is_named)?, &["Value"])?
            .parse()
            .ok()
    }

    async fn server(&mut self) -> Result<Row, Failure> {
        let rows = match self.wire.query(&[SERVER, self.more].concat()).await {
            Err(failure) if failure.kind == FailureKind::Rejected && !self.more.is_empty() => {
                self.more = "";
                self.wire.query(SERVER).await?
            }
            rows => rows?,
        };
        (rows.into_iter().next()).ok_or_else(|| Failure::not_understood("the result is empty"))
    }
}

/// Value of a column, which has one of these names.
fn column<'a>(row: &'a Row, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| row.get(*name)).map(String::as_str)
}

fn is_on(server: &Row, name: &str) -> bool {
    matches!(column(server, &[name]), Some("1" | "ON"))
}

/// The readers of Aurora have only `innodb_read_only`.
fn is_writable(server: &Row) -> bool {
    matches!(column(server, &["read_only"]), Some("0" | "OFF")) && !is_on(server, "engine_read_only")
}

/// What was written on a replica itself is no part of the primary's history, but would take its numbers.
fn position(server: &Row, is_source: bool) -> Option<String> {
    let text = |name| column(server, &[name]);
    match (text("applied"), is_source) {
        (Some(applied), false) => gtid::of_mariadb(&[applied]),
        _ if !is_on(server, "has_gtids") => None,
        (Some(applied), true) => gtid::of_mariadb(&[applied, text("written")?]),
        (None, _) => gtid::of_mysql(text("executed")?, text("uuid").filter(|_| is_source)),
    }
}

/// The transactions that the server has from other servers.
fn replicated(server: &Row) -> Option<String> {
    let text = |name| column(server, &[name]);
    if let Some(applied) = text("applied") {
        return gtid::of_mariadb(&[applied]);
    }
    let own = text("uuid")?;
    let others = text("executed")?
        .split(',')
        .filter(|element| !element.trim().starts_with(own));
    gtid::of_mysql(&others.collect::<Vec<_>>().join(","), None)
}

/// MariaDB: the part of a replica's position that its only source has written itself, or else the rest.
fn applied_part(server: &Row, channels: &[Row], is_of_source: bool) -> Option<String> {
    let [channel] = channels else { return None };
    let source = column(channel, &["Master_Server_Id"]);
    let all = column(server, &["applied"])?.split(',');
    gtid::of_mariadb(
        &all.filter(|gtid| (gtid.split('-').nth(1) == source) == is_of_source)
            .collect::<Vec<_>>(),
    )
}

/// MariaDB: true if the server has written all its data itself. A replica can have the last transaction too, as after `ANALYZE TABLE`.
fn is_only_writer(server: &Row) -> bool {
    let text = |name| column(server, &[name]).unwrap_or_default();
    let is_own = |gtid: &str| gtid.split('-').nth(1) == column(server, &["id"]);
    text("written").split(',').all(is_own) && text("applied").split_terminator(',').all(is_own)
}

fn read(server: &Row, channels: &[Row]) -> Value {
    let is_writable = is_writable(server);
    let is_primary = is_writable && channels.is_empty();
    let position = position(server, is_primary);
    let runs = |channel: &Row| {
        column(channel, &["Slave_IO_Running", "Replica_IO_Running"]) == Some("Yes")
            && column(channel, &["Slave_SQL_Running", "Replica_SQL_Running"]) == Some("Yes")
    };
    let lag = |channel: &Row| {
        column(channel, &["Seconds_Behind_Master", "Seconds_Behind_Source"])?
            .parse::<u64>()
            .ok()
    };
    json!({
        "role": if is_primary { "primary" } else { "replica" },
        // A replica whose link is silent reports no lag.
        "lag_ms": channels.iter().filter_map(lag).max().filter(|_| position.is_none()).map(|seconds| seconds.saturating_mul(1000)),
        "position": position,
        "position_as_source": self::position(server, true),
        "applied": column(server, &["applied"]).and_then(|applied| gtid::of_mariadb(&[applied])),
        "replicated": replicated(server),
        "inherited": applied_part(server, channels, false),
        "from_source": applied_part(server, channels, true),
        "is_only_writer": is_only_writer(server),
        "is_linked": !channels.is_empty() && channels.iter().all(runs),
        "is_writable": is_writable,
        "server_id": column(server, &["id"]),
        "storage_id": column(server, &["uuid"]),
        "source_id": channels.first().and_then(|channel| column(channel, &["Master_Server_Id", "Source_Server_Id"])),
    })
}
