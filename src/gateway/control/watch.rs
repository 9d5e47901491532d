//! One task for each kind that lists it, then watches it.
//!
//! A list reaches the loop only when it is complete. While the API server cannot be reached, the loop keeps what it has.
//! After a failure a kind is listed again, which shows when its view is current.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::backoff::exponential;
use bellwether_translate::{Key, Kind, Name, Object};
use futures_util::StreamExt as _;
use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use kube::runtime::watcher::{self, Config, Event};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::health::Health;
use super::workloads::{self, Part};
use super::{Change, api};
use crate::Problem;

const PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// Between looks for a kind whose definition is not installed.
const ABSENT_PAUSE: Duration = Duration::from_secs(10);

pub(super) enum Update<T> {
    All(Vec<T>),
    Put(T),
    Remove(T),
}

/// The API server that a task watches, and where it reports changes and failures.
struct Feed<C> {
    client: Client,
    changes: mpsc::Sender<C>,
    health: Arc<Health>,
}

pub(super) fn start_all(
    tasks: &mut JoinSet<()>,
    client: &Client,
    controller_name: &str,
    changes: &mpsc::Sender<Change>,
    health: &Arc<Health>,
) {
    let feed = || Feed {
        client: client.clone(),
        changes: changes.clone(),
        health: Arc::clone(health),
    };
    for kind in Kind::ALL {
        tasks.spawn(watch_kind(feed(), kind));
    }
    for part in Part::ALL {
        let config = Config::default().labels(&workloads::selector(controller_name));
        tasks.spawn(watch_part(feed(), part, config));
    }
}

async fn watch_kind(feed: Feed<Change>, kind: Kind) {
    let Feed { client, changes, .. } = &feed;
    let mut problem = Problem::default();
    let mut is_listed = false;
    loop {
        let resource = match served(client, kind).await {
            Ok(Some(resource)) => resource,
            Ok(None) => {
                problem.report(format!(
                    "{kind} is not watched: its CustomResourceDefinition is not installed"
                ));
                // Not again later: if a definition is deleted, the watch has seen its objects go.
                if !std::mem::replace(&mut is_listed, true) {
                    drop(changes.send(Change::Objects(kind, Update::All(Vec::new()))).await);
                }
                sleep(ABSENT_PAUSE).await;
                continue;
            }
            Err(error) => {
                problem.report(format!("cannot look for {kind}: {error}"));
                sleep(PAUSE).await;
                continue;
            }
        };
        problem.end();
        drop(changes.send(Change::Served(kind, resource.clone())).await);
        if kind.is_fetched() {
            let read = |object: PartialObjectMeta<DynamicObject>| -> (Key, String) {
                (
                    name_of(&object).of(kind),
                    object.metadata.resource_version.unwrap_or_default(),
                )
            };
            let wrap = |update| Change::Versions(kind, update);
            watch(&feed, &resource, Config::default(), read, wrap).await;
        } else {
            let read = |object| Object::read(kind, &to_json(object));
            let wrap = |update| Change::Objects(kind, update);
            watch(&feed, &resource, Config::default(), read, wrap).await;
        }
        sleep(PAUSE).await;
    }
}

async fn watch_part(feed: Feed<Change>, part: Part, config: Config) {
    let read = |object: DynamicObject| (name_of(&object), to_json(object));
    let wrap = |update| Change::Parts(part, update);
    loop {
        watch(&feed, &part.resource(), config.clone(), read, wrap).await;
        sleep(PAUSE).await;
    }
}

/// Watches a kind that every cluster has.
pub(super) async fn watch_always<T, C>(
    client: Client,
    resource: ApiResource,
    config: Config,
    read: impl Fn(&Value) -> T,
    wrap: impl Fn(Update<T>) -> C,
    changes: mpsc::Sender<C>,
    health: Arc<Health>,
) {
    let feed = Feed {
        client,
        changes,
        health,
    };
    loop {
        let read = |object| read(&to_json(object));
        watch(&feed, &resource, config.clone(), read, &wrap).await;
        sleep(PAUSE).await;
    }
}

/// What is read of all objects of a kind; none until they are listed.
pub(super) type Mirror<T> = Option<BTreeMap<Name, T>>;

/// Watches a kind for somebody else than the loop, who is woken only if what is read changes.
pub(super) async fn mirror<T: Clone + PartialEq>(
    client: Client,
    resource: ApiResource,
    config: Config,
    read: fn(&Value) -> T,
    mirror: tokio::sync::watch::Sender<Mirror<T>>,
    health: Arc<Health>,
) {
    let (changes, mut updates) = mpsc::channel(1);
    let feed = Feed {
        client,
        changes,
        health,
    };
    let watching = async {
        loop {
            let read = |object: DynamicObject| (name_of(&object), read(&to_json(object)));
            watch(&feed, &resource, config.clone(), read, |update| update).await;
            // A kind that is not served has no objects.
            mirror.send_modify(|known| _ = known.get_or_insert_default());
            sleep(ABSENT_PAUSE).await;
        }
    };
    let applying = async {
        while let Some(update) = updates.recv().await {
            mirror.send_if_modified(|known| match update {
                Update::All(all) => known.replace(BTreeMap::from_iter(all)) != *known,
                Update::Put((name, new)) => {
                    known.get_or_insert_default().insert(name, new.clone()) != Some(new)
                }
                Update::Remove((name, _)) => known.get_or_insert_default().remove(&name).is_some(),
            });
        }
    };
    tokio::join!(watching, applying);
}

/// The best version of a kind that the API server has.
async fn served(client: &Client, kind: Kind) -> Result<Option<ApiResource>, api::Error> {
    for version in kind.versions() {
        let resource = kind.resource(version);
        let root = if resource.group.is_empty() { "api" } else { "apis" };
        let found = api::get(client, &format!("/{root}/{}", resource.api_version))
            .await?
            .unwrap_or_default();
        let mut served = found["resources"].as_array().into_iter().flatten();
        if served.any(|served| served["name"] == resource.plural) {
            return Ok(Some(resource));
        }
    }
    Ok(None)
}

/// Ends when the API server may no longer have this resource.
async fn watch<K, T, C>(
    feed: &Feed<C>,
    resource: &ApiResource,
    config: Config,
    read: impl Fn(K) -> T,
    wrap: impl Fn(Update<T>) -> C,
) where
    K: Resource<DynamicType = ApiResource> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let Feed { changes, health, .. } = feed;
    let api = Api::<K>::all_with(feed.client.clone(), resource);
    let source = format!("{} {config:?}", resource.plural);
    let config = config.timeout(api::WATCH_SECONDS);
    let mut events = Box::pin(watcher::watcher(api.clone(), config.clone()));
    let mut started = Instant::now();
    let mut list = Vec::new();
    let mut problem = Problem::default();
    let mut failures = 0;
    while let Some(event) = events.next().await {
        let update = match event {
            Ok(Event::Init) => {
                list.clear();
                continue;
            }
            Ok(Event::InitApply(object)) => {
                list.push(read(object));
                continue;
            }
            Ok(Event::InitDone) => Update::All(std::mem::take(&mut list)),
            Ok(Event::Apply(object)) => Update::Put(read(object)),
            Ok(Event::Delete(object)) => Update::Remove(read(object)),
            // How `kube` reports the plain 404 of a definition or version that has been removed.
            Err(watcher::Error::WatchFailed(kube::Error::SerdeError(_))) => break,
            Err(error) => {
                let error = explain(&error);
                match error.code {
                    Some(404) => break,
                    // The watch has fallen behind, and lists again.
                    Some(410) => {}
                    code => {
                        health.fail(&source, code.is_some());
                        problem.report(format!("cannot watch {}: {error}", resource.plural));
                    }
                }
                // A list alone does not shorten the pause, because the watch after it may fail each time.
                if started.elapsed() > MAX_PAUSE {
                    failures = 0;
                }
                sleep(exponential(PAUSE, failures, MAX_PAUSE)).await;
                failures = failures.saturating_add(1);
                events.set(watcher::watcher(api.clone(), config.clone()));
                started = Instant::now();
                continue;
            }
        };
        problem.end();
        drop(changes.send(wrap(update)).await);
        health.recover(&source);
    }
    health.recover(&source);
}

fn explain(error: &watcher::Error) -> api::Error {
    use watcher::Error::{InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error) => error.into(),
        WatchError(status) => (&**status).into(),
        NoResourceVersion => api::Error::new(error.to_string()),
    }
}

fn name_of(object: &impl Resource) -> Name {
    let metadata = object.meta();
    Name::new(
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default(),
    )
}

fn to_json(object: DynamicObject) -> Value {
    let DynamicObject {
        mut metadata,
        mut data,
        ..
    } = object;
    metadata.managed_fields = None;
    data["metadata"] = json!(metadata);
    data
}
