//! Paths that the access rules and the router both know.

/// Path of the liveness probe.
pub(super) const LIVEZ: &str = "/livez";
/// Path of the readiness probe.
pub(super) const READYZ: &str = "/readyz";
/// Path of the startup probe.
pub(super) const STARTUPZ: &str = "/startupz";
/// Path for heartbeats.
pub(super) const HEARTBEAT: &str = "/v1/heartbeat";
/// Beginning of the paths at which endpoints ask whether they lead.
pub(super) const LEADS: &str = "/v1/leads/";
/// Beginning of the paths at which services ask for the state of a transaction.
pub(super) const DECISIONS: &str = "/v1/transactions/";

/// Path of the metrics for this value of the configuration. A path that is already in use would cause a panic in the
/// router, so it is replaced by the default; the check of the configuration refuses most of them.
pub(super) fn metrics_path(written: &str) -> &str {
    let taken = [LIVEZ, READYZ, STARTUPZ, "/", "/quitquitquit", HEARTBEAT].contains(&written)
        || written.starts_with("/api/")
        || written.starts_with(LEADS)
        || written.starts_with(DECISIONS)
        || !written.starts_with('/')
        || written.contains(['{', '}', '*', ':']);
    if taken { "/metrics" } else { written }
}
