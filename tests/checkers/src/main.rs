//! Checks a recorded run, and prints the evidence for each anomaly.
//!
//! ```text
//! cargo run -p bellwether-checkers --release --bin judge -- run.history
//! cargo run -p bellwether-checkers --release --bin judge -- linear loss bounded=500 run.history
//! ```
//!
//! The format is that of [`bellwether_checkers::history`]: a line per operation. Without names all checkers run for
//! which the file has enough data: `linear`; `session` if it has a log of applied writes; `loss`, against that log if
//! there is one. `bounded=MILLISECONDS` only on demand, because only the run knows its bound.
//!
//! Each checker prints one line for programs, `NAME: NUMBER anomalies` or `linear: undecided`, and then the evidence.
//! Exits with 0 if every check passes, with 1 if one does not, with 2 if the file cannot be read.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use bellwether_checkers::{
    History,
    linear::{self, Verdict},
    loss,
    session::{self, Scope},
};

/// Anomalies that are shown in full.
const SHOWN: usize = 20;
const USAGE: &str = "usage: judge [linear] [session] [loss] [bounded=MILLISECONDS] FILE";

/// A check that can be named on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Judge {
    Linear,
    Session,
    Loss,
    /// Bounded staleness, with the bound in nanoseconds.
    Bounded(u64),
}

fn main() -> io::Result<ExitCode> {
    let mut out = io::stdout().lock();
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let path = arguments.pop();
    let named: Option<Vec<Judge>> = arguments.iter().map(|name| judge(name)).collect();
    let (Some(path), Some(mut judges)) = (path, named) else {
        writeln!(out, "{USAGE}")?;
        return Ok(ExitCode::from(2));
    };
    let read = std::fs::read_to_string(&path).map_err(|error| error.to_string());
    let history: History = match read.and_then(|text| text.parse().map_err(|error| format!("{error}"))) {
        Ok(history) => history,
        Err(error) => {
            writeln!(out, "{path}: {error}\n{USAGE}")?;
            return Ok(ExitCode::from(2));
        }
    };
    if judges.is_empty() {
        judges.extend([Judge::Linear, Judge::Loss]);
        if !history.applied().is_empty() {
            judges.push(Judge::Session);
        }
    }
    let operations = history.operations().len();
    writeln!(out, "{operations} operations; {}", loss::Tally::of(&history))?;
    let mut is_content = true;
    for judge in judges {
        let (anomalies, evidence) = ask(judge, &history);
        is_content &= anomalies.ends_with(": 0 anomalies");
        writeln!(out, "\n{anomalies}\n{}", evidence.trim_end())?;
    }
    Ok(if is_content {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn judge(name: &str) -> Option<Judge> {
    Some(match name {
        "linear" => Judge::Linear,
        "session" => Judge::Session,
        "loss" => Judge::Loss,
        _ => {
            let bound: u64 = name.strip_prefix("bounded=")?.parse().ok()?;
            Judge::Bounded(bound.checked_mul(1_000_000)?)
        }
    })
}

/// The line for programs, and the evidence.
fn ask(judge: Judge, history: &History) -> (String, String) {
    match judge {
        Judge::Linear => {
            let report = linear::check(history, linear::STEPS);
            let found = match report.verdict() {
                Verdict::Unknown => "linear: undecided".to_owned(),
                Verdict::Linearizable | Verdict::Violated => counted("linear", report.violations.len()),
            };
            (found, report.explain(history))
        }
        Judge::Session => {
            let report = session::check(history, Scope::Key);
            let found = counted("session", report.violations.len() + report.unplaced.len());
            (found, report.explain(history, SHOWN))
        }
        Judge::Bounded(bound) => {
            let report = session::bounded(history, bound);
            let found = counted("bounded", report.violations.len() + report.unplaced.len());
            (found, report.explain(history, SHOWN))
        }
        Judge::Loss => {
            let mut anomalies = loss::effects(history);
            if !history.applied().is_empty() {
                anomalies.extend(loss::against_log(history));
            }
            anomalies.sort();
            anomalies.dedup();
            let shown = anomalies.iter().take(SHOWN);
            let evidence: Vec<String> = shown.map(|anomaly| anomaly.explain(history)).collect();
            (counted("loss", anomalies.len()), evidence.join("\n"))
        }
    }
}

fn counted(judge: &str, anomalies: usize) -> String {
    format!("{judge}: {anomalies} anomalies")
}
