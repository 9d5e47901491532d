//! Settings of a route that add a step or some state to its requests, such as access rules, files and the cache. They are behind
//! one pointer, so that other routes skip them at once.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::allow::AccessRule;
use crate::cache::CacheRules;
use crate::compile::CompileContext;
use crate::compile::sharing::once;
use crate::files::{self, BufferSpace, FileRules};
use crate::shares::Share;
use crate::unchanged::{Unchanged as _, compare};
use crate::{Action, Route, Target, allow};
use bellwether_config::check::empty_condition;
use bellwether_config::cluster::Cluster;
use bellwether_config::edge::{Compression, Cors, StatusOr};
use bellwether_config::policy::{Fallback, Policy};
use bellwether_config::units::is_token;
use bellwether_config::{Advice, Many, Sp, advice, route as written};
use bellwether_message::compression::{CompressionRules, DEFAULT_TYPES, is_message_stream};
use bellwether_message::cors::{CorsRules, origin_pattern};
use bellwether_message::grpc_web::REQUEST_HEADERS;
use bellwether_message::request_field::RequestField;
use bellwether_message::sticky::StickyCookie;

/// Edge settings of a route.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct EdgeRules {
    /// Ways into the route, of which one is enough; none if the route is open.
    pub allow: Option<Arc<[AccessRule]>>,
    /// Headers that this or another route fills from a verified identity. A client's own values are removed.
    pub forgeable: Box<[http::HeaderName]>,
    /// Limit of request bodies in place of the listener's. The inner none is `off`.
    pub max_body: Option<Option<u64>>,
    /// Settings of CORS.
    pub cors: Option<CorsRules>,
    /// Settings of compression.
    pub compression: Option<CompressionRules>,
    /// True if gRPC-Web calls are translated to gRPC.
    pub grpc_web: bool,
    /// Use of the route's fallback as an error page.
    pub error_page: Option<ErrorPage>,
    /// True if the route can lead to a cluster with a sticky cookie.
    pub is_sticky: bool,
    /// True on the route to a login service. That decides for this proxy, so it is no further hop for proxy authentication.
    pub is_to_login_service: bool,
    /// Folder that is asked before the action. Without a cluster, the action is a direct response that is never sent.
    pub files: Option<Arc<FileRules>>,
    /// Space for requests, if they are buffered.
    pub request_buffer: Option<Arc<BufferSpace>>,
    /// Space for responses, if they are buffered.
    pub response_buffer: Option<Arc<BufferSpace>>,
    /// Fields that the route's templates use.
    pub fields: Vec<RequestField>,
    /// Value of `rewrite.https_redirects`.
    pub has_https_redirects: bool,
    /// Value of `cache`.
    pub cache: Option<Box<CacheRules>>,
}

compare!(EdgeRules {
    equal: forgeable, max_body, cors, compression, grpc_web, error_page, is_sticky, is_to_login_service, files,
        request_buffer, response_buffer, fields, has_https_redirects, cache;
    unchanged: allow;
});

impl EdgeRules {
    /// True if `allow` neither admits nor refuses this client by its address and certificate alone.
    pub fn asks_for_login(&self, client: IpAddr, peer: Option<&str>) -> bool {
        let entries = self.allow.as_deref().unwrap_or_default();
        let first = entries.iter().find(|entry| entry.admits_connection(client, peer));
        first.is_some_and(AccessRule::needs_request)
    }
}

/// Statuses at which the direct response of a fallback replaces the body.
#[derive(Debug, PartialEq)]
pub struct ErrorPage {
    /// Statuses that get the page.
    pub statuses: Box<[RangeInclusive<u16>]>,
}

/// Edge settings of a route whose other fields are compiled; none if it has none.
pub(crate) fn rules(
    route: &Route,
    written: &written::Route,
    policy: &Policy,
    cx: &mut CompileContext<'_>,
) -> Option<Box<EdgeRules>> {
    let action = &route.action;
    let (entries, fallback) = (&policy.allow.0, policy.fallback.value.as_deref());
    let last = fallback.and_then(|fallback| cx.clusters.get(fallback.cluster.as_ref()?.as_str()));
    let mut reached = action
        .clusters()
        .iter()
        .chain(last)
        .filter_map(|id| cx.written_cluster(*id));
    let grpc_web = policy.grpc_web.value;
    let is_sticky = reached.any(|(_, cluster)| cluster.sticky.is_some());
    let files = (written.files.as_ref()).map(|folder| Arc::new(files::rules(folder, action, cx)));
    // Transactions and copies read their requests to the end themselves.
    let (buffers_requests, buffers_responses) = match (&policy.buffer.value, action) {
        (Some(buffer), Action::Forward(target)) => (
            buffer.requests.value && !matches!(target, Target::Replicated(_)),
            buffer.responses.value,
        ),
        _ => (false, false),
    };
    let mut used_fields = Vec::new();
    let of_files = files.iter().flat_map(|files| files.headers.request_fields());
    for field in fields(route).into_iter().chain(of_files) {
        if !used_fields.contains(field) {
            used_fields.push(field.clone());
        }
    }
    let rules = EdgeRules {
        is_sticky,
        is_to_login_service: false,
        forgeable: Box::default(),
        allow: (!entries.is_empty()).then(|| {
            let rules = allow::rules(&policy.allow, cx);
            // A route with an empty condition admits nobody.
            match empty_condition(&written.matches, &cx.out.sources) {
                Some(_) => Arc::from([]),
                None => rules,
            }
        }),
        max_body: policy
            .max_body_size
            .as_ref()
            .map(|limit| limit.value.map(|size| size.0)),
        cors: policy
            .cors
            .value
            .as_ref()
            .map(|written| cors(written, grpc_web, cx)),
        grpc_web,
        compression: policy
            .compression
            .value
            .as_ref()
            .map(|written| compression(written, cx)),
        error_page: fallback.and_then(error_page),
        files,
        request_buffer: buffers_requests.then(|| files::buffer_space(cx)),
        response_buffer: buffers_responses.then(|| files::buffer_space(cx)),
        fields: used_fields,
        has_https_redirects: (written.rewrite.as_ref()).is_some_and(|rewrite| rewrite.https_redirects.value),
        cache: crate::cache::rules(route, written, policy, cx).map(Box::new),
    };
    // A request keeps its share with the state of its edge steps.
    let has_shares = matches!(action, Action::Forward(Target::Shares(_)));
    (has_shares || !rules.is_unchanged(&EdgeRules::default())).then(|| Box::new(rules))
}

/// Fields of all templates in a route.
fn fields(route: &Route) -> Vec<&RequestField> {
    let mut all: Vec<_> = route.request_headers.request_fields().collect();
    all.extend(route.response_headers.request_fields());
    all.extend(route.rewrite.iter().flat_map(|rewrite| rewrite.request_fields()));
    if let Some(page) = route.fallback_page() {
        all.extend(page.response.request_fields());
    }
    match &route.action {
        Action::Redirect(redirect) => all.extend(redirect.request_fields()),
        Action::Direct(direct) => all.extend(direct.request_fields()),
        Action::Forward(Target::Shares(shares)) => {
            for share in &shares.entries {
                if let Share::Cluster {
                    request_headers,
                    response_headers,
                    ..
                } = share
                {
                    all.extend(
                        request_headers
                            .request_fields()
                            .chain(response_headers.request_fields()),
                    );
                }
            }
        }
        Action::Forward(_) | Action::AcmeChallenge(_) | Action::Transaction(_) => {}
    }
    all
}

fn cors(written: &Cors, grpc_web: bool, cx: &mut CompileContext<'_>) -> CorsRules {
    let credentials = written.credentials.value;
    CorsRules {
        origins: once(
            cx,
            |shared| &mut shared.origins,
            (written.origins.span, must_name_origins(written)),
            |cx| origins(written, cx),
        ),
        methods: once(
            cx,
            |shared| &mut shared.names,
            (written.methods.span, "methods"),
            |_| {
                written
                    .methods
                    .iter()
                    .map(|method| method.as_str().to_owned())
                    .collect()
            },
        ),
        headers: match &written.headers {
            Some(names) => once(
                cx,
                |shared| &mut shared.names,
                (
                    names.span,
                    if grpc_web {
                        "headers with gRPC-Web"
                    } else {
                        "headers"
                    },
                ),
                |_| {
                    let implied = REQUEST_HEADERS.into_iter().filter(|_| grpc_web);
                    let listed = names.iter().map(|name| name.as_str());
                    listed.chain(implied).map(str::to_owned).collect()
                },
            ),
            None => ["*".to_owned()].into(),
        },
        expose: once(
            cx,
            |shared| &mut shared.exposed,
            written.expose.span,
            |_| {
                let exposed: Vec<&str> = written.expose.iter().map(|name| name.as_str()).collect();
                exposed.join(", ").parse().ok().filter(|_| !exposed.is_empty())
            },
        ),
        credentials,
        max_age: written.max_age.as_secs(),
    }
}

fn must_name_origins(written: &Cors) -> bool {
    written.credentials.value && !written.insecure_any_origin.value
}

fn origins(written: &Cors, cx: &mut CompileContext<'_>) -> Arc<[String]> {
    let mut origins = Vec::new();
    if written.origins.is_empty() {
        cx.error(
            "E0632",
            "`origins` is empty",
            written.origins.span,
            "name at least one origin",
        );
    }
    for origin in written.origins.iter() {
        match origin_pattern(origin) {
            Ok(pattern) if pattern == "*" && must_name_origins(written) => cx.error(
                "E0632",
                "`credentials` cannot be allowed for every origin",
                origin.span,
                "any site could act as the user; list the allowed origins",
            ),
            Ok(pattern) => origins.push(pattern),
            Err(why) => cx.error(
                "E0632",
                format!("`{}` is not an origin", origin.value),
                origin.span,
                Advice::with_samples(why, &["https://app.example"]),
            ),
        }
    }
    origins.into()
}

fn compression(written: &Compression, cx: &mut CompileContext<'_>) -> CompressionRules {
    CompressionRules {
        types: match &written.types {
            Some(listed) => once(
                cx,
                |shared| &mut shared.names,
                (listed.span, "types"),
                |cx| media_types(listed, cx),
            ),
            None => DEFAULT_TYPES.map(str::to_owned).into(),
        },
        min_size: written.min_size.0,
    }
}

fn media_types(listed: &Sp<Many<String>>, cx: &mut CompileContext<'_>) -> Arc<[String]> {
    if listed.is_empty() {
        cx.error(
            "E0633",
            "`types` is empty",
            listed.span,
            "name at least one media type",
        );
    }
    let types: Arc<[String]> = listed.iter().map(|name| name.to_ascii_lowercase()).collect();
    for (name, written) in types.iter().zip(listed.iter()) {
        let has_form = name
            .split_once('/')
            .is_some_and(|(kind, subtype)| is_token(kind) && is_token(subtype));
        if !has_form || name.matches('*').count() > 1 {
            let label = "a type looks like `text/html` or `text/*`";
            cx.error(
                "E0633",
                format!("`{name}` is not a media type"),
                written.span,
                label,
            );
        } else if is_message_stream(name) {
            let label = advice!("clients read this type as a stream, one message at a time; remove " RemoveMarked("it") " from the list");
            cx.error(
                "E0633",
                format!("`{name}` is never compressed"),
                written.span,
                label,
            );
        }
    }
    types
}

fn error_page(written: &Fallback) -> Option<ErrorPage> {
    written.direct_response.as_ref()?;
    let statuses: Box<[_]> = written
        .when
        .iter()
        .filter_map(|when| match &when.value {
            StatusOr::Status(range) => Some(range.from..=range.to),
            StatusOr::Word(_) => None,
        })
        .collect();
    (!statuses.is_empty()).then_some(ErrorPage { statuses })
}

/// Sticky cookie of a cluster.
pub(crate) fn sticky(name: &str, cluster: &Cluster) -> Option<Arc<StickyCookie>> {
    let written = cluster.sticky.value.as_ref()?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name = match &written.cookie {
        Some(cookie) => cookie.value.clone(),
        None if name.chars().all(is_plain) => format!("__bellwether_e_{name}"),
        None => format!("__bellwether_e_{:x}", xxhash_rust::xxh3::xxh3_64(name.as_bytes())),
    };
    Some(Arc::new(StickyCookie {
        name,
        ttl: written.ttl.as_secs(),
    }))
}
