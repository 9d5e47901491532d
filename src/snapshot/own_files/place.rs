//! The places on the disk where the proxy keeps files of its own, and which names belong to each.

use std::path::{Path, PathBuf};

use crate::file_aliases::COPIES;

/// What the proxy and SQLite append to the name of a file for their drafts, journals and further records, and log rotation for its archives.
const COMPANIONS: [&str; 8] = ["new", "leaders", "origins", "wal", "shm", "journal", "xz", "bz2"];
/// Extensions of the files in the folder of `replicate.late`.
const OF_QUEUES: [&str; 6] = ["db", "db-wal", "db-shm", "db-journal", "turn", "next"];

/// A place with files of the proxy. Its path has no symbolic links.
#[derive(Debug)]
pub(super) enum Place {
    /// A file that is read, and its precompressed copies.
    Input(PathBuf),
    /// A file that is written, with its companions and the copies that log rotation leaves.
    Output(PathBuf),
    /// The files of late writes in this folder.
    Queues(PathBuf),
    /// All files in this folder, but not those in its subfolders.
    Folder(PathBuf),
}

impl Place {
    /// True if the file with this real path belongs to the place.
    pub(super) fn has(&self, file: &Path) -> bool {
        match self {
            Self::Input(own) => ending_after(own, file).is_some_and(str::is_empty),
            Self::Output(own) => ending_after(own, file).is_some_and(is_companion),
            Self::Queues(folder) => {
                let extension = file.extension().unwrap_or_default();
                file.parent() == Some(folder) && OF_QUEUES.iter().any(|known| extension == *known)
            }
            Self::Folder(folder) => file.parent() == Some(folder),
        }
    }

    /// The paths at which the place may have a file now. **Blocks**.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let listed = |folder| entries(folder).filter(|file| self.has(file));
        match self {
            Self::Input(own) => {
                let copies = COPIES.map(|(_, ending)| own.with_added_extension(&ending[1..]));
                copies.into_iter().chain([own.clone()]).collect()
            }
            Self::Output(own) => {
                let beside = own.parent().into_iter().flat_map(listed);
                beside.chain([own.clone()]).collect()
            }
            Self::Queues(folder) | Self::Folder(folder) => listed(folder.as_path()).collect(),
        }
    }
}

/// The paths in a folder; none if it cannot be listed. **Blocks**.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// What the name of a file beside `own` adds to the name of `own`, apart from the ending of a compressed copy.
fn ending_after<'a>(own: &Path, file: &'a Path) -> Option<&'a str> {
    let name = file.file_name()?.as_encoded_bytes();
    let ending = str::from_utf8(name.strip_prefix(own.file_name()?.as_encoded_bytes())?).ok()?;
    let uncompressed = COPIES.iter().find_map(|(_, copy)| ending.strip_suffix(copy));
    (own.parent() == file.parent()).then(|| uncompressed.unwrap_or(ending))
}

/// True for endings such as `-wal`, `.leaders.new` and `.1`. A page such as `state.html` may lie beside a file named `state`.
fn is_companion(ending: &str) -> bool {
    let Some(words) = ending.strip_prefix(['.', '-']) else {
        return ending.is_empty();
    };
    let is_known = |word: &str| COMPANIONS.contains(&word) || word.bytes().all(|byte| byte.is_ascii_digit());
    words.rsplit('.').next() == Some("lock") || words.split(['.', '-', '_']).all(is_known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_has_its_companions_and_no_pages_with_similar_names() {
        for (place, own, public) in [
            (
                Place::Input("/a/users".into()),
                "users users.gz",
                "users.html users.1 users2 b/users",
            ),
            (
                Place::Output("/a/state".into()),
                "state state.leaders.new state-wal state.a1.lock state.2.gz state.3.xz state-2026-01-31_08",
                "state.html states state-2026.html b/state",
            ),
            (Place::Queues("/a".into()), "b.db b.db-wal", "b.html b/c.db"),
            (Place::Folder("/a".into()), "b", "b/c ../b"),
        ] {
            let has = |name: &str| place.has(&Path::new("/a").join(name));
            assert!(own.split(' ').all(has), "{place:?}");
            assert!(!public.split(' ').any(has), "{place:?}");
        }
    }
}
