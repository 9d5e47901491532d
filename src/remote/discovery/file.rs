//! File source: a YAML or JSON list of endpoints, read again whenever the watcher reports a change.
//!
//! The file is watched by `app::watch`, which also knows when it is complete. The content is taken literally: an empty list
//! empties the cluster at once, and an invalid entry is left out. A file without a valid list (missing, cut off) changes nothing
//! and is reported once, until the file is good again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::entry::{self, EndpointList};
use super::event::{DiscoveredEndpoint, DiscoveryEvent, QueryResult, SourceKind, Task};

/// Yields whenever watched files have changed; the paths are ignored.
pub type ChangeNotices = mpsc::Receiver<BTreeSet<PathBuf>>;

/// Settings of a file source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSettings {
    /// Path of the list.
    pub path: PathBuf,
}

/// Greatest length of a file; a longer one is refused.
pub(crate) const MAX_BYTES: u64 = 4 << 20;

/// Runs until the watcher or the receiver of the events is closed.
pub(crate) async fn run(settings: FileSettings, mut changes: ChangeNotices, task: Task) {
    let mut in_force: Option<Vec<DiscoveredEndpoint>> = None;
    let about = |why: &str| Some(Arc::from(format!("{}: {why}", settings.path.display())));
    let mut reported: Option<Arc<str>> = None;
    loop {
        let read = read(&settings.path).await;
        let mut event = DiscoveryEvent {
            cluster: task.cluster.clone(),
            source: SourceKind::File,
            at: Instant::now(),
            asked: QueryResult::Unchanged,
            detail: None,
            stale: false,
            members: None,
        };
        let mut news = true;
        match read {
            Ok(EndpointList { members, left_out }) => {
                reported = None;
                event.detail = left_out.and_then(|why| about(&why));
                if in_force.as_ref() != Some(&members) {
                    event.asked = QueryResult::Changed;
                    event.members = Some(members.clone());
                    in_force = Some(members);
                }
            }
            Err(why) => {
                let why = about(&why);
                news = reported != why;
                reported.clone_from(&why);
                event.asked = QueryResult::Failed;
                event.stale = in_force.is_some();
                event.detail = why;
            }
        }
        if news && task.events.send(event).await.is_err() {
            return;
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}

async fn read(path: &Path) -> Result<EndpointList, String> {
    let file = tokio::fs::File::open(path)
        .await
        .map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES + 1)
        .read_to_end(&mut bytes)
        .await
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(format!("longer than {MAX_BYTES} bytes"));
    }
    entry::read_aside(bytes).await
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio_util::sync::CancellationToken;

    use super::super::{DiscoverySource, run as run_source};
    use super::*;

    struct Scene {
        directory: tempfile::TempDir,
        changed: mpsc::Sender<BTreeSet<PathBuf>>,
        heard: mpsc::Receiver<DiscoveryEvent>,
        _stop: tokio_util::sync::DropGuard,
    }

    impl Scene {
        fn new(content: Option<&str>) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("list.yaml");
            if let Some(content) = content {
                fs::write(&path, content).unwrap();
            }
            // Room for what a test does not hear at once: it writes and hears on one task.
            let ((changed, changes), (events, heard)) = (mpsc::channel(1), mpsc::channel(16));
            let cancel = CancellationToken::new();
            let task = Task {
                cluster: "app".into(),
                events,
                seed: 1,
                cancel: cancel.clone(),
            };
            tokio::spawn(run_source(
                DiscoverySource::File(FileSettings { path }),
                Arc::default(),
                |_| changes,
                task,
            ));
            Self {
                directory,
                changed,
                heard,
                _stop: cancel.drop_guard(),
            }
        }

        async fn write(&mut self, content: &str) {
            // Renamed, so that a reading in between sees the one or the other.
            fs::write(self.directory.path().join("new"), content).unwrap();
            fs::rename(
                self.directory.path().join("new"),
                self.directory.path().join("list.yaml"),
            )
            .unwrap();
            self.changed.send(BTreeSet::new()).await.unwrap();
        }

        async fn hear(&mut self) -> (QueryResult, Option<usize>, bool) {
            let event = self.heard.recv().await.unwrap();
            assert_eq!(event.detail.is_some(), event.asked == QueryResult::Failed);
            (
                event.asked,
                event.members.map(|members| members.len()),
                event.stale,
            )
        }
    }

    #[tokio::test]
    async fn the_list_is_read_at_the_start_and_with_every_change() {
        let mut scene = Scene::new(Some("- 10.0.0.1:80\n- 10.0.0.2:80\n"));
        assert_eq!(scene.hear().await, (QueryResult::Changed, Some(2), false));
        scene.write("- 10.0.0.2:80\n- 10.0.0.1:80 # other order\n").await;
        assert_eq!(scene.hear().await, (QueryResult::Unchanged, None, false));
        scene.write("- {address: 10.0.0.1:80, weight: 2}\n").await;
        assert_eq!(scene.hear().await, (QueryResult::Changed, Some(1), false));
        scene.write("[]").await;
        assert_eq!(scene.hear().await, (QueryResult::Changed, Some(0), false));
    }

    #[tokio::test]
    async fn a_damaged_file_keeps_the_last_good_list_and_is_reported_once() {
        let mut scene = Scene::new(Some("- 10.0.0.1:80\n"));
        scene.hear().await;
        for _ in 0..3 {
            scene.write("- 10.0.0.1:80\n- {addr").await;
        }
        scene.write("- 10.0.0.1:80\n").await;
        assert_eq!(scene.hear().await, (QueryResult::Failed, None, true));
        assert_eq!(scene.hear().await, (QueryResult::Unchanged, None, false));
        scene.write("").await;
        let damaged = loop {
            // The last change may have been read twice: with the one before it and by itself.
            match scene.hear().await {
                (QueryResult::Unchanged, None, false) => {}
                other => break other,
            }
        };
        assert_eq!(damaged, (QueryResult::Failed, None, true));
    }

    #[tokio::test]
    async fn what_is_wrong_with_one_entry_is_told_with_the_others() {
        let mut scene = Scene::new(Some("- 10.0.0.1:80\n- 10.0.0.2\n"));
        let event = scene.heard.recv().await.unwrap();
        assert_eq!(
            (event.asked, event.members.unwrap().len()),
            (QueryResult::Changed, 1)
        );
        let why = event.detail.unwrap();
        assert!(why.contains("list.yaml: line 2: `10.0.0.2`"), "{why}");
    }

    #[tokio::test]
    async fn a_missing_file_is_a_failure_until_it_is_there() {
        let mut scene = Scene::new(None);
        assert_eq!(scene.hear().await, (QueryResult::Failed, None, false));
        scene.write("[\"10.0.0.1:80\"]").await;
        assert_eq!(scene.hear().await, (QueryResult::Changed, Some(1), false));
    }
}
