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
/// Last words of the names of headers with a whole token, or with a part that each new one has anew.
const OF_ONE_TOKEN: [&str; 19] = [
    "id",
    "jti",
    "exp",
    "expires",
    "expiry",
    "expiration",
    "issued",
    "on",
    "state",
    "iat",
    "nbf",
    "at",
    "in",
    "claim",
    "claims",
    "payload",
    "data",
    "raw",
    "value",
];
/// Parts of the names of other credentials.
const SECRET: [&str; 5] = ["auth", "secret", "password", "api-key", "apikey"];
/// Headers that describe a request, and give no rights.
const DESCRIPTIVE: [&str; 14] = [
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "user-agent",
    "referer",
    "baggage",
    "traceparent",
    "tracestate",
    "sentry-trace",
    "grpc-trace-bin",
    "x-cloud-trace-context",
    "x-b3-sampled",
    "x-b3-flags",
];
/// Endings of the names of headers with the ID of one request.
const REQUEST_IDS: [&str; 6] = [
    "request-id",
    "correlation-id",
    "correlationid",
    "trace-id",
    "traceid",
    "spanid",
];
/// Headers that a standard or a common login service defines as a token or a signature.
const PROOFS: [&str; 13] = [
    "authorization",
    "cookie",
    "dpop",
    "signature",
    "signature-input",
    "x-access-token",
    "x-auth-token",
    "x-auth-request-access-token",
    "x-forwarded-access-token",
    "x-amzn-oidc-accesstoken",
    "x-csrf-token",
    "x-csrftoken",
    "x-xsrf-token",
];
/// Endings of the names of headers with the ID or a time of a JWT (RFC 7519 section 4.1).
const TOKEN_CLAIMS: [&str; 4] = ["-jti", "-exp", "-iat", "-nbf"];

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

/// True if the header is known to prove who a caller is with a value that is renewed. Any other may say who the caller is.
#[must_use]
pub fn is_renewed_proof(name: &str) -> bool {
    PROOFS.contains(&name)
        || changes_with_token(name) && TOKEN_CLAIMS.iter().any(|claim| name.ends_with(claim))
}

/// True if the name suggests a token, or its ID or times. That is a guess: `x-jwt-claims` can name a tenant too.
#[must_use]
pub fn changes_with_token(name: &str) -> bool {
    let mut words = name.rsplit(['-', '_', '.']);
    words
        .find(|word| !OF_ONE_TOKEN.contains(word))
        .is_some_and(is_token)
}

/// True if the header has a credential of any kind.
#[must_use]
pub fn is_credential(name: &str) -> bool {
    is_token(name) || SECRET.iter().any(|part| name.contains(part))
}

/// True if the header is known to say nothing about the caller's rights.
#[must_use]
pub fn is_descriptive(name: &str) -> bool {
    DESCRIPTIVE.contains(&name) || !is_credential(name) && REQUEST_IDS.iter().any(|id| name.ends_with(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_about_the_caller_does_not_change_with_the_token() {
        for name in [
            "authorization",
            "x-access-token",
            "x-jwt-payload",
            "x-jwt-claim-exp",
            "x-session-id",
            "x-goog-iap-jwt-assertion",
        ] {
            assert!(changes_with_token(name), "{name}");
        }
        for name in [
            "x-jwt-sub",
            "x-jwt-tenant",
            "x-jwt-claim-org-id",
            "x-jwt-iss",
            "x-session-tenant",
            "x-user-id",
        ] {
            assert!(!changes_with_token(name), "{name}");
        }
    }
}
