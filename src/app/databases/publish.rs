//! From the news of each database to the group: which addresses are one member, and whether a primary may lead.

use std::cmp::Ordering;
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_core::group::observation::{Member, Observation, Role};
use bellwether_core::group::{GroupEvent, GroupPhase, GroupState, OnConflict};

use super::Databases;
use super::past::Term;
use super::server::{Behind, Server};
use super::topology::{self, Others};
use bellwether_cluster::group::MemberCondition;
use bellwether_cluster::group::database::FailureKind;
use bellwether_cluster::group::presets::Preset;

/// Patroni's `loop_wait`, by which its `ttl` is above `max_age` at most.
const PATRONI_LOOP: Duration = Duration::from_secs(10);

impl Databases {
    pub(super) fn member(&self, server: &Server) -> Option<Member> {
        (self.leadership.group.snapshot()).member(0, *server.endpoints.first()?)
    }

    /// True for the present or last leader.
    pub(super) fn is_incumbent(&self, server: &Server) -> bool {
        let incumbent = self.leadership.group.snapshot().view.incumbent;
        incumbent.is_some_and(|leader| Some(leader.member) == self.member(server))
    }

    /// True if Patroni or a registry decides who leads.
    pub(super) fn is_leader_named(&self) -> bool {
        self.settings.has_patroni || self.leadership.settings.registry
    }

    pub(super) fn publish(&mut self, now: Moment) {
        self.is_starting &= self.servers.is_empty() || self.heard().any(|is_heard| !is_heard);
        if self.is_starting {
            return;
        }
        let keys: Vec<u64> = self.servers.keys().copied().collect();
        if self.leadership.group.take_acceptance() {
            for server in self.servers.values_mut() {
                server.may_lead |= server.behind.take().is_some();
                if server.answers_as_primary() {
                    server.past.disputes.clear();
                    server.turn.is_urgent = true;
                }
            }
        }
        for key in &keys {
            self.record_term(*key);
            self.record_source(*key);
        }
        for key in &keys {
            self.regroup(*key, now);
            self.compare(*key);
            self.give_up(*key, now);
        }
        for key in &keys {
            self.record_disputes(*key, now);
        }
        let disputed = (self.servers.values()).filter(|server| !server.past.disputes.is_empty());
        let disputed: Vec<_> = disputed.filter_map(|server| self.member(server)).collect();
        self.leadership.group.set_disputed(&disputed);
        let unrivalled = self.unrivalled_until(now);
        self.leadership.group.set_unrivalled(unrivalled);
        let is_stalled = self.waits_out_stalls
            && now < unrivalled
            && (self.servers.values()).any(|server| server.is_silent() && self.is_incumbent(server));
        (self.leadership.group.queue).set_stall(is_stalled.then_some(unrivalled), now);
        // An old claim ends first, so that there are never two.
        for claims in [false, true] {
            for server in self.servers.values() {
                if let Some(said) = server.news.as_ref().filter(|said| said.is_claim() == claims) {
                    self.tell(server, said.clone(), now);
                }
            }
        }
        for server in self.servers.values() {
            if let Some(member) = self.member(server) {
                let condition = match self.absent_rival(server) {
                    Some(_) => MemberCondition::Behind,
                    None => server.condition(self.settings.has_patroni),
                };
                self.leadership.group.set_condition(member, condition);
            }
        }
        self.servers.values_mut().for_each(|server| server.news = None);
        if now < unrivalled && self.leadership.group.snapshot().view.phase == GroupPhase::Isolated {
            self.leadership.apply(GroupEvent::Tick, now);
        }
    }

    fn tell(&self, server: &Server, mut said: Observation, now: Moment) {
        let group = &self.leadership.group;
        let Some((member, generation)) = server.endpoints.first().and_then(|id| group.place(*id)) else {
            return;
        };
        // The first claim decides which cluster the group follows.
        if said.is_claim() && !group.with(GroupState::has_identity) {
            let reports: Vec<_> = self.servers.values().filter_map(Server::current).collect();
            match topology::compare_with_other_clusters(&said, &reports) {
                Ordering::Greater => {}
                // Their epochs do not compare, so the two are in conflict.
                Ordering::Equal => (said.cluster_id, said.epoch) = (None, None),
                Ordering::Less => said.role = Role::Reserved,
            }
        }
        if said.is_claim() && server.failure.is_none() {
            group.set_lacks_positions(said.position.is_none());
        }
        let is_promotable = (server.report.as_ref()).is_none_or(|report| !report.facts.is_never_promoted);
        group.set_copy(group.snapshot().id(member).as_slice(), is_promotable);
        // Before the report, which would otherwise count as a sign of life of the applications.
        if server.is_unreachable {
            self.hold(server, now);
        }
        let said = Observation {
            member,
            generation,
            ..said
        };
        self.leadership.apply(GroupEvent::Observed(said), now);
    }

    /// Lets new writes for a database wait, until its next answer.
    pub(super) fn hold(&self, server: &Server, now: Moment) {
        if let Some(member) = self.member(server) {
            self.leadership.apply(GroupEvent::ConnectFailed(member, now), now);
        }
    }

    /// Makes the addresses of one server one member, such as those of its poolers. One that fails is a member of its own, so
    /// that it does not take the others along.
    pub(super) fn regroup(&self, key: u64, now: Moment) {
        let (server, group) = (&self.servers[&key], &self.leadership.group);
        let (own, mut rest) = (self.member(server), self.others(key));
        let id = match &server.failure {
            Some((failure, _))
                if failure.kind != FailureKind::Busy && rest.any(|other| self.member(other) == own) =>
            {
                None
            }
            None if server.news.is_some() && !self.is_incumbent(server) => {
                let same = rest.filter(|other| other.is_same(server) && self.member(other) != own);
                let best = same.max_by_key(|other| self.is_incumbent(other));
                let best = best.filter(|other| other.failure.is_none() || self.is_incumbent(other));
                let Some(id) = best.and_then(|other| group.snapshot().id(self.member(other)?)) else {
                    return;
                };
                Some(id)
            }
            _ => return,
        };
        group.assign(&self.leadership.settings, &server.location, id, now);
    }

    fn others(&self, key: u64) -> impl Iterator<Item = &Server> + Clone {
        (self.servers.iter()).filter_map(move |(other, server)| (*other != key).then_some(server))
    }

    /// The other members.
    pub(super) fn rivals(&self, key: u64) -> impl Iterator<Item = &Server> + Clone {
        self.others(key)
            .filter(move |other| !other.is_same(&self.servers[&key]))
    }

    /// Keeps a former primary from taking the lead. It shows by a replica that has more data, or by a successor. A system that
    /// names the leader knows better.
    fn compare(&mut self, key: u64) {
        let server = &self.servers[&key];
        let is_new = server.news.as_ref().is_some_and(Observation::is_claim)
            && !server.may_lead
            && !self.is_leader_named();
        let Some(own) = server.report.as_ref().filter(|_| is_new) else {
            return;
        };
        let rivals = || self.rivals(key).filter(|other| !other.is_replaced());
        let others = Others {
            all: rivals().filter_map(Server::current).collect(),
            primary: None,
        };
        // An operator who has made the successor a replica of this server has handed the lead back.
        let is_replaced = matches!(&server.behind, Some(Behind::Successor(name)) if !rivals().any(|other| {
            other.location.to_string() == *name && other.current().is_some_and(|report| others.follows(report, own))
        }));
        let is_handed_back = server.is_replaced() && !is_replaced;
        let successor = self.successor_of(key, &others);
        if is_replaced || (successor.is_some() && !is_handed_back) || rivals().any(Server::is_contender) {
            if let Some(server) = self.servers.get_mut(&key)
                && let (Some(successor), Some(said)) = (successor, &mut server.news)
            {
                said.role = Role::Reserved;
                server.behind = Some(Behind::Successor(successor));
            }
            return;
        }
        let ahead = rivals().filter_map(|other| Some((other, other.current()?)));
        let ahead = ahead.filter(|(_, report)| others.is_ahead(report, own));
        let found = ahead.min_by_key(|(_, report)| report.said.received_at);
        // A replica that was asked later may have writes that the primary has made since.
        let found = found.map(|(other, report)| {
            (
                other.location.to_string(),
                report.said.received_at <= own.said.sent_at,
            )
        });
        // A replica that cannot be asked still has its data.
        let is_away = |name: &String| {
            (self.rivals(key)).any(|other| other.failure.is_some() && other.location.to_string() == *name)
        };
        let found = match &server.behind {
            Some(Behind::Replica(name)) if is_away(name) => Some((name.clone(), true)),
            _ => found,
        };
        let Some(server) = self.servers.get_mut(&key) else {
            return;
        };
        (server.may_lead, server.behind) = (found.is_none(), None);
        if let (Some((other, is_certain)), Some(said)) = (found, &mut server.news) {
            said.role = Role::Reserved;
            server.turn.is_urgent = !is_certain;
            server.behind = is_certain.then_some(Behind::Replica(other));
        }
    }

    /// The address of the primary that has taken the place of this one. Without such evidence, two primaries are left to their
    /// epochs, or are in conflict.
    fn successor_of(&self, key: u64, others: &Others<'_>) -> Option<String> {
        let server = &self.servers[&key];
        let own = server.report.as_ref()?;
        // A replica that has just been promoted is behind too, but it is meant to take over, and others may be writing to it.
        let is_decided_here = own.said.epoch.is_none()
            && !server.has_followed
            && self.leadership.settings.on_conflict != OnConflict::RejectWrites;
        if !is_decided_here {
            return None;
        }
        if let Some(Behind::Successor(successor)) = &server.behind {
            return Some(successor.clone());
        }
        // A successor that is down still has its data, which only an operator may give up, by making this server writable.
        let has_replaced = |other: &Server| {
            server.past.term == Term::Replaced
                && self.is_incumbent(other)
                && (other.is_contender() || (other.is_gone() && !server.past.was_replica))
        };
        let is_ahead = |other: &Server| {
            (other.current())
                .is_some_and(|report| others.is_ahead(report, own) && report.has_replicated_all_of(own))
        };
        let successor = (self.rivals(key))
            .find(|other| has_replaced(other) || (other.is_contender() && is_ahead(other)))?;
        Some(successor.location.to_string())
    }

    /// Ends the claim of a silent primary once it has expired and another member claims to lead.
    fn give_up(&mut self, key: u64, now: Moment) {
        let server = &self.servers[&key];
        if server.is_gone()
            && server.claims()
            && !server.leads(now)
            && self.rivals(key).any(Server::is_contender)
            && let Some(server) = self.servers.get_mut(&key)
        {
            server.take_out(self.leadership.settings.claim_ttl, now);
        }
    }

    /// Time until which no other member could lead: each has answered as a replica or is down, or there is none.
    fn unrivalled_until(&self, now: Moment) -> Moment {
        let ttl = self.leadership.settings.claim_ttl;
        let incumbent =
            (self.servers.iter()).find(|(_, server)| self.is_incumbent(server) && server.claims());
        // The lease of a registry can go to anybody.
        let Some((key, server)) = incumbent.filter(|_| self.leadership.sources.registries.is_empty()) else {
            return Moment::ZERO;
        };
        // An agent that is silent may have died. Then another member is promoted when its lock has expired, and only a replica
        // that follows after that time shows that the lock is renewed.
        let not_before = (server.patroni_report.as_ref()).map_or(Moment::ZERO, |report| {
            let renewed = report.said.sent_at.minus(report.said.age);
            renewed.plus(ttl.max(Preset::Patroni.max_age()) + PATRONI_LOOP)
        });
        let each = self
            .rivals(*key)
            .map(|other| other.follows_at().filter(|at| *at >= not_before));
        let has_lost_lock = (server.patroni_report.as_ref())
            .is_some_and(|report| report.said.usable_until() <= report.said.received_at);
        match each.min() {
            // Its agent speaks of a cluster, whose other members may just not be listed.
            None if has_lost_lock => Moment::ZERO,
            None => now.plus(ttl),
            Some(oldest) => oldest.map_or(Moment::ZERO, |at| at.plus(ttl)),
        }
    }
}
