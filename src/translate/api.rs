//! The fields of objects that are read, with the defaults that the API server would fill in.
//!
//! One type serves all four kinds of routes, and one the listeners of Gateway and ListenerSet, as in the specification.
//! Enumerations are text: a value from a later version must spoil one rule with `UnsupportedValue`, not the whole object.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Deserialize;

use crate::kind::{GATEWAY_GROUP, Key, Kind, Name};
use crate::yaml::Keys;

/// Declares structs in which every field may be missing.
macro_rules! fields {
    ($($(#[$doc:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(crate) struct $name {
            $($(#[$attribute])* pub(crate) $field: $type,)*
        }
    )*};
}

pub(crate) type Labels = BTreeMap<String, String>;

fields! {
    /// Any reference to an object, or to a part of it.
    Reference {
        #[serde(alias = "apiGroup")]
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        section_name: Option<String>,
        port: Option<u16>,
    }

    /// GatewayClass or IngressClass.
    Class {
        #[serde(alias = "controller")]
        controller_name: String,
        #[serde(alias = "parameters")]
        parameters_ref: Option<Reference>,
    }

    Gateway {
        gateway_class_name: String,
        listeners: Vec<Listener>,
        addresses: Vec<Address>,
        infrastructure: Infrastructure,
        allowed_listeners: Allowed,
        tls: GatewayTls,
    }
    Address {
        r#type: Option<String>,
        value: String,
    }
    Infrastructure {
        labels: Labels,
        annotations: Labels,
        parameters_ref: Option<Reference>,
    }
    GatewayTls {
        backend: GatewayBackendTls,
        frontend: FrontendTls,
    }
    GatewayBackendTls {
        client_certificate_ref: Option<Reference>,
    }
    FrontendTls {
        default: PortTls,
        per_port: Vec<PerPort>,
    }
    PerPort {
        port: u16,
        tls: PortTls,
    }
    PortTls {
        validation: Option<ClientValidation>,
    }
    ClientValidation {
        ca_certificate_refs: Vec<Reference>,
        mode: Option<String>,
    }

    ListenerSet {
        parent_ref: Reference,
        listeners: Vec<Listener>,
    }
    Listener {
        name: String,
        hostname: String,
        port: u16,
        protocol: String,
        tls: ListenerTls,
        allowed_routes: Allowed,
    }
    ListenerTls {
        mode: Option<String>,
        certificate_refs: Vec<Reference>,
        options: Labels,
    }
    /// `allowedRoutes` or `allowedListeners`.
    Allowed {
        namespaces: Namespaces,
        kinds: Vec<Reference>,
    }
    Namespaces {
        from: Option<String>,
        selector: Option<Selector>,
    }
    Selector {
        match_labels: Labels,
        match_expressions: Vec<Requirement>,
    }
    Requirement {
        key: String,
        operator: String,
        values: Vec<String>,
    }

    Route {
        parent_refs: Vec<Reference>,
        hostnames: Vec<String>,
        rules: Option<Vec<Rule>>,
    }
    Rule {
        name: Option<String>,
        matches: Vec<Match>,
        filters: Vec<Filter>,
        backend_refs: Vec<BackendRef>,
        timeouts: Timeouts,
        retry: Option<Retry>,
        session_persistence: Option<serde::de::IgnoredAny>,
    }
    Match {
        path: PathMatch,
        method: Option<Method>,
        headers: Vec<Pair>,
        query_params: Vec<Pair>,
    }
    PathMatch {
        r#type: Option<String>,
        value: Option<String>,
    }
    GrpcMethod {
        r#type: Option<String>,
        service: String,
        method: String,
    }
    /// A header or a parameter; `type` is for matches.
    Pair {
        r#type: Option<String>,
        name: String,
        value: String,
    }
    BackendRef {
        #[serde(flatten)]
        to: Reference,
        weight: Option<u32>,
        filters: Vec<Filter>,
    }
    Filter {
        r#type: String,
        request_header_modifier: Option<Box<HeaderFilter>>,
        response_header_modifier: Option<Box<HeaderFilter>>,
        request_redirect: Option<Box<UrlChange>>,
        url_rewrite: Option<Box<UrlChange>>,
        request_mirror: Option<Box<Mirror>>,
        cors: Option<Box<Cors>>,
    }
    HeaderFilter {
        set: Vec<Pair>,
        add: Vec<Pair>,
        remove: Vec<String>,
    }
    /// A redirect or a rewrite.
    UrlChange {
        scheme: Option<String>,
        hostname: Option<String>,
        port: Option<u16>,
        path: Option<PathChange>,
        status_code: Option<u16>,
    }
    PathChange {
        r#type: String,
        replace_full_path: String,
        replace_prefix_match: String,
    }
    Mirror {
        backend_ref: Reference,
        percent: Option<u32>,
        fraction: Option<Fraction>,
    }
    Fraction {
        numerator: u32,
        denominator: Option<u32>,
    }
    Cors {
        allow_origins: Vec<String>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        allow_credentials: bool,
        max_age: Option<u32>,
    }
    Timeouts {
        request: Option<String>,
        backend_request: Option<String>,
    }
    Retry {
        codes: Vec<u16>,
        attempts: Option<u32>,
        backoff: Option<String>,
    }

    ReferenceGrant {
        from: Vec<Reference>,
        to: Vec<Reference>,
    }

    /// BackendTLSPolicy, which has `validation`, or BellwetherPolicy.
    Policy {
        target_refs: Vec<Reference>,
        validation: BackendValidation,
        route: Option<Keys>,
        cluster: Option<Keys>,
        postgres: Option<Keys>,
        /// It is read later, so that a mistake in it closes no more than the way out.
        egress: Option<serde_json::Value>,
        #[serde(rename = "secrets_for")]
        secrets_for: Vec<String>,
        /// From its status.
        guarded: Vec<Guard>,
    }
    /// The requests to one port of a Service that a policy restricts by way of a route.
    Guard {
        target_ref: Reference,
        service: String,
        port: u16,
        /// The first that matches decides.
        requests: Vec<GuardedRequests>,
    }
    GuardedRequests {
        r#match: Keys,
        /// They belong to another rule of the route.
        except: bool,
    }
    BackendValidation {
        ca_certificate_refs: Vec<Reference>,
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: String,
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
    }
    SubjectAltName {
        r#type: String,
        hostname: String,
        uri: String,
    }

    Service {
        ip_family_policy: Option<String>,
        r#type: String,
        ports: Vec<ServicePort>,
        selector: Labels,
        is_headless: bool,
        session_affinity: String,
        internal_traffic_policy: String,
        /// At which clients reach it; from its status, if it has a load balancer.
        #[serde(skip)]
        addresses: Vec<String>,
    }
    ServicePort {
        name: String,
        port: u16,
        protocol: Option<String>,
        app_protocol: String,
        target_port: Option<IntOrString>,
    }

    Ingress {
        ingress_class_name: Option<String>,
        default_backend: Option<IngressBackend>,
        tls: Vec<IngressTls>,
        rules: Vec<IngressRule>,
    }
    IngressTls {
        hosts: Vec<String>,
        secret_name: String,
    }
    IngressRule {
        host: String,
        http: IngressPaths,
    }
    IngressPaths {
        paths: Vec<IngressPath>,
    }
    IngressPath {
        path: String,
        path_type: String,
        backend: IngressBackend,
    }
    IngressBackend {
        service: Option<IngressService>,
    }
    IngressService {
        name: String,
        port: IngressPort,
    }
    IngressPort {
        name: Option<String>,
        number: Option<u16>,
    }
}

/// `method` of a match of an HTTPRoute or a GRPCRoute.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Method {
    Http(String),
    Grpc(GrpcMethod),
}

impl Reference {
    /// Its kind, if the translator knows it. `usual` supplies a missing group or kind.
    pub(crate) fn kind_or(&self, usual: Kind) -> Option<Kind> {
        let group = self.group.as_deref().unwrap_or(usual.group());
        Kind::find(group, self.kind.as_deref().unwrap_or(usual.name()))
    }

    /// The object that it names when it stands in this namespace.
    pub(crate) fn seen_from(&self, namespace: &str) -> Name {
        Name::new(self.namespace.as_deref().unwrap_or(namespace), &self.name)
    }

    /// True if it has this kind, written out as ReferenceGrants and policies must.
    pub(crate) fn is(&self, kind: Kind) -> bool {
        self.group.as_deref().unwrap_or_default() == kind.group() && self.kind.as_deref() == Some(kind.name())
    }

    /// Group and kind for a message.
    pub(crate) fn shown_kind(&self) -> String {
        let kind = self.kind.as_deref().unwrap_or_default();
        match self.group.as_deref() {
            None | Some("" | GATEWAY_GROUP) => kind.to_owned(),
            Some(group) => format!("{kind}.{group}"),
        }
    }
}

impl Guard {
    /// True if it is for this route, or for this rule of it.
    pub(crate) fn is_for(&self, route: &Key, rule: Option<&str>) -> bool {
        let target = &self.target_ref;
        target.is(route.kind) && *target.name == *route.name.name && target.section_name.as_deref() == rule
    }
}

impl ServicePort {
    pub(crate) fn is_tcp(&self) -> bool {
        self.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
    }

    /// The port in the pods.
    pub(crate) fn target(&self) -> IntOrString {
        self.target_port
            .clone()
            .unwrap_or(IntOrString::Int(self.port.into()))
    }
}

impl Selector {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        let holds = |wanted: &Requirement| {
            let value = labels.get(&wanted.key);
            let is_listed = value.is_some_and(|value| wanted.values.contains(value));
            match wanted.operator.as_str() {
                "In" => is_listed,
                "NotIn" => !is_listed,
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        };
        let has = |(key, value)| labels.get(key) == Some(value);
        self.match_labels.iter().all(has) && self.match_expressions.iter().all(holds)
    }
}
