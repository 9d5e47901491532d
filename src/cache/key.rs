//! The key of a response.
//!
//! A key holds its parts in full, since a collision of hashes would give one user's response to another. It begins with the URL,
//! so that a write finds the entries of all routes, clusters and variants of that URL next to each other:
//!
//! ```text
//! host LF target LF   (length part)*   END   selector of the variant
//! ```

use smallvec::SmallVec;

pub(crate) type KeyBytes = SmallVec<[u8; 256]>;

/// Follows the last part of a variant's key. No part has this length.
pub(crate) const END: [u8; 4] = [0xff; 4];

#[derive(Debug, Clone)]
pub struct Key {
    pub(crate) bytes: KeyBytes,
    /// A hash of the URL alone.
    pub(crate) hash: u64,
}

impl Key {
    /// What the keys of one URL begin with. It has neither scheme nor port, so a write invalidates all of them.
    #[must_use]
    #[inline]
    pub fn of_url(authority: &str, target: &str) -> Self {
        let mut bytes = KeyBytes::new();
        bytes.extend_from_slice(without_port(authority).as_bytes());
        bytes.make_ascii_lowercase();
        bytes.push(b'\n');
        bytes.extend_from_slice(target.as_bytes());
        bytes.push(b'\n');
        let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
        Self { bytes, hash }
    }

    /// Adds the parts that every key has, and that [`KeyParts`] reads. `version` tells the route's configurations apart.
    #[inline]
    pub fn add_route(&mut self, route: &str, version: u64, cluster: &str) {
        self.add(route.as_bytes());
        self.add(&version.to_le_bytes());
        self.add(cluster.as_bytes());
    }

    /// Adds something else on which the response may depend.
    #[inline]
    pub fn add(&mut self, part: &[u8]) {
        // The limits on the size of a request head keep a part far below 4 GiB.
        self.bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(part);
    }
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

/// The parts of a stored key by which entries are purged.
#[derive(Debug, Clone, Copy)]
pub struct KeyParts<'a> {
    host: &'a [u8],
    target: &'a [u8],
    pub route: &'a str,
    pub version: u64,
    pub cluster: &'a str,
}

impl<'a> KeyParts<'a> {
    pub(crate) fn of(key: &'a [u8]) -> Option<Self> {
        let mut lines = key.splitn(3, |byte| *byte == b'\n');
        let (host, target, mut rest) = (lines.next()?, lines.next()?, lines.next()?);
        let mut part = || {
            let (length, after) = rest.split_first_chunk()?;
            let (part, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(part)
        };
        Some(Self {
            host,
            target,
            route: str::from_utf8(part()?).ok()?,
            version: u64::from_le_bytes(part()?.try_into().ok()?),
            cluster: str::from_utf8(part()?).ok()?,
        })
    }
}

/// The beginning of the URLs that an operator wants to purge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UrlPrefix {
    /// None for all hosts.
    host: Option<String>,
    target: String,
}

impl UrlPrefix {
    /// Parses `https://host/path`, or `/path` for all hosts.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.contains(|letter: char| letter.is_whitespace() || letter.is_control() || letter == '#') {
            return None;
        }
        if text.starts_with('/') {
            return Some(Self {
                host: None,
                target: text.to_owned(),
            });
        }
        let rest = text
            .strip_prefix("https://")
            .or_else(|| text.strip_prefix("http://"))?;
        let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let host = without_port(authority);
        (!host.is_empty() && !host.contains(['?', '@', '*'])).then(|| Self {
            host: Some(host.to_ascii_lowercase()),
            target: target.to_owned(),
        })
    }

    #[must_use]
    pub fn matches(&self, key: &KeyParts<'_>) -> bool {
        self.host.as_ref().is_none_or(|host| host.as_bytes() == key.host)
            && key.target.starts_with(self.target.as_bytes())
    }
}
