//! The view in words: the table of `edges`, and the findings of `check`.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_remote::link::traffic::{EgressState, Protocol};

use super::history::Point;
use super::{Call, Cause, EdgeHistory, Kind, Service, Traffic};
use crate::edges::table;

/// Greatest number of names in one list.
const NAMED: usize = 5;

impl Cause {
    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::NoPods => "has no ready pods",
            Self::Denied => "is denied by an egress policy",
            Self::Refused => "refuses callers by policy",
            Self::Overloaded => "is overloaded",
            Self::Unreachable => "cannot be reached",
            Self::Timeouts => "does not respond in time",
            Self::Slow => "is slow or overloaded",
            Self::Errors => "fails with errors",
        }
    }
}

impl Traffic {
    /// Has no lines if there is no call.
    pub(crate) fn table(&self) -> Vec<String> {
        if self.calls.is_empty() {
            return Vec::new();
        }
        let head = [
            "CALLER",
            "SERVICE",
            "PROTOCOL",
            "RATE/S",
            "SUCCESS",
            "P50",
            "P95",
            "P99",
            "RETRIES/S",
            "REFUSED/S",
            "BREAKERS",
            "EJECTED",
            "ABANDONED/S",
            "VIA",
            "CROSS-ZONE",
            "CROSS-ZONE-BYTES",
        ];
        let mut rows = vec![head.map(str::to_owned)];
        rows.extend(self.calls.iter().map(row));
        table(&rows)
    }

    /// The last fifteen minutes of each edge. Has no lines if they were not asked for.
    pub(crate) fn past(&self, now: Duration) -> Vec<String> {
        self.history.iter().flat_map(|edge| past(edge, now)).collect()
    }

    /// One line for each call to which an egress policy objects. That may be intended, so these are no findings.
    pub(crate) fn objections(&self) -> Vec<String> {
        let objection = |call: &Call| {
            let verb = match call.egress? {
                EgressState::Denied => "denies",
                EgressState::WouldBeDenied => "in audit mode would deny",
            };
            Some(format!(
                "An egress policy {verb} the calls of {} to {}",
                call.from,
                with_port(&call.to, call.port)
            ))
        };
        self.calls.iter().filter_map(objection).collect()
    }

    /// One line for each Service in trouble, the likely causes first.
    pub(crate) fn findings(&self) -> Vec<String> {
        let mut troubled = Vec::from_iter(self.services.iter().filter(|service| service.trouble.is_some()));
        troubled.sort_by_key(|service| !service.likely_cause);
        let mut lines: Vec<_> = troubled
            .into_iter()
            .map(|service| self.finding(service))
            .collect();
        if self.hidden_causes > 0 {
            lines.push(format!(
                "Failing Services in namespaces where you may not list pods: {}",
                self.hidden_causes
            ));
        }
        lines
    }

    fn finding(&self, service: &Service) -> String {
        let name = &service.name;
        let kind = match service.kind {
            Kind::Service => "Service",
            Kind::Gateway => "Gateway Service",
            Kind::Workload => "Workload",
            Kind::Outside => "Outside host",
        };
        let mut parts = vec![if service.likely_cause {
            format!("{kind} {name} {} (likely cause)", service.summary)
        } else if service.caused_by.is_empty() {
            format!("{kind} {name} fails because of a Service that you may not see")
        } else {
            format!("{kind} {name} fails because of {}", listed(&service.caused_by))
        }];
        if let Some(share) = service.figures.success_rate {
            let rate = service
                .figures
                .requests_per_second
                .max(service.figures.responses_per_second);
            parts.push(format!(
                "{} of {rate:.1} calls per second succeed",
                percent(share)
            ));
        } else if service.figures.failures_per_second > 0.0 {
            let rate = service.figures.failures_per_second;
            parts.push(format!("at least {rate:.1} calls per second fail"));
        }
        let failing = self
            .calls
            .iter()
            .filter(|call| call.to == *name && call.trouble.is_some());
        let callers: BTreeSet<_> = failing.map(|call| call.from.clone()).collect();
        if !callers.is_empty() {
            parts.push(format!("affected callers: {}", listed(&callers)));
        }
        if service.trouble == Some(Cause::Refused) && !service.refused_callers.is_empty() {
            parts.push(format!(
                "denied service accounts: {}",
                listed(&service.refused_callers)
            ));
        }
        if !service.unreadable_dependencies.is_empty() {
            parts.push(format!(
                "also check {}, whose responses its sidecar cannot read",
                listed(&service.unreadable_dependencies)
            ));
        }
        parts.join("; ")
    }
}

fn row(call: &Call) -> [String; 16] {
    let figures = &call.figures;
    let share = |share: Option<f64>| share.map_or_else(|| "-".to_owned(), percent);
    [
        call.from.clone(),
        with_port(&call.to, call.port),
        if call.protocol == Protocol::Http {
            "HTTP"
        } else {
            "TCP"
        }
        .to_owned(),
        format!("{:.1}", figures.requests_per_second),
        share(figures.success_rate),
        time(figures.p50_ms),
        time(figures.p95_ms),
        time(figures.p99_ms),
        format!("{:.1}", figures.retries_per_second),
        format!("{:.1}", figures.refusals_per_second),
        call.open_breakers.to_string(),
        call.ejected_endpoints.to_string(),
        format!("{:.1}", figures.abandoned_per_second),
        call.via.clone().unwrap_or_else(|| "-".to_owned()),
        share(figures.cross_zone_requests),
        share(figures.cross_zone_bytes),
    ]
}

fn time(millis: Option<f64>) -> String {
    match millis {
        None => "-".to_owned(),
        Some(millis) if millis < 10.0 => format!("{millis:.1}ms"),
        Some(millis) => format!("{millis:.0}ms"),
    }
}

fn with_port(name: &str, port: u16) -> String {
    match name.contains(':') {
        true => format!("[{name}]:{port}"),
        false => format!("{name}:{port}"),
    }
}

/// A heading and three charts for an edge, with one character for each half minute.
fn past(edge: &EdgeHistory, now: Duration) -> [String; 4] {
    const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let timeline = edge.timeline(now);
    let chart = |value: fn(&Point) -> Option<f64>, least_top: f64| {
        let values = timeline.map(|point| point.and_then(value));
        let highest = values.into_iter().flatten().reduce(f64::max);
        let top = highest.unwrap_or(0.0).max(least_top);
        let bar = |value: f64| BARS[((value / top * 7.0).ceil() as usize).min(7)];
        (
            String::from_iter(values.map(|value| value.map_or('·', bar))),
            highest,
        )
    };
    let (rates, rate) = chart(|point| Some(point.calls_per_second), 0.001);
    let (failures, failed) = chart(|point| Some(1.0 - point.success_rate?), 1.0);
    let (times, p95) = chart(|point| point.p95_ms, 0.001);
    let via = edge
        .via
        .as_ref()
        .map(|via| format!(" via {via}"))
        .unwrap_or_default();
    let latest_run = edge
        .points
        .iter()
        .rev()
        .skip_while(|point| !point.failing)
        .take_while(|point| point.failing);
    let began = latest_run
        .last()
        .map(|point| now.as_secs().saturating_sub(point.time).div_ceil(60));
    let began = began
        .map(|minutes| format!("; its latest failure began about {minutes} min ago"))
        .unwrap_or_default();
    [
        format!("{} to {}{via}{began}", edge.from, with_port(&edge.to, edge.port)),
        format!("  rate    {rates}  up to {:.1}/s", rate.unwrap_or(0.0)),
        format!("  failed  {failures}  up to {}", percent(failed.unwrap_or(0.0))),
        format!("  p95     {times}  up to {}", time(p95)),
    ]
}

fn percent(share: f64) -> String {
    format!("{:.1}%", share * 100.0)
}

fn listed(names: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(names.iter().take(NAMED).map(String::as_str)).join(", ");
    match names.len().saturating_sub(NAMED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
