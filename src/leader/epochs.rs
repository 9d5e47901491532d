//! Epochs on disk: for each cluster the highest epoch that a leader has claimed, and the points at which histories parted.
//!
//! If a new process can reach only a deposed leader, it must refuse it. So each higher epoch is stored here before it is
//! used. The file is small and always written completely: under another name, flushed to the disk, and renamed. Elections
//! are rare, so a flush for each does not matter.
//!
//! Invariant: the file always contains one complete state. If it cannot be read, the proxy does not start, because
//! without it the proxy could not keep the configured guarantees.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bellwether_consistency::group::state::Durable;
use bellwether_net::file::replace;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use bellwether_cluster::group::record::GroupRecord;

/// Version of the format.
const VERSION: u32 = 1;
/// Maximum size of the file, in bytes. The proxy never writes a larger one.
const MOST: u64 = 16 << 20;

/// The file and its content.
#[derive(Debug)]
pub struct Epochs {
    path: PathBuf,
    known: Mutex<BTreeMap<Arc<str>, GroupRecord>>,
    /// Held during a write, so that a stalled disk blocks no reader of `known`.
    writing: Mutex<()>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EpochsFile {
    version: u32,
    clusters: BTreeMap<Arc<str>, GroupRecord>,
}

impl Epochs {
    /// Opens the file, which is next to the state file. **Blocks**.
    ///
    /// # Errors
    /// The file exists, but cannot be read or has another content.
    pub fn open(state_file: &Path) -> io::Result<Self> {
        let mut path = state_file.as_os_str().to_owned();
        path.push(".leaders");
        let path = PathBuf::from(path);
        let known = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
            Ok(file) if file.len() > MOST => return Err(io::Error::other("it is too large")),
            Ok(_) => {
                let content: EpochsFile = serde_json::from_slice(&fs::read(&path)?)?;
                if content.version != VERSION {
                    let message = format!(
                        "it is of version {}, this binary reads {VERSION}",
                        content.version
                    );
                    return Err(io::Error::other(message));
                }
                for of_cluster in content.clusters.values() {
                    of_cluster
                        .read()
                        .ok_or_else(|| io::Error::other("it is damaged"))?;
                }
                content.clusters
            }
        };
        Ok(Self {
            path,
            known: Mutex::new(known),
            writing: Mutex::default(),
        })
    }

    /// Stored state of a cluster.
    pub fn of(&self, cluster: &str) -> Option<Durable> {
        self.known.lock().get(cluster)?.read()
    }

    /// Stores the state of a cluster durably before it returns. **Blocks** on the disk.
    ///
    /// The state is requested after the lock has been taken. Otherwise two writers could overtake each other, and an
    /// older state would remain in the file.
    ///
    /// # Errors
    /// The file cannot be written. The previous one still exists.
    pub(crate) fn keep(&self, cluster: &Arc<str>, present: impl FnOnce() -> Durable) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut clusters = self.known.lock().clone();
        let next = GroupRecord::of(&present());
        if clusters.insert(Arc::clone(cluster), next.clone()) == Some(next) {
            return Ok(());
        }
        let content = EpochsFile {
            version: VERSION,
            clusters,
        };
        replace(&self.path, &serde_json::to_vec(&content)?)?;
        *self.known.lock() = content.clusters;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::{Epoch, EpochKind, Fork, Forks, Lineage, Position};
    use tempfile::TempDir;

    use super::*;

    fn durable(term: u64) -> Durable {
        let mut forks = Forks::new();
        let (parent, child) = (Lineage::of("db", "1"), Lineage::of("db", "2"));
        forks.record(Fork {
            parent,
            child,
            sure: None,
            most: Position::U64(70),
        });
        Durable {
            epochs: vec![
                Epoch::new(EpochKind::RaftTerm, term),
                Epoch::with_tie(EpochKind::EtcdKey, 3, 9),
            ],
            forks,
            cluster_id: Some("7412".into()),
            abandoned: vec![Epoch::new(EpochKind::RaftTerm, 90)],
        }
    }

    #[test]
    fn what_was_kept_is_found_by_the_next_process() {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("state.json");
        let epochs = Epochs::open(&file).unwrap();
        assert_eq!(epochs.of("db"), None);
        epochs.keep(&"db".into(), || durable(7)).unwrap();
        epochs.keep(&"other".into(), Durable::default).unwrap();
        epochs.keep(&"db".into(), || durable(8)).unwrap();
        let next = Epochs::open(&file).unwrap();
        assert_eq!(next.of("db"), Some(durable(8)));
        assert_eq!(next.of("other"), Some(Durable::default()));
    }

    /// Written by the released 0.1.0 in front of etcd.
    #[test]
    fn a_file_of_version_1_is_read() {
        let state_file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/stored/state-1.json");
        let stored = Epochs::open(&state_file).unwrap().of("db").unwrap();
        assert_eq!(stored.epochs, [Epoch::new(EpochKind::RaftTerm, 2)]);
        assert_eq!(stored.cluster_id.as_deref(), Some("1486593325078137844"));
    }

    #[test]
    fn a_damaged_file_is_not_taken_for_an_empty_one() {
        let folder = TempDir::new().unwrap();
        let file = folder.path().join("state.json");
        for damage in [
            "",
            "{}",
            r#"{"version":2,"clusters":{}}"#,
            r#"{"version":1,"clusters":{"db":{"epochs":["?"],"forks":[],"cluster_id":null}}}"#,
        ] {
            fs::write(folder.path().join("state.json.leaders"), damage).unwrap();
            assert!(Epochs::open(&file).is_err(), "{damage}");
        }
    }

    #[test]
    fn what_could_not_be_written_is_tried_again() {
        let folder = TempDir::new().unwrap();
        let inner = folder.path().join("later");
        let epochs = Epochs::open(&inner.join("state.json")).unwrap();
        assert!(epochs.keep(&"db".into(), || durable(7)).is_err());
        fs::create_dir(&inner).unwrap();
        epochs.keep(&"db".into(), || durable(7)).unwrap();
        assert_eq!(
            Epochs::open(&inner.join("state.json")).unwrap().of("db"),
            Some(durable(7))
        );
    }
}
