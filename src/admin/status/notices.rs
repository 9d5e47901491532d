//! Conditions of the process, its listeners and its certificates.

use std::time::Duration;

use crate::findings::{DueCertificate, Notice, RejectedConnections, hidden_caller};
use bellwether_core::Moment;
use bellwether_core::status::{AccessFileProblem, Dropped, Finding, moved_to_http1};

use super::board::BoardState;
use super::clusters::STARTING;
use crate::agenda::Agenda;
use crate::context::AdminContext;
use bellwether_net::tls::{AcmeCertificates, CertificateFacts, HandshakeFailure};
use bellwether_snapshot::{Listener, Snapshot};
use bellwether_telemetry::ConnectionRejection;

pub(super) fn gather(context: &AdminContext, agenda: &Agenda, state: &mut BoardState) -> Vec<Notice> {
    let snapshot = agenda.snapshot();
    let mut notices: Vec<Notice> = context.kept.status.notices.lock().values().cloned().collect();
    of_process(context, snapshot, state, &mut notices);
    for listener in &snapshot.listeners {
        of_refusals(listener, &mut notices);
        if let Some(tls) = &listener.tls {
            if let Some(acme) = tls.acme() {
                of_acme(&acme, state, &mut notices);
            }
            notices.extend(
                tls.certificates()
                    .iter()
                    .filter_map(|facts| expiring(facts, "listener", &listener.name, state)),
            );
        }
    }
    for (facts, cluster) in agenda.client_certificates() {
        notices.extend(expiring(&facts, "cluster", &cluster.name, state));
    }
    of_copies(snapshot, state, &mut notices);
    of_dropped(context, agenda, state, &mut notices);
    for (zone, shown) in context.kept.zone_drains.all() {
        let until = state.moment(shown.until);
        notices.push(Notice::ZoneDrained {
            zone,
            reason: shown.reason,
            until,
        });
    }
    let overrides = context.kept.overrides.entries.lock();
    notices.extend(
        overrides
            .iter()
            .map(|((cluster, address), entry)| Notice::Drained {
                cluster: cluster.clone(),
                address: address.clone(),
                reason: entry.shown.reason.clone(),
                until: state.moment(entry.shown.until),
            }),
    );
    notices
}

pub(super) fn of_http2(agenda: &Agenda, now: Moment) -> impl Iterator<Item = Finding> {
    let listeners = agenda.snapshot().listeners.iter();
    let full = listeners
        .filter_map(move |listener| listener.metrics.full_connection()?.finding(&listener.name, now));
    let clusters = agenda.clusters();
    full.chain(
        clusters.filter_map(|cluster| Some(moved_to_http1(&cluster.name, &cluster.moved_to_http1()?.label))),
    )
}

pub(super) fn of_capture() -> Option<Finding> {
    bellwether_net::capture::hidden_public_caller().map(hidden_caller)
}

pub(super) fn of_access_files(context: &AdminContext) -> Vec<Finding> {
    let problems = context.kept.status.access_files.lock();
    problems.iter().map(AccessFileProblem::finding).collect()
}

pub(super) fn of_log(snapshot: &Snapshot) -> Option<Finding> {
    let errors = bellwether_telemetry::diagnostics::recurring_errors();
    let masked: Vec<String> = errors
        .iter()
        .map(|text| snapshot.mask.text(text).into_owned())
        .collect();
    bellwether_core::status::recurring_errors(&masked)
}

fn of_process(
    context: &AdminContext,
    snapshot: &Snapshot,
    state: &mut BoardState,
    notices: &mut Vec<Notice>,
) {
    let (process, signs, now) = (context.recorder.process(), context.vitals.reading(), state.now);
    let (lag, throttled) = (signs.lag, signs.throttled);
    notices.extend(
        context
            .vitals
            .score()
            .suspends()
            .then_some(Notice::Unwell { lag, throttled }),
    );
    notices.extend(context.readiness.is_draining().then_some(Notice::Draining));
    let stuck = process.stuck_transactions().into_iter();
    notices.extend(stuck.map(|(route, count)| Notice::StuckTransactions { route, count }));
    if context.started.elapsed().is_ok_and(|uptime| uptime >= STARTING) {
        notices.extend(process.lacks_quorum().then_some(Notice::NoQuorum));
        notices.extend(
            snapshot
                .fleet
                .iter()
                .filter(|store| !store.is_reachable())
                .map(|_| Notice::FleetUnreachable),
        );
    }
    let missing = context.readiness.missing().into_iter().map(|condition| {
        let since = state.awaited.get(&condition).copied().unwrap_or(now);
        (condition, since)
    });
    state.awaited = missing.collect();
    let late = state
        .awaited
        .iter()
        .find(|(_, since)| now.since(**since) >= STARTING)
        .filter(|_| !context.readiness.is_ready());
    notices.extend(late.map(|(condition, _)| Notice::NotReady {
        condition: condition.clone(),
    }));
}

fn of_refusals(listener: &Listener, notices: &mut Vec<Notice>) {
    /// Failed handshakes that are about certificates.
    const MISMATCHES: [HandshakeFailure; 6] = [
        HandshakeFailure::Expired,
        HandshakeFailure::UnknownIssuer,
        HandshakeFailure::Revoked,
        HandshakeFailure::NameNotAllowed,
        HandshakeFailure::BadCertificate,
        HandshakeFailure::RefusedByPeer,
    ];
    let (connections, refusals) = listener.metrics.sample();
    for refusals in refusals {
        let listener = listener.name.to_string();
        let limit = |listener, key| Notice::ConnectionLimit {
            listener,
            key,
            refused: refusals.count,
        };
        notices.push(match refusals.reason {
            ConnectionRejection::Limit => limit(listener, "max_connections"),
            ConnectionRejection::LimitPerIp => limit(listener, "max_connections_per_ip"),
            // Browsers open connections that they never use.
            ConnectionRejection::Timeout => continue,
            reason => Notice::RejectedConnections(RejectedConnections {
                listener,
                kind: refusals.kind,
                is_mismatch: matches!(
                    reason,
                    ConnectionRejection::ProxyProtocol | ConnectionRejection::Loop
                ) || MISMATCHES.iter().any(|failure| failure.as_str() == refusals.kind),
                why: refusals.why,
                rejected: refusals.count,
                connections,
            }),
        });
    }
}

fn of_dropped(context: &AdminContext, agenda: &Agenda, state: &mut BoardState, notices: &mut Vec<Notice>) {
    let mirrors = agenda.clusters().filter_map(|cluster| {
        let total = cluster.metrics.mirrors_lost();
        (total > 0).then(|| (Dropped::Mirrored(cluster.name.to_string()), total))
    });
    let mut known = std::mem::take(&mut state.dropped);
    for (what, total) in context.recorder.process().dropped().into_iter().chain(mirrors) {
        let mut tally = known.remove(&what).unwrap_or_default();
        let count = tally.observe(total);
        state.dropped.insert(what.clone(), tally);
        notices.push(Notice::Dropped { what, count });
    }
}

fn of_copies(snapshot: &Snapshot, state: &BoardState, notices: &mut Vec<Notice>) {
    for (cluster, queue) in snapshot.copy_queues() {
        let members = queue.report.borrow().members.clone();
        for (address, status) in members {
            let (cluster, address) = (cluster.name.to_string(), address.to_string());
            notices.extend(status.oldest.map(|(_, arrived)| Notice::LateWrites {
                cluster: cluster.clone(),
                address: address.clone(),
                count: status.late_writes,
                age: Duration::from_millis(state.date(state.now).saturating_sub(arrived)),
            }));
            notices.extend(
                status
                    .is_incomplete
                    .then_some(Notice::Incomplete { cluster, address }),
            );
        }
    }
}

fn of_acme(acme: &AcmeCertificates, state: &BoardState, notices: &mut Vec<Notice>) {
    for entry in acme.names() {
        let (trouble, is_missing) = (entry.trouble.load_full(), entry.certificate().is_none());
        let is_listed =
            |notice: &Notice| matches!(notice, Notice::CertificateDue(due) if due.name == entry.name);
        if (is_missing || trouble.is_some()) && !notices.iter().any(is_listed) {
            let next_attempt = trouble.as_ref().and_then(|trouble| trouble.next_attempt);
            notices.push(Notice::CertificateDue(DueCertificate {
                name: entry.name.clone(),
                is_missing,
                uses_dns: acme.settings.dns.is_some(),
                error: trouble.map(|trouble| trouble.error.clone()),
                next_attempt: next_attempt.map(|seconds| state.moment(seconds.unsigned_abs())),
                schedule: acme.settings.schedule_file(&entry.name).display().to_string(),
            }));
        }
    }
}

fn expiring(facts: &CertificateFacts, kind: &str, name: &str, state: &BoardState) -> Option<Notice> {
    let until_expiry =
        |from: i64| Duration::from_secs(facts.not_after.saturating_sub(from).max(0).unsigned_abs());
    let (lifetime, left) = (
        until_expiry(facts.not_before),
        until_expiry((state.date(state.now) / 1000).cast_signed()),
    );
    Notice::expires_soon(lifetime, left).then(|| Notice::Certificate {
        file: facts.file.display().to_string(),
        owner: format!("{kind} {name}"),
        lifetime,
        left,
    })
}
