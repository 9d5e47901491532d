//! What holds for a whole host, redirects, limits, and what is reported.

use serde_json::json;

use super::{Edge, ingress, with_tls};

const OFFICE: (&str, &str) = ("allowlist-source-range", "192.0.2.0/24");

#[test]
fn regexes_tls_and_snippets_hold_for_the_host() {
    let exact = |mut ingress: serde_json::Value| {
        ingress["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = json!("Exact");
        ingress
    };
    let mut not_admitted = ingress("guest", "plain/x", &[("server-snippet", "return 418;")]);
    not_admitted["metadata"]["namespace"] = json!("other");
    let edge = Edge::start([
        ingress("api", "a/api(/|$)(.*)", &[("rewrite-target", "/$2$3")]),
        ingress("office", "a/api/internal/admin", &[OFFICE]),
        ingress("slash", "a/api/internal/files/", &[OFFICE]),
        exact(ingress("exact", "a/api/internal/keys", &[OFFICE])),
        with_tls(ingress("b1", "b/", &[("server-snippet", "deny 127.0.0.0/8;")])),
        ingress("b2", "b/second", &[]),
        ingress("c1", "c/", &[("server-snippet", "auth_basic on;")]),
        ingress("d", "d/", &[("rewrite-target", "/bucket$request_uri")]),
        ingress("c2", "c/second", &[]),
        ingress("plain", "plain/", &[]),
        ingress(
            "plain2",
            "plain/",
            &[("permanent-redirect", "https://new.example")],
        ),
        not_admitted,
    ]);
    edge.check("a/API/x", &[], &["get /x "]);
    edge.check("a/API/internal/admin", &[], &[" 403 "]);
    edge.check("a/API/internal/keys", &[], &[" 403 "]);
    edge.check("a/api/internal/files", &[], &[" 403 "]);
    edge.check("d/x?y", &[], &["get /bucket/x?y "]);
    edge.check("b/second", &[], &[" 308 "]);
    edge.check("https://b/second", &[], &[" 403 "]);
    edge.check("c/second", &[], &[" 500 ", "events of its ingress"]);
    assert!(
        !edge
            .ask("plain/", &[])
            .split_once("get / ")
            .expect("an echo")
            .1
            .contains("via:")
    );
    edge.assert_faults(&[
        "c2: Closed: `server-snippet`: that of Ingress default/c1",
        "plain2: PathConflict",
    ]);
}

#[test]
fn an_allowlist_that_cannot_work_blocks_its_paths() {
    let mut starred = ingress("starred", "b/admin/*", &[OFFICE]);
    starred["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = json!("ImplementationSpecific");
    let edge = Edge::start([
        ingress("api", "a/api(/|$)(.*)", &[("rewrite-target", "/$2")]),
        ingress("admin", "a/api/admin", &[OFFICE]),
        starred,
        ingress("site", "b/", &[]),
    ]);
    edge.check("a/api/admin", &[], &[" 500 "]);
    edge.check("a/api/orders", &[], &["get /orders "]);
    edge.check("b/admin/users", &[], &[" 500 "]);
    edge.check("b/orders", &[], &["get /orders "]);
    edge.assert_faults(&["admin: RestrictionCannotWork", "starred: RestrictionCannotWork"]);
}

#[test]
fn annotations_redirect() {
    let edge = Edge::start([
        with_tls(ingress(
            "a",
            "a/",
            &[("permanent-redirect", "https://new.example")],
        )),
        ingress(
            "b",
            "b/",
            &[
                ("temporal-redirect", "https://new.example$request_uri"),
                ("temporal-redirect-code", "307"),
            ],
        ),
        ingress(
            "c",
            "c/ui",
            &[("app-root", "/ui"), ("from-to-www-redirect", "true")],
        ),
        ingress("d", "d/old/(.*)", &[("rewrite-target", "https://new.example/$1")]),
    ]);
    edge.assert_faults(&[]);
    for (url, status, location) in [
        ("a/x?y", " 301 ", "https://new.example"),
        ("b/x?y", " 307 ", "https://new.example/x?y"),
        ("c/", " 302 ", "http://c.example.com/ui"),
        ("www.c/x?y", " 308 ", "http://c.example.com/x?y"),
        ("d/old/x?y", " 302 ", "https://new.example/x?y"),
    ] {
        edge.check(url, &[], &[status, &format!("location: {location}\r")]);
    }
}

#[test]
fn limits_and_buffers_apply_and_a_bad_value_is_left_out() {
    let [rate, burst] = [("limit-rpm", "1"), ("limit-burst-multiplier", "2")];
    let edge = Edge::start([
        ingress("a", "a/", &[rate, burst, ("limit-whitelist", "192.0.2.1")]),
        ingress("b", "b/", &[rate, burst, ("limit-whitelist", "127.0.0.1")]),
        ingress(
            "c",
            "c/",
            &[
                ("proxy-request-buffering", "on"),
                ("proxy-body-size", "1k"),
                ("proxy-read-timeout", "soon"),
                ("upstream-hash-by", "$remote_addr"),
                ("enable-access-log", "false"),
            ],
        ),
        ingress("d", "d/", &[("denylist-source-range", "127.0.0.2, ::1")]),
        ingress(
            "e",
            "e/",
            &[
                ("denylist-source-range", "127.0.0.1"),
                ("allowlist-source-range", "127.0.0.0/8"),
            ],
        ),
    ]);
    for status in [" 200 ", " 200 ", " 200 ", " 503 "] {
        edge.check("a/", &[], &[status]);
        edge.check("b/", &[], &[" 200 "]);
    }
    edge.check(
        "c/",
        &["-H", "transfer-encoding: chunked", "-d", "abc"],
        &[" 200 ", "!chunked"],
    );
    edge.check("c/", &["-d", &"x".repeat(1025)], &[" 413 "]);
    edge.check("d/", &[], &[" 200 "]);
    edge.check("e/", &[], &[" 403 "]);
    assert_eq!(
        edge.faults,
        "c: UnsupportedValue: left out: `proxy-read-timeout: soon` is not a value of nginx"
    );
}

#[test]
fn restrictions_of_other_controllers_close() {
    let names = [
        "traefik.ingress.kubernetes.io/router.middlewares",
        "haproxy.org/allow-list",
        "nginx.org/basic-auth-secret",
        "ingress.kubernetes.io/auth-type",
    ];
    let closed = (0..)
        .zip(names)
        .map(|(n, name)| ingress(&format!("c{n}"), &format!("c{n}/"), &[(name, "x")]));
    let open = ingress(
        "open",
        "open/",
        &[
            ("haproxy.org/timeout-server", "5s"),
            ("cert-manager.io/issuer", "x"),
        ],
    );
    let edge = Edge::start(closed.chain([open]));
    for n in 0..names.len() {
        edge.check(&format!("c{n}/"), &[], &[" 500 "]);
    }
    edge.check("open/", &[], &[" 200 "]);
    edge.assert_faults(&[&names[..], &["timeout-server"]].concat());
}
