//! Succession: which server gets the writes.
//!
//! The first [`Rule`] that applies decides, in the same way for databases and for other services:
//!
//! | situation | who gets the writes |
//! |---|---|
//! | All members respond, one is the primary, and the others follow it. | That primary, whatever the proxy remembers. |
//! | There is a manager: a lock, a registry, a quorum, or an epoch that counts elections. | The server that it names. |
//! | The leader still accepts writes. | It keeps them, unless all its other replicas have moved to a promoted one. |
//! | The leader is gone or read-only. | A replica that has been promoted, or a server that lacks no known write. |
//! | No leader is known, or several could succeed it. | The primary to which all evidence points, or nobody. |
//!
//! [`GroupState`](super::GroupState) feeds every report to `Succession`, tells it which claims still hold, and asks it. It
//! orders the statements of a manager by their epochs itself. `standing` has the one state that is kept for each server,
//! `report` compares the data of two servers, and `memory` passes both on to the next process.
//!
//! Invariants, which `tests/succession` checks with a model checker:
//! * Writes never move to a server that is known to lack acknowledged writes, unless somebody has chosen it.
//! * Nothing that happens to a single other database moves or stops the writes of a leader that accepts them.
//! * Once the leader is gone, a replica that is promoted gets the writes.
//! * Members that agree get writes without a command.
//! * At most one server is the present or last leader.

mod memory;
mod report;
mod standing;

pub use self::memory::Remembered;
pub use self::report::{DatabaseFacts, Lock, Mode, Origin};
pub use self::standing::{Exclusion, Standing};

use self::report::Report;
use super::{Member, Observation, OnConflict, Set};
use bellwether_core::moment::Moment;

/// A row of the table. The model checker leaves them out one by one, to show that each is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// Members that all agree overrule the proxy's memory.
    Agreement,
    /// A manager's fresh statement overrules the proxy's memory.
    Manager,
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
    /// This member is about to take over, unless the next probe of it or of the leader shows something else.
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
    /// The time at which it was first seen in its present mode.
    mode_since: Moment,
    /// Set once it has replicated from the leader, to the number of replicas that it then had of its own.
    downstream: Option<usize>,
    /// True if its standing dates from before it left the list, and it has not responded since.
    is_returning: bool,
}

/// The standing and the last report of each member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Succession {
    servers: Vec<Server>,
    /// The leader's last report as a primary. None until one has been chosen, and when neither it nor a replica of it is a
    /// member any more.
    acknowledged: Option<Report>,
    /// Servers that were primaries in their first response, and so may have been all along. The next decision takes them.
    overlooked: Set,
    /// The primary that all other members follow, and the time since which they have.
    agreed: Option<(Member, Moment)>,
    listing: Listing,
    started: Moment,
    /// The time at which the previous process saved the standings, until this one has chosen a leader. Zero if it is long ago.
    saved_at: Option<Moment>,
    pub(super) omitted: Option<Rule>,
}

/// What is known about the servers.
impl Succession {
    pub(super) fn new(members: u16, now: Moment) -> Self {
        let mut new = Self {
            servers: Vec::new(),
            acknowledged: None,
            overlooked: Set::new(),
            agreed: None,
            listing: Listing::Open,
            started: now,
            saved_at: None,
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
        self.overlooked = Set::new();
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
        let Some(mut report) = Report::new(said, facts, is_managed) else {
            return false;
        };
        if report.asked_at < self.servers[member.index()].report.asked_at {
            return false;
        }
        if matches!(report.facts.mode, Mode::Down | Mode::Silent) {
            self.lose(member, report.facts.mode, report.asked_at);
            return false;
        }
        if report.shows_restart_after(self.report(member), self.started) {
            self.lose(member, Mode::Down, report.asked_at);
        }
        self.recognize(member, &report);
        let before = self.report(member);
        if self.standing(member).is_promoted() {
            report.keep_origin_of(before);
        }
        let is_first = !before.is_heard() && before.facts.mode == Mode::Silent;
        if is_first
            && report.is_primary()
            && matches!(self.standing(member), Standing::Unheard | Standing::Follower)
        {
            self.overlooked.insert(member);
        }
        let source = match report.facts.mode {
            Mode::Replica(Some(source)) => Some(self.standing(source)),
            _ => None,
        };
        let server = &mut self.servers[member.index()];
        let is_new_primary = report.is_primary() && !server.report.is_primary();
        if report.facts.mode != server.report.facts.mode {
            server.mode_since = report.received_at;
        }
        server.standing = (server.standing).after(&server.report, &report, self.acknowledged.as_ref());
        // Its position says nothing about the leader's writes, so promoting it must not count as a failover.
        if matches!(source, Some(Standing::Excluded(_))) && server.standing == Standing::Follower {
            server.standing = Standing::Excluded(Exclusion::Started);
        }
        if source.is_some_and(Standing::is_last_leader) {
            server.downstream = Some(report.facts.replicas);
        } else if report.is_primary() && !server.standing.is_promoted() {
            server.downstream = None;
        }
        // A server that is too busy for the probe repeats its role without a position, and one that was just fenced has no more writes.
        if let Some(acknowledged) = &mut self.acknowledged
            && server.standing == Standing::Leader
            && report.cluster_id == acknowledged.cluster_id
            && report.position.is_some()
            && (acknowledged.facts.is_fenced || !report.facts.is_fenced)
        {
            acknowledged.clone_from(&report);
        }
        server.report = report;
        self.agreed = match (self.followed_by_all(), self.agreed) {
            (Some(primary), Some((agreed, since))) if primary == agreed => Some((primary, since)),
            (primary, _) => primary.map(|primary| (primary, said.received_at)),
        };
        self.assert_invariants();
        is_new_primary
    }

    /// Takes a failed connection. For a database it may be one to an application in front of it, and only its probes count.
    pub(super) fn miss(&mut self, member: Member, at: Moment) {
        if !self.servers[member.index()].report.is_database {
            self.lose(member, Mode::Down, at);
        }
    }

    fn lose(&mut self, member: Member, mode: Mode, at: Moment) {
        let server = &mut self.servers[member.index()];
        if mode == Mode::Down {
            server.standing = server.standing.after_stop();
        }
        if std::mem::replace(&mut server.report.facts.mode, mode) != mode {
            server.mode_since = at;
        }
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

    pub(super) fn exclude(&mut self, member: Member, why: Exclusion) {
        self.servers[member.index()].standing = Standing::Excluded(why);
    }

    /// Records that a member gets the writes, whichever rule has chosen it.
    pub(super) fn follow(&mut self, member: Member) {
        let standing = self.standing(member);
        let is_away = standing.is_last_leader() && !self.report(member).is_primary();
        if is_away || (standing == Standing::Leader && self.acknowledged.is_some()) {
            return;
        }
        for server in &mut self.servers {
            server.downstream = server.downstream.filter(|_| standing.is_last_leader());
            server.standing = match server.standing {
                Standing::Leader | Standing::Interrupted if standing.is_promoted() => Standing::Replaced,
                Standing::Leader | Standing::Interrupted | Standing::Disputed => Standing::Newcomer,
                other => other,
            };
        }
        self.saved_at = None;
        let leader = &mut self.servers[member.index()];
        leader.standing = Standing::Leader;
        // A registry can name a member before that has reported its new role.
        self.acknowledged = (leader.report.is_primary()).then(|| leader.report.clone());
        self.assert_invariants();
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

    fn assert_invariants(&self) {
        let leaders = || self.all().filter(|(_, server)| server.standing.is_last_leader());
        debug_assert!(leaders().count() <= 1, "two servers are the last leader");
        debug_assert!(
            self.acknowledged.as_ref().is_none_or(Report::is_primary),
            "only a primary acknowledges writes"
        );
        debug_assert!(
            self.agreed
                .is_none_or(|(primary, _)| self.followed_by_all() == Some(primary)),
            "an agreement has outlasted its reports"
        );
        debug_assert!(
            (self.all()).all(|(_, server)| server.standing != Standing::Unheard || !server.report.is_heard()),
            "a server that has responded is still unheard"
        );
    }

    fn all(&self) -> impl Iterator<Item = (Member, &Server)> + Clone {
        (self.servers.iter().enumerate()).map(|(place, server)| (Member(place as u16), server))
    }

    fn report(&self, member: Member) -> &Report {
        &self.servers[member.index()].report
    }

    pub(super) fn last_leader(&self) -> Option<Member> {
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
    pub(super) fn applies(&self, rule: Rule) -> bool {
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
        // A list that is generated can lack the leader for a moment.
        let is_alone = |server: &Server| {
            self.listing == Listing::One
                && !matches!(
                    server.standing,
                    Standing::Excluded(Exclusion::Replaced | Exclusion::Promoted)
                )
        };
        let (member, _) = self.all().find(|(_, server)| {
            server.report.is_primary()
                && is_fresh(&server.report, known_since)
                && (is_alone(server) || self.carries_on_new_cluster(server))
        })?;
        Some(member)
    }

    /// True if the leader has come back with a new cluster ID, and this server shows that to be intended.
    fn carries_on_new_cluster(&self, server: &Server) -> bool {
        let (Some(before), Some(leader)) = (&self.acknowledged, self.last_leader()) else {
            return false;
        };
        let (report, leader) = (&server.report, self.report(leader));
        let is_intended = match server.standing {
            // After `pg_upgrade` the position goes on, whereas a server that has lost its data starts from the beginning.
            Standing::Leader | Standing::Interrupted => {
                (report.position.as_ref().zip(before.position.as_ref()))
                    .is_some_and(|(now, then)| now.covers(then))
            }
            // Somebody has rebuilt a replica from the leader, and has failed over to it.
            Standing::Promoted => !leader.is_primary() && report.cluster_id == leader.cluster_id,
            _ => false,
        };
        is_intended && report.is_database && report.cluster_id != before.cluster_id
    }

    /// True if the claim of a member is probably over: it is down, or it is the leader and has not been probed since another
    /// member has begun to claim its role. Such a claim cannot begin a conflict.
    pub(super) fn is_overtaken(&self, member: Member, has_epoch: bool) -> bool {
        let server = &self.servers[member.index()];
        let is_unconfirmed = |(other, rival): (Member, &Server)| {
            other != member && rival.report.is_primary() && server.report.asked_at <= rival.mode_since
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
        self.reconsider(claimants);
        if let Some(primary) = self.undisputed(Moment::ZERO, now)
            && claimants.contains(primary)
        {
            return Verdict::Member(primary);
        }
        let responding: Set = claimants
            .iter()
            .filter(|member| self.report(*member).is_primary() && !self.gives_way(*member))
            .collect();
        let leader = (self.last_leader())
            .filter(|leader| claimants.contains(*leader) && !self.is_behind_replica(*leader));
        let verdict = match leader {
            Some(leader)
                if self.report(leader).facts.mode != Mode::Down
                    && !self.gives_way(leader)
                    && self.applies(Rule::LeaderStays) =>
            {
                self.beside_leader(leader, &responding, on_conflict)
            }
            _ => self.without_leader(
                &responding,
                incumbent.filter(|_| on_conflict == OnConflict::KeepCurrent),
            ),
        };
        if let Verdict::Member(chosen) | Verdict::Pending(chosen) = verdict {
            debug_assert!(claimants.contains(chosen), "the choice does not claim to lead");
        }
        match (verdict, leader) {
            _ if on_conflict == OnConflict::RejectWrites && responding.len() > 1 => Verdict::Conflict,
            // One failed connection does not end a claim. The caller holds the writes until the leader responds again.
            (Verdict::Nobody, Some(leader)) => Verdict::Member(leader),
            _ => verdict,
        }
    }

    /// True for a leader that has been fenced since it took writes, or has come back without some of its data. It stays only if it has
    /// no successor, because applications can override the fence, and Redis may forget its position without losing anything.
    fn gives_way(&self, member: Member) -> bool {
        let (standing, report) = (self.standing(member), self.report(member));
        let before = (self.acknowledged.as_ref()).filter(|_| standing.is_last_leader());
        let has_even_less = |(_, other): (Member, &Server)| {
            // The GTIDs of a server that has been set up anew are neither ahead of the old ones nor behind them.
            let is_behind = other.report.is_short_of(report) && !report.is_short_of(&other.report);
            other.standing == Standing::Promoted && is_behind
        };
        before.is_some_and(|before| {
            let has_lost_data = standing == Standing::Interrupted && report.lacks_writes_of(before);
            (report.facts.is_fenced && !before.facts.is_fenced)
                || (has_lost_data && !self.all().any(has_even_less))
        })
    }

    /// Lets the evidence decide again if the leader was chosen, or remembered, without knowledge of another primary.
    fn reconsider(&mut self, claimants: &Set) {
        let overlooked = std::mem::take(&mut self.overlooked);
        let Some(leader) = self.responding_leader() else {
            return;
        };
        // A remembered leader that has kept running would have kept the writes before the proxy's eyes too.
        if (self.saved_at).is_some_and(|at| at > Moment::ZERO && !self.report(leader).has_started_since(at)) {
            // The replica of a drill that is already known has a later timeline, which must not cast doubt on the leader.
            let is_drill = |(member, server): (Member, &Server)| {
                server.standing == Standing::Promoted && self.has_replica(member)
            };
            if overlooked.is_empty() && self.all().any(is_drill) && !self.gives_way(leader) {
                self.follow(leader);
            }
            return;
        }
        for member in overlooked.iter().filter(|member| claimants.contains(*member)) {
            self.servers[member.index()].standing = Standing::Newcomer;
            self.servers[leader.index()].standing = Standing::Newcomer;
            self.acknowledged = None;
        }
    }

    fn beside_leader(&mut self, leader: Member, primaries: &Set, on_conflict: OnConflict) -> Verdict {
        let keeps_current = on_conflict == OnConflict::KeepCurrent;
        let mut verdict = Verdict::Member(leader);
        // A promoted server falls behind even while it is silent or read-only.
        let is_rival = |(member, server): &(Member, &Server)| {
            *member != leader && (primaries.contains(*member) || server.standing == Standing::Promoted)
        };
        let rivals: Set = self.all().filter(is_rival).map(|(member, _)| member).collect();
        for member in rivals.iter() {
            let is_claimant = primaries.contains(member);
            if is_claimant && !keeps_current && self.has_taken_the_replicas(member) {
                return Verdict::Member(member);
            }
            let (server, leading) = (&self.servers[member.index()], self.report(leader));
            let is_database = server.report.is_database;
            // Until the leader has been probed again, this may be an ordinary switchover.
            let is_confirmed = leading.is_primary() && server.mode_since < leading.asked_at;
            let standing = match is_confirmed {
                true => {
                    (server.standing).beside_leader(is_database, keeps_current || self.is_left_behind(member))
                }
                false => server.standing,
            };
            self.servers[member.index()].standing = standing;
            // People promote databases for many reasons, but a member of another service is promoted by that service's election.
            let is_elected = is_claimant && standing == Standing::Promoted && !is_database;
            if is_elected && !keeps_current && verdict != Verdict::Conflict {
                verdict = match is_confirmed {
                    true => Verdict::Conflict,
                    false => Verdict::Pending(member),
                };
            }
        }
        verdict
    }

    /// True if the leader has writes that a promoted server will never get.
    fn is_left_behind(&self, member: Member) -> bool {
        let report = self.report(member);
        // What an interrupted leader has is known again only once it gets the writes.
        (self.acknowledged.as_ref())
            .filter(|_| self.all().any(|(_, server)| server.standing == Standing::Leader))
            .is_some_and(|leader| match report.is_database {
                // A replica of the leader's timeline would have begun a later one. Positions on two branches do not compare.
                true if leader.epoch.is_some() && !report.has_later_epoch_than(leader) => true,
                true => leader.position.is_none() || report.lacks_writes_of(leader),
                // On shared storage, an older report has a lower position too.
                false => leader.received_at <= report.asked_at && report.lacks_writes_of(leader),
            })
    }

    /// True if all other replicas of the leader follow this promoted one. Those that it fed before its promotion have not moved,
    /// and only a later probe shows that it has not been replaced by another process meanwhile.
    fn has_taken_the_replicas(&self, member: Member) -> bool {
        let server = &self.servers[member.index()];
        let mut replicas =
            (self.all()).filter(|(other, replica)| *other != member && replica.downstream.is_some());
        server.standing.is_promoted()
            && replicas.clone().count() > server.downstream.unwrap_or(0)
            && replicas.all(|(_, replica)| {
                replica.report.facts.mode == Mode::Replica(Some(member))
                    && replica.mode_since < server.report.asked_at
            })
    }

    fn without_leader(&mut self, primaries: &Set, incumbent: Option<Member>) -> Verdict {
        let those =
            |fits: &dyn Fn(Member) -> bool| primaries.iter().filter(|member| fits(*member)).collect::<Set>();
        let has_promoted = (primaries.iter()).any(|member| self.standing(member) == Standing::Promoted);
        let mut candidates = those(&|member| self.is_handed_over_to(member));
        if candidates.is_empty() {
            candidates = those(&|member| self.may_succeed(member, has_promoted));
        }
        let is_rival_away = (self.all())
            .any(|(member, server)| server.standing == Standing::Disputed && !primaries.contains(member));
        // A server that an operator has stopped looks just like one that has crashed with the data that is needed.
        if is_rival_away && !has_promoted && !candidates.is_empty() {
            return Verdict::Conflict;
        }
        // Whatever has happened to the leader, such as a power cut, may have happened to its successor too.
        let lost_at =
            (self.last_leader()).map_or(Moment::ZERO, |leader| self.servers[leader.index()].mode_since);
        match self.by_evidence(&candidates, incumbent) {
            Verdict::Member(member) if self.is_unconfirmed_since(member, lost_at) => Verdict::Pending(member),
            verdict => verdict,
        }
    }

    fn is_unconfirmed_since(&self, member: Member, time: Moment) -> bool {
        let server = &self.servers[member.index()];
        server.report.is_database && !server.standing.is_last_leader() && server.report.asked_at < time
    }

    /// True if the last leader has become a replica of this primary.
    fn is_handed_over_to(&self, member: Member) -> bool {
        let server = &self.servers[member.index()];
        (self.last_leader().map(|leader| self.report(leader))).is_some_and(|leader| {
            // An earlier report may be about another process at that address.
            let is_current = server.mode_since <= leader.asked_at;
            is_current
                && leader.facts.mode == Mode::Replica(Some(member))
                && !leader.is_ahead_of(&server.report)
        })
    }

    /// `has_promoted` says that somebody has promoted a replica, which then comes before any server that has merely started.
    fn may_succeed(&self, member: Member, has_promoted: bool) -> bool {
        let report = self.report(member);
        match self.standing(member) {
            _ if !self.applies(Rule::NoLoss) => true,
            Standing::Promoted | Standing::Disputed => true,
            Standing::Excluded(_) => self.has_taken_the_replicas(member),
            _ if has_promoted => false,
            Standing::Leader | Standing::Interrupted => true,
            Standing::Unheard | Standing::Newcomer | Standing::Follower | Standing::Replaced => {
                (self.acknowledged.as_ref()).is_none_or(|leader| !report.lacks_writes_of(leader))
            }
        }
    }

    fn by_evidence(&mut self, candidates: &Set, incumbent: Option<Member>) -> Verdict {
        let wins = |member: &Member| {
            let mut others = candidates.iter().filter(|other| other != member);
            others.all(|other| {
                // A conflict must not end merely because the evidence for the other side has gone out of sight.
                (self.standing(other) != Standing::Disputed || self.has_replica(*member))
                    && self.speaks_for(*member, other)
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
        // and usually start after it. A drill has a later timeline as well, but its primary has no reason to restart.
        let is_as_far = !own.is_short_of(theirs);
        let is_as_old = !own.is_younger_than(theirs);
        let has_later_epoch = own.has_later_epoch_than(theirs);
        let may_be_successor = is_as_far && (has_later_epoch || own.epoch.is_none());
        // A server with another cluster ID and a higher position may be a successor that `pg_upgrade` has restarted.
        let may_be_original = is_as_old && (is_as_far || own.cluster_id == theirs.cluster_id);
        has_gone_on_from_it
            || has_stayed_up
            || (has_later_epoch && is_as_far && (!own.is_database || theirs.is_younger_than(own)))
            || (self.has_replica(member) && (may_be_successor || may_be_original))
    }

    fn has_replica(&self, member: Member) -> bool {
        self.all()
            .any(|(_, server)| server.report.facts.mode == Mode::Replica(Some(member)))
    }

    /// A replica with more data gives away a former primary. It cannot stop a leader that has kept running, or a replica that
    /// somebody has promoted.
    fn is_behind_replica(&self, member: Member) -> bool {
        !matches!(self.standing(member), Standing::Leader | Standing::Promoted)
            && self.report(member).facts.is_behind_replica
    }

    /// True for a writable server that must not get reads either, because it may have any data.
    pub(super) fn is_shut_out(&self, member: Member) -> bool {
        let report = self.report(member);
        let is_bystander = match self.standing(member) {
            Standing::Leader | Standing::Interrupted | Standing::Disputed => false,
            Standing::Promoted => report.is_database && self.responding_leader().is_some(),
            Standing::Excluded(_) => true,
            _ => self.acknowledged.is_some(),
        };
        let has_own_data = report.is_database || !report.facts.is_managed;
        report.is_primary() && has_own_data && (is_bystander || self.is_behind_replica(member))
    }
}

#[cfg(test)]
mod tests;
