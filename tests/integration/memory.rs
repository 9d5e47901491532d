//! The memory budget, readiness while no connections are accepted, and what does not count against the proxy's own health.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::admission::{level, may_use};
use crate::support::client::{Client, get};
use crate::support::proxy::{Proxy, Start, WITH_SELF_HEALTH, proxy, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually_async, mounts};

/// Time in which a lasting sign of trouble raises the self-health score to the point where ejection stops.
const UNTIL_UNWELL: Duration = Duration::from_secs(6);

/// A proxy in a control group of 4 GiB that always has so many bytes free, in the files of both versions.
async fn beside_a_neighbour(config: &str, free: u64) -> Proxy {
    const LIMIT: u64 = 4 << 30;
    let (limit, used) = (LIMIT.to_string(), (LIMIT - free).to_string());
    let start = Start::new(config).with_control_group();
    std::fs::create_dir_all(start.folder().join("cgroup/memory")).unwrap();
    start
        .file("cgroup/memory.max", &limit)
        .file("cgroup/memory.current", &used)
        .file("cgroup/memory/memory.limit_in_bytes", &limit)
        .file("cgroup/memory/memory.usage_in_bytes", &used)
        .start()
        .await
}

/// Checks that the proxy has only distrusted itself when it was short of CPU time, as it may well be on a busy machine.
async fn assert_no_needless_distrust(proxy: &Proxy) {
    let events = proxy.admin_get("/api/v1/events?kind=self_health").await.json();
    let events = events["events"].as_array().unwrap().iter();
    for event in events.filter(|event| event["to"] == "unwell") {
        let evidence = event["evidence"].as_str().unwrap();
        let is_starved =
            number_before(" ms late", evidence) >= 50 || number_before(" % of the time", evidence) >= 10;
        assert!(is_starved, "{evidence}");
    }
}

fn number_before(unit: &str, text: &str) -> u64 {
    let (before, _) = text.split_once(unit).unwrap();
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

async fn overload_events(proxy: &Proxy) -> Vec<serde_json::Value> {
    let events = proxy.admin_get("/api/v1/events?kind=overload").await.json();
    events["events"].as_array().unwrap().clone()
}

/// A busy machine can make the proxy refuse requests for lag, so this asks what the budget said at that moment.
async fn has_refused_for_memory(proxy: &Proxy) -> bool {
    let events = overload_events(proxy).await;
    let refuses = |event: &&serde_json::Value| event["to"] == "high" || event["to"] == "critical";
    events.iter().filter(refuses).any(|event| {
        let evidence = event["evidence"].as_str().unwrap();
        number_before(" % used of", evidence) >= 90 && !evidence.contains(", which ")
    })
}

async fn status_shows(proxy: &Proxy, text: &str) {
    eventually_async(text, || async {
        proxy.admin_get("/api/v1/overview").await.text().contains(text)
    })
    .await;
}

async fn readiness_becomes(proxy: &Proxy, status: u16) {
    eventually_async("readiness changes", || async {
        proxy.admin_get("/readyz").await.status == status
    })
    .await;
}

#[tokio::test]
async fn a_neighbour_that_fills_the_control_group_stops_neither_requests_nor_ejection() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    let app = Upstream::answers(200, "ok");
    let config = with("", "", &[app.address()]) + "runtime: { worker_threads: 2 }\n";
    let (beside, squeezed) = tokio::join!(
        beside_a_neighbour(&config, 160 << 20),
        beside_a_neighbour(&config, 0)
    );
    // The control: the proxy does read these files.
    status_shows(&squeezed, "which refusing requests would not free").await;
    sleep(UNTIL_UNWELL).await;
    for proxy in [&beside, &squeezed] {
        assert!(!has_refused_for_memory(proxy).await);
        assert_no_needless_distrust(proxy).await;
        eventually_async("it serves", || async {
            get(proxy.web(), "/").await.status == 200
        })
        .await;
        readiness_becomes(proxy, 200).await;
    }
}

#[tokio::test]
async fn an_outage_of_all_services_does_not_make_the_proxy_distrust_itself() {
    let services = [(); 4].map(|()| Upstream::answers(200, "ok"));
    let mut routes = "listeners: { web: '127.0.0.1:0' }\nroutes:\n".to_owned();
    let mut clusters = "clusters:\n".to_owned();
    for (number, service) in services.iter().enumerate() {
        routes += &format!("  - {{ match: {{ path: /{number} }}, cluster: c{number} }}\n");
        let address = service.address();
        clusters += &format!("  c{number}: {{ endpoints: ['{address}'], limits: {{ max_queue: 0 }} }}\n");
        service.stopped().await;
    }
    let proxy = proxy(&(routes + &clusters + WITH_SELF_HEALTH)).await;
    let began = Instant::now();
    while began.elapsed() < UNTIL_UNWELL {
        for number in 0..services.len() {
            assert!(get(proxy.web(), &format!("/{number}")).await.status >= 500);
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert_no_needless_distrust(&proxy).await;
}

#[tokio::test]
async fn the_cache_gives_way_before_requests_are_refused_and_grows_again() {
    const MIB: f64 = 1_048_576.0;
    let app = Upstream::each(|mut peer| async move {
        let picture = vec![b'x'; 500_000];
        while let Some(request) = peer.request().await? {
            peer.answer(&request, 200, "cache-control: max-age=3600\r\n", &picture)
                .await?;
        }
        Ok(())
    });
    let config = with("    cache: true\n", "", &[app.address()]);
    let with_memory =
        |mebibytes: u64| may_use(&config, &format!("{mebibytes}MiB")) + "  cache: { max_size: 1GiB }\n";
    let proxy = proxy(&with_memory(4096)).await;
    let crawl = async |folder: &str| {
        for number in 0..300 {
            get(proxy.web(), &format!("/{folder}/{number}")).await;
        }
        proxy.metrics().await.sum("bellwether_cache_bytes", &[]) / MIB
    };
    get(proxy.web(), "/").await;
    let without_cache = proxy.memory() >> 20;
    // The control: with room to spare, the cache outgrows the limit that follows.
    assert!(crawl("first").await > 120.0);
    let limit = without_cache * 3 / 2 + 60;
    assert!(proxy.memory() >> 20 > limit);

    proxy.reload(&with_memory(limit)).await;
    eventually_async("the system has the memory back", || async {
        proxy.memory() >> 20 < limit * 3 / 4
    })
    .await;
    let refilled = crawl("second").await;
    assert!((5.0..60.0).contains(&refilled), "{refilled}");
    assert!(proxy.memory() >> 20 < limit);
    assert!(!has_refused_for_memory(&proxy).await);
    status_shows(&proxy, "cache_reduced").await;

    proxy.reload(&with_memory(4096)).await;
    eventually_async("the cache grows again", || async { crawl("third").await > 120.0 }).await;
}

#[tokio::test]
async fn a_proxy_that_is_too_overloaded_to_accept_connections_is_not_ready() {
    let app = Upstream::answers(200, "ok");
    let config = with("", "", &[app.address()]);
    let observing = proxy(&may_use(&config, "1MiB, mode: observe")).await;
    let proxy = proxy(&may_use(&config, "1MiB")).await;
    readiness_becomes(&proxy, 503).await;
    let waiting_for = proxy.admin_get("/readyz").await.json()["waiting_for"].clone();
    assert_eq!(waiting_for[0], "the end of the proxy's overload");
    status_shows(&proxy, "a `max_memory` of 1 MiB").await;
    assert!(has_refused_for_memory(&proxy).await);
    // The control is as short of memory, but accepts connections.
    level(&observing, "critical").await;
    assert_eq!(observing.admin_get("/readyz").await.status, 200);

    proxy.reload(&may_use(&config, "4GiB")).await;
    readiness_becomes(&proxy, 200).await;
}

#[tokio::test]
async fn a_proxy_is_not_ready_while_all_its_listeners_are_full() {
    let listener = "{ address: '127.0.0.1:0', limits: { max_connections: 1 } }";
    let config = format!(
        "listeners: {{ web: {listener}, other: {listener} }}\nroutes:\n  - direct_response: {{ body: ok }}\n"
    );
    let proxy = proxy(&config).await;
    let mut first = Client::connect(proxy.web()).await;
    assert_eq!(first.get("/").await.status, 200);
    // The control: the other listener still has room.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(proxy.admin_get("/readyz").await.status, 200);
    let mut second = Client::connect(proxy.listener("other")).await;
    assert_eq!(second.get("/").await.status, 200);
    readiness_becomes(&proxy, 503).await;
    status_shows(&proxy, "not_accepting").await;
    drop(first);
    readiness_becomes(&proxy, 200).await;
}

#[tokio::test]
async fn a_proxy_without_descriptors_is_not_ready_even_without_the_overload_guard() {
    let proxy =
        proxy("listeners: { web: '127.0.0.1:0' }\nroutes:\n  - direct_response: { body: ok }\n").await;
    // A new connection to the admin listener would need a descriptor too.
    let admin = tokio::sync::Mutex::new(Client::connect(proxy.admin()).await);
    let readiness = async || admin.lock().await.get("/readyz").await.status;
    assert_eq!(readiness().await, 200);
    proxy.limit_descriptors(3);
    let mut waiting = Client::connect(proxy.web()).await;
    eventually_async("it is not ready", || async { readiness().await == 503 }).await;
    proxy.limit_descriptors(1000);
    assert_eq!(waiting.get("/").await.status, 200);
    readiness_becomes(&proxy, 200).await;
}
