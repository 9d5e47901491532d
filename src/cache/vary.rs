//! `Vary`: the request headers on which a response depends (RFC 9111 §4.1).

use std::net::IpAddr;
use std::sync::Arc;

use bellwether_headers::Headers;
use bellwether_telemetry::NotStored;

use crate::directives::{elements, is_token};
use crate::key::KeyBytes;

/// More names than this make each lookup slow, and a hit unlikely.
const MAX_NAMES: usize = 32;

/// Names in lower case and in alphabetical order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Vary(Box<[Box<[u8]>]>);

/// The parts of a request by which a variant is selected.
#[derive(Debug, Clone, Copy)]
pub struct Selecting<'a> {
    pub headers: &'a Headers,
    /// The address that the proxy will add to the forwarding headers.
    pub peer: IpAddr,
}

impl Vary {
    /// None for a response that suits every request.
    pub(crate) fn of(response: &Headers) -> Result<Option<Arc<Self>>, NotStored> {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        for name in response
            .get_all("vary")
            .flat_map(|line| elements(line.as_bytes()))
        {
            if !is_token(name) {
                return Err(NotStored::Malformed);
            }
            // The proxy gives each request an ID of its own.
            if name == b"*" || name.eq_ignore_ascii_case(b"x-request-id") {
                return Err(NotStored::Vary);
            }
            names.push(name.to_ascii_lowercase().into());
        }
        // Services forget to say so, and a client that cannot decode the body would get it.
        if response.contains_key("content-encoding") {
            names.push(b"accept-encoding"[..].into());
        }
        names.sort_unstable();
        names.dedup();
        if names.len() > MAX_NAMES {
            return Err(NotStored::Vary);
        }
        Ok((!names.is_empty()).then(|| Arc::new(Self(names.into()))))
    }

    pub(crate) fn size(&self) -> usize {
        self.0.iter().map(|name| name.len() + 32).sum()
    }

    /// Appends bytes that are equal for two requests only if the same response suits both. No header contains a line feed, so
    /// that can separate the parts.
    pub(crate) fn write_selector(&self, request: &Selecting<'_>, out: &mut KeyBytes) {
        for name in &self.0 {
            out.push(b'\n');
            out.extend_from_slice(name);
            let mut separator = b':';
            for line in request.headers.lines() {
                if line.name.eq_ignore_ascii_case(name) {
                    out.push(std::mem::replace(&mut separator, b','));
                    write_value(name, line.value.as_bytes(), out);
                } else if is_other_spelling(line.name, name) {
                    out.extend_from_slice(b"\n:");
                    out.extend_from_slice(line.value.as_bytes());
                    out.extend_from_slice(b"\n:");
                }
            }
            if matches!(&**name, b"x-forwarded-for" | b"forwarded") {
                out.extend_from_slice(format!("\n@{}", request.peer).as_bytes());
            }
        }
    }
}

/// True for `Accept_Language` beside `accept-language`, which many application servers cannot tell apart.
fn is_other_spelling(sent: &[u8], name: &[u8]) -> bool {
    let is_alike = |(a, b): (&u8, &u8)| {
        a.eq_ignore_ascii_case(b) || !(a.is_ascii_alphanumeric() || b.is_ascii_alphanumeric())
    };
    sent.len() == name.len() && sent.iter().zip(name).all(is_alike)
}

/// Leaves out the blanks around commas, which any proxy may add when it joins lines (RFC 9110 §5.3).
fn write_value(name: &[u8], value: &[u8], out: &mut KeyBytes) {
    if matches!(name, b"cookie" | b"authorization" | b"user-agent") {
        return out.extend_from_slice(value);
    }
    let start = out.len();
    for element in elements(value) {
        if out.len() > start {
            out.push(b',');
        }
        out.extend_from_slice(element);
    }
    if matches!(name, b"accept-encoding" | b"accept-language") {
        out[start..].make_ascii_lowercase();
    }
}
