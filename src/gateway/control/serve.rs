//! Answers the polls of pods, probes, and requests for metrics.
//!
//! A caller does not say which files it wants. The API server names the account of its token, and it gets those of the Gateway
//! for which the account with this UID was made.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bellwether_translate::mesh::SidecarFiles;
use bellwether_translate::{File, GatewayOutput, Name, Stamp, workload};
use bytes::{Buf as _, Bytes};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch as latest};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use super::Change;
use super::admission::{self, Admission};
use super::api::{self, Write};
use super::health::Health;
use super::lease::Holder;
use super::mesh::{Detail, HISTORY_PATH, LEADER_REPORTS_PATH, Mesh, PodIdentity, REPORTS_PATH};
use super::pods::Report;
use crate::protocol::{Answer, MAX_WAIT_SECONDS, PATH, Poll, Version};
use crate::{Problem, edges, leader};
use bellwether_remote::link::protocol::PATH as MESH_PATH;

const MAX_CONNECTIONS: usize = 30_000;
const MAX_POLL_BYTES: usize = 4 << 20;
const PARALLEL_REVIEWS: usize = 8;
/// For a handshake, a head or a body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// For how long the API server's word on a token holds.
const REVIEW_LIFETIME: Duration = Duration::from_secs(300);

/// The files of one Gateway.
pub(super) struct Bundle {
    stamp: Stamp,
    files: BTreeMap<String, File>,
}

impl Bundle {
    pub(super) fn new(output: &GatewayOutput) -> Self {
        Self {
            stamp: output.stamp,
            files: output.files.clone(),
        }
    }

    pub(super) fn is(&self, output: &GatewayOutput) -> bool {
        self.stamp == output.stamp && hashes(&self.files).eq(hashes(&output.files))
    }

    fn changes_since(&self, old: &Version) -> Option<Answer> {
        if self.stamp == old.stamp && hashes(&self.files).eq(&old.hashes) {
            return None;
        }
        let changed = self
            .files
            .iter()
            .filter(|(name, file)| old.hashes.get(*name) != Some(&file.hash));
        let hashes = hashes(&self.files).map(|(name, hash)| (name.clone(), *hash));
        Some(Answer::Changed {
            version: Version {
                stamp: self.stamp,
                hashes: hashes.collect(),
            },
            texts: changed
                .map(|(name, file)| (name.clone(), Arc::clone(&file.text)))
                .collect(),
        })
    }
}

/// The loop makes a new bundle only for other files.
impl PartialEq for Bundle {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

fn hashes(files: &BTreeMap<String, File>) -> impl Iterator<Item = (&String, &u128)> {
    files.iter().map(|(name, file)| (name, &file.hash))
}

#[derive(PartialEq)]
pub(super) struct Published {
    /// By the UID of a ServiceAccount.
    pub(super) accounts: BTreeMap<String, Arc<Bundle>>,
    pub(super) holder: Holder,
    pub(super) sidecar_files: Arc<SidecarFiles>,
}

/// Whose a token is, as UIDs and as names.
#[derive(Clone)]
struct Caller {
    account: String,
    pod: Option<String>,
    reviewed: Instant,
    account_name: Name,
    pod_name: Option<String>,
}

impl Caller {
    /// None for a token that is bound to no pod.
    fn pod(self) -> Option<PodIdentity> {
        Some(PodIdentity {
            namespace: self.account_name.namespace.to_string(),
            account: self.account_name.name.to_string(),
            pod: self.pod_name?,
            uid: self.pod?,
        })
    }
}

/// The body of a response, in pieces that responses can share.
pub(super) type Reply = [Bytes; 3];

fn whole(body: Vec<u8>) -> Reply {
    [body.into(), Bytes::new(), Bytes::new()]
}

/// The value of `Authorization` after this scheme.
fn credential<'a>(head: &'a http::request::Parts, scheme: &str) -> Option<&'a str> {
    let value = head.headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    value
        .strip_prefix(scheme)?
        .strip_prefix(' ')
        .filter(|rest| !rest.is_empty())
}

fn unauthorized(text: &str) -> Refusal {
    refusal(StatusCode::UNAUTHORIZED, text)
}

async fn read_poll<T: serde::de::DeserializeOwned>(body: Incoming) -> Result<T, Refusal> {
    let Ok(Ok(body)) = timeout(READ_TIMEOUT, Limited::new(body, MAX_POLL_BYTES).collect()).await else {
        return Err(refusal(
            StatusCode::BAD_REQUEST,
            "the poll is too large or incomplete",
        ));
    };
    serde_json::from_slice(&body.to_bytes()).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

fn to_json(value: &impl serde::Serialize) -> Result<Vec<u8>, Refusal> {
    serde_json::to_vec(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

pub(super) type Refusal = (StatusCode, String);

pub(super) fn refusal(status: StatusCode, text: &str) -> Refusal {
    (status, text.to_owned())
}

pub(super) fn not_ready() -> Refusal {
    refusal(
        StatusCode::SERVICE_UNAVAILABLE,
        "not all objects are read yet; the controller's log says why",
    )
}

fn no_gateway() -> Refusal {
    refusal(
        StatusCode::FORBIDDEN,
        "this is not the ServiceAccount of an accepted Gateway",
    )
}

pub(super) struct Server {
    client: kube::Client,
    /// None until all lists are complete.
    published: latest::Receiver<Option<Published>>,
    changes: mpsc::Sender<Change>,
    /// By token; only those of Gateways.
    callers: Mutex<HashMap<String, Caller>>,
    reviews: Semaphore,
    health: Arc<Health>,
    problem: Mutex<Problem>,
    admission: Option<Admission>,
    mesh: Option<Arc<Mesh>>,
}

impl Server {
    pub(super) fn new(
        client: kube::Client,
        published: latest::Receiver<Option<Published>>,
        changes: mpsc::Sender<Change>,
        health: Arc<Health>,
        admission: Option<Admission>,
        mesh: Option<Arc<Mesh>>,
    ) -> Self {
        Self {
            client,
            published,
            changes,
            health,
            admission,
            mesh,
            callers: Mutex::default(),
            reviews: Semaphore::new(PARALLEL_REVIEWS),
            problem: Mutex::default(),
        }
    }

    pub(super) async fn accept(self: Arc<Self>, listener: TcpListener, tls: TlsAcceptor) {
        let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut problem = Problem::default();
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let connection = Arc::clone(&self).serve(stream, tls.clone());
                    tokio::spawn(async move {
                        connection.await;
                        drop(place);
                    });
                }
                Err(error) => {
                    problem.report(format!("cannot accept a connection: {error}"));
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// A pod logs why its connection has failed.
    async fn serve(self: Arc<Self>, stream: TcpStream, tls: TlsAcceptor) {
        drop(stream.set_nodelay(true));
        let Ok(Ok(stream)) = timeout(READ_TIMEOUT, tls.accept(stream)).await else {
            return;
        };
        let service = hyper::service::service_fn(|request: Request<Incoming>| async {
            let is_poll = request.uri().path() == PATH;
            let is_review = request.uri().path().starts_with(admission::PATH);
            let reply = match request.uri().path().starts_with(MESH_PATH) {
                true => self.respond_for_mesh(request).await,
                false => self.respond(request).await.map(whole),
            };
            let (status, [first, second, third]) = match reply {
                Ok(body) => (StatusCode::OK, body),
                Err((status, text)) => (status, whole(text.into_bytes())),
            };
            let mut response = Response::new(Full::new(first.chain(second).chain(third)));
            *response.status_mut() = status;
            if is_review {
                let headers = response.headers_mut();
                headers.insert(
                    header::CONTENT_TYPE,
                    header::HeaderValue::from_static("application/json"),
                );
                // On a kept connection, the API server would stay with a replica until the moment it ends.
                headers.insert(header::CONNECTION, header::HeaderValue::from_static("close"));
            } else if !is_poll {
                let text = header::HeaderValue::from_static("text/plain; version=0.0.4");
                response.headers_mut().insert(header::CONTENT_TYPE, text);
            }
            Ok::<_, Infallible>(response)
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT)
            .max_buf_size(64 << 10);
        drop(http.serve_connection(TokioIo::new(stream), service).await);
    }

    /// A pod that is refused keeps its files, and asks the Service for another replica.
    fn readiness(&self) -> Result<(), Refusal> {
        if self.published.borrow().is_none()
            || !self.admission.as_ref().is_none_or(Admission::is_ready)
            || !self.mesh.as_deref().is_none_or(Mesh::is_ready)
        {
            return Err(not_ready());
        }
        if self.health.is_cut_off() {
            return Err(refusal(
                StatusCode::SERVICE_UNAVAILABLE,
                "this replica has lost the API server, so its view is old",
            ));
        }
        Ok(())
    }

    async fn respond(&self, request: Request<Incoming>) -> Result<Vec<u8>, Refusal> {
        if let Some(admission) = &self.admission
            && request.uri().path().starts_with(admission::PATH)
        {
            let files = Arc::clone(
                &self
                    .published
                    .borrow()
                    .as_ref()
                    .ok_or_else(not_ready)?
                    .sidecar_files,
            );
            return Box::pin(admission.respond(request, &files)).await;
        }
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/readyz") => return self.readiness().map(|()| b"ok".to_vec()),
            (&Method::GET, "/livez") if self.health.is_alive() => return Ok(b"ok".to_vec()),
            (&Method::GET, "/livez") => {
                return Err(refusal(StatusCode::SERVICE_UNAVAILABLE, "a round does not end"));
            }
            (&Method::GET, "/metrics") => {
                return Ok(self.health.metrics(self.readiness().is_ok()).into_bytes());
            }
            (&Method::POST, PATH) => self.readiness()?,
            _ => return Err(refusal(StatusCode::NOT_FOUND, "there is no such path")),
        }
        let (head, body) = request.into_parts();
        let caller = self
            .identify(credential(&head, "Bearer").ok_or_else(|| unauthorized("a token is missing"))?)
            .await?;
        to_json(&self.answer(&caller, &read_poll(body).await?).await?)
    }

    /// Also in a replica that has lost the API server, which can still renew certificates.
    async fn respond_for_mesh(&self, request: Request<Incoming>) -> Result<Reply, Refusal> {
        let mesh = self
            .mesh
            .as_ref()
            .ok_or_else(|| refusal(StatusCode::NOT_FOUND, "this controller has no mesh"))?;
        if !mesh.is_ready() {
            return Err(not_ready());
        }
        let (head, body) = request.into_parts();
        let invalid = || unauthorized("the token or ticket is missing, has expired, or is not for this");
        let reports = |detail| {
            let reports = credential(&head, "Ticket").and_then(|ticket| mesh.reports_for(ticket, detail));
            to_json(&reports.ok_or_else(invalid)?).map(whole)
        };
        match (&head.method, head.uri.path()) {
            (&Method::POST, MESH_PATH) => {
                let pod = match credential(&head, "Bearer") {
                    Some(token) => self.review(token).await?.pod(),
                    None => credential(&head, "Ticket").and_then(|ticket| mesh.holder_of(ticket)),
                };
                mesh.answer(&pod.ok_or_else(invalid)?, read_poll(body).await?)
                    .await
            }
            (&Method::GET, REPORTS_PATH) => reports(Detail::All),
            (&Method::GET, LEADER_REPORTS_PATH) => reports(Detail::Leaders),
            (&Method::GET, path) if let Some(namespace) = path.strip_prefix(HISTORY_PATH) => {
                let history =
                    credential(&head, "Ticket").and_then(|ticket| mesh.history_for(ticket, namespace));
                to_json(&history.ok_or_else(invalid)?).map(whole)
            }
            (&Method::GET, path) if path == edges::PATH || path.starts_with(leader::PATH) => {
                let token = head
                    .headers
                    .get(edges::TOKEN_HEADER)
                    .and_then(|value| value.to_str().ok())
                    .filter(|token| !token.is_empty());
                if !mesh.is_viewer(&self.review(token.ok_or_else(invalid)?).await?.account_name) {
                    return Err(invalid());
                }
                match path
                    .strip_prefix(leader::PATH)
                    .and_then(|service| service.split_once('/'))
                {
                    Some((namespace, name)) => to_json(&mesh.callers(&Name::new(namespace, name)).await),
                    None => {
                        let past = head
                            .uri
                            .query()
                            .and_then(|query| query.strip_prefix(edges::HISTORY_QUERY));
                        to_json(&mesh.overview(&self.client, past).await)
                    }
                }
                .map(whole)
            }
            _ => Err(refusal(StatusCode::NOT_FOUND, "there is no such path")),
        }
    }

    async fn answer(&self, caller: &Caller, poll: &Poll) -> Result<Answer, Refusal> {
        if let (Some(pod), Some(outcome)) = (caller.pod.clone(), poll.outcome.clone()) {
            let report = Report {
                pod,
                stamp: poll.version.stamp,
                outcome,
            };
            drop(self.changes.send(Change::Report(report)).await);
        }
        let deadline = Instant::now() + Duration::from_secs(poll.wait_seconds.min(MAX_WAIT_SECONDS));
        let mut published = self.published.clone();
        let mut first_holder = None;
        loop {
            let (bundle, holder) = {
                let published = published.borrow_and_update();
                let published = published.as_ref().ok_or_else(not_ready)?;
                (
                    published
                        .accounts
                        .get(&caller.account)
                        .cloned()
                        .ok_or_else(no_gateway)?,
                    published.holder,
                )
            };
            if let Holder::Other(address) = holder
                && !poll.stays
            {
                return Ok(Answer::Writer(address));
            }
            if let Some(changed) = bundle.changes_since(&poll.version) {
                return Ok(changed);
            }
            // A new writer needs a new report.
            let has_new_holder = *first_holder.get_or_insert(holder) != holder;
            if has_new_holder || !matches!(timeout_at(deadline, published.changed()).await, Ok(Ok(()))) {
                return Ok(Answer::Unchanged);
            }
        }
    }

    async fn identify(&self, token: &str) -> Result<Caller, Refusal> {
        let is_fresh = |caller: &Caller| caller.reviewed.elapsed() < REVIEW_LIFETIME;
        let known = self.callers.lock().get(token).cloned();
        if let Some(caller) = known.filter(is_fresh) {
            return Ok(caller);
        }
        let caller = self.review(token).await?;
        let has_gateway = |published: &Published| published.accounts.contains_key(&caller.account);
        if !self.published.borrow().as_ref().is_some_and(has_gateway) {
            return Err(no_gateway());
        }
        let mut callers = self.callers.lock();
        callers.retain(|_, caller| is_fresh(caller));
        callers.insert(token.to_owned(), caller.clone());
        Ok(caller)
    }

    async fn review(&self, token: &str) -> Result<Caller, Refusal> {
        let _place = self.reviews.acquire().await;
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": { "token": token, "audiences": [workload::AUDIENCE] },
        });
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let review = api::write(&self.client, Write::Create, path, &review)
            .await
            .map_err(|error| {
                let text = format!("cannot verify tokens: {error}");
                self.problem.lock().report(text.clone());
                (StatusCode::SERVICE_UNAVAILABLE, text)
            })?;
        self.problem.lock().end();

        let status = &review["status"];
        let user = &status["user"];
        let is_valid = status["authenticated"] == true
            && status["audiences"]
                .as_array()
                .is_some_and(|audiences| audiences.contains(&json!(workload::AUDIENCE)));
        let name = user["username"]
            .as_str()
            .and_then(|name| name.strip_prefix("system:serviceaccount:")?.split_once(':'));
        let account = user["uid"].as_str().zip(name).filter(|_| is_valid);
        let (account, (namespace, name)) = account.ok_or_else(|| {
            refusal(
                StatusCode::UNAUTHORIZED,
                "the token is not valid for this controller",
            )
        })?;
        Ok(Caller {
            account: account.to_owned(),
            pod: user["extra"]["authentication.kubernetes.io/pod-uid"][0]
                .as_str()
                .map(str::to_owned),
            reviewed: Instant::now(),
            account_name: Name::new(namespace, name),
            pod_name: user["extra"]["authentication.kubernetes.io/pod-name"][0]
                .as_str()
                .map(str::to_owned),
        })
    }
}
