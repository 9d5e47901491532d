//! Zone: near endpoints get the requests for as long as they do no worse than far ones.
//!
//! Invariant: the preference can only keep a request at a near endpoint. Whenever it does not, the cluster's policy chooses among all
//! endpoints exactly as it would without zones. A wrong doubt therefore costs some traffic between zones, but never a request.
//!
//! The policy first picks a near endpoint, which keeps the request unless one of these holds:
//!
//! * the near endpoints together do worse than the far ones ([`ZoneComparison`]);
//! * this endpoint has not answered its latest request in the time that far ones need, or has requests that hang;
//! * it has as many unfinished requests as it has shown to serve in time ([`Load::has_room`](super::Load::has_room)). Response times show
//!   a queue only when it is already long, and a far endpoint having fewer requests in flight shows nothing, because it gets
//!   hardly any;
//! * it is in slow start, or its weight is lower than those elsewhere;
//! * the request is one of the few [`SAMPLED`] ones, without which nothing would be known about far endpoints.

use super::{Members, tier::Tier, zone_comparison::ZoneComparison};
use crate::{moment::Moment, rng::Prng};

/// Where an endpoint is, as seen from this proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Distance {
    /// In the proxy's own zone, or meant for this proxy by a topology hint.
    Near,
    /// Anywhere else, or in an unknown place.
    Far,
}

/// The preference for the near members of one priority.
#[derive(Debug, Clone, Copy)]
pub(super) struct NearPreference {
    /// Share of the requests to which it applies. It is below 1 where the near members have low weights, or a canary that is alone in
    /// its zone would get all requests from there.
    share: f32,
}

impl NearPreference {
    pub(super) fn new(near: &Tier, all: &Tier) -> Self {
        Self {
            share: (near.mean_weight() / all.mean_weight()).min(1.0),
        }
    }

    /// True if a near member should be picked for this request.
    pub(super) fn applies(
        self,
        comparison: &ZoneComparison,
        members: &impl Members,
        now: Moment,
        rng: &mut Prng,
    ) -> bool {
        // A connection would stay at a far endpoint for hours, and shows nothing but the time to connect.
        let sampled = if members.is_lasting() { 0.0 } else { SAMPLED };
        comparison.doubt(now).is_none() && rng.chance(f64::from(self.share * (1.0 - sampled)))
    }
}

/// True if the near member that was picked keeps the request.
pub(super) fn keeps(index: usize, comparison: &ZoneComparison, members: &impl Members, now: Moment) -> bool {
    let load = members.load(index);
    // An application opens its whole pool of connections at once, which is no load.
    let has_room = members.is_lasting() || load.has_room();
    let responds = load.unanswered_for(now) <= comparison.late_after() && load.hanging() == 0;
    has_room && responds && members.slow_start(index, now) >= 1.0
}

/// Share of the requests that are balanced over all zones, although the near endpoints do well.
const SAMPLED: f32 = 0.02;
