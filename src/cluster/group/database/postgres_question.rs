//! The question to PostgreSQL, in parts. A server that lacks or denies the functions of one part still answers the others.

/// An expression that gives a JSON object.
pub(super) struct Part {
    /// What it tells, and what depends on it.
    pub(super) name: &'static str,
    sql: &'static str,
}

pub(super) const ROLE: &Part = &Part {
    name: "its role",
    sql: "json_build_object('role', case when pg_is_in_recovery() then 'replica' else 'primary' end)",
};

pub(super) const POSITION: &Part = &Part {
    name: "its WAL position, which sessions, staleness bounds and `ack` depend on",
    sql: "json_build_object('position',
        case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_flush_lsn() end - '0/0')",
};

pub(super) const COMMITS: &Part = &Part {
    name: "its asynchronous commits, which sessions can then miss",
    sql: "case when not pg_is_in_recovery() then json_build_object(
        'snapshot', txid_current_snapshot()::text,
        'inserted', pg_current_wal_insert_lsn() - '0/0',
        'page', current_setting('wal_block_size')::int,
        'segment', pg_size_bytes(current_setting('wal_segment_size'))) end",
};

/// All parts. The role comes first, so that a promotion in between cannot give a primary the values of a replica.
pub(super) const ALL: [&Part; 10] = [
    ROLE,
    POSITION,
    COMMITS,
    &Part {
        name: "`synchronous_commit`, so that `ack` can miss asynchronous commits",
        sql: "json_build_object('is_asynchronous', current_setting('synchronous_commit') = 'off' or exists (
            select from pg_db_role_setting where setconfig::text ~* 'synchronous_commit=(off|false|no|0)'),
            'lacks_feedback', pg_is_in_recovery() and current_setting('hot_standby_feedback') = 'off'
                and current_setting('max_standby_streaming_delay') <> '-1')",
    },
    &Part {
        name: "its timeline, which distinguishes a former primary from the current one",
        sql: "json_build_object('timeline', case when pg_is_in_recovery()
            then greatest((pg_control_recovery()).min_recovery_end_timeline, (pg_control_checkpoint()).timeline_id)
            else ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint end)",
    },
    // `received_tli` needs pg_monitor. The control file learns of a new timeline minutes later.
    &Part {
        name: "whether it receives WAL, so the proxy assumes that a replica does",
        sql: "case when pg_is_in_recovery() then (select json_build_object(
            'received', pg_last_wal_receive_lsn() - '0/0',
            'is_linked', pid is not null,
            'received_timeline', received_tli) from pg_stat_get_wal_receiver()) end",
    },
    &Part {
        name: "its replicas and the point of its promotion",
        sql: "json_build_object(
            'forked_at', case when not pg_is_in_recovery() then pg_last_wal_replay_lsn() - '0/0' end,
            'senders', (select count(*) from pg_stat_get_wal_senders())
                - (select count(*) from pg_get_replication_slots() where active and slot_type = 'logical'))",
    },
    // Monitoring roles often have this setting for themselves, and a server that has it may exempt the application's role.
    &Part {
        name: "whether it has been fenced with `default_transaction_read_only`",
        sql: "case when current_setting('default_transaction_read_only') = 'on' then json_build_object('is_fenced',
            exists (select from pg_settings where name = 'default_transaction_read_only' and source = 'configuration file')
            and not exists (select from pg_db_role_setting
                where setconfig::text ~* 'default_transaction_read_only=(off|false|no|0)')) end",
    },
    &Part {
        name: "its identity, which keeps unrelated clusters apart",
        sql: "json_build_object('cluster_id', (pg_control_system()).system_identifier::text,
            'instance', (pg_control_system()).system_identifier || ' ' || extract(epoch from pg_postmaster_start_time()),
            'uptime', greatest(0, extract(epoch from now() - pg_postmaster_start_time()))::bigint)",
    },
    &Part {
        name: "whether it has a free connection",
        sql: "json_build_object('is_full', (select sum(pg_stat_get_db_numbackends(oid)) from pg_database)
            >= current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int)",
    },
];

/// The statement for these parts, with a column for each.
pub(super) fn statement(parts: &[&Part]) -> String {
    let columns: Vec<&str> = parts.iter().map(|part| part.sql).collect();
    format!("select {}", columns.join(",\n"))
}
