//! Explanation of how a request would be handled, from a snapshot.
//!
//! The route comes from the same table as for real requests, so it is always correct. For the routes before it, the plain
//! rules show which condition failed. Nothing is sent, picked or counted.
//!
//! The same function serves the API, with the snapshot of a running proxy, and the command line, with one that is
//! compiled from a file.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bellwether_core::{Moment, spiffe};
use http::{HeaderName, HeaderValue, Method, Uri, header};
use serde::{Deserialize, Serialize};

use super::breakers::{InTheWay, in_the_way};
use super::explain_edge::{self, EdgeNote};
use super::explain_fallback;
use super::explain_spelling;
use super::inspect::{ActionView, ClusterShare};
use super::limits;
use super::placement::{self, Placement};
use bellwether_cluster::{Cluster, Endpoint, health};
use bellwether_headers::Headers;
use bellwether_message::forwarded::Scheme;
use bellwether_message::operation::Operation;
use bellwether_route::RequestView;
use bellwether_snapshot::rate::LimitStep;
use bellwether_snapshot::{Listener, OtherSpelling, Route, Snapshot};

/// Maximum number of similar routes that are shown if none matched.
const NEAREST: usize = 3;

/// A request that is to be explained.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplainedRequest {
    /// Method, as in the request line.
    #[serde(default = "get")]
    pub method: String,
    /// Address, such as `https://shop.example/orders?x=1`, or a path if the host is among the headers.
    pub url: String,
    /// Headers by name.
    #[serde(default)]
    pub headers: BTreeMap<String, HeaderValues>,
    /// Address of the client; this machine if absent.
    #[serde(default)]
    pub client_ip: Option<IpAddr>,
    /// SPIFFE ID of the client; it has no certificate if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Name of the listener; if absent, the first that fits the address.
    #[serde(default)]
    pub listener: Option<String>,
    /// Body of the request, if it matters for telling reads from writes.
    #[serde(default)]
    pub body: String,
}

fn get() -> String {
    "GET".to_owned()
}

/// A single value of a header, or several.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HeaderValues {
    /// A single value.
    One(String),
    /// Several values.
    Many(Vec<String>),
}

impl HeaderValues {
    fn iter(&self) -> impl Iterator<Item = &String> {
        match self {
            Self::One(value) => std::slice::from_ref(value).iter(),
            Self::Many(values) => values.iter(),
        }
    }
}

/// Reason why a request cannot be explained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    /// The method is invalid.
    #[error("`{0}` is not a method")]
    Method(String),
    /// The address is invalid.
    #[error("`{0}` is not an address like https://shop.example/orders")]
    Url(String),
    /// There is no host, neither in the address nor in the headers.
    #[error("the request has no host: write it into the address or as a `host` header")]
    NoHost,
    /// A header is invalid.
    #[error("`{0}` is not a header")]
    Header(String),
    /// The peer is invalid.
    #[error("`{0}` is not a SPIFFE ID like spiffe://prod/ns/shop/sa/web")]
    Peer(String),
    /// There is no listener with this name.
    #[error("there is no listener `{name}`; listeners: {known}")]
    Listener {
        /// Requested name.
        name: String,
        /// Existing names.
        known: String,
    },
    /// There are no listeners.
    #[error("there is no listener")]
    NoListener,
}

/// Expected handling of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Explanation {
    /// Method as requested.
    pub method: String,
    /// Address as requested.
    pub url: String,
    /// Listener that receives the request.
    pub listener: String,
    /// Address of the listener.
    pub address: String,
    /// Address of the client, after headers of trusted proxies were evaluated.
    pub client_ip: IpAddr,
    /// Normalised path, by which the request is matched; absent if the path is refused.
    pub path: Option<String>,
    /// Route that matches the request.
    pub route: Option<MatchedRoute>,
    /// Routes before the matching one, each with the first condition that failed.
    pub skipped: Vec<Skipped>,
    /// Routes with the fewest failed conditions, if none matched.
    pub nearest: Vec<Near>,
    /// Endpoints of the clusters to which the route forwards.
    pub candidates: Vec<EndpointChoice>,
    /// Choice of the endpoint in clusters with a leader.
    #[serde(default)]
    pub placements: Vec<Placement>,
    /// Circuit breakers that do not let all requests pass now.
    #[serde(default)]
    pub breakers: Vec<InTheWay>,
    /// Access rules, CORS and other edge settings of the route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edge: Vec<EdgeNote>,
    /// Summary in one sentence.
    pub result: String,
}

/// Route that matches the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MatchedRoute {
    /// Name of the route.
    pub(crate) name: String,
    /// Position in the configuration.
    pub(crate) origin: String,
    /// Action of the route.
    pub(crate) action: ActionView,
    /// Time limit in seconds, from the request to the response headers.
    pub(crate) timeout_seconds: Option<f64>,
    /// Number of attempts after the first.
    pub(crate) retries: u32,
}

/// A route before the matching one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// Name of the route.
    pub(crate) route: String,
    /// First condition that failed.
    pub(crate) why: String,
}

/// A route that almost matched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Near {
    /// Name of the route.
    pub(crate) route: String,
    /// Position in the configuration.
    pub(crate) origin: String,
    /// All conditions that failed.
    pub(crate) failing: Vec<String>,
}

/// An endpoint to which the request could go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointChoice {
    /// Name of the cluster.
    pub cluster: String,
    /// Address of the endpoint.
    pub address: String,
    /// Weight, relative to the other endpoints of the cluster.
    pub weight: u32,
    /// Priority; lower numbers are used first.
    pub priority: u8,
    /// Reason why the endpoint would not be used; absent if it can be.
    pub excluded: Option<String>,
}

/// The endpoints that a snapshot from a file lacks, because only a running proxy looks them up.
#[derive(Debug, Default)]
pub struct Unresolved {
    /// Endpoints that are given by a host name.
    pub names: Vec<EndpointChoice>,
    /// Description of the source of service discovery, by the name of the cluster.
    pub sources: BTreeMap<String, String>,
}

/// Explains a request with a snapshot. `now` is the time in a running proxy, and adds its learned state; none for a
/// snapshot that was compiled from a file. It assumes that the `unresolved` names and sources will provide endpoints.
///
/// # Errors
/// The question is invalid.
pub fn explain(
    snapshot: &Snapshot,
    unresolved: &Unresolved,
    question: &ExplainedRequest,
    now: Option<Moment>,
) -> Result<Explanation, QuestionError> {
    let method: Method = question
        .method
        .parse()
        .map_err(|_invalid| QuestionError::Method(question.method.clone()))?;
    let wrong_url = || QuestionError::Url(question.url.clone());
    let uri: Uri = question.url.parse().map_err(|_invalid| wrong_url())?;
    // Texts such as `a/b` and `shop.example` are valid without a scheme, but are no addresses here.
    if uri.scheme().is_none() && !question.url.starts_with('/') {
        return Err(wrong_url());
    }
    let mut headers = fields(&question.headers)?;
    let compiled = listener(snapshot, question.listener.as_deref(), &uri)?;
    let listener = &compiled.for_url(&uri);
    if let Some(peer) = question
        .peer
        .as_ref()
        .filter(|peer| !spiffe::is_workload_id(peer))
    {
        return Err(QuestionError::Peer(peer.clone()));
    }
    let connection = listener.described_facts(&uri, question.peer.as_deref());
    let host = match headers.get(header::HOST) {
        Some(host) => String::from_utf8_lossy(host.as_bytes()).into_owned(),
        None => uri.authority().ok_or(QuestionError::NoHost)?.to_string(),
    };
    // As for a real request, so that keys of limits find it.
    if let Ok(value) = HeaderValue::from_str(&host) {
        headers.insert(header::HOST, value);
    }
    let peer = question.client_ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let client_ip = listener.trusted.client_ip(peer, &headers);
    let mut explanation = Explanation {
        method: question.method.clone(),
        url: question.url.clone(),
        listener: listener.name.to_string(),
        address: listener.address.to_string(),
        client_ip,
        path: None,
        route: None,
        skipped: Vec::new(),
        nearest: Vec::new(),
        candidates: Vec::new(),
        placements: Vec::new(),
        breakers: Vec::new(),
        edge: Vec::new(),
        result: String::new(),
    };
    // A client takes the name for its handshake from the address.
    let name = uri.host().unwrap_or(&host);
    if let Some(result) = by_name(listener, snapshot, unresolved, name, &host, peer) {
        explanation.result = result;
        return Ok(explanation);
    }
    if let Some(port) = uri.port_u16().filter(|port| listener.never_parses(*port)) {
        explanation.result = format!(
            "port {port} is not in this listener's `http_ports`, so the connection would not be parsed as HTTP. Routes that \
             block a path or limit a rate do not apply to it"
        );
        return Ok(explanation);
    }
    let path = match listener.path_to_match(uri.path()) {
        Ok(path) => path,
        Err(error) => {
            explanation.result = format!("would be refused with 400: {error}");
            return Ok(explanation);
        }
    };
    let view = RequestView {
        connection: &connection,
        host: &host,
        path: &path,
        query: uri.query(),
        method: &method,
        headers: &headers,
        client_ip,
        is_https: listener.client_scheme(uri.scheme_str(), peer, &headers) == Scheme::Https,
    };
    explanation.path = Some(path.clone().into_owned());
    if let Some(set) = listener.refusing_set(&view, uri.path()) {
        explanation.result =
            format!("would be refused with 403: `{set}` of `caller_rules` does not admit this caller");
        return Ok(explanation);
    }
    let (index, spelling) = match listener.resolve_with_spelling(snapshot, &view, uri.path()) {
        Ok((resolved, _)) if resolved.is_denied => {
            let route = listener.route_at(snapshot, resolved.index);
            explanation.result = format!(
                "would be refused with 403: a service could read its headers or query either as those of route `{}`, or not",
                route.map_or("", |route| &route.name)
            );
            return Ok(explanation);
        }
        Ok((resolved, spelling)) => (resolved.index, spelling),
        Err(error) => {
            explanation.result = format!("would be refused with 400: {error}");
            return Ok(explanation);
        }
    };
    match index {
        Some(index) => {
            found(&mut explanation, snapshot, unresolved, listener, &view, index);
            let path = spelling
                .as_ref()
                .and_then(OtherSpelling::path_to_rewrite)
                .unwrap_or(view.path);
            let view = RequestView { path, ..view };
            if let Some(route) = listener.route_at(snapshot, Some(index)) {
                place(
                    &mut explanation,
                    snapshot,
                    unresolved,
                    route,
                    &view,
                    question,
                    now,
                );
                if let Some(now) = now {
                    ask_breakers(&mut explanation, snapshot, route, now);
                    let is_diverted = explain_fallback::amend(&mut explanation, snapshot, route);
                    ask_limits(&mut explanation, snapshot, route, &view, is_diverted, now);
                }
                add_edge(&mut explanation, snapshot, route, &view, &question.body, now);
                explanation.edge.extend(explain_fallback::note(snapshot, route));
            }
        }
        None => not_found(&mut explanation, snapshot, listener, &view),
    }
    if let Some(spelling) = &spelling {
        explain_spelling::add(&mut explanation, snapshot, spelling, &view, now);
    }
    let file_route = (spelling.as_ref().and_then(OtherSpelling::file_route))
        .and_then(|index| snapshot.routes.get(index as usize).map(|route| &**route));
    if let Some(route) = file_route.or_else(|| listener.route_at(snapshot, index)) {
        explain_spelling::add_file_aliases(&mut explanation, snapshot, listener, route, &view);
    }
    add_other_services(&mut explanation, snapshot, compiled, listener, index);
    Ok(explanation)
}

/// Adds the routes above the one `taken` that the `compiled` listener has for other Services than the one that was `called`.
fn add_other_services(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    compiled: &Listener,
    called: &Listener,
    taken: Option<usize>,
) {
    let taken = taken.and_then(|index| called.routes.get(index));
    for (index, id) in compiled
        .routes
        .iter()
        .take_while(|id| Some(*id) != taken)
        .enumerate()
    {
        let services = compiled.services_at(index);
        let route = compiled.route_at(snapshot, Some(index));
        let Some(route) = route.filter(|_| !services.is_empty() && !called.routes.contains(id)) else {
            continue;
        };
        let why = snapshot
            .mask
            .quotation(&format!("not a call to the Service {}", services.join(" or ")));
        if taken.is_some() {
            let place = index.min(explanation.skipped.len());
            explanation.skipped.insert(
                place,
                Skipped {
                    route: route.name.to_string(),
                    why,
                },
            );
        } else if explanation.nearest.len() < NEAREST {
            explanation.nearest.push(Near {
                route: route.name.to_string(),
                origin: snapshot.origin(route).to_owned(),
                failing: vec![why],
            });
        }
    }
}

/// Result for a request that `sni` keeps from the routes, on a connection that asks for `name`.
fn by_name(
    listener: &Listener,
    snapshot: &Snapshot,
    unresolved: &Unresolved,
    name: &str,
    host: &str,
    client: IpAddr,
) -> Option<String> {
    let table = listener.sni.as_ref()?;
    let Some(tcp) = listener.tcp_for(Some(name)) else {
        let refusal =
            || format!("would be refused with 421: {host} and {name} belong to different entries of `sni`");
        return table.is_misdirected(host, Some(name)).then(refusal);
    };
    let shares = ClusterShare::of_tcp(tcp, snapshot);
    let used = shares.iter().filter(|share| share.share > 0.0);
    let clusters: Vec<&str> = used.map(|share| share.cluster.as_str()).collect();
    if clusters.is_empty() {
        return Some(format!("would be reset: no entry of `sni` takes {name}"));
    }
    if !tcp.allow.admit(client) {
        return Some(format!("would be reset: `tcp.allow` does not admit {client}"));
    }
    let entry = table.find(Some(name)).filter(|entry| entry.tcp.is_some());
    let is_terminated = entry.map_or(listener.tls.is_some(), |entry| entry.terminate.is_some());
    let how = if is_terminated { "decrypted" } else { "as they are" };
    let by = entry.map_or_else(
        || "`tcp`".to_owned(),
        |entry| format!("`sni` entry {}", entry.label),
    );
    let names = clusters.join(" or ");
    let is_usable = |candidate: &EndpointChoice| candidate.excluded.is_none();
    let is_discovered = clusters.iter().any(|name| unresolved.sources.contains_key(*name));
    let has_endpoint = is_discovered || candidates(snapshot, unresolved, &clusters).iter().any(is_usable);
    Some(match has_endpoint {
        true => format!("{by} would pass the bytes, {how}, to cluster {names}"),
        false => format!("would be reset: cluster {names} of {by} has no endpoint that may be used"),
    })
}

fn fields(asked: &BTreeMap<String, HeaderValues>) -> Result<Headers, QuestionError> {
    let mut headers = Headers::new();
    for (name, values) in asked {
        let wrong = || QuestionError::Header(name.clone());
        let field: HeaderName = name.parse().map_err(|_invalid| wrong())?;
        for value in values.iter() {
            let value = HeaderValue::from_str(value).map_err(|_invalid| wrong())?;
            headers.append(&field, value);
        }
    }
    Ok(headers)
}

/// Listener with this name, or without a name the one that fits the address.
fn listener<'a>(
    snapshot: &'a Snapshot,
    name: Option<&str>,
    uri: &Uri,
) -> Result<&'a Arc<Listener>, QuestionError> {
    let Some(name) = name else {
        return snapshot.listener_for(uri).ok_or(QuestionError::NoListener);
    };
    snapshot.listener(name).ok_or_else(|| QuestionError::Listener {
        name: name.to_owned(),
        known: snapshot
            .listeners
            .iter()
            .map(|listener| &*listener.name)
            .collect::<Vec<_>>()
            .join(", "),
    })
}

fn found(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    unresolved: &Unresolved,
    listener: &Listener,
    view: &RequestView<'_>,
    index: usize,
) {
    let Some(route) = listener.route_at(snapshot, Some(index)) else {
        return;
    };
    let why = |index: usize| {
        let settings = listener.table.settings(index)?;
        let mismatch = settings.mismatch(view)?;
        Some(snapshot.mask.quotation(&settings.describe(&mismatch, view)))
    };
    explanation.skipped = (0..index)
        .filter_map(|earlier| {
            Some(Skipped {
                route: listener.route_at(snapshot, Some(earlier))?.name.to_string(),
                why: why(earlier)?,
            })
        })
        .collect();
    let action = ActionView::new(&route.action, snapshot);
    match &action {
        ActionView::Transaction { .. } => "would run a transaction".clone_into(&mut explanation.result),
        ActionView::Replicate { cluster, rule } => {
            explanation.result = format!("would be sent to {cluster}: {rule}");
        }
        ActionView::Redirect => "would be redirected".clone_into(&mut explanation.result),
        ActionView::DirectResponse { status } => {
            explanation.result = format!("would be answered with {status}");
        }
        ActionView::Forward { clusters, statuses } if clusters.iter().all(|share| share.share <= 0.0) => {
            let statuses: Vec<String> = statuses.iter().map(|share| share.status.to_string()).collect();
            explanation.result = format!("would be answered with {}", statuses.join(" or "));
        }
        ActionView::Forward { .. } if route.action.clusters().is_empty() => {
            "would be sent to what was called".clone_into(&mut explanation.result);
        }
        ActionView::Forward { clusters, .. } => {
            let used = clusters.iter().filter(|share| share.share > 0.0);
            let names: Vec<&str> = used.map(|share| share.cluster.as_str()).collect();
            explanation.candidates = candidates(snapshot, unresolved, &names);
            explanation.result = unresolved.sentence(&names, &explanation.candidates);
        }
    }
    explanation.route = Some(MatchedRoute {
        name: route.name.to_string(),
        origin: snapshot.origin(route).to_owned(),
        action,
        timeout_seconds: route.timeout.map(|timeout| timeout.as_secs_f64()),
        retries: route.retry.as_ref().map_or(0, |retry| retry.policy.num_retries),
    });
}

/// Adds the choice of the endpoint in clusters with a leader.
fn place(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    unresolved: &Unresolved,
    route: &Route,
    view: &RequestView<'_>,
    question: &ExplainedRequest,
    now: Option<Moment>,
) {
    let Some(ActionView::Forward { clusters: shares, .. }) =
        explanation.route.as_ref().map(|route| &route.action)
    else {
        return;
    };
    let asked = |cluster: &&Arc<Cluster>| {
        let is_used = (shares.iter()).any(|share| share.share > 0.0 && *share.cluster == *cluster.name);
        let mut candidates = explanation.candidates.iter();
        candidates.any(|candidate| *candidate.cluster == *cluster.name)
            || (is_used && unresolved.sources.contains_key(&*cluster.name))
    };
    let clusters: Vec<_> = snapshot.clusters.iter().filter(asked).collect();
    if clusters.iter().all(|cluster| cluster.leadership.is_none()) {
        return;
    }
    let Some(operation) = placement::operation(route, view, question.body.as_bytes()) else {
        "would be refused with 405: a mutation must be sent with POST".clone_into(&mut explanation.result);
        return;
    };
    let placements = clusters.iter().filter_map(|cluster| {
        let leadership = cluster.leadership.as_ref()?;
        Some(placement::placement(
            cluster, leadership, route, view, operation, now,
        ))
    });
    explanation.placements = placements.collect();
    for placement in &explanation.placements {
        let of_cluster = |candidate: &&mut EndpointChoice| candidate.cluster == placement.cluster;
        let mut known = clusters.iter();
        let Some(cluster) = known.find(|cluster| *cluster.name == *placement.cluster) else {
            continue;
        };
        for candidate in explanation.candidates.iter_mut().filter(of_cluster) {
            let mut same = cluster.endpoints.iter();
            if same.any(|endpoint| {
                *endpoint.label == *candidate.address && placement.insists_on(endpoint, cluster)
            }) {
                candidate.excluded = None;
            } else if candidate.excluded.is_none() {
                candidate.excluded = placement.passes_over(&candidate.address);
            }
        }
    }
    let names: Vec<&str> = clusters.iter().map(|cluster| &*cluster.name).collect();
    explanation.result = match &*explanation.placements {
        [only] if names.len() == 1 && only.asked.is_empty() => match now {
            Some(_) => format!("would go to no endpoint now: {}", only.why),
            None if only.operation == "write" => format!("would be sent to the leader of {}", only.cluster),
            None => unresolved.sentence(&names, &explanation.candidates),
        },
        _ => unresolved.sentence(&names, &explanation.candidates),
    };
}

/// Replaces the result if a limit stops the request now. Limits of routes apply before breakers, those of clusters after.
fn ask_limits(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    route: &Route,
    view: &RequestView<'_>,
    is_diverted: bool,
    now: Moment,
) {
    let passes = !is_diverted && !explanation.breakers.iter().any(|breaker| breaker.refuses);
    let of_clusters = || limits::of_clusters(snapshot, route).filter(|_| passes);
    if let Some(result) = limits::of_route(route, view, now).or_else(of_clusters) {
        explanation.result = result;
    }
}

/// Adds the edge settings, which can end the request before all else.
fn add_edge(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    route: &Route,
    view: &RequestView<'_>,
    body: &str,
    now: Option<Moment>,
) {
    let Some(rules) = &route.edge else { return };
    explanation.edge = explain_edge::notes(snapshot, route, rules, view);
    if let Some(result) = explain_edge::of_files(route, view, &explanation.result) {
        explanation.result = result;
    }
    let before_login = now.and_then(|now| limits::of_rates(route, LimitStep::BeforeLogin(rules), view, now));
    if let Some(result) = explain_edge::result(rules, view, body, before_login, &explanation.result) {
        explanation.result = result;
    }
}

/// Adds the circuit breakers that affect the request now.
fn ask_breakers(explanation: &mut Explanation, snapshot: &Snapshot, route: &Route, now: Moment) {
    let ids = route.action.clusters();
    let clusters = ids.iter().filter_map(|id| Some((*id, snapshot.cluster(*id)?)));
    let mut names = Vec::new();
    let mut is_refused = true;
    for (id, cluster) in clusters {
        let mut candidates = explanation.candidates.iter_mut();
        if !candidates.any(|candidate| *candidate.cluster == *cluster.name) {
            continue;
        }
        names.push(&*cluster.name);
        if let Some(place) = route.breakers.at_endpoints(id) {
            for endpoint in &cluster.endpoints {
                let shut = endpoint
                    .guards
                    .get(place)
                    .and_then(|active_breaker| in_the_way(active_breaker, now));
                let mut candidates = explanation.candidates.iter_mut();
                let candidate = candidates.find(|candidate| {
                    *candidate.cluster == *cluster.name && *candidate.address == *endpoint.label
                });
                if let (Some(breaker), Some(candidate)) = (shut.filter(|shut| shut.refuses), candidate) {
                    let why = format!("its breaker is {} {}", breaker.state, breaker.why);
                    candidate.excluded.get_or_insert(why);
                }
            }
        }
        let mut placements = explanation.placements.iter();
        let operation = match placements.find(|placement| *placement.cluster == *cluster.name) {
            Some(placement) if placement.operation == "read" => Operation::Read,
            Some(_) | None => Operation::Write,
        };
        let guards = route.breakers.toward(id);
        let breaker = guards.and_then(|guards| in_the_way(guards.of(operation), now));
        is_refused &= breaker.as_ref().is_some_and(|breaker| breaker.refuses);
        if let Some(breaker) = breaker
            && !explanation.breakers.contains(&breaker)
        {
            explanation.breakers.push(breaker);
        }
    }
    if let (true, Some(breaker)) = (is_refused, explanation.breakers.first()) {
        explanation.result = explain_fallback::of_breaker(snapshot, route, breaker);
    } else if !route.breakers.places().is_empty() && explanation.placements.is_empty() {
        explanation.result = sentence(&names, &explanation.candidates);
    }
}

fn candidates(snapshot: &Snapshot, unresolved: &Unresolved, clusters: &[&str]) -> Vec<EndpointChoice> {
    let mut candidates = Vec::new();
    let clusters = clusters
        .iter()
        .filter_map(|name| snapshot.clusters.iter().find(|cluster| &*cluster.name == *name));
    for cluster in clusters {
        let priorities = cluster.endpoints.iter().filter(|endpoint| endpoint.is_usable());
        let named = (unresolved.names.iter()).filter(|named| *named.cluster == *cluster.name);
        let first = (priorities.map(|endpoint| endpoint.priority))
            .chain(named.clone().map(|named| named.priority))
            .min();
        let known = cluster.endpoints.iter().map(|endpoint| EndpointChoice {
            cluster: cluster.name.to_string(),
            address: endpoint.label.to_string(),
            weight: endpoint.weight,
            priority: endpoint.priority,
            excluded: why_not(endpoint),
        });
        for mut candidate in known.chain(named.cloned()) {
            if candidate.weight == 0 {
                candidate.excluded = Some("its weight is 0".to_owned());
            } else if candidate.excluded.is_none() && Some(candidate.priority) != first {
                candidate.excluded = Some("endpoints of a lower priority number are available".to_owned());
            }
            candidates.push(candidate);
        }
    }
    candidates
}

/// State of an endpoint that is out of service, with the sources that object to it and their reasons.
fn why_not(endpoint: &Endpoint) -> Option<String> {
    let availability = endpoint.state.availability();
    let objections = health::objections(&endpoint.state.arbiter.grounds())?;
    Some(format!("{}: {objections}", availability.state().name()))
}

impl Unresolved {
    /// The result for clusters of which some may get their endpoints from service discovery.
    fn sentence(&self, clusters: &[&str], candidates: &[EndpointChoice]) -> String {
        let discovered = clusters.iter().filter_map(|cluster| {
            Some(format!(
                "an endpoint of {cluster} from {}",
                self.sources.get(*cluster)?
            ))
        });
        let discovered = Vec::from_iter(discovered).join(", or to ");
        if discovered.is_empty() {
            return sentence(clusters, candidates);
        }
        let mut listed = clusters.to_vec();
        listed.retain(|cluster| !self.sources.contains_key(*cluster));
        match candidates.iter().any(|candidate| candidate.excluded.is_none()) {
            true => format!("{}, or to {discovered}", sentence(&listed, candidates)),
            false => format!("would be sent to {discovered}"),
        }
    }
}

fn sentence(clusters: &[&str], candidates: &[EndpointChoice]) -> String {
    let usable: Vec<&EndpointChoice> = candidates.iter().filter(|c| c.excluded.is_none()).collect();
    let clusters = clusters.join(" or ");
    match &*usable {
        [] => format!("would be answered with 503: cluster {clusters} has no endpoint that may be used"),
        [only] => format!("would be sent to {}", only.address),
        several => format!(
            "would be sent to one of {} endpoints of {clusters}",
            several.len()
        ),
    }
}

fn not_found(
    explanation: &mut Explanation,
    snapshot: &Snapshot,
    listener: &Listener,
    view: &RequestView<'_>,
) {
    let result = match listener
        .capture
        .as_ref()
        .and_then(|capture| capture.unrouted.as_ref())
    {
        Some(_) => "no route: would be sent to its original destination",
        None => "no route: would be answered with 404",
    };
    result.clone_into(&mut explanation.result);
    let near = listener.table.nearest(view, NEAREST).into_iter();
    explanation.nearest = near
        .filter_map(|miss| {
            let route = listener.route_at(snapshot, Some(miss.index))?;
            let settings = listener.table.settings(miss.index)?;
            let failing = miss
                .failing
                .iter()
                .map(|mismatch| snapshot.mask.quotation(&settings.describe(mismatch, view)));
            Some(Near {
                route: route.name.to_string(),
                origin: snapshot.origin(route).to_owned(),
                failing: failing.collect(),
            })
        })
        .collect();
}

impl Explanation {
    /// Explanation as text, for the command line.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing into a String cannot fail, here and below.
        _ = writeln!(text, "listener  {} ({})", self.listener, self.address);
        if let Some(path) = &self.path
            && !self
                .url
                .split(['?', '#'])
                .next()
                .is_some_and(|url| url.ends_with(path))
        {
            _ = writeln!(text, "path      {path}");
        }
        if let Some(route) = &self.route {
            self.write_route(route, &mut text);
        } else if self.path.is_some() {
            text.push_str("no route\n");
            for near in &self.nearest {
                _ = writeln!(text, "  {:<20} {}", near.route, near.failing.join("; "));
            }
        }
        _ = writeln!(text, "result    {}", self.result);
        text
    }

    fn write_route(&self, route: &MatchedRoute, text: &mut String) {
        _ = writeln!(text, "route     {:<30} {}", route.name, route.origin);
        let names = self.skipped.iter().map(|skipped| skipped.route.len());
        let width = names.max().unwrap_or(0);
        for (index, skipped) in self.skipped.iter().enumerate() {
            let title = if index == 0 { "skipped" } else { "" };
            _ = writeln!(text, "  {title:<8}{:<width$}  {}", skipped.route, skipped.why);
        }
        for note in &self.edge {
            _ = writeln!(text, "{:<10}{}", note.setting, note.effect);
        }
        if let ActionView::Transaction { cases } = &route.action {
            for case in cases {
                _ = writeln!(text, "if        {}: {}", case.when, case.end);
                _ = writeln!(text, "          {}", case.requests.join(", "));
            }
        }
        let ActionView::Forward { clusters, statuses } = &route.action else {
            return;
        };
        for share in clusters {
            let part = if clusters.len() + statuses.len() > 1 {
                format!("  {:.1}% of requests", share.share * 100.0)
            } else {
                String::new()
            };
            _ = writeln!(text, "cluster   {}{part}", share.cluster);
            for candidate in self.candidates.iter().filter(|c| c.cluster == share.cluster) {
                let note = candidate
                    .excluded
                    .as_ref()
                    .map(|why| format!("  not used: {why}"))
                    .unwrap_or_default();
                _ = writeln!(text, "          {}{note}", candidate.address);
            }
            let mut placements = self.placements.iter();
            if let Some(placement) = placements.find(|p| p.cluster == share.cluster) {
                placement.write(text);
            }
        }
        for share in statuses {
            _ = writeln!(
                text,
                "status    {}  {:.1}% of requests",
                share.status,
                share.share * 100.0
            );
        }
        let timeout = route
            .timeout_seconds
            .map_or_else(|| "off".to_owned(), |seconds| format!("{seconds}s"));
        _ = writeln!(text, "policy    timeout {timeout} · retries {}", route.retries);
        for breaker in &self.breakers {
            _ = writeln!(
                text,
                "breaker   {} is {} {}",
                breaker.id, breaker.state, breaker.why
            );
        }
    }
}
