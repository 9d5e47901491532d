//! Hashes in a file of `htpasswd`: bcrypt, SHA-256-crypt, SHA-512-crypt, and MD5-crypt with its variant apr1.
//!
//! Invariant: the work for one password is bounded, by the cost of the hash and by the length of the password.

use std::ops::RangeInclusive;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64ct::{Base64ShaCrypt, Encoding as _};
use md5::{Digest as _, Md5};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};

/// Longest password that `htpasswd` and `openssl passwd` take. The time of SHA-crypt grows with the square of the length.
pub(crate) const MAX_PASSWORD: usize = 256;
/// Bytes of a password that bcrypt reads.
const BCRYPT_READS: usize = 72;
/// Costs that `htpasswd -C` offers. A higher one would occupy a thread for minutes.
const COSTS: RangeInclusive<u32> = 4..=17;
/// Rounds of SHA-crypt. The most take seconds with the longest password.
const ROUNDS: RangeInclusive<u32> = 1000..=1_000_000;

// The order in which each algorithm writes the bytes of its digest.
const MD5_ORDER: [u8; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
#[rustfmt::skip]
const SHA256_ORDER: [u8; 32] = [
    20, 10, 0, 11, 1, 21, 2, 22, 12, 23, 13, 3, 14, 4, 24, 5, 25, 15, 26, 16, 6, 17, 7, 27, 8, 28, 18, 29, 19, 9, 30, 31,
];
#[rustfmt::skip]
const SHA512_ORDER: [u8; 64] = [
    42, 21, 0, 1, 43, 22, 23, 2, 44, 45, 24, 3, 4, 46, 25, 26, 5, 47, 48, 27, 6, 7, 49, 28, 29, 8, 50, 51, 30, 9, 10, 52,
    31, 32, 11, 53, 54, 33, 12, 13, 55, 34, 35, 14, 56, 57, 36, 15, 16, 58, 37, 38, 17, 59, 60, 39, 18, 19, 61, 40, 41, 20,
    62, 63,
];

/// The hash of one user.
#[derive(PartialEq, Eq)]
pub(crate) enum PasswordHash {
    Bcrypt(String),
    Crypt {
        algorithm: CryptAlgorithm,
        salt: String,
        digest: Vec<u8>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CryptAlgorithm {
    /// With the prefix of the hash, which is the only difference between the variants.
    Md5(&'static str),
    Sha256(Params),
    Sha512(Params),
}

impl PasswordHash {
    /// Parses a hash. The error continues a sentence about its line.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const DAMAGED: &str = "has a hash that is incomplete or damaged";
        let (algorithm, rest) = match text.strip_prefix('$').and_then(|text| text.split_once('$')) {
            Some(("apr1", rest)) => (CryptAlgorithm::Md5("$apr1$"), rest),
            Some(("1", rest)) => (CryptAlgorithm::Md5("$1$"), rest),
            Some(("5", rest)) => rounds(rest).map(|(rounds, rest)| (CryptAlgorithm::Sha256(rounds), rest))?,
            Some(("6", rest)) => rounds(rest).map(|(rounds, rest)| (CryptAlgorithm::Sha512(rounds), rest))?,
            Some((name, _)) if name.starts_with('2') => {
                let parts = text.parse::<bcrypt::HashParts>().or(Err(DAMAGED))?;
                return match COSTS.contains(&parts.get_cost()) {
                    true => Ok(Self::Bcrypt(text.to_owned())),
                    false => Err("has a bcrypt cost outside 4 to 17"),
                };
            }
            _ if text.starts_with("{SHA}") => return Err("has a SHA-1 hash, which is quick to crack"),
            _ => return Err("has no hash of bcrypt, SHA-512-crypt, SHA-256-crypt or apr1"),
        };
        let (order, longest_salt) = match algorithm {
            CryptAlgorithm::Md5(_) => (&MD5_ORDER[..], 8),
            CryptAlgorithm::Sha256(_) => (&SHA256_ORDER[..], 16),
            CryptAlgorithm::Sha512(_) => (&SHA512_ORDER[..], 16),
        };
        let (salt, encoded) = rest.split_once('$').ok_or(DAMAGED)?;
        let mut buffer = [0; 64];
        let written = Base64ShaCrypt::decode(encoded, &mut buffer).or(Err(DAMAGED))?;
        if written.len() != order.len() || salt.len() > longest_salt {
            return Err(DAMAGED);
        }
        let mut digest = vec![0; order.len()];
        for (place, byte) in order.iter().zip(written) {
            digest[usize::from(*place)] = *byte;
        }
        Ok(Self::Crypt {
            algorithm,
            salt: salt.to_owned(),
            digest,
        })
    }

    pub(crate) const fn is_md5(&self) -> bool {
        matches!(
            self,
            Self::Crypt {
                algorithm: CryptAlgorithm::Md5(_),
                ..
            }
        )
    }

    /// The part of a password that decides whether it is right.
    pub(crate) fn significant<'a>(&self, password: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Bcrypt(_) => &password[..password.len().min(BCRYPT_READS)],
            Self::Crypt { .. } => password,
        }
    }

    /// True if this is the hash of the password. **Blocks** while it is hashed.
    pub(crate) fn matches(&self, password: &[u8]) -> bool {
        let first = |length: usize| &password[..password.len().min(length)];
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(first(BCRYPT_READS), hash).unwrap_or(false),
            Self::Crypt {
                algorithm,
                salt,
                digest,
            } => {
                // A password that is too long is hashed too, so that the time says nothing about the user.
                let (read, salt) = (first(MAX_PASSWORD), salt.as_bytes());
                let made = match *algorithm {
                    CryptAlgorithm::Md5(prefix) => md5_crypt(read, salt, prefix).to_vec(),
                    CryptAlgorithm::Sha256(rounds) => sha256_crypt(read, salt, rounds).to_vec(),
                    CryptAlgorithm::Sha512(rounds) => sha512_crypt(read, salt, rounds).to_vec(),
                };
                verify_slices_are_equal(&made, digest).is_ok() && password.len() <= MAX_PASSWORD
            }
        }
    }
}

/// Splits the optional `rounds=N$` off a hash of SHA-crypt.
fn rounds(text: &str) -> Result<(Params, &str), &'static str> {
    let Some((number, rest)) = text.strip_prefix("rounds=").and_then(|text| text.split_once('$')) else {
        return Ok((Params::RECOMMENDED, text));
    };
    let number = number.parse().ok().filter(|number| ROUNDS.contains(number));
    let rounds = number.and_then(|number| Params::new(number).ok());
    Ok((rounds.ok_or("has rounds outside 1,000 to 1,000,000")?, rest))
}

/// MD5-crypt. The crates that have apr1 bring outdated libraries for MD5.
fn md5_crypt(password: &[u8], salt: &[u8], prefix: &str) -> [u8; 16] {
    let alternate = Md5::digest([password, salt, password].concat());
    let mut input = [password, prefix.as_bytes(), salt].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        input.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut digest: [u8; 16] = Md5::digest(input).into();
    for round in 0..1000 {
        let (first, last) = match round % 2 {
            0 => (&digest[..], password),
            _ => (password, &digest[..]),
        };
        let mut hasher = Md5::new_with_prefix(first);
        if round % 3 != 0 {
            hasher.update(salt);
        }
        if round % 7 != 0 {
            hasher.update(password);
        }
        digest = hasher.chain_update(last).finalize().into();
    }
    digest
}
