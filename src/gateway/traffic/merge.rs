//! Adds up the reports of sidecars, by calling workload and by Service. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_remote::link::traffic::{
    Addressed, EgressState, Latency, Outbound, Outcomes, Pace, Protocol, TrafficReport, Verdict,
    is_often_rejected,
};
use bellwether_translate::Name;

use super::cause::{self, Evidence};
use super::{Call, Cause, Figures, Kind, Problem, Service, Traffic};

/// Greatest number of problems that are shown for a Service.
const MAX_PROBLEMS: usize = 6;
/// A caller that was served within this time shows that a policy does not refuse everybody.
const SERVED_SECONDS: u64 = 60;
/// For how long a row is shown after its last call.
const IDLE_SECONDS: u64 = 300;

/// A report, with the identity that the controller has verified for its pod.
pub(crate) struct Sidecar<'a> {
    pub(crate) pod: &'a Name,
    /// `NAMESPACE/ACCOUNT`
    pub(crate) account: String,
    /// `NAMESPACE/WORKLOAD`
    pub(crate) workload: String,
    pub(crate) is_gateway: bool,
    pub(crate) report: &'a TrafficReport,
}

/// True for what a sidecar may report as an outside host. It has no slash, so it cannot pass for a Service.
pub(crate) fn is_outside_host(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.:".contains(&byte);
    name == "(other)" || (!name.is_empty() && name.bytes().all(is_plain))
}

/// The number of calls from which a success rate is made, and of those that did not succeed. A pooled TCP connection carries many
/// exchanges, and one that is given up must not outweigh them.
pub(super) fn judged_calls(row: &Outbound, recent: &Outcomes) -> (u64, u64) {
    if row.protocol == Protocol::Http {
        return (recent.requests, recent.unsuccessful());
    }
    let unsuccessful = [recent.failed, recent.denied, recent.cancelled]
        .into_iter()
        .fold(0, u64::saturating_add);
    let exchanges = row.activity.recent.latency.count().saturating_add(unsuccessful);
    (recent.requests.max(exchanges), unsuccessful)
}

/// True if the pod fails requests of callers that have no sidecar to report them.
pub(crate) fn fails_unmeshed_callers(report: &TrafficReport) -> bool {
    let mut plain = report.inbound.iter().filter(|row| row.peer == "plain");
    plain.any(|row| row.activity.current().failed > 0)
}

/// A Service or workload, as the API server describes it.
#[derive(Default)]
pub(crate) struct Target {
    pub(crate) kind: Kind,
    pub(crate) ready_pods: usize,
    pub(crate) backends: BTreeMap<Name, Backend>,
}

/// A pod of a Service, whether it is ready or not.
pub(crate) struct Backend {
    /// `NAMESPACE/WORKLOAD`
    pub(crate) workload: String,
    /// Each port of the Service, with the container's port to which it leads.
    pub(crate) ports: Vec<(u16, u16)>,
}

/// What the pods of a Service say about one of its ports.
#[derive(Default)]
struct ServedPort<'a> {
    /// By account: its current calls, and the last known ones.
    callers: BTreeMap<&'a str, (Outcomes, Outcomes)>,
    /// The current calls of those without a sidecar, and the number of the others.
    unmeshed: Outcomes,
    meshed_calls: u64,
    serves_somebody: bool,
    is_overloaded: bool,
}

impl<'a> ServedPort<'a> {
    fn add(&mut self, report: &'a TrafficReport, own_port: u16) {
        self.is_overloaded |= report.overloaded_ports.contains(&own_port);
        for row in report.inbound.iter().filter(|row| row.port == own_port) {
            let latest = row.activity.latest();
            self.serves_somebody |=
                row.activity.idle_seconds < SERVED_SECONDS && latest.denied <= latest.requests / 2;
            let current = row.activity.current();
            if row.peer == "plain" {
                self.unmeshed.merge(&current);
            } else {
                self.meshed_calls = self.meshed_calls.saturating_add(current.requests);
            }
            // Refusing a caller without a certificate is what strict mode and policies are for.
            if row.peer != "plain" && latest.denied > 0 {
                let sums = self.callers.entry(&row.peer).or_default();
                sums.0.merge(&current);
                sums.1.merge(&latest);
            }
        }
    }

    fn refuses_everybody(&self) -> bool {
        let mut all = Outcomes::default();
        self.callers.values().for_each(|(current, _)| all.merge(current));
        !self.serves_somebody && is_often_rejected(all.denied, all.requests)
    }

    /// An ingress controller, for example, sends no reports, so only the called pods can tell. Beside meshed callers, whose
    /// `status` knows better, the others are often just health checks of a load balancer.
    const fn fails_unmeshed(&self) -> bool {
        self.meshed_calls == 0 && is_often_rejected(self.unmeshed.failed, self.unmeshed.requests)
    }

    /// A caller sees only a 403 or a reset. These count as denied if the called sidecars confirm that they have denied its account.
    fn confirm_denials(&self, account: &str, row: &Outbound, mut seen: Outcomes) -> Outcomes {
        let denied = self.callers.get(account).map_or(0, |(_, latest)| latest.denied);
        let is_confirmed = |count: u64| denied >= count.div_ceil(2);
        if !is_confirmed(seen.denied) {
            seen.denied = 0;
        }
        if row.protocol == Protocol::Tcp && denied > 0 {
            seen.denied = std::mem::take(&mut seen.failed);
            seen.unreachable = 0;
        }
        seen
    }
}

/// Rates per second. Pods have windows of different lengths, so their counts cannot be added up first.
#[derive(Default)]
struct Rates {
    requests: f64,
    judged: f64,
    unsuccessful: f64,
    responses: f64,
    abandoned: f64,
    retries: f64,
    refusals: f64,
    /// Those of endpoints whose zone is known, and the part of them that has crossed zones.
    attempts: (f64, f64),
    bytes: (f64, f64),
    latency: Latency,
}

impl Rates {
    fn add(&mut self, row: &Outbound, recent: &Outcomes, seconds: f64) {
        let rate = |count: u64| count as f64 / seconds.max(1.0);
        let refusals = [recent.denied, recent.limited, recent.shed, recent.breaker_open];
        self.requests += rate(recent.requests);
        let (judged, unsuccessful) = judged_calls(row, recent);
        self.judged += rate(judged);
        self.unsuccessful += rate(unsuccessful);
        self.responses += rate(row.activity.recent.latency.count());
        self.abandoned += rate(recent.cancelled);
        self.retries += rate(row.activity.recent.retries);
        self.refusals += refusals.into_iter().map(rate).sum::<f64>();
        let zones = row.activity.recent.zones;
        self.attempts.0 += rate(zones.attempts);
        self.attempts.1 += rate(zones.crossing_attempts.min(zones.attempts));
        self.bytes.0 += rate(zones.bytes);
        self.bytes.1 += rate(zones.crossing_bytes.min(zones.bytes));
        self.latency.merge(&row.activity.recent.latency);
    }

    fn figures(&self) -> Figures {
        let rounded = |value: f64| (value * 1e4).round() / 1e4;
        let quantile = |share| self.latency.quantile(share).map(rounded);
        let share = |(all, part): (f64, f64)| (all > 0.0).then(|| rounded(part / all));
        Figures {
            requests_per_second: rounded(self.requests),
            success_rate: (self.judged > 0.0)
                .then(|| rounded((1.0 - self.unsuccessful / self.judged).max(0.0))),
            failures_per_second: rounded(self.unsuccessful),
            p50_ms: quantile(0.5),
            p95_ms: quantile(0.95),
            p99_ms: quantile(0.99),
            retries_per_second: rounded(self.retries),
            refusals_per_second: rounded(self.refusals),
            responses_per_second: rounded(self.responses),
            abandoned_per_second: rounded(self.abandoned),
            cross_zone_requests: share(self.attempts),
            cross_zone_bytes: share(self.bytes),
        }
    }
}

/// The calling workload, the port, and the Service that has routed the calls here.
type CallKey<'a> = (&'a str, u16, Option<&'a str>);

/// A Service while the reports are added up.
struct ServiceSum<'a> {
    service: Service,
    ports: BTreeMap<u16, ServedPort<'a>>,
    /// The port of the Service for each port of its containers.
    service_ports: BTreeMap<u16, u16>,
    rates: Rates,
    calls: BTreeMap<CallKey<'a>, (Call, Rates, Evidence)>,
}

impl<'a> ServiceSum<'a> {
    /// Begins with what the Service's own pods say.
    fn new(name: &str, target: &Target, sidecars: &BTreeMap<&Name, &Sidecar<'a>>) -> Self {
        let mut service = Service {
            name: name.to_owned(),
            kind: target.kind,
            ready_pods: target.ready_pods,
            ..Service::default()
        };
        let mut ports = BTreeMap::<u16, ServedPort<'_>>::new();
        let mut service_ports = BTreeMap::new();
        for (pod, backend) in &target.backends {
            service_ports.extend(backend.ports.iter().map(|(port, own_port)| (*own_port, *port)));
            service.workloads.insert(backend.workload.clone());
            let Some(sidecar) = sidecars.get(pod) else {
                continue;
            };
            for (port, own_port) in &backend.ports {
                ports.entry(*port).or_default().add(sidecar.report, *own_port);
            }
            add_problems(&mut service.problems, sidecar, None);
        }
        // The other half is for what its callers say.
        service.problems.truncate(MAX_PROBLEMS / 2);
        let callers = ports.values().flat_map(|port| &port.callers);
        service.refused_callers = callers
            .filter(|(_, (_, latest))| is_often_rejected(latest.denied, latest.requests))
            .map(|(account, _)| (*account).to_owned())
            .collect();
        // The clients of a Gateway report nothing, so its outage would otherwise look like a quiet hour.
        if target.kind == Kind::Gateway && target.ready_pods == 0 {
            service.trouble = Some(Cause::NoPods);
        } else if ports.values().any(ServedPort::refuses_everybody) {
            service.trouble = Some(Cause::Refused);
        } else if ports.values().any(|port| port.is_overloaded) {
            service.trouble = Some(Cause::Overloaded);
        } else if ports.values().any(ServedPort::fails_unmeshed) {
            service.trouble = Some(Cause::Errors);
        }
        Self {
            service,
            ports,
            service_ports,
            rates: Rates::default(),
            calls: BTreeMap::new(),
        }
    }

    fn add(&mut self, caller: &'a Sidecar<'_>, row: &'a Outbound) {
        let lacks_pods = matches!(self.service.kind, Kind::Service | Kind::Gateway)
            && self.service.ready_pods == 0
            && !row.is_rerouted;
        // A sidecar goes on reporting the pods that it has called, in case they have all gone. Otherwise the row is of no interest.
        if row.activity.idle_seconds >= IDLE_SECONDS
            && row.addressed == Addressed::PodOfService
            && !lacks_pods
        {
            return;
        }
        let number = match row.addressed {
            Addressed::PodOfService => self.service_ports.get(&row.port).copied().unwrap_or(row.port),
            Addressed::Service | Addressed::Pod | Addressed::Outside => row.port,
        };
        let port = self.ports.entry(number).or_default();
        let confirmed = |seen| match row.addressed {
            Addressed::Outside => seen,
            Addressed::Service | Addressed::PodOfService | Addressed::Pod => {
                port.confirm_denials(&caller.account, row, seen)
            }
        };
        let recent = confirmed(row.activity.recent.outcomes);
        let (call, rates, evidence) = self
            .calls
            .entry((&caller.workload, row.port, row.via.as_deref()))
            .or_default();
        self.rates.add(row, &recent, caller.report.seconds);
        rates.add(row, &recent, caller.report.seconds);
        call.from_gateway = caller.is_gateway;
        call.protocol = row.protocol;
        call.open_breakers = call.open_breakers.saturating_add(row.open_breakers);
        // Each calling pod ejects the same endpoints for itself.
        call.ejected_endpoints = call.ejected_endpoints.max(row.ejected_endpoints);
        call.egress = call.egress.into_iter().chain(row.egress).min();
        let current = confirmed(row.activity.current());
        evidence.current.merge(&current);
        evidence.latest.merge(&confirmed(row.activity.latest()));
        evidence.pace = match port.is_overloaded {
            true => Pace::Overloaded,
            false => evidence.pace.min(row.pace),
        };
        evidence.verdict = evidence.verdict.min(match port.is_overloaded {
            true => Verdict::Failing,
            false => row.verdict,
        });
        evidence.is_denied |= row.egress == Some(EgressState::Denied) && current.denied > 0;
        evidence.waiting = evidence.waiting.saturating_add(row.waiting);
        evidence.lacks_pods |= lacks_pods;
        evidence.is_by_address |= row.addressed == Addressed::PodOfService;
        add_problems(&mut self.service.problems, caller, Some(&row.service));
    }
}

/// Adds a pod's problems about a called Service, or about itself. One pod speaks for all that have the same kind of problem.
fn add_problems(problems: &mut Vec<Problem>, sidecar: &Sidecar<'_>, about: Option<&str>) {
    for (service, status) in &sidecar.report.problems {
        let is_known = problems.iter().any(|known| known.status.cause == status.cause);
        if service.as_deref() == about && !is_known && problems.len() < MAX_PROBLEMS {
            problems.push(Problem {
                pod: sidecar.pod.to_string(),
                status: status.clone(),
            });
        }
    }
}

impl Traffic {
    /// `target_of` names what a row has called, which `targets` describes. Other rows are dropped, so a pod cannot invent a Service.
    pub(crate) fn merge(
        sidecars: &[Sidecar<'_>],
        targets: &BTreeMap<String, Target>,
        target_of: impl Fn(&Outbound) -> Option<String>,
    ) -> Self {
        let by_pod = sidecars.iter().map(|sidecar| (sidecar.pod, sidecar)).collect();
        let mut rows = BTreeMap::<String, Vec<_>>::new();
        for sidecar in sidecars {
            for row in &sidecar.report.outbound {
                if let Some(name) = target_of(row) {
                    rows.entry(name).or_default().push((sidecar, row));
                }
            }
        }
        let mut traffic = Self::default();
        let mut all_evidence = Vec::new();
        for (name, target) in targets {
            let mut sum = ServiceSum::new(name, target, &by_pod);
            for (caller, row) in rows.remove(name.as_str()).unwrap_or_default() {
                sum.add(caller, row);
            }
            if sum.calls.is_empty() && sum.service.trouble.is_none() {
                continue;
            }
            for ((from, port, via), (call, rates, evidence)) in sum.calls {
                traffic.calls.push(Call {
                    from: from.to_owned(),
                    to: name.clone(),
                    via: via.filter(|via| targets.contains_key(*via)).map(str::to_owned),
                    port,
                    figures: rates.figures(),
                    ..call
                });
                all_evidence.push(evidence);
            }
            sum.service.figures = sum.rates.figures();
            traffic.services.push(sum.service);
        }
        traffic.drop_aliases();
        cause::judge(&mut traffic, &all_evidence);
        traffic.mark_unreadable();
        traffic.calls.sort_by(|one, other| one.from.cmp(&other.from));
        traffic
    }

    /// A pod cannot tell which of its Services was called. If callers name one, the others need not repeat its trouble.
    fn drop_aliases(&mut self) {
        let called: BTreeSet<&str> = self.calls.iter().map(|call| call.to.as_str()).collect();
        let named = self
            .services
            .iter()
            .filter(|service| service.trouble.is_some() && called.contains(&*service.name));
        let covered: BTreeSet<String> = named.flat_map(|service| service.workloads.clone()).collect();
        self.services
            .retain(|service| called.contains(&*service.name) || !service.workloads.is_subset(&covered));
    }
}
