//! One stored response. It never changes; a revalidation makes a new entry with the same content.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bellwether_consistency::group::cached::Provenance;
use bellwether_headers::{HeaderFlags, Headers, ValueRef, date};
use bellwether_telemetry::NotStored;
use http::{StatusCode, header};

use crate::content::Content;
use crate::key::KeyBytes;
use crate::memory::{Charge, with_overhead};
use crate::response::{Exchange, Terms};
use crate::store::Store;
use crate::vary::Selecting;

/// What the list of headers needs for one line, besides its text.
const LINE: usize = 32;
/// What one part of a vector position needs.
const POSITION_PART: usize = 96;

#[derive(Debug)]
pub struct Entry {
    pub status: StatusCode,
    /// Without `Age`, and with a `Date`.
    pub headers: Headers,
    pub content: Arc<Content>,
    pub terms: Terms,
    /// Set if the response came from a cluster with a leader.
    pub provenance: Option<Provenance>,
    /// The values that its request had for the headers in `Vary`.
    pub(crate) selector: Box<[u8]>,
    _charge: Charge,
}

impl Entry {
    /// # Errors
    /// There is no room for it.
    pub fn new(
        (store, max_size): (&Store, u64),
        exchange: &Exchange<'_>,
        terms: Terms,
        request: &Selecting<'_>,
        content: &Arc<Content>,
        provenance: Option<Provenance>,
    ) -> Result<Arc<Self>, NotStored> {
        let headers = stored_headers(exchange);
        let selector = selector(&terms, request);
        let bounds = provenance
            .iter()
            .flat_map(|known| known.at_least.iter().chain(&known.at_most));
        let size = size_of::<Self>()
            + headers.size_hint()
            + headers.len() * LINE
            + selector.len()
            + terms.vary.as_ref().map_or(0, |vary| vary.size())
            + bounds
                .map(|(_, position)| position.parts() * POSITION_PART)
                .sum::<usize>();
        Ok(Arc::new(Self {
            _charge: store.charge(with_overhead(size as u64), max_size)?,
            status: StatusCode::from_u16(exchange.status).or(Err(NotStored::Status))?,
            headers,
            content: Arc::clone(content),
            terms,
            provenance,
            selector: selector.as_slice().into(),
        }))
    }

    /// True if the response's `Vary` allows it for this request.
    #[must_use]
    pub fn suits(&self, request: &Selecting<'_>) -> bool {
        *selector(&self.terms, request) == *self.selector
    }

    /// Gives a request the condition under which the service may answer with 304. False if there is none.
    ///
    /// A date cannot tell two versions within one second apart, which matters if the response is from that very second. It also
    /// says nothing about a replication position, because a lagging replica has no later version either. Nor does it reveal
    /// a rollback to an older file, so it is only used if the service itself has asked for caching by stating a lifetime.
    pub fn add_validator(&self, request: &mut Headers) -> bool {
        if self.status != StatusCode::OK {
            return false;
        }
        if let Some(tag) = self.headers.get(header::ETAG) {
            request.insert(header::IF_NONE_MATCH, tag);
            return true;
        }
        let dates = date::in_header(&self.headers, http::header::LAST_MODIFIED)
            .zip(date::in_header(&self.headers, http::header::DATE));
        let is_reliable = self.provenance.is_none()
            && self.terms.freshness.lifetime.is_some()
            && dates.is_some_and(|(modified, sent)| modified < sent);
        if is_reliable && let Some(modified) = self.headers.get(header::LAST_MODIFIED) {
            request.insert(header::IF_MODIFIED_SINCE, modified);
        }
        is_reliable
    }
}

fn selector(terms: &Terms, request: &Selecting<'_>) -> KeyBytes {
    let mut selector = KeyBytes::new();
    if let Some(vary) = &terms.vary {
        vary.write_selector(request, &mut selector);
    }
    selector
}

/// Copies the headers into buffers of just the right size, because each hit copies those.
fn stored_headers(exchange: &Exchange<'_>) -> Headers {
    let mut kept = exchange.headers.clone();
    kept.retain(|line| !line.is("age") && !line.is("proxy-authentication-info"));
    if !kept.has(HeaderFlags::DATE) {
        let today = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(exchange.wall.as_secs()));
        if let Some(today) = ValueRef::new(today.as_bytes()) {
            kept.append(header::DATE, today);
        }
    }
    let bytes = kept
        .lines()
        .map(|line| line.name.len() + line.value.as_bytes().len() + ": \r\n".len());
    let mut headers = Headers::with_capacity(kept.len(), bytes.sum());
    headers.append_all(&kept);
    headers
}
