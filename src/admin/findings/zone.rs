//! Problems and orders that concern a whole zone.

use bellwether_core::status::words::{listed, shell_word};
use bellwether_core::status::{Finding, Impact};

const LAST_RESORT: &str =
    "Sends a new request to a drained zone only if all other endpoints are unhealthy or unreachable.";

/// An operator has drained the zone in all clusters.
pub(super) fn drained(zone: &str) -> Finding {
    Finding::new(
        "zone_drained",
        zone,
        Impact::Covered,
        format!("Zone {zone} is drained"),
    )
    .does(LAST_RESORT)
    .command(&["zone", zone, "undrain"])
}

/// The configuration drains these zones of a cluster.
pub(crate) fn drained_by_setting<'a>(
    cluster: &str,
    zones: impl ExactSizeIterator<Item = &'a str>,
) -> Finding {
    let subject = if zones.len() == 1 { "zone" } else { "zones" };
    let zones = listed(zones.map(str::to_owned), ", ");
    let title = format!("{cluster} is drained from {subject} {zones}");
    let finding = Finding::new("drain_zones", cluster, Impact::Covered, title)
        .why("The cluster's `drain_zones` setting says so.")
        .does(LAST_RESORT)
        .you("Remove the setting when the traffic should return. It does not expire.");
    of_cluster(finding, cluster)
}

/// A cluster goes on using zones that should be drained.
pub(crate) fn drain_refused(cluster: &str) -> Finding {
    let title = format!("{cluster} still uses a zone that should be drained");
    let finding = Finding::new("zone_drain_refused", cluster, Impact::Later, title)
        .why("It has no endpoint in any other zone, not counting backups.")
        .does("Keeps using all of its endpoints, and starts the drain as soon as it has one elsewhere.")
        .you(format!(
            "Start {cluster} in another zone before you shut this one down."
        ));
    of_cluster(finding, cluster)
}

fn of_cluster(mut finding: Finding, cluster: &str) -> Finding {
    finding.cluster = Some(cluster.to_owned());
    finding
}

/// Adds to a problem that all `failing` endpoints are in one zone, which has `all` of the cluster's endpoints.
pub(crate) fn name_zone(finding: &mut Finding, zone: &str, failing: usize, all: usize) {
    let fact = match (failing, all) {
        (1, 1) => format!("The failing endpoint is the only one in zone {zone}."),
        (1, _) => format!("The failing endpoint is one of {all} in zone {zone}."),
        _ => format!("All failing endpoints are in zone {zone}, where {failing} of {all} fail."),
    };
    finding.why = format!("{} {fact}", finding.why.trim_end());
    if failing == all {
        finding.you = format!(
            "{} If the zone itself is in trouble, `bellwether zone {} drain` moves the traffic of all clusters out of it.",
            finding.you,
            shell_word(zone)
        );
    }
}
