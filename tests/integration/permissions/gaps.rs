//! A restriction that would leave its requests open is refused, and one that holds or fails closed is not.

use crate::commands::{run, text};
use crate::support::client::get;
use crate::support::pki::Authority;
use crate::support::proxy::{Start, proxy};
use crate::support::upstream::Upstream;

const WEB: &str = "listeners: { web: 127.0.0.1:0 }\n";
const CLUSTERS: &str = "clusters:\n  app: { endpoints: [127.0.0.1:9] }\n  twin: { endpoints: ['localhost:9'] }\n  \
                        other: { endpoints: [127.0.0.1:19] }\n";
const SITE: &str = "{ name: site, cluster: app }";
const ALLOW: &str = "allow: 10.0.0.0/8, cluster: app";
const RESTRICTIONS: [&str; 3] = [
    ALLOW,
    "direct_response: { status: 403 }",
    "rate_limit: { rate: 1/m, key: client_ip }, cluster: app",
];

/// What `check` says about these routes, and the codes of its errors.
fn check(start: &str, routes: &[&str]) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let config = format!("{start}{CLUSTERS}routes:\n  - {}\n", routes.join("\n  - "));
    std::fs::write(folder.path().join("bellwether.yaml"), &config).unwrap();
    let output = run(folder.path(), &["check", "bellwether.yaml"]);
    let said = text(&output.stdout) + &text(&output.stderr);
    let mut codes: Vec<&str> = said.split("error[").skip(1).map(|rest| &rest[..5]).collect();
    codes.dedup();
    assert_eq!(output.status.success(), codes.is_empty(), "{said}");
    (format!("{config}\n{said}"), codes.concat())
}

#[track_caller]
fn errors(start: &str, routes: &[&str], expected: &str) {
    let (said, codes) = check(start, routes);
    assert_eq!(codes, expected, "{said}");
}

fn route(conditions: &str, rest: &str) -> String {
    format!("{{ match: {{ {conditions} }}, {rest} }}")
}

#[test]
fn a_restriction_below_a_route_that_takes_its_requests_is_refused() {
    for (above, below) in [
        ("", "path_prefix: /admin"),
        ("path_prefix: /api", "path: /api/keys, method: POST"),
        ("path_prefix: /api", "path_prefix: [/admin, /api/keys]"),
        ("path_prefix: /api", "path_regex: '^/api/(keys|users)$'"),
        ("path_regex: '^/api/.*$'", "path_prefix: /api/keys"),
        ("host: '*.example'", "host: admin.example"),
        ("path_prefix: /api", "path_regex: '(?i)/api/admin.*'"),
        ("path_regex: '(?i)/api.*'", "path_prefix: /API/admin"),
        (r"path_regex: '^.*\.php$'", r"path_regex: '^.*/wp-config\.php$'"),
        ("scheme: http", "path_prefix: /admin"),
    ] {
        for restriction in RESTRICTIONS {
            let (open, closed) = (route(above, "cluster: twin"), route(below, restriction));
            errors(WEB, &[&open, &closed], "E0637");
            errors(WEB, &[&closed, &open], "");
        }
    }
    let admin = route("path_prefix: /admin", ALLOW);
    errors(WEB, &["{ cluster: app, allow: 0.0.0.0/0 }", &admin], "E0637");
    let files = "{ match: { path_prefix: /private }, files: ., allow: 10.0.0.0/8 }";
    errors(WEB, &["{ files: . }", files], "E0637");
}

#[test]
fn a_restriction_is_hidden_if_a_route_above_takes_it_on_each_listener() {
    let start = "listeners: { old: 127.0.0.1:8080, new: 127.0.0.1:8081 }\n";
    let (redirect, open) = (
        "{ listeners: old, redirect: { port: 8081 } }",
        "{ listeners: new, cluster: app }",
    );
    let admin = route("path_prefix: /admin", ALLOW);
    errors(start, &[redirect, open, &admin], "E0637");
    let (said, codes) = check(start, &[open, &admin]);
    assert!(codes.is_empty() && said.contains("warning[W0649]"), "{said}");
    let balanced = "listeners: { web: { address: 127.0.0.1:8080, trusted_proxies: 10.0.0.0/8 } }\n";
    let by_scheme = [
        route("scheme: http", "redirect: { scheme: https }"),
        route("scheme: https", "cluster: app"),
    ];
    errors(balanced, &[&by_scheme[0], &by_scheme[1], &admin], "E0637");
    errors(balanced, &[&by_scheme[0], &admin, &by_scheme[1]], "");
}

#[test]
fn an_inherited_allow_counts_against_a_route_that_turns_it_off() {
    let start = format!("{WEB}defaults: {{ route: {{ allow: 10.0.0.0/8 }} }}\n");
    let (open, flawed) = (
        "{ cluster: app, allow: off }",
        route("path_prefix: /admin/*", "cluster: app"),
    );
    errors(&start, &[&flawed, open], "E0637");
    errors(
        &start,
        &[open, &route("path_prefix: /admin", "cluster: app")],
        "E0637",
    );
    errors(
        &start,
        &[
            &flawed,
            &route("path_prefix: /admin/help", "cluster: app, allow: off"),
            SITE,
        ],
        "",
    );
}

#[test]
fn a_hidden_restriction_that_fails_closed_stays_a_warning() {
    let admin = route("path_prefix: /admin", ALLOW);
    for above in [
        "{ cluster: other }",
        "{ cluster: app, allow: 10.0.0.0/8 }",
        "{ cluster: app, allow: 10.1.0.0/16 }",
        "{ redirect: { scheme: https } }",
        "{ direct_response: { status: 503 } }",
    ] {
        let (said, codes) = check(WEB, &[above, &admin]);
        assert!(codes.is_empty() && said.contains("warning[W0501]"), "{said}");
    }
    errors(WEB, &[SITE, "{ direct_response: { status: 404 } }"], "");
    errors(
        WEB,
        &[
            &admin,
            &route("path_regex: '(?i)/admin(/.*)?'", RESTRICTIONS[1]),
            SITE,
        ],
        "",
    );
    errors(WEB, &[&route("path: /admin", "cluster: app"), &admin, SITE], "");
    errors(
        WEB,
        &[
            &route(r"path_regex: '/admin/.+\.css'", "cluster: app"),
            &admin,
            SITE,
        ],
        "",
    );
}

#[test]
fn a_condition_that_misses_what_it_means_is_refused_only_above_an_open_route() {
    for conditions in [
        "path_prefix: /admin/*",
        "path: [/admin, /admin/*]",
        "path: '/users/:id'",
        "path: '/users/<int:id>/keys'",
        "path_prefix: '/(admin|staff)'",
        "path_prefix: '/admin,/staff'",
        "path_prefix: /wp-",
        "path_regex: ^/admin",
        "path_regex: /admin/*",
        "path_regex: '^admin/.*$'",
        r"path_regex: '\.sql$'",
        r"path_regex: '^/a\?b=.*$'",
        "path_regex: '^/users/:id$'",
        "path_prefix: /admin, method: ANY",
        "headers: { user-agent: { regex: ^curl } }",
        "headers: { content-length: { regex: '^[0-9]{7,}$' } }",
        "query: { action: drop%20all }",
        "grpc: { service: a.B, method: '*' }",
    ] {
        for restriction in RESTRICTIONS {
            let flawed = route(conditions, restriction);
            errors(WEB, &[&flawed, SITE], "E0637");
            errors(WEB, &[&flawed, "{ direct_response: { status: 404 } }"], "");
        }
        let flawed = route(conditions, ALLOW);
        errors(WEB, &[&flawed, "{ cluster: other }"], "");
        errors(WEB, &[&flawed, &format!("{{ {ALLOW} }}")], "");
    }
    let dumps = route(r"path_regex: '\.sql$'", RESTRICTIONS[1]);
    let (said, codes) = check(WEB, &[&dumps, &route("path_prefix: /app", "cluster: app")]);
    assert!(codes == "E0637" && said.contains("`/app/x/x.sql`"), "{said}");
}

#[test]
fn a_condition_that_only_looks_wrong_is_accepted() {
    for conditions in [
        "path_prefix: [/admin, /admin/*]",
        "path_regex: '/admin(/|$)(.*)'",
        "path_regex: '(?i)^/admin/*.*'",
        r"path_regex: '^/admin(\?.*)?$'",
        r"path_regex: '.*/\.\./.*'",
        "headers: { transfer-encoding: chunked }",
        "query: { file: { contains: '%2e' } }",
    ] {
        errors(WEB, &[&route(conditions, RESTRICTIONS[1]), SITE], "");
    }
    let both = ["path_prefix: /admin/*", "path_prefix: /admin"].map(|own| route(own, ALLOW));
    errors(WEB, &[&both[0], &both[1], SITE], "");
    let of_one_host = route("host: a.example, path_prefix: /admin/*", ALLOW);
    errors(
        WEB,
        &[&of_one_host, &route("host: b.example", "cluster: app")],
        "",
    );
}

#[test]
fn a_rule_for_callers_that_cannot_work_is_refused() {
    let mesh = |rules: &str| {
        format!(
            "mesh: {{ mode: permissive, namespace: shop }}\nidentity: {{ spiffe: 'unix:/nowhere.sock' }}\n\
             listeners: {{ in: {{ address: ':15006', original_destination: true }} }}\ncaller_rules: [{rules}]\n"
        )
    };
    let rule = |path: &str, peers: &str| format!("{{ set: a, match: {{ path_prefix: {path} }}, {peers} }}");
    let (open, closed) = (
        rule("/api", ""),
        rule("/api/keys", "peers: 'spiffe://a/ns/b/sa/c'"),
    );
    for (rules, codes) in [
        (format!("{open}, {closed}"), "E0637"),
        (format!("{closed}, {open}"), ""),
        (closed.replace("/keys", "/*"), "E0637"),
    ] {
        errors(&mesh(&rules), &["{ timeout: 5s }"], codes);
    }
}

#[test]
fn a_route_that_any_client_can_choose_above_a_restriction_gets_a_warning() {
    let admin = route("path_prefix: /admin", ALLOW);
    for (above, is_warned) in [
        (route("host: beta.example", "cluster: app"), true),
        (route("headers: { x-canary: yes }", "cluster: other"), true),
        (route("method: GET", "cluster: app"), true),
        (route(r"path_regex: '.*\.php'", "cluster: app"), true),
        (route(r"path_regex: '/admin/.*\.css'", "cluster: app"), false),
        (route("host: blog.example", "cluster: other"), false),
        (route("host: beta.example", "cluster: app, allow: off"), false),
        (route("client_ip: 192.0.2.0/24", "cluster: app"), false),
        (
            route("path_prefix: /admin, method: OPTIONS", "cluster: app"),
            false,
        ),
    ] {
        let (said, codes) = check(WEB, &[&above, &admin, SITE]);
        assert_eq!(
            (&*codes, said.contains("warning[W0649]")),
            ("", is_warned),
            "{said}"
        );
    }
    let of_two_hosts = route("host: [a.example, b.example], path_prefix: /admin", ALLOW);
    let (said, _) = check(WEB, &[&route("host: a.example", "cluster: app"), &of_two_hosts]);
    assert!(said.contains("warning[W0649]"), "{said}");
}

#[test]
fn a_route_behind_a_guarded_listener_must_name_its_listeners() {
    let mut ca = Authority::new("ca");
    let own = ca.issue("shop", &["shop.example"]);
    let tls = format!(
        "tls: {{ certificates: [{{ cert: {}, key: {} }}]",
        own.cert.display(),
        own.key.display()
    );
    let auth = format!("client_auth: {{ ca: {} }}", ca.ca().display());
    let listeners = |plain: &str, guard: &str| {
        format!(
            "listeners:\n  http: {{ address: 127.0.0.1:8080, {plain} }}\n  https: {{ address: 127.0.0.1:8443, {guard} }}\n"
        )
    };
    let by_name = format!("{tls} }}, sni: [{{ names: shop.example, {auth} }}]");
    let by_source = format!("{tls} }}, accept_from: 192.0.2.0/24");
    let redirect = "{ match: { scheme: http }, redirect: { scheme: https } }";
    for guard in [&format!("{tls}, {auth} }}"), &by_name, &by_source] {
        let start = listeners("", guard);
        errors(&start, &[SITE], "E0638");
        errors(&start, &["{ cluster: app, listeners: https }"], "");
        errors(&start, &["{ cluster: app, listeners: [http, https] }"], "");
        errors(&start, &[&route("scheme: https", "cluster: app")], "");
        errors(
            &start,
            &["{ listeners: http, redirect: { scheme: https } }", SITE],
            "",
        );
        errors(&start, &[redirect, SITE], "");
        // A load balancer can report `https` on the plain listener.
        errors(
            &listeners("trusted_proxies: 10.0.0.0/8", guard),
            &[redirect, SITE],
            "E0638",
        );
    }
    errors(
        &listeners("", &by_name),
        &[&route("host: blog.example", "cluster: app")],
        "",
    );
    errors(
        &listeners("accept_from: 198.51.100.0/24", &by_source),
        &[SITE],
        "",
    );
    errors(&listeners("", &format!("{tls} }}")), &[SITE], "");
    errors(
        &listeners("accept_from: 192.0.0.0/8", &by_source),
        &[SITE],
        "E0638",
    );
    errors(
        &listeners("", &by_source),
        &["{ cluster: app, allow: 192.0.2.0/25 }"],
        "",
    );
    let (any, named) = (
        format!("{tls}, {auth} }}"),
        format!("{tls}, {} }}", auth.replace(" }", ", allowed_names: ada }")),
    );
    errors(&listeners(&any, &named), &[SITE], "E0638");
    errors(&listeners(&any, &any), &[SITE], "");
}

#[tokio::test]
async fn a_gap_stops_a_start_and_leaves_the_running_configuration_in_force() {
    let app = Upstream::named("app");
    let config = |routes: [&str; 2]| {
        format!(
            "{WEB}clusters: {{ app: {{ endpoints: [{}] }} }}\nroutes: [{}]\n",
            app.address(),
            routes.join(", ")
        )
    };
    let admin = format!("{{ name: admin, match: {{ path_prefix: /admin }}, {ALLOW} }}");
    let proxy = proxy(&config([&admin, SITE])).await;
    for routes in [[SITE, &admin], [&admin.replace("/admin", "/admin/*"), SITE]] {
        proxy.write(&config(routes));
        assert!(
            proxy
                .admin_post("/api/v1/reload", "{}")
                .await
                .text()
                .contains("E0637")
        );
        assert_eq!(get(proxy.web(), "/admin/users").await.status, 403);
        assert!(Start::new(&config(routes)).fail().await.stderr.contains("E0637"));
    }
}

#[test]
fn the_advice_for_several_values_keeps_them_all() {
    for (conditions, advice) in [
        ("path_prefix: /admin /staff", "path_prefix: [/admin, /staff]"),
        ("path_prefix: '/{admin,staff}'", "takes `/admin"),
        ("path: '/admin/*,/staff/*'", "several paths as a list"),
        ("method: 'GET,POST'", "method: [GET, POST]"),
        ("host: 'a.example, b.example'", "host: [a.example, b.example]"),
    ] {
        let (said, codes) = check(WEB, &[&route(conditions, ALLOW), SITE]);
        assert!(!codes.is_empty() && said.contains(advice), "{said}");
    }
}

#[test]
fn a_rule_about_empty_bodies_is_accepted() {
    let empty = route(
        "headers: { content-length: '0' }",
        "direct_response: { status: 400 }",
    );
    errors(WEB, &[&empty, SITE], "");
}

#[test]
fn a_route_for_acme_challenges_is_sent_to_the_open_listener() {
    let start =
        "listeners: { open: 127.0.0.1:8080, closed: { address: 127.0.0.1:8081, accept_from: 10.0.0.0/8 } }\n";
    for (path, advice) in [
        ("/.well-known/acme-challenge", "`listeners: open`"),
        ("/api", "`listeners: closed`"),
    ] {
        let (said, codes) = check(start, &[&route(&format!("path_prefix: {path}"), "cluster: app")]);
        assert!(codes == "E0638" && said.contains(advice), "{said}");
    }
}
