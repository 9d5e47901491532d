//! What a mesh's listener has beside the conditions of its routes.

use std::sync::Arc;

use super::{CompileContext, Workload};
use crate::destination::DestinationRoutes;
use crate::route::{CompiledRoute, RouteSource};
use crate::rules::RulesBelow;
use bellwether_config::check::RuleOrder;
use bellwether_config::listener::{Direction, Listener};
use bellwether_config::route::Route;

/// Completes a listener with these routes.
pub(crate) fn add(
    compiled: &mut crate::Listener,
    listener: &Listener,
    routes: &[&CompiledRoute],
    cx: &mut CompileContext<'_>,
) {
    let config = &cx.document.config;
    let (Some(_), Some(_)) = (&config.mesh.value, &listener.original_destination.value) else {
        return;
    };
    let written = routes.iter().map(|made| match made.source {
        RouteSource::Document(index) => config.routes.get(index).map(|route| &route.value),
        // The file of a mesh is always read whole.
        RouteSource::Running(_) => None,
    });
    let written: Vec<Option<&Route>> = written.collect();
    if listener.direction.value == Direction::Inbound {
        return add_rules(compiled, &written, &RuleOrder::new(config, cx.out));
    }
    let namespace = own_namespace(cx);
    let services = written.iter().map(|route| {
        let names = route.and_then(|route| route.matches.service.as_ref());
        names
            .iter()
            .flat_map(|names| names.iter())
            .map(|name| name.value.clone())
            .collect()
    });
    compiled.destinations =
        (!routes.is_empty()).then(|| Arc::new(DestinationRoutes::outbound(services.collect(), namespace)));
}

/// Namespace of this pod, if the file or the environment names it.
pub(crate) fn own_namespace(cx: &CompileContext<'_>) -> Option<String> {
    let mesh = cx.document.config.mesh.value.as_ref();
    match (mesh.and_then(|mesh| mesh.namespace.as_ref()), &cx.workload) {
        (Some(namespace), _) => Some(namespace.value.clone()),
        (None, Workload::Named(workload)) => workload.split('/').next().map(str::to_owned),
        (None, Workload::Other | Workload::Unknown) => None,
    }
}

fn add_rules(compiled: &mut crate::Listener, written: &[Option<&Route>], order: &RuleOrder<'_>) {
    let routes = || written.iter().copied().enumerate();
    let rules: Vec<_> = routes()
        .filter_map(|(index, route)| Some((index, route.filter(|route| order.is_rule(route))?)))
        .collect();
    let below = routes().map(|(index, route)| {
        let holding = rules
            .iter()
            .filter(|(at, rule)| *at > index && route.is_some_and(|route| order.holds_below(route, rule)));
        holding.map(|(at, _)| *at).collect()
    });
    let connections = rules
        .iter()
        .filter_map(|(index, _)| compiled.table.settings(*index)?.connection.as_ref());
    let ports: Vec<u16> = connections.flat_map(|wanted| &wanted.ports).copied().collect();
    compiled.rules_below = RulesBelow::new(below.collect()).map(Arc::new);
    compiled.destinations = (!ports.is_empty()).then(|| Arc::new(DestinationRoutes::inbound(ports)));
}
