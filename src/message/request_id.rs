//! Request ids: a common name for a request in all logs.
//!
//! A trusted peer's id is kept if it can be logged safely. All other requests get a new one, so that no client can make two
//! requests look like one or write into the logs. A new id is 26 characters of Crockford's base 32, 48 bits of milliseconds and
//! 80 random bits, as in ULID: ids sort by time and can be read aloud. An id is a name, not a secret: others can be guessed from
//! a few known ones.

use bellwether_core::Prng;
use bellwether_headers::{AsValue, HeaderFlags, Headers, ValueRef};
use http::header::{HeaderMap, HeaderName, HeaderValue};

use super::forwarded::Trust;

/// Field with the id, in both directions.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Greatest length of an id that is kept.
const LONGEST: usize = 128;

/// Length of a generated id.
const LENGTH: usize = 26;

/// Crockford's alphabet: without I, L, O and U.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Two characters for ten bits, which halves the work for each request.
static PAIRS: [[u8; 2]; 1024] = {
    let (mut pairs, mut bits) = ([[0; 2]; 1024], 0);
    while bits < pairs.len() {
        pairs[bits] = [ALPHABET[bits >> 5], ALPHABET[bits & 31]];
        bits += 1;
    }
    pairs
};

/// Id of one request; visible ASCII.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestId(RequestIdText);

#[derive(Clone, Debug, PartialEq, Eq)]
enum RequestIdText {
    Made([u8; LENGTH]),
    Given(HeaderValue),
}

impl RequestId {
    /// Keeps the id of a request if its peer is trusted and the id can be logged safely; else generates a new one.
    ///
    /// `millis` is the wall clock in milliseconds since 1970.
    pub fn keep_or_make(headers: &Headers, peer: Trust, millis: u64, rng: &mut Prng) -> Self {
        if peer != Trust::Untrusted
            && let Some(value) = headers.get(&REQUEST_ID)
            && is_sane(value.as_bytes())
        {
            return Self(RequestIdText::Given(value.to_value()));
        }
        Self::make(millis, rng)
    }

    /// Generates an id.
    pub fn make(millis: u64, rng: &mut Prng) -> Self {
        let (first, second) = (rng.next_u64(), rng.next_u64());
        let mut text = [0; LENGTH];
        // Five bits per character: ten characters for the time, and sixteen for 80 random bits, which are split into two numbers
        // that fit a register.
        let (time, random) = text.split_at_mut(10);
        let (high, low) = random.split_at_mut(8);
        for (part, mut number) in [
            (time, millis),
            (high, first >> 24),
            (low, first << 16 | second >> 48),
        ] {
            for pair in part.as_chunks_mut().0.iter_mut().rev() {
                *pair = PAIRS[(number & 1023) as usize];
                number >>= 10;
            }
        }
        Self(RequestIdText::Made(text))
    }

    /// Id as text.
    pub fn as_str(&self) -> &str {
        let bytes = match &self.0 {
            RequestIdText::Made(text) => &text[..],
            RequestIdText::Given(value) => value.as_bytes(),
        };
        // Both are visible ASCII; otherwise an empty id would still be better than a panic.
        std::str::from_utf8(bytes).unwrap_or_default()
    }

    /// Id as a field value. One copy for a generated id, none for one that came with the request.
    pub fn to_value(&self) -> HeaderValue {
        match &self.0 {
            RequestIdText::Made(text) => {
                HeaderValue::from_bytes(text).unwrap_or(HeaderValue::from_static(""))
            }
            RequestIdText::Given(value) => value.clone(),
        }
    }

    /// Sets the id of a request; an id that came with it is removed.
    pub fn replace(&self, headers: &mut Headers, added: &mut Headers) {
        headers.remove_kinds(HeaderFlags::REQUEST_ID);
        let value = match &self.0 {
            RequestIdText::Made(text) => ValueRef::new(text),
            RequestIdText::Given(value) => Some(value.as_value()),
        };
        if let Some(value) = value {
            added.append(REQUEST_ID, value);
        }
    }

    /// Writes the id into a response.
    pub fn write(&self, headers: &mut HeaderMap) {
        headers.insert(REQUEST_ID, self.to_value());
    }
}

impl std::fmt::Display for RequestId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

fn is_sane(id: &[u8]) -> bool {
    !id.is_empty() && id.len() <= LONGEST && id.iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(id: &str) -> Headers {
        let mut headers = Headers::new();
        headers.insert(REQUEST_ID, id.parse::<http::HeaderValue>().unwrap());
        headers
    }

    #[test]
    fn an_id_is_kept_from_trusted_peers_only_and_only_when_it_can_be_logged() {
        let keep =
            |id: &str, trust| RequestId::keep_or_make(&with(id), trust, 0, &mut Prng::new(1)).to_string();
        assert_eq!(keep("abc-1", Trust::Trusted), "abc-1");
        let made = RequestId::make(0, &mut Prng::new(1)).to_string();
        assert_eq!(keep("abc-1", Trust::Untrusted), made);
        for insane in ["", "a b", &"x".repeat(129)] {
            assert_eq!(keep(insane, Trust::Trusted), made);
        }
        assert_eq!(keep(&"x".repeat(128), Trust::Trusted).len(), 128);
    }

    #[test]
    fn a_request_has_one_id() {
        let id = RequestId::make(0, &mut Prng::new(1));
        let mut headers = with("another");
        headers.append(REQUEST_ID, "third".parse::<http::HeaderValue>().unwrap());
        let mut added = Headers::new();
        id.replace(&mut headers, &mut added);
        assert!(headers.is_empty());
        assert_eq!(added, Headers::from_iter([(REQUEST_ID, id.to_value())]));
    }

    #[test]
    fn a_new_id_is_a_ulid() {
        // The example of the ULID specification: 01ARZ3NDEK is the 30th of July 2016, 22:36:16.115 UTC.
        let mut rng = Prng::new(7);
        let id = RequestId::make(1_469_922_850_259, &mut rng);
        assert!(id.as_str().starts_with("01ARZ3NDEK"), "{id}");
        assert_eq!(id.as_str().len(), 26);
        assert_eq!(id.to_value(), id.as_str());
        let later = RequestId::make(1_469_922_850_260, &mut rng);
        assert!(id.as_str() < later.as_str());
        assert_ne!(RequestId::make(5, &mut rng), RequestId::make(5, &mut rng));
    }
}
