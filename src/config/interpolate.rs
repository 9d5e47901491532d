//! `${NAME}`, `${NAME:-default}`, `${file:/path}` and `$$` inside values, and the mapping of positions in a value to
//! positions in the file.
//!
//! Values are filled in after parsing, so nothing from the environment can change the structure of the file.

use bellwether_core::text;

use super::diagnostic::{Diagnostic, Diagnostics, Span};
use super::secrets::SecretPart;
use super::table::Cx;
use super::yaml::{Node, NodeKind, Style};
use crate::Cause;
use crate::{Advice, advice};

/// Maximum size of a file that is named by `${file:…}`, in bytes.
const MAX_FILE: usize = 1 << 20;
/// Maximum size of all that is filled into a configuration, in bytes.
const MAX_FILLED: usize = 64 << 20;
/// Number of problems in one value after which its rest is not read.
const MAX_PROBLEMS: usize = 20;

/// Fills in a text, and also returns the parts that came from outside the file. Reports problems, and returns `None` if
/// there are any.
pub(crate) fn fill(
    text: &str,
    style: Style,
    span: Span,
    cx: &mut Cx<'_>,
) -> Option<(String, Vec<SecretPart>)> {
    let mut parts = Vec::new();
    if !text.contains('$') {
        return Some((text.to_owned(), parts));
    }
    let mut out = String::with_capacity(text.len());
    let mut problems = 0;
    let mut at = 0;
    while let Some(rest) = text
        .get(at..)
        .filter(|rest| !rest.is_empty() && problems < MAX_PROBLEMS)
    {
        let Some(dollar) = rest.find('$') else {
            out.push_str(rest);
            break;
        };
        out.push_str(rest.get(..dollar).unwrap_or(""));
        let start = at + dollar;
        let after = text.get(start + 1..).unwrap_or("");
        if after.starts_with('$') {
            out.push('$');
            at = start + 2;
        } else if let Some(inner) = after.strip_prefix('{') {
            let Some(close) = inner.find('}') else {
                let at = place(span, style, text, start, text.len(), cx.out);
                cx.out.push(
                    Diagnostic::error("E0310", "`${` is never closed").at(
                        at,
                        advice!("close it with `}}`, or write " Replace("$$") " for a dollar")
                            .because(Cause::Unclosed('}')),
                    ),
                );
                return None;
            };
            let end = start + 2 + close + 1;
            let inner = inner.get(..close).unwrap_or("");
            // Reported at the value that passed the limit.
            if cx.filled > MAX_FILLED {
                return None;
            }
            match value_of(inner, span, cx).and_then(|value| counted(value, cx)) {
                Ok(value) => {
                    if value.trim().is_empty() && !inner.contains(":-") {
                        *cx.out.sources.noted.blank_fills.entry(span).or_default() |= !out.is_empty();
                    }
                    out.push_str(&value);
                    let (name, default) = inner.split_once(":-").unwrap_or((inner, ""));
                    if value != default {
                        parts.push(SecretPart {
                            text: value,
                            stand_in: format!("${{{name}}}"),
                        });
                    }
                }
                Err((message, label)) => {
                    problems += 1;
                    let at = place(span, style, text, start, end, cx.out);
                    cx.out.push(Diagnostic::error("E0310", message).at(at, label));
                }
            }
            at = end;
        } else {
            out.push('$');
            at = start + 1;
        }
    }
    (problems == 0).then_some((out, parts))
}

fn counted(value: String, cx: &mut Cx<'_>) -> Result<String, (String, Advice)> {
    cx.filled += value.len();
    if cx.filled > MAX_FILLED {
        let message = format!("more than {} MiB are filled in", MAX_FILLED >> 20);
        return Err((message, "here the limit is passed".into()));
    }
    Ok(value)
}

/// Actual path of the file in a `${file:…}` at this position.
pub(crate) fn file_path(written: &str, span: Span, cx: &Cx<'_>) -> std::path::PathBuf {
    let shown = cx.out.sources.directory(span).join(written);
    if std::path::Path::new(written).is_absolute() {
        cx.reader.rooted(&shown)
    } else {
        shown
    }
}

fn value_of(inner: &str, span: Span, cx: &Cx<'_>) -> Result<String, (String, Advice)> {
    if let Some(written) = inner.strip_prefix("file:") {
        let path = file_path(written, span, cx);
        cx.reader.inputs.note_named(&path, &cx.path());
        return match cx.reader.bytes(&path, MAX_FILE + 1) {
            Ok(bytes) if bytes.len() > MAX_FILE => Err((
                format!("the file `{written}` is larger than {} MiB", MAX_FILE >> 20),
                "name a smaller file".into(),
            )),
            Ok(bytes) => match text::decode(&bytes) {
                // UTF-16 without a byte-order mark would otherwise become a wrong secret.
                Ok(text) if !text.contains('\0') => Ok(text::secret(&text).to_owned()),
                Ok(_) | Err(_) => Err((
                    format!("the file `{written}` is not text"),
                    "only UTF-8 text can be filled in".into(),
                )),
            },
            Err(why) => Err((format!("the file `{written}` cannot be read"), why)),
        };
    }
    let (name, default) = match inner.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (inner, None),
    };
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.is_empty() || !name.chars().all(is_name) || name.starts_with(|c: char| c.is_ascii_digit()) {
        let label =
            advice!("write ${{NAME}}, ${{NAME:-default}} or ${{file:/path}}; a dollar is " Sample("$$"));
        return Err((format!("`${{{inner}}}` names no variable"), label));
    }
    match (cx.reader.variable(name), default) {
        // Environment variables can come from files, including their line ends.
        (Some(value), _) if !(value.is_empty() && default.is_some()) => Ok(text::secret(&value).to_owned()),
        (_, Some(default)) => Ok(default.to_owned()),
        _ => {
            let example = if name.ends_with("HOST") || name.ends_with("ADDR") || name.ends_with("ADDRESS") {
                "127.0.0.1"
            } else if name.ends_with("PORT") {
                "8080"
            } else {
                "value"
            };
            Err((
                format!("environment variable `{name}` is not set"),
                advice!("set it, or give a default: " YamlSample("${{{name}:-{example}}}"))
                    .because(Cause::NoVariable),
            ))
        }
    }
}

/// Position in the file of the bytes `from..to` of a node's text.
///
/// The whole value if its text differs from the file, because something was filled in or it has several lines.
pub(crate) fn locate(node: &Node, text: &str, from: usize, to: usize, out: &Diagnostics) -> Span {
    match &node.kind {
        NodeKind::Scalar(scalar) if &*scalar.text == text => {
            place(node.span, scalar.style, text, from, to, out)
        }
        _ => node.span,
    }
}

fn place(span: Span, style: Style, text: &str, from: usize, to: usize, out: &Diagnostics) -> Span {
    let raw = out.sources.slice(span);
    if raw.contains('\n') {
        return span;
    }
    let Some(offsets) = offsets(raw, style, text) else {
        return span;
    };
    let last = offsets.last().copied().unwrap_or(0);
    let at = |index: usize| offsets.get(index).copied().unwrap_or(last);
    let (start, end) = (at(from), at(to));
    span.part(start, end.max(start + 1))
}

/// For each byte of `text` and for its end, the offset in `raw` from which it comes.
fn offsets(raw: &str, style: Style, text: &str) -> Option<Vec<usize>> {
    let mut offsets = Vec::with_capacity(text.len() + 1);
    match style {
        Style::Block => return None,
        Style::Plain => {
            if raw != text {
                return None;
            }
            offsets.extend(0..=text.len());
        }
        Style::Single | Style::Double => {
            let mut at = 1;
            for c in text.chars() {
                let rest = raw.get(at..)?;
                offsets.extend(std::iter::repeat_n(at, c.len_utf8()));
                at += if style == Style::Single && rest.starts_with("''") {
                    2
                } else if style == Style::Double && rest.starts_with('\\') {
                    match rest.as_bytes().get(1)? {
                        b'x' => 4,
                        b'u' => 6,
                        b'U' => 10,
                        _ => 2,
                    }
                } else {
                    rest.chars().next()?.len_utf8()
                };
            }
            offsets.push(at);
        }
    }
    Some(offsets)
}
