//! Faults that affect only some requests of an endpoint must not take the others away from it.

use crate::status::problem;
use crate::support::client::{ask, get};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy, with};
use crate::support::upstream::Upstream;

/// A server that responds with its name, and with 503 to the paths that contain `broken`.
fn fails_broken_paths(name: &'static str) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            let status = if request.target.contains("broken") {
                503
            } else {
                200
            };
            peer.answer(&request, status, "", name.as_bytes()).await?;
        }
        Ok(())
    })
}

async fn ejections(proxy: &Proxy) -> f64 {
    proxy.metrics().await.sum("bellwether_ejections_total", &[])
}

#[tokio::test]
async fn an_endpoint_that_fails_a_minority_is_reported_and_ejected_only_by_an_explicit_rule() {
    for (rule, is_ejected) in [
        ("", false),
        ("    outlier_detection: { failure_rate: 10% }\n", true),
    ] {
        let (new, old) = (fails_broken_paths("new"), Upstream::named("old"));
        let cluster = format!("    load_balancing: round_robin\n{rule}");
        let proxy = proxy(&with(
            "    retry: off\n",
            &cluster,
            &[new.address(), old.address()],
        ))
        .await;
        for number in 0..400 {
            get(proxy.web(), if number % 7 < 2 { "/broken" } else { "/" }).await;
        }
        assert_eq!(ejections(&proxy).await > 0.0, is_ejected, "{rule}");
        if !is_ejected {
            let named = format!("{} failed ", new.address());
            eventually_async("the status names it", || async {
                // Failures alone would soon be the majority.
                for number in 0..7 {
                    get(proxy.web(), if number < 2 { "/broken" } else { "/" }).await;
                }
                proxy.admin_get("/api/v1/overview").await.text().contains(&named)
            })
            .await;
        }
    }
}

#[tokio::test]
async fn the_default_balancer_avoids_an_endpoint_that_fails_a_minority() {
    let (new, old) = (fails_broken_paths("new"), Upstream::named("old"));
    let proxy = proxy(&with("", "", &[new.address(), old.address()])).await;
    let traffic = async {
        for number in 0..600 {
            get(proxy.web(), if number % 7 < 2 { "/broken" } else { "/" }).await;
        }
    };
    // The report ends once the avoided endpoint has no recent failures, which on a busy machine is before the last request.
    let ((), reported) = tokio::join!(traffic, problem(&proxy, "endpoints_fail"));
    assert!(new.requests() < 150, "{} of 600", new.requests());
    assert_eq!(ejections(&proxy).await, 0.0);
    assert_eq!(reported["endpoint"], new.address().to_string());
}

#[tokio::test]
async fn a_main_endpoint_that_is_ejected_for_its_reads_keeps_the_writes_until_one_fails() {
    for (first_write, then_served_by) in [(None, "main"), (Some("/broken"), "backup")] {
        let (main, backup) = (fails_broken_paths("main"), Upstream::named("backup"));
        let listed = format!(
            "{}, {{ address: {}, priority: 1 }}]",
            main.address(),
            backup.address()
        );
        let proxy =
            proxy(&with("", "", &[main.address()]).replace(&format!("{}]", main.address()), &listed)).await;
        eventually_async("the ejection", || async {
            get(proxy.web(), "/broken").await;
            ejections(&proxy).await > 0.0
        })
        .await;
        if let Some(target) = first_write {
            assert_eq!(ask(proxy.web(), "POST", target, "", b"").await.status, 503);
        }
        ask(proxy.web(), "POST", "/orders", "", b"one").await;
        let has_order = |upstream: &Upstream| {
            upstream
                .received()
                .iter()
                .any(|request| request.target == "/orders")
        };
        assert_eq!(has_order(&main), then_served_by == "main");
        assert_eq!(has_order(&backup), then_served_by == "backup");
    }
}
