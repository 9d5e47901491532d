//! The cluster of a port for sidecars. Where no policy says otherwise it is that of a followed Service, also by its name.

use std::sync::Arc;

use serde_json::json;

use super::{Pod, check_names, host};
use crate::backend::{Cluster, Port, Scope, Source, Usage, service_port};
use crate::kind::{Kind, Name};
use crate::objects::Topic;
use crate::policy::{self, leader};
use crate::status::Fault;
use crate::translation::File;
use crate::yaml::{Keys, keys, line, scalar};

/// The file that defines a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterFile {
    /// Without endpoints if a password is needed: a caller that cannot find the leader would write to a replica.
    pub(super) public: File,
    pub(super) secret: Option<(leader::Accounts, File)>,
    pub(super) has_leader: bool,
}

impl ClusterFile {
    pub(super) fn secret_for(&self, pod: &Pod) -> Option<&File> {
        let (accounts, file) = self.secret.as_ref()?;
        accounts.contains(pod.namespace(), pod.account()).then_some(file)
    }
}

/// For a port of the Service that `scope` is for.
pub(crate) fn of_port(
    scope: &mut Scope<'_, '_>,
    port: Port<'_>,
    usage: &Usage,
) -> Result<Arc<Cluster>, Fault> {
    let object = scope.parent;
    let (service, port) = service_port(object, port)?;
    let discovery = discovery(object.name(), port)?;
    let mut usual = Keys::new();
    if service.session_affinity == "ClientIP" {
        usual.insert(
            "load_balancing".to_owned(),
            json!({ "policy": "ring_hash", "hash_on": "client_ip" }),
        );
    }
    if !usage.is_of_sentinels {
        usual.extend(policy::of_service(scope, object, service, &port.name)?);
    }
    // A sidecar keeps the version of HTTP, unless a policy has chosen one.
    let mut usage = usage.clone();
    usage.required.retain(|key, _| usual.contains_key(key));
    let called = format!("{}:{}", host(object.name()), port.port);
    let (name, mut settings) = usage.apply(called.clone(), &usual);
    let found = leader::resolve(object, &mut settings, scope).map_err(Fault::unsupported)?;
    let has_leader = settings.contains_key("leader");
    let stand_in = leader::stand_in(&settings, &name);

    let mut own = json!({});
    if name == called {
        own["name"] = json!(called);
    }
    if let Some(postgres) = found.postgres.filter(|_| name == called) {
        own["postgres"] = postgres.into();
        own["postgres"]["cluster"] = json!(name);
    }
    // The leader and its Sentinels can be on any node.
    if service.internal_traffic_policy == "Local" && !has_leader && !usage.is_of_sentinels {
        own["node_local"] = true.into();
    }
    settings.extend(keys(
        json!({ "service": own, "discovery": { "kubernetes": discovery }, "delays_readiness": false }),
    ));
    let settings = line(&settings);
    let file = File::new(&format!("clusters:\n  {}: {{ {settings} }}\n", scalar(&name)));
    Ok(Arc::new(Cluster {
        fingerprint: file.hash,
        in_mesh: Some(match found.secrets_for {
            None => ClusterFile {
                public: file,
                secret: None,
                has_leader,
            },
            Some(accounts) => ClusterFile {
                public: withheld(&name, stand_in.clone(), name == called),
                secret: Some((accounts, file)),
                has_leader,
            },
        }),
        name,
        source: Source::Service(object.name().clone(), port.name.clone()),
        slices: Topic::about(Kind::EndpointSlice, object.name()),
        settings,
        tls: String::new(),
        files: Vec::new(),
        has_leader,
        stand_in: line(&stand_in),
        sentinels: found.sentinels,
    }))
}

fn discovery(service: &Name, port: &crate::api::ServicePort) -> Result<Keys, Fault> {
    let name = Some(port.name.as_str()).filter(|name| !name.is_empty());
    check_names(&[&service.name, &service.namespace])?;
    check_names(name.as_slice())?;
    if port.port == 0
        || port
            .name
            .parse::<i64>()
            .is_ok_and(|number| !(1..=65_535).contains(&number))
    {
        return Err(Fault::unsupported(format!(
            "port `{}` of Service {service} needs a number, and a letter in its name",
            port.name
        )));
    }
    let mut source = keys(json!({ "service": service.name, "namespace": service.namespace }));
    source.extend(name.map(|name| ("port".to_owned(), name.into())));
    Ok(source)
}

/// The file for a pod that lacks the password. Routes still name the cluster, and may need it to have a `leader`.
fn withheld(name: &str, mut settings: Keys, is_called: bool) -> File {
    crate::yaml::set_within(&mut settings, "leader", "hold", false);
    settings.extend(keys(
        json!({ "service": {}, "endpoints": [], "delays_readiness": false }),
    ));
    let mut text = format!("clusters:\n  {}: {{ {} }}\n", scalar(name), line(&settings));
    text.extend(is_called.then(|| closed(name, "not-in-secrets_for")));
    File::new(&text)
}

/// An entry of `clusters` that refuses the calls to a port. `why` is in its name, which log and `status` show.
pub(super) fn closed(called: &str, why: &str) -> String {
    format!(
        "  {}: {{ service: {}, endpoints: [] }}\n",
        scalar(&format!("{called}/{why}")),
        scalar(called)
    )
}
