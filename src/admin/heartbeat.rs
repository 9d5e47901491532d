//! `POST /v1/heartbeat`: an endpoint reports its state and, in a cluster with a leader, its role.
//!
//! The sender must be the endpoint for which it reports. This is proven by its certificate if it has one, otherwise by
//! its address. The operators' token can report for all endpoints. The heartbeat token allows only this path, and does
//! not prove the identity of the sender. Refused heartbeats change nothing, and are counted.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use bellwether_consistency::group::GroupEvent;
use bellwether_consistency::group::observation::{Observation, Role};
use bellwether_core::Moment;
use bellwether_core::heartbeat::{Beat, InvalidBeat, Received, ReportedState as Wish, Sender, Weight};
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use super::content::{LimitedContent, read};
use super::context::AdminContext;
use super::problem::{self, Problem};
use bellwether_cluster::group::beats::GroupBeat;
use bellwether_cluster::outliers::EventContext;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_net::{PeerInfo, SocketAddress};
use bellwether_telemetry::{HeartbeatResult, WorkerId};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeartbeatRequest {
    /// Address of the endpoint, as shown by the API.
    endpoint: String,
    /// Name of the cluster, if several have this endpoint.
    cluster: Option<String>,
    seq: u64,
    incarnation: u64,
    state: String,
    /// Weight, as `128` or `"75%"`.
    weight: Option<serde_json::Value>,
    load: Option<f32>,
    max_in_flight: Option<u32>,
    ttl_ms: Option<u64>,
    /// Role: `leader`, `follower`, `candidate` or `learner`.
    role: Option<String>,
    epoch: Option<u64>,
    /// Position as a number or a text.
    position: Option<serde_json::Value>,
    timeline: Option<serde_json::Value>,
    cluster_id: Option<String>,
    lag_ms: Option<u64>,
}

impl HeartbeatRequest {
    /// Role and position that the heartbeat reports.
    fn word(&self) -> Result<GroupBeat, Problem> {
        let role = match &self.role {
            None => Role::Unknown,
            Some(name) => ROLES
                .into_iter()
                .find(|role| role.name() == name)
                .ok_or_else(|| {
                    Problem::new(400, format!("`{}` is no role", name.escape_default()))
                        .help("roles: leader, follower, candidate, learner")
                })?,
        };
        let text = |name: &str, value: &Option<serde_json::Value>| match value {
            None => Ok(None),
            Some(serde_json::Value::String(text)) => Ok(Some(text.clone())),
            Some(serde_json::Value::Number(number)) => Ok(Some(number.to_string())),
            Some(_) => Err(Problem::new(400, format!("`{name}` is a number or a text"))),
        };
        Ok(GroupBeat {
            role,
            epoch: self.epoch,
            position: text("position", &self.position)?,
            cluster_id: self.cluster_id.clone(),
            timeline: text("timeline", &self.timeline)?,
            lag: self.lag_ms.map(Duration::from_millis),
        })
    }

    fn beat(&self) -> Result<Beat, Problem> {
        let Some(state) = Wish::from_name(&self.state) else {
            return Err(
                Problem::new(400, format!("`{}` is no state", self.state.escape_default()))
                    .help("states: up, drain, maint, down"),
            );
        };
        let weight = match &self.weight {
            None => None,
            Some(weight) => Some(read_weight(weight).ok_or_else(|| nonsense(InvalidBeat::Weight))?),
        };
        Ok(Beat {
            incarnation: self.incarnation,
            seq: self.seq,
            state,
            weight,
            load: self.load,
            max_in_flight: self.max_in_flight,
            ttl: self.ttl_ms.map(Duration::from_millis),
        })
    }
}

fn read_weight(written: &serde_json::Value) -> Option<Weight> {
    let number = |number: u64| u16::try_from(number).ok();
    match written {
        serde_json::Value::Number(weight) => Some(Weight::Absolute(number(weight.as_u64()?)?)),
        serde_json::Value::String(percent) => {
            let percent = percent.strip_suffix('%')?.trim_end().parse().ok()?;
            Some(Weight::Percent(number(percent)?))
        }
        _ => None,
    }
}

fn nonsense(what: InvalidBeat) -> Problem {
    Problem::new(
        400,
        match what {
            InvalidBeat::Weight => "`weight` is a number from 0 to 256, or a share like \"75%\"",
            InvalidBeat::Load => "`load` is a number from 0 to 1",
            InvalidBeat::Ttl => "`ttl_ms` is above 0",
        },
    )
}

#[derive(Debug, Serialize)]
struct HeartbeatResponse {
    result: &'static str,
    /// Clusters that have the endpoint as a member.
    clusters: Vec<String>,
    /// Subset of the clusters whose leader detection used the heartbeat.
    leaders: Vec<String>,
}

const ROLES: [Role; 4] = [Role::Leader, Role::Follower, Role::Candidate, Role::Learner];

pub(super) async fn receive(
    State(context): State<Arc<AdminContext>>,
    peer: Option<Extension<PeerInfo>>,
    headers: HeaderMap,
    body: LimitedContent,
) -> Result<Response, Problem> {
    let count = |result| {
        let process = context.recorder.process();
        process.heartbeat_received(WorkerId::CONTROL, result);
    };
    let rejected = |problem: Problem| {
        count(HeartbeatResult::Rejected);
        problem
    };
    let said: HeartbeatRequest = read(&body).map_err(rejected)?;
    let beat = said.beat().map_err(rejected)?;
    let word = said.word().map_err(rejected)?;
    let snapshot = context.cell.load();
    let event_cx = EventContext {
        worker: WorkerId::CONTROL,
        events: &context.events,
        generation: snapshot.generation,
        now: context.clock.now(),
        score: context.vitals.score(),
    };
    // The heartbeat is read completely before any part is applied.
    let meant = addressed(&said, &beat, &word, &snapshot.clusters, event_cx.now).map_err(rejected)?;
    let is_operator = context.security.load().is_operator(&headers);
    let mut heard: Vec<(&Cluster, Received)> = Vec::new();
    let mut leaders = Vec::new();
    for (cluster, index, observed) in meant {
        let sender = match is_operator || is_endpoint(peer.as_deref(), &cluster.endpoints[index]) {
            true => Sender::Verified,
            false => Sender::Forged,
        };
        let received = cluster.receive(index, sender, &beat, event_cx);
        heard.push((cluster, received));
        if let (Received::Accepted, Some(leadership), Some(observed)) =
            (received, &cluster.leadership, observed)
        {
            leadership.apply(GroupEvent::Observed(observed), event_cx.now);
            leaders.push(cluster.name.to_string());
        }
    }
    if heard.is_empty() {
        count(HeartbeatResult::Unknown);
    }
    response(&said.endpoint, &heard, leaders)
}

/// Member that a heartbeat is about, with its report to the leader detection.
type AddressedMember<'a> = (&'a Cluster, usize, Option<Observation>);

/// Members that the heartbeat is about, in all clusters that listen to heartbeats.
fn addressed<'a>(
    said: &HeartbeatRequest,
    beat: &Beat,
    word: &GroupBeat,
    clusters: &'a [Arc<Cluster>],
    now: Moment,
) -> Result<Vec<AddressedMember<'a>>, Problem> {
    let mut meant = Vec::new();
    for cluster in clusters {
        let is_meant = said.cluster.as_ref().is_none_or(|name| **name == *cluster.name);
        let listens = cluster
            .settings
            .heartbeat
            .is_some_and(|settings| settings.signs.hears_beats());
        let index = cluster.endpoints.iter().position(|e| *e.label == *said.endpoint);
        let Some(index) = index.filter(|_| is_meant && listens) else {
            continue;
        };
        let id = cluster.endpoints[index].state.id;
        let observed = match &cluster.leadership {
            None => None,
            Some(leadership) => leadership
                .read_beat(word, id, beat.holds_for(), now)
                .map_err(|what| Problem::new(400, what.to_string()))?,
        };
        meant.push((&**cluster, index, observed));
    }
    Ok(meant)
}

/// Response to a heartbeat of which each cluster in `heard` has said what it made of it.
fn response(
    endpoint: &str,
    heard: &[(&Cluster, Received)],
    leaders: Vec<String>,
) -> Result<Response, Problem> {
    let results = || heard.iter().map(|(_, received)| *received);
    // A heartbeat that is accepted by any cluster counts as accepted.
    let accepted = results().find(|received| *received == Received::Accepted);
    let Some(received) = accepted.or_else(|| results().next()) else {
        return Err(Problem::new(
            404,
            format!(
                "no cluster listens to heartbeats of `{}`",
                endpoint.escape_default()
            ),
        )
        .help("a cluster does with `heartbeat: { source: push }` or `any`"));
    };
    match received {
        Received::Accepted => Ok(problem::ok(&HeartbeatResponse {
            result: received.name(),
            clusters: heard
                .iter()
                .map(|(cluster, _)| cluster.name.to_string())
                .collect(),
            leaders,
        })),
        Received::Stale => Err(Problem::new(
            409,
            "a newer beat came before: `incarnation` grows with every start, `seq` with every beat",
        )),
        Received::Unknown => Err(Problem::new(404, "there is no such endpoint")),
        Received::Forged => Err(Problem::new(403, "the sender is not this endpoint")
            .help("send from the endpoint's own address, or with a certificate for its name")),
        Received::Invalid(what) => Err(nonsense(what)),
    }
}

/// True if the sender has proven to be this endpoint: by a name in its certificate if it has a certificate and the
/// endpoint a name, otherwise by its address.
pub(super) fn is_endpoint(peer: Option<&PeerInfo>, endpoint: &Endpoint) -> bool {
    let Some(peer) = peer else { return false };
    let names = peer.tls.as_ref().map_or(&[][..], |tls| &tls.peer_names[..]);
    let has_name = endpoint.host.parse::<std::net::IpAddr>().is_err() && &*endpoint.host != "localhost";
    if !names.is_empty() && has_name {
        return names.iter().any(|name| name.eq_ignore_ascii_case(&endpoint.host));
    }
    match (&peer.peer, &endpoint.address) {
        (SocketAddress::Ip(sender), SocketAddress::Ip(endpoint)) => {
            sender.ip().to_canonical() == endpoint.ip().to_canonical()
                || sender.ip().is_loopback() && is_here(endpoint.ip())
        }
        // Any sender on this machine can report for a Unix socket of this machine.
        (SocketAddress::Ip(sender), SocketAddress::Unix(_)) => sender.ip().is_loopback(),
        (SocketAddress::Unix(_), SocketAddress::Unix(_)) => true,
        (SocketAddress::Unix(_), SocketAddress::Ip(endpoint)) => {
            endpoint.ip().is_loopback() || is_here(endpoint.ip())
        }
    }
}

/// True for an address of this machine that other machines can use. Only addresses of this machine can be bound.
fn is_here(address: IpAddr) -> bool {
    !address.is_loopback() && UdpSocket::bind((address, 0)).is_ok()
}
