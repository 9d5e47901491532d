//! Files that must survive a crash or a loss of power.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Replaces a file atomically and durably with one that only its owner can read. **Blocks** on the disk.
///
/// The draft has a fixed name, so that crashes leave no growing pile of drafts, which may hold private keys. The caller must
/// therefore be the file's only writer.
///
/// # Errors
/// The file cannot be written. It has either its previous content or the new one.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&draft)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}
