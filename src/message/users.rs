//! Basic authentication (RFC 7617) against a file of `htpasswd`.
//!
//! Hashes are slow on purpose, and browsers send the password with every request. So results are remembered under a keyed
//! hash: the right password of each user, and the latest wrong ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_headers::Headers;

use super::list;
use super::password_hash::{MAX_PASSWORD, PasswordHash};

/// Name and password of a request.
pub struct BasicLogin {
    /// Name of the user.
    pub name: String,
    password: Vec<u8>,
}

impl BasicLogin {
    /// Reads `Authorization: Basic`.
    pub fn of(request: &Headers) -> Option<Self> {
        let decoded = BASE64_STANDARD
            .decode(list::credentials(request, "basic")?)
            .ok()?;
        let colon = memchr::memchr(b':', &decoded)?;
        Some(Self {
            name: std::str::from_utf8(&decoded[..colon]).ok()?.to_owned(),
            // One more byte shows that it is too long.
            password: decoded[colon + 1..]
                .iter()
                .take(MAX_PASSWORD + 1)
                .copied()
                .collect(),
        })
    }
}

/// The users of one file.
pub struct UserFile {
    current: ArcSwap<Users>,
    key: hmac::Key,
    /// The users who had an MD5 hash when the file was parsed.
    with_md5: Vec<String>,
}

/// One version of the file. Versions share a user whose line is the same, and with it the remembered password.
struct Users {
    by_name: BTreeMap<String, Arc<KnownUser>>,
    wrong: [AtomicU64; 256],
}

impl Users {
    /// These users, who take over the passwords that `before` remembers.
    fn after(mut by_name: BTreeMap<String, Arc<KnownUser>>, before: &Self) -> Arc<Self> {
        for (name, user) in &mut by_name {
            if let Some(old) = before.by_name.get(name).filter(|old| old.hash == user.hash) {
                *user = Arc::clone(old);
            }
        }
        Self::new(by_name)
    }

    fn new(by_name: BTreeMap<String, Arc<KnownUser>>) -> Arc<Self> {
        let wrong = std::array::from_fn(|_| AtomicU64::new(0));
        Arc::new(Self { by_name, wrong })
    }

    /// Slot of a login among the wrong ones, and its value there.
    fn slot(&self, tag: &hmac::Tag) -> (&AtomicU64, u64) {
        let bytes = tag.as_ref();
        (
            &self.wrong[usize::from(bytes[8])],
            u64::from_le_bytes(std::array::from_fn(|at| bytes[at])),
        )
    }
}

struct KnownUser {
    hash: PasswordHash,
    right: OnceLock<hmac::Tag>,
}

/// A line that cannot be used. It does not contain the line's text, which may be a password.
#[derive(Debug)]
pub struct BadUserLine {
    /// Number of the line, from 1.
    pub line: usize,
    /// Name of the user, if a new hash mends the line.
    pub user: Option<String>,
    /// Description of the mistake.
    pub why: &'static str,
}

impl UserFile {
    /// Parses a file. `secret` is the key under which results are remembered.
    ///
    /// # Errors
    /// All lines that cannot be used.
    pub fn parse(text: &str, secret: &[u8]) -> Result<Self, Vec<BadUserLine>> {
        let (file, bad) = Self::parse_usable(text, secret);
        if bad.is_empty() { Ok(file) } else { Err(bad) }
    }

    /// Like [`Self::parse`], but returns the usable lines beside the others. A user with several lines is left out, because any of
    /// them may hold the password that was meant to be replaced.
    pub fn parse_usable(text: &str, secret: &[u8]) -> (Self, Vec<BadUserLine>) {
        let (mut users, mut bad) = (BTreeMap::new(), Vec::new());
        let mut names = BTreeSet::new();
        for (line, content) in (1..).zip(text.lines().map(str::trim)) {
            if content.is_empty() || content.starts_with('#') {
                continue;
            }
            let mut refuse = |user, why| bad.push(BadUserLine { line, user, why });
            // A third field is a comment.
            let mut fields = content.split(':');
            let (Some(name), Some(hash)) = (fields.next().filter(|name| !name.is_empty()), fields.next())
            else {
                refuse(None, "is not `name:hash`");
                continue;
            };
            if let Some(why) = flaw_of_name(name) {
                refuse(None, why);
                continue;
            }
            if !names.insert(name) {
                refuse(None, "repeats the user of an earlier line");
                users.remove(name);
                continue;
            }
            match PasswordHash::parse(hash) {
                Ok(hash) => {
                    let right = OnceLock::new();
                    users.insert(name.to_owned(), Arc::new(KnownUser { hash, right }));
                }
                Err(why) => refuse(Some(name.to_owned()), why),
            }
        }
        let weak = users.iter().filter(|(_, user)| user.hash.is_md5());
        let file = Self {
            with_md5: weak.map(|(name, _)| name.clone()).collect(),
            current: ArcSwap::new(Users::new(users)),
            key: hmac::Key::new(hmac::HMAC_SHA256, secret),
        };
        (file, bad)
    }

    /// Puts the users of these files in force for everybody who refers to this one. Of two lines for a user, the later counts. No
    /// password may have been verified with those files, because they remember results under another key.
    pub fn replace(&self, files: &[&Self]) {
        let users = files.iter().flat_map(|file| file.current.load().by_name.clone());
        self.current
            .store(Users::after(users.collect(), &self.current.load()));
    }

    /// True if the file has no user.
    pub fn is_empty(&self) -> bool {
        self.current.load().by_name.is_empty()
    }

    /// Names of the users whose hash is one of MD5.
    pub fn with_md5(&self) -> impl Iterator<Item = &str> {
        self.with_md5.iter().map(String::as_str)
    }

    /// True if both files have this user, with the same hash.
    pub fn agrees_on(&self, name: &str, other: &Self) -> bool {
        let (own, other) = (self.current.load(), other.current.load());
        let both = own.by_name.get(name).zip(other.by_name.get(name));
        both.is_some_and(|(own, other)| own.hash == other.hash)
    }

    fn tag(&self, name: &str, password: &[u8]) -> hmac::Tag {
        hmac::sign(&self.key, &[name.as_bytes(), b":", password].concat())
    }

    /// The tag of a login, which is the same for all passwords that the user's hash cannot tell apart.
    fn tag_for(&self, user: Option<&Arc<KnownUser>>, login: &BasicLogin) -> hmac::Tag {
        let password = &login.password[..];
        self.tag(
            &login.name,
            user.map_or(password, |user| user.hash.significant(password)),
        )
    }

    /// Result of an earlier [`Self::verify`] of this login, unless the user's line has changed since.
    pub fn remembered(&self, login: &BasicLogin) -> Option<bool> {
        let users = self.current.load();
        let user = users.by_name.get(&login.name);
        // The tag is also made for an unknown name, so that the time does not reveal names.
        let tag = self.tag_for(user, login);
        let right = user.and_then(|user| user.right.get());
        if right.is_some_and(|right| verify_slices_are_equal(right.as_ref(), tag.as_ref()).is_ok()) {
            return Some(true);
        }
        let (slot, value) = users.slot(&self.tag(&login.name, &login.password));
        // Ordering: Relaxed; a lone value.
        (slot.load(Ordering::Relaxed) == value).then_some(false)
    }

    /// Checks a login. **Blocks** for one hash, also for an unknown name, so that the time does not reveal names.
    pub fn verify(&self, login: &BasicLogin) -> bool {
        let users = self.current.load_full();
        let user = users.by_name.get(&login.name);
        // Users can have different costs, so each unknown name always takes the time of the same user.
        let (_, draw) = users.slot(&self.tag(&login.name, b""));
        let decoy = (users.by_name.values()).nth(draw as usize % users.by_name.len().max(1));
        let matches = user
            .or(decoy)
            .is_some_and(|user| user.hash.matches(&login.password));
        if let (Some(user), true) = (user, matches) {
            user.right.get_or_init(|| self.tag_for(Some(user), login));
            return true;
        }
        let (slot, value) = users.slot(&self.tag(&login.name, &login.password));
        slot.store(value, Ordering::Relaxed);
        false
    }
}

/// Why a name cannot be the one that its author means. Such a user could not log in, and with `;ada`, which is meant as a comment,
/// Ada's password would still be valid.
fn flaw_of_name(name: &str) -> Option<&'static str> {
    let is_invisible =
        |character: char| character.is_control() || matches!(character, '\u{200b}' | '\u{2060}' | '\u{feff}');
    if name.contains(char::REPLACEMENT_CHARACTER) {
        Some("has a name that is not UTF-8")
    } else if name.contains('\0') {
        Some(bellwether_core::text::HAS_NUL)
    } else if name.contains(is_invisible) || name.ends_with(char::is_whitespace) {
        Some("has an invisible character in its name, or a blank after it")
    } else if name.starts_with([',', ';', '"', '|']) {
        Some("has a separator or a quote before its name")
    } else {
        None
    }
}

impl std::fmt::Debug for UserFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} users", self.current.load().by_name.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_an_editor_or_a_spreadsheet_has_changed_is_refused() {
        let line = |name| format!("{name}:$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W");
        for name in [
            ";ada",
            ",ada",
            "\"ada\"",
            "ada ",
            "1\tada",
            "ada\u{200b}",
            "zo\u{fffd}",
        ] {
            assert!(UserFile::parse(&line(name), b"").is_err(), "{name:?}");
        }
        for name in ["  ada", "zo\u{eb}", "Lovelace, Ada", "o'neil@example.com"] {
            assert!(UserFile::parse(&line(name), b"").is_ok(), "{name:?}");
        }
    }

    #[test]
    fn a_new_version_of_the_file_remembers_only_users_whose_line_is_the_same() {
        // Of `htpasswd -B -C 4` for the passwords `secret` and `changed`.
        const SECRET: &str = "$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W";
        const CHANGED: &str = "$2y$04$7b5PW0GdZig3arACKO0MF.IkoMrIvL/aRu693iyzivAalWvtdUFBy";
        let logins = ["ada", "bob", "eve"].map(|name| BasicLogin {
            name: name.to_owned(),
            password: b"secret".to_vec(),
        });
        let before = UserFile::parse(&format!("ada:{SECRET}\nbob:{SECRET}\neve:{SECRET}"), b"one").unwrap();
        assert!(logins.iter().all(|login| before.verify(login)));
        let after = UserFile::parse(&format!("ada:{SECRET}\nbob:{CHANGED}"), b"two").unwrap();
        before.replace(&[&after]);
        assert_eq!(
            logins.map(|login| before.remembered(&login)),
            [Some(true), None, None]
        );
    }
}
