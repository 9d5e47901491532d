//! What is known of a server's process. It stays with the connection when that goes to another session or worker.

use std::collections::BTreeMap;

use super::greeting::Greeting;
use super::inspection::Assignments;
use super::peer::Peer;
use super::residue::Cleanup;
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
    /// The catalog and the settings under which all its plans were made; none if those have changed.
    pub(super) context: Option<(u64, Assignments)>,
    /// The settings that its login has been shown not to have.
    pub(super) absent: Vec<u8>,
    /// It has logged in without the `application_name` of any client.
    pub(super) is_anonymous: bool,
    pub(super) cleanup: Cleanup,
    /// It has the prepared statements of a handover.
    pub(super) has_resets: bool,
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
        !matches!(self.cleanup, Cleanup::Close)
    }

    pub(super) fn require(&mut self, cleanup: Cleanup) {
        self.cleanup = self.cleanup.max(cleanup);
    }
}
