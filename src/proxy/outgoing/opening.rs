//! The host that the first bytes of a connection name, in a TLS hello or in the head of an HTTP/1 request. Pure.

use bellwether_core::egress::host_name;
use bellwether_net::tls::{NameProgress, server_name_in};

/// Most bytes of a request that are searched for its host. Clients send that header first.
const MAX_HEAD: usize = 16 << 10;
const METHODS: [&[u8]; 8] = [
    b"GET ",
    b"POST ",
    b"PUT ",
    b"HEAD ",
    b"DELETE ",
    b"PATCH ",
    b"OPTIONS ",
    b"CONNECT ",
];

/// What the first bytes are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Opening {
    /// More bytes could still show a name.
    Incomplete,
    Http(Option<Box<str>>),
    /// TLS, or an unknown protocol.
    Other(Option<Box<str>>),
}

impl Opening {
    pub(super) fn of(bytes: &[u8]) -> Self {
        if METHODS.iter().any(|method| bytes.starts_with(method)) {
            return of_request(bytes);
        }
        match server_name_in(bytes) {
            NameProgress::NeedsMore => Self::Incomplete,
            NameProgress::Done(name) => Self::Other(name.as_deref().and_then(host_name)),
        }
    }

    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Http(name) | Self::Other(name) => name.as_deref(),
            Self::Incomplete => None,
        }
    }
}

fn of_request(bytes: &[u8]) -> Opening {
    let head = &bytes[..bytes.len().min(MAX_HEAD)];
    let lines = head
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| line.ends_with(b"\n"));
    for (index, line) in lines.map(<[u8]>::trim_ascii).enumerate() {
        match line.split_at_checked(5) {
            // Redis has a command `GET` too.
            _ if index == 0 && !line.ends_with(b" HTTP/1.1") && !line.ends_with(b" HTTP/1.0") => {
                return Opening::Other(None);
            }
            _ if index == 0 && is_for_proxy(line) => return Opening::Http(None),
            _ if line.is_empty() => return Opening::Http(None),
            Some((name, value)) if name.eq_ignore_ascii_case(b"host:") => {
                return Opening::Http(name_in_authority(value.trim_ascii()));
            }
            Some(_) | None => {}
        }
    }
    match bytes.len() < MAX_HEAD {
        true => Opening::Incomplete,
        false => Opening::Other(None),
    }
}

/// A request to a forward proxy has a host in its first line. That host is not the one to which the client has connected.
fn is_for_proxy(request_line: &[u8]) -> bool {
    let target = request_line.split(|byte| *byte == b' ').nth(1);
    !matches!(target, Some([b'/', ..] | b"*"))
}

/// The name in the value of `Host`; none if that is an address.
pub(super) fn name_in_authority(authority: &[u8]) -> Option<Box<str>> {
    host_name(str::from_utf8(authority).ok()?.split(':').next()?)
}

#[cfg(test)]
mod tests {
    use bellwether_core::Prng;

    use super::*;

    const REQUEST: &[u8] =
        b"POST /a HTTP/1.1\r\nX-Host: b.example\r\nHOST: Pay.Example.:8000\r\n\r\nhost: c.example\r\n";

    #[test]
    fn a_request_is_named_by_its_host_header() {
        let named = Opening::Http(Some("pay.example".into()));
        assert_eq!(Opening::of(REQUEST), named);
        for length in 5..REQUEST.len() {
            assert!(
                [&Opening::Incomplete, &named].contains(&&Opening::of(&REQUEST[..length])),
                "{length}"
            );
        }
        assert_eq!(
            Opening::of(b"GET / HTTP/1.1\r\nhost: 192.0.2.1\r\n"),
            Opening::Http(None)
        );
        assert_eq!(
            Opening::of(b"GET / HTTP/1.0\r\n\r\nhost: a.example\r\n"),
            Opening::Http(None)
        );
        assert_eq!(Opening::of(b"GET key\r\n"), Opening::Other(None));
        assert_eq!(Opening::of(b"?"), Opening::Other(None));
    }

    #[test]
    fn a_forward_proxy_is_not_named_after_the_host_behind_it() {
        for (start, name) in [
            ("CONNECT a.example:443", None),
            ("GET http://a.example/", None),
            ("GET /?to=http://b.example/", Some("a.example")),
            ("OPTIONS *", Some("a.example")),
        ] {
            let request = format!("{start} HTTP/1.1\r\nhost: a.example\r\n\r\n");
            assert_eq!(
                Opening::of(request.as_bytes()),
                Opening::Http(name.map(Box::from))
            );
        }
    }

    #[test]
    fn damaged_requests_give_only_plain_names() {
        let mut rng = Prng::new(1);
        for _ in 0..20_000 {
            let mut bytes = REQUEST.to_vec();
            for _ in 0..3 {
                bytes[rng.next_u64() as usize % REQUEST.len()] = rng.next_u64() as u8;
            }
            if let Some(name) = Opening::of(&bytes).name() {
                assert_eq!(host_name(name).as_deref(), Some(name));
            }
        }
    }
}
