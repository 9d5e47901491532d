//! Parser for the field lines of HTTP/1.1 (RFC 9112 §5). A line with unusual blanks is written anew, so that the next parser
//! cannot read it in another way.

use crate::flags::HeaderFlags;
use crate::lines::{Headers, LinePlace};
use crate::search;
use crate::value::{ValueRef, trim};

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
    /// Adds a field of HTTP/3, whose name is in lower case and whose value has no blanks at its ends (RFC 9114 §4.2).
    ///
    /// # Errors
    /// What is wrong with the field.
    pub fn append_field(&mut self, name: &[u8], value: &[u8]) -> Result<(), LineError> {
        let is_lower_token = |byte: &u8| is_token(*byte) && !byte.is_ascii_uppercase();
        if !(1..=LONGEST_NAME).contains(&name.len()) || !name.iter().all(is_lower_token) {
            return Err(LineError::BadName);
        }
        if self.len() >= MOST_LINES {
            return Err(LineError::TooMany);
        }
        let checked = ValueRef::new(value).filter(|_| trim(value).len() == value.len());
        self.push(name, checked.ok_or(LineError::BadValue)?);
        Ok(())
    }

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
        let mut rest = &bytes[start..];
        let mut left = most.min(MOST_LINES);
        loop {
            // Usual lines are listed one by one, and copied together.
            let (run, mut start) = (rest, headers.text.len());
            while !rest.starts_with(b"\r")
                && let Some((name, value, behind)) = search::usual_line(rest)
            {
                left = left.checked_sub(1).ok_or(LineError::TooMany)?;
                let (kind, colon) = (HeaderFlags::of(name), start + name.len());
                let end = colon + value.len() + b": \r\n".len();
                if kind == HeaderFlags::NONE || check(kind, value)? {
                    headers.list(LinePlace {
                        start,
                        colon,
                        end,
                        kind,
                        is_sensitive: false,
                    });
                }
                (start, rest) = (end, behind);
            }
            headers.copy_lines(&run[..run.len() - rest.len()]);
            if let Some(behind) = rest.strip_prefix(b"\r\n") {
                return Ok((headers, bytes.len() - behind.len()));
            }
            left = left.checked_sub(1).ok_or(LineError::TooMany)?;
            rest = headers.parse_unusual(rest, role, &mut check)?;
        }
    }

    /// Parses any first line of `bytes`, and returns the bytes behind it.
    #[inline(never)]
    fn parse_unusual<'a, E: From<LineError>>(
        &mut self,
        bytes: &'a [u8],
        role: MessageKind,
        mut check: impl FnMut(HeaderFlags, &[u8]) -> Result<bool, E>,
    ) -> Result<&'a [u8], E> {
        let end = memchr::memchr(b'\n', bytes).ok_or(LineError::BadValue)?;
        let line = bytes[..end].strip_suffix(b"\r").ok_or(LineError::BadValue)?;
        let (name, value) = split(line, role).ok_or_else(|| refuse(line))?;
        let kind = HeaderFlags::of(name);
        let is_kept = kind == HeaderFlags::NONE || check(kind, value)?;
        let value = ValueRef::new(value).ok_or_else(|| blame(line, LineError::BadValue))?;
        if is_kept {
            self.push(name, value);
        }
        Ok(&bytes[end + 1..])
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

/// Splits a line into name and value; none if the name is invalid.
fn split(line: &[u8], role: MessageKind) -> Option<(&[u8], &[u8])> {
    let (name, rest) = line.split_at(line.iter().take_while(|&&byte| is_token(byte)).count());
    // RFC 9112 §5.1 demands that blanks before the colon are refused in requests and removed from responses.
    let rest = if role == MessageKind::Response {
        trim(rest)
    } else {
        rest
    };
    (1..=LONGEST_NAME)
        .contains(&name.len())
        .then_some((name, trim(rest.strip_prefix(b":")?)))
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
