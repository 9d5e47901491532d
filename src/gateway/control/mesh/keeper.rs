//! Follows the issuer's Secret, and lets a new issuer sign once all pods trust it.
//!
//! The issuer's Secret is replaced by others at any time, so the one that signs is a copy in a Secret of the controller. Any
//! replica may write that: of two writes to one version, the API server takes the first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bellwether_translate::{Kind, Name};
use kube::runtime::watcher::Config;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::super::api::{self, Write};
use super::super::watch::{Update, watch_always};
use super::issuer::{self, Data, Issuer, Roots};
use super::trust::Trust;
use super::{Detail, Mesh, now};
use crate::{Context as _, Problem, Result};

const TURN: Duration = Duration::from_secs(2);
/// For how long all pods must have reported a root. They report the file, which their proxy reads a moment later.
const SETTLING: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Issuer,
    Signer,
    Roots,
}

impl Part {
    const ALL: [Self; 3] = [Self::Issuer, Self::Signer, Self::Roots];

    fn name(self, mesh: &Mesh) -> Name {
        match (self, &mesh.options.mesh_issuer) {
            (Self::Issuer, Some(name)) => Name::new(&mesh.name.namespace, name),
            (Self::Issuer, None) => mesh.named("mesh-issuer"),
            (Self::Signer, _) => mesh.named("mesh-signer"),
            (Self::Roots, _) => mesh.named("mesh-roots"),
        }
    }
}

struct Stored {
    version: Value,
    data: Data,
}

impl Stored {
    fn read(object: &Value, kind: Kind) -> Self {
        let entry = |(key, value): (&String, &Value)| {
            let text = match kind {
                Kind::Secret => String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()?,
                _ => value.as_str()?.to_owned(),
            };
            Some((key.clone(), text))
        };
        Self {
            version: object["metadata"]["resourceVersion"].clone(),
            data: object["data"]
                .as_object()
                .into_iter()
                .flatten()
                .filter_map(entry)
                .collect(),
        }
    }
}

pub(super) fn start(mesh: &Arc<Mesh>, tasks: &mut JoinSet<()>, client: &kube::Client) {
    let (news, inbox) = mpsc::channel(16);
    for part in Part::ALL {
        let (kind, name) = (
            if part == Part::Roots {
                Kind::ConfigMap
            } else {
                Kind::Secret
            },
            part.name(mesh),
        );
        let config = Config::default().fields(&format!(
            "metadata.namespace={},metadata.name={}",
            name.namespace, name.name
        ));
        tasks.spawn(watch_always(
            client.clone(),
            kind.resource("v1"),
            config,
            move |object| Stored::read(object, kind),
            move |update| (part, update),
            news.clone(),
            Arc::clone(&mesh.health),
        ));
    }
    tasks.spawn(
        Keeper {
            mesh: Arc::clone(mesh),
            client: client.clone(),
            stored: BTreeMap::new(),
            added: BTreeMap::new(),
            reported: None,
        }
        .run(inbox),
    );
}

struct Keeper {
    mesh: Arc<Mesh>,
    client: kube::Client,
    /// The parts that have been looked for.
    stored: BTreeMap<Part, Option<Stored>>,
    /// The last good content of each key of the ConfigMap.
    added: BTreeMap<String, Vec<String>>,
    /// The roots that all pods have reported, and since when.
    reported: Option<(u64, Instant)>,
}

impl Keeper {
    async fn run(mut self, mut inbox: mpsc::Receiver<(Part, Update<Stored>)>) {
        let mut problem = Problem::default();
        loop {
            if let Ok(Some((part, update))) = timeout(TURN, inbox.recv()).await {
                let stored = match update {
                    Update::All(mut all) => all.pop(),
                    Update::Put(stored) => Some(stored),
                    Update::Remove(_) => None,
                };
                self.stored.insert(part, stored);
            }
            if self.stored.len() < Part::ALL.len() || !inbox.is_empty() {
                continue;
            }
            let added = self.read_added();
            let failure = self.turn().await.and(added).err();
            match &failure {
                Some(text) => problem.report(text.clone()),
                None => problem.end(),
            }
            self.mesh.reports.forget_old();
            self.mesh.history.lock().forget_old(now());
            self.mesh.health.record_mesh(self.mesh.figures(failure.is_some()));
            self.mesh.view.send_if_modified(|view| {
                view.issuer_problem = failure;
                false
            });
        }
    }

    fn get(&self, part: Part) -> Option<&Stored> {
        self.stored.get(&part)?.as_ref()
    }

    fn read_added(&mut self) -> Result<()> {
        let data = self
            .get(Part::Roots)
            .map(|stored| stored.data.clone())
            .unwrap_or_default();
        self.added.retain(|key, _| data.contains_key(key));
        let mut result = Ok(());
        for (key, text) in data {
            match issuer::certificates(&text) {
                Ok(roots) => drop(self.added.insert(key, roots)),
                Err(why) => {
                    result = Err(format!(
                        "ConfigMap {}: `{key}`: {why}",
                        Part::Roots.name(&self.mesh)
                    ));
                }
            }
        }
        result
    }

    async fn turn(&mut self) -> Result<()> {
        let id = format!("spiffe://{}/ns/any/sa/any", self.mesh.options.trust_domain);
        let issuer = self
            .get(Part::Issuer)
            .ok_or_else(|| "it does not exist".to_owned())
            .and_then(|stored| Issuer::read(&stored.data));
        let issuer = issuer.and_then(|issuer| issuer.check(&id, now()).map(|()| issuer));
        let issuer =
            issuer.map_err(|why| format!("Secret {} cannot sign: {why}", Part::Issuer.name(&self.mesh)));
        let trust = self.publish(issuer.as_ref().ok())?;
        if self.get(Part::Issuer).is_none() && self.mesh.options.mesh_issuer.is_none() {
            return self
                .write(
                    Part::Issuer,
                    issuer::generate(now()).context("cannot make a root")?,
                )
                .await;
        }
        let issuer = issuer?;
        let expiry = now() + Duration::from_secs(self.mesh.options.certificate_lifetime);
        let state = match trust {
            None => issuer.data(),
            // The Secret has been deleted, and this replica still knows it.
            Some(trust) if self.get(Part::Signer).is_none() => trust.hand_over(&trust.signer, expiry),
            Some(trust) if trust.signer.data() == issuer.data() => return Ok(()),
            Some(trust) => {
                // A signer that has expired serves nobody, so nobody is waited for.
                if trust.lacks_root_of(&issuer)
                    && trust.signer.check(&id, now()).is_ok()
                    && !self.all_trust(trust.roots.0).await
                {
                    return Ok(());
                }
                tracing::info!("a new issuer signs");
                trust.hand_over(&issuer, expiry)
            }
        };
        self.write(Part::Signer, state).await
    }

    /// Returns what pods are told now.
    fn publish(&self, next: Option<&Issuer>) -> Result<Option<Arc<Trust>>> {
        if let Some(state) = self.get(Part::Signer) {
            let others: Roots = self
                .added
                .values()
                .flatten()
                .chain(next.iter().flat_map(|issuer| &issuer.roots))
                .cloned()
                .collect();
            let trust = Trust::read(&state.data, others, now())
                .map_err(|why| format!("Secret {}: {why}; delete it", Part::Signer.name(&self.mesh)))?;
            let told = |trust: &Trust| (trust.signer.hash, trust.roots.0);
            self.mesh.view.send_if_modified(|view| {
                Some(told(&trust)) != view.trust.replace(Arc::new(trust)).as_deref().map(told)
            });
        }
        Ok(self.mesh.view.borrow().trust.clone())
    }

    async fn all_trust(&mut self, roots: u64) -> bool {
        let have_all = self.mesh.is_ready() && self.mesh.survey(Detail::All).await.all_trust(roots);
        self.reported
            .take_if(|(reported, _)| !have_all || *reported != roots);
        have_all && self.reported.get_or_insert((roots, Instant::now())).1.elapsed() >= SETTLING
    }

    async fn write(&self, part: Part, data: Data) -> Result<()> {
        let name = part.name(&self.mesh);
        let data: Data = data
            .into_iter()
            .map(|(key, text)| (key, BASE64_STANDARD.encode(text)))
            .collect();
        let mut secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": &*name.name }, "type": "kubernetes.io/tls", "data": data });
        let (how, target) = match self.get(part) {
            Some(stored) => {
                secret["metadata"]["resourceVersion"] = stored.version.clone();
                (Write::Apply, name.clone())
            }
            None => (Write::Create, Name::new(&name.namespace, "")),
        };
        match api::write(
            &self.client,
            how,
            &api::path(&Kind::Secret.resource("v1"), &target),
            &secret,
        )
        .await
        {
            Err(error) if !error.is_conflict() => Err(format!("cannot write Secret {name}: {error}")),
            _ => Ok(()),
        }
    }
}
