//! Output of the effective configuration with all defaults, as YAML that can be read again with the same result.
//!
//! What is not written has a mark as a comment, and other values can have their origin: `file:line`. A secret that `${…}` has filled in is
//! shown as it is written, any other as stars, so the output is readable as a configuration, but may have other secrets.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::hash::Hash;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use super::Document;
use super::diagnostic::{Diagnostics, FileId, Span};
use super::policy::Policy;
use super::route::Route;
use super::secrets::STARS;
use super::shown_defaults::{Checksum, FROM_POLICY, MASKED, STILL_MASKED};
use super::table::{Lower, Many, ShownValue, Sp};
use super::transaction::FORWARDING_KEYS;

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
        address_files: document.recording.address_file_names(),
        origin,
        anchors: HashMap::new(),
        is_whole: false,
        own: None,
        policy: None,
        still_masked: (document.diagnostics.sorted().iter())
            .filter(|found| found.code == STILL_MASKED)
            .map(|found| found.span())
            .collect(),
        paths: document.diagnostics.sources.noted.paths.iter().copied().collect(),
        out: String::new(),
    };
    let parts: Vec<&str> = only
        .unwrap_or("")
        .split('.')
        .filter(|part| !part.is_empty())
        .collect();
    let count = document.config.routes.len();
    let (mut shown, rest) = match &*parts {
        [] => {
            writer.is_whole = true;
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
    leave_out_page_status(&mut shown);
    shown
}

/// The configuration with the settings in force for the first `most` clusters. Its first route only marks the place of all.
fn outline(document: &Document, most: usize) -> ShownValue {
    let mut config = document.config.clone();
    config.routes.value.0.truncate(1);
    config.clusters.value.entries.truncate(most);
    for (entry, (_, cluster)) in config
        .clusters
        .value
        .entries
        .iter_mut()
        .zip(&document.effective.clusters)
    {
        entry.value.value = cluster.clone();
    }
    config.runtime.value = document.effective.runtime.clone();
    let ShownValue::Map(mut rows) = config.show() else {
        return ShownValue::Map(Vec::new());
    };
    if let Some((_, ShownValue::Map(policies), _)) = rows.iter_mut().find(|(key, ..)| key == "policies") {
        policies
            .iter_mut()
            .for_each(|(_, policy, _)| leave_out_page_status(policy));
    }
    // `defaults` are part of the routes and clusters, but hold for those that the proxy adds too.
    if let Some((_, defaults, _)) = rows.iter_mut().find(|(key, ..)| key == "defaults") {
        keep_written(defaults);
    }
    rows.retain(|(key, value, _)| key != "include" && !is_empty(value));
    ShownValue::Map(rows)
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

/// Removes the default status from the page of a fallback, which keeps that of its error.
fn leave_out_page_status(policy: &mut ShownValue) {
    let page = ["fallback", "direct_response"]
        .into_iter()
        .try_fold(policy, |block, name| match block {
            ShownValue::Map(rows) => rows
                .iter_mut()
                .find(|(key, ..)| key == name)
                .map(|(_, value, _)| value),
            _ => None,
        });
    if let Some(ShownValue::Map(rows)) = page {
        rows.retain(|(key, _, span)| key != "status" || span.is_written());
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

/// Keys that a route or cluster has itself, with the positions of their values.
type OwnKeys = HashSet<(String, Span)>;

fn own_keys(own: &impl Lower) -> OwnKeys {
    fn note(shown: &ShownValue, keys: &mut OwnKeys) {
        match shown {
            ShownValue::Map(rows) => {
                for (key, value, span) in rows.iter().filter(|(.., span)| span.is_written()) {
                    keys.insert((key.clone(), *span));
                    note(value, keys);
                }
            }
            ShownValue::List(items) => items.iter().for_each(|(item, _)| note(item, keys)),
            _ => {}
        }
    }
    let mut keys = HashSet::new();
    note(&own.show(), &mut keys);
    keys
}

struct Writer<'a> {
    found: &'a Diagnostics,
    /// The file of addresses that is named at each position. The document has its whole path.
    address_files: HashMap<Span, String>,
    origin: bool,
    /// Values that were set aside, by their position.
    anchors: HashMap<Span, Anchor>,
    /// False for a part, which lacks what its routes and clusters inherit from.
    is_whole: bool,
    /// Set while inherited keys are marked.
    own: Option<OwnKeys>,
    /// Name and keys of the policy of the route that is being written.
    policy: Option<(String, Rc<OwnKeys>)>,
    /// Positions of values that were read with the stars of an earlier output.
    still_masked: HashSet<Span>,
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
            match &*key {
                "routes" => {
                    self.out.push_str("routes:\n");
                    self.routes(document, 1);
                }
                "clusters" => {
                    self.out.push_str("clusters:\n");
                    self.clusters(document);
                }
                _ => self.entry(&key, &first, span, 0),
            }
        }
    }

    /// Notes which keys a route or cluster has itself, so that the others can be marked as inherited.
    fn begin_item(&mut self, own: &impl Lower) {
        self.own = self.is_whole.then(|| own_keys(own));
    }

    fn routes(&mut self, document: &Document, depth: usize) {
        let policies: HashMap<&str, Rc<OwnKeys>> = (document.config.policies.iter())
            .map(|(name, policy)| (name.as_str(), Rc::new(own_keys(&policy.value))))
            .collect();
        let all = (0..).map_while(|index| route(document, index));
        for (mut route, own) in all.zip(document.config.routes.iter()) {
            self.begin_item(&own.value);
            let name = own.policy_name.as_ref().map(|name| &name.value);
            self.policy = name.and_then(|name| Some((name.clone(), policies.get(name.as_str())?.clone())));
            self.set_long_values_aside(&mut route.policy);
            self.list(&[(show_route(&route), Span::DEFAULT)], depth);
        }
        (self.own, self.policy) = (None, None);
    }

    fn clusters(&mut self, document: &Document) {
        for ((name, cluster), (_, own)) in document
            .effective
            .clusters
            .iter()
            .zip(document.config.clusters.iter())
        {
            let _infallible = writeln!(self.out, "  {}:", quoted(name));
            self.begin_item(&own.value);
            if let ShownValue::Map(rows) = cluster.show() {
                self.map(&rows, 2);
            }
        }
        self.own = None;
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
                self.value_line(&format!("{start} &{name}"), &single, span);
            }
        }
        true
    }

    fn map(&mut self, rows: &[(String, ShownValue, Span)], depth: usize) {
        for (key, value, span) in rows {
            self.entry(key, value, *span, depth);
        }
    }

    fn entry(&mut self, key: &str, value: &ShownValue, span: Span, depth: usize) {
        // A block in its short form has the position of its only value.
        if !matches!(value, ShownValue::Map(_)) && self.anchored(&quoted(key), span, depth) {
            return;
        }
        let is_inherited = span.is_written()
            && (self.own.as_ref()).is_some_and(|own| !own.contains(&(key.to_owned(), span)));
        let mark = match is_inherited || !span.is_written() {
            true => self.mark(key, value, span, is_inherited),
            false => String::new(),
        };
        let start = format!("{}{}:", "  ".repeat(depth), quoted(key));
        // The mark of an inherited block covers its keys, and shares are never inherited.
        let own = self.own.take_if(|_| is_inherited || key == SHARES);
        match value {
            ShownValue::Map(rows) if !rows.is_empty() => {
                self.out.extend([&*start, &*mark, "\n"]);
                if key == SHARES {
                    let mut shares = rows.clone();
                    shorten_shares(&mut shares);
                    self.map(&shares, depth + 1);
                } else {
                    self.map(rows, depth + 1);
                }
            }
            ShownValue::List(items)
                if items
                    .iter()
                    .any(|(item, _)| matches!(item, ShownValue::Map(_) | ShownValue::List(_))) =>
            {
                self.out.extend([&*start, &*mark, "\n"]);
                self.list(items, depth + 1);
            }
            single if mark.is_empty() => self.value_line(&start, single, span),
            single => {
                let _infallible = writeln!(self.out, "{start} {}{mark}", self.scalar(single, span));
            }
        }
        self.own = own.or(self.own.take());
    }

    /// The comment for a key that is not written here.
    fn mark(&self, key: &str, value: &ShownValue, span: Span, is_inherited: bool) -> String {
        let inherited = || match &self.policy {
            Some((name, keys)) if keys.contains(&(key.to_owned(), span)) => format!("{FROM_POLICY}{name}"),
            _ => "inherited".to_owned(),
        };
        let origin = match (is_inherited, self.origin) {
            (true, true) => format!("{}, {}", self.found.sources.origin(span), inherited()),
            (true, false) => inherited(),
            (false, _) => self.found.sources.origin(span),
        };
        self.checksum(value, span).with_key(key, true).comment(&origin)
    }

    fn checksum(&self, shown: &ShownValue, span: Span) -> Checksum {
        match shown {
            ShownValue::List(items) => {
                Checksum::of_parts(items.iter().map(|(item, span)| self.checksum(item, *span)))
            }
            ShownValue::Map(rows) => Checksum::of_parts(
                rows.iter()
                    .map(|(key, value, span)| self.checksum(value, *span).with_key(key, !span.is_written())),
            ),
            single => {
                let text = self.scalar(single, span);
                Checksum::of_text(serde_json::from_str::<String>(&text).as_deref().unwrap_or(&text))
            }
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
                single => self.value_line(&format!("{indent}-"), single, *span),
            }
        }
    }

    fn value_line(&mut self, start: &str, value: &ShownValue, span: Span) {
        self.line(&format!("{start} {}", self.scalar(value, span)), span);
        if self.is_whole && self.is_masked(value, span) {
            self.out.pop();
            self.out.extend(["  ", MASKED, "\n"]);
        }
    }

    fn is_masked(&self, shown: &ShownValue, span: Span) -> bool {
        match shown {
            ShownValue::List(items) | ShownValue::Json(items) => {
                items.iter().any(|(item, span)| self.is_masked(item, *span))
            }
            ShownValue::Map(_) => false,
            ShownValue::Secret => true,
            ShownValue::Text(_) | ShownValue::Verbatim(_) => {
                self.still_masked.contains(&span)
                    || (self.found.secrets.shown(span)).is_some_and(|masked| masked.contains(STARS))
            }
        }
    }

    fn line(&mut self, text: &str, span: Span) {
        self.out.push_str(text);
        if self.origin {
            let _infallible = write!(self.out, "  # {}", self.found.sources.origin(span));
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
        if let (ShownValue::Text(_), Some(name)) = (shown, self.address_files.get(&span)) {
            return quoted(&format!("${{file:{}}}", self.seen_from_main(name, span)));
        }
        match (shown, self.found.secrets.shown(span)) {
            (ShownValue::List(items), _) => format!("[{}]", all(items).join(", ")),
            (ShownValue::Json(parts), _) => all(parts).concat(),
            (ShownValue::Map(_), _) => "{}".to_owned(),
            (ShownValue::Secret, _) => quoted(STARS),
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
