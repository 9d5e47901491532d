//! Reasons why a database has not told its role, each with its remedy.

use std::fmt::Display;

use bellwether_net::tls::HandshakeError;
use bellwether_remote::redis::short;

/// What a failure says about the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// It serves nobody.
    Down,
    /// It is frozen, or cannot be reached from here.
    Silent,
    /// It serves others, and has no room for the question.
    Busy,
    /// Nothing: the login or the question is at fault.
    Rejected,
    /// Nothing: the proxy has broken off the login, which MySQL counts against its host.
    Handshake,
}

/// A question without a usable answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    /// Words that can follow the address.
    pub what: String,
    pub remedy: &'static str,
    /// True if the server itself has said that it stops or starts.
    pub is_announced: bool,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, summary: &str, detail: impl Display, remedy: &'static str) -> Self {
        Self {
            kind,
            what: format!("{summary}: {}", short(&detail.to_string())),
            remedy,
            is_announced: false,
        }
    }

    /// No answer in time.
    pub fn silent() -> Self {
        Self {
            kind: FailureKind::Silent,
            what: "does not answer".to_owned(),
            remedy: "Check that the database is running and can be reached, and that the preset and \
                `leader.tls` are correct for this port. If it is only slow, raise `leader.timeout`.",
            is_announced: false,
        }
    }

    /// A server that takes no login while it waits for the end of its sessions, which it still serves.
    pub fn stopping() -> Self {
        let remedy = "Close the server's remaining sessions, or stop it with `pg_ctl stop -m fast`.";
        Self {
            is_announced: true,
            ..Self::new(
                FailureKind::Rejected,
                "is shutting down",
                "it is waiting for its sessions to end",
                remedy,
            )
        }
    }

    /// An answer that tells no role.
    pub fn not_understood(detail: impl Display) -> Self {
        let remedy = "Check that the preset matches this kind of server. If the endpoint is an \
            application, set `database` to the address of its database.";
        Self::new(
            FailureKind::Rejected,
            "gives an unexpected answer",
            detail,
            remedy,
        )
    }

    pub fn down(detail: impl Display) -> Self {
        let remedy = "Start the database, or wait until it has started. It gets no traffic until then.";
        Self::new(FailureKind::Down, "is down", detail, remedy)
    }

    pub(super) fn broken(detail: impl Display) -> Self {
        let remedy = "Check that the database is running, and that the preset and `leader.tls` are \
            correct for this port. If the endpoint is an application, set `database` to the address \
            of its database.";
        Self::new(FailureKind::Down, "closes the connection", detail, remedy)
    }

    pub(super) fn busy(detail: impl Display) -> Self {
        let remedy = "Raise the database's connection limit, or reduce its load. In the meantime, the \
            proxy assumes that its role has not changed.";
        Self::new(FailureKind::Busy, "is too busy to answer probes", detail, remedy)
    }

    pub(super) fn login(detail: impl Display, remedy: &'static str) -> Self {
        Self::new(FailureKind::Rejected, "refuses the login", detail, remedy)
    }

    pub(super) fn password(detail: impl Display) -> Self {
        Self::login(
            detail,
            "Correct `leader.user` and `leader.password`, then reload the proxy. If that user does not exist, create it.",
        )
    }

    pub(super) fn privilege(detail: impl Display, remedy: &'static str) -> Self {
        Self::new(FailureKind::Rejected, "denies a privilege", detail, remedy)
    }

    pub(super) fn no_tls() -> Self {
        let remedy = "Enable TLS in the database, then reload the proxy. Only on a trusted network, remove `leader.tls` instead.";
        Self::new(
            FailureKind::Handshake,
            "fails the TLS handshake",
            "the server does not offer TLS",
            remedy,
        )
    }
}

impl From<HandshakeError> for Failure {
    fn from(error: HandshakeError) -> Self {
        let remedy = "Check that `ca` and `server_name` in `leader.tls` match the database's \
            certificate. Then reload the proxy.";
        Self::new(FailureKind::Handshake, "fails the TLS handshake", error, remedy)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::broken(error)
    }
}
