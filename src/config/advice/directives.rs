//! Translation of single settings of other proxies, with the values that were written.
//!
//! A value that is not understood completely is not translated; the example of its job is offered instead.

use super::edit::TextEdit;
use super::place::TreePlace;
use crate::flow::{self, scalar};
use crate::jobs::{self, JobValue};
use crate::policy::Policy;
use crate::yaml::Node;

/// Request headers that nginx must be told to send, and that the proxy sends by itself.
const SENT_ANYWAY: [(&str, &[&str]); 7] = [
    ("host", &["$host", "$http_host"]),
    ("x-forwarded-for", &["$proxy_add_x_forwarded_for", "$remote_addr"]),
    ("x-forwarded-proto", &["$scheme"]),
    ("x-forwarded-host", &["$host", "$http_host"]),
    ("x-request-id", &["$request_id"]),
    ("upgrade", &["$http_upgrade"]),
    ("connection", &["upgrade", "Upgrade", "$connection_upgrade", ""]),
];

/// Replaces the key of another proxy by the setting that does its job.
pub(super) fn job(place: &TreePlace<'_>) -> Option<TextEdit> {
    let block = place.parent.as_deref()?;
    let job = jobs::find(place.name(), block.table()?.name)?;
    let text = place.node.text().map(|text| text.trim_end_matches(';'));
    let entry = match job.value {
        JobValue::NotBuilt(_) | JobValue::Layout => return None,
        JobValue::Forward => return forward(place),
        JobValue::Certificate => return certificate(place),
        // `allow` refuses all others by itself. Any other `deny` must not be dropped.
        JobValue::Deny => {
            let is_implied = text == Some("all") && block.child("allow")?.start() < place.start();
            return place.remove().filter(|_| is_implied);
        }
        JobValue::Switch | JobValue::Sample if matches!(text, Some("off" | "false" | "no" | "http")) => {
            return place.remove().map(TextEdit::example);
        }
        // In nginx this is only the realm; the key beside it names the users.
        JobValue::Sample if place.name() == "auth_basic" => match block.child("auth_basic_user_file") {
            Some(file) => return Some(self::job(&file)?.and(place.remove()?)),
            None => None,
        },
        JobValue::Sample => None,
        JobValue::Choice(choices) => text.and_then(|text| {
            let fits = |words: &str| words.split(' ').any(|word| word == "*" || word == text);
            let (_, entry) = choices.iter().find(|(words, _)| fits(words))?;
            Some(entry.replace('@', &scalar(text)))
        }),
        JobValue::Switch => matches!(text, Some("on" | "true" | "yes")).then(|| job.example.to_owned()),
        JobValue::Into(entry) => {
            Some(entry.replace('@', &text.map_or_else(|| flow::line(place.node), scalar)))
        }
        JobValue::Words(entry) => place
            .node
            .words()
            .map(|words| entry.replace('@', &flow::one_or_list(&words))),
        JobValue::Location => text.map(|text| format!("match: {{ {} }}", location(text))),
        JobValue::Return => text.and_then(response),
        JobValue::Headers(entry) => headers(place.node, entry),
        JobValue::RateLimit => rate_limit(place.node),
        JobValue::RetryCauses => retry_causes(place.node),
        JobValue::Tries => text
            .and_then(|text| text.parse::<u32>().ok()?.checked_sub(1))
            .map(|more| format!("retry: {{ num_retries: {more} }}")),
    };
    match entry {
        Some(entry) => put(place, job.home, &entry),
        None => put(place, job.home, job.example).map(TextEdit::example),
    }
}

/// Replaces an entry by one in the block where it belongs.
fn put(place: &TreePlace<'_>, home: &str, entry: &str) -> Option<TextEdit> {
    let (block, root) = (place.parent.as_deref()?, place.root());
    let only = |section: &str| {
        root.child(section)
            .map(|all| all.children())
            .filter(|all| all.len() == 1)?
            .pop()
    };
    let is_policy = Policy::table()
        .rows
        .iter()
        .any(|row| entry.split(':').next() == Some(row.key));
    let target = match (block.table()?.name, home) {
        (here, _) if here == home || here == "policy" && is_policy => return place.swap(entry),
        ("root", _) if home == "cluster" || is_policy => {
            return place.swap(&format!("defaults: {{ {home}: {{ {entry} }} }}"));
        }
        ("route", "cluster") => root
            .child("clusters")?
            .child(block.node.get("cluster")?.text()?)?,
        (_, "root") => root.clone(),
        _ => only(&format!("{home}s"))?,
    };
    Some(place.remove()?.and(target.add(entry)?))
}

/// The condition of `match` for a location of nginx.
pub(super) fn location(text: &str) -> String {
    // nginx searches for a regex, and here it must match the whole path.
    let whole = |regex: &str| {
        let (from, to) = (regex.starts_with('^'), regex.ends_with('$'));
        match regex.contains('|') {
            true => format!(".*(?:{regex}).*"),
            false => format!(
                "{}{regex}{}",
                if from { "" } else { ".*" },
                if to { "" } else { ".*" }
            ),
        }
    };
    let (key, value) = match text.split_once(' ').map(|(sign, path)| (sign, path.trim())) {
        Some(("=", path)) => ("path", path.to_owned()),
        Some(("^~", path)) => ("path_prefix", path.to_owned()),
        Some(("~", regex)) => ("path_regex", whole(regex)),
        Some(("~*", regex)) => ("path_regex", format!("(?i){}", whole(regex))),
        _ if text.starts_with('^') => ("path_regex", whole(text)),
        _ => jobs::path_pattern(text).unwrap_or_else(|| ("path_prefix", text.to_owned())),
    };
    format!("{key}: {}", scalar(&value))
}

/// Replaces the URL of a service by a cluster, which is added if there is none for it.
pub(super) fn forward(place: &TreePlace<'_>) -> Option<TextEdit> {
    place.inside("route")?;
    let url = place
        .node
        .text()
        .filter(|url| !url.contains(['$', ' ', '@']))?
        .trim_end_matches(';');
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let (host, path) = rest.split_at(
        rest.find('/')
            .filter(|_| !rest.starts_with("unix:"))
            .unwrap_or(rest.len()),
    );
    let (port, tls) = match scheme {
        "http" => (80, ""),
        "https" => (443, "tls: true"),
        _ => return None,
    };
    let root = place.root();
    let find = |name: &str| {
        ["clusters", "upstreams", "upstream"]
            .iter()
            .find_map(|section| root.child(section)?.child(name))
    };
    let name = if find(host).is_some() {
        host.to_owned()
    } else {
        cluster_name(host)
    };
    let address = scalar(&if host.contains(':') {
        host.to_owned()
    } else {
        format!("{host}:{port}")
    });
    let cluster = match find(&name) {
        Some(known) if name != host && !flow::line(known.node).contains(&address) => return None,
        Some(known) => known.add(tls)?,
        None => root.add(&format!(
            "clusters: {{ {name}: {{ endpoints: [{address}], {tls} }} }}"
        ))?,
    };
    // A path in the URL replaces the matched prefix.
    let rewrite = if path.is_empty() {
        String::new()
    } else {
        format!("rewrite: {{ path_prefix: {} }}", scalar(path))
    };
    let edit = place
        .swap(&format!("cluster: {}, {rewrite}", scalar(&name)))?
        .and(cluster);
    // A bare word may be a host, or a cluster that is still missing.
    let is_certain = host.contains([':', '.']) || host == "localhost" || find(host).is_some();
    Some(if is_certain { edit } else { edit.example() })
}

/// Name for the cluster of one address. Equal addresses get equal names, so that separate fixes fit together.
fn cluster_name(address: &str) -> String {
    let address = address.strip_prefix("127.0.0.1:").unwrap_or(address);
    let prefix = if address.starts_with(char::is_alphabetic) {
        ""
    } else {
        "app-"
    };
    format!("{prefix}{}", address.replace(|c: char| !c.is_alphanumeric(), "-"))
}

/// The long form of an endpoint that is written as `10.0.0.1:80 weight=3 backup`.
pub(super) fn endpoint(place: &TreePlace<'_>) -> Option<TextEdit> {
    place.table().filter(|table| table.name == "endpoint")?;
    let (words, list) = (place.node.words()?, place.parent.as_deref()?);
    if words.first()?.ends_with(',') && !list.is_flow() {
        let addresses: Vec<String> = words
            .iter()
            .map(|word| scalar(word.trim_end_matches(',')))
            .collect();
        return Some(place.set(&addresses.join(&format!("{}- ", flow::new_line(place.column())))));
    }
    let (mut own, mut shared) = (vec![format!("address: {}", scalar(words.first()?))], Vec::new());
    for word in words.get(1..).filter(|options| !options.is_empty())? {
        match word.split_once('=').unwrap_or((word, "")) {
            ("weight", weight) => own.push(format!("weight: {}", scalar(weight))),
            ("backup", "") => own.push("priority: 1".to_owned()),
            ("down", "") => own.push("weight: 0".to_owned()),
            ("max_fails", count) => shared.push(format!("consecutive_local_errors: {}", scalar(count))),
            ("fail_timeout", time) => shared.push(format!("base_ejection_time: {}", scalar(time))),
            _ => return None,
        }
    }
    let edit = place.set(&format!("{{ {} }}", own.join(", ")));
    match shared.is_empty() {
        true => Some(edit),
        false => Some(
            edit.and(
                place
                    .inside("cluster")?
                    .add(&format!("outlier_detection: {{ {} }}", shared.join(", ")))?,
            ),
        ),
    }
}

/// The block for a key that takes a text in other proxies.
pub(super) fn block_for_text(place: &TreePlace<'_>) -> Option<String> {
    let text = place.node.text()?;
    let entries = match (place.name(), place.node.words()?.as_slice()) {
        (_, ["on" | "yes" | "true"]) if place.table()?.short_true => return Some("true".to_owned()),
        ("match", _) if text.starts_with(['/', '^', '=', '~']) => location(text),
        ("match", _) => rule(text)?,
        ("redirect", [url]) => redirect(url)?,
        ("rate_limit", [rate]) if rate.starts_with(|c: char| c.is_ascii_digit()) => {
            format!("rate: {}", scalar(rate))
        }
        ("mirror" | "tcp" | "fallback", [name]) if place.root().node.get("clusters")?.get(name).is_some() => {
            format!("cluster: {}", scalar(name))
        }
        ("rewrite", [pattern, to] | [pattern, to, "break"])
            if pattern.starts_with('^') && to.starts_with('/') =>
        {
            let rest = if pattern.ends_with('$') || pattern.ends_with(".*)") {
                ""
            } else {
                ".*"
            };
            format!(
                "regex: {{ pattern: {}, substitution: {} }}",
                scalar(&format!("{pattern}{rest}")),
                scalar(to)
            )
        }
        _ => return None,
    };
    Some(format!("{{ {entries} }}"))
}

/// The action for nginx's `return`.
fn response(text: &str) -> Option<String> {
    let (status, rest) = text.split_once(' ').unwrap_or((text, ""));
    let (status, rest) = (status.parse::<u16>().ok()?, unquoted(rest));
    Some(match status {
        301..=303 | 307 | 308 => format!("redirect: {{ {}, status: {status} }}", redirect(rest)?),
        _ if rest.is_empty() => format!("direct_response: {{ status: {status} }}"),
        _ => format!(
            "direct_response: {{ status: {status}, body: {} }}",
            scalar(&jobs::templates(rest))
        ),
    })
}

/// Entries of `redirect` for a URL.
fn redirect(url: &str) -> Option<String> {
    let same_path = url.strip_suffix("$request_uri");
    let (scheme, rest) = same_path
        .unwrap_or(url)
        .split_once("://")
        .unwrap_or(("", same_path.unwrap_or(url)));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    let path = match (same_path, path) {
        _ if scheme.is_empty() && !authority.is_empty() => {
            return (url == "https").then(|| "scheme: https".to_owned());
        }
        (Some(_), "") => String::new(),
        (Some(_), prefix) => format!("{prefix}{{path}}"),
        (None, "") => "/".to_owned(),
        (None, path) => jobs::templates(path),
    };
    let parts = [
        ("scheme", scheme),
        ("host", host),
        ("port", port),
        ("path", &path),
    ];
    let changed = parts
        .iter()
        .filter(|(_, value)| !["", "$scheme", "$host", "$http_host", "$server_name"].contains(value));
    let entries: Vec<String> = changed
        .map(|(key, value)| format!("{key}: {}", scalar(value)))
        .collect();
    Some(entries.join(", ")).filter(|entries| !entries.contains('$'))
}

fn unquoted(text: &str) -> &str {
    let text = text.trim();
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
        .unwrap_or(text)
}

/// Header edits for a map of headers, or for lines such as `X-Real-IP $remote_addr`.
fn headers(node: &Node, entry: &str) -> Option<String> {
    let mut pairs = Vec::new();
    for item in node.items() {
        if let Some(line) = item.text() {
            let (name, value) = line
                .trim_end_matches(';')
                .trim_end_matches(" always")
                .split_once(' ')?;
            pairs.push((name, unquoted(value)));
        } else if let (Some(name), Some(value)) = (item.get("name"), item.get("value")) {
            pairs.push((name.text()?, value.text()?));
        } else {
            for (name, value) in item.entries() {
                pairs.push((&name.name, value.text()?));
            }
        }
    }
    if entry.starts_with("request") {
        pairs.retain(|(name, value)| {
            !SENT_ANYWAY
                .iter()
                .any(|(own, values)| name.eq_ignore_ascii_case(own) && values.contains(value))
        });
    }
    let pairs: Vec<String> = pairs
        .iter()
        .map(|(name, value)| format!("{}: {}", scalar(name), scalar(&jobs::templates(value))))
        .collect();
    Some(if pairs.is_empty() {
        String::new()
    } else {
        entry.replace('@', &format!("{{ {} }}", pairs.join(", ")))
    })
}

/// The `rate_limit` for a block or a line with `rate`, `burst` and `key`.
fn rate_limit(node: &Node) -> Option<String> {
    let words = node.words().unwrap_or_default();
    let find = |name: &str| {
        let in_line = words
            .iter()
            .find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        node.get(name).and_then(Node::text).or(in_line)
    };
    let rate = find("rate").or_else(|| words.iter().copied().find(|word| word.contains("r/")))?;
    let key = find("key").or_else(|| words.iter().copied().find(|word| word.starts_with('$')));
    let key = jobs::templates(key.unwrap_or("client_ip"));
    let key = key.strip_prefix("$http_").map_or_else(
        || key.replace(['{', '}'], ""),
        |name| format!("header:{}", name.replace('_', "-")),
    );
    let burst = find("burst").map_or_else(String::new, |burst| format!("burst: {}", scalar(burst)));
    Some(format!(
        "rate_limit: {{ rate: {}, key: {}, {burst} }}",
        scalar(rate),
        scalar(&key)
    ))
}

fn retry_causes(node: &Node) -> Option<String> {
    let mut causes = Vec::new();
    for word in node.words()? {
        match word {
            "off" => return Some("retry: off".to_owned()),
            "error" => causes.extend(["connect_failure", "refused_stream", "reset"]),
            "timeout" => causes.push("per_try_timeout"),
            _ => causes.push(word.strip_prefix("http_")?),
        }
    }
    Some(format!("retry: {{ retry_on: {} }}", flow::one_or_list(&causes)))
}

/// Joins two keys that are one setting here: `host` and `port`, or `cert` and `key`.
pub(super) fn pair_of_keys(place: &TreePlace<'_>) -> Option<TextEdit> {
    let block = place.parent.as_deref()?;
    let (first, second) = match (block.table()?.name, place.name()) {
        ("listener" | "endpoint", "host" | "port") => (
            block.child("host").or_else(|| block.child("address"))?,
            block.child("port")?,
        ),
        ("listener.tls", "cert" | "key") => (block.child("cert")?, block.child("key")?),
        _ => return None,
    };
    let (one, other) = (first.node.text()?, second.node.text()?);
    let entry = match first.name() {
        "cert" => format!(
            "certificates: [{{ cert: {}, key: {} }}]",
            scalar(one),
            scalar(other)
        ),
        _ => format!("address: {}", scalar(&format!("{one}:{other}"))),
    };
    Some(first.swap(&entry)?.and(second.remove()?))
}

/// The conditions of `match` for a rule of Traefik that has no other operator than `&&`.
fn rule(text: &str) -> Option<String> {
    let condition = |part: &str| {
        let (name, value) = part.trim().strip_suffix("`)")?.split_once("(`")?;
        let keys = [
            ("Host", "host"),
            ("Path", "path"),
            ("PathPrefix", "path_prefix"),
            ("Method", "method"),
            ("ClientIP", "client_ip"),
        ];
        let (_, key) = keys
            .iter()
            .find(|(theirs, _)| *theirs == name && !value.contains('`'))?;
        Some(format!("{key}: {}", scalar(value)))
    };
    Some(
        text.split("&&")
            .map(condition)
            .collect::<Option<Vec<_>>>()?
            .join(", "),
    )
}

fn certificate(place: &TreePlace<'_>) -> Option<TextEdit> {
    let block = place.parent.as_deref()?;
    let (cert, key) = (
        block.child("ssl_certificate")?,
        block.child("ssl_certificate_key")?,
    );
    let edit = put(&cert, "listener", &tls(&[certificate_of(block.node)?]))?.and(key.remove()?);
    match block.child("ssl").filter(is_on) {
        Some(switch) => Some(edit.and(switch.remove()?)),
        None => Some(edit),
    }
}

/// Replaces `ssl: on` together with the certificate beside it.
pub(super) fn ssl_switch(place: &TreePlace<'_>) -> Option<TextEdit> {
    certificate(place).filter(|_| place.name() == "ssl" && is_on(place))
}

fn is_on(place: &TreePlace<'_>) -> bool {
    matches!(place.node.text(), Some("on" | "true" | "yes"))
}

/// The certificate that a block of nginx names.
pub(super) fn certificate_of(block: &Node) -> Option<String> {
    let (cert, key) = (block.get("ssl_certificate")?, block.get("ssl_certificate_key")?);
    Some(format!(
        "{{ cert: {}, key: {} }}",
        flow::line(cert),
        flow::line(key)
    ))
}

pub(super) fn tls(certificates: &[String]) -> String {
    format!("tls: {{ certificates: [{}] }}", certificates.join(", "))
}
