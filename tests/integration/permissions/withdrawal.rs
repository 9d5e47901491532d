//! Open connections, tunnels and sessions after a reload or an expiry. Each test has a client that keeps its permission.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::{ClientConfig, HandshakeKind};

use super::mutual_tls;
use crate::support::client::{Client, Stream, request};
use crate::support::h2::{H2, collect, uri};
use crate::support::pki::{Authority, Wanted};
use crate::support::proxy::{Proxy, Start, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, soon, tls};

const UPGRADE: &str = "connection: upgrade\r\nupgrade: echo\r\n";

/// Opens a tunnel for an upgrade, begins an endless response at `/stream`, and otherwise responds at once.
pub(crate) fn lasting() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            if request.fields.has("upgrade") {
                peer.send(format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n").as_bytes())
                    .await?;
                let (mut from, mut to) = peer.reader.io.split();
                return tokio::io::copy(&mut from, &mut to).await.map(drop);
            } else if request.target == "/stream" {
                peer.send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                    .await?;
            } else {
                peer.answer(&request, 200, "", b"").await?;
            }
        }
        Ok(())
    })
}

pub(crate) async fn tunnel(mut client: Client, path: &str, fields: &str) -> Client {
    client
        .send(request("GET", path, &format!("{UPGRADE}{fields}"), b""))
        .await;
    assert_eq!(client.answer_head().await.0, 101);
    echoes(&mut client).await;
    client
}

pub(crate) async fn echoes(client: &mut Client) {
    client.send("ping").await;
    assert_eq!(soon("an echo", client.reader.exactly(4)).await.unwrap(), b"ping");
}

async fn secure(proxy: &Proxy, config: &Arc<ClientConfig>) -> Client {
    tls::connect(proxy.web(), "shop.example", config).await.unwrap()
}

fn listening(tls: &str, app: &Upstream) -> String {
    to(&[app.address()]).replace("127.0.0.1:0", &format!("{{ address: 127.0.0.1:0, tls: {tls} }}"))
}

#[tokio::test]
async fn a_removed_or_revoked_certificate_loses_its_connections() {
    let (app, mut ca) = (lasting(), Authority::new("ca"));
    let own = ca.issue("own", &["shop.example"]);
    let [ada, bob, eve] = ["ada", "bob", "eve"].map(|name| ca.issue(name, &[&format!("{name}.example")]));
    let crl = ca.revoke("crl", &[]);
    let config = |names| {
        listening(
            &mutual_tls(&own, &ca, &format!("crl: {}, {names}", crl.display())),
            &app,
        )
    };
    let proxy = proxy(&config("")).await;
    let mut open = Vec::new();
    for issued in [&ada, &bob, &eve] {
        let [http1, http2] = ["http/1.1", "h2"].map(|alpn| tls::client(ca.ca(), Some(issued), &[alpn]));
        let mut idle = secure(&proxy, &http1).await;
        assert_eq!(idle.get("/").await.status, 200);
        let mut streams = H2::over(tls::handshake(proxy.web(), "shop.example", &http2).await.unwrap()).await;
        let (stream, _) = streams
            .start(http::Request::get(uri("/stream")).body(()).unwrap(), true)
            .await;
        assert_eq!(streams.get("/").await.status, 200);
        open.push((
            idle,
            tunnel(secure(&proxy, &http1).await, "/", "").await,
            streams,
            stream,
        ));
    }
    for is_revoked in [true, false] {
        match is_revoked {
            true => drop(ca.revoke("crl", &[eve.serial])),
            false => proxy.reload(&config("allowed_names: ada.example")).await,
        }
        let (mut idle, mut tunnel, _streams, stream) = open.pop().unwrap();
        idle.is_closed().await;
        tunnel.is_closed().await;
        assert!(collect(stream).await.is_err());
        for (idle, tunnel, streams, _) in &mut open {
            assert_eq!(
                (idle.get("/").await.status, streams.get("/").await.status),
                (200, 200)
            );
            echoes(tunnel).await;
        }
    }
    eventually("the log says why", || {
        proxy.stderr().contains("has lost its permission")
    })
    .await;
}

#[tokio::test]
async fn a_plain_connection_does_not_outlast_the_demand_for_certificates() {
    let (app, mut ca) = (lasting(), Authority::new("ca"));
    let own = ca.issue("own", &["shop.example"]);
    let proxy = proxy(&to(&[app.address()])).await;
    let mut plain = Client::connect(proxy.web()).await;
    proxy
        .reload(&with("    timeout: 50s\n", "", &[app.address()]))
        .await;
    assert_eq!(plain.get("/").await.status, 200);
    proxy.reload(&listening(&mutual_tls(&own, &ca, ""), &app)).await;
    assert!(plain.try_ask("GET", "/", "", b"").await.is_err());
}

#[tokio::test]
async fn an_expired_certificate_loses_its_connections_and_sessions() {
    let (app, mut ca) = (lasting(), Authority::new("ca"));
    let (own, ada) = (
        ca.issue("own", &["shop.example"]),
        ca.issue("ada", &["ada.example"]),
    );
    let proxy = proxy(&listening(&mutual_tls(&own, &ca, ""), &app)).await;
    let wanted = Wanted {
        names: &["bob.example"],
        expired: false,
    };
    let bob = ca.issue_until("bob", wanted, Some(SystemTime::now() + Duration::from_secs(10)));
    let visit = async |config: &Arc<ClientConfig>| {
        let stream = tls::handshake(proxy.web(), "shop.example", config).await?;
        let kind = stream.get_ref().1.handshake_kind().unwrap();
        let mut client = Client::over(Stream::Tls(Box::new(stream)));
        client.try_ask("GET", "/", "", b"").await.map(|_| kind)
    };
    let sessions = [&rustls::version::TLS12, &rustls::version::TLS13]
        .map(|version| tls::client_with(ca.ca(), Some(&bob), &[], &[version]));
    for config in &sessions {
        assert_eq!(visit(config).await.unwrap(), HandshakeKind::Full);
        assert_eq!(visit(config).await.unwrap(), HandshakeKind::Resumed);
    }
    let ada = tls::client(ca.ca(), Some(&ada), &[]);
    let mut kept = tunnel(secure(&proxy, &ada).await, "/", "").await;
    tunnel(secure(&proxy, &sessions[1]).await, "/", "")
        .await
        .is_closed()
        .await;
    for config in &sessions {
        assert!(visit(config).await.is_err());
    }
    echoes(&mut kept).await;
    visit(&ada).await.unwrap();
    assert_eq!(visit(&ada).await.unwrap(), HandshakeKind::Resumed);
}

#[tokio::test]
async fn a_tcp_connection_ends_when_its_address_is_removed() {
    let app = lasting();
    let config = |allow: &str| {
        format!(
            "listeners: {{ web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app, allow: {allow} }} }} }}\n\
             clusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
            app.address()
        )
    };
    let proxy = proxy(&config("off")).await;
    let mut client = tunnel(Client::connect(proxy.web()).await, "/", "").await;
    proxy.reload(&config("127.0.0.0/8")).await;
    echoes(&mut client).await;
    proxy.reload(&config("10.0.0.0/8")).await;
    client.is_closed().await;
    proxy.logged(|line| line["reason"] == "denied").await;
}

#[tokio::test]
async fn tunnels_and_streams_follow_the_rules_of_their_route() {
    // Of `htpasswd -B -C 4` for the password `secret`.
    const HASH: &str = "$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W";
    let app = lasting();
    let config = |first: &str| {
        let routes = format!(
            "    match: {first}\n  - {{ cluster: app, match: {{ path_prefix: /open }} }}\n  - {{ cluster: app, allow: {{ users: users }} }}\n"
        );
        with(&routes, "", &[app.address()])
    };
    let start = Start::new(&config("{ path: /staff, client_ip: 127.0.0.1 }"));
    let proxy = start
        .file("users", &format!("ada:{HASH}\nbob:{HASH}\n"))
        .start()
        .await;
    let open = async |path, fields: &str| tunnel(Client::connect(proxy.web()).await, path, fields).await;
    let [ada, bob] = ["ada:secret", "bob:secret"]
        .map(|login| format!("authorization: Basic {}\r\n", BASE64_STANDARD.encode(login)));
    let mut stream = Client::connect(proxy.web()).await;
    stream.send(request("GET", "/stream", &bob, b"")).await;
    assert_eq!(stream.answer_head().await.0, 200);
    let (mut ada, mut bob) = (open("/", &ada).await, open("/", &bob).await);
    let (mut staff, mut chat, mut news) = (
        open("/staff", "").await,
        open("/open/chat", "").await,
        open("/open/news", "").await,
    );

    std::fs::write(proxy.folder().join("users"), format!("ada:{HASH}\n")).unwrap();
    bob.is_closed().await;
    stream.is_closed().await;
    for kept in [&mut staff, &mut chat] {
        echoes(kept).await;
    }
    proxy
        .reload(&config("{ path: /open/chat }\n    allow: 10.0.0.0/8"))
        .await;
    staff.is_closed().await;
    chat.is_closed().await;
    for kept in [&mut ada, &mut news] {
        echoes(kept).await;
    }
}

#[tokio::test]
async fn a_tunnel_ends_when_its_authentication_request_changes() {
    let (app, auth) = (lasting(), Upstream::named("auth"));
    let config = |staff: &str, site: &str| {
        format!(
            "listeners: {{ web: '127.0.0.1:0' }}
routes:
  - {{ match: {{ path: /staff }}, cluster: app, allow: {{ forward_auth: {{ cluster: auth, path: /staff, {staff} }} }} }}
  - {{ cluster: app, allow: {{ forward_auth: {{ cluster: auth, path: /site, {site} }} }} }}
clusters: {{ app: {{ endpoints: ['{}'] }}, auth: {{ endpoints: ['{}'] }} }}
",
            app.address(),
            auth.address()
        )
    };
    let proxy = proxy(&config("", "")).await;
    let open = async |path| tunnel(Client::connect(proxy.web()).await, path, "").await;
    for change in [
        "host: admins.example",
        "method: POST",
        "headers: { x-group: admins }",
    ] {
        for (after, changed, unchanged) in [
            (config(change, ""), "/staff", "/"),
            (config("", change), "/", "/staff"),
        ] {
            // `/Staff` has to pass the rules of both routes.
            let (mut changed, mut both, mut unchanged) =
                (open(changed).await, open("/Staff").await, open(unchanged).await);
            proxy.reload(&after).await;
            changed.is_closed().await;
            both.is_closed().await;
            echoes(&mut unchanged).await;
            proxy.reload(&config("", "")).await;
        }
    }
}

#[tokio::test]
async fn a_connection_to_an_endpoint_ends_with_the_trust_in_its_authority() {
    let (app, mut ca, other) = (lasting(), Authority::new("ca"), Authority::new("other"));
    let endpoint = tls::in_front_of(app.address(), &ca.issue("app", &["app.internal"]));
    let cluster = format!(
        "    tls: {{ server_name: app.internal, ca: {} }}\n    protocol: http1\n    connect_timeout: 20s\n    \
         connection_pool: {{ idle_timeout: 1h }}\n",
        ca.ca().display()
    );
    let proxy = proxy(&with("", &cluster, &[endpoint.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    for _ in 0..3 {
        assert_eq!(client.get("/").await.status, 200);
    }
    std::fs::copy(other.ca(), ca.ca()).unwrap();
    eventually("the connection is closed", || app.open() == 0).await;
    assert_ne!(client.get("/").await.status, 200);
}
