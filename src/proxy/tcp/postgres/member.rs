//! The primary or the replica of a session, and its connection there.

use std::sync::Arc;

use bellwether_core::Moment;
use bellwether_postgres::Greeting;

use super::Socket;
use super::pool::Place;
use super::server::Login;
use crate::leader::tie::Tie;
use crate::tcp::Connected;
use bellwether_cluster::{Cluster, Endpoint};
use bellwether_telemetry::{Direction, WorkerId};

/// A cluster, the index of one of its endpoints, and the tie to that.
pub(super) type Found = (Arc<Cluster>, usize, Option<Box<Tie>>);

pub(super) struct Server {
    pub(super) cluster: Arc<Cluster>,
    pub(super) index: usize,
    pub(super) tie: Option<Box<Tie>>,
    pub(super) source: Source,
}

pub(super) enum Source {
    Own {
        socket: Socket,
        process: u32,
        connected: Box<Connected>,
    },
    Pool(Place),
}

impl Server {
    pub(super) fn new((cluster, index, tie): Found, source: Source) -> Self {
        Self {
            cluster,
            index,
            tie,
            source,
        }
    }

    /// With a connection that no other session gets.
    pub(super) fn own(Login { socket, greeting, .. }: Login, mut connected: Connected) -> (Self, Greeting) {
        let found = (
            Arc::clone(&connected.cluster),
            connected.index,
            connected.tie.take(),
        );
        (
            Self::new(
                found,
                Source::Own {
                    socket,
                    process: greeting.process(),
                    connected: Box::new(connected),
                },
            ),
            greeting,
        )
    }

    pub(super) const fn place(&mut self) -> Option<&mut Place> {
        match &mut self.source {
            Source::Own { .. } => None,
            Source::Pool(place) => Some(place),
        }
    }

    pub(super) fn socket(&mut self) -> Option<&mut Socket> {
        match &mut self.source {
            Source::Own { socket, .. } => Some(socket),
            Source::Pool(place) => Some(&mut place.connection.as_mut()?.socket),
        }
    }

    pub(super) fn count_bytes(&self, worker: WorkerId, direction: Direction, bytes: usize) {
        self.cluster
            .count_zone_bytes(self.index, worker, direction, bytes as u64);
    }

    pub(super) fn process(&self) -> Option<u32> {
        match &self.source {
            Source::Own { process, .. } => Some(*process),
            Source::Pool(place) => Some(place.connection.as_ref()?.facts.process),
        }
    }

    /// Closes the connection as one that has served its purpose.
    pub(super) fn finish(self) {
        if let Source::Own { connected, .. } = self.source {
            connected.held.finish();
        }
    }

    /// True while its bytes wait, because another member may lead.
    pub(super) fn waits(&self) -> bool {
        self.tie.as_ref().is_some_and(|tie| tie.waits())
    }

    pub(super) fn leads(&self, now: Moment) -> bool {
        self.cluster.is_led_by(self.endpoint(), now)
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.cluster.endpoints[self.index]
    }
}
