//! The view in words: the table of `edges`, and the findings of `check`.

use std::collections::BTreeSet;

use bellwether_link::traffic::Protocol;

use super::{Call, Cause, Service, Traffic};
use crate::edges::table;

/// Greatest number of names in one list.
const NAMED: usize = 5;

impl Cause {
    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::NoPods => "has no ready pods",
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
        ];
        let mut rows = vec![head.map(str::to_owned)];
        rows.extend(self.calls.iter().map(row));
        table(&rows)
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
        let mut parts = vec![if service.likely_cause {
            format!("Service {name} {} (likely cause)", service.summary)
        } else if service.caused_by.is_empty() {
            format!("Service {name} fails because of a Service that you may not see")
        } else {
            format!("Service {name} fails because of {}", listed(&service.caused_by))
        }];
        if let Some(share) = service.figures.success_rate {
            let rate = service.figures.requests_per_second;
            parts.push(format!(
                "{} of {rate:.1} calls per second succeed",
                percent(share)
            ));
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
        parts.join("; ")
    }
}

fn row(call: &Call) -> [String; 12] {
    let figures = &call.figures;
    let time = |millis: Option<f64>| match millis {
        None => "-".to_owned(),
        Some(millis) if millis < 10.0 => format!("{millis:.1}ms"),
        Some(millis) => format!("{millis:.0}ms"),
    };
    [
        call.from.clone(),
        format!("{}:{}", call.to, call.port),
        if call.protocol == Protocol::Http {
            "HTTP"
        } else {
            "TCP"
        }
        .to_owned(),
        format!("{:.1}", figures.requests_per_second),
        figures.success_rate.map_or_else(|| "-".to_owned(), percent),
        time(figures.p50_ms),
        time(figures.p95_ms),
        time(figures.p99_ms),
        format!("{:.1}", figures.retries_per_second),
        format!("{:.1}", figures.refusals_per_second),
        call.open_breakers.to_string(),
        call.ejected_endpoints.to_string(),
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
