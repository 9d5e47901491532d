//! Instances as Consul describes them, and the choice among them.
//!
//! Consul could apply tags and health itself. But then a service without a fit instance would look like one that is
//! missing, or hidden from the token.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use crate::discovery::entry::printable;
use crate::discovery::fixed::{ConfiguredEndpoint, EndpointLocation};
use bellwether_config::cluster::{ConsulHealth, DiscoveryConsul};

/// A service in Consul, and the conditions for its instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulSettings {
    /// Name in the catalogue.
    pub service: String,
    /// None for that of the agent.
    pub datacenter: Option<String>,
    tags: Vec<String>,
    health: ConsulHealth,
    pub(super) token_file: Option<PathBuf>,
    pub(super) hold: Duration,
    pub(super) watch_timeout: Duration,
}

impl From<&DiscoveryConsul> for ConsulSettings {
    fn from(written: &DiscoveryConsul) -> Self {
        let tags = written.tags.iter().flat_map(|tags| tags.iter());
        Self {
            service: written.service.value.clone(),
            datacenter: written.datacenter.as_ref().map(|name| name.value.clone()),
            tags: tags.map(|tag| tag.value.clone()).collect(),
            health: written.health.value,
            token_file: written.token_file.as_ref().map(|file| file.path.clone()),
            hold: written.hold.value,
            watch_timeout: written.watch_timeout.value,
        }
    }
}

/// An entry of `/v1/health/service/NAME`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Instance {
    node: Node,
    service: Service,
    checks: Option<Vec<Check>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(rename = "Node")]
    name: String,
    address: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    #[serde(rename = "ID")]
    id: String,
    #[serde(default)]
    address: String,
    #[serde(default)]
    port: i64,
    tags: Option<Vec<String>>,
    weights: Option<Weights>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    #[serde(rename = "CheckID")]
    id: String,
    status: String,
}

/// From best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Passing,
    Warning,
    Critical,
    Maintenance,
}

impl Instance {
    fn state(&self) -> State {
        let states = self
            .checks
            .iter()
            .flatten()
            .map(|check| match check.status.as_str() {
                _ if check.id == "_node_maintenance" || check.id.starts_with("_service_maintenance:") => {
                    State::Maintenance
                }
                "passing" => State::Passing,
                "warning" => State::Warning,
                _ => State::Critical,
            });
        states.max().unwrap_or(State::Passing)
    }

    /// Case does not matter, as in Consul.
    fn has_tag(&self, wanted: &str) -> bool {
        self.service
            .tags
            .iter()
            .flatten()
            .any(|tag| tag.eq_ignore_ascii_case(wanted))
    }

    pub(super) fn endpoint(&self) -> Result<ConfiguredEndpoint, String> {
        let Self { node, service, .. } = self;
        let Ok(port @ 1..) = u16::try_from(service.port) else {
            return Err(format!("instance `{}` has no port", service.id));
        };
        let host = printable(if service.address.is_empty() {
            &node.address
        } else {
            &service.address
        })?;
        let place = match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => EndpointLocation::Address(SocketAddr::new(ip, port).into()),
            Err(_name) => EndpointLocation::Name {
                host: host.into(),
                port,
            },
        };
        let weight = match &service.weights {
            Some(weights) if self.state() == State::Warning => weights.warning,
            Some(weights) => weights.passing,
            None => 1,
        };
        let labels = BTreeMap::from([
            ("id".to_owned(), service.id.clone()),
            ("node".to_owned(), node.name.clone()),
        ]);
        Ok(ConfiguredEndpoint {
            weight,
            labels: Arc::new(labels),
            ..ConfiguredEndpoint::new(place)
        })
    }
}

impl ConsulSettings {
    /// The instances that may get traffic, or the reason why there are none.
    pub(super) fn select(&self, mut instances: Vec<Instance>) -> Result<Vec<Instance>, String> {
        let service = &self.service;
        instances.retain(|instance| self.tags.iter().all(|tag| instance.has_tag(tag)));
        if instances.is_empty() {
            return Err(format!(
                "no instance of `{service}` has the tags {}",
                self.tags.join(", ")
            ));
        }
        let worst = match self.health {
            ConsulHealth::Passing => State::Passing,
            ConsulHealth::Warning => State::Warning,
            ConsulHealth::Any => State::Critical,
        };
        instances.retain(|instance| instance.state() <= worst);
        if instances.is_empty() {
            return Err(format!("no instance of `{service}` passes its checks in Consul"));
        }
        Ok(instances)
    }
}
