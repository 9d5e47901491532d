//! Following the files of users, of token keys and of addresses, each on its own.
//!
//! A change is compiled into the configuration in force and published as a new snapshot. Requests therefore pay nothing for it, and open
//! connections are checked again as after a reload. Like certificates, these files are followed while the configuration is refused,
//! without `runtime.reload.watch`, and during a drain.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::status::{AccessFallback, AccessFileProblem};
use tokio::time::Instant;

use super::copies::{self, NewQueues};
use super::reload::watch_options;
use super::supervisor::Supervisor;
use super::task_set::TaskSet;
use super::watch::FileWatch;
use super::worker::WorkerOrder;
use super::{mesh, report, scratch};
use bellwether_admin::ConfigText;
use bellwether_compile::{self as compile, Compiled};
use bellwether_config::Diagnostics;
use bellwether_config::access_files::AccessContent;
use bellwether_telemetry::{ReloadResult, ReloadTrigger};

/// Time for which a file may be missing or empty before that counts. Many tools delete or truncate a file before they write it.
const ABSENCE: Duration = Duration::from_secs(2);
/// Pause before a change that could not be applied is tried again.
const RETRY: Duration = Duration::from_secs(3);

/// The watches of the access files, and their changes that are not in force yet.
#[derive(Default)]
pub(super) struct AccessFiles {
    /// One for each file, so that a file that changes all the time delays no other.
    watches: TaskSet<PathBuf, ()>,
    waiting: BTreeMap<PathBuf, WaitingChange>,
}

enum WaitingChange {
    /// A reload is about to take effect, and may no longer need the file.
    ForReload,
    /// The change could not be applied.
    Failed {
        problem: AccessFileProblem,
        retry_at: Instant,
    },
}

/// Whether the process still follows its configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Serving,
    /// It must not start tasks or accept connections again.
    Stopping,
}

impl Supervisor {
    /// Watches the access files of the configuration in force.
    pub(super) fn reconcile_access_files(&mut self) {
        let files = self.plan.recording().access_files();
        let access = &mut self.tasks.access_files;
        access.waiting.retain(|path, _| files.contains(path));
        let to_start = access.watches.reconcile(files.into_iter().map(|path| (path, ())));
        #[allow(clippy::iter_over_hash_type, reason = "the tasks are independent")]
        for (path, ((), cancel)) in to_start {
            let mut watch =
                FileWatch::new([path.clone()], watch_options(&self.plan)).reporting_absence(ABSENCE);
            // The file was read before this watch began.
            watch.report_all();
            let (mut changes, work) = watch.run(cancel);
            let changed = self.outbox.access_files.clone();
            tokio::spawn(work);
            tokio::spawn(async move {
                while changes.recv().await.is_some() && changed.send(path.clone()).await.is_ok() {}
            });
        }
        self.report_access_files();
    }

    /// Ends all watches after a reload. They may never have seen the files as it has read them, and would then miss their return to the
    /// content that they know.
    pub(super) fn forget_access_files(&mut self) {
        self.tasks.access_files = AccessFiles::default();
    }

    /// Tries the changes again that are due.
    pub(super) fn retry_access_files(&mut self, lifecycle: Lifecycle) {
        let is_due = |change: &WaitingChange| match change {
            WaitingChange::ForReload => true,
            WaitingChange::Failed { retry_at, .. } => *retry_at <= Instant::now(),
        };
        let waiting = self.tasks.access_files.waiting.iter();
        let due: Vec<PathBuf> = waiting
            .filter(|(_, change)| is_due(change))
            .map(|(path, _)| path.clone())
            .collect();
        for path in due {
            self.follow_access_file(&path, lifecycle);
        }
    }

    /// Puts the present content of a file in force, unless it is already.
    pub(super) fn follow_access_file(&mut self, path: &Path, lifecycle: Lifecycle) {
        if !self
            .plan
            .recording()
            .access_files()
            .iter()
            .any(|known| known == path)
        {
            return;
        }
        let waiting = &mut self.tasks.access_files.waiting;
        let waited = waiting.remove(path);
        if self.pending_reload.is_some() {
            waiting.insert(path.to_owned(), WaitingChange::ForReload);
            return;
        }
        let content = tokio::task::block_in_place(|| AccessContent::read(path));
        if content != self.plan.recording().access_content(path) {
            match tokio::task::block_in_place(|| self.apply_access_content(path, &content)) {
                Ok(()) => self.conclude_access_change(path, lifecycle),
                Err(why) => self.postpone_access_change(path, &why, waited.as_ref()),
            }
            tokio::spawn(scratch::release());
        }
        self.report_access_files();
    }

    /// Publishes the configuration in force with new content for one file.
    fn apply_access_content(&mut self, path: &Path, content: &AccessContent) -> Result<(), String> {
        if let Some(error) = content.transient_error() {
            return Err(format!("The file cannot be read: {error}"));
        }
        let current = self.cell.load();
        let (registry, running) = (&self.registry, (&*current, &self.plan));
        let recording = self.plan.recording();
        let document = scratch::on_own_heap(|| recording.with_access_content(path, content.clone()))
            .map_err(|diagnostics| first_error(&diagnostics))?;
        let mut diagnostics = document.diagnostics.clone();
        let compiled = scratch::on_own_heap(|| {
            compile::compile_access_change(&document, registry, running, &mut diagnostics)
        });
        let Compiled {
            mut snapshot,
            mut plan,
        } = compiled.ok_or_else(|| first_error(&diagnostics))?;
        copies::inherit(&current, &snapshot);
        let queues = NewQueues::open(&snapshot, &document, &mut diagnostics)
            .ok_or_else(|| first_error(&diagnostics))?;
        mesh::add_services(&mut snapshot, &mut plan, &current, &self.registry);
        report::mask_log(Arc::clone(&snapshot.mask));
        self.admin.config.store(Arc::new(ConfigText::of(&document)));
        self.plan = plan;
        self.publish(Arc::new(snapshot));
        queues.start(&self.workers);
        Ok(())
    }

    fn conclude_access_change(&mut self, path: &Path, lifecycle: Lifecycle) {
        let changes = [format!("access file {}", path.display())];
        self.publish_facts(ReloadTrigger::File, &changes);
        let generation = self.cell.load().generation;
        tracing::info!(generation, changes = &*changes[0], "reloaded");
        let problem = self.plan.recording().access_problems().remove(path);
        if let Some(problem) = &problem {
            tracing::error!(reported = tracing::field::Empty, file = %path.display(), "an access file is damaged: {problem}");
        }
        // The file may have been read between two of its watch's readings, so a new watch has to compare it again.
        self.tasks.access_files.watches.stop(&path.to_owned());
        if lifecycle == Lifecycle::Stopping {
            self.reconcile_access_files();
            self.workers
                .iter()
                .for_each(|worker| worker.send(WorkerOrder::Review));
            return;
        }
        self.reconcile();
        if !self.tasks.is_reload_refused {
            let metrics = self.registry.recorder().process();
            metrics.config_reloaded(ReloadResult::Applied, ReloadTrigger::File);
        } else if self.plan.runtime.watch && problem.is_none() {
            // This file may have been what the configuration was refused for.
            self.reload(ReloadTrigger::File, None);
        }
    }

    fn postpone_access_change(&mut self, path: &Path, why: &str, waited: Option<&WaitingChange>) {
        let remedy = "Remove the cause. The proxy then applies the file by itself.";
        let problem =
            AccessFileProblem::new(&path.to_string_lossy(), why, remedy, AccessFallback::KeepsContent);
        if !matches!(waited, Some(WaitingChange::Failed { problem: known, .. }) if *known == problem) {
            tracing::error!(reported = tracing::field::Empty, file = %path.display(), "an access file was not applied: {problem}");
        }
        let retry_at = Instant::now() + RETRY;
        let waiting = &mut self.tasks.access_files.waiting;
        waiting.insert(path.to_owned(), WaitingChange::Failed { problem, retry_at });
    }

    fn report_access_files(&self) {
        let mut problems = self.plan.recording().access_problems();
        for (path, change) in &self.tasks.access_files.waiting {
            if let WaitingChange::Failed { problem, .. } = change {
                problems.insert(path.clone(), problem.clone());
            }
        }
        let status = &self.admin.kept.status;
        status.report_access_files(problems.into_values().collect());
    }
}

fn first_error(diagnostics: &Diagnostics) -> String {
    let report = report::report(
        bellwether_admin::ReloadOutcome::Refused,
        0,
        Vec::new(),
        diagnostics,
    );
    super::status::first_error(&report).unwrap_or_default()
}
