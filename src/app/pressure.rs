//! Monitoring of the process itself, four times per second.
//!
//! The measurements are published in [`Vitals`], where the overload guard finds them. Once per second they are combined
//! into a [`Score`], by which detectors extend their time limits: for a process
//! without enough CPU time, all endpoints seem slow, and they must not be blamed for that.
//!
//! The task runs on the control runtime, so that it is delayed together with that runtime.

use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::findings::{Notice, Obstacle};
use bellwether_core::self_health::{Score, SelfMeasurements};
use bellwether_core::shed::{Danger, Overload, OverloadGuard, OverloadLevel, ProcessSample};
use bellwether_core::{Mode, Moment};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use super::memory::{MemoryKeeper, MemoryReading};
use super::worker::WorkerOrder;
use bellwether_admin::AdminContext;
use bellwether_net::clock::Clock;
use bellwether_snapshot::cell::Cell;
use bellwether_snapshot::{Listener, Snapshot};
use bellwether_telemetry::{
    Cgroup, Descriptors, EventDetails, EventKind, Events, ProcessMetrics, SAMPLE, VitalSigns, Vitals,
};

/// Task that measures the process.
pub(super) struct Sampler {
    pub(super) admin: Arc<AdminContext>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) cell: Arc<Cell>,
    pub(super) clock: Clock,
    pub(super) events: Arc<Events>,
    pub(super) metrics: Arc<ProcessMetrics>,
    pub(super) overload: Arc<Overload>,
    pub(super) workers: Vec<mpsc::UnboundedSender<WorkerOrder>>,
    /// True if the process belongs to another program.
    pub(super) is_embedded: bool,
}

/// Measurements of the current second.
#[derive(Debug, Default)]
struct Second {
    looks: u32,
    lag: Duration,
    /// Start of the second, and the time for which the CPU had been withheld by then.
    throttled: Option<(Moment, Duration)>,
}

impl Sampler {
    /// Measures until the runtime ends.
    pub(super) async fn run(self) {
        let cgroup = Cgroup::find();
        let mut second = Second::default();
        let mut ticks = tokio::time::interval(SAMPLE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut due = Instant::now();
        let mut guard = OverloadGuard::new();
        let mut keeper = MemoryKeeper::new(self.workers.clone(), self.is_embedded);
        let mut obstructed = 0;
        let mut lags = [Duration::ZERO; LOOKS as usize];
        loop {
            ticks.tick().await;
            let own = due.elapsed();
            due = Instant::now() + SAMPLE;
            let now = self.clock.now();
            let late = self.vitals.lateness(now);
            second.lag = second.lag.max(own).max(late);
            lags.rotate_left(1);
            lags[lags.len() - 1] = late;
            second.looks += 1;
            let before = self.vitals.reading();
            let descriptors = Descriptors::read();
            let mut reading = VitalSigns {
                lag: own.max(second.lag),
                throttled: before.throttled,
                descriptors: descriptors.map_or(0.0, |descriptors| descriptors.share()),
            };
            if second.looks >= LOOKS {
                let withheld = cgroup.throttled();
                if let (Some((since, before)), Some(withheld)) = (second.throttled, withheld) {
                    let share =
                        withheld.saturating_sub(before).as_secs_f32() / now.since(since).as_secs_f32();
                    reading.throttled = share.clamp(0.0, 1.0);
                }
                self.judge(&reading);
                second = Second {
                    throttled: withheld.map(|withheld| (now, withheld)),
                    ..Second::default()
                };
            }
            self.vitals.publish(&reading);
            // A single delay can be a coincidence, but delays in all measurements of a second mean too much work.
            let lag = lags.iter().min().copied().unwrap_or_default();
            let snapshot = self.cell.load();
            let memory = keeper.read(&snapshot, &cgroup, &self.overload, now);
            let is_enforced = (snapshot.overload.as_ref()).is_some_and(|settings| settings.mode.enforces());
            let enforced = memory.filter(|_| is_enforced);
            keeper.enforce(&snapshot, enforced.as_ref(), second.looks == 0);
            let notice = enforced.and_then(|memory| memory.cache_notice(&snapshot));
            self.admin.kept.status.report("cache_reduced", notice);
            self.guard(&mut guard, &reading, memory.as_ref(), lag, now);
            self.report_accepting(&snapshot, &mut obstructed);
            if let Some(max) = descriptors.and_then(|descriptors| descriptors.max) {
                self.close_idle(guard.surplus() * max as f64);
            }
        }
    }

    /// Withdraws readiness while no connections are accepted. `obstructed` counts the measurements in a row with an obstacle.
    fn report_accepting(&self, snapshot: &Snapshot, obstructed: &mut u32) {
        let is_full = |listener: &Arc<Listener>| {
            let open = listener.metrics.open_connections();
            listener.max_connections.is_some_and(|max| open >= u64::from(max))
        };
        let obstacle = if self.overload.take_accept_failure() {
            Some(Obstacle::AcceptFails)
        } else if !snapshot.listeners.is_empty() && snapshot.listeners.iter().all(is_full) {
            Some(Obstacle::ListenersFull)
        } else {
            None
        };
        *obstructed = obstacle.map_or(0, |_| obstructed.saturating_add(1));
        // One failed call or one full moment is no reason to take the proxy out of rotation.
        let lasting = obstacle.filter(|_| *obstructed >= LOOKS);
        let status = &self.admin.kept.status;
        status.report("not_accepting", lasting.map(Notice::NotAccepting));
        let condition = if self.overload.danger().connection_level.allows_accepting() {
            lasting.map(Obstacle::condition)
        } else {
            Some("the end of the proxy's overload")
        };
        self.admin.readiness.set_not_accepting(condition);
    }

    /// Lets the workers close about this many idle connections, if the guard is enforced.
    fn close_idle(&self, count: f64) {
        let each = (count / self.workers.len() as f64).ceil() as usize;
        if each > 0 && self.overload.danger().connection_level > OverloadLevel::Normal {
            for worker in &self.workers {
                // A worker that has ended has no connections.
                drop(worker.send(WorkerOrder::CloseIdle(each)));
            }
        }
    }

    /// Determines the overload level, and publishes it.
    fn guard(
        &self,
        guard: &mut OverloadGuard,
        reading: &VitalSigns,
        memory: Option<&MemoryReading>,
        lag: Duration,
        now: Moment,
    ) {
        let snapshot = self.cell.load();
        let (mode, sample) = match &snapshot.overload {
            None => (Mode::Observe, ProcessSample::IDLE),
            Some(settings) => {
                let sample = ProcessSample {
                    memory: memory.map_or(0.0, |memory| memory.verdict.pressure),
                    lag: if settings.counts_lag { lag } else { Duration::ZERO },
                    descriptors: f64::from(reading.descriptors),
                };
                (settings.mode, sample)
            }
        };
        let before = guard.danger();
        let change = guard.observe(&sample, now);
        let danger = guard.danger();
        let (posted, share) = match mode {
            Mode::Enforce => (danger, memory.map_or(0.0, |memory| memory.sample.share())),
            Mode::Observe => (Danger::default(), 0.0),
        };
        self.overload.post(posted);
        self.overload.post_memory(share);
        if change.is_none() && danger.level == before.level {
            return;
        }
        let evidence = format!(
            "{}, file descriptors {:.0} % used, event loops {} ms late",
            memory.map_or_else(|| "no memory limit".to_owned(), MemoryReading::to_string),
            sample.descriptors * 100.0,
            sample.lag.as_millis(),
        );
        let level = danger.connection_level;
        let notice = Notice::Overload {
            level,
            is_enforced: mode.enforces(),
            refuses_requests: danger.level >= OverloadLevel::High,
            evidence: format!("The overload level changed to {} ({evidence}).", level.name()),
        };
        self.admin.kept.status.report("overload", Some(notice));
        let Some(change) = change else { return };
        self.metrics.set_overload(change.to);
        tracing::warn!(
            evidence,
            cause = change.cause.name(),
            mode = mode.name(),
            "overload: {} instead of {}",
            change.to.name(),
            change.from.name()
        );
        self.events.push(EventDetails {
            kind: EventKind::Overload,
            subject: "process".to_owned(),
            from: change.from.name().to_owned(),
            to: change.to.name().to_owned(),
            reason: change.cause.name().to_owned(),
            evidence,
            generation: snapshot.generation,
        });
    }

    /// Determines the health score at the end of a second.
    fn judge(&self, reading: &VitalSigns) {
        let snapshot = self.cell.load();
        let signs = SelfMeasurements {
            lag: reading.lag,
            throttled: f64::from(reading.throttled),
        };
        let before = self.vitals.score();
        let score = if self.vitals.is_scoring() {
            before.after(&signs)
        } else {
            Score::WELL
        };
        self.vitals.set_score(score);
        self.metrics.set_self_health(score.value());
        self.metrics.set_flow_control(self.overload.windows().used());
        self.metrics.set_buffered(bellwether_proxy::buffered_on_disk());
        if score.suspends() != before.suspends() {
            let word = |suspends: bool| if suspends { "unwell" } else { "well" };
            let evidence = format!(
                "score {} of 7: loops {} ms late, CPU withheld {:.0} % of the time",
                score.value(),
                signs.lag.as_millis(),
                signs.throttled * 100.0,
            );
            if score.suspends() {
                tracing::warn!(
                    evidence,
                    "the proxy is short of CPU time, so it has paused outlier detection"
                );
            } else {
                tracing::info!(
                    evidence,
                    "the proxy has enough CPU time again, so it has resumed outlier detection"
                );
            }
            self.events.push(EventDetails {
                kind: EventKind::SelfHealth,
                subject: "process".to_owned(),
                from: word(before.suspends()).to_owned(),
                to: word(score.suspends()).to_owned(),
                reason: "self_health".to_owned(),
                evidence,
                generation: snapshot.generation,
            });
        }
    }
}

const SECOND: Duration = Duration::from_secs(1);

/// Number of measurements per second.
const LOOKS: u32 = (SECOND.as_millis() / SAMPLE.as_millis()) as u32;
