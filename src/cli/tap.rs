//! `bellwether tap`: live requests of a running proxy, each with its attempts and waits.
//!
//! Standard output has only requests; notes go to standard error.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, Write as _};
use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;
use tokio::time::{interval, sleep};

use super::OutputFormat;
use super::check::complain;
use super::client::{self, AdminArgs, AdminClient, CommandFailure};

#[derive(Debug, Args)]
pub(crate) struct TapArgs {
    /// Show only requests on this route
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    /// Show only these statuses, such as `503` or `5xx,429`; 499 means that the client gave up
    #[arg(long, value_name = "CODES")]
    status: Option<String>,
    /// Show only requests with this `x-request-id`
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Show only requests to this cluster
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Show only requests that were sent to this endpoint at least once
    #[arg(long, value_name = "ADDRESS")]
    endpoint: Option<String>,
    /// Show only requests whose path begins with this prefix
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,
    /// Maximum number of requests to show per second, from 1 to 1000; the rest are only counted [default: 100]
    #[arg(long, value_name = "N")]
    max_rps: Option<u32>,
    /// Stop after this many requests
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<NonZeroU64>,
    /// Stop after this time, such as `30s`
    #[arg(long, value_parser = client::duration)]
    duration: Option<Duration>,
    /// Format of the output; `json` prints one request per line
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

impl TapArgs {
    fn target(&self) -> String {
        let parameters = [
            ("route", &self.route),
            ("status", &self.status),
            ("request_id", &self.request_id),
            ("cluster", &self.cluster),
            ("endpoint", &self.endpoint),
            ("path", &self.path),
            ("max_rps", &self.max_rps.map(|rate| rate.to_string())),
        ];
        let given: Vec<_> = (parameters.iter())
            .filter_map(|(name, value)| Some(format!("{name}={}", client::escaped(value.as_ref()?))))
            .collect();
        format!("/api/v1/tap?{}", given.join("&"))
    }
}

pub(crate) fn run(args: &TapArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        tokio::select! {
            biased;
            Ok(()) = tokio::signal::ctrl_c() => {}
            followed = follow(args, &client) => followed?,
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn follow(args: &TapArgs, client: &AdminClient) -> Result<(), CommandFailure> {
    let mut lines = client.lines(&args.target()).await?;
    complain(&format!(
        "watching {}; requests appear when they end\n",
        client.url()
    ));
    let mut left = args.count.map_or(u64::MAX, NonZeroU64::get);
    let mut end = std::pin::pin!(sleep(args.duration.unwrap_or(Duration::MAX)));
    let mut seconds = interval(Duration::from_secs(1));
    let mut dropped = Dropped(0);
    while left > 0 {
        let line = tokio::select! {
            line = lines.next() => line.map_err(|_ended| CommandFailure {
                text: "error: the tap has ended\n  = note: the proxy has stopped, was replaced, or no longer accepts the token\n".to_owned(),
                code: 5,
            })?,
            () = &mut end => break,
            _ = seconds.tick() => {
                if is_output_closed() {
                    break;
                }
                dropped.report();
                continue;
            }
        };
        let request = Value::Object(client::understood(
            serde_json::from_slice(&line).unwrap_or_default(),
        )?);
        if let Some(count) = request["dropped"].as_u64() {
            dropped.0 += count;
            continue;
        }
        let shown = match args.output {
            OutputFormat::Text => describe(&request),
            OutputFormat::Json => printable(&request.to_string()) + "\n",
        };
        match io::stdout().write_all(shown.as_bytes()) {
            Ok(()) => left -= 1,
            Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
            Err(error) => {
                let text = format!("error: the output cannot be written: {error}\n");
                return Err(CommandFailure { text, code: 1 });
            }
        }
    }
    Ok(())
}

/// Number of dropped requests that is still to be reported, at the latest when the command ends.
struct Dropped(u64);

impl Dropped {
    fn report(&mut self) {
        let count = std::mem::take(&mut self.0);
        if count > 0 {
            complain(&format!(
                "note: {count} dropped; narrow the filter, raise --max-rps, or read faster\n"
            ));
        }
    }
}

impl Drop for Dropped {
    fn drop(&mut self) {
        self.report();
    }
}

/// True if the reader of a pipe has gone. Without traffic no write would show it.
fn is_output_closed() -> bool {
    let mut output = [PollFd::from_borrowed_fd(
        rustix::stdio::stdout(),
        PollFlags::empty(),
    )];
    poll(&mut output, Some(&Timespec::default())).is_ok()
        && output[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// A line for the request, and below it one for each attempt and each further fact.
fn describe(request: &Value) -> String {
    let what = match request["method"] {
        Value::Null => fields(request, &[(" ", "protocol"), (" ", "listener")]),
        _ => fields(request, &[(" ", "method"), (" ", "path")]),
    };
    let names = [
        (" route=", "route"),
        (" host=", "host"),
        (" client=", "client"),
        (" user=", "user"),
        (" id=", "request_id"),
    ];
    let time = fields(request, &[("", "time")]);
    let mut out = format!("{time}{what}{} {}\n", result(request), fields(request, &names));
    let attempts = request["all_attempts"].as_array().map_or(&[][..], Vec::as_slice);
    for (nth, attempt) in attempts.iter().enumerate() {
        if let Some(omitted) = request["omitted_attempts"]
            .as_u64()
            .filter(|_| nth + 1 == attempts.len())
        {
            _ = writeln!(out, "  ...      {omitted} more");
        }
        _ = writeln!(
            out,
            "  {:<8}{}){}",
            fields(attempt, &[("", "kind")]),
            fields(
                attempt,
                &[(" ", "cluster"), (" ", "endpoint"), (" (", "chosen_by")]
            ),
            result(attempt),
        );
    }
    for (kind, waited) in request["waits"].as_object().into_iter().flatten() {
        _ = writeln!(out, "  waited   {} ({})", millis(waited), printable(kind));
    }
    let placement = [
        ("as a     ", "operation"),
        (", consistency ", "consistency"),
        (": ", "consistency_label"),
    ];
    let cause = if request["cause"].is_null() {
        "detail"
    } else {
        "cause"
    };
    let facts = [
        fields(request, &placement),
        no_retry(request),
        fields(request, &[("limit    ", "limit")]),
        fields(request, &[("cause    ", cause)]),
    ];
    for fact in facts.iter().filter(|fact| !fact.is_empty()) {
        _ = writeln!(out, "  {fact}");
    }
    out
}

/// The rule that has stopped a retry, with its meaning where the word does not tell it.
fn no_retry(request: &Value) -> String {
    let word = fields(request, &[("no retry ", "retry_refused")]);
    let meaning = match request["retry_refused"].as_str() {
        Some("off") => "the route has no retries",
        Some("retry_on") => "the route does not retry this failure",
        Some("method") => "the request must not be executed twice",
        Some("body_overflow") => "the body was too large to keep",
        Some("committed") => "a part of the response was already sent",
        Some("attempts") => "all retries are used",
        Some("deadline") => "no time is left",
        Some("pushback") => "the endpoint asked for no retry, or for a long pause",
        Some("budget") => "the retry budget is spent",
        Some("in_flight_cap") => "too many requests or retries are running",
        _ => return word,
    };
    format!("{word} ({meaning})")
}

/// End of a request or an attempt. A TCP connection has no status.
fn result(of: &Value) -> String {
    let words = [(" ", "status"), (" grpc:", "grpc_status"), (" ", "reason")];
    let words = fields(of, &words[usize::from(of["status"] == 0)..]);
    let words = if words.is_empty() { " ok" } else { &words };
    format!(" ->{words} in {}", millis(&of["t_total"]))
}

fn millis(value: &Value) -> String {
    format!("{:.1}ms", value.as_f64().unwrap_or(0.0))
}

/// The fields that are present, each after its prefix.
fn fields(of: &Value, wanted: &[(&str, &str)]) -> String {
    let shown = wanted.iter().map(|(prefix, name)| match &of[*name] {
        Value::Null => String::new(),
        Value::String(text) => format!("{prefix}{text}"),
        other => format!("{prefix}{other}"),
    });
    printable(&shown.collect::<String>())
}

/// Printable ASCII, with the escapes of JSON for all else, so that no client controls the terminal.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for unit in text.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => out.push(byte.into()),
            _ => _ = write!(out, "\\u{unit:04x}"),
        }
    }
    out
}
