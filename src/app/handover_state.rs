//! State that a process hands over to the next one in addition to its sockets: everything learned, and orders of operators.
//!
//! Without it, a new executable would have to learn the state of circuit breakers by failed requests, and would use
//! ejected endpoints again. So the state is part of the handover in `upgrade`, as a JSON document: first its version,
//! then the registry, then the endpoints that operators drained. The new process restores it before it compiles its
//! configuration.
//!
//! Invariant: a state that cannot be used (other version, invalid, too large) is refused as a whole, and the reason is
//! logged. The new process then starts without it, but still gets the sockets.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::succession::Standing;
use bellwether_core::Moment;
use bellwether_core::arbiter::{Opinion, OpinionSource};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use super::supervisor::Supervisor;
use bellwether_admin::override_timers::{self, SavedOverride};
use bellwether_admin::{AdminContext, SavedZoneDrain};
use bellwether_cluster::health::reason;
use bellwether_net::file;
use bellwether_snapshot::StateStore;
use bellwether_snapshot::memory::{RestoredCounts, SavedState, address_of};

/// Version of the format. Later versions are not read, because a start without state is better than a wrong interpretation.
/// Version 2 adds the marks of copies, and version 3 the standings of servers. A state is written in the earliest version that
/// can hold it, so that a rollback keeps it where possible.
const VERSION: u32 = 3;
/// Maximum size in bytes. Five thousand endpoints need about two million.
const MOST: usize = 32 << 20;

/// State of a process, in the format for the next one.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HandoverState {
    version: u32,
    memory: SavedState,
    overrides: Vec<SavedOverride>,
    /// Left out while there are none, because earlier releases refuse a state that has it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    zone_drains: Vec<SavedZoneDrain>,
}

/// Reason why a state is not restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    /// The state was written by another version of the program.
    #[error("it is of version {0}, this binary reads version 1 to {VERSION}")]
    Version(u32),
    /// The state is not valid.
    #[error("it cannot be read: {0}")]
    Nonsense(#[from] serde_json::Error),
    /// The state is too large.
    #[error("it has {0} bytes, the most is {MOST}")]
    Large(usize),
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

/// The saving of the state file while the proxy runs.
#[derive(Debug, Default)]
pub(super) struct Saving {
    task: Option<JoinHandle<()>>,
    /// The standings of all servers at the last save.
    standings: Vec<Standing>,
    pub(super) is_due: bool,
}

impl Supervisor {
    /// Saves the state if that is due or a standing has changed, unless the disk is still busy with the last save.
    pub(super) fn tend_state_file(&self, saving: &mut Saving) {
        let is_busy = saving.task.as_ref().is_some_and(|task| !task.is_finished());
        if self.plan.runtime.state_file.is_none() || is_busy {
            return;
        }
        let snapshot = self.cell.load();
        let standings: Vec<Standing> = (snapshot.clusters.iter())
            .filter_map(|cluster| cluster.leadership.as_ref())
            .flat_map(|leadership| leadership.group.standings().into_values())
            .map(|known| known.standing)
            .collect();
        if saving.is_due || saving.standings != standings {
            *saving = Saving {
                task: Some(tokio::spawn(self.remember())),
                standings,
                is_due: false,
            };
        }
    }

    /// Writes the learned state to `runtime.state_file`, if that is configured.
    pub(super) fn remember(&self) -> impl Future<Output = ()> + use<> {
        let path = self.plan.runtime.state_file.clone();
        let learned = path.is_some().then(|| self.handover_state());
        async move {
            let (Some(path), Some(learned)) = (path, learned) else {
                return;
            };
            let shown = path.clone();
            let written = tokio::task::spawn_blocking(move || file::replace(&path, &learned));
            if let Ok(Err(error)) = written.await {
                tracing::error!(path = %shown.display(), %error, "the learned state could not be saved");
            }
        }
    }

    /// Serialized state for the next process. If that fails, it is empty, and the log has the reason.
    pub(super) fn handover_state(&self) -> Vec<u8> {
        let memory = self.registry.save(self.clock.now());
        let handover_state = HandoverState {
            version: match (memory.has_standings(), memory.has_copies()) {
                (true, _) => 3,
                (false, true) => 2,
                (false, false) => 1,
            },
            memory,
            overrides: override_timers::save(&self.admin),
            zone_drains: self.admin.kept.zone_drains.save(),
        };
        handover_state.write().unwrap_or_else(|error| {
            tracing::warn!("the learned state is not handed over: {error}");
            Vec::new()
        })
    }
}

/// State that an earlier process has written to `runtime.state_file`, and its age. None if it cannot be used; the log
/// then has the reason. **Blocks** on the file.
pub(super) fn kept(path: &Path) -> Option<(Vec<u8>, Duration)> {
    let read = std::fs::metadata(path).and_then(|file| {
        let age = file.modified()?.elapsed().unwrap_or_default();
        Ok((std::fs::read(path)?, age))
    });
    match read {
        Ok(kept) => Some(kept),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the saved state cannot be read");
            None
        }
    }
}

impl HandoverState {
    fn write(&self) -> Result<Vec<u8>, Unusable> {
        let bytes = serde_json::to_vec(self)?;
        if bytes.len() > MOST {
            return Err(Unusable::Large(bytes.len()));
        }
        Ok(bytes)
    }

    /// Parses the state of the previous process.
    ///
    /// # Errors
    /// The state cannot be used.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, Unusable> {
        if bytes.len() > MOST {
            return Err(Unusable::Large(bytes.len()));
        }
        let Versioned { version } = serde_json::from_slice(bytes)?;
        if !(1..=VERSION).contains(&version) {
            return Err(Unusable::Version(version));
        }
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Restores the learned state into the registry, before the first snapshot is compiled. `then` is the time at which
    /// it was saved, on the clock of this process.
    pub(super) fn restore(&self, registry: &StateStore, then: Moment) -> RestoredCounts {
        let restored_counts = registry.restore(&self.memory, then);
        for entry in &self.overrides {
            if let Some(address) = address_of(&entry.address) {
                let endpoint = registry.endpoint(&entry.cluster.as_str().into(), &address, Moment::ZERO);
                let evidence = "as the process before was told".to_owned();
                let said = (OpinionSource::Admin, Opinion::Draining, reason::DRAINED);
                endpoint.arbiter.set(said.0, said.1, said.2, evidence, then);
            }
        }
        restored_counts
    }

    /// Shortens the orders of operators by the time since the state was saved, and drops those that have expired.
    pub(super) fn age_by(&mut self, age: Duration) {
        self.overrides.retain_mut(|order| order.age_by(age));
        self.zone_drains.retain_mut(|order| order.age_by(age));
    }

    /// Restores the orders of operators, when the process is otherwise ready.
    pub(super) fn go_on(self, admin: &Arc<AdminContext>) {
        override_timers::restore(admin, self.overrides);
        admin.kept.zone_drains.restore(self.zone_drains);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bellwether_core::balance::Load;
    use bellwether_core::breaker::{self, BreakerCause, BreakerState, Force, Traits};
    use bellwether_core::health::{Checks, HealthVerdict};
    use bellwether_core::mode::Mode;
    use bellwether_core::outcome::{AttemptOutcome, Origin};
    use bellwether_core::{Prng, budget, ejection};
    use proptest::prelude::*;

    use super::*;
    use bellwether_net::SocketAddress;
    use bellwether_net::clock::Clock;
    use bellwether_remote::discovery::DiscoveredEndpoint;
    use bellwether_telemetry::{Recorder, RecorderSettings};

    const FAILURE: AttemptOutcome = AttemptOutcome::Failure(Origin::Remote);

    fn registry() -> StateStore {
        let recorder = Recorder::new(RecorderSettings::default());
        StateStore::new(Arc::new(recorder), Clock::start())
    }

    /// Opens at half of twenty calls, for five seconds or longer.
    fn rates() -> breaker::BreakerSettings {
        breaker::BreakerSettings {
            failure_rate: Some(0.5),
            open: Duration::from_secs(5),
            max_open: Duration::from_secs(60),
            ..breaker::BreakerSettings::default()
        }
    }

    fn address(port: u16) -> SocketAddress {
        SocketAddress::Ip(([127, 0, 0, 1], port).into())
    }

    fn attempt(load: &Load, millis: u64, outcome: AttemptOutcome, now: Moment) {
        load.begin(now);
        load.unheard();
        load.finish(Duration::from_millis(millis), outcome, now);
    }

    /// A world in which something of everything has been learned.
    fn lived(now: Moment) -> HandoverState {
        let (registry, mut rng) = (registry(), Prng::new(3));
        let settings = rates();
        let route = registry
            .route(&"orders".into())
            .breakers
            .writes
            .breaker(&settings, now);
        for _ in 0..20 {
            let admission = route.admit(&settings, &Traits::default, now, &mut rng);
            let permit = admission.verdict.expect("closed");
            route.record(&settings, permit, FAILURE, &Traits::default, now);
        }
        assert_eq!(route.state(), BreakerState::Open);
        let cluster = registry.cluster(&"app".into());
        let shared = cluster.breakers.writes.breaker(&settings, now);
        shared.force(Force::Closed, now.plus(Duration::from_secs(30)), now);
        let retries = budget::BudgetSettings::default();
        for _ in 0..50 {
            cluster.budget(&retries).offer(now);
        }
        let endpoint = registry.endpoint(&"app".into(), &address(1), now.minus(Duration::from_secs(4)));
        attempt(&endpoint.load, 70, AttemptOutcome::Success, now);
        attempt(&endpoint.load, 1, FAILURE, now);
        let out = ejection::EjectionSettings::default();
        endpoint.ejection.eject(
            &out,
            ejection::EjectionCause::Answers,
            Mode::Enforce,
            now,
            &mut rng,
        );
        *endpoint.checks.lock() = Some(Checks::with(HealthVerdict::Down));
        let own = [
            endpoint.breaker(&settings, now),
            registry
                .route(&"orders".into())
                .breaker_of(&endpoint, &settings, now),
        ];
        for breaker in own {
            breaker.force(Force::Open, now.plus(Duration::from_secs(20)), now);
        }
        let unix = SocketAddress::Unix(std::path::Path::new("/run/app.sock").into());
        registry.endpoint(&"app".into(), &unix, Moment::ZERO);
        registry.remember_members(
            &"app".into(),
            &[DiscoveredEndpoint::new(address(1)), DiscoveredEndpoint::new(unix)],
        );
        HandoverState {
            version: VERSION,
            memory: registry.save(now),
            overrides: Vec::new(),
            zone_drains: Vec::new(),
        }
    }

    #[test]
    fn what_was_learned_is_found_by_the_first_snapshot_of_the_successor() {
        let now = Clock::start().now();
        let bytes = lived(now).write().expect("small");
        // The successor's clock is another one.
        let (registry, there) = (registry(), Moment::from_nanos(3_600_000_000_000));
        let handover_state = HandoverState::read(&bytes).expect("our own version");
        let restored_counts = handover_state.restore(&registry, there);
        assert_eq!(
            restored_counts,
            RestoredCounts {
                breakers: 4,
                ejected: 1,
                endpoints: 2
            }
        );

        let settings = rates();
        let route = registry
            .route(&"orders".into())
            .breakers
            .writes
            .breaker(&settings, there);
        let report = route.report(&settings, there);
        assert_eq!((report.state, report.openings), (BreakerState::Open, 1));
        let left = report.until.since(there);
        assert!(
            left >= settings.open && left <= settings.open.mul_f64(1.5),
            "{left:?}"
        );
        let cluster = registry.cluster(&"app".into());
        let order = cluster
            .breakers
            .writes
            .breaker(&settings, there)
            .report(&settings, there);
        assert_eq!(order.state, BreakerState::ForcedClosed);
        assert_eq!(order.until, there.plus(Duration::from_secs(30)));
        let retries = budget::BudgetSettings::default();
        assert_eq!(
            cluster.budget(&retries).left(&retries, there).0,
            50.0 * 0.2 + 30.0
        );

        let endpoint = registry.endpoint(&"app".into(), &address(1), Moment::ZERO);
        for breaker in [
            endpoint.breaker(&settings, there),
            registry
                .route(&"orders".into())
                .breaker_of(&endpoint, &settings, there),
        ] {
            let order = breaker.report(&settings, there);
            let until = there.plus(Duration::from_secs(20));
            assert_eq!((order.state, order.until), (BreakerState::ForcedOpen, until));
        }
        assert!(endpoint.ejection.is_out());
        assert_eq!(endpoint.ejection.view(there).nth, 1);
        assert_eq!(there.since(endpoint.arbiter.entered()), Duration::from_secs(4));
        let removers: Vec<_> = endpoint.availability().removers().collect();
        assert_eq!(removers.len(), 2, "{removers:?}");
        assert!(endpoint.availability().is_down_by(OpinionSource::Check));
        assert!(endpoint.availability().is_down_by(OpinionSource::Ejection));
        let estimate = endpoint.load.estimate(there, 0.0).expect("known");
        assert!((estimate - 0.07).abs() < 0.001, "{estimate}");
        assert!(endpoint.load.success(there) < 1.0);
        assert_eq!(registry.members("app").map(|members| members.len()), Some(2));
    }

    /// Copies to two endpoints, of which the second has refused a write.
    #[test]
    fn a_state_of_version_2_keeps_the_marks_of_copies() {
        let stored = include_bytes!("../../tests/stored/state-2.json");
        let read = HandoverState::read(stored).expect("it is read");
        assert!(read.memory.has_copies());
        let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).expect("JSON");
        let written = json(&read.write().expect("it is small"));
        assert_eq!(written["memory"]["copies"], json(stored)["memory"]["copies"]);
    }

    /// PostgreSQL after a failover, with a former primary that has come back.
    #[test]
    fn a_state_of_version_3_keeps_the_standings_of_servers() {
        let stored = include_bytes!("../../tests/stored/state-3.json");
        let (registry, there) = (registry(), Moment::from_nanos(3_600_000_000_000));
        let read = HandoverState::read(stored).expect("it is read");
        read.restore(&registry, there);
        let standings = registry.cluster(&"db".into()).group(there).standings();
        assert_eq!(standings["127.0.0.1:33105"].standing, Standing::Leader);
        let stored: serde_json::Value = serde_json::from_slice(stored).expect("JSON");
        let written = serde_json::to_value(registry.save(there)).expect("JSON");
        assert_eq!(
            written["clusters"]["db"]["servers"],
            stored["memory"]["clusters"]["db"]["servers"]
        );
    }

    /// Written by the released 0.1.0: a route whose breaker is open for 115 s more, and one that has failed seven times in a row.
    #[test]
    fn what_the_release_before_has_kept_is_read() {
        let handover_state =
            HandoverState::read(include_bytes!("../../tests/stored/state-1.json")).expect("it is read");
        let (registry, there) = (registry(), Moment::from_nanos(3_600_000_000_000));
        let restored_counts = handover_state.restore(&registry, there);
        assert_eq!((restored_counts.breakers, restored_counts.endpoints), (1, 1));
        let settings = breaker::BreakerSettings::default();
        let of = |route: &str| {
            let breaker = registry
                .route(&route.into())
                .breakers
                .writes
                .breaker(&settings, there);
            breaker.report(&settings, there)
        };
        let open = of("broken");
        assert_eq!(
            (open.state, open.cause),
            (BreakerState::Open, Some(BreakerCause::FailureRate))
        );
        assert_eq!(open.until.since(there).as_secs(), 115);
        // The saved state has no start time for the failures, so they count from now.
        assert_eq!(of("row").row, (7, Duration::ZERO));
        assert_eq!(of("well").row, (0, Duration::ZERO));
    }

    #[test]
    fn another_version_is_refused_with_the_reason_and_so_is_nonsense() {
        let refused = |bytes: &[u8]| HandoverState::read(bytes).expect_err("refused").to_string();
        assert_eq!(
            refused(br#"{"version":7,"engine":"steam"}"#),
            "it is of version 7, this binary reads version 1 to 3"
        );
        assert!(refused(b"hello").starts_with("it cannot be read"));
        assert!(refused(br#"{"version":1}"#).contains("missing field"));
        let bytes = lived(Clock::start().now()).write().expect("small");
        let text = String::from_utf8(bytes).expect("JSON");
        for (from, to) in [
            ("\"open\"", "\"ajar\""),
            ("\"openings\":1", "\"openings\":-1"),
            ("\"success\":", "\"failure\":"),
        ] {
            assert!(text.contains(from), "{from} in {text}");
            refused(text.replacen(from, to, 1).as_bytes());
        }
        assert!(refused(&vec![b' '; MOST + 1]).contains("the most is"));
    }

    proptest! {
        /// Corrupted or arbitrary bytes are refused or restored, without a panic.
        #[test]
        fn whatever_arrives_is_refused_or_recalled(
            changes in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(&b"0123456789-e.\"{}[],:nulltrue "[..])), 0..12),
            noise in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let now = Moment::from_nanos(3_600_000_000_000);
            let mut bytes = lived(now).write().expect("small");
            for (at, byte) in changes {
                let at = at.index(bytes.len());
                bytes[at] = byte;
            }
            for bytes in [bytes, noise] {
                if let Ok(handover_state) = HandoverState::read(&bytes) {
                    let registry = registry();
                    handover_state.restore(&registry, now);
                    let again = HandoverState { memory: registry.save(now), ..handover_state };
                    prop_assert!(again.write().is_ok());
                }
            }
        }
    }
}
