//! Heartbeats at run time: reports of endpoints about themselves, and the detection of silent endpoints.
//!
//! Two opinions come from here. *Agent* is the endpoint's own report, from a pushed beat or from a response header
//! ([`bellwether_message::fail`]). *Heartbeat* is the judgement of the failure detector. Both are decided by the core
//! ([`bellwether_core::heartbeat`], [`bellwether_core::phi`]); the state is stored with the endpoint.
//!
//! Invariants: the detector never takes out more members than ejection may, counted separately; and a proxy that is itself
//! overloaded takes out none, unless the time is written.

use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::arbiter::{Opinion, OpinionSource};
use bellwether_core::heartbeat::{self, Beat, Received, ReportedState, Sender};
use bellwether_core::outlier::Cap;
use bellwether_core::phi::{Liveness, SignsOfLife, Suspicion};
use bellwether_core::self_health::Score;
use bellwether_core::written::Key;

use super::Cluster;
use super::endpoint::reason;
use super::health::SourceOpinion;
pub use super::liveness::HeartbeatSettings;
pub(crate) use super::liveness::Watched;
use super::outliers::EventContext;
use bellwether_telemetry::HeartbeatResult;

impl Cluster {
    /// True if an endpoint that has been silent for an interval gets a probe. This includes endpoints that are out and usually
    /// judged by requests: they get none, so only a probe can bring them back.
    pub fn is_probed(&self, index: usize, settings: &HeartbeatSettings, now: Moment) -> bool {
        let endpoint = &self.endpoints[index];
        let HeartbeatSettings { signs, phi, .. } = settings;
        let spoke = signs.hears_traffic() && endpoint.state.last_response.answered_within(phi.interval, now);
        self.hears_probes(index, settings) && !spoke && endpoint.weight > 0
    }

    /// Records an answer to a probe or a check as a sign of life.
    pub fn is_alive(&self, index: usize, event_cx: EventContext<'_>) {
        if let Some(settings) = &self.settings.heartbeat
            && self.hears_probes(index, settings)
        {
            let mut watched = self.endpoints[index].state.watched.lock();
            watched
                .detector
                .beat(&settings.phi, self.heartbeat_score(event_cx), event_cx.now);
        }
    }

    /// Health of this process, as far as it extends the silence that is allowed.
    fn heartbeat_score(&self, event_cx: EventContext<'_>) -> Score {
        match self.settings.written.has(Key::HeartbeatTimeout) {
            true => Score::WELL,
            false => event_cx.score,
        }
    }

    fn hears_probes(&self, index: usize, settings: &HeartbeatSettings) -> bool {
        let is_out = self.endpoints[index]
            .state
            .availability()
            .is_down_by(OpinionSource::Heartbeat);
        settings.signs.hears_probes() || (settings.signs == SignsOfLife::Traffic && is_out)
    }

    /// Takes a pushed beat.
    pub fn receive(&self, index: usize, sender: Sender, beat: &Beat, event_cx: EventContext<'_>) -> Received {
        let endpoint = &self.endpoints[index];
        let received = {
            let mut beats = endpoint.state.beats.lock();
            heartbeat::receive(Some(&mut beats), sender, beat, event_cx.now)
        };
        self.metrics
            .heartbeat_received(event_cx.worker, HeartbeatResult::from(received));
        if received == Received::Accepted {
            if let Some(settings) = &self.settings.heartbeat {
                let mut watched = endpoint.state.watched.lock();
                watched
                    .detector
                    .beat(&settings.phi, self.heartbeat_score(event_cx), event_cx.now);
            }
            self.heed(index, event_cx);
        }
        received
    }

    /// Takes a state that an endpoint reported in a response header; it holds for `ttl`.
    pub fn hear(&self, index: usize, word: ReportedState, ttl: Duration, event_cx: EventContext<'_>) {
        let endpoint = &self.endpoints[index];
        {
            let mut beats = endpoint.state.beats.lock();
            if word == ReportedState::Up && beats.heard(event_cx.now).is_none() {
                return;
            }
            beats.hear(word, ttl, event_cx.now);
        }
        self.heed(index, event_cx);
    }

    /// Updates the arbiter with the endpoint's current report about itself, which may have expired.
    pub(crate) fn heed(&self, index: usize, event_cx: EventContext<'_>) {
        let endpoint = &self.endpoints[index];
        let now = event_cx.now;
        let beats = &endpoint.state.beats;
        {
            let beats = beats.lock();
            let arbiter = &endpoint.state.arbiter;
            let before = arbiter.share();
            arbiter.set_share(beats.share(endpoint.weight, now));
            if arbiter.share().to_bits() != before.to_bits() {
                self.metrics.activity().touch();
            }
            endpoint.state.ask_at_most(beats.max_in_flight(now));
        }
        self.control_cx(index, OpinionSource::Agent, event_cx, || {
            let beats = beats.lock();
            let opinion = beats.opinion(now);
            let word = match opinion {
                Opinion::Unknown => reason::AGENT_SILENT,
                Opinion::Up | Opinion::Degraded => reason::AGENT_UP,
                Opinion::Draining => reason::AGENT_DRAIN,
                Opinion::Down => reason::AGENT_DOWN,
            };
            (opinion, word, words(&beats, now))
        });
    }

    /// Judges the silence of all endpoints. To be called once per interval of the detector.
    pub fn judge_silence(&self, settings: &HeartbeatSettings, event_cx: EventContext<'_>) {
        let event_cx = EventContext {
            score: self.heartbeat_score(event_cx),
            ..event_cx
        };
        let mut greatest = 1.0f32;
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            self.heed(index, event_cx);
            greatest = greatest.max(endpoint.state.arbiter.share());
            let suspicion = self.listen(index, settings, event_cx);
            endpoint.metrics.set_phi(Some(suspicion.phi));
            self.suspect(index, settings, &suspicion, event_cx);
        }
        self.state.set_greatest_share(greatest);
    }

    /// Feeds the detector with the answers to requests since the last evaluation, and returns its judgement.
    fn listen(&self, index: usize, settings: &HeartbeatSettings, event_cx: EventContext<'_>) -> Suspicion {
        let EventContext { score, now, .. } = event_cx;
        let state = &self.endpoints[index].state;
        let mut watched = state.watched.lock();
        let Watched {
            detector,
            answered,
            picks,
        } = &mut *watched;
        let asked = std::mem::replace(picks, state.load.picks()) != state.load.picks();
        let last = state.last_response.answered();
        let has_answered = std::mem::replace(answered, last) != last;
        match (settings.signs.hears_traffic(), last) {
            (true, Some(at)) if has_answered => detector.beat(&settings.phi, score, at),
            (true, _) if settings.signs == SignsOfLife::Traffic && !asked && state.load.in_flight() == 0 => {
                detector.excuse(now);
            }
            _ => {}
        }
        detector.judge(&settings.phi, score, now)
    }

    fn suspect(
        &self,
        index: usize,
        settings: &HeartbeatSettings,
        suspicion: &Suspicion,
        event_cx: EventContext<'_>,
    ) {
        let endpoint = &self.endpoints[index];
        let was_out = endpoint.state.availability().is_down_by(OpinionSource::Heartbeat);
        let (opinion, word) = match suspicion.liveness {
            Liveness::Unknown => (Opinion::Unknown, reason::HEARTBEAT_NONE),
            Liveness::Alive => (Opinion::Up, reason::HEARTBEAT_FINE),
            Liveness::Degraded => (Opinion::Degraded, reason::HEARTBEAT_LATE),
            Liveness::Dead if was_out => (Opinion::Down, reason::HEARTBEAT_LOST),
            Liveness::Dead if event_cx.score.suspends() => (Opinion::Degraded, reason::HEARTBEAT_UNSURE),
            Liveness::Dead if !self.may_go(index, settings) => (Opinion::Degraded, reason::HEARTBEAT_KEPT),
            Liveness::Dead => (Opinion::Down, reason::HEARTBEAT_LOST),
        };
        let evidence = format!("silent for {:.1} s", suspicion.silence.as_secs_f64());
        let said = SourceOpinion {
            source: OpinionSource::Heartbeat,
            opinion,
            reason: word,
            evidence,
        };
        self.say(index, said, event_cx);
    }

    /// True if one more endpoint may be taken out for its silence.
    fn may_go(&self, index: usize, settings: &HeartbeatSettings) -> bool {
        let group = || self.endpoints.iter().filter(|e| e.weight > 0);
        let out = group()
            .filter(|e| e.state.availability().is_down_by(OpinionSource::Heartbeat))
            .count();
        // An endpoint that is unavailable for other reasons does not reduce the number of those left.
        let left =
            group().filter(|e| e.is_usable()).count() + usize::from(!self.endpoints[index].is_usable());
        Cap::new(group().count(), settings.max_percent)
            .admit(out, left)
            .is_ok()
    }

    /// Withdraws the opinions of the detector, because it is off.
    pub fn stop_watching(&self, event_cx: EventContext<'_>) {
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            *endpoint.state.watched.lock() = Watched::default();
            endpoint.metrics.set_phi(None);
            if endpoint.state.availability().opinion_of(OpinionSource::Heartbeat) != Opinion::Up {
                let said = SourceOpinion {
                    source: OpinionSource::Heartbeat,
                    opinion: Opinion::Unknown,
                    reason: reason::HEARTBEAT_OFF,
                    evidence: String::new(),
                };
                self.say(index, said, event_cx);
            }
        }
        self.state.set_greatest_share(1.0);
    }
}

/// Text of an endpoint's report about itself, for events.
fn words(beats: &heartbeat::Beats, now: Moment) -> String {
    let mut words = Vec::new();
    if let Some(beat) = beats.current(now) {
        let mut word = format!("beat {} of {}: {}", beat.seq, beat.incarnation, beat.state.name());
        match beat.weight {
            Some(heartbeat::Weight::Absolute(weight)) => word += &format!(", weight {weight}"),
            Some(heartbeat::Weight::Percent(percent)) => word += &format!(", weight {percent} %"),
            None => {}
        }
        if let Some(load) = beat.load {
            word += &format!(", load {load:.2}");
        }
        if let Some(most) = beat.max_in_flight {
            word += &format!(", at most {most} at a time");
        }
        words.push(word);
    }
    if let Some(state) = beats.heard(now) {
        words.push(format!("in an answer: {}", state.name()));
    }
    words.join("; ")
}
