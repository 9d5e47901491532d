//! The cookies that keep a client at one endpoint, and on one side of a weighted split.
//!
//! The value of the first is `1.EXPIRY.INDEX.SIGNATURE`. The signature covers the cookie's name, the expiry and the endpoint's address,
//! so the cookie does not show the address. With configured keys, a client can also neither test a guess of it, nor choose an
//! endpoint, nor stay longer. The index only saves a search.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bellwether_headers::cookie;
use http::HeaderValue;

use super::cookie::CookieScope;
use super::session::Keyring;

/// Bytes of the signature.
const SIGNATURE: usize = 12;

/// Sticky settings of a cluster.
#[derive(Debug, PartialEq)]
pub struct StickyCookie {
    /// Name of the cookie.
    pub name: String,
    /// Lifetime in seconds.
    pub ttl: u64,
}

/// Endpoint that a valid cookie names.
#[derive(Debug, Clone, Copy)]
pub struct StickyEndpoint {
    /// Index in the cluster.
    pub index: usize,
    /// True if half of the lifetime is over, or if index or signing key have changed.
    pub needs_renewal: bool,
}

impl StickyCookie {
    fn signed_text(&self, expiry: u64, address: &str) -> String {
        format!("sticky {} {expiry} {address}", self.name)
    }

    /// Finds the endpoint in the `Cookie` lines of a request. `now` is in seconds since 1970.
    pub fn read(
        &self,
        lines: &[HeaderValue],
        addresses: impl Iterator<Item = impl AsRef<str>> + Clone,
        keys: &Keyring,
        now: u64,
    ) -> Option<StickyEndpoint> {
        let mut pairs = lines.iter().flat_map(|line| cookie::pairs(line.as_bytes()));
        let value = pairs.find_map(|pair| cookie::value(pair, &self.name)?.strip_prefix(b"1."))?;
        let mut parts = std::str::from_utf8(value).ok()?.split('.');
        let expiry: u64 = parts.next()?.parse().ok()?;
        let left = expiry.checked_sub(now)?;
        let hint: usize = parts.next()?.parse().ok()?;
        let signature = BASE64_URL_SAFE_NO_PAD.decode(parts.next()?).ok()?;
        let hinted = addresses.clone().nth(hint).map(|address| (hint, address));
        hinted
            .into_iter()
            .chain(addresses.enumerate())
            .find_map(|(index, address)| {
                let text = self.signed_text(expiry, address.as_ref());
                let key = keys.signatures(&text).position(|tag| {
                    verify_slices_are_equal(&tag.as_ref()[..SIGNATURE], &signature).is_ok()
                })?;
                let needs_renewal = index != hint || key > 0 || left <= self.ttl / 2;
                Some(StickyEndpoint { index, needs_renewal })
            })
    }

    /// Value of `Set-Cookie` for an endpoint; none without a key.
    pub fn issue(
        &self,
        index: usize,
        address: &str,
        keys: &Keyring,
        now: u64,
        scope: CookieScope,
    ) -> Option<HeaderValue> {
        let Self { name, ttl } = self;
        let expiry = now.saturating_add(*ttl);
        let tag = keys.signatures(&self.signed_text(expiry, address)).next()?;
        let signature = BASE64_URL_SAFE_NO_PAD.encode(&tag.as_ref()[..SIGNATURE]);
        scope.set_cookie(name, &format!("1.{expiry}.{index}.{signature}"), *ttl)
    }
}

/// A client's random number, which is its key in every split between sticky clusters.
///
/// The cookies for endpoints cannot say where a client belongs, because it also has those of clusters that it has left, or that
/// other routes lead to. The number is too small to identify anybody.
#[derive(Debug, Clone, Copy)]
pub struct Lot(u16);

impl Lot {
    const COOKIE: &str = "__bellwether_split";
    /// A year. The cookie is never renewed, so it has to outlast the sessions.
    const SECONDS: u64 = 365 * 24 * 3600;

    /// The lot for a random number.
    #[must_use]
    pub const fn new(draw: u64) -> Self {
        Self((draw >> 48) as u16)
    }

    /// Finds the lot in the `Cookie` lines of a request.
    #[must_use]
    pub fn read(lines: &[HeaderValue]) -> Option<Self> {
        let mut pairs = lines.iter().flat_map(|line| cookie::pairs(line.as_bytes()));
        let value = pairs.find_map(|pair| cookie::value(pair, Self::COOKIE))?;
        std::str::from_utf8(value).ok()?.parse().ok().map(Self)
    }

    /// Value of `Set-Cookie`.
    #[must_use]
    pub fn issue(self, scope: CookieScope) -> Option<HeaderValue> {
        scope.set_cookie(Self::COOKIE, &self.0.to_string(), Self::SECONDS)
    }

    /// Key for the split.
    #[must_use]
    pub fn key(self) -> u64 {
        self.0.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 2] = ["10.0.0.1:80", "10.0.0.2:80"];

    /// The endpoint that a proxy with `keys` finds in a cookie of `signer` for the second one, and whether it renews the cookie.
    fn read(signer: &Keyring, keys: &Keyring) -> Option<(usize, bool)> {
        let cookie = StickyCookie {
            name: "e".to_owned(),
            ttl: 100,
        };
        let text = cookie.signed_text(100, ADDRESSES[1]);
        let tag = signer.signatures(&text).next().unwrap();
        let signature = BASE64_URL_SAFE_NO_PAD.encode(&tag.as_ref()[..SIGNATURE]);
        let line = HeaderValue::try_from(format!("e=1.100.1.{signature}")).unwrap();
        let found = cookie.read(&[line], ADDRESSES.iter(), keys, 0)?;
        Some((found.index, found.needs_renewal))
    }

    #[test]
    fn only_configured_keys_tie_a_cookie_to_certain_proxies() {
        let unconfigured = |secret: &str| Keyring::unconfigured(Some(secret.as_bytes()));
        assert_eq!(read(&unconfigured("a"), &unconfigured("b")), Some((1, false)));
        assert_eq!(read(&unconfigured("a"), &Keyring::new(["a"])), None);
        // A cookie with the proxy's own key keeps its endpoint, and is replaced by one that all proxies accept.
        assert_eq!(read(&Keyring::new(["a"]), &unconfigured("a")), Some((1, true)));
    }
}
