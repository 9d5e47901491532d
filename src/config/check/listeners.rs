//! Checks of listeners, the admin address and the process.

use std::rc::Rc;

use super::super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::super::listener::{Direction, Listener, ListenerTcp, PassOrRefuse, Protocol, ProxyProtocolIn};
use super::super::suggest;
use super::super::table::{Lower, ShownValue, Sp, Word as _};
use super::super::units::{ConfigAddress, ConfigHost, Scalar as _};
use super::super::{Config, advice};
use super::{Alternatives, cluster_exists, fleet, promises, sni};
use crate::Cause;
use crate::units::AddressItem;

pub(super) fn check(config: &Config, out: &mut Diagnostics) {
    addresses(config, out);
    admin(config, out);
    for (name, listener) in config.listeners.iter() {
        // With a `tls` that could not be read, a listener for HTTPS would seem to be one for bytes.
        let is_for_bytes =
            listener.tcp.is_some() || (!listener.serves_http() && !out.has_errors_within(listener.span));
        sni::check(&name.value, listener, out);
        for tcp in listener.all_tcp() {
            byte_stream(config, &name.value, tcp, out);
        }
        if is_for_bytes {
            bytes_only(&name.value, listener, out);
        } else {
            http3(&name.value, listener, out);
        }
        client_ip_header(listener, out);
        bellwether_proxies(listener, out);
        let named = |route: &super::super::route::Route| {
            route
                .listeners
                .as_ref()
                .is_some_and(|names| names.iter().any(|n| n.value == name.value))
        };
        if listener.direction.value == Direction::Outbound
            && needs_routes(listener)
            && !config.routes.iter().any(|r| named(r))
        {
            out.push(
                Diagnostic::warning(
                    "W0506",
                    format!(
                        "no route matches requests on the outbound listener `{}`",
                        name.value
                    ),
                )
                .at(name.span, "every request would get a 404")
                .help(format!(
                    "add `listeners: {}` to the routes that are meant for it",
                    name.value
                )),
            );
        }
    }
    fleet::check(config, out);
}

/// True if the listener would respond 404 to everything without a route.
fn needs_routes(listener: &Listener) -> bool {
    let capture = listener.original_destination.value.as_ref();
    let passes_bytes = !listener.serves_http() || listener.all_tcp().next().is_some();
    !passes_bytes && capture.is_none_or(|capture| capture.unrouted.value == PassOrRefuse::Refuse)
}

/// Checks a `tcp`: its clusters, and that it has no guarantees that need HTTP.
fn byte_stream(config: &Config, name: &str, tcp: &Sp<ListenerTcp>, out: &mut Diagnostics) {
    let choice = Alternatives {
        what: "`tcp`",
        plural: "targets",
        keys: &["cluster", "weighted_clusters"],
        written: &[
            tcp.cluster.as_ref().map(|field| field.key),
            tcp.weighted_clusters.as_ref().map(|field| field.key),
        ],
    };
    if out.has_errors_within(tcp.span) {
        choice.at_most_one(out);
    } else {
        choice.exactly_one(tcp.key, out);
    }
    for cluster in tcp.cluster_names() {
        cluster_exists(config, &format!("listener `{name}`"), "sends to", cluster, out);
    }
    if let Some(weights) = &tcp.weighted_clusters
        && !out.has_errors_within(weights.span)
        && weights.iter().all(|(_, weight)| weight.value == 0)
    {
        let at = weights
            .entries
            .first()
            .map_or(weights.key, |entry| entry.value.span);
        out.push(
            Diagnostic::error(
                "E0507",
                format!("every cluster of listener `{name}` has weight 0"),
            )
            .at(at, "no cluster would get a connection")
            .help("give at least one cluster a weight of 1 or more"),
        );
    }
    promises::bounded(&tcp.consistency, out);
    let policy = &tcp.consistency.policy;
    if promises::needs_session(policy.value) {
        let word = policy.value.word();
        out.push(
            Diagnostic::error("E0511", format!("listener `{name}` cannot guarantee `{word}`"))
                .at(policy.span, "a raw TCP connection carries no session token")
                .help(advice!(
                    "write " Set("consistency: leader") ", or put the clients behind an HTTP listener"
                )),
        );
    }
}

/// E0518: HTTP/3 where no client could use it, or where it would bypass what the listener demands.
fn http3(name: &str, listener: &Sp<Listener>, out: &mut Diagnostics) {
    let is_http3 = |protocol: &&Sp<Protocol>| protocol.value == Protocol::Http3;
    let Some(protocol) = listener.protocols.iter().find(is_http3) else {
        return;
    };
    // What could not be read looks as if it were not written.
    if out.has_errors_within(listener.span) {
        return;
    }
    let refusal = |what: &str, why: &str| {
        Diagnostic::error("E0518", format!("listener `{name}` cannot serve `http3` {what}"))
            .at(protocol.span, why)
    };
    let remove = advice!("remove " RemoveMarked("it"));
    out.push(if matches!(listener.address.value, ConfigAddress::Unix(_)) {
        refusal("on a Unix socket", "QUIC needs a UDP port").help(remove)
    } else if listener.original_destination.value.is_some() {
        refusal("with `original_destination`", "UDP is not captured").help(remove)
    } else if listener.proxy_protocol.value == ProxyProtocolIn::Required {
        refusal("with `proxy_protocol: required`", "QUIC has no PROXY header").help(remove)
    } else if listener.tls.value.is_none() {
        refusal("without `tls`", "QUIC is always encrypted")
            .help(advice!("give the listener `tls`, or remove " RemoveMarked("it")))
    } else if listener.protocols.iter().all(|protocol| is_http3(&protocol)) {
        refusal(
            "alone",
            "clients discover HTTP/3 over a TCP connection, and fall back to TCP if QUIC fails",
        )
        .help(advice!("write " Set("protocols: [http1, http2, http3]")))
    } else {
        return;
    });
}

/// E0209: a Bellwether whose control headers would be removed all the same, because it is no trusted proxy.
fn bellwether_proxies(listener: &Listener, out: &mut Diagnostics) {
    let Some(named) = (listener.bellwether_proxies.as_ref()).filter(|_| listener.serves_http()) else {
        return;
    };
    if out.has_errors_within(
        listener
            .trusted_proxies
            .as_ref()
            .map_or(named.span, |list| list.span),
    ) {
        return;
    }
    let may_be_trusted = |item: &AddressItem| {
        let mut trusted = listener.trusted_proxies.iter().flat_map(|list| list.iter());
        trusted.any(|trusted| match (&trusted.value, item) {
            (AddressItem::Block(one), AddressItem::Block(other)) => {
                one.contains(other) || other.contains(one)
            }
            (AddressItem::File(_), _) | (_, AddressItem::File(_)) => true,
        })
    };
    if let Some(item) = named.iter().find(|item| !may_be_trusted(&item.value)) {
        let trusted = listener.trusted_proxies.iter().flat_map(|list| list.iter());
        let all: Vec<String> = (trusted.chain([item]))
            .map(|item| match &item.value {
                AddressItem::Block(block) => format!("\"{block}\""),
                AddressItem::File(path) => format!("\"${{file:{}}}\"", path.display()),
            })
            .collect();
        out.push(
            Diagnostic::error("E0209", "`bellwether_proxies` must also be in `trusted_proxies`")
                .at(item.span, "this is not a trusted proxy")
                .help(advice!("write " Set("trusted_proxies: [{}]", all.join(", ")))),
        );
    }
}

fn client_ip_header(listener: &Listener, out: &mut Diagnostics) {
    let Some(name) = listener
        .client_ip_header
        .as_ref()
        .filter(|_| listener.serves_http())
    else {
        return;
    };
    if name.value == http::header::FORWARDED {
        out.push(
            Diagnostic::error("E0314", "`forwarded` is not a list of addresses").at(
                name.key,
                advice!("the proxy reads that header without this setting; remove " RemoveMarked("it")),
            ),
        );
    } else if ["host", "proxy_protocol", "proxy-protocol"].contains(&name.as_str()) {
        out.push(
            Diagnostic::error(
                "E0314",
                format!(
                    "`{}` is not a header that carries the client's address",
                    name.value
                ),
            )
            .at(
                name.key,
                advice!("any client could send it; remove " RemoveMarked("it")),
            )
            .help("for the PROXY protocol, write `proxy_protocol: required`"),
        );
    } else if listener.trusted_proxies.is_none() {
        out.push(
            Diagnostic::error("E0209", "`client_ip_header` needs `trusted_proxies`")
                .at(name.key, "any client can send this header")
                .help("list the addresses of your load balancers in `trusted_proxies`"),
        );
    }
}

/// E0514: keys that only matter for HTTP, on a TCP listener. A key with its default value is accepted, because the output
/// of `config show` has them all.
fn bytes_only(name: &str, listener: &Listener, out: &mut Diagnostics) {
    let (timeouts, limits) = (&listener.timeouts, &listener.limits);
    let protocols = listener.protocols.iter().map(|protocol| protocol.value);
    let speaks_default = protocols.eq([Protocol::Http1, Protocol::Http2]);
    let mut of_http = vec![
        other("merge_slashes", &listener.merge_slashes, "false"),
        other("error_detail", &listener.error_detail, "standard"),
        other("timeouts.headers", &timeouts.headers, "10s"),
        other("timeouts.body_idle", &timeouts.body_idle, "1m"),
        other("timeouts.body_rate", &timeouts.body_rate, "auto"),
        other("timeouts.keep_alive", &timeouts.keep_alive, "1m15s"),
        other("timeouts.max_connection_age", &timeouts.max_connection_age, "off"),
        other("limits.max_header_size", &limits.max_header_size, "64KiB"),
        other("limits.max_headers", &limits.max_headers, "100"),
        other("limits.max_body_size", &limits.max_body_size, "off"),
        other(
            "limits.max_concurrent_streams",
            &limits.max_concurrent_streams,
            "128",
        ),
        other(
            "limits.max_requests_per_connection",
            &limits.max_requests_per_connection,
            "off",
        ),
    ];
    of_http.push((listener.client_ip_header.as_ref()).map(|name| ("client_ip_header", name.key)));
    of_http.push((listener.bellwether_proxies.as_ref()).map(|list| ("bellwether_proxies", list.key)));
    of_http.push((!speaks_default).then_some(("protocols", listener.protocols.key)));
    for (what, key) in of_http.into_iter().flatten() {
        let message = format!("`{what}` has no effect on the TCP listener `{name}`");
        out.push(
            Diagnostic::error("E0514", message)
                .at(key, "a TCP listener does not parse HTTP")
                .help(advice!(
                    "remove " RemoveMarked("it")
                    "; `tcp.idle_timeout` closes idle connections"
                )),
        );
    }
}

/// Position of a field that differs from its default.
fn other<T: Lower>(what: &'static str, field: &Sp<T>, default: &str) -> Option<(&'static str, Span)> {
    let says_more = field.key.is_written() && field.value.show() != ShownValue::Text(default.to_owned());
    says_more.then_some((what, field.key))
}

/// E0202 at the top: a file without listeners or routes. Not reported if an unknown key may be a misspelled one of them.
pub(super) fn required(config: &Config, written: &[Rc<str>], out: &mut Diagnostics) {
    let meant = |name: &str| written.iter().any(|key| suggest::stands_for(key, name));
    let top = Span::new(super::super::diagnostic::FileId::MAIN, 0, 0);
    let first = config.routes.key.min(config.clusters.key);
    let at = if first.is_written() { first } else { top };
    if !meant("listeners") {
        out.push(
            Diagnostic::error("E0202", "the configuration has no `listeners`")
                .at(at, advice!("add " Add("listeners: {{ web: 127.0.0.1:8080 }}")))
                .because(Cause::NoSection),
        );
        return;
    }
    let all_pass = !config.listeners.entries.is_empty()
        && config
            .listeners
            .iter()
            .all(|(_, listener)| !needs_routes(listener));
    let mut included = config.include.iter().flat_map(|paths| paths.iter());
    let may_get_routes = included.any(|path| crate::glob::is_pattern(path.value.as_ref()));
    if !meant("routes") && !all_pass && !may_get_routes {
        let at = if config.listeners.is_written() {
            config.listeners.key
        } else {
            top
        };
        out.push(
            Diagnostic::error("E0202", "the configuration has no `routes`")
                .at(at, "requests arrive here, but there is no route to handle them")
                .help(advice!("add " Add("routes: [{{ cluster: app }}]")))
                .because(Cause::NoSection),
        );
    }
}

/// E0505: two addresses that cannot both be bound.
fn addresses(config: &Config, out: &mut Diagnostics) {
    let mut all: Vec<(String, &Sp<ConfigAddress>)> = config
        .listeners
        .iter()
        .map(|(name, listener)| (format!("listener `{}`", name.value), &listener.address))
        .collect();
    if let Some(metrics) = config
        .telemetry
        .metrics
        .value
        .as_ref()
        .and_then(|metrics| metrics.address.as_ref())
    {
        all.push(("the metrics listener".to_owned(), metrics));
    }
    if let Some(admin) = &config.admin.value {
        all.push(("the admin listener".to_owned(), &admin.address));
    }
    let mut seen: std::collections::HashMap<String, Vec<usize>> = std::collections::HashMap::new();
    for (index, (who, address)) in all.iter().enumerate() {
        let key = match &address.value {
            ConfigAddress::Tcp { port: 0, .. } => continue,
            ConfigAddress::Tcp { port, .. } => port.to_string(),
            ConfigAddress::Unix(path) => path.display().to_string(),
        };
        let same = seen.entry(key).or_default();
        let clash = same
            .iter()
            .filter_map(|other| all.get(*other))
            .find(|(_, other)| overlap(&other.value, &address.value));
        if let Some((other, at)) = clash {
            let (who, what) = (who.as_str(), address.written());
            // The position of the written address is shown if the other one is a default.
            let (place, second) = if address.is_written() {
                (address.span, at.span)
            } else {
                (at.span, address.span)
            };
            let mut diagnostic = Diagnostic::error("E0505", format!("{who} and {other} both want {what}"))
                .at(place, "this address is taken")
                .also(second, "taken here");
            if !second.is_written() {
                diagnostic = diagnostic.note(format!("{who} listens on {what} by default"));
            }
            if at.value != address.value {
                diagnostic = diagnostic.note(format!(
                    "{} includes {}",
                    wider(&at.value, &address.value),
                    port_of(&address.value)
                ));
            }
            out.push(diagnostic);
        }
        same.push(index);
    }
}

fn wider(a: &ConfigAddress, b: &ConfigAddress) -> String {
    if is_any(a) { a.written() } else { b.written() }
}

fn port_of(address: &ConfigAddress) -> String {
    match address {
        ConfigAddress::Tcp { port, .. } => format!("port {port} of every address"),
        ConfigAddress::Unix(path) => path.display().to_string(),
    }
}

fn is_any(address: &ConfigAddress) -> bool {
    match address {
        ConfigAddress::Tcp { host: None, .. } => true,
        ConfigAddress::Tcp {
            host: Some(ConfigHost::Ip(ip)),
            ..
        } => ip.is_unspecified(),
        ConfigAddress::Tcp { .. } | ConfigAddress::Unix(_) => false,
    }
}

fn overlap(a: &ConfigAddress, b: &ConfigAddress) -> bool {
    match (a, b) {
        (ConfigAddress::Tcp { port: p, .. }, ConfigAddress::Tcp { port: q, .. }) if p == q => {
            is_any(a) || is_any(b) || a == b
        }
        _ => a == b,
    }
}

/// E0604: an admin listener that is reachable from other machines without a token.
fn admin(config: &Config, out: &mut Diagnostics) {
    let Some(admin) = &config.admin.value else { return };
    let active_breaker = admin.read_only.value
        || admin.auth.as_ref().is_some_and(|auth| {
            auth.bearer_token
                .as_ref()
                .is_some_and(|token| !token.reveal().is_empty())
        });
    // If a token could not be read, only that is reported.
    let is_broken = admin
        .auth
        .as_ref()
        .is_some_and(|auth| out.has_errors_within(auth.span));
    if !admin.address.is_local() && !active_breaker && !is_broken {
        out.push(
            Diagnostic::error(
                "E0604",
                format!(
                    "the admin listener on {} can be reached without a token",
                    admin.address.written()
                ),
            )
            .at(
                admin.address.span,
                "this is not a loopback address, and neither `auth` nor `read_only` is set",
            )
            .help(advice!(
                "write " Set("auth: {{ bearer_token: \"${{file:/run/secrets/admin}}\" }}") ", or "
                Set("read_only: true") ", or listen on 127.0.0.1"
            ))
            .note("`telemetry.metrics.address` lets you expose /metrics and the health probes without exposing the admin API"),
        );
    }
}
