//! The way to an endpoint and back: attempts, heads, bodies and upgrades.

pub(crate) mod attempt;
pub(crate) mod attempt_guard;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod connecting;
pub(crate) mod copy;
pub(crate) mod expect;
pub(crate) mod fallback;
pub(crate) mod hedge;
mod late_upload;
mod linger;
pub(crate) mod login;
pub(crate) mod repeat;
pub(crate) mod reporter;
pub(crate) mod request_head;
pub(crate) mod response_head;
pub(crate) mod retry_advice;
pub(crate) mod reverse;
pub(crate) mod shares;
pub(crate) mod sidecar;
pub(crate) mod upgrade;
