//! What holds for all sidecars of a mesh. A namespace or pod can say otherwise.

use serde_json::{Value, json};

use super::Additions;
use crate::yaml::keys;

/// Settings for the whole mesh. By default it is permissive, and has no tracing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    pub(super) is_strict: bool,
    pub(super) tracing: Option<Value>,
}

impl Defaults {
    /// Pods refuse callers without a certificate, as with the annotation `bellwether/mode: strict`.
    #[must_use]
    pub fn strict(mut self) -> Self {
        self.is_strict = true;
        self
    }

    /// With this block as `telemetry.tracing`. Unless it has a `service_name`, spans carry `NAMESPACE/ACCOUNT` of their pod.
    ///
    /// # Errors
    /// The first mistake in it.
    pub fn with_tracing(mut self, tracing: &Value) -> Result<Self, String> {
        let block = tracing.as_object();
        let mut block = block
            .ok_or("write a block, such as {\"otlp\": \"http://otel.tracing:4318\"}")?
            .clone();
        block
            .entry("service_name")
            .or_insert("${BELLWETHER_WORKLOAD}".into());
        Additions::checked(keys(json!({ "telemetry": { "tracing": block } })), "default")?;
        self.tracing = Some(block.into());
        Ok(self)
    }
}
