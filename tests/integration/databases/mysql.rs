use std::process::{Command, Output};

use super::{EVENTUAL, Site, asked_again, explains, reads_go_to};
use crate::support::client::{Answer, ask, get};
use crate::support::daemon::{Daemon, ReservedPort};
use crate::support::group::{group, phase_is, write};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{proxy, with};
use crate::support::{eventually, eventually_async};

struct MariaDb {
    _daemon: Daemon,
    port: ReservedPort,
    folder: tempfile::TempDir,
}

fn printed(output: std::io::Result<Output>) -> String {
    let output =
        output.expect("this test needs MariaDB: apt-get install mariadb-server-core mariadb-client-core");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

impl MariaDb {
    async fn start(tls: &Issued) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let port = ReservedPort::new();
        let number = port.address().port();
        let command = |program| {
            let mut command = Command::new(program);
            command.args([
                "--no-defaults",
                "--innodb-log-file-size=4M",
                "--skip-name-resolve",
            ]);
            command.args(["datadir", "tmpdir"].map(|name| format!("--{name}={}", folder.path().display())));
            command.args(rustix::process::geteuid().is_root().then_some("--user=root"));
            command
        };
        printed(
            command("mariadb-install-db")
                .args([
                    "--auth-root-authentication-method=normal",
                    "--skip-test-db",
                    "--force",
                ])
                .output(),
        );
        let mut server = command("/usr/sbin/mariadbd");
        server
            .args(["--bind-address=127.0.0.1", "--socket=socket", "--log-bin=log"])
            .args([
                format!("--port={number}"),
                format!("--server-id={number}"),
                format!("--ssl-cert={}", tls.cert.display()),
                format!("--ssl-key={}", tls.key.display()),
            ]);
        let this = Self {
            _daemon: Daemon::start(&mut server, &[&port]).await,
            port,
            folder,
        };
        eventually("it has a socket", || this.folder.path().join("socket").exists()).await;
        this
    }

    fn sql(&self, statements: &str) -> String {
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "-uroot", "-Ne", statements, "-S"]);
        printed(client.arg(self.folder.path().join("socket")).output())
    }

    fn follow(&self, source: &Self) {
        let port = source.port.address().port();
        self.sql(&format!(
            "change master to master_host='127.0.0.1', master_port={port}, master_user='root'; start slave"
        ));
    }

    fn count(&self, name: &str) -> u64 {
        let query = format!(
            "select variable_value from information_schema.global_status where variable_name = '{name}'"
        );
        self.sql(&query).parse().unwrap()
    }
}

#[tokio::test]
async fn the_primary_of_mariadb_is_writable_and_has_no_source_but_its_own_replica() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(MariaDb::start(&issued), MariaDb::start(&issued));
    b.follow(&a);
    a.sql("create user watcher identified by 'hunter2' require ssl");
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let login = "preset: mysql, user: watcher, password: hunter2";
    let proxy = proxy(&site.config(EVENTUAL, login)).await;
    explains(&proxy, "needs `leader.tls`").await;
    let login = format!(
        "{login}, tls: {{ ca: {}, server_name: db.test }}",
        authority.ca().display()
    );
    proxy.reload(&site.config(EVENTUAL, &login)).await;
    explains(&proxy, "REPLICA MONITOR").await;
    a.sql("grant replica monitor on *.* to watcher");
    phase_is(&proxy, "steady").await;
    reads_go_to(&proxy, "/", "b").await;
    assert_eq!(write(&proxy, "").await.text(), "a");

    b.sql("stop slave");
    reads_go_to(&proxy, "/", "a").await;
    b.sql("start slave");
    a.follow(&b);
    phase_is(&proxy, "conflict").await;
    a.sql("set global read_only = 1");
    phase_is(&proxy, "steady").await;
    assert_eq!(write(&proxy, "").await.text(), "b");
}

#[tokio::test]
async fn a_replica_of_mariadb_serves_only_for_its_own_primary_and_outlives_it() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b, x) = tokio::join!(
        MariaDb::start(&issued),
        MariaDb::start(&issued),
        MariaDb::start(&issued)
    );
    b.follow(&a);
    let login = "preset: mysql, user: root";
    let own = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let own_proxy = proxy(&own.config(EVENTUAL, login)).await;
    phase_is(&own_proxy, "steady").await;
    reads_go_to(&own_proxy, "/", "b").await;
    let other = Site::new(&[("x", x.port.address()), ("b", b.port.address())]);
    let other_proxy = proxy(&other.config(EVENTUAL, login)).await;
    explains(&other_proxy, "does not follow").await;
    reads_go_to(&other_proxy, "/", "x").await;

    drop(a);
    eventually("the link is down", || {
        b.sql("show status like 'slave_running'").ends_with("OFF")
    })
    .await;
    explains(&own_proxy, "is down").await;
    asked_again(&own_proxy).await;
    reads_go_to(&own_proxy, "/", "b").await;
}

#[tokio::test]
async fn the_advice_for_a_promotion_keeps_what_the_replica_has_not_applied_yet() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(MariaDb::start(&issued), MariaDb::start(&issued));
    b.follow(&a);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: mysql, user: root")).await;
    reads_go_to(&proxy, "/", "b").await;
    b.sql("stop slave sql_thread");
    a.sql("create database shop; create table shop.orders (id int); insert into shop.orders values (7)");
    // The read and the executed position are the seventh and the twenty-second column.
    let position = |column: usize| {
        let status = b.sql("show replica status");
        status.split('\t').nth(column).unwrap().to_owned()
    };
    let written = a.sql("show master status");
    eventually("it has received the order", || {
        written.split('\t').nth(1) == Some(&position(6))
    })
    .await;
    explains(&proxy, "does not follow").await;
    let advice = group(&proxy).await.to_string();
    drop(a);

    let advice = advice.split_once("To promote it").unwrap().1;
    let quoted: Vec<_> = advice.split('`').skip(1).step_by(2).collect();
    b.sql(quoted[0]);
    eventually("it has applied its relay log", || position(21) == position(6)).await;
    b.sql(quoted.iter().find(|sql| sql.contains("RESET")).unwrap());
    assert_eq!(b.sql("select id from shop.orders"), "7");
    eventually_async("it gets the writes", || async {
        write(&proxy, "").await.text() == "b"
    })
    .await;
}

#[tokio::test]
async fn gtids_keep_reads_from_a_replica_that_reports_no_lag_and_writes_from_a_former_primary() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b, old) = tokio::join!(
        MariaDb::start(&issued),
        MariaDb::start(&issued),
        MariaDb::start(&issued)
    );
    b.follow(&a);
    let login = "preset: mysql, user: root";
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let routes = "{ match: { path: /old }, cluster: app, consistency: eventual }, \
        { match: { path: /bound }, cluster: app, consistency: { policy: bounded_staleness, max_staleness: 1s } }, \
        { cluster: app, consistency: read_your_writes }";
    let proxy = proxy(&site.config(routes, login)).await;
    a.sql("create database one");
    reads_go_to(&proxy, "/", "b").await;
    b.sql("stop slave; change master to master_delay = 3600; start slave");
    a.sql("create database two");
    reads_go_to(&proxy, "/old", "b").await;
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
    reads_go_to(&proxy, "/bound", "a").await;

    let behind = Site::new(&[("old", old.port.address()), ("b", b.port.address())]);
    let later = crate::support::proxy::proxy(&behind.config(EVENTUAL, &format!("{login}, hold: off"))).await;
    explains(&later, "is behind a replica").await;
    write(&later, "").await.is_refusal(503, "no_leader");
}

#[tokio::test]
async fn a_new_proxy_prefers_one_of_two_primaries_only_if_it_has_replicated_all_of_the_other() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (old, new) = tokio::join!(MariaDb::start(&issued), MariaDb::start(&issued));
    new.follow(&old);
    old.sql("create database one");
    eventually("it is replicated", || new.sql("show databases").contains("one")).await;
    new.sql("stop slave; reset slave all; create database two");
    let site = Site::new(&[("old", old.port.address()), ("new", new.port.address())]);
    let config = site.config(EVENTUAL, "preset: mysql, user: root");
    let first = proxy(&config).await;
    explains(&first, "former primary").await;
    assert_eq!(write(&first, "").await.text(), "new");

    // The old primary now has the higher sequence number, but lacks a write of its successor.
    old.sql("create database three; create database four");
    let second = proxy(&config).await;
    phase_is(&second, "conflict").await;
    assert_eq!(write(&first, "").await.text(), "new");

    drop(new);
    super::conflicts::stays_in_conflict(&second).await;
}

#[tokio::test]
async fn a_replica_gets_no_reads_after_its_primary_has_reset_its_gtids() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(MariaDb::start(&issued), MariaDb::start(&issued));
    b.follow(&a);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let routes = "{ cluster: app, consistency: read_your_writes }";
    let proxy = proxy(&site.config(routes, "preset: mysql, user: root")).await;
    a.sql("create database one; create database two; create database three");
    reads_go_to(&proxy, "/", "b").await;
    b.sql("stop slave; change master to master_delay = 3600; start slave");
    reads_go_to(&proxy, "/", "b").await;
    a.sql("reset master; create database four");
    assert_eq!(get(proxy.web(), "/").await.text(), "a");
}

#[tokio::test]
async fn a_token_from_the_next_primary_outweighs_what_a_proxy_remembers() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b, c) = tokio::join!(
        MariaDb::start(&issued),
        MariaDb::start(&issued),
        MariaDb::start(&issued)
    );
    b.follow(&a);
    c.follow(&a);
    let site = Site::new(&[
        ("a", a.port.address()),
        ("b", b.port.address()),
        ("c", c.port.address()),
    ]);
    let config = site.config(
        "{ cluster: app, consistency: read_your_writes }",
        "preset: mysql, user: root",
    ) + "runtime: { overload: off, session_keys: 0123456789abcdef0123456789abcdef0123456789a }\n";
    let (one, other) = (proxy(&config).await, proxy(&config).await);
    let cookie = |answer: Answer| {
        let cookie = answer.fields.get("set-cookie").expect("a cookie");
        format!("cookie: {}\r\n", cookie.split(';').next().unwrap())
    };
    a.sql("create database one");
    let before = cookie(write(&one, "").await);
    eventually("both have it", || {
        [&b, &c]
            .iter()
            .all(|replica| !replica.sql("show databases like 'one'").is_empty())
    })
    .await;
    reads_go_to(&one, "/", "c").await;

    drop(a);
    c.sql("stop slave; change master to master_delay = 3600");
    b.sql("stop slave; reset slave all; create database two");
    c.follow(&b);
    for proxy in [&one, &other] {
        eventually_async("b leads", || async { write(proxy, "").await.text() == "b" }).await;
    }
    asked_again(&one).await;
    // The fork is known exactly, so nothing of the earlier session counts as lost.
    let read = ask(other.web(), "GET", "/", &before, b"").await;
    assert_eq!(read.fields.get("x-bellwether-consistency"), None);
    let after = cookie(ask(other.web(), "POST", "/", &before, b"").await);
    for _ in 0..5 {
        assert_eq!(ask(one.web(), "GET", "/", &after, b"").await.text(), "b");
    }
}

#[tokio::test]
async fn a_replica_that_is_ahead_of_its_new_source_stays_so() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b, c) = tokio::join!(
        MariaDb::start(&issued),
        MariaDb::start(&issued),
        MariaDb::start(&issued)
    );
    b.follow(&a);
    c.follow(&a);
    let site = Site::new(&[
        ("a", a.port.address()),
        ("b", b.port.address()),
        ("c", c.port.address()),
    ]);
    let proxy = proxy(&site.config(
        "{ cluster: app, consistency: read_your_writes }",
        "preset: mysql, user: root, hold: off",
    ))
    .await;
    a.sql("create database one");
    reads_go_to(&proxy, "/", "b").await;
    b.sql("stop slave");
    a.sql("create database two; create database three; create database four");
    reads_go_to(&proxy, "/", "c").await;
    drop(a);
    b.sql("reset slave all");
    explains(&proxy, "is behind a replica").await;

    c.sql("stop slave");
    c.follow(&b);
    let source = format!("\t{}\t", b.port.address().port());
    eventually("it has its new source", || {
        c.sql("show slave status").matches(&source).count() > 1
    })
    .await;
    asked_again(&proxy).await;
    write(&proxy, "").await.is_refusal(503, "no_leader");
    let later =
        crate::support::proxy::proxy(&site.config(EVENTUAL, "preset: mysql, user: root, hold: off")).await;
    explains(&later, "is behind a replica").await;
}

#[tokio::test]
async fn tcp_checks_finish_the_handshake_of_mariadb() {
    let mut authority = Authority::new("databases");
    let server = MariaDb::start(&authority.issue("server", &["db.test"])).await;
    let check = "    health_check: { tcp: true, interval: 20ms }\n";
    let _proxy = proxy(&with("", check, &[server.port.address()])).await;
    // A refused login does not count for `max_connect_errors`; a connection that ends before it does.
    eventually("checks get as far as the login", || {
        server.count("access_denied_errors") >= 10
    })
    .await;
}
