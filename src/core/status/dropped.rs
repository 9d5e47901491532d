//! Things that are dropped without a failed request: log lines, spans, mirrored requests, stored results.

use super::facts::PRESENT;
use super::finding::{Finding, Impact};
use super::words::counted;

/// Increase of a counter in the last [`PRESENT`] seconds.
#[derive(Debug, Default)]
pub struct Tally {
    totals: [u64; PRESENT as usize],
}

impl Tally {
    /// Takes the value of the counter, once a second, and returns its recent increase.
    pub fn observe(&mut self, total: u64) -> u64 {
        self.totals.rotate_right(1);
        total.saturating_sub(std::mem::replace(&mut self.totals[0], total))
    }
}

/// Kind of thing that was dropped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dropped {
    /// Lines of the access log.
    AccessLog,
    /// Lines of the diagnostic log.
    Log,
    /// Spans of traces.
    Spans,
    /// Copies of requests for the mirror cluster with this name.
    Mirrored(String),
    /// Results of transactions, before their time.
    TransactionResults,
    /// Connections or other work, because of a bug.
    ByBug,
}

impl Dropped {
    pub(super) fn finding(&self, count: u64) -> Finding {
        let lost = |noun| format!("{} lost in the last {PRESENT} s.", counted(count, noun));
        let covered = |cause, title: &str| Finding::new(cause, "process", Impact::Covered, title);
        match self {
            Self::AccessLog => covered("access_log_lost", "Lines of the access log are lost")
                .why(lost("line") + " The output is too slow, or cannot be written.")
                .does("Drops lines, so that no request waits for the log.")
                .you("Check the free space of the disk, or the program that reads the output."),
            Self::Log => covered("log_lost", "Lines of the proxy's log are lost")
                .why(lost("line") + " Standard error is read too slowly, or cannot be written.")
                .does("Drops lines, so that no request waits for the log.")
                .you("Check the program that reads the log. The events have the changes of state.")
                .command(&["events"]),
            Self::Spans => covered("spans_lost", "Spans of traces are lost")
                .why(lost("span") + " The collector is unreachable, too slow, or refuses them.")
                .does("Drops spans, and keeps trying to export new ones.")
                .you("Check the collector of `telemetry.tracing.otlp`. The log has its error."),
            Self::Mirrored(cluster) => Finding {
                cluster: Some(cluster.clone()),
                may_begin: count >= 3,
                ..Finding::new(
                    "mirror_fails",
                    cluster,
                    Impact::Covered,
                    format!("Mirrored requests to {cluster} are lost"),
                )
                .why(lost("request") + " The mirror is unreachable, too slow, or at its limit.")
                .does("Serves the original requests as usual.")
                .you(format!("Check that {cluster} runs and keeps up."))
            },
            Self::TransactionResults => Finding::new(
                "results_evicted",
                "transactions",
                Impact::Later,
                "Results of transactions are deleted early",
            )
            .why(lost("result") + " The store has reached `max_size`.")
            .does("Executes a request again if it comes with the key of a deleted result.")
            .you("Raise `max_size`, or keep results for a shorter time."),
            Self::ByBug => Finding::new(
                "internal_error",
                "process",
                Impact::Refusing,
                "The proxy has internal errors",
            )
            .why(format!("{} in the last {PRESENT} s.", counted(count, "error")))
            .does("Closes the affected connections, and serves the others.")
            .you("Please report it, with the lines of the log."),
        }
    }
}
