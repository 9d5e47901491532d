//! Blocks that this version can read but not perform: they are parsed and checked, and then refused at their line instead
//! of being ignored.
//!
//! The list is only here. A change that implements a block removes its line, and then the tests of the examples expect
//! fewer errors. A block that is `off` or missing is not refused.

use super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::listener::Protocol;
use super::{Config, advice};

/// Code of these errors.
pub const CODE: &str = "E0610";

/// Refuses written blocks that this version does not perform.
pub fn check(config: &Config, out: &mut Diagnostics) {
    let protocols = config
        .listeners
        .iter()
        .flat_map(|(_, listener)| listener.protocols.iter());
    for protocol in protocols.filter(|protocol| protocol.value == Protocol::Http3) {
        out.push(refusal("http3", protocol.span));
    }
}

fn refusal(what: &str, at: Span) -> Diagnostic {
    Diagnostic::error(CODE, format!("`{what}` is not supported by this version"))
        .at(at, "not built yet")
        .help(advice!("remove " RemoveMarked("it") "; nothing that is written is ever silently ignored"))
}
