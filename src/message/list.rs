//! Headers whose value is a list (RFC 9110 §5.6.1), and the credentials of a request.

use bellwether_headers::{AnyHeaders, Headers};
use http::header::{self, HeaderName, HeaderValue};

/// Elements in all lines of a header.
pub fn elements(headers: &impl AnyHeaders, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).filter_map(|line| line.as_str());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|element| !element.is_empty())
}

/// Weight that `Accept` or `Accept-Encoding` gives to exactly this value; none if it is not listed.
pub fn weight(headers: &Headers, name: HeaderName, wanted: &str) -> Option<f32> {
    elements(headers, name).find_map(|element| {
        let mut parts = element.split(';').map(str::trim);
        parts.next().filter(|value| value.eq_ignore_ascii_case(wanted))?;
        let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('='));
        Some(weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0)))
    })
}

/// Adds a name to `Vary`. The result is one line, because some caches read no more.
pub fn vary(headers: &mut impl AnyHeaders, name: &'static str) {
    let mut names: Vec<&str> = elements(headers, header::VARY).collect();
    if names
        .iter()
        .any(|known| *known == "*" || known.eq_ignore_ascii_case(name))
    {
        return;
    }
    names.push(name);
    if let Ok(value) = HeaderValue::try_from(names.join(", ")) {
        headers.insert(&header::VARY, value);
    }
}

/// Credentials of this scheme in `Authorization`. None if there are two lines: the service could read the unchecked one.
pub fn credentials<'a>(headers: &'a Headers, scheme: &str) -> Option<&'a str> {
    let mut lines = headers.get_all(header::AUTHORIZATION);
    let (written, rest) = lines.next()?.as_str()?.split_once(' ')?;
    (lines.next().is_none() && written.eq_ignore_ascii_case(scheme)).then(|| rest.trim())
}
