//! Patterns of `include`: paths in whose file name `*` and `?` stand for any characters and for one.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// True if the file name has a wildcard.
#[must_use]
pub fn is_pattern(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.to_string_lossy().contains(['*', '?']))
}

/// True if the file name of a pattern matches a name. Hidden files belong to editors and Kubernetes (`..data`).
#[must_use]
pub fn matches(pattern: &Path, name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    !name.starts_with(b".") && fits(pattern.file_name().unwrap_or_default().as_encoded_bytes(), name)
}

/// Files that a path or a pattern names, in alphabetical order. **Blocks**.
///
/// None if the file is missing, or the folder cannot be read: a volume that is not mounted must not pass for an empty one.
#[must_use]
pub fn files(pattern: &Path) -> Option<Vec<PathBuf>> {
    if !is_pattern(pattern) {
        // If that cannot be known, reading the file gives the reason.
        return pattern
            .try_exists()
            .unwrap_or(true)
            .then(|| vec![pattern.to_path_buf()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(pattern.with_file_name(".")).ok()? {
        let name = entry.ok()?.file_name();
        let path = pattern.with_file_name(&name);
        if matches(pattern, &name) && path.is_file() {
            found.push(path);
        }
    }
    found.sort();
    Some(found)
}

/// True if a name matches a pattern of `*` and `?`. Takes about linear time, because there is only one position for
/// backtracking.
fn fits(pattern: &[u8], name: &[u8]) -> bool {
    let (mut p, mut n) = (0, 0);
    let mut back: Option<(usize, usize)> = None;
    while n < name.len() {
        match pattern.get(p) {
            Some(b'*') => {
                back = Some((p, n));
                p += 1;
            }
            Some(c) if *c == b'?' || name.get(n) == Some(c) => {
                p += 1;
                n += 1;
            }
            _ => match &mut back {
                Some((star, from)) => {
                    *from += 1;
                    p = *star + 1;
                    n = *from;
                }
                None => return false,
            },
        }
    }
    pattern
        .get(p..)
        .is_some_and(|rest| rest.iter().all(|c| *c == b'*'))
}
