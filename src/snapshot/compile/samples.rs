//! For each route a request that it takes and a similar one that it does not, for `check -v`.
//!
//! The requests are made from the conditions as written, and the compiled route table decides where they go.

use std::net::Ipv4Addr;

use http::Method;

use crate::Snapshot;
use bellwether_config::Document;
use bellwether_config::route::RouteMatch;
use bellwether_headers::Headers;
use bellwether_route::{ConnectionFacts, RequestView};

/// One line for each route.
pub fn sample_requests(document: &Document, snapshot: &Snapshot) -> String {
    let line = |(index, matched)| {
        let name = document.config.route_name(index);
        let said = sample(&name, matched, snapshot).map(|said| snapshot.mask.quotation(&said));
        let said = said
            .as_deref()
            .unwrap_or("has no sample request; `bellwether explain` tries one of yours");
        format!("route `{name}` {said}\n")
    };
    document
        .config
        .routes
        .iter()
        .map(|route| &route.matches.value)
        .enumerate()
        .map(line)
        .collect()
}

fn sample(name: &str, matched: &RouteMatch, snapshot: &Snapshot) -> Option<String> {
    let host = matched.host.as_ref().and_then(|hosts| hosts.first());
    let service = matched.service.as_ref().and_then(|names| names.first());
    let service = service.map(|name| name.value.clone());
    let host = host
        .map(|host| host.0.replace('*', "www"))
        .or(service)
        .unwrap_or_default();
    let method = matched.method.as_ref().and_then(|methods| methods.first());
    let method = method.map_or("GET", |method| method.as_str());
    let exact = matched.path.as_ref().and_then(|paths| paths.first());
    let written = exact.or(matched.path_prefix.as_ref().and_then(|paths| paths.first()));
    let stem = written.map_or("", |path| path.0.trim_end_matches('/'));
    let (below, beside) = (format!("{stem}/x"), format!("/{}x", stem.trim_start_matches('/')));
    let path = exact.map_or(below.as_str(), |path| &path.0);
    let peer = matched.peer.as_ref().and_then(|peers| peers.first());
    let port = matched.port.as_ref().and_then(|ports| ports.first());
    let connection = ConnectionFacts {
        peer: peer.map(|peer| peer.replace('*', "x").into()),
        port: port.and_then(|port| u16::try_from(port.value).ok()),
    };
    let from = connection
        .peer
        .as_ref()
        .map(|peer| format!(" from {peer}"))
        .unwrap_or_default();
    let on = connection
        .port
        .map(|port| format!(" on port {port}"))
        .unwrap_or_default();
    snapshot.listeners.iter().find_map(|listener| {
        let route_of = |(method, host, path): (&str, &str, &str)| {
            let view = RequestView {
                host,
                path,
                query: None,
                method: &method.parse::<Method>().ok()?,
                headers: &Headers::new(),
                client_ip: Ipv4Addr::LOCALHOST.into(),
                connection: &connection,
                is_https: listener.tls.is_some(),
            };
            listener
                .for_url(&host.parse().unwrap_or_default())
                .find(snapshot, &view)
                .map(|route| &*route.name)
        };
        route_of((method, &host, path)).filter(|found| *found == name)?;
        let similar = [
            (method, &*host, &*below),
            (method, &host, &beside),
            (method, "other.example", path),
            ("DELETE", &host, path),
            ("GET", &host, path),
        ];
        let missed = similar
            .into_iter()
            .find(|request| route_of(*request) != Some(name));
        let missed = missed.map_or_else(String::new, |request @ (method, host, path)| {
            let instead =
                route_of(request).map_or_else(|| "404".to_owned(), |other| format!("route `{other}`"));
            format!(", not {method} {host}{path} ({instead})")
        });
        Some(format!("takes {method} {host}{path}{from}{on}{missed}"))
    })
}
