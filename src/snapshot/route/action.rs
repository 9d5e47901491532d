//! What a route does with a request: forwarding, redirects, direct responses and rewrites.

use std::hash::Hash as _;
use std::sync::Arc;

use super::conditions::pattern_of;
use crate::ClusterId;
use crate::compile::{CompileContext, meaning};
use crate::route::policy;
use crate::transaction::{self, TransactionRoute};
use bellwether_config::{Sp, route as written};
use bellwether_message::direct_response::{DirectContent, DirectResponse, DirectResponseError};
use bellwether_message::edits::HeaderEdits;
use bellwether_message::forwarded::Scheme;
use bellwether_message::redirect::{Redirect, RedirectError, RedirectSettings};
use bellwether_message::reverse::ReverseMode;
use bellwether_message::rewrite::{PathRewrite, Rewrite, RewriteError};
use bellwether_route::{HashKey, PatternInput, WeightedSplit};

/// Action of a route.
#[derive(Debug)]
pub enum Action {
    /// Sends the request to a cluster.
    Forward(Target),
    /// Redirects the client.
    Redirect(Box<Redirect>),
    /// Responds without an endpoint.
    Direct(Box<DirectResponse>),
    /// Responds to HTTP-01 challenges of an ACME authority.
    AcmeChallenge(Arc<bellwether_net::tls::AcmeChallenges>),
    /// Runs a transaction.
    Transaction(Arc<TransactionRoute>),
}

/// Destination of a forwarded request.
#[derive(Debug)]
pub enum Target {
    /// A single cluster.
    Cluster(ClusterId),
    /// The original destination of a captured connection.
    Called,
    /// A cluster that the proxy replicates.
    Replicated(Arc<crate::replication::ReplicatedRoute>),
    /// Some endpoints of such a cluster, for one request.
    Among(ClusterId, bellwether_consistency::group::Set),
    /// Several clusters, of which one is chosen by weight.
    Split {
        /// Weights; the indices are those of `clusters`.
        split: WeightedSplit,
        /// Clusters to choose from.
        clusters: Box<[ClusterId]>,
        /// Keys that select the cluster, so that equal values always lead to the same one; chosen at random without keys.
        keys: Box<[HashKey]>,
    },
    /// The same, with edits or a status for some shares. The route has `edge`, so its requests take the general path.
    Shares(Box<crate::shares::Shares>),
}

impl Action {
    /// Clusters to which the action can forward.
    pub fn clusters(&self) -> &[ClusterId] {
        match self {
            Self::Forward(Target::Cluster(id) | Target::Among(id, _)) => std::slice::from_ref(id),
            Self::Forward(Target::Replicated(route)) => std::slice::from_ref(&route.cluster.id),
            Self::Forward(Target::Split { clusters, .. }) => clusters,
            Self::Forward(Target::Shares(shares)) => &shares.clusters,
            Self::Forward(Target::Called)
            | Self::Redirect(_)
            | Self::Direct(_)
            | Self::AcmeChallenge(_)
            | Self::Transaction(_) => &[],
        }
    }

    /// Those of its clusters that get requests, which leaves out the ones with a weight of 0.
    pub fn clusters_in_use(&self) -> impl Iterator<Item = ClusterId> {
        let split = match self {
            Self::Forward(Target::Split { split, .. }) => Some(split),
            Self::Forward(Target::Shares(shares)) => Some(&shares.split),
            _ => None,
        };
        let all = self.clusters().iter().enumerate();
        all.filter(move |(index, _)| split.is_none_or(|split| split.share(*index) > 0.0))
            .map(|(_, id)| *id)
    }
}

/// Copies of requests whose responses are ignored.
#[derive(Debug, PartialEq)]
pub struct Mirror {
    /// Cluster that receives the copies.
    pub cluster: ClusterId,
    /// Share of requests that are copied, 0.0 to 1.0.
    pub share: f64,
}

/// Maximum size of a `body_file` in bytes. The file is kept in memory.
const MAX_BODY_FILE: u64 = 1 << 20;

/// Action of a route, unless it is `weighted_clusters`.
pub(super) fn action(
    name: &str,
    route: &Sp<written::Route>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<Action> {
    if let Some(written) = &route.transaction {
        return Some(Action::Transaction(Arc::new(transaction::route(
            name, route, written, cx,
        ))));
    }
    if let Some(redirect) = &route.redirect {
        let compiled = match &redirect.url {
            Some(url) => redirect_to_url(url, redirect.status.value, &route.matches, cx),
            None => self::redirect(redirect, cx),
        };
        return compiled.map(Box::new).map(Action::Redirect);
    }
    if let Some(answer) = &route.direct_response {
        return direct(answer, None, edits, cx).map(Box::new).map(Action::Direct);
    }
    if let Some(name) = &route.cluster {
        return cx.cluster(name).map(|id| Action::Forward(Target::Cluster(id)));
    }
    if route.files.is_some() && route.weighted_clusters.is_none() {
        let found = DirectResponse::compile(
            200,
            &DirectContent::Text(""),
            std::iter::empty::<(&str, &str)>(),
            None,
        );
        return found.ok().map(Box::new).map(Action::Direct);
    }
    // Any other route without an action is reported by the check of the configuration.
    (cx.document.config.passes_on(route)).then_some(Action::Forward(Target::Called))
}

fn redirect(written: &Sp<Arc<written::Redirect>>, cx: &mut CompileContext<'_>) -> Option<Redirect> {
    let settings = RedirectSettings {
        scheme: written.scheme.as_ref().map(|scheme| match scheme.value {
            written::Scheme::Http => Scheme::Http,
            written::Scheme::Https => Scheme::Https,
        }),
        host: written.host.as_ref().map(|host| host.value.as_str()),
        port: written
            .port
            .as_ref()
            .and_then(|port| u16::try_from(port.value).ok()),
        path: written.path.as_ref().map(|path| path.value.as_str()),
        path_prefix: written.path_prefix.as_ref().map(|path| path.0.as_str()),
        status: u16::try_from(written.status.value).ok(),
    };
    if let Some(path) = &written.path {
        meaning::backslash_group(path, "only `redirect.url` takes groups", cx);
    }
    let error = match Redirect::compile(&settings) {
        Ok(redirect) => return Some(redirect),
        Err(error) => error,
    };
    let path =
        (written.path.as_ref().map(|path| path.span)).or(written.path_prefix.as_ref().map(|path| path.span));
    let (code, at) = match &error {
        RedirectError::ToItself => ("E0512", Some(written.span)),
        RedirectError::Status(_) => ("E0309", Some(written.status.span)),
        RedirectError::TwoPaths => ("E0205", path),
        RedirectError::Path(_) => ("E0316", path),
        RedirectError::Field(_) => ("E0305", written.host.as_ref().map(|host| host.span).or(path)),
    };
    cx.error(
        code,
        "this redirect is not valid",
        at.unwrap_or(written.span),
        error.to_string(),
    );
    None
}

fn redirect_to_url(
    url: &Sp<String>,
    status: u32,
    matches: &written::RouteMatch,
    cx: &mut CompileContext<'_>,
) -> Option<Redirect> {
    // A wrong status or regex has been reported.
    let status = http::StatusCode::from_u16(status.try_into().ok()?).ok()?;
    let pattern = (matches.path_regex.as_ref())
        .map(|regex| cx.shared.pattern(&regex.0, PatternInput::Path))
        .transpose()
        .ok()?;
    let pattern = pattern.map(|pattern| pattern.as_compiled());
    let compile = |url: &str| Redirect::to_url(url, pattern.as_deref(), status);
    let (code, label) = match meaning::with_groups(url, cx, compile) {
        Ok(redirect) => return Some(redirect),
        Err(RewriteError::Path(_)) => (
            "E0316",
            "it must begin with one slash, or with `https://` or `http://` and a host".to_owned(),
        ),
        Err(RewriteError::Group(name)) => (
            "E0307",
            format!("`match` has no `path_regex` with a group {name}"),
        ),
        Err(RewriteError::Dollar) => (
            "E0307",
            "`$1` is a group of `path_regex`; fields look like {host} and {uri}, and %24 is a dollar sign"
                .to_owned(),
        ),
        Err(RewriteError::Pattern(why)) => ("E0307", why),
        Err(RewriteError::Field(error)) => ("E0305", error.to_string()),
    };
    cx.error(code, "this redirect is not valid", url.span, label);
    None
}

pub(super) fn mirror(written: &written::Mirror, cx: &mut CompileContext<'_>) -> Option<Mirror> {
    Some(Mirror {
        cluster: cx.cluster(&written.cluster)?,
        share: written.percent.fraction(),
    })
}

/// Compiles the response of a fallback. Unless they are written, it has the status of the error and the type of its file.
pub(super) fn page(
    written: &Sp<Arc<written::DirectResponse>>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<DirectResponse> {
    let page = direct(written, type_of_file(written).as_deref(), edits, cx)?;
    Some(match written.status.is_written() {
        true => page,
        false => page.keeping_status(),
    })
}

/// Content type of a page by the name of its `body_file`; none if `headers` has one.
pub(crate) fn type_of_file(page: &written::DirectResponse) -> Option<String> {
    if policy::pairs(page.headers.as_ref()).any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
        return None;
    }
    let kind = mime_guess::from_path(&page.body_file.as_ref()?.path).first_raw()?;
    Some(match kind.starts_with("text/") {
        true => format!("{kind}; charset=utf-8"),
        false => kind.to_owned(),
    })
}

/// Compiles a direct response, to which the route applies `edits`.
fn direct(
    written: &Sp<Arc<written::DirectResponse>>,
    content_type: Option<&str>,
    edits: &HeaderEdits,
    cx: &mut CompileContext<'_>,
) -> Option<DirectResponse> {
    let content = match (&written.body_file, &written.body) {
        (Some(file), _) => match read(&file.path, cx) {
            Ok(bytes) => DirectContent::File(bytes),
            Err(why) => {
                cx.error(
                    "E0601",
                    format!("the file `{}` cannot be used", file.written),
                    file.span,
                    why,
                );
                return None;
            }
        },
        (None, Some(text)) => DirectContent::Text(text.value.as_str()),
        (None, None) => DirectContent::Text(""),
    };
    let status = u16::try_from(written.status.value).unwrap_or(u16::MAX);
    let headers = policy::pairs(written.headers.as_ref())
        .map(|(name, value)| (name.value.as_str(), value.value.as_str()))
        .chain(content_type.map(|kind| ("content-type", kind)));
    let grpc = written.grpc_status.as_ref().map(|status| status.0.to_string());
    let error = match DirectResponse::compile(status, &content, headers, grpc.as_deref()) {
        Ok(answer) => return Some(answer.edited_by(edits)),
        Err(error) => error,
    };
    let (code, at) = match &error {
        DirectResponseError::Status(_) => ("E0309", Some(written.status.span)),
        DirectResponseError::NoBody(_) => ("E0209", written.body.as_ref().map(|body| body.span)),
        DirectResponseError::GrpcStatus(_) => {
            ("E0309", written.grpc_status.as_ref().map(|status| status.span))
        }
        DirectResponseError::Header(_) => ("E0314", written.headers.as_ref().map(|headers| headers.span)),
        DirectResponseError::Field(_) => ("E0305", written.body.as_ref().map(|body| body.span)),
    };
    cx.error(
        code,
        "this response is not valid",
        at.unwrap_or(written.span),
        error.to_string(),
    );
    None
}

/// Content of a `body_file`, which is read once for all routes.
fn read(path: &std::path::Path, cx: &mut CompileContext<'_>) -> Result<bytes::Bytes, String> {
    if let Some(known) = cx.shared.bodies.get(path) {
        return Ok(known.clone());
    }
    let size = std::fs::metadata(path).map_err(|error| error.to_string())?.len();
    if size > MAX_BODY_FILE {
        return Err(format!(
            "{size} bytes are too many for a response that is held in memory; the limit is 1MiB"
        ));
    }
    let content = bytes::Bytes::from(std::fs::read(path).map_err(|error| error.to_string())?);
    content.hash(&mut cx.contents);
    cx.document.recording.note(path, &content);
    cx.shared.bodies.insert(path.to_owned(), content.clone());
    Ok(content)
}

pub(super) fn rewrite(written: &Sp<Arc<written::Rewrite>>, cx: &mut CompileContext<'_>) -> Option<Rewrite> {
    let path = if let Some(prefix) = &written.path_prefix {
        Some((PathRewrite::prefix(&prefix.0), prefix.span))
    } else if let Some(path) = &written.path {
        Some((PathRewrite::whole(&path.0), path.span))
    } else {
        written.regex.as_ref().and_then(|regex| {
            let pattern = pattern_of(&regex.pattern, PatternInput::Path, cx)?;
            // Each rewrite has an automaton of its own.
            if let Err(error) = cx.shared.count_pattern(pattern.memory_usage()) {
                cx.error(
                    "E0307",
                    "the regex does not compile",
                    regex.pattern.span,
                    error.to_string(),
                );
                return None;
            }
            meaning::flawed_regex(pattern.path_flaw(true), regex.pattern.span, cx);
            let pattern = pattern.as_compiled();
            let made =
                meaning::with_groups(&regex.substitution, cx, |text| PathRewrite::regex(&pattern, text));
            if let Ok(made) = &made {
                meaning::substitution(&regex.substitution, made, cx);
            }
            let at = match &made {
                Err(RewriteError::Group(_) | RewriteError::Dollar) => regex.substitution.span,
                _ => regex.pattern.span,
            };
            Some((made, at))
        })
    };
    let path = match path {
        None => None,
        Some((Ok(path), _)) => Some(path),
        Some((Err(error), at)) => {
            let code = match &error {
                RewriteError::Path(_) => "E0316",
                RewriteError::Pattern(_) | RewriteError::Group(_) | RewriteError::Dollar => "E0307",
                RewriteError::Field(_) => "E0305",
            };
            cx.error(code, "this rewrite is not valid", at, error.to_string());
            return None;
        }
    };
    let host = written.host.as_ref();
    match Rewrite::new(path, host.map(|host| host.value.as_str())) {
        Ok(rewrite) => Some(rewrite.with_responses(match written.responses.value {
            written::RewriteResponses::Auto => ReverseMode::Auto,
            written::RewriteResponses::All => ReverseMode::All,
            written::RewriteResponses::Off => ReverseMode::Off,
        })),
        Err(error) => {
            cx.error(
                "E0305",
                "no such template",
                host.map_or(written.span, |host| host.span),
                error.to_string(),
            );
            None
        }
    }
}
