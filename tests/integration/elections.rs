//! Elections for services that elect nobody: the proxies write the leader to etcd, Redis or Kubernetes.
//!
//! The applications of these tests ask every proxy whether they lead, and note how long they rely on the answer. The law is that
//! of `core/tests/elections`: no two rely on it at the same time, and a later one has a greater epoch.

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
use crate::support::{background, eventually, eventually_async};

/// A service that knows nothing of leaders.
struct Service {
    upstream: Upstream,
    /// While it is stopped it accepts connections and says nothing, like a process after SIGSTOP.
    is_stopped: watch::Sender<bool>,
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

    fn address(&self) -> String {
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
fn services() -> [Service; 3] {
    let mut sockets = [0; 3].map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    sockets.sort_by_key(|socket| socket.local_addr().expect("bound").port());
    let mut names = ["a", "b", "c"].into_iter();
    sockets.map(|socket| Service::on(socket, names.next().expect("three")))
}

/// A proxy that elects one of them for two seconds at a time.
async fn in_front_of(services: &[Service], registry: &str) -> Proxy {
    let addresses: Vec<String> = services.iter().map(Service::address).collect();
    let config = format!(
        "listeners:\n  web: 127.0.0.1:0\nroutes:\n  - cluster: app\n    consistency: leader\n    timeout: 30s\nclusters:\n  \
         app:\n    endpoints: [{}]\n    health_check: {{ path: /healthz, interval: 300ms, timeout: 300ms }}\n    leader: {{ \
         elect: 2s, hold: {{ max_wait: 20s, min_between: 1ms }}, {registry} }}\n",
        addresses.join(", ")
    );
    Start::new(&config).file("token", TOKEN).start().await
}

fn in_etcd(etcd: &Etcd) -> String {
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

const KEY: &str = "/jobs/leader";

async fn write(proxy: &Proxy) -> Answer {
    ask(proxy.web(), "POST", "/x", "", b"1").await
}

/// Waits until somebody leads, and tells who.
async fn leader(proxy: &Proxy) -> String {
    eventually_async("somebody leads", || async {
        group(proxy).await["phase"] == "steady"
    })
    .await;
    let leader = group(proxy).await["leader"]["endpoint"].clone();
    leader.as_str().expect("a leader").to_owned()
}

async fn group(proxy: &Proxy) -> Value {
    proxy.admin_get("/api/v1/leaders/app").await.json()
}

async fn asks(proxy: &Proxy, service: &Service) -> Answer {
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
struct Beliefs(Arc<Mutex<Vec<Belief>>>);

impl Beliefs {
    /// Lets each service ask each proxy.
    fn begin(services: &[Service], proxies: &[Proxy]) -> Self {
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
            sleep(Duration::from_millis(40)).await;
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
    fn judge(&self) -> usize {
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
async fn works(proxy: &Proxy) {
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
    eventually("the first one hears that it leads", || {
        !beliefs.0.lock().is_empty()
    })
    .await;
    let longer = Duration::from_millis(2700);
    for round in 0..2 {
        let leads = leader(&proxies[0]).await;
        let place = services
            .iter()
            .position(|service| service.address() == leads)
            .expect("one of them");
        services[place].is_stopped.send_replace(true);
        eventually_async("another one leads", || async {
            let group = group(&proxies[0]).await;
            group["phase"] == "steady" && group["leader"]["endpoint"] != *leads
        })
        .await;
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

fn in_kubernetes(api: &Api) -> String {
    format!(
        "kubernetes_lease: {{ name: ledger-db, namespace: prod, token: token, server: \"http://{}\" }}",
        api.address()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn one_endpoint_gets_all_requests_and_hears_that_it_leads() {
    let etcd = Etcd::alone().await;
    let services = services();
    let proxy = in_front_of(&services, &in_etcd(&etcd)).await;
    assert_eq!(
        leader(&proxy).await,
        services[0].address(),
        "the first one is preferred"
    );
    assert_eq!(write(&proxy).await.text(), "a");
    let epoch = services[0]
        .upstream
        .last()
        .fields
        .get("x-bellwether-epoch")
        .map(str::to_owned);

    let leads = asks(&proxy, &services[0]).await;
    assert_eq!(leads.status, 200);
    let said = leads.json();
    assert_eq!(said["leads"], true);
    assert_eq!(epoch, Some(format!("etcd_key;{}", said["epoch"])));
    assert!(
        (1..=1600).contains(&said["for_ms"].as_u64().expect("a number")),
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
    let proxy = in_front_of(&services, &in_etcd(&etcd)).await;
    assert_eq!(leader(&proxy).await, services[0].address());
    services[0].upstream.stop();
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
        let moved = bellwether(&proxies[1], &["app", "move", "--reason", "maintenance"]);
        assert!(moved.contains("app: "), "{registry}: {moved}");
        for proxy in &proxies {
            eventually_async("another one leads", || async {
                let group = group(proxy).await;
                group["phase"] == "steady" && group["leader"]["endpoint"] != *before
            })
            .await;
        }
        assert_eq!(beliefs.judge(), 1);
    }
}

/// Output of `bellwether leader`.
fn bellwether(proxy: &Proxy, arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_bellwether"))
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
