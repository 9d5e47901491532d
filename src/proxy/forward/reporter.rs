//! The header that tells a proxy's own error response from one that a service has copied.
//!
//! A service may do its work, call another one through a Bellwether, and pass that proxy's `not-executed` on. So an error
//! response names the address at which the request arrived, and only a caller that has connected to that address takes the
//! report for its own. The header has 16 bits of a hash, which tell a client nothing about the network.

use bellwether_consistency::group::fence::WriteOutcome;
use bellwether_core::hash;
use bellwether_headers::{HeaderFlags, Headers};
use bellwether_message::reply::OUTCOME;
use bellwether_net::SocketAddress;
use http::{HeaderMap, HeaderName, HeaderValue};

const REPORTER: HeaderName = HeaderName::from_static("x-bellwether-reporter");
/// End of the mark of a proxy that has forwarded a report. Its caller believes the outcome, but does not act on it.
const VOUCHED: &str = "+";

/// Marks an error response to a request that arrived at `local`.
pub(crate) fn sign(local: &SocketAddress, headers: &mut HeaderMap) {
    headers.insert(REPORTER, mark(local).into());
}

/// Marks a refusal, on which no caller acts, so that its outcome can be told from a copied one.
pub(crate) fn vouch(local: &SocketAddress, headers: &mut HeaderMap) {
    if let Some(own) = vouched(local) {
        headers.insert(REPORTER, own);
    }
}

fn vouched(local: &SocketAddress) -> Option<HeaderValue> {
    HeaderValue::from_str(&format!("{}{VOUCHED}", mark(local))).ok()
}

/// Changes the mark of a response that is only forwarded, because a service may have copied it from this very listener.
///
/// A report that the `endpoint` has made, or vouches for, is about this request, and now this proxy vouches for it at `local`.
/// Any other may be about another request, and this one may have been executed.
#[inline]
pub(crate) fn pass_on<'a>(
    headers: &mut Headers,
    local: &SocketAddress,
    endpoint: impl FnOnce() -> &'a SocketAddress,
) {
    if headers.has(HeaderFlags::OURS)
        && let Some(said) = headers.take(REPORTER)
        && (says_not_executed(headers) || says(headers, WriteOutcome::Refused))
    {
        let said = said.as_bytes();
        if said.strip_suffix(VOUCHED.as_bytes()).unwrap_or(said) != mark(endpoint()).to_string().as_bytes() {
            headers.insert(OUTCOME, HeaderValue::from_static(WriteOutcome::Unknown.name()));
        } else if let Some(own) = vouched(local) {
            headers.insert(REPORTER, own);
        }
    }
}

/// True if the error response was made by the proxy that listens at `endpoint`.
pub(crate) fn is_first_hand(headers: &Headers, endpoint: &SocketAddress) -> bool {
    headers
        .get(REPORTER)
        .is_some_and(|said| said.as_bytes() == mark(endpoint).to_string().as_bytes())
}

/// True if a response says that its write was not executed.
pub(crate) fn says_not_executed(headers: &Headers) -> bool {
    says(headers, WriteOutcome::NotExecuted)
}

fn says(headers: &Headers, outcome: WriteOutcome) -> bool {
    let word = outcome.name().as_bytes();
    headers.get(OUTCOME).is_some_and(|said| said.as_bytes() == word)
}

fn mark(address: &SocketAddress) -> u16 {
    let text = match address.ip() {
        // A listener for both families sees IPv4 addresses in their IPv6 form.
        Some(address) => format!("{} {}", address.ip().to_canonical(), address.port()),
        None => address.to_string(),
    };
    hash::of_key(text.as_bytes()) as u16
}
