//! `bellwether wait`: waits until the proxy is ready, and then runs a command if there is one.
//!
//! Useful for containers whose program must not start before its proxy, and for jobs whose proxy must end with them.

use std::ffi::OsString;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use http::StatusCode;
use serde_json::json;

use super::check;
use super::client::{self, AdminArgs, AdminClient, AdminResponse, CommandFailure};

/// Waits until the proxy is ready, and then runs a command if there is one.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    admin: AdminArgs,
    /// Maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = client::duration)]
    timeout: Duration,
    /// Stop the proxy when the command has ended
    #[arg(long, requires = "command")]
    quit: bool,
    /// Command to run when the proxy is ready; `wait` then exits with the command's exit code
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// Runs the command.
pub(crate) fn run(args: &WaitArgs) -> ExitCode {
    client::run(&args.admin, |client| wait(client, args))
}

async fn wait(client: AdminClient, args: &WaitArgs) -> Result<ExitCode, CommandFailure> {
    let ready = |answer: &AdminResponse| answer.status == StatusCode::OK;
    client::poll(&client, "/readyz", args.timeout, "waiting for the proxy", ready).await?;
    let Some((program, arguments)) = args.command.split_first() else {
        return Ok(ExitCode::SUCCESS);
    };
    // Nothing else runs on this thread, so waiting for a child may block it.
    let code = match Command::new(program).args(arguments).status() {
        // As in shells: 128 plus the number of the signal.
        Ok(status) => status.code().unwrap_or_else(|| {
            use std::os::unix::process::ExitStatusExt as _;
            status.signal().map_or(1, |signal| 128 + signal)
        }),
        Err(error) => {
            check::complain(&format!(
                "error: cannot run {}: {error}\n",
                program.to_string_lossy()
            ));
            127
        }
    };
    if args.quit {
        client
            .send("POST", "/quitquitquit", Some(&json!({})))
            .await?
            .done()?;
    }
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}
