//! Transactions: a chain of requests to several services that is either completed or undone.
//!
//! ```text
//!          every `do` has succeeded              every `confirm` has succeeded
//! doing ─────────────────────────▶ confirming ─────────────────────────────▶ done
//!   │ refusal, doubt, deadline                   every `undo` has succeeded
//!   ├────────────────────────────▶ undoing ────────────────────────────────▶ undone
//!   │ doubt about a last step without `undo`
//!   └────────────────────────────▶ unknown, until an operator decides
//! ```
//!
//! Sagas, two-phase commit and try-confirm-cancel differ only in which requests their steps have, so one state machine
//! ([`Coordinator`]) serves all three. `src/consistency/tests/transactions` enumerates its runs.

pub mod caller;
mod coordinator;
pub mod forecast;
pub mod placeholder;
mod progress;
mod rules;

pub use coordinator::{Coordinator, Intervention, NotApplicable, TransactionEffect};
pub use progress::{AbortCause, StepProgress, StepState, TransactionProgress, TransactionState};
pub use rules::{DoRules, StepResult, StepRules, TransactionRules, UndoKind, Verb};
