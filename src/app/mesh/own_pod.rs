//! Follows the own pod, learns its probes and the addresses of its node, and stands in for probes that only connect.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use bellwether_admin::Readiness;
use bellwether_remote::discovery::kubernetes::Pod;
use bellwether_remote::kubernetes::KubernetesApi;
use bellwether_snapshot::mesh::{KubeletProbes, Mesh, MeshState};

/// Time between two tests of a closed port, and between two questions for the own pod.
const RETRY: Duration = Duration::from_secs(1);
/// Time between two tests of an open port, and the time limit of a test.
const INTERVAL: Duration = Duration::from_secs(5);

/// Time between two questions for a pod that is known. Its labels can change, and with them its Services.
const REFRESH: Duration = Duration::from_secs(60);

/// Sets the probes at once if the environment has them, and returns the rest of the work.
pub(super) fn start(mesh: &Mesh, readiness: Arc<Readiness>) -> impl Future<Output = ()> + use<> {
    let (state, api) = (Arc::clone(&mesh.state), mesh.api.clone());
    let told = std::env::var("BELLWETHER_PROBES").inspect(|words| set(&state, words));
    async move {
        let probing = async {
            if told.is_err() {
                let mut own = state.own_pod.subscribe();
                let known = own.wait_for(|own| own.pod.is_some()).await;
                let words = known.ok().and_then(|own| Some(own.pod.as_ref()?.probes()));
                set(&state, &words.unwrap_or_default());
            }
            test_ports(&state, &readiness).await;
        };
        tokio::join!(follow(&state, &api), probing);
    }
}

fn set(state: &MeshState, words: &str) {
    let (probes, wrong) = KubeletProbes::parse(node_addresses(), words);
    for word in wrong {
        tracing::warn!(
            word,
            help = "write `http:8080:/healthz`, `https:8443`, `grpc:9000` or `tcp:5432`",
            "a word of BELLWETHER_PROBES is no probe"
        );
    }
    state.probes.store(Arc::new(probes));
}

async fn follow(state: &MeshState, api: &KubernetesApi) {
    if state.directory.borrow().told().is_some() {
        return;
    }
    let name = std::env::var("BELLWETHER_POD").or_else(|_unset| std::env::var("HOSTNAME"));
    for attempt in 1..=u32::MAX {
        let found = match &name {
            Ok(name) if !name.is_empty() => Pod::named(api, name).await,
            Ok(_) | Err(_) => Err("BELLWETHER_POD does not have its name".to_owned()),
        };
        if let (Err(detail), 1) = (&found, attempt) {
            tracing::warn!(%detail, "this pod cannot be read, so only `http_ports` and BELLWETHER_PROBES say what its ports are");
        }
        state.own_pod.send_modify(|own| {
            own.pod = found.ok().or(own.pod.take());
            own.has_answered = true;
        });
        let is_known = state.own_pod.borrow().pod.is_some();
        sleep(if is_known {
            REFRESH
        } else {
            REFRESH.min(RETRY * attempt)
        })
        .await;
    }
}

/// Addresses from which the kubelet connects: that of the node, or with many networks the pod's gateway.
fn node_addresses() -> Vec<IpAddr> {
    let told = std::env::var("BELLWETHER_NODE_IP").unwrap_or_default();
    let told = told.split(',').filter_map(|address| address.trim().parse().ok());
    let table = |file| std::fs::read_to_string(file).unwrap_or_default();
    told.chain(gateways(
        &table("/proc/net/route"),
        &table("/proc/net/ipv6_route"),
    ))
    .collect()
}

/// Gateways of the default routes in the kernel's two tables.
fn gateways(v4: &str, v6: &str) -> Vec<IpAddr> {
    let of_line = |line: &str| match *Vec::from_iter(line.split_whitespace()) {
        [_, "00000000", gateway, ..] => {
            Some(Ipv4Addr::from(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes()).into())
        }
        [_, "00", _, _, gateway, ..] => Some(Ipv6Addr::from(u128::from_str_radix(gateway, 16).ok()?).into()),
        _ => None,
    };
    let all = v4.lines().chain(v6.lines()).filter_map(of_line);
    all.filter(|gateway: &IpAddr| !gateway.is_unspecified()).collect()
}

/// Tests the ports that the kubelet would test by connecting, which always passes with capture. The sidecar's own readiness stands
/// in only for a probe that decides about readiness, and that does not ask `/readyz?port=N`.
async fn test_ports(state: &MeshState, readiness: &Arc<Readiness>) {
    let probes = state.probes.load_full();
    let Some(own) = probes.sources.iter().find_map(|node| own_address(*node)) else {
        return;
    };
    let mut ports: BTreeMap<_, _> = probes.connected_ports().map(|port| (port, None)).collect();
    while !ports.is_empty() {
        for (port, awaited) in &mut ports {
            match timeout(INTERVAL, connect_from_loopback(SocketAddr::new(own, *port))).await {
                Ok(Ok(_)) => *awaited = None,
                Ok(Err(_)) | Err(_) => {
                    let stands_in = state
                        .own_pod
                        .borrow()
                        .pod
                        .as_ref()
                        .is_none_or(|pod| pod.is_ready_by_connecting(*port));
                    *awaited = Some(match stands_in {
                        true => Readiness::wait_for_port(readiness, *port),
                        false => Readiness::note_closed_port(readiness, *port),
                    });
                }
            }
        }
        sleep(if ports.values().any(Option::is_some) {
            RETRY
        } else {
            INTERVAL
        })
        .await;
    }
}

/// Not from the pod's address, from which the application sees all its clients come: MySQL blocks an address after 100 connections
/// without a login.
async fn connect_from_loopback(to: SocketAddr) -> std::io::Result<TcpStream> {
    let (socket, from): (_, IpAddr) = match to {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, Ipv6Addr::LOCALHOST.into()),
    };
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(to).await
}

/// Address of this pod, as the node reaches it. Connecting a UDP socket sends nothing.
fn own_address(node: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match node {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((node, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_default_routes_name_the_node() {
        let v4 = "Iface\tDestination\tGateway\tFlags\neth0\t00000000\t0100F40A\t0003\neth0\t0000F40A\t0200F40A\t0003\n";
        let (zero, gateway) = ("0".repeat(32), format!("fd00{:028x}", 1));
        let v6 = format!("{zero} 00 {zero} 00 {gateway} 00000400\n{zero} 00 {zero} 00 {zero} ffffffff\n");
        let expected: [IpAddr; 2] = ["10.244.0.1", "fd00::1"].map(|text| text.parse().unwrap());
        assert_eq!(gateways(v4, &v6), expected);
    }
}
