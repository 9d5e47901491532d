//! Clusters: endpoints, connections to them, and where their addresses come from.
//!
//! A [`Cluster`] is part of a snapshot and immutable; what is learned about its members lives in [`EndpointState`]
//! and is found again by the next snapshot. Picking reads that state in place. Connections belong to one worker each
//! ([`pool`]), so checking one out takes no lock.

mod accept_queue;
pub mod active_breaker;
mod backups;
mod bulkhead;
pub mod connect;
mod dialogue;
mod diversion;
pub mod drill;
pub mod endpoint;
mod endpoint_breakers;
pub mod exchange;
mod gate;
pub mod group;
pub mod health;
pub mod heartbeat;
mod http2_support;
pub mod last_failure;
mod liveness;
pub mod load_query;
mod mesh;
pub mod outliers;
mod overload;
pub mod pool;
pub mod postgres;
pub mod probe;
mod rejections;
mod reported;
mod seat;
mod settings;
mod settled;
mod state;
mod sticky;
#[cfg(test)]
mod testing;
mod zones;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_consistency::group::{Member, Operation, Set};
use bellwether_core::adaptive::{LimitSample, Readings};
use bellwether_core::arbiter::{Availability, OpinionSource};
use bellwether_core::balance::{BalancePolicy, Balancer, Load};
use bellwether_core::breaker::AdmissionForecast;
use bellwether_core::budget::Budget;
use bellwether_core::ejection::Probe;
use bellwether_core::last_response::LastResponse;
use bellwether_core::limit::RequestClass;
pub use bellwether_core::pick::NoPick;
use bellwether_core::pick::{self, AttemptNeeds, PickReason, Preference, Probing};
use bellwether_core::shed::Priority;
use bellwether_core::slow_start::SlowStart;
use bellwether_core::{Mode, Moment, Prng, panic};
use smallvec::SmallVec;

pub use self::accept_queue::with_time_left;
pub use self::dialogue::WaitingMessage;
pub use self::gate::{QueueOptions, QueueRejection, RequestQueue, Turn};
use self::group::Leadership;
pub use self::mesh::{MeshHop, MeshSettings};
pub use self::overload::{OverloadOptions, OverloadState, QueuedBytes};
pub use self::seat::{ClusterPlaces, ClusterSeat};
pub use self::settings::{AdaptiveLimit, ClusterSettings, Protocol};
pub use self::state::{AwaitingReturn, ClusterState};
use active_breaker::BreakerSpec;
use bellwether_net::tls::ClientTls;
use bellwether_telemetry::{ClusterMetrics, WorkerId};
pub use endpoint::{Endpoint, EndpointState};

/// A named set of equivalent endpoints, in one snapshot.
#[derive(Debug)]
pub struct Cluster {
    /// Name in the configuration.
    pub name: Arc<str>,
    /// Settings, shared with clusters that have equal ones.
    pub settings: Arc<ClusterSettings>,
    /// TLS towards endpoints.
    pub tls: Option<Arc<ClientTls>>,
    /// Fingerprint of the connection settings: when it changes, connections made before are not used any more.
    pub transport: u64,
    /// Members.
    pub endpoints: Box<[Endpoint]>,
    /// Load balancer over `endpoints`, with the same indices.
    pub balancer: Balancer,
    /// Budget for retries.
    pub budget: Option<Arc<Budget>>,
    /// State that outlives the snapshot.
    pub state: Arc<ClusterState>,
    /// Circuit breakers that every endpoint of the cluster has.
    pub guards: Arc<[BreakerSpec]>,
    /// Leadership of the group that the endpoints form; `None` where all endpoints are alike.
    pub leadership: Option<Arc<Leadership>>,
    /// Metrics of the cluster.
    pub metrics: Arc<ClusterMetrics>,
}

/// Endpoints that a request has tried already.
pub type Tried = SmallVec<[u32; 4]>;

/// An endpoint for one attempt.
#[derive(Debug)]
pub struct Picked {
    /// Index of the endpoint in the cluster.
    pub index: usize,
    /// Set when the endpoint is ejected and this attempt tests whether it may return.
    pub probe: Option<Probe>,
    /// Place under the limit of the endpoint, where there is one.
    pub seat: Option<ClusterSeat>,
}

/// Conditions of one attempt for the choice of its endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Ask<'a> {
    /// Endpoints to avoid, because the request has tried them.
    pub tried: &'a Tried,
    /// Allowed endpoints, by their index in the cluster; `None` for any.
    pub among: Option<&'a Set>,
    /// Hash of the request, and the endpoints out of service that the attempt may go to.
    pub needs: AttemptNeeds,
    /// Priority of the request, which decides how much of a limit it may use.
    pub priority: Priority,
    /// Expected duration, which decides whether the adaptive limit applies.
    pub request_class: RequestClass,
    /// Index of the breaker that the attempt has to pass, among those of each endpoint.
    pub guard: Option<usize>,
}

impl Ask<'_> {
    fn admits(&self, index: usize) -> bool {
        self.among
            .is_none_or(|among| among.contains(Member(u16::try_from(index).unwrap_or(u16::MAX))))
    }
}

impl Cluster {
    /// True if endpoints are asked to report their load.
    #[inline]
    pub fn wants_load_reports(&self) -> bool {
        self.balancer.policy() == BalancePolicy::LeastLoaded && self.endpoints.len() > 1
    }

    /// True if requests may have to wait for a place in this cluster.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.settings.max_in_flight.is_some()
            || self.settings.max_in_flight_per_endpoint.is_some()
            || self.settings.max_connections.is_some()
            || self.settings.adaptive.is_some()
    }

    /// The endpoints with these IDs, if a request has another that is no worse. A key belongs to one endpoint.
    pub fn avoidable(&self, ids: &[u64], ask: &Ask<'_>) -> Tried {
        if ids.is_empty() || ask.needs.hash.is_some() {
            return Tried::new();
        }
        let all = || self.endpoints.iter().enumerate();
        let avoided = || all().filter(|(_, endpoint)| ids.contains(&endpoint.state.id));
        let priority = avoided().map(|(_, endpoint)| endpoint.priority).min();
        let has_other = all().any(|(index, other)| {
            !ids.contains(&other.state.id)
                && other.is_usable()
                && ask.admits(index)
                && Some(other.priority) <= priority
        });
        avoided()
            .filter(|_| has_other)
            .map(|(index, _)| index as u32)
            .collect()
    }

    /// True if requests from before a limit was added may still count towards it.
    pub fn has_unseated(&self) -> bool {
        (self.settings.max_in_flight.is_some() && self.state.unseated.may_exist())
            || (self.settings.max_in_flight_per_endpoint.is_some()
                && self
                    .endpoints
                    .iter()
                    .any(|endpoint| endpoint.state.unseated.may_exist()))
    }

    /// Present value of the adaptive limit, and whether it is enforced.
    pub fn adaptive_limit(&self) -> Option<(u32, Mode)> {
        let AdaptiveLimit { mode, range } = self.settings.adaptive?;
        let known = self.state.adaptive.get();
        Some((known.map_or(range.max, |adaptive| adaptive.limit(range)), mode))
    }

    /// Measurements behind the adaptive limit.
    pub fn adaptive_readings(&self) -> Option<Readings> {
        let AdaptiveLimit { range, .. } = self.settings.adaptive?;
        Some(self.state.adaptive.get_or_init(Box::default).readings(range))
    }

    /// Feeds the adaptive limit with the result of an attempt.
    pub fn adapt(&self, sample: LimitSample, now: Moment) {
        if let Some(AdaptiveLimit { range, .. }) = self.settings.adaptive {
            let adaptive = self.state.adaptive.get_or_init(Box::default);
            adaptive.record(sample, self.requests(), range, now);
        }
    }

    /// Requests that count under the adaptive limit now.
    fn requests(&self) -> u32 {
        self.state.places.of(RequestClass::Brief).in_flight()
    }

    /// True if a request of this priority that already has a place may use that place for a retry. Only an adaptive
    /// limit objects, because reaching it shows an overload.
    pub fn has_room_for_retry(&self, priority: Priority) -> bool {
        self.adaptive_limit()
            .is_none_or(|(limit, mode)| !mode.enforces() || self.requests() <= priority.share(limit))
    }

    /// True if the limit of the cluster has no place for a new request of this priority.
    pub fn is_full(&self, priority: Priority) -> bool {
        let limit = self.state.latest_limits.of_cluster(&self.settings);
        limit.is_some_and(|limit| self.state.places.in_flight() >= priority.share(limit))
            || self.is_above_adaptive(priority) == Some(Mode::Enforce)
    }

    /// Mode of the adaptive limit if a request of this priority is above it.
    pub fn is_above_adaptive(&self, priority: Priority) -> Option<Mode> {
        let (found, mode) = self.adaptive_limit()?;
        (self.requests() >= priority.share(found)).then_some(mode)
    }

    /// Takes a place under the cluster's limit; `None` where there is no limit.
    ///
    /// # Errors
    /// All places that this priority may use are taken.
    pub(crate) fn seat(
        &self,
        request_class: RequestClass,
        priority: Priority,
    ) -> Result<Option<ClusterSeat>, NoPick> {
        let written = self.state.latest_limits.of_cluster(&self.settings);
        // An adaptive limit that only observes needs the count too.
        if written.is_none() && self.settings.adaptive.is_none() {
            self.state.unseated.note();
            return Ok(None);
        }
        let adaptive = match (request_class, self.adaptive_limit()) {
            (RequestClass::Brief, Some((found, Mode::Enforce))) => Some(found),
            _ => None,
        };
        let share = |limit: Option<u32>| limit.map_or(u32::MAX, |limit| priority.share(limit));
        let places = ClusterPlaces::new(&self.state, None);
        let limit = self
            .state
            .unseated
            .leave_of(share(written), &self.state.places, || self.metrics.in_flight());
        let seat = ClusterSeat::take_within(places, request_class, limit, share(adaptive));
        seat.map(Some).ok_or(NoPick::AtLimit)
    }

    /// Takes a place for a request and picks the endpoint of its first attempt. A write goes to no standby.
    ///
    /// # Errors
    /// The reason why no endpoint was picked; [`NoPick::AtLimit`] is temporary.
    pub fn enter(
        &self,
        operation: Operation,
        ask: &Ask<'_>,
        now: Moment,
        rng: &mut Prng,
    ) -> Result<(Option<ClusterSeat>, Picked), NoPick> {
        let seat = self.seat(ask.request_class, ask.priority)?;
        match self.pick(operation, ask, now, rng) {
            Ok(picked) => Ok((seat, picked)),
            Err(no_pick) => {
                seat.into_iter().for_each(ClusterSeat::give_back_quietly);
                Err(no_pick)
            }
        }
    }

    /// Counts an attempt as in flight at an endpoint.
    #[inline(always)]
    pub fn attempt_began(&self, index: usize, worker: WorkerId, now: Moment) {
        let endpoint = &self.endpoints[index];
        endpoint.state.load.begin(now);
        self.metrics.attempt_started(worker);
        endpoint.metrics.attempt_started(worker);
        if let Some(locality) = endpoint.locality {
            self.metrics.zone_attempt(worker, locality);
        }
    }

    /// Picks the same endpoint once more, if it is still in service and has a place. The request may still hold a place
    /// there, which `held` hands over.
    pub fn again(
        &self,
        index: usize,
        ask: &Ask<'_>,
        held: impl FnOnce() -> Option<ClusterSeat>,
    ) -> Option<Picked> {
        self.endpoints
            .get(index)
            .filter(|endpoint| endpoint.is_usable() && ask.admits(index))?;
        let seat = held().map(Some).or_else(|| self.take_place(index, ask))?;
        Some(Picked {
            index,
            probe: None,
            seat,
        })
    }

    /// Number of places that a request of this priority may use at an endpoint: `max_in_flight_per_endpoint`, or as many as
    /// `max_connections_per_endpoint` can carry.
    #[inline]
    fn endpoint_limit(&self, endpoint: &EndpointState, priority: Priority) -> Option<u32> {
        let requests = self.state.latest_limits.of_endpoint(&self.settings);
        let requests = requests.map(|limit| {
            endpoint
                .unseated
                .leave_of(priority.share(limit), &endpoint.places, || {
                    endpoint.load.in_flight().into()
                })
        });
        match self.connection_capacity(endpoint) {
            Some(capacity) => Some(requests.map_or(capacity, |requests| requests.min(capacity))),
            None => requests,
        }
    }

    /// Number of exchanges that `max_connections_per_endpoint` can carry beside the open tunnels, as far as the protocol of the
    /// connections is known.
    #[inline]
    fn connection_capacity(&self, endpoint: &EndpointState) -> Option<u32> {
        let connections = self.state.latest_limits.of_connections(&self.settings)?;
        let exchanges = connections.saturating_add(endpoint.connections.further_streams());
        Some(exchanges.saturating_sub(endpoint.places.tunnels()))
    }

    /// Takes a place at an endpoint; `Some(None)` where there is no limit, `None` where the limit is reached.
    fn take_place(&self, index: usize, ask: &Ask<'_>) -> Option<Option<ClusterSeat>> {
        let endpoint = &self.endpoints[index].state;
        let Some(limit) = self.endpoint_limit(endpoint, ask.priority) else {
            endpoint.unseated.note();
            return Some(None);
        };
        let places = ClusterPlaces::new(&self.state, Some(endpoint));
        ClusterSeat::take(places, ask.request_class, limit).map(Some)
    }

    /// Picks the endpoint for the next attempt. An ejected endpoint whose probe is due comes first if the attempt may fail
    /// ([`AttemptNeeds::probing`]), because nothing else brings it back. A write goes to no standby, and to no backup while a
    /// main endpoint serves.
    ///
    /// # Errors
    /// The reason why no endpoint was picked.
    pub fn pick(
        &self,
        operation: Operation,
        ask: &Ask<'_>,
        now: Moment,
        rng: &mut Prng,
    ) -> Result<Picked, NoPick> {
        let mut needs = ask.needs;
        // A written time does not wait for a request that can be retried. Copies reach only endpoints in service.
        if needs.probing == Probing::Never
            && needs.reach > Preference::InService
            && self.has_exact_ejections()
        {
            needs.probing = Probing::WhenDue;
        }
        let candidates = self.candidates(operation, ask, now);
        let panic = self.settings.panic.as_ref();
        let picked = pick::pick(&self.balancer, &candidates, panic, needs, now, rng)?;
        Ok(Picked {
            index: picked.index,
            probe: match picked.role {
                PickReason::Probe(probe) => Some(probe),
                PickReason::Usual | PickReason::Panic => None,
            },
            seat: picked.place,
        })
    }

    #[inline]
    fn candidates<'a>(
        &'a self,
        operation: Operation,
        ask: &'a Ask<'a>,
        now: Moment,
    ) -> ClusterCandidates<'a> {
        ClusterCandidates {
            cluster: self,
            ask,
            operation,
            now,
            // Ordering: Relaxed; a hint that the next tick sets right.
            guard: ask.guard.filter(|_| self.state.any_shut.load(Ordering::Relaxed)),
        }
    }

    /// True if a request could go to an endpoint other than `index` that it has not tried and that accepts connections.
    pub fn has_other(&self, index: usize, operation: Operation, ask: &Ask<'_>, now: Moment) -> bool {
        let can_serve = |(index, endpoint): (usize, &Endpoint)| {
            endpoint.weight > 0
                && self.allows(index, operation, ask, now)
                && pick::can_serve(
                    endpoint.state.availability(),
                    &endpoint.state.last_response,
                    self.failures_in_a_row(index),
                )
        };
        let spares_unhealthy =
            self.state.panic.since().is_none() && self.endpoints.iter().enumerate().any(can_serve);
        let reach = match self
            .settings
            .panic
            .as_ref()
            .is_some_and(panic::PanicSettings::asks_all)
        {
            true => Preference::Unhealthy,
            false => Preference::InService,
        };
        self.endpoints.iter().enumerate().any(|(other, endpoint)| {
            let group = Preference::of(endpoint.state.availability(), &endpoint.state.last_response);
            other != index
                && endpoint.weight > 0
                && group.is_some_and(|group| group <= reach)
                && !(spares_unhealthy
                    && pick::is_unhealthy(endpoint.state.availability(), self.ejects_as_written()))
                && !ask.tried.contains(&index_of(other))
                && self.allows(other, operation, ask, now)
                && !self.is_kept_drained(other, ask)
        })
    }

    fn ejects_as_written(&self) -> bool {
        self.settings.written.has_ejection_rule() || self.has_exact_ejections()
    }

    fn failures_in_a_row(&self, index: usize) -> u32 {
        self.endpoints[index]
            .stats
            .as_ref()
            .map_or(0, |stats| stats.failures_in_a_row())
    }

    /// Time at which the last of the refusing endpoints began to refuse; none if none does, or if no request may wait.
    pub fn refusing_since(&self) -> Option<Moment> {
        if self.settings.max_queue == 0 {
            return None;
        }
        self.endpoints
            .iter()
            .filter(|endpoint| endpoint.weight > 0 && !panic::is_taken_out(endpoint.state.availability()))
            .filter_map(|endpoint| endpoint.state.last_response.refusing_since())
            .max()
    }

    /// True if no endpoint is in service and, by the panic settings, all of them are used therefore.
    pub fn asks_all(&self) -> bool {
        let settings = self.settings.panic.as_ref();
        self.state.panic.since().is_some()
            && settings.is_some_and(panic::PanicSettings::asks_all)
            && !self.endpoints.iter().any(Endpoint::is_usable)
    }

    /// Number of available endpoints, and of all endpoints. Endpoints taken out on purpose (by an operator or by discovery) do
    /// not count, nor do those in a drained zone.
    fn standing(&self) -> (usize, usize) {
        let counts = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.weight > 0 && !panic::is_taken_out(endpoint.state.availability()))
            .filter(|endpoint| !endpoint.is_in_drained_zone());
        counts.fold((0, 0), |(available, total), endpoint| {
            (available + usize::from(endpoint.is_usable()), total + 1)
        })
    }
}

fn index_of(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(u32::MAX)
}

/// The members at the moment of a pick.
struct ClusterCandidates<'a> {
    cluster: &'a Cluster,
    ask: &'a Ask<'a>,
    operation: Operation,
    now: Moment,
    /// Index of the breaker to ask; `None` while no breaker can refuse.
    guard: Option<usize>,
}

impl pick::Candidates for ClusterCandidates<'_> {
    type Probe = Probe;
    type Place = Option<ClusterSeat>;

    fn count(&self) -> usize {
        self.cluster.endpoints.len()
    }

    fn takes_part(&self, index: usize) -> bool {
        self.cluster.endpoints[index].weight > 0
    }

    fn availability(&self, index: usize) -> Availability {
        self.cluster.endpoints[index].state.availability()
    }

    fn last_response(&self, index: usize) -> &LastResponse {
        &self.cluster.endpoints[index].state.last_response
    }

    fn load(&self, index: usize) -> &Load {
        &self.cluster.endpoints[index].state.load
    }

    fn share(&self, index: usize, now: Moment) -> f32 {
        let arbiter = &self.cluster.endpoints[index].state.arbiter;
        let factor = arbiter.factor() / self.cluster.state.greatest_share();
        let entered = arbiter.entered();
        match self.cluster.settings.slow_start {
            Some(window) if entered > Moment::ZERO => factor * SlowStart { window }.factor(entered, now),
            _ => factor,
        }
    }

    fn is_tried(&self, index: usize) -> bool {
        self.ask.tried.contains(&index_of(index)) || !self.is_allowed(index)
    }

    fn is_allowed(&self, index: usize) -> bool {
        self.cluster.allows(index, self.operation, self.ask, self.now)
    }

    /// True if the endpoint is at its limit, including one that it has asked for itself.
    fn is_full(&self, index: usize) -> bool {
        let state = &self.cluster.endpoints[index].state;
        let (asked, ask) = (state.asked_at_most(), self.ask);
        let limit = self.cluster.endpoint_limit(state, ask.priority);
        (asked != u32::MAX && state.load.in_flight() >= asked.saturating_add(state.places.tunnels()))
            || limit.is_some_and(|limit| state.places.in_flight() >= limit)
    }

    fn take(&self, index: usize) -> Option<Self::Place> {
        self.cluster.take_place(index, self.ask)
    }

    fn may_be_due(&self) -> bool {
        // Ordering: Relaxed; a hint that the sweep sets right.
        self.cluster.settings.outlier.is_some() && self.cluster.state.any_out.load(Ordering::Relaxed)
    }

    fn try_probe(&self, index: usize, now: Moment, _: &mut Prng) -> Option<Probe> {
        let settings = self.cluster.settings.outlier.as_ref()?;
        let ejection = &self.cluster.endpoints[index].state.ejection;
        (!settings.returns_untested(self.cluster.settings.written))
            .then(|| ejection.try_probe(&settings.ejection, now))?
    }

    fn try_early(&self, index: usize, now: Moment, _: &mut Prng) -> Option<Probe> {
        let settings = self.cluster.settings.outlier.as_ref()?;
        let ejection = &self.cluster.endpoints[index].state.ejection;
        ejection.try_early(&settings.ejection, now)
    }

    fn try_trial(&self, index: usize, now: Moment) -> Option<Probe> {
        let settings = self.cluster.settings.outlier.as_ref()?;
        let state = &self.cluster.endpoints[index].state;
        let is_only_ejected = state.availability().is_removed_only_by(OpinionSource::Ejection);
        is_only_ejected.then(|| state.ejection.try_trial(&settings.ejection, now))?
    }

    fn is_failing(&self, index: usize, now: Moment) -> bool {
        let stats = self.cluster.endpoints[index].stats.as_ref();
        stats.is_some_and(|stats| stats.has_just_failed(now))
    }

    fn ejects_as_written(&self) -> bool {
        self.cluster.ejects_as_written()
    }

    fn failures_in_a_row(&self, index: usize) -> u32 {
        self.cluster.failures_in_a_row(index)
    }

    fn tests_silence(&self) -> bool {
        let settings = self.cluster.settings.outlier.as_ref();
        settings.is_some_and(|settings| settings.mode.enforces())
            && !self.cluster.state.pages.is_silence_routine(self.now)
    }

    fn forecast(&self, index: usize, now: Moment) -> AdmissionForecast {
        self.cluster.endpoints[index].forecast(self.guard, now)
    }

    fn may_be_shut(&self) -> bool {
        self.guard.is_some()
    }

    fn is_sole(&self, index: usize) -> bool {
        self.ask.among.is_some_and(|among| among.len() == 1) && self.ask.admits(index)
    }

    fn is_lasting(&self) -> bool {
        self.ask.request_class == RequestClass::Lasting
    }

    fn is_barred(&self, index: usize) -> bool {
        (self.operation == Operation::Write && self.cluster.is_standby(index))
            || self.cluster.is_kept_drained(index, self.ask)
    }

    fn panics(&self) -> bool {
        self.cluster.state.panic.since().is_some()
    }
}
