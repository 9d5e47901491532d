//! `check`: what makes calls fail, or keeps the mesh from protecting its pods, with an exit status for scripts.

use std::io::Write as _;
use std::process::ExitCode;

use crate::Result;
use crate::control::api;
use crate::edges::printable;
use crate::traffic::{Past, Source};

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
    let client = api::client().await?;
    if let Some(namespace) = &options.namespace {
        require_namespace(&client, namespace).await?;
    }
    let source = Source::new(&client, options.controller).await?;
    let overview = source
        .overview(options.namespace.as_deref(), Past::Omitted)
        .await?;
    overview.print_notes();
    let findings = overview.findings();
    let (text, status) = match findings.is_empty() {
        true => ("No problem found.".to_owned(), ExitCode::SUCCESS),
        false => (printable(&findings), HAS_PROBLEMS.into()),
    };
    drop(writeln!(std::io::stdout(), "{text}"));
    Ok(status)
}

pub(crate) async fn require_namespace(client: &kube::Client, namespace: &str) -> Result<()> {
    match is_missing(client, namespace).await {
        true => Err(format!(
            "namespace {namespace:?} does not exist; `kubectl get namespaces` lists those that do"
        )),
        false => Ok(()),
    }
}

/// A misspelled namespace has no problems, and would pass forever. Users who may not read namespaces can still check theirs.
async fn is_missing(client: &kube::Client, namespace: &str) -> bool {
    let is_name = !namespace.is_empty()
        && namespace
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    !is_name
        || matches!(
            api::get(client, &format!("/api/v1/namespaces/{namespace}")).await,
            Ok(None)
        )
}
