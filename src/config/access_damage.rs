//! What is wrong with an access file, and how `status` describes the consequences.

use std::path::Path;

use bellwether_core::status::{AccessFallback, AccessFileProblem};

use crate::access_files::AccessText;

/// What a configuration does with a file. That decides what its damage means for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileUses {
    /// It only admits those who are listed.
    Admits,
    /// It has only lists that keep their entries while the file is damaged, such as blocklists.
    Keeps,
    /// It has lists of both kinds.
    Both,
}

/// The reason why a file is not in force as it is written. It never quotes the file, which may contain secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    why: String,
    remedy: &'static str,
    extent: Extent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    Lines,
    File,
}

impl Damage {
    /// Damage that leaves the other lines usable.
    #[must_use]
    pub const fn of_lines(why: String, remedy: &'static str) -> Self {
        let extent = Extent::Lines;
        Self { why, remedy, extent }
    }

    /// Damage that leaves nothing usable.
    #[must_use]
    pub const fn of_content(why: String, remedy: &'static str) -> Self {
        let extent = Extent::File;
        Self { why, remedy, extent }
    }

    /// The damage of a file that cannot be read, or that has lost all its content.
    #[must_use]
    pub fn of_absence(name: &str, text: &AccessText, had_entries: bool) -> Option<Self> {
        match text {
            Err(error) => Some(Self::of_content(
                format!("{name} cannot be read: {error}"),
                "Restore the file, and let the proxy's user read it.",
            )),
            Ok(text) if text.trim().is_empty() && had_entries => Some(Self::of_content(
                format!("{name} has become completely empty, as after a failed download"),
                "Restore the file before you restart or upgrade the proxy. To clear it on purpose, leave a comment in it.",
            )),
            Ok(_) => None,
        }
    }

    /// The problem for `status`.
    #[must_use]
    pub fn problem(&self, path: &Path, uses: FileUses) -> AccessFileProblem {
        let fallback = match (self.extent, uses) {
            (Extent::Lines, FileUses::Admits) => AccessFallback::SkipsLines,
            // A listener that is closed matters more than what other lists keep of the same file.
            (Extent::File, FileUses::Admits | FileUses::Both) => AccessFallback::AdmitsNobody,
            (Extent::Lines, FileUses::Both) | (_, FileUses::Keeps) => AccessFallback::KeepsAddresses,
        };
        AccessFileProblem::new(&path.to_string_lossy(), &self.why, self.remedy, fallback)
    }
}
