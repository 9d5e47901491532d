//! Evidence against an endpoint: its kinds, their consequences, and their words in logs and events.

use std::fmt;
use std::time::Duration;

use crate::ejection;
use crate::operation::OperationId;

/// Way in which a request was not served that may be the nature of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Trouble {
    /// The response is overdue, for a page that is known to be quick.
    #[default]
    Silence,
    /// The same for any other page, which may be a long poll. That counts only where siblings get the same requests,
    /// and once for each page.
    LongWait(OperationId),
    /// A failure, where a key decides which endpoint gets a request.
    Failure,
    /// The same for [`super::FailureStage::RefusedBehind`].
    Refusal,
}

impl Trouble {
    /// Trouble of an overdue response.
    #[must_use]
    pub(crate) const fn overdue(page: OperationId, is_quicker: bool) -> Self {
        if is_quicker {
            Self::Silence
        } else {
            Self::LongWait(page)
        }
    }

    pub(super) const fn is_long_wait(self) -> bool {
        matches!(self, Self::LongWait(_))
    }

    pub(super) const fn is_overdue(self) -> bool {
        matches!(self, Self::Silence | Self::LongWait(_))
    }

    fn write(self, f: &mut fmt::Formatter<'_>, which: fmt::Arguments<'_>, usual: f64) -> fmt::Result {
        let what = match self {
            Self::Silence | Self::LongWait(_) => "got no response in time",
            Self::Failure => "failed",
            Self::Refusal => "were refused behind its sidecar",
        };
        write!(f, "{which} {what}, usually up to {:.2} %", usual * 100.0)
    }
}

/// Evidence against an endpoint, with the numbers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OutlierEvidence {
    /// Failed connections in a row.
    Connections {
        /// Number of failures.
        count: u32,
        /// Number from which on they are too many.
        threshold: u32,
    },
    /// Gateway errors in a row.
    GatewayErrors {
        /// Number of failures.
        count: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Truncated or missing responses in a row.
    LocalErrors {
        /// Number of failures.
        count: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// 5xx in a row.
    ServerErrors {
        /// Number of failures.
        count: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Failures in a row whose retries on other endpoints succeeded.
    Retried {
        /// Number of failures.
        count: u32,
    },
    /// Connections in a row that the endpoint's sidecar could not make.
    RefusedBehind {
        /// Number of failures.
        count: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Failures of any kind in a row.
    Streak {
        /// Number of failures.
        count: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Requests in a row, spread over time, that were not served.
    Unserved {
        /// Trouble of the last of them.
        trouble: Trouble,
        /// Number of requests.
        count: u32,
        /// Share of such requests on the other endpoints.
        others: f64,
    },
    /// Far more requests that were not served than on the other endpoints.
    PartlyUnserved {
        /// Trouble of the last of them.
        trouble: Trouble,
        /// Number of such requests.
        count: u32,
        /// All attempts.
        total: u32,
        /// Share of such requests on the other endpoints.
        others: f64,
    },
    /// Too large a share of failures in the window.
    FailureRate {
        /// Failed attempts.
        failed: u32,
        /// All attempts.
        total: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Failures of most of the last attempts, which the other endpoints' share does not explain.
    Surge {
        /// Failed attempts.
        failed: u32,
        /// Number of last attempts that were looked at.
        total: u32,
        /// Share of failures on the other endpoints.
        others: f64,
    },
    /// Slower responses than those of the others.
    Latency {
        /// 90th percentile of the endpoint.
        p90: Duration,
        /// Median of the others' 90th percentiles.
        others: Duration,
        /// Limit above which a response counts as slow: a slower probe has not passed.
        bound: Duration,
        /// Factor that was exceeded.
        factor: f64,
    },
}

impl OutlierEvidence {
    /// Name of the detector in metrics.
    #[must_use]
    pub const fn detector(&self) -> &'static str {
        match self {
            Self::Connections { .. } | Self::LocalErrors { .. } | Self::RefusedBehind { .. } => {
                "consecutive_local"
            }
            Self::GatewayErrors { .. } => "consecutive_gateway",
            Self::ServerErrors { .. } => "consecutive_5xx",
            Self::Retried { .. } => "retried",
            Self::FailureRate { .. } => "ratio",
            Self::Surge { .. } | Self::Streak { .. } => "surge",
            Self::Unserved { .. } | Self::PartlyUnserved { .. } if self.is_silence() => "silence",
            Self::Unserved { .. } | Self::PartlyUnserved { .. } => "unserved",
            Self::Latency { .. } => "latency",
        }
    }

    /// Cause of the ejection, which decides what brings the endpoint back.
    #[must_use]
    pub(crate) const fn cause(&self) -> ejection::EjectionCause {
        match self {
            Self::Connections { .. }
            | Self::RefusedBehind { .. }
            | Self::Unserved {
                trouble: Trouble::Refusal,
                ..
            } => ejection::EjectionCause::Connections,
            Self::Unserved {
                trouble: Trouble::Silence | Trouble::LongWait(_),
                ..
            } => ejection::EjectionCause::Silence,
            _ => ejection::EjectionCause::Answers,
        }
    }

    /// True if requests wait at the endpoint in vain.
    #[must_use]
    pub const fn is_silence(&self) -> bool {
        matches!(
            self,
            Self::Unserved {
                trouble: Trouble::Silence | Trouble::LongWait(_),
                ..
            } | Self::PartlyUnserved {
                trouble: Trouble::Silence | Trouble::LongWait(_),
                ..
            }
        )
    }

    /// True if the finding compares shares or times, so that the endpoint still works in part. It is then subject to the
    /// cap.
    pub(super) const fn is_statistical(&self) -> bool {
        match self {
            Self::Connections { .. }
            | Self::GatewayErrors { .. }
            | Self::LocalErrors { .. }
            | Self::ServerErrors { .. }
            | Self::RefusedBehind { .. }
            | Self::Streak { .. }
            | Self::Unserved { .. }
            | Self::Retried { .. } => false,
            Self::FailureRate { .. }
            | Self::Surge { .. }
            | Self::PartlyUnserved { .. }
            | Self::Latency { .. } => true,
        }
    }

    /// Rank of the finding, the worst highest: failures in a row, then shares of failures, then slow responses.
    pub(super) fn severity(&self) -> f64 {
        match *self {
            Self::Connections { count, .. }
            | Self::GatewayErrors { count, .. }
            | Self::LocalErrors { count, .. }
            | Self::ServerErrors { count, .. }
            | Self::RefusedBehind { count, .. }
            | Self::Streak { count, .. }
            | Self::Unserved { count, .. }
            | Self::Retried { count } => 1.0 + f64::from(count),
            Self::FailureRate { failed, total, .. }
            | Self::PartlyUnserved {
                count: failed, total, ..
            }
            | Self::Surge { failed, total, .. } => f64::from(failed) / f64::from(total.max(1)),
            Self::Latency { p90, others, .. } => -others.as_secs_f64() / p90.as_secs_f64(),
        }
    }
}

impl fmt::Display for OutlierEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Connections { count, threshold } => {
                write!(f, "{count} failed connections in a row (threshold {threshold})")
            }
            Self::GatewayErrors { count, others } => in_a_row(f, count, "gateway errors", others),
            Self::LocalErrors { count, others } => in_a_row(f, count, "broken or missing answers", others),
            Self::ServerErrors { count, others } => in_a_row(f, count, "server errors", others),
            Self::RefusedBehind { count, others } => {
                in_a_row(f, count, "failed connections behind its sidecar", others)
            }
            Self::Streak { count, others } => in_a_row(f, count, "failures", others),
            Self::Unserved {
                trouble,
                count,
                others,
            } => trouble.write(f, format_args!("{count} requests in a row"), others),
            Self::PartlyUnserved {
                trouble,
                count,
                total,
                others,
            } => trouble.write(f, format_args!("{count} of {total} requests"), others),
            Self::Retried { count } => {
                write!(f, "{count} failures in a row that went well on other endpoints")
            }
            Self::FailureRate {
                failed,
                total,
                others,
            }
            | Self::Surge {
                failed,
                total,
                others,
            } => of_all(f, failed, total, others),
            Self::Latency {
                p90, others, factor, ..
            } => write!(
                f,
                "p90 {} ms, median of the others {} ms (factor {factor})",
                p90.as_millis(),
                others.as_millis()
            ),
        }
    }
}

fn in_a_row(f: &mut fmt::Formatter<'_>, count: u32, what: &str, others: f64) -> fmt::Result {
    write!(
        f,
        "{count} {what} in a row, elsewhere {:.2} % fail",
        others * 100.0
    )
}

fn of_all(f: &mut fmt::Formatter<'_>, failed: u32, total: u32, others: f64) -> fmt::Result {
    write!(
        f,
        "{failed} of {total} attempts failed, elsewhere {:.2} %",
        others * 100.0
    )
}
