//! Decides about ejections, one at a time and within the cap.

use std::sync::PoisonError;

use super::{EndpointStats, OutlierEvidence, OutlierSettings, compare};
use crate::ejection::{Ejected, Ejection};
use crate::mode::Mode;
use crate::moment::Moment;
use crate::recent::Recent;
use crate::rng::Prng;
use crate::self_health::Score;
use crate::sync::{Mutex, MutexGuard};

/// Largest number of endpoints of a group that may be out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cap {
    allowed: usize,
}

impl Cap {
    /// Cap for a group of `size`: the share, but at least one endpoint, and none of a group of one.
    #[must_use]
    pub fn new(size: usize, percent: f64) -> Self {
        let share = (size as f64 * percent.clamp(0.0, 1.0)).floor() as usize;
        Self {
            allowed: if size < 2 { 0 } else { share.max(1) },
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
    /// Number of the group; endpoints of one group replace each other. Those of one priority form a group, not those of
    /// one zone, or three endpoints in three zones would each be alone in its group and never be ejected.
    pub group: u32,
    /// True if the endpoint could serve as far as other policies than this one are concerned.
    pub available: bool,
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
    /// Too many endpoints fail together.
    Correlated,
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
            Self::Correlated => "correlated_failure",
            Self::SelfHealth => "self_health",
        }
    }

    /// Description for people.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Cap => "as many are out as `max_ejection_percent` allows",
            Self::LastAvailable => "no other endpoint is available",
            Self::Correlated => "too many endpoints fail together",
            Self::SelfHealth => "the proxy is too slow to judge",
        }
    }

    pub(super) const fn code(self) -> u32 {
        match self {
            Self::Cap => 1,
            Self::LastAvailable => 2,
            Self::Correlated => 3,
            Self::SelfHealth => 4,
        }
    }
}

/// Correlated failure: many endpoints of a group have too large a share of failures at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Correlated {
    /// Number of the group.
    pub group: u32,
    /// Number of failing endpoints, with those ejected for it within the window.
    pub failing: usize,
    /// Number of endpoints in the group.
    pub size: usize,
    /// Largest number that may be out.
    pub allowed: usize,
}

/// Results of a sweep.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SweepReport {
    /// All decisions, those about the worst endpoints first.
    pub verdicts: Vec<OutlierVerdict>,
    /// Groups in which a correlated failure has just begun.
    pub correlated: Vec<Correlated>,
    /// Members whose ejection ended without a probe, in [`Mode::Observe`] or because the mode has changed. Their tallies
    /// have been cleared.
    pub returned: Vec<usize>,
}

/// Decides about the endpoints of one cluster, one at a time.
#[derive(Debug)]
pub struct OutlierDetector {
    /// Groups with a correlated failure.
    correlated: Mutex<Vec<u32>>,
}

impl OutlierDetector {
    /// A detector for a cluster without failures.
    #[must_use]
    pub fn new() -> Self {
        Self {
            correlated: Mutex::new(Vec::new()),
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
        let objection = if finding.is_statistical() && fail_together(settings, members, member.group, now) {
            Err(Withheld::Correlated)
        } else {
            Ok(())
        };
        rule(settings, members, index, finding, objection, score, now, rng)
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

        let groups = groups(members);
        ongoing.retain(|group| groups.contains(group));
        for group in groups {
            match correlation(settings, members, group, &findings, now) {
                None => ongoing.retain(|&other| other != group),
                Some(correlated) if !ongoing.contains(&group) => {
                    ongoing.push(group);
                    report.correlated.push(correlated);
                }
                Some(_) => {}
            }
        }

        for (index, finding) in findings {
            let objection = if finding.is_statistical() && ongoing.contains(&members[index].group) {
                Err(Withheld::Correlated)
            } else {
                Ok(())
            };
            report.verdicts.extend(rule(
                settings, members, index, finding, objection, score, now, rng,
            ));
        }
        report
    }

    /// True if endpoints of a group failed together at the last sweep.
    #[must_use]
    pub fn is_correlated(&self) -> bool {
        !self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u32>> {
        self.correlated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for OutlierDetector {
    fn default() -> Self {
        Self::new()
    }
}

/// Ends ejections that belong to another mode, and those in [`Mode::Observe`] whose time is over.
fn returns(settings: &OutlierSettings, members: &[JudgedEndpoint<'_>], now: Moment) -> Vec<usize> {
    let mut returned = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let ejection = member.ejection;
        let ended = if !ejection.is_out() {
            false
        } else if ejection.is_shadow() == settings.mode.enforces() {
            ejection.pardon(now)
        } else {
            ejection.expire(now)
        };
        if ended {
            member.stats.clear(now);
            returned.push(index);
        }
    }
    returned
}

/// Numbers of all groups, usually one.
pub(super) fn groups(members: &[JudgedEndpoint<'_>]) -> Vec<u32> {
    let mut groups: Vec<u32> = members.iter().map(|member| member.group).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

/// Correlated failure of a group: so many members have a finding by a share of failures or by response times that it
/// cannot be their own fault.
fn correlation(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    group: u32,
    findings: &[(usize, OutlierEvidence)],
    now: Moment,
) -> Option<Correlated> {
    let qualify = findings
        .iter()
        .filter(|(index, finding)| members[*index].group == group && finding.is_statistical())
        .count();
    let correlated = Correlated::of(settings, members, group, qualify, now);
    correlated.filter(|_| qualify > 0)
}

/// Like [`correlation`], between two sweeps: counts the members that have begun to fail.
fn fail_together(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    group: u32,
    now: Moment,
) -> bool {
    let failing = members
        .iter()
        .filter(|member| member.group == group && !member.ejection.is_out() && member.stats.is_failing())
        .count();
    Correlated::of(settings, members, group, failing, now).is_some()
}

impl Correlated {
    /// Correlated failure if more endpoints fail than may be ejected, or half of the group if that is three or more.
    /// Endpoints that were ejected by comparison within the window still count.
    fn of(
        settings: &OutlierSettings,
        members: &[JudgedEndpoint<'_>],
        group: u32,
        failing: usize,
        now: Moment,
    ) -> Option<Self> {
        let of_group = || members.iter().filter(|member| member.group == group);
        let size = of_group().count();
        let allowed = Cap::new(size, settings.max_ejection_percent).size();
        let fallen = of_group()
            .filter(|member| member.ejection.is_out() && member.stats.fell_within(settings.window, now))
            .count();
        let failing = failing + fallen;
        let many = failing > allowed.max(1) || (failing >= MANY && 2 * failing >= size);
        many.then_some(Self {
            group,
            failing,
            size,
            allowed,
        })
    }
}

/// Ejects a member, or reports once why not.
#[expect(
    clippy::too_many_arguments,
    reason = "one decision, all of whose grounds are values"
)]
fn rule(
    settings: &OutlierSettings,
    members: &[JudgedEndpoint<'_>],
    index: usize,
    finding: OutlierEvidence,
    objection: Result<(), Withheld>,
    score: Score,
    now: Moment,
    rng: &mut Prng,
) -> Option<OutlierVerdict> {
    let member = &members[index];
    let of_group = || members.iter().filter(|other| other.group == member.group);
    let cap = Cap::new(of_group().count(), settings.max_ejection_percent);
    let out = of_group().filter(|other| other.ejection.is_out()).count();
    // Ejecting an endpoint that is unavailable anyway leaves as many as before.
    let left = of_group().filter(|other| other.is_available()).count() + usize::from(!member.is_available());
    let healthy = if score.suspends() {
        Err(Withheld::SelfHealth)
    } else {
        Ok(())
    };
    let ruling = match healthy.and(objection).and_then(|()| cap.admit(out, left)) {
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
            member.stats.clear(now);
            member.stats.falls(finding.is_statistical(), now);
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
