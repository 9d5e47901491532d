//! `bellwether status`: the problems of a running proxy, in the proxy's own sentences.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use bellwether_core::status::words::{counted, one_line, span, with_countdown};
use clap::Args;
use serde_json::Value;

use super::OutputFormat;
use super::client::{self, AdminArgs, AdminClient, CommandFailure};

/// Shows what is wrong, since when, why, and what to do.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show only this route or cluster, with its endpoints
    name: Option<String>,
    /// Refresh the status every second until you press Ctrl-C
    #[arg(short, long)]
    watch: bool,
    /// Format of the output
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `status`. The exit code is 7 if users are affected.
pub(crate) fn run(args: &StatusArgs) -> ExitCode {
    client::run(&args.admin, async |client| {
        let overview = fetch(args, &client).await?;
        if args.watch {
            return Ok(watch(args, &client).await);
        }
        let printed = client::print(&match args.output {
            OutputFormat::Text => report(args, &overview),
            OutputFormat::Json => format!("{overview:#}\n"),
        });
        Ok(if overview["verdict"] == "fine" {
            printed
        } else {
            ExitCode::from(7)
        })
    })
}

async fn fetch(args: &StatusArgs, client: &AdminClient) -> Result<Value, CommandFailure> {
    let query = args
        .name
        .as_ref()
        .map(|name| format!("?name={}", client::escaped(name)));
    let overview = client
        .get(&format!("/api/v1/overview{}", query.unwrap_or_default()))
        .await?
        .done()?;
    client::understood::<String>(overview["verdict"].clone())?;
    Ok(overview)
}

/// Prints until the output is closed, also through a restart of the proxy.
async fn watch(args: &StatusArgs, client: &AdminClient) -> ExitCode {
    loop {
        // A proxy that hangs must not leave an old status on the screen.
        let fetched = tokio::time::timeout(Duration::from_secs(5), fetch(args, client)).await;
        let fetched = fetched.unwrap_or_else(|_elapsed| {
            Err(CommandFailure {
                text: "error: the proxy does not respond\n".to_owned(),
                code: 5,
            })
        });
        let text = match (args.output, fetched) {
            (OutputFormat::Json, Ok(overview)) => format!("{overview}\n"),
            (OutputFormat::Json, Err(failure)) => {
                _ = failure.report();
                String::new()
            }
            (OutputFormat::Text, Ok(overview)) => screen(&report(args, &overview)),
            (OutputFormat::Text, Err(failure)) => screen(&failure.text),
        };
        if client::print(&text) != ExitCode::SUCCESS {
            return ExitCode::SUCCESS;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Columns and rows of the terminal.
fn terminal_size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(std::io::stdout())
        .ok()
        .filter(|size| size.ws_col > 0 && size.ws_row > 2);
    size.map_or((usize::MAX, usize::MAX), |size| {
        (size.ws_col.into(), size.ws_row.into())
    })
}

/// Text that replaces the content of a terminal. Its beginning stays visible, because the worst problem is there.
fn screen(text: &str) -> String {
    if !std::io::stdout().is_terminal() {
        return format!("{text}\n");
    }
    let (columns, rows) = terminal_size();
    let mut lines = text
        .lines()
        .map(|line| line.chars().take(columns).chain(['\n']).collect::<String>());
    let shown: String = lines.by_ref().take(rows - 2).collect();
    format!(
        "\x1b[H\x1b[J{shown}{}",
        if lines.next().is_some() { "…\n" } else { "" }
    )
}

fn report(args: &StatusArgs, overview: &Value) -> String {
    let (now, count) = (
        &overview["time"],
        overview["counts"]["problems"].as_u64().unwrap_or(0),
    );
    let mut out = format!(
        "{}{}\n{}   {}   up {}   generation {}\n",
        drills(overview),
        text(&overview["headline"]),
        counted(count, "problem"),
        traffic(&overview["traffic"]),
        span(between(&overview["proxy"]["started"], now)),
        overview["proxy"]["generation"]
    );
    if let Some(remark) = overview.get("remark") {
        // Writing into a String cannot fail, here and below.
        _ = writeln!(out, "{}", text(remark));
    }
    for (_, problem) in members(&overview["problems"]) {
        let sign = match problem["state"].as_str() {
            Some("refusing") => '■',
            Some("waiting") => '◆',
            Some("recovering") => '◐',
            Some("rejecting") => '◇',
            Some("covered") => '▲',
            _ => '○',
        };
        let lasted = span(between(&problem["since"], now));
        _ = writeln!(
            out,
            "\n{sign} {}, for {lasted}: {}",
            text(&problem["title"]),
            text(&problem["effect"])
        );
        paragraph(&mut out, "why", &text(&problem["why"]));
        paragraph(
            &mut out,
            "proxy",
            &with_countdown(&text(&problem["does"]), between(now, &problem["until"])),
        );
        paragraph(&mut out, "you", &text(&problem["you"]));
        if problem["command"].is_string() {
            _ = writeln!(out, "         $ {}", text(&problem["command"]));
        }
    }
    unlisted(&mut out, &overview["counts"]["problems"], &overview["problems"]);
    for (index, (_, protection)) in members(&overview["protections"]).enumerate() {
        if index == 0 {
            out.push_str("\nActive protections\n");
        }
        let [subject, does, without] = ["subject", "does", "without"].map(|key| text(&protection[key]));
        _ = writeln!(out, "  {subject}: {}", format!("{does} {without}").trim_end());
    }
    for (name, cluster) in members(&overview["clusters"]) {
        if let Some(note) = cluster.get("note") {
            _ = writeln!(out, "\nCluster {}", one_line(name));
            paragraph(&mut out, "note", &text(note));
        }
    }
    for (name, listener) in members(&overview["listeners"]) {
        if let Some(reasons) = listener["reads"]["reasons"].as_array() {
            _ = writeln!(
                out,
                "\nListener {}: {}",
                one_line(name),
                text(&listener["reads"]["summary"])
            );
            for reason in reasons {
                _ = writeln!(out, "  {}", text(reason));
            }
        }
    }
    if args.name.is_some() {
        details(&mut out, overview);
        failovers(&mut out, overview);
    }
    out
}

/// A line for each failure drill. They come before the headline, which may describe their effects.
fn drills(overview: &Value) -> String {
    let line = |(_, drill): (_, &Value)| {
        let left = span(between(&overview["time"], &drill["until"]));
        format!("FAILURE DRILL ({left} left): {}\n", text(&drill["text"]))
    };
    members(&overview["drills"]).map(line).collect()
}

fn details(out: &mut String, overview: &Value) {
    out.push('\n');
    for (name, route) in members(&overview["routes"]) {
        _ = writeln!(out, "route {}   {}", one_line(name), traffic(&route["traffic"]));
        for (id, breaker) in members(&route["breakers"]) {
            _ = writeln!(out, "  breaker {} is {}", one_line(id), words(&breaker["state"]));
        }
    }
    unlisted(out, &overview["counts"]["routes"], &overview["routes"]);
    for (name, cluster) in members(&overview["clusters"]) {
        _ = writeln!(
            out,
            "cluster {}   {} of {} in service",
            one_line(name),
            cluster["available"],
            cluster["size"]
        );
        for (address, endpoint) in members(&cluster["endpoints"]) {
            let mut columns = vec![
                format!("{:<21}", one_line(address)),
                format!("{:<9}", words(&endpoint["state"])),
                text(&endpoint["labels"]["name"]),
                // A member that cannot be reached has the role `reserved`, which would only distract from its state.
                match endpoint["available"] == false && endpoint["role"] == "reserved" {
                    true => String::new(),
                    false => text(&endpoint["role"]),
                },
                match endpoint["in_flight"].as_u64() {
                    // The rate counts only requests that have ended.
                    Some(open @ 1..) if endpoint["state"] == "draining" => {
                        format!("{} in flight", counted(open, "request"))
                    }
                    _ => traffic(&endpoint["traffic"]),
                },
            ];
            columns.retain(|column| !column.is_empty());
            _ = writeln!(out, "  {}", columns.join("   "));
            if endpoint["kept"] == true {
                _ = writeln!(
                    out,
                    "    still gets requests, although it {}",
                    text(&endpoint["trouble"])
                );
            }
            if let Some(reason) = endpoint.get("less_traffic") {
                _ = writeln!(out, "    gets less traffic because {}", text(reason));
            }
            if let Some(failure) = endpoint.get("last_failure") {
                let ago = span(between(&failure["time"], &overview["time"]));
                _ = writeln!(out, "    last failure {ago} ago: {}", text(&failure["what"]));
            }
        }
        unlisted(out, &cluster["size"], &cluster["endpoints"]);
    }
}

fn failovers(out: &mut String, overview: &Value) {
    for (_, failover) in members(&overview["failovers"]) {
        let ago = span(between(&failover["since"], &overview["time"]));
        let [cluster, what] = ["cluster", "text"].map(|key| text(&failover[key]));
        _ = writeln!(out, "failover of {cluster} {ago} ago: {what}");
    }
}

fn unlisted(out: &mut String, count: &Value, listed: &Value) {
    let more = count
        .as_u64()
        .unwrap_or(0)
        .saturating_sub(members(listed).count() as u64);
    if more > 0 {
        _ = writeln!(out, "… and {more} more");
    }
}

/// Adds a labelled text, wrapped to the width of the terminal.
fn paragraph(out: &mut String, label: &str, text: &str) {
    let (width, _) = terminal_size();
    let mut line = format!("  {label:<6}");
    for word in text.split(' ') {
        if line.chars().count() + word.chars().count() >= width {
            _ = writeln!(out, "{}", std::mem::replace(&mut line, " ".repeat(8)));
        }
        _ = write!(line, " {word}");
    }
    _ = writeln!(out, "{line}");
}

fn traffic(traffic: &Value) -> String {
    let (Some(rate), Some(failed)) = (traffic["rate"].as_f64(), traffic["failed"].as_f64()) else {
        return String::new();
    };
    if rate <= 0.0 {
        return "no requests".to_owned();
    }
    let p99 = traffic["p99"].as_f64().map(|p99| format!(", p99 {p99:.0} ms"));
    format!(
        "{rate} requests/s, {:.1} % fail{}",
        100.0 * failed / rate,
        p99.unwrap_or_default()
    )
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Text of a value, without characters that could control the terminal.
pub(crate) fn text(value: &Value) -> String {
    one_line(value.as_str().unwrap_or_default())
}

/// A state of the API as ordinary words.
fn words(value: &Value) -> String {
    text(value).replace('_', " ")
}

/// Time between two dates in milliseconds.
fn between(from: &Value, to: &Value) -> Duration {
    Duration::from_millis(
        to.as_u64()
            .unwrap_or(0)
            .saturating_sub(from.as_u64().unwrap_or(0)),
    )
}
