//! The controller for Gateway API and Ingress: all I/O around the pure `bellwether_translate`.
//!
//! ```text
//! API server ─watch→ control ─HTTPS→ follow ─files, reload→ bellwether
//! ```

mod check;
mod client;
mod control;
mod edges;
mod egress;
mod follow;
mod graph;
mod leader;
mod offline;
mod protocol;
mod traffic;

use std::io::{IsTerminal as _, Write as _};
use std::process::{ExitCode, Termination};

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

const DEFAULT_CONTROLLER_NAME: &str = "bellwether.dev/gateway";
const DEFAULT_IMAGE: &str = concat!("bellwether-gateway:", env!("CARGO_PKG_VERSION"));

/// Errors of the shell are only ever shown to people.
type Result<T, E = String> = std::result::Result<T, E>;

/// Bellwether's Kubernetes controller and tools for Gateway API, Ingress and the service mesh.
#[derive(Debug, Parser)]
#[command(name = "bellwether-gateway", version, long_version = bellwether_version::LONG)]
enum Command {
    /// Check the mesh for failing Services, missing or outdated sidecars, plain-text traffic, policies that are not applied, and problems with the issuer or the controllers
    Check(check::Options),
    /// Run the controller, which watches the cluster, creates and configures the pods of Gateways, and updates the status of resources
    Control(Box<control::Options>),
    /// Show which workloads call each other in the mesh, with their rates, success rates, latencies and use of mutual TLS
    #[command(after_help = "Example:\n  bellwether-gateway edges --namespace shop")]
    Edges(edges::Options),
    /// Print an egress policy that allows the outside hosts which a namespace has called so far
    #[command(after_help = "Example:\n  bellwether-gateway egress --namespace shop > egress.yaml")]
    Egress(egress::Options),
    /// Run next to a Gateway's proxy to fetch its configuration from the controller and reload it
    Follow(follow::Options),
    /// Open a live graph of the mesh's traffic in the browser, which marks the likely cause when calls fail
    Graph(graph::Options),
    /// Show which leader each caller of a Service uses, or pause and resume all callers for a switchover
    #[command(
        after_help = "Examples:\n  bellwether-gateway leader db --namespace shop\n  bellwether-gateway \
            leader db pause --namespace shop --max 20s"
    )]
    Leader(leader::Options),
    /// Translate manifests without a cluster, and print the status that each object would get
    Translate(offline::Options),
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let ended = match Command::parse() {
        Command::Check(options) => serve(check::run(options)),
        Command::Control(options) => serve(control::run(*options)),
        Command::Edges(options) => serve(edges::run(options)),
        Command::Egress(options) => serve(egress::run(options)),
        Command::Follow(options) => serve(follow::run(options)),
        Command::Graph(options) => serve(graph::run(options)),
        Command::Leader(options) => serve(leader::run(options)),
        Command::Translate(options) => offline::run(&options),
    };
    ended.unwrap_or_else(|error| {
        drop(writeln!(std::io::stderr(), "error: {error}"));
        ExitCode::FAILURE
    })
}

fn serve<T: Termination>(work: impl Future<Output = Result<T>>) -> Result<ExitCode> {
    // The libraries repeat each error that we report, at every attempt.
    let filter =
        EnvFilter::try_from_env("BELLWETHER_LOG").unwrap_or_else(|_| "bellwether_gateway=info".into());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    log.with_target(false)
        .with_ansi(std::io::stderr().is_terminal())
        .init();

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.context("cannot start threads")?;
    let ended = runtime.block_on(Box::pin(work));
    runtime.shutdown_background();
    ended.map(T::report)
}

/// Runs `work` until it ends, or until the process is told to. As process 1 of a container it would ignore the signal otherwise.
async fn until_stopped(work: impl Future<Output = Result<()>>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot receive signals")?;
    tokio::select! {
        ended = work => ended,
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

trait Context<T> {
    /// Puts what was tried before the error and its causes.
    fn context(self, what: impl std::fmt::Display) -> Result<T>;
}

impl<T, E: std::error::Error> Context<T> for Result<T, E> {
    fn context(self, what: impl std::fmt::Display) -> Result<T> {
        self.map_err(|error| format!("{what}: {}", with_causes(&error)))
    }
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Logs a problem when it begins or changes, and not at every attempt.
#[derive(Debug, Default)]
struct Problem(Option<String>);

impl Problem {
    fn report(&mut self, text: String) {
        if self.0.as_ref() != Some(&text) {
            tracing::warn!("{text}");
            self.0 = Some(text);
        }
    }

    fn end(&mut self) {
        if let Some(text) = self.0.take() {
            tracing::info!("solved: {}", text.split(": ").next().unwrap_or_default());
        }
    }
}
