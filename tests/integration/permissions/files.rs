//! Files of users and of addresses apply on their own. Each test has a client that keeps its permission.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::process::Signal;

use super::withdrawal::{echoes, lasting, tunnel};
use crate::edge::allow::basic;
use crate::status::problem;
use crate::support::client::{Client, ask};
use crate::support::proxy::{Proxy, Start, with};
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async};

/// Of `htpasswd -B -C 4` for the password `secret`.
pub(super) const HASH: &str = "$2y$04$xxdUhksjo13z2RZ3KnwwG.3UhLV.Rbjh5237rW37aaLBxbGlGFT7W";
pub(super) const USERS: &str = "    allow: { users: users }\n";
pub(super) const ALLOWLIST: &str = "    allow: '${file:list}'\n";
pub(super) const BLOCKLIST: &str = "    match: { path: /unused }\n  - { match: { client_ip: '${file:list}' }, direct_response: { status: 403 } }\n  - cluster: app\n";

pub(super) fn users(names: &[&str]) -> String {
    names.iter().flat_map(|name| [*name, ":", HASH, "\r\n"]).collect()
}

pub(super) fn login(name: &str) -> String {
    basic(&format!("{name}:secret"))
}

/// The header by which the test, as a trusted proxy, speaks for the client 192.0.2.`number`.
pub(super) fn client(number: u8) -> String {
    format!("x-forwarded-for: 192.0.2.{number}\r\n")
}

pub(super) fn config(routes: &str, app: &Upstream) -> String {
    with(routes, "", &[app.address()]).replace(
        "127.0.0.1:0",
        "{ address: 127.0.0.1:0, trusted_proxies: 127.0.0.1 }",
    )
}

pub(super) fn save(proxy: &Proxy, name: &str, content: impl AsRef<[u8]>) {
    fs::write(proxy.folder().join("new"), content).unwrap();
    fs::rename(proxy.folder().join("new"), proxy.folder().join(name)).unwrap();
}

pub(super) async fn status(proxy: &Proxy, fields: &str) -> u16 {
    ask(proxy.web(), "GET", "/", fields, b"").await.status
}

pub(super) async fn until_status(proxy: &Proxy, fields: &str, expected: u16) {
    eventually_async(fields, || async { status(proxy, fields).await == expected }).await;
}

pub(super) async fn open(proxy: &Proxy, fields: &str) -> Client {
    tunnel(Client::connect(proxy.web()).await, "/", fields).await
}

async fn has_problem(proxy: &Proxy, cause: &str) -> bool {
    let overview = proxy.admin_get("/api/v1/overview").await.json();
    let problems = overview["problems"].as_object().expect("a map");
    problems.values().any(|problem| problem["cause"] == cause)
}

pub(super) async fn until_no_problem(proxy: &Proxy, cause: &str) {
    eventually_async(cause, || async { !has_problem(proxy, cause).await }).await;
}

#[tokio::test]
async fn a_user_is_revoked_while_everything_else_is_broken() {
    let app = lasting();
    let config = config(
        &format!("{USERS}    fallback: {{ when: 5xx, direct_response: {{ body_file: page }} }}\n"),
        &app,
    );
    let start = Start::new(&config).file("page", "sorry");
    let proxy = start.file("users", &users(&["ada", "bob"])).start().await;
    let (mut ada, mut bob) = (
        open(&proxy, &login("ada")).await,
        open(&proxy, &login("bob")).await,
    );
    proxy.write(&config.replace("allow:", "alow:"));
    fs::remove_file(proxy.folder().join("page")).unwrap();
    problem(&proxy, "reload_refused").await;

    save(&proxy, "users", users(&["ada", "cyd"]));
    bob.is_closed().await;
    echoes(&mut ada).await;
    for (name, expected) in [("ada", 200), ("bob", 401), ("cyd", 200)] {
        assert_eq!(status(&proxy, &login(name)).await, expected, "{name}");
    }
    assert!(has_problem(&proxy, "reload_refused").await);
}

#[tokio::test]
async fn a_revocation_brings_no_other_edit_into_force() {
    let app = lasting();
    let config = config(USERS, &app) + "runtime: { overload: off, reload: { watch: false } }\n";
    let proxy = Start::new(&config)
        .file("users", &users(&["ada", "bob"]))
        .start()
        .await;
    proxy.write(&config.replace(USERS, ""));
    save(&proxy, "users", users(&["ada"]));
    until_status(&proxy, &login("bob"), 401).await;
    assert_eq!(
        (status(&proxy, &login("ada")).await, status(&proxy, "").await),
        (200, 401)
    );
    proxy.signal(Signal::HUP);
    until_status(&proxy, "", 200).await;
}

#[tokio::test]
async fn an_unusable_line_locks_out_only_its_own_user() {
    let app = lasting();
    let start = Start::new(&config(USERS, &app));
    let proxy = start
        .file("users", &users(&["ada", "bob", "cyd", "dan"]))
        .start()
        .await;
    let damaged = users(&["ada", "dan", "dan"]) + "cyd:{SHA}hunter2\n";
    save(&proxy, "users", [damaged.as_bytes(), b"zo\xeb:x\n"].concat());
    let why = problem(&proxy, "access_file").await.to_string();
    for place in ["users:3 repeats", "users:4 ", "users:5 "] {
        assert!(why.contains(place), "{why}");
        eventually(place, || proxy.stderr().contains(place)).await;
    }
    assert!(!why.contains("hunter2") && !proxy.stderr().contains("hunter2"));
    // The first reading of the file reports the damage, but only the second one removes users.
    until_status(&proxy, &login("bob"), 401).await;
    for (name, expected) in [("ada", 200), ("bob", 401), ("cyd", 401), ("dan", 401)] {
        assert_eq!(status(&proxy, &login(name)).await, expected, "{name}");
    }

    // A reload is refused for these lines, and is repeated once they are gone.
    proxy.signal(Signal::HUP);
    problem(&proxy, "reload_refused").await;
    save(&proxy, "users", users(&["ada", "cyd"]));
    until_status(&proxy, &login("cyd"), 200).await;
    until_no_problem(&proxy, "access_file").await;
    until_no_problem(&proxy, "reload_refused").await;
}

#[tokio::test]
async fn a_swapped_secret_is_followed_and_a_deleted_one_admits_nobody() {
    let app = lasting();
    let start = Start::new(&config(USERS, &app));
    let folder = start.folder().to_owned();
    // As the kubelet does it.
    let swap = |version: &str, names: Option<&[&str]>| {
        fs::create_dir(folder.join(version)).unwrap();
        if let Some(names) = names {
            fs::write(folder.join(version).join("users"), users(names)).unwrap();
        }
        symlink(version, folder.join("..data_tmp")).unwrap();
        fs::rename(folder.join("..data_tmp"), folder.join("..data")).unwrap();
    };
    swap("..1", Some(&["ada", "bob"]));
    symlink("..data/users", folder.join("users")).unwrap();
    let proxy = start.start().await;
    let mut ada = open(&proxy, &login("ada")).await;
    swap("..2", Some(&["ada"]));
    until_status(&proxy, &login("bob"), 401).await;
    echoes(&mut ada).await;

    swap("..3", None);
    ada.is_closed().await;
    assert_eq!(status(&proxy, &login("ada")).await, 401);
    assert!(
        problem(&proxy, "access_file")
            .await
            .to_string()
            .contains("admits nobody")
    );
    swap("..4", Some(&["ada"]));
    until_status(&proxy, &login("ada"), 200).await;
}

#[tokio::test]
async fn a_stopping_process_still_revokes() {
    let app = lasting();
    let config = config(USERS, &app) + "runtime: { overload: off, drain: { min: 0s, max: 5m } }\n";
    let proxy = Start::new(&config)
        .file("users", &users(&["ada", "bob"]))
        .start()
        .await;
    let (mut ada, mut bob) = (
        open(&proxy, &login("ada")).await,
        open(&proxy, &login("bob")).await,
    );
    proxy.signal(Signal::TERM);
    eventually("the drain begins", || proxy.stderr().contains("draining")).await;
    save(&proxy, "users", users(&["ada"]));
    bob.is_closed().await;
    echoes(&mut ada).await;
}

#[tokio::test]
async fn an_allowlist_loses_what_cannot_be_read() {
    let app = lasting();
    let config = config(ALLOWLIST, &app);
    let list = "# office\r\n192.0.2.1\r\n192.0.2.2/31  # lab\r\n\r\n2001:db8::/32";
    let proxy = Start::new(&config).file("list", list).start().await;
    let (mut first, mut second) = (open(&proxy, &client(1)).await, open(&proxy, &client(2)).await);
    assert_eq!(
        (status(&proxy, &client(3)).await, status(&proxy, &client(4)).await),
        (200, 403)
    );
    proxy.write("routes: [");
    problem(&proxy, "reload_refused").await;

    save(&proxy, "list", "192.0.2.1\n192.0.2.2/33\n");
    second.is_closed().await;
    echoes(&mut first).await;
    assert!(
        problem(&proxy, "access_file")
            .await
            .to_string()
            .contains("list:2 ")
    );
    fs::write(proxy.folder().join("list"), "").unwrap();
    first.is_closed().await;
    assert_eq!(status(&proxy, &client(1)).await, 403);
}

#[tokio::test]
async fn a_blocklist_keeps_its_addresses_while_it_is_damaged() {
    let app = lasting();
    let proxy = Start::new(&config(BLOCKLIST, &app))
        .file("list", "")
        .start()
        .await;
    let (mut blocked, mut other) = (open(&proxy, &client(1)).await, open(&proxy, &client(9)).await);
    save(&proxy, "list", "192.0.2.1\n");
    blocked.is_closed().await;

    save(&proxy, "list", "192.0.2,1\n192.0.2.2\n");
    until_status(&proxy, &client(2), 403).await;
    assert_eq!(status(&proxy, &client(1)).await, 403);
    fs::write(proxy.folder().join("list"), "").unwrap();
    eventually("the empty file is reported", || {
        proxy.stderr().contains("completely empty")
    })
    .await;
    fs::remove_file(proxy.folder().join("list")).unwrap();
    eventually("the missing file is reported", || {
        proxy.stderr().contains("cannot be read")
    })
    .await;
    for (number, expected) in [(1, 403), (2, 403), (9, 200)] {
        assert_eq!(status(&proxy, &client(number)).await, expected);
    }

    save(&proxy, "list", "# nobody\n");
    until_status(&proxy, &client(1), 200).await;
    until_no_problem(&proxy, "access_file").await;
    echoes(&mut other).await;
}

#[tokio::test]
async fn a_lost_list_of_trusted_proxies_does_not_make_the_proxy_the_client() {
    let app = lasting();
    let config =
        config("    allow: 127.0.0.0/8\n", &app).replace("proxies: 127.0.0.1", "proxies: '${file:list}'");
    let proxy = Start::new(&config).file("list", "127.0.0.1\n").start().await;
    fs::remove_file(proxy.folder().join("list")).unwrap();
    problem(&proxy, "access_file").await;
    assert_eq!(status(&proxy, &client(1)).await, 403);
    save(&proxy, "list", "127.0.0.2\n");
    until_status(&proxy, &client(1), 200).await;
}

#[tokio::test]
async fn an_empty_file_closes_a_tcp_listener() {
    let app = lasting();
    let config = format!(
        "listeners: {{ web: {{ address: 127.0.0.1:0, tcp: {{ cluster: app, allow: '${{file:list}}' }} }} }}\n\
         clusters: {{ app: {{ endpoints: ['{}'] }} }}\n",
        app.address()
    );
    let proxy = Start::new(&config).file("list", "127.0.0.1").start().await;
    let mut connection = open(&proxy, "").await;
    save(&proxy, "list", "# nobody\n");
    connection.is_closed().await;
}

#[tokio::test]
async fn a_start_refuses_a_bad_line_and_accepts_two_equal_lists() {
    let app = lasting();
    let failed = Start::new(&config(ALLOWLIST, &app))
        .file("list", "10.0.0.0/8\nhunter2\n")
        .fail()
        .await;
    assert!(
        failed.stderr.contains("line 2 of `list` is not an address block"),
        "{}",
        failed.stderr
    );
    assert!(!failed.stderr.contains("hunter2"));
    assert!(
        !failed.stderr.contains("this change was tried"),
        "{}",
        failed.stderr
    );
    let second =
        "  - { match: { client_ip: '${file:other}' }, direct_response: { status: 403 } }\n  - cluster: app\n";
    let routes = BLOCKLIST.replace("  - cluster: app\n", second);
    let proxy = Start::new(&config(&routes, &app))
        .file("list", "")
        .file("other", "")
        .start()
        .await;
    assert_eq!(status(&proxy, &client(1)).await, 200);
}
