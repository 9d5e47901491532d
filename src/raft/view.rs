//! State of all voters for operators, put together from their reports. Part of the admin API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::{RaftMember, VoterStatus};

/// State of the voters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RaftView {
    /// Name of the leader; none unless a majority follows it.
    pub leader: Option<String>,
    /// Term of the leader, or else the highest one.
    pub term: u64,
    /// Voters of the log and of the configuration, by name.
    pub voters: Vec<VoterView>,
}

/// State of one voter.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct VoterView {
    /// Name of the voter.
    pub name: String,
    /// Address of the voter.
    pub address: String,
    /// One of `leader`, `follower`, `candidate`, `learner` (it has no vote) and `down`.
    pub state: String,
    /// Current term.
    pub term: Option<u64>,
    /// Name of the candidate that got its vote in this term.
    pub voted_for: Option<String>,
    /// Index of its last log entry.
    pub last_log_index: Option<u64>,
    /// Number of the leader's entries that it lacks.
    pub lag: Option<u64>,
    /// Description of what an operator should mend.
    pub problem: Option<String>,
}

/// Reports by the address that was asked.
pub(crate) type VoterReports = BTreeMap<String, Result<VoterStatus, String>>;

/// Voters by ID, according to the best informed report.
pub(crate) fn members(reports: &VoterReports) -> BTreeMap<u64, RaftMember> {
    let best = reports
        .values()
        .flatten()
        .max_by_key(|status| (status.last_applied, status.last_log_index));
    best.map(|status| status.members.clone()).unwrap_or_default()
}

impl RaftView {
    pub(crate) fn of(configured: &BTreeMap<String, String>, reports: &VoterReports) -> Self {
        let statuses = || reports.values().flatten();
        let leader = statuses()
            .filter(|status| status.has_quorum)
            .max_by_key(|status| status.term);
        let members = members(reports);
        let mut listed: BTreeMap<_, _> = configured.iter().map(|voter| (voter, None)).collect();
        listed.extend(
            members
                .iter()
                .map(|(id, member)| ((&member.name, &member.address), Some(*id))),
        );
        let is_joint = !members.is_empty() && members.len().is_multiple_of(2);
        let voters = listed.into_iter().map(|((name, address), id)| {
            let report = reports.get(address);
            let status = report.and_then(|report| report.as_ref().ok());
            let problem = match (report, id) {
                (_, None) if !members.is_empty() => Some(format!(
                    "it is configured, but no member: correct `fleet.raft`, or run `bellwether fleet replace OLD {address}`"
                )),
                (Some(Err(error)), _) => Some(error.clone()),
                _ if is_joint => Some("a replacement is unfinished: run `bellwether fleet replace` again".to_owned()),
                (Some(Ok(status)), Some(id)) if status.id != id => {
                    Some(format!("it has lost its file: run `bellwether fleet replace {name}`"))
                }
                _ if configured.get(name) != Some(address) => {
                    Some("it is a member, but not configured here: add it to `fleet.raft.peers`".to_owned())
                }
                _ => status.and_then(|status| status.problem.clone()),
            };
            let entries = |status: &VoterStatus| status.last_log_index.map_or(0, |index| index + 1);
            VoterView {
                name: name.clone(),
                address: address.clone(),
                state: status.map_or("down", |status| &status.state).to_owned(),
                term: status.map(|status| status.term),
                voted_for: status.and_then(|status| Some(members.get(&status.voted_for?)?.name.clone())),
                last_log_index: status.and_then(|status| status.last_log_index),
                lag: leader.zip(status).map(|(leader, status)| entries(leader).saturating_sub(entries(status))),
                problem,
            }
        });
        let newest = leader.or_else(|| statuses().max_by_key(|status| status.term));
        Self {
            leader: leader.map(|leader| leader.name.clone()),
            term: newest.map_or(0, |status| status.term),
            voters: voters.collect(),
        }
    }
}
