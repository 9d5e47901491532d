//! The command line: one subcommand per file.

mod cache;
mod capture;
pub mod check;
mod client;
mod config;
mod copies;
mod demo;
mod drain;
mod drain_wait;
mod events;
mod examples;
mod explain;
mod fleet;
mod leader;
mod loglevel;
mod orders;
mod reload;
mod run;
pub mod schema;
mod sessions;
mod status;
mod stores;
mod tap;
mod transaction;
mod wait;
mod zone;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};

/// A layer-7 proxy that keeps working when your services do not.
#[derive(Debug, Parser)]
#[command(name = "bellwether", version, max_term_width = 100, after_help = examples::OVERVIEW)]
pub struct Cli {
    #[command(subcommand)]
    command: Option<Job>,
}

/// Format of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// Text for people.
    Text,
    /// JSON of the admin API.
    Json,
}

#[derive(Debug, Subcommand)]
enum Job {
    /// Run the proxy in the foreground; it reloads when the file changes and drains on SIGTERM
    #[command(after_help = examples::RUN)]
    Run(run::RunArgs),
    /// Try Bellwether out with a few sample services behind a proxy
    #[command(after_help = examples::DEMO)]
    Demo(demo::DemoArgs),
    /// Validate a configuration file and run the tests in it
    #[command(after_help = examples::CHECK)]
    Check(check::CheckArgs),
    /// Show the effective configuration, including defaults
    #[command(after_help = examples::CONFIG)]
    Config(config::ConfigArgs),
    /// Show the current problems of a running proxy, their causes, and what to do about them
    #[command(after_help = examples::STATUS)]
    Status(status::StatusArgs),
    /// List recent events in a running proxy, such as ejections, reloads and leader changes
    #[command(after_help = examples::EVENTS)]
    Events(events::EventsArgs),
    /// Watch live requests, with the endpoint that each went to and why, its retries and its waits
    #[command(after_help = examples::TAP)]
    Tap(tap::TapArgs),
    /// Open a circuit breaker for maintenance, or close it again
    #[command(after_help = examples::BREAKER)]
    Breaker(orders::BreakerArgs),
    /// Purge responses from the cache of a running proxy
    #[command(after_help = examples::CACHE)]
    Cache(cache::CacheArgs),
    /// Drain an endpoint for maintenance, or simulate its failure in a drill
    #[command(after_help = examples::ENDPOINT)]
    Endpoint(orders::EndpointArgs),
    /// Drain a zone in all clusters, for maintenance or because it is in trouble
    #[command(after_help = examples::ZONE)]
    Zone(zone::ZoneArgs),
    /// Show which route a request would take, and why earlier routes do not match
    #[command(after_help = examples::EXPLAIN)]
    Explain(explain::ExplainArgs),
    /// Show which member of a cluster is the leader and why, or pause writes for a switchover
    #[command(after_help = examples::LEADER)]
    Leader(leader::LeaderArgs),
    /// List PostgreSQL sessions with their client, role, database, servers, state and what pins them
    #[command(after_help = examples::SESSIONS)]
    Sessions(sessions::SessionsArgs),
    /// List or inspect transactions, or retry, undo or skip their steps
    #[command(after_help = examples::TRANSACTION)]
    Transaction(transaction::TransactionArgs),
    /// Show the writes that have not yet reached every endpoint of a replicated cluster
    Copies(copies::CopiesArgs),
    /// Show the stores that hold replicated registers, or finish a change of stores
    Stores(stores::StoresArgs),
    /// Show the Raft voters of the fleet, or replace one
    Fleet(fleet::FleetArgs),
    /// Install, show or remove the nftables rules that redirect connections to the proxy
    Capture(capture::CaptureArgs),
    /// Print the JSON Schema of the configuration
    Schema(schema::SchemaArgs),
    /// Reload the configuration file now, and print what changed or why it was refused
    #[command(after_help = examples::RELOAD)]
    Reload(reload::ReloadArgs),
    /// Mark the proxy as not ready and let requests in flight finish, without stopping it
    #[command(after_help = examples::DRAIN)]
    Drain(drain::DrainArgs),
    /// End a drain, so that the proxy reports ready again
    Undrain(drain::UndrainArgs),
    /// Shut the proxy down gracefully: drain it, then stop the process
    Quit(drain::QuitArgs),
    /// Wait until the proxy is ready, then optionally run a command
    #[command(after_help = examples::WAIT)]
    Wait(wait::WaitArgs),
    /// Change the log level of a running proxy until its next restart
    LogLevel(loglevel::LogLevelArgs),
    /// Print the version
    Version,
}

/// Runs the command line of this process.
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
        Some(Job::Cache(args)) => cache::run(&args),
        Some(Job::Endpoint(args)) => orders::endpoint(&args),
        Some(Job::Zone(args)) => zone::run(&args),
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
        Some(Job::Version) => client::print(&format!("bellwether {}\n", env!("CARGO_PKG_VERSION"))),
        None => {
            check::complain(&Cli::command().render_help().to_string());
            ExitCode::from(2)
        }
    }
}
