//! Access files: the files of users, of token keys and of addresses, whose changes apply without the rest of the configuration.
//!
//! A configuration reads each of them once, to report its mistakes and to give a new live object its first content. From then on, that
//! object follows the file (`snapshot/access_files`), and the configuration only refers to it.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash as _, Hasher};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bellwether_core::status::{AccessFallback, AccessFileProblem};
use bellwether_core::text;
use ipnet::IpNet;

use super::diagnostic::Diagnostics;
use super::inputs::FirstAnswers;
use super::read::ConfigRecording;
use super::{Document, Span};

#[doc(hidden)]
pub use super::access_damage::{Damage, FileUses};
#[doc(hidden)]
pub use super::access_text::{Progress, plain_text, split_last_line};
#[doc(hidden)]
pub use super::address_list::AddressList;

/// The [`plain_text`] of a file, or why it cannot be read.
#[doc(hidden)]
pub type AccessText = Result<Arc<str>, String>;

/// Greatest size of a file of users or keys, in MiB.
const MAX_MIB: u64 = 8;
/// The same for a file of addresses. Half a million of them fit, with a comment on each line.
const MAX_MIB_OF_ADDRESSES: u64 = 64;
/// Greatest number of unusable lines that a problem describes.
const MAX_DESCRIBED: usize = 3;

/// What an access file contained at one moment, or why it could not be read.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessContent(Result<Arc<Vec<u8>>, (io::ErrorKind, String)>);

impl AccessContent {
    /// Reads a file. **Blocks**.
    #[must_use]
    pub fn read(path: &Path) -> Self {
        Self::read_at_most(path, MAX_MIB)
    }

    /// Reads a file of addresses, which may be larger. **Blocks**.
    #[doc(hidden)]
    #[must_use]
    pub fn read_addresses(path: &Path) -> Self {
        Self::read_at_most(path, MAX_MIB_OF_ADDRESSES)
    }

    fn read_at_most(path: &Path, mib: u64) -> Self {
        Self(read_regular_file(path, mib).map_err(|error| (error.kind(), error.to_string())))
    }

    /// The content as text.
    ///
    /// # Errors
    /// Why the file could not be read.
    #[doc(hidden)]
    pub fn text(&self) -> AccessText {
        self.bytes().map(plain_text).map_err(|error| error.to_string())
    }

    /// The bytes of the file.
    ///
    /// # Errors
    /// Why the file could not be read.
    pub fn bytes(&self) -> io::Result<&[u8]> {
        match &self.0 {
            Ok(bytes) => Ok(bytes),
            Err((kind, why)) => Err(io::Error::new(*kind, why.clone())),
        }
    }

    /// The error, if it says nothing about the file, as when the process is out of descriptors. Nobody may be locked out for that.
    #[must_use]
    pub fn transient_error(&self) -> Option<&str> {
        use io::ErrorKind::{FileTooLarge, InvalidInput, NotADirectory, NotFound, PermissionDenied};
        match &self.0 {
            Ok(_) | Err((NotFound | NotADirectory | PermissionDenied | FileTooLarge | InvalidInput, _)) => {
                None
            }
            Err((_, why)) => Some(why),
        }
    }
}

/// Shows no content, because a file of users may contain passwords.
impl std::fmt::Debug for AccessContent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AccessContent").finish_non_exhaustive()
    }
}

fn read_regular_file(path: &Path, max_mib: u64) -> io::Result<Arc<Vec<u8>>> {
    let max_bytes = max_mib << 20;
    let metadata = std::fs::metadata(path)?;
    // Opening a pipe could block for ever.
    if !metadata.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "it is not a regular file",
        ));
    }
    let mut bytes = Vec::with_capacity(metadata.len().min(max_bytes + 1) as usize);
    std::fs::File::open(path)?
        .take(max_bytes + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than {max_mib}MiB"),
        ));
    }
    Ok(bytes.into())
}

/// The text of a file, in which each line that is not UTF-8 is replaced by one that no parser accepts.
#[must_use]
pub fn readable_lines(bytes: &[u8]) -> String {
    let bytes = text::utf8(bytes);
    let lines = bytes
        .split(|byte| *byte == b'\n')
        .map(|line| match std::str::from_utf8(line) {
            Ok(line) => line,
            Err(_) if line.trim_ascii_start().starts_with(b"#") => "#",
            Err(_) => "\u{fffd}",
        });
    lines.collect::<Vec<_>>().join("\n")
}

/// Describes unusable lines, given the number of each and what is wrong with it.
pub fn describe_lines(file: &str, lines: impl ExactSizeIterator<Item = (usize, &'static str)>) -> String {
    let more = lines.len().saturating_sub(MAX_DESCRIBED);
    let described = lines.take(MAX_DESCRIBED);
    let mut parts: Vec<String> = described
        .map(|(line, why)| format!("{file}:{line} {why}"))
        .collect();
    if more > 0 {
        parts.push(format!("{more} more cannot be used"));
    }
    parts.join("; ")
}

/// The access files of one reading.
#[derive(Debug, Default)]
pub(crate) struct AccessInputs {
    /// The files of users and of keys.
    contents: FirstAnswers<AccessContent>,
    pub(crate) addresses: FirstAnswers<Arc<AddressList>>,
    mentions: Mutex<AddressFileMentions>,
    pub(crate) problems: FirstAnswers<AccessFileProblem>,
    /// True for a reading from [`ConfigRecording::with_access_content`].
    pub(crate) is_tolerant: bool,
}

/// Where a configuration names its files of addresses.
#[derive(Debug, Default)]
pub(crate) struct AddressFileMentions {
    /// The name that is written at each position.
    pub(crate) names: HashMap<Span, String>,
    /// The file that each placeholder stands for.
    pub(crate) placeholders: BTreeMap<IpNet, PathBuf>,
}

impl AccessInputs {
    pub(crate) fn mentions(&self) -> MutexGuard<'_, AddressFileMentions> {
        self.mentions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The inputs of the tolerant reading that follows this one.
    fn with_content(&self, path: &Path, content: AccessContent) -> Self {
        let mut addresses = self.addresses.all();
        if let Some(list) = addresses.get_mut(path) {
            *list = Arc::new(list.next(&content.text(), Progress::Still));
        }
        let mut contents = self.contents.all();
        contents.insert(path.to_owned(), content);
        Self {
            contents: contents.into(),
            addresses: addresses.into(),
            is_tolerant: true,
            ..Self::default()
        }
    }
}

impl ConfigRecording {
    fn access(&self) -> &AccessInputs {
        &self.reader.inputs.access
    }

    /// The content of an access file for this configuration. **Blocks** the first time.
    #[must_use]
    pub fn access_content(&self, path: &Path) -> AccessContent {
        self.access().contents.get(path, AccessContent::read)
    }

    /// The access files that have been read for this configuration.
    #[must_use]
    pub fn access_files(&self) -> Vec<PathBuf> {
        let mut paths = [self.access().contents.paths(), self.access().addresses.paths()].concat();
        paths.sort();
        paths.dedup();
        paths
    }

    /// The files of addresses as this configuration has read them, each with the block that stands for it in the document's lists.
    #[doc(hidden)]
    #[must_use]
    pub fn address_files(&self) -> Vec<(IpNet, PathBuf, Arc<AddressList>)> {
        let lists = self.access().addresses.all();
        let placeholders = self.access().mentions().placeholders.clone();
        let with_list = |(placeholder, path)| {
            let list = Arc::clone(lists.get(&path)?);
            Some((placeholder, path, list))
        };
        placeholders.into_iter().filter_map(with_list).collect()
    }

    pub(crate) fn address_file_names(&self) -> HashMap<Span, String> {
        self.access().mentions().names.clone()
    }

    /// Reads the same configuration again with other content for one access file, and notes damage instead of refusing it. This is for
    /// programs that publish snapshots themselves: a running proxy follows its access files without reading the configuration.
    ///
    /// # Errors
    /// The problems of the configuration.
    pub fn with_access_content(&self, path: &Path, content: AccessContent) -> Result<Document, Diagnostics> {
        self.replay_with(self.access().with_content(path, content))
    }

    /// True for a reading from [`Self::with_access_content`].
    #[must_use]
    pub fn tolerates_damage(&self) -> bool {
        self.access().is_tolerant
    }

    /// Notes the damage that a tolerant reading has found in a file. Only the first report about a file counts.
    pub fn note_damage(&self, path: &Path, why: &str, remedy: &'static str, fallback: AccessFallback) {
        self.note_problem(
            path,
            AccessFileProblem::new(&path.to_string_lossy(), why, remedy, fallback),
        );
    }

    /// Like [`Self::note_damage`].
    #[doc(hidden)]
    pub fn note_problem(&self, path: &Path, problem: AccessFileProblem) {
        self.access().problems.get(path, |_| problem);
    }

    /// The damage that has been noted, by file.
    #[must_use]
    pub fn access_problems(&self) -> BTreeMap<PathBuf, AccessFileProblem> {
        self.access().problems.all()
    }

    /// Adds the addresses that come from files to a hash.
    pub fn hash_addresses(&self, mut state: &mut dyn Hasher) {
        for list in self.access().addresses.all().values() {
            list.in_force().hash(&mut state);
        }
    }
}
