//! Outlier detection at run time: which endpoints are compared, and how ejections are reported.
//!
//! The decisions are made by [`bellwether_core::outlier`]. This module passes it the members of a cluster, at once from the
//! worker on which an endpoint begins to fail, and once a second from the control plane. Each ejection and each return gets a
//! line in the log, up to `LINES` a minute, and an event in any case.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::ejection::{Conclusion, Ejected, EjectionCause, EjectionStatus, Probe};
use bellwether_core::last_response::Reachability;
pub use bellwether_core::outlier::Attempted;
use bellwether_core::outlier::{
    EjectionDecision, FailureStage, JudgedEndpoint, OutlierEvidence, OutlierSettings, OutlierVerdict, Trouble,
};
use bellwether_core::panic::is_taken_out;
use bellwether_core::self_health::Score;
use bellwether_core::{AttemptOutcome, Moment, Origin, Prng, hang};

use super::connect::{self, ConnectError};
use super::state::LINES;
use super::{Cluster, Endpoint};
use bellwether_telemetry::{
    Detector, EjectionResult, EventDetails, EventKind, Events, UpstreamFailure, WorkerId,
};

/// Context of a decision: time, thread, and the destination of its event.
#[derive(Debug, Clone, Copy)]
pub struct EventContext<'a> {
    /// Thread that decides, for the metrics.
    pub worker: WorkerId,
    /// Event log.
    pub events: &'a Events,
    /// Number of the configuration that serves.
    pub generation: u64,
    /// Time of the decision.
    pub now: Moment,
    /// Health of this process: delays caused by itself must not count against endpoints.
    pub score: Score,
}

/// Phase in which an attempt without a response failed.
pub const fn kind_of(failure: UpstreamFailure) -> FailureStage {
    match failure {
        UpstreamFailure::ConnectRefused | UpstreamFailure::Tls => FailureStage::ConnectFailed,
        UpstreamFailure::ConnectTimeout => FailureStage::ConnectTimeout,
        UpstreamFailure::Reset
        | UpstreamFailure::Protocol
        | UpstreamFailure::Truncated
        | UpstreamFailure::PerTryTimeout
        | UpstreamFailure::Status
        | UpstreamFailure::Grpc => FailureStage::Other,
    }
}

/// Result of a copy of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyResult {
    /// A complete, good response; with the time to its head.
    Succeeded(Duration),
    /// The connection or the response broke.
    Broke,
    /// A response that counts as a failure, or one that did not end in time.
    Failed,
}

impl Endpoint {
    /// True if the endpoint is not ejected.
    pub fn is_in_service(&self) -> bool {
        // The moment does not matter: [`EjectionStatus::In`] never depends on it.
        self.state.ejection.standing(Moment::ZERO) == EjectionStatus::In
    }
}

impl Cluster {
    /// Picks an endpoint that gets a copy of a request as a test: one that is ejected, or that is in service but avoided for
    /// slow responses. Without traffic such endpoints could not show whether they work.
    pub fn rehearsal(&self, now: Moment) -> Option<usize> {
        if !self.wants_rehearsals() {
            return None;
        }
        self.endpoints.iter().position(|endpoint| {
            let (state, availability) = (&endpoint.state, endpoint.state.availability());
            if endpoint.weight == 0 {
                false
            } else if availability.is_available() {
                state.is_suspect() && state.ejection.turn(now)
            } else {
                availability.is_removed_only_by(OpinionSource::Ejection) && state.ejection.shadow_probe(now)
            }
        })
    }

    pub(super) fn has_exact_ejections(&self) -> bool {
        (self.settings.outlier.as_ref()).is_some_and(|settings| settings.ejection.is_exact())
    }

    /// True if an endpoint may be waiting for such a copy.
    pub fn wants_rehearsals(&self) -> bool {
        // Ordering: Relaxed; a hint that the sweep sets right.
        self.settings.rehearsals && self.state.any_out.load(Ordering::Relaxed)
    }

    /// Takes the result of such a copy.
    pub fn rehearsed(&self, index: usize, result: CopyResult, event_cx: EventContext<'_>) {
        let state = &self.endpoints[index].state;
        let is_out = state.ejection.is_out();
        if let (CopyResult::Succeeded(took), false) = (result, is_out) {
            state.recent.record(took, event_cx.now);
            state.load.learn(took, event_cx.now);
        }
        let well = matches!(result, CopyResult::Succeeded(took) if !state.is_still_slow(took));
        if !state.ejection.rehearsed(well, event_cx.now) {
            return;
        }
        if is_out {
            let evidence = "mirrored test requests succeeded";
            self.report_event(index, "ejected", "probe_due", "rehearsed", evidence, event_cx);
        } else {
            // Forget the average, which would need many samples to show that the endpoint is fast again.
            state.load.forget();
            state.set_slow(None);
        }
    }

    /// Marks endpoints that are so much slower than the others that the balancer avoids them; returns their number.
    fn suspect_slow(&self, factor: f64, now: Moment) -> usize {
        let expected = |endpoint: &Endpoint| {
            let load = &endpoint.state.load;
            let estimate = load.estimate(Moment::ZERO, f32::INFINITY)?.max(load.silence(now));
            Some(Duration::from_secs_f32(estimate))
        };
        let serving = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let known: Vec<(&Endpoint, Duration)> = serving
            .filter_map(|endpoint| Some((endpoint, expected(endpoint)?)))
            .collect();
        let mut sorted: Vec<Duration> = known.iter().map(|(_, expected)| *expected).collect();
        sorted.sort_unstable();
        // The lower median: of two endpoints, the faster one sets the standard.
        let Some(usual) = sorted.get(sorted.len().saturating_sub(1) / 2).copied() else {
            return 0;
        };
        let bound = usual.mul_f64(factor).max(usual + LEAST_EXCESS);
        let mut suspects = 0;
        for (endpoint, expected) in known {
            let is_slow = expected > bound;
            suspects += usize::from(is_slow);
            if is_slow != endpoint.state.is_suspect() {
                endpoint.state.set_slow(is_slow.then_some(bound));
            }
        }
        suspects
    }

    /// Takes the result of an attempt, after the end of its response body.
    pub fn attempted(
        &self,
        index: usize,
        probe: Option<Probe>,
        attempted: Attempted,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) {
        let Attempted {
            outcome, kind, took, ..
        } = attempted;
        let endpoint = &self.endpoints[index];
        let now = event_cx.now;
        if matches!(outcome, AttemptOutcome::Failure(_)) {
            endpoint.state.last_response.unconnected(kind, now);
        }
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        if let Some(probe) = probe {
            return self.judge_probe(index, probe, settings, attempted, event_cx, rng);
        }
        if settings.latency_factor.is_some()
            && matches!(outcome, AttemptOutcome::Success | AttemptOutcome::Slow)
        {
            endpoint.state.recent.record(took, now);
        }
        if !endpoint.is_in_service() {
            // Only probes bring an ejected endpoint back.
            if matches!(outcome, AttemptOutcome::Success | AttemptOutcome::Slow)
                && !settings.ejection.is_exact()
                && endpoint.state.ejection.responded_late(now)
            {
                self.report_event(
                    index,
                    "ejected",
                    "probe_due",
                    "responds",
                    "it responds again",
                    event_cx,
                );
            }
        } else if let Some(stats) = &endpoint.stats
            && stats.observe(settings, &attempted, now)
        {
            self.judge_suspect(index, event_cx, rng);
        }
    }

    /// True if an endpoint has failed lately and another in service has not, so that its next failure is probably its own.
    pub fn is_suspect(&self, index: usize, now: Moment) -> bool {
        let Some(settings) = &self.settings.outlier else {
            return false;
        };
        let has_record = |endpoint: &Endpoint| {
            endpoint
                .stats
                .as_ref()
                .is_some_and(|stats| stats.has_record(settings, now))
        };
        has_record(&self.endpoints[index])
            && self
                .endpoints
                .iter()
                .any(|other| other.is_usable() && !has_record(other))
    }

    /// Lower median of the response times of a few endpoints.
    pub fn usual_response_time(&self, now: Moment) -> Option<Duration> {
        let usable = self.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        hang::usual_response_time(usable.filter_map(|endpoint| endpoint.state.load.response_time(now)))
    }

    /// Takes an attempt whose response is overdue. It goes on, and its end is reported as well.
    pub fn overdue(
        &self,
        index: usize,
        probe: Option<Probe>,
        attempted: Attempted,
        trouble: Trouble,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) {
        let endpoint = &self.endpoints[index];
        let (Some(settings), Some(stats)) = (&self.settings.outlier, &endpoint.stats) else {
            return;
        };
        let Attempted { choice, began, .. } = attempted;
        if trouble == Trouble::Silence {
            endpoint.state.load.seems_stuck();
        }
        if let Some(probe) = probe {
            let failure = AttemptOutcome::Failure(Origin::Local);
            let conclusion = probe.judge(
                &settings.ejection,
                failure,
                EjectionCause::Silence,
                event_cx.now,
                rng,
            );
            self.conclude(index, conclusion, event_cx);
        } else if endpoint.is_in_service() && stats.not_served(settings, trouble, choice, began, event_cx.now)
        {
            self.judge_suspect(index, event_cx, rng);
        }
    }

    /// Brings an ejected endpoint back, or ejects it again, by the result of its probe.
    fn judge_probe(
        &self,
        index: usize,
        probe: Probe,
        settings: &OutlierSettings,
        attempted: Attempted,
        event_cx: EventContext<'_>,
        rng: &mut Prng,
    ) {
        let Attempted {
            outcome, kind, took, ..
        } = attempted;
        let (endpoint, now) = (&self.endpoints[index], event_cx.now);
        let cause = if kind.is_unconnected() {
            EjectionCause::Connections
        } else {
            EjectionCause::Answers
        };
        let outcome = match outcome {
            AttemptOutcome::Success | AttemptOutcome::Slow if endpoint.state.is_still_slow(took) => {
                AttemptOutcome::Failure(Origin::Local)
            }
            outcome => outcome,
        };
        let mut terms = settings.ejection;
        // It was ejected for serving nothing, which one success disproves.
        if endpoint.rejections().is_some() {
            terms.trials = terms.trials.min(1);
        }
        self.conclude(index, probe.judge(&terms, outcome, cause, now, rng), event_cx);
    }

    fn conclude(&self, index: usize, conclusion: Conclusion, event_cx: EventContext<'_>) {
        match conclusion {
            Conclusion::Returned => self.returned(index, "a request succeeded", event_cx),
            Conclusion::Again(ejected) => {
                let until = until(&ejected, event_cx.now);
                self.show_ejection(index, "probe_failed", &until, event_cx);
                self.report_event(index, "ejected", "ejected", "probe_failed", &until, event_cx);
            }
            Conclusion::Released | Conclusion::Stale => {}
        }
    }

    /// Takes the result of a retry at another endpoint, after a failure at `index`.
    pub fn retried(&self, index: usize, well: bool, event_cx: EventContext<'_>, rng: &mut Prng) {
        let endpoint = &self.endpoints[index];
        if let (Some(settings), Some(stats)) = (&self.settings.outlier, &endpoint.stats)
            && endpoint.is_in_service()
            && stats.retried(settings, well)
        {
            self.judge_suspect(index, event_cx, rng);
        }
    }

    /// Lets the detector judge one endpoint that has begun to fail.
    fn judge_suspect(&self, index: usize, event_cx: EventContext<'_>, rng: &mut Prng) {
        let Some(settings) = &self.settings.outlier else {
            return;
        };
        let (members, place) = (self.members(), self.place(index));
        let outlier_detector = &self.state.outlier_detector;
        let verdict =
            outlier_detector.judge_suspect(settings, &members, place, event_cx.score, event_cx.now, rng);
        drop(members);
        if let Some(verdict) = verdict {
            self.announce(index, &verdict, event_cx);
        }
    }

    /// Endpoints that are ejected until they accept a connection and that need a test connection now ([`Cluster::test_connect`]). Claims
    /// the test for the caller.
    pub fn due_for_test_connect(&self, now: Moment) -> Vec<usize> {
        let waits = |index: &usize| {
            let endpoint = &self.endpoints[*index];
            endpoint.weight > 0
                && endpoint.state.ejection.awaits_test_connect(now)
                && !is_taken_out(endpoint.state.availability())
                && endpoint.state.begin_test_connect()
        };
        // Ordering: Relaxed; a hint that the sweep sets right.
        if !self.state.any_out.load(Ordering::Relaxed) {
            return Vec::new();
        }
        (0..self.endpoints.len()).filter(waits).collect()
    }

    /// Opens a test connection to an endpoint.
    ///
    /// # Errors
    /// The reason why the connection failed.
    pub async fn test_connect(&self, index: usize) -> Result<(), ConnectError> {
        let endpoint = &self.endpoints[index];
        let test_connect_ended = connect::test_connect(self, endpoint).await;
        endpoint.state.end_test_connect();
        test_connect_ended
    }

    /// Takes the result of a test connection.
    pub fn test_connect_ended(
        &self,
        index: usize,
        test_connect_ended: Result<&(), &ConnectError>,
        event_cx: EventContext<'_>,
    ) {
        let state = &self.endpoints[index].state;
        let is_needed = !self.has_other_usable(index);
        if state
            .ejection
            .test_connected(test_connect_ended.is_ok(), is_needed, event_cx.now)
        {
            let evidence = "it accepts connections";
            self.report_event(index, "ejected", "probe_due", "accepts", evidence, event_cx);
        }
        match test_connect_ended {
            Err(ConnectError::Timeout) => state
                .last_response
                .unconnected(FailureStage::ConnectTimeout, event_cx.now),
            Ok(()) | Err(_) => state.last_response.reached(),
        }
    }

    /// Compares all endpoints and ends ejections whose time is over. To be called about once a second; returns the number of
    /// ejected endpoints.
    pub fn sweep(&self, event_cx: EventContext<'_>, rng: &mut Prng) -> u64 {
        self.tick_breakers(event_cx);
        let Some(settings) = &self.settings.outlier else {
            self.pardon_all(event_cx);
            return 0;
        };
        let members = self.members();
        let report = self
            .state
            .outlier_detector
            .sweep(settings, &members, event_cx.score, event_cx.now, rng);
        drop(members);
        let indices = self.indices();
        for verdict in &report.verdicts {
            if let Some(index) = indices.get(verdict.index) {
                self.announce(*index, verdict, event_cx);
            }
        }
        for index in report.returned.iter().filter_map(|place| indices.get(*place)) {
            self.announce_return(*index, "the ejection time has elapsed", event_cx);
        }
        if let Some(correlated) = &report.correlated {
            event_cx.events.push(EventDetails {
                kind: EventKind::Ejection,
                subject: String::from(&*self.name),
                from: String::new(),
                to: "correlated_failure".to_owned(),
                reason: "correlated_failure".to_owned(),
                evidence: format!(
                    "{} of {} endpoints fail together",
                    correlated.failing, correlated.size
                ),
                generation: event_cx.generation,
            });
        }
        self.show_ejections(event_cx);
        let out = self
            .endpoints
            .iter()
            .filter(|endpoint| !endpoint.is_in_service())
            .count();
        let suspects = match settings.latency_factor {
            Some(factor) => self.suspect_slow(factor, event_cx.now),
            None => 0,
        };
        // Ordering: Relaxed; an ejection that this overwrites is found by the next sweep.
        self.state.any_out.store(out + suspects > 0, Ordering::Relaxed);
        out as u64
    }

    /// Indices of the endpoints that are compared, without those that operators or discovery took out.
    fn indices(&self) -> Vec<usize> {
        let compared = |endpoint: &Endpoint| {
            endpoint.stats.is_some() && !is_taken_out(endpoint.state.availability()) && endpoint.weight > 0
        };
        (0..self.endpoints.len())
            .filter(|index| compared(&self.endpoints[*index]))
            .collect()
    }

    pub(super) fn members(&self) -> Vec<JudgedEndpoint<'_>> {
        let member = |index: usize| {
            let endpoint = &self.endpoints[index];
            Some(JudgedEndpoint {
                stats: endpoint.stats.as_deref()?,
                ejection: &endpoint.state.ejection,
                available: endpoint.state.availability().but_for(OpinionSource::Ejection),
                waiting: endpoint.state.load.waiting(),
                recent: self
                    .settings
                    .outlier
                    .as_ref()?
                    .latency_factor
                    .map(|_| &endpoint.state.recent),
            })
        };
        self.indices().into_iter().filter_map(member).collect()
    }

    /// Position of an endpoint among those that are compared.
    pub(super) fn place(&self, index: usize) -> usize {
        self.indices()
            .iter()
            .position(|known| *known == index)
            .unwrap_or(usize::MAX)
    }

    fn announce(&self, index: usize, verdict: &OutlierVerdict, event_cx: EventContext<'_>) {
        self.announce_as(index, verdict, &verdict.finding.to_string(), event_cx);
    }

    pub(super) fn announce_as(
        &self,
        index: usize,
        verdict: &OutlierVerdict,
        why: &str,
        event_cx: EventContext<'_>,
    ) {
        let finding = verdict.finding;
        let (result, to, more) = match verdict.ruling {
            EjectionDecision::Ejected(ejected) => {
                // Ordering: Relaxed; a hint that the sweep sets right.
                self.state.any_out.store(true, Ordering::Relaxed);
                self.endpoints[index].state.set_slow(match finding {
                    OutlierEvidence::Latency { bound, .. } => Some(bound),
                    _ => None,
                });
                (EjectionResult::Enforced, "ejected", until(&ejected, event_cx.now))
            }
            EjectionDecision::WouldEject(ejected) => (
                EjectionResult::Observed,
                "would_be_ejected",
                until(&ejected, event_cx.now),
            ),
            EjectionDecision::Withheld(why) => (EjectionResult::from(why), "kept", why.words().to_owned()),
        };
        self.metrics
            .ejected(event_cx.worker, Detector::from(&finding), result);
        let evidence = format!("{why}; {more}");
        if result == EjectionResult::Enforced {
            self.show_ejection(index, finding.detector(), &evidence, event_cx);
            self.log(index, "ejected", &evidence, event_cx.now);
        }
        self.report_event(index, "available", to, finding.detector(), &evidence, event_cx);
    }

    fn returned(&self, index: usize, why: &str, event_cx: EventContext<'_>) {
        if let Some(stats) = &self.endpoints[index].stats {
            stats.clear(event_cx.now);
        }
        self.announce_return(index, why, event_cx);
    }

    fn announce_return(&self, index: usize, why: &str, event_cx: EventContext<'_>) {
        let endpoint = &self.endpoints[index];
        self.show_ejection(index, "returned", why, event_cx);
        if endpoint.state.ejection.was_for_silence() {
            endpoint.state.arbiter.set_warm();
        }
        self.log(index, "back in service", why, event_cx.now);
        self.report_event(index, "ejected", "available", "returned", why, event_cx);
    }

    /// Takes a login of the proxy itself at an endpoint, which shows that it accepts connections again.
    pub fn logged_in(&self, index: usize, event_cx: EventContext<'_>) {
        let state = &self.endpoints[index].state;
        if state.last_response.reachability() == Reachability::Accepts {
            return;
        }
        state.last_response.record(AttemptOutcome::Success, event_cx.now);
        if !self.has_exact_ejections() && state.ejection.pardon(event_cx.now) {
            self.returned(index, "the proxy has logged in there", event_cx);
        }
    }

    /// Ends all ejections, because outlier detection is off.
    fn pardon_all(&self, event_cx: EventContext<'_>) {
        for index in 0..self.endpoints.len() {
            let is_shown = self.endpoints[index]
                .state
                .availability()
                .is_down_by(OpinionSource::Ejection);
            if self.endpoints[index].state.ejection.pardon(event_cx.now) || is_shown {
                self.returned(index, "outlier_detection is off", event_cx);
            }
        }
    }

    /// Reports to the arbiter every ejection that it does not have, for example one taken over from another process.
    pub(crate) fn show_ejections(&self, event_cx: EventContext<'_>) {
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            if endpoint.state.availability().is_down_by(OpinionSource::Ejection) == endpoint.is_in_service() {
                self.show_ejection(index, "taken_over", "", event_cx);
            }
        }
    }

    /// Reports the state of the ejection to the arbiter.
    fn show_ejection(&self, index: usize, reason: &'static str, evidence: &str, event_cx: EventContext<'_>) {
        let endpoint = &self.endpoints[index];
        let change = endpoint
            .state
            .arbiter
            .set_to(OpinionSource::Ejection, event_cx.now, || {
                let opinion = if endpoint.is_in_service() {
                    Opinion::Up
                } else {
                    Opinion::Down
                };
                (opinion, reason, evidence.to_owned())
            });
        self.count(index, OpinionSource::Ejection, change, event_cx);
    }

    /// Writes a line to the log, unless this minute has had too many.
    fn log(&self, index: usize, what: &str, why: &str, now: Moment) {
        let (cluster, endpoint) = (&*self.name, &*self.endpoints[index].label);
        match self.state.lines.count(now) {
            0..LINES => tracing::warn!(cluster, endpoint, why, "{what}"),
            LINES => tracing::warn!(
                cluster,
                "ejections and returns are not logged for the rest of a minute; GET /api/v1/events?kind=ejection has them"
            ),
            _ => {}
        }
    }

    fn report_event(
        &self,
        index: usize,
        from: &str,
        to: &str,
        reason: &str,
        evidence: &str,
        event_cx: EventContext<'_>,
    ) {
        event_cx.events.push(EventDetails {
            kind: EventKind::Ejection,
            subject: format!("{}/{}", self.name, self.endpoints[index].label),
            from: from.to_owned(),
            to: to.to_owned(),
            reason: reason.to_owned(),
            evidence: evidence.to_owned(),
            generation: event_cx.generation,
        });
    }
}

/// Smallest difference in latency for which an endpoint is considered slow.
const LEAST_EXCESS: Duration = Duration::from_millis(50);

fn until(ejected: &Ejected, now: Moment) -> String {
    match ejected.cause {
        EjectionCause::Connections => "out of rotation until it accepts connections".to_owned(),
        EjectionCause::Answers | EjectionCause::Silence => {
            let seconds = ejected.until.since(now).as_secs_f64();
            match ejected.nth {
                0 | 1 => format!("out of rotation for {seconds:.1} s"),
                times => format!(
                    "out of rotation for {seconds:.1} s, because it has been ejected {times} times in a row"
                ),
            }
        }
    }
}
