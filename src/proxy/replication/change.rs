//! The task that follows a change of the stores of a register: it keeps the roster current without requests, and copies the
//! keys of stores that can list them.
//!
//! Invariant: the copy begins when no proxy can still write by the roster from before the change.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Reason;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::member::MemberSender;
use super::quorum::Quorum;
use super::store::{KeyRequests, StoreFailure, TIME_LIMIT};
use super::{registers, roster, siblings};
use crate::worker::Worker;
use bellwether_snapshot::replication::RegisterSettings;

/// Pause between two reviews.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time for the requests that have begun with an earlier roster.
const MARGIN: Duration = Duration::from_secs(2);
/// Number of keys that are copied at once.
const CONCURRENCY: usize = 16;

/// Progress of the copy in one generation of the roster.
struct KeyCopy {
    generation: u64,
    begins: Instant,
    /// All keys before this one are copied.
    from: Vec<u8>,
    keys: usize,
}

/// Runs until the settings have left the configuration.
pub(crate) async fn change_stores(worker: Rc<Worker>, settings: Arc<RegisterSettings>) {
    let mut copy = None;
    while let Some(sender) = sender_of(&worker, &settings) {
        let root = KeyRequests::own(sender, Arc::clone(&settings), "/".to_owned());
        roster::review_now(&root).await;
        let Some(generation) = generation_to_copy(&settings) else {
            settings.stores.lock().progress = None;
            sleep(INTERVAL).await;
            continue;
        };
        copy.take_if(|copy: &mut KeyCopy| copy.generation != generation);
        let copy = copy.get_or_insert_with(|| KeyCopy {
            generation,
            begins: Instant::now() + roster::EXPIRY + MARGIN,
            from: b"/".to_vec(),
            keys: 0,
        });
        let progress = if Instant::now() < copy.begins {
            "the copy begins when all proxies must have seen the change".to_owned()
        } else {
            match copy.next_page(&root).await {
                Ok(true) => {
                    settings.stores.lock().progress = Some(format!("{} keys are copied", copy.keys));
                    continue;
                }
                Ok(false) => {
                    settings.stores.lock().copied = Some(generation);
                    format!("all {} keys are copied", copy.keys)
                }
                Err(why) => format!("the copy is held up after {} keys: {why}", copy.keys),
            }
        };
        if settings.stores.lock().progress.replace(progress.clone()).as_ref() != Some(&progress) {
            tracing::info!(cluster = &*root.sender.cluster.name, "{progress}");
        }
        sleep(INTERVAL).await;
    }
}

fn sender_of(worker: &Rc<Worker>, settings: &Arc<RegisterSettings>) -> Option<MemberSender> {
    let snapshot = worker.reader.current();
    let (cluster, _) = snapshot
        .registers()
        .find(|(_, known)| Arc::ptr_eq(known, settings))?;
    Some(MemberSender {
        worker: Rc::clone(worker),
        cluster: Arc::clone(cluster),
        snapshot: Arc::clone(&snapshot),
    })
}

/// Generation of a change that is in force, and whose keys this proxy can list and has not copied yet.
fn generation_to_copy(settings: &RegisterSettings) -> Option<u64> {
    let known = settings.stores.lock();
    let roster = known.roster.as_ref()?;
    let is_open = roster.next.is_some() && !roster.is_copied && known.copied != Some(roster.generation);
    (is_open && known.is_recorded && settings.etcd.is_some()).then_some(roster.generation)
}

impl KeyCopy {
    /// Copies the next keys. False if they were the last.
    async fn next_page(&mut self, root: &Rc<KeyRequests>) -> Result<bool, String> {
        let quorum = quorum_of(Rc::clone(root));
        let pages = quorum.majority(|store| store.list(self.from.clone())).await;
        let pages = pages.map_err(|failure| describe(&failure))?;
        // Beyond the end of the shortest page, a key could be missing.
        let ends = pages.iter().filter(|page| page.has_more);
        let end = ends.filter_map(|page| page.keys.last()).min();
        let keys = pages.iter().flat_map(|page| &page.keys);
        // Other keys are not those of a register.
        let keys: BTreeSet<&str> = (keys.filter(|key| end.is_none_or(|end| *key <= end)))
            .filter_map(|key| std::str::from_utf8(key).ok())
            .filter(|key| !roster::is_reserved(key))
            .collect();
        let mut running = JoinSet::new();
        for batch in Vec::from_iter(&keys).chunks(CONCURRENCY) {
            for key in batch {
                running.spawn_local(copy_key(Rc::clone(root), (**key).to_owned()));
            }
            while let Some(result) = running.join_next().await {
                result.map_err(|error| error.to_string())??;
            }
        }
        self.keys += keys.len();
        if let Some(end) = end {
            self.from = [end, &b"\0"[..]].concat();
        }
        Ok(end.is_some())
    }
}

async fn copy_key(root: Rc<KeyRequests>, path: String) -> Result<(), String> {
    let key = KeyRequests::own(root.sender.clone(), Arc::clone(&root.settings), path.clone());
    let quorum = quorum_of(key);
    let work = async {
        match root.settings.keeps_conflicts {
            true => siblings::copy(&quorum).await,
            false => registers::copy(&quorum).await,
        }
    };
    // A query can contain a password.
    let path = path.split('?').next().unwrap_or("");
    match timeout_at(quorum.until, work).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(failure @ StoreFailure::Failed(Reason::UpstreamProtocol, _))) => {
            root.settings.stores.lock().has_foreign_key = true;
            let name = &root.sender.cluster.name;
            Err(format!(
                "{path}: {}; if it is a key of another application, remove it, or read the keys of this cluster yourself and run `bellwether stores {name} copied`",
                describe(&failure)
            ))
        }
        Ok(Err(failure)) => Err(format!("{path}: {}", describe(&failure))),
        Err(_) => Err(format!("{path}: too few stores responded in time")),
    }
}

fn quorum_of(key: Rc<KeyRequests>) -> Quorum {
    Quorum {
        key,
        until: Instant::now() + 3 * TIME_LIMIT,
    }
}

fn describe(failure: &StoreFailure) -> String {
    match failure {
        StoreFailure::Failed(_, detail) => detail.clone(),
        StoreFailure::Refused(response) => {
            format!(
                "{}, {}",
                response.status(),
                String::from_utf8_lossy(response.body()).trim_end()
            )
        }
    }
}
