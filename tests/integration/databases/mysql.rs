use std::path::Path;
use std::process::{Command, Output};

use super::{EVENTUAL, Site, asked_again, explains, reads_go_to};
use crate::support::client::{Answer, ask, get};
use crate::support::daemon::{Daemon, ReservedPort};
use crate::support::group::{group, phase_is, write};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{proxy, with};
use crate::support::{eventually, eventually_async};

/// A server of Debian's MariaDB, or of the MySQL in `MYSQL_BIN`.
struct Server {
    _daemon: Daemon,
    port: ReservedPort,
    folder: tempfile::TempDir,
    /// The version, unless it is MariaDB.
    mysql: Option<[u32; 3]>,
}

/// The first version of MySQL that understands `REPLICA` in place of `SLAVE`.
const HAS_NEW_WORDS: [u32; 3] = [8, 0, 22];
/// The first one that understands only the new words.
const LACKS_OLD_WORDS: [u32; 3] = [8, 4, 0];
const NEW_WORDS: [(&str, &str); 5] = [
    ("slave", "replica"),
    ("change master", "change replication source"),
    ("reset master", "reset binary logs and gtids"),
    ("show master", "show binary log"),
    ("master_", "source_"),
];

fn printed(output: std::io::Result<Output>) -> String {
    let output =
        output.expect("this test needs MariaDB: apt-get install mariadb-server-core mariadb-client-core");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

impl Server {
    async fn start(tls: &Issued) -> Self {
        // MySQL finds no files in a hidden folder.
        let folder = tempfile::TempDir::with_prefix("mysql").unwrap();
        let port = ReservedPort::new();
        let number = port.address().port();
        let command = |program: &Path| {
            let mut command = Command::new(program);
            command.args([
                "--no-defaults",
                "--loose-innodb-log-file-size=4M",
                "--skip-name-resolve",
            ]);
            command.args(["datadir", "tmpdir"].map(|name| format!("--{name}={}", folder.path().display())));
            command.args(rustix::process::geteuid().is_root().then_some("--user=root"));
            command
        };
        let mysqld = std::env::var_os("MYSQL_BIN").map(|folder| Path::new(&folder).join("mysqld"));
        let mut server;
        if let Some(mysqld) = &mysqld {
            printed(command(mysqld).arg("--initialize-insecure").output());
            server = command(mysqld);
            server.args([
                "--gtid-mode=ON",
                "--enforce-gtid-consistency",
                "--loose-log-slave-updates",
                // The X plugin would listen on a fixed port.
                "--loose-mysqlx=OFF",
            ]);
            // A relocated MySQL 5.7 finds its error messages only with this.
            server.arg("--basedir").arg(mysqld.ancestors().nth(2).unwrap());
        } else {
            let options = [
                "--auth-root-authentication-method=normal",
                "--skip-test-db",
                "--force",
            ];
            printed(command("mariadb-install-db".as_ref()).args(options).output());
            server = command("/usr/sbin/mariadbd".as_ref());
        }
        server
            .args(["--bind-address=127.0.0.1", "--socket=socket", "--log-bin=log"])
            .args([
                format!("--port={number}"),
                format!("--server-id={number}"),
                format!("--ssl-cert={}", tls.cert.display()),
                format!("--ssl-key={}", tls.key.display()),
            ]);
        let mut this = Self {
            _daemon: Daemon::start(&mut server, &[&port]).await,
            port,
            folder,
            mysql: None,
        };
        eventually("it has a socket", || this.folder.path().join("socket").exists()).await;
        if mysqld.is_some() {
            let version = this.sql("select @@version");
            let mut numbers = version.split(['.', '-']);
            this.mysql = Some([(); 3].map(|()| numbers.next().unwrap().parse().unwrap()));
            // The `root` that MySQL creates can log in only through the socket file.
            this.sql(
                "set sql_log_bin = 0; create user root@'127.0.0.1'; grant all on *.* to root@'127.0.0.1'",
            );
        }
        this
    }

    /// Runs statements, and translates their lower-case words for replication if the server no longer has them.
    fn sql(&self, statements: &str) -> String {
        let mut statements = statements.to_owned();
        if self.mysql >= Some(LACKS_OLD_WORDS) {
            for (old, new) in NEW_WORDS {
                statements = statements.replace(old, new);
            }
        }
        let mut client = Command::new("mariadb");
        client.args(["--no-defaults", "-uroot", "-Ne", &statements, "-S"]);
        printed(client.arg(self.folder.path().join("socket")).output())
    }

    fn follow(&self, source: &Self) {
        self.set_source(source);
        self.sql("start slave");
    }

    fn set_source(&self, source: &Self) {
        let port = source.port.address().port();
        let position = self.mysql.map_or("", |_| ", master_auto_position=1");
        self.sql(&format!(
            "change master to master_host='127.0.0.1', master_port={port}, master_user='root'{position}"
        ));
    }

    /// A column of its replication status, counted from 0.
    fn status(&self, column: usize) -> String {
        let status = self.sql("show slave status");
        status.split('\t').nth(column).unwrap().to_owned()
    }
}

#[tokio::test]
async fn the_primary_is_writable_and_has_no_source_but_its_own_replica() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.follow(&a);
    a.sql("create user watcher identified by 'hunter2'");
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let login = "preset: mysql, user: watcher, password: hunter2";
    // Builds of MySQL 5.7 with yaSSL have nothing newer than TLS 1.1.
    let has_tls = a.sql("select @@tls_version").contains("TLSv1.2");
    if has_tls {
        a.sql("alter user watcher require ssl");
    }
    let proxy = proxy(&site.config(EVENTUAL, login)).await;
    if has_tls {
        explains(&proxy, "needs `leader.tls`").await;
        let login = format!(
            "{login}, tls: {{ ca: {}, server_name: db.test }}",
            authority.ca().display()
        );
        proxy.reload(&site.config(EVENTUAL, &login)).await;
    }
    let privilege = a.mysql.map_or("REPLICA MONITOR", |_| "REPLICATION CLIENT");
    explains(&proxy, privilege).await;
    a.sql(&format!("grant {privilege} on *.* to watcher"));
    phase_is(&proxy, "steady").await;
    reads_go_to(&proxy, "/", "b").await;
    assert_eq!(write(&proxy, "").await.text(), "a");

    b.sql("stop slave");
    reads_go_to(&proxy, "/", "a").await;
    b.sql("start slave");
    a.follow(&b);
    asked_again(&proxy).await;
    reads_go_to(&proxy, "/", "b").await;
    assert_eq!(write(&proxy, "").await.text(), "a");
    a.sql("set global read_only = 1");
    eventually_async("the writable one gets the writes", || async {
        write(&proxy, "").await.text() == "b"
    })
    .await;
}

#[tokio::test]
async fn the_passive_server_of_a_writable_pair_succeeds_a_crashed_leader_once_it_has_all_writes() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.follow(&a);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let config = site.config(EVENTUAL, "preset: mysql, user: root, hold: off");
    let watching = proxy(&config).await;
    reads_go_to(&watching, "/", "b").await;
    a.follow(&b);
    a.sql("create database one");
    eventually("it is replicated", || b.sql("show databases").contains("one")).await;
    // Only MariaDB's probe tells who has written the data.
    if a.mysql.is_none() {
        super::conflicts::writes_go_to(&proxy(&config).await, "a").await;
    }

    b.sql("stop slave sql_thread");
    a.sql("create database two");
    // The read position is the seventh column.
    let written = a.sql("show master status");
    eventually("it has received the write", || {
        written.split('\t').nth(1) == Some(&b.status(6))
    })
    .await;
    explains(&watching, "does not follow").await;
    asked_again(&watching).await;
    drop(a);
    explains(&watching, "is down").await;
    asked_again(&watching).await;
    write(&watching, "").await.is_refusal(503, "no_leader");
    b.sql("start slave sql_thread");
    super::conflicts::writes_go_to(&watching, "b").await;
}

#[tokio::test]
async fn the_leader_of_a_dissolved_pair_hands_over_when_it_is_pointed_at_its_source_again() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.sql("set global read_only = 1");
    b.follow(&a);
    a.follow(&b);
    // That column is `Slave_IO_Running`.
    eventually("the link is up", || a.status(10) == "Yes").await;
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: mysql, user: root")).await;
    super::conflicts::writes_go_to(&proxy, "a").await;
    reads_go_to(&proxy, "/", "b").await;
    // The proxy sees only the result of the script, in either order.
    proxy.signal(rustix::process::Signal::STOP);
    b.sql("stop slave; reset slave all; set global read_only = 0");
    a.sql("stop slave");
    a.follow(&b);
    eventually("the link is up again", || a.status(10) == "Yes").await;
    proxy.signal(rustix::process::Signal::CONT);
    eventually_async("the promoted server gets the writes", || async {
        write(&proxy, "").await.text() == "b"
    })
    .await;
    a.sql("set global read_only = 1");
    reads_go_to(&proxy, "/", "a").await;
    assert_eq!(write(&proxy, "").await.text(), "b");
}

#[tokio::test]
async fn a_writable_leader_hands_over_only_to_a_source_that_is_new() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.sql("set global read_only = 1");
    b.follow(&a);
    a.follow(&b);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: mysql, user: root")).await;
    super::conflicts::writes_go_to(&proxy, "a").await;
    reads_go_to(&proxy, "/", "b").await;
    asked_again(&proxy).await;
    b.sql("stop slave; reset slave all; set global read_only = 0");
    explains(&proxy, "is not the leader").await;
    asked_again(&proxy).await;
    assert_eq!(write(&proxy, "").await.text(), "a");

    a.sql("stop slave; reset slave all");
    asked_again(&proxy).await;
    a.set_source(&b);
    asked_again(&proxy).await;
    a.sql("start slave");
    eventually_async("its new source gets the writes", || async {
        write(&proxy, "").await.text() == "b"
    })
    .await;
}

#[tokio::test]
async fn a_remembered_leader_with_a_source_keeps_the_writes_through_restarts_of_the_proxy() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.sql("set global read_only = 1");
    b.follow(&a);
    a.follow(&b);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let config = site.config(EVENTUAL, "preset: mysql, user: root")
        + &format!("runtime: {{ overload: off, state_file: {} }}\n", file.display());
    let mut running = proxy(&config).await;
    super::conflicts::writes_go_to(&running, "a").await;
    // While the two are a pair, the order of the first responses matters. Afterwards, only the memory does.
    let promotions = ["stop slave; set global read_only = 0", "reset slave all"];
    let outcomes = [("does not follow", 3), ("is not the leader", 1)];
    for (promotion, (explanation, restarts)) in promotions.into_iter().zip(outcomes) {
        a.sql("stop slave");
        b.sql(promotion);
        explains(&running, explanation).await;
        for _ in 0..restarts {
            crate::support::eventually("the leader is saved", || {
                std::fs::read_to_string(&file).is_ok_and(|text| text.contains("\"leader\""))
            })
            .await;
            drop(running);
            running = proxy(&config).await;
            assert_eq!(write(&running, "").await.text(), "a", "{promotion}");
        }
    }
}

#[tokio::test]
async fn a_source_demotes_no_leader_and_the_loss_of_its_source_promotes_no_replica() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.follow(&a);
    a.sql("create database one");
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let config = site.config(EVENTUAL, "preset: mysql, user: root, hold: off");
    let watching = proxy(&config).await;
    reads_go_to(&watching, "/", "b").await;
    a.sql("change master to master_host='127.0.0.1', master_port=1, master_user='root'");
    asked_again(&watching).await;
    super::conflicts::writes_go_to(&watching, "a").await;
    // Only MariaDB's probe tells who has written the data.
    if a.mysql.is_none() {
        super::conflicts::writes_go_to(&proxy(&config).await, "a").await;
    }

    b.sql("create database errant");
    drop(a);
    for proxy in [watching, proxy(&config).await] {
        explains(&proxy, "is down").await;
        asked_again(&proxy).await;
        write(&proxy, "").await.is_refusal(503, "no_leader");
    }
}

#[tokio::test]
async fn a_replica_serves_only_for_its_own_primary_and_outlives_it() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b, x) = tokio::join!(
        Server::start(&issued),
        Server::start(&issued),
        Server::start(&issued)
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
    // That column is `Slave_IO_Running`.
    eventually("the link is down", || b.status(10) != "Yes").await;
    explains(&own_proxy, "is down").await;
    asked_again(&own_proxy).await;
    reads_go_to(&own_proxy, "/", "b").await;
}

#[tokio::test]
async fn the_advice_for_a_promotion_keeps_what_the_replica_has_not_applied_yet() {
    let mut authority = Authority::new("databases");
    let issued = authority.issue("server", &["db.test"]);
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
    b.follow(&a);
    let site = Site::new(&[("a", a.port.address()), ("b", b.port.address())]);
    let proxy = proxy(&site.config(EVENTUAL, "preset: mysql, user: root")).await;
    reads_go_to(&proxy, "/", "b").await;
    b.sql("stop slave sql_thread");
    a.sql("create database shop; create table shop.orders (id int); insert into shop.orders values (7)");
    // The read and the executed position are the seventh and the twenty-second column.
    let written = a.sql("show master status");
    eventually("it has received the order", || {
        written.split('\t').nth(1) == Some(&b.status(6))
    })
    .await;
    explains(&proxy, "does not follow").await;
    let advice = group(&proxy).await.to_string();
    drop(a);

    let mut advice = advice.split_once("To promote it").unwrap().1.to_owned();
    if b.mysql.is_some_and(|version| version < HAS_NEW_WORDS) {
        assert!(advice.contains("before 8.0.22 needs `SLAVE`"), "{advice}");
        advice = advice.replace("REPLICA", "SLAVE");
    }
    let quoted: Vec<_> = advice.split('`').skip(1).step_by(2).collect();
    b.sql(quoted[0]);
    eventually("it has applied its relay log", || b.status(21) == b.status(6)).await;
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
        Server::start(&issued),
        Server::start(&issued),
        Server::start(&issued)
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
    let (old, new) = tokio::join!(Server::start(&issued), Server::start(&issued));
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
    let (a, b) = tokio::join!(Server::start(&issued), Server::start(&issued));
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
        Server::start(&issued),
        Server::start(&issued),
        Server::start(&issued)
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
        Server::start(&issued),
        Server::start(&issued),
        Server::start(&issued)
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
    phase_is(&proxy, "no_leader").await;
    b.sql("reset slave all");
    super::conflicts::writes_go_to(&proxy, "b").await;

    // Only MariaDB gives out the numbers of the lost writes again.
    if c.mysql.is_some() {
        return;
    }
    c.sql("stop slave");
    c.follow(&b);
    let source = format!("\t{}\t", b.port.address().port());
    eventually("it has its new source", || {
        c.sql("show slave status").matches(&source).count() > 1
    })
    .await;
    asked_again(&proxy).await;
    assert_eq!(get(proxy.web(), "/").await.text(), "b");
    let later =
        crate::support::proxy::proxy(&site.config(EVENTUAL, "preset: mysql, user: root, hold: off")).await;
    explains(&later, "is behind a replica").await;
}

#[tokio::test]
async fn tcp_checks_finish_the_handshake() {
    let mut authority = Authority::new("databases");
    let server = Server::start(&authority.issue("server", &["db.test"])).await;
    server.sql("set global log_output = 'TABLE', global general_log = 1");
    let check = "    health_check: { tcp: true, interval: 20ms }\n";
    let _proxy = proxy(&with("", check, &[server.port.address()])).await;
    // A refused login does not count for `max_connect_errors`; a connection that ends before it does.
    let refused = "select count(*) >= 10 from mysql.general_log where command_type = 'Connect' and argument like '%bellwether_check%'";
    eventually("checks get as far as the login", || server.sql(refused) == "1").await;
}
