//! Writing of YAML.
//!
//! Every text that reaches a configuration passes [`line()`], which doubles `$`: the proxy would otherwise fill in its own
//! variables and files for the author of a route.

use std::fmt::Write as _;

use aws_lc_rs::digest::SHA256;
use serde_json::{Map, Value};

/// A block of a configuration.
pub(crate) type Keys = Map<String, Value>;

/// The keys of an object made by `json!`.
pub(crate) fn keys(object: Value) -> Keys {
    match object {
        Value::Object(keys) => keys,
        _ => Keys::new(),
    }
}

/// Sets `outer.inner`.
pub(crate) fn set_within(keys: &mut Keys, outer: &str, inner: &str, value: impl Into<Value>) {
    let block = keys.entry(outer).or_insert_with(|| Keys::new().into());
    if let Value::Object(block) = block {
        block.insert(inner.to_owned(), value.into());
    }
}

/// A text for a key that takes templates, such that it has no field.
pub(crate) fn literal(text: &str) -> String {
    text.replace('{', "{lbrace}")
}

/// Keys of a configuration in one line, without the braces around them.
pub(crate) fn line(keys: &Keys) -> String {
    let mut out = String::new();
    pairs(keys, Dollars::Doubled, &mut out);
    out
}

/// One text of a configuration.
pub(crate) fn scalar(text: &str) -> String {
    let mut out = String::new();
    string(text, Dollars::Doubled, &mut out);
    out
}

/// A value in one line, with its variables: for a configuration that an operator has written as such.
pub(crate) fn to_flow(value: &Value) -> String {
    let mut out = String::new();
    flow(value, Dollars::Kept, &mut out);
    out
}

/// The line with a key and such a value.
pub(crate) fn entry(key: &str, value: &Value) -> String {
    format!("{}: {}\n", to_flow(&key.into()), to_flow(value))
}

/// A manifest or a status as indented YAML.
#[must_use]
pub fn to_yaml(value: &Value) -> String {
    let mut out = String::new();
    block(value, 0, &mut out);
    out
}

/// A hash for which nobody can find a second text. Tenants share names that are made of it.
pub(crate) fn digest(text: &str) -> u128 {
    let hash = aws_lc_rs::digest::digest(&SHA256, text.as_bytes());
    let bytes = hash.as_ref().iter().take(16);
    bytes.fold(0, |sum, byte| sum << 8 | u128::from(*byte))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dollars {
    Doubled,
    Kept,
}

/// Writes a value whose first line has been indented already.
fn block(value: &Value, indent: usize, out: &mut String) {
    let is_nested = |value: &Value| match value {
        Value::Object(keys) => !keys.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    };
    let margin = " ".repeat(indent);
    match value {
        Value::Object(keys) if is_nested(value) => {
            for (index, (key, value)) in keys.iter().enumerate() {
                out.push_str(if index > 0 { &margin } else { "" });
                string(key, Dollars::Kept, out);
                out.push(':');
                match is_nested(value) {
                    true => out.extend(["\n", &margin, "  "]),
                    false => out.push(' '),
                }
                block(value, indent + 2, out);
            }
        }
        Value::Array(items) if is_nested(value) => {
            for (index, item) in items.iter().enumerate() {
                out.extend([if index > 0 { &margin } else { "" }, "- "]);
                block(item, indent + 2, out);
            }
        }
        _ => {
            flow(value, Dollars::Kept, out);
            out.push('\n');
        }
    }
}

fn pairs(keys: &Keys, dollars: Dollars, out: &mut String) {
    for (index, (key, value)) in keys.iter().enumerate() {
        out.push_str(if index > 0 { ", " } else { "" });
        // The proxy fills nothing into keys.
        string(key, Dollars::Kept, out);
        out.push_str(": ");
        flow(value, dollars, out);
    }
}

fn flow(value: &Value, dollars: Dollars, out: &mut String) {
    match value {
        Value::String(text) => string(text, dollars, out),
        Value::Object(keys) if !keys.is_empty() => {
            out.push_str("{ ");
            pairs(keys, dollars, out);
            out.push_str(" }");
        }
        Value::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index > 0 { ", " } else { "" });
                flow(item, dollars, out);
            }
            out.push(']');
        }
        other => out.push_str(&other.to_string()),
    }
}

fn string(text: &str, dollars: Dollars, out: &mut String) {
    // Some version of YAML reads these as something else than text.
    const RESERVED: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        && !RESERVED.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_word {
        return out.push_str(text);
    }
    out.push('"');
    for c in text.chars() {
        match c {
            '$' if dollars == Dollars::Doubled => out.push_str("$$"),
            '"' | '\\' => out.extend(['\\', c]),
            ' '..='~' => out.push(c),
            _ => _ = write!(out, "\\U{:08x}", u32::from(c)),
        }
    }
    out.push('"');
}
