//! `check`: what makes calls fail, or keeps the mesh from protecting its pods, with an exit status for scripts.

use std::io::Write as _;
use std::process::ExitCode;

use crate::Result;
use crate::control::api;
use crate::edges::printable;
use crate::traffic::Source;

/// As that of `translate` for an object that is not accepted.
const HAS_PROBLEMS: u8 = 3;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The exit code is 3 if there is a problem, and 1 if no controller can be \
        reached.\n\nExample:\n  bellwether-gateway check --namespace shop"
)]
pub(crate) struct Options {
    /// Check only this namespace, the Services that it depends on, and the controller
    #[arg(short, long)]
    namespace: Option<String>,
    /// The controller's Service; the default is the one that the Helm chart created
    #[arg(long, value_name = "NAMESPACE/NAME")]
    controller: Option<String>,
}

pub(crate) async fn run(options: Options) -> Result<ExitCode> {
    let source = Source::new(&api::client().await?, options.controller).await?;
    let overview = source.overview(options.namespace.as_deref()).await?;
    overview.print_notes();
    let findings = overview.findings();
    let (text, status) = match findings.is_empty() {
        true => ("No problem found.".to_owned(), ExitCode::SUCCESS),
        false => (printable(&findings), HAS_PROBLEMS.into()),
    };
    drop(writeln!(std::io::stdout(), "{text}"));
    Ok(status)
}
