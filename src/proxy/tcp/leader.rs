//! Choice of endpoints for a TCP connection to a cluster with a leader.
//!
//! A connection is routed once, when it is opened: what is said on it later is not read. So it is a write or a read as
//! a whole, as its listener is configured, and a promise that would have to be kept with every answer (a position, a
//! bound on staleness) is kept for the moment of its opening. What no byte stream can carry is not promised: a position
//! that the leader has confirmed cannot be sent along, so a read that needs one is refused.
//!
//! Invariant: a connection that may write goes to the leader whose claim holds now, or nowhere.

use bellwether_core::budget::Spent;
use bellwether_core::group::{Leader, LeaderRouting, Member, Need, RouteTo, RoutingInput, Set};
use bellwether_core::{Moment, Reason};

use super::ConnectionCx;
use crate::leader::lease::{LeaderClaim, LeaseGuard};
use bellwether_cluster::group::GroupSnapshot;
use bellwether_cluster::{Cluster, Tried};
use bellwether_snapshot::OnLeaderChange;

/// Endpoints that may take a connection, by their place in the cluster.
#[derive(Debug, Default)]
pub(super) struct Destination {
    /// The endpoints that may be picked; none for all.
    pub(super) among: Option<Set>,
    /// Of these, ejected ones that are tested.
    probes: Set,
    /// The connection ends when another one leads.
    lease: Option<LeaseGuard>,
    /// The leader takes it although a replica should.
    pub(super) fallback: Option<Spent>,
}

impl Destination {
    /// Lease for the connection to an endpoint that was picked; none if it may outlast its leader.
    pub(super) fn lease_at(&mut self, index: usize) -> Option<LeaseGuard> {
        let is_probe = self
            .probes
            .contains(Member(u16::try_from(index).unwrap_or(u16::MAX)));
        self.lease.take().filter(|_| !is_probe)
    }
}

impl ConnectionCx {
    /// Finds out where the connection may go, and waits for a leader if need be.
    pub(super) async fn route(&self, cluster: &Cluster, tried: &Tried) -> Result<Destination, Reason> {
        let Some(leadership) = &cluster.leadership else {
            return Ok(Destination::default());
        };
        let wheel = &self.worker.tools.wheel;
        self.worker.leases.follow(&cluster.name, &leadership.group);
        let mut news = leadership.group.subscribe();
        let terms = &self.tcp.terms;
        let (policy, wait_limit) = (leadership.policy(&terms.policy), leadership.max_wait());
        let mut routing = LeaderRouting::new(
            terms.operation,
            policy,
            self.started,
            Moment::FAR_FUTURE,
            wait_limit,
        );
        let is_for_replicas = routing.is_for_replicas(Need::Nothing);
        if is_for_replicas && tried.is_empty() {
            leadership.offer_to_replicas(wheel.now());
        }
        loop {
            let now = wheel.now();
            let snapshot = leadership.group.snapshot();
            routing.tried = snapshot.members(&cluster.endpoints, tried);
            let known = RoutingInput {
                view: &snapshot.view,
                session: Need::Nothing,
                is_queued: false,
                now,
            };
            let mut fallback = None;
            let may_fall_back = || leadership.may_fall_back(&cluster.metrics, now, &mut fallback);
            match routing.next(
                &known,
                |member| snapshot.status(cluster, member, now),
                may_fall_back,
            ) {
                RouteTo::Members(members) => {
                    let probes = snapshot.places(&cluster.endpoints, routing.probes());
                    let members = snapshot.places(&cluster.endpoints, &members);
                    return Ok(Destination {
                        among: Some(members.iter().chain(probes.iter()).collect()),
                        probes,
                        lease: self.lease(cluster, routing.leader(), &snapshot),
                        fallback,
                    });
                }
                RouteTo::Wait(_) | RouteTo::Hold(_) => {
                    tokio::select! {
                        biased;
                        _ = news.changed() => {}
                        () = wheel.sleep_until(routing.leader_deadline) => {}
                    }
                }
                RouteTo::Confirm(_) => return Err(Reason::StalenessUnknown),
                // A connection has no session that could lose something.
                RouteTo::Lost(_) => return Err(Reason::PositionLost),
                RouteTo::Refuse(reason) => return Err(reason),
            }
        }
    }

    /// Ties the connection to the leader that it is for.
    fn lease(
        &self,
        cluster: &Cluster,
        leader: Option<Leader>,
        snapshot: &GroupSnapshot,
    ) -> Option<LeaseGuard> {
        let leader = leader.filter(|_| self.tcp.terms.on_leader_change == OnLeaderChange::Close)?;
        let claim = LeaderClaim::of(&leader, snapshot)?;
        Some(self.worker.leases.join(&cluster.name, claim))
    }
}
