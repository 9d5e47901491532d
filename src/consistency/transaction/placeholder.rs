//! Placeholders in the requests of steps: `{transaction}`, `{request:/pointer}` and `{STEP:/pointer}`.

/// Source that stands for the body of the client's request.
pub const REQUEST: &str = "request";

/// Part of a text with placeholders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextPart<'a> {
    /// Literal text.
    Literal(&'a str),
    /// The ID of the transaction.
    Id,
    /// A value from a JSON body.
    Value {
        /// [`REQUEST`], or the name of the step whose response has the value.
        source: &'a str,
        /// JSON pointer (RFC 6901); empty for the whole body.
        pointer: &'a str,
    },
}

/// Splits a text into its parts; `{{` is a literal brace. None if another `{` does not begin a placeholder.
#[must_use]
pub fn parse(mut text: &str) -> Option<Vec<TextPart<'_>>> {
    let mut parts = Vec::new();
    while let Some((before, after)) = text.split_once('{') {
        parts.push(TextPart::Literal(before));
        if let Some(rest) = after.strip_prefix('{') {
            parts.push(TextPart::Literal("{"));
            text = rest;
            continue;
        }
        let (inner, rest) = after.split_once('}')?;
        parts.push(match inner.split_once(':') {
            None if inner == "transaction" => TextPart::Id,
            Some((source, pointer)) if is_name(source) && is_pointer(pointer) => {
                TextPart::Value { source, pointer }
            }
            _ => return None,
        });
        text = rest;
    }
    parts.push(TextPart::Literal(text));
    parts.retain(|part| *part != TextPart::Literal(""));
    Some(parts)
}

/// True if a step can have this name, which appears in placeholders and headers.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

fn is_pointer(pointer: &str) -> bool {
    (pointer.is_empty() || pointer.starts_with('/'))
        && pointer
            .split('~')
            .skip(1)
            .all(|rest| rest.starts_with(['0', '1']))
}

#[cfg(test)]
mod tests {
    use super::TextPart::{Id, Literal, Value};
    use super::*;

    #[test]
    fn a_text_is_split_at_its_placeholders() {
        let value = Value {
            source: "pay",
            pointer: "/a~1b/0",
        };
        assert_eq!(
            parse("/x/{transaction}{pay:/a~1b/0}{{y}").unwrap(),
            [Literal("/x/"), Id, value, Literal("{"), Literal("y}")]
        );
    }

    #[test]
    fn a_mistyped_placeholder_is_no_literal() {
        for text in [
            "{transacton}",
            "{request:id}",
            "{request:/id",
            "{:/id}",
            "{a:/~2}",
            "{}",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
