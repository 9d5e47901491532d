//! The endpoints of each member. A member is one copy of the data: an endpoint, or a database with all endpoints in front of it.
//!
//! Invariant: a database keeps its ID while its endpoints come and go, so a change among them is no change of the group.

use std::collections::BTreeSet;

use bellwether_consistency::group::Member;

use super::database::Location;
use super::shared::member;

/// Members and their endpoints, all by ID.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fronts {
    pub(super) ids: Box<[u64]>,
    /// Endpoints in the order of the cluster; then those that have just left it, which a request may still know.
    pub(super) endpoints: Box<[(u64, Member)]>,
    /// Places in `endpoints`, by member.
    pub(super) places: Box<[Vec<usize>]>,
}

impl Fronts {
    /// Each endpoint is a member.
    pub(super) fn of_endpoints(ids: &[u64]) -> Self {
        Self::new(ids.to_vec(), ids.iter().map(|id| (*id, *id)))
    }

    fn new(ids: Vec<u64>, owners: impl Iterator<Item = (u64, u64)>) -> Self {
        let mut places = vec![Vec::new(); ids.len()];
        let mut endpoints = Vec::new();
        for (endpoint, owner) in owners {
            if let Some(index) = ids.iter().position(|id| *id == owner) {
                places[index].push(endpoints.len());
                endpoints.push((endpoint, member(index)));
            }
        }
        Self {
            ids: ids.into(),
            endpoints: endpoints.into(),
            places: places.into(),
        }
    }

    /// The member of an endpoint, looked for first where it is in a list that has not changed.
    pub(super) fn member(&self, index: usize, endpoint: u64) -> Option<Member> {
        let is_it = |(id, _): &&(u64, Member)| *id == endpoint;
        let usual = self.endpoints.get(index).filter(is_it);
        Some(usual.or_else(|| self.endpoints.iter().find(is_it))?.1)
    }

    pub(super) fn with_id(&self, id: u64) -> Option<Member> {
        self.ids.iter().position(|known| *known == id).map(member)
    }
}

/// The addresses of databases, and the member that each belongs to.
#[derive(Debug, Default)]
pub(super) struct Databases {
    all: Vec<Database>,
    /// Endpoints with the index of their database, in the order of the cluster.
    listed: Vec<(u64, usize)>,
    /// Endpoints of the list before, with their members.
    left: Vec<(u64, u64)>,
    made_ids: u64,
}

#[derive(Debug)]
struct Database {
    location: Location,
    member: Option<u64>,
}

impl Databases {
    /// Takes a new list of endpoints. A database under a new name continues the member of its endpoint, as an endpoint does.
    pub(super) fn list(&mut self, endpoints: Vec<(u64, Location)>, before: &Fronts) {
        let known = std::mem::take(&mut self.all);
        let earlier = std::mem::take(&mut self.listed);
        for (endpoint, location) in endpoints {
            let index = self.index(&location).unwrap_or_else(|| {
                let same = known.iter().find(|database| database.location == location);
                let member = same.and_then(|database| database.member);
                self.all.push(Database { location, member });
                self.all.len() - 1
            });
            self.listed.push((endpoint, index));
        }
        for (place, (endpoint, index)) in self.listed.clone().into_iter().enumerate() {
            if self.all[index].member.is_none() {
                let own = before
                    .member(place, endpoint)
                    .map(|member| before.ids[member.index()]);
                let is_free = |id: &u64| self.all.iter().all(|database| database.member != Some(*id));
                let id = Some(own.unwrap_or(endpoint)).filter(is_free);
                self.all[index].member = Some(id.unwrap_or_else(|| self.make_id()));
            }
        }
        if earlier != self.listed {
            let present: BTreeSet<u64> = self.listed.iter().map(|(endpoint, _)| *endpoint).collect();
            let gone = earlier.iter().filter(|(endpoint, _)| !present.contains(endpoint));
            self.left = gone
                .filter_map(|(endpoint, index)| Some((*endpoint, known[*index].member?)))
                .collect();
        }
    }

    /// Makes an address a further one of a member; without one, a member of its own.
    pub(super) fn assign(&mut self, location: &Location, member: Option<u64>) {
        if let Some(index) = self.index(location) {
            self.all[index].member = Some(member.unwrap_or_else(|| self.make_id()));
        }
    }

    /// Members that stay keep their order, because requests under way know them by it.
    pub(super) fn fronts(&self, before: &Fronts) -> Fronts {
        let mut seen = BTreeSet::new();
        let members = self.all.iter().filter_map(|database| database.member);
        let mut ids: Vec<u64> = members.filter(|id| seen.insert(*id)).collect();
        ids.sort_by_key(|id| before.with_id(*id).map_or(usize::MAX, Member::index));
        let listed =
            (self.listed.iter()).filter_map(|(endpoint, index)| Some((*endpoint, self.all[*index].member?)));
        Fronts::new(ids, listed.chain(self.left.iter().copied()))
    }

    fn index(&self, location: &Location) -> Option<usize> {
        self.all
            .iter()
            .position(|database| database.location == *location)
    }

    /// IDs of endpoints count up from one.
    const fn make_id(&mut self) -> u64 {
        self.made_ids += 1;
        u64::MAX - self.made_ids
    }
}
