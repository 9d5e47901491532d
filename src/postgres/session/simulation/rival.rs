//! A pool of one connection, and other clients that take it whenever the session gives it.

use std::task::Waker;
use std::time::Duration;

use super::conversation::{Conversation, Style};
use super::database::World;
use super::server::Server;
use super::shell::greeting;
use super::{Breach, CATALOG, Flaw, Prng};
use crate::pool::Affinity;
use crate::{Backend, Conditions, Demand, Grant, Offer, Pool, Role, Session, Step, Wish};

const SESSION: u64 = 0;
const RIVAL: u64 = 1;
/// What a rival leaves. The catalog shows that `sly` runs code, but not what that does.
const LITTER: &[&str] = &[
    "select * from sly",
    "select * from notes",
    "select * from t",
    "select * from t",
    "set app.tenant = 'z'",
    "set timezone = 'Japan'",
    "set role = 'boss'",
    "insert into t values (9)",
];

pub(super) struct Shared(Pool<(Server, Backend)>);

impl Default for Shared {
    fn default() -> Self {
        Self(Pool::new(1))
    }
}

/// One after which nothing is worth waiting for.
pub(super) fn demand() -> Demand {
    Demand {
        idle: Duration::from_secs(60),
        ..Demand::default()
    }
}

impl Shared {
    /// The connection, and whether the session has had it last.
    pub(super) fn take(&mut self) -> (Server, Backend, bool) {
        // The session has lost the one that it had.
        if self.0.free_since().is_none() {
            *self = Self::default();
        }
        self.take_for(SESSION)
    }

    fn take_for(&mut self, session: u64) -> (Server, Backend, bool) {
        match self
            .0
            .ask(Wish::transaction(session, [0; 2]), Duration::ZERO, Waker::noop())
            .unwrap()
        {
            Grant::Own((server, backend)) => (server, backend, true),
            Grant::Shared((server, backend)) => (server, backend, false),
            Grant::Room(_) => (Server::default(), Backend::new(greeting(), false), false),
        }
    }

    pub(super) fn give(&mut self, server: Server, backend: Backend) {
        self.give_for(SESSION, server, backend);
    }

    fn give_for(&mut self, session: u64, mut server: Server, backend: Backend) {
        (server.has_served_client, server.database.served) = (false, None);
        let kind = backend.can_be_shared().then_some(0);
        assert!(
            self.0
                .give(
                    session,
                    (server, backend),
                    (kind, Affinity::default()),
                    Duration::ZERO
                )
                .is_none()
        );
    }

    /// Lets a new client use the connection, who must find nothing in it.
    pub(super) fn interfere(&mut self, rng: &mut Prng, flaw: Option<Flaw>) -> Result<(), Breach> {
        let (mut server, backend, _) = self.take_for(RIVAL);
        let (mut rival, mut conditions) = (Session::pooled(greeting()), Conditions::new(&CATALOG));
        conditions.is_catalog_current = true;
        rival.advance(&conditions);
        rival.borrow(Role::Primary, backend, false);
        let mut talk = Conversation::of(Style::Simple, &["rollback"]);
        for name in ["a", "b", ""].into_iter().take(rng.below(4)) {
            talk.add(Style::Extended, name, rng.pick(LITTER)).wait(b"");
        }
        for (index, turn) in talk.turns.iter().enumerate() {
            rival.client().receive(&turn.bytes);
            while rival.has_input() || rival.offer(Role::Primary, Some(demand())) != Offer::Now {
                if rival.advance(&conditions) == Step::Primary {
                    rival.use_primary();
                }
                let peer = rival.server(Role::Primary).unwrap();
                server.input.extend_from_slice(peer.output());
                peer.sent(peer.output().len());
                while !server.input.is_empty() {
                    server.step(&mut World {
                        flaw,
                        ..World::default()
                    });
                }
                if !server.output.is_empty() {
                    peer.receive(&server.output.split());
                }
            }
            if index == 0 && !server.is_as_new() {
                return Err(Breach::Leak);
            }
        }
        self.give_for(RIVAL, server, rival.lend(Role::Primary).unwrap());
        Ok(())
    }
}
