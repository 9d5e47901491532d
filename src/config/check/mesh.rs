//! Checks of `mesh`, and of routes that pass requests on to their original destination.

use super::super::diagnostic::{Diagnostic, Diagnostics};
use super::super::listener::Direction;
use super::super::policy::BreakerScope;
use super::super::route::Route;
use super::super::{Config, advice};
use super::kubernetes::{is_label, wrong_name};

pub(super) fn check(config: &Config, out: &mut Diagnostics) {
    for route in config.routes.iter().filter(|route| config.passes_on(route)) {
        needs_no_cluster(route, out);
    }
    for route in config.routes.iter() {
        matched_services(config, route, out);
    }
    let Some(mesh) = &config.mesh.value else {
        return;
    };
    super::egress::check(mesh, out);
    let at = config.mesh.key;
    if config.identity.is_none() {
        out.push(Diagnostic::error("E0202", "`mesh` needs the certificate of this pod").at(
            at,
            advice!("add " Add("identity: {{ spiffe: \"unix:/run/spire/sockets/agent.sock\" }}") " at the top level, or give the certificate's files there"),
        ));
    }
    let mut captures = false;
    for (name, listener) in config.listeners.iter() {
        captures |= listener.original_destination.value.is_some();
        if listener.original_destination.value.is_some() && listener.tls.value.is_some() {
            let message = format!(
                "listener `{}` has its own `tls`, but `mesh` already provides TLS for it",
                name.value
            );
            out.push(
                Diagnostic::error("E0205", message)
                    .at(listener.tls.key, advice!("remove " Remove("tls")))
                    .also(
                        at,
                        "`mesh: strict` requires certificates, and `allow.peers` limits the callers",
                    ),
            );
        }
    }
    if !captures && !out.has_errors_within(config.listeners.span) {
        out.push(
            Diagnostic::error(
                "E0209",
                "`mesh` needs a listener that has `original_destination`",
            )
            .at(at, "it applies only to captured connections")
            .help(advice!("remove " Remove("mesh") ", or add the two listeners that docs/capture.md describes")),
        );
    }
    if mesh.networks.is_empty() && !out.has_errors_within(mesh.networks.span) {
        out.push(
            Diagnostic::error("E0209", "`mesh.networks` is empty")
                .at(
                    mesh.networks.span,
                    "calls to the address of a pod would be plain text",
                )
                .help(advice!("remove " Remove("networks") ", or list the ranges of pods and Services")),
        );
    }
    for pattern in mesh.plain_text.iter() {
        if !is_plain_text_pattern(pattern) {
            let mut parts = pattern
                .split(['.', ':'])
                .map(str::to_ascii_lowercase)
                .filter(|part| is_part(part));
            let name = parts.next().unwrap_or_else(|| "*".to_owned());
            let namespace = parts.next().unwrap_or_else(|| "default".to_owned());
            let message = format!(
                "`{}` is not the name of a Service with its namespace",
                pattern.value
            );
            out.push(Diagnostic::error("E0620", message).at(
                pattern.span,
                advice!("write " Replace("{name}.{namespace}")).or_say(""),
            ));
        }
    }
    if let Some(error) = mesh
        .namespace
        .as_ref()
        .and_then(|name| wrong_name("namespace", name))
    {
        out.push(error);
    }
}

fn is_part(part: &str) -> bool {
    part == "*" || is_label(part)
}

/// True for a valid entry of `mesh.plain_text`.
#[must_use]
pub fn is_plain_text_pattern(pattern: &str) -> bool {
    let is_name = |name: &str| name == "*" || name.split('.').all(is_label);
    (pattern.rsplit_once('.')).is_some_and(|(name, namespace)| is_name(name) && is_part(namespace))
        && !pattern.ends_with(".svc")
        && !pattern.ends_with(".svc.cluster.local")
}

fn matched_services(config: &Config, route: &Route, out: &mut Diagnostics) {
    let Some(services) = &route.matches.service else {
        return;
    };
    for service in services.iter() {
        if !service
            .split_once('.')
            .is_some_and(|(name, namespace)| is_label(name) && is_label(namespace))
        {
            let message = format!(
                "`{}` is not the name of a Service with its namespace",
                service.value
            );
            out.push(
                Diagnostic::error("E0620", message)
                    .at(service.span, advice!("write one such as " Sample("orders.shop"))),
            );
        }
    }
    // An unknown listener has its own error.
    let captures_calls = |name: &str| {
        config.listeners.get(name).is_none_or(|listener| {
            listener.direction.value == Direction::Outbound && listener.original_destination.value.is_some()
        })
    };
    let is_outbound =
        (route.listeners.as_ref()).is_some_and(|names| names.iter().all(|name| captures_calls(name)));
    if config.mesh.value.is_none() || !is_outbound {
        out.push(
            Diagnostic::error(
                "E0209",
                "`match.service` is only for the outbound listener of a `mesh`",
            )
            .at(services.key, "no other listener knows which Service was called")
            .help(advice!("remove " Remove("service") ", or name that listener in the route's `listeners`")),
        );
    }
}

/// Reports settings that need a cluster whose name is known before the request.
fn needs_no_cluster(route: &Route, out: &mut Diagnostics) {
    let policy = &route.policy;
    let scope = policy
        .circuit_breaker
        .value
        .as_ref()
        .map(|breaker| &breaker.scope);
    let scope = scope.filter(|scope| scope.value != BreakerScope::Route);
    let consistency = policy.consistency.is_written().then_some(policy.consistency.key);
    for (key, at) in [
        ("scope", scope.map(|scope| scope.key)),
        ("consistency", consistency),
    ] {
        let Some(at) = at else { continue };
        out.push(
            Diagnostic::error("E0209", format!("`{key}` needs a route with a `cluster`"))
                .at(at, "this route forwards to the original destination")
                .help(advice!("remove " Remove("{key}") ", or name a cluster")),
        );
    }
}
