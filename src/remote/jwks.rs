//! Public keys of a token issuer, fetched when requests need them.
//!
//! Invariants: one fetch runs at a time, and at most one begins per second, whatever tokens arrive. A failed fetch leaves
//! the known keys in place.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

use crate::{Server, kubernetes};
use bellwether_message::jwt::{BearerToken, IssuerKeys};

/// Age at which keys are fetched again in the background. At twice this age requests wait for the fetch.
const REFRESH: Duration = Duration::from_secs(300);
/// Shortest time between two fetches.
const SPACING: Duration = Duration::from_secs(1);
/// Time limit of a fetch.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Greatest size of a key set in bytes.
const MAX_BYTES: usize = 1 << 20;

/// Address of a key set.
#[derive(Debug)]
pub struct JwksSource {
    /// URL and TLS from the configuration.
    pub server: Server,
    /// File with a bearer token for the server. It is read for each fetch, because such tokens are replaced.
    pub token_file: Option<PathBuf>,
    /// Keys, which outlive a reload.
    pub cache: Arc<JwksCache>,
}

/// Keys that were fetched from one address.
#[derive(Debug, Default)]
pub struct JwksCache {
    last: ArcSwapOption<JwksFetch>,
    fetching: Arc<Mutex<()>>,
}

#[derive(Debug)]
struct JwksFetch {
    began: Instant,
    keys: Arc<IssuerKeys>,
    /// The set as it was fetched, for the next process.
    text: Arc<str>,
    failure: Option<Arc<str>>,
}

impl JwksCache {
    /// The known set and the time since the last fetch began; none without keys.
    pub fn export(&self) -> Option<(Arc<str>, Duration)> {
        let last = self.last.load_full().filter(|last| !last.keys.is_empty())?;
        Some((Arc::clone(&last.text), last.began.elapsed()))
    }

    /// Takes what another process has exported. The keys are fetched again when that one would have done so.
    pub fn import(&self, text: &str, age: Duration) {
        if let Some(keys) = IssuerKeys::parse(text.as_bytes())
            && let Some(began) = Instant::now().checked_sub(age)
        {
            self.last.store(Some(Arc::new(JwksFetch {
                began,
                keys: Arc::new(keys),
                text: text.into(),
                failure: None,
            })));
        }
    }
}

impl JwksSource {
    /// True if a key of the issuer has signed the token.
    ///
    /// # Errors
    /// The key is unknown, and the current keys cannot be fetched.
    pub async fn verify(self: &Arc<Self>, token: &BearerToken<'_>) -> Result<bool, Arc<str>> {
        let (cache, arrived) = (&self.cache, Instant::now());
        let mut is_mismatch = false;
        if let Some(last) = cache.last.load_full()
            && arrived < last.began + 2 * REFRESH
            && let Some(is_valid) = last.keys.verify(token)
        {
            // Some issuers replace a key and keep its name.
            is_mismatch = !is_valid && arrived >= last.began + SPACING;
            if !is_mismatch {
                if arrived >= last.began + REFRESH
                    && let Ok(turn) = Arc::clone(&cache.fetching).try_lock_owned()
                {
                    tokio::spawn(Arc::clone(self).refresh(turn));
                }
                return Ok(is_valid);
            }
        }
        loop {
            let turn = Arc::clone(&cache.fetching).lock_owned().await;
            let Some(last) = cache.last.load_full() else {
                tokio::spawn(Arc::clone(self).refresh(turn));
                continue;
            };
            // Only a fetch that began after the token arrived proves that its key does not exist.
            let is_current = last.began >= arrived;
            if !is_current && (is_mismatch || arrived >= last.began + REFRESH || !last.keys.knows(token)) {
                // A task, so that the fetch survives a client that disconnects.
                tokio::spawn(Arc::clone(self).refresh(turn));
                continue;
            }
            drop(turn);
            return match (last.keys.verify(token), &last.failure) {
                (None, Some(failure)) => Err(Arc::clone(failure)),
                (is_valid, _) => Ok(is_valid == Some(true)),
            };
        }
    }

    async fn refresh(self: Arc<Self>, _turn: OwnedMutexGuard<()>) {
        let last = self.cache.last.load_full();
        if let Some(last) = &last {
            sleep_until(last.began + SPACING).await;
        }
        let began = Instant::now();
        let fetched = timeout(TIMEOUT, Box::pin(self.fetch())).await;
        let ((keys, text), failure) =
            match fetched.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}"))) {
                Ok((keys, text)) => {
                    let failure = keys
                        .is_empty()
                        .then(|| "the set has no public key for signatures".into());
                    ((Arc::new(keys), text), failure)
                }
                Err(why) => (
                    last.as_ref()
                        .map(|last| (Arc::clone(&last.keys), Arc::clone(&last.text)))
                        .unwrap_or_default(),
                    Some(Arc::<str>::from(why)),
                ),
            };
        if failure != last.and_then(|last| last.failure.clone()) {
            match &failure {
                Some(why) => {
                    tracing::warn!(jwks = %self.server.url, "the keys for tokens cannot be fetched: {why}");
                }
                None => tracing::info!(jwks = %self.server.url, "the keys for tokens can be fetched again"),
            }
        }
        self.cache.last.store(Some(Arc::new(JwksFetch {
            began,
            keys,
            text,
            failure,
        })));
    }

    async fn fetch(&self) -> Result<(IssuerKeys, Arc<str>), String> {
        let mut request = Request::get(&self.server.url.target)
            .header(header::ACCEPT, "application/json, application/jwk-set+json");
        if let Some(file) = &self.token_file {
            request = request.header(header::AUTHORIZATION, kubernetes::bearer(file).await?);
        }
        let request = request.body(Full::default()).map_err(|error| error.to_string())?;
        let response = self.server.fetch(request, MAX_BYTES).await?;
        match response.status() {
            StatusCode::OK => {}
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                return Err(format!(
                    "the response is {status}; `jwks_token_file` needs a token that may read the keys"
                ));
            }
            status => return Err(format!("the response is {status}")),
        }
        let body = bellwether_core::text::lossy(response.body());
        let keys = IssuerKeys::parse(response.body()).ok_or_else(|| {
            let fault = match serde_json::from_str::<serde::de::IgnoredAny>(&body) {
                Ok(_) => "has no `keys`",
                Err(_) => "is not JSON",
            };
            format!("the response {fault}; the right address is the issuer's `jwks_uri`")
        })?;
        Ok((keys, body.into()))
    }
}
