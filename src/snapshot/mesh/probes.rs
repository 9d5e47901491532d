//! The probes that the kubelet sends to this pod. It has no certificate, so they are known by their source and their form.
//!
//! The source alone would not do: traffic to a node port comes from the same address.

use std::net::IpAddr;

use http::{Method, Uri};

/// The probes, and the addresses from which they can come.
#[derive(Debug, Default)]
pub struct KubeletProbes {
    /// Addresses of the node.
    pub sources: Vec<IpAddr>,
    /// One more, from which the kubelet has last been seen.
    learned: Option<IpAddr>,
    probes: Vec<(u16, Probe)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Probe {
    /// With path and query.
    Http(String),
    Https,
    Grpc,
    Tcp,
}

/// Kinds of probes that a connection may be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbedPort {
    /// HTTP or gRPC.
    pub by_request: bool,
    /// HTTP in the application's own TLS.
    pub by_tls: bool,
    /// A connection without content.
    pub by_connect: bool,
}

impl KubeletProbes {
    /// Reads words such as `http:8080:/healthz`, `https:8443`, `grpc:9000` and `tcp:5432`. Also returns those that are none.
    pub fn parse(sources: Vec<IpAddr>, words: &str) -> (Self, Vec<&str>) {
        let mut probes = Vec::new();
        let mut wrong = Vec::new();
        for word in words.split_whitespace() {
            match probe(word) {
                Some(probe) => probes.push(probe),
                None => wrong.push(word),
            }
        }
        (
            Self {
                sources,
                learned: None,
                probes,
            },
            wrong,
        )
    }

    /// True if probes may come from this address.
    pub(super) fn is_source(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.sources.contains(&client) || self.learned == Some(client)
    }

    pub(super) fn with_learned(&self, source: IpAddr) -> Self {
        Self {
            sources: self.sources.clone(),
            learned: Some(source),
            probes: self.probes.clone(),
        }
    }

    fn on(&self, port: u16) -> impl Iterator<Item = &Probe> {
        let on_port = self.probes.iter().filter(move |(probed, _)| *probed == port);
        on_port.map(|(_, probe)| probe)
    }

    /// The probes that a connection from `client` to `port` may be.
    pub fn of_connection(&self, client: IpAddr, port: u16) -> ProbedPort {
        let mut kinds = ProbedPort::default();
        for probe in self.on(port).filter(|_| self.is_source(client)) {
            match probe {
                Probe::Http(_) | Probe::Grpc => kinds.by_request = true,
                Probe::Https => kinds.by_tls = true,
                Probe::Tcp => kinds.by_connect = true,
            }
        }
        kinds
    }

    /// True if a request to this port is one of the probes.
    pub fn has_request(&self, port: u16, method: &Method, uri: &Uri) -> bool {
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        self.on(port).any(|probe| match probe {
            Probe::Http(probed) => method == Method::GET && target == probed,
            Probe::Grpc => method == Method::POST && target == "/grpc.health.v1.Health/Check",
            Probe::Https | Probe::Tcp => false,
        })
    }

    /// Ports that are only connected to. The sidecar accepts these connections, so it has to test the application itself.
    pub fn connected_ports(&self) -> impl Iterator<Item = u16> {
        let connecting = self.probes.iter().filter(|(_, probe)| *probe == Probe::Tcp);
        connecting.map(|(port, _)| *port)
    }
}

fn probe(word: &str) -> Option<(u16, Probe)> {
    let mut parts = word.splitn(3, ':');
    let (kind, port) = (parts.next()?, parts.next()?.parse().ok()?);
    let probe = match (kind, parts.next().unwrap_or_default()) {
        ("http", target) if target.starts_with('/') => Probe::Http(target.to_owned()),
        ("http", target) => Probe::Http(format!("/{target}")),
        ("https", _) => Probe::Https,
        ("grpc", "") => Probe::Grpc,
        ("tcp", "") => Probe::Tcp,
        _ => return None,
    };
    Some((port, probe))
}
