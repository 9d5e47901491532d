//! The response cache of a route. It comes after the access rules and rate limits, and takes the place of the retry loop.
//!
//! ```text
//! lookup      the key of a request, and whether it has credentials
//! miss        whatever is not a plain hit: wait for another request, refresh, fetch, or replace an error
//! fetch       send the request, and decide what becomes of its response
//! fill        read a body into the cache, at the speed of the service
//! respond     make the client's response
//! invalidate  remove what a write has changed
//! report      tell `status` what the cache could not do; `obstacles` finds the headers that are in its way
//! ```
//!
//! The rules and the store are in `bellwether-cache`, and the consistency levels in [`crate::leader::cached`].
//!
//! Invariant: an entry holds the response as the service has sent it. Whatever the proxy adds for one client, such as edited
//! headers, session tokens, cookies and compression, is added afterwards, to hits and misses alike.

pub(crate) mod body;
mod fetch;
mod fill;
pub(crate) mod invalidate;
mod lookup;
mod miss;
mod obstacles;
mod report;
pub(crate) mod respond;

use bellwether_cache::{CacheStatus, Forwarded, Tried};
use bellwether_core::Reason;
use bellwether_headers::Headers;
use bellwether_snapshot::cache::CacheRules;
use bellwether_snapshot::{ClusterId, Target};
use bellwether_telemetry::CacheResult;
use http::Method;

use self::lookup::Lookup;
use crate::forward::attempts;
use crate::forward::response_head::ClientResponse;
use crate::leader::cached::ReadNotes;
use crate::request::Request;
use crate::request::cx::RequestCx;

/// The part of a request's context that concerns the cache.
#[derive(Debug, Default)]
pub(crate) struct CacheRequest {
    /// For the access log and the metrics.
    pub(crate) result: Option<CacheResult>,
    /// Set if the request has been shed, so that only the cache may answer it.
    pub(crate) shed: Option<Reason>,
    /// Set while the retry loop is fetching a response that may be stored.
    pub(crate) notes: Option<Box<std::cell::RefCell<ReadNotes>>>,
    /// Set at the same time. The fetch avoids the endpoints of the overdue ones before it, and adds its own.
    tried: Option<Tried>,
}

impl RequestCx {
    /// True if the response must be left as the service has sent it, because it may be stored.
    #[inline]
    pub(crate) fn is_cache_fetch(&self) -> bool {
        self.edge.as_ref().is_some_and(|edge| edge.cache.notes.is_some())
    }

    /// The endpoints that this fetch and the overdue ones before it have gone to.
    #[inline]
    pub(crate) fn tried_by_cache(&self) -> Option<&Tried> {
        self.edge.as_ref()?.cache.tried.as_ref()
    }

    fn set_cache_result(&mut self, result: CacheResult) {
        if let Some(edge) = &mut self.edge {
            edge.cache.result = Some(result);
        }
    }

    fn shed_reason(&self) -> Option<Reason> {
        self.edge.as_ref()?.cache.shed
    }
}

/// Responds from the cache, or forwards the request.
pub(crate) async fn forward(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &CacheRules,
    target: &Target,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    let cluster = attempts::choose_cluster(request, cx, target, headers)?;
    let Some(lookup) = Lookup::new(request, cx, rules, cluster, headers) else {
        return Box::pin(bypass(request, cx, cluster, headers)).await;
    };
    cx.upstream.cluster = Some(cluster);
    match lookup.plain_hit(cx, headers) {
        Some(response) => Ok(ClientResponse::Cached(response)),
        None => Box::pin(miss::serve(&lookup, cx, headers)).await,
    }
}

async fn bypass(
    request: &Request<'_>,
    cx: &mut RequestCx,
    cluster: ClusterId,
    headers: &mut Headers,
) -> Result<ClientResponse, Reason> {
    cx.set_cache_result(CacheResult::Bypass);
    if let Some(reason) = cx.shed_reason() {
        return Err(reason);
    }
    let mut forwarded = attempts::attempts(request, cx, &Target::Cluster(cluster), headers).await?;
    let status = CacheStatus {
        forwarded: Some(match cx.method {
            Method::GET | Method::HEAD => Forwarded::Bypass,
            _ => Forwarded::Method,
        }),
        ..CacheStatus::default()
    };
    status.write_to(&mut forwarded.head.headers);
    Ok(ClientResponse::Forwarded(forwarded))
}
