//! The part of an object's status that is ours, and how it joins what others have written.

use serde_json::Value;

use crate::objects::Object;

/// Our part of the status of one object. Cheap to clone and to compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {}

impl Status {
    /// The whole `status` that `object` should have; `None` if it has that already. `now` (RFC 3339) becomes the
    /// `lastTransitionTime` of conditions that change.
    #[must_use]
    pub fn merge(&self, object: &Object, now: &str) -> Option<Value> {
        todo!()
    }

    /// Our part alone, without times.
    #[must_use]
    pub fn to_json(&self) -> Value {
        todo!()
    }
}
