//! `GET /api/v1/traffic`: what this proxy reports for the service graph. The pod of a Gateway passes it on to the controller.

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::response::Response;
use serde_json::Value;

use crate::context::AdminContext;
use crate::problem;

type Reporter = Box<dyn Fn(&Arc<AdminContext>) -> Value + Send + Sync>;

/// The function that makes the report, which belongs to a higher crate.
#[derive(Default)]
pub(crate) struct TrafficSource(OnceLock<Reporter>);

impl std::fmt::Debug for TrafficSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TrafficSource")
    }
}

impl AdminContext {
    /// Sets the function that makes the report, unless there is one.
    pub fn report_traffic_with(&self, reporter: impl Fn(&Arc<Self>) -> Value + Send + Sync + 'static) {
        self.kept.traffic.0.get_or_init(|| Box::new(reporter));
    }
}

pub(crate) async fn report(State(context): State<Arc<AdminContext>>) -> Response {
    problem::ok(&context.kept.traffic.0.get().map(|reporter| reporter(&context)))
}
