//! The mesh: its settings, and the routes and clusters of followed Services, which are compiled as if they were written.

use std::sync::Arc;

use crate::caller_rules::CallerRules;
use crate::compile::{CompileContext, Plan, Workload, cluster, fleet, kubernetes, session};
use crate::mesh::{Egress, Mesh, ServiceRoutes};
use crate::{ClusterId, Snapshot, StateStore, capture, guard, route};
use bellwether_cluster::MeshSettings;
use bellwether_config::Document;
use bellwether_config::cluster::{Cluster, DiscoveryKubernetes};
use bellwether_config::diagnostic::Diagnostics;
use bellwether_config::mesh::{EgressMode, EgressRule, MeshMode, ServiceRoute, with_services};
use bellwether_config::table::List;
use bellwether_core::egress::{Policies, Policy, Rule};
use bellwether_net::tls::MeshTls;
use bellwether_remote::discovery::kubernetes::CalledPort;
use bellwether_route::addresses::AddressUse;

/// What the supervisor needs to follow Services.
#[derive(Clone)]
pub struct MeshPlan {
    /// Settings of the mesh.
    pub settings: Arc<Mesh>,
    /// The configuration, whose defaults apply to the Services.
    document: Arc<Document>,
}

impl MeshPlan {
    /// True for a cluster of the configuration, which can have the name of a followed port.
    pub fn is_written(&self, cluster: &str) -> bool {
        self.document.config.clusters.declares(cluster)
    }
}

// Without the document, which has secrets.
impl std::fmt::Debug for MeshPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.fmt(f)
    }
}

/// Settings of the mesh; none if it is off, or has an error.
pub(crate) fn settings(cx: &mut CompileContext<'_>) -> Option<Arc<Mesh>> {
    let section = &cx.document.config.mesh;
    let written = section.value.as_ref()?;
    let tls = MeshTls::new(cx.identity.clone()?).map_err(|problems| {
        for problem in problems {
            cx.error("E0602", "`mesh` cannot use TLS", section.key, problem.to_string());
        }
    });
    Some(Arc::new(Mesh {
        is_strict: written.mode.value == MeshMode::Strict,
        plain_text: written.plain_text.iter().map(|name| name.value.clone()).collect(),
        networks: (cx.access_files.entries(&written.networks, AddressUse::Identifies)).into(),
        idle_timeout: written.idle_timeout.value,
        tls: Arc::new(tls.ok()?),
        api: kubernetes::api(
            written.namespace.as_ref(),
            written.server.as_ref(),
            written.token.as_ref(),
            written.ca.as_ref(),
            cx,
        )?,
        probe_route: Arc::new(capture::probe_route(cx)),
        state: cx.registry.mesh(),
    }))
}

pub(crate) fn plan(cx: &CompileContext<'_>) -> Option<MeshPlan> {
    Some(MeshPlan {
        settings: cx.mesh.clone()?,
        document: Arc::new(cx.document.clone()),
    })
}

/// None if there is no rule, or an error.
pub(crate) fn caller_rules(cx: &mut CompileContext<'_>) -> Option<CallerRules> {
    let written = &cx.document.config.caller_rules;
    let mut rules = CallerRules::default();
    for rule in written.iter() {
        rules.add(
            &rule.set,
            route::matches(&rule.matches, false, cx)?,
            rule.peers.as_deref().map(crate::allow::peers),
        );
    }
    (!written.is_empty()).then_some(rules)
}

/// None if there is no policy.
pub(crate) fn egress(cx: &CompileContext<'_>) -> Option<Egress> {
    let written = &cx.document.config.mesh.value.as_ref()?.egress;
    let rule = |rule: &EgressRule| Rule {
        hosts: rule.hosts.iter().filter_map(|host| host.parse().ok()).collect(),
        ports: (rule.ports.iter().flat_map(|ports| ports.iter()))
            .filter_map(|port| u16::try_from(port.value).ok())
            .collect(),
        parses_http: rule.http.value,
    };
    let rules = |list: &List<EgressRule>| list.iter().map(|each| rule(each)).collect();
    let mut enforced = Policies::default();
    let mut all = Policies::default();
    for written in written.iter() {
        let policy = Policy {
            name: written.name.value.clone(),
            allow: written.allow.as_deref().map(rules),
            deny: rules(&written.deny),
        };
        if written.mode.value == EgressMode::Enforce {
            enforced.0.push(policy.clone());
        }
        all.0.push(policy);
    }
    (!all.0.is_empty()).then_some(Egress { enforced, all })
}

/// Discovery of a cluster whose pods belong to the mesh.
fn discovery_in_mesh<'a>(cluster: &'a Cluster, document: &Document) -> Option<&'a DiscoveryKubernetes> {
    let source = cluster.discovery.as_ref()?.kubernetes.as_deref()?;
    let mesh = document.config.mesh.value.as_ref()?;
    (source.server.as_deref() == mesh.server.as_deref()).then_some(source)
}

/// Settings of a cluster whose endpoints may have sidecars.
pub(crate) fn of_cluster(cluster: &Cluster, cx: &CompileContext<'_>) -> Option<MeshSettings> {
    let mesh = cx.mesh.as_ref()?;
    let source = discovery_in_mesh(cluster, cx.document)?;
    let namespace = source.namespace.as_ref().map_or("", |name| name.as_str());
    let is_exempt = cluster.tls.value.is_some()
        || mesh.admits_plain_text(&format!("{}.{namespace}", source.service.value));
    Some(MeshSettings {
        tls: Arc::clone(&mesh.tls),
        requires_sidecar: mesh.is_strict && !is_exempt,
    })
}

/// Name of the written cluster that gets the calls to this port. One that names it in `service` gives way to one that has its
/// pods, unless that would bypass a leader, or open a closed port.
fn written_cluster<'a>(document: &'a Document, called: &str, port: &CalledPort) -> Option<&'a str> {
    let is_for_port = |source: &DiscoveryKubernetes| {
        source.service.value == port.service
            && (source.namespace.as_ref()).map_or(port.is_own_namespace, |name| name.value == port.namespace)
            && source.port.as_ref().map_or(port.is_only, |written| {
                written
                    .parse()
                    .map_or(written.value == port.name, |number| port.target == Some(number))
            })
    };
    let clusters = || {
        document
            .effective
            .clusters
            .iter()
            .filter(|(_, cluster)| cluster.replicate.value.is_none())
    };
    let named = || {
        clusters().filter(|(_, cluster)| {
            let name = cluster.service.as_ref().and_then(|service| service.name.as_ref());
            name.is_some_and(|name| name.value == called)
        })
    };
    let binding =
        named().filter(|(_, cluster)| cluster.leader.value.is_some() || cluster.discovery.is_none());
    let with_pods = clusters().filter(|(_, cluster)| {
        cluster.service.is_none() && discovery_in_mesh(cluster, document).is_some_and(is_for_port)
    });
    let (name, _) = binding.chain(with_pods).chain(named()).next()?;
    Some(name)
}

/// Gives a snapshot and its plan the routes, clusters and sources of the Services that are followed now, in place of those that
/// they have. What is unchanged is taken from `running`.
///
/// # Errors
/// The defaults cannot be compiled; nothing has changed then.
pub fn follow_services(
    snapshot: &mut Snapshot,
    plan: &mut Plan,
    running: &Snapshot,
    registry: &StateStore,
) -> Result<(), Box<Diagnostics>> {
    let followed = (plan.mesh.as_ref()).map(|mesh| mesh.settings.state.followed.all());
    follow(&followed.unwrap_or_default(), snapshot, plan, running, registry)
}

pub(crate) fn follow(
    followed: &[(Arc<str>, CalledPort)],
    snapshot: &mut Snapshot,
    plan: &mut Plan,
    running: &Snapshot,
    registry: &StateStore,
) -> Result<(), Box<Diagnostics>> {
    let Some(MeshPlan { settings, document }) = plan.mesh.clone() else {
        return Ok(());
    };
    let services = followed.iter().map(|(name, port)| ServiceRoute {
        name,
        written_cluster: written_cluster(&document, name, port),
        service: &port.service,
        namespace: &port.namespace,
        is_sticky: port.is_sticky,
    });
    let mut out = document.diagnostics.clone();
    let Some(extended) = with_services(&document, &Vec::from_iter(services), &mut out) else {
        return Err(Box::new(out));
    };
    let (written, before) = snapshot.clusters.split_at(document.effective.clusters.len());
    let mut cx = CompileContext::new(
        &extended,
        registry,
        Some(running),
        u64::MAX,
        Workload::Other,
        &mut out,
    );
    cx.access_files = crate::access_files::NamedFiles::new(&extended, Some(snapshot));
    cx.mesh = Some(settings);
    cx.followed = followed.iter().map(|(name, port)| (&**name, port)).collect();
    cx.identity.clone_from(&plan.identity);
    cx.guards = guard::plans(&cx);
    // Written clusters are not compiled again, so their endpoints keep the breakers that they have.
    let ids = (0..).map(ClusterId);
    cx.guards
        .extend(ids.zip(written.iter().map(|cluster| cluster.guards.to_vec())));
    cx.fleet = fleet::store(&mut cx);
    cx.sessions = session::plans(&mut cx);
    let new = extended.effective.clusters.iter().skip(written.len());
    let clusters: Vec<_> = new
        .map(|(name, cluster)| cluster::one(name, cluster, &mut cx))
        .collect();
    let routes: Option<Vec<_>> = route::all(&mut cx).into_iter().collect();
    let Some(routes) = routes.filter(|_| !out.has_errors()) else {
        return Err(Box::new(out));
    };

    (plan.discovery).retain(|task| before.iter().all(|cluster| cluster.name != task.cluster));
    (plan.discovery).extend(
        clusters
            .iter()
            .filter_map(|made| made.discovery.as_deref().cloned()),
    );
    let clusters = clusters.into_iter().map(|made| made.cluster);
    snapshot.clusters = written.iter().cloned().chain(clusters).collect();
    let names = snapshot.clusters.iter().map(|cluster| Arc::clone(&cluster.name));
    snapshot.cluster_ids = crate::ids_by_name(names);
    let kept = snapshot.routes.len() - snapshot.services.by_name.len();
    let routes: Vec<_> = routes.into_iter().map(|made| made.route).collect();
    snapshot.routes = snapshot.routes[..kept].iter().chain(&routes).cloned().collect();
    let origins = std::iter::repeat_n("mesh".into(), routes.len());
    snapshot.origins = snapshot.origins[..kept].iter().cloned().chain(origins).collect();
    let by_name = routes.into_iter().filter_map(|route| {
        let cluster = *route.action.clusters().first()?;
        Some((Arc::clone(&route.name), (route, cluster)))
    });
    snapshot.services = Arc::new(ServiceRoutes {
        by_name: by_name.collect(),
    });
    Ok(())
}
