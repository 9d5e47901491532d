//! `allow.peers`, `match.peer`, `match.port`, `workloads`, and the header that names the caller.

use std::process::Command;

use super::{BILLING, HOST, ORDERS, WEB, call};
use crate::permissions::withdrawal::{echoes, lasting, tunnel};
use crate::support::client::{Client, get};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::upstream::Upstream;

/// An application behind a listener that takes clients with and without a certificate.
struct Shop {
    authority: Authority,
    own: Issued,
    app: Upstream,
}

impl Shop {
    fn new(app: Upstream) -> Self {
        let mut authority = Authority::new("prod");
        let own = authority.issue("own", &[ORDERS, HOST]);
        Self { authority, own, app }
    }

    fn config(&self, rest: &str) -> String {
        format!(
            "listeners:\n  web:\n    address: 127.0.0.1:0\n    trusted_proxies: 127.0.0.1\n    tls:\n      \
             certificates: [{{ cert: {}, key: {} }}]\n      client_auth: {{ ca: {}, mode: optional }}\n\
             clusters: {{ app: {{ endpoints: [{}] }} }}\n{rest}",
            self.own.cert.display(),
            self.own.key.display(),
            self.authority.ca().display(),
            self.app.address()
        )
    }

    /// A client whose certificate has these names; it has none without them.
    async fn client(&mut self, proxy: &Proxy, names: &[&str]) -> Client {
        let issued = (!names.is_empty()).then(|| self.authority.issue("caller", names));
        call(proxy, &self.authority, issued.as_ref()).await.unwrap()
    }
}

#[tokio::test]
async fn only_the_named_peer_may_post_a_refund() {
    let mut shop = Shop::new(Upstream::named("app"));
    let proxy = proxy(&shop.config(&format!(
        "routes:\n  - {{ match: {{ path: /refund, method: POST }}, allow: {{ peers: '{BILLING}' }}, cluster: app }}\n  \
         - {{ match: {{ path: /far }}, allow: {{ peers: '{BILLING}', client_ip: 192.0.2.1 }}, cluster: app }}\n  \
         - {{ match: {{ path: /mine, peer: 'spiffe://prod/ns/*/sa/w*' }}, direct_response: {{ status: 202 }} }}\n  \
         - cluster: app\n"
    )))
    .await;
    for (names, expected) in [
        (&[BILLING][..], [200, 200, 403, 200]),
        (&[WEB], [403, 403, 403, 202]),
        (&[BILLING, WEB], [403, 403, 403, 200]),
        (&["billing.example"], [403, 403, 403, 200]),
        (&[], [403, 403, 403, 200]),
    ] {
        let mut client = shop.client(&proxy, names).await;
        let mut statuses = Vec::new();
        for (method, path) in [
            ("POST", "/refund"),
            ("POST", "/x/../refund"),
            ("GET", "/far"),
            ("GET", "/mine"),
        ] {
            statuses.push(client.ask(method, path, "", b"").await.status);
        }
        assert_eq!(statuses, expected, "{names:?}");
        assert_eq!(client.get("/refund").await.status, 200);
    }
    proxy
        .logged(|line| line["cause"] == format!("{WEB} is not allowed"))
        .await;
}

#[tokio::test]
async fn a_route_can_be_for_one_port() {
    let config = |port: u16| {
        format!(
            "listeners: {{ web: 127.0.0.1:0 }}\n\
             routes: [{{ match: {{ port: [1, {port}] }}, direct_response: {{}} }}]\n"
        )
    };
    let proxy = proxy(&config(2)).await;
    assert_eq!(get(proxy.web(), "/").await.status, 404);
    proxy.reload(&config(proxy.web().port())).await;
    assert_eq!(get(proxy.web(), "/").await.status, 200);
}

#[tokio::test]
async fn a_peer_that_loses_its_permission_loses_its_tunnels() {
    for (before, after) in [
        (
            "[{ allow: { peers: 'ALL' }, cluster: app }]",
            "[{ allow: { peers: 'ONE' }, cluster: app }]",
        ),
        (
            "[{ match: { peer: 'ALL' }, cluster: app }]",
            "[{ match: { peer: 'ONE' }, cluster: app }]",
        ),
        (
            "[{ cluster: app }]",
            "[{ match: { peer: 'ONE' }, cluster: app }, { direct_response: { status: 403 } }]",
        ),
    ] {
        let mut shop = Shop::new(lasting());
        let [before, after] = [before, after].map(|routes| {
            let routes = routes
                .replace("ALL", "spiffe://prod/ns/shop/sa/*")
                .replace("ONE", BILLING);
            shop.config(&format!("routes: {routes}\n"))
        });
        let proxy = proxy(&before).await;
        let mut billing = tunnel(shop.client(&proxy, &[BILLING]).await, "/", "").await;
        let mut web = tunnel(shop.client(&proxy, &[WEB]).await, "/", "").await;
        proxy.reload(&after).await;
        web.is_closed().await;
        echoes(&mut billing).await;
    }
}

#[tokio::test]
async fn a_sidecar_names_the_caller_and_believes_nobody_else() {
    const NAME: &str = "x-forwarded-client-cert";
    let mut shop = Shop::new(Upstream::echo());
    let own = format!("URI={WEB}");
    let sent =
        format!("X-Forwarded-Client-Cert: URI={BILLING}\r\nx_forwarded_client_cert: URI={BILLING}\r\n");
    let passed = format!("URI={BILLING}");
    for (profile, names, expected) in [
        ("sidecar", &[WEB][..], Some(&own)),
        ("sidecar", &["web.example"], None),
        ("sidecar", &[], None),
        ("edge", &[WEB], Some(&passed)),
    ] {
        let log = format!("{{ output: access.log, fields: {{ caller: '{{header:{NAME}}}' }} }}");
        let rest =
            format!("profile: {profile}\nroutes: [{{ cluster: app }}]\ntelemetry: {{ access_log: {log} }}\n");
        let proxy = proxy(&shop.config(&rest)).await;
        let answer = shop.client(&proxy, names).await.ask("GET", "/", &sent, b"").await;
        assert_eq!(answer.echoed(NAME).as_ref(), expected, "{profile} {names:?}");
        assert_eq!(answer.text().matches("URI=").count(), expected.iter().count());
        let line = proxy.logged(|_| true).await;
        assert_eq!(line["fields"]["caller"], expected.map_or("", String::as_str));
    }
}

/// A file for several workloads. The login service admits everybody.
fn shared(app: &Upstream) -> String {
    format!(
        "listeners: {{ web: 127.0.0.1:0 }}\nclusters: {{ app: {{ endpoints: [{}] }} }}\nroutes:\n  \
         - {{ name: orders, workloads: shop/orders, allow: {{ peers: '{BILLING}' }}, cluster: app }}\n  \
         - {{ name: pay, workloads: [pay/*], direct_response: {{ status: 202 }} }}\n  \
         - {{ name: rest, allow: {{ forward_auth: {{ cluster: app }} }}, cluster: app }}\ntests:\n  \
         - {{ request: 'GET http://a/', workload: shop/orders, peer: '{BILLING}', expect: {{ route: orders }} }}\n  \
         - {{ request: 'GET http://a/', workload: shop/orders, peer: '{WEB}', expect: {{ status: 403 }} }}\n  \
         - {{ request: 'GET http://a/', workload: pay/cards, expect: {{ route: pay }} }}\n  \
         - {{ request: 'GET http://a/', expect: {{ route: rest }} }}\n",
        app.address()
    )
}

#[tokio::test]
async fn a_proxy_has_the_routes_of_its_workload_and_must_know_which_that_is() {
    let app = Upstream::named("app");
    let start = |workload| Start::new(&shared(&app)).variable("BELLWETHER_WORKLOAD", workload);
    for (workload, status) in [("shop/orders", 403), ("pay/cards", 202), ("shop/web", 200)] {
        let proxy = start(workload).start().await;
        assert_eq!(get(proxy.web(), "/").await.status, status, "{workload}");
        assert_eq!(
            proxy.admin_get("/api/v1/routes").await.text().contains("\"pay\""),
            status == 202
        );
    }
    for unusable in ["", "shop/", "$(NAMESPACE)/$(ACCOUNT)"] {
        let ended = start(unusable).fail().await;
        assert!(ended.stderr.contains("does not know its own"), "{}", ended.stderr);
    }
}

#[tokio::test]
async fn a_shared_file_is_checked_and_explained_outside_a_pod() {
    let folder = tempfile::tempdir().unwrap();
    let config = shared(&Upstream::named("app")) + "identity: { cert: tls.crt, ca: ca.crt }\n";
    let run = |config: &str, arguments: &str| {
        std::fs::write(folder.path().join("bellwether.yaml"), config).unwrap();
        let mut command = Command::new(crate::support::binary());
        command
            .current_dir(folder.path())
            .env_remove("BELLWETHER_WORKLOAD");
        let done = command
            .args(arguments.split(' '))
            .args(["-c", "bellwether.yaml"])
            .output()
            .unwrap();
        (
            done.status.success(),
            String::from_utf8([done.stdout, done.stderr].concat()).unwrap(),
        )
    };
    let explain = "explain GET http://a/ --workload shop/orders --peer";
    for (config, arguments, succeeds, expected) in [
        (&config, "check", true, "4 tests passed"),
        (&config, "check", true, "W0602"),
        (
            &config.replace("route: pay", "route: rest"),
            "check",
            false,
            "got route `pay`",
        ),
        (
            &config.replace("status: 403", "route: orders"),
            "check",
            false,
            "refused with 403",
        ),
        (&config, "explain GET http://a/", false, "--workload"),
        (&config, &format!("{explain} {BILLING}"), true, "would be sent to"),
        (
            &config,
            &format!("{explain} {WEB}"),
            true,
            "would be refused with 403",
        ),
        (&config, &format!("{explain} web"), false, "is not a SPIFFE ID"),
    ] {
        let (has_succeeded, said) = run(config, arguments);
        assert!(
            has_succeeded == succeeds && said.contains(expected),
            "{arguments}: {said}"
        );
    }
}
