//! External registries that name the leader of a cluster: address, credentials, and the watched key.

use std::sync::Arc;

use super::{CompileContext, kubernetes, tls};
use bellwether_cluster::group::registry::names::By;
use bellwether_cluster::group::registry::{
    DnsRegistrySettings, EtcdSettings, LeadershipForm, RedisSettings, Registry,
};
use bellwether_config::Sp;
use bellwether_config::diagnostic::Diagnostic;
use bellwether_config::leader::{KeyMatch, Leader, LeaderDns, LeaderEtcdKey, LeaderRedisLease};
use bellwether_net::tls::Alpn;
use bellwether_raft::ClusterLease;
use bellwether_remote::redis::{RedisAccess, Tls};
use bellwether_remote::{Password, Server, Url};

/// All registries in the configuration, without invalid ones.
pub(crate) fn all(name: &Arc<str>, leader: &Leader, cx: &mut CompileContext<'_>) -> Vec<Registry> {
    let etcd = leader.etcd_key.as_ref().and_then(|key| etcd_key(name, key, cx));
    let redis = leader.redis_lease.as_ref();
    let redis = redis.and_then(|lease| redis_lease(name, lease, cx));
    let kubernetes = leader.kubernetes_lease.as_ref();
    let kubernetes = kubernetes.and_then(|lease| kubernetes::lease(lease, cx));
    let dns = leader.dns.as_ref().map(|dns| name_of_leader(dns));
    let raft = cx.raft.clone().filter(|_| leader.is_elected_by_fleet());
    let raft = raft.map(|client| ClusterLease {
        client,
        cluster: name.to_string(),
    });
    [
        etcd.map(Registry::Etcd),
        redis.map(Registry::Redis),
        kubernetes.map(Registry::Kubernetes),
        dns.map(Registry::Dns),
        raft.map(Registry::Raft),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn etcd_key(name: &Arc<str>, written: &LeaderEtcdKey, cx: &mut CompileContext<'_>) -> Option<EtcdSettings> {
    if written.endpoints.is_empty() {
        let at = written.endpoints.span;
        cx.error("E0202", "etcd has no address", at, "add `http://10.0.0.1:2379`");
        return None;
    }
    let mut addresses = Vec::new();
    for endpoint in written.endpoints.iter() {
        match Url::server(&endpoint.value).and_then(Url::with_written_port) {
            Ok(address) => addresses.push(address),
            Err(why) => {
                let message = format!("`{}` is not an address of etcd", endpoint.value);
                cx.error("E0306", message, endpoint.span, why.to_string());
            }
        }
    }
    let is_secret = addresses.iter().any(|address| address.is_tls);
    let owner = format!("cluster {name} (etcd)");
    let tls = match is_secret {
        true => Some(tls::wanted(
            &owner,
            &written.tls,
            written.tls.key,
            &[Alpn::Http1],
            cx,
        )?),
        false => None,
    };
    if let (Some(name), Some(user)) = (tls.as_ref().and_then(|tls| tls.common_name()), &written.user) {
        cx.out.push(
            Diagnostic::warning("W0509", "etcd may refuse a user together with this certificate")
                .at(user.key, format!("the certificate has the common name `{name}`"))
                .note(
                    "where etcd verifies clients (`--client-cert-auth`) and has users, its JSON gateway answers certificates \
                     with a common name with 400",
                )
                .help("use a certificate whose subject has no common name"),
        );
    }
    let server = |url: &Url| Server {
        url: url.clone(),
        tls: tls.clone().filter(|_| url.is_tls),
    };
    Some(EtcdSettings {
        servers: addresses.iter().map(server).collect(),
        user: user(written, cx)?,
        key: written.key.value.as_str().into(),
        form: match written.election.value {
            true => LeadershipForm::Election,
            false => LeadershipForm::Key,
        },
        by: by(written.matches.value),
    })
}

/// User and password; `None` if one of them is missing.
fn user(written: &LeaderEtcdKey, cx: &mut CompileContext<'_>) -> Option<Option<(Arc<str>, Password)>> {
    let (missing, at) = match (&written.user, &written.password) {
        (None, None) => return Some(None),
        (Some(user), Some(password)) => {
            return Some(Some((user.value.as_str().into(), password.value.reveal().into())));
        }
        (Some(user), None) => ("password", user.key),
        (None, Some(password)) => ("user", password.key),
    };
    let message = format!("`etcd_key` has no `{missing}`");
    cx.error("E0202", message, at, format!("this needs `{missing}` beside it"));
    None
}

const fn by(written: KeyMatch) -> By {
    match written {
        KeyMatch::Address => By::Address,
        KeyMatch::Name => By::Name,
    }
}

fn redis_lease(
    name: &Arc<str>,
    written: &LeaderRedisLease,
    cx: &mut CompileContext<'_>,
) -> Option<RedisSettings> {
    if written.address.is_empty() {
        let at = written.address.span;
        cx.error("E0202", "Redis has no address", at, "add `10.0.0.1:6379`");
        return None;
    }
    if let (Some(user), None) = (&written.user, &written.password) {
        let message = "`redis_lease` has no `password`";
        cx.error("E0202", message, user.key, "this needs `password` beside it");
        return None;
    }
    let tls = tls::client(&format!("cluster {name} (redis)"), &written.tls, &[], cx);
    if written.tls.value.is_some() && tls.is_none() {
        return None;
    }
    let text = |field: &Sp<String>| Arc::from(field.value.as_str());
    let key = written.key.value.as_str();
    Some(RedisSettings {
        access: RedisAccess {
            addresses: written
                .address
                .iter()
                .map(|address| super::address(address))
                .collect(),
            sentinel: written.sentinel.as_ref().map(text),
            tls: tls.map(Tls),
            user: written.user.as_ref().map(text),
            password: written
                .password
                .as_ref()
                .map(|password| password.value.reveal().into()),
            database: 0,
        },
        fence: written
            .fence
            .as_ref()
            .map_or_else(|| format!("{key}:fence").into(), text),
        key: key.into(),
        by: by(written.matches.value),
    })
}

fn name_of_leader(written: &LeaderDns) -> DnsRegistrySettings {
    let name = written.name.value.as_str();
    let split = name.rsplit_once(':').map(|(host, port)| (host, port.parse()));
    match split {
        Some((host, Ok(port))) => DnsRegistrySettings {
            host: host.into(),
            port: Some(port),
        },
        _ => DnsRegistrySettings {
            host: name.into(),
            port: None,
        },
    }
}
