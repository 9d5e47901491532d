//! The two headers that protocols carry in different forms, and that conditions therefore read as one whole value.
//!
//! HTTP/2 and HTTP/3 name the host in `:authority`, and may split `cookie` into several fields.

use bellwether_headers::{HeaderFlags, ValueRef};
use http::{HeaderName, header};

use super::{RequestView, host};

/// A header that a request has at most once, however it has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) enum WholeHeader {
    Host,
    Cookie,
}

impl WholeHeader {
    pub(super) fn named(name: &HeaderName) -> Option<Self> {
        match *name {
            header::HOST => Some(Self::Host),
            header::COOKIE => Some(Self::Cookie),
            _ => None,
        }
    }

    /// True if the request has this header, and one of its spellings passes `test`.
    pub(super) fn any(self, view: &RequestView<'_>, mut test: impl FnMut(&[u8]) -> bool) -> bool {
        match self {
            Self::Host => {
                let line = view.headers.of_kind(HeaderFlags::HOST).next();
                let sent = line.and_then(ValueRef::as_str).unwrap_or(view.host);
                (line.is_some() || !sent.is_empty()) && host::any_spelling(sent, test)
            }
            Self::Cookie => {
                let lines = || view.headers.get_all(header::COOKIE).map(ValueRef::as_bytes);
                match lines().nth(1) {
                    None => lines().any(test),
                    Some(_) => test(&lines().collect::<Vec<_>>().join(&b"; "[..])),
                }
            }
        }
    }
}
