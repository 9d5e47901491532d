//! The task that gets and renews certificates by ACME.
//!
//! It takes the names from the current snapshot, so a reload never interrupts an order. Files are polled instead of
//! watched, because a folder that several machines share sends no events.
//!
//! Invariant: no name waits for the order of another. Their futures share one task, so at most one of them blocks a thread
//! on the file system.

mod dns;
mod order;
mod renew;
mod storage;
mod transport;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use instant_acme::ChallengeType;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use bellwether_admin::AdminContext;
use bellwether_net::Address;
use bellwether_net::tls::{AcmeCertificates, AcmeTrouble};
use bellwether_snapshot::control::ControlContext;
use bellwether_snapshot::{Action, Listener, Snapshot};
use bellwether_telemetry::{EventDetails, EventKind};
use renew::{NameRenewal, RenewalState};

/// Interval at which the files of a name are read while its certificate is missing or due.
const WHILE_DUE: Duration = Duration::from_secs(1);
/// The same interval at other times.
const WHILE_CURRENT: Duration = Duration::from_secs(60);
/// Names that may turn to an authority within [`WHILE_DUE`]. Authorities limit the rate of requests, so starts are limited,
/// and not the orders that run: those that hang would use up such a limit.
const STARTS: usize = 4;

/// Task for the ACME certificates of all listeners.
pub(super) struct AcmeTask {
    pub(super) control_cx: ControlContext,
    pub(super) admin: Arc<AdminContext>,
    /// Notified when a listener has a new certificate.
    pub(super) changed: Arc<Notify>,
}

/// A listener with ACME, in one generation of the configuration.
struct AcmeListener {
    acme: Arc<AcmeCertificates>,
    challenges: &'static [ChallengeType],
    /// Names that have had a turn.
    turns: HashMap<String, Turn>,
}

enum Turn {
    Running,
    NextAt(Instant),
}

impl AcmeTask {
    /// Runs until the process ends.
    pub(super) async fn run(self) {
        let (task, starts) = (&self, &Semaphore::new(0));
        let mut running = FuturesUnordered::new();
        let (mut generation, mut listeners) = self.listeners();
        loop {
            if self.control_cx.cell.load().generation != generation {
                // Orders of the old generation go on, and their locks keep the new one from repeating them.
                (generation, listeners) = self.listeners();
            }
            starts.add_permits(STARTS - starts.available_permits());
            // The authority may not reach a draining proxy, and the refusal would pause the next process too.
            let is_draining = self.admin.readiness.is_draining();
            for (index, listener) in listeners.iter_mut().enumerate().filter(|_| !is_draining) {
                for entry in listener.acme.names() {
                    match listener.turns.get(&entry.name) {
                        Some(Turn::Running) => continue,
                        Some(Turn::NextAt(at)) if *at > Instant::now() => continue,
                        _ => listener.turns.insert(entry.name.clone(), Turn::Running),
                    };
                    let acme = Arc::clone(&listener.acme);
                    let entry = Arc::clone(entry);
                    let challenges = listener.challenges;
                    running.push(async move {
                        let renewal = NameRenewal {
                            settings: &acme.settings,
                            entry: &entry,
                            challenges,
                            starts,
                        };
                        (generation, index, entry.name.clone(), task.renew(&renewal).await)
                    });
                }
            }
            let next_round = Instant::now() + WHILE_DUE;
            while let Ok(Some((begun_in, index, name, wait))) =
                tokio::time::timeout_at(next_round, running.next()).await
            {
                if begun_in == generation {
                    listeners[index]
                        .turns
                        .insert(name, Turn::NextAt(Instant::now() + wait));
                }
            }
            tokio::time::sleep_until(next_round).await;
        }
    }

    /// The current generation and its listeners. A snapshot that is held would keep the state of removed endpoints alive.
    fn listeners(&self) -> (u64, Vec<AcmeListener>) {
        let snapshot = self.control_cx.cell.load();
        let listeners = snapshot.listeners.iter().filter_map(|listener| {
            Some(AcmeListener {
                acme: listener.tls.as_ref()?.acme()?,
                challenges: challenges(listener, &snapshot),
                turns: HashMap::new(),
            })
        });
        (snapshot.generation, listeners.collect())
    }

    /// Does what is due for a name, reports changes, and returns the time for which nothing more is due.
    async fn renew(&self, renewal: &NameRenewal<'_>) -> Duration {
        let entry = renewal.entry;
        let before = entry.certificate();
        let (mut wait, trouble) = match Box::pin(renewal.run()).await {
            Ok(RenewalState::Current(left)) => {
                (Duration::from_secs(left.unsigned_abs()).min(WHILE_CURRENT), None)
            }
            Ok(RenewalState::Due(trouble)) => (Duration::ZERO, trouble),
            Err(error) => (
                Duration::ZERO,
                Some(AcmeTrouble {
                    error,
                    next_attempt: None,
                }),
            ),
        };
        if let Some(trouble) = &trouble
            && entry.trouble.load().as_deref() != Some(trouble)
        {
            tracing::warn!(name = entry.name, error = trouble.error, "no new certificate");
        }
        entry.trouble.store(trouble.map(Arc::new));
        if entry.certificate().as_ref().map(Arc::as_ptr) != before.as_ref().map(Arc::as_ptr) {
            tracing::info!(name = entry.name, "a new certificate is in use");
            self.control_cx.events.push(EventDetails {
                kind: EventKind::Certificate,
                subject: entry.name.clone(),
                from: String::new(),
                to: "certificate issued".to_owned(),
                reason: "acme".to_owned(),
                evidence: String::new(),
                generation: self.control_cx.cell.load().generation,
            });
            self.changed.notify_one();
            // The suggested time of its renewal is requested next.
            wait = Duration::ZERO;
        }
        wait
    }
}

/// Challenges that listeners can answer for a listener, the more promising one first. Ports only decide the order, because
/// containers and load balancers map 80 and 443 to others.
fn challenges(listener: &Listener, snapshot: &Snapshot) -> &'static [ChallengeType] {
    let has_port =
        |listener: &Listener, wanted| matches!(listener.address, Address::Tcp { port, .. } if port == wanted);
    let answers = |plain: &&Arc<Listener>| {
        let first = plain
            .routes
            .first()
            .and_then(|index| snapshot.routes.get(*index as usize));
        plain.tls.is_none() && first.is_some_and(|route| matches!(route.action, Action::AcmeChallenge(_)))
    };
    let mut plain = snapshot.listeners.iter().filter(answers).peekable();
    if plain.peek().is_none() {
        &[ChallengeType::TlsAlpn01]
    } else if has_port(listener, 443) && !plain.any(|plain| has_port(plain, 80)) {
        &[ChallengeType::TlsAlpn01, ChallengeType::Http01]
    } else {
        &[ChallengeType::Http01, ChallengeType::TlsAlpn01]
    }
}
