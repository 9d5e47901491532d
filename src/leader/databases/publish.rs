//! Passes the news of each database to the group, which decides who leads.

use bellwether_consistency::group::observation::{Member, Observation};
use bellwether_consistency::group::succession::Standing;
use bellwether_consistency::group::{GroupEvent, GroupPhase};
use bellwether_core::Moment;

use super::Databases;
use super::server::Server;
use bellwether_cluster::group::MemberCondition;
use bellwether_cluster::group::database::FailureKind;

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

    pub(super) fn standing(&self, server: &Server) -> Standing {
        let member = self.member(server);
        member.map_or(Standing::Newcomer, |member| {
            self.leadership.group.with(|state| state.standing(member))
        })
    }

    pub(super) fn is_excluded(&self, server: &Server) -> bool {
        !self.is_leader_named() && matches!(self.standing(server), Standing::Excluded(_))
    }

    pub(super) fn publish(&mut self, now: Moment) {
        let was_starting = self.is_starting;
        self.is_starting &= self.servers.is_empty() || self.heard().any(|is_heard| !is_heard);
        if self.is_starting {
            return;
        }
        let keys: Vec<u64> = self.servers.keys().copied().collect();
        for key in &keys {
            self.regroup(*key, now);
        }
        self.leadership.group.recall(now);
        if was_starting {
            self.reinterpret_first_reports(now);
        }
        for key in &keys {
            self.look_for_replica_ahead(*key);
        }
        let unrivalled = self.unrivalled_until(now);
        self.leadership.group.set_unrivalled(unrivalled);
        let is_stalled = self.waits_out_stalls
            && now < unrivalled
            && (self.servers.values()).any(|server| server.is_silent() && self.is_incumbent(server));
        (self.leadership.group.queue).set_stall(is_stalled.then_some(unrivalled), now);
        self.tell(now);
        // Only now is it known whether a new primary counts as a rival.
        for key in &keys {
            self.give_up(*key, now);
        }
        self.tell(now);
        for server in self.servers.values() {
            if let Some(member) = self.member(server) {
                let condition = match server.condition(self.settings.has_patroni) {
                    MemberCondition::Answers if self.is_excluded(server) => MemberCondition::Behind,
                    condition => condition,
                };
                self.leadership.group.set_condition(member, condition);
            }
        }
        if now < unrivalled && self.leadership.group.snapshot().view.phase == GroupPhase::Isolated {
            self.leadership.apply(GroupEvent::Tick, now);
        }
    }

    /// Passes on all news at once, so that no primary is chosen for being the first in the list.
    fn tell(&mut self, now: Moment) {
        let group = &self.leadership.group;
        let mut reports = Vec::new();
        for (key, server) in &self.servers {
            let place = server.endpoints.first().and_then(|id| group.place(*id));
            let (Some(said), Some((member, generation))) = (&server.news, place) else {
                continue;
            };
            if said.is_claim() && server.failure.is_none() && !self.is_excluded(server) {
                group.set_lacks_positions(said.position.is_none());
            }
            let is_promotable = (server.report.as_ref()).is_none_or(|report| !report.facts.is_never_promoted);
            group.set_copy(group.snapshot().id(member).as_slice(), is_promotable);
            group.set_committed(
                member,
                server.report.as_ref().and_then(|report| report.facts.committed),
            );
            // Before the report, which would otherwise count as a sign of life of the applications.
            if server.is_unreachable {
                self.hold(server, now);
            }
            let said = Observation {
                member,
                generation,
                ..said.clone()
            };
            reports.push((said, self.facts(*key)));
        }
        if !reports.is_empty() {
            self.leadership.observe_databases(reports, now);
        }
        for server in self.servers.values_mut() {
            if server.news.take().is_some() {
                server.has_restarted = false;
            }
        }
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

    /// Ends the claim of a silent primary once it has expired and another member claims to lead.
    fn give_up(&mut self, key: u64, now: Moment) {
        let server = &self.servers[&key];
        let is_rival = |other: &Server| !other.is_gone() && other.claims() && !self.is_excluded(other);
        if server.is_gone()
            && server.claims()
            && !server.leads(now)
            && self.rivals(key).any(is_rival)
            && let Some(server) = self.servers.get_mut(&key)
        {
            server.take_out(self.leadership.settings.claim_ttl, now);
        }
    }

    /// Time until which no other member could lead: each has answered as a replica or is down, or there is none.
    fn unrivalled_until(&self, now: Moment) -> Moment {
        let ttl = self.max_age();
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
            renewed.plus(self.lock.failover_time(ttl))
        });
        let each = (self.rivals(*key)).map(|other| {
            other
                .follows_at(self.is_excluded(other))
                .filter(|at| *at >= not_before)
        });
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
