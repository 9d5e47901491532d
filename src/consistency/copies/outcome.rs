//! The meaning of a response to a copy, and the reasons why an endpoint may differ from the others.

/// Result of one try to deliver a write to one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The endpoint has the write.
    Applied,
    /// The endpoint will never take the write.
    Refused,
    /// The endpoint has responded with a redirect that can lead to a result as well as to a login page.
    Redirected,
    /// The endpoint has responded with a server error.
    Failed,
    /// The endpoint could not be reached, or has asked for the write later.
    Unavailable,
    /// The try has ended, and the endpoint may have applied the write.
    InDoubt,
    /// The wait has ended, and the endpoint may still apply the write, even after later ones.
    Abandoned,
}

impl DeliveryResult {
    /// Classifies a response.
    #[must_use]
    pub fn of_status(method: &str, status: u16) -> Self {
        match status {
            ..300 => Self::Applied,
            302 | 303 => Self::Redirected,
            // Caches respond like this if they do not have the object, which is the wanted state.
            404 | 410 if matches!(method, "DELETE" | "PURGE" | "BAN") => Self::Applied,
            // So does the purge module of nginx.
            412 if matches!(method, "PURGE" | "BAN") => Self::Applied,
            408 | 429 | 503 => Self::Unavailable,
            300..500 => Self::Refused,
            502 => Self::InDoubt,
            504 => Self::of_timeout(method),
            _ => Self::Failed,
        }
    }

    /// Classifies a try that was sent and got no response in time. A purge does no harm by coming late.
    #[must_use]
    pub fn of_timeout(method: &str) -> Self {
        match method {
            "PURGE" | "BAN" => Self::InDoubt,
            _ => Self::Abandoned,
        }
    }
}

/// Reason why an endpoint is incomplete. Files contain the numbers; 0 is a complete endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncompleteCause {
    /// A write that the endpoint lacked was dropped.
    Missed = 1,
    /// The endpoint has refused a write that another one has applied.
    Refused = 2,
    /// The endpoint has responded with a redirect to a write that another one has applied.
    Redirected = 3,
    /// A write was given up that some endpoint may have applied.
    Unknown = 4,
    /// A try may have been applied after later writes.
    Overtaken = 5,
    /// The endpoint is new, and has none of the earlier writes.
    Added = 6,
}

impl IncompleteCause {
    /// Reads a stored number.
    #[must_use]
    pub const fn of_number(number: u8) -> Option<Self> {
        match number {
            0 => None,
            2 => Some(Self::Refused),
            3 => Some(Self::Redirected),
            4 => Some(Self::Unknown),
            5 => Some(Self::Overtaken),
            6 => Some(Self::Added),
            _ => Some(Self::Missed),
        }
    }

    /// Word for operators.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missed => "missed",
            Self::Refused => "refused",
            Self::Redirected => "redirected",
            Self::Unknown => "unknown",
            Self::Overtaken => "overtaken",
            Self::Added => "added",
        }
    }

    /// Sentence for operators.
    #[must_use]
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::Missed => "a write that it lacked was dropped",
            Self::Refused => "it has refused a write that another endpoint applied",
            Self::Redirected => "it has redirected a write that another endpoint applied",
            Self::Unknown => "it is not known whether it has the same writes as the others",
            Self::Overtaken => {
                "a try outlasted its time limit or the process, and may have been applied after later writes"
            }
            Self::Added => "it has none of the writes from before it was listed",
        }
    }

    /// Grows with the number of writes that the endpoint is likely to lack.
    #[must_use]
    pub const fn severity(self) -> u8 {
        match self {
            Self::Unknown | Self::Overtaken => 1,
            Self::Refused | Self::Redirected => 2,
            Self::Missed => 3,
            Self::Added => 4,
        }
    }

    /// True if the endpoint may just as well have all writes.
    #[must_use]
    pub(crate) const fn is_doubt(self) -> bool {
        matches!(self, Self::Unknown | Self::Overtaken)
    }
}
