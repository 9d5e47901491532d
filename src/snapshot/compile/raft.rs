//! `fleet.raft`: the client of the voters, and the settings of this proxy if it is one of them.

use std::sync::Arc;

use super::{CompileContext, address, tls};
use bellwether_config::Document;
use bellwether_config::Sp;
use bellwether_config::diagnostic::{Diagnostic, Span};
use bellwether_config::units::OutputPath;
use bellwether_raft::{RaftClient, RaftSettings, VoterSettings};

/// Puts the client into the context, and returns the settings of the voter.
pub(crate) fn voter(cx: &mut CompileContext<'_>) -> Option<VoterSettings> {
    let fleet = cx.document.config.fleet.value.as_ref()?;
    let written = fleet.raft.as_ref()?;
    if let Some(file) = &written.file {
        check_file(file, cx);
    }
    let voters = written
        .voters()
        .map(|(name, at)| (name.value.clone(), address(at).to_string()));
    let (client, server) = tls::mutual("fleet (raft)", &written.tls, cx)?;
    let raft = RaftSettings {
        fleet: fleet.name.value.clone(),
        voters: voters.collect(),
        tls: client,
    };
    let name = written.name.as_ref().map(|name| name.value.clone());
    cx.raft = Some(Arc::new(RaftClient::new(raft.clone(), name.as_deref())));
    Some(VoterSettings {
        name: name?,
        address: address(written.address.as_ref()?),
        file: written.file.as_ref()?.path.clone(),
        tls: server,
        raft,
    })
}

/// Position and description of a change to the identity of the voter, which needs a restart.
pub(crate) fn changed_voter(running: Option<&VoterSettings>, next: &Document) -> Option<(Span, String)> {
    let written = next
        .config
        .fleet
        .value
        .as_ref()
        .and_then(|fleet| fleet.raft.as_ref());
    let wanted = written.and_then(|raft| {
        Some((
            &raft.name.as_ref()?.value,
            address(raft.address.as_ref()?),
            &raft.file.as_ref()?.path,
        ))
    });
    if wanted == running.map(|voter| (&voter.name, voter.address.clone(), &voter.file)) {
        return None;
    }
    let was = running.map_or_else(
        || "this proxy was not a voter".to_owned(),
        |voter| {
            format!(
                "was voter {} at {} with {}",
                voter.name,
                voter.address,
                voter.file.display()
            )
        },
    );
    Some((written.map_or(Span::DEFAULT, |raft| raft.key), was))
}

/// Checks that the file can be created. It is not opened, because a running voter has it locked.
fn check_file(file: &Sp<OutputPath>, cx: &mut CompileContext<'_>) {
    let problem = match file.path.parent() {
        _ if file.path.is_dir() => "this is a directory".to_owned(),
        Some(directory) if !directory.is_dir() => format!("no such directory: {}", directory.display()),
        _ => return,
    };
    cx.out.push(
        Diagnostic::error("E0601", "the file of the voter cannot be created")
            .at(file.span, problem)
            .help("name a file in an existing directory on a local disk"),
    );
}
