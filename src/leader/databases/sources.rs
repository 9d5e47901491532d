//! The role of a writable MySQL server that has a source.
//!
//! Most such servers are replicas that were left writable. The leader is an exception until somebody points it at a promoted
//! server, and so is one server of a *pair*, in which two servers replicate from each other.

use bellwether_consistency::group::succession::{Exclusion, Standing};
use bellwether_core::Moment;

use super::Databases;
use super::report::Report;
use super::server::Server;

/// The source from which a server has last replicated.
#[derive(Debug, Default)]
pub(super) struct Source {
    id: Option<String>,
    /// See [`Facts::source_changes`](super::report::Facts::source_changes).
    changes: Option<u64>,
    /// The time at which the server was seen to have been pointed at it, until the source has been probed after that.
    new_since: Option<Moment>,
}

impl Source {
    /// A change counts only once replication has run, so that one in two steps is still noticed.
    fn hear(&mut self, report: &Report, is_first: bool) {
        let facts = &report.facts;
        if !facts.is_linked && facts.source_id.is_some() && !is_first {
            return;
        }
        // Only the counter shows that the leader of a pair has been pointed at the source that it already had.
        if !is_first && (facts.source_id != self.id || facts.source_changes > self.changes) {
            self.new_since = Some(report.said.received_at);
        }
        self.id.clone_from(&facts.source_id);
        self.changes = facts.source_changes;
    }
}

impl Databases {
    /// Makes the report that of a primary if the server is one despite its source. `server` has been taken out of the list.
    pub(super) fn interpret_source(&self, server: &mut Server, report: &mut Report) {
        server.source.hear(report, server.report.is_none());
        let source = self.servers.values().find(|other| {
            let id = (other.report.as_ref()).and_then(|its| its.facts.server_id.as_ref());
            !other.is_same(server) && id.is_some() && id == report.facts.source_id.as_ref()
        });
        if report.facts.is_writable && self.leads_despite_source(server, report, source) {
            report.lead();
        }
        // A script promotes a replica and points the leader at it within one interval, and the leader may be probed first.
        let is_awaited = |since: &Moment| {
            source.is_some_and(|source| !source.is_gone() && !source.has_answered_all_since(*since))
        };
        server.source.new_since = server.source.new_since.filter(is_awaited);
    }

    fn leads_despite_source(&self, server: &Server, report: &Report, source: Option<&Server>) -> bool {
        if self.standing(server).is_last_leader() {
            return !source.is_some_and(|source| self.hands_over(server, report, source));
        }
        let mut others = self.servers.values().filter(|other| !other.is_same(server));
        // While the proxy starts, a server that has not been probed yet may turn out to be the leader.
        let has_leader =
            self.is_starting || others.clone().any(|other| self.standing(other).is_last_leader());
        let partner = (source.and_then(|source| Some((source, source.report.as_ref()?))))
            .filter(|(_, its)| its.facts.source_id == report.facts.server_id);
        match (partner, has_leader) {
            (Some((partner, its)), true) => succeeds_partner(server, report, partner, its),
            (Some((_, its)), false) => {
                let has_written_last = its.facts.is_only_writer && !report.facts.is_only_writer;
                !(its.facts.is_writable && report.facts.is_linked && has_written_last)
            }
            (None, true) => false,
            (None, false) => {
                let is_primary = |its: &Report| its.is_primary && !its.is_withdrawn;
                report.facts.is_only_writer
                    && !others.any(|other| other.report.as_ref().is_some_and(is_primary))
            }
        }
    }

    /// True if the last leader has been made a replica of its successor. A source that it has had as the leader shows no
    /// switchover, and neither does one that was started writable.
    fn hands_over(&self, leader: &Server, report: &Report, source: &Server) -> bool {
        let was_primary = leader.report.as_ref().is_some_and(|before| before.is_primary);
        let is_successor = self.standing(source) != Standing::Excluded(Exclusion::Started)
            && source.current().is_some_and(|its| its.is_primary);
        report.facts.is_linked && is_successor && (leader.source.new_since.is_some() || !was_primary)
    }
}

/// True if the writable server of a pair that has not been leading is a primary now. `its` is the partner's last report.
fn succeeds_partner(server: &Server, report: &Report, partner: &Server, its: &Report) -> bool {
    if its.facts.is_writable && !partner.is_gone() {
        return false;
    }
    // Turning off `read_only` is a promotion. A server that was writable all along has not been chosen by anybody, so it must
    // not lose a write.
    let was_passive =
        (server.report.as_ref()).is_some_and(|before| before.facts.is_writable && !before.is_primary);
    if !was_passive {
        return true;
    }
    let has_all_writes = (report.position_as_source().zip(its.position_as_source()))
        .is_some_and(|(own, theirs)| own.covers(&theirs));
    match partner.is_gone() {
        // While its link is up, the partner may be running and merely out of this proxy's reach.
        true => has_all_writes && !report.facts.is_linked,
        false => has_all_writes || report.facts.is_linked,
    }
}
