//! Problems of what a sidecar calls without a cluster of its own: pods by their addresses, and hosts outside the cluster.
//!
//! They are found by the same rules as those of a service. The same goes for TCP connections to a cluster that get no response.

use super::facts::{ClusterFacts, RouteFacts};
use super::service::{REQUESTS_FAIL, failing, most_frequent, with_damage};
use super::silence::{self, Hang};
use bellwether_core::reason::Reason;
use bellwether_core::status::words::counted;
use bellwether_core::status::{EgressNote, Finding, Impact, hanging_requests};

/// The recent calls to one port of a host, a pod or a Service.
#[derive(Debug, Default)]
pub(crate) struct CalledFacts {
    /// The calls, under the name of what was called. Those on a TCP port count as a listener's.
    pub(crate) calls: RouteFacts,
    /// Set if nothing is answered.
    pub(crate) hang: Option<Hang>,
    /// Requests that wait far longer than usual.
    pub(crate) hanging: u32,
    /// Set if the server ends every TCP connection without sending anything, to the number of those so far.
    pub(crate) dropped: Option<u64>,
    /// Set if the egress policy objects to these calls.
    pub(crate) egress: Option<EgressNote>,
}

/// Finds the problems of these calls. Each has their name among its `routes`.
#[must_use]
pub(crate) fn judge_called(facts: &CalledFacts) -> Vec<Finding> {
    let calls = &facts.calls;
    let name = &*calls.name;
    let service = ClusterFacts {
        name: name.to_owned(),
        hang: facts.hang,
        ..ClusterFacts::default()
    };
    let trouble = breaker_open(calls)
        .or_else(|| silence::judge(&service, &[calls]))
        .or_else(|| failing(name, "", &[calls], calls.requests).map(|found| with_advice(found, calls)))
        .or_else(|| Some(drops_connections(name, facts.dropped?)))
        .or_else(|| hanging_requests(name, facts.hanging, &[name]));
    let trouble = trouble.map(|finding| Finding {
        cluster: None,
        command: None,
        ..with_damage(finding, format!("calls/{name}"), &[calls])
    });
    let objection = facts.egress.as_ref().map(|note| Finding {
        routes: vec![name.to_owned()],
        ..objection(note, name)
    });
    trouble.into_iter().chain(objection).collect()
}

/// The application has chosen the protocol of these calls, so the advice for a cluster about resets does not apply.
fn with_advice(finding: Finding, calls: &RouteFacts) -> Finding {
    let is_reset = most_frequent(&calls.failures) == Some(Reason::UpstreamReset.name());
    match finding.cause == REQUESTS_FAIL && is_reset {
        true => finding.you(advice_on_resets(&calls.name)),
        false => finding,
    }
}

fn advice_on_resets(name: &str) -> String {
    format!("Check the state of {name}, and of any firewall, port forwarder or load balancer in front of it.")
}

/// A healthy server does the same to scanners, so only a health check can show that this is an outage.
fn drops_connections(name: &str, count: u64) -> Finding {
    let title = format!("{name} is dropping connections");
    Finding::new("connections_dropped", name, Impact::Rejecting, title)
        .why(format!(
            "It has accepted {} in a row and ended them without sending anything, although it used to respond.",
            counted(count, "connection")
        ))
        .does("Closes the connections of those clients too.")
        .you(advice_on_resets(name))
}

fn breaker_open(calls: &RouteFacts) -> Option<Finding> {
    let name = &*calls.name;
    let is_refusing = calls.fails() && calls.successes_in_row == 0;
    (is_refusing && most_frequent(&calls.failures)? == Reason::BreakerOpen.name()).then(|| {
        Finding::new("breaker_open", name, Impact::Refusing, format!("{name} is failing"))
            .why(format!(
                "Its circuit breaker is open, and {} failed in the last 10 s.",
                counted(calls.failed, "request")
            ))
            .does("Responds with 503 immediately, and lets probe requests through to see whether the host has recovered.")
            .you(format!("Check the state of {name}. Traffic returns automatically once it recovers."))
    })
}

fn objection(note: &EgressNote, name: &str) -> Finding {
    let (finding, why) = match note {
        EgressNote::Denied(why) => (
            Finding::new(
                "egress_denied",
                name,
                Impact::Rejecting,
                format!("Calls to {name} are denied"),
            )
            .does("Responds to requests with 403 and the reason `denied`, and resets other connections."),
            why,
        ),
        EgressNote::WouldBeDenied(why) => (
            Finding::new(
                "egress_audit",
                name,
                Impact::Later,
                format!("Calls to {name} would be denied"),
            )
            .does("Lets these calls through, because the policy is in audit mode."),
            why,
        ),
    };
    finding.why(format!("{why}.")).you(
        "If the application needs this host, allow it in the policy. `bellwether-gateway egress` prints rules for the hosts that \
         have been called.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(kind: &str, failed: u64) -> Vec<(&'static str, bool)> {
        let calls = RouteFacts {
            name: "pay.example:80".into(),
            requests: 100,
            failed,
            newly_failed: failed,
            failures: [(kind.to_owned(), failed)].into(),
            ..RouteFacts::default()
        };
        let found = judge_called(&CalledFacts {
            calls,
            ..CalledFacts::default()
        });
        found
            .iter()
            .map(|finding| (finding.cause, finding.may_begin))
            .collect()
    }

    #[test]
    fn a_host_is_judged_like_a_service() {
        assert_eq!(causes("503", 0), []);
        assert_eq!(causes("503", 2), [("requests_fail", false)]);
        assert_eq!(causes("503", 5), [("requests_fail", true)]);
        assert_eq!(causes("breaker_open", 90), [("breaker_open", true)]);
    }
}
