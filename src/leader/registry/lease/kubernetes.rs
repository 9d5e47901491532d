//! Lease object in Kubernetes, which only compares versions: candidates end a lease by their own clocks.
//!
//! A renewal keeps everything that others have written into the object. The duration belongs to the holder: a changed setting
//! counts from the next one on.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use bellwether_core::Moment;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::super::kubernetes::{ApiAccess, KubernetesLease, access, lease};
use super::grant::{Granted, LeaseTiming};
use bellwether_cluster::group::registry::KubernetesSettings;

/// Lease object of the API server.
pub(crate) struct KubernetesLeases<'a> {
    settings: &'a KubernetesSettings,
    timing: LeaseTiming,
    /// The object as last read or written; null if there is none.
    object: Value,
}

/// Annotation with the number of the holder that is to hand over.
const MOVE: &str = "bellwether-move";
/// `leaseTransitions` has 32 bits and a sign.
const MAX_TRANSITIONS: u64 = (1 << 31) - 1;

impl<'a> KubernetesLeases<'a> {
    pub(super) const fn new(settings: &'a KubernetesSettings, timing: LeaseTiming) -> Self {
        Self {
            settings,
            timing,
            object: Value::Null,
        }
    }

    pub(super) async fn read(&mut self) -> Result<(Moment, Option<ElectedLease>), String> {
        let asked_at = self.timing.clock.now();
        let reading = async {
            let access = access(self.settings).await?;
            access.read().await
        };
        let mut list = self.in_time(reading).await?;
        self.object = list["items"].get_mut(0).map(Value::take).unwrap_or_default();
        Ok((asked_at, self.held()))
    }

    pub(super) async fn acquire(&mut self, name: &Arc<str>, above: Option<u64>) -> Result<Granted, String> {
        self.give(name, above, self.timing.lasts).await
    }

    /// Begins a new epoch.
    pub(super) async fn give(
        &mut self,
        name: &str,
        above: Option<u64>,
        lasts: Duration,
    ) -> Result<Granted, String> {
        let mut object = self.object.clone();
        let transitions = object["spec"]["leaseTransitions"].as_u64().max(above);
        if let Some(epoch) = transitions.filter(|epoch| *epoch >= MAX_TRANSITIONS) {
            return Err(format!(
                "the next epoch must exceed {epoch}, and a Lease counts only to {MAX_TRANSITIONS}: use `etcd_key`, `redis_lease` or `fleet.raft`"
            ));
        }
        if object.is_null() {
            object = json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": &*self.settings.name },
            });
        } else if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
            annotations.remove(MOVE);
        }
        let now = now();
        object["spec"]["holderIdentity"] = name.into();
        object["spec"]["leaseDurationSeconds"] = u64::try_from(lasts.as_millis().div_ceil(1000))
            .unwrap_or(u64::MAX)
            .into();
        object["spec"]["leaseTransitions"] = transitions.map_or(0, |before| before + 1).into();
        object["spec"]["acquireTime"] = now.as_str().into();
        object["spec"]["renewTime"] = now.into();
        self.write(object).await
    }

    pub(super) async fn renew(&mut self) -> Result<Granted, String> {
        let mut object = self.object.clone();
        object["spec"]["renewTime"] = now().into();
        self.write(object).await
    }

    pub(super) async fn hand_over(&mut self) -> Result<(), String> {
        let mut object = self.object.clone();
        object["metadata"]["annotations"][MOVE] = number_of(&object).into();
        match self.write(object).await? {
            Some(_) => Ok(()),
            None => Err("somebody else has just written the lease".to_owned()),
        }
    }

    /// Creates the object, or replaces the version that was read.
    async fn write(&mut self, object: Value) -> Result<Granted, String> {
        let sent_at = self.timing.clock.now();
        let method = match self.object.is_null() {
            true => Method::POST,
            false => Method::PUT,
        };
        let writing = async {
            let access = access(self.settings).await?;
            access.write(method, &self.settings.name, &object).await
        };
        let (status, said) = self.in_time(writing).await?;
        match status {
            StatusCode::OK | StatusCode::CREATED => {
                self.object = said;
                Ok(self.held().map(|lease| (sent_at, lease)))
            }
            StatusCode::CONFLICT | StatusCode::NOT_FOUND => Ok(None),
            status => Err(ApiAccess::complaint(status, &said)),
        }
    }

    fn held(&self) -> Option<ElectedLease> {
        let KubernetesLease {
            holder,
            duration,
            renewed,
            epoch,
            ..
        } = lease(&self.object)?;
        Some(ElectedLease {
            holder,
            epoch,
            lasts: duration,
            term: LeaseTerm::Renewed(renewed.into()),
            is_moving: self.object["metadata"]["annotations"][MOVE] == *number_of(&self.object),
        })
    }

    async fn in_time<T>(&self, doing: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let timeout = self.timing.pace.timeout;
        let done = tokio::time::timeout(timeout, doing).await;
        done.unwrap_or_else(|_elapsed| Err(format!("no answer within {timeout:?}")))
    }
}

/// Number of the present holder, as text.
fn number_of(object: &Value) -> String {
    object["spec"]["leaseTransitions"]
        .as_u64()
        .unwrap_or(0)
        .to_string()
}

/// The time in the format of Kubernetes, which other clients show. No decision depends on it.
fn now() -> String {
    humantime::format_rfc3339_micros(SystemTime::now()).to_string()
}
