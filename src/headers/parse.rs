//! Parser for the field lines of HTTP/1.1 (RFC 9112 §5). A line with unusual blanks is written anew, so that the next parser
//! cannot read it in another way.

use crate::flags::HeaderFlags;
use crate::lines::{Headers, LinePlace};
use crate::search;
use crate::value::{ValueRef, is_text, trim};

/// Kind of a message. Ambiguous requests are refused; in responses RFC 9112 demands that some blanks are removed instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// From a client.
    Request,
    /// From an endpoint.
    Response,
}

/// Reason why a line is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineError {
    /// A CR stands inside the line.
    BareCr,
    /// The line begins with a blank.
    ObsFold,
    /// A blank stands before the colon.
    SpaceBeforeColon,
    /// The name is not a token, or there is no colon.
    BadName,
    /// The value has a control byte, or does not end in CRLF.
    BadValue,
    /// There are more lines than allowed.
    TooMany,
}

/// Longest name that HTTP/2's library can hold.
const LONGEST_NAME: usize = 65_535;

/// Greatest number of lines, whatever the caller allows: a map for HTTP/2 holds not many more.
const MOST_LINES: usize = 16_384;
/// Number of lines that few heads exceed.
const USUAL_LINES: usize = 24;

/// Bytes of a token (RFC 9110 §5.6.2).
static TOKEN: [bool; 256] = {
    let mut table = [false; 256];
    let mut rest: &[u8] = b"!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    while let [byte, others @ ..] = rest {
        table[*byte as usize] = true;
        rest = others;
    }
    table
};

/// True if `byte` may occur in a method or a name.
#[inline]
pub fn is_token(byte: u8) -> bool {
    TOKEN[usize::from(byte)]
}

impl Headers {
    /// Parses up to `most` lines of `bytes`, from `start` to the empty line, and returns the index after that. `check` gets the kind
    /// and value of each special header, and returns whether it is kept.
    ///
    /// # Errors
    /// The first error in a line or from `check`; a missing empty line is one too.
    #[inline]
    pub fn parse<E: From<LineError>>(
        bytes: &[u8],
        start: usize,
        most: usize,
        role: MessageKind,
        mut check: impl FnMut(HeaderFlags, &[u8]) -> Result<bool, E>,
    ) -> Result<(Self, usize), E> {
        let mut headers = Self::with_capacity(USUAL_LINES, 0);
        // Regular lines from `run` on are copied together.
        let (mut from, mut run) = (start, start);
        for _ in 0..most.min(MOST_LINES) + 1 {
            if bytes[from..].starts_with(b"\r\n") {
                headers.copy_lines(&bytes[run..from]);
                return Ok((headers, from + 2));
            }
            let control = search::control(bytes, from);
            let end = if bytes[control..].starts_with(b"\r\n") {
                control
            } else {
                line_end(bytes, from)?
            };
            let line = &bytes[from..end];
            let (name, value, is_regular) = split(line, search::end_of_letters(bytes, from) - from, role)?;
            let kind = HeaderFlags::of(name);
            let is_kept = kind == HeaderFlags::NONE || check(kind, value)?;
            if end != control && !is_text(value) {
                return Err(blame(line, LineError::BadValue).into());
            }
            if is_kept && is_regular {
                let start = headers.text.len() + (from - run);
                headers.list(LinePlace {
                    start,
                    colon: start + name.len(),
                    end: start + line.len() + 2,
                    kind,
                    is_sensitive: false,
                });
            } else if is_kept {
                headers.copy_lines(&bytes[run..from]);
                headers.push(
                    name,
                    ValueRef {
                        bytes: value,
                        is_sensitive: false,
                    },
                );
                run = end + 2;
            }
            from = end + 2;
        }
        Err(LineError::TooMany.into())
    }

    #[inline]
    fn copy_lines(&mut self, lines: &[u8]) {
        // Allocating is cheaper than growing.
        if self.text.is_empty() {
            self.text = lines.to_vec();
        } else {
            self.text.extend_from_slice(lines);
        }
    }
}

/// Index of the CR that ends a line with a tab or another control byte.
#[cold]
fn line_end(bytes: &[u8], from: usize) -> Result<usize, LineError> {
    let line = bytes[from..].split_inclusive(|&byte| byte == b'\n').next();
    let line = line.and_then(|line| line.strip_suffix(b"\r\n"));
    line.map(|line| from + line.len()).ok_or(LineError::BadValue)
}

/// Splits a line into name and value; its first `letters` bytes are letters and dashes. The flag is true if the only blank around
/// the value is one space before it.
#[inline(always)]
fn split(line: &[u8], letters: usize, role: MessageKind) -> Result<(&[u8], &[u8], bool), LineError> {
    match line.split_at(letters) {
        (name, [b':', b' ', value @ ..])
            if (1..=LONGEST_NAME).contains(&letters)
                && value.first() > Some(&b' ')
                && value.last() > Some(&b' ') =>
        {
            Ok((name, value, true))
        }
        _ => split_unusual(line, role),
    }
}

/// Splits any line, as [`split`] does the usual ones.
#[inline(never)]
fn split_unusual(line: &[u8], role: MessageKind) -> Result<(&[u8], &[u8], bool), LineError> {
    let (name, rest) = line.split_at(line.iter().take_while(|&&byte| is_token(byte)).count());
    // RFC 9112 §5.1 demands that blanks before the colon are refused in requests and removed from responses.
    let from_colon = if role == MessageKind::Response {
        trim(rest)
    } else {
        rest
    };
    match from_colon.strip_prefix(b":").map(trim) {
        Some(value) if (1..=LONGEST_NAME).contains(&name.len()) => Ok((
            name,
            value,
            rest.starts_with(b": ") && rest.len() == value.len() + 2,
        )),
        _ => Err(refuse(line)),
    }
}

/// Error for a line whose name is invalid, or which has no colon.
#[cold]
fn refuse(line: &[u8]) -> LineError {
    let colon = line.iter().position(|&byte| byte == b':');
    let error = match (line.first(), colon.and_then(|colon| line[..colon].last())) {
        // RFC 9112 §5.2, and §2.2 for the line after the start line.
        (Some(b' ' | b'\t'), _) => LineError::ObsFold,
        (_, Some(b' ' | b'\t')) => LineError::SpaceBeforeColon,
        _ => LineError::BadName,
    };
    blame(line, error)
}

/// Reports a CR inside the line, if there is one, instead of `error`.
#[cold]
fn blame(line: &[u8], error: LineError) -> LineError {
    if line.contains(&b'\r') {
        LineError::BareCr
    } else {
        error
    }
}
