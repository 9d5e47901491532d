//! Endpoints whose accept queue is full: which requests wait for room, and where they go otherwise.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::support::background;
use crate::support::client::{ask, get};
use crate::support::h2::{H2, collect, uri};
use crate::support::proxy::{proxy, proxy_over, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

/// Far above `connect_timeout`, and far below the wait for a cluster's only endpoint.
const BUSY: Duration = Duration::from_secs(4);

fn short_queue() -> (SocketAddr, TcpListener) {
    let _runtime = background().enter();
    let socket = TcpSocket::new_v4().expect("a socket");
    socket
        .bind(SocketAddr::from(([127, 0, 0, 1], 0)))
        .expect("a free port");
    let listener = socket.listen(2).expect("it listens");
    (listener.local_addr().expect("an address"), listener)
}

/// A server that is `busy` after its first connection, then accepts one every 50 ms, and closes each after one response.
struct SmallServer(tokio::task::JoinHandle<std::io::Result<()>>);

impl SmallServer {
    fn start(listener: TcpListener, mut busy: Duration) -> Self {
        Self(background().spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await?;
                tokio::spawn(async move {
                    if stream.read(&mut [0; 4096]).await? > 0 {
                        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
                        stream.write_all(response).await?;
                    }
                    stream.read_to_end(&mut Vec::new()).await
                });
                tokio::time::sleep(std::mem::take(&mut busy).max(Duration::from_millis(50))).await;
            }
        }))
    }
}

impl Drop for SmallServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends 30 requests at once to a busy server; true if all are served. `SMALL` in the file stands for its address.
async fn is_burst_served(version: Version, config: &str, method: &str) -> bool {
    let (address, listener) = short_queue();
    let _server = SmallServer::start(listener, BUSY);
    let config = config.replace("SMALL", &address.to_string());
    let proxy = proxy_over(version, &format!("listeners:\n  web: 127.0.0.1:0\n{config}\n")).await;
    let mut client = H2::connect(proxy.streams()).await;
    let mut responses = Vec::new();
    for _ in 0..30 {
        let request = Request::builder().method(method).uri(uri("/image"));
        let has_body = method == "POST";
        let (response, mut send) = client
            .start(request.body(()).expect("a request"), !has_body)
            .await;
        if has_body {
            send.send_data("content".into(), true).expect("an open stream");
        }
        responses.push(collect(response));
    }
    let responses = join_all(responses).await;
    (responses.into_iter()).all(|response| response.expect("a response").status == 200)
}

fn small(route: &str, cluster: &str) -> String {
    format!(
        "routes: [{{ cluster: app, {route} }}]\nclusters: {{ app: {{ endpoints: [\"SMALL\"], {cluster} }} }}"
    )
}

over_both!(a_page_with_many_images_loads_from_a_server_with_a_short_queue);
async fn a_page_with_many_images_loads_from_a_server_with_a_short_queue(version: Version) {
    let config = small("retry: off", "");
    let (reads, writes) = tokio::join!(
        is_burst_served(version, &config, "GET"),
        is_burst_served(version, &config, "POST")
    );
    assert!(reads && writes, "{reads} {writes}");
}

#[tokio::test]
async fn nothing_waits_where_time_is_short_or_a_leader_may_change() {
    let once = "retry: off";
    let leader = "[{ address: \"SMALL\", role: leader }], leader: { static: true }";
    let cases = [
        (small(once, "connect_timeout: 1s"), "GET"),
        (small(once, "") + "\nprofile: sidecar", "GET"),
        (small("retry: off, timeout: 20s", ""), "GET"),
        (
            small("retry: { retry_on: reset, per_try_timeout: 15s }", ""),
            "POST",
        ),
        (small(once, "").replace("[\"SMALL\"]", leader), "POST"),
    ];
    let served = join_all(
        cases
            .iter()
            .map(|(config, method)| is_burst_served(Version::Http2, config, method)),
    )
    .await;
    assert_eq!(served, [false; 5]);
}

#[tokio::test]
async fn a_request_waits_for_its_fallback_cluster() {
    let down = Upstream::refuses();
    let config = format!(
        "routes: [{{ cluster: down, retry: off, fallback: {{ when: [retry_exhausted, no_endpoint, breaker_open], cluster: app }} }}]\n\
         clusters: {{ down: {{ endpoints: [\"{}\"] }}, app: {{ endpoints: [\"SMALL\"] }} }}",
        down.address()
    );
    assert!(is_burst_served(Version::Http2, &config, "GET").await);
}

#[tokio::test]
async fn requests_do_not_wait_in_a_full_queue_if_they_have_another_way() {
    let idle = Upstream::named("idle");
    for has_fallback in [false, true] {
        let (address, listener) = short_queue();
        let _server = SmallServer::start(listener, Duration::ZERO);
        let config = match has_fallback {
            true => with(
                "    fallback: { when: [retry_exhausted, no_endpoint, breaker_open], direct_response: { status: 200, body: idle } }\n",
                "",
                &[address],
            ),
            false => with(
                "",
                "    load_balancing: round_robin\n    outlier_detection: off\n",
                &[address, idle.address()],
            ),
        };
        let proxy = proxy(&config).await;
        // The short queue would need six seconds for its share.
        let answers = join_all((0..240).map(|_| get(proxy.web(), "/"))).await;
        assert!(answers.iter().all(|answer| answer.status == 200));
        let elsewhere = answers.iter().filter(|answer| answer.text() == "idle").count();
        assert!(elsewhere > 120, "{has_fallback}: {elsewhere}");
    }
}

#[tokio::test]
async fn a_write_that_is_still_connecting_follows_a_new_leader() {
    for old_requests in ["", ", old_leader_requests: abort"] {
        let new = Upstream::named("new");
        let (old, listener) = short_queue();
        let _queued = join_all([old; 3].map(TcpStream::connect)).await;
        let config = |[old_role, new_role]: [&str; 2]| {
            format!(
                "listeners: {{ web: \"127.0.0.1:0\" }}\nroutes: [{{ cluster: app }}]\nclusters:\n  app:\n    \
                 endpoints: [{{ address: \"{old}\", role: {old_role} }}, {{ address: \"{}\", role: {new_role} }}]\n    \
                 connect_timeout: 30s\n    leader: {{ static: true{old_requests} }}\n",
                new.address()
            )
        };
        let proxy = proxy(&config(["leader", "replica"])).await;
        let change = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            proxy.reload(&config(["replica", "leader"])).await;
            SmallServer::start(listener, Duration::ZERO)
        };
        let (answer, _server) = tokio::join!(ask(proxy.web(), "POST", "/", "", b"content"), change);
        assert_eq!(
            (answer.status, answer.text().as_str()),
            (200, "new"),
            "{old_requests}"
        );
    }
}
