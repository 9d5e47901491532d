//! Access files: the files of users, of token keys and of addresses, whose changes apply without the rest of the configuration.
//!
//! A configuration reads each of them once, to report its mistakes and to give a new live object its first content. From then on, that
//! object follows the file (`snapshot/access_files`), and the configuration only refers to it.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Span;
use super::inputs::FirstAnswers;
use super::read::ConfigRecording;

pub use super::access_damage::{Damage, FileUses};
pub use super::access_text::{Progress, plain_text, split_last_line};
pub use super::address_list::AddressList;

/// The [`plain_text`] of a file, or why it cannot be read.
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
    /// The name of the file of addresses that is written at each position.
    address_file_names: Mutex<HashMap<Span, String>>,
}

impl AccessInputs {
    pub(crate) fn address_file_names(&self) -> MutexGuard<'_, HashMap<Span, String>> {
        self.address_file_names
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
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

    /// The files of addresses as this configuration has read them.
    #[must_use]
    pub fn address_files(&self) -> BTreeMap<PathBuf, Arc<AddressList>> {
        self.access().addresses.all()
    }

    pub(crate) fn address_file_names(&self) -> HashMap<Span, String> {
        self.access().address_file_names().clone()
    }
}
