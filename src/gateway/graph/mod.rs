//! `graph`: the traffic view as a live page in the browser.
//!
//! The page is served from the user's own machine and fetches with the user's kubeconfig, so the cluster needs no dashboard, login or
//! open port for it. Nothing is fetched while no browser shows the page.

mod site;

use std::convert::Infallible;
use std::io::{IsTerminal as _, Write as _};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};

use self::site::Site;
use crate::control::api;
use crate::traffic::Source;
use crate::{Context as _, Problem, Result, until_stopped};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
const OPENER: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  bellwether-gateway graph --namespace shop")]
pub(crate) struct Options {
    /// Show calls from and to this namespace; the default is the kubeconfig's current namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Show the calls in all namespaces that you may see
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Serve the page on this port of 127.0.0.1; the default is any free port
    #[arg(long)]
    port: Option<u16>,
    /// Only print the page's address, and do not open a browser
    #[arg(long)]
    no_browser: bool,
    /// The controller's Service; the default is the one that the Helm chart created
    #[arg(long, value_name = "NAMESPACE/NAME")]
    controller: Option<String>,
}

pub(crate) async fn run(options: Options) -> Result<()> {
    let client = api::client().await?;
    let namespace = options
        .namespace
        .unwrap_or_else(|| client.default_namespace().to_owned());
    let namespace = (!options.all_namespaces).then_some(namespace);
    let source = Source::new(&client, options.controller).await?;
    // A missing right or controller should end the command with an error, and not open an empty page.
    source.fetch(namespace.as_deref()).await?;

    let port = options.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener
        .map_err(|error| format!("cannot listen on port {port}: {error}; choose another with --port"))?;
    let site = Site::new(source, namespace)?;
    let url = site.url(listener.local_addr().context("cannot listen")?);
    drop(writeln!(
        std::io::stdout(),
        "The service graph is at {url}\nPress Ctrl-C to stop."
    ));
    if !options.no_browser && std::io::stdout().is_terminal() {
        open_browser(&url);
    }
    until_stopped(accept(listener, Arc::new(site))).await
}

/// A failure is ignored, because a machine may have no browser and the address is already printed.
fn open_browser(url: &str) {
    let mut command = Command::new(OPENER);
    command
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // The opener may start the browser as its child, which Ctrl-C must not close together with this command.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    tokio::task::spawn_blocking(move || command.status());
}

async fn accept(listener: TcpListener, site: Arc<Site>) -> Result<()> {
    let mut problem = Problem::default();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve(stream, Arc::clone(&site)))),
            Err(error) => {
                problem.report(format!("cannot accept a connection: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, site: Arc<Site>) {
    let service = service_fn(|request: http::Request<_>| async {
        let (head, _) = request.into_parts();
        Ok::<_, Infallible>(Box::pin(site.respond(&head)).await)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
    drop(http.serve_connection(TokioIo::new(stream), service).await);
}
