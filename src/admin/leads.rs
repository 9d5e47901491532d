//! `GET /v1/leads/{cluster}`: an endpoint asks whether it leads, for background work.
//!
//! The caller is known in the same way as the sender of a heartbeat: by its certificate or its address. `?endpoint=` chooses among
//! several endpoints with one address.
//!
//! Invariant: the time in the response ends before another endpoint can lead, counted from the sending of the question.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};

use super::context::AdminContext;
use super::heartbeat::is_endpoint;
use super::leaders;
use super::problem::{self, Problem};
use super::security::is_local;
use bellwether_cluster::group::registry::names::{self, By, Meant};
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_net::PeerInfo;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LeadsQuestion {
    /// Address or name of the endpoint that asks.
    endpoint: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum LeadsView {
    Leads {
        leads: bool,
        epoch: u64,
        /// Time for which the endpoint may act as the leader.
        for_ms: u64,
    },
    Follows {
        leads: bool,
        /// Endpoint that leads, if one does.
        leader: Option<Arc<str>>,
        /// Reason why this proxy cannot hold an election.
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<Arc<str>>,
    },
}

pub(super) async fn leads(
    State(context): State<Arc<AdminContext>>,
    peer: Option<Extension<PeerInfo>>,
    Path(name): Path<String>,
    Query(question): Query<LeadsQuestion>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    leaders::with(&context, &name, |cluster, leadership| {
        if leadership.election.is_none() {
            return Err(
                Problem::new(404, format!("the endpoints of `{name}` are not elected here"))
                    .help("`leader: { elect: 5s }` in the configuration lets the proxies elect one"),
            );
        }
        let peer = peer.as_deref();
        let asks = match &question.endpoint {
            Some(written) => {
                let endpoint = named(cluster, written)?;
                let is_known = context.security.load().knows(&headers) || is_local(peer);
                if !is_known && !is_endpoint(peer, endpoint) {
                    return Err(Problem::new(403, "the sender is not this endpoint")
                        .help("ask from the endpoint's own address, or with the token of admin.auth.heartbeat_token"));
                }
                endpoint
            }
            None => caller(cluster, peer)?,
        };
        let now = context.clock.now();
        // An operator's query about another machine does not show which proxy that machine depends on.
        if is_endpoint(peer, asks) {
            leadership.group.election.queries().note(asks.state.id, now);
        }
        let promised = leadership.group.election.promised(now);
        // As for requests: an epoch is used only once a restart would remember it, and not while the group is fenced.
        let is_usable = |epoch| {
            leadership
                .group
                .with(|group| group.is_durable(epoch) && group.regression().is_none())
        };
        if let Some(promised) =
            promised.filter(|promised| promised.id == asks.state.id && is_usable(promised.promise.epoch))
        {
            let left = promised.promise.until.since(now).as_millis();
            return Ok(problem::ok(&LeadsView::Leads {
                leads: true,
                epoch: promised.promise.epoch.term,
                for_ms: u64::try_from(left).unwrap_or(u64::MAX),
            }));
        }
        let view = LeadsView::Follows {
            leads: false,
            leader: leaders::leader_of(cluster, leadership, now),
            why: leadership.group.election.trouble(),
        };
        Ok(problem::json(StatusCode::CONFLICT, "application/json", &view))
    })
}

fn named<'a>(cluster: &'a Cluster, written: &str) -> Result<&'a Endpoint, Problem> {
    let is_meant =
        |endpoint: &&Endpoint| *endpoint.label == *written || endpoint.name.as_deref() == Some(written);
    let spelled_otherwise = || match names::find(&cluster.endpoints, &[written.into()], By::Address) {
        Meant::One(place) => cluster.endpoints.get(place),
        Meant::Nobody | Meant::Several => None,
    };
    cluster
        .endpoints
        .iter()
        .find(is_meant)
        .or_else(spelled_otherwise)
        .ok_or_else(|| {
            let message = format!(
                "cluster `{}` has no endpoint `{}`",
                cluster.name,
                written.escape_default()
            );
            Problem::new(404, message).help(format!(
                "its endpoints: {}",
                list(&cluster.endpoints.iter().collect::<Vec<_>>())
            ))
        })
}

/// Endpoint that the caller is, by its certificate or address.
fn caller<'a>(cluster: &'a Cluster, peer: Option<&PeerInfo>) -> Result<&'a Endpoint, Problem> {
    let is_caller = |endpoint: &&Endpoint| is_endpoint(peer, endpoint);
    let found: Vec<&Endpoint> = cluster.endpoints.iter().filter(is_caller).collect();
    let help = "add `?endpoint=` with the address of the endpoint that asks";
    match &found[..] {
        [endpoint] => Ok(endpoint),
        [] => {
            let message = format!("no endpoint of `{}` has your address", cluster.name);
            Err(Problem::new(404, message).help(help))
        }
        several => {
            let message = format!("you could be any of {}", list(several));
            Err(Problem::new(400, message).help(help))
        }
    }
}

fn list(endpoints: &[&Endpoint]) -> String {
    let labels: Vec<&str> = endpoints.iter().map(|endpoint| &*endpoint.label).collect();
    labels.join(", ")
}
