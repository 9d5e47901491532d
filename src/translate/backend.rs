//! Clusters for the ports of Services, with their BackendTLSPolicy.
//!
//! Within a Gateway the name of a cluster decides all its settings, so that all routes to a Service share what is learned
//! about its pods. Endpoints are added last, by `output`: a change of pods translates no route again.

use std::sync::Arc;

use bellwether_net::tls::NamePattern;
use serde_json::{Value, json};

use crate::api::{self, Reference};
use crate::gateway::Gateway;
use crate::kind::{Kind, Name};
use crate::lookup::{Attachment, Lookup, Remark, RemarkKind};
use crate::mesh::services::clusters::{self, ClusterFile};
use crate::objects::{Object, Spec, Topic};
use crate::status::{Fault, condition};
use crate::yaml::{Keys, digest, keys, line};
use crate::{host, policy};

/// A cluster without its endpoints.
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) source: Source,
    pub(crate) slices: Topic,
    /// Its keys as one line, except `tls`.
    pub(crate) settings: String,
    /// `tls` as one line, or nothing.
    pub(crate) tls: String,
    pub(crate) files: Vec<Attachment>,
    pub(crate) has_leader: bool,
    /// Of all the above.
    pub(crate) fingerprint: u128,
    /// What the checker gets in place of `settings`: it has no password, and names no other cluster.
    pub(crate) stand_in: String,
    pub(crate) sentinels: Option<Arc<Self>>,
    /// Set for sidecars, which find the endpoints themselves.
    pub(crate) in_mesh: Option<ClusterFile>,
}

/// Shows no settings, which may have passwords.
impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster({})", self.name)
    }
}

impl Cluster {
    /// For a server that is no Service. Its certificate is verified with the system's authorities.
    pub(crate) fn external(address: &str, is_tls: bool) -> Self {
        let name = format!("{}:{address}", if is_tls { "https" } else { "http" });
        Self {
            fingerprint: digest(&name),
            name,
            source: Source::Address(address.to_owned()),
            slices: Topic::about(Kind::EndpointSlice, &Name::default()),
            // A name that does not resolve must not take the other routes down.
            settings: "delays_readiness: false".to_owned(),
            tls: if is_tls { "tls: true" } else { "" }.to_owned(),
            files: Vec::new(),
            has_leader: false,
            stand_in: String::new(),
            sentinels: None,
            in_mesh: None,
        }
    }
}

/// Where the endpoints of a cluster come from.
#[derive(Debug)]
pub(crate) enum Source {
    /// With the name of its port.
    Service(Name, String),
    Address(String),
}

/// What a route needs of a cluster beyond the usual.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    /// Keys that no policy can change.
    pub(crate) required: Keys,
    /// Keys that apply unless a policy has them.
    pub(crate) preferred: Keys,
    /// The bytes are TLS already.
    pub(crate) is_passthrough: bool,
    /// Tells apart the entries of a split that go to the same port with other filters.
    pub(crate) copy: usize,
    /// It only finds the Sentinels of another cluster, so no policy applies.
    pub(crate) is_of_sentinels: bool,
}

impl Usage {
    /// Name and settings of a cluster, given the usual ones.
    pub(crate) fn apply(&self, mut name: String, usual: &Keys) -> (String, Keys) {
        let mut settings = usual.clone();
        for (key, value) in &self.preferred {
            settings.entry(key).or_insert_with(|| value.clone());
        }
        settings.extend(self.required.clone());
        if settings != *usual {
            name += &format!("/{:016x}", digest(&line(&settings)) >> 64);
        }
        if self.is_of_sentinels {
            name += "/sentinels";
        }
        if self.copy > 0 {
            name += &format!("/{}", self.copy + 1);
        }
        (name, settings)
    }
}

/// A port of a Service.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Port<'a> {
    Number(u16),
    Named(&'a str),
}

/// The parent that a route is being translated for.
pub(crate) struct Scope<'s, 'a> {
    pub(crate) lookup: &'s mut Lookup<'a>,
    /// A Gateway, or a Service or namespace of a mesh; or a policy that is checked alone.
    pub(crate) parent: &'a Object,
    /// None in a mesh.
    pub(crate) gateway: Option<&'s Gateway<'a>>,
}

impl<'s, 'a> Scope<'s, 'a> {
    pub(crate) fn of_gateway(lookup: &'s mut Lookup<'a>, gateway: &'s Gateway<'a>) -> Self {
        Self {
            lookup,
            parent: gateway.object,
            gateway: Some(gateway),
        }
    }

    pub(crate) fn of_service(lookup: &'s mut Lookup<'a>, parent: &'a Object) -> Self {
        Self {
            lookup,
            parent,
            gateway: None,
        }
    }
}

impl Scope<'_, '_> {
    /// False also for a policy that is checked alone, and so may be for a Gateway.
    pub(crate) fn is_mesh(&self) -> bool {
        matches!(self.parent.key.kind, Kind::Service | Kind::Namespace)
    }

    /// The cluster for a `backendRef` of a route.
    pub(crate) fn backend(
        &mut self,
        route: &Object,
        to: &Reference,
        usage: &Usage,
    ) -> Result<Arc<Cluster>, Fault> {
        if to.kind_or(Kind::Service) != Some(Kind::Service) {
            let message = format!("a backend must be a Service, not a {}", to.shown_kind());
            return Err(Fault::new("InvalidKind", message));
        }
        let port = Port::Number(to.port.unwrap_or(0));
        self.cluster(route, &to.seen_from(route.namespace()), port, usage)
    }

    pub(crate) fn cluster(
        &mut self,
        from: &Object,
        name: &Name,
        port: Port<'_>,
        usage: &Usage,
    ) -> Result<Arc<Cluster>, Fault> {
        if self.gateway.is_none() {
            // No grant is needed, because the callers could reach it anyway.
            let object = self.lookup.find(&name.of(Kind::Service), "BackendNotFound")?;
            return clusters::of_port(&mut Scope::of_service(self.lookup, object), port, usage);
        }
        let object = self
            .lookup
            .follow(from, &name.of(Kind::Service), "BackendNotFound")?;
        let (service, port) = service_port(object, port)?;
        let mut usual = Keys::new();
        if ["kubernetes.io/h2c", "grpc"].contains(&port.app_protocol.as_str()) {
            usual.insert("protocol".to_owned(), "http2".into());
        }
        if !usage.is_of_sentinels {
            usual.extend(policy::of_service(self, object, service, &port.name)?);
        }
        let (mut cluster_name, mut settings) = usage.apply(format!("{name}/{}", port.port), &usual);
        let leader = policy::leader::resolve(object, &mut settings, self).map_err(Fault::unsupported)?;
        let mut tls = settings.remove("tls");
        let mut files = Vec::new();
        match self.tls_policy(object, service, &port.name) {
            Some(_) if usage.is_passthrough => cluster_name += "/passthrough",
            Some(policy) => tls = Some(self.tls(policy, &mut files)?),
            None => {}
        }
        let stand_in = line(&policy::leader::stand_in(&settings, &cluster_name));
        let has_leader = settings.contains_key("leader");
        let settings = line(&settings);
        let tls = tls
            .map(|tls| line(&keys(json!({ "tls": tls }))))
            .unwrap_or_default();
        Ok(Arc::new(Cluster {
            fingerprint: digest(&format!("{cluster_name} {:?} {settings} {tls}", port.name)),
            name: cluster_name,
            source: Source::Service(name.clone(), port.name.clone()),
            slices: Topic::about(Kind::EndpointSlice, name),
            settings,
            tls,
            files,
            has_leader,
            stand_in,
            sentinels: leader.sentinels,
            in_mesh: None,
        }))
    }
}

impl<'a> Scope<'_, 'a> {
    /// The oldest BackendTLSPolicy for the port, or else for the Service. Those that lose or miss their port are told so.
    fn tls_policy(&mut self, object: &Object, service: &api::Service, port: &str) -> Option<&'a Object> {
        let mut of_port: Option<&Object> = None;
        let mut of_service = None;
        for policy in self.lookup.about(Kind::BackendTlsPolicy, object.name()) {
            for section in policy::sections(policy, &object.key) {
                let place = match section {
                    None => &mut of_service,
                    Some(section) if section == port => &mut of_port,
                    Some(section) if service.ports.iter().any(|port| port.name == section) => continue,
                    Some(section) => {
                        let message = format!("{} has no port `{section}`", object.key);
                        self.refuse(policy, &Fault::new("TargetNotFound", message));
                        continue;
                    }
                };
                let winner = *place.get_or_insert(policy);
                if winner.key != policy.key {
                    let message = format!("{} has the same target and is older", winner.key);
                    self.refuse(policy, &Fault::new("Conflicted", message));
                }
            }
        }
        of_port.or(of_service)
    }

    pub(crate) fn refuse(&mut self, policy: &Object, fault: &Fault) {
        let refused = condition("Accepted", Some(fault), policy);
        self.lookup.report(policy, &self.parent.key, &[refused]);
    }

    pub(crate) fn remark(&mut self, policy: &Object, text: String) {
        self.note(policy, RemarkKind::Advice, text);
    }

    pub(crate) fn note(&mut self, policy: &Object, kind: RemarkKind, text: String) {
        self.lookup.notes.remarks.push(Remark {
            policy: policy.key.clone(),
            ancestor: self.parent.key.clone(),
            kind,
            text,
        });
    }

    /// `tls` of a cluster. Without it the backend must not be used: the alternative would be plain text.
    fn tls(&mut self, policy: &Object, files: &mut Vec<Attachment>) -> Result<Value, Fault> {
        let Spec::Policy(spec) = &policy.spec else {
            return Err(Fault::new("InvalidPolicy", ""));
        };
        let validation = &spec.validation;
        let (ca, unresolved) =
            (self.lookup).authorities(policy, &validation.ca_certificate_refs, "InvalidKind");
        let tls = match &policy.problem {
            Some(problem) => Err(Fault::new("Invalid", problem)),
            None => verification(validation, ca.as_ref()),
        };
        let conditions = [
            condition("Accepted", tls.as_ref().err(), policy),
            condition("ResolvedRefs", unresolved.as_ref(), policy),
        ];
        self.lookup.report(policy, &self.parent.key, &conditions);
        let mut tls =
            tls.map_err(|fault| Fault::new("InvalidPolicy", format!("{}: {}", policy.key, fault.message)))?;
        files.extend(ca);
        if let Some(own) = self
            .gateway
            .and_then(|gateway| gateway.client_certificate.as_ref())
        {
            tls["cert"] = own.pem.path();
            tls["key"] = own.pem.path();
            files.push(own.pem.clone());
        }
        Ok(tls)
    }
}

pub(crate) fn service_port<'o>(
    object: &'o Object,
    wanted: Port<'_>,
) -> Result<(&'o api::Service, &'o api::ServicePort), Fault> {
    let key = &object.key;
    let service = match &object.spec {
        // Its name could lead anywhere, such as to the admin address of the proxy.
        Spec::Service(service) if service.r#type != "ExternalName" => service,
        _ => {
            return Err(Fault::new(
                "InvalidKind",
                format!("{key} has the type ExternalName, which is not supported"),
            ));
        }
    };
    let is_wanted = |port: &&api::ServicePort| match wanted {
        Port::Number(number) => port.port == number,
        Port::Named(name) => port.name == name,
    };
    let shown = || match wanted {
        Port::Number(number) => number.to_string(),
        Port::Named(name) => format!("`{name}`"),
    };
    let ports = || service.ports.iter().filter(is_wanted);
    match (ports().find(|port| port.is_tcp()), ports().next()) {
        (Some(port), _) => Ok((service, port)),
        (None, Some(_)) => Err(Fault::new(
            "UnsupportedProtocol",
            format!("port {} of {key} is not TCP", shown()),
        )),
        (None, None) => Err(Fault::new(
            "BackendNotFound",
            format!("{key} has no port {}", shown()),
        )),
    }
}

fn verification(validation: &api::BackendValidation, ca: Option<&Attachment>) -> Result<Value, Fault> {
    let invalid = |message: String| Err(Fault::new("Invalid", message));
    if !host::is_name(&validation.hostname) {
        return invalid(format!("`{}` is not a host name", validation.hostname));
    }
    let mut tls = json!({ "server_name": validation.hostname });
    match (ca, validation.well_known_ca_certificates.as_str()) {
        (Some(ca), _) => tls["ca"] = ca.path(),
        (None, "System") if validation.ca_certificate_refs.is_empty() => {}
        (None, "" | "System") => {
            return Err(Fault::new(
                "NoValidCACertificate",
                "none of `caCertificateRefs` can be used",
            ));
        }
        (None, other) => return invalid(format!("`wellKnownCACertificates: {other}` is not supported")),
    }
    let mut names = Vec::new();
    for name in &validation.subject_alt_names {
        let is_uri =
            name.uri.contains("://") && !name.uri.contains('*') && NamePattern::mistake(&name.uri).is_none();
        match name.r#type.as_str() {
            "Hostname" if host::is_pattern(&name.hostname) => names.push(&name.hostname),
            "URI" if is_uri => names.push(&name.uri),
            other => return invalid(format!("`{}{}` is no usable {other}", name.hostname, name.uri)),
        }
    }
    if !names.is_empty() {
        tls["peer_names"] = json!(names);
    }
    Ok(tls)
}
