//! A sidecar that cannot show a public caller's address, so that the application takes the caller for its own pod.

use std::fmt::Display;

use bellwether_core::status::{Finding, Impact};

/// The problem for `status`, given the address of such a caller.
#[must_use]
pub(crate) fn hidden_caller(caller: impl Display) -> Finding {
    let title = "The application sees public callers as its own pod";
    Finding::new("caller_hidden", "capture", Impact::Later, title)
        .why(format!(
            "The capture rules cannot show the address of {caller}. They were installed by an older version, before the pod had \
             its address, or with `--host-network`, or the kernel lacks `nft_nat`."
        ))
        .does("Connects to the application from the pod's address, which an IP allowlist in the application may admit.")
        .you(
            "Upgrade the CNI agent if you use it, and recreate the pod. Otherwise exclude the port from capture, or move the \
             allowlist into the proxy's `allow`.",
        )
}
