//! Writes that go to every endpoint.

use std::collections::BTreeSet;

use super::stores::Mode::{Dead, Hangs, Responds, Up};
use super::stores::*;
use crate::support::client::ask;
use crate::support::proxy::{Start, proxy};
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn every_endpoint_gets_the_request_that_a_single_one_would_get() {
    let stores = Stores::new();
    let route = "ack: { copies: all, within: 30s }; request_headers: { set: { x-team: a }, remove: [x-forwarded-port] }";
    let mut heads = Vec::new();
    for replicate in ["off", IN_MEMORY] {
        let proxy = proxy(
            &stores
                .config(route, replicate)
                .replacen("[127.0.0.1", "[localhost", 1),
        )
        .await;
        eventually_async("the name is resolved", || async {
            proxy.admin_get("/readyz").await.status == 200
        })
        .await;
        let fields = "idempotency-key: k\r\nx-forwarded-for: 10.0.0.1\r\nx-a: 1\r\nx-a: 2\r\n";
        assert_eq!(
            ask(proxy.web(), "POST", "/a//b?q=\"x\"", fields, b"a\n\nb")
                .await
                .status,
            201
        );
    }
    for mut request in stores.servers.iter().flat_map(|server| server.received()) {
        request
            .fields
            .0
            .retain(|(name, _)| name != "x-request-id" && !name.starts_with("x-bellwether-"));
        request.fields.0.sort();
        heads.push((request.target, request.fields.0, request.body));
    }
    assert_eq!(heads, vec![heads[0].clone(); 4]);
}

#[tokio::test]
async fn a_late_endpoint_gets_its_writes_in_order_and_no_reads_before() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config(MAJORITY, IN_MEMORY)).await;
    assert_eq!(readers(&proxy).await, "012");
    stores.set([Up, Up, Hangs]);
    let bodies: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for body in &bodies {
        assert_eq!(post(&proxy, body).await.status, 201);
    }
    assert_eq!(readers(&proxy).await, "01");
    assert!(copies_command(&proxy, &[]).contains("late writes: 100"));
    stores.set([Up, Up, Dead]);
    eventually("the failure is logged", || {
        proxy.stderr().contains("POST /write: upstream_")
    })
    .await;
    stores.set([Up; 3]);
    stores.all_have(&bodies).await;
    eventually_async("it serves reads", || async { readers(&proxy).await == "012" }).await;
    let first = stores
        .servers
        .iter()
        .flat_map(|server| server.received())
        .filter(|request| request.body == b"0");
    let keys: BTreeSet<_> = first
        .map(|request| request.fields.get("idempotency-key").unwrap().to_owned())
        .collect();
    assert_eq!(keys.len(), 1);
}

#[tokio::test]
async fn an_ejected_endpoint_returns_without_a_write() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config("", IN_MEMORY)).await;
    stores.set([Up, Up, Dead]);
    eventually_async("it is ejected", || async {
        readers(&proxy).await == "01" && proxy.stderr().contains("ejected")
    })
    .await;
    stores.set([Up; 3]);
    eventually_async("it serves reads", || async { readers(&proxy).await == "012" }).await;
}

#[tokio::test]
async fn the_client_is_told_what_happened_and_the_write_is_delivered_all_the_same() {
    for (route, modes, expected) in [
        ("ack: 1", [Up, Dead, Hangs], (201, "")),
        ("", [Up, Dead, Hangs], (504, "executed-unreplicated")),
        (
            "ack: all",
            [Up, Up, Responds(500)],
            (504, "executed-unreplicated"),
        ),
        (
            "ack: { copies: all, on_timeout: accept }",
            [Up, Up, Dead],
            (202, "executed-unreplicated"),
        ),
        (
            "timeout: 2s",
            [Hangs, Responds(503), Responds(503)],
            (504, "unknown"),
        ),
    ] {
        let stores = Stores::new();
        let proxy = proxy(&stores.config(route, IN_MEMORY)).await;
        stores.set(modes);
        assert_eq!(outcome(&post(&proxy, "a").await), expected, "{route}");
        stores.set([Up; 3]);
        stores.all_have(&["a"]).await;
    }
}

#[tokio::test]
async fn a_write_that_no_endpoint_applies_is_not_kept() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config(MAJORITY, IN_MEMORY)).await;
    stores.servers[2].stopped().await;
    for status in [400, 429, 500, 503] {
        assert_eq!(
            ask(proxy.web(), "POST", &format!("/status/{status}"), "", b"")
                .await
                .status,
            status
        );
        assert_eq!(post(&proxy, "good").await.status, 201);
    }
    late_writes_become(&proxy, 4.0).await;
    for server in &stores.servers {
        server.stopped().await;
    }
    eventually_async("writes are refused", || async {
        outcome(&post(&proxy, "a").await) == (503, "not-executed")
    })
    .await;
}

#[tokio::test]
async fn access_rules_and_the_body_limit_come_before_any_copy() {
    let stores = Stores::new();
    for replicate in [IN_MEMORY, "{ versions: latest }"] {
        for (route, status) in [("allow: 10.0.0.0/8", 403), ("max_body_size: 1KiB", 413)] {
            let proxy = proxy(&stores.config(route, replicate)).await;
            assert_eq!(ask(proxy.web(), "PUT", "/k", "", &[0; 1025]).await.status, status);
        }
    }
    assert_eq!(stores.servers.each_ref().map(|server| server.requests()), [0; 3]);
}

#[tokio::test]
async fn a_cache_without_the_object_has_purged_it() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config("ack: { copies: all, within: 30s }", IN_MEMORY)).await;
    stores.set([Responds(404), Responds(200), Responds(404)]);
    assert_eq!(ask(proxy.web(), "PURGE", "/a", "", b"").await.status, 200);
    assert_eq!(outcome(&post(&proxy, "a").await), (504, "executed-unreplicated"));
}

#[tokio::test]
async fn an_endpoint_above_max_late_serves_no_reads_until_an_operator_accepts_it() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config(MAJORITY, "{ late: memory, max_late: 4KiB }")).await;
    stores.set([Up, Up, Dead]);
    for _ in 0..5 {
        post(&proxy, &"x".repeat(1000)).await;
    }
    let address = stores.addresses()[2].to_string();
    late_writes_become(&proxy, 3.0).await;
    assert!(copies_command(&proxy, &["app", "skip", &address]).contains("incomplete  late writes: 2"));
    stores.set([Up; 3]);
    late_writes_become(&proxy, 0.0).await;
    assert_eq!(readers(&proxy).await, "01");
    assert_eq!(
        proxy
            .metrics()
            .await
            .sum("bellwether_copies_total", &[("result", "dropped")]),
        3.0
    );
    assert!(
        proxy
            .stderr()
            .contains(&format!("bellwether copies app accept {address}"))
    );
    assert_eq!(
        crate::status::problem(&proxy, "incomplete").await["endpoint"],
        *address
    );
    assert!(copies_command(&proxy, &["app", "accept", "other:1"]).contains("has no endpoint `other:1`"));
    assert!(copies_command(&proxy, &["app", "accept", &address]).contains(&format!("{address}  complete")));
    eventually_async("it serves reads", || async { readers(&proxy).await == "012" }).await;
}

#[tokio::test]
async fn a_reload_keeps_late_writes_and_a_new_endpoint_is_incomplete() {
    let stores = Stores::new();
    let config = stores.config("ack: 1", IN_MEMORY);
    let proxy = proxy(&config.replace(&format!(", {}", stores.addresses()[2]), "")).await;
    stores.set([Up, Dead, Up]);
    post(&proxy, "a").await;
    proxy.reload(&config).await;
    post(&proxy, "b").await;
    assert!(copies_command(&proxy, &["app"]).contains(&format!("{}  incomplete", stores.addresses()[2])));
    stores.set([Up; 3]);
    late_writes_become(&proxy, 0.0).await;
    assert_eq!(
        [0, 1, 2].map(|index| stores.at(index).appended.concat()),
        ["ab", "ab", "b"]
    );
    proxy.write(&stores.config("ack: 1", "{ late: late }"));
    eventually("another folder is refused", || proxy.stderr().contains("E0608")).await;
}

#[tokio::test]
async fn settings_that_cannot_work_are_refused() {
    let stores = Stores::new();
    for (route, replicate, message) in [
        ("", "true", "no place for undelivered writes"),
        ("", "{ max_late: 1MiB }", "no place for undelivered writes"),
        ("ack: 4", IN_MEMORY, "no write can reach 4 endpoints"),
        ("consistency: strong", IN_MEMORY, "cannot guarantee `strong`"),
        ("conflicts: latest", "{ versions: latest }", "`conflicts` needs"),
        ("ack: 1", "{ versions: all }", "`ack` does not apply"),
        ("", "{ versions: all, late: x }", "registers have no late writes"),
        (
            "",
            "{ late: memory }\n    leader: etcd",
            "both `replicate` and `leader`",
        ),
        (
            "mirror: { cluster: app }",
            IN_MEMORY,
            "they would reach only one endpoint",
        ),
        ("", "{ late: /dev/null/late }", "/dev/null"),
    ] {
        let said = Start::new(&stores.config(route, replicate)).fail().await.stderr;
        assert!(said.contains(message), "{said}");
    }
}
