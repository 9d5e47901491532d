//! The objects of a cluster, as far as the translator reads them.

use std::sync::Arc;

use serde_json::Value;

use crate::kind::{Key, Kind};

/// One object, without the fields that nobody reads.
#[derive(Debug)]
pub struct Object {
    key: Key,
}

impl Object {
    /// Reads an object as the API server sends it; `apiVersion` and `kind` may be missing. One that cannot be read is kept
    /// too, and its status says why.
    #[must_use]
    pub fn read(kind: Kind, json: &Value) -> Self {
        todo!()
    }

    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    #[must_use]
    pub fn uid(&self) -> &str {
        todo!()
    }

    #[must_use]
    pub fn resource_version(&self) -> &str {
        todo!()
    }
}

/// All objects.
#[derive(Clone, Debug, Default)]
pub struct Objects {}

impl Objects {
    /// Adds or replaces an object. False if the translation stays the same, as after a write of status.
    pub fn put(&mut self, object: Object) -> bool {
        todo!()
    }

    /// False if there was no such object.
    pub fn remove(&mut self, key: &Key) -> bool {
        todo!()
    }

    /// Replaces all objects of a kind, after a new list.
    pub fn replace(&mut self, kind: Kind, objects: Vec<Object>) {
        todo!()
    }

    #[must_use]
    pub fn get(&self, key: &Key) -> Option<&Arc<Object>> {
        todo!()
    }

    /// Adds the objects of a YAML or JSON text with any number of documents. Other kinds are passed over.
    pub fn read_manifests(&mut self, text: &str) -> Result<(), String> {
        todo!()
    }
}
