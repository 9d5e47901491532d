//! `bellwether drain`, `undrain` and `quit`: take the proxy out of service, or end it.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use super::client::{self, AdminArgs, AdminResponse};

/// Reports the proxy as not ready and finishes running requests, without ending the process.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Wait until all connections have closed and all requests have finished
    #[arg(long)]
    wait: bool,
    /// Time limit for `--wait`
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = client::duration)]
    max: Duration,
}

/// Ends a drain.
#[derive(Debug, Args)]
pub(crate) struct UndrainArgs {
    #[command(flatten)]
    admin: AdminArgs,
}

/// Drains the proxy, then ends the process.
#[derive(Debug, Args)]
pub(crate) struct QuitArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Stop immediately, without waiting for requests in flight
    #[arg(long)]
    now: bool,
}

/// Runs `drain`.
pub(crate) fn drain(args: &DrainArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        client
            .send("POST", "/api/v1/drain", Some(&json!({})))
            .await?
            .done()?;
        if args.wait {
            client::poll(&client, "/api/v1", args.max, "draining", is_empty).await?;
            return Ok(client::print("drained\n"));
        }
        Ok(client::print("draining\n"))
    })
}

/// True if there are no connections and no running requests.
fn is_empty(answer: &AdminResponse) -> bool {
    let none = |name: &str| answer.json.get(name).and_then(Value::as_u64) == Some(0);
    answer.status.is_success() && none("connections") && none("requests_in_flight")
}

/// Runs `undrain`.
pub(crate) fn undrain(args: &UndrainArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        client
            .send("POST", "/api/v1/undrain", Some(&json!({})))
            .await?
            .done()?;
        Ok(client::print("taking traffic again\n"))
    })
}

/// Runs `quit`.
pub(crate) fn quit(args: &QuitArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let content = json!({ "now": args.now });
        client
            .send("POST", "/quitquitquit", Some(&content))
            .await?
            .done()?;
        Ok(client::print("stopping\n"))
    })
}
