//! Attributes of the cookies that the proxy sets.

/// Requests with which a browser is to send a cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CookieScope {
    /// Those of its own site, with or without TLS.
    Plain,
    /// Those of its own site, with TLS.
    Secure,
    /// Also those of pages of other sites. Browsers allow that only with TLS.
    CrossSite,
}

impl CookieScope {
    /// Value of `Set-Cookie` for the whole host, which scripts cannot read.
    pub(crate) fn set_cookie(self, name: &str, value: &str, max_age: u64) -> Option<http::HeaderValue> {
        let scope = match self {
            Self::Plain => "SameSite=Lax",
            Self::Secure => "SameSite=Lax; Secure",
            Self::CrossSite => "SameSite=None; Secure",
        };
        let cookie = format!("{name}={value}; Path=/; Max-Age={max_age}; HttpOnly; {scope}");
        cookie.try_into().ok()
    }
}
