//! Description of an invalid response head, for operators: the line at fault and what is wrong with it.
//!
//! Invariant: the text is printable ASCII of bounded length, and contains no header value except those about framing. A line
//! that is no header may be a piece of a cookie or of a body, so it is named by its place.

use bellwether_headers::is_token;
use bytes::BytesMut;
use http::Method;

use super::head::{self, HeadError, HeadLimits};

/// Greatest number of bytes that are quoted.
const QUOTED: usize = 40;

/// Describes why `received`, which begins with a response head, was refused with `error`.
#[cold]
pub(super) fn describe(received: &[u8], error: HeadError, limits: &HeadLimits) -> String {
    let what = format!("{}: {error}", error.name());
    match error {
        HeadError::BadVersion if !received.starts_with(b"HTTP/") => {
            let likely = match received {
                [0, ..] => "; it looks like HTTP/2, which needs `protocol: http2`",
                [0x15 | 0x16, 3, ..] => "; it looks like TLS, which needs `tls`",
                _ => "",
            };
            format!(
                "{}: the response does not begin with `HTTP/`{likely}",
                error.name()
            )
        }
        HeadError::HeadTooLarge => format!("{what} of {} bytes", limits.head_bytes),
        HeadError::TooManyHeaders => format!("{what} of {}", limits.headers),
        _ => match place(received, error, limits) {
            Some(place) => format!("{what}, in {place}"),
            None => what,
        },
    }
}

/// Names the line with which the head becomes invalid. The parser itself decides that, so the two cannot disagree.
fn place(received: &[u8], error: HeadError, limits: &HeadLimits) -> Option<String> {
    let received = &received[..received.len().min(limits.head_bytes)];
    let lines = received.split(|&byte| byte == b'\n');
    let lines: Vec<&[u8]> = lines
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        .take_while(|line| !line.is_empty())
        .take(limits.headers + 1)
        .collect();
    let is_valid = |count: &usize| {
        let mut start = BytesMut::from(&lines[..*count].join(&b"\r\n"[..])[..]);
        start.extend_from_slice(b"\r\n\r\n");
        head::parse_response(&mut start, limits, &mut 0, &Method::GET) != Err(error)
    };
    let index = Vec::from_iter(1..=lines.len()).partition_point(is_valid);
    let line = *lines.get(index)?;
    let number = index + 1;
    if index == 0 {
        let line = line.split(|&byte| byte == b'\r').next()?;
        return Some(format!("line 1, {}", quoted(line)));
    }
    let name = name_of(line).filter(|_| error != HeadError::ObsFold);
    Some(match (name, name_of(lines[index - 1])) {
        (Some(name), _) if is_about_framing(name) && error != HeadError::BareCr => {
            format!("line {number}, {}", quoted(line))
        }
        (Some(name), _) => format!("line {number}, header {}", quoted(name)),
        (None, Some(before)) if index > 1 => format!("line {number}, after the header {}", quoted(before)),
        (None, _) => format!("line {number}"),
    })
}

/// The text before the colon, if it resembles a name. A line without a colon after its name may have one in its value.
fn name_of(line: &[u8]) -> Option<&[u8]> {
    let name = &line[..line.iter().position(|&byte| byte == b':')?];
    let is_of_value = |byte: &u8| b"=;,\"{".contains(byte);
    let has_digits = name.iter().any(u8::is_ascii_digit);
    let is_plain = name.iter().all(|&byte| is_token(byte)) || !has_digits;
    (is_plain && !name.iter().any(is_of_value)).then_some(name)
}

fn is_about_framing(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"content-length") || name.eq_ignore_ascii_case(b"transfer-encoding")
}

fn quoted(text: &[u8]) -> String {
    let more = if text.len() > QUOTED { "..." } else { "" };
    format!("`{}{more}`", text[..text.len().min(QUOTED)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(response: &str) -> String {
        let limits = HeadLimits::default();
        let mut received = BytesMut::from(response);
        let error = head::parse_response(&mut received, &limits, &mut 0, &Method::GET).unwrap_err();
        describe(&received, error, &limits)
    }

    #[test]
    fn the_line_at_fault_is_named_and_no_secret_is() {
        for (line, place) in [
            ("X Powered By: secret", "line 3, header `X Powered By`"),
            ("X-\u{e4}\x1b: secret", "line 3, header `X-\\xc3\\xa4\\x1b`"),
            ("X-Key: secret\0", "line 3, header `X-Key`"),
            ("X-Key: a\rsecret", "line 3, header `X-Key`"),
            (" secret: more", "line 3, after the header `Set-Cookie`"),
            ("secret", "line 3, after the header `Set-Cookie`"),
            (
                "Set-Cookie a=secret; Expires=07:28",
                "line 3, after the header `Set-Cookie`",
            ),
            ("Content-Length: 1, 2", "line 3, `Content-Length: 1, 2`"),
            (
                "Content-Length: 1\r\nContent-Length: 2",
                "line 4, `Content-Length: 2`",
            ),
        ] {
            let response = format!("HTTP/1.1 200 OK\r\nSet-Cookie: a=secret\r\n{line}\r\nA: b\r\n\r\nsecret");
            for response in [response.replace("\r\n", "\n"), response] {
                let text = described(&response);
                assert!(text.ends_with(place) && !text.contains("secret"), "{text}");
            }
        }
    }

    #[test]
    fn a_first_line_is_quoted_only_if_it_is_meant_as_a_status_line() {
        assert!(described("HTTP/1.1 20 OK\r\n\r\n").ends_with("line 1, `HTTP/1.1 20 OK`"));
        assert!(described("secret\r\n\r\n").ends_with("does not begin with `HTTP/`"));
        assert!(described("\0\0\0\x04\0\0\0\0\0").contains("protocol: http2"));
    }
}
