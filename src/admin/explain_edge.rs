//! Edge settings in the explanation of a request. No password is checked, and no login service is asked.

use http::header;
use serde::{Deserialize, Serialize};

use bellwether_message::compression::ContentCoding;
use bellwether_message::path::Spellings;
use bellwether_message::{cors, list};
use bellwether_route::RequestView;
use bellwether_snapshot::allow::{AccessRule, TokenRule};
use bellwether_snapshot::edge::EdgeRules;
use bellwether_snapshot::{Route, Snapshot};

/// An edge setting that applies to the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeNote {
    /// Short name of the setting.
    pub(crate) setting: String,
    /// Effect on the request.
    pub(crate) effect: String,
}

/// Describes the edge settings of a route.
pub(super) fn notes(
    snapshot: &Snapshot,
    route: &Route,
    rules: &EdgeRules,
    view: &RequestView<'_>,
) -> Vec<EdgeNote> {
    let mut notes = Vec::new();
    let mut note = |setting: &str, effect: String| {
        notes.push(EdgeNote {
            setting: setting.to_owned(),
            effect: snapshot.mask.quotation(&effect),
        });
    };
    for (index, rule) in rules.allow.as_deref().unwrap_or_default().iter().enumerate() {
        note(
            "allow",
            format!("{}{}", if index == 0 { "" } else { "or " }, conditions(rule)),
        );
        for (name, claim) in rule.jwt.iter().flat_map(|jwt| &jwt.headers) {
            note("claim", format!("{} becomes the header {name}", claim.0));
        }
        if let Some(page) = rule.login.as_ref().and_then(|login| login.sign_in.as_ref()) {
            note("sign_in", format!("a 401 sends browsers to {}", page.0));
        }
    }
    if !rules.forgeable.is_empty() {
        let names = Vec::from_iter(rules.forgeable.iter().map(|name| name.as_str())).join(", ");
        note("identity", format!("the client's own {names} is not passed on"));
    }
    if let Some(limit) = rules.max_body {
        note(
            "body",
            limit.map_or_else(
                || "of any size".to_owned(),
                |bytes| format!("at most {bytes} bytes"),
            ),
        );
    }
    if let Some(cors) = &rules.cors {
        let is_foreign =
            view.headers.contains_key(header::ORIGIN) && cors.allowed_origin(view.headers).is_none();
        let verdict = if is_foreign {
            "; a page of this origin cannot read the response"
        } else {
            ""
        };
        note("cors", format!("{}{verdict}", cors.origins.join(", ")));
    }
    if let Some(files) = &rules.files {
        note("files", files.root.display().to_string());
    }
    for (what, space) in [
        ("requests", &rules.request_buffer),
        ("responses", &rules.response_buffer),
    ] {
        if let Some(space) = space {
            note(
                "buffer",
                format!("{what}, large ones in {}", space.directory.display()),
            );
        }
    }
    if route.cache().is_some() {
        note(
            "cache",
            "a GET or HEAD may be answered from the cache, after the access rules and rate limits".to_owned(),
        );
    }
    if rules.grpc_web {
        note("grpc_web", "gRPC-Web calls are translated to gRPC".to_owned());
    }
    if let Some(compression) = &rules.compression {
        let coding =
            ContentCoding::accepted(view.headers).map_or("gzip or zstd, if accepted,", ContentCoding::name);
        note(
            "compress",
            format!(
                "{coding} from {} bytes: {}",
                compression.min_size,
                compression.types.join(", ")
            ),
        );
    }
    if let Some(page) = &rules.error_page {
        let statuses: Vec<_> = page
            .statuses
            .iter()
            .map(|range| match (range.start(), range.end()) {
                (from, to) if from == to => from.to_string(),
                (from, to) => format!("{from}-{to}"),
            })
            .collect();
        note(
            "fallback",
            format!(
                "error page for {}, if the client accepts text/html",
                statuses.join(", ")
            ),
        );
    }
    for cluster in route
        .action
        .clusters()
        .iter()
        .filter_map(|id| snapshot.cluster(*id))
    {
        if let Some(cookie) = &cluster.settings.sticky {
            note(
                "sticky",
                format!(
                    "cookie {} selects the endpoint of {} for {}s",
                    cookie.name, cluster.name, cookie.ttl
                ),
            );
        }
    }
    notes
}

/// Summary for a route with `files`, if they change the `usual` one.
pub(super) fn of_files(route: &Route, view: &RequestView<'_>, usual: &str) -> Option<String> {
    let files = route.files()?;
    let has_cluster = !route.action.clusters().is_empty();
    if !matches!(*view.method, http::Method::GET | http::Method::HEAD) {
        return (!has_cluster).then(|| "would be answered with 405".to_owned());
    }
    let one = view.path;
    let rewritten = route.rewrite.as_ref().and_then(|rewrite| {
        rewrite
            .target(Spellings { one, sent: one }, None, route.path.matched_prefix(one))
            .ok()?
    });
    let otherwise = match &files.fallback {
        Some(file) => &format!("would get /{file}"),
        None if has_cluster => usual,
        None => "would be answered with 404",
    };
    Some(format!(
        "would get {} from the folder; without such a file it {otherwise}",
        rewritten.as_deref().unwrap_or(one)
    ))
}

fn conditions(rule: &AccessRule) -> String {
    let all = [
        rule.networks.listed().map(|networks| {
            let networks: Vec<_> = networks.iter().map(ToString::to_string).collect();
            format!("an address in {}", networks.join(", "))
        }),
        rule.peers.as_ref().map(|peers| {
            let peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
            format!("a certificate for {}", peers.join(", "))
        }),
        rule.users
            .as_ref()
            .map(|users| format!("a password in {}", users.name)),
        rule.jwt.as_ref().map(token),
        rule.login
            .as_ref()
            .map(|login| format!("a 2xx for GET {} from cluster {}", login.target, login.cluster)),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(" and ")
}

fn token(jwt: &TokenRule) -> String {
    let mut audiences = jwt.audiences.names.clone();
    audiences.extend(jwt.audiences.is_optional.then(|| "no audience".to_owned()));
    let mut parts = vec![format!("a token of {} for {}", jwt.issuer, audiences.join(", "))];
    for rule in &jwt.require {
        for (values, word) in [(&rule.any_of, " or "), (&rule.all_of, " and ")] {
            parts.extend(
                values
                    .iter()
                    .map(|values| format!("with {} in {}", values.join(word), rule.claim.0)),
            );
        }
    }
    parts.join(", ")
}

/// Summary of the explanation, if the edge settings change the `usual` one. `before_login` is the refusal of a limit by address.
pub(super) fn result(
    rules: &EdgeRules,
    view: &RequestView<'_>,
    body: &str,
    before_login: Option<String>,
    usual: &str,
) -> Option<String> {
    let announced = view
        .headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.as_str()?.parse().ok());
    if rules
        .max_body
        .flatten()
        .is_some_and(|limit| announced.unwrap_or(body.len() as u64) > limit)
    {
        return Some("would be refused with 413 body_too_large".to_owned());
    }
    if let Some(cors) = &rules.cors
        && cors::is_preflight(view.method, view.headers)
    {
        return Some(match cors.preflight(view.headers) {
            Ok(_) => "would be answered with 204: the preflight is allowed".to_owned(),
            Err(why) => format!("would be refused with 403 cors_refused: {why}"),
        });
    }
    of_access(rules, view, before_login, usual)
}

/// The part of [`result`] that `allow` decides.
pub(super) fn of_access(
    rules: &EdgeRules,
    view: &RequestView<'_>,
    before_login: Option<String>,
    usual: &str,
) -> Option<String> {
    let entries = rules.allow.as_ref()?;
    let peer = view.connection.peer.as_deref();
    if before_login.is_some() && rules.asks_for_login(view.client_ip, peer) {
        return before_login;
    }
    let mut open: Vec<_> = entries
        .iter()
        .filter(|rule| rule.admits_connection(view.client_ip, peer))
        .collect();
    if open.is_empty() {
        let who = match entries.iter().any(|rule| rule.peers.is_some()) {
            true => format!(
                "{} at {}",
                peer.unwrap_or("a client without a SPIFFE ID"),
                view.client_ip
            ),
            false => view.client_ip.to_string(),
        };
        return Some(format!("would be refused with 403 denied: {who} is not allowed"));
    }
    let has = |scheme| list::credentials(view.headers, scheme).is_some();
    open.retain(|rule| (rule.users.is_none() || has("basic")) && (rule.jwt.is_none() || has("bearer")));
    if open.is_empty() {
        return Some("would be refused with 401 unauthenticated: it has no credentials".to_owned());
    }
    open.iter()
        .all(|rule| rule.needs_request())
        .then(|| format!("with a valid login, {usual}"))
}
