//! `load_balancing: least_loaded`: what the proxy in front of a server reports, and what its callers do with that.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;

use crate::support::client::{Client, Stream, ask, get, request};
use crate::support::proxy::{Proxy, proxy, to, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

const LOAD: &str = "x-bellwether-load";
const QUERY: &str = "x-bellwether-load: report\r\nmax-forwards: 0\r\n";
const LEAST_LOADED: &str = "    load_balancing: least_loaded\n";

/// Has one worker for `/work`, never responds to `/hold`, and begins an endless stream for `/events`.
fn application(name: &'static str) -> Upstream {
    let worker = Arc::new(tokio::sync::Mutex::new(()));
    Upstream::each(move |mut peer| {
        let worker = Arc::clone(&worker);
        async move {
            while let Some(request) = peer.request().await? {
                match &*request.target {
                    "/hold" => continue,
                    "/events" => {
                        peer.send(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n")
                            .await?;
                        continue;
                    }
                    "/work" => {
                        let _working = worker.lock().await;
                        tokio::time::sleep(Duration::from_millis(60)).await;
                    }
                    // Not at once, which would look like a placeholder.
                    _ => tokio::time::sleep(Duration::from_millis(20)).await,
                }
                peer.answer(&request, 200, "", name.as_bytes()).await?;
            }
            Ok(())
        }
    })
}

async fn sidecar(application: &Upstream) -> Proxy {
    let listener = "web: { address: 127.0.0.1:0, trusted_proxies: 127.0.0.1 }";
    proxy(&to(&[application.address()]).replace("web: 127.0.0.1:0", listener)).await
}

/// Stands in for a sidecar. It adds `report` to responses, and `answer` to those for queries, which it ignores if that is `None`.
fn reporting(name: &'static str, report: &'static str, answer: Option<&'static str>) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            match (&*request.method, answer) {
                ("OPTIONS", Some(answer)) => {
                    peer.answer(&request, 204, &format!("{LOAD}: {answer}\r\n"), b"")
                        .await?;
                }
                ("OPTIONS", None) => {}
                _ => {
                    peer.answer(&request, 200, &format!("{LOAD}: {report}\r\n"), name.as_bytes())
                        .await?;
                }
            }
        }
        Ok(())
    })
}

async fn hold(address: SocketAddr, target: &str) -> Client {
    let mut client = Client::connect(address).await;
    client.send(request("GET", target, "", b"")).await;
    client
}

async fn report(address: SocketAddr, fields: &str) -> Option<String> {
    let answer = ask(address, "OPTIONS", "*", fields, b"").await;
    answer.fields.get(LOAD).map(str::to_owned)
}

/// The report in the response to an ordinary request, which names the port of its connection, plus `offset`.
async fn report_beside(address: SocketAddr, target: &str, offset: u16) -> Option<String> {
    let socket = TcpStream::connect(address).await.unwrap();
    let port = socket.local_addr().unwrap().port() - offset;
    let fields = format!("{LOAD}: port={port}\r\n");
    let answer = Client::over(Stream::Tcp(socket))
        .ask("GET", target, &fields, b"")
        .await;
    answer.fields.get(LOAD).map(str::to_owned)
}

fn queries(upstream: &Upstream) -> usize {
    let received = upstream.received();
    received
        .iter()
        .filter(|request| request.method == "OPTIONS")
        .count()
}

/// True if one server gets eight requests in a row, which never happens while two take turns.
async fn all_go_to(name: &str, caller: &Proxy, fields: &str) -> bool {
    let mut all = true;
    for _ in 0..8 {
        let answer = ask(caller.web(), "POST", "/", fields, b"order").await;
        assert_eq!((answer.status, answer.fields.get(LOAD)), (200, None));
        all &= answer.text() == name;
    }
    all
}

#[tokio::test]
async fn the_report_counts_the_waiting_requests_of_all_callers_but_no_stream() {
    let application = application("a");
    let sidecar = sidecar(&application).await;
    assert_eq!(report(sidecar.web(), QUERY).await.as_deref(), Some("0"));
    let mut stream = hold(sidecar.web(), "/events").await;
    stream.answer_head().await;
    let held = [
        hold(sidecar.web(), "/hold").await,
        hold(sidecar.web(), "/hold").await,
    ];
    eventually("they have arrived", || application.requests() == 3).await;
    assert_eq!(report(sidecar.web(), QUERY).await.as_deref(), Some("2"));
    drop(held);
    eventually_async("they no longer count", || async {
        report(sidecar.web(), QUERY).await.as_deref() == Some("0")
    })
    .await;

    assert_eq!(
        report_beside(sidecar.web(), "/last", 0).await.as_deref(),
        Some("0")
    );
    assert_eq!(get(sidecar.web(), "/").await.fields.get(LOAD), None);
    assert!(
        application
            .received()
            .iter()
            .all(|request| request.method == "GET" && !request.fields.has(LOAD))
    );
    sidecar.logged(|line| line["path"] == "/last").await;
    assert!(sidecar.access_log().iter().all(|line| line["method"] == "GET"));
}

#[tokio::test]
async fn strangers_and_visitors_learn_nothing_about_the_load() {
    let application = application("a");
    let (untrusting, sidecar) = (
        proxy(&to(&[application.address()])).await,
        sidecar(&application).await,
    );
    assert_eq!(report(untrusting.web(), QUERY).await, None);
    assert_eq!(report_beside(untrusting.web(), "/", 0).await, None);

    report(sidecar.web(), QUERY).await;
    let _held = hold(sidecar.web(), "/hold").await;
    eventually("it has arrived", || application.requests() == 2).await;
    assert_eq!(report(sidecar.web(), QUERY).await.as_deref(), Some("1"));
    let of_visitor = format!("{QUERY}x-forwarded-for: 203.0.113.7\r\n");
    assert_eq!(report(sidecar.web(), &of_visitor).await, None);
    // Another proxy in between would be sent the queries, and might pass them to an application.
    assert_eq!(report_beside(sidecar.web(), "/", 1).await, None);
    assert_eq!(queries(&application), 0);
}

#[tokio::test]
async fn requests_avoid_a_server_that_other_callers_keep_busy() {
    let (busy, idle) = (application("busy"), application("idle"));
    let sidecars = [sidecar(&busy).await, sidecar(&idle).await];
    let addresses = sidecars.each_ref().map(Proxy::web);
    eventually_async("a queue has been seen", || async {
        for _ in 0..8 {
            report_beside(addresses[1], "/work", 0).await;
        }
        let burst = join_all((0..8).map(|_| report_beside(addresses[1], "/work", 0))).await;
        burst.iter().any(|report| report.as_deref() == Some("0;queue"))
    })
    .await;
    report(addresses[0], QUERY).await;

    for protocol in ["http1", "http2"] {
        let caller = proxy(&with(
            "",
            &format!("{LEAST_LOADED}    protocol: {protocol}\n"),
            &addresses,
        ))
        .await;
        eventually_async("the busy one is avoided", || async {
            let _held = [
                hold(addresses[0], "/hold").await,
                hold(addresses[0], "/hold").await,
            ];
            all_go_to("idle", &caller, "").await
        })
        .await;
    }
    assert_eq!(queries(&busy) + queries(&idle), 0);
}

#[tokio::test]
async fn only_least_loaded_queries_and_only_where_there_is_a_queue() {
    for (policy, report) in [
        ("    load_balancing: peak_ewma\n", "0;queue"),
        (LEAST_LOADED, "0"),
    ] {
        let servers = [
            reporting("busy", report, Some("9")),
            reporting("idle", report, Some("0")),
        ];
        let caller = proxy(&with("", policy, &servers.each_ref().map(Upstream::address))).await;
        for _ in 0..20 {
            get(caller.web(), "/").await;
        }
        assert!(
            servers
                .iter()
                .all(|server| server.requests() > 1 && queries(server) == 0)
        );
    }
}

#[tokio::test]
async fn an_endpoint_that_cannot_report_loses_no_request_and_its_application_gets_no_query() {
    let (plain, echoing) = (
        Upstream::named("plain"),
        reporting("echoing", "port=4000", Some("0")),
    );
    let (frozen, odd) = (
        reporting("frozen", "0;queue", None),
        reporting("odd", "0;queue", Some("-1")),
    );
    let sound = reporting("sound", "0;queue", Some("5;queue"));
    let servers = [&plain, &echoing, &frozen, &odd, &sound];
    let caller = proxy(&with("", LEAST_LOADED, &servers.map(Upstream::address))).await;
    for _ in 0..100 {
        assert_eq!(ask(caller.web(), "POST", "/", "", b"order").await.status, 200);
    }
    let served = servers.map(|server| server.requests() - queries(server));
    assert_eq!(served.iter().sum::<usize>(), 100, "each is sent once");
    assert!(served[..4].iter().all(|count| *count < 50), "{served:?}");
    assert_eq!(queries(&plain) + queries(&echoing), 0);
    assert!(queries(&frozen) > 0 && queries(&odd) > 0);
}

#[tokio::test]
async fn a_sticky_client_stays_at_its_busy_server() {
    let servers = [
        reporting("busy", "0;queue", Some("9;queue")),
        reporting("idle", "0;queue", Some("0;queue")),
    ];
    let cluster = format!("{LEAST_LOADED}    sticky: true\n");
    let caller = proxy(&with("", &cluster, &servers.each_ref().map(Upstream::address))).await;
    // No endpoint is queried before it has served a request.
    let first = [
        get(caller.web(), "/").await,
        get(caller.web(), "/").await,
        get(caller.web(), "/").await,
    ];
    let answer = first.iter().find(|answer| answer.text() == "busy").unwrap();
    let cookie = answer
        .fields
        .get("set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    eventually_async("new clients avoid it", || all_go_to("idle", &caller, "")).await;
    assert!(all_go_to("busy", &caller, &format!("cookie: {cookie}\r\n")).await);
}
