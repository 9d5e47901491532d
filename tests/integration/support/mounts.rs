//! Private mounts for a process under test. They need user namespaces, which many containers and some distributions forbid.

use std::process::{Command, Stdio};

/// A command that runs its arguments in user and mount namespaces of their own.
pub(super) fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command
        .stdin(Stdio::null())
        .args(["--user", "--map-root-user", "--mount"]);
    command
}

/// Tries a mount, because a security profile can allow the namespace and still forbid mounting in it.
pub(crate) fn are_allowed() -> bool {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let probe = unshare()
        .args(["mount", "-t", "tmpfs", "tmpfs"])
        .arg(folder.path())
        .output();
    probe.is_ok_and(|probe| probe.status.success())
}

/// Reports a skipped test in the form that `ci/test.sh` collects.
pub(crate) fn left_out() {
    eprintln!(
        "left out: a small disk, a mock control group or a private /etc needs mounts in a user namespace"
    );
}
