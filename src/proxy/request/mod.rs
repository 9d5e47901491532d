//! A request before and after its action: its context, its route, its limits and its record.

pub(crate) mod admit;
pub(crate) mod breaker;
pub(crate) mod cx;
pub(crate) mod enter;
pub(crate) mod fleet;
pub(crate) mod lost;
pub(crate) mod operation;
pub mod permit;
pub(crate) mod record;
pub(crate) mod refusal;
pub(crate) mod spans;
pub(crate) mod trace;
pub(crate) mod turn;
