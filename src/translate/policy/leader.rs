//! What a `leader` needs beside its keys: passwords, the pods that get them, Sentinels, and `postgres`.
//!
//! While policies are merged, all of that stays within the key `leader`, so that one policy cannot hand out the password of
//! another. No message quotes a Secret.

use std::sync::Arc;

use bellwether_config::check::is_workload;
use serde_json::{Value, json};

use super::{permitted, references};
use crate::backend::{Cluster, Scope, Usage};
use crate::kind::{Kind, Name};
use crate::objects::{Object, Spec};
use crate::route::share::Needs;
use crate::yaml::Keys;
use crate::{api, workload};

/// What [`resolve`] takes out of the keys.
#[derive(Default)]
pub(crate) struct Leader {
    /// None without a password.
    pub(crate) secrets_for: Option<Accounts>,
    pub(crate) postgres: Option<Keys>,
    pub(crate) sentinels: Option<Arc<Cluster>>,
}

/// Namespaces and service accounts, where `*` is any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Accounts(Vec<Name>);

impl Accounts {
    fn read(written: &Value) -> Result<Self, String> {
        let one = |pattern: &Value| {
            let is_part = |part: &str| part == "*" || is_workload(&format!("a/{part}"));
            match pattern.as_str().and_then(|text| text.split_once('/')) {
                Some((namespace, account)) if is_part(namespace) && is_part(account) => {
                    Ok(Name::new(namespace, account))
                }
                _ => Err(format!(
                    "`secrets_for` has {pattern}; write NAMESPACE/ACCOUNT, with `*` for a whole part"
                )),
            }
        };
        super::allow::list(written)
            .iter()
            .map(one)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(crate) fn contains(&self, namespace: &str, account: &str) -> bool {
        self.0.iter().any(|named| {
            [namespace, "*"].contains(&&*named.namespace) && [account, "*"].contains(&&*named.name)
        })
    }
}

/// Moves `postgres` and `secrets_for` of a policy into its `leader`.
pub(super) fn bundle(spec: &api::Policy, keys: &mut Keys) -> Result<(), String> {
    if spec.postgres.is_none() && spec.secrets_for.is_empty() {
        return Ok(());
    }
    let leader = keys
        .get_mut("leader")
        .ok_or("`postgres` and `secrets_for` need `cluster.leader` in the same policy")?;
    if !leader.is_object() {
        *leader = json!({ "preset": leader });
    }
    if let Some(postgres) = &spec.postgres {
        leader["postgres"] = permitted::copy(postgres, permitted::POSTGRES)?.into();
    }
    if !spec.secrets_for.is_empty() {
        leader["secrets_for"] = json!(spec.secrets_for);
    }
    Ok(())
}

/// Turns the keys of a cluster into those of the proxy. References are within the namespace of `from`.
pub(crate) fn resolve(from: &Object, keys: &mut Keys, scope: &mut Scope<'_, '_>) -> Result<Leader, String> {
    let Some(Value::Object(leader)) = keys.get_mut("leader") else {
        return Ok(Leader::default());
    };
    let mut has_secret = password(from, leader, scope)?;
    let mut needs = Needs::default();
    if let Some(Value::Object(sentinel)) = leader.get_mut("sentinel") {
        has_secret |= password(from, sentinel, scope)?;
        let usage = Usage {
            is_of_sentinels: true,
            ..Usage::default()
        };
        references::service(from, sentinel, &usage, &mut needs, scope)?;
        if needs.clusters.is_empty() {
            return Err("`sentinel` needs the `service` and `port` of the Sentinels".to_owned());
        }
    }
    let mut postgres = leader.shift_remove("postgres").map(crate::yaml::keys);
    if let Some(postgres) = &mut postgres
        && let Some(name) = postgres.shift_remove("users_secret")
    {
        let secret = references::object(from, Kind::Secret, name.as_str().unwrap_or_default(), scope)?;
        if let Some(Spec::Data(users)) = secret.map(|secret| &secret.spec) {
            postgres.insert("users".to_owned(), json!(users));
        }
        has_secret = true;
    }
    let secrets_for = match (leader.shift_remove("secrets_for"), has_secret) {
        (Some(written), true) => Some(Accounts::read(&written)?),
        (None, false) => None,
        (None, true) => {
            return Err("name the pods that get the password: `secrets_for: [NAMESPACE/ACCOUNT]`".to_owned());
        }
        (Some(_), false) => {
            return Err(
                "`secrets_for` has no effect without a Secret; `route.allow.peers` restricts callers"
                    .to_owned(),
            );
        }
    };
    if let (Some(accounts), Some(gateway)) = (&secrets_for, scope.gateway) {
        let namespace = gateway.object.namespace();
        let account = workload::name(&gateway.object.name().name);
        if !accounts.contains(namespace, &account) {
            return Err(format!(
                "this Gateway needs the password: add {namespace}/{account} to `secrets_for`"
            ));
        }
    }
    Ok(Leader {
        secrets_for,
        postgres,
        sentinels: needs.clusters.pop(),
    })
}

/// Replaces `password_secret`; false if there is none.
fn password(from: &Object, block: &mut Keys, scope: &mut Scope<'_, '_>) -> Result<bool, String> {
    let Some(written) = block.shift_remove("password_secret") else {
        return Ok(false);
    };
    let (name, key) = written["name"]
        .as_str()
        .zip(written["key"].as_str())
        .ok_or("`password_secret` needs the `name` of a Secret, and a `key` in it")?;
    let password = references::entry(from, Kind::Secret, name, key, scope)?;
    block.insert("password".to_owned(), password.unwrap_or("(not read)").into());
    Ok(true)
}

/// The resolved keys of the cluster `name`, without its passwords and without the need for another cluster.
pub(crate) fn stand_in(keys: &Keys, name: &str) -> Keys {
    replaced(
        keys,
        &[
            ("/password", "(withheld)"),
            ("/sentinel/password", "(withheld)"),
            ("/sentinel/cluster", name),
        ],
    )
}

fn replaced(keys: &Keys, texts: &[(&str, &str)]) -> Keys {
    let mut keys = keys.clone();
    for (pointer, text) in texts {
        if let Some(value) = keys
            .get_mut("leader")
            .and_then(|leader| leader.pointer_mut(pointer))
        {
            *value = (*text).into();
        }
    }
    keys
}

/// Checks the keys of a cluster as policies have them.
pub(super) fn check(from: &Object, keys: &Keys, scope: &mut Scope<'_, '_>) -> Result<(), String> {
    let mut keys = keys.clone();
    let Leader { postgres, .. } = resolve(from, &mut keys, scope)?;
    let mut without_users = postgres.clone();
    if let Some(postgres) = &mut without_users {
        postgres.shift_remove("users");
    }
    let checker = &mut scope.lookup.memory.checker;
    checker.cluster(&stand_in(&keys, "backend"), without_users.as_ref())?;
    checker
        .cluster(
            &replaced(&keys, &[("/sentinel/cluster", "backend")]),
            postgres.as_ref(),
        )
        .map_err(|_may_quote_it| "a password in its Secret cannot be used; is it empty?".to_owned())
}
