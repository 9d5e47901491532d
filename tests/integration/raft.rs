//! Elections without a registry: three proxies keep the lease with Raft.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bellwether_net::tls::{Alpn, ClientSettings, ClientTls, Identity, MinVersion};
use bellwether_raft::{LeaseChange, LeaseWrite, RaftClient, RaftLease, RaftSettings};
use rustix::process::Signal;
use serde_json::Value;

use crate::elections::{Beliefs, Service, asks, electing, group, leader, services, works};
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::{eventually, eventually_async, soon};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const FIRST: [usize; 3] = [0, 1, 2];
const TIMEOUT: Duration = Duration::from_secs(2);

/// Services, certificates, and the addresses and files of up to four voters.
struct Site {
    services: [Service; 3],
    authority: Authority,
    issued: Issued,
    addresses: [SocketAddr; 4],
}

impl Site {
    fn new() -> Self {
        // Other test processes use other hosts, so they cannot take a port while its voter restarts.
        let host = Ipv4Addr::from_bits(0x7f80_0000 | std::process::id());
        let sockets = NAMES.map(|_| TcpListener::bind((host, 0)).expect("a free port"));
        let mut authority = Authority::new("fleet");
        Self {
            services: services(),
            issued: authority.issue("proxy", &["fleet"]),
            authority,
            addresses: sockets.map(|socket| socket.local_addr().expect("bound")),
        }
    }

    fn file(&self, voter: usize) -> std::path::PathBuf {
        self.authority.folder().join(NAMES[voter])
    }

    fn config(&self, own: Option<usize>, voters: [usize; 3]) -> String {
        let peers = voters.into_iter().filter(|voter| Some(*voter) != own);
        let peers: Vec<_> = peers
            .map(|voter| format!("{}: \"{}\"", NAMES[voter], self.addresses[voter]))
            .collect();
        let own = own.map(|own| {
            format!(
                "name: {}, address: \"{}\", file: {:?}, ",
                NAMES[own],
                self.addresses[own],
                self.file(own)
            )
        });
        format!(
            "{}fleet:\n  raft: {{ {}peers: {{ {} }}, tls: {{ ca: {:?}, cert: {:?}, key: {:?}, name: fleet }} }}\n",
            electing(&self.services, "")
                .replace("elect: 2s", "elect: 3s")
                .replace("300ms", "1s"),
            own.unwrap_or_default(),
            peers.join(", "),
            self.authority.ca(),
            self.issued.cert,
            self.issued.key
        )
    }

    async fn voter(&self, own: usize) -> Proxy {
        proxy(&self.config(Some(own), FIRST)).await
    }

    async fn voters(&self) -> [Proxy; 3] {
        let voters = [self.voter(0).await, self.voter(1).await, self.voter(2).await];
        healthy(&voters[0]).await;
        voters
    }

    fn client(&self, fleet: &str, issued: Option<&Issued>) -> RaftClient {
        let tls = ClientSettings {
            server_name: Some("fleet".to_owned()),
            ca: Some(self.authority.ca().to_owned()),
            identity: issued
                .cloned()
                .map(|Issued { cert, key, .. }| Identity { cert, key }),
            min_version: MinVersion::Tls13,
            peer_names: Vec::new(),
            spiffe: None,
            insecure_skip_verify: false,
            alpn: vec![Alpn::Http2],
        };
        let settings = RaftSettings {
            fleet: fleet.to_owned(),
            voters: FIRST
                .map(|voter| (NAMES[voter].to_owned(), self.addresses[voter].to_string()))
                .into(),
            tls: Arc::new(ClientTls::load(&tls).expect("valid files")),
        };
        RaftClient::new(settings, None)
    }
}

/// Exit code and output of `bellwether fleet`.
fn fleet(proxy: &Proxy, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(crate::support::binary());
    command
        .args(["fleet", "--admin", &proxy.admin().to_string()])
        .args(arguments);
    let output = command.output().expect("the binary was built");
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

async fn prints(proxy: &Proxy, arguments: &[&str], text: &str) {
    eventually(text, || fleet(proxy, arguments).1.contains(text)).await;
}

/// Waits until all voters follow one leader, and returns its index.
async fn healthy(proxy: &Proxy) -> usize {
    let waiting = async {
        loop {
            let raft = proxy.admin_get("/api/v1/fleet").await.json()["raft"].take();
            let is_fine = |voter: &Value| voter["problem"].is_null() && voter["lag"] == 0;
            if raft["voters"].as_array().expect("a list").iter().all(is_fine) {
                return NAMES
                    .iter()
                    .position(|name| raft["leader"] == *name)
                    .expect("a leader");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    soon("all voters follow one leader", waiting).await
}

/// Stops the service that leads, and waits until another one is elected, which needs a majority of the voters.
async fn fails_over(site: &Site, proxy: &Proxy) {
    let before = leader(proxy).await;
    let old = site
        .services
        .iter()
        .find(|service| service.address() == before)
        .expect("a service");
    old.is_stopped.send_replace(true);
    eventually_async("another service leads", || async {
        let group = group(proxy).await;
        group["phase"] == "steady" && group["leader"]["endpoint"] != *before
    })
    .await;
    old.is_stopped.send_replace(false);
    works(proxy).await;
}

async fn read(client: &RaftClient) -> Option<RaftLease> {
    let reading = async {
        loop {
            match client.read("other", TIMEOUT).await {
                Ok(lease) => return lease,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    soon("the voters respond", reading).await
}

/// Writes a lease until the log has reached this index.
async fn fill_log(client: &RaftClient, index: u64) -> RaftLease {
    loop {
        let change = match read(client).await {
            Some(lease) if lease.version >= index => return lease,
            Some(lease) => LeaseChange::Renew {
                version: lease.version,
            },
            None => LeaseChange::Acquire {
                after: None,
                above: 0,
                holder: "x".to_owned(),
                lasts_ms: 5000,
            },
        };
        // The next read shows whether the write has succeeded.
        drop(
            client
                .write(
                    LeaseWrite {
                        cluster: "other".to_owned(),
                        change,
                    },
                    TIMEOUT,
                )
                .await,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_never_lead_at_the_same_time_while_voters_fail() {
    let site = Site::new();
    let mut proxies = Vec::from(site.voters().await);
    proxies.push(proxy(&site.config(None, FIRST)).await);
    let beliefs = Beliefs::begin(&site.services, &proxies);
    for signal in [Signal::STOP, Signal::KILL] {
        let leads = healthy(&proxies[3]).await;
        beliefs.informed(&site.services, &proxies[3]).await;
        proxies[leads].signal(signal);
        fails_over(&site, &proxies[3]).await;
        proxies[leads].signal(Signal::CONT);
    }
    beliefs.informed(&site.services, &proxies[3]).await;
    assert!(beliefs.judge() >= 2, "each leader that stopped had a successor");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_moves_the_leader() {
    let site = Site::new();
    let [a, b, _c] = site.voters().await;
    let before = leader(&a).await;
    eventually_async("the lease is marked", || async {
        b.admin_post("/api/v1/leaders/app/move", "{}").await.status == 200
    })
    .await;
    eventually_async("another service leads", || async { leader(&a).await != before }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_no_service_leads_and_the_reason_is_shown() {
    let site = Site::new();
    let [a, b, c] = site.voters().await;
    leader(&a).await;
    drop((b, c));
    for service in &site.services {
        eventually_async("the service is told why it does not lead", || async {
            let answer = asks(&a, service).await;
            answer.status == 409 && answer.text().contains("no contact with a majority")
        })
        .await;
    }
    eventually("the command fails", || fleet(&a, &[]).0 == Some(7)).await;
    let is_up = async || a.metrics().await.sum("bellwether_fleet_voter_up", &[]) == 1.0;
    eventually_async("the voter is shown as down", || async { !is_up().await }).await;
    let _b = site.voter(1).await;
    eventually_async("the voter is shown as up", is_up).await;
    works(&a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_is_formed_only_when_all_voters_agree() {
    let site = Site::new();
    let (a, _b) = (site.voter(0).await, site.voter(1).await);
    prints(&a, &[], "the first start needs all voters, also c").await;
    let c = proxy(&site.config(Some(2), [0, 2, 3])).await;
    prints(&a, &[], "a: `fleet.raft` differs between the voters").await;
    assert_eq!(fleet(&a, &[]).0, Some(7));
    c.reload(&site.config(Some(2), FIRST)).await;
    healthy(&a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_lost_its_file_has_no_vote_until_it_is_replaced() {
    let site = Site::new();
    let [a, b, c] = site.voters().await;
    let client = site.client("default", Some(&site.issued));
    // The beginning of the log is purged, so the new voter needs a snapshot.
    let lease = fill_log(&client, 220).await;
    drop((a, c));
    std::fs::remove_file(site.file(0)).expect("a file");
    let a = site.voter(0).await;
    prints(
        &b,
        &[],
        "a: it has lost its file: run `bellwether fleet replace a`",
    )
    .await;
    prints(&b, &[], "no leader").await;
    assert_ne!(fleet(&a, &["replace", "a"]).0, Some(0), "a and b are no majority");

    let _c = site.voter(2).await;
    prints(&a, &["replace", "a"], "voter a is replaced").await;
    healthy(&a).await;
    drop(b);
    assert_eq!(read(&client).await, Some(lease));
    fails_over(&site, &a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_whose_file_was_restored_takes_no_part_until_it_is_replaced() {
    let site = Site::new();
    let mut voters = Vec::from(site.voters().await);
    let client = site.client("default", Some(&site.issued));
    let place = (healthy(&voters[0]).await + 1) % 3;
    let files = [
        site.file(place),
        site.file(place).with_file_name(format!("{}-wal", NAMES[place])),
    ];
    drop(voters.remove(place));
    let backup = files.each_ref().map(|file| std::fs::read(file).expect("a file"));
    // Control: the present file is taken.
    let restarted = site.voter(place).await;
    fill_log(&client, 20).await;
    fails_over(&site, &voters[0]).await;
    healthy(&voters[0]).await;
    drop(restarted);

    for (file, content) in files.iter().zip(backup) {
        std::fs::write(file, content).expect("a file");
    }
    let restored = site.voter(place).await;
    prints(&voters[0], &[], "it is an older copy").await;
    drop(restored);
    let restored = site.voter(place).await;
    prints(&voters[0], &[], "it is an older copy").await;
    drop(restored);

    for file in files.iter().filter(|file| file.exists()) {
        std::fs::remove_file(file).expect("a file");
    }
    let new = site.voter(place).await;
    prints(&new, &["replace", NAMES[place]], "is replaced").await;
    healthy(&new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leading_voter_is_replaced_by_another_machine() {
    let site = Site::new();
    let voters = site.voters().await;
    let old = healthy(&voters[0]).await;
    let after = [(old + 1) % 3, (old + 2) % 3, 3];
    let (stays, address) = (&voters[after[0]], site.addresses[3].to_string());
    let taken = site.addresses[after[1]].to_string();
    prints(stays, &["replace", "x"], "there is no voter `x`, only a, b, c").await;
    prints(stays, &["replace", NAMES[old], "d"], "not the address of a voter").await;
    prints(
        stays,
        &["replace", NAMES[old], &taken],
        "is another voter already",
    )
    .await;
    prints(stays, &["replace", NAMES[old], &address], "must be running").await;

    let d = proxy(&site.config(Some(3), after)).await;
    // A command that has timed out may have succeeded.
    eventually("the old voter is gone", || {
        fleet(stays, &["replace", NAMES[old], &address])
            .1
            .contains("there is no voter")
    })
    .await;
    prints(stays, &[], "d: it is a member, but not configured here").await;
    stays.reload(&site.config(Some(after[0]), after)).await;
    healthy(stays).await;
    voters[after[1]].signal(Signal::KILL);
    fails_over(&site, &d).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_the_death_of_all_voters() {
    let site = Site::new();
    let voters = site.voters().await;
    let client = site.client("default", Some(&site.issued));
    let lease = fill_log(&client, 20).await;
    drop(voters);
    let (found, _voters) = tokio::join!(read(&client), site.voters());
    assert_eq!(found, Some(lease));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_executable_takes_over_the_vote() {
    let site = Site::new();
    let [a, _b, c] = site.voters().await;
    drop(c);
    let (a, ended) = a.replace().await;
    assert!(ended.success());
    fails_over(&site, &a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_identity_of_a_voter_is_neither_reloaded_nor_shared() {
    let site = Site::new();
    let a = site.voter(0).await;
    a.write(&site.config(Some(1), FIRST));
    eventually("the reload is refused", || {
        a.stderr().contains("`fleet.raft` cannot change while running")
    })
    .await;
    let elsewhere = site
        .config(Some(0), FIRST)
        .replace(&site.addresses[0].to_string(), &site.addresses[3].to_string());
    let second = Start::new(&elsewhere).fail().await;
    assert_eq!(second.status.code(), Some(4));
    assert!(
        second.stderr.contains("another process has it open"),
        "{}",
        second.stderr
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_reload_nor_a_new_executable_gives_an_election_another_name() {
    let site = Site::new();
    let a = site.voter(0).await;
    a.write(
        &site
            .config(Some(0), FIRST)
            .replace("cluster: app", "cluster: jobs")
            .replace("  app:", "  jobs:"),
    );
    eventually("the reload is refused", || {
        a.stderr()
            .contains("`jobs` would elect a leader while that of `app` still leads")
    })
    .await;
    a.signal(rustix::process::Signal::USR2);
    eventually("the replacement is refused", || {
        a.stderr().contains("`app` is moving to another registry")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_respond_only_to_their_own_fleet() {
    let mut site = Site::new();
    let _voters = site.voters().await;
    assert_eq!(read(&site.client("default", Some(&site.issued))).await, None);
    let mut other = Authority::new("other");
    let (other_authority, other_name) = (
        other.issue("proxy", &["fleet"]),
        site.authority.issue("web", &["web"]),
    );
    for issued in [None, Some(&other_authority), Some(&other_name)] {
        site.client("default", issued)
            .read("app", TIMEOUT)
            .await
            .expect_err("no access");
    }
    let error = site
        .client("edge", Some(&site.issued))
        .read("app", TIMEOUT)
        .await
        .expect_err("another fleet");
    assert!(
        error.contains("its `fleet.name` is `default`, not `edge`"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_takes_so_many_connections_and_bytes() {
    use crate::support::{h2::H2, tls};
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();
    let site = Site::new();
    let voter = crate::input_limits::limited(Start::new(&site.config(Some(0), FIRST))).await;
    let member = tls::client(site.authority.ca(), Some(&site.issued), &["h2"]);
    let connect =
        async || Some(H2::over(tls::handshake(site.addresses[0], "fleet", &member).await.ok()?).await);
    let send = async |connection: &mut H2, length: usize| {
        let mut body = br#"{"fleet": "other", "request": "status"}"#.to_vec();
        body.resize(length, b' ');
        let request = http::Request::post("https://fleet/raft/v1")
            .body(&body[..])
            .unwrap();
        connection.ask(request).await.text()
    };
    let mut first = connect().await.unwrap();
    let (read, refused) = (
        send(&mut first, 1 << 20).await,
        send(&mut first, (1 << 20) + 1).await,
    );
    assert!(read.contains("other"), "{read}");
    assert!(refused.contains("longer than 1048576 bytes"), "{refused}");
    let mut open = vec![first];
    while let Some(connection) = connect().await {
        open.push(connection);
        assert!(open.len() <= 1_024);
    }
    // The voter has connections to itself.
    assert!(open.len() > 1_000);
    eventually("the limit is named", || {
        voter.stderr().contains("limit of 1024 connections")
    })
    .await;
    assert_eq!(send(&mut open[0], 100).await, read);
}
