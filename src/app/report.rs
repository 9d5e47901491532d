//! Texts about the state of the process: results of reloads and the start banner.

use std::sync::Arc;
use std::time::Duration;

use bellwether_core::retry::PerTry;

use super::sockets::Sockets;
use bellwether_admin::{ReloadOutcome, ReloadReport};
use bellwether_cluster::{Cluster, probe};
use bellwether_config::diagnostic::Diagnostics;
use bellwether_config::{Mask, render};
use bellwether_snapshot::compile::Plan;
use bellwether_snapshot::{Action, Breakers, Listener, Retry, RetryMethods, Route, Snapshot, Target, Tcp};
use bellwether_telemetry::{AccessLog, AccessOutput, Sink};

/// Result of a reload, for people and programs.
pub(super) fn report(
    outcome: ReloadOutcome,
    generation: u64,
    changes: Vec<String>,
    diagnostics: &Diagnostics,
) -> ReloadReport {
    ReloadReport {
        outcome,
        generation,
        changes,
        diagnostics: render::json(diagnostics),
        text: render::for_log(diagnostics),
    }
}

/// Masks these secrets in the diagnostic log from now on.
pub(super) fn mask_log(mask: Arc<Mask>) {
    bellwether_telemetry::diagnostics::set_mask(move |message| match message.starts_with('{') {
        _ if mask.is_empty() => None,
        true => Some(mask.json(message)),
        false => Some(mask.text(message).into_owned()),
    });
}

/// Changes the output of the access log, if the configuration has another one.
pub(super) fn switch_access_log(
    log: &AccessLog,
    before: Option<&AccessOutput>,
    after: Option<&AccessOutput>,
) {
    let Some(output) = after.filter(|after| before != Some(*after)) else {
        return;
    };
    match Sink::open(output.clone()) {
        Ok(sink) => log.replace(sink),
        Err(error) => tracing::error!(%error, ?output, "the access log stays where it was"),
    }
}

/// Greatest number of routes and of clusters that the summary lists.
const SHOWN: usize = 20;

/// Summary of the configuration in force, in a few lines.
pub(super) fn banner(
    snapshot: &Snapshot,
    plan: &Plan,
    sockets: &Sockets,
    admin: Option<&str>,
    file: &str,
    lines: usize,
    took: Duration,
) -> String {
    let mut out = vec![format!(
        "bellwether {}  config {file} (generation {}, {lines} lines, checked)",
        env!("CARGO_PKG_VERSION"),
        snapshot.generation
    )];
    let listeners = snapshot.listeners.iter();
    out.extend(listeners.map(|listener| listener_line(listener, snapshot, sockets)));
    let routes = snapshot.routes.iter().take(SHOWN);
    out.extend(routes.map(|route| route_line(route, snapshot)));
    out.extend(more(snapshot.routes.len(), "routes"));
    let clusters = snapshot.clusters.iter().take(SHOWN);
    out.extend(clusters.map(|cluster| cluster_line(cluster, plan, &snapshot.mask)));
    out.extend(more(snapshot.clusters.len(), "clusters"));
    out.extend(admin.map(|admin| format!("  admin    {admin}   /metrics, /readyz, /api/v1")));
    let changes = match (plan.files.is_empty(), plan.runtime.watch) {
        // There is no file for standard input and for the demo.
        (true, _) => "",
        (false, true) => " Valid changes to the file are applied automatically.",
        (false, false) => " Send SIGHUP to reload the file.",
    };
    out.push(format!(
        "ready in {} ms.{changes} Press Ctrl-C to drain and stop, or twice to stop at once.\n",
        took.as_millis()
    ));
    out.join("\n")
}

fn more(count: usize, what: &str) -> Option<String> {
    (count > SHOWN).then(|| format!("  … and {} more {what}", count - SHOWN))
}

fn listener_line(listener: &Listener, snapshot: &Snapshot, sockets: &Sockets) -> String {
    let scheme = match (&listener.tcp, &listener.tls) {
        _ if listener.postgres.is_some() => "postgres",
        (None, Some(_)) => "https",
        (None, None) => "http",
        (Some(_), Some(_)) => "tls",
        (Some(_), None) if listener.sni.is_some() => "tls",
        (Some(_), None) => "tcp",
    };
    let local = sockets
        .of(&listener.name)
        .map_or_else(|| listener.address.to_string(), |open| open.local.to_string());
    let to = |tcp: &Tcp| match tcp.target.clusters() {
        [] => "passthrough".to_owned(),
        [id] => format!(
            "-> {}",
            snapshot.cluster(*id).map_or("?", |cluster| &cluster.name)
        ),
        several => format!("-> {} clusters by weight", several.len()),
    };
    let by_name = match listener.all_tcp().filter(|(entry, _)| entry.is_some()).count() {
        0 => String::new(),
        1 => ", 1 destination by SNI".to_owned(),
        count => format!(", {count} destinations by SNI"),
    };
    let what = match (&listener.tcp, &listener.http1, &listener.http2) {
        (Some(tcp), _, _) => to(tcp),
        (None, Some(_), Some(_)) => "http1 http2".to_owned(),
        (None, Some(_), None) => "http1".to_owned(),
        (None, None, _) => "http2".to_owned(),
    };
    let http3 = if listener.http3.is_some() { " http3" } else { "" };
    let captured = listener.capture.as_ref().map_or_else(String::new, |capture| {
        format!(" for captured ports {:?}", capture.http_ports)
    });
    format!(
        "  listen   {:<8} {scheme}://{local}   {what}{http3}{by_name}{captured}",
        listener.name
    )
}

fn route_line(route: &Route, snapshot: &Snapshot) -> String {
    let to = match &route.action {
        Action::Forward(Target::Replicated(replicated)) => replicated.cluster.name.to_string(),
        Action::Forward(Target::Cluster(id) | Target::Among(id, _)) => snapshot
            .cluster(*id)
            .map_or("?", |cluster| &cluster.name)
            .to_owned(),
        Action::Forward(Target::Called) => "the original destination".to_owned(),
        Action::Forward(Target::Split { clusters, .. }) => {
            format!("{} clusters by weight", clusters.len())
        }
        Action::Forward(Target::Shares(shares)) => format!("{} shares by weight", shares.entries.len()),
        Action::Transaction(_) => "a transaction".to_owned(),
        Action::Redirect(_) => "a redirect".to_owned(),
        Action::AcmeChallenge(_) => "responses to ACME challenges".to_owned(),
        Action::Direct(direct) => format!("a direct response ({})", direct.status().as_u16()),
    };
    let to = match (route.files(), &route.action) {
        (Some(_), Action::Forward(_)) => format!("files, then {to}"),
        (Some(_), _) => "files".to_owned(),
        (None, _) => to,
    };
    let policies = match &route.action {
        Action::Forward(Target::Replicated(replicated)) => format!("   {}", replicated.describe()),
        Action::Forward(_) => format!(
            "   {} · timeout {} · {}",
            retry(route.retry.as_deref()),
            duration(route.timeout),
            breaker(&route.breakers, snapshot)
        ),
        Action::Redirect(_) | Action::Direct(_) | Action::AcmeChallenge(_) | Action::Transaction(_) => {
            String::new()
        }
    };
    format!("  route    {:<8} -> {to}{policies}", route.name)
}

fn cluster_line(cluster: &Cluster, plan: &Plan, mask: &Mask) -> String {
    let endpoints = match cluster.endpoints.len() {
        1 => "1 endpoint".to_owned(),
        count => format!("{count} endpoints"),
    };
    let checked = plan.probes.iter().find(|probe| probe.cluster == cluster.name);
    let health = checked.map_or_else(String::new, |probe| {
        format!(
            " · {}",
            mask.quotation(&check(&probe.settings, cluster.settings.check_steps.is_some()))
        )
    });
    format!(
        "  cluster  {:<8} {endpoints}   {}{health}",
        cluster.name,
        cluster.balancer.policy().name()
    )
}

fn retry(retry: Option<&Retry>) -> String {
    let Some(retry) = retry else {
        return "retry off".to_owned();
    };
    let methods = match &retry.methods {
        RetryMethods::Idempotent => "idempotent",
        RetryMethods::All => "all methods",
        RetryMethods::These(_) => "listed methods",
    };
    let per_try = match retry.policy.per_try {
        PerTry::After(share) => format!(", {} each", duration(Some(share))),
        PerTry::Auto | PerTry::Off => String::new(),
    };
    format!("retry {} ({methods}{per_try})", retry.policy.num_retries)
}

fn breaker(breakers: &Breakers, snapshot: &Snapshot) -> String {
    let scope = breakers.scope();
    let of_route = breakers
        .iter()
        .next()
        .map(|active_breaker| &active_breaker.settings);
    let of_endpoints = || {
        let (id, place) = breakers.places().first()?;
        Some(&snapshot.cluster(*id)?.guards.get(*place)?.settings)
    };
    let Some(settings) = of_route.or_else(of_endpoints) else {
        return "breaker off".to_owned();
    };
    let observes = if settings.mode.enforces() {
        ""
    } else {
        ", observe only"
    };
    let mut rules = Vec::new();
    if let Some(outage) = settings.outage {
        rules.push(format!("{} of failures", duration(Some(outage))));
    }
    if let Some(failures) = settings.consecutive {
        rules.push(format!("{failures} failures in a row"));
    }
    let window = duration(Some(settings.window));
    for (rate, what) in [(settings.failure_rate, ""), (settings.slow_rate, " slow")] {
        let Some(rate) = rate else { continue };
        let (percent, least) = (rate * 100.0, settings.min_requests);
        rules.push(format!("{percent}%{what} of {least} in {window}"));
    }
    if rules.is_empty() {
        rules.push("manual only".to_owned());
    }
    format!("breaker {} ({scope}{observes})", rules.join(" or "))
}

fn duration(duration: Option<Duration>) -> String {
    match duration {
        None => "off".to_owned(),
        Some(duration) if duration.subsec_millis() == 0 => format!("{}s", duration.as_secs()),
        Some(duration) => format!("{}ms", duration.as_millis()),
    }
}

fn check(settings: &probe::CheckSettings, has_steps: bool) -> String {
    let every = duration(Some(settings.pace.interval));
    match &settings.kind {
        probe::CheckKind::Tcp if has_steps => format!("health send and expect every {every}"),
        probe::CheckKind::Tcp => format!("health connect every {every}"),
        probe::CheckKind::Http(check) => format!("health {} {} every {every}", check.method, check.path),
        probe::CheckKind::Grpc(service) if service.is_empty() => format!("health gRPC every {every}"),
        probe::CheckKind::Grpc(service) => format!("health gRPC {service} every {every}"),
    }
}
