//! Routes, access rules, login services and endpoints agree on the path and the host of a request.

use http::Request;

use super::{config, get};
use crate::support::h2::H2;
use crate::support::proxy::{Start, proxy, proxy_over};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;

fn routes(routes: &str, app: &Upstream) -> String {
    let endpoints = [app.address()];
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n{routes}\nclusters:\n  app: {{ endpoints: {endpoints:?} }}\n"
    )
}

over_both!(the_stricter_route_takes_a_path_with_several_readings);
async fn the_stricter_route_takes_a_path_with_several_readings(version: Version) {
    let app = Upstream::echo();
    let proxy = proxy_over(version, &routes(
        "  - { match: { path_prefix: [/admin, '/v1/db:drop', /v2/db%3Adrop] }, cluster: app, allow: 10.0.0.0/8 }
  - { match: { path: /staff }, cluster: app, allow: 127.0.0.1 }
  - { match: { path_regex: '/projects/[^/]+/uploads' }, cluster: app, max_body_size: 1GiB }
  - { cluster: app }",
        &app,
    ))
    .await;
    let mut modern = H2::connect(proxy.streams()).await;
    for target in [
        "/admin%2fusers",
        "/admin%5Cusers",
        "/%2Fadmin",
        "/admin%252Fusers",
        "/admin;x/users",
        "/;x/admin",
        "/admin%3Bx",
        "/v1/db%3Adrop",
        "/v2/db:drop",
    ] {
        get(&proxy, target, "").await.is_refusal(403, "denied");
        get(&proxy, &format!("http://test.example{target}"), "")
            .await
            .is_refusal(403, "denied");
        modern.get(target).await.is_refusal(403, "denied");
    }
    assert_eq!(app.requests(), 0);
    for target in [
        "/bucket/a%2Fb//c;d%3a%5C%2525",
        "/@scope%2fname",
        "/projects/group%2Fproject/uploads",
        "/staff;jsessionid=1",
        "/x%2Fadmin",
    ] {
        assert_eq!(get(&proxy, target, "").await.json()["target"], target);
        assert_eq!(modern.get(target).await.json()["target"], target);
    }
}

#[tokio::test]
async fn a_regex_takes_only_the_signs_that_it_names() {
    let app = Upstream::echo();
    let config = routes(
        r"  - { match: { path_regex: '.*\.css(;jsessionid=[0-9]+)?' }, cluster: app }
  - { match: { path_regex: '/users/[a-z0-9A-F%.]+' }, cluster: app }",
        &app,
    );
    let proxy = proxy(&config).await;
    for (target, status) in [
        ("/a.css;jsessionid=1", 200),
        ("/users/ada%40example.com", 200),
        ("/admin;.css", 400),
        ("/admin;.css;jsessionid=1", 400),
        ("/users/ada%2Fkeys", 400),
    ] {
        assert_eq!(get(&proxy, target, "").await.status, status, "{target}");
    }
}

#[tokio::test]
async fn a_closed_route_takes_what_lenient_services_read_alike() {
    let app = Upstream::echo();
    let conditions = [
        "method: DELETE",
        "grpc: { service: a.B, method: Drop }",
        "headers: { x-tenant: root }",
        "query: { debug_mode: '1' }",
    ];
    // The control: routes that close nothing keep their exact conditions.
    for (closing, status) in [(403, 403), (204, 200)] {
        let closed = conditions
            .map(|condition| {
                format!("  - {{ match: {{ {condition} }}, direct_response: {{ status: {closing} }} }}\n")
            })
            .concat();
        let config = format!(
            "listeners:\n  web: 127.0.0.1:0\nroutes:\n{closed}  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n",
            app.address()
        );
        let proxy = proxy(&config).await;
        for (method, target, fields) in [
            ("delete", "/", ""),
            ("POST", "/a.B/Drop", "content-type: text/plain\r\n"),
            ("GET", "/", "x_tenant: root\r\n"),
            ("GET", "/?debug.mode=1", ""),
        ] {
            let answer = crate::support::client::ask(proxy.web(), method, target, fields, b"").await;
            assert_eq!(answer.status, status, "{method} {target} {fields}");
        }
    }
}

#[tokio::test]
async fn neither_another_spelling_nor_an_empty_condition_opens_a_route_with_allow() {
    let app = Upstream::echo();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:
  - {{ match: {{ path: /report, query: {{ view_mode: public }} }}, allow: 127.0.0.1/32, cluster: app }}
  - {{ match: {{ path: /report }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path_prefix: /admin, host: [] }}, allow: 127.0.0.1/32, cluster: app }}
  - {{ match: {{ headers: {{ upgrade: websocket }} }}, allow: 10.0.0.0/8, cluster: app }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n",
        app.address()
    );
    let proxy = proxy(&config).await;
    for (target, fields, status) in [
        ("/report?view_mode=public", "", 200),
        ("/report?view.mode=public", "", 403),
        ("/report?+view_mode[]=public", "", 403),
        ("/admin/users", "", 403),
        ("/", "connection: upgrade\r\nupgrade: x, WebSocket\r\n", 403),
        ("/", "", 200),
    ] {
        assert_eq!(
            get(&proxy, target, fields).await.status,
            status,
            "{target} {fields}"
        );
    }
}

#[tokio::test]
async fn every_reading_of_method_header_and_query_meets_its_restrictions() {
    let (app, other) = (Upstream::echo(), Upstream::echo());
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:
  - {{ match: {{ path: /upload, method: POST }}, max_body_size: 1B, cluster: app }}
  - {{ match: {{ path: /apart, method: POST }}, max_body_size: 1B, cluster: other }}
  - {{ match: {{ headers: {{ x-role: admin }} }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ headers: {{ x-canary: '1' }} }}, allow: 127.0.0.1/32, cluster: other }}
  - {{ match: {{ query: {{ 'filter[deleted]': 'true' }} }}, direct_response: {{ status: 403 }} }}
  - {{ match: {{ query: {{ action: login }} }}, cluster: app }}
  - {{ match: {{ path_prefix: /admin }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path: /closed }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path: /gone }}, direct_response: {{ status: 410 }} }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n  other: {{ endpoints: [{}] }}\n",
        app.address(),
        other.address()
    );
    let proxy = proxy(&config).await;
    for (method, target, fields, status) in [
        ("post", "/upload", "", 413),
        ("post", "/apart", "", 400),
        ("put", "/upload", "", 200),
        ("PUT", "/", "x-role: user, admin\r\n", 403),
        ("PUT", "/", "x-role: user, administrator\r\n", 200),
        ("PUT", "/closed?action=login&action=login", "", 200),
        ("PUT", "/closed?action=login&action=delete", "", 403),
        ("PUT", "/closed?+action[]=delete&action=login", "", 403),
        ("PUT", "/gone?action=login&action=delete", "", 410),
        ("PUT", "/open?action=login&action=delete", "", 200),
        ("PUT", "/", "x_canary: 1\r\n", 200),
        ("PUT", "/admin%2Fusers", "x_canary: 1\r\n", 403),
        ("PUT", "/admin%2Fusers?action=login&action=x", "", 403),
        ("PUT", "/?filter[active]=true&filter=true", "", 200),
        ("PUT", "/?+filter[deleted]=true", "", 403),
        ("PUT", "/?filter[deleted]x=true", "", 403),
        ("PUT", "/?filter[deleted][0]=true", "", 403),
    ] {
        let answer = crate::support::client::ask(proxy.web(), method, target, fields, b"12").await;
        assert_eq!(answer.status, status, "{method} {target} {fields}");
    }
}

#[tokio::test]
async fn a_closed_path_is_closed_in_any_case() {
    let (app, other) = (Upstream::echo(), Upstream::echo());
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:
  - {{ match: {{ path_prefix: /admin/help }}, cluster: app }}
  - {{ match: {{ path_prefix: [/admin, /Manage, /twin] }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path_prefix: /cut }}, rewrite: {{ path_prefix: / }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path: /gone }}, direct_response: {{ status: 410 }} }}
  - {{ match: {{ path_prefix: /near }}, allow: 127.0.0.1/32, cluster: app }}
  - {{ match: {{ path_prefix: /apart }}, allow: 10.0.0.0/8, cluster: other }}
  - {{ match: {{ path_prefix: /Twin }}, cluster: app }}
  - {{ match: {{ path: [/metrics, /report/, /pair] }}, allow: 10.0.0.0/8, cluster: app }}
  - {{ match: {{ path: /pair/ }}, cluster: app }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n  other: {{ endpoints: [{}] }}\n",
        app.address(),
        other.address()
    );
    let proxy = proxy(&config).await;
    for (status, targets) in [
        (
            403,
            "/Admin /ADMIN/1 /%41dmin /Admin%2F1 /Admin;x/1 //Admin /manage/1 /TWIN /Cut/1",
        ),
        (403, "/metrics/ /Metrics/ /metrics// /metrics%2F /report /REPORT/"),
        (200, "/metrics/1 /metrics2 /pair/"),
        (410, "/Gone /gone/"),
        (
            200,
            "/Administrator /Admin/help /Gone/1 /Near /Apart /Twin/1 /x/Admin",
        ),
    ] {
        for target in targets.split(' ') {
            assert_eq!(get(&proxy, target, "").await.status, status, "{target}");
        }
    }
    // A URL parser would take `x` for a host.
    get(&proxy, "//x/Admin", "").await;
    assert_eq!(app.last().target, "/x/Admin");
}

#[tokio::test]
async fn inherited_restrictions_change_no_reading() {
    let (app, other) = (Upstream::echo(), Upstream::echo());
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\ndefaults: {{ route: {{ allow: 127.0.0.1/32, max_body_size: 1MiB }} }}\nroutes:
  - {{ match: {{ query: {{ debug_mode: '1' }} }}, direct_response: {{ status: 410 }} }}
  - {{ match: {{ query: {{ action: login }} }}, cluster: app }}
  - {{ match: {{ headers: {{ x-canary: '1' }} }}, cluster: other }}
  - {{ match: {{ path: /closed }}, direct_response: {{ status: 410 }} }}
  - {{ match: {{ path: /cart }}, rate_limit: {{ rate: 1000/s }}, cluster: app }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n  other: {{ endpoints: [{}] }}\n",
        app.address(),
        other.address()
    );
    let proxy = proxy(&config).await;
    for (target, fields, status) in [
        ("/?debug.mode=1", "", 410),
        ("/closed?action=login&action=delete", "x-canary: 1\r\n", 410),
        ("/closed?action=login", "x-canary: 1\r\n", 200),
        ("/cart;jsessionid=1", "", 200),
    ] {
        assert_eq!(get(&proxy, target, fields).await.status, status, "{target}");
    }
}

#[tokio::test]
async fn the_limits_in_force_decide_between_readings() {
    let (app, other) = (Upstream::echo(), Upstream::echo());
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\ndefaults: {{ route: {{ max_body_size: 1B }} }}\nroutes:
  - {{ match: {{ path_regex: '.*[.]zip' }}, max_body_size: off, cluster: app }}
  - {{ match: {{ path_regex: '/api/users/[a-zA-Z0-9.%]+' }}, cluster: other }}
  - {{ match: {{ query: {{ 'users[0].role': admin }} }}, direct_response: {{ status: 403 }} }}
  - {{ match: {{ path_prefix: /api }}, cluster: app }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n  other: {{ endpoints: [{}] }}\n",
        app.address(),
        other.address()
    );
    let proxy = proxy(&config).await;
    for (target, body, status) in [
        ("/a.zip", "12", 200),
        ("/len.jsp;.zip", "12", 413),
        ("/api/users/ada%40example.org", "1", 200),
        ("/?users[0].name=admin", "1", 200),
        ("/?users[0].role=admin", "1", 403),
    ] {
        let answer = crate::support::client::ask(proxy.web(), "PUT", target, "", body.as_bytes()).await;
        assert_eq!(answer.status, status, "{target}");
    }
}

#[tokio::test]
async fn a_shared_allow_leaves_grpc_web_to_its_own_route() {
    let gateway = Upstream::echo();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\ndefaults: {{ route: {{ allow: 127.0.0.1/32 }} }}\nroutes:
  - {{ match: {{ grpc: {{ service: a.B }} }}, redirect: {{ path: /native }} }}
  - cluster: app\nclusters:\n  app: {{ endpoints: [{}] }}\n",
        gateway.address()
    );
    let proxy = proxy(&config).await;
    for (kind, reaches_gateway) in [("grpc-web+proto", true), ("grpc", false)] {
        let fields = format!("content-type: application/{kind}\r\n");
        let answer = crate::support::client::ask(proxy.web(), "POST", "/a.B/Add", &fields, b"").await;
        assert_eq!(answer.text().contains("/a.B/Add"), reaches_gateway, "{answer:?}");
    }
}

#[tokio::test]
async fn an_extended_connect_meets_the_routes_for_upgrades() {
    let config = "listeners:\n  web: 127.0.0.1:0\nroutes:
  - { match: { headers: { upgrade: websocket } }, direct_response: { status: 410 } }
  - { direct_response: { status: 404 } }\n";
    let proxy = proxy(config).await;
    let mut client = crate::support::h2::H2::connect(proxy.web()).await;
    assert_eq!(client.get("/").await.status, 404);
    for (protocol, status) in [("websocket", 410), ("other", 404)] {
        let request = http::Request::connect(crate::support::h2::uri("/"))
            .extension(h2::ext::Protocol::from_static(protocol));
        assert_eq!(client.ask(request.body(&b""[..]).unwrap()).await.status, status);
    }
}

#[tokio::test]
async fn a_blank_secret_opens_no_route_and_a_filled_one_is_not_shown() {
    let app = Upstream::echo();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - {{ match: {{ path_prefix: '/hook/${{T}}' }}, cluster: app }}\n  \
         - {{ match: {{ headers: {{ x-key: {{ prefix: 'k-${{T}}' }} }} }}, cluster: app }}\nclusters:\n  app: {{ endpoints: [{}] }}\n",
        app.address()
    );
    for (secret, status) in [("", 404), ("Zq7hT//Zq9Kp", 200)] {
        let proxy = crate::support::proxy::Start::new(&config)
            .variable("T", secret)
            .start()
            .await;
        assert_eq!(get(&proxy, &format!("/hook/{secret}"), "").await.status, status);
        assert_eq!(
            get(&proxy, "/", &format!("x-key: k-{secret}\r\n")).await.status,
            status
        );
        assert!(!proxy.admin_get("/api/v1/routes").await.text().contains("Zq9Kp"));
    }
}

#[tokio::test]
async fn a_secret_in_a_closed_path_is_shown_in_no_spelling() {
    let config = "listeners:\n  web: 127.0.0.1:0\nroutes:
  - { match: { path: '/hook/${T}' }, allow: 127.0.0.1/32, direct_response: { status: 200 } }\n";
    for secret in ["Zq%2Fa", "ZqAb%2FZqcd%3D", "Zq50%offZqcd", "Zq%41b%3aZqcd"] {
        let start = crate::support::proxy::Start::new(config).variable("T", secret);
        let proxy = start.start().await;
        assert!(
            !proxy
                .admin_get("/api/v1/overview")
                .await
                .text()
                .contains("/hook/Zq")
        );
        // The origin of a route names a temporary folder, whose random name may contain any two letters.
        let routes = proxy.admin_get("/api/v1/routes").await.text();
        let shown: String = routes
            .lines()
            .filter(|line| !line.contains("\"origin\""))
            .collect();
        assert!(shown.contains("/hook/") && !shown.contains("Zq"), "{routes}");
    }
}

#[tokio::test]
async fn a_path_that_could_leave_its_route_is_refused_with_the_cause() {
    let app = Upstream::echo();
    let config = routes(
        r"  - { match: { path_regex: '.*\.css' }, cluster: app }
  - { match: { path_prefix: '/a%2Fb' }, cluster: app }
  - { match: { path_regex: '/@[a-z]+%2[Ff][a-z]+' }, cluster: app }
  - match: { path_regex: '/img-.*' }
    rewrite: { regex: { pattern: '/img-(.*)', substitution: '/public/$1.png?of=$1' } }
    cluster: app",
        &app,
    );
    let proxy = proxy(&config).await;
    for (target, cause) in [
        ("/admin;.css", "the path of another route"),
        ("/img-../admin", "the rewritten path would have a dot segment"),
        ("/a/..%2Fb.css", "hides a dot segment"),
    ] {
        let answer = get(&proxy, target, "").await;
        answer.is_refusal(400, "client_protocol");
        assert!(answer.text().contains(cause), "{answer:?}");
        let line = proxy.logged(|line| line["path"] == target).await;
        assert!(
            line["cause"]
                .as_str()
                .is_some_and(|logged| logged.contains(cause)),
            "{line}"
        );
    }
    assert_eq!(app.requests(), 0);
    for (target, seen) in [
        ("/a%2Fb/c%3Ad", "/a%2Fb/c%3Ad"),
        ("/@scope%2fname", "/@scope%2fname"),
        (
            "/img-a;b&c=d+%20",
            "/public/a%3Bb&c=d+%20.png?of=a%3Bb%26c%3Dd%2B%20",
        ),
    ] {
        assert_eq!(get(&proxy, target, "").await.json()["target"], seen);
    }
    let test = "tests: [{ request: 'GET http://a/admin;.css', expect: { cluster: app } }]\n";
    let stderr = Start::new(&(config + test)).fail().await.stderr;
    assert!(stderr.contains("the request is refused with 400"), "{stderr}");
}

/// A login service that refuses `/admin` and the host `admin.example`, by comparing text.
pub(super) fn closes_admin() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let uri = request.fields.get("x-forwarded-uri").unwrap_or_default();
            let is_closed = uri.starts_with("/admin/")
                || uri.starts_with("/v1/db:drop")
                || request.fields.get("x-forwarded-host") == Some("admin.example");
            peer.answer(&request, if is_closed { 403 } else { 200 }, "", b"")
                .await?;
        }
        Ok(())
    })
}

#[tokio::test]
async fn the_login_service_approves_every_reading() {
    let (app, login) = (Upstream::echo(), closes_admin());
    let clusters = format!("  login: {{ endpoints: [{}] }}\n", login.address());
    let proxy = proxy(&(config("allow: { forward_auth: { cluster: login } }", &app) + &clusters)).await;
    for target in ["//public/admin/users", "/admin%2Fusers", "/admin;x/users"] {
        assert_eq!(get(&proxy, target, "").await.status, 403, "{target}");
    }
    assert_eq!(get(&proxy, "/", "host: ADMIN.example.\r\n").await.status, 403);
    let many = get(&proxy, "/a;b/%3Bc/%3A%2F%2F%5C%2541//d", "").await;
    assert!(many.text().contains("too many readings"), "{many:?}");
    assert_eq!(app.requests(), 0);
    for (target, questions) in [("/a%20b", 1), ("/group%2Fproject", 2), ("/bucket//key", 2)] {
        let before = login.requests();
        assert_eq!(get(&proxy, target, "").await.json()["target"], target);
        assert_eq!(login.requests() - before, questions, "{target}");
    }
}

over_both!(a_host_that_is_too_long_for_routes_is_refused_over_both_protocols);
async fn a_host_that_is_too_long_for_routes_is_refused_over_both_protocols(version: Version) {
    let app = Upstream::echo();
    let closed =
        "  - { match: { host: '*.internal' }, cluster: app, allow: 10.0.0.0/8 }\n  - { cluster: app }";
    let proxy = proxy_over(version, &routes(closed, &app)).await;
    let mut modern = H2::connect(proxy.streams()).await;
    for (length, status) in [(255, 403), (256, 400)] {
        let host = format!("{:a>length$}", ".internal");
        assert_eq!(
            get(&proxy, "/", &format!("host: {host}\r\n")).await.status,
            status
        );
        let request = Request::get(format!("http://{host}/")).body(&b""[..]);
        assert_eq!(modern.ask(request.expect("a request")).await.status, status);
    }
    assert_eq!(app.requests(), 0);
}
