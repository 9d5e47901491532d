//! Late writes in a file: crashes, new executables, a full disk, files of earlier versions.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use super::stores::Mode::{Dead, Up};
use super::stores::*;
use crate::support::client::{Client, ask};
use crate::support::mounts;
use crate::support::proxy::{Start, proxy};
use crate::support::{eventually, eventually_async};

#[tokio::test]
async fn late_writes_survive_kill_9_only_in_a_file() {
    let folder = tempfile::tempdir().unwrap();
    for (replicate, expected) in [(in_folder(folder.path()), "abcd"), (IN_MEMORY.to_owned(), "d")] {
        let stores = Stores::new();
        let config = stores.config(MAJORITY, &replicate);
        stores.set([Up, Up, Dead]);
        for body in ["a", "b", "c"] {
            let proxy = proxy(&config).await;
            assert_eq!(post(&proxy, body).await.status, 201);
            proxy.signal(Signal::KILL);
            proxy.finished().await;
        }
        let proxy = proxy(&config).await;
        post(&proxy, "d").await;
        stores.set([Up; 3]);
        late_writes_become(&proxy, 0.0).await;
        assert_eq!(stores.at(2).appended.concat(), expected);
    }
    assert_eq!(
        folder
            .path()
            .join("app.db")
            .metadata()
            .unwrap()
            .permissions()
            .mode()
            & 0o77,
        0
    );
}

#[tokio::test]
async fn a_new_executable_fails_no_write_and_keeps_the_order() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config(MAJORITY, "{ late: late }")).await;
    stores.set([Up, Up, Dead]);
    let (address, is_replaced) = (proxy.web(), AtomicBool::new(false));
    let writes = async {
        let mut bodies = Vec::new();
        while !is_replaced.load(Ordering::SeqCst) {
            let body = bodies.len().to_string();
            assert_eq!(ask(address, "POST", "/", "", body.as_bytes()).await.status, 201);
            bodies.push(body);
        }
        bodies
    };
    let replace = async {
        let replaced = proxy.replace().await;
        is_replaced.store(true, Ordering::SeqCst);
        replaced
    };
    let (bodies, (_proxy, status)) = tokio::join!(writes, replace);
    assert!(status.success());
    stores.set([Up; 3]);
    stores.all_have(&bodies).await;
}

#[tokio::test]
async fn two_processes_take_turns_at_one_file() {
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let config = stores.config(MAJORITY, &in_folder(folder.path()));
    let proxies = [proxy(&config).await, proxy(&config).await];
    stores.set([Up, Up, Dead]);
    let bodies = ["a", "b", "c", "d", "e", "f"];
    for (body, proxy) in bodies.iter().zip(proxies.iter().cycle()) {
        assert_eq!(post(proxy, body).await.status, 201);
    }
    proxies[1].signal(Signal::TERM);
    stores.set([Up; 3]);
    stores.all_have(&bodies).await;
}

#[tokio::test]
async fn a_disk_full_of_late_writes_refuses_new_ones_and_recovers() {
    if !mounts::are_allowed() {
        return mounts::left_out();
    }
    let stores = Stores::new();
    let proxy = Start::new(&stores.config(MAJORITY, "{ late: disk }"))
        .with_small_disk()
        .start()
        .await;
    stores.set([Up, Up, Dead]);
    let (mut client, mut accepted, mut refused) = (Client::connect(proxy.web()).await, Vec::new(), 0);
    while refused < 8 {
        let body = format!("{:30000}", accepted.len() + refused);
        let answer = client.ask("POST", "/", "", body.as_bytes()).await;
        if answer.status == 201 {
            accepted.push(body);
        } else {
            answer.is_refusal(503, "copies_unavailable");
            refused += 1;
        }
    }
    eventually("the cause is logged", || proxy.stderr().contains("disk is full")).await;
    stores.set([Up; 3]);
    stores.all_have(&accepted).await;
    eventually_async("there is room again", || async {
        post(&proxy, &accepted[0]).await.status == 201
    })
    .await;
}

#[tokio::test]
async fn a_file_of_every_version_is_delivered_and_a_later_one_is_refused() {
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let (path, config) = (
        folder.path().join("app.db"),
        stores.config(MAJORITY, &in_folder(folder.path())),
    );
    std::fs::write(&path, include_bytes!("../../stored/late-writes-1.db")).unwrap();
    let change = |sql: &str| {
        rusqlite::Connection::open(&path)
            .unwrap()
            .execute_batch(sql)
            .unwrap();
    };
    for (name, address) in ["a", "b", "c"].iter().zip(stores.addresses()) {
        change(&format!(
            "update endpoints set name = '{address}' where name = '{name}'; update queues set endpoint = '{address}' where endpoint = '{name}'"
        ));
    }
    change("update writes set arrived = unixepoch() * 1000; update bellwether_late set format = 99");
    assert!(Start::new(&config).fail().await.stderr.contains("has format 99"));
    change("update bellwether_late set format = 1");
    let proxy = proxy(&config).await;
    eventually("the writes arrive", || {
        stores.at(2).appended == ["second", "third"]
    })
    .await;
    let last = stores.servers[2].last();
    assert_eq!(
        (&*last.target, last.fields.get("x-team")),
        ("/write?db=x", Some("a"))
    );
    assert!(copies_command(&proxy, &[]).contains(&format!("{}  incomplete", stores.addresses()[2])));
    assert_eq!(stores.servers[0].requests() + stores.servers[1].requests(), 0);
}
