//! Comparison with the C library: the same lookups, on a machine of the test's own. Mounts, network and host name are namespaces
//! of this test, with two name servers on loopback.
//!
//! The test runs itself again inside. Where namespaces are not allowed it reports that and does nothing.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::process::Command;

use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{RData, RecordType};
use tokio::net::{TcpListener, UdpSocket};

use super::tests::{NameServer, Reply};
use super::*;

/// Names with the expected result: addresses, `none`, or `failed`.
type Expected<'a> = &'a [(&'a str, &'a str)];

/// Records of a name server: addresses, or instead of them the name of a failure, `` for no answer, or `late` and addresses for
/// an answer to the second query only. Other names do not exist.
type Zone<'a> = &'a [(&'a str, &'a str)];

struct Case<'a> {
    what: &'a str,
    conf: &'a str,
    hosts: &'a str,
    inner: Zone<'a>,
    outer: Zone<'a>,
    expected: Expected<'a>,
}

const NOTHING: Case<'_> = Case {
    what: "",
    conf: "",
    hosts: "",
    inner: &[],
    outer: &[],
    expected: &[],
};

const BOTH: &str = "nameserver 127.0.0.1\nnameserver 127.0.0.2\noptions timeout:1 attempts:1\n";

const CLUSTER: &str = "search default.svc.cluster.local svc.cluster.local cluster.local\nnameserver 127.0.0.1\n\
                       options ndots:5 timeout:1 attempts:1\n";

const CASES: &[Case<'_>] = &[
    Case {
        what: "the second server is asked when the first does not answer or cannot, and not when it says no",
        conf: BOTH,
        inner: &[
            ("both.example", "10.1.0.1"),
            ("silent.example", ""),
            ("broken.example", "SERVFAIL"),
            ("refused.example", "REFUSED"),
            ("unable.example", "NOTIMP"),
            ("lost.example", "SERVFAIL"),
        ],
        outer: &[
            ("both.example", "10.2.0.1"),
            ("silent.example", "10.2.0.2"),
            ("broken.example", "10.2.0.3"),
            ("refused.example", "10.2.0.4"),
            ("unable.example", "10.2.0.6"),
            ("outer.example", "10.2.0.5"),
            ("lost.example", "SERVFAIL"),
        ],
        expected: &[
            ("both.example", "10.1.0.1"),
            ("silent.example", "10.2.0.2"),
            ("broken.example", "10.2.0.3"),
            ("refused.example", "10.2.0.4"),
            ("unable.example", "10.2.0.6"),
            ("outer.example", "none"),
            ("lost.example", "failed"),
        ],
        ..NOTHING
    },
    Case {
        what: "as often as `attempts` says, and no more than three servers",
        conf: "nameserver 127.0.0.8\nnameserver 127.0.0.9\nnameserver 127.0.0.1\nnameserver 127.0.0.2\n\
               options timeout:1 attempts:2\n",
        inner: &[("late.example", "late 10.1.0.1"), ("silent.example", "")],
        outer: &[("silent.example", "10.2.0.2")],
        expected: &[("late.example", "10.1.0.1"), ("silent.example", "failed")],
        ..NOTHING
    },
    Case {
        what: "all addresses, of both families or of one",
        conf: BOTH,
        inner: &[
            ("many.example", "127.0.0.6 ::1 127.0.0.5"),
            ("six.example", "::1"),
        ],
        expected: &[
            ("many.example", "127.0.0.5 127.0.0.6 ::1"),
            ("six.example", "::1"),
        ],
        ..NOTHING
    },
    Case {
        what: "over TCP",
        conf: "nameserver 127.0.0.1\noptions use-vc edns0\n",
        inner: &[("db.example", "10.0.0.1")],
        expected: &[("db.example", "10.0.0.1"), ("no.example", "none")],
        ..NOTHING
    },
    Case {
        what: "the search list of a Kubernetes pod",
        conf: CLUSTER,
        inner: &[
            ("app.default.svc.cluster.local", "10.0.0.1"),
            ("db.default.svc.cluster.local", "10.0.0.2"),
            ("www.example.com", "10.0.0.3"),
            ("cluster.local", "10.0.0.4"),
        ],
        expected: &[
            ("app", "10.0.0.1"),
            ("db.default", "10.0.0.2"),
            ("app.default.svc", "10.0.0.1"),
            ("app.default.svc.cluster.local", "10.0.0.1"),
            ("www.example.com", "10.0.0.3"),
            ("app.", "none"),
            ("nobody", "none"),
        ],
        ..NOTHING
    },
    Case {
        what: "trouble on the way through the search list",
        conf: CLUSTER,
        inner: &[
            ("app.default.svc.cluster.local", "SERVFAIL"),
            ("gone.cluster.local", "SERVFAIL"),
            ("late.default.svc.cluster.local", "SERVFAIL"),
            ("late.svc.cluster.local", "10.0.0.5"),
            ("quiet.default.svc.cluster.local", ""),
            ("quiet.svc.cluster.local", "10.0.0.6"),
            ("quiet", "10.0.0.7"),
        ],
        expected: &[
            ("app", "failed"),
            ("gone", "failed"),
            ("late", "10.0.0.5"),
            ("quiet", "10.0.0.7"),
        ],
        ..NOTHING
    },
    Case {
        what: "`search` replaces the domain of the host's name",
        conf: "search example\nnameserver 127.0.0.1\n",
        inner: &[("db.example", "10.0.0.1"), ("db.dc1.example", "10.0.0.2")],
        expected: &[("db", "10.0.0.1")],
        ..NOTHING
    },
    Case {
        what: "which is searched where the file says nothing",
        conf: "nameserver 127.0.0.1\n",
        inner: &[("db.example", "10.0.0.1"), ("db.dc1.example", "10.0.0.2")],
        expected: &[("db", "10.0.0.2"), ("db.example", "10.0.0.1")],
        ..NOTHING
    },
    Case {
        what: "and where it names nothing",
        conf: "search\nnameserver 127.0.0.1\n",
        inner: &[("db.dc1.example", "10.0.0.2")],
        expected: &[("db", "10.0.0.2")],
        ..NOTHING
    },
    Case {
        what: "enough dots come first, the search list after them",
        conf: "search example\nnameserver 127.0.0.1\noptions ndots:2\n",
        inner: &[
            ("a.b", "10.0.0.1"),
            ("a.b.example", "10.0.0.2"),
            ("a.b.c", "10.0.0.3"),
            ("a.b.c.example", "10.0.0.4"),
            ("x.y.z.example", "10.0.0.5"),
        ],
        expected: &[("a.b", "10.0.0.2"), ("a.b.c", "10.0.0.3"), ("x.y.z", "10.0.0.5")],
        ..NOTHING
    },
    Case {
        what: "`domain` and `search`, the last one counts",
        conf: "search a.example\ndomain b.example\nnameserver 127.0.0.1\n",
        inner: &[("db.a.example", "10.0.0.1"), ("db.b.example", "10.0.0.2")],
        expected: &[("db", "10.0.0.2"), ("my_db", "none")],
        ..NOTHING
    },
    Case {
        what: "the hosts file comes first",
        conf: "search example\nnameserver 127.0.0.1\n",
        hosts: "127.0.0.1 localhost\n10.9.0.1\tapp.example App # 10.9.0.9\n10.9.0.2 app.example\n#10.9.0.3 app.example\n\
                10.9.0.4 my_db\r\n::1 six.example\n",
        inner: &[("app.example", "10.0.0.1"), ("my_db.example", "10.0.0.2")],
        expected: &[
            ("app.example", "10.9.0.1 10.9.0.2"),
            ("app", "10.9.0.1"),
            ("APP.Example", "10.9.0.1 10.9.0.2"),
            ("app.example.", "10.0.0.1"),
            ("my_db", "10.9.0.4"),
            ("localhost", "127.0.0.1"),
            ("six.example", "::1"),
        ],
        ..NOTHING
    },
];

#[test]
fn names_lead_where_they_lead_for_other_programs() {
    if let Some(folder) = std::env::var_os(INSIDE) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(compare(Path::new(&folder)));
    }
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in [
        ("hosts", ""),
        ("resolv.conf", ""),
        ("nsswitch.conf", "hosts: files dns\n"),
    ] {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    let prepare = "ip link set lo up && hostname proxy.dc1.example && cd \"$0\" && \
                   for file in *; do mount --bind $file /etc/$file || exit; done";
    let inside = |then: &str| {
        let mut command = Command::new("unshare");
        command
            .args([
                "--user",
                "--map-root-user",
                "--mount",
                "--net",
                "--uts",
                "sh",
                "-c",
            ])
            .arg(format!("{prepare} && {then}"))
            .arg(folder.path())
            .env(INSIDE, folder.path());
        command
    };
    match inside("true").output() {
        Ok(tried) if tried.status.success() => {}
        Ok(tried) => {
            let why = String::from_utf8_lossy(&tried.stderr);
            return eprintln!("left out: this machine allows no namespaces: {why}");
        }
        Err(error) => return eprintln!("left out: unshare: {error}"),
    }
    let (_crate, module) = module_path!().split_once("::").unwrap();
    let again = inside("exec \"$@\"")
        .arg(std::env::current_exe().unwrap())
        .arg(format!("{module}::names_lead_where_they_lead_for_other_programs"))
        .args(["--exact", "--nocapture"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&again.stdout);
    assert!(
        again.status.success() && said.contains(COMPARED),
        "{said}\n{}",
        String::from_utf8_lossy(&again.stderr)
    );
}

async fn compare(folder: &Path) {
    let mut servers = Vec::new();
    for address in ["127.0.0.1:53", "127.0.0.2:53"] {
        let udp = UdpSocket::bind(address).await.unwrap();
        servers.push(NameServer::on(udp, TcpListener::bind(address).await.unwrap()));
    }
    let mut wrong = Vec::new();
    for case in CASES {
        std::fs::write(folder.join("resolv.conf"), case.conf).unwrap();
        std::fs::write(folder.join("hosts"), case.hosts).unwrap();
        for (server, zone) in servers.iter().zip([case.inner, case.outer]) {
            server.clear();
            for (name, says) in zone {
                for kind in [RecordType::A, RecordType::AAAA] {
                    server.say(name, kind, reply(says, kind));
                }
            }
        }
        for (name, expected) in case.expected {
            let (system, ours) = (for_others(name).await, for_us(name).await);
            if (&*system, &*ours) != (*expected, *expected) {
                wrong.push(format!(
                    "{}: `{name}` should be {expected}; for others it is {system}, for us {ours}",
                    case.what
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    std::fs::write(folder.join("resolv.conf"), format!("{BOTH}options rotate\n")).unwrap();
    for (server, address) in servers.iter().zip(["10.1.0.1", "10.2.0.1"]) {
        for kind in [RecordType::A, RecordType::AAAA] {
            server.say("both.example", kind, reply(address, kind));
        }
    }
    let mut found = [BTreeSet::new(), BTreeSet::new()];
    for _ in 0..50 {
        found[0].insert(for_others("both.example").await);
        found[1].insert(for_us("both.example").await);
    }
    assert_eq!(
        found.map(|addresses| addresses.len()),
        [2, 2],
        "`rotate` asks both"
    );
    // Other sources of the C library may know a name that is in neither the hosts file nor DNS.
    std::fs::write(folder.join("hosts"), "127.0.0.9 elsewhere\n").unwrap();
    let without_hosts = Resolver {
        hosts: None,
        ..Resolver::default()
    };
    assert_eq!(ask(&without_hosts, "elsewhere").await, "127.0.0.9");
    println!("{COMPARED}");
}

fn reply(says: &str, kind: RecordType) -> Reply {
    match says {
        "" => Reply::Silence,
        "SERVFAIL" => Reply::Code(ResponseCode::ServFail),
        "REFUSED" => Reply::Code(ResponseCode::Refused),
        "NOTIMP" => Reply::Code(ResponseCode::NotImp),
        _ => {
            let addresses = says.trim_start_matches("late ");
            let records = addresses
                .split(' ')
                .map(|address| RData::from(address.parse::<IpAddr>().unwrap()))
                .filter(|record| record.record_type() == kind)
                .collect();
            if addresses == says {
                Reply::Records(records, 60)
            } else {
                Reply::Late(records)
            }
        }
    }
}

async fn for_others(name: &str) -> String {
    let asked = (name.to_owned(), 80);
    match tokio::task::spawn_blocking(move || asked.to_socket_addrs())
        .await
        .unwrap()
    {
        Ok(found) => listed(found.map(|address| address.ip())),
        Err(error) if error.to_string().contains("Temporary failure") => "failed".to_owned(),
        Err(_no_such_name) => "none".to_owned(),
    }
}

async fn for_us(name: &str) -> String {
    ask(&Resolver::default(), name).await
}

async fn ask(resolver: &Resolver, name: &str) -> String {
    let question = DnsQuestion::Addresses {
        host: name.into(),
        port: 80,
    };
    match resolver.ask(&question, &mut KnownHosts::default()).await {
        SourceAnswer::Members(members, _) => {
            listed(members.iter().map(|member| member.address.ip().unwrap().ip()))
        }
        SourceAnswer::Empty(_) => "none".to_owned(),
        SourceAnswer::Failed(_) => "failed".to_owned(),
    }
}

fn listed(addresses: impl Iterator<Item = IpAddr>) -> String {
    let unique: BTreeSet<String> = addresses.map(|address| address.to_string()).collect();
    unique.into_iter().collect::<Vec<_>>().join(" ")
}

/// Tells the test that it runs inside, and in which folder the files of `/etc` are.
const INSIDE: &str = "BELLWETHER_TEST_ETC";
const COMPARED: &str = "all names compared";
