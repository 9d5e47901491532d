//! What the ready pods of each Gateway have loaded.
//!
//! A pod that has just become ready, or whose controller has just been replaced, gets some time to report. So neither changes
//! the status of a Gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_translate::{Name, Proxies, Stamp};
use tokio::time::Instant;

use crate::protocol::Outcome;

/// Longer than a pod needs to give up on a replica that has vanished.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Report {
    /// Its UID.
    pub(super) pod: String,
    pub(super) stamp: Stamp,
    pub(super) outcome: Outcome,
}

#[derive(Debug)]
struct Pod {
    /// When it last reported, or else when it was first seen ready.
    seen: Instant,
    report: Option<Proxies>,
}

#[derive(Debug, Default)]
pub(super) struct Pods(BTreeMap<String, Pod>);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) proxies: BTreeMap<Name, Proxies>,
    /// Gateways with ready pods of which none has reported yet.
    pub(super) undecided: BTreeSet<Name>,
}

impl Pods {
    pub(super) fn record(&mut self, report: Report) {
        let proxies = match report.outcome {
            Outcome::Loaded => Proxies::Confirmed(report.stamp),
            Outcome::Refused(text) => Proxies::Refused(text),
        };
        self.0.insert(
            report.pod,
            Pod {
                seen: Instant::now(),
                report: Some(proxies),
            },
        );
    }

    /// `gateways` has the latest stamp of each, and the UIDs of its ready pods.
    pub(super) fn summarize<'a>(
        &mut self,
        gateways: impl Iterator<Item = (&'a Name, Stamp, Vec<&'a str>)>,
    ) -> Summary {
        let now = Instant::now();
        let mut summary = Summary::default();
        let mut all_ready = BTreeSet::new();
        for (gateway, latest, ready) in gateways {
            let reports = ready.iter().filter_map(|uid| {
                let pod = self.0.entry((*uid).to_owned()).or_insert(Pod {
                    seen: now,
                    report: None,
                });
                let silent = (now - pod.seen > GRACE).then(|| Proxies::Confirmed(Stamp::default()));
                silent.or_else(|| pod.report.clone())
            });
            let worst = reports.max_by_key(|report| match report {
                Proxies::Confirmed(stamp) => u8::from(*stamp != latest),
                Proxies::Refused(_) => 2,
            });
            if let Some(worst) = worst {
                summary.proxies.insert(gateway.clone(), worst);
            } else if !ready.is_empty() {
                summary.undecided.insert(gateway.clone());
            }
            all_ready.extend(ready);
        }
        self.0
            .retain(|uid, pod| all_ready.contains(uid.as_str()) || now - pod.seen <= GRACE);
        summary
    }
}
