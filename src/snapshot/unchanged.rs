//! Comparison of a newly compiled route or cluster with the running one, so that a reload can keep the running one.
//!
//! The results of compilation are compared, and not its inputs. So a change is seen wherever it came from: defaults, a
//! policy, another section, or the content of a file. Settings must be equal; state, metrics and TLS contexts must be the
//! same objects. Parts that every compilation creates anew (leaders, transactions, logins) always count as changed.
//!
//! Invariant: every comparison names all fields of its type, so a new field does not compile until it is added here.

use std::sync::Arc;

use super::allow::AccessRule;
use super::{Action, Breakers, ClusterId, Guards, RateLimit, SharedLimits, Target};
use bellwether_cluster::Endpoint;
use bellwether_cluster::active_breaker::ActiveBreaker;

/// A compiled value that can be compared with that of an earlier compilation.
pub(crate) trait Unchanged {
    /// True only if `before` can be used in place of this value.
    fn is_unchanged(&self, before: &Self) -> bool;
}

/// Implements [`Unchanged`] for a struct: the first fields are compared with `==`, the others with the trait.
macro_rules! compare {
    ($type:ty { equal: $($equal:ident),*; unchanged: $($part:ident),*; }) => {
        impl $crate::unchanged::Unchanged for $type {
            fn is_unchanged(&self, before: &Self) -> bool {
                let Self { $($equal,)* $($part,)* } = self;
                $(*$equal == before.$equal &&)* $($part.is_unchanged(&before.$part))&&*
            }
        }
    };
}
pub(crate) use compare;

compare!(RateLimit {
    equal: name, rate, told, keys, mode, status, max_keys, seed;
    unchanged: buckets, metrics;
});
compare!(SharedLimits {
    equal: keys, others;
    unchanged: store, limits;
});
compare!(Guards {
    equal: ;
    unchanged: writes, reads;
});
compare!(ActiveBreaker {
    equal: name, settings, slow;
    unchanged: breaker, metrics;
});
compare!(Endpoint {
    equal: address, label, host, authority, name, labels, weight, priority, zone, locality;
    unchanged: stats, guards, state, metrics;
});

impl Unchanged for AccessRule {
    fn is_unchanged(&self, before: &Self) -> bool {
        let Self {
            networks,
            peers,
            users: _,
            jwt: _,
            login: _,
        } = self;
        !self.needs_request()
            && !before.needs_request()
            && *networks == before.networks
            && *peers == before.peers
    }
}

impl Unchanged for Arc<[AccessRule]> {
    fn is_unchanged(&self, before: &Self) -> bool {
        Self::ptr_eq(self, before) || (**self).is_unchanged(before)
    }
}

impl Unchanged for Action {
    fn is_unchanged(&self, before: &Self) -> bool {
        match (self, before) {
            (Self::Forward(new), Self::Forward(old)) => new.is_unchanged(old),
            (Self::Redirect(new), Self::Redirect(old)) => new == old,
            (Self::Direct(new), Self::Direct(old)) => new == old,
            _ => false,
        }
    }
}

impl Unchanged for Target {
    fn is_unchanged(&self, before: &Self) -> bool {
        match (self, before) {
            (Self::Cluster(new), Self::Cluster(old)) => new == old,
            (Self::Called, Self::Called) => true,
            (Self::Shares(new), Self::Shares(old)) => new == old,
            (
                Self::Split {
                    split,
                    clusters,
                    keys,
                },
                Self::Split {
                    split: old_split,
                    clusters: old_clusters,
                    keys: old_keys,
                },
            ) => (split, clusters, keys) == (old_split, old_clusters, old_keys),
            _ => false,
        }
    }
}

impl Unchanged for Breakers {
    fn is_unchanged(&self, before: &Self) -> bool {
        match (self, before) {
            (Self::Off, Self::Off) => true,
            (Self::Route(new), Self::Route(old)) => new.is_unchanged(old),
            (Self::Cluster(new), Self::Cluster(old)) => new.is_unchanged(old),
            (Self::Endpoint(new), Self::Endpoint(old))
            | (Self::RouteEndpoint(new), Self::RouteEndpoint(old)) => new == old,
            _ => false,
        }
    }
}

impl Unchanged for (ClusterId, Guards) {
    fn is_unchanged(&self, before: &Self) -> bool {
        self.0 == before.0 && self.1.is_unchanged(&before.1)
    }
}

impl<T> Unchanged for Arc<T> {
    fn is_unchanged(&self, before: &Self) -> bool {
        Self::ptr_eq(self, before)
    }
}

impl<T: Unchanged + ?Sized> Unchanged for Box<T> {
    fn is_unchanged(&self, before: &Self) -> bool {
        T::is_unchanged(self, before)
    }
}

impl<T: Unchanged> Unchanged for Option<T> {
    fn is_unchanged(&self, before: &Self) -> bool {
        self.as_slice().is_unchanged(before.as_slice())
    }
}

impl<T: Unchanged> Unchanged for [T] {
    fn is_unchanged(&self, before: &Self) -> bool {
        self.len() == before.len() && self.iter().zip(before).all(|(new, old)| new.is_unchanged(old))
    }
}
