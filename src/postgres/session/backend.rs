//! What is known of a server's process. It stays with the connection when that goes to another session or worker.

use std::collections::BTreeMap;

use super::assignments::Assignments;
use super::cleanup::Traces;
use super::greeting::Greeting;
use super::peer::Peer;
use super::plans::Plans;
use super::statements::Prepared;
use crate::sql::Name;

/// The state of a connection between two sessions.
#[derive(Default)]

pub struct Backend {
    /// With the formats of its login, and the values that it has reported last.
    pub(super) greeting: Greeting,
    /// Empty; kept here so that idle sessions need no room.
    pub(super) buffers: Peer,
    /// Statements of the session that has it, or had it last.
    pub(super) prepared: BTreeMap<Name, Prepared>,
    pub(super) plans: Plans,
    /// What it was last given. These are still its settings if it needs no cleanup.
    pub(super) settings: Assignments,
    /// The settings that its login has been shown not to have.
    pub(super) absent: Vec<u8>,
    /// It has logged in without the settings of any client, so each session applies its own.
    pub(super) is_anonymous: bool,
    pub(super) traces: Traces,
}

impl Backend {
    /// One that has just logged in.
    #[must_use]
    pub fn new(greeting: Greeting, is_anonymous: bool) -> Self {
        Self {
            greeting,
            is_anonymous,
            ..Self::default()
        }
    }

    /// True if another session than its last one may have it.
    #[must_use]
    pub const fn can_be_shared(&self) -> bool {
        self.traces.can_be_shared()
    }

    /// The hash of the only schemas under which it can run certain functions, if it has run one.
    #[must_use]
    pub const fn types(&self) -> Option<u64> {
        self.traces.types()
    }
}
