//! What a proxy has heard, written down apart from the code that decides.
//!
//! Before a write is sent to a leader it is held against this: somebody must have claimed to lead in that very epoch, the
//! claim must not have run out nor been taken back, nobody may have claimed a higher one, and this proxy must not have
//! written in a higher one before, not even in an earlier life. Whom a registry names must have been asked since, and must not
//! have said that it follows.

use bellwether_consistency::group::observation::Member;
use bellwether_consistency::group::{Epoch, GroupEvent, GroupSettings, Leader, Observation};
use bellwether_core::Moment;

use crate::settings::PATIENCE;

#[derive(Debug, Clone, Default)]
pub struct Books {
    /// The highest epoch of each kind that a claim has named.
    heard: Vec<Epoch>,
    /// In which epochs writes were sent, and which were written down; outlives the process.
    acted: Vec<Epoch>,
    /// Last claim of each member about itself.
    own: Vec<Option<Claim>>,
    /// Member that the registry named last, and since when it has named no other.
    named: Option<Claim>,
    named_since: Moment,
    /// Epochs that were over when a regression was accepted.
    over: Vec<Epoch>,
    /// Since when the registry is silent.
    silent: Option<Moment>,
}

#[derive(Debug, Clone, Copy)]
struct Claim {
    member: Member,
    /// Claimed epoch; none for a member that denies to lead.
    epoch: Option<Epoch>,
    sent_at: Moment,
    until: Moment,
    is_alone: bool,
}

impl Books {
    /// Books of the next process.
    pub fn next(&self) -> Self {
        Self {
            acted: self.acted.clone(),
            over: self.over.clone(),
            ..Self::default()
        }
    }

    /// An operator or the manager has decided that everything known is over: these epochs.
    pub fn accept(&mut self, known: &[Epoch]) {
        self.over = known.to_vec();
        self.heard.clear();
        self.acted.clear();
    }

    /// `age_of` the question: its true moment, whatever the observation says of it.
    pub fn hear(&mut self, event: &GroupEvent, sent_at: Moment) {
        match event {
            GroupEvent::Observed(said) => self.observe(said, sent_at),
            GroupEvent::Vacant(_, _) => self.named = None,
            GroupEvent::ProviderLost(_) => {
                self.silent.get_or_insert(sent_at);
            }
            GroupEvent::ProviderBack(_) => self.silent = None,
            GroupEvent::TokenEpoch(epoch) => {
                let mut over = self.over.iter();
                if !over.any(|over| over.kind == epoch.kind && over >= epoch) {
                    raise(&mut self.heard, *epoch);
                }
            }
            _ => {}
        }
    }

    fn observe(&mut self, said: &Observation, sent_at: Moment) {
        let claim = Claim {
            member: said.member,
            epoch: said.epoch.filter(|_| said.is_claim()),
            sent_at,
            until: sent_at.minus(said.age).plus(said.ttl),
            is_alone: said.is_alone,
        };
        if let Some(epoch) = claim.epoch {
            raise(&mut self.heard, epoch);
        }
        if self.own.len() <= said.member.index() {
            self.own.resize(said.member.index() + 1, None);
        }
        let last = if said.is_own() {
            &mut self.own[said.member.index()]
        } else {
            &mut self.named
        };
        if last.is_some_and(|last| last.sent_at >= sent_at) {
            return;
        }
        let is_another = last.is_none_or(|last| (last.member, last.epoch) != (claim.member, claim.epoch));
        *last = Some(claim);
        if is_another && !said.is_own() {
            self.named_since = sent_at;
        }
    }

    /// Objection to a write to this leader now, if there is any.
    pub fn objection(
        &self,
        leader: &Leader,
        settings: &GroupSettings,
        now: Moment,
    ) -> Option<(&'static str, String)> {
        let like = |known: &[Epoch]| {
            known
                .iter()
                .copied()
                .find(|epoch| epoch.kind == leader.epoch.kind)
        };
        if let Some(higher) = like(&self.acted).filter(|acted| *acted > leader.epoch) {
            return Some((NEVER_BACK, format!("{} after {higher}", leader.epoch)));
        }
        if let Some(higher) = like(&self.heard).filter(|heard| *heard > leader.epoch) {
            return Some((OUTBID, format!("{leader:?}, and {higher} was claimed")));
        }
        let claim = if settings.registry {
            self.named
        } else {
            self.own.get(leader.member.index()).copied().flatten()
        };
        let fits = |claim: &Claim| (claim.member, claim.epoch) == (leader.member, Some(leader.epoch));
        let Some(claim) = claim.filter(fits) else {
            return Some((RUN_OUT, format!("{leader:?} is nobody's claim: {claim:?}")));
        };
        let own = self.own.get(leader.member.index()).copied().flatten();
        let alone = own.filter(|own| own.is_alone && own.epoch.is_some());
        let until = match self.silent {
            Some(since) if claim.until >= since => claim
                .until
                .max(since.plus(settings.registry_grace))
                .max(alone.map_or(Moment::ZERO, |own| own.until)),
            _ => claim.until,
        };
        if now >= until {
            return Some((RUN_OUT, format!("{leader:?} at {now:?}, of {claim:?}")));
        }
        if !settings.registry {
            return None;
        }
        match own.filter(|own| own.sent_at >= self.named_since) {
            Some(own) if own.epoch.is_none() && now < own.sent_at.plus(settings.claim_ttl) => {
                Some((FOLLOWS, format!("{leader:?} at {now:?} said {own:?}")))
            }
            None if now < self.named_since.plus(PATIENCE) => Some((
                FOLLOWS,
                format!("{leader:?} at {now:?} was not asked since {claim:?}"),
            )),
            _ => None,
        }
    }

    /// A write is sent in this epoch, or it has been made durable.
    pub fn act(&mut self, epoch: Epoch) {
        raise(&mut self.acted, epoch);
    }

    /// Whether a higher one was claimed.
    pub fn is_outbid(&self, epoch: Epoch) -> bool {
        let mut heard = self.heard.iter();
        heard.any(|heard| heard.kind == epoch.kind && *heard > epoch)
    }
}

fn raise(known: &mut Vec<Epoch>, epoch: Epoch) {
    match known.iter_mut().find(|known| known.kind == epoch.kind) {
        Some(known) => *known = if *known < epoch { epoch } else { *known },
        None => known.push(epoch),
    }
}

pub const NEVER_BACK: &str = "no write is sent in a lower epoch than one that was written down";
pub const OUTBID: &str = "no write goes to a leader that was outbid";
pub const FOLLOWS: &str = "no write goes to who is named and may still follow";
pub const RUN_OUT: &str = "no write goes to a leader whose claim has run out";
