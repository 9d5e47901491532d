//! One connection of a TCP listener, from its first byte to its last.
//!
//! The steps are those of a request, without the ones that need a protocol: find an endpoint, connect, try another one
//! as long as nothing of the client's has been passed on, then let bytes go both ways until both sides have finished.
//! An endpoint is judged only by whether it accepts connections; a later reset may be intended.
//!
//! A byte stream cannot carry an error. So a connection that ends early is reset on both sides (`Leg`), so that no peer
//! takes truncated data for complete, or a refusal for an empty response.
//!
//! Invariants: nothing is passed on for a client that has given up during a wait; a connection is counted and logged
//! once, however it ends; it holds no snapshot while it lasts.

mod attempt;
mod client;
mod observer;
pub(crate) mod postgres;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bellwether_consistency::group::review::Open;
use bellwether_consistency::group::{ConsistencyLevel, Need, Operation};
use bellwether_core::limit::RequestClass;
use bellwether_core::retry::RetryState;
use bellwether_core::shed::Priority;
use bellwether_core::{Deadline, Moment, Phase, Reason, TerminatedBy};
use bytes::Bytes;

use crate::admission::{Admission, check_overload, while_placed};
use crate::callers;
use crate::leader::tie::{Tie, while_tied};
use crate::outgoing::{Lookups, OutgoingConnection, Progress};
use crate::request::permit::{ConnectionPermit, RouteRefusal, Withdrawal};
use crate::timeline::{LazyTimeline, PickFacts, noting_wait};
use crate::worker::Worker;
use attempt::Attempt;
use client::{Caller, Client, watching};
use observer::ConnectionObserver;

use bellwether_cluster::connect::ConnectError;
use bellwether_cluster::exchange::refused_late;
use bellwether_cluster::group::placement::{Placed, Placement};
use bellwether_cluster::pool::Held;
use bellwether_cluster::{Ask, AwaitingReturn, Cluster, ClusterSeat, NoPick, Picked, Tried};
use bellwether_headers::Headers;
use bellwether_message::log_field::LogValues;
use bellwether_message::template::TemplateValues;
use bellwether_net::tls::{Alpn, MESH_CONNECTED};
use bellwether_net::{Io, PeerInfo};
use bellwether_route::{HashKey, KeySource, combined_hash};
use bellwether_snapshot::cell::World;
use bellwether_snapshot::{ClusterId, Listener, OnLeaderChange, Tcp, TcpTarget};
use bellwether_telemetry::{AccessRecord, AttemptKind, Timeline, WaitKind};
use bellwether_wire::ExchangeError;
use bellwether_wire::tunnel::{self, Carried, Side, Tunnel, TunnelEnd};

/// Hash key of connections, unless the cluster is configured with one that connections have.
const OF_CLIENT: &[HashKey] = &[HashKey::ClientIp];

/// What a listener with `sni` knows of a connection.
#[derive(Debug)]
pub(crate) struct NamedConnection {
    /// Name that the client asks for.
    pub(crate) name: Option<Box<str>>,
    /// Label of the entry that has taken it; none if the listener serves it.
    pub(crate) entry: Option<Arc<str>>,
}

/// What the steps before have found out about a connection.
pub(crate) enum Known {
    /// On a listener with `sni`, the name that it asks for.
    Named(Option<Rc<NamedConnection>>),
    /// In a sidecar, what it calls if that is no Service.
    Captured(Option<Rc<OutgoingConnection>>),
}

/// Serves a connection to its end. Returns the refusal, if that end is due to a route.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    world: World,
    listener: Arc<Listener>,
    tcp: Arc<Tcp>,
    io: Io,
    peer: PeerInfo,
    named: Option<Rc<NamedConnection>>,
) -> Option<Box<RouteRefusal>> {
    serve_as(worker, world, listener, tcp, io, peer, Known::Named(named)).await
}

pub(crate) async fn serve_as(
    worker: Rc<Worker>,
    world: World,
    listener: Arc<Listener>,
    tcp: Arc<Tcp>,
    io: Io,
    peer: PeerInfo,
    known: Known,
) -> Option<Box<RouteRefusal>> {
    let (named, outgoing) = match known {
        Known::Named(named) => (named, None),
        Known::Captured(outgoing) => (None, outgoing),
    };
    let mut client = Leg::new(io, &[]);
    let cut = worker.cut_off.join();
    // Only the permit needs the routes, and it follows reloads.
    let without_routes = listener.without_routes();
    let mut permit = ConnectionPermit::new(&worker, listener, Rc::new(peer.clone()), true);
    permit.named.clone_from(&named);
    let mut cx = ConnectionCx::new(worker, without_routes, tcp, peer);
    cx.named = named;
    cx.outgoing = outgoing;
    if !cx.tcp.allow.admit(cx.client_ip) {
        cx.reason = Some(Reason::Denied);
        return None;
    }
    let counted = match permit.may_be_probe() {
        true => None,
        false => callers::connected(&cx.worker, &cx.listener, &cx.peer),
    };
    let mut withdrawn = None;
    let mut denial = cx.outgoing.clone().map(|outgoing| {
        let (worker, listener) = (Rc::clone(&cx.worker), Arc::clone(&cx.listener));
        Box::pin(async move { outgoing.until_denied(&worker, &listener).await })
    });
    let ended = {
        let mut work = pin!(cx.run(world, &mut client));
        poll_fn(|task| {
            if let Poll::Ready(why) = permit.poll_withdrawn(task) {
                withdrawn = Some(why);
                return Poll::Ready(Err(Reason::Denied));
            }
            if denial
                .as_mut()
                .is_some_and(|denial| denial.as_mut().poll(task).is_ready())
            {
                return Poll::Ready(Err(Reason::Denied));
            }
            match work.as_mut().poll(task) {
                Poll::Pending if cut.poll_draining(task) => Poll::Ready(Err(Reason::Draining)),
                polled => polled,
            }
        })
        .await
    };
    cx.reason = ended.err();
    if let Some(outgoing) = &cx.outgoing {
        let progress = match (cx.connect, cx.carried.get().down) {
            (None, _) => Progress::NotConnected,
            (Some(_), 0) => Progress::Unanswered,
            (Some(_), 1..) => Progress::Answered,
        };
        outgoing.finish(&cx.worker, cx.reason, progress);
        if let Err(why) = outgoing.clearance() {
            cx.cause = Some((*why).into());
        }
    }
    if let Some(connection) = counted {
        connection.end(callers::result_of_bytes(cx.reason, cx.phase));
    }
    if let (Phase::Connect, Some(mesh)) = (cx.phase, cx.listener.mesh()) {
        mesh.unreachable(&cx.peer.local);
    }
    match withdrawn? {
        Withdrawal::Route(refusal) => {
            cx.cause = Some(refusal.to_string().into());
            return Some(refusal);
        }
        Withdrawal::PlainText => cx.cause = Some("it is in plain text, and `mesh` has become strict".into()),
        Withdrawal::Tls(_) | Withdrawal::ProxyHeader | Withdrawal::Address => {}
    }
    None
}

/// One side of a connection. Dropping it resets it, unless it is known to be whole.
#[derive(Debug)]
struct Leg {
    tunnel: Tunnel,
    whole: bool,
}

impl Leg {
    /// `first` goes to the other side before anything that this one sends.
    fn new(io: Io, first: &'static [u8]) -> Self {
        Self {
            tunnel: Tunnel::stream(io, Bytes::from_static(first)),
            whole: false,
        }
    }
}

impl Drop for Leg {
    fn drop(&mut self) {
        if !self.whole {
            self.tunnel.abort();
        }
    }
}

/// The guards that a connection to an endpoint holds.
struct Connected {
    cluster: Arc<Cluster>,
    index: usize,
    held: Held,
    tie: Option<Box<Tie>>,
    /// May hold the permission to use the leader instead of a replica.
    _placement: Option<Box<Placement>>,
    /// Until the connection ends the endpoint has it in flight.
    _attempt: Attempt,
    _seat: Option<ClusterSeat>,
}

/// Context of one connection. Dropping it updates the metrics and writes the log line.
struct ConnectionCx {
    worker: Rc<Worker>,
    listener: Arc<Listener>,
    tcp: Arc<Tcp>,
    peer: PeerInfo,
    named: Option<Rc<NamedConnection>>,
    outgoing: Option<Rc<OutgoingConnection>>,
    client_ip: IpAddr,
    started: Moment,
    attempts: u32,
    phase: Phase,
    /// Cluster and endpoint tried last.
    asked: Option<(Arc<Cluster>, usize)>,
    connect: Option<Duration>,
    /// Read where it is written, in the middle of the tunnel: a connection may be cut there.
    carried: Cell<Carried>,
    reason: Option<Reason>,
    /// Details of the reason, for the log.
    cause: Option<Box<str>>,
    /// Role and database of a session of PostgreSQL, for the log.
    login: Option<Box<[String; 2]>>,
    timeline: LazyTimeline,
}

impl ConnectionCx {
    fn new(worker: Rc<Worker>, listener: Arc<Listener>, tcp: Arc<Tcp>, peer: PeerInfo) -> Self {
        Self {
            started: worker.tools.wheel.now(),
            client_ip: peer
                .client()
                .map_or(IpAddr::from([127, 0, 0, 1]), |address| address.ip()),
            attempts: 0,
            phase: Phase::Queue,
            asked: None,
            connect: None,
            carried: Cell::default(),
            // The reason if the connection is dropped before another one is known.
            reason: Some(Reason::Draining),
            cause: None,
            timeline: match worker.metrics.tap.is_watched() {
                true => LazyTimeline::watched(),
                false => LazyTimeline::default(),
            },
            named: None,
            outgoing: None,
            login: None,
            worker,
            listener,
            tcp,
            peer,
        }
    }

    async fn run(&mut self, world: World, client: &mut Leg) -> Result<(), Reason> {
        if self
            .outgoing
            .as_ref()
            .is_some_and(|outgoing| outgoing.clearance().is_err())
        {
            self.phase = Phase::Route;
            return Err(Reason::Denied);
        }
        let cluster = world.cluster(self.choose_cluster()?).ok_or(Reason::NoUpstream)?;
        check_overload(&self.worker, Priority::Normal)?;
        let mut caller = Client::new(&mut client.tunnel, self.started);
        let (io, connected) = self
            .connect(Arc::clone(cluster), &mut caller)
            .await
            .inspect_err(|_| cluster.metrics.count_unserved_connection())?;
        let first: &[u8] = if self.is_from_sidecar() {
            &[MESH_CONNECTED]
        } else {
            &[]
        };
        // The snapshot may change many times while a connection lasts.
        drop(world);
        let awaiting_since = caller.awaiting_since();
        let _message = caller.into_message();
        self.carry(client, Leg::new(io, first), connected, awaiting_since)
            .await
    }

    fn choose_cluster(&mut self) -> Result<ClusterId, Reason> {
        match &self.tcp.target {
            TcpTarget::Cluster(id) => Ok(*id),
            TcpTarget::Split(split, clusters) => {
                let choice = split.by_draw(self.worker.rng.borrow_mut().next_u64());
                clusters.get(choice).copied().ok_or(Reason::NoUpstream)
            }
            TcpTarget::Unrouted => {
                self.phase = Phase::Route;
                self.cause = Some(match self.server_name() {
                    Some(name) => format!("no entry of `sni` takes {name}").into(),
                    None => "no entry of `sni` takes a connection without a name".into(),
                });
                Err(Reason::NoRoute)
            }
        }
    }

    /// Name that the client asks for, on a listener with `sni`.
    fn server_name(&self) -> Option<&str> {
        self.named.as_ref()?.name.as_deref()
    }

    /// Finds an endpoint that takes the connection.
    async fn connect<C: Caller>(
        &mut self,
        mut cluster: Arc<Cluster>,
        client: &mut C,
    ) -> Result<(C::Greeted, Connected), Reason> {
        let worker = Rc::clone(&self.worker);
        let wheel = &worker.tools.wheel;
        let is_hashing = cluster.balancer.policy().is_hashing();
        let hash = is_hashing.then(|| self.hash(&cluster)).flatten();
        let (mut tried, mut seat, mut last) = (Tried::new(), None, None);
        let mut retries = RetryState::new(None, false);
        let mut waiting = None;
        let mut placement = self.placement(&cluster);
        if let Some(placement) = placement.as_mut().filter(|_| client.goes_out_of_turn()) {
            placement.go_out_of_turn();
        }
        loop {
            self.phase = Phase::Queue;
            client.give_way(&cluster, wheel).await;
            let mut among = None;
            if let Some(placement) = &mut placement {
                let placed = Box::pin(self.place(placement, &cluster, client)).await?;
                if placed.starts_over || placed.later.is_some() {
                    tried.clear();
                    retries.start_over();
                }
                cluster = placed.later.unwrap_or(cluster);
                among = Some(placed.among);
            }
            let ask = Ask {
                tried: &tried,
                among: among.as_ref(),
                needs: retries.needs_of_connection(hash),
                priority: Priority::Normal,
                request_class: RequestClass::Lasting,
                guard: self.guard(&cluster).filter(|_| placement.is_none()),
            };
            let again = match last {
                None if seat.is_none() => None,
                _ if retries.needs_pause() => Some(Err(Reason::NoEndpoint)),
                _ => match cluster.pick(
                    Operation::Write,
                    &ask,
                    wheel.recent(),
                    &mut worker.rng.borrow_mut(),
                ) {
                    Err(NoPick::AtLimit) if cluster.is_limited() => None,
                    picked => Some(picked.map_err(NoPick::reason)),
                },
            };
            let picked = if let Some(picked) = again {
                picked
            } else {
                // It takes a new place together with one at an endpoint.
                seat = None;
                let entering = self.enter(&cluster, &ask, client);
                let Some(entered) = while_placed(placement.as_deref(), entering).await else {
                    self.timeline.end_wait(&self.worker);
                    continue;
                };
                entered.map(|(place, picked, later)| {
                    seat = place;
                    if let Some(later) = later {
                        cluster = later;
                        tried.clear();
                    }
                    picked
                })
            };
            let picked = match (picked, last) {
                (Ok(picked), _) => picked,
                (Err(_), Some(last)) => {
                    self.wait_for_return(&cluster, &mut retries, &mut waiting, client, last)
                        .await?;
                    tried.clear();
                    continue;
                }
                (Err(reason), None) => return Err(reason),
            };
            let index = picked.index;
            let last_response = &cluster.endpoints[index].state.last_response;
            if retries.has_waited() && !last_response.may_reconnect(wheel.recent()) {
                retries.pass_over();
                tried.push(u32::try_from(index).unwrap_or(u32::MAX));
                continue;
            }
            if client.has_given_up(&cluster, wheel).await {
                placement.iter_mut().for_each(|placement| placement.skip());
                return Err(Reason::ClientClosed);
            }
            if placement
                .as_mut()
                .is_some_and(|placement| !placement.holds(index))
            {
                continue;
            }
            let mut tie = placement
                .as_deref()
                .map(|placement| self.tie(placement, &cluster, index));
            if self.timeline.is_started() {
                let kind = if last.is_none() {
                    AttemptKind::First
                } else {
                    AttemptKind::Retry
                };
                let pick = PickFacts {
                    cluster: &cluster,
                    picked: &picked,
                    tried: &tried,
                    among: among.as_ref(),
                    hash,
                    placement: placement.as_deref(),
                    named_by: None,
                };
                self.timeline.begin_attempt(kind, &pick, wheel.recent());
            }
            let opened = self.open(
                &cluster,
                picked,
                placement.as_deref_mut(),
                tie.as_deref_mut(),
                client,
            );
            match opened.await {
                Ok((greeted, held, attempt)) => {
                    return Ok((
                        greeted,
                        Connected {
                            cluster,
                            index,
                            held,
                            tie,
                            _placement: placement,
                            _attempt: attempt,
                            _seat: seat,
                        },
                    ));
                }
                Err(reason) => last = Some(reason),
            }
            if matches!(last, Some(Reason::ConnectTimeout | Reason::LeaderChanged)) {
                client.begins_to_wait();
            }
            if last != Some(Reason::LeaderChanged) {
                tried.push(u32::try_from(index).unwrap_or(u32::MAX));
            }
            retries.not_connected();
        }
    }

    /// Placement in a cluster with a leader. A connection is a write or a read as a whole, as its listener says.
    fn placement(&self, cluster: &Cluster) -> Option<Box<Placement>> {
        let leadership = cluster.leadership.as_ref()?;
        Some(Box::new(Placement::new(
            leadership,
            self.tcp.terms.operation,
            leadership.policy(&self.tcp.terms.policy),
            self.worker.tools.wheel.recent(),
            Moment::FAR_FUTURE,
            &self.worker.tools.wheel,
            self.worker.id,
        )))
    }

    async fn place(
        &mut self,
        placement: &mut Placement,
        cluster: &Cluster,
        client: &mut impl Caller,
    ) -> Result<Placed, Reason> {
        let present = || self.worker.cluster_now(&cluster.name);
        let now = self.worker.tools.wheel.now();
        let routing = placement.routing();
        self.timeline.promised(routing.operation, routing.policy.level);
        self.timeline.begin_wait(&self.worker, WaitKind::Hold);
        let (placed, has_waited) =
            noting_wait(pin!(placement.next(cluster, present, Need::Nothing, client, now))).await;
        self.timeline.end_wait_if(&self.worker, has_waited);
        placed.map_err(|unplaced| {
            self.cause = unplaced.hold.map(|why| why.words().into());
            unplaced.reason
        })
    }

    /// Ties the connection to its member. With `on_leader_change: keep` roles do not count, but a bound on staleness does.
    fn tie(&self, placement: &Placement, cluster: &Cluster, index: usize) -> Box<Tie> {
        let routing = placement.routing();
        let open = match (self.tcp.terms.on_leader_change, routing.policy.level) {
            (OnLeaderChange::Close, _) => Open::Connection,
            (OnLeaderChange::Keep, ConsistencyLevel::BoundedStaleness(_)) => Open::Stream,
            (OnLeaderChange::Keep, _) => Open::Transfer,
        };
        let mut tie = Tie::new(&self.worker, cluster, index, routing, open);
        // A pause does hold sessions of PostgreSQL.
        if self.listener.postgres_of(&self.tcp).is_none() {
            tie.count_writer(placement);
        }
        if open == Open::Connection && routing.needs_leader() {
            tie.lease(placement);
        }
        tie
    }

    /// Waits a moment if all endpoints refuse connections. Otherwise the error is that of the `last` attempt, which says
    /// more than that no endpoint is left.
    async fn wait_for_return(
        &mut self,
        cluster: &Cluster,
        retries: &mut RetryState<'_>,
        waiting: &mut Option<AwaitingReturn>,
        client: &mut impl Caller,
        last: Reason,
    ) -> Result<(), Reason> {
        self.phase = Phase::Connect;
        let wheel = &self.worker.tools.wheel;
        let outage = cluster.refusing_since().filter(|_| {
            last == Reason::ConnectFailed && cluster.leadership.is_none() && !self.is_from_sidecar()
        });
        let pause = outage
            .and_then(|since| retries.wait_for_return(since, None, wheel.now()))
            .ok_or(last)?;
        *waiting = Some(
            waiting
                .take()
                .or_else(|| cluster.state.await_return())
                .ok_or(last)?,
        );
        client.awaits_return(cluster);
        self.timeline.begin_wait(&self.worker, WaitKind::Restart);
        watching(client, wheel, wheel.sleep_until(wheel.now().plus(pause))).await;
        self.timeline.end_wait(&self.worker);
        Ok(())
    }

    /// Index of the listener's breaker among those of each endpoint.
    fn guard(&self, cluster: &Cluster) -> Option<usize> {
        let own = self.listener.postgres_of(&self.tcp)?.breaker.as_ref()?;
        cluster.guards.iter().position(|known| known == own)
    }

    /// Connects to an endpoint.
    async fn open<C: Caller>(
        &mut self,
        cluster: &Arc<Cluster>,
        picked: Picked,
        placement: Option<&mut Placement>,
        tie: Option<&mut Tie>,
        caller: &mut C,
    ) -> Result<(C::Greeted, Held, Attempt), Reason> {
        let (worker, index) = (Rc::clone(&self.worker), picked.index);
        let wheel = &worker.tools.wheel;
        self.attempts += 1;
        self.phase = Phase::Connect;
        self.asked = Some((Arc::clone(cluster), index));
        let generation = worker.reader.current().generation;
        let mut attempt = Attempt::begin(cluster, picked, generation, &worker, wheel.recent());
        if let Some(guard) = self.guard(cluster).filter(|_| placement.is_none()) {
            attempt.pass(guard)?;
        }
        let began = wheel.now();
        let is_to_application = self
            .listener
            .capture
            .as_ref()
            .is_some_and(|capture| capture.is_inbound);
        let client = (is_to_application || cluster.settings.proxy_protocol.is_some()).then_some(&self.peer);
        let connecting = async {
            let (io, held) = worker.pools.dedicated(cluster, index, client).await?;
            Ok::<_, ConnectError>((caller.greet(io, cluster, index).await?, held))
        };
        let opened = match while_tied(tie, connecting).await {
            Ok(Ok((io, held))) => {
                placement.into_iter().for_each(Placement::succeeded);
                attempt.connected();
                self.connect = Some(wheel.now().since(began));
                Ok((io, held, attempt))
            }
            Ok(Err(error)) => {
                tracing::debug!(endpoint = %cluster.endpoints[index].label, %error, "no connection");
                attempt.failed(&error);
                match (placement, error.failure()) {
                    (Some(placement), Some(_)) => placement.unreachable(cluster, index, began),
                    // A limit of this proxy.
                    (Some(placement), None) => placement.pass_over(cluster, index),
                    (None, _) => {}
                }
                Err(error.reason())
            }
            // Another one leads meanwhile, or the same one again.
            Err(_) => Err(Reason::LeaderChanged),
        };
        if self.timeline.is_started() || opened.is_err() {
            self.timeline.catch_up(AttemptKind::First, cluster, index, began);
            let mut timeline = self.timeline.start();
            if let Some(attempt) = timeline.end_attempt(&cluster.endpoints[index].label, wheel.now()) {
                attempt.reason = opened.as_ref().err().map_or("", |reason| reason.name());
            }
        }
        opened
    }

    /// Hash of the connection, for policies that hash. Of the possible keys a connection has only those of the client.
    fn hash(&self, cluster: &Cluster) -> Option<u64> {
        let of_client = |key: &&HashKey| matches!(key, HashKey::ClientIp | HashKey::TlsPeer);
        let known: Vec<HashKey> = cluster
            .settings
            .hash_on
            .iter()
            .filter(of_client)
            .cloned()
            .collect();
        let keys = if known.is_empty() { OF_CLIENT } else { &known };
        let source = KeySource {
            client_ip: self.client_ip,
            host: "",
            path: "",
            query: None,
            route: "",
            tls_peer: self.tls_peer(),
            headers: &Headers::new(),
        };
        combined_hash(keys, &source).or_else(|| combined_hash(OF_CLIENT, &source))
    }

    /// A place in the cluster and an endpoint, after waiting for both if there is a queue; and the cluster, if it has changed.
    async fn enter(
        &self,
        cluster: &Cluster,
        ask: &Ask<'_>,
        client: &mut impl Caller,
    ) -> Result<(Option<ClusterSeat>, Picked, Option<Arc<Cluster>>), Reason> {
        let admission = Admission {
            operation: Operation::Write,
            worker: &self.worker,
            cluster,
            ask,
            named: None,
            source: None,
        };
        let (entry, later) = match admission.enter() {
            Some(entry) => (entry, None),
            None if client.goes_out_of_turn() => return Err(Reason::Overflow),
            None => {
                self.timeline.begin_wait(&self.worker, WaitKind::Queue);
                let wheel = &self.worker.tools.wheel;
                let entry = watching(client, wheel, admission.wait(Deadline::NEVER, false)).await?;
                self.timeline.end_wait(&self.worker);
                entry
            }
        };
        let (seat, picked) = entry.map_err(NoPick::reason)?;
        Ok((seat, picked, later))
    }

    /// Lets bytes go both ways.
    async fn carry(
        &mut self,
        client: &mut Leg,
        mut leg: Leg,
        mut connected: Connected,
        awaiting_since: Option<Moment>,
    ) -> Result<(), Reason> {
        self.phase = Phase::Upgrade;
        let worker = Rc::clone(&self.worker);
        let wheel = &worker.tools.wheel;
        if let Some(outgoing) = &self.outgoing {
            let named = Box::pin(outgoing.await_name(&worker, &mut client.tunnel, &mut leg.tunnel)).await;
            named.or(Err(Reason::Denied))?;
        }
        let tie = connected.tie.as_deref_mut();
        let mut watch = ConnectionObserver::new(
            &worker,
            &connected.cluster,
            connected.index,
            tie,
            &self.carried,
            awaiting_since,
        );
        watch.lookups = Lookups::of(&self.listener, &self.peer);
        watch.measure_waits(self.outgoing.as_deref());
        let idle = self.tcp.idle_timeout;
        let endpoint = &mut leg.tunnel;
        let (_, ended) = tunnel::copy(&mut client.tunnel, endpoint, wheel, idle, &mut watch).await;
        let reason = match ended {
            TunnelEnd::Finished => {
                (client.whole, leg.whole) = (true, true);
                let carried = self.carried.get();
                if carried.up > 0 && carried.down == 0 {
                    connected.cluster.state.dialogue.only_listened();
                }
                connected.held.finish();
                self.phase = Phase::Done;
                return Ok(());
            }
            TunnelEnd::Idle => Reason::StreamIdle,
            TunnelEnd::Broken(Side::Client) => Reason::ClientClosed,
            TunnelEnd::Broken(Side::Endpoint) => self.why_broken(&mut leg.tunnel),
            TunnelEnd::Told => watch.reason.unwrap_or(Reason::LeaderChanged),
        };
        connected.held.abort();
        Err(reason)
    }

    /// Reason for the failure of an endpoint's connection. Its refusal of this proxy's certificate arrives after the handshake.
    fn why_broken(&self, tunnel: &mut Tunnel) -> Reason {
        let now = self.worker.tools.wheel.recent();
        let both = self.asked.as_ref().zip(tunnel.take_read_error());
        let refused = both.and_then(|((cluster, index), error)| {
            refused_late(
                cluster,
                &cluster.endpoints[*index],
                &ExchangeError::Lost(error),
                now,
            )
        });
        refused.map_or(Reason::UpstreamReset, |error| error.reason())
    }

    /// True if the client is the sidecar of a mesh, which waits for the result of connecting, and knows other pods.
    fn is_from_sidecar(&self) -> bool {
        self.peer
            .tls
            .as_ref()
            .is_some_and(|tls| tls.alpn == Some(Alpn::MeshTcp))
    }

    /// The identity in the client's certificate.
    fn tls_peer(&self) -> Option<&str> {
        self.peer.tls.as_ref()?.peer_names.first().map(|name| &**name)
    }

    fn write_line(&self, timeline: Option<&Timeline>, total: Duration) {
        // As it is logged now: the connection may have come under another configuration.
        let world = self.worker.reader.current();
        let settings = world.access_log.as_ref().filter(|_| self.listener.access_log);
        if settings.is_none() && timeline.is_none() {
            return;
        }
        let cluster = self.asked.as_ref().map_or("", |(cluster, _)| &*cluster.name);
        let endpoint = self.asked.as_ref().map_or("", |(cluster, index)| {
            cluster
                .endpoints
                .get(*index)
                .map_or("", |endpoint| &*endpoint.label)
        });
        let entry = self.named.as_ref().and_then(|named| named.entry.as_deref());
        let values = TemplateValues {
            client_ip: self.client_ip,
            host: self.server_name().unwrap_or(""),
            path: "",
            request_id: "",
            route: entry.unwrap_or(""),
            cluster,
            endpoint,
            tls_peer: self.tls_peer().unwrap_or(""),
        };
        let values = LogValues {
            common: values,
            query: "",
            scheme: "",
            headers: None,
        };
        let rendered: Vec<Vec<u8>> = world
            .access_fields
            .iter()
            .map(|(_, template)| template.render(&values))
            .collect();
        let mut fields: Vec<(&str, &[u8])> = world
            .access_fields
            .iter()
            .zip(&rendered)
            .map(|((name, _), value)| (&**name, &**value))
            .collect();
        for (name, value) in ["role", "database"]
            .into_iter()
            .zip(self.login.iter().flat_map(|login| login.iter()))
        {
            if fields.iter().all(|(written, _)| *written != name) {
                fields.push((name, value.as_bytes()));
            }
        }
        let carried = self.carried.get();
        let started = self.worker.since_epoch(self.started);
        let record = AccessRecord {
            time: u64::try_from(started.as_micros()).unwrap_or(0),
            listener: &self.listener.name,
            route: entry.unwrap_or(""),
            cluster,
            endpoint,
            protocol: "TCP",
            reason: self.reason,
            cause: self.cause.as_deref().unwrap_or(""),
            terminated_by: self.reason.map_or(TerminatedBy::None, Reason::fault),
            phase: self.phase,
            attempts: self.attempts,
            client: Some(self.client_ip),
            bytes_in: carried.up,
            bytes_out: carried.down,
            t_connect: self.connect,
            t_total: total,
            fields: &fields,
            ..AccessRecord::default()
        };
        self.worker.log.report(settings, &record, timeline);
    }
}

impl Drop for ConnectionCx {
    fn drop(&mut self) {
        let now = self.worker.tools.wheel.now();
        let total = now.since(self.started);
        self.tcp
            .metrics
            .connection_ended(self.worker.id, self.reason, total);
        self.write_line(self.timeline.finish(self.started, now).as_deref(), total);
    }
}
