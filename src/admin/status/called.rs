//! Facts about the pods and outside hosts that a sidecar calls, and about the waits on TCP connections to clusters.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::findings::{Activity, CalledFacts, Hang, RouteFacts, SilenceWatch, judge_called};
use bellwether_core::Moment;
use bellwether_core::status::{EgressNote, Finding, PRESENT};
use bellwether_telemetry::ProcessMetrics;
use bellwether_telemetry::calls::{CallMetrics, WaitTotals};

use super::routes::failures;
use crate::agenda::Agenda;

/// Number of TCP clients that must have given up on a silent server. A single one may just have been stopped.
const LEAST_GIVEN_UP: u64 = 2;
/// Number of connections that it must have dropped, and the time over which. A scanner that visits an idle port causes one burst.
const LEAST_DROPPED: (u64, Duration) = (5, Duration::from_secs(3));

/// What is remembered from one second to the next, by the name of what is called and whether it speaks HTTP.
#[derive(Debug, Default)]
pub(super) struct CalledWatches(BTreeMap<(String, bool), Watch>);

#[derive(Debug, Default)]
struct Watch {
    silence: SilenceWatch,
    waits: Option<WaitTotals>,
    /// The last number of hanging requests, and its time.
    hanging: (u32, Moment),
    drops: Option<Drops>,
    /// The time of the last response on a TCP connection, and the totals then.
    responded: Option<(Moment, WaitTotals)>,
}

/// Connections that a server has ended without sending anything, since its last response to anybody.
#[derive(Debug, Clone, Copy)]
struct Drops {
    count: u64,
    first: Moment,
    last: Moment,
}

impl CalledWatches {
    /// The silence of a cluster that used to respond on TCP connections, and whose clients have tried in vain since. That alone
    /// proves nothing, but it does mean that accepting their connections is no sign of health.
    pub(super) fn silence_of(&self, cluster: &str, now: Moment) -> Option<Hang> {
        let watch = self.0.get(&(cluster.to_owned(), false))?;
        let ((since, then), waits) = (watch.responded?, watch.waits?);
        let has_tried = waits.waiting > 0 || waits.begun > then.begun || waits.dropped > then.dropped;
        (has_tried && now.since(since).as_secs() >= u64::from(PRESENT)).then(|| Hang {
            since,
            length: now.since(since),
            waiting: waits.waiting,
            given_up: waits.given_up.saturating_sub(then.given_up),
        })
    }

    /// Samples the counters, and adds the problems to `findings`. To be called once a second. Returns the calls that have just
    /// failed, which the journal needs in order to open a problem and count its damage.
    pub(super) fn add_to(
        &mut self,
        findings: &mut Vec<Finding>,
        process: &ProcessMetrics,
        agenda: &Agenda,
        now: Moment,
    ) -> Vec<RouteFacts> {
        let mut failed = Vec::new();
        let mut before = std::mem::take(&mut self.0);
        for (key, metrics) in process.called_targets() {
            let id = (key.to_string(), key.is_http);
            let mut watch = before.remove(&id).unwrap_or_default();
            let counts = metrics.sample();
            let is_present = |note: &EgressNote| match note {
                EgressNote::Denied(_) => counts.rejected > 0,
                EgressNote::WouldBeDenied(_) => counts.requests > 0 || metrics.open_connections() > 0,
            };
            let facts = CalledFacts {
                calls: RouteFacts {
                    name: id.0.clone(),
                    is_listener: !key.is_http,
                    ..failures(&metrics.recent, counts)
                },
                hang: watch.observe(&metrics, key.is_http, now),
                hanging: watch.hanging(&metrics, now),
                dropped: watch.dropped(),
                egress: metrics.egress().filter(is_present),
            };
            let found = judge_called(&facts);
            if let Some(route) = metrics.failed_route().filter(|_| !found.is_empty()) {
                // A route to original destinations cannot tell which of them fails, and this finding can.
                let own = format!("route/{route}");
                for of_route in findings.iter_mut().filter(|finding| finding.id == own) {
                    of_route
                        .explained_by
                        .extend(found.iter().map(|finding| finding.id.clone()));
                }
            }
            findings.extend(found);
            failed.extend((facts.calls.newly_failed > 0).then_some(facts.calls));
            self.0.insert(id, watch);
        }
        for cluster in agenda.clusters() {
            let Some(metrics) = cluster.metrics.calls() else {
                continue;
            };
            let id = (cluster.name.to_string(), false);
            let mut watch = before.remove(&id).unwrap_or_default();
            let mut facts = CalledFacts::default();
            facts.calls.name.clone_from(&id.0);
            facts.hang = watch.observe(metrics, false, now);
            facts.dropped = watch.dropped();
            findings.extend(judge_called(&facts).into_iter().map(|finding| Finding {
                cluster: Some(id.0.clone()),
                explained_by: vec![format!("service/{}", id.0), format!("leader/{}", id.0)],
                ..finding
            }));
            self.0.insert(id, watch);
        }
        failed
    }
}

impl Watch {
    fn observe(&mut self, metrics: &CallMetrics, is_http: bool, now: Moment) -> Option<Hang> {
        let waits = metrics.waits();
        let before = self.waits.replace(waits).unwrap_or(waits);
        let arrived = waits.begun.saturating_sub(before.begun);
        let mut activity = Activity {
            has_responded: waits.responded > before.responded,
            arrived,
            waiting: waits.waiting,
            has_old_request: waits.waiting > arrived,
            given_up: waits.given_up.saturating_sub(before.given_up),
        };
        if !is_http {
            // A server that has never responded may be one that only receives, such as a collector of logs.
            if waits.responded == 0 {
                return None;
            }
            if activity.has_responded || self.responded.is_none() {
                self.responded = Some((now, waits));
            }
            let dropped = waits.dropped.saturating_sub(before.dropped);
            self.note_drops(dropped, activity.has_responded, now);
            activity.has_responded |= waits.signs_of_life > before.signs_of_life;
            // Idle connections whose last message was an acknowledgement are closed too, but then nobody tries again.
            if arrived == 0 {
                activity.given_up = 0;
            }
        }
        // Idle workers wait for their next job in blocking reads, so on a TCP port only clients that give up show a hang.
        let hang = self.silence.observe(activity, now);
        hang.filter(|hang| is_http || hang.given_up >= LEAST_GIVEN_UP)
    }

    fn note_drops(&mut self, new: u64, has_responded: bool, now: Moment) {
        let is_present = |drops: &Drops| now.since(drops.last) < Duration::from_secs(PRESENT.into());
        let earlier = self.drops.filter(is_present);
        self.drops = match new {
            _ if has_responded => None,
            0 => earlier,
            _ => Some(Drops {
                count: new + earlier.map_or(0, |drops| drops.count),
                first: earlier.map_or(now, |drops| drops.first),
                last: now,
            }),
        };
    }

    /// The number of connections that the server has dropped in a row, if they are enough to show that it is broken.
    fn dropped(&self) -> Option<u64> {
        let ((least, time), drops) = (LEAST_DROPPED, self.drops?);
        (drops.count >= least && drops.last.since(drops.first) >= time).then_some(drops.count)
    }

    /// A request reports only once that it hangs, so that counts for as long as any other event.
    fn hanging(&mut self, metrics: &CallMetrics, now: Moment) -> u32 {
        if let count @ 1.. = metrics.take_hanging() {
            self.hanging = (count, now);
        }
        let (count, at) = self.hanging;
        let is_present = now.since(at) < Duration::from_secs(PRESENT.into());
        if is_present && self.waits.is_some_and(|waits| waits.waiting > 0) {
            count
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::calls::{CallKey, CallTarget, WaitEnd};
    use bellwether_telemetry::{Recorder, RecorderSettings};

    use super::*;

    /// The function gives the waits that begin in each second, and those that are given up.
    fn is_ever_hang(has_responded: bool, second: fn(u64) -> (u64, u64)) -> bool {
        let key = CallKey {
            target: CallTarget::Outside("db.example".into()),
            port: 1,
            is_http: false,
        };
        let metrics = Recorder::new(RecorderSettings::default()).process().calls_to(key);
        if has_responded {
            metrics.begin_wait();
            metrics.end_wait(WaitEnd::Responded(Duration::ZERO));
        }
        let mut watch = Watch::default();
        (0..20).any(|number| {
            let (begun, given_up) = second(number);
            (0..begun).for_each(|_| metrics.begin_wait());
            (0..given_up).for_each(|_| metrics.end_wait(WaitEnd::GivenUp));
            watch
                .observe(
                    &metrics,
                    false,
                    Moment::ZERO.plus(Duration::from_secs(100 + number)),
                )
                .is_some()
        })
    }

    #[test]
    fn a_tcp_server_is_broken_only_if_it_keeps_dropping_connections_and_responds_to_nobody() {
        let seconds_broken = |second: fn(u64) -> (u64, bool)| {
            let mut watch = Watch::default();
            let is_broken = |number: &u64| {
                let (new, has_responded) = second(*number);
                watch.note_drops(
                    new,
                    has_responded,
                    Moment::ZERO.plus(Duration::from_secs(*number)),
                );
                watch.dropped().is_some()
            };
            Vec::from_iter((0..30).filter(is_broken))
        };
        assert_eq!(seconds_broken(|second| (2, second >= 6)), [3, 4, 5]);
        assert_eq!(seconds_broken(|_| (9, true)), [0; 0], "other clients are served");
        let scanner = |second| (if second % 12 < 2 { 20 } else { 0 }, false);
        assert_eq!(seconds_broken(scanner), [0; 0]);
    }

    #[test]
    fn a_tcp_server_hangs_only_if_it_used_to_respond_and_clients_keep_trying() {
        let timeouts = |second| (5, if second < 2 { 0 } else { 5 });
        assert!(is_ever_hang(true, timeouts));
        assert!(!is_ever_hang(false, timeouts), "a collector of logs");
        let idle_pool = |second| if second == 0 { (30, 0) } else { (0, 1) };
        assert!(!is_ever_hang(true, idle_pool));
        let blocking_reads = |second| (u64::from(second < 8), 0);
        assert!(!is_ever_hang(true, blocking_reads));
    }
}
