//! Signed JSON Web Tokens (RFC 7519) and the public keys of their issuer (RFC 7517).
//!
//! Invariant: a token cannot choose the kind of algorithm, which follows from the key alone. No key has `none` or an HMAC.
//! A key that its issuer has marked for another algorithm or purpose verifies nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::Value;

use crate::verified::VerifiedTokens;

/// Seconds by which the clocks of issuer and proxy may differ.
const LEEWAY: f64 = 30.0;
/// Greatest number of keys that one token is verified with.
const MAX_TRIED: usize = 8;

/// Values of `typ` that say no more than "token" or "access token" (RFC 9068).
const GENERAL_TYPES: [&str; 4] = ["jwt", "at+jwt", "jose", "jws"];

/// Public keys of an issuer.
#[derive(Debug, Default)]
pub struct IssuerKeys {
    current: ArcSwap<KeySet>,
    was_replaced: AtomicBool,
}

/// Keys that never change, so that what they have verified stays true for as long as they are in force.
#[derive(Debug, Default)]
struct KeySet {
    keys: Vec<IssuerKey>,
    verified: VerifiedTokens,
}

#[derive(Debug)]
struct IssuerKey {
    id: Option<String>,
    /// None for an RSA key that its issuer has left open for all algorithms of RSA.
    algorithm: Option<String>,
    material: KeyMaterial,
}

#[derive(Debug)]
enum KeyMaterial {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    Curve(UnparsedPublicKey<Vec<u8>>),
}

impl IssuerKey {
    /// Reads a key; none if it is not for signatures or has an unknown type.
    fn parse(key: &Value) -> Option<Self> {
        // Some issuers write `null` or an empty text for a member that they do not use.
        let member = |name: &str| key.get(name).filter(|value| !value.is_null() && *value != "");
        let operations = &key["key_ops"];
        let verifies = operations.is_null()
            || operations
                .as_array()
                .is_some_and(|all| all.iter().any(|one| one == "verify"));
        if !verifies || member("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let bytes = |name: &str| {
            BASE64_URL_SAFE_NO_PAD
                .decode(key[name].as_str()?.trim_end_matches('='))
                .ok()
        };
        // Some issuers write a sign byte, which the library refuses.
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        // Others leave out the leading zeros of a coordinate.
        let coordinate = |name, size: usize| {
            let digits: Vec<u8> = number(name)?;
            Some([vec![0; size.checked_sub(digits.len())?], digits].concat())
        };
        let point = |size| Some([vec![4], coordinate("x", size)?, coordinate("y", size)?].concat());
        let curve = |algorithm: &'static dyn VerificationAlgorithm, bytes| {
            KeyMaterial::Curve(UnparsedPublicKey::new(algorithm, bytes))
        };
        let (algorithm, material) = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => {
                let algorithm = member("alg").and_then(Value::as_str).unwrap_or("RS256");
                rsa_parameters(algorithm)?;
                let (n, e) = (number("n")?, number("e")?);
                (algorithm, KeyMaterial::Rsa(RsaPublicKeyComponents { n, e }))
            }
            ("EC", Some("P-256")) => ("ES256", curve(&signature::ECDSA_P256_SHA256_FIXED, point(32)?)),
            ("EC", Some("P-384")) => ("ES384", curve(&signature::ECDSA_P384_SHA384_FIXED, point(48)?)),
            ("EC", Some("P-521")) => ("ES512", curve(&signature::ECDSA_P521_SHA512_FIXED, point(66)?)),
            ("OKP", Some("Ed25519")) => ("EdDSA", curve(&signature::ED25519, bytes("x")?)),
            _ => return None,
        };
        if member("alg").is_some_and(|marked| algorithm_of(marked) != algorithm) {
            return None;
        }
        let is_open = key["kty"] == "RSA" && member("alg").is_none();
        Some(Self {
            id: member("kid").and_then(Value::as_str).map(str::to_owned),
            algorithm: (!is_open).then(|| algorithm.to_owned()),
            material,
        })
    }

    fn has_signed(&self, token: &BearerToken<'_>) -> bool {
        let (signed, signature) = (token.signed.as_bytes(), &token.signature);
        let algorithm = algorithm_of(&token.header["alg"]);
        self.algorithm.as_ref().is_none_or(|own| own == algorithm)
            && match &self.material {
                KeyMaterial::Rsa(key) => rsa_parameters(algorithm)
                    .is_some_and(|parameters| key.verify(parameters, signed, signature).is_ok()),
                KeyMaterial::Curve(key) => key.verify(signed, signature).is_ok(),
            }
    }
}

/// Algorithm in an `alg`. `Ed25519` is the newer name of `EdDSA` with that curve (RFC 9864).
fn algorithm_of(written: &Value) -> &str {
    match written.as_str() {
        Some("Ed25519") => "EdDSA",
        other => other.unwrap_or(""),
    }
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

impl IssuerKeys {
    /// Parses a key set, without the keys that cannot be used. None if the text is not a key set.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let set: Value = serde_json::from_str(&bellwether_core::text::decode(json).ok()?).ok()?;
        let keys = set["keys"].as_array()?.iter().filter_map(IssuerKey::parse);
        Some(Self {
            current: ArcSwap::from_pointee(KeySet {
                keys: keys.collect(),
                verified: VerifiedTokens::of(json),
            }),
            was_replaced: AtomicBool::new(false),
        })
    }

    /// Puts other keys in force for everybody who refers to this set.
    pub fn replace(&self, other: &Self) {
        // Ordering: Release, so that whoever finds the new keys also finds the mark.
        self.was_replaced.store(true, Ordering::Release);
        self.current.store(other.current.load_full());
    }

    /// True if a token that this set has verified may no longer be valid.
    pub fn was_replaced(&self) -> bool {
        self.was_replaced.load(Ordering::Acquire)
    }

    /// True if there is no key that can be used.
    pub fn is_empty(&self) -> bool {
        self.current.load().keys.is_empty()
    }

    /// True if a token names a key of this set.
    pub fn knows(&self, token: &BearerToken<'_>) -> bool {
        Self::is_named(&self.current.load().keys, token)
    }

    fn is_named(keys: &[IssuerKey], token: &BearerToken<'_>) -> bool {
        let id = token.key_id();
        id.is_some() && keys.iter().any(|key| key.id.as_deref() == id)
    }

    /// Verifies the signature of a token. None if it may be that of a key that is not in this set.
    pub fn verify(&self, token: &BearerToken<'_>) -> Option<bool> {
        let set = self.current.load();
        let is_known = Self::is_named(&set.keys, token);
        // `kid` is optional in keys and in tokens.
        let keys = set.keys.iter().filter(|key| match token.key_id() {
            Some(id) if is_known => key.id.as_deref() == Some(id),
            Some(_) => key.id.is_none(),
            None => true,
        });
        let verify = || keys.take(MAX_TRIED).any(|key| key.has_signed(token));
        let is_valid = set.verified.contains_or(token.text, verify);
        (is_valid || is_known).then_some(is_valid)
    }
}

/// Accepted values of `aud`.
#[derive(Debug)]
pub struct Audiences {
    /// A token that has audiences must have one of these (RFC 7519 §4.1.3).
    pub names: Vec<String>,
    /// True if a token may have none.
    pub is_optional: bool,
}

/// Claims that are known to change when a token is renewed.
#[rustfmt::skip]
pub(crate) const RENEWED: [&str; 12] = [
    "exp", "iat", "nbf", "jti", "auth_time", "nonce", "at_hash", "sid", "session_state", "uti", "aio", "rh",
];

/// [`BearerToken::lasting_claims`] of a header that has a token, or its claims as JSON or in Base64. Nothing is verified.
pub fn lasting_claims_in(value: &str) -> Option<String> {
    let claims: Value = serde_json::from_str(value).ok().or_else(|| {
        let encoded = value.split('.').nth(1).unwrap_or(value);
        let encoded = encoded.trim_end_matches('=').replace('+', "-").replace('/', "_");
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
    })?;
    claims.is_object().then(|| without_renewed(&claims))
}

fn without_renewed(claims: &Value) -> String {
    let claims = claims.as_object().into_iter().flatten();
    let lasting: std::collections::BTreeMap<_, _> = claims
        .filter(|(name, _)| !RENEWED.contains(&name.as_str()))
        .collect();
    serde_json::to_string(&lasting).unwrap_or_default()
}

/// A parsed token, which has not been verified.
pub struct BearerToken<'a> {
    header: Value,
    claims: Value,
    text: &'a str,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> BearerToken<'a> {
    /// Parses the compact form. Tokens that need an extension (`crit`) are refused.
    pub fn parse(text: &'a str) -> Option<Self> {
        let json =
            |part: &str| serde_json::from_slice::<Value>(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(Self {
            header: json(header).filter(|header| header.get("crit").is_none())?,
            claims: json(claims)?,
            text,
            signed,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str().filter(|id| !id.is_empty())
    }

    pub(crate) const fn claims(&self) -> &Value {
        &self.claims
    }

    /// The claims as JSON, without those that are known to change when the token is renewed.
    pub fn lasting_claims(&self) -> String {
        without_renewed(&self.claims)
    }

    /// Checks that the token was made to grant access, and not for another purpose such as a logout (RFC 8725 §3.11, §3.12).
    /// Without `types` it may have a general type or none.
    ///
    /// # Errors
    /// A description for the client.
    pub fn check_type(&self, types: Option<&[String]>) -> Result<(), &'static str> {
        let written = self.header.get("typ").filter(|written| !written.is_null());
        let is = |wanted: &str| {
            written
                .and_then(Value::as_str)
                .is_some_and(|own| is_same_type(own, wanted))
        };
        let is_accepted = match types {
            Some(types) => types.iter().any(|wanted| is(wanted)),
            // Tokens about security events need no type, and always have this claim (RFC 8417 §2.2).
            None => {
                (written.is_none() || GENERAL_TYPES.into_iter().any(is)) && !self.claims["events"].is_object()
            }
        };
        is_accepted.then_some(()).ok_or("the token is of another type")
    }

    /// Time since 1970 from which the token is refused.
    pub fn expiry(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.claims["exp"].as_f64()? + LEEWAY).ok()
    }

    /// Checks the claims. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// A description for the client.
    pub fn check_claims(&self, issuer: &str, audiences: &Audiences, now: f64) -> Result<(), &'static str> {
        let claims = &self.claims;
        if claims["exp"].as_f64().ok_or("the token has no expiry")? + LEEWAY <= now {
            return Err("the token has expired");
        }
        if claims
            .get("nbf")
            .is_some_and(|start| start.as_f64().is_none_or(|start| start - LEEWAY > now))
        {
            return Err("the token is not valid yet");
        }
        if claims["iss"] != issuer {
            return Err("the token is from another issuer");
        }
        let named = match &claims["aud"] {
            Value::Null => &[],
            Value::Array(list) => list.as_slice(),
            one => std::slice::from_ref(one),
        };
        let is_ours = |name: &Value| audiences.names.iter().any(|audience| name == audience);
        match named {
            [] if audiences.is_optional => Ok(()),
            [] => Err("the token has no audience"),
            _ if named.iter().any(is_ours) => Ok(()),
            _ => Err("the token is for another audience"),
        }
    }

    /// The claim `sub`.
    pub fn subject(&self) -> Option<&str> {
        self.claims["sub"].as_str()
    }
}

/// Compares media types, which may be written without `application/` (RFC 7515 §4.1.9).
fn is_same_type(one: &str, other: &str) -> bool {
    fn short(name: &str) -> &str {
        match name.split_once('/') {
            Some((kind, subtype)) if kind.eq_ignore_ascii_case("application") => subtype,
            _ => name,
        }
    }
    !one.is_empty() && short(one).eq_ignore_ascii_case(short(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_keeps_the_lasting_claims_and_another_organisation_does_not() {
        let of = |claims: &str| {
            let token = format!("e30.{}.", BASE64_URL_SAFE_NO_PAD.encode(claims));
            BearerToken::parse(&token).expect("a token").lasting_claims()
        };
        let first = of(r#"{"sub":"job","org":"a","exp":1,"jti":"x"}"#);
        assert_eq!(first, of(r#"{"org":"a","sub":"job","exp":2,"jti":"y"}"#));
        assert_ne!(first, of(r#"{"sub":"job","org":"b","exp":1,"jti":"x"}"#));
    }
}
