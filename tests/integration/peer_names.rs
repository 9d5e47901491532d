//! Servers that are verified by SPIFFE ID or name pattern, and identities in one file that is renewed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::support::client::get;
use crate::support::eventually;
use crate::support::load::Load;
use crate::support::pki::{Authority, Wanted};
use crate::support::proxy::{Start, proxy, with};
use crate::support::tls::in_front_of;
use crate::support::upstream::Upstream;

const PAYMENTS: &str = "spiffe://prod/ns/pay/sa/payments";
const SHOP: &str = "spiffe://prod/ns/shop/sa/web";
const PATTERNS: &str = "peer_names: ['spiffe://prod/ns/pay/sa/*', '*.pay.internal']";

/// A caller that makes a handshake for every request.
fn caller(server: SocketAddr, ca: &Path, more: &str) -> String {
    let cluster = format!(
        "    tls: {{ ca: {ca:?}, {more} }}\n    protocol: http1\n    connect_timeout: 20s\n    \
         connection_pool: {{ max_requests_per_connection: 1 }}\n"
    );
    with("    retry: off\n", &cluster, &[server])
}

#[tokio::test]
async fn a_server_with_an_allowed_name_is_called_and_is_refused_without_the_patterns() {
    let mut authority = Authority::new("mesh");
    let app = Upstream::named("payments");
    for name in [PAYMENTS, "one.pay.internal"] {
        let server = in_front_of(app.address(), &authority.issue("server", &[name]));
        let proxy = proxy(&caller(server.address(), authority.ca(), PATTERNS)).await;
        assert_eq!(get(proxy.web(), "/").await.text(), "payments");
        // The session of the first request must not be resumed under other rules.
        for other in ["", "peer_names: 'spiffe://prod/ns/bank/sa/*'"] {
            proxy
                .reload(&caller(server.address(), authority.ca(), other))
                .await;
            assert!(get(proxy.web(), "/").await.rejected().is_some());
        }
    }
    assert_eq!(app.requests(), 2);
}

#[tokio::test]
async fn a_server_needs_a_valid_chain_and_exactly_one_allowed_id() {
    let (mut authority, mut foreign) = (Authority::new("mesh"), Authority::new("foreign"));
    let expired = Wanted {
        names: &[PAYMENTS],
        expired: true,
    };
    let app = Upstream::named("payments");
    for (identity, logged) in [
        // Valid for the dialled address, which is not enough.
        (authority.issue("other", &[SHOP, "127.0.0.1"]), SHOP),
        (authority.issue("two", &[PAYMENTS, SHOP]), "more than one URI"),
        (authority.issue_as("old", expired), "expired"),
        (foreign.issue("foreign", &[PAYMENTS]), "name the authority"),
    ] {
        let server = in_front_of(app.address(), &identity);
        let proxy = proxy(&caller(server.address(), authority.ca(), PATTERNS)).await;
        assert!(get(proxy.web(), "/").await.rejected().is_some(), "{logged}");
        eventually(logged, || proxy.stderr().contains(logged)).await;
    }
    assert_eq!(app.connections(), 0);
}

#[tokio::test]
async fn patterns_that_verify_nothing_or_match_nothing_are_refused() {
    let (authority, server) = (Authority::new("mesh"), Upstream::refuses());
    for (written, advice) in [
        ("peer_names: []", "at least one"),
        ("peer_names: 'spiffe://prod'", "write the whole ID"),
        ("peer_names: 'SPIFFE://Prod/web'", "lower case"),
        ("peer_names: prod/ns/pay", "write a DNS name, or an ID"),
        ("peer_names: 'a.internal, b.internal'", "as a list"),
        (
            "peer_names: a, insecure_skip_verify: true",
            "is not verified with",
        ),
    ] {
        let ended = Start::new(&caller(server.address(), authority.ca(), written))
            .fail()
            .await;
        assert!(ended.stderr.contains(advice), "{}", ended.stderr);
    }
}

/// Replaces the file that holds a key and its certificate.
fn renew(authority: &mut Authority, file: &str, id: &str) -> PathBuf {
    let issued = authority.issue("next", &[id]);
    let both = [&issued.key, &issued.cert].map(|part| std::fs::read(part).expect("a file"));
    let file = authority.folder().join(file);
    std::fs::write(&issued.cert, both.concat()).expect("a writable folder");
    std::fs::rename(&issued.cert, &file).expect("a writable folder");
    file
}

#[tokio::test]
async fn one_file_with_key_and_chain_is_renewed_on_both_sides_without_a_failed_request() {
    let mut authority = Authority::new("mesh");
    let (ca, app) = (authority.ca().to_owned(), Upstream::named("payments"));
    let own = renew(&mut authority, "payments", PAYMENTS);
    let listener = format!(
        "web: {{ address: 127.0.0.1:0, tls: {{ certificates: [{{ cert: {own:?}, key: {own:?} }}], \
         client_auth: {{ ca: {ca:?}, allowed_names: '{SHOP}' }} }} }}"
    );
    let inbound = proxy(&with("", "", &[app.address()]).replace("web: 127.0.0.1:0", &listener)).await;
    let own = renew(&mut authority, "shop", SHOP);
    let outbound = proxy(&caller(
        inbound.web(),
        &ca,
        &format!("cert: {own:?}, key: {own:?}, {PATTERNS}"),
    ))
    .await;
    let reloaded = async |times: usize| {
        for proxy in [&inbound, &outbound] {
            eventually("a reload", || {
                proxy.stderr().matches("certificates reloaded").count() >= times
            })
            .await;
        }
    };
    let load = Load::post(outbound.web(), 1);
    for round in 1..=3 {
        renew(&mut authority, "payments", PAYMENTS);
        renew(&mut authority, "shop", SHOP);
        reloaded(round).await;
        load.more(5).await;
    }
    load.stop_without_failure().await;
    // Control: the new content is the one that is presented.
    renew(&mut authority, "payments", PAYMENTS);
    renew(&mut authority, "shop", "spiffe://prod/ns/shop/sa/other");
    reloaded(4).await;
    assert_ne!(get(outbound.web(), "/").await.status, 200);
}
