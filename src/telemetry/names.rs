//! The register of all metrics, with name, kind, unit, labels and help, and the cells in which they are counted.
//!
//! Names are a contract: dashboards and alerts are built on them. A name is written here and nowhere else;
//! `docs/metrics.md` is generated from this list and a test compares the two, so a review shows a renamed metric as the
//! breaking change that it is. A scrape has the order of the sections.
//!
//! A new counter, gauge or histogram is one row in a block of cells, and a method in `handles.rs` that counts.

use std::collections::BTreeMap;

use bellwether_core::Reason;
use bellwether_core::breaker::CHANGES;
use bellwether_core::retry::{RetryTrigger, RetryVeto};
#[cfg(test)]
use bellwether_core::shed::OverloadLevel;
use bellwether_core::shed::Priority;
use bellwether_core::status::Loss;
use parking_lot::Mutex;

use super::cells::{
    Attempts, By, Cell64, CellBlock, CodeCells, Histogram, Lasting, Latency, Layout, Overhead, Sharded,
};
use super::labels::*;
use super::page::Scrape;

/// Metric type in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only increases.
    Counter,
    /// Increases and decreases.
    Gauge,
    /// Counts values in buckets, with their sum and number.
    Histogram,
}

impl MetricKind {
    /// Word in a `# TYPE` line.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// Unit of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain number.
    Count,
    /// Seconds, or seconds since 1970 for a name that ends in `_timestamp_seconds`.
    Seconds,
    /// Bytes.
    Bytes,
    /// 0 or 1.
    Flag,
    /// 0 to 1.
    Ratio,
}

impl Unit {
    /// Word in the documentation.
    #[cfg(test)]
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Seconds => "seconds",
            Self::Bytes => "bytes",
            Self::Flag => "0 or 1",
            Self::Ratio => "0 to 1",
        }
    }
}

/// An entry of the register.
#[derive(Debug)]
pub struct Metric {
    /// Full name, with prefix and unit.
    pub name: &'static str,
    /// Counter, gauge or histogram.
    pub kind: MetricKind,
    /// Unit of the value.
    pub unit: Unit,
    /// Label names, in the order of a scrape.
    pub labels: &'static [&'static str],
    /// Description: one line without a final full stop.
    pub help: &'static str,
    section: Section,
    /// Labels whose values are a closed list, with that list.
    #[cfg(test)]
    words: fn() -> Vec<(&'static str, Vec<&'static str>)>,
    /// Position in the register.
    pub(crate) index: usize,
}

/// Type of one cell for each combination of words.
macro_rules! by {
    ($($label:ty),+) => { by!($($label),+ => Cell64) };
    (=> $cell:ty) => { $cell };
    ($first:ty $(, $rest:ty)* => $cell:ty) => { By<$first, by!($($rest),* => $cell), { <$first as Label>::COUNT }> };
}

macro_rules! metric {
    ($id:ident $section:ident $kind:ident $name:literal $unit:ident $help:literal
        [$($owner:literal),*] [$($label:literal $(: $words:ty)?),*]) => {
        &Metric {
            name: $name,
            kind: MetricKind::$kind,
            unit: Unit::$unit,
            labels: &[$($owner,)* $($label),*],
            help: $help,
            section: Section::$section,
            #[cfg(test)]
            words: || vec![$($(($label, words::<$words>()),)?)*],
            index: MetricIndex::$id as usize,
        }
    };
}

macro_rules! register {
    (
        $($section:ident $title:literal {
            $($id:ident = $kind:ident $name:literal $unit:ident $labels:tt $help:literal;)*
        })+
        $($(#[$doc:meta])+ struct $block:ident $owner:tt {
            $($field:ident = $cell:ident $(<$buckets:ty>)? $cell_name:literal $cell_unit:ident
                [$($label:literal: $words:ty),*] in $cell_section:ident $cell_help:literal;)*
        } $(and { $($(#[$other_doc:meta])* $other:ident: $other_type:ty,)+ })?)+
    ) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum Section { $($section,)+ }

        const SECTIONS: &[(Section, &str)] = &[$((Section::$section, $title)),+];

        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "the names of constants and fields")]
        enum MetricIndex { $($($id,)*)+ $($($field,)*)+ }

        $($(pub(crate) const $id: &Metric = metric!($id $section $kind $name $unit $help [] $labels);)*)+

        /// All metrics, by their index.
        const REGISTER: &[&Metric] = &[$($($id,)*)+ $($(
            metric!($field $cell_section $cell $cell_name $cell_unit $cell_help $owner [$($label: $words),*]),
        )*)+];

        $(
            $(#[$doc])+
            #[derive(Debug)]
            pub(crate) struct $block {
                $(pub(crate) $field: by!($($words),* => $cell $(<$buckets>)?),)*
                $($($(#[$other_doc])* pub(crate) $other: $other_type,)+)?
            }

            impl CellBlock for $block {
                fn empty(layout: &Layout) -> Self {
                    Self { $($field: CellBlock::empty(layout),)* $($($other: CellBlock::empty(layout),)+)? }
                }
            }

            impl $block {
                #[allow(dead_code, reason = "few blocks are asked for their metrics")]
                pub(crate) const METRICS: &[&Metric] = &[$(REGISTER[MetricIndex::$field as usize]),*];
            }

            impl Sharded<$block> {
                /// Writes the metrics of the block's rows. `owner` has the values of the labels that all of them share.
                #[allow(unused_variables, reason = "a block may have no rows")]
                pub(crate) fn export(&self, scrape: &mut Scrape, owner: &[&str]) {
                    $(scrape.cells(REGISTER[MetricIndex::$field as usize], owner, self, |block| &block.$field);)*
                }
            }
        )+
    };
}

type Counter = Cell64;
type Gauge = Cell64;

register! {
    // Sections, with the metrics that `scrape.rs` writes: readings, and counters that are exported only at times.
    Requests "Requests" {
        REQUESTS = Counter "bellwether_requests_total" Count ["route", "code", "outcome": OutcomeLabel]
            "Completed client requests, by HTTP status and outcome. The code is `none` if no response was sent";
        GRPC_ERRORS = Counter "bellwether_grpc_errors_total" Count ["route", "grpc_status"]
            "gRPC calls that ended with a status other than OK, by numeric status. Each series appears with its first error";
    }
    Callers "Callers in a mesh" {}
    Retries "Retries and deadlines" {}
    Fallbacks "Fallbacks" {}
    Cache "Response cache" {
        CACHE_BYTES = Gauge "bellwether_cache_bytes" Bytes []
            "Memory that the cache is using, including responses that are still arriving or being sent";
        CACHE_MAX_BYTES = Gauge "bellwether_cache_max_bytes" Bytes []
            "The configured size of the cache";
        CACHE_RESPONSES = Gauge "bellwether_cache_responses" Count []
            "Responses in the cache, including expired ones";
        CACHE_EVICTIONS = Counter "bellwether_cache_evictions_total" Count []
            "Responses that were removed from the cache to make room for others";
    }
    RateLimits "Rate limits" {}
    Fleet "State shared between proxies" {
        FLEET_QUESTIONS = Counter "bellwether_fleet_questions_total" Count ["question": FleetQuestion, "result": FleetResult]
            "Queries to the Redis in which proxies share rate limits and sessions. `late` means that the query timed out, and `lost` that Redis was unreachable or refused it";
        FLEET_CONNECTIONS = Gauge "bellwether_fleet_connections" Count []
            "Worker threads that are connected to the Redis in which proxies share their state";
        FLEET_VOTER_UP = Gauge "bellwether_fleet_voter_up" Count []
            "1 if this proxy leads a Raft majority or follows a Raft leader, otherwise 0. Only the voters of `fleet.raft` export it";
    }
    Copies "Write replication" {
        COPIES = Counter "bellwether_copies_total" Count ["cluster", "result"]
            "Attempts to deliver a replicated write to one endpoint, by result. `dropped` counts deliveries that were given up";
        LATE_WRITES = Gauge "bellwether_late_writes" Count ["cluster", "endpoint"]
            "Replicated writes whose clients already have a response, but that have not yet reached this endpoint";
        LATE_BYTES = Gauge "bellwether_late_bytes" Bytes ["cluster", "endpoint"]
            "Total size of the replicated writes whose clients already have a response, but that have not yet reached this endpoint";
        INCOMPLETE = Gauge "bellwether_endpoint_incomplete" Count ["cluster", "endpoint"]
            "1 if the data of an endpoint under `replicate` may differ from the others. It stays 1 until an operator repairs and accepts the endpoint";
    }
    Transactions "Transactions" {
        TRANSACTIONS = Counter "bellwether_transactions_total" Count ["route", "result"]
            "Distributed transactions, by result. One with an unknown result is counted again when an operator resolves it";
        TRANSACTIONS_RUNNING = Gauge "bellwether_transactions_running" Count ["route"]
            "Distributed transactions that this process is running, including stuck ones";
        TRANSACTIONS_STUCK = Gauge "bellwether_transactions_stuck" Count ["route"]
            "Distributed transactions that are failing to finish and need an operator's attention";
        TRANSACTION_DURATION = Histogram "bellwether_transaction_duration_seconds" Seconds ["route"]
            "Time from the start of a distributed transaction to its result";
        TRANSACTION_STEPS = Counter "bellwether_transaction_steps_total" Count ["route", "step", "request", "result"]
            "The `do`, `confirm` and `undo` requests that transaction steps have sent, by result";
        TRANSACTIONS_RECOVERED = Counter "bellwether_transactions_recovered_total" Count []
            "Unfinished transactions that were resumed after a restart, or taken over from another proxy";
        TRANSACTIONS_EVICTED = Counter "bellwether_transactions_evicted_total" Count []
            "Stored results that were deleted early because of `transactions.max_size`. A request that reuses such an idempotency key runs again";
        STORE_WRITE = Histogram "bellwether_store_write_seconds" Seconds ["kind"]
            "Time to write and commit one batch of changes to the transaction store";
        STORE_ERRORS = Counter "bellwether_store_errors_total" Count ["kind"]
            "Failed write batches and unreadable records in the transaction store";
    }
    Shedding "Overload and load shedding" {
        SHED = Counter "bellwether_shed_total" Count ["scope": ShedScope, "priority": Priority, "reason": ShedReason]
            "Requests rejected because of too much load. `scope` says whether the route, the cluster or the proxy process was at its limit";
        UPSTREAM_OVERLOADED = Gauge "bellwether_upstream_overloaded" Flag ["cluster"]
            "1 while overload protection is engaged for the cluster. The overload series of a cluster appear when it first engages";
        UPSTREAM_OVERLOAD_LIMIT = Gauge "bellwether_upstream_overload_limit" Count ["cluster"]
            "Concurrent requests that overload protection allows to the cluster, or 0 while it is not engaged";
        UPSTREAM_OVERLOAD_CAPACITY = Gauge "bellwether_upstream_overload_capacity" Count ["cluster"]
            "Successful responses per second while overload protection is engaged. While requests are being shed, this is the service's measured capacity";
        UPSTREAM_OVERLOAD_SHED = Counter "bellwether_upstream_overload_shed_total" Count ["cluster"]
            "Requests that never reached the service because overload protection rejected them, or because they were abandoned in its queue";
        OVERLOAD_LEVEL = Gauge "bellwether_overload_level" Flag ["level": OverloadLevel]
            "How short the proxy itself is of memory, file descriptors or CPU. The series of the current level is 1";
        CONCURRENCY_LIMIT = Gauge "bellwether_concurrency_limit" Count ["scope", "name"]
            "The limit on concurrent requests that adaptive concurrency has currently chosen";
        CONCURRENCY_RTT_SHORT = Gauge "bellwether_concurrency_rtt_short_seconds" Seconds ["scope", "name"]
            "Recent response time as measured by adaptive concurrency, or 0 if it is not known yet";
        CONCURRENCY_RTT_LONG = Gauge "bellwether_concurrency_rtt_long_seconds" Seconds ["scope", "name"]
            "Baseline response time with which adaptive concurrency compares the recent one, or 0 if it is not known yet";
        CONCURRENCY_GRADIENT = Gauge "bellwether_concurrency_gradient_ratio" Ratio ["scope", "name"]
            "Factor by which adaptive concurrency last scaled its limit. Values below 1 mean that responses have slowed down";
        CONCURRENCY_WOULD_REJECT = Counter "bellwether_concurrency_would_reject_total" Count ["scope", "name"]
            "Requests that adaptive concurrency would have rejected if it were not in `observe` mode";
    }
    Attempts "Upstream attempts" {
        UPSTREAM_ATTEMPTS = Counter "bellwether_upstream_attempts_total" Count ["cluster", "outcome": OutcomeLabel, "code"]
            "Completed attempts to send a request to an endpoint, including retries. The code is `none` if no response arrived";
    }
    Connections "Connections" {
        CERTIFICATE_NOT_AFTER = Gauge "bellwether_certificate_not_after_timestamp_seconds" Seconds ["name"]
            "Unix time at which a certificate in use expires, or 0 if it has not been issued yet";
    }
    Breakers "Circuit breakers" {
        BREAKER_STATE = Gauge "bellwether_breaker_state" Flag ["scope", "route", "cluster", "state"]
            "State of a circuit breaker. The series of the current state is 1";
        BREAKER_TRANSITIONS = Counter "bellwether_breaker_transitions_total" Count ["scope", "route", "cluster", "to", "reason"]
            "State changes of a circuit breaker, by new state and reason";
        BREAKER_FAILURE_RATIO = Gauge "bellwether_breaker_window_failure_ratio" Ratio ["scope", "route", "cluster"]
            "Fraction of the requests in a circuit breaker's measurement window that failed";
        BREAKER_SLOW_RATIO = Gauge "bellwether_breaker_window_slow_ratio" Ratio ["scope", "route", "cluster"]
            "Fraction of the requests in a circuit breaker's measurement window that were slow";
        BREAKER_REQUESTS = Gauge "bellwether_breaker_window_requests" Count ["scope", "route", "cluster"]
            "Requests in the measurement window from which a circuit breaker calculates its rates";
        BREAKER_OPEN_UNTIL = Gauge "bellwether_breaker_open_until_timestamp_seconds" Seconds ["scope", "route", "cluster"]
            "Unix time at which an open circuit breaker next lets a probe through, or 0 if it is not open";
        ENDPOINT_BREAKERS = Gauge "bellwether_endpoint_breakers" Count ["cluster", "state"]
            "Number of per-endpoint circuit breakers in the cluster, by state";
    }
    Endpoints "Endpoints and health" {
        ENDPOINTS = Gauge "bellwether_endpoints" Count ["cluster", "state": EndpointLabel]
            "Number of endpoints in the cluster, by state. An endpoint to which several states apply is counted only once";
        ENDPOINT_UP = Gauge "bellwether_endpoint_up" Flag ["cluster", "endpoint"]
            "1 if the endpoint is in rotation, so that the load balancer may choose it";
        ENDPOINT_WEIGHT = Gauge "bellwether_endpoint_weight" Count ["cluster", "endpoint"]
            "Load-balancing weight of the endpoint, relative to the others in its cluster";
        ENDPOINT_LATENCY = Gauge "bellwether_endpoint_latency_ewma_seconds" Seconds ["cluster", "endpoint"]
            "Moving average of the endpoint's response time, as used by the load balancer";
        ENDPOINT_PHI = Gauge "bellwether_endpoint_phi" Count ["cluster", "endpoint"]
            "How strongly missing heartbeats suggest that the endpoint is down. At a value of N, the estimated chance of a false alarm is 1 in 10^N";
        EJECTIONS = Counter "bellwether_ejections_total" Count ["cluster", "detector", "enforced", "unenforced_reason"]
            "Times that outlier detection found a failing endpoint. `enforced` says whether it was ejected, and `unenforced_reason` why not";
        EJECTIONS_ACTIVE = Gauge "bellwether_ejections_active" Count ["cluster"]
            "Endpoints that outlier detection is currently keeping out of rotation";
        HEALTH_CHECKS = Counter "bellwether_health_checks_total" Count ["cluster", "result": CheckResult]
            "Active health checks of the cluster's endpoints, by result";
        HEALTH_TRANSITIONS = Counter "bellwether_health_transitions_total" Count ["cluster", "source": HealthSource, "to": HealthTo]
            "Changes in the health of endpoints, by the mechanism that reported the change and by new state";
        HEARTBEATS = Counter "bellwether_heartbeats_total" Count ["cluster", "result": HeartbeatResult]
            "Heartbeats that endpoints pushed to the proxy, by result. The cluster is `none` if the endpoint is unknown";
        UPSTREAM_PANIC = Gauge "bellwether_upstream_panic" Flag ["cluster"]
            "1 if the cluster is in panic mode, in which so few endpoints are healthy that unhealthy ones are used too";
        DISCOVERY_UPDATES = Counter "bellwether_discovery_updates_total" Count ["cluster", "result": DiscoveryResult]
            "Service discovery updates, by whether they changed the endpoints, were empty or failed";
        DISCOVERY_LAST_SUCCESS = Gauge "bellwether_discovery_last_success_timestamp_seconds" Seconds ["cluster"]
            "Unix time of the last valid response from service discovery, or 0 if there has been none";
        DISCOVERY_STALE = Gauge "bellwether_discovery_stale" Flag ["cluster"]
            "1 if service discovery has failed to refresh the cluster, which keeps using its last known endpoints";
    }
    Leaders "Leaders and replicas" {
        LEADER_KNOWN = Gauge "bellwether_leader_known" Flag ["cluster"]
            "1 if the proxy knows a leader (primary) that accepts the cluster's writes";
        LEADER_INFO = Gauge "bellwether_leader_info" Flag ["cluster", "endpoint"]
            "Names the cluster's current leader in the `endpoint` label. The value is always 1";
        LEADER_EPOCH = Gauge "bellwether_leader_epoch" Count ["cluster"]
            "Epoch of the current or most recent leader, a number that grows with every leader change";
        LEADER_CLAIMS = Gauge "bellwether_leader_claims" Count ["cluster"]
            "Endpoints that currently claim to be the leader. More than one can indicate split brain";
        LEADER_CONFIRMED = Gauge "bellwether_leader_confirmed_timestamp_seconds" Seconds ["cluster"]
            "Unix time at which the cluster was last known to have a leader, or 0 if it never had one";
        LEADER_WAITING = Gauge "bellwether_leader_waiting_requests" Count ["cluster"]
            "Requests that the proxy is holding until the cluster has a usable leader";
        OPERATIONS = Counter "bellwether_operations_total" Count ["route", "operation": OperationLabel, "role": ServedBy]
            "Requests to clusters with a leader, by whether they were reads or writes and by the role of the endpoint that responded";
        CONSISTENCY_READS = Counter "bellwether_consistency_reads_total" Count ["route", "policy": ConsistencyLabel, "result": ReadResult]
            "Reads from clusters with a leader, by consistency level. The results `stale_served` and `stale_rejected` mean that the level could not be met";
        REPLICA_STALENESS = Gauge "bellwether_replica_staleness_seconds" Seconds ["cluster", "endpoint"]
            "Upper bound on how far the replica's data lags behind the leader, if that is known";
    }
    Process "Process and configuration" {
        BUILD_INFO = Gauge "bellwether_build_info" Flag ["version", "revision", "rustc"]
            "Describes the running executable in its labels. The value is always 1";
        CONFIG_LAST_RELOAD_SUCCESSFUL = Gauge "bellwether_config_last_reload_successful" Flag []
            "1 if the most recently read configuration is in effect, and 0 if it was rejected";
        CONFIG_LAST_SUCCESS = Gauge "bellwether_config_last_success_timestamp_seconds" Seconds []
            "Unix time at which the current configuration took effect, or 0 if none has yet";
        CONFIG_INFO = Gauge "bellwether_config_info" Flag ["hash", "generation"]
            "Identifies the current configuration in its labels. The value is always 1";
        DRAIN_STATE = Gauge "bellwether_drain_state" Flag ["state": DrainState]
            "Progress of a graceful shutdown. The series of the current state is 1, and `announced` means not ready but still accepting requests";
        PROBLEMS = Gauge "bellwether_problems" Count ["kind", "severity", "subject"]
            "Problems that `bellwether status` currently reports. A series disappears when its problem is resolved";
        SELF_HEALTH = Gauge "bellwether_self_health_score" Count []
            "How starved of CPU the proxy is, from 0 (healthy) to 7. From 4 upwards, the automatic rules eject no endpoints";
        FLOW_CONTROL = Gauge "bellwether_flow_control_bytes" Bytes []
            "Amount of `runtime.flow_control.budget` that HTTP/2 and HTTP/3 stream windows are using";
        BUFFER_DISK = Gauge "bellwether_buffer_disk_bytes" Bytes []
            "Amount of `runtime.buffer.max_disk` that buffered request and response bodies are using";
        RUNTIME_LAG = Histogram "bellwether_runtime_lag_seconds" Seconds ["worker"]
            "Event loop delay of a worker thread, measured by how late its timers fire";
        METRICS_SERIES_DROPPED = Counter "bellwether_metrics_series_dropped_total" Count ["metric"]
            "Times that an endpoint was merged into the series `other` because of `telemetry.metrics.max_endpoints`";
        DIAGNOSTIC_LOG_DROPPED = Counter "bellwether_diagnostic_log_dropped_total" Count []
            "Diagnostic log lines that were lost because standard error was too slow or not writable";
        SPANS = Counter "bellwether_spans_total" Count ["result": SpanResult]
            "Tracing spans, by the result of their export. Any result other than `exported` means that the span was lost";
        INVARIANT_VIOLATIONS = Counter "bellwether_invariant_violations_total" Count ["site"]
            "Internal errors that should never occur. Please report any increase as a bug";
    }
    System "Operating system" {
        PROCESS_CPU = Counter "process_cpu_seconds_total" Seconds []
            "User and system CPU time that the proxy has used";
        PROCESS_RESIDENT = Gauge "process_resident_memory_bytes" Bytes []
            "Resident memory (RSS) of the proxy";
        PROCESS_VIRTUAL = Gauge "process_virtual_memory_bytes" Bytes []
            "Virtual memory size of the proxy";
        PROCESS_OPEN_FDS = Gauge "process_open_fds" Count []
            "File descriptors that the proxy has open";
        PROCESS_MAX_FDS = Gauge "process_max_fds" Count []
            "The proxy's limit on open file descriptors";
        PROCESS_THREADS = Gauge "process_threads" Count []
            "Operating system threads in the proxy process";
        PROCESS_START = Gauge "process_start_time_seconds" Seconds []
            "Unix time at which the proxy process started";
    }

    // Blocks of cells, with the labels that name their owner. A row is a metric, its field and its output. The fields after
    // `and` are exported by `scrape.rs`, or not at all.
    /// Cells of a listener.
    struct ListenerBlock ["listener"] {
        open = Gauge "bellwether_downstream_connections" Count []
            in Connections "Client connections that are currently open";
        accepted = Counter "bellwether_downstream_connections_total" Count []
            in Connections "Connections accepted from clients";
        rejected = Counter "bellwether_downstream_connections_rejected_total" Count ["reason": ConnectionRejection]
            in Connections "Client connections that the proxy refused, or closed because of abuse or revoked access, by reason";
    } and {
        failed_handshakes: Mutex<BTreeMap<&'static str, u64>>,
    }

    /// Further cells of a listener with HTTP/3.
    struct QuicBlock ["listener"] {
        handshakes = Counter "bellwether_quic_handshakes_total" Count ["result": QuicHandshake]
            in Connections "QUIC (HTTP/3) connection attempts by clients, by result";
    }

    /// Further cells of a TCP listener.
    struct TcpBlock ["listener"] {
        ended = Counter "bellwether_tcp_connections_total" Count ["reason": TcpEnd]
            in Connections "Connections on a TCP listener that have ended, by reason. The reason is `none` if both sides closed normally";
        lifetime = Histogram<Lasting> "bellwether_tcp_connection_duration_seconds" Seconds []
            in Connections "How long the connections on a TCP listener stayed open";
    }

    /// Cells of one caller on one port of a mesh's pod.
    struct CallerBlock ["peer", "port"] {
        caller_requests = Counter "bellwether_caller_requests_total" Count ["result": CallerResult]
            in Callers "Completed inbound requests in a mesh, excluding kubelet probes. `peer` is the caller's NAMESPACE/ACCOUNT, or `plain` if it has no valid certificate. Callers beyond 256 are counted as `other`, and a caller's ports beyond 32 as port 0";
        caller_connections = Counter "bellwether_caller_connections_total" Count ["result": CallerResult]
            in Callers "Inbound connections in a mesh that have ended or were refused, by caller and port";
        caller_open = Gauge "bellwether_caller_open_connections" Count []
            in Callers "Inbound connections in a mesh that are currently open, by caller and port";
    } and {
        opened: Cell64,
    }

    /// Further cells of a listener for PostgreSQL.
    struct PostgresBlock ["listener"] {
        reads = Counter "bellwether_postgres_reads_total" Count ["result": PostgresRead]
            in Connections "PostgreSQL read queries. The result is `replica` if a replica answered, and otherwise the reason why the read ran on the primary";
        failovers = Counter "bellwether_postgres_session_failovers_total" Count ["result": PostgresFailover]
            in Connections "PostgreSQL sessions that lost their primary, by whether they were kept open or had to be closed";
    }

    /// Further cells of such a listener with a pool.
    struct PostgresPoolBlock ["listener"] {
        wait = Histogram<Latency> "bellwether_postgres_pool_wait_seconds" Seconds ["result": PostgresLoan]
            in Connections "Time that transactions waited for a pooled connection to the primary. The session got its previous connection (`own`), another session's (`shared`), a new one (`opened`) or none (`timeout`)";
        waiting = Gauge "bellwether_postgres_pool_waiting_sessions" Count []
            in Connections "PostgreSQL sessions that are waiting for a pooled connection to the primary";
        bound = Gauge "bellwether_postgres_pool_bound_sessions" Count ["reason": PostgresBond]
            in Connections "PostgreSQL sessions that are pinned to their server connection and cannot return it to the pool, by reason";
    }

    /// Cells that every request of a route writes.
    struct RouteBlock ["route"] {
        request_duration = Histogram<Latency> "bellwether_request_duration_seconds" Seconds []
            in Requests "Time from receiving the request headers to sending the last byte of the response";
        ttfb = Histogram<Latency> "bellwether_request_ttfb_seconds" Seconds []
            in Requests "Time to first byte, from receiving the request headers to sending the response headers";
        requests_in_flight = Gauge "bellwether_requests_in_flight" Count []
            in Requests "Client requests that are currently being handled";
        overhead = Histogram<Overhead> "bellwether_proxy_overhead_seconds" Seconds []
            in Requests "Time that a request spent in the proxy, excluding the time that it waited for the service";
        request_attempts = Histogram<Attempts> "bellwether_request_attempts" Count []
            in Requests "Number of attempts for each forwarded request, including the first";
    } and {
        requests: CodeCells,
        lost_requests: CodeCells,
    }

    /// Cells that a route needs only when one of its policies has acted.
    struct PolicyBlock ["route"] {
        rejections = Counter "bellwether_request_rejections_total" Count ["reason": Reason]
            in Requests "Requests that the proxy rejected or ended itself, by reason";
        retries = Counter "bellwether_retries_total" Count ["trigger": RetryTrigger, "result": RetryResult]
            in Retries "Retries, by the failure that triggered them and by whether they succeeded";
        vetoes = Counter "bellwether_retries_vetoed_total" Count ["reason": RetryVeto]
            in Retries "Failed attempts that were not retried, by the rule that prevented the retry";
        hedges = Counter "bellwether_hedges_total" Count ["result": HedgeResult]
            in Retries "Extra attempts to hedge slow requests. Their response was used (`won`) or not (`lost`), or they were not sent for lack of budget or of another endpoint (`vetoed`)";
        deadlines = Counter "bellwether_deadline_expired_total" Count ["stage": DeadlineStage]
            in Retries "Requests whose deadline expired, by whether that was on arrival, while waiting to retry, or during an attempt";
        fallbacks = Counter "bellwether_fallbacks_total" Count ["reason": FallbackCause]
            in Fallbacks "Requests that were served by their route's fallback, by the failure that triggered it";
    } and {
        /// Requests with the outcome `failure` that the proxy ended, for the status.
        failed: by!(Reason),
        /// Requests with another outcome that have failed for their users, for the status.
        own_ttfb: Histogram<Latency>,
        grpc_errors: [Cell64; 17],
        lost: [Cell64; Loss::COUNT],
        operations: by!(OperationLabel, ServedBy),
        reads: by!(ConsistencyLabel, ReadResult),
    }

    /// Cells of a route with a cache.
    struct CacheBlock ["route"] {
        cache_requests = Counter "bellwether_cache_requests_total" Count ["result": CacheResult]
            in Cache "Requests on routes with a cache, by how the cache handled them";
        not_stored = Counter "bellwether_cache_not_stored_total" Count ["reason": NotStored]
            in Cache "Responses to cache misses that were not stored, by reason";
    }

    /// Cells of a circuit breaker.
    struct BreakerBlock ["scope", "route", "cluster"] {
        calls = Counter "bellwether_breaker_calls_total" Count ["result": BreakerCall]
            in Breakers "Requests checked by a circuit breaker, by its decision. `would_reject` means that it let the request pass only because it is in `observe` mode";
    } and {
        changes: [Cell64; CHANGES.len()],
    }

    /// Cells of a rate limit.
    struct RateBlock ["route", "policy"] {
        limited = Counter "bellwether_rate_limited_total" Count ["enforced": Enforced]
            in RateLimits "Requests that exceeded a rate limit. `policy` says what the limit counts by, and `enforced` is false if it is in `observe` mode";
        evicted = Counter "bellwether_rate_limit_evictions_total" Count []
            in RateLimits "Rate limit keys, such as client addresses, that were forgotten while still in use. Raise `max_keys` if this grows";
    }

    /// Cells that the attempts and connections of a cluster write.
    struct ClusterBlock ["cluster"] {
        attempt_duration = Histogram<Latency> "bellwether_upstream_attempt_duration_seconds" Seconds []
            in Attempts "Duration of one attempt, from choosing the endpoint to the end of its response";
        failures = Counter "bellwether_upstream_failures_total" Count ["reason": UpstreamFailure]
            in Attempts "Failed attempts to send a request to an endpoint, by reason, including those that a retry hid from the client";
        attempts_in_flight = Gauge "bellwether_upstream_in_flight" Count []
            in Attempts "Attempts that are currently in progress at the cluster's endpoints";
        queued = Gauge "bellwether_upstream_queue_length" Count []
            in Attempts "Requests that are queued in the proxy because the cluster is at one of its limits";
        queue_wait = Histogram<Latency> "bellwether_upstream_queue_wait_seconds" Seconds []
            in Attempts "Time that queued requests waited because of a cluster's limits, whether or not they were served in the end";
        bytes = Counter "bellwether_upstream_bytes_total" Bytes ["direction": Direction]
            in Attempts "Bytes sent to and received from endpoints, excluding TLS overhead";
        connections = Gauge "bellwether_upstream_connections" Count ["state": ConnectionState]
            in Connections "Open connections to the cluster's endpoints, by state";
        connects = Counter "bellwether_upstream_connects_total" Count ["result": ConnectResult]
            in Connections "Attempts to open a connection to an endpoint, by result";
        connect_duration = Histogram<Latency> "bellwether_upstream_connect_duration_seconds" Seconds []
            in Connections "Time to open a connection to an endpoint, including the TLS and HTTP handshakes";
        closed = Counter "bellwether_upstream_connection_closed_total" Count ["reason": CloseReason]
            in Connections "Connections to endpoints that were closed, by reason";
    } and {
        attempts: CodeCells,
        would_reject: Cell64,
    }

    /// Cells of a cluster whose endpoints have zones.
    struct ZoneBlock ["cluster"] {
        zone_attempts = Counter "bellwether_zone_attempts_total" Count ["locality": Locality]
            in Attempts "Attempts to send a request or open a connection, by whether the endpoint is in the proxy's zone. The series appear when both zones are known";
        zone_bytes = Counter "bellwether_zone_bytes_total" Bytes ["locality": Locality, "direction": Direction]
            in Attempts "Bytes of HTTP bodies and TCP connections, by whether the endpoint is in the proxy's zone. Bodies are counted when their request ends";
    }

    /// Cells about the health and the discovery of endpoints, which can change without a request.
    struct HealthBlock ["cluster"] {} and {
        ejections: by!(Detector, EjectionResult),
        checks: by!(CheckResult),
        heartbeats: by!(HeartbeatResult),
        transitions: by!(HealthSource, HealthTo),
        discovery: by!(DiscoveryResult),
    }

    /// Cells that only a cluster with a leader needs.
    struct LeaderBlock ["cluster"] {
        replica_lag = Histogram<Latency> "bellwether_replica_lag_seconds" Seconds []
            in Leaders "Distribution of the upper bound on replication lag across the cluster's replicas, which shows how stale an `eventual` read can be";
        leader_changes = Counter "bellwether_leader_changes_total" Count ["reason": LeaderChange]
            in Leaders "Leader changes that the proxy has seen, by reason. `discovered` means that no leader was known before";
        leader_gap = Histogram<Latency> "bellwether_leader_gap_seconds" Seconds []
            in Leaders "Time during a leader change in which the cluster could accept no writes";
        elections = Counter "bellwether_elections_total" Count ["result": ElectionResult]
            in Leaders "Attempts by this proxy to acquire or renew the leader's lease under `leader.elect`, by result";
        leader_probes = Counter "bellwether_leader_probe_total" Count ["result": LeaderProbe]
            in Leaders "Probes that asked an endpoint for its role or a registry for the leader, by result";
        leader_wait = Histogram<Latency> "bellwether_leader_wait_seconds" Seconds ["result": LeaderWait]
            in Leaders "Time that requests were held while waiting for a leader, by how the wait ended";
        session_tokens = Counter "bellwether_session_tokens_total" Count ["result": SessionToken]
            in Leaders "Session tokens for read consistency that were issued or received. `foreign` means an unknown signing key, and `lost` that data which the client had seen is gone";
    }

    /// Cells of an endpoint.
    struct EndpointBlock ["cluster", "endpoint"] {
        attempts = Counter "bellwether_endpoint_attempts_total" Count ["outcome": OutcomeLabel]
            in Endpoints "Completed attempts to send a request to this endpoint, by outcome";
        in_flight = Gauge "bellwether_endpoint_in_flight" Count []
            in Endpoints "Attempts that are currently in progress at this endpoint";
    } and {
        /// Durations of HTTP attempts, for the status. Not exported, because of the number of series.
        duration: Histogram<Latency>,
    }

    /// Cells of the process.
    struct ProcessBlock [] {
        tls = Counter "bellwether_tls_handshakes_total" Count ["side": Side, "result": TlsResult]
            in Connections "TLS handshakes with clients (`downstream`) and endpoints (`upstream`). `full` and `resumed` are the successful results";
        reloads = Counter "bellwether_config_reloads_total" Count ["result": ReloadResult, "trigger": ReloadTrigger]
            in Process "Attempts to load the configuration, including the one at startup, by result and trigger";
        access_log_dropped = Counter "bellwether_access_log_dropped_total" Count []
            in Process "Access log lines that were lost because the output was too slow or not writable";
    } and {
        lag: Histogram<Overhead>,
        heartbeats: by!(HeartbeatResult),
        shed: by!(ShedScope, Priority, ShedReason),
        fleet: by!(FleetQuestion, FleetResult),
        fleet_connections: Cell64,
    }
}

/// All metrics, in the order of a scrape.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    SECTIONS.iter().flat_map(|(section, _)| in_section(*section))
}

fn in_section(section: Section) -> impl Iterator<Item = &'static Metric> {
    REGISTER
        .iter()
        .copied()
        .filter(move |metric| metric.section == section)
}

/// Checks whether a constant label may have this name; the error explains why not.
///
/// # Errors
/// The name is not a Prometheus label name, is reserved, or is a label of a metric of the proxy.
pub fn check_label_name(name: &str) -> Result<(), &'static str> {
    let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    if name.is_empty() || !name.bytes().all(word) || name.starts_with(|c: char| c.is_ascii_digit()) {
        return Err("a label name consists of letters, digits and `_`, and does not begin with a digit");
    }
    if name.starts_with("__") || name == "le" || name == "quantile" {
        return Err("this name is reserved by Prometheus");
    }
    // Configurations may have `peer` and `port` as constant labels. The series of callers have their own values instead.
    if all().any(|metric| metric.section != Section::Callers && metric.labels.contains(&name)) {
        return Err("this name is a label of our own metrics");
    }
    Ok(())
}

/// Content of `docs/metrics.md`.
#[cfg(test)]
pub(crate) fn document() -> String {
    use super::transactions::{RESULTS, STEP_RESULTS};
    use bellwether_consistency::transaction::{TransactionState, Verb};
    use std::fmt::Write as _;

    let mut text = String::from(include_str!("introduction.md"));
    for (section, title) in SECTIONS {
        // Writing into a String cannot fail, here and below.
        _ = write!(
            text,
            "\n## {title}\n\n| name | type | unit | labels | meaning |\n|---|---|---|---|---|\n"
        );
        for metric in in_section(*section) {
            let labels = if metric.labels.is_empty() {
                "-".to_owned()
            } else {
                metric.labels.join(", ")
            };
            let (kind, unit) = (metric.kind.word(), metric.unit.word());
            _ = writeln!(
                text,
                "| {} | {kind} | {unit} | {labels} | {} |",
                metric.name, metric.help
            );
        }
    }
    text.push_str("\n## Label values\n\n| metric | label | possible values |\n|---|---|---|\n");
    let typed = all().flat_map(|metric| {
        let lists = (metric.words)().into_iter();
        lists.map(move |(label, words)| (metric, label, words))
    });
    let untyped = [
        (COPIES, "result", super::copies::COPY_RESULTS.into()),
        (TRANSACTIONS, "result", RESULTS.map(TransactionState::name).into()),
        (TRANSACTION_STEPS, "request", Verb::ALL.map(Verb::name).into()),
        (TRANSACTION_STEPS, "result", STEP_RESULTS.into()),
    ];
    let reasons = words::<bellwether_core::Reason>().join(", ");
    for (metric, label, words) in typed.chain(untyped) {
        let listed = words
            .join(", ")
            .replace(&reasons, "the [reason words](reasons.md)");
        _ = writeln!(text, "| {} | {label} | {listed} |", metric.name);
    }
    text
}

#[cfg(test)]
fn words<L: Label>() -> Vec<&'static str> {
    L::ALL.iter().map(|label| label.word()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_conventions_of_prometheus() {
        let mut seen = std::collections::BTreeSet::new();
        for metric in all() {
            let name = metric.name;
            assert!(seen.insert(name), "{name} is there twice");
            assert!(
                name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'),
                "{name}"
            );
            assert!(
                name.starts_with("bellwether_") || name.starts_with("process_"),
                "{name}"
            );
            assert_eq!(
                metric.kind == MetricKind::Counter,
                name.ends_with("_total"),
                "{name}: counters end in _total"
            );
            let base = name.strip_suffix("_total").unwrap_or(name);
            assert_eq!(
                metric.unit == Unit::Seconds,
                base.ends_with("_seconds"),
                "{name}: unit"
            );
            assert_eq!(
                metric.unit == Unit::Bytes,
                base.ends_with("_bytes"),
                "{name}: unit"
            );
            for label in metric.labels {
                assert!(
                    !name.contains(&format!("_{label}_")) || *label == "endpoint" || *label == "cluster",
                    "{name}"
                );
            }
            assert!(
                !metric.help.is_empty() && !metric.help.ends_with('.'),
                "{name}: help"
            );
        }
    }

    #[test]
    fn metrics_document_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(path, document()).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            written == document(),
            "docs/metrics.md differs: run BLESS=1 cargo test metrics_document"
        );
    }

    #[test]
    fn constant_labels_may_not_hide_ours() {
        assert!(check_label_name("env").is_ok());
        for name in ["", "1a", "a-b", "__x", "le", "route", "cluster", "é"] {
            assert!(check_label_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn the_alerts_we_ship_speak_of_metrics_that_exist() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../deploy/prometheus/bellwether-alerts.yaml"
        );
        let alerts = std::fs::read_to_string(path).unwrap();
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let used: Vec<&str> = alerts
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .flat_map(|line| line.split(|c| !is_word(c)))
            .filter(|word| word.starts_with("bellwether_") || word.starts_with("process_"))
            .collect();
        assert!(used.len() > 10);
        for name in used {
            let histogram = name
                .strip_suffix("_bucket")
                .or_else(|| name.strip_suffix("_count"));
            let known = |m: &&Metric| name == m.name || histogram == Some(m.name);
            assert!(all().any(|m| known(&m)), "{name} is no metric");
        }
    }
}
