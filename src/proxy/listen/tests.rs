//! Places under limits; and long exchanges through the whole proxy: clients that are connections in memory, endpoints
//! that are Unix sockets, and a clock that stands still until all tasks wait.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bellwether_core::{Moment, Prng};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, header};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;

use super::listener::{Accepting, ConnectionCounts};
use super::*;
use crate::Worker;
use bellwether_cluster::pool::Pools;
use bellwether_config::read::ConfigReader as Files;
use bellwether_net::clock::Clock;
use bellwether_net::{Io, PeerInfo, memory};
use bellwether_remote::fleet::link::FleetLink;
use bellwether_snapshot::cell::{Cell as SnapshotCell, SnapshotReader};
use bellwether_snapshot::compile::compile;
use bellwether_snapshot::{Snapshot, StateStore};
use bellwether_telemetry::{
    AccessLog, AccessOutput, Events, Recorder, RecorderSettings, Sink, Vitals, WorkerId,
};
use bellwether_wire::http2::client::Http2Exchange;
use bellwether_wire::testing::{AnyBody, Raw, Script, Step, collect, reply, run, secs, service, sleep, text};
use bellwether_wire::{Drain, Inbound, ReceivedHead, RequestBody, Service, Toolbox, http1, http2};

#[test]
fn a_place_is_given_back_by_dropping_it() {
    let shared = Arc::new(ListenerCounts::default());
    let first = shared.enter(Some(1));
    assert!(first.is_some());
    assert!(shared.enter(Some(1)).is_none());
    drop(first);
    assert!(shared.enter(Some(1)).is_some());
}

#[test]
fn one_client_cannot_take_the_places_of_others() {
    let shared = Arc::new(ListenerCounts::default());
    let (one, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
    let mut first = shared.enter(None).unwrap();
    assert!(first.for_client(one, ClientLimit::Fixed(1), |_| 0));
    let mut second = shared.enter(None).unwrap();
    assert!(!second.for_client(one, ClientLimit::Fixed(1), |_| 0));
    assert!(second.for_client(other, ClientLimit::Fixed(1), |_| 0));
    drop(first);
    let mut third = shared.enter(None).unwrap();
    assert!(third.for_client(one, ClientLimit::Fixed(1), |_| 0));
}

#[test]
fn addresses_of_one_ipv6_network_are_one_client() {
    let shared = Arc::new(ListenerCounts::default());
    let mut first = shared.enter(None).unwrap();
    assert!(first.for_client("2001:db8::1".parse().unwrap(), ClientLimit::Fixed(1), |_| 0));
    let mut second = shared.enter(None).unwrap();
    assert!(!second.for_client("2001:db8::2".parse().unwrap(), ClientLimit::Fixed(1), |_| 0));
}

/// One route from a listener to a cluster.
struct World {
    tools: Toolbox,
    accepting: Rc<Accepting>,
    recorder: Arc<Recorder>,
    cell: Arc<SnapshotCell>,
    registry: StateStore,
    config: String,
    endpoints: Vec<Rc<UnixListener>>,
    clients: Cell<u8>,
    _folder: TempDir,
}

impl World {
    /// With one endpoint, and these lines for the listener, the route and the cluster.
    fn new(tools: &Toolbox, listener: &str, route: &str, cluster: &str) -> Self {
        Self::of(1, tools, listener, route, cluster)
    }

    /// With the given number of endpoints.
    fn of(endpoints: usize, tools: &Toolbox, listener: &str, route: &str, cluster: &str) -> Self {
        let folder = TempDir::new().expect("a folder");
        let paths: Vec<_> = (0..endpoints)
            .map(|number| folder.path().join(number.to_string()))
            .collect();
        let bind = |path| Rc::new(UnixListener::bind(path).expect("a socket"));
        let endpoints = paths.iter().map(bind).collect();
        let config = config(&paths, listener, route, cluster);
        let recorder = Arc::new(Recorder::new(RecorderSettings::default()));
        let registry = StateStore::new(Arc::clone(&recorder), Clock::start());
        let snapshot = compiled(&config, &registry, 1);
        let cell = Arc::new(SnapshotCell::new(Arc::clone(&snapshot)));
        let sink = Sink::open(AccessOutput::Stderr).expect("it is open");
        let log = AccessLog::start(sink, recorder.process()).expect("a thread");
        let id = WorkerId::new(0);
        let worker = Rc::new(Worker {
            id,
            tools: tools.clone(),
            pools: Pools::new(tools.clone(), id),
            rng: RefCell::new(Prng::new(1)),
            reader: SnapshotReader::new(Arc::clone(&cell)),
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
        });
        let listener = (worker.reader.current(), Arc::clone(&snapshot.listeners[0]));
        Self {
            tools: tools.clone(),
            accepting: Rc::new(Accepting {
                worker,
                listener: RefCell::new(listener),
                shared: Arc::default(),
                load: Arc::new(ConnectionCounts::new(1)),
                drain: Rc::default(),
                give_away: Rc::new(|_, io, peer| Some((io, peer))),
            }),
            recorder,
            cell,
            registry,
            config,
            endpoints,
            clients: Cell::new(0),
            _folder: folder,
        }
    }

    /// Publishes the first configuration with one replacement. Returns true if that frees the previous snapshot and its listener.
    async fn reload(&self, from: &str, to: &str) -> bool {
        let snapshot = Arc::downgrade(&self.cell.load());
        let listener = Arc::downgrade(&self.cell.load().listeners[0]);
        let config = self.config.replace(from, to);
        self.cell
            .store(compiled(&config, &self.registry, self.cell.version() + 1));
        drop(self.accepting.look());
        self.accepting.worker.release_old_snapshots();
        self.accepting.worker.reviews.begin();
        sleep(secs(1)).await;
        snapshot.strong_count() + listener.strong_count() == 0
    }

    /// Sends a GET with these headers, and returns the sides of the client and the endpoint.
    async fn begin(&self, headers: &str) -> (Raw, Raw) {
        let mut client = self.connect();
        client
            .send(format!("GET / HTTP/1.1\r\nhost: x\r\n{headers}\r\n"))
            .await;
        let mut endpoint = self.accept().await;
        assert!(endpoint.receive().await.0.starts_with("GET"));
        (client, endpoint)
    }

    /// A connection from a client address that was not used before, as long as there are unused ones.
    fn connect(&self) -> Raw {
        let (client, io) = memory::pair(64 * 1024);
        self.clients.set(self.clients.get().wrapping_add(1));
        let peer = PeerInfo {
            peer: SocketAddr::from(([192, 0, 2, self.clients.get()], 1000)).into(),
            local: SocketAddr::from(([198, 51, 100, 1], 80)).into(),
            tls: None,
            proxied: None,
        };
        self.accepting.serve(io, peer);
        Raw { io: client }
    }

    /// The next connection to the first endpoint, from its side.
    async fn accept(&self) -> Raw {
        let (stream, _) = self.endpoints[0].accept().await.expect("a connection");
        Raw {
            io: Io::boxed(stream),
        }
    }

    /// Lets the first endpoint answer by itself.
    fn answer<S: Service>(&self, speaks: Speaks, service: &Rc<S>) {
        self.answer_at(0, speaks, service);
    }

    fn answer_at<S: Service>(&self, endpoint: usize, speaks: Speaks, service: &Rc<S>) {
        let listener = Rc::clone(&self.endpoints[endpoint]);
        let (tools, service) = (self.tools.clone(), Rc::clone(service));
        tokio::task::spawn_local(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (io, tools, service) = (Io::boxed(stream), tools.clone(), Rc::clone(&service));
                tokio::task::spawn_local(async move {
                    let (drain, mut rng) = (Rc::<Drain>::default(), Prng::new(1));
                    match speaks {
                        Speaks::Http1 => {
                            http1::server::serve(io, service, Arc::new(of_http1()), tools, &drain, &mut rng)
                                .await;
                        }
                        Speaks::Http2 => {
                            http2::server::serve(io, service, Arc::new(of_http2()), tools, &drain, &mut rng)
                                .await;
                        }
                    }
                });
            }
        });
    }

    /// Sends a request over HTTP/2, and returns status and content, or nothing of it if the answer broke off.
    async fn ask(&self, content_type: &'static str, body: AnyBody) -> (u16, Option<Bytes>) {
        let connection = http2::client::Http2Client::new(&self.tools, None)
            .handshake(self.connect().io)
            .await
            .expect("a connection");
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = "http://x/".parse().expect("a target");
        let content_type = HeaderValue::from_static(content_type);
        request.headers_mut().insert(header::CONTENT_TYPE, content_type);
        let mut exchange = Http2Exchange::start(connection.clone(), request, body, false).expect("a stream");
        let head = loop {
            match poll_fn(|cx| exchange.poll_answer(cx)).await.expect("an answer") {
                ReceivedHead::Final(head) => break head.with_body(()),
                ReceivedHead::Interim(..) => {}
            }
        };
        let mut content = Vec::new();
        while let Some(frame) = poll_fn(|cx| exchange.poll_frame(cx)).await {
            match frame.map(http_body::Frame::into_data) {
                Ok(Ok(data)) => content.extend_from_slice(&data),
                Ok(Err(trailers)) => {
                    let trailers = trailers.into_trailers().expect("trailers");
                    if trailers.get("grpc-status").is_some_and(|code| code != "0") {
                        return (head.status().as_u16(), None);
                    }
                }
                Err(_) => return (head.status().as_u16(), None),
            }
        }
        (head.status().as_u16(), Some(content.into()))
    }

    /// The sum of a counter, over all series that have these labels.
    fn count(&self, name: &str, labels: &str) -> u64 {
        let scrape = self.recorder.render();
        let lines = scrape
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(labels));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
    }

    /// Nothing was held against the endpoint.
    fn assert_nobody_is_blamed(&self) {
        assert_eq!(self.count("bellwether_upstream_failures_total", ""), 0);
        assert_eq!(
            self.count("bellwether_upstream_attempts_total", "outcome=\"failure\""),
            0
        );
    }
}

fn compiled(config: &str, registry: &StateStore, generation: u64) -> Arc<Snapshot> {
    let document = Files::new()
        .read_bytes("bellwether.yaml", config.as_bytes())
        .unwrap_or_else(|wrong| panic!("{config}\n{wrong:?}"));
    let mut diagnostics = document.diagnostics.clone();
    let compiled = compile(&document, registry, generation, &mut diagnostics).expect("valid");
    Arc::new(compiled.snapshot)
}

fn config(endpoints: &[PathBuf], listener: &str, route: &str, cluster: &str) -> String {
    let endpoints: Vec<_> = endpoints
        .iter()
        .map(|path| format!("\"unix:{}\"", path.display()))
        .collect();
    format!(
        "listeners:\n  web:\n    address: 127.0.0.1:0\n{listener}routes:\n  - name: r\n    cluster: app\n{route}\
         clusters:\n  app:\n    endpoints: [{}]\n{cluster}telemetry: {{ access_log: off }}\n",
        endpoints.join(", ")
    )
}

#[derive(Clone, Copy)]
enum Speaks {
    Http1,
    Http2,
}

const OVER_HTTP2: &str = "    protocol: http2\n";

fn of_http1() -> http1::server::Http1Settings {
    http1::server::Http1Settings {
        limits: http1::head::HeadLimits::default(),
        headers: secs(5),
        keep_alive: secs(3600),
        max_age: None,
        max_requests: None,
    }
}

fn of_http2() -> http2::server::Http2Settings {
    http2::server::Http2Settings {
        max_streams: 100,
        header_list: 64 * 1024,
        headers: 100,
        head: secs(5),
        keep_alive: secs(3600),
        max_age: None,
        max_requests: None,
        max_resets: Some(100),
    }
}

/// Answers with the length of the content once it has all of it.
fn storing() -> Rc<impl Service> {
    service(|inbound: Inbound| async move {
        match collect(&mut { inbound.request.body }).await {
            Ok(content) => text(200, content.len().to_string()),
            Err(error) => text(400, error.to_string()),
        }
    })
}

/// Sends these many pieces, with a pause behind each.
fn pieces(tools: &Toolbox, count: usize, piece: &'static [u8], pause: Duration) -> AnyBody {
    let steps = (0..count).flat_map(|_| [Step::Data(Bytes::from_static(piece)), Step::Wait(pause)]);
    Script::new(tools, steps).boxed()
}

const GRPC: &str = "application/grpc";
const PLAIN: &str = "text/plain";

/// Speaks five times, every ten seconds, while its client speaks when it likes.
fn chatting(tools: &Toolbox, heard: &Rc<Cell<usize>>) -> Rc<impl Service> {
    let (tools, heard) = (tools.clone(), Rc::clone(heard));
    service(move |inbound: Inbound| {
        let (tools, heard) = (tools.clone(), Rc::clone(&heard));
        async move {
            tokio::task::spawn_local(async move {
                let content = collect(&mut { inbound.request.body }).await.expect("all of it");
                heard.set(heard.get() + content.len());
            });
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            let speaking = (0..5).flat_map(|_| [Step::Wait(secs(10)), Step::Data("hello".into())]);
            let steps = speaking.chain([Step::Trailers(trailers)]);
            let mut answer = reply(200, Script::new(&tools, steps).boxed());
            let content_type = HeaderValue::from_static(GRPC);
            answer.head.headers.insert(header::CONTENT_TYPE, content_type);
            answer
        }
    })
}

#[test]
fn both_sides_of_a_call_speak_when_they_like() {
    run(|tools| async move {
        for (route, whole) in [("", true), ("    idle_timeout: 3s\n", false)] {
            let heard = Rc::default();
            let world = Rc::new(World::new(&tools, "", route, OVER_HTTP2));
            world.answer(Speaks::Http2, &chatting(&tools, &heard));
            let calls: Vec<_> = (0..30)
                .map(|_| {
                    let (world, body) = (Rc::clone(&world), pieces(&tools, 12, b"twelve bytes", secs(4)));
                    tokio::task::spawn_local(async move { world.ask(GRPC, body).await })
                })
                .collect();
            for call in calls {
                let (status, content) = call.await.expect("it ends");
                assert_eq!(
                    (status, content.is_some_and(|content| content.len() == 25)),
                    (200, whole)
                );
            }
            assert_eq!(heard.get() == 30 * 144, whole);
            world.assert_nobody_is_blamed();
        }
    });
}

#[test]
fn a_talk_in_chunks_goes_on_until_one_side_breaks_off_and_then_both_know() {
    run(|tools| async move {
        for leaves in [true, false] {
            let world = World::new(&tools, "", "", "");
            let mut client = world.connect();
            client
                .send("POST /talk HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n")
                .await;
            let mut endpoint = world.accept().await;
            assert!(endpoint.receive().await.0.ends_with("2\r\nhi\r\n"));
            endpoint
                .send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nho\r\n")
                .await;
            assert!(client.receive().await.0.ends_with("2\r\nho\r\n"));
            for _ in 0..5 {
                sleep(secs(100)).await;
                client.send("3\r\nand\r\n").await;
                assert_eq!(endpoint.receive().await, ("3\r\nand\r\n".to_owned(), false));
                sleep(secs(100)).await;
                endpoint.send("4\r\nalso\r\n").await;
                assert_eq!(client.receive().await, ("4\r\nalso\r\n".to_owned(), false));
            }
            // Inside its request: by ending its half, or by leaving altogether.
            client.io.shutdown().await.expect("it can");
            if leaves {
                drop(client);
            } else {
                let told = client.receive_for(secs(1)).await;
                assert_eq!(told, (String::new(), true), "no end, and closed");
            }
            assert_eq!(endpoint.receive_for(secs(1)).await, (String::new(), true));
            sleep(secs(1)).await;
            assert_eq!(
                world.count("bellwether_request_rejections_total", "client_closed"),
                1
            );
            world.assert_nobody_is_blamed();
        }
    });
}

#[test]
fn uploads_may_take_longer_than_the_service_has_for_its_answer() {
    run(|tools| async move {
        for (speaks, cluster) in [(Speaks::Http1, ""), (Speaks::Http2, OVER_HTTP2)] {
            let world = Rc::new(World::new(&tools, "", "    timeout: 1s\n", cluster));
            world.answer(speaks, &storing());
            let uploads: Vec<_> = (0..30)
                .map(|_| {
                    let (world, tools) = (Rc::clone(&world), tools.clone());
                    tokio::task::spawn_local(async move {
                        let body = pieces(&tools, 8, &[b'x'; 1000], Duration::from_millis(500));
                        world.ask(PLAIN, body).await
                    })
                })
                .collect();
            for upload in uploads {
                assert_eq!(upload.await.expect("it ends"), (200, Some("8000".into())));
            }
            world.assert_nobody_is_blamed();

            // The other way round it is the service that takes nothing.
            let world = World::new(&tools, "", "    timeout: 1s\n", cluster);
            let _held = Rc::new(RefCell::new(Vec::new()));
            let held = Rc::clone(&_held);
            let lazy = service(move |inbound: Inbound| {
                held.borrow_mut().push(inbound);
                std::future::pending()
            });
            world.answer(speaks, &lazy);
            let began = tokio::time::Instant::now();
            let body = pieces(&tools, 1000, &[b'x'; 10_000], Duration::ZERO);
            assert_eq!(world.ask(PLAIN, body).await.0, 504);
            assert!(began.elapsed() < secs(2), "{:?}", began.elapsed());
            assert_eq!(world.count("bellwether_upstream_failures_total", ""), 1);
        }
    });
}

#[test]
fn the_time_for_the_answer_begins_with_the_last_byte_of_the_upload() {
    run(|tools| async move {
        let world = World::new(&tools, "", "    retry: off\n", "");
        world.answer(
            Speaks::Http1,
            &service(|inbound: Inbound| async move {
                collect(&mut { inbound.request.body }).await.expect("all of it");
                std::future::pending().await
            }),
        );
        let began = tokio::time::Instant::now();
        let (status, _) = world.ask(PLAIN, pieces(&tools, 60, &[b'x'; 1000], secs(5))).await;
        let took = began.elapsed().as_secs();
        assert!(
            status == 504 && (357..=363).contains(&took),
            "{status} after {took} s"
        );
    });
}

#[test]
fn what_has_no_end_may_be_quiet_for_an_hour_and_no_longer_than_is_written() {
    const QUIET: Duration = secs(50 * 60);
    const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    run(|tools| async move {
        for (route, lives) in [("", true), ("    idle_timeout: 5m\n", false)] {
            for (fields, answer) in [
                (
                    WEBSOCKET,
                    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
                ),
                (
                    "",
                    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n",
                ),
            ] {
                let world = World::new(&tools, "", route, "");
                let mut client = world.connect();
                client
                    .send(format!("GET / HTTP/1.1\r\nhost: x\r\n{fields}\r\n"))
                    .await;
                let mut endpoint = world.accept().await;
                endpoint.receive().await;
                endpoint.send(answer).await;
                assert!(client.receive().await.0.starts_with(&answer[..12]));
                let (_, closed) = client.receive_for(QUIET).await;
                assert_eq!(closed, !lives, "{answer}");
                if lives {
                    endpoint.send("2\r\nhi\r\n").await;
                    assert_eq!(client.receive().await.0, "2\r\nhi\r\n");
                }
                world.assert_nobody_is_blamed();
            }
            // A watch of gRPC: the head of its answer may come with the first event.
            let world = World::new(&tools, "", route, OVER_HTTP2);
            let script = tools.clone();
            let watching = service(move |_: Inbound| {
                let steps = [
                    Step::Data("hi".into()),
                    Step::Wait(QUIET),
                    Step::Data("ho".into()),
                ];
                let body = Script::new(&script, steps).boxed();
                async move {
                    sleep(QUIET).await;
                    reply(200, body)
                }
            });
            world.answer(Speaks::Http2, &watching);
            let (status, content) = world.ask(GRPC, Box::pin(RequestBody::Full("x".into()))).await;
            assert_eq!((status, content.is_some()), (200, lives));
            world.assert_nobody_is_blamed();
        }
        for (route, status) in [("", 200), ("    timeout: 45s\n    retry: off\n", 504)] {
            let world = World::new(&tools, "", route, "");
            world.answer(
                Speaks::Http1,
                &service(|_: Inbound| async {
                    sleep(secs(50)).await;
                    text(200, "news")
                }),
            );
            let mut client = world.connect();
            client.send("GET /poll HTTP/1.1\r\nhost: x\r\n\r\n").await;
            let (answer, _) = client.receive_for(secs(55)).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        }
    });
}

#[test]
fn slow_uploads_make_room_when_places_are_short() {
    run(|tools| async move {
        for (rate, has_room) in [("auto", true), ("off", false)] {
            let listener = format!(
                "    limits: {{ max_connections: 300, max_connections_per_ip: off }}\n    timeouts: {{ body_rate: {rate} }}\n"
            );
            let world = Rc::new(World::new(&tools, &listener, "", ""));
            world.answer(Speaks::Http1, &storing());
            let filling = Rc::clone(&world);
            let attack = tokio::task::spawn_local(async move {
                loop {
                    let mut client = filling.connect();
                    tokio::task::spawn_local(async move {
                        client
                            .send("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 1000\r\n\r\n")
                            .await;
                        while client.io.write_all(b"x").await.is_ok() {
                            sleep(secs(5)).await;
                        }
                    });
                    sleep(Duration::from_millis(50)).await;
                }
            });
            let mut served = 0;
            for _ in 0..60 {
                let mut client = world.connect();
                drop(client.io.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await);
                let (answer, _) = client.receive_for(Duration::from_millis(900)).await;
                served += u32::from(answer.starts_with("HTTP/1.1 200 "));
                sleep(Duration::from_millis(100)).await;
            }
            attack.abort();
            assert!(
                if has_room { served == 60 } else { served < 20 },
                "{rate}: {served}"
            );
        }
    });
}

#[test]
fn a_slow_upload_harms_nobody_while_there_is_room() {
    run(|tools| async move {
        for (listener, status) in [("", 200), ("    timeouts: { body_rate: 240B/s }\n", 408)] {
            let world = World::new(&tools, listener, "", "");
            world.answer(Speaks::Http1, &storing());
            let began = tokio::time::Instant::now();
            let body = pieces(&tools, 12, &[b'x'; 20], secs(5));
            assert_eq!(world.ask(PLAIN, body).await.0, status);
            assert_eq!(began.elapsed() < secs(11), status == 408);
            world.assert_nobody_is_blamed();
        }
        // Over HTTP/1.1 the connection ends with it, because the rest would have to be waited for.
        let world = World::new(&tools, "    timeouts: { body_idle: 7s }\n", "", "");
        world.answer(Speaks::Http1, &storing());
        let mut client = world.connect();
        client
            .send("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\nabc")
            .await;
        let (answer, closed) = client.receive_for(secs(8)).await;
        assert!(
            answer.starts_with("HTTP/1.1 408 ") && answer.contains("connection: close"),
            "{answer}"
        );
        assert!(closed);
    });
}

#[test]
fn a_client_that_does_not_read_its_answer_has_ended_it() {
    run(|tools| async move {
        let world = World::new(&tools, "", "    idle_timeout: 10s\n", "");
        world.answer(
            Speaks::Http1,
            &service(|_: Inbound| async { text(200, vec![b'x'; 4_000_000]) }),
        );
        let mut client = world.connect();
        client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        sleep(secs(12)).await;
        assert_eq!(
            world.count("bellwether_request_rejections_total", "client_timeout"),
            1
        );
        world.assert_nobody_is_blamed();
    });
}

#[test]
fn a_stream_that_tries_an_endpoint_brings_it_back_while_it_lasts() {
    const GET: &str = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    run(|tools| async move {
        let cluster = "    load_balancing: round_robin\n    slow_start: off\n    outlier_detection: { base_ejection_time: 5s }\n";
        let world = World::of(2, &tools, "", "    circuit_breaker: off\n", cluster);
        let (asked, works) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        let (count, is_well, script) = (Rc::clone(&asked), Rc::clone(&works), tools.clone());
        let streaming = service(move |_: Inbound| {
            count.set(count.get() + 1);
            let answer = if is_well.get() {
                reply(
                    200,
                    Script::new(&script, [Step::Data("hi".into()), Step::Wait(secs(3000))]).boxed(),
                )
            } else {
                text(503, "")
            };
            async move { answer }
        });
        world.answer_at(0, Speaks::Http1, &streaming);
        world.answer_at(
            1,
            Speaks::Http1,
            &service(|_: Inbound| async { text(200, "fine") }),
        );
        let ask = async |times: usize| {
            let before = asked.get();
            for _ in 0..times {
                let mut client = world.connect();
                client.send(GET).await;
                assert!(client.receive().await.0.starts_with("HTTP/1.1 200 "));
            }
            asked.get() - before
        };
        assert!(ask(40).await >= 7);
        assert_eq!(ask(10).await, 0, "it is out");
        works.set(true);
        sleep(secs(8)).await;
        let mut watching = world.connect();
        watching.send(GET).await;
        // The start of a probe's body is read before it is passed on.
        sleep(secs(1)).await;
        assert!(watching.receive().await.0.contains("hi"), "the one that tries it");
        assert_eq!(ask(10).await, 0, "nobody knows yet");
        sleep(secs(10)).await;
        assert!(ask(10).await >= 4, "it has its turns again");
        assert!(!watching.receive_for(secs(1)).await.1, "and the stream goes on");
    });
}

const STREAM: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nho\r\n";

#[test]
fn streams_and_tunnels_release_their_snapshot_and_still_lose_their_permission() {
    const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n";
    run(|tools| async move {
        let switched = format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n");
        let by_allow = "    allow: { client_ip: [192.0.2.0/24] }\n";
        let by_match = "    match: { client_ip: [192.0.2.0/24] }\n";
        for (route, headers, response) in [
            (by_allow, "", STREAM),
            (by_allow, UPGRADE, &switched),
            (by_match, UPGRADE, &switched),
        ] {
            let world = World::new(&tools, "", route, "");
            let (mut client, mut endpoint) = world.begin(headers).await;
            endpoint.send(response).await;
            assert!(client.receive().await.0.starts_with(&response[..12]));
            for network in ["192.0.2.0/25", "192.0.2.0/26"] {
                assert!(world.reload("192.0.2.0/24", network).await, "{response}");
                endpoint.send("4\r\nmore\r\n").await;
                assert_eq!(client.receive().await, ("4\r\nmore\r\n".to_owned(), false));
            }
            world.reload("192.0.2.0/24", "203.0.113.0/24").await;
            assert!(client.receive_for(secs(30)).await.1, "{route}{response}");
            assert_eq!(
                world.count("bellwether_request_rejections_total{route=\"r\"", "denied"),
                1
            );
        }
    });
}

#[test]
fn a_request_keeps_its_snapshot_only_until_its_response_begins() {
    run(|tools| async move {
        let world = World::new(&tools, "", "", "");
        let first = Arc::downgrade(&world.cell.load());
        let (mut client, mut endpoint) = world.begin("").await;
        assert!(!world.reload("name: r", "name: s").await);
        endpoint.send(STREAM).await;
        assert!(client.receive().await.0.ends_with("ho\r\n"));
        assert_eq!(first.strong_count(), 0);
    });
}

#[test]
fn an_idle_connection_releases_its_snapshot_and_outlives_its_listener() {
    run(|tools| async move {
        const GET: &str = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
        let world = World::new(&tools, "", "", "");
        let respond = async |status: u16| {
            world
                .reload(
                    "cluster: app",
                    &format!("direct_response: {{ status: {status} }}"),
                )
                .await
        };
        respond(201).await;
        let mut client = world.connect();
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 201"));
        assert!(respond(202).await);
        assert!(!world.reload("127.0.0.1:0", "127.0.0.2:0").await);
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 202"));
    });
}
