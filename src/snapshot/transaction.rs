//! Settings of transactions.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::compile::{CompileContext, cluster, tls};
use crate::step_route::StepRoutes;
use crate::{Action, Snapshot};
use bellwether_config::Document;
use bellwether_config::diagnostic::{Diagnostic, Diagnostics, Span};
use bellwether_config::json::{JsonPart, JsonTemplate};
use bellwether_config::route::Route;
use bellwether_config::table::{Lower as _, ShownValue};
use bellwether_config::transaction::{StepContent, StepRequest, Transaction, TransactionStep};
use bellwether_consistency::transaction::Verb;
use bellwether_consistency::transaction::placeholder::{self, TextPart};
use bellwether_message::path;
use bellwether_message::repeatable::is_idempotent;
use bellwether_route::HashKey;
use bellwether_store::plan::{BodyPlan, PlanPiece, RequestPlan, StepPlan, TransactionPlan};
use bellwether_store::{PostgresAccess, StoreLocation, StoreSettings, TransactionStore, keys, place_of};
use bellwether_telemetry::RouteMetrics;

/// The store of transactions with its current settings.
#[derive(Debug)]
pub struct ConfiguredStore {
    /// The store, which outlives the snapshot.
    pub store: Arc<TransactionStore>,
    /// Location and limits.
    pub settings: StoreSettings,
    /// Source of the routes of steps.
    pub steps: StepRoutes,
}

/// Settings of a route that runs a transaction.
#[derive(Debug)]
pub struct TransactionRoute {
    /// Steps, as they are stored with each transaction.
    pub plan: Arc<TransactionPlan>,
    /// Headers without placeholders, by step and verb. Never stored, because they can be credentials.
    pub secrets: Vec<[HeaderMap; 3]>,
    /// Time for which the client waits.
    pub wait: Duration,
    /// Hash of the route's listeners and its `match`. It is stored, so its form must not change.
    pub scope: String,
    /// Place of the route in the configuration, from 1.
    pub place: usize,
    /// True if the route has a `name`.
    pub is_named: bool,
    /// True if `caller` is written. The default does not tell apart the clients behind a gateway.
    pub has_caller: bool,
    /// Parts of a request that separate the idempotency keys of clients.
    pub caller: Box<[HashKey]>,
    /// Headers of the client that are sent with every `do`.
    pub pass: Box<[HeaderName]>,
    /// Keeps the series of the steps while no request holds them.
    pub step_metrics: Vec<Arc<RouteMetrics>>,
}

impl Snapshot {
    /// The route from which a stored plan comes, if it still exists and can be told from others. A name such as `route-3`
    /// says little, because routes move.
    pub fn route_of(&self, plan: &TransactionPlan) -> Option<&Arc<TransactionRoute>> {
        let routes = self.routes.iter().filter_map(|route| match &route.action {
            Action::Transaction(transaction) => Some(transaction),
            _ => None,
        });
        let named = routes
            .clone()
            .find(|route| route.is_named && route.plan.route == plan.route);
        let (None, Some(place)) = (named, place_of(&plan.route)) else {
            return named;
        };
        let has_scope = |route: &&Arc<TransactionRoute>| plan.scope.as_ref() == Some(&route.scope);
        let mut fitting: Vec<_> = routes.clone().filter(has_scope).collect();
        if fitting.is_empty() {
            // Its `match` has changed, or an earlier version has stored the plan.
            let has_steps = |route: &&Arc<TransactionRoute>| {
                plan.has_steps_of(&route.plan) && !plan.twins.contains(&route.scope)
            };
            fitting.extend(routes.clone().filter(has_steps));
        }
        if fitting.is_empty() && plan.scope.is_none() {
            // Its steps were edited at the upgrade, so only the place is left, by which the earlier version went.
            fitting.extend(routes.filter(|route| route.place == place && plan.shares_step_with(&route.plan)));
        }
        match *fitting {
            [only] => Some(only),
            _ => fitting.into_iter().find(|route| route.place == place),
        }
    }
}

/// The configured store, which is not opened here.
pub(crate) fn store(cx: &mut CompileContext<'_>) -> Option<Arc<ConfiguredStore>> {
    let written = cx.document.config.transactions.as_ref()?;
    let location = match &written.postgres {
        None => StoreLocation::File(written.file.as_ref()?.path.clone()),
        Some(postgres) => {
            let tls = tls::client("transactions (postgres)", &postgres.tls, &[], cx);
            let access = PostgresAccess::parse(postgres.url.reveal(), tls).inspect_err(|error| {
                cx.out.push(
                    Diagnostic::error("E0306", "this is not a URL of PostgreSQL")
                        .at(postgres.url.span, error.to_string())
                        .help("write `postgres://user:password@host:5432/database`, and settings of TLS under `tls`"),
                );
            });
            StoreLocation::Postgres(Arc::new(access.ok()?))
        }
    };
    // Both would describe the proxy's own request, and not the client's connection.
    let removed = ["x-forwarded-proto", "x-forwarded-port"];
    Some(Arc::new(ConfiguredStore {
        steps: StepRoutes::new(&removed, cx)?,
        store: cx.registry.transactions(),
        settings: StoreSettings {
            location,
            remember: written.remember.value,
            max_size: written.max_size.0,
            max_running: written.max_running.value as usize,
        },
    }))
}

/// Refuses a reload that would leave running transactions behind in another store. Credentials and limits can change.
pub fn check_same_store(running: &Snapshot, next: &Snapshot, document: &Document, out: &mut Diagnostics) {
    let location = |snapshot: &Snapshot| Some(snapshot.transactions.as_ref()?.settings.location.to_string());
    if location(running) != location(next) {
        let at = document
            .config
            .transactions
            .as_ref()
            .map_or(Span::DEFAULT, |store| store.key);
        let was = location(running).map_or_else(|| "there was none".to_owned(), |was| format!("was {was}"));
        out.push(
            Diagnostic::error("E0608", "the store of `transactions` cannot change while running")
                .at(at, was)
                .help("restart the proxy to apply it; the other changes were not applied either"),
        );
    }
}

/// The transaction of a route. `config::check` has refused invalid names and placeholders.
pub(crate) fn route(
    name: &str,
    route: &Route,
    written: &Transaction,
    cx: &mut CompileContext<'_>,
) -> TransactionRoute {
    let (steps, secrets): (Vec<_>, _) = written.steps.iter().map(|written| step(written, cx)).unzip();
    let answer = written.answer.as_ref();
    let pass = written.pass.iter().flat_map(|names| names.iter());
    let recorder = cx.registry.recorder();
    let routes = &cx.document.config.routes;
    let is_own = |other: &Route| std::ptr::eq(other, route);
    let place = 1 + routes.iter().position(|other| is_own(other)).unwrap_or(0);
    let is_by_place = place_of(name).is_some();
    let is_twin = |other: &Arc<Transaction>| {
        let mut pairs = other.steps.iter().zip(&steps);
        other.steps.len() == steps.len()
            && pairs.all(|(other, own): (_, &StepPlan)| {
                other.name.value == own.name && other.cluster.value == own.cluster
            })
    };
    let twins = routes
        .iter()
        .filter(|other| is_by_place && !is_own(other) && other.transaction.as_deref().is_some_and(is_twin))
        .map(|other| scope(other))
        .collect();
    TransactionRoute {
        step_metrics: steps
            .iter()
            .map(|step| recorder.route(&format!("{name}/{}", step.name)))
            .collect(),
        plan: Arc::new(TransactionPlan {
            route: name.to_owned(),
            scope: is_by_place.then(|| scope(route)),
            twins,
            answer: answer.and_then(|answer| steps.iter().position(|step| step.name == answer.value)),
            steps,
            together: written.together.value,
            deadline_ms: millis(written.deadline.value),
            repeat_for_ms: millis(written.repeat_for.value),
        }),
        secrets,
        scope: scope(route),
        place,
        is_named: route.name.is_some(),
        has_caller: written.caller.is_written(),
        wait: written.wait.value,
        caller: cluster::hash_keys(Some(&written.caller)).into(),
        pass: pass.map(|name| name.value.clone()).collect(),
    }
}

fn scope(route: &Route) -> String {
    let mut words: Vec<String> = route
        .listeners
        .iter()
        .flat_map(|names| names.iter())
        .map(|name| name.value.clone())
        .collect();
    written_words(route.matches.value.show(), &mut words);
    keys::digest(&words.iter().map(String::as_bytes).collect::<Vec<_>>())[..16].to_owned()
}

/// Adds the keys and values that are in the file, so that a new key with a default changes nothing.
fn written_words(value: ShownValue, words: &mut Vec<String>) {
    match value {
        ShownValue::Text(text) | ShownValue::Verbatim(text) => words.push(text),
        ShownValue::Secret => {}
        ShownValue::List(items) | ShownValue::Json(items) => {
            items.into_iter().for_each(|(item, _)| written_words(item, words));
        }
        ShownValue::Map(mut rows) => {
            rows.sort_by(|one, other| one.0.cmp(&other.0));
            for (key, value, _) in rows.into_iter().filter(|(.., span)| span.is_written()) {
                words.push(key);
                written_words(value, words);
            }
        }
    }
}

fn step(written: &TransactionStep, cx: &mut CompileContext<'_>) -> (StepPlan, [HeaderMap; 3]) {
    let mut secrets: [HeaderMap; 3] = Default::default();
    let requests = Verb::ALL.map(|verb| {
        request(
            verb,
            written.requests()[verb as usize]?,
            &mut secrets[verb as usize],
            cx,
        )
    });
    let repeats = written
        .action
        .as_ref()
        .is_some_and(|action| match &action.repeat {
            Some(repeat) => repeat.value,
            None => action
                .line()
                .and_then(|(method, _)| method.parse::<Method>().ok())
                .as_ref()
                .is_some_and(is_idempotent),
        });
    let plan = StepPlan {
        name: written.name.value.clone(),
        cluster: written.cluster.value.clone(),
        repeats,
        requests,
    };
    (plan, secrets)
}

fn request(
    verb: Verb,
    written: &StepRequest,
    secrets: &mut HeaderMap,
    cx: &mut CompileContext<'_>,
) -> Option<RequestPlan> {
    let (method, target) = written.line()?;
    let target = pieces(target);
    if let Err(why) = check_target(&target) {
        cx.error("E0316", "this path cannot be sent", written.request.span, why);
    }
    let mut headers = Vec::new();
    for (name, value) in written.headers.iter().flat_map(|map| map.iter()) {
        let pieces = pieces(value.reveal());
        if let [PlanPiece::Text(text)] = pieces.as_slice()
            && let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), HeaderValue::from_str(text))
        {
            value.set_sensitive(true);
            secrets.append(name, value);
        } else {
            headers.push((name.value.clone(), pieces));
        }
    }
    let body = match (&written.json, written.content.as_deref()) {
        (Some(template), _) => BodyPlan::Json(json(template)),
        (None, Some(StepContent::Request)) => BodyPlan::Request,
        (None, None) if verb == Verb::Do => BodyPlan::Request,
        (None, Some(StepContent::None) | None) => BodyPlan::None,
    };
    let settled_by = match &written.settled_by {
        Some(statuses) => (statuses.iter())
            .filter_map(|status| status.value.try_into().ok())
            .collect(),
        // A REST service responds with 404 if an earlier attempt has deleted the resource, or if the `do` never created it.
        None if verb == Verb::Undo && method == "DELETE" => vec![404],
        None => Vec::new(),
    };
    Some(RequestPlan {
        settled_by,
        method: method.to_owned(),
        target,
        headers,
        has_secrets: !secrets.is_empty(),
        body,
        timeout_ms: millis(written.timeout.value),
    })
}

fn check_target(pieces: &[PlanPiece]) -> Result<(), String> {
    let parts = pieces.iter().map(|piece| match piece {
        PlanPiece::Text(text) => text,
        PlanPiece::Id | PlanPiece::Scalar(_) | PlanPiece::Value(_) => "x",
    });
    let target: String = parts.collect();
    let uri = target
        .parse::<http::Uri>()
        .ok()
        .filter(|_| target.is_ascii() && !target.contains('#'));
    let uri = uri.ok_or_else(|| path::PathError::Character.to_string())?;
    path::normalise(uri.path())
        .map(drop)
        .map_err(|error| error.to_string())
}

fn pieces(text: &str) -> Vec<PlanPiece> {
    let mut pieces = Vec::new();
    for part in placeholder::parse(text).unwrap_or_default() {
        match part {
            TextPart::Literal(text) => push_text(&mut pieces, text),
            TextPart::Id => pieces.push(PlanPiece::Id),
            TextPart::Value { source, pointer } => {
                pieces.push(PlanPiece::Scalar(format!("{source}:{pointer}")));
            }
        }
    }
    pieces
}

fn json(template: &JsonTemplate) -> Vec<PlanPiece> {
    let mut out = Vec::new();
    for part in &template.0 {
        match part {
            JsonPart::Syntax(text) => push_text(&mut out, text),
            JsonPart::Literal(text) => push_text(&mut out, text),
            JsonPart::String(text) => push_string(&mut out, pieces(text)),
        }
    }
    out
}

/// Adds a JSON string. One that is nothing but a placeholder stands for the value with its own type.
fn push_string(out: &mut Vec<PlanPiece>, string: Vec<PlanPiece>) {
    if let [PlanPiece::Scalar(name)] = string.as_slice() {
        return out.push(PlanPiece::Value(name.clone()));
    }
    push_text(out, "\"");
    for piece in string {
        if let PlanPiece::Text(text) = piece {
            let quoted = serde_json::Value::from(text).to_string();
            push_text(out, &quoted[1..quoted.len() - 1]);
        } else {
            out.push(piece);
        }
    }
    push_text(out, "\"");
}

fn push_text(pieces: &mut Vec<PlanPiece>, text: &str) {
    match pieces.last_mut() {
        Some(PlanPiece::Text(last)) => last.push_str(text),
        _ => pieces.push(PlanPiece::Text(text.to_owned())),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
