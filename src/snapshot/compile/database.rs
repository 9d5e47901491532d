//! Login to the databases of a cluster.

use std::sync::Arc;

use super::{CompileContext, address, tls};
use bellwether_cluster::group::database::{DatabaseSettings, Engine};
use bellwether_config::Sp;
use bellwether_config::cluster::Cluster;
use bellwether_config::leader::{Leader, Preset};
use bellwether_remote::redis::{RedisAccess, Tls};

/// None unless the preset is one for databases.
pub(crate) fn settings(
    name: &str,
    cluster: &Cluster,
    leader: &Leader,
    cx: &mut CompileContext<'_>,
) -> Option<DatabaseSettings> {
    let preset = cluster.preset()?;
    let engine = engine(preset)?;
    let text = |field: &Sp<String>| Arc::from(field.value.as_str());
    // Only Redis begins with the handshake, as the TLS of a cluster does unless a listener speaks PostgreSQL to it.
    let is_alike = (engine == Engine::Redis && cluster.logs_in_at_endpoints())
        || cx.document.config.speaks_postgres_to(name);
    let inherited = is_alike.then_some(&cluster.tls);
    let written_tls = leader.tls.as_ref().or(inherited);

    let mut settings = DatabaseSettings {
        engine,
        has_patroni: preset == Preset::Patroni,
        user: leader.user.as_ref().map(text),
        password: leader.password.as_ref().map(|password| password.reveal().into()),
        dbname: leader.dbname.as_ref().map(text),
        port: (leader.database_port.as_ref()).and_then(|port| u16::try_from(port.value).ok()),
        tls: written_tls
            .and_then(|tls| tls::client(&format!("cluster {name} (database)"), tls, &[], cx))
            .map(Tls),
        sentinels: None,
        sentinel_cluster: None,
    };
    if let Some(sentinel) = &leader.sentinel {
        let (user, password) = match &sentinel.password {
            Some(password) => (sentinel.user.as_ref().map(text), Some(password.reveal().into())),
            None => (settings.user.clone(), settings.password.clone()),
        };
        let mut addresses: Vec<_> = sentinel
            .addresses
            .iter()
            .map(|written| address(written))
            .collect();
        // No Sentinel counts twice for the majority.
        addresses.sort();
        addresses.dedup();
        settings.sentinel_cluster = sentinel.cluster.as_ref().map(text);
        settings.sentinels = Some(RedisAccess {
            addresses,
            sentinel: Some(text(&sentinel.name)),
            tls: match &sentinel.tls {
                Some(tls) => tls::client(&format!("cluster {name} (sentinel)"), tls, &[], cx).map(Tls),
                None => settings.tls.clone(),
            },
            user,
            password,
            database: 0,
        });
    }
    Some(settings)
}

pub(crate) const fn engine(preset: Preset) -> Option<Engine> {
    match preset {
        Preset::Postgres | Preset::Patroni => Some(Engine::Postgres),
        Preset::Redis | Preset::Sentinel => Some(Engine::Redis),
        Preset::Mysql => Some(Engine::Mysql),
        Preset::Etcd
        | Preset::Consul
        | Preset::Vault
        | Preset::Rqlite
        | Preset::Webdis
        | Preset::Orchestrator => None,
    }
}
