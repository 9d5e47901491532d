//! `bellwether zone`: drains a zone in all clusters of a running proxy.

use std::process::ExitCode;
use std::time::Duration;

use bellwether_config::units::Scalar as _;
use bellwether_core::status::words::{shell_word, span};
use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde_json::json;

use super::client::{self, AdminArgs, AdminClient, CommandFailure, escaped};
use super::drain_wait;
use super::orders::{DEFAULT_LENGTH, DEFAULT_WAIT, length, usage_error};

/// Drains a zone, or ends its drain.
#[derive(Debug, Args)]
pub(crate) struct ZoneArgs {
    /// Name of the zone, as in the `zone` of endpoints
    zone: String,
    /// What to do with the zone
    #[arg(value_enum, value_name = "ACTION")]
    order: ZoneVerb,
    /// How long the drain lasts: 10m by default, 24h at most
    #[arg(long = "for", value_name = "DURATION", value_parser = length)]
    length: Option<Duration>,
    /// A reason to show in `status`
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Go ahead even if some clusters have no healthy endpoint elsewhere; those keep using the zone
    #[arg(long)]
    force: bool,
    /// Wait until the zone's requests, streams and connections have finished
    #[arg(long)]
    wait: bool,
    /// Time limit for --wait: 60s by default
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = client::duration)]
    max: Option<Duration>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ZoneVerb {
    /// Send new requests to other zones, and let running ones finish
    Drain,
    /// End the drain
    Undrain,
}

/// What a drain leaves in the zone.
#[derive(Deserialize)]
#[expect(clippy::struct_field_names, reason = "the names in the API")]
struct Kept {
    clusters_kept: Vec<String>,
    leaders_kept: Vec<String>,
    sessions_kept: Vec<String>,
}

/// Runs `zone`.
pub(crate) fn run(args: &ZoneArgs) -> ExitCode {
    let has_terms = args.length.is_some() || args.reason.is_some() || args.force || args.wait;
    if has_terms && args.order == ZoneVerb::Undrain {
        return usage_error("--for, --reason, --force and --wait apply only to `drain`").report();
    }
    client::run(&args.admin, async |client| {
        let path = format!("/api/v1/zones/{}/override", escaped(&args.zone));
        let subject = format!("zone {}", args.zone);
        if args.order == ZoneVerb::Undrain {
            client.send("DELETE", &path, None).await?.done()?;
            return Ok(client::print(&format!("{subject} is no longer drained\n")));
        }
        let printed = client::print(&args.drain(&client, &path, &subject).await?);
        if !args.wait {
            return Ok(printed);
        }
        drain_wait::until_idle(&client, &path, &subject, args.max.unwrap_or(DEFAULT_WAIT)).await?;
        Ok(client::print(&format!(
            "nothing is running in {subject} any more\n"
        )))
    })
}

impl ZoneArgs {
    /// Starts the drain, and returns the lines that describe it.
    async fn drain(&self, client: &AdminClient, path: &str, subject: &str) -> Result<String, CommandFailure> {
        let length = self.length.unwrap_or(DEFAULT_LENGTH);
        let order =
            json!({ "action": "drain", "ttl": length.written(), "reason": self.reason, "force": self.force });
        let mut answer = client.send("PUT", path, Some(&order)).await?;
        if let Some(help) = answer.json.get_mut("help")
            && help.as_str().is_some_and(|help| help.contains("\"force\""))
        {
            *help = "add --force to drain it for the other clusters".into();
        }
        let kept: Kept = client::understood(answer.done()?)?;
        let mut lines = vec![format!("{subject} is drained for {}", span(length))];
        for cluster in &kept.clusters_kept {
            lines.push(format!(
                "  = note: {cluster} keeps using it, because it has no endpoint elsewhere"
            ));
        }
        for cluster in &kept.leaders_kept {
            lines.push(format!(
                "  = note: the leader of {cluster} is in it, and keeps getting the writes; see `bellwether leader {}`",
                shell_word(cluster)
            ));
        }
        for cluster in &kept.sessions_kept {
            lines.push(format!(
                "  = note: clients of {cluster} with a sticky session stay in it until their cookie expires, and --wait does not wait for that"
            ));
        }
        Ok(lines.join("\n") + "\n")
    }
}
