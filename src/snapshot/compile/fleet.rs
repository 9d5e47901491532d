//! The store that the proxies of a fleet share.

use std::sync::Arc;

use super::{CompileContext, tls};
use bellwether_config::Sp;
use bellwether_config::process::OnLoss;
use bellwether_remote::fleet::{FleetSettings, FleetStore};
use bellwether_remote::redis::{RedisAccess, Tls};

/// The configured store; none if proxies share nothing.
pub(crate) fn store(cx: &mut CompileContext<'_>) -> Option<Arc<FleetStore>> {
    let fleet = cx.document.config.fleet.value.as_ref()?;
    let redis = fleet.redis.as_ref()?;
    if let (Some(user), None) = (&redis.user, &redis.password) {
        let message = "`fleet.redis` has no `password`";
        cx.error("E0202", message, user.key, "this needs `password` beside it");
        return None;
    }
    // `config::check` refuses addresses that differ in database or TLS.
    let first = &redis.url.first()?.value;
    let tls = match first.is_tls {
        true => Some(tls::wanted("fleet (redis)", &redis.tls, redis.tls.key, &[], cx)?),
        false => None,
    };
    let text = |field: &Sp<String>| Arc::from(field.value.as_str());
    let settings = FleetSettings {
        access: RedisAccess {
            addresses: redis.url.iter().map(|url| super::address(&url.address)).collect(),
            sentinel: redis.sentinel.as_ref().map(text),
            tls: tls.map(Tls),
            user: redis.user.as_ref().map(text),
            password: redis
                .password
                .as_ref()
                .map(|password| password.value.reveal().into()),
            database: i64::from(first.database),
        },
        name: text(&fleet.name),
        refuses: fleet.on_loss.value == OnLoss::Reject,
    };
    Some(cx.registry.fleet(settings))
}
