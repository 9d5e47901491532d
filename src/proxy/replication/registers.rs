//! Requests to registers, and the register in which the last write wins.
//!
//! This is the algorithm of Attiya, Bar-Noy and Dolev. Two majorities always share a store, so a write that takes a version
//! above those of a majority follows every write that has ended.
//!
//! Invariant: a read returns a value only when a majority has it or a later one. Otherwise the next read could ask other
//! stores and return an older value.

use std::sync::atomic::Ordering;

use bellwether_core::Reason;
use bellwether_core::retry::Exposure;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use tokio::time::{timeout, timeout_at};

use super::prepared::PreparedRequest;
use super::quorum::Quorum;
use super::store::{KeyAtStore, PATIENCE, StoreFailure, StoredValue};
use super::value::{VERSION, text_response, value_response};
use super::{roster, siblings};
use crate::request::cx::RequestCx;
use bellwether_snapshot::replication::ReplicatedRoute;

/// Maximum size of a value.
pub(super) const MAX_VALUE: usize = 1 << 20;

pub(super) async fn serve(
    cx: &mut RequestCx,
    route: &ReplicatedRoute,
    quorum: &Quorum,
    request: &PreparedRequest,
) -> Result<Response<Bytes>, Reason> {
    if let Some(refusal) = unsupported(request) {
        return Ok(refusal);
    }
    let value = match request.method {
        Method::PUT => StoredValue::new(Default::default(), &request.headers, request.body.clone()),
        _ => StoredValue::default(),
    };
    let work = async {
        let refresh = roster::refresh(&quorum.key);
        match route.reads_one && request.method.is_safe() {
            // The read needs no majority, so it does not wait for one.
            true => timeout(PATIENCE, refresh).await.unwrap_or(()),
            false => refresh.await,
        }
        match (quorum.key.settings.keeps_conflicts, request.method.is_safe()) {
            (false, true) => read(quorum, route.reads_one).await,
            (false, false) => write(quorum, value).await,
            (true, true) => siblings::read(quorum, route).await,
            (true, false) => siblings::write(quorum, &request.headers, value).await,
        }
    };
    cx.attempts = 1;
    let (reason, detail) = match timeout_at(quorum.until, work).await {
        Ok(Ok(response)) => {
            roster::note_success(&quorum.key);
            return Ok(response);
        }
        Ok(Err(StoreFailure::Refused(response))) if quorum.key.withdraw() => return Ok(*response),
        Ok(Err(StoreFailure::Refused(response))) => (
            Reason::NoQuorum,
            format!("a store responded with {}", response.status()),
        ),
        Ok(Err(StoreFailure::Failed(reason, detail))) => (reason, detail),
        Err(_) => (
            Reason::UpstreamTimeout,
            "too few stores responded in time".to_owned(),
        ),
    };
    // Ordering: Relaxed; a lone flag.
    if reason == Reason::UpstreamProtocol && !quorum.key.settings.has_warned.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            cluster = &*route.cluster.name,
            path = cx.uri.path(),
            detail,
            "a register cannot be read"
        );
    }
    cx.refusal.detail = Some(detail.into());
    if !quorum.key.withdraw() {
        cx.exposed(Exposure::Maybe);
        // 503 would say that no store has the write.
        cx.refusal.status = Some(StatusCode::GATEWAY_TIMEOUT);
    }
    Err(reason)
}

fn unsupported(request: &PreparedRequest) -> Option<Response<Bytes>> {
    let conditions = [
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        header::IF_UNMODIFIED_SINCE,
        header::CONTENT_RANGE,
    ];
    match request.method {
        _ if roster::is_reserved(&request.target) => Some(text_response(
            StatusCode::FORBIDDEN,
            "This path belongs to the proxy.\n",
        )),
        Method::GET | Method::HEAD => None,
        Method::PUT | Method::DELETE => (conditions.iter().any(|name| request.headers.contains_key(name)))
            .then(|| {
                text_response(
                    StatusCode::BAD_REQUEST,
                    "A register has no conditional or partial writes.\n",
                )
            }),
        _ => {
            let mut response = text_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "A register takes GET, HEAD, PUT and DELETE.\n",
            );
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static("GET, HEAD, PUT, DELETE"));
            Some(response)
        }
    }
}

async fn get(store: KeyAtStore) -> Result<(usize, StoredValue), StoreFailure> {
    Ok((store.index, store.get().await?))
}

pub(super) async fn read(quorum: &Quorum, reads_one: bool) -> Result<Response<Bytes>, StoreFailure> {
    let seen = if reads_one {
        quorum.one(get).await?
    } else {
        quorum.majority(get).await?
    };
    let latest = seen
        .iter()
        .map(|(_, value)| value)
        .max_by_key(|value| value.version)
        .cloned()
        .unwrap_or_default();
    let holders: Vec<usize> = seen
        .iter()
        .filter(|(_, value)| value.version == latest.version)
        .map(|(store, _)| *store)
        .collect();
    if holders.len() < seen.len() {
        spread(quorum, &latest, &holders).await?;
    }
    Ok(versioned(
        value_response(latest.headers.clone(), latest.body.clone()),
        &latest,
    ))
}

/// Brings a key to the new stores, unless it is a document of `versions: all`, whose versions count in each store separately.
pub(super) async fn copy(quorum: &Quorum) -> Result<(), StoreFailure> {
    let seen = quorum.majority(get).await?;
    if seen
        .iter()
        .any(|(_, value)| super::siblings_format::decode(&value.body).is_some())
    {
        let why = "it belongs to a cluster with `versions: all` under the same prefix";
        return Err(StoreFailure::Failed(Reason::UpstreamProtocol, why.to_owned()));
    }
    read(quorum, false).await.map(drop)
}

async fn write(quorum: &Quorum, mut value: StoredValue) -> Result<Response<Bytes>, StoreFailure> {
    let latest = quorum
        .majority(get)
        .await?
        .iter()
        .map(|(_, value)| value.version)
        .max()
        .unwrap_or_default();
    // Ordering: Relaxed; the count only has to be unique.
    value.version = latest.next(
        quorum.key.settings.writer,
        quorum.key.settings.count.fetch_add(1, Ordering::Relaxed),
    );
    spread(quorum, &value, &[]).await?;
    Ok(versioned(text_response(StatusCode::NO_CONTENT, ""), &value))
}

/// Waits until a majority has this value or a later one.
async fn spread(quorum: &Quorum, value: &StoredValue, holders: &[usize]) -> Result<(), StoreFailure> {
    let put = |store: KeyAtStore| {
        let (has_it, value) = (holders.contains(&store.index), value.clone());
        async move { Ok(has_it || store.put(value).await?) }
    };
    quorum.majority(put).await.map(drop)
}

fn versioned(mut response: Response<Bytes>, value: &StoredValue) -> Response<Bytes> {
    let version = HeaderValue::try_from(value.version.to_string());
    response
        .headers_mut()
        .extend(version.map(|version| (VERSION, version)));
    response
}
