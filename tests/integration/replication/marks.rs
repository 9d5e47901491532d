//! Endpoints that may differ from the others, and changes of the endpoints of copies.

use std::time::Duration;

use rustix::process::Signal;

use super::stores::Mode::{Dead, Hangs, Responds, Up};
use super::stores::*;
use crate::status::problem;
use crate::support::client::{ask, get};
use crate::support::proxy::{Proxy, Start, proxy, with};
use crate::support::{eventually, eventually_async};

/// Waits until the stores have these causes of being incomplete.
async fn causes_become(proxy: &Proxy, stores: &Stores, expected: [&str; 3]) {
    eventually_async(&format!("the causes are {expected:?}"), || async {
        let view = proxy.admin_get("/api/v1/copies").await.json();
        let all = view["endpoints"].as_array().unwrap();
        let cause = |address: std::net::SocketAddr| {
            let port = format!(":{}", address.port());
            let own = all
                .iter()
                .find(|own| own["endpoint"].as_str().unwrap().ends_with(&port))?;
            Some(own["cause"].as_str().unwrap_or(""))
        };
        stores.addresses().map(cause) == expected.map(Some)
    })
    .await;
}

async fn crash(proxy: Proxy) {
    proxy.signal(Signal::KILL);
    proxy.finished().await;
}

#[tokio::test]
async fn an_endpoint_that_does_not_take_a_write_gets_no_reads_also_after_a_restart() {
    for (status, cause) in [
        (401, "refused"),
        (307, "refused"),
        (302, "redirected"),
        (504, "overtaken"),
    ] {
        let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
        let config = stores.config("ack: all", &in_folder(folder.path()));
        let first = proxy(&config).await;
        stores.set([Up, Up, Responds(status)]);
        assert_eq!(outcome(&post(&first, "a").await), (504, "executed-unreplicated"));
        causes_become(&first, &stores, ["", "", cause]).await;
        assert!(copies_command(&first, &[]).contains("last failure: POST /write: "));
        stores.set([Up; 3]);
        // The mark is stored before a later write.
        post(&first, "b").await;
        crash(first).await;
        let second = proxy(&config).await;
        late_writes_become(&second, 0.0).await;
        causes_become(&second, &stores, ["", "", cause]).await;
        assert_eq!(readers(&second).await, "01");
    }
}

#[tokio::test]
async fn a_redirect_of_all_endpoints_reaches_the_client_and_marks_none() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config("", IN_MEMORY)).await;
    assert_eq!(ask(proxy.web(), "POST", "/status/302", "", b"").await.status, 302);
    causes_become(&proxy, &stores, [""; 3]).await;
}

#[tokio::test]
async fn a_try_that_outlasts_its_time_or_the_process_marks_its_endpoint() {
    let stores = Stores::new();
    // The two stores that are up must respond within this time, or they are marked too.
    let impatient = proxy(&stores.config("timeout: 2s", IN_MEMORY)).await;
    stores.set([Up, Up, Hangs]);
    post(&impatient, "a").await;
    causes_become(&impatient, &stores, ["", "", "overtaken"]).await;

    let folder = tempfile::tempdir().unwrap();
    let config = stores.config(MAJORITY, &in_folder(folder.path()));
    let first = proxy(&config).await;
    post(&first, "b").await;
    let file = rusqlite::Connection::open(folder.path().join("app.db")).unwrap();
    let marked = || file.query_row("select sum(incomplete > 0) from endpoints", [], |row| row.get(0));
    eventually("the slow try is stored", || marked() == Ok(1)).await;
    causes_become(&first, &stores, [""; 3]).await;
    stores.set([Up; 3]);
    eventually("its end is stored", || marked() == Ok(0)).await;
    stores.set([Up, Up, Hangs]);
    post(&first, "c").await;
    eventually("the slow try is stored", || marked() == Ok(1)).await;
    crash(first).await;
    causes_become(&proxy(&config).await, &stores, ["", "", "overtaken"]).await;
}

#[tokio::test]
async fn a_bad_write_from_before_a_crash_is_given_up_and_stays_unknown() {
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let config = stores.config(MAJORITY, &in_folder(folder.path()));
    let first = proxy(&config).await;
    stores.set([Responds(400), Hangs, Responds(503)]);
    let mut client = std::net::TcpStream::connect(first.web()).unwrap();
    let request = b"POST /status/500 HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
    std::io::Write::write_all(&mut client, request).unwrap();
    let file = rusqlite::Connection::open(folder.path().join("app.db")).unwrap();
    let queued = || {
        file.query_row("select count(*) from queues where endpoint != ''", [], |row| {
            row.get(0)
        })
    };
    eventually("the refusal is stored", || queued() == Ok(2)).await;
    crash(first).await;
    stores.set([Up; 3]);
    let second = proxy(&config).await;
    eventually("the write is given up", || queued() == Ok(0)).await;
    assert_eq!(post(&second, "good").await.status, 201);
    assert_eq!(
        second.metrics().await.sum("bellwether_endpoint_incomplete", &[]),
        3.0
    );
    assert_eq!(get(second.web(), "/").await.status, 404, "reads go on");
}

#[tokio::test]
async fn another_spelling_of_the_addresses_keeps_the_late_writes() {
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let config = stores.config(MAJORITY, &in_folder(folder.path()));
    let named = config
        .replace("[127.0.0.1", "[localhost")
        .replace(", 127.0.0.1", ", localhost");
    let first = proxy(&config).await;
    stores.set([Up, Up, Dead]);
    post(&first, "a").await;
    first.reload(&named).await;
    eventually("the names are in force", || {
        copies_command(&first, &[]).contains("localhost")
    })
    .await;
    post(&first, "b").await;
    stores.set([Up, Up, Responds(503)]);
    first.signal(Signal::TERM);
    first.finished().await;
    stores.set([Up; 3]);
    let second = proxy(&config).await;
    stores.all_have(&["a", "b"]).await;
    causes_become(&second, &stores, [""; 3]).await;
}

#[tokio::test]
async fn all_endpoints_can_be_replaced_only_in_steps() {
    let (old, new, folder) = (Stores::new(), Stores::new(), tempfile::tempdir().unwrap());
    let late = in_folder(folder.path());
    let proxy = proxy(&old.config(MAJORITY, &late)).await;
    post(&proxy, "a").await;
    let replaced = new.config(MAJORITY, &late);
    assert!(Start::new(&replaced).fail().await.stderr.contains("E0660"));
    proxy.write(&replaced);
    eventually("the reload is refused", || proxy.stderr().contains("E0660")).await;
    proxy
        .reload(&replaced.replace("endpoints: [", &format!("endpoints: [{}, ", old.addresses()[0])))
        .await;
    causes_become(&proxy, &new, ["added"; 3]).await;
    for address in new.addresses() {
        copies_command(&proxy, &["app", "accept", &address.to_string()]);
    }
    proxy.reload(&replaced).await;
    assert_eq!(readers(&proxy).await, "012");
}

#[tokio::test]
async fn a_purge_of_an_object_that_a_cache_lacks_is_applied() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config("ack: { copies: all, within: 30s }", IN_MEMORY)).await;
    stores.set([Responds(200), Responds(412), Responds(404)]);
    assert_eq!(ask(proxy.web(), "PURGE", "/a", "", b"").await.status, 200);
    causes_become(&proxy, &stores, [""; 3]).await;
}

#[tokio::test]
async fn reads_go_on_when_every_endpoint_has_refused_a_write() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config("ack: 1", IN_MEMORY)).await;
    stores.set([Up, Responds(409), Responds(409)]);
    post(&proxy, "a").await;
    causes_become(&proxy, &stores, ["", "refused", "refused"]).await;
    assert!(!copies_command(&proxy, &[]).contains("it serves reads"));
    stores.set([Responds(409), Up, Up]);
    post(&proxy, "b").await;
    causes_become(&proxy, &stores, ["refused"; 3]).await;
    late_writes_become(&proxy, 0.0).await;
    stores.set([Up; 3]);
    assert_eq!(readers(&proxy).await, "012");
    assert_eq!(copies_command(&proxy, &[]).matches("it serves reads").count(), 3);
    eventually("it is logged", || {
        proxy.stderr().contains("no endpoint is complete")
    })
    .await;
}

#[tokio::test]
async fn accept_with_a_mark_does_not_hide_a_later_refusal() {
    let stores = Stores::new();
    let proxy = proxy(&stores.config(MAJORITY, IN_MEMORY)).await;
    let address = stores.addresses()[2].to_string();
    stores.set([Up, Up, Responds(403)]);
    let mut marks = Vec::new();
    for body in ["a", "b"] {
        post(&proxy, body).await;
        late_writes_become(&proxy, 0.0).await;
        let shown = copies_command(&proxy, &[]);
        marks.push(
            shown
                .split("--mark ")
                .nth(1)
                .unwrap()
                .split('`')
                .next()
                .unwrap()
                .to_owned(),
        );
    }
    let accept = |mark: &str| copies_command(&proxy, &["app", "accept", &address, "--mark", mark]);
    assert!(accept(&marks[0]).contains("was marked again"));
    assert!(!accept(&marks[1]).contains("incomplete"));
    causes_become(&proxy, &stores, [""; 3]).await;
}

#[tokio::test]
async fn marks_without_a_file_pass_to_a_new_executable() {
    let stores = Stores::new();
    let first = proxy(&stores.config("ack: 1", IN_MEMORY)).await;
    stores.set([Up, Responds(403), Responds(503)]);
    post(&first, "a").await;
    causes_become(&first, &stores, ["", "refused", ""]).await;
    eventually("the late write fails", || {
        copies_command(&first, &[]).contains(": 503")
    })
    .await;
    let (second, _) = first.replace().await;
    causes_become(&second, &stores, ["", "refused", "unknown"]).await;
}

#[tokio::test]
async fn an_endpoint_that_comes_with_replicate_or_a_new_name_or_is_joining_is_incomplete() {
    let stores = Stores::new();
    let (two, last) = (&stores.addresses()[..2], stores.addresses()[2]);
    let all = stores.config("", IN_MEMORY);
    let renamed = with("", "    replicate: { late: memory }\n", two).replace("app", "former");
    for before in [with("", "", two), renamed] {
        let proxy = proxy(&before).await;
        proxy.reload(&all).await;
        causes_become(&proxy, &stores, ["", "", "added"]).await;
    }
    let proxy = proxy(&stores.config("", &format!("{{ late: memory, joining: '{last}' }}"))).await;
    causes_become(&proxy, &stores, ["", "", "added"]).await;
}

#[tokio::test]
async fn a_try_that_is_still_connecting_leaves_no_mark() {
    // A listener with a full queue drops further attempts, as a machine does that is off.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let dark = listener.local_addr().unwrap();
    let mut filling = Vec::new();
    let wait = std::time::Duration::from_millis(200);
    while let Ok(stream) = std::net::TcpStream::connect_timeout(&dark, wait) {
        filling.push(stream);
    }
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let cluster = format!(
        "    replicate: {}\n    connect_timeout: 20s\n",
        in_folder(folder.path())
    );
    let config = with("    ack: 1\n", &cluster, &[stores.addresses()[0], dark]);
    let first = proxy(&config).await;
    post(&first, "a").await;
    first.signal(Signal::TERM);
    first.finished().await;
    let second = proxy(&config).await;
    late_writes_become(&second, 1.0).await;
    assert!(!copies_command(&second, &[]).contains("incomplete"));
}

#[tokio::test]
async fn a_slow_write_that_needs_an_added_endpoint_is_acknowledged() {
    let slow = || {
        crate::support::upstream::Upstream::each(|mut peer| async move {
            while let Some(request) = peer.request().await? {
                tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
                peer.answer(&request, 200, "", b"").await?;
            }
            Ok(())
        })
    };
    let (old, new) = (slow(), slow());
    let replicate = format!(
        "    replicate: {{ late: memory, joining: '{}' }}\n",
        new.address()
    );
    let route = "    ack: { copies: all, within: 1s }\n";
    let config = crate::support::proxy::with(route, &replicate, &[old.address(), new.address()]);
    assert_eq!(post(&proxy(&config).await, "a").await.status, 200);
}

#[tokio::test]
async fn status_names_a_store_that_came_back_empty_and_its_advice_ends_the_reads_there() {
    let (stores, folder) = (Stores::new(), tempfile::tempdir().unwrap());
    let config = stores.config("ack: all", &in_folder(folder.path()));
    let proxy = proxy(&config).await;
    post(&proxy, "a").await;
    for index in 0..3 {
        (stores.at(index).values).insert("/key".into(), ("1".into(), b"value".into()));
    }
    let read = async || {
        get(proxy.web(), "/key").await;
        tokio::time::sleep(Duration::from_millis(15)).await;
    };
    for _ in 0..90 {
        read().await;
    }
    stores.at(2).values.clear();
    let empty = stores.addresses()[2];
    // Without writes it serves nothing at all, so it is ejected after a few seconds.
    for cause in ["endpoints_disagree", "endpoints_out"] {
        let traffic = async {
            loop {
                read().await;
            }
        };
        let found = tokio::select! {
            found = problem(&proxy, cause) => found.to_string(),
            () = traffic => unreachable!(),
        };
        assert!(
            found.contains(&format!("whether {empty} came back without its data")),
            "{found}"
        );
    }
    causes_become(&proxy, &stores, ["", "", ""]).await;

    proxy.reload(&config.replace(&format!(", {empty}"), "")).await;
    proxy.reload(&config).await;
    causes_become(&proxy, &stores, ["", "", "added"]).await;
    post(&proxy, "b").await;
    stores.all_have(&["a", "b"]).await;
    assert_eq!(readers(&proxy).await, "01");
}
