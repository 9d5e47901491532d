//! The live object of a file of addresses, users or token keys. Every route that names the file refers to it, and it outlives reloads.
//!
//! It is given one reading of the file after another, and decides without I/O what each of them puts in force.
//!
//! Invariant: only [`AccessFile::update`] changes an object. A compilation merely looks it up, so a reload can neither lose what the
//! object has kept from a damaged file, nor apply the file by other rules.

mod entries;
mod named;
mod timing;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_config::access_files::{AccessContent, AccessText, AddressList, Damage, FileUses, Progress};
use bellwether_core::Moment;
use bellwether_core::status::{AccessFallback, AccessFileProblem};
use bellwether_message::jwt::IssuerKeys;
use bellwether_message::users::UserFile;
use bellwether_route::addresses::LiveAddresses;
use parking_lot::Mutex;

use self::entries::{Entries, KeyList, UserList};
pub(crate) use self::named::NamedFiles;
pub use self::named::PlannedAccessFile;
pub use self::timing::pause;
use self::timing::{Seen, Timing};

/// The live objects of a configuration.
pub type AccessFiles = BTreeMap<AccessKey, Arc<AccessFile>>;

/// What identifies a live object from one configuration to the next.
pub type AccessKey = (AccessKind, PathBuf);

/// What a file lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessKind {
    /// Addresses, blocks and ranges.
    Addresses,
    /// Users and the hashes of their passwords.
    Users,
    /// The keys of a token issuer.
    Keys,
}

/// One reading of a file.
#[derive(Debug)]
pub struct Reading {
    /// What the file contained.
    pub content: AccessContent,
    /// True if a writer has closed or replaced the file since the previous reading.
    pub was_closed: bool,
    /// True if a writer has begun to change the file, and is expected to continue.
    pub is_open: bool,
    /// Time of the reading.
    pub at: Moment,
}

/// The result of a reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// True if the rules in force, or the problem for `status`, may be different now.
    pub has_changed: bool,
    /// False if the file has to be read again after a [`pause`], whether or not it changes.
    pub is_settled: bool,
}

/// The part of a file that requests read, without a lock.
#[derive(Debug)]
pub enum LiveEntries {
    /// Of [`AccessKind::Addresses`].
    Addresses(Arc<LiveAddresses>),
    /// Of [`AccessKind::Users`].
    Users(Arc<UserFile>),
    /// Of [`AccessKind::Keys`].
    Keys(Arc<IssuerKeys>),
}

/// A file of addresses, users or token keys.
pub struct AccessFile {
    path: PathBuf,
    /// Name of the file, as written.
    name: String,
    live: LiveEntries,
    /// Held while the file is read, so only its readers take this lock.
    state: Mutex<FileState>,
    trouble: Mutex<Option<Trouble>>,
}

struct FileState {
    entries: Entries,
    /// The latest reading that counted.
    text: AccessText,
    timing: Timing,
}

#[derive(PartialEq, Eq)]
enum Trouble {
    Damage(Damage),
    /// An error that says nothing about the file, for which nobody may be locked out.
    Transient(String),
}

impl AccessFile {
    /// The object of a file of addresses, as a configuration has read it.
    #[must_use]
    pub(crate) fn of_addresses(path: &Path, list: &AddressList) -> Self {
        let live = Arc::new(LiveAddresses::new(list.name(), list.in_force().clone()));
        let entries = Entries::Addresses(Arc::clone(&live), Box::new(list.clone()));
        Self::new(
            path,
            list.name(),
            LiveEntries::Addresses(live),
            entries,
            list.text(),
        )
    }

    /// The object of a file of users. `secret` is the key under which verified passwords are remembered.
    #[must_use]
    pub(crate) fn of_users(path: &Path, name: &str, text: &AccessText, secret: &[u8]) -> Self {
        let live = Arc::new(UserFile::parse_usable("", secret).0);
        let entries = Entries::Users(UserList::new(Arc::clone(&live), name, text));
        Self::new(path, name, LiveEntries::Users(live), entries, text)
    }

    /// The object of a file of token keys.
    #[must_use]
    pub(crate) fn of_keys(path: &Path, name: &str, text: &AccessText) -> Self {
        let list = KeyList::new(name, text);
        let live = LiveEntries::Keys(Arc::clone(list.live()));
        Self::new(path, name, live, Entries::Keys(list), text)
    }

    fn new(path: &Path, name: &str, live: LiveEntries, entries: Entries, text: &AccessText) -> Self {
        Self {
            path: path.to_owned(),
            name: name.to_owned(),
            live,
            trouble: Mutex::new(entries.damage().cloned().map(Trouble::Damage)),
            state: Mutex::new(FileState {
                entries,
                text: text.clone(),
                timing: Timing::default(),
            }),
        }
    }

    /// Path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What routes refer to.
    #[must_use]
    pub const fn live(&self) -> &LiveEntries {
        &self.live
    }

    /// Takes in the reading that `read` makes. That is called under the lock, so that an older reading cannot overtake a newer one.
    pub fn update(&self, debounce: Duration, read: impl FnOnce() -> Reading) -> Outcome {
        let mut state = self.state.lock();
        let reading = read();
        let (has_other_entries, trouble) = match reading.content.transient_error() {
            Some(error) => (false, Some(Trouble::Transient(error.to_owned()))),
            None => {
                let has_changed = state.take(&self.name, &reading, debounce);
                (has_changed, state.entries.damage().cloned().map(Trouble::Damage))
            }
        };
        let mut known = self.trouble.lock();
        let outcome = Outcome {
            has_changed: has_other_entries || *known != trouble,
            is_settled: state.timing.is_settled() && !matches!(trouble, Some(Trouble::Transient(_))),
        };
        *known = trouble;
        outcome
    }

    /// True if the file is not in force as it is written.
    #[must_use]
    pub fn has_problem(&self) -> bool {
        self.trouble.lock().is_some()
    }

    /// The problem for `status`, given what the configuration does with the file.
    #[must_use]
    pub fn problem(&self, uses: FileUses) -> Option<AccessFileProblem> {
        let trouble = self.trouble.lock();
        Some(match trouble.as_ref()? {
            Trouble::Damage(damage) => damage.problem(&self.path, uses),
            Trouble::Transient(error) => AccessFileProblem::new(
                &self.path.to_string_lossy(),
                &format!("The file cannot be read: {error}"),
                "Remove the cause. The proxy then applies the file by itself.",
                AccessFallback::KeepsContent,
            ),
        })
    }
}

impl FileState {
    /// True if the rules in force may have changed.
    fn take(&mut self, name: &str, reading: &Reading, debounce: Duration) -> bool {
        let text = reading.content.text();
        let seen = match text.as_deref() {
            _ if text == self.text => Seen::Same,
            Ok(text) if !text.trim().is_empty() => Seen::Other,
            Ok(_) | Err(_) => Seen::Absent,
        };
        // A download can stall for much longer than `debounce`, and half a blocklist must not replace the whole one meanwhile.
        let debounce = if reading.is_open { Duration::MAX } else { debounce };
        let progress = match self.timing.advance(seen, reading.at, debounce) {
            None => return false,
            Some(Progress::Moving) if reading.was_closed => Progress::Closed,
            Some(Progress::Moving) if reading.is_open => Progress::Open,
            Some(progress) => progress,
        };
        let earlier = std::mem::replace(&mut self.text, text);
        (self.entries).take(name, &self.text, earlier.as_deref().unwrap_or_default(), progress)
    }
}

impl std::fmt::Debug for AccessFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "access file {}", self.path.display())
    }
}
