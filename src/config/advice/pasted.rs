//! Explanations for the lines of a block that was pasted from nginx or HAProxy.
//!
//! A block is never translated, because its meaning depends on inheritance and on the order in which the other proxy
//! chooses a server and a location. Its error has a label for each line instead, so that the user overlooks none of them.
//!
//! Invariant: a label quotes no argument, because any of them can be a secret.

use super::directives::{is_sent_anyway, unquoted};
use crate::diagnostic::{Diagnostic, Span};
use crate::jobs::{self, JobValue, KnownJob};
use crate::yaml::{Key, Node, NodeKind};
use crate::{Cause, flow, suggest};

/// Greatest number of lines that one error explains. The others are only counted.
const MOST_LINES: usize = 500;
/// Blocks that have directives in them.
const BLOCKS: &str = "http server servers location locations upstream upstreams stream events if limit_except \
    global defaults frontend frontends backend backends listen userlist";
/// Blocks that describe a cluster, in which `server` is an endpoint.
const CLUSTERS: &str = "upstream upstreams backend backends";

/// The position of a directive, and what to do about it.
pub(crate) type Line = (Span, String);

/// Extends the error for an unknown key, if the key is a block or a directive of nginx or HAProxy.
pub(crate) fn unknown_key(problem: Diagnostic, key: &Key, value: &Node, table: &str) -> Diagnostic {
    if !matches!(
        table,
        "root" | "defaults" | "route" | "policy" | "cluster" | "listener"
    ) {
        return problem;
    }
    let (name, arguments) = split(&key.name);
    let by_hand = |label: String| {
        let mut error = Diagnostic::error("E0207", problem.message.clone());
        error.is_pasted = true;
        error.at(key.span, label).because(Cause::Unknown)
    };
    if !is_block(name, value, table == "cluster") {
        // A key that we know in another block, or under another name, has better advice already.
        // One exception is `defaults`, which is a section of HAProxy too. The others are lines with credentials
        // or a protection, which that advice would print or drop.
        let is_of_haproxy = table == "defaults" && (name == "mode" || name == "timeout" && has_keys(value));
        let all_arguments = value.text().map_or_else(|| flow::line(value), str::to_owned);
        let is_open = problem.cause == Some(Cause::Unknown)
            || is_of_haproxy
            || protection(name, &all_arguments).is_some()
            || name == "acl"
            || name == "stats" && all_arguments.contains("auth")
            || name == "user" && all_arguments.contains("password ");
        let mut lines = Vec::new();
        if is_open && is_known(name) {
            directive(key, value, &mut lines);
        }
        return match lines.as_slice() {
            [] => problem,
            [(_, only)] => by_hand(only.clone()),
            _ => with_lines(
                by_hand("each of these has its own setting here".to_owned()),
                lines,
            ),
        };
    }
    let mut lines = Vec::new();
    block(name, value, &mut lines);
    // Clusters have the same layout here. After renaming the section, each of its lines gets an error of its own.
    if problem.cause == Some(Cause::OtherName("clusters")) {
        return with_lines(problem, lines);
    }
    let problem = by_hand(explain(key.span, name, arguments, true).1)
        .help("blocks are not translated; docs/migrating.md shows how to write `listeners`, `routes` and `clusters` for them");
    with_lines(problem, lines)
}

/// Extends the error for a value of the wrong shape, if the value is a map of nginx's locations.
pub(crate) fn wrong_shape(problem: Diagnostic, value: &Node) -> Diagnostic {
    let mut lines = Vec::new();
    if has_locations(value) {
        block("locations", value, &mut lines);
    }
    with_lines(problem, lines)
}

/// True if any edit for a problem would drop pasted lines, or give them another meaning.
pub(super) fn needs_work_by_hand(problem: &Diagnostic, value: &Node) -> bool {
    // A condition of HAProxy and a named location of nginx both need a route of their own.
    let needs_route = |word: &&str| matches!(*word, "if" | "unless") || word.starts_with('@');
    match problem.code {
        "E0207" => {
            problem.cause == Some(Cause::Unknown)
                || value.words().is_some_and(|words| words.iter().any(needs_route))
        }
        "E0203" => has_locations(value),
        "E0101" => problem.is_pasted,
        _ => false,
    }
}

/// Adds a label for each line.
pub(crate) fn with_lines(mut problem: Diagnostic, lines: impl IntoIterator<Item = Line>) -> Diagnostic {
    let mut lines = lines.into_iter();
    for (span, text) in lines.by_ref().take(MOST_LINES) {
        problem = problem.also(span, text);
        problem.is_pasted = true;
    }
    match lines.count() {
        0 => problem,
        more => problem.note(format!(
            "{more} more lines follow; check them in a file of their own"
        )),
    }
}

/// True for the name of a directive about which something is known.
pub(crate) fn is_known(name: &str) -> bool {
    is_family(name) || jobs::is_among(name, BLOCKS) || equivalent(name, "").is_some()
}

/// The label for a directive, which names it and says what replaces it.
pub(crate) fn explain(span: Span, name: &str, arguments: &str, opens_block: bool) -> Line {
    let (first, rest) = split(arguments);
    let first = first.split('(').next().unwrap_or("");
    let full = format!("{name} {first}");
    let (name, text) = match name {
        _ if is_path(name) => ("location", Some(location(format!("{name} {arguments}").trim()).to_owned())),
        "location" | "locations" => (name, Some(location(arguments).to_owned())),
        "server" | "servers" if opens_block => (
            name,
            Some("becomes a listener, and routes that match its host".to_owned()),
        ),
        "user" if rest.contains("password") => (name, equivalent("userlist", "")),
        "group" if rest.starts_with("users") => (name, Some("there are no groups of users; give each group its own file, as in `allow: { users: admins.htpasswd }`".to_owned())),
        _ if is_family(name) && !first.is_empty() => {
            // Only the rules for requests share their names with directives of the table.
            let alone = || equivalent(first, rest).filter(|_| matches!(name, "option" | "http-request"));
            (full.as_str(), equivalent(&full, rest).or_else(alone))
        }
        _ => match explained(&full).filter(|_| !first.is_empty()) {
            Some(text) => (full.as_str(), Some(text)),
            None => (name, equivalent(name, arguments)),
        },
    };
    let text = text.unwrap_or_else(|| "no equivalent is known".to_owned());
    let has_condition = arguments.split(' ').any(|word| matches!(word, "if" | "unless"));
    let more = if has_condition && name != "use_backend" {
        "; its condition goes in `match`"
    } else {
        ""
    };
    (span, format!("`{name}`: {text}{more}"))
}

/// True for a keyword of HAProxy whose first argument says what it does.
fn is_family(name: &str) -> bool {
    matches!(
        name,
        "option" | "timeout" | "http-request" | "http-response" | "http-after-response"
    )
}

fn explained(name: &str) -> Option<String> {
    let mut all = jobs::EXPLAINED.iter();
    let (_, text) = all.find(|(words, _)| jobs::is_among(name, words))?;
    Some((*text).to_owned())
}

/// The advice for arguments that protect something, where the usual setting for the directive would not.
fn protection(name: &str, arguments: &str) -> Option<&'static str> {
    let mut words = arguments.split([' ', '\t', '"', '\'', '[', ',']);
    if jobs::is_among(name, "proxy_cookie_path proxy_cookie_domain")
        && arguments.trim_end_matches(';').contains(';')
    {
        Some(
            "this adds attributes such as `Secure` to cookies, which the proxy cannot do, so set them in the application",
        )
    } else if jobs::is_among(name, "del_header") && words.any(|word| word == "-m") {
        Some("write the pattern with a wildcard, as in `request_headers: { remove: x-auth-* }` for `-m beg`")
    } else if name == "server_name" && words.any(|word| word.starts_with('.')) {
        Some(
            "a leading dot includes the subdomains, so list both, as in `match: { host: [shop.example, \"*.shop.example\"] }`",
        )
    } else {
        None
    }
}

fn equivalent(name: &str, arguments: &str) -> Option<String> {
    protection(name, arguments)
        .map(str::to_owned)
        .or_else(|| explained(name))
        .or_else(|| jobs::needless(name).map(|why| format!("not needed: {why}")))
        .or_else(|| jobs::find(name, "route").map(|job| setting(job, arguments)))
        .or_else(|| suggest::other_name(name).map(|ours| format!("here it is `{ours}`")))
}

/// The setting that does a job. Its values are samples, except where the arguments decide which setting it is.
fn setting(job: &KnownJob, arguments: &str) -> String {
    let (first, rest) = split(arguments);
    let is_request_header = matches!(job.value, JobValue::Headers(entry) if entry.starts_with("request"));
    let example = match job.value {
        JobValue::NotBuilt(why) => return why.to_owned(),
        JobValue::Deny if first == "all" => {
            return "`allow` refuses all clients that it does not list; to refuse everyone, use `direct_response: { status: 403 }`".to_owned();
        }
        JobValue::Deny => {
            return "a route with `match: { client_ip: 192.0.2.7 }` and `direct_response: { status: 403 }`, above the others".to_owned();
        }
        _ if is_request_header
            && (is_sent_anyway(first, rest) || first.eq_ignore_ascii_case("connection")) =>
        {
            return "not needed: the proxy sets this header itself".to_owned();
        }
        _ if is_request_header && first.eq_ignore_ascii_case("host") => {
            return "the client's Host is passed on, unless the route has `rewrite: { host: app.internal }`"
                .to_owned();
        }
        _ if job.words == "server" => {
            return "one of the `endpoints` of a cluster; `backup` is `priority: 1`, `check` is `health_check`, and `ssl` is `tls`".to_owned();
        }
        JobValue::Switch | JobValue::Sample if first == "off" && job.words == "access_log" => {
            return "in a route or a listener, as in `access_log: false`".to_owned();
        }
        JobValue::Switch | JobValue::Sample if first == "off" => {
            let key = job.example.split(':').next().unwrap_or("");
            return format!("this is off here unless you configure it with `{key}`");
        }
        JobValue::Forward
            if first
                .split_once("://")
                .is_some_and(|(_, url)| url.contains('/') && !url.starts_with("unix:")) =>
        {
            return "in a route, as in `cluster: app`; put the path in the URL into `rewrite.path_prefix`, or into `rewrite.path` if the location is exact".to_owned();
        }
        JobValue::Return if first.starts_with("30") => {
            "redirect: { url: \"https://shop.example{uri}\", status: 301 }"
        }
        JobValue::Return if first.starts_with(['4', '5']) => "direct_response: { status: 403 }",
        JobValue::Choice(choices) => {
            let chosen = choices
                .iter()
                .find(|(words, _)| words.split(' ').any(|word| word == first));
            chosen.map_or(job.example, |(_, entry)| entry)
        }
        _ => job.example,
    };
    match job.home {
        "root" => format!("at the top of the file, as in `{example}`"),
        home => format!("in a {home}, as in `{example}`"),
    }
}

fn location(arguments: &str) -> &'static str {
    let path = unquoted(arguments.trim_start_matches("^~"));
    match path.as_bytes() {
        [b'@', ..] => {
            "there are no named locations; a route with both `files` and `cluster` forwards what it has no file for"
        }
        [b'=', ..] => "a route, as in `match: { path: /login }`",
        [b'~', b'*', ..] => {
            r"a route whose regex matches the whole path, as in `match: { path_regex: '(?i).*\.php' }` for `~* \.php$`"
        }
        [b'~' | b'^', ..] => {
            "a route whose regex matches the whole path, as in `match: { path_regex: /api.* }` for `~ ^/api`"
        }
        [b'/'] => "a route without a condition on the path, below the others",
        [b'/', .., b'/'] => "a route, as in `match: { path_prefix: /api }`",
        [b'/', ..] => {
            "a route, as in `match: { path_prefix: /api }`; unlike the location, this does not match `/api.php`, so restrict access with `path_regex: /api.*`"
        }
        _ => "each becomes a route, and the first route that matches wins",
    }
}

/// Explains the content of a block that was rewritten as YAML.
fn block(parent: &str, value: &Node, lines: &mut Vec<Line>) {
    let is_cluster = jobs::is_among(parent, CLUSTERS);
    // In `upstream: { app: … }`, the keys are names that the user has chosen.
    let may_have_names = matches!(value.kind, NodeKind::Map(_))
        && (is_cluster || jobs::is_among(parent, "servers frontend frontends listen"));
    let has_names = may_have_names && value.entries().iter().all(|(_, inner)| has_keys(inner));
    for (key, inner) in value.items().iter().flat_map(Node::entries) {
        let (name, arguments) = split(&key.name);
        if has_names && !jobs::is_among(name, "server location") {
            let items = Node {
                span: inner.span,
                kind: NodeKind::List(inner.items().into()),
            };
            block(parent, &items, lines);
        } else if is_block(name, inner, is_cluster) || has_keys(inner) && !is_known(name) {
            lines.push(explain(key.span, name, arguments, true));
            block(name, inner, lines);
        } else if name == "path" && parent.starts_with("location") {
            lines.push(explain(key.span, "location", inner.text().unwrap_or(""), true));
        } else if name != "name" {
            directive(key, inner, lines);
        }
    }
}

/// Explains a directive. If it is repeated in a list or a map, and the answers differ, each repetition gets a label.
fn directive(key: &Key, value: &Node, lines: &mut Vec<Line>) {
    let (name, first) = split(&key.name);
    let text = |node: &Node| node.text().map_or_else(|| flow::line(node), str::to_owned);
    let one = |span, more: &str| {
        let arguments = format!("{first} {more}");
        explain(span, name, arguments.trim().trim_end_matches(';'), false)
    };
    let mut own = Vec::new();
    for item in value.items() {
        match item.entries() {
            [] => own.push(one(item.span, &text(item))),
            entries => own.extend(
                entries
                    .iter()
                    .map(|(inner, value)| one(inner.span, &format!("{} {}", inner.name, text(value)))),
            ),
        }
    }
    if own.iter().all(|(_, text)| *text == own[0].1) {
        let text = own.pop().map_or_else(|| one(key.span, "").1, |(_, text)| text);
        own = vec![(key.span, text)];
    }
    lines.extend(own);
}

fn is_block(name: &str, value: &Node, is_in_cluster: bool) -> bool {
    let is_endpoint = is_in_cluster && name.starts_with("server");
    has_keys(value) && (is_path(name) || jobs::is_among(name, BLOCKS) && !is_endpoint)
}

fn has_keys(value: &Node) -> bool {
    value.items().iter().any(|item| !item.entries().is_empty())
}

fn has_locations(value: &Node) -> bool {
    value.entries().iter().any(|(key, inner)| {
        let (name, _) = split(&key.name);
        has_keys(inner) && (is_path(name) || name == "location")
    })
}

fn is_path(name: &str) -> bool {
    name.starts_with(['/', '=', '~', '^', '@'])
}

/// The first word of a text, and the rest.
fn split(text: &str) -> (&str, &str) {
    let (first, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (first, rest.trim())
}
