//! Settings that are valid, and mean something else than in other proxies.
//!
//! Files rely on their meaning, and pipelines on `check --strict`, so these are notices: `check` says what holds and
//! which line to write, and its exit code does not depend on them. The exception is a condition of a restriction, which leaves
//! requests unprotected if it matches too little: see [`super::flaws`]. So are a [bypassed restriction](super::bypass)
//! and a sample of HAProxy.

use super::super::cluster::Cluster;
use super::super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::super::route::{Route, RouteMatch};
use super::super::table::{Map, Sp};
use super::super::units::{ConfigAddress, Scalar as _};
use super::super::{Advice, Document, advice, flow, jobs};
use super::flaws::written_for_search;
use super::restrictions::{self, Purpose};
use crate::search_regex::SearchRegex;
use crate::telemetry::{AccessLog, AccessLogFormat};

/// Adds the notices about a valid configuration.
pub fn surprises(document: &Document, out: &mut Diagnostics) {
    let config = &document.config;
    for (route, policy) in config.routes.iter().zip(&document.effective.policies) {
        let purpose = Purpose::of_route(config, route, policy);
        rewrite_regex(route, out);
        restrictions::check(&route.matches, purpose, out);
        texts(route, out);
    }
    for rule in config.caller_rules.iter().filter(|rule| rule.peers.is_some()) {
        restrictions::check(&rule.matches, Purpose::Restriction, out);
    }
    for edits in config.written_header_edits() {
        values(edits.set.as_ref(), out);
        values(edits.add.as_ref(), out);
    }
    if let Some(log) = &config.telemetry.access_log.value {
        log_fields(log, out);
    }
    if let Some(last) = config.routes.last() {
        only_the_root(last, out);
    }
    super::logins::surprises(config, out);
    super::bypass::check(document, out);
    shared_limits(document, out);
    plain_http(document, out);
}

fn log_fields(log: &AccessLog, out: &mut Diagnostics) {
    let mut shows_headers = log.format.value == AccessLogFormat::Combined;
    for (_, value) in log.fields.iter().flat_map(|map| map.iter()) {
        let mut foreign = None;
        for variable in written_variables(out.sources.slice(value.span)) {
            match variable.trim_matches(['{', '}']).split_once(':') {
                Some(("header" | "response_header", _)) => shows_headers = true,
                _ if variable.contains(['$', '.', ':']) => foreign = foreign.or(Some(variable.to_owned())),
                _ => {}
            }
        }
        if let Some(variable) = foreign {
            let ours = flow::parse(out.sources.slice(value.span))
                .and_then(|node| node.text().map(jobs::log_templates));
            out.push(match ours.filter(|text| !text.contains(&variable)) {
                Some(ours) => literal(
                    &variable,
                    value.span,
                    advice!("write " Yaml("{}", flow::scalar(&ours))),
                ),
                None => literal(
                    &variable,
                    value.span,
                    advice!("remove " RemoveMarked("the field") "; times, sizes and the status are built in"),
                )
                .help("the log also has {query}, {scheme}, {header:NAME} and {response_header:NAME}"),
            });
        }
    }
    let redacted = log.redact.iter().map(|name| name.value.written());
    // The log takes the user's name from such a header without any field.
    let hides_user = (log.redact.iter()).any(|name| name.value.as_str().contains("-user"));
    // The output of `config show` has the default written out.
    if !shows_headers
        && !hides_user
        && !redacted.filter(|name| name != "proxy-authorization").eq([
            "authorization",
            "cookie",
            "set-cookie",
        ])
    {
        out.push(
            Diagnostic::notice("H0716", "`redact` has no effect")
                .at(
                    log.redact.key,
                    "`fields` shows no header, so there is nothing to hide",
                )
                .help(advice!("remove " RemoveMarked("it"))),
        );
    }
}

fn shared_limits(document: &Document, out: &mut Diagnostics) {
    let mut seen = std::collections::HashSet::new();
    let limits = document
        .effective
        .policies
        .iter()
        .flat_map(|policy| &policy.rate_limit.value);
    for limit in limits.flat_map(|limits| limits.iter()) {
        if !limit.value.key.is_written() && seen.insert(limit.span) {
            out.push(
                Diagnostic::notice(
                    "H0712",
                    format!(
                        "all clients of a route share the limit of {}",
                        limit.rate.value.written()
                    ),
                )
                .at(
                    limit.rate.span,
                    "a single client can use up the limit for everyone",
                )
                .help(advice!(
                    "add " Add("key: client_ip") " for a limit per client, or " Add("key: route")
                    " to keep it shared"
                )),
            );
        }
    }
}

fn plain_http(document: &Document, out: &mut Diagnostics) {
    let config = &document.config;
    for (name, listener) in config.listeners.iter() {
        if is_https_port(&listener.address) && !listener.tls.is_written() && listener.serves_http() {
            out.push(
                Diagnostic::notice(
                    "H0713",
                    format!("listener `{}` speaks plain HTTP on port 443", name.value),
                )
                .at(
                    listener.address.span,
                    "using port 443 does not enable TLS by itself",
                )
                .help(advice!(
                    "add " Add("tls: {{ certificates: [{{ cert: tls/cert.pem, key: tls/key.pem }}] }}")
                ))
                .note("if you do want plain HTTP, set `tls: off` to silence this hint"),
            );
        }
    }
    let tcp: Vec<&str> = config.tcp_clusters().map(|name| name.as_str()).collect();
    for (name, cluster) in &document.effective.clusters {
        // A TCP listener passes the TLS of its clients through.
        if !tcp.contains(&name.as_str()) {
            plain_endpoints(name, cluster, out);
        }
    }
}

fn is_https_port(address: &ConfigAddress) -> bool {
    matches!(address, ConfigAddress::Tcp { port: 443, .. })
}

fn plain_endpoints(name: &str, cluster: &Cluster, out: &mut Diagnostics) {
    let mut endpoints = cluster.endpoints.iter().flat_map(|list| list.iter());
    let listed = endpoints
        .find(|endpoint| is_https_port(&endpoint.address))
        .map(|endpoint| endpoint.address.span);
    let dns = cluster
        .discovery
        .as_ref()
        .and_then(|discovery| discovery.dns.as_ref());
    let resolved = dns
        .filter(|dns| dns.name.ends_with(":443"))
        .map(|dns| dns.name.span);
    if let Some(at) = listed.or(resolved).filter(|_| !cluster.tls.is_written()) {
        out.push(
            Diagnostic::notice("H0713", format!("cluster `{name}` sends plain HTTP to port 443"))
                .at(at, "using port 443 does not enable TLS by itself")
                .help(advice!("add " Add("tls: true")))
                .note("if you do want plain HTTP, set `tls: off` to silence this hint"),
        );
    }
}

fn only_the_root(last: &Route, out: &mut Diagnostics) {
    if let Some(paths) = &last.matches.path
        && let [only] = &*paths.0
        && only.0 == "/"
        && only.span == paths.span
    {
        out.push(
            Diagnostic::notice("H0714", "the last route matches only `/` and no other path")
                .at(only.span, "`/index.html` does not match")
                .help(advice!("write " Instead("path_prefix: /") " instead to match every path"))
                .note("if you do mean only `/`, write `path: [/]` to silence this hint"),
        );
    }
}

/// The regex of a rewrite that seems to be copied from a proxy that searches for it.
fn rewrite_regex(route: &Route, out: &mut Diagnostics) {
    if let Some(rewrite) = route.rewrite.as_ref().and_then(|rewrite| rewrite.regex.as_ref())
        && let Some(regex) = SearchRegex::parse(&rewrite.pattern.0)
        && (regex.is_half_anchored() || regex.is_piece_of_path())
    {
        out.push(written_for_search(
            &rewrite.pattern,
            &regex,
            "path",
            Purpose::Routing,
        ));
    }
}

/// Variables in texts that are sent as they are.
fn texts(route: &Route, out: &mut Diagnostics) {
    let of_files = route.files.iter().filter_map(|files| files.headers.as_ref());
    for (_, value) in of_files.flat_map(|map| map.iter()) {
        sample(value.span, out);
    }
    if let Some(response) = &route.direct_response {
        values(response.headers.as_ref(), out);
        // A body can hold prices, scripts and styles, so only well-known variables count.
        response
            .body
            .iter()
            .filter(|body| jobs::templates(body) != body.value)
            .for_each(|body| template(body.span, out));
    }
    // Beside a `path_regex` that captures, a group in a `path` is certainly a mistake, for which the compiler has a warning.
    let has_warning = |at: Span, out: &Diagnostics| {
        written_group(out.sources.slice(at)).is_some() && captures(&route.matches)
    };
    if let Some(redirect) = &route.redirect {
        redirect.url.iter().for_each(|url| sample(url.span, out));
        let path = redirect.path.as_ref().filter(|path| !has_warning(path.span, out));
        redirect
            .host
            .iter()
            .chain(path)
            .for_each(|text| template(text.span, out));
        redirect
            .path_prefix
            .iter()
            .for_each(|path| fixed_path(path.span, out));
    }
    if let Some(rewrite) = &route.rewrite {
        rewrite.host.iter().for_each(|host| template(host.span, out));
        let path = rewrite.path.as_ref().filter(|path| !has_warning(path.span, out));
        path.into_iter()
            .chain(&rewrite.path_prefix)
            .for_each(|path| fixed_path(path.span, out));
    }
}

fn values(map: Option<&Sp<Map<String>>>, out: &mut Diagnostics) {
    for (_, value) in map.iter().flat_map(|map| map.iter()) {
        template(value.span, out);
    }
}

/// Variables in a text as it stands in the file, so that `$$`, `${…}` and the secrets behind it are left out.
fn written_variables(raw: &str) -> impl Iterator<Item = &str> {
    jobs::variables(raw)
        .filter(|(at, _)| !raw[..*at].ends_with('$'))
        .map(|(_, variable)| variable)
}

/// True if the conditions have a `path_regex` with a capture group.
#[must_use]
pub fn captures(conditions: &RouteMatch) -> bool {
    let regex = conditions.path_regex.as_ref();
    regex.is_some_and(|text| regex::Regex::new(&text.0).is_ok_and(|regex| regex.captures_len() > 1))
}

/// The first reference to a capture group, such as `$1`, in a text as it stands in the file.
#[must_use]
pub fn written_group(raw: &str) -> Option<&str> {
    written_variables(raw).find(|variable| matches!(variable.as_bytes(), [b'$', b'1'..=b'9', ..]))
}

fn literal(variable: &str, at: Span, label: impl Into<Advice>) -> Diagnostic {
    let notice = Diagnostic::notice(
        "H0711",
        format!("`{variable}` is not substituted here, so it is sent literally"),
    )
    .at(at, label);
    if variable.starts_with('$') {
        notice.note("if you mean a literal dollar sign, write `$$` to silence this hint")
    } else {
        notice
    }
}

/// W0647: a sample of HAProxy. It is a warning, because a service may trust a header such as `x-real-ip` that has one.
fn sample(at: Span, out: &mut Diagnostics) {
    let raw = out.sources.slice(at);
    let written = raw.contains('%').then(|| flow::parse(raw)).flatten();
    let Some(text) = written.as_ref().and_then(|node| node.text()) else {
        return;
    };
    let Some(sample) = jobs::samples(text).next() else {
        return;
    };
    let warning = Diagnostic::warning(
        "W0647",
        format!("`{sample}` is HAProxy's syntax, so it is sent literally"),
    );
    let ours = jobs::replace_samples(text);
    out.push(match jobs::samples(&ours).next() {
        None => warning.at(at, advice!("write " YamlSample("{}", flow::scalar(&ours)))),
        Some(unknown) => warning
            .at(at, format!("no equivalent of `{unknown}` is known"))
            .help("docs/paths.md lists the fields, such as {client_ip}, {uri} and {header:NAME}"),
    });
}

fn template(at: Span, out: &mut Diagnostics) {
    sample(at, out);
    let raw = out.sources.slice(at);
    let is_foreign =
        |variable: &&str| variable.contains(['$', '.', ':']) && !variable.starts_with("{header:");
    let Some(variable) = written_variables(raw).find(is_foreign) else {
        return;
    };
    let text = flow::parse(raw).and_then(|node| node.text().map(jobs::templates));
    let notice = match text.filter(|text| !text.contains(variable)) {
        Some(ours) => literal(variable, at, advice!("write " Yaml("{}", flow::scalar(&ours)))),
        None => literal(variable, at, String::new())
            .help("docs/paths.md lists the fields, such as {client_ip}, {uri} and {header:NAME}; `redirect.url` and `rewrite.regex` take groups"),
    };
    out.push(notice);
}

fn fixed_path(at: Span, out: &mut Diagnostics) {
    let raw = out.sources.slice(at);
    let variable = written_variables(raw).next().or(raw.contains('*').then_some("*"));
    if let Some(notice) = variable.map(|variable| literal(variable, at, String::new())) {
        out.push(notice.help("`path_prefix: /new` keeps the rest of the path; groups need `rewrite: { regex: { pattern: /old/(.*), substitution: /new/$1 } }`"));
    }
}
