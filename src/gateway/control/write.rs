//! Writes to the API server. Each is made from the latest state at the moment when it starts.

use std::fmt;

use bellwether_translate::{Event, Key, Name};
use k8s_openapi::api::core::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::core::{ApiResource, Selector, SelectorExt as _};
use serde::Deserialize as _;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::api::{self, Error, Write};
use super::last_good::LastGood;
use super::workloads::{self, Part};

/// What may be out of date. Earlier variants are written first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    LastGood,
    Finalizer(Key),
    Workload(Name),
    Status(Key),
    Event(Event),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LastGood => f.write_str("the last good content of Secrets"),
            Self::Workload(gateway) => write!(f, "the manifests of Gateway {gateway}"),
            Self::Finalizer(class) => write!(f, "the finalizer of {class}"),
            Self::Status(key) => write!(f, "the status of {key}"),
            Self::Event(event) => write!(f, "an Event about {}", event.object),
        }
    }
}

#[derive(Debug)]
pub(super) enum Job {
    Keep(LastGood),
    Apply {
        name: Name,
        manifests: Vec<(Part, Value)>,
    },
    /// Each part with its UID.
    Delete {
        name: Name,
        parts: Vec<(Part, Value)>,
    },
    /// Sets one field of an object that still has this version.
    Set {
        path: String,
        version: String,
        field: &'static str,
        value: Value,
    },
    Event {
        event: Event,
        api_version: String,
        uid: String,
    },
}

/// As Kubernetes writes times.
pub(super) fn now() -> String {
    format!("{:.0}", Timestamp::now())
}

impl Job {
    pub(super) async fn run(self, client: &Client) -> Result<(), Error> {
        match self {
            Self::Keep(last_good) => last_good.save(client).await,
            Self::Apply { name, manifests } => {
                for (part, manifest) in &manifests {
                    apply(client, *part, &name, manifest).await?;
                }
                Ok(())
            }
            Self::Delete { name, parts } => {
                for (part, uid) in parts {
                    let path = api::path(&part.resource(), &name);
                    let options = json!({ "preconditions": { "uid": uid } });
                    unless_overtaken(api::write(client, Write::Delete, &path, &options).await)?;
                    tracing::info!("deleted {part:?} {name}");
                }
                Ok(())
            }
            Self::Set {
                path,
                version,
                field,
                value,
            } => {
                // With the version, so that what another controller has written meanwhile is not lost.
                let patch = json!([
                    { "op": "replace", "path": "/metadata/resourceVersion", "value": version },
                    { "op": "add", "path": field, "value": value },
                ]);
                unless_overtaken(api::write(client, Write::JsonPatch, &path, &patch).await)
            }
            Self::Event {
                event,
                api_version,
                uid,
            } => create_event(client, &event, &api_version, &uid).await,
        }
    }
}

/// If the object has changed or gone, its watch says so, and it is looked at again.
fn unless_overtaken(written: Result<Value, Error>) -> Result<(), Error> {
    match written {
        Err(error) if !error.is_conflict() && !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Never takes over an object of somebody else: the right to create a Gateway must not give the rights of an existing account.
async fn apply(client: &Client, part: Part, name: &Name, manifest: &Value) -> Result<(), Error> {
    if part == Part::PodDisruptionBudget && has_other_budget(client, name, manifest).await? {
        return Ok(());
    }
    let path = api::path(&part.resource(), name);
    if let Some(live) = api::get(client, &path).await? {
        let owner = workloads::owner(&live);
        let gateway = workloads::owner(manifest);
        if owner != gateway && !workloads::is_orphan(manifest, &live) {
            if owner
                .zip(gateway)
                .is_some_and(|(owner, gateway)| owner.0 == gateway.0)
            {
                return Err(Error::conflict(format!(
                    "{part:?} {name} of an earlier Gateway is not deleted yet"
                )));
            }
            let text = format!(
                "{part:?} {name} exists and does not belong to this Gateway; delete it, or rename the Gateway"
            );
            return Err(Error::new(text));
        }
        if workloads::is_applied(manifest, &live) {
            return Ok(());
        }
    }
    api::write(client, Write::Apply, &path, manifest).await?;
    tracing::info!("applied {part:?} {name}");
    Ok(())
}

/// Kubernetes never evicts a pod that has two budgets. `manifest` has the labels of the pods.
async fn has_other_budget(client: &Client, name: &Name, manifest: &Value) -> Result<bool, Error> {
    let path = api::path(
        &Part::PodDisruptionBudget.resource(),
        &Name::new(&name.namespace, ""),
    );
    let budgets = api::get(client, &path).await?.unwrap_or_default();
    let labels = serde_json::from_value(manifest["metadata"]["labels"].clone()).unwrap_or_default();
    let budgets = budgets["items"].as_array().into_iter().flatten();
    Ok(budgets
        .filter(|budget| workloads::owner(budget).is_none() && !workloads::is_orphan(manifest, budget))
        .filter_map(|budget| {
            Selector::try_from(LabelSelector::deserialize(&budget["spec"]["selector"]).ok()?).ok()
        })
        .any(|selector| selector.matches(&labels)))
}

/// The name follows from the content, so that no replica repeats an Event.
async fn create_event(client: &Client, event: &Event, api_version: &str, uid: &str) -> Result<(), Error> {
    let object = &event.object.name;
    let namespace = if object.namespace.is_empty() {
        "default"
    } else {
        &object.namespace
    };
    let name = format!(
        "bellwether.{:016x}",
        xxh3_64(format!("{uid} {}", event.message).as_bytes())
    );
    let events = ApiResource::erase::<v1::Event>(&());
    if api::get(client, &api::path(&events, &Name::new(namespace, &name)))
        .await?
        .is_some()
    {
        return Ok(());
    }
    let body = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": name },
        "involvedObject": {
            "apiVersion": api_version,
            "kind": event.object.kind.name(),
            "namespace": &*object.namespace,
            "name": &*object.name,
            "uid": uid,
        },
        "type": "Warning",
        "reason": event.reason,
        "message": event.message,
        "source": { "component": "bellwether-gateway" },
        "firstTimestamp": now(),
        "lastTimestamp": now(),
        "count": 1,
    });
    unless_overtaken(
        api::write(
            client,
            Write::Create,
            &api::path(&events, &Name::new(namespace, "")),
            &body,
        )
        .await,
    )
}
