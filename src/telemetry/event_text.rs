//! Events as sentences. An event without a sentence of its own gets one from its fields.

use bellwether_core::status::words::one_line;

use super::events::{EventDetails, EventKind};
use super::labels::{Label as _, LeaderChange};

impl EventDetails {
    /// The change in one line.
    pub(crate) fn text(&self) -> String {
        let Self {
            subject,
            from,
            to,
            evidence,
            ..
        } = self;
        let known = match self.kind {
            EventKind::Problem => return one_line(evidence),
            EventKind::Breaker => return one_line(&self.of_breaker()),
            EventKind::Ejection if to == "correlated_failure" => {
                Some(format!("Many endpoints of {subject} have begun to fail"))
            }
            EventKind::Ejection | EventKind::Health => self.of_endpoint(),
            EventKind::Leader => self.of_leader(),
            EventKind::Discovery => Some(format!("{subject} now has {to} instead of {from}")),
            EventKind::Config if from.is_empty() => Some(format!("The proxy has started with {to}")),
            EventKind::Config => Some(format!("The configuration has changed to {to}")),
            EventKind::Panic if to == "panic" => Some(format!("{subject} has too few available endpoints")),
            EventKind::Panic => Some(format!("{subject} has enough available endpoints again")),
            EventKind::Replacement if to == "recalled" => {
                Some("The proxy has taken over the state of the previous process".to_owned())
            }
            EventKind::Drain if to == "announced" => {
                Some("The proxy has announced that it will drain".to_owned())
            }
            EventKind::Drain => Some(format!("The proxy is {to}")),
            EventKind::SelfHealth => Some(format!("This process is {to}")),
            EventKind::Overload => Some(format!("The overload level is {to}")),
            _ => None,
        };
        let change = known.unwrap_or_else(|| {
            let reason = if self.reason.is_empty() {
                String::new()
            } else {
                format!(", {}", self.reason.replace('_', " "))
            };
            format!("{subject}: {} {}{reason}", self.kind.name(), to.replace('_', " "))
        });
        one_line(&match evidence.is_empty() {
            true => format!("{change}."),
            false => format!("{change} ({evidence})."),
        })
    }

    fn of_breaker(&self) -> String {
        let change = match (&*self.from, &*self.to) {
            ("closed" | "recovering", "open") => &format!("opens ({})", self.evidence),
            (_, "open") => "stays open",
            (_, "half_open") => "lets probe requests through",
            (_, "recovering") => "lets a growing share of requests through",
            (_, "forced_open") => "is held open by an operator",
            (_, "forced_closed") => "is held closed by an operator",
            _ => "closes",
        };
        format!("Circuit breaker {} {change}.", self.subject)
    }

    fn of_endpoint(&self) -> Option<String> {
        let (cluster, address) = self.subject.split_once('/')?;
        let change = match (self.kind, &*self.from, &*self.to) {
            (EventKind::Health, _, to) => &format!("is {to}: {}", self.reason.replace('_', " ")),
            (_, "ejected", "ejected") => "has failed its recovery probe",
            (_, _, "ejected") => "is ejected",
            (_, _, "would_be_ejected") => "would be ejected",
            (_, _, "kept") => "is failing, but is not ejected",
            (_, _, "probe_due") => "will get a probe request",
            (_, _, "available") => "is back in service",
            _ => return None,
        };
        Some(format!("{address} of {cluster} {change}"))
    }

    fn of_leader(&self) -> Option<String> {
        let Self {
            subject, from, to, ..
        } = self;
        let is_change = LeaderChange::ALL
            .iter()
            .any(|change| change.word() == self.reason);
        Some(match (&*self.reason, &**to) {
            ("phase", "steady") => format!("{subject} takes writes"),
            ("phase", phase) => format!("{subject} takes no writes: {}", phase.replace('_', " ")),
            ("operator", order) => format!("An operator issued a command for {subject}: {order}"),
            ("stale_leader_claim", _) => {
                format!("{to} claims to be the leader of {subject}, but in an outdated epoch")
            }
            ("history_forked", _) => format!("The history of {subject} has forked"),
            _ if is_change && (from.is_empty() || from == to) => format!("{to} is the leader of {subject}"),
            _ if is_change => format!("{to} has replaced {from} as the leader of {subject}"),
            (_, "") => return None,
            (reason, _) => format!("Leadership of {subject}, {to}: {}", reason.replace('_', " ")),
        })
    }
}
