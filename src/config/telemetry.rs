//! Metrics, logs and traces, as written.

use std::time::Duration;

use http::HeaderName;

use super::table::{List, Many, Map, Sp, object, words};
use super::tls::ClusterTls;
use super::units::{ConfigAddress, Percent, Secret, Url, UrlPath};

words! {
    /// Selection of the series that are exported while they are 0.
    MetricZeros: "choice", "choices" { Auto = "auto", All = "all", Minimal = "minimal" }
}
words! {
    /// Format of the lines.
    LogFormat: "format", "formats" { Auto = "auto", Text = "text", Json = "json" }
}
words! {
    /// Format of the access log.
    AccessLogFormat: "format", "formats" { Auto = "auto", Text = "text", Json = "json", Combined = "combined" }
}
words! {
    /// Selection of requests for the access log.
    LogOnly: "choice", "choices" { All = "all", Errors = "errors", Slow = "slow" }
}
words! {
    /// Lowest severity of the messages that are logged.
    LogLevel: "level", "levels" { Error = "error", Warn = "warn", Info = "info", Debug = "debug", Trace = "trace" }
}
words! {
    /// Format of the headers with the trace context.
    Propagation: "propagation", "propagations" { W3c = "w3c", B3 = "b3" }
}

object! {
    /// Metrics and logs.
    Telemetry = "telemetry" {
        /// Prometheus metrics
        metrics: Sp<Option<Metrics>> = "{}" as "on, on the admin address";
        /// one line per request
        access_log: Sp<Option<AccessLog>> = "{}" as "text on a terminal, else json, to stdout";
        /// the program's own log
        log: Sp<Log> = "{}" as "info, stderr";
        /// spans for a collector
        tracing: Sp<Option<Tracing>> = "off";
    }
}

object! {
    /// Prometheus metrics.
    Metrics = "telemetry.metrics" {
        /// additional read-only listener: `/metrics`, `/livez`, `/readyz`, `/startupz`
        address: Option<Sp<ConfigAddress>> = none;
        /// path of the scrape
        path: Sp<UrlPath> = "/metrics";
        /// constant labels
        labels: Option<Sp<Map<String>>> = none;
        /// bounds of latency histograms
        buckets: Option<Sp<List<Duration>>> = none as "1ms … 10s";
        /// endpoints of a cluster with metrics of their own; the others are added up as `other`
        max_endpoints: Sp<u32> = "100" in (0, 100_000);
        /// series that are exported while they are 0; auto: all, but above 100 routes or clusters not those of unused ones ([metrics](metrics.md#series-that-are-0))
        zeros: Sp<MetricZeros> = "auto";
    }
}

object! {
    /// One line per request.
    AccessLog = "telemetry.access_log" {
        /// auto: text on a terminal, else json; combined: as Apache and nginx write it
        format: Sp<AccessLogFormat> = "auto";
        /// the [built-in fields](access-log.md#fields) that a line has, in this order
        include: Option<Sp<Many<String>>> = none as "all";
        /// stdout, stderr, or a file path (reopened on SIGUSR1)
        output: Sp<String> = "stdout";
        /// errors = error responses of the proxy and 5xx; slow = above `slower_than`
        only: Sp<LogOnly> = "all";
        /// requests that take longer are slow
        slower_than: Sp<Duration> = "1s" in (1, u32::MAX);
        /// share of requests that are logged; errors always are
        sample: Sp<Percent> = "100%";
        /// headers whose values `fields` shows as `***`
        redact: Sp<Many<HeaderName>> = "[authorization, cookie, set-cookie, proxy-authorization]" as "authorization, cookie, set-cookie, proxy-authorization";
        /// extra fields: templates, also with `{query}`, `{scheme}`, `{header:NAME}` and `{response_header:NAME}`
        fields: Option<Sp<Map<String>>> = none;
    }
}

object! {
    /// The program's own log.
    Log = "telemetry.log" {
        /// lowest level that is logged
        level: Sp<LogLevel> = "info";
        /// auto: text on a terminal, else json
        format: Sp<LogFormat> = "auto";
    }
}

object! {
    /// Spans for a collector.
    Tracing = "telemetry.tracing" {
        /// `http://otel:4318` or `grpc://otel:4317`; with TLS, `https` or `grpcs`
        otlp: Sp<Url> = req;
        /// share of requests that are traced, among those whose client has not decided
        sample: Sp<Percent> = "1%";
        /// headers that carry the context
        propagation: Sp<Many<Propagation>> = "[w3c]" as "w3c";
        /// name of this service; where this or another key is not written, its `OTEL_*` variable applies
        service_name: Sp<String> = "bellwether";
        /// headers of every export, such as an API key
        headers: Option<Sp<Map<Secret>>> = none;
        /// for `https` and `grpcs`
        tls: Sp<ClusterTls> = "true" as "system roots";
    }
}
