//! `bellwether copies [CLUSTER [accept|skip ENDPOINT]]`: shows the writes that endpoints lack, and changes them.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use serde_json::json;

use super::client::{self, AdminArgs};
use bellwether_admin::{CopiesView, EndpointCopiesView};

/// Shows late writes.
#[derive(Debug, Args)]
pub(crate) struct CopiesArgs {
    /// Name of the cluster; all clusters are shown by default
    cluster: Option<String>,
    /// Command to perform
    #[arg(value_enum, requires = "endpoint")]
    command: Option<CopiesCommand>,
    /// Address of the endpoint, as in the configuration
    endpoint: Option<String>,
    /// Make `accept` fail if the endpoint has been marked incomplete again since this mark number was shown
    #[arg(long, requires = "command")]
    mark: Option<u64>,
    /// Format of the output
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CopiesCommand {
    /// Let an incomplete endpoint serve reads again after you have restored its data
    Accept,
    /// Drop the endpoint's oldest undelivered write so that later writes can be delivered
    Skip,
}

/// Runs the command.
pub(crate) fn run(args: &CopiesArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let cluster = args
            .cluster
            .as_ref()
            .map(|name| format!("/{}", name.escape_default()));
        let path = format!("/api/v1/copies{}", cluster.unwrap_or_default());
        let mut body = json!({ "endpoint": args.endpoint });
        if let Some(mark) = args.mark {
            body["mark"] = mark.into();
        }
        let answer = match args.command {
            None => client.get(&path).await,
            Some(CopiesCommand::Accept) => client.send("POST", &format!("{path}/accept"), Some(&body)).await,
            Some(CopiesCommand::Skip) => client.send("POST", &format!("{path}/skip"), Some(&body)).await,
        };
        let answer = answer?.done()?;
        if args.output == "json" {
            return Ok(client::print(&format!("{answer:#}\n")));
        }
        let view: CopiesView = client::understood(answer)?;
        Ok(match view.endpoints.is_empty() {
            true => client::print("no writes are copied; that needs `replicate` without `versions`\n"),
            false => client::print(&view.endpoints.iter().map(line).collect::<String>()),
        })
    })
}

fn line(view: &EndpointCopiesView) -> String {
    let EndpointCopiesView {
        cluster,
        endpoint,
        state,
        late_writes,
        late_bytes,
        ..
    } = view;
    let mut text = format!("{cluster}  {endpoint}  {state}");
    if let Some(seconds) = view.oldest_seconds {
        text += &format!("  late writes: {late_writes} ({late_bytes} bytes), the oldest for {seconds} s");
    }
    if let Some(failure) = &view.last_failure {
        text += &format!("\n  last failure: {}", failure.escape_debug());
    }
    if state == "incomplete" {
        let cause = view.cause.as_deref().unwrap_or("missed");
        let explanation = view.explanation.as_ref().map(|text| format!(" ({text})"));
        let mark = view.mark.map(|mark| format!(" --mark {mark}"));
        text += &format!(
            "\n  cause: {cause}{}\n  copy the data to it, then run `bellwether copies {cluster} accept {endpoint}{}`",
            explanation.unwrap_or_default(),
            mark.unwrap_or_default()
        );
        if view.serves_reads {
            text += "\n  it serves reads, because no complete endpoint can; they may lack writes";
        }
    }
    text + "\n"
}
