//! Client of a running proxy: finds its admin listener, sends a request, and reads the response.
//!
//! The address comes from `--admin`, otherwise from `$BELLWETHER_ADMIN`, otherwise from the configuration file that `run`
//! would use; without a file it is the default. If the file has mistakes, its `admin` block is still used if it can be
//! read. If it cannot be read, no proxy is contacted, because the default address may belong to another one, which must
//! not receive a command such as `quit`. Every failure contains the address and its origin, because "connection refused"
//! alone does not show whether the proxy is down or the address is wrong.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::text;
use bytes::Bytes;
use clap::Args;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use tokio::time::timeout;

use super::check;
use bellwether_admin::guard::ADMIN_HEADER;
use bellwether_config::ConfigReader;
use bellwether_net::tls::ClientTls;
use bellwether_net::{Address, Io};
use bellwether_remote::{Client, RemoteError, ResponseBody, dial, secure, trusting};

/// Default address of the admin listener.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9900";
/// Time limit for a request. A reload can take a minute.
const TIMEOUT: Duration = Duration::from_secs(70);
/// Maximum size of a response, in bytes.
const MAX_ANSWER: usize = 16 * 1024 * 1024;

/// Selection of the running proxy.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AdminArgs {
    /// Admin address of the running proxy: `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`
    #[arg(long, env = "BELLWETHER_ADMIN", value_name = "URL")]
    pub(crate) admin: Option<String>,
    /// File that contains the token from `admin.auth`; alternatively, put the token itself in `$BELLWETHER_ADMIN_TOKEN`
    #[arg(long, env = "BELLWETHER_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub(crate) admin_token_file: Option<PathBuf>,
    /// PEM file with the CA certificate to trust for an `https` admin address
    #[arg(long, env = "BELLWETHER_ADMIN_CA", value_name = "FILE")]
    pub(crate) admin_ca: Option<PathBuf>,
    /// Configuration file from which to read the admin address
    #[arg(short, long, env = "BELLWETHER_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Connection settings of a running proxy.
#[derive(Debug)]
pub(crate) struct AdminClient {
    address: Address,
    tls: Option<Arc<ClientTls>>,
    token: Option<String>,
    /// Origin of the address, for messages.
    source: String,
}

/// Response of the admin listener.
#[derive(Debug)]
pub(crate) struct AdminResponse {
    /// Status of the response.
    pub(crate) status: StatusCode,
    /// Content of the response; null if it is not JSON.
    pub(crate) json: serde_json::Value,
}

/// Failure of a command.
#[derive(Debug)]
pub(crate) struct CommandFailure {
    /// Message for people.
    pub(crate) text: String,
    /// Exit code of the command.
    pub(crate) code: u8,
}

impl CommandFailure {
    fn new(code: u8, text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            code,
        }
    }

    /// Prints the message and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        check::complain(&self.text);
        ExitCode::from(self.code)
    }
}

/// Reads a token file. A token that cannot be sent in a header would otherwise look like a proxy that does not respond.
fn token_in(path: &Path) -> Result<String, CommandFailure> {
    let failure =
        |why: String| CommandFailure::new(4, format!("error: the token file {} {why}\n", path.display()));
    let bytes = std::fs::read(path).map_err(|error| failure(format!("cannot be read: {error}")))?;
    let token = text::lossy(&bytes).trim().to_owned();
    match header::HeaderValue::from_str(&token) {
        Ok(_) => Ok(token),
        Err(_) => Err(failure(
            "must contain only the token, on one line and in UTF-8".to_owned(),
        )),
    }
}

impl AdminClient {
    /// Determines the address, the token and the TLS settings.
    ///
    /// # Errors
    /// The address, the token or the authority is invalid, or the proxy has no admin listener.
    pub(crate) fn find(args: &AdminArgs) -> Result<Self, CommandFailure> {
        let mut client = match &args.admin {
            Some(url) => Self::at(url, args.admin_ca.as_deref())?,
            None => Self::of_config(args)?,
        };
        if let Some(path) = &args.admin_token_file {
            client.token = Some(token_in(path)?);
        } else if let Some(token) = std::env::var("BELLWETHER_ADMIN_TOKEN")
            .ok()
            .filter(|token| !token.is_empty())
        {
            client.token = Some(token);
        }
        Ok(client)
    }

    fn at(url: &str, ca: Option<&Path>) -> Result<Self, CommandFailure> {
        let (secure, rest) = match url.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some(_) => return Err(wrong_url(url)),
            None => (false, url),
        };
        let rest = if rest.starts_with("unix:") {
            rest
        } else {
            rest.trim_end_matches('/')
        };
        let address = rest.parse().map_err(|_invalid| wrong_url(url))?;
        Ok(Self {
            address,
            tls: secure.then(|| trust(ca)).transpose()?,
            token: None,
            source: "--admin or $BELLWETHER_ADMIN".to_owned(),
        })
    }

    /// Proxy that runs with this configuration. It may have been started before the file got its mistakes.
    fn of_config(args: &AdminArgs) -> Result<Self, CommandFailure> {
        let Some(path) = check::find(args.config.as_deref()) else {
            return Ok(Self {
                address: Address::Tcp {
                    host: "127.0.0.1".to_owned(),
                    port: 9900,
                },
                tls: None,
                token: None,
                source: format!("the usual address {DEFAULT_ADDRESS}; there is no configuration file here"),
            });
        };
        // Checking a large configuration takes much longer than finding one block in it.
        let (admin, name) = match ConfigReader::new().read_admin(&path) {
            Some(admin) => (admin, path.display().to_string()),
            None => match check::load(Some(&path)) {
                Ok((document, name)) => (document.config.admin.value, name),
                Err(failure) => return Err(hidden(&failure)),
            },
        };
        let Some(admin) = &admin else {
            return Err(CommandFailure::new(
                5,
                format!("error: {name} says `admin: off`, so a running proxy cannot be asked\n"),
            ));
        };
        let written = bellwether_config::units::Scalar::written(&admin.address.value);
        let address = written.parse().map_err(|_invalid| wrong_url(&written))?;
        let token = admin
            .auth
            .as_ref()
            .and_then(|auth| auth.value.bearer_token.as_ref());
        Ok(Self {
            address,
            tls: admin
                .tls
                .value
                .is_some()
                .then(|| trust(args.admin_ca.as_deref()))
                .transpose()?,
            token: token.map(|token| token.value.reveal().trim().to_owned()),
            source: format!("admin.address in {name}"),
        })
    }

    /// Address of the proxy in the format of `--admin`.
    pub(crate) fn url(&self) -> String {
        match &self.address {
            Address::Unix(_) => self.address.to_string(),
            Address::Tcp { .. } if self.tls.is_some() => format!("https://{}", self.address),
            Address::Tcp { .. } => format!("http://{}", self.address),
        }
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// No response.
    pub(crate) async fn get(&self, path: &str) -> Result<AdminResponse, CommandFailure> {
        self.send("GET", path, None).await
    }

    /// Sends a request. An error status is a response too; see [`AdminResponse::done`].
    ///
    /// # Errors
    /// No response.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        content: Option<&serde_json::Value>,
    ) -> Result<AdminResponse, CommandFailure> {
        self.in_time(async {
            let (mut client, request) = self.prepare(method, path, content).await?;
            let response = client.fetch(request, MAX_ANSWER).await?;
            Ok(AdminResponse::new(response.status(), response.body()))
        })
        .await
    }

    /// Sends a GET request whose response is a stream of lines.
    pub(crate) async fn lines(&self, path: &str) -> Result<ResponseBody, CommandFailure> {
        let opening = async {
            let (client, request) = self.prepare("GET", path, None).await?;
            client.stream(request).await
        };
        let (head, body) = self.in_time(opening).await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let problem = self.in_time(body.whole(MAX_ANSWER)).await?;
        Err(AdminResponse::new(head.status, &problem).failure())
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, RemoteError>>,
    ) -> Result<T, CommandFailure> {
        match timeout(TIMEOUT, work).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(self.unreachable(&error.to_string())),
            Err(_elapsed) => Err(self.unreachable("it took the request but did not answer")),
        }
    }

    /// Connects, and builds the request.
    async fn prepare(
        &self,
        method: &str,
        path: &str,
        content: Option<&serde_json::Value>,
    ) -> Result<(Client, Request<Full<Bytes>>), RemoteError> {
        let host = match &self.address {
            Address::Unix(_) => "localhost".to_owned(),
            // An address for all interfaces is not a host name, and the request goes to the loopback interface.
            Address::Tcp { port, .. } if self.is_unspecified() => format!("localhost:{port}"),
            Address::Tcp { .. } => self.address.to_string(),
        };
        let client = Client::new(self.connect().await?, &host).await?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(ADMIN_HEADER, "1")
            .header(header::ACCEPT, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        if method != "GET" {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        let content = content
            .map(|content| Bytes::from(content.to_string()))
            .unwrap_or_default();
        Ok((client, request.body(Full::new(content))?))
    }

    fn is_unspecified(&self) -> bool {
        match self.address.socket_addr() {
            Some(address) => address.ip().is_unspecified(),
            None => matches!(self.address, Address::Tcp { .. }) && self.address.host().is_none(),
        }
    }

    async fn connect(&self) -> Result<Io, RemoteError> {
        let io = match self.address {
            Address::Tcp { port, .. } if self.is_unspecified() => {
                let host = "127.0.0.1".to_owned();
                dial(&Address::Tcp { host, port }).await?
            }
            _ => dial(&self.address).await?,
        };
        secure(
            io,
            self.tls.as_deref(),
            self.address.host().unwrap_or("localhost"),
        )
        .await
    }

    fn unreachable(&self, why: &str) -> CommandFailure {
        CommandFailure::new(
            5,
            format!(
                "error: no proxy answers at {}\n  = note: {why} (address from {})\n  \
                 = help: start one with `bellwether run`, or say where it is with --admin or $BELLWETHER_ADMIN\n",
                self.url(),
                self.source,
            ),
        )
    }
}

impl AdminResponse {
    fn new(status: StatusCode, body: &[u8]) -> Self {
        Self {
            status,
            json: serde_json::from_slice(body).unwrap_or_default(),
        }
    }

    /// Content of a successful response.
    ///
    /// # Errors
    /// The proxy returned an error, which becomes the message.
    pub(crate) fn done(self) -> Result<serde_json::Value, CommandFailure> {
        if self.status.is_success() {
            return Ok(self.json);
        }
        Err(self.failure())
    }

    fn failure(&self) -> CommandFailure {
        let detail = self.json.get("detail").and_then(|detail| detail.as_str());
        let mut text = match detail {
            Some(detail) => format!("error: {detail}\n"),
            None => format!("error: the admin listener answered {}\n", self.status),
        };
        if let Some(help) = self.json.get("help").and_then(|help| help.as_str()) {
            text.push_str(&format!("  = help: {help}\n"));
        }
        CommandFailure::new(1, text)
    }
}

/// Error if the proxy of a file is unknown, because its `admin` block cannot be read.
fn hidden(failure: &check::RefusedConfig) -> CommandFailure {
    let mut text = bellwether_config::render::text(&failure.diagnostics, check::look(false));
    text.push_str(
        "\nerror: so it is not known where the proxy of this file listens for operators, and no other one is asked\n  \
         = help: mend the file, or say where the proxy is with --admin or $BELLWETHER_ADMIN\n",
    );
    CommandFailure::new(failure.code, text)
}

fn wrong_url(url: &str) -> CommandFailure {
    CommandFailure::new(
        2,
        format!(
            "error: `{url}` is not an address of a proxy\n  = help: write http://HOST:PORT, https://HOST:PORT or unix:PATH\n"
        ),
    )
}

fn trust(ca: Option<&Path>) -> Result<Arc<ClientTls>, CommandFailure> {
    trusting(ca).map_err(|problems| CommandFailure::new(4, format!("error: {problems}\n")))
}

/// Runs a command against the proxy: finds the proxy, does the work, and reports a failure.
pub(crate) fn run<F>(args: &AdminArgs, work: impl FnOnce(AdminClient) -> F) -> ExitCode
where
    F: Future<Output = Result<ExitCode, CommandFailure>>,
{
    let client = match AdminClient::find(args) {
        Ok(client) => client,
        Err(failure) => return failure.report(),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return CommandFailure::new(1, format!("error: cannot start: {error}\n")).report(),
    };
    match runtime.block_on(work(client)) {
        Ok(code) => code,
        Err(failure) => failure.report(),
    }
}

/// Reads the content of a response.
pub(crate) fn understood<T: serde::de::DeserializeOwned>(
    answer: serde_json::Value,
) -> Result<T, CommandFailure> {
    serde_json::from_value(answer).map_err(|error| CommandFailure {
        text: format!("error: the proxy's answer is not understood: {error}\n"),
        code: 1,
    })
}

/// Text as a segment of a path, or a value in a query.
pub(crate) fn escaped(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Writes data to standard output. A closed reader is a failure.
pub(crate) fn print(text: &str) -> ExitCode {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(1),
    }
}

/// Repeats a request ten times per second until `ready` accepts the response.
///
/// # Errors
/// Exit code 6 if the time limit expires, with the last response or failure as reason.
pub(crate) async fn poll(
    client: &AdminClient,
    path: &str,
    limit: Duration,
    what: &str,
    ready: impl Fn(&AdminResponse) -> bool,
) -> Result<(), CommandFailure> {
    let mut last = String::new();
    let polling = async {
        loop {
            match client.get(path).await {
                Ok(answer) if ready(&answer) => return,
                Ok(answer) => last = still_missing(&answer),
                // The error is the time limit, and this failure is the reason for it.
                Err(failure) => last = failure.text.replacen("error: ", "  = note: ", 1),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    match timeout(limit, polling).await {
        Ok(()) => Ok(()),
        Err(_elapsed) => Err(CommandFailure::new(
            6,
            format!("error: {what} took more than {}s\n{last}", limit.as_secs_f64()),
        )),
    }
}

/// Missing conditions according to the response of a probe, one per line.
fn still_missing(answer: &AdminResponse) -> String {
    if answer.json.get("draining").and_then(serde_json::Value::as_bool) == Some(true) {
        return "  = note: it is draining; `bellwether undrain` takes that back\n".to_owned();
    }
    let list = answer.json.get("waiting_for").and_then(|list| list.as_array());
    let lines = list.into_iter().flatten().filter_map(|item| item.as_str());
    lines
        .map(|item| format!("  = note: waiting for {item}\n"))
        .collect()
}

/// Parses a duration with a unit, for flags.
///
/// # Errors
/// The text is invalid; with a hint about the format.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    bellwether_config::units::Scalar::parse(text)
        .map_err(|_refusal| "write a duration with a unit, like 60s".to_owned())
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::{get, post};
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;

    fn at(url: &str) -> Result<AdminClient, CommandFailure> {
        AdminClient::find(&AdminArgs {
            admin: Some(url.to_owned()),
            ..AdminArgs::default()
        })
    }

    #[test]
    fn an_address_is_taken_in_three_forms() {
        for (given, shown) in [
            ("http://127.0.0.1:9900", "http://127.0.0.1:9900"),
            ("http://localhost:9900/", "http://localhost:9900"),
            ("[::1]:9900", "http://[::1]:9900"),
            ("unix:/run/a.sock", "unix:/run/a.sock"),
        ] {
            assert_eq!(at(given).unwrap().url(), shown);
        }
        for wrong in ["ftp://a:1", "localhost", "http://", "unix:"] {
            assert_eq!(at(wrong).unwrap_err().code, 2, "{wrong}");
        }
    }

    #[tokio::test]
    async fn when_nobody_answers_it_says_what_was_tried_and_how_to_start() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let client = at(&format!("http://{address}")).unwrap();
        let failure = client.get("/api/v1").await.unwrap_err();
        assert_eq!(failure.code, 5);
        let start = format!("error: no proxy answers at http://{address}\n  = note: ");
        assert!(failure.text.starts_with(&start), "{}", failure.text);
        assert!(failure.text.contains("Connection refused") && failure.text.contains("address from --admin"));
        assert!(failure.text.contains("`bellwether run`"));
        let failure = poll(&client, "/readyz", Duration::from_millis(1), "waiting", |_| true)
            .await
            .unwrap_err();
        assert_eq!(failure.code, 6);
    }

    #[tokio::test]
    async fn a_change_carries_what_the_listener_asks_for() {
        let echo = async |headers: http::HeaderMap| {
            let field = |name: &str| headers.get(name).map(|value| value.to_str().unwrap().to_owned());
            axum::Json(json!([
                field("x-bellwether-admin"),
                field("content-type"),
                field("authorization"),
                field("host"),
            ]))
        };
        let refuse = async || {
            (
                StatusCode::CONFLICT,
                axum::Json(json!({"detail": "no", "help": "ask later"})),
            )
        };
        let router = Router::new()
            .route("/change", post(echo))
            .route("/look", get(echo))
            .route("/refuse", get(refuse));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _server = AbortOnDropHandle::new(tokio::spawn(async move {
            axum::serve(listener, router).await.unwrap();
        }));
        let mut client = at(&address).unwrap();
        client.token = Some("s3cret".to_owned());
        let changed = client
            .send("POST", "/change", None)
            .await
            .unwrap()
            .done()
            .unwrap();
        assert_eq!(
            changed,
            json!(["1", "application/json", "Bearer s3cret", address])
        );
        let looked = client.get("/look").await.unwrap().done().unwrap();
        assert_eq!(looked, json!(["1", null, "Bearer s3cret", address]));
        let refused = client.get("/refuse").await.unwrap().done().unwrap_err();
        assert_eq!(
            (refused.code, &*refused.text),
            (1, "error: no\n  = help: ask later\n")
        );
    }

    #[test]
    fn a_token_file_that_cannot_be_sent_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |content: &[u8]| {
            std::fs::write(&file, content).unwrap();
            token_in(file.path()).map_err(|failure| failure.text)
        };
        assert_eq!(read(b"\xff\xfea\0b\0\r\0\n\0").as_deref(), Ok("ab"));
        for content in [&b"a\0b\0"[..], b"a\nb\n"] {
            assert!(
                read(content)
                    .unwrap_err()
                    .contains(&*file.path().to_string_lossy())
            );
        }
    }
}
