//! `follow`: keeps the files of a pod equal to those that the controller has for its Gateway.
//!
//! The folder never keeps files that the proxy has refused, so that it can start again. Without a controller nothing changes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use std::fs;
use std::time::Duration;

use bellwether_core::backoff::exponential;
use bellwether_remote::link::protocol::first_error;
use bellwether_remote::link::traffic::TrafficReport;
use bellwether_remote::link::{Files, Folder, Link};
use bellwether_translate::mesh::IDENTITY_WANTED;
use bellwether_translate::workload;
use http::{Request, StatusCode, header};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{Connection, Connector, exchange, start_http};
use crate::protocol::{Answer, MAX_WAIT_SECONDS, Outcome, PATH, Poll, SERVER_NAME, Version};
use crate::{Context as _, Problem, Result, until_stopped};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Beyond the time for which the controller may wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two reports of the traffic. A Gateway sees an outage first, so it reports more often than a sidecar.
const REPORT_SECONDS: u64 = 5;
const PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(4);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Address of the controller's Service
    #[arg(long, env = "BELLWETHER_CONTROLLER", value_name = "HOST:PORT")]
    controller: String,
    /// CA certificate with which to verify the controller
    #[arg(
        long,
        env = "BELLWETHER_CONTROLLER_AUTHORITY",
        value_name = "PEM",
        hide_env_values = true
    )]
    authority: String,
    /// File with the token of the Gateway's ServiceAccount
    #[arg(long, default_value = workload::TOKEN_FILE, value_name = "FILE")]
    token: PathBuf,
    /// Folder to write the configuration files to; any other files in it are deleted
    #[arg(long, default_value = workload::FOLDER)]
    folder: PathBuf,
    /// Socket of the proxy's admin API
    #[arg(long, default_value = workload::ADMIN_SOCKET, value_name = "SOCKET")]
    admin: PathBuf,
    /// Exit as soon as the files are written
    #[arg(long)]
    once: bool,
}

pub(crate) async fn run(options: Options) -> Result<()> {
    until_stopped(Box::pin(follow(&options))).await
}

async fn follow(options: &Options) -> Result<()> {
    let mut controller = Controller::new(options)?;
    let mut folder = Folder::open(&options.folder)?;
    let mut last_good = folder.files().clone();
    let mut identity = JoinSet::new();
    let mut received = Files::new();
    let mut version = Version::default();
    let mut outcome = None;
    let mut refusal = Problem::default();
    loop {
        if let Some((next, texts)) = controller.poll(&version, outcome.as_ref()).await {
            received.extend(texts);
            received.retain(|name, _| next.hashes.contains_key(name));
            version = next;
        } else if received.is_empty() || outcome == Some(Outcome::Loaded) {
            continue;
        }
        if !received.contains_key(IDENTITY_WANTED) {
            identity.shutdown().await;
        } else if identity.is_empty() {
            identity.spawn(get_identity(options).await?);
        }
        // Also after a refusal, whose cause may have passed, and while the proxy is starting.
        folder.write(&received)?;
        if options.once {
            return Ok(());
        }
        outcome = match timeout(RELOAD_TIMEOUT, reload(&options.admin)).await {
            Ok(Ok(outcome)) => Some(outcome),
            failed => {
                tracing::debug!(?failed, "the proxy does not answer");
                None
            }
        };
        match &outcome {
            Some(Outcome::Loaded) => {
                refusal.end();
                last_good = received.clone();
            }
            Some(Outcome::Refused(text)) => {
                refusal.report(format!("the proxy refuses its files: {text}"));
                folder.write(&last_good)?;
            }
            None => {}
        }
    }
}

/// Waits for the first certificate, and returns the work of renewing it, which also reports the traffic.
async fn get_identity(options: &Options) -> Result<impl Future<Output = ()> + use<>> {
    let mut link = Link::new(
        &options.controller,
        &options.authority,
        &options.token,
        &options.folder,
    )?;
    while !link.has_identity() {
        link.keep_identity().await;
    }
    let admin = options.admin.clone();
    Ok(async move {
        loop {
            let traffic = timeout(CONNECT_TIMEOUT, traffic(&admin)).await;
            let traffic = traffic.ok().and_then(Result::ok);
            // The proxy measures only from the first request for a report, so that is repeated soon while it starts.
            let wait_seconds = if traffic.is_some() { REPORT_SECONDS } else { 1 };
            link.keep_identity_and_report(traffic, wait_seconds).await;
        }
    })
}

async fn traffic(socket: &Path) -> Result<TrafficReport> {
    let mut connection = start_http(UnixStream::connect(socket).await.context("cannot connect")?).await?;
    let request = Request::get("/api/v1/traffic").header(header::HOST, "localhost");
    match exchange(&mut connection, request, Vec::new()).await? {
        (StatusCode::OK, body) => serde_json::from_slice(&body).context("cannot read the report"),
        (status, _) => Err(status.to_string()),
    }
}

/// Which replica gets the next poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replica {
    /// Any behind the Service. It may name the writer.
    Any,
    Writer(SocketAddr),
    /// Any behind the Service, for one short poll, because the writer did not answer.
    Substitute,
}

struct Controller<'a> {
    options: &'a Options,
    tls: Connector,
    replica: Replica,
    connection: Option<Connection>,
    /// After the next failure.
    failures: u32,
    problem: Problem,
}

impl<'a> Controller<'a> {
    fn new(options: &'a Options) -> Result<Self> {
        Ok(Self {
            options,
            tls: Connector::new(&options.authority)?,
            replica: Replica::Any,
            connection: None,
            failures: 0,
            problem: Problem::default(),
        })
    }

    /// The next version and the files that differ, if there is one soon.
    async fn poll(&mut self, version: &Version, outcome: Option<&Outcome>) -> Option<(Version, Files)> {
        let is_substitute = self.replica == Replica::Substitute;
        let poll = Poll {
            version: version.clone(),
            outcome: outcome.map(summary),
            wait_seconds: if is_substitute || outcome.is_none() {
                1
            } else {
                MAX_WAIT_SECONDS
            },
            stays: is_substitute || self.options.once,
        };
        let patience = Duration::from_secs(poll.wait_seconds) + ANSWER_TIMEOUT;
        let answer = timeout(patience, self.send(&poll)).await;
        let answer = answer.unwrap_or_else(|_| Err("it does not answer".to_owned()));
        if is_substitute {
            self.replica = Replica::Any;
        }
        if answer.is_ok() {
            self.problem.end();
            self.failures = 0;
        }
        match (answer, self.replica) {
            (Ok(Answer::Changed { version, texts }), _) => return Some((version, texts)),
            (Ok(Answer::Unchanged), _) => {}
            (Ok(Answer::Writer(_)) | Err(_), Replica::Writer(_)) => {
                self.connection = None;
                self.replica = Replica::Substitute;
            }
            (Ok(Answer::Writer(address)), _) => {
                self.connection = None;
                self.replica = Replica::Writer(address);
            }
            (Err(error), _) => {
                let address = &self.options.controller;
                self.problem
                    .report(format!("no files from the controller at {address}: {error}"));
                sleep(exponential(PAUSE, self.failures, MAX_PAUSE)).await;
                self.failures = self.failures.saturating_add(1);
            }
        }
        None
    }

    /// Keeps the connection only if it has brought an answer.
    async fn send(&mut self, poll: &Poll) -> Result<Answer> {
        // Read each time, because the kubelet renews it.
        let token = &self.options.token;
        let token = fs::read_to_string(token).context(format_args!("cannot read {}", token.display()))?;
        let mut connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => connection,
            _ => timeout(CONNECT_TIMEOUT, self.connect())
                .await
                .context("cannot connect")??,
        };
        let request = Request::post(PATH)
            .header(header::HOST, SERVER_NAME)
            .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()));
        let body = serde_json::to_vec(poll).context("cannot write the poll")?;
        let (status, body) = exchange(&mut connection, request, body).await?;
        if status != StatusCode::OK {
            return Err(format!("{status}: {}", String::from_utf8_lossy(&body)));
        }
        self.connection = Some(connection);
        serde_json::from_slice(&body).context("cannot read its answer")
    }

    async fn connect(&self) -> Result<Connection> {
        match self.replica {
            Replica::Writer(address) => self.tls.connect(address).await,
            Replica::Any | Replica::Substitute => self.tls.connect(&self.options.controller).await,
        }
    }
}

/// What goes into the Gateway's status.
fn summary(outcome: &Outcome) -> Outcome {
    let Outcome::Refused(text) = outcome else {
        return Outcome::Loaded;
    };
    Outcome::Refused(first_error(text))
}

async fn reload(socket: &Path) -> Result<Outcome> {
    #[derive(serde::Deserialize)]
    struct Refusal {
        text: String,
    }

    let mut connection = start_http(UnixStream::connect(socket).await.context("cannot connect")?).await?;
    let request = Request::post("/api/v1/reload")
        .header(header::HOST, "localhost")
        .header("x-bellwether-admin", "1");
    match exchange(&mut connection, request, b"{}".to_vec()).await? {
        (StatusCode::OK, _) => Ok(Outcome::Loaded),
        (StatusCode::UNPROCESSABLE_ENTITY, body) => {
            let Refusal { text } = serde_json::from_slice(&body).context("cannot read the refusal")?;
            Ok(Outcome::Refused(text))
        }
        (status, _) => Err(status.to_string()),
    }
}
