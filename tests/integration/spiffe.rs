//! Mutual TLS with identities from the SPIFFE Workload API. The agent is a gRPC server that issues what a test tells it to.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::Path;

use futures_util::stream::{Stream, poll_fn};
use prost::Message;
use rustls::pki_types::pem::{PemObject, SectionKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};
use tower::service_fn;

use crate::support::client::get;
use crate::support::load::Load;
use crate::support::pki::{Authority, Issued, Wanted};
use crate::support::proxy::{Proxy, Start, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

#[derive(Clone, PartialEq, Message)]
struct SvidResponse {
    #[prost(message, repeated, tag = "1")]
    svids: Vec<SvidMessage>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    crl: Vec<Vec<u8>>,
    #[prost(btree_map = "string, bytes", tag = "3")]
    federated: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct SvidMessage {
    #[prost(bytes = "vec", tag = "2")]
    chain: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    bundle: Vec<u8>,
}

fn der(file: &Path) -> Vec<u8> {
    <(SectionKind, Vec<u8>)>::from_pem_file(file).expect("PEM").1
}

fn response(issued: &Issued, authority: &Authority) -> SvidResponse {
    // The right authority comes second, as during its rotation.
    let bundle = [der(Authority::new("previous").ca()), der(authority.ca())].concat();
    SvidResponse {
        svids: vec![SvidMessage {
            chain: der(&issued.cert),
            key: der(&issued.key),
            bundle,
        }],
        ..SvidResponse::default()
    }
}

fn svid(authority: &mut Authority, id: &str) -> SvidResponse {
    response(&authority.issue("svid", &[id]), authority)
}

type Issue = Result<SvidResponse, Status>;

async fn agent<Io>(incoming: impl Stream<Item = io::Result<Io>>, issues: watch::Receiver<Issue>)
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let fetch = service_fn(move |request: Request<()>| {
        assert_eq!(
            request.metadata().get("workload.spiffe.io").expect("required"),
            "true"
        );
        let mut issues = issues.clone();
        issues.mark_changed();
        let now = issues.borrow().clone();
        let stream = futures_util::stream::unfold(issues, |mut issues| async move {
            issues.changed().await.ok()?;
            let issue = issues.borrow_and_update().clone();
            Some((issue, issues))
        });
        std::future::ready(now.map(|_| Response::new(stream)))
    });
    let service = service_fn(move |request: http::Request<tonic::body::Body>| {
        assert_eq!(request.uri().path(), "/SpiffeWorkloadAPI/FetchX509SVID");
        let fetch = fetch.clone();
        async move {
            let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::<SvidResponse, ()>::default());
            Ok::<_, Infallible>(grpc.server_streaming(fetch, request).await)
        }
    });
    tonic::transport::Server::builder()
        .serve_with_incoming(service, incoming)
        .await
        .expect("a server");
}

/// A proxy with an agent of its own.
struct Workload {
    proxy: Proxy,
    issues: watch::Sender<Issue>,
    _agent: JoinSet<()>,
    folder: tempfile::TempDir,
}

impl Workload {
    async fn start(config: &str, first: Issue) -> Self {
        Self::start_by(proxy, config, first).await
    }

    async fn start_by(proxy: impl AsyncFnOnce(&str) -> Proxy, config: &str, first: Issue) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("agent.sock");
        let (issues, mut task) = (watch::Sender::new(first), JoinSet::new());
        let socket = UnixListener::bind(&path).expect("a socket");
        let incoming = poll_fn(move |cx| socket.poll_accept(cx).map_ok(|(io, _)| io).map(Some));
        task.spawn(agent(incoming, issues.subscribe()));
        let proxy = proxy(&format!(
            "{config}identity: {{ spiffe: 'unix://{}' }}\n",
            path.display()
        ))
        .await;
        eventually("the first response", || proxy.stderr().contains("SVID")).await;
        Self {
            proxy,
            issues,
            _agent: task,
            folder,
        }
    }

    /// Lets the agent send something, and waits for a new line in the log.
    async fn tell(&self, issue: Issue, logged: &str) {
        let count = || self.proxy.stderr().matches(logged).count();
        let before = count();
        self.issues.send(issue).expect("an agent");
        eventually(logged, || count() > before).await;
    }

    async fn renew(&self, response: SvidResponse) {
        self.tell(Ok(response), "SVID received").await;
    }

    async fn replace_without_agent(mut self) -> Self {
        self.tell(Err(Status::unavailable("stopped")), "the last SVID stays in use")
            .await;
        (self.proxy, _) = self.proxy.replace().await;
        self
    }

    async fn succeeds(&self) -> bool {
        get(self.proxy.web(), "/").await.status == 200
    }
}

const ID: &str = "spiffe://prod/mesh/one";
const TLS: &str = "tls: { spiffe: 'spiffe://*/mesh/*' }";

/// An application, its proxy, and the proxy of a caller, which makes a handshake for every request.
async fn pair(authority: &mut Authority) -> (Upstream, Workload, Workload) {
    let app = Upstream::named("app");
    let config =
        with("", "", &[app.address()]).replace("127.0.0.1:0", &format!("{{ address: 127.0.0.1:0, {TLS} }}"));
    let server = Workload::start(&config, Ok(svid(authority, ID))).await;
    let cluster = format!(
        "    {TLS}\n    protocol: http1\n    connect_timeout: 20s\n    outlier_detection: off\n    \
         connection_pool: {{ max_requests_per_connection: 1 }}\n"
    );
    let config = with(
        "    retry: off\n    circuit_breaker: off\n",
        &cluster,
        &[server.proxy.web()],
    );
    (
        app,
        server,
        Workload::start(&config, Ok(svid(authority, ID))).await,
    )
}

#[tokio::test]
async fn a_reload_that_turns_mutual_tls_on_waits_for_the_first_svid() {
    let mut authority = Authority::new("prod");
    let (app, server, other) = pair(&mut authority).await;
    let caller = proxy(&with("", "", &[app.address()])).await;
    let load = Load::post(caller.web(), 4);
    let cluster = format!("    {TLS}\n    connect_timeout: 20s\n");
    let config = with("    retry: off\n", &cluster, &[server.proxy.web()]);
    let socket = other.folder.path().join("agent.sock");
    let identity = format!("identity: {{ spiffe: 'unix://{}' }}\n", socket.display());
    caller.reload(&(config + &identity)).await;
    load.more(20).await;
    load.stop_without_failure().await;
}

#[tokio::test]
async fn renewals_an_absent_agent_and_a_new_executable_fail_no_request() {
    let mut authority = Authority::new("prod");
    let (_app, server, caller) = pair(&mut authority).await;
    let load = Load::post(caller.proxy.web(), 1);
    for side in [&server, &caller] {
        side.renew(svid(&mut authority, ID)).await;
        load.more(5).await;
        side.tell(
            Err(Status::unavailable("restarting")),
            "the last SVID stays in use",
        )
        .await;
        load.more(5).await;
        side.renew(svid(&mut authority, ID)).await;
    }
    let (server, caller) = (
        server.replace_without_agent().await,
        caller.replace_without_agent().await,
    );
    load.more(5).await;
    for side in [&server, &caller] {
        assert_eq!(side.proxy.admin_get("/readyz").await.status, 200);
        side.renew(svid(&mut authority, ID)).await;
        load.more(5).await;
    }
    load.stop_without_failure().await;
}

#[tokio::test]
async fn a_new_executable_trusts_what_the_old_one_did_until_the_agent_withdraws_it() {
    let (mut authority, mut partner) = (Authority::new("prod"), Authority::new("partner"));
    let (_app, server, caller) = pair(&mut authority).await;
    let revoked = authority.issue("revoked", &[ID]);
    let last = SvidResponse {
        crl: vec![der(&authority.revoke("crl", &[revoked.serial]))],
        // More than a mebibyte.
        federated: [("partner".to_owned(), der(partner.ca()).repeat(4_000))].into(),
        ..svid(&mut authority, ID)
    };
    server.renew(last).await;
    let server = server.replace_without_agent().await;
    caller.renew(response(&revoked, &authority)).await;
    assert!(!caller.succeeds().await);
    let mut federated = response(&partner.issue("svid", &["spiffe://partner/mesh/one"]), &authority);
    federated.federated.insert("prod".to_owned(), der(authority.ca()));
    caller.renew(federated).await;
    assert!(caller.succeeds().await);
    let denied = Err(Status::permission_denied("no identity issued"));
    server.tell(denied, "register the workload").await;
    assert!(!caller.succeeds().await);
}

#[tokio::test]
async fn what_only_the_old_process_hears_from_the_agent_holds_in_the_new_one() {
    use crate::permissions::withdrawal::{lasting, tunnel};
    use crate::support::tls::{client, connect};
    let (mut authority, app) = (Authority::new("prod"), lasting());
    let mut issue = response(&authority.issue("svid", &[ID, "shop.example"]), &authority);
    let [early, late] = ["early", "late"].map(|domain| {
        let mut partner = Authority::new(domain);
        issue.federated.insert(domain.to_owned(), der(partner.ca()));
        let issued = partner.issue("svid", &[&format!("spiffe://{domain}/mesh/one")]);
        client(authority.ca(), Some(&issued), &[])
    });
    let own = authority.issue("own", &[ID]);
    let own = client(authority.ca(), Some(&own), &[]);
    let config = with("    name: shop\n", "", &[app.address()])
        .replace("127.0.0.1:0", &format!("{{ address: 127.0.0.1:0, {TLS} }}"))
        + "runtime: { overload: off, drain: { min: 0s }, reload: { watch: false } }\n";
    let server = Workload::start(&config, Ok(issue.clone())).await;
    let (proxy, issues) = (server.proxy, server.issues);
    let (web, admin) = (proxy.web(), proxy.admin());
    let is_served = async |config| match connect(web, "shop.example", config).await {
        Ok(mut client) => client.try_ask("GET", "/", "", b"").await.is_ok(),
        Err(_) => false,
    };
    // Keeps the old process running.
    let open = tunnel(connect(web, "shop.example", &own).await.unwrap(), "/", "").await;
    std::fs::remove_file(server.folder.path().join("agent.sock")).unwrap();
    let pipe = crate::lifecycle::pipe_in(&proxy);
    let written = std::fs::read_to_string(proxy.config()).unwrap();
    proxy.write(&written.replace("name: shop", &format!("name: \"${{file:{}}}\"", pipe.display())));
    let withdraw = async {
        let mut pipe = crate::lifecycle::once_read(pipe).await;
        issue.federated.remove("early");
        issues.send(Ok(issue.clone())).unwrap();
        eventually_async("the old process refuses", async || !is_served(&early).await).await;
        std::io::Write::write_all(&mut pipe, b"shop").unwrap();
        drop(pipe);
        eventually_async("the new process serves", async || {
            let host = format!("host: {admin}\r\nconnection: close\r\n");
            let mut operator = crate::support::client::Client::connect(admin).await;
            let events = operator.try_ask("GET", "/api/v1/events", &host, b"").await;
            events.is_ok_and(|events| events.text().contains("hand_over"))
        })
        .await;
        let served = (is_served(&early).await, is_served(&late).await);
        issue.federated.remove("late");
        issues.send(Ok(issue)).unwrap();
        eventually_async("the new process refuses", async || !is_served(&late).await).await;
        drop(open);
        served
    };
    let (_successor, served) = tokio::join!(proxy.replace(), withdraw);
    assert_eq!(served, (false, true));
    assert!(is_served(&own).await && !is_served(&late).await);
}

#[tokio::test]
async fn an_svid_that_expires_while_the_agent_is_silent_ends_readiness() {
    let (mut authority, app) = (Authority::new("prod"), Upstream::named("app"));
    let workload = Workload::start(&with("", "", &[app.address()]), Ok(svid(&mut authority, ID))).await;
    // Takes new calls into its queue, and answers none.
    let path = workload.folder.path().join("agent.sock");
    std::fs::remove_file(&path).unwrap();
    let _silent = UnixListener::bind(&path).unwrap();
    let wanted = Wanted {
        names: &[ID],
        expired: false,
    };
    let end = std::time::SystemTime::now() + std::time::Duration::from_secs(3);
    let brief = authority.issue_until("brief", wanted, Some(end));
    workload.renew(response(&brief, &authority)).await;
    eventually_async("the proxy is not ready", async || {
        workload.proxy.admin_get("/readyz").await.status == 503
    })
    .await;
    assert!(!workload.proxy.stderr().contains("no SVID within 30 s"));
}

#[tokio::test]
async fn both_sides_refuse_other_ids_foreign_authorities_and_revoked_certificates() {
    let (mut authority, mut foreign) = (Authority::new("prod"), Authority::new("foreign"));
    let (_app, server, caller) = pair(&mut authority).await;
    for (side, verifier) in [(&server, &caller), (&caller, &server)] {
        let revoked = authority.issue("revoked", &[ID]);
        let crl = vec![der(&authority.revoke("crl", &[revoked.serial]))];
        verifier
            .renew(SvidResponse {
                crl,
                ..svid(&mut authority, ID)
            })
            .await;
        for (issued, is_accepted) in [
            (authority.issue("other", &["spiffe://prod/other"]), false),
            (foreign.issue("foreign", &[ID]), false),
            (revoked, false),
            (authority.issue("right", &[ID]), true),
        ] {
            side.renew(response(&issued, &authority)).await;
            assert_eq!(caller.succeeds().await, is_accepted, "{issued:?}");
        }
    }
}

#[tokio::test]
async fn a_federated_bundle_verifies_only_its_own_domain_and_only_while_it_is_sent() {
    let (mut authority, mut partner) = (Authority::new("prod"), Authority::new("partner"));
    let (_app, server, caller) = pair(&mut authority).await;
    for (side, verifier) in [(&server, &caller), (&caller, &server)] {
        let federated = [("spiffe://partner".to_owned(), der(partner.ca()))].into();
        verifier
            .renew(SvidResponse {
                federated,
                ..svid(&mut authority, ID)
            })
            .await;
        for (id, is_accepted) in [(ID, false), ("spiffe://partner/mesh/one", true)] {
            let mut issued = response(&partner.issue("svid", &[id]), &authority);
            issued.federated.insert("prod".to_owned(), der(authority.ca()));
            side.renew(issued).await;
            assert_eq!(caller.succeeds().await, is_accepted, "{id}");
        }
        verifier.renew(svid(&mut authority, ID)).await;
        assert!(!caller.succeeds().await);
    }
}

#[tokio::test]
async fn a_new_bundle_ends_the_connections_that_it_does_not_cover() {
    use crate::permissions::withdrawal::{echoes, lasting, tunnel};
    let (mut authority, mut partner, app) = (Authority::new("prod"), Authority::new("partner"), lasting());
    let federated = [("spiffe://partner".to_owned(), der(partner.ca()))].into();
    let first = SvidResponse {
        federated,
        ..response(&authority.issue("svid", &[ID, "shop.example"]), &authority)
    };
    let config =
        with("", "", &[app.address()]).replace("127.0.0.1:0", &format!("{{ address: 127.0.0.1:0, {TLS} }}"));
    let server = Workload::start(&config, Ok(first)).await;
    let (own, foreign) = (
        authority.issue("own", &[ID]),
        partner.issue("foreign", &["spiffe://partner/mesh/one"]),
    );
    let open = async |issued| {
        let config = crate::support::tls::client(authority.ca(), Some(issued), &[]);
        tunnel(
            crate::support::tls::connect(server.proxy.web(), "shop.example", &config)
                .await
                .unwrap(),
            "/",
            "",
        )
        .await
    };
    let (mut own, mut foreign) = (open(&own).await, open(&foreign).await);
    server.renew(svid(&mut authority, ID)).await;
    foreign.is_closed().await;
    echoes(&mut own).await;
}

#[tokio::test]
async fn a_client_without_a_certificate_is_refused() {
    let mut authority = Authority::new("prod");
    let (app, server, _caller) = pair(&mut authority).await;
    let anonymous = proxy(&with(
        "",
        "    tls: { insecure_skip_verify: true }\n",
        &[server.proxy.web()],
    ))
    .await;
    assert_ne!(get(anonymous.web(), "/").await.status, 200);
    assert_eq!(app.requests(), 0);
    eventually("the key is named", || {
        server.proxy.stderr().contains("listeners.web.tls.spiffe")
    })
    .await;
}

#[tokio::test]
async fn a_workload_has_an_identity_only_while_it_is_registered() {
    let (mut authority, app) = (Authority::new("prod"), Upstream::named("app"));
    let denied = || Err(Status::permission_denied("no identity issued"));
    let workload = Workload::start(&with("", &format!("    {TLS}\n"), &[app.address()]), denied()).await;
    let proxy = &workload.proxy;
    assert!(proxy.admin_get("/readyz").await.text().contains("an SVID from"));
    workload.renew(svid(&mut authority, ID)).await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 200);
    eventually_async("the expiry is exported", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_certificate_not_after_timestamp_seconds", &[])
            > 0.0
    })
    .await;
    workload.tell(denied(), "register the workload").await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);
    assert!(!workload.succeeds().await);
    eventually("the reason", || {
        proxy.stderr().contains("this proxy has no valid SVID")
    })
    .await;
}

#[tokio::test]
async fn an_invalid_update_leaves_the_last_svid_in_use() {
    let mut authority = Authority::new("prod");
    let (_app, _server, caller) = pair(&mut authority).await;
    let expired = authority.issue_as(
        "old",
        Wanted {
            names: &[ID],
            expired: true,
        },
    );
    let [mut other_key, mut cut] = [(); 2].map(|()| svid(&mut authority, ID));
    other_key.svids[0].key = der(&expired.key);
    cut.svids[0].bundle.pop();
    for (update, logged) in [
        (SvidResponse::default(), "there is no certificate"),
        (other_key, "private key"),
        (cut, "is not DER"),
        (response(&expired, &authority), "has expired"),
    ] {
        caller.tell(Ok(update), logged).await;
        assert!(caller.succeeds().await, "{logged}");
    }
}

#[tokio::test]
async fn mistakes_in_the_configuration_are_named() {
    let server = Upstream::refuses();
    for (lines, advice) in [
        (TLS, "needs the socket of an agent"),
        ("tls: { spiffe: true }", "write the IDs that peers may have"),
        (
            "tls: { spiffe: 'spiffe://a/b', insecure_skip_verify: true }",
            "remove this, or `spiffe`",
        ),
        ("tls: off\nidentity: { spiffe: agent.sock }", "absolute path"),
        (
            "tls: off\nidentity: { spiffe: 'tcp://localhost:1' }",
            "an IP address with a port",
        ),
        (
            "tls: off\nidentity: { spiffe: 'tcp://127.0.0.1:1/a' }",
            "an IP address with a port",
        ),
    ] {
        let ended = Start::new(&with("", &format!("    {lines}\n"), &[server.address()]))
            .fail()
            .await;
        assert!(ended.stderr.contains(advice), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn the_sidecar_example_starts_outside_a_pod_and_says_what_it_lacks() {
    let mut config = include_str!("../../config/sidecar.yaml").to_owned();
    for (number, fixed) in (1..).zip(["\":8443\"", "127.0.0.1:15001", "\":9901\""]) {
        config = config.replace(fixed, &format!("127.0.1.{number}:0"));
    }
    let start = Start::new(&config).variable("KUBERNETES_SERVICE_HOST", "");
    let socket = format!("unix:{}/absent.sock", start.folder().display());
    let proxy = start.variable("SPIFFE_ENDPOINT_SOCKET", &socket).start().await;
    for lack in ["this is no pod", "check that a SPIFFE agent runs"] {
        eventually(lack, || proxy.stderr().contains(lack)).await;
    }
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);
}

#[tokio::test]
async fn a_message_past_the_limit_leaves_the_identity_in_force() {
    let mut authority = Authority::new("prod");
    let (_app, server, _) = pair(&mut authority).await;
    let cluster = format!("    {TLS}\n    connect_timeout: 20s\n");
    let config = with("", &cluster, &[server.proxy.web()]);
    let federated = der(Authority::new("other").ca());
    let mut large = svid(&mut authority, ID);
    large.federated = (0..1_000)
        .map(|n| (format!("spiffe://d{n}"), federated.clone()))
        .collect();
    let limited = async |config: &str| crate::input_limits::limited(Start::new(config)).await;
    let caller = Workload::start_by(limited, &config, Ok(large.clone())).await;
    assert!(caller.proxy.stderr().contains("SVID received"));
    large.crl = vec![vec![0; 4 << 20]];
    caller.tell(Ok(large), "more than 4194304 bytes").await;
    assert!(caller.succeeds().await);
}

#[tokio::test]
async fn an_agent_may_listen_on_tcp() {
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
    let identity = format!(
        "identity: {{ spiffe: 'tcp://{}' }}\n",
        socket.local_addr().expect("an address")
    );
    let incoming = poll_fn(move |cx| socket.poll_accept(cx).map_ok(|(io, _)| io).map(Some));
    let issues = watch::Sender::new(Ok(svid(&mut Authority::new("prod"), ID)));
    let mut task = JoinSet::new();
    task.spawn(agent(incoming, issues.subscribe()));
    let proxy = proxy(&(with("", "", &[Upstream::refuses().address()]) + &identity)).await;
    eventually("an SVID", || proxy.stderr().contains("SVID received")).await;
}
