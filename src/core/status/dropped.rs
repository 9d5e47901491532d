//! Things that are dropped without a failed request: log lines, spans, mirrored requests, stored results.

use super::counts::PRESENT;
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
    /// The problem that so many dropped things are.
    pub fn finding(&self, count: u64) -> Finding {
        let lost = |noun| format!("The proxy lost {} in the last {PRESENT} s.", counted(count, noun));
        let covered = |cause, title: &str| Finding::new(cause, "process", Impact::Covered, title);
        match self {
            Self::AccessLog => covered("access_log_lost", "Access log lines are being lost")
                .why(lost("line") + " The log's destination is too slow or cannot be written to.")
                .does("Drops log lines so that requests never have to wait for the log.")
                .you("Check that the disk has free space, or check the program that reads the access log."),
            Self::Log => covered("log_lost", "Diagnostic log lines are being lost")
                .why(lost("line") + " Standard error is being read too slowly or cannot be written to.")
                .does("Drops log lines so that requests never have to wait for the log.")
                .you("Check the program that reads the log. You can still see every state change with this command.")
                .command(&["events"]),
            Self::Spans => covered("spans_lost", "Trace spans are being lost")
                .why(lost("span") + " The collector is unreachable, is too slow, or rejects them.")
                .does("Drops these spans and keeps trying to export new ones.")
                .you("Check the collector that is configured in `telemetry.tracing.otlp`. The proxy's \
                    log shows the export error."),
            Self::Mirrored(cluster) => Finding {
                cluster: Some(cluster.clone()),
                may_begin: count >= 3,
                ..Finding::new(
                    "mirror_fails",
                    cluster,
                    Impact::Covered,
                    format!("Mirrored requests to {cluster} are being lost"),
                )
                .why(lost("request") + " The mirror cluster is unreachable, too slow, or at its limit.")
                .does("Serves the original requests as usual.")
                .you(format!("Check that {cluster} is running and can keep up with the traffic."))
            },
            Self::TransactionResults => Finding::new(
                "results_evicted",
                "transactions",
                Impact::Later,
                "Transaction results are being deleted early",
            )
            .why(lost("result") + " The store has reached `max_size`.")
            .does("Executes a request a second time if it carries the idempotency key of a deleted result.")
            .you("Raise `max_size`, or keep results for a shorter time."),
            Self::ByBug => Finding::new(
                "internal_error",
                "process",
                Impact::Refusing,
                "The proxy has internal errors",
            )
            .why(format!("A bug in the proxy caused {} in the last {PRESENT} s.", counted(count, "error")))
            .does("Closes the affected connections and keeps serving the others.")
            .you("Please report this bug, and include the error lines from the proxy's log."),
        }
    }
}
