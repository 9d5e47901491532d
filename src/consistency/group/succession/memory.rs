//! What one process of the proxy passes on to the next about each server.
//!
//! Anything may have happened in between. A remembered leader therefore counts as interrupted. If it has restarted, and a remembered
//! replica turns out to be a primary too, the evidence decides between them.
//!
//! An exclusion also outlasts the time for which discovery does not list a server.

use std::sync::Arc;
use std::time::Duration;

use super::report::{DatabaseFacts, Mode, Report};
use super::{Exclusion, Standing, Succession};
use crate::group::{Epoch, Lineage, Member, Position};
use bellwether_core::moment::Moment;

/// The standing of a server, and the data that it had.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Remembered {
    /// What the proxy had seen it do.
    pub standing: Standing,
    /// Set if it had replicated from the leader, to the number of its own replicas.
    pub downstream: Option<usize>,
    /// The cluster that it belonged to.
    pub cluster_id: Option<Arc<str>>,
    /// Its epoch.
    pub epoch: Option<Epoch>,
    /// The history to which its position belongs.
    pub history: Option<Lineage>,
    /// How much of that history it had.
    pub position: Option<Position>,
    /// See [`DatabaseFacts::storage_id`].
    pub storage_id: Option<Arc<str>>,
    /// See [`DatabaseFacts::has_keys`].
    pub has_keys: Option<bool>,
    /// See [`DatabaseFacts::replicated`].
    pub replicated: Option<Position>,
}

impl Remembered {
    fn into_report(self) -> Report {
        Report {
            facts: DatabaseFacts {
                storage_id: self.storage_id,
                has_keys: self.has_keys,
                replicated: self.replicated,
                ..DatabaseFacts::default()
            },
            cluster_id: self.cluster_id,
            epoch: self.epoch,
            history: self.history,
            position: self.position,
            ..Report::default()
        }
    }
}

impl Succession {
    /// None for a server about which nothing is known.
    pub(in crate::group) fn remembered(&self, member: Member) -> Option<Remembered> {
        let server =
            (self.servers.get(member.index())).filter(|server| server.standing != Standing::Unheard)?;
        let acknowledged = (self.acknowledged.as_ref()).filter(|_| server.standing.is_last_leader());
        let report = acknowledged.unwrap_or(&server.report);
        Some(Remembered {
            standing: server.standing,
            downstream: server.downstream,
            cluster_id: report.cluster_id.clone(),
            epoch: report.epoch,
            history: report.history,
            position: report.position.clone(),
            storage_id: report.facts.storage_id.clone(),
            has_keys: report.facts.has_keys,
            replicated: report.facts.replicated.clone(),
        })
    }

    /// What has to be known if a server that is about to leave the list returns. None if nothing stands against it.
    pub(in crate::group) fn remembered_in_absence(&self, member: Member) -> Option<Remembered> {
        let known = self.remembered(member)?;
        let why = match known.standing {
            Standing::Excluded(why) => why,
            // Nobody will see it fall behind the leader.
            Standing::Promoted if self.responding_leader().is_some() => Exclusion::Promoted,
            _ => return None,
        };
        Some(Remembered {
            standing: Standing::Excluded(why),
            downstream: None,
            ..known
        })
    }

    /// Takes the exclusion of a server that is listed again, unless it has already responded.
    pub(in crate::group) fn recall_exclusion(&mut self, member: Member, known: Remembered) {
        if let Some(server) = self.servers.get_mut(member.index())
            && matches!(known.standing, Standing::Excluded(_))
            && !server.report.is_heard()
        {
            server.standing = known.standing;
            server.report = known.into_report();
            server.is_returning = true;
        }
    }

    /// Lifts the exclusion of a server that is listed again if it has other data. It may have been rebuilt and promoted in a real
    /// failover meanwhile, or its address may have gone to another server.
    pub(super) fn recognize(&mut self, member: Member, report: &Report) {
        let server = &mut self.servers[member.index()];
        if std::mem::take(&mut server.is_returning) && !report.continues(&server.report) {
            server.standing = Standing::Newcomer;
        }
    }

    /// Takes what an earlier process knew about a server, unless this one has heard from it.
    pub(in crate::group) fn recall(&mut self, member: Member, known: Remembered, now: Moment) {
        // Two addresses of one server are separate members for as long as one of them fails.
        let is_second_leader = known.standing.is_last_leader() && self.last_leader().is_some();
        let Some(server) = (self.servers.get_mut(member.index()))
            .filter(|server| !server.report.is_heard() && !is_second_leader)
        else {
            return;
        };
        self.saved_at.get_or_insert(self.started);
        self.started = now;
        server.standing = match known.standing {
            Standing::Leader => Standing::Interrupted,
            other => other,
        };
        server.downstream = known.downstream;
        server.report = known.into_report();
        if server.standing.is_last_leader() {
            self.acknowledged.insert(server.report.clone()).facts.mode = Mode::Primary;
        }
        self.assert_invariants();
    }

    /// The time until which a remembered leader may still give its first response, so that no other server wins by being quicker.
    pub(in crate::group) fn awaits_leader_until(&self, claim_ttl: Duration) -> Option<Moment> {
        let report = self.report(self.last_leader()?);
        (!report.is_heard() && report.facts.mode == Mode::Silent).then(|| self.started.plus(claim_ttl))
    }
}
