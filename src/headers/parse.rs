//! Parser for the field lines of HTTP/1.1 (RFC 9112 §5). A line with unusual blanks is written anew, so that the next parser
//! cannot read it in another way.

use crate::flags::HeaderFlags;
use crate::lines::{Headers, LinePlace};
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
    /// The value has a control byte.
    BadValue,
}

/// Longest name that HTTP/2's library can hold.
const LONGEST_NAME: usize = 65_535;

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
    /// Parses the lines of `section` from `start` on. `ends` has the index of each line's LF, which follows a CR. `check` gets
    /// the kind and value of each special header, and returns whether it is kept.
    ///
    /// # Errors
    /// The first error in a line or from `check`.
    #[inline]
    pub fn parse<E: From<LineError>>(
        section: &[u8],
        start: usize,
        ends: &[u32],
        role: MessageKind,
        mut check: impl FnMut(HeaderFlags, &[u8]) -> Result<bool, E>,
    ) -> Result<Self, E> {
        let text = &section[start..ends.last().map_or(start, |&end| end as usize + 1)];
        let mut headers = Self::with_capacity(ends.len(), text.len());
        headers.text.extend_from_slice(text);
        // Nearly always the line ends are the only control bytes, and then no value needs a check of its own.
        let is_plain = count_controls(text) == 2 * ends.len();
        let mut from = 0;
        for &end in ends {
            let end = end as usize + 1 - start;
            let line = text[from..end].strip_suffix(b"\r\n").ok_or(LineError::BadValue)?;
            let (name, rest) = line.split_at(token_length(line));
            if name.is_empty() || name.len() > LONGEST_NAME {
                return Err(refuse(line).into());
            }
            let (bytes, is_regular) = match rest {
                [b':', b' ', value @ ..] if trim(value).len() == value.len() => (value, true),
                _ => (irregular_value(rest, role).ok_or_else(|| refuse(line))?, false),
            };
            let kind = HeaderFlags::of(name);
            let is_kept = kind == HeaderFlags::NONE || check(kind, bytes)?;
            if !is_plain && !is_text(bytes) {
                return Err(blame(line, LineError::BadValue).into());
            }
            let (colon, is_sensitive) = (from + name.len(), false);
            if is_kept && is_regular {
                headers.list(LinePlace {
                    start: from,
                    colon,
                    end,
                    kind,
                    is_sensitive,
                });
            } else if is_kept {
                headers.push(name, ValueRef { bytes, is_sensitive });
            }
            from = end;
        }
        Ok(headers)
    }
}

/// Length of the token at the beginning. Blocks of eight spare a bounds check for each byte.
#[inline]
fn token_length(bytes: &[u8]) -> usize {
    let first_other = |bytes: &[u8]| bytes.iter().position(|&byte| !is_token(byte));
    let (blocks, rest) = bytes.as_chunks::<8>();
    for (number, block) in blocks.iter().enumerate() {
        if let Some(at) = first_other(block) {
            return number * 8 + at;
        }
    }
    blocks.len() * 8 + first_other(rest).unwrap_or(rest.len())
}

/// Number of control bytes. Each block is counted in one byte, which lets the compiler use full vectors.
fn count_controls(bytes: &[u8]) -> usize {
    let count = |block: &[u8]| {
        block
            .iter()
            .map(|byte| u8::from(byte.is_ascii_control()))
            .sum::<u8>()
    };
    bytes.chunks(224).map(|block| usize::from(count(block))).sum()
}

/// Value in the `rest` after a name. RFC 9112 §5.1 demands that blanks before the colon are refused in requests and removed from
/// responses.
#[cold]
fn irregular_value(rest: &[u8], role: MessageKind) -> Option<&[u8]> {
    let rest = if role == MessageKind::Response {
        trim(rest)
    } else {
        rest
    };
    rest.strip_prefix(b":").map(trim)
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
