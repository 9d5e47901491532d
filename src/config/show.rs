//! Output of the effective configuration with all defaults, as YAML that can be read again with the same result.
//!
//! Each value can have its origin as a comment: `file:line`, `profile` or `default`. Secrets are masked, so the output is
//! readable as a configuration, but has other secrets.

use std::fmt::Write as _;

use super::Document;
use super::diagnostic::{SourceFiles, Span};
use super::route::Route;
use super::table::{Lower as _, ShownValue};
use super::transaction::FORWARDING_KEYS;

/// The configuration as YAML.
///
/// # Errors
/// `only` does not name a part of the configuration. The message lists the names that exist at that place.
pub fn yaml(document: &Document, only: Option<&str>, origin: bool) -> Result<String, String> {
    if only.is_none() {
        return Ok(in_pieces(document, origin));
    }
    let mut shown = whole(document, usize::MAX);
    for part in only.unwrap_or("").split('.').filter(|part| !part.is_empty()) {
        shown = step(shown, part)?;
    }
    let mut writer = Writer {
        sources: &document.diagnostics.sources,
        origin,
        out: String::new(),
    };
    match &shown {
        ShownValue::Map(rows) => writer.map(rows, 0),
        ShownValue::List(items) => writer.list(items, 0),
        single => {
            let text = scalar(single);
            let _infallible = writeln!(writer.out, "{text}");
        }
    }
    Ok(writer.out)
}

/// Writes routes and clusters one by one, because the tree of all values takes many times the memory of their text.
fn in_pieces(document: &Document, origin: bool) -> String {
    let mut writer = Writer {
        sources: &document.diagnostics.sources,
        origin,
        out: String::new(),
    };
    let ShownValue::Map(rows) = whole(document, 1) else {
        return writer.out;
    };
    for (key, first, span) in rows {
        writer.entry(&key, &first, span, 0);
        if key == "routes" {
            for (route, policy) in document
                .config
                .routes
                .iter()
                .zip(&document.effective.policies)
                .skip(1)
            {
                let mut shown = Route {
                    policy: policy.clone(),
                    ..route.value.clone()
                }
                .show();
                leave_out_forwarding(&mut shown);
                writer.list(&[(shown, route.span)], 1);
            }
        } else if key == "clusters" {
            for (name, cluster) in document.effective.clusters.iter().skip(1) {
                writer.entry(&quoted(name), &cluster.show(), name.span, 1);
            }
        }
    }
    writer.out
}

/// The configuration with the settings in force in place of the written ones.
/// Only the first `most` routes and clusters are included.
fn whole(document: &Document, most: usize) -> ShownValue {
    let mut config = document.config.clone();
    config.routes.value.0.truncate(most);
    config.clusters.value.entries.truncate(most);
    for (route, policy) in config.routes.value.0.iter_mut().zip(&document.effective.policies) {
        route.value.policy = policy.clone();
    }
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
    // Only keys that still matter are shown: `include` and `defaults` are already part of the routes and clusters.
    rows.retain(|(key, value, _)| !matches!(key.as_str(), "include" | "defaults") && !is_empty(value));
    if let Some((_, ShownValue::List(routes), _)) = rows.iter_mut().find(|(key, ..)| key == "routes") {
        routes
            .iter_mut()
            .for_each(|(route, _)| leave_out_forwarding(route));
    }
    ShownValue::Map(rows)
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
        ShownValue::Text(_) | ShownValue::Verbatim(_) | ShownValue::Secret => false,
    }
}

fn step(shown: ShownValue, part: &str) -> Result<ShownValue, String> {
    match shown {
        ShownValue::Map(rows) => {
            let names: Vec<String> = rows.iter().map(|(key, ..)| key.clone()).collect();
            let found = rows.into_iter().find(|(key, ..)| key == part);
            found
                .map(|(_, value, _)| value)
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
            let index = items.iter().position(|(item, _)| named(item)).or_else(|| {
                let number = part
                    .strip_prefix("route-")
                    .unwrap_or(part)
                    .parse::<usize>()
                    .ok()?;
                number.checked_sub(1)
            });
            let found = index.and_then(|index| items.into_iter().nth(index));
            found
                .map(|(item, _)| item)
                .ok_or_else(|| format!("there is no `{part}` among {count} items"))
        }
        ShownValue::Text(_) | ShownValue::Verbatim(_) | ShownValue::Secret => {
            Err(format!("`{part}` is below a single value"))
        }
    }
}

struct Writer<'a> {
    sources: &'a SourceFiles,
    origin: bool,
    out: String,
}

impl Writer<'_> {
    fn map(&mut self, rows: &[(String, ShownValue, Span)], depth: usize) {
        for (key, value, span) in rows {
            self.entry(&quoted(key), value, *span, depth);
        }
    }

    fn entry(&mut self, key: &str, value: &ShownValue, span: Span, depth: usize) {
        let indent = "  ".repeat(depth);
        match value {
            ShownValue::Map(rows) if !rows.is_empty() => {
                let _infallible = writeln!(self.out, "{indent}{key}:");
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
            single => self.line(&format!("{indent}{key}: {}", scalar(single)), span),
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
                single => self.line(&format!("{indent}- {}", scalar(single)), *span),
            }
        }
    }

    fn line(&mut self, text: &str, span: Span) {
        self.out.push_str(text);
        if self.origin {
            let _infallible = write!(self.out, "  # {}", self.sources.origin(span));
        }
        self.out.push('\n');
    }
}

fn scalar(shown: &ShownValue) -> String {
    match shown {
        ShownValue::Text(text) => quoted(text),
        ShownValue::Verbatim(text) => text.clone(),
        ShownValue::Secret => "\"***\"".to_owned(),
        ShownValue::List(items) => {
            let items: Vec<String> = items.iter().map(|(item, _)| scalar(item)).collect();
            format!("[{}]", items.join(", "))
        }
        ShownValue::Map(_) => "{}".to_owned(),
    }
}

/// Quotes a text that would otherwise be read differently.
fn quoted(text: &str) -> String {
    let text = match text.contains('$') {
        true => text.replace("$$", "$$$$").replace("${", "$${"),
        false => text.to_owned(),
    };
    let plain = |c: char| c.is_alphanumeric() || "_-./%+:".contains(c);
    let is_plain = !text.is_empty()
        && text.chars().all(plain)
        && !text.starts_with(['-', ':', '%', '.', '+'])
        && !text.ends_with(':')
        && !matches!(
            text.as_str(),
            "null" | "~" | "Null" | "NULL" | "yes" | "no" | "on" | "y" | "n"
        );
    if is_plain {
        text
    } else {
        serde_json::Value::String(text).to_string()
    }
}
