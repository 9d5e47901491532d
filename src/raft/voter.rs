//! Life of a voter: a thread that opens the file, runs a node of Raft, and starts again when the file fails.
//!
//! The thread has a runtime of its own, so that neither a reload nor a scrape delays a heartbeat. When the executable is replaced,
//! both processes have the listening socket, and the lock of the file decides which of them is the voter.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::file::{VoterFile, VoterFileError};
use crate::network::VoterNetwork;
use crate::node::VoterNode;
use crate::server::serve;
use crate::settings::VoterSettings;
use bellwether_net::tcp::{BoundSocket, ConnectOptions, WorkerListener};

/// Handle of a running voter. Dropping it stops the voter and closes its file.
#[derive(Debug)]
pub struct Voter {
    settings: watch::Sender<VoterSettings>,
}

/// New state of a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChange {
    /// State, as in [`VoterView`](crate::VoterView).
    pub state: String,
    /// Reason why the voter is no part of a working majority.
    pub problem: Option<String>,
}

impl Voter {
    /// Checks that the file can be used, and creates it if there is none. **Blocks.**
    ///
    /// # Errors
    /// The reason why it cannot be used.
    pub fn prepare(settings: &VoterSettings) -> Result<(), VoterFileError> {
        VoterFile::open(&settings.file, &settings.name).map(drop)
    }

    /// Starts the voter, which calls `on_change` from its thread. Also returns that thread, which ends when the voter is dropped.
    ///
    /// # Errors
    /// The system has no thread or descriptor left.
    pub fn start(
        settings: VoterSettings,
        socket: BoundSocket,
        on_change: Box<dyn FnMut(&VoterChange) + Send>,
    ) -> io::Result<(Self, std::thread::JoinHandle<()>)> {
        let (handle, mut settings) = watch::channel(settings);
        let (started, result) = std::sync::mpsc::channel();
        let run = move |started: &std::sync::mpsc::Sender<io::Result<()>>| {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder
                .thread_name("voter")
                .max_blocking_threads(64)
                .enable_all()
                .build()?;
            runtime.block_on(async {
                let task = VoterTask {
                    listener: WorkerListener::new(socket, ConnectOptions::default())?,
                    settings: settings.clone(),
                    changes: VoterChanges {
                        last: None,
                        on_change,
                    },
                };
                drop(started.send(Ok(())));
                tokio::select! {
                    never = Box::pin(task.run()) => match never {},
                    () = async { while settings.changed().await.is_ok() {} } => Ok(()),
                }
            })
        };
        let thread = std::thread::Builder::new().name("voter".to_owned());
        let thread = thread.spawn(move || drop(started.send(run(&started))))?;
        result.recv().map_err(io::Error::other)??;
        Ok((Self { settings: handle }, thread))
    }

    /// Applies the settings of a reload.
    pub fn update(&self, settings: VoterSettings) {
        self.settings.send_replace(settings);
    }
}

struct VoterTask {
    listener: WorkerListener,
    settings: watch::Receiver<VoterSettings>,
    changes: VoterChanges,
}

struct VoterChanges {
    last: Option<VoterChange>,
    on_change: Box<dyn FnMut(&VoterChange) + Send>,
}

impl VoterTask {
    async fn run(mut self) -> Infallible {
        let VoterSettings { name, file: path, .. } = self.settings.borrow().clone();
        loop {
            let mut opened = VoterFile::open(&path, &name);
            for _ in 0..LOCK_ATTEMPTS {
                if !matches!(opened, Err(VoterFileError::Locked)) {
                    break;
                }
                // The previous process still serves the socket, so nothing is accepted here.
                sleep(LOCK_PAUSE).await;
                opened = VoterFile::open(&path, &name);
            }
            let unusable = |error| format!("its file {} cannot be used: {error}", path.display());
            let problem = match opened {
                Ok(file) => {
                    let Err(error) = self.vote(file.clone(), &name).await;
                    file.failure().map_or(error, unusable)
                }
                Err(error) => unusable(error),
            };
            self.changes.report("down".to_owned(), Some(problem.clone()));
            let Err(_elapsed) =
                tokio::time::timeout(RESTART_PAUSE, serve(&self.listener, &self.settings, Err(problem)))
                    .await;
        }
    }

    /// Runs a node until it fails.
    async fn vote(&mut self, file: VoterFile, name: &str) -> Result<Infallible, String> {
        let network = VoterNetwork::new(self.settings.clone());
        let node = Arc::new(VoterNode::start(file, name.to_owned(), network).await?);
        let failed = tokio::select! {
            never = serve(&self.listener, &self.settings, Ok(Arc::clone(&node))) => match never {},
            failed = self.changes.follow(&node) => failed,
        };
        // The node has failed already; this ends its timer.
        drop(node.raft.shutdown().await);
        failed
    }
}

impl VoterChanges {
    async fn follow(&mut self, node: &VoterNode) -> Result<Infallible, String> {
        loop {
            if node.status().await?.is_blank {
                node.bootstrap().await;
            }
            sleep(STATUS_INTERVAL).await;
            let status = node.status().await?;
            self.report(status.state, status.problem);
        }
    }

    fn report(&mut self, state: String, problem: Option<String>) {
        let change = VoterChange { state, problem };
        if self.last.as_ref() != Some(&change) {
            (self.on_change)(self.last.insert(change));
        }
    }
}

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Pause after a failure: long enough for the other voters to elect a leader.
const RESTART_PAUSE: Duration = Duration::from_secs(3);
const LOCK_PAUSE: Duration = Duration::from_millis(25);
const LOCK_ATTEMPTS: u32 = 200;
