//! The part of a transaction's state that is stored, and from which it continues after a crash.

/// Failures in a row after which a step counts as stuck.
pub(super) const STUCK_AFTER: u32 = 10;

/// Stored state of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TransactionProgress {
    /// State of the whole.
    pub state: TransactionState,
    /// State of each step.
    pub steps: Vec<StepProgress>,
    /// Reason why the transaction is not completed.
    pub cause: Option<AbortCause>,
}

/// Stored state of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StepProgress {
    /// Last known state.
    pub state: StepState,
    /// Failures in a row of the current request.
    pub failures: u32,
    /// True if a `do` had no clear result, so that it may still be running, even if a later one had.
    pub was_in_doubt: bool,
    /// True if the service has said that it still works on the `do`, and has given no result since.
    pub is_running: bool,
}

impl StepProgress {
    /// True if the step has failed so often that other steps no longer wait for it.
    #[must_use]
    pub const fn is_stuck(&self) -> bool {
        self.failures >= STUCK_AFTER
    }
}

/// Reason why a transaction is not completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AbortCause {
    /// The service of this step refused.
    Refused(usize),
    /// The step with this index got no usable response in time.
    Failed(usize),
    /// An operator asked for the undo.
    Operator,
}

/// State of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TransactionState {
    /// Nothing is decided yet.
    Doing,
    /// The transaction will be completed.
    Confirming,
    /// The transaction is complete.
    Done,
    /// The transaction will be undone.
    Undoing,
    /// The transaction is undone.
    Undone,
    /// The pivot is in doubt, so only an operator can decide.
    Unknown,
}

impl TransactionState {
    /// Every state.
    pub const ALL: [Self; 6] = [
        Self::Doing,
        Self::Confirming,
        Self::Done,
        Self::Undoing,
        Self::Undone,
        Self::Unknown,
    ];

    /// Word in the store and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Doing => "doing",
            Self::Confirming => "confirming",
            Self::Done => "done",
            Self::Undoing => "undoing",
            Self::Undone => "undone",
            Self::Unknown => "unknown",
        }
    }

    /// State with this word.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}

/// State of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepState {
    /// No request has had an effect, apart from one that is in flight.
    Pending,
    /// The `do` may have been executed.
    InDoubt,
    /// The `do` was executed.
    Done,
    /// The `do` was refused.
    Refused,
    /// The `confirm` was executed.
    Confirmed,
    /// The `undo` was executed.
    Undone,
    /// An operator has done the work of the `confirm` or `undo`.
    Skipped,
}

impl StepState {
    /// Every state.
    pub(crate) const ALL: [Self; 7] = [
        Self::Pending,
        Self::InDoubt,
        Self::Done,
        Self::Refused,
        Self::Confirmed,
        Self::Undone,
        Self::Skipped,
    ];

    /// Word in the store and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::InDoubt => "in_doubt",
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Confirmed => "confirmed",
            Self::Undone => "undone",
            Self::Skipped => "skipped",
        }
    }

    /// State with this word.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}
