//! Reads and writes of one key at single stores.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::register::RegisterVersion;
use bellwether_core::Reason;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};

use super::etcd::{EtcdRequest, KeyPage};
use super::member::{MemberSender, NoResponse};
use super::prepared::PreparedRequest;
use super::value::{OF_VALUE, VERSION};
use bellwether_snapshot::replication::RegisterSettings;

/// Time for a store that is slower than the majority, and for one store before the next is asked in its place.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// Time limit of a request that the proxy makes for itself.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Fault of a store that does not keep versions.
pub(super) const NO_VERSION: &str = "a value has no valid x-bellwether-version";
/// Beginnings of the names of a client's headers that stores do not get. They must return whole values as they were written.
const NOT_PASSED: [&str; 6] = [
    "if-",
    "content-",
    "accept",
    "range",
    "x-bellwether-",
    "idempotency-key",
];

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

/// The requests for one key that one request of a client causes.
pub(super) struct KeyRequests {
    pub(super) sender: MemberSender,
    pub(super) settings: Arc<RegisterSettings>,
    /// A GET with the client's credentials.
    get: PreparedRequest,
    is_read: bool,
    /// Number of PUTs that are in flight or may have been applied.
    writes: Cell<usize>,
    /// True once the client is to be told that no store has its write.
    is_withdrawn: Cell<bool>,
}

impl KeyRequests {
    pub(super) fn new(
        sender: MemberSender,
        settings: Arc<RegisterSettings>,
        request: &PreparedRequest,
    ) -> Rc<Self> {
        let is_passed = |name: &HeaderName| !NOT_PASSED.iter().any(|start| name.as_str().starts_with(start));
        let headers = request.headers.iter().filter(|(name, _)| is_passed(name));
        let get = PreparedRequest {
            method: Method::GET,
            target: request.target.clone(),
            headers: headers
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            body: Bytes::new(),
            timeout: request.timeout,
        };
        Rc::new(Self {
            sender,
            settings,
            get,
            is_read: request.method.is_safe(),
            writes: Cell::new(0),
            is_withdrawn: Cell::new(false),
        })
    }

    /// Requests that the proxy makes for itself. They have no header of any client, so they all reach the same data.
    pub(super) fn own(sender: MemberSender, settings: Arc<RegisterSettings>, target: String) -> Rc<Self> {
        let get = PreparedRequest {
            method: Method::GET,
            target,
            headers: settings.roster_headers.clone(),
            body: Bytes::new(),
            timeout: TIME_LIMIT,
        };
        Rc::new(Self {
            sender,
            settings,
            get,
            is_read: false,
            writes: Cell::new(0),
            is_withdrawn: Cell::new(false),
        })
    }

    pub(super) fn at(self: &Rc<Self>, index: usize) -> KeyAtStore {
        KeyAtStore {
            index,
            key: Rc::clone(self),
        }
    }

    /// True if a store may have the client's write.
    pub(super) fn may_have_written(&self) -> bool {
        !self.is_read && self.writes.get() > 0
    }

    /// Stops all PUTs that have not begun. True if no store has the client's write, which then stays so.
    pub(super) fn withdraw(&self) -> bool {
        self.is_withdrawn.set(true);
        !self.may_have_written()
    }
}

/// One key at one store.
#[derive(Clone)]
pub(super) struct KeyAtStore {
    pub(super) index: usize,
    key: Rc<KeyRequests>,
}

impl KeyAtStore {
    pub(super) fn key(&self) -> &KeyRequests {
        &self.key
    }

    pub(super) async fn get(&self) -> Result<StoredValue, StoreFailure> {
        match self.fetch().await? {
            (value, true) => Ok(value),
            (_, false) => Err(self.broken(NO_VERSION)),
        }
    }

    /// Gives a value without a version the lowest one.
    pub(super) async fn get_unchecked(&self) -> Result<StoredValue, StoreFailure> {
        Ok(self.fetch().await?.0)
    }

    /// The value, and false if it should have a version and has none.
    async fn fetch(&self) -> Result<(StoredValue, bool), StoreFailure> {
        let response = self.send(self.key.get.clone()).await?;
        let found = response
            .headers()
            .get(VERSION)
            .and_then(|text| RegisterVersion::parse(text.to_str().ok()?));
        let version = found.unwrap_or_default();
        match response.status().as_u16() {
            200 | 204 => Ok((
                StoredValue::new(version, response.headers(), response.body().clone()),
                found.is_some(),
            )),
            404 => Ok((StoredValue::new(version, &HeaderMap::new(), Bytes::new()), true)),
            _ => Err(self.failure(response)),
        }
    }

    /// False if the store has this version or a greater one. Reads the first write back, unless the roster has shown that
    /// the store keeps versions.
    pub(super) async fn put(&self, value: StoredValue) -> Result<bool, StoreFailure> {
        let version = value.version;
        let is_taken = self.put_unchecked(value).await?;
        let stores = &self.key.settings.stores;
        let is_verified = {
            let known = stores.lock();
            known.ids.get(self.index).is_some_and(Option::is_some) || known.verified >> self.index & 1 == 1
        };
        if is_taken && !is_verified {
            if self.get().await?.version < version {
                return Err(self.broken("a write that it has acknowledged cannot be read"));
            }
            stores.lock().verified |= 1 << self.index;
        }
        Ok(is_taken)
    }

    /// The same without reading back.
    pub(super) async fn put_unchecked(&self, value: StoredValue) -> Result<bool, StoreFailure> {
        if self.key.is_withdrawn.get() {
            return Err(self.unavailable("the request has ended"));
        }
        let mut request = PreparedRequest {
            method: Method::PUT,
            body: value.body,
            ..self.key.get.clone()
        };
        request.headers.extend(value.headers);
        request
            .headers
            .extend(HeaderValue::try_from(value.version.to_string()).map(|version| (VERSION, version)));
        if self.key.is_read {
            request
                .headers
                .insert("x-bellwether-copy", HeaderValue::from_static("write-back"));
        }
        self.key.writes.update(|writes| writes + 1);
        let response = self.send(request).await?;
        if response.status().is_client_error() {
            self.key.writes.update(|writes| writes - 1);
        }
        match response.status() {
            StatusCode::PRECONDITION_FAILED => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(self.failure(response)),
        }
    }

    /// The first keys from this one on. Only etcd can tell.
    pub(super) async fn list(self, from: Vec<u8>) -> Result<KeyPage, StoreFailure> {
        let settings = self.key.settings.etcd.as_ref();
        let request = EtcdRequest {
            sender: &self.key.sender,
            settings: settings.ok_or_else(|| self.unavailable("it cannot list its keys"))?,
            index: self.index,
            request: &self.key.get,
        };
        let page = request.list(&from).await;
        page.map_err(|failure| self.unavailable(&failure.why))
    }

    /// Failure of a store that does not keep to the protocol.
    pub(super) fn broken(&self, why: &str) -> StoreFailure {
        StoreFailure::Failed(Reason::UpstreamProtocol, format!("{}: {why}", self.name()))
    }

    /// Any other failure.
    pub(super) fn unavailable(&self, why: &str) -> StoreFailure {
        StoreFailure::Failed(Reason::NoQuorum, format!("{}: {why}", self.name()))
    }

    /// A random part of a pause, so that two writers do not collide again.
    pub(super) fn jittered(&self, pause: Duration) -> Duration {
        pause.mul_f64(self.key.sender.worker.rng.borrow_mut().unit())
    }

    fn name(&self) -> &str {
        &self.key.sender.cluster.members[self.index]
    }

    async fn send(&self, request: PreparedRequest) -> Result<Response<Bytes>, StoreFailure> {
        let is_write = request.method == Method::PUT;
        let sender = &self.key.sender;
        let response = match &self.key.settings.etcd {
            None => sender.send(self.name(), request).await.map_err(NoResponse::from),
            Some(settings) => {
                let request = EtcdRequest {
                    sender,
                    settings,
                    index: self.index,
                    request: &request,
                };
                Box::pin(request.send()).await
            }
        };
        response.map_err(|failure| {
            let is_unsent = is_write && !failure.may_have_acted;
            self.key.writes.update(|writes| writes - usize::from(is_unsent));
            self.unavailable(&failure.why)
        })
    }

    fn failure(&self, response: Response<Bytes>) -> StoreFailure {
        match response.status() {
            status if status.is_client_error() => StoreFailure::Refused(Box::new(response)),
            status => self.unavailable(&status.to_string()),
        }
    }
}
