//! Redirects: the address to which a route sends the client.
//!
//! Parts that are not given stay as in the request, the query too; a whole URL keeps nothing.
//! The default status is 308, because most clients turn a POST
//! into a GET after 301 and 302. A port is written only where it is not the default of its scheme; when scheme or host change and
//! no port is given, the default one is used, because the old port belongs to the old address. Only a host that
//! ends in `{host}` keeps the port, as long as the scheme stays.

use std::borrow::Cow;

use http::StatusCode;

use super::escape::{Syntax, split_port};
use super::forwarded::Scheme;
use super::path::{self, PathError, Spellings};
use super::request_field::{RequestField, RequestValues};
use super::rewrite::{RewriteError, RewriteRegex, append_query, cut, replace_prefix};
use super::template::{Template, TemplateField, TemplateValues, UnknownField};
use bellwether_wire::http1::target::encoded;

/// Redirect as written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedirectSettings<'a> {
    /// New scheme, `http` or `https`; `None` keeps it.
    pub scheme: Option<Scheme>,
    /// New host, which may have templates; `None` keeps it.
    pub host: Option<&'a str>,
    /// New port; `None` keeps it, or uses the default one if scheme or host change.
    pub port: Option<u16>,
    /// New path, which may have templates.
    pub path: Option<&'a str>,
    /// Replacement for the matched prefix.
    pub path_prefix: Option<&'a str>,
    /// Status; `None` means 308.
    pub status: Option<u16>,
}

/// Compiled redirect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    scheme: Option<Scheme>,
    host: Option<Template>,
    port: Option<u16>,
    path: PathTo,
    status: StatusCode,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PathTo {
    Same,
    Whole(Template),
    Prefix(String),
    Url(Box<WholeUrl>),
}

/// A target that is written in one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
struct WholeUrl {
    /// Scheme and host, if there are any. Kept apart, so that no capture can change the host.
    origin: Template,
    rest: Template,
    /// Pattern of the route, if its groups are used.
    regex: Option<RewriteRegex>,
    keeps_query: bool,
}

impl WholeUrl {
    const QUERY: &str = "{?query}";

    fn compile(url: &str, pattern: Option<&str>) -> Result<Self, RewriteError> {
        let keeps_query = url.contains(Self::QUERY);
        let url = url.replace(Self::QUERY, "");
        let scheme = ["http://", "https://", "{scheme}://"]
            .into_iter()
            .find(|scheme| url.starts_with(scheme))
            .unwrap_or_default();
        let behind = &url[scheme.len()..];
        let ends = ["/", "?", "#", "$", "{path}", "{uri}"]
            .into_iter()
            .filter_map(|end| behind.find(end));
        let host = ends.min().unwrap_or(behind.len());
        if url.is_empty() || url.starts_with("//") || scheme.is_empty() != (host == 0) {
            return Err(PathError::NoSlash.into());
        }
        let (origin, rest) = url.split_at(scheme.len() + host);
        let regex = rest
            .contains('$')
            .then(|| RewriteRegex::new(pattern.unwrap_or(".*")))
            .transpose()?;
        Ok(Self {
            origin: Template::for_route(origin)?.in_syntax(Syntax::Url),
            rest: match &regex {
                Some(regex) => cut(rest, regex, |pieces, text| {
                    pieces.parse(text, RequestField::named)
                })?,
                None => Template::for_route(rest)?.in_syntax(Syntax::Url),
            },
            regex,
            keeps_query,
        })
    }

    fn location(
        &self,
        asked: &RedirectedRequest<'_>,
        values: &TemplateValues<'_>,
        more: &RequestValues,
    ) -> Option<String> {
        let origin = self.origin.render_with(values, more, &[]);
        let groups = self.regex.as_ref().and_then(|regex| regex.groups(asked.path.one));
        let mut rest = self.rest.render_with(values, more, &groups.unwrap_or_default());
        if origin.is_empty() || rest.starts_with(|first| first != '?' && first != '#') {
            rest = path::single_start(format!("/{rest}"));
        }
        // Without a host, browsers would take the first segment for it.
        (!origin.ends_with('/')).then(|| origin + &with_query(rest, asked.query.filter(|_| self.keeps_query)))
    }
}

/// Adds the client's query to a target, and makes that fit for a header.
fn with_query(mut target: String, query: Option<&str>) -> String {
    let fragment = target.find('#').map(|at| target.split_off(at));
    append_query(&mut target, query);
    target.extend(fragment);
    match encoded(target.as_bytes()) {
        Cow::Owned(encoded) => String::from_utf8_lossy(&encoded).into_owned(),
        Cow::Borrowed(_) => target,
    }
}

/// Reason why a redirect is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedirectError {
    /// The redirect changes nothing.
    #[error("redirects to itself: give at least one of scheme, host, port, path and path_prefix")]
    ToItself,
    /// The status is not 301, 302, 303, 307 or 308.
    #[error("{0} is not a redirect; write 301, 302, 303, 307 or 308")]
    Status(u16),
    /// Both `path` and `path_prefix` are given.
    #[error("path and path_prefix exclude each other")]
    TwoPaths,
    /// A path is invalid.
    #[error("not a path: {0}")]
    Path(#[from] PathError),
    /// A template has an unknown field.
    #[error(transparent)]
    Field(#[from] UnknownField),
}

/// Request to be redirected.
#[derive(Clone, Copy, Debug)]
pub struct RedirectedRequest<'a> {
    /// Scheme of the request.
    pub scheme: Scheme,
    /// Host of the request, including the port; may be empty in HTTP/1.0.
    pub host: &'a str,
    /// Path of the request.
    pub path: Spellings<'a>,
    /// Query, without the question mark.
    pub query: Option<&'a str>,
    /// Prefix by which the route matched.
    pub matched_prefix: Option<&'a str>,
}

impl Redirect {
    /// Compiles a redirect.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub fn compile(settings: &RedirectSettings<'_>) -> Result<Self, RedirectError> {
        let code = settings.status.unwrap_or(308);
        let status = match StatusCode::from_u16(code) {
            Ok(status) if matches!(code, 301 | 302 | 303 | 307 | 308) => status,
            _ => return Err(RedirectError::Status(code)),
        };
        let path = match (settings.path, settings.path_prefix) {
            (Some(_), Some(_)) => return Err(RedirectError::TwoPaths),
            (Some(path), None) if !path.starts_with('/') && !path.starts_with("{path}") => {
                return Err(PathError::NoSlash.into());
            }
            (Some(path), None) => PathTo::Whole(Template::for_route(path)?.in_syntax(Syntax::Url)),
            (None, Some(prefix)) => PathTo::Prefix(path::normalise(prefix)?.into_owned()),
            (None, None) => PathTo::Same,
        };
        let host = settings.host.map(Template::for_route).transpose()?;
        let host = host.map(|host| host.in_syntax(Syntax::Host));
        let (scheme, port) = (settings.scheme, settings.port);
        if scheme.is_none() && host.is_none() && port.is_none() && path == PathTo::Same {
            return Err(RedirectError::ToItself);
        }
        Ok(Self {
            scheme,
            host,
            port,
            path,
            status,
        })
    }

    /// Compiles a redirect to a whole URL, in which `$1` is a group of the route's `pattern`.
    ///
    /// # Errors
    /// The URL has no valid beginning, or an unknown group or field.
    pub fn to_url(url: &str, pattern: Option<&str>, status: StatusCode) -> Result<Self, RewriteError> {
        Ok(Self {
            scheme: None,
            host: None,
            port: None,
            path: PathTo::Url(Box::new(WholeUrl::compile(url, pattern)?)),
            status,
        })
    }

    /// Fields that [`Self::location`] needs.
    pub fn request_fields(&self) -> impl Iterator<Item = &RequestField> {
        let templates = match &self.path {
            PathTo::Url(url) => [Some(&url.origin), Some(&url.rest)],
            PathTo::Whole(path) => [self.host.as_ref(), Some(path)],
            PathTo::Same | PathTo::Prefix(_) => [self.host.as_ref(), None],
        };
        templates.into_iter().flatten().flat_map(Template::request_fields)
    }

    /// Values of these fields for a request that is only described.
    #[must_use]
    pub fn values_in_head(
        &self,
        method: &http::Method,
        asked: &RedirectedRequest<'_>,
        headers: &bellwether_headers::Headers,
    ) -> RequestValues {
        RequestValues::of(self.request_fields(), |field| {
            field.in_head(method, asked, headers)
        })
    }

    /// Creates the address for `location`. `None` for a request without a host, when only a complete address would lead
    /// elsewhere.
    #[must_use]
    pub fn location(
        &self,
        asked: &RedirectedRequest<'_>,
        values: &TemplateValues<'_>,
        more: &RequestValues,
    ) -> Option<String> {
        let scheme = self.scheme.unwrap_or(asked.scheme);
        let host = self.host.as_ref().map(|host| host.render_with(values, more, &[]));
        let (name, old_port) = match &host {
            // A host that was written with a path after it has no port at its end.
            Some(host) if host.contains('/') => (host.as_str(), None),
            Some(host) => split_port(host),
            None => split_port(asked.host),
        };
        let is_stale = match &self.host {
            Some(host) => host.ends_with(TemplateField::Host) && scheme != asked.scheme,
            None => self.scheme.is_some(),
        };
        let port = self.port.or(old_port.filter(|_| !is_stale));
        let port = port.filter(|port| *port != scheme.port());
        let target = match &self.path {
            PathTo::Url(url) => return url.location(asked, values, more),
            PathTo::Same => asked.path.sent.to_owned(),
            PathTo::Whole(template) => template.render_with(values, more, &[]),
            PathTo::Prefix(new) => replace_prefix(asked.path, asked.matched_prefix.unwrap_or_default(), new),
        };
        let target = with_query(target, asked.query);
        if name.is_empty() {
            // Without a host there is no complete address, and the same path would lead to an endless loop.
            if self.path == PathTo::Same {
                return None;
            }
            // The path alone is a valid reference, but after two slashes it would be read as a host.
            return Some(format!("/{}", target.trim_start_matches('/')));
        }
        let mut location = String::with_capacity(64);
        location.push_str(scheme.as_str());
        location.push_str("://");
        location.push_str(name);
        if let Some(port) = port {
            location.push(':');
            location.push_str(itoa::Buffer::new().format(port));
        }
        Some(location + &target)
    }

    /// Status of the response.
    pub const fn status(&self) -> StatusCode {
        self.status
    }
}

#[cfg(test)]
mod tests {
    use super::super::template::tests::values;
    use super::*;

    const ASKED: RedirectedRequest<'static> = RedirectedRequest {
        scheme: Scheme::Http,
        host: "shop.example:8080",
        path: Spellings {
            one: "/v1/a",
            sent: "/v1/a",
        },
        query: Some("q=%20"),
        matched_prefix: Some("/v1"),
    };

    fn to(settings: &RedirectSettings<'_>) -> String {
        Redirect::compile(settings)
            .unwrap()
            .location(&ASKED, &values(), RequestValues::none())
            .unwrap()
    }

    #[test]
    fn what_is_not_given_stays() {
        let none = RedirectSettings::default();
        assert_eq!(
            to(&RedirectSettings {
                scheme: Some(Scheme::Https),
                ..none.clone()
            }),
            "https://shop.example/v1/a?q=%20"
        );
        assert_eq!(
            to(&RedirectSettings {
                scheme: Some(Scheme::Https),
                port: Some(8443),
                ..none.clone()
            }),
            "https://shop.example:8443/v1/a?q=%20"
        );
        assert_eq!(
            to(&RedirectSettings {
                path_prefix: Some("/v2"),
                ..none.clone()
            }),
            "http://shop.example:8080/v2/a?q=%20"
        );
        assert_eq!(
            to(&RedirectSettings {
                host: Some("www.{host}"),
                path: Some("/x?y=1"),
                ..none.clone()
            }),
            "http://www.shop.example/x?y=1&q=%20"
        );
        assert_eq!(
            to(&RedirectSettings {
                port: Some(80),
                ..none
            }),
            "http://shop.example/v1/a?q=%20"
        );
    }

    #[test]
    fn an_address_has_one_port_and_its_query_before_the_fragment() {
        let values = TemplateValues {
            host: ASKED.host,
            ..values()
        };
        let https = Some(Scheme::Https);
        for (scheme, host, port, expected) in [
            (None, "www.{host}", None, "http://www.shop.example:8080"),
            (https, "www.{host}", None, "https://www.shop.example"),
            (https, "www.{host}", Some(8443), "https://www.shop.example:8443"),
            (https, "{host}:8443", None, "https://shop.example:8443"),
            (None, "{host}.cdn", None, "http://shop.example.cdn"),
            (https, "other:8443", None, "https://other:8443"),
        ] {
            let redirect = Redirect::compile(&RedirectSettings {
                scheme,
                host: Some(host),
                port,
                path: Some("/ui/#/home?a"),
                ..Default::default()
            });
            let location = redirect
                .unwrap()
                .location(&ASKED, &values, RequestValues::none())
                .unwrap();
            assert_eq!(location, format!("{expected}/ui/?q=%20#/home?a"));
        }
    }

    #[test]
    fn the_client_comes_back_with_what_it_sent() {
        let redirect = Redirect::compile(&RedirectSettings {
            scheme: Some(Scheme::Https),
            ..Default::default()
        });
        let asked = RedirectedRequest {
            path: Spellings {
                one: "/a/%C3%A9",
                sent: "/a//\u{e9}",
            },
            query: Some("q=\"<b>\""),
            ..ASKED
        };
        let location = redirect
            .unwrap()
            .location(&asked, &values(), RequestValues::none());
        // A field holds no more than ASCII.
        assert_eq!(
            location.as_deref(),
            Some("https://shop.example/a//%C3%A9?q=%22%3Cb%3E%22")
        );
    }

    #[test]
    fn a_client_that_named_no_host_gets_a_path_or_nothing() {
        let asked = RedirectedRequest {
            host: "",
            query: None,
            ..ASKED
        };
        let values = TemplateValues { host: "", ..values() };
        let to = |settings: RedirectSettings<'_>| {
            Redirect::compile(&settings)
                .unwrap()
                .location(&asked, &values, RequestValues::none())
        };
        let path = |path| RedirectSettings {
            path: Some(path),
            ..Default::default()
        };
        assert_eq!(to(path("/x")).as_deref(), Some("/x"));
        // Two slashes would make the path a host.
        assert_eq!(to(path("/{host}{path}")).as_deref(), Some("/orders/7"));
        let secure = RedirectSettings {
            scheme: Some(Scheme::Https),
            ..Default::default()
        };
        assert_eq!(to(secure.clone()), None);
        let same_host = RedirectSettings {
            host: Some("{host}"),
            ..secure
        };
        assert_eq!(to(same_host), None);
        let host = RedirectSettings {
            host: Some("shop.example"),
            ..Default::default()
        };
        assert_eq!(to(host).as_deref(), Some("http://shop.example/v1/a"));
    }

    #[test]
    fn a_redirect_that_changes_nothing_is_refused() {
        assert_eq!(
            Redirect::compile(&RedirectSettings::default()),
            Err(RedirectError::ToItself)
        );
    }

    #[test]
    fn an_address_in_brackets_keeps_them() {
        let redirect = Redirect::compile(&RedirectSettings {
            path: Some("/x"),
            ..Default::default()
        });
        let asked = RedirectedRequest {
            host: "[::1]",
            query: None,
            ..ASKED
        };
        let location = redirect
            .unwrap()
            .location(&asked, &values(), RequestValues::none());
        assert_eq!(location.as_deref(), Some("http://[::1]/x"));
    }

    #[test]
    fn the_answer_keeps_the_method_unless_told_otherwise() {
        let redirect = Redirect::compile(&RedirectSettings {
            path: Some("/x"),
            ..Default::default()
        })
        .unwrap();
        let location = redirect
            .location(&ASKED, &values(), RequestValues::none())
            .unwrap();
        let response = super::super::reply::redirect(redirect.status, &location);
        assert_eq!(response.status(), 308);
        assert_eq!(response.headers()["location"], "http://shop.example:8080/x?q=%20");
        for (settings, why) in [
            (
                RedirectSettings {
                    path: Some("/"),
                    status: Some(304),
                    ..Default::default()
                },
                RedirectError::Status(304),
            ),
            (
                RedirectSettings {
                    path: Some("x"),
                    ..Default::default()
                },
                RedirectError::Path(PathError::NoSlash),
            ),
            (
                RedirectSettings {
                    path: Some("/"),
                    path_prefix: Some("/"),
                    ..Default::default()
                },
                RedirectError::TwoPaths,
            ),
        ] {
            assert_eq!(Redirect::compile(&settings), Err(why));
        }
    }
}
