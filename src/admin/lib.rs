//! The admin listener: probes, metrics and the JSON API.
//!
//! The listener shows the state of the program, and sends commands to the supervisor, but decides nothing and changes
//! nothing itself (except the log level). It runs on the control runtime and reads snapshots like all other parts, so a
//! slow scrape or a hostile operator cannot delay a request.
//!
//! Unprotected admin ports are a common vulnerability of proxies, so every request must first pass the rules of
//! [`guard`], and refused requests never reach a handler.
//!
//! Invariants: a request that changes something is refused if it could come from a web page; no response contains a
//! secret; everything that is kept per operator (connections, streams, overrides) has a limit.

mod agenda;
mod breakers;
mod cache;
mod caller;
mod command;
mod content;
mod context;
mod copies;
mod drain_progress;
mod drills;
mod events;
mod explain;
mod explain_edge;
mod explain_fallback;
mod explain_spelling;
pub mod findings;
mod fleet;
mod forecast;
mod gauges;
pub mod guard;
mod heartbeat;
mod inspect;
mod leader_orders;
mod leaders;
mod leads;
mod limits;
mod masking;
mod operate;
mod order_gate;
pub mod override_timers;
mod overrides;
mod page;
mod paths;
mod placement;
mod postgres;
mod probes;
mod problem;
mod readiness;
mod scrape;
mod search;
mod seats;
mod security;
mod serve;
mod sessions;
mod status;
mod stores;
mod switchover;
mod tap;
#[cfg(test)]
mod tests;
mod transactions;
mod zone_drains;

use std::sync::Arc;

pub use agenda::Agenda;
/// Type of the router that responds to operators.
pub use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware;
use axum::routing::{get, post, put};

pub use command::{OperatorCommand, ReloadOutcome, ReloadReport};
pub use context::{AdminContext, AdminState, ConfigText};
pub use copies::{CopiesView, EndpointCopiesView};
pub use drills::end_drills;
pub use explain::{
    EndpointChoice, ExplainedRequest, Explanation, HeaderValues, MatchedRoute, Near, QuestionError, Skipped,
    Unresolved, explain,
};
pub use fleet::{FleetRedisView, FleetView};
pub use leader_orders::LeaderOrders;
pub use leaders::{GroupMemberView, GroupView, Leaders, epoch_number};
pub use order_gate::{OrderGate, OrdersRefused};
pub use placement::Placement;
pub use postgres::explain_statement;
pub use readiness::{Awaited, Readiness};
pub use security::Security;
pub use serve::serve;
pub use sessions::{follow_predecessor, obey_successor};
pub use status::board::StatusBoard;
pub use status::monitor::monitor;
pub use stores::{ClusterStoresView, StoreView, StoresView};
pub use transactions::{StepView, TransactionList, TransactionView};
pub use zone_drains::{SavedZoneDrain, ZoneDrains};

use content::MAX_BODY;
use problem::Problem;

/// Router for the admin listener: probes, metrics and the API.
pub fn router(context: &Arc<AdminContext>) -> Router {
    let api = Router::new()
        .route("/", get(inspect::index))
        .route("/overview", get(status::stream::once))
        .route("/stream", get(status::stream::live))
        .route("/search", get(search::search))
        .route("/traffic", get(status::traffic::report))
        .route("/listeners", get(inspect::listeners))
        .route("/routes", get(inspect::routes))
        .route("/clusters", get(inspect::clusters))
        .route("/clusters/{cluster}", get(inspect::cluster))
        .route("/clusters/{cluster}/endpoints", get(inspect::endpoints))
        .route("/breakers", get(breakers::list))
        // Names of breakers can contain slashes.
        .route("/breakers/{*id}", get(breakers::breaker))
        .route("/leaders", get(leaders::list))
        .route("/leaders/{cluster}", get(leaders::leader))
        .route("/sessions", get(sessions::list))
        .route("/sessions/end", post(sessions::end))
        .route("/fleet", get(fleet::show))
        .route("/fleet/replace", post(fleet::replace))
        .merge(replication_routes())
        .route("/transactions", get(transactions::list))
        .route("/transactions/{id}", get(transactions::show))
        .route("/transactions/{id}/{command}", post(transactions::command))
        .route("/config", get(inspect::config))
        .route("/events", get(events::events))
        .route("/tap", get(tap::tap))
        .route("/explain", post(operate::explain))
        .route("/explain/sql", post(postgres::explain))
        .route("/reload", post(operate::reload))
        .route("/log", get(inspect::log).put(operate::log))
        .merge(order_routes(context));
    let router = probes::routes(&context.metrics_path)
        .route("/", get(inspect::index))
        .route("/quitquitquit", post(operate::quit))
        .route(paths::HEARTBEAT, post(heartbeat::receive))
        .route("/v1/leads/{cluster}", get(leads::leads))
        .route("/v1/transactions/{id}", get(transactions::decision))
        .nest("/api/v1", api);
    finish(router, context)
        .layer(middleware::map_response_with_state(
            Arc::clone(context),
            masking::mask,
        ))
        .layer(middleware::from_fn_with_state(Arc::clone(context), guard::check))
        .layer(tower_http::catch_panic::CatchPanicLayer::custom(
            problem::panicked,
        ))
}

/// Orders whose effect is kept in the memory of the process.
fn order_routes(context: &Arc<AdminContext>) -> Router<Arc<AdminContext>> {
    Router::new()
        .route(
            "/clusters/{cluster}/endpoints/{address}/override",
            get(drain_progress::show)
                .put(operate::set_override)
                .delete(operate::end_override),
        )
        .route(
            "/clusters/{cluster}/endpoints/{address}/drill",
            put(drills::start).delete(drills::end),
        )
        .route(
            "/zones/{zone}/override",
            get(zone_drains::show)
                .put(zone_drains::start)
                .delete(zone_drains::end),
        )
        .route(
            "/breakers/{*id}",
            put(breakers::order).delete(breakers::end_order),
        )
        .route("/leaders/{cluster}/pause", post(leaders::pause))
        .route("/leaders/{cluster}/resume", post(leaders::resume))
        .route("/leaders/{cluster}/move", post(leaders::hand_over))
        .route("/leaders/{cluster}/accept-epoch", post(leaders::accept_epoch))
        .route("/copies/{cluster}/{command}", post(copies::command))
        .route("/cache/purge", post(cache::purge))
        .route("/drain", post(operate::drain))
        .route("/undrain", post(operate::undrain))
        .route_layer(middleware::from_fn_with_state(
            Arc::clone(context),
            order_gate::check,
        ))
}

fn replication_routes() -> Router<Arc<AdminContext>> {
    Router::new()
        .route("/copies", get(copies::list))
        .route("/copies/{cluster}", get(copies::show))
        .route("/stores", get(stores::list))
        .route("/stores/{cluster}", get(stores::show))
        .route("/stores/{cluster}/copied", post(stores::copied))
}

/// Router for `telemetry.metrics.address`: probes and metrics without control, for all clients that reach the address.
/// Host names are not checked, because scrapers use various names of this machine, and there is nothing to change.
pub fn public_router(context: &Arc<AdminContext>) -> Router {
    let learning = middleware::from_fn_with_state(Arc::clone(context), probes::learn_source);
    finish(
        probes::routes(&context.metrics_path).route_layer(learning),
        context,
    )
    .layer(tower_http::catch_panic::CatchPanicLayer::custom(
        problem::panicked,
    ))
}

fn finish(router: Router<Arc<AdminContext>>, context: &Arc<AdminContext>) -> Router {
    router
        .fallback(|| async {
            Problem::new(404, "there is nothing at this path").help("GET /api/v1 lists what there is")
        })
        .method_not_allowed_fallback(|| async { Problem::new(405, "this path does not take that method") })
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(Arc::clone(context))
}
