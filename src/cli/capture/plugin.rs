//! The chained CNI plugin, which is this executable under another name.
//!
//! Every pod of the node depends on it. So it asks no server, and succeeds even if it cannot install the rules: `capture wait` then
//! holds back that one pod, and shows the reason.

use std::env;
use std::path::Path;
use std::process::ExitCode;

use bellwether_net::capture;
use serde_json::{Value, json};

use super::{enter, kernel_error, pod_rules};
use crate::check::complain;
use crate::client::print;

pub(super) const NAME: &str = "bellwether-cni";
/// The capability for which a runtime passes the annotations of a pod.
const POD_ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
const RULES: &str = "bellwether/capture-rules";
/// Those with chains. The result is only passed on, so their differences do not matter.
pub(super) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Its entry in a list of plugins.
pub(super) fn entry() -> Value {
    json!({ "type": NAME, "capabilities": { POD_ANNOTATIONS: true } })
}

pub(crate) fn is_called() -> bool {
    env::args_os()
        .next()
        .is_some_and(|program| Path::new(&program).ends_with(NAME))
}

pub(crate) fn run() -> ExitCode {
    let Ok(command) = env::var("CNI_COMMAND") else {
        complain("error: this is a CNI plugin, which the container runtime calls with CNI_COMMAND\n");
        return ExitCode::from(2);
    };
    let config: Value = serde_json::from_reader(std::io::stdin().lock()).unwrap_or_default();
    let version = config["cniVersion"].as_str().unwrap_or("1.0.0");
    match (command.as_str(), config.get("prevResult")) {
        ("VERSION", _) => print(&json!({ "cniVersion": version, "supportedVersions": VERSIONS }).to_string()),
        ("ADD", Some(result)) => {
            if let Some(words) = config["runtimeConfig"][POD_ANNOTATIONS][RULES].as_str()
                && let Err(problem) = install(words)
            {
                complain(&format!("{NAME}: {problem}\n"));
            }
            print(&result.to_string())
        }
        ("ADD", None) => {
            const INVALID_CONFIGURATION: u8 = 7;
            let message = format!("{NAME} needs JSON with `prevResult`; put it after the main plugin");
            _ = print(
                &json!({ "cniVersion": version, "code": INVALID_CONFIGURATION, "msg": message }).to_string(),
            );
            ExitCode::FAILURE
        }
        // The rules end with their namespace, and the plugin has no other state.
        _ => ExitCode::SUCCESS,
    }
}

fn install(words: &str) -> Result<(), String> {
    let rules = pod_rules(words)?;
    let namespace = env::var("CNI_NETNS").unwrap_or_default();
    enter(Path::new(&namespace)).map_err(|error| format!("cannot enter CNI_NETNS {namespace:?}: {error}"))?;
    capture::install(&rules).map_err(|error| kernel_error("install", &error))
}
