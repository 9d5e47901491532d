//! Problems of a service: it is down, its breaker is open, requests fail or wait, or some endpoints are out.

use std::time::Duration;

use super::facts::{BreakerFacts, ClusterFacts, ClusterTraffic, EndpointFacts, RouteFacts, TroubleKind};
use super::silence;
use bellwether_core::breaker::BreakerState;
use bellwether_core::diversion::DiversionGrounds;
use bellwether_core::reason::{Reason, TerminatedBy};
use bellwether_core::status::words::{counted, listed, span};
use bellwether_core::status::{FailureCounts, FailureKind, Finding, Impact, Loss};

/// Cause of failures that nothing more specific explains.
pub(super) const REQUESTS_FAIL: &str = "requests_fail";
/// Cause of failures that are coming to an end.
pub(super) const RECOVERING: &str = "recovering";
/// Least number of failures in ten seconds with which a problem begins.
const LEAST_FAILURES: u64 = 3;
/// Share of a route's requests, in percent, whose failure begins a problem.
const BEGINS_AT: u64 = 5;
/// Share below which that problem ends. The gap keeps a constant share from beginning it again and again.
const ENDS_AT: u64 = 1;
/// Seconds without a failure after which a route that succeeds again has no problem.
const RECOVERS_IN: u8 = 3;
/// Time after which a test request that was not sent is reported.
const OVERDUE: Duration = Duration::from_secs(60);

/// Problem that the requests to a cluster have. Its cause can change while it lasts.
pub(super) fn judge(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let name = &*cluster.name;
    let (breaker, idle_breaker) = match breaker_open(cluster, routes) {
        Some(finding) if finding.impact == Impact::Later => (None, Some(finding)),
        found => (found, None),
    };
    let (down, unconfirmed) = match down(cluster, routes) {
        Some(finding) if finding.impact == Impact::Later => (None, Some(finding)),
        found => (found, None),
    };
    // What happens now comes before what may still be so.
    let mut finding = diverted(cluster, routes)
        .or(breaker)
        .or_else(|| silence::judge(cluster, routes))
        .or(down)
        .or_else(|| {
            failing(name, &troubles(cluster), routes, cluster.requests)
                .filter(|finding| finding.may_begin || cluster.queued == 0)
        })
        .or_else(|| queued(cluster))
        .or(unconfirmed)
        .or(idle_breaker)?;
    if let ClusterTraffic::PartlyDiverted { to } = &cluster.traffic {
        finding.does = format!(
            "{} Routes with the fallback cluster {to} send their requests there.",
            finding.does
        );
    }
    if let Some(breaker) = routes.iter().find_map(|route| route.observing_breaker.as_ref()) {
        finding.does = format!(
            "{} Circuit breaker {breaker} is open, but rejects nothing without `circuit_breaker: {{ mode: enforce }}`.",
            finding.does
        );
    }
    Some(with_damage(finding, format!("service/{name}"), routes).command(&["status", name]))
}

/// Problem of a route that forwards to no cluster.
pub(super) fn of_route(route: &RouteFacts) -> Option<Finding> {
    let finding = failing(&route.subject(), "", &[route], route.requests)?;
    Some(with_damage(finding, format!("route/{}", route.name), &[route]))
}

pub(super) fn with_damage(finding: Finding, id: String, routes: &[&RouteFacts]) -> Finding {
    Finding {
        id,
        routes: routes.iter().map(|route| route.name.clone()).collect(),
        failed_before: routes
            .iter()
            .map(|route| route.failed.saturating_sub(route.newly_failed))
            .sum(),
        ..finding
    }
}

/// Problem of a cluster whose requests all go to a fallback cluster.
fn diverted(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let ClusterTraffic::Diverted { to, grounds } = &cluster.traffic else {
        return None;
    };
    let name = &*cluster.name;
    let impact = Impact::refusing_if(routes.iter().any(|route| route.fails()));
    let finding = Finding::new("down", name, impact, format!("{name} is down"));
    let does = format!(
        "Sends its reads and writes to the fallback cluster {to} until an endpoint passes its health check."
    );
    Some(match grounds {
        DiversionGrounds::PassedBefore => finding.why(troubles(cluster)).does(does).you(format!(
            "Check that {name} is running, and look at its log. Traffic returns automatically once it recovers, \
             but the proxy does not copy back what was written to {to}."
        )),
        DiversionGrounds::FailedWrites => finding
            .why(format!("{} Its writes have been failing too.", troubles(cluster)))
            .does(format!("{does} Also tries an occasional write there, in case the check is wrong."))
            .you(format!(
                "Look at the log of {name}. The proxy has never seen it pass this check, so verify the `health_check` settings too."
            )),
    })
}

fn breaker_open(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let name = &*cluster.name;
    let open: Vec<(&RouteFacts, &BreakerFacts)> = routes
        .iter()
        .filter_map(|route| Some((*route, route.breaker.as_ref()?)))
        .collect();
    let recovers = |breaker: &BreakerFacts| breaker.report.state == BreakerState::Recovering;
    let (_, first) = open
        .iter()
        .min_by_key(|(_, breaker)| (recovers(breaker), breaker.since))?;
    let has_failures = routes.iter().any(|route| route.fails());
    let has_fallback = open.iter().all(|(route, _)| route.has_fallback);
    let is_in_use = has_failures || has_fallback && open.iter().any(|(route, _)| route.requests > 0);
    if recovers(first) {
        let share = first.report.share * 100.0;
        let does =
            format!("Lets {share:.0} % of the requests through, and raises that share as they succeed.");
        return has_failures.then(|| {
            recovering(name)
                .why("The circuit breaker's probe requests have succeeded.")
                .does(does)
        });
    }
    if !is_in_use {
        let why = format!(
            "Earlier failures opened circuit breaker {}, and there are no recent requests to show \
             whether the service has recovered.",
            first.id
        );
        return Some(may_be_down(name).why(why));
    }
    let title = match (cluster.troubled.len() == cluster.endpoints, &*open) {
        (true, _) => format!("{name} is down"),
        (false, [(route, _)]) => format!("{name} is failing on route {}", route.name),
        (false, _) => format!("{name} is failing on {} routes", open.len()),
    };
    let is_noticed = routes
        .iter()
        .any(|route| route.fails() && route.successes_in_row == 0);
    let response = if has_fallback {
        "Serves the fallback"
    } else {
        "Responds with 503 immediately"
    };
    let finding = Finding::new(
        "breaker_open",
        name,
        Impact::refusing_if(is_noticed || !has_fallback),
        title,
    )
    .why(format!("{} {}", troubles(cluster), opening(first)))
    .does(format!(
        "{response}. Lets a probe request through {{until}} to see whether the service has recovered."
    ))
    .you(advice(cluster));
    Some(Finding {
        since: Some(first.since),
        until: (first.report.state == BreakerState::Open).then_some(first.report.until),
        ..finding
    })
}

/// Sentence about the opening of a breaker.
fn opening(breaker: &BreakerFacts) -> String {
    let evidence = match breaker.failures.values().sum() {
        0 => format!(": {}", breaker.report.cause.map_or("", |cause| cause.words())),
        failed => format!(
            " after {} ({})",
            counted(failed, "failure"),
            kinds(&breaker.failures)
        ),
    };
    format!("Circuit breaker {} opened{evidence}.", breaker.id)
}

fn down(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let name = &*cluster.name;
    let has_failures = routes.iter().any(|route| route.fails());
    let impact = Impact::refusing_if(cluster.is_needed || has_failures);
    if cluster.endpoints == 0 {
        return Some(
            Finding::new("no_endpoint", name, impact, format!("{name} has no endpoint"))
                .why("The cluster lists no endpoints, or all of them are drained.")
                .does("Refuses requests that have no fallback, and resumes forwarding as soon as an endpoint is available.")
                .you("Start an instance of the service, and check that it is listed in the configuration \
                    or by service discovery."),
        );
    }
    // The successes of an idle cluster are from before its weight became 0.
    let is_idle = cluster.traffic == ClusterTraffic::Idle;
    if cluster.troubled.len() < cluster.endpoints || (cluster.succeeds && !is_idle) {
        return None;
    }
    if cluster.troubled.iter().any(|endpoint| endpoint.is_unconfirmed) && !has_failures {
        let why = format!(
            "There are no recent requests. The last known state is that {}",
            troubles(cluster)
        );
        return Some(may_be_down(name).why(why));
    }
    // Attempts fail and no request has yet: they are retried, or wait for an endpoint.
    let is_tried = cluster
        .troubled
        .iter()
        .any(|endpoint| endpoint.out_since.is_none());
    let impact = match cluster.is_needed && is_tried && !has_failures {
        true => Impact::Waiting,
        false => impact,
    };
    let finding = match cluster
        .troubled
        .iter()
        .all(|endpoint| endpoint.kind == TroubleKind::Tls)
    {
        true => Finding::new(
            "tls_failed",
            name,
            impact,
            format!("TLS connections to {name} are failing"),
        ),
        false => Finding::new("down", name, impact, format!("{name} is down")),
    };
    if is_idle {
        return Some(
            finding
                .why(troubles(cluster))
                .does("Sends no share of the traffic to this cluster, because its weight is 0.")
                .you("Start it before you give it a weight again, or remove it from the configuration."),
        );
    }
    let does = "Keeps probing the endpoints, and sends traffic to the first one that recovers.";
    Some(finding.why(troubles(cluster)).does(does).you(advice(cluster)))
}

fn may_be_down(name: &str) -> Finding {
    Finding::new("down", name, Impact::Later, format!("{name} may still be down"))
        .does("Waits for the next request, which will show whether the service is back.")
        .you("Send a request to the service through the proxy to find out.")
}

pub(super) fn failing(
    name: &str,
    troubles: &str,
    routes: &[&RouteFacts],
    all_requests: u64,
) -> Option<Finding> {
    let is_over =
        |route: &RouteFacts| !route.fails() || has_recovered(route) && route.failed_ago >= RECOVERS_IN;
    let counts = |route: &RouteFacts| !is_over(route) && route.failed * 100 >= route.requests * ENDS_AT;
    let routes: Vec<_> = routes.iter().filter(|route| counts(route)).collect();
    let mut failures = FailureCounts::new();
    for (kind, count) in routes.iter().flat_map(|route| &route.failures) {
        *failures.entry(kind.clone()).or_default() += count;
    }
    let most = FailureKind::of(most_frequent(&failures)?);
    let failed = routes.iter().map(|route| route.failed).sum::<u64>();
    let is_tcp = routes.iter().all(|route| route.is_listener);
    let (noun, title) = match is_tcp {
        true => ("connection", format!("Connections to {name} are failing")),
        false => ("request", format!("Requests to {name} are failing")),
    };
    let why = format!(
        "{failed} of {} failed in the last 10 s ({}), on {}. {troubles}",
        counted(routes.iter().map(|route| route.requests).sum(), noun),
        kinds(&failures),
        listed(routes.iter().map(|route| route.subject()), ", ")
    );
    // Failures by an open breaker are history here, because the breakers are closed.
    if most == FailureKind::Lost(Loss::Ended(Reason::BreakerOpen))
        || routes.iter().all(|route| has_recovered(route))
    {
        let finding = recovering(name).why(why).does("Forwards all requests again.");
        return Some(Finding {
            may_begin: false,
            ..finding
        });
    }
    let does = match most {
        _ if is_tcp => "Resets these connections.".to_owned(),
        FailureKind::Lost(Loss::Ended(reason)) => {
            format!(
                "Responds to these requests with status {} and the reason `{}`.",
                reason.status(),
                reason.name()
            )
        }
        FailureKind::Lost(Loss::GaveUp) => "Keeps each request open until it times out.".to_owned(),
        FailureKind::Lost(Loss::Stalled | Loss::BrokenOff) => {
            "Cannot retry these requests, because their responses have already started.".to_owned()
        }
        FailureKind::Status(_) | FailureKind::Grpc => {
            "Passes an error on to the client when a retry cannot avoid it.".to_owned()
        }
    };
    let mut finding = Finding::new(REQUESTS_FAIL, name, Impact::Refusing, title);
    let is_much = |failed, requests| failed >= LEAST_FAILURES && failed * 100 >= requests * BEGINS_AT;
    // Failures can be spread over so many routes that none has enough of its own, or be most of a few requests.
    let is_widespread = is_much(failed, all_requests) || failed * 2 > all_requests;
    finding.may_begin = routes
        .iter()
        .any(|route| route.newly_failed > 0 && (is_widespread || is_much(route.failed, route.requests)));
    Some(finding.why(why).does(does).you(advice_against(most, name)))
}

fn advice_against(kind: FailureKind<'_>, name: &str) -> String {
    let reason = match kind {
        FailureKind::Status(_) | FailureKind::Grpc => {
            return format!("Look at the log of {name}, because these errors come from the service itself.");
        }
        FailureKind::Lost(Loss::GaveUp | Loss::Stalled) => return format!("Find out where {name} hangs."),
        FailureKind::Lost(Loss::BrokenOff) => return format!("Look for crashes and restarts of {name}."),
        FailureKind::Lost(Loss::Ended(reason)) => reason,
    };
    let slow = |limit: &str| format!("Find out why {name} is slow, or raise {limit}.");
    match (reason, reason.fault()) {
        (Reason::Overflow | Reason::QueueFull | Reason::QueueTimeout, _) => {
            format!("Add endpoints, or raise the concurrency limit if {name} can handle more load.")
        }
        (Reason::FaultInjected, _) => "Remove `fault` from the route when the test is over.".to_owned(),
        (Reason::AuthUnavailable, _) => "Check the authentication service or the token issuer.".to_owned(),
        (Reason::ConnectTimeout, _) => format!(
            "Check that {name} is running and can be reached from this machine. If it is only slow to accept \
             connections, raise `connect_timeout`."
        ),
        (Reason::UpstreamReset, _) => format!(
            "Look for crashes in the log of {name}. If it has never responded, check that it speaks the protocol that the proxy uses. \
             PHP-FPM, for example, speaks only FastCGI, and needs a web server such as nginx in front of it."
        ),
        (_, TerminatedBy::Upstream) => {
            format!("Check that {name} is running and can be reached from this machine.")
        }
        (Reason::UpstreamTimeout, _) => slow("`timeout` on the route"),
        (Reason::PerTryTimeout, _) => slow("`retry.per_try_timeout` on the route"),
        (Reason::StreamIdle, _) => slow("`idle_timeout` on the route"),
        (Reason::MaxDuration, _) => slow("`max_duration` on the route"),
        (Reason::DeadlineExpired, _) => slow("the deadline that the clients send"),
        _ => "Look in the access log for details. The proxy itself is refusing these requests.".to_owned(),
    }
}

/// True if five of the latest requests would have failed at the former share, or the later half has succeeded.
fn has_recovered(route: &RouteFacts) -> bool {
    route.successes_in_row * route.failed >= 5 * route.requests
        || route.successes_in_row * 2 >= route.requests
}

fn recovering(name: &str) -> Finding {
    Finding::new(
        RECOVERING,
        name,
        Impact::Recovering,
        format!("{name} is recovering"),
    )
    .you("No action is needed.")
}

fn queued(cluster: &ClusterFacts) -> Option<Finding> {
    let name = &*cluster.name;
    (cluster.queued > 0).then(|| {
        Finding::new(
            "queue",
            name,
            Impact::Waiting,
            format!("{name} is at its concurrency limit"),
        )
        .why(format!(
            "The queue holds {}. {}",
            counted(cluster.queued.into(), "request"),
            troubles(cluster)
        ))
        .does("Forwards queued requests in order of priority as other requests finish.")
        .you(format!(
            "Add endpoints, or raise the limit if {name} can handle more load."
        ))
    })
}

/// Problem of endpoints whose requests the others take.
pub(super) fn endpoints_out(cluster: &ClusterFacts) -> Option<Finding> {
    let name = &*cluster.name;
    // An old failure of an endpoint that is in service says nothing about the present.
    let is_present = |endpoint: &&EndpointFacts| endpoint.out_since.is_some() || !endpoint.is_unconfirmed;
    let troubled: Vec<&EndpointFacts> = cluster.troubled.iter().filter(is_present).collect();
    let due_for = troubled.iter().map(|endpoint| endpoint.test_due_for).max()?;
    let until = troubled.iter().filter_map(|endpoint| endpoint.next_test).min();
    let does = match (cluster.endpoints.saturating_sub(troubled.len()), until) {
        _ if cluster.uses_drained_zone => {
            "Sends the traffic to a drained zone, because no other endpoint is left.".to_owned()
        }
        _ if cluster.is_in_panic => {
            "Has entered panic mode, because too few endpoints are healthy to route by health alone."
                .to_owned()
        }
        (0, _) => "Uses these endpoints anyway, because there are no others.".to_owned(),
        (others, Some(_)) => format!(
            "Sends the traffic to {}. Sends a probe request {{until}} to check for recovery.",
            counted(others as u64, "other endpoint")
        ),
        (others, None) => format!(
            "Sends the traffic to {}, and keeps checking for recovery.",
            counted(others as u64, "other endpoint")
        ),
    };
    let holds_requests = |endpoint: &&EndpointFacts| endpoint.hangs && endpoint.out_since.is_none();
    let (impact, does) = match troubled.iter().any(holds_requests) {
        true => (
            Impact::Waiting,
            "Still sends requests to an endpoint that hangs, where they wait until they time out.".to_owned(),
        ),
        false => (Impact::Covered, does),
    };
    let mut finding = Finding::new("endpoints_out", name, impact, share_out(cluster, &troubled))
        .why(troubles(cluster))
        .does(does)
        .you(advice(cluster))
        .command(&["status", name]);
    if troubled.iter().any(|endpoint| endpoint.awaits_traffic) {
        finding = finding
            .why(format!(
                "There are no recent requests. The last known state is that {}",
                troubles(cluster)
            ))
            .does("Waits for traffic, because only a request can show whether an ejected endpoint has recovered.")
            .you("Send a few requests to the service through the proxy to find out.");
    } else if due_for >= OVERDUE {
        finding.cause = "test_overdue";
        finding.title.push_str(", and a recovery probe is overdue");
        finding = finding
            .does(format!(
                "Has waited {} for a client request that is safe to use as the probe.",
                span(due_for)
            ))
            .you("Send this cluster a request that is safe to retry, such as a GET.");
    }
    Some(Finding {
        since: troubled.iter().filter_map(|endpoint| endpoint.out_since).min(),
        until,
        endpoint: (troubled.len() == 1).then(|| troubled[0].address.clone()),
        ..finding
    })
}

/// Title that says how many endpoints are out.
fn share_out(cluster: &ClusterFacts, troubled: &[&EndpointFacts]) -> String {
    let verb = if troubled.len() == 1 { "is" } else { "are" };
    let are_out = troubled.iter().all(|endpoint| endpoint.out_since.is_some());
    let state = if are_out { "out of rotation" } else { "failing" };
    let standby = if cluster.uses_standby {
        " is using its backup endpoints"
    } else {
        ""
    };
    let endpoints = counted(cluster.endpoints as u64, "endpoint");
    format!(
        "{}{standby}: {} of {endpoints} {verb} {state}",
        cluster.name,
        troubled.len()
    )
}

/// Sentence about the endpoints that have trouble; empty if there are none.
pub(super) fn troubles(cluster: &ClusterFacts) -> String {
    let troubled = cluster.troubled.iter();
    match &*cluster.troubled {
        [] => String::new(),
        [first, _, ..]
            if troubled.len() == cluster.endpoints
                && troubled.clone().all(|other| other.trouble == first.trouble) =>
        {
            let others = match cluster.endpoints - 1 {
                1 => "endpoint".to_owned(),
                others => format!("{others} endpoints"),
            };
            format!(
                "{} {}. The same is true of the other {others}.",
                first.address, first.trouble
            )
        }
        _ => {
            listed(
                troubled.map(|endpoint| format!("{} {}", endpoint.address, endpoint.trouble)),
                "; ",
            ) + "."
        }
    }
}

fn advice(cluster: &ClusterFacts) -> String {
    let subject = match &*cluster.troubled {
        [only] => &only.address,
        _ => &cluster.name,
    };
    let has = |kind| cluster.troubled.iter().any(|endpoint| endpoint.kind == kind);
    match has(TroubleKind::Tls) {
        true => format!(
            "Check that the cluster's `tls` settings match the certificate and the port of {subject}."
        ),
        false if has(TroubleKind::ConnectsLate) => {
            advice_against(FailureKind::Lost(Loss::Ended(Reason::ConnectTimeout)), subject)
        }
        false if has(TroubleKind::Rejects) => {
            format!(
                "Look at the log of {subject}, and compare versions, configuration and secrets with the other endpoints. \
                 Traffic returns automatically once it serves any request."
            )
        }
        false if !cluster.succeeds && has(TroubleKind::ClosesUnanswered) => {
            advice_against(FailureKind::Lost(Loss::Ended(Reason::UpstreamReset)), subject)
        }
        false if cluster.is_in_panic && cluster.succeeds => {
            format!(
                "Look at the log of {subject}. If the service is working, correct the `health_check` \
                 settings, such as the `path`."
            )
        }
        false => format!(
            "Check that {subject} is running, and look at its log. Traffic returns automatically once it recovers."
        ),
    }
}

pub(super) fn most_frequent(failures: &FailureCounts) -> Option<&str> {
    let (kind, _) = failures.iter().max_by_key(|(_, count)| **count)?;
    Some(kind)
}

/// The most frequent kinds of failures.
pub(super) fn kinds(failures: &FailureCounts) -> String {
    let mut kinds: Vec<_> = failures.iter().collect();
    kinds.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    listed(
        kinds
            .iter()
            .map(|(kind, count)| format!("{count} {}", FailureKind::of(kind).words())),
        ", ",
    )
}
