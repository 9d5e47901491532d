//! What repeats a client's login at another server, also after its role has got a new password.
//!
//! The server lets an open session outlast its password, and so does the proxy. A session that has proved nothing gets no key.

use bellwether_core::password_hash::Hash;
use bellwether_postgres::password::{self, Keys, Salt};
use bytes::Bytes;

use bellwether_cluster::postgres::{LoginKey, NewestKey, SharedRole};
use bellwether_remote::Password;

pub(super) struct Credentials {
    /// That of its own login, and the newest of its role; none if it was not asked for a password.
    keys: Option<(LoginKey, NewestKey)>,
}

impl Credentials {
    pub(super) fn new(key: Option<LoginKey>, role: &SharedRole) -> Self {
        Self {
            keys: key.map(|key| (key.clone(), role.accepted(&key))),
        }
    }

    pub(super) const fn has_proof(&self) -> bool {
        self.keys.is_some()
    }

    /// Keys for the salt that a server has named.
    pub(super) async fn scram(&self, salt: &Salt, written: Option<&Password>) -> Option<Keys> {
        let (own, newest) = self.keys.as_ref()?;
        let known = [own.clone(), newest.get()].into_iter().find_map(|key| match key {
            LoginKey::Scram(known, keys) if known == *salt => Some(keys),
            _ => None,
        });
        match known {
            Some(keys) => Some(keys),
            None => {
                derive(
                    written.filter(|entry| Hash::of(&entry.0).is_none())?,
                    salt,
                    Keys::of,
                )
                .await
            }
        }
    }

    /// The digits of the verifier. Nothing shows whether they are still valid, so the newest are taken.
    pub(super) fn md5(&self, role: &str, written: Option<&Password>) -> Option<String> {
        match (
            self.keys.as_ref()?,
            written.and_then(|entry| md5_digits(entry, role)),
        ) {
            ((LoginKey::Md5(_), _), Some(digits)) => Some(digits),
            ((LoginKey::Md5(own), newest), None) => Some(match newest.get() {
                LoginKey::Md5(digits) => digits,
                _ => own.clone(),
            }),
            _ => None,
        }
    }

    pub(super) fn cleartext(&self) -> Option<Bytes> {
        let (LoginKey::Cleartext(own), newest) = self.keys.as_ref()? else {
            return None;
        };
        Some(match newest.get() {
            LoginKey::Cleartext(password) => password,
            _ => own.clone(),
        })
    }
}

/// None for a SCRAM verifier.
pub(super) fn md5_digits(Password(entry): &Password, role: &str) -> Option<String> {
    let mut hash = match Hash::of(entry) {
        None => password::md5(entry.as_bytes(), role.as_bytes()),
        Some(Hash::Md5) => entry.to_string(),
        Some(Hash::Scram) => return None,
    };
    Some(hash.split_off("md5".len()))
}

/// Derives something from a password, which takes too long for a worker.
pub(super) async fn derive<T: Send + 'static>(
    password: &Password,
    salt: &Salt,
    of: fn(&str, &Salt) -> T,
) -> Option<T> {
    let (Password(password), salt) = (password.clone(), salt.clone());
    tokio::task::spawn_blocking(move || of(&password, &salt))
        .await
        .ok()
}
