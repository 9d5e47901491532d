//! `/api/v1/fleet`: the state of what the proxies share, and the replacement of a voter.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_net::Address;
use bellwether_raft::RaftView;
use bellwether_telemetry::{EventDetails, EventKind};

/// State of the fleet.
#[derive(Debug, Serialize, Deserialize)]
pub struct FleetView {
    /// State of `fleet.redis`, if it is configured.
    pub redis: Option<FleetRedisView>,
    /// State of `fleet.raft`, if it is configured.
    pub raft: Option<RaftView>,
}

/// State of the Redis of the fleet.
#[derive(Debug, Serialize, Deserialize)]
pub struct FleetRedisView {
    /// False while a worker of this proxy has lost its connection.
    pub reachable: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct VoterReplacement {
    voter: String,
    address: Option<String>,
}

pub(super) async fn show(State(context): State<Arc<AdminContext>>) -> Response {
    let snapshot = context.cell.load();
    problem::ok(&FleetView {
        redis: snapshot.fleet.as_ref().map(|store| FleetRedisView {
            reachable: store.is_reachable(),
        }),
        raft: match &snapshot.raft {
            Some(client) => Some(client.view().await),
            None => None,
        },
    })
}

pub(super) async fn replace(
    State(context): State<Arc<AdminContext>>,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let VoterReplacement { voter, address } = read(&body)?;
    let address = address.map(|written| match written.parse() {
        Ok(address @ Address::Tcp { .. }) => Ok(address.to_string()),
        Ok(Address::Unix(_)) | Err(_) => Err(Problem::new(
            400,
            format!("`{}` is not the address of a voter", written.escape_default()),
        )
        .help("write a host and a port, such as 10.0.0.14:9700")),
    });
    let (address, snapshot) = (address.transpose()?, context.cell.load());
    let client = snapshot
        .raft
        .as_ref()
        .ok_or_else(|| Problem::new(409, "this proxy has no `fleet.raft`"))?;
    client
        .replace(voter.clone(), address.clone())
        .await
        .map_err(|error| {
            Problem::new(409, format!("the replacement has failed: {error}"))
                .help("`bellwether fleet` shows the voters")
        })?;
    tracing::info!(voter, address, "voter replaced");
    context.events.push(EventDetails {
        kind: EventKind::Fleet,
        subject: format!("voter {voter}"),
        from: String::new(),
        to: "replaced".to_owned(),
        reason: "admin".to_owned(),
        evidence: address.unwrap_or_default(),
        generation: snapshot.generation,
    });
    Ok(show(State(context)).await)
}
