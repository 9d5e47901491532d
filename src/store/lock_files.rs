//! Liveness of the processes that share an SQLite file. Each holds a lock on a file of its own beside it. The kernel
//! releases the lock when the process ends, so a restart continues its transactions without waiting for a lease.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// The lock of this process. Dropping it removes its file.
#[derive(Debug)]
pub(super) struct OwnerLock {
    store: PathBuf,
    path: PathBuf,
    _file: File,
}

impl OwnerLock {
    pub(super) fn take(store: &Path, owner: &str) -> io::Result<Self> {
        // Processes that reach the store through different links must find each other's locks.
        let store = store.canonicalize()?;
        let path = path_of(&store, owner);
        let file = File::create_new(&path)?;
        file.lock()?;
        Ok(Self {
            store,
            path,
            _file: file,
        })
    }

    /// True if the process with this name has ended; its file is then removed.
    pub(super) fn reap(&self, owner: &str) -> bool {
        let path = path_of(&self.store, owner);
        match File::open(&path) {
            Ok(file) => file
                .try_lock()
                .inspect(|()| drop(std::fs::remove_file(&path)))
                .is_ok(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

impl Drop for OwnerLock {
    fn drop(&mut self) {
        // A file that is left behind does no harm.
        drop(std::fs::remove_file(&self.path));
    }
}

fn path_of(store: &Path, owner: &str) -> PathBuf {
    store.with_added_extension(format!("{}.lock", owner.replace('/', "")))
}
