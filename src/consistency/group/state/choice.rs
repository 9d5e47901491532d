//! The link between the claims that a group has heard and the [rules of succession](crate::group::succession).

use std::sync::Arc;

use super::{Claim, Effect, GroupEvent, GroupSettings, GroupState, LeaderFinding, Regression, resolve};
use crate::group::succession::{DatabaseFacts, Remembered, Rule, Standing, Verdict};
use crate::group::{Authority, EpochKind, Member, Observation, Set};
use bellwether_core::moment::Moment;

impl GroupState {
    /// Like [`GroupEvent::Observed`], for the probes of databases. It decides once, after all of them.
    pub fn observe_databases(
        &mut self,
        settings: &GroupSettings,
        reports: Vec<(Observation, DatabaseFacts)>,
        now: Moment,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.expect_cluster(settings);
        for (said, facts) in reports {
            self.observe(settings, said, Some(facts), &mut effects);
        }
        effects.extend(self.step(settings, GroupEvent::Tick, now));
        effects
    }

    /// What the proxy has seen a member do.
    #[must_use]
    pub fn standing(&self, member: Member) -> Standing {
        self.succession.standing(member)
    }

    /// What the next process should know about a member.
    #[must_use]
    pub fn remembered(&self, member: Member) -> Option<Remembered> {
        self.succession.remembered(member)
    }

    /// What should be [recalled](Self::recall) if a member that is about to leave the list returns.
    #[must_use]
    pub fn remembered_in_absence(&self, member: Member) -> Option<Remembered> {
        self.succession.remembered_in_absence(member)
    }

    /// Takes what was known about a member earlier. Call it before the member's first report. Once this process has chosen a
    /// leader, only an exclusion still counts.
    pub fn recall(&mut self, member: Member, known: Remembered, now: Moment) {
        match self.history.is_empty() {
            true => self.succession.recall(member, known, now),
            false => self.succession.recall_exclusion(member, known),
        }
    }

    /// Tells whether the configuration lists exactly one server, which is then followed whatever it reports.
    pub fn set_lists_one_server(&mut self, lists_one: bool) {
        self.succession.set_lists_one_server(lists_one);
    }

    /// Turns a rule off, for the controls of the model checker.
    pub const fn omit(&mut self, rule: Rule) {
        self.succession.omitted = Some(rule);
    }

    pub(super) fn expect_cluster(&mut self, settings: &GroupSettings) {
        if self.cluster_id.is_none() {
            self.cluster_id.clone_from(&settings.cluster_id);
        }
    }

    /// True if a claim shows that something has chosen this member. A new timeline does not, because any server that leaves
    /// recovery begins one.
    pub(super) fn is_vouched_for(&self, said: &Observation) -> bool {
        let known = &self.members[said.member.index()];
        !said.is_own()
            || said.authority > Authority::SelfClaim
            || said.epoch.is_some_and(|epoch| epoch.kind != EpochKind::Timeline)
            || (known.is_managed && !self.holds_other_lock(said.member, said.received_at))
            || known.named.is_some()
    }

    /// Decides between claims of equal authority, of which there is at least one.
    pub(super) fn choose(
        &mut self,
        settings: &GroupSettings,
        claims: &[Claim],
        now: Moment,
    ) -> LeaderFinding {
        if claims.iter().any(|claim| claim.is_vouched_for) {
            return self.follow_manager(settings, claims);
        }
        if let Some(until) =
            (self.succession.awaits_leader_until(settings.claim_ttl)).filter(|until| now < *until)
        {
            self.wake = self.wake.min(until);
            return LeaderFinding::Nobody;
        }
        let claimants: Set = claims.iter().map(|claim| claim.member).collect();
        let incumbent = self.leader.map(|leader| leader.member);
        let claim_of = |member| {
            let own = claims.iter().filter(|claim| claim.member == member);
            own.max_by_key(|claim| claim.until).copied()
        };
        match self
            .succession
            .choose(&claimants, (settings.on_conflict, incumbent), now)
        {
            Verdict::Member(member) => claim_of(member).map_or(LeaderFinding::Nobody, LeaderFinding::Claim),
            Verdict::Pending(member) => {
                claim_of(member).map_or(LeaderFinding::Nobody, LeaderFinding::Pending)
            }
            Verdict::Conflict => LeaderFinding::Conflict,
            Verdict::Nobody => LeaderFinding::Nobody,
        }
    }

    fn follow_manager(&self, settings: &GroupSettings, claims: &[Claim]) -> LeaderFinding {
        let finding = resolve(settings.on_conflict, self.leader, claims);
        if !matches!(finding, LeaderFinding::Conflict) {
            return finding;
        }
        let is_current = |claim: &Claim| {
            !claim.source.is_own() || !self.succession.is_overtaken(claim.member, claim.epoch.is_some())
        };
        let current: Vec<Claim> = claims.iter().copied().filter(is_current).collect();
        resolve(settings.on_conflict, self.leader, &current)
    }

    /// Gives up a remembered epoch or cluster ID that stands against a primary which all members follow, or which a manager names.
    pub(super) fn yield_to_members(
        &mut self,
        settings: &GroupSettings,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) {
        let learned = self.learned.iter().filter(|(kind, _)| *kind != EpochKind::Proxy);
        let known_since = learned.map(|(_, at)| *at).max().unwrap_or(Moment::ZERO);
        let chosen = self.chosen_by_manager(settings, known_since, now);
        let Some(member) = chosen.or_else(|| self.succession.undisputed(known_since, now)) else {
            return;
        };
        let known = &self.members[member.index()];
        let claims = || {
            let holds = |said: &&Observation| said.is_claim() && now < said.usable_until();
            known.said.iter().filter(holds)
        };
        let is_named = claims().any(|said| said.authority == Authority::Registry);
        // The last statement of a silent registry would fence the group again at once.
        let is_name_needed = self.needs_registry(settings) || self.regression_now(settings, now).is_some();
        let is_forbidden = known.foreign && settings.cluster_id.is_some();
        if !claims().any(Observation::is_own) || (is_name_needed && !is_named) || is_forbidden {
            return;
        }
        let other_cluster = claims().find_map(|said| {
            let (was, is) = self.cluster_id.as_ref().zip(said.cluster_id.as_ref())?;
            (was != is).then(|| Regression::Cluster {
                was: Arc::clone(was),
                is: Arc::clone(is),
            })
        });
        let lower_epoch = self.high.iter().find_map(|&highest| {
            let counted = claims().filter_map(|said| Some((said.epoch?, said.sent_at)));
            let (confirmed, asked_at) = (counted.filter(|(epoch, _)| epoch.kind == highest.kind))
                .max_by_key(|(epoch, _)| (epoch.term, epoch.tie))?;
            (confirmed < highest && known_since < asked_at)
                .then_some(Regression::Epoch { highest, confirmed })
        });
        if let Some(regression) = other_cluster.or(lower_epoch) {
            self.fence = Some(regression);
        }
        if self.fence.is_some() {
            self.accept_in_place(settings, member, now, effects);
        }
    }

    /// Accepts a member. If it is the leader, whose manager has merely been redeployed, it keeps its connections.
    fn accept_in_place(
        &mut self,
        settings: &GroupSettings,
        member: Member,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) {
        let stays = self.leader.filter(|leader| leader.member == member);
        self.accept_member(settings, member, now, effects);
        self.leader = stays;
    }

    /// Without a manager, the first leader decides which cluster the group follows.
    pub(super) fn take_identity_of(&mut self, member: Member) {
        if self.cluster_id.is_none() {
            self.cluster_id = self.members[member.index()].cluster_id().cloned();
            self.unsaved |= self.cluster_id.is_some();
        }
    }
}
