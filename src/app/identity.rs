//! Task that keeps the SPIFFE identity of the process up to date, from an agent or from files.
//!
//! The last SVID serves until it expires while its source fails, and is dropped when an agent denies the workload.
//! The proxy is not ready without a valid one.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bellwether_admin::findings::Notice;
use bellwether_core::backoff::exponential;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::reload::watch_options;
use super::supervisor::{Supervisor, seconds_since_epoch};
use super::svid_relay::SvidRelay;
use super::watch::{FileWatch, WatchOptions};
use bellwether_admin::{AdminContext, Agenda, Awaited, Readiness};
use bellwether_config::Profile;
use bellwether_net::Address;
use bellwether_net::tls::{CertificateFacts, IdentityFiles, IdentitySource, Svid, WorkloadIdentity};
use bellwether_remote::workload_api::{AgentError, SvidStream};
use bellwether_snapshot::Direction;

impl Supervisor {
    /// Gets the SVID of a previous process. To be called just before the listeners accept.
    pub(super) async fn take_over_svid(&mut self) {
        let socket = (self.sockets.inherited.as_mut()).and_then(|old| old.svid_relay.take());
        if let (Some(socket), Some(identity)) = (socket, &self.plan.identity) {
            self.tasks.svid_relay = SvidRelay::open(socket, identity).await;
        }
    }

    /// Starts, replaces or stops the task until it matches the plan.
    pub(super) fn reconcile_identity(&mut self) {
        self.await_renewals();
        let running = self.tasks.identity.as_ref().map(|(identity, _)| identity);
        if running == self.plan.identity.as_ref() {
            return;
        }
        self.admin.kept.status.report(NOTICE, None);
        self.tasks.identity = self.plan.identity.clone().map(|identity| {
            let mut keeper = IdentityKeeper {
                identity: Arc::clone(&identity),
                admin: Arc::clone(&self.admin),
                certificates: self.outbox.certificate_files.clone(),
                relay: self.tasks.svid_relay.take(),
                awaited: None,
                failures: 0,
                logged: String::new(),
            };
            keeper.update_readiness(None);
            let mut task = JoinSet::new();
            task.spawn(keeper.run(watch_options(&self.plan)));
            (identity, task)
        });
    }

    /// Makes a sidecar unready while the certificate files of its mutual TLS have expired. At an edge, an expired certificate
    /// is no reason to withhold the other sites.
    pub(super) fn await_renewals(&mut self) {
        let expired = match self.plan.profile {
            Profile::Sidecar => expired_identities(&self.admin.agenda()),
            Profile::Edge => Vec::new(),
        };
        let require = |facts: &CertificateFacts| {
            let what = format!(
                "identity: the renewal of {}, which has expired",
                facts.file.display()
            );
            Readiness::require(&self.admin.readiness, what)
        };
        self.tasks.renewals = expired.iter().map(require).collect();
    }
}

/// Expired certificates without which an inbound listener has none for mutual TLS, and expired SVIDs of clusters.
fn expired_identities(agenda: &Agenda) -> Vec<CertificateFacts> {
    let now = seconds_since_epoch().cast_signed();
    let has_expired = |facts: &CertificateFacts| facts.not_after < now;
    let inbound = agenda
        .snapshot()
        .listeners
        .iter()
        .filter(|listener| listener.direction == Direction::Inbound);
    let of_listeners = inbound.filter_map(|listener| {
        let tls = listener.tls.as_ref()?;
        let all = tls.certificates();
        let first = all.first().filter(|_| all.iter().all(has_expired))?;
        (first.id.is_some() || tls.settings().client_auth.is_some()).then(|| first.clone())
    });
    let of_clusters = agenda.client_certificates().map(|(facts, _)| facts);
    of_listeners
        .chain(of_clusters.filter(|facts| facts.id.is_some() && has_expired(facts)))
        .collect()
}

struct IdentityKeeper {
    identity: Arc<WorkloadIdentity>,
    admin: Arc<AdminContext>,
    /// Channel of changed certificate files; an empty set has open connections checked, and updates the metric of expiry dates.
    certificates: mpsc::Sender<BTreeSet<PathBuf>>,
    /// SVIDs of the previous process, until the source has sent one or the SVID is withdrawn.
    relay: Option<SvidRelay>,
    awaited: Option<Awaited>,
    /// Number of failures since the last SVID.
    failures: u32,
    /// Last message about them.
    logged: String,
}

impl IdentityKeeper {
    async fn run(mut self, options: WatchOptions) {
        match self.identity.source().clone() {
            IdentitySource::Agent(agent) => loop {
                let Err(error) = self.follow_agent(&agent).await;
                let is_denied = matches!(error, AgentError::Denied(_));
                self.set(self.identity.svid().filter(|_| !is_denied));
                self.update_readiness(None);
                let pause = self.failed(&error);
                self.wait_for(sleep(pause)).await;
            },
            IdentitySource::Files(files) => self.follow_files(&files, options).await,
        }
    }

    async fn follow_agent(&mut self, agent: &Address) -> Result<Infallible, AgentError> {
        let mut stream = self
            .wait_for(within(PATIENCE, Box::pin(SvidStream::open(agent))))
            .await?;
        let mut patience = PATIENCE;
        loop {
            let svid = self.wait_for(within(patience, stream.next())).await?;
            let left = time_left(&svid);
            // Agents renew long before the end. A stream that has not done so is replaced while the SVID is still valid.
            patience = (left - left / 10).max(Duration::from_secs(1));
            self.received(svid);
        }
    }

    async fn follow_files(&mut self, files: &IdentityFiles, options: WatchOptions) {
        let paths = [&files.cert, &files.key, &files.ca].map(PathBuf::clone);
        // Blocking work fails only when the runtime is shutting down.
        let Ok(watch) = spawn_blocking(move || FileWatch::new(paths, options)).await else {
            return;
        };
        let (mut changes, work) = watch.run(CancellationToken::new());
        let mut watching = JoinSet::new();
        watching.spawn(work);
        loop {
            let paths = files.clone();
            let Ok(read) = spawn_blocking(move || Svid::read(&paths)).await else {
                return;
            };
            let pause = match read {
                Ok(svid) => self.files_read(svid),
                Err(problem) => self.files_refused(&problem.to_string()),
            };
            // The watch reports neither a file that is gone nor the passing of time.
            let valid = self.identity.svid().filter(|_| self.identity.is_valid());
            let until_expiry = valid.map_or(pause, |svid| time_left(&svid) + Duration::from_secs(1));
            if let Ok(None) = self
                .wait_for(timeout(pause.min(until_expiry), changes.recv()))
                .await
            {
                return;
            }
        }
    }

    /// Waits for the source. Meanwhile the SVID can expire, and the previous process can replace or withdraw it.
    async fn wait_for<T>(&mut self, source: impl Future<Output = T>) -> T {
        let mut source = pin!(source);
        loop {
            let left = self.identity.svid().map(|svid| time_left(&svid));
            let expiry = sleep(left.unwrap_or_default() + Duration::from_secs(1));
            let relayed = async {
                match &mut self.relay {
                    Some(relay) => relay.next().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                result = &mut source => return result,
                svid = relayed => self.set(svid.map(Arc::new)),
                () = expiry, if self.awaited.is_none() => {}
            }
            self.update_readiness(None);
        }
    }

    /// Returns the time until the files are read again without a change.
    fn files_read(&mut self, svid: Svid) -> Duration {
        let expiry = Notice::Certificate {
            file: self.identity.source().to_string(),
            owner: "identity".to_owned(),
            lifetime: Duration::from_secs(svid.not_after.saturating_sub(svid.not_before)),
            left: time_left(&svid),
        };
        self.admin.kept.status.report(NOTICE, Some(expiry));
        match self.identity.svid() {
            // A new SVID would replace all connections to endpoints.
            Some(before) if before.has_same_files(&svid) => {
                self.failures = 0;
                self.update_readiness(None);
            }
            _ => self.received(svid),
        }
        LONGEST_PAUSE
    }

    /// Returns the time until the next attempt.
    fn files_refused(&mut self, problem: &str) -> Duration {
        self.identity.set(self.identity.svid());
        self.update_readiness(Some(problem));
        let notice = self.identity.is_valid().then(|| Notice::CertificateRefused {
            owner: "identity".to_owned(),
            error: problem.to_owned(),
        });
        self.admin.kept.status.report(NOTICE, notice);
        self.failed(&problem)
    }

    fn received(&mut self, svid: Svid) {
        let id = svid.id.clone();
        let valid_seconds = time_left(&svid).as_secs();
        self.relay = None;
        self.set(Some(Arc::new(svid)));
        self.update_readiness(None);
        self.failures = 0;
        tracing::info!(id, valid_seconds, "SVID received");
    }

    /// Logs a failure unless it repeats the last one. Returns the pause before the next attempt.
    fn failed(&mut self, error: &dyn std::fmt::Display) -> Duration {
        let message = match self.identity.is_valid() {
            true => format!("the last SVID stays in use: {error}"),
            false => format!("no SVID, so mutual TLS fails: {error}"),
        };
        if self.failures == 0 || message != self.logged {
            match self.identity.source() {
                socket @ IdentitySource::Agent(_) => tracing::warn!(%socket, "{message}"),
                IdentitySource::Files(_) => tracing::warn!("{message}"),
            }
            self.logged = message;
        }
        let pause = exponential(FIRST_PAUSE, self.failures, LONGEST_PAUSE);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    fn set(&mut self, svid: Option<Arc<Svid>>) {
        self.relay.take_if(|_| svid.is_none());
        self.identity.set(svid);
        // Renewals go on during a drain, when the channel is not read. A full one causes the update anyway.
        drop(self.certificates.try_send(BTreeSet::new()));
    }

    fn update_readiness(&mut self, problem: Option<&str>) {
        let why = problem.map(|problem| format!(" ({problem})")).unwrap_or_default();
        let what = format!("identity: an SVID from {}{why}", self.identity.source());
        self.awaited = (!self.identity.is_valid()).then(|| Readiness::require(&self.admin.readiness, what));
    }
}

fn time_left(svid: &Svid) -> Duration {
    let expires = UNIX_EPOCH + Duration::from_secs(svid.not_after);
    expires.duration_since(SystemTime::now()).unwrap_or_default()
}

/// Fetches one SVID ahead of the task. A failure is left to the task, which repeats and logs it.
pub(super) async fn fetch_first(identity: Arc<WorkloadIdentity>) {
    let first = match identity.source().clone() {
        IdentitySource::Agent(agent) => match Box::pin(SvidStream::open(&agent)).await {
            Ok(mut stream) => stream.next().await.ok(),
            Err(_) => None,
        },
        IdentitySource::Files(files) => spawn_blocking(move || Svid::read(&files).ok())
            .await
            .ok()
            .flatten(),
    };
    if let Some(svid) = first {
        identity.set(Some(Arc::new(svid)));
    }
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, AgentError> {
    let silent = |_elapsed| AgentError::Unavailable(format!("no SVID within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(silent)?
}

/// Key under which the state of the files is reported to the status.
const NOTICE: &str = "certificate/identity";
/// Time for the first response, in which the agent attests the workload.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause after the first failure; it doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// Longest pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
