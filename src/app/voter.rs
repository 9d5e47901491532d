//! Start of the Raft voter of this proxy, and reports about its state.

use std::sync::Arc;

use super::sockets::Sockets;
use super::worker::Parts;
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_raft::{Voter, VoterChange, VoterFileError, VoterSettings};
use bellwether_snapshot::compile::Plan;
use bellwether_telemetry::{EventDetails, EventKind};

/// Starts the voter if this proxy is one. The reason of an error is added to the diagnostics.
pub(super) fn open(
    plan: &Plan,
    sockets: &mut Sockets,
    parts: &Parts,
    document: &Document,
    diagnostics: &mut Diagnostics,
) -> Result<Option<Voter>, ()> {
    let voter = plan
        .voter
        .as_ref()
        .map(|settings| start(settings, sockets, parts, document));
    voter.transpose().map_err(|problem| diagnostics.push(*problem))
}

/// Opens the listener and the file of the voter, and starts it. **Blocks.**
fn start(
    settings: &VoterSettings,
    sockets: &mut Sockets,
    parts: &Parts,
    document: &Document,
) -> Result<Voter, Box<Diagnostic>> {
    let written = document
        .config
        .fleet
        .value
        .as_ref()
        .and_then(|fleet| fleet.raft.as_ref());
    let socket = sockets.single("raft", &settings.address).map_err(|error| {
        let at = written
            .and_then(|raft| raft.address.as_ref())
            .map_or(Span::DEFAULT, |address| address.span);
        Diagnostic::error(
            "E0603",
            format!("the voter cannot listen on {}: {error}", settings.address),
        )
        .at(at, "write an address of this machine with a free port")
    })?;
    match Voter::prepare(settings) {
        // The proxy can serve without its voter, which tries again by itself.
        Ok(()) | Err(VoterFileError::Disk(_)) => {}
        // The previous process closes the file when this one is ready.
        Err(VoterFileError::Locked) if sockets.inherited.is_some() => {}
        Err(error) => {
            let at = written
                .and_then(|raft| raft.file.as_ref())
                .map_or(Span::DEFAULT, |file| file.span);
            let help = format!(
                "each voter needs a writable file of its own; if this one is damaged, delete it, start the proxy, and run `bellwether fleet replace {}`",
                settings.name
            );
            return Err(Diagnostic::error("E0609", "the file of the voter cannot be used")
                .at(at, error.to_string())
                .help(help)
                .into());
        }
    }
    parts.metrics.set_voter_up(false);
    Voter::start(
        settings.clone(),
        socket,
        Box::new(reporter(settings.name.clone(), parts)),
    )
    .map(|(voter, thread)| {
        bellwether_telemetry::threads::detach(thread);
        voter
    })
    .map_err(|error| Diagnostic::error("E0609", format!("the voter could not be started: {error}")).into())
}

/// Reports each change in the log, as an event and in the metrics.
fn reporter(name: String, parts: &Parts) -> impl FnMut(&VoterChange) + Send + use<> {
    let (cell, events, metrics) = (
        Arc::clone(&parts.cell),
        Arc::clone(&parts.events),
        Arc::clone(&parts.metrics),
    );
    let mut before = String::new();
    move |VoterChange { state, problem }| {
        match problem {
            Some(problem) => tracing::warn!(name, state, problem, "voter"),
            None => tracing::info!(name, state, "voter"),
        }
        metrics.set_voter_up(problem.is_none());
        events.push(EventDetails {
            kind: EventKind::Fleet,
            subject: format!("voter {name}"),
            from: std::mem::replace(&mut before, state.clone()),
            to: state.clone(),
            reason: "raft".to_owned(),
            evidence: problem.clone().unwrap_or_default(),
            generation: cell.load().generation,
        });
    }
}
