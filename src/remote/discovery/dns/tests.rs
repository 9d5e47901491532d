//! Answers and what is made of them, with a name server that says what it is told.

use hickory_resolver::proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, AAAA, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket as TokioUdpSocket};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::discovery::event::QueryResult;
use crate::discovery::{DiscoverySource, run as run_source};

#[derive(Clone)]
pub(super) enum Reply {
    Records(Vec<RData>, u32),
    Code(ResponseCode),
    /// Cut over UDP, whole over TCP.
    Cut(Vec<RData>),
    Silence,
    /// Silence once, then this.
    Late(Vec<RData>),
}

/// A name server on one port of UDP and TCP that says what it was told to say; NXDOMAIN otherwise.
pub(super) struct NameServer {
    address: SocketAddr,
    replies: Arc<Mutex<BTreeMap<(String, RecordType), Reply>>>,
    asked: Arc<Mutex<BTreeSet<String>>>,
}

impl NameServer {
    async fn start() -> Self {
        loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = TokioUdpSocket::bind(tcp.local_addr().unwrap()).await {
                return Self::on(udp, tcp);
            }
        }
    }

    pub(super) fn on(udp: TokioUdpSocket, tcp: TcpListener) -> Self {
        let server = Self {
            address: tcp.local_addr().unwrap(),
            replies: Arc::default(),
            asked: Arc::default(),
        };
        let (replies, asked) = (server.replies.clone(), server.asked.clone());
        tokio::spawn(async move {
            let mut buffer = vec![0; 4096];
            loop {
                let (length, peer) = udp.recv_from(&mut buffer).await.unwrap();
                if let Some(answer) = answer(&replies, &asked, &buffer[..length], true) {
                    udp.send_to(&answer, peer).await.unwrap();
                }
            }
        });
        let (replies, asked) = (server.replies.clone(), server.asked.clone());
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let (replies, asked) = (replies.clone(), asked.clone());
                tokio::spawn(async move {
                    while let Ok(length) = stream.read_u16().await {
                        let mut question = vec![0; length.into()];
                        stream.read_exact(&mut question).await.unwrap();
                        if let Some(answer) = answer(&replies, &asked, &question, false) {
                            stream.write_u16(answer.len().try_into().unwrap()).await.unwrap();
                            stream.write_all(&answer).await.unwrap();
                        }
                    }
                });
            }
        });
        server
    }

    /// Forgets everything, and what was asked.
    pub(super) fn clear(&self) {
        self.replies.lock().clear();
        self.asked.lock().clear();
    }

    pub(super) fn say(&self, name: &str, kind: RecordType, reply: Reply) {
        self.replies.lock().insert((format!("{name}."), kind), reply);
    }

    fn resolver(&self) -> Resolver {
        Resolver {
            servers: Some(vec![self.address]),
            hosts: None,
            timeout: Duration::from_secs(10),
        }
    }
}

fn answer(
    replies: &Mutex<BTreeMap<(String, RecordType), Reply>>,
    asked: &Mutex<BTreeSet<String>>,
    question: &[u8],
    over_udp: bool,
) -> Option<Vec<u8>> {
    let question = Message::from_vec(question).unwrap();
    let query = question.queries[0].clone();
    let name = query.name().to_string().to_lowercase();
    asked.lock().insert(name.clone());
    let mut replies = replies.lock();
    let reply = match replies.get_mut(&(name, query.query_type())) {
        Some(reply) => match reply.clone() {
            Reply::Late(records) => std::mem::replace(reply, Reply::Records(records, 60)),
            other => other,
        },
        None => Reply::Code(ResponseCode::NXDomain),
    };
    drop(replies);
    let mut message = Message::new(question.metadata.id, MessageType::Response, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.metadata.recursion_available = true;
    let (records, ttl) = match reply {
        Reply::Silence | Reply::Late(_) => return None,
        Reply::Code(code) => {
            message.metadata.response_code = code;
            (Vec::new(), 0)
        }
        Reply::Cut(records) => {
            message.metadata.truncation = over_udp;
            (if over_udp { Vec::new() } else { records }, 60)
        }
        Reply::Records(records, ttl) => (records, ttl),
    };
    for data in records {
        message.add_answer(Record::from_rdata(query.name().clone(), ttl, data));
    }
    message.add_query(query);
    Some(message.to_vec().unwrap())
}

fn v4(last: u8) -> RData {
    RData::A(A::new(10, 0, 0, last))
}

fn v6() -> RData {
    RData::AAAA(AAAA("::1".parse().unwrap()))
}

fn srv(priority: u16, weight: u16, port: u16, target: &str) -> RData {
    RData::SRV(SRV::new(
        priority,
        weight,
        port,
        Name::from_ascii(target).unwrap(),
    ))
}

fn addresses_of(name: &str) -> DnsQuestion {
    DnsQuestion::Addresses {
        host: name.into(),
        port: 80,
    }
}

fn texts(answer: &SourceAnswer) -> Vec<String> {
    match answer {
        SourceAnswer::Members(members, _) => members.iter().map(|m| m.address.to_string()).collect(),
        SourceAnswer::Empty(why) => panic!("empty: {why}"),
        SourceAnswer::Failed(why) => panic!("failed: {why}"),
    }
}

#[tokio::test]
async fn both_families_are_members_under_the_name_and_the_shortest_ttl_counts() {
    let server = NameServer::start().await;
    server.say("app.test", RecordType::A, Reply::Records(vec![v4(1), v4(2)], 30));
    server.say("app.test", RecordType::AAAA, Reply::Records(vec![v6()], 7));
    let answer = server
        .resolver()
        .ask(&addresses_of("app.test."), &mut KnownHosts::default())
        .await;
    let SourceAnswer::Members(members, ttl) = &answer else {
        panic!("{answer:?}")
    };
    assert_eq!(*ttl, Some(Duration::from_secs(7)));
    assert!(
        members
            .iter()
            .all(|member| member.host.as_deref() == Some("app.test"))
    );
    // Whether 10.0.0.0/8 is routed depends on the machine; ::1 always is where there is IPv6.
    assert!(!members.is_empty());
}

#[tokio::test]
async fn a_name_in_the_hosts_file_is_not_asked_about() {
    let server = NameServer::start().await;
    let directory = tempfile::tempdir().unwrap();
    let hosts = directory.path().join("hosts");
    std::fs::write(&hosts, "127.0.0.7 app.test app # comment\n").unwrap();
    let resolver = Resolver {
        hosts: Some(hosts),
        ..server.resolver()
    };
    let answer = resolver
        .ask(&addresses_of("App.test"), &mut KnownHosts::default())
        .await;
    assert_eq!(texts(&answer), ["127.0.0.7:80"]);
    assert!(server.asked.lock().is_empty());
}

#[tokio::test]
async fn a_cut_answer_is_asked_for_again_over_tcp() {
    let server = NameServer::start().await;
    server.say("app.test", RecordType::A, Reply::Cut((1..200).map(v4).collect()));
    let answer = server
        .resolver()
        .ask(&addresses_of("app.test"), &mut KnownHosts::default())
        .await;
    assert_eq!(texts(&answer).len(), 199);
}

#[tokio::test]
async fn nothing_and_no_answer_are_told_apart() {
    let server = NameServer::start().await;
    server.say("none.test", RecordType::A, Reply::Records(Vec::new(), 0));
    server.say("none.test", RecordType::AAAA, Reply::Records(Vec::new(), 0));
    server.say("broken.test", RecordType::A, Reply::Code(ResponseCode::ServFail));
    server.say(
        "broken.test",
        RecordType::AAAA,
        Reply::Code(ResponseCode::ServFail),
    );
    server.say("refused.test", RecordType::A, Reply::Code(ResponseCode::Refused));
    server.say("silent.test", RecordType::A, Reply::Silence);
    server.say("silent.test", RecordType::AAAA, Reply::Silence);
    let mut resolver = server.resolver();
    for (name, empty) in [
        ("none.test", true),
        ("nowhere.test", true),
        ("broken.test", false),
        ("refused.test", false),
    ] {
        let answer = resolver
            .ask(&addresses_of(name), &mut KnownHosts::default())
            .await;
        match answer {
            SourceAnswer::Empty(_) => assert!(empty, "{name}"),
            SourceAnswer::Failed(_) => assert!(!empty, "{name}"),
            SourceAnswer::Members(..) => panic!("{name}: {answer:?}"),
        }
    }
    resolver.timeout = Duration::from_millis(50);
    let answer = resolver
        .ask(&addresses_of("silent.test"), &mut KnownHosts::default())
        .await;
    assert!(matches!(answer, SourceAnswer::Failed(_)), "{answer:?}");
}

#[tokio::test]
async fn a_family_that_never_worked_is_done_without_and_one_that_did_keeps_what_it_had() {
    let server = NameServer::start().await;
    server.say("app.test", RecordType::A, Reply::Records(vec![v4(1)], 30));
    server.say("app.test", RecordType::AAAA, Reply::Code(ResponseCode::ServFail));
    let (resolver, mut memory) = (server.resolver(), KnownHosts::default());
    assert_eq!(
        texts(&resolver.ask(&addresses_of("app.test"), &mut memory).await),
        ["10.0.0.1:80"]
    );
    server.say("app.test", RecordType::AAAA, Reply::Records(vec![v6()], 30));
    texts(&resolver.ask(&addresses_of("app.test"), &mut memory).await);
    server.say("app.test", RecordType::A, Reply::Code(ResponseCode::ServFail));
    let heard = resolver.ask(&addresses_of("app.test"), &mut memory).await;
    let SourceAnswer::Members(members, ttl) = heard else {
        panic!("{heard:?}")
    };
    assert_eq!(ttl, Some(PARTIAL));
    assert!(
        members
            .iter()
            .any(|member| member.address.ip().unwrap().is_ipv4())
    );
    server.say("app.test", RecordType::AAAA, Reply::Code(ResponseCode::ServFail));
    let heard = resolver.ask(&addresses_of("app.test"), &mut memory).await;
    assert!(matches!(heard, SourceAnswer::Failed(_)), "{heard:?}");
}

#[tokio::test]
async fn services_bring_port_weight_and_dense_priority() {
    let server = NameServer::start().await;
    let records = vec![
        srv(10, 5, 8001, "a.test."),
        srv(20, 0, 8002, "b.test."),
        srv(20, 7, 8003, "gone.test."),
    ];
    server.say(
        "_http._tcp.app.test",
        RecordType::SRV,
        Reply::Records(records, 30),
    );
    server.say("a.test", RecordType::A, Reply::Records(vec![v4(1)], 20));
    server.say("b.test", RecordType::A, Reply::Records(vec![v4(2)], 60));
    let question = DnsQuestion::Services {
        name: "_http._tcp.app.test".into(),
    };
    let answer = server.resolver().ask(&question, &mut KnownHosts::default()).await;
    assert_eq!(texts(&answer), ["10.0.0.1:8001", "10.0.0.2:8002"]);
    let SourceAnswer::Members(members, ttl) = answer else {
        panic!()
    };
    assert_eq!(ttl, Some(Duration::from_secs(20)));
    assert_eq!(
        (members[0].priority, members[0].weight, members[0].host.as_deref()),
        (0, 5, Some("a.test"))
    );
    assert_eq!((members[1].priority, members[1].weight), (1, 1));
}

#[tokio::test]
async fn a_service_target_that_cannot_be_asked_keeps_its_addresses() {
    let server = NameServer::start().await;
    let records = vec![srv(1, 1, 80, "a.test."), srv(1, 1, 80, "b.test.")];
    server.say("app.test", RecordType::SRV, Reply::Records(records, 300));
    server.say("a.test", RecordType::A, Reply::Records(vec![v4(1)], 300));
    server.say("b.test", RecordType::A, Reply::Records(vec![v4(2)], 300));
    let (resolver, mut memory) = (server.resolver(), KnownHosts::default());
    let question = DnsQuestion::Services {
        name: "app.test".into(),
    };
    texts(&resolver.ask(&question, &mut memory).await);
    server.say("a.test", RecordType::A, Reply::Records(vec![v4(9)], 300));
    server.say("b.test", RecordType::A, Reply::Code(ResponseCode::ServFail));
    let answer = resolver.ask(&question, &mut memory).await;
    assert_eq!(texts(&answer), ["10.0.0.9:80", "10.0.0.2:80"]);
    assert!(matches!(answer, SourceAnswer::Members(_, Some(ttl)) if ttl == PARTIAL));
}

#[tokio::test]
async fn the_root_as_target_means_no_service() {
    let server = NameServer::start().await;
    server.say(
        "app.test",
        RecordType::SRV,
        Reply::Records(vec![srv(0, 0, 0, ".")], 30),
    );
    let question = DnsQuestion::Services {
        name: "app.test".into(),
    };
    let answer = server.resolver().ask(&question, &mut KnownHosts::default()).await;
    assert!(matches!(answer, SourceAnswer::Empty(_)), "{answer:?}");
}

#[test]
fn localhost_is_its_ipv4_address_where_it_has_both() {
    let (v4, v6): (IpAddr, IpAddr) = ([127, 0, 0, 1].into(), "::1".parse().unwrap());
    assert_eq!(usable("localhost", vec![v4, v6]), [v4]);
    assert_eq!(usable("localhost", vec![v6]), [v6]);
}

/// Through an outage and back: real time, waits of about a second as the shortest TTL has it.
#[tokio::test]
async fn a_followed_name_changes_and_survives_an_outage() {
    let server = NameServer::start().await;
    server.say("app.test", RecordType::A, Reply::Records(vec![v4(1)], 0));
    let (events, mut heard) = mpsc::channel(1);
    let cancel = CancellationToken::new();
    let settings = DnsSettings {
        question: addresses_of("app.test"),
        keep: keep::KeepSettings::new(QueryInterval::Ttl),
    };
    let task = Task {
        cluster: "app".into(),
        events,
        seed: 1,
        cancel: cancel.clone(),
    };
    let running = tokio::spawn(run_source(
        DiscoverySource::Dns(settings),
        Arc::new(server.resolver()),
        |_| unreachable!(),
        task,
    ));
    let first = heard.recv().await.unwrap();
    assert_eq!(
        (first.asked, &*first.cluster, first.members.unwrap().len()),
        (QueryResult::Changed, "app", 1)
    );
    server.say("app.test", RecordType::A, Reply::Code(ResponseCode::ServFail));
    let failed = next_that(&mut heard, |event| event.asked == QueryResult::Failed).await;
    assert!(failed.stale && failed.members.is_none() && failed.detail.is_some());
    server.say("app.test", RecordType::A, Reply::Records(vec![v4(2), v4(3)], 0));
    let back = next_that(&mut heard, |event| event.members.is_some()).await;
    assert_eq!(
        (back.asked, back.stale, back.members.unwrap().len()),
        (QueryResult::Changed, false, 2)
    );
    cancel.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn names_in_a_fixed_list_join_the_addresses() {
    use super::super::fixed;

    let server = NameServer::start().await;
    server.say("app.test", RecordType::A, Reply::Records(vec![v4(1)], 60));
    let entry = |text: &str| {
        let written: bellwether_net::Address = text.parse().unwrap();
        fixed::ConfiguredEndpoint {
            weight: 3,
            ..fixed::ConfiguredEndpoint::new(fixed::EndpointLocation::from(&written))
        }
    };
    let settings = fixed::FixedSettings {
        entries: vec![
            entry("10.0.0.9:80"),
            entry("app.test:80"),
            entry("nowhere.test:80"),
        ],
        keep: keep::KeepSettings::new(QueryInterval::Ttl),
    };
    assert!(settings.has_names() && settings.known().len() == 1);
    let (events, mut heard) = mpsc::channel(1);
    let task = Task {
        cluster: "app".into(),
        events,
        seed: 1,
        cancel: CancellationToken::new(),
    };
    let running = tokio::spawn(run_source(
        DiscoverySource::Fixed(settings),
        Arc::new(server.resolver()),
        |_| unreachable!(),
        task,
    ));
    let known = heard.recv().await.unwrap().members.unwrap();
    assert_eq!(known.len(), 1);
    let (mut joined, mut missing) = (None, None);
    while joined.is_none() || missing.is_none() {
        let event = heard.recv().await.unwrap();
        match event.asked {
            QueryResult::Changed => joined = event.members,
            _ => missing = event.detail,
        }
    }
    let joined = joined.unwrap();
    assert_eq!(joined.len(), 2);
    assert_eq!(
        (joined[0].host.as_deref(), joined[0].weight),
        (Some("app.test"), 3)
    );
    assert!(missing.unwrap().starts_with("nowhere.test: "));
    running.abort();
}

async fn next_that(
    heard: &mut mpsc::Receiver<DiscoveryEvent>,
    wanted: impl Fn(&DiscoveryEvent) -> bool,
) -> DiscoveryEvent {
    loop {
        let event = heard.recv().await.unwrap();
        if wanted(&event) {
            return event;
        }
    }
}

#[tokio::test]
async fn a_service_target_is_a_whole_name() {
    let server = NameServer::start().await;
    let records = vec![srv(1, 1, 80, "a.test.")];
    server.say("app.test", RecordType::SRV, Reply::Records(records, 300));
    server.say("a.test", RecordType::A, Reply::Records(vec![v4(1)], 300));
    let question = DnsQuestion::Services {
        name: "app.test".into(),
    };
    let answer = server.resolver().ask(&question, &mut KnownHosts::default()).await;
    let SourceAnswer::Members(members, _) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(members[0].host.as_deref(), Some("a.test"));
}
