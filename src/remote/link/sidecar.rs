//! The polls of a sidecar: those before its proxy can start, and those that keep its directory current.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::ResponseBody;
use crate::discovery::kubernetes::{Entries, ServiceDirectory};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::link::connection::{Failure, Link};
use crate::link::folder::{Folder, save, saved};
use crate::link::journal::Journal;
use crate::link::parts::PodFiles;
use crate::link::protocol::{Answer, MAX_WAIT_SECONDS, Own, Poll, Report};

/// With the last poll, less than the startup probe allows. So the pod's status gets the message.
const START_PATIENCE: Duration = Duration::from_secs(40);

/// What a sidecar has from its controller.
#[expect(missing_debug_implementations, reason = "holds passwords")]
pub struct SidecarLink {
    link: Link,
    journal: Journal,
    directory: watch::Sender<ServiceDirectory>,
    hurry: Arc<Notify>,
    own: watch::Sender<Own>,
    own_hash: u64,
    own_file: PathBuf,
}

impl SidecarLink {
    /// Fills the folder, so that the proxy can start. Only the first start of a pod needs the controller for that.
    pub async fn open(controller: &str, folder: &Path) -> Result<(Self, PodFiles), String> {
        let variable = |name| {
            std::env::var(name)
                .map_err(|_unset| format!("{name} is not set; the controller sets it when it adds a sidecar"))
        };
        let (token, workload) = (
            variable("BELLWETHER_MESH_TOKEN")?,
            variable("BELLWETHER_WORKLOAD")?,
        );
        // All other files in it will be deleted.
        if !folder.join("link").exists() && !Folder::open(folder)?.files().is_empty() {
            return Err(format!(
                "{} must be empty for the files of the controller",
                folder.display()
            ));
        }
        let link = Link::new(
            controller,
            &variable("BELLWETHER_MESH_AUTHORITY")?,
            Path::new(&token),
            folder,
        )?;
        let (hurry, own_file) = (Arc::<Notify>::default(), folder.join("link/own.json"));
        let mut directory = ServiceDirectory::with_controller(
            workload.split('/').next().unwrap_or_default(),
            Arc::clone(&hurry),
        );
        let mut files = PodFiles::open(folder)?;
        let (own_hash, own): (u64, Own) = saved(&own_file);
        let journal = Journal::open(folder, &mut directory)
            .map_err(|error| format!("cannot keep the directory in {}: {error}", folder.display()))?;
        let has_run = files.has_loaded() && !own.files.is_empty();
        let mut this = Self {
            link,
            journal,
            directory: watch::Sender::new(directory),
            hurry,
            own: watch::Sender::new(own),
            own_hash,
            own_file,
        };
        if !has_run {
            Box::pin(this.wait_for_files()).await?;
        }
        // The proxy has a runtime of its own.
        this.link.client = None;
        files.prepare(this.own.borrow().parts(&BTreeSet::new(), &Entries::default()))?;
        Ok((this, files))
    }

    async fn wait_for_files(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + START_PATIENCE;
        loop {
            let polled = self.link.poll(self.poll(0)).await;
            let (failure, help) = match self.take(polled).await {
                Err(failure) => (
                    failure,
                    "; the controller must run, and a NetworkPolicy must allow DNS and this address",
                ),
                Ok(()) => match self.own.borrow().problem.as_deref() {
                    Some(problem) => (problem.into(), ""),
                    None => return Ok(()),
                },
            };
            if Instant::now() >= deadline {
                return Err(format!(
                    "the sidecar has no files: {}{help}",
                    self.link.describe(&failure)
                ));
            }
            self.link.fail(&failure);
            self.link.pause().await;
        }
    }

    /// Where the sidecar keeps the names that its pod has resolved.
    #[must_use]
    pub fn names_file(&self) -> PathBuf {
        self.own_file.with_file_name("names.jsonl")
    }

    /// Moves the directory to where the proxy reads it. Returns what only this pod gets.
    pub fn attach(&mut self, directory: &watch::Sender<ServiceDirectory>) -> watch::Receiver<Own> {
        directory.send_replace(self.directory.send_replace(ServiceDirectory::default()));
        self.directory = directory.clone();
        self.own.subscribe()
    }

    /// Polls until the task is dropped. `followed` are Services, as `NAMESPACE/NAME`.
    pub async fn run(
        mut self,
        mut followed: watch::Receiver<BTreeSet<String>>,
        mut report: impl FnMut() -> Report,
    ) {
        let mut may_wait = false;
        loop {
            let asked = Instant::now();
            let poll = Poll {
                followed: followed.borrow_and_update().clone(),
                report: report(),
                ..self.poll(if may_wait { MAX_WAIT_SECONDS } else { 0 })
            };
            let polled = tokio::select! {
                biased;
                () = self.hurry.notified(), if may_wait => None,
                Ok(()) = followed.changed(), if may_wait => None,
                polled = self.link.poll(poll) => Some(polled),
            };
            may_wait = false;
            let Some(polled) = polled else { continue };
            match self.take(polled).await {
                Ok(()) => {
                    may_wait = true;
                    self.directory.send_modify(|directory| {
                        directory.failure = None;
                        directory.confirm(asked);
                    });
                }
                Err(failure) => {
                    let text = self.link.fail(&failure);
                    self.directory.send_modify(|directory| directory.failure = text);
                    self.link.pause().await;
                }
            }
        }
    }

    fn poll(&self, wait_seconds: u64) -> Poll {
        Poll {
            wait_seconds,
            directory: self.directory.borrow().told().map(|told| told.entries().digest()),
            own: self.own_hash,
            enforces_egress: true,
            ..Poll::default()
        }
    }

    async fn take(&mut self, polled: Result<(Answer, ResponseBody), Failure>) -> Result<(), Failure> {
        let (mut answer, mut rest) = polled?;
        if answer.lines > 0 {
            self.journal.receive(&mut rest, answer.lines).await?;
            let mut applied = Ok(());
            self.directory
                .send_modify(|directory| applied = self.journal.apply(directory, answer.is_whole));
            applied?;
        }
        if let Some((hash, mut own)) = answer.own.take() {
            if own.problem.is_some() {
                own.files.clone_from(&self.own.borrow().files);
            }
            save(&self.own_file, &(hash, &own))?;
            self.own_hash = hash;
            self.own.send_replace(own);
        }
        self.link.finish(&answer, rest).await
    }
}
