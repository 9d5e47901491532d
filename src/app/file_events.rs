//! Events of the kernel about files, from one watcher for the whole process.
//!
//! Directories are watched, not files: a ConfigMap is replaced by renaming `..data`, editors write a new file and rename it,
//! and a file may not exist yet. A subscriber is woken only for the directory entries that its paths depend on, so thousands
//! of files can share a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use bellwether_config::glob;
use inotify::{Event, EventMask, Inotify, WatchDescriptor, WatchMask, Watches};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of symbolic links in a path, as in the kernel.
const MAX_LINKS: usize = 40;
/// Pause after each batch of events. Without it, each line of a log beside the configuration would interrupt a worker.
const PAUSE: Duration = Duration::from_millis(20);
/// Time for which a writer is expected to close its file. It is limited because a daemon may keep a list open for ever.
const WRITER_PATIENCE: Duration = Duration::from_secs(30);

static DIRECTORIES: Mutex<WatchedDirectories> = Mutex::new(WatchedDirectories {
    watcher: None,
    users: BTreeMap::new(),
    paths: BTreeMap::new(),
    has_warned: false,
});

/// Subscribers by the [`key`] of a directory entry.
static SUBSCRIBERS: Mutex<BTreeMap<PathBuf, Vec<Arc<Subscriber>>>> = Mutex::new(BTreeMap::new());

/// Subscription to the events about a set of files. Dropping it ends the watches that no other one needs.
#[derive(Debug, Default)]
pub(super) struct FileEvents {
    subscriber: Arc<Subscriber>,
    entries: BTreeSet<PathBuf>,
}

/// What the events have told one subscription.
#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// A single pending notification is enough for any number of events, so this cannot grow.
    pending: Notify,
    writes: Mutex<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    /// For each file, the times of the first and the latest write since it was last closed.
    open_since: BTreeMap<PathBuf, (Instant, Instant)>,
    was_closed: bool,
}

impl Subscriber {
    /// True if a writer has begun within [`WRITER_PATIENCE`], and has not closed its file yet.
    pub(super) fn has_open_writer(&self) -> bool {
        let writes = self.writes.lock();
        (writes.open_since.values()).any(|(first, _)| first.elapsed() < WRITER_PATIENCE)
    }

    /// True if a writer has closed or replaced a file since the last call.
    pub(super) fn take_closed(&self) -> bool {
        std::mem::take(&mut self.writes.lock().was_closed)
    }

    fn wake(&self, path: &Path, event: EventMask) {
        let mut writes = self.writes.lock();
        let is_complete = event.intersects(EventMask::CLOSE_WRITE | EventMask::MOVED_TO);
        writes.was_closed |= is_complete;
        if is_complete || event.intersects(EventMask::DELETE | EventMask::MOVED_FROM) {
            writes.open_since.retain(|file, _| !file.starts_with(path));
        } else if event.contains(EventMask::MODIFY) {
            let now = Instant::now();
            let (first, latest) = writes.open_since.entry(path.to_owned()).or_insert((now, now));
            // A change such as `truncate` has no close, and must not use up the patience for the next writer.
            if now - *latest >= WRITER_PATIENCE {
                *first = now;
            }
            *latest = now;
        }
        drop(writes);
        self.pending.notify_one();
    }
}

impl FileEvents {
    /// Waits for an event since the last call.
    pub(super) async fn next(&self) {
        self.subscriber.pending.notified().await;
    }

    pub(super) const fn subscriber(&self) -> &Arc<Subscriber> {
        &self.subscriber
    }

    /// Subscribes to what determines the content of `paths` now. To be called again after each event, because links and
    /// directories can be replaced. Blocks on the file system.
    pub(super) fn follow(&mut self, paths: &BTreeSet<PathBuf>) {
        let wanted = || paths.iter().flat_map(|path| entries(path)).collect();
        self.subscribe(wanted());
        // A directory that was created before its parent was watched has caused no event.
        for _ in 0..MAX_LINKS {
            let wanted = wanted();
            if wanted == self.entries {
                return;
            }
            self.subscribe(wanted);
        }
    }

    fn subscribe(&mut self, wanted: BTreeSet<PathBuf>) {
        let mut subscribers = SUBSCRIBERS.lock();
        for entry in wanted.difference(&self.entries) {
            subscribers
                .entry(key(entry))
                .or_default()
                .push(Arc::clone(&self.subscriber));
        }
        for entry in self.entries.difference(&wanted) {
            if let Some(all) = subscribers.get_mut(&key(entry)) {
                all.retain(|other| !Arc::ptr_eq(other, &self.subscriber));
                if all.is_empty() {
                    subscribers.remove(&key(entry));
                }
            }
        }
        drop(subscribers);
        // The end of a write to a file that is no longer followed would go unnoticed.
        let is_followed = |file: &PathBuf| {
            let matches = |pattern: &PathBuf| {
                pattern.parent() == file.parent()
                    && glob::matches(pattern, file.file_name().unwrap_or_default())
            };
            wanted.contains(file) || wanted.iter().any(matches)
        };
        (self.subscriber.writes.lock().open_since).retain(|file, _| is_followed(file));
        let mut directories = DIRECTORIES.lock();
        for directory in parents(&wanted) {
            directories.acquire(directory);
        }
        for directory in parents(&self.entries) {
            directories.release(directory);
        }
        self.entries = wanted;
    }
}

impl Drop for FileEvents {
    fn drop(&mut self) {
        self.subscribe(BTreeSet::new());
    }
}

/// The watcher, and the number of subscriptions to each directory.
struct WatchedDirectories {
    watcher: Option<Watcher>,
    users: BTreeMap<PathBuf, (usize, Option<WatchDescriptor>)>,
    /// Names of each watched directory: it has several if it was moved, or is mounted twice.
    paths: BTreeMap<WatchDescriptor, BTreeSet<PathBuf>>,
    has_warned: bool,
}

impl WatchedDirectories {
    fn acquire(&mut self, directory: &Path) {
        self.users.entry(directory.to_owned()).or_default().0 += 1;
        // Also for a known path, because another directory may have taken its place.
        if let Err(error) = self.watch(directory)
            && directory.exists()
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "cannot watch for file changes; files are polled instead");
        }
    }

    fn watch(&mut self, directory: &Path) -> io::Result<()> {
        let watcher = match &mut self.watcher {
            Some(watcher) => watcher,
            none => none.insert(start_watcher()?),
        };
        let changes = WatchMask::ALL_EVENTS - WatchMask::ACCESS - WatchMask::OPEN - WatchMask::CLOSE_NOWRITE;
        // A writer may still have a file open that has been replaced, and must not be taken for a writer of the new one.
        let watch = watcher.watches.add(directory, changes | WatchMask::EXCL_UNLINK)?;
        self.paths
            .entry(watch.clone())
            .or_default()
            .insert(directory.to_owned());
        if let Some((_, known)) = self.users.get_mut(directory)
            && let Some(former) = known.replace(watch.clone())
            && former != watch
        {
            self.unwatch(directory, former);
        }
        Ok(())
    }

    fn release(&mut self, directory: &Path) {
        let Some((users, _)) = self.users.get_mut(directory) else {
            return;
        };
        *users -= 1;
        if *users == 0
            && let Some((_, Some(watch))) = self.users.remove(directory)
        {
            self.unwatch(directory, watch);
        }
    }

    fn unwatch(&mut self, directory: &Path, watch: WatchDescriptor) {
        if let (Some(watcher), Some(paths)) = (&mut self.watcher, self.paths.get_mut(&watch))
            && paths.remove(directory)
            && paths.is_empty()
        {
            self.paths.remove(&watch);
            // Fails if the directory and its watch are already gone.
            drop(watcher.watches.remove(watch));
        }
    }
}

struct Watcher {
    watches: Watches,
    is_stopped: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<()>,
}

/// Ends the watcher unless another proxy in this process needs it.
pub(super) fn stop_if_unused() {
    let mut directories = DIRECTORIES.lock();
    if directories.users.is_empty()
        && let Some(mut watcher) = directories.watcher.take()
    {
        watcher.is_stopped.store(true, Ordering::Release);
        // The removal of a watch is an event, which wakes the thread.
        let watch = watcher.watches.add("/", WatchMask::DELETE_SELF);
        drop(watch.and_then(|watch| watcher.watches.remove(watch)));
        bellwether_telemetry::threads::detach(watcher.thread);
    }
}

fn start_watcher() -> io::Result<Watcher> {
    let mut inotify = Inotify::init()?;
    let watches = inotify.watches();
    let is_stopped = Arc::<AtomicBool>::default();
    let stop = Arc::clone(&is_stopped);
    let thread = std::thread::Builder::new().name("file-events".to_owned()).spawn(move || {
let mut buffer = vec![0; 64 << 10];
        while !stop.load(Ordering::Acquire) { match inotify.read_events_blocking(&mut buffer) {
Ok(events) => events.for_each(|event| wake_subscribers(&event)),
Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
Err(error) => return tracing::warn!(%error, "cannot watch for file changes; files are polled instead"), }
std::thread::sleep(PAUSE); } })?;
    Ok(Watcher {
        watches,
        is_stopped,
        thread,
    })
}

fn wake_subscribers(event: &Event<&OsStr>) {
    let paths = match event.mask.contains(EventMask::Q_OVERFLOW) {
        // Events were lost, so any file may have changed.
        true => vec![PathBuf::from("/")],
        false => (DIRECTORIES.lock().paths.get(&event.wd).into_iter().flatten())
            .map(|directory| directory.join(event.name.unwrap_or_default()))
            .collect(),
    };
    let subscribers = SUBSCRIBERS.lock();
    let below = |path: PathBuf| {
        subscribers
            .range(path.clone()..)
            .take_while(move |(entry, _)| entry.starts_with(&path))
    };
    for path in paths {
        let patterns = below(path.with_file_name("*"))
            .filter(|(pattern, _)| event.name.is_some_and(|name| glob::matches(pattern, name)));
        // An event about a directory concerns everything below it.
        for subscriber in below(path.clone()).chain(patterns).flat_map(|(_, all)| all) {
            subscriber.wake(&path, event.mask);
        }
    }
}

/// The patterns of a directory stand together below `*`, so that an event need not look at all its entries.
fn key(entry: &Path) -> PathBuf {
    match entry.file_name() {
        Some(name) if glob::is_pattern(entry) => entry.with_file_name("*").join(name),
        _ => entry.to_owned(),
    }
}

fn parents(entries: &BTreeSet<PathBuf>) -> BTreeSet<&Path> {
    entries.iter().filter_map(|entry| entry.parent()).collect()
}

/// Directory entries on which the content of `path` depends: each symbolic link on the way, and the file itself or the first
/// part of its path that is missing. Their directories are named without links, so that each has one name.
fn entries(path: &Path) -> Vec<PathBuf> {
    let mut entries = Vec::new();
    let mut reached = PathBuf::new();
    let mut rest = std::path::absolute(path).unwrap_or_default();
    while entries.len() < MAX_LINKS {
        let mut parts = rest.components();
        let Some(part) = parts.next() else { break };
        rest = match part {
            Component::CurDir => parts.as_path().to_owned(),
            Component::ParentDir => {
                reached.pop();
                parts.as_path().to_owned()
            }
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => {
                reached.push(part);
                match fs::read_link(&reached) {
                    Ok(target) => {
                        entries.push(reached.clone());
                        reached.pop();
                        target.join(parts.as_path())
                    }
                    Err(_) if reached.is_dir() => parts.as_path().to_owned(),
                    Err(_) => break,
                }
            }
        };
    }
    entries.push(reached);
    entries
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_change_wakes_only_the_subscribers_of_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let [quiet, changed] = ["file", "file2"].map(|name| {
            let mut events = FileEvents::default();
            events.follow(&[directory.path().join(name)].into());
            events
        });
        fs::write(directory.path().join("file2"), "new").unwrap();
        changed.next().await;
        assert!(
            tokio::time::timeout(Duration::from_millis(20), quiet.next())
                .await
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_without_a_close_does_not_use_up_the_patience_for_the_next_writer() {
        let subscriber = Subscriber::default();
        for _ in 0..2 {
            subscriber.wake(Path::new("/file"), EventMask::MODIFY);
            assert!(subscriber.has_open_writer());
            tokio::time::advance(WRITER_PATIENCE).await;
            assert!(!subscriber.has_open_writer());
        }
    }

    #[test]
    fn a_circle_of_links_ends() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("link");
        symlink("link", &path).unwrap();
        assert!(entries(&path).contains(&path));
    }
}
