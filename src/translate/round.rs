//! One round of translation, and what is kept for the next.
//!
//! Only the routes for which something has changed are translated. The rest of a round is linear, and does little more for a
//! route than to copy its lines.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::backend::Scope;
use crate::gateway::status::Observed;
use crate::gateway::{self, Gateway, class};
use crate::kind::{Key, Kind, Name};
use crate::lookup::{LastGoodCertificate, Lookup, Memory, Notes};
use crate::mesh::services;
use crate::objects::{Object, Objects, Spec};
use crate::output::endpoints::{ClusterLines, Clusters};
use crate::output::{self, budget};
use crate::route::share::Share;
use crate::route::{self, Parents, Routed};
use crate::status::Status;
use crate::translation::{Event, File, GatewayOutput, Proxies, Settings, Translation};
use crate::workload::{self, Parameters};
use crate::{api, ingress, mesh, policy};

const ROUTE_KINDS: [Kind; 5] = [
    Kind::HttpRoute,
    Kind::GrpcRoute,
    Kind::TlsRoute,
    Kind::TcpRoute,
    Kind::Ingress,
];

/// Translates again and again, and repeats only the work that a change requires.
#[derive(Debug)]
pub struct Translator {
    settings: Settings,
    controller: Arc<str>,
    memory: Memory,
    /// By the fingerprint of the route.
    routes: HashMap<u128, Arc<KnownRoute>>,
    clusters: ClusterLines,
    gateways: BTreeMap<Name, KnownGateway>,
    identity: mesh::Identity,
    defaults: mesh::Defaults,
    sidecar_files: Arc<mesh::SidecarFiles>,
    translated: usize,
    pod_failures: BTreeMap<Name, String>,
    /// What `services` was made of, and the fingerprints of the objects among it that are too large.
    in_mesh: (Vec<Arc<KnownRoute>>, BTreeSet<u128>),
    services: Arc<mesh::Services>,
}

#[derive(Debug)]
struct KnownRoute {
    routed: Routed,
    notes: Notes,
}

#[derive(Debug)]
struct KnownGateway {
    uid: String,
    /// The last that were valid.
    parameters: Parameters,
    addresses: BTreeSet<std::net::IpAddr>,
    files: BTreeMap<String, File>,
}

/// The routes that have a share in each Gateway, by their indexes, the oldest first.
type Members<'a> = BTreeMap<&'a Name, Vec<(usize, &'a Share)>>;

impl Translator {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            controller: settings.controller_name.as_str().into(),
            settings,
            memory: Memory::default(),
            routes: HashMap::new(),
            clusters: ClusterLines::default(),
            gateways: BTreeMap::new(),
            identity: mesh::Identity::default(),
            defaults: mesh::Defaults::default(),
            sidecar_files: Arc::default(),
            translated: 0,
            pod_failures: BTreeMap::new(),
            in_mesh: Default::default(),
            services: Arc::default(),
        }
    }

    pub(crate) fn for_review() -> Self {
        let settings = Settings {
            controller_name: String::new(),
            pods: workload::PodSettings::default(),
        };
        Self {
            memory: Memory::for_review(),
            ..Self::new(settings)
        }
    }

    /// The certificates that are in use only because this translator remembers them.
    #[must_use]
    pub fn last_good_certificates(&self) -> Vec<LastGoodCertificate> {
        self.memory.last_good()
    }

    /// Takes over one of them from another translator, for the next round. It is forgotten unless that round wants its Secret.
    pub fn restore_certificate(&mut self, certificate: &LastGoodCertificate) {
        self.memory.restore(certificate);
    }

    /// Makes the next rounds translate for sidecars too.
    pub fn enable_mesh(&mut self) {
        self.memory.has_mesh = true;
        self.routes.clear();
    }

    /// As of the last round. It is the same `Arc` while nothing in it has changed.
    #[must_use]
    pub fn services(&self) -> Arc<mesh::Services> {
        Arc::clone(&self.services)
    }

    /// How many routes the last round could not take from the one before.
    #[must_use]
    pub fn routes_translated(&self) -> usize {
        self.translated
    }

    /// Says where the pods of a mesh get their certificates.
    pub fn set_identity(&mut self, identity: mesh::Identity) {
        self.identity = identity;
    }

    /// Says what holds for all sidecars, unless their namespace or pod says otherwise.
    pub fn set_mesh_defaults(&mut self, defaults: mesh::Defaults) {
        self.defaults = defaults;
    }

    /// As of the last round. It is the same `Arc` while nothing in it has changed.
    #[must_use]
    pub fn sidecar_files(&self) -> Arc<mesh::SidecarFiles> {
        Arc::clone(&self.sidecar_files)
    }

    /// Says for the next rounds why the Deployments of these Gateways cannot make pods.
    pub fn set_pod_failures(&mut self, failures: BTreeMap<Name, String>) {
        self.pod_failures = failures;
    }

    pub fn translate(&mut self, objects: &Objects, proxies: &BTreeMap<Name, Proxies>) -> Translation {
        let controller = Arc::clone(&self.controller);
        let mut statuses: Vec<(Key, Status)> = Vec::new();
        let mut lookup = Lookup::new(objects, &controller, std::mem::take(&mut self.memory));
        for object in objects.of(Kind::GatewayClass) {
            if class::find(Kind::GatewayClass, &object.name().name, &mut lookup).is_some() {
                statuses.push((
                    object.key.clone(),
                    Status::new(&class::status(object, &mut lookup), &controller),
                ));
            }
        }
        let gateways: Vec<Gateway<'_>> = objects
            .of(Kind::Gateway)
            .filter_map(|object| Gateway::read(object, &mut lookup))
            .collect();
        for gateway in &gateways {
            drop(policy::of_gateway(&mut Scope::of_gateway(&mut lookup, gateway)));
        }
        policy::status::report_missing_targets(objects, &mut lookup);
        let egress = match lookup.memory.has_mesh {
            true => policy::egress::all(objects, &mut lookup),
            false => policy::egress::EgressPolicies::new(),
        };
        let (own_notes, memory) = lookup.finish();
        self.memory = memory;

        let parents = Parents::new(&gateways);
        let mut routes: Vec<&Object> = ROUTE_KINDS
            .into_iter()
            .flat_map(|kind| objects.of(kind))
            .collect();
        let namespaces = services::namespace::with_policies(objects);
        if self.memory.has_mesh {
            routes.extend(services::with_policies(objects, &namespaces));
            routes.extend(&namespaces);
            routes.extend(services::guards::policies(objects));
        }
        let mut known = self.all_routes(&routes, objects, &parents, &controller);
        let mut oldest_first: Vec<usize> = (0..routes.len()).collect();
        oldest_first.sort_by(|a, b| routes[*a].cmp_age(routes[*b]));
        let mut too_large = self.too_large(&members(&known, &oldest_first), objects);
        let in_mesh: Vec<usize> = oldest_first
            .iter()
            .copied()
            .filter(|index| !known[*index].routed.parts.is_empty())
            .collect();
        let has_mesh_changed = self.follow_mesh(&in_mesh, &routes, &known);
        for index in in_mesh
            .iter()
            .filter(|index| self.in_mesh.1.contains(&routes[**index].fingerprint))
        {
            too_large.entry(*index).or_default().insert(services::all());
        }
        for (index, too_large) in too_large {
            known[index] = self.route(routes[index], objects, &parents, &too_large, &controller);
        }
        if has_mesh_changed {
            let services = mesh::Services::new(
                in_mesh
                    .iter()
                    .flat_map(|index| &known[*index].routed.parts)
                    .collect(),
            );
            if *self.services != services {
                self.services = Arc::new(services);
            }
        }

        let mut translation = Translation::default();
        let mut members = members(&known, &oldest_first);
        let mut before = std::mem::take(&mut self.gateways);
        for gateway in &gateways {
            let name = gateway.object.name();
            let members = members.remove(name).unwrap_or_default();
            let shares: Vec<&Share> = members.iter().map(|(_, share)| *share).collect();
            let (output, blocked) = self
                .output(gateway, &shares, before.remove(name), objects)
                .unzip();
            let blocked = blocked.into_iter().flatten().map(|(at, message)| Event {
                object: routes[members[at].0].key.clone(),
                reason: "RestrictionCannotWork",
                message,
            });
            translation.events.extend(blocked);
            translation
                .gateways
                .extend(output.map(|output| (name.clone(), output)));

            let displaced = output::displaced(gateway, &shares).into_iter();
            translation
                .events
                .extend(displaced.map(|at| not_passed_through(routes[members[at].0])));

            let owners = members.iter().map(|(index, share)| (routes[*index], *share));
            translation.events.extend(ingress::paths_taken(owners));

            let mut attached_routes = vec![0; gateway.listeners.len()];
            shares
                .iter()
                .flat_map(|share| &share.listeners)
                .for_each(|index| attached_routes[*index] += 1);
            let observed = Observed {
                proxies: proxies.get(name),
                pod_failure: self.pod_failures.get(name).map(String::as_str),
                addresses: service(name, objects).map_or(&[], |service| &service.addresses),
                attached_routes: &attached_routes,
            };
            let own = gateway::status::all(gateway, &observed).into_iter();
            statuses.extend(own.map(|(key, status)| (key, Status::new(&status, &controller))));
            let of_ingress = Status::new(&load_balancer(observed.addresses), &controller);
            let ingresses = members
                .iter()
                .map(|(index, _)| &routes[*index].key)
                .filter(|key| key.kind == Kind::Ingress);
            statuses.extend(ingresses.map(|key| (key.clone(), of_ingress.clone())));
        }

        let of_routes = routes.iter().zip(&known);
        statuses.extend(
            of_routes.filter_map(|(route, known)| Some((route.key.clone(), known.routed.status.clone()?))),
        );
        let notes: Vec<&Notes> = known
            .iter()
            .map(|known| &known.notes)
            .chain([&own_notes])
            .collect();
        let guarded = (routes.iter().zip(&known))
            .filter_map(|(policy, known)| Some((&policy.key, known.routed.guarded.as_ref()?)));
        let guarded = self.memory.has_mesh.then(|| guarded.collect());
        statuses.extend(policy::status::all(
            objects,
            &notes,
            guarded.as_ref(),
            &controller,
        ));
        translation.statuses = statuses.into_iter().collect();
        translation.wanted = notes.iter().flat_map(|notes| &notes.wanted).cloned().collect();
        translation
            .events
            .extend(notes.iter().flat_map(|notes| &notes.events).cloned());
        self.memory.keep_only(&translation.wanted);
        self.clusters.sweep();
        if self.memory.has_mesh {
            mesh::SidecarFiles::update(
                &mut self.sidecar_files,
                &self.identity,
                &self.defaults,
                &self.services,
                egress,
                objects,
                &mut translation,
            );
        }
        translation
    }

    fn all_routes<'a>(
        &mut self,
        routes: &[&'a Object],
        objects: &'a Objects,
        parents: &Parents<'a>,
        controller: &Arc<str>,
    ) -> Vec<Arc<KnownRoute>> {
        let before = std::mem::replace(&mut self.routes, HashMap::with_capacity(routes.len()));
        self.translated = 0;
        let one = |route: &&'a Object| {
            let kept = before
                .get(&route.fingerprint)
                .filter(|known| known.notes.hold(objects, &parents.versions));
            let known = kept
                .cloned()
                .unwrap_or_else(|| self.route(route, objects, parents, &BTreeSet::new(), controller));
            self.routes.insert(route.fingerprint, Arc::clone(&known));
            known
        };
        routes.iter().map(one).collect()
    }

    fn route<'a>(
        &mut self,
        object: &'a Object,
        objects: &'a Objects,
        parents: &Parents<'a>,
        too_large: &BTreeSet<Name>,
        controller: &Arc<str>,
    ) -> Arc<KnownRoute> {
        self.translated += 1;
        let mut lookup = Lookup::new(objects, controller, std::mem::take(&mut self.memory));
        let routed = match &object.spec {
            Spec::Route(spec) => route::translate(object, spec, parents, too_large, &mut lookup),
            Spec::Ingress(spec) => ingress::translate(object, spec, parents, too_large, &mut lookup),
            Spec::Service(spec) => Routed {
                parts: vec![services::of_policies(
                    spec,
                    !too_large.is_empty(),
                    &mut Scope::of_service(&mut lookup, object),
                )],
                ..Routed::default()
            },
            Spec::Policy(spec) => {
                services::guards::translate(object, spec, !too_large.is_empty(), &mut lookup)
            }
            _ if object.key.kind == Kind::Namespace => Routed {
                parts: vec![services::namespace::translate(
                    !too_large.is_empty(),
                    &mut Scope::of_service(&mut lookup, object),
                )],
                ..Routed::default()
            },
            _ => Routed::default(),
        };
        let (notes, memory) = lookup.finish();
        self.memory = memory;
        Arc::new(KnownRoute { routed, notes })
    }

    /// Notes the routes at these indexes as those of the mesh; false if they are as in the last round.
    fn follow_mesh(&mut self, indexes: &[usize], routes: &[&Object], known: &[Arc<KnownRoute>]) -> bool {
        let own = || indexes.iter().map(|index| &known[*index]);
        if own().map(Arc::as_ptr).eq(self.in_mesh.0.iter().map(Arc::as_ptr)) {
            return false;
        }
        let parts = indexes.iter().flat_map(|index| {
            known[*index]
                .routed
                .parts
                .iter()
                .map(|part| (routes[*index].fingerprint, part))
        });
        self.in_mesh = (
            own().cloned().collect(),
            services::too_large(&Vec::from_iter(parts)),
        );
        true
    }

    /// For the index of a route, the Gateways that have no room for it.
    fn too_large(&mut self, members: &Members<'_>, objects: &Objects) -> BTreeMap<usize, BTreeSet<Name>> {
        let mut clusters = Clusters {
            objects,
            known: &mut self.clusters,
            identity: self.memory.has_mesh.then_some(&self.identity),
        };
        let mut found: BTreeMap<usize, BTreeSet<Name>> = BTreeMap::new();
        for (gateway, members) in members {
            let shares: Vec<&Share> = members.iter().map(|(_, share)| *share).collect();
            for at in budget::too_large(&shares, &mut |cluster| clusters.line(cluster).len()) {
                found.entry(members[at].0).or_default().insert((*gateway).clone());
            }
        }
        found
    }

    /// None without a listener, or if parameters or addresses have never been valid: defaults could be wrong for running pods.
    fn output(
        &mut self,
        gateway: &Gateway<'_>,
        shares: &[&Share],
        before: Option<KnownGateway>,
        objects: &Objects,
    ) -> Option<(GatewayOutput, Vec<output::Blocked>)> {
        let object = gateway.object;
        let before = before.filter(|before| before.uid == object.uid());
        if gateway.ports.is_empty() {
            self.gateways
                .extend(before.map(|before| (object.name().clone(), before)));
            return None;
        }
        let (last_good, files) = before
            .map(|before| ((before.parameters, before.addresses), before.files))
            .unzip();
        let (parameters, addresses) = last_good.unzip();
        let parameters = gateway.parameters.clone().ok().or(parameters)?;
        let addresses = gateway.addresses.clone().ok().or(addresses)?;
        let mut clusters = Clusters {
            objects,
            known: &mut self.clusters,
            identity: self.memory.has_mesh.then_some(&self.identity),
        };
        let (files, blocked) = output::files(
            gateway,
            &parameters,
            &self.settings.pods,
            shares,
            &mut clusters,
            &files.unwrap_or_default(),
        );
        let output = GatewayOutput {
            manifests: output::manifests(
                gateway,
                &parameters,
                &addresses,
                service(object.name(), objects),
                &self.settings.pods,
                clusters.identity,
            ),
            files,
            stamp: gateway.stamp(),
        };
        let known = KnownGateway {
            uid: object.uid().to_owned(),
            parameters,
            addresses,
            files: output.files.clone(),
        };
        self.gateways.insert(object.name().clone(), known);
        Some((output, blocked))
    }
}

fn members<'a>(known: &'a [Arc<KnownRoute>], oldest_first: &[usize]) -> Members<'a> {
    let mut members = Members::new();
    for index in oldest_first {
        for share in &known[*index].routed.shares {
            members.entry(&share.gateway).or_default().push((*index, share));
        }
    }
    members
}

fn service<'a>(gateway: &Name, objects: &'a Objects) -> Option<&'a api::Service> {
    let key = Name::new(&gateway.namespace, &workload::name(&gateway.name)).of(Kind::Service);
    match objects.get(&key).map(|service| &service.spec) {
        Some(Spec::Service(service)) => Some(service),
        _ => None,
    }
}

fn not_passed_through(ingress: &Object) -> Event {
    Event {
        object: ingress.key.clone(),
        reason: "HostnameConflict",
        message: "`ssl-passthrough` is not applied to a host that an older route or Ingress has".to_owned(),
    }
}

/// Status of an Ingress.
fn load_balancer(addresses: &[String]) -> Value {
    let entry = |address: &String| match address.parse::<std::net::IpAddr>() {
        Ok(_) => json!({ "ip": address }),
        Err(_) => json!({ "hostname": address }),
    };
    match addresses {
        [] => json!({ "loadBalancer": {} }),
        _ => json!({ "loadBalancer": { "ingress": addresses.iter().map(entry).collect::<Value>() } }),
    }
}
