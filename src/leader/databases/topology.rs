//! What the report of a replica means beside those of the other members.

use bellwether_consistency::group::Position;
use bellwether_consistency::group::observation::Role;
use bellwether_core::Moment;

use super::report::Report;
use bellwether_cluster::group::database::Engine;

/// Last reports of the other databases that answer.
pub(super) struct Others<'a> {
    pub(super) all: Vec<&'a Report>,
    /// That of the leader.
    pub(super) primary: Option<&'a Report>,
}

impl Others<'_> {
    /// Moves a replica of PostgreSQL to the timeline of the primary, once it shows that it follows. It would say so itself only
    /// with Patroni's next loop, or its next restartpoint.
    ///
    /// A position alone proves nothing, because an old primary gives out the same numbers; nor does a connection, because a
    /// replica that has diverged connects too. So it must have received WAL while it was connected. `connected_at` is what it
    /// had received at its last report, if it was connected then; the next such value is returned.
    pub(super) fn infer_timeline(&self, replica: &mut Report, connected_at: Option<u64>) -> Option<u64> {
        let primary = self
            .primary
            .filter(|primary| replica.may_be_on_timeline_of(primary))?;
        let received = replica
            .facts
            .received
            .filter(|_| self.streams_to(primary, replica))?;
        if connected_at.is_some_and(|before| received > before)
            || primary.said.position == Some(Position::U64(received))
        {
            replica.take_timeline_of(primary);
            return None;
        }
        Some(received)
    }

    fn streams_to(&self, primary: &Report, replica: &Report) -> bool {
        if let Some(name) = &replica.facts.name {
            return primary.facts.streams_to.contains(name);
        }
        // Without names, it must stream to all that have a source, and no other source must be in sight.
        let is_rival =
            |other: &&Report| other.said.role == Role::Leader && other.said.epoch != primary.said.epoch;
        let linked = self.all.iter().filter(|other| other.facts.is_linked).count();
        replica.facts.is_linked && primary.facts.senders > linked && !self.all.iter().any(is_rival)
    }

    /// Relates a replica to the primary. `before` is the last such result for the same running server. Patroni points its
    /// replicas at the leader, and reports their timelines late, so there it is enough that they stream.
    pub(super) fn link(&self, replica: &Report, before: Link, has_patroni: bool) -> Link {
        let primary = self
            .primary
            .filter(|primary| primary.said.cluster_id == replica.said.cluster_id);
        match (primary, before) {
            _ if !replica.is_replica() => Link::Unknown,
            (Some(primary), _) if replica.has_inherited_more_than(primary) => Link::Detached,
            (Some(_), _) if has_patroni && replica.facts.is_linked => Link::Follows,
            (Some(primary), _) if self.follows(replica, primary) => Link::Follows,
            // The replica may be the first to notice that the primary has crashed.
            (Some(_), Link::Follows) if !replica.facts.is_linked => Link::LostAt(replica.said.received_at),
            (Some(primary), Link::LostAt(at)) if primary.said.sent_at <= at => before,
            (Some(_), _) => Link::Detached,
            // Without a primary, no data is newer than that of its replicas. But a Redis that has just started may have none.
            (None, Link::Unknown) if replica.facts.was_never_linked => Link::Detached,
            (None, Link::Unknown) if replica.facts.is_linked => Link::Follows,
            (None, _) => before,
        }
    }

    /// True while a replica is left with numbers from which its primary has gone back. A report of the primary may be older than
    /// the last one of the replica.
    pub(super) fn stays_ahead(&self, replica: &Report, before: &Report) -> bool {
        replica.is_replica()
            && (replica.said.position == before.said.position
                || !self.primary.is_some_and(|primary| primary.covers(before)))
    }

    /// True if the writes of the primary reach a replica. Only MySQL names sources instead of histories.
    pub(super) fn follows(&self, replica: &Report, primary: &Report) -> bool {
        let source = |one: &&Report| {
            let mut all = self.all.iter().copied();
            all.find(|other| other.facts.server_id == one.facts.source_id)
        };
        let chain = std::iter::successors(Some(replica), source).take(self.all.len());
        (replica.facts.server_id.is_some() || replica.shares_history(primary))
            && chain
                .take_while(|one| one.facts.is_linked)
                .any(|one| one.facts.source_id == primary.facts.server_id)
    }

    /// True if a server is a primary whose data a replica is known to share.
    pub(super) fn is_source(&self, server: &Report, replica: &Report) -> bool {
        // Two primaries of PostgreSQL can be on one timeline, and then only one of them has replicas.
        let has_replicas = server.said.epoch.is_none() || server.facts.senders > 0;
        server.is_primary
            && has_replicas
            && server.said.cluster_id == replica.said.cluster_id
            && self.follows(replica, server)
            && !replica.has_inherited_more_than(server)
    }

    /// True if a replica has data that a primary lacks. What it has of a timeline that the primary has left does not count.
    pub(super) fn is_ahead(&self, replica: &Report, primary: &Report) -> bool {
        if let (Some(own), Some(theirs)) = (&replica.said.cluster_id, &primary.said.cluster_id)
            && own != theirs
        {
            // An empty volume gives a primary a new cluster ID, whereas one with a replica of its own has been set up on purpose.
            return !self.all.iter().any(|other| self.is_source(primary, other));
        }
        let is_comparable = match &replica.facts.server_id {
            Some(_) if replica.has_inherited_more_than(primary) => true,
            // What it has beyond its own source was written on itself.
            Some(_) => replica.facts.source_id != primary.facts.server_id && !self.follows(replica, primary),
            None => replica.shares_history(primary),
        };
        let reached = [
            replica.said.position.clone(),
            replica.facts.received.map(Position::U64),
        ];
        let has_more = |own: &Position| {
            reached
                .iter()
                .flatten()
                .any(|other| other != own && other.covers(own))
        };
        replica.has_left(primary)
            || replica.has_what_source_lost(primary)
            || (is_comparable && primary.said.position.as_ref().is_some_and(has_more))
    }
}

/// Whether a replica gets the writes of the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    Unknown,
    Follows,
    /// It had no source at this time, and the primary has not been heard since.
    LostAt(Moment),
    /// It does not, and so gets no reads.
    Detached,
    /// The same, because it has a position from which the primary has gone back.
    Ahead,
}

pub(super) const fn remedy_for_detached(engine: Engine) -> &'static str {
    match engine {
        Engine::Postgres => {
            "Check this replica's `primary_conninfo` and its log. It gets no reads until it follows \
             the primary. If it is in fact streaming from the primary, GRANT pg_monitor to \
             `leader.user`."
        }
        Engine::Mysql => {
            "Check this replica's source and threads with `SHOW REPLICA STATUS`. It gets no traffic \
             until it follows the primary. To promote it instead, make sure that the primary is stopped, and run \
             `START REPLICA SQL_THREAD`. Wait until it has applied its relay log, so that `Exec_Master_Log_Pos` equals \
             `Read_Master_Log_Pos` (MySQL says `Source` for `Master`). Only then run `STOP REPLICA; RESET REPLICA ALL; \
             SET GLOBAL read_only = 0`, which deletes that log. MySQL before 8.0.22 needs `SLAVE` for `REPLICA`."
        }
        _ => {
            "Check this replica's `replicaof` and `masterauth`, or wait until it has synchronized. \
             It gets no reads until it follows the primary."
        }
    }
}
