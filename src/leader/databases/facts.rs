//! The facts about a database that only show beside the reports of the others.

use bellwether_consistency::group::Member;
use bellwether_consistency::group::succession::{DatabaseFacts, Mode, Standing};

use super::Databases;
use super::report::Report;
use super::server::{ReplicaAhead, Server};
use super::topology::{Link, Others};

impl Databases {
    /// What the group has to know besides the news of this database.
    pub(super) fn facts(&self, key: u64) -> DatabaseFacts {
        let server = &self.servers[&key];
        // Patroni still answers for a database that is gone.
        let report = (server.report.as_ref()).filter(|report| !report.is_withdrawn);
        let mode = match report {
            None if server.is_silent() => Mode::Silent,
            None => Mode::Down,
            Some(report) if report.is_primary => Mode::Primary,
            Some(report) if report.facts.is_linked => Mode::Replica(self.source(key, report)),
            Some(_) => Mode::Standby,
        };
        DatabaseFacts {
            mode,
            has_restarted: server.has_restarted,
            uptime: report.and_then(Report::uptime),
            storage_id: report.and_then(|report| report.facts.storage_id.clone()),
            has_keys: report.and_then(|report| report.facts.has_keys),
            origin: report.and_then(Report::origin),
            replicated: report.and_then(Report::replicated),
            is_behind_replica: server.replica_ahead.is_some(),
            is_fenced: report.is_some_and(|report| report.facts.is_fenced),
            has_no_source: report
                .is_some_and(|report| report.facts.server_id.is_some() && report.facts.source_id.is_none()),
            replicas: report.map_or(0, |report| self.replicas(key, report)),
            is_managed: self.settings.has_patroni,
            lock: server.confirms_lock.then_some(server.lock),
        }
    }

    /// The number of servers that replicate directly from this one. With MySQL, only they know that.
    fn replicas(&self, key: u64, source: &Report) -> usize {
        let is_fed = |other: &&Report| !other.is_primary && other.facts.source_id == source.facts.server_id;
        match source.facts.server_id {
            Some(_) => self
                .rivals(key)
                .filter_map(Server::current)
                .filter(is_fed)
                .count(),
            None => source.facts.senders,
        }
    }

    fn reports_beside(&self, key: u64) -> Others<'_> {
        Others {
            all: self.rivals(key).filter_map(Server::current).collect(),
            primary: None,
        }
    }

    /// The primary from which a replica gets its data, unless it could be any of several.
    fn source(&self, key: u64, replica: &Report) -> Option<Member> {
        if self.servers[&key].link == Link::Ahead {
            return None;
        }
        let others = self.reports_beside(key);
        let is_source = |other: &&Server| {
            other
                .current()
                .is_some_and(|report| others.is_source(report, replica))
        };
        let mut sources = self
            .rivals(key)
            .filter(is_source)
            .filter_map(|other| self.member(other));
        let first = sources.next()?;
        sources.all(|other| other == first).then_some(first)
    }

    /// Finds a replica that has data which a newly probed primary lacks. That matters only until the primary leads, and only
    /// without a manager.
    pub(super) fn look_for_replica_ahead(&mut self, key: u64) {
        let server = &self.servers[&key];
        let Some(own) = server.current().filter(|_| server.news.is_some()) else {
            return;
        };
        let is_running_leader = self.standing(server) == Standing::Leader && !server.has_restarted;
        let found =
            if own.is_primary && !is_running_leader && !self.is_leader_named() && !self.is_foreign(server) {
                self.replica_ahead_of(key, own)
            } else {
                None
            };
        if let Some(server) = self.servers.get_mut(&key) {
            server.turn.is_urgent |= found == Some(ReplicaAhead::Possibly);
            server.replica_ahead = found;
        }
    }

    fn is_foreign(&self, server: &Server) -> bool {
        let view = &self.leadership.group.snapshot().view;
        (self.member(server).and_then(|member| view.member(member))).is_some_and(|known| known.foreign)
    }

    fn replica_ahead_of(&self, key: u64, primary: &Report) -> Option<ReplicaAhead> {
        // A replica that cannot be probed still has its data.
        if let Some(known @ ReplicaAhead::At(location)) = &self.servers[&key].replica_ahead
            && (self.rivals(key))
                .any(|other| other.failure.is_some() && other.location.to_string() == *location)
        {
            return Some(known.clone());
        }
        let others = self.reports_beside(key);
        // The data of another cluster, or of a server that has lost against the leader, is no reason to doubt a primary.
        let replicas = self
            .rivals(key)
            .filter(|other| !self.is_excluded(other) && !self.is_foreign(other))
            .filter_map(|other| Some((other, other.current()?)));
        let (replica, report) = replicas
            .filter(|(_, report)| !report.is_primary && others.is_ahead(report, primary))
            .min_by_key(|(_, report)| report.said.received_at)?;
        Some(if report.said.received_at <= primary.said.sent_at {
            ReplicaAhead::At(replica.location.to_string())
        } else {
            ReplicaAhead::Possibly
        })
    }
}
