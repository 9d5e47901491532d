//! Edge settings: access rules, CORS, compression, sticky cookies, error pages and body limits.

mod access_log;
pub(crate) mod allow;
mod buffering;
pub(crate) mod claims;
mod compression;
mod file_aliases;
mod files;
pub(crate) mod forward_auth;
pub(crate) mod jwt;
mod login_limits;
mod paths;
mod real_servers;
mod responses;
mod rewriting;
mod small_rules;
mod spellings;
mod sticky;
mod templates;

use crate::support::client::{Answer, ask};
use crate::support::proxy::{Proxy, Start, with};
use crate::support::upstream::Upstream;

/// A route with these settings, and the route `/plain` without them as a control. Both lead to `app`.
fn config(settings: &str, app: &Upstream) -> String {
    let routes =
        format!("    match: {{ path_prefix: /plain }}\n  - {{ name: edge, cluster: app, {settings} }}\n");
    with(&routes, "", &[app.address()])
}

async fn get(proxy: &Proxy, target: &str, fields: &str) -> Answer {
    ask(proxy.web(), "GET", target, fields, b"").await
}

/// Mistakes that the compiler finds; the golden cases have those of the reader.
#[tokio::test]
async fn settings_that_cannot_work_are_refused() {
    let app = Upstream::named("app");
    let settings = "cors: { origins: ['*', 'https://a.example/app', b.example], credentials: true }, \
                    compression: { types: [html, text/event-stream] }, \
                    allow: [{ users: users }, { forward_auth: { cluster: app, path: verify } }, \
                    { jwt: { jwks: 'redis://127.0.0.1', issuer: a, audience: b } }, \
                    { jwt: { jwks_file: users, issuer: a, audience: b } }]";
    let users =
        "o'hara:$apr1$WjRVeDd9$mwoa0HNc5jVPM\nbob:{SHA}x\nbob:x\nno colon\neve:$6$rounds=1000001$a$b\n";
    let stderr = Start::new(&config(settings, &app))
        .file("users", users)
        .fail()
        .await
        .stderr;
    for expected in [
        "`credentials` cannot be allowed for every origin",
        "`https://a.example/app` is not an origin",
        "`b.example` is not an origin",
        "`html` is not a media type",
        "`text/event-stream` is never compressed",
        "line 1 of `users` has a hash that is incomplete",
        "line 5 of `users` has rounds outside",
        "`users` is not a key set",
        "users 'o'\\''hara'",
        "line 2 of `users` has a SHA-1 hash",
        "line 3 of `users` repeats",
        "line 4 of `users` is not",
        "`verify` is not a path",
        "keys cannot be fetched from this address",
    ] {
        assert!(stderr.contains(expected), "{expected}:\n{stderr}");
    }
}
