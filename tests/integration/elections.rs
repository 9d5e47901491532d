//! Elections for services that elect nobody: the proxies write the leader to etcd, Redis or Kubernetes.
//!
//! The applications of these tests ask every proxy whether they lead, and note how long they rely on the answer. The law is that
//! of `src/consistency/tests/elections`: no two rely on it at the same time, and a later one has a greater epoch.

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::support::client::{Answer, Client, ask};
use crate::support::etcd::{Etcd, delete};
use crate::support::kubernetes::{Api, TOKEN};
use crate::support::proxy::{Proxy, Start};
use crate::support::redis::Redis;
use crate::support::upstream::Upstream;
use crate::support::{background, eventually, eventually_async, soon};

/// A service that knows nothing of leaders.
pub(crate) struct Service {
    upstream: Upstream,
    /// While it is stopped it accepts connections and says nothing, like a process after SIGSTOP.
    pub(crate) is_stopped: watch::Sender<bool>,
}

impl Service {
    fn on(socket: TcpListener, name: &'static str) -> Self {
        let is_stopped = watch::Sender::new(false);
        let stopped = is_stopped.clone();
        let upstream = Upstream::on(socket, move |mut peer| {
            let mut stopped = stopped.subscribe();
            async move {
                while let Some(request) = peer.request().await? {
                    running(&mut stopped).await;
                    peer.answer(&request, 200, "", name.as_bytes()).await?;
                }
                Ok(())
            }
        });
        Self { upstream, is_stopped }
    }

    pub(crate) fn address(&self) -> String {
        self.upstream.address().to_string()
    }
}

async fn running(stopped: &mut watch::Receiver<bool>) {
    stopped
        .wait_for(|is_stopped| !is_stopped)
        .await
        .expect("a service");
}

/// Three of them in the order in which they are preferred: that of their addresses.
pub(crate) fn services() -> [Service; 3] {
    let mut sockets = [0; 3].map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    sockets.sort_by_key(|socket| socket.local_addr().expect("bound").port());
    let mut names = ["a", "b", "c"].into_iter();
    sockets.map(|socket| Service::on(socket, names.next().expect("three")))
}

/// A proxy that elects one of them for two seconds at a time.
pub(crate) async fn in_front_of(services: &[Service], registry: &str) -> Proxy {
    Start::new(&electing(services, registry))
        .file("token", TOKEN)
        .start()
        .await
}

/// A proxy for tests that depend on which service is elected. A candidate is passed over if a single check takes longer than
/// the check's timeout or a quarter of the lease.
async fn patiently_electing(services: &[Service], registry: &str, elect: &str) -> Proxy {
    let config = electing(services, registry).replace("timeout: 300ms", "timeout: 5s");
    Start::new(&config.replace("elect: 2s", elect))
        .file("token", TOKEN)
        .start()
        .await
}

pub(crate) fn electing(services: &[Service], registry: &str) -> String {
    let addresses: Vec<String> = services.iter().map(Service::address).collect();
    format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    timeout: 30s\nclusters:\n  \
         app:\n    endpoints: [{}]\n    health_check: {{ path: /healthz, interval: 300ms, timeout: 300ms }}\n    leader: {{ \
         elect: 2s, hold: {{ max_wait: 20s, min_between: 1ms }}, {registry} }}\n",
        addresses.join(", ")
    )
}

pub(crate) fn in_etcd(etcd: &Etcd) -> String {
    let addresses: Vec<String> = etcd
        .addresses()
        .iter()
        .map(|at| format!("\"http://{at}\""))
        .collect();
    format!(
        "etcd_key: {{ endpoints: [{}], key: {KEY} }}",
        addresses.join(", ")
    )
}

pub(crate) const KEY: &str = "/jobs/leader";

async fn write(proxy: &Proxy) -> Answer {
    ask(proxy.web(), "POST", "/x", "", b"1").await
}

/// Waits until somebody leads, and tells who.
pub(crate) async fn leader(proxy: &Proxy) -> String {
    let waiting = async {
        loop {
            let group = group(proxy).await;
            if let (true, Some(leader)) = (group["phase"] == "steady", group["leader"]["endpoint"].as_str()) {
                return leader.to_owned();
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    soon("an endpoint leads", waiting).await
}

pub(crate) async fn group(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/leaders/app").await.json()
}

pub(crate) async fn asks(proxy: &Proxy, service: &Service) -> Answer {
    proxy
        .admin_get(&format!("/v1/leads/app?endpoint={}", service.address()))
        .await
}

/// Time for which an application relies on being the leader.
#[derive(Debug, Clone)]
struct Belief {
    service: usize,
    epoch: u64,
    from: Instant,
    until: Instant,
}

#[derive(Clone, Default)]
pub(crate) struct Beliefs(Arc<Mutex<Vec<Belief>>>);

impl Beliefs {
    /// Lets each service ask each proxy.
    pub(crate) fn begin(services: &[Service], proxies: &[Proxy]) -> Self {
        let beliefs = Self::default();
        for (place, service) in services.iter().enumerate() {
            for proxy in proxies {
                let (beliefs, address, admin) = (beliefs.clone(), service.address(), proxy.admin());
                let stopped = service.is_stopped.subscribe();
                background().spawn(async move { beliefs.follow(place, &address, admin, stopped).await });
            }
        }
        beliefs
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// The service that has most recently heard that it leads.
    fn latest(&self) -> Option<usize> {
        self.0.lock().last().map(|belief| belief.service)
    }

    /// Waits until the leader has heard that it leads, and returns its index. If it were stopped before that, no change would be recorded.
    pub(crate) async fn informed(&self, services: &[Service], proxy: &Proxy) -> usize {
        let waiting = async {
            loop {
                let leads = leader(proxy).await;
                match self.latest() {
                    Some(place) if services[place].address() == leads => return place,
                    _ => sleep(Duration::from_millis(20)).await,
                }
            }
        };
        soon("the leader hears that it leads", waiting).await
    }

    async fn follow(
        &self,
        service: usize,
        address: &str,
        admin: SocketAddr,
        mut stopped: watch::Receiver<bool>,
    ) {
        let path = format!("/v1/leads/app?endpoint={address}");
        let host = format!("host: {admin}\r\n");
        loop {
            sleep(Duration::from_millis(150)).await;
            if stopped.wait_for(|is_stopped| !is_stopped).await.is_err() {
                return;
            }
            let asked = Instant::now();
            let Ok(mut client) = Client::try_connect(admin).await else {
                continue;
            };
            let answer = client.try_ask("GET", &path, &host, b"").await;
            if stopped.wait_for(|is_stopped| !is_stopped).await.is_err() {
                return;
            }
            let (Ok(answer), from) = (answer, Instant::now()) else {
                continue;
            };
            if answer.status == 200 {
                let said = answer.json();
                let until = asked + Duration::from_millis(said["for_ms"].as_u64().expect("a time"));
                let epoch = said["epoch"].as_u64().expect("a number");
                if from < until {
                    self.0.lock().push(Belief {
                        service,
                        epoch,
                        from,
                        until,
                    });
                }
            }
        }
    }

    /// Judges all beliefs so far, and tells how often the leader has changed.
    pub(crate) fn judge(&self) -> usize {
        let mut beliefs = self.0.lock().clone();
        beliefs.sort_by_key(|belief| belief.from);
        let (mut last, mut changes): (Option<Belief>, usize) = (None, 0);
        for belief in beliefs {
            if let Some(last) = last.as_ref().filter(|last| last.service != belief.service) {
                assert!(last.until <= belief.from, "{last:?} overlaps {belief:?}");
                assert!(last.epoch < belief.epoch, "{last:?} is before {belief:?}");
                changes += 1;
            }
            if last
                .as_ref()
                .is_none_or(|last| last.service != belief.service || last.until < belief.until)
            {
                last = Some(belief);
            }
        }
        changes
    }
}

/// Writes, and waits for the leader if there is none.
pub(crate) async fn works(proxy: &Proxy) {
    let answer = write(proxy).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Stops leader, proxies and registry one after the other, each for longer than a lease.
async fn survives(registry: &str, signal: impl Fn(Signal)) {
    let services = services();
    let mut proxies = Vec::new();
    for _ in 0..3 {
        proxies.push(in_front_of(&services, registry).await);
    }
    let beliefs = Beliefs::begin(&services, &proxies);
    let longer = Duration::from_millis(2700);
    for round in 0..2 {
        let place = beliefs.informed(&services, &proxies[0]).await;
        let leads = services[place].address();
        services[place].is_stopped.send_replace(true);

        eventually_async("another one leads", || async {
            let group = group(&proxies[0]).await;
            group["phase"] == "steady" && group["leader"]["endpoint"] != *leads
        })
        .await;
        eventually("its successor hears of it", || beliefs.latest() != Some(place)).await;
        works(&proxies[1]).await;
        services[place].is_stopped.send_replace(false);

        proxies[round].signal(Signal::STOP);
        sleep(longer).await;
        proxies[round].signal(Signal::CONT);
        works(&proxies[round]).await;

        signal(Signal::STOP);
        sleep(longer).await;
        signal(Signal::CONT);
        works(&proxies[2]).await;
    }
    assert!(beliefs.judge() >= 2, "each leader that stopped had a successor");
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_never_lead_at_the_same_time_by_etcd() {
    let etcd = Etcd::alone().await;
    survives(&in_etcd(&etcd), |signal| etcd.signal(0, signal)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_never_lead_at_the_same_time_by_redis() {
    let redis = Redis::start().await;
    let registry = format!(
        "redis_lease: {{ address: \"unix:{}\", key: jobs }}",
        redis.socket().display()
    );
    survives(&registry, |signal| redis.signal(signal)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_never_lead_at_the_same_time_by_kubernetes() {
    let api = Api::without_watches();
    survives(&in_kubernetes(&api), |_| {}).await;
}

pub(crate) fn in_kubernetes(api: &Api) -> String {
    format!(
        "kubernetes_lease: {{ name: ledger-db, namespace: prod, token: token, server: \"http://{}\" }}",
        api.address()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn one_endpoint_gets_all_requests_and_hears_that_it_leads() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxy = patiently_electing(&services, &in_etcd(&etcd), "elect: 20s").await;
    assert_eq!(
        leader(&proxy).await,
        services[0].address(),
        "the first one is preferred"
    );
    assert_eq!(write(&proxy).await.text(), "a");
    // The service also receives health checks.
    let received = services[0].upstream.received();
    let written = received.iter().find(|request| request.method == "POST").unwrap();
    let epoch = written.fields.get("x-bellwether-epoch").map(str::to_owned);
    for _ in 0..10 {
        assert_eq!(crate::support::client::get(proxy.web(), "/").await.text(), "a");
    }
    let overview = proxy.admin_get("/api/v1/overview?name=app").await.json();
    assert!(
        overview["clusters"]["app"]["note"].is_null(),
        "standbys are idle on purpose"
    );

    let leads = asks(&proxy, &services[0]).await;
    assert_eq!(leads.status, 200);
    let said = leads.json();
    assert_eq!(said["leads"], true);
    assert_eq!(epoch, Some(format!("etcd_key;{}", said["epoch"])));
    assert!(
        (1..=16_000).contains(&said["for_ms"].as_u64().expect("a number")),
        "{said}"
    );

    let follows = asks(&proxy, &services[1]).await;
    assert_eq!(follows.status, 409);
    assert_eq!(
        follows.json(),
        json!({ "leads": false, "leader": services[0].address() })
    );
    // All of them have the address of this test.
    let unclear = proxy.admin_get("/v1/leads/app").await;
    assert_eq!(unclear.status, 400, "{}", unclear.text());
    assert_eq!(
        proxy.admin_get("/v1/leads/app?endpoint=10.0.0.1:1").await.status,
        404
    );
    let won = [("cluster", "app"), ("result", "won")];
    assert_eq!(proxy.metrics().await.sum("bellwether_elections_total", &won), 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_the_successor_of_a_dead_leader() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxy = patiently_electing(&services, &in_etcd(&etcd), "elect: 4s").await;
    assert_eq!(leader(&proxy).await, services[0].address());
    services[0].upstream.stopped().await;
    let writes: Vec<_> = (0..100)
        .map(|place| {
            let address = proxy.web();
            tokio::spawn(async move {
                sleep(Duration::from_millis(place * 30)).await;
                ask(address, "POST", "/x", "", b"1").await
            })
        })
        .collect();
    for written in writes {
        let answer = written.await.expect("no panic");
        assert_eq!((answer.status, answer.text().as_str()), (200, "b"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_moves_the_leader_through_any_proxy() {
    let (etcd, redis, api) = (Etcd::alone().await, Redis::start().await, Api::without_watches());
    let by_redis = format!(
        "redis_lease: {{ address: \"unix:{}\", key: jobs }}",
        redis.socket().display()
    );
    for registry in [in_etcd(&etcd), by_redis, in_kubernetes(&api)] {
        let services = services();
        let proxies = [
            in_front_of(&services, &registry).await,
            in_front_of(&services, &registry).await,
        ];
        let beliefs = Beliefs::begin(&services, &proxies);
        let before = leader(&proxies[0]).await;
        eventually("the leader has heard that it leads", || !beliefs.is_empty()).await;
        let moved = bellwether(&proxies[1], &["app", "move", "--reason", "maintenance"]);
        assert!(moved.contains("app: "), "{registry}: {moved}");
        for proxy in &proxies {
            eventually_async("another one leads", || async {
                let group = group(proxy).await;
                group["phase"] == "steady" && group["leader"]["endpoint"] != *before
            })
            .await;
        }
        eventually("the successor has heard that it leads", || beliefs.judge() >= 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_keeps_the_lease_for_as_long_as_the_proxy_that_it_queries_runs() {
    let (etcd, redis, api) = (Etcd::alone().await, Redis::start().await, Api::without_watches());
    let in_registry = async |registry: String| {
        let services = services();
        let own = patiently_electing(&services, &registry, "elect: 4s").await;
        let other = patiently_electing(&services, &registry, "elect: 4s").await;
        eventually_async("the first machine leads", || async {
            asks(&own, &services[0]).await.status == 200
        })
        .await;
        let epoch = asks(&own, &services[0]).await.json()["epoch"].clone();
        // The second machine has no proxy, and the leader's job does not run for several leases.
        for _ in 0..3 {
            assert_eq!(asks(&other, &services[2]).await.status, 409);
            sleep(Duration::from_millis(4500)).await;
        }
        let asked = Instant::now();
        let last = asks(&own, &services[0]).await.json();
        assert_eq!(last["epoch"], epoch, "{registry}: {last}");

        own.signal(Signal::KILL);
        eventually_async("the third machine leads before its next query", || async {
            group(&other).await["leader"]["endpoint"] == *services[2].address()
        })
        .await;
        assert!(asked.elapsed() >= Duration::from_millis(last["for_ms"].as_u64().expect("a time")));
        assert_eq!(asks(&other, &services[2]).await.status, 200);
    };
    tokio::join!(
        in_registry(in_etcd(&etcd)),
        in_registry(in_redis(&redis, "jobs")),
        in_registry(in_kubernetes(&api))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_that_was_down_when_the_lease_ended_takes_over_after_further_queries() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxy = patiently_electing(&services, &in_etcd(&etcd), "elect: 2s").await;
    leader(&proxy).await;
    let standby = &services[2];
    for _ in 0..2 {
        asks(&proxy, standby).await;
        standby.is_stopped.send_replace(true);
        sleep(Duration::from_millis(2500)).await;
    }
    assert_ne!(leader(&proxy).await, standby.address());
    standby.is_stopped.send_replace(false);
    eventually_async("the standby leads", || async {
        asks(&proxy, standby).await.status == 200
    })
    .await;
}

/// Output of `bellwether leader`.
fn bellwether(proxy: &Proxy, arguments: &[&str]) -> String {
    let output = Command::new(crate::support::binary())
        .args(["leader", "--admin", &proxy.admin().to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary was built");
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_registry_nobody_leads_and_the_reason_is_shown() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxy = in_front_of(&services, &in_etcd(&etcd)).await;
    leader(&proxy).await;
    etcd.signal(0, Signal::STOP);
    eventually_async("nobody leads", || async {
        asks(&proxy, &services[0]).await.status == 409
    })
    .await;
    eventually_async("the reason is shown", || async {
        bellwether(&proxy, &["app"]).contains("no endpoint can be elected: http://127.0.0.1")
    })
    .await;
    etcd.signal(0, Signal::CONT);
    leader(&proxy).await;
    assert_eq!(asks(&proxy, &services[0]).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_lease_returns_to_its_holder() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxies = [
        in_front_of(&services, &in_etcd(&etcd)).await,
        in_front_of(&services, &in_etcd(&etcd)).await,
    ];
    let beliefs = Beliefs::begin(&services, &proxies);
    // The second one leads, although the first one is preferred.
    services[0].is_stopped.send_replace(true);
    eventually_async("the second one leads", || async {
        group(&proxies[0]).await["leader"]["endpoint"] == *services[1].address()
    })
    .await;
    services[0].is_stopped.send_replace(false);
    for _ in 0..3 {
        sleep(Duration::from_millis(700)).await;
        delete(etcd.addresses()[0], KEY).await;
    }
    sleep(Duration::from_millis(700)).await;
    assert_eq!(leader(&proxies[0]).await, services[1].address());
    beliefs.judge();
}

pub(crate) fn in_redis(redis: &Redis, key: &str) -> String {
    format!(
        "redis_lease: {{ address: \"unix:{}\", key: {key} }}",
        redis.socket().display()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_is_given_another_registry_waits_for_the_others() {
    let (etcd, redis, services) = (Etcd::alone().await, Redis::start().await, services());
    let proxies = [
        in_front_of(&services, &in_etcd(&etcd)).await,
        in_front_of(&services, &in_etcd(&etcd)).await,
    ];
    leader(&proxies[0]).await;
    leader(&proxies[1]).await;
    let changed = electing(&services, &in_redis(&redis, "jobs"));
    proxies[0].reload(&changed).await;
    eventually("the reason is shown", || {
        bellwether(&proxies[0], &["app"]).contains("the registry has changed")
    })
    .await;
    proxies[0].signal(Signal::USR2);
    eventually("a replacement is refused", || {
        proxies[0].stderr().contains("is moving to another registry")
    })
    .await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(redis.ask(&["DBSIZE"]).trim(), "0", "no second election");
    assert_eq!(asks(&proxies[0], &services[0]).await.status, 409);

    proxies[1].reload(&changed).await;
    for proxy in &proxies {
        eventually_async("the leader is elected in Redis", || async {
            group(proxy).await["leader"]["epoch"]
                .as_str()
                .is_some_and(|epoch| epoch.starts_with("redis_lease"))
        })
        .await;
        works(proxy).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_way_to_the_same_registry_needs_no_wait() {
    let (redis, services) = (Redis::start().await, services());
    let registry = in_redis(&redis, "jobs");
    let proxies = [
        in_front_of(&services, &registry).await,
        in_front_of(&services, &registry).await,
    ];
    leader(&proxies[0]).await;
    let link = proxies[0].folder().join("redis");
    std::os::unix::fs::symlink(redis.socket(), &link).expect("a link");
    let registry = format!(
        "redis_lease: {{ address: \"unix:{}\", key: jobs }}",
        link.display()
    );
    proxies[0].reload(&electing(&services, &registry)).await;
    // The lease from before the reload has run out then.
    sleep(Duration::from_secs(2)).await;
    works(&proxies[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_registry_is_another_registry() {
    let (redis, copy, services) = (Redis::start().await, Redis::start().await, services());
    let registry = in_redis(&redis, "jobs");
    let proxies = [
        in_front_of(&services, &registry).await,
        in_front_of(&services, &registry).await,
    ];
    leader(&proxies[0]).await;
    for key in ["jobs", "jobs:fence", "jobs:move"] {
        copy.ask(&["SET", key, redis.ask(&["GET", key]).trim()]);
    }
    let stamp = copy.ask(&["GET", "jobs:move"]);
    proxies[0]
        .reload(&electing(&services, &in_redis(&copy, "jobs")))
        .await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(copy.ask(&["GET", "jobs:move"]), stamp, "no second election");
    assert_eq!(asks(&proxies[0], &services[0]).await.status, 409);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_address_of_the_same_etcd_needs_no_wait() {
    let (etcd, services) = (Etcd::alone().await, services());
    let proxies = [
        in_front_of(&services, &in_etcd(&etcd)).await,
        in_front_of(&services, &in_etcd(&etcd)).await,
    ];
    leader(&proxies[0]).await;
    let by_name = in_etcd(&etcd).replace("127.0.0.1", "localhost");
    assert_ne!(by_name, in_etcd(&etcd));
    proxies[0].reload(&electing(&services, &by_name)).await;
    sleep(Duration::from_secs(2)).await;
    works(&proxies[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_during_a_move_is_not_forgotten() {
    let (redis, new, services) = (Redis::start().await, Redis::start().await, services());
    let registry = in_redis(&redis, "jobs");
    let proxies = [
        in_front_of(&services, &registry).await,
        in_front_of(&services, &registry).await,
    ];
    leader(&proxies[0]).await;
    let [moved, staying] = proxies;
    moved.reload(&electing(&services, &in_redis(&new, "jobs"))).await;
    redis.ask(&["SET", "jobs:fence", "50"]);
    eventually_async("the epoch is in use", || async {
        let epoch = group(&staying).await["leader"]["epoch"].clone();
        epoch.as_str().is_some_and(|epoch| epoch.ends_with(";50"))
    })
    .await;
    drop(staying);
    eventually("the election", || {
        !new.ask(&["GET", "jobs:fence"]).trim().is_empty()
    })
    .await;
    let epoch: u64 = new.ask(&["GET", "jobs:fence"]).trim().parse().expect("a number");
    assert!(epoch > 50, "{epoch}");
}

#[test]
fn check_refuses_two_proxies_with_different_registries() {
    let (folder, services) = (tempfile::tempdir().expect("a folder"), services());
    let etcd = |servers: &str, key: &str| format!("etcd_key: {{ endpoints: [{servers}], key: {key} }}");
    let save = |name: &str, registry: &str| {
        std::fs::write(folder.path().join(name), electing(&services, registry)).expect("a file");
    };
    save("a.yaml", &etcd("http://e1:2379, http://e2:2379", "/jobs"));
    for (registry, code) in [
        (etcd("http://e2:2379/", "/jobs"), 0),
        (etcd("http://e2:2379", "/job"), 3),
        (etcd("http://e3:2379", "/jobs"), 3),
        ("kubernetes_lease: { name: jobs }".to_owned(), 3),
    ] {
        save("b.yaml", &registry);
        let mut check = Command::new(crate::support::binary());
        check
            .args(["check", "-c", "a.yaml", "--with", "b.yaml"])
            .current_dir(folder.path());
        let output = check.output().expect("the binary was built");
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{registry}: {text}");
        assert_eq!(
            text.contains("cluster `app` would have two leaders"),
            code == 3,
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_grow_although_redis_has_lost_its_data() {
    let (mut redis, services) = (Redis::start().await, services());
    redis.ask(&["SET", "jobs:fence", "40"]);
    let proxy = in_front_of(&services, &in_redis(&redis, "jobs")).await;
    leader(&proxy).await;
    redis.kill();
    eventually_async("the reason is shown", || async {
        asks(&proxy, &services[0]).await.json()["why"].is_string()
    })
    .await;
    redis.start_again().await;
    eventually_async("the next epoch is greater", || async {
        asks(&proxy, &services[0]).await.json()["epoch"].as_u64() > Some(41)
    })
    .await;
    works(&proxy).await;
}

/// A proxy whose health checks are too rare to notice a failure.
async fn rarely_checking(services: &[Service], redis: &Redis, elect: &str) -> Proxy {
    let config = electing(services, &in_redis(redis, "jobs"))
        .replace("interval: 300ms, timeout: 300ms", "interval: 10m, timeout: 5s");
    let proxy = Start::new(&config.replace("elect: 2s", elect)).start().await;
    // Readiness waits for the first checks. One that failed would stand for ten minutes.
    proxy.ready().await;
    assert_eq!(leader(&proxy).await, services[0].address());
    proxy
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_does_not_depend_on_the_interval_of_health_checks() {
    let (redis, services) = (Redis::start().await, services());
    let proxy = rarely_checking(&services, &redis, "elect: 5s").await;
    services[0].upstream.stopped().await;
    assert_eq!(write(&proxy).await.text(), "b");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_restarts_within_its_lease_gets_the_waiting_writes() {
    let (redis, services) = (Redis::start().await, services());
    let proxy = rarely_checking(&services, &redis, "elect: 10m").await;
    services[0].upstream.stopped().await;
    let restart = async {
        eventually_async("the write waits", || async {
            group(&proxy).await["hold"]["waiting"] == 1
        })
        .await;
        Service::on(
            TcpListener::bind(services[0].address()).expect("a free port"),
            "again",
        )
    };
    let (answer, _service) = tokio::join!(write(&proxy), restart);
    assert_eq!(answer.text(), "again");
}
