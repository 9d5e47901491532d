//! Standard environment variables of OpenTelemetry. They fill in what the configuration file leaves open.
//!
//! As their specification says, an empty variable counts as unset, and an invalid one is ignored with a warning.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use crate::Url;
use bellwether_message::propagation::TraceFormats;

/// Reader of the variables.
#[derive(Debug, Default)]
pub struct OtelVariables {
    /// A sentence about each variable that was ignored. Values are left out, because they can be secrets.
    pub ignored: Vec<String>,
}

impl OtelVariables {
    /// True if no spans are to be made.
    pub fn is_disabled() -> bool {
        let says = |name, word: &str| variable(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        says("OTEL_SDK_DISABLED", "true") || says("OTEL_TRACES_EXPORTER", "none")
    }

    /// Attributes of this process. `service_name` is the one in the file.
    pub fn resource(&mut self, service_name: Option<&str>) -> Vec<(String, String)> {
        let workload = variable("BELLWETHER_WORKLOAD");
        let (namespace, account) = workload.as_deref().and_then(|both| both.split_once('/')).unzip();
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let pod = variable("BELLWETHER_POD");
        let known = [
            (
                "service.name",
                account.filter(|name| *name != "default").or(Some("bellwether")),
            ),
            ("host.name", host.as_deref().map(str::trim)),
            ("k8s.namespace.name", namespace),
            ("k8s.pod.name", pod.as_deref()),
            ("telemetry.sdk.name", Some("bellwether")),
            ("telemetry.sdk.language", Some("rust")),
            ("telemetry.sdk.version", Some(env!("CARGO_PKG_VERSION"))),
        ];
        let mut attributes: BTreeMap<String, String> = known
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
            .collect();
        attributes.extend(
            self.read("OTEL_RESOURCE_ATTRIBUTES", PAIRS, pairs)
                .unwrap_or_default(),
        );
        if let Some(name) = service_name
            .map(str::to_owned)
            .or_else(|| variable("OTEL_SERVICE_NAME"))
        {
            attributes.insert("service.name".to_owned(), name);
        }
        attributes.into_iter().collect()
    }

    /// Share of the requests without a sampling decision that are traced. A decision of the client always holds.
    pub fn sample(&mut self) -> Option<f64> {
        let known = "`always_on`, `always_off` or `traceidratio`, also after `parentbased_`";
        let fixed = |sampler: &str| match sampler.to_ascii_lowercase().trim_start_matches("parentbased_") {
            "always_on" => Some(Sampler::Fixed(1.0)),
            "always_off" => Some(Sampler::Fixed(0.0)),
            "traceidratio" => Some(Sampler::Ratio),
            _ => None,
        };
        let ratio = |text: &str| text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        Some(match self.read("OTEL_TRACES_SAMPLER", known, fixed)? {
            Sampler::Fixed(share) => share,
            Sampler::Ratio => {
                (self.read("OTEL_TRACES_SAMPLER_ARG", "a number from 0 to 1", ratio)).unwrap_or(1.0)
            }
        })
    }

    /// Headers that carry the context. Others, such as `baggage`, pass like any header.
    pub fn formats(&mut self) -> Option<TraceFormats> {
        self.read(
            "OTEL_PROPAGATORS",
            "a list with `tracecontext`, `b3` or `b3multi`",
            |list| {
                let has = |name: &str| list.split(',').any(|one| one.trim().eq_ignore_ascii_case(name));
                let formats = TraceFormats {
                    w3c: has("tracecontext"),
                    b3: has("b3") || has("b3multi"),
                };
                (formats.w3c || formats.b3).then_some(formats)
            },
        )
    }

    /// Headers of every export, without the `reserved` ones. They hold keys, so they do not go to another `collector` than
    /// the one that the variables name.
    pub fn headers(&mut self, collector: &Url, reserved: &[&str]) -> Option<HeaderMap> {
        let name = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"]
            .into_iter()
            .find(|name| variable(name).is_some())?;
        let named = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
            .or_else(|| variable("OTEL_EXPORTER_OTLP_ENDPOINT"));
        let is_same =
            |url: Url| url.host.eq_ignore_ascii_case(&collector.host) && (collector.is_tls || !url.is_tls);
        if named.is_some_and(|named| !Url::parse(&named).is_ok_and(is_same)) {
            self.ignored.push(format!(
                "{name} is ignored: the variables name another collector than `telemetry.tracing.otlp`"
            ));
            return None;
        }
        let header = |(name, value): (String, String)| {
            let name = HeaderName::try_from(name).ok()?;
            let mut value = HeaderValue::try_from(value).ok()?;
            value.set_sensitive(true);
            (!reserved.contains(&name.as_str())).then_some((name, value))
        };
        let wanted = "`name=value` pairs of headers that the proxy does not set itself, separated by commas";
        self.read(name, wanted, |list| {
            pairs(list)?.into_iter().map(header).collect()
        })
    }

    fn read<T>(&mut self, name: &str, wanted: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(&variable(name)?);
        if parsed.is_none() {
            self.ignored.push(format!("{name} is ignored: write {wanted}"));
        }
        parsed
    }
}

enum Sampler {
    Fixed(f64),
    /// The share is in a variable of its own.
    Ratio,
}

const PAIRS: &str = "`key=value` pairs in UTF-8, separated by commas";

fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Parses a list of percent-encoded pairs. One mistake discards all of them.
fn pairs(list: &str) -> Option<Vec<(String, String)>> {
    let decoded = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
    let pair = |written: &str| {
        let (key, value) = written
            .split_once('=')
            .filter(|(key, _)| !key.trim().is_empty())?;
        decoded(key).zip(decoded(value))
    };
    list.split(',')
        .filter(|written| !written.trim().is_empty())
        .map(pair)
        .collect()
}
