//! Services that the mesh follows: entered by the first connection, and dropped when none has come for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use bellwether_remote::discovery::kubernetes::CalledPort;

/// Greatest number of ports that are followed. Each has a watch of its own.
const MAX_FOLLOWED: usize = 1024;

/// The followed Services, by name. Locked once for each outbound connection.
#[derive(Debug, Default)]
pub struct FollowedServices {
    by_name: Mutex<BTreeMap<Arc<str>, Arc<FollowedService>>>,
    /// Notified when the snapshot has to follow a change.
    pub changed: Notify,
}

/// One port of a Service.
#[derive(Debug)]
pub struct FollowedService {
    /// `NAME.NAMESPACE:PORT`
    pub name: Arc<str>,
    /// The port as the last connection found it, and the time at which it was last in use.
    latest: Mutex<(CalledPort, Instant)>,
    /// Start of the last connection.
    called: Mutex<Instant>,
    state: watch::Sender<FollowState>,
    /// With a controller: whether the routes and policies of the Service are in force, once that is decided.
    has_share: watch::Sender<Option<bool>>,
}

/// Progress of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowState {
    /// Its endpoints have been asked for.
    Waiting,
    /// The API server has not named them.
    Failed,
    /// The snapshot has them.
    Ready,
}

impl FollowedServices {
    /// Notes a call. None if too many Services are followed.
    pub(super) fn enter(&self, port: &CalledPort) -> Option<Arc<FollowedService>> {
        let name = format!("{}.{}:{}", port.service, port.namespace, port.number);
        let mut by_name = self.by_name.lock();
        if let Some(known) = by_name.get(&*name) {
            *known.called.lock() = Instant::now();
            let (before, _) = std::mem::replace(&mut *known.latest.lock(), (port.clone(), Instant::now()));
            if before != *port {
                self.changed.notify_one();
            }
            return Some(Arc::clone(known));
        }
        if by_name.len() >= MAX_FOLLOWED {
            return None;
        }
        let service = Arc::new(FollowedService {
            name: name.into(),
            latest: Mutex::new((port.clone(), Instant::now())),
            called: Mutex::new(Instant::now()),
            state: watch::Sender::new(FollowState::Waiting),
            has_share: watch::Sender::new(None),
        });
        by_name.insert(Arc::clone(&service.name), Arc::clone(&service));
        self.changed.notify_one();
        Some(service)
    }

    /// All of them, by name.
    pub fn all(&self) -> Vec<(Arc<str>, CalledPort)> {
        let by_name = self.by_name.lock();
        let all = by_name.values();
        all.map(|service| (Arc::clone(&service.name), service.latest.lock().0.clone()))
            .collect()
    }

    /// True if a connection to this port has begun so lately.
    pub fn was_called_within(&self, name: &str, time: Duration) -> bool {
        self.by_name
            .lock()
            .get(name)
            .is_some_and(|service| service.called.lock().elapsed() < time)
    }

    /// Records progress. A Service that has been ready stays so, with its last endpoints.
    pub fn advance(&self, name: &str, next: FollowState) {
        if let Some(service) = self.by_name.lock().get(name) {
            service.state.send_modify(|state| {
                if *state != FollowState::Ready {
                    *state = next;
                }
            });
        }
    }

    /// Releases the connections that wait for the routes and policies of a Service.
    pub fn note_share(&self, name: &str, is_in_force: bool) {
        if let Some(service) = self.by_name.lock().get(name) {
            service.has_share.send_replace(Some(is_in_force));
        }
    }

    /// Drops the Services that have had no connection for so long, and returns their names.
    pub fn drop_idle(&self, timeout: Duration) -> Vec<Arc<str>> {
        let now = Instant::now();
        let mut by_name = self.by_name.lock();
        let idle = by_name.extract_if(.., |_, service| {
            let (_, used) = &mut *service.latest.lock();
            if Arc::strong_count(service) > 1 {
                *used = now;
            }
            now >= *used + timeout
        });
        idle.map(|(name, _)| name).collect()
    }
}

impl FollowedService {
    pub(super) async fn has_share(&self) -> bool {
        self.has_share
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .is_ok_and(|decided| *decided == Some(true))
    }

    /// Waits for the first answer about the endpoints; false if that is a failure.
    pub(super) async fn is_ready(&self) -> bool {
        let mut states = self.state.subscribe();
        let answered = states.wait_for(|state| *state != FollowState::Waiting).await;
        answered.is_ok_and(|state| *state == FollowState::Ready)
    }
}
