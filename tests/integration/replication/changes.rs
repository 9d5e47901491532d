//! Changes of the stores of a register, by the shell lines of the documentation.

use std::net::SocketAddr;
use std::path::Path;

use super::roster::config;
use super::stores::*;
use crate::support::client::{ask, get};
use crate::support::etcd::Etcd;
use crate::support::eventually_async;
use crate::support::proxy::{Proxy, proxy};

/// Keys that shells, curl and patterns treat specially.
const KEYS: [&str; 11] = [
    "/",
    "/.env",
    "/.well-known/flags",
    "/u/[42]",
    "/t/{id}",
    "/q?filter[name]=x&y=$z",
    "/e?",
    "/caf%C3%A9",
    "/a%20b",
    "/it's*",
    "/~last",
];

fn change(versions: &str, from: &[SocketAddr], to: &[SocketAddr]) -> String {
    config(
        &[from, to].concat(),
        &format!("{versions}, joining: {to:?}, leaving: {from:?}"),
    )
}

async fn write_all(proxy: &Proxy, keys: &[impl AsRef<str>]) {
    for key in keys.iter().map(AsRef::as_ref) {
        assert_eq!(
            ask(proxy.web(), "PUT", key, "", key.as_bytes()).await.status,
            204,
            "{key}"
        );
    }
}

async fn has_all(proxy: &Proxy, keys: &[impl AsRef<str>]) {
    for key in keys.iter().map(AsRef::as_ref) {
        assert_eq!(get(proxy.web(), key).await.text(), key);
    }
}

async fn is_refused(proxy: &Proxy, config: &str) {
    let refusals = || proxy.stderr().matches("may still lack values").count();
    let before = refusals();
    proxy.write(config);
    crate::support::eventually("the reload is refused", || refusals() > before).await;
}

/// Runs the block of the documentation that begins with this text, with these keys in their file. True if it succeeds.
async fn run_documented(proxy: &Proxy, start: &str, keys: &[&str]) -> bool {
    let mut blocks = include_str!("../../../docs/replication.md").split("```");
    let block = blocks.find_map(|block| {
        block
            .strip_prefix("sh\n")
            .filter(|lines| lines.starts_with(start))
    });
    let lines = block
        .unwrap()
        .replace("settings", "app")
        .replace("localhost:8080", &proxy.web().to_string());
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("keys"), keys.join("\n") + "\n").unwrap();
    let programs = Path::new(crate::support::binary()).parent().unwrap();
    let mut shell = std::process::Command::new("timeout");
    shell
        .args(["120", "sh", "-c", &lines])
        .current_dir(folder.path())
        .env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()),
        )
        .env("BELLWETHER_ADMIN", proxy.admin().to_string());
    let output = tokio::task::spawn_blocking(move || shell.output());
    output.await.unwrap().unwrap().status.success()
}

#[tokio::test]
async fn the_proxy_copies_every_key_of_etcd_before_the_change_can_end() {
    let servers: [Etcd; 3] = tokio::join!(Etcd::alone(), Etcd::alone(), Etcd::alone()).into();
    let addresses = servers.each_ref().map(|server| server.addresses()[0]);
    let (old, new) = addresses.split_at(1);
    let replace = async |versions: &str, more: usize| {
        let mut keys: Vec<String> = (0..more).map(|number| format!("/n/{number}")).collect();
        keys.extend(KEYS.map(String::from));
        let versions = format!("{versions}, etcd: /{versions}");
        let proxy = proxy(&config(old, &versions)).await;
        write_all(&proxy, &keys).await;
        proxy.reload(&change(&versions, old, new)).await;
        is_refused(&proxy, &config(new, &versions)).await;
        assert!(run_documented(&proxy, "until", &[]).await);
        proxy
            .reload(&format!("{}# again\n", config(new, &versions)))
            .await;
        has_all(&proxy, &keys).await;
    };
    // More keys than one listing has.
    tokio::join!(replace("latest", 300), replace("all", 0));
}

#[tokio::test]
async fn other_stores_change_only_after_every_key_was_read() {
    for versions in ["latest", "all"] {
        let (old, new) = (Stores::new(), Stores::new());
        let proxy = proxy(&config(&old.addresses(), versions)).await;
        write_all(&proxy, &KEYS).await;
        assert_eq!(ask(proxy.web(), "DELETE", "/gone", "", b"").await.status, 204);
        proxy
            .reload(&change(versions, &old.addresses(), &new.addresses()))
            .await;
        assert!(!run_documented(&proxy, "test", &["/never-written"]).await);
        is_refused(&proxy, &config(&new.addresses(), versions)).await;
        let keys = [&KEYS[..], &["/gone", "/.bellwether-stores-app"]].concat();
        assert!(run_documented(&proxy, "test", &keys).await);
        proxy
            .reload(&format!("{}# again\n", config(&new.addresses(), versions)))
            .await;
        has_all(&proxy, &KEYS).await;
    }
}

#[tokio::test]
async fn going_back_needs_a_copy_only_after_the_change_has_ended() {
    let (old, new) = (Stores::new(), Stores::new());
    let (old, new) = (&old.addresses(), &new.addresses());
    let proxy = proxy(&config(old, "latest")).await;
    write_all(&proxy, &["/early"]).await;
    proxy.reload(&change("latest", old, new)).await;
    has_all(&proxy, &["/early"]).await;
    proxy.reload(&change("latest", new, old)).await;
    eventually_async("the change is called off", || async {
        proxy.admin_get("/api/v1/stores").await.json()["clusters"][0]["state"] == "copied"
    })
    .await;
    proxy.reload(&config(old, "latest")).await;

    proxy.reload(&change("latest", old, new)).await;
    assert!(run_documented(&proxy, "test", &["/early"]).await);
    proxy.reload(&config(new, "latest")).await;
    write_all(&proxy, &["/late"]).await;
    proxy.reload(&change("latest", new, old)).await;
    has_all(&proxy, &["/early"]).await;
    is_refused(&proxy, &config(old, "latest")).await;
    assert!(run_documented(&proxy, "test", &["/early", "/late"]).await);
    proxy.reload(&format!("{}# again\n", config(old, "latest"))).await;
    has_all(&proxy, &["/early", "/late"]).await;
}

#[tokio::test]
async fn a_joining_store_that_is_a_copy_takes_no_seat() {
    let (old, new) = (Stores::new(), Stores::new());
    let (from, to) = (&old.addresses()[..1], &new.addresses()[..1]);
    let proxy = proxy(&config(from, "latest")).await;
    write_all(&proxy, &["/before"]).await;
    let snapshot = old.at(0).values.clone();
    new.at(0).values = snapshot;
    write_all(&proxy, &["/after"]).await;
    let keys = format!("latest, joining: {to:?}, leaving: {from:?}");
    proxy.reload(&config(&[to, from].concat(), &keys)).await;
    assert_eq!(get(proxy.web(), "/after").await.status, 503);
    is_refused(&proxy, &config(to, "latest")).await;
    new.at(0).values.clear();
    eventually_async("the emptied store joins", || async {
        get(proxy.web(), "/after").await.text() == "/after"
    })
    .await;
}

#[tokio::test]
async fn the_copy_stops_at_a_key_of_a_cluster_that_keeps_conflicts() {
    let servers: [Etcd; 2] = tokio::join!(Etcd::alone(), Etcd::alone()).into();
    let addresses = servers.each_ref().map(|server| server.addresses()[0]);
    let (old, new) = addresses.split_at(1);
    let carts = config(old, "all, etcd: /shop").replace("app", "carts");
    write_all(&proxy(&carts).await, &["/cart"]).await;
    let proxy = proxy(&config(old, "latest, etcd: /shop")).await;
    write_all(&proxy, &["/setting"]).await;
    proxy.reload(&change("latest, etcd: /shop", old, new)).await;
    crate::support::eventually("the key is named", || {
        proxy
            .stderr()
            .contains("/cart: it belongs to a cluster with `versions: all`")
    })
    .await;
}
