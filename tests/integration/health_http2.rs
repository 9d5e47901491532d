//! Health checks with a path in clusters that use HTTP/2.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::support::eventually_async;
use crate::support::h2::H2Upstream;
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::tls;
use crate::support::upstream::Upstream;

/// Status and body of the responses to checks.
type HealthPage = Arc<Mutex<(u16, &'static str)>>;

fn cluster(protocol: &str, check: &str) -> String {
    format!(
        "    protocol: {protocol}\n    health_check: {{ path: '/up?a=1', headers: {{ host: app.test }}, expect_body: ok, \
             interval: 50ms, timeout: 10s, {check} }}\n"
    )
}

fn only_http2(tls: Option<Arc<rustls::ServerConfig>>) -> (H2Upstream, HealthPage) {
    let page = Arc::new(Mutex::new((200, "ok")));
    let shown = Arc::clone(&page);
    let upstream = H2Upstream::with_tls(tls, move |request, mut respond| {
        let is_check = request.uri().to_string().ends_with("://app.test/up?a=1");
        let (status, body) = if is_check { *shown.lock() } else { (404, "") };
        async move {
            let head = http::Response::builder()
                .status(status)
                .body(())
                .expect("a response");
            if let Ok(mut stream) = respond.send_response(head, false) {
                drop(stream.send_data(Bytes::from(body), true));
            }
        }
    });
    (upstream, page)
}

async fn shows(proxy: &Proxy, text: &str) {
    eventually_async(text, || async {
        proxy
            .admin_get("/api/v1/clusters/app/endpoints")
            .await
            .text()
            .contains(text)
    })
    .await;
}

async fn passes(proxy: &Proxy) {
    eventually_async("four checks pass", || async {
        proxy
            .metrics()
            .await
            .sum("bellwether_health_checks_total", &[("result", "pass")])
            >= 4.0
    })
    .await;
}

#[tokio::test]
async fn an_endpoint_with_only_http2_is_checked_over_it() {
    let (upstream, page) = only_http2(None);
    let proxy = proxy(&with("", &cluster("http2", ""), &[upstream.address()])).await;
    passes(&proxy).await;
    // One connection tried HTTP/1.1, and one check may be under way.
    assert!(upstream.connections() <= upstream.requests() + 2);
    *page.lock() = (503, "ok");
    shows(&proxy, "status 503").await;
    *page.lock() = (200, "ok");
    shows(&proxy, "check_passed").await;
    *page.lock() = (200, "ill");
    shows(&proxy, "the body does not match").await;
}

#[tokio::test]
async fn a_cluster_that_cannot_reach_such_an_endpoint_still_takes_it_out() {
    let (upstream, _) = only_http2(None);
    let proxy = proxy(&with("", &cluster("auto", ""), &[upstream.address()])).await;
    shows(&proxy, "check_refused").await;
    assert_eq!(upstream.requests(), 0);
}

#[tokio::test]
async fn the_same_endpoint_behind_tls_is_checked_over_http2() {
    let mut ca = Authority::new("ca");
    let (upstream, _) = only_http2(Some(tls::server(
        &ca.issue("server", &["app.test"]),
        None,
        &["h2"],
    )));
    let tls = format!(
        "    tls: {{ server_name: app.test, ca: {} }}\n",
        ca.ca().display()
    );
    for protocol in ["http2", "auto"] {
        passes(&proxy(&with("", &(cluster(protocol, "") + &tls), &[upstream.address()])).await).await;
    }
}

#[tokio::test]
async fn a_health_path_or_port_with_only_http1_keeps_working() {
    let (health, (service, _)) = (Upstream::answers(200, "ok"), only_http2(None));
    let port = format!("port: {}", health.address().port());
    for (check, endpoint) in [("", health.address()), (&*port, service.address())] {
        passes(&proxy(&with("", &cluster("http2", check), &[endpoint])).await).await;
    }
    assert_eq!(service.connections(), 0);
}

#[tokio::test]
async fn http2_is_tried_only_after_a_status_that_can_refuse_http1() {
    for (status, shown) in [(503, "status 503"), (400, "check_passed")] {
        let (http1, (http2, _)) = (Upstream::answers(status, "ok"), only_http2(None));
        let addresses = [http1.address(), http2.address()];
        let both = Upstream::each(move |mut peer| async move {
            // A check begins with `GET`, and HTTP/2 with `PRI`.
            let mut first = [0];
            peer.reader.io.peek(&mut first).await?;
            let mut server = tokio::net::TcpStream::connect(addresses[usize::from(first == *b"P")]).await?;
            tokio::io::copy_bidirectional(&mut peer.reader.io, &mut server)
                .await
                .map(drop)
        });
        let proxy = proxy(&with("", &cluster("http2", ""), &[both.address()])).await;
        shows(&proxy, shown).await;
        assert_eq!(http2.requests() > 0, status == 400);
    }
}
