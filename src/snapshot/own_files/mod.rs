//! The files that the proxy itself reads or writes, which `files` never serves.
//!
//! A file is recognised by its inode, so that links and other spellings of its name make no difference. Inodes change when files
//! are replaced, so a *survey* looks them up, and requests share its result. A survey speaks only for a file that has not changed
//! since it began; creating, renaming or linking a file counts as a change. Any other file needs a new survey.

mod place;

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use bellwether_config::Document;
use bellwether_config::read::FileRole;
use bellwether_telemetry::AccessOutput;
use parking_lot::Mutex;

use self::place::Place;
use crate::{Route, compile};

/// Age at which a survey is repeated, because switching a symbolic link changes no file.
const LIFETIME: Duration = Duration::from_secs(1);
/// The kernel dates changes by a clock that can be this far behind.
const CLOCK_LAG: Duration = Duration::from_millis(20);

/// Device and inode number, which are the same under every name of a file.
pub type FileId = (u64, u64);

/// The files of the proxy under one configuration.
#[derive(Default)]
pub struct OwnFiles {
    paths: Vec<(PathBuf, FileRole)>,
    /// The last parts of these paths.
    names: HashSet<OsString>,
    /// The folders that are served.
    roots: HashSet<PathBuf>,
    latest: ArcSwap<Survey>,
    /// Number of surveys that have begun.
    begun: AtomicU64,
    /// Held during a survey.
    surveying: Mutex<()>,
}

/// Where the files of the proxy were at one time.
#[derive(Debug, Default)]
pub struct Survey {
    number: u64,
    /// Since 1970.
    began: Duration,
    ids: HashSet<FileId>,
    places: Vec<Place>,
}

/// What a survey says about a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It may be served.
    Public,
    /// It belongs to the proxy.
    Own,
    /// Only [`OwnFiles::has`] can tell.
    Unknown,
}

impl OwnFiles {
    /// Collects the paths, if a route serves files. A partial document suffices, because it has all items that name a file.
    pub(crate) fn new<'a, R: Iterator<Item = &'a Route>>(
        document: &Document,
        routes: R,
        access_log: Option<&AccessOutput>,
    ) -> Self {
        let roots: HashSet<_> = routes
            .filter_map(|route| Some(route.files()?.root.clone()))
            .collect();
        if roots.is_empty() {
            return Self::default();
        }
        let mut paths = document.recording.own_files();
        paths.extend(compile::state_file(document).map(|path| (path.to_owned(), FileRole::Output)));
        if let Some(AccessOutput::File(path)) = access_log {
            paths.push((path.clone(), FileRole::Output));
        }
        let tokens = [
            Some(Path::new(bellwether_remote::kubernetes::SERVICE_ACCOUNT).join("token")),
            std::env::var_os("BELLWETHER_MESH_TOKEN").map(PathBuf::from),
        ];
        paths.extend(tokens.into_iter().flatten().map(|path| (path, FileRole::Input)));
        let names = paths.iter().filter_map(|(path, _)| path.file_name());
        let names = names.map(OsStr::to_owned).collect();
        // A shell may have redirected the configuration and the logs to files.
        for (stream, role) in [(0, FileRole::Input), (1, FileRole::Output), (2, FileRole::Output)] {
            let path = PathBuf::from(format!("/proc/self/fd/{stream}"));
            paths.push((path, role));
        }
        Self {
            paths,
            names,
            roots,
            ..Self::default()
        }
    }

    /// The latest survey. It can judge only files that are opened after this call.
    pub fn latest(&self) -> impl std::ops::Deref<Target = Arc<Survey>> + use<> {
        self.latest.load()
    }

    /// Judges a file without I/O. `changed` is its `ctime`.
    #[must_use]
    pub fn judge(&self, survey: &Survey, name: &Path, id: FileId, changed: Duration) -> Verdict {
        let is_own = survey.ids.contains(&id);
        // After the link to a release has been switched, the same path leads to a file that may be older than the survey.
        if name.file_name().is_some_and(|name| self.names.contains(name)) {
            return if is_own { Verdict::Own } else { Verdict::Unknown };
        }
        let is_recent = now().checked_sub(survey.began).is_some_and(|age| age < LIFETIME);
        // One request renews the survey, and the others need not wait for that.
        let is_valid = changed + CLOCK_LAG < survey.began && (is_recent || self.surveying.is_locked());
        match (is_valid, is_own) {
            (false, _) => Verdict::Unknown,
            (true, true) => Verdict::Own,
            (true, false) => Verdict::Public,
        }
    }

    /// True if the file that has been opened at `path` belongs to the proxy. **Blocks** for a new survey.
    #[must_use]
    pub fn has(&self, path: &Path, id: FileId) -> bool {
        let survey = self.next_survey();
        // The file may have been replaced since it was opened, and then only its place tells what it was.
        let is_at_own_place = |real: PathBuf| survey.places.iter().any(|place| place.has(&real));
        survey.ids.contains(&id) || in_real_folder(path).is_some_and(is_at_own_place)
    }

    /// A survey that begins after this call. Callers that wait at the same time share one.
    fn next_survey(&self) -> Arc<Survey> {
        let wanted = self.begun.load(Ordering::SeqCst) + 1;
        let _surveying = self.surveying.lock();
        if self.latest.load().number < wanted {
            let (number, began) = (self.begun.fetch_add(1, Ordering::SeqCst) + 1, now());
            let places = self
                .paths
                .iter()
                .flat_map(|(path, role)| self.places(path, *role));
            let places: Vec<Place> = places.collect();
            let files = places.iter().flat_map(Place::files);
            let found = files.filter_map(|file| file.metadata().ok());
            let ids = found.map(|facts| (facts.dev(), facts.ino())).collect();
            self.latest.store(Arc::new(Survey {
                number,
                began,
                ids,
                places,
            }));
        }
        self.latest.load_full()
    }

    /// The places that a configured path stands for now. **Blocks**.
    fn places(&self, path: &Path, role: FileRole) -> Vec<Place> {
        // If the path is a link, companions can lie beside it and beside its target.
        let mut real: Vec<PathBuf> = path.canonicalize().into_iter().collect();
        if real.is_empty() || path.is_symlink() {
            real.extend(in_real_folder(path));
        }
        let real = real.into_iter();
        match role {
            FileRole::Input => real.map(Place::Input).collect(),
            FileRole::Output => real.map(Place::Output).collect(),
            FileRole::Pattern => (bellwether_config::glob::files(path).iter().flatten())
                .flat_map(|file| self.places(file, FileRole::Input))
                .collect(),
            FileRole::Queues => real.map(Place::Queues).collect(),
            FileRole::Certificates => (real.flat_map(|storage| self.acme_folders(storage)))
                .map(Place::Folder)
                .collect(),
        }
    }

    /// The folder of `acme.storage`, and those of the authorities in it. **Blocks**.
    fn acme_folders(&self, storage: PathBuf) -> Vec<PathBuf> {
        let below = place::entries(&storage).filter(|entry| entry.is_dir());
        let mut folders: Vec<PathBuf> = below.filter_map(|folder| folder.canonicalize().ok()).collect();
        let mut roots = self.roots.iter().filter_map(|root| root.canonicalize().ok());
        if roots.any(|root| root.starts_with(&storage)) {
            // The site shares the folder. The lock is the first file that the proxy creates for an authority.
            folders.retain(|folder| {
                ["lock", "account.json"]
                    .iter()
                    .any(|name| folder.join(name).exists())
            });
        } else {
            folders.push(storage);
        }
        folders
    }
}

/// Shows nothing of the surveys, which are no settings.
impl std::fmt::Debug for OwnFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OwnFiles").finish_non_exhaustive()
    }
}

/// The path without links in its folder, whether or not the file exists. **Blocks**.
fn in_real_folder(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
