//! Header edits: `remove`, then `set`, then `add`, in that order whatever the order in the file.
//!
//! So a field can be removed and set again, and added fields are never removed. Fields about framing, and those that belong to
//! one hop, cannot be edited, because only the proxy writes them. `host` is changed with `rewrite.host`, because it also affects
//! the upstream connection.

use bellwether_headers::spelling::fits;
use bellwether_headers::{AnyHeaders, Headers};
use http::header::{HeaderName, HeaderValue};

use super::escape::Syntax;
use super::request_field::{RequestField, RequestValues};
use super::template::{Template, TemplateField, TemplateValues, UnknownField};

/// Compiled edits of one direction of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderEdits {
    remove: Box<[HeaderName]>,
    set: Box<[(HeaderName, EditValue)]>,
    add: Box<[(HeaderName, EditValue)]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum EditValue {
    Fixed(HeaderValue),
    Filled(Template),
}

/// Reason why an edit is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// The name is not a field name.
    #[error("{0:?} is not a header name")]
    Name(String),
    /// The field is reserved for the proxy.
    #[error("{0} says how the message is framed or which connection carries it; only the proxy writes it")]
    Framing(HeaderName),
    /// The field is `host`.
    #[error("the host is changed with `rewrite: {{ host: ... }}`")]
    Host,
    /// The value has control characters.
    #[error("the value of {0} has characters that a header cannot have")]
    Value(HeaderName),
    /// A template has an unknown field.
    #[error(transparent)]
    Field(#[from] UnknownField),
}

impl HeaderEdits {
    /// Compiles edits from the configuration.
    ///
    /// # Errors
    /// The error of the first invalid edit.
    pub fn compile<N: AsRef<str>, V: AsRef<str>>(
        set: impl IntoIterator<Item = (N, V)>,
        add: impl IntoIterator<Item = (N, V)>,
        remove: impl IntoIterator<Item = N>,
    ) -> Result<Self, EditError> {
        Ok(Self {
            remove: remove
                .into_iter()
                .map(|name| editable(name.as_ref()))
                .collect::<Result<_, _>>()?,
            set: set
                .into_iter()
                .map(|(n, v)| one(n.as_ref(), v.as_ref()))
                .collect::<Result<_, _>>()?,
            add: add
                .into_iter()
                .map(|(n, v)| one(n.as_ref(), v.as_ref()))
                .collect::<Result<_, _>>()?,
        })
    }

    /// Edits with the effect of these, followed by `next`.
    #[must_use]
    pub fn then(&self, next: &Self) -> Self {
        let lasts = |(name, _): &&(HeaderName, EditValue)| next.replaced().all(|other| other != name);
        Self {
            remove: self.remove.iter().chain(&next.remove).cloned().collect(),
            set: self.set.iter().filter(lasts).chain(&next.set).cloned().collect(),
            add: self.add.iter().filter(lasts).chain(&next.add).cloned().collect(),
        }
    }

    /// True if there are no edits.
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty() && self.add.is_empty()
    }

    /// True if a value contains this template field, so that the edits must wait until it is known.
    pub fn uses(&self, field: TemplateField) -> bool {
        self.set
            .iter()
            .chain(&self.add)
            .any(|(_, value)| matches!(value, EditValue::Filled(template) if template.uses(field)))
    }

    /// Last fixed value that the edits give `Content-Type`.
    pub fn content_type(&self) -> Option<&str> {
        self.set
            .iter()
            .chain(&self.add)
            .rev()
            .find_map(|edit| match edit {
                (name, EditValue::Fixed(value)) if name == http::header::CONTENT_TYPE => value.to_str().ok(),
                _ => None,
            })
    }

    /// True if the edits add a value to this header.
    pub fn adds(&self, name: &HeaderName) -> bool {
        self.add.iter().any(|(own, _)| own == name)
    }

    /// Names of which the sender's values do not pass: those of `remove` and `set`.
    pub fn replaced(&self) -> impl Iterator<Item = &HeaderName> {
        self.remove.iter().chain(self.set.iter().map(|(name, _)| name))
    }

    /// Removes headers that the recipient could take for a replaced one, and those that fit a pattern. To be called before
    /// the proxy adds its own, which `remove: x_user` and `remove: x-*` are not meant for.
    pub fn remove_other_spellings(&self, headers: &mut Headers) {
        self.replaced()
            .for_each(|name| headers.remove_other_spellings(name));
        for pattern in self.remove.iter().filter(|name| name.as_str().contains('*')) {
            headers.retain(|line| {
                !fits(pattern.as_ref(), line.name) || editable(&String::from_utf8_lossy(line.name)).is_err()
            });
        }
    }

    /// Fields that [`Self::apply`] needs.
    pub fn request_fields(&self) -> impl Iterator<Item = &RequestField> {
        let templates = self
            .set
            .iter()
            .chain(&self.add)
            .filter_map(|(_, value)| match value {
                EditValue::Filled(template) => Some(template),
                EditValue::Fixed(_) => None,
            });
        templates.flat_map(Template::request_fields)
    }

    /// Applies the edits.
    pub fn apply(&self, headers: &mut impl AnyHeaders, values: &TemplateValues<'_>, more: &RequestValues) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            match value.fill(values, more) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            }
        }
        for (name, value) in &self.add {
            if let Some(value) = value.fill(values, more) {
                headers.append(name, value);
            }
        }
    }
}

impl EditValue {
    /// None for a header about a certificate that is not there, which a service would take for a broken one.
    fn fill(&self, values: &TemplateValues<'_>, more: &RequestValues) -> Option<HeaderValue> {
        let is_missing = |field: &RequestField| field.is_of_certificate() && more.get(field).is_empty();
        match self {
            Self::Fixed(value) => Some(value.clone()),
            Self::Filled(template) if template.request_fields().any(is_missing) => None,
            Self::Filled(template) => Some(header_value(&template.render_with(values, more, &[]))),
        }
    }
}

/// Converts text to a field value. Characters that no field may contain (a control character in a certificate's name) become `?`,
/// and blanks at both ends, which an empty template field may leave, are removed (RFC 9110 section 5.5).
pub(super) fn header_value(text: &str) -> HeaderValue {
    let text = text.trim_matches([' ', '\t']);
    HeaderValue::from_str(text).unwrap_or_else(|_has_control_characters| {
        let cleaned: Vec<u8> = text
            .bytes()
            .map(|byte| {
                if byte < b' ' && byte != b'\t' || byte == 0x7f {
                    b'?'
                } else {
                    byte
                }
            })
            .collect();
        HeaderValue::from_bytes(&cleaned).unwrap_or(HeaderValue::from_static(""))
    })
}

fn one(name: &str, text: &str) -> Result<(HeaderName, EditValue), EditError> {
    let name = editable(name)?;
    let template = Template::for_route(text)?.in_syntax(Syntax::of_header(&name));
    let text = template.as_literal().unwrap_or(text);
    // The text between the template fields must be valid too.
    let Ok(fixed) = HeaderValue::from_str(text.trim_matches([' ', '\t'])) else {
        return Err(EditError::Value(name));
    };
    let value = if template.as_literal().is_some() {
        EditValue::Fixed(fixed)
    } else {
        EditValue::Filled(template)
    };
    Ok((name, value))
}

fn editable(written: &str) -> Result<HeaderName, EditError> {
    let Ok(name) = HeaderName::from_bytes(written.as_bytes()) else {
        return Err(EditError::Name(written.to_owned()));
    };
    match name.as_str() {
        "host" => Err(EditError::Host),
        "connection" | "content-length" | "expect" | "http2-settings" | "keep-alive" | "proxy-connection"
        | "te" | "trailer" | "transfer-encoding" | "upgrade" => Err(EditError::Framing(name)),
        _ => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use super::super::template::tests::values;
    use super::*;

    #[test]
    fn removals_come_first_and_additions_last() {
        let edits = HeaderEdits::compile(
            [("X-Request-Id", "{request_id}"), ("x-fixed", "1")],
            [("x-added", "{cluster}/{endpoint}"), ("x-gone", "new")],
            ["x-gone", "x-debug"],
        )
        .unwrap();
        let mut headers = bellwether_headers::Headers::new();
        for (name, value) in [
            ("x-gone", "old"),
            ("x-debug", "1"),
            ("x-added", "0"),
            ("x-fixed", "0"),
            ("x-fixed", "00"),
        ] {
            headers.append(
                http::HeaderName::from_static(name),
                HeaderValue::from_static(value),
            );
        }
        edits.apply(&mut headers, &values(), RequestValues::none());
        assert_eq!(headers.to_map()["x-request-id"], "01J9Z3");
        assert_eq!(headers.get_all("x-fixed").collect::<Vec<_>>(), ["1"]);
        assert_eq!(
            headers.get_all("x-added").collect::<Vec<_>>(),
            ["0", "ledger/10.0.0.11:8080"]
        );
        assert_eq!(headers.get_all("x-gone").collect::<Vec<_>>(), ["new"]);
        assert!(!headers.contains_key("x-debug"));
        assert!(edits.uses(TemplateField::Endpoint) && !edits.uses(TemplateField::Host) && !edits.is_empty());
    }

    #[test]
    fn what_only_the_proxy_writes_cannot_be_edited() {
        let set = |name: &'static str, value| HeaderEdits::compile([(name, value)], [], []).unwrap_err();
        assert!(matches!(set("Content-Length", "1"), EditError::Framing(_)));
        assert!(matches!(
            set("transfer-encoding", "chunked"),
            EditError::Framing(_)
        ));
        assert_eq!(set("Host", "x"), EditError::Host);
        assert_eq!(set("a b", "x"), EditError::Name("a b".into()));
        assert!(matches!(set("x", "a\r\nb: c"), EditError::Value(_)));
        assert!(matches!(set("x", "{nobody}"), EditError::Field(_)));
        assert_eq!(
            HeaderEdits::compile([], [("", "")], ["connection"]).unwrap_err(),
            EditError::Framing(http::header::CONNECTION)
        );
    }

    #[test]
    fn no_value_begins_or_ends_with_a_blank() {
        // RFC 9110 section 5.5: such blanks are not part of a value; RFC 9113 section 8.2.1: a peer resets the stream.
        let edits = HeaderEdits::compile(
            [("x-fixed", " 1\t"), ("x-where", "{cluster} {endpoint}")],
            [("x-peer", "\t{tls_peer}")],
            [],
        )
        .unwrap();
        let mut headers = bellwether_headers::Headers::new();
        edits.apply(
            &mut headers,
            &TemplateValues {
                endpoint: "",
                tls_peer: " CN=a ",
                ..values()
            },
            RequestValues::none(),
        );
        assert_eq!(headers.to_map()["x-fixed"], "1");
        assert_eq!(headers.to_map()["x-where"], "ledger");
        assert_eq!(headers.to_map()["x-peer"], "CN=a");
    }

    #[test]
    fn a_value_from_outside_cannot_start_a_new_line() {
        let edits = HeaderEdits::compile([("x-peer", "{tls_peer}")], [], []).unwrap();
        let mut headers = bellwether_headers::Headers::new();
        edits.apply(
            &mut headers,
            &TemplateValues {
                tls_peer: "CN=a\r\nevil: 1",
                ..values()
            },
            RequestValues::none(),
        );
        assert_eq!(headers.to_map()["x-peer"], "CN=a??evil: 1");
    }
}
