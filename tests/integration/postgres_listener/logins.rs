use std::process::Command;

use super::client::{Client, message};
use super::{FRESH, config, pair, reads, status_has};
use crate::support::eventually_async;
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, proxy};

pub(super) const ROLES: &str = "create role open login; create role shop login password 'hünter2'; create role expired login password 'hünter2' valid until '2001-01-01';
    set password_encryption = md5; create role old login password 'hünter2'";

fn psql(proxy: &Proxy, options: &str) -> String {
    psql_at(proxy.web().port(), options)
}

pub(super) fn psql_at(port: u16, options: &str) -> String {
    run_psql(port, options, "select 'in' /* bellwether: replica */")
}

pub(super) fn run_psql(port: u16, options: &str, statement: &str) -> String {
    let target = format!("host=127.0.0.1 port={port} dbname=postgres password=hünter2 {options}");
    let output = Command::new("psql")
        .args(["-XAtwc", statement, &target])
        .output()
        .unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .trim()
        .to_owned()
}

async fn reaches_replica(proxy: &Proxy, options: &str) {
    let before = reads(proxy, "replica").await;
    eventually_async(options, || async {
        assert_eq!(psql(proxy, options), "in");
        reads(proxy, "replica").await > before
    })
    .await;
}

pub(super) fn refuses_wrong_passwords(proxy: &Proxy) {
    for options in [
        "user=shop password=x",
        "user=old password=x",
        "user=plain",
        "user=expired",
        "user=absent",
        r"user=x\'or\'1",
    ] {
        let said = psql(proxy, options);
        assert!(
            said.contains("password authentication failed"),
            "{options}: {said}"
        );
    }
}

#[tokio::test]
async fn the_primary_decides_and_one_login_serves_all_members() {
    let mut authority = Authority::new("databases");
    let (primary, replica) = pair(Some(&authority.issue("server", &["db.test"])), ROLES).await;
    let own = authority.issue("proxy", &["proxy.test"]);
    let (cert, key, ca) = (own.cert.display(), own.key.display(), authority.ca().display());
    let config = config([&primary, &replica], FRESH)
        .replace(
            "address:",
            &format!("tls: {{ certificates: [{{ cert: {cert}, key: {key} }}] }}, address:"),
        )
        .replace(
            "endpoints:",
            &format!("tls: {{ ca: {ca}, server_name: db.test }}, endpoints:"),
        );
    let proxy = proxy(&config).await;
    for options in [
        "user=shop channel_binding=require",
        "user=shop channel_binding=disable",
        "user=old",
        "user=open",
    ] {
        reaches_replica(&proxy, options).await;
    }
    refuses_wrong_passwords(&proxy);
    assert!(psql(&proxy, "user=open sslmode=disable").contains("requires TLS"));
    primary.sql("alter role shop password 'new'");
    assert!(psql(&proxy, "user=shop").contains("authentication failed"));
    assert_eq!(psql(&proxy, "user=shop password=new"), "in");

    let identity = format!("cert: {cert}, key: {key}, server_name:");
    let hba = primary.sql("show hba_file");
    primary.sql(&format!(
        "copy (values ('local all all trust'), ('host all,replication all all trust')) to '{hba}'; select pg_reload_conf()"
    ));
    eventually_async("the server asks for nothing", || async {
        psql(&proxy, "user=bellwether") == "in"
    })
    .await;
    proxy.reload(&config.replace("server_name:", &identity)).await;
    assert!(psql(&proxy, "user=bellwether").contains("authentication failed"));
    assert!(psql(&proxy, "user=open").contains("no password to check"));

    let early = [&message(0, [4, 210, 22, 47])[1..], b"injected"].concat();
    for bytes in [
        early,
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        10_001_u32.to_be_bytes().to_vec(),
    ] {
        assert_eq!(
            Client::connect(proxy.web()).await.ask(&[bytes]).await,
            "FATAL 08P01"
        );
    }
    let logs = proxy.stdout() + &proxy.stderr();
    assert!(
        ["nter2", "SCRAM-SHA-256$", "'in'"]
            .iter()
            .all(|secret| !logs.contains(secret)),
        "{logs}"
    );
}

#[tokio::test]
async fn without_verifiers_a_login_is_relayed_or_uses_a_written_password() {
    let (primary, replica) = pair(None, &format!("{ROLES}; drop schema bellwether cascade")).await;
    let proxy = proxy(&config([&primary, &replica], FRESH)).await;
    reaches_replica(&proxy, "user=open").await;
    assert_eq!(psql(&proxy, "user=shop"), "in");
    assert_eq!(reads(&proxy, "session").await, 1.0);
    status_has(&proxy, "CREATE FUNCTION bellwether.verifier").await;
    refuses_wrong_passwords(&proxy);

    let users =
        format!("{FRESH}, users: {{ shop: hünter2, old: hünter2, expired: hünter2, absent: hünter2 }}");
    proxy.reload(&config([&primary, &replica], &users)).await;
    reaches_replica(&proxy, "user=shop").await;
    reaches_replica(&proxy, "user=old").await;
    refuses_wrong_passwords(&proxy);

    let url = format!("postgres://test:p%40ss@{}/postgres", proxy.web());
    primary.run("pgbench", &["-iq", &url]);
    primary.run("pgbench", &["-c2", "-t20", "-Mprepared", &url]);
    assert!(primary.run("pg_dump", &[&url]).lines().count() > 100_000);
    primary.run("pg_basebackup", &["-ND", "copy", "-c", "fast", "-d", &url]);
}
