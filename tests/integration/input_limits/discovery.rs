//! Lists of endpoints.

use serde_json::{Value, json};

use super::*;
use crate::kubernetes::api::{SliceApi, list, members, slice};
use crate::support::client::get;
use crate::support::eventually_async;

#[tokio::test]
async fn a_list_of_endpoints_past_a_limit_changes_nothing() {
    let upstream = Upstream::named("a");
    let list = Arc::new(Mutex::new(format!("- {}", upstream.address())));
    let source = server(&list);
    let config = format!(
        "listeners: {{ web: 127.0.0.1:0 }}\nroutes: [{{ cluster: app }}]\ntelemetry: {{ log: {{ format: text }} }}\n\
         clusters: {{ app: {{ discovery: {{ http: {{ url: 'http://{}/', interval: 1s }} }} }} }}\n",
        source.address()
    );
    let proxy = limited(Start::new(&config)).await;
    let short = std::mem::replace(
        &mut *list.lock(),
        padded(r#"["unix:/nonexistent/a", "unix:/nonexistent/b"]"#, MIB),
    );
    members(&proxy, "app", 2).await;
    *list.lock() = short;
    members(&proxy, "app", 1).await;
    for (text, cause) in [
        (long_aliases(80_000), "more than 8 MiB of text"),
        (wide_aliases(9), "more than 250000 values"),
        (deep_aliases(150), "deeper than 64 levels"),
        (
            format!("[{}]", "\"127.0.0.1:9\",".repeat(70_000)),
            "70000 endpoints, at most 4096",
        ),
        (" ".repeat(MIB + 1), "more than 1048576 bytes"),
        (format!("- {}", "x".repeat(500_000)), "more than 255 bytes"),
        (
            r#"["\u001b[2J\nERROR forged"]"#.to_owned(),
            "has a control character",
        ),
        (r#"[{"\u001b[2J\nERROR forged": 1}]"#.to_owned(), "unknown field"),
        (format!("- [{}]", "x".repeat(500_000)), "expected an address"),
    ] {
        eventually_async("the endpoint serves", || async {
            get(proxy.web(), "/").await.status == 200
        })
        .await;
        let good = std::mem::replace(&mut *list.lock(), text);
        eventually(cause, || proxy.stderr().contains(cause)).await;
        assert_eq!(get(proxy.web(), "/").await.text(), "a");
        // A success ends the backoff.
        *list.lock() = good;
        let asked = source.requests();
        eventually("the source is asked again", || source.requests() > asked).await;
    }
    let log = proxy.stderr();
    assert!(
        !log.contains('\u{1b}') && !log.contains("\nERROR forged"),
        "{log}"
    );
    assert!(log.lines().all(|line| line.len() < 4_000));
}

#[tokio::test]
async fn the_longest_list_of_endpoints_is_read_and_a_larger_file_is_not() {
    let config = "listeners: { web: 127.0.0.1:0 }\nroutes: [{ cluster: app }]\n\
                  clusters: { app: { discovery: { file: { path: list } } } }\n";
    let entry =
        |n| format!(r#"{{"address": "unix:/nonexistent/{n}", "zone": "a", "labels": {{"rack": "r{n}"}}}},"#);
    let list = format!("[{}]", lines(4_096, entry).replace('\n', ""));
    let proxy = limited(Start::new(config).file("list", &list)).await;
    eventually_async("all endpoints are known", || async {
        proxy.admin_get("/api/v1/clusters").await.json()["clusters"][0]["endpoints"] == 4_096
    })
    .await;
    let longest = format!(
        r#"[{{"address": "unix:/nonexistent", "zone": "{}"}}]"#,
        "z".repeat(255)
    );
    std::fs::write(proxy.folder().join("list"), padded(&longest, 4 * MIB)).unwrap();
    members(&proxy, "app", 1).await;
    std::fs::write(proxy.folder().join("list"), " ".repeat(4 * MIB + 1)).unwrap();
    eventually("the file is refused", || {
        proxy.stderr().contains("longer than 4194304 bytes")
    })
    .await;
}

/// Slices with 1,000 pods each, of which the first `ready` in all are ready.
fn slices(count: usize, ready: usize) -> Vec<Value> {
    let pod = |n: usize| {
        let address = std::net::Ipv4Addr::from_bits(0x7f01_0001 + u32::try_from(n).unwrap());
        json!({ "addresses": [address], "conditions": { "ready": n < ready, "serving": false } })
    };
    let pods = |n: usize| (n * 1_000..(n + 1) * 1_000).map(pod).collect::<Vec<_>>();
    (0..count)
        .map(|n| slice(&format!("s{n}"), 8, 9, &pods(n)))
        .collect()
}

#[tokio::test]
async fn a_list_of_kubernetes_past_a_limit_changes_nothing() {
    let ports = format!(r#"{{"items":[{{"ports":[{}{{}}]}}]}}"#, "{},".repeat(11_000_000));
    let cases = [
        (" ".repeat(32 * MIB + 1), "more than 33554432 bytes"),
        (ports, "more than 3000000 values"),
        (
            list(&slices(100, 5)).to_string(),
            "more than 100000 slices and endpoints",
        ),
        (list(&slices(5, 4_097)).to_string(), "4096"),
    ];
    for (text, cause) in cases {
        let api = SliceApi::start(list(&slices(1, 3)));
        let proxy = limited(Start::new(&api.config("")).file("token", "t")).await;
        api.watch(1).await;
        members(&proxy, "orders", 3).await;
        api.state.lock().refusal = Some((200, text));
        api.say(r#"{"type": "ERROR", "object": {"code": 410}}"#);
        logs(&proxy, cause).await;
        members(&proxy, "orders", 3).await;
    }
}

#[tokio::test]
async fn a_watch_of_kubernetes_past_a_limit_changes_nothing() {
    let mut slices = slices(100, 1_000);
    let last = json!({ "type": "ADDED", "object": slices.pop() }).to_string();
    let api = SliceApi::start(list(&slices));
    let proxy = limited(Start::new(&api.config("")).file("token", "t")).await;
    for (watch, line, cause) in [
        (1, last, "more than 100000 slices and endpoints"),
        (2, "x".repeat(5 * MIB), "more than 4194304 bytes"),
    ] {
        api.watch(watch).await;
        api.say(&line);
        logs(&proxy, cause).await;
    }
    assert_eq!(
        proxy.admin_get("/api/v1/clusters").await.json()["clusters"][0]["endpoints"],
        1_000
    );
}

#[tokio::test]
async fn a_token_for_kubernetes_is_sent_unless_its_file_is_too_long() {
    let api = SliceApi::start(list(&slices(1, 3)));
    let proxy = limited(Start::new(&api.config("")).file("token", &"t".repeat(MIB + 1))).await;
    logs(&proxy, "token: larger than 1 MiB").await;
    assert_eq!(api.upstream.requests(), 0);
    let token = "t".repeat(15_000);
    std::fs::write(proxy.folder().join("token"), padded(&token, MIB)).unwrap();
    members(&proxy, "orders", 3).await;
    assert_eq!(
        api.upstream.last().fields.get("authorization"),
        Some(&*format!("Bearer {token}"))
    );
}
