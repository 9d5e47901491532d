//! The names `route-N` that occur in the store.
//!
//! A route without a name is called by its place, and its keys are stored under that name. After a move they have to be
//! sought under the former one. No index has the names, so the upkeep reads them in batches, the newest first.

use std::collections::BTreeSet;

use super::sql::StoreError;
use super::transactions::TransactionStore;

/// Maximum number of other places at which a key is sought.
pub(super) const MAX_PLACES: usize = 32;
/// The same for a route with a name, which only has keys there from before it got the name.
const MAX_PLACES_OF_NAMED: usize = 9;
/// Distance within which places are tried that may be in use without being known yet.
const NEAR: usize = 4;
/// The same for a route without a name, until all rows have been read.
const FAR: usize = 15;
/// Number of the newest rows that every round reads, because other processes add some.
const NEWEST: i64 = 500;
/// Number of older rows that a round reads, until all have been read.
const OLDER: i64 = 5000;

/// Places that are known to have transactions.
#[derive(Debug, Default)]
pub(super) struct KnownPlaces {
    pub(super) places: BTreeSet<usize>,
    /// ID below which no row has been read.
    read_to: Option<String>,
    is_complete: bool,
}

/// Place in a name of the form `route-N`.
pub fn place_of(route: &str) -> Option<usize> {
    route.strip_prefix("route-")?.parse().ok()
}

impl TransactionStore {
    /// Places under which the route that is now at `place` may have keys.
    pub fn places_for(&self, place: usize, is_named: bool) -> Vec<usize> {
        let (mut places, is_complete) = {
            let known = &self.status.lock().places;
            (Vec::from_iter(known.places.iter().copied()), known.is_complete)
        };
        places.retain(|known| *known != place);
        places.push(place);
        places.sort_by_key(|known| known.abs_diff(place));
        if !is_named || !is_complete {
            let distance = if is_named || is_complete { NEAR } else { FAR };
            for near in place.saturating_sub(distance).max(1)..=place + distance {
                if !places.contains(&near) {
                    places.push(near);
                }
            }
        }
        places.truncate(if is_named { MAX_PLACES_OF_NAMED } else { MAX_PLACES });
        places
    }

    /// Reads the places of the newest transactions, and of some that have not been read yet.
    pub(super) async fn read_places(&self) -> Result<(), StoreError> {
        // The time in an ID begins with a lower digit.
        let top = self.name().unwrap_or_default() + "9";
        let (read_to, is_complete) = {
            let known = &self.status.lock().places;
            (known.read_to.clone(), known.is_complete)
        };
        self.read_places_below(&top, NEWEST).await?;
        if !is_complete {
            let next = self.read_places_below(&read_to.unwrap_or(top), OLDER).await?;
            let known = &mut self.status.lock().places;
            known.is_complete = next.is_none();
            known.read_to = next;
        }
        Ok(())
    }

    /// Returns the lowest ID that was read, unless no row is left.
    async fn read_places_below(&self, id: &str, limit: i64) -> Result<Option<String>, StoreError> {
        const SELECT: &str = "select route, min(id), count(*) from
            (select id, route from bellwether_transactions where id < $1 order by id desc limit $2) as newest
            group by route";
        let rows = self.execute(SELECT, vec![id.into(), limit.into()]).await?;
        let places = rows.iter().filter_map(|row| place_of(row[0].text()));
        self.status.lock().places.places.extend(places);
        let count: i64 = rows.iter().map(|row| row[2].integer()).sum();
        let lowest = rows.iter().map(|row| row[1].text()).min();
        Ok(lowest.filter(|_| count == limit).map(str::to_owned))
    }
}
