//! Claims of a verified token, as conditions and as headers.
//!
//! Invariant: different texts give different header values, and no element of a list becomes two.

use std::borrow::Cow;

use http::HeaderValue;
use percent_encoding::percent_encode_byte;
use serde_json::Value;

use super::jwt::BearerToken;

/// Name of a claim, or a JSON pointer to a nested one if it begins with a slash.
#[derive(Debug)]
pub struct ClaimName(pub String);

impl ClaimName {
    fn find<'t>(&self, token: &'t BearerToken<'_>) -> Option<&'t Value> {
        let claim = match self.0.starts_with('/') {
            true => token.claims().pointer(&self.0),
            false => token.claims().get(&self.0),
        };
        claim.filter(|claim| !claim.is_null())
    }

    /// True for the claims whose text is a list with spaces (RFC 8693 §4.2; `scp` is Microsoft's).
    fn is_scope(&self) -> bool {
        matches!(self.0.trim_start_matches('/'), "scope" | "scp")
    }

    /// True if the claim is known to change when the token is renewed.
    pub fn is_renewed(&self) -> bool {
        super::jwt::RENEWED.contains(&self.0.trim_start_matches('/'))
    }

    /// The claim as the value of a header; none if the token lacks it.
    pub fn header_value(&self, token: &BearerToken<'_>) -> Option<HeaderValue> {
        let value = match self.find(token)? {
            Value::Array(list) => {
                let elements = list
                    .iter()
                    .map(|element| escaped(&text(element)).replace(',', "%2C"));
                elements.collect::<Vec<_>>().join(",")
            }
            single => escaped(&text(single)),
        };
        HeaderValue::try_from(value).ok()
    }
}

/// A string without its quotes, and any other value as JSON.
fn text(value: &Value) -> Cow<'_, str> {
    value
        .as_str()
        .map_or_else(|| value.to_string().into(), Cow::Borrowed)
}

/// Percent-encodes what a header cannot carry, including the spaces at both ends, which recipients remove.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, byte) in text.bytes().enumerate() {
        let is_inner_space = byte == b' ' && at > 0 && at + 1 < text.len();
        if is_inner_space || (byte.is_ascii_graphic() && byte != b'%') {
            out.push(char::from(byte));
        } else {
            out.push_str(percent_encode_byte(byte));
        }
    }
    out
}

/// Values that a claim must be, or contain if it is a list. A list of values that is empty is never met.
#[derive(Debug)]
pub struct ClaimRule {
    /// The claim.
    pub claim: ClaimName,
    /// Values of which one is enough.
    pub any_of: Option<Vec<String>>,
    /// Values of which all are needed.
    pub all_of: Option<Vec<String>>,
}

impl ClaimRule {
    /// Checks a token.
    ///
    /// # Errors
    /// A description for the client. It has none of the values, which may be secret.
    pub fn check(&self, token: &BearerToken<'_>) -> Result<(), String> {
        let name = &self.claim.0;
        let is_scope = self.claim.is_scope();
        let present: Vec<Cow<'_, str>> = match self.claim.find(token) {
            None => return Err(format!("the token has no claim `{name}`")),
            Some(Value::String(words)) if is_scope => words.split(' ').map(Cow::Borrowed).collect(),
            Some(Value::Array(list)) => list.iter().filter(|one| !one.is_null()).map(text).collect(),
            Some(single) => vec![text(single)],
        };
        let is_present = |wanted: &str| present.iter().any(|own| own == wanted);
        let has = |wanted: &String| {
            !wanted.trim().is_empty()
                && match is_scope {
                    true => wanted.split_whitespace().all(is_present),
                    false => is_present(wanted),
                }
        };
        let has_any = self.any_of.as_ref().is_none_or(|values| values.iter().any(has));
        let has_all =
            (self.all_of.as_ref()).is_none_or(|values| !values.is_empty() && values.iter().all(has));
        match has_any && has_all {
            true => Ok(()),
            false => Err(format!("the claim `{name}` of the token lacks a required value")),
        }
    }
}
