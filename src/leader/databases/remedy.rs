//! Advice about a server that may have been the primary. Simply starting or stopping it can lose data.

use bellwether_consistency::group::succession::{Exclusion, Standing};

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
    pub(super) const fn remedy(self, standing: Standing, engine: Engine) -> Option<&'static str> {
        Some(match (self, standing, engine) {
            (Self::Settled, Standing::Replaced | Standing::Excluded(Exclusion::Replaced), _) => {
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

/// What is wrong with a writable server that gets no traffic, and what to do about it.
pub(super) fn for_excluded(why: Exclusion, has_leader: bool) -> (&'static str, &'static str) {
    let what = match why {
        Exclusion::Started => {
            "accepts writes, but is not the leader: nobody has promoted it, so it may be a new server, a restored copy or a \
             former primary"
        }
        Exclusion::Promoted => {
            "accepts writes, but is not the leader: it was promoted while the leader was still accepting writes"
        }
        Exclusion::Replaced => {
            "is a former primary that still accepts writes: another server has replaced it"
        }
        Exclusion::OtherLock => {
            "accepts writes, but is not the leader: it holds the lock of a second Patroni cluster, such as a promoted standby cluster"
        }
    };
    let remedy = match (has_leader, why) {
        (true, Exclusion::OtherLock) => {
            "Make that cluster a standby cluster of the leader's, or remove its members from the endpoints. To move the writes there \
             instead, stop the leader's whole cluster, and run `bellwether leader CLUSTER accept-epoch`."
        }
        (true, Exclusion::Replaced) => {
            "Stop this server or make it read-only, save any writes that only it has, and rebuild it as a replica. It gets no \
             traffic until then."
        }
        (true, Exclusion::Promoted) => {
            "After a drill, leave the leader running, and remove this server or rebuild it as a replica. If you meant to fail \
             over, stop the leader, even if it is already read-only. This server then takes over, unless it lacks writes of the leader."
        }
        (true, _) => {
            "Leave the leader running. When you have saved anything that only this server has, make it a replica of the leader, \
             and store that in its configuration (with Redis, run `CONFIG REWRITE`). It gets no traffic until then."
        }
        (false, _) => {
            "This server may lack writes of the last leader, so bring that leader back, or promote one of its replicas. Only if \
             neither is possible, run `bellwether leader CLUSTER accept-epoch` to give up those writes."
        }
    };
    (what, remedy)
}
