//! The report about an endpoint that fails some of its requests while the others do not. It is not ejected for that.

use super::words::{listed, shell_word};
use super::{Finding, Impact};
use crate::window::WindowCounts;

/// Least number of failures, and least share of an endpoint's requests, that are worth a report.
const LEAST_FAILURES: u32 = 5;
const LEAST_SHARE: f64 = 0.05;
/// Factor by which that share must exceed the share of the other endpoints.
const CLEARLY: f64 = 4.0;

/// The recent attempts at an endpoint that is in rotation.
#[derive(Debug, Clone, Copy)]
pub struct EndpointAttempts<'a> {
    /// Address of the endpoint.
    pub address: &'a str,
    /// Its attempts in the window of outlier detection.
    pub counts: WindowCounts,
    /// True if one of them has failed in the last seconds.
    pub still_fails: bool,
}

/// True if an endpoint with these attempts has enough failures for a report.
#[must_use]
pub fn fails_often(counts: WindowCounts) -> bool {
    counts.failed >= LEAST_FAILURES && counts.failure_rate() >= LEAST_SHARE
}

/// Reports the endpoints that fail clearly more often than the rest of their cluster. `is_avoided` says whether the balancer looks at failures.
#[must_use]
pub fn endpoints_fail(
    cluster: &str,
    endpoints: &[EndpointAttempts<'_>],
    is_avoided: bool,
) -> Option<Finding> {
    let (mut failing, others): (Vec<&EndpointAttempts<'_>>, Vec<_>) = endpoints
        .iter()
        .partition(|endpoint| fails_often(endpoint.counts));
    let failed: u64 = others.iter().map(|other| u64::from(other.counts.failed)).sum();
    let total: u64 = others.iter().map(|other| u64::from(other.counts.total)).sum();
    // A few attempts without a failure do not show that the others do better.
    let elsewhere = (failed + 1) as f64 / (total + 1) as f64;
    failing.retain(|endpoint| endpoint.still_fails && endpoint.counts.failure_rate() >= CLEARLY * elsewhere);
    let (title, endpoint) = match *failing {
        [] => return None,
        [one] => (
            format!("{cluster}: {} fails some of its requests", one.address),
            Some(one.address),
        ),
        _ => (
            format!(
                "{cluster}: {} endpoints fail some of their requests",
                failing.len()
            ),
            None,
        ),
    };
    let each = failing.iter().map(|EndpointAttempts { address, counts, .. }| {
        format!(
            "{address} failed {} of its last {} requests",
            counts.failed, counts.total
        )
    });
    let does = match is_avoided {
        true => {
            "Prefers the other endpoints while they have room. It ejects none that still serves most of its requests."
        }
        false => "Keeps sending the usual share of requests there, because most of them are still served.",
    };
    let mut finding = Finding::new("endpoints_fail", cluster, Impact::Covered, title)
        .why(format!("{}, whereas the others failed {failed} of {total}.", listed(each, ", ")))
        .does(does)
        .you(format!(
            "Look at the log and the version of what is failing. If the other endpoints have the capacity, take it out of rotation with \
             `bellwether endpoint {} {} drain`, or let `outlier_detection: {{ failure_rate: 5% }}` eject it.",
            shell_word(cluster),
            endpoint.map_or_else(|| "ADDRESS".to_owned(), shell_word)
        ))
        .command(&["status", cluster]);
    finding.cluster = Some(cluster.to_owned());
    finding.endpoint = endpoint.map(str::to_owned);
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(attempts: &[(u32, u32)]) -> Option<Finding> {
        let endpoints: Vec<_> = (attempts.iter().zip(["a", "b", "c"]))
            .map(|(&(failed, total), address)| EndpointAttempts {
                address,
                counts: WindowCounts {
                    total,
                    failed,
                    slow: 0,
                },
                still_fails: failed > 0,
            })
            .collect();
        endpoints_fail("app", &endpoints, true)
    }

    #[test]
    fn an_endpoint_that_fails_alone_is_named() {
        let finding = report(&[(0, 100), (12, 40), (1, 100)]).unwrap();
        assert_eq!(finding.endpoint.as_deref(), Some("b"));
        assert_eq!(
            finding.why,
            "b failed 12 of its last 40 requests, whereas the others failed 1 of 200."
        );
    }

    #[test]
    fn failures_that_are_shared_rare_or_without_comparison_name_nobody() {
        for attempts in [
            &[(30, 100), (25, 100)][..],
            &[(5, 60), (4, 60)],
            &[(8, 1_000), (0, 1_000)],
            &[(30, 100), (0, 3)],
            &[(30, 100)],
        ] {
            assert_eq!(report(attempts), None, "{attempts:?}");
        }
    }
}
