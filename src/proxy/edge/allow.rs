//! The `allow` of a route: its entries are tried in order, and the first whose conditions all hold admits the request.
//!
//! Invariants: a condition that cannot be checked does not hold. Headers that a login service or a claim may set never come
//! from the client, whichever entry admits it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::Reason;
use bellwether_core::status::UntrustedProxy;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use crate::edge::forward_auth;
use crate::edge::hashing::HashingTurn;
use crate::request::cx::{RequestCx, RequestPermit};
use crate::request::{Request, logged_headers};
use bellwether_headers::Headers;
use bellwether_message::jwt::BearerToken;
use bellwether_message::users::BasicLogin;
use bellwether_message::{grpc, list};
use bellwether_snapshot::allow::{AccessRule, PasswordRule, TokenKeys, TokenRule};

/// Headers with which some frameworks serve another path than the one that the login service has approved.
const PATH_OVERRIDES: [HeaderName; 2] = [
    HeaderName::from_static("x-original-url"),
    HeaderName::from_static("x-rewrite-url"),
];

/// Reason why a request is not admitted.
pub(crate) enum AccessRefusal {
    /// The client's address is not allowed, or its certificate.
    Address,
    /// The same on a route that asks for certificates.
    Peer,
    /// Credentials are missing or wrong; with the values of `WWW-Authenticate`.
    Challenge(Vec<HeaderValue>),
    /// The login service has refused, with this response.
    Login(Box<Response<Bytes>>),
    /// The token is valid, but its claims do not permit the request, for this cause.
    Claims(String),
    /// A condition could not be checked, for this cause.
    Unavailable(Arc<str>),
}

impl AccessRefusal {
    /// Of two refusals, the one that is more useful to the client. An outage comes first: the credentials may be right.
    fn or(self, later: Self) -> Self {
        match (self, later) {
            (Self::Challenge(mut all), Self::Challenge(more)) => {
                all.extend(more);
                all.dedup();
                Self::Challenge(all)
            }
            (Self::Address, chosen)
            | (_, chosen @ Self::Unavailable(_))
            | (Self::Challenge(_), chosen @ Self::Login(_))
            | (Self::Challenge(_) | Self::Login(_), chosen @ Self::Claims(_))
            | (chosen, _) => chosen,
        }
    }

    /// Response of the login service, or the reason of the proxy's own.
    pub(crate) fn respond(self, cx: &mut RequestCx, request: &Headers) -> Result<Response<Bytes>, Reason> {
        match self {
            Self::Address => Err(Reason::Denied),
            Self::Peer => {
                let peer = cx
                    .view
                    .facts
                    .peer
                    .as_deref()
                    .unwrap_or("a client without a SPIFFE ID");
                cx.refusal.detail = Some(format!("{peer} is not allowed").into());
                cx.refusal.is_about_request = true;
                Err(Reason::Denied)
            }
            Self::Challenge(values) => {
                let headers = values.into_iter().map(|value| (header::WWW_AUTHENTICATE, value));
                cx.refusal.headers = Some(Box::new(headers.collect()));
                Err(Reason::Unauthenticated)
            }
            Self::Claims(cause) => {
                // RFC 6750 §3.1.
                let challenge = HeaderValue::from_static("Bearer error=\"insufficient_scope\"");
                cx.refusal.headers = Some(Box::new(HeaderMap::from_iter([(
                    header::WWW_AUTHENTICATE,
                    challenge,
                )])));
                cx.refusal.detail = Some(cause.into());
                cx.refusal.is_about_request = true;
                Err(Reason::Denied)
            }
            Self::Unavailable(cause) => {
                cx.refusal.detail = Some(cause);
                Err(Reason::AuthUnavailable)
            }
            Self::Login(response) => {
                let reason = match response.status() {
                    StatusCode::FORBIDDEN => Reason::Denied,
                    _ => Reason::Unauthenticated,
                };
                if grpc::is_grpc(request) {
                    return Err(reason);
                }
                cx.end(reason);
                Ok(*response)
            }
        }
    }
}

/// Checks a request, and sets the headers from claims and the login service in it.
pub(crate) async fn check(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rules: &[AccessRule],
    headers: &mut Headers,
) -> Result<(), AccessRefusal> {
    let copied = || rules.iter().flat_map(AccessRule::identity_headers);
    // A login service may exchange the credentials for others, so it has to see them first.
    copied()
        .filter(|name| !matches!(**name, header::AUTHORIZATION | header::COOKIE))
        .for_each(|name| headers.remove_every_spelling(name));
    cx.replay.withhold_trailers(copied());
    let mut refusal = AccessRefusal::Address;
    for (index, rule) in rules.iter().enumerate() {
        let tried = try_rule(request, cx, rule, headers).await;
        cx.end_authentication();
        match (tried, &mut cx.edge) {
            (Ok(verified), Some(edge)) => {
                cx.permit = Some(RequestPermit::new(request.entered, headers, Some(index)));
                copied().for_each(|name| headers.remove_every_spelling(name));
                if rule.login.is_some() {
                    for name in &PATH_OVERRIDES {
                        headers.remove_every_spelling(name);
                    }
                    cx.replay.withhold_trailers(&PATH_OVERRIDES);
                }
                headers.insert_all(&verified.headers);
                edge.user = verified.user;
                edge.admitted_by = index;
                edge.is_allowed = true;
                keep_identity(cx, rule, verified.headers, headers);
                // A slow login must not use up the service's time, and count against it.
                cx.upstream.began = cx.worker.tools.wheel.now();
                if rule.networks.restricts() {
                    note_untrusted_proxy(request, cx, rules, headers);
                }
                return Ok(());
            }
            (Ok(_), None) => {}
            (Err(next), _) => refusal = refusal.or(next),
        }
    }
    Err(match refusal {
        AccessRefusal::Address if rules.iter().any(|rule| rule.peers.is_some()) => AccessRefusal::Peer,
        refusal => refusal,
    })
}

/// Keeps the headers that `rule` has verified, for the log and for the steps that write them to the request again.
fn keep_identity(cx: &mut RequestCx, rule: &AccessRule, verified: HeaderMap, headers: &Headers) {
    logged_headers::keep_verified(cx, &verified, headers);
    if let Some(edge) = &mut cx.edge {
        let redacted = &cx.view.snapshot.redacted_headers;
        edge.authentication.note_user(rule, &verified, redacted);
        edge.identity = verified;
    }
}

/// Tells `status` of a peer that has passed by its own address, on behalf of a client whose address no entry lists.
fn note_untrusted_proxy(request: &Request<'_>, cx: &RequestCx, rules: &[AccessRule], headers: &Headers) {
    let Some(client) = cx.view.trusted().ignored_client(&cx.view.hop, headers) else {
        return;
    };
    let lists_it = |rule: &AccessRule| rule.networks.restricts() && rule.networks.admit(client);
    if !rules.iter().any(lists_it) {
        let seen = UntrustedProxy::new(cx.client_ip, client, cx.started);
        request.route.metrics.note_untrusted_proxy(seen);
    }
}

/// What an entry has learned about the client.
#[derive(Default)]
struct VerifiedClient {
    user: Option<String>,
    headers: HeaderMap,
}

/// Checks the conditions of one entry, the cheapest first.
async fn try_rule(
    request: &Request<'_>,
    cx: &mut RequestCx,
    rule: &AccessRule,
    headers: &Headers,
) -> Result<VerifiedClient, AccessRefusal> {
    if !rule.admits_connection(cx.client_ip, cx.view.facts.peer.as_deref()) {
        return Err(AccessRefusal::Address);
    }
    if rule.needs_request() {
        cx.begin_authentication();
    }
    let mut verified = VerifiedClient::default();
    if let Some(users) = &rule.users {
        verified.user = Some(password(users, headers, cx.client_ip).await?);
    }
    if let Some(jwt) = &rule.jwt {
        verified = token(jwt, headers, cx.worker.since_epoch(cx.started)).await?;
    }
    if let Some(login) = &rule.login {
        cx.set_awaited_login(Some(login.route));
        let asked = forward_auth::ask(request, cx, login, headers).await;
        cx.set_awaited_login(None);
        let response = asked.map_err(|cause| {
            AccessRefusal::Unavailable(format!("login service `{}`: {cause}", login.cluster).into())
        })?;
        if !response.status().is_success() {
            let response = forward_auth::refusal(request, cx, login, headers, response);
            return Err(AccessRefusal::Login(Box::new(response)));
        }
        let copied = response
            .headers()
            .iter()
            .filter(|(name, _)| login.copy.contains(name));
        let copied: HeaderMap = copied
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        // Extending by a map replaces claims of the same name.
        verified.headers.extend(copied);
        if let Some(edge) = &mut cx.edge {
            // Login services renew their session cookie in this response.
            edge.edits
                .cookies
                .extend(response.headers().get_all(header::SET_COOKIE).iter().cloned());
        }
    }
    Ok(verified)
}

async fn password(rule: &PasswordRule, headers: &Headers, client: IpAddr) -> Result<String, AccessRefusal> {
    let challenge = || AccessRefusal::Challenge(vec![PasswordRule::CHALLENGE]);
    let login = BasicLogin::of(headers).ok_or_else(challenge)?;
    if let Some(is_right) = rule.file.remembered(&login) {
        return is_right.then_some(login.name).ok_or_else(challenge);
    }
    let Some(turn) = HashingTurn::wait(client, &rule.name, &login.name).await else {
        return Err(AccessRefusal::Unavailable(
            "too many passwords are waiting to be checked".into(),
        ));
    };
    let file = Arc::clone(&rule.file);
    let (sender, checked) = tokio::sync::oneshot::channel();
    crate::blocking::spawn(move || {
        // The thread holds the turn, because it goes on when the client disconnects.
        let _turn = turn;
        let is_right = file.remembered(&login).unwrap_or_else(|| file.verify(&login));
        drop(sender.send(is_right.then_some(login.name)));
    });
    let name = checked
        .await
        .map_err(|_dropped| AccessRefusal::Unavailable(crate::blocking::NO_THREAD.into()))?;
    name.ok_or_else(challenge)
}

async fn token(
    rule: &TokenRule,
    headers: &Headers,
    since_epoch: Duration,
) -> Result<VerifiedClient, AccessRefusal> {
    // RFC 6750 §3.
    let invalid = |why: &str| {
        let challenge = format!("Bearer error=\"invalid_token\", error_description=\"{why}\"");
        AccessRefusal::Challenge(HeaderValue::try_from(challenge).into_iter().collect())
    };
    let Some(text) = list::credentials(headers, "bearer") else {
        return Err(AccessRefusal::Challenge(vec![HeaderValue::from_static("Bearer")]));
    };
    let token = BearerToken::parse(text).ok_or_else(|| invalid("the token is malformed"))?;
    rule.check(&token, since_epoch).map_err(invalid)?;
    let is_signed = match &rule.keys {
        TokenKeys::Fetched(source) => source.verify(&token).await.map_err(AccessRefusal::Unavailable)?,
        TokenKeys::File(keys) => keys.verify(&token) == Some(true),
    };
    if !is_signed {
        return Err(invalid("the signature is not valid"));
    }
    // After the signature, so that only holders of a real token learn which claims count.
    rule.permits(&token).map_err(AccessRefusal::Claims)?;
    let claims = rule.headers.iter();
    let claims = claims.filter_map(|(name, claim)| Some((name.clone(), claim.header_value(&token)?)));
    Ok(VerifiedClient {
        user: token.subject().map(str::to_owned),
        headers: claims.collect(),
    })
}
