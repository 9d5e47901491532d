//! Encoding of a value for the spot of a template in which it stands.
//!
//! The text around a value is the operator's and is never changed. It tells, when the template is compiled, which syntax
//! surrounds the value. There may be two layers: in `<a href="/login?next={path}">` the value is encoded for a query, and the
//! result for HTML.
//!
//! Invariant: no value ends the part that it stands in, or begins another.

mod markup;
mod url;

use std::borrow::Cow;
use std::fmt::Write as _;

use http::{HeaderName, header};

use self::markup::{MarkupPlace, MarkupScanner};
use self::url::{EmbeddedUrl, UrlState, host_part};
use super::path::{escape, is_plain_byte};
use percent_encoding::percent_encode_byte;

/// Kind of text that a template makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// Text without structure, or a value that its writer escapes as a whole, as the access log does.
    Plain,
    /// A URL, or a path with query and fragment.
    Url,
    /// A host, with or without a port.
    Host,
    /// The value of a header.
    Header,
    /// The value of `Cookie` or `Set-Cookie`.
    Cookie,
    /// HTML.
    Markup,
    /// XML, including SVG and XHTML.
    Xml,
    /// JSON.
    Json,
    /// JavaScript or CSS.
    Script,
}

impl Syntax {
    /// Syntax of the value of a header.
    pub(crate) fn of_header(name: &HeaderName) -> Self {
        match *name {
            header::LOCATION | header::CONTENT_LOCATION | header::REFERER => Self::Url,
            header::COOKIE | header::SET_COOKIE => Self::Cookie,
            _ => Self::Header,
        }
    }

    /// Syntax of a body with this `Content-Type`.
    pub(crate) fn of_content(content_type: &str) -> Self {
        let media_type = content_type.split(';').next().unwrap_or_default();
        let media_type = media_type.trim().to_ascii_lowercase();
        match media_type.rsplit(['/', '+', '-']).next() {
            Some("html") => Self::Markup,
            Some("xml") => Self::Xml,
            Some("json" | "ndjson") => Self::Json,
            Some("javascript" | "ecmascript" | "css") => Self::Script,
            _ => Self::Plain,
        }
    }
}

/// Stand-in for a value in the text before another one.
const VALUE: u8 = 1;

/// A value and the text next to it, up to the neighbouring values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spot<'a> {
    pub(super) before: &'a str,
    pub(super) after: &'a str,
    /// The value is a path or a part of one: it is percent-encoded already, and its slashes are meant.
    pub(super) is_path: bool,
    /// The value begins with a slash.
    pub(super) is_absolute: bool,
}

/// Encoding of one value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ValueEncoding {
    url: Option<UrlPart>,
    outer: Option<Quoting>,
    is_path: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UrlPart {
    /// The end of a host, where a port may stand.
    Host,
    /// Labels of a host that goes on.
    Labels,
    /// The beginning of a relative URL, where a colon would make a scheme.
    FirstSegment {
        /// Without the value, the URL could begin with two slashes, which make a host.
        is_required: bool,
    },
    /// One segment of a path.
    Segment {
        /// As in the first segment.
        is_required: bool,
    },
    /// Segments of a path.
    Path {
        /// Only a slash may precede the value, so another would make a host.
        is_at_root: bool,
        /// Text follows in the same segment, which a semicolon would turn into a parameter.
        has_suffix: bool,
    },
    /// A path with its query, or a whole query.
    Target {
        /// As for a path.
        is_at_root: bool,
    },
    /// A name or value in a query or fragment.
    Query,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quoting {
    /// An element or parameter of a header, or the value of a cookie.
    Parameter,
    /// The name of a cookie.
    CookieName,
    /// A string of JSON, or a quoted string of a header.
    Quoted,
    Entities,
    /// A string of a script, which may itself stand in an element or attribute.
    Script,
    /// Harmless anywhere in a page: `_`, letters and digits. The leading `_` keeps it from being a known name or scheme.
    Inert,
}

/// Finds the encodings of a template's values, in one pass from the first to the last.
pub(super) struct SpotScanner {
    syntax: Syntax,
    url: UrlState,
    embedded_url: EmbeddedUrl,
    markup: MarkupScanner,
    /// False for a header that is only a value, such as `x-path: "{path}"`, which has no structure to change.
    has_parameters: bool,
    /// Quoting in a cookie, or in a quoted string of another header.
    field_quoting: Option<Quoting>,
}

impl SpotScanner {
    /// Begins a template that has these texts.
    pub(super) fn new(syntax: Syntax, mut texts: impl Iterator<Item = impl AsRef<str>>) -> Self {
        Self {
            syntax,
            url: UrlState::default(),
            embedded_url: EmbeddedUrl::default(),
            markup: MarkupScanner::new(syntax == Syntax::Xml),
            has_parameters: texts.any(|text| text.as_ref().contains([';', ',', '=', '<'])),
            field_quoting: (syntax == Syntax::Cookie).then_some(Quoting::CookieName),
        }
    }

    /// Encoding of the next value.
    pub(super) fn encoding(&mut self, spot: Spot<'_>) -> ValueEncoding {
        self.pass(spot.before);
        let embedded = self.embedded_url.part(spot);
        let (url, outer) = match self.syntax {
            Syntax::Plain => (None, None),
            Syntax::Url => (Some(self.url.part(spot)), None),
            Syntax::Host => (Some(host_part(spot.after)), None),
            Syntax::Header | Syntax::Cookie => (
                embedded,
                self.field_quoting
                    .or(self.has_parameters.then_some(Quoting::Parameter)),
            ),
            Syntax::Json => (embedded, Some(Quoting::Quoted)),
            Syntax::Script => (embedded, Some(Quoting::Script)),
            Syntax::Markup | Syntax::Xml => match self.markup.value(spot) {
                MarkupPlace::Text => (embedded, Some(Quoting::Entities)),
                MarkupPlace::Script => (embedded, Some(Quoting::Script)),
                MarkupPlace::Url(part) => (Some(part), Some(Quoting::Entities)),
                MarkupPlace::Unknown => (None, Some(Quoting::Inert)),
            },
        };
        if spot.is_absolute {
            self.pass("/");
        }
        self.pass(char::from(VALUE).encode_utf8(&mut [0]));
        ValueEncoding {
            url,
            outer,
            is_path: spot.is_path,
        }
    }

    fn pass(&mut self, text: &str) {
        self.url = text.bytes().fold(self.url, UrlState::after);
        let mut previous = None;
        for c in text.chars() {
            self.embedded_url = self.embedded_url.after(c);
            self.field_quoting = match (self.syntax, c) {
                (Syntax::Cookie, ';') => Some(Quoting::CookieName),
                (Syntax::Cookie, '=') => Some(Quoting::Parameter),
                (Syntax::Header, '"') if previous != Some('\\') => {
                    self.field_quoting.xor(Some(Quoting::Quoted))
                }
                _ => self.field_quoting,
            };
            previous = Some(c);
        }
    }
}

impl ValueEncoding {
    /// The encoding in the same spot for a path that may have a query.
    pub(super) const fn of_target(self) -> Self {
        match self.url {
            Some(UrlPart::Path { is_at_root, .. }) => Self {
                url: Some(UrlPart::Target { is_at_root }),
                ..self
            },
            // In a parameter its escapes are escaped again, so that `%26` does not come back as `&`.
            _ => Self {
                is_path: false,
                ..self
            },
        }
    }

    /// The encoding in the same spot for a query whose parameters stay apart.
    pub(super) fn of_whole_query(self) -> Self {
        Self {
            url: self.url.map(|_| UrlPart::Target { is_at_root: false }),
            is_path: true,
            ..self
        }
    }

    /// Appends the encoded value.
    pub(super) fn write(self, value: &str, out: &mut String) {
        let value = match self.url {
            Some(part) => part.encode(value, self.is_path, out.ends_with('/')),
            None => Cow::Borrowed(value),
        };
        match self.outer {
            Some(quoting) => quoting.write(&value, out),
            None => out.push_str(&value),
        }
    }
}

impl UrlPart {
    fn encode(self, value: &str, is_path: bool, follows_slash: bool) -> Cow<'_, str> {
        let value = match self {
            Self::Labels => split_port(value).0,
            // URL parsers resolve dot segments even if they are escaped.
            Self::FirstSegment { is_required } | Self::Segment { is_required }
                if matches!(value, "." | "..") || (is_required && value.is_empty()) =>
            {
                "_"
            }
            Self::Path { is_at_root: true, .. } | Self::Target { is_at_root: true } if follows_slash => {
                value.trim_start_matches('/')
            }
            _ => value,
        };
        let is_kept = |byte: u8| {
            byte.is_ascii_alphanumeric()
                || match self {
                    Self::FirstSegment { .. } => b"-._~".contains(&byte),
                    Self::Host | Self::Labels | Self::Segment { .. } => b"-._~:[]".contains(&byte),
                    Self::Path { has_suffix, .. } => is_plain_byte(byte) && !(has_suffix && byte == b';'),
                    Self::Target { .. } => is_plain_byte(byte) || b"?[]".contains(&byte),
                    Self::Query => b"-._~:/@,!$'()*".contains(&byte),
                }
        };
        if value.bytes().all(is_kept) {
            return Cow::Borrowed(value);
        }
        let mut out = String::with_capacity(value.len() + 16);
        for (at, byte) in value.bytes().enumerate() {
            if is_kept(byte) || (is_path && byte == b'%' && escape(&value.as_bytes()[at + 1..]).is_some()) {
                out.push(char::from(byte));
            } else {
                out.push_str(percent_encode_byte(byte));
            }
        }
        Cow::Owned(out)
    }
}

/// Splits a host into its name and its port.
pub(super) fn split_port(host: &str) -> (&str, Option<u16>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, port.parse().ok()),
        _ => (host, None),
    }
}

impl Quoting {
    fn write(self, value: &str, out: &mut String) {
        if self == Self::Inert && value.chars().next().is_none_or(|c| self.keeps(c)) {
            out.push('_');
        }
        for (at, c) in value.char_indices() {
            // With the text after it, this could end a comment or a CDATA section.
            let may_close =
                matches!(self, Self::Entities | Self::Script) && matches!(&value[at..], "-" | "!" | "]");
            if self.keeps(c) && !may_close {
                out.push(c);
                continue;
            }
            match (self, c) {
                (Self::Parameter | Self::CookieName, _) => {
                    for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                        out.push_str(percent_encode_byte(byte));
                    }
                }
                (Self::Inert, _) => out.push('_'),
                (Self::Quoted, '"' | '\\') => out.extend(['\\', c]),
                (Self::Quoted | Self::Script, _) => {
                    for unit in c.encode_utf16(&mut [0; 2]) {
                        let _infallible = write!(out, "\\u{unit:04x}");
                    }
                }
                (Self::Entities, '&') => out.push_str("&amp;"),
                (Self::Entities, '<') => out.push_str("&lt;"),
                (Self::Entities, '>') => out.push_str("&gt;"),
                (Self::Entities, '"') => out.push_str("&quot;"),
                // XML allows no control characters, not even as references.
                (Self::Entities, _) if c.is_control() => out.push(char::REPLACEMENT_CHARACTER),
                (Self::Entities, _) => {
                    let _infallible = write!(out, "&#{};", u32::from(c));
                }
            }
        }
    }

    fn keeps(self, c: char) -> bool {
        match self {
            Self::Parameter => c.is_ascii_graphic() && !"\",;\\<>".contains(c),
            Self::CookieName => c != '=' && Self::Parameter.keeps(c),
            Self::Quoted => !c.is_control() && !"\"\\".contains(c),
            // With blanks, `=` and back-quotes, for attributes without quotes.
            Self::Entities => !c.is_control() && !"&<>\"' =`".contains(c),
            Self::Script => c.is_ascii_alphanumeric() || "-._~:/@".contains(c),
            Self::Inert => c.is_ascii_alphanumeric(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::template::tests::values;
    use super::super::template::{Template, TemplateValues};
    use super::*;
    use bellwether_core::Prng;

    /// Reads the structure of a text: everything except the content of its values.
    type Reader = fn(&str) -> String;

    fn only(text: &str, signs: &str) -> String {
        text.chars().filter(|c| signs.contains(*c)).collect()
    }

    fn url(text: &str) -> String {
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let rest = rest.replace('\\', "/");
        let has_scheme = rest.split('/').next().is_some_and(|first| first.contains(':'));
        let host = rest.strip_prefix("https:").unwrap_or(&rest).strip_prefix("//");
        let host = host.map(|rest| only(rest.split('/').next().unwrap_or_default(), "@"));
        let has_dots = rest.split('/').any(|segment| segment == "..");
        let (query, fragment) = (only(query, "&=;"), only(fragment, "&=#"));
        format!("{has_scheme} {host:?} {has_dots} {query} {fragment}")
    }

    fn parameters(text: &str) -> String {
        let mut signs = String::new();
        let mut is_quoted = false;
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            match c {
                '\\' if is_quoted => drop(chars.next()),
                '"' => is_quoted = !is_quoted,
                ';' | ',' | '<' | '>' if !is_quoted => signs.push(c),
                _ => {}
            }
        }
        format!("{signs} {is_quoted}")
    }

    fn cookie(text: &str) -> String {
        let names = text.split(';').map(|pair| pair.split('=').next());
        format!("{:?}", names.collect::<Vec<_>>())
    }

    fn json(text: &str) -> String {
        let object = serde_json::from_str::<serde_json::Map<_, _>>(text).ok();
        format!(
            "{:?}",
            object.map(|object| object.keys().cloned().collect::<Vec<_>>())
        )
    }

    fn markup(text: &str) -> String {
        only(text, "<>\"'= \n\t")
    }

    /// Value of the first attribute in double quotes, as a browser decodes it.
    fn attribute(text: &str) -> String {
        let value = text.split('"').nth(1).unwrap_or_default();
        [("&#39;", "'"), ("&#61;", "="), ("&#32;", " "), ("&amp;", "&")]
            .iter()
            .fold(value.to_owned(), |value, (entity, plain)| {
                value.replace(entity, plain)
            })
    }

    fn script(text: &str) -> String {
        only(&text.replace("\\u", ""), "'\"`\\<\n$")
    }

    const CASES: [(Syntax, &str, Reader); 21] = [
        (Syntax::Markup, "<svg/onload=\"go('{path}')\">", |page| {
            script(&attribute(page))
        }),
        (
            Syntax::Markup,
            "<textarea><!--</textarea><p onclick=\"go('{path}')\">",
            |page| script(&attribute(page)),
        ),
        (Syntax::Markup, "<!--><p onclick=\"go('{path}')\">", |page| {
            script(&attribute(page))
        }),
        (Syntax::Markup, "<a {path} {tls_peer}><{tls_peer}>", |page| {
            only(page, "<>\"'=/ &:")
        }),
        (Syntax::Header, "0; url=/{path}", |refresh| url(&refresh[7..])),
        (Syntax::Url, "/login?next={path}&who={tls_peer}#top", url),
        (Syntax::Url, "/ui#{path}", url),
        (Syntax::Url, "/{path}", url),
        (Syntax::Url, "/users/{tls_peer}/home?a=1", url),
        (Syntax::Url, "https://{tls_peer}.example/?a=1", url),
        (Syntax::Host, "{tls_peer}.example", |host| only(host, "/@?# ")),
        (Syntax::Header, "inline; a={path}; b=\"{tls_peer}\"", parameters),
        (Syntax::Header, "</{tls_peer}>; rel=next", parameters),
        (Syntax::Cookie, "last={path}{tls_peer}; Secure", cookie),
        (Syntax::Json, r#"{"path":"{path}","who":"{tls_peer}"}"#, json),
        (
            Syntax::Markup,
            "<a title='{path}' id={path}>{tls_peer}</a>",
            markup,
        ),
        (Syntax::Markup, "<a href=\"/login?next={path}\">", |page| {
            url(&attribute(page))
        }),
        (Syntax::Markup, "<a href=\"/{path}\">", |page| {
            url(&attribute(page))
        }),
        (Syntax::Markup, "<a href=\"{tls_peer}/a\">", |page| {
            url(&attribute(page))
        }),
        (Syntax::Markup, "<a onclick=\"go('{path}')\">", |page| {
            script(&attribute(page))
        }),
        (
            Syntax::Markup,
            "<script>go('{path}', `{tls_peer}`)</script>",
            script,
        ),
    ];

    /// Number of generated values that change the structure of a template.
    fn changes(template: &Template, read: Reader) -> usize {
        const PIECES: [&str; 30] = [
            "a",
            "/",
            "..",
            "'",
            "\"",
            "<",
            ">",
            "&",
            "=",
            ";",
            ",",
            ":",
            "@",
            "?",
            "#",
            "\\",
            " ",
            "\n",
            "`",
            "${",
            "%",
            "%27",
            "%2F",
            "&#39;",
            "</script>",
            "\",\"b\":\"",
            "javascript:",
            "+",
            "\u{e9}",
            "\u{1f600}",
        ];
        let harmless = TemplateValues {
            path: "a",
            tls_peer: "a",
            ..values()
        };
        let expected = read(&template.render(&harmless));
        let mut rng = Prng::new(1);
        let mut changed = 0;
        for _ in 0..3_000 {
            let text: String = (0..=rng.below(4))
                .map(|_| PIECES[rng.below(30) as usize])
                .collect();
            let sent = format!("/{text}");
            let path = super::super::path::normalise(&sent).unwrap_or_default();
            let values = TemplateValues {
                path: &path,
                tls_peer: &text,
                ..values()
            };
            changed += usize::from(read(&template.render(&values)) != expected);
        }
        changed
    }

    #[test]
    fn no_value_changes_the_structure_of_what_it_is_put_into() {
        for (syntax, text, read) in CASES {
            let plain = Template::compile(text).unwrap();
            assert!(changes(&plain, read) > 0, "the control, without encoding: {text}");
            assert_eq!(changes(&plain.in_syntax(syntax), read), 0, "{text}");
        }
    }

    #[test]
    fn the_syntax_of_a_body_follows_its_type() {
        for (content_type, syntax) in [
            ("Text/HTML ; charset=utf-8", Syntax::Markup),
            ("image/svg+xml", Syntax::Xml),
            ("application/problem+json", Syntax::Json),
            ("application/x-javascript", Syntax::Script),
            ("text/plain; x=html", Syntax::Plain),
        ] {
            assert_eq!(Syntax::of_content(content_type), syntax, "{content_type}");
        }
    }
}
