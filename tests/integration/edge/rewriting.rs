//! Applications below a prefix, inherited header edits, and what a load balancer in front reports.

use std::net::SocketAddr;

use super::{config, get};
use crate::support::client::{Answer, ask};
use crate::support::pki::Authority;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

/// Redirects to the text of `x-to`, in which `HOST` stands for the host that it was asked for, and sets two cookies.
fn redirecting() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let field = |name| request.fields.get(name).unwrap_or_default();
            let location = field("x-to").replace("HOST", field("host"));
            let fields = format!(
                "location: {location}\r\nset-cookie: a=1; Path=/admin\r\nset-cookie: b=1; Path=/\r\n"
            );
            peer.answer(&request, 302, &fields, b"").await?;
        }
        Ok(())
    })
}

fn below(prefix: &str, rewrite: &str, listener: &str, service: SocketAddr) -> String {
    format!(
        "listeners: {{ web: {{ address: '127.0.0.1:0', {listener} }} }}\nroutes:\n  \
         - {{ match: {{ path_prefix: {prefix} }}, rewrite: {{ path_prefix: /, {rewrite} }}, cluster: app }}\n  \
         - {{ match: {{ path: /login }}, direct_response: {{ body: login }} }}\n\
         clusters: {{ app: {{ endpoints: ['{service}'] }} }}\n"
    )
}

fn location(answer: &Answer) -> &str {
    answer.fields.get("location").expect("a redirect")
}

#[tokio::test]
async fn redirects_and_cookies_stay_below_the_prefix() {
    let app = redirecting();
    let proxy = proxy(&below("/shop", "", "", app.address())).await;
    for (rewrite, cart, login, cookies) in [
        ("", "/shop/cart", "/login", ["/shop/admin", "/"]),
        (
            "responses: all",
            "/shop/cart",
            "/shop/login",
            ["/shop/admin", "/shop"],
        ),
        ("responses: off", "/cart", "/login", ["/admin", "/"]),
    ] {
        if !rewrite.is_empty() {
            proxy.reload(&below("/shop", rewrite, "", app.address())).await;
        }
        let answer = get(&proxy, "/shop/", "x-to: /cart\r\nx-forwarded-prefix: /forged\r\n").await;
        assert_eq!(app.last().fields.get("x-forwarded-prefix"), Some("/shop"));
        assert_eq!(location(&answer), cart);
        let expected = [
            format!("a=1; Path={}", cookies[0]),
            format!("b=1; Path={}", cookies[1]),
        ];
        assert_eq!(answer.fields.all("set-cookie"), expected);
        assert_eq!(location(&get(&proxy, "/shop/", "x-to: /login\r\n").await), login);
    }
}

#[tokio::test]
async fn the_host_of_an_endpoint_does_not_reach_clients() {
    let app = redirecting();
    let proxy = proxy(&below("/shop", "host: '{endpoint}'", "", app.address())).await;
    let answer = get(&proxy, "/shop/", "x-to: http://HOST/login?next=1\r\n").await;
    assert_eq!(location(&answer), "/shop/login?next=1");
    assert_eq!(
        location(&get(&proxy, "/shop", "x-to: cart\r\n").await),
        "/shop/cart"
    );
}

#[tokio::test]
async fn addresses_that_work_as_they_are_stay() {
    let app = redirecting();
    let others = "{ match: { path: /admin/refresh, method: POST }, cluster: app }\n  \
                  - { match: { path: /find, query: { v: '2' } }, cluster: app }\n  \
                  - { match: { scheme: https }, redirect: { port: 8443 } }\n  \
                  - { match: { scheme: https, method: PUT }, redirect: { path: /shop/ } }\n  \
                  - { match: { path: / }, redirect: { path: /shop/docs } }\n  \
                  - { match: { path_prefix: /files }, rewrite: { host: files.example }, cluster: app }\n  - { match: { path: /login }";
    let proxy =
        proxy(&below("/shop", "", "", app.address()).replace("{ match: { path: /login }", others)).await;
    for (asked, sent, expected) in [
        ("/shop/", "/find?v=2", "/find?v=2"),
        ("/shop/", "/outer/shop/cart", "/outer/shop/cart"),
        ("/shop/", "/./l%6Fgin;id=1", "/./l%6Fgin;id=1"),
        ("/shop/", "/cart", "/shop/cart"),
        ("/shop/out", "/", "/"),
        ("/files/a", "http://HOST/blobs/1", "http://files.example/blobs/1"),
        ("/files/a", "http://HOST/login", "http://files.example/login"),
        ("/files/a", "http://HOST/files/b", "/files/b"),
    ] {
        let answer = get(&proxy, asked, &format!("x-to: {sent}\r\n")).await;
        assert_eq!(location(&answer), expected);
        assert_eq!(answer.fields.all("set-cookie")[0], "a=1; Path=/admin");
    }
}

#[tokio::test]
async fn routes_that_the_client_cannot_reach_change_nothing() {
    let app = redirecting();
    let site = |before: &str, own: &str, after: &str| {
        format!(
            "listeners: {{ web: '127.0.0.1:0', internal: '127.0.0.1:0' }}\nroutes: [{before} {own}, {after}]\n\
             clusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
            app.address()
        )
    };
    let at_root =
        "{ match: { host: test.example, path_prefix: / }, rewrite: { path_prefix: /admin/ }, cluster: app }";
    let below = "{ match: { path_prefix: /shop }, rewrite: { path_prefix: / }, cluster: app }";
    let (root, prefixed) = (("/cart", "/"), ("/shop/admin/cart", "/shop/admin"));
    let proxy = proxy(&site("", at_root, "")).await;
    for (before, own, after, (target, cookie)) in [
        (
            "{ match: { host: blog.example }, cluster: app },",
            at_root,
            "",
            root,
        ),
        (
            "{ match: { headers: { host: blog.example } }, cluster: app },",
            at_root,
            "",
            root,
        ),
        ("{ listeners: internal, cluster: app },", at_root, "", root),
        ("", at_root, "{ cluster: app }", root),
        (
            "",
            below,
            "{ match: { host: test.example }, direct_response: { status: 404 } }, { cluster: app }",
            prefixed,
        ),
        // Requests with another method get past the 404, so the last route can be reached.
        (
            "",
            below,
            "{ match: { method: GET }, direct_response: { status: 404 } }, { cluster: app }",
            ("/admin/cart", "/admin"),
        ),
    ] {
        proxy.reload(&site(before, own, after)).await;
        let answer = get(&proxy, "/shop/", "x-to: /admin/cart\r\n").await;
        assert_eq!(location(&answer), target, "{before}{after}");
        let cookies = answer.fields.all("set-cookie");
        assert_eq!(cookies[0], format!("a=1; Path={cookie}"), "{before}{after}");
    }
}

#[tokio::test]
async fn a_redirect_to_https_is_judged_by_the_routes_of_the_tls_listener() {
    let app = redirecting();
    let mut authority = Authority::new("ca");
    let issued = authority.issue("shop", &["test.example"]);
    let (cert, key) = (issued.cert.display(), issued.key.display());
    let secure =
        format!("{{ address: '127.0.0.1:0', tls: {{ certificates: [{{ cert: {cert}, key: {key} }}] }} }}");
    let config = below("/shop", "", "", app.address())
        .replace(
            "{ match: { path: /login },",
            "{ match: { path: /login }, listeners: secure,",
        )
        .replace(
            "listeners: { web",
            &format!("listeners: {{ secure: {secure}, web"),
        );
    let proxy = proxy(&config).await;
    for (sent, expected) in [
        ("https://test.example/login", "https://test.example/login"),
        ("/login", "/shop/login"),
    ] {
        let answer = get(&proxy, "/shop/", &format!("x-to: {sent}\r\n")).await;
        assert_eq!(location(&answer), expected);
    }
}

#[tokio::test]
async fn two_proxies_each_add_their_prefix_once() {
    let app = redirecting();
    let inner = proxy(&below("/b", "", "trusted_proxies: 127.0.0.1", app.address())).await;
    let outer = proxy(&below("/a", "", "", inner.web())).await;
    for sent in ["/cart", "/a/b/cart"] {
        let answer = get(&outer, "/a/b/", &format!("x-to: {sent}\r\n")).await;
        assert_eq!(location(&answer), "/a/b/cart");
        assert_eq!(app.last().fields.get("x-forwarded-prefix"), Some("/a/b"));
    }
}

#[tokio::test]
async fn header_edits_of_all_levels_apply_together() {
    let app = Upstream::named("app");
    let own = "policy: api, request_headers: { set: { X-Tier: route } }, \
               response_headers: { remove: x-frame-options, add: { link: b } } }\n  \
               - { match: { path: /never }, cluster: app";
    let text = config(own, &app)
        .replace("name: edge,", "match: { path: /own },")
        .replace("path: /never }", "path: /off }, request_headers: off")
        + "defaults:\n  route:\n    request_headers: { remove: x-user, set: { x-real-ip: '{client_ip}', x-tier: default } }\n    \
           response_headers: { set: { x-frame-options: DENY, link: a } }\n\
           policies:\n  api: { request_headers: { set: { x-api: 'yes' } } }\n";
    let proxy = proxy(&text).await;
    for (path, sent, frames, links) in [
        (
            "/plain",
            [None, Some("127.0.0.1"), Some("default"), None],
            Some("DENY"),
            1,
        ),
        (
            "/own",
            [None, Some("127.0.0.1"), Some("route"), Some("yes")],
            None,
            2,
        ),
        ("/off", [Some("root"), None, None, None], Some("DENY"), 1),
    ] {
        let answer = get(&proxy, path, "x-user: root\r\n").await;
        let got = app.last();
        let names = ["x-user", "x-real-ip", "x-tier", "x-api"];
        assert_eq!(names.map(|name| got.fields.get(name)), sent, "{path}");
        assert_eq!(answer.fields.get("x-frame-options"), frames, "{path}");
        assert_eq!(answer.fields.all("link").len(), links, "{path}");
    }
}

#[tokio::test]
async fn an_inherited_remove_spares_the_verified_user() {
    let app =
        Upstream::sends("HTTP/1.1 200 OK\r\nx-user: ada\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    let text = config("allow: { forward_auth: { cluster: app, copy: x-user } }", &app);
    let service = Upstream::named("service");
    let text = text
        .replace("edge, cluster: app", "edge, cluster: service")
        .replace("- cluster: app", "- cluster: service")
        + &format!("  service: {{ endpoints: ['{}'] }}\n", service.address())
        + "defaults: { route: { request_headers: { remove: x-user } } }\n";
    let proxy = proxy(&text).await;
    for (path, user) in [("/", Some("ada")), ("/plain", None)] {
        assert_eq!(get(&proxy, path, "x-user: root\r\n").await.status, 200);
        assert_eq!(service.last().fields.get("x-user"), user);
    }
}

fn behind(trusted: &str, app: &Upstream) -> String {
    format!(
        "listeners:\n  web: {{ address: '127.0.0.1:0', trusted_proxies: {trusted}, client_ip_header: cf-connecting-ip }}\n\
         routes:\n  - {{ match: {{ scheme: http, path: /secure }}, redirect: {{ scheme: https }} }}\n  \
         - {{ cluster: app, request_headers: {{ set: {{ x-client: '{{client_ip}}' }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
        app.address()
    )
}

#[tokio::test]
async fn only_trusted_proxies_report_scheme_and_client() {
    let app = Upstream::named("app");
    let told = "x-forwarded-proto: https\r\ncf-connecting-ip: 192.0.2.7\r\nx-forwarded-for: 203.0.113.1\r\n";
    for (trusted, status, expected) in [
        (
            "127.0.0.1",
            200,
            [Some("192.0.2.7"), Some("192.0.2.7, 127.0.0.1"), Some("192.0.2.7")],
        ),
        ("10.0.0.1", 308, [Some("127.0.0.1"), Some("127.0.0.1"), None]),
    ] {
        let proxy = proxy(&behind(trusted, &app)).await;
        assert_eq!(get(&proxy, "/secure", "").await.status, 308);
        assert_eq!(get(&proxy, "/secure", told).await.status, status);
        assert_eq!(get(&proxy, "/", told).await.status, 200);
        let (got, names) = (app.last(), ["x-client", "x-forwarded-for", "cf-connecting-ip"]);
        assert_eq!(names.map(|name| got.fields.get(name)), expected);
    }
}

#[tokio::test]
async fn the_tag_of_a_compressed_read_works_in_conditions() {
    let app = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let tag = if request.target == "/weak" {
                "W/\"1\""
            } else {
                "\"1\""
            };
            let status = match (
                request.fields.get("if-match"),
                request.fields.get("if-none-match"),
            ) {
                (Some(wanted), _) if wanted != tag => 412,
                (_, Some(known)) if known.contains("\"1\"") => 304,
                _ => 200,
            };
            let fields = format!("content-type: text/plain\r\netag: {tag}\r\n");
            peer.answer(&request, status, &fields, &[b'a'; 2000]).await?;
        }
        Ok(())
    });
    let proxy = proxy(&config("compression: true", &app)).await;
    for (read, write) in [("/", "/"), ("/", "/plain"), ("/weak", "/weak")] {
        let answer = get(&proxy, read, "accept-encoding: gzip\r\n").await;
        assert_eq!(answer.fields.get("content-encoding"), Some("gzip"));
        let tag = answer.fields.get("etag").expect("a tag");
        let again = get(&proxy, read, &format!("if-none-match: \"0\", {tag}\r\n")).await;
        assert_eq!((again.status, again.fields.get("etag")), (304, Some(tag)));
        for (tag, status) in [(tag.to_owned(), 200), (tag.replace('1', "0"), 412)] {
            let saved = ask(proxy.web(), "PUT", write, &format!("if-match: {tag}\r\n"), b"").await;
            assert_eq!(saved.status, status, "{tag}");
        }
        // A range of the plain bytes would not continue the compressed ones.
        get(&proxy, read, &format!("range: bytes=9-\r\nif-range: {tag}\r\n")).await;
        assert_eq!(app.last().fields.get("if-range"), Some(tag));
    }
}

#[tokio::test]
async fn cookies_and_redirects_for_another_host_stay() {
    let app = Upstream::sends(
        "HTTP/1.1 302 Found\r\nlocation: http://id.test.example/admin\r\nconnection: close\r\ncontent-length: 0\r\n\
         set-cookie: a=1; Domain=test.example; Path=/admin\r\nset-cookie: b=1; Path=/admin\r\n\r\n",
    );
    let alone = below("/shop", "host: id.test.example", "", app.address());
    let proxy = proxy(&alone).await;
    let answer = get(&proxy, "/shop/", "").await;
    assert_eq!(location(&answer), "/shop/admin");
    let moved = "b=1; Path=/shop/admin";
    assert_eq!(
        answer.fields.all("set-cookie"),
        ["a=1; Domain=test.example; Path=/shop/admin", moved]
    );

    let site = "routes:\n  - { match: { host: id.test.example }, cluster: app }\n";
    proxy.reload(&alone.replace("routes:\n", site)).await;
    let answer = get(&proxy, "/shop/", "").await;
    assert_eq!(location(&answer), "http://id.test.example/admin");
    assert_eq!(
        answer.fields.all("set-cookie"),
        ["a=1; Domain=test.example; Path=/admin", moved]
    );
}
