//! What the proxy has seen each database do, which decides between two primaries that neither an epoch nor a registry tells apart.
//!
//! A promotion is evidence, because somebody has chosen that server. A crash is not, and a server that an operator has stopped
//! looks just like one that has crashed.
//!
//! Invariant: a server that goes down neither ends a conflict between diverged primaries, nor becomes a former primary by that alone.

use std::collections::BTreeSet;

use bellwether_core::Moment;
use bellwether_core::group::OnConflict;

use super::Databases;
use super::server::Server;
use super::topology::Others;

/// The history of one server. Other servers are named by their keys.
#[derive(Debug, Default)]
pub(super) struct Past {
    pub(super) term: Term,
    /// True if it has been a replica or read-only since it last led or started.
    pub(super) was_replica: bool,
    /// The primary that it has replicated from in that time.
    source: Option<u64>,
    /// The primaries with which it has an unsettled conflict. It cannot lead while there is one.
    pub(super) disputes: BTreeSet<u64>,
}

/// What has become of a server's last time as the leader.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Term {
    /// It has never led, or the next leader was not seen being promoted.
    #[default]
    Unknown,
    /// It is the present or last leader.
    Current,
    /// A replica was promoted in its place.
    Replaced,
}

impl Past {
    /// From now on, its being a primary does not show that somebody has promoted it.
    pub(super) const fn forget_replication(&mut self) {
        (self.was_replica, self.source) = (false, None);
    }
}

impl Databases {
    /// Records who leads, and whether it has replaced the previous leader by a promotion.
    pub(super) fn record_term(&mut self, key: u64) {
        let server = &self.servers[&key];
        if !server.claims() || !self.is_incumbent(server) {
            return;
        }
        let ended = match server.past.was_replica {
            true => Term::Replaced,
            false => Term::Unknown,
        };
        let previous: Vec<u64> = (self.servers.iter())
            .filter(|(_, other)| other.past.term == Term::Current && !self.is_incumbent(other))
            .map(|(other, _)| *other)
            .collect();
        for (other, server) in &mut self.servers {
            if *other == key {
                server.past.term = Term::Current;
                server.past.forget_replication();
            } else if previous.contains(other) {
                server.past.term = ended;
            }
        }
    }

    /// Records which primary a server replicates from.
    pub(super) fn record_source(&mut self, key: u64) {
        let Some(own) = self.servers[&key].current().filter(|own| own.facts.is_linked) else {
            return;
        };
        let others = Others {
            all: self.rivals(key).filter_map(Server::current).collect(),
            primary: None,
        };
        let source = self.servers.iter().find_map(|(other, server)| {
            let primary = server.current().filter(|report| report.is_primary)?;
            (*other != key && others.follows(own, primary)).then_some(*other)
        });
        if let Some(server) = self.servers.get_mut(&key) {
            server.past.source = source.or(server.past.source);
        }
    }

    /// Records the conflicts of a server, and forgets those with servers that have been removed or have turned out to be replaced.
    pub(super) fn record_disputes(&mut self, key: u64, now: Moment) {
        let server = &self.servers[&key];
        let competes = |server: &Server| server.is_contender() && server.leads(now);
        let disputes = (self.servers.iter())
            .filter(|(_, other)| !self.is_leader_named() && !other.is_same(server) && !other.is_replaced())
            .filter(|(rival, other)| {
                server.past.disputes.contains(rival)
                    || (competes(server) && competes(other) && !self.may_outlast(server, other))
            })
            .map(|(rival, _)| *rival)
            .collect();
        if let Some(server) = self.servers.get_mut(&key) {
            server.past.disputes = disputes;
        }
    }

    /// True if there is a reason to let one of two primaries lead when the other goes down.
    fn may_outlast(&self, server: &Server, rival: &Server) -> bool {
        let (Some(own), Some(theirs)) = (&server.report, &rival.report) else {
            return true;
        };
        let on_conflict = self.leadership.settings.on_conflict;
        if own.said.cluster_id != theirs.said.cluster_id || self.member(server) == self.member(rival) {
            return true;
        }
        // The group itself excludes a lower epoch, unless it is told to count every claim.
        if own.said.epoch != theirs.said.epoch {
            return own.said.epoch > theirs.said.epoch || on_conflict != OnConflict::RejectWrites;
        }
        let source = server.past.source.and_then(|source| self.servers.get(&source));
        let is_promoted = source.is_some_and(|source| source.is_same(rival));
        let is_rival_dispensable = match rival.has_followed {
            true => !theirs.has_written_since_leaving(own),
            false => rival.past.term == Term::Replaced,
        };
        is_promoted
            || own.has_all_transactions_of(theirs)
            || (self.is_incumbent(server) && (is_rival_dispensable || on_conflict == OnConflict::KeepCurrent))
    }

    /// A server that keeps this primary from leading, although it no longer answers as a primary itself.
    pub(super) fn absent_rival(&self, server: &Server) -> Option<&Server> {
        let mut rivals = (server.past.disputes.iter()).filter_map(|rival| self.servers.get(rival));
        rivals.find(|rival| server.answers_as_primary() && !rival.answers_as_primary())
    }
}
