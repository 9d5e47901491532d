//! Checks of transactions whose steps are valid, but that can run by mistake, run twice, or store a secret.

use bellwether_consistency::transaction::caller::{is_credential, is_descriptive, is_token, user_rank};
use bellwether_consistency::transaction::placeholder::{self, TextPart};
use bellwether_route::HashKey;

use crate::diagnostic::{Diagnostic, Diagnostics, Span};
use crate::policy::Policy;
use crate::route::Route;
use crate::transaction::Transaction;
use crate::{Sp, advice};

/// Checks a transaction that has no errors.
pub(super) fn check(
    route: &Route,
    policy: &Policy,
    key: Span,
    transaction: &Transaction,
    out: &mut Diagnostics,
) {
    if route.name.is_none() {
        out.push(
            Diagnostic::warning("W0530", "a route with a transaction has no `name`")
                .at(
                    key,
                    "its transactions are recognised by its `match` or its steps, which can change",
                )
                .help(
                    "give the route a `name`; idempotency keys that are already stored will still be found",
                ),
        );
    }
    methods(route, key, out);
    grpc(route, key, transaction, out);
    callers(policy, key, transaction, out);
    secrets(transaction, out);
}

fn methods(route: &Route, key: Span, out: &mut Diagnostics) {
    let is_safe = |method: &str| matches!(method, "GET" | "HEAD" | "OPTIONS" | "TRACE");
    let at = match &route.matches.method {
        Some(methods) => methods
            .iter()
            .find(|method| is_safe(method.as_str()))
            .map(|method| method.span),
        None => route.matches.grpc.is_none().then_some(key),
    };
    if let Some(at) = at {
        out.push(
            Diagnostic::error("E0540", "a safe method such as GET runs this transaction")
                .at(
                    at,
                    "crawlers, link previews and CORS preflights send such requests",
                )
                .help(advice!("write " Set("match: {{ method: POST }}"))),
        );
    }
}

fn grpc(route: &Route, key: Span, transaction: &Transaction, out: &mut Diagnostics) {
    let requests = transaction
        .steps
        .iter()
        .flat_map(|step| step.requests().into_iter().flatten());
    let mut headers = requests.flat_map(|request| request.headers.iter().flat_map(|map| map.iter()));
    let has_grpc_step = headers.any(|(name, value)| {
        name.eq_ignore_ascii_case("content-type") && value.reveal().starts_with("application/grpc")
    });
    if route.matches.grpc.is_some() || has_grpc_step {
        out.push(
            Diagnostic::warning("W0533", "transactions do not support gRPC")
                .at(
                    key,
                    "clients get no trailers, and every call that fails leaves its step in doubt",
                )
                .help("use plain HTTP for the route and its steps"),
        );
    }
}

fn callers(policy: &Policy, key: Span, transaction: &Transaction, out: &mut Diagnostics) {
    let entries = || policy.allow.0.iter();
    let names_user = |login: &Sp<crate::edge::ForwardAuth>| {
        let mut names = login.copy.iter();
        names.any(|name| user_rank(name.as_str()).is_some())
    };
    let has_user = entries().any(|entry| entry.users.is_some() || entry.jwt.is_some())
        || policy.allow.logins().any(names_user);
    // A verified user keeps the keys of the token with which that user has logged in.
    let token = transaction.caller.iter().find(|part| match &part.value {
        HashKey::Header(name) if ["authorization", "cookie"].contains(&name.as_str()) => !has_user,
        HashKey::Cookie(name) => !has_user && is_token(&name.to_ascii_lowercase()),
        HashKey::Header(name) => is_token(name.as_str()),
        HashKey::Query(name) => is_token(&name.to_ascii_lowercase()),
        _ => false,
    });
    let mut passed = transaction.pass.iter().flat_map(|names| names.iter());
    let passed = passed.find(|name| !is_descriptive(name.as_str()));
    let checked = passed
        .map(|name| name.span)
        .or(policy.allow.logins().next().map(|_| key));
    let problem = match (token, checked) {
        (Some(token), _) => Diagnostic::warning("W0530", "`caller` is a token").at(
            token.span,
            "a request that is repeated with a renewed token is executed again",
        ),
        (None, Some(at)) if !has_user && !transaction.caller.is_written() => Diagnostic::warning(
            "W0530",
            "clients have credentials, but no `caller` tells them apart",
        )
        .at(
            at,
            "all clients share their idempotency keys, and reusing a key with other credentials gets 409",
        ),
        _ => return,
    };
    out.push(problem.help(
        "verify users with `allow` (`jwt`, `users`, or `forward_auth` with `copy: remote-user`), or set `caller` to something that identifies a client and does not change",
    ));
}

/// Warns of values from files, and from variables that are named like secrets, in the stored parts of requests.
fn secrets(transaction: &Transaction, out: &mut Diagnostics) {
    for request in transaction
        .steps
        .iter()
        .flat_map(|step| step.requests().into_iter().flatten())
    {
        let headers = request.headers.iter().flat_map(|map| map.iter());
        let stored_headers = headers.filter(|(_, value)| {
            let parts = placeholder::parse(value.reveal()).unwrap_or_default();
            parts.iter().any(|part| !matches!(part, TextPart::Literal(_)))
        });
        let json = request
            .json
            .iter()
            .flat_map(|json| &json.0)
            .filter_map(|part| match part {
                crate::json::JsonPart::String(text) | crate::json::JsonPart::Literal(text) => Some(text.span),
                crate::json::JsonPart::Syntax(_) => None,
            });
        for at in stored_headers
            .map(|(_, value)| value.span)
            .chain(json)
            .chain([request.request.span])
        {
            let written = out.sources.slice(at).to_ascii_lowercase();
            let mut names = written
                .split("${")
                .skip(1)
                .filter_map(|rest| rest.split('}').next());
            if names.any(|name| name.starts_with("file:") || name.ends_with("key") || is_credential(name)) {
                out.push(
                    Diagnostic::warning("W0532", "this secret is stored with every running transaction")
                        .at(at, "paths, `json` and headers with placeholders are stored")
                        .help("send it in `headers`, in a value without placeholders"),
                );
            }
        }
    }
}
