//! Election: which endpoint gets the lease in a registry, where the endpoints themselves elect no leader.
//!
//! Several proxies follow these rules for the same endpoints, and know of each other only what the registry says. Each asks
//! the registry regularly, tells [`Election`] the answer, and performs the [`ElectionAction`] that follows.
//!
//! - **L1** The lease belongs to an endpoint and not to a proxy: any proxy renews it, right after the endpoint has shown that
//!   it lives, unless it was renewed a moment ago. A proxy that dies changes nothing, except by L6.
//! - **L2** A candidate is in service. All proxies prefer the same one: priority, then order in the list. Where candidates have to end a
//!   lease themselves, as in Kubernetes, they first wait for its whole duration after the last renewal that they saw.
//! - **L3** A lease is never given back, because the application was promised its time: it runs out.
//! - **L4** An application is promised [`SHARE`] of the lease, counted from the *sending* of the question or renewal that proves
//!   it. So it has stopped before another one can begin, if clocks run at rates that differ by less than a fifth.
//! - **L5** The epoch is written in the registry, and exceeds all that the writer knows, also those of other registries. A lease
//!   with an epoch that is over shows that the registry has lost data. It counts for nothing until its epoch has been raised.
//! - **L6** An endpoint that queries its role cannot act without the proxy that it queries. So a proxy that a standby keeps
//!   querying, and the holder never has, leaves the renewal to the other proxies. If none of them renews, it elects that standby.
//!
//! Invariant: two endpoints are never promised the same moment, whatever is late, lost or stopped. `src/consistency/tests/elections` shows
//! that, and that leaving out a rule breaks it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_core::moment::Moment;

use super::epoch::{Epoch, EpochKind};

/// Share of a lease that applications are promised.
pub(crate) const SHARE: f64 = 0.8;

/// Lease with a holder, as a registry has it.
#[derive(Debug, Clone, PartialEq)]
pub struct ElectedLease {
    /// Name of the holder, as a candidate has it.
    pub holder: Arc<str>,
    /// Epoch of the holder.
    pub epoch: Epoch,
    /// Duration of the lease after each renewal.
    pub lasts: Duration,
    /// Evidence for the end of the lease.
    pub term: LeaseTerm,
    /// True if an operator wants another holder.
    pub is_moving: bool,
}

/// Evidence for the end of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseTerm {
    /// Time that is left, if the registry itself ends the lease, by a clock that cannot be set.
    Left(Duration),
    /// Text that every renewal changes, if candidates end the lease.
    Renewed(Arc<str>),
}

/// Endpoint that may be elected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionCandidate {
    /// Name for the registry.
    pub name: Arc<str>,
    /// Priority; lower numbers come first.
    pub priority: u8,
    /// True if the endpoint is healthy and not drained.
    pub is_fit: bool,
}

/// Next step of a proxy after an answer of the registry. Candidates are named by their index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionAction {
    /// Only ask again.
    Wait,
    /// Renew the lease of this candidate, if it shows that it lives.
    Renew(usize),
    /// Acquire the lease for this candidate, if it shows that it lives.
    Acquire(usize),
}

/// Time that an application may rely on.
#[derive(Debug, Clone, PartialEq)]
pub struct LeasePromise {
    /// Holder of the lease.
    pub holder: Arc<str>,
    /// Epoch of the holder.
    pub epoch: Epoch,
    /// End of the promised time.
    pub until: Moment,
}

/// Knowledge of one proxy about the lease of a group.
#[derive(Debug, Clone, Default)]
pub struct Election {
    /// Sending of the last question or order that the registry answered.
    asked_at: Option<Moment>,
    /// Last lease, also after its end.
    last: Option<LastLease>,
    /// True if the registry had the lease when it was last asked.
    is_held: bool,
    /// Epochs of leases that this proxy knows from elsewhere: an earlier process, another registry, a token.
    learned: Vec<Epoch>,
    /// Last lease before this election began, perhaps in another registry.
    former: Option<ElectedLease>,
    /// Lease in the registry whose epoch is over, and the time from which that may be raised.
    outdated: Option<(ElectedLease, Moment)>,
}

#[derive(Debug, Clone)]
struct LastLease {
    lease: ElectedLease,
    /// End of the time that applications are promised.
    sure_until: Moment,
    /// Time by which the lease has ended, unless it is renewed.
    ends: Moment,
}

impl Election {
    /// Begins after a lease whose epoch no other holder may have.
    #[must_use]
    pub fn after(former: Option<ElectedLease>) -> Self {
        Self {
            former,
            ..Self::default()
        }
    }

    /// Sets the epochs that are known from elsewhere. Only those of leases count: an endpoint may have numbers of its own.
    pub fn learn(&mut self, epochs: impl IntoIterator<Item = Epoch>) {
        use EpochKind::{EtcdKey, FleetLease, K8sLease, RedisLease};
        let of_lease = |epoch: &Epoch| matches!(epoch.kind, EtcdKey | K8sLease | RedisLease | FleetLease);
        self.learned = epochs.into_iter().filter(of_lease).collect();
    }

    /// Epochs that a new one must exceed, by L5.
    #[must_use]
    pub fn known(&self) -> Vec<Epoch> {
        let last = self.last.iter().map(|last| last.lease.epoch);
        last.chain(self.learned.iter().copied()).collect()
    }

    /// True if the number of this lease has been used or passed. Applications see only the number, so kinds do not matter.
    fn is_over(&self, lease: &ElectedLease) -> bool {
        let epoch = lease.epoch;
        let is_passed = |known: &Epoch| epoch.term <= known.term && epoch != *known;
        let is_reused = |last: &ElectedLease| last.epoch == epoch && last.holder != lease.holder;
        let last = self.last.as_ref().map(|last| &last.lease);
        // Redis counts from 1.
        let is_lost = epoch == Epoch::new(EpochKind::RedisLease, 0);
        is_lost || self.known().iter().any(is_passed) || last.or(self.former.as_ref()).is_some_and(is_reused)
    }

    /// Lease whose epoch is to be raised above those that are [`known`](Self::known), for the same holder.
    #[must_use]
    pub fn to_raise(&self, now: Moment) -> Option<&ElectedLease> {
        let (lease, from) = self.outdated.as_ref()?;
        (*from <= now).then_some(lease)
    }

    /// Lease in the registry that counts for nothing, by L5.
    #[must_use]
    pub fn outdated(&self) -> Option<&ElectedLease> {
        self.outdated.as_ref().map(|(lease, _)| lease)
    }

    /// Notes a lease whose epoch is over. Unless its holder is the last one, another endpoint may still rely on a promise.
    fn set_aside(&mut self, lease: ElectedLease, before: Option<(ElectedLease, Moment)>, now: Moment) {
        let from = match (&self.last, before) {
            (_, Some((before, from))) if before.holder == lease.holder => from,
            (Some(last), _) if last.lease.holder == lease.holder => now,
            (Some(last), _) => now.plus(lease.lasts.max(last.lease.lasts)),
            (None, _) => now.plus(lease.lasts),
        };
        self.outdated = Some((lease, from));
    }

    /// Processes an answer of the registry to a question that was sent at `asked_at`; `None` if nobody holds the lease.
    pub fn hear(&mut self, found: Option<ElectedLease>, asked_at: Moment, now: Moment) {
        let before = self.asked_at.replace(asked_at);
        let was_held = std::mem::replace(&mut self.is_held, false);
        let outdated = self.outdated.take();
        let lease = match found {
            Some(lease) if !self.is_over(&lease) => lease,
            lost => {
                // A registry that ends no lease has lost this one, perhaps right after a renewal that was not seen here.
                if let Some(last) = self.last.as_mut().filter(|_| was_held)
                    && matches!(last.lease.term, LeaseTerm::Renewed(_))
                {
                    last.ends = now.plus(last.lease.lasts);
                }
                if let Some(lease) = lost {
                    self.set_aside(lease, outdated, now);
                }
                return;
            }
        };
        self.is_held = true;
        let same = self
            .last
            .as_ref()
            .filter(|last| last.lease.holder == lease.holder && last.lease.epoch == lease.epoch);
        let (sure_until, ends) = match (&lease.term, same) {
            (LeaseTerm::Left(left), same) => {
                let left = lease.lasts.min(*left);
                let sure = asked_at.plus(left.mul_f64(SHARE));
                let sure = same.map_or(sure, |last| last.sure_until.max(sure));
                (sure, now.plus(left).max(sure))
            }
            (term, Some(last)) if last.lease.term == *term => (last.sure_until, last.ends),
            // The mark of an operator may hide a renewal, but is none.
            (LeaseTerm::Renewed(_), same) if lease.is_moving => (
                same.map_or(Moment::ZERO, |last| last.sure_until),
                now.plus(lease.lasts),
            ),
            // The renewal happened after the last question, whose answer did not have it. Without one, its age is unknown.
            (LeaseTerm::Renewed(_), _) => (
                before.map_or(Moment::ZERO, |before| before.plus(lease.lasts.mul_f64(SHARE))),
                now.plus(lease.lasts),
            ),
        };
        self.last = Some(LastLease {
            lease,
            sure_until,
            ends,
        });
    }

    /// Processes the success of an order to acquire or renew the lease that was sent at `sent_at`.
    pub fn granted(&mut self, lease: ElectedLease, sent_at: Moment, now: Moment) {
        self.asked_at = Some(sent_at);
        self.is_held = true;
        self.outdated = None;
        self.last = Some(LastLease {
            sure_until: sent_at.plus(lease.lasts.mul_f64(SHARE)),
            ends: now.plus(lease.lasts),
            lease,
        });
    }

    /// Decides what follows from the last answer.
    #[must_use]
    pub fn next(&self, candidates: &[ElectionCandidate], now: Moment) -> ElectionAction {
        if self.asked_at.is_none() || self.outdated.is_some() {
            return ElectionAction::Wait;
        }
        let fit = candidates
            .iter()
            .enumerate()
            .filter(|(_, candidate)| candidate.is_fit);
        if let Some(last) = self.held(now) {
            let holder = { fit }.find(|(_, candidate)| candidate.name == last.lease.holder);
            // L1
            let is_due = last.sure_until <= now || last.ends.since(now) <= last.lease.lasts.mul_f64(RENEWED);
            return match holder {
                Some((place, _)) if is_due && !last.lease.is_moving => ElectionAction::Renew(place),
                _ => ElectionAction::Wait,
            };
        }
        // L3: where the lease vanished before its end, only its holder may have it again.
        let is_free = |candidate: &ElectionCandidate| {
            let bound = self.last.as_ref().filter(|last| now < last.ends);
            bound.is_none_or(|last| last.lease.holder == candidate.name)
        };
        let was_moved = |candidate: &ElectionCandidate| {
            let last = self.last.as_ref();
            last.is_some_and(|last| last.lease.is_moving && last.lease.holder == candidate.name)
        };
        // Other proxies go first, because with heartbeats each proxy may know only of the endpoint on its own machine.
        let others_go_first = self
            .last
            .as_ref()
            .is_some_and(|last| now < last.ends.plus(last.lease.lasts / 2));
        // L2
        fit.filter(|(_, candidate)| is_free(candidate) && !(was_moved(candidate) && others_go_first))
            .min_by_key(|(place, candidate)| (was_moved(candidate), candidate.priority, *place))
            .map_or(ElectionAction::Wait, |(place, _)| ElectionAction::Acquire(place))
    }

    /// Lease that has not ended: by the registry, or by the waiting time of candidates.
    fn held(&self, now: Moment) -> Option<&LastLease> {
        let last = self.last.as_ref().filter(|_| self.is_held)?;
        match last.lease.term {
            LeaseTerm::Left(_) => Some(last),
            LeaseTerm::Renewed(_) => (now < last.ends).then_some(last),
        }
    }

    /// Last lease that the registry had, if it has one.
    #[must_use]
    pub fn lease(&self) -> Option<&ElectedLease> {
        let last = self.last.as_ref().filter(|_| self.is_held);
        last.map(|last| &last.lease)
    }

    /// Promise to the holder of the lease, by L4.
    #[must_use]
    pub fn promise(&self, now: Moment) -> Option<LeasePromise> {
        let last = self.last.as_ref().filter(|_| self.is_held)?;
        (now < last.sure_until).then(|| LeasePromise {
            holder: Arc::clone(&last.lease.holder),
            epoch: last.lease.epoch,
            until: last.sure_until,
        })
    }

    /// Time of the next question: several times per lease, at its end, and often while nobody holds it.
    #[must_use]
    pub fn next_question(&self, lasts: Duration, now: Moment) -> Moment {
        let next = match self.held(now) {
            Some(last) if now < last.ends => now.plus(last.lease.lasts / LOOKS).min(last.ends),
            _ => now.plus(FAST_POLL),
        };
        next.min(now.plus(lasts / LOOKS))
    }
}

/// Endpoints that have queried this proxy for their role, by their IDs. See L6.
#[derive(Debug, Default)]
pub struct RoleQueries {
    /// The first and the last query of each endpoint in the present epoch, if there was one.
    endpoints: BTreeMap<u64, Option<(Moment, Moment)>>,
    epoch: Option<Epoch>,
}

impl RoleQueries {
    /// Records a query.
    pub fn note(&mut self, id: u64, now: Moment) {
        let queries = self.endpoints.entry(id).or_default();
        *queries = Some((queries.map_or(now, |(first, _)| first), now));
    }

    /// The candidates for [`Election::next`], of which only the waiting standbys are fit; `None` if L6 does not apply. `ids`
    /// has the ID of each candidate.
    ///
    /// A standby counts as waiting after two queries that are a lease apart. A holder that runs the same job would have sent a
    /// query in between, however rare the job is. The evidence does not expire, for the same reason.
    pub fn narrow(
        &mut self,
        election: &Election,
        candidates: &[ElectionCandidate],
        ids: &[u64],
    ) -> Option<Vec<ElectionCandidate>> {
        self.endpoints.retain(|id, _| ids.contains(id));
        let lease = &election.last.as_ref()?.lease;
        if self.epoch.replace(lease.epoch) != Some(lease.epoch) {
            self.endpoints.values_mut().for_each(|queries| *queries = None);
        }
        let all = || candidates.iter().zip(ids);
        let (holder, id) = all().find(|(candidate, _)| candidate.name == lease.holder)?;
        // A holder that fails or hands over gets the usual successor.
        if self.endpoints.contains_key(id) || !holder.is_fit || lease.is_moving {
            return None;
        }
        let waits = |id| {
            let queries = self.endpoints.get(id).copied().flatten();
            queries.is_some_and(|(first, last)| last.since(first) >= lease.lasts)
        };
        let narrowed = all().map(|(candidate, id)| ElectionCandidate {
            is_fit: candidate.is_fit && waits(id),
            ..candidate.clone()
        });
        let narrowed: Vec<_> = narrowed.collect();
        narrowed.iter().any(|standby| standby.is_fit).then_some(narrowed)
    }
}

/// Share of a lease below which it is renewed.
const RENEWED: f64 = 0.75;
/// Number of questions per duration of a lease.
const LOOKS: u32 = 8;
/// Time between two questions while nobody holds the lease.
const FAST_POLL: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_millis(100_000 + millis))
    }

    fn candidates(fit: [bool; 3]) -> Vec<ElectionCandidate> {
        let names = ["a", "b", "c"].into_iter().zip([1, 0, 0]).zip(fit);
        let each = names.map(|((name, priority), is_fit)| ElectionCandidate {
            name: name.into(),
            priority,
            is_fit,
        });
        each.collect()
    }

    fn lease(holder: &str, term: LeaseTerm) -> ElectedLease {
        ElectedLease {
            holder: holder.into(),
            epoch: Epoch::new(EpochKind::EtcdKey, 7),
            lasts: Duration::from_secs(5),
            term,
            is_moving: false,
        }
    }

    fn left(holder: &str, millis: u64) -> ElectedLease {
        lease(holder, LeaseTerm::Left(Duration::from_millis(millis)))
    }

    fn renewed(holder: &str, mark: &str) -> ElectedLease {
        lease(holder, LeaseTerm::Renewed(mark.into()))
    }

    const ALL: [bool; 3] = [true; 3];

    #[test]
    fn the_epoch_of_a_former_registry_serves_no_other_holder() {
        for (holder, counts) in [("a", true), ("b", false)] {
            let mut election = Election::after(Some(left("a", 0)));
            election.hear(Some(left(holder, 5000)), at(0), at(1));
            assert_eq!(election.promise(at(1)).is_some(), counts);
            assert_eq!(election.to_raise(at(5001)).is_none(), counts);
        }
    }

    #[test]
    fn nobody_is_elected_before_the_registry_has_answered() {
        let mut election = Election::default();
        assert_eq!(election.next(&candidates(ALL), at(0)), ElectionAction::Wait);
        election.hear(None, at(0), at(1));
        assert_eq!(election.next(&candidates(ALL), at(1)), ElectionAction::Acquire(1));
        // By priority, then by order, and only who is in service.
        let next = |fit| election.next(&candidates(fit), at(1));
        assert_eq!(next([true, false, true]), ElectionAction::Acquire(2));
        assert_eq!(next([true, false, false]), ElectionAction::Acquire(0));
        assert_eq!(next([false; 3]), ElectionAction::Wait);
    }

    #[test]
    fn a_lease_is_renewed_by_anybody_unless_it_was_renewed_a_moment_ago() {
        let mut election = Election::default();
        election.hear(Some(left("a", 4500)), at(0), at(1));
        assert_eq!(election.next(&candidates(ALL), at(1)), ElectionAction::Wait);
        election.hear(Some(left("a", 3500)), at(1000), at(1001));
        assert_eq!(
            election.next(&candidates(ALL), at(1001)),
            ElectionAction::Renew(0)
        );
        assert_eq!(
            election.next(&candidates([false, true, true]), at(1001)),
            ElectionAction::Wait,
            "it runs out"
        );
        election.hear(Some(left("a stranger", 3500)), at(2000), at(2001));
        assert_eq!(election.next(&candidates(ALL), at(2001)), ElectionAction::Wait);
    }

    const IDS: [u64; 3] = [10, 11, 12];
    const DAY: u64 = 86_400_000;

    /// A proxy that finds the lease of `b` due for renewal, after these queries.
    fn queried(queries: &[(u64, u64)]) -> (Election, RoleQueries) {
        let (mut election, mut known) = (Election::default(), RoleQueries::default());
        election.hear(Some(left("b", 3000)), at(0), at(0));
        assert_eq!(known.narrow(&election, &candidates(ALL), &IDS), None);
        for (id, time) in queries {
            known.note(*id, at(*time));
        }
        election.hear(Some(left("b", 3000)), at(9 * DAY), at(9 * DAY));
        (election, known)
    }

    #[test]
    fn a_standby_that_keeps_querying_succeeds_a_holder_that_no_other_proxy_renews() {
        let (mut election, mut known) = queried(&[(10, 0), (10, DAY)]);
        let mut next = |election: &Election, now| {
            let narrowed = known.narrow(election, &candidates(ALL), &IDS).unwrap();
            election.next(&narrowed, at(9 * DAY + now))
        };
        assert_eq!(next(&election, 0), ElectionAction::Wait);
        election.hear(None, at(9 * DAY + 1000), at(9 * DAY + 1000));
        assert_eq!(next(&election, 2999), ElectionAction::Wait, "it was promised");
        assert_eq!(next(&election, 3000), ElectionAction::Acquire(0));
    }

    #[test]
    fn a_holder_is_renewed_unless_only_a_fit_standby_keeps_querying() {
        for (queries, fit) in [
            (&[][..], ALL),
            (&[(10, 0)], ALL),
            (&[(10, 0), (10, 4999), (12, DAY)], ALL),
            (&[(11, 0), (10, 1), (10, 8 * DAY)], ALL),
            (&[(10, 0), (10, DAY)], [false, true, true]),
        ] {
            let (election, mut known) = queried(queries);
            assert_eq!(known.narrow(&election, &candidates(fit), &IDS), None);
        }
    }

    #[test]
    fn queries_do_not_choose_the_successor_of_a_failed_holder_nor_count_against_it() {
        let (mut election, mut known) = queried(&[(10, 0), (10, DAY)]);
        let failed = candidates([true, false, true]);
        assert_eq!(known.narrow(&election, &failed, &IDS), None);
        let successor = ElectedLease {
            epoch: Epoch::new(EpochKind::EtcdKey, 8),
            ..left("c", 5000)
        };
        election.granted(successor, at(10 * DAY), at(10 * DAY));
        assert_eq!(known.narrow(&election, &candidates(ALL), &IDS), None);
    }

    #[test]
    fn a_promise_counts_from_the_sending() {
        let mut election = Election::default();
        election.granted(left("a", 5000), at(0), at(900));
        let promise = election.promise(at(900)).unwrap();
        assert_eq!((&*promise.holder, promise.until), ("a", at(4000)));
        assert_eq!(election.promise(at(4000)), None);
        // Somebody else has renewed it.
        election.hear(Some(left("a", 4000)), at(3000), at(3100));
        assert_eq!(election.promise(at(4000)).unwrap().until, at(6200));
        election.hear(None, at(5000), at(5001));
        assert_eq!(election.promise(at(5001)), None);
    }

    #[test]
    fn a_lease_that_vanishes_early_may_only_go_to_its_holder() {
        let mut election = Election::default();
        election.granted(left("a", 5000), at(0), at(10));
        election.hear(None, at(1000), at(1001));
        assert_eq!(
            election.next(&candidates(ALL), at(1001)),
            ElectionAction::Acquire(0)
        );
        let without = candidates([false, true, true]);
        assert_eq!(election.next(&without, at(5009)), ElectionAction::Wait);
        assert_eq!(election.next(&without, at(5010)), ElectionAction::Acquire(1));
    }

    #[test]
    fn candidates_wait_for_the_whole_duration_where_they_end_the_lease() {
        let mut election = Election::default();
        let without = candidates([false, true, true]);
        election.hear(Some(renewed("a", "1")), at(0), at(10));
        assert_eq!(election.promise(at(10)), None, "its age is unknown");
        election.hear(Some(renewed("a", "1")), at(5000), at(5009));
        assert_eq!(election.next(&without, at(5009)), ElectionAction::Wait);
        assert_eq!(election.next(&without, at(5010)), ElectionAction::Acquire(1));
        election.hear(Some(renewed("a", "2")), at(5600), at(5610));
        assert_eq!(election.next(&without, at(5610)), ElectionAction::Wait);
        // It was renewed after the question before.
        assert_eq!(election.promise(at(5610)).unwrap().until, at(9000));
    }

    #[test]
    fn a_holder_that_is_to_hand_over_is_not_renewed_and_comes_last() {
        let mut election = Election::default();
        let mut moving = left("b", 1000);
        moving.is_moving = true;
        election.hear(Some(moving), at(0), at(1));
        assert_eq!(election.next(&candidates(ALL), at(1)), ElectionAction::Wait);
        assert!(election.promise(at(1)).is_some(), "what was promised holds");
        // The registry may end the lease a moment before this proxy expects it.
        election.hear(None, at(999), at(1000));
        assert_eq!(election.next(&candidates(ALL), at(1000)), ElectionAction::Wait);
        election.hear(None, at(1100), at(1101));
        assert_eq!(
            election.next(&candidates(ALL), at(1101)),
            ElectionAction::Acquire(2)
        );
        let alone = candidates([false, true, false]);
        assert_eq!(election.next(&alone, at(1101)), ElectionAction::Wait);
        assert_eq!(election.next(&alone, at(3501)), ElectionAction::Acquire(1));
    }

    #[test]
    fn no_more_than_a_lease_is_promised_whatever_the_registry_says() {
        let mut election = Election::default();
        election.hear(Some(left("a", 3_600_000)), at(0), at(1));
        assert_eq!(election.promise(at(1)).unwrap().until, at(4000));
    }

    #[test]
    fn an_epoch_that_is_over_is_raised_and_never_promised() {
        let numbered = |holder, kind, term| ElectedLease {
            epoch: Epoch::new(kind, term),
            ..left(holder, 5000)
        };
        for (lease, from) in [
            (numbered("a", EpochKind::EtcdKey, 6), 1001),
            (numbered("a", EpochKind::RedisLease, 7), 1001),
            (numbered("b", EpochKind::EtcdKey, 7), 6001),
        ] {
            let mut election = Election::default();
            election.granted(left("a", 5000), at(0), at(1));
            election.hear(Some(lease.clone()), at(1000), at(1001));
            assert_eq!(election.promise(at(1001)), None);
            assert_eq!(election.next(&candidates(ALL), at(9000)), ElectionAction::Wait);
            assert_eq!(election.to_raise(at(from - 1)), None);
            assert_eq!(election.to_raise(at(from)), Some(&lease));
        }
    }

    #[test]
    fn only_epochs_of_leases_are_learned() {
        let mut election = Election::default();
        election.learn([Epoch::new(EpochKind::Application, 90)]);
        election.hear(Some(left("a", 5000)), at(0), at(1));
        assert!(election.promise(at(1)).is_some());
        election.learn([Epoch::new(EpochKind::FleetLease, 90)]);
        election.hear(Some(left("a", 5000)), at(2), at(3));
        assert_eq!(election.promise(at(3)), None);
    }

    #[test]
    fn questions_are_frequent_when_a_lease_ends() {
        let lasts = Duration::from_secs(8);
        let mut election = Election::default();
        assert_eq!(election.next_question(lasts, at(0)), at(200));
        election.granted(
            ElectedLease {
                lasts,
                ..left("a", 8000)
            },
            at(0),
            at(0),
        );
        assert_eq!(election.next_question(lasts, at(0)), at(1000));
        assert_eq!(election.next_question(lasts, at(7500)), at(8000));
        assert_eq!(election.next_question(lasts, at(8000)), at(8200));
    }
}
