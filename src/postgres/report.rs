//! Errors and warnings of the proxy, in the form of the server's own.

use std::borrow::Cow;

use bytes::BytesMut;

use crate::frame;

/// A message with its SQLSTATE and a hint. It never quotes a statement or a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    code: &'static str,
    message: Cow<'static, str>,
    hint: &'static str,
}

impl Report {
    pub(crate) const CANCELLED: Self = Self::fixed(
        "57014",
        "canceling statement due to user request",
        "It was waiting in the proxy, and has not been executed.",
    );
    pub(crate) const UNKNOWN_OUTCOME: Self = Self::fixed(
        "08007",
        "the primary was lost while a statement was running",
        "It may or may not have been committed. Connect again, and look before you repeat it.",
    );
    pub(crate) const ROLLED_BACK: Self = Self::fixed(
        "08006",
        "the primary was lost during a transaction",
        "The transaction has not been committed. Connect again, and repeat it.",
    );
    pub(crate) const NOT_RESTORED: Self = Self::fixed(
        "08006",
        "the new primary has refused the settings of this session",
        "The statement has not been executed. Connect again.",
    );
    pub(crate) const NOT_INSPECTED: Self = Self::fixed(
        "40001",
        "the primary has not told the proxy the settings of this transaction",
        "The statement has not been executed. Repeat the transaction; the server's log has the cause.",
    );
    pub(crate) const NOT_PINNED: Self = Self::fixed(
        "53300",
        "too many sessions keep a server connection for themselves",
        "The statement has not been executed, because it would take one of the last connections of the proxy's pool. `bellwether status` says what pins the others.",
    );
    pub(crate) const NOT_RESET: Self = Self::fixed(
        "0A000",
        "the proxy cannot return a setting to its value from the connection options in the middle of this statement",
        "The statement has not been executed. Connect again, and send RESET as a statement of its own.",
    );
    pub(crate) const FOREIGN_TYPES: Self = Self::fixed(
        "0A000",
        "this server connection has cached the types of a PL/pgSQL function under another search_path",
        "The statement has not been executed. Connect again, and set search_path before the transaction begins.",
    );
    pub(crate) const REPLICA_LOST: Self = Self::fixed(
        "40001",
        "the replica was lost in the middle of the result",
        "Repeat the statement, or its transaction.",
    );
    /// Bytes that are not the protocol.
    pub const MALFORMED: Self = Self::fixed(
        "08P01",
        "invalid message",
        "This port speaks version 3 of the protocol of PostgreSQL.",
    );

    /// A report with a constant message.
    #[must_use]
    pub const fn fixed(code: &'static str, message: &'static str, hint: &'static str) -> Self {
        Self {
            code,
            message: Cow::Borrowed(message),
            hint,
        }
    }

    /// A report with any message.
    #[must_use]
    pub fn new(code: &'static str, message: &str, hint: &'static str) -> Self {
        Self {
            code,
            message: message.replace('\0', " ").into(),
            hint,
        }
    }

    /// The end of a session that cannot go on at another server without `what`.
    #[must_use]
    pub fn lost(what: &str) -> Self {
        Self::new(
            "08006",
            &format!("the session has lost its server, and with it {what}"),
            "Connect again.",
        )
    }

    pub(crate) fn with_unknown_outcome(&self) -> Self {
        Self {
            message: self.message.clone(),
            ..Self::UNKNOWN_OUTCOME
        }
    }

    /// The message, for the log.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Writes it as the last message of a connection.
    pub fn write_fatal(&self, out: &mut BytesMut) {
        self.write(out, b'E', b"FATAL");
    }

    /// The server's error for a prepared statement whose table has changed. Drivers know it by its routine, and prepare again.
    pub(crate) fn write_outdated(out: &mut BytesMut) {
        let fields =
            b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0RRevalidateCachedQuery\0\0";
        frame::write(out, b'E', &[fields]);
    }

    /// Writes it as the error of one request.
    pub fn write_error(&self, out: &mut BytesMut) {
        self.write(out, b'E', b"ERROR");
    }

    pub(crate) fn write_warning(&self, out: &mut BytesMut) {
        self.write(out, b'N', b"WARNING");
    }

    fn write(&self, out: &mut BytesMut, kind: u8, severity: &[u8]) {
        let [code, message, hint] = [self.code, &self.message, self.hint].map(str::as_bytes);
        frame::write(
            out,
            kind,
            &[
                b"S", severity, b"\0V", severity, b"\0C", code, b"\0M", message, b"\0H", hint, b"\0\0",
            ],
        );
    }
}
