//! The keys of a policy that name Services, Secrets and ConfigMaps, where the proxy has clusters and files.

use std::sync::Arc;

use bellwether_message::jwt::IssuerKeys;
use bellwether_message::users::UserFile;
use serde_json::Value;

use crate::backend::{Cluster, Port, Scope, Usage};
use crate::kind::{Kind, Name};
use crate::lookup::{Attachment, is_fetchable};
use crate::objects::Object;
use crate::route::share::Needs;
use crate::yaml::Keys;

/// Annotation of a GatewayClass: the hosts, separated by commas, from which its proxies may fetch keys.
const JWKS_HOSTS: &str = "gateway.bellwether.dev/jwks-hosts";

/// Replaces the references in the keys for routes.
pub(super) fn resolve(policy: &Object, keys: &mut Keys, scope: &mut Scope<'_, '_>) -> Result<Needs, String> {
    let mut needs = Needs::default();
    if let Some(Value::Object(fallback)) = keys.get_mut("fallback") {
        service(policy, fallback, &Usage::default(), &mut needs, scope)?;
    }
    let entries = match keys.get_mut("allow") {
        Some(Value::Array(entries)) => entries.iter_mut().collect(),
        other => Vec::from_iter(other),
    };
    for entry in entries.into_iter().filter_map(Value::as_object_mut) {
        if let Some(name) = entry.shift_remove("users_secret") {
            let file = users(policy, name.as_str().unwrap_or_default(), scope)?;
            entry.insert("users".to_owned(), file.path());
            needs.files.push(file);
        }
        if let Some(Value::Object(login)) = entry.get_mut("forward_auth") {
            service(policy, login, &Usage::default(), &mut needs, scope)?;
        }
        if let Some(Value::Object(jwt)) = entry.get_mut("jwt") {
            key_set(policy, jwt, &mut needs, scope)?;
        }
    }
    Ok(needs)
}

pub(super) fn service(
    policy: &Object,
    block: &mut Keys,
    usage: &Usage,
    needs: &mut Needs,
    scope: &mut Scope<'_, '_>,
) -> Result<(), String> {
    let (name, port) = match (block.shift_remove("service"), block.shift_remove("port")) {
        (None, None) => return Ok(()),
        (Some(Value::String(name)), Some(port)) => (Name::new(policy.namespace(), &name), port),
        _ => return Err("a backend needs `service`, the name of a Service, and `port`".to_owned()),
    };
    let number = port.as_u64().and_then(|number| u16::try_from(number).ok());
    let port = port
        .as_str()
        .map_or(Port::Number(number.unwrap_or(0)), Port::Named);
    let cluster = match scope.lookup.memory.is_review {
        true => Arc::new(Cluster::external("192.0.2.1:80", false)),
        false => scope
            .cluster(policy, &name, port, usage)
            .map_err(|fault| fault.message)?,
    };
    block.insert("cluster".to_owned(), needs.cluster(cluster).into());
    Ok(())
}

/// A Secret or ConfigMap in the namespace of `from`. None in a review, which only notes its name.
pub(super) fn object<'a>(
    from: &Object,
    kind: Kind,
    name: &str,
    scope: &mut Scope<'_, 'a>,
) -> Result<Option<&'a Object>, String> {
    let found = scope.lookup.find(&Name::new(from.namespace(), name).of(kind), "");
    match scope.lookup.memory.is_review {
        true if is_fetchable(name) => Ok(None),
        true => Err(format!("`{name}` is not the name of a {kind}")),
        false => found.map(Some).map_err(|fault| fault.message),
    }
}

/// An entry of such an object.
pub(super) fn entry<'a>(
    from: &Object,
    kind: Kind,
    name: &str,
    key: &str,
    scope: &mut Scope<'_, 'a>,
) -> Result<Option<&'a str>, String> {
    let data = |found: &'a Object| {
        found
            .data(key)
            .ok_or_else(|| format!("{} has no `{key}`", found.key))
    };
    object(from, kind, name, scope)?.map(data).transpose()
}

/// The file of users in a Secret. No message quotes it: the author of a policy may have no right to read it.
fn users(from: &Object, secret: &str, scope: &mut Scope<'_, '_>) -> Result<Attachment, String> {
    match entry(from, Kind::Secret, secret, "auth", scope)? {
        Some(text) => user_file(text, secret),
        None => Ok(Attachment::new("", "htpasswd")),
    }
}

/// The same for a text that has been taken from that Secret.
pub(crate) fn user_file(text: &str, secret: &str) -> Result<Attachment, String> {
    match UserFile::parse(text, &[0; 32]) {
        Ok(_) => Ok(Attachment::new(text, "htpasswd")),
        Err(lines) => {
            let number = lines.first().map_or(0, |bad| bad.line);
            Err(format!(
                "line {number} of `auth` in Secret {secret} cannot be used; write it with `htpasswd -B`"
            ))
        }
    }
}

fn key_set(
    policy: &Object,
    jwt: &mut Keys,
    needs: &mut Needs,
    scope: &mut Scope<'_, '_>,
) -> Result<(), String> {
    if jwt.contains_key("jwks") && jwt.contains_key("jwks_config_map") {
        return Err("`jwt` has both `jwks` and `jwks_config_map`".to_owned());
    }
    if let Some(url) = jwt.get("jwks").filter(|_| !scope.lookup.memory.is_review) {
        let class = scope.gateway.ok_or("`jwks` needs a Gateway")?.class;
        let after_scheme = url.as_str().and_then(|url| url.split_once("://"));
        let authority = after_scheme
            .and_then(|(_, rest)| rest.split('/').next())
            .unwrap_or_default();
        let mut permitted = class
            .annotations
            .get(JWKS_HOSTS)
            .into_iter()
            .flat_map(|hosts| hosts.split(','));
        if authority.is_empty() || !permitted.any(|host| host.trim() == authority) {
            return Err(format!(
                "the annotation {JWKS_HOSTS} of {} does not list `{authority}`",
                class.key
            ));
        }
    }
    if let Some(name) = jwt.shift_remove("jwks_config_map") {
        let name = name.as_str().unwrap_or_default();
        let text = entry(policy, Kind::ConfigMap, name, "jwks.json", scope)?;
        if text.is_some_and(|text| IssuerKeys::parse(text.trim().as_bytes()).is_none()) {
            return Err(format!(
                "`jwks.json` in ConfigMap {name} is not a JSON Web Key Set"
            ));
        }
        let file = Attachment::new(text.unwrap_or_default(), "json");
        jwt.insert("jwks_file".to_owned(), file.path());
        needs.files.push(file);
    }
    Ok(())
}
