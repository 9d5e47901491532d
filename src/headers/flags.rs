//! Kinds of headers that the proxy treats specially. A name is classified once, so later questions are tests of a bit.

use crate::spelling::letters;

/// Set of kinds of headers. A name has at most one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderFlags(u32);

impl HeaderFlags {
    /// An ordinary header.
    pub const NONE: Self = Self(0);
    /// `connection`.
    pub const CONNECTION: Self = Self(1);
    /// `content-length`.
    pub const CONTENT_LENGTH: Self = Self(1 << 1);
    /// `date`.
    pub const DATE: Self = Self(1 << 2);
    /// `expect`.
    pub const EXPECT: Self = Self(1 << 3);
    /// `host`.
    pub const HOST: Self = Self(1 << 4);
    /// `keep-alive`.
    pub const KEEP_ALIVE: Self = Self(1 << 5);
    /// `proxy-connection`.
    pub(crate) const PROXY_CONNECTION: Self = Self(1 << 6);
    /// `te`.
    pub const TE: Self = Self(1 << 7);
    /// `transfer-encoding`.
    pub const TRANSFER_ENCODING: Self = Self(1 << 8);
    /// `upgrade`.
    pub const UPGRADE: Self = Self(1 << 9);
    /// `proxy-authorization`, `proxy-authenticate` or `http2-settings`.
    pub const FOR_PROXY: Self = Self(1 << 10);
    /// `traceparent` or `tracestate`.
    pub const TRACE: Self = Self(1 << 11);
    /// `grpc-status` or `grpc-timeout`.
    pub const GRPC: Self = Self(1 << 12);
    /// `x-request-id`.
    pub const REQUEST_ID: Self = Self(1 << 13);
    /// `forwarded`, `x-real-ip` or `x-forwarded-*`.
    pub const FORWARDED: Self = Self(1 << 14);
    /// `x-bellwether-*`.
    pub const OURS: Self = Self(1 << 15);
    /// `x-envoy-*`.
    pub const ENVOY: Self = Self(1 << 16);
    /// A name such as `x_forwarded_for`: a service could take it for a header that this proxy writes or removes
    /// ([`crate::spelling`]).
    pub const DISGUISED: Self = Self(1 << 17);
    /// `authorization`.
    pub const AUTHORIZATION: Self = Self(1 << 18);

    /// Headers that manage an HTTP/1.1 connection. Each connection writes its own, and HTTP/2 forbids them (RFC 9113 §8.2.2).
    pub const OF_CONNECTION: Self = Self::CONNECTION
        .or(Self::KEEP_ALIVE)
        .or(Self::PROXY_CONNECTION)
        .or(Self::TRANSFER_ENCODING)
        .or(Self::UPGRADE);

    /// True if the sets have a kind in common.
    pub const fn any(self, of: Self) -> bool {
        self.0 & of.0 != 0
    }

    /// Combines two sets.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Kind of a valid name, in any case. Inlined, so that a constant name costs nothing.
    #[inline(always)]
    pub fn of(name: &[u8]) -> Self {
        let Some(first) = name.first() else {
            return Self::NONE;
        };
        match (first | LOWER, name.len()) {
            (b'a', 13) if begins(name, b"authorization") => Self::AUTHORIZATION,
            (b'c', 10) if begins(name, b"connection") => Self::CONNECTION,
            (b'c', 14) if begins(name, b"content-length") => Self::CONTENT_LENGTH,
            (b'd', 4) if begins(name, b"date") => Self::DATE,
            (b'e', 6) if begins(name, b"expect") => Self::EXPECT,
            (b'f', 9) if begins(name, b"forwarded") => Self::FORWARDED,
            (b'g', 11) if begins(name, b"grpc-status") => Self::GRPC,
            (b'g', 12) if begins(name, b"grpc-timeout") => Self::GRPC,
            (b'h', 4) if begins(name, b"host") => Self::HOST,
            (b'h', 14) if begins(name, b"http2-settings") => Self::FOR_PROXY,
            (b'k', 10) if begins(name, b"keep-alive") => Self::KEEP_ALIVE,
            (b'p', 16) if begins(name, b"proxy-connection") => Self::PROXY_CONNECTION,
            (b'p', 18) if begins(name, b"proxy-authenticate") => Self::FOR_PROXY,
            (b'p', 19) if begins(name, b"proxy-authorization") => Self::FOR_PROXY,
            (b't', 2) if begins(name, b"te") => Self::TE,
            (b't', 10) if begins(name, b"tracestate") => Self::TRACE,
            (b't', 11) if begins(name, b"traceparent") => Self::TRACE,
            (b't', 17) if begins(name, b"transfer-encoding") => Self::TRANSFER_ENCODING,
            (b'u', 7) if begins(name, b"upgrade") => Self::UPGRADE,
            (b'x', 8..) => match Self::of_reserved(name) {
                Self::NONE if begins(name, b"x-envoy-") => Self::ENVOY,
                Self::NONE => Self::of_disguised(name),
                kind => kind,
            },
            // Lengths of the names above that have a dash.
            (b'c' | b'h', 14) | (b'g', 11 | 12) | (b'k', 10) | (b'p', 16 | 18 | 19) | (b't', 17) => {
                Self::of_disguised(name)
            }
            _ => Self::NONE,
        }
    }

    /// Kind of a name that only this proxy and trusted peers may write.
    #[inline(always)]
    fn of_reserved(name: &[u8]) -> Self {
        match name.len() {
            _ if begins(name, b"x-forwarded-") => Self::FORWARDED,
            _ if begins(name, b"x-bellwether-") => Self::OURS,
            9 if begins(name, b"x-real-ip") => Self::FORWARDED,
            12 if begins(name, b"x-request-id") => Self::REQUEST_ID,
            _ => Self::NONE,
        }
    }

    #[inline(never)]
    fn of_disguised(name: &[u8]) -> Self {
        if name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
        {
            return Self::NONE;
        }
        let dashed: Vec<u8> = letters(name).collect();
        match Self::of(&dashed) {
            Self::NONE | Self::ENVOY => Self::NONE,
            _ => Self::DISGUISED,
        }
    }
}

/// Bit that makes a letter lower case. Digits and `-` have it, and no other byte of a name becomes one of them by it.
const LOWER: u8 = 0x20;

/// True if a name begins with these lower-case letters, digits and dashes, in any case. Compares eight bytes at a time.
#[inline(always)]
fn begins<const N: usize>(name: &[u8], start: &[u8; N]) -> bool {
    const { assert!(N <= 24, "three words cover the name") };
    let last = N.saturating_sub(8);
    let Some(name) = name.first_chunk::<N>() else {
        return false;
    };
    word(name, 0) == word(start, 0)
        && word(name, last.min(8)) == word(start, last.min(8))
        && word(name, last) == word(start, last)
}

/// Up to eight bytes from `at` on, in lower case.
#[inline(always)]
fn word<const N: usize>(bytes: &[u8; N], at: usize) -> u64 {
    let mut word = [0; 8];
    word[..N.min(8)].copy_from_slice(&bytes[at..at + N.min(8)]);
    u64::from_ne_bytes(word) | u64::from_ne_bytes([LOWER; 8])
}
