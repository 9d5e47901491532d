//! Elections for groups that elect no leader: one task per cluster with `leader.elect`, on the control runtime.
//!
//! The task takes the place of the one that only follows the registry. It reads the lease, asks
//! [`bellwether_consistency::group::election`] what to do, and does it: the endpoint is checked, and then gets the lease or keeps it.
//! All other parts learn the leader in the same way as from a registry that is followed.
//!
//! Invariant: every time that is passed on counts from the sending of the request that proved it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::{ElectedLease, Election, ElectionAction, ElectionCandidate};
use bellwether_consistency::group::state::tenure::RegistryCount;
use bellwether_consistency::group::{Epoch, EpochKind, GroupEvent, GroupPhase};
use bellwether_core::Moment;
use bellwether_core::arbiter::OpinionSource;

use super::origins::Origins;
use super::registry_move::LastElected;
use crate::registry::lease::{LeaseStore, LeaseTiming, written_as};
use crate::registry::{NamedLeader, RegistryMessage, RegistryReports};
use bellwether_cluster::drill;
use bellwether_cluster::group::elected::{ElectionSettings, HandOverOrder, PromisedEndpoint};
use bellwether_cluster::group::registry::names::{self, Meant};
use bellwether_cluster::group::registry::{Registry, RegistryTiming};
use bellwether_cluster::probe::{self, CheckOutcome, CheckTarget, EndpointCheck};
use bellwether_net::drill::DrillSwitch;
use bellwether_snapshot::control::ControlContext;
use bellwether_telemetry::{ElectionResult, EventDetails, EventKind, WorkerId};

/// Elections of one cluster.
pub(super) struct ElectionTask {
    pub(super) cluster: Arc<str>,
    pub(super) control_cx: ControlContext,
    pub(super) origins: Arc<Origins>,
    pub(super) registry: Registry,
    pub(super) pace: RegistryTiming,
    pub(super) report: RegistryReports,
    /// Duration of a lease.
    pub(super) lasts: Duration,
    pub(super) last_elected: LastElected,
}

/// Endpoints of the cluster, as candidates and for checks, in the same order.
#[derive(Default)]
struct Electorate {
    candidates: Vec<ElectionCandidate>,
    endpoints: Vec<ElectableEndpoint>,
    settings: Option<ElectionSettings>,
}

struct ElectableEndpoint {
    id: u64,
    /// Name by which the group finds the endpoint.
    name: Arc<str>,
    target: CheckTarget,
    drill: DrillSwitch,
    check: Option<EndpointCheck>,
    /// True if the endpoint gets no requests, not even as the leader.
    is_out: bool,
}

impl ElectionTask {
    /// Runs until the task is dropped.
    pub(super) async fn run(self) {
        tokio::join!(self.elect(), self.reconnect());
    }

    /// Tries to connect to a leader that requests could not reach. They wait meanwhile, for it or for its successor.
    async fn reconnect(&self) {
        loop {
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            let (group, began) = (self.report.group.snapshot(), self.control_cx.now());
            let leader = group
                .view
                .incumbent
                .filter(|_| group.view.phase == GroupPhase::LeaderUnreachable);
            let Some(id) = leader.and_then(|leader| group.id(leader.member)) else {
                continue;
            };
            let Some(endpoint) = self
                .electorate(None)
                .endpoints
                .into_iter()
                .find(|endpoint| endpoint.id == id)
            else {
                continue;
            };
            let connecting = probe::connect(&endpoint.target, self.pace.timeout);
            if drill::probing(&endpoint.drill, connecting).await != CheckOutcome::Pass {
                continue;
            }
            self.control_cx.with(&self.cluster, |cluster, event_cx| {
                if let (Some(leadership), Some((member, _))) =
                    (&cluster.leadership, self.report.group.place(id))
                {
                    leadership.apply(GroupEvent::Connected(member, began), event_cx.now);
                }
            });
        }
    }

    async fn elect(&self) {
        let timing = LeaseTiming {
            lasts: self.lasts,
            pace: self.pace,
            clock: self.control_cx.clock,
        };
        let Some(mut store) = LeaseStore::new(&self.registry, timing) else {
            return;
        };
        Box::pin(self.enter_registry(&mut store, timing)).await;
        let mut election = Election::after(self.last_elected.lock().lease.clone());
        let state = &self.report.group.election;
        loop {
            match self.turn(&mut store, &mut election).await {
                Ok(()) => state.report(election.outdated().map(|lease| {
                    format!(
                        "the registry has gone back to epoch {}, which is raised within a lease",
                        lease.epoch.number()
                    )
                    .into()
                })),
                Err(why) => {
                    self.count(ElectionResult::Failed);
                    state.report(Some(why.as_str().into()));
                    self.report.say(RegistryMessage::Silent(why.into())).await;
                }
            }
            let now = self.control_cx.now();
            let next = election.next_question(self.lasts, now);
            tokio::select! {
                () = tokio::time::sleep(next.since(now).max(LEAST_PAUSE)) => {}
                orders = state.orders() => self.hand_over(&mut store, orders).await,
            }
        }
    }

    /// Reads the lease, does what follows, and reports the leader.
    async fn turn(&self, store: &mut LeaseStore<'_>, election: &mut Election) -> Result<(), String> {
        let mut asked_at = self.read(store, election).await?;
        if let Some(lease) = election.to_raise(self.control_cx.now()) {
            self.report.group.election.promise(None);
            store.raise(lease, &election.known()).await?;
            self.event(
                &lease.holder,
                "epoch raised",
                format!("the registry had gone back to epoch {}", lease.epoch.number()),
            );
            asked_at = self.read(store, election).await?;
        }
        let mut electorate = self.electorate(election.lease().map(|lease| &lease.holder));
        self.tell(election, &electorate, asked_at).await;
        let ids: Vec<u64> = electorate.endpoints.iter().map(|endpoint| endpoint.id).collect();
        let state = &self.report.group.election;
        let (place, lease, is_takeover) = loop {
            let standbys = state.queries().narrow(election, &electorate.candidates, &ids);
            let candidates = standbys.as_ref().unwrap_or(&electorate.candidates);
            let (place, lease) = match election.next(candidates, self.control_cx.now()) {
                ElectionAction::Wait => return Ok(()),
                ElectionAction::Renew(place) => (place, election.lease().cloned()),
                ElectionAction::Acquire(place) => (place, None),
            };
            if self.lives(&electorate, place).await {
                break (place, lease, standbys.is_some());
            }
            // The regular health checks may take much longer than a lease to rule this candidate out.
            electorate.candidates[place].is_fit = false;
        };
        let name = &electorate.candidates[place].name;
        let granted = match &lease {
            Some(lease) => store.renew(lease).await?,
            None => store.acquire(name, &election.known()).await?,
        };
        let Some((sent_at, granted)) = granted else {
            self.count(ElectionResult::Lost);
            return Ok(());
        };
        match lease {
            Some(_) => self.count(ElectionResult::Renewed),
            None => {
                self.count(ElectionResult::Won);
                let why = match is_takeover {
                    true => "; it queries this proxy for its role, and no other proxy renewed the last lease",
                    false => "",
                };
                self.event(name, "elected", format!("epoch {}{why}", granted.epoch.number()));
            }
        }
        election.granted(granted, sent_at, self.control_cx.now());
        self.tell(election, &electorate, sent_at).await;
        Ok(())
    }

    /// Reads the lease, and compares it with all epochs that are known here. Returns the time of the question.
    async fn read(&self, store: &mut LeaseStore<'_>, election: &mut Election) -> Result<Moment, String> {
        let (asked_at, found) = store.read().await?;
        let mut known = self.report.group.snapshot().view.highest.to_vec();
        known.extend(self.last_elected.lock().lease.as_ref().map(|lease| lease.epoch));
        known.extend(found.as_ref().and_then(|lease| self.renumbered(lease, asked_at)));
        election.learn(known);
        election.hear(found, asked_at, self.control_cx.now());
        Ok(asked_at)
    }

    /// Candidates of the present snapshot. The one that is the `holder` has that name, however its address is spelled here.
    fn electorate(&self, holder: Option<&Arc<str>>) -> Electorate {
        let by = written_as(&self.registry);
        let read = self.control_cx.with(&self.cluster, |cluster, event_cx| {
            let leadership = cluster.leadership.as_ref();
            let settings = leadership.and_then(|leadership| leadership.election.clone());
            let check = settings.as_ref().and_then(|settings| settings.check.clone());
            let is_remote = settings.as_ref().is_some_and(|settings| settings.is_remote);
            let mut electorate = Electorate {
                settings,
                ..Electorate::default()
            };
            let held = holder.map(|holder| names::find(&cluster.endpoints, std::slice::from_ref(holder), by));
            let name = |(place, endpoint)| {
                let local = is_remote.then(|| names::on_this_machine(endpoint, by)).flatten();
                let as_held = holder.filter(|_| held == Some(Meant::One(place))).cloned();
                local.or(as_held).unwrap_or_else(|| names::of(endpoint, by))
            };
            let names: Vec<Arc<str>> = cluster.endpoints.iter().enumerate().map(name).collect();
            let mut counts: HashMap<Arc<str>, usize> = HashMap::new();
            for name in &names {
                *counts.entry(Arc::clone(name)).or_default() += 1;
            }
            for (endpoint, name) in cluster.endpoints.iter().zip(names) {
                let is_out = !endpoint.is_usable_alone(false);
                let leaves = endpoint.state.availability().is_drained_by(OpinionSource::Agent);
                let beats = || endpoint.state.beats.lock().current(event_cx.now).is_some();
                // An endpoint whose name could be that of another one cannot be elected.
                let is_clear = counts.get(&name) == Some(&1);
                electorate.candidates.push(ElectionCandidate {
                    name,
                    priority: endpoint.priority,
                    is_fit: is_clear && !is_out && !leaves && (check.is_some() || beats()),
                });
                electorate.endpoints.push(ElectableEndpoint {
                    id: endpoint.state.id,
                    name: names::of(endpoint, by),
                    target: CheckTarget::of(cluster, endpoint),
                    drill: endpoint.state.drill.clone(),
                    check: check
                        .as_ref()
                        .map(|check| EndpointCheck::of(cluster, endpoint, check)),
                    is_out,
                });
            }
            electorate
        });
        read.unwrap_or_default()
    }

    /// True if the endpoint has just shown that it lives. Its heartbeats were looked at before.
    async fn lives(&self, electorate: &Electorate, place: usize) -> bool {
        let Some(check) = &electorate.endpoints[place].check else {
            return true;
        };
        let timeout = check.pace().timeout(self.control_cx.score()).min(self.lasts / 4);
        let checked = check.run(&false.into(), timeout).await;
        checked.outcome == CheckOutcome::Pass
    }

    /// Reports the leader to the group, and the promise to those who ask for it.
    async fn tell(&self, election: &Election, electorate: &Electorate, sent_at: Moment) {
        let now = self.control_cx.now();
        let state = &self.report.group.election;
        let Some(lease) = election.lease() else {
            state.promise(None);
            self.report.say(RegistryMessage::Nobody(sent_at)).await;
            return;
        };
        self.last_elected.lock().note(lease);
        let promise = election.promise(now);
        let place = electorate
            .candidates
            .iter()
            .position(|candidate| candidate.name == lease.holder);
        let promised = place
            .zip(promise.clone())
            .map(|(place, promise)| PromisedEndpoint {
                id: electorate.endpoints[place].id,
                promise,
            });
        state.promise(promised);
        let is_out = place.is_some_and(|place| electorate.endpoints[place].is_out);
        // A local address without a machine, as an earlier version writes it, may be that of any machine.
        let is_namesake = place.is_none()
            && electorate
                .endpoints
                .iter()
                .any(|endpoint| endpoint.name == lease.holder)
            && electorate
                .settings
                .as_ref()
                .is_some_and(|settings| settings.is_remote);
        let name = place.map_or(&lease.holder, |place| &electorate.endpoints[place].name);
        let message = match promise {
            // Requests wait for the next leader instead of failing at this one.
            Some(_) if is_out || is_namesake => RegistryMessage::Nobody(sent_at),
            Some(promise) => RegistryMessage::Leads(NamedLeader {
                names: vec![Arc::clone(name)],
                by: written_as(&self.registry),
                epoch: Some(lease.epoch),
                sent_at,
                ttl: promise.until.since(sent_at),
            }),
            None => RegistryMessage::Nobody(sent_at),
        };
        self.report.say(message).await;
    }

    /// Greater epoch that an endpoint has seen, if Kubernetes counts anew because the lease was deleted.
    fn renumbered(&self, lease: &ElectedLease, asked_at: Moment) -> Option<Epoch> {
        let count = (lease.epoch.kind == EpochKind::K8sLease).then_some(RegistryCount::Transitions)?;
        let epoch = self.report.group.number(lease.epoch, count, asked_at);
        (epoch != lease.epoch).then_some(epoch)
    }

    /// Marks the lease, so that no proxy renews it and another endpoint follows.
    async fn hand_over(&self, store: &mut LeaseStore<'_>, orders: Vec<HandOverOrder>) {
        // An order whose operator has been told of a timeout must not take effect later.
        if orders.iter().all(HandOverOrder::is_closed) {
            return;
        }
        let result = match store.read().await {
            Ok((_, Some(lease))) => store.hand_over(&lease).await.map(|()| lease.holder),
            Ok((_, None)) => Err("nobody leads".to_owned()),
            Err(why) => Err(why),
        };
        if let Ok(holder) = &result {
            self.event(holder, "hands over", String::new());
        }
        let result = result.map(drop);
        for order in orders {
            // Fails if the operator has left.
            drop(order.send(result.clone()));
        }
    }

    fn count(&self, result: ElectionResult) {
        self.control_cx.with(&self.cluster, |cluster, _| {
            cluster.metrics.elected(WorkerId::CONTROL, result);
        });
    }

    fn event(&self, to: &str, reason: &str, evidence: String) {
        self.control_cx.with(&self.cluster, |_, event_cx| {
            tracing::info!(cluster = &*self.cluster, to, reason, evidence, "leader");
            event_cx.events.push(EventDetails {
                kind: EventKind::Leader,
                subject: self.cluster.to_string(),
                from: String::new(),
                to: to.to_owned(),
                reason: reason.to_owned(),
                evidence,
                generation: event_cx.generation,
            });
        });
    }
}

/// Shortest pause between two questions, which prevents a busy loop.
const LEAST_PAUSE: Duration = Duration::from_millis(20);
/// Interval of attempts to connect to a leader that is unreachable.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
