//! The response cache: a shared cache according to RFC 9111, in memory. This crate is internal, and may change in any version.
//!
//! ```text
//! rules, as pure functions   request      what a request asks of a cache
//!                            audience     whether it may say who is asking
//!                            response     whether a response may be stored
//!                            freshness    its age, and when it may be used
//!                            vary         which requests it suits
//! state, for all workers     store        entries by key, running fetches, eviction
//!                            content      a body, which can be read while it arrives
//!                            memory       the count of all bytes
//! ```
//!
//! Nothing here reads a clock or uses a socket. The `cache` module of the proxy sends the requests.

mod audience;
mod content;
mod directives;
mod entry;
mod freshness;
mod key;
mod memory;
mod request;
mod response;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod vary;

pub use self::{
    audience::{Audience, KeyRules, is_harmless},
    content::{Content, ContentReader, ContentWriter, Piece},
    entry::Entry,
    freshness::{Failure, Freshness, Settings, StaleIfError},
    key::{Key, KeyParts, UrlPrefix},
    request::{RequestKind, Wishes, is_health_check},
    response::{Exchange, PATIENCE, Terms, is_lasting, judge, merge_not_modified},
    status::{CacheStatus, Forwarded},
    store::{Flight, Hang, Intent, Leading, Progress, Store, Ticket, Trial, Tried, Turn},
    vary::Selecting,
};
