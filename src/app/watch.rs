//! File watcher: reports which files of a set have new content, once per change, and only when they are complete.
//!
//! Used for the configuration, certificates and file discovery. An event of the kernel (`file_events`) only starts a check.
//! A check reads all files, waits for [`WatchOptions::settle`], reads them again, and repeats that until two readings are
//! equal and no writer has one of the files open. Files that differ from the last report are then reported. A pattern of
//! `include` counts as one file, made of all that it matches.
//!
//! Invariants: equal content is never reported. A file that is missing, unreadable or empty is normally not reported, because it
//! is probably being changed, or was damaged by accident. A file with many events causes at most one reading per
//! `settle`, and one without events is read every [`WatchOptions::rescan`], in case the events of the kernel do not arrive
//! (network file systems, no watches left).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bellwether_config::glob;
use bellwether_snapshot::access_files::pause;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::Xxh3;

use super::file_events::FileEvents;

/// Time settings of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchOptions {
    /// Time for which the content must stay the same.
    pub(crate) settle: Duration,
    /// Longest time between two checks.
    pub(crate) rescan: Duration,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            settle: Duration::from_millis(250),
            rescan: Duration::from_secs(30),
        }
    }
}

/// Sets of files with new content, one per change. For a slow receiver, several changes are merged.
pub(crate) type FileChanges = mpsc::Receiver<BTreeSet<PathBuf>>;

/// File watcher. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct FileWatch {
    events: FileEvents,
    files: WatchedFiles,
    options: WatchOptions,
    /// True if the first check needs no event.
    is_due: bool,
}

impl FileWatch {
    /// Starts to watch. Later changes are compared with the current content of the files, so the caller must read them
    /// *after* this call to miss no change. Blocks while the files are read.
    pub(crate) fn new(paths: impl IntoIterator<Item = PathBuf>, options: WatchOptions) -> Self {
        let paths: BTreeSet<PathBuf> = paths.into_iter().collect();
        let mut events = FileEvents::default();
        events.follow(&paths);
        let files = WatchedFiles::new(Prints::read(&paths));
        Self {
            events,
            files,
            options,
            is_due: false,
        }
    }

    /// Makes an exception for files that mean something when they are empty, such as the body of a response.
    #[must_use]
    pub(crate) fn reporting_empty(mut self, paths: &[PathBuf]) -> Self {
        self.files.said.mark_empty(paths);
        self.files.may_be_empty = paths.to_vec();
        self
    }

    /// Reports all files as soon as they are complete, for a caller that has missed a change.
    pub(crate) fn report_all(&mut self) {
        self.files.said.0.values_mut().for_each(|print| *print = None);
        self.is_due = true;
    }

    /// Reports changes until cancelled, or until the receiver is dropped. To be run on the control runtime.
    pub(crate) fn run(
        self,
        cancel: CancellationToken,
    ) -> (FileChanges, impl Future<Output = ()> + Send + 'static) {
        let (changes, receiver) = mpsc::channel(1);
        let work = async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = self.work(changes) => {}
            }
        };
        (receiver, work)
    }

    async fn work(self, changes: mpsc::Sender<BTreeSet<PathBuf>>) {
        let Self {
            mut events,
            mut files,
            options,
            mut is_due,
        } = self;
        loop {
            if !std::mem::take(&mut is_due) {
                // If there is no event in time, the files are read anyway.
                _ = timeout_at(Instant::now() + options.rescan, events.next()).await;
            }
            let changed = loop {
                let look = tokio::task::spawn_blocking(move || {
                    events.follow(&files.paths());
                    let mut prints = Prints::read(&files.paths());
                    prints.mark_empty(&files.may_be_empty);
                    (events, files, prints)
                });
                let prints;
                // The closure only reads files, and fails only if the runtime is shutting down.
                (events, files, prints) = match look.await {
                    Ok(look) => look,
                    Err(_shut_down) => return,
                };
                // A script can pause for much longer than `settle`, and the first half of a file is often valid.
                if events.subscriber().has_open_writer() {
                    tokio::time::sleep(pause(options.settle)).await;
                    continue;
                }
                match files.see(prints) {
                    FilesSeen::Moving => tokio::time::sleep(options.settle).await,
                    FilesSeen::Still(changed) => break changed,
                }
            };
            if !changed.is_empty() && changes.send(changed).await.is_err() {
                return;
            }
            // Limits the readings of a file that is written all the time. Events during this pause are not lost.
            tokio::time::sleep(options.settle).await;
        }
    }
}

/// Last reported and last read content of the files. Decides without I/O when a change is complete.
#[derive(Debug)]
struct WatchedFiles {
    said: Prints,
    seen: Option<Prints>,
    /// Files that are reported when they become empty.
    may_be_empty: Vec<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
enum FilesSeen {
    /// The content is new or still changing, so it must be read again after a while.
    Moving,
    /// Two readings are equal, and these files have new content.
    Still(BTreeSet<PathBuf>),
}

impl WatchedFiles {
    const fn new(said: Prints) -> Self {
        Self {
            said,
            seen: None,
            may_be_empty: Vec::new(),
        }
    }

    fn paths(&self) -> BTreeSet<PathBuf> {
        self.said.0.keys().cloned().collect()
    }

    fn see(&mut self, prints: Prints) -> FilesSeen {
        if self.said == prints {
            self.seen = None;
            return FilesSeen::Still(BTreeSet::new());
        }
        if self.seen.as_ref() != Some(&prints) {
            self.seen = Some(prints);
            return FilesSeen::Moving;
        }
        self.seen = None;
        let mut changed = BTreeSet::new();
        for (path, print) in prints.0 {
            // A missing file keeps the hash of its last content, so that the return of the same content is no change.
            if print.is_some() && self.said.0.get(&path) != Some(&print) {
                self.said.0.insert(path.clone(), print);
                changed.insert(path);
            }
        }
        FilesSeen::Still(changed)
    }
}

/// Hash of each file's content; `None` if the file is missing, unreadable or empty.
#[derive(Debug, PartialEq, Eq)]
struct Prints(BTreeMap<PathBuf, Option<u128>>);

impl Prints {
    /// Gives those of `paths` that are empty a hash too.
    fn mark_empty(&mut self, paths: &[PathBuf]) {
        for (path, print) in &mut self.0 {
            if paths.contains(path) && fs::metadata(path).is_ok_and(|file| file.len() == 0) {
                *print = Some(0);
            }
        }
    }

    fn read(paths: &BTreeSet<PathBuf>) -> Self {
        Self(
            paths
                .iter()
                .map(|path| match glob::is_pattern(path) && !path.exists() {
                    true => (path.clone(), print_of_pattern(path, paths)),
                    false => (path.clone(), print(path).ok().flatten()),
                })
                .collect(),
        )
    }
}

/// Hash of the names that a pattern matches, and of the content of those not in `watched`: new files, which may have been
/// refused so far.
fn print_of_pattern(pattern: &Path, watched: &BTreeSet<PathBuf>) -> Option<u128> {
    let mut hash = Xxh3::new();
    for path in glob::files(pattern)? {
        hash.update(path.as_os_str().as_encoded_bytes());
        if !watched.contains(&path) {
            hash.update(&print(&path).ok()??.to_le_bytes());
        }
    }
    Some(hash.digest128())
}

/// Hash of a file's content. For files longer than [`MAX_BYTES`], that of their beginning, length and time of change.
fn print(path: &Path) -> io::Result<Option<u128>> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(None);
    }
    let mut hash = Xxh3::new();
    let mut piece = vec![0; 64 << 10];
    let mut length = 0;
    while length < MAX_BYTES {
        match file.read(&mut piece) {
            Ok(0) if length == 0 => return Ok(None),
            Ok(0) => return Ok(Some(hash.digest128())),
            Ok(read) => {
                hash.update(&piece[..read]);
                length += read;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    hash.update(&metadata.len().to_le_bytes());
    hash.update(&metadata.mtime().to_le_bytes());
    hash.update(&metadata.mtime_nsec().to_le_bytes());
    Ok(Some(hash.digest128()))
}

/// Maximum number of bytes that are read of a file.
const MAX_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    fn prints(list: &[(&str, Option<u128>)]) -> Prints {
        Prints(
            list.iter()
                .map(|(path, print)| (PathBuf::from(path), *print))
                .collect(),
        )
    }

    fn still(list: &[&str]) -> FilesSeen {
        FilesSeen::Still(list.iter().map(PathBuf::from).collect())
    }

    #[test]
    fn content_that_is_still_changing_is_not_sent() {
        let mut files = WatchedFiles::new(prints(&[("a", Some(1))]));
        assert_eq!(files.see(prints(&[("a", None)])), FilesSeen::Moving, "truncated");
        assert_eq!(
            files.see(prints(&[("a", Some(2))])),
            FilesSeen::Moving,
            "half of it"
        );
        assert_eq!(
            files.see(prints(&[("a", Some(3))])),
            FilesSeen::Moving,
            "all of it"
        );
        assert_eq!(files.see(prints(&[("a", Some(3))])), still(&["a"]));
        assert_eq!(files.see(prints(&[("a", Some(3))])), still(&[]));
    }

    #[test]
    fn a_file_that_is_gone_is_not_sent_and_may_come_back_unchanged() {
        let mut files = WatchedFiles::new(prints(&[("a", Some(1))]));
        files.see(prints(&[("a", None)]));
        assert_eq!(files.see(prints(&[("a", None)])), still(&[]));
        assert_eq!(files.see(prints(&[("a", Some(1))])), still(&[]));
        files.see(prints(&[("a", None)]));
        files.see(prints(&[("a", None)]));
        assert_eq!(files.see(prints(&[("a", Some(2))])), FilesSeen::Moving);
        assert_eq!(files.see(prints(&[("a", Some(2))])), still(&["a"]));
    }

    #[test]
    fn files_that_change_together_are_sent_together() {
        let mut files = WatchedFiles::new(prints(&[("cert", Some(1)), ("key", Some(1)), ("other", Some(1))]));
        files.see(prints(&[("cert", Some(2)), ("key", Some(1)), ("other", Some(1))]));
        files.see(prints(&[("cert", Some(2)), ("key", Some(2)), ("other", Some(1))]));
        let seen = files.see(prints(&[("cert", Some(2)), ("key", Some(2)), ("other", Some(1))]));
        assert_eq!(seen, still(&["cert", "key"]));
    }

    /// A directory with a watched file `file` and a second one, `fence`, whose change shows that nothing else was sent
    /// before it.
    struct Scene {
        directory: TempDir,
        changes: FileChanges,
        fences: u32,
        _stop: tokio_util::sync::DropGuard,
    }

    impl Scene {
        async fn new(prepare: impl FnOnce(&Path)) -> Self {
            let directory = TempDir::new().unwrap();
            prepare(directory.path());
            fs::write(directory.path().join("fence"), "0").unwrap();
            let paths = ["file", "fence"].map(|name| directory.path().join(name));
            // The rescan is out of reach: what arrives was an event.
            let options = WatchOptions {
                settle: Duration::from_millis(20),
                rescan: Duration::from_secs(3600),
            };
            let cancel = CancellationToken::new();
            let (changes, work) = FileWatch::new(paths, options).run(cancel.clone());
            tokio::spawn(work);
            Self {
                directory,
                changes,
                fences: 0,
                _stop: cancel.drop_guard(),
            }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        async fn expect(&mut self, name: &str) {
            let changed = self.changes.recv().await.unwrap();
            assert_eq!(changed, BTreeSet::from([self.path(name)]));
        }

        async fn expect_nothing_more(&mut self) {
            self.fences += 1;
            fs::write(self.path("fence"), self.fences.to_string()).unwrap();
            self.expect("fence").await;
        }

        async fn expect_once(&mut self) {
            self.expect("file").await;
            self.expect_nothing_more().await;
        }
    }

    fn hello(directory: &Path) {
        fs::write(directory.join("file"), "hello").unwrap();
    }

    #[tokio::test]
    async fn a_write_is_sent_once() {
        let mut scene = Scene::new(hello).await;
        fs::write(scene.path("file"), "world").unwrap();
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn the_same_content_again_is_not_sent() {
        let mut scene = Scene::new(hello).await;
        fs::write(scene.path("file"), "hello").unwrap();
        scene.expect_nothing_more().await;
    }

    #[tokio::test]
    async fn a_rename_over_the_file_is_sent_once_each_time() {
        let mut scene = Scene::new(hello).await;
        for content in ["world", "again"] {
            fs::write(scene.path(".file.swp"), content).unwrap();
            fs::rename(scene.path(".file.swp"), scene.path("file")).unwrap();
            scene.expect_once().await;
        }
    }

    #[tokio::test]
    async fn truncating_and_writing_in_pieces_is_sent_once() {
        let mut scene = Scene::new(hello).await;
        let mut file = File::create(scene.path("file")).unwrap();
        for piece in ["wo", "rl", "d"] {
            file.write_all(piece.as_bytes()).unwrap();
            file.sync_all().unwrap();
        }
        drop(file);
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn nothing_is_sent_until_every_writer_has_closed_its_file() {
        let mut scene = Scene::new(hello).await;
        let mut file = File::create(scene.path("file")).unwrap();
        file.write_all(b"wo").unwrap();
        fs::write(scene.path("fence"), "other").unwrap();
        let early = tokio::time::timeout(Duration::from_millis(400), scene.changes.recv()).await;
        assert!(early.is_err(), "{early:?}");
        drop(file);
        assert_eq!(scene.changes.recv().await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn the_writer_of_a_file_that_has_been_replaced_holds_nothing_up() {
        let mut scene = Scene::new(hello).await;
        let mut former = File::create(scene.path("file")).unwrap();
        fs::write(scene.path("next"), "world").unwrap();
        fs::rename(scene.path("next"), scene.path("file")).unwrap();
        former.write_all(b"late").unwrap();
        let sent = tokio::time::timeout(Duration::from_secs(10), scene.expect_once()).await;
        assert!(sent.is_ok());
    }

    #[tokio::test]
    async fn deleting_and_creating_is_sent_once() {
        let mut scene = Scene::new(hello).await;
        fs::remove_file(scene.path("file")).unwrap();
        scene.expect_nothing_more().await;
        fs::write(scene.path("file"), "world").unwrap();
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn a_file_created_later_is_sent_once() {
        let mut scene = Scene::new(|_| {}).await;
        fs::write(scene.path("file"), "hello").unwrap();
        scene.expect_once().await;
    }

    /// As the kubelet does: `file` -> `..data/file`, `..data` -> a directory by time, replaced by a rename.
    #[tokio::test]
    async fn a_swapped_config_map_is_sent_once_each_time() {
        let mut scene = Scene::new(|directory| {
            fs::create_dir(directory.join("..1")).unwrap();
            fs::write(directory.join("..1/file"), "1").unwrap();
            symlink("..1", directory.join("..data")).unwrap();
            symlink("..data/file", directory.join("file")).unwrap();
        })
        .await;
        for generation in 2..5 {
            let (old, new) = (format!("..{}", generation - 1), format!("..{generation}"));
            fs::create_dir(scene.path(&new)).unwrap();
            fs::write(scene.path(&new).join("file"), generation.to_string()).unwrap();
            symlink(&new, scene.path("..data_tmp")).unwrap();
            fs::rename(scene.path("..data_tmp"), scene.path("..data")).unwrap();
            fs::remove_dir_all(scene.path(&old)).unwrap();
            scene.expect_once().await;
        }
    }

    #[tokio::test]
    async fn a_write_behind_a_symlink_is_seen() {
        let elsewhere = TempDir::new().unwrap();
        let target = elsewhere.path().join("real");
        fs::write(&target, "hello").unwrap();
        let mut scene = Scene::new(|directory| symlink(&target, directory.join("file")).unwrap()).await;
        fs::write(&target, "world").unwrap();
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn a_swapped_link_to_a_directory_on_the_way_is_seen() {
        let mut scene = Scene::new(|directory| {
            for release in ["1", "2"] {
                fs::create_dir_all(directory.join("releases").join(release)).unwrap();
                fs::write(directory.join("releases").join(release).join("file"), release).unwrap();
            }
            symlink("1", directory.join("releases/current")).unwrap();
            symlink("releases/1/../current/file", directory.join("file")).unwrap();
        })
        .await;
        symlink("2", scene.path("releases/next")).unwrap();
        fs::rename(scene.path("releases/next"), scene.path("releases/current")).unwrap();
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn a_directory_that_is_removed_and_made_again_is_still_watched() {
        let mut scene = Scene::new(|directory| symlink("sub/file", directory.join("file")).unwrap()).await;
        for content in ["one", "two", "three"] {
            fs::create_dir(scene.path("sub")).unwrap();
            scene.expect_nothing_more().await;
            fs::write(scene.path("sub/file"), content).unwrap();
            scene.expect_once().await;
            fs::remove_dir_all(scene.path("sub")).unwrap();
        }
    }

    #[tokio::test]
    async fn the_end_of_one_watch_does_not_end_another_of_the_same_file() {
        let mut scene = Scene::new(hello).await;
        drop(FileWatch::new([scene.path("file")], WatchOptions::default()));
        fs::write(scene.path("file"), "world").unwrap();
        scene.expect_once().await;
    }

    #[tokio::test]
    async fn a_file_in_a_directory_created_later_is_sent() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("a/b/file");
        let options = WatchOptions {
            settle: Duration::from_millis(20),
            rescan: Duration::from_secs(3600),
        };
        let (mut changes, work) = FileWatch::new([path.clone()], options).run(CancellationToken::new());
        tokio::spawn(work);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "hello").unwrap();
        assert_eq!(changes.recv().await.unwrap(), BTreeSet::from([path]));
    }

    #[tokio::test]
    async fn without_events_the_rescan_finds_changes() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "hello").unwrap();
        let options = WatchOptions {
            settle: Duration::from_millis(5),
            rescan: Duration::from_millis(20),
        };
        // A write through a hard link in another directory causes no event in this one.
        let elsewhere = TempDir::new().unwrap();
        fs::hard_link(&path, elsewhere.path().join("link")).unwrap();
        let (mut changes, work) = FileWatch::new([path.clone()], options).run(CancellationToken::new());
        tokio::spawn(work);
        fs::write(elsewhere.path().join("link"), "world").unwrap();
        assert_eq!(changes.recv().await.unwrap(), BTreeSet::from([path]));
    }
}
