//! Which routes apply to captured connections that are passed on as bytes. `capture.rs` has this with the kernel.

use bellwether_config::read_bytes;
use bellwether_route::ConnectionFacts;
use bellwether_snapshot::compile::dry_run;

use super::{BILLING, WEB};

/// Whether billing, web and a client without a certificate may connect to port 5432.
fn admitted(routes: &str) -> [bool; 3] {
    let routes = routes
        .replace("BILLING", &format!("'{BILLING}'"))
        .replace("APP", "cluster: app")
        .replace("DENY", "direct_response: { status: 403 }");
    let text = format!(
        "listeners: {{ in: {{ address: ':15006', original_destination: {{ unrouted: pass, other_ports: pass }} }} }}\n\
         clusters: {{ app: {{ endpoints: [127.0.0.1:1] }} }}\nroutes: [{routes}]\n"
    );
    let document = read_bytes("test", text.as_bytes()).unwrap();
    let compiled = dry_run(&document, &mut document.diagnostics.clone()).unwrap();
    [Some(BILLING), Some(WEB), None].map(|peer| {
        let connection = ConnectionFacts {
            peer: peer.map(Into::into),
            port: Some(5432),
        };
        compiled.snapshot.listeners[0]
            .refuses_bytes(&connection, [10, 0, 0, 1].into())
            .is_none()
    })
}

#[test]
fn a_connection_must_satisfy_every_route_that_one_of_its_requests_could_take() {
    const ALL: [bool; 3] = [true; 3];
    const ONE: [bool; 3] = [true, false, false];
    const NONE: [bool; 3] = [false; 3];
    for (routes, expected) in [
        ("{ match: { port: 5432 }, allow: { peers: BILLING }, APP }", ONE),
        ("{ match: { port: 8080 }, allow: { peers: BILLING }, APP }", ALL),
        (
            "{ match: { client_ip: 192.0.2.0/24 }, allow: { peers: BILLING }, APP }",
            ALL,
        ),
        (
            "{ match: { path: /refund }, allow: { peers: BILLING }, APP }",
            ONE,
        ),
        (
            "{ match: { path: /open }, APP }, { allow: { peers: BILLING }, APP }",
            ONE,
        ),
        (
            "{ match: { port: 5432 }, APP }, { allow: { peers: BILLING }, APP }",
            ALL,
        ),
        ("{ allow: [{ peers: BILLING }, 10.0.0.0/8], APP }", ALL),
        (
            "{ allow: { peers: BILLING, forward_auth: { cluster: app } }, APP }",
            NONE,
        ),
        ("{ match: { method: [] }, allow: { peers: BILLING }, APP }", NONE),
        ("{ match: { port: 5432 }, allow: 192.0.2.0/24, APP }", NONE),
        ("{ match: { peer: BILLING }, DENY }", [false, true, true]),
        (
            "{ match: { peer: BILLING }, DENY }, { match: { path: /a }, DENY }",
            [false, true, true],
        ),
        ("{ match: { peer: BILLING }, APP }, { DENY }", ONE),
        (
            "{ match: { peer: BILLING, path: /a }, APP }, { match: { path: /a }, DENY }",
            ONE,
        ),
        ("{ match: { peer: BILLING, path: /a }, APP }, { DENY }", NONE),
        ("{ match: { peer: BILLING, port: 8080 }, APP }, { DENY }", ALL),
        ("{ match: { path: /a }, DENY }, { allow: 192.0.2.0/24, APP }", ALL),
    ] {
        assert_eq!(admitted(routes), expected, "{routes}");
    }
}
