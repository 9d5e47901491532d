//! The reverse of a rewrite: addresses in a service's response, as its client must use them.
//!
//! A service whose prefix was replaced names its own paths in `Location` and in cookies. Some services know the prefix, and some
//! mean another part of the site, or another host, so by default only a path that leads nowhere else is moved.

use bellwether_headers::{Headers, ValueRef};
use http::header::{self, HeaderName, HeaderValue};

/// Header that tells a service which prefix was removed.
pub const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// Addresses in responses that are changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReverseMode {
    /// Those that would not work otherwise.
    #[default]
    Auto,
    /// All that are not below the client's prefix yet.
    All,
    /// None.
    Off,
}

/// A prefix that a rewrite has replaced. Neither spelling ends with a slash, so the root is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplacedPrefix<'a> {
    public: &'a str,
    private: &'a str,
}

impl<'a> ReplacedPrefix<'a> {
    /// The client's prefix `public`, which the service sees as `private`.
    pub(crate) fn new(public: &'a str, private: &'a str) -> Self {
        Self {
            public: public.trim_end_matches('/'),
            private: private.trim_end_matches('/'),
        }
    }

    /// Adds what was removed from the path to `X-Forwarded-Prefix`. A value in `headers` is that of a trusted proxy in front.
    pub fn announce(&self, headers: &mut Headers) {
        let removed = self.public.strip_suffix(self.private);
        let Some(removed) = removed.filter(|removed| !removed.is_empty()) else {
            return;
        };
        let told = told_prefix(headers).unwrap_or_default();
        // That proxy may have named the prefix without removing it.
        if !told.ends_with(removed)
            && let Ok(value) = HeaderValue::try_from([told, removed].concat())
        {
            headers.insert(FORWARDED_PREFIX, value);
        }
    }
}

fn told_prefix(headers: &Headers) -> Option<&str> {
    Some(headers.get(FORWARDED_PREFIX)?.as_str()?.trim_end_matches('/'))
}

/// What the routes of a listener do with further requests of the client.
pub trait SiteRoutes {
    /// True if the rewritten route takes this path.
    fn leads_back(&self, path: &str) -> bool;
    /// True if the client may be able to use this path as it is; for a cookie, also one below it.
    fn serves_elsewhere(&self, path: &str, is_cookie: bool) -> bool;
    /// True if another route is written for exactly this host, and serves the path there.
    fn serves_on_host(&self, host: &str, path: &str) -> bool;
    /// True if another route is written for a host below this domain, and serves the path of a cookie there.
    fn serves_below_domain(&self, domain: &str, path: &str) -> bool;
}

/// One rewritten request, whose response is to be changed.
pub struct ReverseRewrite<'a> {
    /// Addresses that are changed.
    pub mode: ReverseMode,
    /// Empty where only the host was rewritten.
    pub prefix: ReplacedPrefix<'a>,
    /// Authority that the client has requested.
    pub client_host: &'a str,
    /// Path that the client has requested.
    pub client_path: &'a str,
    /// Authority that the service got instead.
    pub service_host: Option<&'a str>,
    /// Path and query that the service got.
    pub service_target: &'a str,
    /// Headers that the service got.
    pub request: &'a Headers,
    /// True if a redirect to the same address would be followed by the same request.
    pub is_get: bool,
    /// True if the service was asked over TLS.
    pub is_over_tls: bool,
    /// The routes of the site.
    pub site: &'a dyn SiteRoutes,
}

impl ReverseRewrite<'_> {
    /// Changes the headers of the response.
    pub fn apply(&self, response: &mut Headers) {
        replace_each(response, &header::LOCATION, |url| self.url(url));
        replace_each(response, &header::CONTENT_LOCATION, |url| self.url(url));
        replace_each(response, &header::REFRESH, |refresh| {
            in_refresh(refresh, |url| self.url(url))
        });
        replace_each(response, &header::SET_COOKIE, |cookie| self.cookie(cookie));
    }

    fn url(&self, url: &str) -> Option<String> {
        let (origin, authority, target) = split_url(url)?;
        let (path, tail) = target.split_at(target.find(['?', '#']).unwrap_or(target.len()));
        if origin.is_empty() && !path.starts_with('/') {
            return self.relative(path, tail);
        }
        let path = if path.is_empty() { "/" } else { path };
        if origin.is_empty() || is_same_authority(authority, self.client_host) {
            let is_for_other_host = origin.is_empty() && names_host(path);
            let moved = self.moved(path, false).filter(|_| !is_for_other_host)?;
            return Some([origin, &moved, tail].concat());
        }
        if !is_same_authority(authority, self.service_host?)
            || (self.mode == ReverseMode::Auto && self.site.serves_on_host(host_of(authority), path))
        {
            return None;
        }
        // A service that asks for another scheme would be asked in the same way again, without end.
        let wants_tls = origin
            .get(..6)
            .is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
        if wants_tls && !self.is_over_tls || self.is_get && [path, tail].concat() == self.service_target {
            return None;
        }
        let public = match self.has_public_prefix(path) {
            true => path.to_owned(),
            false => self.below_public(path)?,
        };
        // Without an origin, the client keeps its scheme and host.
        (!names_host(&public) && self.site.leads_back(&public)).then(|| public + tail)
    }

    /// A relative path means the same on both sides, unless the rewrite has added the slash that `/shop` lacks.
    fn relative(&self, path: &str, tail: &str) -> Option<String> {
        let has_gained_slash = self.client_path == self.prefix.public && self.service_path().ends_with('/');
        (has_gained_slash && !path.is_empty()).then(|| [self.prefix.public, "/", path, tail].concat())
    }

    fn service_path(&self) -> &str {
        self.service_target.split('?').next().unwrap_or_default()
    }

    /// True for the redirect of many frameworks from `/items` to `/items/`, or back.
    fn only_changes_slash(&self, path: &str) -> bool {
        let asked = self.service_path();
        path.strip_suffix('/') == Some(asked) || asked.strip_suffix('/') == Some(path)
    }

    /// The client's path for one in a response; none if it stays.
    fn moved(&self, path: &str, is_cookie: bool) -> Option<String> {
        let is_kept = (is_cookie || !self.only_changes_slash(path))
            && (self.has_public_prefix(path)
                || (self.mode == ReverseMode::Auto && self.site.serves_elsewhere(path, is_cookie)));
        self.below_public(path)
            .filter(|public| !is_kept && public != path && !names_host(public))
    }

    fn below_public(&self, path: &str) -> Option<String> {
        let moved = [self.prefix.public, rest_below(path, self.prefix.private)?].concat();
        Some(if moved.is_empty() { "/".to_owned() } else { moved })
    }

    /// True if the service seems to have written the client's prefix itself.
    fn has_public_prefix(&self, path: &str) -> bool {
        let ReplacedPrefix { public, private } = self.prefix;
        // Where `/api` has become `/api/v2`, every path of the service has it.
        if rest_below(private, public).is_some() {
            return false;
        }
        let is_below = |prefix: &str| !prefix.is_empty() && rest_below(path, prefix).is_some();
        is_below(public)
            || told_prefix(self.request).is_some_and(is_below)
            // A proxy in front may have removed a further prefix, which only the service's own settings know.
            || (self.mode == ReverseMode::Auto
                && (path.match_indices(public)).any(|(at, _)| rest_below(&path[at..], public).is_some()))
    }

    fn cookie(&self, cookie: &str) -> Option<String> {
        let (pair, attributes) = cookie.split_once(';')?;
        // Browsers accept such a cookie only for the whole site.
        let may_narrow = self.mode == ReverseMode::All
            && !pair
                .get(..7)
                .is_some_and(|start| start.eq_ignore_ascii_case("__Host-"));
        // The last `Domain` counts (RFC 6265 section 5.3).
        let domain = (attributes
            .rsplit(';')
            .filter_map(|attribute| attribute.split_once('=')))
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("domain"))
        .map(|(_, domain)| domain.trim().trim_start_matches('.'))
        .filter(|domain| !domain.is_empty() && !self.is_domain_of_service(domain));
        let mut out = pair.to_owned();
        for attribute in attributes.split(';') {
            let (name, value) = attribute.split_once('=').unwrap_or((attribute, ""));
            let (is, value) = (
                |wanted: &str| name.trim().eq_ignore_ascii_case(wanted),
                value.trim(),
            );
            if is("domain") && self.is_domain_of_service(value) {
                continue;
            }
            out.push(';');
            let may_move =
                is("path") && domain.is_none_or(|domain| !self.may_be_for_other_host(domain, value));
            match may_move.then(|| self.cookie_path(value, may_narrow)).flatten() {
                Some(path) => out.extend([name, "=", &path]),
                None => out.push_str(attribute),
            }
        }
        (out != cookie).then_some(out)
    }

    fn cookie_path(&self, path: &str, may_narrow: bool) -> Option<String> {
        let mut prefixes = told_prefix(self.request).into_iter().chain([self.prefix.public]);
        let comes_back = prefixes.any(|prefix| rest_below(prefix, path.trim_end_matches('/')).is_some());
        if !path.starts_with('/') || (comes_back && !may_narrow) {
            return None;
        }
        // Without its slash, the root of the service includes the bare prefix.
        let moved = self.moved(if path == "/" { "" } else { path }, true)?;
        // A semicolon in the prefix would end the attribute.
        (!moved.contains(';')).then_some(moved)
    }

    /// True if the path of a cookie with this `Domain` may be one on another host of that domain.
    fn may_be_for_other_host(&self, domain: &str, path: &str) -> bool {
        if self.mode != ReverseMode::Auto {
            return false;
        }
        let told = self.request.get(FORWARDED_HOST).and_then(ValueRef::as_str);
        let hosts = || told.into_iter().chain([self.client_host]);
        if !hosts().any(|host| covers(domain, host)) {
            return true;
        }
        // Below its own prefix, and around the page that sets the cookie, a service means itself.
        let is_own_path = !self.prefix.private.is_empty()
            || rest_below(self.service_path(), path.trim_end_matches('/')).is_some();
        let is_own_host = hosts().any(|host| host_of(host).eq_ignore_ascii_case(domain));
        !is_own_path && (!is_own_host || self.site.serves_below_domain(domain, path))
    }

    /// True for a domain that browsers would refuse, because it covers only the service's host.
    fn is_domain_of_service(&self, domain: &str) -> bool {
        self.service_host.is_some_and(|host| covers(domain, host)) && !covers(domain, self.client_host)
    }
}

fn host_of(authority: &str) -> &str {
    authority.split(':').next().unwrap_or_default()
}

/// True if browsers send a cookie with this `Domain` to this authority.
pub fn covers(domain: &str, authority: &str) -> bool {
    let domain = domain.trim_start_matches('.').to_ascii_lowercase();
    (host_of(authority).to_ascii_lowercase().strip_suffix(&domain))
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

impl std::fmt::Debug for ReverseRewrite<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReverseRewrite")
    }
}

/// Turns `http://` into `https://` in the redirects of a service that does not know how it was reached.
pub fn redirect_to_https(response: &mut Headers) {
    let secure = |url: &str| Some(["https://", url.strip_prefix("http://")?].concat());
    replace_each(response, &header::LOCATION, secure);
    replace_each(response, &header::REFRESH, |refresh| in_refresh(refresh, secure));
}

/// Changes the address in a value of `Refresh`.
fn in_refresh(refresh: &str, change: impl Fn(&str) -> Option<String>) -> Option<String> {
    let (delay, url) = refresh.split_at(refresh.to_ascii_lowercase().find("url=")? + 4);
    // A quoted address stays, because its end would have to be found.
    Some([delay, &change(url).filter(|_| !url.starts_with(['"', '\'']))?].concat())
}

/// True for a path that browsers read as a host.
fn names_host(path: &str) -> bool {
    path.starts_with("//") || path.starts_with("/\\")
}

/// Rest of a path below a prefix of whole segments.
fn rest_below<'p>(path: &'p str, prefix: &str) -> Option<&'p str> {
    path.strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Splits a reference into its origin, the authority in that, and the rest. None for a scheme other than HTTP.
fn split_url(url: &str) -> Option<(&str, &str, &str)> {
    let start = ["http://", "https://", "//"].into_iter().find(|start| {
        url.get(..start.len())
            .is_some_and(|written| written.eq_ignore_ascii_case(start))
    });
    let Some(start) = start.map(str::len) else {
        let has_scheme = url.split(['/', '?', '#']).next()?.contains(':');
        return (!has_scheme).then_some(("", "", url));
    };
    let end = url[start..]
        .find(['/', '?', '#'])
        .map_or(url.len(), |at| start + at);
    Some((&url[..end], &url[start..end], &url[end..]))
}

fn is_same_authority(one: &str, other: &str) -> bool {
    fn plain(authority: &str) -> &str {
        (authority.strip_suffix(":80").or(authority.strip_suffix(":443"))).unwrap_or(authority)
    }
    !one.is_empty() && plain(one).eq_ignore_ascii_case(plain(other))
}

/// Replaces the lines of a header for which `change` has a new text. Their order stays.
fn replace_each(headers: &mut Headers, name: &HeaderName, change: impl Fn(&str) -> Option<String>) {
    let changed = |line: ValueRef<'_>| {
        HeaderValue::from_bytes(change(str::from_utf8(line.as_bytes()).ok()?)?.as_bytes()).ok()
    };
    if !headers.get_all(name).any(|line| changed(line).is_some()) {
        return;
    }
    let lines = headers.get_all(name);
    let lines: Vec<_> = lines
        .map(|line| changed(line).unwrap_or_else(|| line.to_value()))
        .collect();
    headers.remove(name);
    for line in lines {
        headers.append(name, line);
    }
}

#[cfg(test)]
mod tests {
    use super::ReverseMode::{All, Auto};
    use super::*;

    struct Site;

    impl SiteRoutes for Site {
        fn leads_back(&self, path: &str) -> bool {
            path != "/blobs"
        }
        fn serves_elsewhere(&self, path: &str, _: bool) -> bool {
            path.starts_with("/login") || path.starts_with("/items")
        }
        fn serves_on_host(&self, _: &str, path: &str) -> bool {
            path == "/published"
        }
        fn serves_below_domain(&self, _: &str, path: &str) -> bool {
            path == "/published"
        }
    }

    /// The header after a request for `public` + `/items` to `shop.example`. Another route serves `/login`.
    fn reversed(
        mode: ReverseMode,
        (public, private): (&str, &str),
        name: &HeaderName,
        value: &str,
    ) -> String {
        let prefix = ReplacedPrefix::new(public, private);
        let mut response = Headers::new();
        response.append(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        ReverseRewrite {
            mode,
            prefix,
            client_host: "shop.example",
            client_path: &format!("{}/items", prefix.public),
            service_host: Some("app.internal:9000"),
            service_target: &format!("{}/items", prefix.private),
            request: &Headers::new(),
            is_get: true,
            is_over_tls: false,
            site: &Site,
        }
        .apply(&mut response);
        String::from_utf8(response.get(name).unwrap().as_bytes().to_vec()).unwrap()
    }

    #[test]
    fn redirects_stay_below_the_prefix() {
        let strip = ("/app", "/");
        for (mode, prefixes, sent, expected) in [
            (Auto, strip, "/graph?a=/b#c", "/app/graph?a=/b#c"),
            (Auto, strip, "/", "/app/"),
            (Auto, strip, "/application", "/app/application"),
            (Auto, strip, "/größe", "/app/größe"),
            (
                Auto,
                strip,
                "HTTPS://Shop.example:443/x",
                "HTTPS://Shop.example:443/app/x",
            ),
            (Auto, strip, "//shop.example?x", "//shop.example/app/?x"),
            (Auto, strip, "http://app.internal:9000/login", "/app/login"),
            (Auto, strip, "http://app.internal:9000/app/x", "/app/x"),
            (Auto, strip, "/items/", "/app/items/"),
            (All, strip, "/login", "/app/login"),
            (All, strip, "/v1/app", "/app/v1/app"),
            (Auto, ("/shop", "/v2/"), "/v2/cart", "/shop/cart"),
            (Auto, ("/api", "/api/v2"), "/api/v2/x", "/api/x"),
            (Auto, ("/", "/site"), "/site", "/"),
            (Auto, ("", ""), "http://app.internal:9000", "/"),
        ] {
            assert_eq!(
                reversed(mode, prefixes, &header::LOCATION, sent),
                expected,
                "{sent}"
            );
        }
    }

    #[test]
    fn other_redirects_stay_as_they_are() {
        let strip = ("/app", "/");
        for (mode, prefixes, sent) in [
            (Auto, strip, "/login"),
            (Auto, strip, "http://app.internal:9000/published"),
            (All, strip, "/\\other.example/x"),
            (Auto, strip, "/outer/app/graph"),
            (All, strip, "/app/graph"),
            (All, strip, "graph"),
            (All, strip, "https://app.internal:9000/signin"),
            (All, ("", ""), "http://app.internal:9000/blobs"),
            (All, strip, "?page=2"),
            (All, strip, "mailto:a@shop.example"),
            (All, strip, "https://id.example/authorize"),
            (All, strip, "https://shop.example:8443/x"),
            (All, strip, "https://shop.example@other.example/x"),
            (All, strip, "https://app.internal:9000/items"),
            (All, ("/shop", "/v2"), "/v22/cart"),
            (All, ("/", "/site"), "/site//other.example"),
            (All, ("/", "/site"), "/site/\\other.example"),
            (All, ("", ""), "http://app.internal:9000//other.example"),
        ] {
            assert_eq!(reversed(mode, prefixes, &header::LOCATION, sent), sent);
        }
    }

    #[test]
    fn cookies_come_back() {
        let strip = ("/app", "/");
        for (mode, prefixes, sent, expected) in [
            (
                Auto,
                strip,
                "a=/x; path=/admin/; Secure",
                "a=/x; path=/app/admin/; Secure",
            ),
            (Auto, strip, "a=1; Path=/", "a=1; Path=/"),
            (Auto, strip, "a=1; Path=/login", "a=1; Path=/login"),
            (All, strip, "a=1;Path=/", "a=1;Path=/app"),
            (All, strip, "a=1; Path=/app", "a=1; Path=/app"),
            (All, strip, "__Host-a=1; Path=/", "__Host-a=1; Path=/"),
            (Auto, ("/", "/site"), "a=1; Path=/site", "a=1; Path=/"),
            (Auto, strip, "a=1; Domain=.App.internal; Secure", "a=1; Secure"),
            (
                Auto,
                strip,
                "a=1; Domain=shop.example",
                "a=1; Domain=shop.example",
            ),
        ] {
            assert_eq!(reversed(mode, prefixes, &header::SET_COOKIE, sent), expected);
        }
    }

    #[test]
    fn a_cookie_for_another_host_keeps_its_path() {
        let strip = ("/app", "/");
        for (mode, prefixes, domain, sent, expected) in [
            (Auto, strip, ".example", "/admin", "/admin"),
            (Auto, strip, "other.example", "/admin", "/admin"),
            (Auto, strip, "shop.example", "/published", "/published"),
            (Auto, strip, "shop.example", "/admin", "/app/admin"),
            (Auto, ("/", "/site"), "example", "/site", "/"),
            (All, strip, "example", "/admin", "/app/admin"),
        ] {
            let cookie = |path| format!("a=1; Path={path}; Domain={domain}");
            let got = reversed(mode, prefixes, &header::SET_COOKIE, &cookie(sent));
            assert_eq!(got, cookie(expected));
        }
    }

    #[test]
    fn the_service_is_told_all_that_was_removed() {
        for (public, private, told, expected) in [
            ("/app/", "/", None, Some("/app")),
            ("/shop/api", "/api", None, Some("/shop")),
            ("/v1", "/v2", None, None),
            ("/", "/site", None, None),
            ("/app", "/", Some("/outer/"), Some("/outer/app")),
            ("/app", "/", Some("/app"), Some("/app")),
        ] {
            let mut headers = Headers::new();
            if let Some(told) = told {
                headers.append(FORWARDED_PREFIX, HeaderValue::from_static(told));
            }
            ReplacedPrefix::new(public, private).announce(&mut headers);
            assert_eq!(told_prefix(&headers), expected);
        }
    }
}
