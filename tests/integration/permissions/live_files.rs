//! An access file is one live object: it applies while it keeps changing, and keeps its state when the configuration is reloaded.

use std::fs;
use std::io::Write as _;

use super::files::{
    ALLOWLIST, BLOCKLIST, HASH, USERS, client, config, login, open, save, status, until_no_problem,
    until_status, users,
};
use super::withdrawal::{echoes, lasting};
use crate::edge::claims::key_set;
use crate::edge::jwt::{claims, token};
use crate::status::problem;
use crate::support::client::{Client, ask};
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, Start, proxy};

/// With this, no file ever counts as finished, so whatever applies does so while the file is changing.
const NEVER_STILL: &str = "runtime: { overload: off, reload: { debounce: 1m } }\n";
const OTHER_EDIT: &str = "defaults: { route: { timeout: 9s } }\n";

async fn generation(proxy: &Proxy) -> serde_json::Value {
    proxy.admin_get("/api/v1").await.json()["generation"].clone()
}

/// Waits for a problem that makes `bellwether status` fail, and returns it as text.
async fn damage(proxy: &Proxy) -> String {
    let problem = problem(proxy, "access_file").await;
    let overview = proxy.admin_get("/api/v1/overview").await.json();
    assert_eq!(overview["verdict"], "failing", "{overview}");
    problem.to_string()
}

#[tokio::test]
async fn a_file_that_is_being_written_applies_its_complete_lines_without_a_compilation() {
    let app = lasting();
    let config = config(BLOCKLIST, &app) + NEVER_STILL;
    let proxy = Start::new(&config).file("list", "192.0.2.1\n").start().await;
    let (mut banned, mut other) = (open(&proxy, &client(2)).await, open(&proxy, &client(9)).await);
    let path = proxy.folder().join("list");
    let mut list = fs::OpenOptions::new().append(true).open(path).unwrap();
    list.write_all(b"192.0.2.2\n192.0.").unwrap();
    banned.is_closed().await;
    list.write_all(b"2.3\n").unwrap();
    until_status(&proxy, &client(3), 403).await;
    echoes(&mut other).await;
    assert_eq!(generation(&proxy).await, 1);
}

#[tokio::test]
async fn a_stalled_download_lifts_no_ban_and_its_unfinished_line_does_not_count() {
    let app = lasting();
    let start = Start::new(&config(BLOCKLIST, &app));
    let proxy = start.file("list", "192.0.2.1\n").start().await;
    save(&proxy, "list", "192.0.2.1\n192.0.2.4\n");
    until_status(&proxy, &client(4), 403).await;
    let mut list = fs::File::create(proxy.folder().join("list")).unwrap();
    for (part, banned) in [("192.0.2.5\n", 5), ("192.0.2.6\n192.0.2.2", 6)] {
        list.write_all(part.as_bytes()).unwrap();
        until_status(&proxy, &client(banned), 403).await;
        // Nothing may happen in this time, which is several times `debounce`.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(status(&proxy, &client(1)).await, 403);
        assert_eq!(status(&proxy, &client(2)).await, 200);
    }
    list.write_all(b"5").unwrap();
    drop(list);
    until_status(&proxy, &client(25), 403).await;
    until_status(&proxy, &client(1), 200).await;
}

#[tokio::test]
async fn a_list_that_is_replaced_all_the_time_also_lifts_a_ban() {
    let app = lasting();
    let config = config(BLOCKLIST, &app) + NEVER_STILL;
    let proxy = Start::new(&config).file("list", "192.0.2.1\n").start().await;
    assert_eq!(status(&proxy, &client(1)).await, 403);
    let began = tokio::time::Instant::now();
    eventually_async("the ban is lifted", || async {
        save(&proxy, "list", format!("192.0.2.2\n# {:?}\n", began.elapsed()));
        status(&proxy, &client(1)).await == 200
    })
    .await;
    assert_eq!(status(&proxy, &client(2)).await, 403);
}

#[tokio::test]
async fn a_list_in_front_of_a_refusal_is_an_allowlist_even_if_its_route_has_a_limit() {
    let app = lasting();
    let routes = "    match: { client_ip: '${file:list}' }\n    rate_limit: { rate: 1000/s }\n  - direct_response: { status: 403 }\n";
    let config = config(routes, &app);
    let proxy = Start::new(&config)
        .file("list", "192.0.2.1\n192.0.2.2\n")
        .start()
        .await;
    assert_eq!(status(&proxy, &client(2)).await, 200);
    save(&proxy, "list", "192.0.2.1\nmistake\n");
    until_status(&proxy, &client(2), 403).await;
    assert_eq!(status(&proxy, &client(1)).await, 200);
}

/// Starts these routes with a list of the clients 1 and 2, and damages it so that it loses client 2.
async fn with_lost_client(routes: &str, app: &crate::support::upstream::Upstream) -> Proxy {
    let start = Start::new(&config(routes, app)).file("users", &users(&["ada"]));
    let proxy = start.file("list", "192.0.2.1\n192.0.2.2\n").start().await;
    save(&proxy, "list", "192.0.2.1\n<html>\n");
    damage(&proxy).await;
    // It takes two readings to remove an address.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    proxy
}

#[tokio::test]
async fn a_client_that_a_damaged_list_has_lost_keeps_the_restrictions_of_its_route() {
    let app = lasting();
    let routes = "    match: { client_ip: '${file:list}', path: /a }\n    allow: { users: users }\n  \
        - { match: { client_ip: '${file:list}', path: /b }, rate_limit: { rate: 1/h, burst: 1 }, cluster: app }\n  \
        - { match: { client_ip: '${file:list}', path: /c }, max_body_size: 1B, cluster: app }\n  \
        - { match: { path: /ping }, direct_response: {} }\n  - cluster: app\n";
    let proxy = with_lost_client(routes, &app).await;
    let post = async |path, fields: &str| ask(proxy.web(), "POST", path, fields, b"body").await.status;
    for (path, expected) in [
        ("/a", 401),
        ("/A/", 401),
        ("/%61", 401),
        ("/b", 200),
        ("/b", 429),
        ("/c", 413),
    ] {
        assert_eq!(post(path, &client(2)).await, expected, "{path}");
        assert_eq!(post(path, &client(3)).await, 200, "{path}");
    }
    assert_eq!(post("/a", &(client(2) + &login("ada"))).await, 200);
    save(&proxy, "list", "192.0.2.1\n");
    eventually_async("the repair counts", || async {
        post("/a", &client(2)).await == 200
    })
    .await;
}

#[tokio::test]
async fn a_client_that_a_damaged_list_has_lost_keeps_no_privilege() {
    let app = lasting();
    let routes = "    match: { client_ip: '${file:list}' }\n    rate_limit: { rate: 1000/s }\n  \
        - { allow: { users: users }, cluster: app }\n";
    let proxy = with_lost_client(routes, &app).await;
    until_status(&proxy, &client(2), 401).await;
    assert_eq!(status(&proxy, &client(1)).await, 200);
    assert_eq!(status(&proxy, &client(2)).await, 401);
    assert_eq!(status(&proxy, &(client(2) + &login("ada"))).await, 200);
}

#[tokio::test]
async fn a_cut_line_admits_nobody_before_or_after_a_reload() {
    let app = lasting();
    let config = config(ALLOWLIST, &app);
    let whole = "192.0.2.1\n192.0.2.64/28\n192.0.2.25\n";
    let proxy = Start::new(&config).file("list", whole).start().await;
    let cuts = [
        ("192.0.2.1\n192.0.2.64/2", "list:2 "),
        ("192.0.2.1\n192.0.2.64/28\n192.0.2.2", "list:3 "),
    ];
    for (round, (cut, place)) in cuts.into_iter().enumerate() {
        save(&proxy, "list", cut);
        assert!(damage(&proxy).await.contains(place));
        proxy.reload(&format!("{config}# {round}\n")).await;
        assert_eq!(status(&proxy, &client(2)).await, 403);
        assert_eq!(status(&proxy, &client(1)).await, 200);
        assert!(damage(&proxy).await.contains("cut short"));
        save(&proxy, "list", whole);
        until_no_problem(&proxy, "access_file").await;
    }
    // The same line counts once it is complete.
    save(&proxy, "list", "192.0.2.2\n");
    until_status(&proxy, &client(2), 200).await;
}

#[tokio::test]
async fn an_emptied_list_stays_in_force_across_a_reload() {
    let app = lasting();
    let trusting =
        config("    allow: 127.0.0.0/8\n", &app).replace("proxies: 127.0.0.1", "proxies: '${file:list}'");
    let asking = "    match: { client_ip: '${file:list}' }\n    allow: 10.0.0.0/8\n  - cluster: app\n";
    let uses = [
        (trusting, "127.0.0.1\n"),
        (config(BLOCKLIST, &app), "192.0.2.1\n"),
        (config(asking, &app), "192.0.2.1\n"),
    ];
    let check = async |(config, list): &(String, &str)| {
        let proxy = Start::new(config).file("list", list).start().await;
        save(&proxy, "list", "");
        damage(&proxy).await;
        proxy.reload(&format!("{config}{OTHER_EDIT}")).await;
        assert_eq!(status(&proxy, &client(1)).await, 403, "{config}");
        assert!(damage(&proxy).await.contains("completely empty"));
        save(&proxy, "list", "# nobody\n");
        until_status(&proxy, &client(1), 200).await;
        until_no_problem(&proxy, "access_file").await;
    };
    tokio::join!(check(&uses[0]), check(&uses[1]), check(&uses[2]));
}

#[tokio::test]
async fn an_emptied_or_cut_file_of_users_makes_status_fail() {
    let app = lasting();
    let whole = users(&["ada", "bob"]);
    let proxy = Start::new(&config(USERS, &app))
        .file("users", &whole)
        .start()
        .await;
    save(&proxy, "users", &whole[..whole.len() - 5]);
    assert!(damage(&proxy).await.contains("users:2 "));
    assert_eq!(status(&proxy, &login("ada")).await, 200);
    save(&proxy, "users", &whole);
    until_no_problem(&proxy, "access_file").await;
    save(&proxy, "users", "");
    assert!(damage(&proxy).await.contains("completely empty"));
    assert_eq!(status(&proxy, &login("ada")).await, 401);
}

#[tokio::test]
async fn a_new_password_ends_the_tunnels_of_the_old_one() {
    /// Of `htpasswd -B -C 4` for the password `changed`.
    const CHANGED: &str = "$2y$04$7b5PW0GdZig3arACKO0MF.IkoMrIvL/aRu693iyzivAalWvtdUFBy";
    let app = lasting();
    let start = Start::new(&config(USERS, &app));
    let proxy = start.file("users", &users(&["ada", "bob"])).start().await;
    let (mut ada, mut bob) = (
        open(&proxy, &login("ada")).await,
        open(&proxy, &login("bob")).await,
    );
    save(&proxy, "users", format!("# Staff\rada:{HASH}\rbob:{CHANGED}\r"));
    bob.is_closed().await;
    echoes(&mut ada).await;
}

#[tokio::test]
async fn a_withdrawn_key_ends_its_tunnels() {
    let app = lasting();
    let allow = "    allow: { jwt: { jwks_file: keys, issuer: issuer, audience: shop } }\n";
    let keys = key_set(&[(1, Some("1")), (2, Some("2"))]);
    let proxy = Start::new(&config(allow, &app)).file("keys", &keys).start().await;
    let [first, second] = [1, 2].map(|key| token(key, &claims()));
    let (mut withdrawn, mut other) = (open(&proxy, &first).await, open(&proxy, &second).await);
    save(&proxy, "keys", key_set(&[(2, Some("2"))]));
    withdrawn.is_closed().await;
    echoes(&mut other).await;
    save(&proxy, "keys", &keys[..keys.len() / 2]);
    assert!(damage(&proxy).await.contains("is not a key set"));
    assert_eq!(status(&proxy, &second).await, 401);
}

#[tokio::test]
async fn a_tunnel_ends_when_its_address_leaves_the_file_that_its_route_matches() {
    let app = lasting();
    let routes =
        "    match: { client_ip: ['${file:list}', 192.0.2.3] }\n  - direct_response: { status: 404 }\n";
    let start = Start::new(&config(routes, &app));
    let proxy = start.file("list", "192.0.2.1-192.0.2.2\n").start().await;
    let mut tunnels = Vec::new();
    for number in 1..=3 {
        tunnels.push(open(&proxy, &client(number)).await);
    }
    save(&proxy, "list", "192.0.2.2\n");
    tunnels[0].is_closed().await;
    echoes(&mut tunnels[1]).await;
    echoes(&mut tunnels[2]).await;
}

#[tokio::test]
async fn an_open_connection_loses_the_trust_that_its_peer_has_lost() {
    let app = lasting();
    let config =
        config("    allow: 192.0.2.1\n", &app).replace("proxies: 127.0.0.1", "proxies: '${file:list}'");
    let proxy = Start::new(&config).file("list", "127.0.0.1\n").start().await;
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\n{}\r\n", client(1));
    let mut kept = Client::connect(proxy.web()).await;
    kept.send(request.clone()).await;
    assert_eq!(kept.answer().await.status, 200);
    save(&proxy, "list", "127.0.0.2\n");
    let is_applied = || proxy.stderr().contains("an access file has changed");
    crate::support::eventually("the change is logged", is_applied).await;
    kept.send(request).await;
    assert_eq!(kept.answer().await.status, 403);
}

#[tokio::test]
async fn a_reload_returns_only_when_a_saved_file_is_in_force() {
    let app = lasting();
    let config = config(USERS, &app) + NEVER_STILL;
    let proxy = Start::new(&config)
        .file("users", &users(&["ada", "bob"]))
        .start()
        .await;
    save(&proxy, "users", users(&["ada"]));
    assert_eq!(proxy.admin_post("/api/v1/reload", "").await.status, 200);
    assert_eq!(status(&proxy, &login("bob")).await, 401);
    assert_eq!(status(&proxy, &login("ada")).await, 200);
}

#[tokio::test]
async fn a_file_counts_in_a_long_list_and_is_shown_by_its_name() {
    let app = lasting();
    let others: Vec<String> = (0..40).map(|number| format!("10.{number}.0.0/24")).collect();
    let allow = format!(
        "    allow: {{ client_ip: ['::/0', {}, '${{file:list}}'] }}\n",
        others.join(", ")
    );
    let start = Start::new(&config(&allow, &app));
    let proxy = start
        .file("list", "; A list\r::ffff:192.0.2.1 ; one\r")
        .start()
        .await;
    assert_eq!(status(&proxy, &client(1)).await, 200);
    assert_eq!(status(&proxy, "x-forwarded-for: 10.7.0.1\r\n").await, 200);
    assert_eq!(status(&proxy, &client(2)).await, 403);
    let shown = proxy.admin_get("/api/v1/config").await.json().to_string();
    assert!(
        shown.contains("${file:list}") && !shown.contains("::ffff:"),
        "{shown}"
    );
}

#[tokio::test]
async fn a_mapped_address_in_the_configuration_counts_as_ipv4() {
    let app = lasting();
    let proxy = proxy(&config(
        "    allow: ['::ffff:192.0.2.1', '::ffff:192.0.2.8/125']\n",
        &app,
    ))
    .await;
    for (number, expected) in [(1, 200), (2, 403), (15, 200), (16, 403)] {
        assert_eq!(status(&proxy, &client(number)).await, expected, "{number}");
    }
}
