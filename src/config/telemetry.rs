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
    /// Settings for metrics, logs and distributed tracing.
    Telemetry = "telemetry" {
        /// Exposes metrics for Prometheus to scrape.
        metrics: Sp<Option<Metrics>> = "{}" as "on, on the admin address";
        /// Logs one line for each request.
        access_log: Sp<Option<AccessLog>> = "{}" as "text on a terminal, else json, to stdout";
        /// The proxy's diagnostic log, which is written to standard error.
        log: Sp<Log> = "{}" as "info, stderr";
        /// Sends traces to an OpenTelemetry collector.
        tracing: Sp<Option<Tracing>> = "off";
    }
}

object! {
    /// Settings for the [Prometheus metrics](metrics.md).
    Metrics = "telemetry.metrics" {
        /// Opens a separate read-only listener for `/metrics`, `/livez`, `/readyz` and `/startupz`, so that you do not have to expose the admin API.
        address: Option<Sp<ConfigAddress>> = none;
        /// The path at which the metrics are served. A change requires a restart.
        path: Sp<UrlPath> = "/metrics";
        /// Constant labels to add to every series.
        labels: Option<Sp<Map<String>>> = none;
        /// The upper bounds of the buckets in latency histograms.
        buckets: Option<Sp<List<Duration>>> = none as "1ms … 5m";
        /// The maximum number of endpoints per cluster that get their own series. The rest are added up under `endpoint="other"`.
        max_endpoints: Sp<u32> = "100" in (0, 100_000);
        /// Which series are [exported while they are still 0](metrics.md#series-that-are-0). `auto` exports all of them, but leaves out unused routes and clusters if you have more than 100 of either.
        zeros: Sp<MetricZeros> = "auto";
    }
}

object! {
    /// The [access log](access-log.md) records what happened to each request, in one line.
    AccessLog = "telemetry.access_log" {
        /// The format of the lines. `auto` uses text on a terminal and JSON otherwise. `combined` is the format of Apache and nginx.
        format: Sp<AccessLogFormat> = "auto";
        /// The [built-in fields](access-log.md#fields) to log, in this order.
        include: Option<Sp<Many<String>>> = none as "all";
        /// Where the log is written: `stdout`, `stderr` or the path of a file. SIGUSR1 reopens the file, for log rotation.
        output: Sp<String> = "stdout";
        /// Which requests are logged. `errors` selects 5xx responses and the proxy's own errors, and `slow` selects requests that exceed `slower_than`.
        only: Sp<LogOnly> = "all";
        /// A request that takes longer than this counts as slow for `only: slow`.
        slower_than: Sp<Duration> = "1s" in (1, u32::MAX);
        /// The percentage of requests to log. Errors are never dropped by sampling.
        sample: Sp<Percent> = "100%";
        /// The headers whose values are replaced by `***` if you log them in `fields`. Those of the default are masked even if you leave them out.
        redact: Sp<Many<HeaderName>> = "[authorization, cookie, set-cookie, proxy-authorization]" as "authorization, cookie, set-cookie, proxy-authorization";
        /// Custom fields to add to each line. Their values are templates, which can also use `{query}`, `{scheme}`, `{header:NAME}` and `{response_header:NAME}`.
        fields: Option<Sp<Map<String>>> = none;
    }
}

object! {
    /// The proxy's diagnostic log, which is written to standard error.
    Log = "telemetry.log" {
        /// The lowest severity that is logged.
        level: Sp<LogLevel> = "info";
        /// The format of the lines. `auto` uses text on a terminal and JSON otherwise.
        format: Sp<LogFormat> = "auto";
    }
}

object! {
    /// [Distributed tracing](tracing.md) sends spans to an OpenTelemetry collector. The standard `OTEL_*` environment variables fill in `sample`, `propagation`, `service_name` and `headers` if you leave them out.
    Tracing = "telemetry.tracing" {
        /// The collector's OTLP address, such as `http://otel:4318` or `grpc://otel:4317`. Use `https` or `grpcs` for TLS.
        otlp: Sp<Url> = req;
        /// The percentage of requests to trace. If a client has already made a sampling decision, that applies instead.
        sample: Sp<Percent> = "1%";
        /// The header formats that carry the trace context: W3C `traceparent`, Zipkin's B3, or both.
        propagation: Sp<Many<Propagation>> = "[w3c]" as "w3c";
        /// The service name under which the proxy's spans appear.
        service_name: Sp<String> = "bellwether";
        /// Headers to send to the collector with every export, such as an API key.
        headers: Option<Sp<Map<Secret>>> = none;
        /// TLS settings for an `https` or `grpcs` collector.
        tls: Sp<ClusterTls> = "true" as "system roots";
    }
}
