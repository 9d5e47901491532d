//! Clients of servers that are not endpoints: registries, stores, discovery sources, token issuers and collectors.
//!
//! A [`Url`] and its TLS context make a [`Server`], which gives a [`Client`] for HTTP/1.1, or a connection for a
//! [`grpc::Call`]. Health checks open their connections themselves, and then use the same two. Callers limit the time.

pub mod client;
pub mod collector;
pub mod discovery;
mod error;
pub mod fleet;
pub mod grpc;
pub mod http2;
pub mod jwks;
pub mod kubernetes;
pub mod link;
pub mod otel_variables;
pub mod redis;
mod server;
mod url;
pub mod workload_api;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::client::{Client, ResponseBody};
pub use self::error::RemoteError;
pub use self::server::{Server, dial, secure, trusting};
pub use self::url::{Url, UrlError};

/// Password, which is hidden in logs.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Arc<str>);

impl From<&str> for Password {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Pause before a registry that does not answer is tried again.
pub const PAUSE: Duration = Duration::from_millis(500);
