//! Advice about a server that is down and may have been the primary. Simply starting it can lose data or cause a split brain.

use super::past::Term;
use bellwether_cluster::group::database::Engine;

/// How another server would take over from this one.
#[derive(Clone, Copy)]
pub(super) enum Succession {
    /// Another server is the present or last leader.
    Settled,
    /// Patroni, Sentinel or a registry decides.
    Managed,
    /// The proxy knows of nothing that would promote a replica.
    Manual,
    /// No replica is running.
    Impossible,
}

impl Succession {
    pub(super) const fn remedy(self, term: Term, engine: Engine) -> Option<&'static str> {
        Some(match (self, term, engine) {
            (Self::Settled, Term::Replaced, _) => {
                "Another server has replaced this primary. Keep it stopped until you have rebuilt it as a replica, \
                 because it would otherwise accept writes too."
            }
            (Self::Settled, ..) => {
                "Another server is the primary, so start this one only as a replica. If it was a primary before, first \
                 check whether it has writes that the other lacks."
            }
            (Self::Managed, ..) => {
                "Wait for your failover manager to promote a replica, and look at its log if it does not. Do not start or promote a \
                 database by hand while it is running."
            }
            (Self::Manual, _, Engine::Postgres | Engine::Mysql) => {
                "Unless a failover is already under way, either bring the last primary back, or keep it stopped and promote the \
                 replica that has the most data. Do not do both, because that gives you two primaries."
            }
            (Self::Manual, ..) => {
                "Unless a failover is already under way, keep the last primary stopped, and promote the replica that has the most \
                 data with `REPLICAOF NO ONE`. A restarted primary has only what it had saved, and its replicas would discard the rest."
            }
            (Self::Impossible, ..) => return None,
        })
    }
}
