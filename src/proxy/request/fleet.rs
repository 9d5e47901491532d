//! Questions of a request to the store that proxies share: its rate limits, and the session of a client that keeps no token.
//!
//! Each question has the time `WITHIN` of `remote/fleet/link.rs` for its answer. Then the rate limits of this proxy decide alone,
//! and a read goes to the leader, because nobody can say what its client has seen; or, with `on_loss: reject`, the request is refused.

use std::rc::Rc;

use bellwether_core::Reason;
use http::HeaderValue;

use crate::request::Request;
use crate::request::admit::over_limit;
use crate::request::cx::RequestCx;
use bellwether_cluster::group::sessions::{SessionTerms, Store};
use bellwether_headers::Headers;
use bellwether_remote::fleet::client_key;
use bellwether_remote::fleet::link::StoreLost;
use bellwether_snapshot::SharedLimits;
use bellwether_snapshot::rate::LimitStep;

/// Checks the rate limits that all proxies share.
pub(crate) async fn ask_limits(
    request: &Request<'_>,
    cx: &mut RequestCx,
    shared: &SharedLimits,
    step: LimitStep<'_>,
    headers: &Headers,
) -> Result<(), Reason> {
    let (worker, now) = (Rc::clone(&cx.worker), cx.started);
    let mut draw = shared.draw(step, &request.limit_source(cx, headers), worker.id, now);
    let question = shared.question(&draw);
    let answer = match question.is_empty() {
        true => None,
        false => Some(worker.fleet.take(&question).await),
    };
    let is_enforced = question.iter().any(|bucket| bucket.mode.enforces());
    drop(question);
    let result = match answer {
        Some(Err(StoreLost)) if shared.store.settings.refuses && is_enforced => Err(Reason::FleetUnavailable),
        Some(Ok(used)) => {
            shared.learn(&mut draw, &used);
            Ok(())
        }
        Some(Err(StoreLost)) | None => Ok(()),
    };
    let settled = result.and_then(|()| {
        let settled = shared.settle(&draw, worker.id, now);
        settled.map_err(|refused| over_limit(cx, &refused))
    });
    match settled {
        Ok(standing) => {
            cx.note_rate_limit(standing);
            Ok(())
        }
        Err(reason) => {
            step.put_back(
                &request.route.rate_limits,
                &request.limit_source(cx, headers),
                now,
            );
            Err(reason)
        }
    }
}

/// Session of a client that keeps no token, as the store knows it.
#[derive(Debug)]
pub(crate) struct StoredSession {
    key: String,
    /// Tokens that were found. The next one covers them.
    found: Vec<HeaderValue>,
    /// True if the store has not answered.
    pub(crate) is_unknown: bool,
}

impl StoredSession {
    /// Asks for the tokens of a client; none if the route keeps them elsewhere.
    pub(crate) async fn restore(
        request: &Request<'_>,
        cx: &RequestCx,
        terms: &SessionTerms,
        cluster: &str,
        headers: &Headers,
    ) -> Result<Option<Self>, Reason> {
        let (Some(store), Store::Memory(keys)) = (&terms.fleet, &terms.store) else {
            return Ok(None);
        };
        let start = store.keys("session", &[cluster]);
        let key = client_key(&start, keys, &request.key_source(cx, headers));
        let (found, is_unknown) = match cx.worker.fleet.tokens(&key).await {
            Ok(found) => (found, false),
            Err(StoreLost) if store.settings.refuses => return Err(Reason::FleetUnavailable),
            Err(StoreLost) => (Vec::new(), true),
        };
        Ok(Some(Self {
            key,
            found: found.into_iter().flat_map(HeaderValue::try_from).collect(),
            is_unknown,
        }))
    }

    /// Tokens that were found.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = HeaderValue> {
        self.found.iter().cloned()
    }

    /// Stores a token that covers what was found. Returns whether the store has it.
    pub(crate) async fn replace(&self, cx: &RequestCx, token: &str) -> bool {
        let known = self.found.iter().map(HeaderValue::as_bytes);
        cx.worker.fleet.store_token(&self.key, token, known).await.is_ok()
    }
}
