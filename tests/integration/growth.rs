//! Many routes with a cluster each: what they cost, and what is kept small by doing it later or together.

use crate::support::client::{Client, get};
use crate::support::eventually_async;
use crate::support::proxy::{Start, proxy, with};
use crate::support::upstream::Upstream;

/// Routes `rN` for the paths `/N`, to clusters `cN` with these settings. Further clusters can be appended.
pub(crate) fn many(routes: usize, cluster: &str) -> String {
    let mut lines = vec!["listeners:\n  web: 127.0.0.1:0\nroutes:\n".to_owned()];
    lines.extend(
        (0..routes).map(|n| format!("  - {{ name: r{n}, match: {{ path: /{n} }}, cluster: c{n} }}\n")),
    );
    lines.push("clusters:\n".to_owned());
    lines.extend((0..routes).map(|n| format!("  c{n}: {{ {cluster} }}\n")));
    lines.concat()
}

#[tokio::test]
async fn a_thousand_idle_routes_have_a_scrape_of_half_a_megabyte() {
    let upstream = Upstream::named("a");
    let proxy = proxy(&many(1000, &format!("endpoints: [{}]", upstream.address()))).await;
    let size = proxy.admin_get("/metrics").await.text().len();
    assert!(size < 500_000, "{size}");
}

#[tokio::test]
async fn only_zeros_are_left_out_and_a_used_route_has_all_its_series() {
    let upstream = Upstream::named("a");
    let config = many(101, &format!("endpoints: [{}]", upstream.address()));
    let proxy = proxy(&config).await;
    assert_eq!(get(proxy.web(), "/7").await.status, 200);
    proxy.logged(|line| line["route"] == "r7").await;
    let (mut used, mut unused) = (Vec::new(), Vec::new());
    for zeros in ["auto", "minimal", "all"] {
        proxy
            .reload(&format!("{config}telemetry:\n  metrics: {{ zeros: {zeros} }}\n"))
            .await;
        let text = proxy.admin_get("/metrics").await.text();
        let of = |names: [&'static str; 2]| {
            text.lines()
                .filter(move |line| names.iter().any(|name| line.contains(name)))
        };
        used.push(of(["\"r7\"", "\"c7\""]).count());
        unused.push(of(["\"r8\"", "\"c8\""]).map(str::to_owned).collect::<Vec<_>>());
    }
    assert!(used[0] == used[2] && used[1] < used[2] * 2 / 3, "{used:?}");
    assert_eq!(
        [unused[0].len(), unused[1].len(), unused[2].len()],
        [6, 6, used[2]]
    );
    assert!(unused[0].iter().all(|line| unused[2].contains(line)));
    assert!(
        unused[2]
            .iter()
            .all(|line| unused[0].contains(line) || line.ends_with(" 0"))
    );
}

#[tokio::test]
async fn every_cluster_gets_its_members_when_all_are_discovered_at_once() {
    let upstream = Upstream::named("a");
    let registry = Upstream::answers(200, format!("[\"{}\"]", upstream.address()).leak());
    let cluster = format!(
        "health_check: /, discovery: {{ http: {{ url: 'http://{}/' }} }}",
        registry.address()
    );
    let proxy = proxy(&many(40, &cluster)).await;
    for path in (0..40).map(|n| format!("/{n}")) {
        eventually_async(&path, || async { get(proxy.web(), &path).await.status == 200 }).await;
    }
    eventually_async("the proxy is ready", || async {
        proxy.admin_get("/readyz").await.status == 200
    })
    .await;
}

#[tokio::test]
async fn the_api_shows_the_configuration_in_force_after_its_files_are_gone() {
    let routes = "routes:\n  - { name: '${file:name}', match: { path: '${file:path}' }, direct_response: { body_file: page } }\n";
    let files = [
        ("a.routes", routes),
        ("name", "from-a-file"),
        ("path", "/secret"),
        ("page", "text"),
    ];
    let start = Start::new("listeners:\n  web: 127.0.0.1:0\ninclude: '*.routes'\n");
    let proxy = files
        .iter()
        .fold(start, |start, (name, text)| start.file(name, text))
        .start()
        .await;
    proxy.write("routes: 5\n");
    for (name, _) in files {
        std::fs::remove_file(proxy.folder().join(name)).unwrap();
    }
    let shown = proxy.admin_get("/api/v1/config?origin=1").await.text();
    assert!(
        shown.contains("name: from-a-file")
            && shown.contains(r#"path: [\"${file:path}\"]"#)
            && shown.contains("a.routes:2"),
        "{shown}"
    );
}

#[tokio::test]
async fn a_reload_that_reads_only_its_changes_serves_and_shows_everything() {
    let (a, b) = (Upstream::named("a"), Upstream::named("b"));
    let [at_a, at_b] = [&a, &b].map(|upstream| format!("endpoints: [{}]", upstream.address()));
    let before = many(100, &at_a);
    let proxy = proxy(&before).await;
    // The first cluster goes, so another one takes its index.
    let after = before
        .replace(
            "name: r0, match: { path: /0 }, cluster: c0",
            "name: new, match: { path: /new }, cluster: c7",
        )
        .replace(&format!("  c0: {{ {at_a} }}\n"), "")
        .replace(&format!("c7: {{ {at_a}"), &format!("c7: {{ {at_b}"));
    proxy.reload(&after).await;
    for (path, wanted) in [("/new", "b"), ("/7", "b"), ("/8", "a"), ("/99", "a")] {
        assert_eq!(get(proxy.web(), path).await.text(), wanted, "{path}");
    }
    assert_eq!(get(proxy.web(), "/0").await.status, 404);
    let shown = proxy.admin_get("/api/v1/config").await.text();
    assert!(
        shown.contains("name: r50") && shown.contains("name: new"),
        "{shown}"
    );

    proxy.write(&after.replace("path: /new }", "path: /60 }"));
    let refusal = proxy.admin_post("/api/v1/reload", "{}").await;
    assert!(
        refusal.text().contains("`new` and `r60` match the same"),
        "{refusal:?}"
    );
}

#[tokio::test]
async fn the_shared_authorities_of_the_system_are_read_again_with_a_reload() {
    let authority = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let config = with("", "    tls: true\n", &[Upstream::echo().address()]);
    let start = Start::new(&config).file("roots.pem", &authority.cert.pem());
    let roots = start.folder().join("roots.pem");
    let start = start.variable("SSL_CERT_FILE", &roots.to_string_lossy());
    let proxy = start.variable("SSL_CERT_DIR", "").start().await;
    assert_eq!(proxy.admin_post("/api/v1/reload", "").await.status, 200);
    std::fs::write(roots, "").expect("a file");
    // A cluster whose settings stay the same keeps its client, and so its authorities.
    proxy.write(&config.replace("tls: true", "tls: { server_name: a.test }"));
    let refused = proxy.admin_post("/api/v1/reload", "").await;
    assert_eq!(refused.json()["outcome"], "refused", "{}", refused.text());
    assert!(refused.text().contains("system"), "{}", refused.text());
}

#[tokio::test]
async fn a_reload_applies_changed_files_although_the_configuration_is_the_same() {
    let config = "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - { match: { path: /page }, direct_response: { body_file: page } }\n  \
                  - { direct_response: { body: '${file:value}' } }\n";
    let proxy = Start::new(config)
        .file("page", "old")
        .file("value", "old")
        .start()
        .await;
    for name in ["page", "value"] {
        std::fs::write(proxy.folder().join(name), "new").unwrap();
        proxy.admin_post("/api/v1/reload", "").await;
        assert_eq!(get(proxy.web(), &format!("/{name}")).await.text(), "new");
        assert_eq!(
            proxy.admin_post("/api/v1/reload", "").await.json()["outcome"],
            "unchanged"
        );
    }
}

#[tokio::test]
async fn a_cluster_that_a_reload_keeps_continues_its_round() {
    let upstreams = ["a", "b", "c"].map(Upstream::named);
    let config = |seconds: usize| {
        with(
            &format!("    timeout: {seconds}s\n"),
            "    load_balancing: round_robin\n",
            &upstreams.each_ref().map(Upstream::address),
        )
    };
    let proxy = proxy(&config(30)).await;
    for seconds in 31..34 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
        proxy.reload(&config(seconds)).await;
    }
    assert_eq!(upstreams.each_ref().map(Upstream::requests), [1, 1, 1]);
}

#[tokio::test]
async fn scrapers_that_stop_reading_block_neither_a_reload_nor_another_scrape() {
    let upstream = Upstream::named("a");
    let config = |routes| {
        many(routes, &format!("endpoints: [{}]", upstream.address()))
            + "telemetry: { metrics: { zeros: all } }\n"
    };
    let proxy = proxy(&config(400)).await;
    let mut slow = Client::connect(proxy.admin()).await;
    let mut vanishing = Client::connect(proxy.admin()).await;
    for scraper in [&mut slow, &mut vanishing] {
        scraper
            .send("GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .await;
        assert_eq!(scraper.answer_head().await.0, 200);
    }
    proxy.write(&config(401));
    assert_eq!(proxy.admin_post("/api/v1/reload", "").await.status, 200);
    drop(vanishing);
    assert!(proxy.admin_get("/metrics").await.text().contains("\"c400\""));
    let rest = String::from_utf8(slow.until_closed().await).unwrap();
    assert!(rest.contains("\"c399\"") && !rest.contains("\"c400\""));
    assert!(rest.ends_with("\r\n0\r\n\r\n"));
}
