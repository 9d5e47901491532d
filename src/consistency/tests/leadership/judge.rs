//! What must hold of a run as a whole, by the judges of `bellwether-checkers`, which know nothing of proxies.
//!
//! | group | judged |
//! |---|---|
//! | quorum | writes and `strong` reads are linearizable, no acknowledged write is lost |
//! | asynchronous | an acknowledged write that was lost is found lost by whoever shows its token |
//! | both | what was said not to be executed never was, sessions see their own past, bounds hold, everybody is answered, and after the faults everything works |

use std::time::Duration;

use bellwether_checkers::history::NEVER;
use bellwether_checkers::loss::{self, Anomaly};
use bellwether_checkers::session::{self, Guarantee, Scope};
use bellwether_checkers::{History, Kind, Outcome, linear};
use bellwether_consistency::group::ConsistencyLevel;
use bellwether_consistency::group::consistency::StalenessBound;
use bellwether_consistency::group::lineage::Coverage;

use crate::settings::{Kind as Upstreams, Rule};
use crate::sim::{Op, Sim, nanos};

/// Steps of the search for an order, for each register.
const STEPS: u64 = 5_000_000;

pub fn judge(sim: &mut Sim) {
    everybody_is_answered(sim);
    everything_works_again(sim);
    let all = history(sim, |_| true);
    let quorum = sim.settings.kind == Upstreams::Quorum;
    let mut anomalies = loss::effects(&all);
    anomalies.extend(loss::against_log(&all));
    for anomaly in anomalies {
        match anomaly {
            Anomaly::Lost { write } if !quorum => is_found_lost(sim, write),
            _ => sim.must(false, "writes end as their clients were told", || {
                anomaly.explain(&all)
            }),
        }
    }
    if quorum {
        let strong = history(sim, |op| {
            level(sim, op) == ConsistencyLevel::Strong && !op.labelled
        });
        let report = linear::check(&strong, STEPS);
        let violated = report.verdict() == linear::Verdict::Violated;
        sim.must(!violated, "strong reads are linearizable", || {
            report.explain(&strong)
        });
    }
    sessions(sim);
    bounds(sim);
}

fn level(sim: &Sim, op: &Op) -> ConsistencyLevel {
    sim.settings.sessions[op.session].level
}

/// All writes, these reads, and what was written in the end.
pub fn history(sim: &Sim, reads: impl Fn(&Op) -> bool) -> History {
    let mut history = History::new();
    for op in &sim.ops {
        if op.operation.kind != Kind::Read || reads(op) {
            history.push(op.operation.clone()).expect("it makes sense");
        }
    }
    for applied in sim.upstream.log() {
        history.push_applied(applied).expect("it is in order");
    }
    history
}

fn everybody_is_answered(sim: &mut Sim) {
    let longest = nanos(sim.settings.within) + 1_000_000_000;
    let now = sim.now;
    let forgotten = |op: &&Op| op.operation.ret == NEVER && op.operation.call + longest < now;
    let forgotten = sim.ops.iter().find(forgotten).map(|op| op.operation.to_string());
    sim.must(forgotten.is_none(), "nobody waits for ever", || {
        forgotten.unwrap_or_default()
    });
}

fn everything_works_again(sim: &mut Sim) {
    let Some(healed) = sim.healed else { return };
    let from = healed + nanos(sim.settings.recovery);
    let failed = |op: &&Op| {
        let served = matches!(op.operation.outcome, Outcome::Done | Outcome::Saw(_));
        op.operation.call >= from && op.operation.ret != NEVER && !served
    };
    let failed = sim
        .ops
        .iter()
        .find(failed)
        .map(|op| (op.proxy, op.operation.to_string()));
    let detail = failed.map(|(proxy, op)| format!("{op}, at {:?}", sim.proxies[proxy].view));
    sim.must(detail.is_none(), "after the faults everything is served", || {
        detail.unwrap_or_default()
    });
}

/// Checks that a lost write is nowhere, and that no member is taken for having it.
fn is_found_lost(sim: &mut Sim, write: usize) {
    let op = &sim.ops[write];
    let Some((entry, position)) = op
        .written
        .as_ref()
        .and_then(|entry| Some((entry, entry.written.as_ref()?)))
    else {
        return;
    };
    let mut silent = None;
    for (p, proxy) in sim.proxies.iter().enumerate() {
        let view = &proxy.view;
        let lineage = match view.lineage {
            Some(present) if sim.settings.lacks(Rule::Histories) => present,
            _ => entry.lineage,
        };
        let has = |member| view.satisfies(member, lineage, position) == Coverage::Covered;
        if let Some((member, _)) = view.all().find(|(member, _)| has(*member)) {
            silent = Some(format!(
                "proxy {p} takes {member:?} for having {}: {view:?}",
                op.operation
            ));
        }
    }
    sim.must(
        silent.is_none(),
        "a lost write is found lost by its token",
        || silent.unwrap_or_default(),
    );
}

fn sessions(sim: &mut Sim) {
    let has_token = |op: &Op| {
        matches!(
            level(sim, op),
            ConsistencyLevel::ReadYourWrites | ConsistencyLevel::Monotonic
        )
    };
    let history = history(sim, |op| has_token(op) && !op.labelled);
    let mut report = session::check(&history, Scope::Group);
    let levels = &sim.settings.sessions;
    report.violations.retain(|violation| {
        let session = history.operations()[violation.later].session as u32;
        match violation.guarantee {
            Guarantee::ReadYourWrites => levels[session as usize].level == ConsistencyLevel::ReadYourWrites,
            Guarantee::MonotonicReads => true,
            // Of writes nothing is promised.
            Guarantee::MonotonicWrites | Guarantee::WritesFollowReads | Guarantee::BoundedStaleness => false,
        }
    });
    sim.must(
        report.violations.is_empty(),
        "sessions see their own past",
        || report.explain(&history, 2),
    );
}

fn bounds(sim: &mut Sim) {
    // Two may lead in an asynchronous group for as long as an agent does without its registry.
    let doubt = match sim.settings.kind {
        Upstreams::Quorum => sim.settings.timeout + Duration::from_millis(200),
        Upstreams::Async { .. } => Duration::from_secs(12),
    };
    let levels = sim.settings.sessions.iter().map(|policy| policy.level);
    let bound = levels.into_iter().find_map(|level| match level {
        ConsistencyLevel::BoundedStaleness(StalenessBound::Age(most)) => Some(most),
        _ => None,
    });
    // Where a history was taken up again, what was read meanwhile was of another one.
    let Some(bound) = bound.filter(|_| !sim.upstream.left_out) else {
        return;
    };
    for (by_leader, most) in [(false, bound), (true, bound + sim.settings.group.claim_ttl)] {
        let history = history(sim, |op| {
            matches!(level(sim, op), ConsistencyLevel::BoundedStaleness(_))
                && !op.labelled
                && op.by_leader == by_leader
        });
        let report = session::bounded(&history, nanos(most + doubt));
        sim.must(
            report.violations.is_empty(),
            "a bound is not exceeded without a label",
            || format!("{most:?}, {}", report.explain(&history, 2)),
        );
    }
}
