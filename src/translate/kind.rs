//! The kinds of objects that are read, and how an object is named.

use std::fmt;
use std::sync::Arc;

use bellwether_config::suggest::nearest;
use kube::core::{ApiResource, GroupVersionKind};

/// API group of Gateway API.
pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// API group of `BellwetherPolicy`.
pub(crate) const OWN_GROUP: &str = "gateway.bellwether.dev";

/// A kind of object that the translator reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    ReferenceGrant,
    BackendTlsPolicy,
    BellwetherPolicy,
    IngressClass,
    Ingress,
    Namespace,
    Service,
    EndpointSlice,
    Secret,
    ConfigMap,
}

impl Kind {
    pub const ALL: [Self; 17] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::ListenerSet,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
        Self::BellwetherPolicy,
        Self::IngressClass,
        Self::Ingress,
        Self::Namespace,
        Self::Service,
        Self::EndpointSlice,
        Self::Secret,
        Self::ConfigMap,
    ];

    /// Group, kind and plural.
    fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::GatewayClass => (GATEWAY_GROUP, "GatewayClass", "gatewayclasses"),
            Self::Gateway => (GATEWAY_GROUP, "Gateway", "gateways"),
            Self::ListenerSet => (GATEWAY_GROUP, "ListenerSet", "listenersets"),
            Self::HttpRoute => (GATEWAY_GROUP, "HTTPRoute", "httproutes"),
            Self::GrpcRoute => (GATEWAY_GROUP, "GRPCRoute", "grpcroutes"),
            Self::TlsRoute => (GATEWAY_GROUP, "TLSRoute", "tlsroutes"),
            Self::TcpRoute => (GATEWAY_GROUP, "TCPRoute", "tcproutes"),
            Self::ReferenceGrant => (GATEWAY_GROUP, "ReferenceGrant", "referencegrants"),
            Self::BackendTlsPolicy => (GATEWAY_GROUP, "BackendTLSPolicy", "backendtlspolicies"),
            Self::BellwetherPolicy => (OWN_GROUP, "BellwetherPolicy", "bellwetherpolicies"),
            Self::IngressClass => ("networking.k8s.io", "IngressClass", "ingressclasses"),
            Self::Ingress => ("networking.k8s.io", "Ingress", "ingresses"),
            Self::Namespace => ("", "Namespace", "namespaces"),
            Self::Service => ("", "Service", "services"),
            Self::EndpointSlice => ("discovery.k8s.io", "EndpointSlice", "endpointslices"),
            Self::Secret => ("", "Secret", "secrets"),
            Self::ConfigMap => ("", "ConfigMap", "configmaps"),
        }
    }

    /// The kind with this group and name; the core group is empty.
    #[must_use]
    pub(crate) fn find(group: &str, name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.group() == group && kind.name() == name)
    }

    /// Why [`Self::find`] has no such kind; none if the object is somebody else's, as a Deployment or Istio's Gateway is.
    pub(crate) fn why_unknown(group: &str, name: &str) -> Option<String> {
        if name.is_empty() {
            return Some("it has no `kind`".to_owned());
        }
        let names = Self::ALL.map(|kind| kind.name().to_lowercase());
        let near = nearest(name, names.iter().map(String::as_str));
        let meant = Self::ALL
            .into_iter()
            .find(|kind| near.is_some_and(|near| kind.name().eq_ignore_ascii_case(near)));
        let fits_group = |kind: &Self| match kind.name() == name {
            true => {
                Self::ALL.iter().any(|other| other.group() == group) || is_misspelled(group, kind.group())
            }
            false => kind.group() == group,
        };
        match meant.filter(fits_group) {
            _ if name == "UDPRoute" => Some("UDP is not supported".to_owned()),
            Some(kind) => Some(format!(
                "did you mean `kind: {kind}` with `apiVersion: {}`?",
                kind.resource(kind.versions()[0]).api_version
            )),
            None => matches!(group, GATEWAY_GROUP | OWN_GROUP)
                .then(|| format!("{group} has no kind `{name}` that is supported")),
        }
    }

    #[must_use]
    pub(crate) fn group(self) -> &'static str {
        self.names().0
    }

    /// As in the field `kind`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.names().1
    }

    /// Versions that can be read, the best first.
    #[must_use]
    pub fn versions(self) -> &'static [&'static str] {
        match self {
            Self::BellwetherPolicy => &["v1alpha1"],
            Self::ReferenceGrant => &["v1", "v1beta1"],
            Self::TlsRoute => &["v1", "v1alpha3", "v1alpha2"],
            Self::TcpRoute => &["v1", "v1alpha2"],
            _ => &["v1"],
        }
    }

    /// Where the API server has this kind, in one of its [`versions`](Self::versions).
    #[must_use]
    pub fn resource(self, version: &str) -> ApiResource {
        let (group, name, plural) = self.names();
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, name), plural)
    }

    #[must_use]
    pub(crate) fn is_namespaced(self) -> bool {
        !matches!(self, Self::GatewayClass | Self::IngressClass | Self::Namespace)
    }

    /// True if only the objects in `Translation::wanted` need to be known.
    #[must_use]
    pub fn is_fetched(self) -> bool {
        matches!(self, Self::Secret | Self::ConfigMap)
    }
}

/// True if two groups differ only by slips, and not by a whole label, as `networking.istio.io` does.
fn is_misspelled(group: &str, known: &str) -> bool {
    let mut labels = group.split('.').zip(known.split('.'));
    labels.all(|(written, known)| nearest(written, [known]).is_some())
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Namespace and name. The namespace is empty for a kind that has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    pub namespace: Arc<str>,
    pub name: Arc<str>,
}

impl Name {
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// The object of this kind that has this name.
    #[must_use]
    pub fn of(&self, kind: Kind) -> Key {
        Key {
            kind,
            name: self.clone(),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.namespace {
            "" => f.write_str(&self.name),
            namespace => write!(f, "{namespace}/{}", self.name),
        }
    }
}

/// What identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub kind: Kind,
    pub name: Name,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}
