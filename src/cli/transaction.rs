//! `bellwether transaction [ID [retry|undo|skip STEP]]`: lists transactions, shows one, or sends a command to it.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use http::StatusCode;
use serde_json::json;

use super::check;
use super::client::{self, AdminArgs, AdminClient, AdminResponse, CommandFailure, escaped, understood};
use bellwether_admin::{TransactionList, TransactionView};
use bellwether_config::units::Scalar as _;

/// Shows transactions, and sends commands to them.
#[derive(Debug, Args)]
pub(crate) struct TransactionArgs {
    /// ID of a transaction; without it, the open transactions are listed
    id: Option<String>,
    /// `retry` repeats the failed requests now, `undo` rolls back an undecided transaction, and `skip` marks a step as executed
    #[arg(value_parser = ["retry", "undo", "skip"])]
    command: Option<String>,
    /// Step to skip
    #[arg(required_if_eq("command", "skip"))]
    step: Option<String>,
    /// Reason to record in the transaction's history
    #[arg(
        long,
        value_name = "TEXT",
        requires = "command",
        required_if_eq("command", "skip")
    )]
    reason: Option<String>,
    /// Refuse the command unless the transaction is still in this state
    #[arg(long, value_name = "STATE", requires = "command")]
    if_state: Option<String>,
    /// List transactions in this state: open, stuck, doing, confirming, undoing, done, undone or unknown
    #[arg(long, default_value = "open", conflicts_with = "id")]
    state: String,
    /// List transactions of this route only
    #[arg(long, value_name = "NAME", conflicts_with = "id")]
    route: Option<String>,
    /// Format of the output
    #[arg(short, long, default_value = "text", value_parser = ["text", "json"])]
    output: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs the command.
pub(crate) fn run(args: &TransactionArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let response = ask(args, &client).await?;
        if response.status == StatusCode::ACCEPTED {
            check::complain("note: the command is stored, but has not been applied yet\n");
        }
        let answer = response.done()?;
        Ok(client::print(&match args.id {
            _ if args.output == "json" => format!("{answer:#}\n"),
            Some(_) => details(&understood(answer)?),
            None => list(&understood(answer)?, &args.state),
        }))
    })
}

async fn ask(args: &TransactionArgs, client: &AdminClient) -> Result<AdminResponse, CommandFailure> {
    const PATH: &str = "/api/v1/transactions";
    match (&args.id, &args.command) {
        (None, _) => {
            let route = args
                .route
                .as_ref()
                .map(|route| format!("&route={}", escaped(route)));
            client
                .get(&format!(
                    "{PATH}?state={}{}",
                    escaped(&args.state),
                    route.unwrap_or_default()
                ))
                .await
        }
        (Some(id), None) => client.get(&format!("{PATH}/{}", escaped(id))).await,
        (Some(id), Some(command)) => {
            let content = json!({ "step": args.step, "reason": args.reason, "if_state": args.if_state });
            client
                .send(
                    "POST",
                    &format!("{PATH}/{}/{command}", escaped(id)),
                    Some(&content),
                )
                .await
        }
    }
}

fn list(list: &TransactionList, state: &str) -> String {
    if list.transactions.is_empty() {
        return format!("no transaction is {state}\n");
    }
    let mut text = String::new();
    for transaction in &list.transactions {
        // The last failure explains more than a later success of another step.
        let failing = transaction.steps.iter().find(|step| step.failures > 0);
        let prefix = failing.map_or_else(String::new, |step| format!("{}.", step.name));
        let last = transaction
            .history
            .iter()
            .rfind(|entry| entry.event.starts_with(&prefix));
        let last = last.map_or_else(String::new, |entry| {
            format!("  {}: {}", entry.event, entry.result)
        });
        // Writing into a String cannot fail, here and below.
        _ = writeln!(text, "{}{last}", headline(transaction));
    }
    if list.truncated {
        text.push_str("there are older ones; narrow the list with --state or --route\n");
    }
    text
}

fn headline(transaction: &TransactionView) -> String {
    let TransactionView { id, route, state, .. } = transaction;
    let stuck = if transaction.stuck { " (stuck)" } else { "" };
    format!(
        "{id}  {route}  {state}{stuck}  began {} ago",
        Duration::from_secs(transaction.age_seconds).written()
    )
}

fn details(transaction: &TransactionView) -> String {
    let mut text = headline(transaction) + "\n";
    let width = transaction
        .steps
        .iter()
        .map(|step| step.name.len())
        .max()
        .unwrap_or(0);
    for (index, step) in transaction.steps.iter().enumerate() {
        let title = if index == 0 { "steps" } else { "" };
        let failures = match step.failures {
            0 => String::new(),
            count => format!("; failures in a row at cluster {}: {count}", step.cluster),
        };
        _ = writeln!(text, "{title:<10}{:<width$}  {}{failures}", step.name, step.state);
    }
    for (index, entry) in transaction.history.iter().enumerate() {
        let title = if index == 0 { "history" } else { "" };
        let after = Duration::from_millis(entry.after_ms).as_secs_f64();
        _ = writeln!(text, "{title:<10}+{after:.3}s  {}  {}", entry.event, entry.result);
    }
    text
}
