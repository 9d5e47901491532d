//! Refuses changes of the members of a replicated cluster that would lose writes. All functions can **block** on the resolver.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_consistency::copies::CopyStatus;
use bellwether_consistency::register::roster::Places;

use super::copies::place;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics};
use bellwether_config::{Document, advice};
use bellwether_snapshot::Snapshot;
use bellwether_snapshot::replication::{RegisterSettings, ReplicatedCluster, ReplicationMode, respellings};

pub(super) fn check_reload(running: &Snapshot, next: &Snapshot, document: &Document, out: &mut Diagnostics) {
    let (Some(running), Some(next)) = (&running.replication, &next.replication) else {
        return;
    };
    for old in &running.clusters {
        let namesake = next.clusters.iter().find(|new| new.name == old.name);
        let is_renamed = |new: &&Arc<ReplicatedCluster>| {
            !running.clusters.iter().any(|other| other.name == new.name)
                && new.members.iter().any(|member| old.members.contains(member))
        };
        let Some(new) = namesake.or_else(|| next.clusters.iter().find(is_renamed)) else {
            continue;
        };
        let error = match (&old.mode, &new.mode) {
            (ReplicationMode::Copies { queue, .. }, ReplicationMode::Copies { .. }) => {
                let members = queue.report.borrow().members.clone();
                of_copies(&members, new).or_else(|| of_renaming(&members, old, new))
            }
            (ReplicationMode::Registers(before), ReplicationMode::Registers(after)) => {
                of_registers(old, before, new, after)
            }
            _ => None,
        };
        if let Some(error) = error {
            out.push(error.at(place(document, &new.name), ""));
        }
    }
}

/// Objects to a list without any of the endpoints that have the writes so far.
pub(super) fn of_copies(known: &[(Arc<str>, CopyStatus)], cluster: &ReplicatedCluster) -> Option<Diagnostic> {
    let names: Vec<_> = known.iter().map(|(member, _)| Arc::clone(member)).collect();
    let respelt = respellings(&names, &cluster.members);
    let stays = |member: &str| {
        let mut kept = cluster.members.iter().chain(respelt.iter().map(|(old, _)| old));
        kept.any(|kept| **kept == *member)
    };
    let all_have_gaps = known.iter().all(|(_, status)| status.has_gap());
    let sources = known.iter().filter(|(_, status)| status.is_source(all_have_gaps));
    let sources: Vec<&str> = sources.map(|(member, _)| &**member).collect();
    if sources.is_empty() || sources.iter().any(|member| stays(member)) {
        return None;
    }
    let name = &cluster.name;
    let error = Diagnostic::error("E0660", format!("no endpoint of cluster `{name}` would have its writes"))
        .help(format!(
            "keep {} listed beside the new endpoints; copy the data to these, run `bellwether copies {name} accept ENDPOINT` for each, and then remove the old ones",
            sources.join(", ")
        ))
        .note("to begin without the earlier writes, give the cluster another name");
    Some(error)
}

/// Objects to a new name while the queues, which belong to the old one, have contents.
fn of_renaming(
    known: &[(Arc<str>, CopyStatus)],
    old: &ReplicatedCluster,
    new: &ReplicatedCluster,
) -> Option<Diagnostic> {
    let is_behind = |(member, status): &(Arc<str>, CopyStatus)| {
        new.members.contains(member) && (status.is_incomplete || status.late_writes > 0)
    };
    (old.name != new.name && known.iter().any(is_behind)).then(|| {
        let name = &old.name;
        Diagnostic::error(
            "E0660",
            format!("a new name would forget the writes that endpoints of `{name}` lack"),
        )
        .help(format!(
            "rename the cluster when `bellwether copies {name}` shows every endpoint as complete"
        ))
    })
}

/// Objects to the end of a change whose new stores may lack values.
fn not_copied(name: &str, running: &RegisterSettings) -> Diagnostic {
    let help = match running.etcd {
        Some(_) => format!(
            "keep the change until `bellwether stores {name}` shows that the proxy has copied the keys"
        ),
        None => format!(
            "keep the change, read every key once through the proxy, run `bellwether stores {name} copied`, and reload again"
        ),
    };
    Diagnostic::error(
        "E0660",
        format!("the new stores may still lack values of cluster `{name}`"),
    )
    .help(help)
    .note("to go back to the old stores, swap `joining` and `leaving`")
}

/// Objects to other stores, unless they follow the steps of a change.
fn of_registers(
    old: &ReplicatedCluster,
    running: &RegisterSettings,
    new: &ReplicatedCluster,
    next: &RegisterSettings,
) -> Option<Diagnostic> {
    let name = &new.name;
    let prefix = |settings: &RegisterSettings| settings.etcd.as_ref().map(|etcd| etcd.prefix.clone());
    if prefix(running) != prefix(next) {
        return (old.name == new.name).then(|| {
            Diagnostic::error(
                "E0660",
                format!("another `etcd` would hide the values of cluster `{name}`"),
            )
            .help("add a cluster with the new setting, and copy the values through the proxy")
        });
    }
    let respelt = respellings(&old.members, &new.members);
    let stores = |cluster: &ReplicatedCluster, places: Places| -> BTreeSet<String> {
        let listed = cluster
            .members
            .iter()
            .enumerate()
            .filter(|(place, _)| places >> place & 1 == 1);
        let spell = |member| {
            respelt
                .iter()
                .find(|(old, _)| old == member)
                .map_or(member, |(_, new)| new)
        };
        listed.map(|(_, member)| spell(member).to_string()).collect()
    };
    let from = stores(new, next.listed.before);
    let expected = stores(old, running.listed.after);
    let wanted = stores(new, next.listed.after);
    let former = stores(old, running.listed.before);
    if from == expected {
        // The opposite change still needs both majorities.
        let is_early = running.listed.is_change() && wanted != former && !running.allows_end();
        return is_early.then(|| not_copied(name, running));
    }
    // A start can have skipped the copy, and then the change is still open.
    let is_open = (running.stores.lock().roster.as_ref()).is_some_and(|roster| roster.next.is_some());
    if next.listed.is_change() && (from == former || (is_open && wanted == expected)) {
        return None;
    }
    Some(steps(name, &expected, &wanted))
}

/// Refuses a list, with the steps that lead from the `expected` stores to it.
fn steps(name: &str, expected: &BTreeSet<String>, wanted: &BTreeSet<String>) -> Diagnostic {
    let lists = [("joining", wanted - expected), ("leaving", expected - wanted)];
    let keys: Vec<String> = (lists.into_iter())
        .filter(|(_, stores)| !stores.is_empty())
        .map(|(key, stores)| format!("`{key}: [{}]`", Vec::from_iter(stores).join(", ")))
        .collect();
    let help = match keys.is_empty() {
        true => advice!(
            "remove " Remove("joining") " and " Remove("leaving") "; these are the stores already"
        ),
        false => format!(
            "list the old and the new stores under `endpoints`, with {} under `replicate`, on all proxies; follow `bellwether stores {name}` until the keys are copied; then list only the new stores",
            keys.join(" and ")
        ).into(),
    };
    Diagnostic::error(
        "E0660",
        format!("a majority of these stores could lack values of cluster `{name}`"),
    )
    .help(help)
    .note("a store that has moved with its data needs only a restart of the proxy")
}
