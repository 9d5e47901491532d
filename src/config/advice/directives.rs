//! Translation of single settings of other proxies, with the values that were written.
//!
//! A value that is not understood completely is not translated; the example of its job is offered instead.

use super::edit::TextEdit;
use super::paths;
use super::place::TreePlace;
use crate::flow::{self, scalar};
use crate::jobs::{self, JobValue};
use crate::policy::Policy;
use crate::search_regex::SearchRegex;
use crate::yaml::Node;

/// Request headers that nginx must be told to send, and that the proxy sends by itself.
const SENT_ANYWAY: [(&str, &[&str]); 5] = [
    ("x-forwarded-for", &["$proxy_add_x_forwarded_for"]),
    ("x-forwarded-proto", &["$scheme"]),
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
        // In a cluster, a host or a path describes the service. As a condition it would take requests away from a route.
        _ if job.example.starts_with("match:") && block.table()?.name == "cluster" => return None,
        // These only declare something that other directives use. As a default, the setting would apply to every route.
        _ if block.parent.is_none()
            && jobs::is_among(place.name(), "proxy_cache_path limit_req_zone userlist") =>
        {
            return None;
        }
        JobValue::Forward => return forward(place),
        _ if job.example.starts_with("files:")
            && ["root", "alias"].iter().any(|key| block.node.get(key).is_some()) =>
        {
            return files(block);
        }
        _ if place.name() == "httpchk" => place.node.words().and_then(|words| http_check(&words)),
        // In nginx one key is only the realm, and the other names the users.
        JobValue::Into(entry)
            if place.name() == "auth_basic_user_file" && block.node.get("auth_basic").is_some() =>
        {
            let edit = put(place, job.home, &entry.replace('@', &scalar(text?)))?;
            return Some(edit.and(block.child("auth_basic")?.remove()?));
        }
        JobValue::Certificate => return certificate(place),
        // `allow` refuses all others by itself. Any other `deny` must not be dropped.
        JobValue::Deny => {
            let allow = block.child("allow")?;
            let addresses = allow.node.get("client_ip").unwrap_or(allow.node).words()?;
            let is_implied = text == Some("all") && allow.start() < place.start() && addresses != ["off"];
            return place.remove().filter(|_| is_implied);
        }
        JobValue::Switch | JobValue::Sample if matches!(text, Some("off" | "false" | "no" | "http")) => {
            return place.remove().map(TextEdit::example);
        }
        JobValue::Sample if place.name() == "auth_basic" => match block.child("auth_basic_user_file") {
            Some(file) => return self::job(&file),
            None => None,
        },
        JobValue::Sample => None,
        JobValue::Choice(choices) => text.and_then(|text| {
            let fits = |words: &str| {
                words
                    .split(' ')
                    .any(|word| word == "*" || Some(word) == text.split(' ').next())
            };
            let (_, entry) = choices.iter().find(|(words, _)| fits(words))?;
            Some(entry.replace('@', &scalar(text)))
        }),
        JobValue::Switch => matches!(text, Some("on" | "true" | "yes")).then(|| job.example.to_owned()),
        JobValue::Into(entry) => Some(entry.replace('@', &value_with_unit(place))),
        JobValue::Words(entry) => place
            .node
            .words()
            .map(|words| entry.replace('@', &flow::one_or_list(&words))),
        JobValue::Location => Some(format!(
            "match: {{ {} }}",
            paths::condition(place.name(), &place.node.words()?.join(" "))?
        )),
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

/// The value of a key of another proxy, with the unit that a bare number has there.
pub(super) fn value_with_unit(place: &TreePlace<'_>) -> String {
    let Some(text) = place.node.text().map(|text| text.trim_end_matches(';')) else {
        return flow::line(place.node);
    };
    let key = place.name().to_lowercase();
    let is_size = key.ends_with("size") && key.contains("body") || key.ends_with("bytes");
    match text.parse::<u64>() {
        Ok(0) if is_size => "off".to_owned(),
        Ok(_) if is_size => format!("{text}B"),
        Ok(_) if key.ends_with("seconds") => format!("{text}s"),
        // HAProxy and Resilience4j.
        Ok(_) if key.starts_with("timeout") || key == "inter" || key.contains("duration") => {
            format!("{text}ms")
        }
        _ => scalar(text),
    }
}

/// The check for HAProxy's `option httpchk`, with its defaults. It sends nothing to a server that fails.
fn http_check(words: &[&str]) -> Option<String> {
    let (method, path) = match *words {
        [path] if path.starts_with('/') => ("OPTIONS", path),
        [method, path] | [method, path, "HTTP/1.0" | "HTTP/1.1"] => (method, path),
        _ => return None,
    };
    Some(format!(
        "health_check: {{ path: {}, method: {}, expect_status: 200-399, interval: 2s }}, panic: {{ to: reject }}",
        scalar(path),
        scalar(method)
    ))
}

/// Replaces nginx's `root` or `alias`, and the keys that go with it, by `files`.
fn files(route: &TreePlace<'_>) -> Option<TextEdit> {
    let folder = route.child("alias").or_else(|| route.child("root"))?;
    let mut entries = vec![format!("root: {}", value_with_unit(&folder))];
    let mut removals = TextEdit::default();
    for other in route.children() {
        match (other.name(), other.node.words().as_deref()) {
            ("index", Some(names)) => entries.push(format!("index: {}", flow::one_or_list(names))),
            ("gzip_static", Some(["on"])) => entries.push("precompressed: true".to_owned()),
            ("try_files", Some(["$uri", further @ ..])) => {
                for word in further {
                    match word.strip_prefix("$uri.") {
                        Some(extension) => entries.push(format!("extensions: {}", scalar(extension))),
                        None if matches!(*word, "$uri/" | "=404") => {}
                        None if word.starts_with('/') && !word.contains('$') => {
                            entries.push(format!("fallback: {}", scalar(word)));
                        }
                        None => return None,
                    }
                }
            }
            _ => continue,
        }
        removals = removals.and(other.remove()?);
    }
    let rewrite = match folder.name() {
        "alias" => format!("rewrite: {{ {} }}", paths::replace_prefix(route.node, "/")?),
        _ => String::new(),
    };
    Some(
        folder
            .swap(&format!("files: {{ {} }}, {rewrite}", entries.join(", ")))?
            .and(removals),
    )
}

/// Replaces an entry by one in the block where it belongs. In another block it may apply to other requests.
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
            return place
                .swap(&format!("defaults: {{ {home}: {{ {entry} }} }}"))
                .map(TextEdit::guess);
        }
        ("route", "cluster") => root
            .child("clusters")?
            .child(block.node.get("cluster")?.text()?)?,
        (_, "root") => root.clone(),
        _ => only(&format!("{home}s"))?,
    };
    Some(place.remove()?.and(target.add(entry)?).guess())
}

/// Replaces the URL of a service by a cluster, which is added if there is none for it.
pub(super) fn forward(place: &TreePlace<'_>) -> Option<TextEdit> {
    let route = place.inside("route")?.node;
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
    let mut entries = vec![format!("cluster: {}", scalar(&name))];
    let mut rewrite = Vec::new();
    // A path in the URL replaces the matched prefix, which must be translated first.
    if !path.is_empty() {
        if route
            .entries()
            .iter()
            .any(|(key, _)| jobs::find(&key.name, "route").is_some_and(|job| job.value == JobValue::Location))
        {
            return None;
        }
        rewrite.push(paths::replace_prefix(route, path)?);
    }
    if place.name() == "proxy_pass" && !sets_host(route) {
        let sent = if host.starts_with("unix:") {
            "localhost"
        } else {
            host
        };
        rewrite.push(format!(
            "host: {}",
            scalar(sent.trim_end_matches(&format!(":{port}")))
        ));
    }
    if !rewrite.is_empty() {
        entries.push(format!("rewrite: {{ {} }}", rewrite.join(", ")));
    }
    // nginx and HAProxy add no `Via`, and an nginx behind them does not compress for requests that have one.
    let removes_via = |block: &Node| {
        let removed = block
            .get("request_headers")
            .and_then(|edits| edits.get("remove")?.words());
        removed.is_some_and(|names| names.contains(&"via"))
    };
    let defaults = root.node.get("defaults").and_then(|all| all.get("route"));
    if place.name() != "cluster" && !removes_via(route) && !defaults.is_some_and(removes_via) {
        entries.push("request_headers: { remove: [via] }".to_owned());
    }
    let edit = place.swap(&entries.join(", "))?.and(cluster);
    // A bare word may be a host, or a cluster that is still missing.
    let is_certain = host.contains([':', '.']) || host == "localhost" || find(host).is_some();
    Some(if is_certain { edit } else { edit.example() })
}

/// True if a route says which `Host` is sent. Otherwise nginx sends that of `proxy_pass`.
fn sets_host(route: &Node) -> bool {
    let headers = route
        .get("proxy_set_header")
        .and_then(header_pairs)
        .unwrap_or_default();
    headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host"))
        || route
            .get("rewrite")
            .is_some_and(|rewrite| rewrite.get("host").is_some())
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
            edit.guess().and(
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
        ("match", _) if text.starts_with(['/', '^', '=', '~']) => paths::condition("match", text)?,
        ("match", _) => rule(text)?,
        ("redirect", [url]) => redirect(url)?,
        ("rate_limit", [rate]) if rate.starts_with(|c: char| c.is_ascii_digit()) => {
            format!("rate: {}", scalar(rate))
        }
        ("mirror" | "tcp" | "fallback", [name]) if place.root().node.get("clusters")?.get(name).is_some() => {
            format!("cluster: {}", scalar(name))
        }
        ("rewrite", [pattern, to] | [pattern, to, "break"]) if to.starts_with('/') => {
            format!(
                "regex: {{ pattern: {}, substitution: {} }}",
                scalar(&SearchRegex::parse(pattern)?.whole()),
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
    if url == "https" {
        return Some("scheme: https".to_owned());
    }
    let url = jobs::templates(&url.replace("$is_args$args", "{?query}"));
    (url.starts_with('/') || url.contains("://")).then(|| format!("url: {}", scalar(&url)))
}

pub(super) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
        .unwrap_or(text)
}

/// Names and values in a map of headers, or in lines such as `X-Real-IP $remote_addr`.
pub(super) fn header_pairs(node: &Node) -> Option<Vec<(&str, &str)>> {
    let mut pairs = Vec::new();
    for item in node.items() {
        if let Some(line) = item.text() {
            let (name, value) = line.trim_end_matches(';').split_once(' ')?;
            pairs.push((name, value.trim()));
        } else if let (Some(name), Some(value)) = (item.get("name"), item.get("value")) {
            pairs.push((name.text()?, value.text()?));
        } else {
            for (name, value) in item.entries() {
                pairs.push((&name.name, value.text()?));
            }
        }
    }
    Some(pairs)
}

/// True for a request header that needs no setting here.
pub(super) fn is_sent_anyway(name: &str, value: &str) -> bool {
    SENT_ANYWAY
        .iter()
        .any(|(own, values)| name.eq_ignore_ascii_case(own) && values.contains(&unquoted(value)))
}

/// Header edits for such headers. nginx sends none whose value is empty.
fn headers(node: &Node, entry: &str) -> Option<String> {
    let (block, verb) = entry.strip_suffix(" }")?.split_once(": { ")?;
    let is_request = block == "request_headers";
    let mut entries = Vec::new();
    let mut set = Vec::new();
    let mut removed = Vec::new();
    for (name, value) in header_pairs(node)? {
        let ours = jobs::templates(&jobs::replace_samples(unquoted(
            value
                .strip_suffix(" always")
                .filter(|_| !is_request)
                .unwrap_or(value),
        )));
        match is_request {
            true if is_sent_anyway(name, value) => {}
            true if name.eq_ignore_ascii_case("host") => {
                entries.push(format!("rewrite: {{ host: {} }}", scalar(&ours)));
            }
            true if ours.is_empty() => removed.push(scalar(name)),
            false if ours.is_empty() => {}
            _ => set.push(format!("{}: {}", scalar(name), scalar(&ours))),
        }
    }
    let set = (!set.is_empty()).then(|| verb.replace('@', &format!("{{ {} }}", set.join(", "))));
    let removed = (!removed.is_empty()).then(|| format!("remove: [{}]", removed.join(", ")));
    let edits: Vec<String> = set.into_iter().chain(removed).collect();
    if !edits.is_empty() {
        entries.push(format!("{block}: {{ {} }}", edits.join(", ")));
    }
    Some(entries.join(", "))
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
    let key = jobs::templates(key.unwrap_or("client_ip"))
        .replace("{hostname}", "host")
        .replace(['{', '}'], "");
    // nginx counts the requests after the first, and refuses with 503.
    let burst = find("burst")
        .unwrap_or("0")
        .parse::<u32>()
        .ok()?
        .saturating_add(1);
    Some(format!(
        "rate_limit: {{ rate: {}, key: {}, burst: {burst}, status: 503 }}",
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
        if name == "PathPrefix" && !value.contains('`') {
            return paths::condition("prefix", value);
        }
        let keys = [
            ("Host", "host"),
            ("Path", "path"),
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
    let tls = format!(
        "tls: {{ certificates: [{{ cert: {}, key: {} }}] }}",
        flow::line(cert.node),
        flow::line(key.node)
    );
    let edit = put(&cert, "listener", &tls)?.and(key.remove()?);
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
