//! Configurations with the directives of nginx, changed only as `check` prints, and then run against real requests.

#[path = "../golden/follow.rs"]
mod follow;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::client::{ask, get};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, Start, to, with};
use crate::support::tls;
use crate::support::upstream::Upstream;
pub(crate) use follow::Followed;
use follow::first_change;

/// Exit code and messages of `check` in a folder.
fn check(folder: &Path, flags: &[&str]) -> (i32, String) {
    let mut command = Command::new(crate::support::binary());
    command
        .args(["check", "bellwether.yaml"])
        .args(flags)
        .current_dir(folder);
    let output = command.output().expect("the binary was built");
    (
        output.status.code().expect("an exit code"),
        String::from_utf8(output.stderr).expect("text"),
    )
}

/// Makes the changes that `check` prints until it has no message. None may be of a looser kind than `loosest`.
pub(crate) fn follow_advice(folder: &Path, loosest: Option<Followed>) {
    for round in 0.. {
        let (code, output) = check(folder, &["--strict"]);
        if code == 0 && output.is_empty() {
            break;
        }
        let followed = first_change(&output, folder);
        assert!(
            round < 40 && followed.is_some() && followed <= loosest,
            "{output}"
        );
    }
}

/// Follows the advice for a guessed file until there is no message, and starts the result on ports of the test.
async fn mended(name: &str, upstreams: &[&Upstream], files: &[(&str, &Path)]) -> Proxy {
    let folder = tempfile::tempdir().expect("a folder");
    let supply = |folder: &Path| {
        for (name, from) in files {
            fs::copy(from, folder.join(name)).expect("a copy");
        }
    };
    supply(folder.path());
    let path = folder.path().join("bellwether.yaml");
    fs::copy(
        format!("{}/tests/guesses/{name}.yaml", env!("CARGO_MANIFEST_DIR")),
        &path,
    )
    .expect("a guess");
    follow_advice(folder.path(), Some(Followed::Example));
    let mut text = fs::read_to_string(path).expect("a file");
    text = text
        .replace("\":8080\"", "127.0.0.1:0")
        .replace("\":8443\"", "127.0.0.1:0");
    for (port, upstream) in (9001..).zip(upstreams) {
        text = text.replace(&format!("127.0.0.1:{port}"), &upstream.address().to_string());
    }
    // As in all tests, the load of the machine must not refuse requests.
    let start = Start::new(&text.replace("\nruntime:\n", "\nruntime:\n  overload: off\n"));
    supply(start.folder());
    start.start().await
}

#[tokio::test]
async fn load_balancing() {
    let (heavy, light) = (Upstream::named("heavy"), Upstream::named("light"));
    let proxy = mended("02-load-balancing", &[&heavy, &light], &[]).await;
    for _ in 0..200 {
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
    assert!(
        (1..100).contains(&light.requests()),
        "{} of 200",
        light.requests()
    );
}

#[tokio::test]
async fn https_with_a_redirect() {
    let (app, mut ca) = (Upstream::named("app"), Authority::new("ca"));
    let shop = ca.issue("shop", &["shop.example"]);
    let proxy = mended(
        "04-https",
        &[&app],
        &[("cert.pem", &shop.cert), ("key.pem", &shop.key)],
    )
    .await;
    let host = "host: shop.example\r\n";
    let answer = ask(proxy.web(), "GET", "/a?b", host, b"").await;
    assert_eq!(
        (answer.status, answer.fields.get("location")),
        (301, Some("https://shop.example/a?b"))
    );
    let trust = tls::client(ca.ca(), None, &[]);
    let mut client = tls::connect(proxy.listener("secure"), "shop.example", &trust)
        .await
        .expect("TLS");
    assert_eq!(client.ask("GET", "/a", host, b"").await.text(), "app");
}

#[tokio::test]
async fn a_stripped_prefix() {
    let (api, web) = (Upstream::named("api"), Upstream::named("web"));
    let proxy = mended("05-strip-prefix", &[&api, &web], &[]).await;
    assert_eq!(get(proxy.web(), "/api/users").await.text(), "api");
    assert_eq!(api.only().target, "/users");
    assert_eq!(get(proxy.web(), "/about").await.text(), "web");
}

/// A service that gives every request the same response.
fn serving(fields: &'static str, body: &'static [u8]) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            peer.answer(&request, 200, fields, body).await?;
        }
        Ok(())
    })
}

#[tokio::test]
async fn headers() {
    let app = serving("x-powered-by: php\r\n", b"");
    let proxy = mended("06-headers", &[&app], &[]).await;
    let answer = ask(proxy.web(), "GET", "/", "host: shop.example\r\n", b"").await;
    assert_eq!(answer.fields.get("x-frame-options"), Some("DENY"));
    assert!(!answer.fields.has("x-powered-by"));
    let sent = app.only().fields;
    assert_eq!(
        ["host", "x-real-ip", "x-forwarded-for", "x-env"].map(|name| sent.get(name)),
        ["shop.example", "127.0.0.1", "127.0.0.1", "production"].map(Some)
    );
}

#[tokio::test]
async fn a_rate_limit() {
    let app = Upstream::named("app");
    let proxy = mended("07-rate-limit", &[&app], &[]).await;
    for (path, status) in [
        ("/login", 200),
        ("/login", 200),
        ("/login", 200),
        ("/login", 503),
        ("/", 200),
    ] {
        assert_eq!(get(proxy.web(), path).await.status, status);
    }
    assert!(
        fs::read_to_string(proxy.config())
            .expect("a file")
            .contains("rate: 1/m, key: client_ip")
    );
}

#[tokio::test]
async fn timeouts_and_retries() {
    let (broken, slow) = (Upstream::answers(503, "broken"), Upstream::stalls());
    let proxy = mended("08-timeouts-and-retries", &[&broken, &slow], &[]).await;
    // In either order, a request fails at the first server and goes on to the second, unless a busy machine uses up its time.
    for _ in 0..10 {
        let before = (broken.requests(), slow.connections());
        assert!(matches!(get(proxy.web(), "/").await.status, 503 | 504));
        if broken.requests() > before.0 && slow.connections() > before.1 {
            return;
        }
    }
    panic!("no request reached both servers");
}

#[tokio::test]
async fn a_restricted_path_and_a_fixed_response() {
    let app = Upstream::named("app");
    let proxy = mended("09-restricted-admin", &[&app], &[]).await;
    assert_eq!(get(proxy.web(), "/admin/users").await.status, 403);
    assert_eq!(get(proxy.web(), "/health").await.text(), "ok");
    assert_eq!(get(proxy.web(), "/health/more").await.text(), "app");
}

#[tokio::test]
async fn a_body_limit_and_compression() {
    let app = serving("content-type: text/html\r\n", &[b'a'; 8192]);
    let proxy = mended("10-uploads-and-gzip", &[&app], &[]).await;
    assert_eq!(ask(proxy.web(), "POST", "/", "", &[0; 1024]).await.status, 200);
    assert_eq!(ask(proxy.web(), "POST", "/", "", &[0; 1025]).await.status, 413);
    let answer = ask(proxy.web(), "GET", "/", "accept-encoding: gzip\r\n", b"").await;
    assert_eq!(answer.fields.get("content-encoding"), Some("gzip"));
}

#[tokio::test]
async fn a_notice_changes_neither_the_exit_code_nor_the_meaning() {
    let app = Upstream::named("app");
    // On the route itself, the limit would make it a restriction, whose wildcard gets a warning.
    let config = with("    match: { path: /api/* }\n", "", &[app.address()])
        + "defaults: { route: { rate_limit: { rate: 100/s } } }\n";
    let only_checked = Start::new(&config.replace("127.0.0.1:0", "127.0.0.1:443"));
    for format in ["text", "json", "github", "sarif"] {
        assert_eq!(
            check(only_checked.folder(), &["--strict", "-v", "-o", format]).0,
            0
        );
    }
    let (_, output) = check(only_checked.folder(), &[]);
    for line in ["path_prefix: /api", "key: client_ip", "tls: { certificates"] {
        assert!(output.contains(line), "{output}");
    }
    let proxy = Start::new(&config).start().await;
    assert_eq!(get(proxy.web(), "/api/*").await.status, 200);
    assert_eq!(get(proxy.web(), "/api/users").await.status, 404);
}

#[tokio::test]
async fn sample_requests_go_where_check_says() {
    let app = Upstream::named("app");
    let start = Start::new(&with("    match: { path_prefix: /api }\n", "", &[app.address()]));
    let (_, output) = check(start.folder(), &["-v"]);
    assert_eq!(output, "route `route-1` takes GET /api/x, not GET /apix (404)\n");
    let proxy = start.start().await;
    assert_eq!(get(proxy.web(), "/api/x").await.status, 200);
    assert_eq!(get(proxy.web(), "/apix").await.status, 404);
}

#[tokio::test]
async fn check_says_when_the_proxy_would_not_start() {
    let app = Upstream::named("app");
    for lines in [
        "telemetry: { access_log: { output: data/a.log } }\n",
        "transactions: { file: data/t.db }\n",
    ] {
        let config = to(&[app.address()]) + lines;
        let without = Start::new(&config);
        let (code, output) = check(without.folder(), &["--strict"]);
        assert!(code == 0 && output.contains("would not start"), "{output}");
        assert!(!without.fail().await.status.success());

        let start = Start::new(&config);
        let data = start.folder().join("data");
        fs::create_dir(&data).expect("a folder");
        assert_eq!(check(start.folder(), &[]), (0, String::new()));
        assert_eq!(
            fs::read_dir(data).expect("a folder").count(),
            0,
            "check creates nothing"
        );
        let proxy = start.start().await;
        assert_eq!(get(proxy.web(), "/").await.status, 200);
    }
}

#[test]
fn a_certificate_file_is_read_or_named_for_what_it_is() {
    let mut ca = Authority::new("ca");
    let shop = ca.issue("shop", &["shop.example"]);
    let start = Start::new(&format!(
        "listeners: {{ web: {{ address: 127.0.0.1:0, tls: {{ certificates: [{{ cert: cert, key: {} }}] }} }} }}\n\
         routes: [{{ direct_response: {{}} }}]\n",
        shop.key.display()
    ));
    let [own, authority] = [&shop.cert, ca.ca()].map(|path| fs::read_to_string(path).expect("PEM"));
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (content, code, said) in [
        (format!("\u{feff}{own}{authority}").into_bytes(), 0, ""),
        (
            format!("{authority}{own}").replace('\n', "\r\n").into_bytes(),
            0,
            "",
        ),
        (utf16(&format!("\u{feff}{own}")), 0, ""),
        (utf16(&own), 3, "UTF-8"),
        // The first bytes of a certificate in DER, and of a `.p12` file.
        (
            b"\x30\x82\x03\x05\x30\x82\x01\xed".to_vec(),
            3,
            "openssl x509 -inform der",
        ),
        (b"\x30\x82\x09\xbf\x02\x01\x03\x30".to_vec(), 3, "openssl pkcs12"),
    ] {
        fs::write(start.folder().join("cert"), content).expect("a file");
        let found = check(start.folder(), &[]);
        assert!(found.0 == code && found.1.contains(said), "{found:?}");
    }
}
