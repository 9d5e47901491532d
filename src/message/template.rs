//! Templates: text with fields such as `{client_ip}`, or with the captures of a rewrite, filled in for each request.
//!
//! A name in braces must be a field, or `{lbrace}` for the brace itself; any other brace is plain text, so that a
//! JSON body needs no escaping. The text is parsed once, when the configuration is compiled. Each value is encoded for the spot
//! in which it stands ([`super::escape`]).

use std::io::{Cursor, Write as _};
use std::net::IpAddr;

use super::escape::{Spot, SpotScanner, Syntax, ValueEncoding};
use super::request_field::{AllNames, RequestField, RequestValues};

/// Field of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TemplateField {
    /// `{client_ip}`: address of the client, after trusted proxies.
    ClientIp,
    /// `{host}`: authority of the request, including the port.
    Host,
    /// `{path}`: normalised path, without the query.
    Path,
    /// `{request_id}`: id of the request.
    RequestId,
    /// `{route}`: name of the route.
    Route,
    /// `{cluster}`: name of the cluster; empty before one is chosen.
    Cluster,
    /// `{endpoint}`: address of the endpoint; empty before one is chosen.
    Endpoint,
    /// `{tls_peer}`: identity in the client's certificate; empty without one.
    TlsPeer,
}

impl TemplateField {
    /// All fields, for messages and completion.
    pub(crate) const ALL: [Self; 8] = [
        Self::ClientIp,
        Self::Host,
        Self::Path,
        Self::RequestId,
        Self::Route,
        Self::Cluster,
        Self::Endpoint,
        Self::TlsPeer,
    ];

    /// Name between the braces.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ClientIp => "client_ip",
            Self::Host => "host",
            Self::Path => "path",
            Self::RequestId => "request_id",
            Self::Route => "route",
            Self::Cluster => "cluster",
            Self::Endpoint => "endpoint",
            Self::TlsPeer => "tls_peer",
        }
    }
}

/// Values of the fields for one request. Unknown values are empty.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the fields are those of `Field`")]
pub struct TemplateValues<'a> {
    pub client_ip: IpAddr,
    pub host: &'a str,
    pub path: &'a str,
    pub request_id: &'a str,
    pub route: &'a str,
    pub cluster: &'a str,
    pub endpoint: &'a str,
    pub tls_peer: &'a str,
}

/// Compiled template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template(Box<[TemplatePart]>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplatePart {
    Text(Box<str>),
    Value(ValueSource, ValueEncoding),
}

impl TemplatePart {
    fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            Self::Value(..) => "",
        }
    }
}

/// Origin of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ValueSource {
    Field(TemplateField),
    Request(RequestField),
    /// A group of the pattern that matched the path.
    Capture(usize),
}

impl ValueSource {
    const fn is_path(&self) -> bool {
        self.is_absolute() || matches!(self, Self::Capture(_))
    }

    const fn is_absolute(&self) -> bool {
        matches!(
            self,
            Self::Field(TemplateField::Path) | Self::Request(RequestField::Uri)
        )
    }
}

/// Collects the parts of a template.
#[derive(Default)]
pub(super) struct TemplateBuilder {
    parts: Vec<TemplatePart>,
    text: String,
}

impl TemplateBuilder {
    pub(super) fn text(&mut self, text: &str) {
        self.text.push_str(text);
    }

    pub(super) fn value(&mut self, source: ValueSource) {
        self.end_text();
        self.parts
            .push(TemplatePart::Value(source, ValueEncoding::default()));
    }

    /// Adds a text with fields, of which `further` may know more.
    pub(super) fn parse(
        &mut self,
        text: &str,
        further: fn(&str) -> Option<RequestField>,
    ) -> Result<(), UnknownField> {
        let mut rest = text;
        while let Some((before, inside)) = rest.split_once('{') {
            self.text(before);
            let (name, after) = inside.split_at(inside.find(['{', '}']).unwrap_or(inside.len()));
            let common = TemplateField::ALL.into_iter().find(|field| field.name() == name);
            let source = common
                .map(ValueSource::Field)
                .or_else(|| further(name).map(ValueSource::Request));
            let is_name = name.starts_with(|c: char| c.is_ascii_lowercase())
                && name
                    .chars()
                    .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            let Some(after) = after.strip_prefix('}').filter(|_| is_name || source.is_some()) else {
                self.text("{");
                rest = inside;
                continue;
            };
            match source {
                Some(source) => self.value(source),
                None if name == "lbrace" => self.text("{"),
                None => {
                    return Err(UnknownField {
                        name: name.to_owned(),
                    });
                }
            }
            rest = after;
        }
        self.text(rest);
        Ok(())
    }

    pub(super) fn finish(mut self) -> Template {
        self.end_text();
        Template(self.parts.into())
    }

    fn end_text(&mut self) {
        if !self.text.is_empty() {
            self.parts
                .push(TemplatePart::Text(std::mem::take(&mut self.text).into()));
        }
    }
}

/// Name in braces that is not a field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown template field {{{name}}}; there are {{client_ip}}, {{host}}, {{path}}, {{request_id}}, {{route}}, \
     {{cluster}}, {{endpoint}}, {{tls_peer}}, and {{lbrace}} for a brace that begins no field; routes also have {more}", more = AllNames
)]
pub struct UnknownField {
    /// Text between the braces.
    pub name: String,
}

impl Template {
    /// Compiles a template for plain text; see [`Template::in_syntax`].
    ///
    /// # Errors
    /// A name in braces (lower-case letters, digits and `_`) is not a field.
    pub(crate) fn compile(text: &str) -> Result<Self, UnknownField> {
        let mut builder = TemplateBuilder::default();
        builder.parse(text, |_| None)?;
        Ok(builder.finish())
    }

    /// Compiles a template that may also have [`RequestField`]s.
    pub(super) fn for_route(text: &str) -> Result<Self, UnknownField> {
        let mut builder = TemplateBuilder::default();
        builder.parse(text, RequestField::named)?;
        Ok(builder.finish())
    }

    pub(super) fn request_fields(&self) -> impl Iterator<Item = &RequestField> {
        self.0.iter().filter_map(|part| match part {
            TemplatePart::Value(ValueSource::Request(field), _) => Some(field),
            _ => None,
        })
    }

    /// Makes the template encode its values for their spots in this kind of text.
    #[must_use]
    pub(crate) fn in_syntax(mut self, syntax: Syntax) -> Self {
        let mut scanner = SpotScanner::new(syntax, self.0.iter().map(TemplatePart::text));
        for index in 0..self.0.len() {
            if let TemplatePart::Value(source, _) = &self.0[index] {
                let source = source.clone();
                let before = self.0[..index].last().map_or("", TemplatePart::text);
                let encoding = scanner.encoding(Spot {
                    before,
                    after: self.0.get(index + 1).map_or("", TemplatePart::text),
                    is_path: source.is_path(),
                    is_absolute: source.is_absolute(),
                });
                let encoding = match source {
                    ValueSource::Request(RequestField::Uri) => encoding.of_target(),
                    ValueSource::Request(RequestField::Query) if before.ends_with(['?', '&']) => {
                        encoding.of_whole_query()
                    }
                    _ => encoding,
                };
                self.0[index] = TemplatePart::Value(source, encoding);
            }
        }
        self
    }

    /// Text of a template without fields.
    pub(crate) fn as_literal(&self) -> Option<&str> {
        match &*self.0 {
            [] => Some(""),
            [TemplatePart::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// True if the template contains a field. One that is known only after an endpoint was chosen must be filled in late.
    pub(crate) fn uses(&self, field: TemplateField) -> bool {
        self.0.iter().any(
            |part| matches!(part, TemplatePart::Value(source, _) if *source == ValueSource::Field(field)),
        )
    }

    pub(super) fn ends_with(&self, field: TemplateField) -> bool {
        matches!(self.0.last(), Some(TemplatePart::Value(source, _)) if *source == ValueSource::Field(field))
    }

    /// Fills in the fields.
    pub(crate) fn render(&self, values: &TemplateValues<'_>) -> String {
        self.render_with(values, RequestValues::none(), &[])
    }

    /// Fills in all kinds of values.
    pub(super) fn render_with(
        &self,
        values: &TemplateValues<'_>,
        more: &RequestValues,
        captures: &[&str],
    ) -> String {
        let mut out = String::with_capacity(64);
        self.write(values, more, captures, &mut out);
        out
    }

    fn write(&self, values: &TemplateValues<'_>, more: &RequestValues, captures: &[&str], out: &mut String) {
        // The longest IPv6 address has 45 characters.
        let mut address = Cursor::new([0; 45]);
        if self.uses(TemplateField::ClientIp) {
            let _fits = write!(address, "{}", values.client_ip);
        }
        let client_ip = str::from_utf8(&address.get_ref()[..address.position() as usize]).unwrap_or_default();
        self.fill(out, |source| match source {
            ValueSource::Field(TemplateField::ClientIp) => client_ip,
            ValueSource::Field(TemplateField::Host) => values.host,
            ValueSource::Field(TemplateField::Path) => values.path,
            ValueSource::Field(TemplateField::RequestId) => values.request_id,
            ValueSource::Field(TemplateField::Route) => values.route,
            ValueSource::Field(TemplateField::Cluster) => values.cluster,
            ValueSource::Field(TemplateField::Endpoint) => values.endpoint,
            ValueSource::Field(TemplateField::TlsPeer) => values.tls_peer,
            ValueSource::Request(field) => more.get(field),
            ValueSource::Capture(index) => captures.get(*index).copied().unwrap_or_default(),
        });
    }

    pub(super) fn fill<'v>(&self, out: &mut String, value_of: impl Fn(&ValueSource) -> &'v str) {
        for part in &self.0 {
            match part {
                TemplatePart::Text(text) => out.push_str(text),
                TemplatePart::Value(source, encoding) => encoding.write(value_of(source), out),
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn values() -> TemplateValues<'static> {
        TemplateValues {
            client_ip: [192, 0, 2, 7].into(),
            host: "shop.example",
            path: "/orders/7",
            request_id: "01J9Z3",
            route: "orders",
            cluster: "ledger",
            endpoint: "10.0.0.11:8080",
            tls_peer: "spiffe://a/b",
        }
    }

    #[test]
    fn every_field_is_filled_in() {
        let all: String = TemplateField::ALL
            .iter()
            .map(|field| format!("{{{}}} ", field.name()))
            .collect();
        let rendered = Template::compile(&all).unwrap().render(&values());
        assert_eq!(
            rendered,
            "192.0.2.7 shop.example /orders/7 01J9Z3 orders ledger 10.0.0.11:8080 spiffe://a/b "
        );
    }

    #[test]
    fn other_braces_are_text() {
        for text in [
            "",
            "plain",
            r#"{"status":"ok","a":{}}"#,
            "{",
            "}{",
            "{ host }",
            "{Host}",
            "{host",
            "{1}",
            "{_}",
            "{{}}",
        ] {
            let template = Template::compile(text).unwrap();
            assert_eq!(template.as_literal(), Some(text));
            assert_eq!(template.render(&values()), text);
        }
        let json = Template::compile(r#"{"id":"{request_id}","r":{{route}}}"#).unwrap();
        assert_eq!(json.render(&values()), r#"{"id":"01J9Z3","r":{orders}}"#);
        assert!(json.uses(TemplateField::Route) && !json.uses(TemplateField::Host));
        assert_eq!(json.as_literal(), None);
    }

    #[test]
    fn a_brace_can_stand_before_any_name() {
        let template = Template::compile("{lbrace}path} is {path}, ${lbrace}name}").unwrap();
        assert_eq!(template.render(&values()), "{path} is /orders/7, ${name}");
    }

    #[test]
    fn a_value_is_encoded_for_its_spot() {
        use Syntax::*;
        let values = TemplateValues {
            host: "shop.example:8080",
            path: "/a'&b=c;d%20",
            tls_peer: "x://\"y\" %",
            route: "..",
            endpoint: "",
            request_id: "a--",
            ..values()
        };
        for (syntax, text, expected) in [
            (Plain, "{path} {tls_peer}", "/a'&b=c;d%20 x://\"y\" %"),
            (
                Url,
                "https://{host}{path}",
                "https://shop.example:8080/a'&b=c;d%20",
            ),
            (
                Url,
                "//{host}.cdn/{tls_peer}",
                "//shop.example.cdn/x:%2F%2F%22y%22%20%25",
            ),
            (Url, "/{path}.txt", "/a'&b=c%3Bd%20.txt"),
            (Url, "{host}/{route}/", "shop.example%3A8080/_/"),
            (
                Url,
                "/?to={path}#{path}",
                "/?to=/a'%26b%3Dc%3Bd%20#/a'%26b%3Dc%3Bd%20",
            ),
            (Host, "{host}:81", "shop.example:81"),
            (Header, "{path} {tls_peer}", "/a'&b=c;d%20 x://\"y\" %"),
            (
                Header,
                "a={path}; b=\"{tls_peer}\"",
                r#"a=/a'&b=c%3Bd%20; b="x://\"y\" %""#,
            ),
            (Cookie, "{path}={path}", "/a'&b%3Dc%3Bd%20=/a'&b=c%3Bd%20"),
            (Json, r#"["{tls_peer}"]"#, r#"["x://\"y\" %"]"#),
            (
                Markup,
                "<p {path} {route}{cluster}>",
                "<p _a__b_c_d_20 ___ledger>",
            ),
            (Markup, "<!--{request_id}>", "<!--a-&#45;>"),
            (Url, "/{endpoint}/a/{endpoint}/", "/_/a//"),
            (
                Markup,
                "<a href='/{cluster}{path}'>",
                "<a href='/ledger/a&#39;&amp;b&#61;c;d%20'>",
            ),
            (
                Markup,
                "<a href={cluster}/{cluster}/{host}>",
                "<a href=ledger/ledger/shop.example:8080>",
            ),
            (Markup, "<p>{path}", "<p>/a&#39;&amp;b&#61;c;d%20"),
            (
                Markup,
                "<A HREF=/?p={path}>",
                "<A HREF=/?p=/a&#39;%26b%3Dc%3Bd%20>",
            ),
            (
                Markup,
                "<a b='>' onclick=\"f('{path}')\">",
                r#"<a b='>' onclick="f('/a\u0027\u0026b\u003dc\u003bd\u002520')">"#,
            ),
            (
                Markup,
                "<script>'{tls_peer}'</script>{tls_peer}",
                r"<script>'x://\u0022y\u0022\u0020\u0025'</script>x://&quot;y&quot;&#32;%",
            ),
        ] {
            let template = Template::compile(text).unwrap().in_syntax(syntax);
            assert_eq!(template.render(&values), expected, "{text}");
        }
    }

    #[test]
    fn an_unknown_name_is_refused_with_its_place() {
        let error = Template::compile("a {hosts} b").unwrap_err();
        assert_eq!(error, UnknownField { name: "hosts".into() });
        assert!(
            error
                .to_string()
                .starts_with("unknown template field {hosts}; there are {client_ip}")
        );
    }

    proptest! {
        #[test]
        fn text_without_names_renders_as_itself(text in "[^a-z]{0,40}") {
            prop_assert_eq!(Template::compile(&text).unwrap().render(&values()), text);
        }

        #[test]
        fn no_text_can_disturb_it(text in "([{}a-z_é]|[{]host[}]){0,30}") {
            if let Ok(template) = Template::compile(&text) {
                drop(template.render(&values()));
            }
        }
    }
}
