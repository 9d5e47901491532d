//! Session tokens: in a cookie per cluster, or in `x-bellwether-session`.
//!
//! The content of a token is defined by [`bellwether_consistency::group::token`]; here tokens are signed, and accepted only with a valid
//! signature. All proxies of a fleet have the same keys and accept each other's tokens. The first key signs; the others are
//! previous and future ones, so that keys can be changed without losing a session.
//!
//! There is one cookie per cluster, because two responses that arrive at the same time overwrite each other's cookies: the
//! response of one cluster must not undo that of another.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac, rand};
use bellwether_consistency::group::token::{DOMAIN, GroupId, MAC, Token, TokenError, seal};
use bellwether_headers::{Headers, ValueRef, cookie};
use http::header::{self, HeaderName, HeaderValue};

use super::cookie::CookieScope;

/// Field for clients that store their token themselves.
pub const SESSION: HeaderName = HeaderName::from_static("x-bellwether-session");

/// Start of the name of a cookie; the name of its cluster follows.
const COOKIE_PREFIX: &str = "__bellwether_s_";

/// Time for which a token is valid, in seconds: long enough for every replica to have caught up or to have been given up.
pub const MAX_AGE: u32 = 3600;

/// Start of the time of tokens, 2024, in seconds since 1970.
const BEGINNING: u64 = 1_704_067_200;

/// Key of sticky cookies where none is configured. Changing it would end all sticky sessions at an upgrade.
const COMMON_KEY: &[u8] = b"bellwether sticky cookie";

/// Keys for the signatures of tokens and sticky cookies.
#[derive(Debug)]
pub struct Keyring {
    /// Keys, the first of which signs.
    keys: Vec<SigningKey>,
    /// Signs sticky cookies instead of the first key, if no other proxy has that one.
    common: Option<hmac::Key>,
}

struct SigningKey {
    /// First byte of a hash of the key, so that all proxies use the same id whatever the order.
    id: u8,
    key: hmac::Key,
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "key {}", self.id)
    }
}

/// Reason why a token is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unbelieved {
    /// The text is not a token.
    Refused(TokenError),
    /// No known key signed the token: it was forged or changed, or is from another fleet, or older than the keys.
    Foreign,
    /// The token is older than [`MAX_AGE`].
    Expired,
}

impl Keyring {
    /// Creates a keyring; the first key signs.
    pub fn new<S: AsRef<[u8]>>(secrets: impl IntoIterator<Item = S>) -> Self {
        let keys = secrets.into_iter().map(|secret| SigningKey {
            id: digest::digest(&digest::SHA256, secret.as_ref()).as_ref()[0],
            key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()),
        });
        Self {
            keys: keys.collect(),
            common: None,
        }
    }

    /// Creates the keyring of a proxy without configured keys. Its own secret signs tokens, which must not be forged. Sticky cookies
    /// must above all be valid at every proxy and after a restart, so their key is the same everywhere.
    pub fn unconfigured(secret: Option<&[u8]>) -> Self {
        Self {
            common: Some(hmac::Key::new(hmac::HMAC_SHA256, COMMON_KEY)),
            ..Self::new(secret)
        }
    }

    /// Generates a random secret, for a proxy without configured keys.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn secret() -> Result<[u8; 32], aws_lc_rs::error::Unspecified> {
        let mut secret = [0; 32];
        rand::fill(&mut secret)?;
        Ok(secret)
    }

    /// Signatures of a text that is not a token, one for each key; the first is that of the signing key.
    pub(crate) fn signatures(&self, text: &str) -> impl Iterator<Item = hmac::Tag> {
        let keys = self.common.iter().chain(self.keys.iter().map(|key| &key.key));
        keys.map(|key| hmac::sign(key, text.as_bytes()))
    }

    /// Encodes and signs a token; `None` without a key. If the token grows too long, entries of the group `own` are the last to
    /// be dropped.
    pub fn seal(&self, mut token: Token, own: GroupId) -> Option<String> {
        let key = self.keys.first()?;
        token.key = key.id;
        let body = token.body(own);
        Some(seal(&body, mac(&key.key, &body)))
    }

    /// Decodes a token and verifies its signature and age. `now` is in [`seconds`].
    ///
    /// # Errors
    /// The reason why the token is not accepted.
    pub(crate) fn open(&self, text: &[u8], now: u32) -> Result<Token, Unbelieved> {
        let signed = Token::decode(text).map_err(Unbelieved::Refused)?;
        let mut known = self.keys.iter().filter(|key| key.id == signed.token.key);
        let is_ours =
            known.any(|key| verify_slices_are_equal(&mac(&key.key, &signed.body), &signed.mac).is_ok());
        if !is_ours {
            return Err(Unbelieved::Foreign);
        }
        if signed.token.is_older_than(MAX_AGE, now) {
            return Err(Unbelieved::Expired);
        }
        Ok(signed.token)
    }
}

/// The last token that was accepted on a connection. A client sends the same one until it sees something new, and the check of its
/// signature is half of what a session costs. Use it with one [`Keyring`] only.
#[derive(Debug, Default)]
pub struct LastToken(Option<Box<(HeaderValue, Token)>>);

impl LastToken {
    /// As [`Keyring::open`].
    ///
    /// # Errors
    /// The reason why the token is not accepted.
    pub fn open(&mut self, keys: &Keyring, text: &HeaderValue, now: u32) -> Result<Token, Unbelieved> {
        // In constant time, because several clients may share the connection.
        if let Some((known, token)) = self.0.as_deref()
            && verify_slices_are_equal(known.as_bytes(), text.as_bytes()).is_ok()
            && !token.is_older_than(MAX_AGE, now)
        {
            return Ok(token.clone());
        }
        let token = keys.open(text.as_bytes(), now)?;
        self.0 = Some(Box::new((text.clone(), token.clone())));
        Ok(token)
    }
}

fn mac(key: &hmac::Key, body: &[u8]) -> [u8; MAC] {
    let mut context = hmac::Context::with_key(key);
    context.update(DOMAIN);
    context.update(body);
    let mut mac = [0; MAC];
    mac.copy_from_slice(&context.sign().as_ref()[..MAC]);
    mac
}

/// Converts the time of day to the time of tokens.
pub fn seconds(since_epoch: std::time::Duration) -> u32 {
    u32::try_from(since_epoch.as_secs().saturating_sub(BEGINNING)).unwrap_or(u32::MAX)
}

/// Removes all tokens for a cluster from a request and returns them, because endpoints do not need them. `has_ours` tells whether
/// the request has any field of this proxy.
pub fn take(headers: &mut Headers, has_ours: bool, cluster: &str) -> Vec<HeaderValue> {
    let mut tokens = Vec::new();
    if has_ours {
        tokens.extend(headers.get_all(SESSION).map(ValueRef::to_value));
        headers.remove(SESSION);
    }
    if !headers.contains_key(header::COOKIE) {
        return tokens;
    }
    let before = tokens.len();
    let pairs = || (headers.get_all(header::COOKIE)).flat_map(|line| cookie::pairs(line.as_bytes()));
    let token_of = |pair| cookie::value(<[u8]>::strip_prefix(pair, COOKIE_PREFIX.as_bytes())?, cluster);
    tokens.extend(pairs().filter_map(token_of).flat_map(HeaderValue::from_bytes));
    if tokens.len() == before {
        return tokens;
    }
    let others: Vec<&[u8]> = pairs()
        .filter(|pair| !pair.is_empty() && token_of(pair).is_none())
        .collect();
    match ValueRef::new(&others.join(&b"; "[..])) {
        Some(others) if !others.is_empty() => headers.insert(header::COOKIE, others),
        _ => headers.remove(header::COOKIE),
    }
    tokens
}

/// Transport of the tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carrier {
    /// Cookies of the client.
    Cookie,
    /// Field that the client copies from each response to its next request.
    Header,
}

/// Writes a token into a response.
pub fn give(headers: &mut Headers, cluster: &str, token: &str, carrier: Carrier, scope: CookieScope) {
    match carrier {
        Carrier::Header => {
            if let Ok(value) = HeaderValue::from_str(token) {
                headers.insert(SESSION, value);
            }
        }
        Carrier::Cookie => {
            let Some(cookie) = scope.set_cookie(&cookie_name(cluster), token, MAX_AGE.into()) else {
                return;
            };
            headers.append(header::SET_COOKIE, cookie);
            // A shared cache must not give one client's session to another (RFC 9111 section 5.2.2.7).
            headers.append(
                header::CACHE_CONTROL,
                HeaderValue::from_static("private=\"set-cookie\""),
            );
        }
    }
}

/// True if a response says that shared caches may keep it (RFC 9111 section 3).
pub fn may_be_shared(response: &Headers) -> bool {
    let mut is_fresh = None;
    for directive in super::list::elements(response, header::CACHE_CONTROL) {
        let (name, value) = directive.split_once('=').unwrap_or((directive, ""));
        let is = |word: &str| name.eq_ignore_ascii_case(word);
        if is("no-store") || (is("private") && value.is_empty()) {
            return false;
        }
        if is("public") || is("max-age") || is("s-maxage") {
            is_fresh = Some(is_fresh == Some(true) || value != "0");
        }
    }
    let expires = || {
        response
            .get(header::EXPIRES)
            .and_then(|date| httpdate::parse_http_date(date.as_str()?).ok())
    };
    is_fresh.unwrap_or_else(|| expires().is_some_and(|date| date > std::time::SystemTime::now()))
}

/// Name of the cookie for a cluster. Cluster names have letters, digits, `-`, `_` and `.`, all of which are allowed in cookie
/// names.
fn cookie_name(cluster: &str) -> String {
    [COOKIE_PREFIX, cluster].concat()
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::token::TokenEntry;
    use bellwether_consistency::group::{Epoch, EpochKind, Lineage, Position};

    use super::*;

    fn token(issued: u32) -> Token {
        let mut token = Token::new(0, issued, *b"abcdef");
        let epoch = Some(Epoch::new(EpochKind::RaftTerm, 4));
        token.see(TokenEntry {
            written: Some(Position::U64(70)),
            ..TokenEntry::new(GroupId::of("db"), Lineage::of("", ""), epoch)
        });
        token
    }

    fn ring(secrets: &[&str]) -> Keyring {
        Keyring::new(secrets)
    }

    #[test]
    fn any_proxy_with_the_key_believes_a_token_and_no_other_does() {
        let text = ring(&["one", "two"])
            .seal(token(1000), GroupId::of("db"))
            .unwrap();
        for same in [&["one"][..], &["three", "one"]] {
            let opened = ring(same).open(text.as_bytes(), 1010).unwrap();
            assert_eq!(opened.groups(), token(1000).groups());
        }
        assert_eq!(
            ring(&["two"]).open(text.as_bytes(), 1010),
            Err(Unbelieved::Foreign)
        );
        let mut forged = text.into_bytes();
        forged[20] = if forged[20] == b'A' { b'B' } else { b'A' };
        assert!(ring(&["one"]).open(&forged, 1010).is_err());
    }

    #[test]
    fn an_old_token_is_not_believed_and_clocks_may_differ() {
        let ring = ring(&["one"]);
        let text = ring.seal(token(10_000), GroupId::of("db")).unwrap();
        assert!(ring.open(text.as_bytes(), 9_000).is_ok());
        assert!(ring.open(text.as_bytes(), 10_000 + MAX_AGE).is_ok());
        assert_eq!(
            ring.open(text.as_bytes(), 10_001 + MAX_AGE),
            Err(Unbelieved::Expired)
        );
    }

    #[test]
    fn a_remembered_token_expires_and_stands_for_no_other() {
        let (keys, mut last) = (ring(&["one"]), LastToken::default());
        let sealed = |keys: &Keyring, issued| keys.seal(token(issued), GroupId::of("db")).unwrap();
        let (first, second) = (sealed(&keys, 1000), sealed(&keys, 1001));
        let foreign = sealed(&ring(&["two"]), 1000);
        for (text, now) in [
            (&first, 1000),
            (&first, 1000 + MAX_AGE),
            (&first, 1001 + MAX_AGE),
            (&foreign, 1000),
            (&foreign, 1000),
            (&second, 1000),
            (&first, 1000),
        ] {
            let opened = last.open(&keys, &text.parse().unwrap(), now);
            assert_eq!(opened, keys.open(text.as_bytes(), now));
        }
    }

    #[test]
    fn tokens_are_taken_out_of_requests_and_nothing_else_is() {
        let mut headers = Headers::new();
        let cookies = "a=1; __bellwether_s_db=T1; __bellwether_s_dbx=U; b=2";
        headers.insert(header::COOKIE, HeaderValue::from_static(cookies));
        headers.insert(SESSION, HeaderValue::from_static("T2"));
        assert_eq!(take(&mut headers, true, "db"), ["T2", "T1"]);
        assert_eq!(headers.to_map()[header::COOKIE], "a=1; __bellwether_s_dbx=U; b=2");
        assert!(!headers.contains_key(SESSION));
        assert_eq!(take(&mut headers, true, "dbx"), ["U"]);
        headers.insert(header::COOKIE, HeaderValue::from_static("__bellwether_s_db=T1"));
        take(&mut headers, true, "db");
        assert!(!headers.contains_key(header::COOKIE));
    }

    #[test]
    fn what_is_given_can_be_taken() {
        let mut answer = Headers::new();
        give(&mut answer, "db", "T1", Carrier::Cookie, CookieScope::Secure);
        let cookie = answer.get(header::SET_COOKIE).unwrap().as_str().unwrap();
        assert_eq!(
            cookie,
            "__bellwether_s_db=T1; Path=/; Max-Age=3600; HttpOnly; SameSite=Lax; Secure"
        );
        assert_eq!(answer.to_map()[header::CACHE_CONTROL], "private=\"set-cookie\"");
        let mut headers = Headers::new();
        headers.insert(header::COOKIE, HeaderValue::from_static("__bellwether_s_db=T1"));
        assert_eq!(take(&mut headers, true, "db"), ["T1"]);
        let mut answer = Headers::new();
        give(&mut answer, "db", "T1", Carrier::Header, CookieScope::Secure);
        assert_eq!(answer.to_map()[SESSION], "T1");
    }

    #[test]
    fn a_token_is_found_in_any_line_of_cookies() {
        let lines = ["a=1", "b=2;__bellwether_s_db=T;"];
        let mut headers =
            Headers::from_iter(lines.map(|line| (header::COOKIE, HeaderValue::from_static(line))));
        assert_eq!(take(&mut headers, false, "db"), ["T"]);
        assert_eq!(headers.get_all(header::COOKIE).collect::<Vec<_>>(), ["a=1; b=2"]);
    }
}
