//! An entry of the controller's directory: a JSON text under a key such as `pod/NAMESPACE/NAME`. Pure.
//!
//! Old sidecars talk to new controllers: kinds and fields may be added, but not changed.

use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use super::directory::Service;
use super::{EndpointSlice, Pod};

/// What an entry describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// Addresses and sidecar of a pod.
    Pod,
    /// Addresses and ports of a Service.
    Service,
    /// An EndpointSlice, below the name of its Service.
    Slice,
    /// The files with the routes and policies of a Service.
    Share,
    /// What the callers of a Service share about its leader.
    Leaders,
}

impl EntryKind {
    /// Start of its keys.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Pod => "pod/",
            Self::Service => "service/",
            Self::Slice => "slice/",
            Self::Share => "share/",
            Self::Leaders => "leaders/",
        }
    }

    /// Key of an object.
    pub fn key(self, namespace: &str, name: &str) -> String {
        format!("{}{namespace}/{name}", self.prefix())
    }

    /// `NAMESPACE/NAME` of the Service that the entry with this key belongs to.
    pub fn service_of(key: &str) -> Option<&str> {
        let of_slice = || Some(key.strip_prefix(Self::Slice.prefix())?.rsplit_once('/')?.0);
        [Self::Service, Self::Share, Self::Leaders]
            .iter()
            .find_map(|kind| key.strip_prefix(kind.prefix()))
            .or_else(of_slice)
    }
}

/// An object, with only the fields that sidecars read.
#[derive(Debug)]
pub struct Entry {
    /// Without spaces, as all names of Kubernetes are.
    pub key: String,
    /// JSON in one line.
    pub text: String,
}

impl Entry {
    /// Writes any value.
    pub fn new(kind: EntryKind, namespace: &str, name: &str, value: &impl Serialize) -> Self {
        Self {
            key: kind.key(namespace, name),
            text: serde_json::to_string(value).unwrap_or_default(),
        }
    }

    /// That of a pod.
    pub fn of_pod(pod: &Pod) -> Self {
        Self::new(EntryKind::Pod, pod.namespace(), pod.name(), &pod.entry())
    }

    /// None if this is no Service.
    pub fn of_service(object: &Value) -> Option<Self> {
        let mut service = Service::deserialize(object).ok()?;
        service.metadata.labels.clear();
        service.metadata.version.clear();
        Some(Self::new(
            EntryKind::Service,
            &service.metadata.namespace,
            &service.metadata.name,
            &service,
        ))
    }

    /// None if this is no EndpointSlice.
    pub fn of_slice(object: &Value) -> Option<Self> {
        let mut slice = EndpointSlice::deserialize(object).ok()?;
        slice.shrink();
        let name = format!("{}/{}", slice.service(), slice.metadata.name);
        Some(Self::new(
            EntryKind::Slice,
            &slice.metadata.namespace,
            &name,
            &slice,
        ))
    }
}
