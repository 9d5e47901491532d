//! Watches the log for errors that recur, so that `status` can report them whichever part of the proxy they come from.
//!
//! An error that `status` already reports in its own words, or that answers an operator's command, opts out with the field
//! `reported = tracing::field::Empty`, which is not printed.

use std::fmt::{self, Write as _};
use std::sync::LazyLock;

use bellwether_core::Moment;
use bellwether_core::status::Recurrence;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The latest text of each place in the code that has logged an error.
static ERRORS: Mutex<Vec<(Identifier, Recurrence, String)>> = Mutex::new(Vec::new());

fn now() -> Moment {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Moment::ZERO.plus(START.elapsed())
}

/// The errors that keep recurring. The caller has to mask secrets in them.
pub fn recurring_errors() -> Vec<String> {
    let errors = ERRORS.lock();
    errors
        .iter()
        .filter(|(_, times, _)| times.goes_on(now()))
        .map(|(.., text)| text.clone())
        .collect()
}

pub(crate) struct ErrorWatch;

impl<S: Subscriber> Layer<S> for ErrorWatch {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let about = event.metadata();
        if *about.level() != Level::ERROR
            || !about.target().starts_with("bellwether")
            || about.fields().field("reported").is_some()
        {
            return;
        }
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => text.insert_str(0, format!("{value:?}").lines().next().unwrap_or_default()),
            name => _ = write!(text, ", {name}: {value:?}"),
        });
        let mut errors = ERRORS.lock();
        match errors.iter_mut().find(|(place, ..)| *place == about.callsite()) {
            Some((_, times, latest)) => {
                times.repeat(now());
                *latest = text;
            }
            None => errors.push((about.callsite(), Recurrence::new(now()), text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostics::{LogFormat, LogLevel, subscriber};

    #[test]
    fn a_repeated_error_is_found_unless_it_is_reported_otherwise() {
        let (log, _) = subscriber(LogLevel::Warn, LogFormat::Json, false, std::io::sink);
        let _active = tracing::subscriber::set_default(log);
        let fail = || {
            tracing::error!(file = "a", "the disk is full");
            tracing::error!(reported = tracing::field::Empty, "the disk has its own problem");
            tracing::warn!("the disk is slow");
            recurring_errors()
                .into_iter()
                .filter(|text| text.starts_with("the disk"))
                .collect::<Vec<_>>()
        };
        assert!(fail().is_empty());
        let later = Instant::now() + std::time::Duration::from_secs(1);
        while Instant::now() < later {
            std::thread::park_timeout(later - Instant::now());
        }
        assert_eq!(fail(), [r#"the disk is full, file: "a""#]);
    }
}
