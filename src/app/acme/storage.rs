//! Files of ACME: the account, the schedule of each name, and the locks of the proxies that share them.
//!
//! Errors are descriptions that name the file. Invariants: only the holder of its lock writes a file; it is replaced as a
//! whole; a record that cannot be read is never overwritten.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use bellwether_net::tls::AcmeAuthority;

/// Version of all records.
const VERSION: u64 = 1;

/// Content of `account.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredAccount {
    pub(super) url: String,
    /// PKCS#8 in base64.
    pub(super) key: String,
}

/// Content of `NAME.schedule`. Times are seconds since 1970.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct OrderSchedule {
    /// No order is made before this time.
    pub(super) next_attempt: i64,
    /// Refused attempts since the last certificate.
    pub(super) refusals: u32,
    /// Other failed attempts since the last certificate.
    pub(super) failures: u32,
    pub(super) error: Option<String>,
    pub(super) suggestion: Option<RenewalSuggestion>,
}

/// The authority's last response about the time of a renewal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RenewalSuggestion {
    /// ID of the certificate that it applies to.
    pub(super) certificate: String,
    pub(super) renew_at: Option<i64>,
    pub(super) ask_again: i64,
}

/// Content of `NAME.record`: a TXT record that may be in DNS, and must be removed.
#[derive(Serialize, Deserialize)]
pub(super) struct TxtRecord {
    /// With the final dot.
    pub(super) name: String,
    pub(super) value: String,
}

/// Takes the lock of a name until the files are dropped or the process ends. None if it is taken.
pub(super) fn lock_name(authority: &AcmeAuthority, name: &str) -> Result<Option<[File; 2]>, String> {
    // Earlier versions take this one exclusively, for any name.
    let Some(folder) = lock(&authority.folder.join("lock"), File::try_lock_shared)? else {
        return Ok(None);
    };
    let own = lock(&authority.file(name, "lock"), File::try_lock)?;
    Ok(own.map(|own| [folder, own]))
}

/// Waits for the lock of a file.
pub(super) async fn wait_for_lock(path: &Path, limit: Duration) -> Result<File, String> {
    let give_up = Instant::now() + limit;
    loop {
        match lock(path, File::try_lock)? {
            Some(file) => return Ok(file),
            None if Instant::now() < give_up => sleep(Duration::from_millis(200)).await,
            None => return Err(format!("another order has held {} for {limit:?}", path.display())),
        }
    }
}

fn lock(path: &Path, try_lock: fn(&File) -> Result<(), TryLockError>) -> Result<Option<File>, String> {
    block_in_place(|| {
        let file = create_lock_file(path).map_err(|error| unwritable(path, &error))?;
        match try_lock(&file) {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(format!("{} cannot be locked: {error}", path.display())),
        }
    })
}

/// Reads a record; none if there is no file.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, String> {
    let file = path.display();
    let bytes = match block_in_place(|| fs::read(path)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("{file} cannot be read: {error}; {STORAGE_ADVICE}")),
    };
    let damaged =
        |error: &dyn std::error::Error| format!("{file} is damaged ({error}); restore or remove it");
    let text = bellwether_core::text::decode(&bytes).map_err(|error| damaged(&error))?;
    let record: Value = serde_json::from_str(&text).map_err(|error| damaged(&error))?;
    let version = &record["version"];
    if *version != VERSION {
        return Err(format!(
            "{file} has version {version}, and this proxy reads version {VERSION}; upgrade it"
        ));
    }
    serde_json::from_value(record)
        .map(Some)
        .map_err(|error| damaged(&error))
}

/// Writes a record with its version.
pub(super) fn save(path: &Path, record: &impl Serialize) -> Result<(), String> {
    let mut record = serde_json::to_value(record).map_err(|error| error.to_string())?;
    record["version"] = VERSION.into();
    write(path, &format!("{record:#}\n"))
}

/// Replaces a file atomically and durably.
pub(super) fn write(path: &Path, content: &str) -> Result<(), String> {
    let written = block_in_place(|| {
        create_folders(path)?;
        bellwether_net::file::replace(path, content.as_bytes())
    });
    written.map_err(|error| unwritable(path, &error))
}

/// Creates the folders of a file, for the user of the proxy alone.
fn create_folders(path: &Path) -> io::Result<()> {
    let create = |folder| DirBuilder::new().recursive(true).mode(0o700).create(folder);
    path.parent().map_or(Ok(()), create)
}

fn create_lock_file(path: &Path) -> io::Result<File> {
    create_folders(path)?;
    // A shared lock on NFS needs a file that is open for reading.
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("{} cannot be written: {error}; {STORAGE_ADVICE}", path.display())
}

const STORAGE_ADVICE: &str = "`acme.storage` must be a folder that the user of the proxy can write";
