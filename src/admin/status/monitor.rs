//! The task that judges the proxy once a second, and writes the problems to the log and the events.

use std::sync::Arc;
use std::time::Duration;

use crate::findings::{JournalLine, StatusFacts, judge};
use bellwether_core::status::{Impact, judge_by_clients};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::board::{BoardState, ProblemEpisode};
use super::{clusters, drills, failovers, harm, members, notices, routes, sources};
use crate::context::AdminContext;
use bellwether_telemetry::{Bounds, EventDetails, EventKind, TRAFFIC_SAMPLES, TrafficSum};

const INTERVAL: Duration = Duration::from_secs(1);
/// Length of the history.
const HISTORY: Duration = Duration::from_secs(600);
/// Greatest number of episodes in the history, and of problems that add to them at once.
const MOST_EPISODES: usize = 200;
const MOST_AT_ONCE: usize = 20;

/// Keeps the status current until cancelled, and then ends its streams.
pub async fn monitor(context: Arc<AdminContext>, cancel: CancellationToken) {
    let mut seconds = tokio::time::interval(INTERVAL);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut marked = 0;
    let mut is_early = !context.readiness.missing().is_empty();
    while cancel.run_until_cancelled(seconds.tick()).await.is_some() {
        // Also for subjects that come and go between two scrapes.
        let version = context.cell.version();
        if std::mem::replace(&mut marked, version) != version {
            crate::gauges::mark_current(&context);
        }
        for line in look(&context) {
            write(&context, line);
        }
        context.kept.status.judged.send_replace(false);
        // A `status` just after `wait` must not get the verdict of a proxy that has heard nobody.
        if std::mem::take(&mut is_early) {
            let ready = async {
                while !context.readiness.missing().is_empty() {
                    tokio::time::sleep(INTERVAL / 100).await;
                }
            };
            if tokio::time::timeout(INTERVAL, ready).await.is_ok() {
                seconds.reset_immediately();
            }
        }
    }
    context.kept.status.judged.send_replace(true);
}

fn look(context: &AdminContext) -> Vec<JournalLine> {
    let agenda = context.agenda();
    let snapshot = agenda.snapshot();
    let now = context.clock.now();
    let state = &mut *context.kept.status.state.lock();
    let elapsed = if state.samples.is_empty() {
        Duration::ZERO
    } else {
        now.since(state.now)
    };
    state.advance(now);
    let mut facts = StatusFacts {
        notices: notices::gather(context, &agenda, state),
        ..StatusFacts::default()
    };
    let mut usage = clusters::sample(&agenda);
    state.hangs.look(&agenda, now);
    let traffic = routes::gather(&context.kept.status, &agenda, state, &mut usage, &mut facts);
    facts.clusters = clusters::gather(&agenda, state, &usage);
    let mut findings = sources::beside(judge(&facts), &agenda, now);
    findings.extend(clusters::disagreements(&agenda, now));
    clusters::add_failing_endpoints(&mut findings, &agenda, now);
    super::zones::add_to(&mut findings, &agenda, state);
    clusters::advise_on_stores(&mut findings, &agenda, now);
    failovers::add_to(&mut findings, &agenda, state, &facts.routes);
    findings.extend(members::findings(&agenda, state));
    findings.extend(routes::untrusted_proxies(&agenda, now));
    findings.extend(notices::of_http2(&agenda, now));
    findings.extend(notices::of_capture());
    findings.extend(notices::of_log(snapshot));
    findings.extend(notices::of_access_files(context));
    findings.extend(harm::findings(&agenda, &state.hangs, now));
    super::overload::add_to(&mut findings, &agenda, now);
    harm::discount_refreshes(&mut findings, &agenda, &usage, &state.hangs, now);
    let failed_calls = (state.called).add_to(&mut findings, &context.recorder.process(), &agenda, now);
    facts.routes.extend(failed_calls);
    judge_by_clients(&mut findings);
    drills::add_to(&mut findings, context);
    let lines = state.journal.observe(findings, &facts.routes, now);
    context.recorder.process().set_problems(&Vec::from_iter(
        state.journal.open().into_iter().map(|problem| &problem.finding),
    ));
    record_traffic(state, traffic, elapsed, context.recorder.buckets());
    record_episodes(state, elapsed);
    context.kept.status.planner.lock().finish_round(&agenda, now);
    lines
}

fn record_traffic(state: &mut BoardState, traffic: TrafficSum, elapsed: Duration, bounds: &Bounds) {
    let rate = |count: u64| count as f32 / elapsed.max(INTERVAL).as_secs_f32();
    let quantile = |share| traffic.quantile(share, bounds).unwrap_or(0.0) as f32;
    let values = [
        rate(traffic.requests),
        rate(traffic.failed),
        quantile(0.5),
        quantile(0.99),
    ];
    state.history.push_back((state.now, values));
    while state
        .history
        .front()
        .is_some_and(|(at, _)| state.now.since(*at) >= HISTORY)
    {
        state.history.pop_front();
    }
    state.samples.truncate(usize::from(TRAFFIC_SAMPLES) - 1);
    state.samples.push_front((elapsed, traffic));
}

fn record_episodes(state: &mut BoardState, elapsed: Duration) {
    let (now, before) = (state.now, state.now.minus(elapsed));
    let findings = state.journal.open().into_iter().map(|problem| &problem.finding);
    for finding in findings
        .filter(|finding| finding.impact != Impact::Later)
        .take(MOST_AT_ONCE)
    {
        let mut running = state.episodes.iter_mut().filter(|episode| episode.to == before);
        match running.find(|episode| episode.id == finding.id && episode.impact == finding.impact) {
            Some(episode) => episode.to = now,
            None => state.episodes.push(ProblemEpisode {
                id: finding.id.clone(),
                subject: finding
                    .cluster
                    .iter()
                    .chain(&finding.route)
                    .chain(&finding.routes)
                    .next()
                    .cloned(),
                impact: finding.impact,
                from: before,
                to: now,
            }),
        }
    }
    state.episodes.retain(|episode| now.since(episode.to) < HISTORY);
    state
        .episodes
        .sort_by_key(|episode| std::cmp::Reverse(episode.to));
    state.episodes.truncate(MOST_EPISODES);
}

fn write(context: &AdminContext, line: JournalLine) {
    let (problem, cause, state) = (
        &*line.id,
        line.cause,
        line.impact.map_or("resolved", Impact::name),
    );
    // A log at the level `warn` that has the beginning of a problem must have its end too.
    if [line.before, line.impact]
        .into_iter()
        .flatten()
        .any(Impact::hurts)
    {
        tracing::warn!(problem, cause, state, "{}", line.text);
    } else {
        tracing::info!(problem, cause, state, "{}", line.text);
    }
    context.events.push(EventDetails {
        kind: EventKind::Problem,
        subject: line.id,
        from: line.before.map_or("", Impact::name).to_owned(),
        to: state.to_owned(),
        reason: cause.to_owned(),
        evidence: line.summary,
        generation: context.cell.load().generation,
    });
}
