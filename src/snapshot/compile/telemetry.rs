//! Metrics and logs.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::{CompileContext, LogSettings, MetricsSettings, address};
use crate::route::policy;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_config::suggest;
use bellwether_config::telemetry::{self as written, AccessLogFormat};
use bellwether_message::log_field::LogTemplate;
use bellwether_telemetry::{
    AccessFilter, AccessFormat, AccessKey, AccessOutput, AccessSettings, LogFormat, LogLevel, Zeros,
};

/// Headers with credentials, which the access log masks whatever `redact` lists.
const ALWAYS_REDACTED: [&str; 4] = ["authorization", "cookie", "set-cookie", "proxy-authorization"];

pub(crate) struct CompiledTelemetry {
    pub(crate) access_log: Option<AccessSettings>,
    pub(crate) access_fields: Arc<[(Arc<str>, LogTemplate)]>,
    pub(crate) redacted_headers: Arc<[http::HeaderName]>,
    pub(crate) access_output: Option<AccessOutput>,
    pub(crate) metrics: Option<MetricsSettings>,
    pub(crate) log: LogSettings,
}

pub(crate) fn all(cx: &mut CompileContext<'_>) -> CompiledTelemetry {
    let document = cx.document;
    let telemetry = &document.config.telemetry;
    let access = telemetry.access_log.value.as_ref().map(|log| access_log(log, cx));
    let (access_log, access_output) = access.unzip();
    let access_fields = telemetry
        .access_log
        .value
        .as_ref()
        .map(|log| access_fields(log, cx));
    let redacted = (telemetry.access_log.value.iter()).flat_map(|log| log.redact.iter());
    CompiledTelemetry {
        access_log,
        redacted_headers: redacted.map(|name| name.value.clone()).collect(),
        access_fields: access_fields.unwrap_or_default(),
        access_output,
        metrics: telemetry
            .metrics
            .value
            .as_ref()
            .map(|metrics| self::metrics(metrics, cx)),
        log: log(&telemetry.log),
    }
}

/// Settings of the diagnostic log.
pub(crate) fn log(written: &written::Log) -> LogSettings {
    LogSettings {
        level: match written.level.value {
            written::LogLevel::Error => LogLevel::Error,
            written::LogLevel::Warn => LogLevel::Warn,
            written::LogLevel::Info => LogLevel::Info,
            written::LogLevel::Debug => LogLevel::Debug,
            written::LogLevel::Trace => LogLevel::Trace,
        },
        format: match written.format.value {
            written::LogFormat::Auto => LogFormat::Auto,
            written::LogFormat::Text => LogFormat::Text,
            written::LogFormat::Json => LogFormat::Json,
        },
    }
}

fn access_log(written: &written::AccessLog, cx: &mut CompileContext<'_>) -> (AccessSettings, AccessOutput) {
    let output = match written.output.value.as_str() {
        "stdout" => AccessOutput::Stdout,
        "stderr" => AccessOutput::Stderr,
        path => AccessOutput::File(below(cx, written.output.span, path)),
    };
    let is_terminal = match &output {
        AccessOutput::Stdout => std::io::stdout().is_terminal(),
        AccessOutput::Stderr => std::io::stderr().is_terminal(),
        AccessOutput::File(_) => false,
    };
    let settings = AccessSettings {
        format: access_format(written, is_terminal, cx),
        only: match written.only.value {
            written::LogOnly::All => AccessFilter::All,
            written::LogOnly::Errors => AccessFilter::Errors,
            written::LogOnly::Slow => AccessFilter::Slow(written.slower_than.value),
        },
        sample: written.sample.fraction(),
    };
    (settings, output)
}

fn access_format(
    written: &written::AccessLog,
    is_terminal: bool,
    cx: &mut CompileContext<'_>,
) -> AccessFormat {
    let format = match written.format.value {
        AccessLogFormat::Text => AccessFormat::Text,
        AccessLogFormat::Auto if is_terminal => AccessFormat::Text,
        AccessLogFormat::Json | AccessLogFormat::Auto => AccessFormat::Json,
        AccessLogFormat::Combined => AccessFormat::Combined,
    };
    let Some(include) = &written.include else {
        return format;
    };
    if format == AccessFormat::Combined {
        let label = "that format has fixed fields; remove `include`, or write `format: text`";
        cx.error(
            "E0209",
            "`include` cannot be used with `format: combined`",
            include.key,
            label,
        );
    } else if include.is_empty() && written.fields.is_none() {
        let label = "name a field, or write `access_log: off`";
        cx.error(
            "E0209",
            "the lines of the access log would be empty",
            include.span,
            label,
        );
    }
    let mut keys = Vec::new();
    for name in include.iter() {
        match AccessKey::all().find(|key| key.name() == name.value) {
            Some(key) if keys.contains(&key) => {}
            Some(key) => keys.push(key),
            None => {
                let names: Vec<_> = AccessKey::all().map(AccessKey::name).collect();
                cx.out.push(suggest::unknown_word(
                    &name.value,
                    name.span,
                    "field",
                    "fields",
                    &names,
                ));
            }
        }
    }
    AccessFormat::Chosen {
        keys: keys.into(),
        is_json: format == AccessFormat::Json,
    }
}

fn access_fields(
    written: &written::AccessLog,
    cx: &mut CompileContext<'_>,
) -> Arc<[(Arc<str>, LogTemplate)]> {
    let compile = |text: &str| {
        LogTemplate::compile(text, |name| {
            ALWAYS_REDACTED.contains(&name.as_str())
                || written.redact.iter().any(|hidden| hidden.value == name)
        })
    };
    let mut fields: Vec<(Arc<str>, LogTemplate)> = Vec::new();
    for (name, value) in policy::pairs(written.fields.as_ref()) {
        match compile(&value.value) {
            Ok(template) => fields.push((Arc::from(name.value.as_str()), template)),
            Err(error) => cx.error(
                "E0305",
                format!("`{{{}}}` is not a template", error.name),
                value.span,
                format!("{error}; the log also has {{query}}, {{scheme}}, {{header:NAME}} and {{response_header:NAME}}"),
            ),
        }
    }
    if written.format.value == AccessLogFormat::Combined {
        for (name, text) in [("query", "{query}"), ("referer", "{header:referer}")] {
            if !fields.iter().any(|(known, _)| &**known == name) {
                fields.extend(compile(text).ok().map(|template| (Arc::from(name), template)));
            }
        }
    }
    fields.into()
}

/// Resolves a relative path from the directory of the file that names it.
fn below(cx: &CompileContext<'_>, at: Span, path: &str) -> PathBuf {
    cx.out.sources.directory(at).join(path)
}

/// Only a warning, because a refusal would keep all later changes from the sidecars that share a file.
pub(crate) fn warn_of_restart(
    running: Option<&MetricsSettings>,
    next: &bellwether_config::Document,
    out: &mut Diagnostics,
) {
    let block = &next.config.telemetry.metrics;
    if let Some((new, old)) = block.value.as_ref().zip(running)
        && new.path.0.as_str() != &*old.path
    {
        out.push(
            Diagnostic::warning("W0608", "a change of `telemetry.metrics.path` needs a restart")
                .at(
                    block.span,
                    "metrics are still served at the path that the proxy started with",
                )
                .help("restart or hot-restart the proxy to apply it"),
        );
    }
}

fn metrics(written: &written::Metrics, cx: &mut CompileContext<'_>) -> MetricsSettings {
    let mut labels = Vec::new();
    for (name, value) in policy::pairs(written.labels.as_ref()) {
        match bellwether_telemetry::names::check_label_name(&name.value) {
            Ok(()) => labels.push((name.value.clone(), value.value.clone())),
            Err(why) => cx.error(
                "E0305",
                format!("`{}` cannot be a label", name.value),
                name.span,
                why,
            ),
        }
    }
    MetricsSettings {
        address: written.address.as_ref().map(|written| address(&written.value)),
        path: written.path.0.as_str().into(),
        labels,
        buckets: buckets(written),
        max_endpoints: written.max_endpoints.value as usize,
        zeros: match written.zeros.value {
            written::MetricZeros::Auto => Zeros::Auto,
            written::MetricZeros::All => Zeros::All,
            written::MetricZeros::Minimal => Zeros::Minimal,
        },
    }
}

/// Bounds of histograms, ascending.
pub(crate) fn buckets(written: &written::Metrics) -> Option<Vec<Duration>> {
    let written = written.buckets.as_ref()?;
    let mut buckets: Vec<Duration> = written.iter().map(|bound| bound.value).collect();
    buckets.sort_unstable();
    buckets.dedup();
    Some(buckets)
}
