//! The message types of a running session. No other file of the session knows their letters.

use bytes::{BufMut as _, BytesMut};

use crate::frame::{self, Message};

/// Defines an enum of message types, each of which is written with its first letter.
macro_rules! message_types {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $letter:literal $(| $also:literal)?,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub(super) enum $name {
            Other = 0,
            $($(#[$doc])* $variant = $letter,)*
        }

        impl $name {
            #[inline]
            pub(super) const fn of(message: Message<'_>) -> Self {
                // A `match` compiles to a jump table, which is too large to be inlined.
                const BY_LETTER: &[$name; 256] = &{
                    let mut all = [$name::Other; 256];
                    $(all[$letter as usize] = $name::$variant; $(all[$also as usize] = $name::$variant;)?)*
                    all
                };
                BY_LETTER[message.kind() as usize]
            }

            pub(super) fn write(self, out: &mut BytesMut, parts: &[&[u8]]) {
                frame::write(out, self as u8, parts);
            }
        }
    };
}

message_types! {
    /// A message from a client to a server.
    Command {
        Query = b'Q',
        FunctionCall = b'F',
        Parse = b'P',
        Bind = b'B',
        Describe = b'D',
        Execute = b'E',
        Close = b'C',
        Sync = b'S',
        Flush = b'H',
        /// `CopyDone` or `CopyFail`.
        CopyEnd = b'c' | b'f',
        Terminate = b'X',
    }
}

message_types! {
    /// A message from a server to a client.
    Response {
        Parsed = b'1',
        Bound = b'2',
        Closed = b'3',
        Parameters = b't',
        Columns = b'T',
        NoColumns = b'n',
        Row = b'D',
        Completed = b'C',
        /// `EmptyQueryResponse` or `PortalSuspended`, which end an Execute without a command tag.
        Stopped = b'I' | b's',
        Ready = b'Z',
        Error = b'E',
        Notice = b'N',
        Notification = b'A',
        /// `ParameterStatus`.
        Setting = b'S',
        Key = b'K',
        CopyIn = b'G',
        CopyBoth = b'W',
    }
}

impl Command {
    /// True for the messages after whose failure a server skips everything up to a Sync.
    pub(super) const fn is_extended(self) -> bool {
        matches!(
            self,
            Self::Parse | Self::Bind | Self::Describe | Self::Execute | Self::Close
        )
    }
}

impl Response {
    pub(super) const fn is_description(self) -> bool {
        matches!(self, Self::Parameters | Self::Columns | Self::NoColumns)
    }
}

/// The transaction status in a `ReadyForQuery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Status {
    Idle = b'I',
    Open = b'T',
    Failed = b'E',
}

impl Status {
    pub(super) fn of(ready: Message<'_>) -> Self {
        match ready.content() {
            b"I" => Self::Idle,
            b"T" => Self::Open,
            _ => Self::Failed,
        }
    }
}

/// What a Describe or a Close refers to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    Statement(&'a [u8]),
    Portal(&'a [u8]),
}

impl<'a> Target<'a> {
    pub(super) fn of(message: Message<'a>) -> Option<Self> {
        match message.content() {
            [b'S', name @ ..] => Some(Self::Statement(frame::text(&mut &*name))),
            [b'P', name @ ..] => Some(Self::Portal(frame::text(&mut &*name))),
            _ => None,
        }
    }

    pub(super) fn write(self, out: &mut BytesMut, command: Command) {
        match self {
            Self::Statement(name) => command.write(out, &[b"S", name, &[0]]),
            Self::Portal(name) => command.write(out, &[b"P", name, &[0]]),
        }
    }
}

/// Copies a Bind or a Describe, or the beginning of a long one, with another name for its statement. That name ends with a zero.
pub(super) fn write_renamed(out: &mut BytesMut, message: Message<'_>, name: &[u8]) {
    let content = message.content();
    let start = match Command::of(message) {
        Command::Bind => frame::text(&mut &*content).len() + 1,
        _ => 1,
    };
    let (before, mut after) = content.split_at(start.min(content.len()));
    frame::text(&mut after);
    out.put_u8(message.kind());
    out.put_u32((4 + before.len() + name.len() + after.len() + message.missing()) as u32);
    for part in [before, name, after] {
        out.extend_from_slice(part);
    }
}

/// A whole Sync.
pub(super) const SYNC: &[u8] = b"S\0\0\0\x04";

/// True if the client's input begins with a message that contains SQL.
pub(super) const fn begins_with_text(input: &[u8]) -> bool {
    matches!(input, [b'Q' | b'P', ..])
}

/// True if a server's input seems to end with a `ReadyForQuery`.
pub(super) const fn ends_ready(input: &[u8]) -> bool {
    matches!(input, [.., b'Z', 0, 0, 0, 5, _])
}

/// The SQLSTATE in the content of an error or a notice.
pub(super) fn sqlstate(content: &[u8]) -> &[u8] {
    frame::field(content, b'C')
}

/// True for the error with which a server ends its connection.
pub(super) fn is_fatal(message: Message<'_>) -> bool {
    let is_severe = |kind| matches!(frame::field(message.content(), kind), b"FATAL" | b"PANIC");
    Response::of(message) == Response::Error && message.missing() == 0 && (is_severe(b'V') || is_severe(b'S'))
}
