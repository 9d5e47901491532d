//! HTTP/3 (RFC 9114) for clients, on quinn.
//!
//! `control` keeps the control streams, with SETTINGS and GOAWAY. Requests do not pass the h3 crate, because it
//! accepts heads that HTTP/2 refuses, refuses targets that HTTP/1.1 accepts, and buffers without limit. They are read by the
//! [`guard`], which does no I/O. [`server`] runs each request as a task of the worker.
//!
//! Invariants: a request that is malformed never looks complete, and neither does a response that has failed.

mod blocked;
mod control;
mod early_end;
mod frames;
pub mod guard;
#[cfg(any(test, feature = "testing"))]
pub mod laws;
mod qpack;
pub mod server;
mod stream;
#[cfg(test)]
mod tests;
mod uplink;
mod windows;

use h3::error::Code;
use quinn::VarInt;

pub use guard::Malformed;
pub use stream::{Http3Interim, Http3RequestBody};

/// Code with which a connection ends in good order.
pub const NO_ERROR: VarInt = on_the_wire(Code::H3_NO_ERROR);
/// Code with which a connection ends that a limit refuses.
pub const EXCESSIVE_LOAD: VarInt = on_the_wire(Code::H3_EXCESSIVE_LOAD);

const fn on_the_wire(code: Code) -> VarInt {
    VarInt::from_u32(code.value() as u32)
}
