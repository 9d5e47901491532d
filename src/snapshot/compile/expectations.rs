//! The `tests:` of a configuration: each request is matched by the compiled tables, without a socket.
//!
//! The tests run with every check and before every reload, so a file that fails its own tests is refused.

use bellwether_core::spiffe::IdPattern;
use http::{HeaderName, HeaderValue, Method, Uri};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::workload::{self, Workload};
use crate::allow::AccessRule;
use crate::{Action, Listener, OtherSpelling, Route, Snapshot, Tcp};
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_config::process::{Expect, Test};
use bellwether_config::table::Word as _;
use bellwether_config::{Document, Sp, advice};
use bellwether_headers::Headers;
use bellwether_message::forwarded::Scheme;
use bellwether_message::operation::{AvailableContent, Classification, Head, Operation, PEEK};
use bellwether_message::path::{self, Spellings};
use bellwether_message::redirect::RedirectedRequest;
use bellwether_message::request_field::RequestValues;
use bellwether_message::template::TemplateValues;
use bellwether_route::RequestView;

/// Client address in all tests.
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Runs the tests. `snapshot` is that of the workload `own`; if that is known, the tests of other workloads are left out.
pub(crate) fn all(document: &Document, snapshot: &Snapshot, own: &Workload, out: &mut Diagnostics) {
    let has_variants = workload::first_use(document).is_some();
    let mut others = BTreeMap::new();
    for test in document.config.tests.iter() {
        let named = test
            .workload
            .as_ref()
            .or(document.config.runtime.workload.as_ref());
        let wanted = named.map_or(Workload::Other, |name| Workload::Named(name.value.clone()));
        if !has_variants || wanted == *own {
            run(test, snapshot, out);
        } else if wanted == Workload::Other || *own == Workload::Unknown {
            // Its routes are among those of `snapshot`, whose problems have been reported.
            let variant = others.entry(wanted).or_insert_with_key(|wanted| {
                super::untested(document, wanted, &mut document.diagnostics.clone())
            });
            if let Some(variant) = variant {
                run(test, &variant.snapshot, out);
            }
        }
    }
}

/// The parsed request of a test.
struct Asks<'a> {
    method: Method,
    scheme: Scheme,
    authority: &'a str,
    host: &'a str,
    /// Normalised path, by which the request is matched, and the path as written in the test.
    path: String,
    sent: &'a str,
    query: Option<&'a str>,
    headers: Headers,
    body: &'a str,
}

fn run(test: &Sp<Test>, snapshot: &Snapshot, out: &mut Diagnostics) {
    let request = &test.request;
    let Some((method, uri)) = split(&request.value) else {
        let label = advice!("write " Replace("GET https://shop.example/api")).or_say("");
        let message = format!("`{}` is not a request", request.value);
        out.push(Diagnostic::error("E0510", message).at(request.span, label));
        return;
    };
    let mut asks = match asks(test, method, &uri) {
        Ok(asks) => asks,
        Err(why) => {
            let message = format!("`{}` is not a request", request.value);
            out.push(Diagnostic::error("E0510", message).at(request.span, why));
            return;
        }
    };
    let Some(listener) = arrives(test, &uri, snapshot, out) else {
        return;
    };
    if let Some(tcp) = listener.tcp_for(uri.host()).filter(|_| listener.sni.is_some()) {
        return passed_by_name(test, listener, tcp, snapshot, out);
    }
    if let Some(port) = uri.port_u16().filter(|port| listener.never_parses(*port)) {
        let message = format!(
            "test `{}` fails: port {port} is not parsed as HTTP",
            request.value
        );
        let error = Diagnostic::error("E0510", message).at(request.span, "routes do not see this request");
        return out.push(error.help("add the port to the listener's `original_destination.http_ports`"));
    }
    let listener = &listener.for_url(&uri);
    let connection = listener.described_facts(&uri, test.peer.as_ref().map(|peer| peer.as_str()));
    let view = RequestView {
        connection: &connection,
        host: asks.authority,
        path: &asks.path,
        query: asks.query,
        method: &asks.method,
        headers: &asks.headers,
        client_ip: CLIENT,
        is_https: listener.client_scheme(uri.scheme_str(), CLIENT, &asks.headers) == Scheme::Https,
    };
    let (resolved, spelling) = match listener.resolve_with_spelling(snapshot, &view, asks.sent) {
        Ok((resolved, spelling)) if !resolved.is_denied => (resolved, spelling),
        refused => {
            let (status, why) = match refused {
                Ok(_) => (
                    403,
                    "a service could read its headers or query in several ways".to_owned(),
                ),
                Err(error) => (400, error.to_string()),
            };
            if test.expect.status.as_ref().map(|status| status.value) != Some(status) {
                let message = format!(
                    "test `{}` fails: the request is refused with {status}",
                    request.value
                );
                out.push(Diagnostic::error("E0510", message).at(request.span, why));
            }
            return;
        }
    };
    let found = listener.route_at(snapshot, resolved.index);
    let further = spelling.iter().flat_map(OtherSpelling::further_routes);
    let further = further.filter_map(|index| Some(&**snapshot.routes.get(*index as usize)?));
    let mut report = ExpectationReport {
        request: &request.value,
        refuses_peer: further
            .chain(found)
            .any(|route| refuses_peer(route, connection.peer.as_deref())),
        explain: explain(listener, snapshot, &view, found),
        out,
    };
    let respelled = spelling.as_ref().and_then(OtherSpelling::path_to_rewrite);
    if let Some(path) = respelled {
        path.clone_into(&mut asks.path);
    }
    let path = Spellings {
        one: &asks.path,
        sent: if resolved.is_as_sent && respelled.is_none() {
            asks.sent
        } else {
            &asks.path
        },
    };
    compare(&test.expect, &asks, path, found, snapshot, &mut report);
}

/// Runs a test whose connection `sni` passes on as bytes. Only a cluster can be expected of it.
fn passed_by_name(test: &Test, listener: &Listener, tcp: &Tcp, snapshot: &Snapshot, out: &mut Diagnostics) {
    let mut report = ExpectationReport {
        request: &test.request.value,
        refuses_peer: false,
        explain: format!(
            "listener `{}` does not read the requests for this name (`sni`)",
            listener.name
        ),
        out,
    };
    let Some(name) = &test.expect.cluster else {
        let message = format!("test `{}` fails: the request matches no route", report.request);
        let problem =
            Diagnostic::error("E0510", message).at(test.expect.span, "only a `cluster` can be expected");
        return report.out.push(problem.note(report.explain));
    };
    let clusters = tcp
        .target
        .clusters()
        .iter()
        .filter_map(|id| snapshot.cluster(*id));
    let names: Vec<&str> = clusters.map(|cluster| &*cluster.name).collect();
    if !names.contains(&name.as_str()) {
        report.differs("cluster", name.span, name, names.first().copied());
    }
    if let Some(route) = &test.expect.route {
        report.differs("route", route.span, route, None);
    }
    if let Some(status) = &test.expect.status {
        report.differs("status", status.span, &status.value.to_string(), None);
    }
}

/// True if every entry of the route's `allow` asks for another peer.
fn refuses_peer(route: &Route, peer: Option<&str>) -> bool {
    let entries = route.edge.as_ref().and_then(|edge| edge.allow.as_deref());
    let wants_other = |entry: &AccessRule| {
        entry
            .peers
            .as_ref()
            .is_some_and(|peers| !IdPattern::any_matches(peers, peer))
    };
    entries.is_some_and(|entries| !entries.is_empty() && entries.iter().all(wants_other))
}

fn split(text: &str) -> Option<(Method, Uri)> {
    let (method, uri) = text.split_once(char::is_whitespace)?;
    Some((method.parse().ok()?, uri.trim().parse().ok()?))
}

fn asks<'a>(test: &'a Test, method: Method, uri: &'a Uri) -> Result<Asks<'a>, String> {
    let scheme = match uri.scheme_str() {
        Some("https") => Scheme::Https,
        Some("http") => Scheme::Http,
        _ => return Err("the address starts with `http://` or `https://`".to_owned()),
    };
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let mut headers = Headers::new();
    for (name, value) in crate::route::policy::pairs(test.headers.as_ref()) {
        let field = HeaderName::from_bytes(name.value.as_bytes());
        let value = HeaderValue::from_str(&value.value);
        if let (Ok(field), Ok(value)) = (field, value) {
            headers.append(field, value);
        } else {
            return Err(format!("`{}` is not a header", name.value));
        }
    }
    Ok(Asks {
        method,
        scheme,
        authority,
        host: uri.host().unwrap_or_default(),
        path: path::normalise(uri.path())
            .map_err(|error| error.to_string())?
            .into_owned(),
        sent: uri.path(),
        query: uri.query(),
        headers,
        body: test.body.as_ref().map_or("", |body| &body.value),
    })
}

/// The listener that the test names, otherwise the one that fits its address.
fn arrives<'a>(
    test: &Test,
    uri: &Uri,
    snapshot: &'a Snapshot,
    out: &mut Diagnostics,
) -> Option<&'a Arc<Listener>> {
    let Some(name) = &test.listener else {
        return snapshot.listener_for(uri);
    };
    let found = snapshot.listener(&name.value);
    if found.is_none() {
        let message = format!("listener `{}` does not exist", name.value);
        out.push(Diagnostic::error("E0402", message).at(name.span, ""));
    }
    found
}

/// Route and listener of the request, and if no route matched, the reasons for the nearest ones.
fn explain(
    listener: &Listener,
    snapshot: &Snapshot,
    view: &RequestView<'_>,
    found: Option<&Route>,
) -> String {
    let name = &listener.name;
    if let Some(route) = found {
        return format!(
            "listener `{name}` sends it to route `{}` ({})",
            route.name,
            snapshot.origin(route)
        );
    }
    let near = listener.table.nearest(view, 1).into_iter().next();
    let near = near.and_then(|miss| {
        let route = snapshot.routes.get(*listener.routes.get(miss.index)? as usize)?;
        let failing: Vec<String> = miss
            .failing
            .iter()
            .map(|mismatch| format!("{mismatch:?}").to_lowercase())
            .collect();
        Some(format!(
            "; the nearest is `{}`, which differs in {}",
            route.name,
            failing.join(", ")
        ))
    });
    format!(
        "listener `{name}` has no route for it{}",
        near.unwrap_or_default()
    )
}

struct ExpectationReport<'a> {
    request: &'a str,
    /// The route's `allow` refuses the client for its identity.
    refuses_peer: bool,
    explain: String,
    out: &'a mut Diagnostics,
}

impl ExpectationReport<'_> {
    fn differs(&mut self, what: &str, at: Span, expected: &str, got: Option<&str>) {
        if got == Some(expected) {
            return;
        }
        let got = got.map_or_else(|| format!("got no {what}"), |got| format!("got {what} `{got}`"));
        self.out.push(
            Diagnostic::error(
                "E0510",
                format!("test `{}` fails: expected {what} `{expected}`", self.request),
            )
            .at(at, got)
            .note(self.explain.clone()),
        );
    }
}

fn compare(
    expect: &Sp<Expect>,
    asks: &Asks<'_>,
    path: Spellings<'_>,
    found: Option<&Route>,
    snapshot: &Snapshot,
    report: &mut ExpectationReport<'_>,
) {
    let prefix = found.and_then(|route| route.path.matched_prefix(&asks.path));
    let values = TemplateValues {
        client_ip: CLIENT,
        host: asks.host,
        path: &asks.path,
        request_id: "",
        route: found.map_or("", |route| &route.name),
        cluster: "",
        endpoint: "",
        tls_peer: "",
    };
    let asked = RedirectedRequest {
        scheme: asks.scheme,
        host: asks.authority,
        path,
        query: asks.query,
        matched_prefix: prefix,
    };
    if let Some(name) = &expect.route {
        report.differs("route", name.span, &name.value, found.map(|route| &*route.name));
    }
    if report.refuses_peer && expect.status.is_none() {
        let message = format!("test `{}` fails: the request is refused with 403", report.request);
        let problem =
            Diagnostic::error("E0510", message).at(expect.span, "`allow` does not admit its `peer`");
        report.out.push(problem.note(report.explain.clone()).help(advice!(
            "name an allowed `peer` in the test, or expect " Set("status: 403")
        )));
    }
    if let Some(name) = &expect.cluster {
        let targets = found.map_or_else(Vec::new, |route| targets(route, snapshot));
        // A weighted split can lead to any of its clusters.
        if !targets.contains(&name.value.as_str()) {
            report.differs("cluster", name.span, &name.value, targets.first().copied());
        }
    }
    if let Some(status) = &expect.status {
        let got = match found.map(|route| &route.action) {
            None => Some(404),
            Some(_) if report.refuses_peer => Some(403),
            // It depends on the folder.
            Some(_) if found.is_some_and(|route| route.files().is_some()) => None,
            Some(Action::Redirect(redirect)) => Some(redirect.status().as_u16()),
            Some(Action::Direct(answer)) => Some(
                answer
                    .response(&asks.headers, &values, RequestValues::none())
                    .status()
                    .as_u16(),
            ),
            Some(Action::Forward(_) | Action::Transaction(_) | Action::AcmeChallenge(_)) => None,
        };
        let got = got.map(|status| status.to_string());
        report.differs("status", status.span, &status.value.to_string(), got.as_deref());
    }
    if let Some(location) = &expect.location {
        let got = match found.map(|route| &route.action) {
            Some(Action::Redirect(redirect)) => {
                let more = redirect.values_in_head(&asks.method, &asked, &asks.headers);
                redirect.location(&asked, &values, &more)
            }
            _ => None,
        };
        report.differs("location", location.span, &location.value, got.as_deref());
    }
    if let Some(expected) = &expect.path {
        let got = found.and_then(|route| target(route, path, asks.query, prefix));
        report.differs("path", expected.span, &expected.value, got.as_deref());
    }
    if let Some(operation) = &expect.operation {
        let got = found.and_then(|route| operation_of(route, asks, path, prefix));
        report.differs(
            "operation",
            operation.span,
            operation.value.word(),
            got.map(Operation::word),
        );
    }
}

fn targets<'a>(route: &Route, snapshot: &'a Snapshot) -> Vec<&'a str> {
    let ids = route.action.clusters().iter();
    ids.filter_map(|id| snapshot.cluster(*id))
        .map(|cluster| &*cluster.name)
        .collect()
}

/// Path and query that the service receives.
fn target(route: &Route, path: Spellings<'_>, query: Option<&str>, prefix: Option<&str>) -> Option<String> {
    if !matches!(route.action, Action::Forward(_)) {
        return None;
    }
    let rewritten = match &route.rewrite {
        Some(rewrite) => rewrite.target(path, query, prefix).ok()?,
        None => None,
    };
    Some(rewritten.unwrap_or_else(|| match query {
        Some(query) => format!("{}?{query}", path.sent),
        None => path.sent.to_owned(),
    }))
}

/// Read or write; none if the proxy responds itself.
fn operation_of(
    route: &Route,
    asks: &Asks<'_>,
    path: Spellings<'_>,
    prefix: Option<&str>,
) -> Option<Operation> {
    // Based on the normalised path, as for real requests.
    let target = target(route, path.one.into(), asks.query, prefix)?;
    let (path, query) = match target.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (&*target, None),
    };
    let head = Head {
        method: &asks.method,
        path,
        query,
        headers: &asks.headers,
    };
    let content = match asks.body.as_bytes() {
        body if body.len() > PEEK => AvailableContent::TooLong,
        body => AvailableContent::Whole(body),
    };
    match route.operation.classify(&head, content) {
        Classification::Is(verdict) => Some(verdict.operation),
        Classification::Refused | Classification::Look => None,
    }
}
