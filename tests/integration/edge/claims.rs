//! Claims as headers and as rules, and key sets from a file or behind a token.

use std::sync::Arc;

use aws_lc_rs::signature::KeyPair as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::jwt::{claims, encode, key, token};
use super::{config, get};
use crate::permissions::withdrawal::{echoes, lasting, tunnel};
use crate::support::client::{Client, ask};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

const FORGED: &str = "x-user: forged\r\nX_User: forged\r\nx.absent: forged\r\nx-absent: forged\r\n";

/// A set of these keys, each with its `kid`.
pub(crate) fn key_set(keys: &[(u8, Option<&str>)]) -> String {
    let keys = keys.iter().map(|(id, name)| {
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": name, "use": "", "x": encode(key(*id).public_key()) })
    });
    json!({ "keys": keys.collect::<Vec<_>>() }).to_string()
}

fn rule(more: &str) -> String {
    format!("{{ jwt: {{ jwks_file: keys.json, issuer: issuer, audience: shop, {more} }} }}")
}

async fn start(allow: &str, app: &Upstream) -> Proxy {
    let keys = key_set(&[(1, Some("1")), (2, Some("2"))]);
    Start::new(&config(&format!("allow: {allow}"), app))
        .file("keys.json", &keys)
        .start()
        .await
}

fn replace(proxy: &Proxy, name: &str, content: &str) {
    std::fs::write(proxy.folder().join("new"), content).unwrap();
    std::fs::rename(proxy.folder().join("new"), proxy.folder().join(name)).unwrap();
}

/// A token of the first key with further claims.
fn having(more: &Value) -> String {
    let mut all = claims();
    all.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    token(1, &all)
}

#[tokio::test]
async fn claims_become_headers_that_no_client_can_set() {
    let app = Upstream::named("app");
    let headers = "headers: { x-user: sub, x-absent: none, x-roles: /realm/roles, x-n: 'https://a.example/n', \
                   x-forwarded-user: name, x-realm: realm }";
    let proxy = start(&format!("[{}, 127.0.0.1]", rule(headers)), &app).await;
    let bearer = having(&json!({
        "realm": { "roles": ["a,b", 7, true] }, "https://a.example/n": 1.5, "name": " Zoë 5%\r\nx-admin: 1",
    }));
    let chunked = format!(
        "POST / HTTP/1.1\r\nhost: a\r\n{bearer}{FORGED}transfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n{FORGED}\r\n"
    );
    let mut client = Client::connect(proxy.web()).await;
    client.send(chunked).await;
    assert_eq!(client.answer().await.status, 200);
    let served = app.only();
    for (name, value) in [
        ("x-user", "ada"),
        ("x-roles", "a%2Cb,7,true"),
        ("x-n", "1.5"),
        ("x-forwarded-user", "%20Zo%C3%AB 5%25%0D%0Ax-admin: 1"),
        ("x-realm", r#"{"roles":["a,b",7,true]}"#),
    ] {
        assert_eq!(served.fields.all(name), [value]);
    }
    assert!(!format!("{served:?}").contains("forged"), "{served:?}");
    assert_eq!(get(&proxy, "/", FORGED).await.status, 200);
    assert!(
        !app.last().json().contains("forged"),
        "another entry has admitted it"
    );
    ask(proxy.web(), "GET", "/plain", FORGED, b"").await;
    assert!(
        !app.last().json().contains("forged"),
        "an open route leads to the same cluster"
    );
}

#[tokio::test]
async fn a_valid_token_without_the_required_claims_gets_403() {
    let app = Upstream::named("app");
    let required = "require: { scope: { all_of: [read, write] }, /realm/roles: { any_of: [admin, ops] }, verified: true }";
    let other_issuer = "{ jwt: { jwks_file: keys.json, issuer: other, audience: shop } }";
    let proxy = start(&format!("[{other_issuer}, {}]", rule(required)), &app).await;
    let enough =
        json!({ "scope": "write mail read", "realm": { "roles": ["dev", "ops"] }, "verified": true });
    assert_eq!(get(&proxy, "/", &having(&enough)).await.status, 200);
    for (name, value) in [
        ("scope", json!("read")),
        ("scope", json!("read:all write")),
        ("realm", json!({ "roles": "dev ops" })),
        ("realm", json!({ "roles": [] })),
        ("verified", json!(false)),
        ("verified", Value::Null),
    ] {
        let mut lacking = enough.clone();
        lacking[name] = value;
        let answer = get(&proxy, "/", &having(&lacking)).await;
        answer.is_refusal(403, "denied");
        assert!(answer.text().contains(name), "{answer:?}");
        assert!(
            answer
                .fields
                .get("www-authenticate")
                .unwrap()
                .contains("insufficient_scope")
        );
    }
    get(&proxy, "/", &token(3, &claims()))
        .await
        .is_refusal(401, "unauthenticated");
    assert_eq!(app.requests(), 1);
    proxy
        .logged(|line| line.to_string().contains("the token has no claim `verified`"))
        .await;
}

#[tokio::test]
async fn an_optional_audience_admits_no_token_for_others() {
    let app = Upstream::named("app");
    for (is_optional, without) in [(true, 200), (false, 401)] {
        let proxy = start(&rule(&format!("audience_optional: {is_optional}")), &app).await;
        for (audience, status) in [
            (Value::Null, without),
            (json!("shop"), 200),
            (json!("other"), 401),
        ] {
            let answer = get(&proxy, "/", &having(&json!({ "aud": audience }))).await;
            assert_eq!(answer.status, status, "{is_optional} {audience}");
        }
    }
}

#[tokio::test]
async fn tunnels_end_with_their_claim_and_with_their_key() {
    let app = lasting();
    let proxy = start(&rule("require: {}"), &app).await;
    let open = async |bearer: &str| tunnel(Client::connect(proxy.web()).await, "/", bearer).await;
    let mut admin = claims();
    admin["groups"] = json!(["admin"]);
    let mut kept = open(&token(1, &admin)).await;
    let mut of_old_key = open(&token(2, &admin)).await;
    let mut no_admin = open(&token(1, &claims())).await;
    proxy
        .reload(&config(
            &format!("allow: {}", rule("require: { groups: admin }")),
            &app,
        ))
        .await;
    no_admin.is_closed().await;
    echoes(&mut of_old_key).await;
    replace(&proxy, "keys.json", &key_set(&[(1, Some("1")), (3, None)]));
    of_old_key.is_closed().await;
    echoes(&mut kept).await;
    for (id, status) in [(2, 401), (3, 200)] {
        assert_eq!(
            get(&proxy, "/", &token(id, &admin)).await.status,
            status,
            "key {id}"
        );
    }
    replace(&proxy, "keys.json", "");
    kept.is_closed().await;
    assert_eq!(get(&proxy, "/", &token(1, &admin)).await.status, 401);
}

#[tokio::test]
async fn keys_are_fetched_with_the_current_token_and_may_change_under_one_name() {
    let state = Arc::new(Mutex::new(("Bearer one", key_set(&[(2, Some("2"))]))));
    let shared = Arc::clone(&state);
    let issuer = Upstream::each(move |mut peer| {
        let (wanted, keys) = shared.lock().clone();
        async move {
            let Some(request) = peer.request().await? else {
                return Ok(());
            };
            let status = if request.fields.get("authorization") == Some(wanted) {
                200
            } else {
                401
            };
            peer.answer(&request, status, "", keys.as_bytes()).await
        }
    });
    let app = Upstream::named("app");
    let setting = format!(
        "allow: {{ jwt: {{ jwks: 'http://{}/', jwks_token_file: token, issuer: issuer, audience: shop }} }}",
        issuer.address()
    );
    let proxy = Start::new(&config(&setting, &app))
        .file("token", "one\n")
        .start()
        .await;
    let status = async |id| get(&proxy, "/", &token(id, &claims())).await.status;
    assert_eq!(status(2).await, 200);
    *state.lock() = ("Bearer two", key_set(&[(2, Some("1"))]));
    assert_eq!(status(1).await, 503);
    replace(&proxy, "token", "two");
    assert_eq!(
        status(1).await,
        401,
        "the name is known now, but stands for another key"
    );
    state.lock().1 = key_set(&[(1, Some("1"))]);
    eventually_async("the new key is used", || async { status(1).await == 200 }).await;
}
