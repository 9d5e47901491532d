//! What the controller gives to the sidecars of a mesh. They run on ordinary configuration files, all in one folder.

pub(crate) mod annotations;
mod file;
mod identity;
mod inject;
mod leaders;
pub(crate) mod services;
mod unprotected;

use std::collections::BTreeMap;

pub use crate::policy::egress::is_single_host;
pub use bellwether_remote::discovery::kubernetes::Pod;

pub use self::annotations::INJECTED;
pub use self::file::{Additions, Defaults, SidecarFiles};
pub use self::identity::{IDENTITY_WANTED, Identity};
pub use self::inject::checks::{check_pod, check_workload};
pub use self::inject::leaving::{check_namespace_leaving, check_workload_leaving};
pub use self::inject::{Injector, PodFacts};
pub use self::leaders::{LeaderPolicy, ORDERS};
pub use self::services::Services;
pub use self::unprotected::is_unprotected;
use crate::translation::File;

/// By name. Names consist of `a-z`, `0-9`, `-` and `.`, and never come from an object.
pub type Files = BTreeMap<String, File>;

/// Reads the manifest of a pod, in YAML or JSON.
///
/// # Errors
/// It is no pod with a namespace.
pub fn read_pod(text: &str) -> Result<Pod, String> {
    let json = bellwether_config::yaml::values("the pod", text)?;
    let pod: Pod = serde_json::from_value(json).map_err(|error| error.to_string())?;
    match pod.namespace() {
        "" => Err("the pod needs `metadata.namespace`".to_owned()),
        _ => Ok(pod),
    }
}
