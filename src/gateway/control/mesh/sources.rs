//! Fills the directory from the watches of pods, Services and EndpointSlices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bellwether_remote::discovery::kubernetes::{Entry, EntryKind, Pod};
use bellwether_translate::mesh::is_unprotected;
use bellwether_translate::{Kind, Name};
use kube::core::ApiResource;
use kube::runtime::watcher::Config;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::super::watch::{Update, watch_always};
use super::super::{Change, PodChanges};
use super::{Mesh, View};

/// Number of objects in one response. Whole pods are large.
const PAGE: u32 = 100;
const BATCH: usize = 1024;
/// After each batch, because it wakes every poll.
const PAUSE: Duration = Duration::from_millis(25);

enum News {
    Pods(Update<Option<Arc<Pod>>>),
    Entries(EntryKind, Update<Option<Entry>>),
}

pub(super) fn start(
    mesh: &Arc<Mesh>,
    tasks: &mut JoinSet<()>,
    client: &kube::Client,
    rounds: mpsc::Sender<Change>,
) {
    let (news, inbox) = mpsc::channel(BATCH);
    let config = Config::default().page_size(PAGE);
    let pods = ApiResource::erase::<k8s_openapi::api::core::v1::Pod>(&());
    tasks.spawn(watch_always(
        client.clone(),
        pods,
        config.clone(),
        read_pod,
        News::Pods,
        news.clone(),
        Arc::clone(&mesh.health),
    ));
    let mut watch = |of: Kind, kind, read: fn(&Value) -> Option<Entry>| {
        tasks.spawn(watch_always(
            client.clone(),
            of.resource("v1"),
            config.clone(),
            read,
            move |update| News::Entries(kind, update),
            news.clone(),
            Arc::clone(&mesh.health),
        ));
    };
    watch(Kind::Service, EntryKind::Service, Entry::of_service);
    watch(Kind::EndpointSlice, EntryKind::Slice, Entry::of_slice);
    tasks.spawn(run(Arc::clone(mesh), inbox, rounds));
}

fn read_pod(object: &Value) -> Option<Arc<Pod>> {
    let mut pod = Pod::deserialize(object).ok()?;
    pod.shrink();
    Some(Arc::new(pod))
}

async fn run(mesh: Arc<Mesh>, mut inbox: mpsc::Receiver<News>, rounds: mpsc::Sender<Change>) {
    let (mut batch, mut sources) = (Vec::new(), Sources::default());
    while inbox.recv_many(&mut batch, BATCH).await > 0 {
        mesh.view.send_modify(|view| {
            for news in batch.drain(..) {
                sources.take(view, news);
            }
            view.is_listed = sources.listed.len() == 3;
        });
        if let Some(pods) = sources.pods.take() {
            drop(rounds.send(Change::Pods(pods)).await);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[derive(Default)]
struct Sources {
    listed: BTreeSet<EntryKind>,
    /// The key of each slice, by namespace and name. It changes with the label that names the Service.
    slices: BTreeMap<Name, String>,
    /// What the translation has yet to learn.
    pods: Option<PodChanges>,
}

impl Sources {
    fn take(&mut self, view: &mut View, news: News) {
        let name = |pod: &Pod| Name::new(pod.namespace(), pod.name());
        match news {
            News::Pods(Update::All(all)) => {
                self.listed.insert(EntryKind::Pod);
                self.pods.get_or_insert_default();
                let mut next: BTreeMap<_, _> = view.pods.keys().map(|name| (name.clone(), None)).collect();
                next.extend(all.into_iter().flatten().map(|pod| (name(&pod), Some(pod))));
                for (name, pod) in next {
                    self.set_pod(view, name, pod);
                }
            }
            News::Pods(Update::Put(Some(pod))) => {
                let is_new = view
                    .pods
                    .get(&name(&pod))
                    .is_none_or(|known| known.uid() != pod.uid());
                self.set_pod(view, name(&pod), Some(Arc::clone(&pod)));
                if is_new {
                    view.directory.repeat_slices(pod.namespace(), pod.uid());
                }
            }
            News::Pods(Update::Remove(Some(pod))) => self.set_pod(view, name(&pod), None),
            News::Entries(kind, Update::All(all)) => {
                self.listed.insert(kind);
                let all = Vec::from_iter(all.into_iter().flatten());
                if kind == EntryKind::Slice {
                    self.slices = all
                        .iter()
                        .filter_map(|entry| Some((slice_name(entry)?, entry.key.clone())))
                        .collect();
                }
                view.directory.replace(kind, all);
            }
            News::Entries(_, Update::Put(Some(entry))) => {
                let before = slice_name(&entry).and_then(|name| self.slices.insert(name, entry.key.clone()));
                if let Some(before) = before.filter(|before| *before != entry.key) {
                    view.directory.set(&before, None);
                }
                view.directory.set(&entry.key, Some(&entry.text));
            }
            News::Entries(_, Update::Remove(Some(entry))) => {
                let known = slice_name(&entry).and_then(|name| self.slices.remove(&name));
                view.directory.set(&known.unwrap_or(entry.key), None);
            }
            News::Pods(_) | News::Entries(..) => {}
        }
    }

    fn set_pod(&mut self, view: &mut View, name: Name, pod: Option<Arc<Pod>>) {
        let text = pod.as_deref().map(|pod| Entry::of_pod(pod).text);
        view.directory
            .set(&EntryKind::Pod.key(&name.namespace, &name.name), text.as_deref());
        let before = view.pods.remove(&name);
        let both = [before.as_deref(), pod.as_deref()];
        if both[0].map(Pod::sidecar) != both[1].map(Pod::sidecar)
            || both.into_iter().flatten().any(is_unprotected)
        {
            self.pods
                .get_or_insert_default()
                .push((name.clone(), pod.clone()));
        }
        view.pods.extend(pod.map(|pod| (name, pod)));
    }
}

fn slice_name(entry: &Entry) -> Option<Name> {
    let mut parts = entry.key.strip_prefix(EntryKind::Slice.prefix())?.split('/');
    Some(Name::new(parts.next()?, parts.next_back()?))
}
