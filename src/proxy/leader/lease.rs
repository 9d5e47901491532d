//! Leader leases: connections that last only while their leader leads.
//!
//! A connection to the leader of a cluster stays open after a failover, and its writes then reach a former leader; its
//! bytes do not show that. So such a connection holds a lease of its leader, and ends with it when another
//! member leads, or this one says that it does not. While nobody knows, the lease is in doubt and no bytes move. That begins by
//! itself when the claim to lead expires without a renewal, as in a process that was stopped during an election.
//!
//! Invariant: at most one lease of a cluster is valid at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};

use bellwether_consistency::group::{GroupPhase, Leader, Role};
use bellwether_core::Moment;

use bellwether_cluster::group::{Group, GroupSnapshot};
use bellwether_wire::{Drain, DrainMember};

/// Leases of all clusters, as one worker knows them.
#[derive(Debug, Default)]
pub struct LeaderLeases {
    valid: RefCell<BTreeMap<Arc<str>, LeaderLease>>,
    /// Clusters whose changes of leader are followed.
    followed: RefCell<BTreeMap<Arc<str>, Weak<Group>>>,
}

/// A leader, and the time until which its claim to lead holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderClaim {
    /// [ID](GroupSnapshot::id) of the member: its place among the members may change while it leads.
    pub(crate) endpoint: u64,
    /// End of the claim, unless it is renewed.
    pub(crate) until: Moment,
}

#[derive(Debug)]
struct LeaderLease {
    endpoint: u64,
    term: Rc<Term>,
    ended: Rc<Drain>,
}

#[derive(Debug, Default)]
struct Term {
    until: Cell<Moment>,
    /// End of the leader's own last report, if it is silent and leads only because no other member could.
    silent_from: Cell<Option<Moment>>,
    /// Tasks that wait for news, and the number of times that they have been woken.
    waiting: RefCell<Vec<Waker>>,
    wakes: Cell<u64>,
    /// Another member claims to lead too.
    is_disputed: Cell<bool>,
}

/// A connection's share in a lease.
#[derive(Debug)]
pub(crate) struct LeaseGuard {
    term: Rc<Term>,
    ended: DrainMember,
    /// [`Term::wakes`] when this task began to wait.
    waits_since: Cell<Option<u64>>,
}

/// State of a lease at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseState {
    Valid,
    /// The leader is silent, but no other member could lead.
    Unconfirmed,
    /// Another member may lead.
    InDoubt,
    Revoked,
}

impl LeaderClaim {
    /// The claim of a leader; none if its endpoint has left the cluster.
    pub(crate) fn of(leader: &Leader, snapshot: &GroupSnapshot) -> Option<Self> {
        Some(Self {
            endpoint: snapshot.id(leader.member)?,
            until: leader.usable_until,
        })
    }

    /// The claim under which connections may stay open.
    pub(crate) fn for_open(snapshot: &GroupSnapshot) -> Option<Self> {
        let leader = match snapshot.view.phase {
            // A leader that cannot be reached anew may still serve its open connections. In a conflict their `mode` decides.
            GroupPhase::LeaderUnreachable | GroupPhase::Conflict => snapshot.view.incumbent,
            GroupPhase::Steady | GroupPhase::NoLeader | GroupPhase::Fenced | GroupPhase::Isolated => {
                snapshot.view.leader
            }
        };
        Self::of(&leader?, snapshot)
    }
}

impl LeaderLeases {
    /// Ends the leases of a cluster from now on as soon as another member leads. Further calls have no effect.
    pub(crate) fn follow(self: &Rc<Self>, cluster: &Arc<str>, group: &Arc<Group>) {
        // A cluster that was removed and added again has a new group.
        let mut followed = self.followed.borrow_mut();
        if followed
            .get(cluster)
            .is_some_and(|known| known.as_ptr() == Arc::as_ptr(group))
        {
            return;
        }
        followed.insert(Arc::clone(cluster), Arc::downgrade(group));
        let (leases, cluster) = (Rc::downgrade(self), Arc::clone(cluster));
        let (group, mut news) = (Arc::downgrade(group), group.subscribe());
        tokio::task::spawn_local(async move {
            // Ends with the worker or the group.
            while let (Some(leases), Some(group)) = (leases.upgrade(), group.upgrade()) {
                leases.hear(&cluster, &group.snapshot());
                drop((leases, group));
                if news.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    fn hear(&self, cluster: &Arc<str>, snapshot: &GroupSnapshot) {
        let (view, claim) = (&snapshot.view, LeaderClaim::for_open(snapshot));
        let last = view.incumbent.map(|leader| leader.member);
        let may_still_lead = matches!(view.phase, GroupPhase::NoLeader | GroupPhase::Isolated)
            && last
                .and_then(|last| view.member(last))
                .is_some_and(|known| matches!(known.role, Role::Leader | Role::Unknown))
            && last.and_then(|last| snapshot.id(last))
                == self.valid.borrow().get(cluster).map(|lease| lease.endpoint);
        if !may_still_lead {
            self.set_leader(cluster, claim);
        }
        if let Some(LeaderLease { term, .. }) = self.valid.borrow().get(cluster) {
            term.until.set(claim.map_or(Moment::ZERO, |claim| claim.until));
            let silent = last.filter(|_| view.phase == GroupPhase::LeaderUnreachable);
            term.silent_from
                .set(silent.map(|leader| snapshot.silent_from(leader)));
            term.is_disputed.set(view.phase == GroupPhase::Conflict);
            term.wakes.set(term.wakes.get() + 1);
            term.waiting.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Sets the leader of a cluster; none while there is no leader. The same leader with a later end renews the lease.
    pub(crate) fn set_leader(&self, cluster: &Arc<str>, claim: Option<LeaderClaim>) {
        match claim {
            Some(claim) => {
                self.begin(cluster, claim);
            }
            None => {
                if let Some(lease) = self.valid.borrow_mut().remove(cluster) {
                    lease.ended.begin();
                }
            }
        }
    }

    /// Takes a share in the lease of this leader, and ends that of another one. To be called with a claim that has just been
    /// read, before anything is sent.
    pub(crate) fn join(&self, cluster: &Arc<str>, claim: LeaderClaim) -> LeaseGuard {
        let (term, ended) = self.begin(cluster, claim);
        LeaseGuard {
            term,
            ended: ended.join(),
            waits_since: Cell::new(None),
        }
    }

    fn begin(&self, cluster: &Arc<str>, claim: LeaderClaim) -> (Rc<Term>, Rc<Drain>) {
        let mut valid = self.valid.borrow_mut();
        // For its connections a leader that was elected again has not stopped leading.
        if let Some(lease) = valid
            .get(cluster)
            .filter(|lease| lease.endpoint == claim.endpoint)
        {
            lease.term.until.set(claim.until.max(lease.term.until.get()));
            return (Rc::clone(&lease.term), Rc::clone(&lease.ended));
        }
        let lease = LeaderLease {
            endpoint: claim.endpoint,
            term: Rc::new(Term {
                until: Cell::new(claim.until),
                ..Term::default()
            }),
            ended: Rc::default(),
        };
        let parts = (Rc::clone(&lease.term), Rc::clone(&lease.ended));
        if let Some(before) = valid.insert(Arc::clone(cluster), lease) {
            before.ended.begin();
        }
        parts
    }
}

impl LeaseGuard {
    /// State at `now`. The task is woken when the lease is revoked, and by any news while it is not valid.
    pub(crate) fn poll_state(&self, now: Moment, cx: &Context<'_>) -> LeaseState {
        let term = &self.term;
        let state = match term.silent_from.get() {
            _ if self.ended.poll_draining(cx) => return LeaseState::Revoked,
            _ if now >= term.until.get() => LeaseState::InDoubt,
            Some(from) if now >= from => LeaseState::Unconfirmed,
            _ => return LeaseState::Valid,
        };
        if self.waits_since.replace(Some(term.wakes.get())) != Some(term.wakes.get()) {
            term.waiting.borrow_mut().push(cx.waker().clone());
        }
        state
    }

    /// True while another member claims to lead too.
    pub(crate) fn is_disputed(&self) -> bool {
        self.term.is_disputed.get()
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Wake, Waker};
    use std::time::Duration;

    use super::*;

    struct Count(std::sync::atomic::AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        }
    }

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn claim(endpoint: u64, until: u64) -> LeaderClaim {
        LeaderClaim {
            endpoint,
            until: at(until),
        }
    }

    fn has_ended(held: &LeaseGuard, now: u64) -> bool {
        let state = held.poll_state(at(now), &Context::from_waker(Waker::noop()));
        matches!(state, LeaseState::Revoked | LeaseState::InDoubt)
    }

    #[test]
    fn connections_end_when_another_one_leads_and_are_woken_for_it() {
        let (leases, cluster) = (LeaderLeases::default(), Arc::<str>::from("db"));
        let held = leases.join(&cluster, claim(1, 10));
        let of_another_cluster = leases.join(&"other".into(), claim(1, 10));
        let count = Arc::new(Count(0.into()));
        let waker = Waker::from(Arc::clone(&count));
        assert!(matches!(
            held.poll_state(at(1), &Context::from_waker(&waker)),
            LeaseState::Valid
        ));
        leases.set_leader(&cluster, Some(claim(2, 10)));
        assert_eq!(count.0.load(std::sync::atomic::Ordering::SeqCst), 1);
        assert!(has_ended(&held, 1));
        assert!(!has_ended(&of_another_cluster, 1));
        assert!(!has_ended(&leases.join(&cluster, claim(2, 10)), 1));
    }

    #[test]
    fn connections_end_when_nobody_leads() {
        let (leases, cluster) = (LeaderLeases::default(), Arc::<str>::from("db"));
        let held = leases.join(&cluster, claim(1, 10));
        leases.set_leader(&cluster, None);
        assert!(has_ended(&held, 1));
        // And the same one may come back, which is another lease.
        let again = leases.join(&cluster, claim(1, 10));
        assert!(has_ended(&held, 1) && !has_ended(&again, 1));
    }

    #[test]
    fn a_claim_that_is_not_renewed_runs_out() {
        let (leases, cluster) = (LeaderLeases::default(), Arc::<str>::from("db"));
        let held = leases.join(&cluster, claim(1, 10));
        assert!(!has_ended(&held, 9) && has_ended(&held, 10));
        leases.set_leader(&cluster, Some(claim(1, 20)));
        assert!(!has_ended(&held, 19) && has_ended(&held, 20));
        // An older claim does not shorten the lease.
        leases.set_leader(&cluster, Some(claim(1, 15)));
        assert!(!has_ended(&held, 19));
    }

    #[test]
    fn whoever_connects_to_a_new_leader_ends_the_lease_of_the_old_one() {
        let (leases, cluster) = (LeaderLeases::default(), Arc::<str>::from("db"));
        let old = leases.join(&cluster, claim(1, 10));
        let new = leases.join(&cluster, claim(2, 10));
        assert!(has_ended(&old, 1) && !has_ended(&new, 1));
    }
}
