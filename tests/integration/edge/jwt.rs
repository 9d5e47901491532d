//! `allow` with tokens. `tests/clients/edge.py` tries all algorithms with tokens of another library.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{config, get};
use crate::permissions::withdrawal::{echoes, lasting, tunnel};
use crate::support::client::Client;
use crate::support::proxy::proxy;
use crate::support::upstream::Upstream;

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

pub(crate) fn claims() -> Value {
    json!({ "iss": "issuer", "aud": ["other", "shop"], "sub": "ada", "exp": 9_000_000_000_u64 })
}

fn bearer<S: AsRef<[u8]>>(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> S) -> String {
    let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    format!(
        "authorization: Bearer {signed}.{}\r\n",
        encode(sign(signed.as_bytes()))
    )
}

pub(crate) fn token(id: u8, claims: &Value) -> String {
    bearer(
        &json!({ "alg": "EdDSA", "kid": id.to_string() }),
        claims,
        |text| key(id).sign(text),
    )
}

/// Publishes the keys in the list, and fails while it is empty. Also returns the setting of the route.
fn issuer(published: &Arc<Mutex<Vec<u8>>>) -> (Upstream, String) {
    let published = Arc::clone(published);
    let server = Upstream::each(move |mut peer| {
        let jwk = |id: &u8| json!({ "kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": encode(key(*id).public_key()) });
        let keys: Vec<_> = published.lock().iter().map(jwk).collect();
        async move {
            let Some(request) = peer.request().await? else {
                return Ok(());
            };
            let status = if keys.is_empty() { 500 } else { 200 };
            peer.answer(
                &request,
                status,
                "",
                json!({ "keys": keys }).to_string().as_bytes(),
            )
            .await
        }
    });
    let setting = format!(
        "allow: {{ jwt: {{ jwks: 'http://{}/keys', issuer: issuer, audience: shop }} }}",
        server.address()
    );
    (server, setting)
}

#[tokio::test]
async fn only_a_signed_and_current_token_for_this_audience_passes() {
    let app = Upstream::named("app");
    let (issuer, setting) = issuer(&Arc::new(Mutex::new(vec![1])));
    let proxy = proxy(&config(&setting, &app)).await;
    for _ in 0..2 {
        assert_eq!(get(&proxy, "/", &token(1, &claims())).await.status, 200);
    }
    assert_eq!(issuer.requests(), 1);
    let header = |algorithm| json!({ "alg": algorithm, "kid": "1" });
    let public = hmac::Key::new(hmac::HMAC_SHA256, key(1).public_key().as_ref());
    let mut wrong = vec![
        String::new(),
        "authorization: Bearer a.b.c\r\n".to_owned(),
        bearer(&header("none"), &claims(), |_| ""),
        bearer(&header("HS256"), &claims(), |text| hmac::sign(&public, text)),
        bearer(&header("EdDSA"), &claims(), |text| key(2).sign(text)),
        bearer(&header("EdDSA"), &json!([]), |text| key(1).sign(text)),
        bearer(
            &json!({ "alg": "EdDSA", "kid": "1", "crit": ["x"] }),
            &claims(),
            |text| key(1).sign(text),
        ),
    ];
    for (name, value) in [
        ("exp", json!(1_000_000_000)),
        ("exp", Value::Null),
        ("nbf", json!(8_000_000_000_u64)),
        ("iss", json!("other")),
        ("iss", Value::Null),
        ("aud", json!("other")),
        ("aud", Value::Null),
    ] {
        let mut claims = claims();
        claims[name] = value;
        wrong.push(token(1, &claims));
    }
    for fields in wrong {
        let answer = get(&proxy, "/", &fields).await;
        answer.is_refusal(401, "unauthenticated");
        assert!(
            answer
                .fields
                .get("www-authenticate")
                .unwrap()
                .starts_with("Bearer")
        );
    }
    assert_eq!(app.requests(), 2);
    proxy.logged(|line| line["fields"]["user"] == "ada").await;
}

#[tokio::test]
async fn keys_are_exchanged_without_a_refusal_and_outlast_their_source() {
    let (app, published) = (Upstream::named("app"), Arc::new(Mutex::new(vec![1, 2])));
    let (issuer, setting) = issuer(&published);
    let proxy = proxy(&config(&setting, &app)).await;
    let with_key = async |id| get(&proxy, "/", &token(id, &claims())).await;
    assert_eq!(with_key(1).await.status, 200);
    *published.lock() = vec![2, 3];
    let answers = join_all((0..20).map(|n| with_key(2 + n % 2))).await;
    assert!(answers.iter().all(|answer| answer.status == 200), "{answers:?}");
    assert_eq!(issuer.requests(), 2, "the requests share one fetch");
    with_key(1).await.is_refusal(401, "unauthenticated");
    published.lock().clear();
    proxy.reload(&config(&format!("{setting}, retry: 2"), &app)).await;
    with_key(4).await.is_refusal(503, "auth_unavailable");
    assert_eq!(with_key(3).await.status, 200);
}

#[tokio::test]
async fn keys_outlast_replacements_while_their_issuer_is_away() {
    let app = Upstream::named("app");
    let published = Arc::new(Mutex::new(vec![1]));
    let (_issuer, setting) = issuer(&published);
    let mut proxy = proxy(&config(&setting, &app)).await;
    assert_eq!(get(&proxy, "/", &token(1, &claims())).await.status, 200);
    published.lock().clear();
    get(&proxy, "/", &token(2, &claims()))
        .await
        .is_refusal(503, "auth_unavailable");
    (proxy, _) = proxy.replace().await;
    assert_eq!(get(&proxy, "/", &token(1, &claims())).await.status, 200);
    *published.lock() = vec![2];
    assert_eq!(get(&proxy, "/", &token(2, &claims())).await.status, 200);
    assert_eq!(get(&proxy, "/", &token(1, &claims())).await.status, 401);
}

#[tokio::test]
async fn a_key_verifies_only_what_its_issuer_has_marked_it_for() {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let marks = [
        ("alg", json!("ES256"), 200),
        ("key_ops", json!(["sign", "verify"]), 200),
        ("use", json!("sig"), 200),
        ("alg", json!("ECDH-ES"), 401),
        ("alg", json!("ES384"), 401),
        ("key_ops", json!(["deriveKey"]), 401),
        ("key_ops", json!([]), 401),
        ("use", json!("enc"), 401),
    ];
    let keys = marks.iter().enumerate().map(|(id, (name, value, _))| {
        json!({ "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y), "kid": id.to_string(), *name: value })
    });
    let keys = json!({ "keys": keys.collect::<Vec<_>>() }).to_string();
    let issuer = Upstream::sends_and_closes(format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{keys}",
        keys.len()
    ));
    let app = Upstream::named("app");
    let setting = format!(
        "allow: {{ jwt: {{ jwks: 'http://{}/', issuer: issuer, audience: shop }} }}",
        issuer.address()
    );
    let proxy = proxy(&config(&setting, &app)).await;
    for (id, (name, value, status)) in marks.iter().enumerate() {
        let header = json!({ "alg": "ES256", "kid": id.to_string() });
        let token = bearer(&header, &claims(), |text| {
            pair.sign(&SystemRandom::new(), text).unwrap()
        });
        assert_eq!(get(&proxy, "/", &token).await.status, *status, "{name}: {value}");
    }
}

#[tokio::test]
async fn a_token_for_another_purpose_does_not_admit() {
    let app = Upstream::named("app");
    let (_issuer, setting) = issuer(&Arc::new(Mutex::new(vec![1])));
    let proxy = proxy(&config(&setting, &app)).await;
    let status = async |claims: &Value, kind: &str| {
        let header = json!({ "alg": "EdDSA", "kid": "1", "typ": kind });
        get(&proxy, "/", &bearer(&header, claims, |text| key(1).sign(text)))
            .await
            .status
    };
    for (kind, expected) in [
        ("JWT", 200),
        ("application/AT+jwt", 200),
        ("logout+jwt", 401),
        ("", 401),
    ] {
        assert_eq!(status(&claims(), kind).await, expected, "{kind}");
    }
    let mut logout = claims();
    logout["events"] = json!({ "http://schemas.openid.net/event/backchannel-logout": {} });
    assert_eq!(status(&logout, "JWT").await, 401);
    proxy
        .reload(&config(
            &setting.replace("audience: shop", "audience: [shop, ''], types: own+jwt"),
            &app,
        ))
        .await;
    assert_eq!(
        (status(&claims(), "own+jwt").await, status(&claims(), "JWT").await),
        (200, 401)
    );
    let mut nameless = claims();
    nameless["aud"] = json!("");
    assert_eq!(status(&nameless, "own+jwt").await, 401);
}

#[tokio::test]
async fn a_tunnel_ends_when_its_token_expires() {
    let app = lasting();
    let (_issuer, setting) = issuer(&Arc::new(Mutex::new(vec![1])));
    let proxy = proxy(&config(&setting, &app)).await;
    let open =
        async |claims: &Value| tunnel(Client::connect(proxy.web()).await, "/", &token(1, claims)).await;
    let mut kept = open(&claims()).await;
    let mut expiring = claims();
    // Ten of the thirty seconds by which clocks may differ are left.
    expiring["exp"] = json!(UNIX_EPOCH.elapsed().unwrap().as_secs() - 20);
    open(&expiring).await.is_closed().await;
    echoes(&mut kept).await;
}

#[tokio::test]
async fn an_rsa_key_without_an_algorithm_verifies_all_those_of_rsa() {
    use aws_lc_rs::rsa::{KeyPair, KeySize};
    use aws_lc_rs::signature::{RSA_PKCS1_SHA512, RSA_PSS_SHA256};

    let pair = KeyPair::generate(KeySize::Rsa2048).unwrap();
    let (n, e) = (pair.public_key().modulus(), pair.public_key().exponent());
    let n = encode(n.big_endian_without_leading_zero());
    let e = encode(e.big_endian_without_leading_zero());
    let keys = json!({ "keys": [
        { "kty": "RSA", "n": n, "e": e, "kid": "open" },
        { "kty": "RSA", "n": n, "e": e, "kid": "fixed", "alg": "RS512" },
    ] });
    let issuer = Upstream::answers(200, keys.to_string().leak());
    let app = Upstream::named("app");
    let setting = format!(
        "allow: {{ jwt: {{ jwks: 'http://{}/', issuer: issuer, audience: shop }} }}",
        issuer.address()
    );
    let proxy = proxy(&config(&setting, &app)).await;
    for (id, algorithm, padding, status) in [
        ("open", "PS256", &RSA_PSS_SHA256, 200),
        ("open", "RS512", &RSA_PKCS1_SHA512, 200),
        ("open", "RS512", &RSA_PSS_SHA256, 401),
        ("open", "none", &RSA_PSS_SHA256, 401),
        ("open", "HS256", &RSA_PSS_SHA256, 401),
        ("fixed", "RS512", &RSA_PKCS1_SHA512, 200),
        ("fixed", "PS256", &RSA_PSS_SHA256, 401),
    ] {
        let token = bearer(&json!({ "alg": algorithm, "kid": id }), &claims(), |text| {
            let mut signature = vec![0; pair.public_modulus_len()];
            pair.sign(padding, &SystemRandom::new(), text, &mut signature)
                .unwrap();
            signature
        });
        assert_eq!(get(&proxy, "/", &token).await.status, status, "{id} {algorithm}");
    }
}
