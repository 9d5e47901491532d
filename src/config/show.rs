//! Output of the effective configuration with all defaults, as YAML that can be read again with the same result.
//!
//! A default has a [mark](super::shown_defaults) as a comment, and other values can have their origin: `file:line`. A secret that `${…}` has filled in is
//! shown as it is written, any other as stars, so the output is readable as a configuration, but may have other secrets.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::hash::Hash;
use std::path::Path;
use std::sync::Arc;

use super::diagnostic::{Diagnostics, FileId, Span};
use super::policy::Policy;
use super::route::Route;
use super::shown_defaults::{INHERITED, MARK};
use super::table::{Lower, Many, ShownValue, Sp};
use super::transaction::FORWARDING_KEYS;
use super::{Config, Document, Effective};

/// Length in the file, in bytes, above which an inherited value is shown once, and then as an alias.
const LONG_VALUE: usize = 2048;
const SHARES: &str = "weighted_clusters";

/// The configuration as YAML.
///
/// # Errors
/// `only` does not name a part of the configuration. The message lists the names that exist at that place.
pub fn yaml(document: &Document, only: Option<&str>, origin: bool) -> Result<String, String> {
    let mut writer = Writer {
        found: &document.diagnostics,
        origin,
        anchors: HashMap::new(),
        inherited: HashSet::new(),
        paths: document.diagnostics.sources.noted.paths.iter().copied().collect(),
        out: String::new(),
    };
    let parts: Vec<&str> = only
        .unwrap_or("")
        .split('.')
        .filter(|part| !part.is_empty())
        .collect();
    writer.begin_section(parts.first().unwrap_or(&""), document);
    let count = document.config.routes.len();
    let (mut shown, rest) = match &*parts {
        [] => {
            writer.document(document);
            return Ok(writer.out);
        }
        ["routes"] if count > 0 => {
            writer.routes(document, 0);
            return Ok(writer.out);
        }
        ["routes", name, rest @ ..] if count > 0 => {
            let mut routes = document.config.routes.iter();
            let named = routes.position(|route| route.name.as_ref().is_some_and(|own| own.value == *name));
            let route = named
                .or_else(|| index(name))
                .and_then(|index| route(document, index));
            let route = route.ok_or_else(|| format!("there is no `{name}` among {count} items"))?;
            ((show_route(&route), Span::DEFAULT), rest)
        }
        all => ((outline(document, usize::MAX), Span::DEFAULT), all),
    };
    for part in rest {
        shown = step(shown.0, part)?;
    }
    match (&*parts, &mut shown) {
        (["routes", _, SHARES], (ShownValue::Map(shares), _)) => shorten_shares(shares),
        (["routes", _, SHARES, _], (share, span)) => shorten_share(share, span),
        _ => {}
    }
    match &shown {
        (ShownValue::Map(rows), _) => writer.map(rows, 0),
        (ShownValue::List(items), _) => writer.list(items, 0),
        (single, span) => writer.out = writer.scalar(single, *span) + "\n",
    }
    Ok(writer.out)
}

/// A route with the settings in force in place of the written ones.
fn route(document: &Document, index: usize) -> Option<Route> {
    Some(Route {
        policy: document.effective.policies.get(index)?.clone(),
        ..document.config.routes.get(index)?.value.clone()
    })
}

fn show_route(route: &Route) -> ShownValue {
    let mut shown = route.show();
    leave_out_forwarding(&mut shown);
    shown
}

/// The configuration with the settings in force for the first `most` clusters. Its first route only marks the place of all.
fn outline(document: &Document, most: usize) -> ShownValue {
    let mut config = document.config.clone();
    config.routes.value.0.truncate(1);
    config.clusters.value.entries.truncate(most);
    let effective = Effective {
        policies: Vec::new(),
        clusters: document.effective.clusters.iter().take(most).cloned().collect(),
        runtime: document.effective.runtime.clone(),
    };
    let ShownValue::Map(mut rows) = in_force(config, effective) else {
        return ShownValue::Map(Vec::new());
    };
    // `defaults` are part of the routes and clusters, but hold for those that the proxy adds too.
    if let Some((_, defaults, _)) = rows.iter_mut().find(|(key, ..)| key == "defaults") {
        keep_written(defaults);
    }
    rows.retain(|(key, value, _)| key != "include" && !is_empty(value));
    ShownValue::Map(rows)
}

/// All values of a configuration, with the settings in force for routes, clusters and the process.
pub(crate) fn in_force(mut config: Config, effective: Effective) -> ShownValue {
    for (route, policy) in config.routes.value.0.iter_mut().zip(effective.policies) {
        route.value.policy = policy;
    }
    for (entry, (_, cluster)) in config.clusters.value.entries.iter_mut().zip(effective.clusters) {
        entry.value.value = cluster;
    }
    config.runtime.value = effective.runtime;
    config.show()
}

fn keep_written(shown: &mut ShownValue) {
    if let ShownValue::Map(rows) = shown {
        rows.retain(|(.., span)| span.is_written());
        rows.iter_mut().for_each(|(_, value, _)| keep_written(value));
    }
}

fn shorten_shares(shares: &mut [(String, ShownValue, Span)]) {
    for (_, share, span) in shares {
        shorten_share(share, span);
    }
}

/// Shows a share that has only a weight as that number.
fn shorten_share(share: &mut ShownValue, span: &mut Span) {
    if let ShownValue::Map(rows) = share
        && let [(key, weight, at)] = &rows[..]
        && key == "weight"
    {
        (*share, *span) = (weight.clone(), *at);
    }
}

/// Removes the defaults that do not apply to a route with a transaction.
fn leave_out_forwarding(route: &mut ShownValue) {
    if let ShownValue::Map(rows) = route
        && rows.iter().any(|(key, ..)| key == "transaction")
    {
        rows.retain(|(key, ..)| !FORWARDING_KEYS.contains(&key.as_str()));
    }
}

fn is_empty(shown: &ShownValue) -> bool {
    match shown {
        ShownValue::Map(rows) => rows.is_empty(),
        ShownValue::List(items) => items.is_empty(),
        ShownValue::Text(_) | ShownValue::Verbatim(_) | ShownValue::Json(_) | ShownValue::Secret => false,
    }
}

/// Index of an item that is named by its number: `3` or `route-3`.
fn index(part: &str) -> Option<usize> {
    let number: usize = part.strip_prefix("route-").unwrap_or(part).parse().ok()?;
    number.checked_sub(1)
}

fn step(shown: ShownValue, part: &str) -> Result<(ShownValue, Span), String> {
    match shown {
        ShownValue::Map(rows) => {
            let names: Vec<String> = rows.iter().map(|(key, ..)| key.clone()).collect();
            let found = rows.into_iter().find(|(key, ..)| key == part);
            found
                .map(|(_, value, span)| (value, span))
                .ok_or_else(|| format!("there is no `{part}`; there are: {}", names.join(", ")))
        }
        ShownValue::List(items) => {
            let named = |item: &ShownValue| match item {
                ShownValue::Map(rows) => rows
                    .iter()
                    .any(|(key, value, _)| key == "name" && *value == ShownValue::Text(part.to_owned())),
                _ => false,
            };
            let count = items.len();
            let index = items
                .iter()
                .position(|(item, _)| named(item))
                .or_else(|| index(part));
            let found = index.and_then(|index| items.into_iter().nth(index));
            found.ok_or_else(|| format!("there is no `{part}` among {count} items"))
        }
        ShownValue::Text(_) | ShownValue::Verbatim(_) | ShownValue::Json(_) | ShownValue::Secret => {
            Err(format!("`{part}` is below a single value"))
        }
    }
}

struct Writer<'a> {
    found: &'a Diagnostics,
    origin: bool,
    /// Values that were set aside, by their position.
    anchors: HashMap<Span, Anchor>,
    /// Positions of the values of `defaults` and `policies`, while routes or clusters are written.
    inherited: HashSet<Span>,
    /// Positions of the names of files.
    paths: HashSet<Span>,
    out: String,
}

impl Writer<'_> {
    /// Writes routes and clusters one by one, because the tree of all values takes many times the memory of their text.
    fn document(&mut self, document: &Document) {
        let ShownValue::Map(rows) = outline(document, 1) else {
            return;
        };
        for (key, first, span) in rows {
            self.begin_section(&key, document);
            if key == "routes" {
                self.out.push_str("routes:\n");
                self.routes(document, 1);
                continue;
            }
            self.entry(&key, &first, span, 0);
            if key == "clusters" {
                for (name, cluster) in document.effective.clusters.iter().skip(1) {
                    self.entry(&quoted(name), &cluster.show(), name.span, 1);
                }
            }
        }
    }

    fn begin_section(&mut self, key: &str, document: &Document) {
        fn note(shown: &ShownValue, spans: &mut HashSet<Span>) {
            if let ShownValue::Map(rows) = shown {
                for (_, value, span) in rows.iter().filter(|(.., span)| span.is_written()) {
                    spans.insert(*span);
                    note(value, spans);
                }
            }
        }
        self.inherited.clear();
        if matches!(key, "routes" | "clusters") {
            note(&document.config.defaults.value.show(), &mut self.inherited);
            note(&document.config.policies.value.show(), &mut self.inherited);
        }
    }

    fn routes(&mut self, document: &Document, depth: usize) {
        for mut route in (0..).map_while(|index| route(document, index)) {
            self.set_long_values_aside(&mut route.policy);
            self.list(&[(show_route(&route), Span::DEFAULT)], depth);
        }
    }

    /// Empties the long values of a policy, so that they are not prepared again for each route. `entry` puts them back.
    fn set_long_values_aside(&mut self, policy: &mut Policy) {
        self.set_aside(&mut policy.allow.value.0, policy.allow.span);
        if let Some(cors) = policy.cors.value.as_mut().map(Arc::make_mut) {
            self.set_list_aside(Some(&mut cors.origins));
            self.set_list_aside(Some(&mut cors.methods));
            self.set_list_aside(cors.headers.as_mut());
            self.set_list_aside(Some(&mut cors.expose));
        }
        if let Some(compression) = policy.compression.value.as_mut().map(Arc::make_mut) {
            self.set_list_aside(compression.types.as_mut());
        }
        let operation = Arc::make_mut(&mut policy.operation.value);
        if let Some(grpc) = &mut operation.grpc {
            self.set_list_aside(Some(&mut grpc.value.read_methods));
            self.set_list_aside(Some(&mut grpc.value.idempotent_methods));
        }
        self.set_list_aside(
            operation
                .graphql
                .as_mut()
                .map(|rule| &mut rule.value.persisted_reads),
        );
        self.set_list_aside(
            operation
                .jsonrpc
                .as_mut()
                .map(|rule| &mut rule.value.read_methods),
        );
        self.set_list_aside(operation.json.as_mut().map(|rule| &mut rule.value.equals));
        if let Some(fallback) = policy.fallback.value.as_mut().map(Arc::make_mut)
            && let Some(page) = &mut fallback.direct_response
            && let Some(body) = &mut Arc::make_mut(&mut page.value).body
        {
            self.set_aside(&mut body.value, body.span);
        }
    }

    fn set_list_aside<T: Lower + Hash>(&mut self, list: Option<&mut Sp<Many<T>>>) {
        if let Some(list) = list {
            self.set_aside(&mut list.value, list.span);
        }
    }

    fn set_aside<T: Lower + Default>(&mut self, value: &mut T, span: Span) {
        if span.end() - span.start() > LONG_VALUE {
            let value = std::mem::take(value);
            self.anchors
                .entry(span)
                .or_insert_with(|| Anchor::Due(value.show()));
        }
    }

    /// Writes a value that was set aside, or its alias. False for any other value.
    fn anchored(&mut self, key: &str, span: Span, depth: usize) -> bool {
        let Some(anchor) = self.anchors.get_mut(&span) else {
            return false;
        };
        let name = match anchor {
            Anchor::Written(name) => name.clone(),
            Anchor::Due(_) => format!("{key}-{}-{}", span.file().map_or(0, |file| file.0), span.start()),
        };
        let start = format!("{}{key}:", "  ".repeat(depth));
        match std::mem::replace(anchor, Anchor::Written(name.clone())) {
            Anchor::Written(_) => self.line(&format!("{start} *{name}"), span),
            Anchor::Due(ShownValue::List(items)) if !items.is_empty() => {
                self.line(&format!("{start} &{name}"), span);
                self.list(&items, depth + 1);
            }
            Anchor::Due(single) => {
                self.line(&format!("{start} &{name} {}", self.scalar(&single, span)), span);
            }
        }
        true
    }

    fn map(&mut self, rows: &[(String, ShownValue, Span)], depth: usize) {
        for (key, value, span) in rows {
            self.entry(&quoted(key), value, *span, depth);
        }
    }

    fn entry(&mut self, key: &str, value: &ShownValue, span: Span, depth: usize) {
        // A block in its short form has the position of its only value.
        if !matches!(value, ShownValue::Map(_)) && self.anchored(key, span, depth) {
            return;
        }
        let indent = "  ".repeat(depth);
        match value {
            ShownValue::Map(rows) if key == SHARES && !rows.is_empty() => {
                let _infallible = writeln!(self.out, "{indent}{key}:");
                let mut shares = rows.clone();
                shorten_shares(&mut shares);
                self.map(&shares, depth + 1);
            }
            ShownValue::Map(rows) if !rows.is_empty() => {
                match span.is_written() && !self.inherited.contains(&span) {
                    true => self.out.extend([&*indent, key, ":\n"]),
                    false => self.line(&format!("{indent}{key}:"), span),
                }
                self.map(rows, depth + 1);
            }
            ShownValue::List(items)
                if items
                    .iter()
                    .any(|(item, _)| matches!(item, ShownValue::Map(_) | ShownValue::List(_))) =>
            {
                let _infallible = writeln!(self.out, "{indent}{key}:");
                self.list(items, depth + 1);
            }
            single => self.line(&format!("{indent}{key}: {}", self.scalar(single, span)), span),
        }
    }

    fn list(&mut self, items: &[(ShownValue, Span)], depth: usize) {
        let indent = "  ".repeat(depth);
        for (item, span) in items {
            match item {
                ShownValue::Map(rows) if !rows.is_empty() => {
                    // The first key is on the line of the dash.
                    let start = self.out.len();
                    self.map(rows, depth + 1);
                    let at = start + indent.len();
                    self.out.replace_range(at..at + 2, "- ");
                }
                single => self.line(&format!("{indent}- {}", self.scalar(single, *span)), *span),
            }
        }
    }

    fn line(&mut self, text: &str, span: Span) {
        self.out.push_str(text);
        let mark = if span.is_written() { "" } else { MARK };
        if self.origin || !span.is_written() {
            let _infallible = write!(self.out, "  # {}{mark}", self.found.sources.origin(span));
        }
        if self.inherited.contains(&span) {
            self.out.extend(["  ", INHERITED, MARK]);
        }
        self.out.push('\n');
    }

    /// A relative path starts at the folder of its file, and the output stands for the main file.
    fn seen_from_main(&self, path: &str, span: Span) -> String {
        let sources = &self.found.sources;
        let (own, main) = (
            sources.directory(span),
            sources.directory(Span::new(FileId::MAIN, 0, 0)),
        );
        let folder = own.strip_prefix(&main).map(Path::to_owned);
        let folder = folder
            .or_else(|_outside| std::path::absolute(&own))
            .unwrap_or(own);
        folder.join(path).display().to_string()
    }

    fn scalar(&self, shown: &ShownValue, span: Span) -> String {
        let all = |items: &[(ShownValue, Span)]| -> Vec<String> {
            items
                .iter()
                .map(|(item, span)| self.scalar(item, *span))
                .collect()
        };
        match (shown, self.found.secrets.shown(span)) {
            (ShownValue::List(items), _) => format!("[{}]", all(items).join(", ")),
            (ShownValue::Json(parts), _) => all(parts).concat(),
            (ShownValue::Map(_), _) => "{}".to_owned(),
            (ShownValue::Secret, _) => quoted("***"),
            (ShownValue::Text(text), _) if text.is_empty() => quoted(text),
            (ShownValue::Text(_) | ShownValue::Verbatim(_), Some(masked)) => quoted(masked),
            (ShownValue::Text(path), None) if self.paths.contains(&span) => {
                quoted(&escaped(&self.seen_from_main(path, span)))
            }
            (ShownValue::Text(text), None) => quoted(&escaped(text)),
            (ShownValue::Verbatim(text), None) => text.clone(),
        }
    }
}

/// A long value that routes share.
enum Anchor {
    Due(ShownValue),
    /// With its name.
    Written(String),
}

/// Doubles each dollar sign that would not be read as itself.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if c == '$' && (text[at + 1..].starts_with(['$', '{']) || text[..at].ends_with('$')) {
            out.push('$');
        }
        out.push(c);
    }
    out
}

/// Quotes a text that would otherwise be read differently.
fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "_-./%+:".contains(c);
    let is_plain = !text.is_empty()
        && text.chars().all(plain)
        && !text.starts_with(['-', ':', '%', '.', '+'])
        && !text.ends_with(':')
        && !matches!(
            text,
            "null" | "~" | "Null" | "NULL" | "yes" | "no" | "on" | "y" | "n"
        );
    if is_plain {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}
