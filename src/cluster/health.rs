//! Health of endpoints: how opinions are stated, counted and reported.
//!
//! The use of an endpoint is decided by its [`Arbiter`](bellwether_core::arbiter::Arbiter) alone. Discovery, operators,
//! checks, heartbeats, the endpoint itself, its ejection and its breaker each have an opinion there and change no
//! other. [`Cluster::say`] is the only way to state one, so that every change has an event and a count. Ejection has
//! events of its own and is only counted here.

use std::collections::HashSet;

use bellwether_core::Moment;
use bellwether_core::arbiter::{AvailabilityChange, Ground, Opinion, OpinionSource};
use bellwether_core::health::CheckResult;
use bellwether_core::panic::{self, Edge};
use bellwether_core::written::Key;

use super::Cluster;
pub use super::endpoint::reason;
use super::outliers::EventContext;
use bellwether_telemetry::{self as telemetry, EventKind, HealthSource, HealthTo};

/// Opinion of one source about an endpoint.
#[derive(Debug, Clone)]
pub struct SourceOpinion {
    /// Source of the opinion.
    pub source: OpinionSource,
    /// The opinion itself.
    pub opinion: Opinion,
    /// Reason, as a constant of [`reason`].
    pub reason: &'static str,
    /// Measurements behind the opinion, for logs and events.
    pub evidence: String,
}

impl Cluster {
    /// States the opinion of a source about an endpoint, and reports it if it has changed.
    pub fn say(&self, index: usize, said: SourceOpinion, event_cx: EventContext<'_>) -> AvailabilityChange {
        let SourceOpinion {
            source,
            opinion,
            reason,
            evidence,
        } = said;
        self.control_cx(index, source, event_cx, || (opinion, reason, evidence))
    }

    /// As [`Cluster::say`], for a source whose state may change concurrently: see
    /// [`Arbiter::set_to`](bellwether_core::arbiter::Arbiter::set_to).
    pub(super) fn control_cx(
        &self,
        index: usize,
        source: OpinionSource,
        event_cx: EventContext<'_>,
        think: impl FnOnce() -> (Opinion, &'static str, String),
    ) -> AvailabilityChange {
        self.state_opinion(index, source, event_cx, think, || self.weigh(event_cx))
    }

    /// `on_change` is called if the endpoint leaves or returns.
    fn state_opinion(
        &self,
        index: usize,
        source: OpinionSource,
        event_cx: EventContext<'_>,
        think: impl FnOnce() -> (Opinion, &'static str, String),
        on_change: impl FnOnce(),
    ) -> AvailabilityChange {
        let arbiter = &self.endpoints[index].state.arbiter;
        let mut grounds = ("", String::new());
        let change = arbiter.set_to(source, event_cx.now, || {
            let (opinion, reason, evidence) = think();
            // Before requests see the opinion, so that they wait for the next leader.
            let takes_out = matches!(
                (source, opinion),
                (
                    OpinionSource::Discovery
                        | OpinionSource::Admin
                        | OpinionSource::Check
                        | OpinionSource::Agent,
                    Opinion::Down
                ) | (OpinionSource::Admin, Opinion::Draining)
            );
            if let (true, Some(leadership)) = (takes_out, &self.leadership) {
                leadership.is_out(self.endpoints[index].state.id, event_cx.now);
            }
            grounds = (reason, evidence.clone());
            (opinion, reason, evidence)
        });
        if self.count_then(index, source, change, event_cx, on_change) {
            let (from, to) = (change.before.opinion_of(source), change.after.opinion_of(source));
            let (reason, evidence) = grounds;
            self.report(index, from.name(), to.name(), reason, evidence, event_cx);
            self.hold_for_check(event_cx.now);
        }
        change
    }

    /// Writes a change of health to the events and to the log.
    pub(crate) fn report(
        &self,
        index: usize,
        from: &'static str,
        to: &'static str,
        reason: &'static str,
        evidence: String,
        event_cx: EventContext<'_>,
    ) {
        let event = event_cx.events.push(telemetry::EventDetails {
            kind: EventKind::Health,
            subject: format!("{}/{}", self.name, self.endpoints[index].label),
            from: from.to_owned(),
            to: to.to_owned(),
            reason: reason.to_owned(),
            evidence,
            generation: event_cx.generation,
        });
        let (text, subject, evidence) = (&*event.text, &*event.subject, &*event.evidence);
        tracing::info!(text, subject, from, to, reason, evidence, "health");
    }

    /// Records a health check for [`Standby::record`](bellwether_core::standby::Standby::record).
    pub fn record_check(&self, index: usize, result: CheckResult, began: Moment, since: Moment) {
        self.endpoints[index]
            .state
            .standby
            .record(&self.state.last_pass, result, began, since);
    }

    /// True if the endpoint gets no write in a panic.
    pub(super) fn is_standby(&self, index: usize) -> bool {
        let state = &self.endpoints[index].state;
        !self.settings.written.has(Key::Panic)
            && state.availability().is_down_by(OpinionSource::Check)
            && state.standby.is_standby(&self.state.last_pass)
    }

    /// True if any other endpoint of the cluster is usable.
    pub fn has_other_usable(&self, index: usize) -> bool {
        let mut endpoints = self.endpoints.iter().enumerate();
        endpoints.any(|(other, endpoint)| other != index && endpoint.is_usable())
    }

    /// Ends reports of endpoints about themselves that have expired. To be called about once a second.
    pub fn heed_all(&self, event_cx: EventContext<'_>) {
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            if endpoint.state.availability().opinion_of(OpinionSource::Agent) != Opinion::Up {
                self.heed(index, event_cx);
            }
        }
    }

    /// Applies the consequences of a change of opinion: counts it, and resets the statistics of an endpoint that returns. False
    /// if nothing changed.
    pub(super) fn count(
        &self,
        index: usize,
        source: OpinionSource,
        change: AvailabilityChange,
        event_cx: EventContext<'_>,
    ) -> bool {
        self.count_then(index, source, change, event_cx, || self.weigh(event_cx))
    }

    fn count_then(
        &self,
        index: usize,
        source: OpinionSource,
        change: AvailabilityChange,
        event_cx: EventContext<'_>,
        on_change: impl FnOnce(),
    ) -> bool {
        let is_news = change.before != change.after;
        let state = &self.endpoints[index].state;
        if change.is_return() {
            match source {
                // The end of an ejection has cleared the failures, and new ones may have come since.
                OpinionSource::Ejection => state.forget_latencies(),
                _ => state.starts_anew(event_cx.now),
            }
            self.shows_life(event_cx.now);
        }
        if source == OpinionSource::Check
            && change.before.is_down_by(source)
            && !change.after.is_down_by(source)
        {
            // Whatever the reason of the ejection was, the process behind the address has probably been replaced: a request may
            // test it at once.
            state.ejection.invite(event_cx.now);
            self.shows_life(event_cx.now);
        }
        if is_news {
            let to = HealthTo::from(change.after.opinion_of(source));
            self.metrics
                .health_changed(event_cx.worker, HealthSource::from(source), to);
        }
        if change.is_removal() || change.is_return() {
            on_change();
        }
        is_news
    }

    /// Begins or ends panic, depending on how many endpoints are available. Picks read the result without waiting for it.
    pub fn weigh(&self, event_cx: EventContext<'_>) {
        let (available, total) = self.standing();
        // Panic ends when its settings are removed meanwhile.
        let settings = self.settings.panic.unwrap_or(panic::PanicSettings {
            threshold: -1.0,
            to: panic::To::Reject,
        });
        let Some(edge) = self
            .state
            .panic
            .observe(&settings, available, total, event_cx.now)
        else {
            return;
        };
        let (from, to, evidence) = match edge {
            Edge::Began => (
                "calm",
                "panic",
                format!("{available} of {total} endpoints are available"),
            ),
            Edge::Ended(after) => (
                "panic",
                "calm",
                format!(
                    "{available} of {total} endpoints are available, after {:.1} s",
                    after.as_secs_f64()
                ),
            ),
        };
        self.metrics.set_panic(edge == Edge::Began);
        let (cluster, asked) = (&*self.name, settings.to.name());
        let message = match edge {
            Edge::Began => "too few endpoints are available",
            Edge::Ended(_) => "enough endpoints are available again",
        };
        tracing::warn!(cluster, evidence, asked, mode = to, "{message}");
        event_cx.events.push(telemetry::EventDetails {
            kind: EventKind::Panic,
            subject: String::from(cluster),
            from: from.to_owned(),
            to: to.to_owned(),
            reason: "panic_threshold".to_owned(),
            evidence,
            generation: event_cx.generation,
        });
    }

    /// States for every endpoint that discovery or the configuration lists it, or that its zone is drained. `ordered` has the zones that
    /// an operator has drained in all clusters. To be called before the cluster serves, and when those change.
    pub fn list(&self, ordered: &[String], event_cx: EventContext<'_>) {
        let drained = self.zones_to_drain(ordered);
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let weight = || format!("weight {}", endpoint.weight);
            let (opinion, reason, evidence) = match &endpoint.zone {
                _ if endpoint.weight == 0 => (Opinion::Draining, reason::WEIGHT_ZERO, weight()),
                Some(zone) if drained.contains(&&**zone) => {
                    (Opinion::Draining, reason::ZONE_DRAINED, format!("zone {zone}"))
                }
                _ => (Opinion::Up, reason::LISTED, weight()),
            };
            if endpoint.weight > 0 {
                self.shows_life(endpoint.state.arbiter.entered());
            }
            let said = SourceOpinion {
                source: OpinionSource::Discovery,
                opinion,
                reason,
                evidence,
            };
            self.say(index, said, event_cx);
        }
    }

    /// States that every endpoint whose id is not in `listed` is gone. Requests that still hold this snapshot choose among the
    /// others; if no usable one would be left, nothing is stated, because those requests would have no endpoint.
    pub fn unlist(&self, listed: &HashSet<u64>, event_cx: EventContext<'_>) {
        let stays = |endpoint: &super::Endpoint| endpoint.is_usable() && listed.contains(&endpoint.state.id);
        if !self.endpoints.iter().any(stays) {
            return;
        }
        // Weighing reads all endpoints, so it is done once.
        let mut has_changed = false;
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            if listed.contains(&endpoint.state.id) {
                continue;
            }
            let gone = || (Opinion::Down, reason::NOT_LISTED, String::new());
            self.state_opinion(index, OpinionSource::Discovery, event_cx, gone, || {
                has_changed = true;
            });
        }
        if has_changed {
            self.weigh(event_cx);
        }
    }
}

/// Text that explains why an endpoint is not used: all sources that are against it, with their reasons.
pub fn objections(grounds: &[(OpinionSource, Ground)]) -> Option<String> {
    let against: Vec<String> = grounds
        .iter()
        .filter(|(_, ground)| matches!(ground.opinion, Opinion::Down | Opinion::Draining))
        .map(|(source, ground)| {
            let (source, opinion, reason) = (source.name(), ground.opinion.name(), ground.reason);
            let evidence = match &*ground.evidence {
                "" => String::new(),
                evidence => format!(" ({evidence})"),
            };
            format!("{source} says {opinion}, {reason}{evidence}")
        })
        .collect();
    (!against.is_empty()).then(|| against.join("; "))
}
