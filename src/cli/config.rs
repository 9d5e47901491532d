//! `bellwether config show`: prints the configuration in force with all defaults, and on request the origin of each value.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::check;
use bellwether_config::show;

/// Commands about the configuration.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Print every effective setting, including defaults
    Show(ShowArgs),
}

/// Selection of the output.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Configuration file; `-` reads standard input
    #[arg(short, long, env = "BELLWETHER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Show where each value comes from: a file and line, a profile, or the default
    #[arg(long)]
    origin: bool,
    /// Show only this part, for example `clusters.app` or `routes.shop.retry`
    #[arg(long, value_name = "PATH")]
    only: Option<String>,
}

/// Runs the command.
pub(crate) fn run(args: &ConfigArgs) -> ExitCode {
    let ConfigCommand::Show(args) = &args.command;
    let (document, _) = match check::load(args.config.as_deref()) {
        Ok(loaded) => loaded,
        Err(failure) => return failure.report(check::CheckFormat::Text, check::look(false)),
    };
    match show::yaml(&document, args.only.as_deref(), args.origin) {
        Ok(text) => {
            if std::io::stdout().lock().write_all(text.as_bytes()).is_err() {
                return ExitCode::from(1);
            }
            ExitCode::SUCCESS
        }
        Err(why) => {
            check::complain(&format!("error: {why}\n"));
            ExitCode::from(2)
        }
    }
}
