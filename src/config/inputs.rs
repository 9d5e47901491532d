//! The answers of the file system while a configuration is read, so that the same configuration can be read again later.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::access_files::AccessInputs;

/// What the proxy does with a path of its configuration. That tells which files belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// It reads the file.
    Input,
    /// It writes the file, and others beside it.
    Output,
    /// It reads all files that match the pattern.
    Pattern,
    /// It keeps late writes in the folder.
    Queues,
    /// It keeps ACME accounts and certificates in the folder.
    Certificates,
}

/// Files and directory listings that one configuration consists of.
#[derive(Debug, Default)]
pub(crate) struct RecordedInputs {
    pub(crate) contents: FirstAnswers<Result<Vec<u8>, crate::Advice>>,
    /// Length and hash of the files that others have read for this configuration.
    pub(crate) noted: FirstAnswers<(usize, u64)>,
    pub(crate) exists: FirstAnswers<Result<bool, crate::Advice>>,
    pub(crate) matches: FirstAnswers<Option<Vec<PathBuf>>>,
    pub(crate) canonical: FirstAnswers<PathBuf>,
    pub(crate) access: AccessInputs,
    /// The paths that values name, apart from pages.
    pub(crate) own: FirstAnswers<FileRole>,
}

impl RecordedInputs {
    /// Notes a path that is named by the value at `key`, which is written with dots. A new key is private unless it is listed here.
    pub(crate) fn note_named(&self, path: &Path, key: &str) {
        let mut names = key.rsplit('.');
        let role = match (names.next(), names.next()) {
            (Some("body_file" | "files" | "root"), _) | (Some("body"), Some("direct_response")) => return,
            (Some("state_file" | "file"), _) => FileRole::Output,
            (Some("late"), _) => FileRole::Queues,
            (Some("storage"), _) => FileRole::Certificates,
            _ => FileRole::Input,
        };
        self.own.get(path, |_| role);
    }
}

/// The first answer about each path.
pub(crate) struct FirstAnswers<T>(Mutex<BTreeMap<PathBuf, T>>);

impl<T: Clone> FirstAnswers<T> {
    /// The recorded answer. `ask` is called only if there is none yet.
    pub(crate) fn get(&self, path: &Path, ask: impl FnOnce(&Path) -> T) -> T {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.entry(path.to_owned()).or_insert_with(|| ask(path)).clone()
    }

    /// True if there is an answer about this path.
    pub(crate) fn has(&self, path: &Path) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .contains_key(path)
    }

    /// A copy of all answers.
    pub(crate) fn all(&self) -> BTreeMap<PathBuf, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The paths that were asked about.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.keys().cloned().collect()
    }

    /// True if `test` holds for one of the answers.
    pub(crate) fn any(&self, test: impl Fn(&Path, &T) -> bool) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter().any(|(path, answer)| test(path, answer))
    }
}

impl<T: Hash> Hash for FirstAnswers<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .for_each(|answer| answer.hash(state));
    }
}

impl<T> Default for FirstAnswers<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// Shows no contents, because files can hold secrets.
impl<T> fmt::Debug for FirstAnswers<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FirstAnswers").finish_non_exhaustive()
    }
}
