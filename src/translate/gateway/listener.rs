//! Listeners: their protocols, conflicts and certificates.
//!
//! A listener keeps its port and host name while its certificate is missing. Otherwise a younger or wider one, perhaps of
//! another tenant, would get its requests.

use std::collections::BTreeMap;

use super::Gateway;
use crate::api;
use crate::host;
use crate::kind::{GATEWAY_GROUP, Kind};
use crate::lookup::{Attachment, Certificate, Lookup};
use crate::objects::Object;
use crate::status::Fault;
use crate::workload::RESERVED_PORTS;

/// In `tls.options`, with the value `ingress`: the listener needs no certificate of its own.
const CERTIFICATES_OPTION: &str = "gateway.bellwether.dev/certificates";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Https,
    TlsPassthrough,
    TlsTerminate,
    Tcp,
}

/// Protocols that can share a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Http,
    Tls,
    Tcp,
}

impl Protocol {
    fn of(written: &api::Listener) -> Result<Self, Fault> {
        match (
            written.protocol.as_str(),
            written.tls.mode.as_deref().unwrap_or("Terminate"),
        ) {
            ("HTTP", _) => Ok(Self::Http),
            ("HTTPS", "Terminate") => Ok(Self::Https),
            ("TLS", "Terminate") => Ok(Self::TlsTerminate),
            ("TLS", "Passthrough") => Ok(Self::TlsPassthrough),
            ("TCP", _) => Ok(Self::Tcp),
            ("HTTPS" | "TLS", mode) => Err(Fault::unsupported(format!(
                "the mode `{mode}` is not possible here"
            ))),
            (other, _) => {
                let message = format!("`{other}` is not supported; use HTTP, HTTPS, TLS or TCP");
                Err(Fault::new("UnsupportedProtocol", message))
            }
        }
    }

    fn family(self) -> Family {
        match self {
            Self::Http => Family::Http,
            Self::Https | Self::TlsPassthrough | Self::TlsTerminate => Family::Tls,
            Self::Tcp => Family::Tcp,
        }
    }

    fn kinds(self) -> &'static [Kind] {
        match self {
            Self::Http | Self::Https => &[Kind::HttpRoute, Kind::GrpcRoute],
            Self::TlsPassthrough | Self::TlsTerminate => &[Kind::TlsRoute],
            Self::Tcp => &[Kind::TcpRoute],
        }
    }
}

pub(crate) struct Listener<'a> {
    pub(crate) owner: &'a Object,
    pub(crate) spec: &'a api::Listener,
    /// None if it is not supported.
    pub(crate) protocol: Option<Protocol>,
    /// Of the routes that can attach.
    pub(crate) kinds: Vec<Kind>,
    pub(crate) certificates: Vec<Certificate>,
    /// Why it is not accepted.
    pub(crate) refusal: Option<Fault>,
    pub(crate) unresolved: Option<Fault>,
    pub(crate) is_served: bool,
}

pub(crate) struct Port<'a> {
    pub(crate) family: Family,
    /// Index of the listener that has each host name.
    pub(crate) by_host: BTreeMap<&'a str, usize>,
    pub(crate) client_auth: Option<ClientAuth>,
}

/// Verification of clients on a port with HTTPS.
pub(crate) struct ClientAuth {
    /// None if no reference can be used.
    pub(crate) ca: Option<Attachment>,
    pub(crate) is_lenient: bool,
    fault: Option<Fault>,
}

impl<'a> Listener<'a> {
    fn read(owner: &'a Object, spec: &'a api::Listener) -> Self {
        let protocol = Protocol::of(spec);
        let refusal = if spec.port == 0 || RESERVED_PORTS.contains(&spec.port) {
            Some(Fault::new(
                "PortUnavailable",
                format!("port {} cannot be used for a listener", spec.port),
            ))
        } else if !spec.hostname.is_empty() && !host::is_pattern(&spec.hostname) {
            Some(Fault::unsupported(format!(
                "`{}` is not a host name",
                spec.hostname
            )))
        } else {
            None
        };
        let possible = protocol.as_ref().map_or(&[][..], |protocol| protocol.kinds());
        let written = &spec.allowed_routes.kinds;
        let kind_of = |written: &api::Reference| {
            let group = written.group.as_deref().unwrap_or(GATEWAY_GROUP);
            Kind::find(group, written.kind.as_deref()?).filter(|kind| possible.contains(kind))
        };
        let is_wanted =
            |kind: &Kind| written.is_empty() || written.iter().any(|one| kind_of(one) == Some(*kind));
        Self {
            owner,
            spec,
            kinds: possible.iter().copied().filter(is_wanted).collect(),
            unresolved: written.iter().find(|one| kind_of(one).is_none()).map(|one| {
                let message = format!(
                    "a {} cannot attach to a listener for {}",
                    one.shown_kind(),
                    spec.protocol
                );
                Fault::new("InvalidRouteKinds", message)
            }),
            refusal: protocol.clone().err().or(refusal),
            protocol: protocol.ok(),
            certificates: Vec::new(),
            is_served: false,
        }
    }

    /// Empty for all.
    pub(crate) fn host(&self) -> &'a str {
        match self.protocol {
            Some(Protocol::Tcp) => "",
            _ => &self.spec.hostname,
        }
    }

    pub(crate) fn is_conflicted(&self) -> bool {
        self.refusal
            .as_ref()
            .is_some_and(|fault| fault.reason.ends_with("Conflict"))
    }

    /// At least as many bytes as it adds to the root file.
    fn text_size(&self) -> usize {
        let own = 128 + self.host().len();
        let names = self
            .certificates
            .iter()
            .flat_map(|certificate| certificate.names.iter());
        own * (1 + self.certificates.len()) + names.map(|name| name.len() + 4).sum::<usize>()
    }

    fn conflict_with(&self, other: &Self) -> Option<Fault> {
        let reason = if self.spec.port != other.spec.port {
            return None;
        } else if self.protocol?.family() != other.protocol?.family() {
            "ProtocolConflict"
        } else if self.host() != other.host() {
            return None;
        } else if self.spec.protocol != other.spec.protocol {
            "ProtocolConflict"
        } else {
            "HostnameConflict"
        };
        let message = format!(
            "it cannot be told from listener `{}` of {}",
            other.spec.name, other.owner.key
        );
        Some(Fault::new(reason, message))
    }

    /// False if it needs a certificate and has none.
    fn read_certificates(&mut self, lookup: &mut Lookup<'_>) -> bool {
        const INVALID: &str = "InvalidCertificateRef";
        if !matches!(self.protocol, Some(Protocol::Https | Protocol::TlsTerminate)) {
            return true;
        }
        let tls = &self.spec.tls;
        if tls.certificate_refs.is_empty() {
            let option = tls.options.get(CERTIFICATES_OPTION);
            if self.protocol == Some(Protocol::Https) && option.is_some_and(|value| value == "ingress") {
                return true;
            }
            self.unresolved = Some(Fault::new(INVALID, "`tls.certificateRefs` is empty"));
        }
        for to in &tls.certificate_refs {
            let (certificate, fault) = lookup.certificate(self.owner, to, INVALID);
            self.certificates.extend(certificate);
            self.unresolved = self.unresolved.take().or(fault);
        }
        !self.certificates.is_empty()
    }
}

/// Adds the listeners of one Gateway or ListenerSet. In a conflict an earlier owner wins; within one owner nobody does.
pub(super) fn add_all<'a>(
    gateway: &mut Gateway<'a>,
    owner: &'a Object,
    written: &'a [api::Listener],
    lookup: &mut Lookup<'a>,
) {
    let read = |spec| {
        let mut listener = Listener::read(owner, spec);
        let taken = gateway.ports.get(&spec.port).map(|port| &port.by_host);
        let earlier = taken.and_then(|taken| taken.get(listener.host()).or(taken.values().next()));
        let conflict = earlier.and_then(|index| listener.conflict_with(&gateway.listeners[*index]));
        listener.refusal = listener.refusal.take().or(conflict);
        listener
    };
    let own: Vec<Listener<'a>> = written.iter().map(read).collect();
    // One that has lost to an earlier owner takes no sibling with it.
    let conflict = |(index, listener): (usize, &Listener<'a>)| {
        let mut siblings = own
            .iter()
            .enumerate()
            .filter(|(at, other)| *at != index && other.refusal.is_none());
        siblings.find_map(|(_, other)| listener.conflict_with(other))
    };
    let conflicts: Vec<Option<Fault>> = own.iter().enumerate().map(conflict).collect();
    for (mut listener, conflict) in own.into_iter().zip(conflicts) {
        listener.refusal = listener.refusal.take().or(conflict);
        let has_certificates = listener.read_certificates(lookup);
        if listener.refusal.is_none() {
            match gateway.room.checked_sub(listener.text_size()) {
                Some(rest) => gateway.room = rest,
                None => {
                    let message = "the listeners of the Gateway and their certificates have too many names";
                    listener.refusal = Some(Fault::new("TooManyListeners", message));
                }
            }
        }
        if let (Some(protocol), None) = (listener.protocol, &listener.refusal) {
            take_port(gateway, &mut listener, protocol, lookup);
        }
        listener.is_served = listener.refusal.is_none() && has_certificates && !listener.kinds.is_empty();
        gateway.listeners.push(listener);
    }
}

fn take_port<'a>(
    gateway: &mut Gateway<'a>,
    listener: &mut Listener<'a>,
    protocol: Protocol,
    lookup: &mut Lookup<'a>,
) {
    let number = listener.spec.port;
    let port = gateway.ports.entry(number).or_insert_with(|| Port {
        family: protocol.family(),
        by_host: BTreeMap::new(),
        client_auth: None,
    });
    port.by_host.insert(listener.host(), gateway.listeners.len());
    let frontend = &gateway.spec.tls.frontend;
    let of_port = frontend.per_port.iter().find(|entry| entry.port == number);
    let validation = of_port
        .map_or(&frontend.default, |entry| &entry.tls)
        .validation
        .as_ref();
    let Some(validation) = validation.filter(|_| protocol == Protocol::Https) else {
        return;
    };
    let auth = port.client_auth.get_or_insert_with(|| {
        let references = &validation.ca_certificate_refs;
        let (ca, fault) = lookup.authorities(gateway.object, references, "InvalidCACertificateKind");
        let is_lenient = validation.mode.as_deref() == Some("AllowInsecureFallback");
        ClientAuth {
            ca,
            is_lenient,
            fault,
        }
    });
    listener.unresolved = auth.fault.clone().or(listener.unresolved.take());
    if auth.ca.is_none() {
        let message = "no authority for the certificates of clients can be used";
        listener.refusal = Some(Fault::new("NoValidCACertificate", message));
    }
}
