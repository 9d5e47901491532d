//! The task that gets and renews certificates by ACME.
//!
//! It takes the names from the current snapshot, so a reload never interrupts an order. Files are polled instead of
//! watched, because a folder that several machines share sends no events.

mod order;
mod renew;
mod storage;
mod transport;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::ChallengeType;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::control_cx::ControlContext;
use bellwether_admin::AdminContext;
use bellwether_net::Address;
use bellwether_net::tls::AcmeTrouble;
use bellwether_snapshot::{Action, Listener, Snapshot};
use bellwether_telemetry::{EventDetails, EventKind};
use renew::{NameRenewal, RenewalState};

/// Interval at which the files of a name are read while its certificate is missing or due.
const WHILE_DUE: Duration = Duration::from_secs(1);
/// The same interval at other times.
const WHILE_CURRENT: Duration = Duration::from_secs(60);

/// Task for the ACME certificates of all listeners.
pub(super) struct AcmeTask {
    pub(super) control_cx: ControlContext,
    pub(super) admin: Arc<AdminContext>,
    /// Notified when a listener has a new certificate.
    pub(super) changed: Arc<Notify>,
}

impl AcmeTask {
    /// Runs until the process ends.
    pub(super) async fn run(self) {
        loop {
            self.serve_generation(self.control_cx.cell.load().generation)
                .await;
        }
    }

    /// Runs until the configuration changes.
    async fn serve_generation(&self, generation: u64) {
        let mut listeners = Vec::new();
        let snapshot = self.control_cx.cell.load();
        for listener in &snapshot.listeners {
            let acme = listener.tls.as_ref().and_then(|tls| tls.acme());
            listeners.extend(acme.map(|acme| (acme, challenges(listener, &snapshot), HashMap::new())));
        }
        // A snapshot that is held keeps the state of removed endpoints alive.
        drop(snapshot);
        let is_current = || self.control_cx.cell.load().generation == generation;
        while is_current() {
            for (acme, challenges, next_reads) in &mut listeners {
                for entry in acme.names() {
                    let is_due = next_reads.get(&entry.name).is_none_or(|at| *at <= Instant::now());
                    // The authority may not reach a draining proxy, and the refusal would pause the next process too.
                    if is_due && is_current() && !self.admin.readiness.is_draining() {
                        let renewal = NameRenewal {
                            settings: &acme.settings,
                            entry,
                            challenges,
                        };
                        let wait = self.renew(&renewal).await;
                        next_reads.insert(entry.name.clone(), Instant::now() + wait);
                    }
                }
            }
            tokio::time::sleep(WHILE_DUE).await;
        }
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

/// Challenges that can be answered for a listener, the more promising one first. Ports only decide the order, because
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
