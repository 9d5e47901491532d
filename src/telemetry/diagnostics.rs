//! The diagnostic log: messages of the program on standard error.
//!
//! Text on a terminal and JSON otherwise, unless the configuration sets a format; the level can be changed at run time.
//! The calling thread only formats a line and queues it (`stderr`). The log is for the control path: the request path
//! writes nothing above `debug`, and release builds have no `trace` at all.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write as _};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use super::recurring::ErrorWatch;
pub use super::recurring::recurring_errors;
use super::stderr::{MessageMask, StderrQueue};

/// Queue for standard error, once the log is installed.
static STDERR: OnceLock<Arc<StderrQueue>> = OnceLock::new();

/// Time for which the message of a panic is waited for, because the process may abort next.
const PANIC_FLUSH: Duration = Duration::from_millis(50);

/// Time for which the last lines of the process are waited for.
const EXIT_FLUSH: Duration = Duration::from_secs(2);

/// Lowest severity of the messages that are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Only errors.
    Error,
    /// Also warnings about problems to come.
    Warn,
    /// Also changes of state.
    Info,
    /// Also the reasons for decisions.
    Debug,
    /// All messages; the same as `Debug` in release builds.
    Trace,
}

impl LogLevel {
    /// Filter without `openraft`, which logs an error for each heartbeat to a voter that is down. The voter logs its state itself.
    /// Also without the warnings of `quinn_proto`, which a client can cause with each packet.
    fn targets(self) -> Targets {
        Targets::new()
            .with_default(self.filter())
            .with_target("openraft", LevelFilter::OFF)
            .with_target("quinn_proto", LevelFilter::ERROR)
    }

    const fn filter(self) -> LevelFilter {
        match self {
            Self::Error => LevelFilter::ERROR,
            Self::Warn => LevelFilter::WARN,
            Self::Info => LevelFilter::INFO,
            Self::Debug => LevelFilter::DEBUG,
            Self::Trace => LevelFilter::TRACE,
        }
    }

    /// Name of the level in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }

    /// Level with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Error, Self::Warn, Self::Info, Self::Debug, Self::Trace]
            .into_iter()
            .find(|level| level.name() == name)
    }
}

/// Format of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, JSON otherwise.
    Auto,
    /// Text for people.
    Text,
    /// JSON, with an object per line.
    Json,
}

/// Changes the level of a running log.
#[derive(Clone, Debug)]
pub struct LogControl {
    handle: reload::Handle<Targets, Registry>,
}

impl LogControl {
    /// Changes the level from now on. Has no effect when the subscriber has been dropped.
    pub fn set_level(&self, level: LogLevel) {
        // An error only means that the subscriber has been dropped.
        _ = self.handle.reload(level.targets());
    }

    /// Current level.
    pub fn level(&self) -> LogLevel {
        let filter = self.handle.with_current(Targets::default_level).ok().flatten();
        let levels = [LogLevel::Error, LogLevel::Warn, LogLevel::Info, LogLevel::Debug];
        levels
            .into_iter()
            .find(|level| Some(level.filter()) == filter)
            .unwrap_or(LogLevel::Trace)
    }
}

/// Sends all messages of the program, and those of panics, to standard error through a queue. The caller must hold a
/// [`FlushOnExit`].
///
/// # Errors
/// A global subscriber is already installed, or the system cannot create a thread.
pub fn install(level: LogLevel, format: LogFormat) -> io::Result<LogControl> {
    let terminal = io::stderr().is_terminal();
    let format = match format {
        LogFormat::Auto if terminal => LogFormat::Text,
        LogFormat::Auto => LogFormat::Json,
        LogFormat::Text | LogFormat::Json => format,
    };
    // Colours only on a terminal, and not if the user has disabled them (https://no-color.org).
    let colours = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let queue = StderrQueue::start(io::stderr())?;
    let (subscriber, control) = subscriber(level, format, colours, Arc::clone(&queue));
    tracing::subscriber::set_global_default(subscriber).map_err(io::Error::other)?;
    let queue = STDERR.get_or_init(|| queue);
    std::panic::set_hook(Box::new(|panic| {
        queue.push(panic_text(panic).as_bytes());
        queue.flush(PANIC_FLUSH);
    }));
    Ok(control)
}

fn panic_text(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => format!("{text}{backtrace}"),
        _ => text,
    }
}

/// Writes text to standard error as it is. Once the log is installed, the text follows its lines and never blocks.
pub fn write(text: &str) {
    match STDERR.get() {
        Some(queue) => queue.push(text.as_bytes()),
        // A failure cannot be reported.
        None => io::stderr().write_all(text.as_bytes()).unwrap_or_default(),
    }
}

/// Passes all further messages through `mask`, which returns a replacement or none. No effect before [`install`].
pub fn set_mask(mask: impl Fn(&str) -> Option<String> + Send + 'static) {
    if let Some(queue) = STDERR.get() {
        queue.set_mask(MessageMask(Box::new(mask)));
    }
}

/// Number of lines that standard error did not take.
pub(crate) fn lost_lines() -> u64 {
    STDERR.get().map_or(0, |queue| queue.lost_lines())
}

/// Guard that waits a limited time for the last lines of the process when it is dropped.
#[derive(Debug)]
pub struct FlushOnExit;

impl Drop for FlushOnExit {
    fn drop(&mut self) {
        if let Some(queue) = STDERR.get() {
            queue.flush(EXIT_FLUSH);
        }
    }
}

/// Creates a subscriber that writes to `writer`, and the control over its level.
pub fn subscriber<W>(
    level: LogLevel,
    format: LogFormat,
    colours: bool,
    writer: W,
) -> (impl tracing::Subscriber + Send + Sync, LogControl)
where
    W: for<'w> fmt::MakeWriter<'w> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(level.targets());
    let lines = match format {
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .with_writer(writer)
            .boxed(),
        LogFormat::Text | LogFormat::Auto => fmt::layer()
            .with_ansi(colours)
            .with_target(false)
            .with_writer(writer)
            .boxed(),
    };
    (
        Registry::default().with(filter).with(lines).with(ErrorWatch),
        LogControl { handle },
    )
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Lines {
        fn take(&self) -> String {
            String::from_utf8(std::mem::take(&mut *self.0.lock())).unwrap()
        }
    }

    #[test]
    fn the_level_changes_while_it_runs() {
        let lines = Lines::default();
        let writer = lines.clone();
        let (subscriber, control) =
            subscriber(LogLevel::Info, LogFormat::Text, false, move || writer.clone());
        tracing::subscriber::with_default(subscriber, || {
            tracing::debug!("quiet");
            tracing::info!(answer = 42, "loud");
            let text = lines.take();
            assert!(
                text.contains("loud answer=42") && !text.contains("quiet"),
                "{text}"
            );
            control.set_level(LogLevel::Debug);
            tracing::debug!("now");
            assert!(lines.take().contains("now"));
            control.set_level(LogLevel::Error);
            tracing::warn!("never");
            assert_eq!((lines.take().as_str(), control.level()), ("", LogLevel::Error));
        });
    }

    #[test]
    fn a_json_line_is_an_object_whatever_the_message_holds() {
        let lines = Lines::default();
        let writer = lines.clone();
        let (subscriber, _control) =
            subscriber(LogLevel::Info, LogFormat::Json, false, move || writer.clone());
        tracing::subscriber::with_default(subscriber, || tracing::info!(name = "a\"\n\u{1b}", "two\nlines"));
        let text = lines.take();
        assert_eq!(text.lines().count(), 1);
        let line: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&line["message"], &line["level"], &line["name"]),
            (&"two\nlines".into(), &"INFO".into(), &"a\"\n\u{1b}".into())
        );
    }

    #[test]
    fn every_level_has_its_word() {
        for level in [
            LogLevel::Error,
            LogLevel::Warn,
            LogLevel::Info,
            LogLevel::Debug,
            LogLevel::Trace,
        ] {
            assert_eq!(LogLevel::from_name(level.name()), Some(level));
        }
        assert_eq!(LogLevel::from_name("loud"), None);
    }
}
