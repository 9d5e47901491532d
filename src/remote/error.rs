//! Failures of a request to a server.

use http::StatusCode;

/// Reason why a request has no usable response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The name has no address, or none accepts a connection.
    #[error("{0}")]
    Connect(String),
    /// The TLS handshake has failed.
    #[error("{0}")]
    Tls(String),
    /// The exchange broke off, or the server speaks another protocol.
    #[error("{0}")]
    Broken(String),
    /// The response or one of its messages exceeds this number of bytes.
    #[error("length limit exceeded: more than {0} bytes")]
    TooLong(usize),
    /// A gRPC call was answered with another status than 200.
    #[error("status {}", .0.as_u16())]
    Status(StatusCode),
    /// The response is HTTP/2, but breaks a rule of gRPC.
    #[error("{0}")]
    NotGrpc(&'static str),
}

impl RemoteError {
    pub(crate) fn broken(error: impl std::error::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<h2::Error> for RemoteError {
    fn from(error: h2::Error) -> Self {
        Self::broken(error)
    }
}

impl From<http::Error> for RemoteError {
    fn from(error: http::Error) -> Self {
        Self::broken(error)
    }
}

impl From<RemoteError> for String {
    fn from(error: RemoteError) -> Self {
        error.to_string()
    }
}
