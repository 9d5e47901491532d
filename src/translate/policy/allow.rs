//! Values of `allow`, which have been checked alone.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use crate::yaml::{Keys, keys};

/// Entries that two lists may make together.
const MAX_ENTRIES: usize = 64;

/// Makes the `allow` of `own` hold together with that of a wider target, so that a tenant cannot lift it.
pub(crate) fn narrow(own: &mut Keys, wider: Option<&Value>) -> Result<(), String> {
    let Some(wider) = wider.filter(|allow| *allow != "off") else {
        return Ok(());
    };
    let both = match own.get("allow").filter(|allow| *allow != "off") {
        Some(narrower) => both(wider, narrower)?,
        None => wider.clone(),
    };
    own.insert("allow".to_owned(), both);
    Ok(())
}

/// True if some entry has a condition with this key.
pub(crate) fn asks_for(allow: &Value, key: &str) -> bool {
    entries(allow).iter().any(|entry| entry.contains_key(key))
}

/// Reads an address, or a block of them.
pub(crate) fn block(text: &str) -> Option<IpNet> {
    text.parse()
        .or_else(|_| text.parse::<IpAddr>().map(Into::into))
        .ok()
        .map(bellwether_route::address_set::canonical)
}

/// `allow` as `tcp` has it; none if it has other conditions than addresses.
pub(crate) fn addresses(allow: &Value) -> Option<Value> {
    if allow == "off" {
        return Some(allow.clone());
    }
    let mut all = Vec::new();
    for entry in entries(allow) {
        all.extend_from_slice(list(entry.get("client_ip").filter(|_| entry.len() == 1)?));
    }
    (!all.is_empty()).then(|| all.into())
}

/// The IDs that `allow` admits; none if it has other conditions, or is off.
pub(super) fn peers(allow: &Value) -> Option<Vec<Value>> {
    let mut all = Vec::new();
    for entry in entries(allow) {
        all.extend_from_slice(list(entry.get("peers").filter(|_| entry.len() == 1)?));
    }
    (!all.is_empty()).then_some(all)
}

pub(crate) fn list(one_or_more: &Value) -> &[Value] {
    one_or_more
        .as_array()
        .map_or(std::slice::from_ref(one_or_more), Vec::as_slice)
}

/// The ways in, each as a block. All bare addresses are one way.
fn entries(allow: &Value) -> Vec<Keys> {
    let mut entries: Vec<Keys> = list(allow).iter().filter_map(Value::as_object).cloned().collect();
    let bare: Vec<&Value> = list(allow).iter().filter(|item| !item.is_object()).collect();
    if !bare.is_empty() {
        entries.insert(0, keys(json!({ "client_ip": bare })));
    }
    entries
}

/// One entry for each pair of which a request can meet both.
fn both(a: &Value, b: &Value) -> Result<Value, String> {
    let (a, b) = (entries(a), entries(b));
    if a.len() * b.len() > MAX_ENTRIES {
        return Err(format!(
            "its `allow` and the one that it inherits make more than {MAX_ENTRIES} entries"
        ));
    }
    let pairs: Vec<Keys> = a
        .iter()
        .flat_map(|a| b.iter().filter_map(move |b| pair(a, b)))
        .collect();
    match pairs.is_empty() {
        true => Err("no request can meet both its `allow` and the one that it inherits".to_owned()),
        false => Ok(pairs.into()),
    }
}

/// None also for two different conditions of one kind, such as two login services, for which the proxy has no key.
fn pair(a: &Keys, b: &Keys) -> Option<Keys> {
    let mut pair = a.clone();
    for (key, value) in b {
        let value = match a.get(key).filter(|other| *other != value) {
            Some(other) if key == "client_ip" => common_blocks(other, value)?,
            Some(_) => return None,
            None => value.clone(),
        };
        pair.insert(key.clone(), value);
    }
    let has_two_credentials = pair.contains_key("users") && pair.contains_key("jwt");
    (!has_two_credentials).then_some(pair)
}

/// Two blocks are either apart, or one is within the other.
fn common_blocks(a: &Value, b: &Value) -> Option<Value> {
    let blocks = |written: &Value| -> Option<Vec<IpNet>> {
        list(written).iter().map(|text| block(text.as_str()?)).collect()
    };
    let (a, b) = (blocks(a)?, blocks(b)?);
    let within = |inner: &[IpNet], outer: &[IpNet]| -> Vec<String> {
        let inner = inner
            .iter()
            .filter(|block| outer.iter().any(|other| other.contains(*block)));
        inner.map(|block| block.trunc().to_string()).collect()
    };
    let mut common = [within(&a, &b), within(&b, &a)].concat();
    common.sort();
    common.dedup();
    (!common.is_empty()).then(|| common.into())
}
