//! What goes into a translation beside the objects, and what comes out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::kind::{Key, Name};
use crate::objects::Objects;
use crate::round::Translator;
use crate::status::Status;
use crate::workload::PodSettings;
use crate::yaml::digest;

/// The file that the proxy is started with. It includes the others.
pub const ROOT_FILE: &str = "bellwether.yaml";

/// Settings of the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `controllerName` of our GatewayClasses, and `controller` of our IngressClasses.
    pub controller_name: String,
    pub pods: PodSettings,
}

/// What the ready pods of a Gateway have reported. A Gateway without an entry has no ready pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proxies {
    /// They have loaded files with this stamp. If they differ, this is one that is not the latest.
    Confirmed(Stamp),
    /// One has refused its files, with this text.
    Refused(String),
}

/// Identifies the listeners in a set of files. Routes and endpoints do not change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// Of the Gateway.
    pub(crate) generation: i64,
    /// Hash of its ListenerSets, and of which listeners are served.
    pub(crate) listener_sets: u64,
}

/// The result of one round.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Translation {
    /// The Gateways that get pods.
    pub gateways: BTreeMap<Name, GatewayOutput>,
    /// Also for objects from which our entries must be removed.
    pub statuses: BTreeMap<Key, Status>,
    /// Secrets and ConfigMaps that are referenced and permitted, whether they exist or not. Until all have been looked
    /// for, the rest of the translation must not be used.
    pub wanted: BTreeSet<Key>,
    /// All that apply now, not only the new ones.
    pub events: BTreeSet<Event>,
}

/// What the pods of one Gateway need.
#[derive(Clone, Debug, PartialEq)]
pub struct GatewayOutput {
    /// By name, in one folder. Names consist of `a-z`, `0-9`, `-` and `.`, and never come from an object.
    pub files: BTreeMap<String, File>,
    pub stamp: Stamp,
    /// For server-side apply.
    pub manifests: Vec<Value>,
}

/// Content of one file. Files of certificates hold private keys.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct File {
    /// Of the text; the same in every process.
    pub hash: u128,
    pub text: Arc<str>,
}

impl File {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            hash: digest(text),
            text: text.into(),
        }
    }
}

/// Shows no content, which may be a private key.
impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "File({:x})", self.hash)
    }
}

/// A warning about an object whose status has no place for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    pub object: Key,
    pub reason: &'static str,
    pub message: String,
}

impl Event {
    /// False if it only names a setting that clients will not miss, or a risk that depends on the cluster's network.
    pub fn is_fault(&self) -> bool {
        self.needs_attention() && self.reason != crate::gateway::NODE_AS_CLIENT
    }

    /// True for a fault or a risk.
    pub fn needs_attention(&self) -> bool {
        self.reason != crate::ingress::NO_EFFECT
    }
}

/// Translates once, for Gateways without pods.
#[must_use]
pub fn translate(objects: &Objects, settings: &Settings) -> Translation {
    Translator::new(settings.clone()).translate(objects, &BTreeMap::new())
}
