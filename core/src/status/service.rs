//! Problems of a service: it is down, its breaker is open, requests fail or wait, or some endpoints are out.

use std::time::Duration;

use super::facts::{BreakerFacts, ClusterFacts, FailureCounts, RouteFacts};
use super::finding::{Finding, Impact};
use super::words::{counted, listed, span};
use crate::breaker::BreakerState;
use crate::reason::{Reason, TerminatedBy};

/// Cause of failures that nothing more specific explains.
pub(super) const REQUESTS_FAIL: &str = "requests_fail";
/// Least number of failures in ten seconds with which a problem begins.
const LEAST_FAILURES: u64 = 3;
/// Share of a route's requests, in percent, whose failure begins a problem.
const BEGINS_AT: u64 = 5;
/// Share below which that problem ends. The gap keeps a constant share from beginning it again and again.
const ENDS_AT: u64 = 1;
/// Time after which a test request that was not sent is reported.
const OVERDUE: Duration = Duration::from_secs(60);

/// Problem that the requests to a cluster have. Its cause can change while it lasts.
pub(super) fn judge(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let name = &*cluster.name;
    let finding = breaker_open(cluster, routes)
        .or_else(|| down(cluster, routes))
        .or_else(|| {
            failing(name, &troubles(cluster), routes, cluster.requests)
                .filter(|finding| finding.may_begin || cluster.queued == 0)
        })
        .or_else(|| queued(cluster))?;
    Some(with_damage(finding, format!("service/{name}"), routes).command(&["status", name]))
}

/// Problem of a route that forwards to no cluster.
pub(super) fn of_route(route: &RouteFacts) -> Option<Finding> {
    let finding = failing(&format!("route {}", route.name), "", &[route], route.requests)?;
    Some(with_damage(finding, format!("route/{}", route.name), &[route]))
}

fn with_damage(finding: Finding, id: String, routes: &[&RouteFacts]) -> Finding {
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
    if recovers(first) {
        let share = first.report.share * 100.0;
        let does = format!("Lets {share:.0} % of the requests pass, and more as they succeed.");
        return Some(recovering(name).why("Test requests have succeeded.").does(does));
    }
    let title = match (cluster.troubled.len() == cluster.endpoints, &*open) {
        (true, _) => format!("{name} is down"),
        (false, [(route, _)]) => format!("{name} fails on route {}", route.name),
        (false, _) => format!("{name} fails on {} routes", open.len()),
    };
    let evidence = match first.failures.values().sum() {
        0 => format!(": {}", first.report.cause.map_or("", |cause| cause.words())),
        failed => format!(
            " after {} ({})",
            counted(failed, "failure"),
            kinds(&first.failures)
        ),
    };
    let has_fallback = open.iter().all(|(route, _)| route.has_fallback);
    let is_noticed = routes
        .iter()
        .any(|route| route.failed > 0 && route.successes_in_row == 0);
    let response = if has_fallback {
        "Serves the fallback"
    } else {
        "Responds with 503 at once"
    };
    let finding = Finding::new(
        "breaker_open",
        name,
        Impact::refusing_if(is_noticed || !has_fallback),
        title,
    )
    .why(format!(
        "{} Circuit breaker {} opened{evidence}.",
        troubles(cluster),
        first.id
    ))
    .does(format!("{response}. Lets a test request pass {{until}}."))
    .you(advice(cluster));
    Some(Finding {
        since: Some(first.since),
        until: (first.report.state == BreakerState::Open).then_some(first.report.until),
        ..finding
    })
}

fn down(cluster: &ClusterFacts, routes: &[&RouteFacts]) -> Option<Finding> {
    let name = &*cluster.name;
    let has_failures = routes.iter().any(|route| route.failed > 0);
    let impact = Impact::refusing_if(cluster.is_needed || has_failures);
    if cluster.endpoints == 0 {
        return Some(
            Finding::new("no_endpoint", name, impact, format!("{name} has no endpoint"))
                .why("No endpoint is listed, or all are drained.")
                .does("Refuses requests that have no fallback, and uses an endpoint as soon as there is one.")
                .you("Start an instance, and check that the configuration or discovery lists it."),
        );
    }
    if cluster.troubled.len() < cluster.endpoints || cluster.succeeds {
        return None;
    }
    if cluster.troubled.iter().any(|endpoint| endpoint.is_unconfirmed) && !has_failures {
        return Some(
            Finding::new("down", name, Impact::Later, format!("{name} may still be down"))
                .why(format!(
                    "There are no recent requests. Last seen: {}",
                    troubles(cluster)
                ))
                .does("Learns more from the next request.")
                .you("Send a request to find out."),
        );
    }
    let finding = match cluster.troubled.iter().all(|endpoint| endpoint.fails_tls) {
        true => Finding::new("tls_failed", name, impact, format!("TLS to {name} fails")),
        false => Finding::new("down", name, impact, format!("{name} is down")),
    };
    let does = "Keeps testing the endpoints, and uses the first one that works.";
    Some(finding.why(troubles(cluster)).does(does).you(advice(cluster)))
}

fn failing(name: &str, troubles: &str, routes: &[&RouteFacts], all_requests: u64) -> Option<Finding> {
    let reaches =
        |route: &RouteFacts, percent| route.failed > 0 && route.failed * 100 >= route.requests * percent;
    let routes: Vec<_> = routes.iter().filter(|route| reaches(route, ENDS_AT)).collect();
    let mut failures = FailureCounts::new();
    for (kind, count) in routes.iter().flat_map(|route| &route.failures) {
        *failures.entry(kind.clone()).or_default() += count;
    }
    let (most, _) = failures.iter().max_by_key(|(_, count)| **count)?;
    let why = format!(
        "{} of {} failed in the last 10 s ({}), on route {}. {troubles}",
        routes.iter().map(|route| route.failed).sum::<u64>(),
        counted(routes.iter().map(|route| route.requests).sum(), "request"),
        kinds(&failures),
        listed(routes.iter().map(|route| route.name.clone()), ", ")
    );
    // Failures by an open breaker are history here, because the breakers are closed.
    if most == Reason::BreakerOpen.name() || routes.iter().all(|route| has_recovered(route)) {
        let finding = recovering(name).why(why).does("Forwards all requests again.");
        return Some(Finding {
            may_begin: false,
            ..finding
        });
    }
    let reason = Reason::ALL.iter().find(|reason| reason.name() == most);
    let does = match reason {
        Some(reason) => format!("Responds with {}: \"{}\".", reason.status(), reason.title()),
        None => "Passes on the errors that retries do not avoid.".to_owned(),
    };
    let you = match reason.map(|reason| reason.fault()) {
        None => format!("Look at the log of {name}: the errors come from the service."),
        Some(TerminatedBy::Upstream) => {
            format!("Check that {name} runs and can be reached from this machine.")
        }
        Some(TerminatedBy::Timeout) => format!("Find out why {name} is slow, or raise the timeout."),
        Some(_) => format!("The proxy refuses these requests itself. Look for {most} in the access log."),
    };
    let mut finding = Finding::new(
        REQUESTS_FAIL,
        name,
        Impact::Refusing,
        format!("Requests to {name} fail"),
    );
    let is_much = |failed, requests| failed >= LEAST_FAILURES && failed * 100 >= requests * BEGINS_AT;
    // Failures can be spread over so many routes that none has enough of its own.
    let is_widespread = is_much(routes.iter().map(|route| route.failed).sum(), all_requests);
    finding.may_begin = routes
        .iter()
        .any(|route| route.newly_failed > 0 && (is_widespread || is_much(route.failed, route.requests)));
    Some(finding.why(why).does(does).you(you))
}

/// True if five of the latest requests would have failed at the former share, or the later half has succeeded.
fn has_recovered(route: &RouteFacts) -> bool {
    route.successes_in_row * route.failed >= 5 * route.requests
        || route.successes_in_row * 2 >= route.requests
}

fn recovering(name: &str) -> Finding {
    Finding::new(
        "recovering",
        name,
        Impact::Recovering,
        format!("{name} is recovering"),
    )
    .you("Nothing to do.")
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
        .does("Forwards them by priority as others finish.")
        .you(format!(
            "Add endpoints, or raise the limit if {name} can take more."
        ))
    })
}

/// Problem of endpoints whose requests the others take.
pub(super) fn endpoints_out(cluster: &ClusterFacts) -> Option<Finding> {
    let (name, troubled) = (&*cluster.name, &cluster.troubled);
    let due_for = troubled.iter().map(|endpoint| endpoint.test_due_for).max()?;
    let until = troubled.iter().filter_map(|endpoint| endpoint.next_test).min();
    let verb = if troubled.len() == 1 { "is" } else { "are" };
    let state = if troubled.iter().all(|endpoint| endpoint.out_since.is_some()) {
        "out"
    } else {
        "failing"
    };
    let title = format!(
        "{name}: {} of {} {verb} {state}",
        troubled.len(),
        counted(cluster.endpoints as u64, "endpoint")
    );
    let does = match (cluster.endpoints.saturating_sub(troubled.len()), until) {
        (0, _) => "Uses these endpoints anyway, because there are no others.".to_owned(),
        (others, Some(_)) => format!("Relies on the other {others}. Sends a test request {{until}}."),
        (others, None) => format!("Relies on the other {others}, and watches for a recovery."),
    };
    let mut finding = Finding::new("endpoints_out", name, Impact::Covered, title)
        .why(troubles(cluster))
        .does(does)
        .you(advice(cluster))
        .command(&["status", name]);
    if due_for >= OVERDUE {
        finding.cause = "test_overdue";
        finding.title.push_str(", and a test is overdue");
        finding = finding
            .does(format!(
                "Has waited {} for a request that can serve as the test.",
                span(due_for)
            ))
            .you("Send a request that may be retried, such as a GET, to this cluster.");
    }
    Some(Finding {
        since: troubled.iter().filter_map(|endpoint| endpoint.out_since).min(),
        until,
        endpoint: (troubled.len() == 1).then(|| troubled[0].address.clone()),
        ..finding
    })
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
            format!("Each of the {} endpoints {}.", cluster.endpoints, first.trouble)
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
    match cluster.troubled.iter().any(|endpoint| endpoint.fails_tls) {
        true => format!("Compare `tls` of the cluster with the certificate and the port of {subject}."),
        false => format!("Check that {subject} runs, and look at its log. Traffic returns by itself."),
    }
}

/// The most frequent kinds of failures.
fn kinds(failures: &FailureCounts) -> String {
    let mut kinds: Vec<_> = failures.iter().collect();
    kinds.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    listed(
        kinds.iter().map(|(kind, count)| format!("{count} with {kind}")),
        ", ",
    )
}
