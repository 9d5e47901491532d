//! Logins that belong to a connection.

use crate::support::client::{Client, get};
use crate::support::h2::{H2, uri};
use crate::support::pki::Authority;
use crate::support::proxy::{proxy, proxy_over, to, with};
use crate::support::relay::{Version, over_both};
use crate::support::upstream::Upstream;
use crate::support::{eventually, tls};

/// Logs a connection in after `SCHEME hello` and `SCHEME NAME` on it, and then responds with that name.
fn mail_server() -> Upstream {
    Upstream::each(|mut peer| async move {
        let (mut is_challenged, mut user) = (false, None);
        while let Some(request) = peer.request().await? {
            match request
                .fields
                .get("authorization")
                .and_then(|value| value.split_once(' '))
            {
                Some((_, "hello")) => (is_challenged, user) = (true, None),
                Some((_, name)) if is_challenged => user = Some(name.to_owned()),
                _ => {}
            }
            let status = if user.is_some() { 200 } else { 401 };
            peer.answer(&request, status, "", user.as_deref().unwrap_or("").as_bytes())
                .await?;
        }
        Ok(())
    })
}

async fn log_in(client: &mut Client, scheme: &str, name: &str) {
    for (word, status) in [("hello", 401), (name, 200)] {
        let fields = format!("authorization: {scheme} {word}\r\n");
        assert_eq!(
            client.ask("GET", "/", &fields, b"").await.status,
            status,
            "{scheme} {word}"
        );
    }
}

const ONE_WORKER: &str = "runtime: { worker_threads: 1, overload: off, reload: { debounce: 50ms } }\n";

#[tokio::test]
async fn a_login_works_among_several_endpoints_and_stays_with_its_client() {
    let servers = [mail_server(), mail_server(), mail_server()];
    let config = with(
        "",
        "    load_balancing: round_robin\n",
        &servers.each_ref().map(Upstream::address),
    ) + ONE_WORKER;
    let proxy = proxy(&config).await;
    let mut users = Vec::new();
    for (scheme, name) in [("NTLM", "ada"), ("negotiate", "bob")] {
        let mut client = Client::connect(proxy.web()).await;
        log_in(&mut client, scheme, name).await;
        users.push((client, name));
    }
    for round in 0..6 {
        if round == 3 {
            proxy.reload(&format!("{config}# changed\n")).await;
        }
        for (client, name) in &mut users {
            assert_eq!(client.get("/").await.text(), *name);
            assert_eq!(get(proxy.web(), "/").await.status, 401);
        }
    }
}

#[tokio::test]
async fn a_login_at_a_login_service_stays_with_its_client() {
    let (login, app) = (mail_server(), Upstream::echo());
    let config = format!(
        "listeners: {{ web: '127.0.0.1:0' }}\nroutes: [{{ cluster: app, allow: {{ forward_auth: {{ cluster: login }} }} }}]\n\
         clusters:\n  app: {{ endpoints: ['{}'] }}\n  login: {{ endpoints: ['{}'] }}\n{ONE_WORKER}",
        app.address(),
        login.address()
    );
    let proxy = proxy(&config).await;
    let mut client = Client::connect(proxy.web()).await;
    log_in(&mut client, "NTLM", "ada").await;
    assert_eq!(get(proxy.web(), "/").await.status, 401);
    assert_eq!(client.get("/").await.status, 200);
}

over_both!(the_connection_with_a_login_ends_with_its_client);
async fn the_connection_with_a_login_ends_with_its_client(version: Version) {
    let server = mail_server();
    let proxy = proxy_over(version, &(to(&[server.address()]) + ONE_WORKER)).await;
    let mut client = H2::connect(proxy.streams()).await;
    for word in ["NTLM hello", "NTLM ada"] {
        let request = http::Request::get(uri("/")).header("authorization", word);
        client.ask(request.body(&b""[..]).unwrap()).await;
    }
    assert_eq!(client.get("/").await.text(), "ada");
    drop(client);
    eventually("the connection is closed", || server.open() == 0).await;
    // The control: with a scheme that belongs to the request, the connection is shared, and this server is deceived.
    log_in(&mut Client::connect(proxy.web()).await, "Other", "bob").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "bob");
}

#[tokio::test]
async fn clients_behind_a_trusted_proxy_do_not_share_a_login() {
    let server = mail_server();
    let listener = "{ address: 127.0.0.1:0, trusted_proxies: 127.0.0.1 }";
    let proxy = proxy(&to(&[server.address()]).replace("127.0.0.1:0", listener)).await;
    let mut front = Client::connect(proxy.web()).await;
    for (client, credentials, status) in [
        (1, "authorization: NTLM hello\r\n", 401),
        (1, "authorization: NTLM ada\r\n", 200),
        (2, "", 401),
        (1, "", 200),
    ] {
        let fields = format!("x-forwarded-for: 192.0.2.{client}\r\n{credentials}");
        assert_eq!(
            front.ask("GET", "/", &fields, b"").await.status,
            status,
            "{fields}"
        );
    }
}

#[tokio::test]
async fn a_login_uses_http_1_although_the_endpoint_prefers_http_2() {
    let (server, mut ca) = (mail_server(), Authority::new("ca"));
    let endpoint = tls::in_front_of(server.address(), &ca.issue("mail", &["127.0.0.1"]));
    let cluster = format!(
        "    tls: {{ ca: {} }}\n    connect_timeout: 20s\n",
        ca.ca().display()
    );
    let proxy = proxy(&with("", &cluster, &[endpoint.address()])).await;
    let mut client = Client::connect(proxy.web()).await;
    log_in(&mut client, "NTLM", "ada").await;
    assert_eq!(client.get("/").await.text(), "ada");
}

#[tokio::test]
async fn a_mirrored_login_leaves_no_connection_behind() {
    let (server, mirror) = (mail_server(), mail_server());
    let clusters = format!(
        "    connect_timeout: 20s\n  copy: {{ endpoints: ['{}'], connection_pool: {{ idle_timeout: 1h }} }}\n",
        mirror.address()
    );
    let proxy = proxy(&with(
        "    mirror: { cluster: copy }\n",
        &clusters,
        &[server.address()],
    ))
    .await;
    log_in(&mut Client::connect(proxy.web()).await, "NTLM", "ada").await;
    eventually("the copies have ended", || {
        mirror.requests() == 2 && mirror.open() == 0
    })
    .await;
}
