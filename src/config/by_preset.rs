//! Defaults of a route that come from the preset of its cluster, so that no preset is less safe than going direct.

use super::cluster::Cluster;
use super::leader::Preset;
use super::policy::Policy;

/// Completes the policy of a route to `cluster`. Nothing that is written changes.
pub(crate) fn complete(policy: &mut Policy, cluster: &Cluster) {
    if cluster.service.is_some() {
        super::effective::keep_only_written_timeouts(policy);
    }
    // A blocking query waits for up to ten minutes.
    if cluster.preset() == Some(Preset::Consul) && !policy.timeout.is_written() {
        policy.timeout.value = None;
    }
}
