//! The command line: one subcommand per file.

pub mod capture;
pub mod check;
pub mod client;
pub mod config;
pub mod copies;
pub mod demo;
pub mod drain;
pub mod events;
pub mod explain;
pub mod fleet;
pub mod leader;
pub mod loglevel;
pub mod orders;
pub mod reload;
pub mod run;
pub mod schema;
mod sessions;
pub mod status;
pub mod stores;
mod tap;
pub mod transaction;
pub mod wait;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

/// A layer-7 proxy that keeps working when your services do not.
#[derive(Debug, Parser)]
#[command(name = "bellwether", version, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Option<Job>,
}

#[derive(Debug, Subcommand)]
enum Job {
    /// Serve in the foreground, watch the file, drain on SIGTERM
    Run(run::RunArgs),
    /// Start small services and a proxy in front of them, to try things out
    Demo(demo::DemoArgs),
    /// Parse and validate a configuration, and run its tests
    Check(check::CheckArgs),
    /// Show the configuration in force
    Config(config::ConfigArgs),
    /// Show what is wrong in a running proxy, since when, why, and what to do
    Status(status::StatusArgs),
    /// List the changes of state in a running proxy
    Events(events::EventsArgs),
    /// Show live requests: the endpoints chosen and why, attempts, waits and consistency
    Tap(tap::TapArgs),
    /// Open a circuit breaker for maintenance, or close it
    Breaker(orders::BreakerArgs),
    /// Take an endpoint out of service for some time, or put it back
    Endpoint(orders::EndpointArgs),
    /// Show the route that a request takes, and the reasons against earlier ones
    Explain(explain::ExplainArgs),
    /// Show the leader of a cluster and the evidence for it; pause writes for a switchover
    Leader(leader::LeaderArgs),
    /// List the sessions of PostgreSQL: client, role, database, servers, state, and what binds them
    Sessions(sessions::SessionsArgs),
    /// List transactions, show one, or retry, undo or skip its steps
    Transaction(transaction::TransactionArgs),
    /// Show the writes that endpoints of replicated clusters lack
    Copies(copies::CopiesArgs),
    /// Show the stores of registers, or report that a change of them has copied every key
    Stores(stores::StoresArgs),
    /// Show the Raft voters of the fleet, or replace one
    Fleet(fleet::FleetArgs),
    /// Install, show or remove the nftables rules that redirect connections to the proxy
    Capture(capture::CaptureArgs),
    /// Print the JSON Schema of the configuration
    Schema(schema::SchemaArgs),
    /// Apply the configuration file now, and print the changes or the errors
    Reload(reload::ReloadArgs),
    /// Report the proxy as not ready, and finish running requests
    Drain(drain::DrainArgs),
    /// End a drain
    Undrain(drain::UndrainArgs),
    /// Drain, then end the process
    Quit(drain::QuitArgs),
    /// Wait until the proxy is ready, and run a command if there is one
    Wait(wait::WaitArgs),
    /// Change the level of the diagnostic log of the running proxy
    LogLevel(loglevel::LogLevelArgs),
    /// Print the version
    Version,
}

/// Runs the command line of this process.
#[must_use]
pub fn main() -> ExitCode {
    if capture::plugin::is_called() {
        return capture::plugin::run();
    }
    // Not a part of `Cli`, because the manual page is generated from that and must not change with each commit.
    let matches = Cli::command()
        .long_version(bellwether_version::LONG)
        .try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => {
            let code = u8::try_from(error.exit_code()).unwrap_or(2);
            // A failure cannot be reported.
            error.print().unwrap_or(());
            return ExitCode::from(code);
        }
    };
    match cli.command {
        Some(Job::Run(args)) => run::run(&args),
        Some(Job::Demo(args)) => demo::run(&args),
        Some(Job::Check(args)) => check::run(&args),
        Some(Job::Config(args)) => config::run(&args),
        Some(Job::Schema(args)) => schema::run(&args),
        Some(Job::Status(args)) => status::run(&args),
        Some(Job::Events(args)) => events::run(&args),
        Some(Job::Tap(args)) => tap::run(&args),
        Some(Job::Breaker(args)) => orders::breaker(&args),
        Some(Job::Endpoint(args)) => orders::endpoint(&args),
        Some(Job::Capture(args)) => capture::run(&args),
        Some(Job::Explain(args)) => explain::run(&args),
        Some(Job::Leader(args)) => leader::run(&args),
        Some(Job::Sessions(args)) => sessions::run(&args),
        Some(Job::Copies(args)) => copies::run(&args),
        Some(Job::Stores(args)) => stores::run(&args),
        Some(Job::Fleet(args)) => fleet::run(&args),
        Some(Job::Transaction(args)) => transaction::run(&args),
        Some(Job::Reload(args)) => reload::run(&args),
        Some(Job::Drain(args)) => drain::drain(&args),
        Some(Job::Undrain(args)) => drain::undrain(&args),
        Some(Job::Quit(args)) => drain::quit(&args),
        Some(Job::Wait(args)) => wait::run(&args),
        Some(Job::LogLevel(args)) => loglevel::run(&args),
        Some(Job::Version) => check::print(&format!("bellwether {}\n", env!("CARGO_PKG_VERSION"))),
        None => {
            check::complain(&Cli::command().render_help().to_string());
            ExitCode::from(2)
        }
    }
}
