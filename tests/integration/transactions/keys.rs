//! The owner of an idempotency key, and the callers that get its response.

use super::shop::*;
use crate::support::client::{self, Answer};
use crate::support::postgres::Postgres;
use crate::support::proxy::{Proxy, Start};
use crate::support::upstream::Upstream;

const NAME: &str = "name: create_invoice\n    ";

async fn invoice(proxy: &Proxy, authorization: &str) -> Answer {
    let fields = format!("{POLLS}idempotency-key: a\r\nauthorization: {authorization}\r\n");
    client::ask(proxy.web(), "POST", "/invoices", &fields, BODY.as_bytes()).await
}

fn moved(example: &str) -> String {
    example.replace(
        "routes:\n",
        "routes:\n  - { match: { path: /status }, cluster: billing }\n",
    )
}

#[tokio::test]
async fn keys_follow_a_route_that_is_moved_or_gets_a_name() {
    let unnamed = ONCE.replace(NAME, "");
    // Earlier versions stored the keys of a route without a name as if it had the name of its place.
    for first in [unnamed.clone(), ONCE.replace("create_invoice", "route-1")] {
        let shop = Shop::new();
        let proxy = shop.proxy(&first).await;
        let paid = post(proxy.web(), "/invoices", "a").await;
        for next in [moved(&unnamed), ONCE.to_owned()] {
            proxy.reload(&shop.config(&next)).await;
            assert_eq!(post(proxy.web(), "/invoices", "a").await.body, paid.body);
        }
        assert_eq!(shop.requests(), "invoice.do");
    }
}

#[tokio::test]
async fn routes_without_names_do_not_share_keys() {
    let shop = Shop::new();
    let route = |path| {
        format!(
            "  - {{ match: {{ method: POST, path: /{path} }}, transaction: {{ steps: [{{ name: a, cluster: billing, do: POST /a }}] }} }}\n"
        )
    };
    let routes = format!("routes:\n{}{}", route("x"), route("y"));
    let example = ONCE
        .replace("create_invoice", "route-3")
        .replace("routes:\n", &routes);
    let proxy = shop.proxy(&example).await;
    for (path, status) in [("/invoices", 201), ("/x", 200), ("/y", 200), ("/x", 200)] {
        assert_eq!(post(proxy.web(), path, "a").await.status, status);
    }
    assert_eq!(shop.requests(), "invoice.do a.do a.do");
}

#[tokio::test]
async fn other_credentials_get_neither_the_response_nor_a_second_execution() {
    let shop = Shop::new();
    let proxy = shop.proxy(&with(ONCE, "pass: authorization")).await;
    let first = invoice(&proxy, "Bearer ann").await;
    for other in [
        invoice(&proxy, "Bearer bob").await,
        post(proxy.web(), "/invoices", "a").await,
    ] {
        assert_eq!((other.status, other.fields.get("location")), (409, None));
        assert!(other.fields.has("x-bellwether-problem") && !other.text().contains("invoice-"));
    }
    assert_eq!(invoice(&proxy, "Bearer ann").await.body, first.body);
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn a_key_belongs_to_the_user_of_the_login_service_whatever_the_token() {
    let login = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let token = request.fields.get("authorization").unwrap_or("").to_owned();
            let fields = format!("remote-user: {}\r\nx-access-token: {token}\r\n", &token[..3]);
            peer.answer(&request, 200, &fields, b"").await?;
        }
        Ok(())
    });
    let allow = "allow: { forward_auth: { cluster: login, copy: [remote-user, x-access-token] } }";
    let example = ONCE.replace(NAME, &format!("{NAME}{allow}\n    "))
        + &format!("  login: {{ endpoints: ['{}'] }}\n", login.address());
    for example in [with(&example, "caller: header:authorization"), example] {
        let shop = Shop::new();
        let proxy = shop.proxy(&example).await;
        let (ann, bob) = (invoice(&proxy, "ann-1").await, invoice(&proxy, "bob-1").await);
        assert_ne!(id_of(&ann), id_of(&bob));
        assert_eq!(invoice(&proxy, "ann-2").await.body, ann.body);
        assert_eq!(shop.server.requests(), 2);
    }
}

#[tokio::test]
async fn a_header_with_a_claim_of_a_token_names_the_user() {
    let login = Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let user = request.fields.get("authorization").unwrap_or("")[..3].to_owned();
            let fields = format!("x-jwt-sub: {user}\r\n");
            peer.answer(&request, 200, &fields, b"").await?;
        }
        Ok(())
    });
    let shop = Shop::new();
    let proxy = shop.proxy(&with_login(&login, "x-jwt-sub")).await;
    let (ann, bob) = (invoice(&proxy, "ann-1").await, invoice(&proxy, "bob-1").await);
    assert_eq!((ann.status, bob.status), (201, 201));
    assert_ne!(ann.body, bob.body);
    assert_eq!(invoice(&proxy, "ann-2").await.body, ann.body);
}

#[tokio::test]
async fn a_key_from_before_users_were_verified_is_found_and_its_response_is_withheld() {
    // Both have the password `secret`.
    let hash = "$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W";
    let (ada, bob) = ("Basic YWRhOnNlY3JldA==", "Basic Ym9iOnNlY3JldA==");
    let shop = Shop::new();
    let start = Start::new(&shop.config(ONCE)).file("users", &format!("ada:{hash}\nbob:{hash}\n"));
    let proxy = start.start().await;
    let before = post(proxy.web(), "/invoices", "a").await;
    let example = ONCE.replace(NAME, &format!("{NAME}allow: {{ users: users }}\n    "));
    proxy.reload(&shop.config(&example)).await;
    assert_eq!(invoice(&proxy, ada).await.json()["transaction"], id_of(&before));
    assert_eq!(shop.server.requests(), 1);

    proxy
        .reload(&shop.config(&example.replace("create_invoice", "other")))
        .await;
    assert_ne!(invoice(&proxy, ada).await.body, invoice(&proxy, bob).await.body);
    assert_eq!(shop.server.requests(), 3);
}

#[tokio::test]
async fn refused_credentials_release_the_key_unless_an_effect_has_stayed() {
    let shop = Shop::new();
    let proxy = shop.proxy(ONCE).await;
    for status in [401, 403] {
        shop.fail("invoice.do", Fault::Status(status));
        assert_eq!(outcome(&invoice(&proxy, "old").await), (status, "undone"));
    }
    shop.repair("invoice.do");
    assert_eq!(invoice(&proxy, "new").await.status, 201);

    let stays = ORDER.replace("DELETE /orders/{transaction}", "none");
    proxy.reload(&shop.config(&stays)).await;
    shop.fail("stock.do", Fault::Status(401));
    post(proxy.web(), "/orders", "a").await;
    shop.repair("stock.do");
    assert_eq!(post(proxy.web(), "/orders", "a").await.status, 401);
}

/// A login service for which `authorization` is `TENANT.USER.ANYTHING`.
fn login_service() -> Upstream {
    Upstream::each(|mut peer| async move {
        while let Some(request) = peer.request().await? {
            let token = request.fields.get("authorization").unwrap_or("..").to_owned();
            let parts: Vec<_> = token.split('.').collect();
            let (tenant, user) = (parts[0], parts[1]);
            let fields = format!("x-org-uid: {tenant}\r\nx-user: {user}\r\nx-email: {user}@{tenant}\r\n");
            peer.answer(&request, 200, &fields, b"").await?;
        }
        Ok(())
    })
}

fn with_login(login: &Upstream, copy: &str) -> String {
    let allow = format!("allow: {{ forward_auth: {{ cluster: login, copy: [{copy}] }} }}");
    ONCE.replace(NAME, &format!("{NAME}{allow}\n    "))
        + &format!("  login: {{ endpoints: ['{}'] }}\n", login.address())
}

async fn keeps_the_keys_of_users(shop: Shop) {
    let login = login_service();
    let proxy = shop.proxy(&with_login(&login, "x-email")).await;
    let (ann, bob) = (invoice(&proxy, "t.ann.1").await, invoice(&proxy, "t.bob.1").await);
    assert_ne!(ann.body, bob.body);
    for (example, token) in [
        (with_login(&login, "x-email, x-user"), 2),
        (with_login(&login, "x-user"), 1),
        (ONCE.to_owned(), 1),
    ] {
        proxy.reload(&shop.config(&example)).await;
        assert_eq!(invoice(&proxy, &format!("t.ann.{token}")).await.body, ann.body);
        assert_eq!(invoice(&proxy, &format!("t.bob.{token}")).await.body, bob.body);
    }
    assert_eq!(invoice(&proxy, "t.bob.3").await.status, 409);
    assert_eq!(shop.server.requests(), 2);

    let by_token = with(&with_login(&login, "x-user"), "caller: header:authorization");
    proxy.reload(&shop.config(&by_token)).await;
    assert_eq!(
        invoice(&proxy, "t.ann.1").await.body,
        invoice(&proxy, "t.ann.2").await.body
    );
    assert_eq!(shop.server.requests(), 3);
}

#[tokio::test]
async fn edits_of_allow_lose_no_key_of_a_user() {
    keeps_the_keys_of_users(Shop::new()).await;
    let postgres = Postgres::start(None).await;
    keeps_the_keys_of_users(Shop::with_postgres(&postgres.url())).await;
}

#[tokio::test]
async fn a_second_key_is_found_when_the_first_is_free_again() {
    let (shop, login) = (Shop::new(), login_service());
    let proxy = shop.proxy(&with_login(&login, "x-user")).await;
    shop.fail("invoice.do", Fault::LoseResponse);
    let ann = id_of(&invoice(&proxy, "t.ann").await);
    let bob = invoice(&proxy, "t.bob").await;
    assert_eq!(
        order(&proxy, &ann, "undo", r#"{"reason": "not executed"}"#)
            .await
            .status,
        200
    );
    settled(&proxy).await;
    assert_eq!(invoice(&proxy, "t.bob").await.body, bob.body);
    assert_eq!(invoice(&proxy, "t.ann").await.status, 201);
    assert_eq!(shop.server.requests(), 3);
}

#[tokio::test]
async fn equal_names_in_two_tenants_are_not_one_user() {
    let (shop, login) = (Shop::new(), login_service());
    let example = with_login(&login, "x-org-uid, x-user");
    let proxy = shop.proxy(&example).await;
    for (token, status) in [("a.admin", 201), ("a.bob", 201), ("b.admin", 409)] {
        assert_eq!(invoice(&proxy, token).await.status, status);
    }
    proxy
        .reload(&shop.config(&with(&example, "caller: header:x-org-uid")))
        .await;
    assert_ne!(
        invoice(&proxy, "a.admin").await.body,
        invoice(&proxy, "b.admin").await.body
    );
    assert_eq!(shop.server.requests(), 4);
}

#[tokio::test]
async fn every_passed_header_counts_unless_it_only_describes_the_request() {
    let shop = Shop::new();
    let proxy = shop
        .proxy(&with(ONCE, "pass: [x-access, x-correlation-id]"))
        .await;
    for (index, (access, status)) in [("ann", 201), ("bob", 409), ("ann", 201)].into_iter().enumerate() {
        let fields = format!("idempotency-key: a\r\nx-access: {access}\r\nx-correlation-id: {index}\r\n");
        assert_eq!(
            client::ask(proxy.web(), "POST", "/invoices", &fields, b"")
                .await
                .status,
            status
        );
    }
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn keys_follow_a_route_that_is_moved_far_or_edited() {
    let shop = Shop::new();
    let unnamed = ONCE.replace(NAME, "");
    let paid = post(shop.proxy(&unnamed).await.web(), "/invoices", "a").await;
    for example in [unnamed, ONCE.replace("method: POST", "method: [POST, PUT]")] {
        let above = (0..40).map(|n| format!("  - {{ match: {{ path: /{n} }}, cluster: billing }}\n"));
        let example = example.replace(
            "routes:\n",
            &format!("routes:\n{}", above.collect::<Vec<_>>().concat()),
        );
        assert_eq!(
            post(shop.proxy(&example).await.web(), "/invoices", "a")
                .await
                .body,
            paid.body
        );
    }
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn a_narrower_route_that_is_put_first_does_not_execute_a_repetition() {
    let shop = Shop::new();
    let unnamed = ONCE.replace(NAME, "");
    let proxy = shop.proxy(&unnamed).await;
    assert_eq!(invoice(&proxy, "ann").await.status, 201);
    for (step, status) in [("invoice", 201), ("other", 409)] {
        let narrower = format!(
            "routes:
  - match: {{ method: POST, path: /invoices, headers: {{ authorization: ann }} }}
    transaction: {{ steps: [{{ name: {step}, cluster: billing, do: POST /invoices }}] }}\n"
        );
        proxy
            .reload(&shop.config(&unnamed.replace("routes:\n", &narrower)))
            .await;
        assert_eq!(invoice(&proxy, "ann").await.status, status);
    }
    assert_eq!(shop.requests(), "invoice.do");
}

#[tokio::test]
async fn a_transaction_of_an_earlier_version_gets_its_secrets_from_a_route_whose_steps_were_edited() {
    let shop = Shop::new();
    let route = |more: &str| {
        let route = format!(
            "routes:
  - match: {{ method: POST }}
    transaction:
      wait: 0s
      steps: [{{ name: a, cluster: billing, confirm: {{ request: POST /a, headers: {{ x-key: k }} }} }}{more}]\n"
        );
        ONCE.replace("routes:\n", &route)
    };
    shop.fail("a.confirm", Fault::Status(503));
    let proxy = shop.proxy(&route("")).await;
    invoice(&proxy, "ann").await;
    shop.received("a.confirm").await;
    drop(proxy);
    let as_before = "update bellwether_transactions set record = json_remove(record, '$.plan.scope')";
    let store = rusqlite::Connection::open(&shop.file).unwrap();
    assert_eq!(store.execute(as_before, []).unwrap(), 1);
    drop(store);
    shop.repair("a.confirm");
    settled(
        &shop
            .proxy(&route(", { name: b, cluster: billing, confirm: POST /b }"))
            .await,
    )
    .await;
    assert!(!shop.requests().contains("b.confirm"));
}

#[tokio::test]
async fn a_route_gets_neither_the_keys_nor_the_secrets_of_one_that_had_its_place() {
    let shop = Shop::new();
    let route = |name: &str| {
        format!(
            "  - match: {{ method: POST, headers: {{ authorization: {name} }} }}
    transaction:
      wait: 0s
      steps: [{{ name: a, cluster: billing, confirm: {{ request: POST /a, headers: {{ x-key: {name} }} }} }}]\n"
        )
    };
    let routes =
        |names: [&str; 2]| ONCE.replace("routes:\n", &format!("routes:\n{}", names.map(route).concat()));
    shop.fail("a.confirm", Fault::Status(503));
    let proxy = shop.proxy(&routes(["ann", "bob"])).await;
    let ann = id_of(&invoice(&proxy, "ann").await);
    shop.received("a.confirm").await;
    drop(proxy);
    shop.repair("a.confirm");
    let proxy = shop.proxy(&routes(["bob", "ann"])).await;
    settled(&proxy).await;
    assert!(
        shop.server
            .received()
            .iter()
            .all(|request| request.fields.get("x-key") == Some("ann"))
    );
    let bob = id_of(&invoice(&proxy, "bob").await);
    assert_ne!(bob, ann);
    for (name, id) in [("ann", ann), ("bob", bob)] {
        assert_eq!(id_of(&invoice(&proxy, name).await), id);
    }
}

#[tokio::test]
async fn rows_have_the_keys_and_the_times_by_which_earlier_versions_find_them() {
    let login = login_service();
    let unnamed = with_login(&login, "x-user").replace(NAME, "");
    let shop = Shop::new();
    let proxy = shop.proxy(&unnamed).await;
    post(proxy.web(), "/invoices", "long ago").await;
    drop(proxy);
    let file = rusqlite::Connection::open(&shop.file).unwrap();
    let before: i64 = file
        .query_row(
            "update bellwether_transactions set ended = ended - 1000000000 returning ended + 1000000000",
            [],
            |row| row.get(0),
        )
        .unwrap();
    let proxy = shop.proxy(&unnamed).await;
    assert_eq!(invoice(&proxy, "t.ann").await.status, 201);
    // The hash of `route-1`, no certificate, and `a`.
    let select =
        "select ended from bellwether_transactions where key = 'ba5ef1d54fe373233b42e56fc227361ede9bbee9'";
    assert!(file.query_row(select, [], |row| row.get::<_, i64>(0)).unwrap() >= before);
}

#[tokio::test]
async fn a_failure_does_not_release_the_key_of_an_effect_that_has_stayed() {
    let shop = Shop::new();
    let stays = with(ORDER, "deadline: 2s").replace("DELETE /orders/{transaction}", "none");
    let proxy = shop.proxy(&stays).await;
    shop.fail("stock.do", Fault::Status(429));
    let first = result(proxy.web(), "/orders", "a").await;
    assert_eq!(id_of(&result(proxy.web(), "/orders", "a").await), id_of(&first));
}

#[tokio::test]
async fn a_renewed_token_finds_an_unknown_transaction_after_results_have_expired() {
    let postgres = Postgres::start(None).await;
    for mut shop in [Shop::new(), Shop::with_postgres(&postgres.url())] {
        shop.store += ", remember: 1s";
        shop.fail("invoice.do", Fault::LoseResponse);
        let login = login_service();
        let example = with(&with_login(&login, "x-user"), "caller: header:authorization");
        let proxy = shop.proxy(&example).await;
        let unknown = id_of(&invoice(&proxy, "t.ann.1").await);
        let done = id_of(&invoice(&proxy, "t.bob.1").await);
        crate::support::eventually_async("the later result is deleted", || async {
            view(&proxy, &done).await["status"] == 404
        })
        .await;
        assert_eq!(id_of(&invoice(&proxy, "t.ann.2").await), unknown);
        assert_eq!(shop.server.requests(), 2);
    }
}

#[tokio::test]
async fn one_caller_gets_no_response_that_other_passed_credentials_have_caused() {
    let shop = Shop::new();
    let example = with(
        &with(ONCE, "caller: header:x-tenant"),
        "pass: [authorization, x-user]",
    );
    let proxy = shop.proxy(&example).await;
    for (fields, status) in [
        ("authorization: 1\r\nx-user: ann\r\n", 201),
        ("authorization: 2\r\nx-user: ann\r\n", 201),
        ("x-user: ann\r\n", 409),
        ("authorization: 1\r\nx-user: bob\r\n", 409),
    ] {
        let fields = format!("idempotency-key: a\r\nx-tenant: t\r\n{fields}");
        let answer = client::ask(proxy.web(), "POST", "/invoices", &fields, b"").await;
        assert_eq!(answer.status, status, "{fields}");
    }
    assert_eq!(shop.server.requests(), 1);
}

#[tokio::test]
async fn a_poll_gets_the_failure_of_its_transaction_and_the_next_request_begins_anew() {
    let postgres = Postgres::start(None).await;
    for shop in [Shop::new(), Shop::with_postgres(&postgres.url())] {
        let owner = shop.proxy(&with(ONCE, "wait: 30s")).await;
        let polled = shop.proxy(&impatient(ONCE)).await;
        shop.fail("invoice.do", Fault::Hang);
        // The 202 comes from another process than the one that ends the transaction.
        let (first, ()) = tokio::join!(post(owner.web(), "/invoices", "a"), async {
            shop.received("invoice.do").await;
            assert_eq!(post(polled.web(), "/invoices", "a").await.status, 202);
            shop.fail("invoice.do", Fault::Status(403));
        });
        shop.repair("invoice.do");
        let poll = post(polled.web(), "/invoices", "a").await;
        assert_eq!(outcome(&poll), (403, "undone"));
        assert_eq!(id_of(&poll), id_of(&first));
        assert_eq!(result(polled.web(), "/invoices", "a").await.status, 201);
    }
}

#[tokio::test]
async fn a_failure_that_nobody_has_fetched_does_not_block_renewed_credentials() {
    let shop = Shop::new();
    let proxy = shop.proxy(&impatient(ONCE)).await;
    shop.fail("invoice.do", Fault::Hang);
    let first = invoice(&proxy, "old").await;
    shop.fail("invoice.do", Fault::Status(401));
    settled(&proxy).await;
    assert_ne!(id_of(&invoice(&proxy, "new").await), id_of(&first));
}

#[tokio::test]
async fn a_tenant_is_told_apart_whatever_its_header_is_called() {
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
    let plain = ["north", "north", "south"].map(str::to_owned);
    let json = [("north", 1), ("north", 2), ("south", 1)]
        .map(|(org, exp)| format!(r#"{{"org":"{org}","exp":{exp}}}"#));
    let encoded = json.clone().map(|claims| BASE64_URL_SAFE_NO_PAD.encode(claims));
    let jwt = encoded.clone().map(|claims| format!("e30.{claims}.c2ln"));
    for (name, is_copied, values) in [
        ("x-session-id", true, &plain),
        ("x-accepted-account", true, &plain),
        ("x-jwt-claims", true, &json),
        ("x-jwt-payload", true, &encoded),
        ("x-access-token", true, &jwt),
        ("x-account", false, &plain),
    ] {
        let login = Upstream::each(move |mut peer| async move {
            while let Some(request) = peer.request().await? {
                let value = request.fields.get("authorization").unwrap_or("");
                let fields = format!("x-user: admin\r\n{name}: {value}\r\n");
                peer.answer(&request, 200, &fields, b"").await?;
            }
            Ok(())
        });
        let copy = if is_copied {
            format!("x-user, {name}")
        } else {
            "x-user".to_owned()
        };
        let shop = Shop::new();
        let proxy = shop
            .proxy(&with(&with_login(&login, &copy), &format!("pass: {name}")))
            .await;
        for (value, status) in values.iter().zip([201, 201, 409]) {
            let fields = format!("idempotency-key: a\r\nauthorization: {value}\r\n{name}: {value}\r\n");
            let answer = client::ask(proxy.web(), "POST", "/invoices", &fields, b"").await;
            assert_eq!(answer.status, status, "{name}: {value}");
        }
        assert_eq!(shop.server.requests(), 1);
    }
}
