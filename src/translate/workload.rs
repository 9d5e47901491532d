//! The Deployment, Service and ServiceAccount of a Gateway, and the settings that belong to its pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Map, Value};

use crate::kind::Name;

/// What the pods of all Gateways have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodSettings {}

/// Content of the ConfigMaps that `parametersRef` names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Parameters {}

impl Parameters {
    /// From the entries of the class's ConfigMap, replaced by those of the Gateway's.
    pub(crate) fn read(data: &BTreeMap<String, String>) -> Result<Self, String> {
        Ok(Self {})
    }

    /// Keys that every listener of this kind gets.
    pub(crate) fn listener_keys(&self, kind: PortKind) -> Map<String, Value> {
        Map::new()
    }
}

/// What a port of the proxy speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    Http,
    /// Perhaps with TLSRoutes beside it.
    Https,
    /// TCP, or TLSRoutes alone.
    Tcp,
}

/// What the pods of one Gateway depend on.
#[derive(Debug)]
pub(crate) struct Workload<'a> {
    pub(crate) gateway: &'a Name,
    pub(crate) uid: &'a str,
    pub(crate) class: &'a str,
    /// Of `spec.infrastructure`.
    pub(crate) labels: &'a BTreeMap<String, String>,
    pub(crate) annotations: &'a BTreeMap<String, String>,
    /// Of all accepted listeners; never empty. A port without a certificate is here too, but not bound.
    pub(crate) ports: BTreeMap<u16, PortKind>,
    /// Of `spec.addresses`.
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) parameters: &'a Parameters,
}

/// Ports that the pod needs for itself. A listener on one of them is `PortUnavailable`.
pub(crate) const RESERVED_PORTS: &[u16] = &[];

/// Name of the Deployment, Service and ServiceAccount of a Gateway, in its namespace.
#[must_use]
pub fn name(gateway: &str) -> String {
    gateway.to_owned()
}

pub(crate) fn manifests(workload: &Workload<'_>, settings: &PodSettings) -> Vec<Value> {
    Vec::new()
}

/// Keys of the root file beside `include`, `listeners`, `routes`, `clusters` and `defaults`.
pub(crate) fn root_keys(parameters: &Parameters) -> Map<String, Value> {
    Map::new()
}
