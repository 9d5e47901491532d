//! The replica for a read: one that keeps the level, and under `read_your_writes` has passed the barrier.
//!
//! The barrier is the primary's position, asked for after the read has arrived. So it includes every commit that anybody could
//! know of, however it got there.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::{
    self, ConsistencyLevel, Coverage, LeaderRouting, Lineage, MemberStatus, Need, Operation, Position,
    RouteTo, RoutingInput, Set,
};
use bellwether_core::balance::Distance;
use bellwether_core::limit::RequestClass;
use bellwether_core::retry::RetryState;
use bellwether_core::shed::Priority;
use bellwether_core::{Moment, Reason};

use bellwether_core::status::PostgresTrouble;
use bellwether_postgres::startup::Startup;
use bellwether_postgres::{Obstacle, Role, frame};

use super::caller::SessionCaller;
use super::driver::{Driver, IN_USE};
use super::leaderless::last_position;
use super::member::Server;
use super::report::OLD_PASSWORD;
use super::server::Login;
use crate::tcp::Connected;
use crate::tcp::attempt::Attempt;
use bellwether_cluster::group::GroupSnapshot;
use bellwether_cluster::postgres::PositionSource;
use bellwether_cluster::{Ask, NoPick, Picked, Tried};

/// A login costs as much as hundreds of reads, so a session tries another replica no sooner.
const CHANGE_AFTER: Duration = Duration::from_secs(1);

/// Lets a replica that has joined or returned get its share of old sessions.
const MAX_AGE: Duration = Duration::from_mins(2);

/// A session's use of replicas.
#[derive(Default)]
pub(super) struct Reads {
    opened: Moment,
    used: Moment,
    not_before: Moment,
    /// Logins in a row that replicas have refused.
    refusals: u8,
    /// Has answered since the connection was opened. A replica that restarts may go back behind its earlier answers.
    source: Option<(Rc<PositionSource>, Moment)>,
    /// In a pool, this lets the balancer count the session.
    attempt: Option<Box<Attempt>>,
}

impl Driver {
    pub(super) async fn place_read(&mut self) {
        match self.find_replica().await {
            Ok(()) => {
                self.reads.used = self.cx.worker.tools.wheel.recent();
                self.session.use_replica();
            }
            Err(why) => self.session.decline(why),
        }
    }

    async fn find_replica(&mut self) -> Result<(), Obstacle> {
        let now = self.cx.worker.tools.wheel.recent();
        // The primary decides whether a session goes on.
        if self.lacks_primary() {
            return Err(Obstacle::Session);
        }
        let last =
            match self.needs_barrier() && !self.primary.as_ref().is_some_and(|primary| primary.leads(now)) {
                true => Box::pin(last_position(&self.cluster, &self.cx.tcp, &self.cx.worker)).await,
                false => None,
            };
        self.lacks_barrier = self.needs_barrier() && last.is_none();
        let among = self.candidates(last.as_ref(), now)?;
        let present = self.replica.as_ref().map(|replica| replica.endpoint().state.id);
        let kept = among
            .iter()
            .map(group::Member::index)
            .find(|index| Some(self.cluster.endpoints[*index].state.id) == present);
        let index = match kept {
            Some(index) if among.len() == 1 || now.since(self.reads.opened) < MAX_AGE => index,
            None if present.is_some()
                && last.is_none()
                && now.since(self.reads.used.max(self.reads.opened)) < CHANGE_AFTER =>
            {
                return Err(Obstacle::Behind);
            }
            _ if now < self.reads.not_before => return Err(Obstacle::NoReplica),
            _ => Box::pin(self.open_replica(&among))
                .await
                .ok_or(Obstacle::NoReplica)?,
        };
        if self.pooling.is_some() {
            let only = among.iter().filter(|place| place.index() == index).collect();
            let opened = self.borrow_replica(&only).await.ok_or(Obstacle::NoReplica)?;
            self.reads.source.take_if(|(_, asked)| *asked < opened);
        }
        match self.needs_barrier() {
            true => self.pass_barrier(index, last).await.ok_or(Obstacle::Behind),
            false => Ok(()),
        }
    }

    fn needs_barrier(&self) -> bool {
        self.cx.tcp.terms.policy.level == ConsistencyLevel::ReadYourWrites
    }

    /// Places of the endpoints that may get the read. `last` is the barrier if there is no primary.
    fn candidates(&self, last: Option<&(Lineage, Position)>, now: Moment) -> Result<Set, Obstacle> {
        let cluster = &self.cluster;
        let leadership = cluster.leadership.as_ref().ok_or(Obstacle::NoReplica)?;
        let snapshot = leadership.group.snapshot();
        let view = &*snapshot.view;
        let status = |member| self.status(&snapshot, member, now);
        let mut routing = LeaderRouting::new(
            Operation::Read,
            leadership.policy(&self.cx.tcp.terms.policy),
            now,
            now,
            Duration::ZERO,
        );
        let members = match routing.next(
            &RoutingInput {
                view,
                session: Need::Nothing,
                is_queued: false,
                now,
            },
            status,
            || false,
        ) {
            RouteTo::Members(members) => members,
            RouteTo::Refuse(Reason::NoEndpoint) => return Err(Obstacle::NoReplica),
            _ => return Err(Obstacle::Behind),
        };
        // Positions compare only within one history.
        let may_pass = |member| {
            let (lineage, _) = view
                .member(member)?
                .position
                .as_ref()
                .filter(|(lineage, _)| Some(*lineage) == self.lineage)?;
            let source = PositionSource::of(
                cluster,
                snapshot.endpoint(&cluster.endpoints, member)?,
                *lineage,
                false,
                &self.cx.worker.tools.wheel,
            );
            Some(match last {
                Some((lineage, position)) => view.satisfies(member, *lineage, position) == Coverage::Covered,
                None => self.primary.is_some() && !source.is_behind(),
            })
        };
        let fresh = members
            .iter()
            .chain(routing.probes().iter())
            .filter(|member| !self.needs_barrier() || may_pass(*member) == Some(true));
        Some(snapshot.places(&cluster.endpoints, &fresh.collect()))
            .filter(|places| !places.is_empty())
            .ok_or(Obstacle::Behind)
    }

    async fn pass_barrier(&mut self, index: usize, last: Option<(Lineage, Position)>) -> Option<()> {
        let (cluster, wheel, lineage) = (&self.cluster, &self.cx.worker.tools.wheel, self.lineage?);
        let replica = PositionSource::of(cluster, index, lineage, false, wheel);
        if self
            .reads
            .source
            .as_ref()
            .is_none_or(|(known, _)| !Rc::ptr_eq(known, &replica))
        {
            let asked = wheel.now();
            replica.ask().await?;
            self.reads.source = Some((Rc::clone(&replica), asked));
        }
        if let Some((_, Position::Lsn(barrier) | Position::U64(barrier))) = last {
            return (replica.ask().await? >= barrier).then_some(());
        }
        let own = self.primary.as_ref()?.endpoint().state.id;
        let primary = cluster
            .endpoints
            .iter()
            .position(|endpoint| endpoint.state.id == own)?;
        let barrier = PositionSource::of(cluster, primary, lineage, true, wheel)
            .ask()
            .await?;
        // A former primary answers too.
        let is_valid = self.primary.as_ref()?.leads(wheel.now());
        (is_valid && replica.reaches(barrier, self.cx.tcp.terms.policy.wait).await).then_some(())
    }

    async fn open_replica(&mut self, among: &Set) -> Option<usize> {
        self.close_replica();
        if self.pooling.is_some() {
            return self.choose_replica(among);
        }
        let opened = self.connect_to_any(among, &self.startup.clone()).await;
        let replica = opened.map(|(login, connected)| {
            let (server, greeting) = Server::own(*login, connected);
            self.session.attach(Role::Replica, greeting);
            server
        });
        self.change_replica(replica);
        Some(self.replica.as_ref()?.index)
    }

    /// Joins the pool of a replica.
    fn choose_replica(&mut self, among: &Set) -> Option<usize> {
        let (cluster, worker) = (Arc::clone(&self.cluster), Rc::clone(&self.cx.worker));
        let (index, attempt) = match self.pick(among, &Tried::new(), &RetryState::new(None, false)) {
            Ok(picked) => {
                let (index, generation) = (picked.index, worker.reader.current().generation);
                let attempt =
                    Attempt::begin(&cluster, picked, generation, &worker, worker.tools.wheel.recent());
                (index, Some(Box::new(attempt.without_connection())))
            }
            // The limits count connections, and the session needs no new one.
            Err(NoPick::AtLimit) => {
                let is_near =
                    |place: &group::Member| cluster.balancer.distance(place.index()) == Some(Distance::Near);
                let near: Set = among.iter().filter(is_near).collect();
                let places = if near.is_empty() { among } else { &near };
                let chosen = worker.rng.borrow_mut().next_u64() as usize % places.len();
                (places.iter().nth(chosen)?.index(), None)
            }
            Err(_) => return None,
        };
        self.change_replica(Some(self.cx.join_pool((cluster, index, None), &self.startup)));
        self.reads.attempt = attempt;
        Some(index)
    }

    pub(super) fn change_replica(&mut self, replica: Option<Server>) {
        self.replica = replica;
        let now = self.cx.worker.tools.wheel.now();
        self.reads = Reads {
            opened: now,
            used: now,
            // Each refusal is a line in the server's log.
            not_before: now.plus((CHANGE_AFTER * (1 << self.reads.refusals.min(6))).min(IN_USE)),
            refusals: self.reads.refusals,
            source: None,
            attempt: None,
        };
    }

    fn pick(&self, among: &Set, tried: &Tried, retries: &RetryState<'_>) -> Result<Picked, NoPick> {
        let (cluster, worker) = (&self.cluster, &self.cx.worker);
        let hash = (cluster.balancer.policy().is_hashing()).then(|| self.cx.hash(cluster));
        let ask = Ask {
            tried,
            among: Some(among),
            needs: retries.needs_of_connection(hash.flatten()),
            priority: Priority::Normal,
            request_class: RequestClass::Lasting,
            guard: self.cx.guard(cluster),
        };
        cluster.pick(
            Operation::Read,
            &ask,
            worker.tools.wheel.recent(),
            &mut worker.rng.borrow_mut(),
        )
    }

    pub(super) async fn connect_to_any(
        &mut self,
        among: &Set,
        startup: &Startup,
    ) -> Option<(Box<Login>, Connected)> {
        let cluster = Arc::clone(&self.cluster);
        let (mut tried, mut retries) = (Tried::new(), RetryState::new(None, false));
        while tried.len() < among.len() && !retries.needs_pause() {
            let picked = self.pick(among, &tried, &retries).ok()?;
            let mut caller = SessionCaller {
                client: &mut self.client,
                startup,
                credentials: self.credentials.as_ref(),
                written: self.cx.written_password(),
                role: Role::Replica,
                is_idle: false,
            };
            // The log names the primary.
            let (index, logged) = (picked.index, (self.cx.asked.take(), self.cx.attempts));
            let opened = self.cx.open(&cluster, picked, None, None, &mut caller).await;
            (self.cx.asked, self.cx.attempts) = logged;
            if let Ok((Err(error), ..)) = &opened {
                self.reads.refusals = self.reads.refusals.saturating_add(1);
                // One refusal may come from a replica that does not have the role yet.
                if frame::field(error, b'C') == b"28P01" && self.reads.refusals > 1 {
                    cluster.set_postgres_trouble(
                        PostgresTrouble::Password,
                        &self.startup.user(),
                        Some(OLD_PASSWORD),
                    );
                }
            }
            if let Ok((Ok(login), held, attempt)) = opened {
                if std::mem::take(&mut self.reads.refusals) > 1 {
                    cluster.set_postgres_trouble(PostgresTrouble::Password, &self.startup.user(), None);
                }
                let connected = Connected {
                    cluster,
                    index,
                    held,
                    tie: None,
                    _placement: None,
                    _attempt: attempt,
                    _seat: None,
                };
                return Some((login, connected));
            }
            tried.push(u32::try_from(index).ok()?);
            retries.not_connected();
        }
        None
    }

    /// Whether a member may get the next read. Ejection is for failed connections, so it does not concern an open one.
    fn status(&self, snapshot: &GroupSnapshot, member: group::Member, now: Moment) -> MemberStatus {
        let is_own = || {
            let own = self.replica.as_ref();
            own.and_then(|own| snapshot.member(own.index, own.endpoint().state.id)) == Some(member)
        };
        match snapshot.status(&self.cluster, member, now) {
            _ if snapshot
                .view
                .member(member)
                .is_none_or(|known| known.role != group::Role::Follower) =>
            {
                MemberStatus::Out
            }
            MemberStatus::LastResort | MemberStatus::ProbeDue
                if is_own() && !snapshot.is_down(&self.cluster, member, now) =>
            {
                MemberStatus::InService
            }
            MemberStatus::LastResort => MemberStatus::Out,
            status => status,
        }
    }

    /// Leaves a replica that is not used, or that does not answer and is down.
    pub(super) fn review_replica(&mut self, now: Moment) {
        let Some((replica, leadership)) = self.replica.as_ref().zip(self.cluster.leadership.as_ref()) else {
            return;
        };
        let snapshot = leadership.group.snapshot();
        let member = snapshot.member(replica.index, replica.endpoint().state.id);
        // A database that does not answer the proxy's questions is reported as reserved.
        let is_reserved = |member| {
            snapshot
                .view
                .member(member)
                .is_some_and(|known| known.role == group::Role::Reserved)
        };
        let is_down =
            member.is_none_or(|member| snapshot.is_down(&self.cluster, member, now) || is_reserved(member));
        let is_out = member.is_none_or(|member| self.status(&snapshot, member, now) == MemberStatus::Out);
        let has_no_use = match self.session.is_at_replica() {
            true => is_down && now.since(self.used) >= CHANGE_AFTER,
            false => is_out || now.since(self.reads.used) >= IN_USE,
        };
        if has_no_use {
            self.close_replica();
        }
    }

    fn close_replica(&mut self) {
        if let Some(mut server) = self.replica.take().filter(|_| !self.session.is_at_replica()) {
            server.socket().into_iter().for_each(super::Socket::terminate);
            server.finish();
        }
        (self.reads.source, self.reads.attempt) = (None, None);
        self.session.lose_replica();
    }
}
