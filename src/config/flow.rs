//! Small pieces of YAML for advice: read from a line of text, and written as text again.

use super::diagnostic::Diagnostics;
use super::yaml::{self, Key, Node, NodeKind, Style};

/// Length above which a collection is written over several lines.
const LINE: usize = 72;

/// Parses a piece of YAML. Its positions refer to no file of the configuration.
#[must_use]
pub fn parse(text: &str) -> Option<Node> {
    let mut out = Diagnostics::default();
    let file = out.sources.add("", None, text.to_owned());
    yaml::parse(file, &mut out).filter(|_| !out.has_errors())
}

impl Node {
    /// Text of a scalar, with or without quotes.
    #[must_use]
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.kind {
            NodeKind::Scalar(scalar) => Some(&scalar.text),
            _ => None,
        }
    }

    /// Entries of a map; none for other values.
    #[must_use]
    pub(crate) fn entries(&self) -> &[(Key, Self)] {
        match &self.kind {
            NodeKind::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Items of a list, or the value itself as the only item.
    #[must_use]
    pub(crate) fn items(&self) -> &[Self] {
        match &self.kind {
            NodeKind::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Value of a key of a map.
    #[must_use]
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        let found = self.entries().iter().find(|(key, _)| &*key.name == name);
        found.map(|(_, value)| value)
    }

    /// Words of a text or of a list of texts, as nginx separates them; none if there is a block among them.
    #[must_use]
    pub(crate) fn words(&self) -> Option<Vec<&str>> {
        let texts: Vec<&str> = self.items().iter().map(Self::text).collect::<Option<_>>()?;
        Some(
            texts
                .into_iter()
                .flat_map(|text| text.trim_end_matches(';').split_whitespace())
                .collect(),
        )
    }
}

/// A text as a scalar that is valid anywhere, with quotes only if it needs them.
#[must_use]
pub fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_alphanumeric() || "/._$^=".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(|c: char| c.is_control() || "{}[],#\"'".contains(c));
    if is_plain { text.to_owned() } else { quoted(text) }
}

fn quoted(text: &str) -> String {
    if text.contains(['\\', '"']) && !text.contains(char::is_control) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    serde_json::Value::from(text).to_string()
}

/// One text as a scalar, or several as a list.
#[must_use]
pub(crate) fn one_or_list(texts: &[&str]) -> String {
    let items: Vec<String> = texts.iter().map(|text| scalar(text)).collect();
    match items.as_slice() {
        [only] => only.clone(),
        _ => format!("[{}]", items.join(", ")),
    }
}

/// A value on one line.
#[must_use]
pub fn line(node: &Node) -> String {
    match &node.kind {
        NodeKind::Empty => String::new(),
        NodeKind::Scalar(text) if text.style == Style::Plain => scalar(&text.text),
        NodeKind::Scalar(text) => quoted(&text.text),
        NodeKind::List(items) => format!("[{}]", items.iter().map(line).collect::<Vec<_>>().join(", ")),
        NodeKind::Map(entries) if entries.is_empty() => "{}".to_owned(),
        NodeKind::Map(entries) => format!(
            "{{ {} }}",
            entries.iter().map(pair).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// An entry of a map on one line.
#[must_use]
pub(crate) fn pair((key, value): &(Key, Node)) -> String {
    format!("{}: {}", scalar(&key.name), line(value))
}

/// An entry of an indented block. The first line has no indentation, the last one no line break.
#[must_use]
pub(crate) fn indented(entry: &(Key, Node), column: usize) -> String {
    let (key, value) = entry;
    let short = pair(entry);
    // Sections at the top grow, so they are never written on one line.
    if column > 0 && column + short.len() <= LINE {
        return short;
    }
    let lines: Vec<String> = match &value.kind {
        NodeKind::Map(entries) => entries.iter().map(|entry| indented(entry, column + 2)).collect(),
        NodeKind::List(items) => items.iter().map(|value| item(value, column + 2)).collect(),
        NodeKind::Empty | NodeKind::Scalar(_) => Vec::new(),
    };
    if lines.is_empty() {
        return short;
    }
    let gap = new_line(column + 2);
    format!("{}:{gap}{}", scalar(&key.name), lines.join(&gap))
}

/// An item of an indented list, from its dash on.
#[must_use]
pub(crate) fn item(node: &Node, column: usize) -> String {
    let lines: Vec<String> = node
        .entries()
        .iter()
        .map(|entry| indented(entry, column + 2))
        .collect();
    match lines.is_empty() {
        true => format!("- {}", line(node)),
        false => format!("- {}", lines.join(&new_line(column + 2))),
    }
}

/// A line break and the indentation of the next line.
#[must_use]
pub(crate) fn new_line(column: usize) -> String {
    format!("\n{}", " ".repeat(column))
}
