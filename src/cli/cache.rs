//! `bellwether cache purge`: removes responses from the cache of a running proxy.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::json;

use super::client::{self, AdminArgs};

#[derive(Debug, Args)]
pub(crate) struct CacheArgs {
    #[command(subcommand)]
    command: CacheCommand,
}

#[derive(Debug, Subcommand)]
enum CacheCommand {
    /// Remove the cached responses of a route, or those whose URL begins with a prefix
    Purge {
        /// Name of a route, a URL prefix such as https://example.com/blog/, or a path prefix such as /blog/ for all hosts
        #[arg(value_name = "ROUTE|PREFIX", required_unless_present = "route")]
        what: Option<String>,
        /// Purge only this route's responses, whatever its name looks like
        #[arg(long, value_name = "NAME")]
        route: Option<String>,
        /// Format of the output
        #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
        output: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

pub(crate) fn run(args: &CacheArgs) -> ExitCode {
    let CacheCommand::Purge {
        what,
        route,
        output,
        admin,
    } = &args.command;
    let is_url = |text: &String| text.starts_with('/') || text.contains("://");
    let content = match what {
        Some(name) if route.is_none() && !is_url(name) => json!({ "route": name }),
        prefix => json!({ "route": route, "prefix": prefix }),
    };
    client::run(admin, async |client| {
        let answer = client
            .send("POST", "/api/v1/cache/purge", Some(&content))
            .await?
            .done()?;
        Ok(client::print(&match answer["purged"].as_u64().unwrap_or(0) {
            _ if output == "json" => format!("{answer:#}\n"),
            1 => "purged 1 response\n".to_owned(),
            purged => format!("purged {purged} responses\n"),
        }))
    })
}
