//! Headers that say who a caller is, judged by their names in lower case.

/// Endings of the names of headers in which login services name the user, the most stable first.
const USER: [&str; 9] = [
    "user-id", "userid", "uid", "subject", "sub", "user", "username", "login", "email",
];
/// Words which show that such a header names something else, as in `x-org-uid`.
const NO_USER: [&str; 12] = [
    "org",
    "organization",
    "organisation",
    "company",
    "tenant",
    "team",
    "group",
    "client",
    "device",
    "session",
    "request",
    "last",
];
/// Parts of the names of credentials that are renewed while the caller stays the same.
const RENEWED: [&str; 7] = [
    "authorization",
    "oauth2_proxy",
    "token",
    "jwt",
    "assertion",
    "cookie",
    "sess",
];
/// Parts of the names of other credentials.
const SECRET: [&str; 5] = ["auth", "secret", "password", "api-key", "apikey"];
/// Parts of the names of headers that describe a request, and give no rights.
const DESCRIPTIVE: [&str; 8] = [
    "accept",
    "user-agent",
    "referer",
    "baggage",
    "trace",
    "x-b3-",
    "correlation",
    "request-id",
];

/// Rank of a header of a login service that names the user; the lowest is the most stable.
#[must_use]
pub fn user_rank(name: &str) -> Option<usize> {
    // The prefix of oauth2-proxy.
    let name = name.strip_prefix("x-auth-request-").unwrap_or(name);
    if name.split(['-', '_']).any(|word| NO_USER.contains(&word)) {
        return None;
    }
    USER.iter().position(|ending| {
        let before = name.strip_suffix(ending);
        before.is_some_and(|before| before.is_empty() || before.ends_with(['-', '_']))
    })
}

/// True if the header or cookie has a credential that expires and is renewed.
#[must_use]
pub fn is_token(name: &str) -> bool {
    // `x-jwt-sub` has a claim of a token, and not the token.
    user_rank(name).is_none()
        && (RENEWED.iter().any(|part| name.contains(part))
            || name.split(['-', '_', '.']).any(|word| word == "sid"))
}

/// True if the header has a credential of any kind.
#[must_use]
pub fn is_credential(name: &str) -> bool {
    is_token(name) || SECRET.iter().any(|part| name.contains(part))
}

/// True if the header is known to say nothing about the caller's rights.
#[must_use]
pub fn is_descriptive(name: &str) -> bool {
    !is_credential(name) && DESCRIPTIVE.iter().any(|part| name.contains(part))
}
