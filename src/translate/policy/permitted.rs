//! The keys that a policy may have.
//!
//! They are the rows that the tables of the configuration mark with `for tenants`, and a few that only policies have.
//!
//! Invariant: every other key is refused, so a new key of the proxy stays out until somebody has thought about it.
//! `tests/cases/permitted.txt` lists the result, so that a new permission shows up in review.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bellwether_config::cluster::Cluster;
use bellwether_config::policy::Policy;
use bellwether_config::postgres::ListenerPostgres;
use bellwether_config::route::RouteMatch;
use bellwether_config::suggest::nearest;
use bellwether_config::table::{FieldType, Table};
use serde_json::Value;

use crate::yaml::{Keys, literal};

pub(super) const ROUTE: &str = "route";
pub(super) const CLUSTER: &str = "cluster";
pub(super) const POSTGRES: &str = "postgres";

/// Stands for every name in a map.
const ANY: &str = "*";

/// Keys that the table of a block does not have, by the path of the block. Most of them refer to an object in the policy's
/// namespace, where the proxy's own key would name a file or a cluster.
const POLICY_KEYS: [(&str, &[&str]); 12] = [
    // `on_leader_change` is for connections, whose keys go to a `tcp` block.
    ("route", &["on_leader_change", "rules"]),
    ("route.rules", &["match", "allow"]),
    ("route.rules.allow", &["peers"]),
    ("route.allow", &["users_secret"]),
    ("route.allow.forward_auth", &["service", "port"]),
    ("route.allow.jwt", &["jwks_config_map"]),
    ("route.fallback", &["service", "port"]),
    ("cluster.leader", &["password_secret"]),
    ("cluster.leader.password_secret", &["name", "key"]),
    ("cluster.leader.sentinel", &["service", "port", "password_secret"]),
    ("cluster.leader.sentinel.password_secret", &["name", "key"]),
    ("postgres", &["users_secret"]),
];

/// Keys that the CRD and messages list last, and not in the order of their table. This permits nothing.
const LISTED_LAST: [(&str, &[&str]); 3] = [
    (ROUTE, &["buffer", "cache", "rules"]),
    (CLUSTER, &["retry_budget", "leader"]),
    (POSTGRES, &["idle_timeout"]),
];

/// Texts that the proxy reads as templates.
const TEMPLATES: [&str; 6] = [
    "route.request_headers.set.*",
    "route.request_headers.add.*",
    "route.response_headers.set.*",
    "route.response_headers.add.*",
    "route.fallback.direct_response.headers.*",
    "route.fallback.direct_response.body",
];

#[derive(Default)]
struct Block {
    /// The permitted keys, or [`ANY`] alone.
    keys: Vec<&'static str>,
    /// True if a bare value would stand for a key that is not permitted, as it does for the file in `operation.grpc`.
    refuses_short_form: bool,
}

/// Blocks by their paths. Any other path cannot have keys.
type Blocks = BTreeMap<String, Block>;

static BLOCKS: LazyLock<Blocks> = LazyLock::new(|| {
    let mut blocks = Blocks::new();
    add_table(&mut blocks, ROUTE, &Policy::table());
    add_table(&mut blocks, "route.rules.match", &RouteMatch::table());
    add_table(&mut blocks, CLUSTER, &Cluster::table());
    add_table(&mut blocks, POSTGRES, &ListenerPostgres::table());
    for (path, keys) in POLICY_KEYS {
        blocks.entry(path.to_owned()).or_default().keys.extend(keys);
    }
    for (path, last) in LISTED_LAST {
        let keys = &mut blocks.entry(path.to_owned()).or_default().keys;
        keys.sort_by_key(|key| last.iter().position(|other| other == key));
    }
    blocks
});

fn add_table(blocks: &mut Blocks, path: &str, table: &Table) {
    let mut block = Block::default();
    for row in table.rows.iter().filter(|row| row.is_for_tenants) {
        block.keys.push(row.key);
        add_value(blocks, &format!("{path}.{}", row.key), &row.ty);
    }
    block.refuses_short_form = table.short.is_some_and(|short| !block.keys.contains(&short));
    blocks.insert(path.to_owned(), block);
}

fn add_value(blocks: &mut Blocks, path: &str, ty: &FieldType) {
    match ty {
        FieldType::Object(table) => add_table(blocks, path, &table()),
        FieldType::Map(inner) => {
            blocks.entry(path.to_owned()).or_default().keys = vec![ANY];
            add_value(blocks, &format!("{path}.{ANY}"), inner);
        }
        FieldType::Off(inner) | FieldType::Many(inner) | FieldType::List(inner) => {
            add_value(blocks, path, inner);
        }
        FieldType::Either(first, second) => {
            add_value(blocks, path, first);
            add_value(blocks, path, second);
        }
        FieldType::Bool
        | FieldType::Int
        | FieldType::Text { .. }
        | FieldType::Words(_)
        | FieldType::Any
        | FieldType::Json => {}
    }
}

fn refuses_short_form(path: &str) -> bool {
    BLOCKS.get(path).is_some_and(|block| block.refuses_short_form)
}

/// Every path that a policy may set, sorted, each with the restriction on its value if it has one.
#[must_use]
pub fn permitted_paths() -> Vec<String> {
    let mut paths = Vec::new();
    for (parent, block) in &*BLOCKS {
        for key in &block.keys {
            let mut path = format!("{parent}.{key}");
            if refuses_short_form(&path) {
                path += " (only as a block)";
            } else if TEMPLATES.contains(&path.as_str()) {
                path += " (no template)";
            }
            paths.push(path);
        }
    }
    paths.sort();
    paths
}

/// The keys of [`ROUTE`], [`CLUSTER`] or [`POSTGRES`].
pub(super) fn outer_keys(section: &str) -> impl Iterator<Item = &'static str> {
    let block = BLOCKS.get(section);
    block.into_iter().flat_map(|block| block.keys.iter().copied())
}

/// A copy of `written` without templates, unless it has a key that is not permitted.
pub(super) fn copy(written: &Keys, section: &str) -> Result<Keys, String> {
    let mut copy = written.clone();
    block(&mut copy, section)?;
    Ok(copy)
}

fn block(keys: &mut Keys, path: &str) -> Result<(), String> {
    let Some(Block { keys: permitted, .. }) = BLOCKS.get(path) else {
        return Err(format!("`{path}` cannot have keys"));
    };
    for (key, inner) in keys {
        let key = if *permitted == [ANY] { ANY } else { key.as_str() };
        if !permitted.contains(&key) {
            return Err(format!(
                "`{path}.{key}` is not permitted in a policy{}; there are {}",
                advice(path, key, permitted),
                permitted.join(", ")
            ));
        }
        value(inner, &format!("{path}.{key}"))?;
    }
    Ok(())
}

fn advice(path: &str, key: &str, permitted: &[&str]) -> String {
    let home = [ROUTE, CLUSTER]
        .into_iter()
        .find(|section| outer_keys(section).any(|known| known == key));
    match (home, nearest(key, permitted.iter().copied())) {
        (Some(home), _) if [ROUTE, CLUSTER].contains(&path) => format!(" (move it to `{home}`)"),
        (_, Some(meant)) => format!(" (did you mean `{meant}`?)"),
        (_, None) => String::new(),
    }
}

fn value(written: &mut Value, path: &str) -> Result<(), String> {
    match written {
        Value::Object(keys) => block(keys, path),
        Value::Array(items) => items.iter_mut().try_for_each(|item| value(item, path)),
        Value::Null => Err(format!("`{path}` has no value")),
        _ if refuses_short_form(path) => Err(format!("`{path}` must be a block")),
        Value::String(text) if TEMPLATES.contains(&path) => {
            *text = literal(text);
            Ok(())
        }
        _ => Ok(()),
    }
}
