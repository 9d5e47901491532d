//! SCRAM-SHA-256 in both roles (RFC 5802, RFC 7677), and the older MD5.
//!
//! Whoever has a role's verifier learns its `ClientKey` from a valid proof. That key logs in at every member, so the proxy needs
//! no password. Libraries take only a password, which is why this is here.

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD as BASE64, Engine as _};
use md5::{Digest as _, Md5};

/// Name of the mechanism.
pub const SCRAM: &[u8] = b"SCRAM-SHA-256";
/// Name of the mechanism with channel binding.
pub const SCRAM_PLUS: &[u8] = b"SCRAM-SHA-256-PLUS";
const BOUND: &str = "p=tls-server-end-point,,";
/// Keeps a server from occupying a thread for minutes.
const MAX_ITERATIONS: u32 = 10_000_000;

type Key = [u8; 32];

fn key(bytes: &[u8]) -> Key {
    std::array::from_fn(|index| bytes[index])
}

fn sign(secret: &Key, text: &str) -> Key {
    key(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes()).as_ref())
}

fn hash(secret: &Key) -> Key {
    key(digest::digest(&digest::SHA256, secret).as_ref())
}

fn xor(one: &Key, other: &Key) -> Key {
    std::array::from_fn(|index| one[index] ^ other[index])
}

fn decoded(text: &str) -> Option<Key> {
    BASE64.decode(text).ok()?.try_into().ok()
}

/// Salt and number of iterations of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salt {
    bytes: Vec<u8>,
    iterations: NonZeroU32,
}

impl Salt {
    /// One for a password that no server is asked about.
    #[must_use]
    pub fn new(random: &[u8]) -> Self {
        Self {
            bytes: random.to_vec(),
            iterations: NonZeroU32::MIN.saturating_add(4095),
        }
    }

    /// That in a value of `pg_authid.rolpassword`.
    #[must_use]
    pub fn of_verifier(text: &str) -> Option<Self> {
        let (iterations, bytes) = text
            .strip_prefix("SCRAM-SHA-256$")?
            .split_once('$')?
            .0
            .split_once(':')?;
        Some(Self {
            bytes: BASE64.decode(bytes).ok()?,
            iterations: iterations.parse().ok()?,
        })
    }
}

/// What a server stores of a password.
#[derive(Clone)]
pub struct Verifier {
    stored: Key,
    server: Key,
}

impl Verifier {
    /// Reads a value of `pg_authid.rolpassword`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (stored, server) = text
            .strip_prefix("SCRAM-SHA-256$")?
            .split_once('$')?
            .1
            .split_once(':')?;
        Some(Self {
            stored: decoded(stored)?,
            server: decoded(server)?,
        })
    }

    /// Derives it from a password, which takes milliseconds.
    #[must_use]
    pub fn of(password: &str, salt: &Salt) -> Self {
        let keys = Keys::of(password, salt);
        Self {
            stored: hash(&keys.client),
            server: keys.server,
        }
    }
}

/// What logs in as a role. The default logs in nowhere.
#[derive(Clone, Default)]
pub struct Keys {
    client: Key,
    server: Key,
}

impl Keys {
    /// Derives them from a password, which takes milliseconds.
    #[must_use]
    pub fn of(password: &str, salt: &Salt) -> Self {
        let password = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = Key::default();
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            salt.iterations,
            &salt.bytes,
            password.as_bytes(),
            &mut salted,
        );
        Self {
            client: sign(&salted, "Client Key"),
            server: sign(&salted, "Server Key"),
        }
    }
}

/// The proxy's side of a login to a server.
pub struct ClientExchange {
    header: &'static str,
    binding: Vec<u8>,
    nonce: String,
    /// The first message without its header.
    bare: String,
}

/// A server's first message.
pub struct Challenge {
    salt: Salt,
    without_proof: String,
    transcript: String,
}

impl ClientExchange {
    /// `binding` is the hash of the server's certificate, if that offers [`SCRAM_PLUS`].
    #[must_use]
    pub fn new(random: &[u8], binding: Option<Vec<u8>>) -> Self {
        Self {
            header: if binding.is_some() { BOUND } else { "n,," },
            binding: binding.unwrap_or_default(),
            nonce: BASE64.encode(random),
            bare: format!("n=,r={}", BASE64.encode(random)),
        }
    }

    /// Begins with a client's `SASLInitialResponse`, so that the client could also go on itself. None if that binds a channel.
    #[must_use]
    pub fn following(mut initial: &[u8]) -> Option<Self> {
        let mechanism = crate::frame::text(&mut initial);
        let first = str::from_utf8(initial.get(4..)?)
            .ok()
            .filter(|_| mechanism == SCRAM)?;
        let (header, bare) = ["n,,", "y,,"]
            .into_iter()
            .find_map(|header| Some((header, first.strip_prefix(header)?)))?;
        Some(Self {
            header,
            binding: Vec::new(),
            nonce: bare
                .strip_prefix("n=")?
                .split(',')
                .nth(1)?
                .strip_prefix("r=")?
                .to_owned(),
            bare: bare.to_owned(),
        })
    }

    /// Content of the `SASLInitialResponse`.
    #[must_use]
    pub fn first(&self) -> Vec<u8> {
        let first = format!("{}{}", self.header, self.bare);
        let mechanism = if self.header == BOUND { SCRAM_PLUS } else { SCRAM };
        [
            mechanism,
            &[0],
            &(first.len() as u32).to_be_bytes(),
            first.as_bytes(),
        ]
        .concat()
    }

    /// Reads the server's answer to that.
    #[must_use]
    pub fn challenge(&self, message: &[u8]) -> Option<Challenge> {
        let message = str::from_utf8(message).ok()?;
        let mut parts = message.split(',');
        let mut part = |name| parts.next()?.strip_prefix(name);
        let nonce = part("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = Salt {
            bytes: BASE64.decode(part("s=")?).ok()?,
            iterations: part("i=")?.parse().ok()?,
        };
        let without_proof = format!(
            "c={},r={nonce}",
            BASE64.encode([self.header.as_bytes(), &self.binding].concat())
        );
        let transcript = format!("{},{message},{without_proof}", self.bare);
        (salt.iterations.get() <= MAX_ITERATIONS).then_some(Challenge {
            salt,
            without_proof,
            transcript,
        })
    }
}

impl Challenge {
    /// For an unknown role the server invents one.
    #[must_use]
    pub const fn salt(&self) -> &Salt {
        &self.salt
    }

    /// The proof, and the answer by which the server shows that it has the verifier.
    #[must_use]
    pub fn prove(&self, keys: &Keys) -> (String, String) {
        let proof = xor(&keys.client, &sign(&hash(&keys.client), &self.transcript));
        (
            format!("{},p={}", self.without_proof, BASE64.encode(proof)),
            signature(&keys.server, &self.transcript),
        )
    }
}

fn signature(server: &Key, transcript: &str) -> String {
    format!("v={}", BASE64.encode(sign(server, transcript)))
}

/// The proxy's side of a client's login.
pub struct ServerExchange {
    transcript: String,
    without_proof: String,
}

impl ServerExchange {
    /// Reads a `SASLInitialResponse`, and returns the challenge too. `binding` is the hash of the proxy's certificate, if
    /// [`SCRAM_PLUS`] was offered.
    #[must_use]
    pub fn begin(
        mut initial: &[u8],
        binding: Option<&[u8]>,
        salt: &Salt,
        random: &[u8],
    ) -> Option<(Self, String)> {
        let mechanism = crate::frame::text(&mut initial);
        let first = str::from_utf8(initial.get(4..)?).ok()?;
        let (header, bare) = first.split_at(first.find(",,")? + 2);
        let bound = match (mechanism, header, binding) {
            (SCRAM_PLUS, BOUND, Some(hash)) => hash,
            // `y` after an offer means that somebody has removed the offer.
            (SCRAM, "n,,", _) | (SCRAM, "y,,", None) => &[],
            _ => return None,
        };
        let theirs = bare.strip_prefix("n=")?.split(',').nth(1)?.strip_prefix("r=")?;
        let nonce = format!("{theirs}{}", BASE64.encode(random));
        let challenge = format!("r={nonce},s={},i={}", BASE64.encode(&salt.bytes), salt.iterations);
        let without_proof = format!(
            "c={},r={nonce}",
            BASE64.encode([header.as_bytes(), bound].concat())
        );
        Some((
            Self {
                transcript: format!("{bare},{challenge},{without_proof}"),
                without_proof,
            },
            challenge,
        ))
    }

    /// The keys of the role and the last message for the client; none if its proof is wrong.
    #[must_use]
    pub fn verify(&self, message: &[u8], verifier: &Verifier) -> Option<(Keys, String)> {
        let proof = str::from_utf8(message)
            .ok()?
            .strip_prefix(&self.without_proof)?
            .strip_prefix(",p=")?;
        let client = xor(&decoded(proof)?, &sign(&verifier.stored, &self.transcript));
        constant_time::verify_slices_are_equal(&hash(&client), &verifier.stored).ok()?;
        Some((
            Keys {
                client,
                server: verifier.server,
            },
            signature(&verifier.server, &self.transcript),
        ))
    }
}

/// `md5` and the hash of both parts: of password and role for a verifier, of its digits and the salt for a proof.
#[must_use]
pub fn md5(secret: &[u8], salt: &[u8]) -> String {
    let sum: [u8; 16] = Md5::new()
        .chain_update(secret)
        .chain_update(salt)
        .finalize()
        .into();
    format!("md5{:032x}", u128::from_be_bytes(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_in(password: &str, client_sees: Option<&[u8]>, server_has: Option<&[u8]>) -> Option<()> {
        let salt = Salt {
            bytes: b"salt".to_vec(),
            iterations: NonZeroU32::MIN,
        };
        let keys = Keys::of(password, &salt);
        let client = ClientExchange::new(b"one", client_sees.map(<[u8]>::to_vec));
        let (server, challenge) = ServerExchange::begin(&client.first(), server_has, &salt, b"two")?;
        let (proof, expected) = client.challenge(challenge.as_bytes())?.prove(&keys);
        let (learned, signature) = server.verify(proof.as_bytes(), &Verifier::of("right", &salt))?;
        assert_eq!((learned.client, signature), (keys.client, expected));
        Some(())
    }

    #[test]
    fn only_the_password_on_the_same_channel_gives_the_key() {
        assert!(log_in("right", None, None).is_some());
        assert!(log_in("right", Some(b"a"), Some(b"a")).is_some());
        assert!(log_in("wrong", None, None).is_none());
        assert!(log_in("right", Some(b"b"), Some(b"a")).is_none());
        assert!(log_in("right", Some(b"a"), None).is_none());
    }
}
