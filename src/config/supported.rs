//! Blocks that this version can read but not perform: they are parsed and checked, and then refused at their line instead
//! of being ignored.
//!
//! The list is only here. A change that implements a block removes its line, and then the tests of the examples expect
//! fewer errors. A block that is `off` or missing is not refused.

use super::Config;
use super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::listener::{Listener, Protocol};
use super::table::Sp;

/// Code of these errors.
pub const CODE: &str = "E0610";

/// Keys whose defaults are not in force either, so `config show` leaves them out unless they are written.
pub const UNPERFORMED: &[&str] = &["original_destination", "tracing"];

/// Refuses written blocks that this version does not perform.
pub fn check(config: &Config, out: &mut Diagnostics) {
    let mut refuse = Refuse { out };
    for (_, listener) in config.listeners.iter() {
        of_listener(listener, &mut refuse);
    }
    refuse.switch("telemetry.tracing", &config.telemetry.tracing);
}

fn of_listener(listener: &Listener, refuse: &mut Refuse<'_>) {
    refuse.when(
        listener.original_destination.value,
        "original_destination",
        listener.original_destination.key,
    );
    for protocol in listener
        .protocols
        .iter()
        .filter(|protocol| protocol.value == Protocol::Http3)
    {
        refuse.at("http3", protocol.span);
    }
}

struct Refuse<'a> {
    out: &'a mut Diagnostics,
}

impl Refuse<'_> {
    fn at(&mut self, what: &str, at: Span) {
        let label = "not built yet";
        self.out.push(
            Diagnostic::error(CODE, format!("`{what}` is not supported by this version"))
                .at(at, label)
                .help("remove it; nothing that is written is ever silently ignored"),
        );
    }

    fn when(&mut self, refused: bool, what: &str, key: Span) {
        if refused && key.is_written() {
            self.at(what, key);
        }
    }

    /// Refuses a block unless it is `off`.
    fn switch<T>(&mut self, what: &str, field: &Sp<Option<T>>) {
        self.when(field.value.is_some(), what, field.key);
    }
}
