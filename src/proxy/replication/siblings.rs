//! The register that keeps conflicting writes.
//!
//! Each store has one document per key, with [`Siblings`]. The version of a document grows by exactly one with each change at
//! that store, which turns the store's rule ("only a greater version") into compare-and-set. So any number of proxies can merge
//! into a document without knowing each other, and a store does not have to understand it.

use std::time::Duration;

use bellwether_consistency::register::{Dot, RegisterVersion, Siblings};
use bellwether_core::Reason;
use bellwether_core::backoff::exponential;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use tokio::time::{sleep, timeout};

use super::quorum::Quorum;
use super::siblings_format::{self as format, SiblingValue};
use super::store::{KeyAtStore, PATIENCE, StoreFailure, StoredValue};
use super::value::text_response;
use bellwether_message::repeatable::IDEMPOTENCY_KEY;
use bellwether_snapshot::replication::ReplicatedRoute;
use bellwether_store::keys::{digest, random_hex};

/// Maximum number of conflicting values of one key.
const MAX_VALUES: usize = 64;
/// Maximum size of these values together.
const MAX_BYTES: usize = 4 << 20;
/// Maximum size of a document. Writes that begin at different stores can merge to more.
const MAX_DOCUMENT: usize = 6 << 20;

/// The document of one store, as it was last read.
#[derive(Clone)]
struct StoreDocument {
    store: KeyAtStore,
    version: RegisterVersion,
    /// Name of the store in vector clocks. It is kept in the document, so a store that loses its data gets a new one.
    name: String,
    siblings: Siblings<SiblingValue>,
    collisions: u32,
}

impl StoreDocument {
    async fn get(store: KeyAtStore) -> Result<Self, StoreFailure> {
        let value = store.get().await?;
        let read = match value.body.is_empty() {
            true => random_hex(12).map(|name| (name, Siblings::default())),
            false => format::decode(&value.body),
        };
        let (name, siblings) = read.ok_or_else(|| {
            store.broken("the value was not written with `versions: all`, or by a later version")
        })?;
        Ok(Self {
            store,
            version: value.version,
            name,
            siblings,
            collisions: 0,
        })
    }

    /// Replaces the document. If another writer was faster, reads it again and returns false.
    async fn replace(&mut self, siblings: Siblings<SiblingValue>) -> Result<bool, StoreFailure> {
        let version = self.version.next(0, 0);
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let body = format::encode(&self.name, &siblings);
        if body.len() > MAX_DOCUMENT {
            return Err(too_many());
        }
        if self
            .store
            .put(StoredValue {
                version,
                headers,
                body,
            })
            .await?
        {
            (self.version, self.siblings) = (version, siblings);
            return Ok(true);
        }
        let pause = exponential(
            Duration::from_millis(2),
            self.collisions,
            Duration::from_millis(100),
        );
        sleep(self.store.jittered(pause)).await;
        *self = Self {
            collisions: self.collisions + 1,
            ..Self::get(self.store.clone()).await?
        };
        Ok(false)
    }

    fn merged_with(&self, other: &Siblings<SiblingValue>) -> Siblings<SiblingValue> {
        let mut merged = self.siblings.clone();
        merged.merge(other);
        merged
    }

    /// Makes this store the first one that has a write.
    async fn add(
        &mut self,
        known: &Siblings<SiblingValue>,
        seen: &[Dot],
        value: &SiblingValue,
    ) -> Result<Dot, StoreFailure> {
        loop {
            let mut next = self.merged_with(known);
            let order = next
                .values
                .values()
                .map(|value| value.order.saturating_add(1))
                .max()
                .unwrap_or(0);
            let dot = next.write(
                &self.name,
                seen,
                SiblingValue {
                    order,
                    ..value.clone()
                },
            );
            if next.values.len() > MAX_VALUES
                || next.values.values().map(|value| value.body.len()).sum::<usize>() > MAX_BYTES
            {
                return Err(too_many());
            }
            if self.replace(next).await? {
                return Ok(dot);
            }
        }
    }
}

fn too_many() -> StoreFailure {
    let text = "The key has too many conflicting values. Read it, and write with the x-bellwether-context of that response.\n";
    StoreFailure::Refused(Box::new(text_response(StatusCode::CONFLICT, text)))
}

pub(super) async fn read(quorum: &Quorum, route: &ReplicatedRoute) -> Result<Response<Bytes>, StoreFailure> {
    let documents = match route.reads_one {
        true => quorum.one(StoreDocument::get).await?,
        false => quorum.majority(StoreDocument::get).await?,
    };
    let all = merged(&documents);
    if documents.iter().any(|document| document.siblings != all) {
        match spread(quorum, &documents, &all).await {
            // Only a client that has read values which are too large together can replace them.
            Err(StoreFailure::Refused(response)) if matches!(response.status().as_u16(), 409 | 413) => {}
            result => result?,
        }
    }
    Ok(format::response(all, route.hides_conflicts))
}

/// Waits until a majority has every value of the key.
pub(super) async fn copy(quorum: &Quorum) -> Result<(), StoreFailure> {
    let documents = quorum.majority(StoreDocument::get).await?;
    spread(quorum, &documents, &merged(&documents)).await
}

pub(super) async fn write(
    quorum: &Quorum,
    headers: &HeaderMap,
    value: StoredValue,
) -> Result<Response<Bytes>, StoreFailure> {
    let Some(seen) = format::read_context(headers) else {
        return Ok(text_response(
            StatusCode::BAD_REQUEST,
            "Send x-bellwether-context as it was in the last response for this key.\n",
        ));
    };
    let key = headers.get(IDEMPOTENCY_KEY).map(|key| digest(&[key.as_bytes()]));
    let value = SiblingValue {
        order: 0,
        write: key.or_else(|| random_hex(16)),
        headers: value.headers,
        body: value.body,
    };
    let mut documents = quorum.majority(StoreDocument::get).await?;
    let known = merged(&documents);
    let mut failure = StoreFailure::Failed(
        Reason::UpstreamTimeout,
        "no store took the write in time".to_owned(),
    );
    for place in 0..documents.len() {
        // After a lost response two stores can name the same write. Reads show it once.
        let limit = if place + 1 < documents.len() {
            3 * PATIENCE
        } else {
            Duration::MAX
        };
        match timeout(limit, documents[place].add(&known, &seen, &value)).await {
            Ok(Ok(dot)) => {
                spread(quorum, &documents, &documents[place].siblings).await?;
                return Ok(format::with_context(
                    text_response(StatusCode::NO_CONTENT, ""),
                    [dot],
                ));
            }
            Ok(Err(failed)) => failure = failed,
            Err(_) => {}
        }
    }
    Err(failure)
}

fn merged(documents: &[StoreDocument]) -> Siblings<SiblingValue> {
    documents
        .iter()
        .fold(Siblings::default(), |all, document| document.merged_with(&all))
}

/// Waits until the documents of a majority include `all`.
async fn spread(
    quorum: &Quorum,
    documents: &[StoreDocument],
    all: &Siblings<SiblingValue>,
) -> Result<(), StoreFailure> {
    let merge = |store: KeyAtStore| {
        let (known, all) = (
            documents
                .iter()
                .find(|known| known.store.index == store.index)
                .cloned(),
            all.clone(),
        );
        async move {
            let mut document = match known {
                Some(document) => document,
                None => StoreDocument::get(store).await?,
            };
            loop {
                let next = document.merged_with(&all);
                if next == document.siblings || document.replace(next).await? {
                    return Ok(());
                }
            }
        }
    };
    quorum.majority(merge).await.map(drop)
}
