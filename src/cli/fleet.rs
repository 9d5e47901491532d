//! `bellwether fleet [replace VOTER [ADDRESS]]`: shows the voters of Raft, and replaces one of them.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use serde_json::json;

use super::OutputFormat;
use super::client::{self, AdminArgs, CommandFailure};
use bellwether_admin::FleetView;
use bellwether_raft::RaftView;

/// Shows the state of the fleet.
#[derive(Debug, Args)]
pub(crate) struct FleetArgs {
    /// Command to perform
    #[arg(value_enum, requires = "voter")]
    command: Option<FleetCommand>,
    /// Name of the voter to replace
    voter: Option<String>,
    /// Address of the new voter; the default is the old voter's address
    address: Option<String>,
    /// Format of the output
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FleetCommand {
    /// Replace a voter that has lost its machine or its Raft file with a proxy that has a new file
    Replace,
}

/// Runs the command.
pub(crate) fn run(args: &FleetArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let answer = match args.command {
            None => client.get("/api/v1/fleet").await?.done()?,
            Some(FleetCommand::Replace) => {
                let body = json!({ "voter": args.voter, "address": args.address });
                client
                    .send("POST", "/api/v1/fleet/replace", Some(&body))
                    .await?
                    .done()?
            }
        };
        if args.output == OutputFormat::Json {
            return Ok(client::print(&format!("{answer:#}\n")));
        }
        let view: FleetView = serde_json::from_value(answer).map_err(|error| CommandFailure {
            text: format!("error: the proxy's response is not understood: {error}\n"),
            code: 1,
        })?;
        if let Some(voter) = &args.voter {
            return Ok(client::print(&format!(
                "voter {voter} is replaced\n{}",
                text(&view)
            )));
        }
        let printed = client::print(&text(&view));
        // The same exit code as for a cluster without a leader.
        Ok(match view.raft {
            Some(RaftView { leader: None, .. }) => ExitCode::from(7),
            _ => printed,
        })
    })
}

fn text(view: &FleetView) -> String {
    let redis = match &view.redis {
        Some(redis) if redis.reachable => "redis: reachable\n",
        Some(_) => "redis: unreachable; the log has the reason\n",
        None if view.raft.is_none() => "this proxy has no `fleet` block\n",
        None => "",
    };
    redis.to_owned() + &view.raft.as_ref().map(voters).unwrap_or_default()
}

fn voters(raft: &RaftView) -> String {
    let mut text = match &raft.leader {
        Some(leader) => format!("raft: {leader} leads in term {}\n", raft.term),
        None => "raft: no leader, so no lease is given or renewed\n".to_owned(),
    };
    let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let mut rows = vec![
        [
            "voter",
            "address",
            "state",
            "term",
            "voted for",
            "last index",
            "lag",
        ]
        .map(str::to_owned),
    ];
    rows.extend(raft.voters.iter().map(|voter| {
        [
            voter.name.clone(),
            voter.address.clone(),
            voter.state.clone(),
            number(voter.term),
            voter.voted_for.as_deref().unwrap_or("-").to_owned(),
            number(voter.last_log_index),
            number(voter.lag),
        ]
    }));
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    for row in &rows {
        let cells = row
            .iter()
            .enumerate()
            .map(|(column, cell)| format!("  {cell:0$}", width(column)));
        text = text + cells.collect::<String>().trim_end() + "\n";
    }
    let problems = raft
        .voters
        .iter()
        .filter_map(|voter| Some(format!("{}: {}\n", voter.name, voter.problem.as_ref()?)));
    text.extend(problems);
    text
}
