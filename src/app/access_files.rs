//! Following the files of users, of token keys and of addresses, each in a task of its own.
//!
//! The task reads its file and updates the live object that routes refer to, so a change applies to new requests without the supervisor.
//! The supervisor only has open connections checked again, and reports damage. Like certificates, these files are followed while the
//! configuration is refused, without `runtime.reload.watch`, and during a drain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::status::AccessFileProblem;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::file_events::{FileEvents, Subscriber};
use super::reload::watch_options;
use super::scratch;
use super::supervisor::Supervisor;
use super::watch::WatchOptions;
use super::worker::WorkerOrder;
use bellwether_config::access_files::AccessContent;
use bellwether_net::clock::Clock;
use bellwether_snapshot::access_files::{AccessFile, AccessKey, LiveEntries, Outcome, Reading, pause};
use bellwether_telemetry::ReloadTrigger;

/// Time between the two readings by which a reload catches up with a file. It is longer than the delay of the kernel's events, so a
/// writer that was active at the first reading is known at the second.
const CATCH_UP: Duration = Duration::from_millis(50);

/// The tasks that follow the access files, and the damage that has been logged.
#[derive(Default)]
pub(super) struct AccessFiles {
    followers: BTreeMap<AccessKey, Follower>,
    reported: BTreeMap<PathBuf, AccessFileProblem>,
}

struct Follower {
    file: Arc<AccessFile>,
    options: WatchOptions,
    events: Arc<Subscriber>,
    _task: AbortOnDropHandle<()>,
}

/// What a task tells the supervisor about its file.
#[derive(Debug)]
pub(super) enum AccessNews {
    /// The rules in force, or the damage, are different now.
    Changed,
    /// The file has stopped changing, and is in force as it is written.
    Finished(PathBuf),
}

/// Whether the process still follows its configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Serving,
    /// It must not start tasks or accept connections again.
    Stopping,
}

impl Supervisor {
    /// Follows the access files of the configuration in force.
    pub(super) fn reconcile_access_files(&mut self) {
        let options = watch_options(&self.plan);
        let mut running = std::mem::take(&mut self.tasks.access_files.followers);
        for (key, planned) in &self.plan.access_files {
            let file = &planned.file;
            let follower = (running.remove(key))
                .filter(|follower| Arc::ptr_eq(&follower.file, file) && follower.options == options)
                .unwrap_or_else(|| Follower::start(file, options, self.clock, &self.outbox.access_files));
            self.tasks.access_files.followers.insert(key.clone(), follower);
        }
        self.report_access_files();
    }

    /// Applies the files that their writers have closed, so that they are in force when a reload returns. **Blocks**.
    pub(super) fn catch_up_with_access_files(&mut self) {
        let mut has_changed = false;
        let mut is_behind = |follower: &&Follower| {
            if follower.events.has_open_writer() {
                return false;
            }
            let file = &follower.file;
            let outcome = file.update(Duration::ZERO, || read(file, &follower.events, self.clock));
            has_changed |= outcome.has_changed;
            !outcome.is_settled
        };
        let mut behind: Vec<&Follower> = self.tasks.access_files.followers.values().collect();
        behind.retain(&mut is_behind);
        if !behind.is_empty() {
            std::thread::sleep(CATCH_UP);
            behind.retain(&mut is_behind);
        }
        if has_changed {
            self.review_access();
        }
        self.report_access_files();
    }

    pub(super) fn access_file_changed(&mut self, news: &AccessNews, lifecycle: Lifecycle) {
        match news {
            AccessNews::Changed => {
                self.review_access();
                self.report_access_files();
            }
            AccessNews::Finished(path) => {
                tracing::info!(file = %path.display(), "an access file has changed, and is in force");
                tokio::spawn(scratch::release());
                // This file may have been what the configuration was refused for.
                if self.tasks.is_reload_refused && self.plan.runtime.watch && lifecycle == Lifecycle::Serving
                {
                    self.reload(ReloadTrigger::File, None);
                }
            }
        }
    }

    /// Checks open connections against the files as they are now.
    fn review_access(&self) {
        // A connection decides once for each published snapshot whether its peer is a trusted proxy.
        self.cell.store(self.cell.load());
        for worker in &self.workers {
            worker.send(WorkerOrder::Review);
        }
    }

    fn report_access_files(&mut self) {
        let mut problems = BTreeMap::new();
        for ((_, path), planned) in &self.plan.access_files {
            problems.extend((planned.file.problem(planned.uses)).map(|problem| (path.clone(), problem)));
        }
        for (path, problem) in &problems {
            if self.tasks.access_files.reported.get(path) != Some(problem) {
                tracing::error!(reported = tracing::field::Empty, file = %path.display(), "an access file is damaged: {problem}");
            }
        }
        let status = &self.admin.kept.status;
        status.report_access_files(problems.values().cloned().collect());
        self.tasks.access_files.reported = problems;
    }
}

impl Follower {
    fn start(
        file: &Arc<AccessFile>,
        options: WatchOptions,
        clock: Clock,
        news: &mpsc::Sender<AccessNews>,
    ) -> Self {
        let events = FileEvents::default();
        let subscriber = Arc::clone(events.subscriber());
        let task = follow(Arc::clone(file), events, options, clock, news.clone());
        Self {
            file: Arc::clone(file),
            options,
            events: subscriber,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }
}

/// Reads a file at once, because it may have changed since the configuration was read, and then after each event.
async fn follow(
    file: Arc<AccessFile>,
    mut events: FileEvents,
    options: WatchOptions,
    clock: Clock,
    supervisor: mpsc::Sender<AccessNews>,
) {
    let mut was_settled = true;
    let mut is_news_due = false;
    loop {
        let own = Arc::clone(&file);
        let look = tokio::task::spawn_blocking(move || {
            events.follow(&BTreeSet::from([own.path().to_owned()]));
            let outcome = own.update(options.settle, || read(&own, events.subscriber(), clock));
            (events, outcome)
        });
        let outcome: Outcome;
        // The closure only reads a file, and fails only if the runtime is shutting down.
        (events, outcome) = match look.await {
            Ok(look) => look,
            Err(_shut_down) => return,
        };
        is_news_due |= outcome.has_changed;
        // The supervisor can be busy with a long reload, which must not hold up the next reading.
        if is_news_due {
            is_news_due = supervisor.try_send(AccessNews::Changed).is_err();
        }
        if outcome.is_settled && !was_settled && !file.has_problem() {
            drop(supervisor.try_send(AccessNews::Finished(file.path().to_owned())));
        }
        was_settled = outcome.is_settled;
        // Events during this pause are not lost.
        tokio::time::sleep(pause(options.settle)).await;
        if outcome.is_settled && !is_news_due {
            // If there is no event in time, the file is read anyway.
            _ = tokio::time::timeout(options.rescan, events.next()).await;
        }
    }
}

fn read(file: &AccessFile, events: &Subscriber, clock: Clock) -> Reading {
    let was_closed = events.take_closed();
    let is_open = events.has_open_writer();
    let content = match file.live() {
        LiveEntries::Addresses(_) => AccessContent::read_addresses(file.path()),
        LiveEntries::Users(_) | LiveEntries::Keys(_) => AccessContent::read(file.path()),
    };
    Reading {
        content,
        was_closed,
        is_open,
        at: clock.now(),
    }
}
