//! Decides about ejections, one at a time and within the cap.

use std::sync::PoisonError;
use std::time::Duration;

use super::{EndpointStats, OutlierEvidence, OutlierSettings, RejectionEvidence, Standard, compare};
use crate::ejection::{Ejected, Ejection};
use crate::mode::Mode;
use crate::moment::Moment;
use crate::recent::Recent;
use crate::rng::Prng;
use crate::self_health::Score;
use crate::sync::{Mutex, MutexGuard};

/// Largest number of endpoints that may be out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cap {
    allowed: usize,
}

impl Cap {
    /// Cap for `size` endpoints of all priorities: the share, but at least one endpoint, and none of one.
    #[must_use]
    pub fn new(size: usize, percent: f64) -> Self {
        let share = Self::exact(size, percent).allowed;
        Self {
            allowed: if size < 2 { 0 } else { share.max(1) },
        }
    }

    /// Cap for a written share, which may be less than one endpoint.
    #[must_use]
    pub fn exact(size: usize, percent: f64) -> Self {
        // 29 % of 100 are 29, also in binary.
        Self {
            allowed: (size as f64 * percent.clamp(0.0, 1.0) + 1e-9) as usize,
        }
    }

    /// Number of endpoints that may be out together.
    #[must_use]
    pub const fn size(self) -> usize {
        self.allowed
    }

    /// Decides whether one more endpoint may be ejected while `out` are and `available` are in service, this one included.
    ///
    /// # Errors
    ///
    /// Returns the reason if it may not.
    pub const fn admit(self, out: usize, available: usize) -> Result<(), Withheld> {
        if available <= MIN_AVAILABLE {
            Err(Withheld::LastAvailable)
        } else if out >= self.allowed {
            Err(Withheld::Cap)
        } else {
            Ok(())
        }
    }
}

/// An endpoint, as the detector sees it. Endpoints that an operator took out are not among the members.
#[derive(Debug, Clone, Copy)]
pub struct JudgedEndpoint<'a> {
    /// Results of the endpoint's attempts.
    pub stats: &'a EndpointStats,
    /// Ejection state of the endpoint.
    pub ejection: &'a Ejection,
    /// True if the endpoint could serve as far as other policies than this one are concerned.
    pub available: bool,
    /// Number of attempts that wait for a response now.
    pub waiting: u32,
    /// Last times to the first byte, where latency is compared; none from before the last return.
    pub recent: Option<&'a Recent>,
}

impl JudgedEndpoint<'_> {
    pub(super) fn is_available(&self) -> bool {
        self.available && !self.ejection.is_out()
    }
}

/// Decision about one endpoint.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct OutlierVerdict {
    /// Index of the member.
    pub index: usize,
    /// Evidence against the endpoint.
    pub finding: OutlierEvidence,
    /// Consequence of the finding.
    pub ruling: EjectionDecision,
}

/// Consequence of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EjectionDecision {
    /// The endpoint is ejected.
    Ejected(Ejected),
    /// The endpoint would be ejected if the policy were enforced.
    WouldEject(Ejected),
    /// The endpoint stays in service, for this reason. Reported once for as long as nothing changes.
    Withheld(Withheld),
}

/// Reason why an endpoint with a finding against it stays in service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withheld {
    /// The cap is reached.
    Cap,
    /// No other endpoint is available.
    LastAvailable,
    /// The proxy itself is unwell.
    SelfHealth,
}

impl Withheld {
    /// Name in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cap => "max_ejection_percent",
            Self::LastAvailable => "last_available",
            Self::SelfHealth => "self_health",
        }
    }

    /// Description for people.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Cap => "`max_ejection_percent` allows no more ejections",
            Self::LastAvailable => "no other endpoint is available",
            Self::SelfHealth => "the proxy itself is too slow to judge endpoints",
        }
    }

    pub(super) const fn code(self) -> u32 {
        match self {
            Self::Cap => 1,
            Self::LastAvailable => 2,
            Self::SelfHealth => 3,
        }
    }
}

/// Correlated failure: many endpoints have too large a share of failures at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Correlated {
    /// Number of failing endpoints, with those ejected for it within the window.
    pub failing: usize,
    /// Number of endpoints.
    pub size: usize,
}

/// Results of a sweep.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SweepReport {
    /// All decisions, those about the worst endpoints first.
    pub verdicts: Vec<OutlierVerdict>,
    /// Correlated failure that has just begun.
    pub correlated: Option<Correlated>,
    /// Members whose ejection ended without a probe, in [`Mode::Observe`] or because the mode has changed. Their tallies
    /// have been cleared.
    pub returned: Vec<usize>,
}

/// Decides about the endpoints of one cluster, one at a time.
#[derive(Debug)]
pub struct OutlierDetector {
    /// True during a correlated failure.
    correlated: Mutex<bool>,
}

impl OutlierDetector {
    /// A detector for a cluster without failures.
    #[must_use]
    pub fn new() -> Self {
        Self {
            correlated: Mutex::new(false),
        }
    }

    /// Decides at once about the member at `index`, whose statistics have become suspicious. `None` if there is nothing
    /// new: it is out already, its siblings do no better, or the reason why it stays has been reported.
    pub fn judge_suspect(
        &self,
        settings: &OutlierSettings,
        members: &[JudgedEndpoint<'_>],
        index: usize,
        score: Score,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<OutlierVerdict> {
        let _alone = self.lock();
        let member = members.get(index)?;
        if member.ejection.is_out() {
            return None;
        }
        // Not the suspicion of `record`: a success may have ended the row, siblings may have begun to fail meanwhile, and
        // an unwell proxy needs more failures.
        let finding = compare::finding_of(settings, members, index, score, now)?;
        rule(settings, members, index, finding, score, now, rng)
    }

    /// Decides about the member at `index`, which serves nothing while the others do.
    pub fn judge_rejections(
        &self,
        settings: &OutlierSettings,
        members: &[JudgedEndpoint<'_>],
        (index, evidence): (usize, &RejectionEvidence),
        score: Score,
        now: Moment,
        rng: &mut Prng,
    ) -> Option<OutlierVerdict> {
        let _alone = self.lock();
        let member = members.get(index).filter(|member| !member.ejection.is_out())?;
        let verdict = rule(settings, members, index, evidence.summary(), score, now, rng)?;
        if let EjectionDecision::Ejected(_) = verdict.ruling {
            member.stats.responses().restart(Some(evidence.clone()));
        }
        Some(verdict)
    }

    /// Decides about all members. Called about once a second.
    pub fn sweep(
        &self,
        settings: &OutlierSettings,
        members: &[JudgedEndpoint<'_>],
        score: Score,
        now: Moment,
        rng: &mut Prng,
    ) -> SweepReport {
        let mut ongoing = self.lock();
        let mut report = SweepReport {
            returned: returns(settings, members, now),
            ..SweepReport::default()
        };
        let mut findings = compare::findings(settings, members, score, now);
        findings.sort_by(|(_, a), (_, b)| b.severity().total_cmp(&a.severity()));
        let mut blameless = vec![true; members.len()];
        for &(index, _) in &findings {
            blameless[index] = false;
        }
        for (member, _) in members.iter().zip(blameless).filter(|(_, blameless)| *blameless) {
            member.stats.acquit();
        }

        let failing = findings
            .iter()
            .filter(|(_, finding)| finding.is_statistical())
            .count();
        let correlated = Correlated::of(settings, members, failing, now).filter(|_| failing > 0);
        report.correlated = correlated.filter(|_| !*ongoing);
        *ongoing = correlated.is_some();

        for (index, finding) in findings {
            report
                .verdicts
                .extend(rule(settings, members, index, finding, score, now, rng));
        }
        if score.suspends() {
            for member in members {
                member.stats.forget();
            }
        }
        report
    }

    /// True if endpoints failed together at the last sweep.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_correlated(&self) -> bool {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, bool> {
        self.correlated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for OutlierDetector {
    fn default() -> Self {
        Self::new()
    }
}

/// Ends ejections that belong to another mode, and those whose time is over and that no request will probe: in
/// [`Mode::Observe`], and where a key decides and none of the endpoint's keys comes.
fn returns(settings: &OutlierSettings, members: &[JudgedEndpoint<'_>], now: Moment) -> Vec<usize> {
    let mut returned = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let ejection = member.ejection;
        let ended_at = if !ejection.is_out() {
            None
        } else if ejection.is_shadow() == settings.mode.enforces() {
            ejection.pardon(now).then_some(now)
        } else if ejection.expire(now) {
            Some(now)
        } else if settings.returns_untested(member.stats.keys.get()) {
            // The first attempt may have read the clock before this sweep, and a written count must include it.
            ejection.expire_after(Duration::ZERO, now)
        } else {
            (settings.standard == Standard::Retries && ejection.expire_unasked(now)).then_some(now)
        };
        if let Some(ended_at) = ended_at {
            member.stats.clear(ended_at);
            returned.push(index);
        }
    }
    returned
}

impl Correlated {
    /// Correlated failure if more endpoints fail than may be ejected, or half of all if that is three or more.
    /// Endpoints that were ejected by comparison within the window still count.
    fn of(
        settings: &OutlierSettings,
        members: &[JudgedEndpoint<'_>],
        failing: usize,
        now: Moment,
    ) -> Option<Self> {
        let size = members.len();
        let allowed = Cap::new(size, settings.max_ejection_percent).size();
        let fallen = members
            .iter()
            .filter(|member| member.ejection.is_out() && member.stats.fell_within(settings.window, now))
            .count();
        let failing = failing + fallen;
        let many = failing > allowed.max(1) || (failing >= MANY && 2 * failing >= size);
        many.then_some(Self { failing, size })
    }
}

/// Checks that the cap allows one more ejection.
fn has_room(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    member: &JudgedEndpoint<'_>,
    finding: &OutlierEvidence,
    is_written: bool,
) -> Result<(), Withheld> {
    // A written rule makes no comparison, so one broken page would eject all.
    let may_work =
        finding.is_statistical() || (is_written && !matches!(finding, OutlierEvidence::Connections { .. }));
    let cap = match settings.is_cap_strict {
        true => Cap::exact(members.len(), settings.max_ejection_percent),
        false if may_work => Cap::new(members.len(), settings.max_ejection_percent),
        false => Cap::new(members.len(), 1.0),
    };
    if is_written && settings.is_cap_strict && cap.size() == members.len() {
        return Ok(());
    }
    let out = members.iter().filter(|other| other.ejection.is_out()).count();
    // Ejecting an endpoint that is unavailable anyway leaves as many as before.
    let left =
        members.iter().filter(|other| other.is_available()).count() + usize::from(!member.is_available());
    cap.admit(out, left)
}

/// Ejects a member, or reports once why not.
fn rule(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    index: usize,
    finding: OutlierEvidence,

    score: Score,
    now: Moment,
    rng: &mut Prng,
) -> Option<OutlierVerdict> {
    let member = &members[index];
    let is_written = member.stats.written_finding(settings, now).is_some();
    let permission = match score.suspends() && !is_written {
        true => Err(Withheld::SelfHealth),
        false => has_room(settings, members, member, &finding, is_written),
    };
    let ruling = match permission {
        Err(reason) => {
            if !member.stats.withhold(reason) {
                return None;
            }
            EjectionDecision::Withheld(reason)
        }
        Ok(()) => {
            let cause = finding.cause();
            let ejected = member
                .ejection
                .eject(&settings.ejection, cause, settings.mode, now, rng)?;
            let unserved = member.stats.streak.unserved();
            member.stats.clear(now);
            let is_by_comparison =
                finding.is_statistical() || matches!(finding, OutlierEvidence::Streak { .. });
            member.stats.falls(is_by_comparison, now);
            if finding.is_silence() {
                member.ejection.fell_silent(if unserved.count > 0 {
                    unserved.first
                } else {
                    Moment::ZERO
                });
            }
            match settings.mode {
                Mode::Enforce => EjectionDecision::Ejected(ejected),
                Mode::Observe => EjectionDecision::WouldEject(ejected),
            }
        }
    };
    Some(OutlierVerdict {
        index,
        finding,
        ruling,
    })
}

/// Least number for a correlated failure below the cap, because one or two may fail by coincidence.
const MANY: usize = 3;

const MIN_AVAILABLE: usize = 1;
