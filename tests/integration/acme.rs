//! Certificates by ACME, from Pebble on loopback.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::status;
use crate::support::client::ask;
use crate::support::pebble::Pebble;
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, tls};

const PLAIN: &str = "  plain: 127.0.0.1:0\n";
const SCHEDULE: &str = "shop.test.schedule";
const HOUR: u64 = 3600;

/// The listener `web` with ACME for `shop.test`. `more` follows the last key of `acme`.
pub(crate) fn config(pebble: &Pebble, more: &str) -> String {
    format!(
        "routes:\n  - {{ match: {{ host: [shop.test] }}, direct_response: {{ body: shop }} }}\n  \
         - direct_response: {{ body: other }}\nlisteners:\n  web:\n    address: 127.0.0.1:0\n    tls:\n      acme:\n        \
         email: ops@shop.example\n        directory: {}\n        ca: {}\n        storage: {}\n{more}",
        pebble.directory(),
        pebble.ca().display(),
        pebble.storage().display()
    )
}

/// The certificate for a name, if a client that trusts only `root` accepts it.
pub(crate) async fn served(proxy: &Proxy, name: &str, root: &Path) -> Option<Vec<u8>> {
    let stream = tls::handshake(proxy.web(), name, &tls::client(root, None, &["h2"]))
        .await
        .ok()?;
    Some(stream.get_ref().1.peer_certificates()?[0].to_vec())
}

pub(crate) async fn issued(proxy: &Proxy, name: &str, pebble: &Pebble) {
    eventually_async("the certificate is trusted", || async {
        served(proxy, name, &pebble.root).await.is_some()
    })
    .await;
}

pub(crate) async fn logs(proxy: &Proxy, text: &str) {
    eventually(text, || proxy.stderr().contains(text)).await;
}

fn schedule(pebble: &Pebble) -> Value {
    serde_json::from_slice(&fs::read(pebble.file(SCHEDULE)).unwrap_or_default()).unwrap_or_default()
}

fn end_pause(pebble: &Pebble) {
    let mut schedule = schedule(pebble);
    schedule["next_attempt"] = 0.into();
    fs::write(pebble.file("edited"), schedule.to_string()).unwrap();
    fs::rename(pebble.file("edited"), pebble.file(SCHEDULE)).unwrap();
}

/// The stored pause, rounded to hours.
fn pause(pebble: &Pebble) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    (schedule(pebble)["next_attempt"].as_u64().unwrap() + HOUR / 2 - now) / HOUR
}

async fn expiry(proxy: &Proxy) -> Vec<f64> {
    let metrics = proxy.metrics().await;
    let samples = metrics.matching("bellwether_certificate_not_after_timestamp_seconds", &[]);
    samples.map(|sample| sample.value).collect()
}

/// Output of `curl` for `https://shop.test/`, without verification.
fn curl(proxy: &Proxy) -> String {
    curl_at(proxy, "/")
}

fn curl_at(proxy: &Proxy, path: &str) -> String {
    let url = format!("https://shop.test{path}");
    let to = format!("::{}", proxy.web());
    let arguments = ["-sk", "--noproxy", "*", "--connect-to", &to, &url];
    String::from_utf8(Command::new("curl").args(arguments).output().unwrap().stdout).unwrap()
}

#[tokio::test]
async fn a_listener_without_a_certificate_gets_one_and_keeps_it_over_a_restart() {
    let pebble = Pebble::start().await;
    let first = proxy(&config(&pebble, PLAIN)).await;
    assert_eq!(served(&first, "shop.test", &pebble.root).await, None);
    assert_eq!(curl(&first), "shop", "with the self-signed certificate");
    assert_eq!(expiry(&first).await, [0.0]);
    pebble.http.forward_to(first.listener("plain"));
    issued(&first, "shop.test", &pebble).await;
    eventually_async("the metric follows", || async { expiry(&first).await[0] > 0.0 }).await;
    let modes = ["", "account.json", "shop.test.pem"]
        .map(|name| fs::metadata(pebble.file(name)).unwrap().permissions().mode() & 0o777);
    assert_eq!(modes, [0o700, 0o600, 0o600]);
    let certificate = served(&first, "shop.test", &pebble.root).await;
    drop(first);
    let second = proxy(&config(&pebble, PLAIN)).await;
    assert_eq!(served(&second, "shop.test", &pebble.root).await, certificate);
    assert_eq!(pebble.orders().len(), 1);
}

#[tokio::test]
async fn a_reload_adds_names_and_one_that_is_refused_does_not_stop_the_others() {
    let (pebble, mut own) = (&Pebble::start().await, Authority::new("own"));
    let file = own.issue("wild", &["*.own.test"]);
    let files = format!(
        "      certificates: [{{ cert: {}, key: {} }}]\n",
        file.cert.display(),
        file.key.display()
    );
    let config = config(pebble, &files);
    let proxy = proxy(&config).await;
    pebble.https.forward_to(proxy.web());
    issued(&proxy, "shop.test", pebble).await;
    proxy
        .reload(&config.replace(
            "[shop.test]",
            "[shop.test, absent.test, Blog.Test, '*.own.test', a.own.test]",
        ))
        .await;
    assert!(served(&proxy, "shop.test", &pebble.root).await.is_some());
    issued(&proxy, "blog.test", pebble).await;
    assert!(served(&proxy, "a.own.test", own.ca()).await.is_some());
    eventually("all names are ordered", || pebble.orders().len() >= 3).await;
    let orders = pebble.orders();
    let mut names: Vec<_> = orders
        .iter()
        .map(|order| order["identifiers"][0]["value"].as_str().unwrap())
        .collect();
    names.sort_unstable();
    assert_eq!(names, ["absent.test", "blog.test", "shop.test"]);
}

#[tokio::test]
async fn if_port_80_leads_elsewhere_the_name_is_validated_by_tls() {
    let (pebble, other) = (Pebble::start().await, Upstream::answers(404, "no"));
    let proxy = proxy(&config(&pebble, PLAIN)).await;
    pebble.http.forward_to(other.address());
    pebble.https.forward_to(proxy.web());
    issued(&proxy, "shop.test", &pebble).await;
    assert!(other.requests() > 0);
}

#[tokio::test]
async fn a_certificate_is_renewed_with_the_same_account() {
    let pebble = Pebble::with_lifetime(6).await;
    let proxy = proxy(&config(&pebble, "")).await;
    pebble.https.forward_to(proxy.web());
    let seen = std::cell::RefCell::new(std::collections::BTreeSet::new());
    eventually_async("two certificates were trusted", || async {
        let certificate = served(&proxy, "shop.test", &pebble.root).await;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        seen.borrow_mut().extend(certificate);
        seen.borrow().len() == 2
    })
    .await;
    assert_eq!(pebble.requests("/sign-me-up", "payload").len(), 1);
}

#[tokio::test]
async fn the_authority_can_ask_for_an_early_renewal_and_a_failed_one_keeps_the_certificate() {
    let pebble = Pebble::start().await;
    pebble.script.lock().window =
        Some(json!({ "start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z" }));
    let proxy = proxy(&config(&pebble, "")).await;
    pebble.https.forward_to(proxy.web());
    eventually("the suggestion is stored", || {
        schedule(&pebble)["suggestion"]["renew_at"].is_i64()
    })
    .await;
    let id = schedule(&pebble)["suggestion"]["certificate"].clone();
    let first = served(&proxy, "shop.test", &pebble.root).await.expect("issued");
    assert_eq!((pebble.orders().len(), pause(&pebble)), (1, 1));

    let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\norders" });
    pebble.script.lock().refusal = Some(format!(
        "HTTP/1.1 429 \r\nretry-after: {}\r\n\r\n{problem}",
        30 * HOUR
    ));
    end_pause(&pebble);
    logs(&proxy, "too many orders (rateLimited)").await;
    assert_eq!(status::problem(&proxy, "renewal_failed").await["state"], "later");
    assert_eq!((pebble.orders().len(), pause(&pebble)), (2, 30));
    assert_eq!(pebble.orders()[1]["replaces"], id);
    assert_eq!(
        served(&proxy, "shop.test", &pebble.root).await.as_ref(),
        Some(&first)
    );

    pebble.script.lock().refusal = None;
    end_pause(&pebble);
    eventually_async("it is renewed", || async {
        served(&proxy, "shop.test", &pebble.root).await.expect("trusted") != first
    })
    .await;
}

#[tokio::test]
async fn a_rate_limit_lasts_as_long_as_the_authority_says() {
    let pebble = Pebble::start().await;
    let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "busy" });
    pebble.script.lock().refusal = Some(format!("HTTP/1.1 429 \r\nretry-after: 60\r\n\r\n{problem}"));
    let proxy = proxy(&config(&pebble, PLAIN)).await;
    logs(&proxy, "busy (rateLimited)").await;
    assert_eq!((pebble.orders().len(), pause(&pebble)), (1, 0));
    assert_eq!(schedule(&pebble)["refusals"], 0);
}

#[tokio::test]
async fn a_refusal_does_not_pause_a_short_lived_certificate_for_an_hour() {
    let pebble = Pebble::with_lifetime(6).await;
    let proxy = proxy(&config(&pebble, "")).await;
    pebble.https.forward_to(proxy.web());
    logs(&proxy, "a new certificate is in use").await;
    let problem = json!({ "type": "urn:ietf:params:acme:error:unauthorized", "detail": "not now" });
    pebble.script.lock().refusal = Some(format!("HTTP/1.1 403 \r\n\r\n{problem}"));
    logs(&proxy, "not now (unauthorized)").await;
    assert_eq!(pause(&pebble), 0);
    assert_ne!(schedule(&pebble)["refusals"], 0);
}

#[tokio::test]
async fn an_authority_that_requires_an_external_account_gets_it() {
    const KEY: &str = "a2V5IG9mIHRoZSBleHRlcm5hbCBhY2NvdW50IG9uZSEh-_8";
    let pebble = Pebble::with_settings(json!({
        "externalAccountBindingRequired": true, "externalAccountMACKeys": { "kid-1": KEY },
    }))
    .await;
    let with = |key: &str| {
        config(
            &pebble,
            &format!("        external_account: {{ key_id: kid-1, hmac_key: {key} }}\n"),
        )
    };
    let proxy = proxy(&config(&pebble, "")).await;
    pebble.https.forward_to(proxy.web());
    logs(&proxy, "this authority requires external account binding").await;
    assert_eq!(schedule(&pebble)["refusals"], 0, "the name is not blamed");
    proxy.reload(&with(&KEY.replace("a2V5", "b2V5"))).await;
    end_pause(&pebble);
    logs(&proxy, "check `key_id` and `hmac_key`").await;
    assert!(pebble.orders().is_empty());
    proxy.reload(&with(KEY)).await;
    end_pause(&pebble);
    issued(&proxy, "shop.test", &pebble).await;
    let shown = proxy.admin_get("/api/v1/config").await.text() + &proxy.stderr();
    assert!(shown.contains("kid-1") && !shown.contains(&KEY[4..]), "{shown}");
}

#[tokio::test]
async fn the_pause_after_a_refusal_grows_and_survives_restarts() {
    let (pebble, closed) = (Pebble::start().await, Upstream::refuses());
    pebble.https.forward_to(closed.address());
    let mut running = proxy(&config(&pebble, "")).await;
    for (refusals, hours) in [(1, 1), (2, 4), (3, 16)] {
        if refusals > 1 {
            end_pause(&pebble);
        }
        eventually("the order is refused", || {
            schedule(&pebble)["refusals"] == refusals
        })
        .await;
        drop(running);
        running = proxy(&config(&pebble, "")).await;
        logs(&running, "TLS-ALPN-01: ").await;
        assert_eq!((pebble.orders().len(), pause(&pebble)), (refusals, hours));
    }
    eventually_async("the status has the refusal and the way out", || async {
        let problem = status::problem(&running, "certificate_missing").await.to_string();
        ["TLS-ALPN-01: ", SCHEDULE, "refusing"]
            .iter()
            .all(|part| problem.contains(part))
    })
    .await;
    pebble.https.forward_to(running.web());
    fs::remove_file(pebble.file(SCHEDULE)).unwrap();
    issued(&running, "shop.test", &pebble).await;
}

#[tokio::test]
async fn a_refused_name_must_pass_staging_before_the_next_order() {
    let ((pebble, staging), closed) = (
        tokio::join!(Pebble::start(), Pebble::start()),
        Upstream::refuses(),
    );
    let roots = [pebble.ca(), staging.ca()].map(|file| fs::read(file).unwrap());
    fs::write(pebble.ca(), roots.concat()).unwrap();
    pebble.https.forward_to(closed.address());
    staging.https.forward_to(closed.address());
    let proxy = proxy(&config(
        &pebble,
        &format!("        staging: {}\n", staging.directory()),
    ))
    .await;
    logs(&proxy, "TLS-ALPN-01: ").await;
    end_pause(&pebble);
    logs(&proxy, "staging: TLS-ALPN-01: ").await;
    assert_eq!((pebble.orders().len(), staging.orders().len()), (1, 1));
    pebble.https.forward_to(proxy.web());
    staging.https.forward_to(proxy.web());
    end_pause(&pebble);
    issued(&proxy, "shop.test", &pebble).await;
    assert_eq!((pebble.orders().len(), staging.orders().len()), (2, 2));
}

#[tokio::test]
async fn proxies_that_share_the_folder_order_once_and_answer_for_each_other() {
    let pebble = Pebble::start().await;
    let ordering = proxy(&config(&pebble, PLAIN)).await;
    eventually("validation begins", || pebble.http.server.connections() > 0).await;
    // Without a pause, only the lock keeps the second proxy from ordering.
    end_pause(&pebble);
    let other = proxy(&config(&pebble, PLAIN)).await;
    pebble.http.forward_to(other.listener("plain"));
    issued(&ordering, "shop.test", &pebble).await;
    issued(&other, "shop.test", &pebble).await;
    assert_eq!(pebble.orders().len(), 1);
    assert!(!other.stderr().contains("ordering a certificate"));
}

#[tokio::test]
async fn another_proxy_takes_over_from_one_that_dies_during_an_order() {
    let pebble = Pebble::start().await;
    let dying = proxy(&config(&pebble, "")).await;
    eventually("validation begins", || pebble.https.server.connections() > 0).await;
    let other = proxy(&config(&pebble, "")).await;
    assert_eq!(schedule(&pebble)["failures"], 1, "stored before the attempt");
    end_pause(&pebble);
    drop(dying);
    pebble.https.forward_to(other.web());
    issued(&other, "shop.test", &pebble).await;
    assert_eq!(pebble.orders().len(), 2);
}

#[tokio::test]
async fn a_challenge_that_a_cdn_forwards_over_https_is_answered() {
    let pebble = Pebble::start().await;
    // The lock keeps the proxy from ordering, so the challenge stays open.
    fs::create_dir_all(pebble.file("")).unwrap();
    let lock = fs::File::create(pebble.file("lock")).unwrap();
    lock.lock().unwrap();
    fs::write(pebble.file("shop.test.challenge"), "token.thumb").unwrap();
    let proxy = proxy(&config(&pebble, "")).await;
    assert_eq!(
        curl_at(&proxy, "/.well-known/acme-challenge/token"),
        "token.thumb"
    );
    assert_eq!(curl(&proxy), "shop");
}

#[tokio::test]
async fn challenges_pass_the_rules_for_clients_and_open_nothing_else() {
    let (pebble, clients) = (Pebble::start().await, Authority::new("clients"));
    let login = Upstream::answers(401, "");
    let rules = format!(
        "      client_auth: {{ ca: {} }}\n{PLAIN}defaults: {{ route: {{ allow: {{ forward_auth: {{ cluster: login, path: /verify }} }} }} }}\n\
         clusters: {{ login: {{ endpoints: [{}] }} }}\n",
        clients.ca().display(),
        login.address()
    );
    // The lock keeps the proxy from ordering, so the challenge stays open.
    fs::create_dir_all(pebble.file("")).unwrap();
    let lock = fs::File::create(pebble.file("lock")).unwrap();
    lock.lock().unwrap();
    fs::write(pebble.file("shop.test.challenge"), "token.thumb").unwrap();
    let on_both = config(&pebble, &rules)
        .replace("- { match:", "- { listeners: [web, plain], match:")
        .replace(
            "- direct_response: { body: other }",
            "- { listeners: [web, plain], direct_response: { body: other } }",
        );
    let proxy = proxy(&on_both).await;
    for (host, token, status) in [
        ("Shop.Test:80", "token", 200),
        ("shop.test", "tok", 404),
        ("shop.test", "lock", 404),
        ("blog.test", "token", 401),
    ] {
        let path = format!("/.well-known/acme-challenge/{token}");
        let answer = ask(
            proxy.listener("plain"),
            "GET",
            &path,
            &format!("host: {host}\r\n"),
            b"",
        )
        .await;
        assert_eq!(answer.status, status, "{host} {token}");
    }
    assert_eq!(login.only().target, "/verify");
    let script = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | openssl s_client -ign_eof -alpn acme-tls/1 -servername shop.test -connect $0";
    let output = Command::new("sh")
        .args(["-c", script, &proxy.web().to_string()])
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.contains("ALPN protocol: acme-tls/1") && !output.contains("HTTP/1"),
        "{output}"
    );
    assert_eq!(curl(&proxy), "", "a client without a certificate");
}

#[tokio::test]
async fn nothing_is_ordered_without_usable_storage_or_trust() {
    let (pebble, stranger) = (Pebble::start().await, Authority::new("stranger"));
    let config = config(&pebble, "");
    fs::write(pebble.storage(), "a file").unwrap();
    logs(&proxy(&config).await, "Not a directory").await;
    fs::remove_file(pebble.storage()).unwrap();
    let distrustful = config.replace(pebble.ca().to_str().unwrap(), stranger.ca().to_str().unwrap());
    logs(&proxy(&distrustful).await, "needs `acme.ca`").await;
    assert_eq!(pause(&pebble), 0, "no refusal");
    for (content, message) in [(r#"{"version":2}"#, "has version 2"), ("{", "is damaged")] {
        fs::write(pebble.file(SCHEDULE), content).unwrap();
        logs(&proxy(&config).await, message).await;
        assert_eq!(fs::read_to_string(pebble.file(SCHEDULE)).unwrap(), content);
    }
    assert!(pebble.requests("/", "payload").is_empty());
}

#[tokio::test]
async fn files_of_version_1_are_used() {
    let pebble = Pebble::start().await;
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/acme-1");
    fs::create_dir_all(pebble.file("")).unwrap();
    let origin = pebble.directory().replace("/dir", "");
    for name in ["account.json", "shop.test.pem", SCHEDULE, "absent.test.schedule"] {
        let content = fs::read_to_string(stored.join(name)).unwrap();
        // Moves the stored times into the past, whatever the date is.
        let content = content.replace(": 1798", ": 1698");
        fs::write(
            pebble.file(name),
            content.replace("https://127.0.0.1:14000", &origin),
        )
        .unwrap();
    }
    let proxy = proxy(&config(&pebble, "        names: [shop.test, absent.test]\n")).await;
    assert!(
        served(&proxy, "shop.test", &stored.join("root.pem"))
            .await
            .is_some()
    );
    logs(&proxy, "TLS-ALPN-01: ").await;
    let absent: Value =
        serde_json::from_slice(&fs::read(pebble.file("absent.test.schedule")).unwrap()).unwrap();
    assert_eq!(absent["refusals"], 2, "one more than stored");
    // This Pebble does not know the stored account, so the proxy has then created another.
    assert_eq!(
        pebble.requests("/my-account/", "protected")[0]["kid"],
        origin + "/my-account/2517c6c4ae359eeb"
    );
    eventually("the suggestion is requested again", || {
        schedule(&pebble)["suggestion"]["ask_again"].as_i64() > Some(1_700_000_000)
    })
    .await;
    // Issuer and serial number as `openssl x509 -text` shows them, in base64.
    assert_eq!(
        schedule(&pebble)["suggestion"]["certificate"],
        "amuymcexHhDmmqUzWsCO7Pf4l-8.PUJ-lBZ2U-g"
    );
}

#[tokio::test]
async fn mistakes_are_refused_with_their_place() {
    let closed = Upstream::refuses();
    let good = format!(
        "listeners:\n  web:\n    address: 127.0.0.1:0\n    tls:\n      acme:\n        email: ops@shop.example\n        \
         storage: state\n        directory: https://{}/dir\nroutes:\n  \
         - {{ name: shop, match: {{ host: shop.test }}, direct_response: {{}} }}\n",
        closed.address()
    );
    for (from, to, message, line) in [
        ("ops@shop.example", "ops", "not an email address", 6),
        ("/dir", "/dir@", "not the URL of an ACME directory", 8),
        ("shop.test", "'*.shop.test'", "add `dns` to `acme`", 10),
        (
            "storage: state",
            "dns: { command: bellwether.yaml }",
            "chmod +x",
            7,
        ),
        (
            "storage: state",
            "external_account: { key_id: a, hmac_key: 'x!y' }",
            "`hmac_key` is not a key",
            7,
        ),
        (
            "storage: state",
            "external_account: { key_id: '', hmac_key: a2V5 }",
            "`key_id` is empty",
            7,
        ),
        ("storage: state", "dns: {}", "has no method", 7),
        (
            "storage: state",
            "dns: { rfc2136: { server: 127.0.0.1:1, key_name: a, secret: 'x!y' } }",
            "`secret` is not a key",
            7,
        ),
        ("shop.test", "127.0.0.1", "not a DNS name", 10),
        ("host: shop.test", "path: /a", "has no name", 5),
        ("name: shop", "name: acme-challenge", "rename this route", 10),
    ] {
        let said = Start::new(&good.replace(from, to)).fail().await.stderr;
        assert!(
            said.contains(message) && said.contains(&format!("yaml:{line}:")),
            "{said}"
        );
    }
}
