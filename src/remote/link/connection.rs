//! One poll after the other: which replica gets it, how the pod shows who it is, and the pause after a failure.

use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::kubernetes::bearer;
use crate::{Client, ResponseBody, Url, dial, secure, trusting};
use bellwether_core::backoff::exponential;
use bellwether_net::Address;
use bellwether_net::tls::ClientTls;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode};
use tokio::time::{sleep, timeout};

use crate::link::credentials::Credentials;
use crate::link::folder::replace;
use crate::link::protocol::{Answer, MAX_WAIT_SECONDS, PATH, Poll, SERVER_NAME};
use crate::link::traffic::TrafficReport;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// For the last replica, which may be gone.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Beyond the time for which the controller may wait.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Above all the routes that the controller accepts, so that those of one Service cannot stop the polls of every pod.
pub(crate) const MAX_LINE: usize = 128 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The way to the controller, and the identity that it gives this pod.
#[expect(missing_debug_implementations, reason = "holds a ticket")]
pub struct Link {
    service: Address,
    tls: Arc<ClientTls>,
    token: PathBuf,
    credentials: Credentials,
    replica: Option<SocketAddr>,
    /// Kept only after a whole answer.
    pub(crate) client: Option<Client>,
    /// Number of failures since then.
    failures: u32,
    logged: Option<Arc<str>>,
}

impl Link {
    /// `controller` is `HOST:PORT`, and `authority` the root of its certificate as PEM.
    pub fn new(controller: &str, authority: &str, token: &Path, folder: &Path) -> Result<Self, String> {
        let url =
            Url::server(controller).map_err(|error| format!("the controller `{controller}`: {error}"))?;
        let file = folder.join("link/authority.pem");
        replace(&file, authority)?;
        Ok(Self {
            service: url.address(),
            tls: trusting(Some(&file))?,
            token: token.to_owned(),
            credentials: Credentials::open(folder),
            replica: None,
            client: None,
            failures: 0,
            logged: None,
        })
    }

    /// True if the folder has a certificate.
    pub fn has_identity(&self) -> bool {
        self.credentials.ticket().is_some()
    }

    /// Polls once for certificate and roots alone, as a Gateway does. Pauses after a failure.
    pub async fn keep_identity(&mut self) {
        self.keep_identity_and_report(None, MAX_WAIT_SECONDS).await;
    }

    /// The same with a report of its traffic. The next one is due after `wait_seconds` at the latest.
    pub async fn keep_identity_and_report(&mut self, traffic: Option<TrafficReport>, wait_seconds: u64) {
        let polling = async {
            let mut poll = Poll {
                wait_seconds,
                ..Poll::default()
            };
            poll.report.traffic = traffic.map(Arc::new);
            let (answer, rest) = self.poll(poll).await?;
            self.finish(&answer, rest).await
        };
        if let Err(failure) = Box::pin(polling).await {
            self.fail(&failure);
            self.pause().await;
        }
    }

    /// Returns the answer, and the lines after it. Can be dropped at any time.
    pub(crate) async fn poll(&mut self, mut poll: Poll) -> Result<(Answer, ResponseBody), Failure> {
        env!("CARGO_PKG_VERSION").clone_into(&mut poll.report.version);
        self.credentials.describe(&mut poll)?;
        let client = match self.client.take() {
            Some(client) => client,
            None => Box::pin(self.connect()).await?,
        };
        let patience = Duration::from_secs(poll.wait_seconds) + ANSWER_TIMEOUT;
        let (answer, rest) = timeout(patience, self.exchange(client, &poll))
            .await
            .or(Err("it does not answer"))??;
        self.credentials.take(&answer)?;
        Ok((answer, rest))
    }

    async fn exchange(&mut self, client: Client, poll: &Poll) -> Result<(Answer, ResponseBody), Failure> {
        let proof = match self.credentials.ticket() {
            Some(ticket) => format!("Ticket {ticket}").try_into()?,
            None => bearer(&self.token).await?,
        };
        let request = Request::post(PATH)
            .header(AUTHORIZATION, proof)
            .body(serde_json::to_vec(poll)?.into())?;
        let (head, mut body) = client.stream(request).await?.into_parts();
        if head.status == StatusCode::UNAUTHORIZED {
            self.credentials.forget();
        }
        if head.status != StatusCode::OK {
            let text = body.beginning(1024).await?;
            return Err(format!("{}: {}", head.status, String::from_utf8_lossy(&text)).into());
        }
        Ok((serde_json::from_slice(&body.next_within(MAX_LINE).await?)?, body))
    }

    async fn connect(&self) -> Result<Client, Failure> {
        let open = async |address: Address| {
            Client::new(
                secure(dial(&address).await?, Some(&self.tls), SERVER_NAME).await?,
                SERVER_NAME,
            )
            .await
        };
        if let Some(replica) = self.replica
            && let Ok(Ok(client)) = timeout(RECONNECT_TIMEOUT, open(replica.into())).await
        {
            return Ok(client);
        }
        let opened = timeout(CONNECT_TIMEOUT, open(self.service.clone())).await;
        Ok(opened.or(Err("no connection in time"))??)
    }

    /// Ends a poll whose lines have been read.
    pub(crate) async fn finish(&mut self, answer: &Answer, rest: ResponseBody) -> Result<(), Failure> {
        if answer.is_cut_off {
            return Err("it has lost the API server".into());
        }
        self.client = Some(timeout(ANSWER_TIMEOUT, rest.finish()).await??);
        (self.replica, self.failures) = (answer.replica, 0);
        if self.logged.take().is_some() {
            tracing::info!("the controller answers again");
        }
        Ok(())
    }

    /// Returns the text for an operator. The first failure has none, because each end of a replica causes one.
    pub(crate) fn fail(&mut self, failure: &Failure) -> Option<Arc<str>> {
        (self.client, self.replica) = (None, None);
        self.failures = self.failures.saturating_add(1);
        let text: Arc<str> = self.describe(failure).into();
        if self.failures > 1 && self.logged.as_ref() != Some(&text) {
            tracing::warn!("{text}");
            self.logged = Some(text);
        }
        self.logged.clone()
    }

    pub(crate) fn describe(&self, failure: &Failure) -> String {
        format!("controller {}: {failure}", self.service)
    }

    pub(crate) async fn pause(&self) {
        let longest = exponential(FIRST_PAUSE, self.failures.saturating_sub(1), LONGEST_PAUSE);
        let share = RandomState::new().hash_one(self.failures).to_le_bytes()[0];
        sleep(longest / 2 + longest * u32::from(share) / 512).await;
    }
}
