//! Settings of `telemetry.tracing`.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::compile::{CompileContext, tls};
use bellwether_config::telemetry::{Propagation, Tracing};
use bellwether_config::units::Secret;
use bellwether_config::{Advice, Map, Sp, advice};
use bellwether_message::propagation::TraceFormats;
use bellwether_net::tls::Alpn;
use bellwether_remote::Server;
use bellwether_remote::collector::{TraceCollector, collector_url};
use bellwether_remote::otel_variables::OtelVariables;

/// Selection of the requests that get spans, and the destination of these.
#[derive(Debug)]
pub struct TraceSettings {
    /// Share of the requests without a sampling decision that are traced.
    pub sample: f64,
    /// Headers that carry the context.
    pub formats: TraceFormats,
    /// Attributes of this process.
    pub resource: Vec<(String, String)>,
    /// Receiver of the spans.
    pub collector: TraceCollector,
    /// Warnings about environment variables.
    pub ignored: Vec<String>,
}

/// Headers that belong to the transport of an export.
const RESERVED: [&str; 7] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "te",
    "transfer-encoding",
];

/// Settings of tracing; none if it is off or has an error.
pub(crate) fn settings(cx: &mut CompileContext<'_>) -> Option<Arc<TraceSettings>> {
    let written = cx.document.config.telemetry.tracing.value.as_ref()?;
    if written.propagation.is_empty() {
        cx.error(
            "E0204",
            "`propagation` is empty",
            written.propagation.span,
            advice!("write " Replace("w3c") ", " Replace("b3") " or both"),
        );
    }
    if written.service_name.trim().is_empty() {
        cx.error(
            "E0204",
            "`service_name` is empty",
            written.service_name.span,
            advice!("write a name, or remove " RemoveMarked("the line")),
        );
    }
    let has = |format| written.propagation.iter().any(|known| known.value == format);
    let formats = TraceFormats {
        w3c: has(Propagation::W3c),
        b3: has(Propagation::B3),
    };
    let mut variables = OtelVariables::default();
    let collector = collector(written, &mut variables, cx)?;
    if OtelVariables::is_disabled() {
        return None;
    }
    let name = &written.service_name;
    Some(Arc::new(TraceSettings {
        sample: unless_written(&written.sample, || variables.sample()).unwrap_or(written.sample.fraction()),
        formats: unless_written(&written.propagation, || variables.formats()).unwrap_or(formats),
        resource: variables.resource(name.is_written().then_some(name.value.as_str())),
        collector,
        ignored: variables.ignored,
    }))
}

fn unless_written<K, T>(key: &Sp<K>, variable: impl FnOnce() -> Option<T>) -> Option<T> {
    (!key.is_written()).then(variable).flatten()
}

fn collector(
    written: &Tracing,
    variables: &mut OtelVariables,
    cx: &mut CompileContext<'_>,
) -> Option<TraceCollector> {
    let mut headers = headers(written.headers.as_ref(), &RESERVED, cx);
    let url = collector_url(&written.otlp.0)
        .map_err(|advice| {
            cx.error(
                "E0306",
                "`otlp` is not the URL of a collector",
                written.otlp.span,
                Advice::with_samples(advice, &["http://host:4318"]),
            );
        })
        .ok()?;
    if written.headers.is_none() {
        headers = variables.headers(&url, &RESERVED).unwrap_or_default();
    }
    let alpn = if url.is_grpc { Alpn::Http2 } else { Alpn::Http1 };
    let tls = match url.is_tls {
        true => Some(tls::wanted(
            "tracing",
            &written.tls,
            written.otlp.span,
            &[alpn],
            cx,
        )?),
        false => None,
    };
    if !url.is_tls && written.tls.has_settings() {
        let message = "`tls` has settings, but spans would be sent in plain text";
        cx.error(
            "E0306",
            message,
            written.otlp.span,
            advice!("write `https://` or `grpcs://`, or remove " Remove("tls")),
        );
    }
    Some(TraceCollector {
        server: Server { url, tls },
        headers,
    })
}

/// Fixed headers of requests that the proxy makes.
pub(crate) fn headers(
    written: Option<&Sp<Map<Secret>>>,
    reserved: &[&str],
    cx: &mut CompileContext<'_>,
) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in written.iter().flat_map(|map| map.iter()) {
        let problem = match (
            HeaderName::try_from(&name.value),
            HeaderValue::from_str(value.reveal().trim()),
        ) {
            (Err(_), _) => "write letters, digits and `-`",
            (Ok(name), _) if reserved.contains(&name.as_str()) => "the proxy sets this header itself",
            (Ok(_), Err(_)) => "its value has a line break or another control character",
            (Ok(name), Ok(mut value)) => {
                value.set_sensitive(true);
                headers.append(name, value);
                continue;
            }
        };
        cx.error(
            "E0314",
            format!("header `{}` cannot be set", name.value),
            name.span,
            problem,
        );
    }
    headers
}
