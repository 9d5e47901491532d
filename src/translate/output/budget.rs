//! Limits of the proxy that hold for all routes together, and that no check of a single one can see.
//!
//! If the routes of a Gateway pass one, the largest are refused: those are the cause, and age would let one tenant who grows
//! push out the others.

use std::collections::HashSet;
use std::ops::AddAssign;

use super::endpoints::Clusters;
use crate::route::share::Share;
use crate::status::Fault;

/// Each is well below the proxy's own; see docs/limits.md.
const LIMIT: Cost = Cost {
    text: 24 << 20,
    path_regexes: 12 << 20,
    regexes: 256 << 20,
};

/// In bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) text: usize,
    pub(crate) path_regexes: usize,
    pub(crate) regexes: usize,
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.text += other.text;
        self.path_regexes += other.path_regexes;
        self.regexes += other.regexes;
    }
}

impl Cost {
    /// The greatest share of a limit, in 2^-20.
    fn load(self) -> usize {
        let part = |used: usize, limit: usize| used.div_ceil(limit >> 20);
        (part(self.text, LIMIT.text))
            .max(part(self.path_regexes, LIMIT.path_regexes))
            .max(part(self.regexes, LIMIT.regexes))
    }

    fn fits(self) -> bool {
        self.load() <= 1 << 20
    }
}

pub(crate) fn fault() -> Fault {
    Fault::unsupported(
        "the routes of the Gateway need more text or regexes than its proxy takes, and this is among the largest",
    )
}

/// Indexes of the shares that must be left out.
pub(crate) fn too_large(shares: &[&Share], clusters: &mut Clusters<'_>) -> Vec<usize> {
    let mut total = Cost::default();
    let mut counted = Counted::default();
    for share in shares {
        total += counted.cost(share, clusters);
    }
    if total.fits() {
        return Vec::new();
    }
    let alone = |(index, share): (usize, &&Share)| (Counted::default().cost(share, clusters).load(), index);
    let mut by_size: Vec<(usize, usize)> = shares.iter().enumerate().map(alone).collect();
    by_size.sort_unstable();
    let mut total = Cost::default();
    let mut counted = Counted::default();
    by_size.retain(|(_, index)| {
        total += counted.cost(shares[*index], clusters);
        !total.fits()
    });
    by_size.into_iter().map(|(_, index)| index).collect()
}

/// What several routes share is written once.
#[derive(Default)]
struct Counted<'a> {
    clusters: HashSet<u128>,
    policies: HashSet<&'a str>,
}

impl<'a> Counted<'a> {
    fn cost(&mut self, share: &'a Share, clusters: &mut Clusters<'_>) -> Cost {
        let mut cost = share.cost;
        for cluster in &share.needs.clusters {
            if self.clusters.insert(cluster.fingerprint) {
                cost.text += clusters.line(cluster).len();
            }
        }
        for (name, text) in &share.needs.policies {
            if self.policies.insert(name) {
                cost.text += text.len();
            }
        }
        cost
    }
}
