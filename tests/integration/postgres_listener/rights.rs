//! Nobody gets in by the rights of the proxy, and nobody is thrown out by a new password.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use tokio::net::{TcpListener, TcpSocket};

use super::logins::{ROLES, psql_at};
use super::{
    Client, FOR_REPLICA, FRESH, PAUSE, RESUME, config, pair, reach_replica, reads, session, status_has,
};
use crate::support::proxy::proxy;
use crate::support::{background, eventually, eventually_async};

/// A port whose connections reach the proxy from 127.0.0.9.
async fn from_afar(proxy: SocketAddr) -> u16 {
    let listener = background()
        .spawn(TcpListener::bind("127.0.0.1:0"))
        .await
        .unwrap()
        .unwrap();
    let port = listener.local_addr().unwrap().port();
    background().spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 9], 0).into()).unwrap();
            let mut server = socket.connect(proxy).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    port
}

#[tokio::test]
async fn a_server_that_trusts_the_proxy_admits_no_stranger() {
    let (primary, replica) = pair(None, ROLES).await;
    primary.sql(&format!(
        "copy (values ('local all all trust'), ('host all,replication all all trust')) to '{}'; select pg_reload_conf()",
        primary.sql("show hba_file")
    ));
    eventually("the server trusts", || {
        psql_at(primary.address().port(), "user=shop password=x") == "in"
    })
    .await;
    let with = |keys| config([&primary, &replica], keys);
    let proxy = proxy(&with("")).await;
    let (near, far) = (proxy.web().port(), from_afar(proxy.web()).await);
    for (port, options, said) in [
        (near, "user=open", "in"),
        (far, "user=shop", "in"),
        (far, "user=old", "in"),
        (far, "user=shop password=x", "password authentication failed"),
        (far, "user=old password=x", "password authentication failed"),
        (far, "user=shop password=x replication=true", "FATAL"),
        (far, "user=expired", "no password to check"),
        (far, "user=open", "no password to check"),
    ] {
        let got = psql_at(port, options);
        assert!(
            got == said || (said != "in" && got.contains(said)),
            "{options}: {got}"
        );
    }
    status_has(&proxy, "Logins as open to app are refused").await;

    proxy.reload(&with("users: { open: hünter2 }")).await;
    assert_eq!(psql_at(far, "user=open"), "in");
    assert!(psql_at(far, "user=open password=x").contains("authentication failed"));
    proxy.reload(&with("trust: 127.0.0.9")).await;
    assert_eq!(psql_at(far, "user=open password=x"), "in");

    proxy
        .reload(&with("allow_roles: { shop: 127.0.0.9, '*': 127.0.0.1 }"))
        .await;
    for (port, role, is_admitted) in [
        (far, "shop", true),
        (near, "shop", false),
        (far, "old", false),
        (near, "old", true),
    ] {
        let got = psql_at(port, &format!("user={role}"));
        assert_eq!(
            (got == "in", got.contains("does not admit")),
            (is_admitted, !is_admitted),
            "{role}: {got}"
        );
    }
    proxy
        .logged(|line| {
            line["fields"]["role"] == "old"
                && line["fields"]["database"] == "postgres"
                && line["reason"] == "denied"
        })
        .await;
}

#[tokio::test]
async fn a_revoked_session_reads_no_more_after_a_restart_of_the_primary() {
    let (mut primary, replica) = pair(None, "").await;
    let proxy = proxy(&config([&primary, &replica], "consistency: eventual")).await;
    let client = session(&proxy, &[]).await;
    reach_replica(&proxy, &client).await;
    primary.stop();
    primary.start_again().await;
    eventually("the primary knows the session", || {
        primary.sql("select count(*) from pg_stat_activity where usename = 'plain'") == "1"
    })
    .await;
    primary.sql("alter role plain nologin");
    primary.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'plain'");
    assert_eq!(client.answer().await, "FATAL 57P01");
}

#[tokio::test]
async fn sessions_outlast_a_new_password() {
    let (mut primary, replica) = pair(None, ROLES).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    let url = format!("postgres://shop:h%C3%BCnter2@{}/postgres", proxy.web());
    let mut psql = Command::new("psql")
        .args(["-XAtw", "-vON_ERROR_STOP=1", &url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (input, output) = (psql.stdin.take().unwrap(), psql.stdout.take().unwrap());
    let lines = RefCell::new(BufReader::new(output).lines());
    let ask = |statement: &str| {
        writeln!(&input, "{statement};").unwrap();
        lines.borrow_mut().next().expect("the session goes on").unwrap()
    };
    assert_eq!(ask("select txid_current() > 0"), "t");
    primary.sql("alter role shop password 'new'");
    let paused = proxy.admin_post(PAUSE, r#"{"max": "1m"}"#).await.text();
    assert!(paused.contains("whose password has changed"), "{paused}");
    proxy.admin_post(RESUME, "{}").await;
    status_has(&proxy, "postgres_password").await;
    assert_eq!(psql_at(proxy.web().port(), "user=shop password=new"), "in");
    assert!(psql_at(proxy.web().port(), "user=shop").contains("authentication failed"));
    let before = reads(&proxy, "replica").await;
    eventually_async("the old session reaches a replica", || async {
        ask(FOR_REPLICA);
        reads(&proxy, "replica").await > before
    })
    .await;
    let paused = proxy.admin_post(PAUSE, r#"{"max": "1m"}"#).await;
    assert!(
        paused.status == 200 && !paused.text().contains("ending_sessions"),
        "{}",
        paused.text()
    );
    primary.stop();
    replica.promote();
    proxy.admin_post(RESUME, "{}").await;
    assert_eq!(ask("select txid_current() > 0"), "t");
    drop(input);
    assert!(psql.wait().unwrap().success());
}

#[tokio::test]
async fn a_new_password_of_the_proxy_is_used_whichever_worker_reads_next() {
    let (primary, replica) = pair(None, "").await;
    let before = config([&primary, &replica], FRESH) + "runtime: { worker_threads: 2, overload: off }\n";
    let proxy = proxy(&before).await;
    let first = Client::new(proxy.web()).await;
    reach_replica(&proxy, &first).await;

    primary.sql("alter role bellwether password 'other'");
    for server in [&primary, &replica] {
        let verifier = "select rolpassword from pg_authid where rolname = 'bellwether'";
        eventually("it has the password", || {
            server.sql(verifier) == primary.sql(verifier)
        })
        .await;
        server.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'bellwether'");
    }
    proxy.reload(&before.replace("secret", "other")).await;
    // The first session stays, so this one gets the other worker.
    reach_replica(&proxy, &Client::new(proxy.web()).await).await;
}
