//! The last fifteen minutes of each edge, and the outside hosts that each workload has called. Pure.
//!
//! Each replica records the reports that it receives, so an edge outlives its pods. Periods begin at fixed times of day, which lets
//! the records of several replicas be added up. A report covers ten seconds, but reports come at any pace, so its rates are weighted
//! by the time since the same pod's previous one.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_remote::link::traffic::{Outbound, Protocol, TrafficReport, Verdict};
use serde::{Deserialize, Serialize};

use super::merge::{is_outside_host, judged_calls};

const PERIOD: u64 = 30;
const PERIODS: usize = 30;
/// Greatest number of edges, of one workload and of all. An edge takes under a kilobyte unless its names are very long.
const MAX_EDGES: (usize, usize) = (256, 64_000);
/// The same for the ports of outside hosts.
const MAX_OUTSIDE: (usize, usize) = (512, 32_000);
/// For how long a host is remembered after the last report that had it. It covers a nightly Job.
const OUTSIDE_KEPT: u64 = 25 * 3600;
/// Greatest number of edges in one response.
const MAX_SHOWN: usize = 2000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct EdgeKey {
    to: Box<str>,
    via: Option<Box<str>>,
    port: u16,
    is_http: bool,
}

/// The calls of one period.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Period {
    /// Periods since 1970.
    number: u32,
    /// On a TCP port, its exchanges count too.
    calls: f32,
    unsuccessful: f32,
    responses: f32,
    /// The sum over the responses of the p95 in their report.
    p95_ms: f32,
    is_failing: bool,
}

impl Period {
    fn add(&mut self, other: &Self) {
        if self.number < other.number {
            *self = *other;
        } else if self.number == other.number {
            self.calls += other.calls;
            self.unsuccessful += other.unsuccessful;
            self.responses += other.responses;
            self.p95_ms += other.p95_ms;
            self.is_failing |= other.is_failing;
        }
    }
}

/// Each period has the place that its number gives it.
type Ring = Box<[Period; PERIODS]>;

/// Values by workload and key, with limits on their numbers.
#[derive(Debug)]
struct Bounded<K, V> {
    by_workload: BTreeMap<Box<str>, BTreeMap<K, V>>,
    len: usize,
}

impl<K, V> Default for Bounded<K, V> {
    fn default() -> Self {
        Self {
            by_workload: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<K: Ord, V: Default> Bounded<K, V> {
    /// None if the key is new and there is no room.
    fn entry(&mut self, workload: &str, key: K, (of_one, of_all): (usize, usize)) -> Option<&mut V> {
        let own = self.by_workload.get(workload);
        if !own.is_some_and(|own| own.contains_key(&key)) {
            if self.len >= of_all || own.is_some_and(|own| own.len() >= of_one) {
                return None;
            }
            self.len += 1;
        }
        Some(
            self.by_workload
                .entry(workload.into())
                .or_default()
                .entry(key)
                .or_default(),
        )
    }

    fn retain(&mut self, is_kept: impl Fn(&V) -> bool) {
        self.by_workload.retain(|_, own| {
            own.retain(|_, value| is_kept(value));
            !own.is_empty()
        });
        self.len = self.by_workload.values().map(BTreeMap::len).sum();
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &K, &V)> {
        let all = self.by_workload.iter();
        all.flat_map(|(workload, own)| own.iter().map(move |(key, value)| (&**workload, key, value)))
    }
}

/// What one replica has recorded.
#[derive(Debug, Default)]
pub(crate) struct History {
    edges: Bounded<EdgeKey, Ring>,
    /// The second of the last report, by host and port.
    outside: Bounded<(Box<str>, u16), u64>,
    /// The last period in which something found no room.
    full_at: Option<u32>,
}

/// A part of a [`History`], in the form in which replicas exchange it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Recorded {
    edges: Vec<(String, EdgeKey, Vec<Period>)>,
    outside: Vec<OutsideCall>,
    pub(crate) is_incomplete: bool,
}

/// A port of an outside host that a workload has called.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OutsideCall {
    /// `NAMESPACE/WORKLOAD`
    pub(crate) from: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The recent past of the [`super::Call`] with the same first five fields, which may have ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EdgeHistory {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) via: Option<String>,
    pub(crate) port: u16,
    pub(crate) protocol: Protocol,
    /// The periods that had calls or trouble, the oldest first.
    pub(crate) points: Vec<Point>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Point {
    /// The start of the period, in seconds since 1970.
    pub(crate) time: u64,
    pub(crate) calls_per_second: f64,
    pub(crate) success_rate: Option<f64>,
    pub(crate) p95_ms: Option<f64>,
    pub(crate) failing: bool,
}

const fn period_at(now: Duration) -> u32 {
    (now.as_secs() / PERIOD) as u32
}

const fn is_recent(period: &Period, now: Duration) -> bool {
    period.number as usize + PERIODS > period_at(now) as usize
}

impl History {
    /// Records a report that has come `elapsed` after the pod's previous one. `target` names what a row has called, if that exists.
    pub(crate) fn record(
        &mut self,
        workload: &str,
        report: &TrafficReport,
        target: impl Fn(&Outbound) -> Option<String>,
        elapsed: Duration,
        now: Duration,
    ) {
        let number = period_at(now);
        // A gap in the reports must not be filled with the traffic of their last ten seconds.
        let weight = (elapsed.as_secs_f64() / report.seconds.max(1.0)).min(1.5) as f32;
        for row in &report.outbound {
            let recent = &row.activity.recent;
            let (calls, unsuccessful) = judged_calls(row, &recent.outcomes);
            let is_failing = row.verdict == Verdict::Failing;
            let Some(to) = target(row).filter(|_| calls > 0 || is_failing) else {
                continue;
            };
            let key = EdgeKey {
                to: to.into(),
                via: row.via.as_deref().map(Box::from),
                port: row.port,
                is_http: row.protocol == Protocol::Http,
            };
            let Some(ring) = self.edges.entry(workload, key, MAX_EDGES) else {
                self.full_at = Some(number);
                continue;
            };
            let responses = recent.latency.count() as f32 * weight;
            ring[number as usize % PERIODS].add(&Period {
                number,
                calls: calls as f32 * weight,
                unsuccessful: unsuccessful as f32 * weight,
                responses,
                p95_ms: recent.latency.quantile(0.95).unwrap_or(0.0) as f32 * responses,
                is_failing,
            });
        }
        for (host, port) in report.outside.iter().filter(|(host, _)| is_outside_host(host)) {
            match self
                .outside
                .entry(workload, (host.as_str().into(), *port), MAX_OUTSIDE)
            {
                Some(seen) => *seen = now.as_secs(),
                None => self.full_at = Some(number),
            }
        }
    }

    pub(crate) fn forget_old(&mut self, now: Duration) {
        self.edges
            .retain(|ring| ring.iter().any(|period| is_recent(period, now)));
        self.outside.retain(|seen| seen + OUTSIDE_KEPT > now.as_secs());
        self.full_at
            .take_if(|number| *number as usize + PERIODS <= period_at(now) as usize);
    }

    /// The part for a namespace, or for all if that is empty. Failing edges of other namespaces are included, because the cause of
    /// an incident may be among them.
    pub(crate) fn part(&self, namespace: &str, now: Duration) -> Recorded {
        let is_in = |name: &str| {
            namespace.is_empty() || name.split_once('/').is_some_and(|(own, _)| own == namespace)
        };
        let recent =
            |ring: &Ring| Vec::from_iter(ring.iter().copied().filter(|period| is_recent(period, now)));
        let mut wanted = Vec::new();
        for (from, key, ring) in self.edges.iter() {
            let has_failed = ring
                .iter()
                .any(|period| period.is_failing && is_recent(period, now));
            let is_own = is_in(from) || is_in(&key.to);
            if is_own || has_failed {
                wanted.push(((!is_own, !has_failed), from, key, ring));
            }
        }
        wanted.sort_by_key(|(rank, ..)| *rank);
        let outside = self.outside.iter().filter(|(from, ..)| is_in(from));
        Recorded {
            is_incomplete: self.full_at.is_some()
                || wanted.get(MAX_SHOWN).is_some_and(|((is_other, _), ..)| !is_other),
            edges: (wanted.into_iter().take(MAX_SHOWN))
                .map(|(_, from, key, ring)| (from.to_owned(), key.clone(), recent(ring)))
                .collect(),
            outside: outside
                .map(|(from, (host, port), _)| OutsideCall {
                    from: from.to_owned(),
                    host: host.to_string(),
                    port: *port,
                })
                .collect(),
        }
    }
}

impl Recorded {
    /// Adds the part of another replica.
    pub(crate) fn extend(&mut self, other: Self) {
        self.edges.extend(other.edges);
        self.outside.extend(other.outside);
        self.is_incomplete |= other.is_incomplete;
    }

    pub(crate) fn outside(&self) -> Vec<OutsideCall> {
        let mut calls = self.outside.clone();
        calls.sort();
        calls.dedup();
        calls
    }

    pub(crate) fn edges(&self, now: Duration) -> Vec<EdgeHistory> {
        let mut sums = BTreeMap::<_, BTreeMap<u32, Period>>::new();
        for (from, key, periods) in &self.edges {
            let sum = sums.entry((from, key)).or_default();
            for period in periods {
                sum.entry(period.number).or_default().add(period);
            }
        }
        let rounded = |value: f32| (f64::from(value) * 1e3).round() / 1e3;
        let point = |period: &Period| {
            let time = u64::from(period.number) * PERIOD;
            // Reports come every ten seconds, so a younger period would show a rate that is too high.
            let seconds = now.as_secs().saturating_sub(time).clamp(10, PERIOD);
            Point {
                time,
                calls_per_second: rounded(period.calls / seconds as f32),
                success_rate: (period.calls > 0.0).then(|| rounded(1.0 - period.unsuccessful / period.calls)),
                p95_ms: (period.responses > 0.0).then(|| rounded(period.p95_ms / period.responses)),
                failing: period.is_failing,
            }
        };
        let edges = sums.into_iter().map(|((from, key), periods)| EdgeHistory {
            from: from.clone(),
            to: key.to.to_string(),
            via: key.via.as_deref().map(str::to_owned),
            port: key.port,
            protocol: if key.is_http {
                Protocol::Http
            } else {
                Protocol::Tcp
            },
            points: periods.values().map(point).collect(),
        });
        edges.collect()
    }
}

impl EdgeHistory {
    /// Its points in the places of the last fifteen minutes.
    pub(super) fn timeline(&self, now: Duration) -> [Option<&Point>; PERIODS] {
        let first = (u64::from(period_at(now)) + 1).saturating_sub(PERIODS as u64);
        std::array::from_fn(|index| {
            self.points
                .iter()
                .find(|point| point.time / PERIOD == first + index as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const START: Duration = Duration::from_secs(3_000_000);

    fn report(service: &str, failed: u64, millis: u32) -> TrafficReport {
        let recent = json!({ "outcomes": { "requests": 100, "failed": failed }, "latency": [[millis * 1000, millis * 1000, 100]] });
        let verdict = if failed > 0 { "failing" } else { "fine" };
        let row = json!({ "service": service, "activity": { "recent": recent }, "verdict": verdict });
        let outside = json!([["a.example", 443], ["<b>", 1]]);
        serde_json::from_value(json!({ "seconds": 10, "outbound": [row], "outside": outside })).unwrap()
    }

    fn record(history: &mut History, workload: &str, report: &TrafficReport, elapsed: u64, second: u64) {
        let now = START + Duration::from_secs(second);
        history.record(
            workload,
            report,
            |row| Some(row.service.clone()),
            Duration::from_secs(elapsed),
            now,
        );
    }

    #[test]
    fn replicas_add_up_to_a_history_that_shows_when_a_change_began() {
        let mut replicas = [History::default(), History::default()];
        for (replica, pace) in replicas.iter_mut().zip([10, 2]) {
            for second in (0..1200).step_by(pace) {
                let report = if second < 900 {
                    report("shop/db", 0, 15)
                } else {
                    report("shop/db", 50, 3000)
                };
                record(replica, "shop/web", &report, pace as u64, second);
            }
        }
        let now = START + Duration::from_secs(1199);
        let mut both = replicas[0].part("shop", now);
        both.extend(replicas[1].part("shop", now));
        let points = &both.edges(now)[0].points;
        let shown = |point: &Point| {
            (
                point.calls_per_second.round(),
                point.success_rate,
                point.p95_ms.map(f64::round),
                point.failing,
            )
        };
        assert_eq!(points.len(), 30);
        assert_eq!(shown(&points[19]), (20.0, Some(1.0), Some(15.0), false));
        assert_eq!(shown(&points[20]), (20.0, Some(0.5), Some(3000.0), true));
        assert_eq!(points[20].time, START.as_secs() + 900);
        assert_eq!(
            Vec::from_iter(both.outside().into_iter().map(|call| call.host)),
            ["a.example"]
        );
    }

    #[test]
    fn an_edge_outlives_its_pod_by_fifteen_minutes() {
        let mut history = History::default();
        record(&mut history, "shop/job", &report("shop/db", 0, 1), 10, 0);
        for (second, edges) in [(890, 1), (900, 0)] {
            let now = START + Duration::from_secs(second);
            history.forget_old(now);
            let part = history.part("shop", now);
            assert_eq!((part.edges.len(), part.outside.len()), (edges, 1));
            assert!(history.part("other", now).edges.is_empty());
        }
    }

    #[test]
    fn one_workload_cannot_take_the_room_of_the_others() {
        let mut history = History::default();
        for number in 0..1000 {
            record(
                &mut history,
                "shop/crawler",
                &report(&format!("host-{number}.example"), 0, 1),
                10,
                0,
            );
        }
        record(&mut history, "shop/web", &report("shop/db", 0, 1), 10, 0);
        let part = history.part("", START);
        assert_eq!((part.edges.len(), part.is_incomplete), (MAX_EDGES.0 + 1, true));
    }
}
