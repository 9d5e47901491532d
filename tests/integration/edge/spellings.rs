//! A route that restricts access or rate also covers another letter case, a trailing slash, a format suffix, and HEAD for GET.
//! `tests/spellings/try.py` checks the same rule against real frameworks.

use super::allow::{ADA, basic};
use super::get;
use crate::permissions::withdrawal::{echoes, lasting, tunnel};
use crate::support::client::{Client, ask, request};
use crate::support::eventually;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

/// Each condition matches `/teams/7/keys`.
const CONDITIONS: [&str; 3] = [
    "path: /teams/7/keys",
    "path_prefix: /teams/7/keys",
    "path_regex: '^/teams/[0-9]+/keys$'",
];
const SPELLINGS: [&str; 7] = [
    "/Teams/7/KEYS",
    "/teams/7/keys/",
    "/teams/7/keys.json",
    "/TEAMS/7/keys.tar.gz/",
    "/teams/7/keys%2ejson",
    "/teams/7/keys.json;x",
    "/teams%2F7/Keys",
];
const OTHER_PATHS: [&str; 4] = [
    "/teams/7/keys-guide",
    "/teams/7/keys.d/x",
    "/teams/7",
    "/teams/7.json",
];

fn config(routes: &[&str], app: &Upstream, other: &Upstream) -> String {
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - {}\nclusters:\n  app: {{ endpoints: [{app}] }}\n  \
         twin: {{ endpoints: [{app}] }}\n  other: {{ endpoints: [{}] }}\n",
        routes.join("\n  - "),
        other.address(),
        app = app.address(),
    )
}

/// A proxy with these routes. The clusters `app` and `twin` share a service that echoes, and `other` responds with its name.
/// The files `users` and `admins` have the same password, for `ada` and `bob` and for `ada` and `eve`.
async fn site(routes: &[&str]) -> (Proxy, [Upstream; 2]) {
    let (app, other) = (Upstream::echo(), Upstream::named("other"));
    let with_ada = |name: &str| format!("{ADA}\n{}\n", ADA.replacen("ada", name, 1));
    let start = Start::new(&config(routes, &app, &other))
        .file("users", &with_ada("bob"))
        .file("admins", &with_ada("eve"));
    (start.start().await, [app, other])
}

async fn assert_statuses(proxy: &Proxy, fields: &str, expected: &[(&str, u16)]) {
    for (request, status) in expected {
        let (method, target) = request.split_once(' ').unwrap_or(("GET", request));
        let answer = ask(proxy.web(), method, target, fields, b"").await;
        assert_eq!(answer.status, *status, "{request} {fields}");
    }
}

#[tokio::test]
async fn every_restriction_covers_every_spelling_and_nothing_else() {
    for condition in CONDITIONS {
        for (restriction, status) in [
            ("allow: 10.0.0.0/8, cluster: app", 403),
            ("allow: { users: users }, cluster: app", 401),
            ("direct_response: { status: 410 }", 410),
            (
                "rate_limit: { rate: 1/h, burst: 1, key: client_ip }, cluster: app",
                429,
            ),
            // The control: a route that restricts nothing matches only its own spelling.
            ("direct_response: { status: 204 }", 200),
        ] {
            let route = format!("{{ match: {{ {condition}, method: GET }}, {restriction} }}");
            let (proxy, _services) = site(&[&route, "{ cluster: app }"]).await;
            get(&proxy, "/teams/7/keys", "").await;
            // A prefix matches the trailing slash as it is spelled.
            let is_own_spelling =
                |path: &str| condition.starts_with("path_prefix") && path == "/teams/7/keys/";
            for path in SPELLINGS.into_iter().filter(|path| !is_own_spelling(path)) {
                assert_eq!(get(&proxy, path, "").await.status, status, "{route} {path}");
            }
            let by_method = [
                ("HEAD /teams/7/keys", status),
                ("HEAD /Teams/7/keys", status),
                ("POST /Teams/7/keys", 200),
            ];
            assert_statuses(&proxy, "", &by_method).await;
            assert_statuses(&proxy, "", &OTHER_PATHS.map(|path| (path, 200))).await;
        }
    }
}

#[tokio::test]
async fn the_right_password_is_served_in_every_spelling_by_the_restricting_route() {
    for condition in CONDITIONS {
        let route = format!(
            "{{ match: {{ {condition} }}, allow: {{ users: users }}, request_headers: {{ remove: authorization }}, cluster: app }}"
        );
        let (proxy, [app, _other]) = site(&[&route, "{ rate_limit: { rate: 1000/s }, cluster: app }"]).await;
        for path in SPELLINGS {
            assert_eq!(
                get(&proxy, path, &basic("ada:secret")).await.json()["target"],
                path
            );
            assert!(app.last().fields.get("authorization").is_none(), "{path}");
        }
    }
}

#[tokio::test]
async fn a_request_keeps_the_restrictions_of_the_route_that_it_matches_as_spelled() {
    let (proxy, _services) = site(&[
        "{ match: { path: [/login, /gone/login, /staff/login] }, rate_limit: { rate: 1000/s }, cluster: app }",
        "{ match: { path: /staff/admin }, allow: { users: admins }, cluster: app }",
        "{ match: { path_prefix: /gone }, direct_response: { status: 410 } }",
        "{ match: { path_prefix: /staff }, allow: { users: users }, cluster: app }",
        "{ rate_limit: { rate: 1/h, burst: 1 }, cluster: app }",
    ])
    .await;
    let anonymous = [
        ("/gone/Login", 410),
        ("/staff/login", 200),
        ("/staff/login.php", 401),
    ];
    assert_statuses(&proxy, "", &anonymous).await;
    assert_statuses(
        &proxy,
        "",
        &[("/Login", 200), ("/login.php", 429), ("/login", 200)],
    )
    .await;
    for (login, status) in [("ada:secret", 200), ("bob:secret", 401), ("eve:secret", 401)] {
        assert_statuses(&proxy, &basic(login), &[("/staff/admin.json", status)]).await;
    }
}

#[tokio::test]
async fn a_spelling_without_a_route_gets_none() {
    let (proxy, _services) =
        site(&["{ match: { path: /login }, rate_limit: { rate: 1000/s }, cluster: app }"]).await;
    assert_statuses(
        &proxy,
        "",
        &[("/login", 200), ("/login.bak", 404), ("/Login", 404)],
    )
    .await;
}

#[tokio::test]
async fn a_route_that_names_a_spelling_wins_but_a_wildcard_does_not() {
    let (proxy, _services) = site(&[
        "{ match: { path_prefix: /admin, method: GET }, allow: 10.0.0.0/8, cluster: app }",
        "{ match: { path: /admin.css }, cluster: app }",
        "{ match: { path_prefix: /Admin }, cluster: app }",
        "{ match: { path_prefix: /admin/ping, method: HEAD }, cluster: app }",
        r"{ match: { path_regex: '.*\.js' }, cluster: app }",
        "{ cluster: app }",
    ])
    .await;
    let named = [("/admin.css", 200), ("/Admin/1", 200), ("HEAD /admin/ping", 200)];
    assert_statuses(&proxy, "", &named).await;
    assert_statuses(
        &proxy,
        "",
        &[("/admin.js", 403), ("/ADMIN/1", 403), ("HEAD /admin/1", 403)],
    )
    .await;
}

#[tokio::test]
async fn a_restriction_covers_only_the_requests_for_its_service() {
    let (proxy, _services) = site(&[
        "{ match: { path_prefix: /admin, headers: { x-canary: '1' } }, cluster: other }",
        "{ match: { path_prefix: [/admin, /docs] }, allow: 10.0.0.0/8, cluster: app }",
        "{ match: { path_prefix: /metrics }, allow: 10.0.0.0/8, cluster: twin }",
        "{ match: { headers: { x-site: docs } }, cluster: other }",
        "{ cluster: app }",
    ])
    .await;
    assert_eq!(
        get(&proxy, "/docs.html", "x-site: docs\r\n").await.text(),
        "other"
    );
    assert_statuses(&proxy, "", &[("/docs.html", 403), ("/Metrics", 403)]).await;
    // The route for the canary would not take this spelling, so it cannot open it either.
    assert_statuses(&proxy, "x-canary: 1\r\n", &[("/admin", 200), ("/Admin", 403)]).await;
}

#[tokio::test]
async fn a_rewrite_gets_the_spelling_of_its_route_and_never_a_suffix() {
    let (proxy, _services) = site(&[
        "{ match: { path_prefix: /img }, rewrite: { path_prefix: /public }, allow: { users: users }, cluster: app }",
        "{ match: { path_regex: '^/u/[^/]+/keys$' }, rewrite: { regex: { pattern: '/u/(.+)/keys', substitution: '/keys/$1' } }, \
           allow: { users: users }, cluster: app }",
        "{ cluster: app }",
    ])
    .await;
    for (path, target) in [
        ("/IMG/Logo.png?a=B", "/public/Logo.png?a=B"),
        ("/U/Ada/Keys/", "/keys/Ada"),
        ("/img.zip", "/img.zip"),
    ] {
        assert_eq!(get(&proxy, path, "").await.status, 401, "{path}");
        assert_eq!(
            get(&proxy, path, &basic("ada:secret")).await.json()["target"],
            target
        );
    }
}

#[tokio::test]
async fn all_spellings_share_the_bucket_of_a_limit_by_path() {
    let limited =
        "{ match: { path: [/a, /b] }, rate_limit: { rate: 1/h, burst: 1, key: path }, cluster: app }";
    let (proxy, _services) = site(&[limited, "{ cluster: app }"]).await;
    assert_statuses(
        &proxy,
        "",
        &[("/a", 200), ("/A", 429), ("/a.1", 429), ("/B", 200), ("/b", 429)],
    )
    .await;
}

#[tokio::test]
async fn explain_names_the_route_that_covers_a_spelling() {
    let (proxy, _services) = site(&[
        "{ name: admin, match: { path: /admin }, allow: 10.0.0.0/8, cluster: app }",
        "{ name: metrics, match: { path: /metrics }, allow: 10.0.0.0/8, cluster: twin }",
        "{ name: site, cluster: app }",
    ])
    .await;
    for (path, route, note) in [
        (
            "/Admin.json",
            "admin",
            "counts as GET /admin, which route `admin` restricts",
        ),
        ("/metrics/", "site", "limits of route `metrics`"),
    ] {
        let question = format!(r#"{{"url":"http://a{path}"}}"#);
        let explained = proxy.admin_post("/api/v1/explain", &question).await.json();
        assert_eq!(explained["route"]["name"], route);
        assert!(explained["edge"].to_string().contains(note), "{explained}");
        assert!(explained["result"].to_string().contains("403"), "{explained}");
    }
}

#[tokio::test]
async fn a_tunnel_ends_when_a_route_that_only_covers_it_withdraws_the_permission() {
    let app = lasting();
    let config = |file: &str| {
        let admin = format!("{{ match: {{ path: /admin }}, allow: {{ users: {file} }}, cluster: twin }}");
        config(&[&admin, "{ cluster: app }"], &app, &app)
    };
    let both = format!("{ADA}\n{}\n", ADA.replacen("ada", "bob", 1));
    let start = Start::new(&config("both"))
        .file("both", &both)
        .file("only-ada", ADA);
    let proxy = start.start().await;
    let open = async |login| tunnel(Client::connect(proxy.web()).await, "/Admin", &basic(login)).await;
    let (mut ada, mut bob) = (open("ada:secret").await, open("bob:secret").await);
    proxy.reload(&config("only-ada")).await;
    bob.is_closed().await;
    echoes(&mut ada).await;
}

#[tokio::test]
async fn a_body_limit_covers_other_spellings() {
    // With a limit of its own, the second route keeps the requests that are spelled for it.
    for rest in ["{ cluster: app }", "{ cluster: app, max_in_flight: 100 }"] {
        let (proxy, _servers) = site(&[
            "{ match: { path: /upload }, cluster: app, max_body_size: 1KiB }",
            rest,
        ])
        .await;
        for (target, status) in [
            ("/upload", 413),
            ("/upload/", 413),
            ("/Upload.json", 413),
            ("/uploads", 200),
        ] {
            assert_eq!(
                ask(proxy.web(), "POST", target, "", &[0; 2000]).await.status,
                status,
                "{rest} {target}"
            );
            assert_eq!(
                ask(proxy.web(), "POST", target, "", &[0; 1000]).await.status,
                200,
                "{rest} {target}"
            );
        }
    }
}

#[tokio::test]
async fn a_concurrency_limit_covers_other_spellings() {
    for rest in ["{ cluster: app }", "{ cluster: app, max_in_flight: 100 }"] {
        let app = Upstream::stalls();
        let routes = [
            "{ match: { path: /upload }, cluster: app, max_in_flight: 1 }",
            rest,
        ];
        let proxy = Start::new(&config(&routes, &app, &app)).start().await;
        let mut first = Client::connect(proxy.web()).await;
        first.send(request("GET", "/upload/", "", b"")).await;
        eventually("the first request arrives", || app.requests() == 1).await;
        assert_statuses(&proxy, "", &[("/upload", 503), ("/Upload", 503)]).await;
    }
}
