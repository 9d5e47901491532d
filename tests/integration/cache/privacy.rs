//! One user's response never reaches another, and the cache bypasses no rule.

use super::{FRESH, config, get, is_hit, service};
use crate::support::eventually_async;
use crate::support::proxy::{proxy, with};
use crate::support::upstream::Upstream;

/// Greets whoever these headers name. Only `/public` says that it may be shared.
fn greeter() -> Upstream {
    service(|request| {
        let names = [
            "cookie",
            "authorization",
            "x-api-key",
            "x-seen",
            "x-org",
            "x-forwarded-host",
        ];
        let who: String = names.iter().flat_map(|name| request.fields.all(name)).collect();
        let fields = match &*request.target {
            "/public" => "cache-control: s-maxage=3600\r\n",
            "/download" => "cache-control: public, max-age=0\r\netag: \"1\"\r\n",
            "/file" => "cache-control: public\r\n",
            "/package" => "cache-control: public, max-age=3600\r\n",
            "/fresh" => FRESH,
            "/login" => "set-cookie: id=1\r\n",
            _ => "",
        };
        (200, fields.to_owned(), who)
    })
}

#[tokio::test]
async fn users_and_strangers_each_get_their_own_page_in_any_order() {
    let app = greeter();
    let proxy = proxy(&config("cache: { ttl: 1h, stale_if_error: 1h }", &app)).await;
    let users = [
        "cookie: ada\r\n",
        "",
        "cookie: bob\r\n",
        "authorization: eve\r\n",
        "x-api-key: k\r\n",
    ];
    for target in ["/", "/fresh"] {
        for user in users.iter().chain(&users) {
            assert_eq!(
                get(&proxy, target, user).await.text(),
                get(&proxy, "/plain", user).await.text()
            );
        }
        assert!(
            is_hit(&get(&proxy, target, "").await),
            "the strangers share a page"
        );
    }
    get(&proxy, "/login", "").await;
    assert!(!is_hit(&get(&proxy, "/login", "").await));
    get(&proxy, "/public", users[0]).await;
    assert!(is_hit(&get(&proxy, "/public", users[2]).await));

    app.stopped().await;
    assert!(
        get(&proxy, "/", users[0]).await.status >= 500,
        "not even in an outage"
    );
    assert_eq!(get(&proxy, "/", "").await.status, 200);
}

#[tokio::test]
async fn public_is_no_consent_and_a_lifetime_from_the_route_is_not_for_unknown_headers() {
    let app = greeter();
    let proxy = proxy(&config("cache: { ttl: 1h, stale_while_revalidate: 1h }", &app)).await;
    for target in ["/", "/download", "/file"] {
        for user in [
            "cookie: ada\r\n",
            "x-org: north\r\n",
            "",
            "x-org: south\r\n",
            "cookie: bob\r\n",
        ] {
            assert_eq!(
                get(&proxy, target, user).await.text(),
                get(&proxy, "/plain", user).await.text(),
                "{target}"
            );
        }
        assert!(
            is_hit(&get(&proxy, target, "accept-language: de\r\n").await),
            "{target}"
        );
    }
    get(&proxy, "/package", "cookie: ada\r\n").await;
    assert!(!is_hit(&get(&proxy, "/package", "").await));
    assert!(is_hit(&get(&proxy, "/package", "cookie: ada\r\n").await));
}

#[tokio::test]
async fn status_prints_the_setting_that_lets_each_tenant_use_the_cache() {
    let app = greeter();
    let proxy = proxy(&config("cache: { ttl: 1h }", &app)).await;
    let tenant = |name: &str, visitor: u8| format!("x-org: {name}\r\ncookie: _ga={visitor}\r\n");
    get(&proxy, "/", "").await;
    let setting = r#"ignore: ["cookie:_ga"], key: ["header:x-org"]"#;
    eventually_async("status names them", || async {
        assert!(!is_hit(&get(&proxy, "/", &tenant("north", 1)).await));
        let overview = proxy.admin_get("/api/v1/overview").await.text();
        overview.contains(&setting.replace('"', "\\\""))
    })
    .await;
    proxy
        .reload(&config(&format!("cache: {{ ttl: 1h, {setting} }}"), &app))
        .await;
    for name in ["north", "south"] {
        get(&proxy, "/", &tenant(name, 1)).await;
        let again = get(&proxy, "/", &tenant(name, 2)).await;
        assert!(is_hit(&again) && again.text().contains(name), "{again:?}");
    }
}

#[tokio::test]
async fn what_the_cluster_hashes_is_in_the_key() {
    let app = greeter();
    let hashed = "    load_balancing: { policy: ring_hash, hash_on: 'header:x-org' }\n";
    let proxy = proxy(&with("    cache: true\n", hashed, &[app.address()])).await;
    for (name, is_known) in [("north", false), ("south", false), ("north", true)] {
        let answer = get(&proxy, "/fresh", &format!("x-org: {name}\r\n")).await;
        assert_eq!(
            (answer.text().starts_with(name), is_hit(&answer)),
            (true, is_known)
        );
    }
}

#[tokio::test]
async fn what_the_proxy_adds_from_the_client_is_part_of_the_key_and_not_of_the_entry() {
    let app = greeter();
    let settings = "cache: { ttl: 1h, ignore: ['header:x-team', 'header:x-name'] }, request_headers: { set: { x-seen: '{header:x-team}' } }, \
                    response_headers: { add: { x-for: '{header:x-name}' } }";
    let trusting = "web: { address: 127.0.0.1:0, trusted_proxies: [127.0.0.1] }";
    let proxy = proxy(&config(settings, &app).replace("web: 127.0.0.1:0", trusting)).await;
    for (fields, expected) in [
        ("x-team: red\r\n", "redtest.example"),
        ("x-team: blue\r\n", "bluetest.example"),
        ("x-team: red\r\nhost: other.example\r\n", "redother.example"),
        (
            "x-team: red\r\nx-forwarded-host: evil.example\r\n",
            "redevil.example",
        ),
    ] {
        let first = get(&proxy, "/", &format!("{fields}x-name: ada\r\n")).await;
        let second = get(&proxy, "/", &format!("{fields}x-name: bob\r\n")).await;
        assert_eq!(
            (&*first.text(), &*second.text(), is_hit(&second)),
            (expected, expected, true)
        );
        assert_eq!(
            (first.fields.all("x-for"), second.fields.all("x-for")),
            (vec!["ada"], vec!["bob"])
        );
    }
    assert!(!is_hit(
        &get(&proxy, "/", "x-team: red\r\nx-forwarded-proto: https\r\n").await
    ));
}

#[tokio::test]
async fn access_rules_and_rate_limits_come_before_a_hit() {
    let app = greeter();
    let login = service(|request| match request.fields.get("cookie") {
        Some("ada") => (200, format!("{FRESH}set-cookie: renewed=ada\r\n"), String::new()),
        Some("bob") => (200, FRESH.to_owned(), String::new()),
        _ => (401, String::new(), String::new()),
    });
    let route = "    allow: { forward_auth: { cluster: login } }\n    rate_limit: { rate: 3/h, key: 'header:cookie' }\n";
    let clusters = format!(
        "  login:\n    endpoints: [{}]\ndefaults: {{ route: {{ cache: true }} }}\n",
        login.address()
    );
    let proxy = proxy(&with(route, &clusters, &[app.address()])).await;
    assert!(
        get(&proxy, "/public", "cookie: ada\r\n")
            .await
            .fields
            .has("set-cookie")
    );
    assert_eq!(get(&proxy, "/public", "cookie: eve\r\n").await.status, 401);
    let mut statuses = Vec::new();
    for _ in 0..4 {
        let answer = get(&proxy, "/public", "cookie: bob\r\n").await;
        assert!(!answer.fields.has("set-cookie"));
        statuses.push(answer.status);
    }
    assert_eq!((statuses[0], statuses[3], app.requests()), (200, 429, 1));
}

#[tokio::test]
async fn each_cluster_of_a_split_has_its_own_entries() {
    let [old, new] = ["old", "new"].map(Upstream::named);
    let proxy = proxy(&format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - {{ weighted_clusters: {{ old: 1, new: {{ weight: 1, response_headers: \
         {{ add: {{ x-new: a }} }} }} }}, cache: {{ ttl: 1h }} }}\nclusters:\n  old: {{ endpoints: [{}] }}\n  new: {{ endpoints: [{}] }}\n",
        old.address(),
        new.address()
    ))
    .await;
    for _ in 0..40 {
        let answer = get(&proxy, "/", "").await;
        assert_eq!(
            answer.fields.all("x-new").len(),
            usize::from(answer.text() == "new")
        );
    }
    assert_eq!((old.requests(), new.requests()), (1, 1));
}
