//! `bellwether events`: changes of state in a running proxy, the oldest first.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use serde_json::Value;

use super::OutputFormat;
use super::client::{self, AdminArgs, AdminClient, CommandFailure};
use super::status::text;

/// Lists the changes of state.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Keep printing new events until you press Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Show only these kinds of event, such as `problem,leader`
    #[arg(long, value_name = "KINDS")]
    kind: Option<String>,
    /// Format of the output; `json` prints one event per line
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `events`.
pub(crate) fn run(args: &EventsArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let mut cursor = EventCursor::default();
        let mut printed = client::print(&cursor.advance(args, &client).await?);
        let mut is_connected = true;
        while args.follow && printed == ExitCode::SUCCESS {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let lines = cursor.advance(args, &client).await;
            match (std::mem::replace(&mut is_connected, lines.is_ok()), lines) {
                (_, Ok(lines)) => printed = client::print(&lines),
                (true, Err(failure)) => _ = failure.report(),
                (false, Err(_)) => {}
            }
        }
        Ok(printed)
    })
}

/// Position in the events of one process.
#[derive(Debug, Default)]
struct EventCursor {
    started: Value,
    last: u64,
}

impl EventCursor {
    /// Lines of the new events. A new process numbers its events from 1 again.
    async fn advance(&mut self, args: &EventsArgs, client: &AdminClient) -> Result<String, CommandFailure> {
        let kinds = client::escaped(args.kind.as_deref().unwrap_or_default());
        let answer = client
            .get(&format!("/api/v1/events?since={}&kind={kinds}", self.last))
            .await?
            .done()?;
        if std::mem::replace(&mut self.started, answer["started"].clone()) != self.started && self.last > 0 {
            self.last = 0;
            return Ok(String::new());
        }
        self.last = client::understood(answer["last"].clone())?;
        let mut lines = String::new();
        for event in answer["events"].as_array().into_iter().flatten() {
            self.last = self.last.max(event["seq"].as_u64().unwrap_or(0));
            let time = humantime::format_rfc3339_seconds(
                UNIX_EPOCH + Duration::from_millis(event["time"].as_u64().unwrap_or(0)),
            );
            lines += &match args.output {
                OutputFormat::Text => {
                    format!("{time}  {:<11} {}\n", text(&event["kind"]), text(&event["text"]))
                }
                OutputFormat::Json => format!("{event}\n"),
            };
        }
        Ok(lines)
    }
}
