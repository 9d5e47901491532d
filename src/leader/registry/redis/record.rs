//! The three keys of a lease in Redis, and the lease that they stand for.
//!
//! Redis ends keys by its wall clock, which can be set. So each write leaves a stamp in `KEY:move` that never expires, and proxies
//! time the lease from the change of that stamp. The expiring `KEY` is for those who only follow it. The stamp repeats holder and
//! epoch, so any one key may be evicted. An operator's move replaces it by the bare epoch.

use std::sync::Arc;
use std::time::Duration;

use bellwether_consistency::group::election::{ElectedLease, LeaseTerm};
use bellwether_consistency::group::{Epoch, EpochKind};

/// Values as they were read; empty for a missing key.
#[derive(Debug, Default)]
pub(super) struct LeaseRecord {
    pub(super) holder: String,
    pub(super) fence: String,
    pub(super) mark: String,
}

/// Trace of a write: `EPOCH SERIAL MILLISECONDS HOLDER`.
struct Stamp<'a> {
    epoch: u64,
    serial: u64,
    lasts: Duration,
    holder: &'a str,
}

impl LeaseRecord {
    fn stamp(&self) -> Option<Stamp<'_>> {
        let mut parts = self.mark.splitn(4, ' ');
        Some(Stamp {
            epoch: parts.next()?.parse().ok()?,
            serial: parts.next()?.parse().ok()?,
            lasts: Duration::from_millis(parts.next()?.parse().ok()?),
            holder: parts.next()?,
        })
    }

    /// Highest epoch in any of the keys.
    pub(super) fn epoch(&self) -> u64 {
        let marked = self
            .stamp()
            .map(|stamp| stamp.epoch)
            .or_else(|| self.mark.parse().ok());
        marked.max(self.fence.parse().ok()).unwrap_or(0)
    }

    /// Record after a write.
    pub(super) fn next(&self, holder: &str, epoch: u64, lasts: Duration) -> Self {
        let serial = self.stamp().map_or(0, |stamp| stamp.serial.wrapping_add(1));
        Self {
            holder: holder.to_owned(),
            fence: epoch.to_string(),
            mark: format!("{epoch} {serial} {} {holder}", lasts.as_millis()),
        }
    }

    /// Lease of this record. What it lacks is taken from the `last` lease if that is the same, or else it `lasts` as configured.
    pub(super) fn lease(&self, last: Option<&ElectedLease>, lasts: Duration) -> Option<ElectedLease> {
        let epoch = self.epoch();
        let stamp = self.stamp().filter(|stamp| stamp.epoch == epoch);
        let last = last.filter(|last| last.epoch.term == epoch);
        let is_moving = self.mark.parse() == Ok(epoch);
        let holder: Arc<str> = match &stamp {
            Some(stamp) => stamp.holder.into(),
            None if !self.holder.is_empty() => self.holder.as_str().into(),
            None if is_moving => last.map_or_else(Arc::default, |last| Arc::clone(&last.holder)),
            None => return None,
        };
        let is_marked = stamp.is_some() || is_moving;
        Some(ElectedLease {
            holder,
            epoch: Epoch::new(EpochKind::RedisLease, epoch),
            lasts: stamp.map_or_else(|| last.map_or(lasts, |last| last.lasts), |stamp| stamp.lasts),
            term: LeaseTerm::Renewed(if is_marked { self.mark.as_str() } else { "" }.into()),
            is_moving,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_outlasts_any_one_key() {
        for (holder, fence, mark, expected) in [
            ("a b", "7", "7 3 5000 a b", Some(("a b", 7, 5, false))),
            ("", "7", "7 3 5000 a", Some(("a", 7, 5, false))),
            ("a", "", "7 3 5000 a", Some(("a", 7, 5, false))),
            ("a", "7", "", Some(("a", 7, 2, false))),
            ("a", "7", "7", Some(("a", 7, 2, true))),
            ("", "7", "7", Some(("", 7, 2, true))),
            // A writer that leaves no stamp has elected another one.
            ("b", "8", "7 3 5000 a", Some(("b", 8, 2, false))),
            ("", "8", "7 3 5000 a", None),
            ("", "", "", None),
        ] {
            let record = LeaseRecord {
                holder: holder.to_owned(),
                fence: fence.to_owned(),
                mark: mark.to_owned(),
            };
            let lease = record.lease(None, Duration::from_secs(2));
            let found = lease.as_ref().map(|lease| {
                (
                    &*lease.holder,
                    lease.epoch.term,
                    lease.lasts.as_secs(),
                    lease.is_moving,
                )
            });
            assert_eq!(found, expected, "{record:?}");
        }
    }
}
