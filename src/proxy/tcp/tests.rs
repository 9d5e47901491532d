//! Connections to a group, with a leader that is moved by hand: two endpoints that are Unix sockets, and a clock that
//! stands still until all tasks wait.

use std::cell::RefCell;
use std::net::SocketAddr;

use bellwether_consistency::group::{
    Authority, Effect, Epoch, EpochKind, GroupEvent, Observation, ObservationSource, Operation, Role,
};
use bellwether_core::Prng;
use tempfile::TempDir;
use tokio::net::UnixListener;

use super::*;
use bellwether_cluster::pool::Pools;
use bellwether_config::read::ConfigReader as Files;
use bellwether_net::clock::Clock;
use bellwether_net::memory;
use bellwether_remote::fleet::link::FleetLink;
use bellwether_snapshot::cell::{Cell as SnapshotCell, SnapshotReader};
use bellwether_snapshot::compile::compile;
use bellwether_snapshot::{LeaderTerms, OnLeaderChange, StateStore};
use bellwether_telemetry::{
    AccessLog, AccessOutput, Events, Recorder, RecorderSettings, Sink, Vitals, WorkerId,
};
use bellwether_wire::Toolbox;
use bellwether_wire::testing::{Raw, run, secs};

struct Group {
    worker: Rc<Worker>,
    world: World,
    tcp: Arc<Tcp>,
    recorder: Arc<Recorder>,
    term: Cell<u64>,
    endpoints: [UnixListener; 2],
    _folder: TempDir,
}

impl Group {
    fn new(tools: &Toolbox, operation: Operation, on_leader_change: OnLeaderChange) -> Self {
        let folder = TempDir::new().expect("a folder");
        let paths = ["a", "b"].map(|name| folder.path().join(name));
        let endpoints = paths
            .clone()
            .map(|path| UnixListener::bind(path).expect("a socket"));
        let word = if operation == Operation::Read {
            "read"
        } else {
            "write"
        };
        let config = format!(
            "listeners:\n  db: {{ address: 127.0.0.1:0, tcp: {{ cluster: db, operation: {word} }} }}\nclusters:\n  db:\n    leader: {{ http: {{ path: /status, epoch: /term }} }}\n    endpoints: \
             [\"unix:{}\", \"unix:{}\"]\ntelemetry: {{ access_log: off }}\n",
            paths[0].display(),
            paths[1].display()
        );
        let document = Files::new()
            .read_bytes("bellwether.yaml", config.as_bytes())
            .expect("valid");
        let recorder = Arc::new(Recorder::new(RecorderSettings::default()));
        let registry = StateStore::new(Arc::clone(&recorder), Clock::start());
        let mut diagnostics = document.diagnostics.clone();
        let compiled = compile(&document, &registry, 1, &mut diagnostics).expect("valid");
        let snapshot = Arc::new(compiled.snapshot);
        let of_listener = snapshot.listeners[0].tcp.as_ref().expect("it passes bytes");
        let leadership = snapshot.clusters[0].leadership.as_ref().expect("it has a leader");
        let ids: Vec<u64> = snapshot.clusters[0]
            .endpoints
            .iter()
            .map(|endpoint| endpoint.state.id)
            .collect();
        leadership
            .group
            .set_members(&leadership.settings, &ids, tools.wheel.now());
        let tcp = Tcp {
            allow: bellwether_snapshot::allow::AllowedNetworks::Any,
            target: bellwether_snapshot::TcpTarget::Cluster(of_listener.target.clusters()[0]),
            idle_timeout: of_listener.idle_timeout,
            terms: LeaderTerms {
                on_leader_change,
                ..of_listener.terms
            },
            metrics: Arc::clone(&of_listener.metrics),
        };
        let sink = Sink::open(AccessOutput::Stderr).expect("it is open");
        let log = AccessLog::start(sink, recorder.process()).expect("a thread");
        let id = WorkerId::new(0);
        let cell = Arc::new(SnapshotCell::new(Arc::clone(&snapshot)));
        let worker = Worker {
            id,
            tools: tools.clone(),
            pools: Pools::new(tools.clone(), id),
            rng: RefCell::new(Prng::new(1)),
            reader: SnapshotReader::new(cell),
            log: log.writer(id),
            metrics: recorder.process(),
            events: Arc::new(Events::default()),
            vitals: Arc::new(Vitals::new(1)),
            fleet: FleetLink::new(id, recorder.process(), Arc::default()),
            leases: Rc::default(),
            reviews: Default::default(),
            cut_off: Rc::default(),
            cut: Cell::new(Moment::ZERO),

            wall: Cell::new((Duration::ZERO, Moment::ZERO)),
        };
        Self {
            worker: Rc::new(worker),
            world: Rc::new(snapshot),
            tcp: Arc::new(tcp),
            recorder,
            term: Cell::new(0),
            endpoints,
            _folder: folder,
        }
    }

    /// Makes this member the leader, or leaves the group without one.
    fn leads(&self, member: Option<u16>) {
        let cluster = &self.world.clusters[0];
        let leadership = cluster.leadership.as_ref().expect("it has a leader");
        let now = self.worker.tools.wheel.now();
        let step = |event| {
            for effect in leadership.group.step(&leadership.settings, event, now) {
                if let Effect::Persist(number, _) = effect {
                    leadership
                        .group
                        .step(&leadership.settings, GroupEvent::Persisted(number), now);
                }
            }
        };
        for place in 0..2 {
            let id = cluster.endpoints[usize::from(place)].state.id;
            let (of, generation) = leadership.group.place(id).expect("a member");
            let mut said = Observation::new(of, generation, ObservationSource::Static, now);
            said.authority = Authority::Registry;
            said.ttl = secs(10_000);
            if member == Some(place) {
                self.term.set(self.term.get() + 1);
                said.role = Role::Leader;
                said.epoch = Some(Epoch::new(EpochKind::RaftTerm, self.term.get()));
            } else {
                said.role = Role::Follower;
            }
            // A member that was named is written to once it has answered.
            let mut own = said.clone();
            own.source = ObservationSource::HttpProbe;
            own.authority = Authority::SelfClaim;
            step(GroupEvent::Observed(said));
            step(GroupEvent::Observed(own));
        }
        leadership.update_queue(now);
    }

    /// A connection that has just been accepted, from the client's side.
    fn connect(&self) -> Raw {
        let (client, io) = memory::pair(1024);
        let peer = PeerInfo {
            peer: SocketAddr::from(([192, 0, 2, 1], 1000)).into(),
            local: SocketAddr::from(([192, 0, 2, 2], 5432)).into(),
            tls: None,
            proxied: None,
        };
        let listener = Arc::clone(&self.world.listeners[0]);
        let (worker, world) = (Rc::clone(&self.worker), Rc::clone(&self.world));
        let serving = serve(worker, world, listener, Arc::clone(&self.tcp), io, peer, None);
        tokio::task::spawn_local(serving);
        Raw { io: client }
    }

    /// The connection that an endpoint gets next.
    async fn accept(&self, endpoint: usize) -> Raw {
        let (stream, _) = self.endpoints[endpoint].accept().await.expect("a connection");
        Raw {
            io: Io::boxed(stream),
        }
    }

    /// Number of connections that ended for this reason.
    fn ended(&self, reason: &str) -> String {
        let series = format!("bellwether_tcp_connections_total{{listener=\"db\",reason=\"{reason}\"}} ");
        let scrape = self.recorder.render();
        let mut lines = scrape.lines();
        let value = lines.find_map(|line| line.strip_prefix(&series));
        value.expect("counted").to_owned()
    }
}

async fn speak(from: &mut Raw, to: &mut Raw, text: &str) {
    from.send(text).await;
    assert_eq!(to.receive().await, (text.to_owned(), false));
}

#[test]
fn writes_go_to_the_leader_and_their_connections_end_with_its_tenure() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Write, OnLeaderChange::Close);
        group.leads(Some(1));
        let mut client = group.connect();
        let mut leader = group.accept(1).await;
        speak(&mut client, &mut leader, "insert").await;
        // The leader is confirmed, which changes nothing.
        group.leads(Some(1));
        speak(&mut leader, &mut client, "done").await;
        group.leads(Some(0));
        assert!(client.receive().await.1 && leader.receive().await.1);
        assert_eq!(group.ended("leader_changed"), "1");
        let mut client = group.connect();
        let mut leader = group.accept(0).await;
        speak(&mut client, &mut leader, "insert").await;
    });
}

#[test]
fn who_keeps_them_keeps_them() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Write, OnLeaderChange::Keep);
        group.leads(Some(1));
        let mut client = group.connect();
        let mut leader = group.accept(1).await;
        speak(&mut client, &mut leader, "insert").await;
        group.leads(Some(0));
        speak(&mut client, &mut leader, "insert").await;
    });
}

#[test]
fn reads_go_to_who_follows_and_stay_there() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Read, OnLeaderChange::Close);
        group.leads(Some(1));
        for _ in 0..4 {
            let mut client = group.connect();
            let mut follower = group.accept(0).await;
            speak(&mut client, &mut follower, "select").await;
            group.leads(Some(0));
            speak(&mut client, &mut follower, "select").await;
            group.leads(Some(1));
        }
    });
}

#[test]
fn a_connection_waits_for_a_leader_and_not_for_ever() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Write, OnLeaderChange::Close);
        group.leads(None);
        let mut client = group.connect();
        client.send("insert").await;
        tokio::time::sleep(secs(5)).await;
        group.leads(Some(0));
        let mut leader = group.accept(0).await;
        assert_eq!(leader.receive().await.0, "insert");
        group.leads(None);
        assert!(client.receive().await.1);
        assert_eq!(group.ended("leader_changed"), "1");
        let mut client = group.connect();
        assert!(client.receive_for(secs(20)).await.1);
        assert_eq!(group.ended("no_leader"), "1");
    });
}

#[test]
fn a_leader_that_does_not_answer_is_not_replaced_by_a_follower() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Write, OnLeaderChange::Close);
        group.leads(Some(1));
        let path = group.endpoints[1].local_addr().expect("bound");
        std::fs::remove_file(path.as_pathname().expect("a path")).expect("there");
        let mut client = group.connect();
        assert!(client.receive_for(secs(20)).await.1);
        assert_eq!(group.ended("no_leader"), "1");
    });
}

#[test]
fn a_claim_that_runs_out_unnoticed_carries_nothing_more() {
    run(|tools| async move {
        let group = Group::new(&tools, Operation::Write, OnLeaderChange::Close);
        group.leads(Some(1));
        let mut client = group.connect();
        let mut leader = group.accept(1).await;
        speak(&mut client, &mut leader, "insert").await;
        // As in a process that was stopped: no report has arrived meanwhile.
        for _ in 0..9 {
            tokio::time::sleep(secs(1_000)).await;
            speak(&mut client, &mut leader, "insert").await;
        }
        tokio::time::sleep(secs(1_000)).await;
        // Unless it has noticed by itself.
        drop(tokio::io::AsyncWriteExt::write_all(&mut client.io, b"too late").await);
        // The bytes wait until the hold is over.
        assert_eq!(leader.receive_for(secs(20)).await, (String::new(), true));
        assert_eq!(group.ended("leader_changed"), "1");
    });
}
