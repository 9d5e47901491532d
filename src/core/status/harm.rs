//! Harm that clients meet although no request fails, and the rule that no problem denies it.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::counts::PRESENT;
use super::finding::{Finding, Impact};
use super::words::counted;
use crate::moment::Moment;

/// Cause of reads that get less than their level.
pub(super) const LEVEL_LOWERED: &str = "level_lowered";
/// Cause of responses that come from the cache because the service fails.
pub(super) const CACHE_STALE: &str = "cache_stale";

/// A response that is not what its route is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// The fixed page of `fallback`.
    FallbackPage,
    /// A read below its level.
    LoweredLevel,
    /// No file, because the folder cannot be read.
    NoFolder,
    /// No file, because a symbolic link leads out of the folder.
    LinkLeadsOut,
    /// A cached response in place of an error.
    StaleResponse,
    /// A response that was not stored, on a route whose cache has never stored one or is passed by most requests.
    NothingCached,
}

/// The latest harm of each kind on one route. It takes no memory before the first.
#[derive(Debug, Default)]
pub struct RecentHarm(OnceLock<Box<Mutex<Vec<Noted>>>>);

/// A harm, its time and its detail.
type Noted = (Harm, Moment, String);

impl RecentHarm {
    /// Notes one response. `detail` is asked once a second at most.
    #[cold]
    pub fn note(&self, harm: Harm, now: Moment, detail: impl FnOnce() -> String) {
        // Whoever has the lock notes the same, or the next response will.
        let Ok(mut all) = self.0.get_or_init(Box::default).try_lock() else {
            return;
        };
        all.retain(|(kind, at, _)| *kind != harm || now.since(*at) < Duration::from_secs(1));
        if all.iter().all(|(kind, ..)| *kind != harm) {
            all.push((harm, now, detail()));
        }
    }

    /// Problems of the route at present.
    #[must_use]
    pub fn findings(&self, route: &str, cluster: Option<&str>, now: Moment) -> Vec<Finding> {
        let Some(all) = self.0.get() else {
            return Vec::new();
        };
        let all = all.lock().unwrap_or_else(PoisonError::into_inner);
        let present = all
            .iter()
            .filter(|(_, at, _)| now.since(*at).as_secs() < PRESENT.into());
        present
            .map(|(harm, _, detail)| Finding {
                route: Some(route.to_owned()),
                cluster: cluster.map(str::to_owned),
                ..harm.finding(route, detail)
            })
            .collect()
    }
}

impl Harm {
    fn finding(self, route: &str, detail: &str) -> Finding {
        let new =
            |cause, impact, what: &str| Finding::new(cause, route, impact, format!("Route {route} {what}"));
        match self {
            Self::FallbackPage => new("fallback_page", Impact::Refusing, "is serving its fallback page")
                .why(format!("Requests on this route are failing with \"{detail}\"."))
                .does("Responds to those requests with the fallback page.")
                .you("Check that the service is running, and look at its log."),
            Self::LoweredLevel => new(
                LEVEL_LOWERED,
                Impact::Waiting,
                "is not meeting its consistency level",
            )
            .why(format!(
                "Responses to reads carry the consistency label `{detail}`."
            ))
            .does("Serves the data that is available, even though it may be stale.")
            .you("Check that the leader is healthy and that its replicas are replicating."),
            Self::NoFolder => new("no_folder", Impact::Refusing, "cannot read its files")
                .why(format!("The folder {detail}."))
                .does("Responds as if the file did not exist, and tries to open it again on every request.")
                .you(
                    "Check that the folder exists and that the proxy has permission to read it. If it \
                    is a symbolic link, check the link's target.",
                ),
            Self::LinkLeadsOut => new(
                "link_leads_out",
                Impact::Rejecting,
                "refuses to follow a symbolic link",
            )
            .why(format!("In the folder {detail}."))
            .does("Responds as if the file did not exist.")
            .you("If those files are public, add their folder to `files.allow_links_to`."),
            Self::StaleResponse => new(CACHE_STALE, Impact::Waiting, "is serving stale responses")
                .why(format!("The cache cannot refresh them: {detail}."))
                .does("Responds from the cache for as long as the route and the responses allow.")
                .you("Check that the service is running, and look at its log."),
            Self::NothingCached => {
                // The remedy depends on the reason, so the detail has both.
                let (why, you) = detail.split_once('\n').unwrap_or((detail, ""));
                new("cache_unused", Impact::Later, "is hardly using its cache")
                    .why(why)
                    .does("Forwards these requests to the service.")
                    .you(you)
            }
        }
    }
}

/// Problem of requests that hang at these endpoints, although their pages are usually quick.
#[must_use]
pub fn hanging_requests(cluster: &str, count: u32, endpoints: &[&str]) -> Option<Finding> {
    let place = match endpoints {
        _ if count == 0 => return None,
        [] => "for the leader to pass its health check".to_owned(),
        _ => format!(
            "at {}",
            super::words::listed(endpoints.iter().map(|&name| name.to_owned()), ", ")
        ),
    };
    let finding = Finding::new(
        "requests_hang",
        cluster,
        Impact::Waiting,
        format!("Requests to {cluster} are hanging"),
    )
    .why(format!(
        "The proxy has {} waiting far longer than usual {place}.",
        counted(count.into(), "request")
    ))
    .does("Keeps each request open until it times out or its client gives up.")
    .you(
        "Unless these requests are expected to take this long, look in the service for a held lock, an exhausted pool, \
         or a database that is not responding.",
    )
    .command(&["status", cluster]);
    Some(Finding {
        cluster: Some(cluster.to_owned()),
        explained_by: vec![format!("leader/{cluster}"), format!("service/{cluster}")],
        ..finding
    })
}

/// While users of a cluster are affected, none of its problems says that they notice nothing: it may be the cause.
pub fn judge_by_clients(findings: &mut [Finding]) {
    for index in 0..findings.len() {
        let own = &findings[index];
        if own.impact != Impact::Covered || own.cluster.is_none() {
            continue;
        }
        let hurting = (0..findings.len()).filter(|other| {
            findings[*other].cluster == own.cluster && findings[*other].impact <= Impact::Waiting
        });
        let Some(worst) = hurting.min_by_key(|other| findings[*other].impact) else {
            continue;
        };
        if matches!(findings[worst].cause, LEVEL_LOWERED | CACHE_STALE) {
            // No impact says "old data", so the problem is told as a part of that one.
            let (id, why) = (findings[worst].id.clone(), format!(" {}: {}", own.title, own.why));
            findings[worst].why.push_str(&why);
            findings[index].explained_by.push(id);
        } else {
            findings[index].impact = findings[worst].impact;
        }
    }
}
