//! Signed JSON Web Tokens (RFC 7519) and the public keys of their issuer (RFC 7517).
//!
//! Invariant: each key has one algorithm, which follows from the key alone (RFC 8725 §3.1). No key has `none` or an HMAC.

use aws_lc_rs::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::Value;

/// Seconds by which the clocks of issuer and proxy may differ.
const LEEWAY: f64 = 30.0;
/// Greatest number of keys that one token is verified with.
const MAX_TRIED: usize = 8;

/// Public keys of an issuer.
#[derive(Debug, Default)]
pub struct IssuerKeys(Vec<IssuerKey>);

#[derive(Debug)]
struct IssuerKey {
    id: Option<String>,
    algorithm: String,
    material: KeyMaterial,
}

#[derive(Debug)]
enum KeyMaterial {
    Rsa(RsaPublicKeyComponents<Vec<u8>>, &'static RsaParameters),
    Curve(UnparsedPublicKey<Vec<u8>>),
}

impl IssuerKey {
    /// Reads a key; none if it is not for signatures or has an unknown type.
    fn parse(key: &Value) -> Option<Self> {
        if key.get("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let bytes = |name: &str| {
            BASE64_URL_SAFE_NO_PAD
                .decode(key[name].as_str()?.trim_end_matches('='))
                .ok()
        };
        // Some issuers write a sign byte, which the library refuses.
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let curve = |algorithm: &'static dyn VerificationAlgorithm, bytes| {
            KeyMaterial::Curve(UnparsedPublicKey::new(algorithm, bytes))
        };
        let (algorithm, material) = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => {
                let algorithm = key["alg"].as_str().unwrap_or("RS256");
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                let (n, e) = (number("n")?, number("e")?);
                (
                    algorithm,
                    KeyMaterial::Rsa(RsaPublicKeyComponents { n, e }, parameters),
                )
            }
            ("EC", Some("P-256")) => ("ES256", curve(&signature::ECDSA_P256_SHA256_FIXED, point()?)),
            ("EC", Some("P-384")) => ("ES384", curve(&signature::ECDSA_P384_SHA384_FIXED, point()?)),
            ("EC", Some("P-521")) => ("ES512", curve(&signature::ECDSA_P521_SHA512_FIXED, point()?)),
            ("OKP", Some("Ed25519")) => ("EdDSA", curve(&signature::ED25519, bytes("x")?)),
            _ => return None,
        };
        Some(Self {
            id: key["kid"].as_str().map(str::to_owned),
            algorithm: algorithm.to_owned(),
            material,
        })
    }

    fn has_signed(&self, token: &BearerToken<'_>) -> bool {
        let (signed, signature) = (token.signed.as_bytes(), &token.signature);
        token.header["alg"] == *self.algorithm
            && match &self.material {
                KeyMaterial::Rsa(key, parameters) => key.verify(parameters, signed, signature).is_ok(),
                KeyMaterial::Curve(key) => key.verify(signed, signature).is_ok(),
            }
    }
}

impl IssuerKeys {
    /// Parses a key set, without the keys that cannot be used. None if the text is not a key set.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let set: Value = serde_json::from_slice(&bellwether_core::text::utf8(json)).ok()?;
        Some(Self(
            set["keys"]
                .as_array()?
                .iter()
                .filter_map(IssuerKey::parse)
                .collect(),
        ))
    }

    /// True if there is no key that can be used.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a token names a key of this set.
    pub fn knows(&self, token: &BearerToken<'_>) -> bool {
        let id = token.header["kid"].as_str();
        id.is_some() && self.0.iter().any(|key| key.id.as_deref() == id)
    }

    /// Verifies the signature of a token. None if it may be that of a key that is not in this set.
    pub fn verify(&self, token: &BearerToken<'_>) -> Option<bool> {
        let id = token.header["kid"].as_str();
        let keys = self
            .0
            .iter()
            .filter(|key| id.is_none() || key.id.as_deref() == id);
        let is_valid = keys.take(MAX_TRIED).any(|key| key.has_signed(token));
        (is_valid || self.knows(token)).then_some(is_valid)
    }
}

/// A parsed token, which has not been verified.
pub struct BearerToken<'a> {
    header: Value,
    claims: Value,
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
            signed,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    /// Checks the claims. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// A description for the client.
    pub fn check_claims(&self, issuer: &str, audiences: &[String], now: f64) -> Result<(), &'static str> {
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
            Value::Array(list) => list.as_slice(),
            one => std::slice::from_ref(one),
        };
        if !named
            .iter()
            .any(|name| audiences.iter().any(|audience| name == audience))
        {
            return Err("the token is for another audience");
        }
        Ok(())
    }

    /// The claim `sub`.
    pub fn subject(&self) -> Option<&str> {
        self.claims["sub"].as_str()
    }
}
