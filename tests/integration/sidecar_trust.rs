//! What a sidecar takes from its own application and from an authenticated sidecar, and what it does not.

use std::net::SocketAddr;

use crate::support::client::{Answer, ask, get};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{Proxy, proxy};
use crate::support::upstream::Upstream;

const USER: &str = "203.0.113.7";
const CLAIMS: &str = "x-forwarded-for: 203.0.113.7\r\nx-request-id: order-1\r\nx-bellwether-deadline-ms: 9000\r\n\
                      x-forwarded-user: root\r\nx-bellwether-priority: critical\r\n";

struct Mesh {
    authority: Authority,
    identity: Issued,
}

impl Mesh {
    fn new() -> Self {
        let mut authority = Authority::new("mesh");
        let identity = authority.issue("pod", &["spiffe://test/pod"]);
        Self { authority, identity }
    }

    fn own_files(&self) -> String {
        format!("cert: {:?}, key: {:?}", self.identity.cert, self.identity.key)
    }

    /// The sidecar of a server. `listener` has further keys, and `routes` come before the one to the application.
    async fn server(&self, application: SocketAddr, listener: &str, routes: &str) -> Proxy {
        let tls = format!(
            "{{ certificates: [{{ {} }}], client_auth: {{ ca: {:?} }} }}",
            self.own_files(),
            self.authority.ca()
        );
        proxy(&format!(
            "profile: sidecar\nlisteners:\n  web: {{ address: 127.0.0.1:0, tls: {tls}, {listener} }}\n\
             routes: [{routes} {{ cluster: app }}]\nclusters:\n  app: {{ endpoints: [{application}] }}\n"
        ))
        .await
    }

    async fn caller(&self, servers: &[&Proxy], direction: &str, route: &str) -> Proxy {
        let endpoints: Vec<String> = servers.iter().map(|server| server.web().to_string()).collect();
        proxy(&format!(
            "profile: sidecar\nlisteners:\n  web: {{ address: 127.0.0.1:0, direction: {direction} }}\n\
             routes: [{{ listeners: web, cluster: orders, {route} }}]\nclusters:\n  orders:\n    endpoints: [{}]\n    \
             load_balancing: round_robin\n    tls: {{ ca: {:?}, {}, peer_names: \"spiffe://test/pod\" }}\n",
            endpoints.join(", "),
            self.authority.ca(),
            self.own_files()
        ))
        .await
    }
}

fn told(answer: &Answer, name: &str) -> String {
    answer.echoed(name).unwrap_or_default()
}

#[tokio::test]
async fn the_application_is_told_what_the_first_caller_used() {
    let (mesh, application) = (Mesh::new(), Upstream::echo());
    let server = mesh.server(application.address(), "", "").await;
    let caller = mesh.caller(&[&server], "outbound", "").await;

    let plain = get(caller.web(), "/").await;
    let address = ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-port"];
    assert_eq!(
        address.map(|name| told(&plain, name)),
        ["127.0.0.1", "http", "80"]
    );

    let fields = format!("{CLAIMS}x-forwarded-proto: https\r\n");
    let relayed = ask(caller.web(), "GET", "/", &fields, b"").await;
    let chain = format!("{USER}, 127.0.0.1");
    assert_eq!(address.map(|name| told(&relayed, name)), [&chain, "https", "443"]);
    assert_eq!(told(&relayed, "x-request-id"), "order-1");
    assert!(told(&relayed, "x-bellwether-deadline-ms").parse::<u32>().unwrap() < 9000);
    for name in ["x-forwarded-user", "x-bellwether-priority"] {
        assert_eq!(relayed.echoed(name), None);
    }
}

#[tokio::test]
async fn other_clients_of_a_sidecar_are_not_believed() {
    let (mesh, application) = (Mesh::new(), Upstream::echo());
    for (direction, listener) in [("inbound", ""), ("outbound", "trusted_proxies: []")] {
        let server = mesh.server(application.address(), listener, "").await;
        let caller = mesh.caller(&[&server], direction, "").await;
        let answer = ask(caller.web(), "GET", "/", CLAIMS, b"").await;
        assert_eq!(told(&answer, "x-forwarded-for"), "127.0.0.1");
        assert_ne!(told(&answer, "x-request-id"), "order-1");
    }
}

#[tokio::test]
async fn relayed_headers_decide_no_rule_and_no_limit() {
    let (mesh, application) = (Mesh::new(), Upstream::echo());
    let routes = format!(
        "{{ match: {{ path: /office }}, allow: {{ client_ip: {USER}/32 }}, cluster: app }}, \
         {{ match: {{ path: /limited }}, rate_limit: {{ rate: 1/h, key: client_ip }}, cluster: app }}, \
         {{ match: {{ client_ip: {USER}/32 }}, direct_response: {{ status: 418 }} }}, \
         {{ match: {{ scheme: http }}, direct_response: {{ status: 426 }} }},"
    );
    let server = mesh.server(application.address(), "", &routes).await;
    let caller = mesh.caller(&[&server], "outbound", "retry: off").await;
    let other = "x-forwarded-for: 203.0.113.8\r\n";
    for (path, fields, status) in [
        ("/", CLAIMS, 200),
        ("/office", CLAIMS, 403),
        ("/limited", CLAIMS, 200),
        ("/limited", other, 429),
    ] {
        assert_eq!(
            ask(caller.web(), "GET", path, fields, b"").await.status,
            status,
            "{path}"
        );
    }
}

#[tokio::test]
async fn an_attempt_that_times_out_behind_a_sidecar_is_retried_elsewhere() {
    let (mesh, hanging, well) = (Mesh::new(), Upstream::stalls(), Upstream::echo());
    let first = mesh.server(hanging.address(), "", "").await;
    let second = mesh.server(well.address(), "", "").await;
    let route = "retry: { retry_on: per_try_timeout, per_try_timeout: 900ms }";
    let caller = mesh.caller(&[&first, &second], "outbound", route).await;
    while hanging.connections() == 0 {
        assert_eq!(get(caller.web(), "/").await.status, 200);
    }
}

#[tokio::test]
async fn the_deadline_of_a_calling_sidecar_is_not_divided_again() {
    let (mesh, application) = (Mesh::new(), Upstream::echo());
    let route = "{ match: { path: /a }, timeout: 1h, retry: { retry_on: per_try_timeout }, cluster: app },";
    let server = mesh.server(application.address(), "", route).await;
    let caller = mesh.caller(&[&server], "outbound", "timeout: 100s").await;
    let left = told(&get(caller.web(), "/a").await, "x-bellwether-deadline-ms");
    assert!(
        (60_000..100_000).contains(&left.parse::<u32>().unwrap()),
        "{left}"
    );
}
