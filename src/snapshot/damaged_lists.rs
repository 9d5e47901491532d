//! Requests of a client that a damaged file in `match.client_ip` has lost.
//!
//! Nobody knows whether the file is still meant to list that client, nor whether its route grants a privilege or imposes a
//! restriction. So the request is routed twice: with the file as it is, and with the addresses that it had. It takes the first of
//! these routes, because a privilege may have been revoked, and must pass the restrictions of both.
//!
//! Invariant: damage neither frees a client from a restriction, nor keeps a privilege alive.

use std::net::IpAddr;
use std::sync::Arc;

use super::resolve::{ResolvedPath, refuses};
use super::spellings::adds_to;
use super::{Listener, OtherSpelling, Route, Snapshot};
use bellwether_route::RequestView;
use bellwether_route::addresses::{AddressUse, Addresses};

/// The route of a request, and the further routes that cover it.
pub(super) type Resolution = (ResolvedPath, Option<OtherSpelling>);

impl Listener {
    /// Asks a question about a client's routes. If a file has lost the client, also returns the answer from before the damage.
    #[inline]
    pub(super) fn now_and_before<T>(&self, client: IpAddr, ask: impl Fn(&Self) -> T) -> (T, Option<T>) {
        // The file can be damaged or repaired while the question is being answered.
        let was_lost = self.table.has_lost(client);
        let now = ask(self);
        let is_lost = was_lost || self.table.has_lost(client);
        (now, is_lost.then(|| ask(self.with_lost_clients())))
    }

    /// The copy of this listener whose routes still match the clients that their files have lost.
    #[cold]
    fn with_lost_clients(&self) -> &Self {
        self.before_damage.get_or_init(|| {
            let all = (0..self.table.len()).filter_map(|index| self.table.settings(index));
            let mut conditions: Vec<_> = all.cloned().collect();
            for entry in conditions.iter_mut().flat_map(|route| &mut route.client_ip) {
                if let Addresses::File(file) = entry
                    && file.used == AddressUse::Admits
                {
                    file.used = AddressUse::Blocks;
                }
            }
            Arc::new(self.with_routes(conditions, self.routes.clone()))
        })
    }

    /// Adds the restrictions that a request had before the damage to those that it has now.
    pub(super) fn with_former_restrictions(
        &self,
        snapshot: &Snapshot,
        view: &RequestView<'_>,
        (mut resolved, spelling): Resolution,
        (before, former_spelling): Resolution,
    ) -> Resolution {
        let own = self.route_at(snapshot, resolved.index);
        let Some(former) = self.route_at(snapshot, before.index) else {
            return (resolved, spelling);
        };
        if own.map_or(!self.passes_unrouted(), refuses) {
            return (resolved, spelling);
        }
        let covering = [&former_spelling, &spelling].into_iter().flatten();
        let mut further: Vec<u32> = covering
            .flat_map(OtherSpelling::further_routes)
            .copied()
            .collect();
        further.extend(before.index.map(|index| self.routes[index]));
        resolved.is_as_sent &= before.is_as_sent;
        resolved.is_denied |= before.is_denied || refuses(former);
        let asks_more = |route: &Route| {
            !own.is_some_and(|own| std::ptr::eq(own, route))
                && (adds_to(route, own) || self.caps_more(route, own))
        };
        further.retain(|index| {
            snapshot
                .routes
                .get(*index as usize)
                .is_some_and(|route| asks_more(route))
        });
        further.sort_unstable();
        further.dedup();
        (resolved, OtherSpelling::with_further(spelling, further, view))
    }
}
