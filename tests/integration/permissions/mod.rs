//! Permissions: an empty restriction gives none, each belongs to its holder, and each ends.

mod accept_from;
mod empty;
mod files;
mod gaps;
mod live_files;
mod logins;
mod operators;
mod spellings;
pub(crate) mod withdrawal;

use crate::support::pki::{Authority, Issued};

/// Value of a listener's `tls` that requires certificates of this authority; `more` are further keys of `client_auth`.
fn mutual_tls(own: &Issued, authority: &Authority, more: &str) -> String {
    format!(
        "{{ certificates: [{{ cert: {}, key: {} }}], client_auth: {{ ca: {}, {more} }} }}",
        own.cert.display(),
        own.key.display(),
        authority.ca().display()
    )
}
