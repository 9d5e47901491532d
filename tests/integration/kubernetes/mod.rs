//! Discovery by EndpointSlices: which pods are members, and what happens when the API server fails or refuses.

pub(crate) mod api;
mod rolling;

use rustix::process::Signal;
use serde_json::{Value, json};

use self::api::{SliceApi, list, members, parsed, recorded, slice};
use crate::support::client::get;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, soon};

/// A pod at 127.0.0.1 for which exactly these conditions are true.
fn pod(name: &str, conditions: &str) -> Value {
    let [ready, serving, terminating] =
        ["ready", "serving", "terminating"].map(|word| conditions.contains(word));
    json!({
        "addresses": ["127.0.0.1"],
        "targetRef": { "name": name, "uid": name },
        "conditions": { "ready": ready, "serving": serving, "terminating": terminating },
    })
}

/// A slice with one pod, which is this upstream.
fn serving(name: &str, upstream: &Upstream, conditions: &str) -> Value {
    slice(name, 8, upstream.address().port(), &[pod(name, conditions)])
}

/// A proxy that watches a service with the one pod `a`.
async fn watching(keys: &str) -> (Upstream, SliceApi, Proxy) {
    let a = Upstream::named("a");
    let api = SliceApi::start(list(&[serving("a", &a, "ready")]));
    let proxy = api.proxy(keys).await;
    members(&proxy, "orders", 1).await;
    api.watch(1).await;
    (a, api, proxy)
}

async fn responses(proxy: &Proxy, count: usize) -> String {
    let mut names = String::new();
    for _ in 0..count {
        names += &get(proxy.web(), "/").await.text();
    }
    names
}

async fn logs(proxy: &Proxy, text: &str) {
    eventually(text, || proxy.stderr().contains(text)).await;
}

async fn becomes_ready(proxy: &Proxy) {
    eventually_async("it is ready", || async {
        proxy.admin_get("/readyz").await.status == 200
    })
    .await;
}

async fn is_stale(proxy: &Proxy) -> bool {
    proxy.metrics().await.sum("bellwether_discovery_stale", &[]) > 0.0
}

#[tokio::test]
async fn an_endpoint_that_moves_to_another_slice_stays_a_member() {
    let (a, api, proxy) = watching("").await;
    let port = a.address().port();
    api.tell(&proxy, "ADDED", &slice("other", 9, port, &[pod("a", "ready")]))
        .await;
    members(&proxy, "orders", 1).await;
    api.tell(&proxy, "MODIFIED", &slice("a", 10, port, &[])).await;
    assert_eq!(responses(&proxy, 2).await, "aa");
}

#[tokio::test]
async fn an_address_in_two_slices_has_the_newer_state_of_a_pod_and_the_better_one_of_two_pods() {
    let (a, api, proxy) = watching("").await;
    for (name, version, priority) in [("a", 10, 1), ("a", 2, 0), ("predecessor", 11, 0)] {
        let second = slice(
            "other",
            version,
            a.address().port(),
            &[pod(name, "serving terminating")],
        );
        api.tell(&proxy, "MODIFIED", &second).await;
        assert_eq!(
            members(&proxy, "orders", 1).await[0]["priority"],
            priority,
            "{name} {version}"
        );
    }
}

#[tokio::test]
async fn a_terminating_pod_serves_only_while_no_pod_is_ready() {
    let (a, api, proxy) = watching("").await;
    let b = Upstream::named("b");
    api.tell(&proxy, "ADDED", &serving("b", &b, "serving terminating"))
        .await;
    assert_eq!(responses(&proxy, 4).await, "aaaa");
    api.tell(&proxy, "MODIFIED", &serving("a", &a, "")).await;
    assert_eq!(responses(&proxy, 4).await, "bbbb");
    api.tell(&proxy, "MODIFIED", &serving("b", &b, "terminating"))
        .await;
    get(proxy.web(), "/").await.is_refusal(503, "no_endpoint");
}

#[tokio::test]
async fn requests_stay_in_the_zone_of_the_proxy() {
    let (a, api, proxy) = watching("").await;
    let b = Upstream::named("b");
    for (zones, near) in [(["north", "south"], 'a'), (["south", "north"], 'b')] {
        for (mut slice, zone) in [serving("a", &a, "ready"), serving("b", &b, "ready")]
            .into_iter()
            .zip(zones)
        {
            slice["endpoints"][0]["zone"] = zone.into();
            api.tell(&proxy, "MODIFIED", &slice).await;
        }
        // A few requests are samples, and more leave for a moment if the machine stalls.
        eventually_async("nearly all stay", || async {
            responses(&proxy, 40).await.matches(near).count() > 36
        })
        .await;
    }
}

#[tokio::test]
async fn a_dual_stack_service_has_each_pod_once() {
    let both = parsed(&recorded("dual-stack.json"));
    let api = SliceApi::start(both.clone());
    let proxy = api.proxy("port: 8443").await;
    let are_all = |members: Vec<Value>, family| {
        members
            .iter()
            .all(|member| member["address"].to_string().contains(family))
    };
    assert!(are_all(members(&proxy, "orders", 3).await, "127.244."));
    for slice in both["items"].as_array().expect("slices") {
        if slice["addressType"] == "IPv4" {
            api.tell(&proxy, "DELETED", slice).await;
        }
    }
    assert!(are_all(members(&proxy, "orders", 3).await, "[fd00:"));
}

#[tokio::test]
async fn a_watch_that_dies_silently_is_replaced() {
    let (_a, api, proxy) = watching("watch_timeout: 1s").await;
    assert!(api.watch(2).await.ends_with("timeoutSeconds=1&resourceVersion=7"));
    logs(&proxy, "its connection is dead").await;
    assert_eq!(responses(&proxy, 1).await, "a");
}

#[tokio::test]
async fn a_watch_continues_at_the_last_bookmark_and_only_an_expired_version_causes_a_list() {
    let (_a, api, proxy) = watching("").await;
    api.tell(
        &proxy,
        "BOOKMARK",
        &json!({ "metadata": { "resourceVersion": "42" } }),
    )
    .await;
    api.state.lock().watch = None;
    assert!(
        api.watch(2)
            .await
            .ends_with("allowWatchBookmarks=true&timeoutSeconds=290&resourceVersion=42")
    );
    assert_eq!(api.state.lock().lists.len(), 1);
    api.state.lock().list = parsed(&recorded("list.json"));
    api.say(&recorded("expired.jsonl"));
    // Not four: the first slice was deleted without an event.
    members(&proxy, "orders", 3).await;
    let lists = api.state.lock().lists.clone();
    assert!(lists[0].ends_with("&resourceVersion=0"));
    assert!(
        !lists[1].contains("resourceVersion"),
        "a later list must not be older"
    );
}

#[tokio::test]
async fn a_whole_watch_without_a_bookmark_causes_a_list() {
    let (_a, api, _proxy) = watching("watch_timeout: 1s").await;
    let ending_watches = async {
        while api.state.lock().lists.len() == 1 {
            let running = api.state.lock().watches.len();
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            api.state.lock().watch = None;
            api.watch(running + 1).await;
        }
    };
    soon("a second list", ending_watches).await;
}

#[tokio::test]
async fn the_members_stay_while_the_api_server_is_away() {
    let (_a, api, proxy) = watching("hold: 0s").await;
    api.state.lock().refusal = Some((503, String::new()));
    api.state.lock().watch = None;
    logs(&proxy, "answered 503").await;
    assert!(is_stale(&proxy).await);
    proxy
        .reload(&api.config("hold: 0s").replace("round_robin", "random"))
        .await;
    assert_eq!(responses(&proxy, 3).await, "aaa");
    assert_eq!(proxy.admin_get("/readyz").await.status, 200);
    api.state.lock().refusal = None;
    eventually_async("it has recovered", || async { !is_stale(&proxy).await }).await;
    assert_eq!(api.state.lock().lists.len(), 1);
}

#[tokio::test]
async fn a_draining_proxy_still_follows_the_endpoints() {
    let a = Upstream::named("a");
    let api = SliceApi::start(list(&[]));
    let config = api.config("") + "runtime: { overload: off, drain: { min: 5m, max: 10m } }\n";
    let proxy = Start::new(&config).file("token", "first").start().await;
    proxy.signal(Signal::TERM);
    logs(&proxy, "draining").await;
    api.tell(&proxy, "ADDED", &serving("a", &a, "ready")).await;
    assert_eq!(responses(&proxy, 1).await, "a");
}

#[tokio::test]
async fn a_replaced_token_is_used_for_the_next_watch() {
    let (_a, api, proxy) = watching("").await;
    assert_eq!(
        api.upstream.last().fields.get("authorization"),
        Some("Bearer first")
    );
    std::fs::write(proxy.folder().join("token"), "second").expect("a writable folder");
    api.state.lock().watch = None;
    api.watch(2).await;
    assert_eq!(
        api.upstream.last().fields.get("authorization"),
        Some("Bearer second")
    );
}

#[tokio::test]
async fn the_members_of_a_deleted_service_stay_for_the_hold_time() {
    let (a, api, proxy) = watching("hold: 1h").await;
    api.state.lock().list = list(&[]);
    api.tell(&proxy, "DELETED", &serving("a", &a, "ready")).await;
    assert_eq!(responses(&proxy, 3).await, "aaa");
    assert!(is_stale(&proxy).await);
    logs(&proxy, "service shop/orders has no EndpointSlice").await;
    proxy.reload(&api.config("hold: 100ms")).await;
    members(&proxy, "orders", 0).await;
}

#[tokio::test]
async fn a_service_without_pods_or_slices_does_not_keep_the_proxy_from_becoming_ready() {
    for (slices, result) in [
        (parsed(&recorded("no-pods.json")), "changed"),
        (list(&[]), "empty"),
    ] {
        let api = SliceApi::start(slices);
        let proxy = api.proxy("port: mesh, hold: 1h").await;
        becomes_ready(&proxy).await;
        // Scaling to zero is no failure of discovery.
        let metrics = proxy.metrics().await;
        assert!(metrics.sum("bellwether_discovery_updates_total", &[("result", result)]) > 0.0);
    }
}

#[tokio::test]
async fn missing_rights_are_reported_with_the_role_to_apply() {
    let api = SliceApi::start(list(&[]));
    api.state.lock().refusal = Some((403, recorded("forbidden.json")));
    let proxy = api.proxy("").await;
    logs(
        &proxy,
        "kubectl -n shop create role bellwether-discovery --verb=list,watch",
    )
    .await;
    logs(&proxy, "--serviceaccount=bellwether-example:default").await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 503);
    api.state.lock().refusal = None;
    becomes_ready(&proxy).await;
}

#[tokio::test]
async fn a_wrong_port_is_reported_with_those_that_exist() {
    let mut ports = slice("a", 1, 0, &[pod("a", "ready")]);
    ports["ports"] = json!([
        { "name": "dns", "port": 53, "protocol": "UDP" }, { "name": "http", "port": 8080 }, { "name": "metrics", "port": 9090 },
    ]);
    let api = SliceApi::start(list(&[ports]));
    for (keys, problem) in [
        ("port: 80", "no target port 80;"),
        ("port: dns", "no port `dns`"),
        ("", "several ports"),
    ] {
        let proxy = api.proxy(keys).await;
        logs(&proxy, problem).await;
        logs(&proxy, "pod: `http` (8080), `metrics` (9090)").await;
        assert_eq!(proxy.admin_get("/readyz").await.status, 503);
    }
}

#[tokio::test]
async fn the_clusters_of_a_namespace_share_one_watch() {
    let (a, api, proxy) = watching("").await;
    proxy
        .reload(&(api.config("hold: 0s") + &api.cluster("stock", "")))
        .await;
    let selector = "namespaces/shop/endpointslices?labelSelector=kubernetes.io%2Fservice-name%20in%20%28orders%2Cstock%29";
    assert!(api.watch(2).await.contains(selector));
    let mut relabelled = serving("a", &a, "ready");
    relabelled["metadata"]["labels"]["kubernetes.io/service-name"] = "stock".into();
    api.say(&json!({ "type": "MODIFIED", "object": relabelled }).to_string());
    members(&proxy, "stock", 1).await;
    members(&proxy, "orders", 0).await;
    assert_eq!(api.state.lock().watches.len(), 2);
}

#[tokio::test]
async fn unusable_slices_and_lines_are_reported_and_change_nothing() {
    let (_a, api, proxy) = watching("").await;
    let many = (0..4097).map(|n| json!({ "addresses": [format!("127.1.{}.{}", n / 256, n % 256)] }));
    api.tell(&proxy, "MODIFIED", &slice("a", 9, 1, &Vec::from_iter(many)))
        .await;
    logs(&proxy, "has 4097 endpoints; at most 4096").await;
    api.tell(
        &proxy,
        "MODIFIED",
        &slice("a", 10, 1, &[json!({ "addresses": ["db.invalid"] })]),
    )
    .await;
    logs(&proxy, "use `discovery.dns`").await;
    assert_eq!(responses(&proxy, 2).await, "aa");
    api.say("<html>");
    logs(&proxy, "sent no valid EndpointSlices").await;
    assert!(api.watch(2).await.ends_with("resourceVersion=7"));
}
