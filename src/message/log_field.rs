//! Values of the additional fields of the access log: templates that can also show the query, the scheme and headers.

use bellwether_headers::Headers;
use http::HeaderName;

use super::template::{Template, TemplateValues, UnknownField};

/// Text that stands for the value of a redacted header.
const HIDDEN: &[u8] = b"***";

/// Compiled value of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTemplate(Box<[LogPart]>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum LogPart {
    Common(Template),
    Query,
    Scheme,
    Header {
        name: HeaderName,
        is_of_response: bool,
        is_hidden: bool,
    },
}

/// The headers of one request and its response that the log shows.
#[derive(Debug, Default)]
pub struct LoggedHeaders {
    request: Headers,
    response: Headers,
}

impl LoggedHeaders {
    /// Keeps the lines that `headers` has of this request header, in place of any earlier ones.
    pub fn set_request(&mut self, name: &HeaderName, headers: &Headers) {
        self.request.remove(name);
        for line in headers.get_all(name) {
            self.request.append(name, line);
        }
    }

    /// True if a line of this request header is kept.
    pub fn has_request(&self, name: &HeaderName) -> bool {
        self.request.contains_key(name)
    }
}

/// Values for the fields of one line. Unknown values are empty.
#[derive(Clone, Copy, Debug)]
pub struct LogValues<'a> {
    /// Values that every template has.
    pub common: TemplateValues<'a>,
    /// Query without its question mark.
    pub query: &'a str,
    /// Scheme that the client used.
    pub scheme: &'a str,
    /// Headers that were kept.
    pub headers: Option<&'a LoggedHeaders>,
}

impl LogTemplate {
    /// Compiles a value. Of a header for which `is_hidden` holds, the log shows only that it was there.
    ///
    /// # Errors
    /// A name in braces is not a field.
    pub fn compile(text: &str, is_hidden: impl Fn(&HeaderName) -> bool) -> Result<Self, UnknownField> {
        let (mut parts, mut done) = (Vec::new(), 0);
        for (at, _) in text.match_indices('{') {
            let Some(end) = text[at + 1..].find(['{', '}']).map(|length| at + 1 + length) else {
                break;
            };
            let inside = &text[at + 1..end];
            let part = match inside.split_once(':') {
                _ if !text[end..].starts_with('}') => continue,
                None if inside == "query" => LogPart::Query,
                None if inside == "scheme" => LogPart::Scheme,
                Some((side @ ("header" | "response_header"), name)) => {
                    let name = HeaderName::try_from(name).map_err(|_invalid| UnknownField {
                        name: inside.to_owned(),
                    })?;
                    LogPart::Header {
                        is_hidden: is_hidden(&name),
                        is_of_response: side != "header",
                        name,
                    }
                }
                _ => continue,
            };
            parts.extend([LogPart::Common(Template::compile(&text[done..at])?), part]);
            done = end + 1;
        }
        parts.push(LogPart::Common(Template::compile(&text[done..])?));
        Ok(Self(parts.into()))
    }

    /// True if the value shows a header.
    pub fn shows_headers(&self) -> bool {
        self.0.iter().any(|part| matches!(part, LogPart::Header { .. }))
    }

    /// The headers of a request that the value shows.
    pub fn request_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers(false)
    }

    /// Keeps the headers of a response that the value shows.
    pub fn keep_response(&self, headers: &Headers, kept: &mut LoggedHeaders) {
        let kept = &mut kept.response;
        for name in self.headers(true) {
            if !kept.contains_key(name) {
                headers.get_all(name).for_each(|line| kept.append(name, line));
            }
        }
    }

    fn headers(&self, is_response: bool) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().filter_map(move |part| match part {
            LogPart::Header {
                name, is_of_response, ..
            } => (*is_of_response == is_response).then_some(name),
            LogPart::Common(_) | LogPart::Query | LogPart::Scheme => None,
        })
    }

    /// Fills in the fields. Several lines of a header are joined by commas.
    pub fn render(&self, values: &LogValues<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        for part in &self.0 {
            match part {
                LogPart::Common(template) if out.is_empty() => {
                    out = template.render(&values.common).into_bytes();
                }
                LogPart::Common(template) => out.extend(template.render(&values.common).bytes()),
                LogPart::Query => out.extend(values.query.bytes()),
                LogPart::Scheme => out.extend(values.scheme.bytes()),
                LogPart::Header {
                    name,
                    is_of_response,
                    is_hidden,
                } => {
                    let side = values.headers.map(|kept| match is_of_response {
                        true => &kept.response,
                        false => &kept.request,
                    });
                    for (nth, line) in side.into_iter().flat_map(|side| side.get_all(name)).enumerate() {
                        out.extend(if nth > 0 { &b", "[..] } else { b"" });
                        out.extend(if *is_hidden { HIDDEN } else { line.as_bytes() });
                    }
                }
            }
        }
        out
    }
}
