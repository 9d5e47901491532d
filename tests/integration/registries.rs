//! Clusters whose leader is named from outside: by a key or an election in etcd, a lease in Redis or Kubernetes, a name.
//! The registries are real ones, but for Kubernetes' API server.
//! Tests named `leadership_N` are the scenarios of that number in the description of leadership.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::Signal;
use serde_json::Value;

use crate::discovery::{ip, left_out, on_one_port};
use crate::support::client::{Answer, ask};
use crate::support::dns::{NameServer, Says};
use crate::support::etcd::{
    Etcd, as_root, compact, delete, grant, protect, put, put_leased, put_with, range,
};
use crate::support::kubernetes::{Api, Lease, TOKEN};
use crate::support::pki::Authority;
use crate::support::proxy::{Proxy, Start, proxy};
use crate::support::redis::Redis;
use crate::support::upstream::Upstream;
use crate::support::{eventually, eventually_async, tls};

/// What leads or does not, as somebody else says.
pub(crate) fn members() -> [Upstream; 3] {
    ["a", "b", "c"].map(Upstream::named)
}

/// A proxy in front of them; `leader` is the inside of a flow mapping.
pub(crate) async fn in_front_of(members: &[Upstream], leader: &str) -> Proxy {
    proxy(&config(members, leader)).await
}

fn config(members: &[Upstream], leader: &str) -> String {
    let endpoint = |(member, name): (&Upstream, &str)| {
        format!(
            "{{ address: \"{}\", labels: {{ name: pg-{name} }} }}",
            member.address()
        )
    };
    let endpoints: Vec<String> = members.iter().zip(["a", "b", "c"]).map(endpoint).collect();
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 30s\nclusters:\n  app:\n    endpoints: \
         [{}]\n    leader: {{ {leader} }}\n",
        endpoints.join(", ")
    )
}

/// The settings of a key in etcd.
fn etcd_key(etcd: &Etcd, more: &str) -> String {
    let addresses: Vec<String> = etcd
        .addresses()
        .iter()
        .map(|address| format!("\"http://{address}\""))
        .collect();
    format!(
        "etcd_key: {{ endpoints: [{}], key: /service/app/leader{more} }}",
        addresses.join(", ")
    )
}

const KEY: &str = "/service/app/leader";

/// So seldom are questions asked that only a watch can tell of a change while a test waits for it.
const SELDOM: &str = "interval: 10m, max_age: 30m, timeout: 5s, hold: 20s";
/// So often that a silence is soon noticed.
pub(crate) const OFTEN: &str = "interval: 50ms, max_age: 1s, timeout: 500ms, hold: off";

pub(crate) async fn write(proxy: &Proxy) -> Answer {
    ask(proxy.listener("web"), "POST", "/x", "", b"1").await
}

async fn group(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/leaders/app").await.json()
}

pub(crate) async fn phase_is(proxy: &Proxy, phase: &str) {
    eventually_async(&format!("the phase is {phase}"), || async {
        group(proxy).await["phase"] == phase
    })
    .await;
}

/// Waits until this one leads, and says in which epoch.
pub(crate) async fn leads(proxy: &Proxy, member: &Upstream) -> String {
    let address = member.address().to_string();
    // The epoch is taken from the same response, because a short `max_age` can run out before another one.
    let seen = std::sync::OnceLock::new();
    eventually_async(&format!("{address} leads"), || async {
        let group = group(proxy).await;
        group["phase"] == "steady" && group["leader"]["endpoint"] == *address && seen.set(group).is_ok()
    })
    .await;
    let group: &Value = seen.get().expect("a response");
    group["leader"]["epoch"].as_str().expect("a leader").to_owned()
}

async fn epoch(proxy: &Proxy) -> String {
    let group = group(proxy).await;
    group["leader"]["epoch"].as_str().expect("a leader").to_owned()
}

/// What etcd says of a key: when it was created and when it was written last.
async fn revisions(address: SocketAddr, key: &str) -> (String, String) {
    let answer = range(address, key, false).await.json();
    let of = |field: &str| answer["kvs"][0][field].as_str().expect("a revision").to_owned();
    (of("create_revision"), of("mod_revision"))
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_follow_the_holder_of_a_key_of_etcd_as_the_watch_tells_it() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    let proxy = in_front_of(&members, &format!("{}, {SELDOM}", etcd_key(&etcd, ""))).await;
    // Nobody holds it: writes wait.
    let address = proxy.listener("web");
    let waiting = tokio::spawn(async move { ask(address, "POST", "/x", "", b"1").await });
    eventually_async("it waits", || async {
        group(&proxy).await["hold"]["waiting"] == 1
    })
    .await;
    put(registry, KEY, &a.address().to_string()).await;
    assert_eq!(waiting.await.expect("no panic").text(), "a");
    leads(&proxy, a).await;
    put(registry, KEY, &format!("http://{}/", b.address())).await;
    leads(&proxy, b).await;
    assert_eq!(write(&proxy).await.text(), "b");
    delete(registry, KEY).await;
    phase_is(&proxy, "no_leader").await;
    assert_eq!((a.requests(), b.requests()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn finding_5_a_key_that_is_stolen_with_the_same_create_revision_is_a_new_epoch() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    let leader = format!("{}, {SELDOM}", etcd_key(&etcd, ", match: name"));
    put(registry, KEY, "pg-a").await;
    let proxy = in_front_of(&members, &leader).await;
    let first = leads(&proxy, a).await;
    let (created, modified) = revisions(registry, KEY).await;
    assert_eq!(first, format!("etcd_key;{modified}"));

    put(registry, KEY, "pg-b").await;
    let second = leads(&proxy, b).await;
    let (still, stolen) = revisions(registry, KEY).await;
    assert_eq!(created, still, "by the creation nothing would have happened");
    assert_eq!(second, format!("etcd_key;{stolen}"));
    write(&proxy).await;
    assert_eq!(b.last().fields.get("x-bellwether-epoch"), Some(&*second));

    // A holder that writes its key again is the same holder, also for a proxy that comes later.
    for _ in 0..3 {
        put(registry, KEY, "pg-b").await;
    }
    let (_, beat) = revisions(registry, KEY).await;
    assert_ne!(beat, stolen);
    let later = in_front_of(&members, &leader).await;
    assert_eq!(leads(&later, b).await, second);
    assert_eq!(epoch(&proxy).await, second);
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_agree_on_an_epoch_whose_beginning_etcd_has_forgotten() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let leader = format!("{}, {SELDOM}", etcd_key(&etcd, ", match: name"));
    let lease = grant(registry).await;
    put_leased(registry, &lease, KEY, "pg-a").await;
    let early = in_front_of(&members, &leader).await;
    let (created, _) = revisions(registry, KEY).await;
    assert_eq!(leads(&early, &members[0]).await, format!("etcd_key;{created}"));
    // Its holder writes it again as a sign of life.
    for _ in 0..5 {
        put_leased(registry, &lease, KEY, "pg-a").await;
    }
    put(registry, "another", "").await;
    let (_, now) = revisions(registry, "another").await;
    compact(registry, &now).await;
    let late = in_front_of(&members, &leader).await;
    assert_eq!(leads(&late, &members[0]).await, epoch(&early).await);
    // Without a lease somebody else may have held it before.
    put(registry, KEY, "pg-b").await;
    put(registry, KEY, "pg-b").await;
    let (_, last) = revisions(registry, KEY).await;
    compact(registry, &last).await;
    let late = in_front_of(&members, &leader).await;
    assert_eq!(leads(&late, &members[1]).await, format!("etcd_key;{last}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_may_ask_who_we_are_from_some_day_on() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    put(registry, KEY, "pg-a").await;
    let known = etcd_key(&etcd, ", match: name, user: root, password: a-password");
    let known = format!("{known}, interval: 50ms, max_age: 10m, timeout: 5s, hold: off");
    let early = in_front_of(&members, &known).await;
    leads(&early, a).await;
    let unknown = etcd_key(&etcd, ", match: name");
    let stranger = in_front_of(&members, &format!("{unknown}, {OFTEN}")).await;
    leads(&stranger, a).await;

    protect(registry, "a-password").await;
    phase_is(&stranger, "isolated").await;
    let root = as_root(registry, "a-password").await;
    assert_eq!(put_with(registry, &root, KEY, "pg-b").await.status, 200);
    leads(&early, b).await;
    let said = early.stderr() + &early.stdout();
    assert!(!said.contains("the leader cannot be read"), "{said}");
    leads(&in_front_of(&members, &known).await, b).await;
}

/// etcd behind something that lets no streams through.
fn without_watches(etcd: SocketAddr) -> Upstream {
    Upstream::each(move |mut peer| async move {
        while let Some(request) = peer.request().await? {
            if request.target == "/v3/watch" {
                peer.answer(&request, 403, "", b"{}").await?;
                continue;
            }
            let answer = ask(etcd, "POST", &request.target, "", &request.body).await;
            peer.answer(&request, answer.status, "", &answer.body).await?;
        }
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn who_leads_is_asked_where_watches_are_refused() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    let often = "interval: 50ms, max_age: 10m, timeout: 5s, hold: off";
    let fronts = [without_watches(registry), without_watches(registry)];
    let [one, other] = fronts.each_ref().map(Upstream::address);
    let by_etcd = format!(
        "etcd_key: {{ endpoints: [\"http://{one}\", \"http://{other}\"], key: {KEY}, match: name }}, {often}"
    );
    let api = Api::without_watches();
    let by_lease = format!(
        "kubernetes_lease: {{ {KUBERNETES}, server: \"http://{}\" }}, {often}",
        api.address()
    );
    let of_lease = Start::new(&config(&members, &by_lease))
        .file("token", TOKEN)
        .start()
        .await;
    let of_etcd = in_front_of(&members, &by_etcd).await;
    for (transitions, (name, member)) in [("pg-a", a), ("pg-b", b)].into_iter().enumerate() {
        put(registry, KEY, name).await;
        api.write(Lease {
            holder: name,
            transitions: transitions as u64,
            ..LEASE_OF_A
        });
        leads(&of_etcd, member).await;
        leads(&of_lease, member).await;
    }
    for proxy in [&of_etcd, &of_lease] {
        let complaints = || (proxy.stderr() + &proxy.stdout()).matches("watches fail").count();
        eventually("it is said", || complaints() > 0).await;
        // Ten more questions, and not a word.
        let asked = || api.requests() + fronts[0].requests();
        let until = asked() + 20;
        eventually("it goes on asking", || asked() > until).await;
        assert_eq!(complaints(), 1);
    }
    assert_eq!(fronts[1].requests(), 0, "the first one answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_that_names_another_key_follows_that() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    put(registry, KEY, "pg-a").await;
    put(registry, "/other", "pg-b").await;
    let first = config(
        &members,
        &format!("{}, {SELDOM}", etcd_key(&etcd, ", match: name")),
    );
    let proxy = proxy(&first).await;
    leads(&proxy, a).await;
    proxy.write(&first.replace(KEY, "/other"));
    leads(&proxy, b).await;
    // What was followed before says nothing any more.
    put(registry, KEY, "pg-a").await;
    put(registry, "/other", "pg-c").await;
    leads(&proxy, &members[2]).await;
    let changes = || async {
        let metrics = proxy.metrics().await;
        metrics.sum("bellwether_leader_changes_total", &[("cluster", "app")])
    };
    eventually_async("the last change is counted", || async { changes().await >= 3.0 }).await;
    assert_eq!(changes().await, 3.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_key_of_an_election_in_etcd_leads() {
    let etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    // In the order of their names the second would lead.
    put(registry, "/service/app/leader/2", "pg-a").await;
    put(registry, "/service/app/leader/1", "pg-b").await;
    let election = etcd_key(&etcd, "/, election: true, match: name");
    let proxy = in_front_of(&members, &format!("{election}, {SELDOM}")).await;
    let (created, _) = revisions(registry, "/service/app/leader/2").await;
    assert_eq!(leads(&proxy, a).await, format!("etcd_election;{created}"));
    delete(registry, "/service/app/leader/2").await;
    leads(&proxy, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_05_a_registry_that_is_silent_deposes_nobody_before_its_grace_is_over() {
    let etcd = Etcd::alone().await;
    let members = members();
    put(etcd.addresses()[0], KEY, "pg-a").await;
    let leader = |ages: &str| format!("{}, {ages}", etcd_key(&etcd, ", match: name"));
    let patient = in_front_of(
        &members,
        &leader("interval: 50ms, max_age: 10m, timeout: 500ms, hold: off"),
    )
    .await;
    let impatient = in_front_of(&members, &leader(OFTEN)).await;
    leads(&patient, &members[0]).await;
    leads(&impatient, &members[0]).await;
    etcd.signal(0, Signal::STOP);
    phase_is(&impatient, "isolated").await;
    write(&impatient).await.is_refusal(503, "isolated");
    // The other one has heard as little, and bears it.
    assert_eq!(write(&patient).await.text(), "a");
    etcd.signal(0, Signal::CONT);
    leads(&impatient, &members[0]).await;
    assert_eq!(write(&impatient).await.text(), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_09_an_epoch_that_goes_back_fences_until_somebody_accepts_it() {
    let mut etcd = Etcd::alone().await;
    let registry = etcd.addresses()[0];
    let members = members();
    let [a, b, _] = &members;
    for name in ["pg-b", "pg-a", "pg-b", "pg-a"] {
        put(registry, KEY, name).await;
    }
    let proxy = in_front_of(
        &members,
        &format!("{}, {OFTEN}", etcd_key(&etcd, ", match: name")),
    )
    .await;
    leads(&proxy, a).await;
    etcd.forget_everything().await;
    put(registry, KEY, "pg-b").await;
    phase_is(&proxy, "fenced").await;
    write(&proxy).await.is_refusal(503, "epoch_regression");
    assert_eq!((a.requests(), b.requests()), (0, 0));
    let answer = proxy.admin_post("/api/v1/leaders/app/accept-epoch", "").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    leads(&proxy, b).await;
    assert_eq!(write(&proxy).await.text(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_of_etcd_is_asked_when_one_does_not_answer() {
    let etcd = Etcd::start().await;
    let members = members();
    let [a, b, _] = &members;
    put(etcd.addresses()[0], KEY, "pg-a").await;
    let often = "interval: 50ms, max_age: 20m, timeout: 500ms, hold: off";
    let proxy = in_front_of(
        &members,
        &format!("{}, {often}", etcd_key(&etcd, ", match: name")),
    )
    .await;
    leads(&proxy, a).await;
    // The first of the list is the one that is asked.
    etcd.signal(0, Signal::STOP);
    let mut left = etcd.addresses();
    left.remove(0);
    eventually_async("the others have a leader", || async {
        let writing = put(left[0], KEY, "pg-b");
        let written = tokio::time::timeout(std::time::Duration::from_secs(2), writing).await;
        written.is_ok_and(|answer| answer.status == 200)
    })
    .await;
    leads(&proxy, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_is_spoken_to_over_tls_where_its_address_says_so() {
    let mut ca = Authority::new("ca");
    let etcd = Etcd::alone().await;
    let members = members();
    put(etcd.addresses()[0], KEY, "pg-b").await;
    let secure = tls::in_front_of(etcd.addresses()[0], &ca.issue("etcd", &["127.0.0.1"]));
    let key = |ca: &Authority| {
        format!(
            "etcd_key: {{ endpoints: [\"https://{}\"], key: {KEY}, match: name, tls: {{ ca: {} }} }}, {OFTEN}",
            secure.address(),
            ca.ca().display()
        )
    };
    let proxy = in_front_of(&members, &key(&ca)).await;
    leads(&proxy, &members[1]).await;
    // Somebody else's etcd names nobody.
    let stranger = in_front_of(&members, &key(&Authority::new("another"))).await;
    phase_is(&stranger, "isolated").await;
}

/// A script from the description of leadership, run as its readers would.
pub(crate) fn run(redis: &Redis, begins: &str, keys: &[&str], arguments: &[&str]) -> String {
    let text = include_str!("../../docs/leadership.md");
    let mut scripts = text.split("```lua\n").skip(1);
    let script = scripts
        .find(|script| script.starts_with(begins))
        .expect("the script");
    let (script, _) = script.split_once("```").expect("its end");
    let count = keys.len().to_string();
    let command = [&["EVAL", script, &count], keys, arguments].concat();
    redis.ask(&command)
}

pub(crate) const LEASE: [&str; 2] = ["leader", "leader:fence"];

pub(crate) fn acquire(redis: &Redis, who: &str) -> String {
    run(redis, "-- acquire", &LEASE, &[who, "600000"])
}

fn redis_lease(redis: &Redis) -> String {
    format!(
        "redis_lease: {{ address: \"unix:{}\", key: leader, match: name }}, {OFTEN}",
        redis.socket().display()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_34_a_lease_of_redis_that_has_expired_is_not_renewed_by_its_old_holder() {
    let redis = Redis::start().await;
    let members = members();
    let [a, b, _] = &members;
    let proxy = in_front_of(&members, &redis_lease(&redis)).await;
    phase_is(&proxy, "no_leader").await;
    assert_eq!(acquire(&redis, "pg-a"), "1");
    assert_eq!(leads(&proxy, a).await, "redis_lease;1");
    assert_eq!(acquire(&redis, "pg-b"), "0", "it is taken");
    let renew = |who: &str, fence: &str| run(&redis, "-- renew", &LEASE, &[who, "600000", fence]);
    assert_eq!(renew("pg-a", "1"), "1");

    redis.ask(&["PEXPIRE", "leader", "1"]);
    eventually("it expires", || redis.ask(&["EXISTS", "leader"]) == "0").await;
    assert_eq!(acquire(&redis, "pg-b"), "2");
    assert_eq!(leads(&proxy, b).await, "redis_lease;2");
    assert_eq!(renew("pg-a", "1"), "0");
    // The usual command would have told the old holder that it still leads.
    assert_eq!(redis.ask(&["PEXPIRE", "leader", "600000"]), "1");
    assert_eq!(write(&proxy).await.text(), "b");
    assert_eq!(a.requests(), 0);

    // What fails over to a replica that had not heard of it begins to count anew.
    redis.ask(&["FLUSHALL"]);
    assert_eq!(acquire(&redis, "pg-a"), "1");
    phase_is(&proxy, "fenced").await;
    write(&proxy).await.is_refusal(503, "epoch_regression");
}

/// The settings of the lease that [`Api`] has.
const KUBERNETES: &str = "name: ledger-db, namespace: prod, token: token";

/// A lease that holds for as long as any test runs, by whichever clock.
const LEASE_OF_A: Lease<'_> = Lease {
    holder: "pg-a",
    transitions: 1,
    acquired: 1,
    seconds: 600,
    renewed: "2099-01-01T00:00:00.000000Z",
};

#[tokio::test(flavor = "multi_thread")]
async fn writes_follow_the_holder_of_a_lease_of_kubernetes() {
    let api = Api::start();
    let mut ca = Authority::new("ca");
    let secure = tls::in_front_of(api.address(), &ca.issue("api", &["127.0.0.1"]));
    let members = members();
    let [a, b, _] = &members;
    let leader = format!(
        "kubernetes_lease: {{ {KUBERNETES}, ca: {} }}, max_age: 10m, timeout: 5s, hold: off",
        ca.ca().display()
    );
    let port = secure.address().port().to_string();
    // As a pod finds it.
    let proxy = Start::new(&config(&members, &leader))
        .file("token", &format!("{TOKEN}\n"))
        .variable("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        .variable("KUBERNETES_SERVICE_PORT", &port)
        .start()
        .await;
    let lease = |holder, transitions| Lease {
        holder,
        transitions,
        ..LEASE_OF_A
    };
    api.write(lease("pg-a_5f0c2a", 7));
    assert_eq!(leads(&proxy, a).await, "k8s_lease;7.1000000");
    assert_eq!(write(&proxy).await.text(), "a");
    eventually("it watches", || api.requests() == 2).await;
    let address = b.address().to_string();
    api.write(lease(&address, 8));
    assert_eq!(leads(&proxy, b).await, "k8s_lease;8.1000000");
    assert_eq!(write(&proxy).await.text(), "b");
    assert_eq!(api.requests(), 2, "the watch has told it");
    api.write(lease("", 8));
    phase_is(&proxy, "no_leader").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_13_a_lease_of_kubernetes_ends_by_our_clock_whatever_is_written_in_it() {
    let api = Api::start();
    let members = members();
    let [a, b, _] = &members;
    let leader = format!(
        "kubernetes_lease: {{ {KUBERNETES}, server: \"http://{}\" }}, max_age: 1s, hold: off",
        api.address()
    );
    let proxy = Start::new(&config(&members, &leader))
        .file("token", TOKEN)
        .start()
        .await;
    let lease = |holder, renewed, seconds| Lease {
        holder,
        seconds,
        renewed,
        ..LEASE_OF_A
    };
    // Renewed long ago, says a clock that is wrong. It was written while the proxy looked.
    eventually("it watches", || api.requests() >= 2).await;
    api.write(lease("pg-a", "1990-01-01T00:00:00.000000Z", 600));
    leads(&proxy, a).await;
    // Renewed in the future, and never again.
    api.write(lease("pg-b", "2099-01-01T00:00:00.000000Z", 2));
    leads(&proxy, b).await;
    phase_is(&proxy, "no_leader").await;
    api.write(lease("pg-b", "2099-01-01T00:00:01.000000Z", 600));
    leads(&proxy, b).await;
}

/// A member that keeps the highest epoch it has seen, as leadership's description says.
fn with_a_fence(highest: u64, epoch_prefix: &'static str) -> Upstream {
    let highest = Arc::new(AtomicU64::new(highest));
    Upstream::each(move |mut peer| {
        let highest = Arc::clone(&highest);
        async move {
            while let Some(request) = peer.request().await? {
                let stamp = request.fields.get("x-bellwether-epoch").unwrap_or_default();
                let term = stamp.split([';', '.']).nth(1).and_then(|term| term.parse().ok());
                let term: u64 = term.unwrap_or(u64::MAX);
                let before = highest.load(Ordering::SeqCst);
                if term < before {
                    let field = format!("x-bellwether-stale-epoch: {epoch_prefix}{before}.1000000\r\n");
                    peer.answer(&request, 409, &field, b"").await?;
                } else {
                    if term < u64::MAX {
                        highest.store(term, Ordering::SeqCst);
                    }
                    peer.answer(&request, 200, "", stamp.as_bytes()).await?;
                }
            }
            Ok(())
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_is_deleted_and_made_again_keeps_nobody_from_writing() {
    write_after_lease_is_recreated("k8s_lease;").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_may_report_its_highest_epoch_as_a_plain_number() {
    write_after_lease_is_recreated("").await;
}

async fn write_after_lease_is_recreated(epoch_prefix: &'static str) {
    let api = Api::start();
    let members = [0, 3].map(|highest| with_a_fence(highest, epoch_prefix));
    let [a, b] = &members;
    let leader = format!(
        "kubernetes_lease: {{ {KUBERNETES}, server: \"http://{}\" }}, max_age: 10m, hold: 20s",
        api.address()
    );
    let start = || {
        Start::new(&config(&members, &leader))
            .file("token", TOKEN)
            .start()
    };
    let proxy = start().await;
    api.write(Lease {
        transitions: 3,
        ..LEASE_OF_A
    });
    assert_eq!(leads(&proxy, a).await, "k8s_lease;3.1000000");
    api.delete();
    phase_is(&proxy, "no_leader").await;
    let anew = Lease {
        holder: "pg-b",
        transitions: 0,
        acquired: 2,
        ..LEASE_OF_A
    };
    api.write(anew);
    assert_eq!(leads(&proxy, b).await, "k8s_lease;4.2000000");
    assert_eq!(write(&proxy).await.text(), "k8s_lease;4.2000000");

    // Another proxy knows nothing of the first lease. The member does, and says so.
    let later = start().await;
    let address = later.listener("web");
    assert_eq!(leads(&later, b).await, "k8s_lease;0.2000000");
    let writing = tokio::spawn(async move { ask(address, "POST", "/x", "", b"1").await });
    eventually_async("it is refused", || async {
        group(&later).await["phase"] != "steady"
    })
    .await;
    api.write(Lease {
        renewed: "2099-01-01T00:00:02.000000Z",
        ..anew
    });
    assert_eq!(writing.await.expect("no panic").status, 200);
}

#[tokio::test]
async fn the_leader_is_where_a_name_points() {
    let Some(server) = NameServer::start() else {
        return left_out();
    };
    let (_, members) = on_one_port([("a", ip(1)), ("b", ip(2))]);
    server.say("leader.test", Says::Addresses(vec![ip(1)], 1));
    let proxy = Start::new(&config(
        &members,
        "dns: { name: leader.test }, max_age: 1s, hold: 20s",
    ))
    .file("hosts", "127.0.0.1 localhost\n")
    .file("resolv.conf", &server.resolv_conf())
    .with_etc("hosts")
    .with_etc("resolv.conf")
    .start()
    .await;
    leads(&proxy, &members[0]).await;
    assert_eq!(write(&proxy).await.text(), "a");
    server.say("leader.test", Says::Addresses(vec![ip(2)], 1));
    leads(&proxy, &members[1]).await;
    assert_eq!(write(&proxy).await.text(), "b");
    // One that cannot be asked deposes nobody at once; one that says that there is nobody does.
    server.forget("leader.test");
    phase_is(&proxy, "no_leader").await;
}
