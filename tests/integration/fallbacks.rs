//! A fallback cluster beside panic mode, maintenance and an error page, and what `status` and `explain` say about such routes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::client::{Answer, ask, get};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

/// The statuses with which a site responds.
#[derive(Clone, Copy)]
struct Statuses {
    check: u16,
    read: u16,
    write: u16,
}

/// Stands for a request that hangs.
const NO_RESPONSE: u16 = 0;

const WELL: Statuses = Statuses {
    check: 200,
    read: 200,
    write: 200,
};
/// It has lost its database, and serves reads from a cache.
const SICK: Statuses = Statuses {
    check: 503,
    read: 200,
    write: 500,
};
const DOWN: Statuses = Statuses {
    check: 503,
    read: 503,
    write: 503,
};

/// A server that responds with its name. `/health` is its check, and `/typo` does not exist.
struct Site {
    upstream: Upstream,
    statuses: Arc<Mutex<Statuses>>,
}

impl Site {
    fn new(name: &'static str, statuses: Statuses) -> Self {
        let statuses = Arc::new(Mutex::new(statuses));
        let shared = Arc::clone(&statuses);
        let upstream = Upstream::each(move |mut peer| {
            let statuses = Arc::clone(&shared);
            async move {
                while let Some(request) = peer.request().await? {
                    let statuses = *statuses.lock();
                    let status = match (&*request.method, &*request.target) {
                        (_, "/health") => statuses.check,
                        (_, "/typo") => 404,
                        ("GET", _) => statuses.read,
                        _ => statuses.write,
                    };
                    if status == NO_RESPONSE {
                        return peer.reader.rest().await.map(drop);
                    }
                    peer.answer(&request, status, "", name.as_bytes()).await?;
                }
                Ok(())
            }
        });
        Self { upstream, statuses }
    }

    fn set(&self, statuses: Statuses) {
        *self.statuses.lock() = statuses;
    }

    fn writes(&self) -> usize {
        let received = self.upstream.received();
        received.iter().filter(|request| request.method != "GET").count()
    }
}

const CHECK: &str = "health_check: { path: /health, interval: 200ms, timeout: 20s }";
const TYPO: &str = "health_check: { path: /typo, interval: 200ms, timeout: 20s }";
const NO_CHECK: &str = "health_check: off";
const FALLBACK: &str = "cluster: main, fallback: { cluster: second }";

/// The route `shop`, and the clusters `main` and `second` with their further keys.
fn config(route: &str, (main, of_main): (&Site, &str), (second, of_second): (&Site, &str)) -> String {
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - {{ name: shop, {route} }}\nclusters:\n  \
         main: {{ endpoints: ['{}'], {of_main} }}\n  second: {{ endpoints: ['{}'], {of_second} }}\n",
        main.upstream.address(),
        second.upstream.address()
    )
}

fn sites() -> (Site, Site) {
    (Site::new("main", WELL), Site::new("second", WELL))
}

/// Waits until the proxy has the result of a cluster's check.
async fn check_becomes(proxy: &Proxy, cluster: &str, passes: bool) {
    let (result, state) = if passes {
        ("pass", "available")
    } else {
        ("fail", "check_failed")
    };
    eventually_async("the result of the health check", || async {
        let metrics = proxy.metrics().await;
        // The second check proves that the first has been judged.
        metrics.sum(
            "bellwether_health_checks_total",
            &[("cluster", cluster), ("result", result)],
        ) >= 2.0
            && metrics.sum("bellwether_endpoints", &[("cluster", cluster), ("state", state)]) > 0.0
    })
    .await;
}

/// Starts a proxy, and waits until `main` has passed its check.
async fn started(config: &str) -> Proxy {
    let proxy = proxy(config).await;
    check_becomes(&proxy, "main", true).await;
    proxy
}

async fn write(proxy: &Proxy, method: &str) -> Answer {
    ask(proxy.web(), method, "/orders", "", b"1").await
}

/// The sites that respond to a POST, a PUT and a GET.
async fn served_by(proxy: &Proxy) -> [String; 3] {
    [
        write(proxy, "POST").await.text(),
        write(proxy, "PUT").await.text(),
        get(proxy.web(), "/orders").await.text(),
    ]
}

async fn explained(proxy: &Proxy) -> String {
    let question = json!({ "method": "POST", "url": "http://shop.test/orders" }).to_string();
    let answer = proxy.admin_post("/api/v1/explain", &question).await.json();
    answer["result"].as_str().expect("a result").to_owned()
}

async fn overview(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/overview").await.json()
}

async fn hold_open(proxy: &Proxy, breaker: &str) {
    let path = format!("/api/v1/breakers/{breaker}");
    let answer = proxy.admin_ask("PUT", &path, r#"{"state": "open"}"#).await;
    assert_eq!(answer.status, 200, "{answer:?}");
}

#[tokio::test]
async fn a_healthy_fallback_takes_reads_and_writes_until_the_main_site_passes_its_check_again() {
    let (main, second) = sites();
    let proxy = started(&config(FALLBACK, (&main, CHECK), (&second, CHECK))).await;
    check_becomes(&proxy, "second", true).await;
    main.set(SICK);
    check_becomes(&proxy, "main", false).await;
    assert_eq!(served_by(&proxy).await, ["second"; 3]);
    assert!(
        explained(&proxy)
            .await
            .starts_with("would be sent to the fallback cluster second")
    );
    eventually_async("the status names the fallback, and no panic mode", || async {
        let overview = overview(&proxy).await;
        let problem = &overview["problems"]["service/main"];
        problem["state"] == "covered"
            && (problem["does"].as_str()).is_some_and(|does| does.contains("fallback cluster second"))
            && overview["protections"]["panic/main"].is_null()
    })
    .await;

    let (proxy, _) = proxy.replace().await;
    assert_eq!(served_by(&proxy).await, ["second"; 3], "after an upgrade");
    assert_eq!(main.writes(), 0);

    main.set(WELL);
    check_becomes(&proxy, "main", true).await;
    assert_eq!(served_by(&proxy).await, ["main"; 3]);
}

#[tokio::test]
async fn in_every_other_case_panic_mode_keeps_reads_and_writes_together() {
    let explicit = format!("{CHECK}, panic: {{ to: all }}");
    let other_causes = "cluster: main, fallback: { cluster: second, when: overflow }";
    for (route, of_main, of_second, second_passes) in [
        (FALLBACK, CHECK, NO_CHECK, None),
        (FALLBACK, CHECK, TYPO, Some(false)),
        (FALLBACK, &*explicit, CHECK, Some(true)),
        (other_causes, CHECK, CHECK, Some(true)),
    ] {
        let (main, second) = sites();
        let config = config(route, (&main, of_main), (&second, of_second));
        let proxy = started(&config).await;
        if let Some(passes) = second_passes {
            check_becomes(&proxy, "second", passes).await;
        }
        main.set(SICK);
        check_becomes(&proxy, "main", false).await;
        assert_eq!(served_by(&proxy).await, ["main"; 3], "{config}");
        assert!(explained(&proxy).await.contains("panic mode"), "{config}");
    }
}

#[tokio::test]
async fn a_check_that_has_never_passed_moves_nothing_until_writes_fail_too() {
    let (main, second) = (Site::new("main", SICK), Site::new("second", WELL));
    let proxy = proxy(&config(FALLBACK, (&main, CHECK), (&second, CHECK))).await;
    check_becomes(&proxy, "second", true).await;
    check_becomes(&proxy, "main", false).await;
    assert_eq!(served_by(&proxy).await, ["main"; 3]);
    eventually_async("the status says what `panic: off` would do", || async {
        let overview = overview(&proxy).await;
        (overview["protections"]["panic/main"]["without"].as_str())
            .is_some_and(|without| without.contains("fallback cluster"))
    })
    .await;

    eventually_async("the writes move", || async {
        write(&proxy, "POST").await.status == 200
    })
    .await;
    assert_eq!(get(proxy.web(), "/orders").await.text(), "second");
}

#[tokio::test]
async fn a_working_site_with_a_mistyped_check_moves_only_in_an_outage() {
    let (main, second) = sites();
    let proxy = started(&config(FALLBACK, (&main, CHECK), (&second, CHECK))).await;
    check_becomes(&proxy, "second", true).await;
    (proxy.reload(&config(FALLBACK, (&main, TYPO), (&second, CHECK)))).await;
    check_becomes(&proxy, "main", false).await;
    assert_eq!(served_by(&proxy).await, ["main"; 3]);

    // As from one broken webhook.
    main.set(SICK);
    for _ in 0..12 {
        assert_eq!(write(&proxy, "POST").await.text(), "main");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    main.set(DOWN);
    eventually_async("the breaker moves the writes", || async {
        get(proxy.web(), "/orders").await;
        write(&proxy, "POST").await.text() == "second"
    })
    .await;
}

#[tokio::test]
async fn a_site_that_has_lost_its_pages_together_with_its_check_fails_over() {
    let (main, second) = sites();
    let proxy = started(&config(FALLBACK, (&main, CHECK), (&second, CHECK))).await;
    check_becomes(&proxy, "second", true).await;
    main.set(Statuses {
        check: 404,
        read: 200,
        write: 404,
    });
    eventually_async("the traffic moves", || async {
        served_by(&proxy).await == ["second"; 3]
    })
    .await;
}

#[tokio::test]
async fn the_writes_of_a_dead_canary_go_to_a_separate_fallback_only_if_it_is_known_to_have_the_same_data() {
    let canary = Upstream::refuses();
    for (when, is_used) in [
        ("", false),
        (", when: [connect_failed, no_endpoint, breaker_open]", true),
    ] {
        let (main, second) = sites();
        let route =
            format!("weighted_clusters: {{ main: 1, canary: 1 }}, fallback: {{ cluster: second{when} }}");
        let config = config(&route, (&main, NO_CHECK), (&second, NO_CHECK));
        let proxy = proxy(&format!(
            "{config}  canary: {{ endpoints: ['{}'] }}\n",
            canary.address()
        ))
        .await;
        eventually_async("a write is meant for the canary", || async {
            write(&proxy, "POST").await.text() != "main"
        })
        .await;
        assert_eq!(second.writes() > 0, is_used, "{route}");
    }
}

#[tokio::test]
async fn a_paused_cluster_keeps_its_reads_while_its_writes_stay_for_a_canary() {
    let (main, second) = sites();
    let canary = Site::new("canary", WELL);
    let route = "weighted_clusters: { main: 1, canary: 1 }, fallback: { cluster: second }, timeout: off";
    let checked = Upstream::answers(200, "ok");
    let check = CHECK.replace(" }", &format!(", port: {} }}", checked.address().port()));
    let config = config(route, (&main, &check), (&second, CHECK));
    let address = canary.upstream.address();
    let proxy = started(&format!("{config}  canary: {{ endpoints: ['{address}'] }}\n")).await;
    check_becomes(&proxy, "second", true).await;
    // A site that only fails its check has what the canary has written, so it keeps its reads.
    checked.stopped().await;
    eventually_async("the check fails", || async {
        let labels = [("cluster", "main"), ("state", "check_failed")];
        proxy.metrics().await.sum("bellwether_endpoints", &labels) > 0.0
    })
    .await;
    let keeps_its_reads = async || {
        for _ in 0..60 {
            assert_ne!(get(proxy.web(), "/orders").await.text(), "second");
        }
    };
    keeps_its_reads().await;

    main.set(Statuses {
        read: NO_RESPONSE,
        ..WELL
    });
    // The route has no timeout, so a read waits for the end of the pause. The fallback might not have what it asks for.
    let mut reads = tokio::task::JoinSet::<Answer>::new();
    for _ in 0..40 {
        reads.spawn(get(proxy.web(), "/orders"));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    reads.shutdown().await;

    main.set(WELL);
    eventually_async("a read is served", || async {
        get(proxy.web(), "/orders").await.text() == "main"
    })
    .await;
    keeps_its_reads().await;
    let reached_second = second.upstream.received();
    assert!(reached_second.iter().all(|request| request.target == "/health"));
}

#[tokio::test]
async fn a_read_only_fallback_gives_the_traffic_back_to_a_site_whose_check_alone_fails() {
    for write_status in [503, 405] {
        let (main, second) = sites();
        second.set(Statuses {
            write: write_status,
            ..WELL
        });
        let proxy = started(&config(FALLBACK, (&main, CHECK), (&second, CHECK))).await;
        check_becomes(&proxy, "second", true).await;
        main.set(Statuses { check: 503, ..WELL });
        check_becomes(&proxy, "main", false).await;
        assert_eq!(get(proxy.web(), "/orders").await.text(), "second");
        eventually_async("all traffic returns", || async {
            served_by(&proxy).await == ["main"; 3]
        })
        .await;

        second.set(WELL);
        main.set(SICK);
        eventually_async("it moves again", || async {
            served_by(&proxy).await == ["second"; 3]
        })
        .await;
    }
}

#[tokio::test]
async fn a_write_is_no_probe_of_the_breaker_beside_a_healthy_fallback() {
    for (of_second, is_spared) in [(CHECK, true), (NO_CHECK, false)] {
        let (main, second) = sites();
        let proxy = started(&config(FALLBACK, (&main, CHECK), (&second, of_second))).await;
        if is_spared {
            check_becomes(&proxy, "second", true).await;
        }
        main.set(Statuses { check: 200, ..DOWN });
        eventually_async("the breaker opens", || async {
            get(proxy.web(), "/orders").await;
            write(&proxy, "POST").await.status == 200
        })
        .await;
        let before = main.writes();
        // A read fails as the probe, and the next one falls due.
        eventually_async("the breaker opens again", || async {
            get(proxy.web(), "/orders").await;
            proxy.admin_get("/api/v1/breakers/shop").await.json()["state"] == "open"
        })
        .await;
        eventually_async("a probe is due", || async {
            proxy.admin_get("/api/v1/breakers/shop").await.json()["state"] == "half_open"
        })
        .await;
        write(&proxy, "POST").await;
        assert_eq!(main.writes() == before, is_spared, "{of_second}");
    }
}

#[tokio::test]
async fn a_breaker_that_is_held_open_sends_nothing_to_the_fallback_cluster() {
    let explicit = "cluster: main, fallback: { cluster: second, when: [breaker_open, no_endpoint] }";
    let shared = format!("{FALLBACK}, circuit_breaker: {{ scope: cluster }}");
    for (route, breaker) in [(FALLBACK, "shop"), (explicit, "shop"), (&*shared, "cluster/main")] {
        let (main, second) = sites();
        let proxy = started(&config(route, (&main, CHECK), (&second, CHECK))).await;
        check_becomes(&proxy, "second", true).await;
        hold_open(&proxy, breaker).await;
        write(&proxy, "POST").await.is_refusal(503, "breaker_open");

        main.set(DOWN);
        check_becomes(&proxy, "main", false).await;
        write(&proxy, "POST").await.is_refusal(503, "breaker_open");
        get(proxy.web(), "/orders").await.is_refusal(503, "breaker_open");
        assert!(
            explained(&proxy)
                .await
                .starts_with("would be refused with 503 breaker_open")
        );
        assert_eq!(
            crate::status::problem(&proxy, "forced_open").await["state"],
            "refusing"
        );
        assert_eq!(main.writes() + second.writes(), 0, "{route}");

        proxy
            .admin_ask("DELETE", &format!("/api/v1/breakers/{breaker}"), "")
            .await;
        assert_eq!(write(&proxy, "POST").await.text(), "second", "{route}");
    }
}

#[tokio::test]
async fn a_request_that_fails_during_maintenance_does_not_go_on_either() {
    for is_held in [false, true] {
        let (release, released) = tokio::sync::watch::channel(false);
        let main = Upstream::each(move |mut peer| {
            let mut released = released.clone();
            async move {
                while let Some(request) = peer.request().await? {
                    _ = released.wait_for(|is_released| *is_released).await;
                    peer.answer(&request, 500, "", b"main").await?;
                }
                Ok(())
            }
        });
        let main = Site {
            upstream: main,
            statuses: Arc::new(Mutex::new(WELL)),
        };
        let second = Site::new("second", WELL);
        let route = "cluster: main, fallback: { cluster: second, when: retry_exhausted }";
        let proxy = proxy(&config(route, (&main, NO_CHECK), (&second, NO_CHECK))).await;
        let (answer, ()) = tokio::join!(write(&proxy, "PUT"), async {
            crate::support::eventually("the write arrives", || main.writes() > 0).await;
            if is_held {
                hold_open(&proxy, "shop").await;
            }
            release.send_replace(true);
        });
        assert_eq!(answer.text(), if is_held { "main" } else { "second" });
    }
}

#[tokio::test]
async fn the_page_is_for_requests_that_the_fallback_cluster_cannot_save() {
    let (main, second) = (Site::new("main", DOWN), Site::new("second", WELL));
    let route = "cluster: main, fallback: { cluster: second, direct_response: { body: sorry } }";
    let proxy = proxy(&config(route, (&main, NO_CHECK), (&second, NO_CHECK))).await;
    assert_eq!(served_by(&proxy).await, ["sorry", "sorry", "second"]);
    assert_eq!(second.writes(), 0);

    second.set(Statuses { read: 502, ..WELL });
    let answer = get(proxy.web(), "/orders").await;
    assert_eq!((answer.status, &*answer.text()), (502, "sorry"));

    second.set(WELL);
    hold_open(&proxy, "shop").await;
    assert_eq!(served_by(&proxy).await, ["sorry"; 3]);
    assert!(explained(&proxy).await.starts_with("would get the fallback page"));
}

#[tokio::test]
async fn listing_the_statuses_of_the_page_does_not_change_the_use_of_the_cluster() {
    let (main, second) = (Site::new("main", DOWN), Site::new("second", WELL));
    let route = "cluster: main, fallback: { cluster: second, when: [5xx], direct_response: { body: sorry } }";
    let proxy = proxy(&config(route, (&main, NO_CHECK), (&second, NO_CHECK))).await;
    assert_eq!(served_by(&proxy).await, ["main", "main", "second"]);
    let browser = ask(proxy.web(), "PUT", "/orders", "accept: text/html\r\n", b"1").await;
    assert_eq!((browser.status, &*browser.text()), (503, "sorry"));
}

/// The clusters that problems which affect users name.
async fn blamed(proxy: &Proxy) -> Vec<String> {
    let overview = overview(proxy).await;
    let problems = overview["problems"].as_object().expect("a map").values();
    let hurting = problems.filter(|problem| problem["state"] == "refusing");
    let mut names: Vec<_> = hurting
        .filter_map(|problem| Some(problem["cluster"].as_str()?.to_owned()))
        .collect();
    names.dedup();
    names
}

async fn is_blamed_alone(proxy: &Proxy, cluster: &str) {
    eventually_async("the status blames the right cluster", || async {
        for _ in 0..10 {
            write(proxy, "POST").await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        blamed(proxy).await == [cluster]
    })
    .await;
}

#[tokio::test]
async fn a_stopped_cluster_is_blamed_only_if_it_has_a_weight() {
    let (main, second) = (Site::new("main", WELL), Site::new("second", DOWN));
    let weighted = |weights: &str| {
        config(
            &format!("weighted_clusters: {{ {weights} }}"),
            (&main, CHECK),
            (&second, CHECK),
        )
    };
    let proxy = started(&weighted("main: 100, second: 0")).await;
    assert_eq!(crate::status::problem(&proxy, "down").await["state"], "covered");
    assert_eq!(overview(&proxy).await["verdict"], "fine");

    main.set(Statuses { write: 500, ..WELL });
    is_blamed_alone(&proxy, "main").await;

    main.set(WELL);
    proxy.reload(&weighted("main: 0, second: 100")).await;
    is_blamed_alone(&proxy, "second").await;
}

#[tokio::test]
async fn a_login_service_that_fails_is_blamed_instead_of_the_application() {
    let (main, login) = (Site::new("main", WELL), Site::new("second", DOWN));
    let route = "cluster: main, allow: { forward_auth: { cluster: second, path: /verify } }";
    let proxy = proxy(&config(route, (&main, NO_CHECK), (&login, NO_CHECK))).await;
    is_blamed_alone(&proxy, "second").await;
}

#[tokio::test]
async fn a_login_service_that_nobody_needs_is_not_blamed() {
    let (main, login) = (Site::new("main", SICK), Site::new("second", DOWN));
    let route = "cluster: main, allow: [{ client_ip: 127.0.0.0/8 }, { forward_auth: { cluster: second, path: /verify } }]";
    let proxy = proxy(&config(route, (&main, NO_CHECK), (&login, CHECK))).await;
    check_becomes(&proxy, "second", false).await;
    is_blamed_alone(&proxy, "main").await;
}
