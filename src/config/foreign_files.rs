//! Configuration files of other programs, which are named as such instead of being repaired as YAML.
//!
//! The same applies to lines that were pasted into our file in the syntax of nginx or HAProxy.

use crate::Config;
use crate::advice::pasted;
use crate::diagnostic::{Diagnostic, Diagnostics, FileId, Severity, Span};
use crate::yaml::{Node, NodeKind, Style};

const MIGRATING: &str =
    "docs/migrating.md lists what behaves differently here, and our keys for those of other proxies";

/// A format, known by the first word and the end of one of its lines.
struct Format {
    name: &'static str,
    first_words: &'static str,
    line_ends: &'static str,
    help: &'static str,
}

const fn proxy(name: &'static str, first_words: &'static str, line_ends: &'static str) -> Format {
    Format {
        name,
        first_words,
        line_ends,
        help: MIGRATING,
    }
}

/// The first format that fits any line counts, so those that can embed others come first.
#[rustfmt::skip]
const FORMATS: &[Format] = &[
    Format { help: "`bellwether-gateway translate` reads Ingress and Gateway objects", ..proxy("a Kubernetes manifest", "apiVersion:", "") },
    proxy("a configuration of Envoy", "static_resources: dynamic_resources: \"static_resources\":", ""),
    proxy("a configuration of Traefik", "providers: [entryPoints [providers [http [tcp", ""),
    proxy("a configuration of Apache httpd", "<VirtualHost <Directory <IfModule ProxyPass ServerRoot", ""),
    proxy("a configuration of nginx", "worker_processes listen server_name proxy_pass proxy_set_header add_header", ";"),
    proxy("a Caddyfile", "reverse_proxy file_server php_fastcgi respond redir handle handle_path", ""),
    proxy("a configuration of nginx", "http stream events server location upstream", "{}"),
    proxy("a configuration of HAProxy", "global frontend backend listen", ""),
    // Files that nginx includes have none of the words above.
    proxy("a configuration of nginx", "types map geo", "{}"),
    proxy("a configuration of nginx", ANY_WITH_UNDERSCORE, ";"),
];

/// Stands for every first word that has an underscore, as most directives of nginx do.
const ANY_WITH_UNDERSCORE: &str = "*_*";

/// Replaces the errors of a configuration by one, if a file with errors is that of another program.
pub(crate) fn blame(found: Diagnostics) -> Diagnostics {
    let foreign = (0..)
        .map(FileId)
        .zip(found.sources.iter())
        .find_map(|(file, source)| {
            let is_here = |problem: &Diagnostic| problem.is_error() && problem.span().file() == Some(file);
            let errors: Vec<&Diagnostic> = found.iter().filter(|problem| is_here(problem)).collect();
            errors.first()?;
            recognise(file, &source.text).or_else(|| pasted_lines(file, &source.text, &errors))
        });
    let Some(problem) = foreign.or_else(|| spoilt_value(&found)) else {
        return found;
    };
    let mut out = Diagnostics::new(found.sources);
    out.secrets = found.secrets;
    out.push(problem);
    out
}

fn recognise(file: FileId, text: &str) -> Option<Diagnostic> {
    let table = Config::table();
    let mut keys = text.lines().filter_map(|line| line.split_once(':'));
    // Envoy has `admin` too.
    if keys.any(|(key, _)| key != "admin" && table.rows.iter().any(|row| row.key == key)) {
        return None;
    }
    for format in FORMATS {
        let has_directives = format.name.ends_with("nginx") || format.name.ends_with("HAProxy");
        let mut start = 0;
        for line in text.split_inclusive('\n') {
            let code = line.split('#').next()?.trim();
            let word = code.split([' ', '\t', '.', ']', '{']).next()?;
            let ends_right = format.line_ends.is_empty() || code.ends_with(|c| format.line_ends.contains(c));
            let is_key = has_directives && is_yaml(code);
            let fits = |known| known == word || known == ANY_WITH_UNDERSCORE && word.contains('_');
            if ends_right && !is_key && format.first_words.split(' ').any(fits) {
                let at = start + line.len() - line.trim_start().len();
                let problem = Diagnostic::error("E0112", format!("this looks like {}", format.name))
                    .at(
                        Span::new(file, at, at + word.len()),
                        "here a file is YAML with `listeners`, `routes` and `clusters`",
                    )
                    .help(format.help);
                if !has_directives {
                    return Some(problem);
                }
                return Some(pasted::with_lines(
                    problem,
                    directives(Span::new(file, 0, 0), text, format.name.ends_with("nginx"))
                        .iter()
                        .map(Directive::line),
                ));
            }
            start += line.len();
        }
    }
    None
}

/// One error for all directives in a file that is YAML otherwise. The parser would blame the indentation of the first.
fn pasted_lines(file: FileId, text: &str, errors: &[&Diagnostic]) -> Option<Diagnostic> {
    let found = directives(Span::new(file, 0, 0), text, false);
    let first = found.iter().find(|directive| directive.is_unmistakable())?;
    // A line of a long YAML value can look like a directive, and must not hide an unrelated error.
    let may_be_caused = |error: &&Diagnostic| {
        matches!(
            error.code,
            "E0101" | "E0102" | "E0103" | "E0104" | "E0110" | "E0207"
        ) || error.span().contains(first.span)
    };
    errors.iter().find(|error| may_be_caused(error))?;
    let problem = Diagnostic::error("E0101", "the file has lines in the syntax of nginx or HAProxy")
        .at(
            first.span,
            "this is not YAML, and neither are the other marked lines",
        )
        .help(MIGRATING);
    Some(pasted::with_lines(problem, found.iter().map(Directive::line)))
}

/// W0648: directives that YAML has joined to the value above them, because they are indented further than its key. A restriction
/// among them makes it an error.
pub(crate) fn folded_lines(node: &Node, out: &mut Diagnostics) {
    match &node.kind {
        NodeKind::List(items) => items.iter().for_each(|item| folded_lines(item, out)),
        NodeKind::Map(entries) => entries.iter().for_each(|(_, value)| folded_lines(value, out)),
        NodeKind::Scalar(scalar) if scalar.style == Style::Plain => {
            let Some((first, rest)) = out.sources.slice(node.span).split_once('\n') else {
                return;
            };
            let start = first.len() + 1;
            let found = directives(node.span.part(start, start), rest, false);
            let Some(evident) = found.iter().find(|directive| directive.is_no_prose()) else {
                return;
            };
            let warning = Diagnostic::warning(
                "W0648",
                "lines of nginx or HAProxy are read as part of a value, so they have no effect",
            )
            .at(evident.span, "YAML joins this line to the value above it")
            .help("replace the lines with our settings; if they are meant as text, put the value in quotes");
            let mut warning = pasted::with_lines(warning, found.iter().map(Directive::line));
            warning.folded_into = Some(node.span);
            if found.iter().any(Directive::restricts) {
                (warning.severity, warning.code) = (Severity::Error, "E0637");
            }
            out.push(warning);
        }
        _ => {}
    }
}

/// One error for folded directives that have made their value invalid. The value's own error would quote their arguments.
fn spoilt_value(found: &Diagnostics) -> Option<Diagnostic> {
    let mut problem = (found.iter())
        .find(|problem| {
            let is_within =
                |value: Span, other: &Diagnostic| value.contains(other.span()) && other.folded_into.is_none();
            (problem.folded_into).is_some_and(|value| {
                found
                    .iter()
                    .any(|other| other.is_error() && is_within(value, other))
            })
        })?
        .clone();
    (problem.severity, problem.code) = (Severity::Error, "E0101");
    Some(problem)
}

/// First words of lines that only HAProxy has. Those of nginx are known by their last character.
const OF_HAPROXY: &str = "acl backend balance bind default_backend frontend http-check http-request \
    http-response option stats tcp-request use_backend";

/// A directive in the syntax of nginx or HAProxy.
struct Directive<'a> {
    /// Position of the name.
    span: Span,
    name: &'a str,
    arguments: &'a str,
    /// The `;` or `{` that ends it.
    end: Option<char>,
}

impl Directive<'_> {
    fn line(&self) -> pasted::Line {
        pasted::explain(self.span, self.name, self.arguments, self.end == Some('{'))
    }

    /// True for a directive that keeps requests out.
    fn restricts(&self) -> bool {
        let first = self.arguments.split(' ').next().unwrap_or("");
        match self.name {
            "deny" | "internal" | "limit_except" | "limit_req" | "limit_conn" => true,
            "auth_basic" | "auth_request" | "auth_jwt" | "ssl_verify_client" => first != "off",
            "return" => first.starts_with('4'),
            "http-request" | "tcp-request" | "stats" => (self.arguments.split(' ').take(2))
                .any(|word| matches!(word, "deny" | "reject" | "auth" | "tarpit" | "silent-drop")),
            _ => false,
        }
    }

    /// False for a line that may be YAML with a mistake, such as `timeout 5s`.
    fn is_unmistakable(&self) -> bool {
        let is_server = self.name == "server" && self.arguments.contains(':');
        let is_of_haproxy = is_server || OF_HAPROXY.split(' ').any(|word| word == self.name);
        is_of_haproxy && !self.arguments.is_empty() || self.end.is_some() && pasted::is_known(self.name)
    }

    /// False for a line that may continue a sentence, such as `backend of the shop`.
    fn is_no_prose(&self) -> bool {
        let first = self.arguments.split(' ').next().unwrap_or("");
        match self.name {
            "allow" | "deny" if self.end.is_none() => {
                self.arguments == "all" || first.starts_with(|c: char| c.is_ascii_digit())
            }
            "stats" => first == "auth",
            name if name.contains(char::is_uppercase) => false,
            name if self.end.is_some() => pasted::is_known(name) || name.contains('_') && !first.is_empty(),
            name => self.is_unmistakable() && (name == "acl" || name.contains(['-', '_'])),
        }
    }
}

/// The directives in the lines of a text that are not YAML. The text begins at `origin`.
///
/// In a whole file of nginx, a directive continues until its `;` or `{`, so that no argument is shown as a name.
fn directives(origin: Span, text: &str, is_nginx: bool) -> Vec<Directive<'_>> {
    let has_semicolons = text.lines().any(|line| line.trim_end().ends_with(';'));
    let mut found: Vec<Directive<'_>> = Vec::new();
    let (mut is_unfinished, mut quote) = (false, None);
    // Lines that are indented further than this continue a text of YAML, or a directive of nginx.
    let mut continued = None;
    // The entries of a block such as `map` are data.
    let mut is_data = false;
    let mut next = 0;
    for line in text.split_inclusive('\n') {
        let start = next;
        next += line.len();
        let indent = line.len() - line.trim_start().len();
        if line.trim().is_empty() || continued.is_some_and(|outer| indent > outer) {
            continue;
        }
        continued = None;
        let code = line.trim_start_matches([' ', '\t', '-']);
        quote = quote.filter(|_| is_unfinished);
        let pieces = statements(code, &mut quote);
        let is_item = line.trim_start().starts_with('-') && pieces.iter().all(|(_, _, end)| end.is_none());
        if !is_unfinished && (is_yaml(code) || is_item) {
            let last = pieces
                .last()
                .and_then(|(_, text, _)| text.split_whitespace().last());
            continued = last.filter(|word| word.starts_with(['|', '>'])).map(|_| indent);
            continue;
        }
        for (offset, statement, end) in pieces {
            let words = statement.trim();
            let length = words.find([' ', '\t', '(']).unwrap_or(words.len());
            let (name, arguments) = words.split_at(length);
            let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
            if is_unfinished && let Some(last) = found.last_mut() {
                last.end = end;
                is_unfinished = end.is_none();
            } else if is_name && !is_data {
                let at =
                    start + line.len() - code.len() + offset + statement.len() - statement.trim_start().len();
                found.push(Directive {
                    span: origin.part(at, at + length),
                    name,
                    arguments: arguments.trim(),
                    end,
                });
                is_unfinished = is_nginx && end.is_none();
                continued =
                    (!is_nginx && has_semicolons && end.is_none() && name.contains('_')).then_some(indent);
            }
            match end {
                Some('{') => {
                    is_data = found.last().is_some_and(|last| {
                        matches!(last.name, "map" | "geo" | "types" | "split_clients")
                            || last.name.ends_with("_lua_block")
                    });
                }
                Some('}') => is_data = false,
                _ => {}
            }
        }
    }
    found
}

/// True if a line begins with a key or a bracket. A key may have several words, as `backend app:` does.
fn is_yaml(line: &str) -> bool {
    let code = line.split(" #").next().unwrap_or("").trim_end();
    let key = code
        .split_once(": ")
        .map(|(key, _)| key)
        .or(code.strip_suffix(':'));
    code.starts_with(['{', '[', '"']) || key.is_some_and(|key| !key.contains(['"', '\'', ';', '#']))
}

/// The statements of a line without its comment, each with its offset and the `;`, `{` or `}` that ends it.
///
/// `quote` is the quotation mark that is open, before and after the line.
fn statements<'a>(line: &'a str, quote: &mut Option<char>) -> Vec<(usize, &'a str, Option<char>)> {
    // In HAProxy, braces enclose a condition within a line.
    let has_blocks = line.contains(';') || !(line.contains(" if ") || line.contains(" unless "));
    let (mut found, mut start) = (Vec::new(), 0);
    let mut length = line.len();
    for (at, c) in line.char_indices() {
        let begins_word = at == start || line[..at].ends_with([' ', '\t']);
        let ends_line = || line[at + 1..].trim().is_empty();
        match c {
            _ if quote.is_some() => *quote = quote.filter(|open| *open != c || line[..at].ends_with('\\')),
            '"' | '\'' if begins_word => *quote = Some(c),
            '#' if begins_word => {
                length = at;
                break;
            }
            ';' | '{' | '}' if has_blocks && (c == ';' || begins_word || c == '{' && ends_line()) => {
                found.push((start, &line[start..at], Some(c)));
                start = at + 1;
            }
            _ => {}
        }
    }
    if !line[start..length].trim().is_empty() {
        found.push((start, &line[start..length], None));
    }
    found
}
