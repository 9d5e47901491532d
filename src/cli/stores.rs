//! `bellwether stores [CLUSTER [copied]]`: shows the stores of registers, and lets a change of them end.

use std::process::ExitCode;

use clap::{Args, ValueEnum};

use super::client::{self, AdminArgs};
use bellwether_admin::{ClusterStoresView, StoresView};

/// Shows the stores of registers.
#[derive(Debug, Args)]
pub(crate) struct StoresArgs {
    /// Name of the cluster; all clusters are shown by default
    cluster: Option<String>,
    /// Command to perform
    #[arg(value_enum)]
    command: Option<StoresCommand>,
    /// Format of the output
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StoresCommand {
    /// Confirm that every key has been read since the change of stores began, so that the change can finish
    Copied,
}

/// Runs the command.
pub(crate) fn run(args: &StoresArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let cluster = args
            .cluster
            .as_ref()
            .map(|name| format!("/{}", name.escape_default()));
        let path = format!("/api/v1/stores{}", cluster.unwrap_or_default());
        let answer = match args.command {
            None => client.get(&path).await,
            Some(StoresCommand::Copied) => client.send("POST", &format!("{path}/copied"), None).await,
        };
        let answer = answer?.done()?;
        if args.output == "json" {
            return Ok(client::print(&format!("{answer:#}\n")));
        }
        let view: StoresView = client::understood(answer)?;
        Ok(match view.clusters.is_empty() {
            true => client::print("there are no registers; they need `replicate` with `versions`\n"),
            false => client::print(&view.clusters.iter().map(lines).collect::<String>()),
        })
    })
}

fn lines(view: &ClusterStoresView) -> String {
    let mut text = format!("{}  {}", view.cluster, view.state);
    if let Some(detail) = &view.detail {
        text += &format!(": {}", detail.escape_debug());
    }
    for store in &view.stores {
        text += &format!("\n  {}  {}", store.endpoint, store.state);
    }
    if view.open_seats > 0 {
        text += &format!(
            "\n  open seats: {}; a store that was never reached will count even if it has lost its data",
            view.open_seats
        );
    }
    text + "\n"
}
