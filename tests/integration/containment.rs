//! Rules that keep one request, or one reload, from harming a whole service.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use crate::support::client::{Client, get};
use crate::support::eventually;
use crate::support::proxy::{proxy, with};
use crate::support::upstream::Upstream;

/// Requests that show which operations a cluster serves.
const SERVED: usize = 40;

#[tokio::test]
async fn only_a_lone_and_unknown_request_is_kept_from_the_last_endpoint_after_a_crash() {
    for (route, target, crashes, others, status) in [
        ("", "/unknown", true, 1, 502),
        ("", "/items/666", true, 1, 200),
        ("", "/unknown", true, 2, 200),
        ("", "/unknown", false, 1, 200),
        ("    retry: { retry_on: [reset] }\n", "/unknown", true, 1, 200),
    ] {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let backups: Vec<_> = (0..others).map(|_| Upstream::named("backup")).collect();
        let first = socket.local_addr().unwrap();
        let listed: Vec<_> = backups
            .iter()
            .map(|backup| format!("{{ address: {}, priority: 1 }}", backup.address()))
            .collect();
        let proxy = proxy(
            &with(route, "", &[first])
                .replace(&format!("{first}]"), &format!("{first}, {}]", listed.join(", "))),
        )
        .await;
        let server = std::thread::spawn(move || {
            let (mut connection, _) = socket.accept().unwrap();
            for _ in 0..SERVED {
                assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
                connection
                    .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                    .unwrap();
            }
            assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
            (!crashes).then_some(socket)
        });
        for number in 0..SERVED {
            assert_eq!(get(proxy.web(), &format!("/items/{number}")).await.status, 200);
            // The proxy samples its responses.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(
            get(proxy.web(), target).await.status,
            status,
            "{route} {target} {crashes} {others}"
        );
        assert_eq!(
            backups.iter().map(Upstream::requests).sum::<usize>(),
            usize::from(status == 200)
        );
        server.join().unwrap();
    }
}

#[tokio::test]
async fn a_limit_that_a_reload_adds_counts_the_running_requests() {
    for (route, cluster) in [
        ("    max_in_flight: 4\n", ""),
        ("", "    limits: { max_in_flight: 4, queue_timeout: 50s }\n"),
        (
            "",
            "    limits: { max_in_flight_per_endpoint: 4, queue_timeout: 50s }\n",
        ),
    ] {
        let service = Upstream::stalls();
        let proxy = proxy(&with("", "", &[service.address()])).await;
        let begin = async || {
            let mut client = Client::connect(proxy.web()).await;
            client.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
            client
        };
        let earlier = [begin().await, begin().await, begin().await];
        eventually("three are running", || service.connections() == 3).await;
        proxy.reload(&with(route, cluster, &[service.address()])).await;
        let _fourth = begin().await;
        eventually("one more fits", || service.connections() == 4).await;
        let _fifth = begin().await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(service.connections(), 4, "{route}{cluster}");
        drop(earlier);
        if route.is_empty() {
            eventually("the queue moves on", || service.connections() == 5).await;
        }
    }
}
