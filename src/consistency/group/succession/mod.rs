//! Succession: which server gets the writes.
//!
//! The first [`Rule`] that applies decides, in the same way for databases and for other services:
//!
//! | situation | who gets the writes |
//! |---|---|
//! | All members respond, one is the primary, and the others follow it. | That primary, whatever the proxy remembers. |
//! | There is a manager: a lock, a registry, a quorum, or an epoch that counts elections. | The server that it names. |
//! | The leader still responds as a primary. | It keeps them, unless an up-to-date replica has been promoted. |
//! | The leader is gone or read-only. | A replica that has been promoted, or a server that lacks no known write. |
//! | No leader is known, or several could succeed it. | The primary to which all evidence points, or nobody. |
//!
//! [`GroupState`](super::GroupState) feeds every report to `Succession`, tells it which claims still hold, and asks it. It
//! orders the statements of a manager by their epochs itself. `standing` has the one state that is kept for each server, and
//! `report` compares the data of two servers.
//!
//! Invariants, which `tests/succession` checks with a model checker:
//! * Writes never move to a server that is known to lack acknowledged writes, unless somebody has chosen it.
//! * Nothing short of the promotion of an up-to-date replica stops the writes at a leader that responds.
//! * Members that agree get writes without a command.
//! * At most one server is the present or last leader.

mod report;
mod standing;

pub use self::report::{DatabaseFacts, Mode, Origin};
pub use self::standing::{Exclusion, Standing};

use self::report::Report;
use self::standing::Acknowledged;
use super::{Member, Observation, OnConflict, Set};
use bellwether_core::moment::Moment;

/// A row of the table. The model checker leaves them out one by one, to show that each is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// Members that all agree overrule the proxy's memory.
    Agreement,
    /// A leader that responds keeps its role.
    LeaderStays,
    /// A server that lacks acknowledged writes does not succeed a lost leader.
    NoLoss,
    /// Several primaries need evidence.
    Evidence,
}

/// Who gets the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Member(Member),
    /// This member has been promoted, and the next probe of the leader will show whether that is a failover or a conflict.
    Pending(Member),
    Conflict,
    Nobody,
}

/// How many servers the operator has listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Listing {
    /// Several, or a source of discovery.
    #[default]
    Open,
    One,
    /// One name, which has turned out to stand for several servers.
    OneName,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Server {
    standing: Standing,
    /// The data of its last response, with its present mode.
    report: Report,
    /// The time at which it was first seen as a primary, since it last was anything else.
    primary_since: Moment,
}

/// The standing and the last report of each member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Succession {
    servers: Vec<Server>,
    /// None until a leader has been chosen, and when neither it nor a replica of it is a member any more.
    acknowledged: Option<Acknowledged>,
    /// The primary that all other members follow, and the time since which they have.
    agreed: Option<(Member, Moment)>,
    listing: Listing,
    started: Moment,
    pub(super) omitted: Option<Rule>,
}

/// What is known about the servers.
impl Succession {
    pub(super) fn new(members: u16, now: Moment) -> Self {
        let mut new = Self {
            servers: Vec::new(),
            acknowledged: None,
            agreed: None,
            listing: Listing::Open,
            started: now,
            omitted: None,
        };
        new.change_members(&vec![None; usize::from(members)]);
        new
    }

    pub(super) fn standing(&self, member: Member) -> Standing {
        (self.servers.get(member.index())).map_or(Standing::Newcomer, |server| server.standing)
    }

    /// Takes a new list of members. `before` has the previous index of each.
    pub(super) fn change_members(&mut self, before: &[Option<Member>]) {
        // When the leader is no longer listed, its writes still count for as long as one of its replicas is.
        let has_leader_data = |member: &Member| {
            let standing = self.standing(*member);
            standing.is_last_leader() || standing == Standing::Follower
        };
        if !before.iter().flatten().any(has_leader_data) {
            self.acknowledged = None;
        }
        let added = Server {
            standing: match self.acknowledged {
                Some(_) => Standing::Newcomer,
                None => Standing::Unheard,
            },
            ..Server::default()
        };
        let kept = |before: &Option<Member>| self.servers.get(before.as_ref()?.index());
        self.servers = (before.iter().map(|before| kept(before).unwrap_or(&added).clone())).collect();
        for server in &mut self.servers {
            if let Mode::Replica(Some(source)) = server.report.facts.mode {
                let place = before.iter().position(|before| *before == Some(source));
                server.report.facts.mode = Mode::Replica(place.map(|place| Member(place as u16)));
            }
        }
        self.agreed = None;
        if self.listing == Listing::One && before.len() > 1 {
            self.listing = Listing::OneName;
        }
    }

    pub(super) fn set_lists_one_server(&mut self, lists_one: bool) {
        self.listing = match self.listing {
            _ if !lists_one => Listing::Open,
            Listing::Open if self.servers.len() <= 1 => Listing::One,
            Listing::Open | Listing::OneName => Listing::OneName,
            Listing::One => Listing::One,
        };
    }

    /// Takes a member's report about itself. Returns true if it has just become a primary.
    pub(super) fn hear(
        &mut self,
        said: &Observation,
        facts: Option<DatabaseFacts>,
        is_managed: bool,
    ) -> bool {
        let member = said.member;
        let Some(report) = Report::new(said, facts, is_managed) else {
            return false;
        };
        if report.asked_at < self.servers[member.index()].report.asked_at {
            return false;
        }
        if matches!(report.facts.mode, Mode::Down | Mode::Silent) {
            self.lose(member, report.facts.mode);
            return false;
        }
        if report.shows_restart_after(self.report(member)) {
            self.lose(member, Mode::Down);
        }
        // It may have been the primary all along, so the leader was chosen without all the evidence.
        let was_overlooked = self.standing(member) == Standing::Unheard
            && report.is_primary()
            && !report.has_started_since(self.started);
        if was_overlooked && let Some(leader) = self.responding_leader() {
            self.servers[leader.index()].standing = Standing::Newcomer;
            self.acknowledged = None;
        }
        let follows_bystander = matches!(report.facts.mode, Mode::Replica(Some(source)) if matches!(self.standing(source), Standing::Excluded(_)));
        let server = &mut self.servers[member.index()];
        let is_new_primary = report.is_primary() && !server.report.is_primary();
        if is_new_primary {
            server.primary_since = report.received_at;
        }
        server.standing =
            (server.standing).after(server.report.facts.mode, &report, self.acknowledged.as_ref());
        // Its position says nothing about the leader's writes, so promoting it must not count as a failover.
        if follows_bystander && server.standing == Standing::Follower {
            server.standing = Standing::Excluded(Exclusion::Started);
        }
        if let Some(acknowledged) = &mut self.acknowledged
            && server.standing == Standing::Leader
            && report.cluster_id == acknowledged.report.cluster_id
        {
            acknowledged.advance(&report);
        }
        server.report = report;
        self.agreed = match (self.followed_by_all(), self.agreed) {
            (Some(primary), Some((agreed, since))) if primary == agreed => Some((primary, since)),
            (primary, _) => primary.map(|primary| (primary, said.received_at)),
        };
        is_new_primary
    }

    /// Takes a failed connection. For a database it may be one to an application in front of it, and only its probes count.
    pub(super) fn miss(&mut self, member: Member) {
        if !self.servers[member.index()].report.is_database {
            self.lose(member, Mode::Down);
        }
    }

    fn lose(&mut self, member: Member, mode: Mode) {
        let server = &self.servers[member.index()];
        // A crash must not decide whose writes are lost.
        if server.standing == Standing::Promoted
            && server.report.is_database
            && let Some(leader) = self.responding_leader()
            && !self.servers[leader.index()].report.contains(&server.report)
        {
            self.dispute(&[leader, member].into_iter().collect());
        }
        let server = &mut self.servers[member.index()];
        if mode == Mode::Down {
            server.standing = server.standing.after_stop();
        }
        server.report.facts.mode = mode;
        self.agreed = None;
    }

    fn dispute(&mut self, members: &Set) {
        for member in members.iter() {
            self.servers[member.index()].standing = Standing::Disputed;
        }
        if self.last_leader().is_none() {
            self.acknowledged = None;
        }
    }

    /// Records that a member gets the writes, whichever rule has chosen it.
    pub(super) fn follow(&mut self, member: Member) {
        let standing = self.standing(member);
        let is_away = standing.is_last_leader() && !self.report(member).is_primary();
        if is_away || (standing == Standing::Leader && self.acknowledged.is_some()) {
            return;
        }
        for server in &mut self.servers {
            server.standing = match server.standing {
                Standing::Leader | Standing::Interrupted if standing.is_promoted() => Standing::Replaced,
                Standing::Leader | Standing::Interrupted | Standing::Disputed => Standing::Newcomer,
                other => other,
            };
        }
        let leader = &mut self.servers[member.index()];
        leader.standing = Standing::Leader;
        // A registry can name a member before that has reported its new role.
        self.acknowledged = (leader.report.is_primary()).then(|| Acknowledged::new(&leader.report));
    }

    /// Gives up whatever stands against these claimants. If there are several, the evidence has to decide between them.
    pub(super) fn accept(&mut self, claimants: &Set) {
        for (member, server) in self.servers.iter_mut().enumerate() {
            server.standing = match server.standing {
                _ if claimants.contains(Member(member as u16)) => Standing::Newcomer,
                Standing::Leader | Standing::Interrupted | Standing::Disputed => Standing::Replaced,
                other => other,
            };
        }
        self.acknowledged = None;
        if let (Some(only), 1) = (claimants.iter().next(), claimants.len()) {
            self.follow(only);
        }
    }

    fn all(&self) -> impl Iterator<Item = (Member, &Server)> + Clone {
        (self.servers.iter().enumerate()).map(|(place, server)| (Member(place as u16), server))
    }

    fn report(&self, member: Member) -> &Report {
        &self.servers[member.index()].report
    }

    fn last_leader(&self) -> Option<Member> {
        let (leader, _) = self.all().find(|(_, server)| server.standing.is_last_leader())?;
        Some(leader)
    }

    fn responding_leader(&self) -> Option<Member> {
        self.last_leader()
            .filter(|leader| self.report(*leader).is_primary())
    }

    fn followed_by_all(&self) -> Option<Member> {
        let (primary, server) = self.all().find(|(_, server)| server.report.is_primary())?;
        let mut others = self.all().filter(|(member, _)| *member != primary);
        (self.servers.len() > 1 && others.all(|(_, other)| other.report.follows(primary, &server.report)))
            .then_some(primary)
    }
}

/// The decision.
impl Succession {
    fn applies(&self, rule: Rule) -> bool {
        self.omitted != Some(rule)
    }

    /// The primary that overrules the epochs, the cluster ID and the standings that the proxy remembers. Only probes that were
    /// sent after `known_since` count.
    pub(super) fn undisputed(&self, known_since: Moment, now: Moment) -> Option<Member> {
        let is_fresh = |report: &Report, since: Moment| since < report.asked_at && now < report.expires_at;
        if !self.applies(Rule::Agreement) {
            return None;
        }
        // Probes are sent at different times, so each member has to confirm the agreement after the last one has joined it.
        if let Some((primary, since)) = self.agreed
            && self.all().all(|(member, server)| {
                is_fresh(&server.report, since.max(known_since))
                    && (member == primary || !server.report.is_ahead_of(self.report(primary)))
            })
        {
            return Some(primary);
        }
        let is_alone = self.listing == Listing::One;
        let (member, _) = self.all().find(|(_, server)| {
            server.report.is_primary()
                && is_fresh(&server.report, known_since)
                && (is_alone || self.is_upgraded(server))
        })?;
        Some(member)
    }

    /// True if the leader has come back with a new cluster ID, and its position has gone on from where it was. That is what
    /// `pg_upgrade` does, whereas a server that has lost its data starts from the beginning.
    fn is_upgraded(&self, server: &Server) -> bool {
        let Some(Acknowledged { report: before, .. }) = &self.acknowledged else {
            return false;
        };
        let report = &server.report;
        server.standing.is_last_leader()
            && report.is_database
            && report.cluster_id != before.cluster_id
            && (report.position.as_ref().zip(before.position.as_ref()))
                .is_some_and(|(now, then)| now.covers(then))
    }

    /// True if the claim of a member is probably over: it is down, or it is the leader and has not been probed since another
    /// member has begun to claim its role. Such a claim cannot begin a conflict.
    pub(super) fn is_overtaken(&self, member: Member, has_epoch: bool) -> bool {
        let server = &self.servers[member.index()];
        let is_unconfirmed = |(other, rival): (Member, &Server)| {
            other != member && rival.report.is_primary() && server.report.asked_at <= rival.primary_since
        };
        server.report.facts.mode == Mode::Down
            || (!has_epoch && server.standing == Standing::Leader && self.all().any(is_unconfirmed))
    }

    /// Decides between the members whose own claims still hold, where there is no manager. `incumbent` wins a tie if the
    /// operator has asked for that.
    pub(super) fn choose(
        &mut self,
        claimants: &Set,
        (on_conflict, incumbent): (OnConflict, Option<Member>),
        now: Moment,
    ) -> Verdict {
        if let Some(primary) = self.undisputed(Moment::ZERO, now)
            && claimants.contains(primary)
        {
            return Verdict::Member(primary);
        }
        let responding: Set = claimants
            .iter()
            .filter(|member| self.report(*member).is_primary())
            .collect();
        let leader = (self.last_leader())
            .filter(|leader| claimants.contains(*leader) && !self.is_behind_replica(*leader));
        let verdict = match leader {
            Some(leader)
                if self.report(leader).facts.mode != Mode::Down && self.applies(Rule::LeaderStays) =>
            {
                self.beside_leader(leader, &responding, on_conflict)
            }
            _ => self.without_leader(
                &responding,
                incumbent.filter(|_| on_conflict == OnConflict::KeepCurrent),
            ),
        };
        match (verdict, leader) {
            _ if on_conflict == OnConflict::RejectWrites && responding.len() > 1 => Verdict::Conflict,
            // One failed connection does not end a claim. The caller holds the writes until the leader responds again.
            (Verdict::Nobody, Some(leader)) => Verdict::Member(leader),
            _ => verdict,
        }
    }

    fn beside_leader(&mut self, leader: Member, primaries: &Set, on_conflict: OnConflict) -> Verdict {
        let mut successors = Set::default();
        let mut verdict = Verdict::Member(leader);
        for member in primaries.iter().filter(|member| *member != leader) {
            let (server, leading) = (&self.servers[member.index()], self.report(leader));
            // Until the leader has been probed again, this may be an ordinary switchover.
            let is_confirmed = leading.is_primary() && server.primary_since < leading.asked_at;
            let standing = match server.standing {
                Standing::Promoted if server.report.has_later_epoch_than(leading) => {
                    successors.insert(member);
                    continue;
                }
                Standing::Promoted if on_conflict != OnConflict::KeepCurrent => {
                    if is_confirmed {
                        verdict = Verdict::Conflict;
                    } else if verdict != Verdict::Conflict {
                        verdict = Verdict::Pending(member);
                    }
                    continue;
                }
                _ if !is_confirmed => continue,
                Standing::Promoted => Standing::Excluded(Exclusion::Promoted),
                other => other.beside_leader(server.report.is_database),
            };
            self.servers[member.index()].standing = standing;
        }
        if successors.is_empty() {
            return verdict;
        }
        self.by_evidence(&successors, None)
    }

    fn without_leader(&mut self, primaries: &Set, incumbent: Option<Member>) -> Verdict {
        let candidates: Set = primaries
            .iter()
            .filter(|member| self.may_succeed(*member))
            .collect();
        let is_rival_away = (self.all())
            .any(|(member, server)| server.standing == Standing::Disputed && !primaries.contains(member));
        let has_promoted = candidates
            .iter()
            .any(|member| self.standing(member).is_promoted());
        // A server that an operator has stopped looks just like one that has crashed with the data that is needed.
        if is_rival_away && !has_promoted && !candidates.is_empty() {
            return Verdict::Conflict;
        }
        self.by_evidence(&candidates, incumbent)
    }

    fn may_succeed(&self, member: Member) -> bool {
        let report = self.report(member);
        let is_handed_over = self.last_leader().is_some_and(|leader| {
            self.report(leader).follows(member, report) && !self.report(leader).is_ahead_of(report)
        });
        match self.standing(member) {
            _ if is_handed_over || !self.applies(Rule::NoLoss) => true,
            Standing::Promoted
            | Standing::PromotedLate
            | Standing::Disputed
            | Standing::Leader
            | Standing::Interrupted => true,
            Standing::Excluded(_) => false,
            Standing::Unheard | Standing::Newcomer | Standing::Follower | Standing::Replaced => {
                (self.acknowledged.as_ref()).is_none_or(|acknowledged| !acknowledged.is_missing_from(report))
            }
        }
    }

    fn by_evidence(&mut self, candidates: &Set, incumbent: Option<Member>) -> Verdict {
        let wins = |member: &Member| {
            let mut others = candidates.iter().filter(|other| other != member);
            others.all(|other| {
                self.speaks_for(*member, other)
                    && !self.speaks_for(other, *member)
                    && !self.has_replica(other)
            })
        };
        let winner = if self.applies(Rule::Evidence) {
            candidates.iter().find(wins)
        } else {
            (candidates.iter()).max_by_key(|member| self.report(*member).epoch.map(|epoch| epoch.term))
        };
        match winner.or(incumbent.filter(|incumbent| candidates.contains(*incumbent))) {
            Some(winner) if self.is_behind_replica(winner) => Verdict::Nobody,
            Some(winner) => Verdict::Member(winner),
            None if candidates.is_empty() => Verdict::Nobody,
            None => {
                let databases = candidates
                    .iter()
                    .filter(|member| self.report(*member).is_database);
                self.dispute(&databases.collect());
                Verdict::Conflict
            }
        }
    }

    /// True if there is evidence that `member` is the real primary, rather than `other`.
    fn speaks_for(&self, member: Member, other: Member) -> bool {
        let (own, theirs) = (self.report(member), self.report(other));
        let has_gone_on_from_it = own.descends_from(theirs) && !theirs.contains(own);
        let has_stayed_up = own.contains(theirs) && theirs.is_younger_than(own);
        // A restored copy has a later timeline too, and a new server can be given replicas. But both lack the primary's writes,
        // and usually start after it.
        let is_as_far = !own.is_short_of(theirs);
        let is_as_old = !own.is_younger_than(theirs);
        let has_later_epoch = own.has_later_epoch_than(theirs);
        let may_be_successor = is_as_far && (has_later_epoch || own.epoch.is_none());
        // A server with another cluster ID and a higher position may be a successor that `pg_upgrade` has restarted.
        let may_be_original = is_as_old && (is_as_far || own.cluster_id == theirs.cluster_id);
        has_gone_on_from_it
            || has_stayed_up
            || (has_later_epoch && is_as_far && is_as_old)
            || (self.has_replica(member) && (may_be_successor || may_be_original))
    }

    fn has_replica(&self, member: Member) -> bool {
        self.all()
            .any(|(_, server)| server.report.facts.mode == Mode::Replica(Some(member)))
    }

    /// A replica with more data gives away a former primary. It cannot stop a leader that has kept running.
    fn is_behind_replica(&self, member: Member) -> bool {
        self.standing(member) != Standing::Leader && self.report(member).facts.is_behind_replica
    }

    /// True for a writable server that must not get reads either, because it may have any data.
    pub(super) fn is_shut_out(&self, member: Member) -> bool {
        let report = self.report(member);
        let is_bystander = match self.standing(member) {
            Standing::Leader | Standing::Interrupted | Standing::Promoted | Standing::Disputed => false,
            Standing::Excluded(_) => true,
            _ => self.acknowledged.is_some(),
        };
        let has_own_data = report.is_database || !report.facts.is_managed;
        report.is_primary() && has_own_data && (is_bystander || self.is_behind_replica(member))
    }
}

#[cfg(test)]
mod tests;
