//! Reads and writes of one key at single stores, and the wait for a majority of them.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::register::RegisterVersion;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::member::MemberSender;
use super::prepared::PreparedRequest;
use bellwether_snapshot::replication::{RegisterSettings, endpoints_of};

/// Header with the version of a value.
pub(super) const VERSION: HeaderName = HeaderName::from_static("x-bellwether-version");
/// Headers that belong to a value.
pub(super) const OF_VALUE: [HeaderName; 2] = [header::CONTENT_TYPE, header::CONTENT_ENCODING];
/// Time for a store that is slower than the majority, and for one store before the next is asked in its place.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// A value in a store. An empty one is deleted or was never written.
#[derive(Debug, Clone, Default)]
pub(super) struct StoredValue {
    pub(super) version: RegisterVersion,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl StoredValue {
    pub(super) fn new(version: RegisterVersion, headers: &HeaderMap, body: Bytes) -> Self {
        let kept = OF_VALUE
            .into_iter()
            .filter_map(|name| headers.get(&name).map(|value| (name, value.clone())));
        Self {
            version,
            headers: kept.collect(),
            body,
        }
    }
}

/// Reason why a store, or a majority, has not served a request.
#[derive(Debug)]
pub(super) enum StoreFailure {
    /// A response for the client, such as 401.
    Refused(Box<Response<Bytes>>),
    /// A reason, with details for operators.
    Failed(Reason, String),
}

/// One key at one store.
#[derive(Clone)]
pub(super) struct KeyAtStore {
    pub(super) index: usize,
    shared: Rc<KeyRequests>,
}

struct KeyRequests {
    sender: MemberSender,
    /// A GET with the client's credentials.
    get: PreparedRequest,
    is_read: bool,
    /// Number of PUTs that are in flight or may have been applied.
    writes: Cell<usize>,
}

impl KeyAtStore {
    pub(super) async fn get(&self) -> Result<StoredValue, StoreFailure> {
        let response = self.send(self.shared.get.clone()).await?;
        let version = response
            .headers()
            .get(VERSION)
            .and_then(|text| RegisterVersion::parse(text.to_str().ok()?));
        match (response.status().as_u16(), version) {
            (200 | 204, Some(version)) => Ok(StoredValue::new(
                version,
                response.headers(),
                response.body().clone(),
            )),
            (200 | 204, None) => Err(self.broken("a value has no valid x-bellwether-version")),
            (404, version) => Ok(StoredValue {
                version: version.unwrap_or_default(),
                ..StoredValue::default()
            }),
            _ => Err(self.failure(response)),
        }
    }

    /// False if the store has this version or a greater one.
    pub(super) async fn put(&self, value: StoredValue) -> Result<bool, StoreFailure> {
        let mut request = PreparedRequest {
            method: Method::PUT,
            body: value.body,
            ..self.shared.get.clone()
        };
        request.headers.extend(value.headers);
        request
            .headers
            .extend(HeaderValue::try_from(value.version.to_string()).map(|version| (VERSION, version)));
        if self.shared.is_read {
            request
                .headers
                .insert("x-bellwether-copy", HeaderValue::from_static("write-back"));
        }
        self.shared.writes.update(|writes| writes + 1);
        let response = self.send(request).await?;
        if response.status().is_client_error() {
            self.shared.writes.update(|writes| writes - 1);
        }
        match response.status() {
            StatusCode::PRECONDITION_FAILED => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(self.failure(response)),
        }
    }

    /// Failure of a store that does not keep to the protocol.
    pub(super) fn broken(&self, why: &str) -> StoreFailure {
        StoreFailure::Failed(Reason::UpstreamProtocol, format!("{}: {why}", self.name()))
    }

    /// A random part of a pause, so that two writers do not collide again.
    pub(super) fn jittered(&self, pause: Duration) -> Duration {
        pause.mul_f64(self.shared.sender.worker.rng.borrow_mut().unit())
    }

    fn name(&self) -> &str {
        &self.shared.sender.cluster.members[self.index]
    }

    async fn send(&self, request: PreparedRequest) -> Result<Response<Bytes>, StoreFailure> {
        let is_write = request.method == Method::PUT;
        self.shared
            .sender
            .send(self.name(), request)
            .await
            .map_err(|failure| {
                self.shared
                    .writes
                    .update(|writes| writes - usize::from(is_write && !failure.may_have_acted));
                StoreFailure::Failed(
                    Reason::NoQuorum,
                    format!("{}: {}", self.name(), failure.reason.name()),
                )
            })
    }

    fn failure(&self, response: Response<Bytes>) -> StoreFailure {
        match response.status() {
            status if status.is_client_error() => StoreFailure::Refused(Box::new(response)),
            status => StoreFailure::Failed(Reason::NoQuorum, format!("{}: {status}", self.name())),
        }
    }
}

/// One key at all stores, for one request of a client.
pub(super) struct Quorum<'a> {
    pub(super) settings: &'a RegisterSettings,
    pub(super) until: Instant,
    shared: Rc<KeyRequests>,
}

impl<'a> Quorum<'a> {
    pub(super) fn new(
        sender: MemberSender,
        settings: &'a RegisterSettings,
        request: &PreparedRequest,
        until: Instant,
    ) -> Self {
        // Stores must return whole values as they were written.
        let is_passed = |name: &str| {
            ![
                "if-",
                "content-",
                "accept",
                "range",
                "x-bellwether-",
                "idempotency-key",
            ]
            .iter()
            .any(|start| name.starts_with(start))
        };
        let headers = request
            .headers
            .iter()
            .filter(|(name, _)| is_passed(name.as_str()));
        let get = PreparedRequest {
            method: Method::GET,
            target: request.target.clone(),
            headers: headers
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            body: Bytes::new(),
            timeout: request.timeout,
        };
        let shared = KeyRequests {
            sender,
            get,
            is_read: request.method.is_safe(),
            writes: Cell::new(0),
        };
        Self {
            settings,
            until,
            shared: Rc::new(shared),
        }
    }

    pub(super) fn store(&self, index: usize) -> KeyAtStore {
        KeyAtStore {
            index,
            shared: Rc::clone(&self.shared),
        }
    }

    /// True if a store may have the client's write.
    pub(super) fn may_have_written(&self) -> bool {
        !self.shared.is_read && self.shared.writes.get() > 0
    }

    /// Asks all stores, and returns the results of the first majority in the order of their arrival.
    pub(super) async fn majority<T: 'static, F>(
        &self,
        ask: impl Fn(KeyAtStore) -> F,
    ) -> Result<Vec<T>, StoreFailure>
    where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let stores = self.settings.stragglers.len();
        self.gather(
            (0..stores).map(|index| (index, ask(self.store(index)))),
            stores,
            stores / 2 + 1,
        )
        .await
    }

    /// Asks one store in service, and another one whenever that fails or is slow.
    pub(super) async fn one<T: 'static, F>(
        &self,
        ask: impl Fn(KeyAtStore) -> F,
    ) -> Result<Vec<T>, StoreFailure>
    where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let MemberSender {
            worker,
            snapshot,
            cluster,
            ..
        } = &self.shared.sender;
        let mut order: Vec<usize> = (0..cluster.members.len()).collect();
        order.sort_by_cached_key(|index| {
            let is_usable = snapshot.cluster(cluster.id).is_some_and(|known| {
                endpoints_of(known, &cluster.members[*index])
                    .iter()
                    .any(|place| known.endpoints[place.index()].is_usable())
            });
            (!is_usable, worker.rng.borrow_mut().next_u64())
        });
        self.gather(
            order.into_iter().map(|index| (index, ask(self.store(index)))),
            1,
            1,
        )
        .await
    }

    async fn gather<T: 'static, F>(
        &self,
        mut asks: impl Iterator<Item = (usize, F)>,
        at_once: usize,
        needed: usize,
    ) -> Result<Vec<T>, StoreFailure>
    where
        F: Future<Output = Result<T, StoreFailure>> + 'static,
    {
        let stores = self.settings.stragglers.len();
        let (sender, mut results) = mpsc::unbounded_channel();
        let (mut good, mut bad) = (Vec::new(), Vec::new());
        while good.len() < needed {
            for (index, ask) in asks.by_ref().take(at_once) {
                tokio::task::spawn_local(finish(
                    ask,
                    sender.clone(),
                    Arc::clone(&self.settings.stragglers[index]),
                ));
            }
            // A write that has failed waits a little for the other stores, which tell whether it may have been applied.
            let is_lost = bad.len() + needed > stores;
            if is_lost && (bad.len() + good.len() == stores || !self.may_have_written()) {
                return Err(summary(bad));
            }
            match timeout(PATIENCE, results.recv()).await {
                Ok(Some(Ok(result))) => good.push(result),
                Ok(Some(Err(failure))) => bad.push(failure),
                Ok(None) | Err(_) if is_lost => return Err(summary(bad)),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(good)
    }
}

/// Runs a request to one store. It continues for a while when its result is no longer needed, so that the slowest store gets
/// writes too and keeps its connections. `places` bounds the requests that a hanging store collects.
async fn finish<T>(
    ask: impl Future<Output = T>,
    result: mpsc::UnboundedSender<T>,
    places: Arc<tokio::sync::Semaphore>,
) {
    let mut ask = pin!(ask);
    tokio::select! {
        done = &mut ask => drop(result.send(done)),
        () = result.closed() => {
            if let Ok(_place) = places.try_acquire() {
                drop(timeout(PATIENCE, ask).await);
            }
        }
    }
}

fn summary(failures: Vec<StoreFailure>) -> StoreFailure {
    let (mut reason, mut details) = (Reason::NoQuorum, Vec::new());
    for failure in failures {
        let StoreFailure::Failed(own, detail) = failure else {
            return failure;
        };
        reason = if own == Reason::NoQuorum { reason } else { own };
        details.push(detail);
    }
    StoreFailure::Failed(reason, details.join("; "))
}

/// A response with a value, or 404 for an empty one.
pub(super) fn value_response(headers: HeaderMap, body: Bytes) -> Response<Bytes> {
    if body.is_empty() {
        return text_response(StatusCode::NOT_FOUND, "");
    }
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}

/// A response with a sentence, or without a body.
pub(super) fn text_response(status: StatusCode, text: &'static str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from_static(text.as_bytes()));
    *response.status_mut() = status;
    if !text.is_empty() {
        response.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
    }
    response
}
