//! How long a stop takes where the configuration does not say.
//!
//! Docker and most other supervisors kill a process ten seconds after SIGTERM. Kubernetes and systemd wait longer, and there a
//! load balancer may need the whole of `drain.min` to notice the stop. A replacement has no such deadline.

use std::time::Duration;

use bellwether_config::Document;

const SHORT_MIN: Duration = Duration::from_secs(2);
/// Leaves two of the ten seconds for the state file and the logs.
const SHORT_MAX: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StartedBy {
    KubernetesOrSystemd,
    ContainerEngine,
    Other,
}

impl StartedBy {
    fn detect() -> Self {
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        if is_set("KUBERNETES_SERVICE_HOST") || is_set("INVOCATION_ID") {
            Self::KubernetesOrSystemd
        } else if is_set("container") || std::process::id() == 1 {
            Self::ContainerEngine
        } else {
            Self::Other
        }
    }
}

/// `runtime.drain` for a stop of this process.
#[derive(Debug, Clone, Copy)]
pub(super) struct StopTimes {
    pub(super) min: Duration,
    pub(super) max: Duration,
}

impl StopTimes {
    pub(super) fn of(document: &Document) -> Self {
        let drain = &document.effective.runtime.drain;
        let mut times = Self {
            min: drain.min.value,
            max: drain.max.value,
        };
        let started_by = StartedBy::detect();
        // Whoever writes `min` has fitted the stop to the supervisor.
        if drain.min.is_written() || started_by == StartedBy::KubernetesOrSystemd {
            return times;
        }
        times.min = SHORT_MIN;
        if started_by == StartedBy::ContainerEngine && !drain.max.is_written() {
            times.max = SHORT_MAX;
        }
        times
    }
}
