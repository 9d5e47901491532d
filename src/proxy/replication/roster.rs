//! Reads and updates the roster in the stores of a register. [`Roster`] decides which stores count.
//!
//! Requests cause the reviews, but lend them no headers: stores may keep the data of their callers apart. Stores that do not
//! take the document of the roster are counted by the list of endpoints.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::register::RegisterVersion;
use bellwether_consistency::register::roster::{ListedStores, Majorities, Places, Roster, StoreSet};
use bellwether_core::Reason;
use http::{HeaderMap, HeaderValue, header};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::store::{KeyAtStore, KeyRequests, NO_VERSION, PATIENCE, StoreFailure, StoredValue, TIME_LIMIT};
use bellwether_store::keys::random_hex;

/// Version of the document. A change needs a migration and a new file in `tests/stored`.
const FORMAT: u64 = 1;
/// Path of the document, before the name of the cluster.
const PATH: &str = "/.bellwether-stores-";
/// Age of the last review at which a request starts another.
const REFRESH: Duration = Duration::from_secs(2);
/// Age at which a request waits for that review.
pub(super) const EXPIRY: Duration = Duration::from_secs(10);
/// Time for which such a review waits for further stores, once it has a roster and a majority of it.
const HURRY: Duration = Duration::from_millis(100);
/// Minimum time between two reviews that look for a store.
const PAUSE: Duration = Duration::from_millis(250);

/// True if a client's request names the document of a roster.
pub(super) fn is_reserved(target: &str) -> bool {
    percent_decode_str(target).decode_utf8_lossy().contains(PATH)
}

/// Returns when the majorities are recent enough for a request.
pub(super) async fn refresh(key: &KeyRequests) {
    let settings = &key.settings;
    let is_valid = || is_younger(settings.stores.lock().reviewed, EXPIRY);
    if !is_valid() {
        let asked = Instant::now();
        let turn = Arc::clone(&settings.review).lock_owned().await;
        // Requests that have waited together share a review, even one that fails.
        let is_shared = settings
            .stores
            .lock()
            .review_began
            .is_some_and(|began| began >= asked);
        if !is_valid() && !is_shared {
            // The next review, for which no request waits, hears the slow stores.
            let patience = if settings.listed.is_change() {
                PATIENCE
            } else {
                HURRY
            };
            drop(start_review(key, turn, patience).await);
        }
    } else if !is_younger(settings.stores.lock().review_began, REFRESH)
        && let Ok(turn) = Arc::clone(&settings.review).try_lock_owned()
    {
        start_review(key, turn, PATIENCE);
    }
}

/// Reviews the roster, however recent it is.
pub(super) async fn review_now(key: &KeyRequests) {
    let turn = Arc::clone(&key.settings.review).lock_owned().await;
    drop(start_review(key, turn, PATIENCE).await);
}

/// Notes the success of a request. If its review has failed, the stores are up and object to that path, and
/// further requests need not wait for the same refusal.
pub(super) fn note_success(key: &KeyRequests) {
    let mut known = key.settings.stores.lock();
    if is_younger(known.reviewed, EXPIRY) || key.settings.review.try_lock().is_err() {
        return;
    }
    if known.reviewed.replace(Instant::now()).is_none() && known.roster.is_none() {
        warn_of_no_roster(key);
    }
}

fn warn_of_no_roster(key: &KeyRequests) {
    tracing::warn!(
        cluster = &*key.sender.cluster.name,
        "the stores keep no roster, so a start with other stores can lose values; let them take GET and PUT of {}, if necessary with `replicate.roster_headers`",
        path(key)
    );
}

fn is_younger(time: Option<Instant>, age: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < age)
}

/// Fails unless the store counts. Looks for one that has not told its ID yet.
pub(super) async fn admit(store: &KeyAtStore) -> Result<(), StoreFailure> {
    let key = store.key();
    let settings = &key.settings;
    let place = 1 << store.index;
    if settings.majorities().unidentified & place != 0 {
        let asked = Instant::now();
        let turn = Arc::clone(&settings.review).lock_owned().await;
        let began = settings.stores.lock().review_began;
        if let Some(began) = began.filter(|began| *began < asked) {
            sleep_until(began + PAUSE).await;
            drop(start_review(key, turn, PATIENCE).await);
        }
    }
    let majorities = settings.majorities();
    let known = settings.stores.lock();
    match known.failures.get(&store.index) {
        Some((reason, detail))
            if *reason == Reason::UpstreamProtocol || majorities.counted() & place == 0 =>
        {
            Err(StoreFailure::Failed(*reason, detail.clone()))
        }
        _ if majorities.counted() & place != 0 => Ok(()),
        _ if majorities.unidentified & place != 0 => {
            Err(store.unavailable("its roster cannot be read or written"))
        }
        _ => Err(store.unavailable("not in the roster of the stores; see `replicate.joining`")),
    }
}

fn path(key: &KeyRequests) -> String {
    let name = utf8_percent_encode(&key.sender.cluster.name, NON_ALPHANUMERIC);
    format!("{PATH}{name}")
}

/// A review is a task, so that it outlives a request with a short time limit.
fn start_review(key: &KeyRequests, turn: OwnedMutexGuard<()>, patience: Duration) -> JoinHandle<()> {
    let key = KeyRequests::own(key.sender.clone(), Arc::clone(&key.settings), path(key));
    spawn_local(async move {
        let stores = (0..key.sender.cluster.members.len()).map(|index| key.at(index));
        review(&key, stores.collect(), patience).await;
        drop(turn);
    })
}

async fn review(key: &KeyRequests, stores: Vec<KeyAtStore>, patience: Duration) {
    let settings = &key.settings;
    let listed = settings.listed;
    let (mut ids, remembered, copied) = {
        let mut known = settings.stores.lock();
        known.review_began = Some(Instant::now());
        known.ids.resize(stores.len(), None);
        (known.ids.clone(), known.roster.clone(), known.copied)
    };
    let (mut documents, mut failures) = read(stores, listed, &ids, remembered.as_ref(), patience).await;
    ids = with_ids(ids, &documents);
    for copy in take_copies(&mut documents, listed, &mut ids) {
        let why = "it joins, but is a copy of another store; empty it";
        failures.push((copy.index, copy.unavailable(why)));
    }
    let found = latest(&documents, remembered.as_ref());
    let mut revised = Roster::revise(found.clone(), listed, &ids);
    if let Some(generation) = copied {
        revised.note_copied(generation);
    }
    let wanted = revised.majorities(listed, &ids);
    let is_recorded = record(found.as_ref(), &revised, &documents, |roster| {
        roster.majorities(listed, &ids)
    })
    .await;
    let roster = if is_recorded { Some(revised) } else { found };
    let majorities = roster.as_ref().map(|roster| {
        let mut majorities = roster.majorities(listed, &ids);
        majorities.unidentified |= wanted.counted() & !majorities.counted();
        majorities
    });
    let mut known = settings.stores.lock();
    if let (Some(roster), Some(majorities)) = (&roster, majorities) {
        known.reviewed = Some(Instant::now());
        if known.majorities != Some(majorities) {
            report(
                key,
                roster,
                majorities.counted() | majorities.unidentified | !listed.after,
            );
        }
    }
    if roster.is_none()
        && listed.majorities().are_met(refusing(&failures))
        && known.reviewed.replace(Instant::now()).is_none()
    {
        warn_of_no_roster(key);
    }
    known.failures = failures.into_iter().filter_map(with_reason).collect();
    known.is_recorded = is_recorded || (known.is_recorded && known.roster == roster);
    known.ids = ids;
    known.roster = roster;
    known.majorities = majorities;
}

/// Removes the joining stores that have the ID of a listed one. They would take its seat with older values.
fn take_copies(
    documents: &mut Vec<RosterDocument>,
    listed: ListedStores,
    ids: &mut [Option<String>],
) -> Vec<KeyAtStore> {
    let joins = |place: usize| listed.before >> place & 1 == 0;
    let is_copy = |place: &usize| {
        joins(*place)
            && ids[*place].is_some()
            && (0..ids.len()).any(|other| !joins(other) && ids[other] == ids[*place])
    };
    let copies: Vec<usize> = (0..ids.len()).filter(is_copy).collect();
    for place in &copies {
        ids[*place] = None;
    }
    let removed = documents.extract_if(.., |document| copies.contains(&document.store.index));
    removed.map(|document| document.store).collect()
}

/// Stores that are up, and refuse the path of the roster.
fn refusing(failures: &[(usize, StoreFailure)]) -> Places {
    let refusals = failures
        .iter()
        .filter(|(_, failure)| matches!(failure, StoreFailure::Refused(_)));
    refusals.fold(0, |all, (place, _)| all | 1 << place)
}

/// Reads the documents of enough stores, and of the others that are not slow.
async fn read(
    stores: Vec<KeyAtStore>,
    listed: ListedStores,
    ids: &[Option<String>],
    remembered: Option<&Roster>,
    patience: Duration,
) -> (Vec<RosterDocument>, Vec<(usize, StoreFailure)>) {
    let reads = stores.into_iter().map(|store| {
        let id = ids[store.index].clone();
        (store.index, RosterDocument::identify(store, id))
    });
    collect(reads, |documents, refused| match latest(documents, remembered) {
        Some(roster) => {
            let majorities = roster.majorities(listed, &with_ids(ids.to_vec(), documents));
            majorities.are_met(places(documents)).then_some(patience)
        }
        // A slow store may be the one with the roster.
        None => listed
            .majorities()
            .are_met(places(documents) | refused)
            .then_some(2 * PATIENCE),
    })
    .await
}

fn latest(documents: &[RosterDocument], remembered: Option<&Roster>) -> Option<Roster> {
    let stored = documents.iter().filter_map(|document| document.roster.as_ref());
    Roster::latest(&stored.chain(remembered).collect::<Vec<_>>())
}

fn with_reason((index, failure): (usize, StoreFailure)) -> Option<(usize, (Reason, String))> {
    match failure {
        StoreFailure::Failed(reason, detail) => Some((index, (reason, detail))),
        StoreFailure::Refused(_) => None,
    }
}

/// Writes a roster to the stores that count or have counted. True if enough of them have it.
async fn record(
    found: Option<&Roster>,
    roster: &Roster,
    documents: &[RosterDocument],
    majorities: impl Fn(&Roster) -> Majorities,
) -> bool {
    // Another proxy can end a change that is copied with the new stores alone. So they have to agree to calling it off.
    let called_off =
        found.filter(|found| found.is_copied && found.current == roster.current && !roster.is_copied);
    let former = found.map_or(0, |found| majorities(found).counted());
    let needed: Vec<_> = called_off.into_iter().chain([roster]).map(majorities).collect();
    let are_enough = |documents: &[RosterDocument]| needed.iter().all(|each| each.are_met(places(documents)));
    if !are_enough(documents) {
        return false;
    }
    let counted = needed.iter().fold(former, |all, each| all | each.counted());
    let counted = (documents.iter()).filter(|document| counted >> document.store.index & 1 == 1);
    let writes = counted.map(|document| (document.store.index, document.clone().record(roster.clone())));
    let (holders, _) = collect(writes, |holders, _| are_enough(holders).then_some(PATIENCE)).await;
    are_enough(&holders)
}

fn report(key: &KeyRequests, roster: &Roster, accepted: Places) {
    let cluster = &*key.sender.cluster.name;
    let next = roster.next.as_ref().map(|next| next.size);
    tracing::info!(
        cluster,
        stores = roster.current.size,
        next,
        "the roster of the stores is in force"
    );
    let open_seats = roster.current.size.saturating_sub(roster.current.ids.len());
    if open_seats > 0 {
        tracing::warn!(
            cluster,
            open_seats,
            "a store has never been reached, and will count even if it has lost its data; in that case replace it with `replicate.joining` and `replicate.leaving` before it starts"
        );
    }
    let members = key.sender.cluster.members.iter().enumerate();
    for (_, endpoint) in members.filter(|(index, _)| accepted >> index & 1 == 0) {
        tracing::warn!(
            cluster, %endpoint,
            "the store does not count: it is new, has lost its data or is listed twice; change stores with `replicate.joining` and `replicate.leaving`"
        );
    }
}

fn places(documents: &[RosterDocument]) -> Places {
    documents
        .iter()
        .fold(0, |all, document| all | 1 << document.store.index)
}

fn with_ids(mut ids: Vec<Option<String>>, documents: &[RosterDocument]) -> Vec<Option<String>> {
    for document in documents {
        ids[document.store.index] = Some(document.id.clone());
    }
    ids
}

/// Waits for all stores. `limit` shortens the time once the documents and refusals so far are enough.
async fn collect<F>(
    asks: impl Iterator<Item = (usize, F)>,
    limit: impl Fn(&[RosterDocument], Places) -> Option<Duration>,
) -> (Vec<RosterDocument>, Vec<(usize, StoreFailure)>)
where
    F: Future<Output = Result<RosterDocument, StoreFailure>> + 'static,
{
    let began = Instant::now();
    let mut running = JoinSet::new();
    for (index, ask) in asks {
        running.spawn_local(async move { (index, ask.await) });
    }
    let (mut documents, mut failures) = (Vec::new(), Vec::new());
    while let Ok(Some(Ok((index, result)))) = timeout_at(
        began + limit(&documents, refusing(&failures)).unwrap_or(TIME_LIMIT),
        running.join_next(),
    )
    .await
    {
        match result {
            Ok(document) => documents.push(document),
            Err(failure) => failures.push((index, failure)),
        }
    }
    (documents, failures)
}

/// The document of one store, as it was last read.
#[derive(Clone)]
struct RosterDocument {
    store: KeyAtStore,
    version: RegisterVersion,
    id: String,
    roster: Option<Roster>,
}

impl RosterDocument {
    /// Reads the document, or creates it. A store with another ID than `known` must show that it compares versions.
    async fn identify(store: KeyAtStore, known: Option<String>) -> Result<Self, StoreFailure> {
        let mut value = store.get_unchecked().await?;
        if value.body.is_empty() {
            let new = Self {
                id: random_hex(16).ok_or_else(|| store.unavailable("no random numbers"))?,
                version: value.version.next(0, 0),
                store: store.clone(),
                roster: None,
            };
            new.put().await?;
            value = store.get_unchecked().await?;
        }
        let document = Self::decode(store, &value)?;
        if known.as_ref() != Some(&document.id) && matches!(document.put().await, Ok(true)) {
            return Err(document
                .store
                .broken("a PUT whose version is not greater does not get 412"));
        }
        Ok(document)
    }

    /// Succeeds if the store has this roster, also from another proxy.
    async fn record(mut self, roster: Roster) -> Result<Self, StoreFailure> {
        if self.roster.as_ref() == Some(&roster) {
            return Ok(self);
        }
        self.roster = Some(roster);
        self.version = self.version.next(0, 0);
        if self.put().await?
            || Self::decode(self.store.clone(), &self.store.get().await?)?.roster == self.roster
        {
            return Ok(self);
        }
        Err(self.store.unavailable("another proxy has changed its roster"))
    }

    async fn put(&self) -> Result<bool, StoreFailure> {
        let set = |set: &StoreSet| json!({ "size": set.size, "ids": set.ids });
        let roster = self.roster.as_ref().map(|roster| {
            json!({ "generation": roster.generation, "current": set(&roster.current), "next": roster.next.as_ref().map(set), "copied": roster.is_copied })
        });
        let document = json!({ "bellwether_roster": FORMAT, "store": self.id, "roster": roster });
        let value = StoredValue {
            version: self.version,
            headers: HeaderMap::from_iter([(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            )]),
            body: document.to_string().into(),
        };
        self.store.put_unchecked(value).await
    }

    fn decode(store: KeyAtStore, value: &StoredValue) -> Result<Self, StoreFailure> {
        let document: Value = serde_json::from_slice(&value.body).unwrap_or_default();
        let (Some(format), Some(id)) = (document["bellwether_roster"].as_u64(), document["store"].as_str())
        else {
            return Err(store.unavailable("it keeps no roster"));
        };
        if value.version == RegisterVersion::default() {
            return Err(store.broken(NO_VERSION));
        }
        let roster = read_roster(&document["roster"]);
        if format != FORMAT || (roster.is_none() && !document["roster"].is_null()) {
            return Err(store.broken("its roster is damaged, or was written by a later version"));
        }
        Ok(Self {
            store,
            version: value.version,
            id: id.to_owned(),
            roster,
        })
    }
}

fn read_roster(roster: &Value) -> Option<Roster> {
    let set = |set: &Value| {
        let ids = set["ids"]
            .as_array()?
            .iter()
            .map(|id| id.as_str().map(str::to_owned));
        Some(StoreSet {
            size: set["size"].as_u64()?.try_into().ok()?,
            ids: ids.collect::<Option<_>>()?,
        })
    };
    Some(Roster {
        generation: roster["generation"].as_u64()?,
        current: set(&roster["current"])?,
        is_copied: roster["copied"] == true,
        next: match &roster["next"] {
            Value::Null => None,
            next => Some(set(next)?),
        },
    })
}
