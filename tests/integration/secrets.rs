//! Secrets of the configuration in the outputs of a running proxy. `tests/golden/secrets.rs` tries every key.

use crate::support::client::{Client, ask, get};
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

const SECRET: &str = "k7-9f2c41d7";
/// A token with the algorithm EdDSA and no valid signature, which makes the proxy fetch keys.
pub(crate) const TOKEN: &str =
    "authorization: Bearer eyJhbGciOiJFZERTQSJ9.eyJpc3MiOiJpIiwiYXVkIjoiYSIsImV4cCI6OTAwMDAwMDAwMH0.AAAA\r\n";

/// Starts a proxy whose checks, discovery and issuer fail, with `value` in their settings.
async fn troubled(value: &str, format: &str, server: &Upstream) -> Proxy {
    let config = r"
listeners: { web: 127.0.0.1:0 }
routes:
  - { name: hook, match: { path: '/hook/§', headers: { x-pin: '${PIN}' } }, cluster: listed }
  - { name: token, match: { path: /token }, cluster: app, allow: { jwt: { jwks: 'http://@/§', issuer: i, audience: a } } }
  - { name: '${NAME}', cluster: app, request_headers: { set: { authorization: 'Bearer §' } } }
clusters:
  app: { endpoints: ['${ADDRESS}'], health_check: { path: '/§', expect_body: '§', interval: 100ms } }
  listed: { discovery: { http: { url: 'http://@/' } } }
telemetry: { access_log: off, log: { level: debug, format: FORMAT } }
";
    let address = server.address().to_string();
    let config = config
        .replace('§', value)
        .replace('@', &address)
        .replace("FORMAT", format);
    let proxy = Start::new(&config)
        .variable("KEY", SECRET)
        .variable("PIN", "pin42")
        .variable("NAME", "storefront")
        .variable("ADDRESS", &address)
        .start()
        .await;
    assert_eq!(ask(proxy.web(), "GET", "/token", TOKEN, b"").await.status, 503);
    eventually("the failures are logged", || {
        let log = proxy.stderr();
        log.contains("the response is not JSON") && log.contains("discovery found no endpoints")
    })
    .await;
    eventually_async("the problem is shown", || async {
        proxy
            .admin_get("/api/v1/overview")
            .await
            .text()
            .contains("no such key")
    })
    .await;
    proxy
}

async fn outputs(proxy: &Proxy) -> Vec<(&'static str, String)> {
    let mut outputs = vec![("log", proxy.stderr())];
    for path in ["overview", "routes", "clusters/app", "config", "events"] {
        outputs.push((path, proxy.admin_get(&format!("/api/v1/{path}")).await.text()));
    }
    let explained = proxy
        .admin_post("/api/v1/explain", r#"{"url": "http://a/"}"#)
        .await;
    outputs.push(("explain", explained.text()));
    outputs.push(("metrics", proxy.admin_get("/metrics").await.text()));
    let mut client = Client::connect(proxy.admin()).await;
    client
        .send("GET /api/v1/stream HTTP/1.0\r\nhost: localhost\r\n\r\n")
        .await;
    // The stream must have begun before the short drain ends the process.
    assert_eq!(client.answer_head().await.0, 200);
    proxy.signal(rustix::process::Signal::TERM);
    outputs.push((
        "stream",
        String::from_utf8_lossy(&client.until_closed().await).into_owned(),
    ));
    outputs
}

#[tokio::test]
async fn a_secret_that_is_filled_in_is_sent_and_shown_nowhere() {
    // The server quotes the secret, as error messages do.
    let server = Upstream::answers(200, "- no such key k7-9f2c41d7");
    for format in ["text", "json"] {
        let proxy = troubled("${KEY}", format, &server).await;
        get(proxy.web(), "/sent").await;
        for (place, text) in outputs(&proxy).await {
            assert!(
                !text.contains(SECRET) && !text.contains("pin42"),
                "{place}: {text}"
            );
            let kept = match place {
                "routes" | "metrics" => "storefront".to_owned(),
                "clusters/app" | "config" => server.address().to_string(),
                "log" | "overview" | "stream" => "no such key ${KEY}".to_owned(),
                _ => String::new(),
            };
            assert!(text.contains(&kept), "{place}: {text}");
        }
    }
    assert!(format!("{:?}", server.received()).contains(&format!("Bearer {SECRET}")));

    let control = outputs(&troubled(SECRET, "json", &server).await).await;
    for place in ["log", "overview", "routes", "config", "explain", "stream"] {
        let shows = |(own, text): &(&str, String)| *own == place && text.contains(SECRET);
        assert!(control.iter().any(shows), "{place}");
    }
}

#[tokio::test]
async fn a_refused_reload_names_the_place_without_its_line() {
    let config = "listeners: { web: 127.0.0.1:0 }\nroutes: [{ direct_response: { body: written-here } }]\n";
    let proxy = Start::new(config).variable("KEY", SECRET).start().await;
    proxy.write(&config.replace("} }]", "}, timeout: '${KEY}' }]"));
    eventually("the reload is refused", || {
        let log = proxy.stderr();
        // The report has several lines, and they are read from the pipe one by one.
        log.contains("reload refused")
            && log.contains("bellwether.yaml:2:")
            && log.contains("is not a duration")
    })
    .await;
    for text in [
        proxy.stderr(),
        proxy.admin_post("/api/v1/reload", "").await.text(),
    ] {
        assert!(
            text.contains("bellwether.yaml:2:") && text.contains("`${KEY}` is not a duration"),
            "{text}"
        );
        assert!(
            !text.contains("written-here") && !text.contains("9f2c41d7"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn the_metric_of_a_certificate_names_its_url_without_the_query() {
    let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let config = "listeners: { web: 127.0.0.1:0 }\nroutes:\n- direct_response: {}\n  allow:\n    jwt:\n      \
                  { jwks: 'https://127.0.0.1:9/keys?token=abc', issuer: i, audience: a, tls: { ca: pem, cert: pem, key: pem } }\n";
    let pem = made.cert.pem() + &made.signing_key.serialize_pem();
    let proxy = Start::new(config).file("pem", &pem).start().await;
    let metrics = proxy.admin_get("/metrics").await.text();
    assert!(
        metrics.contains("keys?token=***") && !metrics.contains("token=abc"),
        "{metrics}"
    );
}
