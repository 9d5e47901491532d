//! The supervisor's part in the status: results of reloads and discovery, and the status line of systemd.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admin::findings::Notice;
use tokio_util::task::AbortOnDropHandle;

use super::reload::body_files;
use super::supervisor::Supervisor;
use super::systemd;
use bellwether_admin::{AdminContext, ReloadOutcome, ReloadReport};
use bellwether_remote::discovery::DiscoveryEvent;

/// Interval at which the configuration files are compared with those of the last reload.
const COMPARE: Duration = Duration::from_secs(4);
/// Key of the notice about the configuration.
const CONFIG: &str = "config";

impl Supervisor {
    pub(super) fn status_line(&self) -> String {
        let snapshot = self.cell.load();
        let summary = self.admin.kept.status.summary();
        format!(
            "generation {}: {}",
            snapshot.generation,
            snapshot.mask.text(&summary)
        )
    }

    /// Sends the status line to systemd, unless it is the one in `sent`.
    pub(super) fn send_status_line(&self, sent: &mut String) {
        let line = self.status_line();
        if line != *sent {
            self.tell_systemd(|| systemd::status(&line));
            *sent = line;
        }
    }

    /// Gives the streams of the status a moment to end, so that their readers see no broken response.
    pub(super) async fn end_streams(&mut self) {
        let has_readers = self.admin.kept.status.has_readers();
        self.operators.cancel();
        for serving in self.serving_operators.drain(..).filter(|_| has_readers) {
            drop(tokio::time::timeout(Duration::from_secs(1), serving).await);
        }
    }

    pub(super) fn report_reload(&mut self, report: &ReloadReport) {
        self.expect_reloads();
        let status = &self.admin.kept.status;
        let is_refused = report.outcome == ReloadOutcome::Refused;
        self.tasks.is_reload_refused = is_refused;
        status.report(
            CONFIG,
            is_refused.then(|| Notice::ReloadRefused {
                error: first_error(report).unwrap_or_default(),
            }),
        );
        let discovered: BTreeSet<&str> = self.plan.discovery.iter().map(|task| &*task.cluster).collect();
        status.retain(|notice| match notice {
            Notice::DiscoveryStale { cluster, .. } => discovered.contains(&**cluster),
            Notice::CertificateRefused { .. } => report.outcome != ReloadOutcome::Applied,
            _ => true,
        });
    }

    /// Begins to look for changes of the files that no reload follows.
    pub(super) fn expect_reloads(&mut self) {
        let files = self
            .plan
            .files
            .iter()
            .cloned()
            .chain(body_files(&self.plan))
            .collect();
        let task = compare_files(
            Arc::clone(&self.admin),
            files,
            COMPARE.max(self.plan.runtime.debounce),
        );
        self.tasks.config_comparison = Some(AbortOnDropHandle::new(tokio::spawn(task)));
    }

    /// Returns true if the result only repeats a known failure.
    pub(super) fn report_discovery(&self, event: &DiscoveryEvent) -> bool {
        let fails = !event.asked.is_success() && self.tasks.discovery.contains(&event.cluster);
        let notice = fails.then(|| Notice::DiscoveryStale {
            cluster: event.cluster.to_string(),
            error: event.detail.as_deref().unwrap_or("the list is empty").to_owned(),
        });
        let status = &self.admin.kept.status;
        let key = format!("discovery/{}", event.cluster);
        let is_known = notice.as_ref().is_some_and(|notice| status.has(&key, notice));
        status.report(&key, notice);
        is_known
    }
}

pub(super) fn first_error(report: &ReloadReport) -> Option<String> {
    let mut all = report.diagnostics["diagnostics"].as_array()?.iter();
    let error = all.find(|diagnostic| diagnostic["severity"] == "error")?;
    let place = error["file"]
        .as_str()
        .map(|file| format!("{file}:{}: ", error["line"]));
    Some(place.unwrap_or_default() + error["message"].as_str()?)
}

/// Reports files that differ twice in a row from their contents at the start of this task.
async fn compare_files(context: Arc<AdminContext>, files: Arc<[PathBuf]>, interval: Duration) {
    let (loaded, mut differed) = (digest(Arc::clone(&files)).await, false);
    let mut is_overdue = false;
    loop {
        context
            .kept
            .status
            .report("config files", is_overdue.then_some(Notice::ReloadOverdue));
        tokio::time::sleep(interval).await;
        let differs = digest(Arc::clone(&files)).await != loaded;
        (is_overdue, differed) = (differs && differed, differs);
    }
}

async fn digest(files: Arc<[PathBuf]>) -> Option<u64> {
    let read = move || {
        let mut hasher = DefaultHasher::new();
        // Reading a pipe again could block for ever.
        for file in files.iter().filter(|file| file.is_file()) {
            // A larger file is refused whatever it contains.
            let is_small = file
                .metadata()
                .is_ok_and(|meta| meta.len() <= bellwether_config::yaml::MAX_BYTES as u64);
            is_small.then(|| std::fs::read(file).ok()).hash(&mut hasher);
        }
        hasher.finish()
    };
    tokio::task::spawn_blocking(read).await.ok()
}
