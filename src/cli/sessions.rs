//! `bellwether sessions`: lists the sessions of the listeners for PostgreSQL.

use std::iter::zip;
use std::process::ExitCode;

use clap::Args;
use serde_json::Value;

use super::client::{self, AdminArgs};

/// Headings, and the fields of the admin API.
const COLUMNS: [(&str, &str); 8] = [
    ("CLIENT", "client"),
    ("ROLE", "role"),
    ("DATABASE", "database"),
    ("APPLICATION", "application"),
    ("MEMBER", "member"),
    ("PROCESS", "process"),
    ("REPLICA", "replica"),
    ("STATE", "state"),
];

/// Lists sessions.
#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    /// Name of the cluster; all clusters are shown by default
    cluster: Option<String>,
    /// Terminate the sessions of this role, and list the ones that were terminated
    #[arg(long, value_name = "ROLE")]
    end: Option<String>,
    /// Format of the output
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn run(args: &SessionsArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let mut answer = match &args.end {
            Some(role) => {
                let order = serde_json::json!({ "role": role, "cluster": args.cluster });
                client.send("POST", "/api/v1/sessions/end", Some(&order)).await?
            }
            None => client.get("/api/v1/sessions").await?,
        }
        .done()?;
        if let Some(cluster) = &args.cluster {
            // Refuses a name that no cluster has.
            client
                .get(&format!("/api/v1/clusters/{}", client::escaped(cluster)))
                .await?
                .done()?;
            (answer["sessions"].as_array_mut().into_iter())
                .for_each(|all| all.retain(|session| session["cluster"] == **cluster));
        }
        Ok(client::print(
            &match answer["sessions"].as_array().filter(|all| !all.is_empty()) {
                _ if args.output == "json" => format!("{answer:#}\n"),
                Some(all) => table(all, "bond"),
                None if args.end.is_some() => "this role has no sessions\n".to_owned(),
                None => "there are no sessions of PostgreSQL\n".to_owned(),
            },
        ))
    })
}

/// A line for each session, with one of its bonds at the end. Names come from clients, so they are escaped.
pub(crate) fn table(sessions: &[Value], bond: &str) -> String {
    let columns: Vec<_> = COLUMNS.into_iter().chain([("BOND", bond)]).collect();
    let cell = |value: &Value| match value {
        Value::String(text) if !text.is_empty() => text.escape_debug().to_string(),
        Value::Number(number) => number.to_string(),
        _ => "-".to_owned(),
    };
    let headings = columns.iter().map(|(heading, _)| (*heading).to_owned());
    let row = |session: &Value| Vec::from_iter(columns.iter().map(|(_, field)| cell(&session[*field])));
    let mut rows = vec![Vec::from_iter(headings)];
    rows.extend(sessions.iter().map(row));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..columns.len()).filter_map(width).collect();
    let line = |row: &Vec<String>| {
        let cells = zip(row, &widths).map(|(cell, width)| format!("{cell:<width$}"));
        Vec::from_iter(cells).join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}
