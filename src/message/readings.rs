//! Readings of a path: the paths that common servers make of it.
//!
//! RFC 3986 says that `/a%2Fb`, `/a;x/b`, `/a//b` and `/a/b` are four paths. Object stores and GitLab agree, while nginx, WSGI
//! and servlet containers each serve some of them as `/a/b`. The proxy does not know which kind it forwards to, so whatever
//! decides about a path looks at all its readings.
//!
//! Invariant: no reading of a path that [`super::path::normalise`] accepts has a dot segment.

use super::path::{escape, is_plain_byte};
use percent_encoding::percent_encode_byte;

/// Greatest number of readings about which a login service is asked.
pub const MAX_FOR_LOGIN: usize = 16;

/// One thing that a server may do to a path; none if it changes nothing.
type Step = fn(&str) -> Option<String>;

/// Steps in the order in which servers take them. A server takes at most one of each row, so there are fewer than 80 readings.
const STEPS: [&[Step]; 5] = [
    &[behind_host],
    &[without_parameters],
    &[
        |path| decoded(path, Decoding::InSegments),
        |path| decoded(path, Decoding::Slashes),
        |path| decoded(path, Decoding::Backslashes),
        |path| decoded(path, Decoding::Twice),
    ],
    &[without_parameters],
    &[merged],
];

/// All other readings of a path that is normalised, except that it may have doubled slashes.
pub fn of(path: &str) -> Vec<String> {
    if signs(path).next().is_none() && !path.contains("//") {
        return Vec::new();
    }
    let mut all = vec![path.to_owned()];
    for row in STEPS {
        for earlier in 0..all.len() {
            for step in row {
                let reading = step(&all[earlier]).filter(|reading| !all.contains(reading));
                all.extend(reading);
            }
        }
    }
    all.remove(0);
    all
}

/// Semicolons and escapes that give a path further readings, with their positions.
pub fn signs(path: &str) -> impl Iterator<Item = (usize, &str)> {
    path.match_indices([';', '%']).filter_map(|(at, sign)| {
        if sign == ";" {
            return Some((at, sign));
        }
        let (byte, _) = escape(&path.as_bytes()[at + 1..])?;
        (is_plain_byte(byte) || matches!(byte, b'\\' | b'%')).then(|| (at, &path[at..at + 3]))
    })
}

/// Path with all its escapes of reserved characters decoded, as nginx and WSGI read it; none if it has none.
pub fn unescaped(path: &str) -> Option<String> {
    let path = decoded(path, Decoding::Slashes)?;
    Some(merged(&path).unwrap_or(path))
}

/// True if a reading has only decoded escapes within the segments of the path.
pub fn keeps_segments(path: &str, reading: &str) -> bool {
    decoded(path, Decoding::InSegments).is_some_and(|decoded| decoded == reading)
}

/// URL parsers take the segment after two leading slashes for a host.
fn behind_host(path: &str) -> Option<String> {
    let host = path.strip_prefix("//")?.trim_start_matches('/');
    Some(host.find('/').map_or("/", |at| &host[at..]).to_owned())
}

/// Servlet containers ignore the rest of a segment from a semicolon on.
fn without_parameters(path: &str) -> Option<String> {
    path.contains(';').then(|| {
        let names = path
            .split('/')
            .map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name));
        names.collect::<Vec<_>>().join("/")
    })
}

fn merged(path: &str) -> Option<String> {
    path.contains("//").then(|| {
        let mut previous = None;
        path.chars()
            .filter(|&next| previous.replace(next) != Some('/') || next != '/')
            .collect()
    })
}

/// Extent to which a server decodes escapes. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Decoding {
    /// After splitting the path into segments.
    InSegments,
    /// Before splitting it.
    Slashes,
    /// With a backslash as a slash, as on Windows.
    Backslashes,
    /// Once in the server and once in the application.
    Twice,
}

/// Decodes the escapes of those characters that a normalised path may also contain as they are.
fn decoded(path: &str, extent: Decoding) -> Option<String> {
    let mut out = String::with_capacity(path.len());
    let mut parts = path.split('%');
    out.extend(parts.next());
    for part in parts {
        let (byte, rest) = match escape(part.as_bytes()) {
            Some((b'%', rest)) if extent == Decoding::Twice => escape(rest).unwrap_or((b'%', rest)),
            Some(found) => found,
            None => (b'%', part.as_bytes()),
        };
        match byte {
            b'\\' if extent >= Decoding::Backslashes => out.push('/'),
            b'/' if extent < Decoding::Slashes => out.push_str(percent_encode_byte(byte)),
            _ if is_plain_byte(byte) => out.push(char::from(byte)),
            _ => out.push_str(percent_encode_byte(byte)),
        }
        out.push_str(&part[part.len() - rest.len()..]);
    }
    (out != path).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::super::path::normalise;
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_path_is_read_as_each_kind_of_server_reads_it() {
        for (path, readings) in [
            ("/a/caf%C3%A9%20%3F", &[][..]),
            ("/50%25-off", &[]),
            ("/a//b", &["/a/b"]),
            ("//host//admin", &["//admin", "/host/admin", "/admin"]),
            ("///host", &["/", "/host"]),
            ("/a%2Fb%3Ac", &["/a%2Fb:c", "/a/b:c"]),
            ("/a%5Cb", &["/a/b"]),
            ("/%2561%252fb", &["/a/b"]),
            ("/;x/a;y", &["//a", "/a"]),
            ("/a%3Bx/b", &["/a;x/b", "/a/b"]),
            ("/a;x%2Fb/c", &["/a/c", "/a;x/b/c", "/a/b/c"]),
        ] {
            assert_eq!(of(path), readings, "{path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn no_reading_has_a_dot_segment(path in "/([a./;%]|%2[eF5]|%5C|%3B|%252[eF]|%253B|%255c|2e){0,10}") {
            for reading in normalise(&path).map(|path| of(&path)).unwrap_or_default() {
                prop_assert!(!reading.split('/').any(|segment| matches!(segment, "." | "..")), "{reading}");
            }
        }
    }
}
