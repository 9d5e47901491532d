//! Conditions that match less than their author seems to mean, each with what was meant.
//!
//! A mistake in the condition of an ordinary route shows at once, because the requests do not arrive, so it gets a hint. The same
//! mistake in a restriction shows nowhere. It gets a warning (W0645), or an error if [it leaves a gap](mod@super::gaps).

use regex_syntax::hir::{Hir, HirKind};

use super::restrictions::Purpose;
use crate::diagnostic::{Diagnostic, SourceFiles, Span};
use crate::route::{RouteMatch, ValueMatch};
use crate::search_regex::{self, SearchRegex};
use crate::table::{Entry, Many, Map, Sp};
use crate::units::{RegexText, UrlPath};
use crate::{advice, flow, jobs};

/// How the conditions that were meant differ from the written ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meant {
    /// This `path_regex` in place of the path condition.
    Paths(String),
    /// Only this item of `path` or `path_prefix`.
    OnePath(String),
    /// In `headers` or `query`, this regex for the condition with this name, or no condition at all.
    Value {
        /// `headers` or `query`.
        key: &'static str,
        /// Name of the header or parameter.
        name: String,
        /// None if no condition can say what was meant.
        regex: Option<String>,
    },
    /// No condition with this key.
    Without(&'static str),
}

impl Meant {
    pub(super) fn apply(&self, written: &RouteMatch) -> RouteMatch {
        let mut meant = written.clone();
        match self {
            Self::Paths(regex) => {
                (meant.path, meant.path_prefix) = (None, None);
                meant.path_regex = Some(Sp::unplaced(RegexText(regex.clone())));
            }
            Self::OnePath(path) => {
                for list in meant.path.iter_mut().chain(&mut meant.path_prefix) {
                    list.value = Many::new(vec![Sp::unplaced(UrlPath(path.clone()))]);
                }
            }
            Self::Value { key, name, regex } => {
                let section = if *key == "query" {
                    &mut meant.query
                } else {
                    &mut meant.headers
                };
                if let Some(map) = section {
                    map.value = with_value(map, name, regex.as_deref());
                }
            }
            Self::Without("host") => meant.host = None,
            Self::Without("method") => meant.method = None,
            Self::Without("grpc") => meant.grpc = None,
            // `listeners` is no condition.
            Self::Without(_) => {}
        }
        meant
    }
}

fn with_value(conditions: &Map<ValueMatch>, name: &str, regex: Option<&str>) -> Map<ValueMatch> {
    let mut changed = Map::default();
    for mut entry in conditions.entries.iter().cloned() {
        match regex {
            _ if entry.name.value != name => {}
            Some(regex) => {
                entry.value.value.exact = None;
                entry.value.value.regex = Some(Sp::unplaced(RegexText(regex.to_owned())));
            }
            None => continue,
        }
        changed.push(entry);
    }
    changed
}

pub(super) struct Flaw {
    pub(super) diagnostic: Diagnostic,
    pub(super) meant: Meant,
}

/// The flaws for which `check` has a hint, or the warning W0645.
pub(super) fn of(matched: &RouteMatch, purpose: Purpose, sources: &SourceFiles) -> Vec<Flaw> {
    let mut found = Flaws {
        purpose,
        all: Vec::new(),
    };
    found.hosts(matched);
    found.path_patterns(matched);
    found.values(matched, sources);
    if let Some(written) = &matched.path_regex {
        found.search(written, "path", Meant::Paths);
    }
    if purpose == Purpose::Restriction {
        found.foreign_paths(matched);
        found.foreign_regex(matched);
        found.names(matched);
    }
    found.all
}

/// All flaws that can leave a gap. The compiler has warnings of its own for the additional ones.
pub(super) fn of_restriction(matched: &RouteMatch, sources: &SourceFiles) -> Vec<Flaw> {
    let mut found = Flaws {
        purpose: Purpose::Restriction,
        all: of(matched, Purpose::Restriction, sources),
    };
    found.no_path(matched);
    found.unreliable_values(matched);
    found.all
}

/// A regex for the paths of some conditions.
pub(super) fn path_regex(matched: &RouteMatch) -> String {
    let any = |paths: &Many<UrlPath>, text: fn(&str) -> String| {
        Vec::from_iter(paths.iter().map(|path| text(&path.0))).join("|")
    };
    match (&matched.path, &matched.path_prefix, &matched.path_regex) {
        (Some(paths), ..) => any(paths, regex::escape),
        (_, Some(prefixes), _) => any(prefixes, prefix_regex),
        (.., Some(regex)) => regex.0.clone(),
        (None, None, None) => "/.*".to_owned(),
    }
}

/// What follows a prefix.
const BELOW: &str = "(/.*)?";

fn prefix_regex(prefix: &str) -> String {
    regex::escape(prefix.trim_end_matches('/')) + BELOW
}

/// Each path with the regex for what its key allows behind it.
fn paths(matched: &RouteMatch) -> impl Iterator<Item = (&Sp<UrlPath>, &'static str)> {
    let lists = [(&matched.path, ""), (&matched.path_prefix, BELOW)];
    (lists.into_iter()).flat_map(|(list, below)| {
        list.iter()
            .flat_map(|paths| paths.iter())
            .map(move |path| (path, below))
    })
}

fn conditions(matched: &RouteMatch) -> impl Iterator<Item = (&'static str, &Entry<ValueMatch>)> {
    let sections = [("headers", &matched.headers), ("query", &matched.query)];
    (sections.into_iter()).flat_map(|(key, map)| {
        map.iter()
            .flat_map(|map| &map.entries)
            .map(move |entry| (key, entry))
    })
}

fn value(key: &'static str, entry: &Entry<ValueMatch>, regex: Option<String>) -> Meant {
    let name = entry.name.value.clone();
    Meant::Value { key, name, regex }
}

struct Flaws {
    purpose: Purpose,
    all: Vec<Flaw>,
}

impl Flaws {
    fn add(&mut self, diagnostic: Diagnostic, meant: Meant) {
        self.all.push(Flaw { diagnostic, meant });
    }

    fn no_pattern(&self, text: &str) -> Diagnostic {
        self.purpose
            .diagnostic("H0710", format!("`{text}` is not a pattern here"))
    }

    fn warn(&mut self, message: String, (at, label): (Span, &'static str), help: &'static str, meant: Meant) {
        self.add(
            self.purpose.diagnostic("H0710", message).at(at, label).help(help),
            meant,
        );
    }

    fn hosts(&mut self, matched: &RouteMatch) {
        for host in matched.host.iter().flat_map(|hosts| hosts.iter()) {
            if host.0.contains(['^', '$', '{', '~', '\\', '(']) || host.0.starts_with('.') || host.0 == "_" {
                self.warn(
                    format!("`{}` is not a pattern here", host.0),
                    (host.span, "this matches only a host that literally contains these characters"),
                    "use an exact host or one that starts with `*.`; a route without `host` matches every host",
                    Meant::Without("host"),
                );
            }
        }
    }

    /// Wildcards and regexes in paths, which are compared literally.
    fn path_patterns(&mut self, matched: &RouteMatch) {
        for (path, below) in paths(matched).filter(|(path, _)| !is_list(&path.0)) {
            let Some((key, mut value)) = jobs::path_pattern(&path.0) else {
                continue;
            };
            if key == "path_regex" && !value.ends_with(['*', '$']) {
                value += below;
            }
            let diagnostic = self
                .no_pattern(&path.0)
                .at(path.span, "this matches only a path that literally contains these characters")
                .help(advice!("write " Instead("{key}: {}", flow::scalar(&value)) " instead"))
                .note("if you mean these characters literally, use `path_regex` and escape them with a backslash");
            let regex = if key == "path_regex" {
                value
            } else {
                prefix_regex(&value)
            };
            self.add(diagnostic, Meant::Paths(regex));
        }
    }

    fn values(&mut self, matched: &RouteMatch, sources: &SourceFiles) {
        for (key, entry) in conditions(matched) {
            let condition = &entry.value;
            if let Some(written) = &condition.regex {
                self.search(written, "value", |regex| value(key, entry, Some(regex)));
            }
            let Some(exact) = condition
                .exact
                .as_ref()
                .filter(|exact| exact.span == condition.span)
            else {
                continue;
            };
            let regex = match exact.as_str() {
                regex if regex.starts_with('^') => format!("{regex}.*").replace("$.*", "$"),
                glob if glob.contains('*') && glob != "*/*" => regex::escape(glob).replace("\\*", ".*"),
                _ => continue,
            };
            let meant = match exact.as_str() {
                "*" => "present: true".to_owned(),
                _ => format!("regex: {}", flow::scalar(&regex)),
            };
            let diagnostic = self
                .no_pattern(sources.slice(exact.span))
                .at(
                    exact.span,
                    advice!("it is compared literally; write " Block("{{ {meant} }}")),
                )
                .note(format!(
                    "if you mean these characters literally, write `{{ exact: … }}`{}",
                    self.purpose.to_silence()
                ));
            self.add(diagnostic, value(key, entry, Some(regex)));
        }
    }

    /// A regex that seems to be copied from a proxy that searches for it.
    fn search(&mut self, written: &Sp<RegexText>, noun: &str, meant: impl FnOnce(String) -> Meant) {
        let Some(regex) = SearchRegex::parse(&written.0) else {
            return;
        };
        let is_path = noun == "path";
        if regex.is_half_anchored() || (is_path && regex.is_piece_of_path()) {
            let whole = regex.whole();
            // `/admin` stands for the start of a path rather than for any part of it.
            let from_start = whole
                .strip_prefix(".*?")
                .filter(|_| is_path && regex.begins_with_slash());
            let meant = meant(from_start.unwrap_or(&whole).to_owned());
            self.add(written_for_search(written, &regex, noun, self.purpose), meant);
        }
    }

    /// The path syntax of other programs, for which there is no translation.
    fn foreign_paths(&mut self, matched: &RouteMatch) {
        for (path, below) in
            paths(matched).filter(|(path, _)| is_list(&path.0) || jobs::path_pattern(&path.0).is_none())
        {
            let (message, help, regex) = if is_list(&path.0) {
                let items = path.0.split([',', '|', ' ']).filter(|item| item.starts_with('/'));
                (
                    "is a single path",
                    "write several paths as a list, such as `[/admin, /internal]`",
                    format!(
                        "(?:{}){below}",
                        Vec::from_iter(items.map(regex::escape)).join("|")
                    ),
                )
            } else if has_placeholder(&path.0) {
                (
                    "is not a pattern here",
                    "use `path_regex`, where `[^/]+` stands for one segment",
                    format!("(?:{}){below}", placeholders_as_regex(&path.0)),
                )
            } else if below == BELOW && ends_within_name(&path.0) {
                (
                    "matches only whole segments",
                    "to match the beginning of a name, use a `path_regex` that ends with `.*`",
                    regex::escape(&path.0) + ".*",
                )
            } else {
                continue;
            };
            let place = (path.span, "no ordinary path matches this");
            self.warn(
                format!("`{}` {message}", path.0),
                place,
                help,
                Meant::Paths(regex),
            );
        }
    }

    fn foreign_regex(&mut self, matched: &RouteMatch) {
        let Some(regex) = &matched.path_regex else {
            return;
        };
        if is_glob(&regex.0) {
            self.warn(
                format!("`{}` is a regex, not a wildcard pattern", regex.0),
                (regex.span, "`*` only repeats the character before it"),
                "write `.*` for any text, `[^/]+` for one segment, or `{0,}` if you do mean the repetition",
                Meant::Paths(glob_as_regex(&regex.0)),
            );
        } else if regex.0.split('/').any(is_parameter) {
            let segments = regex.0.split('/').map(|segment| match is_parameter(segment) {
                true => "[^/]+",
                false => segment,
            });
            self.warn(
                format!("`{}` has no parameters here", regex.0),
                (regex.span, "a name after a colon matches only itself"),
                "write `[^/]+` for one segment, or `[:]` for a literal colon",
                Meant::Paths(Vec::from_iter(segments).join("/")),
            );
        }
    }

    /// Patterns in the names of methods and gRPC calls.
    fn names(&mut self, matched: &RouteMatch) {
        for method in matched.method.iter().flat_map(|methods| methods.iter()) {
            let name = method.value.as_str();
            if matches!(name, "ANY" | "ALL") || name.contains(['*', '|']) {
                self.warn(
                    format!("`{name}` is the name of a single method here"),
                    (method.span, "clients do not send this method"),
                    "remove `method` to match every method, or write a list such as `[POST, PUT]`",
                    Meant::Without("method"),
                );
            }
        }
        let calls = matched.grpc.iter().flat_map(|grpc| {
            let methods = grpc.method.iter().flat_map(|methods| methods.iter());
            methods.chain([&grpc.service])
        });
        for name in calls.filter(|name| name.contains(['*', '|', ','])) {
            self.warn(
                format!("`{}` is not a pattern here", name.value),
                (name.span, "gRPC names are compared literally"),
                "leave out `method` to match every call of a service, or use `path_regex`",
                Meant::Without("grpc"),
            );
        }
    }

    /// A regex that leaves out the first slash of a path, or goes on into the query.
    fn no_path(&mut self, matched: &RouteMatch) {
        let Some(regex) = &matched.path_regex else {
            return;
        };
        let (flags, rest) = regex.0.split_at(if regex.0.starts_with("(?i)") { 4 } else { 0 });
        let rest = rest.trim_start_matches('^');
        let (message, help, meant) = match regex.0.split_once(r"\?") {
            Some((path, _)) => (
                "a path has no query",
                "put conditions on parameters into `match.query`",
                path.to_owned(),
            ),
            None if rest.trim_start_matches('(').starts_with(char::is_alphanumeric) => (
                "a path begins with `/`",
                "begin the regex with a slash",
                format!("{flags}/(?:{rest})"),
            ),
            None => return,
        };
        self.warn(
            message.to_owned(),
            (regex.span, "no path matches this"),
            help,
            Meant::Paths(meant),
        );
    }

    /// Headers that a client can leave out, and escapes in a query that has been decoded.
    fn unreliable_values(&mut self, matched: &RouteMatch) {
        for (key, entry) in conditions(matched) {
            let (name, condition) = (entry.name.to_ascii_lowercase(), &entry.value);
            let wants_absence = condition.present.as_ref().is_some_and(|present| !present.value);
            let wants_zero = condition.exact.as_ref().is_some_and(|exact| exact.value == "0");
            let escaped = (condition.exact.iter().chain(&condition.prefix)).find(|text| has_escape(text));
            let (message, at, help) = match (key, name.as_str(), escaped) {
                ("headers", "content-length", _) if !wants_absence && !wants_zero => (
                    "a request can have a body without `content-length`",
                    entry.name.span,
                    "use `max_body_size`, which limits every body",
                ),
                ("headers", "sec-websocket-key", _) if !wants_absence => (
                    "WebSockets over HTTP/2 and HTTP/3 have no `sec-websocket-key`",
                    entry.name.span,
                    "write `headers: { upgrade: websocket }`",
                ),
                ("query", _, Some(text)) => (
                    "the query is decoded before it is compared",
                    text.span,
                    "write the characters themselves; if you do mean the escape sequence, use a `regex`",
                ),
                _ => continue,
            };
            self.warn(message.to_owned(), (at, ""), help, value(key, entry, None));
        }
    }
}

fn has_escape(text: &str) -> bool {
    (text.as_bytes().windows(3)).any(|three| three[0] == b'%' && three[1..].iter().all(u8::is_ascii_hexdigit))
}

pub(super) fn written_for_search(
    written: &Sp<RegexText>,
    regex: &SearchRegex<'_>,
    noun: &str,
    purpose: Purpose,
) -> Diagnostic {
    purpose
        .diagnostic("H0717", format!("this regex must match the whole {noun}"))
        .at(
            written.span,
            "nginx, HAProxy, Caddy and Traefik would accept a partial match",
        )
        .help(advice!("to match what they match, write " YamlSample("{}", flow::scalar(&regex.whole()))))
        .note(format!(
            "if you do mean the whole {noun}, write `^…$`{}",
            purpose.to_silence()
        ))
}

/// True for a prefix such as `/wp-`. A segment that is only `-` or `_` is a whole name, as in Prometheus's `/-/reload`.
fn ends_within_name(prefix: &str) -> bool {
    (prefix.strip_suffix(['-', '_', '.'])).is_some_and(|start| start.ends_with(char::is_alphanumeric))
}

/// True for several paths in one text, such as `/admin,/internal`.
fn is_list(path: &str) -> bool {
    path.match_indices([',', '|', ' '])
        .any(|(at, _)| path[at + 1..].starts_with('/'))
}

/// True for the placeholders of Django, Flask and Next.js, and for groups and alternatives of regexes and shells.
fn has_placeholder(path: &str) -> bool {
    let encloses = |open: char, close: char| {
        path.split_once(open)
            .is_some_and(|(_, rest)| rest.contains(close))
    };
    path.contains(['|', '^'])
        || path.contains("(.:")
        || encloses('<', '>')
        || encloses('[', ']')
        || encloses('{', '}')
}

fn is_parameter(segment: &str) -> bool {
    (segment.strip_prefix(':'))
        .is_some_and(|name| name.starts_with(|first: char| first.is_ascii_alphabetic()))
}

/// True for a regex in which `*` follows a slash or a letter, as in `/admin/*`.
fn is_glob(regex: &str) -> bool {
    fn repeats_one_character(hir: &Hir) -> bool {
        match hir.kind() {
            HirKind::Repetition(repeated) if repeated.min == 0 && repeated.max.is_none() => {
                matches!(repeated.sub.kind(), HirKind::Literal(text) if matches!(*text.0, [b'/' | b'a'..=b'z' | b'A'..=b'Z']))
                    || repeats_one_character(&repeated.sub)
            }
            kind => kind.subs().iter().any(repeats_one_character),
        }
    }
    // Without this flag, a letter stays a literal instead of becoming a class.
    let regex = regex.trim_start_matches("(?i)");
    // `/admin/*$` is the usual way to accept trailing slashes.
    !regex.ends_with("/*$") && search_regex::parse(regex).is_some_and(|hir| repeats_one_character(&hir))
}

fn placeholders_as_regex(path: &str) -> String {
    let path = path.split("(.:").next().unwrap_or(path);
    let has_alternatives = path.contains('|');
    let mut regex = String::new();
    let mut rest = path.chars();
    while let Some(next) = rest.next() {
        match next {
            '<' | '[' | '{' => {
                let inner: String =
                    (rest.by_ref().take_while(|end| !matches!(end, '>' | ']' | '}'))).collect();
                if next == '{' && inner.contains(',') && !inner.contains(':') {
                    let words = Vec::from_iter(inner.split(',').map(regex::escape));
                    regex.extend(["(?:", &words.join("|"), ")"]);
                } else {
                    regex += "[^/]+";
                }
            }
            '^' => {}
            '(' | '|' | ')' if has_alternatives => regex.push(next),
            _ => regex += &regex::escape(&next.to_string()),
        }
    }
    regex
}

fn glob_as_regex(glob: &str) -> String {
    let mut regex = String::new();
    for part in glob.split_inclusive('*') {
        match part.strip_suffix('*') {
            Some(start) if start.ends_with(|last: char| last == '/' || last.is_ascii_alphabetic()) => {
                regex.extend([start, ".*"]);
            }
            _ => regex += part,
        }
    }
    regex
}
