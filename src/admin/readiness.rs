//! Readiness for traffic: the proxy waits for nothing, accepts connections, and is not draining.
//!
//! `app` reports missing conditions in words for operators, and `/readyz` repeats them. A process that is not ready is
//! still alive: while it waits or drains, it must not be restarted.
//!
//! The start of a pod waits for `/startupz`. That gives up on other servers after a while, so that one broken service does not
//! keep all its callers from starting. For the same reason the readiness of a sidecar, which is that of its pod, gives up too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Time after which a start no longer waits for conditions that are not required.
const START_PATIENCE: Duration = Duration::from_secs(10);

/// Missing conditions, and the state of the drain. Ready at first, so conditions must be added before the proxy serves.
#[derive(Debug, Default)]
pub struct Readiness {
    inner: Mutex<ReadinessState>,
}

#[derive(Debug, Default)]
struct ReadinessState {
    /// Missing conditions, with the number of tasks that wait for each.
    waiting: BTreeMap<String, u32>,
    /// The same for those that only a probe of their own asks about.
    noted: BTreeMap<String, u32>,
    /// Number of the missing conditions that a start cannot do without.
    required: usize,
    /// Number of those for which it waits a while.
    wanted: usize,
    /// True if readiness waits for those no longer than the start does.
    is_impatient: bool,
    /// Never becomes false again.
    has_started: bool,
    draining: bool,
    /// What has to happen before the proxy accepts connections again.
    not_accepting: Option<&'static str>,
}

/// A missing condition. Dropping this value reports it as met or no longer needed.
#[derive(Debug)]
#[must_use = "what is dropped is not waited for"]
pub struct Awaited {
    readiness: Arc<Readiness>,
    what: String,
    need: StartNeed,
}

/// Meaning of a condition for the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StartNeed {
    Required,
    Wanted,
    None,
    /// Neither the start nor readiness waits for it.
    Noted,
}

impl ReadinessState {
    const fn conditions(&mut self, need: StartNeed) -> &mut BTreeMap<String, u32> {
        match need {
            StartNeed::Noted => &mut self.noted,
            StartNeed::Required | StartNeed::Wanted | StartNeed::None => &mut self.waiting,
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        let mut state = self.readiness.inner.lock();
        state.required -= usize::from(self.need == StartNeed::Required);
        state.wanted -= usize::from(self.need == StartNeed::Wanted);
        let waiting = state.conditions(self.need);
        if let Some(count) = waiting.get_mut(&self.what) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(&self.what);
            }
        }
    }
}

impl Readiness {
    /// Adds a condition, for example `cluster app: first discovery answer`. The proxy is not ready until the returned
    /// value is dropped. A start waits for it at most ten seconds.
    pub fn wait_for(this: &Arc<Self>, what: impl Into<String>) -> Awaited {
        Self::add(this, what.into(), StartNeed::Wanted)
    }

    /// Like [`Readiness::wait_for`], unless the proxy has started already.
    pub fn wait_at_start(this: &Arc<Self>, what: impl Into<String>) -> Option<Awaited> {
        let has_started = this.inner.lock().has_started;
        (!has_started).then(|| Self::wait_for(this, what))
    }

    /// Adds a condition without which the proxy is neither ready nor started.
    pub fn require(this: &Arc<Self>, what: impl Into<String>) -> Awaited {
        Self::add(this, what.into(), StartNeed::Required)
    }

    /// Adds the condition that the application, which starts after the proxy, accepts connections on this port.
    pub fn wait_for_port(this: &Arc<Self>, port: u16) -> Awaited {
        Self::add(this, port_condition(port), StartNeed::None)
    }

    /// Notes that this port of the application is closed, which leaves the proxy ready.
    pub fn note_closed_port(this: &Arc<Self>, port: u16) -> Awaited {
        Self::add(this, port_condition(port), StartNeed::Noted)
    }

    /// True if this port of the application was closed at its last test.
    pub(crate) fn is_port_closed(&self, port: u16) -> bool {
        let state = self.inner.lock();
        let condition = port_condition(port);
        state.waiting.contains_key(&condition) || state.noted.contains_key(&condition)
    }

    fn add(this: &Arc<Self>, what: String, need: StartNeed) -> Awaited {
        let mut state = this.inner.lock();
        *state.conditions(need).entry(what.clone()).or_default() += 1;
        state.required += usize::from(need == StartNeed::Required);
        state.wanted += usize::from(need == StartNeed::Wanted);
        Awaited {
            readiness: Arc::clone(this),
            what,
            need,
        }
    }

    /// True from the moment at which the application may start, in a proxy that has run for `uptime`.
    pub(crate) fn has_started(&self, uptime: Duration) -> bool {
        let mut state = self.inner.lock();
        state.has_started |= state.required == 0 && (state.wanted == 0 || uptime >= START_PATIENCE);
        state.has_started
    }

    /// Ends the wait for other servers in a sidecar that has run for `uptime`. To be called every second.
    pub fn limit_patience(&self, is_sidecar: bool, uptime: Duration) {
        self.inner.lock().is_impatient = is_sidecar && uptime >= START_PATIENCE;
    }

    /// Sets whether the proxy is draining.
    pub fn set_draining(&self, draining: bool) {
        self.inner.lock().draining = draining;
    }

    /// Sets what has to happen before the proxy accepts connections again, or none if it does. A start does not wait for this.
    pub fn set_not_accepting(&self, condition: Option<&'static str>) {
        self.inner.lock().not_accepting = condition;
    }

    /// True if the proxy is draining.
    pub fn is_draining(&self) -> bool {
        self.inner.lock().draining
    }

    /// True if the proxy is ready for traffic.
    pub fn is_ready(&self) -> bool {
        let mut inner = self.inner.lock();
        inner.has_started |= inner.waiting.is_empty();
        let excused = if inner.is_impatient { inner.wanted } else { 0 };
        let missing: u32 = inner.waiting.values().sum();
        missing as usize == excused && !inner.draining && inner.not_accepting.is_none()
    }

    /// Missing conditions. Can be empty while the proxy drains.
    pub(crate) fn missing(&self) -> Vec<String> {
        self.inner.lock().waiting.keys().cloned().collect()
    }

    /// All that readiness waits for: the missing conditions, and whatever keeps the proxy from accepting connections.
    pub(crate) fn waiting_for(&self) -> Vec<String> {
        let mut all = self.missing();
        all.extend(self.inner.lock().not_accepting.map(str::to_owned));
        all
    }
}

fn port_condition(port: u16) -> String {
    format!("port {port} of the application")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_gives_up_on_discovery_but_not_on_the_identity() {
        let readiness = Arc::new(Readiness::default());
        let identity = Readiness::require(&readiness, "identity");
        let _discovery = Readiness::wait_for(&readiness, "discovery");
        assert!(!readiness.has_started(START_PATIENCE));
        drop(identity);
        assert!(!readiness.has_started(START_PATIENCE / 2));
        assert!(readiness.has_started(START_PATIENCE) && !readiness.is_ready());
        let _lost = Readiness::require(&readiness, "identity");
        assert!(readiness.has_started(START_PATIENCE));
    }

    #[test]
    fn only_a_sidecar_becomes_ready_without_discovery() {
        let readiness = Arc::new(Readiness::default());
        let _discovery = Readiness::wait_for(&readiness, "discovery");
        for (is_sidecar, uptime, is_ready) in [
            (false, START_PATIENCE, false),
            (true, START_PATIENCE / 2, false),
            (true, START_PATIENCE, true),
        ] {
            readiness.limit_patience(is_sidecar, uptime);
            assert_eq!(readiness.is_ready(), is_ready);
        }
        let _port = Readiness::wait_for_port(&readiness, 80);
        assert!(!readiness.is_ready());
    }

    #[test]
    fn ready_means_nothing_is_missing_and_we_stay() {
        let readiness = Arc::new(Readiness::default());
        assert!(readiness.is_ready());
        let first = Readiness::wait_for(&readiness, "cluster app: first discovery answer");
        let again = Readiness::wait_for(&readiness, "cluster app: first discovery answer");
        let leader = Readiness::wait_for(&readiness, "cluster db: first leader probe");
        drop((first, leader));
        assert_eq!(readiness.missing(), ["cluster app: first discovery answer"]);
        assert!(!readiness.is_ready());
        drop(again);
        assert!(readiness.is_ready());
        readiness.set_draining(true);
        assert!(!readiness.is_ready() && readiness.is_draining() && readiness.missing().is_empty());
        readiness.set_draining(false);
        assert!(readiness.is_ready());
    }
}
