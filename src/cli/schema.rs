//! `bellwether schema`: the JSON Schema of the configuration, for editors and other tools.

use std::io::Write as _;
use std::process::ExitCode;

use clap::Args;

use bellwether_config::schema;

/// Prints the JSON Schema of the configuration.
#[derive(Debug, Args)]
pub(crate) struct SchemaArgs {}

/// Runs the command.
pub(crate) fn run(_args: &SchemaArgs) -> ExitCode {
    let text = format!("{:#}\n", schema::json_schema());
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(1),
    }
}
