//! `allow` with addresses and users.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::{config, get};
use crate::support::client::{Client, ask};
use crate::support::h2::{H2, collect, uri};
use crate::support::proxy::{Start, proxy_over};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

// Lines of `htpasswd -B -C 4` for the passwords `secret`, `changed` and `pä:ss`.
pub(crate) const ADA: &str = "ada:$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W";
const ADA_CHANGED: &str = "ada:$2y$04$7b5PW0GdZig3arACKO0MF.IkoMrIvL/aRu693iyzivAalWvtdUFBy";
const ZOE: &str = "zoë:$2y$04$zBXeQUGEiGRugLAuebKZFuibwxU3fDgcbwR4.NfM9GrjqQseFgA12";

pub(crate) fn basic(login: &str) -> String {
    format!("authorization: Basic {}\r\n", BASE64_STANDARD.encode(login))
}

over_both!(addresses_are_checked_on_every_way_into_a_route);
async fn addresses_are_checked_on_every_way_into_a_route(version: Version) {
    let (app, copies, dead) = (
        Upstream::named("app"),
        Upstream::named("copy"),
        Upstream::refuses(),
    );
    let config = |allowed: &str| {
        format!(
"listeners:
  web: 127.0.0.1:0
  raw: {{ address: '127.0.0.1:0', tcp: {{ cluster: app, allow: {allowed} }} }}
transactions: {{ file: transactions.db }}
defaults: {{ route: {{ allow: {allowed} }} }}
routes:
  - {{ match: {{ path: /open }}, allow: off, direct_response: {{ body: open }} }}
  - {{ match: {{ path: /direct }}, direct_response: {{ body: secret }} }}
  - {{ match: {{ path: /redirect }}, redirect: {{ path: /secret }} }}
  - {{ match: {{ path: /fallback }}, cluster: dead, fallback: {{ cluster: app }} }}
  - {{ match: {{ path: /page }}, cluster: dead, fallback: {{ when: [4xx, 5xx], direct_response: {{ status: 200, body: secret }} }} }}
  - {{ match: {{ path: /order, method: POST }}, transaction: {{ steps: [{{ name: a, cluster: app, do: PUT /a, undo: DELETE /a }}] }} }}
  - {{ cluster: app, mirror: {{ cluster: copies }} }}
clusters:
  app: {{ endpoints: ['{}'] }}
  copies: {{ endpoints: ['{}'] }}
  dead: {{ endpoints: ['{}'] }}
", app.address(), copies.address(), dead.address())
    };
    for (allowed, is_in) in [("10.0.0.0/8", false), ("[10.0.0.0/8, 127.0.0.1]", true)] {
        let proxy = proxy_over(version, &config(allowed)).await;
        let mut answers = Vec::new();
        for path in [
            "/",
            "/direct",
            "/redirect",
            "/fallback",
            "/page",
            "/open/../direct",
        ] {
            answers.push(get(&proxy, path, "accept: text/html\r\nx-forwarded-for: 10.0.0.1\r\n").await);
        }
        answers.push(ask(proxy.web(), "POST", "/order", "", b"").await);
        answers.push(get(&proxy, "/", "connection: upgrade\r\nupgrade: websocket\r\n").await);
        answers.push(ask(proxy.web(), "OPTIONS", "/", "max-forwards: 0\r\n", b"").await);
        let preflight = "origin: https://a.example\r\naccess-control-request-method: PUT\r\n";
        answers.push(ask(proxy.web(), "OPTIONS", "/", preflight, b"").await);
        let mut h2 = H2::connect(proxy.streams()).await;
        answers.push(h2.get("/").await);
        // The proxy offers no extended CONNECT over HTTP/3.
        if version == Version::Http2 {
            let connect = http::Request::connect(uri("/redirect"))
                .extension(h2::ext::Protocol::from_static("websocket"));
            let (answer, _open) = h2.start(connect.body(()).unwrap(), false).await;
            answers.push(collect(answer).await.unwrap());
        }
        for answer in answers {
            match is_in {
                true => assert!(answer.status < 400, "{answer:?}"),
                false => answer.is_refusal(403, "denied"),
            }
        }
        assert_eq!(get(&proxy, "/open", "").await.text(), "open");
        let raw = async {
            Client::try_connect(proxy.listener("raw"))
                .await?
                .try_ask("GET", "/", "", b"")
                .await
        };
        assert_eq!(raw.await.is_ok(), is_in);
        if is_in {
            eventually("the mirror gets a copy", || copies.requests() > 0).await;
        } else {
            proxy
                .logged(|line| line["listener"] == "raw" && line["reason"] == "denied")
                .await;
            assert_eq!((app.requests(), copies.requests()), (0, 0));
        }
    }
}

#[tokio::test]
async fn one_entry_is_enough_and_all_its_keys_must_hold() {
    let app = Upstream::named("app");
    let config = config(
        "allow: [10.1.0.0/16, { client_ip: 10.2.0.0/16, users: users }]",
        &app,
    )
    .replace(
        "web: 127.0.0.1:0",
        "web: { address: '127.0.0.1:0', trusted_proxies: [127.0.0.1] }",
    );
    let proxy = Start::new(&config).file("users", ADA).start().await;
    let login = basic("ada:secret");
    for (client, login, status) in [
        ("10.1.0.1", "", 200),
        ("::ffff:10.1.0.1", "", 200),
        ("10.2.0.1", "", 401),
        ("10.2.0.1", &login, 200),
        ("10.3.0.1", &login, 403),
        ("10.1.0.1, 10.3.0.1", "", 403),
    ] {
        let answer = get(&proxy, "/", &format!("x-forwarded-for: {client}\r\n{login}")).await;
        assert_eq!(answer.status, status, "{client} {login}");
    }
}

#[tokio::test]
async fn only_the_right_password_passes_also_when_results_are_remembered() {
    let app = Upstream::named("app");
    let users = format!("\u{feff}{ADA}\r\n\r\n# staff\r\n{ZOE}:a comment\r\n");
    let proxy = Start::new(&config("allow: { users: users }", &app))
        .file("users", &users)
        .start()
        .await;
    let mut wrong = [
        "ada:wrong",
        "ada:",
        "ada",
        "Ada:secret",
        "eve:secret",
        "eve:pä:ss",
        "zoë:secret",
    ]
    .map(basic)
    .to_vec();
    wrong.extend([
        String::new(),
        "authorization: Basic !\r\n".to_owned(),
        basic("ada:secret") + &basic("root:x"),
    ]);
    for _ in 0..2 {
        for fields in &wrong {
            let answer = get(&proxy, "/", fields).await;
            answer.is_refusal(401, "unauthenticated");
            assert!(
                answer
                    .fields
                    .get("www-authenticate")
                    .unwrap()
                    .starts_with("Basic realm=")
            );
        }
        for right in ["ada:secret", "zoë:pä:ss"] {
            assert_eq!(get(&proxy, "/", &basic(right)).await.status, 200);
        }
    }
    assert_eq!(app.requests(), 4);
    proxy.logged(|line| line["fields"]["user"] == "zoë").await;
}

#[tokio::test]
async fn a_change_of_the_file_before_its_watch_begins_is_noticed() {
    let start = Start::new(&config("allow: { users: users }", &Upstream::named("app"))).file("users", ADA);
    let document = bellwether_config::ConfigReader::new()
        .read(&start.folder().join("bellwether.yaml"))
        .expect("a valid file");
    let mut diagnostics = document.diagnostics.clone();
    bellwether_snapshot::compile::dry_run(&document, &mut diagnostics).expect("a valid file");
    assert!(!document.recording.is_outdated());
    let _folder = start.file("users", ADA_CHANGED);
    assert!(document.recording.is_outdated());
}

#[tokio::test]
async fn changes_of_the_file_apply_and_a_bad_line_admits_nobody() {
    let app = Upstream::named("app");
    let proxy = Start::new(&config("allow: { users: users }", &app))
        .file("users", ADA)
        .start()
        .await;
    let status = async |login| get(&proxy, "/", &basic(login)).await.status;
    let save = |text: &str| {
        std::fs::write(proxy.folder().join("new"), text).unwrap();
        std::fs::rename(proxy.folder().join("new"), proxy.folder().join("users")).unwrap();
    };
    assert_eq!(
        (status("ada:secret").await, status("ada:changed").await),
        (200, 401)
    );
    save(ADA_CHANGED);
    eventually_async("the new password works", || async {
        status("ada:changed").await == 200
    })
    .await;
    assert_eq!(status("ada:secret").await, 401);
    save(&format!("bob:hunter2\n{ADA_CHANGED}"));
    eventually("the line is reported", || proxy.stderr().contains("htpasswd -B")).await;
    assert!(!proxy.stderr().contains("hunter2"));
    assert_eq!(
        (status("ada:changed").await, status("bob:hunter2").await),
        (200, 401)
    );
    save("");
    eventually_async("the last user is gone", || async {
        status("ada:changed").await == 401
    })
    .await;
}

#[tokio::test]
async fn explain_shows_each_setting_and_predicts_refusals() {
    let app = Upstream::named("app");
    let settings = "allow: { client_ip: 127.0.0.1, users: users }, max_body_size: 4B, cors: 'https://a.example', \
                    compression: true, fallback: { when: 404, direct_response: { body: gone } }";
    let start = Start::new(&(config(settings, &app) + "    sticky: true\n")).file("users", ADA);
    let login = basic("ada:secret");
    for (arguments, result) in [
        (&["GET"][..], "401 unauthenticated"),
        (&["GET", "--client-ip", "10.0.0.1"], "403 denied"),
        (&["GET", "-H", &login], "with a valid login, would be sent"),
        (&["PUT", "-d", "12345"], "413 body_too_large"),
        (
            &[
                "OPTIONS",
                "-H",
                "origin: null",
                "-H",
                "access-control-request-method: PUT",
            ],
            "403 cors_refused",
        ),
    ] {
        let mut command = std::process::Command::new(crate::support::binary());
        command
            .args(["explain", "-c", "bellwether.yaml"])
            .args(arguments)
            .arg("http://a.example/");
        let output = command.current_dir(start.folder()).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        for expected in [
            "\nallow ",
            "\nbody ",
            "\ncors ",
            "\ncompress ",
            "\nfallback ",
            "\nsticky ",
            result,
        ] {
            assert!(text.contains(expected), "{expected}: {output:?}");
        }
    }
}

#[tokio::test]
async fn hashes_of_openssl_admit_their_password_and_no_other() {
    let long = "long".repeat(25);
    // Of `openssl passwd` with `-apr1`, `-1`, `-5` and `-6`.
    #[rustfmt::skip]
    let users = [
        ("pä:ss word", "$apr1$Ab./x_09$GIocn4Rz/E6nvhGAxbvQ41"),
        ("pä:ss word", "$1$Ab./x_09$.WRcoVwXL4zfGfvucQL0L."),
        ("pä:ss word", "$5$Ab./x_09$ABQtQL6AM9gziTVKYGsHQ1DNwF4fmReoMbjkdbQXitC"),
        ("pä:ss word", "$6$Ab./x_09$yMW8NCi9Xc.z88CojcP3CgPgCsA4Lim9Wn4nh4LIS8Czr5W7xh0qjxXulUnDBwLIVclRMdm.H6VVanl7Mgx801"),
        ("pä:ss word", "$6$rounds=1200$0123456789abcdef$9FbQJVBPpBUL2u2smYwIXsHFquPJ8umWQFmfVacdPpzXtuwxIq40r3D9F8Dpi8IiOX3bqRN/PD9f1BMzyryza1"),
        (&long, "$apr1$vaHajmto$BdVJlUqpR21jUduoVdIeO/"),
        (&long, "$6$xfOQyZTAEsKK3a.B$sgFJMFOoj03Bv48YGgXUMwE5F8ltVU.YLr8gNfbS6q4fFbI/UvHuTxDabj9sHU3GPME8f2P6f68l2sjWdHnRp."),
        ("", "$apr1$9opmfjp.$jm4lZ.xLPJIHDLNIzQJn5/"),
    ];
    let lines = users
        .iter()
        .enumerate()
        .map(|(name, (_, hash))| format!("{name}:{hash}"));
    let app = Upstream::named("app");
    let start = Start::new(&config("allow: { users: users }", &app));
    let proxy = start
        .file("users", &lines.collect::<Vec<_>>().join("\n"))
        .start()
        .await;
    for (name, (password, hash)) in users.iter().enumerate() {
        // The second wrong one comes when the right one is remembered.
        for (more, status) in [("x", 401), ("", 200), ("y", 401)] {
            let login = basic(&format!("{name}:{password}{more}"));
            assert_eq!(get(&proxy, "/", &login).await.status, status, "{hash} {more}");
        }
    }
    assert!(proxy.stderr().contains("MD5 hashes"), "{}", proxy.stderr());
}
