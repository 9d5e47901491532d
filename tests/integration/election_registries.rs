//! Elections whose registry is changed, loses data or has a wrong clock, and names that differ between proxies.

use std::cell::Cell;

use serde_json::json;

use crate::elections::{
    KEY, Service, asks, electing, in_etcd, in_front_of, in_kubernetes, in_redis, leader, services, works,
};
use crate::support::client::ask;
use crate::support::etcd::{Etcd, grant, protect, put, put_leased};
use crate::support::kubernetes::Api;
use crate::support::proxy::{Proxy, Start};
use crate::support::redis::{Redis, free};
use crate::support::{eventually, eventually_async};

/// Waits until a service is told an epoch of at least `wanted`, and never one below `least`.
async fn told(proxy: &Proxy, services: &[Service], least: u64, wanted: u64) -> u64 {
    let last = Cell::new(0);
    eventually_async("a service leads in a later epoch", || async {
        for service in services {
            if let Some(epoch) = asks(proxy, service).await.json()["epoch"].as_u64() {
                assert!(epoch >= least, "epoch {epoch} after {least}");
                last.set(epoch);
            }
        }
        last.get() >= wanted
    })
    .await;
    last.get()
}

async fn counting_from(fence: &str) -> Redis {
    let redis = Redis::start().await;
    redis.ask(&["SET", "jobs:fence", fence]);
    redis
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_grow_from_one_registry_to_the_next() {
    let (redis, services) = (counting_from("900").await, services());
    let (etcd, other, api) = (Etcd::alone().await, Etcd::alone().await, Api::without_watches());
    let proxy = in_front_of(&services, &in_redis(&redis, "jobs")).await;
    let mut epoch = told(&proxy, &services, 901, 901).await;
    // At last back to the first one, which still has its old lease.
    for registry in [
        in_etcd(&etcd),
        in_etcd(&other),
        in_kubernetes(&api),
        in_redis(&redis, "jobs"),
    ] {
        proxy.reload(&electing(&services, &registry)).await;
        epoch = told(&proxy, &services, epoch, epoch + 1).await;
        works(&proxy).await;
        // The epoch is in the registry, so a proxy that knows nothing has it too.
        let new = in_front_of(&services, &registry).await;
        told(&new, &services, epoch, epoch).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn epochs_grow_although_etcd_has_lost_its_data() {
    let (mut etcd, services) = (Etcd::alone().await, services());
    for _ in 0..30 {
        put(etcd.addresses()[0], "other", "1").await;
    }
    let proxy = in_front_of(&services, &in_etcd(&etcd)).await;
    let epoch = told(&proxy, &services, 30, 30).await;
    etcd.forget_everything().await;
    told(&proxy, &services, epoch, epoch + 1).await;
    works(&proxy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_low_epoch_of_a_new_proxy_is_raised_by_one_that_knows_better() {
    let (redis, etcd, services) = (counting_from("900").await, Etcd::alone().await, services());
    let old = in_front_of(&services, &in_redis(&redis, "jobs")).await;
    let epoch = told(&old, &services, 901, 901).await;
    let new = in_front_of(&services, &in_etcd(&etcd)).await;
    assert!(told(&new, &services, 1, 1).await < epoch, "the control");
    old.reload(&electing(&services, &in_etcd(&etcd))).await;
    told(&old, &services, epoch, epoch + 1).await;
    told(&new, &services, 1, epoch + 1).await;
    works(&new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_user_needs_the_fence_only_to_continue_other_epochs() {
    use base64::Engine as _;
    let (redis, etcd, services) = (counting_from("900").await, Etcd::alone().await, services());
    let right = |key: &str| {
        let key = base64::engine::general_purpose::STANDARD.encode(key);
        json!({ "name": "proxy", "perm": { "permType": "READWRITE", "key": key } })
    };
    for (path, body) in [
        ("user/add", json!({ "name": "proxy", "password": "secret" })),
        ("role/add", json!({ "name": "proxy" })),
        ("role/grant", right(KEY)),
        ("role/grant", right(&format!("{KEY}:move"))),
        ("user/grant", json!({ "user": "proxy", "role": "proxy" })),
    ] {
        let path = format!("/v3/auth/{path}");
        let answer = ask(
            etcd.addresses()[0],
            "POST",
            &path,
            "",
            body.to_string().as_bytes(),
        )
        .await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }
    protect(etcd.addresses()[0], "secret").await;
    // Checking a password takes etcd long on a busy machine.
    let registry =
        in_etcd(&etcd).replace("key: /", "user: proxy, password: secret, key: /") + ", timeout: 4s";
    let new = in_front_of(&services, &registry).await;
    told(&new, &services, 1, 1).await;

    let old = in_front_of(&services, &in_redis(&redis, "jobs")).await;
    told(&old, &services, 901, 901).await;
    old.reload(&electing(&services, &registry)).await;
    eventually_async("the missing right is named", || async {
        let said = asks(&old, &services[0]).await.json();
        said["why"]
            .as_str()
            .is_some_and(|why| why.contains("read and write `/jobs/leader:fence`"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_may_evict_any_key_of_the_lease() {
    let (redis, services) = (counting_from("40").await, services());
    let proxy = in_front_of(&services, &in_redis(&redis, "jobs")).await;
    let mut epoch = told(&proxy, &services, 41, 41).await;
    for keys in [
        &["jobs:fence"][..],
        &["jobs:move"],
        &["jobs"],
        &["jobs:fence", "jobs:move"],
    ] {
        redis.ask(&[&["DEL"], keys].concat());
        eventually_async("the keys are back", || async {
            told(&proxy, &services, epoch, epoch).await;
            redis.ask(&["EXISTS", "jobs", "jobs:fence", "jobs:move"]) == "3"
        })
        .await;
        epoch = told(&proxy, &services, epoch, epoch).await;
        works(&proxy).await;
    }
}

/// `PEXPIRE` does to one key what a step of the clock does to all.
#[tokio::test(flavor = "multi_thread")]
async fn steps_of_the_clock_of_redis_neither_lengthen_nor_end_a_lease() {
    let (redis, services) = (Redis::start().await, services());
    let registry = in_redis(&redis, "jobs");
    let first = in_front_of(&services, &registry).await;
    assert_eq!(leader(&first).await, services[0].address());
    services[0].is_stopped.send_replace(true);
    redis.ask(&["PEXPIRE", "jobs", "3600000"]);
    eventually_async("the second one leads", || async {
        let promised = asks(&first, &services[0]).await.json()["for_ms"].as_u64();
        assert!(promised <= Some(1600), "{promised:?}");
        asks(&first, &services[1]).await.status == 200
    })
    .await;

    // A step forward, and a new proxy that prefers another service.
    services[0].is_stopped.send_replace(false);
    let long = |config: String| config.replace("elect: 2s", "elect: 10m");
    first.reload(&long(electing(&services, &registry))).await;
    eventually("the lease is long", || redis.ask(&["PTTL", "jobs"]).len() > 5).await;
    let holder = redis.ask(&["GET", "jobs"]);
    redis.ask(&["PEXPIRE", "jobs", "0"]);
    let second = Start::new(&long(electing(&services, &registry))).start().await;
    assert_eq!(leader(&second).await, holder);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_is_known_however_its_address_is_spelled() {
    let (redis, services) = (Redis::start().await, services());
    let spelled = services[1].address().replace("127.0.0.1", "[::ffff:127.0.0.1]");
    redis.ask(&["MSET", "jobs", &spelled, "jobs:fence", "7"]);
    let proxy =
        Start::new(&electing(&services, &in_redis(&redis, "jobs")).replace("elect: 2s", "elect: 15s"));
    let proxy = proxy.start().await;
    assert_eq!(told(&proxy, &services[1..2], 7, 7).await, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loopback_endpoint_of_another_machine_is_not_taken_for_ours() {
    let (redis, services) = (Redis::start().await, services());
    // A mapped address is not taken for a local one, so the registry counts as remote. The first address answers.
    let (socket, port) = (redis.socket().display(), free().port());
    let registry =
        format!("redis_lease: {{ address: [\"unix:{socket}\", \"[::ffff:127.0.0.1]:{port}\"], key: jobs }}");
    let proxies = [
        in_front_of(&services, &registry).await,
        in_front_of(&services, &registry).await,
    ];
    for proxy in &proxies {
        works(proxy).await;
    }
    let holder = redis.ask(&["GET", "jobs"]);
    let (address, _machine) = holder.split_once('@').expect("the name has the machine");

    let theirs = format!("50 0 600000 {address}@elsewhere");
    redis.ask(&["MSET", "jobs:fence", "50", "jobs:move", &theirs]);
    eventually("the holder is a stranger", || {
        proxies[0].stderr().contains("@elsewhere")
    })
    .await;
    for service in &services {
        assert_eq!(asks(&proxies[0], service).await.status, 409);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_another_registry_is_refused_until_a_reload_has_moved_the_election() {
    let (redis, services) = (Redis::start().await, services());
    let folder = tempfile::tempdir().unwrap();
    let state = format!(
        "runtime: {{ overload: off, state_file: {}/state }}\n",
        folder.path().display()
    );
    let config = |key| electing(&services, &in_redis(&redis, key)) + &state;
    let epoch = told(&Start::new(&config("old")).start().await, &services, 1, 1).await;
    let renamed = config("new").replace(" app", " renamed");
    for moved in [config("new"), renamed] {
        let said = Start::new(&moved).fail().await.stderr;
        assert!(said.contains("E0660") && said.contains("state.origins"), "{said}");
    }
    let proxy = Start::new(&config("old")).start().await;
    told(&proxy, &services, epoch, epoch).await;
    proxy.reload(&config("new")).await;
    eventually("the election has moved", || redis.ask(&["EXISTS", "new"]) == "1").await;
    drop(proxy);
    works(&Start::new(&config("new")).start().await).await;
}

#[tokio::test]
async fn stored_origins_of_every_version_are_read() {
    let redis = Redis::start().await;
    let config =
        electing(&services(), &in_redis(&redis, "jobs")) + "runtime: { overload: off, state_file: state }\n";
    let start = Start::new(&config).file("state.origins", include_str!("../stored/state-2.json.origins"));
    let said = start.fail().await.stderr;
    assert!(said.contains("redis_lease `jobs` at 127.0.0.1:6379"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_leases_keep_their_holder_and_their_epoch() {
    let (redis, etcd, api, services) = (
        Redis::start().await,
        Etcd::alone().await,
        Api::without_watches(),
        services(),
    );
    // An election would choose the first.
    let holder = services[2].address();
    let read = |stored: &str| -> serde_json::Map<_, _> {
        serde_json::from_str(&stored.replace("127.0.0.1:42229", &holder)).unwrap()
    };
    for (key, value) in read(include_str!("../stored/lease-redis-1.json")) {
        redis.ask(&["SET", &key, value.as_str().unwrap()]);
    }
    redis.ask(&["EXPIRE", "jobs", "60"]);
    let (address, keys) = (
        etcd.addresses()[0],
        read(include_str!("../stored/lease-etcd-1.json")),
    );
    let fence = format!("{KEY}:fence");
    put(address, &fence, keys[&fence].as_str().unwrap()).await;
    put_leased(address, &grant(address).await, KEY, keys[KEY].as_str().unwrap()).await;
    api.store(read(include_str!("../stored/lease-kubernetes-1.json")).into());
    for (registry, epoch) in [
        (in_etcd(&etcd), 903),
        (in_redis(&redis, "jobs"), 901),
        (in_kubernetes(&api), 904),
    ] {
        let proxy = in_front_of(&services, &registry).await;
        assert_eq!(leader(&proxy).await, holder, "{registry}");
        told(&proxy, &services, epoch, epoch).await;
    }
}
